//! Moves to nodes with small disks.

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::load::batch_of;
use imprint_corpus::eventually;
use imprint_raft::disk::{Disk, RealDisk};

use super::{Filler, TOPIC, disk_state, refusal, run, start_with_small};

/// Creates a topic whose only replica is on node 1.
async fn fill_on_first(cluster: &Cluster, topic: &str, mebibytes: u64) {
    run(cluster, &format!("topic create {topic} -r 1"));
    run(cluster, &format!("topic move {topic} --to 1 --wait"));
    let (client, batch) = (cluster.client(), batch_of(&vec![b'x'; 256 << 10]));
    for _ in 0..4 * mebibytes {
        let sent = client.send(topic, 0, &batch, Default::default()).await;
        sent.expect("node 1 has space");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_plan_avoids_a_disk_that_it_would_fill_or_is_refused() {
    let (cluster, _mounts, _) = start_with_small(&[2]).await;
    cluster.wait_version(3).await;
    run(&cluster, &format!("topic delete {TOPIC} --yes"));
    fill_on_first(&cluster, "large", 56).await;
    let plan = run(&cluster, "member remove 1 --dry-run -o json");
    let plan: String = plan.split_whitespace().collect();
    assert!(plan.contains(r#""to_nodes":[3]"#), "{plan}");
    run(&cluster, "topic set-replication large 2 --wait");
    for line in [
        "member remove 1 --yes",
        "member remove 1 --dry-run",
        "topic move large --to 2,3",
        "topic set-replication large 3",
    ] {
        let refused = refusal(&cluster, line);
        assert!(refused.contains("node 2 lacks disk space"), "{refused}");
    }
    assert!(run(&cluster, "cluster moves").starts_with("no moves"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_learner_pauses_at_the_soft_floor_and_writes_continue() {
    let (cluster, _mounts, _) = start_with_small(&[2]).await;
    cluster.wait_version(3).await;
    fill_on_first(&cluster, "moved", 24).await;
    fill_on_first(&cluster, "next", 30).await;
    run(&cluster, "cluster moves throttle 64KiB");
    run(&cluster, "topic move moved --to 2");
    let second = refusal(&cluster, "topic move next --to 2");
    assert!(second.contains("lacks disk space"), "{second}");

    // The floors are at 16 MiB and 8 MiB.
    let dir = &cluster.node(2).data_dir;
    let filler = Filler::start(dir, 20 << 20);
    filler.wait_full().await;
    run(&cluster, "cluster moves throttle 8MiB");
    eventually!(
        "the move is blocked",
        run(&cluster, "cluster moves"),
        |said| said.contains("node 2 is low on disk space")
    )
    .await;
    let (client, batch) = (cluster.client(), batch_of(b"still accepted"));
    // Long enough for the throttle to let the rest through.
    for _ in 0..15 {
        for topic in ["moved", TOPIC] {
            let sent = client.send(topic, 0, &batch, Default::default()).await;
            sent.expect("a quorum has space");
        }
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    assert_eq!(disk_state(&cluster, 2).await, "low");
    assert!(RealDisk.space(dir).unwrap().free_bytes > 8 << 20);
    drop(filler);
    run(&cluster, "cluster moves --wait");
}
