//! The named types of a schema and its references, as Java's parser sees them.
//!
//! That parser allows a use before the definition and a repeated definition, and drops attributes that mean nothing. Malformed parts
//! stay, for the library to refuse.

use super::PRIMITIVES;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// Limit on nested types, once each is defined at its first use.
const MAX_NESTING: usize = 128;
/// The attributes that count only on the types that they belong to.
const RESERVED: [&str; 9] = [
    "aliases",
    "doc",
    "fields",
    "items",
    "name",
    "namespace",
    "size",
    "symbols",
    "values",
];

/// By full name. A definition has a name in place of each definition within it.
#[derive(Default)]
pub(super) struct Definitions(BTreeMap<String, Value>);

impl Definitions {
    pub fn all(&self) -> impl Iterator<Item = &Value> {
        self.0.values()
    }

    /// Returns a canonical schema with a name in place of each of its definitions, which are added here.
    pub fn take_from(&mut self, mut schema: Value) -> Result<Value, String> {
        tidy(&mut schema);
        for inner in inner_types(&mut schema) {
            *inner = self.take_from(inner.take())?;
        }
        fields(&mut schema).for_each(tidy_field);
        let Some(name) = schema["name"]
            .as_str()
            .map(|name| name.trim_start_matches('.').to_owned())
        else {
            return Ok(schema);
        };
        if PRIMITIVES.contains(&name.as_str()) {
            return Err(format!(
                "a type cannot have the name of the primitive {name}"
            ));
        }
        schema["name"] = name.as_str().into();
        match self.0.get(&name) {
            None => drop(self.0.insert(name.clone(), schema)),
            Some(first) if is_repeat(first, &schema) => {}
            Some(_) => return Err(format!("{name} has two different definitions")),
        }
        Ok(name.into())
    }

    /// Defines each type at its first use in these schemas.
    pub fn inline(&self, mut schemas: Vec<Value>) -> Result<Vec<Value>, String> {
        let mut defined = BTreeSet::new();
        for schema in &mut schemas {
            self.inline_in(schema, "", 0, &mut defined)?;
        }
        Ok(schemas)
    }

    fn inline_in<'a>(
        &'a self,
        schema: &mut Value,
        mut namespace: &'a str,
        depth: usize,
        defined: &mut BTreeSet<&'a str>,
    ) -> Result<(), String> {
        if depth > MAX_NESTING {
            return Err(format!("its types nest deeper than {MAX_NESTING} levels"));
        }
        if let Some(used) = schema.as_str().filter(|name| !PRIMITIVES.contains(name)) {
            let (name, definition) = self.find(used, namespace)?;
            let own = name.rsplit_once('.').map_or("", |(own, _)| own);
            let leaves_namespace = own.is_empty() && !namespace.is_empty();
            if !defined.insert(name) {
                *schema = format!("{}{name}", if leaves_namespace { "." } else { "" }).into();
                return Ok(());
            }
            (*schema, namespace) = (definition.clone(), own);
            if leaves_namespace {
                schema["namespace"] = "".into();
            }
        }
        for inner in inner_types(schema) {
            self.inline_in(inner, namespace, depth + 1, defined)?;
        }
        Ok(())
    }

    /// A name that the enclosing namespace lacks may be of the null namespace.
    fn find(&self, name: &str, namespace: &str) -> Result<(&String, &Value), String> {
        let unqualified = || {
            let (_, short) = name
                .rsplit_once('.')
                .filter(|(own, _)| ["", namespace].contains(own))?;
            self.0.get_key_value(short)
        };
        self.0
            .get_key_value(name)
            .or_else(unqualified)
            .ok_or_else(|| format!("the type {name} is not defined"))
    }
}

fn fields(schema: &mut Value) -> impl Iterator<Item = &mut Map<String, Value>> {
    let all = schema.get_mut("fields").and_then(Value::as_array_mut);
    all.into_iter().flatten().filter_map(Value::as_object_mut)
}

fn inner_types(schema: &mut Value) -> Vec<&mut Value> {
    let key = ["items", "values"]
        .into_iter()
        .find(|key| schema.get(key).is_some());
    match (schema, key) {
        (Value::Array(branches), _) => branches.iter_mut().collect(),
        (schema, Some(key)) => vec![&mut schema[key]],
        (schema, None) => fields(schema)
            .filter_map(|field| field.get_mut("type"))
            .collect(),
    }
}

/// Whether two definitions, or two fields, are equal but for their docs.
fn is_repeat(first: &Value, second: &Value) -> bool {
    let (Some(first), Some(second)) = (first.as_object(), second.as_object()) else {
        return first == second;
    };
    let added = second.keys().filter(|key| !first.contains_key(*key));
    let mut keys = first.keys().chain(added).filter(|key| *key != "doc");
    keys.all(|key| match (first.get(key), second.get(key)) {
        (Some(Value::Array(first)), Some(Value::Array(second))) if key == "fields" => {
            first.len() == second.len()
                && first
                    .iter()
                    .zip(second)
                    .all(|(first, second)| is_repeat(first, second))
        }
        (first, second) => first == second,
    })
}

fn tidy(schema: &mut Value) {
    while let Some(object) = schema
        .as_object_mut()
        .filter(|object| object.contains_key("type"))
    {
        let own: &[&str] = match object["type"].as_str().unwrap_or_default() {
            "record" | "error" => &["name", "doc", "aliases", "fields"],
            "enum" => &["name", "doc", "aliases", "symbols"],
            "fixed" => &["name", "doc", "aliases", "size"],
            "array" => &["items"],
            "map" => &["values"],
            _ => &[],
        };
        object.retain(|key, _| own.contains(&key.as_str()) || !RESERVED.contains(&key.as_str()));
        tidy_doc_and_aliases(object);
        if object["type"] == "enum" && object.get("default") == Some(&Value::Null) {
            object.remove("default");
        }
        let is_primitive = PRIMITIVES.iter().any(|name| object["type"] == *name);
        if !own.is_empty() || (is_primitive && object.len() > 1) {
            return;
        }
        *schema = object["type"].take();
    }
}

fn tidy_doc_and_aliases(object: &mut Map<String, Value>) {
    object.retain(|key, value| match (key.as_str(), value) {
        ("doc", doc) => doc.is_string(),
        ("aliases", Value::Array(aliases)) => {
            aliases.sort_by(|left, right| left.as_str().cmp(&right.as_str()));
            aliases.dedup();
            !aliases.is_empty()
        }
        _ => true,
    });
}

fn tidy_field(field: &mut Map<String, Value>) {
    tidy_doc_and_aliases(field);
    if let Some(Value::String(order)) = field.get_mut("order") {
        order.make_ascii_lowercase();
        if order == "ascending" {
            field.remove("order");
        }
    }
    let kind = field
        .get("type")
        .map(|kind| kind.get("type").unwrap_or(kind));
    if kind.is_some_and(|kind| kind == "float" || kind == "double")
        && let Some(default) = field.get_mut("default")
        && let Some(number) = default
            .as_str()
            .and_then(|text| text.trim().parse::<f64>().ok())
        && number.is_finite()
    {
        *default = number.into();
    }
}
