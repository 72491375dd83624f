//! A new group's first step: writing the first membership, once, by one of its members.
//!
//! Why wait for the others? The first membership is followed by an election at once. If the other
//! members haven't opened their replicas yet, it fails, and the next try is an election timeout
//! away; a topic's creation would take a second instead of some milliseconds.
//!
//! Any initial member may write the first membership, since all write the same bytes at the same
//! position; the delays only keep them from campaigning against each other.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use imprint_proto::{ids::NodeId, pacing::Backoff};
use openraft::entry::RaftEntry;
use openraft::errors::InitializeError;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::consensus::leadership::Metrics;
use crate::consensus::peer_query::ask_group_state;
use crate::consensus::types::{Entry, ReplicaNode, Vote, log_id, to_journal};
use crate::consensus::{Group, Groups};
use crate::journal::{Journal, LogPos};
use crate::planted::Bug;
use crate::rpc::PeerTable;

/// The delay between two polls of the other members.
const POLL_INTERVAL: Backoff = Backoff::from_millis(5, 250);

/// The most new Raft groups that await their first leader at once on a node. Each counts for at most [`BOOTSTRAP_SLOT_TIMEOUT`].
const MAX_BOOTSTRAPS: usize = 32;
const BOOTSTRAP_SLOT_TIMEOUT: Duration = Duration::from_millis(500);

/// Paces the creation of many partitions. It keeps the nodes in step, and first elections from delaying heartbeats.
pub(crate) struct BootstrapLimit(Arc<Semaphore>);

impl BootstrapLimit {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(MAX_BOOTSTRAPS)))
    }

    /// Waits while too many new Raft groups have no leader. A replica with a log does not wait.
    pub(crate) async fn wait_for_slot(&self, group: &Arc<Group>) {
        if group.journal.last().is_some() {
            return;
        }
        let permit = Arc::clone(&self.0).acquire_owned().await;
        let (owner, group) = (group.owner(), Arc::clone(group));
        owner.spawn(async move {
            group
                .wait_leader(Instant::now() + BOOTSTRAP_SLOT_TIMEOUT)
                .await;
            drop(permit);
        });
    }
}

/// How many leases a member waits for the first entry from a candidate that seems well. It may have lost its volume.
const FIRST_ENTRY_LEASES: u32 = 10;

/// The replicas that have voted and wait for their first entry in vain, each with that entry.
pub(crate) type Stranded = Arc<Mutex<Vec<(Arc<Group>, Entry)>>>;

impl Groups {
    /// Gives each stranded replica its first entry, so that it can campaign. openraft initializes only a replica without a vote, so the
    /// entry is written while the replica is closed.
    ///
    /// Why is this safe? Every log of the Raft group begins with that entry, and the vote stays as it is. The replica is in the state
    /// that it would have had if it had initialized before it voted.
    pub(crate) fn initialize_stranded(self: &Arc<Self>, tasks: &mut JoinSet<()>) {
        while tasks.try_join_next().is_some() {}
        let mut stranded = self.stranded.lock();
        stranded.retain(|(group, _)| !group.has_stopped() && group.journal.last().is_none());
        let count = stranded
            .len()
            .min(MAX_BOOTSTRAPS.saturating_sub(tasks.len()));
        for (group, entry) in stranded.drain(..count) {
            let groups = Arc::clone(self);
            tasks.spawn(async move {
                tracing::info!(group = group.id, "the first candidate is lost; writing the first membership");
                let write = async move |journal: &Arc<Journal>| append_if_empty(journal, entry).await;
                if let Err(error) = groups.reopen_after(&group, write).await {
                    tracing::warn!(group = group.id, %error, "could not write the first membership");
                }
            });
        }
    }
}

async fn append_if_empty(journal: &Arc<Journal>, entry: Entry) -> io::Result<()> {
    if journal.last().is_none() {
        let entries = vec![to_journal(entry).map_err(io::Error::other)?];
        // The drain reports a failed write.
        journal
            .append(entries, Box::new(drop))
            .map_err(io::Error::other)?;
    }
    journal.drain().await
}

pub(crate) struct Bootstrap {
    pub(crate) stranded: Stranded,
    pub(crate) group: Arc<Group>,
    pub(crate) members: BTreeMap<u64, (NodeId, String)>,
    pub(crate) peers: Arc<PeerTable>,
    pub(crate) own_node: NodeId,
}

impl Bootstrap {
    /// Sleeps for `delay`, waits until a majority of the members are open, then writes the initial membership unless another
    /// member already has.
    pub(crate) async fn run(self, delay: Duration) {
        let mut interval = POLL_INTERVAL;
        tokio::time::sleep(delay).await;
        while !self.is_done().await {
            if self.is_open_on_majority().await {
                self.initialize().await;
                break;
            }
            tokio::time::sleep(interval.advance()).await;
        }
        self.await_first_entry().await;
    }

    /// A member that has voted can no longer initialize, and without the membership it cannot campaign. So if its candidate is lost
    /// before that entry has arrived, the member appends it: in the candidate's name if that is known to have won, or else as one of
    /// the [`Stranded`].
    async fn await_first_entry(&self) {
        let (group, mut leases) = (&self.group, 0);
        let has_log = |m: &Metrics| m.last_log_index.map(|_| true);
        while !group.has_stopped() && group.journal.last().is_none() {
            let deadline = Instant::now() + group.lease_duration();
            if group.wait_for_metrics(deadline, has_log).await || Instant::now() < deadline {
                return;
            }
            leases += 1;
            let vote = group.with_metrics(|m| m.vote);
            let is_lost = self.is_lost(vote.leader_id.voted_for);
            let first = Entry::new_membership(log_id(LogPos::default()), self.nodes().into());
            // Among three, the candidate's vote and this one are a majority, so no other member can lead in that term.
            let has_voted = vote.leader_id.term > 0 && vote.leader_id.voted_for != group.replica;
            if is_lost && (vote.committed || has_voted && self.members.len() <= 3) {
                let request = AppendEntriesRequest {
                    vote: Vote::new_committed(vote.leader_id.term, vote.leader_id.voted_for),
                    prev_log_id: None,
                    entries: vec![first],
                    leader_commit: None,
                };
                // A refusal means that another leader has been elected, which sends the entry.
                let _ = group.raft().append_entries(request).await;
            } else if (is_lost || leases >= FIRST_ENTRY_LEASES)
                && group.may_lead()
                && !Bug::VotersAwaitFirstEntry.is_planted()
            {
                return self.stranded.lock().push((Arc::clone(group), first));
            }
        }
    }

    /// Whether a member's node is sick, or reaches no majority of the members.
    fn is_lost(&self, member: u64) -> bool {
        self.members.get(&member).is_some_and(|(node, _)| {
            let others = self.members.values();
            let linked = others.filter(|(to, _)| self.peers.has_link(*node, *to) != Some(false));
            self.peers.sickness(*node).is_some() || linked.count() <= self.members.len() / 2
        })
    }

    /// True when the group has a log or a vote, or has stopped.
    async fn is_done(&self) -> bool {
        self.group.raft().is_initialized().await.unwrap_or(true)
    }

    async fn is_open_on_majority(&self) -> bool {
        let asks = self
            .members
            .values()
            .map(|(node, _)| self.is_open_on(*node));
        let open = futures_util::future::join_all(asks).await;
        let count = open.into_iter().filter(|open| *open).count();
        count > self.members.len() / 2
    }

    async fn is_open_on(&self, node: NodeId) -> bool {
        if node == self.own_node {
            return true;
        }
        // A call to a dead node would hold up the others until its timeout.
        if self.peers.answered(node).is_some() && !self.peers.is_alive(node) {
            return false;
        }
        let group = vec![self.group.id()];
        let reply = ask_group_state(&self.peers, node, group).await;
        reply.is_some_and(|reply| reply.open.first() == Some(&true))
    }

    fn nodes(&self) -> BTreeMap<u64, ReplicaNode> {
        self.members
            .iter()
            .map(|(replica, (node, address))| {
                let node = ReplicaNode {
                    node_id: node.0,
                    address: address.clone(),
                };
                (*replica, node)
            })
            .collect()
    }

    async fn initialize(&self) {
        match self.group.raft().initialize(self.nodes()).await {
            Ok(()) => tracing::info!(group = self.group.id(), "wrote the first membership"),
            // Another member was faster: its log or vote has arrived meanwhile.
            Err(e) if matches!(e.api_error(), Some(InitializeError::NotAllowed(_))) => {}
            Err(error) => {
                tracing::error!(group = self.group.id(), %error, "could not write the first membership");
            }
        }
    }
}
