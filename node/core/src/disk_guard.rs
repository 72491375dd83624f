//! Checks that a write's replicas have enough disk space.

mod filling;

pub(super) use filling::Allowance;

use super::{CoreParts, local::LocalNode, routing::lookup::Found};
use imprint_node_base::failure::{Failure, Reason};
use imprint_node_state::{
    backend::Replica,
    disk_space::{RoomBoard, Verdict, judge, shortage::Shortage},
};
use imprint_proto::{ids::NodeId, v1};
use imprint_raft::disk::SpaceLevel;
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Somebody has to make room first: asking more often helps nobody.
const RETRY_AFTER: Duration = Duration::from_secs(1);

const REMEDY: &str =
    "enlarge the disk, or trim or delete topics: `imprint topic list` shows their sizes";

/// Refuses writes to replicas that are low on disk space.
pub(crate) struct DiskGuard {
    node: Arc<LocalNode>,
    room: Arc<RoomBoard>,
    /// The appends of restores and mirrors that the reports of free space may not show yet.
    filled: Mutex<Vec<(Instant, u64)>>,
}

impl DiskGuard {
    pub(super) fn new(parts: &CoreParts, node: &Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            room: Arc::clone(&parts.room),
            filled: Mutex::default(),
        })
    }

    /// What this node, as the leader of a group with replicas on `nodes`, does with a write.
    pub(crate) fn judge_room(&self, nodes: &[NodeId]) -> Verdict {
        let own = self.node.node_id();
        let board = &self.room;
        let mut levels: Vec<SpaceLevel> = nodes.iter().map(|n| board.of(own, *n).level).collect();
        if levels.contains(&SpaceLevel::Full) {
            // A node that is down cannot take the place of a full one in the quorum.
            for (level, node) in levels.iter_mut().zip(nodes) {
                if !self.node.is_alive(*node) {
                    *level = SpaceLevel::Full;
                }
            }
        }
        judge(board.own().level, &levels)
    }

    /// The nodes that are up, and below their soft floor.
    pub(crate) fn short_nodes(&self) -> BTreeSet<NodeId> {
        let (own, state) = (self.node.node_id(), self.node.controller());
        let is_short = |node: &NodeId| self.room.of(own, *node).level != SpaceLevel::Enough;
        let short = state.nodes.keys().copied().filter(is_short);
        short.filter(|node| self.node.is_alive(*node)).collect()
    }

    /// Those of them whose disks are why a partition's writes are refused.
    pub(crate) fn blocking_nodes(&self) -> BTreeSet<NodeId> {
        let (state, mut refused) = (self.node.controller(), BTreeSet::new());
        for (topic, partition) in state.partitions() {
            let nodes = Vec::from_iter(state.origin_nodes(partition).into_iter().map(NodeId));
            if !topic.is_internal()
                && self.judge_room(&nodes) == Verdict::Refuse
                && self.node.reaches_majority_of(&state, partition)
            {
                refused.extend(nodes);
            }
        }
        &self.short_nodes() & &refused
    }

    /// Refuses a write to a partition of whose replicas too few have room. Any node may say so: where disks are full to the last
    /// byte, there may be no leader who could.
    pub(super) fn check_room_of(&self, found: &Found) -> Result<(), Failure> {
        // Writes do not wait for the replicas that a move is adding.
        let state = self.node.controller();
        let partition = found.current(&state).unwrap_or(found.partition());
        let nodes = Vec::from_iter(state.origin_nodes(partition).into_iter().map(NodeId));
        match self.judge_room(&nodes) {
            Verdict::Refuse => Err(self.disk_low(Reason::DiskLow, &nodes)),
            Verdict::Take | Verdict::HandOver => Ok(()),
        }
    }

    /// Refuses a write for which there is no room.
    pub(super) fn check_room(&self, replica: &dyn Replica) -> Result<(), Failure> {
        let nodes = replica.voter_nodes();
        match self.judge_room(&nodes) {
            Verdict::Take => Ok(()),
            Verdict::HandOver => Err(self.disk_low(Reason::DiskLowHere, &[self.node.node_id()])),
            Verdict::Refuse => Err(self.disk_low(Reason::DiskLow, &nodes)),
        }
    }

    /// Whether a replica's disk has used half of the space that evictions keep free above the soft floor.
    pub(crate) fn is_tight(&self, replica: &dyn Replica) -> bool {
        self.is_tight_after(replica, 0)
    }

    fn is_tight_after(&self, replica: &dyn Replica, bytes: u64) -> bool {
        let nodes = replica.voter_nodes().into_iter();
        nodes.filter(|node| self.node.is_alive(*node)).any(|node| {
            let room = self.room.of(self.node.node_id(), node);
            room.spare_bytes()
                .is_some_and(|spare| spare < room.soft_bytes / 2 + bytes)
        })
    }

    /// Names the one of `nodes` that is shortest of room.
    fn disk_low(&self, reason: Reason, nodes: &[NodeId]) -> Failure {
        let own = self.node.node_id();
        let rooms = nodes.iter().map(|n| (*n, self.room.of(own, *n)));
        let short = rooms.filter(|(_, room)| room.level != SpaceLevel::Enough);
        let worst = short.max_by_key(|(_, room)| (room.level, u64::MAX - room.free_bytes));
        let (node, room) = worst.unwrap_or((own, self.room.own()));
        let (free, floor) = (room.free_bytes, room.soft_bytes);
        let (level, cause) = (room.level.name(), self.room.shortfall_text(own, node));
        let message = format!("the disk of node {node} is {level}: {cause}; {REMEDY}");
        let mut failure = Failure::new(reason, message)
            .with_fact("node", node)
            .with_fact("free-bytes", free)
            .with_fact("floor-bytes", floor);
        if reason == Reason::DiskLow {
            failure.retry_after = Some(RETRY_AFTER);
        }
        failure
    }

    /// Fails while this node's replica of the controller cannot write.
    pub(super) fn check_controller_writes(&self) -> Result<(), String> {
        if !self.room.controller_waits() {
            return Ok(());
        }
        let own = self.node.node_id();
        let space = self.room.space_text(own, own);
        Err(format!(
            "the disk is full, {space}: the controller's log is waiting for space; enlarge the disk, or delete other files on it"
        ))
    }

    /// Which disks are short or slow, as a sentence.
    pub(super) fn disk_trouble(&self) -> Option<String> {
        let own = self.node.node_id();
        let state = self.node.controller();
        let mut trouble: Vec<String> = state
            .nodes
            .keys()
            .filter_map(|node| {
                let room = self.room.of(own, *node);
                if room.level != SpaceLevel::Enough {
                    let (level, space) = (room.level.name(), self.room.shortfall_text(own, *node));
                    Some(format!("the disk of node {node} is {level}, {space}"))
                } else {
                    room.slow
                        .then(|| format!("the disk of node {node} is slow"))
                }
            })
            .collect();
        trouble.extend((!self.short_nodes().is_empty()).then(|| REMEDY.to_owned()));
        (!trouble.is_empty()).then(|| trouble.join("; "))
    }

    pub(super) fn disk_status(&self, node: NodeId) -> v1::DiskStatus {
        let room = self.room.of(self.node.node_id(), node);
        let shortage = self.room.shortage(self.node.node_id(), node);
        v1::DiskStatus {
            cause: shortage.map_or("", Shortage::cause).to_owned(),
            state: room.level.name().to_owned(),
            free_bytes: room.free_bytes,
            total_bytes: room.total_bytes,
            soft_floor_bytes: room.soft_bytes,
            slow: room.slow,
        }
    }
}
