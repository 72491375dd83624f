//! Membership requests of Kafka's classic consumer groups.
//!
//! Kafka clients connect to the coordinator themselves, so nothing here is forwarded: any other node answers
//! [`Reason::NotLeader`].

use super::{
    Coordinator, check,
    leader::{GroupCoordinator, refused},
    members::facts,
};
use bytes::Bytes;
use imprint_node_base::{
    config::keys,
    failure::{Failure, Reason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::consumer_groups::{
    CONFIRM_EVERY, Group, GroupsState, Refusal,
    classic::{
        ClassicCommand, ClassicCommit, ClassicGroup, ClassicJoin, ClassicMember, ClassicSync,
        Identity, Phase, consumer_protocol, rebalancing,
    },
    consumer::ConsumerMember,
};
use imprint_proto::ids::NodeId;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// A waiting request fails if the coordinator's leadership cannot be confirmed within this time.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a client id or instance id goes into a member id.
const ID_PREFIX_BYTES: usize = 200;

pub struct Joined {
    pub generation: i32,
    pub protocol: String,
    pub leader: String,
    /// The id under which this static member led before it restarted.
    pub replaced_leader: Option<String>,
    /// Empty except for the leader.
    pub members: BTreeMap<String, ClassicMember>,
    /// The generation already has its assignment.
    pub assigned: bool,
}

pub struct Synced {
    pub protocol_type: String,
    pub protocol: String,
    pub assignment: Bytes,
}

impl Coordinator {
    /// The node that coordinates a group. Creates `@groups` on first use.
    pub async fn find_coordinator(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<NodeId, Failure> {
        let place = self.group_place_or_make(group, context).await?;
        self.router.find_leader(&place, context).await
    }

    /// The group's partition of `@groups`, if this node leads it.
    pub(super) async fn local_coordinator(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<GroupCoordinator, Failure> {
        check::any_group(group)?;
        self.local_coordinator_unchecked(group, context).await
    }

    /// The same for any name.
    pub(super) async fn local_coordinator_unchecked(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<GroupCoordinator, Failure> {
        let place = Box::pin(self.group_place(group, context)).await?;
        let coordinator = place.and_then(|place| {
            Some(
                self.host
                    .at::<GroupsState>(place.group(), self.node.replica(place.group())?),
            )
        });
        let coordinator = coordinator.ok_or_else(|| {
            let message = format!("this node is not the coordinator of consumer group {group:?}");
            Failure::new(Reason::NotLeader, message)
        })?;
        self.take_for_request(&coordinator, Some(group), context.deadline)
            .await?;
        // The first request can come before the driver's first tick.
        if !coordinator.shard.read(GroupsState::has_kafka_parity)
            && let Some(limits) = self.changed_limits(&coordinator)
        {
            Box::pin(coordinator.propose_encoded(limits, context.deadline)).await?;
        }
        Ok(coordinator)
    }

    /// Checks a join without a member id, before one is issued.
    pub async fn check_classic_join(
        &self,
        join: &ClassicJoin,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let max_session = self.node.settings.get(keys::KAFKA_MAX_SESSION_TIMEOUT);
        check::classic_session(join, max_session)?;
        let coordinator = self.local_coordinator(&join.group, context).await?;
        if let Err(failure) = check::classic_join(join, max_session) {
            // Kafka has created the group by now. So does a commit of no offsets.
            if coordinator
                .shard
                .read(|state| state.group(&join.group).is_none())
            {
                let create = ClassicCommand::Commit(ClassicCommit {
                    group: join.group.clone(),
                    member: Identity::ANONYMOUS,
                    topics: Vec::new(),
                });
                coordinator
                    .propose_encoded(create.encode(), context.deadline)
                    .await?;
            }
            return Err(failure);
        }
        // A static member joins in this same request, and may replace another.
        if !join.member.instance_id.is_empty() {
            return Ok(());
        }
        coordinator
            .shard
            .read(|state| state.check_classic_join(join))
            .map_err(refused)
    }

    /// Issues the id with which a new member may join. Assignors sort by it, so it starts with a stable name.
    pub async fn issue_member_id(
        &self,
        group: &str,
        name: &str,
        context: &CallContext,
    ) -> Result<String, Failure> {
        let coordinator = self.local_coordinator(group, context).await?;
        let mut random = [0; 16];
        self.entropy.fill(&mut random);
        let prefix = &name[..name.floor_char_boundary(ID_PREFIX_BYTES)];
        let id = format!("{prefix}-{}", hex::encode(random));
        if let Some(sessions) = coordinator.shard.sessions.lock().as_mut() {
            sessions.issue(id.clone());
        }
        Ok(id)
    }

    /// Joins, and waits for the other members. The rebalance timeout limits that wait, not the context's deadline.
    pub async fn classic_join(
        &self,
        mut join: ClassicJoin,
        context: &CallContext,
    ) -> Result<Joined, Failure> {
        let max_session = self.node.settings.get(keys::KAFKA_MAX_SESSION_TIMEOUT);
        check::classic_join(&join, max_session)?;
        let coordinator = self.local_coordinator(&join.group, context).await?;
        if let Some(sessions) = coordinator.shard.sessions.lock().as_mut() {
            join.is_new = sessions.redeem(&join.member_id);
        }
        let (name, id) = (join.group.clone(), join.member_id.clone());
        let instance_id = join.member.instance_id.clone();
        let mut deadline = context.deadline;
        let (mut is_first, replaced_leader) = coordinator.shard.read(|state| {
            let group = state.group(&name);
            let leader = state.classic_group(&name, &id).map(|group| &group.leader);
            (
                group.is_none_or(|group| group.member_count() == 0),
                leader.ok().filter(|leader| **leader != id).cloned(),
            )
        });
        loop {
            let command = ClassicCommand::Join(join.clone()).encode();
            coordinator.propose_encoded(command, deadline).await?;
            if std::mem::take(&mut is_first) {
                self.initial_delay(&coordinator, &join).await;
            }
            let completed = self.wait_for(&coordinator, &name, &id, |state| {
                if let Some(group) = state.mixed_group(&name) {
                    let member = group.consumer.classic_member(&id, &instance_id)?;
                    // It still waits if the group was converted after its join.
                    return Ok(Some((!member.client.waiting).then(|| reconciled(member))));
                }
                let group = state.classic_group(&name, &id)?;
                Ok(match group.member(&id, &instance_id)?.waiting {
                    true => None,
                    false => Some((!group.preparing).then(|| joined(group, &id))),
                })
            });
            if let Some(joined) = completed.await? {
                let replaced_leader =
                    replaced_leader.filter(|_| joined.assigned && joined.leader == id);
                return Ok(Joined {
                    replaced_leader,
                    ..joined
                });
            }
            // The next rebalance has already begun. After an error, an older client would return as a second member.
            join.is_new = false;
            deadline = Instant::now() + CONFIRM_TIMEOUT;
        }
    }

    /// Holds back the response to an empty group's first member, until a whole delay has brought no other. Those that join
    /// meanwhile start the next rebalance, which it then rejoins, so the first assignment covers them all.
    async fn initial_delay(&self, coordinator: &GroupCoordinator, join: &ClassicJoin) {
        let half = |timeout_ms: u32| Duration::from_millis(u64::from(timeout_ms / 2));
        let delay = self.node.settings.get(keys::KAFKA_INITIAL_REBALANCE_DELAY);
        let delay = delay.min(half(join.member.session_timeout_ms));
        let end = Instant::now() + half(join.member.rebalance_timeout_ms);
        let count = |state: &GroupsState| state.group(&join.group).map_or(0, Group::member_count);
        let (mut before, mut members) = (0, 1);
        while !delay.is_zero() && members > before && Instant::now() < end {
            coordinator.hear(&join.group, &join.member_id, self.shards.clock.now_ms());
            tokio::time::sleep_until(end.min(Instant::now() + delay)).await;
            (before, members) = (members, coordinator.shard.read(count));
        }
    }

    /// Stores the assignments if the member is the group leader, and waits for the member's own.
    /// `protocol` is the type and name that the member expects, where it says so.
    pub async fn classic_sync(
        &self,
        name: &str,
        member: &Identity,
        protocol: (Option<&str>, Option<&str>),
        assignments: BTreeMap<String, Bytes>,
        context: &CallContext,
    ) -> Result<Synced, Failure> {
        let coordinator = self.local_coordinator(name, context).await?;
        let checked = coordinator.check(context.deadline, |state| {
            if state.mixed_group(name).is_some() {
                return Ok((false, true));
            }
            let group = state.classic_member(name, member)?;
            if protocol
                .0
                .is_some_and(|expected| expected != group.protocol_type)
                || protocol
                    .1
                    .is_some_and(|expected| expected != group.protocol)
            {
                return Err(other_protocol());
            }
            match group.preparing {
                true => Err(rebalancing()),
                false => Ok((
                    !group.assigned && group.leader == member.member_id,
                    group.has_consumers(),
                )),
            }
        });
        let (assigns, has_consumers) = checked.await?;
        if assigns {
            let topics = self.node.controller();
            let readable = assignments.values().filter(|_| has_consumers);
            let partitions = readable.filter_map(|bytes| consumer_protocol::assignment(bytes));
            let names = btree::set(partitions.flatten().map(|(topic, _)| topic));
            let known = names.into_iter().filter_map(|name| topics.topics.get(name));
            let sync = ClassicCommand::Sync(ClassicSync {
                group: name.to_owned(),
                leader: member.clone(),
                topics: known
                    .filter(|topic| !topic.is_internal())
                    .map(|topic| facts(topic))
                    .collect(),
                assignments,
            });
            coordinator
                .propose_encoded(sync.encode(), context.deadline)
                .await?;
        }
        self.wait_for(&coordinator, name, &member.member_id, |state| {
            if let Some(group) = state.mixed_group(name) {
                return mixed_sync(group, member, protocol).map(Some);
            }
            let group = state.classic_member(name, member)?;
            let member = group.member(&member.member_id, &member.instance_id)?;
            match (group.assigned, group.preparing) {
                (true, _) => Ok(Some(Synced {
                    protocol_type: group.protocol_type.clone(),
                    protocol: group.protocol.clone(),
                    assignment: member.assignment.clone(),
                })),
                (false, true) => Err(rebalancing()),
                (false, false) => Ok(None),
            }
        })
        .await
    }

    /// Renews a member's session, and tells it when it must rejoin.
    pub async fn classic_heartbeat(
        &self,
        group: &str,
        member: &Identity,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let coordinator = self.local_coordinator(group, context).await?;
        let must_rejoin =
            coordinator.check(context.deadline, |state| match state.mixed_group(group) {
                Some(group) => group.consumer.must_rejoin(member),
                None => Ok(state.classic_member(group, member)?.phase() == Phase::Preparing),
            });
        let must_rejoin = must_rejoin.await?;
        coordinator.hear(group, &member.member_id, self.shards.clock.now_ms());
        match must_rejoin {
            true => Err(refused(rebalancing())),
            false => Ok(()),
        }
    }

    /// Proposes a command for `group` that has a result for each of its items: members that leave, or topics whose offsets
    /// are deleted.
    pub async fn propose_each(
        &self,
        group: &str,
        command: ClassicCommand,
        context: &CallContext,
    ) -> Result<Vec<Result<(), Failure>>, Failure> {
        let coordinator = self.local_coordinator(group, context).await?;
        let answer = coordinator.propose_encoded(command.encode(), context.deadline);
        let results = answer.await?.offsets.into_iter();
        Ok(results.map(|result| result.map_err(refused)).collect())
    }

    /// Waits until the state has a response for a member, which cannot send heartbeats meanwhile.
    async fn wait_for<T>(
        &self,
        coordinator: &GroupCoordinator,
        group: &str,
        member: &str,
        response: impl Fn(&GroupsState) -> Result<Option<T>, Refusal>,
    ) -> Result<T, Failure> {
        let mut changes = coordinator.shard.watch();
        loop {
            let response = coordinator.shard.read(&response).map_err(refused)?;
            coordinator.hear(group, member, self.shards.clock.now_ms());
            if let Some(response) = response {
                return Ok(response);
            }
            tokio::select! {
                biased;
                failure = self.node.stopped() => return Err(failure),
                _ = tokio::time::timeout(CONFIRM_EVERY, changes.changed()) => {}
            }
            coordinator.take(Instant::now() + CONFIRM_TIMEOUT).await?;
        }
    }
}

fn joined(group: &ClassicGroup, member: &str) -> Joined {
    Joined {
        generation: group.generation,
        protocol: group.protocol.clone(),
        leader: group.leader.clone(),
        replaced_leader: None,
        members: match group.leader == member {
            true => group.members.clone(),
            false => BTreeMap::new(),
        },
        assigned: group.assigned,
    }
}

/// The outcome of a join in a group of the consumer protocol, which has no leader.
fn reconciled(member: &ConsumerMember) -> Joined {
    Joined {
        generation: member.epoch,
        protocol: preferred(&member.client).to_owned(),
        leader: String::new(),
        replaced_leader: None,
        members: BTreeMap::new(),
        assigned: true,
    }
}

fn mixed_sync(
    group: &Group,
    member: &Identity,
    (protocol_type, protocol): (Option<&str>, Option<&str>),
) -> Result<Synced, Refusal> {
    let (client, assignment) = group.mixed_sync(member)?;
    let protocol = protocol.unwrap_or(preferred(client));
    if protocol_type.is_some_and(|expected| expected != consumer_protocol::PROTOCOL_TYPE)
        || client.metadata(protocol).is_none()
    {
        return Err(other_protocol());
    }
    Ok(Synced {
        protocol_type: consumer_protocol::PROTOCOL_TYPE.to_owned(),
        protocol: protocol.to_owned(),
        assignment,
    })
}

fn preferred(member: &ClassicMember) -> &str {
    member.protocols.first().map_or("", |(name, _)| name)
}

fn other_protocol() -> Refusal {
    let text = "the consumer group has selected another protocol";
    Refusal::new(Reason::GroupHasMembers, text)
}
