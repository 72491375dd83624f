//! Kafka's command-line tools, by the classes that its shell scripts start.

use imprint_client::WorkerOptions;
use imprint_cluster_tests::cluster::Cluster;

use super::support::{cluster_with, committed, read_natively, run, tool};

pub const TOPICS: &str = "org.apache.kafka.tools.TopicCommand";
pub const CONFIGS: &str = "org.apache.kafka.tools.ConfigCommand";
pub const GROUPS: &str = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand";
const SHARE_GROUPS: &str = "org.apache.kafka.tools.consumer.group.ShareGroupCommand";
pub const SHARE_CONSUMER: &str = "org.apache.kafka.tools.consumer.ConsoleShareConsumer";
const PRODUCER: &str = "org.apache.kafka.tools.ConsoleProducer";
pub const CONSUMER: &str = "org.apache.kafka.tools.consumer.ConsoleConsumer";

/// The output, with each run of white space as one space.
pub async fn output(cluster: &Cluster, class: &str, arguments: &str) -> String {
    let output = run(&mut tool(cluster, &format!("{class} {arguments}")), "").await;
    output.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
pub fn assert_has(output: &str, expected: &str) {
    assert!(output.contains(expected), "no {expected:?} in: {output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn kafka_topics_and_kafka_configs_manage_a_topic() {
    let cluster = &cluster_with("other").await;
    output(
        cluster,
        TOPICS,
        "--create --topic t --partitions 2 --config retention.ms=60000",
    )
    .await;
    output(cluster, TOPICS, "--alter --topic t --partitions 4").await;
    let described = output(cluster, TOPICS, "--describe --topic t").await;
    assert_has(
        &described,
        "PartitionCount: 4 ReplicationFactor: 3 Configs: retention.ms=60000 ",
    );

    let alter = "--alter --topic t --add-config cleanup.policy=[compact,delete] --delete-config retention.ms";
    output(cluster, CONFIGS, alter).await;
    let configs = output(cluster, CONFIGS, "--describe --topic t").await;
    assert_has(&configs, "cleanup.policy=compact,delete");
    assert!(!configs.contains("retention.ms"), "{configs}");
    let native = cluster.imprint_ok(&["topic", "describe", "t"]);
    assert_has(&String::from_utf8_lossy(&native), "compact,delete");
    assert_has(
        &output(cluster, CONFIGS, "--describe --all --broker 2").await,
        "broker.id=2",
    );

    output(cluster, TOPICS, "--delete --topic t").await;
    assert_eq!(output(cluster, TOPICS, "--list").await, "other");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn the_console_consumer_follows_an_offset_reset() {
    let cluster = &cluster_with("other").await;
    cluster.create_topic("t", &[]).await;
    run(
        &mut tool(cluster, &format!("{PRODUCER} --topic t")),
        "a\nb\nc\nd\n",
    )
    .await;
    assert_eq!(read_natively(cluster, "t", &[]).len(), 4);
    let consume = "--topic t --group app/1 --from-beginning --max-messages 3";
    assert_eq!(output(cluster, CONSUMER, consume).await, "a b c");

    assert_eq!(output(cluster, GROUPS, "--list").await, "app/1");
    // Partition, committed offset, end offset and lag.
    assert_has(
        &output(cluster, GROUPS, "--describe --group app/1").await,
        "app/1 t 0 3 4 1",
    );
    output(
        cluster,
        GROUPS,
        "--reset-offsets --group app/1 --topic t --shift-by -2 --execute",
    )
    .await;
    assert_eq!(committed(cluster, "app/1").await, 1);
    assert_eq!(output(cluster, CONSUMER, consume).await, "b c d");

    assert_has(
        &output(cluster, GROUPS, "--delete --group app/1").await,
        "was successful",
    );
    assert_eq!(cluster.client().groups().list().await.expect("a list"), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn kafka_share_groups_and_kafka_configs_manage_a_share_group() {
    let cluster = &cluster_with("other").await;
    cluster.create_topic("t", &[]).await;
    let mut produce = tool(cluster, &format!("{PRODUCER} --topic t"));
    run(&mut produce, "a\nb\nc\nd\n").await;
    let share = async |arguments: &str| output(cluster, SHARE_GROUPS, arguments).await;

    let start = "share.auto.offset.reset=earliest";
    output(
        cluster,
        CONFIGS,
        &format!("--alter --group jobs --add-config {start}"),
    )
    .await;
    assert_has(
        &output(cluster, CONFIGS, "--describe --group jobs").await,
        start,
    );
    let consume = "--topic t --group jobs --max-messages 4";
    assert_eq!(output(cluster, SHARE_CONSUMER, consume).await, "a b c d");
    assert_has(&share("--list --state").await, "jobs Empty");
    // Partition, start offset and lag.
    assert_has(
        &share("--describe --group jobs --offsets").await,
        "jobs t 0 4 0",
    );
    share("--reset-offsets --group jobs --topic t --to-earliest --execute").await;
    assert_has(&share("--describe --group jobs").await, "jobs t 0 0 4");

    let options = WorkerOptions::default();
    let worker = cluster.client().worker("jobs", &["t"], options).await;
    let worker = worker.expect("a worker");
    assert_has(&share("--describe --group jobs --state").await, "Stable 1");
    let members = share("--describe --group jobs --members").await;
    assert_has(&members, worker.member_id());
    assert_has(&members, "t:0");
    worker.close().await.expect("closed");

    assert_has(
        &share("--delete-offsets --group jobs --topic t").await,
        "t Successful",
    );
    assert_has(&share("--delete --group jobs").await, "was successful");
    assert_eq!(cluster.client().groups().list().await.expect("a list"), []);
}
