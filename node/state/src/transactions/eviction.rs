//! The order in which single-use transactional ids are evicted when the state is full.
//!
//! Flink takes a new id for each subtask and checkpoint, such as `job-3-1207`. Evicting the oldest id of the largest prefix
//! confines that flood to its own ids: an idle producer and a stopped job keep theirs. Among prefixes of equal size the oldest
//! id goes first.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};
use xxhash_rust::xxh3::xxh3_64;

/// The hash of an id without its trailing numbers. A collision only merges two prefixes, on every replica alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Prefix(u64);

/// The ids that may be evicted. Every operation is logarithmic in their number.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Evictable {
    /// With the time of their last use.
    ids: BTreeSet<(Prefix, u64, String)>,
    counts: BTreeMap<Prefix, usize>,
    /// Each prefix with its count and its oldest time. The last one loses the next id.
    ranking: BTreeSet<(usize, Reverse<u64>, Prefix)>,
}

impl Evictable {
    pub fn insert(&mut self, id: &str, updated_us: u64) {
        let prefix = Prefix(xxh3_64(prefix_of(id).as_bytes()));
        let count = self.unrank(prefix);
        let is_new = self.ids.insert((prefix, updated_us, id.to_owned()));
        self.rank(prefix, count + usize::from(is_new));
    }

    pub fn remove(&mut self, id: &str, updated_us: u64) {
        let prefix = Prefix(xxh3_64(prefix_of(id).as_bytes()));
        let count = self.unrank(prefix);
        let was_known = self.ids.remove(&(prefix, updated_us, id.to_owned()));
        self.rank(prefix, count - usize::from(was_known));
    }

    /// The id to evict first.
    pub fn first(&self) -> Option<&str> {
        let (.., prefix) = self.ranking.last()?;
        self.oldest(*prefix).map(|(_, id)| id)
    }

    fn oldest(&self, prefix: Prefix) -> Option<(u64, &str)> {
        let (found, updated_us, id) = self.ids.range((prefix, 0, String::new())..).next()?;
        (*found == prefix).then_some((*updated_us, id.as_str()))
    }

    /// Takes a prefix out of the ranking, and returns its count.
    fn unrank(&mut self, prefix: Prefix) -> usize {
        let count = self.counts.remove(&prefix).unwrap_or(0);
        if let Some((oldest_us, _)) = self.oldest(prefix) {
            self.ranking.remove(&(count, Reverse(oldest_us), prefix));
        }
        count
    }

    fn rank(&mut self, prefix: Prefix, count: usize) {
        if let Some((oldest_us, _)) = self.oldest(prefix) {
            self.ranking.insert((count, Reverse(oldest_us), prefix));
            self.counts.insert(prefix, count);
        }
    }
}

/// `job2-3-1207` has the prefix `job2`, and `job7` has `job`.
fn prefix_of(id: &str) -> &str {
    fn without_digits(text: &str) -> &str {
        text.trim_end_matches(|c: char| c.is_ascii_digit())
    }
    let mut prefix = id;
    while prefix.ends_with(|c: char| c.is_ascii_digit())
        && let Some(rest) = without_digits(prefix).strip_suffix(|c: char| !c.is_alphanumeric())
    {
        prefix = rest;
    }
    match prefix.len() == id.len() {
        true => without_digits(id),
        false => prefix,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_the_name_without_its_trailing_numbers() {
        for (id, prefix) in [
            ("job2-3-1207", "job2"),
            ("job_3.4", "job"),
            ("job7", "job"),
            ("job-", "job-"),
            ("é–7", "é"),
            ("12", ""),
        ] {
            assert_eq!(prefix_of(id), prefix, "{id}");
        }
    }
}
