//! Estimates how large a mirror grows after its promotion, by the rules of [`imprint_node_state::retention::mirrored`].

use super::translate::Translated;
use imprint_mirror::SourceKind;
use imprint_node_state::{
    controller::settings,
    retention::{Retention, mirrored::MAX_SOURCE_SEGMENT_BYTES},
};

pub(super) const READERS_WARNING: &str = "if disks run low after the promotion, records beyond the retention limits are deleted once \
    all groups and queues have read them; a reader without a group is not waited for";
pub(super) const PEAK_WARNING: &str = "warning: the peak does not fit on the disks, so writes may stop after the promotion; add \
    disks, choose fewer topics, or see --tiered";

/// What decides a topic's size while it has copied records.
#[derive(Debug, Clone, Copy)]
pub(super) struct Growth {
    partitions: u64,
    limit_bytes: Option<u64>,
    has_time_limit: bool,
    segment_bytes: u64,
    is_compacted: bool,
    is_from_kafka: bool,
}

impl Growth {
    pub fn of(topic: &Translated, source: SourceKind, partitions: usize) -> Self {
        let retention = Retention::of(&topic.settings);
        Self {
            partitions: partitions as u64,
            limit_bytes: retention.bytes,
            has_time_limit: retention.age_us.is_some(),
            segment_bytes: settings::roll(&topic.settings).map_or(0, |roll| roll.segment_bytes),
            is_compacted: topic.tombstone_ms.is_some(),
            is_from_kafka: source == SourceKind::Kafka,
        }
    }

    /// The peak of one replica of a topic whose copy takes `bytes`. `sample` is the size of the same batches here and at the source.
    pub fn peak(self, bytes: u64, sample: (u64, u64)) -> u64 {
        let (stored, fetched) = match sample {
            (stored, fetched) if stored > fetched && fetched > 0 => (stored, fetched),
            _ => (1, 1),
        };
        let in_all = |each: u64| each.saturating_mul(self.partitions);
        let here = |at_source: u64| {
            let scaled = u128::from(at_source) * u128::from(stored) / u128::from(fetched);
            u64::try_from(scaled).unwrap_or(u64::MAX)
        };
        // Kafka's records stay for another full period, in which as many are written.
        let by_time = bytes.saturating_mul(if self.is_from_kafka { 2 } else { 1 });
        let Some(limit) = self.limit_bytes else {
            return if self.has_time_limit { by_time } else { bytes };
        };
        let uncounted = match self.is_compacted {
            true => bytes,
            false => bytes.min(in_all(MAX_SOURCE_SEGMENT_BYTES)),
        };
        // The limit is a segment higher, and the oldest segment goes only once the others reach it.
        let by_size = here(in_all(limit.saturating_add(self.segment_bytes)))
            .saturating_add(in_all(self.segment_bytes))
            .saturating_add(uncounted);
        // The age of a topic that is near its size limit says nothing about its rate.
        let is_bound_by_time = self.has_time_limit && bytes < here(in_all(limit)) / 2;
        match is_bound_by_time {
            true => by_size.min(by_time),
            false => by_size.max(bytes),
        }
    }

    /// Whether the topic may keep more than its limits say.
    pub fn has_excess(self) -> bool {
        self.limit_bytes.is_some() || self.has_time_limit && self.is_from_kafka
    }

    /// Whether a link with `--tiered` would upload it.
    pub fn can_be_tiered(self) -> bool {
        !self.is_compacted
    }
}

/// Whether disks with `free` bytes each hold `replicas` copies of `bytes`. No disk takes more than one.
pub(super) fn fits(free: &[u64], replicas: u64, bytes: u64) -> bool {
    let usable = free.iter().map(|free| u128::from(bytes.min(*free)));
    usable.sum::<u128>() >= u128::from(replicas) * u128::from(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_disk_does_not_make_up_for_small_ones() {
        let free = [200, 200, 10_000];
        assert!(fits(&free, 3, 200) && !fits(&free, 3, 201));
        assert!(fits(&free, 2, 400) && !fits(&free, 2, 401));
    }

    #[test]
    fn the_peak_follows_the_limit_that_binds() {
        const GIB: u64 = 1 << 30;
        let (kafka, imprint) = (SourceKind::Kafka, SourceKind::Imprint);
        let (size, time) = ("retention_bytes=1000", "retention_ms=9");
        let both = "retention_bytes=1000 retention_ms=9";
        let large = "retention_bytes=5368709120";
        let table = "retention_bytes=5368709120 cleanup_policy=compact,delete";
        // Two partitions, with segments of 100 bytes.
        for (given, source, bytes, sample, peak) in [
            ("", kafka, 500, (1, 1), 500),
            (time, kafka, 500, (1, 1), 1000),
            (time, imprint, 500, (1, 1), 500),
            (size, imprint, 2000, (1, 1), 4400),
            (size, kafka, 0, (0, 0), 2400),
            (size, kafka, 6000, (3, 1), 12800),
            (both, kafka, 2000, (1, 1), 4400),
            (both, kafka, 100, (1, 1), 200),
            (large, kafka, 10 * GIB, (1, 1), 14 * GIB + 400),
            (table, kafka, 10 * GIB, (1, 1), 20 * GIB + 400),
            (
                "retention_bytes=1 cleanup_policy=compact",
                kafka,
                500,
                (1, 1),
                500,
            ),
        ] {
            let pairs = given.split(' ').filter_map(|pair| pair.split_once('='));
            let pairs = pairs.chain([("segment_bytes", "100"), ("segment_ms", "none")]);
            let topic = Translated {
                settings: pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect(),
                tombstone_ms: given.contains("compact").then_some(1),
                notes: Vec::new(),
            };
            let growth = Growth::of(&topic, source, 2);
            assert_eq!(growth.peak(bytes, sample), peak, "{given} {bytes}");
            assert_eq!(growth.has_excess(), peak > bytes, "{given}");
        }
    }
}
