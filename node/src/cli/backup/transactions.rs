//! Makes transactions atomic in a backup whose partitions end at slightly different times.
//!
//! A transaction with a marker below any partition's `decided_offset` has all its markers in the backup, and keeps its outcome.
//! Any other was unfinished when the backup began and may lack messages, so it is aborted everywhere: its commit markers become
//! abort markers, and a partition that has none gets one at its end.
//!
//! A restore up to a time cuts each partition there. It also aborts every transaction that has a marker after a cut.
//!
//! A transaction whose marker was in a file that was given up has no known outcome. It gets an abort marker in that gap, or the
//! producer's next marker would decide it.

use super::format::Partition;
use imprint_proto::{
    batch::{Marker, StampedBatch},
    compaction::empty_batches,
};
use std::collections::{BTreeMap, BTreeSet};

/// How far the clocks of two leaders may be apart.
const CLOCK_SKEW_US: u64 = 60_000_000;

/// A transaction's producer id and number, and whether it came from a topic restore.
type TransactionKey = (u64, u64, bool);

fn key_of(partition: &Partition, batch: &StampedBatch, marker: &Marker) -> TransactionKey {
    (
        marker.producer_id,
        marker.number,
        batch.base_offset() < partition.restored_offset,
    )
}

/// Learns from every batch of a backup, and then tells what to restore.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// By producer id, the number of the last transaction that keeps its outcome.
    decided: BTreeMap<u64, u64>,
    /// By partition id and producer id, the abort markers of open transactions.
    open: BTreeMap<(u64, u64), Marker>,
    /// By partition id, the time of its last batch.
    last_time: BTreeMap<u64, u64>,
    /// The transactions with a marker after a cut that may have another before one.
    cut_short: BTreeSet<TransactionKey>,
    /// The partition ids and producer ids that have a marker after the cut.
    ended_after_cut: BTreeSet<(u64, u64)>,
    /// By partition id and offset, the empty batches within a transaction: the last stable offset there, and the markers to insert.
    gaps: BTreeMap<(u64, u64), (u64, Vec<Marker>)>,
}

impl Outcomes {
    /// Takes each partition's batches in order.
    pub fn observe(&mut self, partition: &Partition, batch: &StampedBatch) {
        self.last_time
            .insert(partition.partition_id, batch.base_timestamp());
        let id = partition.partition_id;
        if batch.record_count() == 0
            && let Some(stable) = self.open_in(id).map(|marker| marker.first_offset).min()
        {
            self.gaps
                .insert((id, batch.base_offset()), (stable, Vec::new()));
        }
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
        if let Some(mut abort) = self
            .open
            .remove(&key)
            .filter(|open| open.first_offset < marker.first_offset)
        {
            let mut between = self
                .gaps
                .range_mut((id, abort.first_offset)..(id, marker.first_offset));
            if let Some((_, (stable_offset, markers))) = between.next_back() {
                abort.stable_offset = *stable_offset;
                markers.push(abort);
            }
        }
        self.note_decision(partition, batch, &marker);
    }

    fn open_in(&self, partition_id: u64) -> impl Iterator<Item = Marker> {
        let open = self
            .open
            .range((partition_id, 0)..=(partition_id, u64::MAX));
        open.map(|(_, marker)| *marker)
    }

    /// How many transactions get an abort marker in a gap.
    pub fn lost_markers(&self) -> usize {
        self.gaps.values().map(|(_, markers)| markers.len()).sum()
    }

    /// The batches to restore in place of this one, if it is a gap that has lost markers.
    pub fn fill_gap(&self, partition: &Partition, batch: StampedBatch) -> Vec<StampedBatch> {
        let (id, time_us) = (partition.partition_id, batch.base_timestamp());
        let offsets = batch.base_offset()..batch.next_offset();
        let Some((_, markers)) = self
            .gaps
            .get(&(id, offsets.start))
            .filter(|gap| !gap.1.is_empty())
        else {
            return vec![batch];
        };
        let markers = markers.iter().zip(offsets.clone());
        let mut batches = Vec::from_iter(
            markers.filter_map(|(marker, offset)| stamp(marker, id, offset, time_us)),
        );
        batches.extend(empty_batches(
            id,
            offsets.start + batches.len() as u64..offsets.end,
            time_us,
        ));
        batches
    }

    /// Takes the batches that were stored after `until_us`, in order.
    pub fn observe_after_cut(
        &mut self,
        partition: &Partition,
        batch: &StampedBatch,
        until_us: u64,
    ) {
        // A stand-in has the number of the transaction before its own.
        let Some(marker) = batch.marker().filter(|_| !batch.is_stand_in()) else {
            return;
        };
        self.note_decision(partition, batch, &marker);
        // A producer's later transactions began after the cut, by this partition's clock.
        let is_first = self
            .ended_after_cut
            .insert((partition.partition_id, marker.producer_id));
        if is_first || batch.base_timestamp() - until_us < CLOCK_SKEW_US {
            self.cut_short.insert(key_of(partition, batch, &marker));
        }
    }

    fn note_decision(&mut self, partition: &Partition, batch: &StampedBatch, marker: &Marker) {
        // The numbers of a restored producer say nothing about a live one with its id.
        if (partition.restored_offset..partition.decided_offset).contains(&batch.base_offset()) {
            let number = self.decided.entry(marker.producer_id).or_default();
            *number = marker.number.max(*number);
        }
    }

    /// The batch to restore in place of this one.
    pub fn resolve(&self, partition: &Partition, batch: StampedBatch) -> StampedBatch {
        let is_late = |marker: &Marker| {
            let is_undecided = batch.base_offset()
                >= partition.decided_offset.max(partition.restored_offset)
                && self.decided.get(&marker.producer_id) < Some(&marker.number);
            marker.committed
                && (is_undecided || self.cut_short.contains(&key_of(partition, &batch, marker)))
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
        if partition.chunks.is_empty() {
            return Vec::new();
        }
        let id = partition.partition_id;
        let mut open = Vec::from_iter(self.open_in(id));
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
            (
                partition,
                batch,
                stamp(&marker, partition_id, offset, 5).unwrap(),
            )
        });
        for (partition, batch, expected) in batches {
            assert_eq!(outcomes.resolve(&partition, batch), expected);
        }
    }

    fn commit(number: u64, partition: &Partition, offset: u64, time_us: u64) -> StampedBatch {
        let mut marker = Marker::abort(7, 0, number);
        marker.committed = true;
        stamp(&marker, partition.partition_id, offset, time_us).unwrap()
    }

    fn stands(outcomes: &Outcomes, partition: &Partition, batch: &StampedBatch) -> bool {
        outcomes
            .resolve(partition, batch.clone())
            .marker()
            .unwrap()
            .committed
    }

    fn partition(partition_id: u64, restored_offset: u64) -> Partition {
        Partition {
            partition_id,
            restored_offset,
            decided_offset: 10,
            ..Partition::default()
        }
    }

    #[test]
    fn a_restored_producer_decides_nothing_for_a_live_one_with_its_id() {
        let (restored, live) = (partition(1, 5), partition(2, 0));
        let (old, late) = (commit(100, &restored, 4, 5), commit(3, &live, 10, 6));
        let mut outcomes = Outcomes::default();
        outcomes.observe(&restored, &old);
        outcomes.observe(&live, &late);
        assert!(stands(&outcomes, &restored, &old) && !stands(&outcomes, &live, &late));
    }

    #[test]
    fn a_commit_with_a_marker_after_a_cut_stands_nowhere() {
        let (first, second) = (partition(1, 0), partition(2, 0));
        let (whole, half) = (commit(1, &first, 1, 5), commit(2, &first, 3, 6));
        let mut outcomes = Outcomes::default();
        outcomes.observe(&first, &whole);
        outcomes.observe(&first, &half);
        outcomes.observe_after_cut(&second, &commit(2, &second, 3, 7), 6);
        assert!(stands(&outcomes, &first, &whole) && !stands(&outcomes, &first, &half));
    }
}
