//! Fast failover: an election as soon as the transport finds the leader's node dead or restarted.
//!
//! Each follower drops the leader's lease and starts a pre-vote. Followers that still reach the leader refuse it, so only a
//! majority that suspects the leader can replace it. No new message is needed; a peer without fast failover just grants later.
//!
//! All followers notice a crash at the same moment, so they campaign in turns to avoid a split vote. The order rotates with the
//! group id, which spreads the leaderships of Raft groups whose followers have equal logs. If no turn succeeds, the ordinary election timer takes over.
//!
//! Only a few elections run at a time, because one that waits for the CPU misses its turn. Raft groups that are awake go first.

use std::sync::Arc;
use std::time::Duration;

use imprint_proto::ids::NodeId;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::Metrics;
use super::sick::is_fit;
use crate::consensus::types::{TypeConfig, Vote};
use crate::consensus::{Group, Groups};

/// Each candidate's time slot in the first round, excluding round trips: enough to sync a vote. It grows each round.
const INITIAL_CAMPAIGN_SLOT: Duration = Duration::from_millis(20);

/// What each other election that runs at the same time adds to the slot.
const CAMPAIGN_SLOT_PER_ELECTION: Duration = Duration::from_millis(2);

/// The most elections that run at a time after a node's death.
const MAX_ELECTIONS: usize = 128;

fn is_replaced(old: Vote, current: Vote) -> bool {
    current.committed && current != old
}

impl Groups {
    /// Starts an election in every group that `node` leads.
    pub(crate) fn fail_over_from(&self, node: NodeId) {
        self.fail_over_where(node, |_| true);
    }

    /// The same in the Raft groups that `is_wanted` selects.
    pub(super) fn fail_over_where(&self, node: NodeId, is_wanted: impl Fn(&Group) -> bool) {
        let groups = self.all().into_iter();
        let mut led: Vec<_> = groups
            .map(|group| (group.with_metrics(|m| m.vote), group))
            .collect();
        led.retain(|(_, group)| group.leader() == Some(node) && is_wanted(group));
        led.sort_by_cached_key(|(_, group)| group.id != 0 && group.is_asleep());
        let permits = Arc::new(Semaphore::new(MAX_ELECTIONS));
        let others = led.len().min(MAX_ELECTIONS).saturating_sub(1);
        let slot = INITIAL_CAMPAIGN_SLOT + CAMPAIGN_SLOT_PER_ELECTION * others as u32;
        for (vote, group) in led {
            group.assume_leader_failed();
            let campaign = Arc::clone(&group).replace_leader(vote, slot, Arc::clone(&permits));
            group.owner().spawn(campaign);
        }
    }
}

impl Group {
    async fn replace_leader(self: Arc<Self>, old: Vote, slot: Duration, permits: Arc<Semaphore>) {
        if !self.end_lease(old).await {
            return self.begin_failover();
        }
        let _permit = permits.acquire().await;
        self.begin_failover();
        // Without a quorum it would only delay the others. Its election timer takes over.
        if permits.available_permits() == 0 && !self.with_metrics(|m| self.reaches_quorum(m)) {
            return;
        }
        // The deadline takes the permit from a replica that waits for its disk.
        let deadline = Instant::now() + self.lease_duration() * 2;
        let has_new_leader = |m: &Metrics| is_replaced(old, m.vote).then_some(true);
        tokio::select! {
            biased;
            _ = self.wait_for_metrics(deadline, has_new_leader) => {}
            () = self.campaign_in_turns(old, slot) => {}
        }
    }

    async fn campaign_in_turns(&self, old: Vote, slot: Duration) {
        let leader = old.leader_id.voted_for;
        let Some((before, candidates, mut turn)) = self.campaign_order(leader, slot) else {
            return;
        };
        let begun = Instant::now();
        let (mut term, mut next_campaign) = (old.leader_id.term, begun);
        while begun.elapsed() < self.lease_duration() {
            if before > 0 {
                sleep(turn * before).await;
            }
            // Not from the metrics, which miss an election while its vote is being synced.
            let Ok(vote) = self.raft.with_raft_state(|state| *state.vote_ref()).await else {
                return;
            };
            let current = vote.leader_id.term;
            if is_replaced(old, vote) || self.vote_if_leader_healthy(self.replica).is_some() {
                return;
            }
            if current != term {
                // An election is in progress: it gets time to finish before it counts as a split vote.
                (term, next_campaign) = (current, Instant::now() + self.lease_duration() / 4);
            }
            let is_due = Instant::now() >= next_campaign && self.may_lead();
            if is_due && self.raft.trigger().elect(true).await.is_err() {
                return;
            }
            sleep(turn * (candidates - before)).await;
            turn += turn / 4;
        }
    }

    /// Breaks a split vote, given a rival's vote request and this replica's `answer`. If both are candidates in the same term
    /// and no third voter is reachable and well, the one with the more up-to-date log, or else the higher id, campaigns again at once.
    pub(crate) async fn resolve_split_vote(
        &self,
        rival: &VoteRequest<TypeConfig>,
        answer: &VoteResponse<TypeConfig>,
    ) {
        let candidate = rival.vote.leader_id;
        let is_split = answer.vote == Vote::new(candidate.term, self.replica);
        let goes_first =
            (answer.last_log_id, self.replica) > (rival.last_log_id, candidate.voted_for);
        if is_split && goes_first && self.is_only_rival(candidate.voted_for) && self.may_lead() {
            // An error means that the core has stopped, so there is nothing to do.
            let _ = self.raft.trigger().elect(true).await;
        }
    }

    /// Campaigns at once after refusing a pre-vote for its shorter log, if this replica has given up its leader too. Otherwise the turn
    /// of a delayed follower would be lost.
    pub(crate) async fn take_over_campaign(
        &self,
        rival: &VoteRequest<TypeConfig>,
        answer: &VoteResponse<TypeConfig>,
    ) {
        let is_ahead = answer.vote.committed && answer.last_log_id > rival.last_log_id;
        if is_ahead
            && !self.has_seen_leader()
            && !self.is_leader()
            && self.is_only_rival(rival.vote.leader_id.voted_for)
            && self.may_lead()
        {
            // An error means that the core has stopped.
            let _ = self.raft.trigger().elect(true).await;
        }
    }

    /// Whether no third voter is reachable and well.
    fn is_only_rival(&self, rival: u64) -> bool {
        self.with_metrics(|m| {
            let membership = m.membership_config.membership();
            // A deposed leader that is sick still answers, but its longer log refuses both candidates.
            let is_well = |id: &u64| *id == rival || is_fit(m, &self.peers, *id);
            let others = membership
                .voter_ids()
                .filter(|id| *id != self.replica && self.is_reachable(m, *id));
            // With more voters reachable, the rival may be winning with their votes, and a new term would depose it.
            others.filter(is_well).count() == 1
        })
    }

    /// How far the order of campaigns is rotated among this many candidates. Leaders are placed round robin, so the ids of one
    /// node's groups often differ by the number of voters. Dividing by that number makes the rotation differ between them.
    fn rotation(&self, candidates: usize) -> usize {
        (self.id / (candidates as u64 + 1) % candidates as u64) as usize
    }

    /// The follower whose appends may linger. `None` unless all followers that vote are fit and one can be spared.
    ///
    /// Of two followers it is that on the previous node, so that the appends of all partitions share the other's socket writes and
    /// syncs. Of more it is the last to campaign, since [`Group::take_over_campaign`] would make several candidates.
    pub(crate) fn standby(&self) -> Option<u64> {
        self.with_metrics(|m| {
            let [voters] = &m.membership_config.membership().get_joint_config()[..] else {
                return None;
            };
            let mut followers = voters.iter().copied().filter(|id| *id != self.replica);
            let count = followers.clone().count();
            if count < 2 || !followers.clone().all(|id| is_fit(m, &self.peers, id)) {
                return None;
            }
            let node = |id: &u64| {
                m.membership_config
                    .membership()
                    .get_node(id)
                    .map_or(0, |node| node.node_id)
            };
            match count {
                2 => followers.max_by_key(|id| node(id).wrapping_sub(node(&self.replica))),
                _ => followers.nth_back(self.rotation(count)),
            }
        })
    }

    /// This replica's position in the campaign order, the number of candidates, and the time slot of each. `None` on a
    /// learner.
    fn campaign_order(&self, leader: u64, slot: Duration) -> Option<(u32, u32, Duration)> {
        let mut voters = self.members();
        voters.retain(|(replica, _, votes)| *votes && *replica != leader);
        let own = voters
            .iter()
            .position(|(replica, ..)| *replica == self.replica)?;
        let before = (own + self.rotation(voters.len())) % voters.len();
        let round_trips = voters
            .iter()
            .filter_map(|(_, node, _)| self.peers.round_trip(*node));
        let turn = slot + round_trips.max().unwrap_or_default() * 2;
        Some((before as u32, voters.len() as u32, turn))
    }
}
