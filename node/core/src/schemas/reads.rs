//! The calls that change nothing.

use super::{
    Schemas, State,
    check::CompatibilityCheck,
    queue_name,
    search::{Outcome, Search},
};
use crate::{Found, access::ExportFilter, forwarded};
use futures_util::{FutureExt, future::ready};
use imprint_node_base::{
    failure::{Failure, Subreason},
    request::CallContext,
};
use imprint_node_state::{
    controller::SCHEMAS_TOPIC,
    schemas::{Code, Delete, Refusal, SchemasState, Source, check_subject},
};
use imprint_proto::v1;
use imprint_schemas::Schema;
use std::sync::Arc;
use uuid::Uuid;

impl Schemas {
    pub async fn list(
        &self,
        request: v1::ListSubjectsRequest,
        context: &CallContext,
    ) -> Result<v1::ListSubjectsResponse, Failure> {
        let query = |state: State| {
            ready(Ok(
                state.read(|state| state.list(&request, &self.may_read(context)))
            ))
            .boxed()
        };
        self.read(forwarded::list_subjects(&request), context, &query)
            .await
    }

    /// A subject with only the versions that the request would delete. Fails as the deletion would.
    pub async fn preview_deletion(
        &self,
        request: v1::DeleteSchemaRequest,
        context: &CallContext,
    ) -> Result<v1::Subject, Failure> {
        check_subject(&request.subject)?;
        let delete = Delete {
            subject: request.subject.clone(),
            version: request.version,
            permanent: request.permanent,
        };
        let query = |state: State| ready(state.read(|state| deleted_by(state, &delete))).boxed();
        let call = forwarded::preview_schema_deletion(&request);
        self.read(call, context, &query).await
    }

    pub async fn export(
        &self,
        request: v1::ExportSchemasRequest,
        context: &CallContext,
    ) -> Result<v1::ExportSchemasResponse, Failure> {
        let query = |state| self.export_from(state, &request, context).boxed();
        self.read(forwarded::export_schemas(&request), context, &query)
            .await
    }

    async fn export_from(
        &self,
        state: State,
        request: &v1::ExportSchemasRequest,
        context: &CallContext,
    ) -> Result<v1::ExportSchemasResponse, Failure> {
        let filter = ExportFilter {
            access: &self.node.access,
            context,
            skip_denied: request.skip_denied,
        };
        let mut rights_revision = None;
        if !filter.allows_all() {
            // Another node may have lifted a denial already, and served records whose schemas the caller now asks for.
            self.router.catch_up_with_controller(context).await?;
            rights_revision = Some(self.node.controller().sections.users.revision);
        }
        let may_read = |subject: &str| filter.allows_subject(subject);
        let mut page =
            state.read(|state| state.export(request.page_token, self.recoveries(), &may_read));
        page.rights_revision = page.revision.and(rights_revision);
        filter.finish(page)
    }

    pub async fn get(
        &self,
        request: v1::GetSchemaRequest,
        context: &CallContext,
    ) -> Result<v1::GetSchemaResponse, Failure> {
        if request.subject.is_empty()
            && !request.uses
            && let Some(state) = self.local_state()
            && state.read(|state| self.readable_id(state, &request, context).is_ok())
        {
            return self.get_in(state, &request, context).await;
        }
        let query = |state| self.get_in(state, &request, context).boxed();
        self.read(forwarded::get_schema(&request), context, &query)
            .await
    }

    /// The state of this node's replica, which may lag.
    fn local_state(&self) -> Option<State> {
        let topic = Arc::clone(self.node.controller().topics.get(SCHEMAS_TOPIC)?);
        let log = Found { topic, index: 0 }.group();
        Some(self.host.at(log, self.node.replica(log)?).shard)
    }

    fn readable_id(
        &self,
        state: &SchemasState,
        request: &v1::GetSchemaRequest,
        context: &CallContext,
    ) -> Result<u32, Failure> {
        let ids = match request.guid.as_str() {
            "" => vec![state.schema(request.id).map(|_| request.id)?],
            guid => Uuid::try_parse(guid)
                .iter()
                .flat_map(|guid| state.ids_with_guid(guid.into_bytes()))
                .collect(),
        };
        let Some(first) = ids.first() else {
            return Err(Code::SchemaNotFound.failure(format!(
                "there is no schema with the GUID \"{:.40}\"",
                request.guid
            )));
        };
        let readable = ids
            .iter()
            .find(|id| state.is_id_readable(**id, &self.may_read(context)));
        let denied = || {
            Subreason::PermissionDenied.failure(format!(
                "schema {first} needs the read or write right on the topic of one of its subjects"
            ))
        };
        readable.copied().ok_or_else(denied)
    }

    async fn get_in(
        &self,
        state: State,
        request: &v1::GetSchemaRequest,
        context: &CallContext,
    ) -> Result<v1::GetSchemaResponse, Failure> {
        let (mut response, source) = state.read(|state| self.describe(state, request, context))?;
        let Some(source) = source else {
            return Ok(response);
        };
        if request.dependencies {
            let all = source.dependencies.iter();
            response.dependencies = all
                .map(|(name, schema)| v1::SchemaDependency {
                    name: name.clone(),
                    text: schema.text.clone(),
                })
                .collect();
        }
        let convert = match source.schema.format.as_str() {
            "PROTOBUF" if request.serialized => Schema::descriptor,
            "AVRO" if request.resolved => Schema::resolved,
            _ => return Ok(response),
        };
        if let Some(schema) = &mut response.schema {
            let bytes = source.bytes();
            let work = move || convert(&source.parse()?).map_err(Refusal::from);
            schema.text = self
                .parse(&queue_name(schema.id), bytes, context, work)
                .await??
                .unwrap_or_default();
        }
        Ok(response)
    }

    /// Also returns the source, if the rest of the response needs it.
    fn describe(
        &self,
        state: &SchemasState,
        request: &v1::GetSchemaRequest,
        context: &CallContext,
    ) -> Result<(v1::GetSchemaResponse, Option<Source>), Failure> {
        let mut response = v1::GetSchemaResponse::default();
        let id = match request.subject.as_str() {
            "" => self
                .readable_id(state, request, context)
                .map_err(|failure| self.node.access.logged(context, failure))?,
            subject => {
                check_subject(subject)?;
                self.check_readable(state, subject, request.version, context)?;
                response
                    .version
                    .insert(state.version(subject, request.version, request.deleted)?)
                    .id
            }
        };
        let (schema, may_read) = (state.schema(id)?, self.may_read(context));
        response.schema = Some(schema.to_wire(id));
        if let (Some(subject), None) = (&request.preferred_subject, &response.version) {
            let preferred = state.newest_with(subject, [id].into_iter(), true);
            let mut uses = preferred.into_iter().chain(state.uses(id));
            response.version = uses.find(|one| may_read(&one.subject));
        }
        if request.uses {
            response.max_id = state.max_id();
            response.uses = state
                .uses(id)
                .filter(|one| state.is_readable(vec![(&one.subject, one.version)], &may_read))
                .collect();
            let referrers = response
                .version
                .iter()
                .flat_map(|one| state.referrers_of(&one.subject, one.version));
            response.referenced_by = referrers
                .filter(|id| {
                    state
                        .uses(*id)
                        .any(|one| (request.deleted || !one.deleted) && may_read(&one.subject))
                })
                .collect();
        }
        let source = (request.dependencies || request.serialized || request.resolved)
            .then(|| state.source(Arc::clone(schema)));
        Ok((response, source.transpose()?))
    }

    pub async fn find(
        &self,
        request: v1::FindSchemaRequest,
        context: &CallContext,
    ) -> Result<v1::SchemaEntry, Failure> {
        check_subject(&request.subject)?;
        let query = |state| self.find_in(state, &request, context).boxed();
        self.read(forwarded::find_schema(&request), context, &query)
            .await
    }

    async fn find_in(
        &self,
        state: State,
        request: &v1::FindSchemaRequest,
        context: &CallContext,
    ) -> Result<v1::SchemaEntry, Failure> {
        let v1::FindSchemaRequest {
            subject,
            schema,
            deleted,
            normalize,
        } = request;
        state.read(|state| state.version(subject, 0, *deleted))?;
        let source = self.source_of(&state, schema.as_ref(), context)?;
        let search = Search {
            subject,
            source: &source,
            normalize: *normalize,
            deleted: *deleted,
        };
        let version = match self.search(&state, search, context).await? {
            Outcome::Found(version) => version,
            Outcome::New(new) => {
                let hint = match new.schema.has_several_numberings() {
                    true => {
                        "; it declares a message after a map, so it must be registered as this client sends it"
                    }
                    false => "",
                };
                return Err(Code::SchemaNotFound
                    .failure(format!("subject {subject:?} has no such schema{hint}")));
            }
        };
        let schema =
            state.read(|state| state.schema(version.id).map(|one| one.to_wire(version.id)))?;
        Ok(v1::SchemaEntry {
            schema: Some(schema),
            version: Some(version),
        })
    }

    pub async fn check(
        &self,
        request: v1::CheckSchemaRequest,
        context: &CallContext,
    ) -> Result<v1::CheckSchemaResponse, Failure> {
        check_subject(&request.subject)?;
        let query = |state| self.check_in(state, &request, context).boxed();
        self.read(forwarded::check_schema(&request), context, &query)
            .await
    }

    async fn check_in(
        &self,
        state: State,
        request: &v1::CheckSchemaRequest,
        context: &CallContext,
    ) -> Result<v1::CheckSchemaResponse, Failure> {
        let source = self.source_of(&state, request.schema.as_ref(), context)?;
        let comparison =
            state.read(|state| CompatibilityCheck::of(state, &request.subject, request.version))?;
        let bytes = source.bytes() + comparison.bytes();
        let check = move || comparison.run(&source.parse()?);
        Ok(self
            .parse(&request.subject, bytes, context, check)
            .await??)
    }
}

fn deleted_by(state: &SchemasState, delete: &Delete) -> Result<v1::Subject, Failure> {
    let mut subject = v1::Subject::default();
    for number in state.deleted_by(delete)? {
        let version = state.version(&delete.subject, number, true)?;
        subject.versions.push(version);
    }
    Ok(subject)
}
