//! The compaction loop: on each compacted partition that this node leads, closes the active segment when it is old enough, adopts
//! the closed segments as history, and runs a pass if one is due. Passes run one at a time, in the order they became due.
//!
//! A visit that finds nothing to do uses only memory, and wakes no Raft group. Nothing that matters is remembered between
//! visits, so a new leader simply continues.

mod pass;

use crate::{
    backend::Replica,
    compaction::{Backlog, PassError, why_paused},
    controller::{ControllerState, TopicRecord, settings::TopicSettings},
    core::Core,
    tasks::adoption::{self, AdoptError, Adoption, Roll},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use imprint_proto::ids::GroupId;
use imprint_raft::consensus::history::StepError;
use pass::Pass;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::time::Instant;

const VISIT_EVERY: Duration = Duration::from_millis(500);
/// The pause after a failed visit doubles up to this, since each may hash segments and append entries.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
const PARTITIONS_AT_A_TIME: usize = 8;

/// What the visits to one partition remember.
#[derive(Debug, Clone, Copy, Default)]
struct Memory {
    adoption: Adoption,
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
    #[error(transparent)]
    Adopt(#[from] AdoptError),
    #[error("could not finish a pass: {0}")]
    Pass(#[from] PassError),
}

impl From<StepError> for VisitError {
    fn from(error: StepError) -> Self {
        Self::Pass(error.into())
    }
}

impl VisitError {
    fn is_outdated(&self) -> bool {
        match self {
            Self::Adopt(error) => error.is_outdated(),
            Self::Pass(error) => {
                matches!(error, PassError::Step(error) if adoption::is_outdated(error))
            }
        }
    }
}

/// Runs until the node stops taking calls.
pub(crate) async fn run(core: Arc<Core>) {
    let mut states = core.parts.controller.clone();
    let mut stopping = core.stopping();
    let mut partitions: BTreeMap<GroupId, Partition> = BTreeMap::new();
    let (mut queued, mut awaiting_pass) = (VecDeque::<Visit<'_>>::new(), VecDeque::new());
    let (mut running, mut passes) = (FuturesUnordered::new(), FuturesUnordered::new());
    let mut next = Instant::now();
    states.mark_changed();
    loop {
        let finished: Option<(Visit<'_>, bool)> = tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => return,
            Some(finished) = running.next() => Some(finished),
            Some(finished) = passes.next() => Some(finished),
            () = tokio::time::sleep_until(next), if !partitions.is_empty() => {
                core.compaction.retain(|group| core.parts.replicas.get(group).is_some_and(|r| r.is_leader()));
                let due = |(group, partition)| Visit::if_due(&core, group, partition);
                queued.extend(partitions.iter_mut().filter_map(due));
                next = Instant::now() + adoption::round_pause(VISIT_EVERY, queued.len());
                None
            }
            changed = states.changed() => {
                if changed.is_err() {
                    return;
                }
                partitions = compacted_partitions(&states.borrow_and_update(), &partitions);
                core.compaction.retain(|group| partitions.contains_key(&group));
                None
            }
        };
        if let Some((visit, needs_pass)) = finished {
            match partitions.get_mut(&visit.group) {
                Some(_) if needs_pass => awaiting_pass.push_back(visit),
                Some(partition) => partition.memory = Some(visit.memory),
                None => core.compaction.retain(|group| group != visit.group),
            }
        }
        while running.len() < PARTITIONS_AT_A_TIME
            && let Some(visit) = queued.pop_front()
        {
            running.push(visit.prepare());
        }
        if passes.is_empty() {
            passes.extend(awaiting_pass.pop_front().map(Visit::compact));
        }
    }
}

fn compacted_partitions(
    state: &ControllerState,
    before: &BTreeMap<GroupId, Partition>,
) -> BTreeMap<GroupId, Partition> {
    let mut partitions = BTreeMap::new();
    for topic in state
        .topics
        .values()
        .filter(|t| TopicSettings::of(&t.settings).is_compacted())
    {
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
        let has_failed = core
            .compaction
            .update(*group, |status| status.failure.is_some());
        let is_due = |memory: &mut Memory| {
            !has_failed || memory.retry.is_none_or(|(at, _)| at <= Instant::now())
        };
        Some(Self {
            core,
            memory: partition.memory.take_if(is_due)?,
            topic: Arc::clone(&partition.topic),
            group: *group,
            replica,
        })
    }

    /// Rolls and adopts. Also returns whether a pass is due.
    async fn prepare(mut self) -> (Self, bool) {
        let result = self.roll_and_adopt().await;
        // A pass can free the space or the rows that adoption lacks.
        let needs_pass = self.needs_pass();
        if result.is_err() || !needs_pass {
            self.record(result);
        }
        (self, needs_pass)
    }

    /// Runs a pass. Also returns whether the next should follow without a pause, as when the key map was full.
    async fn compact(mut self) -> (Self, bool) {
        let before = self.clean_end();
        let result = self.run_pass().await;
        self.core.compaction.update(self.group, |status| {
            status.pass = None;
            status.due_since.take_if(|_| result.is_ok());
        });
        self.record(result);
        let needs_pass = self.needs_pass() && self.clean_end() > before;
        (self, needs_pass)
    }

    fn record(&mut self, result: Result<(), VisitError>) {
        let (board, before) = (&self.core.compaction, self.memory.retry.take());
        let failure = result.err().filter(|error| !error.is_outdated());
        if let Some(error) = &failure {
            let pause = before.map_or(VISIT_EVERY, |(_, pause)| (pause * 2).min(RETRY_AFTER_MAX));
            self.memory.retry = Some((Instant::now() + pause, pause));
            board.failures.fetch_add(1, Relaxed);
            let (topic, group) = (&self.topic.name, self.group.0);
            tracing::warn!(topic, group, ?pause, "compaction {error}; retrying");
        }
        board.update(self.group, |status| {
            status.failure = failure.map(|error| error.to_string())
        });
    }

    fn clean_end(&self) -> u64 {
        self.replica
            .history()
            .map_or(0, |history| history.manifest().clean_end())
    }

    /// The offset below which an operator wants the log compacted.
    fn requested(&self) -> u64 {
        self.core
            .compaction
            .update(self.group, |status| status.requested)
    }

    /// Whether a pass is due and may run. Notes since when it has been due.
    fn needs_pass(&self) -> bool {
        let (core, topic) = (self.core, TopicSettings::of(&self.topic.settings));
        let now = core.retention.now(core.parts.clock.as_ref());
        let manifest = self.replica.history().map(|history| history.catalog());
        let is_due = manifest.as_ref().is_some_and(|manifest| {
            let Backlog {
                cleanable, is_due, ..
            } = Backlog::of(manifest, &topic, now);
            let is_requested = cleanable.start < cleanable.end.min(self.requested());
            is_due || is_requested
        });
        let is_blocked = is_due && manifest.is_some_and(|manifest| manifest.has_uploads());
        core.compaction.update(self.group, |status| {
            status.due_since = is_due.then(|| status.due_since.unwrap_or_else(Instant::now));
            status.is_blocked = is_blocked;
        });
        is_due && !is_blocked && self.is_wanted()
    }

    async fn run_pass(&self) -> Result<(), VisitError> {
        let history = self.replica.history().ok_or(StepError::NotWanted)?;
        let topic = TopicSettings::of(&self.topic.settings);
        let pass = Pass {
            core: self.core,
            group: self.group,
            history,
            term: history.leader_term().ok_or(StepError::NotLeader)?,
            is_wanted: &|| self.is_wanted(),
            compresses: topic.compress_history,
        };
        Ok(pass
            .run(&topic, self.replica.roll_settings().segment_bytes)
            .await?)
    }

    /// Whether steps may still run, by the newest state. A pass must not outlive the settings that it began with.
    fn is_wanted(&self) -> bool {
        let state = self.core.controller();
        let topic = state.topics.get(&self.topic.name);
        topic.is_some_and(|now| {
            let is_same =
                now.topic_id == self.topic.topic_id && now.settings == self.topic.settings;
            is_same && why_paused(&state, now, &self.core.compaction).is_none()
        })
    }

    async fn roll_and_adopt(&mut self) -> Result<(), VisitError> {
        let (settings, mut adoption) = (&self.topic.settings, self.memory.adoption);
        let roll = |base| match base < self.requested() {
            true => Roll::Now,
            false => Roll::WhenOld(TopicSettings::of(settings).max_compaction_lag_ms),
        };
        let result = adoption
            .run(self.core, self.replica.as_ref(), settings, roll, &|| {
                self.is_wanted()
            })
            .await;
        self.memory.adoption = adoption;
        Ok(result?)
    }
}
