//! The size parser and the duration parser, shared by flags, node configuration and topic settings.
//!
//! * A **size** is a number with an optional unit. `k`, `M`, `G`, `T` are powers of 1000 and `Ki`, `Mi`, `Gi`, `Ti` powers of
//!   1024, with or without a final `B`.
//! * A **duration** is one or more numbers with units, largest first: `w`, `d`, `h`, `m`, `s`, `ms`, `us`, or their full names.
//!   A day is 24 hours. What a bare number means is up to the caller.
//!
//! Both ignore case and accept decimal fractions. Input with two plausible readings is rejected, because a misread retention
//! setting deletes data: `1,500ms` (thousands or decimals), `1.024` bytes, and the duration `6M` (months or minutes).

use jiff::{SpanRelativeTo, fmt::friendly::SpanParser};
use std::time::Duration;

/// Decimal digits of `u64::MAX`.
const MAX_DIGITS: usize = 20;

/// Why a value could not be parsed; the text completes "is ...".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    #[error("not a size: expected bytes, or a number with a unit such as 64MiB, 1.5Gi or 1GB")]
    Size,
    #[error(
        "not a duration: expected a value such as 1.5s, 1h30m or 7d, in us, ms, s, m (minutes), h, d or w"
    )]
    Duration,
    #[error("too large to represent")]
    Overflow,
}

/// Parses a size in bytes.
pub fn parse_size(text: &str) -> Result<u64, UnitError> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = text[number.len()..].to_ascii_lowercase();
    let number = number.strip_suffix(' ').unwrap_or(number).replace('_', "");
    let fraction_of_byte = number.contains('.') && matches!(unit.as_str(), "" | "b");
    if !is_decimal(&number) || fraction_of_byte || unit.starts_with('i') {
        return Err(UnitError::Size);
    }
    // The library's rounding of longer numbers can overflow.
    if number.replace('.', "").trim_start_matches('0').len() > MAX_DIGITS {
        return Err(UnitError::Overflow);
    }
    parse_size::parse_size(text).map_err(|error| match error {
        parse_size::Error::PosOverflow => UnitError::Overflow,
        _ => UnitError::Size,
    })
}

/// Parses a duration that has a unit.
pub fn parse_duration(text: &str) -> Result<Duration, UnitError> {
    let lower = text.to_ascii_lowercase();
    let mut units = text.split(|c: char| !c.is_ascii_alphabetic());
    let may_be_months = units.any(|unit| unit == "M") && !lower.contains('h');
    if may_be_months || text.contains([',', ':', '-']) {
        return Err(UnitError::Duration);
    }
    let unit = lower.trim_start_matches(|c: char| c.is_ascii_digit());
    match duration(&lower) {
        Some(parsed) if u64::try_from(parsed.as_micros()).is_ok() => Ok(parsed),
        // Well-formed with a smaller number.
        _ if unit != lower && duration(&format!("1{unit}")).is_some() => Err(UnitError::Overflow),
        _ => Err(UnitError::Duration),
    }
}

/// Parses a duration in which a bare whole number counts `bare_unit`s.
pub fn parse_duration_in(text: &str, bare_unit: &str) -> Result<Duration, UnitError> {
    match text.bytes().all(|byte| byte.is_ascii_digit()) {
        true => parse_duration(&format!("{text}{bare_unit}")),
        false => parse_duration(text),
    }
}

fn duration(text: &str) -> Option<Duration> {
    let parser = SpanParser::new();
    // jiff has no fractions of units above hours.
    for (unit, hours) in [('d', 24), ('w', 7 * 24)] {
        if let Some(number) = text.strip_suffix(unit).filter(|number| is_decimal(number)) {
            return duration(&format!("{number}h"))?.checked_mul(hours);
        }
    }
    parser.parse_unsigned_duration(text).ok().or_else(|| {
        let span = parser.parse_span(text).ok()?;
        let signed = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
        signed.try_into().ok()
    })
}

fn is_decimal(text: &str) -> bool {
    text.splitn(2, '.')
        .all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
}

/// The binary units, largest first.
pub const SIZE_UNITS: [(u64, &str); 4] = [
    (1 << 40, "TiB"),
    (1 << 30, "GiB"),
    (1 << 20, "MiB"),
    (1 << 10, "KiB"),
];

/// Writes a size with the largest binary unit that divides it, so that reading it gives the same.
pub fn format_size(bytes: u64) -> String {
    for (factor, unit) in SIZE_UNITS {
        if bytes >= factor && bytes.is_multiple_of(factor) {
            return format!("{}{unit}", bytes / factor);
        }
    }
    bytes.to_string()
}

/// Writes a duration with the largest unit that divides it.
pub fn format_duration(duration: Duration) -> String {
    let micros = duration.as_micros();
    const UNITS: [(u128, &str); 4] = [
        (86_400_000_000, "d"),
        (3_600_000_000, "h"),
        (1_000_000, "s"),
        (1_000, "ms"),
    ];
    for (factor, unit) in UNITS {
        if micros >= factor && micros.is_multiple_of(factor) {
            return format!("{}{unit}", micros / factor);
        }
    }
    format!("{micros}us")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_the_written_rule() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("4096B", 4096),
            ("64MiB", 64 << 20),
            ("64 MiB", 64 << 20),
            ("1GB", 1_000_000_000),
            ("1gib", 1 << 30),
            ("3kb", 3000),
            ("1G", 1_000_000_000),
            ("1Gi", 1 << 30),
            ("64M", 64_000_000),
            ("1.5GiB", 3 << 29),
            ("1_000", 1000),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in [
            "", "MiB", "1,5MiB", "1.024", "1.5B", "1i", "-1", "1  MiB", "1MiBs", " 1",
        ] {
            assert_eq!(parse_size(text), Err(UnitError::Size), "{text:?}");
        }
        assert_eq!(
            parse_size("184467440737095516159"),
            Err(UnitError::Overflow)
        );
        assert_eq!(
            parse_size("18446744073709551615KiB"),
            Err(UnitError::Overflow)
        );
    }

    #[test]
    fn formatted_values_read_back() {
        for bytes in [0, 1, 1023, 1024, 1 << 20, (4 << 20) - 4096, 1 << 40] {
            assert_eq!(parse_size(&format_size(bytes)), Ok(bytes));
        }
        for micros in [0, 1, 999, 1000, 250_000, 1_000_000, 90_000_000] {
            let duration = Duration::from_micros(micros);
            assert_eq!(parse_duration(&format_duration(duration)), Ok(duration));
        }
    }

    #[test]
    fn a_duration_needs_its_unit() {
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_duration("250"), Err(UnitError::Duration));
        assert_eq!(parse_duration("1y"), Err(UnitError::Duration));
    }

    #[test]
    fn durations_may_be_compound_fractional_or_upper_case() {
        for (text, millis) in [
            ("1h30m", 5_400_000),
            ("1H30M", 5_400_000),
            ("1w", 604_800_000),
            ("7D", 604_800_000),
            ("7 days", 604_800_000),
            ("1d12h", 129_600_000),
            ("1.5d", 129_600_000),
            ("1.5s", 1500),
            ("5min", 300_000),
            ("5MS", 5),
        ] {
            assert_eq!(
                parse_duration(text),
                Ok(Duration::from_millis(millis)),
                "{text}"
            );
        }
    }

    #[test]
    fn ambiguous_and_negative_durations_are_rejected() {
        for text in [
            "6M", "1M15d", "1mo", "1,500ms", "1.500", "01:30:00", "-1s", "1h ago", "1d ago", "",
            "s",
        ] {
            assert_eq!(
                parse_duration_in(text, "ms"),
                Err(UnitError::Duration),
                "{text}"
            );
        }
    }
}
