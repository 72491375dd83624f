//! Share groups: members and the admin calls, request by request.

use super::{Member, broker, topic};
use crate::kafka::{Broker, Wire, batch, record};
use imprint_client::{Position, SeekGroup};
use imprint_corpus::eventually;
use imprint_proto::v1::{self, group_service_client::GroupServiceClient};
use kafka_protocol::{
    ResponseError::*,
    messages::{
        alter_share_group_offsets_request::{
            AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
        },
        delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic,
        describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup,
        share_group_describe_response::DescribedGroup,
        *,
    },
};

fn group() -> GroupId {
    GroupId("g".into())
}

/// A client that sends its subscription only when it joins.
struct Sharer {
    wire: Wire,
    request: ShareGroupHeartbeatRequest,
    assigned: Vec<i32>,
}

impl Sharer {
    async fn new(broker: &Broker, id: &'static str) -> Self {
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(group())
            .with_member_id(id.into())
            .with_subscribed_topic_names(Some(vec![topic()]));
        Self {
            wire: broker.connect().await,
            request,
            assigned: Vec::new(),
        }
    }

    async fn joined(broker: &Broker, id: &'static str) -> Self {
        let mut member = Self::new(broker, id).await;
        member.heartbeat().await;
        member
    }

    /// Returns the error code.
    async fn send(&mut self) -> i16 {
        let response = self.wire.call(1, &self.request).await;
        if response.error_code == 0 {
            self.request.member_epoch = response.member_epoch;
            self.request.subscribed_topic_names = None;
        }
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter();
            self.assigned = topics.flat_map(|topic| topic.partitions).collect();
        }
        response.error_code
    }

    async fn heartbeat(&mut self) -> Vec<i32> {
        assert_eq!(self.send().await, 0);
        self.assigned.clone()
    }

    async fn leave(&mut self) {
        self.request.member_epoch = -1;
        assert_eq!(self.send().await, 0);
    }
}

async fn describe(wire: &mut Wire) -> DescribedGroup {
    let request = ShareGroupDescribeRequest::default().with_group_ids(vec![group()]);
    wire.call(1, &request).await.groups.remove(0)
}

async fn delete(wire: &mut Wire) -> i16 {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![group()]);
    wire.call(2, &request).await.results[0].error_code
}

/// The code of the request, then that of each partition.
async fn alter_offsets(wire: &mut Wire, offsets: &[(i32, i64)]) -> Vec<i16> {
    let partitions = offsets.iter().map(|(index, offset)| {
        let partition = AlterShareGroupOffsetsRequestPartition::default();
        partition
            .with_partition_index(*index)
            .with_start_offset(*offset)
    });
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(topic())
        .with_partitions(partitions.collect());
    let request = AlterShareGroupOffsetsRequest::default().with_group_id(group());
    let response = wire.call(0, &request.with_topics(vec![topic])).await;
    let partitions = response.responses.iter().flat_map(|one| &one.partitions);
    let codes = partitions.map(|one| one.error_code);
    [response.error_code].into_iter().chain(codes).collect()
}

/// The code of the request, or else of the topic.
async fn delete_offsets(wire: &mut Wire) -> i16 {
    let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic());
    let request = DeleteShareGroupOffsetsRequest::default().with_group_id(group());
    let response = wire.call(0, &request.with_topics(vec![topic])).await;
    let topic = response.responses.first();
    topic.map_or(response.error_code, |topic| topic.error_code)
}

/// The start offset and the lag of each listed partition.
async fn offsets(wire: &mut Wire) -> Vec<(i64, i64)> {
    let all = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(group());
    let request =
        DescribeShareGroupOffsetsRequest::default().with_groups(vec![all.with_topics(None)]);
    let old = wire.call(0, &request).await;
    let mut new = wire.call(1, &request).await;
    let topics = new.groups[0].topics.iter_mut();
    // Version 0 lacks only the lag.
    let offsets = topics
        .flat_map(|one| &mut one.partitions)
        .map(|one| (one.start_offset, std::mem::replace(&mut one.lag, -1)))
        .collect();
    assert_eq!((&old, old.groups[0].error_code), (&new, 0));
    offsets
}

#[tokio::test]
async fn every_member_gets_a_partition_and_every_partition_a_member() {
    let broker = broker().await;
    let mut members = vec![Sharer::joined(&broker, "a").await];
    assert_eq!(members[0].assigned, [0, 1]);
    for id in ["b", "c", "d", "e", "f"] {
        members.push(Sharer::joined(&broker, id).await);
        let mut sharers = [0, 0];
        for member in &mut members {
            let assigned = member.heartbeat().await;
            assert!(!assigned.is_empty(), "after {id}");
            assigned.iter().for_each(|at| sharers[*at as usize] += 1);
        }
        assert!(sharers[0] > 0 && sharers[1] > 0, "after {id}: {sharers:?}");
    }
    let described = describe(&mut members[0].wire).await;
    let summary = (
        described.group_state.as_str(),
        described.assignor_name.as_str(),
    );
    assert_eq!(
        (summary, described.members.len()),
        (("Stable", "simple"), 6)
    );
    let request = ListGroupsRequest::default().with_types_filter(vec!["Share".into()]);
    let listed = members[0].wire.call(5, &request).await.groups.remove(0);
    assert_eq!(
        (listed.group_id, listed.protocol_type.as_str()),
        (group(), "share")
    );
    let native = broker.client.groups().describe("g").await.unwrap();
    assert_eq!(native.members.len(), 6);

    for mut member in members.split_off(1) {
        member.leave().await;
    }
    assert_eq!(members[0].heartbeat().await, [0, 1]);
    let admin = broker.client.admin();
    admin.delete_topic("t").await.unwrap();
    broker.create_topic("t", 3).await;
    eventually!(
        "the new topic is assigned",
        members[0].heartbeat().await,
        |assigned| *assigned == [0, 1, 2]
    )
    .await;
}

#[tokio::test]
async fn a_full_group_and_wrong_epochs_are_refused() {
    let broker = Broker::start_with(1, &[("queues.max_members", "2")]).await;
    broker.create_topic("t", 1).await;
    let find = FindCoordinatorRequest::default().with_key("g".into());
    assert_eq!(broker.connect().await.call(0, &find).await.error_code, 0);
    let mut a = Sharer::joined(&broker, "a").await;
    let first = a.request.member_epoch;
    let mut b = Sharer::joined(&broker, "b").await;
    let mut c = Sharer::new(&broker, "c").await;
    assert_eq!(c.send().await, GroupMaxSizeReached.code());

    assert_eq!(
        (a.heartbeat().await, a.request.member_epoch),
        (vec![0], first + 1)
    );
    for (epoch, code) in [
        (first, 0),
        (first - 1, FencedMemberEpoch.code()),
        (first + 2, FencedMemberEpoch.code()),
        (-2, InvalidRequest.code()),
        // Without a subscription.
        (0, InvalidRequest.code()),
    ] {
        a.request.member_epoch = epoch;
        assert_eq!(a.send().await, code, "epoch {epoch}");
    }
    // A member may rejoin a full group.
    Sharer::joined(&broker, "a").await;
    b.leave().await;
    assert_eq!(b.send().await, UnknownMemberId.code());
    assert_eq!(c.heartbeat().await, [0]);
}

#[tokio::test]
async fn a_silent_member_is_removed_and_the_empty_group_stays() {
    let broker = Broker::start_with(1, &[("queues.session_timeout", "1s")]).await;
    let find = FindCoordinatorRequest::default().with_key("g".into());
    assert_eq!(broker.connect().await.call(0, &find).await.error_code, 0);
    let mut a = Sharer::joined(&broker, "a").await;
    eventually!(
        "the member expires",
        describe(&mut a.wire).await.group_state.as_str() == "Empty"
    )
    .await;
    assert_eq!(a.send().await, UnknownMemberId.code());
    assert_eq!(delete(&mut a.wire).await, 0);
    assert_eq!(a.send().await, GroupIdNotFound.code());
}

#[tokio::test]
async fn members_and_offsets_survive_a_restart() {
    let broker = broker().await;
    assert_eq!(
        alter_offsets(&mut broker.connect().await, &[(1, 0)]).await,
        [0, 0]
    );
    let mut a = Sharer::joined(&broker, "a").await;
    let (broker, epoch) = (broker.restart().await, a.request.member_epoch);
    (a.wire, a.assigned) = (broker.connect().await, Vec::new());
    eventually!("the coordinator serves", a.send().await, |code| *code == 0).await;
    assert_eq!((a.request.member_epoch, a.assigned), (epoch, vec![0, 1]));
    eventually!(
        "the partition's leader serves",
        offsets(&mut a.wire).await,
        |offsets| *offsets == [(-1, -1), (0, 0)]
    )
    .await;
}

#[tokio::test]
async fn offsets_change_only_without_members_and_go_with_their_group() {
    let broker = broker().await;
    let wire = &mut broker.connect().await;
    let records = batch(&vec![record(1, b"job"); 10]);
    assert_eq!(wire.produce("t", 0, records).await, (0, 0));
    assert_eq!(delete_offsets(wire).await, GroupIdNotFound.code());
    assert_eq!(
        alter_offsets(wire, &[(0, 3), (1, 0), (2, 0), (1, -5)]).await,
        [0, 0, 0, UnknownTopicOrPartition.code(), 0]
    );
    assert_eq!(describe(wire).await.group_state.as_str(), "Empty");

    let mut a = Sharer::joined(&broker, "a").await;
    assert_eq!(alter_offsets(wire, &[(0, 9)]).await, [NonEmptyGroup.code()]);
    assert_eq!(delete_offsets(wire).await, NonEmptyGroup.code());
    assert_eq!(delete(wire).await, NonEmptyGroup.code());
    assert_eq!(offsets(wire).await, [(3, 7), (0, 0)]);

    a.leave().await;
    assert_eq!(alter_offsets(wire, &[(1, -1)]).await, [0, 0]);
    assert_eq!(offsets(wire).await, [(3, 7)]);
    assert_eq!(delete_offsets(wire).await, 0);
    assert_eq!(offsets(wire).await, []);
    assert_eq!(delete_offsets(wire).await, UnknownTopicOrPartition.code());
    assert_eq!(alter_offsets(wire, &[(0, 9)]).await, [0, 0]);
    assert_eq!(offsets(wire).await, [(9, 1)]);
    assert_eq!(delete(wire).await, 0);
    assert_eq!(offsets(wire).await, []);
    let missing = describe(wire).await;
    assert_eq!(
        (missing.error_code, missing.error_message.as_deref()),
        (GroupIdNotFound.code(), Some("Group g not found."))
    );
    assert_eq!(delete(wire).await, GroupIdNotFound.code());
}

#[tokio::test]
async fn share_groups_and_consumer_groups_never_turn_into_each_other() {
    let broker = broker().await;
    let (wire, groups) = (&mut broker.connect().await, broker.client.groups());
    let mut native = GroupServiceClient::connect(format!("http://{}", broker.cluster.servers()))
        .await
        .unwrap();
    let seek = async || {
        let request = SeekGroup {
            group: "g".into(),
            topic: "t".into(),
            partitions: Vec::new(),
            to: Position::First,
            dry_run: false,
        };
        groups.seek(request).await
    };
    let mut a = Sharer::joined(&broker, "a").await;
    for has_members in [true, false] {
        if !has_members {
            a.leave().await;
        }
        let mut classic = Member::new(&broker).await;
        assert_eq!(
            classic.join().await.error_code,
            InconsistentGroupProtocol.code()
        );
        classic.join.member_id = "a".into();
        assert_eq!(classic.leave().await, UnknownMemberId.code());
        let join = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group())
            .with_member_id("c".into())
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_names(Some(vec![topic()]))
            .with_topic_partitions(Some(Vec::new()));
        assert_eq!(wire.call(1, &join).await.error_code, GroupIdNotFound.code());
        let join = v1::JoinGroupRequest {
            group: "g".into(),
            member_id: "n".into(),
            topics: vec!["t".into()],
            ..Default::default()
        };
        let refused = native.join(join).await.unwrap_err();
        assert!(refused.message().contains("is a share group"), "{refused}");
        let refused = seek().await.unwrap_err().to_string();
        assert!(refused.contains("is a share group"), "{refused}");
    }

    assert_eq!(delete(wire).await, 0);
    seek().await.unwrap();
    assert_eq!(
        Sharer::new(&broker, "a").await.send().await,
        GroupIdNotFound.code()
    );
    assert_eq!(describe(wire).await.error_code, GroupIdNotFound.code());
    assert_eq!(
        alter_offsets(wire, &[(0, 0)]).await,
        [GroupIdNotFound.code()]
    );
    assert_eq!(delete_offsets(wire).await, GroupIdNotFound.code());
}
