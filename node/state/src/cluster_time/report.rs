//! Tells the operator about wrong clocks: in the status, the metrics and the log.

use super::{ClusterClock, advance, estimate::TOLERANCE_US};
use crate::metrics::scrape::{gauges, single};
use crate::retention::format;
use imprint_node_base::finding::{self, Code, Finding, Severity};
use imprint_proto::ids::NodeId;
use imprint_raft::seams::Clock;
use prometheus_client::{
    collector::Collector, encoding::DescriptorEncoder, metrics::gauge::ConstGauge,
};
use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};
use tokio::time::Instant;

/// How often the log is brought up to date.
const LOG_EVERY: Duration = Duration::from_secs(5);

impl ClusterClock {
    /// By how many microseconds each known clock is ahead of the time that this node stamps with.
    fn offsets_us(&self) -> BTreeMap<NodeId, i128> {
        let (now, time) = (Instant::now(), self.now_micros());
        let peers = self.peers.read();
        let clocks = peers.iter();
        clocks
            .filter_map(|(node, (reading, at))| Some((*node, advance(reading.local_us, *at, now)?)))
            .chain([(self.node, self.local.now_micros())])
            .map(|(node, clock)| (node, i128::from(clock) - i128::from(time)))
            .collect()
    }

    /// One for each wrong clock, and one if expiry is paused.
    pub fn problems(&self) -> Vec<Finding> {
        let skewed = self.offsets_us().into_iter().filter_map(|(node, offset)| {
            let distance = u64::try_from(offset.unsigned_abs()).unwrap_or(u64::MAX);
            let side = if offset > 0 { "ahead of" } else { "behind" };
            (distance > TOLERANCE_US).then(|| {
                // Rounded up a little, so that the delay of a ping does not turn 30d into 29d.
                let distance = format::duration(distance.saturating_add(distance / 1000));
                let text =
                    format!("the clock of node {node} is {distance} {side} the cluster's time");
                Code::ClockSkew.about_node(node, text)
            })
        });
        let paused = (self.is_set() && self.expiry_micros().is_none()).then(|| {
            Code::ExpiryPaused.about_cluster("expiry is paused until the clocks of a majority agree; nodes of an older release don't count")
        });
        skewed.chain(paused).collect()
    }

    /// A sentence if expiry lags behind the cluster's time.
    pub fn doubt(&self) -> Option<String> {
        let now = self.steady.lock().last().filter(|now| now.is_doubted())?;
        Some(format!(
            "node {} doubts the last {} of the cluster's time, so data expires late: the clock jumped ahead, or the cluster was \
             stopped; correct the clocks, or if they are right run `imprint cluster accept-time`",
            self.node,
            format::duration(now.doubted_us)
        ))
    }

    /// Logs whenever the number of problems changes. Never returns.
    pub async fn log_problems(self: Arc<Self>) {
        let mut logged = 0;
        loop {
            tokio::time::sleep(LOG_EVERY).await;
            let problems = finding::sentences(&self.problems(), Severity::Problem);
            if std::mem::replace(&mut logged, problems.len()) == problems.len() {
                continue;
            }
            match problems.is_empty() {
                true => tracing::info!("the clocks of the nodes agree again"),
                false => tracing::warn!("{}", problems.join("; ")),
            }
        }
    }
}

/// The clock metrics, computed at each scrape.
#[derive(Debug)]
pub struct ClockCollector(pub Arc<ClusterClock>);

impl Collector for ClockCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "1 if the clocks of a majority agree; nothing expires while it is 0";
        let agreed = ConstGauge::new(i64::from(self.0.expiry_micros().is_some()));
        single(&mut encoder, "clock_agreed", help, &agreed)?;
        let help = "How far the time by which data expires is behind the cluster's time";
        let doubted_us = self.0.steady.lock().last().map_or(0, |now| now.doubted_us);
        let doubted = ConstGauge::new(doubted_us as f64 / 1e6);
        single(&mut encoder, "clock_doubted_seconds", help, &doubted)?;
        let help = "How far a node's clock is ahead of the cluster's time";
        let offsets = self.0.offsets_us().into_iter();
        let offsets = offsets.map(|(node, us)| ([("node", node.to_string())], us as f64 / 1e6));
        gauges(&mut encoder, "clock_offset_seconds", help, offsets)
    }
}
