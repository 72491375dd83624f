//! Repair on an open journal: plans a local repair, and serves batches for a peer's.

use std::io;
use std::sync::Arc;

use crate::disk::ReadAheadBuffer;
use crate::journal::config::ReadError;
use crate::journal::integrity::damage::DamageKind;
use crate::journal::lookup::{HEADER_READ_AHEAD_BYTES, corruption_error, header_at};
use crate::journal::position_resolver::{PositionResolver, batch_index_at};
use crate::journal::quarantine::{Quarantine, QuarantineReason};
use crate::journal::read::{ReadBudget, SegmentRead};
use crate::journal::repair::validator::RepairValidator;
use crate::journal::repair::{Mend, MendError, RangeEnd, RepairBatch, RepairPlan};
use crate::journal::segment::{Seek, Segment, SegmentName};
use crate::journal::{Journal, JournalState, LogPos, StoredEntry};

impl Journal {
    /// Precedes the truncation of acknowledged entries after index `last`: quarantines a copy of them, and outdates the saved producer
    /// tables, which may cover them. The replica must be stopped.
    pub(crate) async fn prepare_to_discard(
        self: &Arc<Self>,
        reason: QuarantineReason,
        last: Option<u64>,
    ) -> io::Result<()> {
        self.drain().await?;
        let journal = Arc::clone(self);
        let prepare = move || {
            journal.quarantine_after(reason, last)?;
            journal.outdate_producers()
        };
        self.owner.run_last_job(prepare).await
    }

    /// Copies all batches after index `last`, or all batches, to the quarantine before a truncation: this may be their last
    /// copy. All appends must have been written first. Blocks.
    pub(crate) fn quarantine_after(
        &self,
        reason: QuarantineReason,
        last: Option<u64>,
    ) -> io::Result<()> {
        let end = match last {
            Some(index) => self.offset_after(index)?,
            None => Some(0),
        };
        let end =
            end.ok_or_else(|| io::Error::other("the end of a truncation is not in the log"))?;
        let behind: Vec<Arc<Segment>> = {
            let inner = self.inner.lock();
            let shape = &inner.metadata;
            let is_behind = |segment: &&Arc<Segment>| shape.end_offset_of(segment) > end;
            shape.segments.iter().filter(is_behind).cloned().collect()
        };
        let disk = self.io.disk.as_ref();
        let quarantine = Quarantine::of(disk, &self.dir, self.group)?;
        for segment in behind {
            let from = match segment.name.base_offset >= end {
                true => 0,
                false => self.end_of_batch(&segment, end)?.0,
            };
            let (path, len) = (segment.path(), segment.len());
            let file = segment.open_by_path(disk)?;
            quarantine.copy_range(reason, &path, file.as_ref(), from..len)?;
        }
        Ok(())
    }

    /// Begins to repair a sealed segment, or one that is known to be missing. Blocks; reads the whole segment.
    pub fn mend(self: &Arc<Self>, base_offset: u64) -> Result<Mend, MendError> {
        let marks = self.damage.of_segment(base_offset);
        let missing = marks.iter().find_map(|range| {
            let name = range.path.file_name()?.to_str()?;
            SegmentName::parse(name)
        });
        let plan = {
            let inner = self.inner.lock();
            let shape = &inner.metadata;
            let there = shape.segment_by_offset(base_offset);
            let there = there.filter(|segment| segment.name.base_offset == base_offset);
            if there.as_ref().is_some_and(|s| !s.with(|body| body.sealed)) {
                return Err(MendError::Active(base_offset));
            }
            let name = there.as_ref().map(|segment| segment.name).or(missing);
            let name = name.ok_or(MendError::NoSegment(base_offset))?;
            let next = shape
                .segments
                .iter()
                .find(|segment| segment.name.base_offset > base_offset)
                .ok_or(MendError::Active(base_offset))?;
            let next = self
                .missing_segment_between(base_offset, next.name)
                .unwrap_or(next.name);
            RepairPlan {
                disk: Arc::clone(&self.io.disk),
                cluster: self.io.cluster(),
                dir: Arc::clone(&self.dir),
                name: Some(name),
                may_start_before_range: false,
                validator: RepairValidator::new(
                    self.group,
                    base_offset..next.base_offset,
                    Some(name.first_index),
                    RangeEnd::before(next),
                    PositionResolver {
                        controls: shape.controls.clone(),
                        terms: shape.terms.clone(),
                    },
                ),
                reuses_old_batches: marks.iter().all(|range| range.kind != DamageKind::Foreign),
            }
        };
        let mend = Mend::begin(plan, Some(Arc::clone(self)))?;
        if mend.reads_within(&marks) {
            // A read error that has passed must not keep intact batches from the other replicas' repairs.
            self.recheck_segment(base_offset);
        }
        Ok(mend)
    }

    /// The first segment that is marked as missing between the one at `base_offset` and `next`.
    fn missing_segment_between(&self, base_offset: u64, next: SegmentName) -> Option<SegmentName> {
        let missing = self.damage.next_damaged_segment_base(base_offset);
        if missing >= next.base_offset {
            return None;
        }
        let marks = self.damage.of_segment(missing);
        marks.iter().find_map(|range| {
            let name = range.path.file_name()?.to_str()?;
            SegmentName::parse(name)
        })
    }

    /// Reads batches for a peer's repair, starting with the one that holds `from_offset`: up to `max_bytes`, but at least one
    /// if there is one. Includes trimmed batches whose segment still exists. Stops at damage, and at a sealed segment that has
    /// no digest yet. Blocks.
    ///
    /// # Errors
    /// The offset is outside the existing segments, or inside a damaged range.
    pub fn read_for_repair(
        &self,
        from_offset: u64,
        max_bytes: u64,
    ) -> Result<Vec<RepairBatch>, ReadError> {
        self.read_repair_batches(from_offset, max_bytes, false)
    }

    /// As [`Journal::read_for_repair`]. With `unproved` it also reads segments without a digest, for a caller that seeks other
    /// evidence for their batches. If `max_bytes` is 0 too, a batch is served although damage before it hides its term and index.
    pub(crate) fn read_for_peer(
        &self,
        from_offset: u64,
        max_bytes: u64,
        unproved: bool,
    ) -> Result<Vec<RepairBatch>, ReadError> {
        match self.read_repair_batches(from_offset, max_bytes, unproved) {
            Err(ReadError::Corrupt(_)) if unproved && max_bytes == 0 => {
                let read = self.read_stamped(from_offset, u64::MAX, 0);
                let batches = read.map(|read| read.batches).unwrap_or_default();
                Ok(Vec::from_iter(batches.into_iter().map(|batch| {
                    RepairBatch {
                        pos: LogPos::default(),
                        segment_base: 0,
                        batch,
                    }
                })))
            }
            read => read,
        }
    }

    fn read_repair_batches(
        &self,
        from_offset: u64,
        max_bytes: u64,
        unproved: bool,
    ) -> Result<Vec<RepairBatch>, ReadError> {
        let mut out: Vec<RepairBatch> = Vec::new();
        let mut budget = ReadBudget::new(max_bytes);
        let mut at = from_offset;
        loop {
            let (run, cuts) = {
                let inner = self.inner.lock();
                inner.check_retained(at)?;
                if at == inner.metadata.next_offset() {
                    return Ok(out);
                }
                if inner.take_cached_for_repair(at, &mut budget, &mut out) {
                    return Ok(out);
                }
                let Some(segment) = inner.metadata.segment_by_offset(at) else {
                    return Ok(out);
                };
                // Without a digest, the segment could be an older copy or another log's.
                if !unproved && self.is_unverified(&segment) {
                    return Ok(out);
                }
                let below = inner.end_offset_on_disk(&segment);
                let run = SegmentRead {
                    segment,
                    end_offset: below,
                    max_batches: u64::MAX,
                    max_bytes: budget.remaining_bytes,
                };
                (run, inner.metadata.truncation_count)
            };
            let more = match self.read_with_positions(&run, at) {
                Err(_) if self.inner.lock().metadata.truncation_count != cuts => continue,
                result => match self.mark_damage_on_error(&run.segment, cuts, result) {
                    Err(ReadError::Corrupt(_)) if !out.is_empty() => return Ok(out),
                    judged => judged?,
                },
            };
            for placed in more {
                if !budget.take(placed.batch.len()) {
                    return Ok(out);
                }
                at = placed.batch.next_offset();
                out.push(placed);
            }
        }
    }

    /// Reads batches of one segment, and derives their Raft indexes by counting from the nearest record of the index.
    fn read_with_positions(
        &self,
        run: &SegmentRead,
        offset: u64,
    ) -> Result<Vec<RepairBatch>, ReadError> {
        let below = self.next_damaged_offset(offset)?;
        let segment = &run.segment;
        let before = self.record_before(segment, Seek::Offset(offset))?;
        let file = self.open_for_read(segment)?;
        let mut window = ReadAheadBuffer::new(file.as_ref());
        let (mut pos, mut from, mut index) = (before.end_pos, before.end_offset, before.next_index);
        let first = loop {
            let batch = header_at(segment, &mut window, pos, from, HEADER_READ_AHEAD_BYTES)?;
            if batch.next_offset > offset {
                break batch;
            }
            index = self.batch_position(segment, index, from, pos)?.index + 1;
            (pos, from) = (batch.end(), batch.next_offset);
        };
        let batches = self.read_batches_from(run, below, &first)?;
        let mut placed = Vec::with_capacity(batches.len());
        for batch in batches {
            let at = self.batch_position(segment, index, batch.base_offset(), pos)?;
            (index, pos) = (at.index + 1, pos + batch.len());
            placed.push(RepairBatch {
                pos: at,
                segment_base: segment.name.base_offset,
                batch,
            });
        }
        Ok(placed)
    }

    fn batch_position(
        &self,
        segment: &Segment,
        from_index: u64,
        offset: u64,
        pos: u64,
    ) -> Result<LogPos, ReadError> {
        let inner = self.inner.lock();
        let index = batch_index_at(&inner.metadata.controls, from_index, offset)
            .map_err(|found| corruption_error(segment, pos, offset, found))?;
        Ok(LogPos {
            term: inner.metadata.term_of(index),
            index,
        })
    }
}

impl JournalState {
    /// Checks that `offset` is in the log. Unlike for a client's read, trimmed offsets count while their segment exists.
    fn check_retained(&self, offset: u64) -> Result<(), ReadError> {
        let (start, end) = (self.metadata.start_offset(), self.metadata.next_offset());
        let first = self.metadata.segments.front();
        let kept = first.map_or(start, |segment| segment.name.base_offset);
        if offset < kept {
            return Err(ReadError::BelowStart { offset, start, end });
        }
        if offset > end {
            return Err(ReadError::AboveEnd { offset, start, end });
        }
        Ok(())
    }

    /// Adds batches from the tail cache to `out`. Returns whether the cache holds `offset`.
    fn take_cached_for_repair(
        &self,
        offset: u64,
        budget: &mut ReadBudget,
        out: &mut Vec<RepairBatch>,
    ) -> bool {
        let Some(entries) = self.tail_cache.batches_from(offset) else {
            return false;
        };
        for entry in entries {
            let StoredEntry::Data { pos, batch } = entry else {
                continue;
            };
            let segment = self.metadata.segment_by_offset(batch.base_offset());
            let Some(segment) = segment.filter(|_| budget.take(batch.len())) else {
                break;
            };
            out.push(RepairBatch {
                pos: *pos,
                segment_base: segment.name.base_offset,
                batch: batch.clone(),
            });
        }
        true
    }
}
