//! Custom options without a definition. Confluent's parser takes any option, so its clients leave out imports.

use super::tree::full_name;
use prost_types::{EnumDescriptorProto, FileDescriptorProto, UninterpretedOption};
use std::collections::BTreeSet;

pub(super) const META_FILE: &str = "confluent/meta.proto";
/// The key of field 1088, which holds each of Confluent's options in a descriptor.
pub(super) const META_KEY: [u8; 2] = [0x82, 0x44];
const META_OPTIONS: [&str; 5] = [
    "file_meta",
    "message_meta",
    "field_meta",
    "enum_meta",
    "enum_value_meta",
];

fn extension_of(option: &UninterpretedOption) -> Option<&str> {
    let first = option.name.first().filter(|part| part.is_extension)?;
    Some(first.name_part.trim_start_matches('.'))
}

/// Whether a parsed text has an option of [`META_FILE`].
pub(super) fn uses_meta(file: &mut FileDescriptorProto) -> bool {
    let mut uses = false;
    edit(file, &mut |_, options| {
        let mut names = options
            .iter()
            .filter_map(|one| extension_of(one)?.strip_prefix("confluent."));
        uses |= names.any(|name| META_OPTIONS.contains(&name));
    });
    uses
}

/// Removes the custom options whose unqualified name is not `defined`. Returns them sorted, and without their layout.
pub(super) fn take_undefined(
    file: &mut FileDescriptorProto,
    defined: &BTreeSet<String>,
) -> Vec<String> {
    let mut taken = Vec::new();
    edit(file, &mut |owner, options| {
        let is_undefined = |one: &mut UninterpretedOption| {
            let name = extension_of(one).and_then(|name| name.rsplit('.').next());
            name.is_some_and(|name| !defined.contains(name))
        };
        let mut all = Vec::from_iter(options.extract_if(.., is_undefined).map(describe));
        all.sort();
        if !all.is_empty() {
            taken.push(format!("{} of {owner:?}", all.join(", ")));
        }
    });
    taken.sort();
    taken
}

fn describe(option: UninterpretedOption) -> String {
    let name = Vec::from_iter(option.name.iter().map(|part| part.name_part.as_str()));
    // The parser puts a space between an aggregate's tokens.
    let without_separators = |text: String| {
        let tokens = text
            .split(' ')
            .filter(|token| ![",", ":", ";"].contains(token));
        Vec::from_iter(tokens).join(" ")
    };
    let values = [
        option.identifier_value,
        option.positive_int_value.map(|number| number.to_string()),
        option.negative_int_value.map(|number| number.to_string()),
        option.double_value.map(|number| format!("{number:?}")),
        option
            .string_value
            .map(|bytes| format!("\"{}\"", bytes.escape_ascii())),
        option.aggregate_value.map(without_separators),
    ];
    format!(
        "({}) = {}",
        name.join("."),
        String::from_iter(values.into_iter().flatten())
    )
}

/// Calls `visit` with the name and the options of each element that has any.
pub(super) fn edit(
    file: &mut FileDescriptorProto,
    visit: &mut dyn FnMut(&str, &mut Vec<UninterpretedOption>),
) {
    // Each kind of element has its own type of options.
    macro_rules! visit_all {
        ($scope:expr, $elements:expr) => {
            for one in $elements {
                if let Some(options) = &mut one.options {
                    let name = full_name($scope, one.name.as_deref().unwrap_or_default());
                    visit(&name, &mut options.uninterpreted_option);
                }
            }
        };
    }
    visit_all!("", [&mut *file]);
    visit_all!("", &mut file.extension);
    for service in &mut file.service {
        let name = service.name().to_owned();
        visit_all!("", [&mut *service]);
        visit_all!(&name, &mut service.method);
    }
    let mut enums: Vec<(String, &mut Vec<EnumDescriptorProto>)> =
        vec![(String::new(), &mut file.enum_type)];
    let mut open = vec![(String::new(), &mut file.message_type)];
    while let Some((scope, messages)) = open.pop() {
        visit_all!(&scope, &mut *messages);
        for message in messages {
            let name = full_name(&scope, message.name());
            visit_all!(
                &name,
                message.field.iter_mut().chain(&mut message.extension)
            );
            visit_all!(&name, &mut message.oneof_decl);
            enums.push((name.clone(), &mut message.enum_type));
            open.push((name, &mut message.nested_type));
        }
    }
    for (scope, enums) in enums {
        visit_all!(&scope, &mut *enums);
        visit_all!(&scope, enums.iter_mut().flat_map(|one| &mut one.value));
    }
}
