//! A killed node's last batches are only in its write-ahead log, which each release must be able to replay for the other.

use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::Load;

use super::{LAST, binary_in};
use crate::mixed_versions::TOPIC;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn killed_nodes_are_upgraded_from_the_last_release_and_rolled_back() {
    let released = binary_in(LAST);
    let mut cluster = Cluster::start_all_with(&released).await;
    cluster.set(&[("IMPRINT_CLUSTER_MAX_VERSION", "9")]);
    let topic = cluster.create_topic(TOPIC, &[]).await;
    let load = Load::start(&cluster, TOPIC, 3);
    for program in [binary(), released.clone(), binary(), released] {
        load.wait_for(200).await;
        cluster.kill_all();
        let marks = [1, 2, 3].map(|id| (id, cluster.log_mark(id)));
        (1..=3).for_each(|id| cluster.use_binary(id, program.clone()));
        cluster.start_all().await;
        for (id, mark) in marks {
            let log = cluster.log_since(id, mark);
            let is_replayed = log.contains("replayed the write-ahead log");
            assert!(is_replayed || program == binary(), "node {id}: {log}");
            assert!(!log.contains("damaged"), "node {id}: {log}");
        }
    }
    load.wait_for(20).await;
    hold_audit(&cluster, &topic, &load.finish().await).await;
}
