//! The reads that a window keeps. Its messages are scattered, and blocked ones may take far more than its memory.

use crate::queues::reader::{Stored, Stretch};
use std::{collections::BTreeMap, sync::Arc};

struct Kept {
    read: Stretch,
    /// The read's share of the budget, which lasts as long as any of its batches.
    bytes: u64,
    /// Higher if it was read or claimed from later.
    turn: u64,
}

#[derive(Default)]
pub(super) struct Batches {
    /// By the end of their offsets, which do not overlap.
    reads: BTreeMap<u64, Kept>,
    bytes: u64,
    turns: u64,
}

impl Batches {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The batch with the message at `offset`.
    pub fn get(&self, offset: u64) -> Option<&Arc<Stored>> {
        let (_, kept) = self.reads.range(offset + 1..).next()?;
        kept.read.batch_of(offset)
    }

    pub fn note_used(&mut self, offset: u64) {
        if let Some((_, kept)) = self.reads.range_mut(offset + 1..).next() {
            self.turns += 1;
            kept.turn = self.turns;
        }
    }

    /// First drops the reads that were used longest ago, until the rest is below `max_bytes`. Its own size does not count, or two
    /// large reads that are both needed would replace each other without end.
    pub fn add(&mut self, mut read: Stretch, max_bytes: u64) {
        if let Some((_, next)) = self.reads.range(read.offsets.start + 1..).next() {
            read.end_at(next.read.offsets.start);
        }
        if read.batches.is_empty() {
            return;
        }
        let bytes = read.held_bytes();
        if self.bytes >= max_bytes {
            let mut oldest = Vec::from_iter(self.reads.iter().map(|(end, it)| (it.turn, *end)));
            oldest.sort_unstable_by(|one, other| other.cmp(one));
            while let Some((_, end)) = oldest.pop_if(|_| self.bytes >= max_bytes) {
                self.bytes -= self.reads.remove(&end).map_or(0, |kept| kept.bytes);
            }
        }
        (self.bytes, self.turns) = (self.bytes + bytes, self.turns + 1);
        let turn = self.turns;
        self.reads
            .insert(read.offsets.end, Kept { read, bytes, turn });
    }

    pub fn retain(&mut self, is_needed: impl Fn(&Stretch) -> bool) {
        self.reads.retain(|_, kept| is_needed(&kept.read));
        self.bytes = self.reads.values().map(|kept| kept.bytes).sum();
    }

    /// Drops the reads that begin below `offset`.
    pub fn drop_below(&mut self, offset: u64) {
        let first = self.reads.values().next();
        if first.is_some_and(|kept| kept.read.offsets.start < offset) {
            self.retain(|read| read.offsets.start >= offset);
        }
    }
}
