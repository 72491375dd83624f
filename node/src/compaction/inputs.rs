//! Reads history files for a stage of a pass, a slice at a time.

use super::PassError;
use imprint_proto::batch::{PackedError, StampedBatch};
use imprint_raft::journal::{
    AbortedRange, Journal,
    history::{HashedFiles, Row, RowReader},
};
use std::{collections::VecDeque, io, ops::ControlFlow, sync::Arc};

/// Between two slices a pass can be stopped or slowed down.
const SLICE_BYTES: u64 = 4 << 20;

pub(crate) struct Input {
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
pub(crate) trait Job: Send + 'static {
    /// Whether the rest of a file is read after `Break`, since only its end shows that it is the right file.
    const NEEDS_WHOLE_FILES: bool = true;

    /// Takes the next batch. `Break` if it needs no more.
    fn take(&mut self, input: &Input) -> Result<ControlFlow<()>, PassError>;
}

/// The batches of consecutive files.
pub(crate) struct Inputs {
    journal: Arc<Journal>,
    /// The file that is being read, and the later ones.
    rows: VecDeque<Row>,
    reader: Option<RowReader>,
    hashed: HashedFiles,
    /// The aborted transactions of the files that were opened.
    pub aborted: Vec<AbortedRange>,
}

impl Inputs {
    pub fn new(journal: Arc<Journal>, rows: &[Row], hashed: HashedFiles) -> Self {
        Self {
            journal,
            rows: rows.iter().cloned().collect(),
            reader: None,
            hashed,
            aborted: Vec::new(),
        }
    }

    pub fn is_done(&self) -> bool {
        self.rows.is_empty()
    }

    /// Gives `job` the next slice, and returns its size. Blocks.
    pub fn feed<J: Job>(&mut self, job: &mut J) -> Result<u64, PassError> {
        let mut bytes = 0;
        while bytes < SLICE_BYTES
            && let Some(row) = self.rows.front().cloned()
        {
            let input = self.next_of(&row).map_err(|error| PassError::Input {
                row: Box::new(row),
                error,
            })?;
            let Some(input) = input else {
                self.rows.pop_front();
                continue;
            };
            bytes += input.batch.len();
            if job.take(&input)?.is_break() {
                self.rows.truncate(J::NEEDS_WHOLE_FILES.into());
            }
        }
        Ok(bytes)
    }

    fn next_of(&mut self, row: &Row) -> io::Result<Option<Input>> {
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => {
                let reader = self.journal.read_row(row)?.sharing(&self.hashed);
                self.aborted.extend(reader.aborted());
                reader
            }
        };
        let Some(batch) = reader.next().transpose()? else {
            return Ok(None);
        };
        let is_aborted = reader.is_aborted(&batch);
        self.reader = Some(reader);
        Ok(Some(Input { batch, is_aborted }))
    }
}
