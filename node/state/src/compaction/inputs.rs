//! Reads history files for a stage of a pass, a slice at a time.

use super::PassError;
use imprint_proto::{
    batch::{PackedError, StampedBatch, TransactionFilter},
    v1::AbortedTransaction,
};
use imprint_raft::journal::{
    AbortedRange, Journal,
    history::{Row, RowReader},
};
use std::{collections::VecDeque, io, ops::ControlFlow, sync::Arc};

/// Between two slices a pass can be stopped or slowed down.
const SLICE_BYTES: u64 = 4 << 20;

pub struct Input {
    pub batch: StampedBatch,
    /// Its records belong to an aborted transaction.
    pub is_aborted: bool,
}

impl Input {
    pub fn undecodable(&self) -> impl Fn(PackedError) -> PassError + use<> {
        let offset = self.batch.base_offset();
        move |error| PassError::Batch { offset, error }
    }
}

/// A stage of a pass. It runs on a blocking thread.
pub trait Job: Send + 'static {
    /// Whether the rest of a file is read after `Break`, since only its end shows that it is the right file.
    const NEEDS_WHOLE_FILES: bool = true;

    /// Takes the aborted transactions of the next file.
    fn take_aborted(&mut self, _aborted: &[AbortedRange]) {}

    /// Takes the next batch. `Break` if it needs no more.
    fn take(&mut self, input: &Input) -> Result<ControlFlow<()>, PassError>;
}

/// Consecutive batches of one file.
#[derive(Default)]
pub struct Slice {
    /// The file's aborted transactions, in its first slice.
    aborted: Vec<AbortedRange>,
    batches: Vec<Input>,
    pub bytes: u64,
    /// The file was read to its end, and was the right one.
    pub ends_file: bool,
}

impl Slice {
    /// For batches that were read from the log, with the aborted transactions that overlap them.
    pub fn of(batches: Vec<StampedBatch>, aborted: Vec<AbortedTransaction>) -> Self {
        let ranges = Vec::from_iter(aborted.iter().map(|one| AbortedRange {
            producer_id: one.producer_id,
            first_offset: one.first_offset,
            marker_offset: one.marker_offset,
        }));
        let filter = TransactionFilter::new(aborted);
        let input = |batch: StampedBatch| Input {
            is_aborted: batch.marker().is_none() && !filter.shows(&batch),
            batch,
        };
        Self {
            aborted: ranges,
            bytes: batches.iter().map(StampedBatch::len).sum(),
            batches: batches.into_iter().map(input).collect(),
            ends_file: false,
        }
    }

    /// Blocks.
    pub fn feed(self, job: &mut impl Job) -> Result<ControlFlow<()>, PassError> {
        job.take_aborted(&self.aborted);
        for input in &self.batches {
            if job.take(input)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Yields the slices of consecutive files. Blocks.
pub struct Inputs {
    journal: Arc<Journal>,
    /// The file that is being read, and the later ones.
    rows: VecDeque<Row>,
    reader: Option<RowReader>,
}

impl Inputs {
    pub fn new(journal: Arc<Journal>, rows: &[Row]) -> Self {
        Self {
            journal,
            rows: rows.iter().cloned().collect(),
            reader: None,
        }
    }

    fn next_of(&mut self, row: &Row) -> io::Result<Slice> {
        let mut slice = Slice::default();
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => {
                let reader = self.journal.read_row(row)?;
                slice.aborted = reader.aborted().to_vec();
                reader
            }
        };
        while slice.bytes < SLICE_BYTES {
            let Some(batch) = reader.next().transpose()? else {
                slice.ends_file = true;
                return Ok(slice);
            };
            slice.bytes += batch.len();
            let is_aborted = reader.is_aborted(&batch);
            slice.batches.push(Input { batch, is_aborted });
        }
        self.reader = Some(reader);
        self.rows.push_front(row.clone());
        Ok(slice)
    }
}

impl Iterator for Inputs {
    type Item = Result<Slice, PassError>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = Box::new(self.rows.pop_front()?);
        let slice = self.next_of(&row);
        Some(slice.map_err(|error| PassError::Input { row, error }))
    }
}
