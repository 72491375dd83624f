//! Values of topic settings as people write them: sizes and durations, with or without units, and
//! `none`.
//!
//! A bare duration counts milliseconds, because the setting's name says so (`retention_ms`).

use super::settings::Unit;
use crate::support::units::{UnitError, format_size, parse_duration_in, parse_size};

/// No limit, as it is kept.
pub const NONE: &str = "none";

/// Milliseconds in each unit, the largest first.
const DURATIONS: &[(u64, &str)] = &[
    (86_400_000, "d"),
    (3_600_000, "h"),
    (60_000, "m"),
    (1_000, "s"),
    (1, "ms"),
];

/// Parses a value; `Ok(None)` is no limit. Durations are rounded down to milliseconds.
pub(super) fn parse(unit: Unit, text: &str) -> Result<Option<u64>, UnitError> {
    if text.eq_ignore_ascii_case(NONE) || text == "-1" {
        return Ok(None);
    }
    let number = match unit {
        Unit::Bytes => parse_size(text),
        Unit::Milliseconds => {
            let millis = parse_duration_in(text, "ms")?.as_millis();
            u64::try_from(millis).map_err(|_| UnitError::Overflow)
        }
    };
    number.map(Some)
}

/// Writes a number with the largest unit that divides it, so that reading it gives the same.
pub(super) fn show(unit: Unit, number: u64) -> String {
    match unit {
        Unit::Bytes => format_size(number),
        Unit::Milliseconds => show_millis(number),
    }
}

fn show_millis(millis: u64) -> String {
    let fits = |(factor, _): &&(u64, &str)| millis >= *factor && millis.is_multiple_of(*factor);
    match DURATIONS.iter().find(fits) {
        Some((factor, name)) => format!("{}{name}", millis / factor),
        None => format!("{millis}ms"),
    }
}
