//! Gathers this node's activity from the services, and the cluster's from the nodes.

use crate::{
    Core, forwarded,
    operations::{
        activity::{GroupLag, NodeActivity, Snapshot, TopicActivity},
        survey::REPORT_TIMEOUT,
    },
};
use imprint_node_base::finding::{self, Severity};
use imprint_node_base::{
    access::{Resource, Right},
    request::CallContext,
    support::{btree, fan_out::join_all},
};
use imprint_proto::{
    ids::{GroupId, NodeId},
    v1::{Figure, Missing},
};
use std::{collections::BTreeMap, sync::Arc};

/// The most topics in a snapshot, and the most lags that one node reports.
const MAX_LISTED: usize = 5000;

fn add<K: Ord>(sums: &mut BTreeMap<K, Figure>, key: K, part: Figure) {
    sums.entry(key)
        .and_modify(|sum| *sum = *sum + part)
        .or_insert(part);
}

impl NodeActivity {
    fn take_lags(&mut self) -> BTreeMap<(String, String), Figure> {
        let known = std::mem::take(&mut self.lags).into_iter();
        let mut lags = btree::map(known.map(|(key, lag)| (key, Figure::exact(lag))));
        for (key, missing) in std::mem::take(&mut self.missing_lags) {
            lags.entry(key).or_default().missing = missing.cast_signed();
        }
        lags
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
        let mut lags = BTreeMap::new();
        for lag in self.parts.shards.lags().iter().flat_map(|lags| lags.iter()) {
            let key = (lag.group.to_string(), lag.topic.to_string());
            add(&mut lags, key, lag.messages);
        }
        let (mut begun, mut kept) = (BTreeMap::<_, usize>::new(), BTreeMap::new());
        for (group, status) in self.queues.coordinated_queues() {
            let key = (group, status.topic);
            *begun.entry(key.clone()).or_default() += 1;
            if status.kept > 0 && kept.len() < MAX_LISTED {
                *kept.entry(key.clone()).or_default() += status.kept;
            }
            add(
                &mut lags,
                key,
                Figure::or_unknown(status.backlog, Missing::Unavailable),
            );
        }
        let state = self.controller();
        for (key, count) in begun {
            if state
                .topics
                .get(&key.1)
                .is_some_and(|topic| count < topic.partitions.len())
            {
                add(&mut lags, key, Figure::unknown(Missing::NoPosition));
            }
        }
        if let Some(first_cut) = lags.keys().nth(MAX_LISTED).cloned() {
            lags.split_off(&first_cut);
            lags.insert(first_cut, Figure::unknown(Missing::Cut));
        }
        let inexact = lags.iter().filter(|(_, lag)| lag.missing != 0);
        NodeActivity {
            bytes_in: metrics.append_bytes.get(),
            bytes_out: metrics.poll_bytes.get(),
            messages_in: metrics.append_messages.get(),
            commits: metrics.commits.counts(),
            syncs: metrics.syncs.counts(),
            problems: finding::sentences(&self.health.problems(), Severity::Problem),
            topics,
            kept,
            missing_lags: btree::map(
                inexact.map(|(key, lag)| (key.clone(), lag.missing.cast_unsigned())),
            ),
            lags: btree::map(
                lags.into_iter()
                    .filter_map(|(key, lag)| Some((key, lag.value?))),
            ),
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
    pub async fn snapshot(&self, context: &CallContext) -> Snapshot {
        let state = self.controller();
        let alive = state.nodes.keys().filter(|node| self.node.reaches(**node));
        let asked: Vec<_> = alive.map(|node| self.activity_of(*node, context)).collect();
        let mut nodes = btree::map(join_all(asked).await.into_iter().flatten());
        let visible = |resource: Resource<'_>| self.may(context, Right::Describe, resource);

        let mut lags = BTreeMap::<String, GroupLag>::new();
        let kept = btree::map(
            nodes
                .values_mut()
                .flat_map(|node| std::mem::take(&mut node.kept)),
        );
        // During a change of coordinator, two nodes may report a group.
        for ((group, topic), lag) in
            btree::map(nodes.values_mut().flat_map(NodeActivity::take_lags))
        {
            if visible(Resource::Group(&group)) {
                let topic = Some(topic).filter(|topic| visible(Resource::Topic(topic)));
                let messages = topic
                    .as_ref()
                    .map_or(Figure::unknown(Missing::Hidden), |_| lag);
                let kept = topic
                    .clone()
                    .and_then(|topic| kept.get(&(group.clone(), topic)));
                let sum = lags
                    .entry(group)
                    .and_modify(|sum| sum.messages = sum.messages + messages);
                let sum = sum.or_insert(GroupLag {
                    messages,
                    kept: 0,
                    topics: Vec::new(),
                });
                sum.kept += kept.unwrap_or(&0);
                sum.topics.extend(topic);
            }
        }
        let (topics, hidden): (Vec<_>, Vec<_>) = state
            .topics
            .values()
            .partition(|topic| visible(Resource::Topic(&topic.name)));
        let missing_topics = match hidden.iter().any(|topic| !topic.is_internal()) {
            true => Missing::Hidden,
            false if topics.len() > MAX_LISTED => Missing::Cut,
            false => Missing::Unspecified,
        };
        let topics = topics.into_iter().take(MAX_LISTED).map(|topic| {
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
            missing_topics,
            reporting: nodes.keys().copied().collect(),
            nodes: visible(Resource::Cluster).then_some(nodes),
            lags,
        }
    }
}
