//! Describes state log records as named fields.

use bytes::Bytes;

use super::fields::Fields;
use crate::journal::history::{CompressedStep, HistoryEntry};
use crate::statelog::record::Record;
use crate::statelog::{Control, ControlKind, LogPos};

pub use crate::statelog::frames::{Frame, FrameReader};

/// A record's kind, its group, and the rest of it.
pub fn describe(record: &Record) -> (&'static str, Option<u64>, Fields) {
    match record {
        Record::Head { generation } => ("head", None, vec![("generation", (*generation).into())]),
        Record::Flush { synced_len } => ("flush", None, vec![("synced_len", (*synced_len).into())]),
        Record::Vote { group, vote } => {
            let fields = vec![
                ("term", vote.term.into()),
                ("voted_for", vote.voted_for.into()),
                ("committed", vote.committed.into()),
            ];
            ("vote", Some(*group), fields)
        }
        Record::Control {
            group,
            index,
            control,
        } => ("control", Some(*group), control_fields(*index, control)),
        Record::CutBegin {
            group,
            from_index,
            cut,
            purged,
        } => {
            let fields = vec![
                ("from_index", (*from_index).into()),
                ("offset", cut.offset.into()),
                ("whole", cut.whole.into()),
                ("purged", (*purged).into()),
            ];
            ("cut_begin", Some(*group), fields)
        }
        Record::CutDone { group } => ("cut_done", Some(*group), vec![]),
        Record::Checkpoint { group, marks } => {
            let fields = vec![
                ("synced_offset", marks.synced_offset.into()),
                ("committed", marks.committed.into()),
                ("last_header", marks.last_header.into()),
            ];
            ("marks", Some(*group), fields)
        }
        Record::Purged { group, pos } => ("purged", Some(*group), vec![("upto", (*pos).into())]),
        Record::Start {
            group,
            start_offset,
        } => (
            "start",
            Some(*group),
            vec![("start_offset", (*start_offset).into())],
        ),
        Record::ControlsDropped { group, below } => (
            "controls_dropped",
            Some(*group),
            vec![("below", (*below).into())],
        ),
        Record::Base {
            group,
            purged,
            start_offset,
            empty_end,
            cut,
        } => {
            let fields = vec![
                ("purged", (*purged).into()),
                ("start_offset", (*start_offset).into()),
                ("empty_end", (*empty_end).into()),
                ("cut_at", cut.map(|cut| cut.offset).into()),
            ];
            ("base", Some(*group), fields)
        }
        Record::Replica { group, replica } => (
            "replica",
            Some(*group),
            vec![("replica", (*replica).into())],
        ),
        Record::CleanStop { group, at } => {
            let fields = vec![
                ("segment", at.segment.into()),
                ("bytes", at.len.into()),
                ("next_offset", at.next_offset.into()),
            ];
            ("clean_stop", Some(*group), fields)
        }
        Record::Opened => ("opened", None, vec![]),
        Record::Dropped { group } => ("dropped", Some(*group), vec![]),
        Record::Producers { group } => ("producers", Some(*group), vec![]),
    }
}

fn control_fields(index: u64, control: &Control) -> Fields {
    let bytes = |data: &Bytes| vec![("bytes", (data.len() as u64).into())];
    let (kind, more): (_, Fields) = match &control.kind {
        ControlKind::Blank => ("blank", vec![]),
        ControlKind::Membership(data) => ("membership", bytes(data)),
        ControlKind::Trim { upto } => ("trim", vec![("upto", (*upto).into())]),
        ControlKind::Void(data) if HistoryEntry::is_in(data) => history_fields(data),
        ControlKind::Void(data) => ("void", bytes(data)),
        ControlKind::Settings(roll) => {
            let fields = vec![
                ("segment_bytes", roll.segment_bytes.into()),
                ("segment_span_us", roll.segment_span_us.into()),
            ];
            ("settings", fields)
        }
    };
    let pos = LogPos {
        term: control.term,
        index,
    };
    let mut fields = vec![
        ("entry", kind.into()),
        ("at", pos.into()),
        ("offset", control.offset.into()),
    ];
    fields.extend(more);
    fields
}

fn history_fields(payload: &Bytes) -> (&'static str, Fields) {
    match HistoryEntry::decode(payload.clone()) {
        Ok(
            HistoryEntry::Prepare(step)
            | HistoryEntry::PrepareCompressed(CompressedStep { step, .. }),
        ) => {
            let fields = vec![
                ("inputs", (step.inputs.len() as u64).into()),
                ("outputs", (step.outputs.len() as u64).into()),
                ("clean_end", step.clean_end.into()),
                ("upload", step.upload.into()),
            ];
            ("history_prepare", fields)
        }
        Ok(HistoryEntry::Commit(commit)) => {
            ("history_commit", vec![("prepare", commit.prepare.into())])
        }
        Err(error) => ("history", vec![("unreadable", error.to_string().into())]),
    }
}
