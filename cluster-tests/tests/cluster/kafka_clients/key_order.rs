//! Unchanged share consumers on a queue that keeps each key in order.

use std::path::Path;
use std::process::Command;

use imprint_cluster_tests::cluster::Cluster;

use super::support::{Process, ROOT, installed, java};
use crate::queue_order::{
    NAME,
    kills::{Program, Scale, assert_order_across_kills},
};

fn spawn(command: &mut Command, cluster: &Cluster, path: &Path, workers: usize) -> Process {
    command.args([&cluster.kafka_bootstrap(), NAME, NAME, &workers.to_string()]);
    Process::spawn(command.arg(path), "")
}

const JAVA: Program = Program {
    spawn: |cluster, path, workers| spawn(java().arg("KeyedJobs"), cluster, path, workers),
    processes: 2,
};

const LIBRDKAFKA: Program = Program {
    spawn: |cluster, path, workers| {
        let mut python = Command::new(installed("python").join("bin/python"));
        python.args(["-B", &format!("{ROOT}/kafka/python/keyed_jobs.py")]);
        spawn(&mut python, cluster, path, workers)
    },
    processes: 2,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn librdkafka_keeps_the_order_across_kills() {
    assert_order_across_kills(&LIBRDKAFKA, Scale::QUICK).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_java_keeps_the_order_of_100_000_jobs() {
    assert_order_across_kills(&JAVA, Scale::full()).await;
}
