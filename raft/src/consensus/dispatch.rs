//! The receiving side of Raft messages: from the transport to the replica they are meant for.
//!
//! A Raft message names the group and the replica. One that names another replica than the one here
//! comes from a peer with an old view (a replica id is never reused) and is refused, so that a
//! re-created replica never answers for its predecessor.

use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::envelope::{self, Envelope};
use openraft::EntryPayload;
use openraft::raft::{TransferLeaderRequest, VoteResponse};
use openraft::storage::{Snapshot, SnapshotMeta};

use super::codec::{
    AppendMessage, GroupStateMessage, GroupStateReply, QuiesceMessage, QuiesceReply,
    SnapshotMessage, TransferMessage, VoteMessage, VoteReply, VoteWire, append_request_from_wire,
    encode_vote_reply, optional_log_id_from_wire,
};
use super::group::Group;
use super::groups::Groups;
use super::history::rpc as history;
use super::inbound::{answer_append, answer_heartbeat, is_heartbeat};
use super::repair;
use super::snapshot::DecodedSnapshot;
use super::types::{AppRecord, Entry, StoredMembership, decode_membership};
use crate::rpc::{ConnInfo, Replier, methods, status};

/// Routes incoming Raft messages to this node's replicas.
pub struct RaftDispatcher {
    groups: Arc<Groups>,
}

impl RaftDispatcher {
    pub fn new(groups: Arc<Groups>) -> Self {
        RaftDispatcher { groups }
    }

    /// Handles a request if `method` is a Raft, relay, repair or history method, and otherwise returns it as the error. Never blocks. Must be
    /// called in arrival order.
    pub fn dispatch(
        &self,
        conn: &ConnInfo,
        method: u32,
        payload: Bytes,
        reply: Replier,
    ) -> Result<(), (Bytes, Replier)> {
        let groups = || Arc::clone(&self.groups);
        match method {
            methods::APPEND_ENTRIES => self.handle_append(conn, payload, reply),
            methods::VOTE => self.handle_vote(payload, reply, false),
            methods::PRE_VOTE => self.handle_vote(payload, reply, true),
            methods::SNAPSHOT => self.handle_snapshot(conn, payload, reply),
            methods::TRANSFER_LEADER => self.handle_transfer(payload, reply),
            methods::QUIESCE => self.handle_groups(payload, reply, Groups::on_quiesce),
            methods::HEARTBEATS => self.handle_groups(payload, reply, Groups::on_heartbeats),
            methods::GROUP_STATE => self.handle_group_state(payload, reply),
            methods::RELAY => self.groups.peers.serve_relay(payload, reply),
            methods::READ_LOG => {
                tokio::spawn(repair::serve_read_log(groups(), payload, reply));
            }
            methods::SEGMENT_DIGESTS => {
                tokio::spawn(repair::serve_segment_digests(groups(), payload, reply));
            }
            methods::READ_CUT => {
                tokio::spawn(repair::serve_snapshot_point(groups(), payload, reply));
            }
            methods::COMPARE_GAP => {
                tokio::spawn(repair::gaps::serve_gap(groups(), payload, reply));
            }
            methods::HISTORY_STATE => history::serve_history_state(&self.groups, payload, reply),
            methods::READ_FILE => {
                tokio::spawn(history::serve_read_file(groups(), payload, reply));
            }
            _ => return Err((payload, reply)),
        }
        Ok(())
    }

    /// Decodes a message and finds the replica that it is sent `to`. `None` if the request was refused.
    fn route<M: Envelope>(
        &self,
        payload: Bytes,
        reply: Replier,
        to: fn(&M) -> (u64, u64),
    ) -> Option<(M, Arc<Group>, Replier)> {
        let (message, reply) = reply.decode(payload)?;
        let (group, replica) = to(&message);
        let reason = match self.groups.get(group) {
            Some(found) if found.replica_id() == replica => return Some((message, found, reply)),
            Some(found) => format!(
                "group {group} has replica {} here, not {replica}",
                found.replica_id()
            ),
            None => format!("group {group} has no replica here"),
        };
        reply.error(status::NOT_READY, &reason);
        None
    }

    fn handle_append(&self, conn: &ConnInfo, payload: Bytes, reply: Replier) {
        let to = |message: &AppendMessage| (message.group, message.replica);
        let Some((message, group, reply)) = self.route(payload, reply, to) else {
            return;
        };
        let request = match append_request_from_wire(message) {
            Ok(request) => request,
            Err(e) => {
                tracing::warn!(group = group.id(), peer = %conn.peer, error = %e, "refused AppendEntries");
                return reply.error(status::HANDLER_FAILED, &e.to_string());
            }
        };
        group.latest_term.note_leader(&request.vote);
        group.record_leader_commit(&request.vote, request.leader_commit.as_ref());
        group.wake_for_append(&request);
        if is_heartbeat(&group, &request) {
            return answer_heartbeat(group, request, reply);
        }
        if let Some(reason) = group.disk_space_rejection(&request) {
            return reply.error(status::NOT_READY, reason);
        }
        let lacks =
            |entry: &&Entry| is_damage_placeholder(entry) && !group.log_contains(&entry.log_id);
        if let Some(entry) = request.entries.iter().find(lacks) {
            let reason = format!(
                "entry {} is damaged at the leader, and missing here",
                entry.log_id
            );
            reply.error(status::NOT_READY, &reason);
            *group.replication_blocked_reason.lock() = format!(
                "{reason}: replication resumes at offset {} once a replica has it again, or once its whole segment is trimmed",
                group.journal().next_offset()
            );
            return;
        }
        if !request.entries.is_empty() {
            group.replication_blocked_reason.lock().clear();
        }
        answer_append(group, request, reply);
    }

    fn handle_vote(&self, payload: Bytes, reply: Replier, pre_vote: bool) {
        let to = |message: &VoteMessage| (message.group, message.replica);
        let Some((message, group, reply)) = self.route(payload, reply, to) else {
            return;
        };
        if group.must_refuse_votes() {
            let reason = "this replica may have lost acknowledged entries and does not vote";
            return reply.error(status::NOT_READY, reason);
        }
        group.wake_for_vote();
        let request = message.into_request(group.with_metrics(|m| m.vote));
        if group.is_below_floor(request.last_log_id.as_ref().map(super::types::log_pos)) {
            let reason = "this replica may have lost acknowledged entries, and votes only for the longest log";
            return reply.error(status::NOT_READY, reason);
        }
        if pre_vote
            && let Some(leader) = group.vote_if_leader_healthy(request.vote.leader_id.voted_for)
        {
            return reply.ok(vec![encode_vote_reply(&VoteResponse::new(
                leader, None, false,
            ))]);
        }
        tokio::spawn(async move {
            let response = if pre_vote {
                group.end_startup_lease().await;
                let response = group.raft().pre_vote(request.clone()).await;
                if let Ok(answer) = &response {
                    group.take_over_campaign(&request, answer).await;
                }
                response
            } else {
                let response = group.raft().vote(request.clone()).await;
                if let Ok(answer) = &response {
                    group.resolve_split_vote(&request, answer).await;
                }
                response
            };
            match response {
                Ok(response) => reply.ok(vec![encode_vote_reply(&response)]),
                Err(e) => reply.error(status::HANDLER_FAILED, &e.to_string()),
            }
        });
    }

    fn handle_snapshot(&self, conn: &ConnInfo, payload: Bytes, reply: Replier) {
        let to = |message: &SnapshotMessage| (message.group, message.replica);
        let Some((message, group, reply)) = self.route(payload, reply, to) else {
            return;
        };
        let membership = match decode_membership(message.membership) {
            Ok(membership) => membership,
            Err(e) => return reply.error(status::HANDLER_FAILED, &e.to_string()),
        };
        let meta = SnapshotMeta {
            last_log_id: optional_log_id_from_wire(message.last),
            last_membership: StoredMembership::new(
                optional_log_id_from_wire(message.membership_at),
                membership,
            ),
        };
        let snapshot = Snapshot {
            meta,
            snapshot: message.body,
        };
        if let Err(e) = DecodedSnapshot::from_openraft(&snapshot.meta, snapshot.snapshot.clone()) {
            tracing::warn!(group = group.id(), peer = %conn.peer, error = %e, "refused a snapshot");
            return reply.error(status::HANDLER_FAILED, &e.to_string());
        }
        let vote = message.vote.vote();
        let Some(install) = group.install_lock.try_begin() else {
            let reason = "this replica is still installing a snapshot";
            return reply.error(status::NOT_READY, reason);
        };
        tokio::spawn(async move {
            let _install = install;
            group.wake();
            match group.raft().install_full_snapshot(vote, snapshot).await {
                Ok(response) => {
                    // openraft skips a snapshot whose entries are committed here, and answers before they are synced.
                    if let Err(e) = group.journal.drain().await {
                        return reply.error(status::HANDLER_FAILED, &e.to_string());
                    }
                    let response = VoteReply {
                        vote: VoteWire::from(&response.vote),
                        granted: true,
                        last: None,
                    };
                    reply.ok(vec![envelope::encode(&response)]);
                }
                Err(e) => reply.error(status::HANDLER_FAILED, &e.to_string()),
            }
        });
    }

    fn handle_transfer(&self, payload: Bytes, reply: Replier) {
        let to = |message: &TransferMessage| (message.group, message.replica);
        let Some((message, group, reply)) = self.route(payload, reply, to) else {
            return;
        };
        group.wake();
        if message.to == message.replica && !group.accepts_started_transfer() {
            let reason = "this replica's log has to be repaired before it may lead";
            return reply.error(status::NOT_READY, reason);
        }
        let last = optional_log_id_from_wire(message.last);
        let request = TransferLeaderRequest::new(message.from.vote(), message.to, last);
        tokio::spawn(async move {
            match group.raft().handle_transfer_leader(request).await {
                Ok(Ok(())) => reply.ok(Vec::new()),
                Ok(Err(refused)) => reply.error(status::NOT_READY, &refused.to_string()),
                Err(e) => reply.error(status::HANDLER_FAILED, &e.to_string()),
            }
        });
    }

    fn handle_groups(
        &self,
        payload: Bytes,
        reply: Replier,
        handle: fn(&Groups, QuiesceMessage) -> QuiesceReply,
    ) {
        if let Some((message, reply)) = reply.decode::<QuiesceMessage>(payload) {
            let answer = handle(&self.groups, message);
            reply.ok(vec![envelope::encode(&answer)]);
        }
    }

    fn handle_group_state(&self, payload: Bytes, reply: Replier) {
        if let Some((message, reply)) = reply.decode::<GroupStateMessage>(payload) {
            let (groups, ids) = (&self.groups, message.groups.iter());
            // The sender may be looking for a quiesced leader, so wake the groups that this node leads.
            let asked = ids.clone().filter_map(|id| groups.get(*id));
            asked.for_each(|group| group.wake_if_leader());
            let answer = GroupStateReply {
                open: ids.clone().map(|id| groups.get(*id).is_some()).collect(),
                suspect: ids
                    .clone()
                    .map(|id| {
                        groups.suspect_replicas.is_suspect(*id)
                            || groups.volume_replacement.is_pending_for(*id)
                    })
                    .collect(),
                voted_terms: ids.clone().map(|id| groups.voted_term(*id)).collect(),
                log_ends: ids
                    .clone()
                    .map(|id| groups.log_end(*id).map(|end| (end.term, end.index)))
                    .collect(),
                led: ids
                    .clone()
                    .copied()
                    .filter(|id| groups.get(*id).is_some_and(|group| group.is_leader()))
                    .collect(),
                unfit: ids
                    .copied()
                    .filter(|id| {
                        groups
                            .get(*id)
                            .is_none_or(|group| !group.is_good_transfer_target())
                    })
                    .collect(),
            };
            reply.ok(vec![envelope::encode(&answer)]);
        }
    }
}

fn is_damage_placeholder(entry: &Entry) -> bool {
    matches!(entry.payload, EntryPayload::Normal(AppRecord::Damaged))
}
