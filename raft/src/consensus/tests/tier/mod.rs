//! History in a bucket: uploads, eviction, remote reads, repair and sweeps.

mod bucket;

use std::sync::Arc;
use std::time::Duration;

use imprint_proto::ids::NodeId;

use super::super::history::{
    HistoryStatus, LocalRetention, StepError, Swept, TierConfig, TierCounts, TierError,
};
use super::super::{Group, GroupsConfig, Reconfigured};
use super::cluster::{TestCluster, deadline, io_on, leader};
use super::history_files::{
    GROUP, Replicas, adopt, files, first_row, flip_bit, follower, path, term, until_equal, voters,
    with_history, with_spare_replica, write,
};
use crate::causes::with_causes;
use crate::disk::{RealDisk, SpaceLevel};
use bucket::{MemBucket, Mode, with_flipped_bit};

const PREFIX: &str = "cluster";
/// Three rows do not fit.
const CACHE_BYTES: u64 = 160 << 10;
const HOUR: Duration = Duration::from_secs(3_600);

struct Tiered {
    cluster: TestCluster,
    replicas: Replicas,
    bucket: Arc<MemBucket>,
}

impl Tiered {
    fn of((cluster, replicas): (TestCluster, Replicas)) -> Self {
        let tiered = Self {
            cluster,
            replicas,
            bucket: Arc::default(),
        };
        tiered.set_bucket(HOUR);
        tiered
    }

    /// Three replicas with three rows of eight offsets, and four more offsets.
    async fn adopted() -> Self {
        Self::of(with_history(GroupsConfig::default()).await)
    }

    async fn uploaded() -> Self {
        let tiered = Self::adopted().await;
        assert_eq!(tiered.upload().await, Ok(3));
        until_equal(&tiered.replicas).await;
        tiered
    }

    async fn evicted() -> Self {
        let tiered = Self::uploaded().await;
        for group in tiered.replicas.values() {
            evict_all(group).await;
        }
        tiered
    }

    /// Also empties the caches.
    fn set_bucket(&self, timeout: Duration) {
        let config = TierConfig {
            cache_bytes: CACHE_BYTES,
            range_bytes: 16 << 10,
            upload_bytes_per_second: 0,
            timeout,
        };
        for node in self.cluster.nodes.values() {
            node.groups.set_bucket(self.bucket.clone(), config.clone());
        }
    }

    fn leader(&self) -> Arc<Group> {
        leader(&self.replicas)
    }

    async fn upload(&self) -> Result<usize, TierError> {
        let leading = self.leader();
        leading
            .history()
            .upload(term(&leading), (PREFIX, u64::MAX), || true)
            .await
    }

    fn counts(&self, node: u64) -> TierCounts {
        self.cluster.nodes[&node].groups.tier_counts()
    }

    async fn until_well(&self) {
        let statuses = || Vec::from_iter(self.replicas.values().map(|it| it.history().status()));
        eventually!("nothing is wrong", statuses(), |all| {
            all.iter().all(|it| *it == HistoryStatus::default())
        })
        .await;
    }

    fn first_object(&self) -> String {
        let [segment, _] = first_row(&self.leader())
            .object_names(GROUP)
            .expect("uploaded");
        segment
    }
}

fn keep_all() -> LocalRetention {
    LocalRetention {
        prefix: PREFIX.to_owned(),
        ..LocalRetention::default()
    }
}

fn keep_nothing() -> LocalRetention {
    LocalRetention {
        bytes: Some(0),
        ..keep_all()
    }
}

/// Repeats the eviction, as a node does.
async fn evict_all(group: &Group) {
    let left = async || {
        group
            .history()
            .evict(keep_nothing(), |_| true)
            .await
            .expect("the bucket is up");
        files(group)
    };
    eventually!("no file is left", left().await, |left| left.is_empty()).await;
}

/// Reads the offsets that [`write`] gave its first 28 messages, and checks each payload.
async fn read_all(group: &Arc<Group>) -> Result<(), String> {
    let mut offset = 0;
    while offset < 28 {
        let read = group.log().read(offset, 28, 20_000).await;
        let batches = read.map_err(|error| with_causes(&error))?.batches;
        assert!(!batches.is_empty(), "nothing at offset {offset}");
        for batch in batches {
            assert_eq!(batch.base_offset(), offset);
            let frame = batch.frames().next().expect("one message");
            assert!(frame.payload[..] == [offset as u8; 7_700]);
            offset += 1;
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn evicted_rows_are_read_from_a_peer_and_then_from_the_bucket() {
    let tiered = Tiered::uploaded().await;
    assert_eq!(tiered.upload().await, Ok(0));
    // The first replica is the oldest, and would download the objects whole.
    let mut followers = tiered.replicas.iter().filter(|(_, it)| !it.is_leader());
    let (id, group) = followers.next_back().expect("a follower");
    let (id, group) = (*id, Arc::clone(group));
    let manifest = group.journal().manifest();
    assert_eq!(tiered.bucket.names(), manifest.named_objects(GROUP));

    evict_all(&group).await;
    assert_eq!(read_all(&group).await, Ok(()));
    assert_eq!(
        tiered.counts(id).downloaded_bytes,
        6,
        "only the checks before the eviction"
    );

    for group in tiered.replicas.values() {
        evict_all(group).await;
    }
    tiered.set_bucket(HOUR);
    assert_eq!(read_all(&group).await, Ok(()));
    let (counts, status) = (tiered.counts(id), group.history().tier_status());
    assert!(counts.downloaded_bytes > 24 * 7_700, "{counts:?}");
    assert!(counts.cached_bytes <= CACHE_BYTES, "{counts:?}");
    assert_eq!(counts.evicted_bytes, status.remote_bytes);
    assert_eq!(
        (status.local_start, status.remote_end, status.lag_bytes),
        (24, Some(24), 0)
    );
    let by_time = group
        .log()
        .offset_for_time(manifest.rows[1].last_stamp_us)
        .await;
    assert_eq!(by_time.expect("the bucket is up"), 15);
}

#[tokio::test(start_paused = true)]
async fn an_object_that_changed_after_its_upload_keeps_a_copy_and_is_replaced() {
    let tiered = Tiered::uploaded().await;
    let name = tiered.first_object();
    let altered = with_flipped_bit(&tiered.bucket.objects.lock()[&name]);
    tiered.bucket.objects.lock().insert(name.clone(), altered);
    for group in tiered.replicas.values().rev() {
        group
            .history()
            .evict(keep_nothing(), |_| true)
            .await
            .expect("the bucket is up");
    }
    assert!(!files(&tiered.replicas[&1]).is_empty());
    eventually!("it is uploaded again", {
        _ = tiered.upload().await;
        tiered.first_object() != name
    })
    .await;
    for group in tiered.replicas.values() {
        evict_all(group).await;
    }
    assert_eq!(read_all(&tiered.leader()).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn an_evicted_file_is_not_missing_and_is_not_copied_after_a_restart() {
    let mut tiered = Tiered::uploaded().await;
    let (id, group) = follower(&tiered.replicas);
    evict_all(&group).await;
    tiered.cluster.kill(id).await;
    tiered.cluster.revive(id, io_on(&RealDisk)).await;
    let group = tiered.cluster.open_on(id, GROUP).await;
    tiered.replicas.insert(id, Arc::clone(&group));
    assert_eq!(group.history().status(), HistoryStatus::default());
    assert_eq!(
        group
            .history()
            .check_files(Arc::new(crate::throttle::Unthrottled))
            .await,
        []
    );

    write(&tiered.replicas, 8).await;
    assert_eq!(adopt(&tiered.replicas).await, 1);
    eventually!(
        "it has only the new row",
        group.journal().start_offset() == 32 && files(&group).len() == 2
    )
    .await;
    assert_eq!(group.history().status(), HistoryStatus::default());
}

#[tokio::test(start_paused = true)]
async fn eviction_follows_local_retention_and_needs_an_upload_and_the_bucket() {
    let tiered = Tiered::adopted().await;
    let (id, group) = follower(&tiered.replicas);
    assert_eq!(group.history().evict(keep_nothing(), |_| true).await, Ok(0));
    assert_eq!(tiered.upload().await, Ok(3));
    until_equal(&tiered.replicas).await;
    let rows = group.journal().manifest().rows.clone();
    let local_start_after = async |keep| {
        group
            .history()
            .evict(keep, |_| true)
            .await
            .expect("the bucket is up");
        group.history().tier_status().local_start
    };

    tiered.bucket.set(Mode::Denies);
    let error = group
        .history()
        .evict(keep_nothing(), |_| true)
        .await
        .expect_err("it is denied")
        .to_string();
    assert!(error.contains("wrong key"), "{error}");
    tiered.bucket.set(Mode::Up);
    assert_eq!(local_start_after(keep_all()).await, 0);

    let before_us = Some(rows[1].last_stamp_us);
    assert_eq!(
        local_start_after(LocalRetention {
            before_us,
            ..keep_all()
        })
        .await,
        8
    );
    let bytes = Some(group.history().tier_status().local_bytes - rows[1].segment.bytes * 3 / 2);
    assert_eq!(
        local_start_after(LocalRetention {
            bytes,
            ..keep_all()
        })
        .await,
        16
    );
    tiered.cluster.nodes[&id]
        .groups
        .io
        .space
        .set_level(SpaceLevel::Low);
    assert_eq!(local_start_after(keep_all()).await, 24);
}

#[tokio::test(start_paused = true)]
async fn a_new_replica_is_promoted_without_the_uploaded_rows_while_the_bucket_hangs() {
    let mut tiered = Tiered::of(with_spare_replica().await);
    write(&tiered.replicas, 28).await;
    assert_eq!(adopt(&tiered.replicas).await, 3);
    assert_eq!(tiered.upload().await, Ok(3));
    write(&tiered.replicas, 8).await;
    assert_eq!(adopt(&tiered.replicas).await, 1);
    let (leading, (gone, _)) = (tiered.leader(), follower(&tiered.replicas));
    eventually!(
        "the leader has purged its log",
        leading.journal().segments()[0].base_offset,
        |it| *it == 32
    )
    .await;
    tiered.replicas.remove(&gone);
    let goal = voters(&tiered.replicas);

    tiered.bucket.set(Mode::HangsAfterPut);
    let (uploaded, ()) = tokio::join!(tiered.upload(), async {
        eventually!("the upload hangs", tiered.bucket.names().len(), |it| {
            *it == 7
        })
        .await;
        eventually!(
            "it is promoted",
            leading.reconfigure(term(&leading), &goal).await,
            |outcome| matches!(outcome, Ok(Reconfigured::Done))
        )
        .await
        .expect("done");
        assert_eq!(files(&tiered.replicas[&4]).len(), 2);
        tiered.bucket.set(Mode::Up);
    });
    assert_eq!(uploaded, Ok(1));
    assert_eq!(read_all(&tiered.replicas[&4]).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn an_upload_that_reads_back_wrong_times_out_or_is_trimmed_is_not_committed() {
    let tiered = Tiered::adopted().await;
    let leading = tiered.leader();
    tiered.bucket.set(Mode::FlipsBitInPut);
    assert!(matches!(
        tiered.upload().await,
        Err(TierError::Altered { .. })
    ));

    tiered.set_bucket(Duration::from_millis(100));
    for mode in [Mode::Hangs, Mode::HangsAfterPut] {
        tiered.bucket.set(mode);
        let error = tiered.upload().await.expect_err("it hangs").to_string();
        assert!(error.contains("no answer within"), "{error}");
    }

    tiered.set_bucket(HOUR);
    let (uploaded, ()) = tokio::join!(tiered.upload(), async {
        eventually!("the upload hangs", tiered.bucket.names().len(), |it| {
            *it == 3
        })
        .await;
        leading.trim(8, deadline()).await.expect("all are up");
    });
    assert_eq!(uploaded, Err(StepError::Void.into()));
    assert!(!leading.journal().manifest().has_uploads());
}

#[tokio::test(start_paused = true)]
async fn the_sweep_deletes_only_what_it_has_twice_found_unnamed_and_covered() {
    let tiered = Tiered::adopted().await;
    let (leading, bucket) = (tiered.leader(), &tiered.bucket);
    let swept = |deleted, waiting| Ok(Swept { deleted, waiting });
    bucket.set(Mode::HangsAfterPut);
    let (uploaded, ()) = tokio::join!(tiered.upload(), async {
        eventually!("the upload hangs", bucket.names().len(), |it| *it == 1).await;
        assert_eq!(
            leading.history().sweep(PREFIX, Duration::ZERO).await,
            swept(0, 0)
        );
        bucket.set(Mode::Up);
    });
    assert_eq!(uploaded, Ok(3));
    let stranger = format!("{PREFIX}/{GROUP}/notes.txt");
    bucket.objects.lock().insert(stranger.clone(), "x".into());

    leading.trim(8, deadline()).await.expect("all are up");
    let interval = Duration::from_millis(20);
    assert_eq!(leading.history().sweep(PREFIX, interval).await, swept(0, 2));
    assert_eq!(leading.history().sweep(PREFIX, HOUR).await, swept(0, 2));
    tokio::time::sleep(interval).await;
    // A copy of the cluster has uploaded in a later term, at a later index, or at an index that has another term here.
    let last = leading.journal().manifest().last.expect("a trim");
    for (term, index) in [(999, 1), (last.term, last.index + 1), (0, last.index)] {
        let object = format!("{PREFIX}/{GROUP}/{term}-{index}-{}.seg", "ab".repeat(32));
        bucket.objects.lock().insert(object.clone(), "x".into());
        let found = leading.history().sweep(PREFIX, interval).await;
        bucket.objects.lock().remove(&object);
        assert_eq!(found, Err(TierError::Foreign { object }));
    }
    assert_eq!(leading.history().sweep(PREFIX, interval).await, swept(2, 0));
    assert!(
        bucket
            .names()
            .is_superset(&leading.journal().manifest().named_objects(GROUP))
    );

    let groups = &tiered.cluster.nodes[&1].groups;
    assert_eq!(
        groups
            .sweep_deleted(PREFIX, Duration::ZERO, |_| false)
            .await,
        swept(0, 0)
    );
    assert_eq!(
        groups
            .sweep_deleted(PREFIX, interval, |id| id == GROUP)
            .await,
        swept(0, 1)
    );
    tokio::time::sleep(interval).await;
    assert_eq!(
        groups
            .sweep_deleted(PREFIX, interval, |id| id == GROUP)
            .await,
        swept(4, 0)
    );
    assert_eq!(bucket.names(), [stranger].into());
}

#[tokio::test(start_paused = true)]
async fn a_fetch_can_ask_without_waiting_and_then_gets_the_bytes_or_the_error() {
    let tiered = Tiered::evicted().await;
    let (_, group) = follower(&tiered.replicas);
    let load = async |offset| {
        while let Some(wait) = group.history().remote_wait(offset, 0) {
            wait.await;
        }
    };
    tiered.bucket.set(Mode::Hangs);
    assert!(group.history().remote_wait(3, 0).is_some());
    assert!(group.history().remote_wait(24, 0).is_none());
    tiered.bucket.set(Mode::Up);
    load(3).await;
    tiered.bucket.set(Mode::Denies);
    let read = group.log().read(3, 28, 1 << 20).await;
    assert_eq!(read.expect("it is cached").batches[0].base_offset(), 3);

    load(20).await;
    let error = with_causes(&group.log().read(20, 28, 1).await.expect_err("it is denied"));
    assert!(error.contains("wrong key"), "{error}");
    assert_eq!(group.history().tier_status().bad_objects, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn an_altered_object_is_an_error_that_names_it_until_it_is_put_back() {
    let tiered = Tiered::evicted().await;
    let (group, name) = (tiered.leader(), tiered.first_object());
    let good = tiered.bucket.objects.lock()[&name].clone();
    tiered
        .bucket
        .objects
        .lock()
        .insert(name.clone(), with_flipped_bit(&good));
    let error = read_all(&group).await.expect_err("a bit is flipped");
    assert!(error.contains(&name), "{error}");
    let row = first_row(&group);
    assert_eq!(
        group
            .history()
            .verify_objects(&row)
            .await
            .map(|bad| bad.len()),
        Ok(1)
    );
    eventually!("it is lost", group.history().status().lost, |it| {
        *it == [row.clone()]
    })
    .await;
    assert_eq!(group.history().tier_status().bad_objects, [name.as_str()]);

    tiered.bucket.objects.lock().insert(name, good);
    assert_eq!(group.history().verify_objects(&row).await, Ok(vec![]));
    eventually!("it is readable", read_all(&group).await).await;
    tiered.until_well().await;
}

#[tokio::test(start_paused = true)]
async fn a_missing_object_that_no_replica_has_can_be_given_up() {
    let tiered = Tiered::evicted().await;
    let (leading, name) = (tiered.leader(), tiered.first_object());
    tiered.bucket.objects.lock().remove(&name);
    let error = read_all(&leading).await.expect_err("it is gone");
    assert!(error.contains(&name), "{error}");
    let lost = |group: &Arc<Group>| group.history().status().lost.len();
    eventually!(
        "all know",
        tiered.replicas.values().all(|group| lost(group) == 1)
    )
    .await;

    let row = first_row(&leading);
    assert_eq!(
        leading
            .history()
            .give_up(term(&leading), &row, leading.log())
            .await,
        Ok(())
    );
    assert_eq!(tiered.upload().await, Ok(1));
    let read = leading.log().read(0, 28, 1).await.expect("an empty batch");
    assert_eq!(read.next_offset, 8);
    tiered.until_well().await;
}

#[tokio::test(start_paused = true)]
async fn a_missing_object_is_uploaded_again_from_the_last_local_copy() {
    let tiered = Tiered::uploaded().await;
    let ((id, keeper), name) = (follower(&tiered.replicas), tiered.first_object());
    for (_, group) in tiered.replicas.iter().filter(|(other, _)| **other != id) {
        evict_all(group).await;
    }
    tiered.bucket.objects.lock().remove(&name);
    keeper
        .history()
        .evict(keep_nothing(), |_| true)
        .await
        .expect("the bucket is up");
    assert_eq!(files(&keeper).len(), 2);
    let leading = tiered.leader();
    eventually!(
        "the leader has the row",
        leading.history.directory.local_bytes(&first_row(&leading)),
        |it| *it > first_row(&leading).segment.bytes
    )
    .await;
    assert_eq!(tiered.upload().await, Ok(1));
    assert_ne!(tiered.first_object(), name);
    assert_eq!(
        leading.history().verify_objects(&first_row(&leading)).await,
        Ok(vec![])
    );
    eventually!("it has applied the upload", first_row(&keeper), |it| {
        *it == first_row(&leading)
    })
    .await;
    evict_all(&keeper).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_copy_is_not_served_and_is_repaired_from_the_bucket() {
    let tiered = Tiered::uploaded().await;
    let (id, keeper) = follower(&tiered.replicas);
    for (_, group) in tiered.replicas.iter().filter(|(other, _)| **other != id) {
        evict_all(group).await;
    }
    let intact = files(&keeper);
    flip_bit(path(&keeper, first_row(&keeper).segment_name()), 20_000);
    assert_eq!(read_all(&tiered.leader()).await, Ok(()));
    assert_eq!(read_all(&keeper).await, Ok(()));
    eventually!("it is repaired", files(&keeper), |it| *it == intact).await;
    let state = tiered.leader().history().state_of(NodeId(id)).await;
    assert_eq!(state.expect("it answers").missing, []);
}

#[tokio::test(start_paused = true)]
async fn after_a_change_of_prefix_local_rows_are_uploaded_again_and_evicted_ones_stay_readable() {
    let tiered = Tiered::uploaded().await;
    for group in tiered.replicas.values() {
        let keep = LocalRetention {
            shortfall_bytes: 1,
            ..keep_all()
        };
        group
            .history()
            .evict(keep, |_| true)
            .await
            .expect("the bucket is up");
        assert_eq!(group.history().tier_status().local_start, 8);
    }
    let (leading, prefix) = (tiered.leader(), "copy".to_owned());
    let keep = LocalRetention {
        prefix,
        ..keep_nothing()
    };
    assert_eq!(leading.history().evict(keep.clone(), |_| true).await, Ok(0));
    assert_eq!(
        leading
            .history()
            .upload(term(&leading), (&keep.prefix, u64::MAX), || true)
            .await,
        Ok(2)
    );
    leading
        .history()
        .evict(keep, |_| true)
        .await
        .expect("the bucket is up");
    assert_eq!(leading.history().tier_status().local_start, 24);
    assert_eq!(
        leading
            .history()
            .sweep(PREFIX, Duration::ZERO)
            .await
            .map(|swept| swept.deleted),
        Ok(4)
    );
    assert_eq!(read_all(&leading).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn an_idle_replica_sums_its_rows_once() {
    let tiered = Tiered::uploaded().await;
    let group = tiered.leader();
    let totals = || group.history.directory.totals(&group.journal().manifest());
    let before = totals();
    for _ in 0..3 {
        assert_eq!(
            group.history().tier_status().evictable_bytes,
            before.uploaded_bytes
        );
        assert_eq!(group.history().status(), HistoryStatus::default());
        assert_eq!(group.history().evict(keep_all(), |_| true).await, Ok(0));
        assert_eq!(tiered.upload().await, Ok(0));
        group.history().rescan();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(Arc::ptr_eq(&before, &totals()));
    evict_all(&group).await;
    assert_eq!(
        (totals().evictable_bytes, totals().evicted_end),
        (0, Some(24))
    );
}

#[tokio::test(start_paused = true)]
async fn the_times_at_the_ends_of_a_row_need_no_file() {
    let tiered = Tiered::evicted().await;
    let group = tiered.leader();
    let row = first_row(&group);
    tiered.bucket.set(Mode::Denies);
    let stamp_at = async |offset| group.times().stamp_at(offset).await.ok();
    assert_eq!(stamp_at(row.from).await, Some(Some(row.first_stamp_us)));
    assert_eq!(stamp_at(row.to - 1).await, Some(Some(row.last_stamp_us)));
    assert_eq!(stamp_at(row.from + 1).await, None);
}
