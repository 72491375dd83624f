//! Verifies a sealed segment in full and compares it with its digest.
//!
//! Damage is marked, and an intact segment loses its marks. A check also rewrites an index that differs. It bypasses the page
//! cache, unless it computes the first digest of a segment that was just sealed.

use std::io;
use std::sync::Arc;

use crate::disk::gate::Work;
use crate::disk::{OpenMode, is_media_error};
use crate::journal::config::ReadError;
use crate::journal::index::SegmentIndex;
use crate::journal::integrity::damage::{BadRange, DamageKind, Sidecar, lost_segment_range};
use crate::journal::integrity::digest::{SealedDigest, fits_in_time};
use crate::journal::scan::survey::{Pace, Piece, ScanTarget, SegmentScan, scan_segment_throttled};
use crate::journal::scan::valid_prefix::ValidPrefix;
use crate::journal::segment::Segment;
use crate::journal::{Journal, SegmentDigest};

/// The result of verifying a sealed segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checked {
    pub base_offset: u64,
    /// The offset after the segment's last message.
    pub end_offset: u64,
    /// Bytes that were read.
    pub bytes: u64,
    /// The computed digest, if the segment is intact.
    pub digest: Option<SegmentDigest>,
    /// The damaged ranges, which are now marked.
    pub damage: Vec<BadRange>,
}

/// Digests of sealed segments, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeptDigests {
    /// The digests that are saved in digest files.
    pub proved: Vec<SegmentDigest>,
    /// The computed digests of segments that were not compared with other replicas yet. The hash is 0 if the segment is
    /// unchecked.
    pub unproved: Vec<SegmentDigest>,
}

/// Why a segment's check did not finish.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// There is no such segment, or it was trimmed or changed during the check.
    #[error("no segment begins at offset {0}")]
    NoSegment(u64),
    /// The segment is still the active one.
    #[error("the segment at offset {0} is not sealed")]
    NotSealed(u64),
    /// The `pace` callback stopped the check, or the replica is closed.
    #[error("the check of the segment was stopped")]
    Stopped,
    /// An I/O error that does not indicate damage to the segment.
    #[error("checking a segment")]
    Io(#[from] io::Error),
}

/// A sealed segment, as it was when a check began.
struct SealedSegment {
    segment: Arc<Segment>,
    end_offset: u64,
    /// The segment's change count (`Segment::sidecar_lock`).
    change_count: u32,
    /// Whether another replica may have the bytes that its digest describes.
    may_have_other_copy: bool,
}

/// Whether a check bypasses the page cache (`Device`) or may read from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CheckSource {
    Device,
    PageCache,
}

impl Journal {
    /// Verifies a whole sealed segment, bypassing the page cache, and marks any damage. `pace` throttles the reads. Blocks.
    pub fn check_segment(&self, base_offset: u64, pace: Pace<'_>) -> Result<Checked, CheckError> {
        let sealed = self.sealed_segment(base_offset)?;
        self.check_sealed_segment(CheckSource::Device, &sealed, pace)
    }

    /// As [`Journal::check_segment`], once it is known that no other replica has the bytes that the segment's digest describes.
    pub(crate) fn check_without_other_copy(&self, base_offset: u64) -> Result<Checked, CheckError> {
        let sealed = SealedSegment {
            may_have_other_copy: false,
            ..self.sealed_segment(base_offset)?
        };
        self.check_sealed_segment(CheckSource::Device, &sealed, &mut |_| true)
    }

    /// Lists a sealed segment's valid and damaged ranges, without marking any. Blocks; reads the whole segment.
    pub fn survey(&self, base_offset: u64) -> Result<Vec<Piece>, CheckError> {
        let sealed = self.sealed_segment(base_offset)?;
        let (segment, end) = (&sealed.segment, sealed.end_offset);
        let surveyed =
            self.scan_sealed_segment(CheckSource::Device, segment, end, &mut |_| true, None)?;
        Ok(surveyed.pieces)
    }

    /// A sealed segment's digest from its digest file; `None` if there is no usable one.
    pub fn known_digest(&self, base_offset: u64) -> Option<SegmentDigest> {
        let sealed = self.sealed_segment(base_offset).ok()?;
        let kept = self.stored_digest(&sealed.segment, sealed.end_offset)?;
        Some(kept.as_segment_digest())
    }

    /// Reads a segment's digest file. An unreadable one counts as missing.
    pub(in crate::journal) fn stored_digest(
        &self,
        segment: &Segment,
        end_offset: u64,
    ) -> Option<SealedDigest> {
        let of = (self.group, segment.name.base_offset, end_offset);
        SealedDigest::read(
            self.io.disk.as_ref(),
            self.io.cluster(),
            &segment.path(),
            of,
        )
        .ok()?
    }

    /// Compares the length and timestamps from a scan or an index with the segment's digest. A segment without one is recorded as
    /// unproved.
    pub(in crate::journal) fn compare_headers_with_digest(
        &self,
        segment: &Segment,
        end_offset: u64,
        walked: &ValidPrefix,
    ) -> Result<(), ReadError> {
        let Some(kept) = self.stored_digest(segment, end_offset) else {
            self.unverified_segments.add(segment.name.base_offset);
            return Ok(());
        };
        let first = walked.first_timestamp_us.unwrap_or(0);
        let last = walked.last.map_or(0, |spot| spot.timestamp_us);
        let sealed = (kept.bytes, kept.first_stamp_us, kept.last_stamp_us);
        // The check of an only replica drops a digest that is wrong.
        let is_intact = || self.recheck_segment(kept.base_offset) == Some(Vec::new());
        if (walked.end_byte, first, last) == sealed || self.owner.is_only_replica() && is_intact() {
            return Ok(());
        }
        let what = format!(
            "old or foreign content: {} bytes with timestamps {first} to {last}, the digest has {} with {} to {}",
            walked.end_byte, kept.bytes, kept.first_stamp_us, kept.last_stamp_us
        );
        Err(ReadError::Corrupt(foreign_segment_range(
            segment, end_offset, what,
        )))
    }

    /// The digests of up to `max` undamaged sealed segments that begin at or after `from_offset`. Blocks: reads a small file
    /// for each.
    pub fn kept_digests(&self, from_offset: u64, max: usize) -> KeptDigests {
        let segments = self.segments().into_iter();
        let is_whole = |base: u64| self.damage.of_segment(base).is_empty();
        let sealed = segments.filter(|s| s.sealed && s.base_offset >= from_offset);
        let mut kept = KeptDigests::default();
        for segment in sealed.filter(|s| is_whole(s.base_offset)).take(max) {
            let base_offset = segment.base_offset;
            match self.known_digest(base_offset) {
                Some(digest) => kept.proved.push(digest),
                None => kept
                    .unproved
                    .push(self.computed_digest(base_offset).unwrap_or(SegmentDigest {
                        base_offset,
                        end_offset: segment.end_offset,
                        xxh3: 0,
                    })),
            }
        }
        kept
    }

    /// Marks a sealed segment as foreign and deletes its digest. For a segment whose batches are valid, but differ from those
    /// that the other replicas agree on. Blocks.
    pub fn mark_foreign(&self, base_offset: u64) -> Result<(), CheckError> {
        let sealed = self.sealed_segment(base_offset)?;
        let what = "differs from a majority of the replicas: an old or foreign copy";
        let range = foreign_segment_range(&sealed.segment, sealed.end_offset, what.to_owned());
        Sidecar::Digest.remove(self.io.disk.as_ref(), &sealed.segment.path())?;
        self.record_check_result(&sealed, None, None, vec![range])
    }

    /// Marks a sealed segment as foreign, because a repair that reused its valid batches did not match the digest. Blocks.
    pub(in crate::journal) fn mark_digest_mismatch(
        &self,
        found: &SealedDigest,
        kept: &SealedDigest,
    ) -> Result<(), CheckError> {
        let sealed = self.sealed_segment(found.base_offset)?;
        let range = foreign_segment_range(
            &sealed.segment,
            sealed.end_offset,
            describe_digest_mismatch(found, kept),
        );
        self.record_check_result(&sealed, None, None, vec![range])
    }

    /// Checks a whole segment after a failed read. Returns the damage that is now marked; `None` if the check did not finish. Blocks.
    pub(in crate::journal) fn recheck_segment(&self, base_offset: u64) -> Option<Vec<BadRange>> {
        Some(self.check_segment(base_offset, &mut |_| true).ok()?.damage)
    }

    /// Writes the digest of a segment that was just sealed. Reads the segment unless the writer has `computed` it, at the
    /// segment's current change count.
    pub(super) fn write_first_digest(
        &self,
        segment: &Arc<Segment>,
        computed: Option<(SealedDigest, u32)>,
    ) -> Result<(), CheckError> {
        let base_offset = segment.name.base_offset;
        let sealed = self.sealed_segment(base_offset)?;
        let from = CheckSource::PageCache;
        let is_plain = |(digest, changes): &(SealedDigest, u32)| {
            Arc::ptr_eq(segment, &sealed.segment)
                && (digest.end_offset, *changes) == (sealed.end_offset, sealed.change_count)
                && self.damage.of_segment(base_offset).is_empty()
                && self
                    .stored_digest(&sealed.segment, digest.end_offset)
                    .is_none()
        };
        match computed.filter(is_plain) {
            Some((digest, _)) => {
                self.record_check_result(&sealed, Some((digest, from)), None, vec![])
            }
            None => self
                .check_sealed_segment(from, &sealed, &mut |_| true)
                .map(drop),
        }
    }

    /// Deletes the sidecars and in-memory damage marks of a segment that is being removed.
    pub(in crate::journal) fn remove_sidecars(&self, segment: &Segment) -> io::Result<()> {
        let mut version = segment.sidecar_lock.lock();
        *version += 1;
        self.unverified_segments.forget(segment.name.base_offset);
        self.damage.set(segment.name.base_offset, Vec::new());
        Sidecar::remove_all(self.io.disk.as_ref(), &segment.path())
    }

    /// Prepares a truncated segment for new writes: deletes its digest, and saves its remaining damage marks.
    pub(in crate::journal) fn invalidate_sidecars(&self, segment: &Segment) -> io::Result<()> {
        let mut version = segment.sidecar_lock.lock();
        *version += 1;
        self.unverified_segments.forget(segment.name.base_offset);
        *self.running_hash.lock() = None;
        for sidecar in [Sidecar::AbortedIndex, Sidecar::Digest] {
            sidecar.remove(self.io.disk.as_ref(), &segment.path)?;
        }
        self.save_damaged_ranges(&segment.path(), segment.name.base_offset);
        self.io.disk.sync_dir(&self.dir)
    }

    /// False once the segment is removed from the log, or the replica is closing.
    pub(crate) fn has_segment(&self, base_offset: u64) -> bool {
        let inner = self.inner.lock();
        let segment = inner.metadata.segment_by_offset(base_offset);
        self.owner.check_wanted().is_ok()
            && segment.is_some_and(|segment| segment.name.base_offset == base_offset)
    }

    fn sealed_segment(&self, base_offset: u64) -> Result<SealedSegment, CheckError> {
        let there = self.inner.lock().metadata.segment_by_offset(base_offset);
        let segment = there
            .filter(|segment| segment.name.base_offset == base_offset)
            .ok_or(CheckError::NoSegment(base_offset))?;
        let end_offset = self.sealed_end_offset(&segment);
        if !segment.with(|body| body.sealed) {
            return Err(CheckError::NotSealed(base_offset));
        }
        let version = *segment.sidecar_lock.lock();
        Ok(SealedSegment {
            segment,
            end_offset,
            change_count: version,
            may_have_other_copy: !self.owner.is_only_replica(),
        })
    }

    fn check_sealed_segment(
        &self,
        from: CheckSource,
        sealed: &SealedSegment,
        pace: Pace<'_>,
    ) -> Result<Checked, CheckError> {
        let result = self.scan_and_compare(from, sealed, pace);
        match &result {
            Ok(_) => self.note_check(&sealed.segment.path(), None),
            Err(CheckError::Io(error)) => self.note_check(&sealed.segment.path(), Some(error)),
            Err(_) => {}
        }
        result
    }

    fn scan_and_compare(
        &self,
        from: CheckSource,
        sealed: &SealedSegment,
        pace: Pace<'_>,
    ) -> Result<Checked, CheckError> {
        let SealedSegment {
            segment,
            end_offset,
            ..
        } = sealed;
        let end_offset = *end_offset;
        let mut index = SegmentIndex::new(segment.name);
        let surveyed =
            match self.scan_sealed_segment(from, segment, end_offset, pace, Some(&mut index)) {
                Ok(surveyed) => surveyed,
                Err(CheckError::Io(error)) if is_media_error(&error) => {
                    return self.mark_segment_lost(sealed, &error);
                }
                Err(error) => return Err(error),
            };
        let base_offset = segment.name.base_offset;
        let disk = self.io.disk.as_ref();
        let mut known = SealedDigest::read(
            disk,
            self.io.cluster(),
            &segment.path(),
            (self.group, base_offset, end_offset),
        )?;
        let found = sealed_digest(self.group, base_offset, end_offset, &surveyed);
        let mut contradiction = match (found, known) {
            (Some(found), Some(known)) if found != known => {
                Some(describe_digest_mismatch(&found, &known))
            }
            (None, Some(known)) if timestamps_differ_from_digest(&surveyed, &known) => Some(
                "old or foreign content, and damaged: its timestamps differ from the digest"
                    .to_owned(),
            ),
            _ => None,
        };
        let marks = self.damage.of_segment(base_offset);
        let was_foreign = marks.iter().any(|range| range.kind == DamageKind::Foreign);
        if (contradiction.is_some() || was_foreign && known.is_none())
            && !sealed.may_have_other_copy
            && let Some(found) = &found
            && fits_in_time(disk, &self.dir, segment.name, found, known.as_ref())?
        {
            self.drop_digest(sealed)?;
            (known, contradiction) = (None, None);
        }
        let damage: Vec<BadRange> = match contradiction {
            Some(what) => vec![foreign_segment_range(segment, end_offset, what)],
            None => surveyed.damaged_ranges().cloned().collect(),
        };
        self.record_check_result(
            sealed,
            found.map(|found| (found, from)),
            known,
            damage.clone(),
        )?;
        let intact = found.filter(|_| damage.is_empty());
        if intact.is_some() && self.damage.of_segment(base_offset).is_empty() {
            index.end_block();
            self.indexer().replace(segment, sealed.change_count, &index);
        }
        Ok(Checked {
            base_offset,
            end_offset,
            bytes: surveyed.file_len,
            digest: intact.map(|digest| digest.as_segment_digest()),
            damage,
        })
    }

    /// Drops a digest that contradicts its segment, and the mark that it has caused.
    fn drop_digest(&self, sealed: &SealedSegment) -> Result<(), CheckError> {
        let (segment, path) = (&sealed.segment, sealed.segment.path());
        let version = segment.sidecar_lock.lock();
        if *version != sealed.change_count {
            return Err(CheckError::NoSegment(segment.name.base_offset));
        }
        tracing::error!(
            group = self.group, path = %path.display(),
            "a digest contradicts its segment, and no other replica confirms it: it is rebuilt"
        );
        self.unverified_segments.add(segment.name.base_offset);
        Sidecar::Digest.remove(self.io.disk.as_ref(), &path)?;
        self.set_damaged_ranges(segment, Vec::new());
        Ok(())
    }

    fn scan_sealed_segment(
        &self,
        from: CheckSource,
        segment: &Segment,
        end_offset: u64,
        pace: Pace<'_>,
        mut index: Option<&mut SegmentIndex>,
    ) -> Result<SegmentScan, CheckError> {
        let file = self.io.disk.open(&segment.path(), OpenMode::Read)?;
        if from == CheckSource::Device {
            file.drop_cached()?;
        }
        let order = ScanTarget {
            path: &segment.path(),
            group: self.group,
            offsets: segment.name.base_offset..end_offset,
            sealed: true,
        };
        let pace = |bytes| pace(bytes).then_some(()).ok_or(CheckError::Stopped);
        scan_segment_throttled(file.as_ref(), &order, pace, |_, batch| {
            if let Some(index) = &mut index {
                let next = self.inner.lock().next_batch_index(index.last.next_index);
                index.push(next, batch);
            }
        })
    }

    /// Marks a missing or unreadable segment as damaged, unless it was trimmed or replaced meanwhile.
    fn mark_segment_lost(
        &self,
        sealed: &SealedSegment,
        error: &io::Error,
    ) -> Result<Checked, CheckError> {
        let range = lost_segment_range(&sealed.segment, sealed.end_offset, error);
        self.record_check_result(sealed, None, None, vec![range.clone()])?;
        Ok(Checked {
            base_offset: sealed.segment.name.base_offset,
            end_offset: sealed.end_offset,
            bytes: 0,
            digest: None,
            damage: vec![range],
        })
    }

    /// Records a check's result, unless the segment changed meanwhile: marks the damage, or clears the marks and keeps the
    /// digest. Only a segment sealed in this run gets its digest file at once; see [`crate::journal::integrity::unverified`].
    fn record_check_result(
        &self,
        sealed: &SealedSegment,
        found: Option<(SealedDigest, CheckSource)>,
        known: Option<SealedDigest>,
        damage: Vec<BadRange>,
    ) -> Result<(), CheckError> {
        let segment = &sealed.segment;
        let base_offset = segment.name.base_offset;
        // After a close the file may be gone, or another replica's.
        let admitted = self.owner.admit(Work::Step);
        let _admission = admitted.map_err(|_| CheckError::Stopped)?;
        // Any change to the segment file takes this lock, so the sidecars written here still match it.
        let version = segment.sidecar_lock.lock();
        let there = {
            let inner = self.inner.lock();
            inner
                .metadata
                .segments
                .iter()
                .any(|s| Arc::ptr_eq(s, segment))
        };
        let same = there && self.sealed_end_offset(segment) == sealed.end_offset;
        if !same || *version != sealed.change_count {
            return Err(CheckError::NoSegment(base_offset));
        }
        if !damage.is_empty() {
            for range in &damage {
                tracing::error!(
                    group = self.group, path = %range.path.display(), from_offset = range.from_offset,
                    to_offset = range.to_offset, found = range.found, "a check found damage"
                );
            }
            self.set_damaged_ranges(segment, damage);
            return Ok(());
        }
        let marked = self.damage.of_segment(base_offset);
        let was_foreign = marked.iter().any(|range| range.kind == DamageKind::Foreign);
        if was_foreign && known.is_none() {
            // Without a digest, a local check can't clear a foreign mark.
            return Ok(());
        }
        if let Some((found, from)) = found {
            // The length is still unknown if the file was unreadable at start-up.
            if segment.with(|body| std::mem::replace(&mut body.len, found.bytes)) != found.bytes {
                self.inner.lock().metadata.closed_bytes = None;
            }
            let sealed_now = from == CheckSource::PageCache && !self.is_unverified(segment);
            match known {
                // An error may have hidden the digest, or come after it was written.
                Some(_) => self.unverified_segments.forget(base_offset),
                None if sealed_now => {
                    found.write(self.io.disk.as_ref(), self.io.cluster(), &segment.path())?
                }
                None => self
                    .unverified_segments
                    .record_computed_digest(found, *version),
            }
        }
        self.set_damaged_ranges(segment, Vec::new());
        Ok(())
    }
}

/// The digest from a survey; `None` if the segment is empty or has any damage.
pub(in crate::journal) fn sealed_digest(
    group: u64,
    base_offset: u64,
    end_offset: u64,
    surveyed: &SegmentScan,
) -> Option<SealedDigest> {
    let mut pieces = surveyed.valid_ranges();
    let whole = pieces.next()?;
    let all_good = pieces.next().is_none() && surveyed.damaged_ranges().next().is_none();
    all_good.then_some(SealedDigest {
        group,
        base_offset,
        bytes: whole.to_byte,
        end_offset,
        first_stamp_us: whole.first_stamp_us,
        last_stamp_us: whole.last_stamp_us,
        xxh3: surveyed.xxh3,
        cluster: 0,
    })
}

/// Whether a damaged segment's first or last batch is valid, but has another timestamp than the digest records.
fn timestamps_differ_from_digest(surveyed: &SegmentScan, sealed: &SealedDigest) -> bool {
    let first = surveyed.valid_ranges().next();
    let first = first.filter(|run| run.from_offset == sealed.base_offset);
    let last = surveyed.valid_ranges().last();
    let last = last.filter(|run| run.to_offset == sealed.end_offset);
    first.is_some_and(|run| run.first_stamp_us != sealed.first_stamp_us)
        || last.is_some_and(|run| run.last_stamp_us != sealed.last_stamp_us)
}

pub(crate) fn describe_digest_mismatch(found: &SealedDigest, kept: &SealedDigest) -> String {
    format!(
        "old or foreign content: {} bytes with hash {:016x}, the digest has {} with {:016x}",
        found.bytes, found.xxh3, kept.bytes, kept.xxh3
    )
}

/// A range that marks the whole segment as foreign.
fn foreign_segment_range(segment: &Segment, end_offset: u64, found: String) -> BadRange {
    BadRange::from_segment_start(
        segment.path(),
        segment.name.base_offset..end_offset,
        DamageKind::Foreign,
        found,
    )
}
