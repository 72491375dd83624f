//! Compares a request's schema with a subject's versions.

use super::{Schemas, State};
use crate::{
    failure::Failure,
    request::context::CallContext,
    schemas::{
        Code, Level, Reference, Refusal, SchemasState, Source, StoredSchema, check_subject,
        format_name, format_of,
    },
};
use imprint_proto::v1;
use imprint_schemas::{Budget, MAX_REFERENCES, MAX_SCHEMA_BYTES, Schema};
use std::sync::Arc;

const MAX_REFERENCE_NAME_BYTES: usize = 1024;
/// Limit on the versions that one check parses, with their references.
const MAX_COMPARED_BYTES: usize = 64 << 20;

fn check_size((size, limit, what): (usize, usize, &str)) -> Result<(), Refusal> {
    match size > limit {
        true => Err(Code::TooLarge.refusal(format!(
            "the schema has {size} {what}; the limit is {limit}"
        ))),
        false => Ok(()),
    }
}

/// A request's schema, which is not parsed yet.
pub(super) fn unparsed(schema: Option<&v1::Schema>) -> Result<StoredSchema, Refusal> {
    let schema = schema.ok_or_else(|| Code::InvalidSchema.refusal("the request has no schema"))?;
    let names = schema
        .references
        .iter()
        .map(|one| one.name.len())
        .max()
        .unwrap_or(0);
    let sizes = [
        (schema.text.len(), MAX_SCHEMA_BYTES, "bytes"),
        (schema.references.len(), MAX_REFERENCES, "references"),
        (
            names,
            MAX_REFERENCE_NAME_BYTES,
            "bytes in the name of a reference",
        ),
    ];
    sizes.into_iter().try_for_each(check_size)?;
    schema
        .references
        .iter()
        .try_for_each(|one| check_subject(&one.subject))?;
    let references = schema.references.iter().cloned();
    let mut stored = StoredSchema {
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
    };
    stored.canonical = stored.hash_with(&stored.text);
    Ok(stored)
}

/// Returns the schema's stored and parsed forms. Its GUID is its canonical hash.
pub(super) fn parsed(source: &Source) -> Result<(StoredSchema, Schema), Refusal> {
    let (mut stored, schema) = (StoredSchema::clone(&source.schema), source.parse()?);
    if schema.is_binary() {
        stored.text = schema.canonical().to_owned();
        check_size((stored.text.len(), MAX_SCHEMA_BYTES, "bytes as text"))?;
    }
    stored.canonical = stored.hash_with(schema.canonical());
    stored.guid = stored.canonical;
    Ok((stored, schema))
}

/// The versions that a new schema must be compatible with.
pub(super) struct CompatibilityCheck {
    pub level: String,
    /// The newest first.
    versions: Vec<(u32, Result<Source, Refusal>)>,
}

impl CompatibilityCheck {
    /// With `only`, compares just that version, in the directions of the subject's level.
    pub fn of(state: &SchemasState, subject: &str, only: Option<u32>) -> Result<Self, Refusal> {
        let level = state.level(subject).to_owned();
        let live = state.versions(subject, false).rev();
        let versions = match (only, Level::of(&level)) {
            (Some(number @ 1..), _) => vec![state.version(subject, number, false)?],
            (
                None,
                Level {
                    transitive: true, ..
                },
            ) => live.collect(),
            _ => live.take(1).collect(),
        };
        let source = |id| state.source(Arc::clone(state.schema(id)?));
        Ok(Self {
            level,
            versions: versions
                .iter()
                .map(|one| (one.version, source(one.id)))
                .collect(),
        })
    }

    /// The incompatibilities with the newest version that has any.
    pub fn problems(&self, new: &Schema) -> Vec<String> {
        let (level, mut budget, mut bytes) = (Level::of(&self.level), Budget::default(), 0);
        for (number, source) in self
            .versions
            .iter()
            .filter(|_| level.backward || level.forward)
        {
            let texts = source.iter().flat_map(|one| {
                one.dependencies
                    .iter()
                    .map(|(_, schema)| schema)
                    .chain([&one.schema])
            });
            bytes += texts.map(|schema| schema.text.len()).sum::<usize>();
            if bytes > MAX_COMPARED_BYTES {
                return vec![format!(
                    "the versions to compare with have more than {MAX_COMPARED_BYTES} bytes (TOO_COMPLEX)"
                )];
            }
            let old = match source.clone().and_then(|source| source.parse()) {
                Ok(old) => old,
                Err(refusal) => {
                    return vec![format!(
                        "version {number} cannot be compared: {}",
                        refusal.message
                    )];
                }
            };
            let mut problems = Vec::new();
            if level.backward
                && let Err(mismatch) = new.reads(&old, &mut budget)
            {
                problems.push(format!(
                    "the new schema cannot read what version {number} writes: {mismatch}"
                ));
            }
            if level.forward
                && let Err(mismatch) = old.reads(new, &mut budget)
            {
                problems.push(format!(
                    "version {number} cannot read what the new schema writes: {mismatch}"
                ));
            }
            if !problems.is_empty() {
                return problems;
            }
        }
        Vec::new()
    }
}

impl Schemas {
    /// A request's schema with its dependencies. Fails unless the caller may read them.
    pub(super) fn source_of(
        &self,
        state: &State,
        schema: Option<&v1::Schema>,
        context: &CallContext,
    ) -> Result<Source, Failure> {
        let mut schema = unparsed(schema)?;
        state.read(|state| {
            for reference in &mut schema.references {
                self.check_readable(state, &reference.subject, reference.version, context)?;
                if reference.version == 0 {
                    reference.version = state.version(&reference.subject, 0, false)?.version;
                }
            }
            Ok(state.source(Arc::new(schema))?)
        })
    }
}
