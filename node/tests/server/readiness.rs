//! Health checks and rolling restarts, through the command line.

use super::nodes::{hold, start};
use imprint_corpus::eventually;
use imprint_node_base::{config::NodeConfig, request::CallContext};
use imprint_node_server::dev::{DevCluster, configs, ports};
use imprint_proto::v1;
use serde_json::Value;
use std::{
    process::{Command, Output},
    time::Duration,
};

pub fn imprint(node: &NodeConfig, arguments: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_imprint"));
    command.args(arguments.split(' ')).env_clear();
    command.args(["--server", &node.listeners[0].listen.to_string()]);
    command.output().expect("started")
}

#[track_caller]
fn succeeds(node: &NodeConfig, arguments: &str) -> String {
    let output = imprint(node, arguments);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Runs `wait-ready` until it gives that reason. It must time out every time.
#[track_caller]
fn not_ready(node: &NodeConfig, flags: &str, reason: &[&str]) {
    let line = format!("cluster wait-ready --timeout 1s {flags}");
    eventually!(blocking, format!("the reason is {reason:?}"), {
        let output = imprint(node, line.trim());
        assert_eq!(output.status.code(), Some(4), "{output:?}");
        let said = String::from_utf8(output.stderr).expect("text");
        eventually::check(said, |said| reason.iter().all(|part| said.contains(part)))
    });
}

/// Waits until the first running node misses the member at `index`.
async fn wait_missed(cluster: &DevCluster, index: usize) {
    let members = || cluster.nodes[0].core().status("default").nodes;
    let timeout = Duration::from_secs(30);
    eventually!(within = timeout, "a node is missed", members(), |members| {
        !members[index].alive
    })
    .await;
}

fn context() -> CallContext {
    CallContext::node(Duration::from_secs(30))
}

async fn write(cluster: &DevCluster) {
    let message = v1::TextMessage {
        text: "x".repeat(128 << 10),
        ..Default::default()
    };
    let request = v1::SendTextRequest {
        topic: "t".into(),
        messages: vec![message],
        ..Default::default()
    };
    cluster.nodes[0]
        .core()
        .call(request, &context())
        .await
        .expect("committed");
}

/// Three nodes on which throttled catch-up never finishes.
fn throttled(data: &tempfile::TempDir) -> (Vec<NodeConfig>, Vec<tokio::net::TcpSocket>) {
    let ports = ports(3, true).expect("ports");
    let mut nodes = configs(data.path(), &ports);
    for node in &mut nodes {
        node.storage.catch_up_bytes_per_second = 1;
        node.storage.tail_cache_bytes = 16 << 10;
    }
    (nodes, hold(&ports))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_local_check_needs_a_usable_cluster_and_tolerates_one_node_down() {
    let data = tempfile::tempdir().expect("dir");
    let ports = ports(3, true).expect("ports");
    let (nodes, _held) = (configs(data.path(), &ports), hold(&ports));
    let first_two = tokio::spawn(start(nodes[..2].to_vec()));
    not_ready(&nodes[0], "--local", &["isn't formed"]);
    let third = tokio::spawn(start(nodes[2..].to_vec()));
    succeeds(&nodes[0], "cluster wait-ready --local");
    // Its only partition is on nodes 1 and 2, and loses its quorum with either.
    succeeds(&nodes[0], "topic create t -p 1 -r 2");

    let (mut cluster, third) = (first_two.await.expect("up"), third.await.expect("up"));
    cluster.nodes.remove(0).shutdown().await;
    wait_missed(&cluster, 0).await;
    not_ready(&nodes[1], "", &["node 1"]);
    not_ready(&nodes[0], "--local", &["not ready"]);
    for survivor in &nodes[1..] {
        succeeds(survivor, "cluster wait-ready --local");
    }

    third.shutdown().await;
    wait_missed(&cluster, 2).await;
    not_ready(&nodes[1], "--local", &["no majority"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_replica_is_shown_awaited_and_unthrottled_once_the_quorum_needs_it() {
    let data = tempfile::tempdir().expect("dir");
    let (nodes, _held) = throttled(&data);
    let mut cluster = start(nodes.clone()).await;
    succeeds(&nodes[0], "topic create t -p 1");
    // A replica without the membership entry could never name its leader at this rate, and so never be ready.
    write(&cluster).await;
    succeeds(&nodes[0], "cluster wait-ready");
    cluster.nodes.remove(2).shutdown().await;
    for _ in 1..48 {
        write(&cluster).await;
    }
    let _returned = start(nodes[2..].to_vec()).await;
    not_ready(&nodes[0], "", &["t/0: node 3 is", "messages behind"]);
    assert!(succeeds(&nodes[0], "topic describe t").contains("lagging"));
    let topic: Value =
        serde_json::from_str(&succeeds(&nodes[0], "topic describe t -o json")).expect("JSON");
    let partition = &topic["partitions"][0];
    for replica in partition["replicas"].as_array().expect("replicas") {
        let lag = replica["lag_messages"].as_u64().expect("a number");
        assert_eq!(replica["commit_offset"], 48 - lag);
        assert_eq!(lag > 0, replica["node_id"] == 3, "{replica}");
    }

    let follower = usize::from(partition["leader_node"] == 1);
    cluster.nodes.remove(follower).shutdown().await;
    write(&cluster).await;
    let _restarted = start(vec![nodes[follower].clone()]).await;
    succeeds(&nodes[0], "cluster wait-ready");
    assert!(!succeeds(&nodes[0], "topic describe t").contains("lagging"));
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_ready_waits_for_internal_topics() {
    let data = tempfile::tempdir().expect("dir");
    let (nodes, _held) = throttled(&data);
    let mut cluster = start(nodes.clone()).await;
    succeeds(&nodes[0], "topic create t -p 8");
    let core = cluster.nodes[0].core().clone();
    let commit = async || {
        let offsets = (0..8).map(|partition| v1::OffsetCommit {
            topic: "t".into(),
            partition,
            next_offset: 0,
            metadata: "x".repeat(4096),
        });
        let request = v1::CommitOffsetsRequest {
            group: "g".into(),
            offsets: offsets.collect(),
            ..Default::default()
        };
        core.call(request, &context()).await.expect("committed");
    };
    commit().await;
    succeeds(&nodes[0], "cluster wait-ready");
    cluster.nodes.remove(2).shutdown().await;
    for _ in 0..100 {
        commit().await;
    }
    let _returned = start(nodes[2..].to_vec()).await;
    not_ready(&nodes[0], "", &["@groups/", "messages behind"]);
}
