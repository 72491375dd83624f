//! Recognises the messages of an erased key, without keeping the key.

use imprint_client::group::DEAD_LETTER_HEADERS;
use imprint_proto::{
    batch::{PackedError, StampedBatch},
    compaction::{Record, for_each_record},
    envelope,
};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::{collections::BTreeMap, sync::Arc};

/// Marks the tombstones of an erasure, which no partitioner has placed and no later erasure removes.
pub const ERASURE_HEADER: &str = "imprint.erasure";
/// A zero and a schema's id.
const SCHEMA_PREFIX_LEN: usize = 5;

type KeyDigest = [u8; 16];
/// A key, and the offset below which it goes.
type Mark = (Arc<ErasedKey>, u64);

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ErasedKey: version 0, compat 0 {
        /// One for all erasures of a cluster, so that a pass hashes each key once.
        salt: u64,
        /// Of each form of the key.
        digests: Vec<[u8; 16]>,
        /// No erased message has a later server time. That spares a later log of the same name, which has the same offsets.
        until_us: u64,
        /// In a dead-letter topic: only the letters go that came from this topic, from below these offsets of its partitions.
        origin: Option<(String, Vec<u64>)>,
    }
}

/// Parsing may round such a number, so that two keys become one.
fn has_float(value: &Value) -> bool {
    match value {
        Value::Array(all) => all.iter().any(has_float),
        Value::Object(all) => all.values().any(has_float),
        other => other.is_f64(),
    }
}

/// A format. Serializers of JSON Schema differ in spaces and in the order of fields, so those do not count.
fn digest(salt: u64, key: &[u8]) -> KeyDigest {
    let mut hasher = Sha256::new_with_prefix(salt.to_le_bytes());
    if let Some((prefix @ [0, ..], json @ [b'{', ..])) = key.split_at_checked(SCHEMA_PREFIX_LEN)
        && let Ok(mut value) = serde_json::from_slice::<Value>(json)
        && !has_float(&value)
    {
        value.sort_all_objects();
        hasher.update(prefix);
        hasher.update(value.to_string());
    } else {
        hasher.update(key);
    }
    *hasher.finalize().first_chunk().expect("it has 32 bytes")
}

impl ErasedKey {
    pub fn new<'a>(salt: u64, forms: impl IntoIterator<Item = &'a [u8]>) -> Self {
        Self {
            salt,
            digests: forms.into_iter().map(|form| digest(salt, form)).collect(),
            until_us: u64::MAX,
            origin: None,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let origin = self.origin.as_ref();
        16 * self.digests.len() + origin.map_or(0, |(name, ends)| name.len() + 8 * ends.len())
    }

    fn is_of_origin(&self, record: &Record<'_>) -> bool {
        let Some((topic, ends)) = &self.origin else {
            return true;
        };
        // A queue's headers, or a consumer group's.
        ["__dlq.errors.", DEAD_LETTER_HEADERS]
            .into_iter()
            .any(|prefix| {
                let text = |name| str::from_utf8(record.header(&format!("{prefix}{name}"))?).ok();
                let number = |name| text(name)?.parse::<u64>().ok();
                let end = number("partition").and_then(|index| ends.get(index as usize));
                text("topic") == Some(topic)
                    && number("offset").zip(end).is_some_and(|(at, end)| at < *end)
            })
    }
}

/// The keys that are erased in one partition.
#[derive(Debug, Default)]
pub struct Marks {
    /// By salt and digest.
    keys: BTreeMap<u64, BTreeMap<KeyDigest, Vec<Mark>>>,
    end: u64,
}

impl Marks {
    pub fn add(&mut self, key: &ErasedKey, end: u64) {
        let (shared, digests) = (
            Arc::new(key.clone()),
            self.keys.entry(key.salt).or_default(),
        );
        for digest in &key.digests {
            digests
                .entry(*digest)
                .or_default()
                .push((Arc::clone(&shared), end));
        }
        self.end = self.end.max(end);
    }

    /// No record from this offset on is erased.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// For a record of `batch`.
    pub fn covers(&self, batch: &StampedBatch, record: &Record<'_>) -> bool {
        let Some(key) = record.key else {
            return false;
        };
        let digests = self.keys.iter();
        let mut known = digests
            .filter_map(|(salt, all)| all.get(&digest(*salt, key)))
            .flatten();
        known.any(|(key, end)| {
            record.offset < *end
                && batch.base_timestamp() <= key.until_us
                && key.is_of_origin(record)
        }) && !(record.is_tombstone && record.header(ERASURE_HEADER).is_some())
    }

    /// Whether it covers any record of the batch.
    pub fn touches(&self, batch: &StampedBatch) -> Result<bool, PackedError> {
        let mut is_found = false;
        for_each_record(batch, |record| {
            is_found = is_found || self.covers(batch, &record)
        })?;
        Ok(is_found)
    }
}
