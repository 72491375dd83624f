//! DescribeQuorum. The controller's Raft group stands for Kafka's metadata log.

use crate::{
    access::{Resource, Right},
    config::HostPort,
    controller::{ControllerState, NodeRecord},
    listener::kafka::{
        Call, errors,
        partitions::{broker_id, epoch},
    },
};
use imprint_node_core::operations::elections::Quorum;
use imprint_proto::ids::NodeId;
use kafka_protocol::{
    ResponseError,
    messages::{
        DescribeQuorumRequest, DescribeQuorumResponse,
        describe_quorum_response::{Listener, Node, PartitionData, ReplicaState, TopicData},
    },
};
use uuid::Uuid;

const METADATA_TOPIC: &str = "__cluster_metadata";

pub(crate) async fn describe_quorum(
    call: &Call,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let quorum = async {
        call.require(Right::Describe, Resource::Cluster)?;
        Box::pin(call.core.operations.quorum(&call.context())).await
    };
    let quorum = match quorum.await {
        Ok(quorum) => quorum,
        Err(failure) => {
            return DescribeQuorumResponse::default()
                .with_error_code(errors::code(&failure))
                .with_error_message(errors::message(&failure));
        }
    };
    let state = call.core.controller();
    let is_metadata_log = matches!(&request.topics[..], [topic]
        if topic.topic_name.as_str() == METADATA_TOPIC
            && matches!(&topic.partitions[..], [only] if only.partition_index == 0));
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|one| match is_metadata_log {
            true => described(call, &state, &quorum),
            false => PartitionData::default()
                .with_partition_index(one.partition_index)
                .with_error_code(ResponseError::UnknownTopicOrPartition.code()),
        });
        TopicData::default()
            .with_partitions(partitions.collect())
            .with_topic_name(topic.topic_name)
    });
    let mut response = DescribeQuorumResponse::default().with_topics(topics.collect());
    if is_metadata_log && call.version >= 2 {
        let voters = quorum.voters.iter().filter_map(|id| state.nodes.get(id));
        response.nodes = voters.filter_map(endpoint).collect();
    }
    response
}

fn described(call: &Call, state: &ControllerState, quorum: &Quorum) -> PartitionData {
    let leader = &quorum.leader;
    let mut partition = PartitionData::default()
        .with_leader_id(broker_id(NodeId(leader.leader)))
        .with_leader_epoch(epoch(leader.epoch))
        .with_high_watermark(leader.commit.cast_signed());
    let now_ms = (call.core.parts.clock.now_micros() / 1000).cast_signed();
    for (node, end) in &quorum.ends {
        // No such times are kept: a node that answers was heard just now.
        let now_if = |is_known: bool| if is_known { now_ms } else { -1 };
        let mut replica = ReplicaState::default()
            .with_replica_id(broker_id(*node))
            .with_log_end_offset(end.map_or(-1, u64::cast_signed))
            .with_last_fetch_timestamp(now_if(end.is_some()))
            .with_last_caught_up_timestamp(now_if(*end >= Some(leader.commit)));
        if let Some(record) = state.nodes.get(node).filter(|_| call.version >= 2) {
            replica.replica_directory_id = Uuid::from_bytes(record.storage_id);
        }
        match quorum.voters.contains(node) || node.0 == leader.leader {
            true => partition.current_voters.push(replica),
            false => partition.observers.push(replica),
        }
    }
    partition
}

fn endpoint(node: &NodeRecord) -> Option<Node> {
    let address: HostPort = node.peer_address.parse().ok()?;
    let listener = Listener::default()
        .with_name("CONTROLLER".into())
        .with_host(address.host.into())
        .with_port(address.port);
    let described = Node::default().with_node_id(broker_id(NodeId(node.node_id)));
    Some(described.with_listeners(vec![listener]))
}
