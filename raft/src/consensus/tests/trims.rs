//! Trims and settings on replicas of a whole cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::super::{Group, GroupsConfig, NoMachine, ProposeError};
use super::cluster::{
    SEGMENT_BYTES, TestCluster, all_commit, batch, deadline, io_on, leader, threaded_io,
};
use crate::disk::sim::Loss;
use crate::disk::{RealDisk, SimDisk, SpaceLevel};
use crate::journal::{ReadError, RollSettings};

const GROUP: u64 = 5;
type Replicas = BTreeMap<u64, Arc<Group>>;

/// Some 8 KiB a message: eight to a segment.
fn payload(n: u64) -> Vec<u8> {
    let mut bytes = vec![n as u8; 8_000];
    bytes.extend(n.to_le_bytes());
    bytes
}

/// Writes through whoever leads, once each, and gives the offset behind the last.
async fn write(replicas: &Replicas, count: u64) -> u64 {
    let mut end = 0;
    for n in 0..count {
        let proposed = leader(replicas)
            .propose(batch(GROUP, &payload(n)), None, deadline())
            .await
            .expect("a majority is up");
        end = proposed.last_offset + 1;
    }
    end
}

/// Base offsets of a replica's segments.
fn bases(group: &Group) -> Vec<u64> {
    let segments = group.journal().segments();
    segments.iter().map(|s| s.base_offset).collect()
}

fn bytes_from(group: &Group, offset: u64) -> Vec<bytes::Bytes> {
    let read = group.journal().read_bytes(offset, u64::MAX, u64::MAX);
    read.expect("readable").batches
}

async fn until_equal(replicas: &Replicas, start: u64, end: u64) {
    let state = |it: &Group| (it.journal().start_offset(), it.commit_offset(), bases(it));
    eventually!(
        format!("all replicas hold {start}..{end} in equal segments"),
        Vec::from_iter(replicas.values().map(|group| state(group))),
        |states| states
            .iter()
            .all(|it| *it == (start, end, states[0].2.clone()))
    )
    .await;
    let expected = bytes_from(&leader(replicas), start);
    for group in replicas.values() {
        assert_eq!(bytes_from(group, start), expected);
    }
}

/// All replicas but one.
fn without(replicas: &Replicas, away: u64) -> Replicas {
    let others = replicas.iter().filter(|(id, _)| **id != away);
    others.map(|(id, group)| (*id, Arc::clone(group))).collect()
}

/// Cuts a follower off while the others write, and gives it with the end that it lacks. It is connected again.
async fn left_behind(cluster: &TestCluster, replicas: &Replicas, count: u64) -> (Arc<Group>, u64) {
    let (away, lagging) = replicas.iter().find(|(_, g)| !g.is_leader()).expect("two");
    cluster.cut_off(*away);
    let end = write(&without(replicas, *away), count).await;
    cluster.heal(*away);
    (Arc::clone(lagging), end)
}

async fn until_caught_up(lagging: &Group, end: u64) {
    eventually!(
        "the lagging replica has caught up",
        lagging.commit_offset(),
        |it| *it == end
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_trim_takes_whole_segments_on_every_replica() {
    let cluster = TestCluster::start_on_files(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    let end = write(&replicas, 40).await;
    let leading = leader(&replicas);
    let before = bases(&leading);
    assert!(before.len() > 4, "{before:?}");

    let start = leading.trim(20, deadline()).await.expect("committed");
    assert_eq!(start, 20);
    assert_eq!(
        leading.journal().start_offset(),
        20,
        "answered means done here"
    );
    until_equal(&replicas, 20, end).await;
    let kept: Vec<u64> = before.iter().copied().filter(|b| *b > 20).collect();
    eventually!(
        "segments below are deleted everywhere",
        replicas
            .values()
            .all(|group| bases(group)[1..] == kept && bases(group)[0] <= 20)
    )
    .await;
    let files = |group: &Group| {
        let files = std::fs::read_dir(group.journal().dir()).expect("there");
        let names = files.map(|file| file.expect("readable").file_name());
        names
            .filter(|name| name.to_string_lossy().ends_with(".seg"))
            .count()
    };
    eventually!(
        "the files of the kept segments are left",
        replicas
            .values()
            .all(|group| files(group) == kept.len() + 1)
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_trim_never_goes_back_nor_beyond_what_is_committed() {
    let cluster = TestCluster::start(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    let leading = leader(&replicas);
    assert_eq!(leading.trim(0, deadline()).await.expect("no-op"), 0);
    let early = leading.trim(1, deadline()).await;
    assert!(
        matches!(
            early,
            Err(ProposeError::TrimAboveCommit {
                upto: 1,
                start: 0,
                commit: 0
            })
        ),
        "{early:?}"
    );
    write(&replicas, 10).await;
    for (upto, start) in [(0, 0), (1, 1), (5, 5), (3, 5), (9, 9), (10, 10), (10, 10)] {
        let trimmed = leading.trim(upto, deadline()).await.expect("committed");
        assert_eq!(trimmed, start, "trim to {upto}");
    }
    for upto in [11, u64::MAX] {
        let refused = leading.trim(upto, deadline()).await;
        let text = refused.expect_err("above the commit point").to_string();
        assert!(text.contains("10..10"), "{text}");
    }
    let follower = replicas.values().find(|g| !g.is_leader()).expect("two");
    let error = follower.trim(3, deadline()).await;
    assert!(
        matches!(error, Err(ProposeError::NotLeader { leader }) if leader == leading.leader()),
        "{error:?}"
    );
    assert_eq!(write(&replicas, 1).await, 11, "the next offset is the end");
}

#[tokio::test(start_paused = true)]
async fn other_settings_end_segments_at_the_same_places_everywhere() {
    let cluster = TestCluster::start(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&replicas, 20).await;
    let settings = RollSettings {
        segment_bytes: SEGMENT_BYTES / 4,
        segment_span_us: None,
    };
    let leading = leader(&replicas);
    leading
        .change_roll(settings, deadline())
        .await
        .expect("a majority is up");
    assert_eq!(leading.roll_settings(), settings);
    let end = write(&replicas, 20).await;
    until_equal(&replicas, 0, end).await;
    let segments = leading.journal().segments();
    let (large, small): (Vec<_>, Vec<_>) = segments.iter().partition(|s| s.end_offset <= 16);
    assert!(large.iter().all(|s| s.bytes > SEGMENT_BYTES / 2));
    assert!(small[1..].iter().all(|s| s.bytes <= SEGMENT_BYTES / 4));
    for group in replicas.values() {
        assert_eq!(group.roll_settings(), settings);
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_behind_the_cut_gets_the_cut_and_then_the_kept_log() {
    let cluster = TestCluster::start(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    let end = write(&replicas, 10).await;
    until_equal(&replicas, 0, end).await;
    let (away, lagging) = replicas.iter().find(|(_, g)| !g.is_leader()).expect("two");
    cluster.cut_off(*away);
    let others = without(&replicas, *away);
    let settings = RollSettings {
        segment_bytes: SEGMENT_BYTES / 2,
        segment_span_us: None,
    };
    leader(&others)
        .change_roll(settings, deadline())
        .await
        .expect("two of three are up");
    let end = write(&others, 60).await;
    leader(&others)
        .trim(50, deadline())
        .await
        .expect("two of three are up");
    eventually!(
        "the log that the lagging replica needs is gone",
        others.values().all(|g| bases(g)[0] > 10)
    )
    .await;

    cluster.heal(*away);
    until_caught_up(lagging, end).await;
    let end = write(&replicas, 20).await;
    until_equal(&replicas, 50, end).await;
    assert_eq!(lagging.roll_settings(), settings);
    let names = |group: &Group| -> Vec<_> {
        let segments = group.journal().segments();
        let names = segments
            .iter()
            .map(|s| s.path.file_name().map(ToOwned::to_owned));
        names.collect()
    };
    assert_eq!(names(lagging), names(&leader(&replicas)));
}

#[tokio::test(start_paused = true)]
async fn the_tail_is_replicated_without_a_limit() {
    let config = GroupsConfig {
        catch_up_bytes_per_second: 1,
        ..GroupsConfig::default()
    };
    let cluster = TestCluster::start(3, config).await;
    let replicas = cluster.open_group(GROUP).await;
    let end = write(&replicas, 200).await;
    all_commit(&replicas, end).await;
}

/// Producers that send faster than the tail's cache holds are not held up either.
#[tokio::test(start_paused = true)]
async fn what_was_written_just_now_is_replicated_without_a_limit() {
    let config = GroupsConfig {
        catch_up_bytes_per_second: 1,
        tail_cache_bytes: 64 << 10,
        ..GroupsConfig::default()
    };
    let cluster = TestCluster::start(3, config).await;
    let replicas = cluster.open_group(GROUP).await;
    // Ten times what the cache holds.
    let (lagging, end) = left_behind(&cluster, &replicas, 80).await;
    until_caught_up(&lagging, end).await;
}

#[tokio::test(start_paused = true)]
async fn a_lagging_replica_is_served_from_the_disk_at_the_limit() {
    let config = GroupsConfig {
        catch_up_bytes_per_second: 1 << 20,
        tail_cache_bytes: 16 << 10,
        ..GroupsConfig::default()
    };
    let cluster = TestCluster::start(3, config).await;
    let replicas = cluster.open_group(GROUP).await;
    // Three reads of 1 MiB: the first is free, each further one waits a second for the one before.
    let (lagging, end) = left_behind(&cluster, &replicas, 384).await;
    let healed = tokio::time::Instant::now();
    until_caught_up(&lagging, end).await;
    assert!(
        healed.elapsed() >= Duration::from_millis(1500),
        "{:?}",
        healed.elapsed()
    );
}

/// One node on a disk whose power goes now and then, in the middle of writes and trims that run on other threads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_killed_between_trim_snapshot_and_purge_starts_again() {
    let disk = SimDisk::new();
    let config = GroupsConfig::default();
    let mut cluster = TestCluster::start_threaded(1, config.clone(), |_| disk.clone()).await;
    let (mut acked, mut trimmed) = (0, 0);
    for round in 0..24_u64 {
        let replicas = cluster.open_group(GROUP).await;
        let group = leader(&replicas);
        eventually!(
            "what was acknowledged is committed",
            group.commit_offset(),
            |it| *it >= acked
        )
        .await;
        assert!(group.journal().start_offset() >= trimmed);
        // A trim may be applied again meanwhile.
        let read_to = loop {
            let start = group.journal().start_offset();
            match group.journal().read_stamped(start, u64::MAX, u64::MAX) {
                Err(ReadError::BelowStart { .. }) => {}
                read => break read.expect("readable").next_offset,
            }
        };
        assert!(read_to >= acked, "round {round}");

        // The power goes somewhere in the keeper's work after one of the trims, later each round.
        for n in 0..16 {
            let soon = tokio::time::Instant::now() + Duration::from_secs(5);
            match group.propose(batch(GROUP, &payload(n)), None, soon).await {
                Ok(proposed) => acked = proposed.last_offset + 1,
                Err(_) => break,
            }
        }
        disk.power_off_at(disk.changes() + 4 + round);
        let soon = tokio::time::Instant::now() + Duration::from_secs(1);
        if let Ok(start) = group.trim(acked.saturating_sub(4), soon).await {
            trimmed = start;
        }
        // Writes go on until the power is gone.
        let soon = || tokio::time::Instant::now() + Duration::from_secs(1);
        while let Ok(proposed) = group.propose(batch(GROUP, b"more"), None, soon()).await {
            acked = proposed.last_offset + 1;
        }
        drop((group, replicas));
        cluster.stop(1).await;
        disk.crash(
            round,
            if round % 2 == 0 {
                Loss::DropAll
            } else {
                Loss::KeepSome
            },
        );
        cluster.restart(1, config.clone(), threaded_io(&disk)).await;
    }
    assert!(trimmed > 0 && acked > 100, "{trimmed} {acked}");
}

/// A roll entry's snapshot is written before the commit position that covers it is saved.
#[tokio::test(start_paused = true)]
async fn a_replica_opens_after_a_power_cut_anywhere_between_roll_entry_and_purge() {
    let settle = || tokio::time::sleep(Duration::from_millis(300));
    let roll = RollSettings {
        segment_bytes: SEGMENT_BYTES,
        segment_span_us: Some(0),
    };
    for n in 1.. {
        let disk = SimDisk::new();
        let mut cluster = TestCluster::start_on(1, GroupsConfig::default(), |_| io_on(&disk)).await;
        let replicas = cluster.open_group(GROUP).await;
        let end = write(&replicas, 2).await;
        let group = leader(&replicas);
        group.trim(end, deadline()).await.expect("committed");
        settle().await;

        let off_at = disk.changes() + n;
        disk.power_off_at(off_at);
        let _ = group.change_roll(roll, deadline()).await;
        settle().await;
        if disk.changes() < off_at {
            assert!(bases(&group).is_empty(), "the purge is complete");
            break;
        }
        drop((group, replicas));
        cluster.kill(1).await;
        disk.crash(n, Loss::DropAll);

        cluster.revive(1, io_on(&disk)).await;
        let opened = cluster
            .open_replica(GROUP, 1, |_| Box::new(NoMachine))
            .await;
        let group = opened.unwrap_or_else(|error| panic!("power off at {n}: {error}"));
        let offsets = (group.journal().start_offset(), group.commit_offset());
        assert_eq!(offsets, (end, end), "power off at {n}");
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_stop_left_undone_is_done_at_the_next_start() {
    let mut cluster = TestCluster::start(1, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&replicas, 40).await;
    let group = leader(&replicas);
    // As if the node had stopped right behind the trim: neither snapshot nor purge.
    group.journal().trim(30).await.expect("the disk is fine");
    let before = bases(&group);
    drop((group, replicas));
    cluster.stop(1).await;
    cluster.start_node(1).await;
    let group = cluster
        .open_replica(GROUP, 1, |_| Box::new(NoMachine))
        .await
        .expect("it opens");
    eventually!(
        "segments below the start are deleted",
        bases(&group).len() < before.len() && bases(&group).get(1) > Some(&30)
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_opens_without_a_look_into_sealed_segments() {
    let mut cluster = TestCluster::start_on_files(1, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&replicas, 40).await;
    // Then the log begins with a batch, whose term openraft asks for.
    let trimmed = leader(&replicas).trim(10, deadline()).await;
    trimmed.expect("committed");
    eventually!(
        "the log begins with a sealed segment",
        leader(&replicas).journal().purged().is_some()
    )
    .await;
    let sealed: Vec<_> = leader(&replicas)
        .journal()
        .segments()
        .into_iter()
        .filter(|segment| segment.sealed)
        .collect();
    assert!(sealed.len() > 2);
    drop(replicas);
    cluster.stop(1).await;
    for segment in &sealed {
        let mut bytes = std::fs::read(&segment.path).expect("a segment");
        // In the first batch's header, where its term would be looked up.
        bytes[20] ^= 1;
        std::fs::write(&segment.path, bytes).expect("a file of ours");
    }
    cluster.start_node(1).await;
    let group = cluster
        .open_replica(GROUP, 1, |_| Box::new(NoMachine))
        .await
        .expect("it opens");
    assert_eq!(group.commit_offset(), 40);
}

/// It takes no data, so it never gets to the trim that stands behind some.
#[tokio::test(start_paused = true)]
async fn a_follower_with_a_full_disk_lets_go_what_the_others_have_trimmed() {
    // The leader still has all that the follower lacks, or not even that.
    for trimmed in [20, 75] {
        let cluster = TestCluster::start(3, GroupsConfig::default()).await;
        let replicas = cluster.open_group(GROUP).await;
        let end = write(&replicas, 40).await;
        until_equal(&replicas, 0, end).await;
        let (full, lagging) = replicas.iter().find(|(_, g)| !g.is_leader()).expect("two");
        let groups = &cluster.nodes[full].groups;
        groups.io.space.set_level(SpaceLevel::Full);
        write(&replicas, 40).await;
        let leading = leader(&replicas);
        leading
            .trim(trimmed, deadline())
            .await
            .expect("two take it");
        eventually!("its segments are deleted", {
            let first = bases(lagging).first().copied();
            first.is_none_or(|base| base >= trimmed.min(end) - 8)
        })
        .await;
        groups.io.space.set_level(SpaceLevel::Enough);
        until_equal(&replicas, trimmed, 80).await;
    }
}

/// Groups are files of one kind in directories of numbers, so a wrong copy is soon made.
#[tokio::test(start_paused = true)]
async fn another_groups_snapshot_trims_nothing() {
    const OTHER: u64 = GROUP + 1;
    let mut cluster = TestCluster::start_on_files(1, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&replicas, 40).await;
    let other = cluster.open_group(OTHER).await;
    for n in 0..40 {
        let leading = leader(&other);
        let batch = batch(OTHER, &payload(n));
        leading
            .propose(batch, None, deadline())
            .await
            .expect("it leads");
    }
    let leading = leader(&replicas);
    leading.trim(30, deadline()).await.expect("it leads");
    let groups = cluster.path_of(1).join("groups");
    let snapshot = |group: u64| groups.join(format!("{group:020}")).join("snapshot");
    eventually!("there is a snapshot", snapshot(GROUP).exists()).await;
    drop((leading, replicas, other));
    cluster.kill(1).await;
    std::fs::copy(snapshot(GROUP), snapshot(OTHER)).expect("it is there");
    cluster.revive(1, io_on(&RealDisk)).await;
    let group = cluster.open_on(1, OTHER).await;
    assert_eq!(group.journal().start_offset(), 0);
    assert_eq!(bytes_from(&group, 0).len(), 40);
}

#[tokio::test(start_paused = true)]
async fn the_catch_up_limit_is_lifted_when_the_in_sync_follower_has_a_full_disk() {
    let config = GroupsConfig {
        catch_up_bytes_per_second: 1,
        tail_cache_bytes: 16 << 10,
        ..GroupsConfig::default()
    };
    let cluster = TestCluster::start(3, config).await;
    let replicas = cluster.open_group(GROUP).await;
    let (lagging, end) = left_behind(&cluster, &replicas, 384).await;
    let mut others = replicas.iter().filter(|(_, g)| !Arc::ptr_eq(g, &lagging));
    let (full, follower) = others.find(|(_, g)| !g.is_leader()).expect("a follower");
    // A full follower accepts the write itself while it takes the lagging node for dead.
    eventually!("the follower sees the others", {
        let mut members = follower.members().into_iter();
        members.all(|(id, node, _)| id == follower.replica || follower.peers.is_alive(node))
    })
    .await;
    cluster.nodes[full]
        .groups
        .io
        .space
        .set_level(SpaceLevel::Full);
    assert!(lagging.commit_offset() < end);
    assert_eq!(write(&replicas, 1).await, end + 1);
    until_caught_up(&lagging, end + 1).await;
}
