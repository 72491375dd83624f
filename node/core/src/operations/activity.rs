//! The traffic, latency and health of the whole cluster, for the console.
//!
//! Nodes report counters and keep no history, so this costs nothing while nobody asks.

use super::{
    Operations,
    survey::{LedGroup, Survey},
};
use imprint_node_base::request::CallContext;
use imprint_node_state::controller::TopicRecord;
use imprint_proto::{
    envelope,
    ids::NodeId,
    v1::{Figure, Missing},
};
use std::{collections::BTreeMap, sync::Arc};

envelope! {
    /// One node's reply. Counters start at 0 with its process.
    #[derive(Debug, Clone, PartialEq)]
    pub struct NodeActivity: version 2, compat 0 {
        bytes_in: u64,
        bytes_out: u64,
        messages_in: u64,
        /// The buckets of `metrics::latency`.
        commits: Vec<u64>,
        syncs: Vec<u64>,
        /// Only nodes of 0.1.8 read them.
        problems: Vec<String>,
        /// By topic id.
        topics: BTreeMap<u64, TopicActivity>,
        /// The lag in messages, by consumer group and topic, of the groups that it coordinates. A queue's is its backlog.
        lags: BTreeMap<(String, String), u64>,
        /// The lags that are not exact, with the number of their `Missing`. One that `lags` lacks is unknown.
        #[since(1)]
        missing_lags: BTreeMap<(String, String), u32> = BTreeMap::new(),
        /// The kept messages of the queues that have any.
        #[since(2)]
        kept: BTreeMap<(String, String), u64> = BTreeMap::new(),
    }
}

envelope! {
    /// A topic's traffic on one node, and the size of the partitions that it leads.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct TopicActivity: version 0, compat 0 {
        bytes_in: u64,
        bytes_out: u64,
        stored_bytes: u64,
        stored_messages: u64,
    }
}

/// Which partitions have a leader, and which followers are in sync.
pub struct Leaders(Survey);

impl Leaders {
    /// Whether every live node replied. Only then is a partition without a known leader leaderless.
    pub fn is_complete(&self) -> bool {
        self.0.silent.is_empty()
    }

    pub fn of(&self, partition_id: u64) -> Option<&LedGroup> {
        self.0.led.get(&partition_id)
    }

    pub fn count_on(&self, node: NodeId) -> usize {
        self.0.leaders_on(node.0)
    }
}

/// The cluster's activity, filtered by the caller's rights.
pub struct Snapshot {
    /// The nodes that replied, and so are counted in the sums.
    pub reporting: Vec<NodeId>,
    /// `None` without `describe` on the cluster.
    pub nodes: Option<BTreeMap<NodeId, NodeActivity>>,
    /// Summed over the nodes.
    pub topics: Vec<(Arc<TopicRecord>, TopicActivity)>,
    /// Why `topics` lacks some, if it does.
    pub missing_topics: Missing,
    /// By consumer group or queue. One that is absent has not been sampled.
    pub lags: BTreeMap<String, GroupLag>,
}

/// As last sampled.
pub struct GroupLag {
    pub messages: Figure,
    /// A queue's kept messages, in the same topics.
    pub kept: u64,
    /// Those that the caller may describe.
    pub topics: Vec<String>,
}

impl Operations {
    pub async fn leaders(&self, context: &CallContext) -> Leaders {
        Leaders(self.survey(context).await)
    }
}
