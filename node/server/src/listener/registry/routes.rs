//! The routes of Confluent's API. Each is one or more calls of its user.

use super::{
    query::{self, Query},
    refused,
    settings::Setting,
};
use crate::{
    failure::Failure,
    request::CallContext,
    schema_codecs::{SchemaBody, references_json},
    schemas::{Code, VERSION_FACT, check_subject, no_subject},
    support::btree,
};
use axum::http::{StatusCode, request::Parts};
use imprint_node_core::{Core, calls::Unary};
use imprint_proto::{paging::all_pages, v1};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Limit on the size of a list of schemas.
const MAX_LISTED_BYTES: usize = 16 << 20;
/// Limit on a schema in an error, which is sent outside the budget for large responses.
const MAX_QUOTED_CHARS: usize = 4000;

pub(super) type Answer = Result<Value, Failure>;

pub(super) struct Api<'a> {
    core: &'a Core,
    pub(super) query: Query,
    body: &'a [u8],
    context: &'a CallContext,
}

pub(super) async fn answer(
    core: &Core,
    head: &Parts,
    body: &[u8],
    context: &CallContext,
) -> Result<String, Failure> {
    let (segments, query) = query::parse(&head.uri)?;
    let (api, path) = (
        Api {
            core,
            query,
            body,
            context,
        },
        Vec::from_iter(segments.iter().map(String::as_str)),
    );
    let text_of = |response: v1::GetSchemaResponse| response.schema.unwrap_or_default().text;
    let value = match (head.method.as_str(), &path[..]) {
        ("GET", []) => json!({}),
        ("GET", ["v1", "metadata", "id"]) => {
            let id = core.schemas.cluster_id();
            json!({ "id": "", "scope": { "path": [], "clusters": { "schema-registry-cluster": id } } })
        }
        ("GET", ["contexts"]) => api.query.page(["."]).collect(),
        ("GET", ["subjects"]) => api.subjects().await?,
        ("POST", ["subjects", subject]) => api.find(subject).await?,
        ("DELETE", ["subjects", subject]) => json!(api.delete(subject, None).await?),
        ("GET", ["subjects", subject, "versions"]) => api.versions(subject).await?,
        ("POST", ["subjects", subject, "versions"]) => api.register(subject).await?,
        ("GET", ["subjects", subject, "versions", version]) => {
            schema_json(api.get(by_version(subject, version)?, false).await?)
        }
        ("GET", ["subjects", subject, "versions", version, "schema"]) => {
            return api
                .get(by_version(subject, version)?, false)
                .await
                .map(text_of);
        }
        ("GET", ["subjects", subject, "versions", version, "referencedby"]) => api
            .query
            .page(
                api.get(by_version(subject, version)?, true)
                    .await?
                    .referenced_by,
            )
            .collect(),
        ("DELETE", ["subjects", subject, "versions", version]) => json!(
            api.delete(subject, Some(query::version(version)?))
                .await?
                .first()
        ),
        ("POST", ["compatibility", "subjects", subject, "versions"]) => {
            api.check(subject, None).await?
        }
        ("POST", ["compatibility", "subjects", subject, "versions", version]) => {
            api.check(subject, Some(query::version(version)?)).await?
        }
        ("GET", ["schemas"]) => api.schemas().await?,
        ("GET", ["schemas", "types"]) => json!(["JSON", "PROTOBUF", "AVRO"]),
        ("GET", ["schemas", "ids", id]) => api.schema(parse_id(id)?).await?,
        ("GET", ["schemas", "ids", id, "schema"]) => {
            return api.get(by_id(parse_id(id)?), false).await.map(text_of);
        }
        ("GET", ["schemas", "ids", id, "subjects"]) => api
            .query
            .page(btree::set(
                api.uses(id).await?.into_iter().map(|one| one.subject),
            ))
            .collect(),
        ("GET", ["schemas", "ids", id, "versions"]) => api
            .query
            .page(api.uses(id).await?)
            .map(|one| json!({ "subject": one.subject, "version": one.version }))
            .collect(),
        ("GET", ["schemas", "guids", guid]) => schema_json(api.get(by_guid(guid), false).await?),
        ("GET", ["schemas", "guids", guid, "ids"]) => {
            json!([{ "context": ".", "id": schema_json(api.get(by_guid(guid), false).await?)["id"] }])
        }
        (method @ ("GET" | "PUT" | "DELETE"), [name @ ("config" | "mode"), subject @ ..])
            if subject.len() <= 1 =>
        {
            let setting = if *name == "mode" {
                Setting::Mode
            } else {
                Setting::Level
            };
            api.setting(
                method,
                setting,
                subject
                    .first()
                    .copied()
                    .filter(|name| *name != ":.:")
                    .unwrap_or_default(),
            )
            .await?
        }
        // Serializers ask for /associations, and go on without them after a 404.
        _ => {
            return Err(refused(
                StatusCode::NOT_FOUND,
                format!(
                    "there is no {:.20} {:.200}",
                    head.method.as_str(),
                    head.uri.path()
                ),
            ));
        }
    };
    Ok(value.to_string())
}

fn by_version(subject: &str, version: &str) -> Result<v1::GetSchemaRequest, Failure> {
    Ok(v1::GetSchemaRequest {
        subject: subject.to_owned(),
        version: query::version(version)?,
        ..Default::default()
    })
}

fn parse_id(id: &str) -> Result<u32, Failure> {
    id.parse().map_err(|_| {
        Code::SchemaNotFound.failure(format!("there is no schema with id \"{id:.40}\""))
    })
}

fn by_id(id: u32) -> v1::GetSchemaRequest {
    v1::GetSchemaRequest {
        id,
        ..Default::default()
    }
}

fn by_guid(guid: &str) -> v1::GetSchemaRequest {
    v1::GetSchemaRequest {
        guid: guid.to_owned(),
        ..Default::default()
    }
}

fn schema_json(
    v1::GetSchemaResponse {
        schema, version, ..
    }: v1::GetSchemaResponse,
) -> Value {
    let schema = schema.unwrap_or_default();
    let mut value = json!({ "id": schema.id, "guid": schema.guid, "schemaType": schema.format, "schema": schema.text });
    if !schema.references.is_empty() {
        value["references"] = references_json(&schema);
    }
    if let Some(version) = version {
        (value["subject"], value["version"], value["deleted"]) = (
            version.subject.into(),
            version.version.into(),
            version.deleted.into(),
        );
    }
    value
}

pub(super) fn name_of(subject: &v1::Subject) -> &str {
    subject.config.as_ref().map_or("", |config| &config.subject)
}

impl Api<'_> {
    pub(super) async fn call<R: Unary>(&self, request: R) -> Result<R::Response, Failure> {
        self.core.call(request, self.context).await
    }

    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        let invalid = |error: serde_json::Error| {
            refused(
                StatusCode::BAD_REQUEST,
                format!("invalid request: {:.200}", error.to_string()),
            )
        };
        serde_json::from_slice(self.body).map_err(invalid)
    }

    fn entry(&self, subject: &str) -> Result<v1::SchemaEntry, Failure> {
        let body: SchemaBody = self.read()?;
        body.check_no_rules().map(|()| body.into_entry(subject))
    }

    async fn get(
        &self,
        request: v1::GetSchemaRequest,
        uses: bool,
    ) -> Result<v1::GetSchemaResponse, Failure> {
        let serialized = self.query.text("format").eq_ignore_ascii_case("serialized");
        self.call(v1::GetSchemaRequest {
            deleted: self.query.with_deleted(),
            serialized,
            resolved: self.query.text("format").eq_ignore_ascii_case("resolved"),
            uses,
            ..request
        })
        .await
    }

    async fn schema(&self, id: u32) -> Answer {
        let request = v1::GetSchemaRequest {
            preferred_subject: self.query.subject(),
            ..by_id(id)
        };
        let response = self.get(request, self.query.flag("fetchMaxId")).await?;
        let (max_id, mut value) = (response.max_id, schema_json(response));
        if max_id > 0 {
            value["maxId"] = max_id.into();
        }
        Ok(value)
    }

    async fn uses(&self, id: &str) -> Result<Vec<v1::SchemaVersion>, Failure> {
        let mut uses = self.get(by_id(parse_id(id)?), true).await?.uses;
        uses.retain(|one| self.query.shows(one.deleted));
        Ok(uses)
    }

    /// The subjects that match the query's `subjectPrefix`.
    async fn all_subjects(&self) -> Result<Vec<v1::Subject>, Failure> {
        let given = self.query.text("subjectPrefix");
        let prefix = given
            .strip_prefix(":.:")
            .or(given.strip_prefix(":*:"))
            .unwrap_or(given);
        let mut all = self.list(prefix).await?;
        all.retain(|subject| !subject.versions.is_empty());
        Ok(all)
    }

    /// Includes the subjects that have only a config.
    pub(super) async fn list(&self, prefix: &str) -> Result<Vec<v1::Subject>, Failure> {
        all_pages(|page_token| async move {
            let request = v1::ListSubjectsRequest {
                prefix: prefix.to_owned(),
                subject: None,
                page_token,
            };
            let page = self.call(request).await?;
            Ok((page.subjects, page.next_page_token))
        })
        .await
    }

    /// A subject and the default config. An empty name gives only the defaults.
    pub(super) async fn one_subject(
        &self,
        subject: &str,
    ) -> Result<(v1::Subject, v1::SchemaConfig), Failure> {
        let mut page = self
            .call(v1::ListSubjectsRequest {
                subject: Some(subject.to_owned()),
                ..Default::default()
            })
            .await?;
        Ok((
            page.subjects.pop().unwrap_or_default(),
            page.defaults.unwrap_or_default(),
        ))
    }

    async fn subjects(&self) -> Answer {
        let all = self.all_subjects().await?;
        let shown = all.iter().filter(|subject| {
            self.query
                .shows(subject.versions.iter().all(|one| one.deleted))
        });
        Ok(self.query.page(shown).map(name_of).collect())
    }

    async fn versions(&self, subject: &str) -> Answer {
        check_subject(subject)?;
        let mut versions = self.one_subject(subject).await?.0.versions;
        if versions
            .iter()
            .all(|one| one.deleted && !self.query.with_deleted())
        {
            return Err(no_subject(subject).into());
        }
        versions.retain(|one| self.query.shows(one.deleted));
        Ok(self.query.page(versions).map(|one| one.version).collect())
    }

    async fn schemas(&self) -> Answer {
        let (mut wanted, mut listed, mut bytes) = (Vec::new(), Vec::new(), 0);
        for subject in self.all_subjects().await? {
            let shown = Vec::from_iter(
                subject
                    .versions
                    .iter()
                    .filter(|one| self.query.shows(one.deleted)),
            );
            let older = if self.query.flag("latestOnly") {
                shown.len().saturating_sub(1)
            } else {
                0
            };
            wanted.extend(shown.into_iter().skip(older).map(|one| v1::SchemaVersion {
                subject: name_of(&subject).to_owned(),
                ..*one
            }));
        }
        for version in self.query.page(wanted) {
            let response = self.get(by_id(version.id), false).await?;
            bytes += prost::Message::encoded_len(&response);
            if bytes > MAX_LISTED_BYTES {
                return Err(Code::TooLarge.failure(format!("the list has more than {MAX_LISTED_BYTES} bytes; use subjectPrefix, or offset and limit")));
            }
            listed.push(schema_json(v1::GetSchemaResponse {
                version: Some(version),
                ..response
            }));
        }
        Ok(listed.into())
    }

    async fn find(&self, subject: &str) -> Answer {
        let (schema, deleted) = (self.entry(subject)?.schema, self.query.with_deleted());
        let v1::SchemaEntry { version, schema } = self
            .call(v1::FindSchemaRequest {
                subject: subject.to_owned(),
                schema,
                deleted,
                normalize: self.query.flag("normalize"),
            })
            .await?;
        let response = match (self.query.text("format"), &version) {
            ("", _) | (_, None) => v1::GetSchemaResponse {
                schema,
                ..Default::default()
            },
            (_, Some(version)) => self.get(by_id(version.id), false).await?,
        };
        Ok(schema_json(v1::GetSchemaResponse {
            version,
            ..response
        }))
    }

    /// A body with an id is an import.
    async fn register(&self, subject: &str) -> Answer {
        let entry = self.entry(subject)?;
        if let Some(id @ 1..) = entry.version.as_ref().map(|version| version.id) {
            let imported = self
                .call(v1::ImportSchemasRequest {
                    entries: vec![entry],
                    ..Default::default()
                })
                .await?;
            return imported
                .problems
                .first()
                .map_or(Ok(json!({ "id": id })), |problem| {
                    Err(Code::NotPermitted.failure(problem))
                });
        }
        let request = v1::RegisterSchemaRequest {
            subject: subject.to_owned(),
            schema: entry.schema,
            normalize: self.query.flag("normalize"),
            version: entry.version.map_or(0, |one| one.version),
            live_references: true,
        };
        let added = match self.call(request).await {
            Ok(added) => added,
            Err(failure) => return Err(self.with_details(subject, failure).await),
        };
        let version = added.version.unwrap_or_default();
        Ok(
            json!({ "id": version.id, "guid": added.guid, "subject": version.subject, "version": version.version }),
        )
    }

    async fn with_details(&self, subject: &str, mut failure: Failure) -> Failure {
        let fact = failure.facts.iter().find(|(name, _)| name == VERSION_FACT);
        if let Some((_, version)) = fact
            && let Ok(details) = self.details(subject, version).await
        {
            failure.message += &format!(", details: [{}]", details.join(", "));
        }
        failure
    }

    /// The items that Confluent's API has after the incompatibilities with a version.
    async fn details(&self, subject: &str, version: &str) -> Result<[String; 3], Failure> {
        let old = self
            .call(by_version(subject, version)?)
            .await?
            .schema
            .unwrap_or_default();
        let (own, defaults) = self.one_subject(subject).await?;
        let level = own
            .config
            .and_then(|own| own.compatibility)
            .or(defaults.compatibility);
        Ok([
            format!("{{oldSchemaVersion: {version}}}"),
            format!("{{oldSchema: '{:.MAX_QUOTED_CHARS$}'}}", old.text),
            format!("{{compatibility: '{}'}}", level.unwrap_or_default()),
        ])
    }

    async fn check(&self, subject: &str, version: Option<u32>) -> Answer {
        let schema = self.entry(subject)?.schema;
        let request = v1::CheckSchemaRequest {
            subject: subject.to_owned(),
            schema,
            version,
        };
        let is_invalid = |failure: &Failure| Code::of(failure) == Some(Code::InvalidSchema as u32);
        let (mut problems, version) = match self.call(request).await {
            Ok(verdict) => (verdict.problems, verdict.version),
            Err(failure) if is_invalid(&failure) && self.query.flag("verbose") => {
                let cause = failure.message.trim_start_matches("invalid schema: ");
                (vec![format!("Invalid schema: {cause}")], 0)
            }
            Err(failure) => return Err(failure),
        };
        if version > 0 && self.query.flag("verbose") {
            problems.extend(
                self.details(subject, &version.to_string())
                    .await
                    .into_iter()
                    .flatten(),
            );
        }
        Ok(json!({ "is_compatible": problems.is_empty(), "messages": problems }))
    }

    async fn delete(&self, subject: &str, version: Option<u32>) -> Result<Vec<u32>, Failure> {
        let request = v1::DeleteSchemaRequest {
            subject: subject.to_owned(),
            version,
            permanent: self.query.flag("permanent"),
        };
        Ok(self.call(request).await?.versions)
    }
}
