//! Reads of a partition by offset and time. This is the one place that chooses between history and the journal.
//!
//! Offsets below the history end always come from history, even while the journal still has them: only history is compacted.
//! A read returns batches of one file. If the local copy is missing or damaged, it reads a peer's, or else the bucket's; checksums,
//! partition and spans are verified either way. A read that a Commit overtakes starts again.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use imprint_proto::batch::{BatchPrefix, PREFIX_LEN, StampedBatch};
use imprint_proto::ids::NodeId;
use parking_lot::MutexGuard;

use super::blocks::{BLOCK_HEADER_LEN, MAX_SHARED_BYTES, Selection, StoredBlock};
use super::file::{BatchStart, invalid, read_range};
use super::index::FileIndex;
use super::recent::{Bookmark, Recent};
use super::{Catalog, FileHash, RemoteBytes, RemoteFiles, Row};
use crate::disk::{OpenMode, is_damage, offloaded, os_error};
use crate::journal::read::verify_batch;
use crate::journal::segment::INDEX_STEP;
use crate::journal::server_time::TimeMatch;
use crate::journal::time_index::{Block, TimeSearch, UNKNOWN};
use crate::journal::{
    AbortedRange, BadRange, DamageKind, Journal, ReadError, SegmentInfo, StampedRead, TimeStep,
};
use crate::planted::Bug;

/// The other replicas' copies of history files.
#[async_trait]
pub trait FileCopies: Send + Sync {
    /// The nodes to ask, in order.
    fn peers(&self) -> Vec<NodeId>;
    /// These bytes of a peer's file, not verified.
    async fn read_at(&self, peer: NodeId, file: FileHash, bytes: Range<u64>) -> io::Result<Bytes>;
    /// The local file is missing or damaged, and should be fetched again.
    fn report_damage(&self, file: FileHash);
    /// Takes the place of the peers for uploaded rows.
    fn remote(&self) -> Option<&dyn RemoteFiles> {
        None
    }
}

/// A partition's whole log: its history, then its journal.
#[derive(Clone, Copy)]
pub struct LogReader<'a> {
    journal: &'a Arc<Journal>,
    copies: &'a dyn FileCopies,
}

impl<'a> LogReader<'a> {
    pub fn new(journal: &'a Arc<Journal>, copies: &'a dyn FileCopies) -> Self {
        Self { journal, copies }
    }

    /// The history files, which count as sealed, and then the segments after them. A compressed file has the length of its batches.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let (segments, manifest) = (self.journal.segments(), self.journal.catalog());
        if manifest.rows.is_empty() {
            return segments;
        }
        let dir = self.journal.history_dir();
        let rows = manifest.rows.iter().map(|row| SegmentInfo {
            base_offset: row.from,
            end_offset: row.to,
            bytes: manifest.plain_bytes(row),
            sealed: true,
            path: dir.join(row.segment_name()),
        });
        let later = segments.into_iter();
        rows.chain(later.filter(|segment| segment.end_offset > manifest.end()))
            .collect()
    }

    /// As [`Journal::end_of_epoch`]. The journal forgets the epochs that it purges; the manifest has those of history.
    pub fn end_of_epoch(&self, epoch: u64) -> (u64, u64) {
        let ((term, end), manifest) = (self.journal.end_of_epoch(epoch), self.journal.manifest());
        if manifest.rows.is_empty() {
            return (term, end);
        }
        let later = manifest.epochs.partition_point(|(of, _)| *of <= epoch);
        let found = manifest.epochs[..later].last().map_or(0, |(of, _)| *of);
        match manifest.epochs.get(later) {
            Some((_, start)) => (found, *start),
            None => (found.max(term), end.max(manifest.end())),
        }
    }

    /// As [`Journal::try_read_stamped`]. Never blocks.
    pub fn try_read(&self, offset: u64, below: u64, max_bytes: u64) -> Option<StampedRead> {
        self.journal_at(offset)?
            .try_read_stamped(offset, below, max_bytes)
    }

    /// As [`Journal::read_stamped`].
    pub async fn read(
        &self,
        offset: u64,
        below: u64,
        max_bytes: u64,
    ) -> Result<StampedRead, ReadError> {
        if let Some(read) = self.try_read(offset, below, max_bytes) {
            return Ok(read);
        }
        self.route(
            offset,
            |file| async move {
                let read = file.read(offset..below, max_bytes, u64::MAX).await?;
                Ok(read.expect("no batch exceeds that limit"))
            },
            move |journal| journal.read_stamped(offset, below, max_bytes),
        )
        .await
    }

    /// As [`Journal::read_stamped_at_most`].
    pub async fn read_at_most(
        &self,
        offset: u64,
        below: u64,
        max_bytes: u64,
    ) -> Result<Result<StampedRead, u64>, ReadError> {
        let journal = self.journal_at(offset);
        if let Some(read) = journal.and_then(|j| j.read_stamped_cached(offset, below, max_bytes)) {
            return Ok(match read.batches.first() {
                Some(first) if first.len() > max_bytes => Err(first.len()),
                _ => Ok(read),
            });
        }
        self.route(
            offset,
            |file| async move { file.read(offset..below, max_bytes, max_bytes).await },
            move |journal| journal.read_stamped_at_most(offset, below, max_bytes),
        )
        .await
    }

    /// As [`Journal::aborted`]. A history file lists only transactions that have a data batch in it. They match the batches of an
    /// earlier read only if [`super::Manifest::last_committed`] has not changed since.
    pub async fn aborted(&self, offsets: Range<u64>) -> Result<Vec<AbortedRange>, ReadError> {
        let (mut found, mut at, end) = (Vec::new(), offsets.start, offsets.end);
        while at < end {
            let cached = self.journal_at(at).and_then(|j| j.aborted_cached(at..end));
            let (ranges, upto) = match cached {
                Some(ranges) => (ranges, end),
                None => {
                    let in_file = |file: RowFile<'a>| async move {
                        let ranges = file.aborted(at..end).await?;
                        Ok::<_, ReadError>((ranges, file.row.to))
                    };
                    let in_journal = move |journal: &Journal| Ok((journal.aborted(at..end)?, end));
                    self.route(at, in_file, in_journal).await?
                }
            };
            // One that began earlier may have been found in the previous file.
            let known = found.len();
            for range in ranges {
                if range.first_offset >= at || !found[..known].contains(&range) {
                    found.push(range);
                }
            }
            at = upto;
        }
        Ok(found)
    }

    /// The offset of the first record with a server time at or after `stamp_us`, or the log end offset.
    pub async fn offset_for_time(&self, stamp_us: u64) -> Result<u64, ReadError> {
        let mut found = self.batch_for_time(stamp_us).await?;
        // Compaction may have removed the first records of that batch, or all.
        loop {
            let offset = found.offset;
            let batch = match found.batch {
                Some(batch) => Some(batch),
                None => match self.read(offset, u64::MAX, 1).await {
                    Ok(read) => read.batches.into_iter().next(),
                    // A removed offset would look like a replaced log to a consumer.
                    Err(error) if self.journal.manifest().row_at(offset).is_some() => {
                        return Err(error);
                    }
                    // The reader will meet the error itself.
                    Err(_) => None,
                },
            };
            let Some(batch) = batch else {
                return Ok(offset);
            };
            found = TimeMatch::at(offset.max(batch.first_record_offset()));
            if found.offset < batch.next_offset() {
                return Ok(found.offset);
            }
        }
    }

    async fn batch_for_time(&self, stamp_us: u64) -> Result<TimeMatch, ReadError> {
        loop {
            let manifest = self.journal.catalog();
            let rows = &manifest.rows;
            let older = rows.partition_point(|row| row.last_stamp_us < stamp_us);
            let found = match rows.get(older) {
                Some(row) => {
                    let file = self.file(&manifest, row);
                    let found = file.batch_for_time(stamp_us).await;
                    found.map(|found| found.not_below(manifest.log_start))
                }
                None => {
                    let search = move |journal: &Journal| journal.search_by_server_time(stamp_us);
                    let found = self.blocking(search).await;
                    found.map(|found| found.not_below(manifest.end()))
                }
            };
            if self.journal.manifest().last == manifest.last {
                return found;
            }
        }
    }

    /// As [`Journal::step_by_record_time`].
    pub async fn step_by_record_time(
        &self,
        offsets: Range<u64>,
        target_ms: Option<i64>,
        max_bytes: u64,
    ) -> Option<TimeStep> {
        let (from, to) = (offsets.start, offsets.end);
        let search = &TimeSearch {
            offsets,
            target_ms,
            max_bytes,
        };
        let step = self.route(
            from,
            |file| async move { file.step(search).await },
            move |journal| Ok(journal.step_by_record_time(from..to, target_ms, max_bytes)),
        );
        step.await.ok()?
    }

    fn recent(&self) -> MutexGuard<'a, Recent> {
        self.journal.history_indexes.recent.lock()
    }

    /// The journal, unless `offset` is below the history end.
    fn journal_at(&self, offset: u64) -> Option<&'a Journal> {
        (offset >= self.journal.manifest().end()).then_some(self.journal.as_ref())
    }

    /// Runs `in_file` or `in_journal`, by where `offset` is. An error counts only if the manifest did not change meanwhile, since
    /// that deletes files and segments.
    async fn route<T: Send + 'static, F: Future<Output = Result<T, ReadError>>>(
        &self,
        offset: u64,
        in_file: impl Fn(RowFile<'a>) -> F,
        in_journal: impl FnOnce(&Journal) -> Result<T, ReadError> + Copy + Send + 'static,
    ) -> Result<T, ReadError> {
        loop {
            let manifest = self.journal.catalog();
            let result = match manifest.row_at(offset) {
                _ if offset < manifest.log_start => Err(ReadError::BelowStart {
                    offset,
                    start: self.journal.log_start(),
                    end: self.journal.next_offset(),
                }),
                Some(row) => in_file(self.file(&manifest, row)).await,
                None => self.blocking(in_journal).await,
            };
            if result.is_ok() || self.journal.manifest().last == manifest.last {
                return result;
            }
        }
    }

    fn file(&self, manifest: &Arc<Catalog>, row: &Row) -> RowFile<'a> {
        RowFile {
            log: *self,
            manifest: Arc::clone(manifest),
            row: row.clone(),
        }
    }

    pub(super) async fn blocking<T: Send + 'static, E: From<io::Error> + Send + 'static>(
        &self,
        work: impl FnOnce(&Journal) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let journal = Arc::clone(self.journal);
        offloaded(self.journal.io(), move || work(&journal)).await?
    }
}

/// A batch in a history file. Its header only tells which bytes to read and verify.
type FoundBatch = (BatchStart, BatchPrefix);

/// The files of one row of one manifest.
struct RowFile<'a> {
    log: LogReader<'a>,
    manifest: Arc<Catalog>,
    row: Row,
}

impl<'a> RowFile<'a> {
    fn is_compressed(&self) -> bool {
        self.manifest.expansion(self.row.segment.hash).is_some()
    }

    /// `None` unless the row is uploaded.
    fn remote(&self) -> Option<&'a dyn RemoteFiles> {
        self.log.copies.remote().filter(|_| self.row.is_uploaded())
    }

    /// `None` unless the row is uploaded and this replica lacks `file`.
    fn evicted(&self, file: FileHash) -> Option<&'a dyn RemoteFiles> {
        self.remote().filter(|remote| !remote.is_local(file))
    }

    async fn index(&self) -> Result<Arc<FileIndex>, ReadError> {
        if let Some(index) = self.log.journal.cached_index(&self.row) {
            return Ok(index);
        }
        let row = &self.row;
        let decode = |row: &Row, bytes: Vec<u8>| FileIndex::decode(row, bytes.into());
        let index = self.load(row.index_name(), row.index.hash, 0..row.index.bytes, decode);
        Ok(self.log.journal.cache_index(row, index.await?))
    }

    async fn aborted(&self, offsets: Range<u64>) -> Result<Vec<AbortedRange>, ReadError> {
        if self.log.recent().has_no_aborted(self.row.segment.hash) {
            return Ok(Vec::new());
        }
        Ok(self.index().await?.aborted_within(offsets).collect())
    }

    /// The batch that holds `offset`, and [`Bookmark::has_aborted`].
    async fn batch_at(&self, offset: u64) -> Result<(FoundBatch, bool), ReadError> {
        let bookmark = self.log.recent().bookmark(self.row.segment.hash, offset);
        if let Some(Bookmark {
            next, has_aborted, ..
        }) = bookmark
        {
            let bytes = next.pos..self.row.segment.bytes.min(next.pos + PREFIX_LEN as u64);
            let first = self.load_segment(bytes, move |row: &Row, header: Vec<u8>| {
                let (mut after, batch) = (next, next.prefix(&header)?);
                after.advance(&batch, row).map(|()| batch)
            });
            return Ok(((next, first.await?), has_aborted));
        }
        let index = self.index().await?;
        let block = index.last_block(&self.row, |block| block.offset <= offset);
        let block = block.ok_or_else(|| invalid("the index has no blocks"))?;
        let found = self.find(&block, move |batch| batch.next_offset() > offset);
        Ok((found.await?, !index.aborted.is_empty()))
    }

    /// The first batch with a server time at or after `stamp_us`, which the row's last batch has.
    async fn batch_for_time(&self, stamp_us: u64) -> Result<TimeMatch, ReadError> {
        if self.row.first_stamp_us >= stamp_us {
            return Ok(TimeMatch::at(self.row.from));
        }
        let index = self.index().await?;
        let block = index.last_block(&self.row, |block| block.stamp_us < stamp_us);
        let block = block.ok_or_else(|| invalid("the index has no blocks"))?;
        let end = block.offsets.end;
        let is_late = move |batch: &BatchPrefix| batch.header().base_timestamp >= stamp_us;
        if Bug::UncheckedHeader.is_planted() && !self.is_compressed() {
            let found = self.find(&block, move |b| is_late(b) || b.next_offset() >= end);
            let (start, batch) = found.await?;
            let offset = if is_late(&batch) { start.offset } else { end };
            return Ok(TimeMatch::at(offset));
        }
        // A large batch that is alone in its block is not loaded: the index proves that its server time is too early.
        if !self.is_compressed() && self.is_one_large_batch(&block).await? {
            return Ok(TimeMatch::at(end));
        }
        let batches = self.load_block(&block, INDEX_STEP).await?;
        let mut batches = batches.unwrap_or_default().into_iter();
        let batch = batches.find(|batch| is_late(batch.prefix()));
        let offset = batch.as_ref().map_or(end, StampedBatch::base_offset);
        Ok(TimeMatch { offset, batch })
    }

    /// Whether a plain file's `block` is long, and its first header ends at both the byte and the offset that the index names.
    async fn is_one_large_batch(&self, block: &Block) -> Result<bool, ReadError> {
        let (first, len) = (BatchStart::from(block), block.bytes.end - block.bytes.start);
        if len < MAX_SHARED_BYTES {
            return Ok(false);
        }
        let prefix = move |_: &Row, header: Vec<u8>| first.prefix(&header);
        let header = first.pos..first.pos + PREFIX_LEN as u64;
        let batch = self.load_segment(header, prefix).await?;
        Ok((batch.header().batch_length, batch.next_offset()) == (len, block.offsets.end))
    }

    /// The first batch of `block` that `is_wanted`. There must be one.
    async fn find(
        &self,
        block: &Block,
        is_wanted: impl Fn(&BatchPrefix) -> bool + Copy + Send + 'static,
    ) -> Result<FoundBatch, ReadError> {
        let (first, group) = (BatchStart::from(block), self.log.journal.group);
        let block_end = (block.bytes.end, block.offsets.end);
        let walk = move |row: &Row, headers: Vec<u8>| {
            let (mut next, headers) = (first, Bytes::from(headers));
            let index_of = |at: BatchStart| headers.len().min((at.pos - first.pos) as usize);
            loop {
                let (start, batch) = (next, next.prefix(&headers[index_of(next)..])?);
                next.advance(&batch, row)?;
                if !is_wanted(&batch) {
                    continue;
                }
                // The length and span choose the bytes to read, perhaps from another copy. The index confirms them for the
                // block's last batch, and any other batch is whole here.
                if (next.pos, next.offset) != block_end && !Bug::UncheckedHeader.is_planted() {
                    let bytes = headers.slice(index_of(start)..index_of(next));
                    verify_batch(bytes, group, start.offset, start.stamp_us)
                        .map_err(|error| start.fault(error))?;
                }
                return Ok((start, batch));
            }
        };
        let end = first.pos + INDEX_STEP + PREFIX_LEN as u64;
        self.load_segment(first.pos..end.min(block.bytes.end), walk)
            .await
    }

    /// Reads from the batch that holds the start of `offsets` to the last that ends within them. The inner error is the length of
    /// that first batch, if it exceeds `max_first_bytes`.
    async fn read(
        &self,
        offsets: Range<u64>,
        max_bytes: u64,
        max_first_bytes: u64,
    ) -> Result<Result<StampedRead, u64>, ReadError> {
        let row = &self.row;
        // Of an evicted file, the next range may still be loading.
        let end = match self.evicted(row.segment.hash) {
            Some(remote) => {
                let index = self.index().await?;
                let block = index.last_block(row, |block| block.offset <= offsets.start);
                index.range_end(
                    row,
                    block.map_or(0, |block| block.bytes.start),
                    remote.range_bytes(),
                )
            }
            None => row.segment.bytes,
        };
        let batches = if self.is_compressed() {
            let selection = Selection {
                offset: offsets.start,
                below: offsets.end,
                max_bytes,
                max_first_bytes,
            };
            let blocks = selection.blocks(&*self.index().await?, row, end);
            let (first, bytes) = blocks.ok_or_else(|| invalid("the index has no blocks"))?;
            self.load_selection(first, bytes, selection).await?
        } else {
            let ((start, first), has_aborted) = self.batch_at(offsets.start).await?;
            if first.header().batch_length > max_first_bytes {
                return Ok(Err(first.header().batch_length));
            }
            let bytes = start.bytes_for(&first, max_bytes, row);
            let mut batches = self
                .load_batches(start, bytes.start..bytes.end.min(end))
                .await?;
            batches.retain(|batch| batch.next_offset() <= offsets.end);
            self.note_read(start, &batches, has_aborted);
            Ok(batches)
        };
        Ok(batches.map(|batches| self.with_epochs(offsets.start, batches)))
    }

    /// Leaves a bookmark after `batches`, which begin at `start`.
    fn note_read(&self, start: BatchStart, batches: &[StampedBatch], has_aborted: bool) {
        let Some(last) = batches.last() else {
            return;
        };
        let next = BatchStart {
            pos: start.pos + batches.iter().map(StampedBatch::len).sum::<u64>(),
            offset: last.next_offset(),
            stamp_us: last.base_timestamp(),
        };
        let bookmark = Bookmark {
            file: self.row.segment.hash,
            next,
            has_aborted,
        };
        self.log.recent().move_bookmark(start.offset, bookmark);
    }

    async fn step(&self, search: &TimeSearch) -> Result<Option<TimeStep>, ReadError> {
        let row = &self.row;
        if row.max_time_ms == UNKNOWN {
            return Ok(None);
        }
        if let Some(step) = search.skip_file(row.offsets(), row.segment.bytes, row.max_time_ms) {
            return Ok(Some(step));
        }
        let (mut step, block) = search.skip_blocks(self.index().await?.blocks_from(row, 0));
        if let Some(block) = block {
            match self.load_block(&block, search.max_bytes).await? {
                Ok(batches) => step.block = self.with_epochs(block.offsets.start, batches),
                Err(bytes) => step.oversized_block = Some(bytes),
            }
        }
        Ok(Some(step))
    }

    fn with_epochs(&self, offset: u64, batches: Vec<StampedBatch>) -> StampedRead {
        let from = batches.first().map_or(offset, StampedBatch::base_offset);
        let next_offset = batches.last().map_or(offset, StampedBatch::next_offset);
        let epochs = &self.manifest.epochs;
        let begun = epochs.partition_point(|(_, start)| *start <= from);
        let within = epochs.partition_point(|(_, start)| *start < next_offset);
        StampedRead {
            batches,
            next_offset,
            epochs: epochs[begun.saturating_sub(1)..within.max(begun)].to_vec(),
        }
    }

    /// All batches of `block`. The inner error is the length of a compressed block's first batch, if that exceeds `max_first_bytes`.
    async fn load_block(
        &self,
        block: &Block,
        max_first_bytes: u64,
    ) -> Result<Result<Vec<StampedBatch>, u64>, ReadError> {
        let (first, bytes) = (BatchStart::from(block), block.bytes.clone());
        if !self.is_compressed() {
            let (group, end) = (self.log.journal.group, bytes.end);
            let whole = move |row: &Row, bytes| first.split_up_to(end, bytes, group, row);
            return self.load_segment(bytes, whole).await.map(Ok);
        }
        let selection = Selection {
            offset: block.offsets.start,
            below: block.offsets.end,
            max_bytes: u64::MAX,
            max_first_bytes,
        };
        self.load_selection(first, bytes, selection).await
    }

    async fn load_selection(
        &self,
        first: BatchStart,
        bytes: Range<u64>,
        selection: Selection,
    ) -> Result<Result<Vec<StampedBatch>, u64>, ReadError> {
        // Blocks this long may begin with a batch that the caller has no room for. Its header tells.
        if bytes.end - bytes.start
            > selection
                .max_first_bytes
                .saturating_add(2 * MAX_SHARED_BYTES)
        {
            let header = first.pos..first.pos + BLOCK_HEADER_LEN as u64;
            let length = |_: &Row, header: Vec<u8>| StoredBlock::plain_length_in(&header);
            let length = self.load_segment(header, length).await?;
            if selection.refuses_first(length) {
                return Ok(Err(length));
            }
        }
        let group = self.log.journal.group;
        let pick = move |row: &Row, stored: Vec<u8>| selection.pick(&stored, first, group, row);
        self.load_segment(bytes, pick).await
    }

    async fn load_batches(
        &self,
        start: BatchStart,
        bytes: Range<u64>,
    ) -> Result<Vec<StampedBatch>, ReadError> {
        let group = self.log.journal.group;
        let split = move |row: &Row, bytes| { start }.split(bytes, group, row);
        self.load_segment(bytes, split).await
    }

    async fn load_segment<T: Send + 'static>(
        &self,
        bytes: Range<u64>,
        verify: impl FnOnce(&Row, Vec<u8>) -> io::Result<T> + Copy + Send + 'static,
    ) -> Result<T, ReadError> {
        let row = &self.row;
        self.load(row.segment_name(), row.segment.hash, bytes, verify)
            .await
    }

    /// Reads `bytes` of one of the row's files from the first copy that passes `verify`: the local one, each peer's, the bucket's.
    async fn load<T: Send + 'static>(
        &self,
        name: String,
        file: FileHash,
        bytes: Range<u64>,
        verify: impl FnOnce(&Row, Vec<u8>) -> io::Result<T> + Copy + Send + 'static,
    ) -> Result<T, ReadError> {
        if let Some(remote) = self.evicted(file) {
            return self.load_remote(remote, file, bytes, verify).await;
        }
        let LogReader { journal, copies } = self.log;
        let path = journal.history_dir().join(name);
        let (row, local_path, range) = (self.row.clone(), path.clone(), bytes.clone());
        let local = self.log.blocking(move |journal| {
            let opened = journal.io.disk.open(&local_path, OpenMode::Read)?;
            verify(&row, read_range(opened.as_ref(), range)?)
        });
        let error = match local.await {
            Ok(loaded) => return Ok(loaded),
            Err(error) => error,
        };
        if journal.manifest().row_at(self.row.from) != Some(&self.row) {
            // The row was replaced or trimmed, and its files with it.
            return Err(error.into());
        }
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        let is_damage = is_damage(&error);
        if is_damage || os_error(&error).is_some() {
            copies.report_damage(file);
        }
        if let Some(remote) = self.remote() {
            return self.load_remote(remote, file, bytes, verify).await;
        }
        for peer in copies.peers() {
            let loaded = match copies.read_at(peer, file, bytes.clone()).await {
                Ok(copy) => {
                    let row = self.row.clone();
                    self.log.blocking(move |_| verify(&row, copy.into())).await
                }
                Err(error) => Err(error),
            };
            match loaded {
                Ok(loaded) => return Ok(loaded),
                Err(error) => {
                    tracing::debug!(group = journal.group, %peer, %file, %error, "a peer can't serve a history file");
                }
            }
        }
        if is_damage && file == self.row.index.hash {
            // As for any absent file, clients retry.
            let what = format!(
                "{}: {error}; the index is rebuilt if its history file is intact; otherwise see `imprint topic give-up`",
                path.display()
            );
            return Err(io::Error::new(io::ErrorKind::NotFound, what).into());
        }
        let found = format!(
            "{error}; no other replica can serve the file; if all have lost it, see `imprint topic give-up`"
        );
        Err(match is_damage && !is_missing {
            true => ReadError::Corrupt(BadRange::from_segment_start(
                path,
                self.row.offsets(),
                DamageKind::Bytes,
                found,
            )),
            false => io::Error::new(error.kind(), format!("{}: {found}", path.display())).into(),
        })
    }

    async fn load_remote<T: Send + 'static>(
        &self,
        remote: &dyn RemoteFiles,
        file: FileHash,
        range: Range<u64>,
        verify: impl FnOnce(&Row, Vec<u8>) -> io::Result<T> + Copy + Send + 'static,
    ) -> Result<T, ReadError> {
        let mut rejected_peers = Vec::new();
        loop {
            let RemoteBytes { bytes, peer } = remote.read(&self.row, file, range.clone()).await?;
            let row = self.row.clone();
            let found = match offloaded(self.log.journal.io(), move || verify(&row, bytes)).await? {
                Ok(loaded) => return Ok(loaded),
                Err(found) => found,
            };
            let error = remote.reject(&self.row, file, range.clone(), peer, &found);
            match peer {
                Some(peer) if !rejected_peers.contains(&peer) => rejected_peers.push(peer),
                _ => return Err(error.into()),
            }
        }
    }
}

impl From<&Block> for BatchStart {
    fn from(block: &Block) -> Self {
        Self {
            pos: block.bytes.start,
            offset: block.offsets.start,
            stamp_us: block.stamp_us,
        }
    }
}
