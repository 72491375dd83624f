//! Makes a compressed history file from the plain one that it replaced, if no other replica can give it.
//!
//! A replica keeps the plain file, or its segment, until it has the compressed one. After the loss of a majority that is the only
//! copy of the batches. Another version of zstd may write other bytes; the rebuild then fails, and the plain file stays.

use std::io;
use std::io::ErrorKind::NotFound;
use std::path::{Path, PathBuf};

use imprint_proto::envelope;

use super::{Directory, FileWriter, Scratch};
use crate::disk::{OpenMode, is_damage};
use crate::journal::history::Row;
use crate::journal::history::index::FileIndex;
use crate::journal::scan::reader::SegmentReader;

/// Returns the synced files of `row`, or `None` if the replica has no usable plain copy now. `plain` is what
/// [`crate::journal::history::Catalog::plain_row`] gives for `row`. Blocks.
///
/// # Errors
/// `InvalidData` if an intact plain copy gives other files. Other errors say nothing about it.
pub(super) fn rebuild(
    directory: &Directory,
    row: &Row,
    plain: &Row,
    scratch: Scratch,
) -> io::Result<Option<Scratch>> {
    for verified_copy in [verified_file, verified_segment] {
        let (path, index) = match verified_copy(directory, plain) {
            Err(error) if is_damage(&error) => continue,
            found => found?,
        };
        return compress(directory, row, &path, &index, scratch).map(Some);
    }
    Ok(None)
}

fn verified_file(directory: &Directory, plain: &Row) -> io::Result<(PathBuf, FileIndex)> {
    let dir = directory.journal().history_dir();
    let index = FileIndex::of_replaced(directory.disk(), &dir, plain)?.ok_or(NotFound)?;
    let path = dir.join(plain.segment_name());
    directory.verify(&path, plain.segment)?;
    Ok((path, index))
}

fn verified_segment(directory: &Directory, plain: &Row) -> io::Result<(PathBuf, FileIndex)> {
    let (built, path) = directory.build_from_segment(plain.offsets())?;
    let index = envelope::decode_checked(built.index).map_err(io::Error::other)?;
    Ok((path, index))
}

/// Fails with `InvalidData` only if `plain` gives other bytes. The caller has just verified `plain`, so a failed read proves nothing.
fn compress(
    directory: &Directory,
    row: &Row,
    plain: &Path,
    index: &FileIndex,
    scratch: Scratch,
) -> io::Result<Scratch> {
    let (disk, group) = (directory.disk(), directory.journal().group());
    let file = disk.open(plain, OpenMode::Read)?;
    let mut reader = SegmentReader::resume(file.as_ref(), group, 0, row.offsets(), 0)?;
    let (mut writer, mut offset) = (FileWriter::compressed(scratch, row.from)?, row.from);
    while offset < row.to {
        let batch = reader.next_batch()?.map_err(io::Error::other)?;
        writer.push(&batch)?;
        offset = batch.next_offset();
    }
    let (_, scratch) = writer.finish(&index.aborted)?;
    for (path, file) in scratch.paths().iter().zip([row.segment, row.index]) {
        directory.verify_and_sync(path, file)?;
    }
    Ok(scratch)
}
