//! DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets. Any broker serves them.

use super::{error_code, text};
use crate::{
    access::{Resource, Right},
    consumer_groups::GroupsState,
    controller::TopicRecord,
    failure::{Failure, Reason},
    listener::kafka::{
        Call,
        admin::audit_group,
        errors::{message, outcome},
        partitions::Epochs,
        topic_ids,
    },
    request::CallContext,
    support::btree,
};
use imprint_node_core::{Found, queues::QueueDetail};
use imprint_proto::v1;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse, TopicName,
    alter_share_group_offsets_response::{
        AlterShareGroupOffsetsResponsePartition as AlteredPartition,
        AlterShareGroupOffsetsResponseTopic as AlteredTopic,
    },
    delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic as DeletedTopic,
    describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as WantedGroup,
    describe_share_group_offsets_response::{
        DescribeShareGroupOffsetsResponseGroup as DescribedGroup,
        DescribeShareGroupOffsetsResponsePartition as DescribedPartition,
        DescribeShareGroupOffsetsResponseTopic as DescribedTopic,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use uuid::Uuid;

/// An offset or a lag that is not known.
const NONE: i8 = -1;

pub(crate) async fn describe(
    call: &Call,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let (context, mut seen) = (call.context(), BTreeSet::new());
    let mut response = DescribeShareGroupOffsetsResponse::default();
    for wanted in request.groups {
        if !seen.insert(wanted.group_id.clone()) {
            continue;
        }
        let group = DescribedGroup::default().with_group_id(wanted.group_id.clone());
        let topics = describe_group(call, wanted, &context).await;
        let (code, message) = outcome(&topics, error_code);
        let group = group.with_error_code(code).with_error_message(message);
        let group = group.with_topics(topics.unwrap_or_default());
        response.groups.push(group);
    }
    response
}

/// As in Kafka, a group or a partition that does not exist has no offset.
async fn describe_group(
    call: &Call,
    request: WantedGroup,
    context: &CallContext,
) -> Result<Vec<DescribedTopic>, Failure> {
    let queues = Box::pin(call.core.queues.describe_queues(
        &request.group_id,
        QueueDetail::Backlog,
        context,
    ))
    .await?;
    let queues = queues.iter();
    let queues = queues.map(|one| ((one.topic.as_str(), one.partition.cast_signed()), one));
    let queues = btree::map(queues);
    let assigned = match request.topics {
        None => Box::pin(assigned_topics(call, &request.group_id, context)).await?,
        Some(_) => Vec::new(),
    };
    let mut wanted = BTreeMap::<&str, BTreeSet<i32>>::new();
    for (name, partitions) in &assigned {
        wanted.insert(name, btree::set(0..partitions.cast_signed()));
    }
    for topic in request.topics.iter().flatten() {
        let partitions = wanted.entry(topic.topic_name.as_str()).or_default();
        partitions.extend(&topic.partitions);
    }
    for &(topic, index) in queues.keys().filter(|_| request.topics.is_none()) {
        wanted.entry(topic).or_default().insert(index);
    }
    let topics = wanted.into_iter().map(|(name, indexes)| {
        let topic = call.topic(Right::Describe, name);
        let (code, message) = outcome(&topic, error_code);
        let partitions = indexes.into_iter().map(|index| {
            let queue = queues.get(&(name, index)).filter(|_| topic.is_ok());
            let signed = |number: Option<u64>| number.map_or(NONE.into(), u64::cast_signed);
            let claimed = queue
                .filter(|queue| queue.term > 0)
                .zip(topic.clone().ok().flatten());
            let epoch = claimed.map_or(0, |(queue, topic)| {
                let index = queue.partition;
                Epochs::of(&call.core, &Found { topic, index }).of_term(queue.term)
            });
            DescribedPartition::default()
                .with_partition_index(index)
                .with_start_offset(signed(queue.map(|queue| queue.start_offset)))
                .with_leader_epoch(epoch)
                .with_lag(signed(queue.and_then(|queue| queue.backlog)))
                .with_error_code(code)
                .with_error_message(message.clone())
        });
        DescribedTopic::default()
            .with_partitions(partitions.collect())
            .with_topic_name(TopicName(text(name)))
            .with_topic_id(id_of(call, topic.ok().flatten().as_ref()))
    });
    Ok(topics.collect())
}

/// The topics that the members are assigned and the user may describe, with their partition counts. Only the coordinator, which
/// Kafka's clients ask, knows any.
async fn assigned_topics(
    call: &Call,
    group: &str,
    context: &CallContext,
) -> Result<Vec<(String, u32)>, Failure> {
    let read = |state: &GroupsState| {
        let Ok(group) = state.share_group(group) else {
            return Vec::new();
        };
        let (names, topics) = (group.topic_names(), group.consumer.topics.iter());
        let topics = topics.filter_map(|(id, count)| Some(((*names.get(id)?).to_owned(), *count)));
        topics
            .filter(|(name, _)| call.sees(Resource::Topic(name)))
            .collect()
    };
    match call
        .group(Right::Describe, group)?
        .read_state(group, context, read)
        .await
    {
        Err(failure) if failure.reason == Reason::NotLeader => Ok(Vec::new()),
        topics => topics,
    }
}

pub(crate) async fn alter(
    call: &Call,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let topics = Box::pin(try_alter(call, request)).await;
    let (code, message) = outcome(&topics, error_code);
    AlterShareGroupOffsetsResponse::default()
        .with_responses(topics.unwrap_or_default())
        .with_error_code(code)
        .with_error_message(message)
}

/// Invalid partitions fail alone, and the rest together.
async fn try_alter(
    call: &Call,
    request: AlterShareGroupOffsetsRequest,
) -> Result<Vec<AlteredTopic>, Failure> {
    let (context, group) = (call.context(), request.group_id.as_str());
    let coordinator = call.group(Right::Read, group)?;
    coordinator.make_share_group(group, &context).await?;
    call.core.refresh_topics(&context).await?;
    let mut offsets = BTreeMap::new();
    let topics = request.topics.iter().map(|wanted| {
        let topic = readable(call, &wanted.topic_name);
        let partitions = wanted.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let checked = topic.clone().and_then(|topic| {
                let (found, offset) = (partition_of(topic, index)?, partition.start_offset);
                offsets.insert((found.topic.topic_id, index), (found, offset));
                Ok(())
            });
            let (code, message) = outcome(&checked, error_code);
            let altered = AlteredPartition::default().with_partition_index(index);
            altered.with_error_code(code).with_error_message(message)
        });
        AlteredTopic::default()
            .with_partitions(partitions.collect())
            .with_topic_name(wanted.topic_name.clone())
            .with_topic_id(id_of(call, topic.as_ref().ok()))
    });
    let topics = topics.collect();
    let named = Vec::from_iter(
        offsets
            .values()
            .map(|(found, offset)| (&found.topic.name, found.index, offset)),
    );
    let action = audit_group(
        call,
        group,
        format!("AlterShareGroupOffsets {{ group: {group:?}, offsets: {named:?} }}"),
    )?;
    let (queues, mut set, mut unset) = (&call.core.queues, Vec::new(), Vec::new());
    let as_node = CallContext::node(context.left());
    let before = queues
        .describe_queues(group, QueueDetail::State, &as_node)
        .await;
    let before = before.iter().flatten();
    let before =
        BTreeMap::from_iter(before.map(|one| ((&one.topic, one.partition), one.start_offset)));
    let moves = Vec::from_iter(
        named
            .iter()
            .filter(|(.., offset)| **offset != i64::from(NONE))
            .map(|&(topic, partition, offset)| v1::SeekResult {
                topic: topic.clone(),
                partition,
                previous_offset: before.get(&(topic, partition)).copied(),
                next_offset: u64::try_from(*offset).unwrap_or(0),
                ..Default::default()
            }),
    );
    for (found, offset) in offsets.into_values() {
        match offset == i64::from(NONE) {
            true => unset.push(found),
            // An offset before the log's start means that start.
            false => set.push((found, offset.try_into().unwrap_or(0))),
        }
    }
    let result = async {
        if !set.is_empty() {
            queues.set_queue_offsets(group, &set, &context).await?;
        }
        queues.unset_queue_offsets(group, &unset, &context).await
    };
    let result = result.await;
    match &result {
        Ok(_) => action.ended_in_parts(&moves, false),
        Err(failure) => action.ended(Some(failure)),
    }
    result.map(|_| topics)
}

fn partition_of(topic: Arc<TopicRecord>, index: i32) -> Result<Found, Failure> {
    if index.cast_unsigned() as usize >= topic.partitions.len() {
        let message = format!("topic {:?} has no partition {index}", topic.name);
        return Err(Failure::new(Reason::PartitionNotFound, message));
    }
    let index = index.cast_unsigned();
    Ok(Found { topic, index })
}

pub(crate) async fn delete(
    call: &Call,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let response = DeleteShareGroupOffsetsResponse::default();
    match Box::pin(try_delete(call, request)).await {
        Ok(topics) => response.with_error_message(None).with_responses(topics),
        Err(failure) => response
            .with_error_code(error_code(&failure))
            .with_error_message(message(&failure)),
    }
}

async fn try_delete(
    call: &Call,
    request: DeleteShareGroupOffsetsRequest,
) -> Result<Vec<DeletedTopic>, Failure> {
    let (context, group) = (call.context(), request.group_id.as_str());
    let coordinator = call.group(Right::Delete, group)?;
    coordinator.check_idle_share_group(group, &context).await?;
    call.core.refresh_topics(&context).await?;
    let mut topics = Vec::new();
    for name in btree::set(request.topics.iter().map(|one| &one.topic_name)) {
        let deleted = async {
            let topic = readable(call, name)?;
            let names = std::slice::from_ref(&topic.name);
            let action = audit_group(
                call,
                group,
                format!(
                    "DeleteShareGroupOffsets {{ group: {group:?}, topic: {:?} }}",
                    topic.name
                ),
            )?;
            let existed = call
                .core
                .queues
                .delete_queues(group, Some(names), &context)
                .await;
            action.ended(existed.as_ref().err());
            if existed? {
                return Ok(topic);
            }
            let message = format!("the share group has no offsets in topic {:?}", topic.name);
            Err(Failure::new(Reason::PartitionNotFound, message))
        };
        let deleted = deleted.await;
        let (code, message) = outcome(&deleted, error_code);
        let topic = DeletedTopic::default()
            .with_topic_name(name.clone())
            .with_topic_id(id_of(call, deleted.as_ref().ok()));
        topics.push(topic.with_error_code(code).with_error_message(message));
    }
    Ok(topics)
}

fn readable(call: &Call, name: &str) -> Result<Arc<TopicRecord>, Failure> {
    let topic = call.topic(Right::Read, name)?;
    let topic = topic.filter(|topic| !topic.is_internal());
    topic.ok_or_else(|| Failure::topic_not_found(name))
}

fn id_of(call: &Call, topic: Option<&Arc<TopicRecord>>) -> Uuid {
    let topic = topic.filter(|topic| !topic.is_internal());
    topic.map_or(Uuid::nil(), |topic| {
        topic_ids::uuid(&call.core, topic.topic_id)
    })
}
