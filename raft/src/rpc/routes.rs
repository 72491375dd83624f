//! Which links between nodes work, and the routes around those that are cut.
//!
//! Each answer to a ping lists the nodes that are alive for its sender, and the sender's own routes. This is path-vector routing: a
//! route names all its nodes, so none has a loop. A node of an older release lists nothing, and is never asked to relay.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use imprint_proto::ids::NodeId;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::PeerTable;
use super::liveness::PingMessage;

/// The most links in a route.
pub(super) const MAX_ROUTE_LINKS: u8 = 8;
/// Forwarded calls in flight through one peer. It reads 256 calls of a connection at a time, and replication needs some of those.
const MAX_RELAYED_CALLS: usize = 96;

#[derive(Debug)]
pub(super) struct Routes {
    own: NodeId,
    /// A route counts once it has been offered for this long, since nodes notice a death at different times.
    hold_down: Duration,
    /// Whether this node or a peer uses a route. Requests read this without the lock.
    knows_cut: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    peers: BTreeMap<NodeId, Neighbour>,
    /// By destination, which is not alive for this node.
    routes: BTreeMap<NodeId, Route>,
}

/// What a peer said last. Empty while it is dead.
#[derive(Debug)]
struct Neighbour {
    links: Option<Vec<u64>>,
    routes: Vec<Vec<u64>>,
    permits: Arc<Semaphore>,
}

#[derive(Debug)]
struct Route {
    /// From the next node to the destination.
    path: Vec<u64>,
    since: Instant,
    counts: bool,
}

impl State {
    fn shortest_path(&self, own: NodeId, to: NodeId) -> Option<Vec<u64>> {
        let offers = self.peers.iter().flat_map(|(via, peer)| {
            let links = peer.links.iter().flatten().map(std::slice::from_ref);
            let all = links.chain(peer.routes.iter().map(Vec::as_slice));
            all.map(move |rest| (via.0, rest))
        });
        let usable = offers.filter(|(_, rest)| {
            rest.last() == Some(&to.0)
                && !rest.contains(&own.0)
                && rest.len() < usize::from(MAX_ROUTE_LINKS)
        });
        let (via, rest) = usable.min_by_key(|(_, rest)| rest.len())?;
        Some([&[via], rest].concat())
    }

    fn in_use(&self) -> impl Iterator<Item = &Route> {
        self.routes.values().filter(|route| route.counts)
    }
}

impl Routes {
    pub(super) fn new(own: NodeId, liveness_timeout: Duration) -> Self {
        Self {
            own,
            hold_down: liveness_timeout / 2,
            knows_cut: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }

    /// Adds this node's links and routes to an answer.
    pub(super) fn write(&self, answer: &mut PingMessage, alive: &[NodeId]) {
        answer.links = Some(alive.iter().map(|node| node.0).collect());
        let state = self.state.lock();
        answer.routes = state.in_use().map(|route| route.path.clone()).collect();
    }

    /// Notes a peer's links and routes. True if it uses more routes than before.
    pub(super) fn read(&self, from: NodeId, answer: &PingMessage, alive: &[NodeId]) -> bool {
        let mut state = self.state.lock();
        let count = state.peers.len();
        let Some(peer) = state.peers.get_mut(&from) else {
            return false;
        };
        let before = peer.routes.len();
        peer.links.clone_from(&answer.links);
        peer.routes = answer.routes.iter().take(count).cloned().collect();
        let has_more = peer.routes.len() > before;
        self.review(&mut state, alive);
        has_more
    }

    /// For a peer that is new in the table, or dead.
    pub(super) fn clear(&self, node: NodeId, alive: &[NodeId]) {
        let silent = Neighbour {
            links: None,
            routes: Vec::new(),
            permits: Arc::new(Semaphore::new(MAX_RELAYED_CALLS)),
        };
        let mut state = self.state.lock();
        state.peers.insert(node, silent);
        self.review(&mut state, alive);
    }

    pub(super) fn remove(&self, node: NodeId, alive: &[NodeId]) {
        let mut state = self.state.lock();
        state.peers.remove(&node);
        self.review(&mut state, alive);
    }

    fn review(&self, state: &mut State, alive: &[NodeId]) {
        let dead = state.peers.keys().filter(|node| !alive.contains(node));
        let routes = dead.filter_map(|node| {
            let (path, old) = (
                state.shortest_path(self.own, *node)?,
                state.routes.get(node),
            );
            let since = old.map_or_else(Instant::now, |old| old.since);
            let counts = since.elapsed() >= self.hold_down;
            if counts && old.is_none_or(|old| !old.counts) {
                tracing::warn!(peer = %node, ?path, "the link to a peer is cut; relaying calls");
            }
            Some((
                *node,
                Route {
                    path,
                    since,
                    counts,
                },
            ))
        });
        state.routes = routes.collect();
        let knows_cut = state.in_use().next().is_some()
            || state.peers.values().any(|peer| !peer.routes.is_empty());
        self.knows_cut.store(knows_cut, Relaxed);
    }

    /// Whether one of this node's own links has been cut for this long.
    pub(super) fn is_cut_for(&self, time: Duration) -> bool {
        let state = self.state.lock();
        state.in_use().any(|route| route.since.elapsed() >= time)
    }

    pub(super) fn next_hop(&self, to: NodeId) -> Option<NodeId> {
        self.knows_cut.load(Relaxed).then_some(())?;
        let state = self.state.lock();
        let route = state.routes.get(&to).filter(|route| route.counts)?;
        route.path.first().copied().map(NodeId)
    }

    pub(super) fn permits(&self, via: NodeId) -> Option<Arc<Semaphore>> {
        Some(Arc::clone(&self.state.lock().peers.get(&via)?.permits))
    }
}

impl PeerTable {
    /// The peer that relays calls to `node`, if `node` is up and this node's link to it is cut.
    pub fn relay_to(&self, node: NodeId) -> Option<NodeId> {
        self.reports.routes.next_hop(node)
    }

    /// Whether this node or one of its peers relays calls around a cut link.
    pub fn knows_cut_link(&self) -> bool {
        self.reports.routes.knows_cut.load(Relaxed)
    }

    /// Whether `to` is alive for `from`. `None` unless `from` is this node, or a live peer that reports its links.
    pub fn has_link(&self, from: NodeId, to: NodeId) -> Option<bool> {
        let routes = &self.reports.routes;
        if from == to || from == routes.own {
            return Some(from == to || self.is_alive(to));
        }
        let state = routes.state.lock();
        Some(state.peers.get(&from)?.links.as_ref()?.contains(&to.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_route_counts_after_the_hold_down_and_never_leads_back() {
        let (routes, alive) = (Routes::new(NodeId(1), Duration::from_secs(1)), [NodeId(2)]);
        (2..=5).for_each(|node| routes.clear(NodeId(node), &alive));
        let answer = PingMessage {
            links: Some(vec![1, 3]),
            routes: vec![vec![3, 4], vec![1, 5]],
            ..PingMessage::default()
        };
        let hops = || [3, 4, 5].map(|node| routes.next_hop(NodeId(node)));
        routes.read(NodeId(2), &answer, &alive);
        assert_eq!(hops(), [None; 3]);
        tokio::time::advance(routes.hold_down).await;
        routes.read(NodeId(2), &answer, &alive);
        assert_eq!(hops(), [Some(NodeId(2)), Some(NodeId(2)), None]);
        routes.clear(NodeId(2), &[]);
        assert_eq!(hops(), [None; 3]);
    }
}
