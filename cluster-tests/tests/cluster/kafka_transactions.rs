//! Kafka's transaction version 2 while leaders move.

use std::time::{Duration, Instant};

use imprint_client::NewTopic;
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::kafka_batches::{call, encode, record};
use imprint_corpus::eventually;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    FindCoordinatorRequest, InitProducerIdRequest, ProduceRequest, TopicName, TransactionalId,
};
use kafka_protocol::records::{Compression, Record};
use tokio::task::JoinHandle;

const PARTITIONS: u32 = 24;

/// Starts a new epoch, whose transaction has no partitions yet, and returns its first write to all of them.
async fn first_write(cluster: &Cluster) -> ProduceRequest {
    let id = TransactionalId("id".into());
    let find = FindCoordinatorRequest::default()
        .with_key(id.0.clone())
        .with_key_type(1);
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone()))
        .with_transaction_timeout_ms(600_000);
    let mut first = Record {
        transactional: true,
        sequence: 0,
        ..record(0, 1, "value")
    };
    eventually!("the coordinator grants an epoch", {
        let Ok(coordinator) = u64::try_from(call(cluster, 1, 3, &find).node_id.0) else {
            return false;
        };
        let granted = call(cluster, coordinator, 4, &init);
        (first.producer_id, first.producer_epoch) = (granted.producer_id.0, granted.producer_epoch);
        granted.error_code == 0
    })
    .await;
    let data =
        PartitionProduceData::default().with_records(Some(encode(&[first], Compression::None)));
    let partitions = (0..PARTITIONS).map(|index| data.clone().with_index(index.cast_signed()));
    let topic = TopicProduceData::default()
        .with_name(TopicName("t".into()))
        .with_partition_data(partitions.collect());
    ProduceRequest::default()
        .with_transactional_id(Some(id))
        .with_acks(-1)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![topic])
}

/// Whether every partition has stored its batch. Panics at an error that clients do not retry.
fn is_stored(cluster: &Cluster, node: u64, request: &ProduceRequest) -> bool {
    let response = call(cluster, node, 12, request);
    let partitions = &response.responses[0].partition_responses;
    for partition in partitions {
        let error = ResponseError::try_from_code(partition.error_code);
        assert!(
            error.is_none_or(|error| error.is_retriable()),
            "{partition:?}"
        );
    }
    partitions.iter().all(|partition| partition.error_code == 0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_to_a_node_that_is_becoming_the_leader_is_stored_or_retriable() {
    let cluster = Cluster::start_kafka(&[("IMPRINT_BALANCE_LEADERS", "false")]).await;
    cluster.wait_version(5).await;
    let topic = NewTopic {
        name: "t".into(),
        partitions: PARTITIONS,
        replication: 3,
        settings: [("transactions".to_owned(), "true".to_owned())].into(),
    };
    cluster.client().admin().create_topic(topic).await.unwrap();
    for node in [1, 2, 3, 1] {
        let (request, client) = (first_write(&cluster).await, cluster.client());
        // The writes block the test's own thread.
        let moves = Vec::from_iter((0..PARTITIONS).map(|partition| {
            let client = client.clone();
            tokio::spawn(async move {
                let pause = Duration::from_millis(5);
                tokio::time::sleep(pause * partition).await;
                let admin = client.admin();
                loop {
                    // Repeated, since a transfer can fail and an election can undo it.
                    let _ = admin
                        .transfer_leader("t", partition, Some(node), false)
                        .await;
                    tokio::time::sleep(Duration::from_millis(500)).await;
                }
            })
        }));
        let deadline = Instant::now() + Duration::from_secs(60);
        while !is_stored(&cluster, node, &request) {
            assert!(
                Instant::now() < deadline,
                "node {node} does not store every batch"
            );
        }
        moves.iter().for_each(JoinHandle::<()>::abort);
    }
}
