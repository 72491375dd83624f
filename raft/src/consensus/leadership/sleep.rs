//! One replica's side of quiescing: whether it is asleep, and what that means for elections.
//!
//! The lease and the election timer run out during sleep, although the leader is healthy. So a replica that wakes acts as if it
//! had just heard from its leader: for one lease it neither campaigns nor grants pre-votes.

use std::sync::Arc;
use std::time::Duration;

use imprint_proto::ids::NodeId;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::sick::should_replace_leader;
use super::{Metrics, is_quorum};
use crate::consensus::Group;
use crate::consensus::peer_query::ask_group_state;
use crate::consensus::types::{TypeConfig, Vote};

/// A replica's quiescence state. openraft's election timer is switched only under this lock, and runs only in [`Phase::Awake`].
#[derive(Debug)]
pub(crate) struct Quiescence(Mutex<QuiescenceState>);

#[derive(Debug)]
struct QuiescenceState {
    phase: Phase,
    /// Whether the election timer runs, provided that the replica may lead.
    wants_timer: bool,
    /// The time of the last activity that wakes a replica or keeps it awake.
    last_active_at: Instant,
    /// When the leader was last heard from, or assumed alive on waking. `None` at first and once the leader is suspected.
    leader_seen_at: Option<Instant>,
    /// From when to when it last slept.
    last_sleep: Option<(Instant, Instant)>,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Awake,
    /// Awake, with the election timer off until one lease after `since`, which may be in the future.
    Waking {
        since: Instant,
    },
    /// Awake, with the election timer off until failover reaches this replica.
    AwaitingFailover,
    Asleep {
        since: Instant,
    },
}

impl Quiescence {
    pub(crate) fn new() -> Self {
        Quiescence(Mutex::new(QuiescenceState {
            phase: Phase::Awake,
            wants_timer: true,
            last_active_at: Instant::now(),
            leader_seen_at: None,
            last_sleep: None,
        }))
    }

    pub(crate) fn is_asleep(&self) -> bool {
        matches!(self.0.lock().phase, Phase::Asleep { .. })
    }

    pub(crate) fn idle_for(&self) -> Duration {
        self.0.lock().last_active_at.elapsed()
    }
}

impl Group {
    /// Quiesces the replica unless it was active within `idle`.
    pub(crate) fn quiesce_if_idle(&self, idle: Duration) {
        let mut state = self.quiescence.0.lock();
        if state.last_active_at.elapsed() >= idle {
            state.phase = Phase::Asleep {
                since: Instant::now(),
            };
            self.switch_timer(&mut state, false);
        }
    }

    /// Records activity; true if that woke the replica.
    pub(crate) fn wake(&self) -> bool {
        let now = Instant::now();
        let mut state = self.quiescence.0.lock();
        state.last_active_at = now;
        let Phase::Asleep { since } = state.phase else {
            return false;
        };
        state.phase = Phase::Waking { since: now };
        state.leader_seen_at = Some(now);
        state.last_sleep = Some((since, now));
        drop(state);
        self.crowd.add(self.id);
        true
    }

    /// When this replica last woke, if the nodes of a quorum were alive for all of that sleep. An election would have woken it.
    pub(crate) fn slept_with_quorum_until(&self, metrics: &Metrics) -> Option<Instant> {
        let (since, until) = self.quiescence.0.lock().last_sleep?;
        let stayed = |id| {
            let node = metrics.membership_config.membership().get_node(&id);
            let alive_since = node.and_then(|node| self.peers.alive_since(NodeId(node.node_id)));
            id == self.replica || alive_since.is_some_and(|alive| alive <= since)
        };
        is_quorum(metrics, stayed).then_some(until)
    }

    /// Wakes the replica for an AppendEntries request. Ignores a late heartbeat sent while the leader was quiescing the group:
    /// no further heartbeat would follow, and this replica would campaign.
    pub(crate) fn wake_for_append(&self, request: &AppendEntriesRequest<TypeConfig>) {
        let (vote, applied) = self.with_metrics(|m| (m.vote, m.last_applied));
        let is_news =
            !request.entries.is_empty() || request.vote != vote || request.leader_commit > applied;
        let mut state = self.quiescence.0.lock();
        if request.vote >= vote {
            state.leader_seen_at = Some(Instant::now());
        }
        let slept_long = matches!(state.phase, Phase::Asleep { since } if since.elapsed() >= self.lease_duration());
        drop(state);
        if is_news || slept_long {
            self.wake();
        }
    }

    /// Notes that the leader works. A replica that is awake keeps its election timer off for a lease and an election timeout, which
    /// is how long openraft waits after an append.
    pub(super) fn postpone_elections(&self) {
        let (mut state, now) = (self.quiescence.0.lock(), Instant::now());
        state.leader_seen_at = Some(now);
        match state.phase {
            Phase::Asleep { .. } => return,
            Phase::Waking { .. } | Phase::AwaitingFailover => {}
            Phase::Awake => self.switch_timer(&mut state, false),
        }
        let config = self.raft.config();
        let (min, max) = (config.election_timeout_min, config.election_timeout_max);
        // The replicas of a Raft group mostly have consecutive ids, which this spreads over the range.
        let timeout = Duration::from_millis(min + (max - min) * (self.replica % 8 * 3 % 8) / 8);
        state.phase = Phase::Waking {
            since: now + timeout,
        };
    }

    /// Wakes for a vote request, and wakes the leader too: the candidate may be unable to reach it.
    pub(crate) fn wake_for_vote(&self) {
        if self.wake()
            && let Some(leader) = self.leader()
        {
            self.send_heartbeat();
            let (peers, groups) = (Arc::clone(&self.peers), vec![self.id]);
            self.owner()
                .spawn(async move { ask_group_state(&peers, leader, groups).await });
        }
    }

    /// Returns the current vote if the leader seems healthy, in which case `candidate` is refused a pre-vote. This replaces
    /// openraft's lease where sleep has expired it, or a false suspicion or a restart has disabled it for the rest of the term.
    pub(crate) fn vote_if_leader_healthy(&self, candidate: u64) -> Option<Vote> {
        let seen = self.quiescence.0.lock().leader_seen_at?;
        self.with_metrics(|m| {
            let leader = m.current_leader?;
            let healthy = seen.elapsed() < self.lease_duration()
                && self.is_reachable(m, leader)
                && !should_replace_leader(m, &self.peers);
            (healthy && leader != candidate).then_some(m.vote)
        })
    }

    /// Whether a leader has given a sign since this replica opened, and is not suspected.
    pub(super) fn has_seen_leader(&self) -> bool {
        self.is_asleep() || self.quiescence.0.lock().leader_seen_at.is_some()
    }

    /// Whether this replica sleeps or has heard from its leader lately, so that its election timer will not fire.
    pub(super) fn relies_on_leader(&self) -> bool {
        let seen = self.quiescence.0.lock().leader_seen_at;
        self.is_asleep() || seen.is_some_and(|seen| seen.elapsed() < self.lease_duration())
    }

    /// Wakes the replica and stops refusing pre-votes on the leader's behalf. [`Group::begin_failover`] must follow.
    pub(super) fn assume_leader_failed(&self) {
        let mut state = self.quiescence.0.lock();
        *state = QuiescenceState {
            phase: Phase::AwaitingFailover,
            wants_timer: false,
            last_active_at: Instant::now(),
            leader_seen_at: None,
            last_sleep: None,
        };
        self.switch_timer(&mut state, false);
        drop(state);
        self.crowd.add(self.id);
    }

    /// Keeps the election timer off for one more lease, while failover runs the election.
    pub(super) fn begin_failover(&self) {
        let mut state = self.quiescence.0.lock();
        if matches!(state.phase, Phase::AwaitingFailover) {
            state.phase = Phase::Waking {
                since: Instant::now(),
            };
        }
    }

    /// Whether this replica is awake, does not lead, and has had no sign of a leader for a lease.
    pub(super) fn awaits_election(&self) -> bool {
        let QuiescenceState {
            phase,
            leader_seen_at: leader_seen,
            ..
        } = *self.quiescence.0.lock();
        matches!(phase, Phase::Awake)
            && leader_seen.is_none_or(|seen| seen.elapsed() >= self.lease_duration())
            && !self.is_leader()
    }

    pub(super) fn set_election_timer(&self, runs: bool) {
        let mut state = self.quiescence.0.lock();
        if matches!(state.phase, Phase::Awake) {
            self.switch_timer(&mut state, runs);
        }
    }

    pub(super) fn resume_election_timer(&self) {
        let mut state = self.quiescence.0.lock();
        if matches!(state.phase, Phase::Waking { since } if since.elapsed() >= self.lease_duration())
        {
            state.phase = Phase::Awake;
            self.switch_timer(&mut state, true);
        }
    }

    /// Starts or stops the election timer after [`Group::may_lead`] has changed.
    pub(crate) fn review_election_timer(&self) {
        let mut state = self.quiescence.0.lock();
        let wanted = state.wants_timer;
        self.switch_timer(&mut state, wanted);
    }

    fn switch_timer(&self, state: &mut QuiescenceState, wanted: bool) {
        state.wants_timer = wanted;
        let (runs, switches) = (wanted && self.may_lead(), self.raft.runtime_config());
        // Each switch wakes openraft's core.
        if switches.is_elect_enabled() != runs {
            switches.elect(runs);
        }
    }
}
