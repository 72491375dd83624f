//! Registration. Subjects are checked side by side, and only the commits take turns.

use super::{
    Schemas,
    changes::commit,
    check::{CompatibilityCheck, Parsed},
    in_time,
    search::{Outcome, Search},
};
use crate::{forwarded, replicated::Leader, routing::leader::Effect};
use futures_util::FutureExt;
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::schemas::{
    Code, Refusal, Register, SchemaCommand, SchemasState, Source, StoredSchema, VERSION_FACT,
    check_subject,
};
use imprint_proto::v1;
use imprint_raft::planted::Bug;
use std::sync::Arc;
use uuid::Uuid;

/// The part of the state that a registration's verdict depends on.
#[derive(PartialEq)]
struct Basis {
    source: Source,
    versions: Vec<v1::SchemaVersion>,
    comparison: CompatibilityCheck,
    /// Whether the subject may get this schema as a new version, compatibility aside.
    allowed: Result<(), Refusal>,
}

impl Basis {
    fn of(
        state: &SchemasState,
        request: &v1::RegisterSchemaRequest,
        schema: &Arc<StoredSchema>,
    ) -> Result<Self, Refusal> {
        let subject = &request.subject;
        Ok(Self {
            source: state.source(Arc::clone(schema))?,
            versions: state.versions(subject, true).collect(),
            comparison: CompatibilityCheck::of(state, subject, None)?,
            allowed: state
                .check_writable(subject)
                .and(check_version(request, state.next_version(subject)))
                .and(match request.live_references {
                    true => check_references(state, schema),
                    false => Ok(()),
                }),
        })
    }
}

fn check_version(request: &v1::RegisterSchemaRequest, number: u32) -> Result<(), Refusal> {
    match [0, number].contains(&request.version) {
        true => Ok(()),
        false => Err(Code::InvalidSchema.refusal(format!(
            "the request names version {}, but the schema has or would get version {number}",
            request.version
        ))),
    }
}

fn check_references(state: &SchemasState, schema: &StoredSchema) -> Result<(), Refusal> {
    match schema
        .references
        .iter()
        .find(|one| state.version(&one.subject, one.version, false).is_err())
    {
        Some(one) => Err(Code::InvalidSchema.refusal(format!(
            "the reference {:?} leads to a soft-deleted version",
            one.name
        ))),
        None => Ok(()),
    }
}

impl Schemas {
    pub async fn register(
        &self,
        request: v1::RegisterSchemaRequest,
        context: &CallContext,
    ) -> Result<v1::RegisterSchemaResponse, Failure> {
        check_subject(&request.subject)?;
        let change = |leader| self.register_at(leader, &request, context).boxed();
        self.write(
            || forwarded::register_schema(&request),
            Effect::Repeats,
            context,
            &change,
        )
        .await
    }

    async fn register_at(
        &self,
        leader: Leader<SchemasState>,
        request: &v1::RegisterSchemaRequest,
        context: &CallContext,
    ) -> Result<v1::RegisterSchemaResponse, Failure> {
        let (state, subject) = (&leader.shard, &request.subject);
        let mut subject_lock = None;
        let (version, created) = loop {
            let source = &self.source_of(state, request.schema.as_ref(), context)?;
            let search = Search {
                subject,
                source,
                normalize: request.normalize,
                deleted: false,
            };
            if let Some(version) = Self::search_text(state, search) {
                break (version, false);
            }
            if subject_lock.is_none() && !Bug::SchemaChecksRace.is_planted() {
                subject_lock = Some(in_time(context, self.registrations.lock(subject)).await?);
                continue;
            }
            let basis = state.read(|state| Basis::of(state, request, &source.schema))?;
            let search = Search {
                source: &basis.source,
                ..search
            };
            let new = match self.search(state, search, context).await? {
                Outcome::Found(version) => break (version, false),
                Outcome::New(new) => basis.allowed.clone().map(|()| new)?,
            };
            let checked = self
                .check_new(search, *new, basis.comparison.clone(), context)
                .await?;
            if let Some(version) = self
                .commit_new(&leader, request, &basis, checked, context)
                .await?
            {
                break (version, true);
            }
        };
        check_version(request, version.version)?;
        let guid = state.read(|state| state.schema(version.id).map(|schema| schema.guid))?;
        Ok(v1::RegisterSchemaResponse {
            version: Some(version),
            guid: Uuid::from_bytes(guid).to_string(),
            created,
        })
    }

    async fn check_new(
        &self,
        Search {
            subject, source, ..
        }: Search<'_>,
        Parsed { stored, schema }: Parsed,
        comparison: CompatibilityCheck,
        context: &CallContext,
    ) -> Result<StoredSchema, Failure> {
        let bytes = source.bytes() + comparison.bytes();
        let verdict = self
            .parse(subject, bytes, context, move || comparison.run(&schema))
            .await??;
        if verdict.problems.is_empty() {
            return Ok(stored);
        }
        let message = format!(
            "subject {subject:?} needs {} compatibility, and {}",
            verdict.compatibility,
            verdict.problems.join("; ")
        );
        Err(Code::Incompatible
            .failure(message)
            .with_fact(VERSION_FACT, verdict.version))
    }

    /// `None` if the basis has changed, so that the schema must be checked again.
    async fn commit_new(
        &self,
        leader: &Leader<SchemasState>,
        request: &v1::RegisterSchemaRequest,
        basis: &Basis,
        mut schema: StoredSchema,
        context: &CallContext,
    ) -> Result<Option<v1::SchemaVersion>, Failure> {
        let state = &leader.shard;
        let _lock = in_time(context, state.commit_lock.lock()).await?;
        loop {
            let (revision, now) = state.read(|state| {
                state.keep_apart(&mut schema);
                (
                    state.revision(),
                    Basis::of(state, request, &basis.source.schema),
                )
            });
            if now.as_ref() != Ok(basis) && !Bug::SchemaChecksRace.is_planted() {
                return Ok(None);
            }
            let register = Register {
                revision,
                subject: request.subject.clone(),
                schema: schema.clone(),
                recoveries: self.id_doubts(),
                spread: self.entropy.next_u64() as u32,
            };
            if commit(leader, SchemaCommand::Register(register), context)
                .await?
                .changed
            {
                return Ok(state.read(|state| state.find(&request.subject, schema.hashes(), false)));
            }
        }
    }
}
