//! Makes transactions atomic in a backup whose partitions end at slightly different times.
//!
//! A transaction with a marker below any partition's `decided_offset` has all its markers in the backup, and keeps its outcome.
//! Any other was unfinished when the backup began and may lack messages, so it is aborted everywhere: its commit markers become
//! abort markers, and a partition that has none gets one at its end.

use super::format::Partition;
use imprint_proto::batch::{Marker, StampedBatch};
use std::collections::BTreeMap;

/// Learns from every batch of a backup, and then tells what to restore.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// By producer id, the number of the last transaction that keeps its outcome.
    decided: BTreeMap<u64, u64>,
    /// By partition id and producer id, the abort markers of open transactions.
    open: BTreeMap<(u64, u64), Marker>,
    /// By partition id, the time of its last batch.
    last_time: BTreeMap<u64, u64>,
}

impl Outcomes {
    /// Takes each partition's batches in order.
    pub fn observe(&mut self, partition: &Partition, batch: &StampedBatch) {
        self.last_time
            .insert(partition.partition_id, batch.base_timestamp());
        let Some(producer) = batch.producer().filter(|_| batch.is_transactional()) else {
            return;
        };
        let key = (partition.partition_id, producer.producer_id);
        let Some(marker) = batch.marker() else {
            let mut abort = Marker::abort(producer.producer_id, producer.epoch, 0);
            abort.first_offset = batch.base_offset();
            self.open.entry(key).or_insert(abort);
            return;
        };
        self.open.remove(&key);
        if batch.base_offset() < partition.decided_offset {
            let number = self.decided.entry(marker.producer_id).or_default();
            *number = marker.number.max(*number);
        }
    }

    /// The batch to restore in place of this one.
    pub fn resolve(&self, batch: StampedBatch) -> StampedBatch {
        let is_late = |marker: &Marker| {
            marker.committed && self.decided.get(&marker.producer_id) < Some(&marker.number)
        };
        let aborted = batch.marker().filter(is_late).and_then(|mut marker| {
            marker.committed = false;
            stamp(
                &marker,
                batch.partition_id(),
                batch.base_offset(),
                batch.base_timestamp(),
            )
        });
        aborted.unwrap_or(batch)
    }

    /// The markers to append to a partition, so that no transaction stays open.
    pub fn closing_markers(&self, partition: &Partition) -> Vec<StampedBatch> {
        let id = partition.partition_id;
        let open = self.open.range((id, 0)..=(id, u64::MAX));
        let mut open = Vec::from_iter(open.map(|(_, marker)| *marker));
        open.sort_by_key(|marker| marker.first_offset);
        let markers = open
            .iter()
            .copied()
            .enumerate()
            .filter_map(|(n, mut marker)| {
                let offset = partition.end_offset + n as u64;
                marker.stable_offset = open.get(n + 1).map_or(offset + 1, |next| next.first_offset);
                stamp(&marker, id, offset, *self.last_time.get(&id)?)
            });
        markers.collect()
    }
}

/// `None` only for an epoch or offset that no verified batch has.
fn stamp(marker: &Marker, partition_id: u64, offset: u64, time_us: u64) -> Option<StampedBatch> {
    marker
        .batch(partition_id, time_us)?
        .stamp(offset, time_us)
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_stands_only_if_some_partition_has_it_in_the_first_checkpoint() {
        // Partition id, offset, producer id, transaction number, and whether it stays committed.
        let markers = [
            (1, 10, 7, 1, true),
            (1, 11, 7, 2, false),
            (1, 12, 8, 1, false),
            (2, 9, 7, 1, true),
            (2, 10, 7, 2, false),
        ];
        let mut outcomes = Outcomes::default();
        let batches = markers.map(|(partition_id, offset, producer_id, number, stands)| {
            let mut marker = Marker::abort(producer_id, 0, number);
            marker.committed = true;
            let batch = stamp(&marker, partition_id, offset, 5).unwrap();
            let partition = Partition {
                partition_id,
                decided_offset: 10,
                ..Partition::default()
            };
            outcomes.observe(&partition, &batch);
            marker.committed = stands;
            (batch, stamp(&marker, partition_id, offset, 5).unwrap())
        });
        for (batch, expected) in batches {
            assert_eq!(outcomes.resolve(batch), expected);
        }
    }
}
