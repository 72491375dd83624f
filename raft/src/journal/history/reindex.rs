//! Makes a history file's index again from its batches.
//!
//! The index also lists transactions that a marker in a later file aborts, so the search may have to read on. Only the hash in the
//! manifest decides whether the result is used.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use imprint_proto::batch::StampedBatch;
use imprint_proto::envelope;

use super::index::FileIndex;
use super::{FileBuilder, FileRef, LogReader, Row};
use crate::journal::read::READ_CHUNK_BYTES;
use crate::journal::{AbortedRange, Journal, ReadError};

/// An index that may still lack the transactions that end after its file.
pub(crate) struct IndexDraft {
    row: Row,
    index: FileIndex,
    /// The producers whose marker is still to be found.
    open_producers: BTreeSet<u64>,
    /// Where the search for those markers continues.
    next_offset: u64,
    /// The encoded index, once it has the manifest's hash.
    proved: Option<Bytes>,
}

impl IndexDraft {
    /// Reads the local file of `row`. Blocks.
    pub fn of(journal: &Journal, row: &Row) -> io::Result<Self> {
        let mut reader = journal.read_row_with(row, FileIndex::default())?;
        let (mut builder, mut starts) = (FileBuilder::new(journal.group, row.from), Vec::new());
        while let (start, Some(batch)) = (reader.next_block_start(), reader.next()) {
            builder.push_cutting(&batch?, start.is_some())?;
            starts.extend(start);
        }
        let open_producers = builder.open_producers.clone();
        let (_, mut index) = builder.describe(&[])?;
        index.relocate(row.segment.hash, starts);
        let mut draft = Self {
            row: row.clone(),
            index,
            open_producers,
            next_offset: row.to,
            proved: None,
        };
        draft.compare();
        Ok(draft)
    }

    /// Searches the later log, and returns the index if it has the manifest's hash. The files for which `is_local` holds are read
    /// without their own indexes, which may be lost too.
    pub async fn finish(
        mut self,
        (journal, log): (&Journal, LogReader<'_>),
        is_local: impl Fn(&Row) -> bool,
    ) -> Result<Option<Bytes>, ReadError> {
        while self.is_searching() && self.next_offset < journal.next_offset() {
            let row = journal.manifest().row_at(self.next_offset).cloned();
            if let Some(row) = row.filter(&is_local) {
                let search = move |journal: &Journal| self.search_file(journal, &row);
                self = log.blocking(search).await?;
                continue;
            }
            let read = log.read(self.next_offset, u64::MAX, READ_CHUNK_BYTES);
            let batches = match read.await {
                // The marker may be after the damage.
                Err(ReadError::Corrupt(bad)) if bad.to_offset > self.next_offset => {
                    self.next_offset = bad.to_offset;
                    continue;
                }
                read => read?.batches,
            };
            if batches.is_empty() {
                break;
            }
            batches.iter().for_each(|batch| self.observe(batch));
        }
        Ok(self.proved)
    }

    fn is_searching(&self) -> bool {
        self.proved.is_none() && !self.open_producers.is_empty()
    }

    fn search_file(mut self, journal: &Journal, row: &Row) -> io::Result<Self> {
        let mut reader = journal.read_row_with(row, FileIndex::default())?;
        while self.is_searching()
            && let Some(batch) = reader.next()
        {
            self.observe(&batch?);
        }
        Ok(self)
    }

    fn observe(&mut self, batch: &StampedBatch) {
        self.next_offset = batch.next_offset();
        let Some(marker) = batch.marker().filter(|_| self.is_searching()) else {
            return;
        };
        if self.open_producers.remove(&marker.producer_id) && marker.first_offset < self.row.to {
            let aborted = &mut self.index.aborted;
            aborted.extend(AbortedRange::ended_by(batch));
            aborted.sort_unstable_by_key(|range| (range.producer_id, range.marker_offset));
            self.compare();
        }
        if marker.stable_offset >= self.row.to {
            self.open_producers.clear();
        }
    }

    fn compare(&mut self) {
        let bytes = envelope::encode_checked(&self.index);
        self.proved = (FileRef::of(&bytes) == self.row.index).then_some(bytes);
    }
}
