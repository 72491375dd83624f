//! The subjects of the schema registry, and their versions.

use super::{After, Named};
use crate::{
    failure::Failure,
    request::CallContext,
    schemas::{check_subject, no_subject},
};
use imprint_node_core::Core;
use imprint_proto::v1;
use serde::Deserialize;
use serde_json::{Value, json};

fn summary(subject: &v1::Subject, defaults: &v1::SchemaConfig) -> Value {
    let own = subject.config.clone().unwrap_or_default();
    let latest = subject.versions.iter().rfind(|one| !one.deleted);
    json!({
        "name": own.subject,
        "topic": crate::access::rights::topic_of(&own.subject),
        "format": subject.format,
        "compatibility": own.compatibility.as_deref().unwrap_or(defaults.compatibility()),
        "mode": own.mode.as_deref().unwrap_or(defaults.mode()),
        "count": subject.versions.iter().filter(|one| !one.deleted).count(),
        "latest": latest.map(version),
    })
}

fn version(one: &v1::SchemaVersion) -> Value {
    json!({ "version": one.version, "id": one.id, "deleted": one.deleted })
}

pub(super) async fn list(
    core: &Core,
    page: After,
    context: &CallContext,
) -> Result<Value, Failure> {
    let request = v1::ListSubjectsRequest {
        page_token: page.after,
        ..Default::default()
    };
    let listed = core.call(request, context).await?;
    let defaults = listed.defaults.unwrap_or_default();
    let subjects = listed.subjects.iter().filter(|it| !it.versions.is_empty());
    let subjects = subjects.map(|one| summary(one, &defaults));
    Ok(json!({ "subjects": Value::from_iter(subjects), "next": listed.next_page_token }))
}

pub(super) async fn describe(
    core: &Core,
    Named { name }: Named,
    context: &CallContext,
) -> Result<Value, Failure> {
    check_subject(&name)?;
    let request = v1::ListSubjectsRequest {
        subject: Some(name.clone()),
        ..Default::default()
    };
    let listed = core.call(request, context).await?;
    let subject = listed.subjects.first().filter(|it| !it.versions.is_empty());
    let subject = subject.ok_or_else(|| no_subject(&name))?;
    let mut value = summary(subject, &listed.defaults.unwrap_or_default());
    value["versions"] = subject.versions.iter().map(version).collect();
    Ok(value)
}

#[derive(Deserialize)]
pub(super) struct VersionQuery {
    subject: String,
    version: u32,
}

pub(super) async fn get(
    core: &Core,
    VersionQuery { subject, version }: VersionQuery,
    context: &CallContext,
) -> Result<Value, Failure> {
    let request = v1::GetSchemaRequest {
        subject,
        version,
        deleted: true,
        ..Default::default()
    };
    let schema = core.call(request, context).await?.schema;
    let schema = schema.unwrap_or_default();
    let references = crate::schema_codecs::references_json(&schema);
    Ok(json!({ "id": schema.id, "text": schema.text, "references": references }))
}
