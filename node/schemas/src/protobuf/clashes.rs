//! Fields whose names differ only in case or underscores, such as `_id` and `id`.
//!
//! Connect makes them from a table's columns, and `prost-reflect` refuses them. So the library gets each such field as
//! `NAME#POSITION#JSON_NAME`, with `NAME` as its JSON name.

use super::tree;
use prost_reflect::{DynamicMessage, Value};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const SEPARATOR: char = '#';

pub(super) fn declared_name(name: &str) -> &str {
    name.split(SEPARATOR).next().unwrap_or(name)
}

/// The field's JSON name, unless it is the default one.
pub(super) fn custom_json_name<'a>(name: &'a str, json_name: &'a str) -> Option<&'a str> {
    let given = name.splitn(3, SEPARATOR).nth(2).unwrap_or(json_name);
    (given != default_json_name(declared_name(name))).then_some(given)
}

fn default_json_name(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |mut all, word| {
        let mut letters = word.chars();
        all.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        all + letters.as_str()
    })
}

/// By a message's full name and a field's position, the name that the library gets.
pub(super) type Renames = BTreeMap<String, BTreeMap<usize, String>>;

pub(super) fn find(file: &FileDescriptorProto) -> Renames {
    let all = tree::messages(file).map(|(name, message)| (name, find_in(message, file.syntax())));
    all.filter(|(_, fields)| !fields.is_empty()).collect()
}

fn find_in(message: &DescriptorProto, syntax: &str) -> BTreeMap<usize, String> {
    let json_name = |field: &FieldDescriptorProto| {
        field
            .json_name
            .clone()
            .unwrap_or_else(|| default_json_name(field.name()))
    };
    let mut alike = BTreeMap::<_, Vec<_>>::new();
    for (at, field) in message.field.iter().enumerate() {
        let key = match syntax {
            "proto3" => field.name().replace('_', "").to_ascii_lowercase(),
            _ => json_name(field),
        };
        alike.entry(key).or_default().push((at, field));
    }
    let clashing = alike
        .into_values()
        .filter(|fields| fields.len() > 1)
        .flatten();
    clashing
        .map(|(at, field)| {
            (
                at,
                format!(
                    "{}{SEPARATOR}{at}{SEPARATOR}{}",
                    field.name(),
                    json_name(field)
                ),
            )
        })
        .collect()
}

pub(super) fn rename(file: &mut DynamicMessage, renames: &Renames) {
    tree::edit_messages(file, &mut |name, message| {
        let Some(renames) = renames.get(name) else {
            return;
        };
        for (at, field) in tree::children(message, "field").enumerate() {
            if let Some(name) = renames.get(&at) {
                field.set_field_by_name("name", Value::String(name.clone()));
                field.set_field_by_name("json_name", Value::String(declared_name(name).into()));
            }
        }
    });
}

/// Gives a message's fields their declared names, and leaves out default JSON names.
pub(super) fn restore(message: &mut DynamicMessage) {
    let mut names = BTreeSet::new();
    for field in tree::children(message, "field") {
        let name = tree::text(field, "name");
        match custom_json_name(&name, &tree::text(field, "json_name")) {
            Some(custom) => field.set_field_by_name("json_name", Value::String(custom.into())),
            None => field.clear_field_by_name("json_name"),
        }
        field.set_field_by_name("name", Value::String(declared_name(&name).into()));
        names.insert(declared_name(&name).to_owned());
    }
    // The synthetic oneof of `optional id` is called `_id`.
    for oneof in tree::children(message, "oneof_decl") {
        let mut name = tree::text(oneof, "name");
        while !names.insert(name.clone()) {
            name.insert(0, 'X');
        }
        oneof.set_field_by_name("name", Value::String(name));
    }
}
