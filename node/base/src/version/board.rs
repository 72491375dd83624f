//! The logical versions that this node and its peers can run.

use super::{FIRST, SERVED_FROM};
use imprint_proto::ids::NodeId;
use imprint_raft::datadir::version_mark::Mark;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::Notify;

/// What a node says of itself with each ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeVersions {
    pub earliest: u32,
    /// The newest version that it runs: its binary's, or less if it is configured so.
    pub latest: u32,
    /// The version that its disk is marked with.
    pub noted: u32,
}

impl Default for NodeVersions {
    /// A node that says nothing of versions.
    fn default() -> Self {
        Self {
            earliest: FIRST,
            latest: FIRST,
            noted: FIRST,
        }
    }
}

/// What this node and the others can run, and what is active as far as this node knows. Bounded by the nodes that this one
/// exchanges pings with.
#[derive(Debug)]
pub struct VersionBoard {
    own: Mutex<NodeVersions>,
    active: AtomicU32,
    /// What this node, as the controller's leader, wants noted; [`FIRST`] is nothing.
    wanted: AtomicU32,
    peers: Mutex<BTreeMap<NodeId, (NodeVersions, u32)>>,
    /// Nodes whose volumes an operator wants replaced, as far as this process was asked.
    given_up: Mutex<BTreeSet<NodeId>>,
    /// The last peer that was refused by [`VersionBoard::check_served`], and why.
    outdated: Mutex<Option<(NodeId, String)>>,
    /// One write of the mark at a time.
    pub(crate) noting: tokio::sync::Mutex<()>,
    /// This node has noted a version, or another reports a change.
    pub news: Notify,
}

impl VersionBoard {
    /// A board of a node with that mark on its disk, which runs versions up to `latest`.
    pub fn new(mark: Mark, latest: u32) -> Self {
        Self {
            own: Mutex::new(NodeVersions {
                earliest: FIRST,
                latest,
                noted: mark.noted,
            }),
            active: AtomicU32::new(mark.active),
            wanted: AtomicU32::new(FIRST),
            peers: Mutex::default(),
            given_up: Mutex::default(),
            outdated: Mutex::default(),
            noting: tokio::sync::Mutex::const_new(()),
            news: Notify::new(),
        }
    }

    pub fn own(&self) -> NodeVersions {
        *self.own.lock()
    }

    /// The active version, as this node has noted it.
    pub fn active(&self) -> u32 {
        self.active.load(Ordering::Acquire)
    }

    pub fn noted(&self, mark: Mark) {
        self.own.lock().noted = mark.noted;
        self.active.store(mark.active, Ordering::Release);
        self.news.notify_one();
    }

    /// What this node wants the others to note, as the controller's leader.
    pub fn wanted(&self) -> u32 {
        self.wanted.load(Ordering::Acquire)
    }

    pub fn want(&self, version: u32) {
        self.wanted.store(version, Ordering::Release);
    }

    /// What another node says of itself, and what it wants noted if it leads the controller.
    pub fn heard(&self, node: NodeId, versions: NodeVersions, wanted: u32) {
        self.given_up.lock().remove(&node);
        self.outdated.lock().take_if(|(old, _)| *old == node);
        let said = (versions, wanted);
        if self.peers.lock().insert(node, said) != Some(said) {
            self.news.notify_one();
        }
    }

    /// Nothing waits for that node until it is heard again. Only for registered nodes, so it is bounded by them.
    pub fn give_up(&self, node: NodeId) {
        if self.given_up.lock().insert(node) {
            self.news.notify_one();
        }
    }

    pub fn is_given_up(&self, node: NodeId) -> bool {
        self.given_up.lock().contains(&node)
    }

    /// What a node wanted noted when it last said so.
    pub fn wanted_by(&self, own_id: NodeId, node: NodeId) -> u32 {
        match node == own_id {
            true => self.wanted(),
            false => self
                .peers
                .lock()
                .get(&node)
                .map_or(FIRST, |(_, wanted)| *wanted),
        }
    }

    /// What is known of a node, where `own_id` is this one.
    pub fn of(&self, own_id: NodeId, node: NodeId) -> Option<NodeVersions> {
        match node == own_id {
            true => Some(self.own()),
            false => self.peers.lock().get(&node).map(|(versions, _)| *versions),
        }
    }

    /// Refuses a peer that would keep the cluster below [`SERVED_FROM`].
    pub fn check_served(&self, node: NodeId, latest: u32) -> Result<(), String> {
        if latest >= SERVED_FROM {
            return Ok(());
        }
        let reason = format!(
            "node {node} runs at most logical version {latest}, and this release serves from {SERVED_FROM}: stop all nodes and start \
             them with this release, or put the old binary back and upgrade to 0.1.8 first"
        );
        *self.outdated.lock() = Some((node, reason.clone()));
        Err(reason)
    }

    /// Why a peer was refused as too old, until it is heard.
    pub fn outdated_peer(&self) -> Option<String> {
        self.outdated.lock().clone().map(|(_, reason)| reason)
    }

    /// Why a peer whose binary runs these versions can't be in the cluster now.
    pub fn check_range(&self, node: NodeId, earliest: u32, latest: u32) -> Result<(), String> {
        let active = self.active();
        if (earliest..=latest).contains(&active) {
            return Ok(());
        }
        Err(format!(
            "the cluster runs logical version {active}, node {node} runs {earliest} to {latest}: start it with a binary that \
             runs {active}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::LATEST;

    #[test]
    fn a_node_that_has_returned_is_waited_for_again() {
        let (board, node) = (VersionBoard::new(Mark::default(), LATEST), NodeId(2));
        board.give_up(node);
        board.heard(NodeId(3), NodeVersions::default(), FIRST);
        assert!(board.is_given_up(node));
        board.heard(node, NodeVersions::default(), FIRST);
        assert!(!board.is_given_up(node));
    }

    #[test]
    fn a_peer_has_to_run_the_active_version() {
        let mark = Mark {
            active: 8,
            noted: 8,
        };
        let board = VersionBoard::new(mark, LATEST);
        assert_eq!(board.check_range(NodeId(2), 1, 8), Ok(()));
        assert_eq!(board.check_range(NodeId(2), 8, 20), Ok(()));
        for (earliest, latest) in [(1, 7), (9, 10)] {
            let reason = board.check_range(NodeId(2), earliest, latest).unwrap_err();
            assert!(
                reason.contains("version 8") && reason.contains("node 2"),
                "{reason}"
            );
        }
    }

    #[test]
    fn a_peer_that_stops_below_the_served_versions_is_refused_and_named_until_it_is_upgraded() {
        let (board, node) = (VersionBoard::new(Mark::default(), LATEST), NodeId(2));
        assert_eq!(board.check_served(node, SERVED_FROM), Ok(()));
        let reason = board.check_served(node, SERVED_FROM - 1).unwrap_err();
        assert!(
            reason.contains("node 2 runs at most logical version 6"),
            "{reason}"
        );
        assert_eq!(board.outdated_peer(), Some(reason));
        board.heard(node, NodeVersions::default(), FIRST);
        assert_eq!(board.outdated_peer(), None);
    }
}
