//! The public methods of [`Core`]. Each checks the caller's rights and delegates to the part that serves it.

use super::{
    Core,
    fetch::{poll::Polled, poll_stream::PolledOne},
    streams::Items,
};
use crate::{
    access::{Resource, Right},
    config::Limits,
    controller::{Answer, Command, ControllerState},
    failure::Failure,
    metrics::Metrics,
    request::{CallContext, Caller},
};
use futures_util::{Stream, StreamExt};
use imprint_proto::{ids::NodeId, v1};
use std::sync::Arc;

macro_rules! unary {
    ($($(#[$doc:meta])* $part:ident.$name:ident($request:ty) -> $response:ty;)*) => {
        impl Core {$(
            $(#[$doc])*
            pub async fn $name(&self, request: $request, context: &CallContext) -> Result<$response, Failure> {
                let action = self.node.access.admit(&request, context)?;
                let result = self.$part.$name(request, context).await;
                action.ended(result.as_ref().err());
                result
            }
        )*}
    };
}

unary! {
    /// The version and every feature, as this node sees them.
    control.get_features(v1::GetFeaturesRequest) -> v1::FeaturesStatus;
    /// Switches a feature on or off that can be.
    control.set_feature(v1::SetFeatureRequest) -> v1::FeaturesStatus;
    /// Retires the volume of a node that is down, or says what would come of it.
    control.replace_volume(v1::ReplaceVolumeRequest) -> v1::ReplaceVolumeResponse;

    /// Appends one batch and answers when it is committed.
    produce.send(v1::SendRequest) -> v1::SendResponse;
    /// Appends messages given as text, as one batch.
    produce.send_text(v1::SendTextRequest) -> v1::SendResponse;
    /// Gives an identity that nobody has had, or the next epoch of a name's.
    produce.init_producer(v1::InitProducerRequest) -> v1::InitProducerResponse;

    /// Reads messages as text.
    fetch.poll_text(v1::PollTextRequest) -> v1::PollTextResponse;
    /// Where an epoch ended, as the leader knows, once it is confirmed that it leads: a deposed one could take for the end what
    /// the others have long left behind.
    fetch.offset_for_epoch(v1::OffsetForEpochRequest) -> v1::OffsetForEpochResponse;
    /// The first offsets stamped at or after a time, from any replica that has them. Where one has nothing as late, the leader is
    /// asked: a replica that lags would take its own end for the log's.
    fetch.offset_for_time(v1::OffsetForTimeRequest) -> v1::OffsetForTimeResponse;
    /// Start, commit point and end of partitions.
    fetch.get_offsets(v1::GetOffsetsRequest) -> v1::GetOffsetsResponse;

    /// Moves the start of one partition up.
    admin.trim_partition(v1::TrimPartitionRequest) -> v1::TrimPartitionResponse;
    /// Moves the start of several partitions up, or of all; each by itself.
    admin.trim_topic(v1::TrimTopicRequest) -> v1::TrimTopicResponse;
    /// Compares the replicas of one topic, or of all.
    admin.verify(v1::VerifyRequest) -> v1::VerifyResponse;
    /// Every replica of a topic's partitions.
    admin.describe_partitions(v1::DescribePartitionsRequest) -> v1::DescribePartitionsResponse;
    /// Creates a topic and answers once it is usable: each partition has a leader that this node
    /// knows of.
    admin.create_topic(v1::CreateTopicRequest) -> v1::CreateTopicResponse;
    /// One topic.
    admin.get_topic(v1::GetTopicRequest) -> v1::GetTopicResponse;
    /// Topics by name, a page at a time; the token of the next page is the last name given.
    admin.list_topics(v1::ListTopicsRequest) -> v1::ListTopicsResponse;
    /// Changes a topic's settings, all or nothing.
    admin.update_topic(v1::UpdateTopicRequest) -> v1::UpdateTopicResponse;
    /// Deletes a topic with all its data.
    admin.delete_topic(v1::DeleteTopicRequest) -> v1::DeleteTopicResponse;
    /// Adds partitions to a topic, and waits until they have leaders.
    admin.add_partitions(v1::AddPartitionsRequest) -> v1::AddPartitionsResponse;

    /// Moves a partition's leadership.
    operations.transfer_leader(v1::TransferLeaderRequest) -> v1::TransferLeaderResponse;
    /// Switches automatic leader balance.
    operations.set_leader_balance(v1::SetLeaderBalanceRequest) -> v1::SetLeaderBalanceResponse;
    /// The replica moves that would even out nodes and racks.
    operations.plan_rebalance(v1::PlanRebalanceRequest) -> v1::RebalancePlan;
    /// Has a node give up its leaderships.
    operations.drain(v1::DrainRequest) -> v1::DrainStatus;
    /// Ends a drain.
    operations.undrain(v1::UndrainRequest) -> v1::DrainStatus;
    /// Whether every Raft group keeps its quorum without some nodes.
    operations.can_stop(v1::CanStopRequest) -> v1::CanStopResponse;
    /// Leaders and replicas of all nodes.
    operations.get_replication_status(v1::GetReplicationStatusRequest) -> v1::ReplicationStatus;

    /// Adds a member to a group, or takes a known one back.
    coordinator.join_group(v1::JoinGroupRequest) -> v1::GroupAssignment;
    /// A member's sign of life; waits for a change of its share if it may.
    coordinator.group_heartbeat(v1::GroupHeartbeatRequest) -> v1::GroupAssignment;
    /// Takes a member out of its group. One that isn't there has left.
    coordinator.leave_group(v1::LeaveGroupRequest) -> v1::LeaveGroupResponse;
    /// Notes how far a group has read.
    coordinator.commit_offsets(v1::CommitOffsetsRequest) -> v1::CommitOffsetsResponse;
    /// Puts committed offsets elsewhere.
    coordinator.seek_group(v1::SeekGroupRequest) -> v1::SeekGroupResponse;
    /// Forgets a group and its offsets.
    coordinator.delete_group(v1::DeleteGroupRequest) -> v1::DeleteGroupResponse;

    /// Creates a user without rights.
    users.create_user(v1::CreateUserRequest) -> v1::CreateUserResponse;
    /// Changes a user's password or quotas.
    users.update_user(v1::UpdateUserRequest) -> v1::UpdateUserResponse;
    /// Deletes a user with their tokens and ACLs.
    users.delete_user(v1::DeleteUserRequest) -> v1::DeleteUserResponse;
    /// All users, without secrets.
    users.list_users(v1::ListUsersRequest) -> v1::ListUsersResponse;
    /// The caller's name and rights.
    users.who_am_i(v1::WhoAmIRequest) -> v1::WhoAmIResponse;
    /// Creates an API token.
    users.create_token(v1::CreateTokenRequest) -> v1::CreateTokenResponse;
    /// Revokes an API token.
    users.revoke_token(v1::RevokeTokenRequest) -> v1::RevokeTokenResponse;
    /// Grants rights, all or none.
    users.create_acls(v1::CreateAclsRequest) -> v1::CreateAclsResponse;
    /// Revokes rights.
    users.delete_acls(v1::DeleteAclsRequest) -> v1::DeleteAclsResponse;
    /// The rights of one user, or of all.
    users.list_acls(v1::ListAclsRequest) -> v1::ListAclsResponse;
}

impl Core {
    /// Reads batches; waits for some if the request says so.
    pub async fn poll(
        &self,
        request: v1::PollRequest,
        context: &CallContext,
    ) -> Result<v1::PollResponse, Failure> {
        Ok(self.poll_in_pieces(request, context).await?.into_response())
    }

    /// As [`Core::poll`], without putting the pieces together.
    pub async fn poll_in_pieces(
        &self,
        request: v1::PollRequest,
        context: &CallContext,
    ) -> Result<Polled, Failure> {
        self.fetch.poll_for_client(request, context).await
    }

    /// A group's committed offsets, in the topics that the caller may describe.
    pub async fn fetch_offsets(
        &self,
        request: v1::FetchOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::FetchOffsetsResponse, Failure> {
        let action = self.node.access.admit(&request, context)?;
        let result = self.coordinator.fetch_offsets(request, context).await;
        action.ended(result.as_ref().err());
        let mut response = result?;
        response
            .offsets
            .retain(|one| self.may(context, Right::Describe, Resource::Topic(&one.topic)));
        Ok(response)
    }

    /// A group's members, and its partitions in the topics that the caller may describe.
    pub async fn describe_group(
        &self,
        request: v1::DescribeGroupRequest,
        context: &CallContext,
    ) -> Result<v1::GroupDescription, Failure> {
        let action = self.node.access.admit(&request, context)?;
        let result = self.coordinator.describe_group(request, context).await;
        action.ended(result.as_ref().err());
        let mut group = result?;
        let visible = |topic: &str| self.may(context, Right::Describe, Resource::Topic(topic));
        group.partitions.retain(|one| visible(&one.topic));
        for member in &mut group.members {
            member.partitions.retain(|one| visible(&one.topic));
        }
        Ok(group)
    }

    /// The groups that the caller may see, a page at a time; the token of the next page is the last name given.
    pub async fn list_groups(
        &self,
        mut request: v1::ListGroupsRequest,
        context: &CallContext,
    ) -> Result<v1::ListGroupsResponse, Failure> {
        self.node.access.check(context, &[])?;
        loop {
            let mut page = self
                .coordinator
                .list_groups(request.clone(), context)
                .await?;
            page.groups
                .retain(|one| self.may(context, Right::Describe, Resource::Group(&one.group)));
            if page.next_page_token.is_empty() {
                return Ok(page);
            }
            // The token must not name a hidden group.
            if let Some(last) = page.groups.last() {
                page.next_page_token = last.group.clone();
                return Ok(page);
            }
            request.page_token = page.next_page_token;
        }
    }

    pub fn node_id(&self) -> NodeId {
        self.node.node_id()
    }

    pub fn limits(&self) -> &Limits {
        self.node.limits()
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        self.node.metrics()
    }

    /// The newest applied state of the controller.
    pub fn controller(&self) -> Arc<ControllerState> {
        self.node.controller()
    }

    /// From now on writes are refused and waiting polls answer at once.
    pub fn stop_taking_calls(&self) {
        self.node.stop_taking_calls()
    }

    pub fn is_stopping(&self) -> bool {
        self.node.is_stopping()
    }

    /// For what needs a feature. Where that is about to become active, as in a cluster that has only just formed, it is waited
    /// for.
    ///
    /// # Errors
    /// The feature is switched off or its version is held up: that is for good. Or the deadline comes while it may still
    /// become active, or while this node can't tell: then trying again helps.
    pub async fn need_feature(&self, name: &str, context: &CallContext) -> Result<(), Failure> {
        self.control.need_feature(name, context).await
    }

    /// Has the controller carry out a command; a refusal is an `Ok` with its verdict.
    pub async fn command(
        &self,
        command: &Command,
        context: &CallContext,
    ) -> Result<Answer, Failure> {
        self.control.command(command, context).await
    }

    /// As [`Core::command`], for commands that find their own first effect when they are given
    /// twice: an unknown outcome is tried again until the deadline.
    pub async fn repeatable_command(
        &self,
        command: &Command,
        context: &CallContext,
    ) -> Result<Answer, Failure> {
        self.control.repeatable_command(command, context).await
    }

    /// Appends the batches that arrive, and answers each in its turn. The first failure is the last answer.
    pub fn send_stream<R>(
        self: &Arc<Self>,
        requests: R,
        caller: Caller,
    ) -> Result<Items<v1::SendStreamResponse>, Failure>
    where
        R: Stream<Item = Result<v1::SendStreamRequest, Failure>> + Send + Unpin + 'static,
    {
        self.guarded_send_stream(requests.boxed(), caller)
    }

    /// Answers the polls that arrive, each under its id. A poll that fails is answered with its failure; the stream goes on.
    pub fn poll_stream<R>(
        self: &Arc<Self>,
        requests: R,
        caller: Caller,
    ) -> Result<Items<PolledOne>, Failure>
    where
        R: Stream<Item = Result<v1::PollStreamRequest, Failure>> + Send + Unpin + 'static,
    {
        let requests = self.guard_polls(requests.boxed(), &caller);
        self.fetch.poll_stream(requests, caller)
    }

    /// Reads from a position on until the client has enough, or to the first failure, which is the last item.
    pub fn subscribe(
        self: &Arc<Self>,
        request: v1::SubscribeRequest,
        caller: Caller,
    ) -> Result<Items<Polled>, Failure> {
        self.fetch.subscribe(request, caller)
    }

    /// What a client must stay within.
    pub fn get_limits(&self) -> v1::GetLimitsResponse {
        self.admin.get_limits()
    }

    /// How the cluster stands, as this node sees it. Works without a leader and before formation.
    pub fn status(&self, listener: &str) -> v1::GetStatusResponse {
        self.health.status(listener)
    }

    /// Whether a write through this node would work now, else why not.
    pub fn readiness(&self) -> Result<(), String> {
        self.health.readiness()
    }
}
