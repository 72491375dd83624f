//! Carries out one duty on each local replica of the topics that it covers, a few at a time.

use crate::{
    Confirmed, Core, Found,
    duties::{Deletion, Work},
};
use async_trait::async_trait;
use futures_util::{StreamExt, stream::FuturesUnordered};
use imprint_node_state::{
    backend::{ProposeError, ReadError, Replica},
    compaction::PassError,
    controller::{ControllerState, TopicRecord, settings::Settings},
    tiering::may_have_objects,
};
use imprint_proto::{ids::GroupId, pacing::Backoff};
use imprint_raft::consensus::history::{StepError, TierError};
use imprint_raft::{disk::MAX_HANGING_REPLICAS, timers};
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    pin::Pin,
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

pub(super) const VISIT_EVERY: Duration = Duration::from_millis(500);
/// A pause that has always ended by the next round.
pub(super) const NEXT_ROUND: Duration = Duration::from_millis(1);
/// The pause after a failed visit doubles up to this.
pub(super) const RETRY_AFTER_MAX: Duration = Duration::from_secs(8);
const PARTITIONS_AT_A_TIME: usize = 8;

/// Why a visit ended early.
#[derive(Debug, thiserror::Error)]
pub(super) enum DutyError {
    #[error("could not read the active segment: {0}")]
    Read(#[from] ReadError),
    #[error("could not close the active segment: {0}")]
    Roll(#[from] ProposeError),
    #[error("could not adopt segments: {0}")]
    Adopt(#[from] StepError),
    #[error("could not finish a pass: {0}")]
    Pass(#[from] PassError),
    #[error(transparent)]
    Compress(StepError),
    #[error(transparent)]
    Tier(#[from] TierError),
    #[error("{0}")]
    Erase(String),
}

impl DutyError {
    /// Whether the leader, the settings or the log changed meanwhile, which is no failure.
    fn is_outdated(&self) -> bool {
        use StepError::{NotLeader, NotWanted, Void};
        match self {
            Self::Adopt(error)
            | Self::Compress(error)
            | Self::Pass(PassError::Step(error))
            | Self::Tier(TierError::Step(error)) => matches!(error, NotLeader | NotWanted | Void),
            other => matches!(other, Self::Roll(ProposeError::NotLeader { .. })),
        }
    }
}

pub(super) type Visits<'a> = BTreeMap<GroupId, Visit<'a>>;

/// One run of a duty on one partition.
pub(super) struct Visit<'a> {
    pub core: &'a Core,
    pub topic: Arc<TopicRecord>,
    pub index: u32,
    pub group: GroupId,
    pub replica: Arc<dyn Replica>,
}

impl Visit<'_> {
    /// Whether the newest state still has the topic, and it passes `test`.
    pub fn topic_is_now(&self, test: impl FnOnce(&TopicRecord) -> bool) -> bool {
        let state = self.core.controller();
        let topic = state.topics.get(&self.topic.name);
        topic.is_some_and(|now| now.topic_id == self.topic.topic_id && test(now))
    }

    /// `None` unless the controller confirms the settings that this visit began with.
    pub async fn confirm_settings(&self) -> Option<Confirmed> {
        let confirmed = self.core.router.confirm_deletion([self.group]).await.ok();
        confirmed.filter(|_| self.topic_is_now(|now| now.settings == self.topic.settings))
    }

    pub fn log_deletion(&self, kind: Deletion, offsets: Range<u64>, allowed_by: String) {
        let found = Found {
            topic: Arc::clone(&self.topic),
            index: self.index,
        };
        let log = &self.core.node.duties.deleted;
        log.note(kind, &found, offsets, allowed_by);
    }
}

/// A value is what the duty remembers of one partition. None of that matters after a restart.
#[async_trait]
pub(super) trait Duty: Default + Send + 'static {
    const WORK: Work;
    const RETRY_AFTER_MAX: Duration = RETRY_AFTER_MAX;
    const VISITS_FOLLOWERS: bool = true;

    /// Whether the partitions of a topic with these settings are visited.
    fn covers(settings: &Settings) -> bool {
        may_have_objects(settings)
    }

    /// Narrows [`Duty::covers`] by the controller's state.
    fn has_work(_state: &ControllerState, _topic: &TopicRecord) -> bool {
        true
    }

    /// Called on every round, also with the partitions whose last visit still waits or runs. It must use only memory.
    fn observe(_core: &Core, _visits: &Visits<'_>) {}

    /// Returns the pause before the next visit.
    async fn run(&mut self, visit: &Visit<'_>) -> Result<Duration, DutyError>;

    /// Whether the next visit is exclusive. It is then queued at once, even after a failure. Exclusive visits run one at a
    /// time and in order, and do not delay the others.
    fn is_exclusive(&self) -> bool {
        false
    }

    /// Called for each failure, before the board has it. By default only the first of a series is logged.
    fn report(visit: &Visit<'_>, error: &DutyError, _pause: Duration) {
        if !visit.core.node.duties.fails(Self::WORK, visit.group) {
            let (topic, group, error) = (&visit.topic.name, visit.group.0, error.to_string());
            let verb = Self::WORK.verb();
            tracing::warn!(topic, group, error, "could not {verb}; retrying");
        }
    }
}

#[derive(Default)]
struct Memory<D> {
    duty: D,
    due: Option<Instant>,
    /// While visits fail, the last pause.
    backoff: Option<Duration>,
}

impl<D: Duty> Memory<D> {
    /// A request ends the back-off by clearing the failure from the board.
    fn is_due(&self, visit: &Visit<'_>) -> bool {
        self.due.is_none_or(|due| due <= Instant::now())
            || (self.backoff.is_some() && !visit.core.node.duties.fails(D::WORK, visit.group))
    }
}

fn visits<'a, D: Duty>(core: &'a Core, state: &ControllerState) -> Visits<'a> {
    let (mut visits, topics) = (BTreeMap::new(), state.topics.values());
    for topic in topics.filter(|topic| D::covers(&topic.settings) && D::has_work(state, topic)) {
        for (index, partition) in (0..).zip(&topic.partitions) {
            let group = GroupId(partition.partition_id);
            if let Some(replica) = core.parts.replicas.get(group)
                && (D::VISITS_FOLLOWERS || replica.is_leader())
            {
                let visit = Visit {
                    core,
                    topic: Arc::clone(topic),
                    index,
                    group,
                    replica,
                };
                visits.insert(group, visit);
            }
        }
    }
    visits
}

/// Runs until the node stops taking calls.
pub(super) async fn patrol_until_stopped<D: Duty>(core: &Core) {
    tokio::select! {
        biased;
        _ = core.node.stopped() => {}
        () = Box::pin(patrol::<D>(core)) => {}
    }
}

/// Runs as long as the controller's state exists.
pub(super) async fn patrol<D: Duty>(core: &Core) {
    let mut states = core.parts.controller.clone();
    if states
        .wait_for(|state| {
            state
                .topics
                .values()
                .any(|topic| D::covers(&topic.settings) && D::has_work(state, topic))
        })
        .await
        .is_err()
    {
        return;
    }
    // A value is `None` while its visit is queued or running.
    let mut memories: BTreeMap<GroupId, Option<Memory<D>>> = BTreeMap::new();
    let (mut queued, mut running) = (VecDeque::new(), FuturesUnordered::new());
    let (mut queued_exclusive, mut exclusive) = (VecDeque::new(), FuturesUnordered::new());
    // The visits that wait for a hanging disk call, and so take no turn from the others.
    let mut hanging = FuturesUnordered::new();
    let mut next = Instant::now();
    loop {
        let finished: Option<(Visit<'_>, Memory<D>)> = tokio::select! {
            biased;
            () = tokio::time::sleep_until(next) => {
                let visits = visits::<D>(core, &core.controller());
                // Each thousand partitions lengthen the pause between rounds.
                next = timers::next_run(Instant::now(), VISIT_EVERY * visits.len().div_ceil(1000).max(1) as u32);
                let is_gone = |group: &GroupId, memory: &mut Option<_>| memory.is_some() && !visits.contains_key(group);
                for (group, _) in memories.extract_if(.., is_gone) {
                    core.node.duties.note(D::WORK, group, None);
                }
                D::observe(core, &visits);
                for (group, visit) in visits {
                    let memory = memories.entry(group).or_insert_with(|| Some(Memory::default()));
                    let due = memory.take_if(|memory| memory.is_due(&visit));
                    queued.extend(due.map(|memory| (visit, memory)));
                }
                None
            }
            Some(turn) = running.next() => Result::map_err(turn, |rest| hanging.push(rest)).ok(),
            Some(turn) = exclusive.next() => Result::map_err(turn, |rest| hanging.push(rest)).ok(),
            Some(finished) = hanging.next() => Some(finished),
        };
        if let Some((visit, memory)) = finished {
            match memory.due {
                _ if memory.duty.is_exclusive() => queued_exclusive.push_back((visit, memory)),
                None => queued.push_back((visit, memory)),
                Some(_) => _ = memories.insert(visit.group, Some(memory)),
            }
        }
        while running.len() < PARTITIONS_AT_A_TIME
            && let Some((visit, memory)) = queued.pop_front()
        {
            running.push(take_turn(
                visit,
                memory,
                hanging.len() < MAX_HANGING_REPLICAS,
            ));
        }
        if exclusive.is_empty()
            && let Some((visit, memory)) = queued_exclusive.pop_front()
        {
            // Such a visit takes much memory, so at most one more runs beside it.
            exclusive.push(take_turn(visit, memory, hanging.is_empty()));
        }
    }
}

type Finished<'a, D> = (Visit<'a>, Memory<D>);

/// Carries out a visit. The error is the rest of one whose replica hangs, if it `may_step_aside`.
async fn take_turn<D: Duty>(
    visit: Visit<'_>,
    memory: Memory<D>,
    may_step_aside: bool,
) -> Result<Finished<'_, D>, Pin<Box<impl Future<Output = Finished<'_, D>>>>> {
    let (core, group) = (visit.core, visit.group);
    let mut rest = Box::pin(carry_out(visit, memory));
    if !may_step_aside {
        return Ok(rest.await);
    }
    let finished = core.node.unless_hanging(group, &mut rest).await;
    finished.ok_or(rest)
}

/// Leaves `due` empty if the next visit should follow at once.
async fn carry_out<D: Duty>(visit: Visit<'_>, mut memory: Memory<D>) -> (Visit<'_>, Memory<D>) {
    let (started, was_exclusive) = (Instant::now(), memory.duty.is_exclusive());
    let result = match memory.duty.run(&visit).await {
        // An earlier failure and its back-off stay until the exclusive visit has succeeded too.
        Ok(_) if memory.duty.is_exclusive() && !was_exclusive => return (visit, memory),
        Err(error) if error.is_outdated() => Ok(VISIT_EVERY),
        result => result,
    };
    let before = memory.backoff.take();
    memory.due = match &result {
        Ok(pause) if pause.is_zero() => None,
        // Early enough for the round at that time.
        Ok(pause) => Some(started + pause.saturating_sub(VISIT_EVERY / 2)),
        Err(error) => {
            let retry = Backoff::new(VISIT_EVERY, D::RETRY_AFTER_MAX);
            let pause = before.map_or(retry.delay, |last| retry.doubled(last));
            D::report(&visit, error, pause);
            memory.backoff = Some(pause);
            Some(Instant::now() + pause)
        }
    };
    let failure = result.err().map(|error| error.to_string());
    visit.core.node.duties.note(D::WORK, visit.group, failure);
    (visit, memory)
}
