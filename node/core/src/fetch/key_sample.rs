//! What some keys of a topic say about the hashes that placed them.
//!
//! A hash fits a key that it did not place with a chance of one in the number of partitions. So a fit proves little, and a hash is
//! *shown* only if it fits far more keys than that.

use imprint_client::Partitioner;
use std::{cmp::Reverse, collections::BTreeSet};

/// The natural logarithm of the odds against chance at which a hash is shown: about 20,000 to 1.
const LOG_ODDS: f64 = 10.0;
/// The same for a hash that fits every key that another did not place: about 150 to 1.
const LOG_ODDS_OF_REST: f64 = 5.0;
/// Fewer keys in the last partition may well have been placed by hand.
const LEAST_FOREIGN_KEYS: usize = 4;

/// A partition, and a key in it.
type Placed = (u32, Vec<u8>);

#[derive(Debug, Clone)]
pub(super) struct KeySample {
    pub partitions: u32,
    pub keys: BTreeSet<Placed>,
}

/// The hashes, those that win among equals last.
fn hashes() -> [Partitioner; 4] {
    [
        Partitioner::Fnv1a,
        Partitioner::Xxh3,
        Partitioner::Crc32,
        Partitioner::Murmur2,
    ]
}

impl KeySample {
    pub fn new(partitions: u32) -> Self {
        Self {
            partitions,
            keys: BTreeSet::new(),
        }
    }

    fn fits(&self, hash: Partitioner, (partition, key): &Placed) -> bool {
        hash.partition(key, self.partitions) == *partition
    }

    fn count(&self, hash: Partitioner) -> usize {
        self.keys.iter().filter(|key| self.fits(hash, key)).count()
    }

    fn only(&self, keep: impl Fn(&Placed) -> bool) -> Self {
        Self {
            partitions: self.partitions,
            keys: self.keys.iter().filter(|key| keep(key)).cloned().collect(),
        }
    }

    /// The keys that this hash did not place.
    fn beyond(&self, hash: Partitioner) -> Self {
        self.only(|key| !self.fits(hash, key))
    }

    pub fn fits_all(&self, hash: Partitioner) -> bool {
        !self.keys.is_empty() && self.count(hash) == self.keys.len()
    }

    /// Whether no one hash placed all the keys, as after the topic has grown.
    pub fn is_scattered(&self) -> bool {
        !self.keys.is_empty() && !hashes().into_iter().any(|hash| self.fits_all(hash))
    }

    fn fits_most(&self, hash: Partitioner) -> bool {
        self.count(hash) * 2 > self.keys.len()
    }

    /// By Chernoff's bound on the chance of so many fits.
    pub fn shows(&self, hash: Partitioner) -> bool {
        let (all, fitting) = (self.keys.len() as f64, self.count(hash) as f64);
        let expected = all / f64::from(self.partitions);
        let surprise = |seen: f64, expected: f64| match seen > 0.0 {
            true => seen * (seen / expected).ln(),
            false => 0.0,
        };
        fitting > expected
            && surprise(fitting, expected) + surprise(all - fitting, all - expected) >= LOG_ODDS
    }

    /// The hash that fits the most keys, and `preferred` among equals.
    fn best(&self, preferred: Partitioner) -> Partitioner {
        let rank = |hash: &Partitioner| (self.count(*hash), *hash == preferred);
        hashes().into_iter().max_by_key(rank).unwrap_or(preferred)
    }

    /// The hash that fits most of the keys, if one does, and `preferred` among equals.
    pub fn majority(&self, preferred: Partitioner) -> Option<Partitioner> {
        Some(self.best(preferred)).filter(|best| self.fits_most(*best))
    }

    /// The hash that leaves the stored keys where they are, if they tell. Where Imprint's clients used xxh3 before and the keys
    /// come from both them and others, they go on with that.
    pub fn placed_by(&self, preferred: Partitioner) -> Option<Partitioner> {
        let best = self.best(preferred);
        if !self.shows(best) && !self.fits_all(best) {
            return self.before_growth()?.placed_by(preferred);
        }
        let others = self.beyond(best);
        let has_own_keys = others.fits_most(preferred) || others.shows(preferred);
        match preferred == Partitioner::Xxh3 && has_own_keys {
            true => Some(preferred),
            false => Some(best),
        }
    }

    /// The same keys in a topic without its last, empty partitions, which may have been added since.
    fn before_growth(&self) -> Option<Self> {
        let partitions = self.keys.last()?.0 + 1;
        let before = Self {
            partitions,
            keys: self.keys.clone(),
        };
        let is_proven = || hashes().into_iter().any(|hash| before.shows(hash));
        (partitions < self.partitions && is_proven()).then_some(before)
    }

    /// Whether producers place keys by a rule that is none of the hashes. Only the last partition tells, since the keys of the
    /// others may be from before it was added.
    pub fn has_foreign_rule(&self) -> bool {
        let last = self.only(|(partition, _)| partition + 1 == self.partitions);
        last.keys.len() >= LEAST_FOREIGN_KEYS && last.is_scattered()
    }

    /// A hash that placed keys that `first` did not.
    pub fn besides(&self, first: Partitioner) -> Option<Partitioner> {
        let others = self.beyond(first);
        let second = others.best(Partitioner::Murmur2);
        let log_odds = others.keys.len() as f64 * f64::from(self.partitions).ln();
        let is_rest = others.keys.len() >= LEAST_FOREIGN_KEYS
            && others.fits_all(second)
            && log_odds >= LOG_ODDS_OF_REST;
        (is_rest || others.shows(second)).then_some(second)
    }

    /// The name of what placed the keys that `first` did not: another hash, or `other`.
    pub fn second_rule(&self, first: Partitioner) -> Option<&'static str> {
        let hash = self.besides(first).map(Partitioner::name);
        hash.or_else(|| self.beyond(first).has_foreign_rule().then_some("other"))
    }

    /// Whether one of the keys is in two partitions.
    pub fn has_split_key(&self) -> bool {
        let mut seen = BTreeSet::new();
        self.keys.iter().any(|(_, key)| !seen.insert(key))
    }

    /// The topic's partitioner, or else the hash that the keys show best, and another that they show too. The one that fits more
    /// keys comes first.
    pub fn two_hashes(&self, settled: Option<Partitioner>) -> Option<[Partitioner; 2]> {
        let best = || Some(self.best(Partitioner::Murmur2)).filter(|best| self.shows(*best));
        let first = settled.or_else(best)?;
        let mut both = [first, self.besides(first)?];
        both.sort_by_key(|hash| Reverse(self.count(*hash)));
        Some(both)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Partitioner::{Crc32, Murmur2, Xxh3};

    /// So many keys by each hash, or with `None` in turn.
    fn sample(partitions: u32, writers: &[(Option<Partitioner>, u32)]) -> KeySample {
        let mut sample = KeySample::new(partitions);
        for (writer, (hash, count)) in writers.iter().enumerate() {
            for number in 0..*count {
                let key = format!("key {writer} {number}").into_bytes();
                let in_turn = number % partitions;
                let partition = hash.map_or(in_turn, |hash| hash.partition(&key, partitions));
                sample.keys.insert((partition, key));
            }
        }
        sample
    }

    #[test]
    fn one_hash_is_found_and_never_taken_for_two() {
        for partitions in [2, 3, 6, 100] {
            for hash in hashes() {
                let keys = sample(partitions, &[(Some(hash), 60)]);
                for preferred in [Murmur2, Xxh3] {
                    assert_eq!(keys.placed_by(preferred), Some(hash), "{partitions}");
                }
                assert_eq!(keys.two_hashes(None), None);
                assert_eq!(keys.two_hashes(Some(hash)), None);
            }
            assert_eq!(sample(partitions, &[]).placed_by(Murmur2), None);
        }
    }

    #[test]
    fn a_single_key_stays_in_its_partition() {
        for hash in hashes() {
            let keys = sample(6, &[(Some(hash), 1)]);
            assert!(keys.fits_all(keys.placed_by(Murmur2).expect("it fits one")));
        }
    }

    #[test]
    fn two_hashes_are_named_and_an_older_topics_clients_keep_theirs() {
        for partitions in [2, 6, 100] {
            let keys = sample(partitions, &[(Some(Crc32), 200), (Some(Xxh3), 60)]);
            assert_eq!(keys.two_hashes(None), Some([Crc32, Xxh3]));
            assert_eq!(keys.placed_by(Murmur2), Some(Crc32));
            assert_eq!(keys.placed_by(Xxh3), Some(Xxh3));
        }
        let keys = sample(6, &[(Some(Crc32), 60)]);
        assert_eq!(keys.two_hashes(Some(Murmur2)), Some([Crc32, Murmur2]));
    }

    #[test]
    fn keys_that_no_hash_placed_show_none() {
        for partitions in [2, 6] {
            let keys = sample(partitions, &[(None, 120)]);
            assert_eq!(keys.placed_by(Murmur2), None);
            assert_eq!(keys.two_hashes(Some(Murmur2)), None);
            assert!(keys.has_foreign_rule());
        }
    }

    #[test]
    fn keys_from_before_a_growth_still_tell() {
        let mut keys = sample(4, &[(Some(Crc32), 60)]);
        keys.partitions = 7;
        assert_eq!(keys.placed_by(Murmur2), Some(Crc32));
        assert!(!keys.has_foreign_rule());
    }
}
