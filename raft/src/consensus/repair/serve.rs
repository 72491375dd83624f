//! Serves repair requests, from an open log or from the intact part of a replica that is down.
//!
//! A replica serves only validated batches and stops before its own damage. Concurrent reads are limited, so memory and
//! disk load do not grow with the number of requests. They share the rate limit of catch-up.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use imprint_proto::envelope;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout};

use super::wire::{
    DigestWire, DigestsMessage, DigestsReply, MAX_DIGESTS, ReadLogMessage, START_ONLY,
    encode_repair_reply,
};
use crate::consensus::groups::Groups;
use crate::consensus::snapshot::encode_snapshot;
use crate::disk::offloaded;
use crate::journal::ReadError;
use crate::rpc::{Replier, status};

/// The most batch bytes in one reply, unless a single batch is larger.
const MAX_REPLY_BYTES: u64 = 1 << 20;
/// How long a leader may take to confirm that it leads.
const CONFIRM_LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The most repair requests served at once. Further ones wait without holding any batches.
pub(crate) const MAX_CONCURRENT_REPAIR_READS: usize = 4;
/// The longest wait of one read for the catch-up limit. A limit that is set very low must not keep a replica damaged.
const MAX_PACE_WAIT: Duration = Duration::from_millis(250);
/// The timeout assumed for requests from older nodes, which send none.
const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits for a permit to serve a request. `None` if the request timed out or its sender no longer waits.
pub(crate) async fn acquire_permit(
    groups: &Groups,
    timeout_ms: u32,
    reply: Replier,
) -> Option<(RepairPermit<'_>, Replier)> {
    let waits = match timeout_ms {
        0 => DEFAULT_REQUEST_TIMEOUT,
        given => Duration::from_millis(given.into()),
    };
    match timeout(waits, groups.repair_permits.acquire()).await {
        // The semaphore is never closed.
        Ok(turn) => reply.is_wanted().then_some((turn.ok()?, reply)),
        Err(_) => {
            let reason = format!("the request timed out after {waits:?} in the queue");
            reply.error(status::TIMED_OUT, &reason);
            None
        }
    }
}

type RepairPermit<'a> = SemaphorePermit<'a>;

pub(crate) async fn serve_read_log(groups: Arc<Groups>, payload: Bytes, reply: Replier) {
    let Some((message, reply)) = reply.decode::<ReadLogMessage>(payload) else {
        return;
    };
    let limit = &groups.catch_up_limit;
    let is_paced = message.from_offset != START_ONLY
        && timeout(MAX_PACE_WAIT, limit.wait_until_allowed())
            .await
            .is_ok();
    let Some((_turn, reply)) = acquire_permit(&groups, message.timeout_ms, reply).await else {
        return;
    };
    match read_log_reply(&groups, message).await {
        Ok(parts) => {
            // A read that did not wait for its turn leaves no debt, which would starve the catch-up.
            if is_paced {
                limit.charge(parts.iter().map(|part| part.len() as u64).sum());
            }
            reply.ok(parts);
        }
        Err(reason) => reply.error(status::NOT_READY, &reason),
    }
}

async fn read_log_reply(groups: &Groups, message: ReadLogMessage) -> Result<Vec<Bytes>, String> {
    let (from, max) = (message.from_offset, message.max_bytes.min(MAX_REPLY_BYTES));
    if let Some(down) = groups.offline_replica(message.group) {
        let patient = down.damaged_log.clone();
        let read = move || patient.read(from, max, message.unproved);
        let pieces = offloaded(down.owner.io(), read).await;
        // An error would not tell a replica that lacks the batch from one that has yet to open.
        let pieces = pieces.map_err(|e| e.to_string())?.unwrap_or_default();
        let (start, end) = down.damaged_log.start_and_end_offset();
        return Ok(encode_repair_reply(start..end, false, true, &pieces, None));
    }
    let group = groups.get(message.group);
    let group = group.ok_or_else(|| format!("group {} has no replica here", message.group))?;
    let leads = message.word && group.is_leader() && {
        let deadline = Instant::now() + CONFIRM_LEADER_TIMEOUT;
        group.linearize(deadline).await.is_ok()
    };
    // Read the log end after confirming leadership, so that it covers everything appended until then.
    let (start, end) = (
        group.journal().start_offset(),
        group.journal().next_offset(),
    );
    let journal = Arc::clone(group.journal());
    let read = move || journal.read_for_peer(from, max, message.unproved);
    let read = offloaded(group.journal().io(), read).await;
    let read = read.map_err(|e| e.to_string())?;
    let is_outside = matches!(
        read,
        Err(ReadError::BelowStart { .. } | ReadError::AboveEnd { .. })
    );
    let pieces = read.unwrap_or_default();
    let leads = leads && group.is_leader();
    let manifest = (from == START_ONLY).then(|| group.journal().catalog());
    Ok(encode_repair_reply(
        start..end,
        leads,
        !is_outside,
        &pieces,
        manifest.as_deref(),
    ))
}

pub(crate) async fn serve_segment_digests(groups: Arc<Groups>, payload: Bytes, reply: Replier) {
    let Some((message, reply)) = reply.decode::<DigestsMessage>(payload) else {
        return;
    };
    let Some((_turn, reply)) = acquire_permit(&groups, message.timeout_ms, reply).await else {
        return;
    };
    let Some(group) = groups.get(message.group) else {
        let reason = format!("group {} has no replica here", message.group);
        return reply.error(status::NOT_READY, &reason);
    };
    let journal = Arc::clone(group.journal());
    let offsets = message.from_offset..message.to_offset;
    let read = offloaded(group.journal().io(), move || {
        let segments = journal.segments().into_iter();
        let wanted = segments.filter(|segment| offsets.contains(&segment.base_offset));
        journal.kept_digests(offsets.start, wanted.count().min(MAX_DIGESTS))
    })
    .await;
    match read {
        Ok(kept) => {
            let answer = DigestsReply {
                segments: kept.proved.iter().map(DigestWire::from).collect(),
                unproved: kept.unproved.iter().map(DigestWire::from).collect(),
            };
            reply.ok(vec![envelope::encode(&answer)]);
        }
        Err(e) => reply.error(status::HANDLER_FAILED, &e.to_string()),
    }
}

/// Answers [`crate::rpc::methods::READ_CUT`] with the leader's snapshot. For a data partition, that is where its log starts.
pub(crate) async fn serve_snapshot_point(groups: Arc<Groups>, payload: Bytes, reply: Replier) {
    let Some((message, reply)) = reply.decode::<DigestsMessage>(payload) else {
        return;
    };
    let Some((_turn, reply)) = acquire_permit(&groups, message.timeout_ms, reply).await else {
        return;
    };
    let Some(group) = groups.get(message.group).filter(|group| group.is_leader()) else {
        let reason = format!(
            "this node is not the leader of Raft group {}",
            message.group
        );
        return reply.error(status::NOT_READY, &reason);
    };
    match group.raft().get_snapshot().await {
        Ok(Some(snapshot)) => reply.ok(vec![encode_snapshot(&snapshot)]),
        Ok(None) => reply.error(status::NOT_READY, "the log was never trimmed"),
        Err(e) => reply.error(status::HANDLER_FAILED, &e.to_string()),
    }
}
