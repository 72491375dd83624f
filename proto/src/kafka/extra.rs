//! The extra: the parts of a Kafka record that a frame cannot express. Ordinary records have none.

use super::wire::{put_nullable, put_varint};
use crate::{batch::user_headers, envelope};
use bytes::Bytes;

/// The raw header that holds the extra, in a checksummed envelope.
pub const EXTRA_HEADER: &str = "imprint.kafka";

/// Whether the message with this payload and block of user headers has a null value, which deletes its key in a compacted topic.
pub fn is_tombstone(payload: &[u8], user_headers: &[u8]) -> bool {
    payload.is_empty() && KafkaExtra::find(user_headers).is_some_and(|extra| extra.nulls(payload))
}

/// Builds the value of [`EXTRA_HEADER`], with which a native producer writes a tombstone, or a header that a frame cannot hold.
#[derive(Clone, Debug, Default)]
pub struct ExtraBuilder {
    null_value: bool,
    empty_key: bool,
    headers: Vec<u8>,
}

impl ExtraBuilder {
    /// Kafka consumers get null in place of the empty payload.
    pub fn null_value(&mut self) {
        self.null_value = true;
    }

    /// Kafka consumers get an empty key in place of none.
    pub fn empty_key(&mut self) {
        self.empty_key = true;
    }

    /// Adds a header. `position` counts all headers that a Kafka consumer sees, and rises from call to call.
    pub fn header(&mut self, position: usize, name: &[u8], value: Option<&[u8]>) {
        put_varint(&mut self.headers, position as i64);
        put_nullable(&mut self.headers, Some(name));
        put_nullable(&mut self.headers, value);
    }

    /// `None` if the message needs no extra.
    pub fn build(self) -> Option<Vec<u8>> {
        (self.null_value || self.empty_key || !self.headers.is_empty()).then(|| {
            let extra = KafkaExtra {
                null_value: self.null_value,
                empty_key: self.empty_key,
                headers: self.headers.into(),
                ..KafkaExtra::default()
            };
            Vec::from(&envelope::encode_checked(&extra)[..])
        })
    }
}

crate::envelope! {
    /// The value of [`EXTRA_HEADER`].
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
    /// The extra in a block of user headers. `None` also for a user's header of the same name.
    pub(super) fn find(block: &[u8]) -> Option<Self> {
        Self::decode(user_headers::find(block, EXTRA_HEADER)?.value)
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        envelope::decode_checked(Bytes::copy_from_slice(value)).ok()
    }

    /// Whether the value is null. The flag is ignored unless the payload is empty.
    pub(crate) fn nulls(&self, payload: &[u8]) -> bool {
        self.null_value && payload.is_empty()
    }
}
