//! The erasures of keys. A record has offsets and digests of its key, and never the key.
//!
//! It outlives its erasure and its topic, so that a restore or a mirror can repeat it.

mod commands;
mod key;
#[cfg(test)]
mod tests;

pub use commands::{BeginErasure, FinishErasure, ImportErasures, StartErasure, in_pages};
pub use key::{ERASURE_HEADER, ErasedKey, Marks};

use super::{ControllerState, TopicRecord};
use crate::{
    failure::{Failure, Subreason},
    version::LASTING_ERASURE,
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

/// Of one topic's running erasures. Their bytes have an eighth of the limit for all.
const MAX_RUNNING: usize = 1_000;
/// Of the records of all running erasures, and again of all that have ended.
const MAX_BYTES: usize = if cfg!(test) { 1 << 20 } else { 8 << 20 };

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Erasures: version 1, compat 0 {
        last_id: u64,
        /// The running ones, and those that have stopped since the last one began. Before logical version 10, all.
        by_id: BTreeMap<u64, ErasureRecord>,
        /// The others, encoded: every change copies this section, and they are seldom read.
        #[since(1)]
        ended: BTreeMap<u64, Bytes> = BTreeMap::new(),
        /// The latest end of an erasure that is no longer among them.
        #[since(1)]
        forgotten_us: u64 = 0,
        /// Counts changes, from logical version 10.
        #[since(1)]
        revision: u64 = 0,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ErasureRecord: version 1, compat 0 {
        topic: String,
        /// 0 in a record from a backup.
        topic_id: u64,
        /// Chosen by the node that took the call. With the topic's name, it tells an erasure from all others, in any cluster.
        token: u64,
        begun_us: u64,
        /// The cluster's forced recoveries before it began. A later one may have lost a tombstone.
        recoveries: u32,
        /// By partition, the offset below which the key's messages go. Empty for dead letters whose erasure had not begun: all go.
        ends: Vec<u64>,
        tombstones: u32,
        /// Only logical version 9 has used these two.
        epochs: BTreeMap<u64, u64>,
        has_lost_tombstone: bool,
        done_us: Option<u64>,
        /// By node id, the entries of its quarantine that may hold the topic's batches, when it was done.
        quarantined: BTreeMap<u64, u64>,
        /// `None` if it only repeats others, and before logical version 10.
        #[since(1)]
        key: Option<ErasedKey> = None,
        /// The ids of the erasures that it repeats.
        #[since(1)]
        repeats: BTreeSet<u64> = BTreeSet::new(),
        /// How many messages a search found, and whether it was complete.
        #[since(1)]
        found: (u64, bool) = (0, false),
        /// The dead-letter topics that it covers, each with whether the key may have been there when it began. An older backup may
        /// have letters in any of them.
        #[since(1)]
        letter_topics: BTreeMap<String, bool> = BTreeMap::new(),
        /// By dead-letter topic, the id of the erasure that it has begun there.
        #[since(1)]
        letters: BTreeMap<String, u64> = BTreeMap::new(),
        /// If set, it is a copy of that topic's record, for its restore under another name.
        #[since(1)]
        original: String = String::new(),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErasurePhase {
    Running,
    Done,
    /// With the reason why it can never be confirmed.
    Stopped(&'static str),
}

impl ErasureRecord {
    /// Whether it is from logical version 9, which kept nothing of the key.
    pub fn is_keyless(&self) -> bool {
        self.key.is_none() && self.repeats.is_empty()
    }

    pub fn ended_us(&self) -> u64 {
        self.done_us.unwrap_or(self.begun_us)
    }

    /// The record that erases its dead letters in `topic`, up to any offset. Later ones are of another topic with its name.
    pub fn of_letters(&self, topic: &str) -> Self {
        let origin = Some((self.topic.clone(), self.ends.clone()));
        Self {
            topic: topic.to_owned(),
            token: self.token ^ xxh3_64(topic.as_bytes()),
            begun_us: self.begun_us,
            recoveries: self.recoveries,
            key: self.key.clone().map(|key| ErasedKey {
                until_us: key.until_us.max(self.ended_us()),
                origin,
                ..key
            }),
            ..Self::default()
        }
    }

    /// What it erases in a restore of the topic `name`.
    pub fn in_topic(&self, name: &str) -> Option<Self> {
        match self.topic == name {
            true => Some(self.clone()),
            false => self
                .letter_topics
                .contains_key(name)
                .then(|| self.of_letters(name)),
        }
    }

    /// About its encoded size.
    fn bytes(&self) -> usize {
        let key = self.key.as_ref().map_or(0, ErasedKey::bytes);
        let names = self.letter_topics.keys().map(|name| name.len() + 16);
        128 + key + names.sum::<usize>() + 8 * (self.ends.len() + self.repeats.len())
    }
}

impl Erasures {
    pub fn get(&self, id: u64) -> Option<ErasureRecord> {
        let ended = || envelope::decode(self.ended.get(&id)?.clone()).ok();
        self.by_id.get(&id).cloned().or_else(ended)
    }

    /// The records with a higher id than `after`, oldest first.
    pub fn all_after(&self, after: u64) -> impl Iterator<Item = (u64, ErasureRecord)> {
        let ids = self.by_id.keys().chain(self.ended.keys());
        let ids = BTreeSet::from_iter(ids.copied().filter(|id| *id > after));
        ids.into_iter().filter_map(|id| Some((id, self.get(id)?)))
    }
}

impl ControllerState {
    pub fn erasure_phase(&self, erasure: &ErasureRecord) -> ErasurePhase {
        let topic = self.topics.get(&erasure.topic);
        ErasurePhase::Stopped(if erasure.done_us.is_some() {
            return ErasurePhase::Done;
        } else if erasure.topic_id == 0 {
            "it was not done when its backup was made"
        } else if topic.is_none_or(|topic| topic.topic_id != erasure.topic_id) {
            "the topic was deleted"
        } else if erasure.has_lost_tombstone {
            "a tombstone was given up as damaged; erase the key again"
        } else if erasure.recoveries != self.sections.recoveries.count {
            "the cluster was recovered by force; erase the key again"
        } else if erasure.is_keyless() && self.versions.is_on(LASTING_ERASURE) {
            "it began before logical version 10; erase the key again"
        } else {
            return ErasurePhase::Running;
        })
    }

    /// With their ids, oldest first.
    pub fn running_erasures(&self) -> impl Iterator<Item = (u64, &ErasureRecord)> {
        let all = self.sections.erasures.by_id.iter();
        all.filter(|(_, erasure)| self.erasure_phase(erasure) == ErasurePhase::Running)
            .map(|(id, erasure)| (*id, erasure))
    }

    pub fn erasures_in(&self, topic_id: u64) -> impl Iterator<Item = (u64, &ErasureRecord)> {
        let all = self.sections.erasures.by_id.iter();
        all.filter(move |(_, erasure)| {
            erasure.topic_id == topic_id && self.erasure_phase(erasure) == ErasurePhase::Running
        })
        .map(|(id, erasure)| (*id, erasure))
    }

    /// What the topic's running erasures remove from one partition, and the highest of their ids.
    pub fn marks_of(&self, topic_id: u64, partition: u32) -> (Marks, u64) {
        let (mut marks, mut through) = (Marks::default(), 0);
        let mut add = |erasure: &ErasureRecord| {
            let all = erasure.ends.is_empty().then_some(&u64::MAX);
            if let Some((key, end)) = erasure
                .key
                .as_ref()
                .zip(erasure.ends.get(partition as usize).or(all))
            {
                marks.add(key, *end);
            }
        };
        for (id, erasure) in self.erasures_in(topic_id) {
            let repeated = erasure.repeats.iter();
            repeated
                .filter_map(|id| self.sections.erasures.get(*id))
                .for_each(|other| add(&other));
            add(erasure);
            through = id;
        }
        (marks, through)
    }

    /// The record of an erasure that repeats those with these ids in `topic`.
    pub fn repetition(
        &self,
        topic: &TopicRecord,
        repeats: BTreeSet<u64>,
        now_us: u64,
    ) -> ErasureRecord {
        let recoveries = self.sections.recoveries.count;
        ErasureRecord {
            topic: topic.name.clone(),
            topic_id: topic.topic_id,
            // The same for a second try.
            token: xxh3_64(format!("{} {recoveries} {repeats:?}", topic.topic_id).as_bytes()),
            begun_us: now_us,
            recoveries,
            repeats,
            ..ErasureRecord::default()
        }
    }

    /// Refuses one more erasure in a topic if it would pass a limit.
    pub fn check_erasure_limits(&self, topic_id: u64) -> Result<(), Failure> {
        let own = Vec::from_iter(self.erasures_in(topic_id).map(|(_, it)| it.bytes()));
        let (count, bytes) = (own.len(), own.iter().sum::<usize>());
        let all: usize = self.running_erasures().map(|(_, it)| it.bytes()).sum();
        if count < MAX_RUNNING && bytes < MAX_BYTES / 8 && all < MAX_BYTES {
            return Ok(());
        }
        Err(Subreason::ErasureLimit.failure(format!(
            "{count} erasures are running in this topic, with records of {bytes} bytes, and those of all topics have {all} bytes; \
             allowed: {MAX_RUNNING}, {} and {MAX_BYTES}",
            MAX_BYTES / 8
        )))
    }

    /// Rises whenever a node may gain a replica: a new one, or a known one on a new volume.
    pub fn replicas_revision(&self) -> u64 {
        self.next_replica_id.wrapping_add(self.volumes.revision())
    }
}
