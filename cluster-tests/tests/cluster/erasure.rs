//! Compaction removes a deleted value from every file.

use std::process::Command;

use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;

/// It repeats no four bytes of itself or of another value, so lz4 keeps it whole where it first occurs in a frame.
const SECRET: &str = "Zq7-xK2_mW9+pJ4~vB6!hN3";

/// The files of a node that contain `text`, as it is or in compressed blocks. `None` if one was deleted during the search.
fn files_with(cluster: &Cluster, node: u64, text: &str) -> Option<String> {
    let grep = |pattern: &[&str]| {
        let mut grep = Command::new("grep");
        grep.arg("-rla")
            .args(pattern)
            .arg(&cluster.node(node).data_dir);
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
        let is_in_wal = |id| files_with(&cluster, id, SECRET).is_some_and(|f| f.contains(".wal"));
        [1, 2].into_iter().all(is_in_wal)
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
