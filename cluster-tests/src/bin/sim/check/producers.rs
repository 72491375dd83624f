//! The producers of one partition's committed log: their sequences (I3, I4), and which of them the partition has evicted.

use std::collections::{BTreeMap, VecDeque};

use imprint_proto::batch::StampedBatch;

use super::Invariant::{NoDuplicate, ProducerOrder};
use super::{MessageId, Partition};
use crate::history::{note, require};

#[derive(Clone, Copy)]
struct LastBatch {
    epoch: u16,
    next_sequence: u32,
    last_message: MessageId,
}

pub struct Producers {
    /// `limits.max_producers`
    cap: usize,
    /// The one that wrote last is at the back.
    remembered: VecDeque<(u64, LastBatch)>,
    /// The offset of the batch that last evicted each producer.
    evicted_by: BTreeMap<u64, u64>,
}

impl Producers {
    pub fn new(cap: Option<usize>) -> Self {
        Self {
            cap: cap.unwrap_or(usize::MAX),
            remembered: VecDeque::new(),
            evicted_by: BTreeMap::new(),
        }
    }

    /// Whether the partition may have forgotten what the producer wrote at `offset`.
    pub fn was_evicted_since(&self, producer_id: u64, offset: u64) -> bool {
        self.evicted_by
            .get(&producer_id)
            .is_some_and(|evicted_by| *evicted_by > offset)
    }

    /// The next batch of the committed log, and its messages.
    pub fn committed(&mut self, partition: &Partition, batch: &StampedBatch, ids: &[MessageId]) {
        let Some(stamp) = batch.producer() else {
            return;
        };
        let (id, offset) = (stamp.producer_id, batch.base_offset());
        let at = self.remembered.iter().position(|(other, _)| *other == id);
        let follows = match at.and_then(|at| self.remembered.remove(at)) {
            Some((_, last)) if last.epoch == stamp.epoch => {
                require!(
                    NoDuplicate,
                    stamp.first_sequence >= last.next_sequence,
                    "{partition}: offset {offset} repeats {stamp:?}"
                );
                stamp.first_sequence == last.next_sequence && last.last_message < ids[0]
            }
            Some((_, last)) => last.epoch < stamp.epoch && stamp.first_sequence == 0,
            None => stamp.first_sequence == 0 || self.evicted_by.contains_key(&id),
        };
        require!(
            ProducerOrder,
            follows && ids.is_sorted(),
            "{partition}: {stamp:?} at offset {offset} is out of order"
        );
        let last = LastBatch {
            epoch: stamp.epoch,
            next_sequence: stamp.next_sequence(batch.span()),
            last_message: ids[ids.len() - 1],
        };
        self.remembered.push_back((id, last));
        if self.remembered.len() > self.cap
            && let Some((oldest, _)) = self.remembered.pop_front()
        {
            note!("{partition}: offset {offset} evicts producer {oldest}");
            self.evicted_by.insert(oldest, offset);
        }
    }
}
