//! Clusters whose nodes run binaries of two logical versions: rolling upgrades under load, half-way stops, the way back, and what must
//! be refused.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use imprint_client::v1;
use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::Load;
use imprint_corpus::eventually;
use imprint_node_base::version::LATEST;

use crate::released::{VERSION_2, binary_in};

/// The variable that names the binary of the release of logical version 1.
const VERSION_1: &str = "CLUSTER_TESTS_VERSION_1_BIN";
pub const TOPIC: &str = "events";
const NODES: [u64; 3] = [1, 2, 3];
/// A setting is wrong; the data directory can't be used; the cluster refuses the node: see docs/reference/errors.md.
const EXIT_USAGE: i32 = 2;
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
        let reason = "node 3 runs at most logical version 2";
        for (id, since) in [(3, log), (1, peers_log)] {
            let said = cluster.log_since(id, since);
            assert!(said.contains(reason), "node {id}: {said}");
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
    let mut cluster = Cluster::start_with(&[("IMPRINT_CLUSTER_MAX_VERSION", "7")]).await;
    cluster.create_topic(TOPIC, &[]).await;
    let load = Load::start(&cluster, TOPIC, 1);
    cluster.set(&[]);
    for id in [1, 2] {
        restart_with(&mut cluster, &load, id, binary()).await;
    }
    eventually!(
        "the third one is named",
        features(&cluster).await,
        |status| status.active_version == 7 && status.blocked_by == ["node 3 runs at most 7"]
    )
    .await;
    restart_with(&mut cluster, &load, 3, binary()).await;
    cluster.wait_version(LATEST).await;
    load.finish().await;
    let mark = cluster.node(3).data_dir.join("version");
    eventually!("the disk is marked", mark.exists()).await;
    cluster.stop(3);
    cluster.set(&[("IMPRINT_CLUSTER_MAX_VERSION", "7")]);
    let log = cluster.log_mark(3);
    cluster.start_node(3);
    assert_eq!(cluster.wait_exit(3).await, Some(EXIT_DATA_DIR));
    let said = cluster.log_since(3, log);
    assert!(said.contains("cluster.max_version"), "{said}");
    cluster.set(&[("IMPRINT_CLUSTER_MAX_VERSION", "6")]);
    let log = cluster.log_mark(3);
    cluster.start_node(3);
    assert_eq!(cluster.wait_exit(3).await, Some(EXIT_USAGE));
    let said = cluster.log_since(3, log);
    assert!(said.contains("is below 7"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn a_cluster_of_version_1_upgrades_once_all_its_nodes_are_stopped() {
    let old = binary_in(VERSION_1);
    upgrade_at_once(&mut Cluster::start_all_with(&old).await, old).await;
}

/// For a cluster below the served versions. One node with today's binary is refused and goes back, and then all are upgraded.
pub async fn upgrade_at_once(cluster: &mut Cluster, old: PathBuf) {
    let settings = [("segment_bytes", "64KiB")];
    let topic = cluster.create_topic(TOPIC, &settings).await;
    let load = Load::start(cluster, TOPIC, 3);
    load.wait_for(50).await;
    assert_eq!(cluster.stop(1), Some(0));
    let data_dir = cluster.node(1).data_dir.clone();
    let mark = || std::fs::read(data_dir.join("version")).ok();
    let (before, log) = (mark(), cluster.log_mark(1));
    cluster.use_binary(1, binary());
    cluster.start_node(1);
    eventually!(
        "the node says why it does not serve",
        cluster.log_since(1, log),
        |said| said.contains("stop all nodes")
    )
    .await;
    load.wait_for(20).await;
    restart_with(cluster, &load, 1, old).await;
    assert_eq!(mark(), before);
    let ledger = load.finish().await;

    cluster.set(&[]);
    for id in NODES {
        assert_eq!(cluster.stop(id), Some(0));
        cluster.use_binary(id, binary());
    }
    cluster.start_all().await;
    cluster.wait_version(LATEST).await;
    hold_audit(cluster, &topic, &ledger).await;
}

/// The version that allows replacing a volume doesn't wait for the node that lost it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn a_node_that_loses_its_volume_in_the_midst_of_an_upgrade_comes_back() {
    let mut cluster = Cluster::start_all_with(&binary_in(VERSION_1)).await;
    let topic = cluster.create_topic(TOPIC, &[]).await;
    let load = Load::start(&cluster, TOPIC, 2);
    load.wait_for(50).await;
    let ledger = load.finish().await;
    cluster.kill_all();
    std::fs::remove_dir_all(&cluster.node(3).data_dir).expect("it was there");
    for id in [1, 2] {
        cluster.use_binary(id, binary());
        cluster.start_node(id);
    }
    eventually!(
        "its volume is retired",
        cluster.imprint_at(1, &["member", "replace", "3", "--yes"]),
        |replaced| replaced.status.success()
    )
    .await;
    cluster.use_binary(3, binary());
    cluster.start_node(3);
    cluster.wait_ready().await;
    cluster.wait_serves(TOPIC, 3).await;
    cluster.wait_version(LATEST).await;
    hold_audit(&cluster, &topic, &ledger).await;
}
