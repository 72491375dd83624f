//! The messages sent to one partition, and the rules for where each may be stored (I2, I3, I4, I8).

use std::collections::BTreeMap;

use bytes::Bytes;
use imprint_proto::batch::StampedBatch;

use super::Invariant::{NoDuplicate, NoPhantom, ProducerOrder, RealTime};
use super::Partition;
use crate::history::{require, violated};

/// Counts the messages sent to a partition. It is the first eight bytes of the payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageId(usize);

struct Sent {
    payload: Bytes,
    /// The client whose messages must keep their order, if any.
    ordered_by: Option<usize>,
    /// The end of what had been acknowledged or read when it was sent.
    not_before: u64,
    refused: bool,
    offset: Option<u64>,
}

#[derive(Default)]
pub struct Messages {
    sent: Vec<Sent>,
    /// By offset.
    stored: Vec<MessageId>,
    /// Each client's last acknowledged message and its offset.
    last_acknowledged: BTreeMap<usize, (MessageId, u64)>,
    /// Each producer id's epoch, next sequence and last message.
    producers: BTreeMap<u64, (u16, u32, MessageId)>,
}

impl Messages {
    pub fn create(
        &mut self,
        partition: &Partition,
        len: usize,
        ordered_by: Option<usize>,
        not_before: u64,
    ) -> (MessageId, Bytes) {
        let id = MessageId(self.sent.len());
        let pattern = [(id.0 as u64).to_le_bytes(), (!partition.id).to_le_bytes()].concat();
        let payload = Bytes::from(pattern.repeat(len.div_ceil(pattern.len())));
        self.sent.push(Sent {
            payload: payload.clone(),
            ordered_by,
            not_before,
            refused: false,
            offset: None,
        });
        (id, payload)
    }

    pub fn offset_of(&self, id: MessageId) -> Option<u64> {
        self.sent[id.0].offset
    }

    pub fn payload_at(&self, offset: u64) -> &[u8] {
        &self.sent[self.stored[offset as usize].0].payload
    }

    /// The client was told that the message is not stored.
    pub fn refused(&mut self, partition: &Partition, id: MessageId) {
        self.sent[id.0].refused = true;
        if let Some(offset) = self.offset_of(id) {
            violated!(
                NoPhantom,
                "{partition}: {id:?} was refused but is at offset {offset}"
            );
        }
    }

    pub fn acknowledged(&mut self, partition: &Partition, id: MessageId, offset: u64) {
        let client = self.sent[id.0].ordered_by;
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
        for frame in batch.frames() {
            self.store(partition, frame.payload);
        }
        let Some(stamp) = batch.producer() else {
            return;
        };
        let offset = batch.base_offset();
        let ids = &self.stored[offset as usize..];
        let next = (
            stamp.epoch,
            stamp.next_sequence(batch.message_count()),
            ids[ids.len() - 1],
        );
        let follows = match self.producers.insert(stamp.producer_id, next) {
            Some((epoch, sequence, last)) if epoch == stamp.epoch => {
                require!(
                    NoDuplicate,
                    stamp.first_sequence >= sequence,
                    "{partition}: offset {offset} repeats {stamp:?}"
                );
                stamp.first_sequence == sequence && last < ids[0]
            }
            Some((epoch, ..)) if epoch > stamp.epoch => false,
            _ => stamp.first_sequence == 0,
        };
        require!(
            ProducerOrder,
            follows && ids.is_sorted(),
            "{partition}: {stamp:?} at offset {offset} is out of order"
        );
    }

    fn store(&mut self, partition: &Partition, payload: &[u8]) {
        let offset = self.stored.len() as u64;
        let id = payload
            .first_chunk()
            .map_or(u64::MAX, |id| u64::from_le_bytes(*id));
        let id = MessageId(id as usize);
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
        if let Some(first) = sent.offset.replace(offset) {
            violated!(
                NoDuplicate,
                "{partition}: {id:?} is at offsets {first} and {offset}"
            );
        }
        require!(
            RealTime,
            offset >= sent.not_before,
            "{partition}: {id:?} at offset {offset} precedes an earlier append"
        );
        self.stored.push(id);
    }
}
