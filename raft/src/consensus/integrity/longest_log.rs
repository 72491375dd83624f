//! Elections that need the votes of [suspect](super::suspect) replicas.
//!
//! Raft's vote protects the entries in the voter's own log, so it cannot protect those that a suspect replica has lost. But if any
//! voter still has a committed entry, the most up-to-date log of all has it. So a suspect replica without a leader asks **every**
//! voter where its log ends, and takes the highest answer as its *floor*. It votes only for a candidate whose log reaches the floor,
//! and campaigns only if its own does.
//!
//! A voter that is down, or whose replica is closed, may have the last copy. The replica waits for it until an operator waives it.
//! Floor and waiver are in memory, and end when the replica closes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imprint_proto::ids::NodeId;

use super::eligibility::IneligibleReason;
use crate::consensus::group::Group;
use crate::consensus::groups::Groups;
use crate::consensus::peer_query::ask_group_states;
use crate::disk::offloaded;
use crate::journal::LogPos;
use crate::planted::Bug;
use crate::quarantine::Quarantine;

/// Why a replica is suspect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    FailedWrite,
    /// The write-ahead log or the marker was damaged.
    UnknownEnd,
    /// Its log was reset, so it may know a former membership, and lack history files.
    Reset,
}

/// What a suspect replica knows of the other voters' logs.
#[derive(Debug, Default)]
pub(crate) struct Election {
    floor: Option<LogPos>,
    /// The voters for lack of whose answers alone there is no leader.
    awaited: BTreeSet<NodeId>,
    waived: BTreeSet<NodeId>,
}

/// A voter's answer.
#[derive(Debug, Clone, Copy)]
struct Log {
    end: LogPos,
    is_suspect: bool,
    leads: bool,
}

impl Groups {
    /// Where this node's log of `group` ends. `None` if the replica has one, but is not open.
    pub(crate) fn log_end(&self, group: u64) -> Option<LogPos> {
        if let Some(open) = self.get(group) {
            return Some(open.journal.last().unwrap_or_default());
        }
        // A replica saves a vote before it takes a leader's entry.
        let vote = self.state_log.group(group).and_then(|kept| kept.vote);
        vote.is_none().then(LogPos::default)
    }

    /// The Raft groups that have no leader because a suspect replica here waits, each with the nodes that it waits for.
    pub fn awaited_voters(&self) -> BTreeMap<u64, BTreeSet<NodeId>> {
        let suspects = self.select(|group| self.suspect_replicas.is_suspect(group.id));
        let awaited = suspects
            .iter()
            .map(|group| (group.id, group.election.lock().awaited.clone()));
        awaited.filter(|(_, nodes)| !nodes.is_empty()).collect()
    }

    /// An operator's decision: the replica of `group` elects a leader without `nodes`, and what only they have is lost.
    pub fn waive_voters(&self, group: u64, nodes: &BTreeSet<NodeId>) {
        if let Some(open) = self.get(group) {
            tracing::warn!(
                group,
                ?nodes,
                "an operator allows an election without these nodes"
            );
            open.election.lock().waived.extend(nodes);
        }
    }

    /// Asks the voters of these suspect replicas for their logs, and updates the floors.
    pub(super) async fn compare_logs(&self, suspects: Vec<(Arc<Group>, Cause)>) {
        let questions = BTreeMap::from_iter(
            suspects
                .iter()
                .map(|(group, cause)| (group.id, group.other_voters(*cause))),
        );
        let mut answers = self.ask_for_logs(&questions).await;
        let mut unproven = Vec::new();
        for (group, cause) in suspects {
            let mut logs = answers.remove(&group.id).unwrap_or_default();
            let own = Log {
                end: group.journal.last().unwrap_or_default(),
                is_suspect: true,
                leads: group.is_leader(),
            };
            logs.insert(self.node_id, own);
            let had_vote = !group.is_ineligible(IneligibleReason::MayHaveLostEntries);
            let Some(floor) = group.update_floor(&questions[&group.id], &logs) else {
                continue;
            };
            let is_intact = |log: &Log| !log.is_suspect;
            let yields =
                cause == Cause::Reset && logs.values().any(|it| is_intact(it) && it.end >= floor);
            group.let_vote(own.end >= floor && !yields);
            if had_vote {
                continue;
            }
            tracing::info!(group = group.id, %floor, "a suspect replica votes for the longest log");
            let may_have_lost = |node| !logs.get(&node).is_some_and(is_intact);
            if cause == Cause::UnknownEnd && group.majorities(may_have_lost).contains(&true) {
                unproven.push(group.id);
            }
        }
        self.keep_torn_tails(unproven).await;
    }

    /// The answers by Raft group and node. An earlier release does not say where its log ends.
    async fn ask_for_logs(
        &self,
        questions: &BTreeMap<u64, Vec<NodeId>>,
    ) -> BTreeMap<u64, BTreeMap<NodeId, Log>> {
        let mut logs = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (node, groups, reply) in ask_group_states(&self.peers, questions).await {
            let answers = groups.into_iter().zip(reply.log_ends).zip(reply.suspect);
            for ((group, end), is_suspect) in answers {
                let Some((term, index)) = end else { continue };
                let log = Log {
                    end: LogPos { term, index },
                    is_suspect,
                    leads: reply.led.contains(&group),
                };
                logs.entry(group).or_default().insert(node, log);
            }
        }
        logs
    }

    /// A majority may have lost a batch, so what recovery has cut off behind it may have been acknowledged.
    async fn keep_torn_tails(&self, groups: Vec<u64>) {
        if groups.is_empty() {
            return;
        }
        let (disk, data) = (Arc::clone(&self.io.disk), self.data_dir.clone());
        let keep = move || Quarantine::undated(disk.as_ref(), &data).keep_torn_tails(&groups);
        if let Err(error) = offloaded(&self.io, keep).await.and_then(|kept| kept) {
            tracing::warn!(%error, "torn tails in the quarantine could not be marked to be kept");
        }
    }
}

impl Group {
    fn other_voters(&self, cause: Cause) -> Vec<NodeId> {
        let members = self.members().into_iter();
        let others = members.filter(|(replica, _, votes)| *votes && *replica != self.replica);
        let mut nodes = BTreeSet::from_iter(others.map(|(_, node, _)| node));
        if cause == Cause::Reset {
            nodes.extend(self.assignments.other_nodes(self.id));
        }
        Vec::from_iter(nodes)
    }

    /// Whether the nodes that count are a majority, for each set of voters. A joint configuration has two.
    fn majorities(&self, counts: impl Fn(NodeId) -> bool) -> Vec<bool> {
        let sets = self.with_metrics(|m| m.membership_config.get_joint_config().clone());
        let mut members = self.members();
        members.retain(|(_, node, _)| counts(*node));
        let is_majority = |voters: &BTreeSet<u64>| {
            let counted = members.iter().filter(|(id, ..)| voters.contains(id));
            counted.count() * 2 > voters.len()
        };
        sets.iter().map(is_majority).collect()
    }

    /// Returns the floor, if there is one and no leader. `logs` has this replica's own.
    fn update_floor(&self, others: &[NodeId], logs: &BTreeMap<NodeId, Log>) -> Option<LogPos> {
        let is_quorum = |counts: &dyn Fn(&Log) -> bool| {
            let majorities = self.majorities(|node| logs.get(&node).is_some_and(counts));
            !majorities.contains(&false)
        };
        let is_needed = is_quorum(&|_| true) && !is_quorum(&|log| !log.is_suspect);
        let longest = logs.values().map(|log| log.end).max();

        let mut election = self.election.lock();
        let awaited_before = std::mem::take(&mut election.awaited);
        if logs.values().any(|log| log.leads) {
            return None;
        }
        let is_silent = |node: &NodeId| !logs.contains_key(node) && !election.waived.contains(node);
        let silent = BTreeSet::from_iter(others.iter().copied().filter(is_silent));
        if silent.is_empty() || Bug::SuspectsSkipAbsentVoter.is_planted() {
            election.floor = longest;
        } else if is_needed && election.floor.is_none_or(|floor| longest < Some(floor)) {
            if silent != awaited_before {
                tracing::warn!(group = self.id, nodes = ?silent, "a suspect replica waits for these nodes, which may have the last copy of entries");
            }
            election.awaited = silent;
        }
        election.floor
    }

    /// Whether a candidate whose log ends at `last` may lack entries that this replica has lost.
    pub(crate) fn is_below_floor(&self, last: Option<LogPos>) -> bool {
        let floor = self.election.lock().floor;
        floor.is_some_and(|floor| last.unwrap_or_default() < floor)
    }

    /// From now on this replica votes and campaigns like any other.
    pub(super) fn trust(&self) {
        *self.election.lock() = Election::default();
        self.let_vote(true);
    }

    fn let_vote(&self, campaigns: bool) {
        self.set_ineligible(IneligibleReason::AwaitsWholeLog, !campaigns);
        self.set_ineligible(IneligibleReason::MayHaveLostEntries, false);
    }
}
