//! Measures the longest time from a producer's input to a consumer's output while one node is sick.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::proxy::MTU;
use imprint_corpus::eventually;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{DEFAULT_SLOW_SYNC, TOPIC, create_topic, others};
use crate::disk_faults::Fault;
use crate::kafka_clients::support::{java, kcat};

const FAULTS: [&str; 9] = [
    "slow syncs",
    "hanging syncs",
    "cannot dial",
    "cannot be dialled",
    "hanging connections",
    "large packets lost",
    "flapping links",
    "one link cut",
    "starved",
];
const FAULT_LASTS: Duration = Duration::from_secs(12);
const SEND_EVERY: Duration = Duration::from_millis(20);

/// When each message was sent, and what has arrived.
#[derive(Default)]
struct Record {
    sent: Vec<Instant>,
    received: BTreeSet<usize>,
    longest: Duration,
}

/// A producer and a consumer of one library.
struct Pipeline {
    record: Arc<Mutex<Record>>,
    /// Dropping it ends the input.
    sending: Option<mpsc::Sender<()>>,
    processes: [Child; 2],
}

impl Pipeline {
    /// The producer reads lines of a key, a tab, `fields` and a value.
    fn start(name: &'static str, [mut producer, mut consumer]: [Command; 2], fields: &str) -> Self {
        let mut producer = producer.stdin(Stdio::piped()).spawn().expect(name);
        let mut consumer = consumer.stdout(Stdio::piped()).spawn().expect(name);
        let record = Arc::<Mutex<Record>>::default();
        let (mut input, shared) = (producer.stdin.take().expect("piped"), Arc::clone(&record));
        let ((sending, stop), fields) = (mpsc::channel(), fields.to_owned());
        std::thread::spawn(move || {
            let padding = ".".repeat(2 * MTU);
            while stop.recv_timeout(SEND_EVERY) == Err(mpsc::RecvTimeoutError::Timeout) {
                let number = shared.lock().sent.len();
                shared.lock().sent.push(Instant::now());
                let line = format!("{number}\t{fields}{name}={number} {padding}\n");
                input.write_all(line.as_bytes()).expect(name);
            }
        });
        let (output, shared) = (consumer.stdout.take().expect("piped"), Arc::clone(&record));
        std::thread::spawn(move || {
            let number_in = |line: String| {
                let (_, rest) = line.split_once(&format!("{name}="))?;
                rest.split(' ').next()?.parse::<usize>().ok()
            };
            let lines = BufReader::new(output).lines().map_while(Result::ok);
            for number in lines.filter_map(number_in) {
                let mut record = shared.lock();
                if record.received.insert(number) {
                    record.longest = record.longest.max(record.sent[number].elapsed());
                }
            }
        });
        Self {
            record,
            sending: Some(sending),
            processes: [producer, consumer],
        }
    }

    fn missing(&self) -> usize {
        let record = self.record.lock();
        record.sent.len() - record.received.len()
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // A producer exits at the end of its input.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn pipelines(cluster: &Cluster) -> [Pipeline; 3] {
    let (servers, bootstrap) = (cluster.servers().join(","), cluster.kafka_bootstrap());
    let with = |mut command: Command, line: String| {
        command.args(line.split(' ')).stderr(Stdio::null());
        command
    };
    let native = ["produce -K \t", "consume"];
    let native = native.map(|verb| {
        with(
            Command::new(binary()),
            format!("{verb} {TOPIC} --server {servers}"),
        )
    });
    let librdkafka = ["-P -E -K \t -t", "-C -E -u -t"];
    let librdkafka = librdkafka.map(|flags| with(kcat(&bootstrap), format!("{flags} {TOPIC}")));
    let of_java = ["produce", "consume"];
    let of_java = of_java.map(|verb| {
        with(
            java(),
            format!("Client {verb} {bootstrap} {TOPIC} g 1000000"),
        )
    });
    [
        Pipeline::start("native", native, ""),
        Pipeline::start("librdkafka", librdkafka, ""),
        Pipeline::start("java", of_java, "1\th=h\t"),
    ]
}

/// Returns when the fault has ended.
async fn inflict(cluster: &Cluster, fault: &str, node: u64) {
    let (links, end) = (&cluster.links, Instant::now() + FAULT_LASTS);
    let limit_packets = |bytes| {
        for other in others(node) {
            links.limit_packets(node, other, bytes);
            links.limit_packets(other, node, bytes);
        }
    };
    let mut disk = None;
    match fault {
        "slow syncs" => disk = Some(Fault::inject(cluster.pid(node), "delay_enter=4000000")),
        "hanging syncs" => disk = Some(Fault::inject(cluster.pid(node), "delay_enter=14000000")),
        "cannot dial" => others(node).for_each(|other| links.block(node, other)),
        "cannot be dialled" => others(node).for_each(|other| links.block(other, node)),
        "hanging connections" => links.hang_connections(node, node % 3 + 1),
        "large packets lost" => limit_packets(MTU),
        "one link cut" => links.cut(node, node % 3 + 1),
        "flapping links" => {
            while Instant::now() < end {
                limit_packets(0);
                sleep(Duration::from_millis(1500)).await;
                links.heal();
                sleep(Duration::from_millis(1500)).await;
            }
        }
        "starved" => {
            while Instant::now() < end {
                cluster.pause(node);
                sleep(Duration::from_millis(350)).await;
                cluster.resume(node);
                sleep(Duration::from_millis(50)).await;
            }
        }
        _ => unreachable!("{fault}"),
    }
    tokio::time::sleep_until(end.into()).await;
    links.heal();
    drop(disk);
}

/// The sick node leads the controller and a third of the partitions.
async fn measure(fault: &str, partitions: u32) -> [Duration; 3] {
    let cluster = Cluster::start_kafka(&[DEFAULT_SLOW_SYNC]).await;
    create_topic(&cluster, partitions).await;
    let mut pipelines = pipelines(&cluster);
    for pipeline in &pipelines {
        eventually!(
            "messages pass",
            pipeline.record.lock().received.len() > 100 && pipeline.missing() < 20
        )
        .await;
    }
    let status = cluster.client().admin().status().await.expect("all are up");
    for pipeline in &pipelines {
        pipeline.record.lock().longest = Duration::ZERO;
    }
    inflict(&cluster, fault, status.controller_leader).await;
    for pipeline in &mut pipelines {
        pipeline.sending = None;
    }
    for pipeline in &pipelines {
        eventually!(
            "every message arrives",
            pipeline.missing(),
            |missing| *missing == 0
        )
        .await;
    }
    cluster.imprint_ok(&["cluster", "wait-ready", "--timeout", "60s"]);
    cluster.imprint_ok(&["verify", TOPIC, "--timeout", "60s"]);
    pipelines
        .each_ref()
        .map(|pipeline| pipeline.record.lock().longest)
}

/// Prints the delays that clients see. `CLUSTER_TESTS_FAULT` selects the faults whose names contain it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; needs Java, kcat, strace and root"]
async fn long_bench_sick_node() {
    let wanted = std::env::var("CLUSTER_TESTS_FAULT").unwrap_or_default();
    for fault in FAULTS.into_iter().filter(|fault| fault.contains(&wanted)) {
        let (few, many) = (measure(fault, 3).await, measure(fault, 150).await);
        let cells = few.iter().zip(many);
        let cells = cells
            .map(|(few, many)| format!(" {:.1}, {:.1} |", few.as_secs_f64(), many.as_secs_f64()));
        println!("| {fault} |{}", String::from_iter(cells));
    }
}
