//! Encodes a Fetch response without copying its records.
//!
//! The topics of a response, the partitions of a topic and the records of a partition are each the last field. So the library encodes
//! each level with that field empty, and the real length and content take its place. No level may have tagged fields.

use super::{api::Frame, connection::Closed};
use bytes::{BufMut, Bytes};
use kafka_protocol::{messages::FetchResponse, protocol::Encodable};
use std::mem::take;

/// The first version with varint lengths and tagged fields.
const FLEXIBLE: i16 = 12;
/// Fewer bytes of records are cheaper to copy than to write as a piece of their own.
const MIN_PIECE_BYTES: usize = 4096;

pub(super) fn encode(
    mut response: FetchResponse,
    version: i16,
    correlation_id: i32,
) -> Result<Frame, Closed> {
    // The first piece becomes the size.
    let mut out = Encoder {
        version,
        pieces: vec![Bytes::new()],
        fields: correlation_id.to_be_bytes().into(),
    };
    out.close();
    let topics = take(&mut response.responses);
    out.open(&response, topics.len())?;
    for mut topic in topics {
        let partitions = take(&mut topic.partitions);
        out.open(&topic, partitions.len())?;
        for mut partition in partitions {
            let records = partition.records.take().unwrap_or_default();
            out.open(&partition, records.len())?;
            if records.len() < MIN_PIECE_BYTES {
                out.fields.put(records);
            } else {
                out.pieces.extend([take(&mut out.fields).into(), records]);
            }
            out.close();
        }
        out.close();
    }
    out.close();
    out.pieces.push(out.fields.into());
    let size = out.pieces.iter().map(Bytes::len).sum::<usize>() as u32;
    out.pieces[0] = Bytes::copy_from_slice(&size.to_be_bytes());
    Ok(out.pieces)
}

struct Encoder {
    version: i16,
    pieces: Frame,
    /// What follows the last piece.
    fields: Vec<u8>,
}

impl Encoder {
    /// Writes a level up to the content of its last field, which has this length.
    fn open(&mut self, emptied: &impl Encodable, length: usize) -> Result<(), Closed> {
        let (fields, version) = (&mut self.fields, self.version);
        let encoded = emptied.encode(fields, version);
        encoded.map_err(|error| Closed::Encoding(format!("Fetch version {version}: {error}")))?;
        if version >= FLEXIBLE {
            debug_assert!(matches!(fields[..], [.., 0 | 1, 0]), "a tagged field");
            fields.truncate(fields.len() - 2);
            prost::encoding::encode_varint(length as u64 + 1, fields);
        } else {
            fields.truncate(fields.len() - 4);
            fields.put_u32(length as u32);
        }
        Ok(())
    }

    /// Ends a level, or the header, with its count of tagged fields.
    fn close(&mut self) {
        self.fields
            .put_bytes(0, usize::from(self.version >= FLEXIBLE));
    }
}
