//! Handles segments that are removed, moved or replaced while the journal is open.
//!
//! A missing sealed segment is marked as damaged. The active segment is still open, but its data would vanish with the process,
//! so it is rewritten from the open file. That needs no other replica. A file that replaced it is quarantined.

use std::io;
use std::sync::Arc;

use super::integrity::damage::Sidecar;
use super::quarantine::{Quarantine, QuarantineReason};
use super::segment::Segment;
use super::writer::Work;
use super::{CheckError, Journal, SegmentInfo};
use crate::disk::{DiskFile, OpenMode, is_no_space};

/// Bytes copied between syncs. A single sync of a large file could be mistaken for a hung disk.
const COPY_CHUNK_BYTES: usize = 8 << 20;

type ActiveFile = (Arc<Segment>, Arc<dyn DiskFile>);

impl Journal {
    /// Whether the active segment's open file was removed, moved or replaced. Blocks briefly.
    pub fn writes_without_name(&self) -> io::Result<bool> {
        Ok(self.active_file_if_unlinked()?.is_some())
    }

    /// Rewrites the active segment from its open file if that was removed, moved or replaced. Runs in order with the appends.
    /// On a full disk it logs an error and changes nothing. A closed journal does nothing.
    pub async fn name_again(self: &Arc<Self>) -> io::Result<()> {
        self.queue_relink();
        self.drain().await
    }

    /// As [`Journal::name_again`], without waiting.
    pub(crate) fn queue_relink(self: &Arc<Self>) {
        self.enqueue(vec![Self::relink_work()]);
    }

    /// The writer's work item for [`Journal::name_again`].
    pub(super) fn relink_work() -> Work {
        Work::FileOp(Box::new(|journal| {
            let Some((segment, file)) = journal.active_file_if_unlinked()? else {
                return Ok(());
            };
            match journal.restore_unlinked_segment(&segment, file.as_ref()) {
                Err(error) if is_no_space(&error) => {
                    tracing::error!(
                        group = journal.group, path = %segment.path().display(), %error,
                        "the active segment was unlinked, and there is no disk space to rewrite it"
                    );
                    Ok(())
                }
                written => written,
            }
        }))
    }

    /// Marks sealed segments whose files were removed or replaced as damaged, and returns how many it marked. Only a file that
    /// is missing or has the wrong length is checked in full. Blocks.
    pub fn mark_vanished(&self) -> io::Result<usize> {
        self.mark_vanished_among(&self.segments())
    }

    /// As [`Journal::mark_vanished`], for only these segments.
    pub(crate) fn mark_vanished_among(&self, segments: &[SegmentInfo]) -> io::Result<usize> {
        let sealed = segments.iter().filter(|s| s.sealed);
        let disk = self.io.disk.as_ref();
        let mut found = 0;
        for segment in sealed {
            let is_there = disk
                .file_len(&segment.path)
                .is_ok_and(|len| len == segment.bytes);
            if is_there || !self.damage.of_segment(segment.base_offset).is_empty() {
                continue;
            }
            match self.check_segment(segment.base_offset, &mut |_| true) {
                Ok(checked) => found += usize::from(!checked.damage.is_empty()),
                // Trimmed meanwhile.
                Err(CheckError::NoSegment(_) | CheckError::NotSealed(_) | CheckError::Stopped) => {}
                Err(CheckError::Io(error)) => return Err(error),
            }
        }
        Ok(found)
    }

    /// The active segment and its open file. `None` before the first append and during a roll.
    pub(super) fn active_file_if_open(&self) -> Option<ActiveFile> {
        let inner = self.inner.lock();
        let segments = inner.metadata.segments.iter().rev();
        // Segments are sealed in order.
        let unsealed = segments.take_while(|segment| !segment.with(|body| body.sealed));
        unsealed.cloned().find_map(|segment| {
            let file = segment.with(|body| body.file.clone().filter(|_| !body.sealed))?;
            Some((segment, file))
        })
    }

    /// The active segment, if its path no longer leads to its open file.
    fn active_file_if_unlinked(&self) -> io::Result<Option<ActiveFile>> {
        let Some((segment, file)) = self.active_file_if_open() else {
            return Ok(None);
        };
        let named = self.io.disk.file_id(&segment.path())?;
        Ok((named != Some(file.id()?)).then_some((segment, file)))
    }

    fn restore_unlinked_segment(&self, segment: &Segment, file: &dyn DiskFile) -> io::Result<()> {
        let (disk, path) = (self.io.disk.as_ref(), segment.path());
        disk.create_dir_all(&self.dir)?;
        let aside = Sidecar::RepairOutput.path(&path);
        if let Err(error) = copy_file(file, disk.open(&aside, OpenMode::Truncate)?.as_ref()) {
            // If this fails too, the next start removes the file.
            drop(disk.remove_file(&aside));
            return Err(error);
        }
        if disk.exists(&path)? {
            Quarantine::of(disk, &self.dir, self.group)?
                .move_file(QuarantineReason::Foreign, &path)?;
        }
        disk.rename(&aside, &path)?;
        disk.sync_dir(&self.dir)?;
        let named = disk.open(&path, OpenMode::Write)?;
        segment.activate(&self.io, named);
        tracing::error!(
            group = self.group, path = %path.display(), bytes = file.len()?,
            "the active segment was removed, moved or replaced, and has been rewritten from the open file; leave the files of a \
         running node alone"
        );
        Ok(())
    }
}

fn copy_file(from: &dyn DiskFile, to: &dyn DiskFile) -> io::Result<()> {
    let len = from.len()?;
    let mut piece = vec![0; COPY_CHUNK_BYTES.min(usize::try_from(len).unwrap_or(COPY_CHUNK_BYTES))];
    let mut at = 0;
    while at < len {
        let got = from.read_at(&mut piece, at)?;
        if got == 0 {
            break;
        }
        to.write_all_at(&[&piece[..got]], at)?;
        to.sync_data()?;
        at += got as u64;
    }
    to.sync_all()
}
