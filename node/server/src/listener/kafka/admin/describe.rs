//! DescribeTopicPartitions: what Metadata says about topics, a page at a time.

use crate::{
    access::Resource,
    controller::TopicRecord,
    listener::kafka::{Call, cluster, topic_ids},
    request::CallContext,
    support::btree,
};
use imprint_node_core::{all_partitions, ask_each};
use kafka_protocol::{
    ResponseError,
    messages::{
        DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, TopicName,
        describe_topic_partitions_response::{
            Cursor, DescribeTopicPartitionsResponsePartition as Partition,
            DescribeTopicPartitionsResponseTopic as Topic,
        },
    },
};
use std::{ops::Range, sync::Arc};

/// The most partitions on a page: Kafka's default for `max.request.partition.size.limit`.
const MAX_PARTITIONS: i32 = 2000;

pub(crate) async fn describe_topic_partitions(
    call: &Call,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let mut names = btree::set(request.topics.into_iter().map(|one| one.name));
    let (from, first) = match request.cursor {
        None => (TopicName::default(), 0),
        Some(at) => match usize::try_from(at.partition_index) {
            Ok(first) if names.is_empty() || names.contains(&at.topic_name) => {
                (at.topic_name, first)
            }
            _ => {
                let invalid = |name| refused(name, ResponseError::InvalidRequest);
                let topics = names.into_iter().map(invalid).collect();
                return DescribeTopicPartitionsResponse::default().with_topics(topics);
            }
        },
    };
    let context = call.context_for(cluster::ASK_TIMEOUT);
    // Admin clients describe what they have just changed through another node.
    let is_current = call.core.refresh_topics(&context).await.is_ok();
    if names.is_empty() {
        if !is_current && !call.core.knows_topics() {
            // The response has no error code, and a short list would be taken for complete.
            call.disconnect();
        }
        let visible = cluster::visible_topics(call);
        names.extend(visible.iter().map(|one| TopicName(one.name.clone().into())));
    }
    let context = call.context_for(cluster::ASK_TIMEOUT);
    let mut room = request.response_partition_limit.clamp(1, MAX_PARTITIONS) as usize;
    let mut response = DescribeTopicPartitionsResponse::default();
    for name in names.split_off(&from) {
        let mut next = if name == from { first } else { 0 };
        if room > 0 {
            let topic = match cluster::look_up(call, &name) {
                Ok(topic) => topic,
                Err(ResponseError::UnknownTopicOrPartition) if !is_current => {
                    let error = ResponseError::LeaderNotAvailable;
                    response.topics.push(refused(name, error));
                    continue;
                }
                Err(error) => {
                    response.topics.push(refused(name, error));
                    continue;
                }
            };
            let count = topic.partitions.len();
            let page = next.min(count)..next.saturating_add(room).min(count);
            (room, next) = (room - page.len(), page.end);
            response
                .topics
                .push(described(call, &topic, page, &context).await);
            if next == count {
                continue;
            }
        }
        let cursor = Cursor::default().with_partition_index(next as i32);
        response.next_cursor = Some(cursor.with_topic_name(name));
        break;
    }
    for topic in &mut response.topics {
        let resource = Resource::Topic(topic.name.as_ref().map_or("", |name| name.as_str()));
        topic.topic_authorized_operations = call.operations(call.sees(resource), resource);
    }
    response
}

fn refused(name: TopicName, error: ResponseError) -> Topic {
    Topic::default()
        .with_name(Some(name))
        .with_error_code(error.code())
}

async fn described(
    call: &Call,
    topic: &Arc<TopicRecord>,
    page: Range<usize>,
    context: &CallContext,
) -> Topic {
    let (brokers, mut partitions) = (cluster::brokers(call), all_partitions(topic));
    let asks = partitions.drain(page);
    let asks = asks.map(|found| cluster::describe_partition(call, found, &brokers, context));
    // A partition without a leader is no error here.
    let partitions = ask_each(asks).await.into_iter().map(|one| {
        Partition::default()
            .with_partition_index(one.partition_index)
            .with_leader_id(one.leader_id)
            .with_leader_epoch(one.leader_epoch)
            .with_replica_nodes(one.replica_nodes)
            .with_isr_nodes(one.isr_nodes)
            .with_eligible_leader_replicas(Some(Vec::new()))
            .with_last_known_elr(Some(Vec::new()))
            .with_offline_replicas(one.offline_replicas)
    });
    Topic::default()
        .with_name(Some(TopicName(topic.name.clone().into())))
        .with_topic_id(topic_ids::uuid(&call.core, topic.topic_id))
        .with_partitions(partitions.collect())
}
