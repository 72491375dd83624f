//! Disks that have free bytes and take no writes.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use imprint_client::v1;
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::Load;
use imprint_corpus::eventually;

use super::{SMALL, TOPIC, all_run, run, start_with_small, wait_state};
use crate::disk_faults::Fault;

const VICTIM: u64 = 3;
/// Several retries of every waiting writer.
const RETRIES_FOR: Duration = Duration::from_secs(5);

/// Under load, health and the log name the cause while the fault lasts, and the node recovers by itself once `end` has run.
async fn is_reported_once<E: FnOnce()>(
    mut cluster: Cluster,
    topic: &v1::Topic,
    cause: &str,
    begin: impl FnOnce(&Cluster) -> E,
) {
    let load = Load::start(&cluster, TOPIC, 2);
    load.wait_for(50).await;
    let mark = cluster.log_mark(VICTIM);
    let end = begin(&cluster);
    let problem = format!("node {VICTIM} has a full disk: {cause}");
    eventually!(
        "another node's health names the cause",
        cluster.imprint_at(1, &["cluster", "health"]),
        |output| String::from_utf8_lossy(&output.stdout).contains(&problem)
    )
    .await;
    // The victim fails to open its replicas of this, again and again.
    let create = "topic create later --partitions 8 -r 3 --timeout 2";
    cluster.imprint_at(1, &Vec::from_iter(create.split(' ')));
    tokio::time::sleep(RETRIES_FOR).await;
    load.wait_for(50).await;
    let log = cluster.log_since(VICTIM, mark);
    let warning = format!("the disk is full: {cause}");
    assert_eq!(log.matches(&warning).count(), 1, "{log}");
    assert!(!log.contains("disk space has recovered"), "{log}");
    assert!(log.matches("(os error").count() < 8, "{log}");
    end();
    wait_state(&cluster, VICTIM, "enough").await;
    let ledger = load.finish().await;
    run(&cluster, "cluster wait-ready");
    all_run(&mut cluster);
    hold_audit(&cluster, topic, &ledger).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_lack_of_inodes_is_named_in_health_and_once_in_the_log() {
    let (cluster, _mounts, topic) = start_with_small(&[VICTIM]).await;
    let take_inodes = |cluster: &Cluster| {
        let data = &cluster.node(VICTIM).data_dir;
        let mut remount = Command::new("mount");
        remount.args(["-o", "remount,nr_inodes=1000"]).arg(data);
        assert!(remount.status().expect("mount runs").success());
        let dir = data.join("somebody-elses");
        std::fs::create_dir(&dir).expect("inodes are left");
        assert!((0..1000).any(|n| File::create(dir.join(n.to_string())).is_err()));
        move || std::fs::remove_dir_all(dir).expect("the test's own")
    };
    let cause = "the file system is out of inodes";
    is_reported_once(cluster, &topic, cause, take_inodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace and root"]
async fn a_used_up_quota_is_named_in_health_and_once_in_the_log() {
    let cluster = Cluster::start().await;
    let topic = cluster.create_topic(TOPIC, SMALL).await;
    let use_up = |cluster: &Cluster| {
        let faults = ["pwrite64", "pwritev", "fallocate"].map(|call| (call, "error=EDQUOT"));
        let fault = Fault::inject_each(cluster.pid(VICTIM), &faults);
        move || drop(fault)
    };
    is_reported_once(cluster, &topic, "the disk quota is used up", use_up).await;
}
