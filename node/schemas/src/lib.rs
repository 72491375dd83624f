//! Avro, Protobuf and JSON Schema: parsing, compatibility checks, and records to and from JSON.
//!
//! Schemas and records come from clients. Every function bounds its depth, steps and output, and none opens a file or URL. They
//! can take a second, so a server calls them on a blocking thread.
//!
//! This crate is a part of the node and has no stable API. It must not know where schemas are stored.

mod avro;
mod json;
mod limits;
mod mismatch;
mod protobuf;
mod wire;

pub use limits::{Budget, MAX_CLOSURE_BYTES, MAX_RECORD_BYTES, MAX_REFERENCES, MAX_SCHEMA_BYTES};
pub use mismatch::Mismatch;
pub use wire::{Framed, KEY_HEADER, Tag, VALUE_HEADER};

pub use limits::Error;
use limits::Error::{Record, Schema as Invalid};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Avro,
    Protobuf,
    Json,
}

/// A schema that another one refers to, under the name that it uses.
#[derive(Debug, Clone, Copy)]
pub struct Dependency<'a> {
    pub name: &'a str,
    pub text: &'a str,
}

/// A parsed schema with its dependencies.
pub struct Schema {
    parsed: Parsed,
    canonical: String,
}

enum Parsed {
    Avro(avro::Avro),
    Protobuf(protobuf::Protobuf),
    Json(json::JsonSchema),
}

impl Schema {
    /// `dependencies` include the indirect ones, each before those that refer to it. Protobuf's text may be a file descriptor in
    /// base64.
    pub fn parse(
        format: Format,
        text: &str,
        dependencies: &[Dependency<'_>],
    ) -> Result<Self, Error> {
        limits::check_sizes(text, dependencies.iter().map(|one| one.text.len()))?;
        let parsed = match format {
            Format::Avro => {
                avro::Avro::parse(text, dependencies).map(|(one, text)| (Parsed::Avro(one), text))
            }
            Format::Protobuf => protobuf::Protobuf::parse(text, dependencies)
                .map(|(one, text)| (Parsed::Protobuf(one), text)),
            Format::Json => json::JsonSchema::parse(text, dependencies)
                .map(|(one, text)| (Parsed::Json(one), text)),
        };
        let (parsed, canonical) = parsed.map_err(|problem| Invalid(limits::shortened(problem)))?;
        Ok(Self { parsed, canonical })
    }

    /// The checks that only a new schema must pass. Other registries hold schemas that fail them, and their records can be read.
    pub fn check_new(&self) -> Result<(), Error> {
        match &self.parsed {
            Parsed::Avro(avro) => avro
                .check_defaults()
                .map_err(|problem| Invalid(limits::shortened(problem))),
            Parsed::Protobuf(_) | Parsed::Json(_) => Ok(()),
        }
    }

    /// The canonical text, equal for schemas that differ only in layout. For Protobuf it is a `.proto` file without comments.
    pub fn canonical(&self) -> &str {
        &self.canonical
    }

    /// Whether the schema was given as a Protobuf descriptor, so that people need [`Schema::canonical`] to read it.
    pub fn is_binary(&self) -> bool {
        matches!(&self.parsed, Parsed::Protobuf(file) if file.is_binary)
    }

    /// A Protobuf schema's file descriptor in base64.
    pub fn descriptor(&self) -> Option<String> {
        match &self.parsed {
            Parsed::Protobuf(file) => Some(file.descriptor()),
            _ => None,
        }
    }

    /// Whether a consumer with this schema can read every record of `writer`. A check that uses up the budget fails.
    pub fn reads(&self, writer: &Self, budget: &mut Budget) -> Result<(), Mismatch> {
        match (&self.parsed, &writer.parsed) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => avro::reads(reader, writer, budget),
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => {
                protobuf::reads(reader, writer, budget)
            }
            (Parsed::Json(reader), Parsed::Json(writer)) => json::reads(reader, writer, budget),
            _ => Err(Mismatch::new(
                "SCHEMA_TYPE_CHANGED",
                "the schemas have different formats",
            )),
        }
    }

    /// A record as JSON on one line.
    pub fn decode(&self, record: Framed<'_>) -> Result<String, Error> {
        limits::check_record(record.len())?;
        let decoded = match &self.parsed {
            Parsed::Avro(avro) => avro.decode(record.body()),
            Parsed::Protobuf(file) => record
                .indexed()
                .and_then(|(indexes, body)| file.decode(&indexes, body)),
            Parsed::Json(_) => json::compact(record.body()),
        };
        decoded.map_err(|problem| Record(limits::shortened(problem)))
    }

    /// Encodes JSON as a record that begins with the schema's id. A text that does not begin as an object or array is also tried as a
    /// string. `message` names Protobuf's message type; the default is the first.
    pub fn encode(&self, id: u32, message: Option<&str>, text: &str) -> Result<Vec<u8>, Error> {
        limits::check_record(text.len())?;
        let encode = |text: &str| {
            let value =
                serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?;
            let mut record = wire::prefix(id);
            match &self.parsed {
                Parsed::Avro(avro) => avro.encode(&value, &mut record)?,
                Parsed::Protobuf(file) => file.encode(message, &value, &mut record)?,
                Parsed::Json(schema) => {
                    schema
                        .validate(&value)
                        .map_err(|mismatch| mismatch.to_string())?;
                    record.extend(text.trim().bytes());
                }
            }
            Ok(record)
        };
        let is_word = !text.trim_start().starts_with(['{', '[']);
        let as_string = |problem: String| {
            let quoted = is_word.then(|| serde_json::Value::from(text).to_string());
            quoted
                .and_then(|quoted| encode(&quoted).ok())
                .ok_or(problem)
        };
        encode(text)
            .or_else(as_string)
            .map_err(|problem| Record(limits::shortened(problem)))
    }
}
