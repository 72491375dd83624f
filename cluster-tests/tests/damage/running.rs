//! Somebody removes or moves files of a node that runs: what it goes on writing is not lost with its process.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use imprint_client::{PollOptions, Position, SendOptions, v1};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::disk;
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::{Load, batch_of, payloads_in};
use imprint_cluster_tests::tamper;
use imprint_corpus::eventually;

use super::repair::mended;
use super::{TOPIC, start};

/// Its partitions have one replica each, on different nodes.
const ALONE: &str = "alone";
/// See the exit codes in the README.
const EXIT_DISK: i32 = 11;
const EXIT_REFUSED: i32 = 12;

async fn read_alone(cluster: &Cluster, partition: u32) -> Option<Vec<Vec<u8>>> {
    let client = cluster.client();
    let polled = client.poll(ALONE, partition, Position::First, PollOptions::default());
    Some(payloads_in(polled.await.ok()?.batches))
}

async fn send_alone(cluster: &Cluster, partition: u32, payload: &[u8]) {
    let (client, batch) = (cluster.client(), batch_of(payload));
    let sent = client.send(ALONE, partition, &batch, SendOptions::default());
    sent.await.expect("its node is up");
}

fn segments(cluster: &Cluster, node: u64, group: u64) -> Vec<PathBuf> {
    let found = disk::segments(&cluster.node(node).data_dir, group).unwrap_or_default();
    found.into_iter().map(|segment| segment.path).collect()
}

/// Its directory is in its place again, with everything in it.
async fn takes_part_again(mut cluster: Cluster, node: u64, load: Load, topic: &v1::Topic) {
    cluster.start_node(node);
    cluster.wait_ready().await;
    load.wait_for(50).await;
    let ledger = load.finish().await;
    hold_audit(&cluster, topic, &ledger).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_removed_under_a_running_node_are_back_before_it_dies() {
    let (mut cluster, topic) = start().await;
    cluster.imprint_ok(&[
        "topic",
        "create",
        ALONE,
        "--partitions",
        "3",
        "--replication",
        "1",
    ]);
    let load = Load::start(&cluster, TOPIC, 2);
    load.wait_for(200).await;
    for partition in 0..3 {
        send_alone(&cluster, partition, b"before").await;
    }
    let victim = cluster.follower_of(TOPIC).await;
    // All that it has in its directory was there when it looked first.
    cluster.stop(victim);
    cluster.start_node(victim);
    cluster.wait_ready().await;
    cluster.wait_serves(TOPIC, victim).await;
    let data = cluster.node(victim).data_dir.clone();
    let small = ["state/a.log", "state/b.log", "identity", "formation"];
    let mut removed = small.map(|name| data.join(name)).to_vec();
    for entry in fs::read_dir(data.join("groups")).expect("there") {
        let name = entry.expect("readable").file_name().into_string();
        let group = name.expect("digits").parse().expect("a group id");
        let found = segments(&cluster, victim, group);
        let shared = group == topic.partitions[0].partition_id;
        // Of those that nobody else has, only what is written can come back.
        let from = if shared {
            0
        } else {
            found.len().saturating_sub(1)
        };
        removed.extend_from_slice(&found[from..]);
    }
    removed
        .iter()
        .for_each(|file| fs::remove_file(file).expect("it is there"));
    for partition in 0..3 {
        send_alone(&cluster, partition, b"after").await;
    }
    eventually!(
        "every file is back",
        removed.iter().all(|file| file.is_file())
    )
    .await;
    cluster.kill(victim);
    cluster.start_node(victim);
    cluster.wait_ready().await;
    for partition in 0..3 {
        let expected = [b"before".to_vec(), b"after".to_vec()];
        eventually!(
            "both messages are there",
            read_alone(&cluster, partition)
                .await
                .is_some_and(|found| found == expected)
        )
        .await;
    }
    let ledger = load.finish().await;
    mended(&cluster, &topic, &ledger).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_moved_away_ends_the_process_and_is_whole() {
    let (mut cluster, topic) = start().await;
    // Nothing else is written to the directory itself from then on.
    cluster.wait_version(2).await;
    let load = Load::start(&cluster, TOPIC, 2);
    load.wait_for(50).await;
    let victim = cluster.leader_of(TOPIC).await;
    let data = cluster.node(victim).data_dir.clone();
    let moved = data.with_extension("moved");
    let mark = cluster.log_mark(victim);
    fs::rename(&data, &moved).expect("the name is free");
    assert_eq!(cluster.wait_exit(victim).await, Some(EXIT_DISK));
    let said = cluster.log_since(victim, mark);
    assert!(
        said.contains("the data directory was removed, moved"),
        "{said}"
    );
    assert!(!data.exists(), "something was written where it lay");
    fs::rename(&moved, &data).expect("the name is free");
    takes_part_again(cluster, victim, load, &topic).await;
}

/// Who restores a directory may stop the node too late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_changes_nothing_in_another_directory_in_its_place() {
    let (mut cluster, topic) = start().await;
    cluster.wait_version(2).await;
    let load = Load::start(&cluster, TOPIC, 2);
    load.wait_for(50).await;
    let victim = cluster.follower_of(TOPIC).await;
    let data = cluster.node(victim).data_dir.clone();
    let (copy, own) = (data.with_extension("copy"), data.with_extension("own"));
    cluster.stop(victim);
    tamper::copy_dir(&data, &copy);
    cluster.start_node(victim);
    cluster.wait_ready().await;
    cluster.wait_serves(TOPIC, victim).await;
    let contents = |dir: &Path| {
        let files = tamper::files_below(dir).into_iter();
        let read = files.map(|path| (path.clone(), fs::read(path).expect("a file")));
        read.collect::<BTreeMap<_, _>>()
    };
    fs::rename(&data, &own).expect("the name is free");
    fs::rename(&copy, &data).expect("the name is free");
    let before = contents(&data);
    let mark = cluster.log_mark(victim);
    let code = cluster.stop(victim);
    let said = cluster.log_since(victim, mark);
    assert_eq!(code, Some(EXIT_DISK), "{said}");
    let after = contents(&data);
    let paths = before.keys().chain(after.keys());
    let changed = Vec::from_iter(paths.filter(|path| before.get(*path) != after.get(*path)));
    assert!(changed.is_empty(), "{changed:?}: {said}");
    fs::remove_dir_all(&data).expect("the copy");
    fs::rename(&own, &data).expect("the name is free");
    takes_part_again(cluster, victim, load, &topic).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_put_back_from_an_older_copy_is_not_let_in() {
    let (mut cluster, topic) = start().await;
    let load = Load::start(&cluster, TOPIC, 2);
    load.wait_for(50).await;
    let victim = cluster.follower_of(TOPIC).await;
    let data = cluster.node(victim).data_dir.clone();
    let (older, current) = (data.with_extension("older"), data.with_extension("current"));
    cluster.stop(victim);
    tamper::copy_dir(&data, &older);
    // One start more than the copy will have.
    for _ in 0..2 {
        cluster.start_node(victim);
        cluster.wait_ready().await;
        cluster.wait_serves(TOPIC, victim).await;
        cluster.kill(victim);
    }
    fs::rename(&data, &current).expect("the name is free");
    fs::rename(&older, &data).expect("the name is free");
    let mark = cluster.log_mark(victim);
    cluster.start_node(victim);
    assert_eq!(cluster.wait_exit(victim).await, Some(EXIT_REFUSED));
    let said = cluster.log_since(victim, mark);
    assert!(
        said.contains("an older copy of its data directory"),
        "{said}"
    );
    fs::rename(&data, &older).expect("the name is free");
    fs::rename(&current, &data).expect("the name is free");
    takes_part_again(cluster, victim, load, &topic).await;
}
