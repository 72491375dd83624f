//! Offsets that a link copies from another cluster.

use super::{Coordinator, calls::GroupCall, check};
use crate::{ask_each, routing::lookup::partitions_of};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::consumer_groups::{
    GROUPS_TOPIC,
    mirrored::{FollowGroup, MirrorOffsets},
};
use imprint_proto::v1;
use std::sync::Arc;

/// How a group's offsets are stored; see [`MirrorOffsets`].
#[derive(Clone, Copy)]
pub(crate) struct StoreMode {
    pub order: u64,
    pub is_move: bool,
    pub overwrites: bool,
    /// A group with a position of its own keeps all its positions.
    pub spares_group: bool,
    /// The positions don't tell whether a queue is ordered, so it stays as it is.
    pub keeps_key_order: bool,
}

impl Coordinator {
    pub(crate) async fn mirror_offsets(
        &self,
        command: &MirrorOffsets,
        context: &CallContext,
    ) -> Result<(), Failure> {
        check::offsets_group(&command.group)?;
        let mut offsets = command.topics.iter().flat_map(|topic| &topic.offsets);
        offsets.try_for_each(|offset| check::metadata(&offset.metadata))?;
        let partition = self.group_place_or_make(&command.group, context).await?;
        self.ask_group(&partition, GroupCall::Mirror(command.encode()), context)
            .await
    }

    pub(crate) async fn follow(
        &self,
        command: &FollowGroup,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let partition = self.known_group_place(&command.group, context).await?;
        self.ask_group(&partition, GroupCall::Mirror(command.encode()), context)
            .await
    }

    /// The groups whose offsets a copy in this mode may delete.
    pub(crate) async fn replaceable(
        &self,
        mode: StoreMode,
        context: &CallContext,
    ) -> Result<Vec<v1::BackupGroup>, Failure> {
        let call = match mode.overwrites {
            true => GroupCall::Export(Default::default()),
            false => GroupCall::ExportCopies(()),
        };
        self.export_all(call, context).await
    }

    /// The groups that have members, or offsets that no link has copied.
    pub(crate) async fn unfollowed(
        &self,
        context: &CallContext,
    ) -> Result<Vec<v1::BackupGroup>, Failure> {
        self.export_all(GroupCall::ExportUnfollowed(()), context)
            .await
    }

    async fn export_all(
        &self,
        call: GroupCall,
        context: &CallContext,
    ) -> Result<Vec<v1::BackupGroup>, Failure> {
        let places = partitions_of(&self.node.controller(), GROUPS_TOPIC);
        let mut groups = Vec::new();
        for reply in ask_each(
            places
                .iter()
                .map(|place| self.ask_group(place, call.clone(), context)),
        )
        .await
        {
            let reply: v1::ExportOffsetsResponse = reply?;
            groups.extend(reply.groups);
        }
        Ok(groups)
    }

    /// A consumer that joins before its offsets are copied could start at the end, and skip messages.
    pub(super) async fn check_not_copying<'a>(
        &self,
        group: &str,
        topics: impl Iterator<Item = &'a String>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let mirrors = Arc::clone(&self.node.controller().sections.mirrors);
        let mut copying = btree::set(topics.filter(|topic| mirrors.awaits_offsets(topic)));
        if !copying.is_empty()
            && let Some(partition) = self.group_place(group, context).await?
        {
            let all = GroupCall::Fetch(v1::FetchOffsetsRequest {
                group: group.to_owned(),
                partitions: Vec::new(),
            });
            let known: v1::FetchOffsetsResponse =
                match Box::pin(self.ask_group(&partition, all, context)).await {
                    Err(failure) if failure.reason == Reason::GroupNotFound => Default::default(),
                    known => known?,
                };
            for one in &known.offsets {
                copying.remove(&one.topic);
            }
        }
        copying
            .first()
            .map_or(Ok(()), |topic| mirrors.check_has_offsets(topic))
    }
}
