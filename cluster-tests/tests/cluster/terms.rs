//! Elections happen when a leader is lost, and at no other time: the term tells. A node that comes back, was cut off, or has a slow
//! disk disturbs nobody.
//!
//! `CLUSTER_TESTS_ROUNDS` sets how often the leader is lost (default 5; 50 for acceptance), `CLUSTER_TESTS_CUT_SECONDS` how long a
//! follower is cut off (default 6; 60 for acceptance), `CLUSTER_TESTS_BEHIND_MIB` how far behind one comes back (default 48; 1024
//! for acceptance). A follower with a slow disk is in `imprint_raft::consensus`, on a simulated one.

use std::time::Duration;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::{Load, Pace};
use imprint_corpus::eventually;

const TOPIC: &str = "events";

pub fn setting(name: &str, default: u64) -> u64 {
    let text = std::env::var(name).ok();
    text.map_or(default, |text| text.parse().expect("a number"))
}

/// The term of the partition's leader, once there is one.
async fn term(cluster: &Cluster) -> u64 {
    let client = cluster.client();
    eventually!("somebody leads", {
        let partition = client
            .admin()
            .describe_partitions(TOPIC)
            .await
            .ok()?
            .remove(0);
        Some(partition.leader_epoch).filter(|epoch| partition.leader_node != 0 && *epoch > 0)
    })
    .await
}

/// Waits until a node has all that is committed now.
async fn caught_up(cluster: &Cluster, id: u64) {
    let client = cluster.client();
    let offsets = client.offsets(TOPIC, &[0], None).await;
    let end = offsets.expect("a leader")[0].commit_offset;
    eventually!(
        "it has caught up",
        client.offsets(TOPIC, &[0], Some(id)).await,
        |offsets| {
            offsets
                .as_ref()
                .is_ok_and(|offsets| offsets[0].commit_offset >= end)
        }
    )
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_term_grows_by_one_per_lost_leader_and_not_when_it_comes_back() {
    let mut cluster = Cluster::start().await;
    let topic = cluster.create_topic(TOPIC, &[]).await;
    let load = Load::start(&cluster, TOPIC, 2);
    load.wait_for(20).await;
    let (first, rounds) = (term(&cluster).await, setting("CLUSTER_TESTS_ROUNDS", 5));
    let mut before = first;
    for round in 0..rounds {
        let leader = cluster.leader_of(TOPIC).await;
        cluster.kill(leader);
        load.wait_for(20).await;
        let elected = term(&cluster).await;
        assert!(elected > before, "round {round}: {elected} after {before}");
        cluster.start_node(leader);
        cluster.wait_ready().await;
        cluster.wait_serves(TOPIC, leader).await;
        load.wait_for(20).await;
        assert_eq!(
            term(&cluster).await,
            elected,
            "round {round}: node {leader} came back"
        );
        before = elected;
    }
    // Two candidates may ask in the same instant, once in some hundred elections.
    assert!(
        before - first <= rounds + 1 + rounds / 25,
        "{first} to {before} in {rounds} rounds"
    );
    let ledger = load.finish().await;
    hold_audit(&cluster, &topic, &ledger).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_was_cut_off_for_long_disturbs_nobody() {
    let cluster = Cluster::start().await;
    let topic = cluster.create_topic(TOPIC, &[]).await;
    let load = Load::start(&cluster, TOPIC, 2);
    load.wait_for(20).await;
    let before = term(&cluster).await;
    let follower = cluster.follower_of(TOPIC).await;
    cluster.links.isolate(follower);
    // Many election timeouts: it has none of the others to wait for.
    tokio::time::sleep(Duration::from_secs(setting("CLUSTER_TESTS_CUT_SECONDS", 6))).await;
    load.wait_for(20).await;
    cluster.links.heal();
    cluster.wait_serves(TOPIC, follower).await;
    caught_up(&cluster, follower).await;
    assert_eq!(term(&cluster).await, before);
    let ledger = load.finish().await;
    hold_audit(&cluster, &topic, &ledger).await;
}

/// AppendEntries carries a mebibyte, but for a single batch that is larger: each of these is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_far_behind_catches_up_over_batches_larger_than_the_transfer_cap() {
    const BATCH_BYTES: u64 = 3 << 20;
    let mut cluster = Cluster::start().await;
    let topic = cluster.create_topic(TOPIC, &[]).await;
    let pace = Pace {
        payload_bytes: BATCH_BYTES as usize,
        ..Pace::default()
    };
    let load = Load::start_paced(&cluster, TOPIC, 1, pace);
    load.wait_for(1).await;
    let before = term(&cluster).await;
    let follower = cluster.follower_of(TOPIC).await;
    cluster.kill(follower);
    let behind = setting("CLUSTER_TESTS_BEHIND_MIB", 48) << 20;
    load.wait_for(behind / BATCH_BYTES).await;
    cluster.start_node(follower);
    cluster.wait_ready().await;
    // While more comes.
    caught_up(&cluster, follower).await;
    assert_eq!(term(&cluster).await, before);
    let ledger = load.finish().await;
    hold_audit(&cluster, &topic, &ledger).await;
}
