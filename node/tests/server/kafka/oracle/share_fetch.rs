//! Two members of a share group fetch from one partition and acknowledge, rightly and wrongly. Then a topic gains
//! a partition.

use super::{
    requests::{self, some_batch, some_records, text},
    side::Side,
};
use crate::kafka::{
    produce_request,
    share_fetch::{
        ACCEPT, Acks, CLOSE, EARLIEST, RECORD_LIMIT, REJECT, RELEASE, RENEW, Session, delivered,
        set_group_configs,
    },
    topic_name,
};
use bytes::Bytes;
use imprint_corpus::eventually;
use kafka_protocol::messages::{
    CreatePartitionsRequest, ShareFetchRequest, ShareFetchResponse, ShareGroupHeartbeatRequest,
    create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic},
};
use std::collections::BTreeSet;
use uuid::Uuid;

const STEPS: usize = 40;
const ALL: i32 = 500;

struct Member {
    session: Session,
    held: BTreeSet<i64>,
    has_released: bool,
}

/// Kafka cuts its ranges differently, and sends other records around them. Clients see neither.
#[derive(Debug)]
#[expect(dead_code, reason = "read through Debug")]
struct Fetched {
    response: ShareFetchResponse,
    delivered: Vec<Delivered>,
}

#[derive(Debug)]
#[expect(dead_code, reason = "read through Debug")]
struct Delivered {
    offset: i64,
    delivery_count: i16,
    timestamp: i64,
    key: Option<Bytes>,
    value: Option<Bytes>,
}

pub async fn run(side: &mut Side<'_>) {
    let (topic, group) = (
        side.create_topic("t", 1, 1, &[requests::ONE_SEGMENT]).await,
        side.name("g"),
    );
    // Responses have a leader epoch of 0 where they have none.
    side.aliases.leader_epochs.clear();
    let lock = ("share.record.lock.duration.ms", "60000");
    let limit = ("share.delivery.count.limit", side.pick(&["2", "5"]));
    let configs = set_group_configs(&group, &[EARLIEST, lock, limit]);
    side.step("share", 1..=1, &configs).await;
    side.barrier().await;
    join(side, &group, &topic).await;
    let mut members = ["a", "b"].map(|id| Member::new(&group, id, side.topic_id(&topic)));
    // Kafka loads the partition's state during the first fetch.
    produce(side, &topic).await;
    members[0].fetch_waiting(side, "first").await;
    let request = members[1].session.fetch(ALL, &[]);
    members[1].fetch(side, "open", request).await;
    for _ in 0..STEPS {
        let [a, b] = &mut members;
        let (member, other) = if side.one_in(2) { (a, b) } else { (b, a) };
        match side.within(0..16) {
            0..3 => produce(side, &topic).await,
            3..7 => member.fetch_some(side, other).await,
            7..11 => member.acknowledge_some(side).await,
            11 => member.renew(side).await,
            12 => member.acknowledge_wrongly(side, other).await,
            13 => member.change_partitions(side).await,
            _ => member.misuse(side).await,
        }
    }
    let [a, b] = &mut members;
    produce(side, &topic).await;
    a.fetch_some(side, b).await;
    a.close(side, b).await;
    let mut request = b.session.fetch(ALL, &[]);
    request.topics[0].topic_id = Uuid::from_u128(7);
    request.forgotten_topics_data = b.session.forgotten(0);
    b.fetch(side, "unknown-topic", request).await;
    Box::pin(grow(side)).await;
}

/// A group that starts at the latest offset reads an added partition from its first.
async fn grow(side: &mut Side<'_>) {
    let (topic, group) = (side.create_topic("u", 1, 1, &[]).await, side.name("h"));
    side.aliases.leader_epochs.clear();
    produce(side, &topic).await;
    let heartbeat = join(side, &group, &topic).await;
    let mut member = Member::new(&group, "a", side.topic_id(&topic));
    let mut request = member.session.fetch(ALL, &[]);
    request.max_wait_ms = 1000;
    member.fetch(side, "latest", request).await;

    let grown = CreatePartitionsTopic::default()
        .with_name(topic_name(&topic))
        .with_count(2)
        .with_assignments(Some(vec![
            CreatePartitionsAssignment::default().with_broker_ids(vec![side.node.into()]),
        ]));
    let request = CreatePartitionsRequest::default().with_timeout_ms(30_000);
    side.step("grow", 3..=3, &request.with_topics(vec![grown]))
        .await;
    let request = produce_request(&topic, 1, some_batch(side, &some_records(side, 3)));
    eventually!(
        "the new partition takes records",
        side.ask(9, &request).await,
        |response| response.responses[0].partition_responses[0].error_code == 0
    )
    .await;
    await_assignment(side, heartbeat, 2).await;
    let mut request = member.session.fetch(ALL, &[]);
    request.topics[0].partitions[0].partition_index = 1;
    request.forgotten_topics_data = member.session.forgotten(0);
    request.max_wait_ms = 20_000;
    member.fetch(side, "added-partition", request).await;
    assert_eq!(
        member.held.len(),
        3,
        "the added partition is read from its start"
    );
}

async fn join(side: &mut Side<'_>, group: &str, topic: &str) -> ShareGroupHeartbeatRequest {
    side.ask(3, &requests::find_coordinator(0, group)).await;
    let request = ShareGroupHeartbeatRequest::default()
        .with_group_id(text(group))
        .with_member_id(text("a"))
        .with_subscribed_topic_names(Some(vec![text(topic)]));
    await_assignment(side, request, 1).await
}

/// Kafka creates a partition's state when it first assigns it. Returns the next heartbeat.
async fn await_assignment(
    side: &mut Side<'_>,
    mut request: ShareGroupHeartbeatRequest,
    partitions: usize,
) -> ShareGroupHeartbeatRequest {
    eventually!("the partitions are assigned", {
        let response = side.ask(1, &request).await;
        assert_eq!(response.error_code, 0, "{response:?}");
        request.member_epoch = response.member_epoch;
        let assigned = response.assignment?.topic_partitions.pop()?;
        (assigned.partitions.len() == partitions).then_some(())
    })
    .await;
    request
}

async fn produce(side: &mut Side<'_>, topic: &str) {
    let records = some_records(side, side.within(1..6));
    let request = produce_request(topic, 0, some_batch(side, &records));
    requests::produce(side, "plain", &request).await;
}

impl Member {
    fn new(group: &str, id: &str, topic: Uuid) -> Self {
        Self {
            session: Session::new(group, id, topic),
            held: BTreeSet::new(),
            has_released: false,
        }
    }

    async fn fetch(&mut self, side: &mut Side<'_>, case: &str, request: ShareFetchRequest) {
        let needs_v2 = request.share_acquire_mode != 0 || request.is_renew_ack;
        let version = side.within(1..=2).max(1 + i16::from(needs_v2));
        let mut response = side.wire().await.call(version, &request).await;
        let mut all = Vec::new();
        for partition in response
            .responses
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions)
        {
            all.extend(delivered(partition));
            (partition.records, partition.acknowledge_error_message) = (None, None);
            partition.acquired_records.clear();
        }
        self.held.extend(all.iter().map(|(one, _)| one.offset));
        let all = all.into_iter().map(|(record, delivery_count)| Delivered {
            offset: record.offset,
            delivery_count,
            timestamp: record.timestamp,
            key: record.key,
            value: record.value,
        });
        let fetched = Fetched {
            response,
            delivered: all.collect(),
        };
        side.record(case, version, &request, &fetched);
    }

    async fn fetch_waiting(&mut self, side: &mut Side<'_>, case: &str) {
        let mut request = self.session.fetch(ALL, &[]);
        request.max_wait_ms = 20_000;
        self.fetch(side, case, request).await;
    }

    async fn acknowledge(&mut self, side: &mut Side<'_>, case: &str, acks: Acks<'_>) {
        let request = self.session.acknowledge(acks);
        let first = if request.is_renew_ack { 2 } else { 1 };
        side.step(case, first..=2, &request).await;
    }

    /// Takes a run of the offsets that it holds.
    fn take_run(&mut self, side: &Side) -> Option<(i64, i64)> {
        let held = Vec::from_iter(self.held.iter().copied());
        let first = *held.get(side.within(0..held.len().max(1)))?;
        let run = (first..first + side.within(1..8)).take_while(|one| self.held.remove(one));
        Some((first, run.last()?))
    }

    /// It releases nothing, since Kafka's fetch would race with that.
    async fn fetch_some(&mut self, side: &mut Side<'_>, other: &Self) {
        let batches = match self.has_released || other.has_released {
            true => "batches-after-release",
            false => "batches",
        };
        let run = side.one_in(2).then(|| self.take_run(side)).flatten();
        let acks = run.map(|(first, last)| (first, last, &[ACCEPT][..]));
        let (case, max_records, mode) = side.pick(&[
            ("all", ALL, 0),
            (batches, side.within(1..6), 0),
            ("records", side.within(1..6), RECORD_LIMIT),
        ]);
        let mut request = self.session.fetch(max_records, acks.as_slice());
        request.share_acquire_mode = mode;
        if acks.is_none() && side.one_in(2) {
            request.topics.clear();
        }
        self.fetch(side, case, request).await;
    }

    async fn acknowledge_some(&mut self, side: &mut Side<'_>) {
        let Some((first, last)) = self.take_run(side) else {
            return;
        };
        let count = side.pick(&[1, last - first + 1]);
        let types = (0..count).map(|_| side.pick(&[0, ACCEPT, ACCEPT, RELEASE, RELEASE, REJECT]));
        let types: Vec<_> = types.collect();
        self.has_released |= types.contains(&RELEASE);
        self.acknowledge(side, "held", &[(first, last, &types)])
            .await;
    }

    async fn renew(&mut self, side: &mut Side<'_>) {
        let Some(&offset) = self.held.first() else {
            return;
        };
        let acks: Acks = &[(offset, offset, &[RENEW])];
        if side.one_in(2) {
            return self.acknowledge(side, "renew", acks).await;
        }
        let mut request = self.session.fetch(0, acks);
        (request.is_renew_ack, request.min_bytes, request.max_bytes) = (true, 0, 0);
        self.fetch(side, "renew", request).await;
    }

    async fn acknowledge_wrongly(&mut self, side: &mut Side<'_>, other: &Self) {
        let foreign = other.held.first().copied().unwrap_or(9000);
        let cases: [(&str, Acks); 7] = [
            ("not-held", &[(foreign, foreign, &[ACCEPT])]),
            ("backwards", &[(1, 0, &[ACCEPT])]),
            ("unsorted", &[(5, 6, &[ACCEPT]), (0, 1, &[ACCEPT])]),
            ("no-type", &[(0, 0, &[])]),
            ("few-types", &[(0, 2, &[ACCEPT, ACCEPT])]),
            ("unknown-type", &[(0, 0, &[5])]),
            ("nothing", &[]),
        ];
        let (case, acks) = side.pick(&cases);
        if side.one_in(2) {
            return self.acknowledge(side, case, acks).await;
        }
        let request = self.session.fetch(ALL, acks);
        self.fetch(side, case, request).await;
    }

    /// Adds a partition that does not exist and forgets it, or forgets the real one and adds it again.
    async fn change_partitions(&mut self, side: &mut Side<'_>) {
        let (case, index) = side.pick(&[("unknown-partition", 7), ("known", 0)]);
        let mut request = self.session.fetch(ALL, &[]);
        request.topics[0].partitions[0].partition_index = index;
        self.fetch(side, case, request).await;
        let mut request = self.session.fetch(ALL, &[]);
        request.topics.clear();
        request.forgotten_topics_data = self.session.forgotten(index);
        self.fetch(side, "forget", request).await;
        let request = self.session.fetch(ALL, &[]);
        self.fetch(side, "add", request).await;
    }

    /// None of these changes the session.
    async fn misuse(&mut self, side: &mut Side<'_>) {
        let mut session = self.session.clone();
        let case = side.pick(&[
            "wrong-epoch",
            "no-session",
            "no-session-to-close",
            "no-member",
            "long-member",
            "acknowledge-at-open",
            "renew-and-fetch",
        ]);
        match case {
            "wrong-epoch" => session.epoch += 1,
            "no-session" => session.member = "stranger".into(),
            "no-session-to-close" => (session.member, session.epoch) = ("stranger".into(), CLOSE),
            "no-member" => session.member.clear(),
            "long-member" => session.member = "m".repeat(37),
            "acknowledge-at-open" => session.epoch = 0,
            _ => {}
        }
        let acks: Acks = match session.epoch {
            0 => &[(0, 0, &[ACCEPT])],
            _ => &[],
        };
        if case != "renew-and-fetch" && side.one_in(2) {
            side.step(case, 1..=2, &session.acknowledge(acks)).await;
            return;
        }
        let mut request = session.fetch(ALL, acks);
        request.is_renew_ack = case == "renew-and-fetch";
        self.fetch(side, case, request).await;
    }

    /// Kafka releases in the background, so the other member first takes what is free, and then waits.
    async fn close(&mut self, side: &mut Side<'_>, other: &mut Self) {
        let request = other.session.fetch(ALL, &[]);
        other.fetch(side, "all", request).await;
        self.session.epoch = CLOSE;
        if side.one_in(2) {
            self.acknowledge(side, "close", &[]).await;
        } else {
            let mut request = self.session.fetch(0, &[]);
            request.topics.clear();
            self.fetch(side, "close", request).await;
        }
        let mut request = other.session.fetch(ALL, &[]);
        request.max_wait_ms = 2000;
        other.fetch(side, "after-close", request).await;
    }
}
