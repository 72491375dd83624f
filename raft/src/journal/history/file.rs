//! `FROM-SHA256.seg`: batches back to back, whose spans tile a row's offsets.
//!
//! One builder describes every such file, whether it is an adopted segment or the output of a compaction. The compactor reads
//! its inputs with [`RowReader`]; clients are served by `read`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::error::Error;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::batch::{BatchPrefix, PREFIX_LEN, StampedBatch};
use imprint_proto::envelope;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::index::{FileIndex, TransactionalBatches};
use super::{Catalog, FileHash, FileHasher, FileRef, Row, StoredBlock};
use crate::disk::{Disk, DiskFile, OpenMode, read_file, read_in_chunks};
use crate::journal::read::{READ_CHUNK_BYTES, verify_batch, whole_batches};
use crate::journal::scan::reader::SegmentReader;
use crate::journal::time_index::TimeBlocks;
use crate::journal::{AbortedRange, Journal, Pace};
use crate::planted::Bug;

/// The error for bytes that are not what they should be.
pub(super) fn invalid(found: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, found)
}

impl FileRef {
    /// The hash and length of a file with this content.
    pub fn of(content: &[u8]) -> Self {
        Self {
            hash: FileHasher::new().with(content).finish(),
            bytes: content.len() as u64,
        }
    }

    /// Whether `open` has this length and hash. Fails with `Interrupted` if `pace` stops it. Blocks.
    pub(crate) fn matches(self, open: &dyn DiskFile, pace: Pace<'_>) -> io::Result<bool> {
        if open.len()? != self.bytes {
            return Ok(false);
        }
        let mut hasher = FileHasher::new();
        read_in_chunks(open, 0..self.bytes, |chunk, _| {
            hasher.update(chunk);
            match pace(chunk.len() as u64) {
                true => Ok(()),
                false => Err(io::ErrorKind::Interrupted.into()),
            }
        })?;
        Ok(hasher.finish() == self.hash)
    }
}

/// A finished history file: its row, without a generation, and the content of its index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Built {
    pub row: Row,
    pub index: Bytes,
}

impl Built {
    pub(super) fn of(mut row: Row, index: &FileIndex) -> Self {
        let index = envelope::encode_checked(index);
        row.index = FileRef::of(&index);
        Self { row, index }
    }
}

/// Computes the row and the index of a history file from its batches. The caller writes the files.
#[derive(Debug)]
pub struct FileBuilder {
    group: u64,
    row: Row,
    hash: FileHasher,
    times: TimeBlocks,
    /// The producers with a transactional batch that no marker has followed yet.
    pub(super) open_producers: BTreeSet<u64>,
    transactional_batches: TransactionalBatches,
    /// The transactions that markers in this file abort.
    aborted: Vec<AbortedRange>,
}

impl FileBuilder {
    pub fn new(group: u64, from_offset: u64) -> Self {
        Self {
            group,
            row: Row {
                from: from_offset,
                to: from_offset,
                ..Row::default()
            },
            hash: FileHasher::new(),
            times: TimeBlocks::default(),
            open_producers: BTreeSet::new(),
            transactional_batches: TransactionalBatches::default(),
            aborted: Vec::new(),
        }
    }

    /// The file's length so far.
    pub fn bytes(&self) -> u64 {
        self.row.segment.bytes
    }

    /// The offset at which the next batch must begin.
    pub fn next_offset(&self) -> u64 {
        self.row.to
    }

    /// Adds the file's next batch.
    ///
    /// # Errors
    /// `InvalidData` if it is of another partition, or its offset or server time does not continue the file.
    pub fn push(&mut self, batch: &StampedBatch) -> io::Result<()> {
        self.push_cutting(batch, false)
    }

    /// With `starts_block`, the batch begins a block of the index even if the one before has room.
    pub(super) fn push_cutting(
        &mut self,
        batch: &StampedBatch,
        starts_block: bool,
    ) -> io::Result<()> {
        let row = &mut self.row;
        if batch.partition_id() != self.group {
            let (found, group) = (batch.partition_id(), self.group);
            return Err(invalid(format!(
                "batch of partition {found}, expected {group}"
            )));
        }
        batch
            .verify_chain(row.to, row.last_stamp_us)
            .map_err(invalid)?;
        self.times
            .push_cutting(row.segment.bytes, batch, starts_block);
        self.hash.update(batch.parts().0);
        self.hash.update(batch.parts().1);
        if row.segment.bytes == 0 {
            row.first_stamp_us = batch.base_timestamp();
        }
        row.segment.bytes += batch.len();
        row.records += u64::from(batch.record_count());
        (row.to, row.last_stamp_us) = (batch.next_offset(), batch.base_timestamp());
        if let Some(producer_id) = self.transactional_batches.add(batch) {
            self.open_producers.insert(producer_id);
        } else if let Some(marker) = batch.marker() {
            self.open_producers.remove(&marker.producer_id);
            self.aborted.extend(AbortedRange::ended_by(batch));
        }
        Ok(())
    }

    /// `aborted` must include the transactions that markers in later files abort. The index gets only those with a data batch in
    /// this file: a range that outlived its marker would hide the producer's later commits from a Kafka client.
    ///
    /// # Errors
    /// `InvalidInput` if there is no batch.
    pub fn finish(self, aborted: &[AbortedRange]) -> io::Result<Built> {
        let (row, index) = self.describe(aborted)?;
        Ok(Built::of(row, &index))
    }

    /// The row, which does not name its index yet, and the index.
    pub(super) fn describe(mut self, aborted: &[AbortedRange]) -> io::Result<(Row, FileIndex)> {
        if self.bytes() == 0 {
            let what = "a history file needs at least one batch";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        self.aborted.extend(aborted);
        let batches = &self.transactional_batches;
        self.aborted.retain(|range| {
            batches.has_any(range.producer_id, range.first_offset..range.marker_offset)
                || Bug::RangeOutlivesMarker.is_planted()
        });
        self.aborted
            .sort_unstable_by_key(|range| (range.producer_id, range.marker_offset));
        self.aborted.dedup();
        self.row.segment.hash = self.hash.finish();
        self.row.max_time_ms = self.times.max_time_ms();
        let index = FileIndex {
            segment: self.row.segment.hash,
            blocks: self.times.blocks,
            aborted: self.aborted,
        };
        Ok((self.row, index))
    }
}

impl Journal {
    /// Verifies the closed segment with these offsets, and describes it as a history file. The result is equal on all replicas,
    /// whatever they have trimmed of the segment. Also returns the segment's path; its first `row.segment.bytes` are the file.
    /// Blocks.
    ///
    /// # Errors
    /// `NotFound` if no segment has these offsets. `WouldBlock` if they are not yet synced here, or not below the last stable
    /// offset. `InvalidData` if the segment, or a later one that holds a marker for it, is damaged.
    pub fn build_from_segment(&self, offsets: Range<u64>) -> io::Result<(Built, PathBuf)> {
        let mut segments = self.segments().into_iter();
        let Some(segment) = segments.find(|s| (s.base_offset..s.end_offset) == offsets) else {
            let what = format!("no segment has the offsets {offsets:?}");
            return Err(io::Error::new(io::ErrorKind::NotFound, what));
        };
        let is_stable = self.stable_offset(offsets.end) == Some(offsets.end)
            || Bug::AdoptAboveStable.is_planted();
        if !is_stable || self.synced_offset() < offsets.end {
            let what = format!("the offsets {offsets:?} are not yet synced and stable");
            return Err(io::Error::new(io::ErrorKind::WouldBlock, what));
        }
        if let Some(damage) = self.damage.of_segment(offsets.start).pop() {
            return Err(invalid(damage.found));
        }
        let stored = self.inner.lock().metadata.segment_by_offset(offsets.start);
        let file = stored
            .ok_or(io::ErrorKind::NotFound)?
            .open_by_path(self.io.disk.as_ref())?;
        let mut reader = SegmentReader::resume(file.as_ref(), self.group, 0, offsets.clone(), 0)?;
        let (mut builder, mut headers) = (FileBuilder::new(self.group, offsets.start), 0);
        while builder.next_offset() < offsets.end {
            let batch = reader.next_batch()?.map_err(invalid)?;
            builder.push(&batch)?;
            headers = with_header(headers, &batch);
        }
        let open = builder.open_producers.clone();
        let aborted = self.aborted_after(offsets.end, open)?;
        let built = builder.finish(&aborted)?;
        self.hashed_files.forget_below(self.log_start());
        self.hashed_files.add(&built.row, headers);
        Ok((built, segment.path))
    }

    /// Finds the markers of the `open` producers' transactions, which began below `offset`, and returns the aborted ones.
    ///
    /// [`Journal::aborted`] would trust the producer table, which a repair can lose; a mistake here would be permanent.
    fn aborted_after(&self, offset: u64, mut open: BTreeSet<u64>) -> io::Result<Vec<AbortedRange>> {
        let (mut aborted, mut at) = (Vec::new(), offset);
        while !open.is_empty() && at < self.next_offset() {
            let read = self.read_stamped(at, u64::MAX, READ_CHUNK_BYTES)?;
            for batch in &read.batches {
                let Some(marker) = batch.marker() else {
                    continue;
                };
                if open.remove(&marker.producer_id) {
                    aborted.extend(AbortedRange::ended_by(batch));
                }
                // Any that are left lost their marker with a range that an operator gave up.
                if marker.stable_offset >= offset {
                    return Ok(aborted);
                }
            }
            at = read.next_offset;
        }
        Ok(aborted)
    }

    /// Opens a row's local files, to read all its batches. Blocks.
    ///
    /// # Errors
    /// `NotFound` if a file is missing, `InvalidData` if the index is damaged.
    pub fn read_row(&self, row: &Row) -> io::Result<RowReader> {
        self.read_row_with(
            row,
            read_index(self.io.disk.as_ref(), &self.history_dir(), row)?,
        )
    }

    /// The reader takes only the aborted transactions from `index`.
    pub(super) fn read_row_with(&self, row: &Row, index: FileIndex) -> io::Result<RowReader> {
        let (disk, dir) = (self.io.disk.as_ref(), self.history_dir());
        RowReader::with_index(
            disk,
            &dir,
            (self.group, &self.catalog()),
            row,
            index,
            self.hashed_files.clone(),
        )
    }
}

fn read_index(disk: &dyn Disk, dir: &Path, row: &Row) -> io::Result<FileIndex> {
    FileIndex::decode(row, read_file(disk, &dir.join(row.index_name()))?.into())
}

/// Where a batch of a plain history file begins, or a block of a compressed one.
#[derive(Debug, Clone, Copy)]
pub(super) struct BatchStart {
    pub pos: u64,
    pub offset: u64,
    /// The batch's server time is not before this.
    pub stamp_us: u64,
}

impl BatchStart {
    fn first_of(row: &Row) -> Self {
        Self {
            pos: 0,
            offset: row.from,
            stamp_us: row.first_stamp_us,
        }
    }

    /// Splits `bytes`, which were read from here, into whole, valid batches of `row`, at least one, and advances past them.
    pub fn split(
        &mut self,
        bytes: Vec<u8>,
        group: u64,
        row: &Row,
    ) -> io::Result<Vec<StampedBatch>> {
        let mut batches = Vec::new();
        for bytes in whole_batches(bytes) {
            let batch = bytes
                .and_then(|bytes| verify_batch(bytes, group, self.offset, self.stamp_us))
                .map_err(|error| self.fault(error))
                .and_then(|batch| self.advance(batch.prefix(), row).map(|()| batch));
            match batch {
                Ok(batch) => batches.push(batch),
                Err(error) if batches.is_empty() => return Err(error),
                // The next read gets the error.
                Err(_) => break,
            }
        }
        match batches.is_empty() {
            true => Err(self.fault("the file ends inside a batch")),
            false => Ok(batches),
        }
    }

    /// As [`BatchStart::split`], but fails unless the valid batches reach byte `end`.
    pub fn split_up_to(
        mut self,
        end: u64,
        bytes: Vec<u8>,
        group: u64,
        row: &Row,
    ) -> io::Result<Vec<StampedBatch>> {
        let batches = self.split(bytes, group, row)?;
        match self.pos == end {
            true => Ok(batches),
            false => Err(self.fault("no valid batch begins here")),
        }
    }

    /// Checks the header at the front of `bytes`, which were read from here. Verifies no checksum.
    pub fn prefix(&self, bytes: &[u8]) -> io::Result<BatchPrefix> {
        let prefix = BatchPrefix::decode_checked(bytes).map_err(|error| self.fault(error))?;
        let chained = prefix.header().verify_chain(self.offset, self.stamp_us);
        chained.map_err(|error| self.fault(error))?;
        Ok(prefix)
    }

    /// Moves past the batch that begins here.
    pub fn advance(&mut self, batch: &BatchPrefix, row: &Row) -> io::Result<()> {
        let next = Self {
            pos: self.pos + batch.header().batch_length,
            offset: batch.next_offset(),
            stamp_us: batch.header().base_timestamp,
        };
        self.move_to(next, row)
    }

    /// The last batch must end where both the row and the file do.
    pub fn move_to(&mut self, next: Self, row: &Row) -> io::Result<()> {
        let ends = (next.pos.cmp(&row.segment.bytes), next.offset.cmp(&row.to));
        if ends.0 != ends.1 || ends.0.is_gt() {
            return Err(self.fault("the batches do not end where the manifest says"));
        }
        *self = next;
        Ok(())
    }

    /// The bytes to read from here for up to `max_bytes` of whole batches, and at least the `first`.
    pub fn bytes_for(&self, first: &BatchPrefix, max_bytes: u64, row: &Row) -> Range<u64> {
        let wanted = max_bytes.min(READ_CHUNK_BYTES);
        let wanted = wanted.max(first.header().batch_length);
        self.pos..row.segment.bytes.min(self.pos + wanted)
    }

    pub fn fault(&self, found: impl std::fmt::Display) -> io::Error {
        invalid(format!(
            "byte {}, offset {}: {found}",
            self.pos, self.offset
        ))
    }
}

/// The files that were read whole and had the right SHA-256, each with a digest of its batch headers. Those hold the batches'
/// checksums, so the digest shows at far less cost that another read found the same bytes.
///
/// The key is the file's end offset, and files that overlap replace each other, so there is about one entry per row.
#[derive(Debug, Clone, Default)]
pub(in crate::journal) struct HashedFiles(Arc<Mutex<BTreeMap<u64, (FileHash, u64)>>>);

impl HashedFiles {
    fn add(&self, row: &Row, headers: u64) {
        let mut files = self.0.lock();
        let overlapped = files.extract_if(row.from + 1..row.to, |_, _| true);
        overlapped.for_each(drop);
        files.insert(row.to, (row.segment.hash, headers));
    }

    fn forget_below(&self, offset: u64) {
        let mut files = self.0.lock();
        files.extract_if(..=offset, |_, _| true).for_each(drop);
    }

    fn check_for(&self, row: &Row) -> FileCheck {
        match self.0.lock().get(&row.to) {
            Some((hash, headers)) if *hash == row.segment.hash => FileCheck::Headers(*headers),
            _ => FileCheck::Hash(Box::new(FileHasher::new())),
        }
    }
}

/// Continues a digest of batch headers.
fn with_header(digest: u64, batch: &StampedBatch) -> u64 {
    xxh3_64_with_seed(batch.parts().0, digest)
}

/// How a [`RowReader`] finds out that it has read the right file.
#[derive(Debug)]
enum FileCheck {
    Hash(Box<FileHasher>),
    Headers(u64),
}

/// Yields all batches of a row from its local file, verified. The last item is an error if the file has another hash than its
/// name, so act on the batches only after the end. Blocks.
#[derive(Debug)]
pub struct RowReader {
    index: FileIndex,
    file: Arc<dyn DiskFile>,
    is_compressed: bool,
    group: u64,
    row: Row,
    next: BatchStart,
    /// `None` after the end or an error.
    check: Option<FileCheck>,
    /// The digest of the batch headers so far.
    headers: u64,
    hashed: HashedFiles,
    batches: VecDeque<StampedBatch>,
}

impl RowReader {
    /// As [`Journal::read_row`], in the history directory of a replica that is not open.
    pub(crate) fn open(
        disk: &dyn Disk,
        dir: &Path,
        of: (u64, &Catalog),
        row: &Row,
    ) -> io::Result<Self> {
        Self::with_index(
            disk,
            dir,
            of,
            row,
            read_index(disk, dir, row)?,
            HashedFiles::default(),
        )
    }

    fn with_index(
        disk: &dyn Disk,
        dir: &Path,
        (group, catalog): (u64, &Catalog),
        row: &Row,
        index: FileIndex,
        hashed: HashedFiles,
    ) -> io::Result<Self> {
        Ok(Self {
            index,
            file: disk.open(&dir.join(row.segment_name()), OpenMode::Read)?,
            is_compressed: catalog.expansion(row.segment.hash).is_some(),
            group,
            next: BatchStart::first_of(row),
            row: row.clone(),
            check: Some(hashed.check_for(row)),
            headers: 0,
            hashed,
            batches: VecDeque::new(),
        })
    }

    /// The aborted transactions that have a data batch in the file.
    pub fn aborted(&self) -> &[AbortedRange] {
        &self.index.aborted
    }

    /// Whether `batch`, which is one of the file's, holds records of an aborted transaction.
    pub fn is_aborted(&self, batch: &StampedBatch) -> bool {
        self.index.is_aborted(batch)
    }

    /// The position of the compressed block that the next batch begins, if it begins one.
    pub(super) fn next_block_start(&self) -> Option<u64> {
        (self.is_compressed && self.batches.is_empty()).then_some(self.next.pos)
    }

    fn read_more(&mut self, mut check: FileCheck) -> io::Result<()> {
        let (row, next) = (&self.row, &mut self.next);
        if next.offset == row.to {
            let is_right = match check {
                FileCheck::Hash(hash) => hash.finish() == row.segment.hash,
                FileCheck::Headers(expected) => self.headers == expected,
            };
            if !is_right {
                return Err(invalid("the file does not have the hash in its name"));
            }
            self.hashed.add(row, self.headers);
            return Ok(());
        }
        let mut hash = |bytes: &[u8]| {
            if let FileCheck::Hash(hash) = &mut check {
                hash.update(bytes);
            }
        };
        let front = self.file.read_to_vec(PREFIX_LEN, next.pos)?;
        let batches = if self.is_compressed {
            let length = StoredBlock::length_in(&front).map_err(|error| next.fault(error))?;
            let stored = read_range(
                self.file.as_ref(),
                next.pos..row.segment.bytes.min(next.pos + length),
            )?;
            hash(&stored);
            let block = StoredBlock::take(&mut &stored[..]).map_err(|error| next.fault(error))?;
            block.batches(next, self.group, row)?
        } else {
            let wanted = next.bytes_for(&next.prefix(&front)?, READ_CHUNK_BYTES, row);
            let batches = next.split(read_range(self.file.as_ref(), wanted)?, self.group, row)?;
            for batch in &batches {
                hash(batch.parts().0);
                hash(batch.parts().1);
            }
            batches
        };
        self.headers = batches.iter().fold(self.headers, with_header);
        self.batches = batches.into();
        self.check = Some(check);
        Ok(())
    }
}

impl Iterator for RowReader {
    type Item = io::Result<StampedBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.batches.is_empty()
            && let Some(check) = self.check.take()
            && let Err(error) = self.read_more(check)
        {
            let what = format!("{}: {error}", self.row.segment_name());
            return Some(Err(io::Error::new(error.kind(), what)));
        }
        self.batches.pop_front().map(Ok)
    }
}

/// Reads `bytes`, or fewer if the file ends.
pub(super) fn read_range(file: &dyn DiskFile, bytes: Range<u64>) -> io::Result<Vec<u8>> {
    let len = usize::try_from(bytes.end.saturating_sub(bytes.start)).map_err(io::Error::other)?;
    file.read_to_vec(len, bytes.start)
}
