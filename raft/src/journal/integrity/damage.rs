//! Damage marks: the ranges that are known to be corrupt, in memory and in `NAME.seg.damaged`.
//!
//! Reads inside a marked range fail at once and name it; other reads succeed. A failed read is marked through
//! [`Journal::mark_damage_on_error`] or [`Journal::scan_and_mark_damage`]. A repair, or a full check that finds nothing, removes the mark. If the file is
//! lost, the damage is found again.
//!
//! Ranges are kept by offset, which is how peers are asked for them. This module must not know who repairs them, or when.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use imprint_proto::envelope;
use tokio::sync::watch;

use crate::disk::{self, Disk, LruEntry, is_media_error};
use crate::journal::Journal;
use crate::journal::config::ReadError;
use crate::journal::locks::{DAMAGE_FILE, LEAF, Ordered};
use crate::journal::scan::survey;
use crate::journal::segment::{Segment, SegmentName};

/// How a range of a segment is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DamageKind {
    /// The bytes are not a valid batch, or not the batch expected at that position.
    Bytes,
    /// Valid batches, but not those that were sealed: an older copy, or another log's. Nothing of the segment is trusted.
    Foreign,
    /// The file is missing, or ends early.
    Missing,
    /// Reading the file fails.
    Unreadable,
}

impl DamageKind {
    fn to_code(self) -> u8 {
        match self {
            Self::Bytes => 1,
            Self::Foreign => 2,
            Self::Missing => 3,
            Self::Unreadable => 4,
        }
    }

    fn from_code(number: u8) -> Self {
        match number {
            2 => Self::Foreign,
            3 => Self::Missing,
            4 => Self::Unreadable,
            _ => Self::Bytes,
        }
    }
}

/// A range of a segment that was synced and is now corrupt or missing. Its offsets are what a repair requests from peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadRange {
    /// The segment's file; the group's directory if whole segments are missing.
    pub path: PathBuf,
    /// The segment's base offset, or the first missing offset if there is no segment.
    pub segment_base: u64,
    /// First bad byte.
    pub from_byte: u64,
    /// The byte where valid batches resume, if known.
    pub to_byte: Option<u64>,
    /// First offset that is not readable.
    pub from_offset: u64,
    /// End of the offsets to fetch, exclusive. Everything below it had been synced.
    pub to_offset: u64,
    pub kind: DamageKind,
    /// A description of the fault.
    pub found: String,
}

impl BadRange {
    /// A range that begins at a segment's first byte.
    pub(crate) fn from_segment_start(
        path: impl Into<PathBuf>,
        offsets: std::ops::Range<u64>,
        kind: DamageKind,
        found: impl Into<String>,
    ) -> Self {
        Self {
            path: path.into(),
            segment_base: offsets.start,
            from_byte: 0,
            to_byte: None,
            from_offset: offsets.start,
            to_offset: offsets.end,
            kind,
            found: found.into(),
        }
    }

    /// Whether `offset` is in the range.
    pub fn holds(&self, offset: u64) -> bool {
        (self.from_offset..self.to_offset).contains(&offset)
    }
}

imprint_proto::envelope! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct RangeRecord: version 1, compat 0 {
        from_byte: u64,
        to_byte: Option<u64>,
        from_offset: u64,
        to_offset: u64,
        kind: u8,
        found: String,
    }
}

imprint_proto::envelope! {
    /// The content of a `.damaged` file.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct DamageRecord: version 1, compat 0 {
        group: u64,
        ranges: Vec<RangeRecord>,
    }
}

impl RangeRecord {
    pub fn kind(&self) -> DamageKind {
        DamageKind::from_code(self.kind)
    }
}

impl fmt::Display for DamageKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bytes => "bytes",
            Self::Foreign => "foreign",
            Self::Missing => "missing",
            Self::Unreadable => "unreadable",
        })
    }
}

/// The kinds of sidecar files, which are stored next to a segment and named after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sidecar {
    /// The sealed segment's length and hash.
    Digest,
    DamagedRanges,
    /// The abort markers, which releases up to 0.1.6 kept apart from the index.
    AbortedIndex,
    Index,
    /// The replacement file that a repair is writing.
    RepairOutput,
    /// The temporary `.new` file of any other sidecar.
    Temporary,
}

impl Sidecar {
    /// Parses a sidecar's file name into its segment and kind; `None` for any other name.
    pub fn parse(name: &str) -> Option<(SegmentName, Self)> {
        let (name, unfinished) = match name.strip_suffix(".new") {
            Some(name) => (name, true),
            None => (name, false),
        };
        let (segment, suffix) = name.rsplit_once('.')?;
        let kind = match suffix {
            "digest" => Self::Digest,
            "damaged" => Self::DamagedRanges,
            "aborted" => Self::AbortedIndex,
            "idx" => Self::Index,
            "mend" => Self::RepairOutput,
            _ => return None,
        };
        let segment = SegmentName::parse(segment)?;
        Some((segment, if unfinished { Self::Temporary } else { kind }))
    }

    pub fn path(self, segment: &Path) -> PathBuf {
        let suffix = match self {
            Self::Digest => ".digest",
            Self::DamagedRanges => ".damaged",
            Self::AbortedIndex => ".aborted",
            Self::Index => ".idx",
            Self::RepairOutput => ".mend",
            Self::Temporary => ".new",
        };
        let mut path = segment.as_os_str().to_owned();
        path.push(suffix);
        PathBuf::from(path)
    }

    /// Deletes this sidecar if it exists. The caller syncs the directory.
    pub fn remove(self, disk: &dyn Disk, segment: &Path) -> io::Result<()> {
        disk::remove_if_there(disk, &self.path(segment)).map(drop)
    }

    /// Deletes the digest and the indexes, which a change to the segment invalidates. The caller syncs the directory.
    pub fn remove_derived(disk: &dyn Disk, segment: &Path) -> io::Result<()> {
        Self::AbortedIndex.remove(disk, segment)?;
        Self::Index.remove(disk, segment)?;
        Self::Digest.remove(disk, segment)
    }

    /// Deletes the derived sidecars and the damage marks of a segment that is being removed. The caller syncs the directory.
    pub fn remove_all(disk: &dyn Disk, segment: &Path) -> io::Result<()> {
        Self::remove_derived(disk, segment)?;
        Self::DamagedRanges.remove(disk, segment)
    }
}

/// A journal's damaged ranges, by the base offset of their segment.
#[derive(Debug)]
pub(crate) struct DamageMap {
    ranges_by_segment: Ordered<LEAF, BTreeMap<u64, Vec<BadRange>>>,
    /// Whether `ranges_by_segment` is non-empty. Lets reads of a healthy log skip the lock.
    has_damage: AtomicBool,
    change_counter: watch::Sender<u64>,
    /// Serializes writes of `.damaged` files.
    file_write_lock: Ordered<DAMAGE_FILE, ()>,
    pub(super) failed_checks: super::failed::FailedChecks,
}

impl Default for DamageMap {
    fn default() -> Self {
        Self {
            ranges_by_segment: Ordered::default(),
            has_damage: AtomicBool::new(false),
            change_counter: watch::Sender::new(0),
            file_write_lock: Ordered::default(),
            failed_checks: Ordered::default(),
        }
    }
}

impl DamageMap {
    /// All ranges, in order.
    pub fn all(&self) -> Vec<BadRange> {
        self.ranges_by_segment
            .lock()
            .values()
            .flatten()
            .cloned()
            .collect()
    }

    /// The ranges of one segment, in order.
    pub fn of_segment(&self, base_offset: u64) -> Vec<BadRange> {
        if !self.has_damage.load(Ordering::Acquire) {
            return Vec::new();
        }
        self.ranges_by_segment
            .lock()
            .get(&base_offset)
            .cloned()
            .unwrap_or_default()
    }

    pub fn range_at(&self, offset: u64) -> Option<BadRange> {
        if !self.has_damage.load(Ordering::Acquire) {
            return None;
        }
        let marks = self.ranges_by_segment.lock();
        marks
            .values()
            .flatten()
            .find(|range| range.holds(offset))
            .cloned()
    }

    /// The first offset of the next damaged range that ends after `offset`, or `u64::MAX`.
    pub fn next_damaged_offset(&self, offset: u64) -> u64 {
        if !self.has_damage.load(Ordering::Acquire) {
            return u64::MAX;
        }
        let marks = self.ranges_by_segment.lock();
        let starts = marks.values().flatten();
        let behind =
            starts.filter(|range| range.to_offset > offset && range.from_offset < range.to_offset);
        behind
            .map(|range| range.from_offset)
            .min()
            .unwrap_or(u64::MAX)
    }

    /// The base offset of the next damaged or missing segment after `base_offset`, or `u64::MAX`.
    pub fn next_damaged_segment_base(&self, base_offset: u64) -> u64 {
        if !self.has_damage.load(Ordering::Acquire) {
            return u64::MAX;
        }
        let marks = self.ranges_by_segment.lock();
        let behind = (
            std::ops::Bound::Excluded(base_offset),
            std::ops::Bound::Unbounded,
        );
        let next = marks.range(behind).next();
        next.map_or(u64::MAX, |(base, _)| *base)
    }

    /// The offset and byte where valid batches resume after the segment's last damaged range before `offset`.
    pub fn last_resume_point_before(&self, base_offset: u64, offset: u64) -> Option<(u64, u64)> {
        let ranges = self.of_segment(base_offset);
        let mut resumed = ranges
            .iter()
            .filter(|range| range.to_offset <= offset)
            .filter_map(|range| Some((range.to_offset, range.to_byte?)));
        resumed.next_back()
    }

    /// Replaces the ranges of one segment. Returns whether they changed.
    pub fn set(&self, base_offset: u64, ranges: Vec<BadRange>) -> bool {
        {
            let mut marks = self.ranges_by_segment.lock();
            let before = if ranges.is_empty() {
                marks.remove(&base_offset)
            } else {
                marks.insert(base_offset, ranges.clone())
            };
            self.has_damage.store(!marks.is_empty(), Ordering::Release);
            if before.unwrap_or_default() == ranges {
                return false;
            }
        }
        self.change_counter.send_modify(|count| *count += 1);
        true
    }

    /// Wakes the tasks that wait for a repair, although no mark has changed.
    pub fn notify_waiters(&self) {
        self.change_counter.send_modify(|count| *count += 1);
    }

    /// Clips all ranges to end at `offset`, dropping those after it. Returns the base offsets of the segments whose ranges
    /// changed.
    pub fn truncate_to(&self, offset: u64) -> Vec<u64> {
        let bases: Vec<u64> = self.ranges_by_segment.lock().keys().copied().collect();
        let mut changed = Vec::new();
        for base in bases {
            let mut ranges = self.of_segment(base);
            ranges.retain(|range| base < offset && range.from_offset < offset);
            for range in &mut ranges {
                range.to_offset = range.to_offset.min(offset);
            }
            if self.set(base, ranges) {
                changed.push(base);
            }
        }
        changed
    }

    /// Drops the marks of missing segments that end at or before `offset`. They are trimmed, and need no repair.
    pub fn forget_missing_below(&self, offset: u64, is_there: impl Fn(u64) -> bool) {
        let bases: Vec<u64> = self.ranges_by_segment.lock().keys().copied().collect();
        for base in bases {
            let ranges = self.of_segment(base);
            if !is_there(base) && ranges.iter().all(|range| range.to_offset <= offset) {
                self.set(base, Vec::new());
            }
        }
    }

    /// Reads a segment's `.damaged` file. If that is unreadable, the whole segment counts as damaged until it is checked.
    pub fn load(disk: &dyn Disk, segment: &Path, name: SegmentName, group: u64) -> Vec<BadRange> {
        let path = Sidecar::DamagedRanges.path(segment);
        let range = |record: RangeRecord| BadRange {
            path: segment.to_owned(),
            segment_base: name.base_offset,
            from_byte: record.from_byte,
            to_byte: record.to_byte,
            from_offset: record.from_offset,
            to_offset: record.to_offset,
            kind: DamageKind::from_code(record.kind),
            found: record.found,
        };
        let read = disk::read_file(disk, &path).map_err(|e| e.to_string());
        let decoded = read.and_then(|bytes| {
            envelope::decode_checked::<DamageRecord>(bytes.into()).map_err(|e| e.to_string())
        });
        match decoded {
            Ok(record) if record.group == group => record.ranges.into_iter().map(range).collect(),
            Ok(_) => Vec::new(),
            Err(error) => {
                tracing::warn!(path = %path.display(), error, "a damage record can't be read: the whole segment is treated as damaged");
                vec![range(RangeRecord {
                    from_byte: 0,
                    to_byte: None,
                    from_offset: name.base_offset,
                    to_offset: u64::MAX,
                    kind: DamageKind::Bytes.to_code(),
                    found: format!("the segment's damage record can't be read: {error}"),
                })]
            }
        }
    }

    /// Writes a segment's current ranges to its `.damaged` file, or deletes the file if there are none.
    pub fn save(
        &self,
        disk: &dyn Disk,
        segment: &Path,
        base_offset: u64,
        group: u64,
    ) -> io::Result<()> {
        let _one = self.file_write_lock.lock();
        let ranges = self.of_segment(base_offset);
        let path = Sidecar::DamagedRanges.path(segment);
        if ranges.is_empty() {
            if disk::remove_if_there(disk, &path)? {
                disk.sync_dir(disk::parent(&path)?)?;
            }
            return Ok(());
        }
        let ranges = ranges.into_iter().map(|range| RangeRecord {
            from_byte: range.from_byte,
            to_byte: range.to_byte,
            from_offset: range.from_offset,
            to_offset: range.to_offset,
            kind: range.kind.to_code(),
            found: range.found,
        });
        let record = DamageRecord {
            group,
            ranges: ranges.collect(),
        };
        disk::replace_file(disk, &path, &[&envelope::encode_checked(&record)])
    }
}

/// The damaged range for a whole segment whose file is missing or unreadable.
pub(in crate::journal) fn lost_segment_range(
    segment: &Segment,
    end_offset: u64,
    error: &io::Error,
) -> BadRange {
    let kind = if error.kind() == io::ErrorKind::NotFound {
        DamageKind::Missing
    } else {
        DamageKind::Unreadable
    };
    BadRange::from_segment_start(
        segment.path(),
        segment.name.base_offset..end_offset,
        kind,
        error.to_string(),
    )
}

impl Journal {
    /// All ranges known to be damaged, in order.
    pub fn damage(&self) -> Vec<BadRange> {
        self.damage.all()
    }

    /// Whether any range is marked as damaged.
    pub fn is_damaged(&self) -> bool {
        self.damage.has_damage.load(Ordering::Acquire)
    }

    /// A counter that rises when [`Journal::damage`] changes, and when the tasks that wait for a repair should look again.
    pub fn watch_damage(&self) -> watch::Receiver<u64> {
        self.damage.change_counter.subscribe()
    }

    /// A segment's end offset: the base offset of the next segment, even if that one is missing.
    pub(in crate::journal) fn sealed_end_offset(&self, segment: &Segment) -> u64 {
        let end = self.inner.lock().metadata.end_offset_of(segment);
        end.min(
            self.damage
                .next_damaged_segment_base(segment.name.base_offset),
        )
    }

    /// Passes on the result of a segment read. If it shows damage, marks that and returns the marked range as the error. An
    /// error that a concurrent truncation or trim explains is returned unchanged; `cuts` is the truncation count from before
    /// the read.
    pub(in crate::journal) fn mark_damage_on_error<T>(
        &self,
        segment: &Arc<Segment>,
        cuts: u64,
        result: Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let error = match result {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        // After a close the file may be gone, or another replica's.
        let Ok(_admission) = self.owner.admit(disk::gate::Work::Step) else {
            return Err(error);
        };
        let end_offset = {
            let inner = self.inner.lock();
            let shape = &inner.metadata;
            let there = shape.segments.iter().any(|s| Arc::ptr_eq(s, segment));
            if shape.truncation_count != cuts || !there {
                return Err(error);
            }
            inner.end_offset_on_disk(segment)
        };
        let range = match error {
            ReadError::Corrupt(range) => range,
            ReadError::Io(error) if is_media_error(&error) => {
                lost_segment_range(segment, end_offset, &error)
            }
            ReadError::Io(error) if disk::os_error(&error).is_some() => {
                self.note_check(&segment.path(), Some(&error));
                // The check opens the file anew, and so must the next read.
                segment.cool_down();
                return Err(error.into());
            }
            other => return Err(other),
        };
        Err(ReadError::Corrupt(
            self.scan_and_mark_damage(segment, end_offset, range),
        ))
    }

    /// Scans the whole segment after a failed read of `range`, and marks the damage that it finds, if any. Returns the mark
    /// that covers the start of `range`. If damage elsewhere made the read fail, returns the first mark, and the caller may
    /// retry.
    pub(in crate::journal) fn scan_and_mark_damage(
        &self,
        segment: &Arc<Segment>,
        end_offset: u64,
        range: BadRange,
    ) -> BadRange {
        let covering = |ranges: &[BadRange]| {
            ranges
                .iter()
                .find(|known| known.holds(range.from_offset))
                .cloned()
        };
        // Already marked, by another reader or under another segment.
        if let Some(known) = self.damage.range_at(range.from_offset) {
            return known;
        }
        let sealed = segment.with(|body| body.sealed);
        let ranges = match sealed {
            true => self.recheck_segment(segment.name.base_offset),
            false => self
                .scan_for_damage(segment, end_offset, &mut |_| true)
                .ok(),
        };
        let Some(ranges) = ranges else { return range };
        if ranges.is_empty() {
            // The file was replaced during the read, or the error was transient. Close the file, so that the next
            // read opens it again.
            tracing::warn!(path = %range.path.display(), found = range.found, "a read failed, but its segment is intact");
            segment.cool_down();
            return range;
        }
        tracing::error!(
            group = self.group, path = %range.path.display(), from_offset = range.from_offset,
            to_offset = range.to_offset, from_byte = range.from_byte, found = range.found,
            "a segment is damaged: the range is not served until it is repaired from a peer"
        );
        let covered = covering(&ranges).or_else(|| ranges.first().cloned());
        let covered = covered.unwrap_or(range);
        if !sealed {
            self.set_damaged_ranges(segment, ranges);
            let (disk, path) = (self.io.disk.as_ref(), &segment.path);
            if disk.exists(&Sidecar::DamagedRanges.path(path)).ok() != Some(true) {
                // The disk is full. Without the mark or the index, recovery still scans the whole segment.
                drop(Sidecar::Index.remove(disk, path));
            }
        }
        covered
    }

    /// Replaces a segment's damage marks, in memory and in its `.damaged` file. If the write fails, they stay in memory.
    pub(in crate::journal) fn set_damaged_ranges(&self, segment: &Segment, ranges: Vec<BadRange>) {
        let base = segment.name.base_offset;
        if self.damage.set(base, ranges) {
            self.save_damaged_ranges(&segment.path(), base);
        }
    }

    /// Writes a segment's current marks to its `.damaged` file. A failure is only logged.
    pub(in crate::journal) fn save_damaged_ranges(&self, path: &Path, base: u64) {
        let disk = self.io.disk.as_ref();
        if let Err(error) = self.damage.save(disk, path, base, self.group) {
            tracing::warn!(path = %path.display(), %error, "a damage record can't be written");
        }
    }

    /// Scans the active segment up to `end_offset`, and returns its damaged ranges.
    pub(in crate::journal) fn scan_for_damage(
        &self,
        segment: &Arc<Segment>,
        end_offset: u64,
        pace: survey::Pace<'_>,
    ) -> io::Result<Vec<BadRange>> {
        let path = segment.path();
        let order = survey::ScanTarget {
            path: &path,
            group: self.group,
            offsets: segment.name.base_offset..end_offset,
            sealed: false,
        };
        let mut is_stopped = false;
        let pace = |bytes| {
            is_stopped = !pace(bytes);
            match is_stopped {
                true => Err(io::Error::from(io::ErrorKind::Interrupted)),
                false => Ok(()),
            }
        };
        let scanned = match segment.open_by_path(self.io.disk.as_ref()) {
            Err(error) if is_media_error(&error) => {
                Ok(vec![lost_segment_range(segment, end_offset, &error)])
            }
            opened => opened
                .and_then(|file| survey::scan_segment_throttled(&*file, &order, pace, |_, _| {}))
                .map(|surveyed| surveyed.damaged_ranges().cloned().collect()),
        };
        if !is_stopped {
            self.note_check(&path, scanned.as_ref().err());
        }
        scanned
    }
}
