//! Sixteen workers take jobs of many keys from one partition. Some jobs fail, and workers and the coordinator are killed.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use imprint_client::{Client, Verdict, v1};
use imprint_cluster_tests::{
    cluster::{Cluster, PATIENCE},
    fixture::queues::Member,
};
use imprint_corpus::eventually;
use tokio::time::sleep;

use super::{
    NAME,
    history::{line, violations},
};
use crate::kafka_clients::support::Process;
use crate::mirror::ok;
use crate::queue_delays::coordinator;

const WORKERS: usize = 16;
const JOBS_PER_KEY: u64 = 100;
const MIN_KEYS: u64 = 20;
/// The first delivery of a job fails if its number is a multiple of this.
const FAILS_EVERY: u64 = 100;
const BATCH_JOBS: u64 = 100;
/// Makes the test of this name a process of workers. It holds the servers and the file for their lines.
const WORKER_VARIABLE: &str = "KEY_ORDER_WORKER";
const WORKER_TEST: &str = "queue_order::kills::rust_workers_keep_the_order_across_kills";

pub struct Program {
    /// Starts a process that appends to this file.
    pub spawn: fn(&Cluster, &Path, workers: usize) -> Process,
    pub processes: usize,
}

#[derive(Clone, Copy)]
pub struct Scale {
    jobs: u64,
    /// Each writes its share of the jobs, and kills a process of workers and the coordinator while those are in progress.
    rounds: u64,
}

impl Scale {
    pub const QUICK: Self = Self {
        jobs: 200,
        rounds: 1,
    };

    pub fn full() -> Self {
        let jobs = std::env::var("KEY_ORDER_JOBS").ok();
        Self {
            jobs: jobs.map_or(100_000, |text| text.parse().expect("a number")),
            rounds: 4,
        }
    }

    /// Scattered in pairs, so that a job that fails has its successor right behind it.
    fn key_of(self, job: u64) -> u64 {
        let keys = (self.jobs / JOBS_PER_KEY).max(MIN_KEYS);
        u64::from(crc32c::crc32c(&(job / 2).to_le_bytes())) % keys
    }
}

/// Fails only if nothing is accepted for a long time.
async fn wait_accepted(member: &Member, count: u64) -> v1::QueuePartition {
    let (mut accepted, mut progressed_at) = (0, Instant::now());
    loop {
        let described = member.client.queues().describe(NAME).await;
        let state = described.unwrap_or_default().partitions.pop();
        let state = state.unwrap_or_default();
        if state.accepted >= count {
            return state;
        }
        if state.accepted > accepted {
            (accepted, progressed_at) = (state.accepted, Instant::now());
        }
        assert!(progressed_at.elapsed() < PATIENCE, "stalled: {state:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the violations of key order.
async fn run(program: &Program, scale: Scale, order: &str) -> Vec<String> {
    let mut cluster = Cluster::start_kafka(&[("IMPRINT_BALANCE_LEADERS", "false")]).await;
    cluster
        .wait_version(imprint_node_base::version::LATEST)
        .await;
    cluster.create_topic(NAME, &[]).await;
    let flags = "--from start --lock-time 2s --backoff 10ms --max-deliveries 25";
    ok(
        &cluster,
        &format!("group configure {NAME} --order {order} {flags}"),
    );
    let (member, path) = (
        Member::new(&cluster, NAME, "observer"),
        &cluster.dir().join("lines"),
    );
    let spawn = |cluster: &Cluster| (program.spawn)(cluster, path, WORKERS / program.processes);
    let mut processes = Vec::from_iter((0..program.processes).map(|_| spawn(&cluster)));
    let (began, Scale { jobs, rounds }) = (Instant::now(), scale);
    for round in 0..rounds {
        let (from, to) = (jobs * round / rounds, jobs * (round + 1) / rounds);
        for first in (from..to).step_by(BATCH_JOBS as usize) {
            let batch = first..to.min(first + BATCH_JOBS);
            let key_of = |job| Some(scale.key_of(job));
            member.produce_keyed(batch, key_of).await;
        }
        let id = coordinator(&cluster).await;
        if round % 2 == 1 {
            // The workers then call that node, so its dispatcher dies too.
            let admin = member.client.admin();
            let transfer = async || admin.transfer_leader(NAME, 0, Some(id), false).await;
            eventually!("the coordinator leads the topic", transfer().await).await;
        }
        let state = wait_accepted(&member, from + (to - from) / 4).await;
        processes[round as usize % program.processes] = spawn(&cluster);
        cluster.kill(id);
        eprintln!(
            "{:?}: killed workers and node {id}, with {} jobs accepted and {} unfinished",
            began.elapsed(),
            state.accepted,
            state.backlog()
        );
        member.wait_for("another node coordinates", |_| true).await;
        cluster.start_node(id);
        cluster.wait_ready().await;
    }
    let state = wait_accepted(&member, jobs).await;
    drop(processes);
    eprintln!(
        "{:?}: {jobs} jobs, {} redeliveries",
        began.elapsed(),
        state.redeliveries
    );
    let counts = (state.accepted, state.exhausted, state.start_offset);
    assert_eq!(counts, (jobs, 0, Some(jobs)), "{state:?}");
    assert!(state.redeliveries >= jobs / FAILS_EVERY, "{state:?}");
    let lines = std::fs::read_to_string(path).unwrap();
    violations(&lines, jobs, |job| scale.key_of(job))
}

pub async fn assert_order_across_kills(program: &Program, scale: Scale) {
    let found = run(program, scale, "key").await;
    let first = &found[..found.len().min(10)];
    assert!(found.is_empty(), "{} violations: {first:?}", found.len());
}

const RUST: Program = Program {
    spawn: |cluster, path, workers| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        let orders = format!(
            "{workers} {} {}",
            cluster.servers().join(","),
            path.display()
        );
        command.args([WORKER_TEST, "--exact", "--nocapture"]);
        Process::spawn(command.env(WORKER_VARIABLE, orders), "")
    },
    processes: 4,
};

/// Runs until the process is killed.
async fn run_workers(orders: &str) {
    let [workers, servers, path] = Vec::from_iter(orders.splitn(3, ' '))[..] else {
        panic!("{orders}");
    };
    let servers = Vec::from_iter(servers.split(','));
    let client = Client::connect(&servers, Default::default()).unwrap();
    let file = File::options().create(true).append(true).open(path);
    let (file, workers) = (file.unwrap(), 0..workers.parse().unwrap());
    let names = workers.map(|at: usize| format!("{}-{at}", std::process::id()));
    futures_util::future::join_all(names.map(|name| work(&client, name, &file))).await;
}

async fn work(client: &Client, name: String, mut file: &File) {
    let join = async || client.worker(NAME, &[NAME], Default::default()).await;
    let mut worker = eventually!("the worker joins", join().await).await;
    loop {
        let job = worker.next().await.unwrap();
        let number: u64 = job.text().unwrap().parse().unwrap();
        let mut lines = line("got", &name, number, job.deliveries);
        let verdict = if number.is_multiple_of(FAILS_EVERY) && job.deliveries == 1 {
            Verdict::Release
        } else {
            lines += &line("done", &name, number, job.deliveries);
            Verdict::Accept
        };
        file.write_all(lines.as_bytes()).unwrap();
        // The check needs no outcome.
        drop(
            worker
                .acknowledge_and_take_next(vec![job], verdict, 1)
                .await,
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rust_workers_keep_the_order_across_kills() {
    match std::env::var(WORKER_VARIABLE) {
        Ok(orders) => run_workers(&orders).await,
        Err(_) => assert_order_across_kills(&RUST, Scale::QUICK).await,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "checks the test itself"]
async fn long_an_unordered_queue_fails_the_check_of_order_and_loses_nothing() {
    let found = run(&RUST, Scale::QUICK, "none").await;
    let is_overtaking = |violation: &String| violation.contains("overtook");
    assert!(
        !found.is_empty() && found.iter().all(is_overtaking),
        "{found:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_rust_workers_keep_the_order_of_100_000_jobs() {
    assert_order_across_kills(&RUST, Scale::full()).await;
}
