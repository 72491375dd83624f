//! A file descriptor as `.proto` text. Messages keep their order, since records name them by index.

use super::{Protobuf, clashes, options::META_FILE};
use prost_reflect::{
    Cardinality, DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, Kind,
    MessageDescriptor, ServiceDescriptor, Syntax, Value,
};
use prost_types::FieldDescriptorProto;
use std::collections::{BTreeSet, VecDeque};

const MAX_BYTES: usize = 8 << 20;
const MAX_FIELD_NUMBER: u32 = (1 << 29) - 1;

/// The order of a text's declarations. Each variant disregards more of the input's order than the one before.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Layout {
    /// As declared, and in ASCII. Stored hashes and GUIDs are made of this text, so it must not change.
    Canonical,
    Declared,
    /// Without the order that Java's printer changes, such as that of fields, oneofs and messages among each other.
    Reprinted,
    /// Fields, values and reservations are sorted too.
    Sorted,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Maps {
    /// As `map<K, V>`.
    Folded,
    /// As a repeated field, and a message with the option `map_entry`.
    SpelledOut,
}

pub(super) fn file(schema: &Protobuf, layout: Layout, maps: Maps) -> Result<String, String> {
    let file = &schema.file;
    let is_proto3 = file.syntax() == Syntax::Proto3;
    let mut out = Printer {
        text: String::new(),
        depth: 0,
        is_proto3,
        layout,
        maps,
        folded: BTreeSet::new(),
    };
    out.line(format!(
        "syntax = \"proto{}\";",
        if is_proto3 { 3 } else { 2 }
    ));
    if !file.package_name().is_empty() {
        out.line(format!("package {};", file.package_name()));
    }
    let proto = file.file_descriptor_proto();
    let public = BTreeSet::from_iter(&proto.public_dependency);
    let mut imports = Vec::from_iter((0..).zip(&proto.dependency));
    if layout >= Layout::Reprinted {
        imports.sort_by_key(|(_, name)| *name);
    } else if schema.notes.lacks_meta_import {
        imports.retain(|(_, name)| *name != META_FILE);
    }
    for (index, name) in imports {
        out.line(format!(
            "import {}{};",
            if public.contains(&index) {
                "public "
            } else {
                ""
            },
            quoted(name.as_bytes())
        ));
    }
    out.options(&file.options());
    out.text.push('\n');
    let mut messages = out.to_declare(file.messages());
    out.extensions(file.extensions(), &mut messages);
    messages.iter().for_each(|message| out.message(message));
    file.enums().for_each(|symbols| out.enumeration(&symbols));
    file.services().for_each(|service| out.service(&service));
    match out.text.len() > MAX_BYTES {
        true => Err(format!(
            "with all names spelled out, it has more than {MAX_BYTES} bytes"
        )),
        false => Ok(out.text),
    }
}

pub(super) fn type_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(message) => format!(".{}", message.full_name()),
        Kind::Enum(symbols) => format!(".{}", symbols.full_name()),
        scalar => format!("{scalar:?}").to_lowercase(),
    }
}

/// A field or an extension.
struct Field<'a> {
    proto: &'a FieldDescriptorProto,
    kind: Kind,
    cardinality: Cardinality,
    options: DynamicMessage,
    is_group: bool,
    in_oneof: bool,
}

struct Printer {
    text: String,
    depth: usize,
    is_proto3: bool,
    layout: Layout,
    maps: Maps,
    /// The full names of the entries that a `map<>` stands for.
    folded: BTreeSet<String>,
}

impl Printer {
    fn line(&mut self, line: String) {
        if self.text.len() <= MAX_BYTES {
            self.text
                .extend(["  ".repeat(self.depth), line, "\n".to_owned()]);
        }
    }

    fn block(&mut self, head: String, body: impl FnOnce(&mut Self)) {
        self.line(head + " {");
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line("}".to_owned());
    }

    fn options(&mut self, options: &DynamicMessage) {
        options_in(options, self.layout)
            .into_iter()
            .for_each(|option| self.line(format!("option {option};")));
    }

    fn sorted<T, K: Ord>(&self, all: impl Iterator<Item = T>, key: impl Fn(&T) -> K) -> Vec<T> {
        let mut all = Vec::from_iter(all);
        if self.layout == Layout::Sorted {
            all.sort_by_key(key);
        }
        all
    }

    /// A folded map's entry is included only where its position is kept.
    fn to_declare(
        &self,
        all: impl Iterator<Item = MessageDescriptor>,
    ) -> VecDeque<MessageDescriptor> {
        let keeps_entries = self.layout <= Layout::Declared;
        all.filter(|one| keeps_entries || !self.folded.contains(one.full_name()))
            .collect()
    }

    fn fields_of(&self, message: &MessageDescriptor) -> Vec<FieldDescriptor> {
        let declared = message.descriptor_proto().field.iter();
        let mut fields = Vec::from_iter(
            declared.filter_map(|field| message.get_field(field.number().cast_unsigned())),
        );
        // A group must be printed in the order of the messages.
        if fields.iter().any(FieldDescriptor::is_group) {
            return fields;
        }
        if self.layout == Layout::Sorted {
            fields.sort_by_key(FieldDescriptor::number);
        }
        if self.layout >= Layout::Reprinted {
            fields.sort_by_key(|field| {
                field
                    .containing_oneof()
                    .is_some_and(|oneof| !oneof.is_synthetic())
            });
        }
        fields
    }

    fn extensions(
        &mut self,
        all: impl Iterator<Item = ExtensionDescriptor>,
        nested: &mut VecDeque<MessageDescriptor>,
    ) {
        let mut all = Vec::from_iter(all);
        if self.layout >= Layout::Reprinted {
            all.sort_by_cached_key(|one| {
                (!one.is_group()).then(|| {
                    (
                        one.containing_message().full_name().to_owned(),
                        one.number(),
                    )
                })
            });
        }
        all.iter().for_each(|one| self.extension(one, nested));
    }

    fn reserved_names<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        for name in self.sorted(names, |name| *name) {
            self.line(format!("reserved {};", quoted(name.as_bytes())));
        }
    }

    fn message(&mut self, message: &MessageDescriptor) {
        if self.folded.contains(message.full_name()) {
            return;
        }
        self.block(format!("message {}", message.name()), |out| {
            out.body(message)
        });
    }

    fn body(&mut self, message: &MessageDescriptor) {
        self.options(&message.options());
        for field in message
            .fields()
            .filter(|field| field.is_map() && self.maps == Maps::Folded)
        {
            self.folded.extend(
                field
                    .kind()
                    .as_message()
                    .map(|entry| entry.full_name().to_owned()),
            );
        }
        let mut nested = self.to_declare(message.child_messages());
        let mut oneofs = BTreeSet::new();
        for field in self.fields_of(message) {
            match field
                .containing_oneof()
                .filter(|oneof| !oneof.is_synthetic())
            {
                None => self.field(of_field(&field, false), &mut nested),
                Some(oneof) if oneofs.insert(field.field_descriptor_proto().oneof_index) => {
                    // No message can be declared inside a oneof.
                    if let Some(group) = oneof.fields().find(FieldDescriptor::is_group) {
                        self.messages_before(&group.kind(), &mut nested);
                    }
                    self.block(format!("oneof {}", oneof.name()), |out| {
                        out.options(&oneof.options());
                        out.sorted(oneof.fields(), |one| {
                            (!one.is_group()).then(|| one.number())
                        })
                        .into_iter()
                        .for_each(|member| out.field(of_field(&member, true), &mut nested));
                    });
                }
                Some(_) => {}
            }
        }
        self.extensions(message.child_extensions(), &mut nested);
        nested.iter().for_each(|child| self.message(child));
        message
            .child_enums()
            .for_each(|symbols| self.enumeration(&symbols));
        let last = |end: u32| end.saturating_sub(1).min(MAX_FIELD_NUMBER);
        self.sorted(message.extension_ranges(), |range| range.start)
            .iter()
            .for_each(|range| {
                self.line(format!(
                    "extensions {} to {};",
                    range.start,
                    last(range.end)
                ))
            });
        self.sorted(message.reserved_ranges(), |range| range.start)
            .iter()
            .for_each(|range| {
                self.line(format!("reserved {} to {};", range.start, last(range.end)))
            });
        self.reserved_names(message.reserved_names());
    }

    /// A map or a group declares a message where it stands, so those before it are printed first.
    fn messages_before(&mut self, kind: &Kind, nested: &mut VecDeque<MessageDescriptor>) {
        let count = position(kind, nested).unwrap_or(0);
        nested.drain(..count).for_each(|child| self.message(&child));
    }

    fn field(&mut self, field: Field<'_>, nested: &mut VecDeque<MessageDescriptor>) {
        let Field { proto, kind, .. } = &field;
        let is_folded = self.maps == Maps::Folded && field.cardinality == Cardinality::Repeated;
        let declared = kind.as_message().filter(|message| match field.is_group {
            true => position(kind, nested).is_some(),
            false => message.is_map_entry() && is_folded,
        });
        if declared.is_some() && position(kind, nested).is_some() {
            self.messages_before(kind, nested);
            nested.pop_front();
        }
        let label = match field.cardinality {
            Cardinality::Repeated => "repeated ",
            Cardinality::Required => "required ",
            Cardinality::Optional
                if proto.proto3_optional() || !(self.is_proto3 || field.in_oneof) =>
            {
                "optional "
            }
            Cardinality::Optional => "",
        };
        let mut options = Vec::from_iter(proto.default_value.iter().map(|default| match kind {
            Kind::String => format!("default = {}", string(default, self.layout)),
            // The descriptor has the bytes escaped already.
            Kind::Bytes => format!("default = \"{default}\""),
            _ => format!("default = {default}"),
        }));
        let renamed = clashes::custom_json_name(proto.name(), proto.json_name())
            .filter(|_| proto.extendee.is_none());
        options.extend(renamed.map(|name| format!("json_name = {}", string(name, self.layout))));
        options.extend(options_in(&field.options, self.layout));
        let (name, tail) = (
            clashes::declared_name(proto.name()),
            format!("= {}{}", proto.number(), bracketed(&options)),
        );
        match declared {
            Some(group) if field.is_group => self
                .block(format!("{label}group {} {tail}", group.name()), |out| {
                    out.body(group)
                }),
            Some(entry) => {
                let types = Vec::from_iter(entry.fields().map(|part| type_name(&part.kind())));
                self.line(format!("map<{}> {name} {tail};", types.join(", ")));
            }
            None => self.line(format!("{label}{} {name} {tail};", type_name(kind))),
        }
    }

    fn extension(
        &mut self,
        extension: &ExtensionDescriptor,
        nested: &mut VecDeque<MessageDescriptor>,
    ) {
        if extension.is_group() {
            self.messages_before(&extension.kind(), nested);
        }
        let field = Field {
            proto: extension.field_descriptor_proto(),
            kind: extension.kind(),
            cardinality: extension.cardinality(),
            options: extension.options(),
            is_group: extension.is_group(),
            in_oneof: false,
        };
        self.block(
            format!("extend .{}", extension.containing_message().full_name()),
            |out| out.field(field, nested),
        );
    }

    fn enumeration(&mut self, symbols: &EnumDescriptor) {
        self.block(format!("enum {}", symbols.name()), |out| {
            out.options(&symbols.options());
            let declared = symbols.enum_descriptor_proto().value.iter().enumerate();
            // The first value is the default, so it stays first.
            let declared = out.sorted(declared, |(at, value)| (*at > 0, value.number()));
            for value in declared
                .iter()
                .filter_map(|(_, value)| symbols.get_value_by_name(value.name()))
            {
                out.line(format!(
                    "{} = {}{};",
                    value.name(),
                    value.number(),
                    bracketed(&options_in(&value.options(), out.layout))
                ));
            }
            out.sorted(symbols.reserved_ranges(), |range| *range.start())
                .iter()
                .for_each(|range| {
                    out.line(format!("reserved {} to {};", range.start(), range.end()))
                });
            out.reserved_names(symbols.reserved_names());
        });
    }

    fn service(&mut self, service: &ServiceDescriptor) {
        let side = |streams: bool, message: MessageDescriptor| {
            format!(
                "({}.{})",
                if streams { "stream " } else { "" },
                message.full_name()
            )
        };
        self.block(format!("service {}", service.name()), |out| {
            out.options(&service.options());
            for method in service.methods() {
                let (input, output) = (
                    side(method.is_client_streaming(), method.input()),
                    side(method.is_server_streaming(), method.output()),
                );
                out.block(
                    format!("rpc {}{input} returns {output}", method.name()),
                    |out| out.options(&method.options()),
                );
            }
        });
    }
}

/// The position of a field's type among a scope's messages, which are in their declared order.
fn position(kind: &Kind, nested: &VecDeque<MessageDescriptor>) -> Option<usize> {
    let message = kind.as_message()?;
    let at = nested
        .binary_search_by(|one| one.path().cmp(message.path()))
        .ok()?;
    (nested[at] == *message).then_some(at)
}

fn of_field(field: &FieldDescriptor, in_oneof: bool) -> Field<'_> {
    Field {
        proto: field.field_descriptor_proto(),
        kind: field.kind(),
        cardinality: field.cardinality(),
        options: field.options(),
        is_group: field.is_group(),
        in_oneof,
    }
}

fn bracketed(options: &[String]) -> String {
    match options {
        [] => String::new(),
        _ => format!(" [{}]", options.join(", ")),
    }
}

/// Each option as `name = value`.
fn options_in(options: &DynamicMessage, layout: Layout) -> Vec<String> {
    let mut all = assignments(options, ["(", ")"], " = ", layout);
    all.retain(|option| !option.starts_with("uninterpreted_option ="));
    all
}

/// The library's text format would print maps in a random order.
fn assignments(
    message: &DynamicMessage,
    [open, close]: [&str; 2],
    sign: &str,
    layout: Layout,
) -> Vec<String> {
    let fields = message
        .fields()
        .map(|(field, value)| (field.name().to_owned(), field.kind(), value));
    let extensions = message.extensions().map(|(field, value)| {
        (
            format!("{open}{}{close}", field.full_name()),
            field.kind(),
            value,
        )
    });
    let mut all = Vec::new();
    for (name, kind, value) in fields.chain(extensions) {
        all.extend(
            literals(&kind, value, layout)
                .into_iter()
                .map(|text| format!("{name}{sign}{text}")),
        );
    }
    all
}

fn literals(kind: &Kind, value: &Value, layout: Layout) -> Vec<String> {
    vec![match value {
        Value::List(items) => {
            return items
                .iter()
                .flat_map(|item| literals(kind, item, layout))
                .collect();
        }
        Value::Map(entries) => {
            let inner = kind
                .as_message()
                .map_or(Kind::String, |entry| entry.map_entry_value_field().kind());
            let entries = entries.iter().map(|(key, value)| {
                format!(
                    "{{ key: {} value: {} }}",
                    literals(kind, &key.clone().into(), layout).concat(),
                    literals(&inner, value, layout).concat()
                )
            });
            return BTreeSet::from_iter(entries).into_iter().collect();
        }
        Value::Message(message) => {
            format!(
                "{{ {} }}",
                assignments(message, ["[", "]"], ": ", layout).join(" ")
            )
        }
        Value::EnumNumber(number) => match kind
            .as_enum()
            .and_then(|symbols| symbols.get_value(*number))
        {
            Some(symbol) => symbol.name().to_owned(),
            None => number.to_string(),
        },
        Value::String(text) => string(text, layout),
        Value::Bytes(bytes) => quoted(bytes),
        Value::Bool(is) => is.to_string(),
        Value::I32(number) => number.to_string(),
        Value::I64(number) => number.to_string(),
        Value::U32(number) => number.to_string(),
        Value::U64(number) => number.to_string(),
        Value::F32(number) => format!("{number:?}").to_lowercase(),
        Value::F64(number) => format!("{number:?}").to_lowercase(),
    }]
}

fn escaped(byte: u8) -> String {
    match byte {
        b'"' | b'\\' => format!("\\{}", char::from(byte)),
        b' '..=b'~' => char::from(byte).to_string(),
        _ => format!("\\{byte:03o}"),
    }
}

fn quoted(bytes: &[u8]) -> String {
    format!(
        "\"{}\"",
        String::from_iter(bytes.iter().copied().map(escaped))
    )
}

/// Java's parser takes each octal escape for a character, so a text for clients has none beyond ASCII.
fn string(text: &str, layout: Layout) -> String {
    let as_bytes = || {
        text.chars()
            .map(|one| u8::try_from(one).ok())
            .collect::<Option<Vec<u8>>>()
    };
    match layout {
        Layout::Canonical => quoted(text.as_bytes()),
        // Undoes Java's reading of the escapes in a stored text.
        Layout::Reprinted => quoted(
            &as_bytes()
                .filter(|bytes| str::from_utf8(bytes).is_ok())
                .unwrap_or_else(|| text.into()),
        ),
        Layout::Declared | Layout::Sorted => {
            let parts = text.chars().map(|one| {
                if one.is_ascii() {
                    escaped(one as u8)
                } else {
                    one.into()
                }
            });
            format!("\"{}\"", String::from_iter(parts))
        }
    }
}
