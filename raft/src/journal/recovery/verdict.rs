//! Decides whether the end of a log is intact, torn or corrupt. Start-up, rescue and `log check` all ask here.
//!
//! A torn write was never acknowledged, so it may be truncated. Corrupt data may have been acknowledged, so it must come from
//! another replica. The row letters are those of the table in [`super`].

use crate::journal::scan::valid_prefix::ValidPrefix;

/// The state of a segment at the end of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TailVerdict {
    /// Valid batches, then only zeros.
    Intact,
    /// An unfinished write follows the valid batches.
    Torn,
    /// Data below `to_offset` is missing or was changed.
    Corrupt { to_offset: u64 },
    /// Valid batches, but not those that were synced here.
    Foreign,
}

/// Judges a scanned segment, given that all offsets below `synced` are known to have been synced.
pub(crate) fn judge_tail(found: &ValidPrefix, synced: u64) -> TailVerdict {
    let corrupt = |to_offset| TailVerdict::Corrupt { to_offset };
    let is_short = found.next_offset < synced;
    match (
        is_short,
        found.corrupted_after_write,
        found.foreign,
        found.invalid_reason.is_some(),
    ) {
        // Rows d, e, s, t, aa.
        (true, _, _, _) => corrupt(synced),
        // Row al.
        (false, true, _, _) => corrupt(found.next_offset.saturating_add(1)),
        // Row an.
        (false, false, true, _) => TailVerdict::Foreign,
        // Row c.
        (false, false, false, true) => TailVerdict::Torn,
        // Rows b, r.
        (false, false, false, false) => TailVerdict::Intact,
    }
}
