//! Data directories of earlier versions stay readable, and life goes on in them.

use std::ops::Range;
use std::path::{Path, PathBuf};

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::fixture::{
    self, Contents, Expected, TOPIC, clients, delays, kafka_parity, mirrored, moved, ordered,
    returned, standby, transactions,
};
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::ledger::Ledger;
use imprint_cluster_tests::load::Load;
use imprint_cluster_tests::tamper::{copy_dir, files_below};
use imprint_corpus::eventually;

use super::recovered::run;

mod defaults;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_earlier_data_directory_is_read_back_and_appended_to() {
    let fixtures = fixture::all();
    assert!(!fixtures.is_empty(), "none is there");
    for dir in fixtures {
        eprintln!("{}", dir.display());
        let expected = Expected::read(&dir);
        assert!(!expected.messages.is_empty(), "{}", dir.display());
        let mut cluster = Cluster::prepare().await;
        for node in &cluster.nodes {
            copy_dir(&dir.join(format!("node-{}", node.id)), &node.data_dir);
        }
        fixture::tiered::copy_bucket(&dir, cluster.dir());
        cluster.enable_kafka();
        cluster.start_all().await;
        let topic = cluster.client().admin().get_topic(TOPIC).await;
        let topic = topic.expect("the topic is known");
        let mut before = Ledger::default();
        expected.add_to(&mut before);
        hold_audit(&cluster, &topic, &before).await;
        let contents = Contents::of(&dir);
        if contents < Contents::Version6 {
            let status = cluster.client().admin().status().await.unwrap();
            assert_eq!(kafka_parity::cluster_id(&cluster), status.cluster_id);
        }
        if contents >= Contents::Version5 {
            mirrored::check(&cluster).await;
        }
        if contents >= Contents::Version3 {
            moved::check(&cluster).await;
        }
        fixture::check_features(&cluster, contents).await;
        if contents >= Contents::Version2 {
            clients::check(&cluster).await;
        }

        let load = Load::start(&cluster, TOPIC, 2);
        load.wait_for(50).await;
        let mut ledger = load.finish().await;
        expected.add_to(&mut ledger);
        hold_audit(&cluster, &topic, &ledger).await;
        if contents >= Contents::Version3 {
            fixture::users::check(&mut cluster).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_state_of_version_6_is_read_back_and_restored() {
    check_version_6(&path_of("node-v6")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_state_of_release_0_1_6_is_read_back_and_restored() {
    let dir = path_of("node-v6-0.1.6");
    if std::env::var_os("WRITE_NODE_FIXTURE").is_some() {
        write_version_6(&dir).await;
    }
    check_version_6(&dir).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_returned_replicas_of_release_0_1_6_are_whole_and_record_their_synced_offsets() {
    let dir = path_of("returned-0.1.6");
    if std::env::var_os("WRITE_NODE_FIXTURE").is_some() {
        write_returned(&dir).await;
    }
    let mut cluster = Cluster::prepare().await;
    for node in &cluster.nodes {
        copy_dir(&dir.join(format!("node-{}", node.id)), &node.data_dir);
    }
    // Node 1 kept its replica.
    assert_eq!(returned::synced_offsets(&cluster, 1), [returned::END, 0, 0]);
    cluster.start_all().await;
    returned::check_synced(&cluster).await;
    returned::check_records(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_state_of_version_7_is_read_back() {
    check_version_7(&path_of("node-v7")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_state_and_the_indexes_of_release_0_1_7_are_read_back() {
    let dir = path_of("node-v7-0.1.7");
    if std::env::var_os("WRITE_NODE_FIXTURE").is_some() {
        write_version_7(&dir).await;
    }
    let cluster = check_version_7(&dir).await;
    check_indexed(&cluster, &dir.join("data")).await;
}

async fn check_version_7(dir: &Path) -> Cluster {
    assert!(has_appended_history(&dir.join("data")));
    let cluster = start_one_node(Some(&dir.join("data"))).await;
    cluster.wait_serves("counted", 1).await;
    let read = run(&cluster, "consume counted -n 40");
    assert!(read.contains("first") && read.contains("last"));
    let warning = "topic reduced has 1 of its 3 replicas since `imprint cluster recover`. Once";
    let health = String::from_utf8(cluster.imprint(&["cluster", "health"]).stdout).unwrap();
    assert!(health.contains(warning), "{health}");
    wait_for_drilled_group(&cluster).await;
    super::mirror::says(&cluster, "topic delete counted --yes", 1, "protected=true");
    ordered::check_configs(&cluster).await;
    ordered::finish(&cluster).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_5_is_restored_with_its_key_order() {
    restore_format_5(&path_of("backup-v5")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_release_0_1_7_is_restored_with_its_key_order_and_protection() {
    let dir = path_of("backup-v5-0.1.7");
    if std::env::var_os("WRITE_NODE_FIXTURE").is_some() {
        std::fs::create_dir(&dir).expect("a released fixture never changes");
        let cluster = start_one_node(None).await;
        ordered::write(&cluster).await;
        run(&cluster, "topic alter ordered --set protected=true");
        cluster.imprint_ok(&["backup", dir.to_str().unwrap()]);
    }
    let cluster = restore_format_5(&dir).await;
    super::mirror::says(&cluster, "topic delete ordered --yes", 1, "protected=true");
}

async fn restore_format_5(dir: &Path) -> Cluster {
    let cluster = start_one_node(None).await;
    cluster.imprint_ok(&["restore", dir.to_str().unwrap()]);
    ordered::check_configs(&cluster).await;
    ordered::finish(&cluster).await;
    cluster
}

fn path_of(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fixtures")
        .join(name)
}

async fn check_version_6(dir: &Path) {
    let cluster = start_one_node(Some(&dir.join("data"))).await;
    kafka_parity::check(&cluster).await;
    let id = std::fs::read_to_string(dir.join("kafka-cluster-id")).unwrap();
    assert_eq!(kafka_parity::cluster_id(&cluster), id);
    standby::check(&cluster);
    delays::check(&cluster).await;
    drop(cluster);

    let cluster = start_one_node(None).await;
    cluster.imprint_ok(&[
        "restore",
        "--allow-open",
        dir.join("backup").to_str().unwrap(),
    ]);
    kafka_parity::check_offsets(&cluster).await;
    delays::check(&cluster).await;
}

pub(super) async fn start_one_node(data: Option<&Path>) -> Cluster {
    let mut cluster = Cluster::prepare_growing(1, 0).await;
    if let Some(data) = data {
        copy_dir(data, &cluster.node(1).data_dir);
    }
    cluster.set(&[mirrored::SOURCES]);
    cluster.enable_kafka();
    cluster.start_all().await;
    cluster
}

async fn write_version_6(dir: &Path) {
    let _pair = Cluster::lock_pair();
    let mut cluster = start_one_node(None).await;
    kafka_parity::create_topic(&cluster);
    kafka_parity::write(&cluster).await;
    kafka_parity::check(&cluster).await;
    delays::write(&cluster).await;
    standby::write(&cluster).await;
    std::fs::create_dir(dir).expect("a released fixture never changes");
    std::fs::write(
        dir.join("kafka-cluster-id"),
        kafka_parity::cluster_id(&cluster),
    )
    .unwrap();
    cluster.imprint_ok(&["backup", dir.join("backup").to_str().unwrap()]);
    assert_eq!(cluster.stop(1), Some(0));
    fixture::copy_data_dir(&cluster.node(1).data_dir, &dir.join("data"));
}

async fn write_version_7(dir: &Path) {
    let _pair = Cluster::lock_pair();
    std::fs::create_dir(dir).expect("a released fixture never changes");
    let mut cluster = Cluster::start().await;
    run(&cluster, "topic create chosen reduced -r 3");
    cluster.wait_serves("reduced", 1).await;
    cluster.kill_all();
    let data = cluster.node(1).data_dir.clone();
    run(
        &cluster,
        &format!("cluster recover {} --yes", data.display()),
    );
    cluster.set(&[mirrored::SOURCES, super::mirror::QUICK]);
    cluster.start_node(1);
    let chosen = ["topic", "set-replication", "chosen", "1"];
    eventually!(
        "a factor is chosen",
        cluster.imprint_at(1, &chosen),
        |output| output.status.success()
    )
    .await;
    let settings = "--set segment_bytes=64KiB --set compress_history=true --set retention_in_kafka_bytes=true --set retention_bytes=1GiB --set protected=true";
    let (input, line) = (cluster.dir().join("input"), format!("{:3000}\n", 0));
    std::fs::write(&input, format!("first\n{}last\n", line.repeat(38))).unwrap();
    run(&cluster, &format!("topic create counted -r 1 {settings}"));
    run(
        &cluster,
        &format!("produce counted --batch 4 --file {}", input.display()),
    );
    eventually!("a segment is history", has_appended_history(&data)).await;
    write_drilled_group(&cluster, &input).await;
    write_indexed(&cluster).await;
    ordered::write(&cluster).await;
    assert_eq!(cluster.stop(1), Some(0));
    fixture::copy_data_dir(&data, &dir.join("data"));
}

fn indexed_lines(numbers: Range<u32>) -> String {
    String::from_iter(numbers.map(|number| format!("{number:3000}\n")))
}

/// Two closed segments of several index blocks each, with an aborted transaction at offsets 30 and 31.
async fn write_indexed(cluster: &Cluster) {
    run(
        cluster,
        "topic create indexed -r 1 --set segment_bytes=128KiB",
    );
    let produce = |numbers| {
        let input = cluster.dir().join("indexed");
        std::fs::write(&input, indexed_lines(numbers)).unwrap();
        let line = format!("produce indexed --batch 4 --file {}", input.display());
        run(cluster, &line);
    };
    produce(0..30);
    let mut producer = transactions::start(cluster, "indexed").await;
    transactions::store(&mut producer, "indexed", "aborted").await;
    producer.abort().await.unwrap();
    producer.close().await.unwrap();
    assert_eq!(run(cluster, "consume indexed -e"), indexed_lines(0..30));
    produce(30..90);
}

/// Searches by offset and by time, and the aborted transaction, are answered without rebuilding the indexes in `fixture`.
async fn check_indexed(cluster: &Cluster, fixture: &Path) {
    assert!(run(cluster, "consume indexed -e") == indexed_lines(0..90));
    let client = cluster.client();
    for (offset, number) in [(5, 5), (29, 29), (30, 30), (65, 63), (91, 89)] {
        let line = format!("consume indexed --from {offset} -n 1");
        assert!(run(cluster, &line) == indexed_lines(number..number + 1));
    }
    let mut consumer = client
        .consumer("indexed", Default::default())
        .await
        .unwrap();
    let mut stamps = Vec::new();
    while stamps.len() < 90 {
        let fetched = consumer.next().await.unwrap().unwrap();
        stamps.extend(fetched.records().map(|it| (it.timestamp_us, it.offset)));
    }
    stamps.dedup_by_key(|(time, _)| *time);
    for (time, offset) in stamps {
        let found = client.offsets_for_time("indexed", &[0], time).await;
        assert_eq!(found.unwrap()[0].offset, offset);
    }

    let topic = client.admin().get_topic("indexed").await.unwrap();
    let replica = format!("groups/{:020}", topic.partitions[0].partition_id);
    let mut indexes = files_below(&fixture.join(replica));
    indexes.retain(|path| path.extension().is_some_and(|it| it == "idx"));
    assert!(indexes.len() >= 2, "{indexes:?}");
    for path in indexes {
        let now = cluster
            .node(1)
            .data_dir
            .join(path.strip_prefix(fixture).unwrap());
        assert_eq!(std::fs::read(now).unwrap(), std::fs::read(path).unwrap());
    }
}

/// A link that has noted its source's position of a group, which has then read on here. The source is gone afterwards.
async fn write_drilled_group(cluster: &Cluster, input: &Path) {
    let source = start_one_node(None).await;
    run(&source, "topic create far");
    run(&source, &format!("produce far --file {}", input.display()));
    run(&source, "group seek drilled far --to 2 --yes");
    let address = format!("imprint = '{}'", source.servers()[0]);
    std::fs::write(cluster.dir().join("site.toml"), address).unwrap();
    run(cluster, "mirror create site --source site --topics far");
    let status = || run(cluster, "mirror status");
    eventually!("the group is copied", status().contains("mirroring")).await;
    run(cluster, "consume far -g drilled -n 3");
    wait_for_drilled_group(cluster).await;
}

async fn wait_for_drilled_group(cluster: &Cluster) {
    eventually!(
        "the group is named",
        run(cluster, "mirror status"),
        |status| status.contains("would skip 3 offset(s)")
    )
    .await;
}

/// Whether there are counts of Kafka's bytes, and a manifest with an appended change.
fn has_appended_history(data: &Path) -> bool {
    let files = files_below(data);
    let appended = |path: &PathBuf| {
        let bytes = std::fs::read(path).unwrap_or_default();
        // The head's second number counts the changes.
        bytes.starts_with(b"MANIFEST") && bytes[26] > 0
    };
    files.iter().any(|path| path.ends_with("kafka-bytes"))
        && files
            .iter()
            .filter(|path| path.ends_with("manifest.b"))
            .any(appended)
}

async fn write_returned(dir: &Path) {
    std::fs::create_dir(dir).expect("a released fixture never changes");
    let mut cluster = Cluster::start().await;
    returned::write(&cluster).await;
    cluster.kill(3);
    for id in [2, 1] {
        assert_eq!(cluster.stop(id), Some(0));
    }
    for node in &cluster.nodes {
        fixture::copy_data_dir(&node.data_dir, &dir.join(format!("node-{}", node.id)));
    }
}
