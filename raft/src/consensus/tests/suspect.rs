//! Replicas whose disk failed, and replicas without room, on disks that fail when told to.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use imprint_proto::ids::NodeId;

use super::super::integrity::eligibility::IneligibleReason;
use super::super::integrity::suspect::SuspectReplicas;
use super::super::membership::volume_replacement::VolumeReplacement;
use super::super::{Group, GroupsConfig, ProposeError};
use super::cluster::{TestCluster, batch, deadline, disks, elected, io_on, leader};
use crate::disk::sim::{Call, Loss};
use crate::disk::{RealDisk, SimDisk, SpaceLevel};

const GROUP: u64 = 5;

/// Has the syncs of segments fail once the replica holds this many messages.
fn break_syncs(disk: &SimDisk, replica: &Arc<Group>, from_offset: u64) {
    let journal = Arc::clone(replica.journal());
    disk.set_fault(Some(Box::new(move |call, path: &Path| {
        let segment = path.extension().is_some_and(|ext| ext == "seg");
        let breaks = call == Call::Sync && segment && journal.next_offset() >= from_offset;
        breaks.then(|| io::Error::other("the medium"))
    })));
}

fn has_marker(disk: &SimDisk) -> bool {
    let mut files = disk.files().into_iter();
    files.any(|path| path.ends_with("suspect"))
}

fn cut_marker(disk: &SimDisk) {
    let mut files = disk.files().into_iter();
    let marker = files.find(|path| path.ends_with("suspect"));
    let marker = marker.expect("it was written");
    disk.rewrite(&marker, |bytes| bytes.truncate(7))
        .expect("there");
}

async fn write(replicas: &BTreeMap<u64, Arc<Group>>, text: &[u8]) {
    leader(replicas)
        .propose(batch(GROUP, text), None, deadline())
        .await
        .expect("a majority is up");
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_sync_failed_neither_leads_nor_votes_until_a_leader_brought_it_on() {
    let disks = disks();
    let config = GroupsConfig::default();
    let mut cluster = TestCluster::start_on(3, config.clone(), |id| io_on(&disks[&id])).await;
    let mut replicas = cluster.open_group(GROUP).await;
    write(&replicas, b"before").await;
    let follower = *replicas
        .iter()
        .find(|(_, group)| !group.is_leader())
        .expect("two of three follow")
        .0;
    let failed = cluster.nodes[&follower].groups.io.clone();
    // Not a sync before that: what fails has to take something along that is missed.
    break_syncs(&disks[&follower], &replicas[&follower], 2);
    write(&replicas, b"its sync fails there").await;
    eventually!("the failure is noticed", failed.has_failed()).await;
    eventually!("the marker is written", has_marker(&disks[&follower])).await;
    cluster.stop(follower).await;
    disks[&follower].set_fault(None);
    disks[&follower].crash(1, Loss::DropAll);

    // Nobody is there to bring it on.
    let others: Vec<u64> = (1..=3).filter(|id| *id != follower).collect();
    for id in &others {
        cluster.stop(*id).await;
    }
    cluster
        .restart(follower, config.clone(), io_on(&disks[&follower]))
        .await;
    let suspect = cluster.open_on(follower, GROUP).await;
    assert!(suspect.is_ineligible(IneligibleReason::MayHaveLostEntries) && !suspect.may_lead());
    let term = suspect.journal().vote().map_or(0, |vote| vote.term);
    tokio::time::sleep(config.election_timeout_max * 2).await;
    assert_eq!(suspect.epoch(), term, "it campaigned");

    // One healthy replica is no majority without its vote.
    cluster
        .restart(others[0], config.clone(), io_on(&disks[&others[0]]))
        .await;
    let healthy = cluster.open_on(others[0], GROUP).await;
    tokio::time::sleep(config.election_timeout_max * 3).await;
    assert!(!healthy.is_leader(), "it got a suspect's vote");

    cluster
        .restart(others[1], config.clone(), io_on(&disks[&others[1]]))
        .await;
    let second = cluster.open_on(others[1], GROUP).await;
    replicas.insert(follower, Arc::clone(&suspect));
    replicas.insert(others[0], healthy);
    replicas.insert(others[1], second);
    elected(&replicas).await;
    write(&replicas, b"after").await;
    eventually!("it is trusted again", suspect.may_lead()).await;
    eventually!("the marker is gone", !has_marker(&disks[&follower])).await;
    let end = leader(&replicas).commit_offset();
    eventually!("it has everything", suspect.commit_offset(), |it| {
        *it == end
    })
    .await;
}

/// Three nodes whose replicas hold one message, and know all of their logs to be committed.
async fn all_hold_one(disks: &BTreeMap<u64, SimDisk>) -> (TestCluster, BTreeMap<u64, Arc<Group>>) {
    let config = GroupsConfig::default();
    let cluster = TestCluster::start_on(3, config, |id| io_on(&disks[&id])).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&replicas, b"everywhere").await;
    let is_settled = |group: &Arc<Group>| {
        let journal = group.journal();
        group.commit_offset() == 1 && journal.committed() == journal.last()
    };
    eventually!("all have it", replicas.values().all(is_settled)).await;
    (cluster, replicas)
}

/// Stops all, one of them with the marker of a failed disk, and starts that one again. What it had is all there.
async fn only_the_suspect(
    cluster: &mut TestCluster,
    disks: &BTreeMap<u64, SimDisk>,
    suspect: u64,
    spoil: impl FnOnce(&SimDisk),
) -> Arc<Group> {
    cluster.nodes[&suspect]
        .groups
        .mark_suspect(None, "a test says so");
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    disks[&suspect].crash(1, Loss::KeepAll);
    spoil(&disks[&suspect]);
    let io = io_on(&disks[&suspect]);
    cluster.restart(suspect, GroupsConfig::default(), io).await;
    cluster.open_on(suspect, GROUP).await
}

#[tokio::test(start_paused = true)]
async fn a_suspect_that_lost_nothing_needs_no_leader() {
    let disks = disks();
    let (mut cluster, _) = all_hold_one(&disks).await;
    let suspect = only_the_suspect(&mut cluster, &disks, 2, |_| ()).await;
    eventually!("it is trusted", suspect.may_lead()).await;
    eventually!("the marker is gone", !has_marker(&disks[&2])).await;
}

/// Where its log ended isn't known: what is left of it may look whole.
#[tokio::test(start_paused = true)]
async fn behind_a_marker_that_cannot_be_read_it_has_to_hear_a_leader() {
    let disks = disks();
    let config = GroupsConfig::default();
    let (mut cluster, _) = all_hold_one(&disks).await;
    let suspect = only_the_suspect(&mut cluster, &disks, 2, cut_marker).await;
    cluster.restart(1, config.clone(), io_on(&disks[&1])).await;
    let healthy = cluster.open_on(1, GROUP).await;
    tokio::time::sleep(config.election_timeout_max * 3).await;
    assert!(!healthy.is_leader(), "it got a suspect's vote");
    assert!(suspect.is_ineligible(IneligibleReason::MayHaveLostEntries) && !suspect.is_leader());
    cluster.restart(3, config.clone(), io_on(&disks[&3])).await;
    cluster.open_on(3, GROUP).await;
    eventually!("it is trusted again", suspect.may_lead()).await;
    eventually!("the marker is gone", !has_marker(&disks[&2])).await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_fails_again_hides_nothing_of_what_is_missing() {
    let disks = disks();
    let (mut cluster, _) = all_hold_one(&disks).await;
    let groups = Arc::clone(&cluster.nodes[&2].groups);
    let marked = groups
        .suspect_replicas
        .mark_suspect_before_reset(&groups.io, GROUP, 2);
    marked.expect("a live disk");
    let suspect = only_the_suspect(&mut cluster, &disks, 2, |_| ()).await;
    tokio::time::sleep(GroupsConfig::default().election_timeout_max).await;
    assert!(
        suspect.is_ineligible(IneligibleReason::MayHaveLostEntries),
        "it still lacks one message"
    );
}

/// It may not campaign, which would wake the others.
#[tokio::test(start_paused = true)]
async fn a_suspect_that_comes_back_into_a_sleeping_group_hears_its_leader() {
    let (cluster, replicas) = all_hold_one(&disks()).await;
    let (id, follower) = replicas
        .iter()
        .find(|(_, group)| !group.is_leader())
        .expect("two of three follow");
    let node = &cluster.nodes[id];
    let groups = Arc::clone(&node.groups);
    // The leader falls asleep on the word of the replica that is closed now.
    let others = replicas
        .values()
        .filter(|group| !Arc::ptr_eq(group, follower));
    let reopened = groups.reopen_after(follower, async |_| {
        for group in others {
            group.quiesce_if_idle(Duration::ZERO);
        }
        groups
            .suspect_replicas
            .mark_suspect_before_reset(&groups.io, GROUP, 2)
    });
    reopened.await.expect("its files are whole");
    let suspect = groups.get(GROUP).expect("opened again");
    assert!(suspect.is_ineligible(IneligibleReason::MayHaveLostEntries));
    eventually!(
        "it hears its leader",
        suspect.staleness(&node.peers).is_some()
    )
    .await;
    write(&replicas, b"another").await;
    eventually!("it is trusted again", suspect.may_lead()).await;
}

#[tokio::test(start_paused = true)]
async fn when_most_are_suspect_the_longest_log_among_them_may_lead() {
    let disks = disks();
    let config = GroupsConfig::default();
    let mut cluster = TestCluster::start_on(3, config.clone(), |id| io_on(&disks[&id])).await;
    let mut replicas = cluster.open_group(GROUP).await;
    write(&replicas, b"acknowledged").await;
    for id in 1..=3 {
        cluster.nodes[&id]
            .groups
            .mark_suspect(None, "a test says so");
        cluster.stop(id).await;
    }
    for id in 1..=3 {
        disks[&id].crash(id, Loss::KeepAll);
        cluster
            .restart(id, config.clone(), io_on(&disks[&id]))
            .await;
        replicas.insert(id, cluster.open_on(id, GROUP).await);
    }
    elected(&replicas).await;
    write(&replicas, b"goes on").await;
    eventually!("no marker is left", !disks.values().any(has_marker)).await;
    assert_eq!(leader(&replicas).commit_offset(), 2);
}

#[tokio::test(start_paused = true)]
async fn replicas_that_were_reset_elect_only_the_one_that_was_not() {
    let (disks, config) = (disks(), GroupsConfig::default());
    let (mut cluster, mut replicas) = all_hold_one(&disks).await;
    for id in 1..=3 {
        if id > 1 {
            let suspects = &cluster.nodes[&id].groups.suspect_replicas;
            // The third already has all that the leader had at its reset.
            suspects
                .mark_suspect_before_reset(&io_on(&disks[&id]), GROUP, 4 - id)
                .unwrap();
        }
        cluster.stop(id).await;
    }
    replicas.clear();
    for id in [2, 3, 1] {
        if id == 1 {
            tokio::time::sleep(Duration::from_secs(20)).await;
            assert!(!replicas.values().any(|group| group.is_leader()));
            assert!(cluster.nodes[&3].groups.suspect_replicas.is_suspect(GROUP));
        }
        disks[&id].crash(id, Loss::KeepAll);
        cluster
            .restart(id, config.clone(), io_on(&disks[&id]))
            .await;
        replicas.insert(id, cluster.open_on(id, GROUP).await);
    }
    eventually!("the whole log leads", replicas[&1].is_leader()).await;
    write(&replicas, b"goes on").await;
    eventually!(
        "all may lead",
        replicas.values().all(|group| group.may_lead())
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_marker_that_cannot_be_read_makes_every_group_suspect() {
    let disk = SimDisk::new();
    let config = GroupsConfig::default();
    let mut cluster = TestCluster::start_on(1, config.clone(), |_| io_on(&disk)).await;
    let mut replicas = cluster.open_group(GROUP).await;
    write(&replicas, b"before").await;
    cluster.nodes[&1]
        .groups
        .mark_suspect(None, "a test says so");
    cluster.stop(1).await;
    disk.crash(1, Loss::KeepAll);
    cut_marker(&disk);
    cluster.restart(1, config, io_on(&disk)).await;
    replicas.insert(1, cluster.open_on(1, GROUP).await);
    assert!(has_marker(&disk));
    // The marker may have recorded a lost write-ahead log.
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(!replicas[&1].is_leader());
    waive(&cluster, &[1], 1).await;
    eventually!("it leads again", replicas[&1].is_leader()).await;
    eventually!("the marker is gone", !has_marker(&disk)).await;
}

/// The write-ahead log's replay leaves this mark.
#[tokio::test(start_paused = true)]
async fn a_replica_with_an_unknown_log_end_votes_without_every_voter_only_as_one_of_two() {
    for (count, is_ahead) in [(2, false), (2, true), (3, false), (3, true)] {
        let (disks, config) = (disks(), GroupsConfig::default());
        let mut cluster =
            TestCluster::start_on(count, config.clone(), |id| io_on(&disks[&id])).await;
        let mut replicas = cluster.open_group(GROUP).await;
        write(&replicas, b"before").await;
        let mut ids = Vec::from_iter(1..=count);
        ids.sort_by_key(|id| !replicas[id].is_leader());
        let suspect = ids[0];
        for id in &ids[1..] {
            cluster.stop(*id).await;
        }
        if is_ahead {
            let alone = replicas[&suspect].propose(batch(GROUP, b"only here"), None, deadline());
            assert!(alone.await.is_err());
            assert_eq!(replicas[&suspect].journal().next_offset(), 2);
        }
        cluster.stop(suspect).await;
        let path = cluster.path_of(suspect);
        crate::datadir::suspect::add(&disks[&suspect], &path, "a test says so", &[GROUP]).unwrap();
        replicas.clear();
        for id in ids {
            cluster
                .restart(id, config.clone(), io_on(&disks[&id]))
                .await;
            replicas.insert(id, cluster.open_on(id, GROUP).await);
            if replicas.len() == 2 {
                tokio::time::sleep(config.election_timeout_max * 5).await;
                let has_leader = replicas.values().any(|replica| replica.is_leader());
                assert_eq!(has_leader, count == 2, "{count} replicas, {is_ahead}");
            }
        }
        eventually!("the marker is gone", !has_marker(&disks[&suspect])).await;
        // Of three, the two intact ones may elect a leader before the longest log has heard from both.
        let kept = 1 + u64::from(is_ahead && count == 2)..=1 + u64::from(is_ahead);
        assert!(kept.contains(&replicas[&suspect].commit_offset()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_room_takes_no_data_and_catches_up_when_there_is_some() {
    let disks = disks();
    let cluster = TestCluster::start_on(3, GroupsConfig::default(), |id| io_on(&disks[&id])).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&replicas, b"everywhere").await;
    let follower = *replicas
        .iter()
        .find(|(_, group)| !group.is_leader())
        .expect("two of three follow")
        .0;
    let end = |id: &u64| replicas[id].journal().next_offset();
    eventually!("all have it", replicas.keys().all(|id| end(id) == 1)).await;
    let space = Arc::clone(&cluster.nodes[&follower].groups.io.space);
    space.set_level(SpaceLevel::Full);
    let term = leader(&replicas).epoch();
    for _ in 0..20 {
        write(&replicas, b"not there").await;
    }
    assert_eq!(end(&follower), 1);
    assert_eq!(leader(&replicas).epoch(), term, "it disturbed the leader");
    space.set_level(SpaceLevel::Enough);
    eventually!("it caught up", end(&follower), |it| *it == 21).await;

    let leading = leader(&replicas);
    let node = *replicas
        .iter()
        .find(|(_, group)| group.is_leader())
        .expect("it led")
        .0;
    let space = Arc::clone(&cluster.nodes[&node].groups.io.space);
    space.set_level(SpaceLevel::Full);
    let refused = leading.propose(batch(GROUP, b"no"), None, deadline()).await;
    assert!(matches!(refused, Err(ProposeError::NoRoom)), "{refused:?}");
    leading
        .linearize(deadline())
        .await
        .expect("a leader without room is heard");
}

#[tokio::test(start_paused = true)]
async fn without_room_anywhere_a_new_leader_finds_its_followers_and_control_entries_go_on() {
    let disks = disks();
    let cluster = TestCluster::start_on(3, GroupsConfig::default(), |id| io_on(&disks[&id])).await;
    let replicas = cluster.open_group(GROUP).await;
    for _ in 0..20 {
        write(&replicas, b"everywhere").await;
    }
    let all_have = || replicas.values().all(|g| g.journal().next_offset() == 20);
    eventually!("all have it", all_have()).await;
    for node in cluster.nodes.values() {
        node.groups.io.space.set_level(SpaceLevel::Full);
    }
    let other = *replicas
        .iter()
        .find(|(_, group)| !group.is_leader())
        .expect("two of three follow")
        .0;
    leader(&replicas).transfer_leader(NodeId(other)).await;
    eventually!("the other one leads", replicas[&other].is_leader()).await;
    let start = replicas[&other].trim(10, deadline()).await;
    assert_eq!(start.expect("trims go on"), 10);
}

#[tokio::test(start_paused = true)]
async fn full_followers_accept_what_blocks_a_trim() {
    let cluster = TestCluster::start(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&replicas, b"everywhere").await;
    let followers = || replicas.iter().filter(|(_, group)| !group.is_leader());
    let gates = || followers().map(|(id, _)| &cluster.nodes[id].groups.io.space);
    gates().for_each(|gate| gate.set_level(SpaceLevel::Full));
    let leading = leader(&replicas);
    let soon = tokio::time::Instant::now() + std::time::Duration::from_millis(300);
    let late = leading.propose(batch(GROUP, b"late"), None, soon).await;
    assert!(matches!(late, Err(ProposeError::Unknown(_))), "{late:?}");
    let short = followers().map(|(id, _)| NodeId(*id));
    gates().for_each(|gate| gate.set_short_nodes(short.clone().collect()));
    assert_eq!(leading.trim(1, deadline()).await.expect("a quorum"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_without_room_waits_and_its_group_goes_on() {
    let disks = disks();
    let cluster = TestCluster::start_on(3, GroupsConfig::default(), |id| io_on(&disks[&id])).await;
    let replicas = cluster.open_group(GROUP).await;
    for node in cluster.nodes.values() {
        node.groups.io.space.attend();
    }
    let is_snapshot = |path: &Path| path.to_string_lossy().contains("snapshot");
    for disk in disks.values() {
        disk.set_fault(Some(Box::new(move |call, path: &Path| {
            let full = call == Call::Write && is_snapshot(path);
            full.then(|| io::ErrorKind::StorageFull.into())
        })));
    }
    for _ in 0..40 {
        write(&replicas, &[7; 64 << 10]).await;
    }
    let start = leader(&replicas).trim(39, deadline()).await;
    start.expect("all nodes are up");
    let waiting = || {
        let mut nodes = cluster.nodes.values();
        nodes.all(|node| node.groups.io.space.waiting() > 0)
    };
    eventually!("every replica's snapshot waits", waiting()).await;
    for node in cluster.nodes.values() {
        assert!(!node.groups.io.has_failed());
        // As somebody does who sees room: data may go on, the snapshot finds none yet.
        node.groups.io.space.set_level(SpaceLevel::Enough);
    }
    write(&replicas, b"goes on").await;
    for (id, disk) in &disks {
        disk.set_fault(None);
        cluster.nodes[id].groups.io.space.retry();
    }
    let written = |disk: &SimDisk| disk.files().iter().any(|path| is_snapshot(path));
    eventually!("the snapshots are written", disks.values().all(written)).await;
    write(&replicas, b"and on").await;
}

/// A node that takes them for missing would vote as if nothing had happened.
#[test]
fn markers_that_are_no_files_are_not_taken_for_missing() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for marker in ["suspect", "renewed", "version"] {
        std::fs::create_dir(dir.path().join(marker)).expect("made");
    }
    let io = io_on(&RealDisk);
    assert!(SuspectReplicas::load(&io, dir.path(), || vec![7]).is_suspect(7));
    assert!(VolumeReplacement::load(&io, dir.path()).is_err());
    assert!(crate::datadir::version_mark::load(io.disk.as_ref(), dir.path()).is_err());
}

/// A repair closes a replica and opens it again.
#[tokio::test(start_paused = true)]
async fn a_suspect_majority_votes_again_after_its_replicas_were_reopened() {
    let disks = disks();
    let (mut cluster, _) = all_hold_one(&disks).await;
    for id in [1, 2] {
        let groups = &cluster.nodes[&id].groups;
        groups.mark_suspect(None, "a test says so");
    }
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    let mut replicas = BTreeMap::new();
    for id in [1, 2] {
        cut_marker(&disks[&id]);
        let io = io_on(&disks[&id]);
        cluster.restart(id, GroupsConfig::default(), io).await;
        replicas.insert(id, cluster.open_on(id, GROUP).await);
    }
    let has_vote = |group: &Arc<Group>| !group.must_refuse_votes();
    waive(&cluster, &[1, 2], 3).await;
    eventually!("both vote", replicas.values().all(has_vote)).await;
    for (id, replica) in &mut replicas {
        let groups = &cluster.nodes[id].groups;
        let reopened = groups.reopen_after(replica, async |_| Ok(())).await;
        reopened.expect("its files are whole");
        *replica = groups.get(GROUP).expect("opened again");
        assert!(replica.must_refuse_votes());
    }
    waive(&cluster, &[1, 2], 3).await;
    elected(&replicas).await;
    write(&replicas, b"after").await;
}

/// As an operator does, once these nodes say that they wait for `absent`.
async fn waive(cluster: &TestCluster, nodes: &[u64], absent: u64) {
    let absent = BTreeSet::from([NodeId(absent)]);
    let awaited = BTreeMap::from([(GROUP, absent.clone())]);
    let all = || nodes.iter().map(|id| &cluster.nodes[id].groups);
    eventually!("they wait", all().all(|it| it.awaited_voters() == awaited)).await;
    all().for_each(|groups| groups.waive_voters(GROUP, &absent));
}

/// Stops all nodes. Of the two that have acknowledged the second message, only `keeper` has it still. The others are suspect.
async fn one_copy_is_left(disks: &BTreeMap<u64, SimDisk>, keeper: u64) -> (TestCluster, [u64; 2]) {
    let (mut cluster, mut replicas) = all_hold_one(disks).await;
    let [lagger, loser] = [keeper % 3 + 1, (keeper + 1) % 3 + 1];
    cluster.stop(lagger).await;
    replicas.remove(&lagger);
    elected(&replicas).await;
    // From here on its disk only pretends to sync.
    disks[&loser].ignore_syncs(true);
    write(&replicas, b"acknowledged").await;
    eventually!("it knows", replicas[&keeper].commit_offset() == 2).await;
    cluster.stop(keeper).await;
    cluster.stop(loser).await;
    disks[&loser].crash(1, Loss::DropAll);
    disks[&loser].ignore_syncs(false);
    for id in [lagger, loser] {
        let path = cluster.path_of(id);
        crate::datadir::suspect::add(&disks[&id], &path, "a test says so", &[GROUP]).unwrap();
    }
    (cluster, [lagger, loser])
}

async fn start(cluster: &mut TestCluster, disks: &BTreeMap<u64, SimDisk>, id: u64) -> Arc<Group> {
    let io = io_on(&disks[&id]);
    cluster.restart(id, GroupsConfig::default(), io).await;
    cluster.open_on(id, GROUP).await
}

#[tokio::test(start_paused = true)]
async fn suspects_wait_for_the_voter_with_the_last_copy_and_elect_only_that_one() {
    for (keeper, is_suspect) in [(1, false), (2, true), (3, false), (3, true)] {
        let disks = disks();
        let (mut cluster, suspects) = one_copy_is_left(&disks, keeper).await;
        let mut replicas = BTreeMap::new();
        for id in suspects {
            replicas.insert(id, start(&mut cluster, &disks, id).await);
            assert_eq!(replicas[&id].journal().next_offset(), 1);
        }
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert!(!replicas.values().any(|replica| replica.is_leader()));
        for id in suspects {
            let awaited = cluster.nodes[&id].groups.awaited_voters();
            assert_eq!(awaited[&GROUP], BTreeSet::from([NodeId(keeper)]));
        }
        if is_suspect {
            let path = cluster.path_of(keeper);
            crate::datadir::suspect::add(&disks[&keeper], &path, "so is it", &[GROUP]).unwrap();
        }
        replicas.insert(keeper, start(&mut cluster, &disks, keeper).await);
        let is_whole = |replica: &Arc<Group>| replica.commit_offset() == 2;
        eventually!("all have both", replicas.values().all(is_whole)).await;
        assert!(replicas[&keeper].is_leader());
        eventually!("no marker is left", !disks.values().any(has_marker)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_waived_voter_that_returns_keeps_its_committed_entries_in_quarantine() {
    let disks = disks();
    let (mut cluster, suspects) = one_copy_is_left(&disks, 3).await;
    let mut replicas = BTreeMap::new();
    for id in suspects {
        replicas.insert(id, start(&mut cluster, &disks, id).await);
    }
    waive(&cluster, &suspects, 3).await;
    elected(&replicas).await;
    write(&replicas, b"in its place").await;
    start(&mut cluster, &disks, 3).await;
    let quarantine =
        crate::datadir::quarantine::Quarantine::undated(&disks[&3], &cluster.path_of(3));
    eventually!(
        "the last copy is kept",
        quarantine.kept().unwrap(),
        |kept| { kept.len() == 1 && kept[0].is_lost && kept[0].group == Some(GROUP) }
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_longest_log_that_does_not_campaign_is_reported_and_can_be_waived() {
    let disks = disks();
    let (mut cluster, suspects) = one_copy_is_left(&disks, 3).await;
    start(&mut cluster, &disks, 3).await.decline_leadership();
    let mut replicas = BTreeMap::new();
    for id in suspects {
        replicas.insert(id, start(&mut cluster, &disks, id).await);
    }
    tokio::time::sleep(Duration::from_secs(25)).await;
    assert!(cluster.nodes[&1].groups.awaited_voters().is_empty());
    tokio::time::sleep(Duration::from_secs(25)).await;
    assert!(!replicas.values().any(|replica| replica.is_leader()));
    waive(&cluster, &suspects, 3).await;
    elected(&replicas).await;
    write(&replicas, b"goes on").await;
}

#[tokio::test(start_paused = true)]
async fn one_suspect_and_one_intact_replica_go_on_once_the_third_is_waived() {
    let disks = disks();
    let (mut cluster, _) = all_hold_one(&disks).await;
    let suspect = only_the_suspect(&mut cluster, &disks, 2, cut_marker).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    // Alone it lacks a majority, which no waiver gives.
    assert!(cluster.nodes[&2].groups.awaited_voters().is_empty());
    let replicas = BTreeMap::from([(1, start(&mut cluster, &disks, 1).await), (2, suspect)]);
    waive(&cluster, &[2], 3).await;
    elected(&replicas).await;
    write(&replicas, b"goes on").await;
    eventually!("the marker is gone", !has_marker(&disks[&2])).await;
}
