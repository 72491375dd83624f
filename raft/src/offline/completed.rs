//! Shows a replica's last segment with the batches that only the write-ahead log has yet, as a start would complete it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::check::STATE;
use super::expanded::read_only;
use crate::datadir::GROUPS;
use crate::disk::{Disk, DiskFile, FileId, OpenMode, overlay};
use crate::journal::SegmentName;
use crate::statelog::wal::replay::writes_of;

/// A file that can only be read.
#[derive(Debug)]
struct CompletedFile {
    file: Arc<dyn DiskFile>,
    /// By position. They do not overlap.
    writes: BTreeMap<u64, Vec<u8>>,
}

/// Opens a file for reading, and completes it if it is the last segment of a replica in a data directory.
pub fn open_completed(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    let file = disk.open(path, OpenMode::Read)?;
    let [_, Some(dir), Some(groups), Some(data)] =
        std::array::from_fn(|up| path.ancestors().nth(up))
    else {
        return Ok(file);
    };
    let is_last = |name: &SegmentName| path.ends_with(name.file_name());
    if !groups.ends_with(GROUPS) || !SegmentName::list(disk, dir)?.last().is_some_and(is_last) {
        return Ok(file);
    }
    let writes = writes_of(disk, &data.join(STATE), path)?;
    Ok(Arc::new(CompletedFile { file, writes }))
}

impl DiskFile for CompletedFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let got = self.file.read_at(buf, pos)?;
        buf[got..].fill(0);
        let end = self.len()?.clamp(pos, pos + buf.len() as u64);
        let before_end = self.writes.range(..end).rev();
        for (at, bytes) in before_end.take_while(|(at, bytes)| **at + bytes.len() as u64 > pos) {
            overlay(buf, pos, bytes, *at);
        }
        Ok((end - pos) as usize)
    }

    fn len(&self) -> io::Result<u64> {
        let last = self.writes.last_key_value();
        let logged = last.map_or(0, |(at, bytes)| at + bytes.len() as u64);
        Ok(self.file.len()?.max(logged))
    }

    fn id(&self) -> io::Result<FileId> {
        self.file.id()
    }

    fn write_all_at(&self, _: &[&[u8]], _: u64) -> io::Result<()> {
        read_only()
    }

    fn sync_data(&self) -> io::Result<()> {
        read_only()
    }

    fn sync_all(&self) -> io::Result<()> {
        read_only()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        read_only()
    }
}
