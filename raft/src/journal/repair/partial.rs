//! Partial repair of the active segment.
//!
//! The repair ends when all synced data is there, or when no peer has more. The rest of the old file is kept, and the next
//! recovery judges it like any tail.
//!
//! A closed replica can serve only the batches before its first hole, because later indexes are unknown. Keeping a partial
//! repair lets it serve more, so replicas with different holes complete each other as long as each batch is intact somewhere.

use std::io;

use super::{Mend, MendError, OutputSegment, RangeEnd};
use crate::disk::{ReadAheadBuffer, ignore_media_error, is_media_error, read_in_chunks};

impl Mend {
    /// Installs an incomplete repair of a closed journal's active segment, keeping the rest of the old file. Returns false, and
    /// changes nothing, for any other repair or if no batch was fetched. Blocks.
    ///
    /// # Errors
    /// As [`Mend::finish`].
    pub fn keep_fetched(self) -> Result<bool, MendError> {
        if self.fetched_batches == 0 || !self.keeps_old_tail() {
            return Ok(false);
        }
        self.verify_and_install().map(|_| true)
    }

    /// Whether the old file's bytes after the repaired part are kept. True only for a closed journal's active segment.
    pub(super) fn keeps_old_tail(&self) -> bool {
        let is_old =
            self.plan.name.is_some() && self.old_file.is_some() && self.plan.reuses_old_batches;
        let is_written = self.validator.range_end == RangeEnd::EndOfLog && self.journal.is_none();
        is_old && is_written && self.outputs.len() <= 1
    }

    /// Copies the old file's bytes after the repaired part. Copying stops at a read error; recovery treats the rest as missing.
    pub(super) fn copy_old_tail(&self, out: &OutputSegment) -> io::Result<()> {
        let Some(source) = &self.old_file else {
            return Ok(());
        };
        // A batch may end in zeros, so those after any other byte are copied too.
        let end = source.len()?;
        let is_zero = ReadAheadBuffer::new(source.as_ref()).is_zero(out.len, end);
        if ignore_media_error(is_zero)? != Some(false) {
            return Ok(());
        }
        let copied = read_in_chunks(source.as_ref(), out.len..end, |bytes, at| {
            out.file.write_all_at(&[bytes], at)
        });
        match copied {
            Err(error) if !is_media_error(&error) => return Err(error),
            _ => {}
        }
        out.file.sync_all()
    }
}
