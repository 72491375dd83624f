//! Exports committed offsets to a backup, and sets them from one. Native and Kafka groups store them alike.
//!
//! Leader epochs are left out: a restored partition has new ones.

use super::{
    Coordinator,
    calls::GroupCall,
    check,
    leader::{GroupCoordinator, refused},
    members::facts,
    place_in,
};
use crate::routing::query::questions;
use imprint_mirror::signed_offset;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    consumer_groups::{
        Command, CommitOffsets, GROUPS_TOPIC, Group, GroupsState, NewOffset, Topic, TopicOffsets,
        classic::{ClassicCommand, ClassicCommit, ClassicOffset, ClassicOffsets, Identity},
    },
    controller::ControllerState,
};
use imprint_proto::v1;

impl Coordinator {
    pub async fn export_offsets(
        &self,
        request: v1::ExportOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::ExportOffsetsResponse, Failure> {
        let place = match self
            .router
            .find(GROUPS_TOPIC, request.partition, context)
            .await
        {
            Err(failure) if failure.reason == Reason::TopicNotFound => {
                return Ok(v1::ExportOffsetsResponse::default());
            }
            place => place?,
        };
        let mut reply: v1::ExportOffsetsResponse = self
            .ask_group(&place, GroupCall::Export(request), context)
            .await?;
        reply.partitions = u32::try_from(place.topic.partitions.len()).unwrap_or(u32::MAX);
        Ok(reply)
    }

    pub(super) async fn export_here(
        &self,
        coordinator: &GroupCoordinator,
        is_wanted: fn(&Group) -> bool,
        context: &CallContext,
    ) -> Result<v1::ExportOffsetsResponse, Failure> {
        coordinator.confirm(context.deadline).await?;
        let groups = coordinator.shard.read(|state| {
            let groups = state
                .groups()
                .iter()
                .filter(|(_, group)| !group.is_share() && !group.is_empty() && is_wanted(group));
            let groups = groups.map(|(name, group)| v1::BackupGroup {
                name: name.clone(),
                topics: group
                    .topics
                    .iter()
                    .map(|(name, topic)| exported(group, name, topic))
                    .collect(),
            });
            groups.collect()
        });
        Ok(v1::ExportOffsetsResponse {
            groups,
            ..Default::default()
        })
    }

    pub async fn restore_offsets(
        &self,
        request: v1::RestoreOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::RestoreOffsetsResponse, Failure> {
        // An invalid request must not create the offsets topic.
        self.restore_commands(request.clone(), context).await?;
        let topic = Box::pin(self.host.topic_or_create::<GroupsState>(context)).await?;
        let place = place_in(topic, &request.group);
        self.ask_group(&place, GroupCall::Restore(request), context)
            .await
    }

    pub(super) async fn restore_here(
        &self,
        coordinator: &GroupCoordinator,
        request: v1::RestoreOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::RestoreOffsetsResponse, Failure> {
        let (seek, negative) =
            Box::pin(self.restore_commands(request, &questions(context))).await?;
        for result in coordinator.propose(&seek, context.deadline).await?.offsets {
            result.map_err(refused)?;
        }
        // A group whose members read other topics refuses this, and keeps offset 0.
        if let Some(commit) = negative
            && let Err(failure) = coordinator
                .propose_encoded(commit.encode(), context.deadline)
                .await
            && failure.reason != Reason::UnknownMember
        {
            return Err(failure);
        }
        Ok(v1::RestoreOffsetsResponse {})
    }

    /// A seek to all offsets, and a commit of the negative ones, which the seek sets to 0.
    async fn restore_commands(
        &self,
        request: v1::RestoreOffsetsRequest,
        context: &CallContext,
    ) -> Result<(Command, Option<ClassicCommand>), Failure> {
        let v1::BackupOffsets { topic, offsets, .. } = request.topic.unwrap_or_default();
        check::offsets_group(&request.group)?;
        check::restored(&request.group, &offsets)?;
        let last = offsets.iter().map(|one| one.partition).max().unwrap_or(0);
        let restore = (request.backup_id.as_str(), request.topic_id);
        let look = |state: &ControllerState| state.filling_topic(restore, &topic, last);
        let topic = self.router.look_up(context, look).await?;
        let state = self.node.controller();
        let end_of = |index| state.sections.restore.end_of(&topic, index);
        let (mut sought, mut negative) = (Vec::new(), Vec::new());
        for one in &offsets {
            let (offset, metadata) = signed_offset::decode(one.next_offset, &one.metadata);
            sought.push(NewOffset {
                partition: one.partition,
                next_offset: one
                    .next_offset
                    .min(end_of(one.partition).unwrap_or(u64::MAX)),
                metadata: metadata.to_owned(),
            });
            if offset < 0 {
                negative.push(ClassicOffset::new(one.partition, offset, -1, metadata));
            }
        }
        let negative = (!negative.is_empty()).then(|| {
            ClassicCommand::Commit(ClassicCommit {
                group: request.group.clone(),
                member: Identity::ANONYMOUS,
                topics: vec![ClassicOffsets {
                    topic: facts(&topic),
                    offsets: negative,
                }],
            })
        });
        let seek = Command::Commit(CommitOffsets {
            group: request.group,
            member_id: String::new(),
            generation: 0,
            seek: true,
            topics: vec![TopicOffsets {
                topic: facts(&topic),
                offsets: sought,
            }],
        });
        Ok((seek, negative))
    }
}

fn exported(group: &Group, name: &str, topic: &Topic) -> v1::BackupOffsets {
    let offsets = group.slots_of(topic).filter_map(|(partition, _)| {
        let committed = group.kafka_offset(name, partition)?;
        let (next_offset, metadata) = signed_offset::encode(committed.offset, committed.metadata);
        Some(v1::BackupOffset {
            partition,
            next_offset,
            metadata,
            ..Default::default()
        })
    });
    v1::BackupOffsets {
        topic: name.to_owned(),
        topic_id: topic.topic_id,
        offsets: offsets.collect(),
    }
}
