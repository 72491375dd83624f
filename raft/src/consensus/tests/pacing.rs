//! What busy partitions and many partitions cost, counted in requests and bytes. All times are simulated.

use std::sync::Arc;

use futures_util::future::join_all;
use imprint_proto::ids::NodeId;
use tokio::time::sleep;

use super::cluster::{TestCluster, batch, deadline, leader};
use super::links::{Fault, Links, Replicas, ms, timing, write};
use crate::disk::{InlineOffload, Io, SimDisk};
use crate::rpc::methods;
use crate::seams::SystemClock;

/// AppendEntries from node 1 so far.
fn appends_to(cluster: &TestCluster, node: u64) -> u64 {
    let peer = cluster.nodes[&1].peers.get(NodeId(node)).expect("a peer");
    peer.stats().method(methods::APPEND_ENTRIES).calls.get()
}

#[tokio::test(start_paused = true)]
async fn appends_replace_commit_notices_unless_the_follower_has_readers() {
    let cluster = Links::new(ms(2), 1000).cluster(3, timing()).await;
    let replicas = cluster.open_group(5).await;
    for offset in 0..200 {
        write(&replicas[&1]).await;
        assert!(replicas[&2].wait_commit_above(offset, deadline()).await);
    }
    let (read, unread) = (appends_to(&cluster, 2), appends_to(&cluster, 3));
    assert!(read >= 400 && unread < 240, "{read} and {unread} requests");
    // Sooner than a heartbeat.
    sleep(ms(20)).await;
    assert_eq!(replicas[&3].commit_offset(), 200);
}

#[tokio::test(start_paused = true)]
async fn many_partitions_fail_over_once_and_sleep_while_a_node_is_down() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(3, timing()).await;
    let mut all = join_all((1..=150).map(|id| cluster.open_group(id))).await;
    let asleep = |all: &[Replicas]| {
        let groups = all
            .iter()
            .filter(|replicas| replicas.values().all(|group| group.is_asleep()));
        groups.count()
    };
    sleep(ms(1500)).await;
    assert!(asleep(&all) >= 150 - 32, "{}", asleep(&all));

    links.cut(1, &[2, 3], Fault::Refuse);
    let away: Vec<_> = all
        .iter_mut()
        .filter_map(|replicas| replicas.remove(&1))
        .collect();
    sleep(ms(1000)).await;
    join_all(
        all.iter()
            .map(|replicas| async { write(&leader(replicas)).await }),
    )
    .await;
    sleep(ms(3000)).await;
    assert!(asleep(&all) >= 150 - 2 * 32, "{}", asleep(&all));

    links.heal();
    for group in away {
        assert!(group.wait_commit_above(0, deadline()).await, "{group:?}");
        assert_eq!(group.epoch(), 2, "{group:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn tail_caches_share_one_budget_and_idle_ones_give_way() {
    const BUDGET: u64 = 200_000;
    let mut cluster = Links::new(ms(2), 1000).cluster(1, timing()).await;
    let io = Io::new(
        Arc::new(SimDisk::new()),
        Arc::new(InlineOffload),
        Arc::new(SystemClock),
    );
    let io = io.with_tail_budget(BUDGET);
    cluster.restart(1, timing(), io.clone()).await;
    for id in 1..=5 {
        let group = leader(&cluster.open_group(id).await);
        for n in 0..45 {
            let proposed = group.propose(batch(id, &[7; 10_000]), None, deadline());
            proposed.await.expect("stored");
            assert_eq!(io.tail_cache_budget.excess(), 0);
            if n >= 30 {
                sleep(ms(100)).await;
            }
        }
        let journal = group.journal();
        assert!(
            journal.read_stamped_cached(35, 45, BUDGET).is_some(),
            "{id}"
        );
        assert!(
            journal.read_stamped_cached(20, 45, BUDGET).is_none(),
            "{id}"
        );
        let all = journal.read_stamped(0, 45, u64::MAX).expect("read");
        assert_eq!(all.batches.len(), 45);
        sleep(ms(6000)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn many_partitions_without_a_leader_take_turns_and_all_elect_one() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(3, timing()).await;
    let all = join_all((1..=110).map(|id| cluster.open_group(id))).await;
    links.cut(2, &[3], Fault::Refuse);
    links.cut(1, &[2, 3], Fault::Refuse);
    // Until fast failover has given up.
    sleep(ms(2000)).await;
    links.heal();
    links.cut(1, &[2, 3], Fault::Refuse);
    let until = deadline();
    while !all
        .iter()
        .all(|replicas| replicas[&2].is_leader() || replicas[&3].is_leader())
    {
        assert!(
            tokio::time::Instant::now() < until,
            "a partition has no leader"
        );
        sleep(ms(100)).await;
    }
}
