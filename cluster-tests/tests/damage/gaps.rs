//! Damage that no replica can repair costs only the damaged batches, and damage in different batches costs nothing.

use std::fs;
use std::ops::Range;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::tamper::{flip_bit, set_len};
use imprint_cluster_tests::{disk, kafka_batches};
use imprint_corpus::eventually;
use imprint_proto::envelope::CHECKED_HEADER_LEN;

use super::derived::run;
use super::{TOPIC, rounds};

pub async fn lone_node(settings: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::prepare_growing(1, 0).await;
    cluster.enable_kafka();
    cluster.set(settings);
    cluster.start_all().await;
    cluster
}

/// Returns the Raft group's id.
pub async fn create(cluster: &Cluster, topic: &str, flags: &str) -> u64 {
    run(
        cluster,
        &format!("topic create {topic} --set compression=uncompressed {flags}"),
    );
    let topic = cluster.client().admin().get_topic(topic).await.unwrap();
    topic.partitions[0].partition_id
}

/// Each message is its own offset.
pub fn produce(cluster: &Cluster, topic: &str, offsets: Range<u64>, batch: u64) {
    let input = cluster.dir().join("input");
    fs::write(&input, lines(offsets)).unwrap();
    run(
        cluster,
        &format!("produce {topic} --batch {batch} --file {}", input.display()),
    );
}

pub fn lines(offsets: impl IntoIterator<Item = u64>) -> String {
    String::from_iter(offsets.into_iter().map(|offset| format!("{offset}\n")))
}

pub async fn wait_consumed(cluster: &Cluster, topic: &str, expected: String) {
    let consume = || {
        cluster
            .imprint(&["consume", topic, "-e", "--timeout", "2"])
            .stdout
    };
    eventually!(
        "the messages are read",
        String::from_utf8(consume()).unwrap(),
        |read| *read == expected
    )
    .await;
}

async fn wait_healthy(cluster: &Cluster) {
    let health = || String::from_utf8(cluster.imprint(&["cluster", "health"]).stdout).unwrap();
    eventually!("all is well", health(), |health| health
        .starts_with("healthy"))
    .await;
}

/// Damages batches of a stopped node's active segment.
fn damage(cluster: &Cluster, node: u64, group: u64, batches: &[usize]) {
    let segment = disk::active(&cluster.node(node).data_dir, group);
    for batch in batches {
        flip_bit(&segment.path, segment.starts()[*batch] + 304);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_node_gives_up_only_its_damaged_batches_and_every_reader_passes_them() {
    let mut cluster = lone_node(&[]).await;
    let group = create(&cluster, TOPIC, "").await;
    produce(&cluster, TOPIC, 0..1000, 100);
    assert_eq!(cluster.stop(1), Some(0));
    damage(&cluster, 1, group, &[1, 9]);
    let give_up = format!(
        "log repair {} --give-up {group}",
        cluster.node(1).data_dir.display()
    );
    let plan = run(&cluster, &format!("{give_up} --dry-run"));
    assert!(
        plan.contains("(events/0): offsets 100..200,900..1000 would be lost"),
        "{plan}"
    );
    assert!(plan.contains("Restart the idempotent"), "{plan}");
    let partly = format!("{give_up} --lose-offsets 100..200 -yy");
    assert_eq!(
        cluster
            .imprint(&Vec::from_iter(partly.split(' ')))
            .status
            .code(),
        Some(2)
    );
    run(
        &cluster,
        &format!("{give_up} --lose-offsets 100..200,900..1000 -yy"),
    );

    cluster.start_all().await;
    produce(&cluster, TOPIC, 1000..1001, 1);
    let left = lines((0..100).chain(200..900).chain(1000..1001));
    for reader in ["", "--group readers", "-f %o\\n"] {
        assert_eq!(
            run(&cluster, &format!("consume {TOPIC} -e {reader}")),
            left,
            "{reader}"
        );
    }
    let mut fetched: Vec<u64> = Vec::new();
    // A fetch from inside a gap goes on behind it.
    while let next @ ..1001 = fetched.last().map_or(0, |last| last + 1) {
        let batches = kafka_batches::fetch_once(&cluster, 1, TOPIC, next as i64).unwrap();
        let records = batches.into_iter().flat_map(|(_, set)| set.records);
        fetched.extend(records.map(|record| record.offset as u64));
        assert!(fetched.last() >= Some(&next), "nothing follows {next}");
    }
    assert_eq!(lines(fetched), left);
    wait_healthy(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_node_passes_trimmed_damage_and_a_wrong_digest_by_itself() {
    let mut cluster = lone_node(&[("IMPRINT_STORAGE_SCRUB_INTERVAL", "1s")]).await;
    let trimmed = create(&cluster, TOPIC, "").await;
    let closed = create(&cluster, "closed", "--set segment_bytes=64KiB").await;
    for topic in [TOPIC, "closed"] {
        produce(&cluster, topic, 0..3000, 100);
    }
    run(&cluster, &format!("topic trim {TOPIC} --before 640 --yes"));
    assert_eq!(cluster.stop(1), Some(0));
    damage(&cluster, 1, trimmed, &[2]);
    let segment = disk::segments(&cluster.node(1).data_dir, closed)
        .unwrap()
        .remove(1);
    let path = segment.path.with_extension("seg.digest");
    let mut digest = fs::read(&path).unwrap();
    // The length, and then the checksum.
    digest[CHECKED_HEADER_LEN + 16] ^= 1;
    let checksum = crc32c::crc32c(&digest[CHECKED_HEADER_LEN..]);
    digest[CHECKED_HEADER_LEN - 4..CHECKED_HEADER_LEN].copy_from_slice(&checksum.to_le_bytes());
    fs::write(&path, &digest).unwrap();

    cluster.start_all().await;
    assert_eq!(run(&cluster, "consume closed -e"), lines(0..3000));
    eventually!(
        "the damage is passed",
        cluster.log_of(1).contains("replaced by a gap")
    )
    .await;
    wait_consumed(&cluster, TOPIC, lines(640..3000)).await;
    eventually!(
        "the digest is rebuilt",
        fs::read(&path).is_ok_and(|new| new != digest)
    )
    .await;
    wait_healthy(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_complete_each_other_although_their_last_batch_ends_in_zeros() {
    let mut cluster = Cluster::start().await;
    let mut groups = Vec::new();
    for round in 0..rounds() {
        let topic = format!("round-{round}");
        groups.push((create(&cluster, &topic, "-r 3").await, topic.clone()));
        produce(&cluster, &topic, 0..80, 10);
        produce(&cluster, &topic, 80..81, 1);
        run(&cluster, &format!("verify {topic}"));
    }
    (1..=3).for_each(|node| _ = cluster.stop(node));
    for (round, (group, _)) in groups.iter().enumerate() {
        for node in 1..=3 {
            let segment = disk::active(&cluster.node(node).data_dir, *group);
            assert_eq!(segment.batches.last(), Some(&0));
            let first = (round + node as usize) % 3;
            damage(&cluster, node, *group, &[first, first + 4]);
            if round == 0 {
                // As the repair of release 0.1.7 left it.
                let last = segment.batches.iter().rposition(|byte| *byte != 0);
                set_len(&segment.path, last.unwrap() as u64 + 1);
            }
        }
    }
    cluster.start_all().await;
    for (_, topic) in &groups {
        wait_consumed(&cluster, topic, lines(0..81)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_all_replicas_have_lost_is_given_up_on_one() {
    let mut cluster = Cluster::start().await;
    let group = create(&cluster, TOPIC, "-r 3").await;
    produce(&cluster, TOPIC, 0..100, 10);
    run(&cluster, &format!("verify {TOPIC}"));
    for node in 1..=3 {
        cluster.stop(node);
        damage(&cluster, node, group, &[2, 4 + node as usize]);
    }
    let give_up = format!(
        "log repair {} --give-up {group} --lose-offsets 20..30 -yy",
        cluster.node(2).data_dir.display()
    );
    let given_up = cluster.imprint(&Vec::from_iter(give_up.split(' ')));
    assert!(
        String::from_utf8_lossy(&given_up.stdout).contains("1 later range(s)"),
        "{given_up:?}"
    );
    cluster.start_all().await;
    wait_consumed(&cluster, TOPIC, lines((0..20).chain(30..100))).await;
    wait_healthy(&cluster).await;
    run(&cluster, &format!("verify {TOPIC}"));
}
