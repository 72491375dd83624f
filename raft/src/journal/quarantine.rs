//! Saves bytes that are removed from a log to `quarantine/`, named by Raft group, reason, segment and position.
//!
//! The copy is durable before the segment changes. The journal never reads it again.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use crate::disk::{self, Disk, DiskFile, OpenMode, ReadAheadBuffer};

/// Why bytes were quarantined. It becomes part of the file name, which decides whether the file expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuarantineReason {
    /// An unfinished write at the end of the log, which was never acknowledged.
    TornTail,
    /// Corrupt bytes that a repair replaced.
    Damaged,
    /// A file that does not belong here, such as an older copy or another log's segment.
    Foreign,
    /// Data after the point of an interrupted truncation.
    InterruptedTruncation,
    /// Committed entries that the leader lacks. This may be their last copy.
    TruncatedByLeader,
    /// A damaged tail that the leader lacks, and that was not committed.
    Uncommitted,
    /// Segments dropped for a snapshot, because all peers have trimmed the missing range.
    BelowLogStart,
    /// Data that was given up, because no replica has an intact copy.
    AbandonedByOperator,
}

impl fmt::Display for QuarantineReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TornTail => "torn-tail",
            Self::Damaged => "damaged",
            Self::Foreign => "foreign",
            Self::InterruptedTruncation => "cut-begun",
            Self::TruncatedByLeader => "cut-by-leader",
            Self::Uncommitted => "uncommitted",
            Self::BelowLogStart => "below-start",
            Self::AbandonedByOperator => "given-up",
        })
    }
}

/// Writes one Raft group's files into the `quarantine/` directory.
pub(crate) struct Quarantine<'a> {
    disk: &'a dyn Disk,
    dir: PathBuf,
    group: u64,
}

/// Bytes copied at a time.
const COPY_CHUNK_BYTES: usize = 256 << 10;

impl<'a> Quarantine<'a> {
    /// The quarantine of the data directory that contains `group_dir`, which is `groups/<id>`.
    pub fn of(disk: &'a dyn Disk, group_dir: &Path, group: u64) -> io::Result<Self> {
        let dir = disk::parent(disk::parent(group_dir)?)?.join("quarantine");
        Ok(Self { disk, dir, group })
    }

    /// An unused path, numbered after the highest existing one.
    fn next_path(
        &self,
        reason: QuarantineReason,
        segment: &Path,
        from: u64,
    ) -> io::Result<PathBuf> {
        self.disk.create_dir_all(&self.dir)?;
        let taken = self.disk.list(&self.dir)?;
        let numbers = taken.iter().filter_map(|name| name.split('-').next());
        let last = numbers.filter_map(|n| n.parse::<u64>().ok()).max();
        let number = last.map_or(0, |last| last.saturating_add(1));
        let name = segment.file_name().unwrap_or_default().to_string_lossy();
        let group = self.group;
        Ok(self.dir.join(format!(
            "{number:06}-group-{group:020}-{reason}-{name}-at-{from}"
        )))
    }

    /// Copies a byte range of a segment. Unreadable parts are skipped, and leave holes in the copy.
    pub fn copy_range(
        &self,
        reason: QuarantineReason,
        segment: &Path,
        file: &dyn DiskFile,
        range: std::ops::Range<u64>,
    ) -> io::Result<()> {
        let path = self.next_path(reason, segment, range.start)?;
        let aside = self.disk.open(&path, OpenMode::CreateNew)?;
        let mut window = ReadAheadBuffer::new(file);
        window.skips_unreadable = true;
        let mut at = range.start;
        while at < range.end {
            let len = usize::try_from((range.end - at).min(COPY_CHUNK_BYTES as u64))
                .unwrap_or(COPY_CHUNK_BYTES);
            match window.get(at, len, len) {
                Ok(bytes) => aside.write_all_at(&[bytes], at - range.start)?,
                Err(error) => {
                    tracing::warn!(path = %segment.display(), at, %error, "unreadable bytes are left out of the quarantine");
                }
            }
            at += len as u64;
        }
        aside.sync_all()?;
        self.disk.sync_dir(&self.dir)
    }

    /// Links a whole file into the quarantine, or else copies it. Does nothing if the file is absent.
    pub fn link_file(&self, reason: QuarantineReason, segment: &Path) -> io::Result<()> {
        let file = match self.disk.open(segment, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };
        let path = self.next_path(reason, segment, 0)?;
        // On a file system without hard links this makes a copy, which needs a sync and ends at the first unreadable byte.
        if self.disk.link(segment, &path).is_err() {
            disk::remove_if_there(self.disk, &path)?;
            return self.copy_range(reason, segment, file.as_ref(), 0..file.len()?);
        }
        self.disk.open(&path, OpenMode::Read)?.sync_all()?;
        self.disk.sync_dir(&self.dir)
    }

    /// Moves a whole file into the quarantine. The caller syncs the directory that it came from.
    pub fn move_file(&self, reason: QuarantineReason, segment: &Path) -> io::Result<()> {
        let path = self.next_path(reason, segment, 0)?;
        self.disk.rename(segment, &path)?;
        self.disk.sync_dir(&self.dir)
    }
}
