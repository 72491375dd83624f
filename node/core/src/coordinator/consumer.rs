//! Heartbeats of Kafka's consumer protocol and of share groups. As with classic groups, only the coordinator serves them.

use super::{
    Coordinator, check,
    leader::{GroupCoordinator, refused},
    members::facts,
};
use crate::configs::GroupConfigs;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
    support::{btree, pattern::Pattern},
};
use imprint_node_state::{
    consumer_groups::{
        GroupsState,
        consumer::{ConsumerHeartbeat, JOIN, Partition},
    },
    controller::{
        ControllerState,
        configs::{HEARTBEAT_INTERVAL, SESSION_TIMEOUT},
    },
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// Other tasks run after this many topics were compared with a pattern.
const TOPICS_AT_A_TIME: usize = 32;

/// The response to a heartbeat.
pub struct Reconciled {
    pub epoch: i32,
    pub interval: Duration,
    pub assigned: Vec<Partition>,
    /// The member may not have this assignment yet.
    pub is_news: bool,
}

impl Reconciled {
    pub fn interval_ms(&self) -> i32 {
        self.interval.as_millis().try_into().unwrap_or(i32::MAX)
    }
}

impl Coordinator {
    /// Fills in the heartbeat's session timeout, matched topics and facts. `may_describe` decides which topics a pattern covers.
    pub async fn consumer_heartbeat(
        &self,
        mut beat: ConsumerHeartbeat,
        connection: u64,
        may_describe: impl Fn(&str) -> Result<bool, Failure>,
        context: &CallContext,
    ) -> Result<Reconciled, Failure> {
        check::consumer_heartbeat(&beat)?;
        let coordinator = self.local_coordinator(&beat.group, context).await?;
        let (session, interval) = self.member_timeouts(&beat);
        beat.session_timeout_ms = u32::try_from(session.as_millis()).unwrap_or(u32::MAX);
        if beat.leaves() {
            write_if_changed(&coordinator, &beat, context).await?;
            return Ok(Reconciled {
                epoch: beat.epoch,
                interval: Duration::ZERO,
                assigned: Vec::new(),
                is_news: false,
            });
        }
        let (group, id) = (beat.group.clone(), beat.member_id.clone());
        let topics = self.node.controller();
        // After a heartbeat has timed out, librdkafka reconnects and goes on as if it had changed nothing. This error makes
        // every client send all fields.
        let reconnects = coordinator.with_sessions(|all| all.reconnects(&group, &id, connection));
        let announced = coordinator
            .with_sessions(|all| all.announced(&group, &id))
            .flatten();
        if reconnects == Some(true)
            && coordinator
                .shard
                .read(|state| state.needs_owned(&beat, announced))
        {
            let message = "the member may have missed a response; it must report its partitions";
            return Err(Failure::new(Reason::NotReady, message));
        }
        let answered = coordinator.with_sessions(|sessions| sessions.answered(&group, &id));
        let answered = answered.flatten();
        let before = coordinator.shard.read(|state| assignment(state, &beat));
        // Topics and rights are both in the controller's state.
        let is_matched = answered
            .as_ref()
            .is_some_and(|seen| seen.as_ptr() == Arc::as_ptr(&topics));
        let changes = |state: &GroupsState| state.is_changed_by(&beat);
        let mut is_complete = true;
        if !is_matched || coordinator.shard.read(changes) != Ok(false) {
            let update =
                self.update_member(&coordinator, &mut beat, &topics, may_describe, context);
            is_complete = update.await?;
        }
        let after = coordinator.shard.read(|state| assignment(state, &beat));
        let (epoch, assigned) = after?;
        coordinator.hear(&group, &id, self.shards.clock.now_ms());
        let seen = is_complete.then_some(&topics);
        coordinator.with_sessions(|sessions| {
            // The client may have given up on this connection meanwhile.
            sessions.reconnects(&group, &id, connection);
            sessions.answer(&group, &id, seen);
            if !before.as_ref().is_ok_and(|(old, _)| *old == epoch) {
                sessions.announce(&group, &id, epoch, assigned.len() as u32);
            }
        });
        let is_known = before.is_ok_and(|(_, before)| before == assigned);
        Ok(Reconciled {
            epoch,
            interval,
            assigned,
            is_news: !is_known || answered.is_none(),
        })
    }

    /// Matches the member's pattern, and writes the heartbeat if it changes the group. False: the matches are left to the next one.
    async fn update_member(
        &self,
        coordinator: &GroupCoordinator,
        beat: &mut ConsumerHeartbeat,
        topics: &ControllerState,
        may_describe: impl Fn(&str) -> Result<bool, Failure>,
        context: &CallContext,
    ) -> Result<bool, Failure> {
        let (stored, is_in_use) = coordinator.shard.read(|state| {
            let member = state.consumer_member(&beat.group, &beat.member_id).ok();
            let member = member.filter(|_| beat.epoch != JOIN);
            let group = state.consumer_group(&beat.group).zip(beat.pattern.as_ref());
            (
                member.map(|member| member.subscription.pattern.clone()),
                group.is_some_and(|(group, new)| group.consumer.with_pattern(new).next().is_some()),
            )
        });
        let keeps_pattern = beat.pattern.is_none() || beat.pattern == stored;
        if let Some(pattern) = beat.pattern.as_ref().or(stored.as_ref()) {
            beat.matched = Some(matching(pattern, topics, may_describe).await?);
        }
        // As in Kafka, a member that brings a new pattern first gets the topics that it names.
        let is_deferred = beat.epoch == JOIN
            && !is_in_use
            && beat.topics.as_ref().is_some_and(|named| !named.is_empty())
            && beat.matched.take_if(|found| !found.is_empty()).is_some();
        let names = beat.topics.iter().chain(&beat.matched).flatten();
        let known = btree::set(names).into_iter();
        let known = known.filter_map(|name| topics.topics.get(name));
        let known = known.filter(|topic| !topic.is_internal());
        beat.facts = known.map(|topic| facts(topic)).collect();

        let mut written = write_if_changed(coordinator, beat, context).await;
        if let Err(failure) = &written
            && failure.reason == Reason::GroupLimit
            && keeps_pattern
            && stored.is_some()
            && beat.matched.take().is_some()
        {
            tracing::warn!(group = ?beat.group, %failure, "a consumer group cannot take on further topics that match its pattern");
            self.node.metrics().error(Reason::GroupLimit.name());
            let named = beat.topics.clone().unwrap_or_default();
            beat.facts.retain(|topic| named.contains(&topic.name));
            written = write_if_changed(coordinator, beat, context).await;
        }
        written.map(|()| !is_deferred)
    }

    /// The session timeout and the heartbeat interval of a group's members.
    fn member_timeouts(&self, beat: &ConsumerHeartbeat) -> (Duration, Duration) {
        if beat.is_share() {
            let configs = self.node.share_configs(&beat.group);
            return (configs.session_timeout, configs.heartbeat_interval);
        }
        let state = self.node.controller();
        let configs = GroupConfigs::of(&state, &self.node.settings, &beat.group);
        configs.timeouts(&SESSION_TIMEOUT, &HEARTBEAT_INTERVAL)
    }
}

/// The sender's epoch and partitions.
fn assignment(
    state: &GroupsState,
    beat: &ConsumerHeartbeat,
) -> Result<(i32, Vec<Partition>), Failure> {
    let member = state.consumer_member(&beat.group, &beat.member_id);
    let member = member.map_err(refused)?;
    Ok((member.epoch, member.assigned.keys().copied().collect()))
}

async fn write_if_changed(
    coordinator: &GroupCoordinator,
    beat: &ConsumerHeartbeat,
    context: &CallContext,
) -> Result<(), Failure> {
    let changes = coordinator.check(context.deadline, |state| state.is_changed_by(beat));
    if changes.await? {
        coordinator.with_sessions(|sessions| sessions.answer(&beat.group, &beat.member_id, None));
        let proposed = coordinator.propose_encoded(beat.encode(), context.deadline);
        proposed.await?;
    }
    Ok(())
}

/// An empty pattern matches nothing.
async fn matching(
    pattern: &str,
    state: &ControllerState,
    may_describe: impl Fn(&str) -> Result<bool, Failure>,
) -> Result<BTreeSet<String>, Failure> {
    let mut matched = BTreeSet::new();
    if pattern.is_empty() {
        return Ok(matched);
    }
    let pattern = Pattern::new(pattern).map_err(|problem| Failure::invalid("pattern", problem))?;
    for (at, (name, topic)) in (1..).zip(&state.topics) {
        if !topic.is_internal() && pattern.matches(name) && may_describe(name)? {
            matched.insert(name.clone());
        }
        if at % TOPICS_AT_A_TIME == 0 {
            tokio::task::yield_now().await;
        }
    }
    Ok(matched)
}
