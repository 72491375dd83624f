//! Carries Kafka's negative committed offsets through backups and mirrors, whose offsets are unsigned.
//!
//! Such an offset travels as 0, with its value before the metadata. So a reader that does not know this skips no record.

const PREFIX: &str = "imprint.offset=";

/// The offset and metadata to export.
pub fn encode(offset: i64, metadata: &str) -> (u64, String) {
    match offset < 0 || offset == 0 && metadata.starts_with(PREFIX) {
        true => (0, format!("{PREFIX}{offset};{metadata}")),
        false => (offset.cast_unsigned(), metadata.to_owned()),
    }
}

/// The offset and metadata that were committed.
pub fn decode(offset: u64, metadata: &str) -> (i64, &str) {
    let carried = metadata
        .strip_prefix(PREFIX)
        .and_then(|rest| rest.split_once(';'));
    match (
        offset,
        carried.map(|(value, rest)| (value.parse::<i64>(), rest)),
    ) {
        (0, Some((Ok(value @ ..=0), rest))) => (value, rest),
        _ => (i64::try_from(offset).unwrap_or(i64::MAX), metadata),
    }
}

/// Whether an exported offset needs [`decode`].
pub fn is_encoded(offset: u64, metadata: &str) -> bool {
    decode(offset, metadata).1.len() < metadata.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_offset_and_metadata_come_back() {
        for offset in [i64::MIN, -2, -1, 0, 1, i64::MAX] {
            for metadata in ["", "a;b", "imprint.offset=-2;"] {
                let (unsigned, text) = encode(offset, metadata);
                assert_eq!(unsigned, offset.max(0).cast_unsigned());
                assert_eq!(decode(unsigned, &text), (offset, metadata));
            }
        }
    }
}
