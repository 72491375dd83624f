//! The bytes of Raft messages between nodes.
//!
//! Every message is one envelope. AppendEntries is written by hand into parts, so that a batch's
//! blob is shared with the journal's cache instead of copied; the result is byte for byte what the
//! envelope's own encoder would give for [`AppendMessage`] (a test compares the two).

use bytes::{BufMut, Bytes, BytesMut};
use imprint_proto::batch::StampedBatch;
use imprint_proto::envelope::{self, EnvelopeError};
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, AppendError, ConflictHint, VoteRequest, VoteResponse};
use openraft::{EntryPayload, impls};

use super::types::{
    AppRecord, Entry, LogId, MembershipError, TypeConfig, Vote, decode_membership,
    encode_membership, log_id,
};
use crate::journal::{LogPos, RollSettings};

imprint_proto::envelope! {
    /// A vote: term, candidate, and whether a majority granted it.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct VoteWire: version 0, compat 0 {
        term: u64,
        candidate: u64,
        committed: bool,
    }
}

imprint_proto::envelope! {
    /// Term and index of one log entry.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct LogIdWire: version 0, compat 0 {
        term: u64,
        index: u64,
    }
}

imprint_proto::envelope! {
    /// One log entry. `kind` says what `body` is: see `entry_kind`.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct EntryWire: version 0, compat 0 {
        term: u64,
        index: u64,
        kind: u8,
        body: Bytes,
    }
}

imprint_proto::envelope! {
    /// An AppendEntries request. `group` and `replica` identify the recipient, and `vote` the leader and its term.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct AppendMessage: version 0, compat 0 {
        group: u64,
        replica: u64,
        vote: VoteWire,
        prev: Option<LogIdWire>,
        commit: Option<LogIdWire>,
        entries: Vec<EntryWire>,
    }
}

imprint_proto::envelope! {
    /// The answer to AppendEntries. `result`: 0 matched up to `log_id`, 1 conflict at `log_id`,
    /// 2 a higher vote.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct AppendReply: version 2, compat 0 {
        result: u8,
        log_id: Option<LogIdWire>,
        vote: Option<VoteWire>,
        /// True if the leader may delay commit notices to this follower. Older leaders ignore this and send them at once.
        #[since(1)]
        has_no_readers: bool = false,
        /// Some of the follower's entries, ascending, which tell the leader where to probe next; see [`super::hints`]. Older
        /// nodes omit and ignore this, and the leader then bisects its log.
        #[since(2)]
        hint: Option<Vec<LogIdWire>> = None,
    }
}

imprint_proto::envelope! {
    /// RequestVote and its pre-vote form.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct VoteMessage: version 0, compat 0 {
        group: u64,
        replica: u64,
        vote: VoteWire,
        last: Option<LogIdWire>,
        leadership_transfer: bool,
    }
}

imprint_proto::envelope! {
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct VoteReply: version 0, compat 0 {
        vote: VoteWire,
        granted: bool,
        last: Option<LogIdWire>,
    }
}

imprint_proto::envelope! {
    /// A leadership transfer (TimeoutNow): replica `to` should campaign at once.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct TransferMessage: version 0, compat 0 {
        group: u64,
        replica: u64,
        from: VoteWire,
        to: u64,
        last: Option<LogIdWire>,
    }
}

imprint_proto::envelope! {
    /// A whole snapshot: its meta and its body.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct SnapshotMessage: version 0, compat 0 {
        group: u64,
        replica: u64,
        vote: VoteWire,
        last: Option<LogIdWire>,
        membership_at: Option<LogIdWire>,
        membership: Bytes,
        body: Bytes,
    }
}

imprint_proto::envelope! {
    /// Asks a follower's node to quiesce these idle Raft groups. The method `heartbeats` uses this type and its reply too.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct QuiesceMessage: version 0, compat 0 {
        groups: Vec<QuiesceItem>,
    }
}

imprint_proto::envelope! {
    /// One Raft group to quiesce, provided that the follower's vote and last entry equal `vote` and `last`.
    /// In a heartbeat, `last` is the leader's commit index.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct QuiesceItem: version 0, compat 0 {
        group: u64,
        replica: u64,
        vote: VoteWire,
        last: LogIdWire,
    }
}

imprint_proto::envelope! {
    /// Per group of the request, in its order: whether the follower now sleeps, or agrees with the heartbeat.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct QuiesceReply: version 0, compat 0 {
        asleep: Vec<bool>,
    }
}

imprint_proto::envelope! {
    /// Asks a node for the state of its replicas of these Raft groups.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct GroupStateMessage: version 0, compat 0 {
        groups: Vec<u64>,
    }
}

imprint_proto::envelope! {
    /// The reply to [`GroupStateMessage`]. `open`, `suspect`, `voted_terms` and `log_ends` have one element per requested group, in order.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct GroupStateReply: version 4, compat 0 {
        open: Vec<bool>,
        /// Whether the replica may have lost acknowledged entries, as on a replaced volume. Older nodes omit this, and their
        /// replicas count as not suspect.
        #[since(1)]
        suspect: Vec<bool> = Vec::new(),
        /// The term of the replica's last vote, or 0 if it never voted. `None` if the node cannot know, as after a volume
        /// replacement. Older nodes omit this, which counts as unknown.
        #[since(2)]
        voted_terms: Vec<Option<u64>> = Vec::new(),
        /// Ids of the requested groups whose replica is not open or should not lead. Older nodes omit and ignore this; an
        /// unfit replica still refuses the leadership transfer itself.
        #[since(3)]
        unfit: Vec<u64> = Vec::new(),
        /// The term and index of the replica's last entry, or zeros. `None` while the replica is closed. Older nodes omit this,
        /// which counts as unknown, so that a suspect replica waits for them.
        #[since(4)]
        log_ends: Vec<Option<(u64, u64)>> = Vec::new(),
        /// Ids of the requested groups that this node leads. Older nodes omit this, and count as leading none.
        #[since(4)]
        led: Vec<u64> = Vec::new(),
    }
}

/// Values of `EntryWire::kind`. They are part of the wire format and must never change or be reused.
mod entry_kind {
    pub const BLANK: u8 = 0;
    pub const DATA: u8 = 1;
    pub const MEMBERSHIP: u8 = 2;
    pub const TRIM: u8 = 3;
    pub const VOID: u8 = 4;
    pub const SETTINGS: u8 = 5;
    pub const DAMAGED: u8 = 6;
}

/// Why a message between nodes was refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("the message can't be decoded: {0}")]
    Envelope(#[from] EnvelopeError),
    #[error("found entry {index}, expected entry {expected}")]
    UnexpectedIndex { index: u64, expected: u64 },
    #[error("index {0} is the highest possible, so no entry can follow it")]
    IndexOverflow(u64),
    #[error("entry {index} has kind {kind}, which this version doesn't know")]
    UnknownEntryKind { index: u64, kind: u8 },
    #[error("entry {index} holds a batch that fails validation: {source}")]
    Batch {
        index: u64,
        source: imprint_proto::batch::BatchError,
    },
    #[error("entry {index} holds a membership that fails validation: {source}")]
    Membership { index: u64, source: MembershipError },
    #[error("entry {index} holds a trim of {len} bytes, expected 8")]
    Trim { index: u64, len: usize },
    #[error("entry {index} holds settings that fail validation: {source}")]
    Settings { index: u64, source: EnvelopeError },
    #[error("append reply has result {0}, which this version doesn't know")]
    UnknownResult(u8),
    #[error("append reply with result {0} lacks its field")]
    MissingField(u8),
    #[error("an unstamped batch at index {0} was about to leave the leader")]
    UnstampedBatch(u64),
}

impl From<&Vote> for VoteWire {
    fn from(vote: &Vote) -> Self {
        VoteWire {
            term: vote.leader_id.term,
            candidate: vote.leader_id.voted_for,
            committed: vote.committed,
        }
    }
}

impl VoteWire {
    pub(crate) fn vote(&self) -> Vote {
        Vote {
            leader_id: impls::leader_id_std::LeaderId {
                term: self.term,
                voted_for: self.candidate,
            },
            committed: self.committed,
        }
    }
}

impl From<&LogId> for LogIdWire {
    fn from(id: &LogId) -> Self {
        LogIdWire {
            term: id.leader_id.term,
            index: id.index,
        }
    }
}

impl LogIdWire {
    pub(crate) fn log_id(&self) -> LogId {
        log_id(LogPos {
            term: self.term,
            index: self.index,
        })
    }
}

pub(crate) fn optional_log_id_to_wire(id: Option<&LogId>) -> Option<LogIdWire> {
    id.map(LogIdWire::from)
}

pub(crate) fn optional_log_id_from_wire(wire: Option<LogIdWire>) -> Option<LogId> {
    wire.map(|w| w.log_id())
}

/// Length of an envelope header without checksum, bytes.
const ENVELOPE_HEADER_LEN: usize = 6;
/// Length of an entry up to its body: envelope header, term, index, kind, body length. Bytes.
const ENTRY_PREFIX_LEN: usize = ENVELOPE_HEADER_LEN + 8 + 8 + 1 + 4;

/// Encodes AppendEntries into parts that share the batches' memory.
pub(crate) fn encode_append(
    group: u64,
    replica: u64,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Result<Vec<Bytes>, CodecError> {
    let head = AppendMessage {
        group,
        replica,
        vote: VoteWire::from(&request.vote),
        prev: optional_log_id_to_wire(request.prev_log_id.as_ref()),
        commit: optional_log_id_to_wire(request.leader_commit.as_ref()),
        entries: Vec::new(),
    };
    let head = envelope::encode(&head);
    let bodies = request
        .entries
        .iter()
        .map(entry_body)
        .collect::<Result<Vec<_>, _>>()?;
    let entries_len: usize = bodies.iter().map(|b| ENTRY_PREFIX_LEN + b.len()).sum();

    // `head` ends with a four-byte entry count of zero. Rewrite that count and the envelope's size.
    let lengths = bodies.iter().flat_map(|body| &body.parts).map(Bytes::len);
    let shared_len: usize = lengths.filter(|len| *len >= MIN_ZERO_COPY_BYTES).sum();
    let mut parts = PartsWriter::new(head.len() + entries_len - shared_len);
    let body_len = head.len() - ENVELOPE_HEADER_LEN + entries_len;
    parts.put(&head[..2]);
    parts.put(&(body_len as u32).to_le_bytes());
    parts.put(&head[ENVELOPE_HEADER_LEN..head.len() - 4]);
    parts.put(&(bodies.len() as u32).to_le_bytes());
    for (entry, body) in request.entries.iter().zip(bodies) {
        parts.put_entry(entry, body);
    }
    Ok(parts.finish())
}

struct EntryBody {
    kind: u8,
    parts: [Bytes; 2],
}

impl EntryBody {
    fn single_part(kind: u8, body: Bytes) -> Self {
        EntryBody {
            kind,
            parts: [body, Bytes::new()],
        }
    }

    fn len(&self) -> usize {
        self.parts[0].len() + self.parts[1].len()
    }
}

fn entry_body(entry: &Entry) -> Result<EntryBody, CodecError> {
    Ok(match &entry.payload {
        EntryPayload::Blank => EntryBody::single_part(entry_kind::BLANK, Bytes::new()),
        EntryPayload::Membership(m) => {
            EntryBody::single_part(entry_kind::MEMBERSHIP, encode_membership(m))
        }
        EntryPayload::Normal(AppRecord::Stamped(batch)) => {
            let (header, blob) = batch.parts();
            EntryBody {
                kind: entry_kind::DATA,
                parts: [header.clone(), blob.clone()],
            }
        }
        EntryPayload::Normal(AppRecord::Damaged) => {
            EntryBody::single_part(entry_kind::DAMAGED, Bytes::new())
        }
        EntryPayload::Normal(AppRecord::Void(outcome)) => {
            EntryBody::single_part(entry_kind::VOID, outcome.clone())
        }
        EntryPayload::Normal(AppRecord::Trim { upto }) => EntryBody::single_part(
            entry_kind::TRIM,
            Bytes::copy_from_slice(&upto.to_le_bytes()),
        ),
        EntryPayload::Normal(AppRecord::Settings(settings)) => {
            EntryBody::single_part(entry_kind::SETTINGS, settings.encode())
        }
        EntryPayload::Normal(AppRecord::Admitted { .. } | AppRecord::Unread(_)) => {
            return Err(CodecError::UnstampedBatch(entry.log_id.index));
        }
    })
}

/// Collects small writes into one buffer and shares large ones.
struct PartsWriter {
    parts: Vec<Bytes>,
    copy_buffer: BytesMut,
}

/// Below this, copying costs less than one more part in a vectored write. Bytes.
const MIN_ZERO_COPY_BYTES: usize = 1024;

impl PartsWriter {
    fn new(capacity: usize) -> Self {
        PartsWriter {
            parts: Vec::new(),
            copy_buffer: BytesMut::with_capacity(capacity),
        }
    }

    fn put(&mut self, bytes: &[u8]) {
        self.copy_buffer.put_slice(bytes);
    }

    fn put_entry(&mut self, entry: &Entry, body: EntryBody) {
        let size = (ENTRY_PREFIX_LEN - ENVELOPE_HEADER_LEN + body.len()) as u32;
        self.put(&[0, 0]);
        self.put(&size.to_le_bytes());
        self.put(&entry.log_id.leader_id.term.to_le_bytes());
        self.put(&entry.log_id.index.to_le_bytes());
        self.put(&[body.kind]);
        self.put(&(body.len() as u32).to_le_bytes());
        for part in body.parts {
            self.put_shared(part);
        }
    }

    fn put_shared(&mut self, bytes: Bytes) {
        if bytes.len() < MIN_ZERO_COPY_BYTES {
            self.put(&bytes);
        } else {
            self.flush_copy_buffer();
            self.parts.push(bytes);
        }
    }

    fn flush_copy_buffer(&mut self) {
        if !self.copy_buffer.is_empty() {
            self.parts.push(self.copy_buffer.split().freeze());
        }
    }

    fn finish(mut self) -> Vec<Bytes> {
        self.flush_copy_buffer();
        self.parts
    }
}

/// Converts a received message to openraft's request, validating the entry indexes and every batch.
pub(crate) fn append_request_from_wire(
    message: AppendMessage,
) -> Result<AppendEntriesRequest<TypeConfig>, CodecError> {
    let group = message.group;
    check_indexes(message.prev.as_ref(), &message.entries)?;
    let entries = message
        .entries
        .into_iter()
        .map(|wire| entry_from_wire(wire, group))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(AppendEntriesRequest {
        vote: message.vote.vote(),
        prev_log_id: optional_log_id_from_wire(message.prev),
        leader_commit: optional_log_id_from_wire(message.commit),
        entries,
    })
}

/// Checks that the entry indexes are consecutive and start right after `prev`. openraft and the journal rely on that.
fn check_indexes(prev: Option<&LogIdWire>, entries: &[EntryWire]) -> Result<(), CodecError> {
    let after = |index: u64| index.checked_add(1).ok_or(CodecError::IndexOverflow(index));
    let mut expected = prev.map_or(Ok(0), |prev| after(prev.index))?;
    for entry in entries {
        if entry.index != expected {
            return Err(CodecError::UnexpectedIndex {
                index: entry.index,
                expected,
            });
        }
        expected = after(entry.index)?;
    }
    Ok(())
}

fn entry_from_wire(wire: EntryWire, group: u64) -> Result<Entry, CodecError> {
    let index = wire.index;
    let payload = match wire.kind {
        entry_kind::BLANK => EntryPayload::Blank,
        entry_kind::DATA => {
            let batch = StampedBatch::verify(wire.body, group)
                .map_err(|source| CodecError::Batch { index, source })?;
            EntryPayload::Normal(AppRecord::Stamped(batch))
        }
        entry_kind::MEMBERSHIP => EntryPayload::Membership(
            decode_membership(wire.body)
                .map_err(|source| CodecError::Membership { index, source })?,
        ),
        entry_kind::TRIM => {
            let len = wire.body.len();
            let upto =
                <[u8; 8]>::try_from(&wire.body[..]).map_err(|_| CodecError::Trim { index, len })?;
            EntryPayload::Normal(AppRecord::Trim {
                upto: u64::from_le_bytes(upto),
            })
        }
        // A copy, since the log keeps it in memory, and a slice would keep the whole request.
        entry_kind::VOID => {
            EntryPayload::Normal(AppRecord::Void(Bytes::copy_from_slice(&wire.body)))
        }
        entry_kind::DAMAGED => EntryPayload::Normal(AppRecord::Damaged),
        entry_kind::SETTINGS => EntryPayload::Normal(AppRecord::Settings(
            RollSettings::decode(wire.body)
                .map_err(|source| CodecError::Settings { index, source })?,
        )),
        kind => return Err(CodecError::UnknownEntryKind { index, kind }),
    };
    let id = log_id(LogPos {
        term: wire.term,
        index,
    });
    Ok(Entry::new(id, payload))
}

pub(crate) type StreamResult = Result<Option<LogId>, AppendError<TypeConfig>>;

/// A follower's answer to AppendEntries.
#[derive(Debug)]
pub(crate) struct AppendAnswer {
    pub(crate) result: StreamResult,
    /// With a match: the follower has more entries than were sent. A conflict holds its own hint.
    pub(crate) ahead: Option<ConflictHint<TypeConfig>>,
    /// See [`AppendReply::has_no_readers`].
    pub(crate) has_no_readers: bool,
}

pub(crate) fn encode_append_reply(answer: &AppendAnswer) -> Bytes {
    let (result, log_id, vote, hint) = match &answer.result {
        Ok(matched) => (0, matched.as_ref(), None, answer.ahead.as_ref()),
        Err(AppendError::Conflict { log_id, hint }) => (1, Some(log_id), None, hint.as_ref()),
        Err(AppendError::HigherVote(vote)) => (2, None, Some(VoteWire::from(vote)), None),
    };
    envelope::encode(&AppendReply {
        result,
        log_id: optional_log_id_to_wire(log_id),
        vote,
        has_no_readers: answer.has_no_readers,
        hint: hint.map(|hint| hint.log_ids.iter().map(LogIdWire::from).collect()),
    })
}

pub(crate) fn decode_append_reply(bytes: Bytes) -> Result<AppendAnswer, CodecError> {
    let reply: AppendReply = envelope::decode(bytes)?;
    let mut hint = reply.hint.as_deref().and_then(hint_from_wire);
    let result = match reply.result {
        0 => Ok(optional_log_id_from_wire(reply.log_id)),
        1 => {
            let id = reply.log_id.ok_or(CodecError::MissingField(1))?;
            Err(AppendError::Conflict {
                log_id: id.log_id(),
                hint: hint.take(),
            })
        }
        2 => {
            let vote = reply.vote.ok_or(CodecError::MissingField(2))?;
            Err(AppendError::HigherVote(vote.vote()))
        }
        other => return Err(CodecError::UnknownResult(other)),
    };
    Ok(AppendAnswer {
        result,
        ahead: hint,
        has_no_readers: reply.has_no_readers,
    })
}

/// `None` unless a log could hold these entries. Replication works without a hint.
fn hint_from_wire(ids: &[LogIdWire]) -> Option<ConflictHint<TypeConfig>> {
    let is_ascending = ids.is_sorted_by(|a, b| a.index < b.index && a.term <= b.term);
    let is_valid = is_ascending && ids.last().is_none_or(|last| last.index < u64::MAX);
    is_valid.then(|| ConflictHint::new(ids.iter().map(LogIdWire::log_id).collect()))
}

pub(crate) fn vote_message(
    group: u64,
    replica: u64,
    request: &VoteRequest<TypeConfig>,
) -> VoteMessage {
    VoteMessage {
        group,
        replica,
        vote: VoteWire::from(&request.vote),
        last: optional_log_id_to_wire(request.last_log_id.as_ref()),
        leadership_transfer: request.leadership_transfer_from.is_some(),
    }
}

impl VoteMessage {
    /// The message does not name the leader that began a transfer. It is that of the term before the candidate's, so the transfer
    /// ends the lease of the voter's vote `own` only in that term.
    pub(crate) fn into_request(self, own: Vote) -> VoteRequest<TypeConfig> {
        let follows_own = self.vote.term.checked_sub(1) == Some(own.leader_id.term);
        VoteRequest {
            vote: self.vote.vote(),
            last_log_id: optional_log_id_from_wire(self.last),
            leadership_transfer_from: (self.leadership_transfer && follows_own).then_some(own),
        }
    }
}

pub(crate) fn encode_vote_reply(response: &VoteResponse<TypeConfig>) -> Bytes {
    envelope::encode(&VoteReply {
        vote: VoteWire::from(&response.vote),
        granted: response.vote_granted,
        last: optional_log_id_to_wire(response.last_log_id.as_ref()),
    })
}

pub(crate) fn decode_vote_reply(bytes: Bytes) -> Result<VoteResponse<TypeConfig>, CodecError> {
    let reply: VoteReply = envelope::decode(bytes)?;
    Ok(VoteResponse {
        vote: reply.vote.vote(),
        vote_granted: reply.granted,
        last_log_id: optional_log_id_from_wire(reply.last),
    })
}
