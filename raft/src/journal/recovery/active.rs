//! Examines the segments at the end of a log, and truncates a torn tail.

use std::io;
use std::sync::Arc;

use super::Recovery;
use crate::disk::{DiskFile, OpenMode, ReadAheadBuffer, is_media_error};
use crate::journal::integrity::damage::{BadRange, DamageKind, Sidecar};
use crate::journal::quarantine::{Quarantine, QuarantineReason};
use crate::journal::recovery::verdict::{TailVerdict, judge_tail};
use crate::journal::scan::valid_prefix::{ScanDepth, ValidPrefix, walk_log};
use crate::journal::segment::Segment;

/// A segment at the end of the log, and the verdict on it.
pub(crate) struct TailSegment {
    pub segment: Arc<Segment>,
    pub valid_prefix: ValidPrefix,
    pub verdict: TailVerdict,
    /// Only batch headers were read, so checksums were not verified.
    pub headers_only: bool,
    /// The error from reading the file, which was then judged as if it were empty.
    pub read_error: Option<io::Error>,
    /// Everything below this offset was synced.
    pub synced_offset: u64,
}

impl TailSegment {
    /// The range to fetch from another replica, if the verdict is corrupt or foreign.
    pub fn damage(&self) -> Option<BadRange> {
        match self.verdict {
            TailVerdict::Intact | TailVerdict::Torn => None,
            TailVerdict::Corrupt { to_offset } => {
                Some(self.valid_prefix.bad_range(&self.segment, to_offset))
            }
            TailVerdict::Foreign => Some(BadRange::from_segment_start(
                self.segment.path(),
                self.segment.name.base_offset..self.synced_offset,
                DamageKind::Foreign,
                "lacks the last synced batch: an older copy, or another log's segment",
            )),
        }
    }
}

impl Recovery<'_> {
    /// Judges segments from the last one backwards, until one holds a batch or is damaged. Changes nothing.
    pub(crate) fn examine_tail_segments(
        &self,
        segments: &[Arc<Segment>],
        mut synced: u64,
    ) -> io::Result<Vec<TailSegment>> {
        let mut tail = Vec::new();
        for segment in segments.iter().rev() {
            let next_offset = segment.name.base_offset;
            let (walked, check, unreadable) = match self.scan_valid_prefix(segment) {
                Ok((walked, check)) => (walked, check, None),
                Err(error) if is_media_error(&error) => {
                    let empty = ValidPrefix {
                        next_offset,
                        ..ValidPrefix::default()
                    };
                    (empty, ScanDepth::Full, Some(error))
                }
                Err(error) => return Err(error),
            };
            let found = TailSegment {
                segment: Arc::clone(segment),
                verdict: judge_tail(&walked, synced),
                valid_prefix: walked,
                headers_only: check == ScanDepth::Headers,
                read_error: unreadable,
                synced_offset: synced,
            };
            let is_active = found.valid_prefix.last.is_some() || found.damage().is_some();
            tail.push(found);
            if is_active {
                break;
            }
            // A segment is created only after the one before it was synced.
            synced = synced.max(next_offset);
        }
        Ok(tail)
    }

    /// Scans a segment. A node reads only the batch headers if they end where its clean shutdown recorded and no damage is
    /// marked; otherwise it verifies everything.
    pub(crate) fn scan_valid_prefix(
        &self,
        segment: &Segment,
    ) -> io::Result<(ValidPrefix, ScanDepth)> {
        let file = self.disk.open(&segment.path(), OpenMode::Read)?;
        let walk = |check| {
            walk_log(
                file.as_ref(),
                self.group,
                segment.name,
                self.group_state,
                check,
            )
        };
        if let Some(check) = self.offline_scan_depth {
            return Ok((walk(check)?, check));
        }
        let base = segment.name.base_offset;
        if let Some(stop) = self.clean_shutdown
            && stop.segment == base
            && self.damage.of_segment(base).is_empty()
        {
            let walked = walk(ScanDepth::Headers)?;
            if walked.invalid_reason.is_none()
                && (walked.end_byte, walked.next_offset) == (stop.len, stop.next_offset)
            {
                return Ok((walked, ScanDepth::Headers));
            }
        }
        // The page cache may hold bytes that never reached the disk.
        file.drop_cached()?;
        Ok((walk(ScanDepth::Full)?, ScanDepth::Full))
    }

    /// Acts on the verdict: truncates a torn tail, then removes the segment if it is empty, or else opens it for writing.
    pub(super) fn apply_tail_verdict(&self, found: TailSegment) -> io::Result<()> {
        debug_assert!(found.damage().is_none());
        let (segment, walked) = (found.segment, found.valid_prefix);
        let file = self.disk.open(&segment.path(), OpenMode::Write)?;
        if found.verdict == TailVerdict::Torn {
            self.truncate_torn_tail(&segment, file.as_ref(), &walked)?;
        }
        if walked.last.is_none() {
            Sidecar::remove_all(self.disk, &segment.path())?;
            self.disk.remove_file(&segment.path())?;
            return self.disk.sync_dir(self.dir);
        }
        if !found.headers_only {
            // After a kill, the last writes may still be in the page cache only.
            file.sync_all()?;
            self.disk.sync_dir(self.dir)?;
        }
        let zeroed_end = file.len()?.max(walked.end_byte);
        {
            let mut extent = segment.preallocation.lock();
            (extent.claimed_end, extent.zeroed_end) = (walked.end_byte, zeroed_end);
        }
        segment.with(|body| {
            (body.len, body.first_timestamp_us) = (walked.end_byte, walked.first_timestamp_us);
            (body.index, body.file) = (Some(walked.index), Some(file));
        });
        self.clear_stale_damage(&segment)
    }

    /// Copies a torn tail to the quarantine, then truncates it (row c of the recovery table).
    fn truncate_torn_tail(
        &self,
        segment: &Segment,
        file: &dyn DiskFile,
        walked: &ValidPrefix,
    ) -> io::Result<()> {
        let end = ReadAheadBuffer::new(file).nonzero_end(walked.end_byte, walked.file_len)?;
        let end = end.unwrap_or(walked.end_byte);
        tracing::warn!(
            path = %segment.path().display(), from = walked.end_byte, to = end, bad = ?walked.invalid_reason,
            "truncating a torn tail; its bytes are kept in quarantine"
        );
        Quarantine::of(self.disk, self.dir, self.group)?.copy_range(
            QuarantineReason::TornTail,
            &segment.path(),
            file,
            walked.end_byte..end,
        )?;
        file.set_len(walked.end_byte)?;
        file.sync_all()
    }
}
