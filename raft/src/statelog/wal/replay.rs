//! Replays the write-ahead log into the segments at start-up.

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};

use bytes::Bytes;

use super::{FILE_NAMES, file};
use crate::disk::{self, Disk, Io, OpenMode};

type WritesBySegment = BTreeMap<PathBuf, Vec<(u64, Bytes)>>;

/// The writes to files that still exist. `dir` is the state log's directory.
fn read(disk: &dyn Disk, dir: &Path) -> io::Result<WritesBySegment> {
    let (data, mut writes) = (disk::parent(dir)?, WritesBySegment::new());
    for name in FILE_NAMES {
        let bytes = disk::read_if_file(disk, &dir.join(name))?.unwrap_or_default();
        file::decode(bytes, |path, pos, bytes| {
            if Path::new(path)
                .components()
                .all(|part| matches!(part, Component::Normal(_)))
            {
                writes
                    .entry(data.join(path))
                    .or_default()
                    .push((pos, bytes));
            }
        });
    }
    // If the check fails, keep the path: opening it will report the error.
    writes.retain(|path, _| disk.is_file(path).unwrap_or(true));
    Ok(writes)
}

/// Repeats the writes in their segments and syncs those, then deletes the WAL files. Blocks.
pub(in crate::statelog) fn replay(io: &Io, dir: &Path) -> io::Result<()> {
    let disk = io.disk.as_ref();
    let writes = read(disk, dir)?;
    for (path, writes) in &writes {
        let file = disk.open(path, OpenMode::Write)?;
        // Write even if the file seems to have these bytes: after a failed sync, the page cache may hold data that the disk
        // lacks.
        for (pos, bytes) in writes {
            io.space
                .with_reserve(disk, || file.write_all_at(&[bytes], *pos))?;
        }
        file.sync_data()?;
    }
    if !writes.is_empty() {
        tracing::info!(segments = writes.len(), "replayed the write-ahead log");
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
    let mut incomplete = Vec::new();
    for (path, writes) in read(disk, dir)? {
        let file = disk.open(&path, OpenMode::Read)?;
        let has = |(pos, bytes): &(u64, Bytes)| {
            file.read_to_vec(bytes.len(), *pos)
                .is_ok_and(|found| found == *bytes)
        };
        if !writes.iter().all(has) {
            incomplete.push(path);
        }
    }
    Ok(incomplete)
}
