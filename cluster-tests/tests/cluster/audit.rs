//! `imprint audit`, and its history under an independent linearizability checker.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_corpus::eventually;
use serde_json::Value;

pub const TOPIC: &str = "audited";

/// A running `audit run`, killed when dropped.
pub struct Run(Child);

impl Run {
    /// Creates [`TOPIC`], and waits for the first appends and reads. Also returns the ledger's path.
    pub async fn start(cluster: &Cluster, flags: &[&str]) -> (Run, PathBuf) {
        let ledger = cluster.dir().join("ledger.jsonl");
        let run = Command::new(binary())
            .args(["audit", "run", TOPIC, "--duration=1h", "--ledger"])
            .arg(&ledger)
            .args(flags)
            .env("IMPRINT_SERVER", cluster.servers().join(","))
            .spawn();
        let run = Run(run.expect("the binary runs"));
        wait_for_progress(&ledger).await;
        (run, ledger)
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub async fn wait_for_progress(ledger: &Path) {
    eventually!("the ledger exists", ledger.exists()).await;
    let (mut file, mut added) = (File::open(ledger).expect("it exists"), String::new());
    file.seek(SeekFrom::End(0)).expect("a file");
    for event in ["\"appended\"", "\"saw\""] {
        eventually!(event, {
            file.read_to_string(&mut added).expect("text");
            eventually::check(added.matches(event).count(), |count| *count >= 50)
        })
        .await;
    }
}

async fn record_under_leader_kills(cluster: &mut Cluster, kills: usize) -> PathBuf {
    let (_run, ledger) = Run::start(cluster, &["--producers=3", "--pause=2ms"]).await;
    for _ in 0..kills {
        let leader = cluster.leader_of(TOPIC).await;
        cluster.kill(leader);
        wait_for_progress(&ledger).await;
        cluster.start_node(leader);
        cluster.wait_ready().await;
    }
    ledger
}

#[track_caller]
pub fn verify(cluster: &Cluster, ledger: &Path, flags: &[&str], status: i32, says: &str) {
    let ledger = ledger.to_str().expect("UTF-8");
    let args = ["audit", "verify", "-o", "json", "--ledger", ledger];
    let output = cluster.imprint(&[&args, flags].concat());
    assert_eq!(output.status.code(), Some(status), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert!(report.to_string().contains(says), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_kill_passes_and_missing_messages_are_findings() {
    let mut cluster = Cluster::start().await;
    let ledger = record_under_leader_kills(&mut cluster, 1).await;
    verify(&cluster, &ledger, &[], 0, "passed");

    cluster.imprint_ok(&["topic", "trim", TOPIC, "--before", "10", "--yes"]);
    verify(&cluster, &ledger, &[], 5, "starts at 10");
    verify(&cluster, &ledger, &["--allow-trims"], 0, "passed");

    cluster.imprint_ok(&["topic", "delete", TOPIC, "--yes"]);
    cluster.create_topic(TOPIC, &[]).await;
    verify(&cluster, &ledger, &[], 5, "are lost");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_overwrites_nothing_and_a_replica_that_is_down_is_no_pass() {
    let mut cluster = Cluster::start().await;
    let run = |topic: &str, ledger: &Path| {
        let ledger = ledger.to_str().expect("UTF-8");
        let args = ["audit", "run", topic, "--duration=1s", "--ledger", ledger];
        cluster.imprint(&args).status.code()
    };
    let (ledger, other) = (cluster.dir().join("one"), cluster.dir().join("other"));
    assert_eq!(run(TOPIC, &ledger), Some(0));
    assert_eq!(run("another", &ledger), Some(1), "the ledger exists");
    assert_eq!(run(TOPIC, &other), Some(1), "the topic exists");
    assert!(!other.exists());

    let follower = cluster.follower_of(TOPIC).await;
    cluster.kill(follower);
    let admin = cluster.client().admin();
    eventually!("the others answer", admin.get_topic(TOPIC).await).await;
    verify(
        &cluster,
        &ledger,
        &["--wait=1ms", "--timeout=3s"],
        4,
        "incomplete",
    );
}

fn porcupine(ledger: &Path) -> String {
    let output = Command::new("go")
        .args(["run", "."])
        .arg(ledger)
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("porcupine"))
        .output()
        .expect("Go is installed");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Go"]
async fn porcupine_accepts_the_history_of_leader_kills_and_rejects_a_stale_read() {
    let mut cluster = Cluster::start().await;
    let ledger = record_under_leader_kills(&mut cluster, 3).await;
    let verdict = porcupine(&ledger);
    eprintln!("{verdict}");
    assert!(verdict.starts_with("Ok"), "{verdict}");

    // The negative control: a reader's last reply repeats its first.
    let text = std::fs::read_to_string(&ledger).expect("written");
    let events = text
        .lines()
        .map_while(|line| serde_json::from_str(line).ok());
    let mut events: Vec<Value> = events.collect();
    let mut replies = events.iter_mut().filter(|event| event["event"] == "saw");
    let first = replies.next().expect("a read").clone();
    let last = replies.rfind(|event| event["client"] == first["client"]);
    *last.expect("a later read") = first;
    let stale: String = events.iter().map(|event| format!("{event}\n")).collect();
    std::fs::write(&ledger, stale).expect("written");
    let verdict = porcupine(&ledger);
    assert!(verdict.starts_with("Illegal"), "{verdict}");
    verify(&cluster, &ledger, &[], 5, "linearizable read");
}
