//! Nodes that know each other by names, as containers do: names that don't resolve yet, and names that point to somebody else.

use async_trait::async_trait;
use imprint_corpus::eventually;
use imprint_node_base::config::{HostPort, NodeConfig};
use imprint_node_server::dev::{Ports, configs, ports};
use imprint_node_server::node::{Node, RunningNode, Seams};
use imprint_proto::ids::NodeId;
use imprint_raft::seams::{BoxStream, Listener, Net, SystemClock, TcpNet};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The port that every node advertises; which one a name leads to is in [`Names`].
const PORT: u16 = 7461;

/// Name service and network: names lead to ports of this machine, or to nothing.
#[derive(Debug, Clone, Default)]
struct Names(Arc<Mutex<BTreeMap<String, u16>>>);

impl Names {
    fn point(&self, name: &str, port: u16) {
        self.0.lock().insert(format!("{name}:{PORT}"), port);
    }
}

#[async_trait]
impl Net for Names {
    async fn dial(&self, addr: &str) -> io::Result<BoxStream> {
        let port = self.0.lock().get(addr).copied();
        let port = port.ok_or_else(|| io::Error::other("the name does not resolve"))?;
        TcpNet.dial(&format!("127.0.0.1:{port}")).await
    }

    async fn listen(&self, addr: &str) -> io::Result<Box<dyn Listener>> {
        TcpNet.listen(addr).await
    }
}

fn name(id: u64) -> String {
    format!("node-{id}")
}

/// Configurations of nodes that call each other by name.
fn named(data: &Path, ports: &[Ports]) -> Vec<NodeConfig> {
    let mut configs = configs(data, ports);
    let names = (1..=ports.len() as u64).map(|id| HostPort::new(name(id), PORT));
    let seeds: Vec<HostPort> = names.collect();
    for (config, own) in configs.iter_mut().zip(&seeds) {
        config.peer.advertise = own.clone();
        config.seeds.clone_from(&seeds);
    }
    configs
}

async fn start(config: NodeConfig, names: &Names) -> RunningNode {
    let seams = Seams {
        net: Arc::new(names.clone()),
        ..super::nodes::seams(Arc::new(SystemClock))
    };
    Node::start(config, seams).await.expect("it starts")
}

/// The value of a line of a node's metrics page.
async fn metric(node: &RunningNode, line: &str) -> f64 {
    let http = node.addresses().http.to_string();
    let mut stream = tokio::net::TcpStream::connect(http)
        .await
        .expect("it listens");
    let request = b"GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
    stream.write_all(request).await.expect("asked");
    let mut page = String::new();
    stream.read_to_string(&mut page).await.expect("answered");
    let value = page.lines().find_map(|found| found.strip_prefix(line));
    value.map_or(0.0, |value| value.trim().parse().expect("a number"))
}

/// Whether all three nodes see each other.
fn whole(node: &RunningNode) -> bool {
    let status = node.core().status("default");
    status.ready && status.nodes.len() == 3 && status.nodes.iter().all(|node| node.alive)
}

#[tokio::test(flavor = "multi_thread")]
async fn names_that_do_not_resolve_are_waited_for_and_a_stranger_at_an_old_address_is_refused() {
    let data = tempfile::tempdir().expect("dir");
    // The last one is for the third node's second life.
    let ports = ports(4, true).expect("ports");
    let _held = super::nodes::hold(&ports);
    let (names, mut configs) = (Names::default(), named(data.path(), &ports[..3]));
    let third = configs.pop().expect("three");
    let mut nodes = Vec::new();
    for config in configs {
        names.point(&name(config.node_id.0), config.peer.listen.port);
        nodes.push(start(config, &names).await);
    }
    let running = start(third.clone(), &names).await;
    eventually!(
        "the missing seed is named",
        nodes[0].core().status("default").not_ready_reason,
        |said| said.contains("node-3:7461")
    )
    .await;
    names.point("node-3", third.peer.listen.port);
    eventually!(
        "the cluster forms",
        nodes.iter().chain([&running]).all(whole)
    )
    .await;

    // Its container goes, and one of another cluster gets its address, while the name still leads there.
    running.shutdown().await;
    let mut other = imprint_node_server::dev::configs(&data.path().join("other"), &ports[2..3]);
    other[0].node_id = NodeId(3);
    // It is never ready: an empty cluster of one refuses clients while another expects a member at its address.
    let stranger = start(other.remove(0), &Names::default()).await;
    let failures = "imprint_rpc_connect_failures_total{peer=\"3\"}";
    eventually!("both sides refuse each other", {
        let strangers = metric(&stranger, "imprint_rpc_strangers_total").await;
        let refusals = (strangers, metric(&nodes[0], failures).await);
        let is_missed = !whole(&nodes[0]) && !whole(&nodes[1]);
        eventually::check((refusals, is_missed), |_| {
            refusals.0 > 0.0 && refusals.1 > 0.0 && is_missed
        })
    })
    .await;

    // The node comes back at another address, and the name follows.
    let mut moved = third;
    moved.peer.listen.port = ports[3].peer;
    moved.listeners[0].listen.port = ports[3].client;
    moved.http.port = ports[3].http;
    let running = start(moved, &names).await;
    names.point("node-3", ports[3].peer);
    eventually!(
        within = Duration::from_secs(10),
        "all see each other again",
        nodes.iter().chain([&running]).all(whole)
    )
    .await;
    stranger.shutdown().await;
    for node in nodes.into_iter().chain([running]) {
        node.shutdown().await;
    }
}
