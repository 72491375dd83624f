//! The messages that a queue keeps after their last delivery, until an operator retries them.
//!
//! They leave the spans, where they count as done, so they take no room and slow no claim. A retry brings them back in portions, lowest
//! first. In an ordered queue, a kept message holds its key: later messages with that key are kept too, without a delivery.

use super::{Claim, Phase, Queue, QueueRules, Span, queue::Occasion};
use imprint_proto::envelope;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

const WORD: u64 = u64::BITS as u64;
/// With the other two parts of the state at their largest, a snapshot still fits a frame. And the command that restores a
/// queue is within the 16 MiB that can be proposed.
const MAX_BYTES: u64 = 16_000_000;
/// The least pause of a message that should be kept, while nothing more can be.
pub(super) const FULL_PAUSE_MS: u32 = 60_000;
/// Stands for the key of a message that has none.
const NO_KEY: u64 = 0;

envelope! {
    /// A set of offsets, and the hashes of the keys that they hold.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct KeptSet: version 0, compat 0 {
        /// By offset / 64, a bit for each offset. No word is 0.
        words: BTreeMap<u64, u64>,
        /// Empty if `words` is.
        keys: BTreeSet<u64>,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct Kept: version 0, compat 0 {
        /// These wait for an operator.
        resting: KeptSet,
        /// These were retried, and wait for their portion.
        retried: KeptSet,
        /// By offset, the keys of an ordered queue's messages that are in a delivery that may be their last.
        last_keys: BTreeMap<u64, u64>,
    }
}

/// The bits of a word that stand for `offsets`.
fn mask(index: u64, offsets: &Range<u64>) -> u64 {
    let below = |offset: u64| match offset.saturating_sub(index.saturating_mul(WORD)) {
        WORD.. => u64::MAX,
        bits => (1 << bits) - 1,
    };
    below(offsets.end) & !below(offsets.start)
}

impl KeptSet {
    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    pub fn first(&self) -> Option<u64> {
        self.first_from(0)
    }

    pub fn count(&self, offsets: Range<u64>) -> u64 {
        let words = self.words_of(&offsets);
        words
            .map(|(index, word)| u64::from((word & mask(*index, &offsets)).count_ones()))
            .sum()
    }

    fn first_from(&self, offset: u64) -> Option<u64> {
        let rest = offset..u64::MAX;
        self.words_of(&rest).find_map(|(index, word)| {
            let first = (word & mask(*index, &rest)).lowest_one()?;
            Some(index.saturating_mul(WORD).saturating_add(first.into()))
        })
    }

    fn words_of(&self, offsets: &Range<u64>) -> impl Iterator<Item = (&u64, &u64)> + use<'_> {
        let end = offsets.end.max(offsets.start);
        self.words.range(offsets.start / WORD..=end / WORD)
    }

    fn insert(&mut self, offsets: Range<u64>) {
        for index in offsets.start / WORD..offsets.end.div_ceil(WORD) {
            *self.words.entry(index).or_default() |= mask(index, &offsets);
        }
    }

    fn remove(&mut self, offsets: Range<u64>) {
        let left = self.words_of(&offsets);
        let left = left.map(|(index, word)| (*index, word & !mask(*index, &offsets)));
        for (index, word) in Vec::from_iter(left) {
            match word {
                0 => self.words.remove(&index),
                _ => self.words.insert(index, word),
            };
        }
        if self.is_empty() {
            self.keys.clear();
        }
    }

    fn bytes(&self) -> u64 {
        16 * self.words.len() as u64 + 8 * self.keys.len() as u64
    }
}

impl Kept {
    /// What all queues in one partition of `@queues` may keep.
    pub fn max_bytes(max_state_bytes: u64) -> u64 {
        max_state_bytes.min(MAX_BYTES)
    }

    pub fn is_empty(&self) -> bool {
        self.resting.is_empty() && self.retried.is_empty()
    }

    pub fn first(&self) -> Option<u64> {
        let firsts = [self.resting.first(), self.retried.first()];
        firsts.into_iter().flatten().min()
    }

    pub fn count(&self, offsets: Range<u64>) -> u64 {
        self.resting.count(offsets.clone()) + self.retried.count(offsets)
    }

    /// About its encoded size.
    pub fn bytes(&self) -> u64 {
        self.resting.bytes() + self.retried.bytes()
    }

    pub fn holds_keys(&self) -> bool {
        !(self.resting.keys.is_empty() && self.retried.keys.is_empty())
    }

    /// For a queue that comes from outside.
    pub(super) fn is_valid(&self) -> bool {
        let mut words = self.resting.words.iter().chain(&self.retried.words);
        words.all(|(index, word)| *index < u64::MAX / WORD && *word != 0)
    }

    pub(super) fn remove(&mut self, offsets: Range<u64>) {
        self.resting.remove(offsets.clone());
        self.retried.remove(offsets);
    }

    pub(super) fn retry(&mut self) {
        let KeptSet { words, mut keys } = std::mem::take(&mut self.resting);
        for (index, word) in words {
            *self.retried.words.entry(index).or_default() |= word;
        }
        self.retried.keys.append(&mut keys);
    }

    /// The set that may have an earlier message with this key.
    fn holder_of(&mut self, offset: u64, key: u64) -> Option<&mut KeptSet> {
        if self.resting.keys.contains(&key) {
            return Some(&mut self.resting);
        }
        let is_behind = self.retried.first().is_some_and(|first| first < offset);
        (is_behind && self.retried.keys.contains(&key)).then_some(&mut self.retried)
    }
}

impl Queue {
    /// The log must have the offsets from here on.
    pub(crate) fn first_needed(&self) -> u64 {
        (self.kept.first()).map_or(self.start, |first| first.min(self.start))
    }

    /// How many of these offsets are not finished, or are kept.
    pub(crate) fn needs(&self, offsets: Range<u64>) -> u64 {
        let undelivered = offsets.end.saturating_sub(self.end().max(offsets.start));
        undelivered
            + self.count(offsets.clone(), |span| span.phase != Phase::Done)
            + self.kept.count(offsets)
    }

    /// The first offset from `offset` on that is kept, or in flight and not finished.
    pub fn next_unfinished(&self, offset: u64) -> Option<u64> {
        let mut open = self
            .ranges()
            .filter(|(offsets, span)| offsets.end > offset && span.phase != Phase::Done);
        let kept = [&self.kept.resting, &self.kept.retried].map(|set| set.first_from(offset));
        let open = open.next().map(|(offsets, _)| offsets.start.max(offset));
        kept.into_iter().chain([open]).flatten().min()
    }

    /// Keeps a span that has had its last delivery. Returns false if it needs another: because nothing more can be kept, or because
    /// its keys are unknown, as after an upgrade.
    pub(super) fn keep(&mut self, at: usize, has_space: bool) -> bool {
        let offsets = self.offsets_at(at);
        let keys = self.kept.last_keys.range(offsets.clone());
        let keys = Vec::from_iter(keys.map(|(_, key)| *key));
        if !has_space || self.is_ordered && keys.len() as u64 != offsets.end - offsets.start {
            return false;
        }
        let resting = &mut self.kept.resting;
        resting.insert(offsets);
        resting
            .keys
            .extend(keys.into_iter().filter(|key| *key != NO_KEY));
        self.spans[at].enter(Phase::Done);
        true
    }

    /// Keeps the available messages among a claim's keys whose key is held, before its runs are locked. Returns their number.
    pub(super) fn keep_behind(&mut self, claim: &Claim, on: Occasion<'_>) -> u64 {
        let mut count = 0;
        for &(offset, key) in &claim.keys {
            if self.phase_of(offset) != Phase::Available {
                continue;
            }
            let Some(set) = self.kept.holder_of(offset, key) else {
                continue;
            };
            if on.may_keep {
                set.insert(offset..offset + 1);
                count += 1;
            }
            if offset >= self.end() {
                self.spans.push(Span::undelivered(offset + 1));
                self.epoch = claim.epoch;
            }
            for at in self.isolate(offset..offset + 1) {
                match on.may_keep {
                    true => self.spans[at].enter(Phase::Done),
                    false => self.spans[at].pause(FULL_PAUSE_MS, on.now_us),
                }
            }
        }
        count
    }

    /// The state knows no keys, so a command leaves those of the messages that may be kept here.
    pub(super) fn note_last_keys(&mut self, keys: &[(u64, u64)], offsets: Range<u64>) {
        for offset in offsets {
            let found = keys.binary_search_by_key(&offset, |(at, _)| *at);
            self.kept
                .last_keys
                .insert(offset, found.map_or(NO_KEY, |at| keys[at].1));
        }
    }

    pub(super) fn forget_last_keys(&mut self) {
        let mut last_keys = std::mem::take(&mut self.kept.last_keys);
        last_keys.retain(|offset, _| self.phase_of(*offset) == Phase::Held);
        self.kept.last_keys = last_keys;
    }

    /// How many retried messages may return now. They take half of the room at most, so that others go on if they fail again.
    pub fn next_portion(&self, rules: &QueueRules) -> Option<u64> {
        let (first, most) = (self.kept.retried.first()?, rules.max_in_flight / 2);
        let unfinished = self.count(0..first, |span| span.phase != Phase::Done);
        (unfinished <= u64::from(most / 2)).then(|| u64::from(most) - unfinished)
    }

    /// Makes the next portion of retried messages available, as if they had never been delivered.
    pub(super) fn return_portion(&mut self, rules: &QueueRules) {
        for _ in 0..self.next_portion(rules).unwrap_or(0) {
            let Some(offset) = self.kept.retried.first() else {
                break;
            };
            self.kept.retried.remove(offset..offset + 1);
            if offset < self.start {
                let mut done = Span::undelivered(self.start);
                done.enter(Phase::Done);
                self.spans.insert(0, done);
                self.start = offset;
            }
            for at in self.isolate(offset..offset + 1) {
                self.spans[at].enter(Phase::Available);
            }
            // Plans rely on `Done` being final within a generation.
            self.generation = 0;
        }
    }
}
