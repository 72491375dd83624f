//! A list of clients as a table. The counts of a window are shown per second.

use crate::cli::output::{Table, or_dash};
use imprint_client::v1::{ClientGrouping, ClientRow, Figure, ListClientsResponse};
use indicatif::HumanBytes;

/// The names that a cell shows. JSON has more.
const MAX_NAMES: usize = 3;

pub(super) fn rows(listing: &ListClientsResponse, grouping: ClientGrouping) -> String {
    let cells = |row: &ClientRow| cells(row, grouping, listing.window_ms);
    let headings = cells(&ClientRow::default()).into_iter();
    let mut table = Table::new(&Vec::from_iter(headings.map(|(heading, _)| heading)));
    for row in &listing.rows {
        table.row(cells(row).into_iter().map(|(_, cell)| cell));
    }
    match listing.omitted_rows {
        0 => table.render(),
        more => format!("{}and {more} more\n", table.render()),
    }
}

/// The line that says whether the sums are complete.
pub(super) fn total(listing: &ListClientsResponse) -> String {
    let (total, window_ms) = (listing.total.unwrap_or_default(), listing.window_ms);
    let connections = Figure::at_least(total.connections, listing.missing());
    let at_least = if listing.missing == 0 {
        ""
    } else {
        "at least "
    };
    format!(
        "open connections: {connections}; in: {at_least}{}; out: {at_least}{}; requests: {at_least}{}\n",
        size(total.bytes_in, window_ms),
        size(total.bytes_out, window_ms),
        count(total.requests, window_ms),
    )
}

/// Each cell with its heading.
fn cells(row: &ClientRow, grouping: ClientGrouping, window_ms: u32) -> Vec<(&'static str, String)> {
    let usage = row.usage.unwrap_or_default();
    let text = |text: &str| or_dash(Some(text).filter(|text| !text.is_empty()));
    let is_topic = grouping == ClientGrouping::Topic;
    let is_single = grouping == ClientGrouping::Unspecified;
    let has_address = !is_topic && grouping != ClientGrouping::User;
    let has_client = is_single || grouping == ClientGrouping::Client;
    // `top` must fit a screen.
    let has_details = !is_topic && window_ms == 0;
    let idle = match row.ended {
        true => "ended".to_owned(),
        false => time(row.idle_ms),
    };
    let all = [
        (is_topic, "TOPIC", text(&row.topic)),
        (is_single, "NODE", row.node_id.to_string()),
        (!is_topic, "USER", user(row)),
        (has_address, "ADDRESS", text(&row.address)),
        (has_client, "PROTOCOL", text(&row.protocol)),
        (has_client, "CLIENT ID", text(&row.client_id)),
        (has_client && has_details, "SOFTWARE", text(&row.software)),
        (!is_single, "CONNECTIONS", usage.connections.to_string()),
        (
            !is_single && !is_topic,
            "OPENED",
            count(usage.opened, window_ms),
        ),
        (true, "IN", size(usage.bytes_in, window_ms)),
        (true, "OUT", size(usage.bytes_out, window_ms)),
        (!is_topic, "REQUESTS", count(usage.requests, window_ms)),
        (!is_topic, "ERRORS", count(usage.errors, window_ms)),
        (
            !is_topic,
            "FAILED LOGINS",
            count(usage.failed_logins, window_ms),
        ),
        (!is_topic, "THROTTLED", count(usage.throttled, window_ms)),
        (has_details, "AGE", time(row.age_ms)),
        (has_details, "IDLE", idle),
        (has_details, "WRITES", names(&row.topics_written, row)),
        (has_details, "READS", names(&row.topics_read, row)),
        (has_details, "GROUPS", names(&row.groups, row)),
    ];
    let shown = all.into_iter().filter(|(is_shown, ..)| *is_shown);
    shown.map(|(_, heading, cell)| (heading, cell)).collect()
}

fn user(row: &ClientRow) -> String {
    match (&row.user, &row.claimed_user) {
        (Some(user), _) => user.clone(),
        (None, Some(claimed)) => format!("failed login as {claimed}"),
        (None, None) => "(anonymous)".to_owned(),
    }
}

fn names(all: &[String], row: &ClientRow) -> String {
    let mut shown = Vec::from_iter(all.iter().take(MAX_NAMES).map(String::as_str));
    if all.len() > MAX_NAMES || row.has_more_names {
        shown.push("...");
    }
    or_dash((!shown.is_empty()).then(|| shown.join(",")))
}

fn size(bytes: u64, window_ms: u32) -> String {
    match bytes.saturating_mul(1000).checked_div(window_ms.into()) {
        Some(rate) => format!("{}/s", HumanBytes(rate)),
        None => HumanBytes(bytes).to_string(),
    }
}

fn count(count: u64, window_ms: u32) -> String {
    if window_ms == 0 {
        return count.to_string();
    }
    let rate = count as f64 * 1000.0 / f64::from(window_ms);
    let decimals = usize::from(count > 0 && rate < 10.0);
    format!("{rate:.decimals$}/s")
}

fn time(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ 120..7200 => format!("{}m", seconds / 60),
        seconds @ 7200..172_800 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_client::v1::{ClientUsage, Missing};

    #[test]
    fn a_table_shows_rates_escapes_client_ids_and_says_what_is_missing() {
        let usage = Some(ClientUsage {
            connections: 1,
            bytes_in: 4096,
            failed_logins: 3,
            ..ClientUsage::default()
        });
        let row = ClientRow {
            claimed_user: Some("billing".into()),
            client_id: "a\t\x1b[2J\n".into(),
            usage,
            ..ClientRow::default()
        };
        let listing = ListClientsResponse {
            rows: vec![row],
            omitted_rows: 7,
            total: usage,
            missing: Missing::Unavailable.into(),
            unanswered: Vec::new(),
            window_ms: 2000,
        };
        let text = rows(&listing, ClientGrouping::Client) + &total(&listing);
        assert_eq!(text.lines().count(), 4, "{text}");
        for part in [
            "failed login as billing",
            r"a\t\u{1b}[2J\n",
            "1.5/s",
            "and 7 more",
            "at least 1 (the rest is unavailable); in: at least 2.00 KiB/s",
        ] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
    }
}
