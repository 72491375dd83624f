//! Reads stored batches from a local replica, in turns and within the read budget.

use super::{
    Fetch,
    poll::{FirstBatch, Wanted, failed_read},
};
use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    permits::Permit,
    turns::{SMALL_BYTES, Work},
};
use imprint_node_state::backend::Replica;
use imprint_proto::batch::StampedBatch;
use imprint_raft::journal::StampedRead;
use std::{ops::Range, time::Duration};

/// A reader that is at most this far behind the writer follows the tail.
const MAX_TAIL_AGE: Duration = Duration::from_secs(2);
/// A reader that lacks no more than these probably fits the reserve of the read budget.
const FEW_MESSAGES: u64 = 100;

pub(super) fn byte_count(batches: &[StampedBatch]) -> u64 {
    batches.iter().map(StampedBatch::len).sum()
}

impl Fetch {
    /// Reads once the budget allows it.
    pub(super) async fn read_in_budget(
        &self,
        replica: &dyn Replica,
        offsets: Range<u64>,
        want: &Wanted,
    ) -> Result<(StampedRead, Permit), Failure> {
        let (budget, offset) = (&self.read_budget, offsets.start);
        let mut max_bytes = want.max_bytes.min(budget.reply_bytes(0));
        if !budget.has_room(max_bytes) && offsets.end - offset <= FEW_MESSAGES {
            max_bytes = max_bytes.min(SMALL_BYTES);
        }
        let cached = self.read_from_memory(replica, offsets.clone(), max_bytes, want.reader);
        if let Some(read) = cached.await {
            return Ok(read);
        }
        // Readers that wait for the bucket must not hold the budget of the others.
        if !want.load(replica, offset, want.latest).await {
            let message = format!("offset {offset} is still being loaded from the bucket");
            return Err(Subreason::BucketUnavailable.failure(message));
        }
        loop {
            let turn = self
                .node
                .turns
                .take(Work::Offloaded, want.reader, max_bytes);
            let turn = turn.await;
            let (turn, mut held) = match budget.take(max_bytes) {
                Some(held) => (Some(turn), held),
                None => {
                    drop(turn);
                    (
                        None,
                        want.wait_for_budget(budget.take_when_free(max_bytes))
                            .await?,
                    )
                }
            };
            let read = replica.batches_at_most(offsets.clone(), max_bytes).await;
            let read = read.map_err(|error| failed_read(error, replica, offset))?;
            held.settle(read.as_ref().map_or(0, |read| byte_count(&read.batches)));
            if let Some(turn) = turn {
                turn.settle(held.bytes());
            }
            match read {
                Ok(read) => return Ok((read, held)),
                Err(bytes) if want.first_batch == FirstBatch::Whole => max_bytes = bytes,
                Err(bytes) => {
                    let message = format!("the first batch has {bytes} bytes");
                    return Err(Failure::new(Reason::OverloadedBytes, message));
                }
            }
        }
    }

    /// Reads if neither the disk nor the budget makes it wait.
    pub(super) async fn read_from_memory(
        &self,
        replica: &dyn Replica,
        offsets: Range<u64>,
        max_bytes: u64,
        reader: u64,
    ) -> Option<(StampedRead, Permit)> {
        let (budget, turns) = (&self.read_budget, &self.node.turns);
        if offsets.start < replica.history_end() {
            return None;
        }
        // A read that does not block can be counted afterwards, or dropped: a thread runs only one at a time.
        if let Some(read) = self.tail_read(replica, &offsets, max_bytes) {
            let held = budget.take(byte_count(&read.batches))?;
            turns.take(Work::Live, reader, held.bytes()).await;
            return Some((read, held));
        }
        let turn = turns.take(Work::Backlog, reader, max_bytes).await;
        let read = budget
            .has_room(max_bytes)
            .then(|| replica.try_batches(offsets, max_bytes));
        let read = read.flatten();
        let bytes = read.as_ref().map_or(0, |read| byte_count(&read.batches));
        turn.settle(bytes);
        Some((read?, budget.take(bytes)?))
    }

    /// `None` unless the tail cache has the batches, and they are either few or recent.
    fn tail_read(
        &self,
        replica: &dyn Replica,
        offsets: &Range<u64>,
        max_bytes: u64,
    ) -> Option<StampedRead> {
        let first = replica.tail_batches(offsets.clone(), max_bytes.min(SMALL_BYTES))?;
        if first.next_offset >= offsets.end {
            return Some(first);
        }
        let now_us = self.node.io()?.clock.now_micros();
        let age_us = now_us.abs_diff(first.batches.first()?.base_timestamp());
        (Duration::from_micros(age_us) <= MAX_TAIL_AGE).then_some(())?;
        replica.tail_batches(offsets.clone(), max_bytes)
    }
}
