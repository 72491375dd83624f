//! Detects foreign files among the segments, such as renamed or copied ones (row am of the recovery table in [`super`]).
//!
//! A start does not read sealed segments, so it searches only if names and digests suggest such a file, or if the log does not
//! open.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::io;

use imprint_proto::batch::{BatchHeader, HEADER_LEN};

use super::Recovery;
use crate::disk::{OpenMode, ignore_media_error};
use crate::journal::index::SegmentIndex;
use crate::journal::integrity::damage::Sidecar;
use crate::journal::position_resolver::batch_index_at;
use crate::journal::quarantine::{Quarantine, QuarantineReason};
use crate::journal::scan::reader::SegmentReader;
use crate::journal::scan::valid_prefix::{ScanDepth, is_foreign, walk_log};
use crate::journal::segment::SegmentName;
use crate::statelog::{CleanStop, GroupState};

/// Whether the names are in a valid order: offsets and indexes rise, and terms never fall.
pub(crate) fn names_in_order(names: &[SegmentName]) -> bool {
    names.windows(2).all(|pair| {
        let [before, after] = [pair[0], pair[1]];
        before.base_offset < after.base_offset
            && before.first_index < after.first_index
            && before.term <= after.term
    })
}

/// The first segment whose term is higher than that of the purged position and of the control entries before it (recovery row
/// ab).
pub(super) fn first_with_unknown_term(
    names: &[SegmentName],
    kept: &GroupState,
) -> Option<SegmentName> {
    let mut begun = kept.purged.map_or(0, |purged| purged.term);
    for name in names {
        let before = kept.controls.range(..name.first_index).next_back();
        begun = begun.max(before.map_or(0, |(_, control)| control.term));
        if name.term > begun {
            return Some(*name);
        }
        begun = begun.max(name.term);
    }
    None
}

/// The last segment, if it begins after the active segment of the last clean shutdown. Such a file was deleted by a
/// truncation and then restored by hand.
fn segment_after_clean_shutdown(
    names: &[SegmentName],
    clean: Option<CleanStop>,
) -> Option<SegmentName> {
    let last = names.last()?;
    clean
        .filter(|stop| stop.segment < last.base_offset)
        .map(|_| *last)
}

/// The segment names that contradict the other names, the digests or the state log. Terms are checked only if `kept` is given.
pub(crate) fn misnamed_segments(
    files: &Recovery<'_>,
    names: &[SegmentName],
    digests: &BTreeSet<SegmentName>,
    kept: Option<&GroupState>,
    clean: Option<CleanStop>,
) -> io::Result<Vec<SegmentName>> {
    let (mut left, mut odd) = (names.to_vec(), Vec::new());
    loop {
        let unbegun = kept.and_then(|kept| {
            first_with_unknown_term(&left, kept).filter(|n| removal_is_detectable(*n, &left, kept))
        });
        let mut one = files.find_overlapping_segment(&left, digests)?;
        one = one.or_else(|| segment_after_clean_shutdown(&left, clean));
        one = one
            .or(unbegun)
            .or_else(|| pick_out_of_order(&left, digests, kept));
        if let (None, Some(kept)) = (one, kept) {
            one = files.find_noncontiguous_segment(&left, kept)?;
        }
        let Some(one) = one else {
            return Ok(odd);
        };
        left.retain(|name| *name != one);
        odd.push(one);
    }
}

/// Whether recovery would still notice missing data if this segment were removed: a later segment exists, or its base offset is
/// below the recovery point.
fn removal_is_detectable(name: SegmentName, names: &[SegmentName], kept: &GroupState) -> bool {
    let others = names.iter().filter(|other| **other != name);
    let mut behind = others.filter(|other| other.base_offset >= name.base_offset);
    behind.next().is_some() || name.base_offset < kept.recovery_point()
}

/// Picks the wrong one of the first two names that are out of order: the one whose removal leaves fewer such pairs. A tie goes
/// against the name without a digest, then against one whose term differs from the preceding control entry's.
///
/// `None` if they still tie. Also `None` if the second is the last segment and has the higher base offset: removing the last
/// segment could hide a loss of data.
fn pick_out_of_order(
    names: &[SegmentName],
    digests: &BTreeSet<SegmentName>,
    kept: Option<&GroupState>,
) -> Option<SegmentName> {
    let pair = names.windows(2).find(|pair| !names_in_order(pair))?;
    let [before, after] = [pair[0], pair[1]];
    let breaks_without = |odd: SegmentName| {
        let others: Vec<_> = names.iter().copied().filter(|name| *name != odd).collect();
        others
            .windows(2)
            .filter(|pair| !names_in_order(pair))
            .count()
    };
    let is_needed = Some(&after) == names.last() && before.base_offset < after.base_offset;
    let is_in_term = |name: SegmentName| {
        let controls = kept.map(|kept| &kept.controls);
        let begun = controls.and_then(|controls| controls.range(..name.first_index).next_back());
        begun.is_some_and(|(_, control)| control.term == name.term)
    };
    let is_known = |name: SegmentName| (digests.contains(&name), is_in_term(name));
    match breaks_without(before).cmp(&breaks_without(after)) {
        _ if is_needed => None,
        Ordering::Less => Some(before),
        Ordering::Greater => Some(after),
        Ordering::Equal => match is_known(before).cmp(&is_known(after)) {
            Ordering::Less => Some(before),
            Ordering::Greater => Some(after),
            Ordering::Equal => None,
        },
    }
}

/// Which log a file with a segment's name belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileOrigin {
    /// Nothing shows that the file is misplaced.
    ThisSegment,
    /// The file is a segment of this log, but its first offset is not the one in its name.
    OtherSegment,
    /// The file is another log's, or no regular file. The digest under that name is kept, to show that the real segment is
    /// missing.
    NotThisLog,
}

impl Recovery<'_> {
    /// The sorted names of all segment files, unvalidated, and the segment names that have a digest file.
    fn list_segments_and_digests(&self) -> io::Result<(Vec<SegmentName>, BTreeSet<SegmentName>)> {
        let names = self.disk.list(self.dir)?;
        let mut segments: Vec<_> = names.iter().filter_map(|n| SegmentName::parse(n)).collect();
        segments.sort_unstable();
        let companions = names.iter().filter_map(|name| Sidecar::parse(name));
        let digests = companions.filter(|(_, kind)| matches!(kind, Sidecar::Digest));
        Ok((segments, digests.map(|(segment, _)| segment).collect()))
    }

    /// A cheap test for foreign files. True if a digest has no segment, a segment without a digest begins inside one that has a
    /// digest, or the last segment is not a regular file or begins after the end that a clean shutdown recorded.
    pub(super) fn suspects_foreign_files(&self) -> io::Result<bool> {
        let (segments, digests) = self.list_segments_and_digests()?;
        let has_lost = |digest| segments.binary_search(digest).is_err();
        let is_no_file = |name: &SegmentName| self.is_not_regular_file(*name);
        if digests.iter().any(has_lost)
            || segments.last().is_some_and(is_no_file)
            || segment_after_clean_shutdown(&segments, self.clean_shutdown).is_some()
        {
            return Ok(true);
        }
        Ok(self
            .find_overlapping_segment(&segments, &digests)?
            .is_some())
    }

    /// Quarantines foreign files: anything that is not a regular file, segments whose first batch has another partition or
    /// offset than the name says, a last segment that lacks the last synced batch, and [`misnamed_segments`] segments. Returns whether
    /// there were any.
    pub(super) fn quarantine_foreign_files(&self) -> io::Result<bool> {
        let (segments, digests) = self.list_segments_and_digests()?;
        let mut any = false;
        let mut kept = Vec::new();
        let last = segments.last().copied();
        for name in segments {
            let belongs_to = match self.file_origin(name)? {
                FileOrigin::ThisSegment if Some(name) == last && self.is_foreign(name)? => {
                    FileOrigin::NotThisLog
                }
                belongs_to => belongs_to,
            };
            if belongs_to == FileOrigin::ThisSegment {
                kept.push(name);
                continue;
            }
            if belongs_to == FileOrigin::OtherSegment {
                self.remove_sidecars_of(name)?;
            }
            self.quarantine_segment(name)?;
            any = true;
        }
        let odd = misnamed_segments(
            self,
            &kept,
            &digests,
            Some(self.group_state),
            self.clean_shutdown,
        );
        for odd in odd? {
            self.remove_sidecars_of(odd)?;
            self.quarantine_segment(odd)?;
            any = true;
        }
        Ok(any)
    }

    /// Deletes the sidecars under a wrong name, so that they are not applied to a segment that gets this name later.
    fn remove_sidecars_of(&self, name: SegmentName) -> io::Result<()> {
        let path = self.dir.join(name.file_name());
        Sidecar::remove_all(self.disk, &path)
    }

    fn is_foreign(&self, name: SegmentName) -> io::Result<bool> {
        let file = self
            .disk
            .open(&self.dir.join(name.file_name()), OpenMode::Read);
        let found =
            file.and_then(|file| is_foreign(&*file, self.group, name, self.group_state.marks));
        Ok(ignore_media_error(found)? == Some(true))
    }

    fn is_not_regular_file(&self, name: SegmentName) -> bool {
        let is_file = self.disk.is_file(&self.dir.join(name.file_name()));
        is_file.is_ok_and(|is_file| !is_file)
    }

    fn quarantine_segment(&self, name: SegmentName) -> io::Result<()> {
        let path = self.dir.join(name.file_name());
        tracing::warn!(path = %path.display(), "moving a foreign file with a segment's name to quarantine");
        Quarantine::of(self.disk, self.dir, self.group)
            .and_then(|quarantine| quarantine.move_file(QuarantineReason::Foreign, &path))
            .and_then(|()| self.disk.sync_dir(self.dir))
    }

    /// Compares a file's first batch with its name. If that batch is unreadable or invalid, the file counts as
    /// [`FileOrigin::ThisSegment`].
    pub fn file_origin(&self, name: SegmentName) -> io::Result<FileOrigin> {
        if self.is_not_regular_file(name) {
            return Ok(FileOrigin::NotThisLog);
        }
        Ok(
            ignore_media_error(self.origin_of_first_batch(name))?
                .unwrap_or(FileOrigin::ThisSegment),
        )
    }

    /// The first segment without a digest that begins inside the offsets of the preceding digest. Never the last segment, whose
    /// removal could hide a loss of data.
    fn find_overlapping_segment(
        &self,
        segments: &[SegmentName],
        digests: &BTreeSet<SegmentName>,
    ) -> io::Result<Option<SegmentName>> {
        let but_last = &segments[..segments.len().saturating_sub(1)];
        // Few segments lack a digest, because background checks go through the log in order.
        for name in but_last.iter().filter(|name| !digests.contains(name)) {
            let Some(before) = digests.range(..name).next_back() else {
                continue;
            };
            let digest = self.digest_of(*before)?;
            if digest.is_none_or(|digest| digest.end_offset <= name.base_offset) {
                continue;
            }
            // If the segment before it ends where this one begins, the digest is the wrong one.
            let earlier = &segments[..segments.partition_point(|other| other < name)];
            let end = earlier.last().map(|earlier| self.valid_end(*earlier));
            if end.transpose()?.flatten() != Some(name.base_offset) {
                return Ok(Some(*name));
            }
        }
        Ok(None)
    }

    fn origin_of_first_batch(&self, name: SegmentName) -> io::Result<FileOrigin> {
        let path = self.dir.join(name.file_name());
        let file = self.disk.open(&path, OpenMode::Read)?;
        let mut front = [0; HEADER_LEN];
        let read = file.read_at(&mut front, 0)?;
        // The header settles nearly every case. The whole batch is verified only if the header suggests a foreign file.
        let Ok(header) = BatchHeader::decode_checked(&front[..read]) else {
            return Ok(FileOrigin::ThisSegment);
        };
        let seems = match (header.partition_id == self.group, header.base_offset) {
            (true, offset) if offset == name.base_offset => return Ok(FileOrigin::ThisSegment),
            (true, _) => FileOrigin::OtherSegment,
            (false, _) => FileOrigin::NotThisLog,
        };
        let batch = SegmentReader::new(file.as_ref(), None, None)?.next_batch()?;
        Ok(batch.map_or(FileOrigin::ThisSegment, |_| seems))
    }

    /// Of two names that are out of order, the one that does not begin where the preceding segment ends. Never the last
    /// segment, if its removal could hide a loss of data.
    fn find_noncontiguous_segment(
        &self,
        names: &[SegmentName],
        kept: &GroupState,
    ) -> io::Result<Option<SegmentName>> {
        for three in names.windows(3) {
            let [before, pair @ ..] = three else { continue };
            if names_in_order(pair) {
                continue;
            }
            let next = self.position_after_segment(*before, kept)?;
            let goes_on = |name: &SegmentName| next == Some((name.first_index, name.base_offset));
            let is_shown = pair[0].base_offset == pair[1].base_offset
                || removal_is_detectable(pair[1], names, kept);
            match [goes_on(&pair[0]), goes_on(&pair[1])] {
                [true, false] if is_shown => return Ok(Some(pair[1])),
                [false, true] => return Ok(Some(pair[0])),
                _ => {}
            }
        }
        self.pick_duplicate_first_segment(names, kept)
    }

    /// If the first two names have the same base offset, the one whose batches do not end where the third segment begins.
    fn pick_duplicate_first_segment(
        &self,
        names: &[SegmentName],
        kept: &GroupState,
    ) -> io::Result<Option<SegmentName>> {
        let [one, other, next, ..] = names else {
            return Ok(None);
        };
        if one.base_offset != other.base_offset {
            return Ok(None);
        }
        let next = Some((next.first_index, next.base_offset));
        let goes_on = [
            self.position_after_segment(*one, kept)? == next,
            self.position_after_segment(*other, kept)? == next,
        ];
        Ok(match goes_on {
            [true, false] => Some(*other),
            [false, true] => Some(*one),
            _ => None,
        })
    }

    /// The index and offset that the batch after this segment must have; `None` if the segment is empty or has an invalid
    /// batch.
    fn position_after_segment(
        &self,
        name: SegmentName,
        kept: &GroupState,
    ) -> io::Result<Option<(u64, u64)>> {
        let path = self.dir.join(name.file_name());
        let Some(file) = ignore_media_error(self.disk.open(&path, OpenMode::Read))? else {
            return Ok(None);
        };
        let start = SegmentIndex::new(name);
        let walked = walk_log(file.as_ref(), self.group, start, kept, ScanDepth::Full)?;
        let last = walked.last.filter(|_| walked.invalid_reason.is_none());
        let next =
            last.map(|last| batch_index_at(&kept.controls, last.index + 1, walked.next_offset));
        Ok(next
            .and_then(Result::ok)
            .map(|index| (index, walked.next_offset)))
    }
}
