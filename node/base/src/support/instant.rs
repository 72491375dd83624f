//! Compares times that are written as in ISO 8601.

use jiff::{civil::Time, fmt::temporal::Pieces, tz::Offset};
use std::cmp::Ordering;

/// `None` unless both are instants, or both times of day. A date means its midnight, and a time without an offset is in UTC.
pub fn compare(one: &str, other: &str) -> Option<Ordering> {
    let instant = |text: &str| {
        let pieces = Pieces::parse(text)
            .ok()
            .filter(|_| text.as_bytes().get(4) == Some(&b'-'))?;
        let time = pieces
            .date()
            .to_datetime(pieces.time().unwrap_or(Time::midnight()));
        pieces
            .to_numeric_offset()
            .unwrap_or(Offset::UTC)
            .to_timestamp(time)
            .ok()
    };
    let time_of_day = |text: &str| {
        text.parse::<Time>()
            .ok()
            .filter(|_| text.as_bytes().get(2) == Some(&b':'))
    };
    match (instant(one), instant(other)) {
        (Some(one), Some(other)) => Some(one.cmp(&other)),
        _ => Some(time_of_day(one)?.cmp(&time_of_day(other)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_compare_as_instants_however_they_are_written() {
        let field = "2026-12-18T06:00:30Z";
        for earlier in [
            "2026-12-18T07:00:00+01:00",
            "2026-12-18 06:00",
            "2026-12-18",
            "2026-12-18t06:00:29.999z",
        ] {
            assert_eq!(
                compare(field, earlier),
                Some(Ordering::Greater),
                "{earlier}"
            );
        }
        assert_eq!(
            compare(field, "2026-12-18T01:00:30-05:00"),
            Some(Ordering::Equal)
        );
        assert_eq!(compare("09:30", "23:59:01"), Some(Ordering::Less));
        for other in ["06:00", "20261218", "2026-13-01", "2026-12", ""] {
            assert_eq!(compare(field, other), None, "{other}");
        }
    }
}
