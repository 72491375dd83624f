//! The compaction loop: on each compacted partition that this node leads, closes the active segment when it is old enough, and
//! adopts the closed segments as history.
//!
//! A visit that finds nothing to do uses only memory, and wakes no Raft group. Nothing that matters is remembered between
//! visits, so a new leader simply continues.

use crate::{
    backend::{ProposeError, ReadError, Replica},
    controller::{ControllerState, TopicRecord, settings::TopicSettings},
    core::Core,
    retention::expiry,
    version::COMPACTION,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use imprint_proto::ids::GroupId;
use imprint_raft::consensus::history::StepError;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

const VISIT_EVERY: Duration = Duration::from_millis(500);
/// The pause after a failed visit doubles up to this, since each may hash segments and append entries.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
const PARTITIONS_AT_A_TIME: usize = 8;
/// The age at which the active segment is closed if the topic sets no limit; Kafka's default of `segment.ms`.
const DEFAULT_SEGMENT_SPAN_US: u64 = 7 * 24 * 3600 * 1_000_000;

/// What the visits to one partition remember.
#[derive(Debug, Clone, Copy, Default)]
struct Memory {
    /// The first offset of the active segment, and its server time.
    first_stamp: Option<(u64, u64)>,
    /// After a failure: the time of the next attempt, and the pause before it.
    retry: Option<(Instant, Duration)>,
}

struct Partition {
    topic: Arc<TopicRecord>,
    /// `None` while a visit is queued or running.
    memory: Option<Memory>,
}

#[derive(Debug, thiserror::Error)]
enum VisitError {
    #[error("could not read the active segment: {0}")]
    Read(#[from] ReadError),
    #[error("could not close the active segment: {0}")]
    Roll(#[from] ProposeError),
    #[error("could not adopt segments: {0}")]
    Adopt(#[from] StepError),
}

impl VisitError {
    /// Whether the leader, the settings or the log changed meanwhile, which is no failure.
    fn is_outdated(&self) -> bool {
        matches!(
            self,
            Self::Roll(ProposeError::NotLeader { .. })
                | Self::Adopt(StepError::NotLeader | StepError::NotWanted | StepError::Void)
        )
    }
}

/// Runs until the node stops taking calls.
pub(crate) async fn run(core: Arc<Core>) {
    let mut states = core.parts.controller.clone();
    let mut stopping = core.stopping();
    let mut partitions: BTreeMap<GroupId, Partition> = BTreeMap::new();
    let mut queued: VecDeque<Visit<'_>> = VecDeque::new();
    let mut running = FuturesUnordered::new();
    let mut next = Instant::now();
    states.mark_changed();
    loop {
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => return,
            Some((group, memory)) = running.next() => {
                if let Some(Partition { memory: slot, .. }) = partitions.get_mut(&group) {
                    *slot = Some(memory);
                }
            }
            () = tokio::time::sleep_until(next), if !partitions.is_empty() => {
                next = Instant::now() + VISIT_EVERY;
                let due = |(group, partition)| Visit::if_due(&core, group, partition);
                queued.extend(partitions.iter_mut().filter_map(due));
            }
            changed = states.changed() => match changed {
                Ok(()) => partitions = compacted_partitions(&states.borrow_and_update(), &partitions),
                Err(_) => return,
            },
        }
        while running.len() < PARTITIONS_AT_A_TIME
            && let Some(visit) = queued.pop_front()
        {
            running.push(visit.run());
        }
    }
}

/// Whether steps may run on the topic's partitions.
fn is_compacted(state: &ControllerState, topic: &TopicRecord) -> bool {
    state.versions.is_on(COMPACTION)
        && !topic.is_internal()
        && TopicSettings::of(&topic.settings).is_compacted()
        && !state.sections.restore.is_filling(topic)
}

fn compacted_partitions(
    state: &ControllerState,
    before: &BTreeMap<GroupId, Partition>,
) -> BTreeMap<GroupId, Partition> {
    let mut partitions = BTreeMap::new();
    for topic in state.topics.values().filter(|t| is_compacted(state, t)) {
        for group in topic.partitions.iter().map(|p| GroupId(p.partition_id)) {
            let known = before.get(&group).map(|known| known.memory);
            let (topic, memory) = (Arc::clone(topic), known.unwrap_or(Some(Memory::default())));
            partitions.insert(group, Partition { topic, memory });
        }
    }
    partitions
}

/// One look at one partition.
struct Visit<'a> {
    core: &'a Core,
    topic: Arc<TopicRecord>,
    group: GroupId,
    replica: Arc<dyn Replica>,
    memory: Memory,
}

impl<'a> Visit<'a> {
    fn if_due(core: &'a Core, group: &GroupId, partition: &mut Partition) -> Option<Self> {
        let replica = core.parts.replicas.get(*group).filter(|r| r.is_leader())?;
        let is_due = |memory: &mut Memory| memory.retry.is_none_or(|(at, _)| at <= Instant::now());
        Some(Self {
            core,
            memory: partition.memory.take_if(is_due)?,
            topic: Arc::clone(&partition.topic),
            group: *group,
            replica,
        })
    }

    async fn run(mut self) -> (GroupId, Memory) {
        let before = self.memory.retry.take();
        if let Err(error) = self.roll_and_adopt().await
            && !error.is_outdated()
        {
            let pause = before.map_or(VISIT_EVERY, |(_, pause)| (pause * 2).min(RETRY_AFTER_MAX));
            self.memory.retry = Some((Instant::now() + pause, pause));
            let (topic, group) = (&self.topic.name, self.group.0);
            tracing::warn!(topic, group, ?pause, "compaction {error}; retrying");
        }
        (self.group, self.memory)
    }

    /// Whether the topic is still compacted, by the newest state.
    fn is_wanted(&self) -> bool {
        let state = self.core.controller();
        let topic = state.topics.get(&self.topic.name);
        topic.is_some_and(|now| now.topic_id == self.topic.topic_id && is_compacted(&state, now))
    }

    async fn roll_and_adopt(&mut self) -> Result<(), VisitError> {
        let replica = Arc::clone(&self.replica);
        let Some(history) = replica.history() else {
            return Ok(());
        };
        let term = history.leader_term().ok_or(StepError::NotLeader)?;
        if let Some(base) = history.open_segment()
            && self.is_roll_due(base).await?
            && self.is_wanted()
        {
            expiry::close_active_segment(replica.as_ref(), &self.topic.settings).await?;
        }
        history.adopt(term, &|| self.is_wanted()).await?;
        Ok(())
    }

    /// Whether the active segment, which begins at `base`, is older than the topic allows.
    async fn is_roll_due(&mut self, base: u64) -> Result<bool, ReadError> {
        let log = self.replica.offsets();
        let first = base.max(log.start);
        if self.memory.first_stamp.is_none_or(|(at, _)| at != first) {
            // The time of a batch that is not committed could change.
            let stamp = match first < log.commit {
                true => self.replica.stamp_at(first).await?,
                false => None,
            };
            self.memory.first_stamp = stamp.map(|stamp_us| (first, stamp_us));
        }
        let Some((_, stamp_us)) = self.memory.first_stamp else {
            return Ok(false);
        };
        let settings = &self.topic.settings;
        let span_us = expiry::roll_settings(settings, self.replica.roll_settings()).segment_span_us;
        let lag_ms = TopicSettings::of(settings).max_compaction_lag_ms;
        let lag_us = lag_ms.map_or(u64::MAX, |ms| ms.saturating_mul(1000));
        let age_us = span_us.unwrap_or(DEFAULT_SEGMENT_SPAN_US).min(lag_us);
        let now = self.core.retention.now(self.core.parts.clock.as_ref());
        Ok(stamp_us.saturating_add(age_us) <= now.us)
    }
}
