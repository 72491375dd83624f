//! A member that asks one leader at a time, whose messages are all on one of two nodes.

use super::*;
use kafka_protocol::messages::ApiVersionsRequest;
use tokio::time::Instant;

const LIBRDKAFKA: &str = "confluent-kafka-python";

/// The member `a`, at a node that leads the topic.
async fn member(broker: &Broker, node: i32, topic: &str, software: &'static str) -> Worker {
    let mut worker = Worker::new(broker, node, "a").await;
    worker.session.topic = id_of(&mut worker.wire, topic).await;
    let request = ApiVersionsRequest::default()
        .with_client_software_name(software.into())
        .with_client_software_version("1".into());
    assert_eq!(worker.wire.call(4, &request).await.error_code, 0);
    worker
}

async fn fetch_nothing(worker: &mut Worker, max_wait_ms: i32) -> bool {
    let mut request = worker.session.fetch(1, &[]);
    request.max_wait_ms = max_wait_ms;
    let answers = worker.exchange(&request).await;
    (answers.iter()).all(|one| one.error_code == 0 && one.acquired_records.is_empty())
}

async fn work_on_one_node(configs: &[(&str, &str)]) {
    let broker = Broker::start_with(3, &[("balance.leaders", "false")]).await;
    prepare(&broker, 1, configs).await;
    broker.create_topic("idle", 1).await;
    for (topic, node) in [("t", 1), ("idle", 2)] {
        eventually!("the leader moves", {
            let admin = broker.client.admin();
            admin.transfer_leader(topic, 0, Some(node), false).await
        })
        .await;
    }
    let mut busy = member(&broker, 1, "t", LIBRDKAFKA).await;
    let mut idle = member(&broker, 2, "idle", LIBRDKAFKA).await;
    let job = Record {
        key: Some("key".into()),
        ..record(1, b"job")
    };
    let jobs = vec![job; 4];
    assert_eq!(busy.wire.produce("t", 0, batch(&jobs)).await.0, 0);

    for offset in 0..3 {
        assert_eq!(busy.take(1).await, [(offset, 1)]);
        eventually!("the other node leads", {
            fetch_nothing(&mut idle, 0).await
        })
        .await;
        let acks: Acks = &[(offset, offset, &[ACCEPT])];
        let fetch = timeout(Duration::from_secs(15), fetch_nothing(&mut idle, 30_000));
        let (fetched, acknowledged) = tokio::join!(fetch, busy.acknowledge(acks));
        assert_eq!((fetched.ok(), acknowledged), (Some(true), 0));
    }

    // Java's client fetches from all leaders at once, and would repeat an early answer's fetch in a loop.
    let mut java = member(&broker, 2, "idle", "apache-kafka-java").await;
    let since = Instant::now();
    assert!(fetch_nothing(&mut java, 300).await);
    assert!(since.elapsed() >= Duration::from_millis(300));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_leader_does_not_keep_librdkafka_from_a_backlog() {
    work_on_one_node(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_leader_does_not_keep_librdkafka_from_a_keys_next_message() {
    work_on_one_node(&[("imprint.share.order", "key")]).await;
}
