//! Healthy clusters on links with a long round trip or little bandwidth. All times are simulated.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use imprint_proto::batch::StampedBatch;
use imprint_proto::ids::NodeId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::super::{GroupsConfig, Machine};
use super::cluster::{batch, deadline, leader};
use super::links::{Fault, Links, ms, timing, write};

#[tokio::test(start_paused = true)]
async fn saturating_partitions_do_not_stall_an_idle_one() {
    let cluster = Links::new(ms(40), 100).cluster(3, timing()).await;
    let all = join_all((1..=7).map(|id| cluster.open_group(id))).await;
    let idle = &all[0][&1];
    sleep(ms(8000)).await;
    assert!(idle.is_asleep());
    let mut load = JoinSet::new();
    for replicas in &all[1..] {
        for _ in 0..5 {
            let busy = Arc::clone(&replicas[&1]);
            let large = batch(busy.id(), &vec![7; 1_000_000]);
            load.spawn(async move { busy.propose(large, None, deadline()).await });
        }
    }
    sleep(ms(100)).await;
    let begun = Instant::now();
    write(idle).await;
    idle.linearize(deadline()).await.expect("confirmed");
    assert!(begun.elapsed() < ms(600), "{:?}", begun.elapsed());
    for proposed in load.join_all().await {
        assert_eq!(proposed.expect("stored").epoch, 1);
    }
    assert!(begun.elapsed() > ms(2000), "the links were saturated");
}

#[tokio::test(start_paused = true)]
async fn writes_and_linearizable_reads_work_at_long_round_trips() {
    for round_trip in [120, 200, 300].map(ms) {
        let cluster = Links::new(round_trip, 100).cluster(3, timing()).await;
        let replicas = cluster.open_group(5).await;
        let leading = leader(&replicas);
        let mut lane = leading.lane().expect("it leads");
        for pause in [0, 2000, 9000].map(ms) {
            sleep(pause).await;
            write(&leading).await;
            sleep(pause).await;
            leading.linearize(deadline()).await.expect("confirmed");
            sleep(pause).await;
            let submitted = lane.submit(batch(5, b"m"), None, deadline()).await;
            submitted
                .expect("submitted")
                .outcome()
                .await
                .expect("stored");
        }
        assert!(replicas.values().all(|group| group.epoch() == 1));
        let measured = cluster.nodes[&1].peers.round_trip(NodeId(2));
        assert!(measured.expect("pinged").abs_diff(round_trip) < ms(10));
    }
}

#[tokio::test(start_paused = true)]
async fn groups_sleep_and_wake_without_an_election() {
    for round_trip in [20, 150].map(ms) {
        let config = GroupsConfig {
            quiesce_after: ms(500),
            ..timing()
        };
        let cluster = Links::new(round_trip, 100).cluster(3, config).await;
        let all = join_all((1..=30).map(|id| cluster.open_group(id))).await;
        for _ in 0..2 {
            for replicas in &all {
                write(&replicas[&1]).await;
            }
            sleep(ms(5000)).await;
            for group in all.iter().flat_map(|replicas| replicas.values()) {
                assert_eq!((group.is_asleep(), group.epoch()), (true, 1), "{group:?}");
            }
        }
    }
}

struct LargeState;

impl Machine for LargeState {
    fn fresh(&self) -> Box<dyn Machine> {
        Box::new(LargeState)
    }

    fn apply(&mut self, _: &StampedBatch) -> Bytes {
        Bytes::new()
    }

    fn snapshot(&self) -> Bytes {
        vec![7; 4_000_000].into()
    }

    fn restore(&mut self, snapshot: Bytes) -> Result<(), String> {
        assert_eq!(snapshot.len(), 4_000_000);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_takes_eight_seconds_to_send_is_installed() {
    let links = Links::new(ms(40), 4);
    let config = GroupsConfig {
        snapshot_after_entries: 10,
        ..timing()
    };
    let cluster = links.cluster(3, config).await;
    let replicas = cluster.open_group_with(5, |_| Box::new(LargeState)).await;
    links.cut(3, &[1, 2], Fault::Refuse);
    for _ in 0..40 {
        write(&replicas[&1]).await;
    }
    eventually!(
        "the log is purged",
        replicas[&1].journal().purged(),
        |it| *it > replicas[&3].journal().last()
    )
    .await;
    links.heal();
    eventually!("it has caught up", replicas[&3].commit_offset(), |it| {
        *it == 40
    })
    .await;
    assert_eq!(replicas[&3].epoch(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_steps_down_finishes_the_purge_that_a_follower_had_deferred() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(3, timing()).await;
    let replicas = cluster.open_group(5).await;
    let group = &replicas[&1];
    write(group).await;
    links.cut(3, &[1, 2], Fault::Freeze);
    for _ in 0..20 {
        let proposed = group.propose(batch(5, &[7; 8000]), None, deadline());
        proposed.await.expect("a majority is up");
    }
    group.trim(20, deadline()).await.expect("committed");
    let purged = |node| replicas[&node].journal().purged();
    eventually!("the follower has purged", purged(2).is_some()).await;
    sleep(ms(100)).await;
    assert!(purged(1) < purged(2));
    assert!(group.transfer_leader(NodeId(2)).await);
    eventually!("the old leader has purged", purged(1), |it| {
        *it == purged(2)
    })
    .await;
}
