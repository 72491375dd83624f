//! Reads entries from the tail cache, or else from segments.
//!
//! Checksums and offsets of everything from the disk are verified first. A read that meets corruption, or finds no whole
//! batch at its offset, fails. A reader keeps its segment's file open, so a concurrent trim does not affect it.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::batch::{BatchError, BatchHeader, HEADER_LEN, StampedBatch, peek_length};

use super::config::ReadError;
use super::log_metadata::LogMetadata;
use super::lookup::{LocatedBatch, corruption_error};
use super::read_ends::ReadPlace;
use super::segment::Segment;
use super::{Journal, JournalState, LogPos, StoredEntry};

/// The result of a client's read: whole batches that share memory with the log.
#[derive(Debug, Clone, Default)]
pub struct StampedRead {
    /// Consecutive batches, starting with the one that holds the requested offset.
    pub batches: Vec<StampedBatch>,
    /// The offset after the last batch, or the requested offset if there are none.
    pub next_offset: u64,
    /// The leader epochs of these batches, each with its first known offset.
    pub epochs: Vec<(u64, u64)>,
}

impl StampedRead {
    pub(super) fn of(shape: &LogMetadata, offset: u64, batches: Vec<StampedBatch>) -> Self {
        let next_offset = batches.last().map_or(offset, StampedBatch::next_offset);
        let first = batches.first().map_or(offset, StampedBatch::base_offset);
        Self {
            batches,
            next_offset,
            epochs: shape.epochs(first, next_offset),
        }
    }
}

/// The result of a client's read: whole batches, each in one contiguous buffer.
#[derive(Debug, Clone, Default)]
pub struct ReadBatches {
    /// Consecutive batches, starting with the one that holds the requested offset.
    pub batches: Vec<Bytes>,
    /// The offset after the last batch, or the requested offset if there are none.
    pub next_offset: u64,
    /// The leader epochs of these batches, each with its first known offset.
    pub epochs: Vec<(u64, u64)>,
}

pub(super) struct SegmentRead {
    pub segment: Arc<Segment>,
    /// Batches that begin at or after this offset are not read.
    pub end_offset: u64,
    pub max_batches: u64,
    pub max_bytes: u64,
}

impl SegmentRead {
    /// Shrinks the run to avoid reading a partial batch that would be discarded. `None` if `first` does not fit in `budget`.
    pub fn limited_to_budget(&self, first: &LocatedBatch, budget: &ReadBudget) -> Option<Self> {
        let length = first.header.batch_length;
        // Neighbouring batches tend to be the same size, so read a multiple of the first one's.
        let max_bytes = self.max_bytes.min(READ_CHUNK_BYTES);
        budget.allows(length).then(|| Self {
            segment: Arc::clone(&self.segment),
            max_bytes: max_bytes - max_bytes % length.max(1),
            ..*self
        })
    }

    /// The number of bytes to read, starting at `first`. Covers at least that batch, but never passes the segment's end.
    pub fn bytes_to_read_from(&self, first: &LocatedBatch) -> u64 {
        let there = self.segment.len().saturating_sub(first.pos);
        self.max_bytes
            .min(READ_CHUNK_BYTES)
            .max(first.header.batch_length)
            .min(there)
    }
}

/// Where a read may get a segment's bytes.
#[derive(Clone, Copy)]
enum ReadSource {
    Disk,
    PageCache,
}

/// A read's byte limit. The first entry always fits, however large.
pub(super) struct ReadBudget {
    pub remaining_bytes: u64,
    has_taken_entry: bool,
}

impl ReadBudget {
    pub fn new(bytes: u64) -> Self {
        Self {
            remaining_bytes: bytes,
            has_taken_entry: false,
        }
    }

    /// A limit that holds for the first entry too.
    fn strict(bytes: u64) -> Self {
        Self {
            remaining_bytes: bytes,
            has_taken_entry: true,
        }
    }

    fn allows(&self, bytes: u64) -> bool {
        !self.has_taken_entry || bytes <= self.remaining_bytes
    }

    pub fn take(&mut self, bytes: u64) -> bool {
        if !self.allows(bytes) {
            return false;
        }
        self.remaining_bytes = self.remaining_bytes.saturating_sub(bytes);
        self.has_taken_entry = true;
        true
    }
}

/// The bytes that a control entry counts for in a read's budget, whatever its content.
const CONTROL_ENTRY_BYTES: u64 = 64;

fn budget_bytes(entry: &StoredEntry) -> u64 {
    match entry {
        StoredEntry::Control { .. } => CONTROL_ENTRY_BYTES,
        StoredEntry::Data { batch, .. } => batch.len(),
    }
}

/// The next step of a read by Raft index.
enum NextRead {
    Finished,
    Disk { run: SegmentRead, first: LogPos },
}

impl JournalState {
    /// Adds entries that are in memory to `out` and advances `at`. Returns the next run to read from disk, if any.
    fn read_cached_entries(
        &self,
        at: &mut u64,
        to: u64,
        out: &mut Vec<StoredEntry>,
        budget: &mut ReadBudget,
    ) -> io::Result<NextRead> {
        let shape = &self.metadata;
        let end = to.min(shape.end_index());
        *at = (*at).max(shape.first_index());
        let tail_first = self.tail_cache.first_index().unwrap_or(u64::MAX);
        while *at < end {
            if *at >= tail_first {
                let rest = self
                    .tail_cache
                    .entries_from(*at)
                    .take_while(|entry| entry.pos().index < end);
                for entry in rest {
                    if !budget.take(budget_bytes(entry)) {
                        break;
                    }
                    out.push(entry.clone());
                }
                return Ok(NextRead::Finished);
            }
            let Some(control) = shape.controls.get(at) else {
                return self.plan_disk_read(*at, end.min(tail_first), budget);
            };
            let pos = LogPos {
                term: control.term,
                index: *at,
            };
            let entry = StoredEntry::Control {
                pos,
                kind: control.kind.clone(),
            };
            if !budget.take(budget_bytes(&entry)) {
                return Ok(NextRead::Finished);
            }
            out.push(entry);
            *at += 1;
        }
        Ok(NextRead::Finished)
    }

    fn plan_disk_read(&self, at: u64, end: u64, budget: &ReadBudget) -> io::Result<NextRead> {
        let shape = &self.metadata;
        let missing = || {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("no segment holds entry {at}"),
            )
        };
        let segment = shape.segment_by_index(at).ok_or_else(missing)?;
        let next_control = shape
            .controls
            .range(at..)
            .next()
            .map_or(u64::MAX, |(index, _)| *index);
        let max_count = end.min(next_control) - at;
        let below = self.end_offset_on_disk(&segment);
        let first = LogPos {
            term: shape.term_of(at),
            index: at,
        };
        Ok(NextRead::Disk {
            run: SegmentRead {
                segment,
                end_offset: below,
                max_batches: max_count,
                max_bytes: budget.remaining_bytes,
            },
            first,
        })
    }

    /// The offset up to which a segment can be read from the disk.
    pub(super) fn end_offset_on_disk(&self, segment: &Segment) -> u64 {
        let unwritten = self.tail_cache.first_offset().unwrap_or(u64::MAX);
        self.metadata.end_offset_of(segment).min(unwritten)
    }

    /// The number of batches from the Raft index `from` up to, but not including, `index`.
    pub(super) fn batches_between(&self, from: u64, index: u64) -> u64 {
        let controls = self.metadata.controls.range(from..index.max(from)).count() as u64;
        index.saturating_sub(from).saturating_sub(controls)
    }

    fn check_offset_in_range(&self, offset: u64) -> Result<(), ReadError> {
        let (start, end) = (self.metadata.start_offset(), self.metadata.next_offset());
        if offset < start {
            return Err(ReadError::BelowStart { offset, start, end });
        }
        if offset > end {
            return Err(ReadError::AboveEnd { offset, start, end });
        }
        Ok(())
    }

    fn read_from_tail_cache(
        &self,
        offset: u64,
        below: u64,
        budget: &mut ReadBudget,
    ) -> Option<Vec<StampedBatch>> {
        let mut out = Vec::new();
        for entry in self.tail_cache.batches_from(offset)? {
            let StoredEntry::Data { batch, .. } = entry else {
                continue;
            };
            if batch.next_offset() > below || !budget.take(batch.len()) {
                break;
            }
            out.push(batch.clone());
        }
        Some(out)
    }
}

impl Journal {
    /// Reads the entries with indexes `from..to`: up to `max_bytes`, but at least one if there is one. Purged entries are
    /// skipped, so the first one may be after `from`. Blocks if they are not in memory.
    pub fn read(&self, from: u64, to: u64, max_bytes: u64) -> io::Result<Vec<StoredEntry>> {
        let mut out = Vec::new();
        let mut budget = ReadBudget::new(max_bytes);
        let mut at = from;
        loop {
            let (next, cuts) = {
                let inner = self.inner.lock();
                (
                    inner.read_cached_entries(&mut at, to, &mut out, &mut budget)?,
                    inner.metadata.truncation_count,
                )
            };
            let NextRead::Disk { run, first } = next else {
                return Ok(out);
            };
            let batches = match self.read_entries(&run, first, &budget) {
                Err(_) if self.inner.lock().metadata.truncation_count != cuts => continue,
                result => self.mark_damage_on_error(&run.segment, cuts, result)?,
            };
            if batches.is_empty() {
                return Ok(out);
            }
            for (index, batch) in (first.index..).zip(batches) {
                if !budget.take(batch.len()) {
                    return Ok(out);
                }
                out.push(StoredEntry::Data {
                    pos: LogPos {
                        term: first.term,
                        index,
                    },
                    batch,
                });
                at = index + 1;
            }
        }
    }

    /// As [`Journal::read_stamped`], but only if all of it is in memory. Never blocks.
    pub fn read_stamped_cached(
        &self,
        offset: u64,
        below: u64,
        max_bytes: u64,
    ) -> Option<StampedRead> {
        let inner = self.inner.lock();
        inner.check_offset_in_range(offset).ok()?;
        let batches = inner.read_from_tail_cache(offset, below, &mut ReadBudget::new(max_bytes))?;
        Some(StampedRead::of(&inner.metadata, offset, batches))
    }

    /// As [`Journal::read`], but only if nothing has to come from the disk. Never blocks.
    pub fn read_cached(&self, from: u64, to: u64, max_bytes: u64) -> Option<Vec<StoredEntry>> {
        let mut out = Vec::new();
        let mut at = from;
        let mut budget = ReadBudget::new(max_bytes);
        let next = self
            .inner
            .lock()
            .read_cached_entries(&mut at, to, &mut out, &mut budget);
        matches!(next, Ok(NextRead::Finished)).then_some(out)
    }

    /// Whether the entry was appended so recently that it is probably still in the page cache.
    pub fn is_near_end(&self, index: u64) -> bool {
        self.inner.lock().tail_cache.is_near(index)
    }

    fn read_entries(
        &self,
        run: &SegmentRead,
        first: LogPos,
        budget: &ReadBudget,
    ) -> Result<Vec<StampedBatch>, ReadError> {
        let located = self.locate_index(&run.segment, first.index)?;
        let below = self.next_damaged_offset(located.header.base_offset)?;
        self.read_within_budget(run, below, &located, budget)
    }

    /// Reads whole batches, from the one that holds `offset` to the last that ends at or before `below`: up to `max_bytes`, but
    /// at least one if there is one. Blocks if they are not in memory.
    ///
    /// # Errors
    /// The offset is outside the log or in a damaged range, or the disk fails. Reading at the log end offset returns no
    /// batches.
    pub fn read_stamped(
        &self,
        offset: u64,
        below: u64,
        max_bytes: u64,
    ) -> Result<StampedRead, ReadError> {
        self.read_from(ReadSource::Disk, offset, below, ReadBudget::new(max_bytes))
    }

    /// As [`Journal::read_stamped`], unless the first batch is larger than `max_bytes`: then the inner error is its size, and it is
    /// not read from the disk.
    ///
    /// # Errors
    /// As for [`Journal::read_stamped`].
    pub fn read_stamped_at_most(
        &self,
        offset: u64,
        below: u64,
        max_bytes: u64,
    ) -> Result<Result<StampedRead, u64>, ReadError> {
        let read = self.read_from(
            ReadSource::Disk,
            offset,
            below,
            ReadBudget::strict(max_bytes),
        )?;
        if !read.batches.is_empty() {
            return Ok(Ok(read));
        }
        let first = match self.read_stamped_cached(offset, below, 0) {
            Some(cached) => cached.batches.first().map(StampedBatch::len),
            None => self.stored_batch_length(offset),
        };
        match first {
            Some(first) if first > max_bytes => Ok(Err(first)),
            // There is no batch to read, or its header is unreadable now: a read without the strict limit tells which.
            _ => self.read_stamped(offset, below, max_bytes).map(Ok),
        }
    }

    /// As [`Journal::read_stamped_cached`], but a read of moderate size may also come from the page cache. Never blocks.
    pub fn try_read_stamped(&self, offset: u64, below: u64, max_bytes: u64) -> Option<StampedRead> {
        match max_bytes <= super::page_cache::MAX_NONBLOCKING_READ_BYTES {
            true => self
                .read_from(
                    ReadSource::PageCache,
                    offset,
                    below,
                    ReadBudget::new(max_bytes),
                )
                .ok(),
            false => self.read_stamped_cached(offset, below, max_bytes),
        }
    }

    fn read_from(
        &self,
        source: ReadSource,
        offset: u64,
        below: u64,
        mut budget: ReadBudget,
    ) -> Result<StampedRead, ReadError> {
        let mut batches: Vec<StampedBatch> = Vec::new();
        let (mut at, mut tries) = (offset, 0);
        loop {
            let (run, cuts) = {
                let inner = self.inner.lock();
                inner.check_offset_in_range(at)?;
                if at >= below || at >= inner.metadata.next_offset() {
                    break;
                }
                if let Some(more) = inner.read_from_tail_cache(at, below, &mut budget) {
                    batches.extend(more);
                    break;
                }
                let missing = || {
                    io::Error::new(
                        io::ErrorKind::InvalidData,
                        format!("no segment holds offset {at}"),
                    )
                };
                let segment = inner.metadata.segment_by_offset(at).ok_or_else(missing)?;
                let disk_end = inner.end_offset_on_disk(&segment).min(below);
                (
                    SegmentRead {
                        segment,
                        end_offset: disk_end,
                        max_batches: u64::MAX,
                        max_bytes: budget.remaining_bytes,
                    },
                    inner.metadata.truncation_count,
                )
            };
            let read = match source {
                ReadSource::Disk => self.read_offsets(&run, at, cuts, &budget),
                ReadSource::PageCache => Ok(self
                    .read_from_page_cache(&run, at, cuts, &budget)
                    .ok_or(io::Error::from(io::ErrorKind::WouldBlock))?),
            };
            let mut more = match read {
                Err(_) if self.inner.lock().metadata.truncation_count != cuts => continue,
                result => match self.mark_damage_on_error(&run.segment, cuts, result) {
                    // Return the valid batches before the damage. The next read gets the error.
                    Err(ReadError::Corrupt(_)) if !batches.is_empty() => break,
                    Err(ReadError::Corrupt(range)) if !range.holds(at) && tries < 3 => {
                        tries += 1;
                        continue;
                    }
                    judged => judged?,
                },
            };
            let fits =
                |batch: &&StampedBatch| batch.next_offset() <= below && budget.take(batch.len());
            let taken = more.iter().take_while(fits).count();
            let full = more.is_empty() || taken < more.len();
            more.truncate(taken);
            at = more.last().map_or(at, StampedBatch::next_offset);
            match batches.is_empty() {
                true => batches = more,
                false => batches.append(&mut more),
            }
            if full {
                break;
            }
        }
        Ok(StampedRead::of(
            &self.inner.lock().metadata,
            offset,
            batches,
        ))
    }

    fn read_offsets(
        &self,
        run: &SegmentRead,
        offset: u64,
        truncations: u64,
        budget: &ReadBudget,
    ) -> Result<Vec<StampedBatch>, ReadError> {
        self.next_damaged_offset(offset)?;
        self.open_for_read(&run.segment)?;
        let reader = ReadPlace::new(&run.segment, truncations, offset);
        let located = match self.read_ends.find(reader) {
            Some(start) => self.locate_offset_from(&run.segment, start, offset)?,
            None => self.locate_offset(&run.segment, offset)?,
        };
        // Building the index may have marked damage.
        let below = self.next_damaged_offset(offset)?;
        let batches = self.read_within_budget(run, below, &located, budget)?;
        self.read_ends.remember(reader, located.pos, &batches);
        Ok(batches)
    }

    /// As [`Journal::read_batches_from`], but avoids reading what `budget` would discard; empty if that is the first batch.
    fn read_within_budget(
        &self,
        run: &SegmentRead,
        below: u64,
        first: &LocatedBatch,
        budget: &ReadBudget,
    ) -> Result<Vec<StampedBatch>, ReadError> {
        run.limited_to_budget(first, budget)
            .map_or(Ok(Vec::new()), |run| {
                self.read_batches_from(&run, below, first)
            })
    }

    /// The start of the next damaged range after `offset`, or `u64::MAX`. An error if `offset` is inside one.
    pub(super) fn next_damaged_offset(&self, offset: u64) -> Result<u64, ReadError> {
        match self.damage.range_at(offset) {
            Some(range) => Err(ReadError::Corrupt(range)),
            None => Ok(self.damage.next_damaged_offset(offset)),
        }
    }

    /// As [`Journal::read_stamped`], with each batch in one contiguous buffer. Copies only batches that were stamped on this
    /// node and are still cached.
    pub fn read_bytes(
        &self,
        offset: u64,
        below: u64,
        max_bytes: u64,
    ) -> Result<ReadBatches, ReadError> {
        let StampedRead {
            batches,
            next_offset,
            epochs,
        } = self.read_stamped(offset, below, max_bytes)?;
        let batches = batches.iter().map(StampedBatch::to_contiguous).collect();
        Ok(ReadBatches {
            batches,
            next_offset,
            epochs,
        })
    }

    /// Reads and verifies whole batches, starting at `first`.
    pub(super) fn read_batches_from(
        &self,
        run: &SegmentRead,
        below: u64,
        first: &LocatedBatch,
    ) -> Result<Vec<StampedBatch>, ReadError> {
        let wanted = usize::try_from(run.bytes_to_read_from(first)).map_err(io::Error::other)?;
        let bytes = self
            .open_for_read(&run.segment)?
            .read_to_vec(wanted, first.pos)?;
        self.split_and_verify(run, below.min(run.end_offset), first, bytes)
    }

    /// Splits `bytes`, which were read starting at `first`, into whole batches and verifies them.
    pub(super) fn split_and_verify(
        &self,
        run: &SegmentRead,
        below: u64,
        first: &LocatedBatch,
        bytes: Vec<u8>,
    ) -> Result<Vec<StampedBatch>, ReadError> {
        let mut whole = whole_batches(bytes);
        let segment = &run.segment;
        let mut batches = Vec::with_capacity(whole.size_hint().0);
        let (mut pos, mut offset, mut stamp) = (first.pos, first.header.base_offset, 0);
        while offset < below
            && (batches.len() as u64) < run.max_batches
            && let Some(bytes) = whole.next()
        {
            let batch = bytes
                .and_then(|bytes| verify_batch(bytes, self.group, offset, stamp))
                .map_err(|error| corruption_error(segment, pos, offset, error.to_string()))?;
            pos += batch.len();
            offset = batch.next_offset();
            stamp = batch.base_timestamp();
            batches.push(batch);
        }
        if batches.is_empty() {
            return Err(corruption_error(
                segment,
                pos,
                offset,
                "the file ends".to_owned(),
            ));
        }
        Ok(batches)
    }
}

/// Splits `bytes` into whole batches, not yet verified; an invalid header is the last item. Frees a trailing partial batch, which
/// the whole ones would keep in memory outside any budget.
pub(super) fn whole_batches(mut bytes: Vec<u8>) -> impl Iterator<Item = Result<Bytes, BatchError>> {
    // The verification of each batch checks the rest of its header.
    let whole_length = |rest: &[u8]| {
        let length = usize::try_from(BatchHeader::decode(rest).ok()?.batch_length).ok()?;
        (HEADER_LEN..=rest.len())
            .contains(&length)
            .then_some(length)
    };
    let (mut count, mut end) = (0, 0);
    while let Some(length) = whole_length(&bytes[end..]) {
        (count, end) = (count + 1, end + length);
    }
    let invalid = bytes
        .get(end..end + HEADER_LEN)
        .and_then(|header| peek_length(header).err());
    bytes.truncate(end);
    let mut rest = Bytes::from(bytes.into_boxed_slice());
    let batches =
        (0..count).map(move |_| Ok(rest.split_to(whole_length(&rest).expect("it was counted"))));
    batches.chain(invalid.map(Err))
}

#[inline]
pub(super) fn verify_batch(
    bytes: Bytes,
    group: u64,
    offset: u64,
    stamp: u64,
) -> Result<StampedBatch, BatchError> {
    if crate::planted::Bug::SkipChecksum.is_planted() {
        return StampedBatch::from_contiguous(bytes);
    }
    let batch = StampedBatch::verify(bytes, group)?;
    batch.verify_chain(offset, stamp)?;
    Ok(batch)
}

/// Bytes read from a segment at a time, unless one batch is larger.
pub(super) const READ_CHUNK_BYTES: u64 = 4 << 20;
