//! One heartbeat from node to node, for all partitions of a leader.
//!
//! A heartbeat through openraft costs nearly as much as an append. With thousands of partitions awake they would saturate the
//! processors, time out, and cause elections. So a node lists its partitions in one call to each peer, and a follower that
//! still has that leader postpones its election timer, as when it wakes. openraft takes no part, so the leader's lease runs out,
//! and the next write renews it ([`super::lease`]).
//!
//! A follower that has another vote or lacks the commit index gets an ordinary heartbeat, and so do all on a node with an older binary.

use std::collections::BTreeMap;
use std::sync::Arc;

use imprint_proto::ids::NodeId;
use tokio::time::Instant;

use crate::consensus::codec::{LogIdWire, QuiesceItem, QuiesceMessage, QuiesceReply, VoteWire};
use crate::consensus::inbound::start_now;
use crate::consensus::quiesce::ask_about_groups;
use crate::consensus::{Group, Groups};
use crate::rpc::{PeerTable, RpcError, methods};

/// The most ordinary heartbeats that one reply causes. An overloaded follower lacks many commit indexes.
const MAX_ORDINARY_HEARTBEATS: usize = 64;

/// The heartbeats of one interval, by the follower's node.
#[derive(Default)]
pub(super) struct NodeHeartbeats(BTreeMap<NodeId, Vec<(Arc<Group>, QuiesceItem)>>);

impl NodeHeartbeats {
    /// Adds a Raft group that this node leads. False if that needs an ordinary heartbeat: a linearizable read may wait for one, and a
    /// leader that waits for its disk must not hold off an election.
    pub(super) fn add(&mut self, group: &Arc<Group>) -> bool {
        if group.has_state_machine
            || group.followers.pacing.is_hurried()
            || !group.journal.has_room()
        {
            return false;
        }
        let added = group.with_metrics(|m| {
            let committed = m.cluster_committed.filter(|_| group.reaches_quorum(m))?;
            for (&replica, node) in m.membership_config.membership().nodes() {
                let item = QuiesceItem {
                    group: group.id,
                    replica,
                    vote: VoteWire::from(&m.vote),
                    last: LogIdWire::from(&committed),
                };
                if replica != group.replica {
                    let items = self.0.entry(NodeId(node.node_id)).or_default();
                    items.push((Arc::clone(group), item));
                }
            }
            Some(())
        });
        added.inspect(|()| group.postpone_elections()).is_some()
    }

    pub(super) fn send(self, peers: &Arc<PeerTable>) {
        for (node, items) in self.0.into_iter().filter(|(node, _)| peers.is_alive(*node)) {
            // In time to share a socket write with the ping of this tick.
            start_now(send(Arc::clone(peers), node, items));
        }
    }
}

async fn send(peers: Arc<PeerTable>, node: NodeId, items: Vec<(Arc<Group>, QuiesceItem)>) {
    let Some(peer) = peers.get(node) else { return };
    let groups = items.iter().map(|(_, item)| item.clone()).collect();
    let sent = Instant::now();
    match ask_about_groups(&peers, &peer, methods::HEARTBEATS, groups).await {
        Ok(Some(agreed)) => {
            let mut behind = Vec::new();
            for ((group, item), agreed) in items.iter().zip(agreed) {
                match agreed {
                    true => group.followers.node_heartbeats.record(item.replica, sent),
                    false => behind.push(group),
                }
            }
            // In turns, since some may never agree.
            let round = peer.stats().method(methods::HEARTBEATS).calls.get() as usize;
            let first = round.wrapping_mul(MAX_ORDINARY_HEARTBEATS) % behind.len().max(1);
            let turn = behind.iter().cycle().skip(first);
            turn.take(MAX_ORDINARY_HEARTBEATS.min(behind.len()))
                .for_each(|group| group.send_heartbeat());
        }
        Ok(None) | Err(RpcError::Remote { .. }) => {
            items.iter().for_each(|(group, _)| group.send_heartbeat());
        }
        Err(_) => {}
    }
}

impl Groups {
    /// Answers [`methods::HEARTBEATS`]: for each Raft group, whether its replica follows that leader and knows its commit index.
    pub(crate) fn on_heartbeats(&self, message: QuiesceMessage) -> QuiesceReply {
        let agrees = |item: &QuiesceItem| {
            let group = self.get(item.group)?;
            let (vote, committed) = (item.vote.vote(), Some(item.last.log_id()));
            group.latest_term.note_leader(&vote);
            let knows = group.with_metrics(|m| {
                let follows = group.replica == item.replica && m.vote == vote;
                follows.then_some(m.local_committed >= committed)
            })?;
            group.postpone_elections();
            group.record_leader_commit(&vote, committed.as_ref());
            Some(knows)
        };
        let agreed = message.groups.iter().map(|item| agrees(item) == Some(true));
        QuiesceReply {
            asleep: agreed.collect(),
        }
    }
}
