//! Classic consumer groups, request by request.

mod consumer;
mod share;

use super::{Broker, Wire};
use bytes::Bytes;
use imprint_client::{Position, SeekGroup};
use imprint_proto::v1::{self, group_service_client::GroupServiceClient};
use kafka_protocol::{
    ResponseError::*,
    messages::{
        join_group_request::JoinGroupRequestProtocol,
        leave_group_request::MemberIdentity,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic},
        offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopic},
        sync_group_request::SyncGroupRequestAssignment,
        *,
    },
};
use std::time::Duration;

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
    let find = FindCoordinatorRequest::default().with_key("g".into());
    let found = broker.connect().await.call(0, &find).await;
    assert_eq!((found.error_code, found.node_id.0), (0, 1));
    broker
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
        for _ in 0..2000 {
            match self.heartbeat().await {
                0 => tokio::time::sleep(Duration::from_millis(20)).await,
                code => return code,
            }
        }
        panic!("heartbeats keep succeeding");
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
        let response = self.wire.call(self.version.clamp(2, 8), &request).await;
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

#[tokio::test]
async fn a_group_is_joined_inspected_and_deleted_in_every_version() {
    let broker = broker().await;
    for version in 0..=9 {
        let mut member = Member {
            version,
            ..Member::new(&broker).await
        };
        member.join.group_id = GroupId("any \"name\"\n日本".into());
        member.join_alone().await;
        assert_eq!((member.heartbeat().await, member.commit(7).await), (0, 0));
        assert_eq!(
            member.committed().await,
            (7, if version >= 6 { 3 } else { -1 })
        );
        let described = member.describe().await;
        assert_eq!(
            (&*described.group_state, &*described.protocol_data),
            ("Stable", "range")
        );
        assert_eq!(described.members[0].member_assignment, ASSIGNMENT);
        let listed = member
            .wire
            .call(version.min(4), &ListGroupsRequest::default())
            .await;
        assert_eq!(listed.groups[0].group_id, member.group());

        assert_eq!(member.delete_group().await, NonEmptyGroup.code());
        assert_eq!(
            (member.leave().await, member.leave().await),
            (0, UnknownMemberId.code())
        );
        assert_eq!(&*member.describe().await.group_state, "Empty");
        assert_eq!(
            (member.delete_group().await, member.delete_group().await),
            (0, GroupIdNotFound.code())
        );
        assert_eq!(&*member.describe().await.group_state, "Dead");
    }
}

#[tokio::test]
async fn a_missing_group_is_reported_in_kafkas_words() {
    let broker = broker().await;
    let mut member = Member::new(&broker).await;
    let classic = DescribeGroupsRequest::default().with_groups(vec![member.group()]);
    let group = member.wire.call(6, &classic).await.groups.remove(0);
    assert_eq!(group.error_message.as_deref(), Some("Group g not found."));
    let consumer = ConsumerGroupDescribeRequest::default().with_group_ids(classic.groups);
    for message in ["Group g not found.", "Group g is not a consumer group."] {
        let group = member.wire.call(0, &consumer).await.groups.remove(0);
        assert_eq!(group.error_message.as_deref(), Some(message));
        member.join_alone().await;
    }
}

#[tokio::test]
async fn a_rebalance_selects_a_common_protocol_and_fences_the_old_generation() {
    let broker = broker().await;
    let (mut first, mut second) = (Member::new(&broker).await, Member::new(&broker).await);
    first.join.protocols = protocols(&["sticky", "range"]);
    first.join_alone().await;
    let (follower, leader) = tokio::join!(second.join(), async {
        assert_eq!(
            first.heartbeat_until_error().await,
            RebalanceInProgress.code()
        );
        assert_eq!(first.commit(1).await, 0);
        first.join().await
    });
    assert_eq!((leader.members.len(), follower.members.len()), (2, 0));
    assert_eq!(
        (follower.generation_id, follower.protocol_name.as_deref()),
        (2, Some("range"))
    );
    assert_eq!(first.commit(2).await, RebalanceInProgress.code());
    let synced = tokio::join!(second.sync(&leader), first.sync(&follower));
    assert_eq!(synced, ((0, ASSIGNMENT), (0, Bytes::new())));

    assert_eq!(
        second.join().await.generation_id,
        2,
        "a follower's retry starts no rebalance"
    );
    first.generation = 1;
    assert_eq!(first.commit(3).await, IllegalGeneration.code());
    assert_eq!(first.leave().await, 0);
    assert_eq!(second.heartbeat().await, RebalanceInProgress.code());
    second.join_alone().await;
    assert_eq!(second.committed().await, (1, 3));
}

#[tokio::test]
async fn a_rebalancing_group_is_described_with_its_last_assignments() {
    let broker = broker().await;
    let (mut first, mut second) = (Member::new(&broker).await, Member::new(&broker).await);
    first.join_alone().await;
    let check = async |member: &mut Member, state: &str| {
        let group = member.describe().await;
        assert_eq!((&*group.group_state, &*group.protocol_data), (state, ""));
        let owner = group
            .members
            .iter()
            .find(|one| one.member_assignment == ASSIGNMENT);
        assert_eq!(owner.expect("an owner").member_id, member.join.member_id);
    };
    tokio::join!(second.join(), async {
        first.heartbeat_until_error().await;
        check(&mut first, "PreparingRebalance").await;
        first.join().await;
        check(&mut first, "CompletingRebalance").await;
    });
}

#[tokio::test]
async fn a_silent_member_expires_and_cannot_return_with_its_id() {
    let broker = broker().await;
    let (mut silent, mut other) = (Member::new(&broker).await, Member::new(&broker).await);
    silent.join.session_timeout_ms = 2500;
    silent.join_alone().await;
    // It waits for longer than its own session.
    other.join.session_timeout_ms = 1000;
    other.join_alone().await;
    assert_eq!(silent.join().await.error_code, UnknownMemberId.code());
}

#[tokio::test]
async fn the_empty_group_id_has_no_offsets_and_takes_none() {
    let broker = broker().await;
    let mut member = Member::new(&broker).await;
    member.join.group_id = GroupId::default();
    let found = member
        .wire
        .call(2, &FindCoordinatorRequest::default())
        .await;
    assert_eq!(found.error_code, 0);
    assert_eq!(member.commit(1).await, InvalidGroupId.code());
    assert_eq!(member.committed().await, (-1, -1));
}

#[tokio::test]
async fn a_member_that_does_not_rejoin_and_a_leader_that_does_not_assign_are_removed() {
    let broker = broker().await;
    let (mut first, mut second) = (Member::new(&broker).await, Member::new(&broker).await);
    (
        first.join.rebalance_timeout_ms,
        second.join.rebalance_timeout_ms,
    ) = (2000, 500);
    first.join_alone().await;
    assert_eq!(second.join().await.members.len(), 1);
    assert_eq!(first.heartbeat().await, UnknownMemberId.code());
    assert_eq!(second.heartbeat_until_error().await, UnknownMemberId.code());
}

#[tokio::test]
async fn the_longest_session_is_a_setting() {
    let broker = Broker::start_with(1, &[("kafka.max_session_timeout", "3600s")]).await;
    let mut member = Member::new(&broker).await;
    let find = FindCoordinatorRequest::default().with_key("g".into());
    assert_eq!(member.wire.call(0, &find).await.error_code, 0);
    member.join.session_timeout_ms = 3_600_000;
    assert_eq!(member.join().await.error_code, 0);
    member.join.session_timeout_ms += 1;
    assert_eq!(member.join().await.error_code, InvalidSessionTimeout.code());
}

#[tokio::test]
async fn a_restarted_static_member_keeps_its_assignment_and_fences_its_predecessor() {
    let broker = broker().await;
    let mut old = Member::with_instance_id(&broker).await;
    old.join_alone().await;
    for version in [5, 9] {
        let mut new = Member {
            version,
            ..Member::with_instance_id(&broker).await
        };
        let joined = new.join().await;
        assert_eq!(
            (joined.generation_id, joined.skip_assignment),
            (1, version == 9)
        );
        assert_eq!(joined.leader == joined.member_id, version == 9);
        assert_eq!(
            new.sync(&JoinGroupResponse::default()).await,
            (0, ASSIGNMENT)
        );
        assert_eq!(old.heartbeat().await, FencedInstanceId.code());
        assert_eq!(old.join().await.error_code, FencedInstanceId.code());
        old = new;
    }
    let mut resubscribed = Member::with_instance_id(&broker).await;
    resubscribed.join.protocols[0].metadata = vec![0; 10].into();
    assert_eq!(resubscribed.join().await.generation_id, 2);
    // An operator removes it by its instance id alone.
    assert_eq!(Member::with_instance_id(&broker).await.leave().await, 0);
    assert_eq!(resubscribed.heartbeat().await, UnknownMemberId.code());
}

#[tokio::test]
async fn an_invalid_join_leaves_the_group_undisturbed() {
    let broker = broker().await;
    let mut member = Member::new(&broker).await;
    let valid = member.join.clone();
    member.join_alone().await;
    let huge = valid.protocols[0]
        .clone()
        .with_metadata(vec![0; 5_000_000].into());
    for (join, error) in [
        (
            valid.clone().with_group_id(GroupId::default()),
            InvalidGroupId,
        ),
        (
            valid.clone().with_group_id(GroupId("g".repeat(256).into())),
            InvalidGroupId,
        ),
        (
            valid.clone().with_session_timeout_ms(-1),
            InvalidSessionTimeout,
        ),
        (
            valid.clone().with_member_id("invented".into()),
            UnknownMemberId,
        ),
        (
            valid.clone().with_protocol_type("connect".into()),
            InconsistentGroupProtocol,
        ),
        (
            valid.clone().with_protocols(protocols(&["other"])),
            InconsistentGroupProtocol,
        ),
        (
            valid.clone().with_protocols(Vec::new()),
            InconsistentGroupProtocol,
        ),
        (valid.with_protocols(vec![huge]), GroupMaxSizeReached),
    ] {
        let mut invalid = Member {
            join,
            ..Member::new(&broker).await
        };
        assert_eq!(invalid.join().await.error_code, error.code(), "{error}");
    }
    assert_eq!(member.heartbeat().await, 0);
}

#[tokio::test]
async fn offsets_move_freely_but_only_members_change_those_of_an_active_group() {
    let broker = broker().await;
    let mut admin = Member::new(&broker).await;
    assert_eq!(admin.committed().await, (-1, -1));
    let long = "m".repeat(4097);
    let codes = admin
        .commit_all(&[(0, 5, &long), (-1, 5, ""), (1, 1000, &long[1..])])
        .await;
    assert_eq!(
        codes,
        [
            OffsetMetadataTooLarge.code(),
            UnknownTopicOrPartition.code(),
            0
        ]
    );
    assert_eq!(admin.commit(4).await, 0);
    let all = OffsetFetchRequestGroup::default()
        .with_group_id(admin.group())
        .with_topics(None);
    let fetched = admin
        .wire
        .call(8, &OffsetFetchRequest::default().with_groups(vec![all]))
        .await;
    let partitions = fetched.groups[0].topics[0].partitions.iter();
    let partitions: Vec<_> = partitions
        .map(|one| {
            (
                one.partition_index,
                one.committed_offset,
                one.metadata.as_deref(),
            )
        })
        .collect();
    assert_eq!(partitions, [(1, 4, Some("note"))]);

    let mut member = Member::new(&broker).await;
    member.join_alone().await;
    assert_eq!(admin.commit(0).await, UnknownMemberId.code());
    assert_eq!(admin.delete_offset().await, GroupSubscribedToTopic.code());
    assert_eq!((member.leave().await, admin.delete_offset().await), (0, 0));
    assert_eq!(admin.committed().await, (-1, -1));
}

#[tokio::test]
async fn a_group_has_one_kind_of_member_and_both_protocols_describe_it() {
    let broker = broker().await;
    let groups = broker.client.groups();
    let native = GroupServiceClient::connect(format!("http://{}", broker.cluster.servers())).await;
    let mut native = native.expect("a connection");
    let join = v1::JoinGroupRequest {
        group: "g".into(),
        member_id: "n".into(),
        topics: vec!["t".into()],
        ..Default::default()
    };
    let seek = SeekGroup {
        group: "g".into(),
        topic: "t".into(),
        partitions: vec![1],
        to: Position::First,
        dry_run: false,
    };

    let mut member = Member::new(&broker).await;
    member.join_alone().await;
    assert_eq!(member.commit(9).await, 0);
    let partition = groups
        .describe("g")
        .await
        .expect("a group")
        .partitions
        .remove(1);
    assert_eq!(
        (&*partition.owner, partition.next_offset),
        (&*member.join.member_id, Some(9))
    );
    let refused = native
        .join(join.clone())
        .await
        .expect_err("it has Kafka members");
    assert!(refused.message().contains("Kafka members"), "{refused}");
    assert_eq!(
        groups.seek(seek.clone()).await.expect("results")[0].reason,
        "PARTITION_OWNED"
    );
    assert_eq!(
        (member.leave().await, member.committed().await),
        (0, (9, 3))
    );

    groups.seek(seek).await.expect("results");
    assert_eq!(
        member.committed().await,
        (0, -1),
        "the epoch belonged to the old offset"
    );
    native.join(join).await.expect("the group is empty");
    assert_eq!(
        Member::new(&broker).await.join().await.error_code,
        InconsistentGroupProtocol.code()
    );
    assert_eq!(
        member.describe().await.members[0].member_metadata,
        SUBSCRIPTION
    );
}

#[tokio::test]
async fn every_node_names_the_coordinator_and_the_others_refuse() {
    let broker = Broker::start_with(3, &[]).await;
    let find = FindCoordinatorRequest::default().with_coordinator_keys(vec!["g".into()]);
    for node in 1..=3 {
        let mut member = Member {
            wire: broker.connect_to(node).await,
            ..Member::new(&broker).await
        };
        // Leadership may move between the two requests.
        super::eventually("only the coordinator serves the group", async || {
            let found = member.wire.call(4, &find).await.coordinators.remove(0);
            let expected = if found.node_id.0 == node {
                UnknownMemberId
            } else {
                NotCoordinator
            };
            (found.error_code == 0 && member.heartbeat().await == expected.code()).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn members_that_start_together_form_one_generation_without_a_failed_join() {
    let broker = &broker().await;
    let members = (0..20).map(|_| async move {
        let mut member = Member {
            version: 2,
            ..Member::new(broker).await
        };
        // Commands that queue behind a commit are applied together, before any join is answered.
        member.commit(0).await;
        loop {
            assert_eq!(member.join().await.error_code, 0);
            let group = member.describe().await;
            if group.members.len() == 20 && member.heartbeat().await == 0 {
                return member.generation;
            }
        }
    });
    let generations = futures_util::future::join_all(members).await;
    assert_eq!(generations, [generations[0]; 20]);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_join_during_the_initial_delay_share_the_first_assignment() {
    let broker = Broker::start_with(1, &[("kafka.initial_rebalance_delay", "3s")]).await;
    let find = FindCoordinatorRequest::default().with_key("g".into());
    assert_eq!(broker.connect().await.call(0, &find).await.error_code, 0);
    let (mut first, mut second) = (Member::new(&broker).await, Member::new(&broker).await);
    let later = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        second.join().await
    };
    let (first, second) = tokio::join!(first.join(), later);
    assert_eq!(first.generation_id, second.generation_id);
    assert_eq!(first.members.len() + second.members.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_by_time_shows_both_clocks_and_takes_either() {
    let broker = Broker::start_with(3, &[]).await;
    // Most coordinators then have no replica.
    let topic = imprint_client::NewTopic {
        name: "t".into(),
        partitions: 1,
        replication: 1,
        ..Default::default()
    };
    let leader = broker
        .client
        .admin()
        .create_topic(topic)
        .await
        .unwrap()
        .partitions[0]
        .replicas[0]
        .node_id;
    let (mut wire, records) = (
        broker.connect_to(leader as i32).await,
        [1000, 2000, 3000].map(|ms| super::record(ms, b"old")),
    );
    super::eventually("the leader serves", async || {
        (wire.produce("t", 0, super::batch(&records)).await.0 == 0).then_some(())
    })
    .await;
    let (groups, queues) = (broker.client.groups(), broker.client.queues());
    for name in ["a", "b", "c"] {
        let seek = |group: String, dry_run| SeekGroup {
            group,
            topic: "t".into(),
            partitions: Vec::new(),
            to: Position::Timestamp(1_500_000),
            dry_run,
        };
        let planned = groups
            .seek(seek(name.into(), true))
            .await
            .unwrap()
            .remove(0);
        assert_eq!(
            (
                planned.next_offset,
                planned.server_time_offset,
                planned.record_time_offset
            ),
            (0, Some(0), Some(1))
        );
        let moved = groups.seek_by_record_time(seek(name.into(), false)).await;
        assert_eq!(moved.unwrap()[0].next_offset, 1);
        let moved = queues
            .reset_by_record_time(seek(format!("queue-{name}"), false))
            .await;
        assert_eq!(moved.unwrap()[0].next_offset, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_find_a_metadata_version_and_the_share_coordinator() {
    let broker = broker().await;
    let mut wire = broker.connect().await;
    let request = ApiVersionsRequest::default()
        .with_client_software_name("a".into())
        .with_client_software_version("1".into());
    let features = wire.call(4, &request).await.finalized_features;
    assert!(
        features
            .iter()
            .any(|one| &*one.name == "metadata.version" && one.max_version_level == 25)
    );
    let keys = vec!["g:AAAAAAAAAAAAAAAAAAAAAQ:0".into(), "g".into()];
    let find = FindCoordinatorRequest::default()
        .with_key_type(2)
        .with_coordinator_keys(keys);
    let found = wire.call(6, &find).await.coordinators;
    assert_eq!((found[0].error_code, found[0].node_id.0), (0, 1));
    assert_eq!(found[1].error_code, InvalidRequest.code());
}
