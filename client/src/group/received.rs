//! A message that a group consumer delivers, owned by whoever got it.
//!
//! Nothing is copied: payload and headers are parts of the batch they came in, which stays in memory as
//! long as one of them does.

use crate::consumer::{Fetched, Record, Turn, records_of};
use crate::partition::TopicPartition;
use bytes::Bytes;
use std::collections::VecDeque;

/// A message as a member of a group gets it.
#[derive(Debug, Clone)]
pub struct Received {
    /// Where it is from.
    pub partition: TopicPartition,
    /// Its offset.
    pub offset: u64,
    /// Server time, microseconds since the Unix epoch.
    pub timestamp_us: u64,
    /// Producer's time, microseconds since the Unix epoch.
    pub origin_timestamp_us: u64,
    /// The bytes.
    pub payload: Bytes,
    /// How often it was delivered, as far as this member knows: 1 for the first time, more after a
    /// failure.
    pub deliveries: u32,
    /// The group's generation in which this member owned the partition.
    pub generation: u64,
    id: u128,
    /// Where reading resumes after it: past the markers and aborted messages that end its reply.
    pub(super) next_offset: u64,
    headers: Bytes,
}

impl Received {
    /// The same as a borrowed record.
    pub fn record(&self) -> Record<'_> {
        Record {
            offset: self.offset,
            timestamp_us: self.timestamp_us,
            origin_timestamp_us: self.origin_timestamp_us,
            id: self.id,
            payload: &self.payload,
            headers: &self.headers,
        }
    }

    /// The bytes, if they are UTF-8.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.payload).ok()
    }

    /// The message's key, if it was sent with one.
    pub fn key(&self) -> Option<&[u8]> {
        self.record().key()
    }

    /// Key and value of each user header.
    pub fn headers(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.record().headers()
    }

    /// The value of the first user header of that name.
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.record().header(name)
    }

    /// The message id, chosen by the producer.
    pub fn id(&self) -> u128 {
        self.id
    }

    pub(super) fn raw_headers(&self) -> &Bytes {
        &self.headers
    }
}

/// Messages taken out of a reply at a time. Each piece walks the batch from its front, so that it must
/// not be too small; messages are larger than what they point to, so that it must not be all.
const PIECE: usize = 4096;

/// The rest of a reply that is being delivered.
#[derive(Debug)]
pub(super) struct Pending {
    pub partition: TopicPartition,
    pub generation: u64,
    fetched: Fetched,
    /// After the last offset taken out.
    next: u64,
    piece: VecDeque<Received>,
    _turn: Turn,
}

impl Pending {
    /// The partition's next reply comes when this one is dropped.
    pub fn new(
        partition: TopicPartition,
        generation: u64,
        fetched: Fetched,
        turn: Turn,
    ) -> Pending {
        Pending {
            _turn: turn,
            partition,
            generation,
            next: 0,
            fetched,
            piece: VecDeque::new(),
        }
    }

    /// The next message, left where it is.
    pub fn peek(&mut self) -> Option<&Received> {
        if self.piece.is_empty() {
            self.refill();
        }
        self.piece.front()
    }

    /// The next message.
    pub fn pop(&mut self) -> Option<Received> {
        self.peek()?;
        self.piece.pop_front()
    }

    fn refill(&mut self) {
        let wanted = self.fetched.wanted();
        let next = self.next.max(wanted.start);
        let last = self
            .fetched
            .batches()
            .last()
            .map(|batch| batch.next_offset().min(wanted.end) - 1);
        for batch in self.fetched.batches() {
            if batch.next_offset() <= next {
                continue;
            }
            let (_, blob) = batch.parts();
            let records = records_of(batch)
                .skip_while(|record| record.offset < next)
                .take_while(|record| record.offset < wanted.end)
                .take(PIECE);
            let owned = records.map(|record| Received {
                partition: self.partition.clone(),
                offset: record.offset,
                timestamp_us: record.timestamp_us,
                origin_timestamp_us: record.origin_timestamp_us,
                payload: part_of(blob, record.payload),
                deliveries: 1,
                generation: self.generation,
                id: record.id,
                next_offset: match Some(record.offset) == last {
                    true => self.fetched.next_offset,
                    false => record.offset + 1,
                },
                headers: part_of(blob, record.headers),
            });
            self.piece.extend(owned);
            if let Some(last) = self.piece.back() {
                self.next = last.offset + 1;
                return;
            }
        }
    }
}

/// `part`, which lies in `whole`, sharing its memory.
fn part_of(whole: &Bytes, part: &[u8]) -> Bytes {
    whole.slice_ref(part)
}
