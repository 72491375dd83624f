//! ShareGroupHeartbeat and ShareGroupDescribe.

use super::{
    client_host, client_id,
    consumer::{by_topic, check_topics, describe_each, heartbeat_error, is_blank},
    error_code, non_empty, not_found_message, text,
};
use crate::{
    access::{Resource, Right},
    consumer_groups::{
        Group, GroupsState,
        consumer::{ConsumerHeartbeat, JOIN, LEAVE},
    },
    failure::{Failure, Reason},
    listener::kafka::{Call, errors, topic_ids},
};
use kafka_protocol::messages::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, TopicName,
    share_group_describe_response::{self as described, DescribedGroup},
    share_group_heartbeat_response::{Assignment, TopicPartitions},
};

pub(crate) async fn heartbeat(
    call: &Call,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let response = Box::pin(try_heartbeat(call, request)).await;
    response.unwrap_or_else(|failure| {
        ShareGroupHeartbeatResponse::default()
            .with_error_code(heartbeat_error(&failure))
            .with_error_message(errors::message(&failure))
    })
}

async fn try_heartbeat(
    call: &Call,
    request: ShareGroupHeartbeatRequest,
) -> Result<ShareGroupHeartbeatResponse, Failure> {
    let coordinator = call.group(Right::Read, &request.group_id)?;
    let topics = request.subscribed_topic_names.as_ref();
    for topic in topics.into_iter().flatten() {
        call.topic(Right::Describe, topic)?;
    }
    check(&request)?;
    let beat = ConsumerHeartbeat {
        group: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        epoch: request.member_epoch,
        client_id: client_id(call),
        client_host: client_host(call),
        rack_id: request.rack_id.as_deref().map(str::to_owned),
        topics: topics.map(|names| names.iter().map(|name| name.to_string()).collect()),
        ..ConsumerHeartbeat::default()
    };
    // After an error, a client sends its subscription.
    let (wants_assignment, context) = (topics.is_some() && !beat.leaves(), call.context());
    let member = coordinator.share_heartbeat(beat, call.connection.id, &context);
    let member = member.await?;
    let assignment = (wants_assignment || member.is_news).then(|| {
        let topics = by_topic(&member.assigned).map(|(topic_id, partitions)| {
            let id = topic_ids::uuid(&call.core, topic_id);
            TopicPartitions::default()
                .with_topic_id(id)
                .with_partitions(partitions)
        });
        Assignment::default().with_topic_partitions(topics.collect())
    });
    Ok(ShareGroupHeartbeatResponse::default()
        .with_heartbeat_interval_ms(member.interval_ms())
        .with_member_id(Some(request.member_id))
        .with_member_epoch(member.epoch)
        .with_assignment(assignment))
}

fn check(request: &ShareGroupHeartbeatRequest) -> Result<(), Failure> {
    let (epoch, topics) = (request.member_epoch, &request.subscribed_topic_names);
    let problem = match () {
        () if is_blank(Some(&request.member_id)) => "MemberId can't be empty.",
        () if is_blank(Some(&request.group_id)) => "GroupId can't be empty.",
        () if is_blank(request.rack_id.as_ref()) => "RackId can't be empty.",
        () if epoch < LEAVE => "MemberEpoch is invalid.",
        () if epoch == JOIN && topics.as_ref().is_none_or(Vec::is_empty) => {
            "SubscribedTopicNames must be set in first request."
        }
        () => return Ok(()),
    };
    Err(Failure::new(Reason::InvalidArgument, problem))
}

pub(crate) async fn describe(
    call: &Call,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let find = |state: &GroupsState, name: &str| {
        let group = state.share_group(name);
        let group = group.map_err(|refusal| {
            Failure::new(refusal.reason, not_found_message(state, name, "share"))
        })?;
        check_topics(call, group)?;
        let operations =
            call.operations(request.include_authorized_operations, Resource::Group(name));
        Ok(described(call, group).with_authorized_operations(operations))
    };
    let found = describe_each(call, request.group_ids, find).await;
    let groups = found.into_iter().map(|(name, group)| {
        let group = group.unwrap_or_else(|failure| {
            DescribedGroup::default()
                .with_error_code(error_code(&failure))
                .with_error_message(errors::message(&failure))
        });
        group.with_group_id(name)
    });
    ShareGroupDescribeResponse::default().with_groups(groups.collect())
}

fn described(call: &Call, group: &Group) -> DescribedGroup {
    let (names, summary) = (group.topic_names(), group.membership().summary());
    let members = group.consumer.members.iter().map(|(id, member)| {
        let assigned = Vec::from_iter(member.assigned.keys().copied());
        let assigned = by_topic(&assigned).filter_map(|(topic_id, partitions)| {
            let topic = described::TopicPartitions::default()
                .with_topic_id(topic_ids::uuid(&call.core, topic_id))
                .with_partitions(partitions);
            Some(topic.with_topic_name(TopicName(text(names.get(&topic_id)?))))
        });
        let assignment = described::Assignment::default().with_topic_partitions(assigned.collect());
        let topics = member.subscription.topics.iter();
        described::Member::default()
            .with_member_id(text(id))
            .with_member_epoch(member.epoch)
            .with_rack_id(non_empty(&member.rack_id))
            .with_client_id(text(&member.client.client_id))
            .with_client_host(text(&member.client.client_host))
            .with_subscribed_topic_names(topics.map(|name| TopicName(text(name))).collect())
            .with_assignment(assignment)
    });
    let epoch = group.consumer.epoch;
    DescribedGroup::default()
        .with_members(members.collect())
        .with_group_state(summary.state.into())
        .with_assignor_name(text(summary.assignor))
        .with_group_epoch(epoch)
        .with_assignment_epoch(epoch)
}
