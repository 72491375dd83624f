//! The limits on catch-up and on moves, while the partition is written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imprint_proto::ids::NodeId;
use tokio::time::Instant;

use super::super::{Group, Groups, GroupsConfig, Reconfigured, ReplicaNode};
use super::cluster::{TestCluster, all_commit, batch, deadline, leader};
use super::history_files::{
    self, GROUP, Replicas, adopt, files, follower, open_with_spare_replica, run_merge, term,
    until_equal, voters, with_spare_replica,
};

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
