//! A few nodes in one process, each with its own directory and its own connections.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use imprint_proto::batch::{AdmittedBatch, BatchBuilder, Message};
use imprint_proto::ids::NodeId;
use imprint_proto::limits::BatchLimits;
use tempfile::TempDir;
use tokio::time::Instant;

use super::super::{
    Group, GroupSpec, Groups, GroupsConfig, Machine, NoMachine, OpenGroupError, RaftDispatcher,
};
use super::links::{Links, Replicas, ms};
use crate::disk::{Disk, InlineOffload, Io, RealDisk, RealOffload, SimDisk};
use crate::rpc::{
    ConnInfo, Dispatcher, Hello, PeerTable, Refusal, Replier, RpcConfig, RpcServer, TableParts,
    status,
};
use crate::seams::{Clock, Net, SystemClock, TcpNet};
use crate::statelog::StateLog;

/// Small, so that a few messages of some kilobytes fill one.
pub(super) const SEGMENT_BYTES: u64 = 64 << 10;

/// A wall clock that follows tokio's paused one.
#[derive(Debug)]
struct PausedClock;

impl Clock for PausedClock {
    fn now_micros(&self) -> u64 {
        static BASE: LazyLock<Instant> = LazyLock::new(Instant::now);
        // Each test has a clock of its own, which may be on either side of the base.
        let (now, date) = (Instant::now(), Duration::from_secs(1_800_000_000));
        (date + (now - *BASE) - (*BASE - now)).as_micros() as u64
    }
}

/// For paused time: jobs run inline.
pub(super) fn io_on(disk: &(impl Disk + Clone)) -> Io {
    Io::new(
        Arc::new(disk.clone()),
        Arc::new(InlineOffload),
        Arc::new(PausedClock),
    )
}

/// For real time: jobs run on other threads.
pub(super) fn threaded_io(disk: &(impl Disk + Clone)) -> Io {
    let offload = RealOffload::new(tokio::runtime::Handle::current());
    Io::new(
        Arc::new(disk.clone()),
        Arc::new(offload),
        Arc::new(SystemClock),
    )
}

/// Empty disks for nodes 1 to 3.
pub(super) fn disks() -> BTreeMap<u64, SimDisk> {
    (1..=3).map(|id| (id, SimDisk::new())).collect()
}

pub(super) fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(20)
}

/// An admitted batch of one message.
pub(super) fn batch(group: u64, payload: &[u8]) -> AdmittedBatch {
    let mut builder = BatchBuilder::new(BatchLimits::default());
    builder
        .push(Message {
            id: 1,
            origin_timestamp_us: 1,
            payload,
            headers: &[],
        })
        .expect("within the limits");
    let bytes = builder.build().expect("one message").into_bytes();
    AdmittedBatch::admit(bytes, group, &BatchLimits::default()).expect("a builder's batch")
}

pub(super) struct TestNode {
    pub(super) groups: Arc<Groups>,
    pub(super) peers: Arc<PeerTable>,
    address: String,
    background: tokio::task::JoinSet<()>,
    server: Option<RpcServer>,
}

struct TestDispatcher {
    hello: Hello,
    raft: RaftDispatcher,
}

impl Dispatcher for TestDispatcher {
    fn hello(&self, _theirs: &Hello) -> Result<Hello, Refusal> {
        Ok(self.hello.clone())
    }

    fn dispatch(&self, conn: ConnInfo, method: u32, payload: Bytes, reply: Replier) {
        if let Err((_, reply)) = self.raft.dispatch(&conn, method, payload, reply) {
            reply.error(status::NOT_FOUND, "no such method");
        }
    }
}

impl TestNode {
    async fn start(
        id: u64,
        dir: &Path,
        io: Io,
        config: GroupsConfig,
        lost_below: Option<u64>,
        net: Arc<dyn Net>,
    ) -> TestNode {
        let listener = net.listen("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let hello = Hello {
            cluster_id: Some([7; 16]),
            node_id: NodeId(id),
            storage_id: [id as u8; 16],
            incarnation: 1,
            earliest_version: 1,
            latest_version: 1,
            peer_address: address.clone(),
            client_address: String::new(),
            seeds_hash: 0,
            starts: Vec::new(),
        };
        let own = hello.clone();
        let peers = PeerTable::new(TableParts {
            net,
            node_id: NodeId(id),
            hello: Arc::new(move || own.clone()),
            check: Arc::new(|_| Ok(())),
            config: RpcConfig::default(),
        });
        let open_io = io.clone();
        let state_dir = dir.join("state");
        let state = tokio::task::spawn_blocking(move || StateLog::open(open_io, &state_dir))
            .await
            .expect("opening does not panic")
            .expect("a state log");
        let groups = Groups::new(
            NodeId(id),
            config,
            Arc::clone(&peers),
            io,
            dir.to_owned(),
            state,
        )
        .expect("consistent timing");
        // A test may have its disk fail here.
        let _ = groups.begin(lost_below).await;
        let mut background = tokio::task::JoinSet::new();
        background.spawn(Arc::clone(&groups).run());
        background.spawn(Arc::clone(&groups).repair());
        background.spawn(Arc::clone(&groups).prove());
        background.spawn(Arc::clone(&groups).watch_names());
        let dispatcher = TestDispatcher {
            hello,
            raft: RaftDispatcher::new(Arc::clone(&groups)),
        };
        let server = RpcServer::serve(listener, Arc::new(dispatcher), Arc::clone(&peers));
        TestNode {
            groups,
            peers,
            address,
            background,
            server: Some(server),
        }
    }
}

/// Nodes 1..=n, all knowing each other.
pub(super) struct TestCluster {
    pub(super) nodes: BTreeMap<u64, TestNode>,
    ios: BTreeMap<u64, Io>,
    config: GroupsConfig,
    /// Nodes whose volumes take the place of lost ones: see [`Groups::begin`].
    pub(super) lost_below: BTreeMap<u64, u64>,
    nets: BTreeMap<u64, Arc<dyn Net>>,
    dir: TempDir,
}

/// Makes the state of a group's replica on a node.
pub(super) type MakeMachine = fn(u64) -> Box<dyn Machine>;

impl TestCluster {
    /// Needs paused time. The disks are simulated, and the links fast.
    pub(super) async fn start(n: u64, config: GroupsConfig) -> TestCluster {
        Self::start_on(n, config, |_| io_on(&SimDisk::new())).await
    }

    /// As [`TestCluster::start`], on real files.
    pub(super) async fn start_on_files(n: u64, config: GroupsConfig) -> TestCluster {
        Self::start_on(n, config, |_| io_on(&RealDisk)).await
    }

    /// As [`TestCluster::start`], each node with the I/O that `io` gives for its id.
    pub(super) async fn start_on(
        n: u64,
        config: GroupsConfig,
        io: impl Fn(u64) -> Io,
    ) -> TestCluster {
        Links::new(ms(2), 1000).cluster_on(n, config, io).await
    }

    /// Needs real time. Disk jobs run on other threads, and the nodes talk over loopback sockets.
    pub(super) async fn start_threaded<D: Disk + Clone>(
        n: u64,
        config: GroupsConfig,
        disk: impl Fn(u64) -> D,
    ) -> TestCluster {
        Self::start_over(n, config, |id| threaded_io(&disk(id)), |_| Arc::new(TcpNet)).await
    }

    /// As [`TestCluster::start_on`], each node on the network that `net` gives for its id.
    pub(super) async fn start_over(
        n: u64,
        config: GroupsConfig,
        io: impl Fn(u64) -> Io,
        net: impl Fn(u64) -> Arc<dyn Net>,
    ) -> TestCluster {
        let dir = TempDir::new().expect("a temporary directory");
        let mut cluster = TestCluster {
            nodes: BTreeMap::new(),
            ios: (1..=n).map(|id| (id, io(id))).collect(),
            config,
            lost_below: BTreeMap::new(),
            nets: (1..=n).map(|id| (id, net(id))).collect(),
            dir,
        };
        for id in 1..=n {
            cluster.start_node(id).await;
        }
        cluster
    }

    /// A node's data directory.
    pub(super) fn path_of(&self, id: u64) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    /// Starts a node, again if it was stopped, and makes it known to the others.
    pub(super) async fn start_node(&mut self, id: u64) {
        let path = self.dir.path().join(id.to_string());
        let (io, config) = (self.ios[&id].clone(), self.config.clone());
        let lost_below = self.lost_below.get(&id).copied();
        let node = TestNode::start(
            id,
            &path,
            io,
            config,
            lost_below,
            Arc::clone(&self.nets[&id]),
        )
        .await;
        self.nodes.insert(id, node);
        self.heal(id);
    }

    /// Nothing passes between this node and the others any more.
    pub(super) fn cut_off(&self, id: u64) {
        for (other, node) in self.nodes.iter().filter(|(other, _)| **other != id) {
            node.peers.remove(NodeId(id));
            if let Some(node) = self.nodes.get(&id) {
                node.peers.remove(NodeId(*other));
            }
        }
    }

    /// Ends what [`TestCluster::cut_off`] began.
    pub(super) fn heal(&self, id: u64) {
        for (other, node) in self.nodes.iter().filter(|(other, _)| **other != id) {
            node.peers.remove(NodeId(id));
            node.peers.add(NodeId(id), self.nodes[&id].address.clone());
            let back = &self.nodes[&id].peers;
            back.add(NodeId(*other), node.address.clone());
        }
    }

    /// Ends a node's replicas and starts the node anew, on the same directory with the I/O given.
    pub(super) async fn restart(&mut self, id: u64, config: GroupsConfig, io: Io) {
        self.ios.insert(id, io);
        self.config = config;
        self.start_node(id).await;
    }

    /// Ends a node at once. Its files stay.
    pub(super) async fn kill(&mut self, id: u64) {
        let mut node = self.nodes.remove(&id).expect("it runs");
        node.background.abort_all();
        for group in node.groups.all() {
            group.stop().await;
        }
        node.peers.close();
    }

    /// Starts a node again on its files.
    pub(super) async fn revive(&mut self, id: u64, io: Io) {
        let path = self.dir.path().join(id.to_string());
        let node = TestNode::start(
            id,
            &path,
            io,
            self.config.clone(),
            None,
            Arc::clone(&self.nets[&id]),
        )
        .await;
        for (other, peer) in &self.nodes {
            node.peers.add(NodeId(*other), peer.address.clone());
            peer.peers.add(NodeId(id), node.address.clone());
        }
        self.nodes.insert(id, node);
    }

    /// Stops a node; its files stay as its disk has them.
    pub(super) async fn stop(&mut self, id: u64) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.groups.shutdown().await;
            node.peers.close();
            node.server = None;
        }
    }

    /// Opens a node's replica of a group.
    pub(super) async fn open_on(&self, id: u64, group_id: u64) -> Arc<Group> {
        let spec = self.spec(group_id, id);
        let opened = self.nodes[&id].groups.open_group(spec).await;
        opened.expect("its own replica")
    }

    /// One of three nodes misses what `commit` does, and another's disk forgets it. Returns the leader's node, which is stopped, and
    /// the replicas of the two, which go on without it.
    pub(super) async fn lose_commits(
        &mut self,
        replicas: &Replicas,
        commit: impl AsyncFnOnce(&Arc<Group>),
    ) -> (u64, Replicas) {
        let leading = leader(replicas);
        let kept = leading.replica_id() - 100;
        let (forgetful, absent) = (kept % 3 + 1, (kept + 1) % 3 + 1);
        let data = self.path_of(forgetful);
        let earlier = data.with_extension("earlier");
        self.stop(forgetful).await;
        copy_dir(&data, &earlier);
        self.start_node(forgetful).await;
        self.open_on(forgetful, leading.id).await;
        self.stop(absent).await;
        commit(&leading).await;
        self.stop(forgetful).await;
        self.stop(kept).await;
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&earlier, &data).unwrap();

        let mut others = Replicas::new();
        for node in [forgetful, absent] {
            self.start_node(node).await;
            others.insert(node, self.open_on(node, leading.id).await);
        }
        (kept, others)
    }

    pub(super) fn spec(&self, group_id: u64, node: u64) -> GroupSpec {
        GroupSpec {
            group_id,
            replica_id: 100 + node,
            members: self
                .nodes
                .iter()
                .map(|(id, n)| (100 + id, (NodeId(*id), n.address.clone())))
                .collect(),
            bootstrap_delay: Some(Duration::from_secs(if node == 1 { 0 } else { 3 })),
            machine: Box::new(NoMachine),
            segment_bytes: SEGMENT_BYTES,
            segment_span_us: None,
        }
    }

    /// Opens a group's replica on every node and waits for its leader.
    pub(super) async fn open_group(&self, group_id: u64) -> BTreeMap<u64, Arc<Group>> {
        self.open_group_with(group_id, |_| Box::new(NoMachine))
            .await
    }

    /// Opens a group's replica on one node.
    pub(super) async fn open_replica(
        &self,
        group_id: u64,
        node: u64,
        machine: MakeMachine,
    ) -> Result<Arc<Group>, OpenGroupError> {
        let spec = GroupSpec {
            machine: machine(node),
            ..self.spec(group_id, node)
        };
        self.nodes[&node].groups.open_group(spec).await
    }

    /// As [`TestCluster::open_group`], with a state beside the log.
    pub(super) async fn open_group_with(
        &self,
        group_id: u64,
        machine: MakeMachine,
    ) -> BTreeMap<u64, Arc<Group>> {
        let mut replicas = BTreeMap::new();
        for id in self.nodes.keys() {
            let group = self.open_replica(group_id, *id, machine).await;
            replicas.insert(*id, group.expect("the replica opens"));
        }
        for group in replicas.values() {
            group.wait_leader(deadline()).await.expect("a leader");
        }
        replicas
    }

    /// Another replica id on node 1's files.
    pub(super) fn foreign_spec(&self, group_id: u64) -> GroupSpec {
        GroupSpec {
            replica_id: 999,
            ..self.spec(group_id, 1)
        }
    }
}

/// Waits until one of the replicas leads.
pub(super) async fn elected(replicas: &Replicas) -> Arc<Group> {
    eventually!(
        "a replica leads",
        replicas.values().find(|group| group.is_leader()).cloned()
    )
    .await
}

/// Asks whoever leads for a transfer, until only `node` leads.
pub(super) async fn hand_over(replicas: &Replicas, node: u64) {
    let leaders = || replicas.iter().filter(|(_, group)| group.is_leader());
    let asked = async || {
        if let Some((_, group)) = leaders().find(|(id, _)| **id != node) {
            group.transfer_leader(NodeId(node)).await;
        }
        Vec::from_iter(leaders().map(|(id, _)| *id))
    };
    eventually!(format!("only node {node} leads"), asked().await, |ids| {
        *ids == [node]
    })
    .await;
}

/// Waits until every replica's high watermark is `end`.
pub(super) async fn all_commit(replicas: &Replicas, end: u64) {
    let ends = || Vec::from_iter(replicas.values().map(|group| group.commit_offset()));
    eventually!(format!("all commit up to {end}"), ends(), |ends| {
        ends.iter().all(|it| *it == end)
    })
    .await;
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        match from.is_dir() {
            true => copy_dir(&from, &to),
            false => _ = std::fs::copy(from, to).unwrap(),
        }
    }
}

/// The replica that leads.
pub(super) fn leader(replicas: &BTreeMap<u64, Arc<Group>>) -> Arc<Group> {
    let leading = replicas.values().find(|group| group.is_leader());
    Arc::clone(leading.expect("one replica leads"))
}
