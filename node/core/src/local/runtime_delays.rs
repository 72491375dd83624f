//! Measures how long a ready task waits for the runtime. It grows if the node lacks CPU time, or if a task does not yield.

use imprint_node_base::metrics::latency::Latency;
use imprint_proto::ids::NodeId;
use imprint_raft::timers;
use parking_lot::Mutex;
use std::{collections::VecDeque, time::Duration};
use tokio::time::Instant;

const SAMPLE_EVERY: Duration = Duration::from_millis(250);
/// A quarter of the silence after which peers count a node as down, by default.
const LONG_DELAY: Duration = Duration::from_millis(250);
/// A process that was frozen once is not starved.
const STARVED_AFTER: usize = 3;
const WINDOW: Duration = Duration::from_secs(30);

/// The last long delays, each with the time when it ended.
#[derive(Default)]
pub struct RuntimeDelays(Mutex<VecDeque<(Instant, Duration)>>);

impl RuntimeDelays {
    /// Runs until it is dropped.
    pub async fn sample(&self, histogram: &Latency) {
        loop {
            let due = timers::next_run(Instant::now(), SAMPLE_EVERY);
            tokio::time::sleep_until(due).await;
            let delay = due.elapsed();
            histogram.observe(delay);
            if delay >= LONG_DELAY {
                let mut long = self.0.lock();
                long.push_front((due + delay, delay));
                long.truncate(STARVED_AFTER);
            }
        }
    }

    pub fn warning(&self, node: NodeId) -> Option<String> {
        let long = self.0.lock();
        long.get(STARVED_AFTER - 1)
            .filter(|(at, _)| at.elapsed() < WINDOW)?;
        let longest = long.iter().map(|(_, delay)| delay.as_millis()).max()?;
        Some(format!(
            "node {node} is short of CPU time: requests and pings repeatedly waited up to {longest} ms to run; check its CPU limit, the \
             machine's load and worker_threads"
        ))
    }
}
