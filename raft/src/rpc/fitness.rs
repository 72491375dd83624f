//! Whether a node is fit to lead. A node that answers pings can still be unable to serve, and every such case is decided here.
//!
//! A node reports what only it can know in its answers to pings. A node of an older release reports nothing, and counts as fit.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use imprint_proto::ids::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::PeerTable;
use super::liveness::{Board, PingMessage};
use super::routes::Routes;
use crate::planted::Bug;

/// Why a node is not fit to lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sickness {
    /// It answers nothing.
    Down,
    /// It accepts connections, but large messages to or from it are lost.
    LosesLargeMessages,
    /// It answers, but cannot reach this node.
    CannotDial,
    /// It reports a slow disk.
    SlowDisk,
    /// It cannot reach a node that others reach. Of two such nodes, only the one with the higher id counts as sick.
    PartlyCut,
}

impl Sickness {
    /// For metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::LosesLargeMessages => "loses_large_messages",
            Self::CannotDial => "cannot_dial",
            Self::SlowDisk => "slow_disk",
            Self::PartlyCut => "partly_cut",
        }
    }
}

/// Follows the node's name in a sentence.
impl fmt::Display for Sickness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Down => "is down",
            Self::LosesLargeMessages => "answers small messages but not large ones (check the MTU)",
            Self::CannotDial => "accepts connections but makes none (check the firewall)",
            Self::SlowDisk => "has a slow disk",
            Self::PartlyCut => "cannot reach a node that others reach (check the firewall)",
        })
    }
}

/// What the peers have reported, and what this node reports.
#[derive(Debug)]
pub(crate) struct Reports {
    own: NodeId,
    liveness_timeout: Duration,
    has_slow_disk: AtomicBool,
    partly_cut: Mutex<Streak>,
    pub(super) routes: Routes,
    /// One for each node in the peer table. That of a dead node is empty.
    of_peers: Mutex<BTreeMap<NodeId, Report>>,
}

#[derive(Debug, Default)]
struct Report {
    sickness: Option<Sickness>,
    cannot_reach_us: Streak,
    reaches_majority: bool,
    vouches_for: Vec<u64>,
}

/// A condition that counts only once observations have confirmed it for a while. Time without observations proves nothing.
#[derive(Debug, Default, Clone, Copy)]
struct Streak {
    since: Option<Instant>,
    counts: bool,
}

impl Streak {
    fn observe(&mut self, holds: bool, needed: Duration) {
        self.since = holds.then(|| self.since.unwrap_or_else(Instant::now));
        self.counts = self.since.is_some_and(|since| since.elapsed() >= needed);
    }
}

fn reported(has_slow_disk: bool, is_partly_cut: bool) -> Option<Sickness> {
    let slow = has_slow_disk.then_some(Sickness::SlowDisk);
    slow.or(is_partly_cut.then_some(Sickness::PartlyCut))
}

impl Reports {
    pub(super) fn new(own: NodeId, liveness_timeout: Duration) -> Self {
        Self {
            own,
            liveness_timeout,
            has_slow_disk: AtomicBool::new(false),
            partly_cut: Mutex::default(),
            routes: Routes::new(own, liveness_timeout),
            of_peers: Mutex::default(),
        }
    }

    /// Adds this node's report to an answer.
    pub(super) fn write(&self, to: NodeId, answer: &mut PingMessage, board: &Board) {
        let alive = board.alive();
        self.routes.write(answer, &alive);
        answer.has_slow_disk = self.has_slow_disk.load(Relaxed);
        answer.is_partly_cut = self.partly_cut.lock().counts;
        answer.cannot_reach_you = !alive.contains(&to);
        let reports = self.of_peers.lock();
        answer.reaches_majority = (alive.len() + 1) * 2 > reports.len() + 1;
        let is_connected = |node: &&NodeId| reports.get(node).is_some_and(|r| r.reaches_majority);
        answer.vouches_for = Vec::from_iter(alive.iter().filter(is_connected).map(|node| node.0));
    }

    /// Notes a peer's report. True if it is the first to say that the peer is partly cut, or has a new route.
    pub(super) fn read(&self, from: NodeId, answer: &PingMessage, board: &Board) -> bool {
        let mut reports = self.of_peers.lock();
        let Some(report) = reports.get_mut(&from) else {
            return false;
        };
        let sickness = reported(answer.has_slow_disk, answer.is_partly_cut);
        let is_news = std::mem::replace(&mut report.sickness, sickness) != sickness;
        let cannot_reach_us = &mut report.cannot_reach_us;
        cannot_reach_us.observe(answer.cannot_reach_you, self.liveness_timeout / 2);
        report.reaches_majority = answer.reaches_majority;
        report.vouches_for.clone_from(&answer.vouches_for);
        drop(reports);
        self.review_cuts(board);
        self.routes.read(from, answer, &board.alive())
            || is_news && sickness == Some(Sickness::PartlyCut)
    }

    fn review_cuts(&self, board: &Board) {
        let (alive, reports) = (board.alive(), self.of_peers.lock());
        let is_out_of_reach = |node: &NodeId| {
            let report = reports.get(node);
            report.is_some_and(|report| !alive.contains(node) || report.cannot_reach_us.counts)
        };
        let mut vouched = reports.values().flat_map(|report| &report.vouches_for);
        let is_cut = vouched.any(|node| *node < self.own.0 && is_out_of_reach(&NodeId(*node)));
        drop(reports);
        // Nodes notice a death up to one liveness timeout apart.
        let needed = self.liveness_timeout * 5 / 4;
        self.partly_cut.lock().observe(is_cut, needed);
    }

    pub(super) fn add(&self, node: NodeId, board: &Board) {
        self.of_peers.lock().insert(node, Report::default());
        self.clear(node, board);
    }

    /// For a peer that is dead. It may have been removed meanwhile.
    pub(super) fn clear(&self, node: NodeId, board: &Board) {
        match self.of_peers.lock().get_mut(&node) {
            Some(report) => *report = Report::default(),
            None => return,
        }
        self.routes.clear(node, &board.alive());
        self.review_cuts(board);
    }

    pub(super) fn remove(&self, node: NodeId, board: &Board) {
        self.routes.remove(node, &board.alive());
        self.of_peers.lock().remove(&node);
    }
}

impl PeerTable {
    /// Why a peer, or this node, is not fit to lead. `None` if it is fit.
    pub fn sickness(&self, node: NodeId) -> Option<Sickness> {
        let reports = &self.reports;
        if node == reports.own {
            return reported(
                reports.has_slow_disk.load(Relaxed),
                reports.partly_cut.lock().counts,
            );
        }
        if !self.is_alive(node) {
            return Some(match self.board.loses_large_messages(node) {
                true => Sickness::LosesLargeMessages,
                false => Sickness::Down,
            });
        }
        let report = |report: &Report| (report.sickness, report.cannot_reach_us.counts);
        let (sickness, says_so) = reports.of_peers.lock().get(&node).map(report)?;
        // A node of an older release does not say so, but its calls stay away.
        let cannot_dial =
            says_so || self.board.only_answers_for(node) > reports.liveness_timeout * 2;
        match cannot_dial && !Bug::SleepHidesFailedDials.is_planted() {
            true => Some(Sickness::CannotDial),
            false => sickness,
        }
    }

    /// Whether a majority of the nodes works without this one: it is sick while they are fit, or they cannot connect to it.
    pub fn is_sidelined(&self) -> bool {
        let peers = self.nodes();
        let are_majority = |wanted| {
            let found = peers.iter().filter(|node| self.sickness(**node) == wanted);
            found.count() * 2 > peers.len() + 1
        };
        match self.sickness(self.reports.own) {
            // Calls are relayed around the cut, unless a peer is of an older release.
            Some(Sickness::PartlyCut) => {
                let is_old = |node| self.has_link(node, self.reports.own).is_none();
                self.alive().into_iter().any(is_old) || are_majority(Some(Sickness::CannotDial))
            }
            Some(_) if are_majority(None) => true,
            _ => are_majority(Some(Sickness::CannotDial)),
        }
    }

    /// Whether this node is sick, is at either end of a cut link, or has just come back from being cut off. Peers that restart
    /// do not count.
    pub fn is_unsteady(&self) -> bool {
        let (reports, peers) = (&self.reports, self.nodes());
        let returns = peers
            .iter()
            .filter_map(|node| self.board.returned_at(*node));
        let recent = returns.filter(|at| at.elapsed() < reports.liveness_timeout * 4);
        recent.count() * 2 > peers.len()
            || reports.routes.is_cut_for(reports.liveness_timeout)
            || self.sickness(reports.own).is_some()
            || self.is_sidelined()
    }

    /// Says whether this node's disk is slow.
    pub fn set_slow_disk(&self, is_slow: bool) {
        self.reports.has_slow_disk.store(is_slow, Relaxed);
    }
}
