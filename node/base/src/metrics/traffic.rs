//! Bytes in and out by topic id. A request costs a shared lock and no allocation.

use parking_lot::RwLock;
use prometheus_client::metrics::counter::Counter;
use std::collections::{BTreeMap, BTreeSet};

/// The counters of one topic; clones share them.
#[derive(Debug, Clone, Default)]
pub struct TopicTraffic {
    pub bytes_in: Counter,
    pub bytes_out: Counter,
}

#[derive(Debug, Default)]
pub struct Traffic(RwLock<BTreeMap<u64, TopicTraffic>>);

impl Traffic {
    pub fn of(&self, topic_id: u64) -> TopicTraffic {
        let known = self.0.read().get(&topic_id).cloned();
        known.unwrap_or_else(|| self.0.write().entry(topic_id).or_default().clone())
    }

    /// Drops the counters of deleted topics.
    pub fn retain(&self, existing: &BTreeSet<u64>) {
        self.0.write().retain(|id, _| existing.contains(id));
    }
}
