//! Routine operations through the command line: added partitions, leadership, placement, maintenance, and their metrics.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use imprint_client::{ClientOptions, GroupOptions, NewMessage, ProducerOptions};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::{Load, Pace};
use imprint_corpus::eventually;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

const OFTEN: (&str, &str) = ("IMPRINT_BALANCE_INTERVAL", "200ms");

async fn start(settings: &[(&str, &str)]) -> Cluster {
    let cluster = Cluster::start_with(settings).await;
    cluster.wait_version(3).await;
    cluster
}

fn run(cluster: &Cluster, command: &str) -> Value {
    let command = format!("{command} -o json --timeout 60s");
    let output = cluster.imprint_ok(&command.split(' ').collect::<Vec<_>>());
    serde_json::from_slice(&output).expect("JSON")
}

#[track_caller]
fn refused(cluster: &Cluster, command: &str, status: i32, says: &str) {
    let output = cluster.imprint(&command.split(' ').collect::<Vec<_>>());
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert!(
        output.status.code() == Some(status) && text.contains(says),
        "{command}: {}: {text}",
        output.status
    );
}

/// How many partitions of the topic nodes 1, 2 and 3 lead.
async fn leaders(cluster: &Cluster, topic: &str) -> [usize; 3] {
    let partitions = cluster.client().admin().describe_partitions(topic).await;
    let partitions = partitions.expect("the topic exists");
    [1, 2, 3].map(|node| {
        partitions
            .iter()
            .filter(|one| one.leader_node == node)
            .count()
    })
}

async fn wait_leaders(cluster: &Cluster, topic: &str, expected: [usize; 3]) {
    eventually!(format!("the leaders are {expected:?}"), {
        sleep(Duration::from_millis(100)).await;
        eventually::check(leaders(cluster, topic).await, |leaders| {
            *leaders == expected
        })
    })
    .await;
}

async fn replica_sets(cluster: &Cluster, topic: &str) -> Vec<BTreeSet<u64>> {
    let admin = cluster.client().admin();
    // Unlike `get_topic`, this waits for the controller's latest state.
    let topics = admin.list_topics().await.expect("a controller");
    let topic = topics.iter().find(|one| one.name == topic).expect("listed");
    let partitions = topic.partitions.iter();
    partitions
        .map(|one| one.replicas.iter().map(|replica| replica.node_id).collect())
        .collect()
}

/// The sum over the nodes of the series that start with `prefix`.
pub(super) fn metric(cluster: &Cluster, nodes: &[u64], prefix: &str) -> f64 {
    let pages: String = nodes.iter().map(|node| cluster.metrics(*node)).collect();
    let series = pages.lines().filter(|line| line.starts_with(prefix));
    series
        .filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok())
        .sum()
}

/// Restarts each node under load, and checks that no write failed and that the leaders even out.
async fn rolling_restart(
    settings: &[(&str, &str)],
    drained: &[u64],
    options: ClientOptions,
) -> Duration {
    // On a busy machine, a slow node must not pass for a second one that is down.
    let patient = [
        ("IMPRINT_RAFT_ELECTION_TIMEOUT_MIN", "2s"),
        ("IMPRINT_RAFT_ELECTION_TIMEOUT_MAX", "4s"),
    ];
    let mut cluster = start(&[settings, &patient[..]].concat()).await;
    run(&cluster, "topic create t -p 12");
    let pause = Duration::from_millis(25);
    // These do not retry a write whose outcome is unknown.
    let single = cluster.create_topic("single", &[]).await;
    let load = Load::start_with(
        &cluster,
        "single",
        2,
        Pace {
            payload_bytes: 0,
            pause,
        },
        &options,
    );
    let client = cluster.client();
    let producer = client
        .producer("t", ProducerOptions::default())
        .await
        .expect("a producer");
    let (stop, mut stopped) = oneshot::channel();
    let sending = tokio::spawn(async move {
        let mut sent = 0;
        while stopped.try_recv().is_err() {
            let message = NewMessage {
                partition: Some(sent % 12),
                ..NewMessage::default()
            };
            drop(producer.send(message).await.expect("accepted"));
            sent += 1;
            sleep(pause).await;
        }
        producer.close().await.expect("no write fails");
        u64::from(sent)
    });
    for node in 1..=3 {
        run(&cluster, &format!("member can-stop {node} --wait"));
        if drained.contains(&node) {
            run(&cluster, &format!("member drain {node} --wait"));
        }
        assert_eq!(cluster.stop(node), Some(0));
        load.wait_for(10).await;
        cluster.start_node(node);
        run(&cluster, &format!("member undrain {node}"));
        run(&cluster, "cluster wait-ready");
    }
    let restarted = Instant::now();
    wait_leaders(&cluster, "t", [4, 4, 4]).await;
    let took = restarted.elapsed();
    stop.send(()).expect("it is sending");
    let (sent, ledger) = (sending.await.expect("no panic"), load.finish().await);
    let attempts: usize = ledger.by_producer().values().map(Vec::len).sum();
    assert_eq!(ledger.count_refused(), 0);
    assert_eq!(ledger.count(), attempts as u64, "an outcome is unknown");
    hold_audit(&cluster, &single, &ledger).await;
    let stored = cluster.imprint_ok(&["consume", "t", "--exit-at-end"]);
    assert_eq!(stored.len() as u64, sent, "one newline for each message");
    took
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_under_load_fails_no_write() {
    // On a saturated machine, a commit can take longer than the default attempt timeout, with or without a restart.
    let patient = ClientOptions {
        deadline: PATIENCE,
        attempt_timeout: PATIENCE / 2,
        ..ClientOptions::default()
    };
    rolling_restart(&[OFTEN], &[1, 3], patient).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_leaders_are_even_within_30_seconds_of_a_rolling_restart() {
    let took = rolling_restart(&[], &[], ClientOptions::default()).await;
    assert!(took < Duration::from_secs(30), "{took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_topics_moves_no_leader_of_another_topic() {
    let cluster = start(&[OFTEN]).await;
    run(&cluster, "leader balance off");
    run(&cluster, "topic create a b c d -p 4");
    run(&cluster, "topic create uneven -p 3");
    // The topics that stay both have their fourth leader on node 1.
    for topic in ["a", "d"] {
        for (partition, node) in [1, 2, 3, 1].iter().enumerate() {
            run(
                &cluster,
                &format!("leader transfer {topic} -p {partition} --to {node}"),
            );
        }
    }
    run(&cluster, "topic delete b c --yes");
    // These repairs show that the balancer has run.
    for node in [2, 3] {
        run(&cluster, "leader balance off");
        run(&cluster, &format!("leader transfer uneven --to {node}"));
        run(&cluster, "leader balance on");
        wait_leaders(&cluster, "uneven", [1, 1, 1]).await;
    }
    assert_eq!(leaders(&cluster, "a").await, [2, 1, 1]);
    assert_eq!(leaders(&cluster, "d").await, [2, 1, 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_follow_transfers_the_balance_switch_and_drains() {
    let mut cluster = start(&[OFTEN]).await;
    run(&cluster, "leader balance off");
    run(&cluster, "topic create t -p 6");
    run(&cluster, "cluster wait-ready");
    run(&cluster, "leader transfer t --to 2");
    let planned = run(&cluster, "leader transfer t -p 0 --dry-run");
    assert_eq!(planned[0]["to_node"], 1);
    assert_eq!(run(&cluster, "member drain 2 --dry-run")["drained"], false);
    refused(
        &cluster,
        "leader transfer t -p 0 --to 9",
        1,
        "NOT_A_REPLICA",
    );
    refused(&cluster, "leader transfer t -p 6", 3, "PARTITION_NOT_FOUND");
    refused(&cluster, "member drain 9", 3, "NODE_NOT_FOUND");
    // This takes several intervals of the balancer.
    refused(
        &cluster,
        "member can-stop 1,2",
        4,
        "t/0 would lose its quorum",
    );
    assert_eq!(leaders(&cluster, "t").await, [0, 6, 0]);
    run(&cluster, "leader balance on");
    wait_leaders(&cluster, "t", [2, 2, 2]).await;

    assert_eq!(run(&cluster, "member drain 2 --wait")["leaders"], 0);
    refused(&cluster, "member drain 3", 1, "QUORUM_AT_RISK");
    eventually!(
        "the transfers count as elections",
        metric(&cluster, &[1], "imprint_elections_total"),
        |value| *value >= 4.0
    )
    .await;
    cluster.kill_all();
    cluster.start_all().await;
    wait_leaders(&cluster, "t", [3, 0, 3]).await;
    // Node 2 may still win an election of the restart, and lead until it has transferred the partition.
    eventually!("a transfer to the drained node is refused", {
        let output = cluster.imprint(&["leader", "transfer", "t", "-p", "0", "--to", "2"]);
        eventually::check([output.stdout, output.stderr].concat(), |text| {
            output.status.code() == Some(1)
                && String::from_utf8_lossy(text).contains("it is drained")
        })
    })
    .await;
    let drained = || metric(&cluster, &[1, 2, 3], "imprint_drained");
    eventually!("one node shows that it is drained", drained(), |sum| {
        *sum == 1.0
    })
    .await;
    run(&cluster, "member undrain 2");
    wait_leaders(&cluster, "t", [2, 2, 2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn placement_status_and_rebalance_follow_racks_and_live_nodes() {
    let mut cluster = Cluster::prepare().await;
    for (node, rack) in [(1, "a"), (2, "a"), (3, "b")] {
        cluster.set(&[("IMPRINT_RACK", rack)]);
        cluster.start_node(node);
    }
    cluster.wait_ready().await;
    run(&cluster, "topic create racks -p 4 -r 2");
    let spans_racks = |sets: Vec<BTreeSet<u64>>| {
        sets.iter()
            .all(|nodes| nodes.len() == 2 && nodes.contains(&3))
    };
    assert!(spans_racks(replica_sets(&cluster, "racks").await));
    run(&cluster, "topic create all");

    cluster.kill(3);
    eventually!(
        "both nodes count the leaderless partitions",
        [1, 2].map(|node| metric(&cluster, &[node], "imprint_partitions_leaderless")),
        |counts| *counts == [4.0, 4.0]
    )
    .await;
    run(&cluster, "topic create d -p 3 -r 2");
    assert_eq!(
        replica_sets(&cluster, "d").await,
        vec![BTreeSet::from([1, 2]); 3]
    );
    refused(&cluster, "member can-stop 1", 4, "node 3 is down");
    run(&cluster, "member can-stop 3");
    cluster.imprint_ok(&["produce", "all", "--file", "Cargo.toml"]);
    let status = &run(&cluster, "cluster status")["replication"];
    assert_eq!(status["leaderless_partitions"], 4, "{status}");
    assert_eq!(status["under_replicated_partitions"], 1, "{status}");
    assert_eq!(status["nodes"][2]["rack"], "b");
    assert_eq!(
        metric(&cluster, &[1, 2], "imprint_partitions_under_replicated"),
        1.0
    );
    let lag = r#"imprint_follower_lag_entries{topic="all",partition="0",follower="3"}"#;
    assert!(metric(&cluster, &[1, 2], lag) >= 1.0);

    cluster.start_node(3);
    run(&cluster, "cluster wait-ready");
    let planned = || {
        run(&cluster, "cluster rebalance --plan")["moves"]
            .as_array()
            .map(Vec::len)
    };
    assert_eq!(planned(), Some(3));
    assert!(!spans_racks(replica_sets(&cluster, "d").await));
    run(&cluster, "cluster rebalance --wait");
    assert!(spans_racks(replica_sets(&cluster, "d").await));
    assert_eq!(planned(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_producer_and_group_use_added_partitions() {
    let cluster = start(&[]).await;
    run(&cluster, "topic create t");
    let client = cluster.client();
    let producer = client
        .producer("t", ProducerOptions::default())
        .await
        .expect("a producer");
    let mut group = client
        .group_consumer("g", &["t"], GroupOptions::default())
        .await
        .expect("a member");
    let mut round_trip = async |key: u32| {
        let key = key.to_be_bytes();
        let message = NewMessage {
            key: Some(&key),
            ..NewMessage::default()
        };
        drop(producer.send(message).await.expect("accepted"));
        let received = timeout(PATIENCE, group.next())
            .await
            .expect("in time")
            .expect("a message");
        assert_eq!(received.key(), Some(&key[..]));
        received.partition.partition
    };
    assert_eq!(round_trip(0).await, 0);
    run(&cluster, "topic add-partitions t --total 9 --dry-run");
    assert_eq!(
        run(&cluster, "topic add-partitions t --total 3")["added"][1]["partition"],
        2
    );
    refused(
        &cluster,
        "topic add-partitions t --total 2",
        2,
        "cannot be removed",
    );
    refused(
        &cluster,
        "topic add-partitions @groups --total 9",
        1,
        "INTERNAL_TOPIC",
    );
    eventually!(
        "the producer notices",
        producer.partitions(),
        |partitions| *partitions == 3
    )
    .await;
    let mut used = BTreeSet::new();
    for key in 1..20 {
        used.insert(round_trip(key).await);
    }
    assert_eq!(used, BTreeSet::from([0, 1, 2]));

    let sum = |prefix| metric(&cluster, &[1, 2, 3], prefix);
    let bytes_in = sum(r#"imprint_topic_in_bytes_total{topic="t"}"#);
    assert!(bytes_in > 0.0 && sum(r#"imprint_topic_out_bytes_total{topic="t"}"#) >= bytes_in);
    assert_eq!(sum(r#"imprint_errors_total{reason="INTERNAL_TOPIC"}"#), 1.0);
    assert!(sum("process_cpu_seconds_total") > 0.0 && sum("process_open_fds") > 0.0);
    assert_eq!(sum(r#"imprint_group_members{group="g"}"#), 1.0);
    assert!(sum(r#"imprint_group_rebalances_total{group="g"}"#) >= 2.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_balance_checks_let_idle_partitions_sleep() {
    let cluster = start(&[OFTEN]).await;
    run(&cluster, "topic create t -p 6");
    let sum = |prefix: &str| metric(&cluster, &[1, 2, 3], prefix);
    let appends = r#"imprint_rpc_served_total{method="append_entries"}"#;
    let reports = r#"imprint_forwarded_calls_total{operation="report"}"#;
    eventually!("checks run while no heartbeat is sent", {
        let before = (sum(appends), sum(reports));
        sleep(Duration::from_secs(2)).await;
        before.0 > 0.0 && sum(appends) == before.0 && sum(reports) > before.1 + 4.0
    })
    .await;
}
