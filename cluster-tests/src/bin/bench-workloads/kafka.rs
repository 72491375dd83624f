//! Apache Kafka under the load of its Java client (`apache-kafka/BenchLoad.java`).

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Stdio};

use imprint_cluster_tests::apache_kafka::{ApacheKafka, java};
use serde_json::Value;

use crate::system::{Load, System};

pub struct Kafka {
    /// Exits when its input closes.
    client: Child,
    replies: BufReader<ChildStdout>,
    brokers: ApacheKafka,
}

impl Kafka {
    pub fn prepare(synced: bool) -> Kafka {
        let brokers = ApacheKafka::prepare(synced);
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/apache-kafka/BenchLoad.java");
        let client = java()
            .args([source, &brokers.bootstrap()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut client = client.expect("Java is installed");
        let replies = BufReader::new(client.stdout.take().expect("a pipe"));
        let mut kafka = Kafka {
            client,
            replies,
            brokers,
        };
        kafka.ask("ping");
        kafka
    }

    fn ask(&mut self, command: &str) -> Value {
        let commands = self.client.stdin.as_mut().expect("a pipe");
        writeln!(commands, "{command}").expect("the client runs");
        let mut line = String::new();
        self.replies.read_line(&mut line).expect("the client runs");
        serde_json::from_str(&line).expect("JSON")
    }
}

impl System for Kafka {
    fn start_node(&mut self, node: u64) {
        self.brokers.start_node(node);
    }

    fn kill(&mut self, node: u64) {
        self.brokers.kill(node);
    }

    fn is_ready(&mut self) -> bool {
        self.ask("brokers") == 3
    }

    fn pids(&self) -> Vec<u32> {
        self.brokers.pids()
    }

    fn kafka_bootstrap(&self) -> String {
        self.brokers.bootstrap()
    }

    fn create(&mut self, topic: &str, partitions: u32) {
        assert_eq!(self.ask(&format!("create {topic} {partitions}")), true);
    }

    fn leaders(&mut self, topic: &str) -> Vec<u64> {
        let described = self.ask(&format!("describe {topic}"));
        let partitions = described.as_array().into_iter().flatten();
        partitions
            .filter_map(|partition| partition["leader"].as_u64())
            .collect()
    }

    fn has_caught_up(&mut self, topic: &str, _: u64) -> bool {
        self.ask(&format!("describe {topic}"))[0]["in_sync"] == 3
    }

    fn begin(&mut self, topic: &str, load: Load, seconds: u32) {
        let numbers = [
            load.partitions,
            load.producers,
            load.size,
            load.batch,
            load.rate,
            seconds,
        ];
        self.ask(&format!(
            "begin {topic} {}",
            numbers.map(|n| n.to_string()).join(" ")
        ));
    }

    fn finish(&mut self) -> Value {
        self.ask("finish")
    }

    fn consume(&mut self, topic: &str, _: u64) -> Value {
        self.ask(&format!("consume {topic}"))
    }

    fn end_to_end(&mut self, topic: &str, _: u64, seconds: u32) -> Value {
        self.ask(&format!("end-to-end {topic} {seconds}"))
    }
}
