//! Quiescing: idle Raft groups sleep, and pings between their nodes replace their heartbeats.
//!
//! Heartbeats and election timers cost the same with or without writes. So a leader puts its group to sleep once it has
//! been idle for a while and every follower has applied the whole log.
//!
//! | event | who | action |
//! |---|---|---|
//! | idle, all followers caught up | leader | asks the followers to sleep, then sleeps |
//! | asked at exactly its vote and last entry, by a node that it reaches | follower | sleeps |
//! | an append or a vote request | any | wakes; a late heartbeat is ignored |
//! | a write or linearizable read | leader | wakes and renews the lease |
//! | the leader's node dies or restarts | follower | wakes and fails over |
//! | the leader's node is sick | follower | the same, if the fit voters are a quorum |
//! | it knows no leader | any | wakes and campaigns |
//! | a peer comes back, or cannot dial this node | leader with a replica there | wakes and sends a heartbeat |
//! | no leader heard since it opened, and it may not campaign | any | asks the members for the group's state |
//! | asked for the group's state | leader | wakes and sends a heartbeat |
//!
//! The node's pace decides how soon a Raft group sleeps, and whether it waits for followers on dead nodes.
//!
//! A replica may be closed or lost just after it agreed to sleep. Its successor campaigns or, if it may not, asks;
//! either wakes the leader.
//!
//! Sleep is an optimisation: waking too often is always safe. [`super::leadership`] keeps it from causing elections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imprint_proto::envelope;
use imprint_proto::ids::NodeId;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use super::codec::{LogIdWire, QuiesceItem, QuiesceMessage, QuiesceReply, VoteWire};
use super::group::Group;
use super::groups::Groups;
use super::leadership::{HeartbeatSchedule, SickChecks};
use super::peer_query::ask_group_states;
use crate::disk::{gate, visit_each};
use crate::journal::Journal;
use crate::rpc::{CallOptions, Class, PeerEvent, PeerTable, RpcError, RpcPeer, methods};
use crate::timers;

/// The interval of the periodic sweep, which quiesces idle groups among other upkeep.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// How often changed synced offsets and commit positions are flushed to the state log.
const CHECKPOINT_FLUSH_INTERVAL: Duration = Duration::from_millis(100);
/// The logs' checkpoints are taken at every so many of those flushes, and more rarely with many replicas.
const FLUSHES_PER_LOG_CHECKPOINT: u32 = 2;
/// The write-ahead log gets a tick at every so many of those flushes.
const FLUSHES_PER_WAL_TICK: u32 = 10;
/// The most Raft groups that one sweep quiesces.
const GROUPS_PER_MESSAGE: usize = 512;

impl Groups {
    /// Runs the node's Raft timers: sends heartbeats, quiesces idle groups, fails over when a leader's node dies, and flushes
    /// synced offsets and commit positions. Runs until the peer table closes; spawn it once.
    pub async fn run(self: Arc<Self>) {
        let mut events = self.peers.subscribe();
        let mut asking = tokio::task::JoinSet::new();
        let mut sweep = timers::every(SWEEP_INTERVAL);
        let mut marks = timers::every(CHECKPOINT_FLUSH_INTERVAL);
        let mut heartbeats =
            timers::every(self.config.heartbeat_interval.max(Duration::from_millis(1)));
        let mut elections = timers::every(self.config.election_timeout_min / 2);
        // The checks for sick leaders are counted, so they must stay a period apart.
        elections.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut schedule, mut sick) = (HeartbeatSchedule::default(), SickChecks::default());
        let (mut round, mut sweeps, mut must_ask_about_all) = (0_usize, 0_u32, false);
        let (mut was_cut, mut reopening) = (false, tokio::task::JoinSet::new());
        let (mut flushes, mut checkpointing) = (0_u32, tokio::task::JoinSet::new());
        loop {
            tokio::select! {
                biased;
                event = events.recv() => match event {
                    Some(event) => self.on_peer_event(event),
                    None => return,
                },
                _ = heartbeats.tick() => {
                    let due = self.due_for_heartbeats(&mut schedule);
                    Self::choose_standbys(&due);
                    self.send_heartbeats(&due);
                }
                _ = elections.tick() => {
                    round = round.wrapping_add(1);
                    self.rotate_election_timers(round);
                    self.replace_sick_leaders(&mut sick);
                    self.review_cut_links(&mut was_cut);
                    self.initialize_stranded(&mut reopening);
                }
                _ = marks.tick() => {
                    self.flush_checkpoints();
                    self.enforce_tail_cache_budget();
                    self.io.start_segment_threads();
                    flushes = flushes.wrapping_add(1);
                    if flushes.is_multiple_of(FLUSHES_PER_WAL_TICK) {
                        self.state_log.wal.tick();
                    }
                    if flushes.is_multiple_of(FLUSHES_PER_LOG_CHECKPOINT * self.pause_factor()) {
                        self.checkpoint_logs(&mut checkpointing);
                    }
                }
                _ = sweep.tick() => {
                    sweeps = sweeps.wrapping_add(1);
                    let is_full = sweeps.is_multiple_of(self.pause_factor());
                    must_ask_about_all |= is_full;
                    let replicas = |all| if all { self.all() } else { self.awake() };
                    for group in replicas(is_full) {
                        group.wake_if_leaderless();
                        group.history().review();
                    }
                    // The sweep waits for other nodes, so it runs in its own task, one at a time.
                    while asking.try_join_next().is_some() {}
                    if asking.is_empty() {
                        let visited = replicas(std::mem::take(&mut must_ask_about_all));
                        let groups = Arc::clone(&self);
                        asking.spawn(async move {
                            groups.retry_failed_opens().await;
                            groups.wake_needed_leaders(visited).await;
                            groups.review_suspect_replicas().await;
                            groups.advance_replacement().await;
                            groups.quiesce_idle_groups().await;
                        });
                    }
                }
            }
        }
    }

    /// Takes the checkpoints that are due, one after the other in a task, unless the last such task is still running.
    fn checkpoint_logs(&self, running: &mut tokio::task::JoinSet<()>) {
        while running.try_join_next().is_some() {}
        let due = self.select(|group| group.journal.is_checkpoint_due());
        if due.is_empty() || !running.is_empty() {
            return;
        }
        let due = Vec::from_iter(due.iter().map(|group| Arc::clone(&group.journal)));
        let checkpoint = |journal: Arc<Journal>| {
            if let Ok(_admission) = journal.owner().admit(gate::Work::Background)
                && !journal.hangs()
            {
                journal.checkpoint();
            }
        };
        let io = self.io.clone();
        running.spawn(async move { visit_each(&io, due, checkpoint).await });
    }

    /// When the node's tail cache budget is nearly used up, evicts from quiesced replicas first, then from those above an
    /// equal share.
    fn enforce_tail_cache_budget(&self) {
        let Some(target) = self.io.tail_cache_budget.eviction_target() else {
            return;
        };
        let (asleep, awake): (Vec<_>, Vec<_>) =
            self.all().into_iter().partition(|group| group.is_asleep());
        let share = target / awake.len().max(1) as u64;
        let shares = asleep.iter().map(|group| (group, 0));
        for (group, bytes) in shares.chain(awake.iter().map(|group| (group, share))) {
            if self.io.tail_cache_budget.eviction_target().is_some() {
                group.journal.evict_tail(bytes);
            }
        }
    }

    fn on_peer_event(&self, event: PeerEvent) {
        match event {
            PeerEvent::Down(node) => self.fail_over_from(node),
            PeerEvent::Up { node, new_process } => {
                if new_process {
                    self.fail_over_from(node);
                }
                self.resume_replication_to(node);
            }
        }
    }

    pub(super) fn resume_replication_to(&self, node: NodeId) {
        for group in self.all() {
            let there = group.members().into_iter().find(|(_, at, _)| *at == node);
            if let Some((replica, ..)) = there
                && group.is_leader()
            {
                group.wake_if_leader();
                Arc::clone(group.owner()).spawn(async move {
                    group
                        .raft()
                        .trigger()
                        .reset_backoff([replica])
                        .await
                        .is_ok()
                });
            }
        }
    }

    /// Wakes the quiesced leaders that local replicas are waiting for and cannot wake by campaigning. Querying the group's
    /// state makes its leader send a heartbeat.
    async fn wake_needed_leaders(&self, replicas: Vec<Arc<Group>>) {
        let missing = replicas
            .into_iter()
            .filter(|group| group.needs_leader_contact());
        let questions: BTreeMap<u64, Vec<NodeId>> = missing
            .map(|group| (group.id, self.assignments.other_nodes(group.id)))
            .collect();
        ask_group_states(&self.peers, &questions).await;
    }

    async fn quiesce_idle_groups(&self) {
        let (awake, pace) = (self.awake(), self.crowd.pace());
        let (after, skip_dead) = (pace.sleep_after, pace.sleeps_without_dead);
        let idle: Vec<(Arc<Group>, QuiesceItem)> = awake
            .into_iter()
            .filter(|group| group.quiescence.idle_for() >= after)
            .filter_map(|group| group.quiesce_request(skip_dead).map(|item| (group, item)))
            .take(GROUPS_PER_MESSAGE)
            .collect();
        if idle.is_empty() {
            return;
        }
        let refused = self.ask_followers_to_quiesce(&idle, skip_dead).await;
        for (group, item) in &idle {
            // Check again: a write may have arrived while the followers were being asked.
            let unchanged = group
                .quiesce_request(skip_dead)
                .is_some_and(|now| now.last == item.last);
            if !refused.contains(&group.id) && unchanged {
                group.quiesce_if_idle(after);
            }
        }
    }

    /// Asks the followers to quiesce. Returns the Raft groups in which a follower refused or did not answer.
    async fn ask_followers_to_quiesce(
        &self,
        idle: &[(Arc<Group>, QuiesceItem)],
        skip_dead: bool,
    ) -> Vec<u64> {
        let mut by_node: BTreeMap<NodeId, Vec<QuiesceItem>> = BTreeMap::new();
        for (group, item) in idle {
            for (replica, node, _) in group.members() {
                if node != self.node_id && (!skip_dead || self.peers.is_alive(node)) {
                    let item = QuiesceItem {
                        replica,
                        ..item.clone()
                    };
                    by_node.entry(node).or_default().push(item);
                }
            }
        }
        let asks = by_node
            .into_iter()
            .map(|(node, items)| self.ask_node_to_quiesce(node, items));
        futures_util::future::join_all(asks).await.concat()
    }

    async fn ask_node_to_quiesce(&self, node: NodeId, items: Vec<QuiesceItem>) -> Vec<u64> {
        let ids: Vec<u64> = items.iter().map(|item| item.group).collect();
        let Some(peer) = self.peers.get(node) else {
            return ids;
        };
        let reply = ask_about_groups(&self.peers, &peer, methods::QUIESCE, items).await;
        let Ok(Some(asleep)) = reply else { return ids };
        ids.into_iter()
            .zip(asleep)
            .filter_map(|(id, asleep)| (!asleep).then_some(id))
            .collect()
    }

    /// Handles a leader's quiesce request. Each follower sleeps only if its vote and last entry match the leader's.
    pub(crate) fn on_quiesce(&self, message: QuiesceMessage) -> QuiesceReply {
        let asleep = message
            .groups
            .iter()
            .map(|item| {
                self.get(item.group)
                    .is_some_and(|group| group.quiesce_if_log_matches(item))
            })
            .collect();
        QuiesceReply { asleep }
    }
}

/// Calls a method that says yes or no for each of these Raft groups. `None` if the reply is unreadable.
pub(super) async fn ask_about_groups(
    peers: &PeerTable,
    peer: &RpcPeer,
    method: u32,
    groups: Vec<QuiesceItem>,
) -> Result<Option<Vec<bool>>, RpcError> {
    let count = groups.len();
    let message = envelope::encode(&QuiesceMessage { groups });
    let options = CallOptions::plain(Class::Urgent, peers.config().liveness_timeout);
    let reply = peer.call(method, vec![message].into(), options).await?;
    let answers = envelope::decode(reply).map(|reply: QuiesceReply| reply.asleep);
    Ok(answers.ok().filter(|answers| answers.len() == count))
}

impl Group {
    /// Whether this replica needs a leader to contact it: it may not campaign, and has not caught up since it opened. A quiesced
    /// leader sends nothing.
    fn needs_leader_contact(&self) -> bool {
        let may_lead = self.may_lead();
        self.with_metrics(|m| {
            let mut learners = m.membership_config.membership().non_write_voter_ids();
            let may_campaign = may_lead && !learners.any(|id| id == self.replica);
            !may_campaign && m.state != ServerState::Leader && !self.has_been_up_to_date(m)
        })
    }

    /// A replica can lose its leader in its sleep: a transfer times out, or a late reply brings a higher vote. The others may
    /// sleep on, so it must campaign.
    fn wake_if_leaderless(&self) {
        if self.is_asleep() && self.with_metrics(|m| m.current_leader.is_none()) {
            self.wake();
        }
    }

    /// If this replica is a quiesced leader, wakes it and sends a heartbeat.
    pub(super) fn wake_if_leader(&self) {
        if self.is_asleep() && self.is_leader() {
            self.wake();
            self.send_heartbeat();
        }
    }

    /// The quiesce request for this group, if this replica leads and the whole log is applied here and matched by every
    /// member. With `skip_dead`, unreachable members are ignored as long as a quorum is reachable.
    fn quiesce_request(&self, skip_dead: bool) -> Option<QuiesceItem> {
        let m = self.metrics.borrow_watched();
        let applied = m.last_applied?;
        let replication = m.replication.as_ref()?;
        let is_skipped = |id| skip_dead && !self.is_reachable(&m, id) && self.reaches_quorum(&m);
        let whole = self.leads(&m)
            && m.last_log_index == Some(applied.index)
            && m.cluster_committed == Some(applied)
            && replication
                .iter()
                .all(|(id, at)| *id == self.replica || *at == Some(applied) || is_skipped(*id));
        whole.then(|| QuiesceItem {
            group: self.id,
            replica: self.replica,
            vote: VoteWire::from(&m.vote),
            last: LogIdWire::from(&applied),
        })
    }

    fn quiesce_if_log_matches(&self, item: &QuiesceItem) -> bool {
        let same = {
            let m = self.metrics.borrow_watched();
            matches!(m.state, ServerState::Follower | ServerState::Learner)
                && m.vote == item.vote.vote()
                && m.last_applied == Some(item.last.log_id())
                && m.last_log_index == Some(item.last.index)
        };
        // Sleep only if the leader's node is alive now. Otherwise no `Down` event would come to wake this replica.
        let watched = self.leader().is_some_and(|node| self.peers.is_alive(node));
        if same && watched && item.replica == self.replica {
            self.quiesce_if_idle(Duration::ZERO);
        }
        same && watched
    }
}
