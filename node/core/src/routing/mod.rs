//! Routing: from a topic and partition to a Raft group (`lookup`), and from there to its leader on any node (`leader`).
//! `query` asks a replica for its state; `position` resolves a client's position to an offset; `catch_up` makes this node's view of
//! the controller current; `unread` finds the next message that a consumer would get.

pub(super) mod catch_up;
pub(super) mod leader;
pub(super) mod lookup;
pub(super) mod position;
pub(super) mod query;
mod unread;

use super::{CoreParts, local::LocalNode};
use imprint_node_state::backend::Peers;
use imprint_proto::ids::{GroupId, NodeId};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{Arc, atomic::AtomicBool},
};
use tokio::sync::Semaphore;

/// Forwarded calls in flight to one node. The receiver reads 256 calls of a connection before it
/// stops to; the rest is for replication.
const FORWARDS_PER_NODE: usize = 128;

/// Long polls among them, over all nodes; further ones ask again and again without waiting there.
const REMOTE_WAITS: usize = 64;

const _: () = assert!(REMOTE_WAITS < FORWARDS_PER_NODE);

/// Finds partitions and their leaders, and forwards requests.
pub(crate) struct Router {
    node: Arc<LocalNode>,
    peers: Arc<dyn Peers>,
    pub(super) room: Arc<imprint_node_state::disk_space::RoomBoard>,
    /// The last known leaders of partitions without a local replica.
    hints: Mutex<HashMap<GroupId, NodeId>>,
    /// Bounds the requests in flight to each node: they share a connection with replication.
    forwards: Mutex<HashMap<NodeId, Arc<Semaphore>>>,
    /// Bounds the long polls that wait on another node.
    remote_waits: Semaphore,
    catch_ups: catch_up::CatchUps,
    unread: unread::Unread,
    /// Whether this node has caught up with the controller since it started.
    pub(super) knows_topics: AtomicBool,
}

impl Router {
    /// Lets a request wait on another node. While a link is cut few may, since all nodes share a relay's places with their writes.
    pub(super) fn remote_wait(&self) -> Option<tokio::sync::SemaphorePermit<'_>> {
        let places = if self.node.knows_cut_link() { 8 } else { 1 };
        self.remote_waits.try_acquire_many(places).ok()
    }

    pub(super) fn new(parts: &CoreParts, node: &Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            peers: Arc::clone(&parts.peers),
            room: Arc::clone(&parts.room),
            hints: Mutex::default(),
            forwards: Mutex::default(),
            remote_waits: Semaphore::new(REMOTE_WAITS),
            catch_ups: catch_up::CatchUps::default(),
            unread: unread::Unread::default(),
            knows_topics: AtomicBool::new(false),
        })
    }

    /// Drops a partition's leader hint.
    pub(super) fn forget(&self, group: GroupId) {
        self.hints.lock().remove(&group);
    }

    pub(super) fn retain_hints(&self, keep: impl Fn(GroupId) -> bool) {
        self.hints.lock().retain(|group, _| keep(*group));
    }
}
