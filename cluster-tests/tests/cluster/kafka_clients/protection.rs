//! Kafka's tools against a protected topic.

use imprint_cluster_tests::cluster::Cluster;

use super::support::{Process, cluster_with, read_natively, tool};
use super::tools::{CONFIGS, TOPICS, assert_has, output};
use crate::mirror::ok;

const DELETE_RECORDS: &str = "org.apache.kafka.tools.DeleteRecordsCommand";

async fn refusal(cluster: &Cluster, class: &str, arguments: &str) -> String {
    let mut process = Process::spawn(&mut tool(cluster, &format!("{class} {arguments}")), "");
    assert!(!process.wait().await.success(), "{arguments}");
    process.stdout() + &process.stderr()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn long_kafkas_tools_delete_nothing_of_a_protected_topic() {
    let cluster = &cluster_with("other").await;
    output(cluster, TOPICS, "--create --topic t").await;
    let protect = "--alter --topic t --add-config imprint.protected=true";
    output(cluster, CONFIGS, protect).await;
    let (input, offsets) = (
        cluster.dir().join("input"),
        cluster.dir().join("offsets.json"),
    );
    std::fs::write(&input, "a\n").unwrap();
    std::fs::write(
        &offsets,
        r#"{"partitions": [{"topic": "t", "partition": 0, "offset": -1}]}"#,
    )
    .unwrap();
    ok(cluster, &format!("produce t --file {}", input.display()));

    for (class, arguments) in [
        (TOPICS, "--delete --topic t"),
        (CONFIGS, "--alter --topic t --add-config retention.ms=7"),
        (
            CONFIGS,
            "--alter --topic t --add-config imprint.protected=false,retention.ms=7",
        ),
    ] {
        assert_has(
            &refusal(cluster, class, arguments).await,
            "imprint.protected in Kafka",
        );
    }
    // This response has no message, and the tool exits with 0 whatever it says.
    let trim = format!("--offset-json-file {}", offsets.display());
    assert_has(
        &output(cluster, DELETE_RECORDS, &trim).await,
        "PolicyViolationException",
    );
    let logs = String::from_iter((1..=3).map(|id| cluster.log_of(id)));
    assert_has(&logs, "imprint.protected in Kafka), which refuses a trim");
    assert_eq!(read_natively(cluster, "t", &[]).len(), 1);
    assert_has(
        &output(cluster, CONFIGS, "--describe --all --topic t").await,
        "imprint.protected=true",
    );

    output(
        cluster,
        CONFIGS,
        "--alter --topic t --add-config imprint.protected=false",
    )
    .await;
    output(cluster, TOPICS, "--delete --topic t").await;
    assert_eq!(ok(cluster, "topic list").lines().count(), 2);
}
