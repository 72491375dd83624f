//! Queues with a backoff or a delay, with a long job, and overtaken by retention.

#[cfg(target_os = "linux")]
mod bench;
mod outage;

use std::time::{Duration, Instant};

use imprint_client::v1::{
    self,
    QueueAction::{Accept, Release},
};
use imprint_cluster_tests::{
    cluster::Cluster,
    fixture::{
        delays::{self, NAME},
        queues::Member,
    },
};
use imprint_corpus::eventually;

use crate::fixtures::start_one_node;
use crate::mirror::{ok, says, wait_says};

/// Creates the topic [`NAME`], and configures the queue of that name.
fn queue_with(cluster: &Cluster, flags: &str) -> Member {
    cluster.imprint_ok(&["topic", "create", NAME]);
    configure(cluster, flags);
    Member::new(cluster, NAME, "first")
}

fn configure(cluster: &Cluster, flags: &str) {
    ok(cluster, &format!("group configure {NAME} {flags}"));
}

async fn finish(member: &Member, count: usize, action: v1::QueueAction) {
    let offsets = Vec::from_iter(member.receive(count).await.iter().map(|one| one.0));
    member.acknowledge(action, &offsets).await;
}

pub async fn coordinator(cluster: &Cluster) -> u64 {
    let coordinates = |id: &u64| {
        cluster
            .metrics(*id)
            .contains("imprint_queue_in_flight_messages{")
    };
    eventually!("a node coordinates the queue", (1..=3).find(coordinates)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_job_holds_up_no_others_and_waiting_ones_count_as_in_flight() {
    let cluster = start_one_node(None).await;
    let member = queue_with(&cluster, "--lock-time 1h --backoff=");
    member.produce(0..1).await;
    member.receive(1).await;
    for _ in 0..10 {
        member.produce(0..500).await;
        finish(&member, 500, Accept).await;
    }
    member.acknowledge(Release, &[0]).await;
    assert_eq!(member.receive(1).await, [(0, 2)]);

    configure(&cluster, "--backoff 1h --max-in-flight 100");
    member.produce(0..100).await;
    finish(&member, 99, Release).await;
    assert_eq!(member.poll(1).await, []);
    says(
        &cluster,
        &format!("group describe {NAME}"),
        0,
        "1 held by workers, 99 waiting for a retry",
    );
    member.acknowledge(Accept, &[0]).await;
    assert_eq!(member.receive(1).await, [(5100, 1)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delay_a_release_and_an_expired_lock_each_take_their_time() {
    let cluster = start_one_node(None).await;
    let member = queue_with(&cluster, "--delay 2s --backoff 1s,2s,1h --max-deliveries 3");
    let receive_after = async |since: Instant, seconds, deliveries| {
        assert_eq!(member.receive(1).await, [(0, deliveries)]);
        assert!(
            since.elapsed() >= Duration::from_secs(seconds),
            "delivery {deliveries}"
        );
    };
    let produced = Instant::now();
    member.produce(0..1).await;
    receive_after(produced, 2, 1).await;
    // A delay does not apply to retries.
    configure(&cluster, "--lock-time 1s --delay 1d");
    member.produce(1..2).await;
    let released = Instant::now();
    member.acknowledge(Release, &[0]).await;
    receive_after(released, 1, 2).await;
    receive_after(released, 1 + 1 + 2, 3).await;
    member
        .wait_for("the last failure has no pause", |state| {
            (state.exhausted, state.delayed) == (1, Some(1))
        })
        .await;
    configure(&cluster, "--delay 0");
    assert_eq!(member.receive(1).await, [(1, 1)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_offsets_are_not_due_before_the_message_after_them() {
    let cluster = start_one_node(None).await;
    let member = queue_with(&cluster, "--delay 1h");
    ok(
        &cluster,
        &format!("topic alter {NAME} --set cleanup_policy=compact --yes"),
    );
    let producer = cluster
        .client()
        .producer(NAME, Default::default())
        .await
        .unwrap();
    for _ in 0..4 {
        let message = imprint_client::NewMessage {
            key: Some(b"k"),
            payload: b"v",
            ..Default::default()
        };
        producer.send(message).await.unwrap().wait().await.unwrap();
    }
    assert_eq!(member.poll(1).await, []);
    ok(&cluster, &format!("topic compact {NAME} --wait"));
    member
        .wait_for("nothing is due", |state| {
            state.delayed > Some(0) && state.delayed == state.backlog
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_refuses_bad_durations_with_their_limits() {
    let cluster = start_one_node(None).await;
    let queues = cluster.client().queues();
    for (pauses_ms, delay_ms, text) in [
        (vec![43_200_001], 0, "43200001"),
        (vec![1; 25], 0, "up to 24 pauses"),
        (vec![], u64::MAX, "365 days"),
    ] {
        let settings = v1::QueueSettings {
            backoff: Some(v1::QueueBackoff { pauses_ms }),
            delay_ms: Some(delay_ms),
            ..Default::default()
        };
        let error = queues.configure(NAME, settings).await.unwrap_err();
        assert!(error.to_string().contains(text), "{error}");
    }
    for (action, text) in [(Release, "12 hours"), (Accept, "needs the action release")] {
        let request = v1::AcknowledgeRequest {
            action: action.into(),
            retry_after_ms: Some(u32::MAX),
            ..Default::default()
        };
        let error = queues.acknowledge(request).await.unwrap_err();
        assert!(error.to_string().contains(text), "{error}");
    }
}

async fn assert_nothing_is_due(cluster: &Cluster) {
    delays::check(cluster).await;
    let member = Member::new(cluster, NAME, "next");
    assert_eq!(member.poll(10).await, []);
    member
        .wait_for("one message waits and one is delayed", |state| {
            (state.waiting, state.delayed) == (1, Some(1)) && state.next_due_ms() > 11 * 3_600_000
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_survives_a_failover_a_restart_a_promotion_and_a_restore() {
    let (_pair, vault) = (Cluster::lock_pair(), tempfile::TempDir::new().unwrap());
    let mut main = Cluster::start().await;
    delays::write(&main).await;
    for (metric, value) in [
        ("waiting_messages", 1),
        ("delayed_messages", 1),
        ("due_messages", 0),
    ] {
        delays::wait_metric(&main, metric, value).await;
    }
    ok(&main, &format!("backup {}", vault.path().display()));
    let id = coordinator(&main).await;
    main.kill(id);
    assert_nothing_is_due(&main).await;
    main.kill_all();
    main.start_all().await;
    assert_nothing_is_due(&main).await;
    Member::new(&main, NAME, "next").leave().await;

    let (standby, servers) = (start_one_node(None).await, main.servers().join(","));
    ok(
        &standby,
        &format!(
            "mirror create main --imprint {servers} --topics * --follow queues --all-resources"
        ),
    );
    wait_says(&standby, &format!("group describe {NAME}"), "next due").await;
    ok(&standby, "mirror promote --link main");
    drop(main);
    let restored = start_one_node(None).await;
    ok(&restored, &format!("restore {}", vault.path().display()));
    for cluster in [&standby, &restored] {
        assert_nothing_is_due(cluster).await;
        configure(cluster, "--delay 1s");
        assert_eq!(
            Member::new(cluster, NAME, "next").receive(1).await,
            [(3, 1)]
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_is_warned_of_and_counted_without_a_worker() {
    let cluster = Cluster::start_with(&[("IMPRINT_STORAGE_RETENTION_CHECK", "1h")]).await;
    let (member, began) = (queue_with(&cluster, "--delay 2h"), Instant::now());
    member.produce(0..100).await;
    ok(
        &cluster,
        &format!("group reset {NAME} {NAME} --to start -y"),
    );
    let set = |setting: &str| {
        ok(
            &cluster,
            &format!("topic alter {NAME} --set {setting} --yes"),
        )
    };
    let describe = &format!("group describe {NAME}");
    set("retention_bytes=1000B");
    says(
        &cluster,
        describe,
        0,
        "close to the topic's retention_bytes",
    );
    set("retention_ms=1h --ignore outlasts-retention");
    wait_says(&cluster, "cluster health", "shorter than the queue's delay").await;
    configure(&cluster, "--delay 0");
    // Only a change of the setting runs a check, so the messages stay beyond this time.
    set(&format!("retention_ms={}s", began.elapsed().as_secs() + 8));
    wait_says(&cluster, describe, "close to the topic's retention_ms").await;
    set("retention_ms=1ms");
    delays::wait_metric(&cluster, "trimmed_total", 100).await;
    wait_says(&cluster, "cluster health", "removed 100 unfinished").await;
    ok(&cluster, &format!("group accept-loss {NAME}"));
    eventually!("health is quiet", ok(&cluster, "cluster health"), |said| {
        !said.contains(NAME)
    })
    .await;
}
