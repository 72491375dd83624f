//! A latency histogram whose buckets can be read, which the console needs and prometheus-client's does not allow.

use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder, NoLabelSet},
    metrics::{MetricType, histogram::exponential_buckets},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

const FIRST_BOUND: Duration = Duration::from_micros(100);
const BOUNDS: usize = 19;

/// The upper bounds in seconds: 100 µs to about 26 s, each twice the one before. Nodes add up each other's buckets, so these
/// must not change.
pub fn bounds() -> impl Iterator<Item = f64> {
    exponential_buckets(FIRST_BOUND.as_secs_f64(), 2.0, BOUNDS as u16)
}

/// Clones share the counts.
#[derive(Debug, Clone, Default)]
pub struct Latency(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    buckets: [AtomicU64; BOUNDS + 1],
    sum_us: AtomicU64,
}

impl Latency {
    pub fn observe(&self, took: Duration) {
        let steps = took.as_nanos().div_ceil(FIRST_BOUND.as_nanos());
        let bucket = steps.next_power_of_two().ilog2() as usize;
        self.0.buckets[bucket.min(BOUNDS)].fetch_add(1, Relaxed);
        self.0.sum_us.fetch_add(took.as_micros() as u64, Relaxed);
    }

    /// One count for each of [`bounds`], and one for the rest. Not cumulative.
    pub fn counts(&self) -> Vec<u64> {
        self.0.buckets.iter().map(|n| n.load(Relaxed)).collect()
    }
}

impl EncodeMetric for Latency {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        let counts = self.counts();
        let count = counts.iter().sum();
        let buckets: Vec<_> = bounds().chain([f64::INFINITY]).zip(counts).collect();
        let sum = self.0.sum_us.load(Relaxed) as f64 / 1e6;
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}
