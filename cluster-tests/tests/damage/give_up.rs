//! What is left of a history file that was given up reaches the quarantine, whenever its replica is killed.

use std::fs;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::tamper::flip_bit;
use imprint_corpus::eventually;

use super::TOPIC;
use super::derived::{files, produce_line, run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kill_right_after_a_give_up_loses_no_replicas_copy() {
    let mut cluster = Cluster::start().await;
    let settings = [
        ("segment_bytes", "100KiB"),
        ("compression", "uncompressed"),
        ("cleanup_policy", "compact"),
        ("compress_history", "false"),
        ("min_compaction_lag_ms", "86400000"),
    ];
    cluster.create_topic(TOPIC, &settings).await;
    run(&cluster, &produce_line(&cluster, TOPIC));
    let mut damaged = Vec::new();
    for node in 1..=3 {
        let history = || files(&cluster, node, "/history/", ".seg");
        eventually!(
            "the segments are adopted",
            history().len() == 3 && files(&cluster, node, "", ".digest").is_empty()
        )
        .await;
        flip_bit(&history()[0], 5_000);
        damaged = fs::read(&history()[0]).unwrap();
    }
    // This node can't quarantine anything before it is killed.
    let obstacle = cluster
        .node(cluster.follower_of(TOPIC).await)
        .data_dir
        .join("quarantine");
    fs::write(&obstacle, "").unwrap();
    let second = files(&cluster, 1, "/history/", ".seg").remove(1);
    let end: u64 = second.file_name().unwrap().to_str().unwrap()[..20]
        .parse()
        .unwrap();
    let give_up = format!("topic give-up {TOPIC} -p 0 --lose-offsets 0..{end} -yy");
    assert!(!cluster.imprint(&["verify", TOPIC]).status.success());
    eventually!(
        "the file is given up",
        cluster.imprint(&Vec::from_iter(give_up.split(' '))),
        |output| output.status.success()
    )
    .await;
    cluster.kill_all();

    fs::remove_file(obstacle).unwrap();
    cluster.start_all().await;
    for node in 1..=3 {
        eventually!(format!("node {node} has quarantined its copy"), {
            let mut kept = files(&cluster, node, "/quarantine/", "")
                .into_iter()
                .flat_map(fs::read);
            kept.any(|bytes| bytes == damaged) && files(&cluster, node, "", ".lost").is_empty()
        })
        .await;
    }
    let left = run(&cluster, &format!("consume {TOPIC} -e"));
    assert_eq!(left.lines().count() as u64, 80 - end);
}
