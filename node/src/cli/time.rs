//! Points in time as people write and read them, and where `consume` starts.
//!
//! UTC only: no time zone database is carried along.

use super::units;
use imprint_client::{Ambient, Position, SystemAmbient};
use imprint_node_base::support::units::parse_duration;
use jiff::{Timestamp, civil::Time, fmt::temporal::Pieces, tz::Offset};
use std::time::Duration;

const MICROS_PER_SECOND: u64 = 1_000_000;
/// A time this little ahead may be clock skew.
const SKEW_MICROS: u64 = 60 * MICROS_PER_SECOND;

/// Where to start reading, as written: `start`, `end`, `N`, `-N`, `@TIME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartAt {
    /// First kept message.
    Start,
    /// What comes after now.
    End,
    Offset(u64),
    /// The last so many messages.
    Last(u64),
    /// A point in time, resolved when the command runs.
    Time(TimeSpec),
}

/// A point in time, possibly relative to now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeSpec {
    /// Microseconds since the Unix epoch.
    At(u64),
    /// Microseconds before now.
    Ago(u64),
}

impl StartAt {
    /// Reads one of the forms.
    pub fn parse(text: &str) -> Result<StartAt, String> {
        // Rust would read `+1` as 1.
        let number = |digits: &str| digits.parse().ok().filter(|_| !digits.starts_with('+'));
        match text.to_ascii_lowercase().as_str() {
            "start" | "earliest" | "beginning" | "oldest" => Ok(StartAt::Start),
            "end" | "latest" | "newest" => Ok(StartAt::End),
            _ => {
                if let Some(time) = text.strip_prefix('@') {
                    TimeSpec::parse(time).map(StartAt::Time)
                } else if text.starts_with('+') {
                    Err("+N counts from a group's offset, so only `imprint group seek` and `reset` take it".to_owned())
                } else if let Some(count) = text.strip_prefix('-').and_then(number) {
                    Ok(StartAt::Last(count))
                } else if let Some(offset) = number(text) {
                    Ok(StartAt::Offset(offset))
                } else if let Some(Ok(ago)) = text.strip_prefix('-').map(parse_duration) {
                    Ok(StartAt::Time(TimeSpec::ago(ago)))
                } else if Pieces::parse(text).is_ok() {
                    TimeSpec::parse(text).map(StartAt::Time)
                } else {
                    Err(
                        "expected start, end, an offset, -N, a time ago such as -1h, or @TIME"
                            .to_owned(),
                    )
                }
            }
        }
    }

    /// Refuses a time in the future as `--from`. Reading would start at the end, and a consumer group would commit that.
    pub fn check_not_future(&self) -> Result<(), String> {
        let limit = now_micros().saturating_add(SKEW_MICROS);
        match *self {
            StartAt::Time(TimeSpec::At(micros)) if micros > limit => {
                let cause = match micros / 100 > limit {
                    true => "check the unit: a Unix time has 10 digits in s, 13 in ms and 16 in us"
                        .to_owned(),
                    false => format_micros(micros),
                };
                Err(format!(
                    "--from is in the future ({cause}); --from end skips every stored message"
                ))
            }
            _ => Ok(()),
        }
    }

    pub fn position(&self, now_micros: u64) -> Position {
        match self {
            StartAt::Start => Position::First,
            StartAt::End => Position::Last(0),
            StartAt::Offset(offset) => Position::Offset(*offset),
            StartAt::Last(count) => Position::Last(*count),
            StartAt::Time(time) => Position::Timestamp(time.resolve(now_micros)),
        }
    }
}

/// Before which messages are trimmed, as written: an offset, `end`, `@TIME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrimBefore {
    written: String,
    at: StartAt,
}

impl TrimBefore {
    /// Reads one of the forms.
    pub fn parse(text: &str) -> Result<TrimBefore, String> {
        let at = match StartAt::parse(text) {
            Ok(at @ (StartAt::Offset(_) | StartAt::End | StartAt::Time(_))) => at,
            Err(problem) if text.starts_with(['@', '+']) => return Err(problem),
            _ => return Err("expected an offset, end, a time ago such as -7d, or @TIME".to_owned()),
        };
        let written = match at {
            StartAt::Offset(offset) => format!("offset {offset}"),
            _ => text.to_owned(),
        };
        Ok(TrimBefore { written, at })
    }

    pub fn position(&self, now_micros: u64) -> Position {
        self.at.position(now_micros)
    }
}

impl std::fmt::Display for TrimBefore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.written)
    }
}

/// Now, in microseconds since the Unix epoch.
pub fn now_micros() -> u64 {
    SystemAmbient.wall_micros()
}

impl TimeSpec {
    /// RFC 3339, a date, `now`, `-1h`, or a Unix time with its unit (`s`, `ms`, `us`).
    pub fn parse(text: &str) -> Result<TimeSpec, String> {
        if text.eq_ignore_ascii_case("now") {
            return Ok(TimeSpec::Ago(0));
        }
        if let Some(ago) = text.strip_prefix('-') {
            return units::duration(ago).map(TimeSpec::ago);
        }
        if text.parse::<u64>().is_ok() {
            return Err(format!(
                "a Unix time needs a unit: @{text}s, @{text}ms or @{text}us"
            ));
        }
        epoch_number(text)
            .map_or_else(|| calendar_time(text), Ok)
            .map(TimeSpec::At)
    }

    fn ago(ago: Duration) -> TimeSpec {
        TimeSpec::Ago(u64::try_from(ago.as_micros()).unwrap_or(u64::MAX))
    }

    /// Microseconds since the Unix epoch.
    pub fn resolve(self, now_micros: u64) -> u64 {
        match self {
            TimeSpec::At(micros) => micros,
            TimeSpec::Ago(micros) => now_micros.saturating_sub(micros),
        }
    }
}

/// `1700000000s`, `1700000000000ms`, `…us`. The unit is not optional: a bare number has been all three.
fn epoch_number(text: &str) -> Option<u64> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let since = parse_duration(text)
        .ok()
        .filter(|_| matches!(unit, "s" | "ms" | "us"))?;
    since.as_micros().try_into().ok()
}

/// An RFC 3339 time, or midnight UTC of a date, in microseconds since the Unix epoch.
fn calendar_time(text: &str) -> Result<u64, String> {
    let pieces = Pieces::parse(text).map_err(|_| {
        "expected RFC 3339 (2026-01-31T12:00:00Z), a date (2026-01-31), now, -1h, or a Unix time with unit s, ms or us"
    })?;
    let (time, offset) = match (pieces.time(), pieces.to_numeric_offset()) {
        (Some(time), Some(offset)) => (time, offset),
        (None, _) if pieces.time_zone_annotation().is_none() => (Time::midnight(), Offset::UTC),
        _ => {
            return Err(
                "the time needs a UTC offset: append Z for UTC, or one such as +02:00".to_owned(),
            );
        }
    };
    // Not through `Timestamp`, whose range ends before 9999-12-31, a common way to write "never".
    let epoch = Offset::UTC.to_datetime(Timestamp::UNIX_EPOCH);
    let local = pieces.date().to_datetime(time).duration_since(epoch);
    let since = local - offset.duration_since(Offset::UTC);
    u64::try_from(since.as_micros()).map_err(|_| "the time is before 1970".to_owned())
}

/// RFC 3339 in UTC with microseconds; a Unix time if it is beyond the calendar's range.
pub fn format_micros(micros: u64) -> String {
    match i64::try_from(micros).map(Timestamp::from_microsecond) {
        Ok(Ok(time)) => format!("{time:.6}"),
        _ => format!("{micros}us"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_read() {
        assert_eq!(StartAt::parse("start"), Ok(StartAt::Start));
        assert_eq!(StartAt::parse("end"), Ok(StartAt::End));
        assert_eq!(StartAt::parse("17"), Ok(StartAt::Offset(17)));
        assert_eq!(StartAt::parse("-5"), Ok(StartAt::Last(5)));
        assert_eq!(
            StartAt::parse("@-1h"),
            Ok(StartAt::Time(TimeSpec::Ago(3_600_000_000)))
        );
        for bad in ["", "-", "x", "@", "@17", "1h", "-1.5", "1.5", "@yesterday"] {
            assert!(StartAt::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn times_are_read_and_written() {
        for (text, micros) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2000-02-29T12:30:15.25Z", 951_827_415_250_000),
            ("2026-01-31T12:00:00+02:00", 1_769_853_600_000_000),
            ("2024-01-01", 1_704_067_200_000_000),
            ("2024-01-01 00:00:00z", 1_704_067_200_000_000),
            ("9999-12-31T23:59:59Z", 253_402_300_799_000_000),
            ("1700000000s", 1_700_000_000_000_000),
            ("1700000000123ms", 1_700_000_000_123_000),
            ("1700000000123456us", 1_700_000_000_123_456),
        ] {
            assert_eq!(TimeSpec::parse(text), Ok(TimeSpec::At(micros)), "{text}");
        }
        assert_eq!(
            format_micros(951_827_415_250_000),
            "2000-02-29T12:30:15.250000Z"
        );
        for bad in [
            "2026-02-29T00:00:00Z",
            "2026-13-01T00:00:00Z",
            "01/02/2026",
            "2026-01-01T24:00:00Z",
            "2026-01-01T00:00:00",
            "1969-12-31T00:00:00Z",
            "1700000000",
        ] {
            assert!(TimeSpec::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn every_day_of_four_centuries_comes_back() {
        for day in 0..146_097 {
            let micros = day * 86_400 * MICROS_PER_SECOND;
            assert_eq!(calendar_time(&format_micros(micros)), Ok(micros));
        }
        assert_eq!(format_micros(u64::MAX), "18446744073709551615us");
    }

    #[test]
    fn positions_have_aliases_and_ambiguous_times_list_the_choices() {
        for (alias, text) in [
            ("earliest", "start"),
            ("LATEST", "end"),
            ("-1h30m", "@-5400"),
            ("2024-01-01", "@1704067200s"),
        ] {
            assert_eq!(
                StartAt::parse(alias).unwrap(),
                StartAt::parse(text).unwrap()
            );
        }
        for (text, choices) in [
            ("@1700000000000", "@1700000000000s, @1700000000000ms or"),
            ("@2024-01-01T10:00", "append Z for UTC"),
        ] {
            assert!(
                StartAt::parse(text).unwrap_err().contains(choices),
                "{text}"
            );
        }
    }
}
