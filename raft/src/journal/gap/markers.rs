//! Finds the transactions whose markers were in a gap. Without a marker, such a transaction would share the outcome of its producer's
//! next one, or would count as committed.
//!
//! | question | evidence |
//! |---|---|
//! | Has it ended? | a later marker, by the first offset or the last stable offset that it names; the saved producer table |
//! | How? | the segment's index, which has every abort; the saved producer table, which has the last |
//!
//! Without evidence of a commit it is aborted, which shows no reader what it must not see.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::{ControlFlow, Range};

use imprint_proto::batch::{Marker, StampedBatch};

use super::{Gap, LogFiles, STAND_IN_ORIGIN_US};
use crate::journal::SegmentName;
use crate::journal::index::IndexRecord;
use crate::journal::producers::transactions::SavedTransactions;

#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkerOutcome {
    Committed,
    Aborted,
    /// Nothing tells the outcome, so it is aborted.
    Unknown,
    /// The gap has too few batches for all the transactions that may have ended there. This one gets no marker.
    LeftOpen,
}

/// A transaction with intact batches before a gap, and no marker of its own after it.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostMarker {
    pub producer_id: u64,
    pub first_offset: u64,
    pub outcome: MarkerOutcome,
    epoch: u16,
    /// That of the producer's marker before, so that no later marker passes for a repeat of this one.
    number: u64,
    /// The last stable offset when the transaction began. No later one is lower.
    stable_offset: u64,
    has_surely_ended: bool,
}

fn stamped(marker: Marker, group: u64, offset: u64, stamp_us: u64) -> StampedBatch {
    let batch = marker.batch(group, STAND_IN_ORIGIN_US);
    let stamped = batch.and_then(|batch| batch.stamp(offset, stamp_us).ok());
    stamped.expect("the epoch and the offset are those of stored batches")
}

/// The length of every marker.
pub(super) fn length() -> u64 {
    stamped(Marker::abort(1, 0, 0), 0, 0, 0).len()
}

impl LostMarker {
    pub(super) fn stand_in(&self, group: u64, offset: u64, stamp_us: u64) -> StampedBatch {
        let mut marker = Marker::abort(self.producer_id, self.epoch, self.number);
        marker.committed = self.outcome == MarkerOutcome::Committed;
        (marker.first_offset, marker.stable_offset) = (self.first_offset, self.stable_offset);
        stamped(marker, group, offset, stamp_us)
    }
}

/// An abort marker that a segment's index knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IndexedAbort {
    producer_id: u64,
    first_offset: u64,
}

/// The aborts among `offsets`, and whether the index reaches their end.
pub(super) fn indexed_aborts(
    records: &[IndexRecord],
    offsets: &Range<u64>,
) -> (Vec<IndexedAbort>, bool) {
    let aborts_before = std::iter::once(0).chain(records.iter().map(|record| record.aborts));
    let aborts = records
        .iter()
        .zip(aborts_before)
        .filter(|(record, before)| {
            record.aborts > *before && offsets.contains(&record.last_offset)
        });
    let aborts = aborts.map(|(record, _)| IndexedAbort {
        producer_id: record.aborted_producer,
        first_offset: record.aborted_from,
    });
    (
        aborts.collect(),
        records
            .last()
            .is_some_and(|it| it.end_offset >= offsets.end),
    )
}

/// Follows the transactions through the intact batches, and the lost aborts that an index knows.
#[derive(Default)]
struct Transactions {
    open: BTreeMap<u64, LostMarker>,
    last_numbers: BTreeMap<u64, u64>,
    stable_offset: u64,
    /// Those whose producer's next marker ended a later one, each with that one's first offset.
    passed_over: Vec<(LostMarker, u64)>,
    /// The producer and the first offset of each lost abort.
    aborts: BTreeSet<(u64, u64)>,
}

impl Transactions {
    fn add(&mut self, batch: &StampedBatch) {
        let Some(producer) = batch.producer().filter(|_| batch.is_transactional()) else {
            return;
        };
        let producer_id = producer.producer_id;
        let Some(marker) = batch.marker() else {
            let mut begun = self
                .aborts
                .range((producer_id, 0)..=(producer_id, batch.base_offset()));
            if let Some(&(_, first_offset)) = begun.next_back() {
                self.pass_over(producer_id, first_offset);
            }
            self.open.entry(producer_id).or_insert(LostMarker {
                producer_id,
                first_offset: batch.base_offset(),
                outcome: MarkerOutcome::Unknown,
                epoch: producer.epoch,
                number: self.last_numbers.get(&producer_id).copied().unwrap_or(0),
                stable_offset: self.stable_offset.min(batch.base_offset()),
                has_surely_ended: true,
            });
            return;
        };
        self.last_numbers.insert(producer_id, marker.number);
        self.stable_offset = self.stable_offset.max(marker.stable_offset);
        self.pass_over(producer_id, marker.first_offset);
        self.open.remove(&producer_id);
    }

    /// Ends the producer's open transaction if a later one has begun at `first_offset`.
    fn pass_over(&mut self, producer_id: u64, first_offset: u64) {
        if let Entry::Occupied(open) = self.open.entry(producer_id)
            && open.get().first_offset < first_offset
        {
            self.passed_over.push((open.remove(), first_offset));
        }
    }

    fn add_aborts(&mut self, gap: &mut Gap) {
        for abort in &gap.aborts {
            self.pass_over(abort.producer_id, abort.first_offset);
            let outcome = MarkerOutcome::Aborted;
            let aborted = self.open.remove(&abort.producer_id);
            gap.markers
                .extend(aborted.map(|open| LostMarker { outcome, ..open }));
        }
    }
}

impl LogFiles<'_> {
    /// Gives the first `given_up` of the log's gaps their lost markers. The later ones may yet be filled, and then have their own.
    pub(super) fn find_lost_markers(&self, gaps: &mut [Gap], given_up: usize) -> io::Result<()> {
        let Some(last) = gaps.iter().take(given_up).rfind(|gap| gap.may_have_markers) else {
            return Ok(());
        };
        let (last, mut names) = (last.offsets.start, SegmentName::list(self.disk, self.dir)?);
        if !self.state.producers {
            // Only the active segment can have a producer's batch then.
            names.drain(..names.len().saturating_sub(1));
        }
        let aborts = gaps.iter().flat_map(|gap| &gap.aborts);
        let mut found = Transactions {
            aborts: aborts.map(|it| (it.producer_id, it.first_offset)).collect(),
            ..Transactions::default()
        };
        let mut ahead = gaps.iter_mut().peekable();
        self.visit_intact(&names, |batch| {
            while let Some(gap) = ahead.next_if(|gap| gap.offsets.start < batch.base_offset()) {
                found.add_aborts(gap);
            }
            found.add(batch);
            match found.stable_offset > last && found.open.values().all(|it| it.first_offset > last)
                || found.open.is_empty() && batch.base_offset() > last
            {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        ahead.for_each(|gap| found.add_aborts(gap));
        let saved = SavedTransactions::read(self.disk, self.cluster, self.dir, self.group);
        let mut lost = found.passed_over;
        for mut open in found.open.into_values() {
            let is_open = saved.open.contains(&open.first_offset);
            open.has_surely_ended = open.first_offset < found.stable_offset
                || open.first_offset < saved.end_offset && !is_open;
            if open.has_surely_ended || saved.end_offset <= last {
                lost.push((open, u64::MAX));
            }
        }
        for (mut marker, ended_by) in lost {
            let between = marker.first_offset..ended_by;
            let may_hold = |gap: &Gap| gap.may_have_markers && between.contains(&gap.offsets.start);
            let mut places = gaps.iter().filter(|gap| may_hold(gap));
            if places.all(|gap| has_no_other_abort(gap, &saved)) {
                marker.outcome = MarkerOutcome::Committed;
            }
            if let Some(gap) = gaps.iter_mut().take(given_up).rfind(|gap| may_hold(gap)) {
                gap.markers.push(marker);
            }
        }
        gaps.iter_mut().for_each(leave_open_what_does_not_fit);
        Ok(())
    }
}

/// Whether the gap surely had no abort but those that its index knows.
fn has_no_other_abort(gap: &Gap, saved: &SavedTransactions) -> bool {
    gap.is_indexed
        || saved.end_offset >= gap.offsets.end && saved.last_abort_end <= gap.offsets.start
}

fn leave_open_what_does_not_fit(gap: &mut Gap) {
    let slots = gap.marker_slots() as usize;
    // Aborts come first: a search for them ends where the saved producer table has its last.
    let is_commit = |marker: &LostMarker| marker.outcome == MarkerOutcome::Committed;
    gap.markers
        .sort_by_key(|marker| (!marker.has_surely_ended, is_commit(marker)));
    let all_fit = gap.markers.len() <= slots;
    for (at, marker) in gap.markers.iter_mut().enumerate() {
        // One that may still be open must not commit before its coordinator says so.
        let may_end = marker.has_surely_ended || all_fit && !is_commit(marker);
        if at >= slots || !may_end {
            marker.outcome = MarkerOutcome::LeftOpen;
        }
    }
}
