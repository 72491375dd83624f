//! The calls that change the registry, apart from registration.

use super::{
    Schemas,
    check::{Parsed, unparsed},
};
use crate::{forwarded, replicated::Leader, routing::leader::Effect};
use futures_util::FutureExt;
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::schemas::{
    Code, Configure, Delete, Import, Refusal, SchemaAnswer, SchemaCommand, SchemasState, SkipIds,
    check_config, check_subject,
};
use imprint_proto::{envelope, v1};
use std::sync::Arc;
use uuid::Uuid;

/// Limit on the entries of one import, and on its configs. Each is committed on its own.
const MAX_IMPORTED: usize = 100;

pub(super) async fn commit(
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
        let guid = given.map_or("", |given| &given.guid);
        // A schema that can't be parsed is still imported, since clients may be able to read it.
        if let Ok(source) = leader
            .shard
            .read(|state| state.source(Arc::new(schema.clone())))
        {
            // A GUID names the text that came with it, even a descriptor.
            let (keeps_text, bytes) = (!guid.is_empty(), source.bytes());
            let known = leader.shard.read(|state| state.canonical_of(id));
            let parse = move || {
                let given = Parsed::of(&source)?;
                let text = if keeps_text {
                    None
                } else {
                    given.schema.as_text()?
                };
                let Parsed { mut stored, schema } = given.with_text(text, source)?;
                // An earlier release may have imported this id already.
                let earlier = schema.unnumbered()?.map(|text| stored.hash_with(&text));
                stored.canonical = known
                    .filter(|_| known == earlier)
                    .unwrap_or(stored.canonical);
                Ok::<_, Refusal>(stored)
            };
            schema = self
                .parse(&subject, bytes, context, parse)
                .await?
                .unwrap_or(schema);
        }
        schema.guid = match guid {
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
