//! A decoded Avro value as JSON. It is Avro's JSON encoding, except that logical types are text, and that a union is wrapped in
//! its branch's name only if it has a choice besides null.

use super::{Type, Types, logical};
use apache_avro::{Schema, types::Value};
use serde::{Serialize, Serializer, ser::Error};
use std::collections::BTreeMap;

#[derive(Clone, Copy)]
pub(super) struct AsJson<'a> {
    types: &'a Types<'a>,
    schema: &'a Schema,
    value: &'a Value,
}

impl<'a> AsJson<'a> {
    pub fn new(types: &'a Types<'a>, value: &'a Value) -> Self {
        Self {
            types,
            schema: types.root,
            value,
        }
    }
}

impl Serialize for AsJson<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let types = self.types;
        let as_json = |schema, value| AsJson {
            types,
            schema,
            value,
        };
        let time = |number: i64, out: S| match logical::time_text(self.schema, number) {
            Some(text) => out.serialize_str(&text),
            None => out.serialize_i64(number),
        };
        match (types.type_of(self.schema), self.value) {
            (Type::Record(record), Value::Record(values)) => {
                let fields = record.fields.iter().zip(values);
                out.collect_map(
                    fields.map(|(field, (name, value))| (name, as_json(&field.schema, value))),
                )
            }
            (Type::Array(schema), Value::Array(items)) => {
                out.collect_seq(items.iter().map(|item| as_json(schema, item)))
            }
            (Type::Map(schema), Value::Map(entries)) => out.collect_map(BTreeMap::from_iter(
                entries
                    .iter()
                    .map(|(key, value)| (key, as_json(schema, value))),
            )),
            (Type::Union(branches), Value::Union(index, value)) => {
                let branch = branches
                    .get(*index as usize)
                    .ok_or_else(|| S::Error::custom("no such branch"))?;
                let has_choice = branches
                    .iter()
                    .filter(|one| !matches!(one, Schema::Null))
                    .nth(1)
                    .is_some();
                match has_choice && !matches!(branch, Schema::Null) {
                    true => {
                        out.collect_map([(types.type_of(branch).name(), as_json(branch, value))])
                    }
                    false => as_json(branch, value).serialize(out),
                }
            }
            (_, Value::Null) => out.serialize_unit(),
            (_, Value::Boolean(is)) => out.serialize_bool(*is),
            (_, Value::Int(number) | Value::Date(number)) => time((*number).into(), out),
            (
                _,
                Value::Long(number)
                | Value::TimestampMillis(number)
                | Value::TimestampMicros(number)
                | Value::TimestampNanos(number),
            ) => time(*number, out),
            (_, Value::Float(number)) if number.is_finite() => out.serialize_f32(*number),
            (_, Value::Double(number)) if number.is_finite() => out.serialize_f64(*number),
            (_, Value::Float(number)) => out.serialize_str(not_finite((*number).into())),
            (_, Value::Double(number)) => out.serialize_str(not_finite(*number)),
            (_, Value::String(text) | Value::Enum(_, text)) => out.serialize_str(text),
            (_, Value::Bytes(bytes) | Value::Fixed(_, bytes)) => {
                out.serialize_str(&String::from_iter(bytes.iter().copied().map(char::from)))
            }
            (_, Value::Decimal(decimal)) => out.serialize_str(
                &logical::decimal_text(types.resolve(self.schema), decimal)
                    .map_err(S::Error::custom)?,
            ),
            (schema, _) => Err(S::Error::custom(format!("a value is no {}", schema.name()))),
        }
    }
}

fn not_finite(number: f64) -> &'static str {
    match number {
        f64::INFINITY => "Infinity",
        f64::NEG_INFINITY => "-Infinity",
        _ => "NaN",
    }
}
