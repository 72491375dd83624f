//! Examines the segments at the end of a log, and truncates a torn tail.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::Recovery;
use crate::disk::{DiskFile, Io, OpenMode, is_media_error};
use crate::journal::index::{IndexFile, Indexer, SegmentIndex, term_in};
use crate::journal::integrity::damage::{BadRange, DamageKind, Sidecar};
use crate::journal::quarantine::{Quarantine, QuarantineReason};
use crate::journal::recovery::verdict::{TailVerdict, judge_tail};
use crate::journal::scan::reader::{cut_short_batch, end_of_data};
use crate::journal::scan::valid_prefix::{ScanDepth, ValidPrefix, end_of_corruption, walk_log};
use crate::journal::segment::{FirstStamp, Segment};
use crate::statelog::CleanStop;

/// After a clean shutdown, this much after the recorded end shows that nothing was appended since.
const CHECKED_ZERO_BYTES: u64 = 4 << 10;

/// A segment at the end of the log, and the verdict on it.
pub(crate) struct TailSegment {
    pub segment: Arc<Segment>,
    pub valid_prefix: ValidPrefix,
    pub verdict: TailVerdict,
    /// The offset at which the scan began. The segment's index vouches for the batches before it.
    pub scanned_from: u64,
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

/// What a clean shutdown would record for this segment.
fn end_of(segment: &Segment, walked: &ValidPrefix) -> CleanStop {
    CleanStop {
        segment: segment.name.base_offset,
        len: walked.end_byte,
        next_offset: walked.next_offset,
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
            let (walked, scanned_from, unreadable) = match self.scan_tail(segment, synced) {
                Ok((walked, from)) => (walked, from, None),
                Err(error) if is_media_error(&error) => {
                    let empty = ValidPrefix::of(SegmentIndex::new(segment.name));
                    (empty, next_offset, Some(error))
                }
                Err(error) => return Err(error),
            };
            let mut verdict = judge_tail(&walked, synced);
            if let TailVerdict::Corrupt { to_offset } = &mut verdict
                && walked.invalid_reason.is_some()
                && self.offline_scan_depth != Some(ScanDepth::Headers)
            {
                let file = self.disk.open(&segment.path(), OpenMode::Read)?;
                *to_offset = end_of_corruption(&*file, self.group, &walked, *to_offset)?;
            }
            let found = TailSegment {
                segment: Arc::clone(segment),
                verdict,
                valid_prefix: walked,
                scanned_from,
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

    /// Scans a whole segment.
    pub(crate) fn scan_valid_prefix(&self, segment: &Segment) -> io::Result<ValidPrefix> {
        let file = self.disk.open(&segment.path(), OpenMode::Read)?;
        self.scan_after(file.as_ref(), SegmentIndex::new(segment.name))
    }

    fn scan_after(&self, file: &dyn DiskFile, known: SegmentIndex) -> io::Result<ValidPrefix> {
        let depth = self.offline_scan_depth.unwrap_or(ScanDepth::Full);
        walk_log(file, self.group, known, self.group_state, depth)
    }

    /// Scans a segment at the end of the log. Also returns the offset at which the scan began.
    ///
    /// A node starts after a record of the index, and before the last batch that the state log records as synced. So it reads
    /// every byte that could be torn. If the result is not a good log, it scans everything: an index never decides on damage.
    fn scan_tail(&self, segment: &Segment, synced: u64) -> io::Result<(ValidPrefix, u64)> {
        let (name, kept) = (segment.name, self.group_state);
        if self.offline_scan_depth.is_some() {
            return Ok((self.scan_valid_prefix(segment)?, name.base_offset));
        }
        let file = self.disk.open(&segment.path(), OpenMode::Read)?;
        if self.clean_shutdown.is_none() {
            // The page cache may hold bytes that never reached the disk.
            file.drop_cached()?;
        }
        let index = IndexFile {
            disk: self.disk,
            cluster: self.cluster,
            group: self.group,
            segment,
            term_of: Box::new(|index| term_in(&kept.controls, name, index)),
        };
        if self.damage.of_segment(name.base_offset).is_empty()
            && let Ok(known) = index.load(&*file, kept.marks.synced_offset.saturating_sub(1))
        {
            let from = known.last.end_offset;
            // Only zeros follow the end that a clean shutdown recorded, and there may be megabytes of them.
            if let Some(stop) = self.clean_shutdown {
                let depth = ScanDepth::FullUpTo(stop.len.saturating_add(CHECKED_ZERO_BYTES));
                let walked = walk_log(&*file, self.group, known.clone(), kept, depth)?;
                if end_of(segment, &walked) == stop
                    && judge_tail(&walked, synced) == TailVerdict::Intact
                {
                    return Ok((walked, from));
                }
            }
            let walked = self.scan_after(&*file, known)?;
            let verdict = judge_tail(&walked, synced);
            if matches!(verdict, TailVerdict::Intact | TailVerdict::Torn) {
                return Ok((walked, from));
            }
        }
        let walked = self.scan_after(&*file, SegmentIndex::new(name))?;
        Ok((walked, name.base_offset))
    }

    /// The bytes of a corrupt segment's last batch, if it lacks only the zeros in which it ends (row as).
    pub(crate) fn cut_short_batch(&self, found: &TailSegment) -> io::Result<Option<Range<u64>>> {
        if !matches!(found.verdict, TailVerdict::Corrupt { .. }) || found.read_error.is_some() {
            return Ok(None);
        }
        let file = self.disk.open(&found.segment.path(), OpenMode::Read)?;
        cut_short_batch(&*file, found.valid_prefix.end_byte)
    }

    /// Gives the last batch its zeros back. Returns whether it lacked them.
    pub(super) fn restore_last_zeros(&self, found: &TailSegment) -> io::Result<bool> {
        let Some(Range { end: len, .. }) = self.cut_short_batch(found)? else {
            return Ok(false);
        };
        let path = found.segment.path();
        tracing::warn!(path = %path.display(), len, "restoring the zeros at the end of the last batch");
        let file = self.disk.open(&path, OpenMode::Write)?;
        file.set_len(len)?;
        file.sync_all().map(|()| true)
    }

    /// Acts on the verdict: truncates a torn tail, then removes the segment if it is empty, or else opens it for writing.
    pub(super) fn apply_tail_verdict(&self, io: &Io, found: TailSegment) -> io::Result<()> {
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
        if self.clean_shutdown != Some(end_of(&segment, &walked)) {
            // After a kill, the last writes may still be in the page cache only.
            file.sync_all()?;
            self.disk.sync_dir(self.dir)?;
        }
        segment.activate(io, file);
        segment.with(|body| {
            body.len = walked.end_byte;
            body.first_stamp = walked.first_timestamp_us.map(FirstStamp::Proven);
            Indexer::continue_from(body, walked.index);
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
        let end = end_of_data(file, walked.end_byte)?.unwrap_or(walked.end_byte);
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
