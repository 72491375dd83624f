//! The two requests between replicas, both sides: the state of a replica's history, and a byte range of a file.
//!
//! Neither wakes a Raft group. The sender of a file applies the limits: a learner's copies count against the move throttle, and
//! a voter's against the catch-up limit, unless a pending manifest change waits for them. A replica's
//! [credit](crate::consensus::credit) is spent first.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use imprint_proto::envelope;
use imprint_proto::ids::NodeId;

use super::History;
use super::directory::{Directory, find_file};
use crate::consensus::Groups;
use crate::consensus::catchup::CatchUpLimit;
use crate::consensus::repair::acquire_permit;
use crate::disk::{OpenMode, is_media_error};
use crate::journal::LogPos;
use crate::journal::history::{FileHash, Manifest, Row};
use crate::rpc::{CallOptions, Class, Replier, RpcError, methods, status};

/// The most bytes in one reply to [`ReadFileMessage`].
pub(super) const MAX_READ_BYTES: u64 = 1 << 20;
/// The timeout of a request on the bulk connection. The peer spends at most half of it waiting for a rate limit.
const BULK_TIMEOUT_MS: u32 = 10_000;

imprint_proto::envelope! {
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct HistoryStateMessage: version 0, compat 0 {
        group: u64,
        /// Also send the manifest and the list of missing files, which may take megabytes.
        with_manifest: bool,
    }
}

imprint_proto::envelope! {
    /// The reply to [`HistoryStateMessage`]. Every field refers to one manifest.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct HistoryStateReply: version 0, compat 0 {
        replica: u64,
        /// The last entry in the manifest.
        last: Option<LogPos>,
        /// The total length of the history files that are absent or damaged, and not uploaded.
        missing_bytes: u64,
        /// Whether the outputs of the pending manifest change are durable here.
        has_outputs: bool,
        /// Why the replica lacks an output; empty if nothing has failed.
        error: String,
        /// The cause of `error` is on that node, so waiting is unlikely to help.
        is_refusal: bool,
        manifest: Option<Manifest>,
        missing: Vec<FileHash>,
    }
}

imprint_proto::envelope! {
    /// Asks for up to `max_bytes` of a history file. The reply is those bytes, at least one, with no envelope.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct ReadFileMessage: version 0, compat 0 {
        group: u64,
        /// The replica that asks.
        reader: u64,
        file: FileHash,
        position: u64,
        max_bytes: u64,
        /// A [`Purpose`]. An unknown one counts as a copy.
        purpose: u8,
        timeout_ms: u32,
    }
}

/// Why a file is read. The numbers are part of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// For the asking replica's own copy. Refused if the file is known to be damaged.
    Copy = 0,
    /// As `Copy`, but also from a damaged file.
    Salvage = 1,
    /// For a client, who is waiting, so without a rate limit. The caller verifies the bytes.
    Client = 2,
    /// A copy had the wrong hash: the file should be checked.
    Check = 3,
    /// The file's object in the bucket is missing or altered, and should be checked.
    CheckObject = 4,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadFileError {
    /// The request waited too long for a rate limit or a read permit, and may be repeated at once.
    #[error("it is busy")]
    Busy,
    #[error("its copy is damaged")]
    Damaged,
    #[error("it does not have the file")]
    Absent,
    #[error("{0}")]
    Other(String),
}

/// Another replica's manifest, and the files that the replica lacks, including those of a pending manifest change.
#[derive(Debug, Clone)]
pub struct HistoryState {
    pub manifest: Arc<Manifest>,
    pub missing: Vec<FileHash>,
}

impl History<'_> {
    /// Reads exactly `bytes` of a history file on `node`, for a client. The caller must verify them.
    pub async fn read_for_client(
        &self,
        node: NodeId,
        file: FileHash,
        bytes: Range<u64>,
    ) -> Result<Bytes, String> {
        let read = self.read_range(node, file, bytes, Purpose::Client).await;
        read.map_err(|error| error.to_string())
    }

    pub async fn state_of(&self, node: NodeId) -> Result<HistoryState, String> {
        let reply = self.ask_state(node, true).await?;
        let manifest = reply.manifest.ok_or("the reply lacks the manifest")?;
        manifest.check().map_err(|error| error.to_string())?;
        Ok(HistoryState {
            manifest: Arc::new(manifest),
            missing: reply.missing,
        })
    }

    pub(super) async fn ask_state(
        &self,
        node: NodeId,
        with_manifest: bool,
    ) -> Result<HistoryStateReply, String> {
        let message = envelope::encode(&HistoryStateMessage {
            group: self.group,
            with_manifest,
        });
        let options = match with_manifest {
            true => bulk_options(),
            false => CallOptions::plain(Class::Urgent, self.peers.config().liveness_timeout),
        };
        let peer = self.peers.get(node).ok_or("its address is not known")?;
        let reply = peer.call(methods::HISTORY_STATE, vec![message].into(), options);
        let reply = reply.await.map_err(|error| error.to_string())?;
        envelope::decode(reply).map_err(|error| error.to_string())
    }

    pub(super) async fn read_range(
        &self,
        node: NodeId,
        file: FileHash,
        range: Range<u64>,
        purpose: Purpose,
    ) -> Result<Bytes, ReadFileError> {
        let (mut chunks, mut at) = (Vec::new(), range.start);
        while at < range.end {
            match self.read_chunk(node, file, at..range.end, purpose).await {
                Ok(chunk) => {
                    at += chunk.len() as u64;
                    chunks.push(chunk);
                }
                Err(ReadFileError::Busy) if purpose != Purpose::Client => {}
                Err(error) => return Err(error),
            }
        }
        Ok(match chunks.len() {
            1 => chunks.remove(0),
            _ => chunks.concat().into(),
        })
    }

    /// Reads the beginning of `range`, at least one byte of it.
    pub(super) async fn read_chunk(
        &self,
        node: NodeId,
        file: FileHash,
        range: Range<u64>,
        purpose: Purpose,
    ) -> Result<Bytes, ReadFileError> {
        let max_bytes = (range.end - range.start).min(MAX_READ_BYTES);
        let message = envelope::encode(&ReadFileMessage {
            group: self.group,
            reader: self.replica,
            file,
            position: range.start,
            max_bytes,
            purpose: purpose as u8,
            timeout_ms: BULK_TIMEOUT_MS,
        });
        let peer = self.peers.get(node).filter(|_| self.peers.is_alive(node));
        let peer = peer.ok_or_else(|| ReadFileError::Other("it is down".to_owned()))?;
        let reply = peer.call(methods::READ_FILE, vec![message].into(), bulk_options());
        match reply.await {
            Ok(bytes) if (1..=max_bytes).contains(&(bytes.len() as u64)) => Ok(bytes),
            Ok(bytes) => Err(ReadFileError::Other(format!(
                "it sent {} bytes, expected 1 to {max_bytes}",
                bytes.len()
            ))),
            Err(RpcError::Remote { status, reason, .. }) => Err(match status {
                status::TIMED_OUT => ReadFileError::Busy,
                status::HANDLER_FAILED => ReadFileError::Damaged,
                status::GONE => ReadFileError::Absent,
                _ => ReadFileError::Other(reason),
            }),
            Err(error) => Err(ReadFileError::Other(error.to_string())),
        }
    }

    pub(super) fn own_state(&self, with_manifest: bool) -> HistoryStateReply {
        let (manifest, directory) = (self.journal.manifest(), &self.state.directory);
        let outputs = manifest.pending.as_ref().map(|p| &p.step.outputs[..]);
        let of_files = &directory.totals(&manifest).missing;
        let of_outputs = directory.missing(outputs.unwrap_or_default());
        let failure = directory.change_failure(&manifest);
        let missing = of_files.iter().chain(&of_outputs).filter(|_| with_manifest);
        HistoryStateReply {
            replica: self.replica,
            last: manifest.last,
            missing_bytes: of_files.iter().map(|file| file.bytes).sum(),
            has_outputs: of_outputs.is_empty(),
            is_refusal: failure.as_ref().is_some_and(|failure| failure.is_refusal),
            error: failure.map(|failure| failure.reason).unwrap_or_default(),
            manifest: with_manifest.then(|| Manifest::clone(&manifest)),
            missing: missing.map(|file| file.hash).collect(),
        }
    }
}

fn bulk_options() -> CallOptions {
    CallOptions::plain(Class::Bulk, Duration::from_millis(BULK_TIMEOUT_MS.into()))
}

fn refuse_unknown(group: u64, reply: Replier) {
    let reason = format!("group {group} has no open replica here");
    reply.error(status::NOT_READY, &reason);
}

pub(in crate::consensus) fn serve_history_state(groups: &Groups, payload: Bytes, reply: Replier) {
    let Some((message, reply)) = reply.decode::<HistoryStateMessage>(payload) else {
        return;
    };
    let Some(group) = groups.get(message.group) else {
        return refuse_unknown(message.group, reply);
    };
    group.history().start_copier();
    let state = group.history().own_state(message.with_manifest);
    reply.ok(vec![envelope::encode(&state)]);
}

/// Answers [`methods::READ_FILE`]. The status `HANDLER_FAILED` says that the file is damaged, and `GONE` that it is absent.
pub(in crate::consensus) async fn serve_read_file(
    groups: Arc<Groups>,
    payload: Bytes,
    reply: Replier,
) {
    let Some((message, reply)) = reply.decode::<ReadFileMessage>(payload) else {
        return;
    };
    let Some(group) = groups.get(message.group) else {
        return refuse_unknown(message.group, reply);
    };
    let is = |purpose: Purpose| message.purpose == purpose as u8;
    let history = group.history();
    let (hash, directory) = (message.file, &history.state.directory);
    if is(Purpose::Check) {
        history.report_damage(hash);
    }
    if is(Purpose::CheckObject) {
        history.suspect_object(hash);
    }
    let is_damaged = directory.is_damaged(hash);
    if is_damaged && !is(Purpose::Salvage) && !is(Purpose::Client) {
        return reply.error(status::HANDLER_FAILED, "the file is damaged");
    }
    let Some((name, file)) = find_file(&history.journal.manifest(), hash) else {
        return reply.error(status::NOT_READY, "its manifest does not name the file");
    };
    if !is_damaged && !directory.has(hash) {
        return reply.error(status::GONE, "it does not have the file");
    }
    let left = file.bytes.saturating_sub(message.position);
    let mut len = left.min(message.max_bytes).min(MAX_READ_BYTES);
    if len == 0 {
        return reply.error(status::NOT_READY, "the range is outside of the file");
    }
    let credits = &history.state.file_credits;
    if is(Purpose::Client) {
        // No limit applies.
    } else if let Some(covered) = credits.take(message.reader, len) {
        len = covered;
    } else {
        let learner = history.raft.learner_node(message.reader);
        let learner = learner.and_then(|node| groups.learner_limits.of(node));
        let limits = [learner.as_deref(), groups.copy_limit(history, &message)];
        let limits: Vec<&CatchUpLimit> = limits.into_iter().flatten().collect();
        if !limits.is_empty() {
            credits.open(message.reader);
        }
        let max_wait =
            Duration::from_millis(u64::from(message.timeout_ms.min(BULK_TIMEOUT_MS) / 2));
        let allowed = tokio::time::timeout(max_wait, async {
            for limit in &limits {
                limit.wait_until_allowed().await;
            }
        });
        if allowed.await.is_err() {
            return reply.error(status::TIMED_OUT, "the rate limit is used up");
        }
        len = limits
            .iter()
            .fold(len, |len, limit| limit.read_chunk_bytes(len));
        limits.iter().for_each(|limit| limit.charge(len));
    }
    let Some((_permit, reply)) = acquire_permit(&groups, message.timeout_ms, reply).await else {
        return;
    };
    let position = message.position;
    let read = move |directory: &Directory| {
        let path = directory.path_of(&name);
        let open = directory.disk().open(&path, OpenMode::Read)?;
        open.read_to_vec(len as usize, position)
    };
    match directory.run(read).await {
        Ok(bytes) if !bytes.is_empty() => reply.ok(vec![bytes.into()]),
        Err(error) if !is_media_error(&error) => {
            reply.error(status::NOT_READY, &error.to_string());
        }
        _ => {
            history.report_damage(hash);
            reply.error(status::HANDLER_FAILED, "the file can't be read");
        }
    }
}

impl Groups {
    /// The rate limit for copying this file to this replica, if one applies.
    fn copy_limit(&self, history: History<'_>, message: &ReadFileMessage) -> Option<&CatchUpLimit> {
        if !history.raft.is_voter(message.reader) {
            return Some(&self.move_throttle);
        }
        let manifest = history.journal.manifest();
        let mut outputs = manifest.pending.iter().flat_map(|p| &p.step.outputs);
        let has = |row: &Row| [row.segment.hash, row.index.hash].contains(&message.file);
        (!outputs.any(has)).then_some(&*self.catch_up_limit)
    }
}
