//! The traffic, latency and health of the whole cluster, for the console.
//!
//! Nodes report counters and keep no history, so this costs nothing while nobody asks.

use super::{
    Operations,
    survey::{LedGroup, REPORT_TIMEOUT, Survey},
};
use crate::{
    access::{Resource, Right},
    controller::TopicRecord,
    core::{Core, forwarded},
    request::context::CallContext,
    support::{btree, fan_out::join_all},
};
use imprint_proto::{
    envelope,
    ids::{GroupId, NodeId},
};
use std::{collections::BTreeMap, sync::Arc};

/// The most topics in a snapshot, and the most lags that one node reports.
const MAX_LISTED: usize = 5000;

envelope! {
    /// One node's reply. Counters start at 0 with its process.
    #[derive(Debug, Clone, PartialEq)]
    pub struct NodeActivity: version 0, compat 0 {
        bytes_in: u64,
        bytes_out: u64,
        messages_in: u64,
        /// The buckets of `metrics::latency`.
        commits: Vec<u64>,
        syncs: Vec<u64>,
        problems: Vec<String>,
        /// By topic id.
        topics: BTreeMap<u64, TopicActivity>,
        /// The lag in messages, by consumer group and topic, of the groups that it coordinates. A queue's is its backlog.
        lags: BTreeMap<(String, String), u64>,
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
    pub lags: BTreeMap<(String, String), u64>,
}

impl Operations {
    pub async fn leaders(&self, context: &CallContext) -> Leaders {
        Leaders(self.survey(context).await)
    }
}

impl Core {
    /// The reply to [`forwarded::activity`].
    pub(crate) fn activity(&self) -> NodeActivity {
        let metrics = self.metrics();
        let mut topics = BTreeMap::new();
        for topic in self.controller().topics.values() {
            let traffic = metrics.traffic.of(topic.topic_id);
            let mut activity = TopicActivity {
                bytes_in: traffic.bytes_in.get(),
                bytes_out: traffic.bytes_out.get(),
                ..TopicActivity::default()
            };
            for partition in &topic.partitions {
                if let Some(leader) = self.node.led_replica(GroupId(partition.partition_id)) {
                    activity.stored_bytes += leader.size().0;
                    activity.stored_messages += leader.stored_records();
                }
            }
            topics.insert(topic.topic_id, activity);
        }
        let mut lags = BTreeMap::<_, u64>::new();
        for lag in self.parts.shards.lags().iter().flat_map(|lags| lags.iter()) {
            let key = (lag.group.to_string(), lag.topic.to_string());
            *lags.entry(key).or_default() += lag.messages;
        }
        for (group, status) in self.queues.coordinated_queues() {
            *lags.entry((group, status.topic)).or_default() += status.backlog.unwrap_or(0);
        }
        NodeActivity {
            bytes_in: metrics.append_bytes.get(),
            bytes_out: metrics.poll_bytes.get(),
            messages_in: metrics.append_messages.get(),
            commits: metrics.commits.counts(),
            syncs: metrics.syncs.counts(),
            problems: self.health.problems(),
            topics,
            lags: lags.into_iter().take(MAX_LISTED).collect(),
        }
    }

    async fn activity_of(
        &self,
        node: NodeId,
        context: &CallContext,
    ) -> Option<(NodeId, NodeActivity)> {
        if node == self.node_id() {
            return Some((node, self.activity()));
        }
        let (call, context) = (forwarded::activity(&()), context.within(REPORT_TIMEOUT));
        Some((node, self.router.query(node, call, &context).await.ok()?))
    }

    /// Asks every live node. Works without a controller leader, and wakes no Raft group.
    #[doc(hidden)]
    pub async fn snapshot(&self, context: &CallContext) -> Snapshot {
        let state = self.controller();
        let alive = state.nodes.keys().filter(|node| self.node.reaches(**node));
        let asked: Vec<_> = alive.map(|node| self.activity_of(*node, context)).collect();
        let mut nodes = btree::map(join_all(asked).await.into_iter().flatten());
        let visible = |resource: Resource<'_>| self.may(context, Right::Describe, resource);

        let mut lags = BTreeMap::new();
        for node in nodes.values_mut() {
            lags.append(&mut node.lags);
        }
        lags.retain(|(group, topic), _| {
            visible(Resource::Group(group)) && visible(Resource::Topic(topic))
        });
        let topics = state.topics.values();
        let topics = topics.filter(|topic| visible(Resource::Topic(&topic.name)));
        let topics = topics.take(MAX_LISTED).map(|topic| {
            let mut sum = TopicActivity::default();
            for part in nodes
                .values()
                .filter_map(|node| node.topics.get(&topic.topic_id))
            {
                sum.bytes_in += part.bytes_in;
                sum.bytes_out += part.bytes_out;
                sum.stored_bytes += part.stored_bytes;
                sum.stored_messages += part.stored_messages;
            }
            (Arc::clone(topic), sum)
        });
        Snapshot {
            topics: topics.collect(),
            reporting: nodes.keys().copied().collect(),
            nodes: visible(Resource::Cluster).then_some(nodes),
            lags,
        }
    }
}
