//! A gap is an ordinary part of a log for links and for other replicas.

use std::fs;
use std::process::Command;

use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::disk;
use imprint_cluster_tests::fixture::transactions::store;
use imprint_corpus::eventually;

use super::{
    create, give_up, lone_node, numbers, produce, producer, stored, wait_healthy, wait_read,
};
use crate::mirror::{ok, wait_state};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_passes_a_gap_at_its_source_and_keeps_its_own_records() {
    let _pair = Cluster::lock_pair();
    let (mut source, standby) = (lone_node(binary()).await, lone_node(binary()).await);
    let group = create(&source, "t", "").await;
    produce(&source, "t --batch 10", &numbers(0..50));
    ok(
        &standby,
        &format!(
            "mirror create main --imprint {} --topics t",
            source.servers()[0]
        ),
    );
    wait_read(&standby, "t", &numbers(0..50)).await;
    assert_eq!(source.stop(1), Some(0));
    let batches = stored(&source, 1, group);
    [1, 4].iter().for_each(|at| batches[*at].damage());
    give_up(&source, 1, group);

    source.start_all().await;
    produce(&source, "t", &numbers(50..60));
    wait_read(&standby, "t", &numbers(0..60)).await;
    wait_state(&standby, &["t"], "mirroring").await;
    ok(&standby, "mirror verify t");
    ok(&standby, "mirror promote t");
    wait_read(&standby, "t", &numbers(0..60)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_ends_its_segments_where_a_gap_of_tiny_batches_did() {
    let mut cluster = Cluster::start().await;
    let group = create(&cluster, "t", "-r 3 --set segment_bytes=64KiB").await;
    produce(&cluster, "t --batch 1 --at-most-once", &numbers(0..700));
    ok(&cluster, "verify t");
    for node in 1..=3 {
        assert_eq!(cluster.stop(node), Some(0));
    }
    for node in 1..=3 {
        stored(&cluster, node, group)[20..60]
            .iter()
            .for_each(|batch| batch.damage());
    }
    give_up(&cluster, 1, group);
    cluster.start_all().await;
    wait_read(&cluster, "t", &numbers((0..20).chain(60..700))).await;
    wait_healthy(&cluster).await;

    cluster.kill(3);
    fs::remove_dir_all(&cluster.node(3).data_dir).unwrap();
    eventually!(
        "the volume is retired",
        cluster
            .imprint_at(1, &["member", "replace", "3", "--yes"])
            .status
            .success()
    )
    .await;
    cluster.start_node(3);
    wait_healthy(&cluster).await;
    ok(&cluster, "topic trim t --before 300 --yes");
    ok(&cluster, "verify t");
    (1..=3).for_each(|node| _ = cluster.stop(node));
    let last = |node| disk::active(&cluster.node(node).data_dir, group).name;
    assert_eq!(last(3), last(1));
}

/// In each topic, node 1 gives up a committed and an aborted transaction's records and markers. Node 3 is down, and has them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_returns_with_given_up_batches_agrees_with_the_others() {
    let mut cluster = Cluster::start().await;
    // Whether the segment is closed, and the nodes with damage.
    let topics = [
        ("active-lost", false, 2),
        ("closed-lost", true, 2),
        ("active-kept", false, 1),
        ("closed-kept", true, 1),
    ];
    let later = |is_closed| format!("{:1000}\n", 0).repeat(if is_closed { 200 } else { 2 });
    let mut groups = Vec::new();
    for (topic, is_closed, _) in topics {
        groups.push(create(&cluster, topic, "-r 3 --set segment_bytes=64KiB").await);
        produce(&cluster, topic, "first\n");
        let mut producer = producer(&cluster, topic).await;
        store(&mut producer, topic, "aborted").await;
        producer.abort().await.unwrap();
        store(&mut producer, topic, "committed").await;
        producer.commit().await.unwrap();
        wait_read(&cluster, topic, "first\ncommitted\n").await;
        produce(&cluster, &format!("{topic} --batch 10"), &later(is_closed));
        ok(&cluster, &format!("verify {topic}"));
    }
    (1..=3).for_each(|node| assert_eq!(cluster.stop(node), Some(0)));
    for ((.., damaged), &group) in topics.iter().zip(&groups) {
        for node in 1..=*damaged {
            let batches = stored(&cluster, node, group);
            batches[1..5].iter().for_each(|batch| batch.damage());
        }
        give_up(&cluster, 1, group);
    }
    (1..=2).for_each(|node| cluster.start_node(node));
    for (topic, is_closed, _) in &topics[..2] {
        // Node 2 finds the damage in a closed segment only when it reads it. Until then, node 3 would make a majority with it.
        let expected = format!("first\n{}", later(*is_closed));
        wait_read_at(&cluster, topic, &["1", "2"], &expected).await;
    }

    cluster.start_node(3);
    for (topic, is_closed, damaged) in topics {
        let kept = if damaged == 1 { "committed\n" } else { "" };
        let expected = format!("first\n{kept}{}", later(is_closed));
        wait_read_at(&cluster, topic, &["1", "2", "3"], &expected).await;
        eventually!(
            format!("{topic} is the same everywhere"),
            cluster.imprint(&["verify", topic]).status.success()
        )
        .await;
    }
    let files = fs::read_dir(cluster.node(3).data_dir.join("quarantine")).unwrap();
    let mut kept = Vec::from_iter(files.map(|file| file.unwrap().path()));
    kept.retain(|path| path.to_string_lossy().contains("given-up"));
    assert_eq!(kept.len(), 2, "{kept:?}");
    for path in kept {
        let inspect = ["log", "inspect", path.to_str().unwrap(), "--payload"];
        let shown = Command::new(binary()).args(inspect).output().unwrap();
        assert!(
            String::from_utf8_lossy(&shown.stdout).contains("committed"),
            "{shown:?}"
        );
    }
}

async fn wait_read_at(cluster: &Cluster, topic: &str, nodes: &[&str], expected: &str) {
    for node in nodes {
        let consume = ["consume", topic, "-e", "--timeout", "2", "--at", node];
        eventually!(
            format!("node {node} serves {topic} as the others"),
            cluster.imprint(&consume).stdout == expected.as_bytes()
        )
        .await;
    }
}
