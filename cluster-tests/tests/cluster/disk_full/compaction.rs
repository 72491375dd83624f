//! A pass that runs out of disk space changes nothing, says why, and finishes once there is room.

use std::collections::BTreeMap;
use std::path::PathBuf;

use imprint_client::{NewMessage, ProducerOptions};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::tamper::{files_below, noise};
use imprint_corpus::eventually;

use super::{Filler, all_run, refusal, run, start, wait_state};

const COMPACT: &str = "topic compact table --wait --timeout 60";
/// Each has a value of 512 KiB that does not compress. The first is written twice.
const KEYS: u64 = 20;

/// The content of every node's history files, and of any temporary ones.
fn history_files(cluster: &Cluster) -> BTreeMap<PathBuf, Vec<u8>> {
    let all = cluster
        .nodes
        .iter()
        .flat_map(|node| files_below(&node.data_dir.join("groups")));
    let is_wanted = |path: &PathBuf| {
        let path = path.to_string_lossy();
        path.contains("/history/") && !path.contains("/manifest.")
    };
    let read = |path| (std::fs::read(&path).unwrap_or_default(), path);
    all.filter(is_wanted)
        .map(read)
        .map(|(bytes, path)| (path, bytes))
        .collect()
}

fn is_failing(cluster: &Cluster, node: u64) -> bool {
    let is_set =
        |line: &str| line.starts_with("imprint_compaction_failing{") && line.ends_with(" 1");
    cluster.metrics(node).lines().any(is_set)
}

/// The offsets of the messages that each replica serves are these.
async fn all_serve(cluster: &Cluster, from: u64) {
    let offsets = String::from_iter((from..=KEYS).map(|offset| format!("{offset},")));
    for node in 1..=3 {
        let read = format!("consume table -e --at {node} -f %o,");
        eventually!(read, run(cluster, &read), |said| *said == offsets).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_pass_without_room_keeps_its_inputs_names_the_cause_and_finishes_later() {
    let (mut cluster, _mounts, _) = start().await;
    let settings = [
        ("cleanup_policy", "compact"),
        ("segment_bytes", "12MiB"),
        ("min_compaction_lag_ms", "1d"),
    ];
    cluster.create_topic("table", &settings).await;
    let (client, payload) = (cluster.client(), noise(512 << 10));
    let producer = client
        .producer("table", ProducerOptions::default())
        .await
        .unwrap();
    for key in [0].into_iter().chain(0..KEYS).map(u64::to_be_bytes) {
        let message = NewMessage {
            key: Some(&key),
            payload: &payload,
            ..NewMessage::default()
        };
        producer.send(message).await.unwrap().wait().await.unwrap();
    }
    // The lag lets the segment be adopted, and holds the pass back.
    run(&cluster, "topic compact table");
    eventually!("every replica has the history file", {
        let described = client.admin().describe_partitions("table").await.unwrap();
        let histories = described[0]
            .replicas
            .iter()
            .filter_map(|one| one.history.as_ref());
        let whole = histories.filter(|at| at.end_offset > KEYS && at.missing_files == 0);
        whole.count() == 3 && history_files(&cluster).len() == 6
    })
    .await;
    let inputs = history_files(&cluster);

    // First the output runs out of space half way; then there is not one byte.
    let mut fillers = Vec::new();
    for leave_bytes in [7 << 20, 0] {
        for node in &cluster.nodes {
            let dir = node.data_dir.join(format!("leaving-{leave_bytes}"));
            std::fs::create_dir(&dir).unwrap();
            let filler = Filler::start(&dir, leave_bytes);
            filler.wait_full().await;
            fillers.push(filler);
        }
        if leave_bytes > 0 {
            run(
                &cluster,
                "topic alter table --set min_compaction_lag_ms=0 --yes",
            );
        }
        let error = refusal(&cluster, COMPACT);
        assert!(error.contains("the disk is full"), "{leave_bytes}: {error}");
        let names_cause = |node| {
            let is_told =
                |line: &str| line.contains("compaction") && line.contains("the disk is full");
            is_failing(&cluster, node) && cluster.log_of(node).lines().any(is_told)
        };
        eventually!("a metric and the log show it", (1..=3).any(names_cause)).await;
        eventually!(
            "only the inputs are left",
            history_files(&cluster),
            |found| *found == inputs
        )
        .await;
        all_serve(&cluster, 0).await;
        all_run(&mut cluster);
    }

    drop(fillers);
    for node in 1..=3 {
        wait_state(&cluster, node, "enough").await;
    }
    all_serve(&cluster, 1).await;
    eventually!(
        "nothing fails",
        !(1..=3).any(|node| is_failing(&cluster, node))
    )
    .await;
    run(&cluster, "verify table");
    all_run(&mut cluster);
}
