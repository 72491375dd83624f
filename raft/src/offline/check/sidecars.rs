//! Checks a segment's sidecar files: its digest and its damage marks.

use std::path::Path;

use imprint_proto::envelope;

use super::group::{FETCH, Known};
use super::{Checker, Failed, Fix, Item, NewDigest, Range, Verdict};
use crate::journal::SegmentName;
use crate::journal::integrity::check::describe_digest_mismatch;
use crate::journal::integrity::damage::{BadRange, DamageKind, DamageRecord, Sidecar};
use crate::journal::integrity::digest::{SealedDigest, fits_in_time};
use crate::journal::scan::valid_prefix::ValidPrefix;
use crate::journal::segment::Segment;
use crate::offline::replica::is_only_replica;

impl Checker<'_> {
    /// A segment's digest and damage marks. `verified` is its walk, if that was a full one and found nothing wrong.
    pub(super) fn sidecars(
        &mut self,
        known: &Known<'_>,
        segment: &Segment,
        sealed: bool,
        verified: Option<&ValidPrefix>,
    ) -> Result<(), Failed> {
        let (path, name) = (segment.path(), &segment.name);
        let found = verified.and_then(|walked| {
            Some(SealedDigest {
                group: known.log.group,
                base_offset: name.base_offset,
                bytes: walked.end_byte,
                end_offset: walked.next_offset,
                first_stamp_us: walked.first_timestamp_us?,
                last_stamp_us: walked.last?.timestamp_us,
                xxh3: walked.xxh3,
                cluster: 0,
            })
        });
        let trusted = self.digest(known, &path, name, sealed, found)?;
        let trusted = match &found {
            Some(found) if sealed && !trusted => {
                let stored = self
                    .read_beside(&Sidecar::Digest.path(&path))?
                    .and_then(Result::ok);
                self.outweighs_digest(known, *name, found, stored.as_ref())?
            }
            _ => trusted,
        };
        self.marks(known, &path, name, found, trusted)
    }

    /// What a sidecar file says; `None` if there is none.
    fn read_beside<T: envelope::Envelope>(
        &self,
        path: &Path,
    ) -> Result<Option<Result<T, String>>, Failed> {
        Ok(self
            .exists(path)?
            .then(|| self.decode(path, envelope::decode_checked)))
    }

    /// Says whether the digest confirms the segment.
    fn digest(
        &mut self,
        known: &Known<'_>,
        segment: &Path,
        name: &SegmentName,
        sealed: bool,
        found: Option<SealedDigest>,
    ) -> Result<bool, Failed> {
        let path = Sidecar::Digest.path(segment);
        let Some(stored) = self.read_beside::<SealedDigest>(&path)? else {
            return Ok(false);
        };
        let item = |verdict, found: String| known.item("digest", &path, verdict, found);
        if !sealed {
            let found = "unused: its segment is not sealed".to_owned();
            self.push(item(Verdict::Note, found).fix(Fix::Remove(path.clone())));
            return Ok(false);
        }
        let Some(found) = found else {
            return Ok(false);
        };
        let of_this = |digest: &SealedDigest| {
            (digest.group, digest.base_offset, digest.end_offset)
                == (found.group, found.base_offset, found.end_offset)
        };
        let problem = match stored {
            Ok(stored) if stored.without_cluster() == found => return Ok(true),
            Ok(stored)
                if of_this(&stored)
                    && self.outweighs_digest(known, *name, &found, Some(&stored))? =>
            {
                "contradicts its intact segment, and there is no other replica".to_owned()
            }
            Ok(stored) if of_this(&stored) => {
                self.push(whole(
                    known,
                    *name,
                    &found,
                    DamageKind::Foreign,
                    &describe_digest_mismatch(&found, &stored),
                ));
                return Ok(false);
            }
            Ok(_) => "belongs to another segment".to_owned(),
            Err(error) => error,
        };
        let fix = Fix::Digest(Box::new(NewDigest {
            segment: segment.to_owned(),
            digest: found,
        }));
        let todo = "nothing: the next scrub or a repair rebuilds it";
        self.push(item(Verdict::Mends, problem).todo(todo).fix(fix));
        Ok(false)
    }

    /// As a running node decides; with other replicas, only it can.
    fn outweighs_digest(
        &self,
        known: &Known<'_>,
        name: SegmentName,
        found: &SealedDigest,
        stored: Option<&SealedDigest>,
    ) -> Result<bool, Failed> {
        let dir = known.log.dir;
        Ok(is_only_replica(known.log.group_state)
            && fits_in_time(self.disk, dir, name, found, stored)
                .map_err(|e| (dir.to_owned(), e))?)
    }

    fn marks(
        &mut self,
        known: &Known<'_>,
        segment: &Path,
        name: &SegmentName,
        found: Option<SealedDigest>,
        trusted: bool,
    ) -> Result<(), Failed> {
        let path = Sidecar::DamagedRanges.path(segment);
        let Some(stored) = self.read_beside::<DamageRecord>(&path)? else {
            return Ok(());
        };
        let fully_good = found.is_some() && !self.has_damage(segment);
        let item = |verdict, found: String| known.item("mark", &path, verdict, found);
        let (ranges, foreign) = match &stored {
            Ok(record) => (
                record.ranges.len(),
                record
                    .ranges
                    .iter()
                    .any(|range| range.kind() == DamageKind::Foreign),
            ),
            Err(_) => (0, false),
        };
        let says = match stored {
            Ok(_) => format!(
                "records {ranges} range(s) of {} as damaged",
                name.base_offset
            ),
            Err(error) => format!("can't be read, so the whole segment counts as damaged: {error}"),
        };
        if !fully_good {
            self.push(item(Verdict::Note, says));
        } else if foreign && !trusted {
            let found = format!(
                "{says}; the batches are valid, but no digest confirms that they belong here"
            );
            self.push(item(Verdict::Damaged, found).todo(FETCH));
        } else {
            let found = format!("{says}; a full check finds nothing wrong");
            self.push(item(Verdict::Mends, found).fix(Fix::Remove(path.clone())));
        }
        Ok(())
    }

    fn has_damage(&self, path: &Path) -> bool {
        let mut own = self.items.iter().filter(|item| item.path == path);
        own.any(|item| item.verdict == Verdict::Damaged)
    }

    /// Files beside segments that are not there.
    pub(super) fn orphans(
        &mut self,
        known: &Known<'_>,
        segments: &[SegmentName],
        beside: &[(SegmentName, Sidecar, String)],
    ) -> Result<(), Failed> {
        let mut gone_ranges = Vec::new();
        for (name, kind, file) in beside {
            if segments.contains(name)
                && !matches!(kind, Sidecar::RepairOutput | Sidecar::Temporary)
            {
                continue;
            }
            let path = known.log.dir.join(file);
            let start = known.log.group_state.start_offset;
            match kind {
                Sidecar::Digest if known.by_state => {
                    let Ok(Some(digest)) = known.log.digest_of(*name) else {
                        self.stranger(&path);
                        continue;
                    };
                    let before = segments.iter().rfind(|other| *other < name);
                    let is_stray = known.log.is_inside_segment(before, *name);
                    if digest.end_offset <= start || is_stray.map_err(|e| (path.clone(), e))? {
                        self.unfinished(Some(known.log.group), &path);
                        continue;
                    }
                    gone_ranges.push((digest.base_offset, digest.end_offset));
                    let found = "the segment is missing, but its digest exists";
                    self.push(whole(known, *name, &digest, DamageKind::Missing, found));
                }
                Sidecar::DamagedRanges if known.by_state && name.base_offset >= start => {
                    let found = "records damage in a segment that is missing";
                    self.push(known.item("mark", &path, Verdict::Note, found));
                }
                _ => self.unfinished(Some(known.log.group), &path),
            }
        }
        // What digests tell the names of need not be said a second time as a gap.
        self.items.retain(|item| {
            let explained = |range: Range| covered(&gone_ranges, range);
            item.group != Some(known.log.group)
                || item.area != "gap"
                || !item.range.is_some_and(explained)
        });
        Ok(())
    }
}

/// Damage to everything that a digest covers.
fn whole(
    known: &Known<'_>,
    name: SegmentName,
    digest: &SealedDigest,
    kind: DamageKind,
    found: &str,
) -> Item {
    let path = known.log.dir.join(name.file_name());
    let mut range =
        BadRange::from_segment_start(path, digest.base_offset..digest.end_offset, kind, found);
    range.to_byte = Some(digest.bytes);
    known.damaged(name, &range)
}

/// Whether ranges of offsets, in order, cover a range without a hole.
fn covered(by: &[(u64, u64)], range: Range) -> bool {
    let (Some(mut at), Some(to)) = (range.from_offset, range.to_offset) else {
        return false;
    };
    for (from, end) in by {
        if *from == at {
            at = *end;
        }
    }
    at >= to
}
