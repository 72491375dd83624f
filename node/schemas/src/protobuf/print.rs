//! A file descriptor as `.proto` text. Messages keep their order, since records name them by index.

use prost_reflect::{
    Cardinality, DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor,
    FileDescriptor, Kind, MessageDescriptor, ServiceDescriptor, Syntax, Value,
};
use prost_types::FieldDescriptorProto;
use std::collections::{BTreeSet, VecDeque};

const MAX_BYTES: usize = 8 << 20;
const MAX_FIELD_NUMBER: u32 = (1 << 29) - 1;

pub(super) fn file(file: &FileDescriptor) -> Result<String, String> {
    let is_proto3 = file.syntax() == Syntax::Proto3;
    let mut out = Printer {
        text: String::new(),
        depth: 0,
        is_proto3,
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
    for (index, name) in (0..).zip(&proto.dependency) {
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
    let mut messages = VecDeque::from_iter(file.messages());
    file.extensions()
        .for_each(|extension| out.extension(&extension, &mut messages));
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
        options_in(options)
            .into_iter()
            .for_each(|option| self.line(format!("option {option};")));
    }

    fn message(&mut self, message: &MessageDescriptor) {
        self.block(format!("message {}", message.name()), |out| {
            out.body(message)
        });
    }

    fn body(&mut self, message: &MessageDescriptor) {
        self.options(&message.options());
        let mut nested = VecDeque::from_iter(message.child_messages());
        let declared = message.descriptor_proto().field.iter();
        let mut oneofs = BTreeSet::new();
        for field in declared.filter_map(|field| message.get_field(field.number().cast_unsigned()))
        {
            match field
                .containing_oneof()
                .filter(|oneof| !oneof.is_synthetic())
            {
                None => self.field(of_field(&field, false), &mut nested),
                Some(oneof) if oneofs.insert(oneof.name().to_owned()) => {
                    // No message can be declared inside a oneof.
                    if let Some(group) = oneof.fields().find(FieldDescriptor::is_group) {
                        self.messages_before(&group.kind(), &mut nested);
                    }
                    self.block(format!("oneof {}", oneof.name()), |out| {
                        out.options(&oneof.options());
                        oneof
                            .fields()
                            .for_each(|member| out.field(of_field(&member, true), &mut nested));
                    });
                }
                Some(_) => {}
            }
        }
        message
            .child_extensions()
            .for_each(|extension| self.extension(&extension, &mut nested));
        nested.iter().for_each(|child| self.message(child));
        message
            .child_enums()
            .for_each(|symbols| self.enumeration(&symbols));
        let last = |end: u32| end.saturating_sub(1).min(MAX_FIELD_NUMBER);
        message.extension_ranges().for_each(|range| {
            self.line(format!(
                "extensions {} to {};",
                range.start,
                last(range.end)
            ))
        });
        message.reserved_ranges().for_each(|range| {
            self.line(format!("reserved {} to {};", range.start, last(range.end)))
        });
        message
            .reserved_names()
            .for_each(|name| self.line(format!("reserved {};", quoted(name.as_bytes()))));
    }

    /// A map or a group declares a message where it stands, so those before it are printed first.
    fn messages_before(&mut self, kind: &Kind, nested: &mut VecDeque<MessageDescriptor>) {
        let count = nested
            .iter()
            .position(|child| kind.as_message() == Some(child));
        nested
            .drain(..count.unwrap_or(0))
            .for_each(|child| self.message(&child));
    }

    fn field(&mut self, field: Field<'_>, nested: &mut VecDeque<MessageDescriptor>) {
        let Field { proto, kind, .. } = &field;
        let declared = kind
            .as_message()
            .filter(|message| message.is_map_entry() || field.is_group);
        let declared = declared.filter(|message| nested.contains(message));
        if declared.is_some() {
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
            Kind::String => format!("default = {}", quoted(default.as_bytes())),
            // The descriptor has the bytes escaped already.
            Kind::Bytes => format!("default = \"{default}\""),
            _ => format!("default = {default}"),
        }));
        let renamed = proto
            .json_name
            .as_ref()
            .filter(|name| **name != json_name(proto.name()) && proto.extendee.is_none());
        options.extend(renamed.map(|name| format!("json_name = {}", quoted(name.as_bytes()))));
        options.extend(options_in(&field.options));
        let (name, tail) = (
            proto.name(),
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
            let declared = symbols.enum_descriptor_proto().value.iter();
            for value in declared.filter_map(|value| symbols.get_value_by_name(value.name())) {
                out.line(format!(
                    "{} = {}{};",
                    value.name(),
                    value.number(),
                    bracketed(&options_in(&value.options()))
                ));
            }
            symbols.reserved_ranges().for_each(|range| {
                out.line(format!("reserved {} to {};", range.start(), range.end()))
            });
            symbols
                .reserved_names()
                .for_each(|name| out.line(format!("reserved {};", quoted(name.as_bytes()))));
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
fn options_in(options: &DynamicMessage) -> Vec<String> {
    let mut all = assignments(options, ["(", ")"], " = ");
    all.retain(|option| !option.starts_with("uninterpreted_option ="));
    all
}

/// The library's text format would print maps in a random order.
fn assignments(message: &DynamicMessage, [open, close]: [&str; 2], sign: &str) -> Vec<String> {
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
            literals(&kind, value)
                .into_iter()
                .map(|text| format!("{name}{sign}{text}")),
        );
    }
    all
}

fn literals(kind: &Kind, value: &Value) -> Vec<String> {
    vec![match value {
        Value::List(items) => return items.iter().flat_map(|item| literals(kind, item)).collect(),
        Value::Map(entries) => {
            let inner = kind
                .as_message()
                .map_or(Kind::String, |entry| entry.map_entry_value_field().kind());
            let entries = entries.iter().map(|(key, value)| {
                format!(
                    "{{ key: {} value: {} }}",
                    literals(kind, &key.clone().into()).concat(),
                    literals(&inner, value).concat()
                )
            });
            return BTreeSet::from_iter(entries).into_iter().collect();
        }
        Value::Message(message) => {
            format!("{{ {} }}", assignments(message, ["[", "]"], ": ").join(" "))
        }
        Value::EnumNumber(number) => match kind
            .as_enum()
            .and_then(|symbols| symbols.get_value(*number))
        {
            Some(symbol) => symbol.name().to_owned(),
            None => number.to_string(),
        },
        Value::String(text) => quoted(text.as_bytes()),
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

fn quoted(bytes: &[u8]) -> String {
    let escaped = bytes.iter().map(|byte| match byte {
        b'"' | b'\\' => format!("\\{}", char::from(*byte)),
        b' '..=b'~' => char::from(*byte).to_string(),
        _ => format!("\\{byte:03o}"),
    });
    format!("\"{}\"", String::from_iter(escaped))
}

/// A field's default JSON name.
fn json_name(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |mut all, word| {
        let mut letters = word.chars();
        all.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        all + letters.as_str()
    })
}
