//! Limits that delete, given as a number so small that it probably lacks its unit: `retention.ms=7` for seven days.

use super::{
    DELETE_RETENTION_MS, MAX_COMPACTION_LAG_MS, MIN_COMPACTION_LAG_MS, RETENTION_BYTES,
    RETENTION_MS, Refusal, Row, Settings, refuse,
};
use std::{collections::HashMap, ops::Range};

/// The bare numbers that are refused, their unit, and what may have been meant in its place.
struct Doubtful {
    numbers: Range<u64>,
    unit: &'static str,
    meant: &'static str,
}

/// Below a minute. 0 is the same in every unit.
const DURATION: Doubtful = Doubtful {
    numbers: 1..60_000,
    unit: "ms",
    meant: "d",
};
/// Below the smallest segment. Elsewhere 0 often means no limit.
const SIZE: Doubtful = Doubtful {
    numbers: 0..64 << 10,
    unit: "B",
    meant: "GiB",
};

const LIMITS: [(&Row, &Doubtful); 5] = [
    (&RETENTION_MS, &DURATION),
    (&DELETE_RETENTION_MS, &DURATION),
    (&MIN_COMPACTION_LAG_MS, &DURATION),
    (&MAX_COMPACTION_LAG_MS, &DURATION),
    (&RETENTION_BYTES, &SIZE),
];

fn doubtful(name: &str, value: &str) -> Option<(u64, &'static Doubtful)> {
    let (_, doubtful) = LIMITS.into_iter().find(|(row, _)| row.is_named(name))?;
    let number = value.trim().replace('_', "").parse().ok()?;
    let is_doubtful = doubtful.numbers.contains(&number);
    is_doubtful.then_some((number, doubtful))
}

/// Refuses such a number among settings as a person wrote them. Kafka's calls know no units, and are not checked.
pub fn check_units<'a>(
    field: &str,
    given: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> Result<(), Refusal> {
    let found = given
        .into_iter()
        .filter_map(|(name, value)| Some((name, doubtful(name, value)?)));
    let Some((name, (number, Doubtful { unit, meant, .. }))) = found.min_by_key(|(name, _)| *name)
    else {
        return Ok(());
    };
    let other = match number {
        0 => "none for no limit".to_owned(),
        _ => format!("another unit, as in {number}{meant}"),
    };
    let problem = format!(
        "{number} has no unit, and so low a limit deletes messages at once: write {number}{unit} if you mean that, or {other}"
    );
    Err(refuse(format!("{field}.{name}"), problem))
}

/// A stored value in a spelling that [`check_units`] accepts.
pub fn spelled(name: &str, value: &str) -> String {
    match doubtful(name, value) {
        Some((number, doubtful)) => format!("{number}{}", doubtful.unit),
        None => value.to_owned(),
    }
}

/// Stored settings for a request, each [`spelled`].
pub fn with_units(settings: &Settings) -> HashMap<String, String> {
    let pairs = settings.iter();
    pairs
        .map(|(name, value)| (name.clone(), spelled(name, value)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::settings::canonical;

    fn one(name: &str, value: &str) -> Settings {
        Settings::from([(name.to_owned(), value.to_owned())])
    }

    #[test]
    fn a_low_limit_needs_its_unit_and_the_suggested_spelling_means_the_same() {
        for (name, value, spelling) in [
            ("retention.ms", "7", "7ms"),
            ("retention_ms", "59999", "59999ms"),
            ("delete.retention.ms", "1", "1ms"),
            ("min_compaction_lag_ms", "30", "30ms"),
            ("max.compaction.lag.ms", "007", "7ms"),
            ("retention.bytes", "0", "0B"),
            ("retention.bytes", "10 ", "10B"),
            ("retention_bytes", "65_535", "65535B"),
        ] {
            let bare = one(name, value);
            let refusal = check_units("set", &bare).expect_err(value);
            assert_eq!(refusal.field, format!("set.{name}"));
            assert!(refusal.problem.contains(&format!("write {spelling} ")));
            assert_eq!(spelled(name, value), spelling);
            assert_eq!(check_units("set", &one(name, spelling)), Ok(()));
            let stored = canonical("set", &one(name, spelling)).expect(spelling);
            assert_eq!(Ok(stored), canonical("set", &bare));
        }
    }

    #[test]
    fn other_values_stay_as_they_are() {
        for (name, value) in [
            ("retention.ms", "60000"),
            ("retention.ms", "-1"),
            ("retention_bytes", "65536"),
            ("delete_retention_ms", "0"),
            ("segment_ms", "100"),
            ("local_retention_ms", "5"),
        ] {
            assert_eq!(check_units("set", &one(name, value)), Ok(()));
            assert_eq!(spelled(name, value), value);
        }
    }
}
