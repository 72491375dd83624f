//! Gathers what a stopped replica's files have recorded about its transactions, for the [`Ledger`].

use std::io;
use std::ops::{ControlFlow, Range};

use super::outcomes::{Fact, Hole, Ledger};
use super::{Gap, LogFiles};
use crate::journal::history::{self, ManifestCopies, RowReader, newest_copy};
use crate::journal::index::IndexRecord;
use crate::journal::producers::transactions::SavedTransactions;
use crate::journal::{AbortedRange, SegmentName};
use crate::planted::Bug;

/// The part of a gap that may have held an abort which its segment's index does not name.
fn unrecorded(gap: &Range<u64>, records: &[IndexRecord], saved: &SavedTransactions) -> Range<u64> {
    let indexed = records.last().map_or(0, |last| last.end_offset);
    let end = match saved.end_offset >= gap.end {
        true => saved.last_abort_end,
        false => u64::MAX,
    };
    gap.start.max(indexed)..gap.end.min(end)
}

fn record_index(ledger: &mut Ledger, records: &[IndexRecord], gap: &Range<u64>) {
    let aborts_before = std::iter::once(0).chain(records.iter().map(|record| record.aborts));
    for (record, before) in records.iter().zip(aborts_before) {
        if record.aborts > before && gap.contains(&record.last_offset) {
            ledger.record_abort(AbortedRange {
                producer_id: record.aborted_producer,
                first_offset: record.aborted_from,
                marker_offset: record.last_offset,
            });
        }
    }
    let within = records.partition_point(|it| it.end_offset <= gap.start);
    let beyond = records.partition_point(|it| it.end_offset < gap.end);
    for record in records.iter().take(beyond + 1).skip(within) {
        ledger.record(record.end_offset, Fact::Stable(record.stable_offset));
    }
}

impl LogFiles<'_> {
    /// Gives the gaps their markers, and returns how many must be given up together with the first `given_up`.
    pub(super) fn find_lost_markers(&self, gaps: &mut [Gap], given_up: usize) -> io::Result<usize> {
        if gaps.iter().all(|gap| gap.layout.most_markers == 0) {
            return Ok(given_up.min(gaps.len()));
        }
        let saved = SavedTransactions::read(self.disk, self.cluster, self.dir, self.group);
        let mut ledger = Ledger::default();
        for gaps in gaps.chunk_by(|one, next| one.segment == next.segment) {
            let records = self.index_records(gaps[0].segment);
            for gap in gaps {
                record_index(&mut ledger, &records, &gap.offsets);
                ledger.holes.push(Hole {
                    offsets: gap.offsets.clone(),
                    held: gap.layout.most_markers,
                    slots: gap.marker_slots(),
                    unrecorded: unrecorded(&gap.offsets, &records, &saved),
                    ..Hole::default()
                });
            }
        }
        ledger.log_start = self.state.start_offset;
        let mut names = SegmentName::list(self.disk, self.dir)?;
        if !self.state.producers {
            // Only the active segment can have a producer's batch then.
            names.drain(..names.len().saturating_sub(1));
        } else if let Some(first_offset) = self.read_history(&mut ledger)? {
            for &(producer_id, offset) in saved
                .last_markers
                .iter()
                .filter(|it| it.1 >= saved.last_abort_end)
            {
                ledger.record(
                    offset + 1,
                    Fact::Commit {
                        producer_id,
                        first_offset,
                    },
                );
            }
        }
        if Bug::GapIgnoresHistory.is_planted() && ledger.decided_below > 0 {
            return Ok(given_up.min(gaps.len()));
        }
        ledger.record(saved.end_offset, Fact::Open(saved.open));
        self.visit_intact(&names, |batch| {
            ledger.add(batch);
            match ledger.is_settled() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        let given_up = ledger
            .decide(self.coordinator, given_up)
            .map_err(io::Error::other)?;
        for (gap, hole) in gaps.iter_mut().zip(ledger.holes) {
            (gap.markers, gap.is_in_doubt) = (hole.markers, hole.is_in_doubt);
        }
        Ok(given_up)
    }

    /// Adds the local history files. Returns the first offset of those that are damaged, or only in the bucket.
    fn read_history(&self, ledger: &mut Ledger) -> io::Result<Option<u64>> {
        let copies = ManifestCopies::new(self.disk, self.dir, self.group, self.cluster).read()?;
        let Some(catalog) = newest_copy(&copies).filter(|catalog| !catalog.rows.is_empty()) else {
            return Ok(None);
        };
        let (dir, mut unread) = (self.dir.join(history::DIR_NAME), None);
        ledger.log_start = catalog.log_start;
        for row in &catalog.rows {
            let read = RowReader::open(self.disk, &dir, (self.group, catalog), row).and_then(
                |mut file| {
                    file.aborted()
                        .iter()
                        .for_each(|abort| ledger.record_abort(*abort));
                    ledger.decided_below = row.to;
                    file.try_for_each(|batch| batch.map(|batch| ledger.add(&batch)))
                },
            );
            match read {
                Err(error)
                    if error.kind() == io::ErrorKind::InvalidData
                        || crate::disk::is_media_error(&error) =>
                {
                    unread.get_or_insert(row.from);
                }
                read => read?,
            }
        }
        Ok(unread)
    }
}
