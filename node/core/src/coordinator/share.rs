//! The members of share groups. Kafka clients send their heartbeats to the coordinator, and native workers to any node.

use super::{
    Coordinator, Reconciled,
    calls::GroupCall,
    check,
    leader::{GroupCoordinator, refused},
    place_in,
};
use imprint_node_base::{
    config::keys,
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::consumer_groups::{
    GroupsState,
    consumer::{ConsumerHeartbeat, JOIN, LEAVE, MakeShareGroup},
};
use imprint_proto::v1;
use std::{collections::BTreeSet, time::Duration};

/// A native member of a share group. It reads every partition of its topics, whichever it is assigned.
pub struct ShareWorker {
    pub group: String,
    pub member_id: String,
    pub client: String,
    pub topics: BTreeSet<String>,
}

impl Coordinator {
    /// As [`Coordinator::consumer_heartbeat`].
    pub async fn share_heartbeat(
        &self,
        mut beat: ConsumerHeartbeat,
        connection: u64,
        context: &CallContext,
    ) -> Result<Reconciled, Failure> {
        beat.max_share_members = Some(self.node.settings.get(keys::QUEUES_MAX_MEMBERS) as u32);
        beat.owned = Some(BTreeSet::new());
        Box::pin(self.consumer_heartbeat(beat, connection, |_| Ok(false), context)).await
    }

    /// Adds a member, or renews its session. Makes the group if needed. Returns the time until the next heartbeat.
    pub async fn join_share_group(
        &self,
        worker: ShareWorker,
        context: &CallContext,
    ) -> Result<Duration, Failure> {
        let request = v1::JoinGroupRequest {
            group: worker.group.clone(),
            member_id: worker.member_id,
            client: worker.client,
            host: self.host_of(context),
            topics: worker.topics.into_iter().collect(),
            ..v1::JoinGroupRequest::default()
        };
        check::share_join(&request)?;
        let place = self.group_place_or_make(&worker.group, context).await?;
        let call = GroupCall::JoinShare(request);
        self.ask_group::<()>(&place, call, context).await?;
        Ok(self.node.share_configs(&worker.group).heartbeat_interval)
    }

    /// One that is no member has left.
    pub async fn leave_share_group(
        &self,
        group: &str,
        member_id: &str,
        context: &CallContext,
    ) -> Result<(), Failure> {
        check::share_member(group, member_id)?;
        let Some(place) = self.group_place(group, context).await? else {
            return Ok(());
        };
        let call = GroupCall::LeaveShare(v1::LeaveGroupRequest {
            group: group.to_owned(),
            member_id: member_id.to_owned(),
        });
        self.ask_group(&place, call, context).await
    }

    /// Makes the group unless it exists. Fails if it has members or is a consumer group.
    pub async fn make_share_group(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<(), Failure> {
        check::any_group(group)?;
        // Fails while a restore is unfinished.
        self.group_place(group, context).await?;
        self.restore_share_group(group, context).await
    }

    /// As [`Coordinator::make_share_group`], also during a restore.
    pub async fn restore_share_group(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<(), Failure> {
        check::any_group(group)?;
        let topic = Box::pin(self.host.topic_or_create::<GroupsState>(context)).await?;
        let call = GroupCall::MakeShare(group.to_owned());
        self.ask_group(&place_in(topic, group), call, context).await
    }

    /// Fails with `GroupNotFound` unless this is a share group, and with `GroupHasMembers` unless it is empty.
    pub async fn check_idle_share_group(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<(), Failure> {
        check::any_group(group)?;
        let place = self.known_group_place(group, context).await?;
        let call = GroupCall::CheckIdleShare(group.to_owned());
        self.ask_group(&place, call, context).await
    }

    /// Every heartbeat of a native member is a join, which changes nothing if it is known.
    pub(super) async fn join_share_here(
        &self,
        request: v1::JoinGroupRequest,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let beat = ConsumerHeartbeat {
            group: request.group,
            member_id: request.member_id,
            epoch: JOIN,
            client_id: request.client,
            client_host: request.host,
            topics: Some(request.topics.into_iter().collect()),
            ..ConsumerHeartbeat::default()
        };
        self.share_heartbeat(beat, 0, context).await.map(drop)
    }

    pub(super) async fn leave_share_here(
        &self,
        request: v1::LeaveGroupRequest,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let beat = ConsumerHeartbeat {
            group: request.group,
            member_id: request.member_id,
            epoch: LEAVE,
            ..ConsumerHeartbeat::default()
        };
        match self.share_heartbeat(beat, 0, context).await {
            Err(gone) if matches!(gone.reason, Reason::UnknownMember | Reason::GroupNotFound) => {
                Ok(())
            }
            left => left.map(drop),
        }
    }
}

impl GroupCoordinator {
    pub(super) async fn make_share(
        &self,
        group: String,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let made = self.propose_encoded(MakeShareGroup { group }.encode(), context.deadline);
        made.await.map(drop)
    }

    pub(super) async fn check_idle_share(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.confirm(context.deadline).await?;
        let checked = self.shard.read(|state| state.check_idle_share_group(group));
        checked.map_err(refused)
    }
}
