//! A group of the consumer protocol. Members join, reconcile, restart and leave, and in some seeds one of them is classic.
//!
//! All ask for the assignor `range`, whose result is specified.

mod share;

use super::{
    groups::{commit_in_transaction, list},
    requests::{self, text},
    side::Side,
};
use bytes::{BufMut, Bytes};
use imprint_corpus::eventually;
use kafka_protocol::messages::{
    consumer_group_heartbeat_request::TopicPartitions,
    join_group_request::JoinGroupRequestProtocol, sync_group_request::SyncGroupRequestAssignment,
    *,
};
use uuid::Uuid;

const STEPS: usize = 40;
/// No rebalance times out during a run.
const TIMEOUT_MS: i32 = 1_800_000;
const CLASSIC_INSTANCE: &str = "classic";

#[derive(Clone, Default)]
struct Member {
    id: String,
    instance: Option<String>,
    epoch: i32,
    /// It subscribes to this many of the topics.
    topics: usize,
    assigned: Vec<TopicPartitions>,
    /// Its last report.
    owned: Vec<TopicPartitions>,
}

struct Group {
    name: String,
    topics: Vec<(String, Uuid)>,
    members: Vec<Member>,
    /// The id and generation of the classic member.
    classic: Option<(String, i32)>,
}

pub async fn run(side: &mut Side<'_>) {
    let mut group = Group {
        name: side.name("g"),
        topics: Vec::new(),
        members: Vec::new(),
        classic: None,
    };
    for (short, partitions) in [("t", 3), ("u", 2)] {
        let name = side.create_topic(short, partitions, 1, &[]).await;
        let found = side.ask(12, &requests::metadata(Some(&[&name]))).await;
        group.topics.push((name, found.topics[0].topic_id));
    }
    let find = FindCoordinatorRequest::default().with_coordinator_keys(vec![text(&group.name)]);
    side.step("", 4..=6, &find).await;
    group.inspect(side, "missing").await;
    let stranger = group.request(&Member {
        id: "nobody".into(),
        epoch: 3,
        ..Member::default()
    });
    side.step("missing-group", 0..=1, &stranger).await;
    let commit = requests::commit(&group.name, &group.topics[0].0, 2, 1);
    side.step("standalone", 9..=9, &commit).await;
    if side.one_in(3) {
        group.join_classic(side).await;
    }
    for _ in 0..STEPS {
        let count = group.members.len();
        let at = side.within(0..count.max(1));
        match side.within(0..20) {
            _ if count == 0 => group.add(side).await,
            0..3 if count < 4 => group.add(side).await,
            // The moment at which a group turns classic again differs.
            3 if count > 1 || group.classic.is_none() => group.leave(side, at).await,
            4 if group.members[at].instance.is_some() => group.restart(side, at).await,
            5 => group.send_wrongly(side, at).await,
            6..9 => group.use_offsets(side, at).await,
            9..11 => group.inspect(side, "consumers").await,
            11..14 if group.classic.is_some() => group.classic_heartbeat(side).await,
            _ => group.heartbeat(side, at).await,
        }
    }
    group.subscribe_by_pattern(side).await;
    Box::pin(share::run(side)).await;
}

impl Group {
    fn request(&self, member: &Member) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(text(&self.name))
            .with_member_id(text(&member.id))
            .with_instance_id(member.instance.as_deref().map(text))
            .with_member_epoch(member.epoch)
    }

    fn full_request(&self, member: &Member) -> ConsumerGroupHeartbeatRequest {
        let topics = self.topics[..member.topics].iter();
        self.request(member)
            .with_rebalance_timeout_ms(TIMEOUT_MS)
            .with_subscribed_topic_names(Some(topics.map(|(name, _)| text(name)).collect()))
            .with_server_assignor(Some("range".into()))
            .with_topic_partitions(Some(member.owned.clone()))
    }

    /// Records a member's heartbeat, and follows the response.
    async fn send(
        &mut self,
        side: &mut Side<'_>,
        case: &str,
        at: usize,
        request: ConsumerGroupHeartbeatRequest,
    ) {
        let version = side.within(0..=1);
        let mut response = side.ask(version, &request).await;
        let member = &mut self.members[at];
        if let Some(assignment) = &mut response.assignment {
            // The recording knows topics only by their positions.
            let topics = &mut assignment.topic_partitions;
            topics.sort_by_key(|topic| topic.topic_id != self.topics[0].1);
            let topics = topics.iter().map(|topic| {
                TopicPartitions::default()
                    .with_topic_id(topic.topic_id)
                    .with_partitions(topic.partitions.clone())
            });
            member.assigned = topics.collect();
        }
        if response.error_code == 0 {
            member.epoch = response.member_epoch;
        }
        side.record(case, version, &request, &response);
    }

    fn new_id(side: &mut Side<'_>) -> String {
        let id = format!("m{:03}", side.steps.len());
        side.aliases.members.push(id.clone());
        id
    }

    async fn add(&mut self, side: &mut Side<'_>) {
        let id = Self::new_id(side);
        self.members.push(Member {
            instance: side.one_in(3).then(|| format!("instance-{id}")),
            id,
            topics: side.within(1..=2),
            ..Member::default()
        });
        self.join(side, "join", self.members.len() - 1).await;
    }

    async fn join(&mut self, side: &mut Side<'_>, case: &str, at: usize) {
        (self.members[at].epoch, self.members[at].owned) = Default::default();
        let request = self.full_request(&self.members[at]);
        self.send(side, case, at, request).await;
    }

    async fn leave(&mut self, side: &mut Side<'_>, at: usize) {
        let request = self.request(&self.members[at]).with_member_epoch(-1);
        self.send(side, "leave", at, request.clone()).await;
        side.step("left", 0..=1, &request).await;
        self.members.remove(at);
        if !self.members.is_empty() {
            self.inspect(side, "assigning").await;
        }
        match self.members.first() {
            // Kafka would not tell a classic member to rejoin before this.
            Some(other) => self.send(side, "after-leave", 0, self.request(other)).await,
            None => self.inspect(side, "emptied").await,
        }
    }

    async fn restart(&mut self, side: &mut Side<'_>, at: usize) {
        let old = self.members[at].clone();
        self.members[at].id = Self::new_id(side);
        self.join(side, "unreleased", at).await;
        let request = self.request(&old).with_member_epoch(-2);
        self.send(side, "static-leave", at, request).await;
        if self.members.len() < 4 && side.one_in(2) {
            self.add(side).await;
        }
        self.inspect(side, "stopped").await;
        self.join(side, "static-restart", at).await;
        side.step("replaced", 0..=1, &self.request(&old)).await;
    }

    async fn heartbeat(&mut self, side: &mut Side<'_>, at: usize) {
        let member = &mut self.members[at];
        let case = side.pick(&[
            "bare", "slow", "ack", "ack", "ack", "ack", "full", "topics", "rejoin",
        ]);
        match case {
            "ack" => member.owned = member.assigned.clone(),
            "topics" => member.topics = 3 - member.topics,
            "rejoin" if member.instance.is_none() => return self.join(side, case, at).await,
            "rejoin" if side.one_in(8) => return self.join(side, "static-rejoin", at).await,
            _ => {}
        }
        let member = &self.members[at];
        let request = match case {
            "bare" => self.request(member),
            "full" | "topics" => self.full_request(member),
            _ => self
                .request(member)
                .with_topic_partitions(Some(member.owned.clone())),
        };
        self.send(side, case, at, request).await;
    }

    async fn send_wrongly(&self, side: &mut Side<'_>, at: usize) {
        let member = &self.members[at];
        let (known, join) = (self.request(member), self.full_request(member));
        let join = join
            .with_member_epoch(0)
            .with_topic_partitions(Some(Vec::new()));
        let (case, request) = side.pick(&[
            (
                "later-epoch",
                known.clone().with_member_epoch(member.epoch + 1),
            ),
            ("invalid-epoch", known.clone().with_member_epoch(-3)),
            ("stranger", known.clone().with_member_id("nobody".into())),
            (
                "other-instance",
                known.clone().with_instance_id(Some("nobody".into())),
            ),
            (
                "pause-without-instance",
                known.with_instance_id(None).with_member_epoch(-2),
            ),
            ("no-id", join.clone().with_member_id("".into())),
            ("no-group", join.clone().with_group_id(text(""))),
            ("empty-rack", join.clone().with_rack_id(Some("".into()))),
            ("no-timeout", join.clone().with_rebalance_timeout_ms(-1)),
            ("no-topics", join.clone().with_subscribed_topic_names(None)),
            ("no-partitions", join.clone().with_topic_partitions(None)),
            (
                "assignor",
                join.clone().with_server_assignor(Some("other".into())),
            ),
            (
                "pattern",
                join.with_instance_id(None)
                    .with_member_id("nobody".into())
                    .with_subscribed_topic_regex(Some("[".into())),
            ),
        ]);
        side.step(case, 1..=1, &request).await;
    }

    async fn use_offsets(&self, side: &mut Side<'_>, at: usize) {
        let member = &self.members[at];
        let (case, id, epoch) = side.pick(&[
            ("consumer", member.id.as_str(), member.epoch),
            ("consumer-earlier", &member.id, member.epoch - 1),
            ("consumer-earlier", &member.id, (member.epoch - 2).max(0)),
            ("consumer-later", &member.id, member.epoch + 1),
            ("consumer-unknown", "nobody", member.epoch),
            ("consumer-outsider", "", -1),
        ]);
        let topic = &self.topics[0].0;
        match side.within(0..5) {
            0 => {
                let mut request = requests::fetch_offsets(9, &self.name, Some(topic));
                request.groups[0].member_id = (!id.is_empty()).then(|| text(id));
                request.groups[0].member_epoch = epoch;
                side.step(case, 9..=9, &request).await;
            }
            1 => commit_in_transaction(side, case, (&self.name, topic), (id, None, epoch)).await,
            _ => {
                let request =
                    requests::commit(&self.name, topic, side.within(0..3), side.within(0..100))
                        .with_member_id(text(id))
                        .with_generation_id_or_member_epoch(epoch);
                side.step(case, 9..=9, &request).await;
            }
        }
    }

    fn describe(&self) -> ConsumerGroupDescribeRequest {
        ConsumerGroupDescribeRequest::default().with_group_ids(vec![text(&self.name)])
    }

    async fn inspect(&self, side: &mut Side<'_>, case: &str) {
        let name = || vec![text(&self.name)];
        match side.within(0..8) {
            0 => {
                _ = side
                    .step(
                        case,
                        0..=6,
                        &DescribeGroupsRequest::default().with_groups(name()),
                    )
                    .await
            }
            1 => {
                let types = side.pick(&[&[][..], &["Consumer"], &["classic"], &["other"]]);
                let types = types.iter().map(|one| text(one)).collect();
                let request = ListGroupsRequest::default().with_types_filter(types);
                list(side, case, &self.name, 5, &request).await;
            }
            2 if !self.members.is_empty() => {
                let request = DeleteGroupsRequest::default().with_groups_names(name());
                side.step(case, 0..=2, &request).await;
            }
            3 => {
                let request = requests::delete_offset(&self.name, &side.pick(&self.topics).0, 0);
                side.step(case, 0..=0, &request).await;
            }
            _ => {
                let request = self
                    .describe()
                    .with_include_authorized_operations(side.one_in(2));
                let version = side.within(0..=1);
                let mut response = side.ask(version, &request).await;
                for member in &mut response.groups[0].members {
                    for assignment in [&mut member.assignment, &mut member.target_assignment] {
                        assignment
                            .topic_partitions
                            .sort_by_key(|one| one.topic_name.clone());
                    }
                }
                side.record(case, version, &request, &response);
            }
        }
    }

    /// Version 0 of a subscription to the first topic, or with a partition of an assignment.
    fn classic_bytes(&self, partition: Option<i32>) -> Bytes {
        let (mut bytes, topic) = (vec![0, 0, 0, 0, 0, 1], &self.topics[0].0);
        bytes.put_i16(topic.len() as i16);
        bytes.put(topic.as_bytes());
        bytes.extend(
            partition
                .iter()
                .flat_map(|index| [1, *index])
                .flat_map(i32::to_be_bytes),
        );
        bytes.put_i32(-1);
        bytes.into()
    }

    /// Joins and syncs. It is static, since `range` would otherwise sort it by its random id.
    async fn join_classic(&mut self, side: &mut Side<'_>) {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name("range".into())
            .with_metadata(self.classic_bytes(None));
        let known = self.classic.take().map(|(id, _)| id).unwrap_or_default();
        let case = if known.is_empty() {
            "before-upgrade"
        } else {
            "mixed"
        };
        let request = JoinGroupRequest::default()
            .with_group_id(text(&self.name))
            .with_member_id(text(&known))
            .with_group_instance_id(Some(CLASSIC_INSTANCE.into()))
            .with_session_timeout_ms(TIMEOUT_MS)
            .with_rebalance_timeout_ms(TIMEOUT_MS)
            .with_protocol_type("consumer".into())
            .with_protocols(vec![protocol]);
        let version = side.within(5..=9);
        let joined = side.ask(version, &request).await;
        side.aliases.members.push(joined.member_id.to_string());
        side.record(case, version, &request, &joined);
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(joined.member_id.clone())
            .with_assignment(self.classic_bytes(Some(1)));
        let request = SyncGroupRequest::default()
            .with_group_id(text(&self.name))
            .with_member_id(joined.member_id.clone())
            .with_generation_id(joined.generation_id)
            .with_protocol_type(Some("consumer".into()))
            .with_protocol_name(Some("range".into()))
            .with_assignments(vec![assignment]);
        let mut synced = side.ask(5, &request).await;
        // The partitions are in no order.
        let mut sorted = synced.assignment.to_vec();
        sorted.sort_unstable();
        synced.assignment = sorted.into();
        side.record(case, 5, &request, &synced);
        self.classic = Some((joined.member_id.to_string(), joined.generation_id));
    }

    async fn classic_heartbeat(&mut self, side: &mut Side<'_>) {
        let (id, generation) = self.classic.clone().expect("a classic member");
        let generation = generation + i32::from(side.one_in(6));
        let request = HeartbeatRequest::default()
            .with_group_id(text(&self.name))
            .with_member_id(text(&id))
            .with_generation_id(generation);
        let code = side.step("mixed", 0..=4, &request).await.error_code;
        let commit = requests::commit(&self.name, &self.topics[0].0, 1, 7)
            .with_member_id(text(&id))
            .with_generation_id_or_member_epoch(generation);
        side.step("mixed", 2..=9, &commit).await;
        if code != 0 {
            self.join_classic(side).await;
        }
    }

    /// In a group of its own. Kafka resolves a pattern in the background, so only the final assignment is compared.
    async fn subscribe_by_pattern(&mut self, side: &mut Side<'_>) {
        self.name = side.name("pattern");
        let mut member = Member {
            id: Self::new_id(side),
            ..Member::default()
        };
        let pattern = side.name(side.pick(&["t", "[tu]", r"\w+", "(?i)U", r"\Qu\E|x"]));
        let (request, response) = eventually!("the pattern is resolved", {
            let request = self
                .full_request(&member)
                .with_subscribed_topic_regex(Some(text(&pattern)));
            let mut response = side.ask(1, &request).await;
            assert_eq!(response.error_code, 0, "{response:?}");
            member.epoch = std::mem::take(&mut response.member_epoch);
            let topics = &mut response.assignment.as_mut()?.topic_partitions;
            topics.sort_by_key(|topic| topic.partitions.len());
            (!topics.is_empty()).then_some((request, response))
        })
        .await;
        side.record("resolved", 1, &request, &response);
    }
}
