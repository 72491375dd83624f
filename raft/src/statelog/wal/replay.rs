//! Replays the write-ahead log into the segments at start-up.
//!
//! A damaged frame may have held any replica's last acknowledged batches, which nothing else records. So the replicas become suspect.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use super::{FILE_NAMES, frame, sync_together};
use crate::datadir::quarantine::Quarantine;
use crate::datadir::suspect;
use crate::disk::{self, Disk, DiskFile, Io, OpenMode};
use crate::statelog::NodeState;

/// The log is read once for each so many segments, which bounds the open files and needs no memory for its contents.
const SEGMENTS_PER_PASS: usize = 128;
const PAGE_BYTES: u64 = 4096;

/// The files of a log that a node has left.
struct Log<'a> {
    disk: &'a dyn Disk,
    data: &'a Path,
    files: Vec<(&'static str, Arc<dyn DiskFile>)>,
}

struct Survey {
    /// The files that have writes in the log and still exist, with the number of those writes.
    segments: Vec<(String, u64)>,
    /// The names of the log's damaged files.
    damaged: Vec<&'static str>,
}

/// What a replay would find.
#[derive(Default)]
pub(crate) struct Preview {
    /// The files that it would change.
    pub incomplete: Vec<PathBuf>,
    /// The names of the log's damaged files.
    pub damaged: Vec<&'static str>,
}

/// By path within the data directory.
type Segments<'a> = BTreeMap<&'a str, Arc<dyn DiskFile>>;

impl<'a> Log<'a> {
    /// `dir` is the state log's directory.
    fn open(disk: &'a dyn Disk, dir: &'a Path) -> io::Result<Self> {
        let mut files = Vec::new();
        for name in FILE_NAMES {
            let path = dir.join(name);
            if disk.is_file(&path)? {
                files.push((name, disk.open(&path, OpenMode::Read)?));
            }
        }
        let data = disk::parent(dir)?;
        Ok(Self { disk, data, files })
    }

    /// Returns the names of the damaged files.
    fn for_each_write(
        &self,
        mut each: impl FnMut(&str, u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<Vec<&'static str>> {
        let mut damaged = Vec::new();
        for (name, file) in &self.files {
            if frame::for_each_write(file.as_ref(), &mut each)? {
                damaged.push(*name);
            }
        }
        Ok(damaged)
    }

    fn survey(&self) -> io::Result<Survey> {
        let mut counts = BTreeMap::<String, u64>::new();
        let damaged = self.for_each_write(|path, _, _| {
            match counts.get_mut(path) {
                Some(count) => *count += 1,
                None => _ = counts.insert(path.to_owned(), 1),
            }
            Ok(())
        })?;
        counts.retain(|path, _| {
            let mut parts = Path::new(path).components();
            // If the check fails, keep the path: opening it will report the error.
            parts.all(|part| matches!(part, Component::Normal(_)))
                && self.disk.is_file(&self.data.join(path)).unwrap_or(true)
        });
        let segments = counts.into_iter().collect();
        Ok(Survey { segments, damaged })
    }

    /// Calls `each` for the writes to these segments, and returns their files.
    fn pass<'s>(
        &self,
        segments: &'s [(String, u64)],
        mode: OpenMode,
        mut each: impl FnMut(&'s str, &dyn DiskFile, u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<Segments<'s>> {
        let mut files = Segments::new();
        for (path, _) in segments {
            files.insert(path, self.disk.open(&self.data.join(path), mode)?);
        }
        let mut writes = 0;
        self.for_each_write(|path, pos, bytes| {
            let Some((path, file)) = files.get_key_value(path) else {
                return Ok(());
            };
            writes += 1;
            each(path, file.as_ref(), pos, bytes)
        })?;
        match writes == segments.iter().map(|(_, count)| count).sum::<u64>() {
            true => Ok(files),
            false => Err(io::Error::other("two reads of the write-ahead log differ")),
        }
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

/// Repeats the writes in their segments and syncs those, then deletes the WAL files. Blocks.
pub(in crate::statelog) fn replay(io: &Io, dir: &Path, state: &NodeState) -> io::Result<()> {
    replay_and_delete(io, dir, state).map_err(|error| {
        let reason = format!(
            "the replay of the write-ahead log failed, and the next start repeats it: {error}"
        );
        io::Error::new(error.kind(), reason)
    })
}

fn replay_and_delete(io: &Io, dir: &Path, state: &NodeState) -> io::Result<()> {
    let disk = io.disk.as_ref();
    let log = Log::open(disk, dir)?;
    let Survey { segments, damaged } = log.survey()?;
    let write = |file: &dyn DiskFile, bytes: &[u8], pos| {
        io.space
            .with_reserve(disk, || file.write_all_at(&[bytes], pos))
    };
    for some in segments.chunks(SEGMENTS_PER_PASS) {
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
    let Log { data, files, .. } = log;
    drop(files);
    if !segments.is_empty() {
        tracing::info!(segments = segments.len(), "replayed the write-ahead log");
    }
    let groups = dependent_groups(state);
    for name in damaged.into_iter().filter(|_| !groups.is_empty()) {
        let failed = format!("{name} of the write-ahead log was damaged");
        let aside = io.space.with_reserve(disk, || {
            suspect::add(disk, data, &failed, &groups)?;
            Quarantine::new(disk, data, io.clock.now_micros())
                .set_aside(&dir.join(name), &format!("state-{name}"))
        })?;
        tracing::warn!(aside = %aside.display(), "the write-ahead log is damaged; only its intact frames were replayed");
    }
    for path in FILE_NAMES.map(|name| dir.join(name)) {
        // Empty the file durably first. A power loss could undo the unsynced removal, and old writes would be replayed after a
        // truncation.
        if disk.is_file(&path)? {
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
pub(crate) fn preview(disk: &dyn Disk, dir: &Path) -> io::Result<Preview> {
    let (log, mut incomplete) = (Log::open(disk, dir)?, BTreeSet::new());
    let Survey { segments, damaged } = log.survey()?;
    for some in segments.chunks(SEGMENTS_PER_PASS) {
        log.pass(some, OpenMode::Read, |path, file, pos, bytes| {
            if !file
                .read_to_vec(bytes.len(), pos)
                .is_ok_and(|found| found == bytes)
            {
                incomplete.insert(path);
            }
            Ok(())
        })?;
    }
    let incomplete = incomplete.iter().map(|path| log.data.join(path)).collect();
    Ok(Preview {
        incomplete,
        damaged,
    })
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
