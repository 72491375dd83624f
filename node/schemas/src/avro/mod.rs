//! Avro. `apache-avro` parses the schemas. Records are converted without its tree of values, which takes 50 times their size.
//!
//! That library expands defaults and copies a type for each of its aliases while it parses, both without a limit. So it gets
//! them as custom attributes, and they are interpreted here.

mod compatibility;
mod definitions;
mod from_json;
mod logical;
mod names;
mod to_json;

pub(crate) use compatibility::reads;

use crate::{Budget, Dependency, limits::MAX_NAME_BYTES};
use apache_avro::{
    Schema,
    schema::{EnumSchema, FixedSchema, InnerDecimalSchema, RecordField, RecordSchema, UuidSchema},
};
use definitions::Definitions;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const DEFAULT: &str = "imprint.default";
const ALIASES: &str = "imprint.aliases";
const PRIMITIVES: [&str; 8] = [
    "null", "boolean", "int", "long", "float", "double", "bytes", "string",
];
/// The library's parser takes tens of kilobytes of stack for each level. Only the used part of a stack takes memory.
const LARGE_STACK_BYTES: usize = 64 << 20;

pub(crate) struct Avro {
    /// A record with a field for each dependency, and the schema itself as the last.
    all: Schema,
    definitions: Definitions,
    /// The schema itself, with a name in place of each definition.
    root: Value,
}

fn on_large_stack<T: Send>(work: impl FnOnce() -> Result<T, String> + Send) -> Result<T, String> {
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
    by_name: BTreeMap<&'a str, &'a Schema>,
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
        names::allow_any();
        let mut definitions = Definitions::default();
        let mut roots = Vec::new();
        for one in dependencies {
            roots.push(definitions.take_from(read(one.text)?)?);
        }
        let own = read(text)?;
        let canonical = own.to_string();
        let root = definitions.take_from(own)?;
        roots.push(root.clone());
        let all = on_large_stack(|| {
            let fields =
                definitions
                    .inline(roots)?
                    .into_iter()
                    .enumerate()
                    .map(|(at, mut schema)| {
                        normalize(&mut schema, "", Form::ForLibrary);
                        Value::from_iter([("name", format!("f{at}").into()), ("type", schema)])
                    });
            let mut all = json!({ "type": "record", "name": "imprint_dependencies" });
            all["fields"] = fields.collect();
            Schema::parse(all).map_err(|error| error.to_string())
        })?;
        let avro = Self {
            all,
            definitions,
            root,
        };
        Ok((avro, canonical))
    }

    /// The schema with each type defined at its first use, and without the attributes that Java's parser drops.
    pub fn resolved(&self) -> Result<Value, String> {
        Ok(self
            .definitions
            .inline(vec![self.root.clone()])?
            .pop()
            .unwrap_or_default())
    }

    fn types(&self) -> Types<'_> {
        let last = match &self.all {
            Schema::Record(all) => all.fields.last(),
            _ => None,
        };
        // The library's own index files a type of the null namespace under the enclosing one.
        let mut types = Types {
            root: last.map_or(&Schema::Null, |last| &last.schema),
            by_name: BTreeMap::new(),
        };
        let mut open = vec![&self.all];
        while let Some(schema) = open.pop() {
            if matches!(schema, Schema::Ref { .. }) {
                continue;
            }
            let kind = types.type_of(schema);
            match kind {
                Type::Array(inner) | Type::Map(inner) => open.push(inner),
                Type::Union(branches) => open.extend(branches),
                Type::Record(record) => {
                    open.extend(record.fields.iter().map(|field| &field.schema))
                }
                _ => {}
            }
            if matches!(kind, Type::Record(_) | Type::Enum(_) | Type::Fixed(_)) {
                types.by_name.insert(kind.name(), schema);
            }
        }
        types
    }

    pub fn check_new(&self) -> Result<(), String> {
        self.definitions.all().try_for_each(names::check)?;
        let types = self.types();
        let records = types.by_name.values().filter_map(|schema| match schema {
            Schema::Record(record) => Some(record),
            _ => None,
        });
        let mut encoder = from_json::Encoder::new(&types, Budget::default());
        for field in records.flat_map(|record| &record.fields) {
            if let Some(default) = default_of(field) {
                let checked = encoder.check_default(&field.schema, default);
                checked.map_err(|mismatch| {
                    format!("a default does not fit: {}", mismatch.at(&field.name))
                })?;
            }
        }
        Ok(())
    }

    pub fn decode(&self, body: &[u8]) -> Result<String, String> {
        to_json::decode(&self.types(), body)
    }

    pub fn encode(&self, json: &Value, record: &mut Vec<u8>) -> Result<(), String> {
        let types = self.types();
        let encoded = from_json::Encoder::new(&types, Budget::for_record()).encode(json);
        record.extend(encoded.map_err(|mismatch| mismatch.to_string())?);
        Ok(())
    }
}

/// A schema's JSON in canonical form.
fn read(text: &str) -> Result<Value, String> {
    let mut value = serde_json::from_str(&without_comments(text))
        .map_err(|error| format!("it is not JSON: {error}"))?;
    check_names(&value)?;
    normalize(&mut value, "", Form::Canonical);
    Ok(value)
}

/// Java's parser allows comments. Spaces take their place, so that an error has the right line and column.
fn without_comments(text: &str) -> String {
    let (mut rest, mut kept) = (text, String::with_capacity(text.len()));
    let (mut in_string, mut is_escaped) = (false, false);
    while let Some(next) = rest.chars().next() {
        let comment_bytes = match rest.as_bytes() {
            _ if in_string => None,
            [b'/', b'/', ..] => Some(rest.find(['\n', '\r']).unwrap_or(rest.len())),
            [b'/', b'*', ..] => match rest[2..].find("*/") {
                Some(end) => Some(end + 4),
                None => break,
            },
            _ => None,
        };
        let (part, after) = rest.split_at(comment_bytes.unwrap_or(next.len_utf8()));
        match comment_bytes {
            Some(_) => kept.extend(part.chars().map(|one| if one == '\n' { one } else { ' ' })),
            None => kept.push(next),
        }
        in_string ^= next == '"' && !is_escaped;
        is_escaped = next == '\\' && !is_escaped;
        rest = after;
    }
    kept + rest
}

impl<'a> Types<'a> {
    /// Follows a reference to its definition.
    fn resolve(&self, schema: &'a Schema) -> &'a Schema {
        let Schema::Ref { name } = schema else {
            return schema;
        };
        self.by_name
            .get(name.as_ref())
            .copied()
            .unwrap_or(&Schema::Null)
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
