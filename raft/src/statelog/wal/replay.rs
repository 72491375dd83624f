//! Replays the write-ahead log into the segments at start-up.
//!
//! A damaged frame or a missing file may have held any replica's last acknowledged batches, which nothing else records. So the replicas become suspect.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use super::file::leave_empty;
use super::header::Condition;
use super::scan::Scan;
use super::{FILE_NAMES, sync_together};
use crate::datadir::quarantine::Quarantine;
use crate::datadir::suspect;
use crate::disk::{self, Disk, DiskFile, Io, OpenMode};
use crate::statelog::NodeState;
use crate::statelog::history::FileMarks;

/// The log is read once for each so many segments, which bounds the open files and needs no memory for its contents.
const SEGMENTS_PER_PASS: usize = 128;
const PAGE_BYTES: u64 = 4096;

/// The files of a log that a node has left.
struct Log<'a> {
    disk: &'a dyn Disk,
    data: &'a Path,
    files: Vec<(Arc<dyn DiskFile>, Scan)>,
    /// The files that have writes in the log and still exist, by path within the data directory.
    segments: Vec<String>,
    conditions: Conditions,
}

/// The condition of each of the log's files, by name.
#[derive(Default)]
pub(crate) struct Conditions(Vec<(&'static str, Condition)>);

impl Conditions {
    /// The names of the files that may have lost frames, given the state log's marks.
    pub fn damaged(&self, marks: &FileMarks) -> Vec<&'static str> {
        let damaged = self.0.iter().filter(|(_, condition)| match condition {
            Condition::Intact | Condition::Torn => false,
            Condition::Unproven => marks.has_wal_of_version_8,
            Condition::Damaged => true,
        });
        damaged.map(|(name, _)| *name).collect()
    }

    /// The names of the files whose last frame is incomplete.
    pub fn torn(&self) -> Vec<&'static str> {
        let torn = self.0.iter().filter(|(_, it)| *it == Condition::Torn);
        torn.map(|(name, _)| *name).collect()
    }
}

/// What a replay would find.
#[derive(Default)]
pub(crate) struct Preview {
    /// The files that it would change.
    pub incomplete: Vec<PathBuf>,
    pub conditions: Conditions,
    /// Why the log cannot be read, which stops a start.
    pub error: Option<io::Error>,
    /// Why `incomplete` may lack files: a segment cannot be opened, a read failed, or a running node has reused the log.
    pub failed_comparison: Option<io::Error>,
}

/// By path within the data directory.
type Segments<'a> = BTreeMap<&'a str, Arc<dyn DiskFile>>;

impl<'a> Log<'a> {
    /// Reads the log once. `dir` is the state log's directory.
    fn survey(disk: &'a dyn Disk, dir: &'a Path) -> io::Result<Self> {
        let (mut files, mut conditions, mut paths) = (Vec::new(), Vec::new(), BTreeSet::new());
        for name in FILE_NAMES {
            if !disk.is_file(&dir.join(name))? {
                conditions.push((name, Condition::Unproven));
                continue;
            }
            let file = disk.open(&dir.join(name), OpenMode::Read)?;
            let scan = Scan::of(file.as_ref(), |path, _, _| {
                if !paths.contains(path) {
                    paths.insert(path.to_owned());
                }
                Ok(())
            })?;
            conditions.push((name, scan.condition));
            files.push((file, scan));
        }
        let data = disk::parent(dir)?;
        paths.retain(|path| {
            let mut parts = Path::new(path).components();
            // If the check fails, keep the path: opening it will report the error.
            parts.all(|part| matches!(part, Component::Normal(_)))
                && disk.is_file(&data.join(path)).unwrap_or(true)
        });
        Ok(Self {
            disk,
            data,
            files,
            segments: paths.into_iter().collect(),
            conditions: Conditions(conditions),
        })
    }

    /// Calls `each` for the writes to these segments, and returns their files.
    fn pass<'s>(
        &self,
        segments: &'s [String],
        mode: OpenMode,
        mut each: impl FnMut(&'s str, &dyn DiskFile, u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<Segments<'s>> {
        let mut files = Segments::new();
        for path in segments {
            files.insert(path, self.disk.open(&self.data.join(path), mode)?);
        }
        for (log, scan) in &self.files {
            scan.repeat(log.as_ref(), |path, pos, bytes| {
                match files.get_key_value(path) {
                    Some((path, file)) => each(path, file.as_ref(), pos, bytes),
                    None => Ok(()),
                }
            })?;
        }
        Ok(files)
    }
}

/// The end of a segment's last write, which waits for the next write to complete its page. Before it changes a part of a page that
/// is not cached, the system reads that page, which would cost one disk operation for each batch.
#[derive(Default)]
struct PartialPage {
    pos: u64,
    bytes: Vec<u8>,
}

impl PartialPage {
    /// Passes `bytes` to `write`, after what was held back, but for those beyond the last page boundary.
    fn append(
        &mut self,
        pos: u64,
        bytes: &[u8],
        write: impl Fn(&[u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        if pos != self.pos + self.bytes.len() as u64 {
            self.write_all_but(0, &write)?;
            self.pos = pos;
        }
        self.bytes.extend_from_slice(bytes);
        let in_last_page = (self.pos + self.bytes.len() as u64) % PAGE_BYTES;
        self.write_all_but(in_last_page as usize, write)
    }

    fn write_all_but(
        &mut self,
        kept: usize,
        write: impl Fn(&[u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let length = self.bytes.len().saturating_sub(kept);
        if length > 0 {
            write(&self.bytes[..length], self.pos)?;
            self.bytes.drain(..length);
            self.pos += length as u64;
        }
        Ok(())
    }
}

/// Repeats the writes in their segments and syncs those, then empties the WAL. Blocks.
pub(in crate::statelog) fn replay(
    io: &Io,
    dir: &Path,
    state: &NodeState,
    marks: &FileMarks,
) -> io::Result<()> {
    replay_and_empty(io, dir, state, marks).map_err(|error| {
        let reason = format!(
            "the replay of the write-ahead log failed, and the next start repeats it: {error}"
        );
        io::Error::new(error.kind(), reason)
    })
}

fn replay_and_empty(io: &Io, dir: &Path, state: &NodeState, marks: &FileMarks) -> io::Result<()> {
    let disk = io.disk.as_ref();
    let log = Log::survey(disk, dir)?;
    let write = |file: &dyn DiskFile, bytes: &[u8], pos| {
        io.space
            .with_reserve(disk, || file.write_all_at(&[bytes], pos))
    };
    for some in log.segments.chunks(SEGMENTS_PER_PASS) {
        let mut ends = BTreeMap::<&str, PartialPage>::new();
        // Write even if the file seems to have these bytes: after a failed sync, the page cache may hold data that the disk
        // lacks.
        let files = log.pass(some, OpenMode::Write, |path, file, pos, bytes| {
            let end = ends.entry(path).or_default();
            end.append(pos, bytes, |bytes, pos| write(file, bytes, pos))
        })?;
        for (path, mut end) in ends {
            end.write_all_but(0, |bytes, pos| write(files[path].as_ref(), bytes, pos))?;
        }
        sync_together(files.into_values().map(Ok))?;
    }
    let Log {
        data,
        files,
        segments,
        conditions,
        ..
    } = log;
    drop(files);
    if !segments.is_empty() {
        tracing::info!(segments = segments.len(), "replayed the write-ahead log");
    }
    let groups = dependent_groups(state);
    if !groups.is_empty() {
        for name in conditions.torn() {
            tracing::warn!(path = %dir.join(name).display(), "the write-ahead log ends in an incomplete frame; a crash during a write is harmless, but damage there may have cost this node its last batches");
        }
        for name in conditions.damaged(marks) {
            let (path, failed) = (
                dir.join(name),
                format!("{name} of the write-ahead log was damaged"),
            );
            let add = || suspect::add(disk, data, &failed, &groups);
            io.space.with_reserve(disk, add)?;
            if !disk.is_file(&path)? {
                tracing::warn!(path = %path.display(), "a file of the write-ahead log is missing");
                continue;
            }
            let aside = io.space.with_reserve(disk, || {
                Quarantine::new(disk, data, io.clock.now_micros())
                    .set_aside(&path, &format!("state-{name}"))
            })?;
            tracing::warn!(aside = %aside.display(), "the write-ahead log is damaged; only its intact frames were replayed");
        }
    }
    for path in FILE_NAMES.map(|name| dir.join(name)) {
        if marks.has_wal_of_version_8 {
            io.space.with_reserve(disk, || leave_empty(disk, &path))?;
        } else if disk.is_file(&path)? {
            // Empty the file durably first. A power loss could undo the unsynced removal, and old writes would be replayed after a
            // truncation.
            disk.open(&path, OpenMode::Truncate)?.sync_all()?;
            disk.remove_file(&path)?;
        }
    }
    Ok(())
}

/// The Raft groups whose last writes may be only in the log. A clean shutdown syncs a group's segments.
pub(crate) fn dependent_groups(state: &NodeState) -> Vec<u64> {
    let unclean = state.groups.iter().filter(|(_, kept)| kept.clean.is_none());
    unclean.map(|(group, _)| *group).collect()
}

/// Writes nothing.
pub(crate) fn preview(disk: &dyn Disk, dir: &Path) -> Preview {
    let log = match Log::survey(disk, dir) {
        Ok(log) => log,
        Err(error) => {
            return Preview {
                error: Some(error),
                ..Preview::default()
            };
        }
    };
    let (mut incomplete, mut failed_comparison) = (BTreeSet::new(), None);
    for some in log.segments.chunks(SEGMENTS_PER_PASS) {
        let compared = log.pass(some, OpenMode::Read, |path, file, pos, bytes| {
            if !file
                .read_to_vec(bytes.len(), pos)
                .is_ok_and(|found| found == bytes)
            {
                incomplete.insert(path);
            }
            Ok(())
        });
        failed_comparison = failed_comparison.or(compared.err());
    }
    Preview {
        incomplete: incomplete.iter().map(|path| log.data.join(path)).collect(),
        conditions: log.conditions,
        error: None,
        failed_comparison,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn only_the_ends_of_a_run_of_writes_change_a_part_of_a_page() {
        let (writes, mut end) = (RefCell::new(Vec::new()), PartialPage::default());
        let write = |bytes: &[u8], pos| {
            writes.borrow_mut().push(pos..pos + bytes.len() as u64);
            Ok(())
        };
        for (pos, length) in [(100, 5000), (5100, 10), (5110, 9000), (50, 20)] {
            end.append(pos, &vec![1; length], write).unwrap();
        }
        end.write_all_but(0, write).unwrap();
        assert_eq!(
            writes.take(),
            [100..4096, 4096..12288, 12288..14110, 50..70]
        );
    }
}
