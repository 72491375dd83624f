//! The scripted Kafka source under the steps of [`moves`], which checks the promise of a move (I39).

use std::rc::Rc;

use imprint_cluster_tests::moves::{self, Positions, Records, Side, Sites};

use super::broker::{Source, Topic};
use super::log::{Log, Record};
use super::{Run, Stage};
use crate::check::Invariant::MirrorPromise;
use crate::history::{note, violated};
use crate::workload::Actor;
use crate::world::now;

const SEGMENT_BYTES: u64 = 64 << 10;
const PRODUCER: i64 = 7;
const TOMBSTONE_MS: u64 = 86_400_000;

pub async fn run(seed: u64, actor: Actor, stage: Rc<Stage>) {
    let run = super::start(actor, stage);
    // Share groups need a recent broker.
    run.source.borrow_mut().is_old = false;
    if let Err(broken) = Box::pin(moves::run(seed, &mut &run, &run.actor.client)).await {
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
    let run = super::start(actor, Rc::default());
    run.source.borrow_mut().is_old = false;
    let (sites, client) = (&mut &run, &run.actor.client);
    let pause = std::time::Duration::from_millis(pause_ms);
    if let Err(broken) =
        Box::pin(moves::run_with_configs(seed, sites, client, configs, pause)).await
    {
        violated!(MirrorPromise, "{broken}");
    }
}

impl Topic {
    fn set(&mut self, pairs: &[&'static str]) {
        for (name, value) in pairs.iter().filter_map(|pair| pair.split_once('=')) {
            self.configs.retain(|(known, _)| *known != name);
            self.configs.push((name, value.to_owned()));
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

    fn step(&mut self, words: &[&'static str]) {
        let (name, rng) = (words[1], self.rng.clone());
        let number = |at: usize| words[at].parse::<u64>().expect("a number");
        match words[0] {
            "create" | "grow" => {
                let id = rng.within(100..1 << 60).into();
                let topic = self.topics.entry(name).or_insert(Topic {
                    id,
                    configs: Vec::new(),
                    logs: Vec::new(),
                });
                topic
                    .logs
                    .resize_with(number(2) as usize, || Log::new(0, &rng));
                topic.set(words);
            }
            "delete" => {
                self.topics.remove(name);
                self.offsets.retain(|at, _| at.1 != name);
            }
            "set" => self.topic(name).set(words),
            "trim" => self.topic(name).logs[0].trim(number(2)),
            "batches" => self.write((name, number(2)), number(3), None),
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

impl Sites for &Run {
    const SEGMENT_BYTES: u64 = SEGMENT_BYTES;

    fn bootstrap(&self) -> String {
        super::bootstrap()
    }

    async fn steps(&mut self, steps: &str) {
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

    async fn positions(&mut self, prefix: &str) -> Positions {
        let source = self.source.borrow();
        let own = source
            .offsets
            .iter()
            .filter(|(at, _)| at.0.starts_with(prefix));
        own.map(|(at, offset)| ((at.0.into(), at.1.into(), at.2 as u32), *offset))
            .collect()
    }

    async fn records(&mut self, side: Side, topics: &[&str]) -> Records {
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
