//! Records to and from Protobuf's JSON mapping.

use super::{Numbering, Protobuf, clashes::declared_name, messages_of, tree};
use crate::{json::edit_scalars, limits, wire};
use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, MessageDescriptor, ReflectMessage, SerializeOptions, Value,
};
use prost_types::{
    FieldDescriptorProto,
    field_descriptor_proto::{Label, Type},
};

pub(super) const WRAPPERS_FILE: &str = "google/protobuf/wrappers.proto";

impl Protobuf {
    pub fn decode(
        &self,
        numbering: Numbering,
        indexes: &[usize],
        body: &[u8],
    ) -> Result<String, String> {
        let mut descriptor = self
            .message_at(numbering, indexes)
            .ok_or_else(|| format!("the schema has no message at the indexes {indexes:?}"))?;
        if let Some(pool) = &self.decoding_pool {
            descriptor = same_in(pool, descriptor);
        }
        let message =
            DynamicMessage::decode(descriptor, body).map_err(|error| error.to_string())?;
        let options = SerializeOptions::new()
            .use_proto_field_name(self.decoding_pool.is_none())
            .skip_default_fields(false);
        limits::to_json(|out| message.serialize_with_options(out, &options))
    }

    pub fn encode(
        &self,
        name: Option<&str>,
        json: serde_json::Value,
        record: &mut Vec<u8>,
    ) -> Result<(), String> {
        let descriptor = self.message_named(name)?;
        let indexes = self.indexes_of(&descriptor).ok_or_else(|| {
            format!(
                "{} is in a group, so a record cannot name it",
                descriptor.full_name()
            )
        })?;
        let message = self.deserialize(descriptor.clone(), &json)?;
        check_integers(descriptor, json)?;
        check_required(&message)?;
        wire::put_indexes(&indexes, record);
        record.extend(message.encode_to_vec());
        Ok(())
    }

    /// The library takes -0.0 for the default and drops it. A second message, with 1 in its place, shows where it was.
    fn deserialize(
        &self,
        descriptor: MessageDescriptor,
        json: &serde_json::Value,
    ) -> Result<DynamicMessage, String> {
        let read = |descriptor, json| {
            DynamicMessage::deserialize(descriptor, json)
                .map_err(|error: serde_json::Error| error.to_string())
        };
        let mut marked = json.clone();
        edit_scalars(&mut marked, &mut |value| {
            let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
            if number.is_some_and(|number| number == 0.0 && number.is_sign_negative()) {
                *value = if value.is_string() {
                    "0001".into()
                } else {
                    1.into()
                };
            }
        });
        if marked == *json {
            return read(descriptor, json);
        }
        let pool = self.negative_zero_pool.get_or_init(|| {
            edited(self.file.parent_pool(), |_, field| {
                track_float_presence(field)
            })
        });
        let mut message = read(same_in(pool.as_ref()?, descriptor), json)?;
        let marked = read(message.descriptor(), &marked)?;
        restore_zeros(&mut message, &marked);
        Ok(message)
    }

    fn message_named(&self, name: Option<&str>) -> Result<MessageDescriptor, String> {
        let is_wanted = |one: &MessageDescriptor| {
            name.is_none_or(|name| name == one.full_name() || name == one.name())
        };
        let found = messages_of(&self.indexed_file())
            .into_iter()
            .find(is_wanted);
        found.ok_or_else(|| format!("the schema has no message {}", name.unwrap_or("at all")))
    }
}

fn same_in(pool: &DescriptorPool, message: MessageDescriptor) -> MessageDescriptor {
    pool.get_message_by_name(message.full_name())
        .unwrap_or(message)
}

fn restore_zeros(message: &mut DynamicMessage, marked: &DynamicMessage) {
    for (field, marked) in marked.fields() {
        restore_zero(message.get_field_mut(&field), marked);
    }
}

fn restore_zero(value: &mut Value, marked: &Value) {
    match (value, marked) {
        (Value::F32(zero @ 0.0), Value::F32(1.0)) => *zero = -0.0,
        (Value::F64(zero @ 0.0), Value::F64(1.0)) => *zero = -0.0,
        (Value::Message(message), Value::Message(marked)) => restore_zeros(message, marked),
        (Value::List(items), Value::List(marked)) => items
            .iter_mut()
            .zip(marked)
            .for_each(|(item, marked)| restore_zero(item, marked)),
        (Value::Map(entries), Value::Map(marked)) => entries
            .iter_mut()
            .filter_map(|(key, value)| Some((value, marked.get(key)?)))
            .for_each(|(value, marked)| restore_zero(value, marked)),
        _ => {}
    }
}

/// For a schema with [clashing names](super::clashes) or wrappers: a field's JSON name is its declared name, and a wrapper keeps -0.0.
pub(super) fn decoding_pool(pool: &DescriptorPool) -> Result<DescriptorPool, String> {
    edited(pool, |file, field| {
        field.json_name = Some(declared_name(field.name()).to_owned());
        if file == WRAPPERS_FILE {
            track_float_presence(field);
        }
    })
}

/// The library writes -0.0 only if its field tracks presence.
fn track_float_presence(field: &mut FieldDescriptorProto) {
    if matches!(field.r#type(), Type::Float | Type::Double) && field.label() == Label::Optional {
        field.proto3_optional = Some(true);
    }
}

/// Calls `edit` with each field, and the name of its file.
fn edited(
    pool: &DescriptorPool,
    edit: fn(&str, &mut FieldDescriptorProto),
) -> Result<DescriptorPool, String> {
    let mut file = Vec::from_iter(pool.file_descriptor_protos().cloned());
    for one in &mut file {
        let name = one.name().to_owned();
        tree::edit_fields(one, |field| edit(&name, field));
    }
    DescriptorPool::from_file_descriptor_set(prost_types::FileDescriptorSet { file })
        .map_err(|error| error.to_string())
}

/// The library casts a large double to an integer field, which rounds or clamps it. Only such a field refuses a fraction in its place.
fn check_integers(
    descriptor: MessageDescriptor,
    mut json: serde_json::Value,
) -> Result<(), String> {
    let mut large = Vec::new();
    edit_scalars(&mut json, &mut |value| {
        if value.is_f64()
            && value
                .as_f64()
                .is_some_and(|number| number.abs() >= limits::EXACT_INTEGERS)
        {
            large.push(std::mem::replace(value, 0.5.into()));
        }
    });
    match large.is_empty() || DynamicMessage::deserialize(descriptor, &json).is_ok() {
        true => Ok(()),
        false => Err(format!(
            "a 64-bit integer among {} is out of range, or inexact with a point or an exponent",
            limits::excerpt(&large)
        )),
    }
}

fn check_required(message: &DynamicMessage) -> Result<(), String> {
    if let Some(field) = message
        .descriptor()
        .fields()
        .find(|field| field.is_required() && !message.has_field(field))
    {
        return Err(format!(
            "the required field {} is missing",
            declared_name(field.full_name())
        ));
    }
    message.fields().try_for_each(|(_, value)| {
        let inner: Vec<&Value> = match value {
            Value::List(items) => items.iter().collect(),
            Value::Map(entries) => entries.values().collect(),
            one => vec![one],
        };
        inner
            .into_iter()
            .filter_map(Value::as_message)
            .try_for_each(check_required)
    })
}
