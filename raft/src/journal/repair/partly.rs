//! What follows on what was mended in the segment that is written.
//!
//! There a mend ends where all is there that has to be, or where nobody can give more. What the old file holds behind that stays as
//! it is, behind the mended part: the next opening judges it by the same rules as any tail, and asks for more where it must.
//!
//! Why keep a part at all? While a log is closed its replica can give others only what lies before its first hole, since nothing
//! tells the places of what lies behind. Where each replica lacks something else, each stops at its own hole. With every batch
//! that one of them keeps it can give more, so all of them get whole, as long as each batch is whole on one of them.

use std::io;

use super::finish::nonzero_end;
use super::{Ending, Mend, MendError, Output};
use crate::disk::{in_parts, is_lost};

impl Mend {
    /// Keeps what was fetched though more is wanted. Says whether there was anything to keep; always of a log that is closed. Blocks.
    ///
    /// # Errors
    /// As [`Mend::finish`].
    pub fn keep_fetched(self) -> Result<bool, MendError> {
        if self.fetched_batches == 0 || !self.keeps_rest() {
            return Ok(false);
        }
        self.put_in_place().map(|_| true)
    }

    /// Whether the old file's end stays.
    pub(super) fn keeps_rest(&self) -> bool {
        let is_old = self.plan.name.is_some() && self.source.is_some() && self.plan.trusted;
        let is_written = self.range.ending == Ending::Log && self.journal.is_none();
        is_old && is_written && self.outputs.len() <= 1
    }

    /// Copies what the old file holds behind the mended part. What can't be read is left out: a hole like any other.
    pub(super) fn copy_rest(&self, out: &Output) -> io::Result<()> {
        let Some(source) = &self.source else {
            return Ok(());
        };
        let Some(end) = nonzero_end(source.as_ref(), out.len, source.len()?)? else {
            return Ok(());
        };
        let copied = in_parts(source.as_ref(), out.len..end, |bytes, at| {
            out.file.write_all_at(&[bytes], at)
        });
        match copied {
            Err(error) if !is_lost(&error) => return Err(error),
            _ => {}
        }
        out.file.sync_all()
    }
}
