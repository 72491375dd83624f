//! With default settings, a queue loses no message that keeps failing, and cuts no dead letter.

use super::*;
use imprint_client::group::DeadLetters;
use imprint_proto::batch::BuildError;

/// A message is exhausted by its second release, which can follow at once.
async fn fail_quickly(client: &Client) {
    let configured = configure(client, "q", |to| {
        (to.delivery_limit, to.backoff) = (Some(2), Some(Default::default()))
    });
    configured.await.unwrap();
}

async fn exhaust(worker: &mut Worker, text: &str) {
    for deliveries in [1, 2] {
        let job = next(worker).await;
        assert_eq!((job.text(), job.deliveries), (Some(text), deliveries));
        assert_eq!(job.is_kept_by_release(), deliveries == 2);
        assert!(!job.is_dropped_by(Verdict::Release));
        job.release().await.unwrap();
    }
}

async fn health(client: &Client) -> String {
    format!("{:?}", client.admin().replication_status().await)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_backoff_grows() {
    let broker = with_messages(1, &["a"]).await;
    let (client, mut worker) = (&broker.client, worker(&broker.client).await);
    for pause_ms in [1_000, 5_000, 15_000, 60_000] {
        let job = next(&mut worker).await;
        let began = tokio::time::Instant::now();
        job.release().await.unwrap();
        let left_ms = state(client, "q").await.next_due_ms();
        let passed_ms = began.elapsed().as_millis() as u64 + 2;
        assert!(left_ms + passed_ms >= pause_ms && left_ms <= pause_ms + 1000);
        client.queues().retry("q", None, &[]).await.unwrap();
    }
    next(&mut worker).await.release().await.unwrap();
    assert_eq!(state(client, "q").await.kept, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exhausted_message_is_shown_until_it_is_retried() {
    let broker = with_messages(3, &["bad", "good"]).await;
    let client = &broker.client;
    fail_quickly(client).await;
    let mut worker = worker(client).await;
    exhaust(&mut worker, "bad").await;
    next(&mut worker).await.accept().await.unwrap();
    let kept = finished(client, "q").await;
    assert_eq!(
        (kept.kept, kept.first_kept_offset, kept.dropped),
        (1, Some(0), 0)
    );
    assert_nothing_left(&mut worker).await;
    let (_, page) = request(&broker, "/console/api/group?name=q", OWN_HEADERS).await;
    assert!(page.contains(r#""kept":1"#), "{page}");

    assert_eq!(client.queues().retry("q", None, &[]).await.unwrap(), 1);
    let job = next(&mut worker).await;
    assert_eq!((job.text(), job.deliveries), (Some("bad"), 1));
    job.accept().await.unwrap();
    let done = finished(client, "q").await;
    assert_eq!((done.kept, done.accepted), (0, 2));
    assert_nothing_left(&mut worker).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn more_messages_than_may_be_in_flight_are_kept_and_all_return() {
    let broker = with_messages(1, &[]).await;
    let client = &broker.client;
    let records = Vec::from_iter((0..500).map(|time| record(time, b"x")));
    assert_eq!(
        broker
            .connect()
            .await
            .produce("t", 0, batch(&records))
            .await
            .0,
        0
    );
    fail_quickly(client).await;
    configure(client, "q", |to| to.max_in_flight = Some(100))
        .await
        .unwrap();
    let mut worker = worker(client).await;
    for (verdict, expected) in [(Verdict::Release, 1000), (Verdict::Accept, 500)] {
        let mut offsets = Vec::new();
        while offsets.len() < expected {
            let jobs = worker.next_batch_within(100, PATIENCE).await.unwrap();
            offsets.extend(jobs.iter().map(|job| job.offset));
            assert!(
                worker
                    .acknowledge(jobs, verdict)
                    .await
                    .iter()
                    .all(Result::is_ok)
            );
        }
        assert_eq!(BTreeSet::from_iter(offsets).len(), 500);
        let kept = finished(client, "q").await.kept;
        assert_eq!(kept, expected as u64 - 500);
        let series = r#"imprint_queue_kept_messages{group="q",topic="t",partition="0"}"#;
        assert_eq!(metric(&broker, series).await, Some(kept));
        let is_named = async || health(client).await.contains("500 message(s) are kept");
        eventually!("health follows", is_named().await == (kept > 0)).await;
        assert_eq!(client.queues().retry("q", None, &[]).await.unwrap(), kept);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_backlog_behind_a_kept_message_holds_up_no_other_key() {
    const BEHIND: u64 = 30_000;
    let broker = with_messages(1, &[]).await;
    let client = &broker.client;
    fail_quickly(client).await;
    configure(client, "q", |to| to.set_order(v1::QueueOrder::Key))
        .await
        .unwrap();
    let producer = client.producer("t", ProducerOptions::default()).await;
    let producer = producer.unwrap();
    for text in std::iter::repeat_n("bad", 1 + BEHIND as usize).chain(["good"]) {
        let message = NewMessage {
            key: Some(text.as_bytes()),
            payload: text.as_bytes(),
            ..NewMessage::default()
        };
        let delivery = producer.send(message).await.unwrap();
        if text == "good" {
            delivery.wait().await.unwrap();
        }
    }
    let mut worker = worker(client).await;
    exhaust(&mut worker, "bad").await;
    assert_eq!(next(&mut worker).await.text(), Some("good"));
    assert_eq!(state(client, "q").await.kept, 1 + BEHIND);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exhausted_message_is_kept_when_its_dead_letter_topic_is_cleared() {
    let broker = with_messages(1, &["a"]).await;
    let client = &broker.client;
    fail_quickly(client).await;
    let direct = async |topic: &str| {
        let directed = configure(client, "q", |to| to.dead_letter_topic = Some(topic.into()));
        directed.await.unwrap();
    };
    direct("dead").await;
    broker.delete_topic("dead").await;
    let mut worker = worker(client).await;
    for _ in 0..2 {
        next(&mut worker).await.release().await.unwrap();
    }
    direct("").await;
    assert_eq!(finished(client, "q").await.kept, 1);
}

/// Produces the largest message that `t` takes, and returns its payload.
async fn produce_largest(client: &Client) -> Vec<u8> {
    let producer = client.producer("t", ProducerOptions::default()).await;
    let (producer, mut payload) = (producer.unwrap(), vec![b'p'; 5 << 20]);
    loop {
        let message = NewMessage {
            payload: &payload,
            ..NewMessage::default()
        };
        match producer.send(message).await {
            Err(ProduceError::Message(BuildError::BatchFull { bytes, limit })) => {
                payload.truncate(payload.len() - (bytes - limit) as usize)
            }
            sent => {
                sent.unwrap().wait().await.unwrap();
                break;
            }
        }
    }
    payload
}

#[tokio::test(flavor = "multi_thread")]
async fn the_dead_letters_of_the_largest_message_are_whole() {
    for settings in [&[][..], &[("limits.max_batch_bytes", "64KiB")]] {
        let broker = Broker::start_with(1, settings).await;
        let client = &broker.client;
        broker.create_topic("t", 1).await;
        broker.create_topic("dead", 1).await;
        let payload = produce_largest(client).await;
        configure(client, "q", |to| to.dead_letter_topic = Some("dead".into()))
            .await
            .unwrap();
        next(&mut worker(client).await)
            .await
            .reject()
            .await
            .unwrap();

        let options = GroupOptions {
            dead_letters: Some(DeadLetters {
                max_deliveries: 1,
                topic: "dead".into(),
            }),
            ..GroupOptions::default()
        };
        let mut group = client.group_consumer("g", &["t"], options).await.unwrap();
        let message = group.next().await.unwrap();
        group.failed(&message, &"why ".repeat(500));
        produce(client, "t", &["next"]).await;
        assert_eq!(group.next().await.unwrap().text(), Some("next"));

        let reader = client
            .worker("r", &["dead"], WorkerOptions::default())
            .await;
        let mut reader = reader.unwrap();
        for _ in 0..2 {
            let letter = next(&mut reader).await;
            assert!(letter.payload == payload, "{} bytes", letter.payload.len());
            letter.accept().await.unwrap();
        }
    }
}
