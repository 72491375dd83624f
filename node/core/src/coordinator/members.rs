//! Consumer group membership: join, heartbeat and leave.

use super::{
    Coordinator, check,
    leader::{GroupCoordinator, refused},
};
use crate::routing::query::questions;
use imprint_node_base::{access::Principal, version::MEMBER_HOSTS};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::{
    consumer_groups::{
        Command, Group, JoinGroup, LeaveGroup, Refusal, ReleasePartitions, Topic, TopicFacts,
        unknown_member,
    },
    controller::TopicRecord,
};
use imprint_proto::v1;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// Kept from the deadline, so that an answer without news arrives before it.
const ANSWER_MARGIN: Duration = Duration::from_millis(50);

/// A topic as the groups' state notes it.
pub(super) fn facts(topic: &TopicRecord) -> TopicFacts {
    TopicFacts {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partitions: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
    }
}

/// A partition as members are told of it.
pub(super) fn named(name: &str, topic: &Topic, partition: u32) -> v1::TopicPartition {
    v1::TopicPartition {
        topic: name.to_owned(),
        partition,
        topic_id: topic.topic_id,
    }
}

impl Coordinator {
    /// The caller's address, in the form of Kafka's DescribeGroups.
    pub(super) fn host_of(&self, context: &CallContext) -> String {
        let address = context.principal().and_then(Principal::address);
        let address = address.filter(|_| self.node.controller().versions.is_on(MEMBER_HOSTS));
        address.map_or(String::new(), |address| {
            format!("/{}", address.ip().to_canonical())
        })
    }

    pub(super) async fn join_here(
        &self,
        coordinator: &GroupCoordinator,
        request: v1::JoinGroupRequest,
        context: &CallContext,
    ) -> Result<v1::GroupAssignment, Failure> {
        let mut topics = BTreeMap::new();
        for name in &request.topics {
            let topic = self.router.find_topic(name, &questions(context)).await?;
            if topic.is_internal() {
                let message = format!("topic {name:?} is internal");
                return Err(Failure::new(Reason::InternalTopic, message));
            }
            topics.insert(name.clone(), facts(&topic));
        }
        let command = Command::Join(JoinGroup {
            session_timeout_ms: check::session_ms(&request),
            group: request.group.clone(),
            member_id: request.member_id.clone(),
            static_name: request.static_name,
            client: request.client,
            host: request.host,
            topics: topics.into_values().collect(),
        });
        coordinator.propose(&command, context.deadline).await?;
        coordinator.hear(
            &request.group,
            &request.member_id,
            self.shards.clock.now_ms(),
        );
        self.assignment(coordinator, &request.group, &request.member_id, context)
            .map_err(refused)
    }

    pub(super) async fn heartbeat_here(
        &self,
        coordinator: &GroupCoordinator,
        request: v1::GroupHeartbeatRequest,
        context: &CallContext,
    ) -> Result<v1::GroupAssignment, Failure> {
        let (group, member) = (&request.group, &request.member_id);
        let mut until = Instant::now() + Duration::from_millis(u64::from(request.max_wait_ms));
        let latest = context.deadline.checked_sub(ANSWER_MARGIN);
        until = until.min(latest.unwrap_or(context.deadline));
        let mut changes = coordinator.shard.watch();
        let mut stopping = self.node.stopping();
        self.let_go(coordinator, &request, context).await?;
        loop {
            changes.borrow_and_update();
            if !coordinator.is_warm() {
                // Another node coordinates by now, and answers.
                coordinator.confirm(context.deadline).await?;
            }
            let answer = self
                .assignment(coordinator, group, member, context)
                .map_err(refused)?;
            let third = Duration::from_millis(u64::from(answer.session_timeout_ms / 3));
            until = until.min(Instant::now() + third);
            if answer.generation != request.generation || Instant::now() >= until {
                return Ok(answer);
            }
            let news = tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => false,
                changed = tokio::time::timeout_at(until, changes.changed()) => matches!(changed, Ok(Ok(()))),
            };
            if !news {
                return Ok(answer);
            }
        }
    }

    /// Notes the sign of life, and gives what the member has let go of to the next owners.
    async fn let_go(
        &self,
        coordinator: &GroupCoordinator,
        request: &v1::GroupHeartbeatRequest,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let owned = request.owned.iter();
        let owned = btree::set(owned.map(|owned| (owned.topic.as_str(), owned.partition)));
        let (name, member) = (&request.group, &request.member_id);
        let partitions = coordinator.check(context.deadline, |state| {
            let group = state.group(name).ok_or_else(|| unknown_member(member))?;
            let (number, _) = group.member(member)?;
            Ok(group.let_go(number, request.generation, &owned))
        });
        let partitions = partitions.await?;
        coordinator.hear(name, member, self.shards.clock.now_ms());
        if partitions.is_empty() {
            return Ok(());
        }
        let command = Command::Release(ReleasePartitions {
            group: name.clone(),
            member_id: member.clone(),
            generation: request.generation,
            partitions,
        });
        match coordinator.propose(&command, context.deadline).await {
            // The member's share has changed meanwhile: it hears so now, and says again what it has.
            Err(failure) if failure.reason == Reason::StaleGeneration => Ok(()),
            result => result.map(drop),
        }
    }

    pub(super) async fn leave_here(
        &self,
        coordinator: &GroupCoordinator,
        request: v1::LeaveGroupRequest,
        context: &CallContext,
    ) -> Result<v1::LeaveGroupResponse, Failure> {
        let (name, member) = (&request.group, &request.member_id);
        let is_member = |group: &Group| group.member(member).is_ok();
        if coordinator
            .shard
            .read(|state| state.group(name).is_some_and(is_member))
        {
            let command = Command::Leave(LeaveGroup {
                group: request.group,
                member_ids: vec![request.member_id],
            });
            coordinator.propose(&command, context.deadline).await?;
        }
        Ok(v1::LeaveGroupResponse {})
    }

    /// What a member is to read, as the state has it now.
    fn assignment(
        &self,
        coordinator: &GroupCoordinator,
        group: &str,
        member: &str,
        context: &CallContext,
    ) -> Result<v1::GroupAssignment, Refusal> {
        let mut answer = coordinator.shard.read(|state| {
            let group = state.group(group).ok_or_else(|| unknown_member(member))?;
            let (number, member) = group.member(member)?;
            let share = group
                .share(number)
                .map(|(name, topic, partition)| named(name, topic, partition));
            Ok(v1::GroupAssignment {
                generation: member.generation,
                partitions: share.collect(),
                session_timeout_ms: member.session_timeout_ms,
                heartbeat_interval_ms: member.session_timeout_ms / 3,
                more_to_come: group.waits(number),
                coordinator: None,
            })
        })?;
        answer.coordinator = Some(self.node.node_ref(self.node.node_id(), &context.listener));
        Ok(answer)
    }
}
