//! Replaces a history file that every replica has lost with one of [stand-ins](crate::journal::gap).
//!
//! The manifest change is an ordinary compaction, so replicas, readers and backups treat the offsets as removed ones.

use std::io;
use std::ops::Range;

use imprint_proto::batch::{BatchHeader, Marker, STAND_IN_ORIGIN_US, StampedBatch};
use imprint_proto::compaction::{empty_batch_like, empty_batches};

use super::{Directory, FileWriter, History, Scratch, StepError};
use crate::journal::gap::outcomes::{Hole, Ledger};
use crate::journal::gap::stamp_marker;
use crate::journal::history::{LogReader, Row, Step};

/// How many files before a lost one are searched for the transactions that are open there.
const MAX_SEARCHED_FILES: usize = 16;
const READ_BYTES: u64 = 4 << 20;

impl History<'_> {
    /// Gives up the records of `row`, as the leader of `term`. The caller has found it in every replica's
    /// [`HistoryStatus::lost`](super::HistoryStatus::lost). Ends with `NotWanted` if this replica gets the files meanwhile.
    pub async fn give_up(&self, term: u64, row: &Row, log: LogReader<'_>) -> Result<(), StepError> {
        let (directory, lost) = (&self.state.directory, row.clone());
        let files = |error: io::Error| StepError::Files(error.to_string());
        let markers = self.lost_markers(row, log).await.map_err(files)?;
        let scratch = self.scratch().await.map_err(files)?;
        let write = move |directory: &Directory| {
            write_stand_ins(directory.journal().group(), &lost, &markers, scratch)
        };
        let (empty, scratch) = directory.run(write).await.map_err(files)?;
        // A file that had no records may be its own replacement.
        let is_same = empty.segment == row.segment;
        let step = Step::compact(std::slice::from_ref(row), empty);
        let is_wanted = || is_same || !directory.has_files(row);
        self.change(term, step, Some(scratch), is_wanted).await?;
        tracing::warn!(
            group = self.group, offsets = ?row.offsets(), records = row.records,
            "an operator gave up a lost history file"
        );
        Ok(())
    }

    /// The markers of the transactions that are open where `lost` begins. The indexes of their files have the outcomes.
    async fn lost_markers(&self, lost: &Row, log: LogReader<'_>) -> io::Result<Vec<Marker>> {
        let (manifest, other_lost) = (self.journal.manifest(), self.status().lost);
        let earlier = manifest
            .rows
            .iter()
            .rev()
            .skip_while(|row| row.from >= lost.from);
        let earlier =
            earlier.take_while(|row| self.journal.has_transactions() && !other_lost.contains(row));
        let (mut from, mut stable) = (lost.from, None);
        for row in earlier.take(MAX_SEARCHED_FILES) {
            if stable.is_some_and(|stable| stable >= row.to) {
                break;
            }
            from = row.from.max(manifest.log_start);
            if stable.is_none() {
                read_all(log, from..row.to, |batch| {
                    stable = stable.max(batch.marker().map(|it| it.stable_offset))
                })
                .await?;
            }
        }
        let span = lost.to - lost.from;
        let mut ledger = Ledger::new(vec![Hole {
            offsets: lost.offsets(),
            held: span,
            slots: span,
            ..Hole::default()
        }]);
        ledger.decided_below = lost.from;
        for abort in log.aborted(from..lost.from).await? {
            ledger.record_abort(abort);
        }
        read_all(log, from..lost.from, |batch| ledger.add(batch)).await?;
        ledger.decide(&|_| None, 1).map_err(io::Error::other)?;
        Ok(ledger.holes[0]
            .markers
            .iter()
            .filter_map(|marker| marker.stand_in)
            .collect())
    }
}

async fn read_all(
    log: LogReader<'_>,
    mut offsets: Range<u64>,
    mut visit: impl FnMut(&StampedBatch),
) -> io::Result<()> {
    while !offsets.is_empty() {
        let read = log.read(offsets.start, offsets.end, READ_BYTES).await?;
        read.batches.iter().for_each(&mut visit);
        offsets.start = read.next_offset.max(offsets.start + 1);
    }
    Ok(())
}

/// Writes the history file that replaces `lost`: the markers, and then empty batches. Blocks.
fn write_stand_ins(
    group: u64,
    lost: &Row,
    markers: &[Marker],
    scratch: Scratch,
) -> io::Result<(Row, Scratch)> {
    let mut writer = FileWriter::plain(scratch, lost.from)?;
    let like = |base_offset| BatchHeader {
        partition_id: group,
        base_offset,
        base_timestamp: lost.last_stamp_us,
        origin_timestamp: STAND_IN_ORIGIN_US,
        ..BatchHeader::default()
    };
    for (marker, offset) in markers.iter().zip(lost.offsets()) {
        writer.push(&stamp_marker(marker, &like(offset)))?;
    }
    for empty in empty_batches(group, lost.from + markers.len() as u64..lost.to, 0) {
        writer.push(&empty_batch_like(&like(empty.base_offset()), empty.span()))?;
    }
    writer.finish(&[])
}
