//! Examines the segments at the end of a log, and truncates a torn tail.

use std::io;
use std::sync::Arc;

use super::Recovery;
use crate::disk::{DiskFile, OpenMode, Window, is_media_error};
use crate::journal::integrity::damage::{BadRange, DamageKind, Sidecar};
use crate::journal::quarantine::{Quarantine, Reason};
use crate::journal::recovery::verdict::{TailVerdict, judge};
use crate::journal::scan::walk::{Check, ValidPrefix, walk_log};
use crate::journal::segment::Segment;

/// A segment at the end of the log, and the verdict on it.
pub(crate) struct Examined {
    pub segment: Arc<Segment>,
    pub walked: ValidPrefix,
    pub verdict: TailVerdict,
    /// Only batch headers were read, so checksums were not verified.
    pub headers_only: bool,
    /// The error from reading the file, which was then judged as if it were empty.
    pub unreadable: Option<io::Error>,
    /// Everything below this offset was synced.
    pub synced: u64,
}

impl Examined {
    /// The range to fetch from another replica, if the verdict is corrupt or foreign.
    pub fn damage(&self) -> Option<BadRange> {
        match self.verdict {
            TailVerdict::Intact | TailVerdict::Torn => None,
            TailVerdict::Corrupt { to_offset } => {
                Some(self.walked.bad_range(&self.segment, to_offset))
            }
            TailVerdict::Foreign => Some(BadRange::whole(
                self.segment.path(),
                self.segment.name.base_offset..self.synced,
                DamageKind::Foreign,
                "lacks the last synced batch: an older copy, or another log's segment",
            )),
        }
    }
}

impl Recovery<'_> {
    /// Judges segments from the last one backwards, until one holds a batch or is damaged. Changes nothing.
    pub(crate) fn examine(
        &self,
        segments: &[Arc<Segment>],
        mut synced: u64,
    ) -> io::Result<Vec<Examined>> {
        let mut tail = Vec::new();
        for segment in segments.iter().rev() {
            let next_offset = segment.name.base_offset;
            let (walked, check, unreadable) = match self.walk(segment) {
                Ok((walked, check)) => (walked, check, None),
                Err(error) if is_media_error(&error) => {
                    let empty = ValidPrefix {
                        next_offset,
                        ..ValidPrefix::default()
                    };
                    (empty, Check::Full, Some(error))
                }
                Err(error) => return Err(error),
            };
            let found = Examined {
                segment: Arc::clone(segment),
                verdict: judge(&walked, synced),
                walked,
                headers_only: check == Check::Headers,
                unreadable,
                synced,
            };
            let is_active = found.walked.last.is_some() || found.damage().is_some();
            tail.push(found);
            if is_active {
                break;
            }
            // A segment is created only after the one before it was synced.
            synced = synced.max(next_offset);
        }
        Ok(tail)
    }

    /// Scans a segment. A node reads only the batch headers if they end where its clean shutdown recorded; otherwise it
    /// verifies everything.
    pub(crate) fn walk(&self, segment: &Segment) -> io::Result<(ValidPrefix, Check)> {
        let file = self.disk.open(&segment.path(), OpenMode::Read)?;
        let walk = |check| walk_log(file.as_ref(), self.group, segment.name, self.kept, check);
        if let Some(check) = self.offline {
            return Ok((walk(check)?, check));
        }
        let base = segment.name.base_offset;
        if let Some(stop) = self.clean
            && stop.segment == base
            && self.damage.of_segment(base).is_empty()
        {
            let walked = walk(Check::Headers)?;
            if walked.bad.is_none()
                && (walked.end, walked.next_offset) == (stop.len, stop.next_offset)
            {
                return Ok((walked, Check::Headers));
            }
        }
        // The page cache may hold bytes that never reached the disk.
        file.drop_cached()?;
        Ok((walk(Check::Full)?, Check::Full))
    }

    /// Acts on the verdict: truncates a torn tail, then removes the segment if it is empty, or else opens it for writing.
    pub(super) fn apply(&self, found: Examined) -> io::Result<()> {
        debug_assert!(found.damage().is_none());
        let (segment, walked) = (found.segment, found.walked);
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
        let zeroed_end = file.len()?.max(walked.end);
        {
            let mut extent = segment.extent.lock();
            (extent.claimed_end, extent.zeroed_end) = (walked.end, zeroed_end);
        }
        segment.with(|body| {
            (body.len, body.first_stamp) = (walked.end, walked.first_stamp);
            (body.index, body.file) = (Some(walked.index), Some(file));
        });
        self.clear_stale_marks(&segment)
    }

    /// Copies a torn tail to the quarantine, then truncates it (row c of the recovery table).
    fn truncate_torn_tail(
        &self,
        segment: &Segment,
        file: &dyn DiskFile,
        walked: &ValidPrefix,
    ) -> io::Result<()> {
        let end = Window::new(file).nonzero_end(walked.end, walked.file_len)?;
        let end = end.unwrap_or(walked.end);
        tracing::warn!(
            path = %segment.path().display(), from = walked.end, to = end, bad = ?walked.bad,
            "truncating a torn tail; its bytes are kept in quarantine"
        );
        Quarantine::of(self.disk, self.dir, self.group)?.copy(
            Reason::TornTail,
            &segment.path(),
            file,
            walked.end..end,
        )?;
        file.set_len(walked.end)?;
        file.sync_all()
    }
}
