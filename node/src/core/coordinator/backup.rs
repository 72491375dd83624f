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
use crate::{
    consumer_groups::{
        Command, CommitOffsets, GROUPS_TOPIC, Group, GroupsState, NewOffset, Topic, TopicOffsets,
    },
    controller::ControllerState,
    core::routing::query::questions,
    failure::{Failure, Reason},
    request::context::CallContext,
};
use imprint_proto::v1;

impl Coordinator {
    pub(crate) async fn export_offsets(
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
        context: &CallContext,
    ) -> Result<v1::ExportOffsetsResponse, Failure> {
        coordinator.confirm(context.deadline).await?;
        let groups = coordinator.shard.read(|state| {
            let groups = state.groups().iter().filter(|(_, group)| !group.is_share());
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

    pub(crate) async fn restore_offsets(
        &self,
        request: v1::RestoreOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::RestoreOffsetsResponse, Failure> {
        // An invalid request must not create the offsets topic.
        self.restore_command(request.clone(), context).await?;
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
        let command = Box::pin(self.restore_command(request, &questions(context))).await?;
        for result in coordinator
            .propose(&command, context.deadline)
            .await?
            .offsets
        {
            result.map_err(refused)?;
        }
        Ok(v1::RestoreOffsetsResponse {})
    }

    async fn restore_command(
        &self,
        request: v1::RestoreOffsetsRequest,
        context: &CallContext,
    ) -> Result<Command, Failure> {
        let v1::BackupOffsets { topic, offsets, .. } = request.topic.unwrap_or_default();
        check::restored(&request.group, &offsets)?;
        let last = offsets.iter().map(|one| one.partition).max().unwrap_or(0);
        let restore = (request.backup_id.as_str(), request.topic_id);
        let look = |state: &ControllerState| state.filling_topic(restore, &topic, last);
        let topic = self.router.look_up(context, look).await?;
        let state = self.node.controller();
        let end_of = |index| state.sections.restore.end_of(&topic, index);
        let offsets = offsets.into_iter().map(|one| NewOffset {
            partition: one.partition,
            next_offset: one
                .next_offset
                .min(end_of(one.partition).unwrap_or(u64::MAX)),
            metadata: one.metadata,
        });
        Ok(Command::Commit(CommitOffsets {
            group: request.group,
            member_id: String::new(),
            generation: 0,
            seek: true,
            topics: vec![TopicOffsets {
                topic: facts(&topic),
                offsets: offsets.collect(),
            }],
        }))
    }
}

fn exported(group: &Group, name: &str, topic: &Topic) -> v1::BackupOffsets {
    let offsets = group.slots_of(topic).filter_map(|(partition, slot)| {
        let committed = slot.committed.as_ref()?;
        Some(v1::BackupOffset {
            partition,
            next_offset: committed.next_offset,
            metadata: committed.metadata.clone(),
            ..Default::default()
        })
    });
    v1::BackupOffsets {
        topic: name.to_owned(),
        topic_id: topic.topic_id,
        offsets: offsets.collect(),
    }
}
