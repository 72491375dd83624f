//! Other registries hold schemas with names that the specification forbids, such as a namespace with a hyphen. Their records
//! must be readable, so the library takes any name, and only a new schema's names are checked.

use apache_avro::{AvroResult, validator::*};
use serde_json::Value;
use std::sync::Once;

struct AnyName;

impl SchemaNameValidator for AnyName {
    /// Returns where the unqualified name starts.
    fn validate(&self, name: &str) -> AvroResult<usize> {
        Ok(name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

impl SchemaNamespaceValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl EnumSymbolNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl RecordFieldNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

/// The validators are process-wide, and must be set before the first parse.
pub(super) fn allow_any() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        set_schema_name_validator(Box::new(AnyName)).ok();
        set_schema_namespace_validator(Box::new(AnyName)).ok();
        set_enum_symbol_name_validator(Box::new(AnyName)).ok();
        set_record_field_name_validator(Box::new(AnyName)).ok();
    });
}

/// Checks the names of a type, its fields and its symbols. As in Java, a letter may be of any script.
pub(super) fn check(definition: &Value) -> Result<(), String> {
    let items = |key| {
        definition
            .get(key)
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
    };
    let members = items("fields")
        .map(|field| &field["name"])
        .chain(items("symbols"));
    let own = definition["name"].as_str().unwrap_or_default();
    let is_valid = |name: &&str| {
        name.starts_with(|first: char| !first.is_numeric())
            && name.chars().all(|one| one == '_' || one.is_alphanumeric())
    };
    match own
        .split('.')
        .chain(members.filter_map(Value::as_str))
        .find(|name| !is_valid(name))
    {
        Some(name) => Err(format!(
            "the name {name:?} in {own:?} must be of letters, digits and _, and not start with a digit"
        )),
        None => Ok(()),
    }
}
