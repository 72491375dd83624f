//! Finds out up to which offset a replica has only the files that its manifest names.

use std::io;

use super::{Directory, TEMPORARY_SUFFIX, leading_number};
use crate::journal::history::Row;

/// The endings of the files that hold batches, and whose names begin with their first offset.
const BATCH_FILES: [&str; 2] = [".seg", ".seg.mend"];

impl Directory {
    /// The first offset of any segment or replaced history file. It goes by the directories, since a
    /// replaced file stays for a while. Makes the deletions durable. Blocks.
    pub fn first_unnamed(&self) -> io::Result<u64> {
        // A file that is being built or copied may have any offsets, and may come from an older manifest.
        if !self.inventory.lock().live_scratch_ids.is_empty() {
            return Ok(0);
        }
        let (disk, manifest) = (self.disk(), self.journal.manifest());
        let mut lowest = u64::MAX;
        let history = self.journal.history_dir();
        // In the order in which an adoption moves batches, so that none is missed on its way.
        for dir in [self.journal.dir(), history.as_path()] {
            if !disk.exists(dir)? {
                continue;
            }
            for name in disk.list(dir)? {
                // Any other name is not one that a replica gives to its batches.
                let Some(from) = leading_number(&name) else {
                    continue;
                };
                if name.ends_with(TEMPORARY_SUFFIX) {
                    return Ok(0);
                }
                let is_named = |row: &Row| row.segment_name() == name;
                if BATCH_FILES.iter().any(|ending| name.ends_with(ending))
                    && !manifest.row_at(from).is_some_and(is_named)
                {
                    lowest = lowest.min(from);
                }
            }
            self.sync_dir(dir)?;
        }
        Ok(lowest)
    }
}
