//! A classic consumer group. Members join, restart and leave, and other requests arrive in every phase of a rebalance.

use super::{
    requests::{self, text},
    side::Side,
    system::ROOT,
};
use crate::kafka::Wire;
use bytes::{BufMut, Bytes};
use imprint_corpus::eventually;
use kafka_protocol::messages::{
    join_group_request::JoinGroupRequestProtocol, leave_group_request::MemberIdentity,
    sync_group_request::SyncGroupRequestAssignment, *,
};
use std::time::Duration;

const STEPS: usize = 14;
/// No session or rebalance times out during a run.
const TIMEOUT_MS: i32 = 1_800_000;
const MEMBER_ID_REQUIRED: i16 = 79;

struct Member {
    wire: Wire,
    /// Of JoinGroup.
    version: i16,
    id: String,
    instance: Option<String>,
    protocols: &'static [&'static str],
    user_data: u8,
}

struct Group {
    name: String,
    /// The members subscribe to the first.
    topics: [String; 2],
    members: Vec<Member>,
    /// Of members that left or were replaced.
    former: Vec<(String, Option<String>)>,
    leader: usize,
    generation: i32,
    protocol: String,
    phase: &'static str,
}

pub async fn run(side: &mut Side<'_>) {
    let mut group = Group {
        name: side.name("g"),
        topics: [
            side.create_topic("t", 2, 1, &[]).await,
            side.create_topic("u", 1, 1, &[]).await,
        ],
        members: Vec::new(),
        former: Vec::new(),
        leader: 0,
        generation: -1,
        protocol: "range".into(),
        phase: "empty",
    };
    side.step("", 0..=3, &requests::find_coordinator(0, &group.name))
        .await;
    group.probe(side, 2).await;
    if !side.one_in(8) {
        side.step(
            "standalone",
            2..=8,
            &requests::commit(&group.name, &group.topics[0], 1, 1),
        )
        .await;
    }
    for _ in 0..STEPS {
        let count = group.members.len();
        let at = side.within(0..count.max(1));
        match side.within(0..8) {
            _ if count == 0 => group.add(side).await,
            0..3 if count < 4 => group.add(side).await,
            // Among several others, Kafka's next leader is arbitrary.
            3..5 if at != group.leader || count <= 2 => group.leave(side, at).await,
            5 if group.members[at].instance.is_some() => {
                let member = &mut group.members[at];
                group
                    .former
                    .push((std::mem::take(&mut member.id), member.instance.clone()));
                group.join(side, at, "static-restart").await;
            }
            6 => {
                group.members[at].user_data += 1;
                group.join(side, at, "new-metadata").await;
            }
            _ => group.join(side, at, "again").await,
        }
        group.probe(side, 3).await;
    }
}

/// Version 0 of the consumer protocol: a subscription, or with a partition an assignment.
fn consumer_bytes(topic: &str, partition: Option<i32>, user_data: u8) -> Bytes {
    let mut bytes = Vec::new();
    bytes.put_i16(0);
    bytes.put_i32(1);
    bytes.put_i16(topic.len() as i16);
    bytes.put(topic.as_bytes());
    if let Some(partition) = partition {
        bytes.put_i32(1);
        bytes.put_i32(partition);
    }
    bytes.put_i32(1);
    bytes.put_u8(user_data);
    bytes.into()
}

impl Group {
    fn join_request(&self, protocols: &[&str], user_data: u8) -> JoinGroupRequest {
        let protocols = protocols.iter().map(|name| {
            JoinGroupRequestProtocol::default()
                .with_name(text(name))
                .with_metadata(consumer_bytes(&self.topics[0], None, user_data))
        });
        JoinGroupRequest::default()
            .with_group_id(text(&self.name))
            .with_session_timeout_ms(TIMEOUT_MS)
            .with_rebalance_timeout_ms(TIMEOUT_MS)
            .with_protocol_type("consumer".into())
            .with_protocols(protocols.collect())
    }

    fn join_request_of(&self, at: usize) -> JoinGroupRequest {
        let member = &self.members[at];
        self.join_request(member.protocols, member.user_data)
            .with_member_id(text(&member.id))
            .with_group_instance_id(member.instance.as_deref().map(text))
    }

    async fn add(&mut self, side: &mut Side<'_>) {
        let instance = side
            .one_in(3)
            .then(|| format!("instance{}", side.steps.len()));
        let version = side.within(if instance.is_some() { 5 } else { 2 }..=9);
        let needs_id = instance.is_none() && version >= 4;
        self.members.push(Member {
            wire: side.system.connect(1, ROOT).await,
            version,
            id: String::new(),
            instance,
            // A tie between two protocols is decided arbitrarily, so all agree on the order.
            protocols: side.pick(&[&["sticky", "range"][..], &["sticky", "range"], &["range"]]),
            user_data: 0,
        });
        let at = self.members.len() - 1;
        if needs_id {
            let request = self.join_request_of(at);
            let response = side.step("without-id", version..=version, &request).await;
            assert_eq!(response.error_code, MEMBER_ID_REQUIRED);
            self.set_id(side, at, &response.member_id);
        }
        self.join(side, at, "new").await;
    }

    fn set_id(&mut self, side: &mut Side, at: usize, id: &str) {
        if self.members[at].id != id {
            self.members[at].id = id.to_owned();
            side.aliases.members.push(id.to_owned());
        }
    }

    async fn send_join(&mut self, at: usize) -> (usize, JoinGroupRequest) {
        let request = self.join_request_of(at);
        let member = &mut self.members[at];
        member.wire.send(member.version, &request).await;
        (at, request)
    }

    fn describe(&self) -> DescribeGroupsRequest {
        DescribeGroupsRequest::default().with_groups(vec![text(&self.name)])
    }

    /// One member joins. If that starts a rebalance, the others follow.
    async fn join(&mut self, side: &mut Side<'_>, at: usize, case: &str) {
        let sent = vec![self.send_join(at).await];
        let rebalances = self.members.len() > 1
            && eventually!("the join is answered or waits", {
                let mut byte = [0];
                let answer = self.members[at].wire.socket.peek(&mut byte);
                if tokio::time::timeout(Duration::from_millis(3), answer)
                    .await
                    .is_ok()
                {
                    return Some(false);
                }
                let described = side.ask(5, &self.describe()).await;
                (described.groups[0].group_state.as_str() == "PreparingRebalance").then_some(true)
            })
            .await;
        match rebalances {
            true => self.rebalance(side, sent).await,
            false => self.complete(side, sent, case).await,
        }
    }

    async fn leave(&mut self, side: &mut Side<'_>, at: usize) {
        let member = self.members.remove(at);
        self.leader = self.leader.saturating_sub((at <= self.leader).into());
        // An administrator removes a static member by its instance id alone.
        let is_removed = member.instance.is_some() && side.one_in(2);
        let id = if is_removed { "" } else { &member.id };
        self.send_leave(side, "member", id, member.instance.as_deref())
            .await;
        self.former.push((member.id, member.instance));
        match self.members.is_empty() {
            true => self.phase = "empty",
            false => self.rebalance(side, Vec::new()).await,
        }
    }

    async fn send_leave(&self, side: &mut Side<'_>, case: &str, id: &str, instance: Option<&str>) {
        let version = side.within(if instance.is_some() { 3 } else { 0 }..=5);
        let identity = MemberIdentity::default()
            .with_member_id(text(id))
            .with_group_instance_id(instance.map(text));
        let request = LeaveGroupRequest::default().with_group_id(text(&self.name));
        let request = match version {
            ..3 => request.with_member_id(text(id)),
            _ => request.with_members(vec![identity]),
        };
        side.step(case, version..=version, &request).await;
    }

    async fn rebalance(&mut self, side: &mut Side<'_>, mut sent: Vec<(usize, JoinGroupRequest)>) {
        self.phase = "preparing";
        self.probe(side, 2).await;
        for at in 0..self.members.len() {
            if sent.iter().all(|(joined, _)| *joined != at) {
                sent.push(self.send_join(at).await);
            }
        }
        self.complete(side, sent, "rebalance").await;
    }

    /// Receives the responses to these joins, and syncs, the leader first.
    async fn complete(
        &mut self,
        side: &mut Side<'_>,
        sent: Vec<(usize, JoinGroupRequest)>,
        case: &str,
    ) {
        let mut responses = Vec::new();
        for (at, _) in &sent {
            let member = &mut self.members[*at];
            let response = member
                .wire
                .receive::<JoinGroupRequest>(member.version)
                .await;
            self.set_id(side, *at, &response.member_id);
            responses.push(response);
        }
        self.phase = if responses[0].generation_id == self.generation {
            "stable"
        } else {
            "completing"
        };
        for ((at, request), response) in sent.iter().zip(responses) {
            side.record(case, self.members[*at].version, request, &response);
            assert_eq!(response.error_code, 0);
            self.generation = response.generation_id;
            self.protocol = response
                .protocol_name
                .as_deref()
                .expect("a protocol")
                .to_owned();
            if response.leader == response.member_id {
                self.leader = *at;
            }
        }
        self.probe(side, 1).await;
        let mut order: Vec<usize> = sent.iter().map(|(at, _)| *at).collect();
        order.sort_by_key(|at| *at != self.leader);
        for at in order {
            let assigned = self.members.iter().zip(0..).filter(|_| at == self.leader);
            let assignments = assigned.map(|(member, index)| {
                SyncGroupRequestAssignment::default()
                    .with_member_id(text(&member.id))
                    .with_assignment(consumer_bytes(
                        &self.topics[0],
                        Some(index),
                        self.generation as u8,
                    ))
            });
            let member = &self.members[at];
            let request = self
                .sync_request(&member.id, member.instance.as_deref(), self.generation)
                .with_assignments(assignments.collect());
            side.step("member", 3..=5, &request).await;
        }
        self.phase = "stable";
    }

    fn sync_request(&self, id: &str, instance: Option<&str>, generation: i32) -> SyncGroupRequest {
        SyncGroupRequest::default()
            .with_protocol_type(Some("consumer".into()))
            .with_protocol_name(Some(text(&self.protocol)))
            .with_group_id(text(&self.name))
            .with_member_id(text(id))
            .with_group_instance_id(instance.map(text))
            .with_generation_id(generation)
    }

    /// Who sends a probe: its name in the case, member id, instance id and generation.
    fn sender(&self, side: &Side) -> (&'static str, String, Option<String>, i32) {
        let known = self.members.iter().filter(|member| !member.id.is_empty());
        let known: Vec<_> = known
            .map(|member| (member.id.clone(), member.instance.clone()))
            .collect();
        let ((id, instance), who, generation) = match side.within(0..8) {
            0..4 if !known.is_empty() => (side.pick(&known), "member", self.generation),
            4 if !known.is_empty() => (
                side.pick(&known),
                "other-generation",
                self.generation + side.pick(&[-1, 1]),
            ),
            5 if !self.former.is_empty() => {
                (side.pick(&self.former), "former-member", self.generation)
            }
            6 => (
                ("nobody".to_owned(), None),
                "stranger",
                self.generation.max(1),
            ),
            _ => ((String::new(), None), "standalone", -1),
        };
        (who, id, instance, generation)
    }

    /// Requests that are answered at once and start no rebalance.
    async fn probe(&self, side: &mut Side<'_>, count: usize) {
        for _ in 0..count {
            let (who, id, instance, generation) = self.sender(side);
            let (case, instance) = (format!("{}-{who}", self.phase), instance.as_deref());
            let is_member = matches!(who, "member" | "other-generation");
            match side.within(0..16) {
                0..2 => {
                    let request = HeartbeatRequest::default()
                        .with_group_id(text(&self.name))
                        .with_member_id(text(&id))
                        .with_group_instance_id(instance.map(text))
                        .with_generation_id(generation);
                    side.step(&case, if instance.is_some() { 3 } else { 0 }..=4, &request)
                        .await;
                }
                2 if (self.phase, who) != ("completing", "member") => {
                    let request = self.sync_request(&id, instance, generation);
                    side.step(&case, if instance.is_some() { 3 } else { 0 }..=5, &request)
                        .await;
                }
                3 if !is_member => self.send_leave(side, &case, &id, instance).await,
                4 => self.join_wrongly(side).await,
                5..10 => self.commit(side, &case, &id, instance, generation).await,
                10 => {
                    commit_in_transaction(
                        side,
                        &case,
                        (&self.name, &self.topics[0]),
                        (&id, instance, generation),
                    )
                    .await
                }
                _ => self.inspect(side).await,
            }
        }
    }

    async fn commit(
        &self,
        side: &mut Side<'_>,
        case: &str,
        id: &str,
        instance: Option<&str>,
        generation: i32,
    ) {
        let topic = match side.one_in(12) {
            true => side.name("none"),
            false => side.pick(&self.topics),
        };
        let mut request = requests::commit(
            &self.name,
            &topic,
            side.pick(&[0, 0, 0, 1, 2]),
            side.within(-10..100),
        )
        .with_member_id(text(id))
        .with_group_instance_id(instance.map(text))
        .with_generation_id_or_member_epoch(generation);
        let version = side.within(if instance.is_some() { 7 } else { 2 }..=9);
        let committed = &mut request.topics[0].partitions[0];
        let length = side.pick(&[
            None,
            Some(0),
            Some(0),
            Some(3),
            Some(3),
            Some(4096),
            Some(4097),
        ]);
        committed.committed_metadata = length.map(|length| text(&"m".repeat(length)));
        if version >= 6 {
            committed.committed_leader_epoch = side.within(-1..3);
        }
        let suffix = if length > Some(4096) {
            "-too-large"
        } else {
            ""
        };
        side.step(&format!("{case}{suffix}"), version..=version, &request)
            .await;
    }

    async fn join_wrongly(&self, side: &mut Side<'_>) {
        let request = self.join_request(&["range"], 0);
        let (case, request) = match side.within(0..7) {
            0 => ("no-group", request.with_group_id(text(""))),
            1 => ("short-session", request.with_session_timeout_ms(500)),
            2 => (
                "long-session",
                request.with_session_timeout_ms(TIMEOUT_MS + 1),
            ),
            3 => ("no-protocols", request.with_protocols(Vec::new())),
            4 if self.phase != "empty" => {
                ("other-type", request.with_protocol_type("connect".into()))
            }
            5 if self.phase != "empty" => ("other-protocol", self.join_request(&["other"], 0)),
            _ => ("stranger", request.with_member_id("nobody".into())),
        };
        side.step(case, 2..=9, &request).await;
    }

    async fn inspect(&self, side: &mut Side<'_>) {
        match side.within(0..10) {
            0..3 => _ = side.step(self.phase, 0..=6, &self.describe()).await,
            3 => {
                let version = side.within(0..=5);
                list(
                    side,
                    self.phase,
                    &self.name,
                    version,
                    &ListGroupsRequest::default(),
                )
                .await;
            }
            4 => {
                let request =
                    DeleteGroupsRequest::default().with_groups_names(vec![text(&self.name)]);
                side.step(self.phase, 0..=2, &request).await;
            }
            5 => {
                let request = requests::delete_offset(
                    &self.name,
                    &side.pick(&self.topics),
                    side.within(0..2),
                );
                side.step(self.phase, 0..=0, &request).await;
            }
            _ => {
                let (version, topic) = (side.within(1..=9), side.pick(&self.topics));
                let topic = (version == 1 || side.one_in(2)).then_some(topic.as_str());
                let request = requests::fetch_offsets(version, &self.name, topic);
                side.step("", version..=version, &request).await;
            }
        }
    }
}

/// The sender is a member id, an instance id and a generation.
pub async fn commit_in_transaction(
    side: &mut Side<'_>,
    case: &str,
    (group, topic): (&str, &str),
    (id, instance, generation): (&str, Option<&str>, i32),
) {
    // A new id each time, so that no earlier transaction is in the way.
    let name = side.name(&format!("x{}", side.steps.len()));
    side.ask(3, &requests::find_coordinator(1, &name)).await;
    let producer = side
        .ask(4, &requests::init_producer(Some(&name)))
        .await
        .producer_id;
    side.ask(3, &requests::add_offsets(&name, producer, 0, group))
        .await;
    let request =
        requests::commit_in_transaction(&name, producer, 0, group, topic, 0, side.within(-10..100))
            .with_member_id(text(id))
            .with_group_instance_id(instance.map(text))
            .with_generation_id_or_member_epoch(generation);
    side.step(case, 3..=3, &request).await;
    side.ask(3, &requests::end_transaction(&name, producer, 0, true))
        .await;
    side.await_markers(&name).await;
}

/// Records only this group, since other seeds run meanwhile.
pub async fn list(
    side: &mut Side<'_>,
    case: &str,
    name: &str,
    version: i16,
    request: &ListGroupsRequest,
) {
    let mut response = side.ask(version, request).await;
    response
        .groups
        .retain(|group| group.group_id.as_str() == name);
    side.record(case, version, request, &response);
}
