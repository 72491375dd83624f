//! `imprint backup` and `imprint restore`. Each test runs one cluster at a time.

#[cfg(target_os = "linux")]
mod bench;
mod compacted;
mod configs;
mod contents;
mod faults;
mod incremental;
mod one_topic;
mod queues;
mod refusals;
mod rights;
mod schemas;
mod small_disks;
mod under_load;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use imprint_client::{Isolation, PollOptions, Position, SendOptions};
use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::load::batch_of;
use imprint_cluster_tests::tamper::files_below;
use imprint_corpus::eventually;
use serde_json::Value;
use tempfile::TempDir;

/// A working directory for commands, which outlives clusters.
struct Shell {
    dir: TempDir,
    env: Vec<(&'static str, String)>,
    /// A program and arguments that start the binary.
    wrapper: &'static [&'static str],
}

/// A command that is killed when this is dropped.
struct Running(Option<Child>);

impl Shell {
    fn new() -> Self {
        Self {
            dir: TempDir::new().unwrap(),
            env: Vec::new(),
            wrapper: &[],
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn start(&self, cluster: &Cluster, line: &str) -> Running {
        eprintln!("imprint {line}");
        let mut program = Vec::from_iter(self.wrapper.iter().map(PathBuf::from));
        program.push(binary().canonicalize().unwrap());
        let child = Command::new(&program[0])
            .args(&program[1..])
            .args(line.split_whitespace())
            .env_clear()
            .env("IMPRINT_SERVER", cluster.servers().join(","))
            .env("IMPRINT_TIMEOUT", "60s")
            .env("XDG_CONFIG_HOME", self.dir.path())
            .envs(self.env.clone())
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        Running(Some(child.unwrap()))
    }

    /// Checks the exit status and that stderr contains `text`. Returns stdout.
    #[track_caller]
    fn expect(&self, cluster: &Cluster, line: &str, status: i32, text: &str) -> String {
        self.start(cluster, line).finish(status, text)
    }

    #[track_caller]
    fn run(&self, cluster: &Cluster, line: &str) -> String {
        self.expect(cluster, line, 0, "")
    }

    #[track_caller]
    fn json(&self, cluster: &Cluster, line: &str) -> Value {
        serde_json::from_str(&self.run(cluster, &format!("{line} -o json"))).unwrap()
    }

    /// `target` is a topic and flags.
    #[track_caller]
    fn produce(&self, cluster: &Cluster, target: &str, lines: &str) {
        std::fs::write(self.path("input"), lines).unwrap();
        self.run(cluster, &format!("produce {target} --file input"));
    }
}

impl Running {
    fn child(&mut self) -> &mut Child {
        self.0.as_mut().unwrap()
    }

    fn is_running(&mut self) -> bool {
        self.child().try_wait().unwrap().is_none()
    }

    /// Waits for something that must happen before the command ends.
    async fn until(mut self, what: &str, mut holds: impl AsyncFnMut() -> bool) -> Self {
        eventually!(what, holds().await || !self.is_running()).await;
        assert!(
            self.is_running(),
            "it ended before {what}: {}",
            self.finish(0, "")
        );
        self
    }

    fn signal(&mut self, name: &str) {
        imprint_cluster_tests::cluster::signal(self.child(), name);
    }

    #[track_caller]
    fn finish(mut self, status: i32, text: &str) -> String {
        let output = self.0.take().unwrap().wait_with_output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(status) && stderr.contains(text),
            "{}: {stderr}",
            output.status
        );
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

async fn start(nodes: usize, settings: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::prepare_growing(nodes, 0).await;
    cluster.set(settings);
    cluster.start_all().await;
    cluster
}

/// Appends batches of one message of 1 MB to partition 0.
async fn add_megabytes(cluster: &Cluster, topic: &str, count: u64) {
    let (client, batch) = (cluster.client(), batch_of(&vec![b'x'; 1_000_000]));
    for _ in 0..count {
        client
            .send(topic, 0, &batch, SendOptions::default())
            .await
            .unwrap();
    }
}

/// A partition's start offset and stored batches.
async fn stored(cluster: &Cluster, topic: &str, partition: u32) -> (u64, Vec<u8>) {
    let client = cluster.client().with_isolation(Isolation::Uncommitted);
    let options = PollOptions {
        linearizable: true,
        ..PollOptions::default()
    };
    let (mut position, mut bytes) = (Position::First, Vec::new());
    loop {
        let reply = client
            .poll(topic, partition, position, options)
            .await
            .unwrap();
        if reply.batches.is_empty() {
            return (reply.start_offset, bytes);
        }
        bytes.extend_from_slice(&reply.batches);
        position = Position::Offset(reply.next_offset);
    }
}

/// The complete chunks below a directory, in order.
fn chunks(dir: &Path) -> Vec<PathBuf> {
    let mut files = if dir.exists() {
        files_below(dir)
    } else {
        Vec::new()
    };
    files.retain(|file| file.extension().is_some_and(|ending| ending == "batches"));
    files.sort();
    files
}

fn number(value: &Value, field: &str) -> u64 {
    value[field].as_u64().unwrap()
}
