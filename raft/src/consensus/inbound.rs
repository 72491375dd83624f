//! Incoming AppendEntries: one ordered, pipelined queue per connection and Raft group.
//!
//! The transport delivers requests in arrival order and must not be blocked; openraft takes a stream of requests and answers
//! in order. An [`AppendQueue`] joins the two: a queue, a task that feeds the stream, and the pending replies in request order.
//!
//! Invariants:
//! * A queue's requests reach openraft in arrival order, and each is answered exactly once.
//! * When openraft ends a stream early (a conflict, a higher vote), the requests already fed to that stream are rejected too.
//!   Later ones go through a new stream.
//! * Memory is bounded by the transport's in-flight limits, since a pending reply holds its permit.
//! * A queue that has been idle for [`QUEUE_IDLE_TIMEOUT`] ends, so dead connections leave nothing behind.
//!
//! Heartbeats bypass the queues: see [`answer_heartbeat`].

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::mpsc;

use super::codec::{StreamResult, encode_append_reply};
use super::group::Group;
use super::types::{TypeConfig, log_pos};
use crate::rpc::{Replier, status};

/// An append queue's task ends after this long without a request.
const QUEUE_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Heartbeats that a replica accepts while its disk is stuck: 25 s of them by default. It refuses further ones.
pub(super) const MAX_PENDING_HEARTBEATS: usize = 256;

type Request = AppendEntriesRequest<TypeConfig>;

/// The append queue of one connection and replica. A task feeds its requests to openraft in order.
#[derive(Clone)]
pub(crate) struct AppendQueue {
    queue: mpsc::UnboundedSender<(Request, Replier)>,
    replica: Weak<Group>,
}

impl AppendQueue {
    /// Creates a queue for `group` and spawns its task.
    pub(crate) fn open(group: Arc<Group>) -> AppendQueue {
        let (queue, requests) = mpsc::unbounded_channel();
        let into = Arc::downgrade(&group);
        tokio::spawn(run(group, requests));
        AppendQueue {
            queue,
            replica: into,
        }
    }

    /// Whether the queue feeds this instance of the replica. Reopening a replica after a repair creates a new instance.
    pub(crate) fn feeds_replica(&self, group: &Arc<Group>) -> bool {
        std::ptr::eq(self.replica.as_ptr(), Arc::as_ptr(group))
    }

    /// Queues a request, or returns it if the queue's task has ended.
    pub(crate) fn push(
        &self,
        request: Request,
        reply: Replier,
    ) -> Result<(), Box<(Request, Replier)>> {
        self.queue.send((request, reply)).map_err(|e| Box::new(e.0))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }
}

/// Whether a request carries no entries and follows an entry that is synced here, so that it depends on no earlier request.
pub(super) fn is_heartbeat(group: &Group, request: &Request) -> bool {
    let is_synced =
        |prev| group.log_contains(&prev) && group.journal.synced() >= Some(log_pos(&prev));
    request.entries.is_empty() && request.prev_log_id.is_none_or(is_synced)
}

/// Answers a heartbeat without waiting for the disk. openraft answers only after syncing all earlier appends, and heartbeats that
/// wait for a slow disk would fill the urgent connection and block pings and votes.
///
/// Why is it safe to acknowledge the leader that the saved vote names? A later vote is saved before it is granted, so this replica
/// has not helped to elect anybody else.
pub(super) fn answer_heartbeat(group: Arc<Group>, request: Request, reply: Replier) {
    const DISK_BUSY_MESSAGE: &str = "this replica is waiting for its disk";
    let Some((request, reply)) = reject_if_diverged(&group, (request, reply)) else {
        return;
    };
    let Ok(pending) = Arc::clone(&group.heartbeat_permits).try_acquire_owned() else {
        return reply.error(status::NOT_READY, DISK_BUSY_MESSAGE);
    };
    let leader = request.vote.leader_id;
    let follows = group.journal.vote().is_some_and(|saved| {
        saved.committed && saved.term == leader.term && saved.voted_for == Some(leader.voted_for)
    });
    let mut reply = Some(reply);
    if follows && !group.has_stopped() {
        send_append_reply(&group, Some(Ok(Ok(request.prev_log_id))), reply.take());
    }
    tokio::spawn(async move {
        let _pending = pending;
        let results = group
            .raft()
            .stream_append(futures_util::stream::iter([request]));
        futures_util::pin_mut!(results);
        if let Some(reply) = reply {
            let patience = Duration::from_millis(group.raft().config().election_timeout_min);
            if let Ok(result) = tokio::time::timeout(patience, results.next()).await {
                send_append_reply(&group, result, Some(reply));
                return;
            }
            reply.error(status::NOT_READY, DISK_BUSY_MESSAGE);
        }
        results.next().await;
    });
}

async fn run(group: Arc<Group>, mut requests: mpsc::UnboundedReceiver<(Request, Replier)>) {
    while let Ok(Some(first)) = tokio::time::timeout(QUEUE_IDLE_TIMEOUT, requests.recv()).await {
        if let Some(first) = reject_if_diverged(&group, first) {
            run_stream(&group, first, &mut requests).await;
        }
    }
    requests.close();
    while let Some((_, reply)) = requests.recv().await {
        reply.error(status::NOT_READY, "the replication stream ended; retry");
    }
}

/// Passes the request through, unless it contradicts an entry committed here ([`Group::check_divergence`]). Then replies with an
/// error.
fn reject_if_diverged(
    group: &Group,
    (request, reply): (Request, Replier),
) -> Option<(Request, Replier)> {
    let term = request.vote.leader_id.term;
    let places = request.prev_log_id.iter().map(log_pos);
    let places = places.chain(request.entries.iter().map(|entry| log_pos(&entry.log_id())));
    if !group.check_divergence(term, places) {
        return Some((request, reply));
    }
    reply.error(
        status::NOT_READY,
        "this replica's log has diverged from the leader's and is being truncated",
    );
    None
}

/// Feeds requests to one openraft stream until the stream ends or the queue goes idle.
async fn run_stream(
    group: &Arc<Group>,
    first: (Request, Replier),
    requests: &mut mpsc::UnboundedReceiver<(Request, Replier)>,
) {
    let mut waiting = VecDeque::from([first.1]);
    let (feed, feed_rx) = mpsc::unbounded_channel();
    // If the stream has already ended, `results` reports that below.
    let _ = feed.send(first.0);
    let input = futures_util::stream::unfold(feed_rx, |mut rx| async move {
        rx.recv().await.map(|request| (request, rx))
    });
    let results = group.raft().stream_append(input);
    futures_util::pin_mut!(results);
    loop {
        let idle = waiting.is_empty();
        tokio::select! {
            biased;
            result = results.next(), if !idle => {
                let reply = waiting.pop_front();
                if !send_append_reply(group, result, reply) {
                    break;
                }
            }
            request = tokio::time::timeout(QUEUE_IDLE_TIMEOUT, requests.recv()) => match request {
                Ok(Some(next)) => {
                    if let Some((request, reply)) = reject_if_diverged(group, next) {
                        waiting.push_back(reply);
                        let _ = feed.send(request);
                    }
                }
                Ok(None) => break,
                Err(_) if idle => break,
                Err(_) => {}
            },
        }
    }
    reject_queued_requests(waiting);
}

/// Replies to one request. Returns false if the stream has ended.
fn send_append_reply(
    group: &Group,
    result: Option<Result<StreamResult, openraft::errors::Fatal<TypeConfig>>>,
    reply: Option<Replier>,
) -> bool {
    let Some(reply) = reply else { return false };
    match result {
        Some(Ok(result)) => {
            reply.ok(vec![encode_append_reply(&result, !group.has_readers())]);
            result.is_ok()
        }
        Some(Err(fatal)) => {
            reply.error(
                status::HANDLER_FAILED,
                &format!("the replica stopped: {fatal}"),
            );
            false
        }
        None => {
            reply.error(status::HANDLER_FAILED, "the replica stopped");
            false
        }
    }
}

/// Rejects the requests queued after the one that ended the stream. The leader resends their entries.
fn reject_queued_requests(mut waiting: VecDeque<Replier>) {
    for reply in waiting.drain(..) {
        reply.error(
            status::NOT_READY,
            "an earlier append of this stream was refused",
        );
    }
}
