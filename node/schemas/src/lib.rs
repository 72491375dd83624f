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
pub use wire::{Framed, KEY_HEADER, Numbering, Tag, VALUE_HEADER};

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
    is_blank: bool,
}

enum Parsed {
    Avro(avro::Avro),
    Protobuf(protobuf::Protobuf),
    Json(json::JsonSchema),
}

fn invalid(problem: String) -> Error {
    Invalid(limits::shortened(problem))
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
        let (parsed, canonical) = parsed.map_err(invalid)?;
        Ok(Self {
            parsed,
            canonical,
            is_blank: text.trim().is_empty(),
        })
    }

    /// The checks that only a new schema must pass. Other registries hold schemas that fail them, and their records can be read.
    pub fn check_new(&self) -> Result<(), Error> {
        match &self.parsed {
            Parsed::Avro(avro) => avro.check_new().map_err(invalid),
            _ if self.is_blank => Err(invalid("it is empty".to_owned())),
            Parsed::Protobuf(_) | Parsed::Json(_) => Ok(()),
        }
    }

    /// The canonical text, equal for schemas that differ only in layout. It is for hashing, and need not parse.
    pub fn canonical(&self) -> &str {
        &self.canonical
    }

    /// The canonical text without Protobuf's indexes, if it has them. Earlier releases hashed that.
    pub fn unnumbered(&self) -> Result<Option<String>, Error> {
        self.if_protobuf(|file| {
            file.has_several_numberings()
                .then(|| file.unnumbered())
                .transpose()
        })
    }

    /// A text that is also equal for a schema and what Java's clients print for it. Avro's includes the referenced types.
    pub fn reprinted(&self) -> Result<String, Error> {
        match &self.parsed {
            Parsed::Avro(avro) => avro.resolved().map(json::with_plain_integers),
            Parsed::Protobuf(file) => file.reprinted(),
            Parsed::Json(_) => serde_json::from_str(&self.canonical)
                .map(json::with_plain_integers)
                .map_err(|error| error.to_string()),
        }
        .map_err(invalid)
    }

    /// A text that is also equal for Protobuf schemas that differ in the order of their fields.
    pub fn normalized(&self) -> Result<Option<String>, Error> {
        self.if_protobuf(|file| file.normalized().map(Some))
    }

    /// The text to store and serve in place of a Protobuf descriptor. It has the descriptor's message indexes.
    pub fn as_text(&self) -> Result<Option<String>, Error> {
        self.if_protobuf(protobuf::Protobuf::as_text)
    }

    /// The text to store and serve in place of the given one, for a client that normalizes. It has that client's message indexes.
    pub fn as_normalized_text(&self) -> Result<Option<String>, Error> {
        self.if_protobuf(protobuf::Protobuf::as_normalized_text)
    }

    /// A Protobuf schema's file descriptor in base64.
    pub fn descriptor(&self) -> Result<Option<String>, Error> {
        self.if_protobuf(|file| file.descriptor().map(Some))
    }

    fn if_protobuf(
        &self,
        text: impl Fn(&protobuf::Protobuf) -> Result<Option<String>, String>,
    ) -> Result<Option<String>, Error> {
        match &self.parsed {
            Parsed::Protobuf(file) if !self.is_blank => text(file).map_err(invalid),
            _ => Ok(None),
        }
    }

    /// An Avro schema with its references inlined.
    pub fn resolved(&self) -> Result<Option<String>, Error> {
        match &self.parsed {
            Parsed::Avro(avro) => Ok(Some(avro.resolved().map_err(invalid)?.to_string())),
            _ => Ok(None),
        }
    }

    /// Whether the index of some Protobuf message depends on the [`Numbering`].
    pub fn has_several_numberings(&self) -> bool {
        matches!(&self.parsed, Parsed::Protobuf(file) if file.has_several_numberings())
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

    /// What follows the schema's id, and Protobuf's message indexes.
    pub fn body_of<'a>(&self, record: Framed<'a>) -> Option<&'a [u8]> {
        match self.parsed {
            Parsed::Protobuf(_) => record.indexed().ok().map(|(_, body)| body),
            Parsed::Avro(_) | Parsed::Json(_) => Some(record.body()),
        }
    }

    /// A record as JSON on one line.
    pub fn decode(&self, record: Framed<'_>) -> Result<String, Error> {
        limits::check_record(record.len())?;
        let decoded = match &self.parsed {
            Parsed::Avro(avro) => avro.decode(record.body()),
            Parsed::Protobuf(file) => record
                .indexed()
                .and_then(|(indexes, body)| file.decode(record.numbering, &indexes, body)),
            Parsed::Json(_) => json::compact(record.body()),
        };
        decoded.map_err(|problem| Record(limits::shortened(problem)))
    }

    /// Encodes JSON as a record that begins with the schema's id. A text that does not begin as an object or array is also tried as a
    /// string. `message` names Protobuf's message type; the default is the first.
    pub fn encode(&self, id: u32, message: Option<&str>, text: &str) -> Result<Vec<u8>, Error> {
        limits::check_record(text.len())?;
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let encode = |text: &str| {
            let value =
                serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?;
            let mut record = wire::prefix(id);
            match &self.parsed {
                Parsed::Avro(avro) => avro.encode(&value, &mut record)?,
                Parsed::Protobuf(file) => file.encode(message, value, &mut record)?,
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
