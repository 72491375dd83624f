//! Where a replica's log is: on its disk, in the bucket, or both.

use std::time::Duration;

use tokio::time::Instant;

use crate::consensus::history::History;

/// How long a failed read is reported, unless another succeeds.
const READ_FAILURE_SHOWN_FOR: Duration = Duration::from_secs(60);

/// One replica's local and uploaded bytes and offsets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TierStatus {
    /// The history files on this disk, and the segments after them.
    pub local_bytes: u64,
    /// The uploaded history files.
    pub remote_bytes: u64,
    /// Those of them that are still on this disk.
    pub evictable_bytes: u64,
    /// The history files and sealed segments that are not uploaded.
    pub lag_bytes: u64,
    /// The last server time of the oldest history file that is not uploaded.
    pub lag_since_us: Option<u64>,
    /// No offset from here on is evicted.
    pub local_start: u64,
    /// The offset after the last uploaded history file.
    pub remote_end: Option<u64>,
    /// The objects that this replica has found missing or altered.
    pub bad_objects: Vec<String>,
    /// Why the last read from the bucket failed, if that was recent.
    pub read_failure: Option<String>,
}

impl History<'_> {
    /// Uses only memory.
    pub fn tier_status(&self) -> TierStatus {
        let manifest = self.journal.manifest();
        let totals = self.state.directory.totals(&manifest);
        let later_bytes = self.bytes_after(manifest.rows.last().map_or(0, |row| row.to));
        let active = self.journal.active_segment();
        let active_bytes = active.map_or(0, |base| self.bytes_after(base));
        let has_faults = self.has_faults();
        let suspects = manifest.rows.iter().take_while(|_| has_faults);
        let failure = self.state.tier.read_failure.lock().clone();
        let failure = failure.filter(|(_, at)| at.elapsed() < READ_FAILURE_SHOWN_FOR);
        TierStatus {
            read_failure: failure.map(|(why, _)| why),
            local_bytes: totals.local_bytes + later_bytes,
            remote_bytes: totals.uploaded_bytes,
            evictable_bytes: totals.evictable_bytes,
            lag_bytes: totals.waiting_bytes + later_bytes.saturating_sub(active_bytes),
            lag_since_us: totals
                .first_waiting
                .map(|at| manifest.rows[at].last_stamp_us),
            local_start: totals
                .evicted_end
                .unwrap_or_else(|| self.journal.log_start()),
            remote_end: totals.uploaded_end,
            bad_objects: suspects.flat_map(|row| self.bad_objects(row)).collect(),
        }
    }

    pub(super) fn note_read_failure(&self, failure: Option<&str>) {
        *self.state.tier.read_failure.lock() = failure.map(|why| (why.to_owned(), Instant::now()));
    }

    /// See [`TierStatus::local_bytes`].
    pub fn local_bytes(&self) -> u64 {
        let manifest = self.journal.manifest();
        let later_bytes = self.bytes_after(manifest.rows.last().map_or(0, |row| row.to));
        self.state.directory.totals(&manifest).local_bytes + later_bytes
    }

    /// The size of the segments that end after `offset`.
    fn bytes_after(&self, offset: u64) -> u64 {
        self.journal.oldest_segments(offset, 0).1.bytes
    }
}
