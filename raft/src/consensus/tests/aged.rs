//! What a long log or a large state costs a failover, a catch-up and an idle node, counted in disk calls.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use imprint_proto::batch::StampedBatch;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::cluster::{TestCluster, all_commit, batch, deadline, disks, elected, io_on};
use super::links::{Fault, Links, Replicas, ms, timing};
use crate::consensus::{Group, GroupSpec, GroupsConfig, Machine};
use crate::disk::sim::Call;
use crate::disk::{Disk, SimDisk};
use crate::journal::SegmentName;

const GROUP: u64 = 5;

/// The calls on one disk's segments, each with the segment's first offset.
#[derive(Clone, Default)]
struct SegmentCalls(Arc<Mutex<Vec<(Call, u64)>>>);

impl SegmentCalls {
    fn of(disk: &SimDisk) -> Self {
        let calls = Self::default();
        let seen = calls.clone();
        disk.observe_calls(move |call, path: &Path| {
            let name = path
                .file_name()
                .and_then(|name| SegmentName::parse(name.to_str()?));
            seen.0
                .lock()
                .extend(name.map(|name| (call, name.base_offset)));
        });
        calls
    }

    /// The segments of the calls of one kind. Forgets all calls.
    fn take(&self, wanted: Call) -> Vec<u64> {
        let calls = std::mem::take(&mut *self.0.lock()).into_iter();
        calls
            .filter(|(call, _)| *call == wanted)
            .map(|(_, base)| base)
            .collect()
    }

    /// The segments that begin below `offset` and were read.
    fn take_read_below(&self, offset: u64) -> BTreeSet<u64> {
        self.take(Call::Read)
            .into_iter()
            .filter(|base| *base < offset)
            .collect()
    }
}

/// Seven of these fill a segment.
async fn write(group: &Group, count: u64) {
    for _ in 0..count {
        let proposed = group.propose(batch(GROUP, &[7; 9_000]), None, deadline());
        proposed.await.expect("the write succeeds");
    }
}

fn small_cache() -> GroupsConfig {
    GroupsConfig {
        tail_cache_bytes: 20_000,
        ..timing()
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_reads_no_old_segment_for_a_follower_that_lags_and_one_for_a_node_that_returns()
 {
    let (links, disks) = (Links::new(ms(2), 1000), disks());
    let calls = SegmentCalls::of(&disks[&2]);
    let cluster = links
        .cluster_on(3, small_cache(), |id| io_on(&disks[&id]))
        .await;
    let replicas = cluster.open_group(GROUP).await;
    write(&replicas[&1], 400).await;
    all_commit(&replicas, 400).await;
    sleep(ms(3000)).await;
    links.cut(1, &[3], Fault::Freeze);
    write(&replicas[&1], 3).await;
    calls.take(Call::Read);

    links.cut(1, &[2, 3], Fault::Refuse);
    let others = Replicas::from_iter([2, 3].map(|id| (id, Arc::clone(&replicas[&id]))));
    let leader = elected(&others).await;
    assert!(Arc::ptr_eq(&leader, &replicas[&2]));
    write(&leader, 20).await;
    all_commit(&others, 423).await;
    assert_eq!(calls.take_read_below(390), BTreeSet::new());

    // The first probe of node 1 fails meanwhile.
    sleep(ms(12_000)).await;
    links.heal();
    write(&leader, 1).await;
    all_commit(&replicas, 424).await;
    let read = calls.take_read_below(390);
    assert!(read.len() <= 1, "{read:?}");
}

/// One node, and a partition with a segment for each batch.
async fn many_segments(disk: &SimDisk, count: u64) -> (TestCluster, Arc<Group>) {
    let cluster = TestCluster::start_on(1, small_cache(), |_| io_on(disk)).await;
    let spec = GroupSpec {
        segment_bytes: 1,
        ..cluster.spec(GROUP, 1)
    };
    let group = cluster.nodes[&1]
        .groups
        .open_group(spec)
        .await
        .expect("it opens");
    group.wait_leader(deadline()).await.expect("a leader");
    for _ in 0..count {
        write(&group, 1).await;
        sleep(ms(1)).await;
    }
    (cluster, group)
}

#[tokio::test(start_paused = true)]
async fn the_patrol_visits_every_segment_at_a_bounded_rate() {
    let disk = SimDisk::new();
    let calls = SegmentCalls::of(&disk);
    let (_cluster, group) = many_segments(&disk, 600).await;
    let mut visited = BTreeSet::new();
    calls.take(Call::Stat);
    for _ in 0..3 {
        sleep(ms(10_000)).await;
        let mut sealed = calls.take(Call::Stat);
        sealed.retain(|base| *base < 599);
        assert!(sealed.len() <= 250, "{}", sealed.len());
        visited.extend(sealed);
    }
    assert_eq!(visited.len(), 599);

    // Whichever the patrol finds first, it finds the other with it.
    let paths: BTreeMap<u64, PathBuf> = BTreeMap::from_iter(
        group
            .journal()
            .segments()
            .into_iter()
            .map(|it| (it.base_offset, it.path)),
    );
    for base in [10, 550] {
        disk.remove_file(&paths[&base]).expect("removed");
    }
    let damaged = || Vec::from_iter(group.journal().damage().iter().map(|it| it.segment_base));
    let found = eventually!(within = ms(31_000), "one is found", damaged(), |it| !it
        .is_empty())
    .await;
    assert_eq!(found, [10, 550]);
}

#[tokio::test(start_paused = true)]
async fn totals_follow_appends_rolls_and_trims() {
    let (_cluster, group) = many_segments(&SimDisk::new(), 6).await;
    let journal = group.journal();
    let check = || {
        let all = journal.segments();
        assert_eq!(
            journal.total_bytes(),
            all.iter().map(|it| it.bytes).sum::<u64>()
        );
        for (offset, max) in (0..12).flat_map(|offset| [0, 2, usize::MAX].map(|max| (offset, max)))
        {
            let later = Vec::from_iter(all.iter().filter(|it| it.end_offset > offset).cloned());
            let (first, others) = later.split_at(max.min(later.len()));
            let (listed, rest) = journal.oldest_segments(offset, max);
            assert_eq!((&listed[..], rest.count), (first, others.len()));
            assert_eq!(rest.bytes, others.iter().map(|it| it.bytes).sum::<u64>());
        }
    };
    check();
    // The same number of segments as before, but another size.
    group
        .propose(batch(GROUP, b"m"), None, deadline())
        .await
        .expect("written");
    write(&group, 1).await;
    group.trim(2, deadline()).await.expect("trimmed");
    eventually!("two segments go", journal.segments().len(), |len| *len == 6).await;
    check();
    write(&group, 2).await;
    check();
}

#[tokio::test(start_paused = true)]
async fn a_repeated_lookup_by_time_reads_nothing_and_follows_appends_and_trims() {
    let disk = SimDisk::new();
    let calls = SegmentCalls::of(&disk);
    let (_cluster, group) = many_segments(&disk, 20).await;
    sleep(ms(1000)).await;
    let times = group.times();
    let stamp = async |offset| times.stamp_at(offset).await.expect("readable");
    let offset = async |stamp_us| times.offset_for_time(stamp_us).await.expect("readable");
    let (oldest, newest) = (
        stamp(0).await.expect("stored"),
        stamp(19).await.expect("stored"),
    );
    let ask = async || {
        (
            stamp(0).await,
            offset(oldest + 1).await,
            offset(newest + 1).await,
        )
    };
    assert_eq!(ask().await, (Some(oldest), 1, 20));
    assert!(!calls.take(Call::Read).is_empty());
    assert_eq!(ask().await, (Some(oldest), 1, 20));
    assert_eq!(calls.take(Call::Read), [0_u64; 0]);

    assert_eq!((stamp(20).await, offset(u64::MAX).await), (None, 20));
    write(&group, 1).await;
    assert!(stamp(20).await > Some(newest));
    assert_eq!(offset(u64::MAX).await, 21);
    group.trim(5, deadline()).await.expect("trimmed");
    assert_eq!(ask().await, (None, 5, 20));
}

static SNAPSHOTS: AtomicU64 = AtomicU64::new(0);

/// A state of 4 MiB.
struct Large;

impl Machine for Large {
    fn fresh(&self) -> Box<dyn Machine> {
        Box::new(Large)
    }

    fn apply(&mut self, _batch: &StampedBatch) -> Bytes {
        Bytes::new()
    }

    fn snapshot(&self) -> Bytes {
        SNAPSHOTS.fetch_add(1, Ordering::Relaxed);
        vec![1; 4 << 20].into()
    }

    fn restore(&mut self, _snapshot: Bytes) -> Result<(), String> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_state_is_snapshotted_less_often() {
    let config = GroupsConfig {
        snapshot_after_entries: 20,
        ..timing()
    };
    let cluster = TestCluster::start(1, config).await;
    let replicas = cluster.open_group_with(GROUP, |_| Box::new(Large)).await;
    for _ in 0..200 {
        super::links::write(&replicas[&1]).await;
        sleep(ms(1)).await;
    }
    // After 20, 100 and 180 entries.
    assert_eq!(SNAPSHOTS.load(Ordering::Relaxed), 3);
}
