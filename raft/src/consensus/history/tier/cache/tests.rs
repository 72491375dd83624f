use futures_util::FutureExt;
use tokio::time::sleep;

use super::*;

const RANGE: u64 = 1000;
const MS: Duration = Duration::from_millis(1);

/// A cache of 16 ranges.
fn cache() -> Arc<Cache> {
    let config = TierConfig {
        cache_bytes: 16 * RANGE,
        range_bytes: RANGE,
        ..TierConfig::default()
    };
    Arc::new(Cache::new(&config, Arc::default()))
}

fn key(n: u64) -> Key {
    Key::new(FileHash::default(), n * RANGE..(n + 1) * RANGE)
}

/// Wants the range `n` of a partition of its own, whose load takes 100 ms.
fn want_with(cache: &Arc<Cache>, n: u64, reader: u64, distance: usize, gets: Outcome) -> Slot {
    let wish = Wish {
        reader,
        group: n,
        distance,
    };
    let load = || async { sleep(100 * MS).map(|()| gets).await }.boxed();
    cache.want(key(n), wish, load).expect("the queue is short")
}

fn want(cache: &Arc<Cache>, n: u64, reader: u64) -> Slot {
    want_with(cache, n, reader, 0, Ok((Bytes::new(), None)))
}

/// Asks for the ranges again and again for a second, and returns those that are loaded.
async fn loaded(cache: &Arc<Cache>, ranges: Range<u64>, reader: u64) -> Vec<u64> {
    let is_loaded = |n: &u64| want(cache, *n, reader).outcome().is_some();
    for _ in 0..10 {
        ranges.clone().filter(is_loaded).count();
        sleep(100 * MS).await;
    }
    Vec::from_iter(ranges.filter(is_loaded))
}

#[tokio::test(start_paused = true)]
async fn loads_are_shared_and_start_only_as_fast_as_others_arrive() {
    let cache = cache();
    for n in (0..9).chain(0..9) {
        want(&cache, n, 1);
    }
    assert_eq!(cache.usage(), (2 * RANGE, 7));
    sleep(201 * MS).await;
    assert_eq!(cache.usage(), (8 * RANGE, 1));
    assert_eq!(cache.counts.lock().cache_misses, 8);
}

#[tokio::test(start_paused = true)]
async fn a_reader_of_many_partitions_gets_each_range_once_and_in_turn() {
    let cache = cache();
    let (mut order, mut left) = (Vec::new(), Vec::from_iter(0..100));
    while !left.is_empty() {
        // Slower than the link.
        sleep(2000 * MS).await;
        for n in Vec::from_iter(left.extract_if(.., |n| want(&cache, *n, 1).outcome().is_some())) {
            cache.note_read(key(n), key(n).end);
            order.push(n);
        }
        assert!(cache.usage().0 <= 16 * RANGE);
    }
    assert!(order.is_sorted(), "{order:?}");
    let counts = *cache.counts.lock();
    assert_eq!((counts.cache_misses, counts.unread_bytes), (100, 0));
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_stalls_leaves_memory_and_turns_to_the_others() {
    let cache = cache();
    assert_eq!(loaded(&cache, 0..50, 1).await.len(), 8);
    assert_eq!(loaded(&cache, 50..99, 2).await.len(), 4);
    let third = want(&cache, 99, 3);
    sleep(101 * MS).await;
    assert!(third.outcome().is_some());

    sleep(KEPT_FROM_READERS).await;
    assert_eq!(loaded(&cache, 100..150, 4).await.len(), 8);
    assert_eq!(cache.counts.lock().unread_bytes, 5 * RANGE);
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_seeks_does_not_wait_for_the_ranges_that_it_left() {
    let cache = cache();
    assert_eq!(loaded(&cache, 0..8, 1).await.len(), 8);
    loaded(&cache, 50..51, 1).await;
    assert_eq!(loaded(&cache, 50..51, 1).await, [50]);
}

#[tokio::test(start_paused = true)]
async fn read_ahead_comes_after_what_its_reader_waits_for() {
    let cache = cache();
    let ahead = |n| want_with(&cache, n, 1, n as usize + 1, Ok((Bytes::new(), None)));
    let (ahead, needed) = (Vec::from_iter((0..4).map(ahead)), want(&cache, 9, 1));
    sleep(201 * MS).await;
    assert!(needed.outcome().is_some() && ahead[3].outcome().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_failure_waits_for_its_reader_and_is_then_forgotten() {
    let cache = cache();
    want_with(&cache, 0, 1, 0, Err("down".to_owned()));
    sleep(2 * FAILURE_KEPT).await;
    assert_eq!(want(&cache, 0, 1).outcome(), Some(Err("down".to_owned())));
    cache.note_read(key(0), 1);
    sleep(FAILURE_KEPT).await;
    assert_eq!(want(&cache, 0, 1).outcome(), None);
}
