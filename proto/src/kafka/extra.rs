//! The extra: the parts of a Kafka record that a frame cannot express. Ordinary records have none.

use super::wire::{Reader, put_nullable, put_varint};
use crate::{
    batch::{FrameView, HeaderKind, UserHeaderView, user_headers},
    envelope,
};
use bytes::Bytes;

/// The raw header that holds the extra, in a checksummed envelope.
pub const EXTRA_HEADER: &str = "imprint.kafka";
/// Header names that could pose as a key, a producer or an extra.
pub(super) const RESERVED_PREFIX: &[u8] = b"imprint.";

/// Whether the message with this payload and block of user headers has a null value, which deletes its key in a compacted topic.
pub fn is_tombstone(payload: &[u8], user_headers: &[u8]) -> bool {
    payload.is_empty() && KafkaExtra::find(user_headers).is_some_and(|extra| extra.nulls(payload))
}

/// A frame's producer time, in a batch with this origin. A frame can only be 71 minutes after that, so a later one has it in its extra.
#[inline]
pub fn producer_time_us(frame: &FrameView<'_>, origin_us: u64) -> u64 {
    let stored = frame.origin_timestamp(origin_us);
    let exact = || {
        u64::try_from(KafkaExtra::find(frame.user_headers)?.timestamp_ms?)
            .ok()?
            .checked_mul(1000)
    };
    match stored.wrapping_sub(origin_us) == u64::from(u32::MAX) {
        true => exact().unwrap_or(stored),
        false => stored,
    }
}

/// A header with a null or empty value, or an empty name.
#[derive(Clone, Debug)]
pub struct DisplacedHeader {
    /// Among the headers that a Kafka consumer sees.
    position: usize,
    pub name: Vec<u8>,
    pub value: Option<Vec<u8>>,
}

/// Those in a value of [`EXTRA_HEADER`]. It leaves out the names that could pose as one of Imprint's own.
pub fn displaced_headers(extra: &[u8]) -> Vec<DisplacedHeader> {
    let encoded = KafkaExtra::decode(extra).unwrap_or_default().headers;
    let mut rest = Reader(&encoded);
    let all = std::iter::from_fn(|| {
        Some(DisplacedHeader {
            position: usize::try_from(rest.varint()?).ok()?,
            name: rest.nullable()??.to_vec(),
            value: rest.nullable()?.map(<[u8]>::to_vec),
        })
    });
    let is_unfit =
        |one: &DisplacedHeader| one.name.is_empty() || one.value.as_ref().is_none_or(Vec::is_empty);
    all.filter(|one| is_unfit(one) && !one.name.starts_with(RESERVED_PREFIX))
        .collect()
}

/// Visits a message's stored headers, and among them those that its extra holds. The flag says that the value is null.
pub fn visit_headers<'a, I: Iterator<Item = UserHeaderView<'a>>, E>(
    stored: impl Fn() -> I,
    mut visit: impl FnMut(UserHeaderView<'_>, bool) -> Result<(), E>,
) -> Result<(), E> {
    let extra = stored().find(|header| header.key == EXTRA_HEADER.as_bytes());
    let displaced = extra.map_or(Vec::new(), |header| displaced_headers(header.value));
    let (mut stored, mut position) = (stored(), 0);
    for one in &displaced {
        while position < one.position
            && let Some(header) = stored.next()
        {
            position += usize::from(!header.key.starts_with(RESERVED_PREFIX));
            visit(header, false)?;
        }
        let header = UserHeaderView {
            key_kind: HeaderKind::STRING,
            key: &one.name,
            value_kind: HeaderKind::RAW,
            value: one.value.as_deref().unwrap_or_default(),
        };
        visit(header, one.value.is_none())?;
        position += 1;
    }
    stored.try_for_each(|header| visit(header, false))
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

    pub fn is_empty(&self) -> bool {
        !self.null_value && !self.empty_key && self.headers.is_empty()
    }

    /// `None` if the message needs no extra.
    pub fn build(self) -> Option<Vec<u8>> {
        (!self.is_empty()).then(|| {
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
