//! A share group: its members, its offsets, its configs, and the requests that are meant for another kind of group.
//!
//! Each topic has one partition, since only then is the assignment specified.

use super::super::{
    groups::{commit_in_transaction, list},
    requests::{self, SET, some_records, text},
    side::Side,
};
use crate::kafka::{batch, produce_request};
use kafka_protocol::messages::{
    alter_share_group_offsets_request::{
        AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
    },
    delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic,
    describe_share_group_offsets_request::{
        DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
    },
    join_group_request::JoinGroupRequestProtocol,
    *,
};

const STEPS: usize = 20;
const RECORDS: i32 = 10;
const GROUP_RESOURCE: i8 = 32;

struct Group {
    name: String,
    topic: String,
    /// Ids and epochs.
    members: Vec<(String, i32)>,
}

pub async fn run(side: &mut Side<'_>) {
    let topic = side.create_topic("jobs", 1, 1, &[]).await;
    // Before the first fetch, offsets have a leader epoch of 0.
    side.aliases.leader_epochs.clear();
    let records = batch(&some_records(side, RECORDS));
    side.ask(9, &produce_request(&topic, 0, records)).await;
    let mut group = Group {
        name: side.name("g"),
        topic,
        members: Vec::new(),
    };
    side.step("of-consumers", 1..=1, &group.join("nobody"))
        .await;
    group
        .alter_offset(side, "of-consumers", &group.topic, 0)
        .await;
    group.try_without_members(side, "of-consumers").await;

    group.name = side.name("share");
    group.try_without_members(side, "missing").await;
    group.alter_offset(side, "new", &group.topic, 0).await;
    for _ in 0..STEPS {
        let count = group.members.len();
        let at = side.within(0..count.max(1));
        match side.within(0..12) {
            0..2 => group.use_offsets(side).await,
            2 => group.use_as_consumer_group(side).await,
            3..5 => group.inspect(side).await,
            _ if count == 0 => group.add(side).await,
            5 => group.add(side).await,
            6 => group.leave(side, at).await,
            7 => group.send_wrongly(side, at).await,
            _ => group.heartbeat(side, at).await,
        }
    }
    while !group.members.is_empty() {
        group.leave(side, 0).await;
    }
    if side.one_in(2) {
        group.try_without_members(side, "emptied").await;
        group.describe_offsets(side, "deleted-offsets", None).await;
    }
    side.step("share", 0..=2, &group.delete()).await;
    group.describe_offsets(side, "deleted", None).await;
    group.inspect(side).await;
    group.configure(side).await;
}

impl Group {
    fn request(&self, id: &str, epoch: i32) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest::default()
            .with_group_id(text(&self.name))
            .with_member_id(text(id))
            .with_member_epoch(epoch)
    }

    fn join(&self, id: &str) -> ShareGroupHeartbeatRequest {
        let topics = Some(vec![text(&self.topic)]);
        self.request(id, 0).with_subscribed_topic_names(topics)
    }

    fn describe(&self) -> ShareGroupDescribeRequest {
        ShareGroupDescribeRequest::default().with_group_ids(vec![text(&self.name)])
    }

    fn delete(&self) -> DeleteGroupsRequest {
        DeleteGroupsRequest::default().with_groups_names(vec![text(&self.name)])
    }

    async fn try_without_members(&self, side: &mut Side<'_>, case: &str) {
        let stranger = self.request("nobody", side.pick(&[3, -1]));
        side.step(case, 1..=1, &stranger).await;
        side.step(case, 1..=1, &self.describe()).await;
        self.describe_offsets(side, case, Some(&self.topic)).await;
        self.delete_offsets(side, case, &self.topic).await;
    }

    async fn add(&mut self, side: &mut Side<'_>) {
        let id = super::Group::new_id(side);
        let request = self
            .join(&id)
            .with_rack_id(side.one_in(2).then(|| "rack".into()));
        let joined = side.step("join", 1..=1, &request).await;
        self.members.push((id, joined.member_epoch));
    }

    async fn heartbeat(&mut self, side: &mut Side<'_>, at: usize) {
        let (id, epoch) = &self.members[at];
        let (case, request) = side.pick(&[
            ("bare", self.request(id, *epoch)),
            ("full", self.join(id).with_member_epoch(*epoch)),
            ("rejoin", self.join(id)),
        ]);
        self.members[at].1 = side.step(case, 1..=1, &request).await.member_epoch;
    }

    async fn leave(&mut self, side: &mut Side<'_>, at: usize) {
        let (id, _) = self.members.remove(at);
        for case in ["leave", "left"] {
            side.step(case, 1..=1, &self.request(&id, -1)).await;
        }
        // Only now does Kafka compute the new targets.
        if !self.members.is_empty() {
            self.heartbeat(side, 0).await;
        }
    }

    async fn send_wrongly(&self, side: &mut Side<'_>, at: usize) {
        let (id, epoch) = &self.members[at];
        let join = self.join(id);
        let (case, request) = side.pick(&[
            ("later-epoch", self.request(id, epoch + 1)),
            ("invalid-epoch", self.request(id, -2)),
            ("stranger", self.request("nobody", *epoch)),
            ("no-topics", self.request(id, 0)),
            ("no-id", self.join("")),
            ("no-group", join.clone().with_group_id(text(""))),
            ("empty-rack", join.clone().with_rack_id(Some("".into()))),
            (
                "empty-topics",
                join.with_subscribed_topic_names(Some(Vec::new())),
            ),
        ]);
        side.step(case, 1..=1, &request).await;
    }

    async fn inspect(&self, side: &mut Side<'_>) {
        let request = self
            .describe()
            .with_include_authorized_operations(side.one_in(2));
        side.step("", 1..=1, &request).await;
        let types = vec![text(side.pick(&["Share", "consumer"]))];
        let request = ListGroupsRequest::default().with_types_filter(types);
        list(side, "share", &self.name, 5, &request).await;
    }

    async fn use_offsets(&self, side: &mut Side<'_>) {
        let missing = side.name("missing");
        match side.within(0..5) {
            0 => self.alter_offset(side, "", &self.topic, 0).await,
            1 => {
                self.alter_offset(side, "unknown-partition", &self.topic, 1)
                    .await
            }
            2 => self.alter_offset(side, "unknown-topic", &missing, 0).await,
            3 => self.delete_offsets(side, "unknown-topic", &missing).await,
            _ if !self.members.is_empty() => _ = side.step("share", 0..=2, &self.delete()).await,
            _ => {}
        }
        let topic = side.pick(&[None, Some(self.topic.as_str()), Some(&missing)]);
        self.describe_offsets(side, "", topic).await;
    }

    async fn alter_offset(&self, side: &mut Side<'_>, case: &str, topic: &str, index: i32) {
        let partition = AlterShareGroupOffsetsRequestPartition::default()
            .with_partition_index(index)
            .with_start_offset(side.within(0..=RECORDS).into());
        let topic = AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(text(topic))
            .with_partitions(vec![partition]);
        let request = AlterShareGroupOffsetsRequest::default().with_topics(vec![topic]);
        side.step(case, 0..=0, &request.with_group_id(text(&self.name)))
            .await;
    }

    async fn delete_offsets(&self, side: &mut Side<'_>, case: &str, topic: &str) {
        let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(text(topic));
        let request = DeleteShareGroupOffsetsRequest::default().with_topics(vec![topic]);
        side.step(case, 0..=0, &request.with_group_id(text(&self.name)))
            .await;
    }

    async fn describe_offsets(&self, side: &mut Side<'_>, case: &str, topic: Option<&str>) {
        let topics = topic.map(|name| {
            let topic = DescribeShareGroupOffsetsRequestTopic::default();
            vec![topic.with_topic_name(text(name)).with_partitions(vec![0])]
        });
        let group = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(text(&self.name))
            .with_topics(topics);
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
        side.step(case, 0..=1, &request).await;
    }

    async fn use_as_consumer_group(&self, side: &mut Side<'_>) {
        let (case, name, topic) = ("share", self.name.as_str(), self.topic.as_str());
        let protocol = JoinGroupRequestProtocol::default().with_name("range".into());
        let classic = JoinGroupRequest::default()
            .with_group_id(text(name))
            .with_session_timeout_ms(super::TIMEOUT_MS)
            .with_protocol_type("consumer".into())
            .with_protocols(vec![protocol]);
        side.step(case, 1..=3, &classic).await;
        let heartbeat = HeartbeatRequest::default().with_member_id("nobody".into());
        side.step(case, 0..=4, &heartbeat.with_group_id(text(name)))
            .await;
        let join = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(text(name))
            .with_member_id("nobody".into())
            .with_rebalance_timeout_ms(super::TIMEOUT_MS)
            .with_subscribed_topic_names(Some(vec![text(topic)]))
            .with_topic_partitions(Some(Vec::new()));
        side.step(case, 0..=1, &join).await;
        let describe = ConsumerGroupDescribeRequest::default().with_group_ids(vec![text(name)]);
        side.step(case, 0..=1, &describe).await;
        let describe = DescribeGroupsRequest::default().with_groups(vec![text(name)]);
        side.step(case, 0..=6, &describe).await;
        side.step(case, 2..=9, &requests::commit(name, topic, 0, 1))
            .await;
        side.step(case, 9..=9, &requests::fetch_offsets(9, name, Some(topic)))
            .await;
        side.step(case, 0..=0, &requests::delete_offset(name, topic, 0))
            .await;
        if side.one_in(3) {
            commit_in_transaction(side, case, (name, topic), ("", None, -1)).await;
        }
    }

    /// The valid values are within the limits that Kafka's broker has by default.
    async fn configure(&self, side: &mut Side<'_>) {
        #[rustfmt::skip]
        let configs = [
            ("errors.deadletterqueue.copy.record.enable", ["true", "x"]),
            ("errors.deadletterqueue.topic.name", ["dlq.jobs", "__jobs"]),
            ("share.auto.offset.reset", ["earliest", "none"]),
            ("share.auto.offset.reset", ["by_duration:P1DT1.5S", "by_duration:-PT1H"]),
            ("share.delivery.count.limit", ["2", "1"]),
            ("share.heartbeat.interval.ms", ["6000", "45000"]),
            ("share.isolation.level", ["read_committed", "READ_COMMITTED"]),
            ("share.partition.max.record.locks", ["100", "10001"]),
            ("share.record.lock.duration.ms", ["15000", "999"]),
            ("share.renew.acknowledge.enable", ["false", ""]),
            ("share.session.timeout.ms", ["60000", "5000"]),
        ];
        let (name, values) = side.pick(&configs);
        let mut alter =
            requests::alter_configs(&self.name, &[(name, SET, Some(side.pick(&values)))]);
        alter.resources[0].resource_type = GROUP_RESOURCE;
        side.step("share", 0..=1, &alter).await;
        // Kafka's broker may apply the topic's change that the barrier awaits before the group's.
        side.barrier().await;
        side.barrier().await;
        let mut describe = requests::describe_configs(&self.name, Some(&configs.map(|one| one.0)));
        describe.resources[0].resource_type = GROUP_RESOURCE;
        side.step("share", 1..=4, &describe).await;
    }
}
