//! The extra: the parts of a Kafka record that a frame cannot express. Ordinary records have none.

use crate::envelope;
use bytes::Bytes;

/// The raw header that holds the extra, in a checksummed envelope.
pub(super) const EXTRA_HEADER: &str = "imprint.kafka";

crate::envelope! {
    /// The value of the header.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub(crate) struct KafkaExtra: version 0, compat 0 {
        null_value: bool,
        empty_key: bool,
        /// On the first frame: every record's time is the batch's server time.
        log_append_time: bool,
        /// The exact timestamp, where the frame's is clamped.
        timestamp_ms: Option<i64>,
        /// Headers with an empty or reserved name, or a null or empty value, in order. Each is its position among the record's
        /// headers as a Kafka varint, followed by the header as Kafka encodes it.
        headers: Bytes,
    }
}

impl KafkaExtra {
    /// `None` for a user's header of the same name.
    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        envelope::decode_checked(Bytes::copy_from_slice(value)).ok()
    }
}
