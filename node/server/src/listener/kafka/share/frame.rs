//! Encodes a ShareFetch response without copying its records.
//!
//! The library encodes the response with no records, and they are spliced in. Nothing in it has a tagged field, so the sizes of what
//! follows a partition's records give their place.

use crate::listener::kafka::{
    api::Frame,
    connection::Closed,
    fetch_frame::{Fetched, Pieces},
};
use bytes::{BufMut, Bytes};
use kafka_protocol::{messages::ShareFetchResponse, protocol::Encodable};
use prost::encoding::{encode_varint, encoded_len_varint};

/// Version 2 has the same layout.
const VERSION: i16 = 1;
/// The count of tagged fields, which ends each level.
const TAGS: usize = 1;

pub(in crate::listener::kafka) fn encode(
    Fetched { response, records }: Fetched<ShareFetchResponse>,
    correlation_id: i32,
) -> Result<Frame, Closed> {
    let mut empty = Vec::new();
    response.encode(&mut empty, VERSION).map_err(unencodable)?;
    // Where the length of each partition's records is, from the last partition to the first.
    let (mut places, mut at) = (Vec::new(), empty.len());
    at -= TAGS + list_size(&response.node_endpoints)?;
    for topic in response.responses.iter().rev() {
        let mut end = at - TAGS;
        for partition in topic.partitions.iter().rev() {
            places.push(end - TAGS - list_size(&partition.acquired_records)? - 1);
            end -= size(partition)?;
        }
        at -= size(topic)?;
    }
    let (mut out, mut copied) = (Pieces::default(), 0);
    out.tail.put_i32(correlation_id);
    out.tail.put_bytes(0, TAGS);
    for (place, records) in places.into_iter().rev().zip(records) {
        out.tail.extend_from_slice(&empty[copied..place]);
        let length: usize = records.iter().map(Bytes::len).sum();
        encode_varint(length as u64 + 1, &mut out.tail);
        records.into_iter().for_each(|piece| out.push(piece));
        copied = place + 1;
    }
    out.tail.extend_from_slice(&empty[copied..]);
    Ok(out.finish_with_size())
}

fn size(level: &impl Encodable) -> Result<usize, Closed> {
    level.compute_size(VERSION).map_err(unencodable)
}

fn list_size(list: &[impl Encodable]) -> Result<usize, Closed> {
    let elements: Result<usize, _> = list.iter().map(size).sum();
    Ok(encoded_len_varint(list.len() as u64 + 1) + elements?)
}

fn unencodable(error: impl std::fmt::Display) -> Closed {
    Closed::Encoding(format!("ShareFetch: {error}"))
}
