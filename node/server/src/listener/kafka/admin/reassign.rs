//! AlterPartitionReassignments, ListPartitionReassignments and UnregisterBroker, on Imprint's replica moves.

use super::{audit, context_for, node_ids, outcome, user_partition};
use crate::{
    access::{Resource, Right},
    controller::{ControllerState, placement::nodes_of},
    failure::{Failure, Reason, Subreason},
    listener::kafka::{Call, errors, partitions::broker_id},
    support::btree,
};
use imprint_node_core::{Found, all_partitions, membership::reassign::Reassignment};
use imprint_proto::{ids::NodeId, v1};
use kafka_protocol::{
    ResponseError,
    messages::{
        AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId,
        ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
        UnregisterBrokerRequest, UnregisterBrokerResponse,
        alter_partition_reassignments_request::ReassignablePartition,
        alter_partition_reassignments_response::{
            ReassignablePartitionResponse, ReassignableTopicResponse,
        },
        list_partition_reassignments_response::{
            OngoingPartitionReassignment, OngoingTopicReassignment,
        },
    },
};

pub(crate) async fn alter(
    call: &Call,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let results = reassign(call, &request).await;
    let (code, message) = outcome(&results);
    let mut results = results.unwrap_or_default().into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            let (code, message) = match results.next() {
                Some(Err(failure)) => (partition_code(&failure), errors::message(&failure)),
                _ => (code, message.clone()),
            };
            ReassignablePartitionResponse::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
                .with_error_message(message)
        });
        ReassignableTopicResponse::default()
            .with_partitions(partitions.collect())
            .with_name(topic.name)
    });
    let topics = topics.collect();
    AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(request.allow_replication_factor_change)
        .with_responses(topics)
        .with_error_code(code)
        .with_error_message(message)
}

fn partition_code(failure: &Failure) -> i16 {
    match failure.subreason() {
        Some(Subreason::NodeIneligible | Subreason::QuorumAtRisk) => {
            ResponseError::InvalidReplicaAssignment.code()
        }
        None if failure.reason == Reason::Stale => ResponseError::NoReassignmentInProgress.code(),
        _ => errors::admin_code(failure),
    }
}

/// A result for each partition, in the request's order. A temporary failure is the whole request's, which clients repeat.
async fn reassign(
    call: &Call,
    request: &AlterPartitionReassignmentsRequest,
) -> Result<Vec<Result<(), Failure>>, Failure> {
    call.require(Right::Alter, Resource::Cluster)?;
    let context = context_for(call, request.timeout_ms);
    let state = call.core.membership.current_state(&context).await?;
    let (mut wanted, mut entries) = (Vec::new(), Vec::new());
    for topic in &request.topics {
        for partition in &topic.partitions {
            let resizes = request.allow_replication_factor_change;
            entries.push(match entry(&state, &topic.name, partition, resizes) {
                Ok(one) => {
                    let action = audit(call, audit_line(&one))?;
                    wanted.push(one);
                    Ok(action)
                }
                Err(failure) => Err(failure),
            });
        }
    }
    let outcomes = Box::pin(call.core.membership.reassign(&wanted, &context)).await;
    let outcomes = outcomes.unwrap_or_else(|failure| vec![Err(failure); wanted.len()]);
    let mut outcomes = outcomes.into_iter();
    let ended = entries.into_iter().map(|action| {
        let action = action?;
        let result = outcomes.next().unwrap_or(Ok(()));
        action.ended(result.as_ref().err());
        result
    });
    let results: Vec<_> = ended.collect();
    let mut failures = results.iter().filter_map(|result| result.as_ref().err());
    match failures.find(|failure| partition_code(failure) == ResponseError::NotController.code()) {
        Some(temporary) => Err(temporary.clone()),
        None => Ok(results),
    }
}

fn entry(
    state: &ControllerState,
    topic: &str,
    partition: &ReassignablePartition,
    resizes: bool,
) -> Result<Reassignment, Failure> {
    let found = user_partition(state, topic, partition.partition_index)?;
    let nodes = partition.replicas.as_deref().map(node_ids).transpose()?;
    if let Some(nodes) = nodes.as_ref().filter(|_| !resizes) {
        let (given, has) = (nodes.len(), state.target_nodes(found.partition()).len());
        if given != has {
            let problem = format!("The replication factor is changed from {has} to {given}");
            return Err(Failure::invalid_verbatim("replication", problem));
        }
    }
    Ok((found, nodes))
}

fn audit_line((found, nodes): &Reassignment) -> String {
    let (topic, index) = (&found.topic.name, found.index);
    match nodes {
        Some(nodes) => format!("AlterPartitionReassignments {topic}/{index} to nodes {nodes:?}"),
        None => format!("AlterPartitionReassignments {topic}/{index} cancel"),
    }
}

pub(crate) async fn list(
    call: &Call,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let state = async {
        call.require(Right::Describe, Resource::Cluster)?;
        call.core.membership.current_state(&call.context()).await
    };
    let state = state.await;
    let (code, message) = outcome(&state);
    let response = ListPartitionReassignmentsResponse::default()
        .with_error_code(code)
        .with_error_message(message);
    let Ok(state) = state else { return response };
    let wanted = request.topics.as_ref().map(|topics| {
        let named = topics.iter().flat_map(|topic| {
            let indexes = topic.partition_indexes.iter();
            indexes.map(|index| (topic.name.as_str(), index.cast_unsigned()))
        });
        btree::set(named)
    });
    let is_wanted = |found: &Found| {
        let name = (found.topic.name.as_str(), found.index);
        wanted.as_ref().is_none_or(|wanted| wanted.contains(&name))
    };
    let mut topics = Vec::new();
    for topic in state.topics.values().filter(|topic| !topic.is_internal()) {
        let partitions = all_partitions(topic).into_iter().filter(is_wanted);
        let moving: Vec<_> = partitions.filter_map(|one| ongoing(&state, &one)).collect();
        if !moving.is_empty() {
            let listed = OngoingTopicReassignment::default().with_partitions(moving);
            topics.push(listed.with_name(TopicName(topic.name.clone().into())));
        }
    }
    response.with_topics(topics)
}

fn ongoing(state: &ControllerState, found: &Found) -> Option<OngoingPartitionReassignment> {
    let partition = found.partition();
    let target = &state.move_of(partition.partition_id)?.target;
    let (mut adding, mut removing) = (target.clone(), nodes_of(partition));
    adding.retain(|node| state.is_adding(partition, *node));
    removing.retain(|node| !target.contains(node));
    let brokers = |nodes: &[u64]| -> Vec<BrokerId> {
        nodes.iter().map(|node| broker_id(NodeId(*node))).collect()
    };
    Some(
        OngoingPartitionReassignment::default()
            .with_partition_index(found.index.cast_signed())
            .with_replicas([brokers(target), brokers(&removing)].concat())
            .with_adding_replicas(brokers(&adding))
            .with_removing_replicas(brokers(&removing)),
    )
}

/// Removes a member that is down. In Kafka a running broker only registers again, whereas a removal is permanent.
pub(crate) async fn unregister(
    call: &Call,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let removed = async {
        call.require(Right::Alter, Resource::Cluster)?;
        let node_id = request.broker_id.0.try_into().unwrap_or(0);
        if call.core.node.is_alive(NodeId(node_id)) {
            let problem = format!("node {node_id} is up: stop it, or use `imprint member remove`");
            return Err(Failure::invalid("broker_id", problem));
        }
        let remove = v1::RemoveMemberRequest {
            node_id,
            ..Default::default()
        };
        call.core.call(remove, &call.context()).await
    };
    let removed = removed.await;
    let (mut code, message) = outcome(&removed);
    if removed.is_err_and(|failure| failure.reason == Reason::NodeNotFound) {
        code = ResponseError::BrokerIdNotRegistered.code();
    }
    UnregisterBrokerResponse::default()
        .with_error_code(code)
        .with_error_message(message)
}
