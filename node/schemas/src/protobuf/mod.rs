//! Protobuf, through `protox` and `prost-reflect`.

mod compatibility;
mod print;
mod well_known;

pub(crate) use compatibility::reads;

use crate::{
    Dependency,
    limits::{self, MAX_NAME_BYTES},
    wire,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage,
    SerializeOptions, Value,
};
use prost_types::{DescriptorProto, FileDescriptorProto};
use protox::{
    Compiler,
    file::{File, FileResolver, GoogleFileResolver},
};
use std::collections::BTreeMap;

/// Limit on nested brackets in a text, and on nested messages in a descriptor.
const MAX_NESTING: usize = 32;
/// Limit on a message's name, with its package and the enclosing messages.
const MAX_FULL_NAME_BYTES: usize = 2 * MAX_NAME_BYTES;
/// Limit on the paths along `import public`, from all files. The library may walk each of them.
const MAX_PUBLIC_PATHS: usize = 1000;
const ROOT_FILE_NAME: &str = "schema-in-registry.proto";

pub(crate) struct Protobuf {
    file: FileDescriptor,
    pub is_binary: bool,
}

impl Protobuf {
    /// Also returns the canonical text.
    pub fn parse(text: &str, dependencies: &[Dependency<'_>]) -> Result<(Self, String), String> {
        let is_binary = descriptor_bytes(text).is_some();
        let mut file = compile(text, dependencies)?;
        let canonical = print::file(&file)?;
        if is_binary {
            // The canonical text gets stored, so it must compile too.
            file = compile(&canonical, dependencies)?;
        }
        Ok((Self { file, is_binary }, canonical))
    }

    pub fn descriptor(&self) -> String {
        let whole = self.file.encode_to_vec();
        // Unlike the generated type, a dynamic message keeps custom options.
        let bare = DynamicMessage::decode(FileDescriptorProto::default().descriptor(), &whole[..])
            .map(|mut file| {
                file.clear_field_by_name("source_code_info");
                file.encode_to_vec()
            });
        STANDARD.encode(bare.unwrap_or(whole))
    }

    /// Java counts nested messages without the entries of maps, and other clients with them.
    fn message_at(&self, indexes: &[usize]) -> Option<MessageDescriptor> {
        let (first, nested) = indexes.split_first()?;
        let find = |counts_entries: bool| {
            let found =
                nested
                    .iter()
                    .try_fold(self.file.messages().nth(*first)?, |parent, index| {
                        parent
                            .child_messages()
                            .filter(|child| counts_entries || !child.is_map_entry())
                            .nth(*index)
                    });
            found.filter(|message| !message.is_map_entry())
        };
        find(true).or_else(|| find(false))
    }

    pub fn decode(&self, indexes: &[usize], body: &[u8]) -> Result<String, String> {
        let descriptor = self
            .message_at(indexes)
            .ok_or_else(|| format!("the schema has no message at the indexes {indexes:?}"))?;
        let message =
            DynamicMessage::decode(descriptor, body).map_err(|error| error.to_string())?;
        let options = SerializeOptions::new()
            .use_proto_field_name(true)
            .skip_default_fields(false);
        limits::to_json(|out| message.serialize_with_options(out, &options))
    }

    pub fn encode(
        &self,
        name: Option<&str>,
        json: &serde_json::Value,
        record: &mut Vec<u8>,
    ) -> Result<(), String> {
        let mut all = messages_of(&self.file).into_iter();
        let is_wanted = |one: &MessageDescriptor| {
            name.is_none_or(|name| name == one.full_name() || name == one.name())
        };
        let descriptor = all
            .find(is_wanted)
            .ok_or_else(|| format!("the schema has no message {}", name.unwrap_or("at all")))?;
        // A path has a field number before each index.
        let indexes = Vec::from_iter(
            descriptor
                .path()
                .iter()
                .skip(1)
                .step_by(2)
                .map(|index| *index as usize),
        );
        let message =
            DynamicMessage::deserialize(descriptor, json).map_err(|error| error.to_string())?;
        check_required(&message)?;
        wire::put_indexes(&indexes, record);
        record.extend(message.encode_to_vec());
        Ok(())
    }
}

/// A file's messages, outer ones first and without the entries of maps.
fn messages_of(file: &FileDescriptor) -> Vec<MessageDescriptor> {
    let (mut all, mut at) = (Vec::from_iter(file.messages()), 0);
    while let Some(parent) = all.get(at).cloned() {
        all.extend(
            parent
                .child_messages()
                .filter(|child| !child.is_map_entry()),
        );
        at += 1;
    }
    all
}

fn check_required(message: &DynamicMessage) -> Result<(), String> {
    if let Some(field) = message
        .descriptor()
        .fields()
        .find(|field| field.is_required() && !message.has_field(field))
    {
        return Err(format!(
            "the required field {} is missing",
            field.full_name()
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

/// A `.proto` file has a space or a semicolon, so it is never base64.
fn descriptor_bytes(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text.trim()).ok()
}

struct Files(BTreeMap<String, File>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        // The library has the descriptors of options built in, and takes no other.
        match GoogleFileResolver::new().open_file(name) {
            Ok(file) => Ok(file),
            Err(missing) => match (self.0.get(name), well_known::source(name)) {
                (Some(file), _) => Ok(file.clone()),
                (None, Some(source)) => File::from_source(name, &source),
                (None, None) => Err(missing),
            },
        }
    }
}

fn compile(text: &str, dependencies: &[Dependency<'_>]) -> Result<FileDescriptor, String> {
    let mut files = BTreeMap::new();
    for one in dependencies.iter().chain([&Dependency {
        name: ROOT_FILE_NAME,
        text,
    }]) {
        files.insert(one.name.to_owned(), read(one.name, one.text)?);
    }
    check_public_imports(&files)?;
    let mut compiler = Compiler::with_file_resolver(Files(files));
    compiler
        .open_file(ROOT_FILE_NAME)
        .map_err(|error| problem(&error))?;
    let pool: DescriptorPool = compiler.descriptor_pool();
    pool.get_file_by_name(ROOT_FILE_NAME)
        .ok_or_else(|| "it defines no file".to_owned())
}

fn check_public_imports(files: &BTreeMap<String, File>) -> Result<(), String> {
    let (mut open, mut paths) = (Vec::from_iter(files.values()), 0);
    while let Some(file) = open.pop().map(File::file_descriptor_proto) {
        paths += file.public_dependency.len();
        if paths > MAX_PUBLIC_PATHS {
            return Err(format!(
                "its public imports form a cycle, or more than {MAX_PUBLIC_PATHS} paths"
            ));
        }
        let imported = |at: &i32| files.get(file.dependency.get(usize::try_from(*at).ok()?)?);
        open.extend(file.public_dependency.iter().filter_map(imported));
    }
    Ok(())
}

/// Only the debug form has the line and column.
fn problem(error: &protox::Error) -> String {
    let text = format!("{error:?}").replace(&format!("{ROOT_FILE_NAME}:"), "line ");
    match error.is_file_not_found() {
        true => format!("{text}; name it in the references"),
        false => text,
    }
}

fn read(name: &str, text: &str) -> Result<File, String> {
    let file = match descriptor_bytes(text) {
        Some(mut bytes) => {
            // The last value of a field counts. Decoding and encoding it would lose custom options.
            FileDescriptorProto {
                name: Some(name.to_owned()),
                ..Default::default()
            }
            .encode(&mut bytes)
            .map_err(|error| error.to_string())?;
            File::decode_file_descriptor_proto(&bytes[..])
                .map_err(|error| format!("it is neither a .proto file nor a descriptor: {error}"))?
        }
        None => {
            check_nesting(text)?;
            File::from_source(name, text).map_err(|error| problem(&error))?
        }
    };
    let proto = file.file_descriptor_proto();
    if !["", "proto2", "proto3"].contains(&proto.syntax()) {
        return Err(format!(
            "the syntax {:?} is not supported; use proto2 or proto3",
            proto.syntax()
        ));
    }
    let outer = proto
        .enum_type
        .iter()
        .map(|one| one.name())
        .chain(proto.service.iter().map(|one| one.name()));
    check_scope(
        proto.package().len() + outer.map(str::len).max().unwrap_or(0),
        &[],
        0,
    )?;
    check_scope(proto.package().len(), &proto.message_type, 0)?;
    Ok(file)
}

fn check_scope(
    name_bytes: usize,
    messages: &[DescriptorProto],
    depth: usize,
) -> Result<(), String> {
    if name_bytes > MAX_FULL_NAME_BYTES {
        return Err(format!(
            "a full name has {name_bytes} bytes; the limit is {MAX_FULL_NAME_BYTES}"
        ));
    }
    if depth > MAX_NESTING {
        return Err(too_deep());
    }
    messages.iter().try_for_each(|message| {
        check_scope(
            name_bytes + 1 + message.name().len(),
            &message.nested_type,
            depth + 1,
        )
    })
}

fn too_deep() -> String {
    format!("it nests deeper than {MAX_NESTING} levels")
}

/// The parsers of options recurse without a limit, on brackets and on the parts of a name.
fn check_nesting(text: &str) -> Result<(), String> {
    let (mut rest, mut depth, mut dots) = (text, 0_usize, 0);
    while let Some(next) = rest.chars().next() {
        rest = &rest[next.len_utf8()..];
        match next {
            '/' if rest.starts_with('/') => {
                rest = rest.split_once('\n').map_or("", |(_, after)| after)
            }
            '#' => rest = rest.split_once('\n').map_or("", |(_, after)| after),
            '/' if rest.starts_with('*') => {
                rest = rest[1..].split_once("*/").map_or("", |(_, after)| after)
            }
            '"' | '\'' => {
                let mut is_escaped = false;
                let ends = |one: char| {
                    let ends = one == '\n' || (one == next && !is_escaped);
                    is_escaped = one == '\\' && !is_escaped;
                    ends
                };
                rest = rest.find(ends).map_or("", |end| &rest[end + 1..]);
            }
            '{' | '[' | '<' => depth += 1,
            '}' | ']' | '>' => depth = depth.saturating_sub(1),
            '.' => dots += 1,
            '=' | ';' | ',' | ':' => dots = 0,
            _ => {}
        }
        if depth.max(dots) > MAX_NESTING {
            return Err(too_deep());
        }
    }
    Ok(())
}
