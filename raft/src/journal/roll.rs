//! Where segments end, and how the last one is deleted.
//!
//! Boundaries depend on the log's content alone, so all replicas have the same files. Normally the next batch rolls the
//! segment, by size or by age. An idle partition has no next batch, so its leader appends a *roll entry*: a settings entry
//! whose span is zero. The batch after it opens a new segment, whatever settings come between. Once the roll entry is purged
//! and every message is trimmed, the last segment is deleted too, and the state log alone records the end offset.

use std::sync::Arc;

use imprint_proto::batch::StampedBatch;

use super::log_metadata::LogMetadata;
use super::segment::Segment;
use super::writer::Work;
use super::{ControlKind, Journal, LogPos, RollSettings};
use crate::statelog::{PendingTruncation, Record};

impl RollSettings {
    pub(crate) fn is_roll_entry(self) -> bool {
        self.segment_span_us == Some(0)
    }
}

impl ControlKind {
    pub(super) fn is_roll(&self) -> bool {
        matches!(self, Self::Settings(settings) if settings.is_roll_entry())
    }
}

impl LogMetadata {
    pub(super) fn starts_new_segment(&self, batch: &StampedBatch) -> bool {
        let Some(active) = self.segments.back() else {
            return true;
        };
        let (len, first_stamp) = active.with(|body| (body.len, body.first_timestamp_us()));
        let too_long =
            len > 0 && len.saturating_add(batch.len()) > self.roll_settings.segment_bytes;
        let age = batch
            .base_timestamp()
            .saturating_sub(first_stamp.unwrap_or(u64::MAX));
        let too_old = self
            .roll_settings
            .segment_span_us
            .is_some_and(|span| age >= span);
        let jumped = self
            .purged_past_end
            .is_some_and(|jump| active.name.first_index <= jump);
        too_long || too_old || jumped || self.roll_entries().next().is_some()
    }

    /// The roll entries after the last batch, newest first.
    fn roll_entries(&self) -> impl Iterator<Item = LogPos> {
        let controls = self.controls.iter().rev();
        controls
            .take_while(|(_, control)| control.offset == self.next_offset())
            .filter(|(_, control)| control.kind.is_roll())
            .map(|(index, control)| LogPos {
                term: control.term,
                index: *index,
            })
    }

    /// The newest roll entry at or before `upto` that closes the last segment, if every message is trimmed.
    pub(super) fn roll_entry_if_fully_trimmed(&self, upto: Option<LogPos>) -> Option<LogPos> {
        if self.segments.is_empty() || self.start_offset() < self.next_offset() {
            return None;
        }
        self.roll_entries().find(|roll| Some(*roll) <= upto)
    }
}

impl Journal {
    /// The segments below this offset are closed for good: a committed batch or roll entry follows each. One that only a roll
    /// entry follows is not sealed yet, so its file may end with zeros.
    pub fn closed_end(&self) -> u64 {
        let shape = &self.inner.lock().metadata;
        let committed = shape.pointers.committed();
        let is_committed = |index: u64| committed.is_some_and(|pos| index <= pos.index);
        if shape.roll_entries().any(|roll| is_committed(roll.index)) {
            return shape.next_offset();
        }
        let mut names = shape.segments.iter().rev().map(|segment| segment.name);
        let last = names.find(|name| is_committed(name.first_index));
        last.map_or(0, |name| name.base_offset)
    }

    /// Plans the deletion of `gone`, which were all the segments of `shape`.
    ///
    /// It is recorded as a pending truncation, which recovery finishes after a crash. Later appends wait in the writer's queue
    /// until it is done, so recovery never deletes a new segment along with these.
    pub(super) fn plan_delete_all_segments(
        &self,
        shape: &mut LogMetadata,
        gone: Vec<Arc<Segment>>,
    ) -> Vec<Work> {
        assert_eq!(shape.start_offset(), shape.next_offset(), "all is trimmed");
        shape.truncation_count += 1;
        shape.purged_timestamp_us = shape.last_timestamp_us;
        let group = self.group;
        let begin = Record::Base {
            group,
            purged: shape.pointers.purged(),
            start_offset: shape.start_offset(),
            empty_end: shape.next_offset(),
            cut: Some(PendingTruncation {
                offset: shape.next_offset(),
                whole: true,
            }),
        };
        let below = shape.first_needed_control();
        vec![
            Work::AppendToStateLog(vec![begin, Record::ControlsDropped { group, below }]),
            Self::truncation(gone, None, 0),
            Work::AppendToStateLog(vec![Record::CutDone { group }]),
        ]
    }
}
