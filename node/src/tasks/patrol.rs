//! Carries out one duty on each local replica of the topics that it covers, a few at a time.

use crate::{
    backend::Replica,
    controller::{ControllerState, TopicRecord, settings::Settings},
    core::Core,
    tasks::adoption::round_pause,
    tiering::{Work, may_have_objects},
};
use async_trait::async_trait;
use futures_util::{StreamExt, stream::FuturesUnordered};
use imprint_proto::ids::GroupId;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

pub(super) const VISIT_EVERY: Duration = Duration::from_millis(500);
/// The pause after a failed visit doubles up to this.
pub(super) const RETRY_AFTER_MAX: Duration = Duration::from_secs(8);
const PARTITIONS_AT_A_TIME: usize = 8;

/// One look at one partition.
pub(super) struct Visit<'a> {
    pub core: &'a Core,
    pub topic: Arc<TopicRecord>,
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
}

/// A value is what the duty remembers of one partition. None of that matters after a restart.
#[async_trait]
pub(super) trait Duty: Default + Send + 'static {
    const WORK: Work;
    const RETRY_AFTER_MAX: Duration = RETRY_AFTER_MAX;

    /// Whether the partitions of a topic with these settings are visited.
    fn covers(settings: &Settings) -> bool {
        may_have_objects(settings)
    }

    /// Called on every round, also while a visit waits or runs. It must use only memory.
    fn observe(_visit: &Visit<'_>) {}

    /// Returns the pause before the next visit, or why this one failed.
    async fn run(&mut self, visit: &Visit<'_>) -> Result<Duration, String>;
}

#[derive(Default)]
struct Memory<D> {
    duty: D,
    due: Option<Instant>,
    /// While visits fail, the last pause.
    backoff: Option<Duration>,
}

fn visits<'a, D: Duty>(core: &'a Core, state: &ControllerState) -> BTreeMap<GroupId, Visit<'a>> {
    let mut visits = BTreeMap::new();
    for topic in state
        .topics
        .values()
        .filter(|topic| D::covers(&topic.settings))
    {
        for group in topic
            .partitions
            .iter()
            .map(|partition| GroupId(partition.partition_id))
        {
            if let Some(replica) = core.parts.replicas.get(group) {
                let topic = Arc::clone(topic);
                visits.insert(
                    group,
                    Visit {
                        core,
                        topic,
                        group,
                        replica,
                    },
                );
            }
        }
    }
    visits
}

/// Runs as long as the controller's state exists.
pub(super) async fn patrol<D: Duty>(core: &Core) {
    let mut states = core.parts.controller.clone();
    if states
        .wait_for(|state| {
            state
                .topics
                .values()
                .any(|topic| D::covers(&topic.settings))
        })
        .await
        .is_err()
    {
        return;
    }
    // A value is `None` while its visit is queued or running.
    let mut memories: BTreeMap<GroupId, Option<Memory<D>>> = BTreeMap::new();
    let (mut queued, mut running) = (VecDeque::new(), FuturesUnordered::new());
    let mut next = Instant::now();
    loop {
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(next) => {
                let visits = visits::<D>(core, &core.controller());
                next = Instant::now() + round_pause(VISIT_EVERY, visits.len());
                let is_gone = |group: &GroupId, memory: &mut Option<_>| memory.is_some() && !visits.contains_key(group);
                for (group, _) in memories.extract_if(.., is_gone) {
                    core.node.tiering.forget(D::WORK, group);
                }
                for (group, visit) in visits {
                    D::observe(&visit);
                    let memory = memories.entry(group).or_insert_with(|| Some(Memory::default()));
                    let due = memory.take_if(|memory| memory.due.is_none_or(|due| due <= Instant::now()));
                    queued.extend(due.map(|memory| (visit, memory)));
                }
            }
            Some(finished) = running.next() => {
                let (visit, memory): (Visit<'_>, Memory<D>) = finished;
                match memory.due {
                    None => queued.push_back((visit, memory)),
                    Some(_) => _ = memories.insert(visit.group, Some(memory)),
                }
            }
        }
        while running.len() < PARTITIONS_AT_A_TIME
            && let Some((visit, memory)) = queued.pop_front()
        {
            running.push(carry_out(visit, memory));
        }
    }
}

/// Leaves `due` empty if the next visit should follow at once.
async fn carry_out<D: Duty>(visit: Visit<'_>, mut memory: Memory<D>) -> (Visit<'_>, Memory<D>) {
    let (started, before) = (Instant::now(), memory.backoff.take());
    let result = memory.duty.run(&visit).await;
    let board = &visit.core.node.tiering;
    board.note(D::WORK, visit.group, result.clone().err());
    memory.due = match result {
        Ok(Duration::ZERO) => None,
        // Early enough for the round at that time.
        Ok(pause) => Some(started + pause.saturating_sub(VISIT_EVERY / 2)),
        Err(error) => {
            // Health and metrics show that it goes on.
            if before.is_none() {
                let (topic, group) = (&visit.topic.name, visit.group.0);
                tracing::warn!(
                    topic,
                    group,
                    error,
                    "could not {}; retrying",
                    D::WORK.verb()
                );
            }
            let pause = before.map_or(VISIT_EVERY, |pause| (pause * 2).min(D::RETRY_AFTER_MAX));
            memory.backoff = Some(pause);
            Some(Instant::now() + pause)
        }
    };
    (visit, memory)
}
