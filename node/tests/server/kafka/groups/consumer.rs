//! Groups of the consumer protocol, request by request.

use super::{ASSIGNMENT, Member, broker, topic};
use crate::kafka::{Broker, Wire, topic_name};
use imprint_client::{Position, SeekGroup};
use imprint_corpus::eventually;
use kafka_protocol::{
    ResponseError::*,
    messages::{
        consumer_group_describe_response::DescribedGroup,
        consumer_group_heartbeat_request::TopicPartitions,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_fetch_request::OffsetFetchRequestGroup,
        *,
    },
};

fn group() -> GroupId {
    GroupId("g".into())
}

async fn broker_with(setting: &'static str, value: &'static str) -> Broker {
    let broker = Broker::start_with(1, &[(setting, value)]).await;
    broker.create_topic("t", 2).await;
    let find = FindCoordinatorRequest::default().with_key("g".into());
    assert_eq!(broker.connect().await.call(0, &find).await.error_code, 0);
    broker
}

/// A client that sends only what has changed, as real ones do.
struct Consumer {
    wire: Wire,
    join: ConsumerGroupHeartbeatRequest,
    epoch: i32,
    assigned: Vec<TopicPartitions>,
}

impl Consumer {
    async fn new(broker: &Broker, id: &'static str) -> Self {
        let join = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group())
            .with_member_id(id.into())
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_names(Some(vec![topic()]))
            .with_topic_partitions(Some(Vec::new()));
        Self {
            wire: broker.connect().await,
            join,
            epoch: 0,
            assigned: Vec::new(),
        }
    }

    /// Joins if its epoch is 0. Returns the error code.
    async fn send(&mut self, owned: Option<Vec<TopicPartitions>>) -> i16 {
        let request = match self.epoch {
            0 => self.join.clone(),
            epoch => ConsumerGroupHeartbeatRequest::default()
                .with_group_id(group())
                .with_member_id(self.join.member_id.clone())
                .with_instance_id(self.join.instance_id.clone())
                .with_member_epoch(epoch)
                .with_topic_partitions(owned),
        };
        let response = self.wire.call(1, &request).await;
        if response.error_code == 0 {
            self.epoch = response.member_epoch;
        }
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter().map(|topic| {
                TopicPartitions::default()
                    .with_topic_id(topic.topic_id)
                    .with_partitions(topic.partitions)
            });
            self.assigned = topics.collect();
        }
        response.error_code
    }

    /// Acknowledges its assignment, and returns the next one.
    async fn heartbeat(&mut self) -> Vec<i32> {
        assert_eq!(self.send(Some(self.assigned.clone())).await, 0);
        self.partitions()
    }

    fn partitions(&self) -> Vec<i32> {
        let topics = self.assigned.iter();
        topics.flat_map(|topic| topic.partitions.clone()).collect()
    }

    async fn await_count(&mut self, count: usize) {
        let what = format!("{count} partitions");
        eventually!(what, self.heartbeat().await.len(), |found| *found == count).await;
    }

    async fn leave(&mut self, epoch: i32) {
        self.epoch = epoch;
        assert_eq!((self.send(None).await, self.epoch), (0, epoch));
    }

    async fn commit(&mut self, epoch: i32, partition: i32) -> i16 {
        let partition = OffsetCommitRequestPartition::default().with_partition_index(partition);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic())
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(group())
            .with_member_id(self.join.member_id.clone())
            .with_generation_id_or_member_epoch(epoch)
            .with_topics(vec![topic]);
        self.wire.call(9, &request).await.topics[0].partitions[0].error_code
    }

    async fn fetch(&mut self, epoch: i32) -> i16 {
        let wanted = OffsetFetchRequestGroup::default()
            .with_group_id(group())
            .with_member_id(Some(self.join.member_id.clone()))
            .with_member_epoch(epoch);
        let request = OffsetFetchRequest::default().with_groups(vec![wanted]);
        self.wire.call(9, &request).await.groups[0].error_code
    }

    async fn describe(&mut self) -> DescribedGroup {
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![group()]);
        self.wire.call(1, &request).await.groups.remove(0)
    }
}

#[tokio::test]
async fn a_partition_moves_only_after_its_owner_has_acknowledged_the_revocation() {
    let broker = broker().await;
    let (mut a, mut b) = (
        Consumer::new(&broker, "a").await,
        Consumer::new(&broker, "b").await,
    );
    assert_eq!(a.heartbeat().await, [0, 1]);
    let (first, both) = (a.epoch, a.assigned.clone());
    assert!(b.heartbeat().await.is_empty());
    assert_eq!((a.heartbeat().await, a.epoch), (vec![0], first));
    assert_eq!((a.send(None).await, a.send(Some(both)).await), (0, 0));
    assert!(b.heartbeat().await.is_empty());
    assert_eq!(b.describe().await.group_state.as_str(), "Reconciling");
    assert_eq!(a.commit(first, 1).await, 0);

    assert_eq!((a.heartbeat().await, a.epoch), (vec![0], b.epoch));
    assert_eq!(b.heartbeat().await, [1]);
    assert_eq!(b.describe().await.group_state.as_str(), "Stable");
    let stale = StaleMemberEpoch.code();
    assert_eq!(
        (a.commit(first, 0).await, a.commit(first, 1).await),
        (0, stale)
    );
    assert_eq!((a.fetch(a.epoch).await, a.fetch(first).await), (0, stale));

    // As if it had missed the last response.
    a.epoch = first;
    assert_eq!((a.heartbeat().await, a.epoch), (vec![0], b.epoch));
    a.epoch += 1;
    assert_eq!(a.send(None).await, FencedMemberEpoch.code());
    a.leave(-1).await;
    assert_eq!(a.commit(b.epoch, 0).await, UnknownMemberId.code());
    let left = b.describe().await;
    assert_eq!(
        (&*left.group_state, left.group_epoch, left.assignment_epoch),
        ("Assigning", b.epoch + 1, b.epoch)
    );
    assert_eq!(b.heartbeat().await, [0, 1]);
}

/// As librdkafka after a timeout: it reconnects, and sends neither its partitions nor the other fields.
#[tokio::test]
async fn a_member_recovers_from_a_lost_response() {
    let broker = broker().await;
    let (mut a, mut b) = (
        Consumer::new(&broker, "a").await,
        Consumer::new(&broker, "b").await,
    );
    let lose_response = async |member: &mut Consumer| {
        let before = (member.epoch, member.assigned.clone());
        assert_eq!(member.send(None).await, 0);
        assert_ne!(before, (member.epoch, member.assigned.clone()));
        (member.epoch, member.assigned) = before;
        member.wire = broker.connect().await;
    };
    let report = async |member: &mut Consumer| {
        assert_eq!(member.send(None).await, CoordinatorNotAvailable.code());
        member.heartbeat().await
    };
    a.heartbeat().await;
    b.heartbeat().await;

    // A revocation.
    lose_response(&mut a).await;
    assert_eq!(report(&mut a).await, [0]);
    a.heartbeat().await;

    // A partition that has become free.
    lose_response(&mut b).await;
    assert_eq!((b.send(None).await, b.partitions()), (0, vec![1]));

    // A new epoch, with a partition that is then to go elsewhere.
    b.leave(-1).await;
    lose_response(&mut a).await;
    b.epoch = 0;
    assert!(b.heartbeat().await.is_empty());
    assert_eq!(report(&mut a).await, [0]);
    assert_eq!(b.heartbeat().await, [1]);
}

#[tokio::test]
async fn a_new_connection_must_report_partitions_only_if_the_epoch_does_not_imply_them() {
    let broker = broker().await;
    let (mut a, mut b) = (
        Consumer::new(&broker, "a").await,
        Consumer::new(&broker, "b").await,
    );
    a.heartbeat().await;
    b.heartbeat().await;
    a.wire = broker.connect().await;
    assert_eq!((a.send(None).await, a.partitions()), (0, vec![0]));
    a.heartbeat().await;

    // This partition comes without a new epoch.
    assert_eq!(b.heartbeat().await, [1]);
    a.leave(-1).await;
    b.wire = broker.connect().await;
    assert_eq!(b.send(None).await, CoordinatorNotAvailable.code());
}

#[tokio::test]
async fn a_stable_group_writes_nothing_and_survives_a_restart() {
    let broker = broker().await;
    let mut a = Consumer::new(&broker, "a").await;
    a.heartbeat().await;
    let written = async || -> Vec<u64> {
        let partitions = broker
            .client
            .admin()
            .describe_partitions("@groups")
            .await
            .unwrap();
        partitions.iter().map(|one| one.end_offset).collect()
    };
    let joined = eventually!("each partition has the limits", written().await, |ends| {
        !ends.contains(&0)
    })
    .await;
    // The join and the coordinator's tick may both write the limits of the group's partition.
    assert!(matches!(joined.iter().sum(), 9_u64 | 10), "{joined:?}");
    for _ in 0..5 {
        assert_eq!((a.send(None).await, a.heartbeat().await), (0, vec![0, 1]));
    }
    assert_eq!(written().await, joined);

    let (broker, epoch) = (broker.restart().await, a.epoch);
    (a.wire, a.assigned) = (broker.connect().await, Vec::new());
    eventually!("the coordinator serves", a.send(None).await, |code| {
        *code == 0
    })
    .await;
    assert_eq!((a.epoch, a.partitions()), (epoch, vec![0, 1]));
}

#[tokio::test]
async fn a_silent_member_and_one_that_never_revokes_are_removed() {
    let broker = broker_with("kafka.consumer_session_timeout", "3s").await;
    let (mut a, mut b) = (
        Consumer::new(&broker, "a").await,
        Consumer::new(&broker, "b").await,
    );
    a.join.rebalance_timeout_ms = 300;
    a.heartbeat().await;
    eventually!("the revocation times out", {
        b.heartbeat().await;
        eventually::check(a.send(None).await, |code| *code == UnknownMemberId.code())
    })
    .await;
    assert_eq!(b.heartbeat().await, [0, 1]);
    a.epoch = 0;
    a.await_count(2).await;
    assert_eq!(b.send(None).await, UnknownMemberId.code());
}

#[tokio::test]
async fn a_static_member_hands_its_partitions_to_its_successor() {
    let broker = broker().await;
    let (mut old, mut new) = (
        Consumer::new(&broker, "old").await,
        Consumer::new(&broker, "new").await,
    );
    for consumer in [&mut old, &mut new] {
        consumer.join.instance_id = Some("instance".into());
    }
    old.heartbeat().await;
    let epoch = old.epoch;
    assert_eq!(new.send(None).await, UnreleasedInstanceId.code());
    old.leave(-2).await;
    assert_eq!((new.heartbeat().await, new.epoch), (vec![0, 1], epoch));
    old.epoch = epoch;
    assert_eq!(old.send(None).await, FencedInstanceId.code());
}

#[tokio::test]
async fn subscriptions_follow_topics_that_come_grow_and_go() {
    let broker = broker().await;
    let mut a = Consumer::new(&broker, "a").await;
    a.join.subscribed_topic_names = Some(vec![topic_name("late"), topic_name("@groups")]);
    a.join.subscribed_topic_regex = Some("[".into());
    assert_eq!(a.send(None).await, InvalidRegularExpression.code());
    a.join.subscribed_topic_regex = Some("t.?|@.*".into());
    assert!(a.heartbeat().await.is_empty(), "named topics come first");
    assert_eq!(a.heartbeat().await, [0, 1]);
    for (name, partitions) in [("two", 8), ("t2", 1), ("late", 4)] {
        broker.create_topic(name, partitions).await;
    }
    a.await_count(7).await;
    let admin = broker.client.admin();
    admin.add_partitions("t2", 3, false).await.unwrap();
    a.await_count(9).await;
    admin.delete_topic("t").await.unwrap();
    a.await_count(7).await;
    broker.create_topic("t", 1).await;
    a.await_count(8).await;
}

#[tokio::test]
async fn the_members_of_a_pattern_share_a_new_topic_from_the_start() {
    let broker = broker().await;
    let (mut a, mut b) = (
        Consumer::new(&broker, "a").await,
        Consumer::new(&broker, "b").await,
    );
    for consumer in [&mut a, &mut b] {
        consumer.join.subscribed_topic_names = None;
        consumer.join.subscribed_topic_regex = Some("new.*".into());
        assert_eq!((consumer.heartbeat().await, consumer.epoch), (vec![], 1));
    }
    broker.create_topic("new", 2).await;
    assert_eq!(a.heartbeat().await, [0]);
    assert_eq!(b.heartbeat().await, [1]);
}

#[tokio::test]
async fn a_live_classic_group_changes_protocol_and_back() {
    let broker = broker().await;
    let (mut classic, mut new) = (
        Member::new(&broker).await,
        Consumer::new(&broker, "new").await,
    );
    classic.join_alone().await;
    assert_eq!(new.describe().await.error_code, GroupIdNotFound.code());
    assert_eq!(new.heartbeat().await, [0]);
    let described = new.describe().await;
    assert_eq!(
        Vec::from_iter(described.members.iter().map(|one| one.member_type)),
        [1, 0]
    );
    assert_eq!(classic.heartbeat().await, RebalanceInProgress.code());
    assert_eq!(classic.commit(5).await, 0);
    let joined = classic.join().await;
    assert_eq!(
        (joined.generation_id, joined.leader.as_str()),
        (new.epoch, "")
    );
    let null_user_data = [&ASSIGNMENT[..ASSIGNMENT.len() - 4], &[0xff; 4][..]].concat();
    assert_eq!(classic.sync(&joined).await, (0, null_user_data.into()));
    assert_eq!(classic.heartbeat().await, 0);

    new.leave(-1).await;
    assert_eq!(classic.heartbeat().await, RebalanceInProgress.code());
    assert_eq!(classic.commit(6).await, 0);
    classic.join_alone().await;
    assert_eq!(classic.describe().await.group_state.as_str(), "Stable");
    assert_eq!(classic.committed().await.0, 6);
}

#[tokio::test]
async fn a_static_member_that_returns_as_a_classic_one_causes_no_rebalance() {
    let broker = broker().await;
    let (mut classic, mut old) = (
        Member::new(&broker).await,
        Consumer::new(&broker, "old").await,
    );
    old.join.instance_id = Some("instance".into());
    classic.join.group_instance_id = Some("instance".into());
    old.heartbeat().await;
    let joined = classic.join().await;
    assert_eq!(
        (joined.generation_id, joined.skip_assignment),
        (old.epoch, true)
    );
    assert_eq!(classic.describe().await.group_state.as_str(), "Stable");
    assert_eq!(old.send(None).await, GroupIdNotFound.code());
}

#[tokio::test]
async fn the_migration_policy_binds_only_groups_with_members() {
    for (policy, upgrade, classic_join, state) in [
        ("upgrade", 0, 0, "Assigning"),
        ("downgrade", GroupIdNotFound.code(), 0, ""),
        (
            "disabled",
            GroupIdNotFound.code(),
            InconsistentGroupProtocol.code(),
            "Empty",
        ),
    ] {
        let broker = broker_with("kafka.consumer_migration_policy", policy).await;
        let (mut classic, mut new) = (
            Member::new(&broker).await,
            Consumer::new(&broker, "new").await,
        );
        classic.join_alone().await;
        assert_eq!(new.send(None).await, upgrade, "{policy}");
        assert_eq!(classic.leave().await, 0);
        assert_eq!(new.heartbeat().await, [0, 1], "{policy}");
        let joined = Member::new(&broker).await.join().await;
        assert_eq!(joined.error_code, classic_join, "{policy}");
        new.leave(-1).await;
        assert_eq!(new.describe().await.group_state.as_str(), state, "{policy}");
    }
}

#[tokio::test]
async fn the_protocol_can_be_turned_off() {
    let broker = broker_with("kafka.consumer_protocol", "false").await;
    let mut a = Consumer::new(&broker, "a").await;
    assert_eq!(a.send(None).await, UnsupportedVersion.code());
    assert_eq!(a.describe().await.error_code, UnsupportedVersion.code());
    Member::new(&broker).await.join_alone().await;
}

#[tokio::test]
async fn the_native_api_describes_seeks_and_deletes_such_a_group() {
    let broker = broker().await;
    let (mut a, groups) = (Consumer::new(&broker, "a").await, broker.client.groups());
    a.heartbeat().await;
    assert_eq!(a.commit(a.epoch, 1).await, 0);
    let described = groups.describe("g").await.unwrap();
    assert_eq!(
        (&*described.kafka_state, &*described.kafka_protocol),
        ("Stable", "uniform")
    );
    let partitions = described.partitions.iter();
    let partitions = partitions.map(|one| (&*one.owner, one.next_offset, one.lag_messages));
    assert_eq!(
        Vec::from_iter(partitions),
        [("a", None, Some(0)), ("a", Some(0), Some(0))]
    );
    let seek = async || {
        let seek = SeekGroup {
            group: "g".into(),
            topic: "t".into(),
            partitions: vec![0],
            to: Position::First,
            dry_run: false,
        };
        groups.seek(seek).await.unwrap().remove(0).reason
    };
    assert_eq!(seek().await, "PARTITION_OWNED");
    assert!(groups.delete("g").await.is_err());

    a.leave(-1).await;
    let list = ListGroupsRequest::default().with_types_filter(vec!["Consumer".into()]);
    let listed = a.wire.call(5, &list).await.groups.remove(0);
    assert_eq!(
        (&*listed.group_type, &*listed.group_state),
        ("consumer", "Empty")
    );
    assert_eq!(seek().await, "");
    groups.delete("g").await.unwrap();
    assert_eq!(a.describe().await.error_code, GroupIdNotFound.code());
}
