//! Whatever cuts a log moves the consumer groups back to the cut, and a forced recovery names the damage that it inherits.

use std::fs;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::disk;
use imprint_cluster_tests::tamper::{copy_dir, flip_bit};
use imprint_corpus::eventually;

use super::TOPIC;
use super::derived::run;
use super::gaps::{create, lines, produce};

/// The topic is on node 3 alone, and a group has read its first 40 messages.
async fn start() -> Cluster {
    let cluster = Cluster::start().await;
    create(&cluster, TOPIC, "-r 1").await;
    run(&cluster, &format!("topic move {TOPIC} --to 3 --wait"));
    produce(&cluster, TOPIC, 0..40, 10);
    assert_eq!(read_on(&cluster, "early"), lines(0..40));
    cluster
}

fn read_on(cluster: &Cluster, group: &str) -> String {
    run(
        cluster,
        &format!("consume {TOPIC} --group {group} -e --timeout 60"),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_recovery_moves_groups_back_and_names_a_damaged_closed_segment() {
    let mut cluster = start().await;
    let closed = create(&cluster, "closed", "-r 3 --set segment_bytes=64KiB").await;
    produce(&cluster, "closed", 0..2000, 100);
    for topic in ["closed", "@groups"] {
        run(&cluster, &format!("verify {topic}"));
    }
    cluster.kill_and_replay(&[1, 2, 3]);
    (2..=3).for_each(|id| cluster.make_spare(id));
    let dir = cluster.node(1).data_dir.clone();
    flip_bit(&disk::segments(&dir, closed).unwrap()[0].path, 304);
    let recovered = run(
        &cluster,
        &format!("cluster recover {} --yes -o json", dir.display()),
    );
    let recovered: serde_json::Value = serde_json::from_str(&recovered).unwrap();
    let (moved, damage) = (&recovered["groups_moved_back"][0], &recovered["damage"][0]);
    assert_eq!(
        (&moved["group"], &moved["next_offset"]),
        (&"early".into(), &0.into())
    );
    assert_eq!(
        (&damage["partition"], &damage["to_offset"]),
        (&"closed/0".into(), &100.into())
    );
    // The offsets are in the log by now, so the start need not know of the recovery.
    fs::remove_file(dir.join("restored")).unwrap();
    cluster.start_all().await;
    produce(&cluster, TOPIC, 0..150, 10);
    assert_eq!(read_on(&cluster, "early"), lines(0..150));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_from_copies_of_different_times_moves_groups_back() {
    let mut cluster = start().await;
    let dir = cluster.node(3).data_dir.clone();
    cluster.stop(3);
    copy_dir(&dir, &dir.with_extension("copy"));
    cluster.start_node(3);
    produce(&cluster, TOPIC, 40..100, 10);
    assert_eq!(read_on(&cluster, "late"), lines(0..100));
    cluster.kill_all();
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(dir.with_extension("copy"), &dir).unwrap();
    for node in &cluster.nodes {
        fs::write(node.data_dir.join("restored"), "").unwrap();
    }
    // Without node 3, nothing tells where the partition ends. The others must remember that over a restart.
    (1..=2).for_each(|id| cluster.start_node(id));
    let describe = ["group", "describe", "late"];
    eventually!(
        "the group has a coordinator",
        cluster.imprint(&describe).status.success()
    )
    .await;
    let is_held = |id| cluster.node(id).data_dir.join("tiering-hold").exists();
    eventually!("the start has ended", !is_held(1) && !is_held(2)).await;
    (1..=2).for_each(|id| _ = cluster.stop(id));
    cluster.start_all().await;
    produce(&cluster, TOPIC, 40..150, 10);
    for group in ["early", "late"] {
        assert_eq!(read_on(&cluster, group), lines(40..150), "{group}");
    }
}
