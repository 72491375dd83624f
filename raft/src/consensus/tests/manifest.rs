//! The manifest on the replicas of a whole cluster: steps, trims, restarts, snapshots and repairs.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::{
    Group, GroupsConfig, NoMachine, OpenGroupError, ProposeError, ReplicaNode, Survivor,
};
use super::cluster::{
    SEGMENT_BYTES, TestCluster, all_commit, batch, deadline, elected, io_on, leader,
};
use crate::disk::{RealDisk, SpaceLevel};
use crate::journal::history::Step;
use crate::journal::{RollSettings, SegmentName};
use crate::statelog::StateLog;

const GROUP: u64 = 5;
const ROLL: RollSettings = RollSettings {
    segment_bytes: SEGMENT_BYTES,
    segment_span_us: None,
};
type Replicas = BTreeMap<u64, Arc<Group>>;

/// Writes batches of one message, seven to a segment.
async fn write(leading: &Group, count: u64) {
    for _ in 0..count {
        let proposed = leading.propose(batch(GROUP, &[7; 9_000]), None, deadline());
        proposed.await.unwrap();
    }
}

async fn cluster_of(nodes: u64, messages: u64) -> (TestCluster, Replicas) {
    let cluster = TestCluster::start_on_files(nodes, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&leader(&replicas), messages).await;
    all_commit(&replicas, messages).await;
    (cluster, replicas)
}

/// Adopts every closed segment, and returns the history end.
async fn adopt(leading: &Arc<Group>) -> u64 {
    let journal = leading.journal();
    let adopted = async || {
        leading
            .history()
            .adopt(leading.epoch(), || true)
            .await
            .unwrap();
        journal.manifest().end()
    };
    eventually!(
        "the closed segments are adopted",
        adopted().await,
        |end| *end >= journal.closed_end()
    )
    .await
}

async fn until_released(group: &Group, end: u64) {
    eventually!(
        "its adopted segments are deleted",
        group.journal().segments(),
        |segments| segments.iter().all(|it| it.base_offset >= end)
    )
    .await;
}

async fn until_equal(group: &Group, leading: &Group) {
    let state = |it: &Group| {
        let journal = it.journal();
        (journal.manifest(), journal.log_start(), it.commit_offset())
    };
    eventually!(
        "the replica equals the leader",
        (state(group), state(leading)),
        |(own, leaders)| own == leaders
    )
    .await;
}

fn follower(replicas: &Replicas) -> u64 {
    *replicas.iter().find(|(_, it)| !it.is_leader()).unwrap().0
}

/// Writes and adopts on all but `away`, so that it can't catch up from the log.
async fn move_on_without(replicas: &Replicas, away: u64) -> u64 {
    let leading = leader(replicas);
    write(&leading, 30).await;
    adopt(&leading).await;
    write(&leading, 10).await;
    let end = adopt(&leading).await;
    for (_, group) in replicas.iter().filter(|(id, _)| **id != away) {
        until_released(group, end).await;
    }
    end
}

/// Starts a stopped node whose replica is damaged, and waits for the repair.
async fn start_damaged(cluster: &mut TestCluster, node: u64) -> Arc<Group> {
    cluster.start_node(node).await;
    let opened = cluster.open_replica(GROUP, node, |_| Box::new(NoMachine));
    let opened = opened.await;
    assert!(
        matches!(opened, Err(OpenGroupError::Damaged { .. })),
        "{opened:?}"
    );
    let groups = &cluster.nodes[&node].groups;
    eventually!(
        "it is repaired",
        groups.get(GROUP).ok_or_else(|| groups.down_groups())
    )
    .await
}

#[tokio::test(start_paused = true)]
async fn adoption_moves_the_journals_start_and_only_a_trim_moves_the_log_start() {
    let (_cluster, replicas) = cluster_of(3, 30).await;
    let leading = leader(&replicas);
    assert_eq!(leading.trim(9, deadline()).await.unwrap(), 9);
    assert_eq!(adopt(&leading).await, 28);
    for group in replicas.values() {
        until_released(group, 28).await;
        let journal = group.journal();
        assert_eq!((journal.log_start(), journal.start_offset()), (9, 28));
        let manifest = journal.manifest();
        assert_eq!(manifest.rows[0].offsets(), 7..14);
        assert_eq!(manifest.epochs.last().unwrap().0, leading.epoch());
    }
    for (upto, start, rows) in [(3, 9, 3), (15, 15, 2), (29, 29, 0)] {
        assert_eq!(leading.trim(upto, deadline()).await.unwrap(), start);
        assert_eq!(leading.journal().manifest().rows.len(), rows);
        for group in replicas.values() {
            until_equal(group, &leading).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_whose_segment_is_trimmed_is_void_and_then_refused() {
    let (_cluster, replicas) = cluster_of(1, 20).await;
    let leading = leader(&replicas);
    let (built, _) = leading.journal().build_from_segment(0..7).unwrap();
    let step = Step::adopt(vec![built.row]);
    let id = leading
        .prepare_step(step.clone(), deadline())
        .await
        .unwrap();
    leading.trim(7, deadline()).await.unwrap();
    assert!(!leading.commit_step(id, deadline()).await.unwrap());
    assert_eq!(leading.journal().manifest().rows, []);
    let again = leading.prepare_step(step, deadline()).await;
    assert!(matches!(again, Err(ProposeError::Refused(_))), "{again:?}");
    assert_eq!(adopt(&leading).await, 14);
}

#[tokio::test(start_paused = true)]
async fn a_log_that_is_wholly_adopted_restarts_without_a_segment() {
    let (mut cluster, replicas) = cluster_of(1, 10).await;
    let leading = leader(&replicas);
    assert_eq!(leading.journal().closed_end(), 7);
    let at_once = RollSettings {
        segment_span_us: Some(0),
        ..ROLL
    };
    for settings in [at_once, ROLL] {
        leading.change_roll(settings, deadline()).await.unwrap();
    }
    assert_eq!(adopt(&leading).await, 10);
    until_released(&leading, 10).await;
    let manifest = leading.journal().manifest();
    cluster.stop(1).await;
    cluster.start_node(1).await;
    let leading = leader(&cluster.open_group(GROUP).await);
    assert_eq!(leading.journal().manifest(), manifest);
    assert_eq!(leading.journal().log_start(), 0);
    write(&leading, 8).await;
    assert_eq!(adopt(&leading).await, 17);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_brings_the_manifest_to_a_replica_that_missed_the_steps() {
    let (mut cluster, replicas) = cluster_of(3, 10).await;
    let (away, leading) = (follower(&replicas), leader(&replicas));
    cluster.cut_off(away);
    let end = move_on_without(&replicas, away).await;
    cluster.heal(away);
    until_equal(&replicas[&away], &leading).await;
    let journal = replicas[&away].journal();
    assert_eq!((journal.log_start(), journal.start_offset()), (0, end));
    cluster.stop(away).await;
    cluster.start_node(away).await;
    let reopened = cluster.open_on(away, GROUP).await;
    assert_eq!(reopened.journal().manifest().end(), end);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_lost_both_copies_of_the_manifest_takes_the_leaders() {
    let (mut cluster, replicas) = cluster_of(3, 20).await;
    let (damaged, leading) = (follower(&replicas), leader(&replicas));
    until_released(&replicas[&damaged], adopt(&leading).await).await;
    cluster.stop(damaged).await;
    std::fs::remove_dir_all(replicas[&damaged].journal().history_dir()).unwrap();
    let repaired = start_damaged(&mut cluster, damaged).await;
    until_equal(&repaired, &leading).await;
    assert_eq!(repaired.journal().log_start(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_repair_does_not_take_an_adopted_range_for_a_trimmed_one() {
    let (mut cluster, replicas) = cluster_of(3, 10).await;
    let (damaged, leading) = (follower(&replicas), leader(&replicas));
    cluster.stop(damaged).await;
    let dir = replicas[&damaged].journal().dir();
    for name in SegmentName::list(&RealDisk, dir).unwrap() {
        std::fs::remove_file(dir.join(name.file_name())).unwrap();
    }
    let end = move_on_without(&replicas, damaged).await;
    let repaired = start_damaged(&mut cluster, damaged).await;
    let journal = repaired.journal();
    assert_eq!((journal.log_start(), journal.start_offset()), (0, end));
    until_equal(&repaired, &leading).await;
}

#[tokio::test(start_paused = true)]
async fn a_diverged_replica_does_not_take_a_lost_adoption_for_a_trim() {
    let (mut cluster, replicas) = cluster_of(3, 20).await;
    let mut end = 0;
    let adopts = async |leading: &Arc<Group>| {
        end = adopt(leading).await;
        until_released(leading, end).await;
    };
    let (kept, others) = cluster.lose_commits(&replicas, adopts).await;
    let leading = elected(&others).await;
    write(&leading, 1).await;
    cluster.start_node(kept).await;
    let diverged = cluster.open_on(kept, GROUP).await;
    eventually!(
        "it waits for the leader's history",
        diverged.unrepaired(),
        |why| why.contains(&format!("reach offset {end}"))
    )
    .await;
    assert_eq!(diverged.journal().log_start(), 0);

    adopt(&leading).await;
    let groups = &cluster.nodes[&kept].groups;
    let has_followed = || groups.get(GROUP).is_some_and(|it| it.commit_offset() == 21);
    eventually!("it follows the leader", has_followed()).await;
    until_equal(&groups.get(GROUP).unwrap(), &leading).await;
    assert_eq!(leading.journal().log_start(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_a_full_disk_takes_the_manifest_before_it_frees_segments() {
    let (cluster, replicas) = cluster_of(3, 20).await;
    let (full, leading) = (follower(&replicas), leader(&replicas));
    let space = &cluster.nodes[&full].groups.io.space;
    space.set_level(SpaceLevel::Full);
    write(&leading, 2).await;
    let end = adopt(&leading).await;
    until_released(&leading, end).await;
    let journal = replicas[&full].journal();
    eventually!("it frees segments", journal.start_offset(), |it| *it > 0).await;
    assert_eq!((journal.log_start(), journal.manifest().end()), (0, end));
    space.set_level(SpaceLevel::Enough);
    until_equal(&replicas[&full], &leading).await;
}

#[tokio::test(start_paused = true)]
async fn a_forced_recovery_names_missing_files_and_continues_at_the_history_end() {
    let (mut cluster, replicas) = cluster_of(3, 10).await;
    let (away, leading) = (follower(&replicas), leader(&replicas));
    cluster.cut_off(away);
    let end = move_on_without(&replicas, away).await;
    // As after a crash between the two steps of a snapshot's installation.
    let manifest = (*leading.journal().manifest()).clone();
    let rows = manifest.rows.clone();
    let installed = replicas[&away].journal().install_manifest(manifest);
    installed.await.unwrap();
    cluster.stop(away).await;

    let data = cluster.path_of(away);
    let io = io_on(&RealDisk);
    let state = StateLog::open(io.clone(), &data.join("state")).unwrap();
    let open = || Survivor::open(&io, &data, &state, GROUP, ROLL).unwrap();
    let survivor = open();
    assert_eq!(survivor.offsets(), Some(0..end));
    let last = rows.last().unwrap();
    let missing = survivor.missing_history().unwrap();
    assert!(missing.contains(&(last.offsets(), last.segment_name())));
    let node = ReplicaNode {
        node_id: away,
        address: String::new(),
    };
    survivor.take_over(100 + away, node, None).await.unwrap();
    survivor.close().await.unwrap();

    cluster.start_node(away).await;
    cluster.cut_off(away);
    let alone = cluster.open_on(away, GROUP).await;
    eventually!("it leads", alone.is_leader()).await;
    let proposed = alone.propose(batch(GROUP, b"next"), None, deadline()).await;
    assert_eq!(proposed.unwrap().base_offset, end);
    assert_eq!(alone.journal().manifest().rows, rows);
    assert_eq!(alone.journal().log_start(), 0);
}
