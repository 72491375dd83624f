//! What happens at the Kafka source: writes, transactions, a group's commits, the cleaner, trims, elections and one mishap.

use std::collections::BTreeMap;

use super::broker::{Source, Topic};
use super::log::{Log, Record};
use super::{APP, BROKERS, FRAGILE, INPUT, OUTPUT, Run, TABLE, TRIAL};
use crate::history::note;
use crate::workload::sleep;
use crate::world::{Millis, Rng, now};

pub(super) const TOMBSTONE_MS: Millis = 2000;
const PRODUCERS: [i64; 2] = [7, 8];

/// It befalls the topic [`FRAGILE`], at most once.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Mishap {
    Truncation,
    NewTopic,
    Trim,
}

pub fn source(rng: &Rng) -> Source {
    let topic = |id, partitions, configs: &[(&'static str, &str)]| Topic {
        id,
        configs: configs
            .iter()
            .map(|(name, value)| (*name, value.to_string()))
            .collect(),
        logs: (0..partitions)
            .map(|_| Log::new(rng.pick(&[0, 5, 1 << 33]), rng))
            .collect(),
    };
    let table = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", &TOMBSTONE_MS.to_string()),
        ("segment.ms", "1000"),
        ("min.cleanable.dirty.ratio", "0.1"),
    ];
    let topics = [
        (INPUT, topic(1, 1, &[("retention.ms", "2000")])),
        (OUTPUT, topic(2, 1, &[("retention.ms", "-1")])),
        (TABLE, topic(3, 1, &table)),
        (FRAGILE, topic(4, 1, &[])),
    ];
    let start = topics[0].1.logs[0].start;
    Source {
        running: BROKERS.into(),
        topics: topics.into(),
        offsets: [APP, TRIAL].map(|group| ((group, INPUT, 0), start)).into(),
        has_quota: false,
        is_old: rng.one_in(4),
        garbles_until: 0,
        rng: rng.fork(),
    }
}

struct Script<'a> {
    run: &'a Run,
    rng: Rng,
    written: u64,
    has_append_time: bool,
}

pub async fn play(run: &Run) {
    let rng = run.actor.rng.fork();
    let mut script = Script {
        run,
        has_append_time: rng.one_in(2),
        rng,
        written: 0,
    };
    loop {
        let (source, rng) = (&run.source, script.rng.clone());
        if run.is_writing.get() {
            script.step(&mut source.borrow_mut());
        } else {
            for log in &mut source
                .borrow_mut()
                .topics
                .get_mut(INPUT)
                .expect("it stays")
                .logs
            {
                PRODUCERS
                    .into_iter()
                    .for_each(|producer| log.end_transaction(producer, true, &rng));
            }
        }
        sleep(rng.within(10..70)).await;
    }
}

impl Script<'_> {
    /// The keys move on, so a deleted one is not written again.
    fn records(&mut self, with_tombstones: bool) -> Vec<Record> {
        let records = (0..self.rng.within(1..6)).map(|_| {
            self.written += 1;
            Record {
                key: format!("k{}", self.written / 25 + self.rng.within(0..6)),
                value: (!with_tombstones || !self.rng.one_in(3))
                    .then(|| format!("v{}", self.written)),
                time_ms: (now() + self.rng.within(0..5000)).cast_signed(),
            }
        });
        records.collect()
    }

    fn step(&mut self, source: &mut Source) {
        let (rng, run) = (self.rng.clone(), self.run);
        let name = rng.pick(&[INPUT, INPUT, OUTPUT, TABLE, FRAGILE]);
        let (records, has_faults) = (self.records(name == TABLE), run.stage.has_faults.get());
        if name == OUTPUT {
            return self.process(source, records);
        }
        let topic = source.topics.get_mut(name).expect("it stays");
        if has_faults
            && topic.logs.len() == 1
            && name == INPUT
            && run.may_change.get()
            && rng.one_in(60)
        {
            note!("the source adds a partition");
            topic.logs.push(Log::new(0, &rng));
        }
        let index = rng.index(topic.logs.len());
        let log = &mut topic.logs[index];
        let producer = (name == INPUT && !rng.one_in(3)).then(|| rng.pick(&PRODUCERS));
        log.append(
            records,
            producer,
            self.has_append_time && name != FRAGILE,
            &rng,
        );
        match name {
            INPUT if rng.one_in(2) => {
                log.end_transaction(rng.pick(&PRODUCERS), !rng.one_in(3), &rng)
            }
            TABLE if rng.one_in(2) => log.clean(TOMBSTONE_MS, &rng),
            _ => {}
        }
        if has_faults && rng.one_in(40) {
            log.elect(&rng);
        }
        if has_faults && rng.one_in(200) {
            source.garbles_until = now() + rng.within(100..2000);
        }
        if name == FRAGILE
            && has_faults
            && run.may_change.get()
            && run.mishap.get().is_none()
            && rng.one_in(50)
        {
            self.cause_mishap(source);
        }
    }

    /// An application writes its output and then commits. Both topics are trimmed, but not beyond what their mirrors have.
    fn process(&mut self, source: &mut Source, records: Vec<Record>) {
        let mut logs = BTreeMap::from_iter(
            source
                .topics
                .iter_mut()
                .map(|(name, topic)| (*name, &mut topic.logs[0])),
        );
        let (input, output) = logs
            .remove(INPUT)
            .zip(logs.remove(OUTPUT))
            .expect("they stay");
        output.append(records, None, false, &self.rng);
        self.run
            .outputs
            .borrow_mut()
            .entry(input.stable())
            .or_insert(output.end);
        source
            .offsets
            .values_mut()
            .for_each(|offset| *offset = input.stable());
        if self.run.may_change.get() && self.rng.one_in(8) {
            let (name, log) = if self.rng.one_in(2) {
                (INPUT, input)
            } else {
                (OUTPUT, output)
            };
            log.trim(
                self.run
                    .seen
                    .borrow()
                    .get(&(name, 0))
                    .copied()
                    .unwrap_or(0)
                    .saturating_sub(self.rng.within(0..4)),
            );
        }
    }

    fn cause_mishap(&mut self, source: &mut Source) {
        let (rng, topic) = (
            self.rng.clone(),
            source.topics.get_mut(FRAGILE).expect("it stays"),
        );
        let (mishap, log) = (
            rng.pick(&[
                Mishap::Truncation,
                Mishap::Truncation,
                Mishap::NewTopic,
                Mishap::Trim,
            ]),
            &mut topic.logs[0],
        );
        note!("mishap at the source: {mishap:?}");
        self.run.mishap.set(Some(mishap));
        match mishap {
            Mishap::Truncation => log.truncate(log.end.saturating_sub(rng.within(1..20))),
            Mishap::NewTopic => {
                topic.id += 100;
                log.truncate(0);
            }
            Mishap::Trim => {}
        }
        log.elect(&rng);
        for _ in 0..rng.pick(&[0, 3, 30]) {
            log.append(self.records(false), None, false, &rng);
        }
        if mishap == Mishap::Trim {
            log.trim(log.end);
        }
    }
}
