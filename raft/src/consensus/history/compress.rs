//! The leader's manifest change that replaces a plain history file with a compressed one of the same batches.

use std::io;
use std::sync::atomic::Ordering::Relaxed;

use imprint_proto::pacing::transfer_time;
use tokio::time::Instant;

use super::{Directory, FileWriter, History, Scratch, StepError};
use crate::disk::{is_no_space, unless_hanging};
use crate::journal::history::{FileHash, LogReader, Row, RowReader, Sample, Step};

/// A file of at most this length takes one block of the file system either way.
const MIN_FILE_BYTES: u64 = 4 << 10;
/// Between two slices a compression can be stopped or slowed down.
const SLICE_BYTES: u64 = 4 << 20;

impl History<'_> {
    /// The history files that are still to be compressed, oldest first: the plain ones that are here and not uploaded, unless this
    /// replica found that they shrink little. Uses only memory.
    pub fn files_to_compress(&self) -> Vec<Row> {
        let (catalog, mut kept) = (self.journal.catalog(), self.state.kept_plain.lock());
        let totals = self.state.directory.totals(&catalog);
        if totals.is_compressed.load(Relaxed) {
            return Vec::new();
        }
        let is_plain_and_local =
            |row: &Row, file: FileHash| row.segment.hash == file && !row.is_uploaded();
        kept.retain(|from, file| {
            catalog
                .row_at(*from)
                .is_some_and(|row| is_plain_and_local(row, *file))
        });
        let is_due = |row: &&Row| {
            !row.is_uploaded()
                && row.segment.bytes > MIN_FILE_BYTES
                && catalog.expansion(row.segment.hash).is_none()
                && !kept.contains_key(&row.from)
                && self.state.directory.has_files(row)
        };
        let due = Vec::from_iter(catalog.rows.iter().filter(is_due).cloned());
        totals.is_compressed.store(due.is_empty(), Relaxed);
        due
    }

    /// Compresses the file of `row`, as the leader of `term`, and returns the bytes saved: 0 if it would shrink little, and stays
    /// as it is. Reads at most `bytes_per_second`, unless that is 0.
    pub async fn compress(
        &self,
        term: u64,
        (log, row): (LogReader<'_>, &Row),
        bytes_per_second: u64,
        is_wanted: impl Fn() -> bool + Send + Sync,
    ) -> Result<u64, StepError> {
        let mut permit = Some(self.state.node.compression_permits.acquire().await);
        let is_current = || self.journal.manifest().row_at(row.to - 1) == Some(row);
        let is_wanted = || is_wanted() && is_current();
        let build = self.build_compressed(term, (log, row), bytes_per_second, &is_wanted);
        let mut build = std::pin::pin!(build);
        let built = match unless_hanging(|| self.journal.hangs(), &mut build).await {
            Some(built) => built,
            None => {
                // The other partitions need not wait for this one's disk call.
                permit = None;
                build.await
            }
        };
        let built = match built {
            Err(StepError::Files(_)) if !is_current() => return Err(StepError::Void),
            built => built?,
        };
        drop(permit);
        let Some((output, scratch)) = built else {
            self.state
                .kept_plain
                .lock()
                .insert(row.from, row.segment.hash);
            return Ok(0);
        };
        let saved = row.segment.bytes - output.segment.bytes;
        let step = Step::compact(std::slice::from_ref(row), output);
        self.change(term, step, Some(scratch), is_wanted).await?;
        Ok(saved)
    }

    /// `None` if the file would shrink little.
    async fn build_compressed(
        &self,
        term: u64,
        (log, row): (LogReader<'_>, &Row),
        bytes_per_second: u64,
        is_wanted: &(impl Fn() -> bool + Sync),
    ) -> Result<Option<(Row, Scratch)>, StepError> {
        self.check_still_wanted(term, is_wanted)?;
        let failed = |what: &dyn std::fmt::Display| {
            StepError::Files(format!("the history file at offset {}: {what}", row.from))
        };
        let sample = log.sample_compression(row.from.max(self.journal.log_start())..row.to);
        if !sample
            .await
            .map_err(|error| failed(&error))?
            .is_worth_compressing()
        {
            return Ok(None);
        }
        let explain = |error: io::Error| {
            if !is_no_space(&error) {
                // The input may be the cause.
                [row.segment, row.index]
                    .iter()
                    .for_each(|file| self.report_damage(file.hash));
            }
            failed(&error)
        };
        let (directory, input, scratch) = (
            &self.state.directory,
            row.clone(),
            self.scratch().await.map_err(explain)?,
        );
        let open = move |directory: &Directory| {
            let reader = directory.journal().read_row(&input)?;
            Ok((reader, FileWriter::compressed(scratch, input.from)?))
        };
        let mut ends = directory.run(open).await.map_err(explain)?;
        loop {
            let started = Instant::now();
            let bytes;
            let copy = move |_: &Directory| Ok((copy_slice(&mut ends)?, ends));
            (bytes, ends) = directory.run(copy).await.map_err(explain)?;
            if let Some(pause) = transfer_time(bytes, bytes_per_second) {
                tokio::time::sleep_until(started + pause).await;
            }
            self.check_still_wanted(term, is_wanted)?;
            if bytes < SLICE_BYTES {
                break;
            }
        }
        let finish = move |_: &Directory| ends.1.finish(ends.0.aborted());
        let (output, scratch) = directory.run(finish).await.map_err(explain)?;
        if scratch.expansion != Some(row.segment) {
            return Err(explain(io::Error::other(
                "its batches do not have the hash in its name",
            )));
        }
        let whole = Sample {
            plain_bytes: row.segment.bytes,
            compressed_bytes: output.segment.bytes,
        };
        Ok(whole.is_worth_compressing().then_some((output, scratch)))
    }
}

/// Returns the bytes copied; less than a slice once the file has ended. Blocks.
fn copy_slice((reader, writer): &mut (RowReader, FileWriter)) -> io::Result<u64> {
    let mut bytes = 0;
    while bytes < SLICE_BYTES
        && let Some(batch) = reader.next().transpose()?
    {
        writer.push(&batch)?;
        bytes += batch.len();
    }
    Ok(bytes)
}
