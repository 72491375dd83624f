//! The only member of a consumer group joins, is assigned the partition, and leaves.

use kafka_protocol::ResponseError::*;
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerProtocolAssignment, ConsumerProtocolSubscription,
    GroupId, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest,
};

use super::{Api, Attempt, Key, Prober, TIMEOUT_MS, text, topic_name};
use crate::check::Invariant::QuorumServes;
use crate::history::require;
use crate::workload::kafka::group::{SESSION_TIMEOUT_MS, encode};

impl Prober<'_> {
    /// After an earlier attempt or the session's timeout, a consumer joins again.
    async fn ask_as_member<R: Api>(
        &mut self,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Attempt<R::Response> {
        let answer = self
            .client
            .ask_coordinator(Key::Group(self.name), request, code)
            .await;
        match answer.error {
            None | Some(MemberIdRequired) => Ok(answer.response),
            Some(UnknownMemberId | RebalanceInProgress | IllegalGeneration | FencedMemberEpoch) => {
                Err("the member must join again".into())
            }
            Some(error) => Err(error.into()),
        }
    }

    pub(super) async fn join_consumer_group(&mut self) -> Attempt {
        let member = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(self.name)))
            .with_member_id(text(self.name));
        let mut heartbeat = member
            .clone()
            .with_rebalance_timeout_ms(TIMEOUT_MS)
            .with_subscribed_topic_names(Some(vec![topic_name(self.name)]))
            .with_topic_partitions(Some(Vec::new()));
        loop {
            let response = self.ask_as_member(&heartbeat, |one| one.error_code).await?;
            let mut topics = response
                .assignment
                .iter()
                .flat_map(|all| &all.topic_partitions);
            if topics.any(|topic| topic.partitions == [0]) {
                break;
            }
            heartbeat.member_epoch = response.member_epoch;
            self.client.back_off().await;
        }
        let leave = member.with_member_epoch(-1);
        self.ask_as_member(&leave, |one| one.error_code)
            .await
            .map(drop)
    }

    pub(super) async fn join_classic_group(&mut self) -> Attempt {
        let group = GroupId(text(self.name));
        let subscription =
            ConsumerProtocolSubscription::default().with_topics(vec![text(self.name)]);
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(encode(&subscription));
        let mut join = JoinGroupRequest::default()
            .with_group_id(group.clone())
            .with_session_timeout_ms(SESSION_TIMEOUT_MS)
            .with_rebalance_timeout_ms(SESSION_TIMEOUT_MS)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        join.member_id = self
            .ask_as_member(&join, |one| one.error_code)
            .await?
            .member_id;
        let joined = self.ask_as_member(&join, |one| one.error_code).await?;

        let partition = TopicPartition::default()
            .with_topic(topic_name(self.name))
            .with_partitions(vec![0]);
        let assignment = encode(
            &ConsumerProtocolAssignment::default().with_assigned_partitions(vec![partition]),
        );
        let own = SyncGroupRequestAssignment::default()
            .with_member_id(joined.member_id.clone())
            .with_assignment(assignment.clone());
        let sync = SyncGroupRequest::default()
            .with_group_id(group.clone())
            .with_member_id(joined.member_id.clone())
            .with_generation_id(joined.generation_id)
            .with_protocol_type(joined.protocol_type)
            .with_protocol_name(joined.protocol_name)
            .with_assignments(vec![own]);
        let synced = self.ask_as_member(&sync, |one| one.error_code).await?;
        require!(
            QuorumServes,
            synced.assignment == assignment,
            "{} does not get the assignment that it made",
            self.name
        );

        let leave = LeaveGroupRequest::default()
            .with_group_id(group)
            .with_members(vec![
                MemberIdentity::default().with_member_id(joined.member_id),
            ]);
        self.ask_as_member(&leave, |one| one.error_code)
            .await
            .map(drop)
    }
}
