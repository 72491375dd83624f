//! The limits on catch-up and on moves, while the partition is written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use imprint_proto::ids::NodeId;
use tokio::time::Instant;

use super::super::{Group, Groups, GroupsConfig, NoMachine, Reconfigured, ReplicaNode};
use super::cluster::{
    MakeMachine, TestCluster, all_commit, batch, deadline, hand_over, io_on, leader,
};
use super::history_files::{
    self, GROUP, Replicas, adopt, files, follower, open_with_spare_replica, run_merge, term,
    until_equal, voters, with_spare_replica,
};
use super::links::{Links, ms};
use super::snapshots::Digest;
use crate::disk::SimDisk;

const LIMIT: u64 = 1 << 20;
const BATCH_BYTES: usize = 32 << 10;
/// Six seconds of the limit.
const BACKLOG_BATCHES: u64 = 192;
/// Twice the limit.
const WRITE_INTERVAL: Duration = Duration::from_millis(16);

fn config() -> GroupsConfig {
    GroupsConfig {
        catch_up_bytes_per_second: LIMIT,
        // The last MiB or so counts as near the end.
        tail_cache_bytes: 72 << 10,
        ..GroupsConfig::default()
    }
}

async fn write(leading: &Group, count: u64) {
    for _ in 0..count {
        let proposed = leading.propose(batch(GROUP, &vec![7; BATCH_BYTES]), None, deadline());
        proposed.await.expect("a majority is up");
    }
}

async fn add_learner(replicas: &Replicas) -> Arc<Group> {
    let mut founders = replicas.clone();
    let learner = founders.remove(&4).expect("the spare replica");
    let (mut goal, leading) = (voters(&founders), leader(&founders));
    let (node_id, address) = (4, String::new());
    goal.add_learner(104, ReplicaNode { node_id, address });
    let outcome = leading.reconfigure(term(&leading), &goal).await;
    assert_eq!(outcome.expect("a quorum"), Reconfigured::Done);
    learner
}

/// Writes at twice the limit, under which the backlog must take about as long as with no writes: no longer, and no less.
async fn assert_backlog_shrinks_at_the_limit(leading: &Group, lagging: &Group) {
    let end = |group: &Group| group.journal().next_offset();
    eventually!("the catch-up has begun", end(lagging), |it| *it > 0).await;
    let (begun, mut ticks) = (Instant::now(), tokio::time::interval(WRITE_INTERVAL));
    while end(leading) > end(lagging) + BACKLOG_BATCHES / 8 {
        let ends = (end(lagging), end(leading));
        assert!(begun.elapsed() < Duration::from_secs(7), "at {ends:?}");
        ticks.tick().await;
        write(leading, 1).await;
    }
    let took = begun.elapsed();
    assert!(took > Duration::from_millis(3500), "{took:?}");
}

async fn assert_learner_catches_up(throttle: impl Fn(&Groups)) {
    let cluster = TestCluster::start(4, config()).await;
    let replicas = open_with_spare_replica(&cluster).await;
    let leading = leader(&replicas);
    write(&leading, BACKLOG_BATCHES).await;
    for node in cluster.nodes.values() {
        throttle(&node.groups);
    }
    let learner = add_learner(&replicas).await;
    assert_backlog_shrinks_at_the_limit(&leading, &learner).await;
}

#[tokio::test(start_paused = true)]
async fn writes_do_not_outrun_the_catch_up_limit() {
    let cluster = TestCluster::start(3, config()).await;
    let replicas = cluster.open_group(GROUP).await;
    let (leading, (away, lagging)) = (leader(&replicas), follower(&replicas));
    cluster.cut_off(away);
    write(&leading, BACKLOG_BATCHES).await;
    cluster.heal(away);
    assert_backlog_shrinks_at_the_limit(&leading, &lagging).await;
}

#[tokio::test(start_paused = true)]
async fn writes_do_not_outrun_the_move_throttle() {
    assert_learner_catches_up(|node| node.set_move_throttle(LIMIT)).await;
}

#[tokio::test(start_paused = true)]
async fn writes_do_not_outrun_the_throttle_for_one_node() {
    let rates = BTreeMap::from([(NodeId(4), LIMIT)]);
    assert_learner_catches_up(|node| node.set_learner_throttles(&rates)).await;
}

#[tokio::test(start_paused = true)]
async fn a_history_file_that_is_written_during_a_move_is_not_throttled() {
    let (cluster, replicas) = with_spare_replica().await;
    history_files::write(&replicas, 28).await;
    assert_eq!(adopt(&replicas).await, 3);
    let leading = leader(&replicas);
    eventually!(
        "the leader has purged its log",
        leading.journal().segments()[0].base_offset,
        |it| *it == 24
    )
    .await;
    let permits = &replicas[&4].history.node.catch_up_permits;
    let all = u32::try_from(permits.available_permits()).expect("a few");
    let no_copies = permits.acquire_many(all).await;
    let learner = add_learner(&replicas).await;
    all_commit(&replicas, 28).await;

    // The first read uses up this limit.
    for node in cluster.nodes.values() {
        node.groups.set_move_throttle(1);
    }
    drop(no_copies);
    learner.history().start_copier();
    eventually!("the first part is copied", !files(&learner).is_empty()).await;
    assert_eq!(learner.history().status().missing.len(), 6);

    run_merge(&leading).await.expect("a majority is up");
    until_equal(&replicas).await;
}

/// Node 2 can commit nothing until node 3 has its backlog, and has proposals that wait meanwhile. None of it stays in the tail caches.
#[tokio::test(start_paused = true)]
async fn a_backlog_that_has_left_memory_is_applied_in_order_and_its_proposers_are_answered() {
    let machines: [MakeMachine; 2] = [|_| Box::new(NoMachine), |_| Box::new(Digest::default())];
    for machine in machines {
        let no_cache = |_| io_on(&SimDisk::new()).with_tail_budget(0);
        let cluster = TestCluster::start_on(3, GroupsConfig::default(), no_cache).await;
        let replicas = cluster.open_group_with(GROUP, machine).await;
        hand_over(&replicas, 1).await;
        cluster.cut_off(3);
        write(&replicas[&1], 100).await;
        cluster.heal(3);
        cluster.cut_off(1);
        eventually!("node 2 leads", replicas[&2].is_leader()).await;
        let propose = |_| replicas[&2].propose(batch(GROUP, b"later"), None, deadline());
        let answers = futures_util::future::try_join_all((0..5).map(propose)).await;
        let offsets = answers
            .expect("a majority is up")
            .into_iter()
            .map(|it| it.last_offset);
        assert_eq!(Vec::from_iter(offsets), [100, 101, 102, 103, 104]);
        cluster.heal(1);
        all_commit(&replicas, 105).await;
        let state = |id| {
            replicas[&id]
                .machine
                .snapshot_state_machine()
                .map(|it| it.machine_state)
        };
        assert_eq!([state(2), state(3)], [state(1), state(1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_reads_little_ahead_of_a_follower_that_lags_in_many_partitions() {
    const GROUPS: u64 = 120;
    const BYTES: usize = 128 << 10;
    let no_cache = |_| io_on(&SimDisk::new()).with_tail_budget(0);
    let config = GroupsConfig {
        catch_up_bytes_per_second: 0,
        ..GroupsConfig::default()
    };
    let cluster = Links::new(ms(2), 40).cluster_on(3, config, no_cache).await;
    let groups = join_all((1..=GROUPS).map(|id| cluster.open_group(id))).await;
    cluster.cut_off(3);
    for replicas in &groups {
        let leading = leader(replicas);
        let proposed = leading.propose(batch(leading.id(), &[7; BYTES]), None, deadline());
        proposed.await.expect("a majority is up");
    }
    let read = || cluster.nodes[&1].groups.io.watch.counts().read_bytes / BYTES as u64;
    let (before, mut most_ahead) = (read(), 0);
    cluster.heal(3);
    eventually!("node 3 has every batch", {
        let arrived = groups.iter().map(|it| it[&3].journal().next_offset()).sum();
        most_ahead = most_ahead.max((read() - before).saturating_sub(arrived));
        arrived == GROUPS
    })
    .await;
    assert!((1..GROUPS * 2 / 3).contains(&most_ahead), "{most_ahead}");
}

/// No node comes back, so only the replica itself can wake the leader.
#[tokio::test(start_paused = true)]
async fn a_voter_or_learner_that_lost_its_commit_position_gets_it_from_a_sleeping_leader() {
    let cluster = TestCluster::start(4, config()).await;
    let replicas = open_with_spare_replica(&cluster).await;
    let leading = leader(&replicas);
    add_learner(&replicas).await;
    write(&leading, 1).await;
    let earlier = leading.journal().committed().expect("one batch");
    write(&leading, 1).await;
    all_commit(&replicas, 2).await;

    let replica = |node: u64| cluster.nodes[&node].groups.get(GROUP).expect("it is open");
    for node in [follower(&replicas).0, 4] {
        eventually!("all sleep", (1..=4).all(|id| replica(id).is_asleep())).await;
        let (groups, old) = (&cluster.nodes[&node].groups, replica(node));
        let reopened = groups.reopen_after(&old, async |_| {
            groups.state_log.note_committed(GROUP, earlier);
            groups.state_log.append_synced(Vec::new()).await
        });
        reopened.await.expect("its files are whole");
        assert_eq!(replica(node).commit_offset(), 1);
        eventually!(
            within = Duration::from_secs(5),
            format!("node {node} learns the commit position"),
            replica(node).commit_offset(),
            |it| *it == 2
        )
        .await;
    }
}
