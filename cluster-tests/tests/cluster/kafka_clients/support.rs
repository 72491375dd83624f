//! Runs Kafka clients as child processes.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use imprint_client::{NewMessage, NewTopic, Producer, v1};
use imprint_cluster_tests::apache_kafka::stdout_of;
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_corpus::eventually;
use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::released::{VERSION_8, binary_in};

pub const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The directory of a client, which is installed if it is not cached.
pub fn installed(client: &str) -> PathBuf {
    let mut script = Command::new(format!("{ROOT}/scripts/kafka-clients.sh"));
    stdout_of(script.arg(client)).trim().into()
}

/// A JVM with Kafka's jars and the classes of `kafka/java` on its class path. Add the main class.
pub fn java() -> Command {
    java_with("java")
}

/// As [`java`], with the jars and classes of that client.
pub fn java_with(client: &str) -> Command {
    let classes = format!("{0}:{0}/jars/*", installed(client).display());
    let mut java = Command::new("java");
    java.args([
        "-XX:TieredStopAtLevel=1",
        "-XX:+UseSerialGC",
        "-Dfile.encoding=UTF-8",
        "-Dstdout.encoding=UTF-8",
        "-cp",
        &classes,
    ]);
    java
}

/// One of Kafka's tools. `line` is its class and arguments, separated by spaces.
pub fn tool(cluster: &Cluster, line: &str) -> Command {
    let mut java = java();
    java.args(line.split_whitespace());
    java.args(["--bootstrap-server", &cluster.kafka_bootstrap()]);
    java
}

pub fn kcat(bootstrap: &str) -> Command {
    let mut kcat = Command::new(installed("kcat").join("kcat"));
    kcat.args(["-b", bootstrap]);
    kcat
}

/// Runs a command that must succeed, and returns its standard output.
pub async fn run(command: &mut Command, input: &str) -> String {
    let mut process = Process::spawn(command, input);
    let status = process.wait().await;
    assert!(status.success(), "{status}");
    process.stdout()
}

/// A child process. Dropping it kills it and, if the test is failing, prints the end of its output.
pub struct Process {
    child: Child,
    command: String,
    dir: TempDir,
}

impl Process {
    pub fn spawn(command: &mut Command, input: &str) -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let path = |name| dir.path().join(name);
        fs::write(path("stdin"), input).expect("a writable directory");
        let child = command
            .stdin(File::open(path("stdin")).expect("just written"))
            .stdout(File::create(path("stdout")).expect("a writable directory"))
            .stderr(File::create(path("stderr")).expect("a writable directory"))
            .spawn()
            .expect("the client is installed");
        Self {
            child,
            command: format!("{command:?}"),
            dir,
        }
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The complete lines that it has written so far.
    pub fn stdout(&self) -> String {
        self.read("stdout")
    }

    pub fn stderr(&self) -> String {
        self.read("stderr")
    }

    fn read(&self, name: &str) -> String {
        let bytes = fs::read(self.dir.path().join(name)).expect("our own file");
        let end = bytes.iter().rposition(|byte| *byte == b'\n');
        String::from_utf8_lossy(&bytes[..end.map_or(0, |at| at + 1)]).into_owned()
    }

    pub async fn wait(&mut self) -> ExitStatus {
        eventually!(
            within = 2 * PATIENCE,
            "the client exits",
            self.child.try_wait().expect("our own child")
        )
        .await
    }

    /// Sends SIGTERM and waits for the exit.
    pub async fn stop(&mut self) {
        imprint_cluster_tests::cluster::signal(&self.child, "TERM");
        self.wait().await;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- {}", self.command);
            for output in [self.stdout(), self.stderr()] {
                eprintln!(
                    "{}",
                    &output[output.floor_char_boundary(output.len().saturating_sub(3000))..]
                );
            }
        }
    }
}

/// A cluster with Kafka listeners and one topic of three partitions.
pub async fn cluster_with(topic: &str) -> Cluster {
    let cluster = Cluster::start_kafka(&[]).await;
    create_partitioned(&cluster, topic).await;
    cluster
}

/// A cluster of 0.1.8, with Kafka listeners.
pub async fn start_version_8() -> Cluster {
    let mut cluster = Cluster::prepare().await;
    (1..=3).for_each(|id| cluster.use_binary(id, binary_in(VERSION_8)));
    cluster.enable_kafka();
    cluster.start_all().await;
    cluster.wait_version(8).await;
    cluster
}

/// Sends 0, 1, 2 and so on, about a hundred a second.
pub async fn produce_numbers(
    producer: Producer,
    sent: Arc<AtomicU64>,
    mut stop: oneshot::Receiver<()>,
) {
    while stop.try_recv().is_err() {
        for _ in 0..5 {
            let number = sent.fetch_add(1, Relaxed).to_string();
            let message = NewMessage {
                payload: number.as_bytes(),
                ..NewMessage::default()
            };
            drop(producer.send(message).await.expect("accepted"));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    producer.close().await.expect("no write fails");
}

/// Creates a topic of three partitions.
pub async fn create_partitioned(cluster: &Cluster, topic: &str) {
    let new = NewTopic {
        name: topic.into(),
        partitions: 3,
        replication: 3,
        settings: Default::default(),
    };
    let created = cluster.client().admin().create_topic(new).await;
    created.expect("a new topic");
}

/// A consumer group as the native API describes it; empty while that fails.
pub async fn describe(cluster: &Cluster, group: &str) -> v1::GroupDescription {
    cluster
        .client()
        .groups()
        .describe(group)
        .await
        .unwrap_or_default()
}

/// The sum of a consumer group's committed offsets.
pub async fn committed(cluster: &Cluster, group: &str) -> u64 {
    let partitions = describe(cluster, group).await.partitions;
    partitions.iter().filter_map(|one| one.next_offset).sum()
}

/// The topic as the native client reads it, one JSON object per message.
pub fn read_natively(cluster: &Cluster, topic: &str, options: &[&str]) -> Vec<serde_json::Value> {
    let output = cluster.imprint_ok(&[&["consume", topic, "-e", "-o", "json"], options].concat());
    let messages = serde_json::Deserializer::from_slice(&output).into_iter();
    messages.map(|message| message.expect("JSON")).collect()
}
