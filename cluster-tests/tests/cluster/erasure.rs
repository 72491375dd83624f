//! Compaction removes a deleted value from every file, and an erasure says when it has.

mod copies;

use std::path::Path;
use std::process::Command;

use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;
use serde_json::Value;

/// It repeats no four bytes of itself or of another value, so lz4 keeps it whole where it first occurs in a frame.
const SECRET: &str = "Zq7-xK2_mW9+pJ4~vB6!hN3";

fn files_with(cluster: &Cluster, node: u64, text: &str) -> Option<String> {
    search(&cluster.node(node).data_dir, text)
}

fn is_in_wals(cluster: &Cluster) -> bool {
    [1, 2].into_iter().all(|id| {
        search(&cluster.node(id).data_dir.join("state"), SECRET)
            .is_some_and(|found| found.contains(".wal"))
    })
}

/// The files below `dir` that contain `text`, as it is or in compressed blocks. `None` if one was deleted during the search.
fn search(dir: &Path, text: &str) -> Option<String> {
    let grep = |pattern: &[&str]| {
        let mut grep = Command::new("grep");
        grep.arg("-rla").args(pattern).arg(dir);
        let output = grep.env("LC_ALL", "C").output().unwrap();
        let is_complete = matches!(output.status.code(), Some(0 | 1));
        is_complete.then(|| String::from_utf8(output.stdout).unwrap())
    };
    let mut found = grep(&["-F", text])?;
    for path in grep(&["--include=*.seg", "-e", ""])?.lines() {
        let expanded = zstd::decode_all(std::fs::File::open(path).ok()?).unwrap_or_default();
        if String::from_utf8_lossy(&expanded).contains(text) {
            found += path;
        }
    }
    Some(found)
}

/// Gives many keys this value, in small batches that share syncs.
fn produce(cluster: &Cluster, prefix: &str, value: &str) {
    let file = cluster.dir().join("input");
    let lines = (0..200).map(|n| format!("{prefix}{n}={value}\n"));
    std::fs::write(&file, String::from_iter(lines)).unwrap();
    let mut args = Vec::from_iter("produce t -K = --tombstones --batch 1 --file".split(' '));
    args.push(file.to_str().unwrap());
    cluster.imprint_ok(&args);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_the_maximum_lag_no_file_of_an_idle_topic_has_a_deleted_value() {
    let mut cluster = Cluster::start().await;
    let create = "topic create t -p 12 -r 3 --set cleanup_policy=compact";
    cluster.imprint_ok(&Vec::from_iter(create.split(' ')));
    produce(&cluster, "kept", "a value that stays");
    eventually!("the value is in the write-ahead logs", {
        produce(&cluster, "deleted", SECRET);
        is_in_wals(&cluster)
    })
    .await;
    // This node misses the tombstones and the pass.
    assert_eq!(cluster.stop(3), Some(0));
    produce(&cluster, "deleted", "");
    cluster.imprint_ok(&[
        "topic",
        "alter",
        "t",
        "--set",
        "max_compaction_lag_ms=100ms",
        "-y",
    ]);
    for id in 1..=3 {
        if id == 3 {
            cluster.start_node(id);
        }
        eventually!(
            format!("node {id} has erased the value"),
            files_with(&cluster, id, SECRET),
            |found| found.as_ref().is_some_and(|f| f.is_empty())
        )
        .await;
    }
    let left = String::from_utf8(cluster.imprint_ok(&["consume", "t", "-e"])).unwrap();
    assert_eq!(left.matches("a value that stays").count(), 200);
}

const KEY: &str = "customer-4711";

fn run(cluster: &Cluster, line: &str) -> String {
    String::from_utf8(cluster.imprint_ok(&Vec::from_iter(line.split(' ')))).unwrap()
}

fn json(cluster: &Cluster, line: &str) -> Option<Value> {
    let output = cluster.imprint(&Vec::from_iter(line.split(' ').chain(["-o", "json"])));
    serde_json::from_slice(&output.stdout).ok()
}

/// Writes in small batches, which share syncs.
fn write(cluster: &Cluster, flags: &str, lines: &str) {
    let file = cluster.dir().join("input");
    std::fs::write(&file, lines).unwrap();
    let line = format!("produce t -K = --batch 1 {flags} --file {}", file.display());
    run(cluster, &line);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_an_erasure_under_kills_no_node_and_no_object_has_a_value_of_the_key() {
    let mut cluster = Cluster::start_with(&[("IMPRINT_TIER_TIMEOUT", "3s")]).await;
    let (bucket, secret) = (cluster.dir().join("bucket"), format!("{KEY}={SECRET}\n"));
    std::fs::create_dir(&bucket).unwrap();
    run(&cluster, &format!("cluster tiering {}", bucket.display()));
    let is_in = |dir: &Path| search(dir, SECRET).is_some_and(|found| !found.is_empty());

    let create = "topic create t -p 8 -r 3 --set tiered=true --set local_retention_ms=0 --set compress_history=false";
    run(&cluster, create);
    write(&cluster, "-p 0", &secret);
    let admin = cluster.client().admin();
    eventually!("the value is uploaded", {
        let partitions = admin.describe_partitions("t").await.ok()?;
        (partitions[0].remote_bytes > 0).then_some(())
    })
    .await;

    // An eviction zeroes the partition's part of the write-ahead log.
    run(&cluster, "topic alter t --set local_retention_ms=1h");
    let lines = String::from_iter((0..200).map(|n| format!("kept{n}=stays-{n}.\n{secret}")));
    eventually!("the value is in the write-ahead logs", {
        write(&cluster, "--partitioner murmur2", &lines);
        is_in_wals(&cluster)
    })
    .await;
    for flags in ["--partitioner crc32", "-p 5", "-p 6 --transactional-id x"] {
        write(&cluster, flags, &secret);
    }
    assert!(is_in(&bucket) && is_in(&cluster.node(3).data_dir));

    cluster.kill(3);
    let erase = format!("topic erase t --key {KEY} -y");
    let begun = eventually!("the erasure begins", json(&cluster, &erase)).await;
    let show = format!("topic erasures t --id {}", begun["id"]);
    cluster.kill(1);
    cluster.start_node(1);
    eventually!(
        "it waits for the node that is down",
        json(&cluster, &show),
        |now| now
            .as_ref()
            .is_some_and(|it| it["detail"] == "node 3 is down")
    )
    .await;
    write(&cluster, "-p 5", &format!("{KEY}=a later value\n"));
    cluster.start_node(3);
    cluster.kill(2);
    cluster.start_node(2);
    let wait = format!("{show} --wait");
    let done = eventually!("the erasure ends", json(&cluster, &wait)).await;
    cluster.kill_all();

    assert_eq!(done["state"], "done");
    assert!(done["unreached"].to_string().contains("bucket_versions"));
    assert_eq!(search(&bucket, SECRET).unwrap(), "");
    for id in 1..=3 {
        assert_eq!(files_with(&cluster, id, SECRET).unwrap(), "", "node {id}");
    }
    let logs = String::from_iter((1..=3).map(|id| cluster.log_of(id)));
    assert!(!logs.contains(KEY));
    cluster.start_all().await;
    let left = run(&cluster, "consume t -e");
    assert!((0..200).all(|n| left.contains(&format!("stays-{n}."))));
    assert!(left.contains("a later value"));

    let backup = cluster.dir().join("backup");
    run(&cluster, &format!("backup {}", backup.display()));
    assert!(search(&backup, "stays-7.").is_some_and(|found| !found.is_empty()));
    assert_eq!(search(&backup, SECRET).unwrap(), "");

    run(&cluster, "topic erase t --key kept0 -y");
    eventually!("the erasure is audited", {
        let logs = String::from_iter((1..=3).map(|id| cluster.log_of(id)));
        assert!(!logs.contains("kept0"));
        logs.contains("EraseKey {")
    })
    .await;
}
