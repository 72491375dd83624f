//! Imprint under the load of `imprint bench`. The load is always today's binary, whichever the servers are.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use imprint_client::{
    Client, ClientOptions, NewMessage, PollOptions, Position, ProducerOptions, v1,
};
use imprint_cluster_tests::cluster::{Cluster, binary};
use serde_json::Value;
use tokio::runtime::Runtime;

/// Producers of equal messages.
#[derive(Clone, Copy)]
pub struct Load {
    pub partitions: u32,
    pub producers: u32,
    pub size: u32,
    /// Messages per batch. With 1 and no rate, a producer waits for each acknowledgement; otherwise five batches are in flight.
    pub batch: u32,
    /// Messages a second in an open loop, or 0.
    pub rate: u32,
}

/// Three nodes and a client. Results have the fields of `imprint bench -o json`.
pub struct Imprint {
    cluster: Cluster,
    client: Client,
    server: PathBuf,
    load: Option<Child>,
    runtime: Runtime,
}

impl Imprint {
    pub fn prepare(server: PathBuf) -> Imprint {
        let runtime = Runtime::new().expect("a runtime");
        let mut cluster = runtime.block_on(Cluster::prepare());
        cluster.bypass_links();
        if server == binary() {
            cluster.enable_kafka();
        }
        for node in 1..=3 {
            cluster.use_binary(node, server.clone());
        }
        let client = runtime.block_on(async { cluster.client() });
        Imprint {
            cluster,
            client,
            server,
            load: None,
            runtime,
        }
    }

    fn spawn(&self, args: &str) -> Child {
        let child = Command::new(binary())
            .args(args.split_whitespace())
            .args([
                "-o",
                "json",
                "--timeout",
                "2m",
                "--server",
                &self.cluster.servers().join(","),
            ])
            .stdout(Stdio::piped())
            .spawn();
        child.expect("the binary runs")
    }

    /// Runs a command line that has to succeed.
    pub fn run(&self, args: &str) -> Value {
        json_of(self.spawn(args))
    }

    fn describe(&self, topic: &str) -> Vec<v1::PartitionDescription> {
        let admin = self.client.admin();
        self.runtime
            .block_on(admin.describe_partitions(topic))
            .unwrap_or_default()
    }

    /// The sum of the partitions' leader epochs, which each election raises.
    pub fn epochs(&self, topic: &str) -> u64 {
        self.describe(topic)
            .iter()
            .map(|partition| partition.leader_epoch)
            .sum()
    }

    /// Seconds from starting `imprint dev` to the first acknowledged write.
    pub fn dev_start(&self) -> f64 {
        let data = self.cluster.dir().join("dev");
        let began = Instant::now();
        let dev = Command::new(&self.server)
            .args(["dev", "--ephemeral", "--data"])
            .arg(data)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();
        let mut dev = dev.expect("the binary runs");
        let mut line = String::new();
        let mut stdout = BufReader::new(dev.stdout.take().expect("a pipe"));
        stdout.read_line(&mut line).expect("a line");
        let servers: Vec<&str> = line[line.find("127.0.0.1").expect("an address")..]
            .trim()
            .split(',')
            .collect();
        self.runtime.block_on(async {
            let client =
                Client::connect(&servers, ClientOptions::default()).expect("valid addresses");
            let topic = imprint_client::NewTopic {
                name: "first".into(),
                partitions: 1,
                ..Default::default()
            };
            client
                .admin()
                .create_topic(topic)
                .await
                .expect("a fresh name");
            let producer = client
                .producer("first", ProducerOptions::default())
                .await
                .expect("a producer");
            let delivery = producer
                .send(NewMessage::default())
                .await
                .expect("accepted");
            delivery.wait().await.expect("stored");
        });
        let took = began.elapsed().as_secs_f64();
        dev.kill().expect("SIGKILL is delivered");
        dev.wait().expect("a killed process ends");
        took
    }

    /// Seconds until a killed node with at least 1,000 segments serves the last message.
    pub fn restart(&mut self) -> f64 {
        self.run("topic create segments -r 1 --set segment_bytes=64KiB");
        while self.describe("segments")[0].segments < 1_000 {
            self.run(
                "bench produce --topic segments --batch 64 --in-flight 5 --warm-up 0 --seconds 1",
            );
        }
        let node = self.leaders("segments")[0];
        self.kill(node);
        self.start_node(node);
        seconds_until("the node serves", || self.has_caught_up("segments", node))
    }

    pub fn start_node(&mut self, node: u64) {
        self.cluster.start_node(node);
    }

    pub fn kill(&mut self, node: u64) {
        self.cluster.kill(node);
    }

    pub fn is_ready(&self) -> bool {
        let status = self.runtime.block_on(self.client.admin().status());
        status.is_ok_and(|status| status.ready)
    }

    pub fn pids(&self) -> Vec<u32> {
        (1..=3).map(|node| self.cluster.pid(node)).collect()
    }

    pub fn kafka_bootstrap(&self) -> String {
        self.cluster.kafka_bootstrap()
    }

    pub fn create(&self, topic: &str, partitions: u32) {
        self.run(&format!("topic create {topic} -p {partitions} -r 3"));
    }

    /// The leader of each partition, 0 for none; empty if the cluster does not answer.
    pub fn leaders(&self, topic: &str) -> Vec<u64> {
        self.describe(topic)
            .iter()
            .map(|partition| partition.leader_node)
            .collect()
    }

    /// Whether the node's replica of partition 0 has all messages.
    pub fn has_caught_up(&self, topic: &str, node: u64) -> bool {
        let last = self
            .describe(topic)
            .first()
            .and_then(|partition| partition.end_offset.checked_sub(1));
        last.is_some_and(|last| {
            let options = PollOptions {
                at_node: Some(node),
                ..PollOptions::default()
            };
            let reply =
                self.runtime
                    .block_on(self.client.poll(topic, 0, Position::Offset(last), options));
            reply.is_ok_and(|reply| !reply.batches.is_empty())
        })
    }

    /// Starts a load in the background: a second of warm-up, then `seconds`.
    pub fn begin(&mut self, topic: &str, load: Load, seconds: u32) {
        let pace = match load {
            Load {
                batch: 1, rate: 0, ..
            } => String::new(),
            Load { rate: 0, .. } => "--in-flight 5".to_owned(),
            Load { rate, .. } => format!("--in-flight 5 --rate {rate}"),
        };
        self.load = Some(self.spawn(&format!(
            "bench produce --topic {topic} --producers {} --size {} --batch {} {pace} --warm-up 1 --seconds {seconds}",
            load.producers, load.size, load.batch
        )));
    }

    pub fn finish(&mut self) -> Value {
        json_of(self.load.take().expect("a running load"))
    }

    /// Reads the whole topic from that follower.
    pub fn consume(&self, topic: &str, follower: u64) -> Value {
        self.run(&format!("bench consume {topic} --at {follower}"))
    }

    pub fn end_to_end(&self, topic: &str, node: u64, seconds: u32) -> Value {
        self.run(&format!(
            "bench end-to-end --topic {topic} --at {node} --warm-up 1 --seconds {seconds}"
        ))
    }
}

fn json_of(child: Child) -> Value {
    let output = child.wait_with_output().expect("the command ends");
    assert!(output.status.success(), "the command failed");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// Polls, less often the longer it takes, and returns the seconds until the condition held.
pub fn seconds_until(what: &str, mut holds: impl FnMut() -> bool) -> f64 {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed().as_secs() < 300, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(5) + began.elapsed() / 30);
    }
    began.elapsed().as_secs_f64()
}
