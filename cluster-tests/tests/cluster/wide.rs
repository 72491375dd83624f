//! Topics with more partitions than a client may have calls open, used with default settings.

use super::{connections::start_with_256_open_files, operations::metric};
use imprint_client::{Consumer, ConsumerOptions, NewMessage, Producer, ProducerOptions};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_corpus::eventually;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::timeout;

const TOPIC: &str = "wide";

/// Writes one message to each partition, and reads it at `offset`. Returns how many each node served.
async fn write_and_read(
    producer: &Producer,
    consumer: &mut Consumer,
    offset: u64,
) -> BTreeMap<u64, usize> {
    let mut missing = BTreeSet::from_iter(0..producer.partitions());
    for partition in &missing {
        let message = NewMessage {
            partition: Some(*partition),
            payload: &partition.to_be_bytes(),
            ..NewMessage::default()
        };
        drop(producer.send(message).await.expect("accepted"));
    }
    producer.flush().await.expect("stored");
    let mut served = BTreeMap::new();
    while !missing.is_empty() {
        let before = missing.len();
        let reading = async {
            while missing.len() == before {
                let fetched = match consumer.next().await.expect("it has no end") {
                    Err(error) if error.is_transient() => continue,
                    other => other.expect("a reply"),
                };
                for record in fetched.records() {
                    assert_eq!(record.payload(), fetched.partition.to_be_bytes());
                    assert_eq!(record.offset, offset);
                    assert!(missing.remove(&fetched.partition), "delivered twice");
                    *served.entry(fetched.served_by).or_default() += 1;
                }
            }
        };
        timeout(PATIENCE, reading).await.expect("messages go on");
    }
    served
}

async fn use_and_delete(partitions: u32) {
    let mut cluster = Cluster::start_direct().await;
    let began = tokio::time::Instant::now();
    let done = |what: &str| println!("{what} after {:.1?}", began.elapsed());
    cluster.imprint_ok(&["topic", "create", TOPIC, "-p", &partitions.to_string()]);
    done("created");
    let client = cluster.client();
    let producer = client.producer(TOPIC, ProducerOptions::default()).await;
    let producer = producer.expect("a producer");
    let consumer = client.consumer(TOPIC, ConsumerOptions::default()).await;
    let mut consumer = consumer.expect("a consumer");
    let served = write_and_read(&producer, &mut consumer, 0).await;
    done("written and read");
    eventually!(
        "polls share streams",
        metric(&cluster, &[1, 2, 3], "imprint_streams{kind=\"poll\"}"),
        |value| *value > 0.0
    )
    .await;

    for group in [&[][..], &["--group", "g"]] {
        let read = cluster
            .imprint_ok(&[&["consume", TOPIC, "--exit-at-end", "-o", "json"], group].concat());
        assert_eq!(
            String::from_utf8_lossy(&read).lines().count(),
            partitions as usize
        );
        done("read by the command line");
    }

    let busiest = served.into_iter().max_by_key(|(_, count)| *count);
    let (dead, _) = busiest.expect("a node has served");
    cluster.kill(dead);
    write_and_read(&producer, &mut consumer, 1).await;
    done("written and read without a node");

    drop(consumer);
    cluster.imprint_ok(&["topic", "delete", TOPIC, "--yes"]);
    for node in (1..=3).filter(|node| *node != dead) {
        let groups = cluster.node(node).data_dir.join("groups");
        // The controller and `@groups` stay.
        eventually!(
            "the replicas are removed",
            groups.read_dir().expect("a directory").count(),
            |count| *count == 9
        )
        .await;
    }
    done("deleted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_of_many_partitions_gets_every_message_once_while_a_node_dies() {
    use_and_delete(140).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; needs an open-file limit of 6,000"]
async fn long_a_topic_of_5000_partitions_is_created_written_read_and_deleted() {
    use_and_delete(5000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wide_topic_that_would_exhaust_the_open_files_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = start_with_256_open_files(dir.path()).await;
    cluster.create_topic("narrow", &[]).await;
    for line in [
        "topic create wide -p 5000",
        "topic add-partitions narrow --total 5000",
    ] {
        let refused = cluster.imprint(&Vec::from_iter(line.split(' ')));
        let message = String::from_utf8_lossy(&refused.stderr);
        assert!(message.contains("at most 256 files"), "{line}: {message}");
    }
    let topics = cluster.client().admin().list_topics().await;
    let sizes = topics
        .expect("a list")
        .into_iter()
        .map(|t| t.partitions.len());
    assert_eq!(Vec::from_iter(sizes), [1]);
}
