//! What the workloads need from a cluster of three nodes and its client.

use std::time::{Duration, Instant};

use serde_json::Value;

/// Producers of equal messages.
#[derive(Clone, Copy)]
pub struct Load {
    pub partitions: u32,
    pub producers: u32,
    pub size: u32,
    /// Messages per batch. With 1 and no rate, a producer waits for each acknowledgement; otherwise five batches are in flight.
    pub batch: u32,
    /// Messages a second in an open loop, or 0.
    pub rate: u32,
}

/// Results have the fields of `imprint bench -o json`.
pub trait System {
    fn start_node(&mut self, node: u64);
    fn kill(&mut self, node: u64);
    fn is_ready(&mut self) -> bool;
    fn pids(&self) -> Vec<u32>;
    fn kafka_bootstrap(&self) -> String;

    fn create(&mut self, topic: &str, partitions: u32);
    /// The leader of each partition, 0 for none; empty if the cluster does not answer.
    fn leaders(&mut self, topic: &str) -> Vec<u64>;
    /// Whether the node's replica of partition 0 has all messages.
    fn has_caught_up(&mut self, topic: &str, node: u64) -> bool;

    /// Starts a load in the background: a second of warm-up, then `seconds`.
    fn begin(&mut self, topic: &str, load: Load, seconds: u32);
    fn finish(&mut self) -> Value;
    /// Reads the whole topic, from that follower if the system does so by default.
    fn consume(&mut self, topic: &str, follower: u64) -> Value;
    fn end_to_end(&mut self, topic: &str, node: u64, seconds: u32) -> Value;

    /// For the figures that only Imprint has.
    fn as_imprint(&mut self) -> Option<&mut crate::imprint::Imprint> {
        None
    }
}

/// Polls, less often the longer it takes, and returns the seconds until the condition held.
pub fn seconds_until(what: &str, mut holds: impl FnMut() -> bool) -> f64 {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed().as_secs() < 300, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(5) + began.elapsed() / 30);
    }
    began.elapsed().as_secs_f64()
}
