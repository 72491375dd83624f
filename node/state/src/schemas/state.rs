//! The registry's data, and the indexes that are derived from it.

use super::{Hash, IdCounter, SchemasRecord, StoredSchema, SubjectRecord, Version};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub const MAX_STATE_BYTES: u64 = 32 << 20;
/// The bytes counted for an entry and its indexes, besides their texts.
pub(super) const ENTRY_BYTES: u64 = 128;
const RETIRED_BYTES: u64 = 32;

#[derive(Debug, Default, PartialEq)]
pub struct SchemasState {
    /// Counts the changes.
    pub(super) revision: u64,
    pub(super) ids: IdCounter,
    pub(super) schemas: BTreeMap<u32, Arc<StoredSchema>>,
    pub(super) retired: BTreeMap<u32, Hash>,
    pub(super) subjects: BTreeMap<String, SubjectRecord>,
    pub(super) by_hash: BTreeSet<(Hash, u32)>,
    pub(super) by_guid: BTreeSet<([u8; 16], u32)>,
    /// Id, subject and version.
    pub(super) uses: BTreeSet<(u32, String, u32)>,
    /// Subject and version, and the id of a schema that refers to them.
    pub(super) referrers: BTreeSet<(String, u32, u32)>,
    bytes: u64,
}

pub(super) fn schema_bytes(schema: &StoredSchema) -> u64 {
    let references = schema
        .references
        .iter()
        .map(|one| ENTRY_BYTES + (one.name.len() + 2 * one.subject.len()) as u64);
    2 * ENTRY_BYTES + schema.text.len() as u64 + references.sum::<u64>()
}

/// The bytes counted for a subject, and again for each of its versions.
pub(super) fn subject_entry_bytes(subject: &str) -> u64 {
    ENTRY_BYTES + subject.len() as u64
}

impl SchemasState {
    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn max_id(&self) -> u32 {
        self.ids.last
    }

    pub fn bytes(&self) -> u64 {
        self.bytes + self.retired.len() as u64 * RETIRED_BYTES
    }

    pub(super) fn record(&self) -> SchemasRecord {
        SchemasRecord {
            revision: self.revision,
            ids: self.ids.clone(),
            schemas: self
                .schemas
                .iter()
                .map(|(id, schema)| (*id, StoredSchema::clone(schema)))
                .collect(),
            retired: self.retired.clone(),
            subjects: self.subjects.clone(),
        }
    }

    pub(super) fn from_record(record: SchemasRecord) -> Self {
        let mut state = Self {
            revision: record.revision,
            ids: record.ids,
            retired: record.retired,
            ..Self::default()
        };
        record
            .schemas
            .into_iter()
            .for_each(|(id, schema)| state.add_schema(id, schema));
        for (name, subject) in record.subjects {
            state.edit_subject(&name, |own| {
                (own.level, own.mode) = (subject.level, subject.mode)
            });
            subject
                .versions
                .into_iter()
                .for_each(|(number, version)| state.add_version(&name, number, version));
        }
        state
    }

    /// A subject exists while it has a version or a config.
    pub(super) fn edit_subject<T>(
        &mut self,
        name: &str,
        edit: impl FnOnce(&mut SubjectRecord) -> T,
    ) -> T {
        let size = |subject: &SubjectRecord| match *subject == SubjectRecord::default() {
            true => 0,
            false => subject_entry_bytes(name) * (1 + subject.versions.len() as u64),
        };
        let mut subject = self.subjects.remove(name).unwrap_or_default();
        self.bytes -= size(&subject);
        let result = edit(&mut subject);
        self.bytes += size(&subject);
        if size(&subject) > 0 {
            self.subjects.insert(name.to_owned(), subject);
        }
        result
    }

    pub(super) fn add_schema(&mut self, id: u32, schema: StoredSchema) {
        self.bytes += schema_bytes(&schema);
        self.by_hash.extend(schema.hashes().map(|hash| (hash, id)));
        self.by_guid.insert((schema.guid, id));
        self.referrers.extend(
            schema
                .references
                .iter()
                .map(|one| (one.subject.clone(), one.version, id)),
        );
        self.retired.remove(&id);
        let before = self.schemas.insert(id, Arc::new(schema));
        assert!(before.is_none(), "id {id} has a schema already");
    }

    pub(super) fn add_version(&mut self, subject: &str, number: u32, version: Version) {
        self.uses.insert((version.id, subject.to_owned(), number));
        self.edit_subject(subject, |own| own.versions.insert(number, version));
    }

    /// Also removes the version's schema, if no other version uses it.
    pub(super) fn remove_version(&mut self, subject: &str, number: u32) {
        let Some(Version { id, .. }) =
            self.edit_subject(subject, |own| own.versions.remove(&number))
        else {
            return;
        };
        self.uses.remove(&(id, subject.to_owned(), number));
        if self.uses_of(id).next().is_none()
            && let Some(schema) = self.schemas.remove(&id)
        {
            self.bytes -= schema_bytes(&schema);
            for hash in schema.hashes() {
                self.by_hash.remove(&(hash, id));
            }
            self.by_guid.remove(&(schema.guid, id));
            for one in &schema.references {
                self.referrers
                    .remove(&(one.subject.clone(), one.version, id));
            }
            self.retired.insert(id, schema.canonical);
        }
    }

    /// The subjects and versions that have this id.
    pub(super) fn uses_of(&self, id: u32) -> impl Iterator<Item = (&str, u32)> {
        let from = self.uses.range((id, String::new(), 0)..);
        from.take_while(move |(own, ..)| *own == id)
            .map(|(_, subject, version)| (subject.as_str(), *version))
    }

    pub fn referrers_of(&self, subject: &str, version: u32) -> impl Iterator<Item = u32> + use<'_> {
        let key = |id| (subject.to_owned(), version, id);
        self.referrers
            .range(key(0)..=key(u32::MAX))
            .map(|(.., id)| *id)
    }

    /// The ids of the schemas with one of these hashes.
    pub(super) fn ids_with_hash(&self, hashes: [Hash; 2]) -> impl Iterator<Item = u32> {
        hashes.into_iter().flat_map(|hash| {
            self.by_hash
                .range((hash, 0)..=(hash, u32::MAX))
                .map(|(_, id)| *id)
        })
    }
}
