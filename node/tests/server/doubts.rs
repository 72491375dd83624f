//! The operator's ways out: of an election that waits for an absent voter, and of a quarantine that keeps a last copy.

use imprint_client::{Client, ClientOptions, NewTopic, v1};
use imprint_corpus::eventually;
use imprint_node_base::config::NodeConfig;
use imprint_node_server::{
    dev::{configs, ports},
    node::{Node, RunningNode},
};
use imprint_raft::seams::SystemClock;
use std::{process::Command, sync::Arc, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a command at `node`. Returns its exit status and all that it wrote.
pub fn imprint(node: &RunningNode, arguments: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_imprint"));
    let server = node.addresses().clients[0].1.to_string();
    command.args(arguments.split(' '));
    command.args(["--server", &server]);
    let output = tokio::task::block_in_place(|| command.output()).expect("it runs");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().expect("it exits"), said)
}

async fn start(config: &NodeConfig) -> RunningNode {
    let seams = super::nodes::seams(Arc::new(SystemClock));
    Node::start(config.clone(), seams).await.expect("started")
}

fn client_of(node: &RunningNode) -> Client {
    let server = node.addresses().clients[0].1.to_string();
    Client::connect(&[server], ClientOptions::default()).expect("an address")
}

async fn wait_says(node: &RunningNode, arguments: &str, status: i32, words: &str) {
    eventually!(within = TIMEOUT, words, imprint(node, arguments), |said| {
        said.0 == status && said.1.contains(words)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn suspect_replicas_wait_for_an_absent_node_until_an_operator_gives_it_up() {
    let (data, ports) = (tempfile::tempdir().unwrap(), ports(3, true).unwrap());
    let (_ports, configs) = (super::nodes::hold(&ports), configs(data.path(), &ports));
    let cluster = super::nodes::start(configs.clone()).await;
    let topic = NewTopic {
        name: "orders".into(),
        partitions: 1,
        ..NewTopic::default()
    };
    let admin = client_of(&cluster.nodes[0]).admin();
    admin.create_topic(topic).await.unwrap();
    wait_says(&cluster.nodes[0], "cluster health", 0, "healthy").await;
    cluster.shutdown().await;
    // A marker that can't be read makes every replica suspect.
    for config in &configs[..2] {
        std::fs::write(config.data_dir.join("suspect"), "").unwrap();
    }
    let nodes = [start(&configs[0]).await, start(&configs[1]).await];
    let first = &nodes[0];
    for node in 1..=2 {
        let waits =
            format!("node {node} may have lost acknowledged entries of the controller, orders/0");
        wait_says(first, "cluster health", 4, &waits).await;
    }
    wait_says(
        first,
        "cluster health",
        4,
        "`imprint cluster elect-without 3`",
    )
    .await;

    let unconfirmed = v1::ElectWithoutRequest {
        node_ids: vec![3],
        ..Default::default()
    };
    let refused = client_of(first).admin().elect_without(unconfirmed).await;
    assert!(refused.unwrap_err().to_string().contains("raft_groups"));
    wait_says(first, "cluster elect-without 3", 2, "--yes").await;
    wait_says(first, "cluster elect-without 2 --yes", 0, "no such").await;
    wait_says(
        first,
        "cluster elect-without 3 --dry-run",
        0,
        "the controller",
    )
    .await;
    assert!(first.core().readiness().is_err());

    assert_eq!(
        imprint(first, "cluster elect-without 3 --only 0 --yes").0,
        0
    );
    wait_says(first, "cluster health", 4, "entries of orders/0, and").await;
    wait_says(first, "cluster elect-without 3 --yes", 0, "orders/0").await;
    for (node, config) in nodes.iter().zip(&configs) {
        super::nodes::wait_ready(node).await;
        let marker = config.data_dir.join("suspect");
        eventually!("its replicas are trusted", !marker.exists()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quarantined_last_copy_fails_health_at_every_node_until_it_is_removed() {
    let (data, ports) = (tempfile::tempdir().unwrap(), ports(3, true).unwrap());
    let (_ports, configs) = (super::nodes::hold(&ports), configs(data.path(), &ports));
    let cluster = super::nodes::start(configs.clone()).await;
    let dir = configs[2].data_dir.join("quarantine");
    let name = |why| format!("20200101T000000Z-000000-group-{:020}-{why}-a.seg-at-0", 0);
    let (lost, given_up) = (name("cut-by-leader"), name("given-up"));
    std::fs::create_dir_all(&dir).unwrap();
    for name in [&lost, &given_up] {
        std::fs::write(dir.join(name), "batches").unwrap();
    }
    let first = &cluster.nodes[0];
    wait_says(
        first,
        "cluster health",
        4,
        "from the controller, with committed",
    )
    .await;
    wait_says(first, "cluster quarantine", 0, &lost).await;
    wait_says(first, "cluster quarantine --remove 3", 2, "--yes").await;
    let (admin, outside) = (client_of(first).admin(), ["../identity".to_owned()]);
    assert!(admin.remove_quarantined(3, &outside).await.is_err());
    assert!(dir.join(&lost).exists());

    let remove = format!("cluster quarantine --remove 3 {lost} --yes");
    assert_eq!(imprint(first, &remove).0, 0);
    assert!(!dir.join(&lost).exists() && dir.join(&given_up).exists());
    wait_says(first, "cluster health", 0, "warning: node 3's quarantine").await;
    cluster.shutdown().await;
}
