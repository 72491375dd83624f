//! What is left to compact in a partition, and whether a pass is due. Reads only the manifest.

use crate::{
    controller::settings::TopicSettings,
    retention::{Now, is_expired},
};
use imprint_raft::journal::history::{Catalog, Row};
use std::ops::Range;

/// The part of history after the clean end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backlog {
    /// From the clean end, or the log start, to the first file with a record that is younger than the minimum lag.
    pub cleanable: Range<u64>,
    /// The files that hold those offsets.
    pub rows: Vec<Row>,
    /// The first offset in those files that no pass has reached, even if it is trimmed.
    first_uncompacted: Option<u64>,
    /// The dirty ratio or the maximum lag is reached.
    is_ripe: bool,
    /// The clean offsets that may hold expired tombstones.
    expired: Option<Range<u64>>,
}

/// The work of one pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DuePass {
    /// Maps the keys of the backlog, and rewrites the files up to its end.
    Whole,
    /// Only removes the tombstones at these offsets. Earlier passes have removed the values that they superseded.
    Tombstones(Range<u64>),
}

impl Backlog {
    pub fn of(manifest: &Catalog, topic: &TopicSettings, now: Now) -> Self {
        let is_older =
            |stamp_us, ms: u64| ms == 0 || is_expired(stamp_us, ms.saturating_mul(1000), now);
        let from = manifest.clean_end().max(manifest.log_start);
        let (clean, dirty) = manifest
            .rows
            .split_at(manifest.rows.partition_point(|row| row.to <= from));
        let is_cleanable = |row: &&Row| is_older(row.last_stamp_us, topic.min_compaction_lag_ms);
        let rows: Vec<Row> = dirty.iter().take_while(is_cleanable).cloned().collect();
        let (clean_bytes, dirty_bytes) = (
            bytes_of(manifest, clean) as f64,
            bytes_of(manifest, &rows) as f64,
        );
        let is_dirty = dirty_bytes > (clean_bytes + dirty_bytes) * topic.min_cleanable_dirty_ratio;
        let oldest = rows.first().zip(topic.max_compaction_lag_ms);
        let is_late = oldest.is_some_and(|(row, ms)| is_older(row.first_stamp_us, ms));
        // The record at history's last offset is never removed.
        let tombstone = manifest
            .first_tombstone
            .filter(|offset| offset + 1 < manifest.end());
        let cleaned = manifest.cleaned.iter();
        let old = cleaned.take_while(|(_, time_us)| is_older(*time_us, topic.delete_retention_ms));
        let expired = tombstone.zip(old.last()).map(|(from, (to, _))| from..*to);
        Self {
            cleanable: from..rows.last().map_or(from, |row| row.to),
            first_uncompacted: manifest.first_uncompacted().filter(|_| !rows.is_empty()),
            rows,
            is_ripe: is_dirty || is_late,
            expired: expired.filter(|offsets| !offsets.is_empty() && !manifest.rows.is_empty()),
        }
    }

    /// The pass that is due, if an operator wants the offsets below `requested` compacted.
    pub fn due_pass(&self, requested: u64) -> Option<DuePass> {
        let is_requested = self.first_uncompacted.is_some_and(|at| at < requested);
        match self.is_ripe || is_requested {
            true => Some(DuePass::Whole),
            false => self.expired.clone().map(DuePass::Tombstones),
        }
    }
}

/// The size of these files' batches, before any compression.
pub fn bytes_of(catalog: &Catalog, rows: &[Row]) -> u64 {
    rows.iter().map(|row| catalog.plain_bytes(row)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_raft::journal::history::Manifest;

    const SECOND: u64 = 1_000_000;

    /// Four files of ten offsets and equal size, written at 10 s to 40 s. The clean end was raised at 50 s.
    fn backlog(clean_end: u64, first_tombstone: Option<u64>, setting: (&str, &str)) -> Backlog {
        let row = |n: u64| {
            let mut row = Row {
                from: 10 * n,
                to: 10 * n + 10,
                first_stamp_us: (10 * n + 9) * SECOND,
                last_stamp_us: (10 * n + 10) * SECOND,
                ..Row::default()
            };
            row.segment.bytes = 100;
            row
        };
        let manifest = Manifest {
            rows: (0..4).map(row).collect(),
            cleaned: vec![(clean_end, 50 * SECOND)],
            first_tombstone,
            ..Manifest::default()
        };
        let topic = TopicSettings::of(&[(setting.0.into(), setting.1.into())].into());
        let now = Now::at(60 * SECOND);
        Backlog::of(&manifest.into(), &topic, now)
    }

    #[test]
    fn a_pass_is_due_by_ratio_lag_or_tombstone() {
        for (clean_end, tombstone, setting, cleanable, is_due) in [
            (15, None, ("", ""), 15..40, true),
            (20, None, ("", ""), 20..40, false),
            (30, None, ("min_cleanable_dirty_ratio", "0.2"), 30..40, true),
            (40, None, ("min_cleanable_dirty_ratio", "0"), 40..40, false),
            (30, None, ("max_compaction_lag_ms", "20000"), 30..40, true),
            (30, None, ("max_compaction_lag_ms", "22000"), 30..40, false),
            (0, None, ("min_compaction_lag_ms", "35000"), 0..20, true),
            (0, None, ("min_compaction_lag_ms", "55000"), 0..0, false),
            (40, Some(5), ("delete_retention_ms", "9000"), 40..40, true),
            (40, Some(5), ("delete_retention_ms", "11000"), 40..40, false),
            (40, Some(39), ("delete_retention_ms", "0"), 40..40, false),
        ] {
            let found = backlog(clean_end, tombstone, setting);
            assert_eq!(
                (found.cleanable.clone(), found.due_pass(0).is_some()),
                (cleanable, is_due),
                "{clean_end} {setting:?}"
            );
        }
    }

    #[test]
    fn a_request_covers_the_trimmed_part_of_a_file() {
        let due = |clean_end, requested| {
            let row = Row {
                from: 10,
                to: 20,
                ..Row::default()
            };
            let manifest = Manifest {
                log_start: 15,
                rows: vec![row],
                cleaned: vec![(clean_end, 0)],
                ..Manifest::default()
            };
            let topic = TopicSettings::of(&Default::default());
            Backlog::of(&manifest.into(), &topic, Now::at(SECOND)).due_pass(requested)
        };
        assert_eq!(due(5, 12), Some(DuePass::Whole));
        assert_eq!(due(5, 10), None);
        assert_eq!(due(12, 12), None);
    }

    #[test]
    fn an_expired_tombstone_alone_makes_only_clean_offsets_due() {
        let expiry = ("delete_retention_ms", "9000");
        let mostly_clean = backlog(30, Some(25), expiry);
        assert_eq!(mostly_clean.due_pass(0), Some(DuePass::Tombstones(25..30)));
        assert_eq!(mostly_clean.due_pass(40), Some(DuePass::Whole));
        assert_eq!(
            backlog(10, Some(5), expiry).due_pass(0),
            Some(DuePass::Whole)
        );
    }
}
