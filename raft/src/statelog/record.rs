//! The state log's records and their encoding.
//!
//! A record is a [`StateRecord`] envelope: kind, Raft group, and a body that is itself an envelope. In the file, each is framed
//! by a magic number, a length, and a checksum of the length and payload. The checksum detects corruption even in an envelope's
//! header, and the magic number lets a reader resume after it.
//!
//! Applying a log's records in order to an empty state gives the current state. Records are never changed, and kind numbers
//! never reused.

use bytes::{BufMut, Bytes, BytesMut};
use imprint_proto::envelope::{self, EnvelopeError};

use super::history::FileMarks;
use super::peers::{self, PeerStarts};
use super::types::{
    Checkpoint, CleanStop, Control, ControlKind, GroupState, LogPos, PendingTruncation,
    RollSettings, VoteRecord,
};

/// One record of the state log. Most change the state of one Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// The first record of a file. `generation` rises with each compaction.
    Head { generation: u64 },
    /// The first record of each group commit. The log was synced up to `synced_len` in both copies before it was written.
    /// A compaction also writes one, with length 0, to carry the table of peers. A mark of history decodes to that too.
    Flush { synced_len: u64 },
    /// A vote.
    Vote { group: u64, vote: VoteRecord },
    /// A control entry.
    Control {
        group: u64,
        index: u64,
        control: Control,
    },
    /// A truncation begins: control entries from `from_index` on are removed, and data from `cut.offset` on is about to be. If
    /// the whole log is replaced, `purged` is the snapshot point at which it restarts.
    CutBegin {
        group: u64,
        from_index: u64,
        cut: PendingTruncation,
        purged: Option<LogPos>,
    },
    /// The pending truncation is complete in the segment files.
    CutDone { group: u64 },
    /// A new checkpoint: the synced offset and the commit position.
    Checkpoint { group: u64, marks: Checkpoint },
    /// Raft has purged the entries up to `pos`.
    Purged { group: u64, pos: LogPos },
    /// A new log start offset.
    Start { group: u64, start_offset: u64 },
    /// Removes the control entries below index `below`, except the last membership and the last settings entry among them.
    ControlsDropped { group: u64, below: u64 },
    /// Sets these fields of the [`GroupState`] directly. Written by a compaction, for example, or when a log's last segment is
    /// deleted.
    Base {
        group: u64,
        purged: Option<LogPos>,
        start_offset: u64,
        empty_end: u64,
        cut: Option<PendingTruncation>,
    },
    /// The id of this node's replica of the Raft group.
    Replica { group: u64, replica: u64 },
    /// The log was closed cleanly.
    CleanStop { group: u64, at: CleanStop },
    /// Cancels all earlier clean shutdown records, because logs may be written again.
    Opened,
    /// Removes all state of the Raft group.
    Dropped { group: u64 },
    /// An idempotent producer has written to this Raft group's log.
    Producers { group: u64 },
}

imprint_proto::envelope! {
    /// The outer envelope of every record.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct StateRecord: version 1, compat 0 {
        kind: u8,
        group: u64,
        body: Bytes,
    }
}

imprint_proto::envelope! {
    /// The body of every record but a control entry: a list of numbers whose meaning depends on the kind.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Numbers: version 1, compat 0 {
        values: Vec<u64>,
    }
}

imprint_proto::envelope! {
    /// The body of a control entry.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ControlBody: version 1, compat 0 {
        index: u64,
        term: u64,
        offset: u64,
        kind: u8,
        upto: u64,
        data: Bytes,
    }
}

/// Why a record with a valid checksum can't be decoded.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The record's envelope or its body does not decode.
    #[error("not a record of the state log")]
    Envelope(#[from] EnvelopeError),
    /// The record was written by a newer release.
    #[error("unknown record kind {0}")]
    UnknownKind(u8),
    /// The record has too few fields for its kind.
    #[error("record of kind {0} lacks fields")]
    Short(u8),
}

const KIND_HEAD: u8 = 1;
const KIND_FLUSH: u8 = 2;
const KIND_VOTE: u8 = 3;
const KIND_CONTROL_ENTRY: u8 = 4;
const KIND_TRUNCATION_BEGIN: u8 = 5;
const KIND_TRUNCATION_DONE: u8 = 6;
const KIND_CHECKPOINT: u8 = 7;
const KIND_PURGED: u8 = 8;
const KIND_START_OFFSET: u8 = 9;
const KIND_CONTROLS_DROPPED: u8 = 10;
const KIND_BASE: u8 = 11;
const KIND_REPLICA_ID: u8 = 12;
const KIND_CLEAN_SHUTDOWN: u8 = 13;
const KIND_OPENED: u8 = 14;
const KIND_GROUP_DROPPED: u8 = 15;
const KIND_HAS_PRODUCERS: u8 = 16;
const KIND_HAS_HISTORY: u8 = 17;
const KIND_WAL_OF_VERSION_8: u8 = 18;

/// The first bytes of every frame.
pub(crate) const MAGIC: [u8; 4] = *b"IMsl";
/// The length of a frame header: magic, payload length, and a CRC-32C of that length and the payload.
pub(crate) const FRAME_HEADER_LEN: usize = 12;
/// A frame that claims a longer payload is invalid. No real record comes close.
const MAX_PAYLOAD: usize = 64 << 20;

/// Appends a record, framed, to `out`.
pub fn encode_into(record: &Record, out: &mut BytesMut) {
    encode_frame(&to_envelope(record), out);
}

/// Appends a `Flush` record, with the table of peers if one is given.
pub(super) fn encode_flush(synced_len: u64, peers: Option<&PeerStarts>, out: &mut BytesMut) {
    let mut values = vec![synced_len];
    values.extend(peers.into_iter().flat_map(peers::encode));
    let (kind, group, body) = (KIND_FLUSH, 0, envelope::encode(&Numbers { values }));
    encode_frame(&StateRecord { kind, group, body }, out);
}

/// The table of peers in a `Flush` record's payload, if it has one.
pub(super) fn peers_in_flush(payload: Bytes) -> Option<PeerStarts> {
    let StateRecord { body, .. } = envelope::decode(payload).ok()?;
    let Numbers { values } = envelope::decode(body).ok()?;
    peers::decode(values.get(1..)?)
}

pub(super) fn encode_file_marks(marks: &FileMarks, out: &mut BytesMut) {
    let groups = marks.groups.iter().map(|group| (KIND_HAS_HISTORY, *group));
    // Binaries of version 8 look for the mark under this id, which no Raft group has.
    let wal = marks
        .has_wal_of_version_8
        .then_some((KIND_WAL_OF_VERSION_8, u64::MAX));
    for (kind, group) in groups.chain(wal) {
        let body = envelope::encode(&Numbers { values: vec![] });
        encode_frame(&StateRecord { kind, group, body }, out);
    }
}

/// Adds the payload to `marks`, if it is one.
pub(super) fn note_file_mark(payload: Bytes, marks: &mut FileMarks) {
    match envelope::decode(payload) {
        Ok(StateRecord {
            kind: KIND_HAS_HISTORY,
            group,
            ..
        }) => _ = marks.groups.insert(group),
        Ok(StateRecord {
            kind: KIND_WAL_OF_VERSION_8,
            ..
        }) => marks.has_wal_of_version_8 = true,
        _ => {}
    }
}

fn encode_frame(record: &StateRecord, out: &mut BytesMut) {
    let payload = envelope::encode(record);
    let len = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    out.put_slice(&MAGIC);
    out.put_u32_le(len);
    out.put_u32_le(checksum(len, &payload));
    out.put_slice(&payload);
}

fn checksum(len: u32, payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&len.to_le_bytes()), payload)
}

/// The payload length in a frame header; `None` if the magic is wrong or the length is too large.
pub(crate) fn payload_len(front: &[u8]) -> Option<usize> {
    let (magic, rest) = front.split_first_chunk()?;
    let len = u32::from_le_bytes(*rest.first_chunk()?) as usize;
    (*magic == MAGIC && len <= MAX_PAYLOAD).then_some(len)
}

/// Whether `payload` matches the checksum in the frame header `front`.
pub(crate) fn is_intact(front: &[u8], payload: &[u8]) -> bool {
    let stored = front.last_chunk().map(|stored| u32::from_le_bytes(*stored));
    let len = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    stored == Some(checksum(len, payload))
}

/// Reads a record from the payload of an intact frame.
pub fn decode(payload: Bytes) -> Result<Record, RecordError> {
    from_envelope(envelope::decode(payload)?)
}

fn bool_to_u64(present: bool) -> u64 {
    u64::from(present)
}

fn encode_optional_pos(pos: Option<LogPos>) -> [u64; 3] {
    let at = pos.unwrap_or_default();
    [bool_to_u64(pos.is_some()), at.term, at.index]
}

fn to_envelope(record: &Record) -> StateRecord {
    let (kind, group, values) = match record {
        Record::Control {
            group,
            index,
            control,
        } => return control_envelope(*group, *index, control),
        Record::Head { generation } => (KIND_HEAD, 0, vec![*generation]),
        Record::Flush { synced_len } => (KIND_FLUSH, 0, vec![*synced_len]),
        Record::Vote { group, vote: v } => {
            let values = vec![
                v.term,
                bool_to_u64(v.voted_for.is_some()),
                v.voted_for.unwrap_or(0),
                bool_to_u64(v.committed),
            ];
            (KIND_VOTE, *group, values)
        }
        Record::CutBegin {
            group,
            from_index,
            cut,
            purged,
        } => {
            let [some, term, index] = encode_optional_pos(*purged);
            (
                KIND_TRUNCATION_BEGIN,
                *group,
                vec![
                    *from_index,
                    cut.offset,
                    bool_to_u64(cut.whole),
                    some,
                    term,
                    index,
                ],
            )
        }
        Record::CutDone { group } => (KIND_TRUNCATION_DONE, *group, vec![]),
        Record::Checkpoint { group, marks } => {
            let [some, term, index] = encode_optional_pos(marks.committed);
            let last = marks.last_header;
            let last = [bool_to_u64(last.is_some()), last.unwrap_or(0)];
            let values = [marks.synced_offset, some, term, index];
            (
                KIND_CHECKPOINT,
                *group,
                values.into_iter().chain(last).collect(),
            )
        }
        Record::Purged { group, pos } => (KIND_PURGED, *group, vec![pos.term, pos.index]),
        Record::Start {
            group,
            start_offset,
        } => (KIND_START_OFFSET, *group, vec![*start_offset]),
        Record::ControlsDropped { group, below } => (KIND_CONTROLS_DROPPED, *group, vec![*below]),
        Record::Base {
            group,
            purged,
            start_offset,
            empty_end,
            cut,
        } => {
            let [some, term, index] = encode_optional_pos(*purged);
            let cutting = [
                bool_to_u64(cut.is_some()),
                cut.map_or(0, |c| c.offset),
                bool_to_u64(cut.is_some_and(|c| c.whole)),
            ];
            let plain = [some, term, index, *start_offset, *empty_end];
            (
                KIND_BASE,
                *group,
                plain.into_iter().chain(cutting).collect(),
            )
        }
        Record::Replica { group, replica } => (KIND_REPLICA_ID, *group, vec![*replica]),
        Record::CleanStop { group, at } => (
            KIND_CLEAN_SHUTDOWN,
            *group,
            vec![at.segment, at.len, at.next_offset],
        ),
        Record::Opened => (KIND_OPENED, 0, vec![]),
        Record::Dropped { group } => (KIND_GROUP_DROPPED, *group, vec![]),
        Record::Producers { group } => (KIND_HAS_PRODUCERS, *group, vec![]),
    };
    StateRecord {
        kind,
        group,
        body: envelope::encode(&Numbers { values }),
    }
}

fn control_envelope(group: u64, index: u64, control: &Control) -> StateRecord {
    let (kind, upto, data) = match &control.kind {
        ControlKind::Blank => (0, 0, Bytes::new()),
        ControlKind::Membership(data) => (1, 0, data.clone()),
        ControlKind::Trim { upto } => (2, *upto, Bytes::new()),
        ControlKind::Void(data) => (3, 0, data.clone()),
        ControlKind::Settings(settings) => (4, 0, settings.encode()),
    };
    let body = ControlBody {
        index,
        term: control.term,
        offset: control.offset,
        kind,
        upto,
        data,
    };
    StateRecord {
        kind: KIND_CONTROL_ENTRY,
        group,
        body: envelope::encode(&body),
    }
}

fn decode_control(group: u64, body: Bytes) -> Result<Record, RecordError> {
    let ControlBody {
        index,
        term,
        offset,
        kind,
        upto,
        data,
    } = envelope::decode(body)?;
    // Copy the data, so that this entry does not keep the larger buffer that it was decoded from alive.
    let data = Bytes::copy_from_slice(&data);
    let kind = match kind {
        0 => ControlKind::Blank,
        1 => ControlKind::Membership(data),
        2 => ControlKind::Trim { upto },
        3 => ControlKind::Void(data),
        4 => ControlKind::Settings(RollSettings::decode(data)?),
        _ => return Err(RecordError::UnknownKind(KIND_CONTROL_ENTRY)),
    };
    Ok(Record::Control {
        group,
        index,
        control: Control { term, offset, kind },
    })
}

fn from_envelope(outer: StateRecord) -> Result<Record, RecordError> {
    let StateRecord { kind, group, body } = outer;
    if kind == KIND_CONTROL_ENTRY {
        return decode_control(group, body);
    }
    if !(KIND_HEAD..=KIND_WAL_OF_VERSION_8).contains(&kind) {
        return Err(RecordError::UnknownKind(kind));
    }
    let Numbers { values } = envelope::decode(body)?;
    let at = |n: usize| values.get(n).copied().ok_or(RecordError::Short(kind));
    let yes = |n: usize| at(n).map(|v| v != 0);
    let pos = |n: usize| {
        Ok::<_, RecordError>(LogPos {
            term: at(n)?,
            index: at(n + 1)?,
        })
    };
    let optional = |n: usize| Ok::<_, RecordError>(if yes(n)? { Some(pos(n + 1)?) } else { None });
    Ok(match kind {
        KIND_HEAD => Record::Head { generation: at(0)? },
        KIND_FLUSH => Record::Flush { synced_len: at(0)? },
        KIND_VOTE => {
            let voted_for = if yes(1)? { Some(at(2)?) } else { None };
            Record::Vote {
                group,
                vote: VoteRecord {
                    term: at(0)?,
                    voted_for,
                    committed: yes(3)?,
                },
            }
        }
        KIND_TRUNCATION_BEGIN => {
            let cut = PendingTruncation {
                offset: at(1)?,
                whole: yes(2)?,
            };
            Record::CutBegin {
                group,
                from_index: at(0)?,
                cut,
                purged: optional(3)?,
            }
        }
        KIND_TRUNCATION_DONE => Record::CutDone { group },
        KIND_CHECKPOINT => Record::Checkpoint {
            group,
            marks: Checkpoint {
                synced_offset: at(0)?,
                committed: optional(1)?,
                // Records from earlier releases lack these two numbers.
                last_header: (at(4).unwrap_or(0) != 0).then(|| at(5)).transpose()?,
            },
        },
        KIND_PURGED => Record::Purged {
            group,
            pos: pos(0)?,
        },
        KIND_START_OFFSET => Record::Start {
            group,
            start_offset: at(0)?,
        },
        KIND_CONTROLS_DROPPED => Record::ControlsDropped {
            group,
            below: at(0)?,
        },
        KIND_BASE => {
            let cut = if yes(5)? {
                Some(PendingTruncation {
                    offset: at(6)?,
                    whole: yes(7)?,
                })
            } else {
                None
            };
            Record::Base {
                group,
                purged: optional(0)?,
                start_offset: at(3)?,
                empty_end: at(4)?,
                cut,
            }
        }
        KIND_REPLICA_ID => Record::Replica {
            group,
            replica: at(0)?,
        },
        KIND_CLEAN_SHUTDOWN => {
            let at = CleanStop {
                segment: at(0)?,
                len: at(1)?,
                next_offset: at(2)?,
            };
            Record::CleanStop { group, at }
        }
        KIND_OPENED => Record::Opened,
        KIND_GROUP_DROPPED => Record::Dropped { group },
        KIND_HAS_HISTORY | KIND_WAL_OF_VERSION_8 => Record::Flush { synced_len: 0 },
        _ => Record::Producers { group },
    })
}

/// The records that recreate `state` when applied to an empty one, for compaction.
pub fn records_of(group: u64, state: &GroupState) -> Vec<Record> {
    let GroupState {
        vote,
        controls,
        purged,
        start_offset,
        empty_end,
        marks,
        cut,
        replica,
        clean,
        producers,
    } = state;
    let mut records = vec![Record::Base {
        group,
        purged: *purged,
        start_offset: *start_offset,
        empty_end: *empty_end,
        cut: *cut,
    }];
    let controls = controls.iter();
    records.extend(controls.map(|(index, control)| Record::Control {
        group,
        index: *index,
        control: control.clone(),
    }));
    records.extend(vote.map(|vote| Record::Vote { group, vote }));
    records.push(Record::Checkpoint {
        group,
        marks: *marks,
    });
    records.extend(replica.map(|replica| Record::Replica { group, replica }));
    records.extend(clean.map(|at| Record::CleanStop { group, at }));
    records.extend(producers.then_some(Record::Producers { group }));
    records
}
