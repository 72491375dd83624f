//! The calls that change the registry.

use super::{
    Schemas, busy,
    check::{CompatibilityCheck, parsed, unparsed},
};
use crate::{
    core::{forwarded, replicated::Leader, routing::leader::Effect},
    failure::Failure,
    request::context::CallContext,
    schemas::{
        Code, Configure, Delete, Hash, Import, Refusal, Register, SchemaAnswer, SchemaCommand,
        SchemasState, SkipIds, check_config, check_subject,
    },
};
use futures_util::FutureExt;
use imprint_proto::{envelope, v1};
use imprint_raft::planted::Bug;
use std::sync::Arc;
use tokio::time::timeout_at;
use uuid::Uuid;

/// Limit on the entries of one import, and on its configs. Each is committed on its own.
const MAX_IMPORTED: usize = 100;

async fn commit(
    leader: &Leader<SchemasState>,
    command: SchemaCommand,
    context: &CallContext,
) -> Result<SchemaAnswer, Failure> {
    let mut answer = leader
        .propose_batched(envelope::encode_checked(&command), context.deadline)
        .await?;
    answer
        .refusal
        .take()
        .map_or(Ok(answer), |refusal| Err(refusal.into()))
}

fn configure(config: v1::SchemaConfig, imported: bool) -> Result<SchemaCommand, Refusal> {
    let v1::SchemaConfig {
        subject,
        compatibility,
        mode,
    } = check_config(config)?;
    Ok(SchemaCommand::Configure(Configure {
        subject,
        level: compatibility,
        mode,
        imported,
    }))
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
        let find = |hashes: [Hash; 2], created| {
            state.read(|state| {
                let version = state.find(subject, hashes, false)?;
                let guid = Uuid::from_bytes(state.schema(version.id).ok()?.guid).to_string();
                Some(v1::RegisterSchemaResponse {
                    version: Some(version),
                    guid,
                    created,
                })
            })
        };
        let mut check_lock = None;
        loop {
            let revision = state.read(SchemasState::revision);
            let source = self.source_of(state, request.schema.as_ref(), context)?;
            if let Some(found) = find(source.schema.hashes(), false) {
                return Ok(found);
            }
            if check_lock.is_none() && !Bug::SchemaChecksRace.is_planted() {
                check_lock = Some(
                    timeout_at(context.deadline, state.lock())
                        .await
                        .map_err(|_| busy())?,
                );
                continue;
            }
            let (schema, new) = self.parse(context, move || parsed(&source)).await??;
            let hashes = schema.hashes();
            if let Some(found) = find(hashes, false) {
                return Ok(found);
            }
            let comparison = state.read(|state| {
                state
                    .check_writable(subject)
                    .and_then(|()| CompatibilityCheck::of(state, subject, None))
            })?;
            let level = comparison.level.clone();
            let check = move || {
                new.check_new()
                    .map(|()| comparison.problems(&new))
                    .map_err(Refusal::from)
            };
            let problems = self.parse(context, check).await??;
            if !problems.is_empty() {
                return Err(Code::Incompatible.failure(format!(
                    "subject {subject:?} needs {level} compatibility, and {}",
                    problems.join("; ")
                )));
            }
            let register = Register {
                revision,
                subject: subject.clone(),
                schema,
                recoveries: self.recoveries(),
                spread: self.entropy.next_u64() as u32,
            };
            if commit(&leader, SchemaCommand::Register(register), context)
                .await?
                .changed
                && let Some(added) = find(hashes, true)
            {
                return Ok(added);
            }
        }
    }

    pub async fn delete(
        &self,
        request: v1::DeleteSchemaRequest,
        context: &CallContext,
    ) -> Result<v1::DeleteSchemaResponse, Failure> {
        check_subject(&request.subject)?;
        let v1::DeleteSchemaRequest {
            subject,
            version,
            permanent,
        } = request.clone();
        let command = &SchemaCommand::Delete(Delete {
            subject,
            version,
            permanent,
        });
        let change = |leader| {
            async move {
                commit(&leader, command.clone(), context)
                    .await
                    .map(|answer| v1::DeleteSchemaResponse {
                        versions: answer.versions,
                    })
            }
            .boxed()
        };
        self.write(
            || forwarded::delete_schema(&request),
            Effect::Writes,
            context,
            &change,
        )
        .await
    }

    pub async fn configure(
        &self,
        request: v1::ConfigureSchemasRequest,
        context: &CallContext,
    ) -> Result<v1::ConfigureSchemasResponse, Failure> {
        Box::pin(self.check_may_unlock(request.config.as_slice(), context)).await?;
        let command = &configure(request.config.clone().unwrap_or_default(), false)?;
        let change = |leader| {
            async move {
                commit(&leader, command.clone(), context)
                    .await
                    .map(|_| v1::ConfigureSchemasResponse {})
            }
            .boxed()
        };
        self.write(
            || forwarded::configure_schemas(&request),
            Effect::Repeats,
            context,
            &change,
        )
        .await
    }

    pub async fn import(
        &self,
        request: v1::ImportSchemasRequest,
        context: &CallContext,
    ) -> Result<v1::ImportSchemasResponse, Failure> {
        let count = request.entries.len().max(request.configs.len());
        if count > MAX_IMPORTED {
            return Err(Failure::invalid(
                "entries",
                format!("there are {count}; the limit is {MAX_IMPORTED}"),
            ));
        }
        Box::pin(self.check_may_unlock(&request.configs, context)).await?;
        let change = |leader| self.import_at(leader, &request, context).boxed();
        self.write(
            || forwarded::import_schemas(&request),
            Effect::Repeats,
            context,
            &change,
        )
        .await
    }

    async fn import_at(
        &self,
        leader: Leader<SchemasState>,
        request: &v1::ImportSchemasRequest,
        context: &CallContext,
    ) -> Result<v1::ImportSchemasResponse, Failure> {
        let mut response = v1::ImportSchemasResponse::default();
        let mut note = |what: String, result: Result<bool, Failure>| {
            match result {
                Ok(changed) => response.changed += u32::from(changed),
                Err(failure) if Code::of(&failure).is_some() => response
                    .problems
                    .push(format!("{what:.600}: {}", failure.message)),
                Err(failure) => return Err(failure),
            }
            Ok(())
        };
        if request.next_id > 0 {
            commit(
                &leader,
                SchemaCommand::SkipIds(SkipIds {
                    next_id: request.next_id,
                }),
                context,
            )
            .await?;
        }
        for entry in &request.entries {
            let version = entry.version.clone().unwrap_or_default();
            let what = format!(
                "version {} of subject {:?}",
                version.version, version.subject
            );
            note(
                what,
                self.import_entry(&leader, version, entry.schema.as_ref(), context)
                    .await,
            )?;
        }
        for config in &request.configs {
            let result = async {
                Ok(commit(&leader, configure(config.clone(), true)?, context)
                    .await?
                    .changed)
            };
            note(
                format!("the config of subject {:?}", config.subject),
                result.await,
            )?;
        }
        Ok(response)
    }

    async fn import_entry(
        &self,
        leader: &Leader<SchemasState>,
        version: v1::SchemaVersion,
        given: Option<&v1::Schema>,
        context: &CallContext,
    ) -> Result<bool, Failure> {
        let v1::SchemaVersion {
            subject,
            version,
            id,
            deleted,
        } = version;
        check_subject(&subject)?;
        let mut schema = unparsed(given)?;
        if schema.references.iter().any(|one| one.version == 0) {
            return Err(Code::InvalidSchema.failure("an imported reference must name its version"));
        }
        // A schema that can't be parsed is still imported, since clients may be able to read it.
        if let Ok(source) = leader
            .shard
            .read(|state| state.source(Arc::new(schema.clone())))
        {
            schema = self
                .parse(context, move || parsed(&source).map(|(stored, _)| stored))
                .await?
                .unwrap_or(schema);
        }
        schema.guid = match given.map_or("", |given| &given.guid) {
            "" => schema.canonical,
            guid => Uuid::try_parse(guid)
                .map_err(|_| Code::InvalidSchema.failure(format!("\"{guid:.40}\" is no GUID")))?
                .into_bytes(),
        };
        let import = Import {
            subject,
            version,
            id,
            deleted,
            schema,
        };
        match leader.shard.read(|state| state.plan_import(&import))? {
            Some(_) => Ok(commit(leader, SchemaCommand::Import(import), context)
                .await?
                .changed),
            None => Ok(false),
        }
    }
}
