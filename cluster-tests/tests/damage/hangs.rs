//! A disk call that hangs holds up only its own replica.

use std::fs;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::disk;
use imprint_corpus::eventually;

use super::TOPIC;
use super::derived::run;
use super::gaps::{create, lines, lone_node, produce, wait_consumed};

async fn wait_named(cluster: &Cluster) {
    let health = || String::from_utf8(cluster.imprint(&["cluster", "health"]).stdout).unwrap();
    let names = |health: &String| health.contains("stuck/0") && health.contains("for a disk call");
    eventually!("health names the replica", health(), names).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_other_replicas_are_patrolled_opened_created_and_deleted() {
    let mut cluster = lone_node(&[]).await;
    let stuck = create(&cluster, "stuck", "").await;
    let other = create(&cluster, TOPIC, "").await;
    let (library, hangs) = (
        cluster.compile_preload("hangs"),
        cluster.dir().join("hangs"),
    );
    cluster.stop(1);
    cluster.set(&[
        ("LD_PRELOAD", &library),
        ("HANGS_FILE", hangs.to_str().unwrap()),
    ]);
    cluster.start_all().await;
    for topic in ["stuck", TOPIC] {
        produce(&cluster, topic, 0..200, 100);
    }
    fs::write(&hangs, format!("groups/{stuck:020}/")).unwrap();
    wait_named(&cluster).await;
    let active = disk::active(&cluster.node(1).data_dir, other).path;
    fs::remove_file(&active).unwrap();
    eventually!("the other segment is rewritten", active.exists()).await;

    cluster.kill(1);
    cluster.start_node(1);
    wait_consumed(&cluster, TOPIC, lines(0..200)).await;
    wait_named(&cluster).await;
    create(&cluster, "new", "").await;
    produce(&cluster, "new", 0..1, 1);
    run(&cluster, &format!("topic delete {TOPIC} --yes"));
    eventually!("its files are gone", !active.exists()).await;
    fs::remove_file(hangs).unwrap();
    wait_consumed(&cluster, "stuck", lines(0..200)).await;
}
