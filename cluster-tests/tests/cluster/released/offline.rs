//! The release of logical version 7 on directories that today's binary has written.

use std::fs;
use std::process::Command;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::disk;
use imprint_cluster_tests::tamper::{flip_bit, set_len};
use imprint_corpus::eventually;

use super::{VERSION_7, binary_in};
use crate::mirror::ok;

/// Its `log repair` ignores the directory's version, and would delete the compressed frames without replaying them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn its_repair_leaves_a_compressed_write_ahead_log_alone() {
    let mut cluster = Cluster::prepare_growing(1, 0).await;
    cluster.start_all().await;
    ok(
        &cluster,
        "topic create t -p 12 --set compression=uncompressed",
    );
    let (dir, input) = (
        cluster.node(1).data_dir.clone(),
        cluster.dir().join("input"),
    );
    let lines = String::from_iter((0..200).map(|n| format!("{n}={n:5000}\n")));
    fs::write(&input, lines).unwrap();
    let produce = format!("produce t -K = --batch 1 --file {}", input.display());
    let log = || ["a", "b"].map(|name| fs::read(dir.join(format!("state/{name}.wal"))).ok());
    let mut written = 0;
    eventually!("the write-ahead log has frames", {
        ok(&cluster, &produce);
        written += 200;
        let mut files = log().into_iter().flatten();
        files.any(|file| file.iter().skip(4096).any(|byte| *byte != 0))
    })
    .await;
    let topic = cluster.client().admin().get_topic("t").await.unwrap();
    cluster.kill(1);
    // A torn tail, for which a repair opens the log.
    let segment = disk::active(&dir, topic.partitions[0].partition_id);
    let end = fs::metadata(&segment.path).unwrap().len();
    set_len(&segment.path, end + 100);
    flip_bit(&segment.path, end + 50);
    let before = log();

    let mut repair = Command::new(binary_in(VERSION_7));
    let repaired = repair.args(["log", "repair"]).arg(&dir).output().unwrap();
    assert!(!repaired.status.success(), "{repaired:?}");
    assert!(log() == before, "{repaired:?}");
    cluster.start_all().await;
    assert_eq!(ok(&cluster, "consume t -e").lines().count(), written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn it_serves_a_log_with_gaps_after_a_rollback() {
    let mut cluster = Cluster::prepare_growing(1, 0).await;
    cluster.set(&[("IMPRINT_CLUSTER_MAX_VERSION", "7")]);
    cluster.start_all().await;
    ok(&cluster, "topic create t --set compression=uncompressed");
    let (dir, input) = (
        cluster.node(1).data_dir.clone(),
        cluster.dir().join("input"),
    );
    fs::write(&input, "a\nb\nc\nd\n").unwrap();
    let produce = format!("produce t --batch 1 --file {}", input.display());
    ok(&cluster, &produce);
    let topic = cluster.client().admin().get_topic("t").await.unwrap();
    let group = topic.partitions[0].partition_id;
    assert_eq!(cluster.stop(1), Some(0));
    let segment = disk::active(&dir, group);
    for batch in [1, 3] {
        flip_bit(&segment.path, segment.starts()[batch] + 304);
    }
    let repair = format!("log repair {} --give-up {group}", dir.display());
    ok(&cluster, &format!("{repair} --lose-offsets 1..2,3..4 -yy"));

    cluster.use_binary(1, binary_in(VERSION_7));
    cluster.start_all().await;
    ok(&cluster, &produce);
    assert_eq!(ok(&cluster, "consume t -e -f %o%s,"), "0a,2c,4a,5b,6c,7d,");
    ok(&cluster, "verify t");
}
