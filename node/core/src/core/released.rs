//! The public methods of [`Core`] that take a context. Each converts it and delegates. New calls get no method here.

use super::{Core, Items, Polled, PolledOne};
use crate::{
    controller::{Answer, Command},
    failure::Failure,
    forward::{ForwardRequest, ops::Op, wire::Forwarded},
    request::{CallContext, Caller},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use imprint_proto::v1;
use std::sync::Arc;

macro_rules! unary {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident;)*) => {
        impl Core {$(
            $(#[$doc])*
            pub async fn $name(&self, request: v1::$request, context: &CallContext) -> Result<v1::$response, Failure> {
                self.call(request, &context.to_private()).await
            }
        )*}
    };
}

unary! {
    /// The version and every feature, as this node sees them.
    get_features(GetFeaturesRequest) -> FeaturesStatus;
    /// Switches a feature on or off that can be.
    set_feature(SetFeatureRequest) -> FeaturesStatus;
    /// Retires the volume of a node that is down, or says what would come of it.
    replace_volume(ReplaceVolumeRequest) -> ReplaceVolumeResponse;

    /// Appends one batch and answers when it is committed.
    send(SendRequest) -> SendResponse;
    /// Appends messages given as text, as one batch.
    send_text(SendTextRequest) -> SendResponse;
    /// Gives an identity that nobody has had, or the next epoch of a name's.
    init_producer(InitProducerRequest) -> InitProducerResponse;

    /// Reads batches; waits for some if the request says so.
    poll(PollRequest) -> PollResponse;
    /// Reads messages as text.
    poll_text(PollTextRequest) -> PollTextResponse;
    /// Where an epoch ended, as the leader knows, once it is confirmed that it leads: a deposed one could take for the end what
    /// the others have long left behind.
    offset_for_epoch(OffsetForEpochRequest) -> OffsetForEpochResponse;
    /// The first offsets stamped at or after a time, from any replica that has them. Where one has nothing as late, the leader is
    /// asked: a replica that lags would take its own end for the log's.
    offset_for_time(OffsetForTimeRequest) -> OffsetForTimeResponse;
    /// Start, commit point and end of partitions.
    get_offsets(GetOffsetsRequest) -> GetOffsetsResponse;

    /// Moves the start of one partition up.
    trim_partition(TrimPartitionRequest) -> TrimPartitionResponse;
    /// Moves the start of several partitions up, or of all; each by itself.
    trim_topic(TrimTopicRequest) -> TrimTopicResponse;
    /// Compares the replicas of one topic, or of all.
    verify(VerifyRequest) -> VerifyResponse;
    /// Every replica of a topic's partitions.
    describe_partitions(DescribePartitionsRequest) -> DescribePartitionsResponse;
    /// Creates a topic and answers once it is usable: each partition has a leader that this node
    /// knows of.
    create_topic(CreateTopicRequest) -> CreateTopicResponse;
    /// One topic.
    get_topic(GetTopicRequest) -> GetTopicResponse;
    /// Topics by name, a page at a time; the token of the next page is the last name given.
    list_topics(ListTopicsRequest) -> ListTopicsResponse;
    /// Changes a topic's settings, all or nothing.
    update_topic(UpdateTopicRequest) -> UpdateTopicResponse;
    /// Deletes a topic with all its data.
    delete_topic(DeleteTopicRequest) -> DeleteTopicResponse;
    /// Adds partitions to a topic, and waits until they have leaders.
    add_partitions(AddPartitionsRequest) -> AddPartitionsResponse;

    /// Moves a partition's leadership.
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse;
    /// Switches automatic leader balance.
    set_leader_balance(SetLeaderBalanceRequest) -> SetLeaderBalanceResponse;
    /// The replica moves that would even out nodes and racks.
    plan_rebalance(PlanRebalanceRequest) -> RebalancePlan;
    /// Has a node give up its leaderships.
    drain(DrainRequest) -> DrainStatus;
    /// Ends a drain.
    undrain(UndrainRequest) -> DrainStatus;
    /// Whether every Raft group keeps its quorum without some nodes.
    can_stop(CanStopRequest) -> CanStopResponse;
    /// Leaders and replicas of all nodes.
    get_replication_status(GetReplicationStatusRequest) -> ReplicationStatus;

    /// Adds a member to a group, or takes a known one back.
    join_group(JoinGroupRequest) -> GroupAssignment;
    /// A member's sign of life; waits for a change of its share if it may.
    group_heartbeat(GroupHeartbeatRequest) -> GroupAssignment;
    /// Takes a member out of its group. One that isn't there has left.
    leave_group(LeaveGroupRequest) -> LeaveGroupResponse;
    /// Notes how far a group has read.
    commit_offsets(CommitOffsetsRequest) -> CommitOffsetsResponse;
    /// A group's committed offsets, in the topics that the caller may describe.
    fetch_offsets(FetchOffsetsRequest) -> FetchOffsetsResponse;
    /// A group's members, and its partitions in the topics that the caller may describe.
    describe_group(DescribeGroupRequest) -> GroupDescription;
    /// The groups that the caller may see, a page at a time; the token of the next page is the last name given.
    list_groups(ListGroupsRequest) -> ListGroupsResponse;
    /// Puts committed offsets elsewhere.
    seek_group(SeekGroupRequest) -> SeekGroupResponse;
    /// Forgets a group and its offsets.
    delete_group(DeleteGroupRequest) -> DeleteGroupResponse;

    /// Creates a user without rights.
    create_user(CreateUserRequest) -> CreateUserResponse;
    /// Changes a user's password or quotas.
    update_user(UpdateUserRequest) -> UpdateUserResponse;
    /// Deletes a user with their tokens and ACLs.
    delete_user(DeleteUserRequest) -> DeleteUserResponse;
    /// All users, without secrets.
    list_users(ListUsersRequest) -> ListUsersResponse;
    /// The caller's name and rights.
    who_am_i(WhoAmIRequest) -> WhoAmIResponse;
    /// Creates an API token.
    create_token(CreateTokenRequest) -> CreateTokenResponse;
    /// Revokes an API token.
    revoke_token(RevokeTokenRequest) -> RevokeTokenResponse;
    /// Grants rights, all or none.
    create_acls(CreateAclsRequest) -> CreateAclsResponse;
    /// Revokes rights.
    delete_acls(DeleteAclsRequest) -> DeleteAclsResponse;
    /// The rights of one user, or of all.
    list_acls(ListAclsRequest) -> ListAclsResponse;
}

impl Core {
    /// As [`Core::poll`], without putting the pieces together.
    pub async fn poll_in_pieces(
        &self,
        request: v1::PollRequest,
        context: &CallContext,
    ) -> Result<Polled, Failure> {
        self.poll_for_client(request, &context.to_private()).await
    }

    /// For what needs a feature. Where that is about to become active, as in a cluster that has only just formed, it is waited
    /// for.
    ///
    /// # Errors
    /// The feature is switched off or its version is held up: that is for good. Or the deadline comes while it may still
    /// become active, or while this node can't tell: then trying again helps.
    pub async fn need_feature(&self, name: &str, context: &CallContext) -> Result<(), Failure> {
        self.control.need_feature(name, &context.to_private()).await
    }

    /// Has the controller carry out a command; a refusal is an `Ok` with its verdict.
    pub async fn command(
        &self,
        command: &Command,
        context: &CallContext,
    ) -> Result<Answer, Failure> {
        self.control.command(command, &context.to_private()).await
    }

    /// As [`Core::command`], for commands that find their own first effect when they are given
    /// twice: an unknown outcome is tried again until the deadline.
    pub async fn repeatable_command(
        &self,
        command: &Command,
        context: &CallContext,
    ) -> Result<Answer, Failure> {
        self.control
            .repeatable_command(command, &context.to_private())
            .await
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
        self.open_send_stream(requests.boxed(), caller.into_private())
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
        self.open_poll_stream(requests.boxed(), caller.into_private())
    }

    /// Reads from a position on until the client has enough, or to the first failure, which is the last item.
    pub fn subscribe(
        self: &Arc<Self>,
        request: v1::SubscribeRequest,
        caller: Caller,
    ) -> Result<Items<Polled>, Failure> {
        self.open_subscription(request, caller.into_private())
    }

    /// Serves a request that another node forwarded; the parts are the bytes of the reply.
    pub async fn handle_forwarded(self: Arc<Self>, request: ForwardRequest) -> Vec<Bytes> {
        let request = Forwarded {
            op: request.op.map(Op::to_private),
            context: request.context.to_private(),
            body: request.body,
        };
        self.serve_forwarded(request).await
    }
}
