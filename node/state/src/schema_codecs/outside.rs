//! A client for another registry with Confluent's API. It only reads.

use super::SchemaBody;
use crate::{
    config::without_credentials,
    failure::{Failure, Reason, Subreason},
    support::{
        http_client::{body_of, client_for, http_url, problem, roots},
        text_file,
    },
};
use imprint_proto::v1;
use imprint_schemas::{MAX_CLOSURE_BYTES, MAX_REFERENCES};
use reqwest::{Client, StatusCode, Url};
use serde::{Deserialize, de::DeserializeOwned};
use std::collections::BTreeSet;

/// A list of all subjects can be long.
const MAX_ANSWER_BYTES: usize = 16 << 20;

pub struct OutsideRegistry {
    url: Url,
    client: Client,
    /// `USER:PASSWORD`, or a bearer token.
    credentials: Option<String>,
}

#[derive(Deserialize)]
struct SubjectBody {
    subject: String,
}

#[derive(Deserialize)]
struct IdBody {
    id: u32,
}

impl OutsideRegistry {
    /// `ca` and `credentials` are file contents. May block to read the system's CAs.
    pub fn new(url: &str, ca: Option<&[u8]>, credentials: Option<&[u8]>) -> Result<Self, Failure> {
        let invalid = |problem: String| {
            Failure::new(
                Reason::InvalidArgument,
                format!("the registry {}: {problem}", without_credentials(url)),
            )
        };
        let url = http_url(url)
            .ok_or_else(|| invalid("it is not an http:// or https:// URL".to_owned()))?;
        let credentials = credentials
            .map(text_file::decode)
            .transpose()
            .map_err(|error| invalid(format!("its credentials: {error}")))?;
        let roots = ca
            .map(roots)
            .transpose()
            .map_err(|error| invalid(format!("its CA file {error}")))?;
        Ok(Self {
            client: client_for(&url, roots).map_err(invalid)?,
            url,
            credentials: credentials.map(|text| text.trim().to_owned()),
        })
    }

    /// Fails with `SCHEMA_NOT_FOUND` for a 404, and with `NOT_READY` if a retry may help.
    pub async fn json<T: DeserializeOwned>(
        &self,
        path: &[&str],
        deleted: bool,
    ) -> Result<T, Failure> {
        let mut url = self.url.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path);
        }
        let shown_url = without_credentials(url.as_str());
        url.set_query(deleted.then_some("deleted=true"));
        let request = self.client.get(url).header(
            "accept",
            "application/vnd.schemaregistry.v1+json, application/json",
        );
        let request = match self
            .credentials
            .as_ref()
            .map(|text| (text, text.split_once(':')))
        {
            Some((_, Some((user, password)))) => request.basic_auth(user, Some(password)),
            Some((token, None)) => request.bearer_auth(token),
            None => request,
        };
        let unavailable =
            |why: String| Failure::new(Reason::NotReady, format!("{shown_url:.600}: {why}"));
        let response = request.send().await.map_err(problem).map_err(unavailable)?;
        let status = response.status();
        let answered = format!("{shown_url:.600} answered {status}");
        match status {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => return Err(Subreason::SchemaNotFound.failure(answered)),
            StatusCode::FORBIDDEN => return Err(Subreason::PermissionDenied.failure(answered)),
            _ => return Err(Failure::new(Reason::NotReady, answered)),
        }
        let body = body_of(response, MAX_ANSWER_BYTES)
            .await
            .map_err(unavailable)?;
        serde_json::from_slice(&body)
            .map_err(|error| unavailable(format!("unexpected answer: {:.200}", error.to_string())))
    }

    /// Version 0 stands for the latest. Any other version is returned even if it is soft-deleted.
    pub async fn version(&self, subject: &str, version: u32) -> Result<SchemaBody, Failure> {
        let number = if version == 0 {
            "latest".to_owned()
        } else {
            version.to_string()
        };
        self.json(&["subjects", subject, "versions", &number], version != 0)
            .await
    }

    /// Answers as `GetSchema` with `dependencies` does, except that `uses` has only subjects.
    pub async fn get(
        &self,
        request: &v1::GetSchemaRequest,
    ) -> Result<v1::GetSchemaResponse, Failure> {
        let body: SchemaBody = match (request.subject.as_str(), request.guid.as_str()) {
            ("", "") => {
                self.json(&["schemas", "ids", &request.id.to_string()], false)
                    .await?
            }
            ("", guid) => self.json(&["schemas", "guids", guid], false).await?,
            (subject, _) => {
                let body = self.version(subject, request.version).await?;
                // The caller is about to write records, and would not apply the rules.
                body.check_no_rules().map(|()| body)?
            }
        };
        let mut schema = body.into_entry("").schema.unwrap_or_default();
        schema.id = schema.id.max(request.id);
        if schema.id == 0 && !request.guid.is_empty() {
            let ids: Vec<IdBody> = self
                .json(&["schemas", "guids", &request.guid, "ids"], false)
                .await?;
            schema.id = ids.first().map_or(0, |first| first.id);
        }
        let mut response = v1::GetSchemaResponse {
            dependencies: self.dependencies(&schema).await?,
            ..Default::default()
        };
        if request.uses {
            let uses: Vec<SubjectBody> = self
                .json(
                    &["schemas", "ids", &schema.id.to_string(), "versions"],
                    true,
                )
                .await?;
            response.uses = uses
                .into_iter()
                .map(|SubjectBody { subject }| v1::SchemaVersion {
                    subject,
                    ..Default::default()
                })
                .collect();
        }
        response.schema = Some(schema);
        Ok(response)
    }

    async fn dependencies(
        &self,
        schema: &v1::Schema,
    ) -> Result<Vec<v1::SchemaDependency>, Failure> {
        // Depth first: a stack entry has its text once its own references are pushed above it.
        let open = |schema: &v1::Schema| {
            Vec::from_iter(
                schema
                    .references
                    .iter()
                    .rev()
                    .map(|one| (one.clone(), None)),
            )
        };
        let (mut stack, mut names, mut all, mut bytes) =
            (open(schema), BTreeSet::new(), Vec::new(), 0);
        while let Some((reference, text)) = stack.pop() {
            if let Some(text) = text {
                all.push(v1::SchemaDependency {
                    name: reference.name,
                    text,
                });
            } else if names.insert(reference.name.clone()) {
                let referred = self
                    .version(&reference.subject, reference.version)
                    .await?
                    .into_entry("")
                    .schema
                    .unwrap_or_default();
                let inner = open(&referred);
                bytes += referred.text.len();
                if names.len().max(inner.len()) > MAX_REFERENCES || bytes > MAX_CLOSURE_BYTES {
                    let message = format!(
                        "the schema has more than {MAX_REFERENCES} references, or more than {MAX_CLOSURE_BYTES} bytes in them"
                    );
                    return Err(Failure::new(Reason::InvalidArgument, message));
                }
                stack.push((reference, Some(referred.text)));
                stack.extend(inner);
            }
        }
        Ok(all)
    }
}
