//! Transactions through the Rust client.

#[allow(dead_code, reason = "its main is not called")]
#[path = "../../../client/examples/transform.rs"]
mod example;

use super::kafka::{Broker, PATIENCE};
use imprint_client::*;
use imprint_corpus::eventually;
use imprint_proto::batch::{Marker, ProducerStamp};
use std::time::Duration;

/// One node with transactional topics of one partition.
pub async fn with_topics(names: &[&str]) -> Broker {
    with_topics_and(names, &[("console.messages", "true")]).await
}

pub async fn with_topics_and(names: &[&str], settings: &[(&str, &str)]) -> Broker {
    let broker = Broker::start_with(1, settings).await;
    for name in names {
        let settings = [("transactions".into(), "true".into())].into();
        let topic = NewTopic {
            name: name.to_string(),
            partitions: 1,
            settings,
            ..NewTopic::default()
        };
        broker.client.admin().create_topic(topic).await.unwrap();
    }
    broker
}

pub async fn read(client: &Client, topic: &str) -> Vec<String> {
    let until = client.confirmed_ends(topic, &[0]).await.unwrap();
    let mut consumer = client
        .consumer(
            topic,
            ConsumerOptions {
                until,
                ..ConsumerOptions::default()
            },
        )
        .await
        .unwrap();
    let mut texts = Vec::new();
    while let Some(fetched) = consumer.next().await {
        texts.extend(
            fetched
                .unwrap()
                .records()
                .map(|record| String::from_utf8_lossy(record.payload()).into_owned()),
        );
    }
    texts
}

pub async fn start(client: &Client, id: &str) -> TransactionalProducer {
    client
        .transactional_producer(id, TransactionOptions::default())
        .await
        .unwrap()
}

pub async fn store(producer: &Producer, text: &str) {
    let message = NewMessage {
        payload: text.as_bytes(),
        ..NewMessage::default()
    };
    producer.send(message).await.unwrap().wait().await.unwrap();
}

pub async fn write(producer: &mut TransactionalProducer, topic: &str, text: &str) {
    store(producer.topic(topic).await.unwrap(), text).await;
}

pub async fn commit(mut producer: TransactionalProducer) {
    producer.commit().await.unwrap();
    producer.close().await.unwrap();
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, ClientError>, reason: &str) {
    let error = result.unwrap_err();
    assert_eq!(error.reason(), Some(reason), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_see_committed_messages_up_to_the_oldest_open_transaction() {
    let broker = with_topics(&["a", "b"]).await;
    let client = &broker.client;
    let plain = client
        .producer("a", ProducerOptions::default())
        .await
        .unwrap();
    store(&plain, "plain").await;
    let (mut slow, mut quick) = (start(client, "slow").await, start(client, "quick").await);
    write(&mut slow, "a", "aborted").await;
    write(&mut quick, "a", "one").await;
    write(&mut quick, "b", "two").await;
    commit(quick).await;
    assert_eq!(read(client, "a").await, ["plain"]);
    assert_eq!(read(client, "b").await, ["two"]);
    assert_eq!(
        read(&client.with_isolation(Isolation::Uncommitted), "a").await,
        ["plain", "aborted", "one"]
    );

    let trim = TrimTopic {
        topic: "a".into(),
        partitions: vec![0],
        before: Position::Offset(2),
        dry_run: false,
    };
    let trimmed = client.admin().trim_topic(trim).await.unwrap();
    assert!(
        trimmed[0].error.contains("open from offset 1"),
        "{trimmed:?}"
    );

    slow.abort().await.unwrap();
    write(&mut slow, "a", "three").await;
    commit(slow).await;
    assert_eq!(read(client, "a").await, ["plain", "one", "three"]);

    let poll = |offset| client.poll("a", 0, Position::Offset(offset), PollOptions::default());
    assert_eq!(poll(0).await.unwrap().next_offset, 1);
    assert_refused(poll(1).await, "CLIENT_TOO_OLD");
    assert_refused(poll(3).await, "CLIENT_TOO_OLD");
    let mut log = v1::log_service_client::LogServiceClient::connect(format!(
        "http://{}",
        broker.cluster.servers()
    ))
    .await
    .unwrap();
    let text = log
        .poll_text(v1::PollTextRequest {
            topic: "a".into(),
            ..Default::default()
        })
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (
            Vec::from_iter(text.records.iter().map(|record| record.offset)),
            text.next_offset
        ),
        (vec![0, 2, 5], 7)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_successor_and_a_timeout_abort_and_a_deleted_topic_blocks_nothing() {
    let broker = with_topics(&["a", "gone"]).await;
    let (client, calls) = (&broker.client, broker.client.transactions());
    let mut zombie = start(client, "id").await;
    write(&mut zombie, "a", "zombie").await;
    let mut successor = start(client, "id").await;
    assert_refused(zombie.commit().await, "PRODUCER_FENCED");
    assert_refused(zombie.abort().await, "PRODUCER_FENCED");
    write(&mut successor, "a", "kept").await;
    write(&mut successor, "gone", "deleted").await;
    client.admin().delete_topic("gone").await.unwrap();
    commit(successor).await;
    assert_eq!(read(client, "a").await, ["kept"]);

    let late = calls.init("late", Duration::from_millis(1)).await.unwrap();
    calls.add(&late, "a", 0).await.unwrap();
    eventually!(
        "the timeout",
        (calls.describe("late").await.ok()?.state() == v1::TransactionState::Aborted).then_some(())
    )
    .await;
    assert_refused(calls.end(end(&late, true)).await, "TRANSACTION_ABORTED");
    assert_eq!(calls.end(end(&late, false)).await.unwrap().epoch, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trim_right_after_a_commit_waits_for_the_marker() {
    let broker = with_topics(&["a"]).await;
    let mut producer = start(&broker.client, "id").await;
    write(&mut producer, "a", "m").await;
    producer.commit().await.unwrap();
    let trim = TrimTopic {
        topic: "a".into(),
        partitions: vec![0],
        before: Position::Offset(1),
        dry_run: false,
    };
    let trimmed = broker.client.admin().trim_topic(trim).await.unwrap();
    assert_eq!(trimmed[0].start_offset, 1, "{trimmed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_stops_at_an_open_transaction() {
    let broker = with_topics(&["a"]).await;
    let client = &broker.client;
    store(
        &client
            .producer("a", ProducerOptions::default())
            .await
            .unwrap(),
        "plain",
    )
    .await;
    let mut producer = start(client, "id").await;
    write(&mut producer, "a", "open").await;
    let mut retention_ms = 1;
    let start_offset = eventually!("retention trims", {
        // Each change of the settings starts a retention check.
        retention_ms = 3 - retention_ms;
        let set = [("retention_ms".to_owned(), format!("{retention_ms}ms"))];
        client
            .admin()
            .update_topic_accepting_deletion("a", set.into_iter().collect(), Vec::new())
            .await
            .unwrap();

        eventually::check(
            client.offsets("a", &[0], None).await.unwrap()[0].start_offset,
            |offset| *offset > 0,
        )
    })
    .await;
    assert_eq!(start_offset, 1);
}

fn end(producer: &v1::TransactionalIdentity, commit: bool) -> v1::EndTransactionRequest {
    v1::EndTransactionRequest {
        producer: Some(producer.clone()),
        commit,
        wait_for_markers: true,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_out_of_order_are_refused_and_change_nothing() {
    let broker = with_topics(&["a"]).await;
    broker.create_topic("plain", 1).await;
    let (client, calls) = (&broker.client, broker.client.transactions());
    let send =
        async |mut builder: BatchBuilder, producer: &v1::TransactionalIdentity, first_sequence| {
            builder
                .push(Message {
                    payload: b"m",
                    ..Message::default()
                })
                .unwrap();
            let stamp = ProducerStamp {
                producer_id: producer.producer_id,
                epoch: producer.epoch as u16,
                first_sequence,
            };
            client
                .send(
                    "a",
                    0,
                    &builder.build_stamped(stamp).unwrap(),
                    SendOptions::default(),
                )
                .await
        };
    let (limits, out_of_order) = (BatchLimits::default(), "INVALID_TRANSACTION_STATE");
    let batch = || BatchBuilder::for_transaction(limits);
    assert_refused(send(batch(), &Default::default(), 0).await, out_of_order);
    assert_refused(calls.describe("id").await, "TRANSACTIONAL_ID_NOT_FOUND");
    assert_refused(calls.init("", PATIENCE).await, "INVALID_ARGUMENT");
    assert_refused(
        calls.init("id", Duration::from_secs(3601)).await,
        "INVALID_ARGUMENT",
    );
    assert!(calls.list().await.unwrap().is_empty());

    let first = calls.init("id", PATIENCE).await.unwrap();
    let before = calls.describe("id").await.unwrap();
    assert_refused(send(batch(), &first, 0).await, out_of_order);
    assert_refused(calls.end(end(&first, true)).await, out_of_order);
    assert_refused(calls.abort("id", 0).await, out_of_order);
    assert_refused(calls.add(&first, "plain", 0).await, "TRANSACTIONS_DISABLED");
    assert_refused(
        calls.add(&first, "@transactions", 0).await,
        "INTERNAL_TOPIC",
    );
    assert_refused(calls.add(&first, "a", 1).await, "PARTITION_NOT_FOUND");
    assert_eq!(calls.list().await.unwrap(), [before]);

    calls.add(&first, "a", 0).await.unwrap();
    assert_eq!(send(batch(), &first, 0).await.unwrap().base_offset, 0);
    assert_refused(
        send(BatchBuilder::for_producer(limits), &first, 1).await,
        out_of_order,
    );
    let marker = Marker::abort(first.producer_id, 0, 1)
        .batch(0, 1)
        .unwrap()
        .stamp(0, 0)
        .unwrap();
    let mut log = v1::log_service_client::LogServiceClient::connect(format!(
        "http://{}",
        broker.cluster.servers()
    ))
    .await
    .unwrap();
    let refused = log
        .send(v1::SendRequest {
            topic: "a".into(),
            batch: marker.to_contiguous(),
            ..Default::default()
        })
        .await
        .unwrap_err();
    assert!(
        refused.message().contains("producer flags 0x03"),
        "{refused}"
    );

    let second = calls.end(end(&first, true)).await.unwrap();
    calls.add(&second, "a", 0).await.unwrap();
    assert_eq!(calls.end(end(&first, true)).await.unwrap(), second);
    assert_refused(calls.end(end(&first, false)).await, out_of_order);
    assert_refused(calls.add(&first, "a", 0).await, "PRODUCER_FENCED");
    assert_refused(send(batch(), &first, 1).await, "PRODUCER_FENCED");
    assert_eq!(
        calls.describe("id").await.unwrap().state(),
        v1::TransactionState::Open
    );
    assert_eq!(read(client, "a").await, ["m"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_fenced_and_a_new_owner_waits_for_them() {
    let broker = with_topics(&["in"]).await;
    let client = &broker.client;
    let plain = client
        .producer("in", ProducerOptions::default())
        .await
        .unwrap();
    store(&plain, "0").await;
    store(&plain, "1").await;
    let options = GroupOptions {
        commit_every: None,
        static_name: Some("same".into()),
        ..GroupOptions::default()
    };
    let mut old = client
        .group_consumer("g", &["in"], options.clone())
        .await
        .unwrap();
    let messages = [old.next().await.unwrap(), old.next().await.unwrap()];
    let mut producer = start(client, "id").await;
    producer.send_offsets(&old, &messages).await.unwrap();
    producer.abort().await.unwrap();
    producer.send_offsets(&old, &messages[..1]).await.unwrap();

    let mut new = client.group_consumer("g", &["in"], options).await.unwrap();
    assert!(
        tokio::time::timeout(Duration::from_millis(300), new.next())
            .await
            .is_err()
    );
    producer.commit().await.unwrap();
    assert_eq!(new.next().await.unwrap().offset, 1);
    assert_refused(
        producer.send_offsets(&old, &messages).await,
        "MEMBER_FENCED",
    );
    assert_refused(producer.commit().await, "INVALID_TRANSACTION_STATE");
}

fn seek_to(group: &str, to: Position) -> SeekGroup {
    SeekGroup {
        group: group.into(),
        topic: "t".into(),
        partitions: Vec::new(),
        to,
        dry_run: false,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_or_queue_that_starts_at_the_end_gets_all_of_an_open_transaction() {
    let broker = with_topics(&["t"]).await;
    let client = &broker.client;
    let plain = client.producer("t", ProducerOptions::default()).await;
    let plain = plain.unwrap();
    store(&plain, "0").await;
    store(&plain, "1").await;
    let mut producer = start(client, "id").await;
    write(&mut producer, "t", "first half").await;
    let now = Position::Timestamp(SystemAmbient.wall_micros() + 1_000_000);
    for (to, offset) in [(Position::Last(1), 1), (now, 2), (Position::Last(0), 2)] {
        let group = client.groups().seek(seek_to("g", to)).await.unwrap();
        let queue = client.queues().reset(seek_to("q", to)).await.unwrap();
        let found = (group[0].next_offset, queue[0].next_offset);
        assert_eq!(found, (offset, offset), "{to:?}");
    }
    write(&mut producer, "t", "second half").await;
    commit(producer).await;
    let member = client.group_consumer("g", &["t"], GroupOptions::default());
    assert_eq!(member.await.unwrap().next().await.unwrap().offset, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_offsets_undo_neither_a_seek_nor_a_deletion() {
    let broker = with_topics(&["t"]).await;
    let (client, groups) = (&broker.client, broker.client.groups());
    let plain = client.producer("t", ProducerOptions::default()).await;
    store(&plain.unwrap(), "0").await;
    let rewind = || groups.seek(seek_to("g", Position::First));
    let stage = async || {
        rewind().await.unwrap();
        let options = GroupOptions {
            commit_every: None,
            ..GroupOptions::default()
        };
        let mut member = client.group_consumer("g", &["t"], options).await.unwrap();
        let messages = [member.next().await.unwrap()];
        let mut producer = start(client, "id").await;
        producer.send_offsets(&member, &messages).await.unwrap();
        member.close().await.unwrap();
        producer
    };

    let producer = stage().await;
    let late = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        commit(producer).await;
    };
    let (moved, ()) = tokio::join!(rewind(), late);
    assert_eq!(moved.unwrap()[0].previous_offset, Some(1));
    assert_eq!(groups.committed("g", &[]).await.unwrap()[0].next_offset, 0);

    let producer = stage().await;
    groups.delete("g").await.unwrap();
    commit(producer).await;
    assert_refused(groups.committed("g", &[]).await, "GROUP_NOT_FOUND");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_transforms_each_message_once_across_restarts() {
    let broker = with_topics(&["orders", "invoices"]).await;
    let client = &broker.client;
    let orders = client
        .producer("orders", ProducerOptions::default())
        .await
        .unwrap();
    let expected: Vec<String> = (0..1500).map(|number| format!("ORDER {number}")).collect();
    for invoice in &expected {
        drop(
            orders
                .send(NewMessage {
                    payload: invoice.to_lowercase().as_bytes(),
                    ..NewMessage::default()
                })
                .await
                .unwrap(),
        );
    }
    orders.close().await.unwrap();
    // An instance that is stopped here has just written output, which it has most likely not committed.
    let uncommitted = client.with_isolation(Isolation::Uncommitted);
    for offset in [150, 450, 850] {
        let written = async {
            while uncommitted.confirmed_ends("invoices", &[0]).await.unwrap()[&0] < offset {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            ended = Box::pin(example::transform(client.clone())) => panic!("{ended:?}"),
            written = tokio::time::timeout(PATIENCE, written) => written.unwrap(),
        }
    }
    let all = eventually!(
        "all are transformed",
        read(client, "invoices").await,
        |invoices| invoices.len() >= expected.len()
    );
    tokio::select! {
        ended = Box::pin(example::transform(client.clone())) => panic!("{ended:?}"),
        invoices = all => assert_eq!(invoices, expected),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn markers_and_aborted_messages_are_no_lag_in_time() {
    let broker = with_topics(&["t"]).await;
    let client = &broker.client;
    // Waits for the end of the log, and for its last batch to be a millisecond old.
    let lag_ms = async |end: u64| {
        let describe = async || {
            client
                .groups()
                .describe("g")
                .await
                .unwrap()
                .partitions
                .remove(0)
        };
        eventually!("the log has grown", describe().await.end_offset == end).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
        describe().await.lag_ms.unwrap()
    };
    let mut producer = start(client, "id").await;
    write(&mut producer, "t", "read").await;
    producer.commit().await.unwrap();
    let seek = SeekGroup {
        group: "g".into(),
        topic: "t".into(),
        partitions: Vec::new(),
        to: Position::Offset(1),
        dry_run: false,
    };
    client.groups().seek(seek).await.unwrap();
    assert_eq!(lag_ms(2).await, 0);

    write(&mut producer, "t", "open, then aborted").await;
    assert!(lag_ms(3).await > 0);
    producer.abort().await.unwrap();
    assert_eq!(lag_ms(4).await, 0);

    write(&mut producer, "t", "unread").await;
    commit(producer).await;
    assert!(lag_ms(6).await > 0);
}
