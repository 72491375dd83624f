//! What the controller does after an operator has truncated its log: it skips every id that the lost entries may have given out.
//!
//! Nobody knows how many those were, and a later cut may lose this command too. So the counters jump to the time, which has grown faster.

use super::{ControllerState, mutation::Mutation};
use crate::{failure::Failure, version::FENCED_CUTS};
use bytes::Bytes;
use imprint_proto::envelope;
use std::sync::Arc;

/// The least jump of a counter, for a clock that is behind.
const MIN_SKIPPED: u64 = 1 << 32;

envelope! {
    /// A section of the controller's state: the skipped ids, each range from its first to its end. Their data is kept.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct LostIds: version 0, compat 0 {
        partitions: Vec<(u64, u64)>,
        replicas: Vec<(u64, u64)>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct SkipLostIds: version 0, compat 0 {
        now_us: u64,
    }
}

impl LostIds {
    pub fn was_cut(&self) -> bool {
        !self.partitions.is_empty()
    }

    pub fn has_partition(&self, id: u64) -> bool {
        has(&self.partitions, id)
    }

    pub fn has_replica(&self, id: u64) -> bool {
        has(&self.replicas, id)
    }
}

fn has(ranges: &[(u64, u64)], id: u64) -> bool {
    ranges.iter().any(|(from, to)| (*from..*to).contains(&id))
}

fn skip(next: &mut u64, time: u64) -> (u64, u64) {
    let to = next.saturating_add(MIN_SKIPPED).max(time);
    (std::mem::replace(next, to), to)
}

impl Mutation for SkipLostIds {
    const KIND: u32 = 27;
    const FEATURE: &'static str = FENCED_CUTS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let (now_ms, lost) = (
            self.now_us / 1000,
            Arc::make_mut(&mut state.sections.lost_ids),
        );
        lost.partitions
            .push(skip(&mut state.next_partition_id, now_ms));
        lost.replicas.push(skip(&mut state.next_replica_id, now_ms));
        skip(&mut state.next_topic_id, now_ms);
        // A link skips up to 2^48 of them.
        let (_, first_producer_id) = skip(&mut state.producers.next_id(), self.now_us);
        state.producers.skip_to(first_producer_id);
        state.producers.use_up_epochs();
        state.raise_new_epochs();
        state.count_recovery();
        // The lost entries may have moved the bucket.
        let tiering = Arc::make_mut(&mut state.sections.tiering);
        tiering.is_paused |= tiering.url.is_some();
        Ok(Bytes::new())
    }
}
