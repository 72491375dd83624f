//! The messages sent to one partition, and the rules for where each may be stored (I2, I3, I4, I8).

use std::collections::BTreeMap;

use bytes::Bytes;
use imprint_client::{Record, records_of};
use imprint_proto::batch::StampedBatch;

use super::Invariant::{DenseOffsets, Integrity, NoDuplicate, NoPhantom, ProducerOrder, RealTime};
use super::Partition;
use super::content::{Content, HEADER_BODY_BYTES, body};
use super::producers::Producers;
use crate::history::{note, require, violated};

/// Holds the label of a message whose id the library chooses.
pub(crate) const LABEL_HEADER: &str = "label";
/// The upper half of every label.
const LABEL_MARK: u128 = u64::from_be_bytes(*b"labelled") as u128;

/// Counts the messages sent to a partition. It is the first eight bytes of the payload, unless the message has a label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageId(usize);

impl MessageId {
    /// Names a message whatever its payload is.
    pub(crate) fn label(self) -> u128 {
        (LABEL_MARK << 64) | self.0 as u128
    }

    fn of(record: &Record<'_>) -> Self {
        let header = record.header(LABEL_HEADER).and_then(<[u8]>::first_chunk);
        let label = header.map_or(record.id(), |label| u128::from_be_bytes(*label));
        let id = match body(record).first_chunk() {
            _ if label >> 64 == LABEL_MARK => label as u64,
            Some(id) => u64::from_le_bytes(*id),
            None => u64::MAX,
        };
        Self(id as usize)
    }
}

struct Sent {
    payload: Bytes,
    /// The client whose messages must keep their order, if any.
    ordered_by: Option<usize>,
    /// The end of what had been acknowledged or read when it was sent.
    not_before: u64,
    refused: bool,
    /// As it was stored.
    key: Option<Bytes>,
    /// More than one only after an eviction.
    offsets: Vec<u64>,
    /// The producer id of its last copy.
    producer: Option<u64>,
}

pub struct Messages {
    sent: Vec<Sent>,
    /// By offset.
    stored: Vec<MessageId>,
    /// The timestamps that Kafka clients see, by offset. Only on a topic without transactions.
    pub times_ms: Vec<i64>,
    /// Each client's last acknowledged message and its offset.
    last_acknowledged: BTreeMap<usize, (MessageId, u64)>,
    pub producers: Producers,
    is_keyed: bool,
}

impl Messages {
    pub fn new(max_producers: Option<usize>, is_keyed: bool) -> Self {
        Self {
            is_keyed,
            sent: Vec::new(),
            stored: Vec::new(),
            times_ms: Vec::new(),
            last_acknowledged: BTreeMap::new(),
            producers: Producers::new(max_producers),
        }
    }

    pub fn create(
        &mut self,
        partition: &Partition,
        len: usize,
        ordered_by: Option<usize>,
        not_before: u64,
    ) -> (MessageId, Bytes) {
        let id = self.next_id();
        let pattern = [(id.0 as u64).to_le_bytes(), (!partition.id).to_le_bytes()].concat();
        let len = match self.is_keyed && Content::keyed(&pattern).header.is_some() {
            true => HEADER_BODY_BYTES,
            false => len,
        };
        let payload = Bytes::from(pattern.repeat(len.div_ceil(pattern.len())));
        (self.add(payload.clone(), ordered_by, not_before), payload)
    }

    pub(super) fn add(
        &mut self,
        payload: Bytes,
        ordered_by: Option<usize>,
        not_before: u64,
    ) -> MessageId {
        let id = self.next_id();
        self.sent.push(Sent {
            payload,
            ordered_by,
            not_before,
            refused: false,
            key: None,
            offsets: Vec::new(),
            producer: None,
        });
        id
    }

    /// The log is about to be read again from its start, and may end earlier.
    pub(super) fn forget_offsets(&mut self) {
        for sent in &mut self.sent {
            (sent.not_before, sent.producer) = (0, None);
            sent.offsets.clear();
        }
        *self = Self {
            sent: std::mem::take(&mut self.sent),
            ..Self::new(None, self.is_keyed)
        };
    }

    pub fn next_id(&self) -> MessageId {
        MessageId(self.sent.len())
    }

    pub fn offsets_of(&self, id: MessageId) -> &[u64] {
        &self.sent[id.0].offsets
    }

    pub fn payload_at(&self, offset: u64) -> &[u8] {
        &self.sent[self.stored[offset as usize].0].payload
    }

    pub fn key_at(&self, offset: u64) -> Option<&[u8]> {
        self.sent[self.stored[offset as usize].0].key.as_deref()
    }

    /// The client was told that the message is not stored.
    pub fn refused(&mut self, partition: &Partition, id: MessageId) {
        self.sent[id.0].refused = true;
        if let Some(offset) = self.offsets_of(id).first() {
            violated!(
                NoPhantom,
                "{partition}: {id:?} was refused but is at offset {offset}"
            );
        }
    }

    /// The message is stored. Its first copy has to be in order.
    pub fn acknowledged(&mut self, partition: &Partition, id: MessageId) {
        let (client, offset) = (self.sent[id.0].ordered_by, self.offsets_of(id)[0]);
        if let Some((other, at)) =
            client.and_then(|client| self.last_acknowledged.insert(client, (id, offset)))
        {
            require!(
                ProducerOrder,
                (other < id) == (at < offset),
                "{partition}: {other:?} is at offset {at}, {id:?} at {offset}"
            );
        }
    }

    /// The next batch of the committed log.
    pub fn committed(&mut self, partition: &Partition, batch: &StampedBatch) {
        if batch.is_transactional() {
            // The ledger follows these.
            let end = batch.next_offset() as usize;
            return self.stored.resize(end, MessageId(usize::MAX));
        }
        let producer = batch.producer().map(|stamp| stamp.producer_id);
        for piece in batch.expand(0) {
            let piece = piece.unwrap_or_else(|error| violated!(Integrity, "{partition}: {error}"));
            for record in records_of(&piece) {
                self.store(partition, &record, producer);
                self.times_ms
                    .push((record.origin_timestamp_us / 1000) as i64);
            }
        }
        require!(
            DenseOffsets,
            self.stored.len() as u64 == batch.next_offset(),
            "{partition}: the records of the batch at {} do not fill its span",
            batch.base_offset()
        );
        let ids = &self.stored[batch.base_offset() as usize..];
        self.producers.committed(partition, batch, ids);
    }

    fn store(&mut self, partition: &Partition, record: &Record<'_>, producer: Option<u64>) {
        let offset = self.stored.len() as u64;
        let (id, key, payload) = (MessageId::of(record), record.key(), body(record));
        let Some(sent) = self
            .sent
            .get_mut(id.0)
            .filter(|sent| sent.payload == payload)
        else {
            violated!(
                NoPhantom,
                "{partition}: nobody sent the message at offset {offset}"
            );
        };
        require!(
            NoPhantom,
            !sent.refused,
            "{partition}: {id:?} was refused but is at offset {offset}"
        );
        if let Some(&earlier) = sent.offsets.last() {
            // As on Kafka, a retry is stored again if its producer was evicted while it was in flight. That may be before its
            // first copy: the retry of an earlier batch is then out of order, and the client sends both again.
            let since = earlier.min(sent.not_before.saturating_sub(1));
            let was_evicted = |id| self.producers.was_evicted_since(id, since);
            require!(
                NoDuplicate,
                sent.producer.is_some_and(was_evicted),
                "{partition}: {id:?} is at offsets {earlier} and {offset}"
            );
            note!("{partition}: {id:?} is stored again at {offset}, after an eviction");
        }
        sent.offsets.push(offset);
        (sent.producer, sent.key) = (producer, key.map(Bytes::copy_from_slice));
        require!(
            RealTime,
            offset >= sent.not_before,
            "{partition}: {id:?} at offset {offset} precedes an earlier append"
        );
        self.stored.push(id);
    }
}
