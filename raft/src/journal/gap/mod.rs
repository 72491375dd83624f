//! Gaps: what takes the place of damaged batches that no replica has.
//!
//! Each lost batch gets a *stand-in*, so that every other batch keeps its offset and its Raft index. A stand-in is an empty batch,
//! which readers pass as they pass compacted offsets, or a marker in place of a lost one. Together they have the lost bytes'
//! length, so that a replica which copies the log ends its segments at the same offsets.
//!
//! [`LogFiles::plan_gaps`] only reads. A [`Mend`](super::Mend) writes the stand-ins, and other replicas then fetch them like
//! any batch.

mod count;
pub(crate) mod holding;
mod markers;
pub(crate) mod outcomes;
mod stand_ins;

use std::io;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;

use imprint_proto::batch::StampedBatch;

pub use outcomes::{Coordinator, Decision, LostMarker, MarkerOutcome};
pub(crate) use stand_ins::stamp_marker;

use super::SegmentName;
use super::index::{IndexFile, IndexRecord, term_in};
use super::integrity::damage::{BadRange, DamageKind};
use super::integrity::digest::SealedDigest;
use super::repair::RangeEnd;
use super::scan::reader::{Piece, SegmentReader};
use super::scan::survey::{GoodRun, ScanTarget, scan_segment_throttled};
use super::segment::Segment;
use crate::disk::{ClusterMark, Disk, DiskFile, OpenMode, ignore_media_error};
use crate::statelog::GroupState;
use count::LostBatches;
use stand_ins::{Layout, marker_length};

/// One damaged range of a segment, and its stand-ins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    pub segment: SegmentName,
    pub offsets: Range<u64>,
    /// The Raft index of the first stand-in.
    pub first_index: u64,
    /// False if the number of lost batches is a guess.
    pub is_counted: bool,
    /// Whether a closed segment's length changes or is unknown.
    pub changes_closed_length: bool,
    /// The transactions whose markers were, or may have been, in the gap.
    pub markers: Vec<LostMarker>,
    /// Its last stand-in keeps the transactions that are open across it from committing, and has the producer table rebuilt.
    pub is_in_doubt: bool,
    layout: Layout,
}

/// A segment with damage, or a missing one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DamagedSegment {
    pub name: SegmentName,
    /// Everything below this offset must exist.
    pub end_offset: u64,
    pub range_end: RangeEnd,
    /// False if the file is another log's.
    pub reuses_old_batches: bool,
}

/// One replica's files, and what the state log says about them.
pub(crate) struct LogFiles<'a> {
    pub disk: &'a dyn Disk,
    pub cluster: ClusterMark,
    pub dir: &'a Path,
    pub group: u64,
    pub state: &'a GroupState,
    pub has_peers: bool,
    /// The server time of the last batch before the segments, or 0.
    pub trimmed_stamp_us: u64,
    /// Every node reads the stand-ins of logical version 9.
    pub has_version_9: bool,
    pub coordinator: Coordinator<'a>,
}

/// What a scan of a damaged segment has found.
#[derive(Default)]
struct Remains {
    file: Option<Arc<dyn DiskFile>>,
    file_len: u64,
    /// The base offset of each intact batch.
    intact: Vec<u64>,
    runs: Vec<GoodRun>,
    holes: Vec<BadRange>,
}

impl LogFiles<'_> {
    /// The first `given_up` gaps of these segments, with those that a transaction ties to them, and the number of later ones. Blocks;
    /// reads the segments, and the whole log if a marker may be lost.
    pub fn plan_gaps(
        &self,
        segments: impl IntoIterator<Item = DamagedSegment>,
        given_up: usize,
    ) -> io::Result<(Vec<Gap>, usize)> {
        let mut gaps = Vec::new();
        for segment in segments {
            gaps.extend(self.gaps_of(segment)?);
        }
        let given_up = self.find_lost_markers(&mut gaps, given_up)?;
        let later = gaps.split_off(given_up).len();
        for gap in &mut gaps {
            gap.layout.may_be_bare = self.has_version_9
                && gap
                    .layout
                    .bytes
                    .is_some_and(|bytes| bytes < gap.least_bytes());
            gap.changes_closed_length &= gap
                .layout
                .bytes
                .is_none_or(|bytes| bytes < gap.least_bytes());
        }
        Ok((gaps, later))
    }

    fn gaps_of(&self, segment: DamagedSegment) -> io::Result<Vec<Gap>> {
        let (name, is_closed) = (segment.name, segment.range_end != RangeEnd::EndOfLog);
        let path = self.dir.join(name.file_name());
        let of = (self.group, name.base_offset, segment.end_offset);
        let digest = SealedDigest::read(self.disk, self.cluster, &path, of)?.filter(|_| is_closed);
        let (remains, records) = (self.scan_remains(segment)?, self.index_records(name));
        let (mut gaps, mut holes) = (Vec::new(), Vec::new());
        let known_len = match is_closed {
            true => Some(digest.map_or(remains.file_len, |digest| digest.bytes)),
            // Without a clean stop, only the damaged headers tell the last batch's length and span.
            false => (self.state.clean)
                .filter(|it| (it.segment, it.next_offset) == (name.base_offset, segment.end_offset))
                .map(|clean| clean.len),
        };
        for hole in &remains.holes {
            let to_byte = hole.to_byte.or(known_len).filter(|to| *to > hole.from_byte);
            // No batch follows a hole at the end of the active segment, so only the state log says where it ends.
            let end = hole.to_byte.map_or(segment.end_offset, |_| hole.to_offset);
            let offsets = hole.from_offset..end;
            let (file, synced) = (remains.file.as_deref(), self.state.marks.synced_offset);
            let lost = LostBatches::read(file, offsets, hole.from_byte, to_byte, synced)?;
            let first_stamp = digest.map(|digest| digest.first_stamp_us);
            let first_stamp = first_stamp.or(records.first().map(|it| it.first_timestamp_us));
            let last_stamp = digest.map(|digest| digest.last_stamp_us);
            gaps.push(Gap {
                segment: name,
                offsets: lost.offsets.clone(),
                first_index: 0,
                is_counted: true,
                changes_closed_length: is_closed,
                markers: Vec::new(),
                is_in_doubt: false,
                layout: Layout {
                    bytes: lost.bytes,
                    most_markers: lost.most_of_length(marker_length()),
                    stamp_us: self.stamp_of(name, &remains, hole, (first_stamp, last_stamp))?,
                    ..Layout::default()
                },
            });
            holes.push(lost);
        }
        let counts = count::count(self, segment, &records, &remains.intact, &holes);
        let mut lost_before = 0;
        for (gap, (runs, is_counted)) in gaps.iter_mut().zip(counts.map_err(io::Error::other)?) {
            (gap.layout.runs, gap.is_counted) = (runs, is_counted);
            if is_counted {
                gap.layout.most_markers = gap.marker_slots();
            }
            let intact = remains.intact.partition_point(|at| *at < gap.offsets.start);
            let controls = self.state.controls.range(name.first_index..);
            let controls = controls.take_while(|(_, control)| control.offset <= gap.offsets.start);
            gap.first_index = name.first_index + (intact + controls.count()) as u64 + lost_before;
            lost_before += gap.batches();
        }
        Ok(gaps)
    }

    fn scan_remains(&self, segment: DamagedSegment) -> io::Result<Remains> {
        let (base, end) = (segment.name.base_offset, segment.end_offset);
        let path = self.dir.join(segment.name.file_name());
        let file = ignore_media_error(self.disk.open(&path, OpenMode::Read))?;
        let Some(file) = file.filter(|_| segment.reuses_old_batches) else {
            let whole = BadRange::from_segment_start(path, base..end, DamageKind::Missing, "");
            return Ok(Remains {
                holes: vec![whole],
                ..Remains::default()
            });
        };
        let sealed = segment.range_end != RangeEnd::EndOfLog;
        let target = ScanTarget {
            path: &path,
            group: self.group,
            offsets: base..if sealed { end } else { u64::MAX },
            sealed,
        };
        let mut intact = Vec::new();
        let visit = |_, batch: &StampedBatch| intact.push(batch.base_offset());
        let scan = scan_segment_throttled(&*file, &target, |_| io::Result::Ok(()), visit)?;
        let holes = scan.damaged_ranges();
        let holes = holes.filter(|hole| hole.from_offset < hole.to_offset.min(end));
        Ok(Remains {
            file: Some(file),
            file_len: scan.file_len,
            intact,
            runs: scan.valid_ranges().copied().collect(),
            holes: holes.cloned().collect(),
        })
    }

    fn index_records(&self, name: SegmentName) -> Vec<IndexRecord> {
        let file = IndexFile {
            disk: self.disk,
            cluster: self.cluster,
            group: self.group,
            segment: &Segment::new(&self.dir.into(), name),
            term_of: Box::new(|index| term_in(&self.state.controls, name, index)),
        };
        file.valid_records()
    }

    /// A server time between those of the hole's neighbours. The segment's first decides when the next one begins, and its first and
    /// last are in its digest, so those stay if they are `known`.
    fn stamp_of(
        &self,
        name: SegmentName,
        remains: &Remains,
        hole: &BadRange,
        known: (Option<u64>, Option<u64>),
    ) -> io::Result<u64> {
        let mut runs = remains.runs.iter();
        let after = runs.clone().find(|run| run.from_offset >= hole.to_offset);
        let after = after.map(|run| run.first_stamp_us);
        if let Some(before) = runs.rfind(|run| run.to_offset <= hole.from_offset) {
            let last = known.1.filter(|_| after.is_none());
            return Ok(before.last_stamp_us.max(last.unwrap_or(0)));
        }
        if let Some(stamp_us) = known.0.into_iter().chain(after).min() {
            return Ok(stamp_us);
        }
        let names = SegmentName::list(self.disk, self.dir)?;
        let (earlier, later) = names.split_at(names.partition_point(|it| *it < name));
        let mut stamp_us = None;
        self.visit_intact(later.strip_prefix(&[name]).unwrap_or(later), |batch| {
            stamp_us = Some(batch.base_timestamp());
            ControlFlow::Break(())
        })?;
        for name in earlier.rchunks(1) {
            if stamp_us.is_some() {
                break;
            }
            self.visit_intact(name, |batch| {
                stamp_us = Some(batch.base_timestamp());
                ControlFlow::Continue(())
            })?;
        }
        // A copy of a batch with the time 0 would get the present one.
        Ok(stamp_us.unwrap_or(self.trimmed_stamp_us.max(1)))
    }

    /// Visits the intact batches of these segments, in order.
    fn visit_intact(
        &self,
        names: &[SegmentName],
        mut visit: impl FnMut(&StampedBatch) -> ControlFlow<()>,
    ) -> io::Result<()> {
        for name in names {
            let opened = self
                .disk
                .open(&self.dir.join(name.file_name()), OpenMode::Read);
            let Some(file) = ignore_media_error(opened)? else {
                continue;
            };
            let offsets = name.base_offset..u64::MAX;
            let mut reader = SegmentReader::resume(&*file, self.group, 0, offsets, 0)?;
            while let Some(piece) = reader.next_piece()? {
                if matches!(piece, Piece::Batch { batch, .. } if visit(&batch).is_break()) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

impl Gap {
    /// The number of stand-ins.
    pub fn batches(&self) -> u64 {
        self.layout.runs.iter().map(|run| run.batches).sum()
    }
}
