//! How values are written on the command line: durations, sizes, pairs, delimiters.

use imprint_client::ReadFrom;
use imprint_node_base::support::units::{parse_duration_in, parse_size};
use imprint_proto::limits::MAX_PARTITIONS_PER_TOPIC;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

/// A duration; a bare number is seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    parse_duration_in(text, "s").map_err(|error| error.to_string())
}

/// `A..B`.
pub(super) fn offsets(text: &str) -> Result<Range<u64>, String> {
    let parsed = text
        .split_once("..")
        .and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    parsed
        .filter(|range: &Range<u64>| range.start < range.end)
        .ok_or_else(|| {
            "expected two offsets, the first below the second, such as 100..250".to_owned()
        })
}

/// A duration; a bare number is milliseconds.
pub fn millis(text: &str) -> Result<Duration, String> {
    parse_duration_in(text, "ms").map_err(|error| error.to_string())
}

/// A [`duration`] of at least `MIN` whole seconds.
pub fn seconds<const MIN: u64>(text: &str) -> Result<u64, String> {
    match duration(text)? {
        time if time.subsec_nanos() == 0 && time.as_secs() >= MIN => Ok(time.as_secs()),
        _ => Err(format!("expected whole seconds, at least {MIN}")),
    }
}

/// A [`duration`] of at least a millisecond.
pub fn timeout(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        time if time.as_millis() == 0 => Err("must be at least 1ms".to_owned()),
        time => Ok(time),
    }
}

/// A size in bytes.
pub fn bytes(text: &str) -> Result<u64, String> {
    parse_size(text).map_err(|error| error.to_string())
}

/// A whole number from 1 to `MAX`.
pub fn count<const MAX: u32>(text: &str) -> Result<u32, String> {
    let number = text
        .parse()
        .ok()
        .filter(|number| (1..=MAX).contains(number));
    number.ok_or_else(|| format!("expected a whole number from 1 to {MAX}"))
}

/// Partitions and inclusive ranges of them: `0-2,5`.
#[derive(Debug, Clone)]
pub struct Partitions(pub Vec<RangeInclusive<u32>>);

impl Partitions {
    /// Parses a list that names at least one partition.
    pub fn parse(text: &str) -> Result<Partitions, String> {
        let range = |item: &str| {
            let (first, last) = item.split_once('-').unwrap_or((item, item));
            let (first, last): (u32, u32) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
            (last.checked_sub(first)? < MAX_PARTITIONS_PER_TOPIC).then_some(first..=last)
        };
        let ranges: Option<_> = text.trim_end_matches(',').split(',').map(range).collect();
        ranges.map(Partitions).ok_or_else(|| {
            format!("expected partitions such as 0-2,5; a range ascends and spans at most {MAX_PARTITIONS_PER_TOPIC}")
        })
    }
}

/// Whose replica is read: `any`, `leader`, `nearest` or a node's id.
pub fn read_from(text: &str) -> Result<ReadFrom, String> {
    match text.to_ascii_lowercase().as_str() {
        "any" => Ok(ReadFrom::Any),
        "leader" => Ok(ReadFrom::Leader),
        "nearest" => Ok(ReadFrom::Nearest),
        _ => {
            let node = text.parse().ok().filter(|node| *node != 0);
            node.map(ReadFrom::Node)
                .ok_or_else(|| "expected any, leader, nearest or a node ID".to_owned())
        }
    }
}

/// `KEY=VALUE`, split at the first equals sign.
pub fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

/// A message's key.
pub fn key(text: &str) -> Result<String, String> {
    match text {
        "" => Err("the key is empty; omit --key for messages without a key".to_owned()),
        key => Ok(key.to_owned()),
    }
}

/// As [`key_value`], for a message's header: neither may be empty.
pub fn header(text: &str) -> Result<(String, String), String> {
    let (key, value) = key_value(text)?;
    if value.is_empty() {
        return Err(format!("the value of header {key} is empty"));
    }
    if key == imprint_client::KEY_HEADER {
        return Err("use --key to set this header; it also selects the partition".to_owned());
    }
    Ok((key, value))
}

/// What separates messages; may be empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delimiter(pub Vec<u8>);

impl Delimiter {
    /// Text with escapes.
    pub fn parse(text: &str) -> Result<Delimiter, String> {
        unescape(text).map(Delimiter)
    }
}

/// Resolves `\n \r \t \0 \\ \xHH`.
pub fn unescape(text: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('\\') {
        bytes.extend_from_slice(&rest.as_bytes()[..at]);
        let (byte, used) = escape(&rest[at + 1..])?;
        bytes.push(byte);
        rest = &rest[at + 1 + used..];
    }
    bytes.extend_from_slice(rest.as_bytes());
    Ok(bytes)
}

/// The byte that an escape stands for and how long it is, the backslash left aside.
fn escape(after: &str) -> Result<(u8, usize), String> {
    match after.as_bytes() {
        [b'n', ..] => Ok((b'\n', 1)),
        [b'r', ..] => Ok((b'\r', 1)),
        [b't', ..] => Ok((b'\t', 1)),
        [b'0', ..] => Ok((0, 1)),
        [b'\\', ..] => Ok((b'\\', 1)),
        [b'x', high, low, ..] => match hex::decode([*high, *low]).as_deref() {
            Ok(&[byte]) => Ok((byte, 3)),
            _ => Err("\\x needs two hexadecimal digits".to_owned()),
        },
        _ => Err("a backslash must be followed by n, r, t, 0, \\ or xHH".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        assert_eq!(duration("3"), Ok(Duration::from_secs(3)));
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        for bad in ["", "s", "3 x", "3y", "-1s", "99999999999999999d"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn sizes_have_units() {
        assert_eq!(bytes("1024"), Ok(1024));
        assert_eq!(bytes("4MiB"), Ok(4 << 20));
        assert_eq!(bytes("2kB"), Ok(2000));
        for bad in ["", "MiB", "4X", "99999999999999GiB"] {
            assert!(bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn pairs_split_at_the_first_equals_sign() {
        assert_eq!(key_value("a=b=c"), Ok(("a".into(), "b=c".into())));
        assert_eq!(key_value("a="), Ok(("a".into(), String::new())));
        assert!(key_value("=b").is_err());
        assert!(key_value("a").is_err());
    }

    #[test]
    fn escapes_resolve() {
        assert_eq!(
            unescape(r"a\n\t\0\\\x1fé"),
            Ok(b"a\n\t\0\\\x1f\xc3\xa9".to_vec())
        );
        assert_eq!(unescape(""), Ok(Vec::new()));
        for bad in [r"\", r"\q", r"\x1", r"\xzz", r"\é"] {
            assert!(unescape(bad).is_err(), "{bad}");
        }
    }
}
