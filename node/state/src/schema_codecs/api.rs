//! A schema in the JSON of Confluent's API, as a request or another registry's response has it.

use crate::{failure::Failure, schemas::Code};
use imprint_proto::v1;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SchemaBody {
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<ReferenceBody>>,
    guid: Option<String>,
    /// Clients send -1 or 0 for none.
    id: Option<i32>,
    version: Option<i32>,
    metadata: Value,
    rule_set: Value,
    schema_tags_to_add: Value,
    schema_tags_to_remove: Value,
}

#[derive(Debug, Deserialize)]
struct ReferenceBody {
    name: String,
    subject: String,
    version: i32,
}

pub fn references_json(schema: &v1::Schema) -> Value {
    schema
        .references
        .iter()
        .map(|one| json!({ "name": one.name, "subject": one.subject, "version": one.version }))
        .collect()
}

fn positive(number: Option<i32>) -> u32 {
    number
        .and_then(|number| number.try_into().ok())
        .unwrap_or(0)
}

impl SchemaBody {
    /// Refuses rules, tags and metadata, since dropping one could turn off a client's encryption.
    pub fn check_no_rules(&self) -> Result<(), Failure> {
        Self::check_absent("metadata", &self.metadata)?;
        Self::check_absent("schemaTagsToAdd", &self.schema_tags_to_add)?;
        Self::check_absent("schemaTagsToRemove", &self.schema_tags_to_remove)?;
        Self::check_absent("ruleSet", &self.rule_set)
    }

    /// Refuses a field that holds anything.
    pub fn check_absent(field: &str, value: &Value) -> Result<(), Failure> {
        match value {
            Value::Null | Value::Bool(false) => Ok(()),
            Value::String(text) if text.is_empty() => Ok(()),
            Value::Array(items) if items.is_empty() => Ok(()),
            Value::Object(fields) => fields
                .values()
                .try_for_each(|value| Self::check_absent(field, value)),
            _ => Err(Code::InvalidRuleSet
                .failure(format!("{field:.40} is not supported, and must be empty"))),
        }
    }

    /// 0 if the body has no id.
    pub fn id(&self) -> u32 {
        positive(self.id)
    }

    /// A missing version or id becomes 0.
    pub fn into_entry(self, subject: &str) -> v1::SchemaEntry {
        let id = self.id();
        let references = self
            .references
            .into_iter()
            .flatten()
            .map(|one| v1::SchemaReference {
                name: one.name,
                subject: one.subject,
                version: positive(Some(one.version)),
            });
        v1::SchemaEntry {
            version: Some(v1::SchemaVersion {
                subject: subject.to_owned(),
                version: positive(self.version),
                id,
                deleted: false,
            }),
            schema: Some(v1::Schema {
                format: self.schema_type.unwrap_or_default(),
                text: self.schema.unwrap_or_default(),
                references: references.collect(),
                id,
                guid: self.guid.unwrap_or_default(),
            }),
        }
    }
}
