//! `kafka-configs.sh` on each kind of resource.

use imprint_cluster_tests::cluster::Cluster;

use super::support::{cluster_with, run, tool};

async fn expect(cluster: &Cluster, arguments: &str, expected: &[&str]) {
    let line = format!("org.apache.kafka.tools.ConfigCommand {arguments}");
    let output = run(&mut tool(cluster, &line), "").await;
    for text in expected {
        assert!(output.contains(text), "no {text:?} in: {output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn long_kafka_configs_alters_and_describes_topics_brokers_and_groups() {
    let cluster = &cluster_with("t").await;
    for (resource, config, default) in [
        (
            "--topic t",
            "min.insync.replicas=2",
            "local.retention.ms=-2 sensitive=false synonyms={DEFAULT_CONFIG:log.local.retention.ms=-2}",
        ),
        (
            "--broker 2",
            "leader.replication.throttled.rate=1000000",
            "broker.rack=null",
        ),
        ("--broker-logger 2", "imprint_mirror=DEBUG", "root="),
        (
            "--group g",
            "consumer.session.timeout.ms=50000",
            "consumer.heartbeat.interval.ms=",
        ),
    ] {
        let alter = format!("--alter {resource} --add-config {config}");
        expect(cluster, &alter, &["Completed"]).await;
        let describe = format!("--describe --all {resource}");
        expect(cluster, &describe, &[config, default]).await;
    }
    expect(
        cluster,
        "--describe --entity-type groups",
        &["timeout.ms=50000"],
    )
    .await;
}
