//! Compares a request's schema with a subject's versions.

use super::{Schemas, State};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::schemas::{
    Code, Level, Refusal, SchemasState, Source, StoredSchema, check_subject,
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
    let mut stored = StoredSchema::from_wire(schema)?;
    stored.canonical = stored.hash_with(&stored.text);
    Ok(stored)
}

/// A schema as it would be stored.
pub(super) struct Parsed {
    /// Its GUID is its canonical hash.
    pub stored: StoredSchema,
    pub schema: Schema,
}

impl Parsed {
    pub fn of(source: &Source) -> Result<Self, Refusal> {
        let (mut stored, schema) = (StoredSchema::clone(&source.schema), source.parse()?);
        stored.canonical = stored.hash_with(schema.canonical());
        stored.guid = stored.canonical;
        Ok(Self { stored, schema })
    }

    /// Replaces the text, if there is another. It is parsed in turn, so that the hash is of what readers get.
    pub fn with_text(self, text: Option<String>, source: Source) -> Result<Self, Refusal> {
        let Some(text) = text else {
            return Ok(self);
        };
        check_size((text.len(), MAX_SCHEMA_BYTES, "bytes as text"))?;
        let schema = Arc::new(StoredSchema {
            text,
            ..self.stored
        });
        Self::of(&Source { schema, ..source })
    }
}

/// The versions that a new schema must be compatible with.
#[derive(Clone, PartialEq)]
pub(super) struct CompatibilityCheck {
    level: String,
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

    /// The size of the schemas to compare with.
    pub fn bytes(&self) -> usize {
        self.versions
            .iter()
            .flat_map(|(_, source)| source)
            .map(Source::bytes)
            .sum()
    }

    /// Checks a new schema. Returns the incompatibilities with the newest version that has any.
    pub fn run(self, new: &Schema) -> Result<v1::CheckSchemaResponse, Refusal> {
        new.check_new()?;
        let (level, mut budget, mut bytes) = (Level::of(&self.level), Budget::default(), 0);
        let mut versions = self
            .versions
            .into_iter()
            .filter(|_| level.backward || level.forward);
        let found = versions.find_map(|(number, source)| {
            bytes += source.as_ref().map_or(0, Source::bytes);
            let problems = match (bytes <= MAX_COMPARED_BYTES).then(|| source?.parse()) {
                None => vec![format!("the versions to compare with have more than {MAX_COMPARED_BYTES} bytes (TOO_COMPLEX)")],
                Some(Err(refusal)) => vec![format!("version {number} cannot be compared: {}", refusal.message)],
                Some(Ok(old)) => compare(level, new, (number, &old), &mut budget),
            };
            (!problems.is_empty()).then_some((number, problems))
        });
        let (version, problems) = found.unwrap_or_default();
        Ok(v1::CheckSchemaResponse {
            problems,
            compatibility: self.level,
            version,
        })
    }
}

fn compare(
    level: Level,
    new: &Schema,
    (number, old): (u32, &Schema),
    budget: &mut Budget,
) -> Vec<String> {
    let mut problems = Vec::new();
    if level.backward
        && let Err(mismatch) = new.reads(old, budget)
    {
        problems.push(format!(
            "the new schema cannot read what version {number} writes: {mismatch}"
        ));
    }
    if level.forward
        && let Err(mismatch) = old.reads(new, budget)
    {
        problems.push(format!(
            "version {number} cannot read what the new schema writes: {mismatch}"
        ));
    }
    problems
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
