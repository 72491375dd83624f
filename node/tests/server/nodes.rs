//! Starts the nodes of the other tests, and checks that an ended node leaves nothing in their process.

use imprint_node_base::{
    config::{NodeConfig, Settings},
    file_limit,
};
use imprint_node_server::{
    dev::{DevCluster, Ports},
    node::{Node, RunningNode, Seams, open_sled},
};
use imprint_raft::{
    disk::{Io, RealDisk, RealOffload},
    seams::{Clock, SystemClock, SystemEntropy, TcpNet},
};
use std::{sync::Arc, time::Duration};
use tokio::net::TcpSocket;

/// A node waits for its peers, and retries failed accepts and dials, without a limit of its own.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// The real disk and network.
pub fn seams(clock: Arc<dyn Clock>) -> Seams {
    file_limit::raise();
    let offload = RealOffload::new(tokio::runtime::Handle::current());
    Seams {
        io: Io::new(Arc::new(RealDisk), Arc::new(offload), clock),
        net: Arc::new(TcpNet),
        entropy: Arc::new(SystemEntropy),
        open_meta: open_sled,
    }
}

pub async fn start(configs: Vec<NodeConfig>) -> DevCluster {
    let with_settings = |config| (config, Settings::default());
    start_with(configs.into_iter().map(with_settings).collect()).await
}

/// As [`DevCluster::start`], but fails if a node does not get ready.
pub async fn start_with(configs: Vec<(NodeConfig, Settings)>) -> DevCluster {
    let mut nodes = Vec::new();
    for (config, settings) in configs {
        let node = Node::start(
            NodeConfig { settings, ..config },
            seams(Arc::new(SystemClock)),
        )
        .await;
        nodes.push(node.expect("started"));
    }
    futures_util::future::join_all(nodes.iter().map(wait_ready)).await;
    DevCluster { nodes }
}

pub async fn wait_ready(node: &RunningNode) {
    match tokio::time::timeout(READY_TIMEOUT, node.wait_ready()).await {
        Ok(ready) => ready.expect("ready"),
        Err(_) => panic!("not ready in time: {:?}", node.core().readiness()),
    }
}

/// Reserves the ports of nodes that will restart, until the sockets are dropped. Linux lets a node listen beside a socket that is only
/// bound, and gives the port to nobody who asks for any.
pub fn hold(ports: &[Ports]) -> Vec<TcpSocket> {
    let bind = |port| {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_reuseaddr(true).expect("a socket");
        socket.bind(([127, 0, 0, 1], port).into()).expect("free");
        socket
    };
    let ports = ports.iter().flat_map(|it| [it.client, it.peer, it.http]);
    let ports = ports.filter(|_| cfg!(target_os = "linux"));
    ports.map(bind).collect()
}

#[cfg(target_os = "linux")]
mod release {
    use crate::kafka::{Broker, fetch_request};
    use crate::{queues, transactions};
    use imprint_client::{Client, GroupOptions, WorkerOptions};
    use imprint_corpus::eventually;
    use std::{any::Any, path::PathBuf, process::Command, sync::Arc};

    /// Descriptors belong to the process, so the calling test starts itself again to have one alone. True in that process.
    fn has_own_process() -> bool {
        const IS_ALONE: &str = "TEST_IS_ALONE";
        if std::env::var_os(IS_ALONE).is_some() {
            return true;
        }
        let mut test = Command::new(std::env::current_exe().unwrap());
        test.args(["--exact", std::thread::current().name().unwrap()]);
        let output = test.env(IS_ALONE, "1").output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains("ok. 1 passed"), "{said}");
        false
    }

    fn descriptors() -> Vec<PathBuf> {
        let all = std::fs::read_dir("/proc/self/fd").unwrap();
        Vec::from_iter(all.filter_map(|entry| entry.ok()?.path().read_link().ok()))
    }

    /// Writes, and returns clients of both protocols that are waiting for more.
    async fn use_services(broker: &Broker) -> impl Any {
        let client: &Client = &broker.client;
        let mut producer = transactions::start(client, "x").await;
        transactions::write(&mut producer, "t", "a").await;
        transactions::commit(producer).await;
        let member = client.group_consumer("g", &["t"], GroupOptions::default());
        let mut member = member.await.unwrap();
        member.next().await.unwrap();
        let worker = client.worker("q", &["t"], WorkerOptions::default());
        let mut worker = worker.await.unwrap();
        queues::produce(client, "t", &["b"]).await;
        queues::next(&mut worker).await.accept().await.unwrap();
        let mut wire = broker.connect().await;
        let fetch = fetch_request("t", &[0], 0).with_min_bytes(1 << 20);
        wire.send(12, &fetch).await;
        (member, worker, wire)
    }

    /// The nodes must release their memory and files while clients are still there, and the rest once those are gone.
    async fn check_release(end: impl AsyncFnOnce(imprint_node_server::dev::DevCluster)) {
        let before = descriptors();
        let mut broker = Broker::start_with(3, &[]).await;
        let topic = imprint_client::NewTopic {
            name: "t".into(),
            partitions: 1,
            settings: [("transactions".into(), "true".into())].into(),
            ..Default::default()
        };
        broker.client.admin().create_topic(topic).await.unwrap();
        let clients = use_services(&broker).await;
        let nodes = std::mem::take(&mut broker.cluster.nodes);
        let parts = Vec::from_iter(nodes.iter().map(|node| {
            let (core, groups) = (node.core(), node.raft_groups());
            (Arc::downgrade(core), Arc::downgrade(groups))
        }));
        end(imprint_node_server::dev::DevCluster { nodes }).await;
        let users = || {
            Vec::from_iter(
                parts
                    .iter()
                    .map(|(a, b)| (a.strong_count(), b.strong_count())),
            )
        };
        eventually!("the nodes are freed", users(), |users| users
            == &[(0, 0); 3])
        .await;
        drop((clients, broker));
        let left = || {
            let mut open = descriptors();
            open.retain(|target| !before.contains(target));
            (
                open,
                tokio::runtime::Handle::current()
                    .metrics()
                    .num_alive_tasks(),
            )
        };
        eventually!("no descriptor or task is left", left(), |left| *left
            == (vec![], 0))
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn stopped_nodes_release_everything() {
        if has_own_process() {
            check_release(async |cluster| cluster.shutdown().await).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dropped_nodes_release_everything() {
        if has_own_process() {
            check_release(async |cluster| drop(cluster)).await;
        }
    }
}
