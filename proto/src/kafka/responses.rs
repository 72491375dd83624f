//! The responses that a mirror reads from a Kafka cluster, and a check of their counts and lengths, as for [`requests`](super::requests).

use super::requests::{
    Api,
    Field::{self, Blob, In, List, Since, Str, Struct, Structs, Tag},
    I8, I16, I32, I64, UUID, Walk, api, specimen_of,
};
use super::wire::Reader;
use kafka_protocol::messages::ApiKey;
use std::ops::RangeInclusive;

/// The limit on array elements and tagged fields in one response: the metadata of some 140,000 partitions.
pub const MAX_ELEMENTS: usize = 1_000_000;

/// Why a response can't be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ResponseError {
    #[error("it is truncated, or has a false count or length")]
    Malformed,
    #[error("it has more than {MAX_ELEMENTS} array elements")]
    TooManyElements,
}

const OFFSETS: Field = Structs(&[Str, Structs(&[I32, I64, I32, Str, I16])]);
const ASSIGNMENT: Field = Struct(&[Structs(&[UUID, Str, List(&I32)])]);

#[rustfmt::skip]
const APIS: &[Api] = &[
    api(ApiKey::ApiVersions, 0, 0, &[I16, Structs(&[I16, I16, I16])]),
    api(ApiKey::SaslHandshake, 1, 1, &[I16, List(&Str)]),
    api(ApiKey::SaslAuthenticate, 1, 1, &[I16, Str, Blob, I64]),
    // Later versions lack the rights on the cluster.
    api(ApiKey::Metadata, 9, 10, &[I32, Structs(&[I32, Str, I32, Str]), Str, I32,
        Structs(&[I16, Str, Since(10, &UUID), I8, Structs(&[I16, I32, I32, I32, List(&I32), List(&I32), List(&I32)]), I32]), I32]),
    api(ApiKey::Fetch, 11, 13, &[I32, I16, I32, Structs(&[In(11, 12, &Str), Since(13, &UUID),
        Structs(&[I32, I16, I64, I64, I64, Structs(&[I64, I64]), I32, Blob,
            Since(12, &Tag(0, &Struct(&[I32, I64]))), Since(12, &Tag(1, &Struct(&[I32, I32]))), Since(12, &Tag(2, &Struct(&[I64, I32])))])])]),
    api(ApiKey::ListOffsets, 5, 5, &[I32, Structs(&[Str, Structs(&[I32, I16, I64, I64, I32])])]),
    api(ApiKey::ListGroups, 4, 5, &[I32, I16, Structs(&[Str, Str, Str, Since(5, &Str)])]),
    api(ApiKey::OffsetFetch, 7, 8, &[I32, In(7, 7, &OFFSETS), In(7, 7, &I16), Since(8, &Structs(&[Str, OFFSETS, I16]))]),
    api(ApiKey::DescribeGroups, 4, 4, &[I32, Structs(&[I16, Str, Str, Str, Str, Structs(&[Str, Str, Str, Str, Blob, Blob]), I32])]),
    api(ApiKey::ConsumerGroupDescribe, 0, 0, &[I32, Structs(&[I16, Str, Str, Str, I32, I32, Str,
        Structs(&[Str, Str, Str, I32, Str, Str, List(&Str), Str, ASSIGNMENT, ASSIGNMENT]), I32])]),
    api(ApiKey::DescribeConfigs, 2, 2, &[I32, Structs(&[I16, Str, I8, Str, Structs(&[Str, Str, I8, I8, I8, Structs(&[Str, Str, I8])])])]),
    api(ApiKey::DescribeAcls, 1, 1, &[I32, I16, Str, Structs(&[I8, Str, I8, Structs(&[Str, Str, I8, I8])])]),
    api(ApiKey::DescribeLogDirs, 1, 1, &[I32, Structs(&[I16, Str, Structs(&[Str, Structs(&[I32, I64, I64, I8])])])]),
    api(ApiKey::DescribeProducers, 0, 0, &[I32, Structs(&[Str, Structs(&[I32, I16, Str, Structs(&[I64, I32, I32, I64, I32, I64])])])]),
    api(ApiKey::ListTransactions, 0, 0, &[I32, I16, List(&Str), Structs(&[Str, I64, Str])]),
    api(ApiKey::DescribeShareGroupOffsets, 0, 0, &[I32, Structs(&[Str, Structs(&[Str, UUID, Structs(&[I32, I64, I32, I16, Str])]), I16, Str])]),
];

/// The versions of a response that [`check`] accepts.
pub fn versions(key: ApiKey) -> Option<RangeInclusive<i16>> {
    let api = APIS.iter().find(|api| api.key == key);
    api.map(|api| api.versions.clone())
}

/// Checks a response's header and body, without the size prefix. Returns its array elements and tagged fields.
///
/// # Errors
/// The first fault.
///
/// # Panics
/// If the version is not among [`versions`].
pub fn check(key: ApiKey, version: i16, response: &[u8]) -> Result<usize, ResponseError> {
    let is_it = |api: &&Api| api.key == key && api.versions.contains(&version);
    let api = APIS.iter().find(is_it).expect("a supported version");
    let mut walk = Walk {
        rest: Reader(response),
        version,
        flexible: api.is_flexible(version),
        elements: 0,
        max_elements: MAX_ELEMENTS,
    };
    // The header is a correlation id and tagged fields.
    match walk
        .structure(&[I32])
        .and_then(|()| walk.structure(api.fields))
    {
        Some(()) => Ok(walk.elements),
        None if walk.elements > MAX_ELEMENTS => Err(ResponseError::TooManyElements),
        None => Err(ResponseError::Malformed),
    }
}

/// A response of every supported API and version, with two elements in each array: seeds for tests and fuzzers.
pub fn specimens() -> Vec<(ApiKey, i16, Vec<u8>)> {
    let of = |api: &Api, version| {
        let parts = [&[I32], api.fields];
        let parts = parts.map(|fields| specimen_of(fields, version, api.is_flexible(version)));
        (api.key, version, parts.concat())
    };
    let all = APIS.iter();
    all.flat_map(|api| api.versions.clone().map(move |version| of(api, version)))
        .collect()
}
