//! The key and the value of a message on a compacted topic, or for an ordered queue.
//!
//! Both are a function of its *body*, the bytes that start with its id, so they draw no randomness. A message without a value
//! has its body in a header, whose name says what the writer meant.

use std::sync::LazyLock;

use imprint_client::{HeaderValue, Record, UserHeader};
use imprint_proto::kafka::{EXTRA_HEADER, ExtraBuilder};
use xxhash_rust::xxh3::xxh3_64;

pub const TOMBSTONE_HEADER: &str = "tombstone";
pub const EMPTY_HEADER: &str = "empty";
/// How much of a body goes into a header.
pub const HEADER_BODY_BYTES: usize = 16;

static NULL_VALUE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut extra = ExtraBuilder::default();
    extra.null_value();
    extra.build().expect("a null value needs an extra")
});

/// The keys of a topic that has an ordered queue and is not compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    Few,
    Many,
    /// One has most of the messages.
    Hot,
}

pub struct Content<'a> {
    pub key: Option<Vec<u8>>,
    /// `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    pub header: Option<(&'static str, &'a [u8])>,
}

impl<'a> Content<'a> {
    /// On a topic that is not compacted.
    pub fn plain(body: &'a [u8]) -> Self {
        Self {
            key: None,
            value: Some(body),
            header: None,
        }
    }

    /// A few keys are written all the time. The others get a few messages each, so that some end with a tombstone.
    pub fn keyed(body: &'a [u8]) -> Self {
        let id = body.first_chunk().expect("a body starts with its id");
        let [key_kind, key, value_kind, ..] = xxh3_64(id).to_le_bytes();
        let key = match key_kind % 16 {
            0 => None,
            1..5 => Some(format!("hot-{}", key % 3)),
            _ => Some(format!(
                "key-{}",
                u64::from_le_bytes(*id) / 3 + u64::from(key % 12)
            )),
        };
        let short = &body[..body.len().min(HEADER_BODY_BYTES)];
        let (value, header) = match value_kind % 16 {
            0 => (Some(&body[..0]), Some((EMPTY_HEADER, short))),
            1..5 if key.is_some() => (None, Some((TOMBSTONE_HEADER, short))),
            _ => (Some(body), None),
        };
        Self {
            key: key.map(String::into_bytes),
            value,
            header,
        }
    }

    /// An eighth of the messages have no key.
    pub fn among(keys: Keys, body: &'a [u8]) -> Self {
        let [kind, key, ..] = xxh3_64(&body[..8]).to_le_bytes();
        let number = match keys {
            Keys::Few => key % 3,
            Keys::Hot if kind % 8 > 1 => 0,
            Keys::Many | Keys::Hot => key % 40,
        };
        Self {
            key: (kind % 8 > 0).then(|| format!("key-{number}").into_bytes()),
            ..Self::plain(body)
        }
    }

    /// A value for a key that no other message has.
    pub fn inserted(body: &'a [u8]) -> Self {
        Self {
            key: Some(body.to_vec()),
            ..Self::plain(body)
        }
    }

    pub fn payload(&self) -> &'a [u8] {
        self.value.unwrap_or_default()
    }

    /// The headers of a native message, with that of the key.
    pub fn native_headers(&self) -> Vec<UserHeader<'_>> {
        let key = self.key.as_deref();
        let headers = [
            key.map(|key| (imprint_client::KEY_HEADER, key)),
            self.header,
            self.value
                .is_none()
                .then(|| (EXTRA_HEADER, &NULL_VALUE[..])),
        ];
        let header = |(name, value)| UserHeader::new(name, HeaderValue::Raw(value));
        headers.into_iter().flatten().map(header).collect()
    }
}

/// The body of a stored message, on any topic.
pub fn body<'a>(record: &Record<'a>) -> &'a [u8] {
    match record.payload() {
        [] => record
            .header(TOMBSTONE_HEADER)
            .or(record.header(EMPTY_HEADER))
            .unwrap_or_default(),
        payload => payload,
    }
}
