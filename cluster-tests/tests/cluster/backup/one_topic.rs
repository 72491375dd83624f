//! `imprint restore --topic` into a cluster that is in use.

use std::path::Path;

use imprint_client::v1::{self, log_service_client::LogServiceClient};
use imprint_client::{Isolation, PollOptions, Position, TransactionalProducer};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::fixture::{
    consumer_protocol, packed, restored_topic,
    transactions::{self, store},
};
use imprint_cluster_tests::load::batch_of;
use imprint_cluster_tests::tamper::copy_dir;
use imprint_corpus::eventually;
use imprint_proto::batch::{HEADER_LEN, batches_in};

use super::{Shell, add_megabytes, start, stored};

/// Partition 0's start offset, and each batch's offset, time and frames. The header has the partition id, which changes.
async fn contents(cluster: &Cluster, topic: &str) -> (u64, Vec<(u64, u64, Vec<u8>)>) {
    let (start, bytes) = stored(cluster, topic, 0).await;
    let batches = batches_in(&[bytes.into()])
        .unwrap()
        .into_iter()
        .map(|batch| {
            let frames = batch.to_contiguous()[HEADER_LEN..].to_vec();
            (batch.base_offset(), batch.base_timestamp(), frames)
        });
    (start, batches.collect())
}

/// The server time of the last batch in partition 0, for `--until`.
async fn last_time(cluster: &Cluster, topic: &str) -> String {
    format!("{}us", contents(cluster, topic).await.1.last().unwrap().1)
}

async fn committed(cluster: &Cluster, group: &str, topic: &str) -> Option<u64> {
    let offsets = cluster.client().groups().committed(group, &[]).await;
    let mut offsets = offsets.unwrap_or_default().into_iter();
    offsets
        .find(|one| one.topic == topic)
        .map(|one| one.next_offset)
}

/// A transactional id gets the same producer id in every new cluster. Returns that too.
async fn first_producer(cluster: &Cluster) -> (TransactionalProducer, u64) {
    let producer = transactions::start(cluster, "same").await;
    let described = cluster.client().transactions().describe("same").await;
    (producer, described.unwrap().producer_id)
}

fn copy_fixture(shell: &Shell, name: &str) {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    copy_dir(&fixtures.join(name), &shell.path(name));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_topic_comes_back_with_its_records_settings_and_offsets() {
    let (shell, cluster) = (Shell::new(), start(1, &[]).await);
    shell.run(&cluster, "topic create t -p 2 --set segment_bytes=1MiB");
    shell.run(&cluster, "topic create other");
    shell.produce(&cluster, "t -p 0", "trimmed\n");
    shell.produce(&cluster, "t -p 0 -K = -H h=1", "a=1\nb=2\nc=3\n");
    shell.produce(&cluster, "other", "x\ny\n");
    shell.run(&cluster, "topic trim t -p 0 --before 2 --yes");
    for (topic, group) in [("t", "g"), ("t", "h"), ("other", "g")] {
        shell.run(&cluster, &format!("consume {topic} --group {group} -n 1"));
    }
    shell.run(&cluster, "backup vault");
    shell.run(&cluster, "consume other --group g -n 1");
    let (admin, before) = (cluster.client().admin(), contents(&cluster, "t").await);
    let settings = admin.get_topic("t").await.unwrap().settings;

    for (flags, status, text) in [
        ("--topic t", 1, "already exists"),
        ("--topic t --as other", 1, "already exists"),
        ("--topic t --as @groups", 2, "not a topic name"),
        ("--topic none", 2, "has topic \"none\""),
        ("--topic t --as u --group none", 2, "no offsets"),
        ("--as u", 2, "--topic"),
    ] {
        shell.expect(&cluster, &format!("restore vault {flags}"), status, text);
    }
    assert_eq!(admin.list_topics().await.unwrap().len(), 2);

    shell.run(&cluster, "topic delete t --yes");
    // The newest backup lacks the topic.
    shell.run(&cluster, "backup vault");
    shell.expect(&cluster, "restore vault --topic t", 1, "--no-offsets");
    shell.run(&cluster, "restore vault --topic t --no-offsets");
    assert_eq!(committed(&cluster, "g", "t").await, None);
    shell.run(&cluster, "topic delete t --yes");
    shell.run(&cluster, "restore vault --topic t --offsets");
    assert_eq!(contents(&cluster, "t").await, before);
    let topic = admin.get_topic("t").await.unwrap();
    assert_eq!((topic.partitions.len(), topic.settings), (2, settings));
    assert_eq!(committed(&cluster, "g", "other").await, Some(2));
    shell.produce(&cluster, "t -p 0", "new\n");
    assert_eq!(shell.run(&cluster, "consume t --group h -e"), "3\nnew\n");

    shell.run(&cluster, "restore vault --topic t --as plain");
    shell.run(&cluster, "restore vault --topic t --as for-g --group g");
    assert_eq!(committed(&cluster, "g", "plain").await, None);
    assert_eq!(committed(&cluster, "g", "for-g").await, Some(3));
    assert_eq!(committed(&cluster, "h", "for-g").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_clusters_producer_ids_mean_nothing_to_live_transactions() {
    let (shell, old) = (Shell::new(), start(1, &[]).await);
    shell.run(&old, "topic create t --set transactions=true");
    let (mut producer, old_id) = first_producer(&old).await;
    for _ in 0..2 {
        store(&mut producer, "t", "aborted").await;
        producer.abort().await.unwrap();
        store(&mut producer, "t", "old").await;
        producer.commit().await.unwrap();
    }
    store(&mut producer, "t", "open").await;
    shell.run(&old, "backup vault");
    drop((producer, old));

    let mut cluster = start(1, &[]).await;
    shell.run(&cluster, "topic create live --set transactions=true");
    let (mut producer, new_id) = first_producer(&cluster).await;
    assert_eq!(new_id, old_id);
    store(&mut producer, "live", "across").await;
    shell.run(&cluster, "restore vault --topic t");
    shell.run(&cluster, "restore vault --topic t --as idle");
    store(&mut producer, "t", "new").await;
    assert_eq!(shell.run(&cluster, "consume t -e"), "old\nold\n");
    producer.commit().await.unwrap();
    store(&mut producer, "t", "aborted").await;
    producer.abort().await.unwrap();
    producer.close().await.unwrap();
    // Seals a segment while the producer table is empty.
    shell.run(&cluster, "topic alter idle --set segment_bytes=1MiB");
    add_megabytes(&cluster, "idle", 4).await;
    for is_crash in [true, false] {
        match is_crash {
            true => cluster.kill_all(),
            false => assert_eq!(cluster.stop(1), Some(0)),
        }
        cluster.start_all().await;
        assert_eq!(shell.run(&cluster, "consume t -e"), "old\nold\nnew\n");
        assert_eq!(shell.run(&cluster, "consume live -e"), "across\n");
        assert_eq!(shell.run(&cluster, "consume idle -n 2"), "old\nold\n");
    }

    shell.run(&cluster, "backup second");
    shell.run(&cluster, "restore second --topic t --as again");
    assert_eq!(shell.run(&cluster, "consume again -e"), "old\nold\nnew\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn until_cuts_the_log_and_aborts_what_was_open_then() {
    let (shell, cluster) = (Shell::new(), start(1, &[]).await);
    shell.run(&cluster, "topic create t --set transactions=true");
    shell.produce(&cluster, "t", "early\n");
    let mut producer = transactions::start(&cluster, "x").await;
    store(&mut producer, "t", "open then").await;
    shell.produce(&cluster, "t", "last\n");
    let until = last_time(&cluster, "t").await;
    producer.commit().await.unwrap();
    producer.close().await.unwrap();
    shell.produce(&cluster, "t", "mistake\n");
    shell.run(&cluster, "consume t --group g -e");
    shell.run(&cluster, "backup vault");

    shell.run(
        &cluster,
        &format!("restore vault --topic t --as u --until {until} --offsets"),
    );
    assert_eq!(
        contents(&cluster, "u").await.1[..3],
        contents(&cluster, "t").await.1[..3]
    );
    assert_eq!(committed(&cluster, "g", "u").await, Some(3));
    shell.produce(&cluster, "u", "new\n");
    assert_eq!(
        shell.run(&cluster, r"consume u -e -f %o=%s\n"),
        "0=early\n2=last\n4=new\n"
    );
    shell.run(&cluster, "restore vault --topic t --as empty --until -1h");
    assert_eq!(contents(&cluster, "empty").await, (0, Vec::new()));

    shell.expect(
        &cluster,
        "restore vault --topic t --as all --until now",
        0,
        "older than --until",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compacted_topic_keeps_its_gaps_and_refuses_an_earlier_time() {
    let (shell, cluster) = (Shell::new(), start(1, &[]).await);
    shell.run(&cluster, "topic create t --set cleanup_policy=compact");
    shell.produce(&cluster, "t -K =", "a=0\nb=0\n");
    let early = last_time(&cluster, "t").await;
    shell.produce(&cluster, "t -K =", "a=1\n");
    shell.run(&cluster, "topic compact t --wait");
    shell.produce(&cluster, "t -K =", "c=0\n");
    let late = last_time(&cluster, "t").await;
    shell.produce(&cluster, "t -K =", "c=1\n");
    shell.run(&cluster, "backup vault");

    let restore =
        |topic, name, until| format!("restore vault --topic {topic} --as {name} --until {until}");
    shell.expect(&cluster, &restore("t", "u", &early), 1, "too early");
    shell.run(&cluster, &restore("t", "u", &late));
    assert_eq!(
        shell.run(&cluster, r"consume u -e -f %o:%k=%s\n"),
        "1:b=0\n2:a=1\n3:c=0\n"
    );
    // The copy has the gaps, whether or not it was compacted here.
    shell.run(&cluster, "backup vault");
    shell.expect(&cluster, &restore("u", "v", &early), 1, "too early");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_restore_closes_only_its_topic_and_is_continued_or_removed() {
    let (shell, mut cluster) = (Shell::new(), Cluster::start().await);
    let admin = cluster.client().admin();
    shell.run(&cluster, "topic create t");
    add_megabytes(&cluster, "t", 6).await;
    shell.run(&cluster, "backup vault");
    for name in ["u", "unwanted"] {
        let restore = shell.start(
            &cluster,
            &format!("restore vault --topic t --as {name} --max-rate 1"),
        );
        let begun = async || admin.get_topic(name).await.is_ok();
        drop(restore.until("the topic exists", begun).await);
    }

    let address = format!("http://{}", cluster.servers()[0]);
    let mut log = LogServiceClient::connect(address).await.unwrap();
    let send = v1::SendRequest {
        topic: "u".into(),
        batch: batch_of(b"early").into_bytes(),
        ..Default::default()
    };
    let poll = v1::PollRequest {
        topic: "u".into(),
        ..Default::default()
    };
    for refusal in [
        log.send(send).await.unwrap_err(),
        log.poll(poll).await.unwrap_err(),
    ] {
        assert!(refusal.message().contains("is being restored"), "{refusal}");
    }
    shell.expect(
        &cluster,
        "restore vault --topic t --as u --until now",
        1,
        "run it again with these flags",
    );
    shell.run(&cluster, "consume t --group g -n 1 -f %o");
    shell.expect(&cluster, "backup second", 0, "\"u\" is being restored");
    shell.expect(
        &cluster,
        "backup second --keep 1",
        0,
        "--keep deleted nothing",
    );
    let grown = admin.add_partitions("u", 2, false).await.unwrap_err();
    assert!(grown.to_string().contains("is being restored"), "{grown}");
    shell.run(&cluster, "topic delete unwanted --yes");

    let mut restore = shell.start(&cluster, "restore vault --topic t --as u");
    restore.signal("STOP");
    cluster.kill_all();
    cluster.start_all().await;
    restore.signal("CONT");
    restore.finish(0, "continuing");
    assert!(contents(&cluster, "u").await == contents(&cluster, "t").await);
    shell.run(&cluster, "verify u");
    shell.run(&cluster, "topic create unwanted");
    shell.produce(&cluster, "unwanted", "open\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_of_formats_1_and_2_are_restored() {
    let (shell, mut cluster) = (Shell::new(), Cluster::start_kafka(&[]).await);
    copy_fixture(&shell, "backup-v1");
    copy_fixture(&shell, "backup-v2");
    shell.run(
        &cluster,
        "restore backup-v1 --allow-open --topic kept --offsets",
    );
    assert_eq!(
        shell.run(&cluster, "consume kept --group billing -e"),
        "c\nidempotent\n"
    );
    shell.run(&cluster, "restore backup-v2 --allow-open --topic packed");
    packed::check(&cluster).await;
    transactions::write(&mut cluster).await;
    restored_topic::write(&cluster);
    restored_topic::check(&cluster);
    let client = cluster.client().with_isolation(Isolation::Committed);
    let reply = client.poll("ledger-again", 0, Position::First, PollOptions::default());
    assert_eq!(reply.await.unwrap().aborted.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tiered_topic_is_restored_without_a_bucket() {
    let (shell, old) = (Shell::new(), start(1, &[]).await);
    let bucket = shell.path("bucket");
    std::fs::create_dir(&bucket).unwrap();
    shell.run(&old, &format!("cluster tiering {}", bucket.display()));
    shell.run(
        &old,
        "topic create t --set tiered=true --set segment_bytes=1MiB --set local_retention_bytes=0",
    );
    add_megabytes(&old, "t", 3).await;
    eventually!(
        "a segment is only in the bucket",
        shell.json(&old, "topic describe t"),
        |described| {
            described["partitions"][0]["replicas"][0]["history"]["local_start_offset"].as_u64()
                > Some(0)
        }
    )
    .await;
    shell.run(&old, "backup vault");
    let before = contents(&old, "t").await;
    drop(old);

    let cluster = start(1, &[]).await;
    for (flags, name) in [("", "t"), ("--topic t --as u", "u")] {
        shell.expect(
            &cluster,
            &format!("restore vault {flags}"),
            0,
            "has no bucket",
        );
        assert!(contents(&cluster, name).await == before, "other contents");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_of_the_consumer_protocol_keeps_its_offsets_and_its_members_are_not_overruled() {
    const NAME: &str = "reconciling";
    let (shell, cluster) = (Shell::new(), Cluster::start_kafka(&[]).await);
    cluster
        .wait_version(imprint_node_base::version::LATEST)
        .await;
    consumer_protocol::write(&cluster).await;
    shell.produce(&cluster, NAME, "read\nunread\n");
    consumer_protocol::commit(&cluster, 1).await;
    shell.run(&cluster, "backup vault");

    let restore = format!("restore vault --topic {NAME} --as copy");
    shell.expect(&cluster, &format!("{restore} --offsets"), 1, "has members");
    shell.run(&cluster, &restore);
    consumer_protocol::check(&cluster).await;
    assert_eq!(committed(&cluster, NAME, NAME).await, Some(1));
    drop(cluster);

    let cluster = Cluster::start_kafka(&[]).await;
    shell.run(&cluster, "restore vault");
    let group = cluster.client().groups().describe(NAME).await.unwrap();
    assert_eq!(
        (group.members.len(), group.partitions[0].next_offset),
        (0, Some(1))
    );
    consumer_protocol::join(&cluster).await;
    assert_eq!(committed(&cluster, NAME, NAME).await, Some(1));
    consumer_protocol::commit(&cluster, 2).await;
    assert_eq!(committed(&cluster, NAME, NAME).await, Some(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn until_finds_the_topic_that_had_the_name_at_that_time() {
    let (shell, cluster) = (Shell::new(), start(1, &[]).await);
    shell.run(&cluster, "topic create t");
    shell.produce(&cluster, "t", "first\n");
    let until = last_time(&cluster, "t").await;
    shell.produce(&cluster, "t", "later\n");
    let earlier = shell.json(&cluster, "backup vault");
    shell.run(&cluster, "topic delete t --yes");
    shell.run(&cluster, "topic create t");
    shell.produce(&cluster, "t", "second\n");
    shell.run(&cluster, "backup vault");
    let newest = shell.json(&cluster, "backup vault");

    let [earlier, newest] = [&earlier, &newest].map(|one| one["backup"].as_str().unwrap());
    let restore = format!("restore vault --topic t --as u --until {until}");
    shell.expect(
        &cluster,
        &format!("{restore} --backup {newest}"),
        2,
        earlier,
    );
    shell.expect(&cluster, &restore, 0, "deleted and created again");
    assert_eq!(shell.run(&cluster, "consume u -e"), "first\n");
    shell.expect(
        &cluster,
        "restore vault --topic t --as v --until -1h",
        0,
        "has no message",
    );
}
