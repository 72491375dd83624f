//! Consumer groups and share groups. This file has the client of the classic protocol that their tests share.

mod classic;
mod consumer;
mod inspect;
mod offsets;
mod share;

use super::{Broker, Wire};
use bytes::Bytes;
use imprint_corpus::eventually;
use kafka_protocol::{
    ResponseError::*,
    messages::{
        join_group_request::JoinGroupRequestProtocol,
        leave_group_request::MemberIdentity,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic},
        offset_fetch_request::OffsetFetchRequestTopic,
        sync_group_request::SyncGroupRequestAssignment,
        *,
    },
};

/// Version 0 of the consumer protocol: topic `t`, and its partition 1.
const SUBSCRIPTION: Bytes = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t\0\0\0\0");
const ASSIGNMENT: Bytes = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x01\0\0\0\0");

fn topic() -> TopicName {
    TopicName("t".into())
}

fn protocols(names: &[&'static str]) -> Vec<JoinGroupRequestProtocol> {
    let protocol = JoinGroupRequestProtocol::default().with_metadata(SUBSCRIPTION);
    names
        .iter()
        .map(|name| protocol.clone().with_name((*name).into()))
        .collect()
}

async fn broker() -> Broker {
    let broker = Broker::start().await;
    broker.create_topic("t", 2).await;
    find_coordinator(&broker, "g").await;
    broker
}

/// Creates `@groups` on a single node, and waits for the group's coordinator.
async fn find_coordinator(broker: &Broker, group: &'static str) {
    let find = FindCoordinatorRequest::default().with_key(group.into());
    let found = broker.connect().await.call(0, &find).await;
    assert_eq!((found.error_code, found.node_id.0), (0, 1));
}

/// A client of a group. It uses `version` of each API, or the nearest one.
struct Member {
    wire: Wire,
    version: i16,
    join: JoinGroupRequest,
    generation: i32,
}

impl Member {
    async fn new(broker: &Broker) -> Self {
        let join = JoinGroupRequest::default()
            .with_group_id(GroupId("g".into()))
            .with_session_timeout_ms(60_000)
            .with_rebalance_timeout_ms(60_000)
            .with_protocol_type("consumer".into())
            .with_protocols(protocols(&["range"]));
        Self {
            wire: broker.connect().await,
            version: 9,
            join,
            generation: -1,
        }
    }

    async fn with_instance_id(broker: &Broker) -> Self {
        let mut member = Self::new(broker).await;
        member.join.group_instance_id = Some("instance".into());
        member
    }

    fn group(&self) -> GroupId {
        self.join.group_id.clone()
    }

    async fn join(&mut self) -> JoinGroupResponse {
        loop {
            let response = self.wire.call(self.version, &self.join).await;
            self.join.member_id = response.member_id.clone();
            if response.error_code != MemberIdRequired.code() {
                self.generation = response.generation_id;
                return response;
            }
        }
    }

    /// If it leads, it gives [`ASSIGNMENT`] to `owner`.
    async fn sync(&mut self, owner: &JoinGroupResponse) -> (i16, Bytes) {
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(owner.member_id.clone())
            .with_assignment(ASSIGNMENT);
        let request = SyncGroupRequest::default()
            .with_group_id(self.group())
            .with_member_id(self.join.member_id.clone())
            .with_generation_id(self.generation)
            .with_assignments(vec![assignment]);
        let response = self.wire.call(self.version.min(5), &request).await;
        (response.error_code, response.assignment)
    }

    async fn join_alone(&mut self) {
        let joined = self.join().await;
        assert_eq!((joined.error_code, joined.members.len()), (0, 1));
        assert_eq!(self.sync(&joined).await, (0, ASSIGNMENT));
    }

    async fn heartbeat(&mut self) -> i16 {
        let request = HeartbeatRequest::default()
            .with_group_id(self.group())
            .with_member_id(self.join.member_id.clone())
            .with_group_instance_id(self.join.group_instance_id.clone())
            .with_generation_id(self.generation);
        self.wire
            .call(self.version.min(4), &request)
            .await
            .error_code
    }

    async fn heartbeat_until_error(&mut self) -> i16 {
        eventually!("a heartbeat fails", self.heartbeat().await, |code| {
            *code != 0
        })
        .await
    }

    async fn leave(&mut self) -> i16 {
        let (request, id) = (
            LeaveGroupRequest::default().with_group_id(self.group()),
            self.join.member_id.clone(),
        );
        if self.version < 3 {
            return self
                .wire
                .call(self.version, &request.with_member_id(id))
                .await
                .error_code;
        }
        let member = MemberIdentity::default()
            .with_member_id(id)
            .with_group_instance_id(self.join.group_instance_id.clone());
        let request = request.with_members(vec![member]);
        self.wire.call(self.version.min(5), &request).await.members[0].error_code
    }

    /// Commits partitions, offsets and metadata, in leader epoch 3.
    async fn commit_all(&mut self, offsets: &[(i32, i64, &str)]) -> Vec<i16> {
        let partitions = offsets.iter().map(|&(partition, offset, metadata)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(partition)
                .with_committed_offset(offset)
                .with_committed_leader_epoch(3)
                .with_committed_metadata(Some(metadata.to_owned().into()))
        });
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic())
            .with_partitions(partitions.collect());
        let request = OffsetCommitRequest::default()
            .with_group_id(self.group())
            .with_member_id(self.join.member_id.clone())
            .with_generation_id_or_member_epoch(self.generation)
            .with_topics(vec![topic]);
        let response = self.wire.call(self.version.clamp(2, 9), &request).await;
        response.topics[0]
            .partitions
            .iter()
            .map(|one| one.error_code)
            .collect()
    }

    async fn commit(&mut self, offset: i64) -> i16 {
        self.commit_all(&[(1, offset, "note")]).await[0]
    }

    /// The offset and leader epoch of partition 1.
    async fn committed(&mut self) -> (i64, i32) {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(topic())
            .with_partition_indexes(vec![1, 1]);
        let request = OffsetFetchRequest::default()
            .with_group_id(self.group())
            .with_topics(Some(vec![topic]));
        let response = self.wire.call(self.version.clamp(1, 7), &request).await;
        let [partition] = &response.topics[0].partitions[..] else {
            panic!("{response:?}")
        };
        assert_eq!(partition.error_code, 0);
        (partition.committed_offset, partition.committed_leader_epoch)
    }

    async fn describe(&mut self) -> describe_groups_response::DescribedGroup {
        let request = DescribeGroupsRequest::default().with_groups(vec![self.group()]);
        self.wire
            .call(self.version.min(5), &request)
            .await
            .groups
            .remove(0)
    }

    async fn delete_group(&mut self) -> i16 {
        let request = DeleteGroupsRequest::default().with_groups_names(vec![self.group()]);
        self.wire.call(self.version.min(2), &request).await.results[0].error_code
    }

    async fn delete_offset(&mut self) -> i16 {
        let partition = OffsetDeleteRequestPartition::default().with_partition_index(1);
        let topic = OffsetDeleteRequestTopic::default()
            .with_name(topic())
            .with_partitions(vec![partition]);
        let request = OffsetDeleteRequest::default()
            .with_group_id(self.group())
            .with_topics(vec![topic]);
        self.wire.call(0, &request).await.topics[0].partitions[0].error_code
    }
}
