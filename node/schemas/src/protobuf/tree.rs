//! Walks the messages of a file descriptor. Unlike the generated type, a dynamic message keeps custom options.

use prost_reflect::{DynamicMessage, ReflectMessage, Value};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};

pub(super) fn full_name(scope: &str, name: &str) -> String {
    match scope {
        "" => name.to_owned(),
        _ => format!("{scope}.{name}"),
    }
}

/// All messages with their full names.
pub(super) fn messages(
    file: &FileDescriptorProto,
) -> impl Iterator<Item = (String, &DescriptorProto)> {
    let mut open = Vec::from_iter(
        file.message_type
            .iter()
            .map(|one| (full_name(file.package(), one.name()), one)),
    );
    std::iter::from_fn(move || {
        let (name, message) = open.pop()?;
        open.extend(
            message
                .nested_type
                .iter()
                .map(|one| (full_name(&name, one.name()), one)),
        );
        Some((name, message))
    })
}

pub(super) fn edit_fields(
    file: &mut FileDescriptorProto,
    edit: impl Fn(&mut FieldDescriptorProto),
) {
    let mut open = Vec::from_iter(&mut file.message_type);
    while let Some(message) = open.pop() {
        message.field.iter_mut().for_each(&edit);
        open.extend(&mut message.nested_type);
    }
}

pub(super) fn decode(file: &[u8]) -> Result<DynamicMessage, String> {
    DynamicMessage::decode(FileDescriptorProto::default().descriptor(), file)
        .map_err(|error| error.to_string())
}

pub(super) fn text(parent: &DynamicMessage, field: &str) -> String {
    let value = parent.get_field_by_name(field);
    value
        .as_deref()
        .and_then(Value::as_str)
        .unwrap_or_default()
        .to_owned()
}

pub(super) fn list<'a>(parent: &'a mut DynamicMessage, field: &str) -> Option<&'a mut Vec<Value>> {
    parent.get_field_by_name_mut(field)?.as_list_mut()
}

pub(super) fn children<'a>(
    parent: &'a mut DynamicMessage,
    field: &str,
) -> impl Iterator<Item = &'a mut DynamicMessage> + use<'a> {
    list(parent, field)
        .into_iter()
        .flatten()
        .filter_map(Value::as_message_mut)
}

/// Calls `edit` with each message's full name and descriptor.
pub(super) fn edit_messages(
    file: &mut DynamicMessage,
    edit: &mut dyn FnMut(&str, &mut DynamicMessage),
) {
    let package = text(file, "package");
    let mut open = Vec::from_iter(children(file, "message_type").map(|one| (package.clone(), one)));
    while let Some((scope, message)) = open.pop() {
        let name = full_name(&scope, &text(message, "name"));
        edit(&name, message);
        open.extend(children(message, "nested_type").map(|one| (name.clone(), one)));
    }
}
