//! A crash and a lost write-ahead log leave it unknown where a log ended.

use std::fs;

use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::tamper::files_below;
use imprint_corpus::eventually;

use super::{create, lone_node, produce, wait_healthy, wait_read};
use crate::mirror::ok;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_only_replica_uses_no_offset_again_until_an_operator_accepts_the_loss() {
    let mut cluster = lone_node(binary()).await;
    create(&cluster, "t", "").await;
    produce(&cluster, "t", "before");
    cluster.kill_and_replay(&[1]);
    fs::remove_file(cluster.node(1).data_dir.join("state/a.wal")).unwrap();

    let waits = async |cluster: &Cluster, groups: &str| {
        let problem = format!("entries of {groups}, and is the only voter");
        eventually!(
            &problem,
            cluster.imprint(&["cluster", "health"]),
            |health| health.status.code() == Some(4)
                && String::from_utf8_lossy(&health.stdout).contains(&problem)
        )
        .await;
    };
    cluster.start_node(1);
    waits(&cluster, "the controller, t/0").await;
    eventually!(
        "the quarantine keeps the file meanwhile",
        files_below(&cluster.node(1).data_dir.join("quarantine")),
        |files| files
            .iter()
            .any(|it| it.to_string_lossy().contains("-in-doubt-a.wal"))
    )
    .await;
    ok(&cluster, "cluster elect-without 1 --only 0 --yes");
    waits(&cluster, "t/0").await;
    // Until then, the acceptance is only in memory.
    eventually!(
        "the controller is trusted",
        cluster
            .log_of(1)
            .contains("the suspect replica has caught up group=0")
    )
    .await;

    // A restart accepts nothing.
    cluster.stop(1);
    cluster.start_node(1);
    waits(&cluster, "t/0").await;
    ok(&cluster, "cluster elect-without 1 --yes");
    wait_healthy(&cluster).await;
    produce(&cluster, "t", "after");
    wait_read(&cluster, "t", "before\nafter\n").await;
}
