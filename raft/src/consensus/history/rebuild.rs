//! Makes a compressed history file from the plain one that it replaced, if no other replica can give it.
//!
//! A replica keeps the plain file, or its segment, until it has the compressed one. After the loss of a majority that is the only
//! copy of the batches. Another version of zstd may write other bytes; the rebuild then fails, and the plain file stays.

use std::io;
use std::path::PathBuf;

use imprint_proto::envelope;

use super::{Directory, FileWriter, Scratch};
use crate::disk::{OpenMode, read_file};
use crate::journal::AbortedRange;
use crate::journal::history::Row;
use crate::journal::history::index::FileIndex;
use crate::journal::scan::reader::SegmentReader;

/// Returns the synced files of `row`. `plain` is what [`crate::journal::history::Catalog::plain_row`] gives for it. Blocks.
pub(super) fn rebuild(
    directory: &Directory,
    row: &Row,
    plain: &Row,
    scratch: Scratch,
) -> io::Result<Scratch> {
    let (path, aborted) = find_plain(directory, plain)?;
    let (file, group) = (
        directory.disk().open(&path, OpenMode::Read)?,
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
    let (_, scratch) = writer.finish(&aborted)?;
    for (path, file) in scratch.paths().iter().zip([row.segment, row.index]) {
        directory.verify_and_sync(path, file)?;
    }
    Ok(scratch)
}

/// The file with the batches of `plain`, and their aborted transactions.
fn find_plain(directory: &Directory, plain: &Row) -> io::Result<(PathBuf, Vec<AbortedRange>)> {
    let (disk, prefix) = (directory.disk(), format!("{:020}-", plain.from));
    let decode = |bytes| envelope::decode_checked::<FileIndex>(bytes).map_err(io::Error::other);
    let names = disk.list(&directory.journal().history_dir())?;
    for name in names
        .iter()
        .filter(|name| name.starts_with(&prefix) && name.ends_with(".idx"))
    {
        let index =
            read_file(disk, &directory.path_of(name)).and_then(|bytes| decode(bytes.into()));
        if let Some(index) = index
            .ok()
            .filter(|index| index.segment == plain.segment.hash)
        {
            return Ok((directory.path_of(&plain.segment_name()), index.aborted));
        }
    }
    let (built, path) = directory.build_from_segment(plain.offsets())?;
    Ok((path, decode(built.index)?.aborted))
}
