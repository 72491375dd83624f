//! Turns accounts into rows, and sums, sorts and cuts those: first on each node, and then over the nodes.

use super::selection::{Match, Selection};
use imprint_node_base::clients::{Account, Entry, add};
use imprint_node_state::controller::ControllerState;
use imprint_proto::{
    ids::NodeId,
    v1::{self, ClientGrouping, ClientOrder, ClientRow, ClientUsage, Missing},
};
use prost::Message;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, btree_map},
};
use tokio::time::Instant;

/// In each of a row's lists.
const MAX_NAMES: usize = 20;
/// Leaves a quarter of gRPC's default limit for the rest of a response.
const MAX_ROWS_BYTES: usize = 3 << 20;

/// Makes one node's rows.
pub(super) struct Rows<'a> {
    node: NodeId,
    now: Instant,
    request: &'a v1::ListClientsRequest,
    /// By id. A deleted topic is left out of the rows.
    topics: BTreeMap<u64, &'a str>,
}

impl<'a> Rows<'a> {
    pub fn new(
        node: NodeId,
        now: Instant,
        request: &'a v1::ListClientsRequest,
        state: &'a ControllerState,
    ) -> Self {
        let topics = state.topics.values();
        Self {
            node,
            now,
            request,
            topics: topics.map(|it| (it.topic_id, it.name.as_str())).collect(),
        }
    }

    pub fn list(&self, mut entries: Vec<Entry>, selection: &Selection) -> v1::ListClientsResponse {
        let grouping = self.request.group_by();
        entries.retain(|entry| self.request.include_ended || entry.connection.is_some());
        let goes_by_topic = grouping == ClientGrouping::Topic || selection.topic_id.is_some();
        let mut is_cut = false;
        entries.retain(|entry| {
            let matched = selection.matches(entry);
            is_cut |= matched == Match::Maybe;
            matched == Match::Yes
        });
        is_cut |= goes_by_topic && entries.iter().any(|it| it.account.lacks_topics);
        let mut total = ClientUsage::default();
        for entry in &mut entries {
            if let Some(topic_id) = selection.topic_id {
                narrow(&mut entry.account, topic_id);
            }
            add(&mut total, entry.account.usage);
        }
        let of_clients = entries.iter().map(|entry| self.of_client(entry));
        let mut rows = match grouping {
            ClientGrouping::Unspecified => of_clients.collect(),
            ClientGrouping::Topic => summed(entries.iter().flat_map(|it| self.of_topics(it))),
            _ => summed(of_clients),
        };
        // An ended connection that did nothing in the window.
        rows.retain(|row| row.usage != Some(ClientUsage::default()));
        // Any node's part of a sum can decide its rank.
        let is_summed = grouping != ClientGrouping::Unspecified;
        let limit = if is_summed { 0 } else { self.request.limit };
        let omitted = keep_first(&mut rows, self.request.order(), limit);
        is_cut |= is_summed && omitted > 0;
        let missing = match is_cut {
            true => Missing::Cut,
            false => Missing::Unspecified,
        };
        v1::ListClientsResponse {
            rows,
            omitted_rows: if is_summed { 0 } else { omitted },
            total: Some(total),
            missing: missing.into(),
            ..Default::default()
        }
    }

    /// The fields that every grouping has.
    fn row(&self, entry: &Entry, usage: ClientUsage) -> ClientRow {
        let ms_since = |then: Instant| self.now.saturating_duration_since(then).as_millis() as u64;
        ClientRow {
            ended: entry.connection.is_none(),
            age_ms: ms_since(entry.account.began),
            idle_ms: ms_since(entry.account.last_request),
            usage: Some(usage),
            ..ClientRow::default()
        }
    }

    fn of_client(&self, entry: &Entry) -> ClientRow {
        let (account, grouping) = (&entry.account, self.request.group_by());
        let (who, mut row) = (&account.who, self.row(entry, account.usage));
        row.user = who.party.user().map(str::to_owned);
        row.claimed_user = who.party.claimed_user().map(str::to_owned);
        row.address = match (grouping, &entry.connection, who.host) {
            (ClientGrouping::Unspecified, Some(connection), _) => connection.address.to_string(),
            (ClientGrouping::User, ..) | (.., None) => String::new(),
            (.., Some(host)) => host.to_string(),
        };
        if grouping == ClientGrouping::Unspecified {
            row.node_id = self.node.0;
        }
        if matches!(
            grouping,
            ClientGrouping::Unspecified | ClientGrouping::Client
        ) {
            row.protocol = who.protocol.to_owned();
            row.client_id = who.client_id.to_string();
            row.software = who.software.to_string();
        }
        for topic in &account.topics {
            let Some(name) = self.topics.get(&topic.topic_id) else {
                continue;
            };
            if topic.produced.is_some() {
                row.has_more_names |= !insert(&mut row.topics_written, name);
            }
            if topic.consumed.is_some() {
                row.has_more_names |= !insert(&mut row.topics_read, name);
            }
        }
        for group in &account.groups {
            row.has_more_names |= !insert(&mut row.groups, group);
        }
        row.has_more_names |= account.lacks_topics || account.lacks_groups;
        row
    }

    fn of_topics(&self, entry: &Entry) -> Vec<ClientRow> {
        let rows = entry.account.topics.iter().filter_map(|topic| {
            let (bytes_in, bytes_out) = (topic.produced.unwrap_or(0), topic.consumed.unwrap_or(0));
            let usage = ClientUsage {
                connections: entry.account.usage.connections,
                bytes_in,
                bytes_out,
                produced_bytes: bytes_in,
                consumed_bytes: bytes_out,
                ..ClientUsage::default()
            };
            let name: &str = self.topics.get(&topic.topic_id).copied()?;
            Some(ClientRow {
                topic: name.to_owned(),
                ..self.row(entry, usage)
            })
        });
        rows.collect()
    }
}

/// Leaves one topic, and of the bytes only its batches.
fn narrow(account: &mut Account, topic_id: u64) {
    account.topics.retain(|topic| topic.topic_id == topic_id);
    let (topic, usage) = (
        account.topics.first().copied().unwrap_or_default(),
        &mut account.usage,
    );
    (usage.produced_bytes, usage.consumed_bytes) =
        (topic.produced.unwrap_or(0), topic.consumed.unwrap_or(0));
    (usage.bytes_in, usage.bytes_out) = (usage.produced_bytes, usage.consumed_bytes);
}

/// Adds a name to a sorted list. False if that is full and lacks it.
fn insert(names: &mut Vec<String>, name: &str) -> bool {
    match names.binary_search_by(|known| known.as_str().cmp(name)) {
        Ok(_) => true,
        Err(_) if names.len() >= MAX_NAMES => false,
        Err(at) => {
            names.insert(at, name.to_owned());
            true
        }
    }
}

/// Joins the rows that have the same subject.
pub(super) fn summed(rows: impl Iterator<Item = ClientRow>) -> Vec<ClientRow> {
    let mut sums = BTreeMap::new();
    for row in rows {
        let texts = [
            &row.address,
            &row.protocol,
            &row.client_id,
            &row.software,
            &row.topic,
        ];
        let names = (row.user.clone(), row.claimed_user.clone());
        match sums.entry((names, texts.map(String::clone))) {
            btree_map::Entry::Vacant(vacant) => _ = vacant.insert(row),
            btree_map::Entry::Occupied(sum) => absorb(sum.into_mut(), &row),
        }
    }
    sums.into_values().collect()
}

fn absorb(sum: &mut ClientRow, row: &ClientRow) {
    add(
        sum.usage.get_or_insert_default(),
        row.usage.unwrap_or_default(),
    );
    sum.ended &= row.ended;
    sum.age_ms = sum.age_ms.max(row.age_ms);
    sum.idle_ms = sum.idle_ms.min(row.idle_ms);
    sum.has_more_names |= row.has_more_names;
    for (names, more) in [
        (&mut sum.topics_written, &row.topics_written),
        (&mut sum.topics_read, &row.topics_read),
        (&mut sum.groups, &row.groups),
    ] {
        for name in more {
            sum.has_more_names |= !insert(names, name);
        }
    }
}

/// Sorts, and keeps as many rows as `limit` and one message allow. Returns the number of the others.
pub(super) fn keep_first(rows: &mut Vec<ClientRow>, order: ClientOrder, limit: u32) -> u64 {
    rows.sort_by_cached_key(|row| {
        let usage = row.usage.unwrap_or_default();
        let value = match order {
            ClientOrder::Unspecified => usage.bytes_in.saturating_add(usage.bytes_out),
            ClientOrder::BytesIn => usage.bytes_in,
            ClientOrder::BytesOut => usage.bytes_out,
            ClientOrder::Requests => usage.requests,
            ClientOrder::Errors => usage.errors,
            ClientOrder::FailedLogins => usage.failed_logins,
            ClientOrder::Throttled => usage.throttled,
            ClientOrder::Connections => usage.connections,
            ClientOrder::Opened => usage.opened,
            ClientOrder::Age => row.age_ms,
            ClientOrder::Idle => row.idle_ms,
        };
        Reverse((value, usage.connections))
    });
    let most = match limit {
        0 => usize::MAX,
        limit => limit as usize,
    };
    let mut bytes = 0;
    let fitting = rows.iter().take(most).take_while(|row| {
        bytes += row.encoded_len();
        bytes <= MAX_ROWS_BYTES
    });
    let (kept, all) = (fitting.count(), rows.len());
    rows.truncate(kept);
    (all - kept) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_node_base::clients::{Clients, Event, KAFKA};
    use std::sync::Arc;

    #[tokio::test]
    async fn ten_thousand_connections_fit_one_message_or_the_list_says_what_it_omits() {
        let (clients, state) = (Arc::<Clients>::default(), ControllerState::default());
        let connect = |port: u16| clients.open(KAFKA, ([10, 0, 0, 7], port).into());
        let open = Vec::from_iter((1..=10_000).map(connect));
        let selection = Selection::new(None, &state).unwrap();
        let request = v1::ListClientsRequest::default();
        for (length, is_whole) in [(60, true), (1000, false)] {
            let text = "x".repeat(length);
            for (bytes, one) in open.iter().enumerate() {
                let event = Event::Request {
                    client_id: Some(&text),
                    software: Some(&text),
                };
                one.connection.note(Some("billing"), event);
                one.connection.note(None, Event::Received(bytes));
            }
            let entries = clients.snapshot(Instant::now()).into_entries();
            let rows = Rows::new(NodeId(1), Instant::now(), &request, &state);
            let listed = rows.list(entries, &selection);
            assert!(listed.encoded_len() < 4 << 20);
            assert_eq!(listed.omitted_rows == 0, is_whole);
            assert_eq!(listed.rows.len() as u64 + listed.omitted_rows, 10_000);
            assert_eq!(listed.total.unwrap().connections, 10_000);
            assert_eq!(listed.rows[0].address, "10.0.0.7:10000");
        }
    }
}
