//! Completes a repair: verifies the new file, quarantines the corrupt bytes, and renames the new file into place.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::{Mend, OutputSegment, RangeEnd, Written};
use crate::disk::ignore_media_error;
use crate::journal::index::Indexer;
use crate::journal::integrity::check::sealed_digest;
use crate::journal::integrity::damage::{DamageKind, Sidecar};
use crate::journal::integrity::digest::SealedDigest;
use crate::journal::quarantine::{Quarantine, QuarantineReason};
use crate::journal::scan::reader::end_of_data;
use crate::journal::scan::survey::{ScanTarget, scan_segment};
use crate::journal::segment::{FirstStamp, Segment};
use crate::journal::{Journal, SegmentDigest};

/// The result of a repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mended {
    /// Digests of the new segment files.
    pub segments: Vec<SegmentDigest>,
    /// Batches that came from peers.
    pub fetched_batches: u64,
    /// Total size of those batches.
    pub fetched_bytes: u64,
}

/// Why a segment was not repaired. The old file is unchanged, unless the error came after the new file was renamed into place.
#[derive(Debug, thiserror::Error)]
pub enum MendError {
    /// No segment, existing or marked as missing, begins at this offset.
    #[error("no segment begins at offset {0}")]
    NoSegment(u64),
    /// The segment is the active one, which can be repaired only while the journal is closed.
    #[error("the segment at offset {0} is the active one")]
    Active(u64),
    /// Batches from this offset on have not been fetched yet.
    #[error("offsets from {0} on are still missing")]
    NotWhole(u64),
    /// The segment was truncated or trimmed during the repair.
    #[error("the segment at offset {0} changed during the repair")]
    Changed(u64),
    /// The rebuilt segment's Raft indexes do not lead up to the next segment's.
    #[error(
        "the repaired segment ends before entry {found:?}, the next one begins with {expected}"
    )]
    Junction {
        /// Index of the next segment's first batch.
        expected: u64,
        /// The index after the rebuilt segment, if known.
        found: Option<u64>,
    },
    /// The new file failed verification when it was read back.
    #[error("{}: does not read back as it was written", .0.display())]
    Recheck(PathBuf),
    /// The rebuilt segment does not match its digest. If it reused batches of the old file, that file is now marked as foreign,
    /// and the next repair fetches the whole segment.
    #[error(
        "the segment at offset {} would have the hash {:016x}, its digest has {sealed:016x}",
        .found.base_offset, .found.xxh3
    )]
    Unlike {
        /// The rebuilt segment's digest.
        found: SegmentDigest,
        /// XXH3-64 from the digest file.
        sealed: u64,
    },
    /// An I/O error.
    #[error("repairing a segment")]
    Io(#[from] io::Error),
}

/// A new segment file that was synced, read back and verified.
pub(super) struct VerifiedFile {
    pub path: PathBuf,
    digest: SealedDigest,
    pub output: OutputSegment,
    /// Whether the segment has a digest file, and matches it.
    matches_digest: bool,
}

impl Mend {
    /// Verifies the new file, quarantines the corrupt bytes, and renames the new file over the old one. Blocks.
    pub fn finish(self) -> Result<Mended, MendError> {
        if let Some(wanted) = self.wanted() {
            return Err(MendError::NotWhole(wanted.offset));
        }
        self.validator.check_meets_next_segment()?;
        self.verify_and_install()
    }

    pub(super) fn verify_and_install(mut self) -> Result<Mended, MendError> {
        let kept_from = self.old_tail_of_active();
        let mut proved = self.verify_outputs()?;
        self.compare_with_digests(&mut proved)?;
        self.outdate_producers()?;
        match self.journal.clone() {
            None => {
                let mended = proved.first().zip(kept_from);
                if let Some((mended, from)) = mended {
                    self.copy_old_tail(&mended.output, from)?;
                }
                self.quarantine_replaced_bytes(mended.map(|(_, from)| from))?;
                self.rename_into_place(&proved)?;
            }
            Some(journal) => self.swap_into_open_journal(&journal, &proved)?,
        }
        self.temp_files.clear();
        for one in &proved {
            tracing::warn!(
                group = self.validator.group, path = %one.path.display(), bytes = one.output.len,
                fetched = self.fetched_batches, "segment repaired"
            );
        }
        Ok(Mended {
            segments: proved
                .iter()
                .map(|one| one.digest.as_segment_digest())
                .collect(),
            fetched_batches: self.fetched_batches,
            fetched_bytes: self.fetched_bytes,
        })
    }

    fn base_name(&self, proved: &[VerifiedFile]) -> String {
        let first = proved.first().map(|one| one.output.name);
        let name = self.plan.name.or(first);
        name.map_or_else(String::new, |name| name.file_name())
    }

    /// Syncs the new files, then verifies them by reading past the page cache.
    pub(super) fn verify_outputs(&mut self) -> Result<Vec<VerifiedFile>, MendError> {
        let outputs = std::mem::take(&mut self.outputs);
        let mut proved = Vec::with_capacity(outputs.len());
        let bases: Vec<u64> = outputs.iter().map(|out| out.name.base_offset).collect();
        for (n, output) in outputs.into_iter().enumerate() {
            let end_offset = bases
                .get(n + 1)
                .copied()
                .unwrap_or(self.validator.next_offset);
            let path = self.plan.dir.join(output.name.file_name());
            output.file.sync_all()?;
            output.file.drop_cached()?;
            let (group, base_offset) = (self.validator.group, output.name.base_offset);
            let order = ScanTarget {
                path: &path,
                group,
                offsets: base_offset..end_offset,
                sealed: true,
            };
            let surveyed = scan_segment(output.file.as_ref(), &order)?;
            let digest = sealed_digest(group, base_offset, end_offset, &surveyed)
                .filter(|digest| digest.bytes == output.len)
                .ok_or_else(|| MendError::Recheck(path.clone()))?;
            proved.push(VerifiedFile {
                path,
                digest,
                output,
                matches_digest: false,
            });
        }
        Ok(proved)
    }

    /// Compares the new files with their digests. Valid batches, from the old file or from a peer, may still be those of an
    /// older copy or another log.
    fn compare_with_digests(&self, proved: &mut [VerifiedFile]) -> Result<(), MendError> {
        for one in proved {
            let found = one.digest;
            let of = (found.group, found.base_offset, found.end_offset);
            let Some(sealed) =
                SealedDigest::read(self.plan.disk.as_ref(), self.plan.cluster, &one.path, of)?
            else {
                continue;
            };
            one.matches_digest = sealed == found;
            // A closed journal can't mark damage. `rename_into_place` deletes the digest instead, so that the segment is compared with
            // the other replicas once the journal is open.
            let Some(journal) = self
                .journal
                .as_ref()
                .filter(|_| !one.matches_digest && !self.has_stand_in)
            else {
                continue;
            };
            if self.plan.reuses_old_batches
                && let Err(error) = journal.mark_digest_mismatch(&found, &sealed)
            {
                tracing::warn!(group = found.group, base = found.base_offset, %error, "damage could not be marked");
            }
            return Err(MendError::Unlike {
                found: found.as_segment_digest(),
                sealed: sealed.xxh3,
            });
        }
        Ok(())
    }

    /// Quarantines the bytes of the old file that the new one replaces. Those from byte `kept_from` on are kept.
    pub(super) fn quarantine_replaced_bytes(&self, kept_from: Option<u64>) -> io::Result<()> {
        let (Some(name), Some(source)) = (self.plan.name, &self.old_file) else {
            return Ok(());
        };
        let disk = self.plan.disk.as_ref();
        let path = self.plan.dir.join(name.file_name());
        let quarantine = Quarantine::of(disk, &self.plan.dir, self.validator.group)?;
        let file_len = source.len()?;
        // Where the discarded tail of an active segment begins: after the last batch that was copied.
        let tail = match (kept_from, self.validator.range_end) {
            (Some(kept_from), _) => kept_from,
            (None, RangeEnd::NextSegment { .. }) => file_len,
            (None, RangeEnd::EndOfLog | RangeEnd::TruncationPoint) => self.old_file_position,
        };
        for range in &self.damaged_ranges {
            let reason = match range.kind {
                _ if self.has_stand_in => QuarantineReason::AbandonedByOperator,
                DamageKind::Foreign => QuarantineReason::Foreign,
                _ => QuarantineReason::Damaged,
            };
            let to = range.to_byte.unwrap_or(file_len).min(tail);
            if range.from_byte < to {
                quarantine.copy_range(reason, &path, source.as_ref(), range.from_byte..to)?;
            }
        }
        if kept_from.is_some() {
            return Ok(());
        }
        let reason = match self.validator.range_end {
            RangeEnd::TruncationPoint => QuarantineReason::InterruptedTruncation,
            _ if self.last_written == Written::StandIn => QuarantineReason::AbandonedByOperator,
            _ => QuarantineReason::TornTail,
        };
        if let Some(end) = ignore_media_error(end_of_data(source.as_ref(), tail))?.flatten() {
            quarantine.copy_range(reason, &path, source.as_ref(), tail..end)?;
        }
        Ok(())
    }

    /// Renames the new files into place. Segments missing at the start of the log are renamed newest first, so that a crash
    /// never leaves a gap between segments.
    fn rename_into_place(&self, proved: &[VerifiedFile]) -> io::Result<()> {
        let disk = self.plan.disk.as_ref();
        let at_begin = self.plan.may_start_before_range || self.plan.name.is_none();
        let backwards =
            at_begin && matches!(self.validator.range_end, RangeEnd::NextSegment { .. });
        let mut order: Vec<&VerifiedFile> = proved.iter().collect();
        if backwards {
            order.reverse();
        }
        for one in order {
            if self.has_stand_in && !one.matches_digest {
                // After a crash, the old digest would make the new file look foreign.
                Sidecar::Digest.remove(disk, &one.path)?;
                disk.sync_dir(&self.plan.dir)?;
            }
            let filled = Sidecar::RepairOutput.path(&one.path);
            match disk.rename(&filled, &one.path) {
                // A directory has the segment's name.
                Err(error) if error.kind() == io::ErrorKind::IsADirectory => {
                    let quarantine = Quarantine::of(disk, &self.plan.dir, self.validator.group)?;
                    quarantine.move_file(QuarantineReason::Foreign, &one.path)?;
                    disk.rename(&filled, &one.path)?;
                }
                renamed => renamed?,
            }
            disk.sync_dir(&self.plan.dir)?;
        }
        for (n, one) in proved.iter().enumerate() {
            let last = n + 1 == proved.len();
            let written_on =
                last && !matches!(self.validator.range_end, RangeEnd::NextSegment { .. });
            if written_on || !one.matches_digest {
                Sidecar::remove_derived(disk, &one.path)?;
            }
            // No other replica can confirm stand-ins before it has fetched them, and a segment without a digest is not served.
            if self.has_stand_in && !written_on {
                one.digest.write(disk, self.plan.cluster, &one.path)?;
            }
            // After a partial repair the damage mark stays: it records that the missing offsets had been synced.
            if self.wanted().is_none() {
                Sidecar::DamagedRanges.remove(disk, &one.path)?;
            }
        }
        disk.sync_dir(&self.plan.dir)
    }

    /// As [`Mend::rename_into_place`], for an open journal. Switches the journal to the new files. Reads in flight finish on the old file.
    fn swap_into_open_journal(
        &self,
        journal: &Arc<Journal>,
        proved: &[VerifiedFile],
    ) -> Result<(), MendError> {
        self.with_segments_locked(journal, |known| self.swap_locked(journal, proved, known))
    }

    /// Runs `replace` on the segments under repair, unless they have changed. Nothing else changes their files meanwhile.
    pub(super) fn with_segments_locked(
        &self,
        journal: &Journal,
        replace: impl FnOnce(&[Arc<Segment>]) -> Result<(), MendError>,
    ) -> Result<(), MendError> {
        let base = self.validator.start_offset;
        let known: Vec<Arc<Segment>> = {
            let inner = journal.inner.lock();
            let inside =
                |s: &&Arc<Segment>| (base..self.validator.end_offset).contains(&s.name.base_offset);
            inner
                .metadata
                .segments
                .iter()
                .filter(inside)
                .cloned()
                .collect()
        };
        let _held: Vec<_> = known
            .iter()
            .map(|segment| {
                let mut version = segment.sidecar_lock.lock();
                *version += 1;
                version
            })
            .collect();
        if !journal.segments_unchanged(base, self.validator.end_offset, &known) {
            return Err(MendError::Changed(base));
        }
        replace(&known)
    }

    fn swap_locked(
        &self,
        journal: &Journal,
        proved: &[VerifiedFile],
        known: &[Arc<Segment>],
    ) -> Result<(), MendError> {
        let base = self.validator.start_offset;
        self.quarantine_replaced_bytes(None)?;
        self.rename_into_place(proved)?;
        let there = |one: &VerifiedFile| {
            let known = known.iter().find(|s| s.name == one.output.name);
            let segment = match known {
                Some(segment) => Arc::clone(segment),
                None => Arc::new(Segment::new(&self.plan.dir, one.output.name)),
            };
            segment.with(|body| {
                body.file = None;
                Indexer::forget(body);
                (body.len, body.sealed) = (one.output.len, true);
                body.first_stamp = Some(FirstStamp::Proven(one.digest.first_stamp_us));
            });
            segment
        };
        journal.insert_repaired_segments(proved.iter().map(there).collect());
        for one in proved.iter().filter(|one| !one.matches_digest) {
            // Discard the hash of the old file: the new one has to be checked again.
            journal.unverified_segments.forget(one.digest.base_offset);
            if !self.has_stand_in {
                journal.unverified_segments.add(one.digest.base_offset);
            }
        }
        journal.damage.set(base, Vec::new());
        // A reader of the old file may have written the mark again.
        journal.save_damaged_ranges(&self.plan.dir.join(self.base_name(proved)), base);
        Ok(())
    }
}

impl Drop for Mend {
    /// Deletes the files of an unfinished repair. After a crash, the next start deletes them.
    fn drop(&mut self) {
        for path in &self.temp_files {
            drop(self.plan.disk.remove_file(path));
        }
    }
}

impl Journal {
    /// Whether the offsets `base..end` still consist of exactly the `known` segments, all sealed and followed by another
    /// segment.
    fn segments_unchanged(&self, base: u64, end: u64, known: &[Arc<Segment>]) -> bool {
        let inner = self.inner.lock();
        let now: Vec<_> = inner
            .metadata
            .segments
            .iter()
            .filter(|s| (base..end).contains(&s.name.base_offset))
            .collect();
        let same =
            now.len() == known.len() && now.iter().zip(known).all(|(a, b)| Arc::ptr_eq(a, b));
        let sealed = known.iter().all(|segment| segment.with(|body| body.sealed));
        let next = inner
            .metadata
            .segments
            .iter()
            .find(|s| s.name.base_offset >= end);
        let trimmed = known.is_empty() && end <= inner.metadata.start_offset();
        same && sealed && !trimmed && next.is_some()
    }

    /// Adds repaired segments to the log's list. Increments `truncation_count`, so that a failed read of an old file is retried.
    pub(super) fn insert_repaired_segments(&self, mended: Vec<Arc<Segment>>) {
        let mut inner = self.inner.lock();
        let segments = &mut inner.metadata.segments;
        for segment in mended {
            let at = segments.partition_point(|s| s.name.base_offset < segment.name.base_offset);
            match segments.get(at) {
                Some(there) if there.name == segment.name => {}
                _ => segments.insert(at, segment),
            }
        }
        inner.metadata.truncation_count += 1;
    }
}
