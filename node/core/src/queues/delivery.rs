//! Cuts a worker's messages out of their batches, so that delivering one does not cost its whole batch.
//!
//! A batch is indexed when it is first delivered in part, and keeps that index. A packed one is expanded then, if the part is small
//! and there is memory. Otherwise it is sent as it is stored.

use super::{Queues, dispatcher::EVICT_LEVEL, reader::Stored};
use imprint_node_base::{permits::Permit, request::CallContext};
use imprint_node_state::queues::Acquired;
use imprint_proto::{
    batch::{BatchPart, IndexedBatch, StampedBatch},
    v1,
};
use std::{ops::Range, sync::Arc};

/// The messages that a group member has acquired in one partition.
pub struct Delivery {
    /// Ascending. Each offset has a message.
    pub acquired: Vec<Acquired>,
    /// Ascending. Only a packed one may hold messages that were not acquired.
    pub parts: Vec<BatchPart>,
    pub epochs: Vec<v1::EpochRange>,
    /// The parts' share of the read budget.
    pub held: Arc<Permit>,
}

/// What a claim was granted, with the batches that it was planned on. Another node may have been first to claim some.
pub(super) struct Claimed {
    pub acquired: Vec<Acquired>,
    pub batches: Vec<Arc<Stored>>,
}

/// A batch's messages as plain batches.
pub(super) struct Pieces {
    batches: Vec<IndexedBatch>,
    /// For an expansion.
    held: Option<Permit>,
}

impl Pieces {
    fn of(batch: &StampedBatch, mut held: Option<Permit>) -> Option<Self> {
        let pieces = batch.expand(0).map(|piece| IndexedBatch::new(piece.ok()?));
        let batches = pieces.collect::<Option<_>>()?;
        if let Some(held) = &mut held {
            held.settle(batch.plain_length());
        }
        Some(Self { batches, held })
    }

    pub fn held_bytes(&self) -> u64 {
        self.held.as_ref().map_or(0, Permit::bytes)
    }

    fn cut(&self, offsets: Range<u64>) -> impl Iterator<Item = BatchPart> {
        let first =
            (self.batches).partition_point(|one| one.batch().next_offset() <= offsets.start);
        (self.batches[first..].iter()).map_while(move |piece| piece.part(offsets.clone()))
    }
}

impl Claimed {
    /// The runs of acquired offsets in a batch.
    fn runs_in(&self, batch: &StampedBatch) -> Vec<Range<u64>> {
        let (start, end) = (batch.base_offset(), batch.next_offset());
        let first = (self.acquired).partition_point(|one| one.offsets.end <= start);
        let acquired = self.acquired[first..].iter().map(|one| &one.offsets);
        let mut runs: Vec<Range<u64>> = Vec::new();
        for offsets in acquired.take_while(|offsets| offsets.start < end) {
            match runs.last_mut().filter(|last| last.end == offsets.start) {
                Some(last) => last.end = offsets.end.min(end),
                None => runs.push(offsets.start.max(start)..offsets.end.min(end)),
            }
        }
        runs
    }
}

fn is_worth_cutting(batch: &StampedBatch, runs: &[Range<u64>]) -> bool {
    let count: u64 = runs.iter().map(|run| run.end - run.start).sum();
    let records = u64::from(batch.record_count());
    (1..records).contains(&count)
        && (!batch.is_packed() || batch.plain_length() / records * count <= batch.len() / 2)
}

impl Queues {
    /// Makes the pieces that [`Queues::delivery`] can use. Safe to cancel.
    pub(super) async fn prepare_pieces(&self, claimed: &Claimed, context: &CallContext) {
        for stored in &claimed.batches {
            let batch = &stored.batch;
            if !stored.pieces.initialized() && is_worth_cutting(batch, &claimed.runs_in(batch)) {
                let make = || async { Box::pin(self.pieces_of(batch, context)).await.ok_or(()) };
                let _ = stored.pieces.get_or_try_init(make).await;
            }
        }
    }

    /// `None` if a packed batch is unreadable, or its expansion would push other batches out.
    async fn pieces_of(&self, batch: &StampedBatch, context: &CallContext) -> Option<Pieces> {
        let Some(packed) = batch.packed().ok()? else {
            return Pieces::of(batch, None);
        };
        let (budget, bytes) = (&self.fetch.read_budget, packed.plain_length());
        let memory = bytes + packed.working_memory();
        if budget.used() + memory > budget.limit() / EVICT_LEVEL {
            return None;
        }
        // The permit goes with the work, which continues if the worker leaves.
        let (batch, held) = (batch.clone(), budget.take_anyway(memory));
        let work = move || Pieces::of(&batch, Some(held));
        let expanded = self.node.compute_in_turn(context.reader(), bytes, work);
        expanded.await.ok()?
    }

    pub(super) fn delivery(&self, claimed: Claimed) -> Delivery {
        let (mut parts, mut epochs) = (Vec::new(), Vec::new());
        for stored in &claimed.batches {
            let (batch, runs) = (&stored.batch, claimed.runs_in(&stored.batch));
            if runs.is_empty() {
                continue;
            }
            epochs.push(v1::EpochRange {
                epoch: stored.epoch,
                start_offset: batch.base_offset(),
            });
            match (stored.pieces.get()).filter(|_| is_worth_cutting(batch, &runs)) {
                Some(pieces) => parts.extend(runs.into_iter().flat_map(|run| pieces.cut(run))),
                None => parts.push(BatchPart::whole(batch.clone())),
            }
        }
        epochs.dedup_by_key(|range| range.epoch);
        let bytes = parts.iter().map(BatchPart::len_bytes).sum();
        Delivery {
            acquired: claimed.acquired,
            parts,
            epochs,
            held: Arc::new(self.fetch.read_budget.take_anyway(bytes)),
        }
    }
}
