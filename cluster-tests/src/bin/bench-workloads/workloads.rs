//! The workloads, the same for every binary.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use imprint_cluster_tests::apache_kafka::{java, stdout_of};
use serde_json::Value;

use crate::imprint::{Imprint, Load, seconds_until};
use crate::report::{Point, READ_RATE, Report, Subject, WRITE_RATE};

const SINGLE: Load = Load {
    partitions: 1,
    producers: 1,
    size: 1024,
    batch: 1,
    rate: 0,
};
const SIXTEEN: Load = Load {
    producers: 16,
    ..SINGLE
};
const BULK: Load = Load {
    batch: 1_000,
    ..SINGLE
};
const OFFERED_RATES: [u32; 6] = [500, 2_000, 8_000, 32_000, 64_000, 128_000];
/// Long enough for a load to have left its warm-up.
const WARMED_UP: Duration = Duration::from_millis(1_300);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// One 1 KiB message at a time
    W1,
    /// 100-byte messages in batches
    W2,
    /// 1 KiB messages in batches, and reading them back (W4)
    #[value(alias = "w4")]
    W3,
    /// 16 producers of W1 on one partition
    W5,
    /// The same on 16 partitions
    W5m,
    /// 100 idle partitions
    W6,
    /// Killing the leader under W5
    W7,
    /// From producer to consumer
    W8,
    /// Starting and restarting
    W9,
    /// A follower catches up 1 GB under W5
    W10,
    /// Creating 1,000 partitions, then killing a node
    Many,
    /// Latency at fixed rates, for the plot
    Curve,
    /// Kafka's producer and consumer performance tools
    KafkaTools,
}

impl Workload {
    /// Run in every round.
    pub const REPEATED: &[Self] = &[Self::W1, Self::W5, Self::W5m, Self::W8, Self::W2, Self::W3];
    /// Run once, after the rounds.
    pub const WARM: &[Self] = &[Self::Curve, Self::KafkaTools, Self::W7, Self::W10, Self::W9];
    /// Run once on a new cluster, whose memory no load has touched.
    pub const FRESH: &[Self] = &[Self::W6, Self::Many];
}

/// One cluster being measured.
pub struct Run {
    pub subject: Subject,
    system: Imprint,
    seconds: u32,
    topics: u32,
    report: Report,
}

impl Run {
    pub fn new(subject: Subject, system: Imprint, seconds: u32) -> Run {
        Run {
            subject,
            system,
            seconds,
            topics: 0,
            report: Report::default(),
        }
    }

    pub fn start(&mut self) -> Report {
        let began = Instant::now();
        (1..=3).for_each(|node| self.system.start_node(node));
        self.wait_ready();
        self.topic(1);
        self.put(
            "W9 three new nodes to the first topic, s",
            began.elapsed().as_secs_f64(),
        );
        std::mem::take(&mut self.report)
    }

    pub fn each(&mut self, workloads: &[Workload]) -> Report {
        for workload in workloads {
            match (workload, self.subject) {
                // The last release has no Kafka listener and does not sustain 1,000 partitions.
                (Workload::KafkaTools | Workload::Many, Subject::Released) => {}
                (Workload::W1, _) => {
                    let (_, result) = self.produce(SINGLE);
                    self.put("W1 p50, ms", millis(&result, "p50"));
                    self.put("W1 p99, ms", millis(&result, "p99"));
                }
                (Workload::W2, _) => self.throughput(
                    "W2",
                    Load {
                        size: 100,
                        batch: 10_000,
                        ..SINGLE
                    },
                ),
                (Workload::W3, _) => self.write_and_read(),
                (Workload::W5, _) => self.throughput("W5", SIXTEEN),
                (Workload::W5m, _) => self.throughput(
                    "W5m",
                    Load {
                        partitions: 16,
                        ..SIXTEEN
                    },
                ),
                (Workload::W6, _) => {
                    self.topic(100);
                    self.idle("W6 100 idle partitions");
                }
                (Workload::W7, _) => self.failover(),
                (Workload::W8, _) => self.end_to_end(),
                (Workload::W9, _) => self.starts(),
                (Workload::W10, _) => self.catch_up(),
                (Workload::Many, _) => self.many_partitions(),
                (Workload::Curve, _) => self.curve(),
                (Workload::KafkaTools, _) => self.kafka_tools(),
            }
        }
        std::mem::take(&mut self.report)
    }

    fn put(&mut self, figure: &str, value: f64) {
        self.report.put(self.subject, figure, value);
    }

    fn wait_ready(&mut self) {
        seconds_until("the cluster is ready", || self.system.is_ready());
    }

    /// A new topic. None is deleted, since freeing files would delay the next workload's syncs.
    fn topic(&mut self, partitions: u32) -> String {
        self.topics += 1;
        let topic = format!("bench-{}", self.topics);
        self.system.create(&topic, partitions);
        self.wait_leaders(&topic, 0);
        topic
    }

    fn wait_leaders(&mut self, topic: &str, other_than: u64) -> Vec<u64> {
        let mut leaders = Vec::new();
        seconds_until("all partitions have leaders", || {
            leaders = self.system.leaders(topic);
            !(leaders.is_empty() || leaders.contains(&0) || leaders.contains(&other_than))
        });
        leaders
    }

    fn leader(&mut self, topic: &str) -> u64 {
        self.wait_leaders(topic, 0)[0]
    }

    fn finish(&mut self) -> Value {
        let result = self.system.finish();
        assert_eq!(result["failed_batches"], 0, "{result}");
        result
    }

    fn produce(&mut self, load: Load) -> (String, Value) {
        let topic = self.topic(load.partitions);
        self.system.begin(&topic, load, self.seconds);
        (topic, self.finish())
    }

    fn throughput(&mut self, name: &str, load: Load) {
        let (_, result) = self.produce(load);
        self.put(&format!("{name} messages/s"), rate(&result));
    }

    fn write_and_read(&mut self) {
        let (topic, result) = self.produce(BULK);
        self.put(WRITE_RATE, rate(&result) * 1024e-6);
        let follower = self.leader(&topic) % 3 + 1;
        seconds_until("the follower has it all", || {
            self.system.has_caught_up(&topic, follower)
        });
        let read = self.system.consume(&topic, follower);
        self.put(READ_RATE, number(&read["megabytes_per_second"]));
    }

    fn end_to_end(&mut self) {
        let topic = self.topic(1);
        let leader = self.leader(&topic);
        for (role, node) in [("leader", leader), ("follower", leader % 3 + 1)] {
            let result = self.system.end_to_end(&topic, node, self.seconds);
            self.put(
                &format!("W8 on the {role}, p50, ms"),
                millis(&result, "p50"),
            );
        }
    }

    fn curve(&mut self) {
        let points = OFFERED_RATES.map(|offered| {
            let (_, result) = self.produce(Load {
                rate: offered,
                ..SINGLE
            });
            Point {
                messages_per_second: rate(&result),
                p50_ms: millis(&result, "p50"),
                p99_ms: millis(&result, "p99"),
            }
        });
        eprintln!("{}: {points:?}", self.subject.title());
        self.report.curves.insert(self.subject, points.into());
    }

    fn idle(&mut self, name: &str) {
        /// Long enough for partitions to go to sleep.
        const SETTLE: Duration = Duration::from_secs(6);
        /// CPU time is counted in ticks of 10 ms, and an idle node takes about one a second.
        const WATCH: Duration = Duration::from_secs(30);
        sleep(SETTLE);
        let (before, _) = usage(&self.system.pids());
        sleep(WATCH);
        let (after, mib) = usage(&self.system.pids());
        self.put(
            &format!("{name}, % of a core"),
            100.0 * (after - before) / WATCH.as_secs_f64(),
        );
        self.put(&format!("{name}, MiB"), mib);
    }

    fn failover(&mut self) {
        let topic = self.topic(1);
        let leader = self.leader(&topic);
        self.system.begin(&topic, SIXTEEN, 2);
        sleep(WARMED_UP);
        self.system.kill(leader);
        let result = self.finish();
        self.put(
            "W7 longest wait, ms",
            number(&result["longest_wait_us"]) / 1e3,
        );
        self.system.start_node(leader);
        seconds_until("the node is back", || {
            self.system.has_caught_up(&topic, leader)
        });
        self.wait_ready();
    }

    fn starts(&mut self) {
        let (dev, restart) = (self.system.dev_start(), self.system.restart());
        self.put("W9 `imprint dev` to the first write, s", dev);
        self.put("W9 restart with 1,000 segments, s", restart);
    }

    fn catch_up(&mut self) {
        let (busy, usual) = self.produce(SIXTEEN);
        let missed = self.topic(1);
        let leaders = [self.leader(&busy), self.leader(&missed)];
        let away = (1..=3)
            .find(|node| !leaders.contains(node))
            .expect("three nodes");
        self.system.kill(away);
        let mut megabytes = 0.0;
        while megabytes < 1_000.0 {
            self.system.begin(&missed, BULK, 1);
            self.finish();
            megabytes = number(&self.system.consume(&missed, leaders[1])["messages"]) * 1024e-6;
        }
        self.system.begin(&busy, SIXTEEN, 15);
        sleep(WARMED_UP);
        self.system.start_node(away);
        let took = seconds_until("the follower catches up", || {
            self.system.has_caught_up(&missed, away)
        });
        let during = self.finish();
        self.put(
            "W10 catch-up from the process's start, MB/s",
            megabytes / took,
        );
        self.put(
            "W10 ratio of W5's p99 to its usual",
            millis(&during, "p99") / millis(&usual, "p99"),
        );
        self.wait_ready();
    }

    fn many_partitions(&mut self) {
        let name = "W6 1,000 more partitions";
        let other = self.topic(1);
        self.system.begin(
            &other,
            Load {
                rate: 100,
                ..SINGLE
            },
            10,
        );
        sleep(WARMED_UP);
        let began = Instant::now();
        let topic = self.topic(1_000);
        self.put(
            &format!("{name}: creation, s"),
            began.elapsed().as_secs_f64(),
        );
        let before = self.system.epochs(&topic);
        let meanwhile = self.finish();
        self.put(
            &format!("{name}: another topic's p99 meanwhile, ms"),
            millis(&meanwhile, "p99"),
        );
        self.idle(&format!("{name}: idle"));
        let elections = self.system.epochs(&topic).abs_diff(before);
        self.put(&format!("{name}: later elections"), elections as f64);
        let began = Instant::now();
        self.system.kill(3);
        self.wait_leaders(&topic, 3);
        self.put(
            &format!("{name}: all have leaders after a node dies, s"),
            began.elapsed().as_secs_f64(),
        );
    }

    /// 1 GB in messages of 1 KiB. The payload comes from a file, since generating random ones would be the bottleneck.
    fn kafka_tools(&mut self) {
        const RECORDS: u32 = 1_000_000;
        let (topic, servers) = (self.topic(1), self.system.kafka_bootstrap());
        let dir = tempfile::tempdir().expect("a temporary directory");
        let payload: Vec<u8> = (0..1024).map(|_| rand::random_range(b'A'..=b'Z')).collect();
        std::fs::write(dir.path().join("payload"), payload).expect("a writable directory");
        // Both print the messages a second in a column of their last line.
        let megabytes = |command: String, column: usize| {
            let output = stdout_of(java().args(command.split_whitespace()).current_dir(&dir));
            let line = output
                .lines()
                .last()
                .filter(|line| line.contains(&RECORDS.to_string()));
            let rate = line.and_then(|line| {
                line.split(',')
                    .nth(column)?
                    .split_whitespace()
                    .next()?
                    .parse::<f64>()
                    .ok()
            });
            rate.unwrap_or_else(|| panic!("{output}")) * 1024e-6
        };
        let produce = format!(
            "org.apache.kafka.tools.ProducerPerformance --topic {topic} --num-records {RECORDS} --throughput -1 --payload-file payload \
             --producer-props bootstrap.servers={servers} acks=all batch.size=1000000 send.buffer.bytes=-1"
        );
        let transact = format!("{produce} --transactional-id bench --transaction-duration-ms 100");
        self.put("W3 with Kafka's producer tool, MB/s", megabytes(produce, 1));
        let consume = format!(
            "org.apache.kafka.tools.ConsumerPerformance --topic {topic} --messages {RECORDS} --timeout 60000 --bootstrap-server {servers}"
        );
        self.put("W4 with Kafka's consumer tool, MB/s", megabytes(consume, 9));
        self.system
            .run(&format!("topic alter {topic} --set transactions=true"));
        self.put(
            "W3 with Kafka's producer tool, committing every 100 ms, MB/s",
            megabytes(transact, 1),
        );
    }
}

/// CPU seconds and resident MiB of the processes together.
fn usage(pids: &[u32]) -> (f64, f64) {
    pids.iter().fold((0.0, 0.0), |(seconds, mib), &pid| {
        let field = |file: &str, after: &str, index: usize| -> f64 {
            let text =
                std::fs::read_to_string(format!("/proc/{pid}/{file}")).expect("a running process");
            let word = text
                .rsplit_once(after)
                .and_then(|(_, rest)| rest.split_whitespace().nth(index));
            word.and_then(|word| word.parse().ok()).expect("a number")
        };
        let ticks = field("stat", ")", 11) + field("stat", ")", 12);
        (
            seconds + ticks / 100.0,
            mib + field("status", "VmRSS:", 0) / 1024.0,
        )
    })
}

fn number(value: &Value) -> f64 {
    value.as_f64().expect("a number")
}

fn rate(result: &Value) -> f64 {
    number(&result["messages_per_second"])
}

fn millis(result: &Value, quantile: &str) -> f64 {
    number(&result["latency_us"][quantile]) / 1e3
}
