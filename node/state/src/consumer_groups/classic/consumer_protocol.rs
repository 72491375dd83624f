//! The metadata and assignments of the protocol type `consumer`.
//!
//! Each version adds fields at the end, and only the first ones are read. Clients write these bytes, so nothing is
//! allocated by a claimed count, and malformed input reads as `None`.

use crate::consumer_groups::TopicSlots;
use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeSet;

pub const PROTOCOL_TYPE: &str = "consumer";
const VERSION_BYTES: usize = 2;
/// Up to this version, assignments have the same fields.
const MAX_VERSION: i16 = 3;

/// The topics in a member's metadata.
pub(crate) fn subscription(mut bytes: &[u8]) -> Option<BTreeSet<&str>> {
    topics(&mut bytes)
}

/// The owned partitions in a member's metadata. Version 0 has none.
pub(crate) fn owned(mut bytes: &[u8]) -> Option<BTreeSet<(&str, u32)>> {
    topics(&mut bytes)?;
    user_data(&mut bytes)?;
    partitions(&mut bytes)
}

pub fn assignment(bytes: &[u8]) -> Option<BTreeSet<(&str, u32)>> {
    partitions(&mut bytes.get(VERSION_BYTES..)?)
}

/// Whether an assignment has data that only its assignor understands.
pub(crate) fn has_user_data(assignment: &[u8]) -> bool {
    let mut bytes = assignment.get(VERSION_BYTES..).unwrap_or_default();
    let data = partitions(&mut bytes).and_then(|_| user_data(&mut bytes));
    data.is_some_and(|data| !data.is_empty())
}

fn topics<'a>(bytes: &mut &'a [u8]) -> Option<BTreeSet<&'a str>> {
    let _version = bytes.try_get_i16().ok()?;
    let topics = 0..bytes.try_get_i32().ok()?;
    topics.map(|_| string(bytes)).collect()
}

fn partitions<'a>(bytes: &mut &'a [u8]) -> Option<BTreeSet<(&'a str, u32)>> {
    let mut partitions = BTreeSet::new();
    for _ in 0..bytes.try_get_i32().ok()? {
        let topic = string(bytes)?;
        for _ in 0..bytes.try_get_i32().ok()? {
            partitions.insert((topic, bytes.try_get_u32().ok()?));
        }
    }
    Some(partitions)
}

/// Null reads as empty.
fn user_data<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(bytes.try_get_i32().ok()?).unwrap_or(0);
    bytes.split_off(..length)
}

/// Version 0 of a member's metadata.
pub(crate) fn encode_subscription(topics: &BTreeSet<String>) -> Bytes {
    encode(topics.len(), |out| {
        topics.iter().for_each(|topic| put_string(out, topic));
    })
}

/// Version 0 of a member's assignment.
pub(crate) fn encode_assignment(topics: &[TopicSlots]) -> Bytes {
    encode(topics.len(), |out| put_partitions(out, topics))
}

/// An assignment as Kafka's coordinator writes it: in the version of the member's metadata, and with null user data.
pub(crate) fn encode_assignment_for(mut metadata: &[u8], topics: &[TopicSlots]) -> Bytes {
    let mut out = Vec::new();
    out.put_i16(metadata.try_get_i16().unwrap_or(0).clamp(0, MAX_VERSION));
    out.put_u32(topics.len() as u32);
    put_partitions(&mut out, topics);
    out.put_i32(-1);
    out.into()
}

fn put_partitions(out: &mut Vec<u8>, topics: &[TopicSlots]) {
    for TopicSlots { topic, partitions } in topics {
        put_string(out, topic);
        out.put_u32(partitions.len() as u32);
        partitions.iter().for_each(|index| out.put_u32(*index));
    }
}

/// The version, an array of topics, and empty user data.
fn encode(topics: usize, put_topics: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = vec![0, 0];
    out.put_u32(topics as u32);
    put_topics(&mut out);
    out.put_u32(0);
    out.into()
}

fn put_string(out: &mut Vec<u8>, topic: &str) {
    out.put_u16(topic.len() as u16);
    out.put_slice(topic.as_bytes());
}

fn string<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::try_from(bytes.try_get_i16().ok()?).ok()?;
    let (text, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    std::str::from_utf8(text).ok()
}
