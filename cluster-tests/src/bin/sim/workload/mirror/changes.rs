//! The scripted Kafka source under the steps of [`moves`], which checks the promise of a move (I39).

use std::rc::Rc;
use std::sync::Arc;

use imprint_cluster_tests::moves::troubles::{self, Brokers};
use imprint_cluster_tests::moves::{self, Positions, Records, Side, Sites, small_disk};

use super::broker::{Source, Topic};
use super::log::{Log, Record};
use super::replicas::Replicas;
use super::{Run, Stage, THREE_BROKERS};
use crate::check::Invariant::MirrorPromise;
use crate::history::{note, violated};
use crate::workload::{Actor, sleep};
use crate::world::drive::Drive;
use crate::world::{EPOCH_US, Host, now};

pub const SEGMENT_BYTES: u64 = 64 << 10;
const PRODUCER: i64 = 7;
const TOMBSTONE_MS: u64 = 86_400_000;
/// The nodes' `storage.disk_soft_floor` in [`run_on_small_disks`].
pub const SOFT_FLOOR_BYTES: u64 = 1 << 20;
/// The Raft groups after it are those of internal topics, and take nothing from a small disk. Each preallocates 64 KiB at its first write,
/// and together they would leave too little for what the topic's limit keeps.
const LAST_MIRROR_GROUP: u64 = 2;

fn start(actor: Actor, stage: Rc<Stage>) -> Run {
    let run = super::start(actor, stage);
    let mut source = run.source.borrow_mut();
    // Share groups need a recent broker.
    (source.is_old, source.running) = (false, THREE_BROKERS.into());
    drop(source);
    run
}

pub async fn run(seed: u64, actor: Actor, stage: Rc<Stage>) {
    let run = start(actor, stage);
    let (sites, brokers) = (std::slice::from_ref(&run), &mut &run);
    let moved = troubles::run(seed..seed + 1, sites, brokers, &run.actor.client);
    if let Some(broken) = Box::pin(moved).await.pop() {
        violated!(MirrorPromise, "{broken}");
    }
}

pub async fn run_on_small_disks(
    seed: u64,
    actor: Actor,
    stage: Rc<Stage>,
    drives: Vec<Arc<Drive>>,
) {
    let run = start(actor, stage);
    let leave_free = |bytes: u64| {
        for drive in drives {
            let capacity = drive.used_bytes(LAST_MIRROR_GROUP) + SOFT_FLOOR_BYTES + bytes;
            tokio::task::spawn_local(async move {
                loop {
                    drive.set_free_bytes(
                        capacity.saturating_sub(drive.used_bytes(LAST_MIRROR_GROUP)),
                    );
                    sleep(100).await;
                }
            });
        }
    };
    let moved = small_disk::run(seed, &run, &run.actor.client, leave_free);
    if let Err(broken) = Box::pin(moved).await {
        violated!(MirrorPromise, "{broken}");
    }
}

/// The source has one topic, with the first config and then the second.
pub(crate) async fn run_with_configs(
    seed: u64,
    actor: Actor,
    configs: [&'static str; 2],
    pause_ms: u64,
) {
    let run = start(actor, Rc::default());
    let (sites, client) = (&run, &run.actor.client);
    let pause = std::time::Duration::from_millis(pause_ms);
    if let Err(broken) =
        Box::pin(moves::run_with_configs(seed, sites, client, configs, pause)).await
    {
        violated!(MirrorPromise, "{broken}");
    }
}

fn broker(id: u64) -> Host {
    THREE_BROKERS[id as usize - 1]
}

impl Topic {
    fn set(&mut self, pairs: &[&'static str]) {
        for (name, value) in pairs.iter().filter_map(|pair| pair.split_once('=')) {
            self.configs.retain(|(known, _)| *known != name);
            self.configs.push((name, value.to_owned()));
            for Log { replicas, .. } in &mut self.logs {
                match name {
                    "min.insync.replicas" => {
                        replicas.least_in_sync = value.parse().expect("a number")
                    }
                    "unclean.leader.election.enable" => replicas.elects_unclean = value == "true",
                    _ => {}
                }
            }
        }
    }
}

impl Source {
    fn topic(&mut self, name: &str) -> &mut Topic {
        self.topics
            .get_mut(name)
            .expect("the script has created it")
    }

    fn write(&mut self, (topic, index): (&str, u64), count: u64, producer: Option<i64>) {
        let rng = self.rng.clone();
        let log = &mut self.topic(topic).logs[index as usize];
        for number in 0..count {
            let record = Record {
                key: format!("k{}", number % 10),
                value: Some(format!("v{}", rng.within(0..1_000_000))),
                time_ms: now().cast_signed(),
            };
            log.append(vec![record], producer, false, &rng);
        }
    }

    /// Creates the step's topic if it is new. As at the real brokers of these tests, a write needs two replicas by default.
    fn grow(&mut self, words: &[&'static str], partitions: u64, place: impl Fn() -> Vec<Host>) {
        let topic = self.topics.entry(words[1]).or_insert(Topic {
            id: self.rng.within(100..1 << 60).into(),
            configs: Vec::new(),
            logs: Vec::new(),
        });
        topic.logs.resize_with(partitions as usize, || {
            let mut log = Log::new(0, &self.rng);
            log.replicas = Replicas::new(place());
            (log.leader, log.replicas.least_in_sync) = (log.replicas.all[0], 2);
            log.keep(&self.running);
            log
        });
        topic.set(words);
    }

    fn step(&mut self, words: &[&'static str]) {
        let (name, rng) = (words[1], self.rng.clone());
        let number = |at: usize| words[at].parse::<u64>().expect("a number");
        let spread = |count| {
            let first = rng.within(0..3);
            Vec::from_iter((first..first + count).map(|at| broker(at % 3 + 1)))
        };
        match words[0] {
            "create" => self.grow(words, number(2), || spread(number(3))),
            "grow" => {
                let replicas = self.topic(name).logs[0].replicas.all.len() as u64;
                self.grow(words, number(2), || spread(replicas));
            }
            "place" => {
                let ids = words[2].split(',').map(|id| id.parse().expect("a number"));
                self.grow(words, 1, || ids.clone().map(broker).collect());
            }
            "delete" => {
                self.topics.remove(name);
                self.offsets.retain(|at, _| at.1 != name);
            }
            "set" => self.topic(name).set(words),
            "trim" => self.topic(name).logs[0].trim(number(2)),
            "batches" => self.write((name, number(2)), number(3), None),
            "hurry" => self.write((name, 0), number(2), None),
            "bulk" => {
                for _ in 0..number(2) {
                    let record = Record {
                        key: "k".into(),
                        value: Some("x".repeat(number(3) as usize)),
                        time_ms: (EPOCH_US / 1000 + now()).cast_signed(),
                    };
                    self.topic(name).logs[0].append_plain(record, &rng);
                }
            }
            "begin" => self.write((name, 0), 3, Some(PRODUCER)),
            "end" => self.topic(name).logs[0].end_transaction(PRODUCER, words[2] == "commit", &rng),
            "commit" => {
                _ = self
                    .offsets
                    .insert((name, words[2], number(4) as i32), number(3))
            }
            "forget" => self
                .offsets
                .retain(|at, _| (at.0, at.1) != (name, words[2])),
            "dissolve" => self.offsets.retain(|at, _| at.0 != name),
            "quota" => self.has_quota = number(1) < 1_000_000,
            other => panic!("unknown step {other}"),
        }
    }

    /// Runs retention and compaction.
    fn clean(&mut self) {
        for Topic { configs, logs, .. } in self.topics.values_mut() {
            let config = |name| {
                configs
                    .iter()
                    .find(|(known, _)| *known == name)
                    .map(|(_, value)| value.as_str())
            };
            let limit = |name| config(name)?.parse().ok();
            let policy = config("cleanup.policy").unwrap_or("delete");
            for log in logs {
                if policy.contains("compact") && !log.has_transactions() {
                    log.clean(TOMBSTONE_MS, &self.rng);
                }
                if policy.contains("delete") {
                    log.expire(
                        SEGMENT_BYTES,
                        limit("retention.bytes"),
                        limit("retention.ms"),
                    );
                }
            }
        }
    }
}

impl Brokers for &Run {
    async fn keep(&mut self, running: &[u64]) {
        note!("the source's brokers {running:?} run");
        {
            let source = &mut *self.source.borrow_mut();
            source.running = running.iter().copied().map(broker).collect();
            for log in source.topics.values_mut().flat_map(|topic| &mut topic.logs) {
                log.keep(&source.running);
            }
        }
        sleep(self.actor.rng.within(0..2000)).await;
    }
}

impl Sites for Run {
    const SEGMENT_BYTES: u64 = SEGMENT_BYTES;

    fn bootstrap(&self) -> String {
        super::bootstrap()
    }

    async fn steps(&self, steps: &str) {
        note!("at the source: {steps}");
        let (mut source, steps): (_, &'static str) =
            (self.source.borrow_mut(), steps.to_owned().leak());
        for step in steps.split("; ") {
            source.step(&Vec::from_iter(step.split(' ')));
        }
        if source.rng.one_in(8) {
            source.clean();
        }
    }

    async fn positions(&self, prefix: &str) -> Positions {
        let source = self.source.borrow();
        let own = source
            .offsets
            .iter()
            .filter(|(at, _)| at.0.starts_with(prefix));
        own.map(|(at, offset)| ((at.0.into(), at.1.into(), at.2 as u32), *offset))
            .collect()
    }

    async fn records(&self, side: Side, topics: &[&str]) -> Records {
        self.source.borrow_mut().clean();
        let mut all = Records::new();
        for topic in topics {
            let ends = match side {
                Side::Source => self.source_ends(topic),
                Side::Here => {
                    self.in_time("the ends are read", async || self.ends(topic).await)
                        .await
                }
            };
            for (index, end) in ends.into_iter().enumerate() {
                let records = match side {
                    Side::Source => self.source.borrow().topics[*topic].logs[index].readable(),
                    Side::Here => self.read_all((topic, index), end).await.1,
                };
                for (offset, record) in records {
                    all.insert(
                        (topic.to_string(), index as u32, offset),
                        format!("{}\t{record:?}", record.key),
                    );
                }
            }
        }
        all
    }

    fn begin_faults(&self) {
        self.stage.has_faults.set(self.actor.rng.one_in(2));
    }

    fn end_faults(&self) {
        self.stage.has_faults.set(false);
    }
}
