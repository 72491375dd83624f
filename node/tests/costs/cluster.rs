//! Three whole nodes on one thread, under paused time, with the smallest caches.

use crate::meter::{Meter, Metered, MeteredBucket};
pub use crate::simulated::until;
use crate::simulated::{Outside, with_paused_time};
use imprint_node_base::request::CallContext;
use imprint_node_base::{
    config::{HostPort, NodeConfig, Settings},
    failure::Failure,
};
use imprint_node_core::calls::Unary;
use imprint_node_server::{
    dev::DevCluster,
    node::{Node, RunningNode, Seams},
};
use imprint_proto::{ids::NodeId, v1};
use imprint_raft::{
    disk::{Disk, InlineOffload, Io, SimDisk, WarmFiles},
    meta::MemMeta,
};
use kafka_protocol::protocol::Request;
use parking_lot::Mutex;
use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

pub const NODES: [u64; 3] = [1, 2, 3];

pub fn simulate<T: Send>(test: impl AsyncFnOnce(Cluster) -> T + Send) -> T {
    with_paused_time(async || test(Cluster::new().await).await)
}

pub struct Cluster {
    pub meter: Arc<Meter>,
    pub outside: Arc<Outside>,
    bucket: Arc<MeteredBucket>,
    disks: BTreeMap<u64, SimDisk>,
    /// Each with what keeps its disk usable.
    running: BTreeMap<u64, (Arc<()>, RunningNode)>,
}

fn config(node: u64) -> (NodeConfig, Settings) {
    let port = |first: u16, node: u64| first + node as u16;
    let [client, peer, http, kafka] = [10, 20, 30, 40].map(|first| port(first, node));
    let mut config = NodeConfig::loopback(NodeId(node), "/data".into(), client, peer, http);
    config.seeds = Vec::from(NODES.map(|seed| HostPort::new("127.0.0.1", port(20, seed))));
    config.storage.tail_cache_bytes = 64 << 10;
    // It has to read everything, and has a rate of its own.
    config.storage.scrub_bytes_per_second = 0;
    let settings = [
        ("kafka.listeners", &format!("127.0.0.1:{kafka}")[..]),
        ("tier.cache_bytes", "256KiB"),
        ("balance.leaders", "false"),
        // Idle Raft groups sleep soon, which saves time.
        ("raft.max_awake_leaders", "0"),
    ];
    (config, Settings::from_pairs(&settings).unwrap())
}

impl Cluster {
    async fn new() -> Self {
        let meter = Arc::<Meter>::default();
        let disk = |node| {
            let disk = SimDisk::new();
            // Without it, a restart would look like a restore from a copy.
            disk.create_dir_all(Path::new("/data/meta")).unwrap();
            (node, disk)
        };
        let mut cluster = Self {
            outside: Outside::new(),
            bucket: Arc::new(MeteredBucket {
                objects: Mutex::default(),
                meter: Arc::clone(&meter),
            }),
            meter,
            disks: NODES.map(disk).into(),
            running: BTreeMap::new(),
        };
        cluster.start(&NODES).await;
        cluster
    }

    /// Returns once they are ready.
    pub async fn start(&mut self, nodes: &[u64]) {
        for &node in nodes {
            let process = Arc::new(());
            let disk = Arc::new(Metered {
                inner: self.disks[&node].clone(),
                meter: Arc::clone(&self.meter),
                process: Arc::downgrade(&process),
            });
            let io = Io::new(disk, Arc::new(InlineOffload), self.outside.clone());
            let seams = Seams {
                io: io.with_warm_files(WarmFiles::new(1, 0)),
                net: self.outside.clone(),
                entropy: self.outside.clone(),
                open_meta: |_| Ok(Arc::new(MemMeta::default())),
            };
            let (config, settings) = config(node);
            let started = Node::start_with_bucket(
                NodeConfig { settings, ..config },
                seams,
                self.bucket.clone(),
            );
            self.running.insert(node, (process, started.await.unwrap()));
        }
        for node in nodes {
            let core = self.running[node].1.core();
            until("a node is ready", async || core.readiness()).await;
        }
    }

    pub async fn stop(&mut self) {
        let running = std::mem::take(&mut self.running).into_values();
        let (_processes, nodes): (Vec<_>, _) = running.unzip();
        DevCluster { nodes }.shutdown().await;
    }

    pub fn kill(&mut self, nodes: &[u64]) {
        for node in nodes {
            self.running.remove(node);
            self.disks[node].kill_process();
        }
    }

    pub fn nodes(&self) -> impl Iterator<Item = &RunningNode> {
        self.running.values().map(|(_, node)| node)
    }

    /// Asks the first node that runs, once.
    pub async fn try_call<R: Unary>(&self, request: R) -> Result<R::Response, Failure> {
        let context = CallContext::node(Duration::from_secs(5));
        let core = self.nodes().next().unwrap().core();
        core.call(request, &context).await
    }

    pub async fn call<R: Unary + Clone>(&self, request: R) -> R::Response {
        until(R::PATH, async || self.try_call(request.clone()).await).await
    }

    /// Asks node 1.
    pub async fn kafka<R: Request>(&self, version: i16, request: &R) -> R::Response {
        self.outside.kafka(version, request).await
    }

    pub async fn describe(&self, topic: &str) -> Vec<v1::PartitionDescription> {
        let request = v1::DescribePartitionsRequest {
            topic: topic.into(),
            ..Default::default()
        };
        self.call(request).await.partitions
    }
}
