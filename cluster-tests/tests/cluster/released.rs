//! Today's binary beside the releases, which `scripts/released-binary.sh` builds from git history.

mod forwarded;
mod gaps;
mod indexes;
mod kills;
mod offline;
mod settings;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use imprint_client::Client;
use imprint_cluster_tests::apache_kafka::ApacheKafka;
use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::fixture::{
    self, Contents, clients, dead_letters, delays, kafka_group, kafka_records, mirrored, ordered,
    producers, queues, returned, schemas, standby, tiered, transactions, users,
};
use imprint_cluster_tests::hold::{hold_audit, served, verify_equal};
use imprint_cluster_tests::load::{Load, Pace};
use imprint_cluster_tests::tamper::files_below;
use imprint_corpus::eventually;
use imprint_node_base::version::{LATEST, SERVED_FROM};

use crate::kafka_clients::five_nodes;
use crate::kafka_clients::mirror::{brisk, steps};
use crate::kafka_clients::sizes::{assert_stored, cluster_with_limit, produce_similar_json};
use crate::mirror::{QUICK, ok, says, wait_says, wait_state};
use crate::mixed_versions::{TOPIC, refused_envelopes, restart_with, upgrade_at_once};

/// The variables that name the binaries of the last release, and of the releases of logical versions 8 to 2.
pub const LAST: &str = "CLUSTER_TESTS_RELEASED_BIN";
pub const VERSION_8: &str = "CLUSTER_TESTS_VERSION_8_BIN";
pub const VERSION_7: &str = "CLUSTER_TESTS_VERSION_7_BIN";
pub const VERSION_6: &str = "CLUSTER_TESTS_VERSION_6_BIN";
pub const VERSION_5: &str = "CLUSTER_TESTS_VERSION_5_BIN";
pub const VERSION_4: &str = "CLUSTER_TESTS_VERSION_4_BIN";
pub const VERSION_3: &str = "CLUSTER_TESTS_VERSION_3_BIN";
pub const VERSION_2: &str = "CLUSTER_TESTS_VERSION_2_BIN";

pub fn binary_in(variable: &str) -> PathBuf {
    let path = std::env::var_os(variable);
    path.unwrap_or_else(|| panic!("{variable} is not set"))
        .into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn an_upgrade_from_version_2_keeps_groups_and_producers() {
    let released = binary_in(VERSION_2);
    let mut cluster = Cluster::start_all_with(&released).await;
    clients::write(&cluster).await;
    upgrade_at_once(&mut cluster, released).await;
    clients::check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn an_upgrade_from_version_3_keeps_kafka_groups_and_transactions() {
    let released = binary_in(VERSION_3);
    let mut cluster = Cluster::prepare().await;
    (1..=3).for_each(|id| cluster.use_binary(id, released.clone()));
    cluster.enable_kafka();
    cluster.start_all().await;
    cluster.wait_version(3).await;
    clients::write(&cluster).await;
    kafka_group::write(&cluster).await;
    kafka_records::write(&cluster).await;
    transactions::write(&mut cluster).await;
    upgrade_at_once(&mut cluster, released).await;
    clients::check(&cluster).await;
    kafka_group::check(&cluster).await;
    kafka_records::check(&cluster).await;
    transactions::check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn an_upgrade_from_version_4_keeps_the_state_of_every_feature() {
    upgrade_with_features(binary_in(VERSION_4), 4, Contents::Version4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn an_upgrade_from_version_5_keeps_the_state_of_every_feature() {
    upgrade_with_features(binary_in(VERSION_5), 5, Contents::Version5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn an_upgrade_from_version_6_keeps_the_state_of_every_feature() {
    upgrade_with_features(binary_in(VERSION_6), 6, Contents::Version6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn a_rolling_upgrade_from_version_7_is_rolled_back_and_calls_are_forwarded_both_ways() {
    upgrade_with_features(binary_in(VERSION_7), 7, Contents::Version6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn a_rolling_upgrade_from_the_last_release_is_rolled_back_and_calls_are_forwarded_both_ways()
{
    upgrade_with_features(binary_in(LAST), 9, Contents::Version6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn a_rolling_upgrade_from_version_8_is_rolled_back_and_calls_are_forwarded_both_ways() {
    upgrade_with_features(binary_in(VERSION_8), 8, Contents::Version6).await;
}

/// Both releases apply the controller's log, so they must agree on each change of a protected topic.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn key_order_and_protection_survive_an_upgrade_from_version_7() {
    let (released, mut cluster) = (binary_in(VERSION_7), Cluster::prepare().await);
    (1..=3).for_each(|id| cluster.use_binary(id, released.clone()));
    cluster.enable_kafka();
    cluster.start_all().await;
    cluster.wait_version(7).await;
    clients::write(&cluster).await;
    ordered::write(&cluster).await;
    ok(
        &cluster,
        "topic create kept open --set retention_bytes=1GiB",
    );
    ok(&cluster, "topic alter kept --set protected=true");
    // Only the release accepts this.
    ok(&cluster, "topic alter kept --set segment_ms=1h");
    cluster.set(&[("IMPRINT_CLUSTER_MAX_VERSION", "7")]);
    let after_restart = async |cluster: &Cluster, pass, id: u64| {
        ordered::check(cluster).await;
        says(cluster, "topic delete kept --yes", 1, "protected=true");
        if matches!(pass, Pass::Rollback) {
            return;
        }
        let span = format!("segment_ms={}", 1000 - id);
        for (topic, status) in [("kept", 1), ("open", 0)] {
            let output = cluster.imprint_at(id, &["topic", "alter", topic, "--set", &span]);
            assert_eq!(output.status.code(), Some(status), "{output:?}");
        }
        for node in &cluster.nodes {
            let client = Client::connect(&[&node.client], Default::default()).unwrap();
            let topics = client.admin().list_topics().await.unwrap();
            let span_of = |name| {
                let topic = topics.iter().find(|topic| topic.name == name).unwrap();
                topic.settings["segment_ms"].parse::<u64>().unwrap()
            };
            assert_eq!(["kept", "open"].map(span_of), [3_600_000, 1000 - id]);
        }
    };
    upgrade_under_load(&mut cluster, released, after_restart).await;
    ordered::check_configs(&cluster).await;
    ordered::finish(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn waiting_jobs_a_standby_and_returned_replicas_survive_an_upgrade_from_version_6() {
    let (_pair, released) = (Cluster::lock_pair(), binary_in(VERSION_6));
    let mut cluster = Cluster::prepare().await;
    (1..=3).for_each(|id| cluster.use_binary(id, released.clone()));
    cluster.set(&[mirrored::SOURCES]);
    cluster.start_all().await;
    clients::write(&cluster).await;
    delays::write(&cluster).await;
    standby::write(&cluster).await;
    returned::write(&cluster).await;
    upgrade_at_once(&mut cluster, released).await;
    delays::check(&cluster).await;
    standby::check(&cluster);
    returned::check_records(&cluster).await;
    returned::check_synced(&cluster).await;
}

/// In a rolling upgrade, the logical version is held at the release's `version` until the last pass, so every node can go back.
async fn upgrade_with_features(released: PathBuf, version: u32, contents: Contents) {
    let mut cluster = Cluster::prepare().await;
    (1..=3).for_each(|id| cluster.use_binary(id, released.clone()));
    cluster.set(&[producers::LIMIT]);
    cluster.enable_kafka();
    cluster.start_all().await;
    cluster.wait_version(version).await;
    fixture::write_features(&mut cluster, contents).await;
    let after_restart = async |cluster: &Cluster, pass, id| match (pass, id) {
        // Node 1 is the only one with its binary.
        (Pass::Upgrade | Pass::Rollback, 1) => {
            for (via, leader) in [(1, 3), (3, 1)] {
                forwarded::exercise(cluster, &format!("{pass:?}-{via}"), via, leader).await;
            }
        }
        (Pass::Rollback, 3) => {
            queues::check(cluster).await;
            dead_letters::check(cluster).await;
            tiered::check(cluster);
            cluster.imprint_ok(&["verify", "--timeout", "60s"]);
        }
        _ => {}
    };
    match version < SERVED_FROM {
        true => upgrade_at_once(&mut cluster, released).await,
        false => {
            cluster.set(&[("IMPRINT_CLUSTER_MAX_VERSION", &version.to_string())]);
            upgrade_under_load(&mut cluster, released, after_restart).await;
        }
    }
    fixture::check_features(&cluster, contents).await;
    users::check(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn the_mirrors_of_version_5_keep_what_kafka_keeps() {
    let (kafka, mut cluster) = (
        ApacheKafka::start_with(brisk(1)),
        Cluster::prepare_growing(1, 0).await,
    );
    let (source, topics) = (kafka.bootstrap(), ["done", "small", "table"]);
    let create = "create done 1 1; write done 5; create table 1 1 cleanup.policy=compact; batches table 0 30; commit app table 9; \
                  create small 1 1 retention.bytes=400000 segment.bytes=1048576; batches small 0 5000";
    steps(&source, create).await;
    cluster.use_binary(1, binary_in(VERSION_5));
    cluster.set(&[QUICK, ("IMPRINT_STORAGE_RETENTION_CHECK", "300ms")]);
    cluster.start_all().await;
    cluster.wait_version(5).await;
    ok(
        &cluster,
        &format!("mirror create old --kafka {source} --topics *"),
    );
    wait_state(&cluster, &topics, "mirroring").await;
    ok(&cluster, "mirror promote done");
    steps(&source, "set table cleanup.policy=delete").await;
    wait_says(&cluster, "mirror status", "mirror accept").await;

    assert_eq!(cluster.stop(1), Some(0));
    cluster.use_binary(1, binary());
    cluster.start_all().await;
    cluster.wait_version(LATEST).await;
    steps(&source, "batches small 0 10; dissolve app").await;
    says(&cluster, "mirror promote *", 1, "mirror accept");
    ok(&cluster, "mirror accept * --yes");
    ok(&cluster, "mirror promote *");
    wait_says(&cluster, "topic describe small", "what its source would").await;
    let count = |topic| {
        ok(&cluster, &format!("consume {topic} -g app -e"))
            .lines()
            .count()
    };
    assert_eq!(topics.map(count), [5, 5010, 30]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn mirroring_compression_and_schemas_go_on_during_an_upgrade_from_version_7() {
    upgrade_while_mirroring(binary_in(VERSION_7), 7).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn mirroring_compression_and_schemas_go_on_during_an_upgrade_from_the_last_release() {
    upgrade_while_mirroring(binary_in(LAST), 9).await;
}

async fn upgrade_while_mirroring(released: PathBuf, version: u32) {
    let _pair = Cluster::lock_pair();
    let mut source = Cluster::prepare_growing(1, 0).await;
    source.use_binary(1, released.clone());
    source.start_all().await;
    let mut cluster = Cluster::prepare().await;
    (1..=3).for_each(|id| cluster.use_binary(id, released.clone()));
    cluster.set(&[QUICK, ("IMPRINT_CLUSTER_MAX_VERSION", &version.to_string())]);
    cluster.start_all().await;
    cluster.wait_version(version).await;
    ok(&cluster, "leader balance off");
    clients::write(&cluster).await;
    schemas::write(&cluster);
    tiered::write(&cluster).await;
    ok(&source, "topic create far");
    let address = &source.node(1).client;
    ok(
        &cluster,
        &format!("mirror create main --imprint {address} --topics far,Upgrade-*,Rollback-*"),
    );
    wait_state(&cluster, &["far"], "mirroring").await;
    let settings = [("segment_bytes", "64KiB"), ("compress_history", "true")];
    let compressed = cluster.create_topic("compressed", &settings).await;
    let pace = Pace {
        payload_bytes: 2000,
        pause: Duration::from_millis(50),
    };
    let at_source = Load::start_paced(&source, "far", 1, pace);
    let load = Load::start_paced(&cluster, "compressed", 1, pace);

    let after_restart = async |cluster: &Cluster, pass, id| {
        // Node 1 is the only one with its binary.
        if let (Pass::Upgrade | Pass::Rollback, 1) = (pass, id) {
            for (via, leader) in [(1, 3), (3, 1)] {
                let name = format!("{pass:?}-{via}");
                forwarded::exercise_version_5(cluster, &source, &name, via, leader).await;
            }
        }
        for topic in ["far", "compressed"] {
            ok(cluster, &format!("leader transfer {topic} --to {id}"));
        }
        let (admin, sent) = (cluster.client().admin(), at_source.acknowledged());
        let mut saved_before = None;
        eventually!("the restarted node compresses a further segment", {
            let partitions = admin.describe_partitions("compressed").await.unwrap();
            let histories = partitions[0].replicas.iter().flat_map(|one| &one.history);
            let saved = histories
                .map(|one| one.plain_bytes.saturating_sub(one.bytes))
                .max();
            saved > *saved_before.get_or_insert(saved)
        })
        .await;
        eventually!(
            "the restarted node copies from the source",
            cluster.client().offsets("far", &[], None).await,
            |offsets| {
                offsets
                    .as_ref()
                    .is_ok_and(|offsets| offsets[0].end_offset > sent)
            }
        )
        .await
        .unwrap();
    };
    upgrade_under_load(&mut cluster, released, after_restart).await;

    let (sent, written) = (at_source.finish().await, load.finish().await);
    served(&cluster, &compressed, &written).await;
    verify_equal(&cluster, "compressed").await;
    ok(&cluster, "mirror promote far");
    let expected: String = sent
        .by_offset()
        .values()
        .map(|text| text.clone() + "\n")
        .collect();
    for id in 1..=3 {
        assert!(
            ok(&cluster, &format!("consume far -e --at {id}")) == expected,
            "node {id}"
        );
    }
    // The fixture took four ids, and each of the four routes one. From logical version 9, ids skip ahead after a link.
    assert!(matches!(schemas::check(&cluster), 9 | 1_000_009..));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn the_objects_of_version_4_are_read_and_expire() {
    read_and_expire_objects(&binary_in(VERSION_4)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn the_objects_of_version_5_are_read_and_expire() {
    read_and_expire_objects(&binary_in(VERSION_5)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn the_objects_of_version_6_are_read_and_expire() {
    read_and_expire_objects(&binary_in(VERSION_6)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn the_objects_of_the_last_release_are_read_and_expire() {
    read_and_expire_objects(&binary_in(LAST)).await;
}

async fn read_and_expire_objects(released: &Path) {
    let mut cluster = Cluster::start_all_with(released).await;
    tiered::write(&cluster).await;
    cluster.kill_all();
    (1..=3).for_each(|id| cluster.use_binary(id, binary()));
    cluster.set(&[
        ("IMPRINT_TIER_SWEEP_INTERVAL", "200ms"),
        ("IMPRINT_STORAGE_RETENTION_CHECK", "200ms"),
    ]);
    cluster.start_all().await;
    cluster.wait_version(LATEST).await;
    tiered::check(&cluster);
    cluster.imprint_ok(&[
        "topic",
        "alter",
        tiered::TOPIC,
        "--set",
        "retention_ms=1ms",
        "-y",
    ]);
    eventually!(
        "only claims are left",
        imprint_cluster_tests::tamper::files_below(&cluster.dir().join("bucket")),
        |files| files.iter().all(|file| file.extension().is_none())
    )
    .await;
}

#[derive(Debug, Clone, Copy)]
enum Pass {
    Upgrade,
    Rollback,
    Completion,
}

/// Upgrades the nodes, rolls them back, and upgrades them with default settings. `after_restart` gets the pass and the node.
async fn upgrade_under_load(
    cluster: &mut Cluster,
    released: PathBuf,
    after_restart: impl AsyncFn(&Cluster, Pass, u64),
) {
    let settings = [("segment_bytes", "64KiB")];
    let topic = cluster.create_topic(TOPIC, &settings).await;
    let load = Load::start(cluster, TOPIC, 3);
    for (pass, program) in [
        (Pass::Upgrade, binary()),
        (Pass::Rollback, released.clone()),
        (Pass::Completion, binary()),
    ] {
        if matches!(pass, Pass::Completion) {
            cluster.set(&[]);
        }
        for id in 1..=3 {
            restart_with(cluster, &load, id, program.clone()).await;
            cluster.imprint_ok(&["cluster", "wait-ready", "--timeout", "60s"]);
            after_restart(cluster, pass, id).await;
            for id in 1..=3 {
                let refused = refused_envelopes(cluster, id);
                assert!(refused.is_empty(), "node {id} cannot read {refused:?}");
            }
        }
    }
    cluster.wait_version(LATEST).await;
    let ledger = load.finish().await;
    hold_audit(cluster, &topic, &ledger).await;
    clients::check(cluster).await;

    // The released client reads the same, and understands today's errors.
    let run_released = |args: &[&str]| {
        let mut command = Command::new(&released);
        command.env("IMPRINT_SERVER", cluster.servers().join(","));
        command.args(args).output().expect("it runs")
    };
    let consume = ["consume", TOPIC, "--exit-at-end"];
    assert!(run_released(&consume).stdout == cluster.imprint_ok(&consume));
    let missing = run_released(&["topic", "describe", "missing"]);
    assert_eq!(missing.status.code(), Some(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary and Java"]
async fn released_tools_read_and_back_up_packed_batches() {
    let (released, dir) = (binary_in(VERSION_3), tempfile::TempDir::new().unwrap());
    let run = |program: &Path, cluster: &Cluster, line: &str, status: i32| {
        run_in(dir.path(), program, cluster, line, status)
    };
    let current = binary().canonicalize().unwrap();
    let cluster = cluster_with_limit("1048588").await;
    let lines = produce_similar_json(&cluster).await + "plain\n";
    std::fs::write(dir.path().join("plain"), "plain\n").unwrap();
    run(&released, &cluster, "produce t --file plain", 0);
    assert!(run(&released, &cluster, "consume t -e", 0).0 == lines.as_bytes());

    // The release reuses no chunk with packed batches, though this one ends with a batch that it finds in the log.
    run(&current, &cluster, "backup packed", 0);
    let (_, refusal) = run(&released, &cluster, "restore packed --verify", 1);
    assert!(refusal.contains("format 2"), "{refusal}");
    run(&released, &cluster, "backup packed", 0);
    run(&released, &cluster, "restore packed --verify", 0);

    // Today's tool reuses the release's chunks, and fills a gap between them wherever they cut a packed batch.
    run(&released, &cluster, "backup expanded", 0);
    let mut chunks = files_below(&dir.path().join("expanded/data"));
    chunks.sort();
    assert!(chunks.len() > 2, "{chunks:?}");
    std::fs::remove_file(&chunks[chunks.len() - 2]).unwrap();
    run(&current, &cluster, "backup expanded", 0);
    run(&current, &cluster, "backup new", 0);
    drop(cluster);

    let cluster = Cluster::start_all_with(&released).await;
    let (_, refusal) = run(&current, &cluster, "restore new", 1);
    assert!(refusal.contains("need logical version 4"), "{refusal}");
    drop(cluster);
    for store in ["packed", "expanded"] {
        // The pieces of an expansion are larger than this.
        let cluster = Cluster::start_with(&[("IMPRINT_LIMITS_MAX_BATCH_BYTES", "2MiB")]).await;
        run(&current, &cluster, &format!("restore {store}"), 0);
        assert_stored(&cluster, &lines);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn an_upgrade_compacts_nothing_until_told_and_the_release_then_reads_past_gaps() {
    let (released, dir) = (binary_in(VERSION_3), tempfile::TempDir::new().unwrap());
    let current = binary().canonicalize().unwrap();
    let mut cluster = Cluster::start_all_with(&released).await;
    cluster.wait_version(3).await;
    let text = |program: &Path, cluster: &Cluster, line: &str, status: i32| {
        let (stdout, stderr) = run_in(dir.path(), program, cluster, line, status);
        match status {
            0 => String::from_utf8(stdout).unwrap(),
            _ => stderr,
        }
    };
    let settings = [
        ("cleanup_policy", "compact"),
        ("transactions", "true"),
        ("segment_ms", "100"),
    ];
    cluster.create_topic("t", &settings).await;
    std::fs::write(dir.path().join("lines"), "a=0\nb=1\nc=2\na=3\nc=4\n").unwrap();
    text(&released, &cluster, "produce t -K = --file lines", 0);
    let mut producer = transactions::start(&cluster, "aborts").await;
    transactions::store(&mut producer, "t", "aborted").await;
    producer.abort().await.unwrap();
    producer.close().await.unwrap();
    for id in 1..=3 {
        assert_eq!(cluster.stop(id), Some(0));
        cluster.use_binary(id, binary());
    }
    cluster.start_all().await;
    cluster.wait_version(LATEST).await;

    let consume = "consume t -e --isolation uncommitted";
    let enable = "cluster features enable compaction";
    for step in [enable, "topic alter t --set compaction=true --yes"] {
        let described = text(&current, &cluster, "topic describe t", 0);
        assert!(described.contains("nothing is compacted"), "{described}");
        assert!(!cluster.imprint(&["topic", "compact", "t"]).status.success());
        text(&released, &cluster, "backup vault", 0);
        let all = text(&released, &cluster, consume, 0);
        assert_eq!(all, "0\n1\n2\n3\n4\naborted\n");
        text(&current, &cluster, step, 0);
    }
    text(&current, &cluster, "topic compact t --wait", 0);
    // Offsets 0, 2 and 5 are removed, and only a marker follows.
    for line in [consume, "consume t -e"] {
        eventually!(
            "the release reads what is left",
            text(&released, &cluster, line, 0),
            |text| *text == "1\n3\n4\n"
        )
        .await;
    }
    assert_eq!(text(&released, &cluster, "consume t -e --from 5", 0), "");
    let refusal = text(&released, &cluster, "backup vault", 1);
    assert!(refusal.contains("cannot copy a compacted log"), "{refusal}");
    text(&current, &cluster, "backup vault", 0);
    drop(cluster);

    let cluster = Cluster::start().await;
    text(&current, &cluster, "restore vault", 0);
    assert_eq!(text(&released, &cluster, consume, 0), "1\n3\n4\n");
}

/// Runs a command line in `dir`, checks its exit status, and returns stdout and stderr.
#[track_caller]
fn run_in(
    dir: &Path,
    program: &Path,
    cluster: &Cluster,
    line: &str,
    status: i32,
) -> (Vec<u8>, String) {
    let mut command = Command::new(program);
    command.env("IMPRINT_SERVER", cluster.servers().join(","));
    command.env("IMPRINT_TIMEOUT", "60s").current_dir(dir);
    let output = command.args(line.split(' ')).output().expect("it runs");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(status), "{line}: {stderr}");
    (output.stdout, stderr)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs kcat and the released binary"]
async fn released_nodes_follow_the_successor_of_a_dead_first_candidate() {
    five_nodes::lose_the_first_candidate(five_nodes::start(&[1, 4, 5]).await).await;
}
