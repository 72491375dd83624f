//! An upgrade of nodes whose settings differ.

use imprint_cluster_tests::cluster::{Cluster, binary, tls::TlsUse};
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::Load;
use imprint_node_base::version::LATEST;

use super::{VERSION_8, binary_in};
use crate::access::REQUIRED;
use crate::mirror::{ok, says, wait_says};
use crate::mixed_versions::{TOPIC, restart_with};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn open_nodes_of_version_8_that_differ_upgrade_without_a_failed_write() {
    upgrade(&[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn closed_nodes_of_version_8_that_differ_upgrade_without_a_failed_write() {
    let cluster = upgrade(&[REQUIRED]).await;
    says(&cluster, "cluster config get auth.required", 0, "true");
}

/// Upgrades two nodes, rolls them back, and upgrades all.
async fn upgrade(logins: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::prepare().await;
    if !logins.is_empty() {
        cluster.bypass_links();
        cluster.use_tls(TlsUse::NodesAndClients);
    }
    let configure = |cluster: &mut Cluster, id: u64| {
        let days = format!("{id}0d");
        cluster.set(&[logins, &[("IMPRINT_GROUPS_FORGET_AFTER", &days)]].concat());
    };
    for id in 1..=3 {
        configure(&mut cluster, id);
        cluster.use_binary(id, binary_in(VERSION_8));
        cluster.start_node(id);
    }
    cluster.wait_ready().await;
    let topic = cluster.create_topic(TOPIC, &[]).await;
    let load = Load::start(&cluster, TOPIC, 3);
    for (nodes, program) in [(2, binary()), (2, binary_in(VERSION_8)), (3, binary())] {
        for id in 1..=nodes {
            configure(&mut cluster, id);
            restart_with(&mut cluster, &load, id, program.clone()).await;
            ok(&cluster, "cluster wait-ready --timeout 60s");
        }
    }
    cluster.wait_version(LATEST).await;
    wait_says(&cluster, "cluster health", "groups.forget_after differs").await;
    wait_says(&cluster, "cluster config get groups.forget_after", "30d").await;
    let ledger = load.finish().await;
    assert_eq!(ledger.count_refused(), 0);
    hold_audit(&cluster, &topic, &ledger).await;
    cluster
}
