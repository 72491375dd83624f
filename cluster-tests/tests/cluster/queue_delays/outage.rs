//! Every job fails for a while, and workers and the coordinator are killed meanwhile. The queue has the manual's first settings.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use imprint_cluster_tests::cluster::{Cluster, binary};
use tokio::time::sleep;

use super::{NAME, configure, coordinator, queue_with};
use crate::kafka_clients::support::{Process, java};
use crate::mirror::ok;

const MANUAL: &str = include_str!("../../../../docs/queues.md");
/// Twice a lock and the longest pause.
const PROGRESS_WITHIN: Duration = Duration::from_secs(180);

/// Starts a worker whose jobs fail while the first file exists, and otherwise append their offset to the second.
type Spawn = fn(&Cluster, &Path, &Path) -> Process;

fn exec_worker(cluster: &Cluster, down: &Path, done: &Path) -> Process {
    let job = r#"[ ! -e "$DOWN" ] && echo "$IMPRINT_OFFSET" >> "$DONE""#;
    let mut command = Command::new(binary());
    command.args(["consume", NAME, "--queue", NAME, "--exec", job]);
    command.args(["--server", &cluster.servers().join(",")]);
    Process::spawn(command.env("DOWN", down).env("DONE", done), "")
}

fn java_worker(cluster: &Cluster, down: &Path, done: &Path) -> Process {
    let arguments = ["ShareJobs", &cluster.kafka_bootstrap(), NAME, NAME];
    Process::spawn(java().args(arguments).args([down, done]), "")
}

async fn ride_out(spawn: Spawn, jobs: u64, outage: Duration, more_flags: &str) {
    let mut cluster = Cluster::start_kafka(&[]).await;
    cluster.create_topic("emails-dead", &[]).await;
    let flags = MANUAL
        .lines()
        .find_map(|line| line.strip_prefix("imprint --context tour group configure mailers "));
    let member = queue_with(&cluster, flags.unwrap());
    configure(&cluster, format!("--from start {more_flags}").trim());
    for from in (0..jobs).step_by(50) {
        member.produce(from..from + 50).await;
    }
    let (down, done) = (&cluster.dir().join("down"), &cluster.dir().join("done"));
    std::fs::write(down, "").unwrap();
    let mut workers = [(); 2].map(|()| spawn(&cluster, down, done));
    member
        .wait_for("jobs fail", |state| state.waiting > 0)
        .await;
    let began = Instant::now();
    for worker in &mut workers {
        sleep(outage / 4).await;
        *worker = spawn(&cluster, down, done);
        let id = coordinator(&cluster).await;
        cluster.kill(id);
        member.wait_for("another node coordinates", |_| true).await;
        cluster.start_node(id);
        cluster.wait_ready().await;
    }
    sleep(outage.saturating_sub(began.elapsed())).await;
    std::fs::remove_file(down).unwrap();
    let (mut accepted, mut progressed_at) = (0, Instant::now());
    let state = loop {
        let described = member.client.queues().describe(NAME).await;
        let state = described
            .unwrap_or_default()
            .partitions
            .pop()
            .unwrap_or_default();
        if state.backlog == Some(0) {
            break state;
        }
        if state.accepted > accepted {
            (accepted, progressed_at) = (state.accepted, Instant::now());
        }
        assert!(progressed_at.elapsed() < PROGRESS_WITHIN, "{state:?}");
        sleep(Duration::from_millis(500)).await;
    };
    eprintln!(
        "{jobs} jobs, {} redeliveries, {:?}",
        state.redeliveries,
        began.elapsed()
    );
    assert_eq!((state.accepted, state.exhausted), (jobs, 0));
    let done = std::fs::read_to_string(done).unwrap();
    let done = BTreeSet::from_iter(done.lines().map(|line| line.parse::<u64>().unwrap()));
    assert!(done.into_iter().eq(0..jobs));
    assert_eq!(ok(&cluster, "consume emails-dead -e"), "");
}

const QUICK: &str = "--backoff 2s,5s --lock-time 5s";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_ride_out_an_outage() {
    ride_out(exec_worker, 50, Duration::from_secs(3), QUICK).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn share_consumers_ride_out_an_outage() {
    ride_out(java_worker, 50, Duration::from_secs(3), QUICK).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_commands_ride_out_a_minute() {
    ride_out(exec_worker, 10_000, Duration::from_secs(60), "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_share_consumers_ride_out_a_minute() {
    ride_out(java_worker, 10_000, Duration::from_secs(60), "").await;
}
