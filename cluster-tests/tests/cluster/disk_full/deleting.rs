//! Deleting frees space, and what leads to it keeps working on a full disk.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use imprint_client::ClientOptions;
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::load::batch_of;
use imprint_corpus::eventually;

use super::{
    DISK_BYTES, Filler, PROBED, SMALL, all_run, fill_all, fill_topic, refusal, run, start,
    wait_state,
};

/// Writes `value` as fast as it can, at most so many times. Returns whether the disks refused it.
pub(super) async fn is_refused(cluster: &Cluster, topic: &str, value: &[u8], times: u64) -> bool {
    let client = cluster.client_with(ClientOptions {
        deadline: Duration::from_secs(3),
        ..ClientOptions::default()
    });
    let batch = batch_of(value);
    for _ in 0..times {
        let sent = client.send(topic, 0, &batch, Default::default()).await;
        if sent.is_err_and(|error| error.reason() == Some("DISK_LOW")) {
            return true;
        }
    }
    false
}

async fn fill_with(cluster: &Cluster, topic: &str) {
    let (value, times) = (vec![b'x'; 512 << 10], 4 * (DISK_BYTES >> 19));
    let is_refused = is_refused(cluster, topic, &value, times).await;
    assert!(is_refused, "{topic} was never refused");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn every_way_of_deleting_frees_disks_that_one_segment_has_filled() {
    let (mut cluster, _mounts, _) = start().await;
    cluster.wait_version(3).await;
    for (topic, deletion) in [
        ("trimmed", "topic trim trimmed --before end --yes"),
        ("expired", "topic alter expired --set retention_ms=1s --yes"),
        (
            "limited",
            "topic alter limited --set retention_bytes=1B --yes",
        ),
        ("deleted", "topic delete deleted --yes"),
    ] {
        cluster.create_topic(topic, &[]).await;
        fill_with(&cluster, topic).await;
        run(&cluster, deletion);
        for id in 1..=3 {
            wait_state(&cluster, id, "enough").await;
        }
    }
    let (client, batch) = (cluster.client(), batch_of(b"again"));
    let sent = client.send("trimmed", 0, &batch, Default::default()).await;
    assert!(sent.expect("there is space").base_offset > 0);
    assert_eq!(run(&cluster, "consume trimmed -e"), "again\n");
    all_run(&mut cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn groups_work_below_the_hard_floor_and_deletion_in_the_last_mebibyte() {
    let (mut cluster, _mounts, _) = start().await;
    let old = fill_topic(&cluster, "old").await;
    cluster.create_topic(PROBED, SMALL).await;
    let fillers = fill_all(&cluster, 6 << 20).await;
    for id in 1..=3 {
        wait_state(&cluster, id, "full").await;
    }
    for offset in ["0", "1"] {
        assert_eq!(run(&cluster, "consume old --group g -n 1 -f %o"), offset);
    }
    drop(fillers);

    fill_all(&cluster, 1 << 20)
        .await
        .into_iter()
        .for_each(Filler::stay);
    eventually!("a group is refused, with the cause", {
        let seek = "group seek g old --to 0 --yes --timeout 2";
        refusal(&cluster, seek).contains("disk")
    })
    .await;
    run(&cluster, "topic delete old --yes");
    let files = format!("groups/{:020}", old.partitions[0].partition_id);
    eventually!("its files are gone", {
        let mut nodes = cluster.nodes.iter();
        nodes.all(|node| !node.data_dir.join(&files).exists())
    })
    .await;
    all_run(&mut cluster);
}

fn readyz(cluster: &Cluster, id: u64) -> String {
    let mut stream = TcpStream::connect(&cluster.node(id).http).unwrap();
    let request = "GET /readyz HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    let mut page = String::new();
    stream.read_to_string(&mut page).unwrap();
    page
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_controller_that_cannot_write_names_the_disk() {
    let (cluster, _mounts, _) = start().await;
    cluster.create_topic(PROBED, SMALL).await;
    let fillers = fill_all(&cluster, 0).await;
    // These use up what the controller's segment has preallocated.
    let name = "n".repeat(200);
    let mut commands = 0;
    let failure = loop {
        commands += 1;
        assert!(commands < 100_000, "the controller never ran out of space");
        if let Err(status) = cluster.init_producer(1, &name).await {
            break status;
        }
    };
    assert!(failure.message().contains("is full"), "{failure}");
    let deletion = refusal(&cluster, "topic delete probed --yes --timeout 3");
    assert!(deletion.contains("is full"), "{deletion}");
    eventually!(
        "a node is not ready",
        (1..=3).any(|id| readyz(&cluster, id).contains("the disk is full"))
    )
    .await;
    drop(fillers);
    eventually!(
        "all are ready",
        (1..=3).all(|id| readyz(&cluster, id).starts_with("HTTP/1.1 200"))
    )
    .await;
}

/// The segment files that node 1 has open, once per descriptor.
#[cfg(target_os = "linux")]
fn open_segments(cluster: &Cluster) -> Vec<String> {
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", cluster.pid(1))).unwrap();
    let paths = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    let paths = paths.map(|path| path.display().to_string());
    paths.filter(|path| path.contains(".seg")).collect()
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scrub_does_not_keep_deleted_segments_open() {
    let mut cluster = Cluster::prepare_growing(1, 0).await;
    cluster.set(&[("IMPRINT_STORAGE_SCRUB_BYTES_PER_SECOND", "1KiB")]);
    cluster.start_all().await;
    let (client, batch) = (cluster.client(), batch_of(&vec![b'x'; 600 << 10]));
    for (topic, deletion) in [
        ("trimmed", "topic trim trimmed --before 1 --yes"),
        ("deleted", "topic delete deleted --yes"),
    ] {
        run(
            &cluster,
            &format!("topic create {topic} --set segment_bytes=1MiB"),
        );
        for _ in 0..2 {
            let sent = client.send(topic, 0, &batch, Default::default()).await;
            sent.unwrap();
        }
        // The log has one descriptor. Once the digest is written, a second one is the scrub's.
        eventually!("the scrub reads the sealed segment", {
            let open = open_segments(&cluster);
            let twice = open
                .iter()
                .find(|path| open.iter().filter(|other| other == path).count() > 1);
            twice.is_some_and(|path| std::fs::exists(format!("{path}.digest")).unwrap())
        })
        .await;
        let before = open_segments(&cluster).len();
        run(&cluster, deletion);
        eventually!(
            "the deleted files are closed",
            open_segments(&cluster),
            |open| open.len() < before && !open.iter().any(|path| path.ends_with("(deleted)"))
        )
        .await;
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_producer_does_not_keep_a_deleted_topic_open() {
    let mut cluster = Cluster::prepare_growing(1, 0).await;
    cluster.start_all().await;
    run(&cluster, "topic create deleted");
    let before = open_segments(&cluster);
    let client = cluster.client();
    let producer = client.producer("deleted", Default::default()).await;
    let producer = producer.unwrap();
    let delivery = producer.send(imprint_client::NewMessage::default()).await;
    delivery.unwrap().wait().await.unwrap();
    assert_ne!(open_segments(&cluster), before);
    run(&cluster, "topic delete deleted --yes");
    eventually!(
        "its file is closed",
        open_segments(&cluster),
        |found| *found == before
    )
    .await;
    drop(producer);
}
