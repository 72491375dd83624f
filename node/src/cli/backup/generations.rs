//! Makes a backup of a compacted partition hold one version of its files.
//!
//! A mix of versions would be wrong. An older file can have a value whose tombstone a newer one has lost, and a newer file can
//! lack a key because of a value after the backup's end. So a run lists the generation of every compacted file before its
//! checkpoint, and takes only reads and stored chunks of those generations. It also pauses compaction, or it might never finish.

use crate::cli::exit::CliError;
use imprint_client::{Backups, Code, v1::CompactedRange};
use std::{collections::BTreeMap, convert::Infallible, ops::Range, time::Duration};

/// How long compaction stays paused after a run was killed.
const PAUSE: Duration = Duration::from_secs(30);
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// What compaction has done to each partition with the setting `compaction`, and giving up a file to a tiered one.
#[derive(Debug, Default)]
pub struct Generations {
    /// By partition id.
    pub files: BTreeMap<u64, Vec<CompactedRange>>,
    /// By partition id, the time of the last compaction.
    pub compacted_us: BTreeMap<u64, u64>,
}

impl Generations {
    /// Pauses compaction, and lists its files.
    pub async fn pause(backups: &Backups) -> Result<Self, CliError> {
        let partitions = match backups.pause_compaction_partially(PAUSE).await {
            // Such a release does not compact.
            Err(error) if error.code() == Code::Unimplemented => Vec::new(),
            partitions => partitions?,
        };
        let (files, compacted_us) = partitions
            .into_iter()
            .map(|p| ((p.partition_id, p.ranges), (p.partition_id, p.compacted_us)))
            .unzip();
        Ok(Self {
            files,
            compacted_us,
        })
    }

    /// Renews the pause until the future is dropped. Failures are ignored, since the reads show whether they mattered.
    pub async fn renew_pause(&self, backups: &Backups) -> Infallible {
        loop {
            tokio::time::sleep(RENEW_EVERY).await;
            self.set_pause(backups, PAUSE).await;
        }
    }

    /// Best effort: the pause also expires.
    pub async fn end_pause(&self, backups: &Backups) {
        self.set_pause(backups, Duration::ZERO).await;
    }

    async fn set_pause(&self, backups: &Backups, pause: Duration) {
        if !self.files.is_empty() {
            let _ =
                tokio::time::timeout(PAUSE / 3, backups.pause_compaction_partially(pause)).await;
        }
    }

    /// The highest generation among these offsets. Any compaction of one of them raises it.
    pub fn of(&self, partition_id: u64, offsets: Range<u64>) -> u64 {
        let ranges = self.files.get(&partition_id).map_or(&[][..], Vec::as_slice);
        let before = ranges.partition_point(|range| range.end_offset <= offsets.start);
        let within = ranges[before..]
            .iter()
            .take_while(|range| range.start_offset < offsets.end);
        within.map(|range| range.generation).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_have_the_highest_generation_of_the_files_that_they_overlap() {
        let ranges = [(0, 10, 7), (10, 20, 9), (30, 40, 4)];
        let ranges = ranges.map(|(start_offset, end_offset, generation)| CompactedRange {
            start_offset,
            end_offset,
            generation,
        });
        let generations = Generations {
            files: [(1, ranges.into())].into(),
            ..Generations::default()
        };
        let of = [0..10, 9..11, 20..30, 20..31, 39..99, 40..99].map(|o| generations.of(1, o));
        assert_eq!(of, [7, 9, 0, 4, 4, 0]);
        assert_eq!(generations.of(2, 0..10), 0);
    }
}
