//! Free disk space on this node and its peers, and its effect on writes.
//!
//! | level | below | as a leader | as a follower |
//! |---|---|---|---|
//! | enough | | accepts writes | appends |
//! | low | the soft floor | transfers leadership, and refuses writes until then | appends, unless it is a learner |
//! | full | the hard floor, or a write ran out of space, inodes or quota | the same | refuses data; reads, trims and consumer groups continue |
//!
//! Any leader refuses writes unless a majority of the replicas has enough space. A level is left only 10% above its
//! floor, to avoid flapping. Nodes report their level in pings. The controller's Raft group is exempt: it is small, and
//! deleting topics frees space.
//!
//! The decisions here are pure functions; `tasks::disk_monitor` measures the disk and acts on them.

pub mod shortage;

use crate::cluster_time::{ClusterClock, Reading};
use crate::config::{StorageConfig, format_size};
use crate::failure::{Failure, Reason};
use crate::version::{NodeVersions, VersionBoard};
use bytes::Bytes;
use imprint_proto::{envelope, ids::NodeId};
use imprint_raft::{
    disk::{LEFT_BYTES, Space, SpaceLevel},
    rpc::PingHook,
};
use parking_lot::Mutex;
use shortage::Shortage;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Largest default reserve; on small disks it is a hundredth.
const RESERVE_MAX: u64 = 256 * MIB;

/// From where on a disk is short, bytes that are free, and what is kept in reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Floors {
    pub soft_bytes: u64,
    pub hard_bytes: u64,
    pub reserve_bytes: u64,
}

/// Why the floors can't be used on this disk.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key} is {}, but the disk's size is {}", format_size(*.value), format_size(*.total))]
pub struct FloorsError {
    pub key: &'static str,
    pub value: u64,
    pub total: u64,
}

impl Floors {
    /// What the operator wrote, else what suits a disk of this size: 5 % and 2 %, within bounds that make sense on a laptop
    /// and on a large array.
    ///
    /// # Errors
    /// A value is not below the size of the disk.
    pub fn resolve(config: &StorageConfig, total: u64) -> Result<Self, FloorsError> {
        let soft = (total / 20).clamp(64 * MIB, 2 * GIB).min(total / 4);
        let hard = (total / 50).clamp(32 * MIB, GIB).min(total / 8);
        let (soft_bytes, hard_bytes) = match (config.disk_soft_floor, config.disk_hard_floor) {
            (Some(soft), Some(hard)) => (soft, hard),
            (Some(soft), None) => (soft, hard.min(soft / 2)),
            (None, Some(hard)) => (soft.max(hard.saturating_mul(2)).min(total), hard),
            (None, None) => (soft, hard),
        };
        let floors = Self {
            soft_bytes,
            hard_bytes,
            reserve_bytes: config.disk_reserve.unwrap_or(RESERVE_MAX.min(total / 100)),
        };
        let checks = [
            ("storage.disk_soft_floor", config.disk_soft_floor),
            ("storage.disk_hard_floor", config.disk_hard_floor),
            ("storage.disk_reserve", config.disk_reserve),
        ];
        for (key, value) in checks {
            if let Some(value) = value.filter(|value| *value >= total) {
                return Err(FloorsError { key, value, total });
            }
        }
        Ok(floors)
    }

    /// The level after `free_bytes` were found at level `now`.
    pub fn next_level(&self, now: SpaceLevel, free_bytes: u64) -> SpaceLevel {
        let below = |floor: u64, level| {
            let stays = now >= level && free_bytes < left_above(floor);
            free_bytes < floor || stays
        };
        if below(self.hard_bytes, SpaceLevel::Full) {
            SpaceLevel::Full
        } else if below(self.soft_bytes, SpaceLevel::Low) {
            SpaceLevel::Low
        } else {
            SpaceLevel::Enough
        }
    }

    /// Below this, consumer groups stop too. It is above the point at which their writes would block.
    pub fn last_bytes(&self) -> u64 {
        (self.hard_bytes / 4).max(LEFT_BYTES + MIB)
    }

    /// How much data may be written before the next measurement: half of the way to the next floor. A fast writer would
    /// otherwise pass them all between two measurements.
    pub fn measure_after(&self, free_bytes: u64) -> u64 {
        let floors = [self.soft_bytes, self.hard_bytes, self.last_bytes()];
        let above = floors
            .iter()
            .filter_map(|floor| free_bytes.checked_sub(*floor));
        (above.min().unwrap_or(0) / 2).max(MIB / 2)
    }

    /// Whether the reserve can be made without making the disk short.
    pub fn has_room_for_reserve(&self, free_bytes: u64) -> bool {
        let needed = left_above(self.soft_bytes).saturating_add(self.reserve_bytes);
        self.reserve_bytes > 0 && free_bytes >= needed
    }
}

/// A level is left at this many free bytes.
fn left_above(floor: u64) -> u64 {
    floor.saturating_add(floor / 10)
}

/// What a leader does with a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Take,
    /// Only a minority is short, this node with it: another one should lead.
    HandOver,
    /// The replicas with room are no majority.
    Refuse,
}

/// Decides for a group that this node leads: its own level and those of all its replicas, its own among them.
pub fn judge(own: SpaceLevel, replicas: &[SpaceLevel]) -> Verdict {
    let with_room = replicas
        .iter()
        .filter(|l| **l == SpaceLevel::Enough)
        .count();
    if with_room * 2 <= replicas.len() {
        Verdict::Refuse
    } else if own == SpaceLevel::Enough {
        Verdict::Take
    } else {
        Verdict::HandOver
    }
}

/// One node's disk as it says itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NodeRoom {
    pub level: SpaceLevel,
    pub free_bytes: u64,
    pub total_bytes: u64,
    pub soft_bytes: u64,
    /// A sync there takes longer than it should.
    pub slow: bool,
}

impl NodeRoom {
    /// The bytes that can be written before the disk is low; `None` if the node has reported nothing.
    pub fn spare_bytes(&self) -> Option<u64> {
        (self.total_bytes > 0).then(|| self.free_bytes.saturating_sub(self.soft_bytes))
    }
}

envelope! {
    /// What a node says of its disk, and of the logical versions that it runs, with each ping.
    #[derive(Debug, Clone, PartialEq)]
    pub struct RoomNote: version 4, compat 0 {
        level: u8,
        free_bytes: u64,
        total_bytes: u64,
        soft_bytes: u64,
        slow: bool,
        /// An old node says nothing of versions and runs the first one alone. An old reader never moves the version.
        #[since(1)]
        earliest_version: u32 = crate::version::FIRST,
        /// The newest logical version that the node supports. Defaults like `earliest_version`.
        #[since(1)]
        latest_version: u32 = crate::version::FIRST,
        /// The version that its disk is marked with.
        #[since(1)]
        noted_version: u32 = crate::version::FIRST,
        /// The version that the controller's leader wants noted; the first: none.
        #[since(1)]
        wanted_version: u32 = crate::version::FIRST,
        /// The sender's wall clock. An old node sends none and has no vote on the time; an old reader uses its own clock.
        #[since(2)]
        clock_us: Option<u64> = None,
        /// The median of the clocks that the sender knows. `None`: it knows too few, or is an old node.
        #[since(2)]
        median_clock_us: Option<u64> = None,
        /// Why the disk is full although bytes are free. 0: it is not, or the sender is an old node.
        #[since(3)]
        shortage: u8 = 0,
        /// How far the time by which the sender expires data has come, or 0. `None`: an old node, whose median counts instead.
        #[since(4)]
        expiry_clock_us: Option<u64> = None,
    }
}

/// What is known of every node's disk. Bounded by the nodes that this one exchanges pings with.
#[derive(Debug, Default)]
pub struct RoomBoard {
    /// Told in the same note.
    versions: Option<Arc<VersionBoard>>,
    clock: Option<Arc<ClusterClock>>,
    own: Mutex<NodeRoom>,
    hard_bytes: Mutex<u64>,
    waiting: AtomicU64,
    controller_waits: AtomicBool,
    peers: Mutex<BTreeMap<NodeId, NodeRoom>>,
    own_shortage: Mutex<Option<Shortage>>,
    peer_shortages: Mutex<BTreeMap<NodeId, Option<Shortage>>>,
}

impl RoomBoard {
    /// A board that tells and hears of versions too.
    pub fn new(versions: Arc<VersionBoard>) -> Self {
        Self {
            versions: Some(versions),
            ..Self::default()
        }
    }

    /// Has the pings carry clock readings too.
    pub fn with_clock(mut self, clock: Arc<ClusterClock>) -> Self {
        self.clock = Some(clock);
        self
    }

    pub fn clock(&self) -> Option<&Arc<ClusterClock>> {
        self.clock.as_ref()
    }

    /// This node's disk.
    pub fn own(&self) -> NodeRoom {
        *self.own.lock()
    }

    /// This node's hard floor, bytes.
    pub fn hard_bytes(&self) -> u64 {
        *self.hard_bytes.lock()
    }

    /// How many logs and files wait for room, as of the last look.
    pub fn waiting(&self) -> u64 {
        self.waiting.load(Ordering::Relaxed)
    }

    pub fn set_waiting(&self, waiting: usize) {
        self.waiting.store(waiting as u64, Ordering::Relaxed);
    }

    /// Whether a write to this node's replica of the controller waited for space at the last look.
    pub fn controller_waits(&self) -> bool {
        self.controller_waits.load(Ordering::Relaxed)
    }

    pub fn set_controller_waits(&self, waits: bool) {
        self.controller_waits.store(waits, Ordering::Relaxed);
    }

    /// The other nodes that have less than enough space.
    pub fn short_peers(&self) -> BTreeSet<NodeId> {
        let peers = self.peers.lock();
        let short = peers
            .iter()
            .filter(|(_, room)| room.level != SpaceLevel::Enough);
        short.map(|(node, _)| *node).collect()
    }

    /// Adds the full disks among `nodes` to a failure that they may have caused.
    pub fn explain(&self, own: NodeId, nodes: &[NodeId], mut failure: Failure) -> Failure {
        if matches!(
            failure.reason,
            Reason::OutcomeUnknown
                | Reason::OutcomeUnknownDeadline
                | Reason::NoLeader
                | Reason::NotConfirmed
        ) {
            for node in nodes {
                let room = self.of(own, *node);
                let disk = format!("; the disk of node {node} is full");
                // The node that a call was forwarded to may have named it.
                if room.level == SpaceLevel::Full && !failure.message.contains(&disk) {
                    failure.message += &format!("{disk}, {}", self.space_text(own, *node));
                }
            }
        }
        failure
    }

    /// Why the disk of `node` is full although bytes are free, where `own_id` is this node.
    pub fn shortage(&self, own_id: NodeId, node: NodeId) -> Option<Shortage> {
        match node == own_id {
            true => *self.own_shortage.lock(),
            false => *self.peer_shortages.lock().get(&node)?,
        }
    }

    pub fn set_shortage(&self, shortage: Option<Shortage>) {
        *self.own_shortage.lock() = shortage;
    }

    /// A disk's shortage, or else its free bytes.
    pub fn space_text(&self, own_id: NodeId, node: NodeId) -> String {
        match self.shortage(own_id, node) {
            Some(shortage) => shortage.cause().to_owned(),
            None => format!("{} bytes are free", self.of(own_id, node).free_bytes),
        }
    }

    /// As [`RoomBoard::space_text`] for a disk that is short, with what it takes to end that.
    pub fn shortfall_text(&self, own_id: NodeId, node: NodeId) -> String {
        let (space, room) = (self.space_text(own_id, node), self.of(own_id, node));
        if self.shortage(own_id, node).is_some() {
            return space;
        }
        let missing = left_above(room.soft_bytes).saturating_sub(room.free_bytes);
        format!(
            "{space}, and it needs {} MiB more to be 10% above storage.disk_soft_floor ({} bytes)",
            missing.div_ceil(MIB),
            room.soft_bytes
        )
    }

    /// What another node said last.
    pub fn peer(&self, node: NodeId) -> Option<NodeRoom> {
        self.peers.lock().get(&node).copied()
    }

    /// Notes what was found on this node's disk.
    pub fn found(&self, level: SpaceLevel, space: Space, floors: &Floors) {
        *self.hard_bytes.lock() = floors.hard_bytes;
        let mut own = self.own.lock();
        own.level = level;
        own.free_bytes = space.free_bytes;
        own.total_bytes = space.total_bytes;
        own.soft_bytes = floors.soft_bytes;
    }

    /// For tests of request handling.
    pub fn set_own(&self, room: NodeRoom) {
        *self.own.lock() = room;
    }

    pub fn set_level(&self, level: SpaceLevel) {
        self.own.lock().level = level;
    }

    pub fn set_slow(&self, slow: bool) {
        self.own.lock().slow = slow;
    }

    /// Notes what another node says.
    pub fn heard(&self, node: NodeId, room: NodeRoom) {
        self.peers.lock().insert(node, room);
    }

    /// The disk of `node`, where `own_id` is this one. One that has said nothing counts as having room.
    pub fn of(&self, own_id: NodeId, node: NodeId) -> NodeRoom {
        if node == own_id {
            self.own()
        } else {
            self.peer(node).unwrap_or_default()
        }
    }

    fn note(&self) -> Bytes {
        let own = self.own();
        let versions = self
            .versions
            .as_ref()
            .map(|board| board.own())
            .unwrap_or_default();
        let time = self
            .clock()
            .map(|clock| clock.reading())
            .unwrap_or_default();
        let shortage = *self.own_shortage.lock();
        envelope::encode(&RoomNote {
            shortage: shortage.map_or(0, |shortage| shortage as u8),
            clock_us: time.local_us,
            median_clock_us: time.median_us,
            expiry_clock_us: time.expiry_us,
            level: own.level as u8,
            free_bytes: own.free_bytes,
            total_bytes: own.total_bytes,
            soft_bytes: own.soft_bytes,
            slow: own.slow,
            earliest_version: versions.earliest,
            latest_version: versions.latest,
            noted_version: versions.noted,
            wanted_version: self
                .versions
                .as_ref()
                .map_or(crate::version::FIRST, |board| board.wanted()),
        })
    }

    fn take(&self, from: NodeId, received: Bytes) {
        // A node that is just starting answers pings before it has anything to say.
        if received.is_empty() {
            return;
        }
        // A node of a version that says nothing, or something else, counts as having room.
        let Ok(note) = envelope::decode::<RoomNote>(received) else {
            return;
        };
        if let Some(clock) = &self.clock {
            let reading = Reading {
                local_us: note.clock_us,
                median_us: note.median_clock_us,
                expiry_us: note.expiry_clock_us,
            };
            clock.record(from, reading);
        }
        if let Some(board) = &self.versions {
            let (versions, wanted) = versions_in(&note);
            board.heard(from, versions, wanted);
        }
        let room = NodeRoom {
            level: SpaceLevel::from_number(note.level),
            free_bytes: note.free_bytes,
            total_bytes: note.total_bytes,
            soft_bytes: note.soft_bytes,
            slow: note.slow,
        };
        let shortage = Shortage::from_number(note.shortage);
        self.peer_shortages.lock().insert(from, shortage);
        self.heard(from, room);
    }
}

fn versions_in(note: &RoomNote) -> (NodeVersions, u32) {
    let versions = NodeVersions {
        earliest: note.earliest_version,
        latest: note.latest_version,
        noted: note.noted_version,
    };
    (versions, note.wanted_version)
}

impl PingHook for RoomBoard {
    fn ping(&self, _to: NodeId) -> Bytes {
        self.note()
    }

    fn answer(&self, from: NodeId, received: Bytes) -> Bytes {
        self.take(from, received);
        self.note()
    }

    fn answered(&self, from: NodeId, received: Bytes) {
        self.take(from, received);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use SpaceLevel::{Enough, Full, Low};

    fn config(soft: Option<u64>, hard: Option<u64>, reserve: Option<u64>) -> StorageConfig {
        let mut config =
            crate::config::NodeConfig::loopback(NodeId(1), "/nowhere".into(), 1, 2, 3).storage;
        (config.disk_soft_floor, config.disk_hard_floor) = (soft, hard);
        config.disk_reserve = reserve;
        config
    }

    #[test]
    fn levels_are_left_above_their_floors_only() {
        let floors = Floors {
            soft_bytes: 1000,
            hard_bytes: 500,
            reserve_bytes: 0,
        };
        for (now, free, next) in [
            (Enough, 1000, Enough),
            (Enough, 999, Low),
            (Low, 1099, Low),
            (Low, 1100, Enough),
            (Enough, 499, Full),
            (Full, 549, Full),
            (Full, 550, Low),
            (Full, 1099, Low),
            (Full, 1100, Enough),
        ] {
            assert_eq!(floors.next_level(now, free), next, "{now:?} at {free}");
        }
    }

    #[test]
    fn a_writer_is_measured_before_it_is_far_below_a_floor() {
        let floors = Floors::resolve(&config(None, None, None), 130 * MIB).expect("defaults");
        for free in (0..=130).map(|mib| mib * MIB) {
            let after = free.saturating_sub(floors.measure_after(free));
            for floor in [floors.soft_bytes, floors.hard_bytes, floors.last_bytes()] {
                assert!(free < floor || after + MIB > floor, "{free} {floor}");
            }
        }
    }

    #[test]
    fn defaults_suit_the_size_of_the_disk() {
        let none = config(None, None, None);
        for (total, soft, hard, reserve) in [
            (64 * MIB, 16 * MIB, 8 * MIB, 64 * MIB / 100),
            (100 * GIB, 2 * GIB, GIB, RESERVE_MAX),
            (100_000 * GIB, 2 * GIB, GIB, RESERVE_MAX),
        ] {
            let floors = Floors::resolve(&none, total).expect("defaults");
            let found = (floors.soft_bytes, floors.hard_bytes, floors.reserve_bytes);
            assert_eq!(found, (soft, hard, reserve), "{total}");
        }
    }

    #[test]
    fn a_single_floor_moves_the_other_and_one_that_the_disk_cannot_have_is_refused() {
        let soft = Floors::resolve(&config(Some(MIB), None, Some(0)), GIB).expect("fits");
        assert!(soft.hard_bytes < soft.soft_bytes);
        let hard = Floors::resolve(&config(None, Some(200 * MIB), None), GIB).expect("fits");
        assert!(hard.hard_bytes < hard.soft_bytes);
        let refused = Floors::resolve(&config(Some(2 * GIB), None, None), GIB);
        let text = refused.expect_err("larger than the disk").to_string();
        assert!(text.contains("storage.disk_soft_floor") && text.contains("1GiB"));
    }

    #[test]
    fn a_group_goes_on_while_a_majority_has_room() {
        for (own, replicas, verdict) in [
            (Enough, vec![Enough, Enough, Enough], Verdict::Take),
            (Enough, vec![Enough, Full, Enough], Verdict::Take),
            (Low, vec![Low, Enough, Enough], Verdict::HandOver),
            (Enough, vec![Enough, Low, Full], Verdict::Refuse),
            (Low, vec![Low, Low, Low], Verdict::Refuse),
            (Low, vec![Low], Verdict::Refuse),
            (Full, vec![Full, Enough], Verdict::Refuse),
        ] {
            assert_eq!(judge(own, &replicas), verdict, "{own:?} {replicas:?}");
        }
    }

    #[test]
    fn nodes_tell_each_other_with_their_pings() {
        let (a, b) = (RoomBoard::default(), RoomBoard::default());
        let space = Space {
            free_bytes: 7,
            total_bytes: 100,
        };
        a.found(Full, space, &Floors::default());
        a.set_shortage(Some(Shortage::Quota));
        let answer = b.answer(NodeId(1), a.ping(NodeId(2)));
        assert_eq!(b.shortage(NodeId(2), NodeId(1)), Some(Shortage::Quota));
        a.answered(NodeId(2), answer);
        assert_eq!(b.peer(NodeId(1)), Some(a.own()));
        assert_eq!(a.peer(NodeId(2)), Some(b.own()));
        b.answer(
            NodeId(3),
            Bytes::from_static(b"something of a later version"),
        );
        assert_eq!(b.of(NodeId(2), NodeId(3)).level, Enough);
    }
}
