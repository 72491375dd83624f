//! Where a replica's log is: on its disk, in the bucket, or both.

use std::time::Duration;

use tokio::time::Instant;

use crate::consensus::history::History;
use crate::journal::history::Row;

/// How long a failed read is reported, unless another succeeds.
const READ_FAILURE_SHOWN_FOR: Duration = Duration::from_secs(60);

/// One replica's local and uploaded bytes and offsets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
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
        let (manifest, segments) = (self.journal.manifest(), self.journal.segments());
        let (uploaded, waiting): (Vec<&Row>, Vec<&Row>) =
            manifest.rows.iter().partition(|row| row.is_uploaded());
        let bytes = |rows: &[&Row]| -> u64 {
            rows.iter()
                .map(|row| row.segment.bytes + row.index.bytes)
                .sum()
        };
        let sealed = segments
            .iter()
            .filter(|s| s.sealed && s.end_offset > manifest.end());
        let last_evicted = uploaded
            .iter()
            .rfind(|row| !self.state.directory.has(row.segment.hash));
        let failure = self.state.tier.read_failure.lock().clone();
        let failure = failure.filter(|(_, at)| at.elapsed() < READ_FAILURE_SHOWN_FOR);
        TierStatus {
            read_failure: failure.map(|(why, _)| why),
            local_bytes: self.local_bytes(),
            remote_bytes: bytes(&uploaded),
            evictable_bytes: uploaded
                .iter()
                .map(|row| self.state.directory.local_bytes(row))
                .sum(),
            lag_bytes: bytes(&waiting) + sealed.map(|segment| segment.bytes).sum::<u64>(),
            lag_since_us: waiting.first().map(|row| row.last_stamp_us),
            local_start: last_evicted.map_or(self.journal.log_start(), |row| row.to),
            remote_end: uploaded.last().map(|row| row.to),
            bad_objects: uploaded
                .iter()
                .flat_map(|row| self.bad_objects(row))
                .collect(),
        }
    }

    pub(super) fn note_read_failure(&self, failure: Option<&str>) {
        *self.state.tier.read_failure.lock() = failure.map(|why| (why.to_owned(), Instant::now()));
    }

    /// See [`TierStatus::local_bytes`].
    pub fn local_bytes(&self) -> u64 {
        let (manifest, segments) = (self.journal.manifest(), self.journal.segments());
        let rows = manifest
            .rows
            .iter()
            .map(|row| self.state.directory.local_bytes(row));
        let later = segments
            .iter()
            .filter(|s| manifest.rows.is_empty() || s.end_offset > manifest.end());
        rows.chain(later.map(|segment| segment.bytes)).sum()
    }
}
