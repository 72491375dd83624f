//! Encodes a Fetch response without copying its records.
//!
//! The topics of a response, the partitions of a topic and the records of a partition are each the last field. So the library encodes
//! each level with that field empty, and the real length and content take its place. Tagged fields follow that field.

use super::{api::Frame, connection::Closed};
use crate::permits::Permit;
use bytes::{BufMut, Bytes};
use kafka_protocol::{messages::FetchResponse, protocol::Encodable};
use std::{mem::take, sync::Arc};

/// The first version with varint lengths and tagged fields.
const FLEXIBLE: i16 = 12;
/// Fewer bytes of records are cheaper to copy than to write as a piece of their own.
const MIN_PIECE_BYTES: usize = 4096;

/// About the fields of a response, a topic or a partition.
const LEVEL_BYTES: usize = 48;

/// A response, with its records apart from it.
pub(super) struct Fetched<R = FetchResponse> {
    pub response: R,
    /// For each partition of the response, in order.
    pub records: Vec<Frame>,
}

/// Output that refers to large buffers, and copies what is between them.
#[derive(Default)]
pub(super) struct Pieces {
    closed: Frame,
    /// Large buffers, each with its position in `tail`. So the short runs between them share an allocation.
    inserts: Vec<(usize, Bytes)>,
    /// Covers the latest inserts, and is not attached to one yet.
    loan: Option<Arc<Permit>>,
    /// Of `closed` and `inserts`.
    piece_bytes: usize,
    /// The copied bytes that follow `closed`. What was there at the last push must not change.
    pub tail: Vec<u8>,
}

impl Pieces {
    pub fn bytes(&self) -> usize {
        self.piece_bytes + self.tail.len()
    }

    /// Starts a new piece instead of moving a long tail.
    pub fn reserve(&mut self, bytes: usize) {
        if self.tail.len() >= MIN_PIECE_BYTES && self.tail.capacity() - self.tail.len() < bytes {
            self.close_tail();
        }
        self.tail.reserve(bytes);
    }

    pub fn push(&mut self, piece: Bytes) {
        if piece.len() < MIN_PIECE_BYTES {
            return self.tail.extend_from_slice(&piece);
        }
        // The tail is freed only as a whole, and the read budget stops counting each run once it is sent.
        if self.tail.len() >= MIN_PIECE_BYTES {
            self.close_tail();
        }
        self.piece_bytes += piece.len();
        self.inserts.push((self.tail.len(), piece));
    }

    /// As [`Pieces::push`], for a part of the buffer that `loan` stands for. Pieces are dropped in order, so only the last of
    /// consecutive ones keeps the loan.
    pub fn push_lent(&mut self, piece: Bytes, loan: &Arc<Permit>) {
        if piece.len() < MIN_PIECE_BYTES {
            return self.push(piece);
        }
        if !self
            .loan
            .as_ref()
            .is_some_and(|last| Arc::ptr_eq(last, loan))
        {
            self.attach_loan();
        }
        self.push(piece);
        self.loan.get_or_insert_with(|| Arc::clone(loan));
    }

    pub fn finish(mut self) -> Frame {
        self.close_tail();
        self.closed
    }

    /// As a whole response, which starts with its size.
    pub fn finish_with_size(self) -> Frame {
        let size = Bytes::copy_from_slice(&(self.bytes() as u32).to_be_bytes());
        [size].into_iter().chain(self.finish()).collect()
    }

    fn attach_loan(&mut self) {
        if let (Some(loan), Some((_, last))) = (self.loan.take(), self.inserts.last_mut()) {
            *last = loan.lend(take(last));
        }
    }

    fn close_tail(&mut self) {
        self.attach_loan();
        // Without spare capacity, which the read budget does not count.
        let mut tail = Bytes::from(take(&mut self.tail).into_boxed_slice());
        self.piece_bytes += tail.len();
        self.closed.reserve(2 * self.inserts.len());
        let mut done = 0;
        for (at, piece) in self.inserts.drain(..) {
            if at > done {
                self.closed.push(tail.split_to(at - done));
            }
            self.closed.push(piece);
            done = at;
        }
        if !tail.is_empty() {
            self.closed.push(tail);
        }
    }
}

pub(super) fn encode(
    Fetched {
        mut response,
        records,
    }: Fetched,
    version: i16,
    correlation_id: i32,
) -> Result<Frame, Closed> {
    let copied = records
        .iter()
        .flatten()
        .map(Bytes::len)
        .filter(|len| *len < MIN_PIECE_BYTES);
    let mut pieces = Pieces::default();
    pieces.reserve(copied.sum::<usize>() + (2 + records.len()) * LEVEL_BYTES);
    let mut records = records.into_iter();
    pieces.tail.put_i32(correlation_id);
    let mut out = Encoder { version, pieces };
    out.close();
    let topics = take(&mut response.responses);
    let endpoints = take(&mut response.node_endpoints);
    out.open(&response, topics.len())?;
    for mut topic in topics {
        let partitions = take(&mut topic.partitions);
        out.open(&topic, partitions.len())?;
        for (partition, records) in partitions.iter().zip(&mut records) {
            if records.is_empty() {
                // Only such a partition has a tagged field.
                out.write(partition)?;
                continue;
            }
            out.open(partition, records.iter().map(Bytes::len).sum())?;
            for piece in records {
                out.pieces.push(piece);
            }
            out.close();
        }
        out.close();
    }
    // What the endpoints add to the encoding replaces its last byte, which counts the tagged fields.
    let start = out.pieces.tail.len();
    out.write(&response)?;
    let tags_at = out.pieces.tail.len() - start - usize::from(version >= FLEXIBLE);
    out.pieces.tail.truncate(start);
    out.write(&response.with_node_endpoints(endpoints))?;
    out.pieces.tail.drain(start..start + tags_at);
    Ok(out.pieces.finish_with_size())
}

struct Encoder {
    version: i16,
    pieces: Pieces,
}

impl Encoder {
    fn write(&mut self, level: &impl Encodable) -> Result<(), Closed> {
        let version = self.version;
        let encoded = level.encode(&mut self.pieces.tail, version);
        encoded.map_err(|error| Closed::Encoding(format!("Fetch version {version}: {error}")))
    }

    /// Writes a level without tagged fields up to the content of its last field, which has this length.
    fn open(&mut self, emptied: &impl Encodable, length: usize) -> Result<(), Closed> {
        self.write(emptied)?;
        let fields = &mut self.pieces.tail;
        if self.version >= FLEXIBLE {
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
        self.pieces
            .tail
            .put_bytes(0, usize::from(self.version >= FLEXIBLE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::permits::Budget;

    #[test]
    fn copied_runs_and_large_buffers_keep_their_order() {
        let (mut pieces, mut expected) = (Pieces::default(), Vec::new());
        let runs = [0, 61, 61, 0, 3000, 3000, 1, 9000, 61];
        let lengths = [MIN_PIECE_BYTES, 15_000, 100, 5000];
        for (n, (run, length)) in (0..100).zip(runs.iter().cycle().zip(lengths.iter().cycle())) {
            let (run, piece) = (vec![n; *run], vec![!n; *length]);
            expected.extend([&run[..], &piece].concat());
            pieces.reserve(run.len());
            pieces.tail.extend(run);
            pieces.push(piece.into());
            assert_eq!(pieces.bytes(), expected.len());
        }
        let frame = pieces.finish();
        assert!(frame.iter().all(|piece| !piece.is_empty()));
        assert!(frame.concat() == expected);
    }

    #[test]
    fn headers_between_large_buffers_share_an_allocation() {
        let (mut pieces, records) = (Pieces::default(), Bytes::from(vec![0; MIN_PIECE_BYTES]));
        for _ in 0..2 {
            pieces.tail.extend([1; 61]);
            pieces.push(records.clone());
        }
        let frame = pieces.finish();
        assert_eq!(frame[0].as_ptr_range().end, frame[2].as_ptr());
        assert_eq!(frame[3].as_ptr(), records.as_ptr());
    }

    #[test]
    fn a_loan_lasts_until_its_last_piece_is_dropped() {
        let (budget, mut pieces) = (Budget::new(1000), Pieces::default());
        // The second read outlasts a tail, and the third is copied.
        for (read, count, length) in [(1, 3, 5000), (2, 100, 5000), (4, 2, 100), (8, 1, 5000)] {
            let loan = Arc::new(budget.take_anyway(read.into()));
            for _ in 0..count {
                pieces.tail.extend([0; 61]);
                pieces.push_lent(vec![read; length].into(), &loan);
            }
            pieces.push_lent(vec![0; 10].into(), &loan);
        }
        let mut used = Vec::new();
        for piece in pieces.finish().into_iter().filter(|it| it.len() == 5000) {
            used.push((piece[0], budget.used()));
        }
        used.dedup();
        assert_eq!(used, [(1, 11), (2, 10), (8, 8)]);
        assert_eq!(budget.used(), 0);
    }
}
