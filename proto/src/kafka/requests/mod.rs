//! The supported requests, and a check of their counts and lengths.
//!
//! `kafka-protocol` bounds an array's claimed count only by the bytes that remain, so a request could allocate about 100 times its
//! size. [`check`] walks a request first and allocates nothing. A request that passes has every element that it claims, and is
//! safe to decode.

mod access;
mod cluster;
mod groups;
mod log;
mod topics;
mod transactions;

use super::wire::Reader;
use Field::{Blob, Fixed, In, List, Nullable, Since, Str, Struct, Structs, Tag};
use kafka_protocol::messages::ApiKey;
use std::ops::RangeInclusive;

/// The limit on array elements and tagged fields in one request. Each costs about 100 bytes when decoded.
pub const MAX_ELEMENTS: usize = 100_000;

/// Why a request can't be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    #[error("API key {key} version {version} is not supported")]
    Unsupported {
        key: i16,
        version: i16,
        correlation_id: i32,
    },
    #[error("the request is truncated, or has a false count or length")]
    Malformed,
    #[error("the request has more than {MAX_ELEMENTS} array elements")]
    TooManyElements,
}

/// A request that is safe to decode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Checked {
    pub key: ApiKey,
    pub version: i16,
    /// Array elements and tagged fields.
    pub elements: usize,
}

/// The versions of a request that [`check`] accepts.
pub fn versions(key: ApiKey) -> Option<RangeInclusive<i16>> {
    apis()
        .find(|api| api.key == key)
        .map(|api| api.versions.clone())
}

/// Checks a request's header and body, without the size prefix. Like Kafka it ignores trailing bytes, which librdkafka sends.
///
/// # Errors
/// The first fault.
pub fn check(request: &[u8]) -> Result<Checked, RequestError> {
    let mut rest = Reader(request);
    let (Some(key), Some(version), Some(correlation_id)) = (rest.i16(), rest.i16(), rest.i32())
    else {
        return Err(RequestError::Malformed);
    };
    let api = apis().find(|api| api.key as i16 == key && api.versions.contains(&version));
    let api = api.ok_or(RequestError::Unsupported {
        key,
        version,
        correlation_id,
    })?;
    let mut walk = Walk {
        rest,
        version,
        flexible: false,
        elements: 0,
        max_elements: MAX_ELEMENTS,
    };
    match walk.request(api) {
        Some(()) => Ok(Checked {
            key: api.key,
            version,
            elements: walk.elements,
        }),
        None if walk.elements > MAX_ELEMENTS => Err(RequestError::TooManyElements),
        None => Err(RequestError::Malformed),
    }
}

/// A request of every supported API and version, with two elements in each array: seeds for tests and fuzzers.
pub fn specimens() -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for api in apis() {
        for version in api.versions.clone() {
            let flexible = api.is_flexible(version);
            let mut out = [api.key as i16, version, 0, 7, -1]
                .map(i16::to_be_bytes)
                .concat();
            out.extend(flexible.then_some(0));
            out.extend(specimen_of(api.fields, version, flexible));
            all.push(out);
        }
    }
    all
}

pub(super) fn specimen_of(fields: &[Field], version: i16, flexible: bool) -> Vec<u8> {
    let (mut out, mut tags) = (Vec::new(), vec![0]);
    for field in fields.iter().filter_map(|field| field.at(version)) {
        let value = field.specimen(version, flexible);
        if let Tag(tag, _) = field {
            tags[0] += 1;
            tags.extend([*tag, value.len() as u8]);
            tags.extend(value);
        } else {
            out.extend(value);
        }
    }
    if flexible {
        out.extend(tags);
    }
    out
}

/// A field's wire type, in just enough detail to skip the field.
pub(super) enum Field {
    Fixed(usize),
    Str,
    Blob,
    List(&'static Field),
    Structs(&'static [Field]),
    Struct(&'static [Field]),
    /// A byte, which is 1 if the field follows and -1 if not.
    Nullable(&'static Field),
    /// A tagged field that the decoder knows. The decoder reads it by its type and ignores the size, so the two must agree.
    Tag(u8, &'static Field),
    /// Present only from the first version to the second.
    In(i16, i16, &'static Field),
    /// Present from this version on.
    Since(i16, &'static Field),
}

pub(super) const I8: Field = Fixed(1);
pub(super) const I16: Field = Fixed(2);
pub(super) const I32: Field = Fixed(4);
pub(super) const I64: Field = Fixed(8);
pub(super) const UUID: Field = Fixed(16);

impl Field {
    /// The field itself, if this version has it.
    fn at(&self, version: i16) -> Option<&Self> {
        match self {
            In(from, to, field) => (*from..=*to).contains(&version).then_some(*field),
            Since(from, field) => (version >= *from).then_some(*field),
            _ => Some(self),
        }
    }

    fn specimen(&self, version: i16, flexible: bool) -> Vec<u8> {
        let element = match self {
            Fixed(len) => return vec![1; *len],
            In(.., field) | Since(_, field) | Tag(_, field) => {
                return field.specimen(version, flexible);
            }
            Nullable(field) => return [vec![1], field.specimen(version, flexible)].concat(),
            Struct(fields) => return specimen_of(fields, version, flexible),
            Str | Blob => vec![b't'],
            List(field) => field.specimen(version, flexible),
            Structs(fields) => specimen_of(fields, version, flexible),
        };
        let two = match self {
            _ if flexible => vec![3],
            Str => vec![0, 2],
            _ => vec![0, 0, 0, 2],
        };
        [two, element.repeat(2)].concat()
    }
}

pub(super) struct Api {
    pub key: ApiKey,
    pub versions: RangeInclusive<i16>,
    pub fields: &'static [Field],
}

impl Api {
    /// Whether this version has varint lengths and tagged fields.
    pub fn is_flexible(&self, version: i16) -> bool {
        self.key.request_header_version(version) >= 2
    }
}

pub(super) const fn api(key: ApiKey, min: i16, max: i16, fields: &'static [Field]) -> Api {
    Api {
        key,
        versions: min..=max,
        fields,
    }
}

/// All supported APIs, from one file for each family. Before raising a version, declare each new tagged field as a [`Tag`].
fn apis() -> impl Iterator<Item = &'static Api> {
    [
        log::APIS,
        cluster::APIS,
        groups::APIS,
        transactions::APIS,
        topics::APIS,
        access::APIS,
    ]
    .into_iter()
    .flatten()
}

pub(super) struct Walk<'a> {
    pub rest: Reader<'a>,
    pub version: i16,
    pub flexible: bool,
    pub elements: usize,
    pub max_elements: usize,
}

impl Walk<'_> {
    fn request(&mut self, api: &Api) -> Option<()> {
        // The client id has a fixed-width length in every header version.
        self.field(&Str)?;
        self.flexible = api.is_flexible(self.version);
        self.tagged_fields(&[])?;
        self.structure(api.fields)
    }

    pub fn structure(&mut self, fields: &[Field]) -> Option<()> {
        fields.iter().try_for_each(|field| self.field(field))?;
        self.tagged_fields(fields)
    }

    fn field(&mut self, field: &Field) -> Option<()> {
        match field {
            Fixed(len) => self.rest.take(*len).map(drop),
            In(..) | Since(..) => field
                .at(self.version)
                .map_or(Some(()), |inner| self.field(inner)),
            Tag(..) => Some(()),
            Struct(inner) => self.structure(inner),
            Nullable(inner) => match self.rest.take(1)? {
                [1] => self.field(inner),
                [0xff] => Some(()),
                _ => None,
            },
            Str | Blob => {
                let len = self.length(field)?;
                self.rest.take(len).map(drop)
            }
            List(inner) => (0..self.length(field)?).try_for_each(|_| self.element()?.field(inner)),
            Structs(inner) => {
                (0..self.length(field)?).try_for_each(|_| self.element()?.structure(inner))
            }
        }
    }

    /// The length or count in front of a field; 0 for null.
    fn length(&mut self, field: &Field) -> Option<usize> {
        let len = match field {
            _ if self.flexible => i64::from(self.rest.unsigned_varint()?) - 1,
            Str => self.rest.i16()?.into(),
            _ => self.rest.i32()?.into(),
        };
        match (len, field) {
            (-1, _) => Some(0),
            // Kafka's bound, so that every version of a response can repeat the string.
            (0x8000.., Str) => None,
            _ => len.try_into().ok(),
        }
    }

    fn element(&mut self) -> Option<&mut Self> {
        self.elements += 1;
        (self.elements <= self.max_elements).then_some(self)
    }

    fn tagged_fields(&mut self, fields: &[Field]) -> Option<()> {
        if !self.flexible {
            return Some(());
        }
        for _ in 0..self.rest.unsigned_varint()? {
            let tag = self.element()?.rest.unsigned_varint()?;
            let len = self.rest.unsigned_varint()? as usize;
            let known = fields
                .iter()
                .find_map(|field| match field.at(self.version)? {
                    Tag(known, inner) if u32::from(*known) == tag => Some(*inner),
                    _ => None,
                });
            let left = self.rest.0.len().checked_sub(len)?;
            self.field(known.unwrap_or(&Fixed(len)))?;
            (self.rest.0.len() == left).then_some(())?;
        }
        Some(())
    }
}
