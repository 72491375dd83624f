//! The retention of a promoted mirror, which keeps at least what its source would.
//!
//! The same limits would delete more here: small batches take more bytes than in Kafka, and the source deletes only whole segments,
//! whose bounds are unknown. So the size limit counts Kafka's bytes, and while the log has copied records:
//!
//! * it is one segment higher;
//! * the last copied records do not count, up to the largest segment that the source may have written under earlier configs;
//! * in a compacted topic none of them count, since the source may have removed any;
//! * records from Kafka age from the promotion.
//!
//! What these rules spare is the topic's *excess*. It may go when disks run low: see [`RetentionState::excess_end`].

pub use super::kafka_bytes::{KafkaCount, KafkaCountQuery, KafkaCountRecord, KafkaCounts};

use super::kafka_bytes::CountedLog;
use super::{Decision, NextDeletion, Now, Retention, RetentionState, is_expired, verify_sizes};
use crate::{
    backend::{ReadError, Replica, SegmentSummary},
    controller::{
        ControllerState, TopicRecord,
        settings::{RETENTION_IN_KAFKA_BYTES, TopicSettings},
    },
};
use imprint_proto::{
    ids::{GroupId, NodeId},
    kafka::max_timestamp,
};
use imprint_raft::planted::Bug;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};
use tokio::time::Instant;

/// Kafka's limit.
pub const MAX_SOURCE_SEGMENT_BYTES: u64 = 2 << 30;

/// How one partition's retention differs from an ordinary topic's. The default is no difference.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct SourceRules {
    counts_kafka_bytes: bool,
    /// The source had deleted the offsets below this.
    floor: u64,
    copied_end: u64,
    uncounted_bytes: u64,
    extra_bytes: u64,
    ages_from_us: u64,
}

impl SourceRules {
    /// Until its promotion a mirror needs none, since it keeps all that the source has.
    pub fn of(
        state: &ControllerState,
        (topic, index): (&TopicRecord, u32),
        replica: &dyn Replica,
    ) -> Self {
        let mirrors = &state.sections.mirrors;
        if mirrors.unpromoted(topic).is_some() || Bug::MirrorCountsOwnBytes.is_planted() {
            return Self::default();
        }
        let mut rules = Self {
            counts_kafka_bytes: TopicSettings::of(&topic.settings).retention_in_kafka_bytes,
            ..Self::default()
        };
        if let Some(mirror) = mirrors.of(topic)
            && let Some(partition) = mirror.partitions.get(index as usize)
            && replica.offsets().start < partition.promoted_end
        {
            (rules.floor, rules.copied_end) = (partition.floor, partition.promoted_end);
            rules.uncounted_bytes = mirror
                .tombstone_ms
                .map_or(MAX_SOURCE_SEGMENT_BYTES, |_| u64::MAX);
            rules.extra_bytes = replica.roll_settings().segment_bytes;
            if mirror.is_from_kafka() {
                // A mirror has the setting only if it followed its source at logical version 6.
                rules.counts_kafka_bytes |=
                    !topic.settings.contains_key(RETENTION_IN_KAFKA_BYTES.name);
                rules.ages_from_us = mirror.promoted_us.unwrap_or(0);
            }
        }
        rules
    }

    /// Whether the partition may keep more than its limits say.
    pub fn spares_records(&self) -> bool {
        self.copied_end > 0
    }

    /// Whether the size limit needs Kafka's bytes, now or once it is reached.
    fn needs_counts(&self, retention: Retention) -> bool {
        self.counts_kafka_bytes && retention.bytes.is_some()
    }

    fn log<'a>(&self, group: GroupId, replica: &'a dyn Replica) -> CountedLog<'a> {
        CountedLog {
            group,
            replica,
            copied_end: self.copied_end,
        }
    }

    /// By base offset, what each segment counts towards the size limit.
    fn counted(
        &self,
        segments: &[SegmentSummary],
        size_of: impl Fn(&SegmentSummary) -> u64,
    ) -> BTreeMap<u64, u64> {
        let mut uncounted = self.uncounted_bytes;
        BTreeMap::from_iter(segments.iter().rev().map(|segment| {
            let size = size_of(segment);
            let spared = if segment.base_offset < self.copied_end {
                size.min(uncounted)
            } else {
                0
            };
            uncounted -= spared;
            (segment.base_offset, size - spared)
        }))
    }
}

impl RetentionState {
    /// Reads what [`RetentionState::look_as_source`] has to count. Returns false if that is not done by `until`.
    pub async fn count(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        (retention, rules): (Retention, SourceRules),
        turns: &crate::turns::Turns,
        until: Instant,
    ) -> bool {
        if !rules.needs_counts(retention) {
            return true;
        }
        // Batches are counted while they are new and cached, but read from the bucket only when their count matters.
        let stored = replica.segments().iter().map(|one| one.bytes).sum();
        let from = match Some(stored) > retention.bytes {
            true => 0,
            false => replica.local_start(),
        };
        let log = rules.log(group, replica);
        self.kafka_bytes.update(log, from, turns, until).await
    }

    /// Partitions with a replica on these nodes are counted at full speed.
    pub fn set_short_nodes(&self, nodes: BTreeSet<NodeId>) {
        *self.kafka_bytes.short_nodes.lock() = nodes;
    }

    /// On a follower, gets the counts that it lacks from `ask_leader`, and stores them.
    pub async fn follow_counts<Answer: Future<Output = Option<KafkaCounts>>>(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        (retention, rules): (Retention, SourceRules),
        ask_leader: impl FnOnce(KafkaCountQuery) -> Answer,
    ) {
        let log = rules.log(group, replica);
        if rules.needs_counts(retention)
            && let Some(query) = self.kafka_bytes.query(log).await
            && let Some(answer) = ask_leader(query).await
        {
            self.kafka_bytes.learn(log, answer).await;
        }
    }

    /// The leader's side of [`RetentionState::follow_counts`]. Uses only memory.
    pub fn kafka_counts(&self, query: &KafkaCountQuery) -> KafkaCounts {
        self.kafka_bytes.answer(query)
    }

    /// As [`RetentionState::look`], but spares what the source would keep.
    pub async fn look_as_source(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        (retention, rules): (Retention, SourceRules),
        now: Now,
    ) -> Result<Decision, ReadError> {
        let mut decision = self.look(group, replica, retention, now).await?;
        if decision.trim_upto.is_some() && rules != SourceRules::default() {
            let lenient = Retention {
                bytes: retention
                    .bytes
                    .map(|limit| limit.saturating_add(rules.extra_bytes)),
                age_us: retention
                    .age_us
                    .filter(|age_us| is_expired(rules.ages_from_us, *age_us, now)),
            };
            let sizes = rules.counted(&replica.segments(), |segment| {
                self.size_of(group, replica, rules, segment)
            });
            let size_of =
                |segment: SegmentSummary| sizes.get(&segment.base_offset).copied().unwrap_or(0);
            let at_source = self
                .look_with(group, replica, (lenient, size_of), now)
                .await?;
            decision.spare_from(at_source.trim_upto.unwrap_or(0).max(rules.floor), replica);
        }
        Ok(decision)
    }

    /// The records below this offset exceed the topic's limits, if nothing is spared for the source's sake. Needs no bucket.
    pub async fn excess_end(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        (retention, rules): (Retention, SourceRules),
        now: Now,
    ) -> Result<u64, ReadError> {
        if retention.bytes.is_some() {
            verify_sizes(replica).await?;
        }
        let log = rules.log(group, replica);
        let size_of = |segment| self.size_of(group, replica, rules, &segment);
        let decision = self.look_with(group, replica, (retention, size_of), now);
        let end = decision.await?.trim_upto.unwrap_or(0);
        Ok(match retention.age_us.filter(|_| rules.ages_from_us > 0) {
            Some(age_us) => {
                // These times are not this cluster's stamps, so a steady clock proves nothing about them.
                let now = Now {
                    steady_us: 0,
                    ..now
                };
                let has_expired = |time_us| is_expired(time_us, age_us, now);
                self.expired_copies_end(log, end, has_expired).await
            }
            None => end,
        })
    }

    /// A segment's size as the topic's limit measures it, as far as it is counted.
    pub fn size_of(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        rules: SourceRules,
        segment: &SegmentSummary,
    ) -> u64 {
        match rules.counts_kafka_bytes {
            true => self.kafka_bytes.bytes(rules.log(group, replica), segment),
            false => segment.bytes,
        }
    }

    /// The end of the copied segments after `from` that Kafka would delete: by their records' own timestamps, which may be far
    /// older than their arrival here. It stops at a segment that has none, or whose index can't be read from this disk.
    async fn expired_copies_end(
        &self,
        log: CountedLog<'_>,
        from: u64,
        has_expired: impl Fn(u64) -> bool,
    ) -> u64 {
        let (replica, epoch) = (log.replica, log.replica.epoch());
        let from = from.max(replica.offsets().start);
        let known = self.expired_copies.lock().get(&log.group).cloned();
        let still_holds = |run: &ExpiredRun| {
            run.epoch == epoch && run.offsets.contains(&from) && has_expired(run.newest_us)
        };
        let mut run = known.filter(still_holds).unwrap_or(ExpiredRun {
            epoch,
            offsets: from..from,
            newest_us: 0,
        });
        for segment in replica.segments() {
            let rest = run.offsets.end..segment.end_offset;
            if rest.is_empty() {
                continue;
            }
            if rest.end > log.copied_end || rest.start < replica.local_start() {
                break;
            }
            let newest_us = newest_record_us(replica, rest).await;
            let Some(newest_us) = newest_us.filter(|time_us| has_expired(*time_us)) else {
                break;
            };
            (run.offsets.end, run.newest_us) = (segment.end_offset, run.newest_us.max(newest_us));
        }
        let end = run.offsets.end;
        self.expired_copies.lock().insert(log.group, run);
        end
    }
}

/// Consecutive copied segments whose records had all expired by their own timestamps.
#[derive(Clone)]
pub(super) struct ExpiredRun {
    epoch: u64,
    offsets: Range<u64>,
    newest_us: u64,
}

/// The highest timestamp of the records in a part of one segment; `None` if it is unknown, or none has any.
async fn newest_record_us(replica: &dyn Replica, mut offsets: Range<u64>) -> Option<u64> {
    let mut newest_ms = 0;
    while !offsets.is_empty() {
        // A step reads at most one block of the index.
        let step = replica.step_by_record_time(offsets.clone(), None, u64::MAX);
        let step = step.await?;
        newest_ms = newest_ms.max(step.skipped_max_ms.unwrap_or(0));
        let mut next = step.skipped_to;
        for batch in &step.block.batches {
            newest_ms = newest_ms.max(max_timestamp(batch).ok()?);
            next = batch.next_offset();
        }
        offsets.start = Some(next).filter(|next| *next > offsets.start)?;
    }
    (newest_ms > 0).then(|| newest_ms.cast_unsigned().saturating_mul(1000))
}

impl Decision {
    /// Keeps the offsets from `limit` on, for the sake of a mirror's source.
    pub fn spare_from(&mut self, limit: u64, replica: &dyn Replica) {
        if self.trim_upto <= Some(limit) {
            return;
        }
        let (start, mut freed) = (replica.offsets().start, replica.segments());
        freed.retain(|one| start < one.end_offset && one.end_offset <= limit);
        (self.trim_upto, self.segments) = ((limit > start).then_some(limit), freed.len() as u64);
        self.next = match self.trim_upto {
            Some(up_to_offset) => NextDeletion {
                up_to_offset,
                bytes: freed.iter().map(|one| one.bytes).sum(),
                ..NextDeletion::default()
            },
            None => NextDeletion::none("the topic keeps what its source would"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_copied_bytes_do_not_count() {
        let segments = [0, 10, 20, 30].map(|base_offset| SegmentSummary {
            base_offset,
            end_offset: base_offset + 10,
            bytes: 100,
            sealed: true,
        });
        let rules = SourceRules {
            copied_end: 30,
            uncounted_bytes: 150,
            ..SourceRules::default()
        };
        let counted = rules.counted(&segments, |segment| segment.bytes);
        assert_eq!(Vec::from_iter(counted.into_values()), [100, 50, 0, 100]);
    }
}
