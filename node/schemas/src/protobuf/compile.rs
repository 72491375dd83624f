//! Texts and descriptors become a pool of descriptors.
//!
//! The library gets no source locations: it would search them all for each error and each option.

use super::{
    Protobuf, bounds, clashes, numbering,
    options::{self, META_FILE, META_KEY},
    records, shadowed, tree, well_known,
};
use crate::Dependency;
use base64::{Engine, engine::general_purpose::STANDARD};
use prost::Message;
use prost_reflect::{DescriptorError, DescriptorPool, Kind, MessageDescriptor, Value};
use prost_types::{FileDescriptorProto, SourceCodeInfo};
use protox::file::{File, FileResolver, GoogleFileResolver};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::OnceLock,
};

const ROOT_FILE_NAME: &str = "schema-in-registry.proto";
/// The number of the field `dependency`, in a source location's path.
const IMPORTS: i32 = 3;

/// What a compiled file does not show of its input.
#[derive(Default)]
pub(super) struct Notes {
    /// The name that the sender gave the file, if it came as a descriptor.
    pub descriptor_name: Option<String>,
    /// The compiled file's last import was added here.
    pub lacks_meta_import: bool,
    pub undefined_options: Vec<String>,
}

struct Input {
    proto: FileDescriptorProto,
    /// A descriptor's bytes, which unlike `proto` have its custom options.
    encoded: Option<Vec<u8>>,
    locations: SourceCodeInfo,
    notes: Notes,
}

#[derive(Default)]
struct Compiler<'a> {
    inputs: BTreeMap<&'a str, Box<Input>>,
    pool: DescriptorPool,
    /// One of these that is not in the pool yet is waiting for its imports.
    started: BTreeSet<String>,
    /// The unqualified names of the extensions so far.
    extensions: BTreeSet<String>,
    implicit: BTreeSet<String>,
    has_clashes: bool,
}

pub(super) fn compile(text: &str, dependencies: &[Dependency<'_>]) -> Result<Protobuf, String> {
    let mut compiler = Compiler::default();
    for one in dependencies {
        compiler
            .inputs
            .insert(one.name, Input::read(one.name, one.text)?);
    }
    let root = Input::read(ROOT_FILE_NAME, text)?;
    let all = compiler.inputs.values().chain([&root]);
    let files = BTreeMap::from_iter(all.map(|one| (one.proto.name(), &one.proto)));
    bounds::check_public_imports(&files)?;
    bounds::check_pairs(&files)?;
    let notes = compiler.add(root)?;
    let pool = compiler.pool;
    Ok(Protobuf {
        file: pool
            .get_file_by_name(ROOT_FILE_NAME)
            .ok_or("it defines no file")?,
        notes,
        implicit: compiler.implicit,
        decoding_pool: (compiler.has_clashes
            || pool.get_file_by_name(records::WRAPPERS_FILE).is_some())
        .then(|| records::decoding_pool(&pool))
        .transpose()?,
        negative_zero_pool: OnceLock::new(),
    })
}

/// The library panics on a malformed entry, which a text can spell out.
fn check_map_entry(entry: MessageDescriptor) -> Result<(), String> {
    let [key, value] = [1, 2].map(|number| {
        entry
            .get_field(number)
            .filter(|field| !field.is_list() && !field.is_map())
    });
    let is_key = |kind| {
        !matches!(
            kind,
            Kind::Float | Kind::Double | Kind::Bytes | Kind::Enum(_) | Kind::Message(_)
        )
    };
    match key.is_some_and(|key| is_key(key.kind())) && value.is_some() && entry.fields().len() == 2
    {
        true => Ok(()),
        false => Err(format!(
            "the map entry {} must have just an integer, bool or string as field 1, and a value as field 2",
            entry.full_name()
        )),
    }
}

impl Compiler<'_> {
    fn add(&mut self, mut input: Box<Input>) -> Result<Notes, String> {
        self.started.insert(input.proto.name().to_owned());
        let mut imported = BTreeSet::new();
        for (at, name) in (0..).zip(&input.proto.dependency) {
            let refuse =
                |why: &str| input.problem(&[IMPORTS, at], &format!("the import {name:?} {why}"));
            if !imported.insert(name) {
                return Err(refuse("is repeated"));
            }
            if self.pool.get_file_by_name(name).is_some() {
                continue;
            }
            if self.started.contains(name) {
                return Err(refuse("forms a cycle"));
            }
            let import = self
                .open(name)?
                .ok_or_else(|| refuse("is not found; name it in the references"))?;
            self.add(import)?;
        }
        self.supply_meta_import(&mut input)?;
        self.link(&mut input)?;
        // The options of a later file can use these entries.
        tree::messages(&input.proto)
            .filter_map(|(name, _)| self.pool.get_message_by_name(&name))
            .filter(MessageDescriptor::is_map_entry)
            .try_for_each(check_map_entry)?;
        Ok(input.notes)
    }

    fn open(&mut self, name: &str) -> Result<Option<Box<Input>>, String> {
        // The library has the descriptors of options built in, and takes no other.
        if let Ok(file) = GoogleFileResolver::new().open_file(name) {
            return Ok(Some(Input::new(file.into())));
        }
        let well_known = || well_known::source(name).map(|text| Input::read(name, &text));
        self.inputs
            .remove(name)
            .map(Ok)
            .or_else(well_known)
            .transpose()
    }

    fn supply_meta_import(&mut self, input: &mut Input) -> Result<(), String> {
        let uses_meta = match &input.encoded {
            Some(bytes) => bytes.windows(2).any(|pair| pair == META_KEY),
            None => options::uses_meta(&mut input.proto),
        };
        if !uses_meta
            || input.proto.package() == "confluent"
            || input.proto.dependency.iter().any(|name| name == META_FILE)
        {
            return Ok(());
        }
        // A copy of the file may have been imported under another name.
        if !self.started.contains(META_FILE)
            && self.pool.get_message_by_name("confluent.Meta").is_none()
            && let Some(meta) = self.open(META_FILE)?
        {
            self.add(meta)?;
        }
        if self.pool.get_file_by_name(META_FILE).is_some() {
            input.proto.dependency.push(META_FILE.to_owned());
            input.notes.lacks_meta_import = true;
        }
        Ok(())
    }

    /// Adds a file whose imports are in the pool.
    fn link(&mut self, input: &mut Input) -> Result<(), String> {
        let nested = tree::messages(&input.proto).flat_map(|(_, message)| &message.extension);
        self.extensions.extend(
            nested
                .chain(&input.proto.extension)
                .map(|one| one.name().to_owned()),
        );
        if input.encoded.is_none() {
            shadowed::qualify(&mut input.proto, &self.pool);
            input.notes.undefined_options =
                options::take_undefined(&mut input.proto, &self.extensions);
            self.implicit
                .extend(numbering::maps_and_groups(&input.proto));
        }
        let renames = clashes::find(&input.proto);
        self.has_clashes |= !renames.is_empty();
        let added = if input.encoded.is_none() && renames.is_empty() {
            self.pool.add_file_descriptor_proto(input.proto.clone())
        } else {
            let bytes = input
                .encoded
                .take()
                .unwrap_or_else(|| input.proto.encode_to_vec());
            let mut file = tree::decode(&bytes)?;
            let imports = input.proto.dependency.iter().cloned().map(Value::String);
            file.set_field_by_name("dependency", Value::List(imports.collect()));
            file.set_field_by_name("name", Value::String(input.proto.name().into()));
            file.clear_field_by_name("source_code_info");
            clashes::rename(&mut file, &renames);
            self.pool
                .decode_file_descriptor_proto(&file.encode_to_vec()[..])
        };
        added.map_err(|error: DescriptorError| {
            input.problem(error.path().unwrap_or_default(), &error.to_string())
        })
    }
}

impl Input {
    /// Boxed, since a chain of imports has one on the stack for each file.
    fn new(mut proto: FileDescriptorProto) -> Box<Self> {
        Box::new(Self {
            locations: proto.source_code_info.take().unwrap_or_default(),
            proto,
            encoded: None,
            notes: Notes::default(),
        })
    }

    fn read(name: &str, text: &str) -> Result<Box<Self>, String> {
        // A `.proto` file has a space or a semicolon, so it is never base64.
        let input = match STANDARD.decode(text.trim()) {
            Ok(bytes) => {
                let proto = FileDescriptorProto::decode(&bytes[..]).map_err(|error| {
                    format!("it is neither a .proto file nor a descriptor: {error}")
                })?;
                let mut input = Self::new(proto);
                input.notes.descriptor_name = Some(
                    input
                        .proto
                        .name
                        .replace(name.to_owned())
                        .unwrap_or_default(),
                );
                input.encoded = Some(bytes);
                input
            }
            Err(_) => {
                bounds::check_nesting(text)?;
                // Only the debug form has the line and column.
                let file = File::from_source(name, text)
                    .map_err(|error| without_root_name(&format!("{error:?}")))?;
                Self::new(file.into())
            }
        };
        bounds::check_file(&input.proto).map(|()| input)
    }

    fn problem(&self, path: &[i32], what: &str) -> String {
        let location = self.locations.location.iter().find(|one| one.path == path);
        match (location.map(|one| &one.span[..]), self.proto.name()) {
            (Some([line, column, ..]), name) => without_root_name(&format!(
                "{name}:{}:{}: {what}",
                line.saturating_add(1),
                column.saturating_add(1)
            )),
            (_, ROOT_FILE_NAME) => what.to_owned(),
            (_, name) => format!("{name}: {what}"),
        }
    }
}

fn without_root_name(problem: &str) -> String {
    problem.replace(&format!("{ROOT_FILE_NAME}:"), "line ")
}
