//! The coordinator's periodic work: take over after an election, expire members and idle consumer groups, track topic
//! changes, and measure lag.
//!
//! Nothing runs until the cluster's first consumer group is used.

use super::{Coordinator, expiry::Expiry, lags, leader::GroupCoordinator, members::facts};
use bytes::Bytes;
use futures_util::future::join_all;
use imprint_node_base::version::READER_SAFEGUARDS;
use imprint_node_state::{
    consumer_groups::{
        Command, FollowTopics, Group, GroupLimits, GroupsState, Protocol, TICK, TopicFacts,
        consumer::MigrationPolicy,
    },
    controller::ControllerState,
};
use imprint_raft::timers;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// For one step of this work, which is then left to the next tick.
const TIMEOUT: Duration = Duration::from_secs(5);
const TOPICS_PER_COMMAND: usize = 1000;

/// Runs until the node stops.
pub async fn run(service: Arc<Coordinator>) {
    let (service, started) = (&*service, Instant::now());
    let beside = async {
        let partitions = service.host.wait_partitions::<GroupsState>().await;
        let measure = partitions.map(|index| lags::measure(service, index));
        tokio::join!(run_clock(service), join_all(measure));
    };
    let lead = |coordinator| lead(service, coordinator, started);
    tokio::select! {
        biased;
        () = service.host.drive(lead) => {}
        () = beside => {}
    }
}

async fn run_clock(service: &Coordinator) {
    loop {
        service.shards.clock.tick();
        timers::pause(TICK).await;
    }
}

/// What was done last, and for what.
struct Done {
    /// Topics were compared with this state of the controller, and with the groups after so many changes.
    topics: Option<(Arc<ControllerState>, u64)>,
}

/// Drives one partition of `@groups` while this node leads it.
async fn lead(service: &Coordinator, first: GroupCoordinator, started: Instant) {
    let mut done = Done { topics: None };
    let mut expiry = Expiry::new(service, started);
    while let Some(coordinator) = service.host.renew(&first) {
        if coordinator.is_warm() || coordinator.take(Instant::now() + TIMEOUT).await.is_ok() {
            let tick = Tick {
                service,
                coordinator,
            };
            tick.propose_encoded(Vec::from_iter(service.changed_limits(&tick.coordinator)))
                .await;
            service.rewind_after_restore(&tick.coordinator).await;
            tick.expire().await;
            tick.follow(&mut done).await;
            if expiry.is_due(&tick.coordinator) {
                expiry.sweep(&tick.coordinator).await;
                // A transaction's commit can bring a deleted topic's offsets to a group without members.
                done.topics = None;
            }
        }
        timers::pause(TICK).await;
    }
}

impl Coordinator {
    /// The command that sets this node's limits and the active version's rules, if others apply in the log.
    pub(super) fn changed_limits(&self, coordinator: &GroupCoordinator) -> Option<Bytes> {
        let controller = self.node.controller();
        coordinator.shard.read(|state| {
            let mut limits = GroupLimits::of(&self.node.settings);
            limits.kafka_parity = true;
            limits.migration = MigrationPolicy::of(&self.node.settings);
            limits.notes_partitions =
                state.notes_partitions() || controller.versions.is_on(READER_SAFEGUARDS);
            (state.limits() != Some(limits)).then(|| limits.encode())
        })
    }
}

struct Tick<'a> {
    service: &'a Coordinator,
    coordinator: GroupCoordinator,
}

impl Tick<'_> {
    /// What fails is tried again at the next tick, perhaps by another node.
    async fn propose(&self, commands: Vec<Command>) -> bool {
        self.propose_encoded(commands.iter().map(Command::encode).collect())
            .await
    }

    async fn propose_encoded(&self, commands: Vec<Bytes>) -> bool {
        let deadline = Instant::now() + TIMEOUT;
        let proposals = commands
            .into_iter()
            .map(|command| self.coordinator.propose_encoded(command, deadline));
        let results = join_all(proposals).await;
        results.iter().all(|result| match result {
            Ok(_) => true,
            Err(failure) => {
                tracing::debug!(%failure, "a consumer group update failed");
                false
            }
        })
    }

    /// Takes out members that were silent for too long.
    async fn expire(&self) {
        let shard = &self.coordinator.shard;
        let now_ms = self.service.shards.clock.now_ms();
        let commands = {
            let mut sessions = shard.sessions.lock();
            let Some(sessions) = sessions.as_mut() else {
                return;
            };
            shard.read(|state| {
                let mut commands = sessions.timeouts(state, now_ms);
                let silences = sessions.silences(state, now_ms);
                commands.extend((silences != state.silences).then(|| silences.encode()));
                commands
            })
        };
        self.propose_encoded(commands).await;
    }

    /// Tells groups what became of their topics.
    async fn follow(&self, done: &mut Done) {
        let shard = &self.coordinator.shard;
        let (topics, changes) = (self.service.node.controller(), *shard.watch().borrow());
        let known = done.topics.as_ref();
        let known = known.filter(|(state, _)| has_same_topics(state, &topics));
        if known.is_some_and(|(_, seen)| *seen == changes) {
            return;
        }
        let commands = shard.read(|state| {
            let changed = |(name, group): (&String, &Group)| {
                let mut changed = changed_topics(group, &topics);
                if let Err(refusal) = state.check_follow(name, &changed) {
                    // Once per change of the topics.
                    if known.is_none() {
                        tracing::warn!(group = ?name, problem = %refusal.text, "a consumer group cannot take on its new partitions");
                        self.service.node.metrics().error(refusal.reason.name());
                    }
                    changed.clear();
                }
                follow_commands(name, group, &changed, &topics)
            };
            match known {
                // A member's join can bring outdated topics. The other groups wait for the next full scan.
                Some(_) => state.groups_with_members().flat_map(changed).collect(),
                None => state.groups().iter().flat_map(changed).collect(),
            }
        });
        if self.propose(commands).await {
            done.topics = Some((topics, changes));
        }
    }
}

fn has_same_topics(a: &ControllerState, b: &ControllerState) -> bool {
    let mut pairs = a.topics.values().zip(b.topics.values());
    std::ptr::eq(a, b) || a.topics.len() == b.topics.len() && pairs.all(|(a, b)| Arc::ptr_eq(a, b))
}

/// What a group doesn't know yet of its topics.
pub(crate) fn changed_topics(group: &Group, state: &ControllerState) -> Vec<TopicFacts> {
    let mut names = match group.membership().protocol() {
        // Its leader follows the topics.
        Protocol::Classic => Default::default(),
        _ => group.membership().subscribed_topics(),
    };
    names.extend(group.topics.keys().map(String::as_str));
    let changed = names.into_iter().filter_map(|name| {
        let topic = state
            .topics
            .get(name)
            .filter(|topic| !topic.is_internal())?;
        let known = group.topics.get(name);
        let is_known = known.is_some_and(|known| {
            known.topic_id > topic.topic_id
                || known.topic_id == topic.topic_id
                    && group.partitions_of(known) >= topic.partitions.len()
        });
        (!is_known).then(|| facts(topic))
    });
    changed.collect()
}

/// The commands that tell a group of changed and deleted topics.
fn follow_commands(
    name: &str,
    group: &Group,
    changed: &[TopicFacts],
    state: &ControllerState,
) -> Vec<Command> {
    let topics = group.topics.iter();
    let gone = topics.filter(|(name, topic)| state.topic_was_deleted(name, topic.topic_id));
    let mut gone: Vec<u64> = gone.map(|(_, topic)| topic.topic_id).collect();
    let mut commands: Vec<Command> = Vec::new();
    let mut changed = changed.chunks(TOPICS_PER_COMMAND);
    while !gone.is_empty() || changed.len() > 0 {
        commands.push(Command::Follow(FollowTopics {
            group: name.to_owned(),
            topics: changed.next().unwrap_or_default().to_vec(),
            gone: std::mem::take(&mut gone),
        }));
    }
    commands
}
