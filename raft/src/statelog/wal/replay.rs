//! Replays the write-ahead log into the segments at start-up.
//!
//! A damaged frame or a missing file may have held any replica's last acknowledged batches, which nothing else records. So the replicas become suspect.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use super::file::{leave_empty, open_or_create};
use super::header::{self, Condition};
use super::scan::{Reach, scan};
use super::{FILE_NAMES, MAX_SYNCED_TOGETHER, sync_together};
use crate::datadir::quarantine::Quarantine;
use crate::datadir::suspect;
use crate::disk::{self, Disk, DiskFile, Io, OpenMode};
use crate::statelog::NodeState;
use crate::statelog::history::FileMarks;

const PAGE_BYTES: u64 = 4096;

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
    /// Why `incomplete` may lack files: a segment cannot be opened.
    pub failed_comparison: Option<io::Error>,
}

/// Calls `each` with the path, position and bytes of every write in the log. `dir` is the state log's directory.
fn read_log(
    disk: &dyn Disk,
    dir: &Path,
    reach: Reach,
    mut each: impl FnMut(&str, u64, &[u8]) -> io::Result<()>,
) -> io::Result<Conditions> {
    let mut conditions = Vec::new();
    for name in FILE_NAMES {
        let path = dir.join(name);
        let condition = match disk.is_file(&path)? {
            true => scan(disk.open(&path, OpenMode::Read)?.as_ref(), reach, &mut each)?,
            false => Condition::Unproven,
        };
        conditions.push((name, condition));
    }
    Ok(Conditions(conditions))
}

/// The file that a write names, if it is within the data directory and still exists.
fn existing_segment(disk: &dyn Disk, data: &Path, name: &str) -> Option<PathBuf> {
    let mut parts = Path::new(name).components();
    let path = data.join(name);
    // If the check fails, keep the path: opening it will report the error.
    let exists = parts.all(|part| matches!(part, Component::Normal(_)))
        && disk.is_file(&path).unwrap_or(true);
    exists.then_some(path)
}

/// The segments that a replay writes to. One of each replica is open, as in a running node.
struct Segments<'a> {
    io: &'a Io,
    data: &'a Path,
    /// By the replica's directory.
    open: BTreeMap<String, OpenSegment>,
    opened: usize,
}

struct OpenSegment {
    /// The path within the data directory.
    name: String,
    file: Arc<dyn DiskFile>,
    end: PartialPage,
}

impl Segments<'_> {
    /// Writes even if the file seems to have these bytes: after a failed sync, the page cache may hold data that the disk lacks.
    fn write(&mut self, name: &str, pos: u64, bytes: &[u8]) -> io::Result<()> {
        let (io, replica) = (self.io, name.rsplit_once('/').map_or("", |(dir, _)| dir));
        if self.open.get(replica).is_none_or(|open| open.name != name) {
            let Some(path) = existing_segment(io.disk.as_ref(), self.data, name) else {
                return Ok(());
            };
            close(io, self.open.remove(replica))?;
            let segment = OpenSegment {
                name: name.to_owned(),
                file: self.open_file(&path)?,
                end: PartialPage::default(),
            };
            self.open.insert(replica.to_owned(), segment);
            self.opened += 1;
        }
        let OpenSegment { file, end, .. } = self.open.get_mut(replica).expect("it is open");
        end.append(pos, bytes, |bytes, pos| write_at(io, &**file, bytes, pos))
    }

    fn open_file(&mut self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        match self.io.disk.open(path, OpenMode::Write) {
            // An offline tool may have a lower limit than the node.
            Err(error) if disk::is_out_of_descriptors(&error) => {
                self.close_all()?;
                self.io.disk.open(path, OpenMode::Write)
            }
            opened => opened,
        }
    }

    fn close_all(&mut self) -> io::Result<()> {
        close(self.io, std::mem::take(&mut self.open).into_values())
    }
}

/// Writes what these segments hold back, and syncs them.
fn close(io: &Io, segments: impl IntoIterator<Item = OpenSegment>) -> io::Result<()> {
    let files = segments.into_iter().map(|segment| {
        let OpenSegment { file, mut end, .. } = segment;
        let written = end.write_all_but(0, |bytes, pos| write_at(io, &*file, bytes, pos));
        written.map(|()| file)
    });
    sync_together(files, MAX_SYNCED_TOGETHER)
}

fn write_at(io: &Io, file: &dyn DiskFile, bytes: &[u8], pos: u64) -> io::Result<()> {
    let write = || file.write_all_at(&[bytes], pos);
    io.space.with_reserve(io.disk.as_ref(), write)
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
            // A new buffer, since thousands of segments may be open.
            self.bytes = self.bytes[length..].to_vec();
            self.pos += length as u64;
        }
        Ok(())
    }
}

/// Repeats the writes in their segments and syncs those, then empties the WAL. Returns the size that its files had. Blocks.
pub(in crate::statelog) fn replay(
    io: &Io,
    dir: &Path,
    state: &NodeState,
    marks: &FileMarks,
) -> io::Result<u64> {
    replay_and_empty(io, dir, state, marks).map_err(|error| {
        let reason = format!(
            "the replay of the write-ahead log failed, and the next start repeats it: {error}"
        );
        io::Error::new(error.kind(), reason)
    })
}

fn replay_and_empty(io: &Io, dir: &Path, state: &NodeState, marks: &FileMarks) -> io::Result<u64> {
    let disk = io.disk.as_ref();
    let data = disk::parent(dir)?;
    let mut segments = Segments {
        io,
        data,
        open: BTreeMap::new(),
        opened: 0,
    };
    let groups = dependent_groups(state);
    // The rest of a file is searched only for damage, which then concerns nobody.
    let reach = match groups.is_empty() {
        true => Reach::FirstRun,
        false => Reach::WholeFile,
    };
    let conditions = read_log(disk, dir, reach, |name, pos, bytes| {
        segments.write(name, pos, bytes)
    })?;
    segments.close_all()?;
    if segments.opened > 0 {
        tracing::info!(segments = segments.opened, "replayed the write-ahead log");
    }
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
                // Health learns of a possible loss from the quarantine.
                let create = || open_or_create(disk, &path)?.sync_all();
                io.space.with_reserve(disk, create)?;
            }
            let aside = io.space.with_reserve(disk, || {
                Quarantine::new(disk, data, io.clock.now_micros())
                    .set_aside(&path, &format!("state-{name}"))
            })?;
            tracing::warn!(aside = %aside.display(), "the write-ahead log is damaged; only its intact frames were replayed");
        }
    }
    let file_bytes = last_file_size(disk, dir)?;
    for path in FILE_NAMES.map(|name| dir.join(name)) {
        if marks.has_wal_of_version_8 {
            io.space
                .with_reserve(disk, || leave_empty(disk, &path, file_bytes))?;
        } else if disk.is_file(&path)? {
            // Empty the file durably first. A power loss could undo the unsynced removal, and old writes would be replayed after a
            // truncation.
            disk.open(&path, OpenMode::Truncate)?.sync_all()?;
            disk.remove_file(&path)?;
        }
    }
    Ok(file_bytes)
}

/// The size of the larger file when the log was last in use.
fn last_file_size(disk: &dyn Disk, dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for path in FILE_NAMES.map(|name| dir.join(name)) {
        if disk.is_file(&path)? {
            let file = disk.open(&path, OpenMode::Read)?;
            bytes = bytes.max(header::recorded_len(file.as_ref())?);
        }
    }
    Ok(bytes)
}

/// The Raft groups whose last writes may be only in the log. A clean shutdown syncs a group's segments.
pub(crate) fn dependent_groups(state: &NodeState) -> Vec<u64> {
    let unclean = state.groups.iter().filter(|(_, kept)| kept.clean.is_none());
    unclean.map(|(group, _)| *group).collect()
}

/// The writes that a replay would make in `segment`, by position. Writes nothing.
pub(crate) fn writes_of(
    disk: &dyn Disk,
    dir: &Path,
    segment: &Path,
) -> io::Result<BTreeMap<u64, Vec<u8>>> {
    let (data, mut writes) = (disk::parent(dir)?, BTreeMap::new());
    read_log(disk, dir, Reach::FirstRun, |name, pos, bytes| {
        if data.join(name) == segment {
            writes.insert(pos, bytes.to_vec());
        }
        Ok(())
    })?;
    Ok(writes)
}

/// Writes nothing.
pub(crate) fn preview(disk: &dyn Disk, dir: &Path) -> Preview {
    let data = dir.parent().unwrap_or(dir);
    let (mut incomplete, mut failed_comparison) = (BTreeSet::new(), None);
    let read = read_log(disk, dir, Reach::WholeFile, |name, pos, bytes| {
        let Some(path) = existing_segment(disk, data, name) else {
            return Ok(());
        };
        match disk.open(&path, OpenMode::Read) {
            Ok(file) => {
                let found = file.read_to_vec(bytes.len(), pos);
                if !found.is_ok_and(|found| found == bytes) {
                    incomplete.insert(path);
                }
            }
            Err(error) => failed_comparison = Some(error),
        }
        Ok(())
    });
    match read {
        Ok(conditions) => Preview {
            incomplete: incomplete.into_iter().collect(),
            conditions,
            error: None,
            failed_comparison,
        },
        Err(error) => Preview {
            error: Some(error),
            ..Preview::default()
        },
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
