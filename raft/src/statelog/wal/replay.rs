//! Replays the write-ahead log into the segments at start-up.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use super::{FILE_NAMES, frame, sync_together};
use crate::disk::{self, Disk, DiskFile, Io, OpenMode};

/// The log is read once for each so many segments, which bounds the open files and needs no memory for its contents.
const SEGMENTS_PER_PASS: usize = 128;

/// The files of a log that a node has left.
struct Log<'a> {
    disk: &'a dyn Disk,
    data: &'a Path,
    files: Vec<Arc<dyn DiskFile>>,
}

/// By path within the data directory.
type Segments<'a> = BTreeMap<&'a str, Arc<dyn DiskFile>>;

impl<'a> Log<'a> {
    /// `dir` is the state log's directory.
    fn open(disk: &'a dyn Disk, dir: &'a Path) -> io::Result<Self> {
        let mut files = Vec::new();
        for path in FILE_NAMES.map(|name| dir.join(name)) {
            if disk.is_file(&path)? {
                files.push(disk.open(&path, OpenMode::Read)?);
            }
        }
        let data = disk::parent(dir)?;
        Ok(Self { disk, data, files })
    }

    fn for_each_write(
        &self,
        mut each: impl FnMut(&str, u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.files
            .iter()
            .try_for_each(|file| frame::for_each_write(file.as_ref(), &mut each))
    }

    /// The files that have writes here and still exist, with the number of those writes.
    fn segments(&self) -> io::Result<Vec<(String, u64)>> {
        let mut counts = BTreeMap::<String, u64>::new();
        self.for_each_write(|path, _, _| {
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
        Ok(counts.into_iter().collect())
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

/// Repeats the writes in their segments and syncs those, then deletes the WAL files. Blocks.
pub(in crate::statelog) fn replay(io: &Io, dir: &Path) -> io::Result<()> {
    let disk = io.disk.as_ref();
    let log = Log::open(disk, dir)?;
    let segments = log.segments()?;
    for some in segments.chunks(SEGMENTS_PER_PASS) {
        // Write even if the file seems to have these bytes: after a failed sync, the page cache may hold data that the disk
        // lacks.
        let files = log.pass(some, OpenMode::Write, |_, file, pos, bytes| {
            io.space
                .with_reserve(disk, || file.write_all_at(&[bytes], pos))
        })?;
        sync_together(files.into_values().map(Ok))?;
    }
    drop(log);
    if !segments.is_empty() {
        tracing::info!(segments = segments.len(), "replayed the write-ahead log");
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

/// The files that a replay would change. Writes nothing.
pub(crate) fn incomplete_files(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let (log, mut incomplete) = (Log::open(disk, dir)?, BTreeSet::new());
    let segments = log.segments()?;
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
    Ok(incomplete.iter().map(|path| log.data.join(path)).collect())
}
