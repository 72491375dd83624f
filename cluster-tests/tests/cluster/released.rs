//! Today's binary beside the last release, which `scripts/released-binary.sh` builds from git history.

use std::path::PathBuf;
use std::process::Command;

use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::fixture::clients;
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::Load;
use imprint_node::version::LATEST;

use crate::mixed_versions::{TOPIC, refused_envelopes, restart_with};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn a_rolling_upgrade_is_rolled_back_half_way_and_then_completes_under_load() {
    let released = std::env::var_os("CLUSTER_TESTS_RELEASED_BIN");
    let released = PathBuf::from(released.expect("CLUSTER_TESTS_RELEASED_BIN is set"));
    let mut cluster = Cluster::start_all_with(&released).await;
    clients::write(&cluster).await;
    let settings = [("segment_bytes", "64KiB")];
    let topic = cluster.create_topic(TOPIC, &settings).await;
    let load = Load::start(&cluster, TOPIC, 3);
    for (nodes, program) in [(2, binary()), (2, released.clone()), (3, binary())] {
        for id in 1..=nodes {
            restart_with(&mut cluster, &load, id, program.clone()).await;
            cluster.imprint_ok(&["cluster", "wait-ready", "--timeout", "60s"]);
        }
        for id in 1..=3 {
            let refused = refused_envelopes(&cluster, id);
            assert!(refused.is_empty(), "node {id} cannot read {refused:?}");
        }
    }
    cluster.wait_version(LATEST).await;
    let ledger = load.finish().await;
    hold_audit(&cluster, &topic, &ledger).await;
    clients::check(&cluster).await;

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
