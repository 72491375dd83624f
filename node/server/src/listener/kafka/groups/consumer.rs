//! ConsumerGroupHeartbeat and ConsumerGroupDescribe.

use super::{client_host, client_id, error_code, non_empty, text};
use crate::{
    access::{Resource, Right},
    config::keys,
    consumer_groups::{
        Group, GroupsState,
        consumer::{ASSIGNORS, ConsumerHeartbeat, JOIN, Partition, STATIC_LEAVE},
    },
    failure::{Argument, Failure, Reason},
    listener::kafka::{Call, errors, topic_ids},
    support::btree,
};
use kafka_protocol::{
    ResponseError,
    messages::{
        ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
        ConsumerGroupHeartbeatResponse, GroupId, TopicName,
        consumer_group_describe_response::{self as described, DescribedGroup},
        consumer_group_heartbeat_response::{Assignment, TopicPartitions},
    },
    protocol::StrBytes,
};
use std::collections::{BTreeMap, BTreeSet};

const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

pub(crate) async fn heartbeat(
    call: &Call,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    if !is_enabled(call) {
        return ConsumerGroupHeartbeatResponse::default()
            .with_error_code(ResponseError::UnsupportedVersion.code());
    }
    let response = Box::pin(try_heartbeat(call, request)).await;
    response.unwrap_or_else(|failure| {
        ConsumerGroupHeartbeatResponse::default()
            .with_error_code(heartbeat_error(&failure))
            .with_error_message(errors::message(&failure))
    })
}

fn is_enabled(call: &Call) -> bool {
    call.core.node.settings.get(keys::KAFKA_CONSUMER_PROTOCOL)
}

pub(super) fn heartbeat_error(failure: &Failure) -> i16 {
    match (failure.reason, failure.invalid_argument()) {
        (_, Some(Argument::Assignor)) => ResponseError::UnsupportedAssignor.code(),
        (_, Some(Argument::Pattern)) => ResponseError::InvalidRegularExpression.code(),
        (Reason::StaleGeneration, _) => ResponseError::FencedMemberEpoch.code(),
        (Reason::GroupHasMembers, _) => ResponseError::UnreleasedInstanceId.code(),
        _ => errors::coordinator_code(failure),
    }
}

async fn try_heartbeat(
    call: &Call,
    mut request: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse, Failure> {
    let (context, group) = (call.context(), request.group_id.clone());
    let coordinator = call.group(Right::Read, &group)?;
    for topic in request.subscribed_topic_names.iter().flatten() {
        call.topic(Right::Describe, topic)?;
    }
    // From version 1 the client makes up its id.
    if call.version == 0 && request.member_epoch == JOIN && request.member_id.is_empty() {
        let issued = coordinator.issue_member_id(&group, &call.client_id, &context);
        request.member_id = issued.await?.into();
    }
    check(&request)?;
    let beat = command(call, &request);
    // After an error, a client sends every field.
    let is_full = beat.rebalance_timeout_ms.is_some()
        && (beat.topics.is_some() || beat.pattern.is_some())
        && beat.owned.is_some();
    let wants_assignment = is_full && !beat.leaves();
    // A node that is unsure of the rights denies them all. That fails the heartbeat, and unsubscribes nobody.
    let may_describe = |topic: &str| match call.sees(Resource::Topic(topic)) {
        true => Ok(true),
        false => call.group(Right::Read, &group).map(|_| false),
    };
    let member = coordinator
        .consumer_heartbeat(beat, call.connection.id, may_describe, &context)
        .await?;
    let assignment = (wants_assignment || member.is_news).then(|| {
        let topics = by_topic(&member.assigned).map(|(topic_id, partitions)| {
            TopicPartitions::default()
                .with_topic_id(topic_ids::uuid(&call.core, topic_id))
                .with_partitions(partitions)
        });
        Assignment::default().with_topic_partitions(topics.collect())
    });
    Ok(ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(request.member_id))
        .with_member_epoch(member.epoch)
        .with_heartbeat_interval_ms(member.interval_ms())
        .with_assignment(assignment))
}

/// Which fields a heartbeat with its epoch must have, in Kafka's words. The coordinator checks their sizes.
fn check(request: &ConsumerGroupHeartbeatRequest) -> Result<(), Failure> {
    let (epoch, joins) = (request.member_epoch, request.member_epoch == JOIN);
    let owned = request.topic_partitions.as_ref();
    let subscribes =
        request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    let problem = match () {
        () if is_blank(Some(&request.member_id)) => "MemberId can't be empty.",
        () if is_blank(Some(&request.group_id)) => "GroupId can't be empty.",
        () if is_blank(request.instance_id.as_ref()) => "InstanceId can't be empty.",
        () if is_blank(request.rack_id.as_ref()) => "RackId can't be empty.",
        () if epoch < STATIC_LEAVE => "MemberEpoch is invalid.",
        () if epoch == STATIC_LEAVE && request.instance_id.is_none() => "InstanceId can't be null.",
        () if joins && request.rebalance_timeout_ms < 0 => {
            "RebalanceTimeoutMs must be provided in first request."
        }
        () if joins && owned.is_none_or(|owned| !owned.is_empty()) => {
            "TopicPartitions must be empty when (re-)joining."
        }
        () if joins && !subscribes => {
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining."
        }
        () => {
            return request
                .server_assignor
                .as_deref()
                .map_or(Ok(()), check_assignor);
        }
    };
    Err(Failure::new(Reason::InvalidArgument, problem))
}

fn check_assignor(name: &str) -> Result<(), Failure> {
    if ASSIGNORS.contains(&name) {
        return Ok(());
    }
    let known = ASSIGNORS.join(", ");
    Err(Failure {
        message: format!("ServerAssignor {name} is not supported. Supported assignors: {known}."),
        ..Failure::invalid("server_assignor", "is unknown")
    })
}

pub(super) fn is_blank(text: Option<&StrBytes>) -> bool {
    text.is_some_and(|text| text.trim().is_empty())
}

fn command(call: &Call, request: &ConsumerGroupHeartbeatRequest) -> ConsumerHeartbeat {
    let string = |text: &Option<StrBytes>| text.as_deref().map(str::to_owned);
    let topics = request.subscribed_topic_names.as_ref();
    let owned = request.topic_partitions.as_ref().map(|topics| {
        let partitions = topics.iter().flat_map(|topic| {
            // No topic has the number 0.
            let topic_id = topic_ids::number(&call.core, topic.topic_id).unwrap_or(0);
            let indexes = topic.partitions.iter();
            indexes.map(move |index| (topic_id, index.cast_unsigned()))
        });
        partitions.collect()
    });
    ConsumerHeartbeat {
        group: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        epoch: request.member_epoch,
        instance_id: string(&request.instance_id).unwrap_or_default(),
        client_id: client_id(call),
        client_host: client_host(call),
        rebalance_timeout_ms: request.rebalance_timeout_ms.try_into().ok(),
        rack_id: string(&request.rack_id),
        topics: topics.map(|names| names.iter().map(|name| name.to_string()).collect()),
        pattern: string(&request.subscribed_topic_regex),
        assignor: string(&request.server_assignor),
        owned,
        ..ConsumerHeartbeat::default()
    }
}

pub(super) fn by_topic(sorted: &[Partition]) -> impl Iterator<Item = (u64, Vec<i32>)> {
    sorted.chunk_by(|a, b| a.0 == b.0).map(|of_topic| {
        let indexes = of_topic.iter().map(|(_, index)| index.cast_signed());
        (of_topic[0].0, indexes.collect())
    })
}

pub(crate) async fn describe(
    call: &Call,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    if !is_enabled(call) {
        let refused =
            DescribedGroup::default().with_error_code(ResponseError::UnsupportedVersion.code());
        let groups = request
            .group_ids
            .into_iter()
            .map(|name| refused.clone().with_group_id(name));
        return ConsumerGroupDescribeResponse::default().with_groups(groups.collect());
    }
    let find = |state: &GroupsState, name: &str| {
        let group = state.consumer_group(name).ok_or_else(|| {
            let message = super::not_found_message(state, name, "consumer");
            Failure::new(Reason::GroupNotFound, message)
        })?;
        check_topics(call, group).map(|()| described(call, group))
    };
    let asked = request.include_authorized_operations;
    let found = describe_each(call, request.group_ids, find).await;
    let groups = found.into_iter().map(|(name, group)| {
        let group = match group {
            Ok(group) => {
                group.with_authorized_operations(call.operations(asked, Resource::Group(&name)))
            }
            Err(failure) => DescribedGroup::default()
                .with_error_code(error_code(&failure))
                .with_error_message(errors::message(&failure)),
        };
        group.with_group_id(name)
    });
    ConsumerGroupDescribeResponse::default().with_groups(groups.collect())
}

/// Reads each named group once, if the user may describe it.
pub(super) async fn describe_each<T>(
    call: &Call,
    mut names: Vec<GroupId>,
    find: impl Fn(&GroupsState, &str) -> Result<T, Failure>,
) -> Vec<(GroupId, Result<T, Failure>)> {
    let (context, mut seen, mut groups) = (call.context(), BTreeSet::new(), Vec::new());
    names.retain(|name| seen.insert(name.clone()));
    for name in names {
        let found = match call.group(Right::Describe, &name) {
            Ok(_) if name.is_empty() => Err(Failure::invalid("group", "must not be empty")),
            Ok(coordinator) => {
                let read = coordinator.read_state(&name, &context, |state| find(state, &name));
                read.await.flatten()
            }
            Err(failure) => Err(failure),
        };
        groups.push((name, found));
    }
    groups
}

/// Fails if the group reads a topic that the user may not describe, without naming it.
pub(super) fn check_topics(call: &Call, group: &Group) -> Result<(), Failure> {
    let members = group.consumer.members.values();
    let partitions = members.flat_map(|member| member.owned().chain(&member.target));
    let ids = btree::set(partitions.map(|(topic_id, _)| *topic_id));
    let names = group.topic_names();
    let mut read = ids.iter().filter_map(|id| names.get(id));
    read.try_for_each(|topic| call.require(Right::Describe, Resource::Topic(topic)))
        .map_err(|mut failure| {
            "the group reads topics that the user may not describe"
                .clone_into(&mut failure.message);
            failure
        })
}

fn described(call: &Call, group: &Group) -> DescribedGroup {
    let (names, summary) = (group.topic_names(), group.membership().summary());
    let members = group.consumer.members.iter().map(|(id, member)| {
        let (client, subscription) = (&member.client, &member.subscription);
        let topics = subscription.topics.iter().map(|name| TopicName(text(name)));
        described::Member::default()
            .with_member_id(text(id))
            .with_instance_id(non_empty(&client.instance_id))
            .with_rack_id(non_empty(&member.rack_id))
            .with_member_epoch(member.epoch)
            .with_client_id(text(&client.client_id))
            .with_client_host(text(&client.client_host))
            .with_subscribed_topic_names(topics.collect())
            .with_subscribed_topic_regex(Some(text(&subscription.pattern)))
            .with_assignment(named(call, &names, member.owned()))
            .with_target_assignment(named(call, &names, member.target.iter()))
            .with_member_type(match member.is_classic() {
                true => CLASSIC_MEMBER,
                false => CONSUMER_MEMBER,
            })
    });
    DescribedGroup::default()
        .with_group_state(summary.state.into())
        .with_group_epoch(group.consumer.epoch)
        .with_assignment_epoch(group.consumer.assignment_epoch())
        .with_assignor_name(text(summary.assignor))
        .with_members(members.collect())
}

/// Leaves out deleted topics.
fn named<'a>(
    call: &Call,
    names: &BTreeMap<u64, &str>,
    partitions: impl Iterator<Item = &'a Partition>,
) -> described::Assignment {
    let mut sorted: Vec<_> = partitions.copied().collect();
    sorted.sort_unstable();
    let topics = by_topic(&sorted).filter_map(|(topic_id, partitions)| {
        let topic = described::TopicPartitions::default()
            .with_topic_name(TopicName(text(names.get(&topic_id)?)))
            .with_topic_id(topic_ids::uuid(&call.core, topic_id));
        Some(topic.with_partitions(partitions))
    });
    described::Assignment::default().with_topic_partitions(topics.collect())
}
