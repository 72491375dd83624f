//! Settles a topic's partitioner by its stored keys, and finds the topics whose keys arrive by two. A key that is written with
//! another hash lands in another partition, where it neither follows nor supersedes its earlier messages.
//!
//! Keys are read on request, so the produce path does nothing for this. They are read with the node's rights, and none is shown.

use super::{Fetch, key_sample::KeySample};
use crate::ask_each;
use imprint_client::{Partitioner, records_of};
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Subreason},
    request::CallContext,
    support::{btree, list::abridged, suggest::suggest},
    version::{FNV_PARTITIONER, TOPIC_PARTITIONER},
};
use imprint_node_state::controller::{
    TopicRecord,
    erasures::ERASURE_HEADER,
    partitioner::SettlePartitioner,
    settings::{Partitioning, TopicSettings},
};
use imprint_proto::{
    batch::batches_in,
    v1::{self, position::At},
};
use std::{collections::BTreeMap, time::Duration};

/// Partitions that are read at a time, and that a check of recent keys reads at all.
const SAMPLED_PARTITIONS: usize = 12;
/// Of a wide topic with few keys, so many are searched.
const SEARCHED_PARTITIONS: usize = 1000;
const SAMPLED_MESSAGES: usize = 100;
const READ_BYTES: u32 = 64 << 10;
/// For the reads of one request, and for recording what they have shown.
const WITHIN: Duration = Duration::from_secs(1);
const RECENT: At = At::Last(SAMPLED_MESSAGES as u64);
/// Topics that the warning names.
const MAX_NAMED: usize = 10;
const MIXED_KEYS_REMEDY: &str = "Give all producers the first, which placed more, and make it the topic's partitioner; librdkafka and kcat \
                                 use crc32 unless they have partitioner=murmur2_random, and Sarama uses fnv1a";

/// What this node's checks have found. Each goes on where the last one ran out of time.
#[derive(Default)]
pub(super) struct KeyChecks {
    last_topic: String,
    /// By topic id.
    mixed: BTreeMap<u64, Mixed>,
}

struct Mixed {
    /// The one that placed more keys is first.
    rules: [&'static str; 2],
    has_split_key: bool,
}

impl Mixed {
    /// Keys that no hash explains may have been placed by hand, which is harmless until a key is split or compaction relies on it.
    fn of(sample: &KeySample, topic: &TopicRecord) -> Option<Self> {
        let has_split_key = sample.has_split_key();
        let rules = sample
            .two_hashes(settled(topic))
            .map(|both| both.map(Partitioner::name))
            .or_else(|| {
                let first = sample.majority(preferred(topic))?;
                let matters = has_split_key || TopicSettings::of(&topic.settings).is_compacted();
                Some([first.name(), sample.second_rule(first).filter(|_| matters)?])
            })?;
        Some(Self {
            rules,
            has_split_key,
        })
    }
}

/// At most `most` partitions, evenly spread, from the last one down.
fn spread(topic: &TopicRecord, most: usize) -> Vec<u32> {
    let count = topic.partitions.len();
    Vec::from_iter((0..count as u32).rev().step_by(count.div_ceil(most).max(1)))
}

/// For one step that the node takes on behalf of a request.
fn step(context: &CallContext) -> CallContext {
    CallContext::node(WITHIN.min(context.left() / 2))
}

fn settled(topic: &TopicRecord) -> Option<Partitioner> {
    Partitioner::named(topic.partitioner()?)
}

/// The hash that the topic has, or takes unless its keys show another.
fn preferred(topic: &TopicRecord) -> Partitioner {
    match TopicSettings::of(&topic.settings).partitioner {
        Partitioning::Auto | Partitioning::Murmur2 => Partitioner::Murmur2,
        Partitioning::AutoXxh3 | Partitioning::Xxh3 => Partitioner::Xxh3,
        Partitioning::Crc32 => Partitioner::Crc32,
        Partitioning::Fnv1a => Partitioner::Fnv1a,
    }
}

impl Fetch {
    /// What places the topic's keys, if that can be said without reading them. While there may be older nodes, it is xxh3 as there.
    pub fn known_partitioner(&self, topic: &TopicRecord) -> Option<Partitioner> {
        let is_on = self.node.controller().versions.is_on(TOPIC_PARTITIONER);
        settled(topic).or((!is_on).then_some(Partitioner::Xxh3))
    }

    /// What places the topic's keys, for a caller who is about to write one. It stays `OfTopic` while there is only one partition.
    pub async fn settle_partitioner(
        &self,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> Result<Partitioner, Failure> {
        match self.known_partitioner(topic) {
            Some(known) => Ok(known),
            None if topic.partitions.len() < 2 => Ok(Partitioner::OfTopic),
            None => Box::pin(self.choose_partitioner(topic, context)).await,
        }
    }

    /// What [`Self::settle_partitioner`] would return now. It records nothing.
    pub async fn expected_partitioner(
        &self,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> Result<Partitioner, Failure> {
        match self.known_partitioner(topic) {
            Some(known) => Ok(known),
            None if topic.partitions.len() < 2 => Ok(Partitioner::OfTopic),
            None => Ok(Box::pin(self.fitting_partitioner(topic, context)).await?.0),
        }
    }

    /// The hash that fits the stored keys, and whether the keys that could not be read may yet show another.
    async fn fitting_partitioner(
        &self,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> Result<(Partitioner, bool), Failure> {
        let access = &self.node.access;
        access.check(context, &[(Right::Write, Resource::Topic(&topic.name))])?;
        let (sample, is_whole) = self.stored_keys(topic, &step(context)).await?;
        let settings = TopicSettings::of(&topic.settings);
        let is_older = settings.partitioner == Partitioning::AutoXxh3;
        let found = sample.placed_by(preferred(topic));
        if found.is_none() && !is_older && settings.is_compacted() && sample.has_foreign_rule() {
            return Err(Subreason::ConfirmationRequired.failure(format!(
                "no known hash placed the keys of compacted topic {:?}, so a new value or a tombstone would miss the old one: \
                 name the partition (--partition), or accept that with --partitioner or `{}`",
                topic.name,
                suggest("topic alter").arg(&topic.name).flag("--set", "partitioner=murmur2").switch("--move-keys")
            )));
        }
        Ok((
            found.unwrap_or(preferred(topic)),
            found.is_none() && !is_whole,
        ))
    }

    async fn choose_partitioner(
        &self,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> Result<Partitioner, Failure> {
        let (chosen, is_tentative) = self.fitting_partitioner(topic, context).await?;
        // A mirror follows its source's choice.
        let state = self.node.controller();
        if state.sections.mirrors.check_writable(topic).is_err()
            || state.sections.restore.is_filling(topic)
            || is_tentative
            || chosen == Partitioner::Fnv1a && !state.versions.is_on(FNV_PARTITIONER)
        {
            return Ok(chosen);
        }
        let settle = SettlePartitioner {
            topic: topic.name.clone(),
            topic_id: topic.topic_id,
            partitioner: chosen.name().to_owned(),
        };
        // Writes go on without a controller. Their keys then show the choice to whoever asks next.
        let recorded = self.control.mutate(settle, &step(context)).await.ok();
        let recorded = recorded.and_then(|name| Partitioner::named(str::from_utf8(&name).ok()?));
        Ok(recorded.unwrap_or(chosen))
    }

    /// Recent and oldest keys, and whether every partition that was asked has answered. Fails if none has.
    async fn stored_keys(
        &self,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> Result<(KeySample, bool), Failure> {
        let mut sample = KeySample::new(topic.partitions.len() as u32);
        let first = spread(topic, SAMPLED_PARTITIONS);
        // Linearizable, since the keys may have been written a moment ago.
        let newest = (RECENT, true);
        let mut failures = self
            .sample(topic, &first, newest, &mut sample, context)
            .await;
        if failures.len() == first.len() {
            return Err(failures.swap_remove(0));
        }
        let mut others = spread(topic, SEARCHED_PARTITIONS);
        others.retain(|partition| !first.contains(partition));
        for some in others.chunks(SAMPLED_PARTITIONS) {
            if sample.keys.len() >= SAMPLED_MESSAGES || context.left().is_zero() {
                break;
            }
            let recent = (RECENT, false);
            failures.extend(self.sample(topic, some, recent, &mut sample, context).await);
        }
        let oldest = (At::First(true), false);
        self.sample(topic, &first, oldest, &mut sample, context)
            .await;
        Ok((sample, failures.is_empty()))
    }

    /// As `key_hash` and `second_key_hash` in `GetTopicResponse`.
    pub async fn key_hashes(&self, topic: &TopicRecord) -> [&'static str; 2] {
        let (sample, _) = self.recent_keys(topic, &CallContext::node(WITHIN)).await;
        // After the topic has grown, any hash may fit most keys by chance. Compaction cannot afford to overlook one.
        let is_credible = |hash: &Partitioner| {
            settled(topic).is_none_or(|own| own == *hash)
                || sample.shows(*hash)
                || sample.fits_all(*hash) && TopicSettings::of(&topic.settings).is_compacted()
        };
        match sample.majority(preferred(topic)).filter(is_credible) {
            Some(hash) => [hash.name(), sample.second_rule(hash).unwrap_or_default()],
            None if sample.keys.is_empty() => ["", ""],
            None => ["other", ""],
        }
    }

    /// Whether there are keys, and this hash leaves all that a sample has where they are.
    pub async fn placed_every_key(&self, hash: &str, topic: &TopicRecord) -> bool {
        let stored = self.stored_keys(topic, &CallContext::node(WITHIN)).await;
        matches!((Partitioner::named(hash), stored), (Some(hash), Ok((sample, true))) if sample.fits_all(hash))
    }

    /// Whether a key's messages may lie in several partitions, also if the keys cannot be read.
    pub async fn may_have_split_keys(&self, topic: &TopicRecord) -> bool {
        let stored = self.stored_keys(topic, &CallContext::node(WITHIN)).await;
        !matches!(stored, Ok((sample, true)) if !sample.is_scattered())
    }

    /// If it `reads`, checks topics for [`WITHIN`]. Names all that the caller may see and whose keys arrived by two hashes at their last check.
    pub async fn mixed_keys_warning(&self, reads: bool, context: &CallContext) -> Option<String> {
        let state = self.node.controller();
        let reading = &step(context);
        let mut topics = Vec::from_iter(state.topics.values().filter(|one| !one.is_internal()));
        let last = self.key_checks.lock().last_topic.clone();
        let (before, after) = topics.split_at(topics.partition_point(|topic| topic.name <= last));
        for topic in after.iter().chain(before) {
            if !reads || reading.left().is_zero() {
                break;
            }
            let (sample, is_whole) = self.recent_keys(topic, reading).await;
            let found = Mixed::of(&sample, topic);
            let mut checks = self.key_checks.lock();
            checks.last_topic.clone_from(&topic.name);
            match found {
                Some(hashes) => _ = checks.mixed.insert(topic.topic_id, hashes),
                None if is_whole => _ = checks.mixed.remove(&topic.topic_id),
                None => {}
            }
        }
        let existing = btree::set(topics.iter().map(|topic| topic.topic_id));
        let access = &self.node.access;
        topics.retain(|topic| access.may(context, Right::Describe, Resource::Topic(&topic.name)));
        let mut checks = self.key_checks.lock();
        checks.mixed.retain(|id, _| existing.contains(id));
        let of_kind = |(is_split, effect): (bool, &str)| {
            let mixed = topics.iter().filter_map(|topic| {
                let [first, second] = checks
                    .mixed
                    .get(&topic.topic_id)
                    .filter(|it| it.has_split_key == is_split)?
                    .rules;
                Some(format!("{} ({first} and {second})", topic.name))
            });
            let names = abridged(mixed, MAX_NAMED);
            (!names.is_empty())
                .then(|| format!("topic {names}: keys arrive by two partitioners, {effect}. "))
        };
        let kinds = [
            (
                true,
                "and some are in two partitions, so their order is lost and tombstones miss their values",
            ),
            (false, "so a key that both write would be in two partitions"),
        ];
        let found = String::from_iter(kinds.into_iter().filter_map(of_kind));
        (!found.is_empty()).then(|| found + MIXED_KEYS_REMEDY)
    }

    /// The keys, and whether every partition that was asked has answered.
    async fn recent_keys(&self, topic: &TopicRecord, context: &CallContext) -> (KeySample, bool) {
        let mut sample = KeySample::new(topic.partitions.len() as u32);
        if sample.partitions < 2 {
            return (sample, true);
        }
        let (some, recent) = (spread(topic, SAMPLED_PARTITIONS), (RECENT, false));
        let failures = self
            .sample(topic, &some, recent, &mut sample, context)
            .await;
        (sample, failures.is_empty())
    }

    /// Adds the keys at a position of these partitions, and returns the failures of those that cannot be read in time.
    async fn sample(
        &self,
        topic: &TopicRecord,
        partitions: &[u32],
        (at, linearizable): (At, bool),
        sample: &mut KeySample,
        context: &CallContext,
    ) -> Vec<Failure> {
        let reads = partitions.iter().map(|partition| {
            let request = v1::PollRequest {
                topic: topic.name.clone(),
                topic_id: topic.topic_id,
                partition: *partition,
                position: Some(v1::Position { at: Some(at) }),
                isolation: v1::Isolation::Uncommitted.into(),
                max_bytes: READ_BYTES,
                gaps: true,
                linearizable,
                ..Default::default()
            };
            self.keys_at(request, context)
        });
        let mut failures = Vec::new();
        for keys in ask_each(reads).await {
            match keys {
                Ok(keys) => sample.keys.extend(keys),
                Err(failure) => failures.push(failure),
            }
        }
        failures
    }

    async fn keys_at(
        &self,
        request: v1::PollRequest,
        context: &CallContext,
    ) -> Result<Vec<(u32, Vec<u8>)>, Failure> {
        let partition = request.partition;
        let polled = Box::pin(self.poll_in_pieces(request, context)).await?;
        let batches = batches_in(&polled.batches).unwrap_or_default();
        let batches = batches.iter().filter(|batch| batch.marker().is_none());
        let records = batches.flat_map(records_of);
        let records = records.filter(|record| record.offset >= polled.head.position_offset);
        let records = records.filter(|record| record.header(ERASURE_HEADER).is_none());
        // librdkafka places an empty key at random.
        let keys = records.filter_map(|record| {
            let key = record.key().filter(|key| !key.is_empty())?;
            Some((partition, key.to_vec()))
        });
        Ok(keys.take(SAMPLED_MESSAGES).collect())
    }
}
