//! Makes a compressed history file from the plain one that it replaced, if no other replica can give it.
//!
//! A replica keeps the plain file, or its segment, until it has the compressed one. After the loss of a majority that is the only
//! copy of the batches. Another version of zstd may write other bytes; the rebuild then fails, and the plain file stays.

use std::io;
use std::io::ErrorKind::{InvalidData, NotFound};
use std::path::Path;

use imprint_proto::envelope;

use super::copier::quarantine_segment;
use super::{Directory, FileWriter, Scratch};
use crate::disk::{OpenMode, is_media_error};
use crate::journal::history::Row;
use crate::journal::history::index::FileIndex;
use crate::journal::scan::reader::SegmentReader;

/// Returns the synced files of `row`, or `None` if the replica has no usable plain copy now. `plain` is what
/// [`crate::journal::history::Catalog::plain_row`] gives for `row`. Blocks.
///
/// # Errors
/// `InvalidData` if the plain copy does not give these files; it then outlasts giving them up. Other errors say nothing about it.
pub(super) fn rebuild(
    directory: &Directory,
    row: &Row,
    plain: &Row,
    scratch: Scratch,
) -> io::Result<Option<Scratch>> {
    let journal = directory.journal();
    let dir = journal.history_dir();
    if let Some(index) = FileIndex::of_replaced(directory.disk(), &dir, plain)? {
        let path = dir.join(plain.segment_name());
        return compress(directory, row, &path, &index, scratch).map(Some);
    }
    let (built, segment) = match directory.build_from_segment(plain.offsets()) {
        Err(error) if matches!(error.kind(), NotFound | InvalidData) => return Ok(None),
        // The journal has read the segment again, and recorded an error that lasts.
        Err(error) if is_media_error(&error) && journal.is_damaged() => return Ok(None),
        found => found?,
    };
    let index = envelope::decode_checked(built.index).map_err(io::Error::other)?;
    match compress(directory, row, &segment, &index, scratch) {
        // If an operator gives up the file, the journal deletes this intact segment.
        Err(error) if error.kind() == InvalidData => {
            quarantine_segment(directory, &segment).and(Err(error))
        }
        compressed => compressed.map(Some),
    }
}

/// Fails with `InvalidData` if `plain` is damaged or gives other bytes, but not if the output can't be written.
fn compress(
    directory: &Directory,
    row: &Row,
    plain: &Path,
    index: &FileIndex,
    scratch: Scratch,
) -> io::Result<Scratch> {
    let of_input = |error: io::Error| match is_media_error(&error) {
        true => io::Error::new(InvalidData, error),
        false => error,
    };
    let (disk, group) = (directory.disk(), directory.journal().group());
    let file = disk.open(plain, OpenMode::Read).map_err(of_input)?;
    let mut reader =
        SegmentReader::resume(file.as_ref(), group, 0, row.offsets(), 0).map_err(of_input)?;
    let (mut writer, mut offset) = (FileWriter::compressed(scratch, row.from)?, row.from);
    while offset < row.to {
        let read = reader.next_batch().map_err(of_input)?;
        let batch = read.map_err(|damage| io::Error::new(InvalidData, damage))?;
        writer.push(&batch)?;
        offset = batch.next_offset();
    }
    let (_, scratch) = writer.finish(&index.aborted)?;
    for (path, file) in scratch.paths().iter().zip([row.segment, row.index]) {
        directory.verify_and_sync(path, file)?;
    }
    Ok(scratch)
}
