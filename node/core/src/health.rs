//! Readiness of this node, and the cluster status as this node sees it.

pub(super) mod capacity;
mod doubts;
mod findings;
mod queues;
mod tiering;

pub(super) use tiering::upload_problem;

use super::{CONTROLLER, CoreParts, control::Control, disk_guard::DiskGuard, local::LocalNode};
use imprint_node_base::{
    finding::{self, Finding, Severity},
    tls::{NodeTls, expired_certificate},
};
use imprint_node_state::{
    backend::Replica,
    cluster_time::ClusterClock,
    consumer_groups::Shards,
    controller::{ControllerState, PartitionRecord},
    retention::format,
};
use imprint_proto::{
    ids::{GroupId, NodeId},
    v1,
};
use imprint_raft::{consensus::history::HistoryStatus, seams::Clock};
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

pub(super) const LOST_HISTORY_REMEDY: &str =
    "restore it with `imprint log repair --from`, or see `imprint topic give-up`";

/// What is wrong with a replica's history, as the end of a sentence about the replica.
pub(super) fn history_problem(status: &HistoryStatus) -> Option<String> {
    let (files, error) = (status.missing.len(), status.error.as_str());
    let lacks = || {
        format!(
            "lacks {files} history file(s), {}",
            format::size(status.missing_bytes)
        )
    };
    match (files, error) {
        (0, "") => None,
        (0, _) => Some(format!("has a problem with its history: {error}")),
        (_, "") => Some(format!("{}; being copied", lacks())),
        _ if status.lost.is_empty() => Some(format!("{}; copying is stuck: {error}", lacks())),
        _ => Some(format!(
            "{}; copying is stuck: {error}; {LOST_HISTORY_REMEDY}",
            lacks()
        )),
    }
}

/// Reports readiness and status.
pub struct Health {
    node: Arc<LocalNode>,
    control: Arc<Control>,
    disks: Arc<DiskGuard>,
    compaction: Arc<imprint_node_state::compaction::Board>,
    clock: Option<Arc<ClusterClock>>,
    wall_clock: Arc<dyn Clock>,
    shards: Arc<Shards>,
    founders: usize,
    /// Set once, when every local replica was opened or found to need repair.
    has_opened: AtomicBool,
    /// What `core::stalls` found last.
    pub(crate) stalls: parking_lot::Mutex<Vec<Finding>>,
    /// Set before the node serves.
    pub tls: OnceLock<NodeTls>,
}

impl Health {
    pub(super) fn new(
        parts: &CoreParts,
        node: &Arc<LocalNode>,
        control: &Arc<Control>,
        disks: &Arc<DiskGuard>,
        compaction: &Arc<imprint_node_state::compaction::Board>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            control: Arc::clone(control),
            disks: Arc::clone(disks),
            compaction: Arc::clone(compaction),
            clock: parts.room.clock().cloned(),
            wall_clock: Arc::clone(&parts.clock),
            shards: Arc::clone(&parts.shards),
            founders: parts.founders,
            has_opened: AtomicBool::new(false),
            stalls: parking_lot::Mutex::default(),
            tls: OnceLock::new(),
        })
    }

    /// The replicas that this node had before its start have been opened, as far as they can be.
    pub(crate) fn note_opened(&self) {
        self.has_opened.store(true, Ordering::Relaxed);
    }

    /// How the cluster stands, as this node sees it. Works without a leader and before formation.
    pub fn status(&self, listener: &str) -> v1::GetStatusResponse {
        let state = self.node.controller();
        let without_leader = self.partitions_without_leader();
        let leaderless = || match without_leader {
            0 => None,
            1 => Some("a partition of this node has no leader".to_owned()),
            more => Some(format!("{more} partitions of this node have no leader")),
        };
        let readiness = self.readiness();
        let node_ready = Some(readiness.is_ok());
        let not_ready = readiness
            .err()
            .or_else(|| self.dead_nodes())
            .or_else(leaderless)
            .or_else(|| self.closed_here())
            .or_else(|| self.disks.disk_trouble());
        let (controller, findings) = (self.node.replica(CONTROLLER), self.problems());
        let own_topics = || state.topics.values().filter(|topic| !topic.is_internal());
        v1::GetStatusResponse {
            cluster_id: self
                .node
                .cluster
                .cluster_id()
                .map(hex::encode)
                .unwrap_or_default(),
            answered_by: self.node.node_id().0,
            controller_leader: controller
                .and_then(|replica| replica.leader())
                .map_or(0, |node| node.0),
            nodes: state
                .nodes
                .values()
                .map(|node| v1::NodeStatus {
                    node_id: node.node_id,
                    client_address: state
                        .client_address(NodeId(node.node_id), listener)
                        .unwrap_or_default(),
                    peer_address: node.peer_address.clone(),
                    alive: self.node.reaches(NodeId(node.node_id)),
                    version: node.version.clone(),
                    disk: Some(self.disks.disk_status(NodeId(node.node_id))),
                })
                .collect(),
            topics: own_topics().count() as u64,
            partitions: own_topics()
                .map(|topic| topic.partitions.len() as u64)
                .sum(),
            internal_partitions: state
                .partitions()
                .filter(|(topic, _)| topic.is_internal())
                .count() as u64,
            partitions_without_leader: without_leader,
            ready: not_ready.is_none(),
            node_ready,
            not_ready_reason: not_ready.unwrap_or_default(),
            problems: finding::sentences(&findings, Severity::Problem),
            findings,
        }
    }

    /// Partitions with a replica here that nobody leads, as far as this node knows. One that leads without a majority doesn't: no
    /// write goes through it.
    fn partitions_without_leader(&self) -> u64 {
        let state = self.node.controller();
        let without = state.partitions().filter(|(_, partition)| {
            self.node.replica(GroupId(partition.partition_id)).is_some()
                && self.is_leaderless(&state, partition)
        });
        without.count() as u64
    }

    /// The same for all partitions, so that those whose only nodes are down are counted too.
    pub(crate) fn leaderless_partitions(&self) -> u64 {
        let state = self.node.controller();
        let partitions = state.partitions();
        partitions
            .filter(|(_, partition)| self.is_leaderless(&state, partition))
            .count() as u64
    }

    fn is_leaderless(&self, state: &ControllerState, partition: &PartitionRecord) -> bool {
        // A new replica knows no leader until its move begins.
        let local = self.node.replica(GroupId(partition.partition_id));
        let own = self.node.node_id().0;
        let local = local.filter(|_| state.origin_nodes(partition).contains(&own));
        !self.node.reaches_majority_of(state, partition)
            || local.is_some_and(|replica| {
                replica
                    .leader()
                    .is_none_or(|leader| !self.node.reaches(leader))
            })
    }

    /// Damaged ranges of open replicas, and replicas that are closed because of damage or have stopped.
    pub(crate) fn damage_for_metrics(&self) -> (u64, u64) {
        let (open, down) = (self.node.open_replicas(), self.node.replicas.down());
        let ranges: usize = open.iter().map(|(_, one)| one.damage().len()).sum();
        let stopped = open.iter().filter(|(_, one)| one.has_stopped()).count();
        (ranges as u64, (down.len() + stopped) as u64)
    }

    /// The history files that open replicas lack, and the replicas whose copying is stuck or has raised an alarm.
    pub(crate) fn history_for_metrics(&self) -> (u64, u64) {
        let (mut missing, mut stuck) = (0, 0);
        for (_, replica) in self.node.open_replicas() {
            let status = replica.history().map(|at| at.status()).unwrap_or_default();
            missing += status.missing.len() as u64;
            stuck += u64::from(!status.error.is_empty());
        }
        (missing, stuck)
    }

    fn named(&self, group: GroupId) -> String {
        format!(
            "node {}'s replica of {}",
            self.node.node_id(),
            self.node.label(group)
        )
    }

    /// Replicas of this node that wait for their repair: nobody can tell here whether others serve their partitions.
    fn closed_here(&self) -> Option<String> {
        match self.node.replicas.down().as_slice() {
            [] => None,
            [one] => Some(format!("{} is closed", self.named(one.group))),
            more => Some(format!(
                "{} replicas of node {} are closed",
                more.len(),
                self.node.node_id()
            )),
        }
    }

    fn lost_quorum(&self, replica: &dyn Replica) -> bool {
        let voters = replica.voter_nodes();
        let alive = voters.iter().filter(|node| self.node.is_alive(**node));
        !voters.is_empty() && alive.count() <= voters.len() / 2
    }

    fn dead_nodes(&self) -> Option<String> {
        let state = self.node.controller();
        let dead: Vec<String> = state
            .nodes
            .keys()
            .filter(|node| !self.node.reaches(**node))
            .map(ToString::to_string)
            .collect();
        let absent = || format!("no heartbeat from node {}", dead.join(", "));
        (!dead.is_empty()).then(|| self.with_cause(absent(), ""))
    }

    /// Adds what formation knows about absent nodes, or else `otherwise`.
    fn with_cause(&self, absent: String, otherwise: &str) -> String {
        match self.node.cluster.waiting_for() {
            cause if cause.is_empty() => absent + otherwise,
            cause => format!("{absent}; {cause}"),
        }
    }

    /// Whether a write through this node would work now, else why not.
    pub fn readiness(&self) -> Result<(), String> {
        if self.node.is_stopping() {
            return Err("the node is shutting down".into());
        }
        if self.tls.get().is_some_and(NodeTls::has_expired) {
            return Err(expired_certificate(self.node.node_id()));
        }
        if let Some(why) = self.control.outdated_peer() {
            return Err(why);
        }
        self.node
            .check_formed()
            .map_err(|failure| failure.message)?;
        let controller = self
            .node
            .replica(CONTROLLER)
            .ok_or("the controller's replica isn't open yet")?;
        self.disks.check_controller_writes()?;
        let nodes = self.node.cluster.controller_nodes();
        let alive = nodes
            .iter()
            .filter(|node| self.node.reaches(**node))
            .count();
        if alive <= nodes.len() / 2 {
            let all = nodes.len();
            let absent = format!("no majority: {alive} of {all} nodes are reachable");
            let down = nodes.iter().filter(|node| !self.node.reaches(**node));
            let down = Vec::from_iter(down.map(ToString::to_string)).join(", ");
            let remedy = format!(
                ", so the quorum is lost: start or reconnect node {down}; only if they are gone for good, see `imprint cluster recover`"
            );
            return Err(self.with_cause(absent, &remedy));
        }
        match controller.leader() {
            None => return Err("the controller has no leader".into()),
            Some(leader) if !self.node.reaches(leader) => {
                return Err(format!(
                    "the controller's leader, node {leader}, is unreachable"
                ));
            }
            Some(leader) if self.node.peers.cannot_dial_us(leader) => {
                return Err(format!(
                    "the controller's leader, node {leader}, cannot connect to this node: check the advertised peer address"
                ));
            }
            Some(_) => {}
        }
        let state = self.node.controller();
        if !state.nodes.contains_key(&self.node.node_id()) {
            return Err("this node hasn't registered with the controller yet".into());
        }
        if !state.is_founded(self.founders) {
            let (known, all) = (state.nodes.len(), self.founders);
            return Err(match self.node.cluster.waiting_for() {
                cause if cause.is_empty() => format!("{known} of {all} nodes have registered"),
                cause => cause,
            });
        }
        if let Some(version) = self.control.pending_initial_version() {
            let active = state.versions.active();
            return Err(format!(
                "the new cluster is at logical version {active} of {version}: see `imprint cluster features`"
            ));
        }
        if let Some(why) = self.control.why_not_served() {
            return Err(why);
        }
        if self.node.awaits_settings() {
            return Err("this node hasn't exchanged its settings with the controller yet".into());
        }
        // This runs many times a second, so the search ends at the first partition that has a leader.
        let own = state.partitions().map(|(_, partition)| partition);
        let own = own.filter(|partition| partition.replica_on(self.node.node_id().0).is_some());
        if !self.has_opened.load(Ordering::Relaxed) {
            let (open, all) = (self.node.replicas.open_groups().len(), own.count());
            return Err(format!("only {open} of {all} replicas are open"));
        }
        // The local replicas may be cut off from their leaders, to which requests are relayed.
        if state.nodes.keys().any(|node| self.node.is_cut_from(*node)) {
            return Ok(());
        }
        // A partition that lost its quorum to other nodes' failures says nothing about this node.
        let replicas = own.filter_map(|one| self.node.replica(GroupId(one.partition_id)));
        let mut electable = replicas
            .filter(|replica| replica.leader().is_some() || !self.lost_quorum(replica.as_ref()))
            .peekable();
        if electable.peek().is_some() && electable.all(|replica| replica.leader().is_none()) {
            return Err("no partition of this node has a leader".into());
        }
        Ok(())
    }
}
