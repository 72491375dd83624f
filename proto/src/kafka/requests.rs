//! The supported requests, and a check of their counts and lengths.
//!
//! `kafka-protocol` allocates an array by its claimed count, so a tiny request could abort the process. [`check`] walks a request
//! first and allocates nothing. What passes has every element that it claims, and is safe to decode.

use super::wire::Reader;
use Field::{Blob, Fixed, In, List, Str, Structs};
use kafka_protocol::messages::ApiKey;
use std::ops::RangeInclusive;

/// Array elements and tagged fields in one request. Each costs about 100 bytes when decoded.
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
    APIS.iter()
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
    let api = APIS
        .iter()
        .find(|api| api.key as i16 == key && api.versions.contains(&version));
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
#[doc(hidden)]
pub fn specimens() -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for api in APIS {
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

fn specimen_of(fields: &[Field], version: i16, flexible: bool) -> Vec<u8> {
    let fields = fields
        .iter()
        .flat_map(|field| field.specimen(version, flexible));
    fields.chain(flexible.then_some(0)).collect()
}

/// As much of a field's type as it takes to skip it.
enum Field {
    Fixed(usize),
    Str,
    Blob,
    List(&'static Field),
    Structs(&'static [Field]),
    /// Present only from the first version to the second.
    In(i16, i16, &'static Field),
}

const I8: Field = Fixed(1);
const I16: Field = Fixed(2);
const I32: Field = Fixed(4);
const I64: Field = Fixed(8);
const UUID: Field = Fixed(16);

impl Field {
    fn specimen(&self, version: i16, flexible: bool) -> Vec<u8> {
        let element = match self {
            Fixed(len) => return vec![1; *len],
            In(from, to, field) if (*from..=*to).contains(&version) => {
                return field.specimen(version, flexible);
            }
            In(..) => return Vec::new(),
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

struct Api {
    key: ApiKey,
    versions: RangeInclusive<i16>,
    fields: &'static [Field],
}

impl Api {
    /// Whether this version has varint lengths and tagged fields.
    fn is_flexible(&self, version: i16) -> bool {
        self.key.request_header_version(version) >= 2
    }
}

const fn api(key: ApiKey, min: i16, max: i16, fields: &'static [Field]) -> Api {
    Api {
        key,
        versions: min..=max,
        fields,
    }
}

/// Before raising a version, check its tagged fields: the walk skips them by size, so none may hold an array.
#[rustfmt::skip]
const APIS: &[Api] = &[
    api(ApiKey::ApiVersions, 0, 4, &[In(3, 4, &Str), In(3, 4, &Str)]),
    api(ApiKey::Metadata, 0, 12, &[Structs(&[In(10, 12, &UUID), Str]), In(4, 12, &I8), In(8, 10, &I8), In(8, 12, &I8)]),
    api(ApiKey::DescribeCluster, 0, 0, &[I8]),
    api(ApiKey::FindCoordinator, 0, 4, &[In(0, 3, &Str), In(1, 4, &I8), In(4, 4, &List(&Str))]),
    api(ApiKey::Produce, 3, 9, &[Str, I16, I32, Structs(&[Str, Structs(&[I32, Blob])])]),
    api(ApiKey::Fetch, 4, 12, &[I32, I32, I32, I32, I8, In(7, 12, &I32), In(7, 12, &I32),
        Structs(&[Str, Structs(&[I32, In(9, 12, &I32), I64, In(12, 12, &I32), In(5, 12, &I64), I32])]),
        In(7, 12, &Structs(&[Str, List(&I32)])), In(11, 12, &Str)]),
    api(ApiKey::ListOffsets, 1, 7, &[I32, In(2, 7, &I8), Structs(&[Str, Structs(&[I32, In(4, 7, &I32), I64])])]),
    api(ApiKey::OffsetForLeaderEpoch, 2, 4, &[In(3, 4, &I32), Structs(&[Str, Structs(&[I32, I32, I32])])]),
    api(ApiKey::InitProducerId, 0, 4, &[Str, I32, In(3, 4, &I64), In(3, 4, &I16)]),
    api(ApiKey::JoinGroup, 0, 9, &[Str, I32, In(1, 9, &I32), Str, In(5, 9, &Str), Str, Structs(&[Str, Blob]), In(8, 9, &Str)]),
    api(ApiKey::SyncGroup, 0, 5, &[Str, I32, Str, In(3, 5, &Str), In(5, 5, &Str), In(5, 5, &Str), Structs(&[Str, Blob])]),
    api(ApiKey::Heartbeat, 0, 4, &[Str, I32, Str, In(3, 4, &Str)]),
    api(ApiKey::LeaveGroup, 0, 5, &[Str, In(0, 2, &Str), In(3, 5, &Structs(&[Str, Str, In(5, 5, &Str)]))]),
    api(ApiKey::OffsetCommit, 2, 8, &[Str, I32, Str, In(7, 8, &Str), In(2, 4, &I64),
        Structs(&[Str, Structs(&[I32, I64, In(6, 8, &I32), Str])])]),
    api(ApiKey::OffsetFetch, 1, 8, &[In(1, 7, &Str), In(1, 7, &Structs(&[Str, List(&I32)])),
        In(8, 8, &Structs(&[Str, Structs(&[Str, List(&I32)])])), In(7, 8, &I8)]),
    api(ApiKey::ListGroups, 0, 4, &[In(4, 4, &List(&Str))]),
    api(ApiKey::DescribeGroups, 0, 5, &[List(&Str), In(3, 5, &I8)]),
    api(ApiKey::DeleteGroups, 0, 2, &[List(&Str)]),
    api(ApiKey::OffsetDelete, 0, 0, &[Str, Structs(&[Str, Structs(&[I32])])]),
    api(ApiKey::CreateTopics, 2, 6, &[Structs(&[Str, I32, I16, Structs(&[I32, List(&I32)]), Structs(&[Str, Str])]), I32, I8]),
    api(ApiKey::DeleteTopics, 1, 5, &[List(&Str), I32]),
    api(ApiKey::DeleteRecords, 0, 2, &[Structs(&[Str, Structs(&[I32, I64])]), I32]),
    api(ApiKey::DescribeConfigs, 1, 4, &[Structs(&[I8, Str, List(&Str)]), I8, In(3, 4, &I8)]),
    api(ApiKey::AlterConfigs, 0, 2, &[Structs(&[I8, Str, Structs(&[Str, Str])]), I8]),
    api(ApiKey::IncrementalAlterConfigs, 0, 1, &[Structs(&[I8, Str, Structs(&[Str, I8, Str])]), I8]),
    api(ApiKey::CreatePartitions, 0, 3, &[Structs(&[Str, I32, Structs(&[List(&I32)])]), I32, I8]),
    api(ApiKey::AddPartitionsToTxn, 0, 3, &[Str, I64, I16, Structs(&[Str, List(&I32)])]),
    api(ApiKey::AddOffsetsToTxn, 0, 3, &[Str, I64, I16, Str]),
    api(ApiKey::TxnOffsetCommit, 0, 3, &[Str, Str, I64, I16, In(3, 3, &I32), In(3, 3, &Str), In(3, 3, &Str),
        Structs(&[Str, Structs(&[I32, I64, In(2, 3, &I32), Str])])]),
    api(ApiKey::EndTxn, 0, 3, &[Str, I64, I16, I8]),
    api(ApiKey::ListTransactions, 0, 0, &[List(&Str), List(&I64)]),
    api(ApiKey::DescribeTransactions, 0, 0, &[List(&Str)]),
    api(ApiKey::DescribeProducers, 0, 0, &[Structs(&[Str, List(&I32)])]),
    api(ApiKey::SaslHandshake, 0, 1, &[Str]),
    api(ApiKey::SaslAuthenticate, 0, 2, &[Blob]),
    api(ApiKey::DescribeAcls, 1, 3, &[I8, Str, I8, Str, Str, I8, I8]),
    api(ApiKey::CreateAcls, 1, 3, &[Structs(&[I8, Str, I8, Str, Str, I8, I8])]),
    api(ApiKey::DeleteAcls, 1, 3, &[Structs(&[I8, Str, I8, Str, Str, I8, I8])]),
];

struct Walk<'a> {
    rest: Reader<'a>,
    version: i16,
    flexible: bool,
    elements: usize,
}

impl Walk<'_> {
    fn request(&mut self, api: &Api) -> Option<()> {
        // The client id has a fixed-width length in every header version.
        self.field(&Str)?;
        self.flexible = api.is_flexible(self.version);
        self.tagged_fields()?;
        self.structure(api.fields)
    }

    fn structure(&mut self, fields: &[Field]) -> Option<()> {
        fields.iter().try_for_each(|field| self.field(field))?;
        self.tagged_fields()
    }

    fn field(&mut self, field: &Field) -> Option<()> {
        match field {
            Fixed(len) => self.rest.take(*len).map(drop),
            In(from, to, inner) if (*from..=*to).contains(&self.version) => self.field(inner),
            In(..) => Some(()),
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
        (self.elements <= MAX_ELEMENTS).then_some(self)
    }

    fn tagged_fields(&mut self) -> Option<()> {
        if self.flexible {
            for _ in 0..self.rest.unsigned_varint()? {
                let _tag = self.element()?.rest.unsigned_varint()?;
                let len = self.rest.unsigned_varint()?;
                self.rest.take(len as usize)?;
            }
        }
        Some(())
    }
}
