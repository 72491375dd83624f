//! Derives a batch's Raft index and term, which batches don't store.
//!
//! Its index is the previous batch's plus one, plus the control entries between them. Its term is that of the last term change
//! at or before it. Counting starts at a segment's name and can't cross a damaged range.

use std::collections::BTreeMap;

use super::LogPos;
use super::log_metadata::TermStart;
use crate::journal::segment::SegmentName;
use crate::statelog::{Control, GroupState};

/// The control entries and term changes from which a batch's index and term are derived.
#[derive(Debug, Clone, Default)]
pub(crate) struct PositionResolver {
    /// Control entries by index.
    pub controls: BTreeMap<u64, Control>,
    /// In ascending order of term, index and offset.
    pub terms: Vec<TermStart>,
}

impl PositionResolver {
    /// Collects the term changes from control entries, segment names and the purged position, for a log that ends at `end_offset`.
    pub fn new(kept: &GroupState, names: &[SegmentName], end_offset: u64) -> Self {
        let controls = kept.controls.iter().map(|(i, c)| (*i, c.term, c.offset));
        let segments = names.iter().map(|n| (n.first_index, n.term, n.base_offset));
        let purged = kept.purged.map(|pos| {
            let next = names.iter().find(|name| name.first_index > pos.index);
            (
                pos.index,
                pos.term,
                next.map_or(end_offset, |name| name.base_offset),
            )
        });
        let mut all: Vec<_> = controls.chain(segments).chain(purged).collect();
        all.sort_by_key(|(index, term, _)| (*index, *term));
        let mut terms: Vec<TermStart> = Vec::new();
        for (index, term, offset) in all {
            if terms.last().is_none_or(|last| last.term < term) {
                terms.push(TermStart {
                    term,
                    index,
                    offset,
                });
            }
        }
        let controls = kept.controls.clone();
        Self { controls, terms }
    }

    /// The term and index of the batch at `offset`, whose index is at least `from`. See [`batch_index_at`].
    pub fn position_of(&self, from: u64, offset: u64) -> Result<LogPos, String> {
        let index = batch_index_at(&self.controls, from, offset)?;
        Ok(LogPos {
            term: self.term_of(index),
            index,
        })
    }

    /// Whether `index` is at or after the first known term change.
    pub fn knows_term(&self, index: u64) -> bool {
        self.terms.first().is_some_and(|first| first.index <= index)
    }

    /// The term at `index`; 0 before the first known term change.
    pub fn term_of(&self, index: u64) -> u64 {
        let known = self.terms.partition_point(|start| start.index <= index);
        known
            .checked_sub(1)
            .and_then(|n| self.terms.get(n))
            .map_or(0, |start| start.term)
    }
}

/// The index of the batch at `offset`: `from`, plus the control entries that directly precede the batch. The error describes a
/// control entry whose offset contradicts that.
pub(crate) fn batch_index_at(
    controls: &BTreeMap<u64, Control>,
    from: u64,
    offset: u64,
) -> Result<u64, String> {
    let mut index = from;
    for (at, control) in controls.range(from..) {
        let in_place = *at == index && control.offset == offset;
        if in_place {
            index += 1;
            continue;
        }
        if *at == index || control.offset <= offset {
            let found = format!("control entry {at} is at offset {}", control.offset);
            return Err(format!("{found}, data of index {index} at {offset}"));
        }
        break;
    }
    Ok(index)
}
