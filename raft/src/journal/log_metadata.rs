//! The log's metadata in memory: segments, control entries and term changes. Does no I/O.
//!
//! Invariants:
//! * Control entries are in index order and so in offset order. An index above `purged` is a control entry's or a data
//!   batch's, without gaps; a data batch's index is its ordinal plus the control entries before it.
//! * The term of a data batch is that of the last change of term at or before it: `terms` holds those, rising.
//! * Segments are in order; only the last takes appends. The writer seals the others, possibly later.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use imprint_proto::ids::Offset;

use super::pointers::LogPointers;
use super::segment::Segment;
use super::sizes::ClosedBytes;
use crate::statelog::{Control, ControlKind, LogPos, RollSettings};

/// The first entry of a term that this log still knows of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TermStart {
    pub term: u64,
    pub index: u64,
    /// The log end offset before that entry, which is where the term's messages begin.
    pub offset: u64,
}

/// A log's segments, control entries, term changes and pointers.
#[derive(Debug, Clone)]
pub struct LogMetadata {
    /// The roll settings that apply before the first settings entry.
    pub initial_roll_settings: RollSettings,
    /// The roll settings that apply to the next batch.
    pub roll_settings: RollSettings,
    /// Control entries by index.
    pub controls: BTreeMap<u64, Control>,
    /// In ascending order of term, index and offset.
    pub terms: Vec<TermStart>,
    /// In offset order.
    pub segments: VecDeque<Arc<Segment>>,
    /// Clear this after correcting the length of a closed segment, unless `truncation_count` rises.
    pub closed_bytes: Option<ClosedBytes>,
    /// Where the log starts and ends, and how much of it is synced and committed.
    pub pointers: LogPointers,
    pub last_timestamp_us: u64,
    /// Timestamp of a committed batch that is no longer stored. No truncation lowers `last_timestamp_us` below it.
    pub purged_timestamp_us: u64,

    /// The index to which a purge moved the end of the log, skipping entries. The next batch must open a new segment if the
    /// active one begins at or before it, because a segment's indexes have no gaps.
    pub purged_past_end: Option<u64>,
    /// Counts truncations and other replacements of segment files. A reader whose read fails compares it, to tell a concurrent
    /// change from corruption.
    pub truncation_count: u64,
}

impl LogMetadata {
    /// A log without entries.
    pub fn new(initial_roll_settings: RollSettings) -> Self {
        Self {
            initial_roll_settings,
            roll_settings: initial_roll_settings,
            controls: BTreeMap::new(),
            terms: Vec::new(),
            segments: VecDeque::new(),
            closed_bytes: None,
            pointers: LogPointers::default(),
            last_timestamp_us: 0,
            purged_timestamp_us: 0,

            purged_past_end: None,
            truncation_count: 0,
        }
    }

    /// Recomputes `roll_settings`. Call this after changing `controls` other than by an append.
    pub fn refresh_roll_settings(&mut self) {
        self.roll_settings = self
            .last_settings(u64::MAX)
            .map_or(self.initial_roll_settings, |(_, settings)| settings);
    }

    /// Index of the first entry that Raft may read. A log that was never purged may begin at 0 or later.
    pub fn first_index(&self) -> u64 {
        if let Some(purged) = self.pointers.purged() {
            return purged.index + 1;
        }
        let control = self.controls.keys().next().copied();
        let data = self
            .segments
            .front()
            .map(|segment| segment.name.first_index);
        control.into_iter().chain(data).min().unwrap_or(0)
    }

    /// The log start offset, as a plain number.
    pub fn start_offset(&self) -> u64 {
        self.pointers.start_offset().get()
    }

    /// The log end offset, as a plain number.
    pub fn next_offset(&self) -> u64 {
        self.pointers.next_offset().get()
    }

    /// The index after the last entry, or 0.
    pub fn end_index(&self) -> u64 {
        self.pointers.last().map_or(0, |pos| pos.index + 1)
    }

    pub fn last_term(&self) -> u64 {
        let begun = self.terms.last().map_or(0, |start| start.term);
        begun.max(self.pointers.last().map_or(0, |pos| pos.term))
    }

    /// Term of an entry; `None` outside of the log. The purged position itself is known.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if let Some(purged) = self
            .pointers
            .purged()
            .filter(|purged| index <= purged.index)
        {
            return (index == purged.index).then_some(purged.term);
        }
        self.pointers.last().filter(|last| index <= last.index)?;
        Some(self.term_of(index))
    }

    /// As `term_at`, for an index that is known to be in the log or in a kept segment.
    pub fn term_of(&self, index: u64) -> u64 {
        let known = self.terms.partition_point(|start| start.index <= index);
        known
            .checked_sub(1)
            .and_then(|n| self.terms.get(n))
            .map_or(0, |start| start.term)
    }

    /// Records a term change if the entry at `pos` is the first of its term.
    pub fn record_term_start(&mut self, pos: LogPos, offset: u64) {
        if self.terms.last().is_none_or(|last| last.term < pos.term) {
            self.terms.push(TermStart {
                term: pos.term,
                index: pos.index,
                offset,
            });
        }
    }

    /// Adds a control entry at the end.
    pub fn push_control(&mut self, pos: LogPos, kind: ControlKind) {
        let offset = self.next_offset();
        self.record_term_start(pos, offset);
        if let ControlKind::Settings(settings) = &kind {
            self.roll_settings = *settings;
        }
        self.controls.insert(
            pos.index,
            Control {
                term: pos.term,
                offset,
                kind,
            },
        );
        self.pointers.append(pos, Offset(offset));
    }

    /// The last membership at or before an index.
    pub fn last_membership(&self, upto: u64) -> Option<(LogPos, bytes::Bytes)> {
        self.last_control(upto, |kind| match kind {
            ControlKind::Membership(bytes) => Some(bytes.clone()),
            _ => None,
        })
    }

    /// The last settings entry at or before an index.
    pub fn last_settings(&self, upto: u64) -> Option<(LogPos, RollSettings)> {
        self.last_control(upto, |kind| match kind {
            ControlKind::Settings(settings) => Some(*settings),
            _ => None,
        })
    }

    fn last_control<T>(
        &self,
        upto: u64,
        wanted: impl Fn(&ControlKind) -> Option<T>,
    ) -> Option<(LogPos, T)> {
        self.controls
            .range(..=upto)
            .rev()
            .find_map(|(index, control)| {
                let pos = LogPos {
                    term: control.term,
                    index: *index,
                };
                Some((pos, wanted(&control.kind)?))
            })
    }

    /// The last segment that begins at or before this index.
    pub fn segment_by_index(&self, index: u64) -> Option<Arc<Segment>> {
        let behind = self
            .segments
            .partition_point(|segment| segment.name.first_index <= index);
        behind
            .checked_sub(1)
            .and_then(|n| self.segments.get(n))
            .cloned()
    }

    /// The last segment that begins at or before this offset, which may be past the log end.
    pub fn segment_by_offset(&self, offset: u64) -> Option<Arc<Segment>> {
        let behind = self
            .segments
            .partition_point(|segment| segment.name.base_offset <= offset);
        behind
            .checked_sub(1)
            .and_then(|n| self.segments.get(n))
            .cloned()
    }

    /// Where a segment ends: the next one's base, or the log's end.
    pub fn end_offset_of(&self, segment: &Segment) -> u64 {
        let behind = self
            .segments
            .partition_point(|other| other.name.base_offset <= segment.name.base_offset);
        self.segments
            .get(behind)
            .map_or(self.next_offset(), |next| next.name.base_offset)
    }

    /// The largest leader epoch at or below `epoch` (0 if none is known), and its end offset: the start of the next epoch, or
    /// the log end offset.
    pub fn end_of_epoch(&self, epoch: u64) -> (u64, u64) {
        let later = self.terms.partition_point(|start| start.term <= epoch);
        let found = later.checked_sub(1).and_then(|n| self.terms.get(n));
        let behind = self.terms.get(later);
        (
            found.map_or(0, |start| start.term),
            behind.map_or(self.next_offset(), |start| start.offset),
        )
    }

    /// The leader epochs that cover the offsets `from..to`, each with its first known offset.
    pub fn epochs(&self, from: u64, to: u64) -> Vec<(u64, u64)> {
        // Of several terms that begin at the same offset only the last has data there.
        let first = self
            .terms
            .partition_point(|start| start.offset <= from)
            .saturating_sub(1);
        let within = self
            .terms
            .iter()
            .skip(first)
            .take_while(|start| start.offset < to || start.offset <= from);
        within.map(|start| (start.term, start.offset)).collect()
    }

    /// How many segments at the front are both trimmed and purged. The last segment counts only after a roll entry.
    pub fn deletable_segment_count(&self) -> usize {
        if self
            .roll_entry_if_fully_trimmed(self.pointers.purged())
            .is_some()
        {
            return self.segments.len();
        }
        let first_kept_index = self.first_index();
        let followers = self.segments.iter().skip(1);
        let gone = |next: &&Arc<Segment>| {
            next.name.base_offset <= self.start_offset()
                && next.name.first_index <= first_kept_index
        };
        followers.take_while(gone).count()
    }

    /// Control entries below this index are no longer needed, except the last membership and settings entries.
    pub fn first_needed_control(&self) -> u64 {
        let first_index = self.first_index();
        self.segments.front().map_or(first_index, |segment| {
            segment.name.first_index.min(first_index)
        })
    }

    /// Advances the purged position. Returns whether it passed the last entry, which moves the end of the log too.
    pub fn purge(&mut self, upto: LogPos) -> bool {
        let passes_end = self.pointers.purge(upto);
        if passes_end {
            self.purged_past_end = Some(upto.index);
            self.record_term_start(upto, self.next_offset());
        }
        passes_end
    }

    /// Truncates the log after `keep`, in memory only. Returns the removed segments, in order.
    pub fn truncate_in_memory(
        &mut self,
        keep: Option<LogPos>,
        end: u64,
        stamp: u64,
    ) -> Vec<Arc<Segment>> {
        let from_index = keep.map_or(0, |pos| pos.index + 1);
        self.controls.split_off(&from_index);
        self.refresh_roll_settings();
        self.terms
            .truncate(self.terms.partition_point(|start| start.index < from_index));
        let kept = self
            .segments
            .partition_point(|segment| segment.name.base_offset < end);
        let gone = self.segments.split_off(kept).into();
        self.truncation_count += 1;
        self.pointers.truncate(keep, Offset(end));
        self.last_timestamp_us = stamp.max(self.purged_timestamp_us);
        gone
    }
}
