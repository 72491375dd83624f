//! Retention: the leader of each partition has its log trimmed and its segments end as the topic's
//! settings say.
//!
//! ```text
//! settings, segments, time ─▶ decide ─▶ trim proposed ─▶ committed: every replica trims alike
//! ```
//!
//! Only the leader reads the settings, which the controller confirms before each trim; what all replicas
//! do follows from the entries that it has committed.
//! A leader that is one no more proposes in vain, and two looks that decide the same change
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
use std::{collections::HashMap, sync::Arc};
use tokio::time::Instant;

/// A check lists this many of the oldest segments. If they all go, it tries again with this many times as many.
const SEGMENTS_AT_FIRST: usize = 4;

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
    clock: Arc<Mutex<SteadyClock>>,
    /// Each partition's tail at its last check. One entry for each partition led here at some time.
    pub active: Mutex<HashMap<GroupId, Tail>>,
    /// The leader epoch, and the end offset and last stamp of each partition's newest expired segment. A mirror may keep many of those,
    /// and each check would read them all. In another epoch, these offsets may hold other batches.
    /// One entry for each partition led here at some time.
    expired: Mutex<HashMap<GroupId, (u64, u64, u64)>>,
    /// The same for a promoted mirror on a low disk, by its records' own timestamps.
    expired_copies: Mutex<HashMap<GroupId, mirrored::ExpiredRun>>,
    kafka_bytes: kafka_bytes::Counts,
}

impl RetentionState {
    pub fn new(clock: Arc<Mutex<SteadyClock>>) -> Self {
        Self {
            clock,
            ..Self::default()
        }
    }

    /// What time it is, for deleting.
    pub fn now(&self, clock: &dyn Clock) -> Now {
        let look = |us| self.clock.lock().look(us, Instant::now());
        clock.expiry_micros().map_or(Now::UNKNOWN, look)
    }

    pub fn forget(&self, group: GroupId) {
        self.active.lock().remove(&group);
        self.expired.lock().remove(&group);
        self.expired_copies.lock().remove(&group);
        self.kafka_bytes.forget(group);
    }

    pub fn retain(&self, keep: impl Fn(GroupId) -> bool) {
        self.active.lock().retain(|group, _| keep(*group));
        self.expired.lock().retain(|group, _| keep(*group));
        self.expired_copies.lock().retain(|group, _| keep(*group));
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
        let (mut max, mut are_sizes_verified) = (SEGMENTS_AT_FIRST, false);
        loop {
            let offsets = stable_offsets(replica);
            let (oldest, rest_bytes) = replica.oldest_segments(offsets.start, max);
            let mut facts = Vec::from_iter(oldest.iter().map(|one| facts_of(one, one.bytes)));
            // The others count as one active segment, which is never deleted.
            let rest = oldest.last().filter(|_| rest_bytes > 0);
            let rest_from = rest.map(|last| last.end_offset);
            facts.extend(rest_from.map(|base_offset| SegmentFacts {
                base_offset,
                end_offset: u64::MAX,
                bytes: rest_bytes,
                sealed: false,
                last_stamp_us: None,
            }));
            let after_oldest: u64 = facts.iter().skip(1).map(|one| one.bytes).sum();
            if !are_sizes_verified && retention.bytes.is_some_and(|limit| after_oldest >= limit) {
                verify_sizes(replica).await?;
                are_sizes_verified = true;
                continue;
            }
            let decision = self
                .judge(group, replica, (offsets, facts), retention, now)
                .await?;
            if rest_from.is_none_or(|from| decision.next.up_to_offset < from) {
                return Ok(decision);
            }
            max = max.saturating_mul(SEGMENTS_AT_FIRST);
        }
    }

    /// As [`RetentionState::look`], with the size limit applied to `size_of` each segment.
    async fn look_with(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        (retention, size_of): (Retention, impl Fn(SegmentSummary) -> u64),
        now: Now,
    ) -> Result<Decision, ReadError> {
        let (offsets, segments) = (stable_offsets(replica), replica.segments());
        let facts = Vec::from_iter(segments.iter().map(|one| facts_of(one, size_of(*one))));
        self.judge(group, replica, (offsets, facts), retention, now)
            .await
    }

    /// Looks up the times that the decision depends on, and decides.
    async fn judge(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        (offsets, mut facts): (LogOffsets, Vec<SegmentFacts>),
        retention: Retention,
        now: Now,
    ) -> Result<Decision, ReadError> {
        let mut unread = Ok(());
        if let Some(age_us) = retention.age_us {
            let has_expired = |stamp| decide::is_expired(stamp, age_us, now);
            let first = facts.partition_point(|s| s.end_offset <= offsets.start);
            let mut unknown_from = first;
            for at in first..facts.len() {
                if !facts[at].sealed || facts[at].end_offset > offsets.commit {
                    break;
                }
                match self
                    .last_stamp(group, replica, &facts[at], has_expired)
                    .await
                {
                    // Earlier ones are older, also those that cannot be read.
                    Ok(Some(stamp)) if has_expired(stamp) => {
                        for segment in &mut facts[unknown_from..=at] {
                            segment.last_stamp_us = Some(stamp);
                        }
                        unknown_from = at + 1;
                    }
                    // Later ones are younger.
                    Ok(stamp) => {
                        facts[at].last_stamp_us = stamp;
                        break;
                    }
                    Err(error) => unread = unread.and(Err(error)),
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
            // Damage must not keep the segments that are proven to go.
            if decision.trim_upto.is_none() {
                unread.and(refined)?;
            }
        }
        Ok(decision)
    }

    /// Stamp of a sealed and committed segment's last batch, or that of a later segment which has expired.
    async fn last_stamp(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        segment: &SegmentFacts,
        has_expired: impl Fn(u64) -> bool,
    ) -> Result<Option<u64>, ReadError> {
        let known = self.expired.lock().get(&group).copied();
        let epoch = replica.epoch();
        if let Some((known_in, end_offset, stamp)) = known
            && known_in == epoch
            && segment.end_offset <= end_offset
            && has_expired(stamp)
        {
            return Ok(Some(stamp));
        }
        let stamp = replica
            .stamp_at(segment.end_offset.saturating_sub(1))
            .await?;
        if let Some(stamp) = stamp.filter(|stamp| has_expired(*stamp)) {
            self.expired
                .lock()
                .insert(group, (epoch, segment.end_offset, stamp));
        }
        Ok(stamp)
    }
}

/// Corrects the sizes that are too high, since a file that has grown would make a size limit delete older segments.
async fn verify_sizes(replica: &dyn Replica) -> Result<(), ReadError> {
    let Some(journal) = replica.history().map(|history| history.local_journal()) else {
        return Ok(());
    };
    let verified = journal.verify_sizes().await;
    verified.map_err(|error| ReadError::Io(error.to_string()))
}

/// With the last stable offset as the commit point, since open transactions are kept.
fn stable_offsets(replica: &dyn Replica) -> LogOffsets {
    let offsets = replica.offsets();
    let commit = replica.stable_offset(offsets.commit);
    LogOffsets {
        commit: commit.unwrap_or(offsets.start),
        ..offsets
    }
}

fn facts_of(segment: &SegmentSummary, bytes: u64) -> SegmentFacts {
    SegmentFacts {
        base_offset: segment.base_offset,
        end_offset: segment.end_offset,
        bytes,
        sealed: segment.sealed,
        last_stamp_us: None,
    }
}
