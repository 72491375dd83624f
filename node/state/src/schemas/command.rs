//! The commands of `@schemas`, their answers, and its snapshot.

use super::{Refusal, format_name, format_of};
use crate::controller::{CreateSchemasTopic, Recoveries};
use imprint_proto::{envelope, envelope::Kind, envelope_union, v1};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use uuid::Uuid;

/// The first half of a SHA-256 of a schema's format, references and text.
pub(crate) type Hash = [u8; 16];

envelope! {
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub struct Reference: version 0, compat 0 {
        name: String,
        subject: String,
        version: u32,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct StoredSchema: version 0, compat 0 {
        /// AVRO, PROTOBUF or JSON.
        format: String,
        text: String,
        references: Vec<Reference>,
        /// The hash with the canonical text; with `text`, if an imported schema could not be parsed.
        canonical: Hash,
        guid: [u8; 16],
    }
}

impl StoredSchema {
    /// The schema's hash, with `text` in place of its own.
    pub fn hash_with(&self, text: &str) -> Hash {
        let mut references = Vec::from_iter(&self.references);
        references.sort();
        let mut hasher = Sha256::new();
        let mut add = |part: &str| {
            hasher.update((part.len() as u64).to_be_bytes());
            hasher.update(part);
        };
        [&self.format, text].into_iter().for_each(&mut add);
        for one in references {
            [&one.name, &one.subject, &one.version.to_string()]
                .into_iter()
                .for_each(|part| add(part));
        }
        std::array::from_fn({
            let digest = hasher.finalize();
            move |at| digest[at]
        })
    }

    /// The hashes of the given and the canonical text. Schemas that share either are equal.
    pub fn hashes(&self) -> [Hash; 2] {
        [self.hash_with(&self.text), self.canonical]
    }

    /// Without hashes.
    pub fn from_wire(schema: &v1::Schema) -> Result<Self, Refusal> {
        let references = schema.references.iter().cloned();
        Ok(Self {
            format: format_name(format_of(&schema.format)?).to_owned(),
            text: schema.text.clone(),
            references: references
                .map(|one| Reference {
                    name: one.name,
                    subject: one.subject,
                    version: one.version,
                })
                .collect(),
            canonical: [0; 16],
            guid: [0; 16],
        })
    }

    pub fn to_wire(&self, id: u32) -> v1::Schema {
        let references = self.references.iter().cloned();
        v1::Schema {
            format: self.format.clone(),
            text: self.text.clone(),
            references: references
                .map(|one| v1::SchemaReference {
                    name: one.name,
                    subject: one.subject,
                    version: one.version,
                })
                .collect(),
            id,
            guid: Uuid::from_bytes(self.guid).to_string(),
        }
    }
}

envelope_union! {
    #[derive(Debug, Clone, PartialEq)]
    pub enum SchemaCommand: version 0, compat 0 {
        1 => Register(Register),
        2 => Import(Import),
        3 => Delete(Delete),
        4 => Configure(Configure),
        5 => SkipIds(SkipIds),
    }
}

envelope! {
    /// Adds a version that the leader has checked.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Register: version 0, compat 0 {
        /// The revision of the state that the schema was checked against.
        revision: u64,
        subject: String,
        schema: StoredSchema,
        /// The cluster's forced recoveries so far. From logical version 9, its first link counts as one.
        recoveries: u32,
        /// A random number, for a gap in the ids.
        spread: u32,
    }
}

envelope! {
    /// Adds a version with the id that another registry gave it, or follows its soft deletion.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Import: version 0, compat 0 {
        subject: String,
        /// 0 stands for the version with this id, or else the next version.
        version: u32,
        id: u32,
        deleted: bool,
        schema: StoredSchema,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct Delete: version 0, compat 0 {
        subject: String,
        /// `None` deletes all versions, and 0 the latest.
        version: Option<u32>,
        permanent: bool,
    }
}

envelope! {
    /// As `imprint.v1.SchemaConfig`.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Configure: version 0, compat 0 {
        subject: String,
        level: Option<String>,
        mode: Option<String>,
        /// An import sets levels while the registry is read-only.
        imported: bool,
    }
}

envelope! {
    /// Another registry may have issued the ids below this one, and more since.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SkipIds: version 0, compat 0 {
        next_id: u32,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct SchemaAnswer: version 0, compat 0 {
        refusal: Option<Refusal>,
        /// False after a `Register` means that its revision was stale.
        changed: bool,
        /// The deleted versions.
        versions: Vec<u32>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct SchemaAnswers: version 0, compat 0 {
        answers: Vec<SchemaAnswer>,
    }
}

envelope! {
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub(crate) struct Version: version 0, compat 0 {
        id: u32,
        deleted: bool,
        /// The revision that added the version. Its references were added earlier.
        added: u64,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub(crate) struct SubjectRecord: version 0, compat 0 {
        versions: BTreeMap<u32, Version>,
        level: Option<String>,
        mode: Option<String>,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub(crate) struct IdCounter: version 0, compat 0 {
        /// The highest id that was issued, imported or skipped.
        last: u32,
        /// Another registry may have issued higher ids, so the next id leaves a gap.
        is_behind: bool,
        /// The count of forced recoveries when the last id was issued.
        recoveries: u32,
    }
}

envelope! {
    /// The registry's snapshot.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub(crate) struct SchemasRecord: version 0, compat 0 {
        revision: u64,
        ids: IdCounter,
        schemas: BTreeMap<u32, StoredSchema>,
        /// By the id of a permanently deleted schema, its canonical hash.
        retired: BTreeMap<u32, Hash>,
        /// The subject with an empty name holds the defaults.
        subjects: BTreeMap<String, SubjectRecord>,
    }
}

/// Every envelope of the registry, for the corpus.
#[inline]
pub fn envelopes() -> Vec<Kind> {
    vec![
        Kind::of::<CreateSchemasTopic>(),
        Kind::of::<Recoveries>(),
        Kind::of::<Reference>(),
        Kind::of::<StoredSchema>(),
        Kind::of::<SchemaCommand>(),
        Kind::of::<Register>(),
        Kind::of::<Import>(),
        Kind::of::<Delete>(),
        Kind::of::<Configure>(),
        Kind::of::<SkipIds>(),
        Kind::of::<Refusal>(),
        Kind::of::<SchemaAnswer>(),
        Kind::of::<SchemaAnswers>(),
        Kind::of::<Version>(),
        Kind::of::<SubjectRecord>(),
        Kind::of::<IdCounter>(),
        Kind::of::<SchemasRecord>(),
    ]
}
