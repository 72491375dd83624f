//! Work queues through the Rust client, and together with a Kafka share consumer.

#[allow(dead_code, reason = "its main is not called")]
#[path = "../../../client/examples/worker.rs"]
mod example;
mod kept;
mod take_next;

use super::console::{OWN_HEADERS, request};
use super::kafka::{Broker, PATIENCE, batch, capacity::metric, record, topic_name};
use super::kafka::{
    share_fetch::{Session, set_group_configs},
    topic_ids::id_of,
};
use super::transactions::{commit, read, start, store, with_topics, write};
use imprint_client::*;
use imprint_corpus::eventually;
use kafka_protocol::messages::{
    GroupId, MetadataRequest, ShareAcknowledgeRequest, ShareFetchRequest,
    ShareGroupHeartbeatRequest,
    metadata_request::MetadataRequestTopic,
    share_acknowledge_request::{AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch},
    share_fetch_request::{FetchPartition, FetchTopic},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;
use v1::QueueAction;

/// A topic `t` of one partition with these messages, and an empty topic `dead`. Locks last longer than any test.
async fn with_messages(nodes: u16, texts: &[&str]) -> Broker {
    let broker = Broker::start_with(nodes, &[("queues.lock_duration", "1h")]).await;
    broker.create_topic("t", 1).await;
    broker.create_topic("dead", 1).await;
    produce(&broker.client, "t", texts).await;
    broker
}

pub async fn produce(client: &Client, topic: &str, texts: &[&str]) {
    let producer = client
        .producer(topic, ProducerOptions::default())
        .await
        .unwrap();
    for text in texts {
        store(&producer, text).await;
    }
}

pub async fn configure(
    client: &Client,
    queue: &str,
    change: impl FnOnce(&mut v1::QueueSettings),
) -> Result<v1::QueueSettings, ClientError> {
    let mut settings = v1::QueueSettings::default();
    change(&mut settings);
    client.queues().configure(queue, settings).await
}

async fn worker(client: &Client) -> Worker {
    client
        .worker("q", &["t"], WorkerOptions::default())
        .await
        .unwrap()
}

pub async fn next(worker: &mut Worker) -> Job {
    timeout(PATIENCE, worker.next())
        .await
        .expect("a job")
        .unwrap()
}

async fn assert_nothing_left(worker: &mut Worker) {
    let jobs = worker.next_batch_within(10, Duration::ZERO).await.unwrap();
    assert!(jobs.is_empty(), "{jobs:?}");
}

pub async fn state(client: &Client, queue: &str) -> v1::QueuePartition {
    client
        .queues()
        .describe(queue)
        .await
        .unwrap()
        .partitions
        .remove(0)
}

async fn finished(client: &Client, queue: &str) -> v1::QueuePartition {
    eventually!("no backlog", {
        let mut described = client.queues().describe(queue).await.ok()?;
        described
            .partitions
            .pop()
            .filter(|one| one.backlog == Some(0))
    })
    .await
}

fn acknowledgement(member: &str, offsets: &[u64], action: QueueAction) -> v1::AcknowledgeRequest {
    v1::AcknowledgeRequest {
        group: "q".into(),
        member_id: member.into(),
        topic: "t".into(),
        offsets: offsets.into(),
        action: action.into(),
        ..Default::default()
    }
}

fn reason<T: std::fmt::Debug>(result: Result<T, ClientError>) -> String {
    result.unwrap_err().reason().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_accepts_and_rejects_and_leaves() {
    let program = include_str!("../../../client/examples/worker.rs");
    assert!(
        include_str!("../../../docs/queues.md").contains(program),
        "docs/queues.md shows another worker.rs"
    );
    let broker = with_messages(1, &[]).await;
    let client = &broker.client;
    broker.create_topic("emails", 1).await;
    produce(
        client,
        "emails",
        &["a@example.com", "nobody", "b@example.com"],
    )
    .await;
    configure(client, "mailers", |to| {
        to.dead_letter_topic = Some("dead".into())
    })
    .await
    .unwrap();
    example::work(client.clone(), finished(client, "mailers"))
        .await
        .unwrap();
    let queue = client.queues().describe("mailers").await.unwrap();
    assert_eq!(
        (queue.partitions[0].accepted, queue.partitions[0].rejected),
        (2, 1)
    );
    assert_eq!(queue.members, []);
    assert_eq!(read(client, "dead").await, ["nobody"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_share_a_partition_and_return_what_they_drop_or_hold_at_close() {
    let broker = with_messages(3, &["a", "b", "c"]).await;
    let client = &broker.client;
    let (mut one, mut two) = (worker(client).await, worker(client).await);
    let (a, b, c) = (
        next(&mut one).await,
        next(&mut two).await,
        next(&mut one).await,
    );
    assert_eq!(
        [a.text(), b.text(), c.text()],
        [Some("a"), Some("b"), Some("c")]
    );
    let busy = state(client, "q").await;
    assert_eq!((busy.backlog, busy.in_flight), (Some(3), 3));

    b.accept().await.unwrap();
    drop(a);
    let a = next(&mut two).await;
    assert_eq!((a.offset, a.deliveries), (0, 2));
    one.close().await.unwrap();
    timeout(PATIENCE, c.lost()).await.unwrap();
    assert!(matches!(c.accept().await, Err(AckError::NotHeld)));
    let c = next(&mut two).await;
    assert_eq!((c.offset, c.deliveries), (2, 2));
    for result in two.acknowledge(vec![c, a], Verdict::Accept).await {
        result.unwrap();
    }
    let done = finished(client, "q").await;
    assert_eq!(
        (done.accepted, done.redeliveries, done.in_flight),
        (3, 2, 0)
    );
    assert_nothing_left(&mut two).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_has_what_was_produced_in_any_topic_and_partition() {
    let broker = with_messages(1, &[]).await;
    let client = &broker.client;
    broker.create_topic("wide", 3).await;
    let mut worker = client
        .worker("q", &["t", "wide"], WorkerOptions::default())
        .await
        .unwrap();
    // A cancelled wait loses nothing.
    assert!(
        timeout(Duration::from_millis(100), worker.next())
            .await
            .is_err()
    );
    let producer = client
        .producer("t", ProducerOptions::default())
        .await
        .unwrap();
    let headers = [UserHeader::new("n", HeaderValue::Uint32(7))];
    let message = NewMessage {
        key: Some(b"k"),
        payload: b"\xff\0",
        headers: &headers,
        ..NewMessage::default()
    };
    producer.send(message).await.unwrap().wait().await.unwrap();
    let job = next(&mut worker).await;
    let mut consumer = client
        .consumer("t", ConsumerOptions::default())
        .await
        .unwrap();
    let fetched = consumer.next().await.unwrap().unwrap();
    let (stored, got) = (fetched.records().next().unwrap(), job.record());
    assert_eq!(
        (got.payload(), got.key(), got.id()),
        (stored.payload(), Some(&b"k"[..]), stored.id())
    );
    assert_eq!(
        (got.timestamp_us, got.origin_timestamp_us),
        (stored.timestamp_us, stored.origin_timestamp_us)
    );
    assert_eq!(
        Vec::from_iter(got.typed_headers()),
        Vec::from_iter(stored.typed_headers())
    );

    let mut wire = broker.connect().await;
    for partition in 0..3 {
        let records = batch(&[record(1, b"x"), record(2, b"y")]);
        assert_eq!(wire.produce("wide", partition, records).await.0, 0);
    }
    let mut jobs = Vec::new();
    while jobs.len() < 6 {
        jobs.push(next(&mut worker).await);
    }
    let seen = BTreeSet::from_iter(jobs.iter().map(|job| {
        (
            job.partition.partition,
            job.offset,
            job.text().unwrap().to_owned(),
        )
    }));
    let expected = (0..3).flat_map(|partition| {
        [
            (partition, 0, "x".to_owned()),
            (partition, 1, "y".to_owned()),
        ]
    });
    assert_eq!(seen, expected.collect());
    assert!(
        worker
            .acknowledge(jobs, Verdict::Accept)
            .await
            .iter()
            .all(Result::is_ok)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledgement_of_a_message_that_is_not_held_changes_nothing() {
    let broker = with_messages(1, &["a", "b", "c"]).await;
    let (client, queues) = (&broker.client, broker.client.queues());
    let mut holder = worker(client).await;
    let (a, b) = (next(&mut holder).await, next(&mut holder).await);
    let (own, before) = (holder.member_id(), state(client, "q").await);
    for action in [
        QueueAction::Accept,
        QueueAction::Release,
        QueueAction::Reject,
        QueueAction::Renew,
    ] {
        let other_topic = v1::AcknowledgeRequest {
            topic_id: u64::MAX,
            ..acknowledgement(own, &[0], action)
        };
        for request in [
            acknowledgement("stranger", &[0], action),
            acknowledgement(own, &[2, 0], action),
            other_topic,
        ] {
            let result = queues.acknowledge(request.clone()).await;
            assert!(
                matches!(result, Err(AckError::NotHeld)),
                "{request:?}: {result:?}"
            );
        }
    }
    for request in [
        acknowledgement(own, &[], QueueAction::Accept),
        acknowledgement(own, &[0], QueueAction::Unspecified),
        acknowledgement(own, &[u64::MAX], QueueAction::Accept),
    ] {
        let result = queues.acknowledge(request.clone()).await;
        assert!(
            matches!(&result, Err(AckError::Failed(error)) if error.code() == Code::InvalidArgument),
            "{request:?}: {result:?}"
        );
    }
    assert_eq!(state(client, "q").await, before);

    // One lost lock does not cost the others of a batch theirs.
    queues
        .acknowledge(acknowledgement(own, &[0], QueueAction::Release))
        .await
        .unwrap();
    let results = holder.acknowledge(vec![a, b], Verdict::Accept).await;
    assert!(
        matches!(results[..], [Err(AckError::NotHeld), Ok(())]),
        "{results:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_live_workers_lock_outlasts_that_of_a_crashed_one() {
    let broker = with_messages(1, &["long", "orphan"]).await;
    let client = &broker.client;
    configure(client, "q", |to| to.lock_ms = Some(6000))
        .await
        .unwrap();
    let (mut live, mut crashed) = (worker(client).await, worker(client).await);
    let (long, _orphan) = (next(&mut live).await, next(&mut crashed).await);
    drop(crashed);
    let again = next(&mut live).await;
    assert_eq!((again.text(), again.deliveries), (Some("orphan"), 2));
    long.accept().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_job_is_released_until_it_is_exhausted() {
    let broker = with_messages(1, &["stuck"]).await;
    let client = &broker.client;
    configure(client, "q", |to| {
        (to.delivery_limit, to.dead_letter_topic) = (Some(2), Some("dead".into()))
    })
    .await
    .unwrap();
    let mut options = WorkerOptions::default();
    options.max_handling = Duration::from_millis(50);
    let mut stuck = client.worker("q", &["t"], options).await.unwrap();
    let first = next(&mut stuck).await;
    timeout(PATIENCE, first.lost()).await.unwrap();
    let mut other = worker(client).await;
    next(&mut other)
        .await
        .release_after(Duration::from_millis(50));
    assert!(matches!(first.accept().await, Err(AckError::NotHeld)));
    assert_eq!(finished(client, "q").await.exhausted, 1);
    assert_eq!(read(client, "dead").await, ["stuck"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_fails_after_a_trim_of_unfinished_jobs_unless_it_may_skip() {
    let broker = with_messages(1, &["a", "b", "c", "d"]).await;
    let client = &broker.client;
    let mut strict = worker(client).await;
    next(&mut strict).await.accept().await.unwrap();
    strict.close().await.unwrap();
    let trim = TrimTopic {
        topic: "t".into(),
        partitions: Vec::new(),
        before: Position::Offset(3),
        dry_run: false,
    };
    client.admin().trim_topic(trim).await.unwrap();
    let mut strict = worker(client).await;
    assert_eq!(strict.next().await.unwrap_err().trimmed(), Some(2));

    let mut options = WorkerOptions::default();
    options.on_trimmed = OnTrimmed::Start;
    let mut skipping = client.worker("q", &["t"], options).await.unwrap();
    let job = next(&mut skipping).await;
    assert_eq!((job.text(), job.deliveries), (Some("d"), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_native_worker_gets_no_aborted_message() {
    let broker = with_topics(&["t"]).await;
    let client = &broker.client;
    let mut producer = start(client, "id").await;
    write(&mut producer, "t", "aborted").await;
    producer.abort().await.unwrap();
    write(&mut producer, "t", "committed").await;
    commit(producer).await;
    let job = next(&mut worker(client).await).await;
    assert_eq!(job.text(), Some("committed"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_is_configured_reset_and_deleted_and_is_no_consumer_group() {
    let broker = with_messages(1, &["a", "b"]).await;
    let (client, queues) = (&broker.client, broker.client.queues());
    let seek = |group: &str, to| SeekGroup {
        group: group.into(),
        topic: "t".into(),
        partitions: Vec::new(),
        to,
        dry_run: false,
    };
    let start = Some(v1::queue_settings::Start::MaxAgeMs(3_600_500));
    configure(client, "q", |to| {
        (to.start, to.delivery_limit) = (start, Some(3))
    })
    .await
    .unwrap();
    let settings = configure(client, "q", |to| to.dead_letter_topic = Some("dead".into()))
        .await
        .unwrap();
    assert_eq!(
        (
            settings.start,
            settings.delivery_limit(),
            settings.dead_letter_copies()
        ),
        (start, 3, true)
    );
    assert_eq!(
        reason(
            client
                .worker("q", &["dead"], WorkerOptions::default())
                .await
        ),
        "INVALID_ARGUMENT"
    );
    assert_eq!(
        reason(configure(client, "q", |to| to.delivery_limit = Some(26)).await),
        "INVALID_ARGUMENT"
    );
    assert_eq!(
        reason(configure(client, "q", |to| to.dead_letter_topic = Some("none".into())).await),
        "TOPIC_NOT_FOUND"
    );
    let settings = queues
        .replace_settings("q", Default::default())
        .await
        .unwrap();
    assert_eq!(
        (
            settings.start,
            settings.delivery_limit(),
            settings.dead_letter_topic()
        ),
        (None, 5, "")
    );
    assert_eq!(queues.describe("q").await.unwrap().partitions, []);
    assert_eq!(reason(queues.describe("other").await), "GROUP_NOT_FOUND");
    assert_eq!(
        reason(
            client
                .worker("q", &["none"], WorkerOptions::default())
                .await
        ),
        "TOPIC_NOT_FOUND"
    );
    assert_eq!(
        reason(client.worker("q", &[], WorkerOptions::default()).await),
        "INVALID_ARGUMENT"
    );

    assert_eq!(
        queues.reset(seek("q", Position::Offset(3))).await.unwrap()[0].reason,
        "OFFSET_OUT_OF_RANGE"
    );
    assert_eq!(
        queues.reset(seek("q", Position::Last(1))).await.unwrap()[0].next_offset,
        1
    );
    let mut one = worker(client).await;
    assert_eq!(next(&mut one).await.text(), Some("b"));
    assert_eq!(
        reason(queues.reset(seek("q", Position::First)).await),
        "GROUP_HAS_MEMBERS"
    );
    assert_eq!(
        reason(client.groups().delete("q").await),
        "GROUP_HAS_MEMBERS"
    );
    one.close().await.unwrap();

    client
        .groups()
        .seek(seek("g", Position::First))
        .await
        .unwrap();
    let listed = client.groups().list().await.unwrap();
    assert_eq!(
        Vec::from_iter(listed.iter().map(|one| (&*one.group, one.queue))),
        [("g", false), ("q", true)]
    );
    assert_eq!(
        reason(queues.reset(seek("g", Position::First)).await),
        "GROUP_NOT_FOUND"
    );
    assert_eq!(
        reason(client.worker("g", &["t"], WorkerOptions::default()).await),
        "GROUP_NOT_FOUND"
    );

    client.groups().delete("q").await.unwrap();
    let job = next(&mut worker(client).await).await;
    assert_eq!((job.text(), job.deliveries), (Some("a"), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_and_the_console_show_backlog_in_flight_and_redeliveries() {
    let broker = with_messages(1, &["a", "b", "c"]).await;
    let mut worker = worker(&broker.client).await;
    next(&mut worker).await.accept().await.unwrap();
    next(&mut worker).await.release().await.unwrap();
    broker.client.queues().retry("q", None, &[]).await.unwrap();
    let _held = next(&mut worker).await;
    let labels = r#"group="q",topic="t",partition="0""#;
    for (series, expected) in [
        (format!("backlog_messages{{{labels}}}"), 2),
        (format!("in_flight_messages{{{labels}}}"), 1),
        (format!("redeliveries_total{{{labels}}}"), 1),
        (
            format!(r#"finished_total{{{labels},outcome="accepted"}}"#),
            1,
        ),
    ] {
        assert_eq!(
            metric(&broker, &format!("imprint_queue_{series}")).await,
            Some(expected),
            "{series}"
        );
    }
    let (_, page) = request(&broker, "/console/api/group?name=q", OWN_HEADERS).await;
    let page: serde_json::Value = serde_json::from_str(&page).unwrap();
    let shown =
        ["backlog", "in_flight", "redeliveries"].map(|name| page["partitions"][0][name].as_u64());
    assert_eq!(shown, [Some(2), Some(1), Some(1)], "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_native_worker_and_a_kafka_share_consumer_work_on_one_queue() {
    const ACCEPT: i8 = 1;
    const RELEASE: i8 = 2;
    const INVALID_RECORD_STATE: i16 = 121;
    let broker = with_messages(1, &["a", "b", "c"]).await;
    let (client, mut wire) = (&broker.client, broker.connect().await);
    let mut native = worker(client).await;
    let a = next(&mut native).await;

    let topic = MetadataRequestTopic::default().with_name(Some(topic_name("t")));
    let metadata = MetadataRequest::default().with_topics(Some(vec![topic]));
    let topic_id = wire.call(12, &metadata).await.topics[0].topic_id;
    let group = GroupId("q".into());
    let join = ShareGroupHeartbeatRequest::default()
        .with_group_id(group.clone())
        .with_member_id("kafka".into())
        .with_subscribed_topic_names(Some(vec![topic_name("t")]));
    assert_eq!(wire.call(1, &join).await.error_code, 0);
    assert_eq!(
        client.queues().describe("q").await.unwrap().members.len(),
        2
    );
    let wanted = FetchTopic::default()
        .with_topic_id(topic_id)
        .with_partitions(vec![FetchPartition::default()]);
    let fetch = ShareFetchRequest::default()
        .with_group_id(Some(group.clone()))
        .with_member_id(Some("kafka".into()))
        .with_max_wait_ms(30_000)
        .with_max_bytes(1 << 20)
        .with_max_records(10)
        .with_batch_size(10)
        .with_topics(vec![wanted]);
    let fetched = wire.call(1, &fetch).await;
    let acquired = fetched.responses[0].partitions[0].acquired_records.iter();
    assert_eq!(
        Vec::from_iter(acquired.flat_map(|range| range.first_offset..=range.last_offset)),
        [1, 2]
    );
    assert_nothing_left(&mut native).await;

    for (epoch, (offset, kind, code)) in (1..).zip([
        (0, ACCEPT, INVALID_RECORD_STATE),
        (1, ACCEPT, 0),
        (2, RELEASE, 0),
    ]) {
        let batch = AcknowledgementBatch::default()
            .with_first_offset(offset)
            .with_last_offset(offset)
            .with_acknowledge_types(vec![kind]);
        let partition = AcknowledgePartition::default().with_acknowledgement_batches(vec![batch]);
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(group.clone()))
            .with_member_id(Some("kafka".into()))
            .with_share_session_epoch(epoch)
            .with_topics(vec![
                AcknowledgeTopic::default()
                    .with_topic_id(topic_id)
                    .with_partitions(vec![partition]),
            ]);
        assert_eq!(
            wire.call(1, &request).await.responses[0].partitions[0].error_code,
            code,
            "offset {offset}"
        );
    }
    let c = next(&mut native).await;
    assert_eq!((c.text(), c.deliveries), (Some("c"), 2));
    assert!(
        native
            .acknowledge(vec![a, c], Verdict::Accept)
            .await
            .iter()
            .all(Result::is_ok)
    );
    assert_eq!(finished(client, "q").await.accepted, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_keeps_to_its_topics_and_a_topic_can_refuse_dead_letters() {
    let broker = with_messages(1, &["a"]).await;
    let client = &broker.client;
    broker.create_topic("foreign", 1).await;
    configure(client, "q", |to| to.topics = Some("t".into()))
        .await
        .unwrap();
    let refused = client
        .worker("q", &["t", "foreign"], WorkerOptions::default())
        .await;
    assert!(refused.unwrap_err().to_string().contains("foreign"));
    let mut wire = broker.connect().await;
    let mut session = Session::new("q", "m", id_of(&mut wire, "foreign").await);
    let response = wire.call(2, &session.fetch(1, &[])).await;
    assert_ne!(response.responses[0].partitions[0].error_code, 0);

    let direct =
        async || configure(client, "q", |to| to.dead_letter_topic = Some("dead".into())).await;
    direct().await.unwrap();
    let mut request =
        set_group_configs("dead", &[("errors.deadletterqueue.group.enable", "false")]);
    request.resources[0].resource_type = 2;
    assert_eq!(wire.call(1, &request).await.responses[0].error_code, 0);
    assert_eq!(reason(direct().await), "INVALID_ARGUMENT");
    next(&mut worker(client).await)
        .await
        .reject()
        .await
        .unwrap();
    eventually!(
        "the dead letter is refused",
        state(client, "q").await.dead_letter_error,
        |why| why.contains("group.enable=false")
    )
    .await;
    assert!(read(client, "dead").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_given_back_keeps_its_deliveries_and_a_dropped_one_is_counted() {
    let broker = with_messages(1, &["a"]).await;
    let client = &broker.client;
    configure(client, "q", |to| {
        (to.delivery_limit, to.drop_exhausted) = (Some(2), Some(true))
    })
    .await
    .unwrap();
    let mut worker = worker(client).await;
    let job = next(&mut worker).await;
    assert!(!job.is_dropped_by(Verdict::Release));
    job.release().await.unwrap();
    next(&mut worker).await.give_back().await.unwrap();
    let job = next(&mut worker).await;
    assert!(job.deliveries == 2 && job.is_dropped_by(Verdict::Release));
    job.release().await.unwrap();
    assert_eq!(finished(client, "q").await.dropped, 1);
    assert_eq!(
        metric(
            &broker,
            r#"imprint_queue_dropped_total{group="q",topic="t",partition="0"}"#
        )
        .await,
        Some(1)
    );
}
