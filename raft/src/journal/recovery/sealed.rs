//! Lists the segments and validates their names, without reading them.

use std::path::Path;
use std::sync::Arc;

use super::foreign::{first_with_unknown_term, names_in_order};
use super::{OpenError, Recovery};
use crate::disk::is_media_error;
use crate::journal::integrity::damage::{BadRange, DamageKind, lost_segment_range};
use crate::journal::log_metadata::LogMetadata;
use crate::journal::segment::{Segment, SegmentName};

impl Recovery<'_> {
    /// Lists the segments in order. Fails if their names contradict each other.
    pub(super) fn list_segments(&self) -> Result<Vec<Arc<Segment>>, OpenError> {
        let found = SegmentName::list(self.disk, self.dir).map_err(|e| self.io_error(e))?;
        for pair in found.windows(2) {
            let [before, after] = pair else { continue };
            if !names_in_order(pair) {
                let path = self.dir.join(after.file_name());
                return Err(self.inconsistency_error(
                    &path,
                    format!("does not follow {}", before.file_name()),
                ));
            }
        }
        Ok(self.segments_from_names(&found))
    }

    /// Creates a [`Segment`] for each name, without reading the files.
    pub(crate) fn segments_from_names(&self, names: &[SegmentName]) -> Vec<Arc<Segment>> {
        let dir: Arc<Path> = self.dir.into();
        let segment = |name: &SegmentName| Arc::new(Segment::new(&dir, *name));
        names.iter().map(segment).collect()
    }

    /// Compares the segments' names with the state log (recovery rows j and ab).
    pub(crate) fn check_names(&self, segments: &[Arc<Segment>]) -> Result<(), OpenError> {
        let names: Vec<SegmentName> = segments.iter().map(|segment| segment.name).collect();
        names.iter().try_for_each(|name| self.check_name(name))?;
        match first_with_unknown_term(&names, self.group_state) {
            None => Ok(()),
            Some(name) => {
                let found = format!("begins in term {}, which has no control entry", name.term);
                Err(self.inconsistency_error(&self.dir.join(name.file_name()), found))
            }
        }
    }

    /// Whether a segment's name fits between the control entries around its first batch.
    fn check_name(&self, name: &SegmentName) -> Result<(), OpenError> {
        let controls = &self.group_state.controls;
        let before = controls.range(..name.first_index).next_back();
        let behind = controls.range(name.first_index..).next();
        let fits_before =
            before.is_none_or(|(_, c)| c.offset <= name.base_offset && c.term <= name.term);
        let fits_behind = behind.is_none_or(|(index, c)| {
            *index > name.first_index && c.offset > name.base_offset && c.term >= name.term
        });
        if fits_before && fits_behind {
            return Ok(());
        }
        let found = "the segment's name contradicts the control entries".to_owned();
        Err(self.inconsistency_error(&self.dir.join(name.file_name()), found))
    }

    /// The offsets that are missing before the first segment, or all synced offsets if there is no segment (recovery rows h and
    /// i).
    pub(crate) fn missing_leading_range(
        &self,
        segments: &[Arc<Segment>],
        synced: u64,
    ) -> Option<BadRange> {
        let start = self.group_state.start_offset;
        let end = match segments.first() {
            Some(first) => Some(first.name.base_offset).filter(|base| *base > start),
            None => Some(synced).filter(|synced| *synced > self.group_state.empty_end),
        }?;
        Some(BadRange::from_segment_start(
            self.dir,
            start..end,
            DamageKind::Missing,
            "segments are missing",
        ))
    }

    /// Records each sealed segment's file length. An unreadable one is marked as damaged.
    pub(super) fn load_sealed_lengths(&self, shape: &LogMetadata) -> std::io::Result<()> {
        for segment in shape.segments.iter().rev().skip(1) {
            let len = match self.disk.file_len(&segment.path()) {
                Err(error) if is_media_error(&error) => {
                    let range = lost_segment_range(segment, shape.end_offset_of(segment), &error);
                    self.damage.set(segment.name.base_offset, vec![range]);
                    0
                }
                len => len?,
            };
            segment.with(|body| {
                (body.len, body.has_unverified_len, body.sealed) = (len, true, true);
            });
        }
        Ok(())
    }
}
