//! Finishes a truncation that a crash interrupted (row a of the recovery table in [`super`]).

use std::sync::Arc;

use super::{OpenError, Recovery};
use crate::disk::OpenMode;
use crate::journal::integrity::damage::{BadRange, DamageMap, Sidecar};
use crate::journal::scan::valid_prefix::walk_below;
use crate::journal::segment::Segment;
use crate::statelog::PendingTruncation;

impl Recovery<'_> {
    /// Redoes the truncation. No index is loaded yet, so it scans batch headers for the byte to truncate at.
    pub(super) fn finish_truncation(&self, cut: PendingTruncation) -> Result<(), OpenError> {
        let damage = self
            .truncate(&self.list_segments()?, cut)
            .map_err(|e| self.io_error(e))?;
        damage.map_or(Ok(()), |range| Err(OpenError::Corrupt(range)))
    }

    /// Deletes and truncates segment files. If damage prevents finding the byte to truncate at, returns that range.
    fn truncate(
        &self,
        segments: &[Arc<Segment>],
        cut: PendingTruncation,
    ) -> std::io::Result<Option<BadRange>> {
        let kept = segments.partition_point(|s| !cut.whole && s.name.base_offset < cut.offset);
        for segment in segments[kept..].iter().rev() {
            Sidecar::remove_all(self.disk, &segment.path())?;
            self.disk.remove_file(&segment.path())?;
        }
        self.disk.sync_dir(self.dir)?;
        let Some(segment) = segments[..kept].last() else {
            return Ok(None);
        };
        self.clip_sidecars(segment, cut.offset)?;
        let file = self.disk.open(&segment.path(), OpenMode::Write)?;
        let walked = walk_below(
            file.as_ref(),
            self.group,
            segment.name,
            self.group_state,
            cut.offset,
        )?;
        if walked.next_offset < cut.offset {
            return Ok(Some(walked.bad_range(segment, cut.offset)));
        }
        file.set_len(walked.end_byte)?;
        file.sync_all()?;
        Ok(None)
    }

    /// Prepares the sidecars of a segment that will be truncated at offset `end`: deletes the derived ones, and clips its
    /// damage marks.
    fn clip_sidecars(&self, segment: &Segment, end: u64) -> std::io::Result<()> {
        Sidecar::remove_derived(self.disk, &segment.path())?;
        if self
            .disk
            .exists(&Sidecar::DamagedRanges.path(&segment.path()))?
        {
            let (base, book) = (segment.name.base_offset, DamageMap::default());
            let marks = DamageMap::load(self.disk, &segment.path(), segment.name, self.group);
            book.set(base, marks);
            book.truncate_to(end);
            book.save(self.disk, &segment.path(), base, self.group)?;
        }
        self.disk.sync_dir(self.dir)
    }
}
