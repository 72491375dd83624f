//! What operators and applications do at a source, as steps of `MirrorSteps.java`.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

/// About the size here of a batch that the step `batches` writes; it has a quarter of that in Kafka.
const BATCH_BYTES: u64 = 280;

#[derive(Default)]
pub struct Topic {
    /// By partition, the records that were written.
    written: Vec<u64>,
    pub policy: &'static str,
    pub was_compacted: bool,
}

pub struct Script {
    rng: StdRng,
    prefix: String,
    segment_bytes: u64,
    replicas: u64,
    has_bulk: bool,
    pub topics: BTreeMap<String, Topic>,
    /// The topics with an open transaction in their first partition.
    open: BTreeSet<String>,
}

impl Script {
    pub fn new(seed: u64, prefix: &str, segment_bytes: u64, replicas: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            prefix: prefix.to_owned(),
            segment_bytes,
            replicas,
            has_bulk: false,
            topics: BTreeMap::new(),
            open: BTreeSet::new(),
        }
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).expect("there is a choice")
    }

    fn name(&mut self, choices: &[&str]) -> String {
        self.prefix.clone() + self.pick(choices)
    }

    fn config(&mut self, topic: &str) -> String {
        let segment = self.segment_bytes.cast_signed();
        match self.rng.random_range(0..4) {
            0 => format!("retention.ms={}", self.pick(&[-1, 6000, 3_600_000])),
            1 => format!(
                "retention.bytes={}",
                self.pick(&[-1, segment / 10, segment / 10, segment / 2])
            ),
            _ => {
                let policy =
                    self.pick(&["delete", "delete", "compact", "compact", "compact,delete"]);
                self.note_policy(topic, policy);
                format!("cleanup.policy={policy}")
            }
        }
    }

    fn note_policy(&mut self, topic: &str, policy: &'static str) {
        let known = self.topics.get_mut(topic).expect("it exists");
        (known.policy, known.was_compacted) = (policy, known.was_compacted || policy != "delete");
    }

    fn given_config(&mut self, topic: &str, config: &'static str) -> String {
        if let Some(policy) = config.strip_prefix("cleanup.policy=") {
            self.note_policy(topic, policy);
        }
        config.to_owned()
    }

    /// Sets a config, and writes each key more than once.
    pub fn change(&mut self, topic: &str, config: &'static str) -> String {
        let config = self.given_config(topic, config);
        format!("set {topic} {config}; {}", self.write(topic, 0, 25))
    }

    /// Notes a topic that is created elsewhere, and that no step touches.
    pub fn adopt(&mut self, topic: String) {
        let new = Topic {
            policy: "delete",
            ..Topic::default()
        };
        self.topics.insert(topic, new);
    }

    /// Without `config`, the seed picks one.
    pub fn create(&mut self, topic: &str, config: Option<&'static str>) -> String {
        let partitions = self.pick(&[1, 1, 2]);
        let new = Topic {
            written: vec![0; partitions],
            policy: "delete",
            was_compacted: false,
        };
        self.topics.insert(topic.to_owned(), new);
        let config = match config {
            Some(config) => self.given_config(topic, config),
            None => self.config(topic),
        };
        let (segment, replicas) = (self.segment_bytes, self.replicas);
        let is_bulk =
            config.starts_with("retention.bytes") && !std::mem::replace(&mut self.has_bulk, true);
        let count = if is_bulk {
            self.pick(&[1, 2]) * segment / BATCH_BYTES
        } else {
            25
        };
        let write = self.write(topic, 0, count);
        format!(
            "create {topic} {partitions} {replicas} segment.bytes={segment} min.cleanable.dirty.ratio=0.01 {config}; {write}"
        )
    }

    fn write(&mut self, topic: &str, partition: usize, count: u64) -> String {
        self.topics.get_mut(topic).expect("it exists").written[partition] += count;
        format!("batches {topic} {partition} {count}")
    }

    /// Commits or aborts an open transaction, if there is one.
    pub fn end_transaction(&mut self) -> Option<String> {
        let topic = self.open.pop_first()?;
        Some(format!("end {topic} {}", self.pick(&["commit", "abort"])))
    }

    /// The topic `a` is never deleted.
    pub fn step(&mut self) -> String {
        let topic = self.name(&["a", "a", "a", "b", "b", "b", "c", "d"]);
        let Some(known) = self.topics.get(&topic) else {
            return self.create(&topic, None);
        };
        let (partitions, is_open) = (known.written.len(), self.open.contains(&topic));
        let partition = self.rng.random_range(0..partitions);
        let offset = self.rng.random_range(0..=known.written[partition]);
        let may_trim = partition == 0 && known.policy != "compact" && !is_open;
        let group = self.name(&["billing", "audit", "queue"]);
        match self.rng.random_range(0..22) {
            0..4 => format!("set {topic} {}", self.config(&topic)),
            4..10 => format!("commit {group} {topic} {offset} {partition}"),
            10 => format!("forget {group} {topic}"),
            11 | 12 => format!("dissolve {group}"),
            13 if may_trim => format!("trim {topic} {offset}"),
            14 if partitions < 3 => {
                self.topics
                    .get_mut(&topic)
                    .expect("it exists")
                    .written
                    .push(0);
                format!(
                    "grow {topic} {}; {}",
                    partitions + 1,
                    self.write(&topic, partitions, 3)
                )
            }
            15 if !topic.ends_with('a') && !is_open => {
                self.topics.remove(&topic);
                format!("delete {topic}")
            }
            16 => format!("quota {}", self.pick(&[300_000, 100_000_000])),
            17 | 18 if is_open => self.end_transaction().expect("one is open"),
            17 | 18 => {
                self.open.insert(topic.clone());
                format!("begin {topic} 900000")
            }
            _ => self.write(&topic, partition, 12),
        }
    }
}
