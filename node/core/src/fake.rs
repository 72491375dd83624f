//! A cluster in memory for tests: each group is one list of batches, and a test says who leads,
//! who lags, and which answers get lost.

mod group;

use super::{CONTROLLER, Core, CoreParts};
use crate::tasks::reconciler;
use crate::tests::commit_unchecked;
use async_trait::async_trait;
use bytes::Bytes;
pub use group::FakeGroup;
use group::FakeReplica;
use imprint_node_base::{
    config::{NodeConfig, Settings},
    metrics::Metrics,
    request::CallContext,
    version::{FEATURES, FIRST, LATEST, NodeVersions, SERVED_FROM, VersionBoard},
};
use imprint_node_state::controller::{MoveVersion, version_step::comes_by_itself};
use imprint_node_state::{
    backend::*,
    consumer_groups::Shards,
    controller::{Command, ControllerMachine, ControllerState, NodeRecord},
    forward::Forwarded,
};
use imprint_proto::ids::{GroupId, NodeId};
use imprint_raft::consensus::{Machine, history::ErasureProof};
use imprint_raft::datadir::version_mark::Mark;
use imprint_raft::seams::{SystemClock, SystemEntropy};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock, Weak, atomic::AtomicBool},
    time::Duration,
};
use tokio::sync::watch;

/// One node's replicas and its way to the others.
pub struct FakeNode {
    id: u64,
    cluster: Weak<FakeCluster>,
    open: Mutex<BTreeMap<u64, Arc<FakeReplica>>>,
    core: OnceLock<Arc<Core>>,
    shards: Arc<Shards>,
}

#[async_trait]
impl Replicas for FakeNode {
    fn get(&self, group: GroupId) -> Option<Arc<dyn Replica>> {
        let replica = self.open.lock().get(&group.0).cloned();
        replica.map(|replica| replica as Arc<dyn Replica>)
    }

    fn open_groups(&self) -> Vec<GroupId> {
        let open = self.open.lock();
        open.keys()
            .filter(|id| **id != 0)
            .map(|id| GroupId(*id))
            .collect()
    }

    fn stored_groups(&self) -> Vec<GroupId> {
        self.open_groups()
    }

    fn down(&self) -> Vec<DownReplica> {
        Vec::new()
    }

    async fn open(
        &self,
        replica: OpenReplica,
        machine: Box<dyn Machine>,
    ) -> Result<(), ReplicaError> {
        let cluster = self.cluster.upgrade().expect("cluster");
        if cluster.failing_disks.lock().contains(&self.id) {
            return Err(ReplicaError("a read failed".into()));
        }
        let leader = replica.members.values().next().expect("member").0;
        let group = cluster.group_or(replica.group.0, leader.0);
        group.state.lock().roll.get_or_insert(replica.roll);
        self.host(group, machine.keeps_state().then_some(machine));
        Ok(())
    }

    async fn remove(&self, group: GroupId, _keep: bool) -> Result<(), ReplicaError> {
        self.open.lock().remove(&group.0);
        Ok(())
    }

    async fn join(
        &self,
        replica: OpenReplica,
        machine: Box<dyn Machine>,
    ) -> Result<(), ReplicaError> {
        self.open(replica, machine).await
    }

    async fn confirm_erasure(
        &self,
        _passes: &BTreeMap<u64, imprint_raft::consensus::history::ErasurePass>,
        _replicas: &BTreeMap<u64, u64>,
    ) -> std::io::Result<ErasureProof> {
        let why = "has no files";
        Ok(ErasureProof::Waiting { group: 1, why })
    }

    fn set_first_offset(&self, _group: GroupId, _offset: u64) {}

    async fn skip_renewal(&self, _group: GroupId) -> Result<(), ReplicaError> {
        Ok(())
    }

    fn replica_ids(&self) -> BTreeMap<u64, u64> {
        BTreeMap::new()
    }

    fn reassign(&self, _group: GroupId, _nodes: BTreeMap<u64, NodeId>) {}

    fn hanging_call(&self, _group: GroupId) -> Option<String> {
        None
    }

    fn awaited_voters(&self) -> BTreeMap<u64, std::collections::BTreeSet<NodeId>> {
        BTreeMap::new()
    }

    fn waive_voters(&self, _group: GroupId, _nodes: &std::collections::BTreeSet<NodeId>) {}
}

impl FakeNode {
    fn host(&self, group: Arc<FakeGroup>, machine: Option<Box<dyn Machine>>) {
        let replica = FakeReplica::host(self.id, &group, machine);
        self.open.lock().insert(group.id, Arc::new(replica));
    }
}

#[async_trait]
impl Peers for FakeNode {
    async fn forward(
        &self,
        node: NodeId,
        request: Vec<Bytes>,
        _timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let cluster = self.cluster.upgrade().expect("cluster");
        if cluster.down.lock().contains(&node.0) {
            let detail = "down".into();
            return Err(PeerError::NotSent { node, detail });
        }
        let core = cluster.core(node.0);
        let request = Forwarded::decode(request.concat().into()).expect("its own");
        let answer = core.serve_forwarded(request).await;
        if cluster.lose_answers_of.lock().contains(&node.0) {
            let detail = "lost".into();
            return Err(PeerError::NoAnswer { node, detail });
        }
        Ok(answer.concat().into())
    }

    fn is_alive(&self, node: NodeId) -> bool {
        let cluster = self.cluster.upgrade().expect("cluster");
        !cluster.down.lock().contains(&node.0)
    }

    fn sickness(&self, node: NodeId) -> Option<imprint_raft::rpc::Sickness> {
        let is_slow = self.cluster.upgrade()?.slow_disks.lock().contains(&node.0);
        is_slow.then_some(imprint_raft::rpc::Sickness::SlowDisk)
    }

    fn compress_replication(&self, _on: bool) {}

    fn cannot_dial_us(&self, _node: NodeId) -> bool {
        false
    }

    fn is_sidelined(&self) -> bool {
        false
    }

    fn is_unsteady(&self) -> bool {
        false
    }

    fn relay_to(&self, _node: NodeId) -> Option<NodeId> {
        None
    }

    fn knows_cut_link(&self) -> bool {
        false
    }

    fn has_link(&self, _from: NodeId, _to: NodeId) -> Option<bool> {
        None
    }

    fn liveness_timeout(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn set_slow_disk(&self, _is_slow: bool) {}

    fn slow_links(&self) -> Vec<(NodeId, String)> {
        Vec::new()
    }
}

#[async_trait]
impl ClusterView for FakeNode {
    fn cluster_id(&self) -> Option<[u8; 16]> {
        Some([5; 16])
    }

    fn controller_nodes(&self) -> Vec<NodeId> {
        let cluster = self.cluster.upgrade().expect("cluster");
        (1..=cluster.nodes.len() as u64).map(NodeId).collect()
    }

    fn waiting_for(&self) -> String {
        String::new()
    }

    async fn note_versions(&self, _active: u32, _noted: u32) -> Result<(), String> {
        Ok(())
    }

    fn sought_by(&self) -> Option<NodeId> {
        None
    }

    fn has_newer_data(&self, _node: NodeId) -> bool {
        false
    }

    async fn follow_members(&self, _state: &ControllerState) -> Result<(), String> {
        Ok(())
    }
}

/// Nodes 1..=n; node 1 leads the controller, each partition's lowest replica leads it.
pub struct FakeCluster {
    pub nodes: Vec<Arc<FakeNode>>,
    pub groups: Mutex<BTreeMap<u64, Arc<FakeGroup>>>,
    pub down: Mutex<BTreeSet<u64>>,
    pub slow_disks: Mutex<BTreeSet<u64>>,
    /// Nodes that can open no replica.
    pub failing_disks: Mutex<BTreeSet<u64>>,
    pub lose_answers_of: Mutex<BTreeSet<u64>>,
}

impl FakeCluster {
    /// A formed cluster whose nodes have all registered.
    pub async fn start(nodes: u64) -> Arc<Self> {
        Self::start_with(nodes, &Settings::default()).await
    }

    pub async fn start_with(nodes: u64, settings: &Settings) -> Arc<Self> {
        Self::start_at(SERVED_FROM, nodes, settings).await
    }

    pub async fn start_at(version: u32, nodes: u64, settings: &Settings) -> Arc<Self> {
        let cluster = Arc::new_cyclic(|cluster| Self {
            nodes: (1..=nodes)
                .map(|id| {
                    Arc::new(FakeNode {
                        id,
                        cluster: cluster.clone(),
                        open: Mutex::default(),
                        core: OnceLock::new(),
                        shards: Arc::default(),
                    })
                })
                .collect(),
            groups: Mutex::default(),
            down: Mutex::default(),
            slow_disks: Mutex::default(),
            failing_disks: Mutex::default(),
            lose_answers_of: Mutex::default(),
        });
        let controller = cluster.group_or(CONTROLLER.0, 1);
        for node in &cluster.nodes {
            let (machine, view) = ControllerMachine::new();
            node.host(Arc::clone(&controller), Some(Box::new(machine)));
            let core = Core::new(parts(node, nodes, view), settings);
            tokio::spawn(reconciler::run(Arc::clone(&core), 1 << 20));
            assert!(node.core.set(core).is_ok());
        }
        for id in 1..=nodes {
            let command = Command::RegisterNode(NodeRecord {
                node_id: id,
                storage_id: [1; 16],
                peer_address: format!("n{id}:7461"),
                listeners: BTreeMap::from([
                    ("default".into(), format!("n{id}:7460")),
                    ("host".into(), format!("localhost:{}", 7450 + id * 10)),
                ]),
                version: "test".into(),
            });
            let context = context();
            cluster
                .core(id)
                .control
                .command(&command, &context)
                .await
                .expect("registered");
        }
        cluster.activate(version).await;
        cluster
    }

    /// Raises the logical version.
    pub async fn activate(&self, version: u32) {
        let core = self.core(1);
        for to in core.controller().versions.active() + 1..=version {
            let features = FEATURES
                .iter()
                .filter(|it| it.since == to && comes_by_itself(it, &core.controller()));
            let features = features.map(|it| it.name.to_owned()).collect();
            let step = MoveVersion {
                from: to - 1,
                to,
                features,
            };
            commit_unchecked(self, Command::ActivateVersion(step).encode()).await;
        }
    }

    /// Has each node hear from every other one that it runs up to this version.
    pub fn say_versions(&self, latest: u32) {
        let versions = NodeVersions {
            earliest: FIRST,
            latest,
            noted: FIRST,
        };
        for node in &self.nodes {
            for other in self.nodes.iter().filter(|other| other.id != node.id) {
                let board = &self.core(node.id).parts.versions;
                board.heard(NodeId(other.id), versions, FIRST);
            }
        }
    }

    fn group_or(&self, id: u64, leader: u64) -> Arc<FakeGroup> {
        let mut groups = self.groups.lock();
        Arc::clone(
            groups
                .entry(id)
                .or_insert_with(|| FakeGroup::new(id, leader)),
        )
    }

    pub fn group(&self, id: u64) -> Arc<FakeGroup> {
        Arc::clone(&self.groups.lock()[&id])
    }

    pub fn core(&self, node: u64) -> Arc<Core> {
        let node = &self.nodes[node as usize - 1];
        Arc::clone(node.core.get().expect("started"))
    }
}

fn parts(
    node: &Arc<FakeNode>,
    nodes: u64,
    view: watch::Receiver<Arc<imprint_node_state::controller::ControllerState>>,
) -> CoreParts {
    let config = NodeConfig::loopback(NodeId(node.id), "unused".into(), 1, 2, 3);
    CoreParts {
        node_id: NodeId(node.id),
        limits: config.limits,
        segment_bytes: 1 << 20,
        founders: nodes as usize,
        replicas: Arc::clone(node) as Arc<dyn Replicas>,
        peers: Arc::clone(node) as Arc<dyn Peers>,
        cluster: Arc::clone(node) as Arc<dyn ClusterView>,
        controller: view,
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy),
        versions: Arc::new(VersionBoard::new(Mark::default(), LATEST)),
        room: Arc::default(),
        shards: Arc::clone(&node.shards),
        metrics: Metrics::new("test"),
        ids_may_repeat: AtomicBool::new(false),
    }
}

/// A call with five seconds, from the default listener.
pub fn context() -> CallContext {
    CallContext::node(Duration::from_secs(5))
}

impl FakeNode {
    /// Ids of the partitions that are open here.
    pub fn core_groups(&self) -> BTreeSet<u64> {
        self.open_groups()
            .into_iter()
            .map(|group| group.0)
            .collect()
    }
}
