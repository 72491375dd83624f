//! Committed offsets by Kafka's rules, and reads of the state for Kafka's admin requests.

use super::{Coordinator, check, members::facts};
use crate::{
    consumer_groups::{
        Group, GroupsState,
        classic::{ClassicCommand, ClassicCommit, ClassicOffset, ClassicOffsets, Identity},
    },
    core::routing::lookup::all_partitions,
    failure::Failure,
    request::context::CallContext,
};
use std::collections::BTreeMap;

impl Coordinator {
    /// Commits offsets, given with their topics. Those of unknown partitions fail alone, and the rest together.
    pub async fn classic_commit(
        &self,
        group: &str,
        member: &Identity,
        offsets: Vec<(&str, ClassicOffset)>,
        context: &CallContext,
    ) -> Result<Vec<Result<(), Failure>>, Failure> {
        let coordinator = self.local_coordinator(group, context).await?;
        let (topics, results) = self.resolve_offsets(offsets, context).await?;
        if !topics.is_empty() {
            let commit = ClassicCommand::Commit(ClassicCommit {
                group: group.to_owned(),
                member: member.clone(),
                topics,
            });
            coordinator
                .propose_encoded(commit.encode(), context.deadline)
                .await?;
            if member.generation >= 0 {
                coordinator.hear(group, &member.member_id, self.shards.clock.now_ms());
            }
        }
        Ok(results)
    }

    /// The offsets of existing partitions by topic, and for each given offset whether it is among them.
    pub async fn resolve_offsets(
        &self,
        offsets: Vec<(&str, ClassicOffset)>,
        context: &CallContext,
    ) -> Result<(Vec<ClassicOffsets>, Vec<Result<(), Failure>>), Failure> {
        let names: Vec<_> = offsets
            .iter()
            .map(|(topic, offset)| (*topic, offset.partition))
            .collect();
        let found = Box::pin(self.find_all(names.into_iter(), context)).await?;
        let mut topics = BTreeMap::new();
        let results = found.into_iter().zip(offsets).map(|(found, (_, offset))| {
            let topic = found?.topic;
            let entry = topics
                .entry(topic.topic_id)
                .or_insert_with(|| ClassicOffsets {
                    topic: facts(&topic),
                    offsets: Vec::new(),
                });
            entry.offsets.push(offset);
            Ok(())
        });
        let results = results.collect();
        Ok((topics.into_values().collect(), results))
    }

    /// A linearizable read of the state that holds a group which this node coordinates.
    pub async fn read_state<T>(
        &self,
        group: &str,
        context: &CallContext,
        read: impl FnOnce(&GroupsState) -> T,
    ) -> Result<T, Failure> {
        // Older consumers without a group fetch the offsets of "", which has none.
        if !group.is_empty() {
            check::any_group(group)?;
        }
        let coordinator = self.local_coordinator_unchecked(group, context).await?;
        coordinator.confirm(context.deadline).await?;
        Ok(coordinator.shard.read(read))
    }

    /// Visits each group that this node coordinates.
    pub async fn visit_groups(
        &self,
        context: &CallContext,
        mut visit: impl FnMut(&str, &Group),
    ) -> Result<(), Failure> {
        let topic = Box::pin(self.groups_topic(context)).await?;
        for place in topic.as_ref().map(all_partitions).unwrap_or_default() {
            if let Some(replica) = self.node.led_replica(place.group()) {
                let coordinator = self.host.at::<GroupsState>(place.group(), replica);
                coordinator.take(context.deadline).await?;
                coordinator.shard.read(|state| {
                    state
                        .groups()
                        .iter()
                        .for_each(|(name, group)| visit(name, group))
                });
            }
        }
        Ok(())
    }
}
