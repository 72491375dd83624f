//! Makes a compressed history file from the plain one that it replaced, if no other replica can give it.
//!
//! A replica keeps the plain file, or its segment, until it has the compressed one. After the loss of a majority that is the only
//! copy of the batches. Another version of zstd may write other bytes; the rebuild then fails, and the plain file stays.

use std::io;
use std::path::Path;

use imprint_proto::envelope;

use super::copier::quarantine_segment;
use super::{Directory, FileWriter, Scratch};
use crate::disk::{OpenMode, is_media_error};
use crate::journal::history::Row;
use crate::journal::history::index::FileIndex;
use crate::journal::scan::reader::SegmentReader;

/// Returns the synced files of `row`. `plain` is what [`crate::journal::history::Catalog::plain_row`] gives for it. Fails with
/// `NotFound` if the replica has no plain copy. Blocks.
pub(super) fn rebuild(
    directory: &Directory,
    row: &Row,
    plain: &Row,
    scratch: Scratch,
) -> io::Result<Scratch> {
    let dir = directory.journal().history_dir();
    if let Some(index) = FileIndex::of_replaced(directory.disk(), &dir, plain)? {
        let path = dir.join(plain.segment_name());
        return compress(directory, row, &path, &index, scratch);
    }
    let (built, segment) = directory.build_from_segment(plain.offsets())?;
    let index = envelope::decode_checked(built.index).map_err(io::Error::other)?;
    let compressed = match compress(directory, row, &segment, &index, scratch) {
        // If an operator gives up the file, the journal deletes this intact segment.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            quarantine_segment(directory, &segment).and(Err(error))
        }
        compressed => compressed,
    };
    // The segment was just read whole. A failed write of the output or the quarantine must not pass for damage to it.
    compressed.map_err(|error| match is_media_error(&error) {
        true => io::Error::other(error),
        false => error,
    })
}

fn compress(
    directory: &Directory,
    row: &Row,
    plain: &Path,
    index: &FileIndex,
    scratch: Scratch,
) -> io::Result<Scratch> {
    let (file, group) = (
        directory.disk().open(plain, OpenMode::Read)?,
        directory.journal().group(),
    );
    let mut reader = SegmentReader::resume(file.as_ref(), group, 0, row.offsets(), 0)?;
    let (mut writer, mut offset) = (FileWriter::compressed(scratch, row.from)?, row.from);
    while offset < row.to {
        let batch = reader
            .next_batch()?
            .map_err(|damage| io::Error::new(io::ErrorKind::InvalidData, damage))?;
        writer.push(&batch)?;
        offset = batch.next_offset();
    }
    let (_, scratch) = writer.finish(&index.aborted)?;
    for (path, file) in scratch.paths().iter().zip([row.segment, row.index]) {
        directory.verify_and_sync(path, file)?;
    }
    Ok(scratch)
}
