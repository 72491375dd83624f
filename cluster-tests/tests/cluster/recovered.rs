//! Transactions and consumer groups after logs have gone back to different times.

use std::time::Duration;

use imprint_client::{BatchBuilder, BatchLimits, Client, Message, SendOptions, v1};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::load::batch_of;
use imprint_cluster_tests::tamper::copy_dir;
use imprint_corpus::eventually;
use imprint_proto::batch::ProducerStamp;

/// Longer than any wait, so that no timeout ends a transaction.
const TIMEOUT: Duration = Duration::from_secs(900);

pub(super) fn run(cluster: &Cluster, line: &str) -> String {
    let args: Vec<&str> = line.split(' ').chain(["--timeout", "60"]).collect();
    String::from_utf8(cluster.imprint_ok(&args)).unwrap()
}

fn health(cluster: &Cluster) -> String {
    String::from_utf8(cluster.imprint(&["cluster", "health"]).stdout).unwrap()
}

/// A new transactional id whose coordinator is one of these partitions of `@transactions`.
async fn init(client: &Client, name: &str, on: std::ops::Range<u64>) -> v1::TransactionalIdentity {
    for attempt in 0..200 {
        let (calls, id) = (client.transactions(), format!("{name}-{attempt}"));
        let producer = calls.init(&id, TIMEOUT).await.unwrap();
        if on.contains(&(producer.producer_id % 8)) {
            return producer;
        }
    }
    panic!("no id hashes to {on:?}");
}

/// The transaction's only message in a topic.
async fn write(client: &Client, producer: &v1::TransactionalIdentity, topic: &str, text: &str) {
    client.transactions().add(producer, topic, 0).await.unwrap();
    let mut batch = BatchBuilder::for_transaction(BatchLimits::default());
    let message = Message {
        payload: text.as_bytes(),
        ..Message::default()
    };
    batch.push(message).unwrap();
    let stamp = ProducerStamp {
        producer_id: producer.producer_id,
        epoch: producer.epoch.try_into().unwrap(),
        first_sequence: 0,
    };
    let batch = batch.build_stamped(stamp).unwrap();
    let sent = client.send(topic, 0, &batch, SendOptions::default());
    sent.await.unwrap();
}

/// Adds offset 1 of `input` to the transaction.
async fn consume(client: &Client, producer: &v1::TransactionalIdentity, group: &str) {
    let offset = v1::OffsetCommit {
        topic: "input".into(),
        next_offset: 1,
        ..Default::default()
    };
    let offsets = v1::CommitOffsetsRequest {
        group: group.into(),
        offsets: vec![offset],
        ..Default::default()
    };
    let calls = client.transactions();
    calls.commit_offsets(producer, offsets).await.unwrap();
}

async fn committed(client: &Client, group: &str) -> Option<u64> {
    let offsets = client.groups().committed(group, &[]).await.ok()?;
    Some(offsets.first()?.next_offset)
}

/// Waits until node 1 has what the leaders of a topic have committed.
pub(super) async fn wait_replicated(client: &Client, topic: &str) {
    eventually!(
        format!("node 1 has all of {topic}"),
        client.admin().describe_partitions(topic).await,
        |described| {
            described.as_ref().is_ok_and(|partitions| {
                partitions.iter().all(|partition| {
                    let mut own = partition.replicas.iter().filter(|one| one.node_id == 1);
                    own.all(|one| {
                        partition.leader_node > 0 && one.synced_offset >= partition.end_offset
                    })
                })
            })
        }
    )
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_ends_each_open_transaction_as_it_was_decided_or_aborts_it() {
    let mut cluster = Cluster::prepare_growing(5, 0).await;
    cluster.set(&[("IMPRINT_BALANCE_LEADERS", "false")]);
    cluster.start_all().await;
    cluster.wait_version(3).await;
    let client = cluster.client();
    run(
        &cluster,
        "topic create input marked unmarked lost -r 3 --set transactions=true",
    );
    for topic in ["input", "lost"] {
        let batch = batch_of(b"message");
        let sent = client.send(topic, 0, &batch, SendOptions::default());
        sent.await.unwrap();
    }
    run(&cluster, "consume lost --group ahead -e");
    let (kept, lost) = (0..4, 4..8);
    init(&client, "first", 0..8).await;
    for line in [
        "topic move @groups --to 1,2,3",
        "topic move @transactions -p 0-3 --to 1,2,3",
        "topic move @transactions -p 4-7 --to 2,3,4",
        "topic move input --to 1,2,3",
        "topic move marked --to 1,2,3",
        "topic move unmarked --to 4,5,1",
        "topic move lost --to 2,3,4",
        "cluster moves --wait",
        "leader transfer unmarked --to 4",
    ] {
        run(&cluster, line);
    }

    let mut ends = Vec::new();
    for (name, coordinator, is_marked, has_offsets, commit) in [
        ("by-marker", &lost, true, false, Some(true)),
        ("by-decision", &kept, false, false, Some(true)),
        ("by-offsets", &lost, false, true, Some(true)),
        ("aborted", &lost, true, false, Some(false)),
        ("open-unknown", &lost, true, true, None),
        ("open-known", &kept, true, true, None),
    ] {
        let producer = init(&client, name, coordinator.clone()).await;
        write(&client, &producer, "unmarked", name).await;
        if is_marked {
            write(&client, &producer, "marked", name).await;
        }
        if has_offsets {
            consume(&client, &producer, name).await;
        }
        ends.push((producer, commit));
    }
    wait_replicated(&client, "unmarked").await;
    cluster.kill(4);
    cluster.kill(5);
    for (producer, commit) in &ends {
        let Some(commit) = *commit else { continue };
        let end = v1::EndTransactionRequest {
            producer: Some(producer.clone()),
            commit,
            wait_for_markers: false,
        };
        let calls = client.transactions();
        eventually!("it is decided", calls.end(end.clone()).await).await;
    }
    eventually!("the other participants have their markers", {
        let marked = client.admin().describe_partitions("marked").await;
        marked.is_ok_and(|partitions| partitions[0].commit_offset == 6)
            && committed(&client, "by-offsets").await == Some(1)
    })
    .await;
    for topic in ["input", "marked", "@groups", "@transactions"] {
        wait_replicated(&client, topic).await;
    }
    cluster.kill_all();
    (2..=5).for_each(|id| cluster.make_spare(id));

    let recover = format!("cluster recover {}", cluster.node(1).data_dir.display());
    let plan = run(&cluster, &format!("{recover} --dry-run"));
    let count = |text: &str| plan.matches(text).count();
    assert_eq!(count("committed: as it was decided"), 3, "{plan}");
    assert_eq!(count("aborted: as it was decided"), 1, "{plan}");
    assert_eq!(count("aborted: no decision survives"), 6, "{plan}");
    assert_eq!(count("\"open-known-"), 3, "{plan}");
    run(&cluster, &format!("{recover} --yes"));
    let again = run(&cluster, &format!("{recover} --yes -o json"));
    let again: serde_json::Value = serde_json::from_str(&again).unwrap();
    assert_eq!(again["transactions"], serde_json::json!([]));
    cluster.start_all().await;

    let client = cluster.client();
    for (producer, _) in &ends {
        let (calls, id) = (client.transactions(), &producer.transactional_id);
        let next = calls.init(id, TIMEOUT).await.unwrap();
        assert_ne!(next.producer_id, producer.producer_id, "{id}");
        write(&client, &next, "marked", "new").await;
        let end = v1::EndTransactionRequest {
            producer: Some(next),
            commit: true,
            wait_for_markers: true,
        };
        calls.end(end).await.unwrap();
    }
    assert_eq!(
        run(&cluster, "consume unmarked -e"),
        "by-marker\nby-decision\nby-offsets\n"
    );
    assert_eq!(
        run(&cluster, "consume marked -e"),
        format!("by-marker\n{}", "new\n".repeat(6))
    );
    for (group, rest) in [
        ("by-offsets", ""),
        ("open-unknown", "message\n"),
        ("open-known", "message\n"),
    ] {
        let read = run(&cluster, &format!("consume input --group {group} -e"));
        assert_eq!(read, rest, "{group}");
    }

    assert_eq!(committed(&client, "ahead").await, Some(0));
    eventually!("all is well", health(&cluster), |health| {
        health.starts_with("healthy")
    })
    .await;
}

/// Leaves a transaction open on node 3 in `waiting`, and one in `held` that the restored coordinators never heard of.
pub async fn with_orphan(mut cluster: Cluster) -> Cluster {
    let client = cluster.client();
    run(
        &cluster,
        "topic create held waiting -r 1 --set transactions=true",
    );
    run(&cluster, "topic move held --to 3 --wait");
    run(&cluster, "topic move waiting --to 3 --wait");
    let known = init(&client, "known", 0..8).await;
    write(&client, &known, "waiting", "open").await;
    let forgotten = init(&client, "forgotten", 0..8).await;
    let copy = |cluster: &Cluster, id| cluster.node(id).data_dir.with_extension("copy");
    cluster.kill_all();
    for id in [1, 2] {
        copy_dir(&cluster.node(id).data_dir, &copy(&cluster, id));
    }
    cluster.start_all().await;
    write(&client, &forgotten, "held", "open").await;
    cluster.kill_all();
    for id in [1, 2] {
        let data = &cluster.node(id).data_dir;
        std::fs::remove_dir_all(data).unwrap();
        std::fs::rename(copy(&cluster, id), data).unwrap();
    }
    for node in &cluster.nodes {
        std::fs::write(node.data_dir.join("restored"), "").unwrap();
    }
    cluster.start_node(1);
    cluster.start_node(2);
    eventually!("the older copies lead", client.transactions().list().await).await;
    cluster.start_node(3);
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_reports_a_transaction_that_no_coordinator_has_open() {
    let cluster = with_orphan(Cluster::start().await).await;
    let report = eventually!("health names the partition", {
        let output = cluster.imprint_at(1, &["cluster", "health"]).stdout;
        eventually::check(String::from_utf8(output).unwrap(), |report| {
            report.contains("held/0: the last stable offset is stuck at 0")
        })
    })
    .await;
    assert!(!report.contains("waiting/0: the last stable"), "{report}");
}
