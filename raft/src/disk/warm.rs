//! The cache of open segments: one least-recently-used list for all logs of a node.
//!
//! A segment that was read recently keeps its file open, and any index that could not be saved. The cache bounds both for the whole node, so
//! that neither grows with the number of logs. An evicted segment reopens its file at the next read.
//!
//! The indexes of history files hold no file. They have a second list, which only their bytes bound.
//!
//! * A list holds weak references. A dropped segment closes its own file, and its entry is removed at the latest when a
//!   limit is exceeded.
//! * The most recently used entry is never evicted, whatever its size.
//! * [`LruEntry::cool_down`] is called without the list's lock, so the segment may be in use again by then. At worst, that
//!   costs one more open.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// The default limit on open files in the cache.
pub const DEFAULT_WARM_FILES: usize = 128;
/// The default limit on the bytes in each list: enough for the indexes of 1,000 history files of 128 MiB.
pub const DEFAULT_WARM_BYTES: u64 = 64 << 20;
/// The least that a history index counts, which bounds their number.
const MIN_INDEX_BYTES: u64 = 16 << 10;

/// An entry of the open-file LRU cache: it can close its file and drop data that it can reload.
pub trait LruEntry: Send + Sync {
    /// The entry's position in the LRU order. Only [`WarmFiles`] may change it.
    fn place(&self) -> &AtomicU64;
    /// Called on eviction: closes the file and drops the cached data.
    fn cool_down(&self);
}

/// A node-wide LRU cache that bounds the number of open segment files and the memory of their indexes.
pub struct WarmFiles {
    max_files: usize,
    max_bytes: u64,
    lru: Mutex<LruList>,
    indexes: Mutex<LruList>,
}

#[derive(Default)]
struct LruList {
    /// By LRU position; the highest was used last.
    entries: BTreeMap<u64, CachedFile>,
    last_position: u64,
    bytes: u64,
}

struct CachedFile {
    cached: Weak<dyn LruEntry>,
    bytes: u64,
}

impl Default for WarmFiles {
    fn default() -> Self {
        Self::new(DEFAULT_WARM_FILES, DEFAULT_WARM_BYTES)
    }
}

impl LruList {
    fn remove(&mut self, place: u64) -> Option<CachedFile> {
        let entry = self.entries.remove(&place)?;
        self.bytes -= entry.bytes;
        Some(entry)
    }

    fn remove_dropped(&mut self) {
        let bytes = &mut self.bytes;
        self.entries.retain(|_, entry| {
            let alive = entry.cached.strong_count() > 0;
            *bytes -= if alive { 0 } else { entry.bytes };
            alive
        });
    }
}

impl WarmFiles {
    /// Creates a cache of at most `max_files` entries that hold at most `max_bytes` of memory together.
    pub fn new(max_files: usize, max_bytes: u64) -> Self {
        Self {
            max_files,
            max_bytes,
            lru: Mutex::default(),
            indexes: Mutex::default(),
        }
    }

    pub fn max_files(&self) -> usize {
        self.max_files
    }

    /// The number of cached entries, and the bytes of memory that they hold.
    pub fn usage(&self) -> (usize, u64) {
        let mut list = self.lru.lock();
        list.remove_dropped();
        (list.entries.len(), list.bytes)
    }

    /// Marks `thing` as most recently used and holding `bytes` of memory, then evicts the oldest entries while over a limit.
    pub fn touch(&self, thing: &Arc<impl LruEntry + 'static>, bytes: u64) {
        self.touch_in(&self.lru, self.max_files, thing, bytes);
    }

    /// As [`WarmFiles::touch`], for an index that holds no file.
    pub(crate) fn touch_index(&self, thing: &Arc<impl LruEntry + 'static>, bytes: u64) {
        self.touch_in(&self.indexes, usize::MAX, thing, bytes.max(MIN_INDEX_BYTES));
    }

    fn touch_in(
        &self,
        list: &Mutex<LruList>,
        max_entries: usize,
        thing: &Arc<impl LruEntry + 'static>,
        bytes: u64,
    ) {
        let cold = {
            let mut list = list.lock();
            let place = thing.place().load(Ordering::Relaxed);
            let same =
                |entry: &CachedFile| std::ptr::addr_eq(entry.cached.as_ptr(), Arc::as_ptr(thing));
            let mine = list.entries.get(&place).filter(|entry| same(entry));
            if mine.is_some_and(|entry| place == list.last_position && entry.bytes == bytes) {
                return;
            }
            if mine.is_some() {
                list.remove(place);
            }
            list.last_position += 1;
            let place = list.last_position;
            thing.place().store(place, Ordering::Relaxed);
            let weak = Arc::downgrade(thing);
            list.bytes += bytes;
            list.entries.insert(
                place,
                CachedFile {
                    cached: weak,
                    bytes,
                },
            );
            self.evict_excess(&mut list, max_entries)
        };
        cold.iter().for_each(|thing| thing.cool_down());
    }

    fn is_over_limit(&self, list: &LruList, max_entries: usize) -> bool {
        list.entries.len() > 1 && (list.entries.len() > max_entries || list.bytes > self.max_bytes)
    }

    fn evict_excess(&self, list: &mut LruList, max_entries: usize) -> Vec<Arc<dyn LruEntry>> {
        if self.is_over_limit(list, max_entries) {
            list.remove_dropped();
        }
        let mut cold = Vec::new();
        while self.is_over_limit(list, max_entries) {
            let Some((oldest, _)) = list.entries.first_key_value() else {
                break;
            };
            let oldest = *oldest;
            cold.extend(list.remove(oldest).and_then(|entry| entry.cached.upgrade()));
        }
        cold
    }
}

impl fmt::Debug for WarmFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = self.lru.lock();
        f.debug_struct("WarmFiles")
            .field("files", &list.entries.len())
            .field("bytes", &list.bytes)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicBool;

    #[derive(Default)]
    struct Thing {
        place: AtomicU64,
        cold: AtomicBool,
    }

    impl LruEntry for Thing {
        fn place(&self) -> &AtomicU64 {
            &self.place
        }

        fn cool_down(&self) {
            self.cold.store(true, Ordering::Relaxed);
        }
    }

    fn things(count: usize) -> Vec<Arc<Thing>> {
        (0..count).map(|_| Arc::default()).collect()
    }

    fn cold(things: &[Arc<Thing>]) -> Vec<bool> {
        let is_cold = |thing: &Arc<Thing>| thing.cold.load(Ordering::Relaxed);
        things.iter().map(is_cold).collect()
    }

    #[test]
    fn the_one_unused_for_longest_cools_down_first() {
        let (warm, things) = (WarmFiles::new(2, u64::MAX), things(3));
        for n in [0, 1, 0, 2] {
            warm.touch(&things[n], 1);
        }
        assert_eq!(cold(&things), [false, true, false]);
        assert_eq!(warm.usage(), (2, 2));
    }

    #[test]
    fn bytes_have_a_bound_too_but_the_last_one_stays() {
        let (warm, things) = (WarmFiles::new(10, 100), things(3));
        warm.touch(&things[0], 10);
        warm.touch(&things[1], 90);
        assert_eq!(cold(&things), [false; 3]);
        warm.touch(&things[1], 91);
        assert_eq!(cold(&things), [true, false, false]);
        warm.touch(&things[2], 1_000);
        assert_eq!(cold(&things), [true, true, false]);
        assert_eq!(warm.usage(), (1, 1_000));
    }

    #[test]
    fn only_their_bytes_bound_the_indexes_that_hold_no_file() {
        let (warm, things) = (WarmFiles::new(1, 3 * MIN_INDEX_BYTES), things(5));
        warm.touch(&things[0], 1);
        things[1..]
            .iter()
            .for_each(|index| warm.touch_index(index, 1));
        assert_eq!(cold(&things), [false, true, false, false, false]);
    }

    #[test]
    fn what_is_gone_holds_no_place() {
        let (warm, mut things) = (WarmFiles::new(2, u64::MAX), things(3));
        warm.touch(&things[0], 1);
        warm.touch(&things[1], 1);
        things.remove(1);
        warm.touch(&things[1], 1);
        assert_eq!(cold(&things), [false, false]);
    }
}
