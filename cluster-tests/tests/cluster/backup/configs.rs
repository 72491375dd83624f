//! What Kafka clients have set on topics and consumer groups.

use imprint_cluster_tests::{cluster::Cluster, fixture::configs};

use super::Shell;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_configs_survive_a_backup() {
    let (shell, old) = (Shell::new(), Cluster::start_kafka(&[]).await);
    old.wait_version(imprint_node_base::version::LATEST).await;
    configs::write(&old).await;
    shell.run(&old, "backup store");
    drop(old);
    let new = Cluster::start_kafka(&[]).await;
    shell.run(&new, "restore store");
    configs::check(&new).await;
}
