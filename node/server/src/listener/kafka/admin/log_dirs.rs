//! DescribeLogDirs and AlterReplicaLogDirs. A node has one log directory: its data directory.

use super::user_partition;
use crate::{
    access::{Resource, Right},
    listener::kafka::{Call, errors},
    support::btree,
};
use imprint_node_core::all_partitions;
use kafka_protocol::{
    ResponseError,
    messages::{
        AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, DescribeLogDirsRequest,
        DescribeLogDirsResponse, TopicName,
        alter_replica_log_dirs_response::{
            AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
        },
        describe_log_dirs_response::{
            DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
        },
    },
};

pub(crate) async fn describe(
    call: &Call,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    if let Err(failure) = call.require(Right::Describe, Resource::Cluster) {
        return DescribeLogDirsResponse::default().with_error_code(errors::code(&failure));
    }
    let wanted = request.topics.as_ref().map(|topics| {
        let named = topics.iter().flat_map(|topic| {
            let indexes = topic.partitions.iter();
            indexes.map(|index| (topic.topic.as_str(), *index))
        });
        btree::set(named)
    });
    let (core, mut topics) = (&call.core, Vec::new());
    for topic in core.controller().topics.values() {
        let hosted = all_partitions(topic).into_iter().filter_map(|found| {
            let (name, index) = (topic.name.as_str(), found.index.cast_signed());
            let is_wanted = wanted
                .as_ref()
                .is_none_or(|all| all.contains(&(name, index)));
            let replica = core.node.replica(found.group());
            let (bytes, _) = replica
                .filter(|_| is_wanted && !topic.is_internal())?
                .size();
            let partition = DescribeLogDirsPartition::default().with_partition_index(index);
            Some(partition.with_partition_size(bytes.cast_signed()))
        });
        let partitions: Vec<_> = hosted.collect();
        if !partitions.is_empty() {
            let listed = DescribeLogDirsTopic::default().with_partitions(partitions);
            topics.push(listed.with_name(TopicName(topic.name.clone().into())));
        }
    }
    let mut dir = DescribeLogDirsResult::default()
        .with_log_dir(call.server().log_dir.clone().into())
        .with_topics(topics);
    let disk = core.parts.room.own();
    if disk.total_bytes > 0 {
        dir.total_bytes = disk.total_bytes.cast_signed();
        dir.usable_bytes = disk.free_bytes.cast_signed();
    }
    DescribeLogDirsResponse::default().with_results(vec![dir])
}

/// Succeeds where a replica is already in the directory. The reassignment tool asks that when it applies a rollback file.
pub(crate) async fn alter(
    call: &Call,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let allowed = call.require(Right::Alter, Resource::Cluster);
    let (state, own) = (call.core.controller(), call.core.node_id().0);
    let code = |path: &str, topic: &str, index| match &allowed {
        Err(failure) => errors::code(failure),
        Ok(()) if path != call.server().log_dir => ResponseError::LogDirNotFound.code(),
        Ok(()) => match user_partition(&state, topic, index) {
            Ok(found) if found.partition().replica_on(own).is_some() => 0,
            Ok(_) => ResponseError::ReplicaNotAvailable.code(),
            Err(failure) => errors::code(&failure),
        },
    };
    let mut results = Vec::new();
    for dir in &request.dirs {
        for topic in &dir.topics {
            let partitions = topic.partitions.iter().map(|index| {
                AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(*index)
                    .with_error_code(code(&dir.path, &topic.name, *index))
            });
            let result = AlterReplicaLogDirTopicResult::default();
            let result = result.with_partitions(partitions.collect());
            results.push(result.with_topic_name(topic.name.clone()));
        }
    }
    AlterReplicaLogDirsResponse::default().with_results(results)
}
