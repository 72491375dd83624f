//! The alert rules stay silent for ordinary quiet work, and fire for a stuck consumer.

use imprint_client::{GroupOptions, NewMessage, TransactionOptions};

use super::*;
use crate::mirror::ok;

/// The rules with the waits and limits of the alerts on consumers and queues divided by `speed`.
fn rules(speed: u64) -> String {
    let mut rules = read("observe/alerts.yml");
    for (shipped, hurried) in [
        (
            ">= 3)) > 600\n        for: 10m",
            ">= 3)) > N\n        for: Ns",
        ),
        (
            "due_messages) == 0\n        for: 10m",
            "due_messages) == 0\n        for: Ns",
        ),
    ] {
        assert!(rules.contains(shipped), "the rules lack {shipped}");
        rules = rules.replace(shipped, &hurried.replace('N', &(600 / speed).to_string()));
    }
    rules
}

fn produce(cluster: &Cluster, target: &str, lines: &str) {
    let path = cluster.dir().join("input");
    fs::write(&path, lines).unwrap();
    ok(
        cluster,
        &format!("produce {target} --file {}", path.display()),
    );
}

/// Each group but `stuck` has read all that it can, and stands where Spring commits: right after its last message.
async fn prepare(cluster: &Cluster) {
    ok(
        cluster,
        "topic create committed aborted uncommitted empty later waiting -p 1",
    );
    ok(
        cluster,
        "topic create table -p 1 --set cleanup_policy=compact --set delete_retention_ms=1s",
    );
    produce(cluster, "committed --transactional-id one", "a\nb\nc\n");
    produce(cluster, "table -K = -Z", "kept=1\ngone=1\ngone=\n");
    for topic in ["aborted", "uncommitted", "waiting"] {
        produce(cluster, topic, "a\n");
    }
    let client = cluster.client();
    let producer = client.transactional_producer("two", TransactionOptions::default());
    let mut producer = producer.await.unwrap();
    // A tombstone stays while nothing follows it.
    for topic in ["aborted", "table"] {
        let sent = producer
            .topic(topic)
            .await
            .unwrap()
            .send(NewMessage::default());
        sent.await.unwrap().wait().await.unwrap();
    }
    producer.abort().await.unwrap();
    eventually!("the tombstone is removed", {
        ok(cluster, "topic compact table --wait");
        ok(cluster, "consume table -e") == "1\n"
    })
    .await;
    for line in [
        "group seek idle committed --to 3 --yes",
        "group seek idle aborted --to 1 --yes",
        "group seek idle table --to 1 --yes",
        "group seek idle empty --to start --yes",
        "group seek stuck waiting --to start --yes",
        "group configure delayed --delay 1d",
        "group reset delayed later --to start --yes",
        "group reset unused empty --to start --yes",
    ] {
        ok(cluster, line);
    }
    produce(cluster, "later", "a\n");
}

async fn only_the_stuck_consumer_fires(speed: u64) {
    let mut cluster = Cluster::start_tls(&[]).await;
    cluster.wait_version(7).await;
    cluster.issue(&["--client", "prometheus"]);
    prepare(&cluster).await;
    let options = GroupOptions {
        commit_every: None,
        max_handling: Duration::from_secs(3600),
        ..GroupOptions::default()
    };
    // A group without members would count as abandoned.
    let (client, mut members) = (cluster.client(), Vec::new());
    for (group, topic) in [("assigned", "uncommitted"), ("stuck", "waiting")] {
        let member = client
            .group_consumer(group, &[topic], options.clone())
            .await;
        let mut member = member.unwrap();
        let unacknowledged = member.next().await.unwrap();
        members.push((member, unacknowledged));
    }
    let prometheus = Prometheus::start(&cluster, rules(speed)).await;
    for node in 1..=3 {
        ok(&cluster, &format!("member can-stop {node} --wait"));
        assert_eq!(cluster.stop(node), Some(0));
        cluster.start_node(node);
        cluster.wait_ready().await;
    }

    // The quiet work is as old as the stuck consumer's message, and gets half a wait more.
    tokio::time::sleep(Duration::from_secs(1200 / speed)).await;
    let firing =
        "ALERTS{alertstate='firing', alertname='ImprintConsumerGroupLagging', group='stuck'}";
    prometheus.labels_of(firing).await;
    tokio::time::sleep(Duration::from_secs(300 / speed)).await;
    for series in [
        "count(max by (topic) (imprint_group_lag_seconds{group='idle'})) == 4",
        "imprint_group_lag_messages{group='assigned'} == 1",
        "imprint_queue_backlog_messages{group='delayed'} == 1",
    ] {
        prometheus.labels_of(series).await;
    }
    // The disk is the machine's.
    let others = "ALERTS{alertstate='firing', group!='stuck', alertname!~'ImprintDisk.*'}";
    let fired = prometheus.query(&format!("max_over_time({others}[1d])"));
    assert_eq!(fired, json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs prometheus"]
async fn quiet_work_fires_no_alert_in_hurried_rules() {
    only_the_stuck_consumer_fires(100).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs prometheus, and takes half an hour"]
async fn long_quiet_work_fires_no_alert_in_the_shipped_rules() {
    only_the_stuck_consumer_fires(1).await;
}
