//! A queue's delay and backoff, with consumers that join late or crash.

use super::*;
use crate::queues::{configure, state};
use imprint_client::v1;

const DELAY: &str = "imprint.share.delay.ms";
const BACKOFF: &str = "imprint.share.backoff.ms";
const HOUR_MS: u32 = 3_600_000;

async fn set(wire: &mut Wire, group: &str, configs: &[(&str, &str)]) {
    let response = wire.call(1, &set_group_configs(group, configs)).await;
    assert_eq!(response.responses[0].error_code, 0, "{response:?}");
}

async fn member_of(broker: &Broker, group: &str) -> Worker {
    let mut worker = Worker::new(broker, 1, "a").await;
    worker.session.group = group.into();
    worker
}

/// With two messages, and a queue `g` that a native worker has joined, so that it can be described.
async fn with_backoff(settings: &[(&str, &str)]) -> Broker {
    let broker = Broker::start_with(1, settings).await;
    let configs = [(BACKOFF, "3600000"), ("share.delivery.count.limit", "20")];
    let mut wire = prepare(&broker, 1, &configs).await;
    assert_eq!(wire.produce("t", 0, filled(2)).await.0, 0);
    let worker = v1::QueueWorker {
        group: "g".into(),
        member_id: "native".into(),
        topics: vec!["t".into()],
        ..Default::default()
    };
    broker.client.queues().join(worker).await.unwrap();
    broker
}

/// A new consumer gets both messages, and its connection ends.
async fn crash_at(broker: &Broker, deliveries: i16) {
    let mut worker = Worker::new(broker, 1, &format!("m{deliveries}")).await;
    assert_eq!(worker.take(2).await, each(0..2, deliveries));
}

async fn wait_paused(broker: &Broker) {
    eventually!("both messages wait", {
        let state = state(&broker.client, "g").await;
        (state.waiting == 2 && state.next_due_ms() > u64::from(HOUR_MS / 2)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_consumer_gets_all_that_the_delay_applied_to() {
    let broker = Broker::start().await;
    let mut wire = prepare(&broker, 1, &[]).await;
    set(&mut wire, "before", &[(DELAY, "1")]).await;
    assert_eq!(wire.produce("t", 0, filled(1)).await.0, 0);
    // That message is due before the short delay is set.
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    let short = configure(&broker.client, "short", |to| to.delay_ms = Some(1));
    short.await.unwrap();
    for group in ["ended", "unset"] {
        set(&mut wire, group, &[(DELAY, "3600000")]).await;
    }
    let latest = ("share.auto.offset.reset", "latest");
    set(&mut wire, "latest", &[(DELAY, "1"), latest]).await;
    assert_eq!(wire.produce("t", 0, filled(1)).await.0, 0);
    set(&mut wire, "before", &[(DELAY, "2")]).await;
    set(&mut wire, "ended", &[(DELAY, "0")]).await;
    let queues = broker.client.queues();
    let unset = queues.replace_settings("unset", Default::default());
    unset.await.unwrap();

    for (group, first) in [("before", 0), ("ended", 0), ("short", 1)] {
        let mut worker = member_of(&broker, group).await;
        assert_eq!(worker.take(1).await, [(first, 1)], "{group}");
    }
    for group in ["latest", "unset"] {
        let mut worker = member_of(&broker, group).await;
        let request = worker.session.fetch(1, &[]);
        let answers = worker.exchange(&request).await;
        assert!(
            answers.iter().all(|one| delivered(one).is_empty()),
            "{group}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_keeps_crashing_meets_the_backoff_until_a_retry_is_asked_for() {
    let broker = with_backoff(&[]).await;
    let queues = broker.client.queues();
    crash_at(&broker, 1).await;
    crash_at(&broker, 2).await;
    wait_paused(&broker).await;

    for (pause_ms, warnings) in [(2 * HOUR_MS, 0), (HOUR_MS, 1)] {
        let backoff = Some(v1::QueueBackoff {
            pauses_ms: vec![pause_ms],
        });
        let settings = configure(&broker.client, "g", |to| to.backoff = backoff)
            .await
            .unwrap();
        let is_hint =
            |text: &&String| text.starts_with("2 message(s)") && text.contains("group retry g");
        assert_eq!(settings.warnings.iter().filter(is_hint).count(), warnings);
    }
    broker.create_topic("other", 1).await;
    assert_eq!(queues.retry("g", Some("other"), &[]).await.unwrap(), 0);
    for (group, topic, partitions, reason) in [
        ("missing", None, &[][..], "GROUP_NOT_FOUND"),
        ("g", Some("missing"), &[], "TOPIC_NOT_FOUND"),
        ("g", Some("t"), &[1], "PARTITION_NOT_FOUND"),
        ("g", None, &[0], "INVALID_ARGUMENT"),
    ] {
        let error = queues.retry(group, topic, partitions).await.unwrap_err();
        assert_eq!(error.reason(), Some(reason), "{error}");
    }
    let (retried, ()) = tokio::join!(queues.retry("g", None, &[]), crash_at(&broker, 3));
    assert_eq!(retried.unwrap(), 2);
    wait_paused(&broker).await;
    assert_eq!(queues.retry("g", Some("t"), &[0]).await.unwrap(), 2);
    crash_at(&broker, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_retention_is_warned_of_before_the_first_worker() {
    let broker = Broker::start().await;
    let client = &broker.client.accepting(&["outlasts-retention"]);
    let admin = client.admin();
    let retention = |time: &str| [("retention_ms".to_owned(), time.to_owned())].into();
    let check = |warnings: Vec<String>, expected: usize| {
        let is_about = |text: &&String| text.contains("can expire while they wait");
        assert_eq!(
            warnings.iter().filter(is_about).count(),
            expected,
            "{warnings:?}"
        );
    };
    let health = async || admin.replication_status().await.unwrap().warnings;
    let delay = async |delay_ms: u32| {
        let change = |to: &mut v1::QueueSettings| {
            (to.delay_ms, to.topics) = (Some(delay_ms.into()), Some("t".into()));
        };
        configure(client, "g", change).await.unwrap().warnings
    };
    check(delay(HOUR_MS).await, 0);
    let topic = NewTopic {
        name: "t".into(),
        partitions: 1,
        settings: retention("10s"),
        ..NewTopic::default()
    };
    check(
        admin
            .create_topic_with_warnings(topic)
            .await
            .unwrap()
            .warnings,
        1,
    );
    check(delay(HOUR_MS).await, 1);
    check(health().await, 1);
    check(delay(9_000).await, 0);
    check(health().await, 0);
    for (time, expected) in [("9000ms", 1), ("9001ms", 0)] {
        let changed = admin.update_topic_with_warnings("t", retention(time), Vec::new());
        check(changed.await.unwrap().warnings, expected);
    }
    // The pauses count too, also in a topic that the queue only happens to read.
    let reset = imprint_client::SeekGroup {
        group: "h".into(),
        topic: "t".into(),
        partitions: Vec::new(),
        to: imprint_client::Position::First,
        dry_run: false,
    };
    client.queues().reset(reset).await.unwrap();
    for (pause_ms, expected) in [(2_250, 0), (2_251, 1)] {
        let backoff = Some(v1::QueueBackoff {
            pauses_ms: vec![pause_ms],
        });
        let settings = configure(client, "h", |to| to.backoff = backoff).await;
        check(settings.unwrap().warnings, expected);
    }
}
