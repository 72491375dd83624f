//! The coordinator's periodic work: take over after an election, expire members and idle consumer groups, track topic
//! changes, and measure lag.
//!
//! Nothing runs until the cluster's first consumer group is used.

use super::{Coordinator, members::facts, seat::Seat};
use crate::{
    config::DEFAULT_LISTENER,
    consumer_groups::{
        Command, DeleteGroup, FollowTopics, GROUPS_TOPIC, Group, Lag, LeaveGroup, TICK,
        classic::ClassicCommand,
    },
    controller::ControllerState,
    core::routing::{
        lookup::{Found, all_partitions},
        query::QUESTIONS_AT_A_TIME,
    },
    request::CallContext,
    retention::is_expired,
};
use bytes::Bytes;
use futures_util::{StreamExt, future::join_all, stream};
use imprint_proto::v1;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::Instant;

/// One piece of this work may take so long before it is left to the next turn.
const PATIENCE: Duration = Duration::from_secs(5);
/// Between two looks how far groups are behind.
const LAG_EVERY: Duration = Duration::from_secs(5);
/// Between two looks for groups that nobody uses any more.
const FORGET_EVERY: Duration = Duration::from_secs(60);
/// Partitions of groups whose lag one log's coordinator shows.
const MOST_LAGS: usize = 10_000;
/// Topics in one command.
const TOPICS_PER_COMMAND: usize = 1000;

/// Until the node stops taking calls. `forget_after`: how long a group is kept that nobody uses.
pub async fn run(coordinator: Arc<Coordinator>, forget_after: Duration) {
    let mut stopping = coordinator.node.stopping();
    let mut states = coordinator.node.controller.clone();
    let work = async {
        let used = states
            .wait_for(|state| state.topics.contains_key(GROUPS_TOPIC))
            .await;
        let topic = used
            .ok()
            .and_then(|state| state.topics.get(GROUPS_TOPIC).cloned());
        let places = topic.as_ref().map(all_partitions).unwrap_or_default();
        let turns = places
            .iter()
            .map(|place| coordinate(&coordinator, place, forget_after));
        let looks = places.iter().map(|place| look_at_lags(&coordinator, place));
        tokio::join!(tick(&coordinator), join_all(turns), join_all(looks));
    };
    tokio::select! {
        biased;
        _ = stopping.wait_for(|stopping| *stopping) => {}
        () = work => {}
    }
}

async fn tick(coordinator: &Coordinator) {
    loop {
        coordinator.shards.clock.tick();
        tokio::time::sleep(TICK).await;
    }
}

/// What was done last, and for what.
struct Done {
    /// Topics were compared with this state of the controller, and with the groups after so many changes.
    topics: Option<(Arc<ControllerState>, u64)>,
    forgot: Instant,
}

/// Looks after one log of groups, as long as this node leads it.
async fn coordinate(coordinator: &Coordinator, place: &Found, forget_after: Duration) {
    let mut done = Done {
        topics: None,
        forgot: Instant::now(),
    };
    loop {
        tokio::time::sleep(TICK).await;
        let Some(replica) = coordinator.node.replica(place.group()) else {
            continue;
        };
        let seat = coordinator.seat(place.group(), replica);
        if !seat.log.replica.is_leader() {
            seat.shard.retire();
            done.topics = None;
            continue;
        }
        if !seat.is_warm() && seat.take(Instant::now() + PATIENCE).await.is_err() {
            continue;
        }
        let turn = Turn {
            coordinator,
            seat: &seat,
        };
        turn.expire().await;
        turn.follow(&mut done).await;
        if done.forgot.elapsed() >= FORGET_EVERY.min(forget_after / 10) {
            turn.forget(forget_after).await;
            done.forgot = Instant::now();
        }
    }
}

/// Apart from the rest, since it may have to ask other nodes and to read from disks.
async fn look_at_lags(coordinator: &Coordinator, place: &Found) {
    loop {
        tokio::time::sleep(LAG_EVERY).await;
        if let Some(replica) = coordinator.node.replica(place.group()) {
            let seat = coordinator.seat(place.group(), replica);
            if seat.is_warm() {
                Turn {
                    coordinator,
                    seat: &seat,
                }
                .look_at_lags()
                .await;
            }
        }
    }
}

struct Turn<'a> {
    coordinator: &'a Coordinator,
    seat: &'a Seat,
}

impl Turn<'_> {
    /// What fails is tried again at the next turn, perhaps by another node.
    async fn propose(&self, commands: Vec<Command>) -> bool {
        self.propose_encoded(commands.iter().map(Command::encode).collect())
            .await
    }

    async fn propose_encoded(&self, commands: Vec<Bytes>) -> bool {
        let deadline = Instant::now() + PATIENCE;
        let proposals = commands
            .into_iter()
            .map(|command| self.seat.propose_encoded(command, deadline));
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
        let shard = &self.seat.shard;
        let now_ms = self.coordinator.shards.clock.now_ms();
        let (silent, classic) = {
            let mut sessions = shard.sessions.lock();
            let Some(sessions) = sessions.as_mut() else {
                return;
            };
            shard.read(|state| {
                (
                    sessions.expired(state, now_ms),
                    sessions.classic_timeouts(state, now_ms),
                )
            })
        };
        let leave = silent.into_iter().map(|(group, member_ids)| {
            tracing::info!(
                group,
                ?member_ids,
                "consumer group members timed out; rebalancing"
            );
            Command::Leave(LeaveGroup { group, member_ids })
        });
        self.propose(leave.collect()).await;
        self.propose_encoded(classic.iter().map(ClassicCommand::encode).collect())
            .await;
    }

    /// Tells groups what became of their topics.
    async fn follow(&self, done: &mut Done) {
        let shard = &self.seat.shard;
        let (topics, changes) = (self.coordinator.node.controller(), *shard.watch().borrow());
        let known = done.topics.as_ref();
        if known.is_some_and(|(state, seen)| Arc::ptr_eq(state, &topics) && *seen == changes) {
            return;
        }
        let commands = shard.read(|state| {
            let groups = state.groups().iter();
            groups
                .flat_map(|(name, group)| changed_topics(name, group, &topics))
                .collect()
        });
        if self.propose(commands).await {
            done.topics = Some((topics, changes));
        }
    }

    /// Forgets groups that have had neither a member nor a commit for long.
    async fn forget(&self, after: Duration) {
        let after_us = u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
        let now = self
            .coordinator
            .retention
            .now(self.coordinator.clock.as_ref());
        let dead = self.seat.shard.read(|state| {
            let groups = state.groups().iter();
            let dead = groups.filter(|(_, group)| {
                group.member_count() == 0 && is_expired(group.active_us, after_us, now)
            });
            let delete = dead.map(|(name, group)| {
                tracing::info!(group = name, "deleting an expired consumer group");
                Command::Delete(DeleteGroup {
                    group: name.clone(),
                    idle_since_us: Some(group.active_us),
                })
            });
            delete.collect()
        });
        self.propose(dead).await;
    }

    /// Notes how far groups are behind, for the metrics page.
    async fn look_at_lags(&self) {
        let wanted = self.seat.shard.read(|state| {
            let groups = state.groups().iter();
            let slots = groups.flat_map(|(name, group)| {
                let group_name: Arc<str> = name.as_str().into();
                let slots = group.slots().map(|(topic, of, partition, slot)| {
                    let next_offset = slot
                        .committed
                        .as_ref()
                        .map(|committed| committed.next_offset);
                    (topic.to_owned(), of.topic_id, partition, next_offset)
                });
                slots.map(move |slot| (Arc::clone(&group_name), slot))
            });
            slots.take(MOST_LAGS).collect::<Vec<_>>()
        });
        let asks: Vec<_> = wanted
            .into_iter()
            .map(|(group, slot)| self.lag(group, slot))
            .collect();
        let lags = stream::iter(asks).buffer_unordered(QUESTIONS_AT_A_TIME);
        let lags: Vec<Lag> = lags.filter_map(std::future::ready).collect().await;
        // Only while it coordinates; another node shows them otherwise.
        if self.seat.is_warm() {
            *self.seat.shard.lags.lock() = lags.into();
        }
    }

    async fn lag(
        &self,
        group: Arc<str>,
        (topic, topic_id, partition, next_offset): (String, u64, u32, Option<u64>),
    ) -> Option<Lag> {
        let partition = v1::GroupPartition {
            topic,
            partition,
            next_offset,
            ..v1::GroupPartition::default()
        };
        let mut context = CallContext::new(DEFAULT_LISTENER, PATIENCE);
        // A partition without a leader must not delay the figures of the others.
        context.patience = Some(Instant::now());
        let described = self
            .coordinator
            .with_lag(
                topic_id,
                partition,
                super::inspect::Leaderless::LocalReplica,
                &context,
            )
            .await;
        Some(Lag {
            group,
            topic: described.topic.into(),
            partition: described.partition,
            messages: described.lag_messages?,
            age_ms: described.lag_ms?,
        })
    }
}

/// What a group doesn't know yet of its topics.
fn changed_topics(name: &str, group: &Group, state: &ControllerState) -> Vec<Command> {
    let gone = group
        .topics
        .values()
        .filter(|topic| state.topic_was_deleted(topic.topic_id));
    let mut gone: Vec<u64> = gone.map(|topic| topic.topic_id).collect();
    let read = group.members.values().flat_map(|member| &member.reads);
    let names: BTreeSet<&String> = read.chain(group.topics.keys()).collect();
    let changed = names.into_iter().filter_map(|name| {
        let topic = state.topics.get(name)?;
        let known = group.topics.get(name);
        let is_known = known.is_some_and(|known| {
            known.topic_id > topic.topic_id
                || known.topic_id == topic.topic_id && known.slots.len() >= topic.partitions.len()
        });
        (!is_known).then(|| facts(topic))
    });
    let changed: Vec<_> = changed.collect();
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
