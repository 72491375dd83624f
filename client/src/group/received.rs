//! The owned messages that a group consumer delivers.
//!
//! Payload and headers are zero-copy slices of their batch, which stays in memory as long as any of them does.

use crate::consumer::{FetchPermit, Fetched, Record, records_of};
use crate::partition::TopicPartition;
use bytes::Bytes;
use imprint_proto::batch::{HeaderValue, UserHeader, user_headers};
use imprint_proto::v1;
use std::collections::VecDeque;

/// A message delivered by a [`GroupConsumer`](crate::GroupConsumer) or a [`Worker`](crate::Worker). It keeps its whole batch in
/// memory.
#[derive(Debug, Clone)]
pub struct Received {
    /// The topic and partition that hold the message.
    pub partition: TopicPartition,
    /// The message's offset in its partition.
    pub offset: u64,
    /// Server time, microseconds since the Unix epoch.
    pub timestamp_us: u64,
    /// Producer's time, microseconds since the Unix epoch.
    pub origin_timestamp_us: u64,
    /// The message body (Kafka's value).
    pub payload: Bytes,
    /// The delivery count as far as this member knows: 1 at first, higher after a failure.
    pub deliveries: u32,
    /// The group's generation in which this member owned the partition; 0 in a queue.
    pub generation: u64,
    id: u128,
    /// The offset to commit after this message. For the last message of a reply, it skips trailing markers, aborted
    /// messages and offsets that compaction removed.
    pub(super) next_offset: u64,
    headers: Bytes,
}

impl Received {
    pub(crate) fn from_queue(message: v1::QueueMessage) -> Received {
        let field =
            |kind: u32, data| HeaderValue::Other(user_headers::HeaderKind(kind as u8), data);
        let mut headers = Vec::new();
        for header in &message.headers {
            let header = UserHeader {
                key: field(header.key_kind, &header.key),
                value: field(header.value_kind, &header.value),
            };
            user_headers::encode_into(&[header], &mut headers);
        }
        Received {
            partition: TopicPartition::new(&message.topic, message.partition),
            offset: message.offset,
            timestamp_us: message.timestamp_us,
            origin_timestamp_us: message.origin_timestamp_us,
            deliveries: message.deliveries,
            generation: 0,
            id: message.id[..].try_into().map_or(0, u128::from_le_bytes),
            next_offset: message.offset + 1,
            headers: headers.into(),
            payload: message.payload,
        }
    }

    /// Borrows the message as a [`Record`].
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

    /// The payload as text, if it is valid UTF-8.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.payload).ok()
    }

    /// Whether the value is null instead of empty. In a compacted topic that deletes the message's key.
    pub fn is_tombstone(&self) -> bool {
        self.record().is_tombstone()
    }

    /// The message's key, if it was sent with one.
    pub fn key(&self) -> Option<&[u8]> {
        self.record().key()
    }

    /// Key and value of each user header, except the producer header.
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

/// How many messages are decoded from a reply at a time. Each refill rescans the batch from its start, so this must not be
/// small. Decoding all at once could take more memory than the batch itself.
const DECODE_CHUNK_MESSAGES: usize = 4096;

/// The undelivered rest of a reply.
#[derive(Debug)]
pub(super) struct BufferedReply {
    pub partition: TopicPartition,
    pub generation: u64,
    fetched: Fetched,
    /// The first offset not yet decoded into `decoded_messages`.
    next_undecoded_offset: u64,
    decoded_messages: VecDeque<Received>,
    _fetch_permit: FetchPermit,
}

impl BufferedReply {
    /// Holds `turn`, so the partition's next reply arrives only after this value is dropped.
    pub fn new(
        partition: TopicPartition,
        generation: u64,
        fetched: Fetched,
        turn: FetchPermit,
    ) -> BufferedReply {
        BufferedReply {
            _fetch_permit: turn,
            partition,
            generation,
            next_undecoded_offset: 0,
            fetched,
            decoded_messages: VecDeque::new(),
        }
    }

    /// The next message, without removing it.
    pub fn peek(&mut self) -> Option<&Received> {
        if self.decoded_messages.is_empty() {
            self.decode_next_chunk();
        }
        self.decoded_messages.front()
    }

    /// Removes and returns the next message.
    pub fn pop(&mut self) -> Option<Received> {
        self.peek()?;
        self.decoded_messages.pop_front()
    }

    fn decode_next_chunk(&mut self) {
        let wanted = self.fetched.requested_range();
        let next = self.next_undecoded_offset.max(wanted.start);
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
                .take(DECODE_CHUNK_MESSAGES);
            let owned = records.map(|record| Received {
                partition: self.partition.clone(),
                offset: record.offset,
                timestamp_us: record.timestamp_us,
                origin_timestamp_us: record.origin_timestamp_us,
                payload: blob.slice_ref(record.payload),
                deliveries: 1,
                generation: self.generation,
                id: record.id,
                next_offset: match Some(record.offset) == last {
                    true => self.fetched.next_offset,
                    false => record.offset + 1,
                },
                headers: blob.slice_ref(record.headers),
            });
            self.decoded_messages.extend(owned);
            if let Some(last) = self.decoded_messages.back() {
                self.next_undecoded_offset = last.offset + 1;
                return;
            }
        }
    }
}
