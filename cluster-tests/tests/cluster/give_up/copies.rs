//! A gap is an ordinary part of a log for links and for new replicas.

use std::fs;

use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::disk;
use imprint_corpus::eventually;

use super::{create, give_up, lone_node, numbers, produce, stored, wait_healthy, wait_read};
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
