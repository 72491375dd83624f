//! The values that a tenant allows for one setting, written as `1h..7d` or `delete|compact`.

use crate::controller::settings::{self, Kind, NONE, Row};
use std::collections::BTreeSet;

/// Ranges of canonical values, with both ends included. An empty end is open, and a single value is both ends.
pub(super) type Allowed = BTreeSet<(String, String)>;

pub(super) fn parse(row: &Row, text: &str) -> Result<Allowed, String> {
    let has_ranges = matches!(row.kind, Kind::Number(_) | Kind::Ratio);
    let end = |text: &str| match text.trim() {
        "" => Ok(String::new()),
        text => row.kind.canonical(text),
    };
    let mut allowed = Allowed::new();
    for part in text.split('|') {
        let Some((low, high)) = part.split_once("..").filter(|_| has_ranges) else {
            let value = row.kind.canonical(part.trim())?;
            allowed.insert((value.clone(), value));
            continue;
        };
        let range = (end(low)?, end(high)?);
        if bounds(&range).is_none_or(|(low, high)| low > high) {
            return Err(format!(
                "{part:?} is not a range from a lower number to a higher one"
            ));
        }
        allowed.insert(range);
    }
    Ok(allowed)
}

/// The text that [`parse`] reads back.
pub(super) fn show(name: &str, allowed: &Allowed) -> String {
    let parts = allowed.iter().map(|(low, high)| {
        let (low, high) = (settings::show(name, low), settings::show(name, high));
        match low == high && !low.is_empty() {
            true => low,
            false => format!("{low}..{high}"),
        }
    });
    Vec::from_iter(parts).join("|")
}

/// Whether a topic may get the value `after`. If its value `before` is not allowed, it may keep that, or move it towards a range.
pub(super) fn permits(allowed: &Allowed, before: Option<&str>, after: &str) -> bool {
    let outside = before.filter(|before| !permits(allowed, None, before));
    let is_within = |range: &(String, String)| {
        let Some(((mut low, mut high), after)) = bounds(range).zip(number(after)) else {
            return range.0 == after;
        };
        if let Some(before) = outside.and_then(number) {
            (low, high) = (low.min(before), high.max(before));
        }
        (low..=high).contains(&after)
    };
    before == Some(after) || allowed.iter().any(is_within)
}

/// `None` for a value that is a word.
fn bounds((low, high): &(String, String)) -> Option<(f64, f64)> {
    let end = |text: &str, open: f64| match text {
        "" => Some(open),
        text => number(text),
    };
    end(low, 0.0).zip(end(high, f64::INFINITY))
}

/// No limit is above every number.
fn number(value: &str) -> Option<f64> {
    match value {
        NONE => Some(f64::INFINITY),
        _ => value.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::settings::{
        CLEANUP_POLICY, LOCAL_RETENTION_MS, MAX_BATCH_BYTES, MIN_CLEANABLE_DIRTY_RATIO,
        RETENTION_BYTES, RETENTION_MS,
    };

    #[test]
    fn a_value_is_permitted_inside_a_range_or_on_the_way_to_it() {
        for (row, text, before, after, expected) in [
            (&RETENTION_MS, "1s..2s", None, "1000", true),
            (&RETENTION_MS, "1s..2s", None, "2000", true),
            (&RETENTION_MS, "1s..2s", None, "2001", false),
            (&RETENTION_MS, "1s..2s", None, "999", false),
            (&RETENTION_MS, "..2s", None, "none", false),
            (&RETENTION_MS, "1s..", None, "none", true),
            (&RETENTION_MS, "1s..2s|none", None, "none", true),
            (&RETENTION_MS, "1s..2s", Some("none"), "9000", true),
            (&RETENTION_MS, "1s..2s", Some("9000"), "9000", true),
            (&RETENTION_MS, "1s..2s", Some("9000"), "9001", false),
            (&RETENTION_MS, "1s..2s", Some("9000"), "999", false),
            (&RETENTION_MS, "1s..2s", Some("1500"), "2001", false),
            (&RETENTION_MS, "1s|3s", Some("1000"), "2000", false),
            (&MIN_CLEANABLE_DIRTY_RATIO, "0.1..0.5", None, "0.25", true),
            (&LOCAL_RETENTION_MS, "..1h", None, "retention", false),
            (&LOCAL_RETENTION_MS, "retention", None, "retention", true),
            (
                &MAX_BATCH_BYTES,
                "..1MiB",
                None,
                MAX_BATCH_BYTES.default,
                false,
            ),
            (&CLEANUP_POLICY, "Delete | compact", None, "compact", true),
            (&CLEANUP_POLICY, "delete|compact", None, "none", false),
            (&CLEANUP_POLICY, "delete", Some("none"), "compact", false),
        ] {
            let allowed = parse(row, text).expect(text);
            let found = permits(&allowed, before, after);
            assert_eq!(found, expected, "{text}: {before:?} to {after}");
        }
    }

    #[test]
    fn the_text_is_canonical_and_reads_back() {
        for (row, text, shown) in [
            (&RETENTION_MS, "60m .. 1w", "1h..7d"),
            (&RETENTION_MS, "-1|..1d|none", "..1d|none"),
            (&RETENTION_MS, "..", ".."),
            (&RETENTION_BYTES, "1024KiB..1MiB", "1MiB"),
            (&CLEANUP_POLICY, "delete, compact", "compact,delete"),
        ] {
            let allowed = parse(row, text).expect(text);
            assert_eq!(show(row.name, &allowed), shown);
            assert_eq!(parse(row, shown), Ok(allowed));
        }
    }

    #[test]
    fn a_mistake_is_named() {
        for (row, text, says) in [
            (&RETENTION_MS, "7d..1h", "is not a range"),
            (&LOCAL_RETENTION_MS, "1h..retention", "is not a range"),
            (&RETENTION_MS, "1h..soon", "\"soon\" is"),
            (&RETENTION_MS, "", "\"\" is"),
            (&CLEANUP_POLICY, "compact..delete", "is unknown"),
        ] {
            let problem = parse(row, text).expect_err(text);
            assert!(problem.contains(says), "{problem}");
        }
    }
}
