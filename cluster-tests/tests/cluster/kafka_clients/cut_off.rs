//! Kafka clients of a node that is cut off from its peers, but not from them.

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::kafka_batches::call;
use imprint_corpus::eventually;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, TransactionalId};

use super::support::{Process, describe, installed, java, kcat, run};

/// A kcat that produces what the test writes, for as long as the test runs.
pub(super) struct Producer(Child);

impl Producer {
    /// Writes to the topic `t`. With these timeouts, only a node can make the producer leave it.
    pub(super) fn start(bootstrap: &str) -> Self {
        let mut kcat = kcat(bootstrap);
        kcat.args([
            "-P",
            "-E",
            "-t",
            "t",
            "-Xrequest.timeout.ms=300000",
            "-Xsocket.timeout.ms=300000",
        ]);
        Self(kcat.stdin(Stdio::piped()).spawn().expect("installed"))
    }

    /// kcat reads its input in blocks, so short lines would wait for later ones.
    fn send(&mut self, word: &str) {
        let input = self.0.stdin.as_mut().expect("piped");
        writeln!(input, "{word} {}", ".".repeat(2000)).expect("kcat runs");
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) async fn pass(word: &str, producer: &mut Producer, consumer: &Process) {
    eventually!(word, {
        producer.send(word);
        tokio::time::sleep(Duration::from_millis(100)).await;
        eventually::check(consumer.stdout(), |stdout| stdout.contains(word))
    })
    .await;
}

/// Both clients know only the node that is cut off, which leads their partition and coordinates the consumer's group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java and kcat"]
async fn a_java_consumer_and_a_librdkafka_producer_leave_a_leader_that_is_cut_off() {
    let cluster = Cluster::start_kafka(&[("IMPRINT_BALANCE_LEADERS", "false")]).await;
    cluster.create_topic("t", &[]).await;
    cluster.imprint_ok(&["group", "seek", "g", "t", "--to", "0", "--yes"]);
    let node = describe(&cluster, "g").await.coordinator_node;
    cluster.imprint_ok(&["leader", "transfer", "t", "--to", &node.to_string()]);
    let bootstrap = cluster.kafka_address(node);
    let mut consumer = java();
    consumer.args(["Client", "consume", &bootstrap, "t", "g", "1000000"]);
    let consumer = Process::spawn(&mut consumer, "");
    let mut producer = Producer::start(&bootstrap);
    pass("before", &mut producer, &consumer).await;

    cluster.links.isolate(node);
    let cut = Instant::now();
    pass("during", &mut producer, &consumer).await;
    println!("produced and consumed {:?} after the cut", cut.elapsed());
    eventually!("the consumer commits at another coordinator", {
        let group = describe(&cluster, "g").await;
        let before = consumer.stdout().matches("before").count() as u64;
        group
            .partitions
            .iter()
            .any(|one| one.next_offset > Some(before))
    })
    .await;
    println!("committed {:?} after the cut", cut.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs kcat"]
async fn a_node_that_is_cut_off_serves_its_own_partitions_and_sends_new_clients_to_the_others() {
    let cluster = Cluster::start_kafka(&[]).await;
    cluster.create_topic("shared", &[]).await;
    cluster.imprint_ok(&["topic", "create", "own", "-r", "1"]);
    let node = cluster.leader_of("own").await;
    let bootstrap = cluster.kafka_address(node);
    run(kcat(&bootstrap).args(["-P", "-t", "shared"]), "early\n").await;
    cluster.links.isolate(node);
    eventually!("the node notices", cluster.log_of(node), |log| {
        log.contains("closing its Kafka connections")
    })
    .await;
    let mut refused = Process::spawn(kcat(&bootstrap).args(["-L", "-m", "1"]), "");
    assert!(!refused.wait().await.success(), "{}", refused.stdout());
    for _ in 0..3 {
        let read = run(kcat(&bootstrap).args(["-C", "-e", "-t", "shared"]), "").await;
        assert_eq!(read.trim(), "early");
    }
    // kcat's first Metadata request may name no topic, which closes the connection. Without -E that can make it exit.
    run(kcat(&bootstrap).args(["-P", "-E", "-t", "own"]), "stored\n").await;
    cluster.links.heal();
    eventually!(
        within = 2 * imprint_cluster_tests::cluster::PATIENCE,
        "the node answers again",
        {
            let mut listing = Process::spawn(kcat(&bootstrap).arg("-L"), "");
            listing.wait().await.success() && listing.stdout().contains("3 brokers")
        }
    )
    .await;
}

/// franz-go sends InitProducerId to any broker, and takes a new connection that is closed without an answer for a wrong listener.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Go and kcat"]
async fn new_franz_go_producers_write_while_a_node_is_cut_off() {
    let cluster = Cluster::start_kafka(&[]).await;
    cluster.create_topic("t", &[]).await;
    let node = cluster.leader_of("t").await % 3 + 1;
    cluster.links.isolate(node);
    eventually!("the node notices", cluster.log_of(node), |log| {
        log.contains("closing its Kafka connections")
    })
    .await;
    for (id, expected) in [
        (None, ResponseError::CoordinatorLoadInProgress),
        (
            Some(TransactionalId("id".into())),
            ResponseError::CoordinatorNotAvailable,
        ),
    ] {
        let init = InitProducerIdRequest::default().with_transactional_id(id);
        assert_eq!(call(&cluster, node, 4, &init).error_code, expected.code());
    }
    for _ in 0..6 {
        let mut producer = Command::new(installed("go").join("client"));
        producer.args(["produce", &cluster.kafka_address(node), "t"]);
        run(&mut producer, "key\t1700000000000\tname=value\tstored\n").await;
    }
    let healthy = cluster.kafka_address(node % 3 + 1);
    let read = run(kcat(&healthy).args(["-C", "-e", "-t", "t"]), "").await;
    assert_eq!(read, "stored\n".repeat(6));
}
