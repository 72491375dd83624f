//! The services against a cluster in memory.

mod appends;
mod changes;
mod erasures;
mod excess;
mod polls;
mod producers;
mod pruning;
mod retention;
mod streams;
mod tenants;
mod topics;
mod trims;

use super::fake::{FakeCluster, context};
use crate::CONTROLLER;
use bytes::Bytes;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
    version::LATEST,
};
use imprint_node_state::{backend::ProposeError, controller::batch_for};
use imprint_proto::{
    batch::{BatchBuilder, Message, StampedBatch, split_batches},
    limits::BatchLimits,
    v1::{self, position::At},
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tonic::Code;

pub(super) fn batch(messages: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchLimits::default());
    for i in 0..messages {
        let message = Message {
            id: i as u128,
            origin_timestamp_us: 5,
            payload: b"payload",
            headers: &[],
        };
        builder.push(message).expect("fits");
    }
    builder.build().expect("batch").into_bytes()
}

pub(super) fn send(batch: Bytes) -> v1::SendRequest {
    v1::SendRequest {
        topic: "t".into(),
        batch,
        ..v1::SendRequest::default()
    }
}

pub(super) fn poll(at: At) -> v1::PollRequest {
    v1::PollRequest {
        topic: "t".into(),
        position: Some(v1::Position { at: Some(at) }),
        ..v1::PollRequest::default()
    }
}

pub(super) fn short(millis: u64) -> CallContext {
    CallContext::node(Duration::from_millis(millis))
}

/// Three nodes, a topic with one partition on all of them, led by node 1.
pub(super) async fn with_topic() -> Arc<FakeCluster> {
    let cluster = FakeCluster::start(3).await;
    create(&cluster, 2, "t", 1, 3).await;
    let leader = cluster.group(1).leader();
    assert_eq!(leader, Some(1));
    cluster
}

pub(super) async fn create(
    cluster: &FakeCluster,
    at: u64,
    name: &str,
    partitions: u32,
    replication: u32,
) {
    let request = v1::CreateTopicRequest {
        name: name.into(),
        partitions,
        replication,
        ..v1::CreateTopicRequest::default()
    };
    let answer = cluster.core(at).call(request, &context()).await;
    let topic = answer.expect("created").topic.expect("topic");
    assert_eq!(topic.partitions.len() as u32, partitions);
}

/// Commits a command of the controller, without its proposer's checks.
pub(super) async fn commit_unchecked(cluster: &FakeCluster, command: Bytes) {
    let batch = batch_for(command, 1).expect("a batch");
    let controller = cluster.core(1).node.replica(CONTROLLER).expect("open");
    let committed = controller.propose(batch, None, context().deadline).await;
    committed.expect("committed");
}

pub(super) async fn activate_latest_version(cluster: &FakeCluster) {
    cluster.activate(LATEST).await;
}

/// Deletes the topic `t`, and creates it again with one partition.
pub(super) async fn recreate(cluster: &FakeCluster, replication: u32) {
    let request = v1::DeleteTopicRequest { name: "t".into() };
    let deleted = cluster.core(1).call(request, &context()).await;
    deleted.expect("deleted");
    create(cluster, 1, "t", 1, replication).await;
}

pub(super) fn offsets(batches: Bytes) -> Vec<u64> {
    split_batches(batches)
        .map(|batch| StampedBatch::from_contiguous(batch.expect("whole")).expect("stamped"))
        .flat_map(|batch| batch.base_offset()..batch.next_offset())
        .collect()
}
