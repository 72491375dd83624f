//! The producer time in a line of JSON input.

use super::source::{Fields, Item};
use crate::cli::time::{TimeSpec, now_micros};
use serde_json::Value;
use std::ops::Range;

/// The field that `consume -o json` writes.
pub(super) const ORIGIN: &str = "origin_timestamp_us";
/// The fields in order of precedence, with the microseconds in their unit. `ts` is kcat's.
const FIELDS: [(&str, u64); 5] = [
    (ORIGIN, 1),
    ("timestamp_us", 1),
    ("timestamp_ms", 1000),
    ("ts", 1000),
    ("timestamp", 1000),
];
/// The years 1973 to 5138 in milliseconds. A time of today in seconds or microseconds lies outside.
const PLAUSIBLE_MS: Range<u64> = 100_000_000_000..100_000_000_000_000;

#[derive(Debug, Clone, Copy)]
pub(super) struct Field<'a> {
    pub name: &'static str,
    unit_us: u64,
    /// Whether neither the name nor kcat's `tstype` vouches for the unit.
    is_ambiguous: bool,
    value: Item<'a>,
}

/// The first of the fields that is set.
pub(super) fn find<'a>(fields: &Fields<'a>) -> Option<Field<'a>> {
    FIELDS.into_iter().find_map(|(name, unit_us)| {
        let value = fields.get(name, "")?;
        Some(Field {
            name,
            unit_us,
            is_ambiguous: matches!(name, "ts" | "timestamp")
                && fields.given("tstype", "").is_none(),
            value,
        })
    })
}

impl Field<'_> {
    /// Microseconds since the Unix epoch; `None` for -1, which is Kafka's "no timestamp".
    pub fn micros(self) -> Result<Option<u64>, String> {
        let value = self
            .value
            .shallow_value()
            .map_err(|error| error.to_string())?;
        let invalid =
            |problem: &str| format!("{:?} is {:.64}: {problem}", self.name, value.to_string());
        let number = match &value {
            Value::String(text) => match text.parse::<u64>() {
                Ok(number) => Some(number),
                Err(_) => {
                    let time = TimeSpec::parse(text).map_err(|problem| invalid(&problem))?;
                    return Ok(Some(time.resolve(now_micros())));
                }
            },
            value if *value == -1 => return Ok(None),
            value => value.as_u64(),
        };
        if self.is_ambiguous && number.is_some_and(|number| !PLAUSIBLE_MS.contains(&number)) {
            return Err(invalid(
                "expected milliseconds; write another unit as in \"1700000000s\" or \"1700000000000000us\"",
            ));
        }
        let micros = number.and_then(|number| number.checked_mul(self.unit_us));
        micros
            .map(Some)
            .ok_or_else(|| invalid("expected a whole number since 1970, or an RFC 3339 time"))
    }
}
