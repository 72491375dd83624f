//! Committed offsets by Kafka's rules, and reads of the state for Kafka's admin requests.

use super::{Coordinator, check, members::facts, no_group};
use crate::routing::lookup::all_partitions;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::consumer_groups::{
    Group, GroupsState,
    classic::{ClassicCommand, ClassicCommit, ClassicOffset, ClassicOffsets, Identity},
};
use std::collections::BTreeMap;

/// One for each offset of a commit. [`Reason::InvalidArgument`] means that its metadata is too long.
pub type OffsetResults = Vec<Result<(), Failure>>;

/// Gives a commit's failure to all its offsets, except those of unknown partitions.
pub fn fail_together(results: &mut OffsetResults, failure: &Failure) {
    for result in results {
        if result
            .as_ref()
            .err()
            .is_none_or(|own| own.reason == Reason::InvalidArgument)
        {
            *result = Err(failure.clone());
        }
    }
}

impl Coordinator {
    /// Where a commit would move the group, for its audit line. Empty unless this node is the coordinator.
    pub async fn moves_by(
        &self,
        group: &str,
        offsets: &[(&str, ClassicOffset)],
        context: &CallContext,
    ) -> Vec<imprint_proto::v1::SeekResult> {
        let Ok(coordinator) = self.local_coordinator_unchecked(group, context).await else {
            return Vec::new();
        };
        coordinator.shard.read(|state| {
            let known = state.groups().get(group);
            Vec::from_iter(offsets.iter().map(|(topic, offset)| {
                let slot = known.and_then(|known| known.slot(topic, offset.partition));
                imprint_proto::v1::SeekResult {
                    topic: (*topic).to_owned(),
                    partition: offset.partition,
                    previous_offset: slot
                        .and_then(|slot| Some(slot.committed.as_ref()?.next_offset)),
                    next_offset: offset.next_offset.unwrap_or(0),
                    ..Default::default()
                }
            }))
        })
    }

    /// Commits offsets, given with their topics. `knows_epochs`: the request's version supports the consumer protocol.
    pub async fn classic_commit(
        &self,
        group: &str,
        member: &Identity,
        knows_epochs: bool,
        offsets: Vec<(&str, ClassicOffset)>,
        context: &CallContext,
    ) -> Result<OffsetResults, Failure> {
        check::offsets_group(group)?;
        let coordinator = self.local_coordinator_unchecked(group, context).await?;
        let (topics, mut results) = self.resolve_offsets(offsets, context).await?;
        if topics.is_empty() {
            return Ok(results);
        }
        let needs_epochs = |state: &GroupsState| {
            state.consumer_group(group).is_some()
                && state
                    .consumer_member(group, &member.member_id)
                    .is_ok_and(|known| !known.is_classic())
        };
        let committed = if !knows_epochs && coordinator.shard.read(needs_epochs) {
            let message = "a member of the consumer protocol needs OffsetCommit 9 or later";
            Err(Failure::new(Reason::Unsupported, message))
        } else {
            let commit = ClassicCommand::Commit(ClassicCommit {
                group: group.to_owned(),
                member: member.clone(),
                topics,
            });
            coordinator
                .propose_encoded(commit.encode(), context.deadline)
                .await
        };
        let is_missing = || coordinator.shard.read(|state| state.group(group).is_none());
        match committed {
            Ok(_) if member.generation < 0 => {}
            Ok(_) => coordinator.hear(group, &member.member_id, self.shards.clock.now_ms()),
            Err(failure)
                if knows_epochs && failure.reason == Reason::StaleGeneration && is_missing() =>
            {
                fail_together(&mut results, &no_group(group))
            }
            Err(failure) => fail_together(&mut results, &failure),
        }
        Ok(results)
    }

    /// The valid offsets by topic, and for each given offset whether it is among them. A topic whose metadata is all too long
    /// is there without offsets, so that the group still checks the member.
    pub async fn resolve_offsets(
        &self,
        offsets: Vec<(&str, ClassicOffset)>,
        context: &CallContext,
    ) -> Result<(Vec<ClassicOffsets>, OffsetResults), Failure> {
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
            check::metadata(&offset.metadata)?;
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
        check::offsets_group(group)?;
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
            if self.host.coordinates(&place, context).await? {
                let coordinator = self.host.leader::<GroupsState>(place.group())?;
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
