//! Elections that need the votes of [suspect](super::suspect) replicas.
//!
//! Raft's vote protects the entries in the voter's own log, so it cannot protect those that a suspect replica has lost. But if any
//! voter still has a committed entry, the most up-to-date log of all has it. So a suspect replica without a leader asks **every**
//! voter where its log ends, and takes the highest answer as its *floor*. It votes only for a candidate whose log reaches the floor,
//! and campaigns only if its own does.
//!
//! A voter that is down, or whose replica is closed, may have the last copy. The replica waits for it until an operator waives it.
//! The same holds for a voter that has the longest log but does not get elected, such as one on a replaced volume.
//! A lone voter whose log end is unknown waits for itself: the log that it had may be longer, and it would use those offsets again.
//! Floor and waiver are in memory, and end when the replica closes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imprint_proto::ids::NodeId;
use tokio::time::Instant;

use super::eligibility::IneligibleReason;
use crate::consensus::group::Group;
use crate::consensus::groups::Groups;
use crate::consensus::peer_query::ask_group_states;
use crate::consensus::repair::cut::is_fence_term;
use crate::datadir::quarantine::Quarantine;
use crate::disk::offloaded;
use crate::journal::LogPos;
use crate::planted::Bug;

/// A voter that has had the longest log for this long, and does not lead, is reported as awaited.
const ELECTED_WITHIN: Duration = Duration::from_secs(30);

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
    /// Since when a voter that answers has reached this floor, and nobody leads.
    electable_since: Option<Instant>,
    /// The voters but for which there could be a leader.
    awaited: BTreeSet<NodeId>,
    /// The voters whose logs don't count.
    waived: BTreeSet<NodeId>,
}

impl Election {
    /// Takes in the answers while nobody leads, and returns the voters that hold up the election. `logs` has this replica's own.
    fn update(
        &mut self,
        own_end: LogPos,
        others: &[NodeId],
        logs: &BTreeMap<NodeId, Log>,
    ) -> BTreeSet<NodeId> {
        let counted = others.iter().filter(|node| !self.waived.contains(node));
        let ends =
            Vec::from_iter(counted.map(|node| (*node, logs.get(node).and_then(|log| log.end))));
        let ending_at =
            |end| BTreeSet::from_iter(ends.iter().filter(|it| it.1 == end).map(|it| it.0));
        let longest = ends.iter().filter_map(|it| it.1).fold(own_end, LogPos::max);
        let silent = ending_at(None);
        let is_complete = silent.is_empty() || Bug::SuspectsSkipAbsentVoter.is_planted();
        if is_complete && self.floor != Some(longest) {
            (self.floor, self.electable_since) = (Some(longest), None);
        }
        if self.floor.is_none_or(|floor| longest < floor) {
            self.electable_since = None;
            return silent;
        }
        let since = self.electable_since.get_or_insert_with(Instant::now);
        match own_end < longest && since.elapsed() >= ELECTED_WITHIN {
            true => ending_at(Some(longest)),
            false => BTreeSet::new(),
        }
    }
}

/// A voter's answer.
#[derive(Debug, Clone, Copy)]
struct Log {
    /// An earlier release does not say, and a lone voter may not know.
    end: Option<LogPos>,
    is_suspect: bool,
    /// It leads. This replica's own also counts a leader that it follows.
    has_leader: bool,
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
            let own_end = group.journal.last().unwrap_or_default();
            let mut voters = questions[&group.id].clone();
            let awaits_itself = cause == Cause::UnknownEnd && group.is_lone_voter();
            if awaits_itself {
                voters.push(self.node_id);
                unproven.push(group.id);
            }
            let own = Log {
                end: (!awaits_itself).then_some(own_end),
                is_suspect: true,
                has_leader: group.is_leader()
                    || group.vote_if_leader_healthy(group.replica).is_some(),
            };
            logs.insert(self.node_id, own);
            let had_vote = !group.is_ineligible(IneligibleReason::MayHaveLostEntries);
            let is_fenced = |log: &Log| {
                log.end
                    .is_some_and(|end| is_fence_term(end.term, own_end.term))
            };
            // An operator's cut has taken this log back to a membership whose nodes may be gone.
            if cause == Cause::Reset && logs.values().any(is_fenced) {
                let assigned = self.assignments.other_nodes(group.id);
                voters.retain(|node| assigned.contains(node));
            }
            let Some(floor) = group.update_floor(own_end, &voters, &logs) else {
                continue;
            };
            let is_intact = |log: &Log| !log.is_suspect;
            let yields = cause == Cause::Reset
                && logs
                    .values()
                    .any(|it| is_intact(it) && it.end >= Some(floor));
            group.let_vote(own_end >= floor && !yields);
            if had_vote {
                continue;
            }
            tracing::info!(group = group.id, %floor, "a suspect replica votes for the longest log");
            let may_have_lost = |node| !logs.get(&node).is_some_and(is_intact);
            if cause == Cause::UnknownEnd && group.majorities(may_have_lost).contains(&true) {
                unproven.push(group.id);
            }
        }
        self.keep_in_doubt(unproven).await;
    }

    /// The answers by Raft group and node, except those of closed replicas.
    async fn ask_for_logs(
        &self,
        questions: &BTreeMap<u64, Vec<NodeId>>,
    ) -> BTreeMap<u64, BTreeMap<NodeId, Log>> {
        let mut logs = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (node, groups, reply) in ask_group_states(&self.peers, questions).await {
            let mut ends = reply.log_ends.into_iter();
            let answers = groups.into_iter().zip(reply.open).zip(reply.suspect);
            for ((group, is_open), is_suspect) in answers {
                let end = ends.next().flatten();
                if end.is_none() && !is_open {
                    continue;
                }
                let log = Log {
                    end: end.map(|(term, index)| LogPos { term, index }),
                    is_suspect,
                    has_leader: reply.led.contains(&group),
                };
                logs.entry(group).or_default().insert(node, log);
            }
        }
        logs
    }

    /// A majority may have lost a batch, so the damaged write-ahead log and what recovery has cut off may have its last copy.
    async fn keep_in_doubt(&self, groups: Vec<u64>) {
        if groups.is_empty() {
            return;
        }
        let (disk, data) = (Arc::clone(&self.io.disk), self.data_dir.clone());
        let keep = move || Quarantine::undated(disk.as_ref(), &data).keep_in_doubt(&groups);
        if let Err(error) = offloaded(&self.io, keep).await.and_then(|kept| kept) {
            tracing::warn!(%error, "files in the quarantine could not be marked to be kept");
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

    fn is_lone_voter(&self) -> bool {
        self.with_metrics(|m| m.membership_config.voter_ids().eq([self.replica]))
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
    fn update_floor(
        &self,
        own_end: LogPos,
        others: &[NodeId],
        logs: &BTreeMap<NodeId, Log>,
    ) -> Option<LogPos> {
        let is_quorum = |counts: &dyn Fn(&Log) -> bool| {
            let majorities = self.majorities(|node| logs.get(&node).is_some_and(counts));
            !majorities.contains(&false)
        };
        let is_needed = is_quorum(&|_| true) && !is_quorum(&|log| !log.is_suspect);

        let mut election = self.election.lock();
        let awaited_before = std::mem::take(&mut election.awaited);
        if logs.values().any(|log| log.has_leader) {
            election.electable_since = None;
            return None;
        }
        let awaited = election.update(own_end, others, logs);
        if is_needed && !awaited.is_empty() {
            if awaited != awaited_before {
                tracing::warn!(group = self.id, nodes = ?awaited, "a suspect replica waits, since these nodes may have had the last copy of entries; see `imprint cluster health`");
            }
            election.awaited = awaited;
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
