//! Makes a file that no other replica can give: an index from its history file, or a compressed file from the plain one that it replaced.
//!
//! A replica keeps the plain file, or its segment, until it has the compressed one. After the loss of a majority that is the only
//! copy of the batches. Another version of zstd may write other bytes; the rebuild then fails, and the plain file stays.

use std::io;
use std::io::ErrorKind::NotFound;
use std::path::{Path, PathBuf};

use imprint_proto::envelope;

use super::{Directory, FileWriter, History, Scratch};
use crate::disk::{OpenMode, is_damage};
use crate::journal::ReadError;
use crate::journal::history::index::FileIndex;
use crate::journal::history::{IndexDraft, Row};
use crate::journal::scan::reader::SegmentReader;

impl History<'_> {
    /// Makes and installs the index of `row`. False if a marker that aborts one of its transactions is damaged or was
    /// given up. After an error the batches may still be here, so the index must not count as lost.
    pub(super) async fn rebuild_index(&self, row: &Row) -> io::Result<bool> {
        let (directory, input) = (&self.state.directory, row.clone());
        let read = move |directory: &Directory| IndexDraft::of(directory.journal(), &input);
        let draft = directory.run(read).await;
        // If the check confirms damage, the history file itself counts as lost.
        let draft = draft.inspect_err(|_| self.report_damage(row.segment.hash))?;
        let replica = self.state.replica.upgrade().ok_or(NotFound)?;
        let is_local = |later: &Row| directory.has(later.segment.hash);
        let index = match draft
            .finish((self.journal.as_ref(), replica.log()), is_local)
            .await
        {
            Ok(Some(index)) => index,
            Ok(None) | Err(ReadError::Corrupt(_)) => return Ok(false),
            Err(error) => return Err(error.into()),
        };
        let (scratch, name, file) = (self.scratch().await?, row.index_name(), row.index.hash);
        let install = move |directory: &Directory| {
            let output = directory.create(&scratch.index_path())?;
            directory.write(output.as_ref(), &index, 0)?;
            output.sync_all()?;
            directory.install(&scratch.index_path(), &name, file)
        };
        directory.run(install).await?;
        self.state.node.stats.record_repair(0);
        tracing::info!(group = self.group, %file, "the index of a history file was rebuilt");
        Ok(true)
    }
}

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
