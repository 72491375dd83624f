//! Every type of this crate that travels between nodes, or rests on a disk, in an envelope; and every
//! reader of such bytes that does more than to read one envelope.
//!
//! For the corpus and the fuzzers. A test compares [`all`] with what the source declares, so nothing
//! can be left off; a reader of a peer's bytes is put on [`decoders`] by whoever writes it.

use bytes::Bytes;
use imprint_proto::batch::{AdmittedBatch, BatchBuilder, Message, StampedBatch};
use imprint_proto::envelope::{self, Decoder, Kind};
use imprint_proto::limits::BatchLimits;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, AppendError, ConflictHint};

use crate::consensus::codec::{self, AppendMessage, StreamResult};
use crate::consensus::history::rpc as history_rpc;
use crate::consensus::repair::wire as repair;
use crate::consensus::snapshot::{self, DecodedSnapshot, SnapshotOwner};
use crate::consensus::types::{self, AppRecord, Entry, Vote, decode_membership};
use crate::consensus::volume_replacement;
use crate::datadir::identity::Identity;
use crate::datadir::suspect;
use crate::datadir::version_mark;
use crate::journal::history;
use crate::journal::integrity::{damage, digest};
use crate::journal::producers::record as producers;
use crate::journal::void::{VoidBody, VoidOutcome};
use crate::journal::{LogPos, ProducerRefusal, RepairBatch, RollSettings, StoredBefore};
use crate::meta::MetaValue;
use crate::rpc::{hello, liveness, relay};
use crate::statelog::record::{self, Record};
use crate::statelog::types as state;

/// Every type.
#[inline]
pub fn all() -> Vec<Kind> {
    [messages(), at_rest()].concat()
}

#[inline]
fn messages() -> Vec<Kind> {
    vec![
        Kind::of::<hello::Hello>(),
        Kind::of::<hello::HelloRequest>(),
        Kind::of::<hello::ErrorReply>(),
        Kind::of::<liveness::PingMessage>(),
        Kind::of::<relay::RelayMessage>(),
        Kind::of::<relay::RelayReply>(),
        Kind::of::<codec::VoteWire>(),
        Kind::of::<codec::LogIdWire>(),
        Kind::of::<codec::EntryWire>(),
        Kind::of::<codec::AppendMessage>(),
        Kind::of::<codec::AppendReply>(),
        Kind::of::<codec::VoteMessage>(),
        Kind::of::<codec::VoteReply>(),
        Kind::of::<codec::TransferMessage>(),
        Kind::of::<codec::SnapshotMessage>(),
        Kind::of::<codec::QuiesceMessage>(),
        Kind::of::<codec::QuiesceItem>(),
        Kind::of::<codec::QuiesceReply>(),
        Kind::of::<codec::GroupStateMessage>(),
        Kind::of::<codec::GroupStateReply>(),
        Kind::of::<repair::ReadLogMessage>(),
        Kind::of::<repair::PieceWire>(),
        Kind::of::<repair::ReadLogReply>(),
        Kind::of::<repair::DigestsMessage>(),
        Kind::of::<repair::DigestWire>(),
        Kind::of::<repair::DigestsReply>(),
        Kind::of::<repair::GapRange>(),
        Kind::of::<repair::GapList>(),
        Kind::of::<repair::GapMessage>(),
        Kind::of::<repair::GapReply>(),
        Kind::of::<history_rpc::HistoryStateMessage>(),
        Kind::of::<history_rpc::HistoryStateReply>(),
        Kind::of::<crate::consensus::history::ErasurePass>(),
        Kind::of::<history_rpc::ReadFileMessage>(),
    ]
}

#[inline]
fn at_rest() -> Vec<Kind> {
    vec![
        Kind::of::<types::MembershipRecord>(),
        Kind::of::<types::MemberRecord>(),
        Kind::of::<snapshot::SnapshotRecord>(),
        Kind::of::<snapshot::SnapshotBody>(),
        Kind::of::<suspect::SuspectRecord>(),
        Kind::of::<suspect::SuspectTail>(),
        Kind::of::<volume_replacement::RenewedRecord>(),
        Kind::of::<volume_replacement::RenewedGroup>(),
        Kind::of::<Identity>(),
        Kind::of::<version_mark::MarkRecord>(),
        Kind::of::<VoidBody>(),
        Kind::of::<damage::RangeRecord>(),
        Kind::of::<damage::DamageRecord>(),
        Kind::of::<digest::SealedDigest>(),
        Kind::of::<producers::ProducerTableRecord>(),
        Kind::of::<producers::ProducerRow>(),
        Kind::of::<producers::RememberedRow>(),
        Kind::of::<crate::journal::producers::transactions::TransactionRow>(),
        Kind::of::<crate::journal::producers::transactions::MarkerRow>(),
        Kind::of::<history::index::FileIndex>(),
        Kind::of::<crate::journal::transactions::AbortedRange>(),
        Kind::of::<crate::journal::index::IndexRecord>(),
        Kind::of::<crate::journal::index::TimeSummary>(),
        Kind::of::<crate::journal::time_index::TimeBlock>(),
        Kind::of::<crate::journal::time_index::TimeBlocks>(),
        Kind::of::<history::FileRef>(),
        Kind::of::<history::ObjectId>(),
        Kind::of::<history::Row>(),
        Kind::of::<history::Step>(),
        Kind::of::<history::Pending>(),
        Kind::of::<history::Manifest>(),
        Kind::of::<history::ManifestRecord>(),
        Kind::of::<history::ManifestHead>(),
        Kind::of::<history::ManifestChange>(),
        Kind::of::<history::Expansions>(),
        Kind::of::<history::CompressedStep>(),
        Kind::of::<history::Commit>(),
        Kind::of::<history::HistoryEntry>(),
        Kind::of::<history::HistoryVoid>(),
        Kind::of::<MetaValue>(),
        Kind::of::<record::StateRecord>(),
        Kind::of::<record::Numbers>(),
        Kind::of::<record::ControlBody>(),
        Kind::of::<state::RollBody>(),
    ]
}

/// The group of the batches in the seeds.
const GROUP: u64 = 3;

/// Every reader.
#[inline]
pub fn decoders() -> Vec<Decoder> {
    vec![
        Decoder {
            name: "AppendEntries",
            read: |bytes| {
                let message = envelope::decode::<AppendMessage>(bytes);
                message.is_ok_and(|message| codec::append_request_from_wire(message).is_ok())
            },
            seeds: append_seeds,
        },
        Decoder {
            name: "the answer to AppendEntries",
            read: |bytes| codec::decode_append_reply(bytes).is_ok(),
            seeds: append_reply_seeds,
        },
        Decoder {
            name: "the answer to RequestVote",
            read: |bytes| codec::decode_vote_reply(bytes).is_ok(),
            seeds: || vec![specimen::<codec::VoteReply>()],
        },
        Decoder {
            name: "batches for a repair",
            read: |bytes| repair::decode_repair_reply(GROUP, bytes).is_ok(),
            seeds: repair_seeds,
        },
        Decoder {
            name: "a membership",
            read: |bytes| decode_membership(bytes).is_ok(),
            seeds: || {
                vec![
                    membership_bytes(),
                    types::encode_membership(&Default::default()),
                ]
            },
        },
        Decoder {
            name: "a snapshot",
            read: |bytes| DecodedSnapshot::from_file(bytes, SnapshotOwner::ANY).is_ok(),
            seeds: || vec![snap().encode_file(SnapshotOwner::ANY)],
        },
        Decoder {
            name: "where a leader's log begins",
            read: |bytes| snapshot::decode_log_reset_point(bytes).is_ok(),
            seeds: || {
                let machine = Bytes::new();
                vec![
                    DecodedSnapshot {
                        machine_state: machine,
                        ..snap()
                    }
                    .encode_file(SnapshotOwner::ANY),
                ]
            },
        },
        Decoder {
            name: "a table of producers",
            read: |bytes| producers::validate(&bytes).is_ok(),
            seeds: || vec![producer_table()],
        },
        Decoder {
            name: "a record of the state log",
            read: |bytes| record::decode(bytes).is_ok(),
            seeds: record_seeds,
        },
        Decoder {
            name: "the outcome of a void entry",
            read: |bytes| VoidOutcome::decode(bytes).is_ok(),
            seeds: void_seeds,
        },
        Decoder {
            name: "the settings of an entry",
            read: |bytes| RollSettings::decode(bytes).is_ok(),
            seeds: || vec![ROLL.encode()],
        },
    ]
}

fn specimen<T: envelope::Envelope>() -> Bytes {
    (Kind::of::<T>().specimen)(envelope::Shape::Full, T::VERSION)
}

const ROLL: RollSettings = RollSettings {
    segment_bytes: 1 << 20,
    segment_span_us: Some(7),
};

fn void_seeds() -> Vec<Bytes> {
    let stored = StoredBefore {
        base_offset: 7,
        stamp_us: 8,
    };
    let outcomes = [
        void(),
        VoidOutcome::Other { kind: 9 },
        VoidOutcome::Repeat(stored),
        VoidOutcome::Producer(ProducerRefusal::Fenced { epoch: 3 }),
        VoidOutcome::Producer(ProducerRefusal::Gap { expected: 4 }),
        VoidOutcome::Producer(ProducerRefusal::Forgotten),
        VoidOutcome::Producer(ProducerRefusal::Reused),
    ];
    outcomes.map(VoidOutcome::encode).into()
}

fn void() -> VoidOutcome {
    VoidOutcome::OffsetOverflow {
        next: 9,
        message_count: 3,
    }
}

/// A batch of two messages, stamped.
fn batch() -> Option<StampedBatch> {
    let limits = BatchLimits::default();
    let mut builder = BatchBuilder::new(limits);
    for payload in [&b"one"[..], b"two"] {
        let message = Message {
            id: 1,
            origin_timestamp_us: 2,
            payload,
            headers: &[],
        };
        builder.push(message).ok()?;
    }
    let built = builder.build().ok()?.into_bytes();
    let admitted = AdmittedBatch::admit(built, GROUP, &limits).ok()?;
    admitted.stamp(41, 42).ok()
}

fn membership_bytes() -> Bytes {
    let members = (1..=3).map(|id| {
        let record = types::MemberRecord {
            node_id: id,
            address: format!("node-{id}:1"),
        };
        (id, record)
    });
    envelope::encode(&types::MembershipRecord {
        configs: vec![vec![1, 2], vec![2, 3]],
        nodes: members.collect(),
    })
}

fn pos(index: u64) -> LogPos {
    LogPos { term: 5, index }
}

fn vote() -> Vote {
    let wire = codec::VoteWire {
        term: 5,
        candidate: 2,
        committed: true,
    };
    wire.vote()
}

fn entries() -> Vec<Entry> {
    let normal = |record| Some(EntryPayload::Normal(record));
    let payloads = [
        Some(EntryPayload::Blank),
        decode_membership(membership_bytes())
            .ok()
            .map(EntryPayload::Membership),
        batch().and_then(|batch| normal(AppRecord::Stamped(batch))),
        normal(AppRecord::Void(void().encode())),
        normal(AppRecord::Trim { upto: 7 }),
        normal(AppRecord::Settings(ROLL)),
        normal(AppRecord::Damaged),
    ];
    let numbered = (1..).zip(payloads.into_iter().flatten());
    numbered
        .map(|(index, payload)| Entry::new(types::log_id(pos(index)), payload))
        .collect()
}

fn append_seeds() -> Vec<Bytes> {
    let message = |entries: Vec<Entry>| {
        let first = entries.first().map_or(1, |entry| entry.log_id.index);
        let request = AppendEntriesRequest {
            vote: vote(),
            prev_log_id: Some(types::log_id(pos(first - 1))),
            leader_commit: None,
            entries,
        };
        let parts = codec::encode_append(GROUP, 1, &request);
        parts.map(|parts| Bytes::from(parts.concat())).ok()
    };
    let mut seeds: Vec<Bytes> = message(entries()).into_iter().collect();
    seeds.extend(
        entries()
            .into_iter()
            .filter_map(|entry| message(vec![entry])),
    );
    seeds
}

fn append_reply_seeds() -> Vec<Bytes> {
    let hint = || {
        Some(ConflictHint::new(vec![
            types::log_id(pos(2)),
            types::log_id(pos(6)),
        ]))
    };
    let conflict = |hint| {
        let log_id = types::log_id(pos(7));
        Err(AppendError::Conflict { log_id, hint })
    };
    let answers: [(StreamResult, _); 5] = [
        (Ok(Some(types::log_id(pos(4)))), None),
        (Ok(Some(types::log_id(pos(4)))), hint()),
        (conflict(None), None),
        (conflict(hint()), None),
        (Err(AppendError::HigherVote(vote())), None),
    ];
    let encode = |(result, ahead)| {
        codec::encode_append_reply(&codec::AppendAnswer {
            result,
            ahead,
            has_no_readers: false,
        })
    };
    answers.map(encode).into()
}

fn repair_seeds() -> Vec<Bytes> {
    let batch = batch().into_iter();
    let pieces: Vec<RepairBatch> = batch
        .map(|batch| RepairBatch {
            pos: pos(3),
            segment_base: 0,
            batch,
        })
        .collect();
    let parts = repair::encode_repair_reply(0..43, true, true, &pieces, Some(&manifest()));
    vec![parts.concat().into()]
}

fn snap() -> DecodedSnapshot {
    DecodedSnapshot {
        last: types::log_id(pos(9)),
        membership: Default::default(),
        next_offset: 4,
        last_timestamp_us: 5,
        settings: Some((pos(2), ROLL)),
        machine_state: Bytes::from_static(b"state"),
        producer_table: producer_table(),
        manifest: manifest(),
    }
}

/// One row, and a step that replaces it.
fn manifest() -> history::Catalog {
    let row = history::Row {
        to: 4,
        ..Default::default()
    };
    let step = history::Step::compact(std::slice::from_ref(&row), row.clone());
    let manifest = history::Manifest {
        last: Some(pos(9)),
        rows: vec![row],
        pending: Some(history::Pending { id: pos(9), step }),
        ..Default::default()
    };
    manifest.into()
}

/// One producer with a batch.
fn producer_table() -> Bytes {
    let batch = producers::RememberedRow {
        first_sequence: 3,
        messages: 2,
        base_offset: 1,
        stamp_us: 4,
        checksum: 5,
    };
    let row = producers::ProducerRow {
        producer_id: 8,
        epoch: 1,
        written_at_us: 6,
        batches: vec![batch],
    };
    envelope::encode_checked(&producers::ProducerTableRecord {
        group: GROUP,
        term: 5,
        index: 9,
        age_us: 7,
        stamp_us: 4,
        producers: vec![row],
        forgotten_below: 6,
        cluster: 0,
        transactions: Default::default(),
        markers_end: 0,
        aborts_end: 0,
        max_producers: 0,
        doubted_below: 0,
    })
}

fn record_seeds() -> Vec<Bytes> {
    let cut = state::PendingTruncation {
        offset: 4,
        whole: true,
    };
    let kept = state::GroupState {
        vote: Some(state::VoteRecord {
            term: 5,
            voted_for: Some(2),
            committed: false,
        }),
        controls: controls(),
        purged: Some(pos(1)),
        start_offset: 3,
        empty_end: 4,
        marks: state::Checkpoint {
            synced_offset: 9,
            committed: Some(pos(8)),
            last_header: Some(7),
        },
        cut: Some(cut),
        replica: Some(1),
        clean: Some(state::CleanStop {
            segment: 0,
            len: 9,
            next_offset: 9,
        }),
        producers: true,
    };
    let mut records = record::records_of(GROUP, &kept);
    let purged = kept.purged;
    let (group, from_index) = (GROUP, 2);
    records.extend([
        Record::Head { generation: 3 },
        Record::Flush { synced_len: 9 },
        Record::CutBegin {
            group,
            from_index,
            cut,
            purged,
        },
        Record::CutDone { group },
        Record::Purged { group, pos: pos(1) },
        Record::Start {
            group,
            start_offset: 3,
        },
        Record::ControlsDropped { group, below: 2 },
        Record::Opened,
        Record::Dropped { group },
    ]);
    records.iter().map(payload_of).collect()
}

/// A record without its frame.
fn payload_of(record: &Record) -> Bytes {
    let mut framed = bytes::BytesMut::new();
    record::encode_into(record, &mut framed);
    framed.freeze().slice(record::FRAME_HEADER_LEN..)
}

fn controls() -> std::collections::BTreeMap<u64, state::Control> {
    let kinds = [
        state::ControlKind::Blank,
        state::ControlKind::Membership(membership_bytes()),
        state::ControlKind::Trim { upto: 7 },
        state::ControlKind::Void(void().encode()),
        state::ControlKind::Settings(ROLL),
    ];
    let controls = kinds.into_iter().map(|kind| state::Control {
        term: 5,
        offset: 2,
        kind,
    });
    (1..).zip(controls).collect()
}
