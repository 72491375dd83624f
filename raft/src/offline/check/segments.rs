//! Reports on one Raft group's segments. Recovery judges the end of the log, exactly as at start-up; sealed segments, which a
//! start does not read, are verified as well.

use std::io;

use super::group::{FETCH, Known, Names};
use super::{Checker, Failed, Fix, Item, Range, Verdict};
use crate::disk::{OpenMode, ReadAheadBuffer};
use crate::journal::integrity::damage::{BadRange, DamageKind, Sidecar};
use crate::journal::position_resolver::batch_index_at;
use crate::journal::recovery::active::TailSegment;
use crate::journal::recovery::verdict::TailVerdict;
use crate::journal::scan::reader::end_of_data;
use crate::journal::scan::survey::{ScanTarget, scan_segment};
use crate::journal::scan::valid_prefix::ValidPrefix;
use crate::journal::segment::{Segment, SegmentName};
use crate::journal::{JournalConfig, OpenError};

const CONTRADICTION: &str =
    "the segments and the state log contradict each other: one of them is an older copy";

impl Checker<'_> {
    /// Returns the offset after the last valid batch.
    pub(super) fn segments(&mut self, known: &Known<'_>, names: &Names) -> Result<u64, Failed> {
        let (log, first_item) = (&known.log, self.items.len());
        let wrap = |error| (log.dir.to_owned(), error);
        let files = self.files(known, &names.segments)?;
        let digests = names
            .beside
            .iter()
            .filter(|(_, kind, _)| *kind == Sidecar::Digest);
        let segments = log.segments_from_names(&self.in_place(
            known,
            &files,
            &digests.map(|(of, ..)| *of).collect(),
        )?);
        log.load_damaged_ranges(&segments).map_err(wrap)?;
        let synced = log.recovery_point(&segments);
        if known.by_state
            && let Some(range) = log.missing_leading_range(&segments, synced)
        {
            self.push(lost(known, range.from_offset, range.to_offset));
        }
        let tail = log.examine_tail_segments(&segments, synced).map_err(wrap)?;
        for (n, segment) in segments.iter().enumerate() {
            let (path, next) = (segment.path(), segments.get(n + 1).map(|next| next.name));
            let judged = tail.get(segments.len() - 1 - n);
            if judged.is_none()
                && next.is_some_and(|next| next.base_offset <= log.group_state.start_offset)
            {
                let found = match self.file_marks.groups.contains(&log.group) {
                    true => "in history or trimmed: it is deleted once no replica needs it",
                    false => "trimmed: it is deleted once no replica needs it",
                };
                self.push(known.item("segment", &path, Verdict::Note, found));
            } else if let Err(error) = self.segment(known, segment, next, judged) {
                let found = format!("can't be read: {error}");
                self.push(
                    known
                        .item("segment", &path, Verdict::Damaged, found)
                        .todo(FETCH),
                );
            }
        }
        self.orphans(known, &files, &names.beside)?;
        let is_damaged = self.items[first_item..]
            .iter()
            .any(|item| item.verdict == Verdict::Damaged);
        if known.by_state && log.group_state.cut.is_none() && !is_damaged {
            let roll = JournalConfig::default().initial_roll();
            let opens = log
                .check_names(&segments)
                .and_then(|()| log.build_metadata(&segments, &tail, roll));
            if let Err(OpenError::Inconsistent { path, found }) = opens {
                self.push(
                    known
                        .item("group", &path, Verdict::Damaged, found)
                        .todo(CONTRADICTION),
                );
            }
        }
        Ok(tail.first().map_or(log.group_state.empty_end, |last| {
            last.valid_prefix.next_offset
        }))
    }

    /// One segment and its sidecar files. `judged` is recovery's verdict, if the segment is at the end of the log.
    fn segment(
        &mut self,
        known: &Known<'_>,
        segment: &Segment,
        next: Option<SegmentName>,
        judged: Option<&TailSegment>,
    ) -> io::Result<()> {
        if let Some(error) = judged.and_then(|judged| judged.read_error.as_ref()) {
            return Err(io::Error::other(error.to_string()));
        }
        let walked = match judged {
            Some(judged) => &judged.valid_prefix,
            None => &known.log.scan_valid_prefix(segment)?,
        };
        (self.options.progress)(walked.file_len);
        let count = self.items.len();
        match (judged, next) {
            (Some(judged), _) => self.active(known, judged)?,
            (None, Some(next)) => self.sealed(known, segment, next, walked)?,
            (None, None) => debug_assert!(false, "the last segment is always judged"),
        }
        let verified = Some(walked).filter(|walked| {
            let is_damage = |item: &Item| item.verdict == Verdict::Damaged && item.range.is_some();
            !self.options.quick
                && walked.invalid_reason.is_none()
                && !self.items[count..].iter().any(is_damage)
        });
        self.sidecars(known, segment, next.is_some(), verified)
            .map_err(|(_, error)| error)?;
        if self.items.len() == count {
            let zeros = match walked.file_len - walked.end_byte {
                0 => String::new(),
                zeros => format!(", {zeros} preallocated"),
            };
            let found = format!(
                "offsets {}..{}, {} batches, {} bytes{zeros}",
                segment.name.base_offset, walked.next_offset, walked.batches, walked.end_byte
            );
            self.push(known.item("segment", &segment.path(), Verdict::Ok, found));
        }
        Ok(())
    }

    /// A sealed segment is exactly the batches up to the next segment.
    fn sealed(
        &mut self,
        known: &Known<'_>,
        segment: &Segment,
        next: SegmentName,
        walked: &ValidPrefix,
    ) -> io::Result<()> {
        if (walked.end_byte, walked.next_offset) != (walked.file_len, next.base_offset) {
            for range in self.ranges(known, walked.bad_range(segment, next.base_offset), true)? {
                // A file that ends on a batch boundary may be complete, with the next segments missing.
                let is_gap =
                    range.from_byte == walked.file_len && range.from_offset < range.to_offset;
                self.push(match is_gap {
                    true => lost(known, range.from_offset, range.to_offset),
                    false => known.damaged(segment.name, &range),
                });
            }
        } else if let Some(found) = index_problem(known, &next, walked) {
            let path = known.log.dir.join(next.file_name());
            self.push(
                known
                    .item("segment", &path, Verdict::Damaged, found)
                    .todo(CONTRADICTION),
            );
        }
        Ok(())
    }

    /// Puts recovery's verdict into words.
    fn active(&mut self, known: &Known<'_>, judged: &TailSegment) -> io::Result<()> {
        let (path, walked) = (judged.segment.path(), &judged.valid_prefix);
        if let Some(damage) = judged.damage() {
            let mut ranges = self.ranges(known, damage, false)?;
            if let Some(last_batch) = known.log.cut_short_batch(judged)? {
                let found = format!(
                    "its last batch lacks the zeros up to byte {}",
                    last_batch.end
                );
                self.push(known.at_start("segment", &path, found));
                ranges.pop_if(|last| last.from_byte == last_batch.start);
            }
            for range in ranges {
                self.push(known.damaged(judged.segment.name, &range));
            }
        } else if judged.verdict == TailVerdict::Torn {
            let file = self.disk.open(&path, OpenMode::Read)?;
            let to_byte = end_of_data(&*file, walked.end_byte)?;
            let torn = walked.bad_range(&judged.segment, walked.next_offset);
            let found = format!(
                "torn: {} bytes after offset {} go to quarantine: {}",
                to_byte.map_or(0, |to| to - walked.end_byte),
                walked.next_offset,
                torn.found
            );
            let item = match known.by_state {
                true => known.at_start("segment", &path, found),
                false => known.item("segment", &path, Verdict::Note, found),
            };
            self.push(item.at(Range {
                to_byte,
                to_offset: None,
                ..Range::of(&torn)
            }));
        } else if walked.last.is_none() {
            self.push(known.at_start("segment", &path, "empty: it will be removed"));
        }
        Ok(())
    }

    /// Narrows `damage`, which is everything after a segment's valid prefix, to the corrupt ranges in it.
    fn ranges(
        &self,
        known: &Known<'_>,
        damage: BadRange,
        sealed: bool,
    ) -> io::Result<Vec<BadRange>> {
        let file = self.disk.open(&damage.path, OpenMode::Read)?;
        let order = ScanTarget {
            path: &damage.path,
            group: known.log.group,
            offsets: damage.segment_base..damage.to_offset,
            sealed,
        };
        let mut ranges = Vec::new();
        if !self.options.quick && damage.kind != DamageKind::Foreign {
            ranges.extend(scan_segment(&*file, &order)?.damaged_ranges().cloned());
        }
        match ranges.first_mut() {
            Some(first) if first.from_byte == damage.from_byte && !sealed => {
                first.found = damage.found
            }
            Some(first) if first.from_byte <= damage.from_byte => {}
            _ => ranges = vec![damage],
        }
        if let Some(last) = ranges.last_mut().filter(|last| last.to_byte.is_none()) {
            let len = file.len()?;
            last.to_byte = ReadAheadBuffer::new(&*file)
                .nonzero_end(last.from_byte, len)?
                .or(Some(len));
        }
        Ok(ranges)
    }
}

/// Whether the next segment's first index follows on this one's last, control entries counted.
fn index_problem(known: &Known<'_>, next: &SegmentName, walked: &ValidPrefix) -> Option<String> {
    if !known.by_state {
        return None;
    }
    let last = walked.last?.index;
    // A purge beyond the log's end leaves out indexes.
    let purged = known
        .log
        .group_state
        .purged
        .map_or(0, |purged| purged.index);
    if next.first_index <= purged + 1 {
        return None;
    }
    match batch_index_at(&known.log.group_state.controls, last + 1, next.base_offset) {
        Ok(index) if index == next.first_index => None,
        Ok(index) => Some(format!(
            "its name has index {}, but the previous segment implies {index}",
            next.first_index
        )),
        Err(found) => Some(found),
    }
}

fn lost(known: &Known<'_>, from: u64, to: u64) -> Item {
    let range = Range {
        from_byte: 0,
        to_byte: None,
        from_offset: Some(from),
        to_offset: Some(to),
    };
    let found = format!("offsets {from}..{to} are missing");
    known
        .item("gap", known.log.dir, Verdict::Damaged, found)
        .at(range)
        .todo(FETCH)
        .fix(Fix::FillGap {
            group: known.log.group,
            from_offset: from,
            to_offset: to,
        })
}
