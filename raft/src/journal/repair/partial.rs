//! Partial repair: keeps what was fetched, and the rest of the old file.
//!
//! A replica may be unable to serve the batches after its first hole, because their indexes are unknown. Keeping a partial repair
//! lets it serve more, so replicas with different holes complete each other as long as each batch is intact somewhere.
//!
//! The next recovery judges the rest of an active segment like any tail. A sealed one keeps its digest, and the marks of its other
//! holes.

use std::io;

use super::{Mend, MendError, OutputSegment, RangeEnd, Written};
use crate::disk::{ReadAheadBuffer, ignore_media_error, scan_len};
use crate::journal::index::Indexer;
use crate::journal::integrity::damage::{BadRange, DamageMap, Sidecar};
use crate::journal::quarantine::{Quarantine, QuarantineReason};
use crate::planted::Bug;

impl Mend {
    /// Installs an incomplete repair, keeping the rest of the old file. Returns false, and changes nothing, if no batch was fetched
    /// or nothing of an old file is reused. Blocks.
    ///
    /// # Errors
    /// As [`Mend::finish`].
    pub fn keep_fetched(self) -> Result<bool, MendError> {
        if self.fetched_batches == 0 || !self.continues_old_file() {
            return Ok(false);
        }
        match self.validator.range_end {
            RangeEnd::EndOfLog => self.verify_and_install().map(|_| true),
            RangeEnd::NextSegment { .. } => self.install_part_of_sealed().map(|()| true),
            RangeEnd::TruncationPoint => Ok(false),
        }
    }

    fn continues_old_file(&self) -> bool {
        let is_old = self.plan.name.is_some() && self.old_file.is_some();
        is_old && self.plan.reuses_old_batches && self.outputs.len() <= 1
    }

    /// The byte from which an active segment's old file is kept, if any of it is. What follows the last stand-in is the rest of the
    /// lost bytes, which recovery would take for new damage.
    pub(super) fn old_tail_of_active(&self) -> Option<u64> {
        let is_lost = self.last_written == Written::StandIn && self.valid_ranges_to_copy.is_empty();
        let is_active = self.validator.range_end == RangeEnd::EndOfLog;
        (is_active && self.continues_old_file() && !is_lost).then(|| self.old_tail_start())
    }

    /// The first byte of the old file that the new one does not replace. Stand-ins may be longer than the lost bytes.
    fn old_tail_start(&self) -> u64 {
        if self.last_written == Written::Copied && !self.outputs.is_empty() {
            return self.old_file_position;
        }
        let written = self.outputs.first().map_or(0, |out| out.len);
        let next_run = self.valid_ranges_to_copy.front();
        next_run.map_or(written, |run| run.from_byte.min(written))
    }

    /// Appends the old file's bytes from `from` on. A block that the scan could not use either may
    /// be unreadable. It becomes zeros, and the old file stays in quarantine in case the error passes.
    pub(super) fn copy_old_tail(&self, out: &OutputSegment, from: u64) -> io::Result<()> {
        let Some(source) = &self.old_file else {
            return Ok(());
        };
        let (mut window, mut end) = (ReadAheadBuffer::new(source.as_ref()), source.len()?);
        if Bug::RepairDropsTrailingZeros.is_planted() {
            end = window.nonzero_end(from, end)?.unwrap_or(from);
        }
        // A batch may end in zeros, so those after any other byte are copied too.
        if ignore_media_error(window.is_zero(from, end))? == Some(true) {
            return Ok(());
        }
        let runs = self.valid_ranges_to_copy.iter();
        let parts = runs.flat_map(|run| [(run.from_byte, true), (run.to_byte, false)]);
        let mut at = from;
        for (to, is_hole) in parts.chain([(end, true)]) {
            window.skips_unreadable = is_hole;
            while at < to.min(end) {
                let len = scan_len(at, to.min(end));
                let bytes = window.get(at, len, 0)?;
                out.file.write_all_at(&[bytes], out.len + at - from)?;
                at += len as u64;
            }
        }
        if window.first_skipped_error.is_some() {
            let (disk, dir) = (self.plan.disk.as_ref(), &self.plan.dir);
            let quarantine = Quarantine::of(disk, dir, self.validator.group)?;
            quarantine.link_file(QuarantineReason::Damaged, &dir.join(out.name.file_name()))?;
        }
        out.file.sync_all()
    }

    fn install_part_of_sealed(mut self) -> Result<(), MendError> {
        let (from, base) = (self.old_tail_start(), self.validator.start_offset);
        let file = self.verify_outputs()?.pop();
        let file = file.ok_or(MendError::NotWhole(base))?;
        self.copy_old_tail(&file.output, from)?;
        self.outdate_producers()?;
        let moved = |byte: u64| byte.max(from) - from + file.output.len;
        let next_offset = self.validator.next_offset;
        let left = self.damaged_ranges.iter();
        let left = left.filter(|range| range.to_offset > next_offset);
        let left = Vec::from_iter(left.map(|range| BadRange {
            from_byte: moved(range.from_byte),
            to_byte: range.to_byte.map(moved),
            from_offset: range.from_offset.max(next_offset),
            ..range.clone()
        }));
        let disk = self.plan.disk.as_ref();
        let replace = || {
            self.quarantine_replaced_bytes(Some(from))?;
            disk.rename(&Sidecar::RepairOutput.path(&file.path), &file.path)?;
            disk.sync_dir(&self.plan.dir)
        };
        let Some(journal) = &self.journal else {
            replace()?;
            let marks = DamageMap::default();
            marks.set(base, left);
            return Ok(marks.save(disk, &file.path, base, self.validator.group)?);
        };
        self.with_segments_locked(journal, |known| {
            replace()?;
            for segment in known {
                segment.with(|body| {
                    (body.file, body.len) = (None, moved(body.len));
                    Indexer::forget(body);
                });
                journal.set_damaged_ranges(segment, left.clone());
            }
            journal.insert_repaired_segments(Vec::new());
            Ok(())
        })
    }
}
