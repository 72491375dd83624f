//! A new cluster reaches its logical version before it is ready.

use super::{Broker, batch, record};
use imprint_corpus::eventually;
use imprint_node_base::{request::CallContext, version::LATEST};
use imprint_node_server::{
    dev,
    node::{Node, RunningNode},
};
use imprint_proto::v1;
use imprint_raft::seams::SystemClock;
use kafka_protocol::messages::ApiVersionsRequest;
use std::{sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::time::Instant;

fn version_of(node: &RunningNode) -> u32 {
    node.core().controller().versions.active()
}

/// Does not wait for readiness.
async fn start_alone(dir: &TempDir) -> RunningNode {
    let config = dev::configs(dir.path(), &dev::ports(1, true).unwrap()).remove(0);
    let seams = crate::nodes::seams(Arc::new(SystemClock));
    Node::start(config, seams).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_is_served_though_a_node_stops_as_soon_as_three_are_ready() {
    let mut broker = Broker::start_with(3, &[]).await;
    assert_eq!(
        Vec::from_iter(broker.cluster.nodes.iter().map(version_of)),
        [LATEST; 3]
    );
    broker.cluster.nodes.remove(2).shutdown().await;
    let mut wire = broker.connect().await;
    let versions = wire.call(3, &ApiVersionsRequest::default()).await;
    assert_eq!(versions.finalized_features_epoch, i64::from(LATEST));
    broker.create_topic("t", 1).await;
    let mut node = 0;
    eventually!("a survivor takes a write", {
        node = node % 2 + 1;
        let mut wire = broker.connect_to(node).await;
        let (error, _) = wire.produce("t", 0, batch(&[record(0, b"x")])).await;
        eventually::check(error, |error| *error == 0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_cluster_is_ready_at_its_limit_and_while_a_stopped_node_blocks_its_upgrade() {
    let broker = Broker::start_configured(3, &[], |config| {
        if config.node_id.0 == 3 {
            config.max_version = LATEST - 1;
        }
    });
    let mut broker = broker.await;
    assert_eq!(
        Vec::from_iter(broker.cluster.nodes.iter().map(version_of)),
        [LATEST - 1; 3]
    );
    broker.configs.pop();
    let broker = tokio::time::timeout(super::PATIENCE, broker.restart())
        .await
        .expect("ready");
    assert_eq!(
        Vec::from_iter(broker.cluster.nodes.iter().map(version_of)),
        [LATEST - 1; 2]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_takes_its_first_write_without_a_pause_between_versions() {
    // A busy machine may slow some starts down, while a pause would be in all of them.
    eventually!("a first write within half a second", {
        let dir = TempDir::new().unwrap();
        let node = start_alone(&dir).await;
        let (core, context) = (node.core(), CallContext::node(super::PATIENCE));
        while core.controller().nodes.is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let registered = Instant::now();
        let topic = v1::CreateTopicRequest {
            name: "t".into(),
            partitions: 1,
            ..Default::default()
        };
        core.call(topic, &context).await.unwrap();
        assert_eq!(version_of(&node), LATEST);
        let messages = vec![v1::TextMessage {
            text: "x".into(),
            ..Default::default()
        }];
        let write = v1::SendTextRequest {
            topic: "t".into(),
            messages,
            ..Default::default()
        };
        core.call(write, &context).await.unwrap();
        let took = registered.elapsed();
        node.shutdown().await;
        eventually::check(took, |took| *took < Duration::from_millis(500))
    })
    .await;
}
