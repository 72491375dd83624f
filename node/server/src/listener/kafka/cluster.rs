//! Metadata and DescribeCluster.

use super::{Call, cut_off, errors, leaders::endpoint, partitions::broker_id, topic_ids};
use crate::{
    access::{Resource, Right},
    config::keys,
    controller::{TopicRecord, settings},
    failure::Reason,
    formation,
    request::CallContext,
};
use futures_util::{StreamExt, stream};
use imprint_node_core::{Core, Found, all_partitions};
use imprint_proto::{ids::NodeId, v1};
use kafka_protocol::{
    ResponseError,
    messages::{
        BrokerId, DescribeClusterRequest, DescribeClusterResponse, MetadataRequest,
        MetadataResponse, TopicName,
        describe_cluster_response::DescribeClusterBroker,
        metadata_request::MetadataRequestTopic,
        metadata_response::{
            MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
        },
    },
    protocol::StrBytes,
};
use std::{collections::HashSet, sync::Arc, time::Duration};
use uuid::Uuid;

/// For other nodes to answer; after it, what this node knows must do.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const PARTITIONS_AT_A_TIME: usize = 32;
/// Other requests run between so many, since thousands take tens of milliseconds.
const PARTITIONS_PER_YIELD: u32 = 256;
const BROKER_ENDPOINT: i8 = 1;
const CONTROLLER_ENDPOINT: i8 = 2;
/// Never auto-created: a tool would take an empty topic of such a name for the coordinators' state.
const KAFKA_INTERNAL_TOPICS: [&str; 3] = [
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
];

/// A topic, or the response that says why there is none.
type Resolved = Result<Arc<TopicRecord>, MetadataResponseTopic>;

pub(super) async fn metadata(call: &Call, request: MetadataRequest) -> MetadataResponse {
    // Version 0 has no null array.
    let wanted = request
        .topics
        .filter(|wanted| call.version > 0 || !wanted.is_empty());
    let names_topics = wanted.is_some();
    let resolved = match wanted {
        Some(wanted) => {
            let auto_create = request.allow_auto_topic_creation
                && call.core.node.settings.get(keys::KAFKA_AUTO_CREATE_TOPICS);
            named_topics(call, wanted, auto_create).await
        }
        None => all_topics(call).await,
    };
    let knows_too_little = cut_off::knows_too_little(call.server()).await;
    let (brokers, context) = (brokers(call), call.context_for(ASK_TIMEOUT));
    let mut topics = Vec::new();
    for topic in resolved {
        topics.push(match topic {
            Ok(topic) => {
                let asked = request.include_topic_authorized_operations;
                let operations = call.operations(asked, Resource::Topic(&topic.name));
                let described = describe_topic(call, &topic, &brokers, &context).await;
                described.with_topic_authorized_operations(operations)
            }
            Err(refused) => refused,
        });
    }
    if knows_too_little && !names_all_leaders(&topics) {
        // An outdated list of topics, or a topic's error, would unsubscribe or stop a client. Without a leader it asks again.
        match names_topics && topics.iter().all(|topic| topic.error_code == 0) {
            true => cut_off::close_after_answering(call),
            false => call.disconnect(),
        }
    }
    let controller = match controller(call, &brokers) {
        // An admin client then asks again, instead of sending its requests here.
        own if knows_too_little && own == broker_id(call.core.node_id()) => BrokerId(-1),
        controller => controller,
    };
    let asked = request.include_cluster_authorized_operations;
    MetadataResponse::default()
        .with_cluster_authorized_operations(call.operations(asked, Resource::Cluster))
        .with_cluster_id(Some(cluster_id(&call.core)))
        .with_controller_id(controller)
        .with_brokers(brokers)
        .with_topics(topics)
}

/// Whether the client has no reason to ask another node.
fn names_all_leaders(topics: &[MetadataResponseTopic]) -> bool {
    let is_led = |topic: &MetadataResponseTopic| {
        topic.error_code == 0 && topic.partitions.iter().all(|one| one.error_code == 0)
    };
    !topics.is_empty() && topics.iter().all(is_led)
}

pub(super) async fn describe(
    call: &Call,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let response = DescribeClusterResponse::default();
    if request.endpoint_type != BROKER_ENDPOINT {
        let error = match request.endpoint_type {
            CONTROLLER_ENDPOINT => ResponseError::MismatchedEndpointType,
            _ => ResponseError::UnsupportedEndpointType,
        };
        let message = format!(
            "endpoint type {} is not served: connect with bootstrap.servers",
            request.endpoint_type
        );
        return response
            .with_error_code(error.code())
            .with_error_message(Some(message.into()));
    }
    let (live, state) = (brokers(call), call.core.controller());
    let described = state.nodes.keys().filter_map(|node| {
        let described = endpoint!(DescribeClusterBroker, broker_id, broker(call, *node)?);
        let is_fenced = listed(&live, *node).is_none();
        (request.include_fenced_brokers || !is_fenced).then(|| described.with_is_fenced(is_fenced))
    });
    let asked = request.include_cluster_authorized_operations;
    response
        .with_cluster_id(cluster_id(&call.core))
        .with_controller_id(controller(call, &live))
        .with_brokers(described.collect())
        .with_cluster_authorized_operations(call.operations(asked, Resource::Cluster))
}

fn cluster_id(core: &Core) -> StrBytes {
    formation::cluster_id::for_kafka(core.parts.cluster.cluster_id().unwrap_or_default()).into()
}

/// The live nodes that have the client's listener. A node in a minority lists all: the others may be the ones that work.
pub(super) fn brokers(call: &Call) -> Vec<MetadataResponseBroker> {
    let state = call.core.controller();
    let lists_all = call.core.node.is_in_minority();
    let live = state
        .nodes
        .keys()
        .filter(|node| lists_all || call.core.node.reaches(**node));
    live.filter_map(|node| broker(call, *node)).collect()
}

/// A node's address, if it has the client's listener.
pub(super) fn broker(call: &Call, node: NodeId) -> Option<MetadataResponseBroker> {
    let ((host, port), state) = (call.broker(node)?, call.core.controller());
    Some(
        MetadataResponseBroker::default()
            .with_node_id(broker_id(node))
            .with_host(host)
            .with_port(port)
            .with_rack(state.rack(node).map(|rack| rack.to_owned().into())),
    )
}

fn listed(brokers: &[MetadataResponseBroker], node: NodeId) -> Option<BrokerId> {
    brokers
        .iter()
        .map(|broker| broker.node_id)
        .find(|id| *id == broker_id(node))
}

/// Any node serves admin requests, so this one stands in for a leader that the client can't reach.
fn controller(call: &Call, brokers: &[MetadataResponseBroker]) -> BrokerId {
    let leader = call.core.known_controller_leader();
    leader
        .and_then(|node| listed(brokers, node))
        .unwrap_or(broker_id(call.core.node_id()))
}

async fn all_topics(call: &Call) -> Vec<Resolved> {
    let (core, context) = (&call.core, call.context_for(ASK_TIMEOUT));
    if core.refresh_topics(&context).await.is_err() && !core.knows_topics() {
        // The response has no error code, and a short list would unsubscribe consumers.
        call.disconnect();
    }
    visible_topics(call).into_iter().map(Ok).collect()
}

pub(super) fn visible_topics(call: &Call) -> Vec<Arc<TopicRecord>> {
    let state = call.core.controller();
    let users = state.topics.values().filter(|topic| !topic.is_internal());
    users
        .filter(|topic| call.sees(Resource::Topic(&topic.name)))
        .cloned()
        .collect()
}

async fn named_topics(
    call: &Call,
    mut wanted: Vec<MetadataRequestTopic>,
    auto_create: bool,
) -> Vec<Resolved> {
    let mut seen = HashSet::new();
    wanted.retain_mut(|topic| {
        topic
            .name
            .take_if(|name| name.is_empty() && !topic.topic_id.is_nil());
        if topic.name.is_some() {
            topic.topic_id = Uuid::nil();
        }
        seen.insert((topic.name.clone(), topic.topic_id))
    });
    let (core, state) = (&call.core, call.core.controller());
    let all_known = wanted.iter().all(|topic| match &topic.name {
        Some(name) => state.topics.contains_key(name.as_str()),
        None => topic_ids::find(call, topic.topic_id).is_some(),
    });
    let is_current = all_known
        || core
            .refresh_topics(&call.context_for(ASK_TIMEOUT))
            .await
            .is_ok();
    let (context, mut resolved) = (call.context(), Vec::new());
    for topic in wanted {
        let found = match &topic.name {
            None => match topic_ids::find(call, topic.topic_id) {
                Some(found) => call
                    .require(Right::Describe, Resource::Topic(&found.name))
                    .map(|()| found.clone())
                    .map_err(|failure| errors::error(&failure)),
                None => Err(ResponseError::UnknownTopicId),
            },
            Some(name) => match look_up(call, name) {
                Err(ResponseError::UnknownTopicOrPartition) if !is_current => {
                    Err(ResponseError::LeaderNotAvailable)
                }
                Err(ResponseError::UnknownTopicOrPartition)
                    if auto_create && !KAFKA_INTERNAL_TOPICS.contains(&name.as_str()) =>
                {
                    create(call, name, &context).await
                }
                found => found,
            },
        };
        resolved.push(match found {
            Ok(found) => Ok(found),
            Err(error) => Err(MetadataResponseTopic::default()
                .with_error_code(error.code())
                .with_name(topic.name)
                .with_topic_id(topic.topic_id)),
        });
    }
    resolved
}

pub(super) fn look_up(call: &Call, name: &str) -> Result<Arc<TopicRecord>, ResponseError> {
    let topic = call.topic(Right::Describe, name);
    let topic = topic.map_err(|failure| errors::error(&failure))?;
    settings::check_name(name).map_err(|_| ResponseError::InvalidTopicException)?;
    topic.ok_or(ResponseError::UnknownTopicOrPartition)
}

async fn create(
    call: &Call,
    name: &str,
    context: &CallContext,
) -> Result<Arc<TopicRecord>, ResponseError> {
    if context.left().is_zero() {
        return Err(ResponseError::LeaderNotAvailable);
    }
    let core = &call.core;
    // A link would skip the source's topic of that name.
    if core.controller().sections.mirrors.reserves(name) {
        return Err(ResponseError::UnknownTopicOrPartition);
    }
    let request = v1::CreateTopicRequest {
        name: name.to_owned(),
        partitions: core.node.settings.get(keys::KAFKA_DEFAULT_PARTITIONS) as u32,
        settings: super::admin::initial_settings().into_iter().collect(),
        replication: core.node.settings.get(keys::KAFKA_DEFAULT_REPLICATION) as u32,
    };
    if let Err(failure) = Box::pin(core.call(request, context)).await {
        let error = errors::error(&failure);
        if failure.reason != Reason::TopicExists && !error.is_retriable() {
            return Err(error);
        }
    }
    look_up(call, name).map_err(|_| ResponseError::LeaderNotAvailable)
}

async fn describe_topic(
    call: &Call,
    topic: &Arc<TopicRecord>,
    brokers: &[MetadataResponseBroker],
    context: &CallContext,
) -> MetadataResponseTopic {
    let partitions = stream::iter(all_partitions(topic))
        .map(|found| describe_partition(call, found, brokers, context));
    let partitions = partitions.buffered(PARTITIONS_AT_A_TIME).collect().await;
    MetadataResponseTopic::default()
        .with_name(Some(TopicName(topic.name.clone().into())))
        .with_topic_id(topic_ids::uuid(&call.core, topic.topic_id))
        .with_partitions(partitions)
}

pub(super) async fn describe_partition(
    call: &Call,
    found: Found,
    brokers: &[MetadataResponseBroker],
    context: &CallContext,
) -> MetadataResponsePartition {
    if (found.index + 1).is_multiple_of(PARTITIONS_PER_YIELD) {
        tokio::task::yield_now().await;
    }
    let leader = call.server().leaders.of(&call.core, &found, context).await;
    let mut partition = MetadataResponsePartition::default()
        .with_partition_index(found.index as i32)
        .with_leader_epoch(leader.map_or(-1, |leader| leader.epoch));
    for node in found.nodes() {
        partition.replica_nodes.push(broker_id(node));
        if !call.core.node.reaches(node) {
            partition.offline_replicas.push(broker_id(node));
        }
    }
    let node = &call.core.node;
    let leader = leader.filter(|leader| {
        node.reaches(leader.node) && node.reaches_majority_of(&node.controller(), found.partition())
    });
    let leader = leader.map(|leader| leader.node);
    let in_sync = call.core.operations.in_sync_nodes(&found, leader).await;
    partition.isr_nodes = in_sync.into_iter().map(broker_id).collect();
    match leader.and_then(|leader| listed(brokers, leader)) {
        Some(leader) => partition.with_leader_id(leader),
        None => partition
            .with_leader_id(BrokerId(-1))
            .with_error_code(ResponseError::LeaderNotAvailable.code()),
    }
}
