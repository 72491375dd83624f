//! Clusters whose nodes run binaries of two logical versions: rolling upgrades under load, half-way stops, the way back, and what must
//! be refused.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use imprint_client::v1;
use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::disk;
use imprint_cluster_tests::fixture::kafka_parity;
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::Load;
use imprint_corpus::eventually;
use imprint_node_base::version::LATEST;
use imprint_node_core::CONTROLLER;
use imprint_node_state::controller::Command;
use imprint_proto::batch::batches_in;

use crate::released::{VERSION_2, binary_in};

/// The variable that names the binary of the release of logical version 1.
const VERSION_1: &str = "CLUSTER_TESTS_VERSION_1_BIN";
pub const TOPIC: &str = "events";
const NODES: [u64; 3] = [1, 2, 3];
/// The data directory can't be used; the cluster refuses the node: see docs/reference/errors.md.
const EXIT_DATA_DIR: i32 = 10;
const EXIT_REFUSED: i32 = 12;

/// Stops a node in good order and starts it with a binary, under load.
pub async fn restart_with(cluster: &mut Cluster, load: &Load, id: u64, binary: PathBuf) {
    let stopped = cluster.stop(id);
    assert_eq!(stopped, Some(0), "node {id}:\n{}", cluster.log_of(id));
    cluster.use_binary(id, binary);
    load.wait_for(20).await;
    cluster.start_node(id);
    cluster.wait_ready().await;
    cluster.wait_serves(TOPIC, id).await;
    load.wait_for(20).await;
}

async fn features(cluster: &Cluster) -> v1::FeaturesStatus {
    let client = cluster.client();
    eventually!(
        "a node tells of the features",
        client.admin().features().await
    )
    .await
}

fn state_of<'a>(status: &'a v1::FeaturesStatus, name: &str) -> &'a str {
    let feature = status.features.iter().find(|feature| feature.name == name);
    &feature.expect("a known feature").state
}

/// Everything below a directory, with its bytes.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).expect("a directory").flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            let bytes = std::fs::read(&path).expect("a file");
            found.insert(path, bytes);
        }
    }
    found
}

/// What a node's pages say of messages that it could not read, by rule.
pub fn refused_envelopes(cluster: &Cluster, id: u64) -> Vec<String> {
    let page = cluster.metrics(id);
    assert!(page.contains("imprint_ready"), "{page}");
    page.lines()
        .filter(|line| line.starts_with("imprint_envelopes_refused_total{"))
        .filter(|line| !line.ends_with(" 0"))
        .map(str::to_owned)
        .collect()
}

/// Reads the controller's log, since the release of version 1 neither counts nor logs a command that it refuses.
fn assert_only_commands_of_version_1(data_dir: &Path) {
    let log = disk::active(data_dir, CONTROLLER.0).batches;
    let batches = batches_in(&[log.into()]).expect("whole batches");
    assert!(!batches.is_empty());
    for frame in batches.iter().flat_map(|batch| batch.frames()) {
        match Command::decode(frame.payload.to_vec().into()) {
            Ok(
                Command::RegisterNode(_)
                | Command::CreateTopic(_)
                | Command::UpdateTopic(_)
                | Command::DeleteTopic { .. },
            ) => {}
            other => panic!("the old node can't read {other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn failure_5_of_5_an_upgrade_stops_half_way_goes_back_and_succeeds_under_load() {
    let old = binary_in(VERSION_1);
    let mut cluster = Cluster::start_all_with(&old).await;
    let topic = cluster
        .create_topic(TOPIC, &[("segment_bytes", "64KiB")])
        .await;
    let load = Load::start(&cluster, TOPIC, 3);
    load.wait_for(50).await;
    for id in [1, 2] {
        restart_with(&mut cluster, &load, id, binary()).await;
    }

    // Half-way: the third one keeps the others at its version, and nothing that it can't read is written.
    eventually!("the new nodes tell what holds the version up", {
        let said = cluster.imprint_at(1, &["cluster", "features", "-o", "json"]);
        let said: serde_json::Value = serde_json::from_slice(&said.stdout).unwrap_or_default();
        eventually::check(said["blocked_by"].to_string(), |held| {
            said["active_version"] == 1 && held.contains("node 3 runs at most 1")
        })
    })
    .await;
    for refused in [
        &["cluster", "features", "enable", "replication-compression"][..],
        &["member", "replace", "3", "--dry-run"],
        &["group", "list"],
    ] {
        let said = cluster.imprint_at(1, refused);
        let stderr = String::from_utf8_lossy(&said.stderr);
        assert_eq!(said.status.code(), Some(1), "{refused:?}: {stderr}");
        assert!(stderr.contains("FEATURE_INACTIVE"), "{refused:?}: {stderr}");
    }
    let refused = cluster.init_producer(1, "").await.expect_err("half-way");
    let reason = refused.metadata().get("imprint-reason");
    assert_eq!(reason.expect("a reason"), "FEATURE_INACTIVE", "{refused}");
    load.wait_for(50).await;
    cluster.create_topic("half-way", &[]).await;
    cluster.wait_serves("half-way", 3).await;
    assert_only_commands_of_version_1(&cluster.node(3).data_dir);
    let said = cluster.log_of(3);
    assert!(
        !said.contains("can't be read"),
        "the old node met something that it can't read: {said}"
    );
    for id in [1, 2] {
        let refused = refused_envelopes(&cluster, id);
        assert!(refused.is_empty(), "node {id} can't read: {refused:?}");
    }
    assert!(cluster.is_running(3));

    // The way back.
    for id in [2, 1] {
        restart_with(&mut cluster, &load, id, old.clone()).await;
    }

    // The second try goes through.
    for id in NODES {
        restart_with(&mut cluster, &load, id, binary()).await;
    }
    cluster.wait_version(LATEST).await;
    let status = features(&cluster).await;
    assert_eq!(state_of(&status, "volume-replacement"), "active");
    assert_eq!(state_of(&status, "replication-compression"), "disabled");
    assert!(status.blocked_by.is_empty(), "{status:?}");
    let given = cluster.init_producer(3, "").await;
    assert_eq!(
        given.expect("active").producer_id,
        1,
        "none was given out before"
    );
    cluster.imprint_ok(&["cluster", "features", "enable", "replication-compression"]);
    load.wait_for(50).await;
    let status = features(&cluster).await;
    assert_eq!(state_of(&status, "replication-compression"), "active");
    for id in NODES {
        restart_with(&mut cluster, &load, id, binary()).await;
    }
    let ledger = load.finish().await;
    hold_audit(&cluster, &topic, &ledger).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn a_downgrade_below_the_version_in_force_writes_nothing_and_a_stranger_to_it_is_not_let_in()
{
    downgrade_from(7).await;
    downgrade_from(LATEST).await;
}

async fn downgrade_from(version: u32) {
    let held = [("IMPRINT_CLUSTER_MAX_VERSION", &*version.to_string())];
    let mut cluster = Cluster::start_with(&held).await;
    cluster.create_topic(TOPIC, &[]).await;
    cluster.wait_version(version).await;
    let mark = cluster.node(3).data_dir.join("version");
    eventually!("the disk is marked", mark.exists()).await;
    cluster.stop(3);
    let before = contents(&cluster.node(3).data_dir);
    let log = cluster.log_mark(3);
    // The first release that reads the mark.
    cluster.use_binary(3, binary_in(VERSION_2));
    cluster.start_node(3);
    assert_eq!(cluster.wait_exit(3).await, Some(EXIT_DATA_DIR));
    let said = cluster.log_since(3, log);
    assert!(
        said.contains(&format!("logical version {version}")) && said.contains("newer binary"),
        "{said}"
    );
    assert!(
        before == contents(&cluster.node(3).data_dir),
        "it wrote something"
    );

    // As if the mark had never been there: the others don't let it in, and both sides say why.
    let bytes = std::fs::read(&mark).expect("it is there");
    std::fs::remove_file(&mark).expect("it is there");
    let (log, peers_log) = (cluster.log_mark(3), cluster.log_mark(1));
    cluster.start_node(3);
    let exit = cluster.wait_exit(3).await;
    if version < 8 {
        assert_eq!(exit, Some(EXIT_REFUSED));
        let reason = format!("the cluster runs logical version {version}, node 3 runs 1 to 2");
        for (id, since) in [(3, log), (1, peers_log)] {
            let said = cluster.log_since(id, since);
            assert!(said.contains(&reason), "node {id}: {said}");
        }
    } else {
        // The state log's record of the write-ahead log's format stops it before it asks them.
        let said = cluster.log_since(3, log);
        assert_eq!(exit, Some(EXIT_DATA_DIR), "{said}");
        assert!(said.contains("kind 18"), "{said}");
    }
    std::fs::write(&mark, bytes).expect("put back");
    cluster.use_binary(3, binary());
    cluster.start_node(3);
    cluster.wait_ready().await;
    cluster.wait_serves(TOPIC, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_holds_the_version_until_it_is_let_go() {
    let mut cluster = Cluster::start_with(&[("IMPRINT_CLUSTER_MAX_VERSION", "1")]).await;
    cluster.create_topic(TOPIC, &[]).await;
    let load = Load::start(&cluster, TOPIC, 1);
    cluster.set(&[]);
    for id in [1, 2] {
        restart_with(&mut cluster, &load, id, binary()).await;
    }
    eventually!(
        "the third one is named",
        features(&cluster).await,
        |status| status.active_version == 1 && status.blocked_by == ["node 3 runs at most 1"]
    )
    .await;
    restart_with(&mut cluster, &load, 3, binary()).await;
    cluster.wait_version(LATEST).await;
    load.finish().await;
    let mark = cluster.node(3).data_dir.join("version");
    eventually!("the disk is marked", mark.exists()).await;
    cluster.stop(3);
    cluster.set(&[("IMPRINT_CLUSTER_MAX_VERSION", "1")]);
    let log = cluster.log_mark(3);
    cluster.start_node(3);
    assert_eq!(cluster.wait_exit(3).await, Some(EXIT_DATA_DIR));
    let said = cluster.log_since(3, log);
    assert!(said.contains("cluster.max_version"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rules_of_version_6_wait_for_a_held_cluster_and_keep_its_kafka_id() {
    upgrade_to_version_6(binary()).await;
}

/// Founds a cluster with `old`, and holds it at version 5 through an upgrade and a rollback. Then lets the version rise.
pub async fn upgrade_to_version_6(old: PathBuf) {
    let mut cluster = Cluster::prepare().await;
    (1..=3).for_each(|id| cluster.use_binary(id, old.clone()));
    cluster.set(&[("IMPRINT_CLUSTER_MAX_VERSION", "5")]);
    cluster.enable_kafka();
    cluster.start_all().await;
    cluster.wait_version(5).await;
    kafka_parity::create_topic(&cluster);
    let kafka_id = kafka_parity::cluster_id(&cluster);
    let roll = async |cluster: &mut Cluster, program: PathBuf| {
        for id in NODES {
            kafka_parity::check_inactive(cluster).await;
            assert_eq!(cluster.stop(id), Some(0));
            cluster.use_binary(id, program.clone());
            cluster.start_node(id);
            cluster.imprint_ok(&["cluster", "wait-ready"]);
            assert_eq!(kafka_parity::cluster_id(cluster), kafka_id);
        }
    };
    if old != binary() {
        roll(&mut cluster, binary()).await;
        roll(&mut cluster, old).await;
    }
    cluster.set(&[]);
    roll(&mut cluster, binary()).await;
    for id in NODES {
        let active = format!("imprint_logical_version {LATEST}");
        eventually!(active, cluster.metrics(id), |page| page.contains(&active)).await;
    }
    kafka_parity::write(&cluster).await;
    kafka_parity::check(&cluster).await;
    assert_eq!(kafka_parity::cluster_id(&cluster), kafka_id);
}

/// The version that allows replacing a volume doesn't wait for the node that lost it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn a_node_that_loses_its_volume_in_the_midst_of_an_upgrade_comes_back() {
    let mut cluster = Cluster::start_all_with(&binary_in(VERSION_1)).await;
    let topic = cluster.create_topic(TOPIC, &[]).await;
    let load = Load::start(&cluster, TOPIC, 2);
    for id in [1, 2] {
        restart_with(&mut cluster, &load, id, binary()).await;
    }
    cluster.kill(3);
    std::fs::remove_dir_all(&cluster.node(3).data_dir).expect("it was there");
    eventually!("its volume is retired", {
        let replaced = cluster.imprint_at(1, &["member", "replace", "3", "--yes"]);
        let stderr = String::from_utf8_lossy(&replaced.stderr);
        // A node that was just killed counts as alive for a moment.
        let alive = stderr.contains("NODE_ALIVE") || stderr.contains("node 3 runs at most 1");
        assert!(replaced.status.success() || alive, "{stderr}");

        replaced.status.success()
    })
    .await;
    load.wait_for(20).await;
    cluster.use_binary(3, binary());
    cluster.start_node(3);
    cluster.wait_ready().await;
    cluster.wait_serves(TOPIC, 3).await;
    cluster.wait_version(LATEST).await;
    let ledger = load.finish().await;
    hold_audit(&cluster, &topic, &ledger).await;
}
