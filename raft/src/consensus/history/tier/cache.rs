//! The node's cache of ranges of evicted files.
//!
//! A range is charged from the start of its load, so loads in flight count against the capacity. Each load is a task of its own,
//! which all readers of the range share, and which goes on if they give up.
//!
//! Memory is freed by dropping the least recently used ranges. One that nobody has read to its end is kept for a moment: with more
//! readers than ranges, each would otherwise drop what the others are about to read.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use imprint_proto::ids::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{TierConfig, TierCounts};
use crate::journal::history::{FileHash, FileRef};

/// The cache holds at least this many ranges.
const MIN_RANGES: u64 = 4;
/// An entry is charged at least a range divided by this, which bounds the number of entries.
const MIN_CHARGE_DIVISOR: u64 = 64;
/// How long after its last use a range that is not read to its end is kept from readers, and from read-ahead.
pub(super) const KEPT_FROM_READERS: Duration = Duration::from_secs(1);
const KEPT_FROM_READ_AHEAD: Duration = Duration::from_secs(5);
/// A failed load answers for its range until this long after a reader has got the error, which paces retries.
const FAILURE_KEPT: Duration = Duration::from_secs(1);
/// How long a failed load waits for the reader that started it to come back.
const UNREAD_FAILURE_KEPT: Duration = Duration::from_secs(10);

/// One of the aligned ranges of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub file: FileHash,
    pub start: u64,
    pub end: u64,
}

/// A range's bytes with the peer that gave them, or why there are none.
pub(super) type Outcome = Result<(Bytes, Option<NodeId>), String>;

#[derive(Clone)]
pub(super) enum Slot {
    Loading(watch::Receiver<Option<Outcome>>),
    Done(Outcome),
}

impl Slot {
    pub async fn outcome(self) -> Outcome {
        match self {
            Self::Done(outcome) => outcome,
            Self::Loading(mut load) => {
                let done = load.wait_for(Option::is_some).await;
                let outcome = done.ok().and_then(|outcome| outcome.clone());
                outcome.unwrap_or_else(|| Err("the node is stopping".to_owned()))
            }
        }
    }
}

/// Why a range is loaded, which decides the entries that may be dropped for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// Uses at most half of the cache.
    ReadAhead,
    Reader,
    /// A reader that has waited for free memory. It may drop any range that is loaded.
    Overdue,
}

struct Entry {
    slot: Slot,
    used_at: Instant,
    /// How many ranges its reader went through in order before this one.
    run: usize,
    /// False while only read-ahead has asked for it.
    is_needed: bool,
    /// A reader has got its last byte, or its error.
    is_spent: bool,
}

impl Entry {
    fn has_failed(&self) -> bool {
        matches!(self.slot, Slot::Done(Err(_)))
    }

    fn is_expired_failure(&self) -> bool {
        let kept = match self.is_spent {
            true => FAILURE_KEPT,
            false => UNREAD_FAILURE_KEPT,
        };
        self.has_failed() && (!self.is_needed || self.used_at.elapsed() >= kept)
    }

    fn is_evictable_for(&self, need: Need) -> bool {
        let kept = match need {
            Need::ReadAhead => KEPT_FROM_READ_AHEAD,
            Need::Reader => KEPT_FROM_READERS,
            Need::Overdue => Duration::ZERO,
        };
        matches!(self.slot, Slot::Done(_)) && (self.is_spent || self.used_at.elapsed() >= kept)
    }
}

type Entries = BTreeMap<Key, Entry>;

pub(super) struct Cache {
    pub capacity: u64,
    pub range_bytes: u64,
    entries: Mutex<Entries>,
    counts: Arc<Mutex<TierCounts>>,
}

impl Cache {
    pub fn new(config: &TierConfig, counts: Arc<Mutex<TierCounts>>) -> Self {
        let capacity = config.cache_bytes.max(MIN_RANGES);
        Self {
            capacity,
            range_bytes: config.range_bytes.clamp(1, capacity / MIN_RANGES),
            entries: Mutex::default(),
            counts,
        }
    }

    /// The aligned ranges of `file` that cover `bytes`.
    pub fn ranges(
        &self,
        file: FileRef,
        bytes: Range<u64>,
    ) -> impl Iterator<Item = Range<u64>> + Send + use<> {
        let len = self.range_bytes;
        let numbers = bytes.start / len..bytes.end.min(file.bytes).div_ceil(len);
        numbers.map(move |n| n * len..file.bytes.min((n + 1) * len))
    }

    pub fn keys(
        &self,
        file: FileRef,
        bytes: Range<u64>,
    ) -> impl Iterator<Item = Key> + Send + use<> {
        self.ranges(file, bytes)
            .map(move |Range { start, end }| Key {
                file: file.hash,
                start,
                end,
            })
    }

    /// The memory that is in use or set aside.
    pub fn bytes(&self) -> u64 {
        self.charged(&self.entries.lock())
    }

    fn charged(&self, entries: &Entries) -> u64 {
        let holding = entries.iter().filter(|(_, entry)| !entry.has_failed());
        holding.map(|(key, _)| self.charge(key)).sum()
    }

    fn charge(&self, key: &Key) -> u64 {
        (key.end - key.start).max(self.range_bytes / MIN_CHARGE_DIVISOR)
    }

    /// The range's slot, after starting `load` if it had none; `None` if the cache is full. Read-ahead passes its reader's `run`.
    pub fn get_or_load(
        self: &Arc<Self>,
        key: Key,
        need: Need,
        run: usize,
        load: impl FnOnce() -> BoxFuture<'static, Outcome>,
    ) -> Option<Slot> {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries
            .get_mut(&key)
            .filter(|entry| !entry.is_expired_failure())
        {
            if entry.is_spent && !entry.has_failed() {
                entry.used_at = Instant::now();
            }
            return Some(entry.slot.clone());
        }
        if !self.free_memory(&mut entries, self.charge(&key), need) {
            return None;
        }
        let (done, waiting) = watch::channel(None);
        let slot = Slot::Loading(waiting);
        let entry = Entry {
            slot: slot.clone(),
            used_at: Instant::now(),
            run,
            is_needed: false,
            is_spent: false,
        };
        entries.insert(key, entry);
        drop(entries);
        self.counts.lock().cache_misses += 1;
        let (cache, load) = (Arc::clone(self), load());
        tokio::spawn(async move {
            let outcome = load.await;
            if let Some(entry) = cache.entries.lock().get_mut(&key) {
                (entry.slot, entry.used_at) = (Slot::Done(outcome.clone()), Instant::now());
            }
            done.send_replace(Some(outcome));
        });
        Some(slot)
    }

    fn free_memory(&self, entries: &mut Entries, bytes: u64, need: Need) -> bool {
        entries.retain(|_, entry| !entry.is_expired_failure());
        let mut used = self.charged(entries) + bytes;
        let mut victims: Vec<_> = entries
            .iter()
            .filter(|(_, entry)| !entry.has_failed() && entry.is_evictable_for(need))
            .map(|(key, entry)| (!entry.is_evictable_for(Need::Reader), entry.used_at, *key))
            .collect();
        let freeable: u64 = victims.iter().map(|(_, _, key)| self.charge(key)).sum();
        let limit = match need {
            Need::ReadAhead => self.capacity / 2,
            Need::Reader | Need::Overdue => self.capacity,
        };
        if used - freeable > limit {
            return false;
        }
        victims.sort_unstable();
        for (_, _, key) in victims {
            if used <= self.capacity {
                break;
            }
            entries.remove(&key);
            used -= self.charge(&key);
        }
        true
    }

    /// Records that a reader needs the range. The first time, returns how many ranges it went through in order to get here.
    pub fn note_need(&self, key: Key, previous: Option<Key>) -> Option<usize> {
        let mut entries = self.entries.lock();
        let previous = previous.and_then(|key| entries.get(&key));
        let run = previous
            .filter(|entry| entry.is_needed)
            .map_or(0, |entry| entry.run + 1);
        let entry = entries.get_mut(&key).filter(|entry| !entry.is_needed)?;
        (entry.is_needed, entry.run) = (true, entry.run.max(run));
        Some(entry.run)
    }

    /// Records that a reader has got the range's bytes below `end`, or its error.
    pub fn note_read(&self, key: Key, end: u64) {
        if let Some(entry) = self.entries.lock().get_mut(&key)
            && !(entry.has_failed() && entry.is_spent)
        {
            entry.used_at = Instant::now();
            entry.is_spent |= end >= key.end || entry.has_failed();
        }
    }

    /// Drops the range's bytes. With an `error`, readers get the error for a moment.
    pub fn reject(&self, key: Key, error: Option<&str>) {
        let mut entries = self.entries.lock();
        let Some(entry) = entries
            .get_mut(&key)
            .filter(|entry| matches!(entry.slot, Slot::Done(_)))
        else {
            return;
        };
        match error {
            Some(error) => {
                entry.slot = Slot::Done(Err(error.to_owned()));
                (entry.used_at, entry.is_spent) = (Instant::now(), true);
            }
            None => drop(entries.remove(&key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// A cache of four ranges.
    fn cache() -> Arc<Cache> {
        let config = TierConfig {
            cache_bytes: 400,
            ..TierConfig::default()
        };
        Arc::new(Cache::new(&config, Arc::default()))
    }

    fn key(n: u64) -> Key {
        Key {
            file: FileHash::default(),
            start: n * 100,
            end: (n + 1) * 100,
        }
    }

    fn hang(cache: &Arc<Cache>, n: u64, need: Need) -> Option<Slot> {
        cache.get_or_load(key(n), need, 0, || std::future::pending().boxed())
    }

    async fn finish(cache: &Arc<Cache>, n: u64, outcome: Outcome) -> Outcome {
        let slot = cache.get_or_load(key(n), Need::Reader, 0, || async { outcome }.boxed());
        cache.note_need(key(n), None);
        slot.expect("there is room").outcome().await
    }

    #[tokio::test(start_paused = true)]
    async fn loads_in_flight_are_shared_and_count_against_the_capacity() {
        let cache = cache();
        let started = |need| (0..9).filter(|n| hang(&cache, *n, need).is_some()).count();
        assert_eq!(started(Need::ReadAhead), 2);
        assert_eq!(started(Need::Overdue), 4);
        assert_eq!((cache.bytes(), cache.counts.lock().cache_misses), (400, 4));
    }

    #[tokio::test(start_paused = true)]
    async fn a_range_that_is_not_read_to_its_end_is_kept_for_a_moment() {
        let cache = cache();
        for n in 0..4 {
            finish(&cache, n, Ok((Bytes::new(), None)))
                .await
                .expect("loaded");
        }
        assert!(hang(&cache, 4, Need::Reader).is_none());
        cache.note_read(key(2), key(2).end);
        assert!(hang(&cache, 4, Need::Reader).is_some());
        assert!(hang(&cache, 5, Need::Reader).is_none());
        tokio::time::sleep(KEPT_FROM_READERS).await;
        assert!(hang(&cache, 5, Need::Reader).is_some());
        assert_eq!(cache.bytes(), 400);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_waits_for_its_reader_and_is_then_forgotten() {
        let cache = cache();
        let (failed, loaded) = (Err("down".to_owned()), Ok((Bytes::new(), None)));
        assert_eq!(finish(&cache, 0, failed.clone()).await, failed);
        tokio::time::sleep(2 * FAILURE_KEPT).await;
        assert_eq!(finish(&cache, 0, loaded.clone()).await, failed);
        cache.note_read(key(0), 1);
        tokio::time::sleep(FAILURE_KEPT).await;
        assert_eq!(finish(&cache, 0, loaded.clone()).await, loaded);
    }
}
