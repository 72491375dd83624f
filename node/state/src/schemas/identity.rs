//! Whether a request's schema is one that a subject has.
//!
//! Applying a command knows only a schema's stored hashes, which an earlier release may have computed. Before that, the leader
//! compares the request with the subject's versions by [`Fingerprints`], which are never stored. So stored schemas never merge,
//! and a request finds the closest of those that it equals.

use super::{Hash, Refusal, SchemasState, StoredSchema};
use imprint_proto::v1;
use imprint_schemas::Schema;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// More schemas than the registry holds. Only permanently deleted ones can fill the cache.
const MAX_CACHED: usize = 150_000;

/// Hashes of a schema's forms. Protobuf schemas that share one have the same message indexes.
#[derive(Debug, Clone, Copy)]
pub struct Fingerprints {
    pub canonical: Hash,
    reprinted: Option<Hash>,
    /// `reprinted` of the same Avro schema, had it come with its references inlined.
    inlined: Option<Hash>,
    pub normalized: Option<Hash>,
}

/// The closest is the greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Likeness {
    Normalized,
    Reprinted,
    Canonical,
}

impl Fingerprints {
    /// A form that exceeds a limit is left out.
    pub fn of(stored: &StoredSchema, parsed: &Schema) -> Self {
        let reprinted = parsed.reprinted().ok();
        let alone = (stored.format == "AVRO").then(|| StoredSchema {
            references: Vec::new(),
            ..stored.clone()
        });
        Self {
            canonical: stored.hash_with(parsed.canonical()),
            reprinted: reprinted.as_ref().map(|text| stored.hash_with(text)),
            inlined: alone
                .zip(reprinted)
                .map(|(alone, text)| alone.hash_with(&text)),
            normalized: parsed
                .normalized()
                .ok()
                .flatten()
                .map(|text| stored.hash_with(&text)),
        }
    }

    pub fn likeness(&self, stored: &Self) -> Option<Likeness> {
        let pairs = [
            (
                Some(self.canonical),
                Some(stored.canonical),
                Likeness::Canonical,
            ),
            (self.reprinted, stored.reprinted, Likeness::Reprinted),
            (self.reprinted, stored.inlined, Likeness::Reprinted),
            (self.normalized, stored.normalized, Likeness::Normalized),
        ];
        pairs
            .into_iter()
            .find_map(|(own, other, likeness)| (own? == other?).then_some(likeness))
    }
}

/// By id; `None` for a schema that does not parse. An id never gets another schema, so no entry goes stale.
#[derive(Debug, Default)]
pub struct FingerprintCache(Mutex<BTreeMap<u32, Option<Fingerprints>>>);

impl FingerprintCache {
    pub fn get(&self, id: u32) -> Option<Option<Fingerprints>> {
        self.0.lock().get(&id).copied()
    }

    pub fn insert(&self, id: u32, fingerprints: Option<Fingerprints>) {
        let mut all = self.0.lock();
        if all.len() >= MAX_CACHED {
            all.clear();
        }
        all.insert(id, fingerprints);
    }
}

impl SchemasState {
    /// The canonical hash that an id has, or had before its permanent deletion.
    pub fn canonical_of(&self, id: u32) -> Option<Hash> {
        let stored = self.schemas.get(&id).map(|schema| schema.canonical);
        stored.or(self.retired.get(&id).copied())
    }

    /// The subject's newest version with exactly this text and these references.
    pub fn find_text(
        &self,
        subject: &str,
        schema: &StoredSchema,
        deleted: bool,
    ) -> Option<v1::SchemaVersion> {
        let ids = self.ids_with_hash([schema.hash_with(&schema.text); 2]);
        let is_same = |id: &u32| {
            self.schema(*id)
                .is_ok_and(|stored| stored.text == schema.text)
        };
        self.newest_with(subject, ids.filter(is_same), deleted)
    }

    /// Earlier releases hashed a text with spelled-out map entries as if it had `map<>`. Adds a line feed to a new text that has
    /// such a hash, since it would get that schema's id and indexes.
    pub fn keep_apart(&self, schema: &mut StoredSchema) {
        let is_mistaken = self
            .ids_with_hash([schema.hash_with(&schema.text); 2])
            .filter_map(|id| self.schemas.get(&id))
            .any(|stored| stored.text != schema.text && stored.canonical != schema.canonical);
        if is_mistaken {
            schema.text.push('\n');
        }
    }
}

/// Whether writers that count Protobuf's messages differently may have been given this schema's id. A registry that keeps them
/// apart has made the GUID of today's canonical text.
pub(crate) fn has_ambiguous_indexes(schema: &v1::Schema, parsed: &Schema) -> Result<bool, Refusal> {
    if !parsed.has_several_numberings() {
        return Ok(false);
    }
    let guid = StoredSchema::from_wire(schema)?.hash_with(parsed.canonical());
    Ok(schema.guid != uuid::Uuid::from_bytes(guid).to_string())
}
