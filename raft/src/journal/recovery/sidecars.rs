//! Sidecar files at start-up: loads damage marks, removes unfinished files, and marks a segment as missing if only its digest
//! exists.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use super::Recovery;
use crate::disk::ignore_media_error;
use crate::journal::integrity::damage::{BadRange, DamageKind, DamageMap, Sidecar};
use crate::journal::integrity::digest::SealedDigest;
use crate::journal::log_metadata::LogMetadata;
use crate::journal::segment::{Segment, SegmentName};

impl Recovery<'_> {
    fn list_sidecars(&self) -> io::Result<Vec<(SegmentName, Sidecar, String)>> {
        let names = self.disk.list(self.dir)?;
        let found = names.into_iter().filter_map(|name| {
            let (segment, kind) = Sidecar::parse(&name)?;
            Some((segment, kind, name))
        });
        Ok(found.collect())
    }

    /// Loads the damage marks of all segments, and adds one for each segment that has a digest but no file.
    pub(crate) fn load_damaged_ranges(&self, segments: &[Arc<Segment>]) -> io::Result<()> {
        let there: BTreeSet<SegmentName> = segments.iter().map(|segment| segment.name).collect();
        for (name, kind, _) in self.list_sidecars()? {
            let path = self.dir.join(name.file_name());
            let ranges = match kind {
                Sidecar::DamagedRanges => DamageMap::load(self.disk, &path, name, self.group),
                Sidecar::Digest if !there.contains(&name) => {
                    match self.is_inside_segment(there.range(..name).next_back(), name)? {
                        true => continue,
                        false => self.missing_segment_range(name)?,
                    }
                }
                _ => continue,
            };
            let behind =
                segments.partition_point(|segment| segment.name.base_offset <= name.base_offset);
            let end = segments.get(behind).map(|next| next.name.base_offset);
            let mut all = self.damage.of_segment(name.base_offset);
            all.extend(ranges);
            for range in &mut all {
                range.to_offset = range.to_offset.min(end.unwrap_or(u64::MAX));
            }
            self.damage.set(name.base_offset, all);
        }
        Ok(())
    }

    /// The digest stored for a segment, unless it is another segment's.
    pub(crate) fn digest_of(&self, name: SegmentName) -> io::Result<Option<SealedDigest>> {
        let path = self.dir.join(name.file_name());
        let digest = SealedDigest::read_any(self.disk, self.cluster, &path)?;
        Ok(digest.filter(|d| (d.group, d.base_offset) == (self.group, name.base_offset)))
    }

    /// Whether the valid batches of the segment `before` include the first offset of `name`.
    pub(crate) fn is_inside_segment(
        &self,
        before: Option<&SegmentName>,
        name: SegmentName,
    ) -> io::Result<bool> {
        let Some(before) = before else {
            return Ok(false);
        };
        // That spares the scan for each segment that is really missing.
        let ends_earlier = |digest: SealedDigest| digest.end_offset <= name.base_offset;
        Ok(!self.digest_of(*before)?.is_some_and(ends_earlier)
            && self.valid_end(*before)? > Some(name.base_offset))
    }

    /// The offset after a segment's valid prefix; `None` if it can't be read.
    pub(super) fn valid_end(&self, name: SegmentName) -> io::Result<Option<u64>> {
        let walked = self.scan_valid_prefix(&Segment::new(&self.dir.into(), name));
        Ok(ignore_media_error(walked)?.map(|walked| walked.next_offset))
    }

    /// The missing range for a digest whose segment does not exist. Empty if the digest is unusable.
    fn missing_segment_range(&self, name: SegmentName) -> io::Result<Vec<BadRange>> {
        let path = self.dir.join(name.file_name());
        let of_this = self.digest_of(name)?;
        let range = of_this.map(|digest| {
            BadRange::from_segment_start(
                path,
                name.base_offset..digest.end_offset,
                DamageKind::Missing,
                "the segment is missing, but its digest exists",
            )
        });
        Ok(range.into_iter().collect())
    }

    /// The recovery point, below which all data must exist: the state log's, raised to the end of any damage mark in the last
    /// segment, since only synced data is marked.
    pub(crate) fn recovery_point(&self, segments: &[Arc<Segment>]) -> u64 {
        let last = segments.last();
        let marked = last.map(|last| self.damage.of_segment(last.name.base_offset));
        let ends = marked.iter().flatten().map(|range| range.to_offset);
        // An unreadable mark file is loaded as ending at `u64::MAX`, which is no real offset.
        let marked = ends.filter(|offset| *offset < u64::MAX).max();
        self.group_state.recovery_point().max(marked.unwrap_or(0))
    }

    /// Clears the active segment's damage marks after it passed a full scan: the read error was transient, or someone restored
    /// the file. Nothing else would clear them, since an open journal checks and repairs only sealed segments.
    pub(super) fn clear_stale_damage(&self, active: &Segment) -> io::Result<()> {
        let (base, path) = (active.name.base_offset, active.path());
        let marked = self.damage.of_segment(base);
        // An older copy or another log's segment also passes the scan, so a foreign mark stays.
        let is_foreign = |range: &BadRange| range.kind == DamageKind::Foreign;
        if marked.is_empty() || marked.iter().any(is_foreign) {
            return Ok(());
        }
        self.damage.set(base, Vec::new());
        self.damage.save(self.disk, &path, base, self.group)?;
        tracing::warn!(group = self.group, path = %path.display(), "a range that was marked as damaged is intact");
        Ok(())
    }

    /// Deletes orphaned and unfinished sidecars, and clips damage marks to the log end offset. Returns the base offsets of the
    /// sealed segments without a digest.
    pub(super) fn remove_stale_sidecars(&self, shape: &LogMetadata) -> io::Result<BTreeSet<u64>> {
        let inside = shape.start_offset()..shape.next_offset();
        let there: BTreeSet<SegmentName> = shape.segments.iter().map(|s| s.name).collect();
        let sealed = shape.segments.iter().filter(|s| s.with(|body| body.sealed));
        let mut without_digest: BTreeSet<u64> = sealed.map(|s| s.name.base_offset).collect();
        let mut removed = false;
        for (name, kind, file) in self.list_sidecars()? {
            if kind == Sidecar::Digest {
                without_digest.remove(&name.base_offset);
            }
            let marked = self.damage.of_segment(name.base_offset);
            let wanted = there.contains(&name)
                || marked
                    .iter()
                    .any(|range| range.from_offset < inside.end && range.to_offset > inside.start);
            let unfinished = matches!(kind, Sidecar::RepairOutput | Sidecar::Temporary);
            if unfinished || !wanted {
                let path = self.dir.join(file);
                self.disk.remove_file(&path)?;
                removed = true;
            }
            if !wanted {
                self.damage.set(name.base_offset, Vec::new());
            }
        }
        if removed {
            self.disk.sync_dir(self.dir)?;
        }
        for range in self.damage.all() {
            tracing::error!(
                group = self.group, path = %range.path.display(), from_offset = range.from_offset,
                to_offset = range.to_offset, found = range.found, "a segment range is marked as damaged"
            );
        }
        self.damage.truncate_to(shape.next_offset());
        Ok(without_digest)
    }
}
