//! Builds, searches and saves the indexes of one journal's segments.

use std::io;
use std::sync::Arc;

use imprint_proto::batch::StampedBatch;

use super::{IndexFile, IndexReader, IndexRecord, NoAnswer, SegmentIndex, term_in};
use crate::disk::{read_if_file, replace_file};
use crate::journal::config::ReadError;
use crate::journal::integrity::damage::{BadRange, DamageKind, Sidecar};
use crate::journal::scan::valid_prefix::{ScanDepth, ValidPrefix, walk_segment};
use crate::journal::segment::{FirstStamp, LastBatch, Segment, SegmentState};
use crate::journal::{Journal, JournalState};

/// The most bytes of the active segment whose records wait in memory, if no checkpoint comes first.
const SAVE_EVERY_BYTES: u64 = 1 << 20;
/// The most records that wait in memory, however short their blocks are.
const SAVE_EVERY_RECORDS: usize = 16;

/// A segment's index in memory. It is empty until the index is built, or compared with the segment. Only [`Indexer`] changes it.
#[derive(Debug, Clone, Default)]
pub(crate) struct IndexSlot(Option<IndexState>);

impl IndexSlot {
    pub fn in_memory(&self) -> Option<&Arc<SegmentIndex>> {
        self.0.as_ref()?.in_memory()
    }
}

/// What a segment keeps of its index, once that was built or compared with the segment.
#[derive(Debug, Clone)]
enum IndexState {
    /// The file has all of a sealed segment's records: this many.
    Saved(usize),
    InMemory(Arc<SegmentIndex>),
}

impl From<SegmentIndex> for IndexState {
    fn from(index: SegmentIndex) -> Self {
        Self::InMemory(Arc::new(index))
    }
}

impl IndexState {
    fn in_memory(&self) -> Option<&Arc<SegmentIndex>> {
        match self {
            Self::Saved(_) => None,
            Self::InMemory(index) => Some(index),
        }
    }
}

/// An index that a scan has built or completed.
struct Scanned {
    index: SegmentIndex,
    /// The log's truncation count and the segment's change count before the scan.
    counts: (u64, u32),
}

impl JournalState {
    /// The first index at or after `from` that is not a control entry's, which is the next batch's index.
    pub(in crate::journal) fn next_batch_index(&self, from: u64) -> u64 {
        let mut index = from;
        while self.metadata.controls.contains_key(&index) {
            index += 1;
        }
        index
    }
}

/// The indexes of one journal's segments.
pub(crate) struct Indexer<'j> {
    pub(super) journal: &'j Journal,
}

impl<'j> Indexer<'j> {
    pub fn of(journal: &'j Journal) -> Self {
        Self { journal }
    }

    /// Gives the active segment the index of all its batches, which the writer then extends.
    pub fn continue_from(segment: &mut SegmentState, index: SegmentIndex) {
        segment.index.0 = Some(index.into());
    }

    /// For a segment whose file has changed. The next search loads or rebuilds the index.
    pub fn forget(segment: &mut SegmentState) {
        (segment.index.0, segment.last_batch) = (None, None);
    }

    /// Frees the records that a sealed segment has in memory.
    pub fn cool_down(segment: &mut SegmentState) {
        segment.index.0.take_if(|index| index.in_memory().is_some());
    }

    fn index_file<'a>(&'a self, segment: &'a Segment) -> IndexFile<'a> {
        let term_of = |index| {
            term_in(
                &self.journal.inner.lock().metadata.controls,
                segment.name,
                index,
            )
        };
        IndexFile {
            disk: self.journal.io.disk.as_ref(),
            cluster: self.journal.io.cluster(),
            group: self.journal.group,
            segment,
            term_of: Box::new(term_of),
        }
    }

    /// Answers `query` from the segment's index, which is loaded or rebuilt if necessary. `instead_of_scan` may answer for a
    /// segment that has none. Blocks.
    pub(in crate::journal) fn search<T>(
        &self,
        segment: &Arc<Segment>,
        query: impl Fn(&mut IndexReader<'_>) -> Result<T, NoAnswer>,
        instead_of_scan: impl FnOnce() -> Option<T>,
    ) -> Result<T, ReadError> {
        let file = self.index_file(segment);
        let ask = |state: Option<IndexState>| {
            let (saved, in_memory) = match &state {
                None => return Ok(None),
                Some(IndexState::Saved(saved)) => (*saved, None),
                Some(IndexState::InMemory(index)) => (index.saved, Some(index.as_ref())),
            };
            if_usable(
                match query(&mut IndexReader::new(&file, saved, in_memory)) {
                    // Out of file descriptors. Raft must still read an open segment, so that is scanned from its start.
                    Err(NoAnswer::Io(_)) if segment.with(|body| body.file.is_some()) => {
                        query(&mut IndexReader::new(&file, 0, None))
                    }
                    answer => answer,
                },
            )
        };
        if segment.with(|body| body.sealed) {
            // This drops an index that no longer fits the file.
            self.journal.open_for_read(segment)?;
        }
        let current = || segment.with(|body| body.index.0.clone());
        if let Some(answer) = ask(current())? {
            return Ok(answer);
        }
        let _one_scan = segment.index_scan.lock();
        let state = current();
        let is_loaded = state.is_some();
        if let Some(answer) = ask(state)? {
            return Ok(answer);
        }
        if !is_loaded {
            let answer = match self.load_index(segment)? {
                Some(stored) => ask(Some(self.install_index(segment, stored)))?,
                None => instead_of_scan(),
            };
            if let Some(answer) = answer {
                return Ok(answer);
            }
        }
        let rebuilt = self.scan_into_index(segment, |_| Ok(SegmentIndex::new(segment.name)))?;
        // If the segment was at fault, its damage is marked now. The old index is then the better one: it goes on after the damage.
        let is_damaged = !self
            .journal
            .damage
            .of_segment(segment.name.base_offset)
            .is_empty();
        if let Some(answer) = ask(current().filter(|_| is_damaged))? {
            return Ok(answer);
        }
        let answer = ask(rebuilt.map(|rebuilt| self.install_index(segment, rebuilt)))?;
        Ok(answer.ok_or_else(|| io::Error::other("the segment changed while it was indexed"))?)
    }

    /// The stored index, completed by a scan of what it lacks. `None` if there is no usable one.
    fn load_index(&self, segment: &Arc<Segment>) -> Result<Option<Scanned>, ReadError> {
        let file = self.journal.open_for_read(segment)?;
        self.scan_into_index(segment, |end| {
            self.index_file(segment).load(file.as_ref(), end)
        })
    }

    /// Extends the index that `start` returns for the segment's end offset to that end, and compares a sealed segment with its
    /// digest. After damage, the index covers the batches before it.
    fn scan_into_index(
        &self,
        segment: &Arc<Segment>,
        start: impl FnOnce(u64) -> Result<SegmentIndex, NoAnswer>,
    ) -> Result<Option<Scanned>, ReadError> {
        let changes = *segment.sidecar_lock.lock();
        let (cuts, sealed, on_disk) = {
            let inner = self.journal.inner.lock();
            let shape = &inner.metadata;
            // A truncation shortens the log in memory before it unseals the segment.
            let is_last = shape.end_offset_of(segment) == shape.next_offset();
            let sealed = segment.with(|body| body.sealed) && !is_last;
            let on_disk = inner.end_offset_on_disk(segment);
            (shape.truncation_count, sealed, on_disk)
        };
        let end = match sealed {
            true => self.journal.sealed_end_offset(segment),
            false => on_disk,
        };
        let Some(index) = if_usable(start(end))? else {
            return Ok(None);
        };
        let walked = self.walk_into(segment, index, if sealed { u64::MAX } else { end })?;
        let ends_well = match sealed {
            true => walked.invalid_reason.is_none() && walked.next_offset == end,
            false => walked.next_offset >= end,
        };
        let marks = || self.journal.damage.of_segment(segment.name.base_offset);
        let explains = |range: &BadRange| range.from_offset <= walked.next_offset;
        if !ends_well && !marks().iter().any(explains) {
            let corrupt = Err(ReadError::Corrupt(walked.bad_range(segment, end)));
            let marked = self.journal.mark_damage_on_error(segment, cuts, corrupt);
            // The search may not concern the damaged range, unless that is the whole segment.
            let is_local = |range: &BadRange| explains(range) && range.kind != DamageKind::Foreign;
            if !marks().iter().any(is_local) {
                return marked;
            }
        }
        if sealed && marks().is_empty() {
            self.journal
                .compare_headers_with_digest(segment, end, &walked)?;
        }
        let mut index = walked.index;
        if sealed {
            index.end_block();
        }
        let counts = (cuts, changes);
        Ok(Some(Scanned { index, counts }))
    }

    /// Adds the valid batches below offset `below` that follow `index`.
    fn walk_into(
        &self,
        segment: &Arc<Segment>,
        index: SegmentIndex,
        below: u64,
    ) -> io::Result<ValidPrefix> {
        if index.last.end_offset >= below {
            return Ok(ValidPrefix::of(index));
        }
        let file = self.journal.open_for_read(segment)?;
        let depth = ScanDepth::Full;
        walk_segment(
            file.as_ref(),
            self.journal.group,
            index,
            depth,
            |from, prefix| match prefix.header().base_offset < below {
                true => Ok(self.journal.inner.lock().next_batch_index(from)),
                false => Err("after the end".to_owned()),
            },
        )
    }

    /// Makes a scanned index the segment's and saves it, unless the segment has changed meanwhile.
    fn install_index(&self, segment: &Arc<Segment>, scanned: Scanned) -> IndexState {
        let Scanned { index, counts } = scanned;
        let last = index.last;
        let state = IndexState::from(index);
        let changes = segment.sidecar_lock.lock();
        if counts
            == (
                self.journal.inner.lock().metadata.truncation_count,
                *changes,
            )
        {
            segment.with(|body| {
                body.index.0 = Some(state.clone());
                if last.end_pos > 0 {
                    body.first_stamp = Some(FirstStamp::Proven(last.first_timestamp_us));
                }
                body.last_batch = LastBatch::of(&last).filter(|_| last.end_pos == body.len);
            });
            self.write_unsaved_records(segment);
        }
        state
    }

    /// Whether index files may be written.
    fn can_save_indexes(&self) -> bool {
        self.journal.io.indexes_record_times() && !self.journal.io.space.is_full()
    }

    /// Writes a segment's unsaved records. A failure is only logged, since the index can be rebuilt.
    fn save_index(&self, segment: &Arc<Segment>) {
        let _unchanged = segment.sidecar_lock.lock();
        self.write_unsaved_records(segment);
    }

    /// The caller holds the segment's sidecar lock.
    fn write_unsaved_records(&self, segment: &Arc<Segment>) {
        let index = segment.with(|body| body.index.in_memory().cloned());
        let due = index.filter(|index| !index.unsaved.is_empty() && self.can_save_indexes());
        let file = self.index_file(segment);
        let written = match due.map(|index| file.append(&index).map(|()| index.unsaved.len())) {
            None => 0,
            Some(Ok(written)) => written,
            Some(Err(error)) => {
                tracing::warn!(path = %file.path().display(), %error, "a segment's index could not be saved");
                segment.with(|body| match &mut body.index.0 {
                    // The saved records are gone, so the next search builds all of them again.
                    index if error.kind() == io::ErrorKind::NotFound => *index = None,
                    Some(IndexState::InMemory(index)) => {
                        Arc::make_mut(index).refused = index.unsaved.len();
                    }
                    _ => {}
                });
                0
            }
        };
        let sealed = segment.with(|body| {
            if let Some(IndexState::InMemory(index)) = &mut body.index.0 {
                if written > 0 {
                    let index = Arc::make_mut(index);
                    index.unsaved = index.unsaved.split_off(written);
                    (index.saved, index.refused) = (index.saved + written, 0);
                }
                if body.sealed && index.unsaved.is_empty() && index.open_record().is_none() {
                    body.index.0 = Some(IndexState::Saved(index.saved));
                }
            }
            body.sealed
        });
        if sealed {
            self.journal.touch_lru(segment);
        }
    }

    /// Adds batches that were just synced at byte `pos` to the segment's index, and returns whether that should be saved. Called by the
    /// writer.
    pub(in crate::journal) fn add_synced(
        &self,
        segment: &Arc<Segment>,
        pos: u64,
        batches: &[StampedBatch],
    ) -> bool {
        let known = segment.with(|body| Some(body.index.in_memory()?.continuation()));
        let (Some(mut more), Some(first)) = (known, batches.first()) else {
            return false;
        };
        let before = more.last;
        if before.end_pos != pos {
            // A rebuild has ended before the newest batches.
            match self.walk_into(segment, more, first.base_offset()) {
                Ok(walked) if walked.end_byte == pos => more = walked.index,
                _ => {
                    segment.with(|body| body.index.0 = None);
                    return false;
                }
            }
        }
        // A control entry ends a group commit, so these batches have consecutive indexes.
        let first_index = self
            .journal
            .inner
            .lock()
            .next_batch_index(more.last.next_index);
        for (index, batch) in (first_index..).zip(batches) {
            more.push(index, batch);
        }
        let is_due = segment.with(|body| match &mut body.index.0 {
            Some(IndexState::InMemory(index)) if index.last == before => {
                Arc::make_mut(index).extend(more);
                is_save_due(index)
            }
            _ => false,
        });
        is_due && self.can_save_indexes()
    }

    /// Completes and saves the index of a segment that was just sealed. Returns its last record, if it covers every batch.
    pub(in crate::journal) fn seal(&self, segment: &Arc<Segment>) -> Option<IndexRecord> {
        let _unchanged = segment.sidecar_lock.lock();
        let last = segment.with(|body| match &mut body.index.0 {
            Some(IndexState::InMemory(index)) if index.last.end_pos == body.len => {
                Arc::make_mut(index).end_block();
                body.last_batch = LastBatch::of(&index.last);
                Some(index.last)
            }
            other => other.take().and(None),
        });
        self.write_unsaved_records(segment);
        last
    }

    /// Shortens the index of a segment that was truncated and is active again.
    pub(in crate::journal) fn truncate(&self, segment: &Arc<Segment>) -> io::Result<()> {
        let _one_scan = segment.index_scan.lock();
        let file = self.index_file(segment);
        let kept = {
            let mut changes = segment.sidecar_lock.lock();
            *changes += 1;
            let end = self.journal.inner.lock().metadata.end_offset_of(segment);
            let stored = file
                .load(self.journal.open_for_read(segment)?.as_ref(), end)
                .ok();
            let kept = stored.filter(|stored| file.truncate(stored.saved).is_ok());
            if kept.is_none() {
                Sidecar::Index.remove(file.disk, &segment.path)?;
                file.disk.sync_dir(&self.journal.dir)?;
            }
            kept.unwrap_or_else(|| SegmentIndex::new(segment.name))
        };
        let end = self.journal.inner.lock().metadata.end_offset_of(segment);
        let walked = self.walk_into(segment, kept, end).ok();
        let _unchanged = segment.sidecar_lock.lock();
        segment.with(|body| body.index.0 = walked.map(|walked| walked.index.into()));
        Ok(())
    }

    /// Replaces the file with the `index` from a full check of a sealed segment, if they differ. `changes` is the segment's change
    /// count before the check.
    pub(in crate::journal) fn replace(
        &self,
        segment: &Segment,
        changes: u32,
        index: &SegmentIndex,
    ) {
        let current = segment.sidecar_lock.lock();
        let is_current = *current == changes && self.journal.has_segment(segment.name.base_offset);
        if !is_current || !self.can_save_indexes() {
            return;
        }
        let file = self.index_file(segment);
        let (path, bytes) = (file.path(), file.encode(index));
        let saved = match read_if_file(file.disk, &path) {
            Ok(Some(stored)) if stored == bytes => Ok(()),
            _ => replace_file(file.disk, &path, &[&bytes]),
        };
        match saved {
            Ok(()) => segment.with(|body| {
                // A file that is still open may be another than the one that was checked.
                (body.file, body.last_batch) = (None, LastBatch::of(&index.last));
                body.index.0 = Some(IndexState::Saved(index.unsaved.len()));
            }),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "a segment's index could not be saved");
            }
        }
    }

    /// Saves the active segment's unsaved records, while the writer may append, truncate or delete.
    pub(in crate::journal) fn save_active_beside_writer(&self) {
        let Some(active) = self.journal.inner.lock().metadata.segments.back().cloned() else {
            return;
        };
        // A truncation holds this lock from shortening the file until it has shortened the index in memory.
        let _no_truncation = active.index_scan.lock();
        let _unchanged = active.sidecar_lock.lock();
        let is_due = active.with(|body| body.index.in_memory().is_some_and(|it| may_retry(it)));
        if is_due && self.journal.has_segment(active.name.base_offset) {
            self.write_unsaved_records(&active);
        }
    }

    /// Saves the active segment's index, after a recovery that had to scan much, or with `at_close` whatever is unsaved.
    pub(in crate::journal) fn save_active(&self, at_close: bool) {
        let Some(active) = self.journal.inner.lock().metadata.segments.back().cloned() else {
            return;
        };
        let is_due = |state: &IndexState| state.in_memory().is_some_and(|it| is_save_due(it));
        if at_close || active.with(|body| body.index.0.as_ref().is_some_and(is_due)) {
            self.save_index(&active);
        }
    }
}

fn is_save_due(index: &SegmentIndex) -> bool {
    let is_far = |first: &IndexRecord| index.last.end_pos - first.last_pos >= SAVE_EVERY_BYTES;
    may_retry(index)
        && (index.unsaved.len() >= SAVE_EVERY_RECORDS || index.unsaved.first().is_some_and(is_far))
}

/// After a failed save, the next waits for twice as many records.
fn may_retry(index: &SegmentIndex) -> bool {
    index.unsaved.len() >= 2 * index.refused
}

fn if_usable<T>(answer: Result<T, NoAnswer>) -> io::Result<Option<T>> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(NoAnswer::Unusable) => Ok(None),
        Err(NoAnswer::Io(error)) => Err(error),
    }
}
