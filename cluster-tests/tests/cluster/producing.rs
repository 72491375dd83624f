//! Producers of the client while leaders are killed under them: everything is stored once, each producer's
//! messages in order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use imprint_client::{
    Client, ConsumeError, ConsumerOptions, NewMessage, Producer, ProducerOptions,
};
use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;
use tokio::task::JoinHandle;

const TOPIC: &str = "numbers";
const WRITERS: [&str; 2] = ["a", "b"];
/// Acknowledged messages between two faults.
const STEP: u64 = 2_000;

/// Sends `a 0`, `a 1`, ... until told to stop; gives how many.
struct Writer {
    producer: Arc<Producer>,
    stop: Arc<AtomicBool>,
    sending: JoinHandle<u64>,
}

impl Writer {
    async fn start(client: &Client, name: &'static str) -> Writer {
        let options = ProducerOptions {
            batch_messages: 20,
            // Paced by the acknowledgements.
            buffer_bytes: 64 << 10,
            ..ProducerOptions::default()
        };
        let producer = client.producer(TOPIC, options).await;
        let producer = Arc::new(producer.expect("a producer"));
        let stop = Arc::new(AtomicBool::new(false));
        let (sender, stopped) = (Arc::clone(&producer), Arc::clone(&stop));
        let sending = tokio::spawn(async move {
            let mut count = 0;
            while !stopped.load(Ordering::Relaxed) {
                let text = format!("{name} {count}");
                let message = NewMessage {
                    payload: text.as_bytes(),
                    ..NewMessage::default()
                };
                drop(sender.send(message).await.expect("accepted"));
                count += 1;
            }
            count
        });
        Writer {
            producer,
            stop,
            sending,
        }
    }

    async fn finish(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        let count = self.sending.await.expect("the task");
        self.producer.flush().await.expect("everything is stored");
        assert_eq!(self.producer.acknowledged(), count);
        count
    }
}

async fn wait_for_more(writers: &[Writer]) {
    let stored = |writer: &Writer| writer.producer.acknowledged();
    let goals: Vec<u64> = writers.iter().map(|writer| stored(writer) + STEP).collect();
    eventually!("both writers go on", {
        let mut reached = writers.iter().zip(&goals);
        reached.all(|(writer, goal)| stored(writer) >= *goal)
    })
    .await;
}

async fn read_all(client: &Client) -> Vec<String> {
    let ends = client.confirmed_ends(TOPIC, &[0]).await.expect("an end");
    let options = ConsumerOptions {
        until: ends.into_iter().collect(),
        ..ConsumerOptions::default()
    };
    let mut consumer = client.consumer(TOPIC, options).await.expect("a consumer");
    let mut read = Vec::new();
    while let Some(fetched) = consumer.next().await {
        for record in fetched.expect("intact").records() {
            let text = String::from_utf8(record.payload().to_vec());
            read.push(text.expect("text"));
        }
    }
    read
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_is_stored_once_in_order_while_leaders_are_killed() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, &[]).await;
    let client = cluster.client();
    let mut writers = Vec::new();
    for name in WRITERS {
        writers.push(Writer::start(&client, name).await);
    }
    for _ in 0..3 {
        wait_for_more(&writers).await;
        let leader = cluster.leader_of(TOPIC).await;
        cluster.kill(leader);
        wait_for_more(&writers).await;
        cluster.start_node(leader);
        cluster.wait_ready().await;
    }
    let mut counts = Vec::new();
    for writer in writers {
        counts.push(writer.finish().await);
    }
    let read = read_all(&client).await;
    for (name, count) in WRITERS.iter().zip(counts) {
        let of_writer = read.iter().filter(|text| text.starts_with(name));
        let expected = (0..count).map(|number| format!("{name} {number}"));
        assert!(of_writer.eq(expected.collect::<Vec<_>>().iter()), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_writes_and_reads_a_topic_learns_that_it_was_made_anew() {
    let cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, &[]).await;
    let client = cluster.client();
    let options = ProducerOptions::default();
    let producer = client.producer(TOPIC, options).await.expect("a producer");
    let send = async |payload: &[u8]| {
        let message = NewMessage {
            payload,
            ..NewMessage::default()
        };
        let delivery = producer.send(message).await.expect("accepted");
        delivery.wait().await.expect("stored").offset
    };
    for number in 0..3 {
        assert_eq!(send(b"old").await, Some(number));
    }
    let mut consumer = client
        .consumer(TOPIC, ConsumerOptions::default())
        .await
        .expect("a consumer");
    let mut read = 0;
    while read < 3 {
        let fetched = consumer.next().await.expect("more").expect("intact");
        read += fetched.records().count();
    }
    client.admin().delete_topic(TOPIC).await.expect("deleted");
    cluster.create_topic(TOPIC, &[]).await;
    for number in 0..5 {
        assert_eq!(send(b"new").await, Some(number));
    }
    let ended = loop {
        match consumer.next().await.expect("an answer") {
            Ok(_) => {}
            Err(error) if error.is_transient() => {}
            Err(error) => break error,
        }
    };
    // It depends on whether the new one was there already.
    let is_told = match &ended {
        ConsumeError::Replaced { topic } => topic == TOPIC,
        ConsumeError::Call(error) => error.reason() == Some("TOPIC_NOT_FOUND"),
        _ => false,
    };
    assert!(is_told, "{ended}");
}
