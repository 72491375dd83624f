//! Turns records into JSON and back, for the console and the command line. Each fetches schemas in its own way, with its
//! user's rights.

mod api;
mod outside;

pub use api::{SchemaBody, references_json};
pub use outside::OutsideRegistry;

use crate::{
    failure::{Failure, Reason},
    schemas::{Refusal, format_name, format_of, has_ambiguous_indexes},
};
use imprint_client::Record;
use imprint_proto::v1;
use imprint_schemas::{Dependency, Framed, KEY_HEADER, Schema, Tag, VALUE_HEADER};
use std::{collections::BTreeMap, sync::Arc};
use uuid::Uuid;

const MAX_CACHED_SCHEMAS: usize = 100;
const MAX_CACHED_BYTES: usize = 16 << 20;

/// The key or the value of a record.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Part {
    Key,
    Value,
}

impl Part {
    pub const BOTH: [Self; 2] = [Self::Key, Self::Value];

    pub fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    /// The header that may name this part's schema.
    pub fn header(self) -> &'static str {
        match self {
            Self::Key => KEY_HEADER,
            Self::Value => VALUE_HEADER,
        }
    }

    /// This part's bytes and its schema header; `None` if the part is null.
    pub fn bytes_in<'a>(self, record: &Record<'a>) -> Option<(&'a [u8], Option<&'a [u8]>)> {
        let data = match self {
            Self::Key => record.key()?,
            Self::Value => (!record.is_tombstone()).then(|| record.payload())?,
        };
        Some((data, record.header(self.header())))
    }

    /// `None` if this part names no schema.
    pub fn framed_in<'a>(self, record: &Record<'a>) -> Option<Framed<'a>> {
        self.bytes_in(record)
            .and_then(|(data, header)| Framed::of(data, header))
    }
}

/// The request for a tag's schema and its dependencies.
pub fn request_for(tag: Tag) -> v1::GetSchemaRequest {
    let (id, guid) = match tag {
        Tag::Id(id) => (id, String::new()),
        Tag::Guid(guid) => (0, Uuid::from_bytes(guid).to_string()),
    };
    v1::GetSchemaRequest {
        id,
        guid,
        dependencies: true,
        ..Default::default()
    }
}

/// The request for a subject's latest schema and its dependencies.
pub fn request_for_latest(subject: &str) -> v1::GetSchemaRequest {
    v1::GetSchemaRequest {
        subject: subject.to_owned(),
        dependencies: true,
        ..Default::default()
    }
}

/// A parsed schema with its id.
pub struct Codec {
    pub id: u32,
    pub format: &'static str,
    /// See [`has_ambiguous_indexes`].
    pub is_ambiguous: bool,
    schema: Schema,
    /// The size of the schema's text and its dependencies.
    bytes: usize,
}

impl Codec {
    /// Blocks for up to about a second.
    pub fn parse(response: &v1::GetSchemaResponse) -> Result<Self, Failure> {
        let given = response
            .schema
            .as_ref()
            .ok_or_else(|| Failure::internal("the registry sent no schema"))?;
        let dependencies = Vec::from_iter(response.dependencies.iter().map(|one| Dependency {
            name: &one.name,
            text: &one.text,
        }));
        let format = format_of(&given.format)?;
        let schema = Schema::parse(format, &given.text, &dependencies).map_err(Refusal::from)?;
        Ok(Self {
            id: given.id,
            format: format_name(format),
            is_ambiguous: has_ambiguous_indexes(given, &schema)?,
            schema,
            bytes: given.text.len() + dependencies.iter().map(|one| one.text.len()).sum::<usize>(),
        })
    }

    /// What a record has of `encoded` if a header names its schema.
    pub fn body_of<'a>(&self, encoded: &'a [u8]) -> Option<&'a [u8]> {
        self.schema.body_of(Framed::of(encoded, None)?)
    }

    /// `message` names Protobuf's message type.
    pub fn encode(
        &self,
        part: Part,
        message: Option<&str>,
        json: &[u8],
    ) -> Result<Vec<u8>, Failure> {
        let text = std::str::from_utf8(json).map_err(|error| error.to_string());
        let encoded = text.and_then(|text| {
            self.schema
                .encode(self.id, message, text)
                .map_err(|error| error.to_string())
        });
        encoded.map_err(|why| {
            Failure::new(
                Reason::InvalidArgument,
                format!("the {} does not fit schema {}: {why}", part.name(), self.id),
            )
        })
    }
}

pub struct Decoded {
    /// JSON on one line.
    pub json: String,
    pub codec: Arc<Codec>,
}

/// The decoded key and value. A part is `None` if it names no schema, and an error if it can't be decoded.
pub type Parts = [Option<Result<Decoded, String>>; 2];

/// The schemas that one reader has fetched, and the errors of the fetches that failed.
#[derive(Default, Clone)]
pub struct CodecCache {
    by_tag: BTreeMap<Tag, Result<Arc<Codec>, String>>,
    bytes: usize,
}

impl CodecCache {
    pub fn has(&self, tag: Tag) -> bool {
        self.by_tag.contains_key(&tag)
    }

    pub fn is_full(&self) -> bool {
        self.by_tag.len() >= MAX_CACHED_SCHEMAS || self.bytes >= MAX_CACHED_BYTES
    }

    pub fn forget_failures(&mut self) {
        self.by_tag.retain(|_, codec| codec.is_ok());
    }

    pub fn insert(&mut self, tag: Tag, codec: Result<Codec, String>) {
        self.bytes += codec.as_ref().map_or(0, |codec| codec.bytes);
        self.by_tag.insert(tag, codec.map(Arc::new));
    }

    /// The error is for the user.
    pub fn decode(&self, framed: Framed<'_>) -> Result<Decoded, String> {
        let too_many = || {
            Err(format!(
                "these records name more than {MAX_CACHED_SCHEMAS} schemas, or more than {MAX_CACHED_BYTES} bytes of them"
            ))
        };
        let codec = self
            .by_tag
            .get(&framed.tag)
            .cloned()
            .unwrap_or_else(too_many)?;
        let json = codec
            .schema
            .decode(framed)
            .map_err(|why| format!("it does not fit schema {}: {why}", codec.id))?;
        Ok(Decoded { json, codec })
    }
}
