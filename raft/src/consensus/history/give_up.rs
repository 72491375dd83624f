//! Replaces a history file that every replica has lost with one that spans the same offsets and has no record.
//!
//! The manifest change is an ordinary compaction, so replicas, readers and backups treat the offsets as removed ones.

use std::io;

use imprint_proto::compaction::empty_batches;

use super::{Directory, FileWriter, History, Scratch, StepError};
use crate::journal::history::{Row, Step};

impl History<'_> {
    /// Gives up the records of `row`, as the leader of `term`. The caller has found it in every replica's
    /// [`HistoryStatus::lost`](super::HistoryStatus::lost). Ends with `NotWanted` if this replica gets the files meanwhile.
    pub async fn give_up(&self, term: u64, row: &Row) -> Result<(), StepError> {
        let (directory, lost) = (&self.state.directory, row.clone());
        let files = |error: io::Error| StepError::Files(error.to_string());
        let scratch = self.scratch().await.map_err(files)?;
        let write =
            move |directory: &Directory| write_empty(directory.journal().group(), &lost, scratch);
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
}

/// Writes a history file without records, to replace `lost`. Blocks.
fn write_empty(group: u64, lost: &Row, scratch: Scratch) -> io::Result<(Row, Scratch)> {
    let mut writer = FileWriter::plain(scratch, lost.from)?;
    for batch in empty_batches(group, lost.offsets(), lost.last_stamp_us) {
        writer.push(&batch)?;
    }
    writer.finish(&[])
}
