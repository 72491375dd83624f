//! Avro, through `apache-avro`.
//!
//! That library expands defaults and copies a type for each of its aliases while it parses, both without a limit. So it gets
//! them as custom attributes, and they are interpreted here.

mod compatibility;
mod from_json;
mod logical;
mod to_json;

pub(crate) use compatibility::reads;

use crate::{
    Dependency,
    limits::{self, MAX_NAME_BYTES},
};
use apache_avro::{
    Schema,
    reader::datum::GenericDatumReader,
    schema::{
        EnumSchema, FixedSchema, InnerDecimalSchema, RecordField, RecordSchema, ResolvedSchema,
        UuidSchema,
    },
    util::{max_allocation_bytes, max_decode_recursion_depth},
    writer::datum::GenericDatumWriter,
};
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const DEFAULT: &str = "imprint.default";
const ALIASES: &str = "imprint.aliases";
const PRIMITIVES: [&str; 8] = [
    "null", "boolean", "int", "long", "float", "double", "bytes", "string",
];
/// Limit on the memory for the values of one record.
const MAX_ALLOCATION_BYTES: usize = 16 << 20;

/// The library takes tens of kilobytes of stack for each level of a schema or a value. Beyond this depth it gets a thread.
const SHALLOW_DEPTH: usize = 12;
/// Only the used part of the stack takes memory.
const LARGE_STACK_BYTES: usize = 64 << 20;

pub(crate) struct Avro {
    /// A record with a field for each dependency, and the schema itself as the last.
    all: Schema,
    /// Whether a value can nest deeper than [`SHALLOW_DEPTH`].
    is_deep: bool,
}

fn on_large_stack_if<T: Send>(
    is_large: bool,
    work: impl FnOnce() -> Result<T, String> + Send,
) -> Result<T, String> {
    if !is_large {
        return work();
    }
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(LARGE_STACK_BYTES);
        let thread = thread
            .spawn_scoped(scope, work)
            .map_err(|error| format!("no thread for it: {error}"))?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// A schema with the definitions of its names.
struct Types<'a> {
    root: &'a Schema,
    resolved: ResolvedSchema<'a>,
}

/// A schema without logical types and references.
#[derive(Clone, Copy)]
enum Type<'a> {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(&'a Schema),
    Map(&'a Schema),
    Union(&'a [Schema]),
    Record(&'a RecordSchema),
    Enum(&'a EnumSchema),
    Fixed(&'a FixedSchema),
}

impl<'a> Type<'a> {
    /// The type's name as a union branch in Avro's JSON encoding.
    fn name(self) -> &'a str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes => "bytes",
            Self::String => "string",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Record(RecordSchema { name, .. })
            | Self::Enum(EnumSchema { name, .. })
            | Self::Fixed(FixedSchema { name, .. }) => name.as_ref(),
        }
    }
}

impl Avro {
    /// Also returns the canonical text.
    pub fn parse(text: &str, dependencies: &[Dependency<'_>]) -> Result<(Self, String), String> {
        let read = |text: &str, form: Form| {
            let mut value =
                serde_json::from_str(text).map_err(|error| format!("it is not JSON: {error}"))?;
            check_names(&value)?;
            normalize(&mut value, "", form);
            Ok::<Value, String>(value)
        };
        let mut texts = Vec::from_iter(dependencies.iter().map(|one| one.text));
        texts.push(text);
        let mut fields = Vec::new();
        for (at, text) in texts.iter().enumerate() {
            // One schema may be referred to under the names of several types in it.
            if !texts[..at].contains(text) || at == dependencies.len() {
                fields.push(
                    json!({ "name": format!("f{at}"), "type": read(text, Form::ForLibrary)? }),
                );
            }
        }
        let all = json!({ "type": "record", "name": "imprint_dependencies", "fields": fields });
        let avro = on_large_stack_if(true, || {
            let all = Schema::parse(all).map_err(|error| error.to_string())?;
            let mut avro = Self { all, is_deep: true };
            avro.is_deep = avro.types()?.is_deep();
            Ok(avro)
        })?;
        Ok((avro, read(text, Form::Canonical)?.to_string()))
    }

    fn types(&self) -> Result<Types<'_>, String> {
        let last = match &self.all {
            Schema::Record(all) => all.fields.last(),
            _ => None,
        };
        let resolved = ResolvedSchema::new(&self.all).map_err(|error| error.to_string())?;
        Ok(Types {
            root: last.map_or(&Schema::Null, |last| &last.schema),
            resolved,
        })
    }

    pub fn check_defaults(&self) -> Result<(), String> {
        let types = self.types()?;
        let mut records = Vec::from_iter(types.resolved.get_names().values().filter_map(
            |schema| match schema {
                Schema::Record(record) => Some(record),
                _ => None,
            },
        ));
        records.sort_by_key(|record| record.name.as_ref());
        let mut reader = from_json::Reader::new(&types);
        for field in records.iter().flat_map(|record| &record.fields) {
            if let Some(default) = default_of(field) {
                let checked = reader.default(&field.schema, default);
                checked.map_err(|mismatch| {
                    format!("a default does not fit: {}", mismatch.at(&field.name))
                })?;
            }
        }
        Ok(())
    }

    pub fn decode(&self, body: &[u8]) -> Result<String, String> {
        on_large_stack_if(self.is_deep, || self.read(body))
    }

    pub fn encode(&self, json: &Value, record: &mut Vec<u8>) -> Result<(), String> {
        on_large_stack_if(self.is_deep, || self.write(json, record))
    }

    fn read(&self, mut body: &[u8]) -> Result<String, String> {
        // Both limits are process-wide, and only the first call sets them.
        max_allocation_bytes(MAX_ALLOCATION_BYTES);
        max_decode_recursion_depth(limits::MAX_DEPTH);
        let types = self.types()?;
        let reader = GenericDatumReader::builder(types.root)
            .resolved_writer_schemata(types.resolved.clone())
            .build();
        let value = reader
            .and_then(|reader| reader.read_value(&mut body))
            .map_err(|error| error.to_string())?;
        if !body.is_empty() {
            return Err(format!("{} bytes follow the record's end", body.len()));
        }
        limits::to_json(|out| to_json::AsJson::new(&types, &value).serialize(out))
    }

    fn write(&self, json: &Value, record: &mut Vec<u8>) -> Result<(), String> {
        let types = self.types()?;
        let value = from_json::Reader::new(&types)
            .value(types.root, json)
            .map_err(|mismatch| mismatch.to_string())?;
        let writer = GenericDatumWriter::builder(types.root)
            .resolved_schemata(types.resolved)
            .validate(false)
            .build();
        let written = writer.and_then(|writer| writer.write_value_ref(record, &value));
        written.map(drop).map_err(|error| error.to_string())
    }
}

impl<'a> Types<'a> {
    /// A schema with very many paths counts as deep too.
    fn is_deep(&self) -> bool {
        let mut open = vec![(self.root, 0)];
        for _ in 0..10_000 {
            let Some((schema, depth)) = open.pop() else {
                return false;
            };
            let depth = depth + 1 + usize::from(matches!(schema, Schema::Ref { .. }));
            match self.type_of(schema) {
                _ if depth > SHALLOW_DEPTH => break,
                Type::Array(inner) | Type::Map(inner) => open.push((inner, depth)),
                Type::Union(branches) => open.extend(branches.iter().map(|branch| (branch, depth))),
                Type::Record(record) => {
                    open.extend(record.fields.iter().map(|field| (&field.schema, depth)))
                }
                _ => {}
            }
        }
        true
    }

    /// Follows a reference to its definition.
    fn resolve(&self, schema: &'a Schema) -> &'a Schema {
        let Schema::Ref { name } = schema else {
            return schema;
        };
        let names = self.resolved.get_names();
        // The library files a type of the null namespace under the enclosing one.
        let found = names
            .get(name)
            .or_else(|| names.values().find(|one| one.name() == Some(name)));
        found.copied().unwrap_or(&Schema::Null)
    }

    fn type_of(&self, schema: &'a Schema) -> Type<'a> {
        match self.resolve(schema) {
            Schema::Null | Schema::Ref { .. } => Type::Null,
            Schema::Boolean => Type::Boolean,
            Schema::Int | Schema::Date | Schema::TimeMillis => Type::Int,
            Schema::Long
            | Schema::TimeMicros
            | Schema::TimestampMillis
            | Schema::TimestampMicros
            | Schema::TimestampNanos
            | Schema::LocalTimestampMillis
            | Schema::LocalTimestampMicros
            | Schema::LocalTimestampNanos => Type::Long,
            Schema::Float => Type::Float,
            Schema::Double => Type::Double,
            Schema::Bytes | Schema::BigDecimal | Schema::Uuid(UuidSchema::Bytes) => Type::Bytes,
            Schema::String | Schema::Uuid(UuidSchema::String) => Type::String,
            Schema::Decimal(decimal) => match &decimal.inner {
                InnerDecimalSchema::Bytes => Type::Bytes,
                InnerDecimalSchema::Fixed(fixed) => Type::Fixed(fixed),
            },
            Schema::Fixed(fixed)
            | Schema::Duration(fixed)
            | Schema::Uuid(UuidSchema::Fixed(fixed)) => Type::Fixed(fixed),
            Schema::Array(array) => Type::Array(&array.items),
            Schema::Map(map) => Type::Map(&map.types),
            Schema::Union(union) => Type::Union(union.variants()),
            Schema::Record(record) => Type::Record(record),
            Schema::Enum(symbols) => Type::Enum(symbols),
        }
    }
}

fn default_of(field: &RecordField) -> Option<&Value> {
    field.custom_attributes.get(DEFAULT)
}

fn aliases_in(attributes: &BTreeMap<String, Value>) -> impl Iterator<Item = &str> {
    let aliases = attributes.get(ALIASES).and_then(Value::as_array);
    aliases.into_iter().flatten().filter_map(Value::as_str)
}

#[derive(Clone, Copy, PartialEq)]
enum Form {
    Canonical,
    ForLibrary,
}

/// Limits the length of names, since a namespace is copied into each name within it.
fn check_names(value: &Value) -> Result<(), String> {
    match value {
        Value::Array(items) => items.iter().try_for_each(check_names),
        Value::Object(object) => {
            object
                .iter()
                .try_for_each(|(key, value)| match (key.as_str(), value) {
                    ("name" | "namespace", Value::String(name)) if name.len() > MAX_NAME_BYTES => {
                        Err(format!(
                            "a {key} has {} bytes; the limit is {MAX_NAME_BYTES}",
                            name.len()
                        ))
                    }
                    ("default", _) => Ok(()),
                    _ => check_names(value),
                })
        }
        _ => Ok(()),
    }
}

fn qualified(name: &str, namespace: &str) -> String {
    match name.contains('.') || namespace.is_empty() {
        true => name.to_owned(),
        false => format!("{namespace}.{name}"),
    }
}

/// Qualifies every name, and unwraps `{"type": T}`. Malformed parts stay, for the library to refuse.
fn normalize(schema: &mut Value, namespace: &str, form: Form) {
    match schema {
        Value::String(name) if !PRIMITIVES.contains(&name.as_str()) => {
            *name = qualified(name, namespace)
        }
        Value::Array(branches) => branches
            .iter_mut()
            .for_each(|branch| normalize(branch, namespace, form)),
        Value::Object(object) => {
            let kind = object
                .get("type")
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned();
            if form == Form::ForLibrary {
                let logical = object.get("logicalType").and_then(Value::as_str);
                if !logical.is_some_and(|logical| logical::has_text_form(logical, &kind)) {
                    object.remove("logicalType");
                }
            }
            let inner = match kind.as_str() {
                "record" | "error" | "enum" | "fixed" => {
                    return normalize_named(object, namespace, form);
                }
                "array" => "items",
                "map" => "values",
                _ => "type",
            };
            if let Some(inner) = object.get_mut(inner) {
                normalize(inner, namespace, form);
            }
            if object.len() == 1
                && inner == "type"
                && let Some(only) = object.remove("type")
            {
                *schema = only;
            }
        }
        _ => {}
    }
}

fn normalize_named(object: &mut Map<String, Value>, enclosing: &str, form: Form) {
    let given = object.remove("namespace");
    let Some(Value::String(name)) = object.get_mut("name") else {
        return;
    };
    *name = qualified(
        name,
        given.as_ref().and_then(Value::as_str).unwrap_or(enclosing),
    );
    let namespace = name
        .rsplit_once('.')
        .map_or("", |(namespace, _)| namespace)
        .to_owned();
    if namespace.is_empty() && !enclosing.is_empty() {
        object.insert("namespace".into(), "".into());
    }
    for alias in object
        .get_mut("aliases")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        if let Value::String(alias) = alias {
            *alias = qualified(alias, &namespace);
        }
    }
    let hide = |object: &mut Map<String, Value>, from: &str, to: &str| {
        if form == Form::ForLibrary {
            object.remove(to);
            if let Some(value) = object.remove(from) {
                object.insert(to.into(), value);
            }
        }
    };
    hide(object, "aliases", ALIASES);
    if form == Form::ForLibrary && object["type"] == "error" {
        object["type"] = "record".into();
    }
    let fields = object.get_mut("fields").and_then(Value::as_array_mut);
    for field in fields
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
    {
        hide(field, "default", DEFAULT);
        hide(field, "aliases", ALIASES);
        if let Some(schema) = field.get_mut("type") {
            normalize(schema, &namespace, form);
        }
    }
}
