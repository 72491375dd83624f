//! Three nodes on small disks keep many times their size in SeaweedFS, through kills, an outage and wrong credentials.

use std::ops::Range;
use std::time::Duration;

use imprint_client::ClientOptions;
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::fixture::tiered;
use imprint_cluster_tests::seaweed::{BUCKET, KEY_ID, SECRET, Seaweed};
use imprint_cluster_tests::tamper::files_below;
use imprint_corpus::eventually;

use super::{
    MESSAGES_PER_MIB, TOPIC, audit, audit_kafka, histories, metric, run, set_secret, start_on_s3,
    try_read, try_write, wait_evicted, write,
};
use crate::disk_full::{DISK_BYTES, Mounts};

const NODES: Range<u64> = 1..4;
const DISK_MIB: u64 = DISK_BYTES >> 20;
/// What is written to show that something works. More than a segment.
const SOME_MIB: u64 = 6;
const NODE_SETTINGS: [(&str, &str); 5] = [
    ("IMPRINT_STORAGE_RETENTION_CHECK", "1s"),
    ("IMPRINT_STORAGE_WAL_BYTES", "1MiB"),
    ("IMPRINT_TIER_CACHE_BYTES", "16MiB"),
    ("IMPRINT_TIER_SWEEP_INTERVAL", "500ms"),
    ("IMPRINT_TIER_TIMEOUT", "3s"),
];
const TOPIC_SETTINGS: [(&str, &str); 3] = [
    ("tiered", "true"),
    ("local_retention_ms", "0"),
    ("segment_bytes", "4MiB"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root and weed"]
async fn long_twice_the_disk_size_outlasts_kills_and_an_outage() {
    outgrow_the_disks(2 * DISK_MIB, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_ten_times_the_disk_size_outlasts_kills_and_an_outage() {
    outgrow_the_disks(10 * DISK_MIB, 9).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs weed"]
async fn a_cluster_moves_to_the_server_of_a_profile_and_a_backup_takes_new_keys() {
    let (s3, mut cluster) = (Seaweed::start().await, Cluster::prepare_growing(1, 0).await);
    let credentials = s3.dir().join("profiles");
    let keys = |secret| format!("aws_access_key_id = {KEY_ID}\naws_secret_access_key = {secret}\n");
    let (endpoint, wrong, right) = (s3.https_endpoint(), keys("wrong"), keys(SECRET));
    std::fs::write(
        &credentials,
        format!("[default]\n{wrong}[new]\nendpoint_url = {endpoint}\n{right}"),
    )
    .unwrap();
    cluster.set(&[
        ("IMPRINT_TIER_S3_ENDPOINT", "http://127.0.0.1:1"),
        ("IMPRINT_TIER_S3_CA_FILE", s3.ca_file().to_str().unwrap()),
        (
            "IMPRINT_TIER_S3_CREDENTIALS_FILE",
            credentials.to_str().unwrap(),
        ),
    ]);
    cluster.start_all().await;
    tiered::set_bucket(&cluster);
    run(
        &cluster,
        &format!("topic create {TOPIC} --set tiered=true --set local_retention_ms=0"),
    );
    write(&cluster.client(), 0..SOME_MIB).await;
    wait_evicted(&cluster, 1, SOME_MIB).await;

    let old = cluster.dir().join("bucket");
    for file in files_below(&old)
        .iter()
        .filter(|file| file.extension().is_some())
    {
        s3.upload(
            file,
            &format!("tier/{}", file.strip_prefix(&old).unwrap().display()),
        );
    }
    // The proof of access finds its own object only on the second page of its listing.
    s3.upload(&credentials, "tier/imprint-probe/-[1-1010]");
    run(
        &cluster,
        &format!("cluster tiering s3://{BUCKET}/tier?profile=new --copied"),
    );
    std::fs::remove_dir_all(old).unwrap();
    write(&cluster.client(), SOME_MIB..2 * SOME_MIB).await;
    wait_evicted(&cluster, 1, 2 * SOME_MIB).await;
    audit(&cluster, 1, 0..2 * SOME_MIB).await;

    // Each read of a pipe gets the next keys.
    let pipe = s3.dir().join("keys");
    assert!(
        std::process::Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    let line = format!(
        "backup s3://{BUCKET}/vault --s3-endpoint {} --credentials-file {}",
        s3.http_endpoint(),
        pipe.display()
    );
    let renewal = std::thread::spawn(move || {
        std::fs::write(&pipe, wrong).unwrap();
        std::thread::sleep(Duration::from_secs(1));
        std::fs::write(&pipe, right).unwrap();
    });
    run(&cluster, &line);
    renewal.join().unwrap();
}

async fn outgrow_the_disks(total_mib: u64, kills: u64) {
    let (s3, mut cluster) = (Seaweed::start().await, Cluster::prepare().await);
    let mut mounts = Mounts::default();
    for node in &cluster.nodes {
        mounts.add(&node.data_dir).expect("root may mount a tmpfs");
    }
    cluster.enable_kafka();
    cluster.bypass_links();
    start_on_s3(&mut cluster, &s3, &NODE_SETTINGS).await;
    cluster.create_topic(TOPIC, &TOPIC_SETTINGS).await;

    let half = total_mib / 2;
    write_under_kills(&mut cluster, half, kills).await;
    let end = fill_during_an_outage(&mut cluster, &s3, half).await;
    write(&cluster.client(), end..total_mib).await;
    wait_evicted(&cluster, 3, total_mib).await;
    let end = restart_with_wrong_credentials(&mut cluster, &s3, total_mib).await;

    for node in NODES {
        audit(&cluster, node, 0..end).await;
        audit_kafka(&cluster, node, 0..end).await;
    }
    eprintln!("each replica serves {end} MiB through both protocols");
    run(&cluster, &format!("verify {TOPIC} --remote"));
    empty_the_bucket(&cluster, &s3, end).await;
    for node in NODES {
        let log = cluster.log_of(node);
        assert!(!log.contains("panicked") && !log.contains(SECRET), "{log}");
    }
}

/// Kills the leader, which uploads, and now and then a follower or all nodes.
async fn write_under_kills(cluster: &mut Cluster, mibs: u64, kills: u64) {
    let (client, mut written) = (cluster.client(), 0);
    for kill in 1..=kills {
        let at = mibs * kill / (kills + 1);
        write(&client, written..at).await;
        written = at;
        let victims = match kill % 4 {
            2 => vec![cluster.follower_of(TOPIC).await],
            0 => Vec::from_iter(NODES),
            _ => vec![cluster.leader_of(TOPIC).await],
        };
        eprintln!("kill {victims:?} after {at} MiB");
        victims.iter().for_each(|node| cluster.kill(*node));
        if victims.len() == 1 {
            written += 2 * SOME_MIB;
            write(&client, at..written).await;
        }
        victims.iter().for_each(|node| cluster.start_node(*node));
    }
    write(&client, written..mibs).await;
    wait_evicted(cluster, 3, mibs).await;
}

/// Writes and local reads go on without the bucket, and reads of evicted offsets fail. Returns the end of the log.
async fn work_without_the_bucket(cluster: &Cluster, end: u64) -> u64 {
    let client = cluster.client_with(ClientOptions {
        deadline: Duration::from_secs(2),
        ..ClientOptions::default()
    });
    let remote_reads = futures_util::future::join_all(NODES.map(|node| try_read(&client, node, 0)));
    let local_work = async {
        write(&cluster.client(), end..end + SOME_MIB).await;
        for node in NODES {
            audit(cluster, node, end..end + SOME_MIB).await;
        }
    };
    for read in tokio::join!(remote_reads, local_work).0 {
        eprintln!(
            "a remote read: {}",
            read.expect_err("offset 0 is only in the bucket")
        );
    }
    end + SOME_MIB
}

async fn assert_nothing_evicted_from(cluster: &Cluster, mib: u64) {
    let histories = histories(cluster).await;
    let starts = Vec::from_iter(histories.iter().map(|at| at.local_start_offset));
    assert_eq!(starts, [mib * MESSAGES_PER_MIB; 3]);
}

/// The disk floors end the writes. Returns the end of the log.
async fn fill_during_an_outage(cluster: &mut Cluster, s3: &Seaweed, before: u64) -> u64 {
    s3.signal("STOP");
    let mut end = work_without_the_bucket(cluster, before).await;
    let client = cluster.client_with(ClientOptions {
        deadline: Duration::from_secs(2),
        ..ClientOptions::default()
    });
    eventually!(
        "the disks are low",
        match try_write(&client, end).await {
            Ok(()) => {
                end += 1;
                false
            }
            Err(error) => error.reason() == Some("DISK_LOW"),
        }
    )
    .await;
    eprintln!("the outage has filled the disks with {} MiB", end - before);
    assert_nothing_evicted_from(cluster, before).await;
    assert!(NODES.clone().all(|node| cluster.is_running(node)));
    s3.signal("CONT");
    end
}

/// Returns the end of the log.
async fn restart_with_wrong_credentials(cluster: &mut Cluster, s3: &Seaweed, before: u64) -> u64 {
    set_secret(s3, "wrong");
    cluster.kill_all();
    cluster.start_all().await;
    let end = work_without_the_bucket(cluster, before).await;
    assert_nothing_evicted_from(cluster, before).await;
    for node in NODES {
        assert!(metric(cluster, node, "tier_request_failures_total") > 0.0);
    }
    set_secret(s3, SECRET);
    wait_evicted(cluster, 3, end).await;
    end
}

/// First through retention, then by deleting the topic.
async fn empty_the_bucket(cluster: &Cluster, s3: &Seaweed, end: u64) {
    let is_empty = async || s3.objects("").iter().all(|name| name.contains("/owner/"));
    assert!(!is_empty().await);
    run(
        cluster,
        &format!("topic alter {TOPIC} --set retention_ms=1s --yes"),
    );
    eventually!("retention leaves no object", is_empty().await).await;
    run(
        cluster,
        &format!("topic alter {TOPIC} --set retention_ms=1d"),
    );
    write(&cluster.client(), end..end + SOME_MIB).await;
    wait_evicted(cluster, 3, end + SOME_MIB).await;
    assert!(!is_empty().await);
    run(cluster, &format!("topic delete {TOPIC} --yes"));
    eventually!("the deletion leaves no object", is_empty().await).await;
}
