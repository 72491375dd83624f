//! Retention: the leader of each partition has its log trimmed and its segments end as the topic's
//! settings say.
//!
//! ```text
//! settings, segments, time ─▶ decide ─▶ trim proposed ─▶ committed: every replica trims alike
//! ```
//!
//! Only the leader reads the settings; what all replicas do follows from the entries that it has
//! committed. A leader that is one no more proposes in vain, and two looks that decide the same change
//! nothing more, so nothing here needs to be exact about who leads or when.
//!
//! It must not know how segments are stored: it sees a [`Replica`].

mod clock;
mod decide;
pub mod expiry;
pub mod format;
mod kafka_bytes;
pub mod mirrored;

pub use clock::{Now, SteadyClock};
pub use decide::{Decision, Log, NextDeletion, Retention, SegmentFacts, decide, is_expired};

use crate::backend::{LogOffsets, ReadError, Replica, SegmentSummary};
use imprint_proto::ids::GroupId;
use imprint_raft::seams::Clock;
use parking_lot::Mutex;
use std::collections::HashMap;
use tokio::time::Instant;

/// The end of a log. A change calls for a check before the next regular one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tail {
    active_segment: Option<u64>,
    /// The end offset, if there is an active segment and all its messages are trimmed.
    pub emptied_at: Option<u64>,
}

impl Tail {
    pub fn of(replica: &dyn Replica) -> Self {
        let (log, active_segment) = (replica.offsets(), replica.active_segment());
        Self {
            active_segment,
            emptied_at: (log.start == log.end && active_segment.is_some()).then_some(log.end),
        }
    }
}

/// What looking at partitions remembers.
#[derive(Default)]
pub struct RetentionState {
    clock: Mutex<SteadyClock>,
    /// Each partition's tail at its last check. One entry for each partition led here at some time.
    #[doc(hidden)]
    pub active: Mutex<HashMap<GroupId, Tail>>,
    /// The end offset and last stamp of each partition's oldest segment: finding that out may mean to walk
    /// through the segment. One entry for each partition led here at some time.
    oldest: Mutex<HashMap<GroupId, (u64, u64)>>,
    kafka_bytes: kafka_bytes::Counts,
}

impl RetentionState {
    /// What time it is, for deleting.
    pub fn now(&self, clock: &dyn Clock) -> Now {
        let look = |us| self.clock.lock().look(us, Instant::now());
        clock.expiry_micros().map_or(Now::UNKNOWN, look)
    }

    pub fn forget(&self, group: GroupId) {
        self.active.lock().remove(&group);
        self.oldest.lock().remove(&group);
        self.kafka_bytes.forget(group);
    }

    #[doc(hidden)]
    pub fn retain(&self, keep: impl Fn(GroupId) -> bool) {
        self.active.lock().retain(|group, _| keep(*group));
        self.oldest.lock().retain(|group, _| keep(*group));
        self.kafka_bytes.retain(keep);
    }

    /// What is to go of a replica's log, now and next.
    pub async fn look(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        retention: Retention,
        now: Now,
    ) -> Result<Decision, ReadError> {
        self.look_with(
            group,
            replica,
            (retention, |segment: SegmentSummary| segment.bytes),
            now,
        )
        .await
    }

    /// As [`RetentionState::look`], with the size limit applied to `size_of` each segment.
    async fn look_with(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        (retention, size_of): (Retention, impl Fn(SegmentSummary) -> u64),
        now: Now,
    ) -> Result<Decision, ReadError> {
        let mut offsets = replica.offsets();
        // Open transactions are kept.
        offsets.commit = replica
            .stable_offset(offsets.commit)
            .unwrap_or(offsets.start);
        let mut facts =
            Vec::from_iter(replica.segments().into_iter().map(|segment| SegmentFacts {
                base_offset: segment.base_offset,
                end_offset: segment.end_offset,
                sealed: segment.sealed,
                last_stamp_us: None,
                bytes: size_of(segment),
            }));
        if let Some(age_us) = retention.age_us {
            let may_go = |s: &&mut SegmentFacts| s.sealed && s.end_offset <= offsets.commit;
            let kept = facts.iter_mut().filter(|s| s.end_offset > offsets.start);
            for segment in kept.take_while(may_go) {
                segment.last_stamp_us = self.last_stamp(group, replica, segment).await?;
                // Later ones are younger.
                let stays = |stamp| !decide::is_expired(stamp, age_us, now);
                if segment.last_stamp_us.is_none_or(stays) {
                    break;
                }
            }
        }
        let LogOffsets { start, commit, .. } = offsets;
        let log = Log {
            segments: &facts,
            start,
            commit,
        };
        let mut decision = decide(log, retention, now);
        if let Some(age_us) = retention.age_us {
            let refined = expiry::refine(&mut decision, replica, log, age_us, now).await;
            // Damage in a segment that stays must not keep older ones.
            if decision.trim_upto.is_none() {
                refined?;
            }
        }
        Ok(decision)
    }

    /// Stamp of a sealed and committed segment's last batch. It is cached by the end offset: a history file keeps its base offset
    /// when compaction merges it with later ones.
    async fn last_stamp(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        segment: &SegmentFacts,
    ) -> Result<Option<u64>, ReadError> {
        let known = self.oldest.lock().get(&group).copied();
        if let Some((end_offset, stamp)) = known
            && end_offset == segment.end_offset
        {
            return Ok(Some(stamp));
        }
        let stamp = replica
            .stamp_at(segment.end_offset.saturating_sub(1))
            .await?;
        if let Some(stamp) = stamp {
            self.oldest
                .lock()
                .insert(group, (segment.end_offset, stamp));
        }
        Ok(stamp)
    }
}
