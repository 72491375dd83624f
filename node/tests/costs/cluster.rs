//! Three whole nodes on one thread, under paused time, with the smallest caches.

use crate::meter::{Meter, Metered, MeteredBucket};
use async_trait::async_trait;
use imprint_node::{
    config::{HostPort, NodeConfig, Settings},
    dev::DevCluster,
    failure::Failure,
    node::{Node, RunningNode, Seams},
};
use imprint_node_core::core::calls::Unary;
use imprint_node_state::request::context::CallContext;
use imprint_proto::{ids::NodeId, v1};
use imprint_raft::{
    consensus::seed_this_thread,
    disk::{Disk, InlineOffload, Io, SimDisk, WarmFiles},
    meta::MemMeta,
    seams::{BoxStream, Clock, Entropy, Listener, Net},
};
use kafka_protocol::{
    messages::{RequestHeader, ResponseHeader},
    protocol::{Decodable, Encodable, HeaderVersion, Request},
};
use parking_lot::Mutex;
use rand::{RngCore, SeedableRng, rngs::StdRng};
use std::{collections::BTreeMap, io, net::SocketAddr, path::Path, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::mpsc,
    time::{Instant, sleep},
};

pub const NODES: [u64; 3] = [1, 2, 3];
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs `test` on a thread of its own, since unoptimised futures need a large stack.
pub fn simulate<T: Send>(test: impl AsyncFnOnce(Cluster) -> T + Send) -> T {
    let run = || {
        seed_this_thread(Some(1));
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async { test(Cluster::new().await).await })
    };
    let thread = std::thread::Builder::new().stack_size(64 << 20);
    std::thread::scope(|scope| thread.spawn_scoped(scope, run).unwrap().join().unwrap())
}

/// The clock, the random numbers and the network.
#[derive(Debug)]
pub struct Outside {
    began: Instant,
    rng: Mutex<StdRng>,
    listeners: Mutex<BTreeMap<String, mpsc::UnboundedSender<BoxStream>>>,
}

impl Clock for Outside {
    fn now_micros(&self) -> u64 {
        1_700_000_000_000_000 + self.began.elapsed().as_micros() as u64
    }
}

impl Entropy for Outside {
    fn fill(&self, bytes: &mut [u8]) {
        self.rng.lock().fill_bytes(bytes);
    }
}

#[async_trait]
impl Net for Outside {
    async fn dial(&self, addr: &str) -> io::Result<BoxStream> {
        let (near, far) = tokio::io::duplex(1 << 20);
        match self.listeners.lock().get(addr) {
            Some(listener) if listener.send(Box::new(far)).is_ok() => Ok(Box::new(near)),
            _ => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }

    async fn listen(&self, addr: &str) -> io::Result<Box<dyn Listener>> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.listeners.lock().insert(addr.to_owned(), sender);
        Ok(Box::new(Backlog(receiver, addr.parse().unwrap())))
    }
}

#[derive(Debug)]
struct Backlog(mpsc::UnboundedReceiver<BoxStream>, SocketAddr);

#[async_trait]
impl Listener for Backlog {
    async fn accept(&mut self) -> io::Result<(BoxStream, SocketAddr)> {
        match self.0.recv().await {
            Some(stream) => Ok((stream, self.1)),
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.1)
    }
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
            outside: Arc::new(Outside {
                began: Instant::now(),
                rng: Mutex::new(StdRng::seed_from_u64(1)),
                listeners: Mutex::default(),
            }),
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
            let started = Node::start_with_bucket(config, settings, seams, self.bucket.clone());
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
        let header = RequestHeader::default().with_request_api_key(R::KEY);
        let (header, mut frame) = (header.with_request_api_version(version), Vec::new());
        let header_version = R::header_version(version);
        header.encode(&mut frame, header_version).unwrap();
        request.encode(&mut frame, version).unwrap();
        let mut socket = self.outside.dial("127.0.0.1:41").await.unwrap();
        socket.write_u32(frame.len() as u32).await.unwrap();
        socket.write_all(&frame).await.unwrap();
        let mut frame = vec![0; socket.read_u32().await.unwrap() as usize];
        socket.read_exact(&mut frame).await.unwrap();
        let mut frame = bytes::Bytes::from(frame);
        ResponseHeader::decode(&mut frame, R::Response::header_version(version)).unwrap();
        R::Response::decode(&mut frame, version).unwrap()
    }

    pub async fn describe(&self, topic: &str) -> Vec<v1::PartitionDescription> {
        let request = v1::DescribePartitionsRequest {
            topic: topic.into(),
            ..Default::default()
        };
        self.call(request).await.partitions
    }
}

pub async fn until<T, E: std::fmt::Debug>(
    what: &str,
    attempt: impl AsyncFn() -> Result<T, E>,
) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{what}: {error:?}"),
        }
        sleep(Duration::from_millis(50)).await;
    }
}
