//! Incoming AppendEntries.
//!
//! The transport delivers requests in arrival order and must not be blocked. Each is put into openraft's queue at once, which keeps
//! that order, and a task waits for its answer. Memory is bounded by the transport's in-flight limits, since a pending reply holds
//! its permit.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use openraft::entry::RaftEntry;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, ConflictHint};

use super::codec::{AppendAnswer, StreamResult, encode_append_reply};
use super::group::Group;
use super::hints;
use super::types::{TypeConfig, log_pos};
use crate::rpc::{Replier, status};

/// Heartbeats that a replica accepts while its disk is stuck: 25 s of them by default. It refuses further ones.
pub(super) const MAX_PENDING_HEARTBEATS: usize = 256;

type Request = AppendEntriesRequest<TypeConfig>;
type Answer = Result<StreamResult, RaftError<TypeConfig>>;

/// Passes a request to openraft, and replies when its entries are synced.
pub(super) fn answer_append(group: Arc<Group>, request: Request, reply: Replier) {
    if has_diverged(&group, &request) {
        return reject_as_diverged(reply);
    }
    let ahead = hints::ahead(&group, &request);
    start_now(async move {
        let answer = group.raft().append_entries(request).await;
        send_reply(&group, answer, ahead, reply);
    });
}

/// Whether a request carries no entries and follows an entry that is synced here, so that it depends on no earlier request.
pub(super) fn is_heartbeat(group: &Group, request: &Request) -> bool {
    let is_synced =
        |prev| group.log_contains(&prev) && group.journal.synced() >= Some(log_pos(&prev));
    request.entries.is_empty() && request.prev_log_id.is_none_or(is_synced)
}

/// Answers a heartbeat without waiting for the disk. openraft's core waits while it saves a vote, and heartbeats that wait for a
/// slow disk would fill the urgent connection and block pings and votes.
///
/// Why is it safe to acknowledge the leader that the saved vote names? A later vote is saved before it is granted, so this replica
/// has not helped to elect anybody else.
pub(super) fn answer_heartbeat(group: Arc<Group>, request: Request, reply: Replier) {
    const DISK_BUSY_MESSAGE: &str = "this replica is waiting for its disk";
    if has_diverged(&group, &request) {
        return reject_as_diverged(reply);
    }
    let Ok(pending) = Arc::clone(&group.heartbeat_permits).try_acquire_owned() else {
        return reply.error(status::NOT_READY, DISK_BUSY_MESSAGE);
    };
    let leader = request.vote.leader_id;
    let follows = group.journal.vote().is_some_and(|saved| {
        saved.committed && saved.term == leader.term && saved.voted_for == Some(leader.voted_for)
    });
    let reply = if follows && !group.has_stopped() {
        send_reply(&group, Ok(Ok(request.prev_log_id)), None, reply);
        None
    } else {
        Some(reply)
    };
    start_now(async move {
        let _pending = pending;
        let mut answer = std::pin::pin!(group.raft().append_entries(request));
        if let Some(reply) = reply {
            let patience = Duration::from_millis(group.raft().config().election_timeout_min);
            if let Ok(answer) = tokio::time::timeout(patience, &mut answer).await {
                return send_reply(&group, answer, None, reply);
            }
            reply.error(status::NOT_READY, DISK_BUSY_MESSAGE);
        }
        let _ = answer.await;
    });
}

/// Runs `work` until it first waits, and the rest in a task. Tasks alone would start in any order.
pub(super) fn start_now(work: impl Future<Output = ()> + Send + 'static) {
    let mut work = Box::pin(work);
    if work.as_mut().now_or_never().is_none() {
        tokio::spawn(work);
    }
}

/// Whether the request contradicts an entry committed here ([`Group::check_divergence`]).
fn has_diverged(group: &Group, request: &Request) -> bool {
    let places = request.prev_log_id.iter().map(log_pos);
    let places = places.chain(request.entries.iter().map(|entry| log_pos(&entry.log_id())));
    group.check_divergence(request.vote.leader_id.term, places)
}

fn reject_as_diverged(reply: Replier) {
    let reason = "this replica's log has diverged from the leader's and is being truncated";
    reply.error(status::NOT_READY, reason);
}

fn send_reply(
    group: &Group,
    answer: Answer,
    ahead: Option<ConflictHint<TypeConfig>>,
    reply: Replier,
) {
    match answer {
        Ok(result) => reply.ok(vec![encode_append_reply(&AppendAnswer {
            result,
            ahead,
            has_no_readers: !group.has_readers(),
        })]),
        Err(fatal) => reply.error(
            status::HANDLER_FAILED,
            &format!("the replica stopped: {fatal}"),
        ),
    }
}
