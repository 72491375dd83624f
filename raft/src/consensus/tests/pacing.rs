//! What busy partitions and many partitions cost, counted in requests and bytes. All times are simulated.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use imprint_proto::batch::StampedBatch;
use imprint_proto::ids::NodeId;
use openraft::raft::VoteRequest;
use tokio::time::{Instant, sleep};

use super::cluster::{MakeMachine, TestCluster, batch, deadline, leader};
use super::links::{Fault, Links, Replicas, ms, timing, write};
use crate::consensus::types::Vote;
use crate::consensus::{Group, Machine, ProposeError};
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
    sleep(ms(120)).await;
    assert_eq!(replicas[&3].commit_offset(), 200);
}

/// Returns the longest wait.
async fn write_many(group: &Group, count: usize) -> Duration {
    let mut longest = Duration::ZERO;
    for _ in 0..count {
        let begun = Instant::now();
        write(group).await;
        longest = longest.max(begun.elapsed());
    }
    longest
}

#[tokio::test(start_paused = true)]
async fn the_standby_gets_entries_together_and_at_once_when_it_is_needed() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(3, timing()).await;
    let replicas = cluster.open_group(5).await;
    let group = &replicas[&1];
    let usual = write_many(group, 50).await;
    let (standby, other) = (3, 2);
    assert_eq!(group.standby(), Some(replicas[&standby].replica_id()));
    let counts = || [standby, other].map(|node| appends_to(&cluster, node));

    let before = counts();
    assert!(write_many(group, 200).await <= usual);
    let [few, all] = [0, 1].map(|at| counts()[at] - before[at]);
    assert!(few < 40 && all >= 200, "{few} and {all} requests");
    sleep(ms(120)).await;
    assert_eq!(replicas[&standby].commit_offset(), 250);

    for (is_slow, expected) in [(true, None), (false, group.standby())] {
        cluster.nodes[&other].peers.set_slow_disk(is_slow);
        sleep(ms(1000)).await;
        assert_eq!(group.standby(), expected);
    }

    // Before any ping or append has timed out.
    write_many(group, 50).await;
    links.cut(1, &[other], Fault::Freeze);
    let longest = write_many(group, 30).await;
    assert!(longest <= 4 * usual, "{longest:?}, usually {usual:?}");
}

struct Empty<const MAY_LAG: bool>;

impl<const MAY_LAG: bool> Machine for Empty<MAY_LAG> {
    fn followers_may_lag(&self) -> bool {
        MAY_LAG
    }

    fn fresh(&self) -> Box<dyn Machine> {
        Box::new(Self)
    }

    fn apply(&mut self, _batch: &StampedBatch) -> Bytes {
        Bytes::new()
    }

    fn snapshot(&self) -> Bytes {
        Bytes::new()
    }

    fn restore(&mut self, _snapshot: Bytes) -> Result<(), String> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_machine_is_paced_only_if_its_followers_may_lag() {
    let machines: [(MakeMachine, _); 2] = [
        (|_| Box::new(Empty::<true>), 100..150),
        (|_| Box::new(Empty::<false>), 300..u64::MAX),
    ];
    for (machine, expected) in machines {
        let cluster = Links::new(ms(2), 1000).cluster(3, timing()).await;
        let replicas = cluster.open_group_with(5, machine).await;
        let group = &replicas[&1];
        write_many(group, 100).await;
        // A coordinator confirms its leadership all the time, which must not end the pacing.
        group.linearize(deadline()).await.expect("it leads");
        let requests = || appends_to(&cluster, 2) + appends_to(&cluster, 3);
        let before = requests();
        write_many(group, 100).await;
        let sent = requests() - before;
        assert!(expected.contains(&sent), "{sent} requests");
        sleep(ms(120)).await;
        assert!(replicas.values().all(|group| group.commit_offset() == 200));
    }
}

#[tokio::test(start_paused = true)]
async fn a_crowded_node_sends_one_heartbeat_for_all_and_is_still_replaced() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(3, timing()).await;
    let mut all = join_all((1..=60).map(|id| cluster.open_group(id))).await;
    let stay_awake = async |all: &[Replicas], tenths| {
        for _ in 0..tenths {
            all.iter()
                .flat_map(Replicas::values)
                .for_each(|group| _ = group.wake());
            sleep(ms(100)).await;
        }
    };
    stay_awake(&all, 5).await;
    let before = appends_to(&cluster, 2);
    stay_awake(&all, 50).await;
    assert_eq!(appends_to(&cluster, 2), before);
    for replicas in &all {
        for (node, group) in replicas {
            let staleness = group.staleness(&cluster.nodes[node].peers);
            assert!(staleness.is_some_and(|age| age < ms(500)), "{staleness:?}");
            assert_eq!(group.epoch(), 1);
        }
    }
    // The leases have run out, and no heartbeat is sent to renew them. A write is an append and a commit notice.
    for replicas in &all {
        write(&replicas[&1]).await;
    }
    let requests = appends_to(&cluster, 2) - before;
    assert!(requests <= 2 * all.len() as u64, "{requests}");

    // One leader stops on a node that lives on.
    all[0].remove(&1).expect("the leader");
    let dropped = cluster.nodes[&1].groups.drop_group(1).await;
    dropped.expect("the replica is deleted");
    stay_awake(&all, 40).await;
    write(&leader(&all[0])).await;
    assert!(all[1..].iter().all(|replicas| replicas[&2].epoch() == 1));
}

#[tokio::test(start_paused = true)]
async fn a_few_partitions_in_steady_use_crowd_a_node_and_a_burst_does_not() {
    let cluster = Links::new(ms(2), 1000).cluster(3, timing()).await;
    let all = join_all((1..=3).map(|id| cluster.open_group(id))).await;
    let requests = || appends_to(&cluster, 2) + appends_to(&cluster, 3);
    // The pauses keep each replication stream from counting as busy.
    let requests_per_write = async |used: &[Replicas], rounds: usize| {
        let before = requests();
        for _ in 0..rounds {
            for _ in 0..3 {
                join_all(used.iter().map(|replicas| write(&replicas[&1]))).await;
                sleep(ms(10)).await;
            }
            sleep(ms(120)).await;
        }
        (requests() - before) as f64 / (3 * rounds * used.len()) as f64
    };
    sleep(ms(1000)).await;

    // Each follower gets an append and a commit notice.
    let two_partitions = requests_per_write(&all[..2], 20).await;
    assert!(two_partitions >= 4.0, "{two_partitions}");
    let burst = requests_per_write(&all, 4).await;
    assert!(burst >= 4.0, "{burst}");

    requests_per_write(&all, 4).await;
    let steady = requests_per_write(&all, 20).await;
    assert!(steady <= 2.0, "{steady}");
    for replicas in &all {
        let end = replicas[&1].commit_offset();
        assert!(replicas.values().all(|group| group.commit_offset() == end));
    }

    requests_per_write(&all[..2], 5).await;
    let two_again = requests_per_write(&all[..2], 20).await;
    assert!(two_again >= 4.0, "{two_again}");
    let mut groups = all.iter().flat_map(Replicas::values);
    assert!(groups.all(|group| group.epoch() == 1));
}

#[tokio::test(start_paused = true)]
async fn a_record_of_a_slow_topic_takes_few_calls() {
    const RECORDS: u64 = 48;
    let cluster = Links::new(ms(2), 1000).cluster(3, timing()).await;
    let all = join_all((1..=12).map(|id| cluster.open_group(id))).await;
    let calls = || {
        let peers = [2, 3].map(|node| cluster.nodes[&1].peers.get(NodeId(node)).expect("a peer"));
        let others = methods::ALL.iter().filter(|(id, _)| *id != methods::PING);
        let counts = others.flat_map(|(id, _)| {
            peers
                .iter()
                .map(|peer| peer.stats().method(*id).calls.get())
        });
        counts.sum::<u64>()
    };
    sleep(ms(1000)).await;
    let before = calls();
    for replicas in all.iter().cycle().take(RECORDS as usize) {
        tokio::join!(write(&replicas[&1]), sleep(ms(167)));
    }
    // An append and a commit notice for each follower, and a share of the node's heartbeats.
    let calls = calls() - before;
    println!("{calls} calls for {RECORDS} records");
    assert!((2 * RECORDS..=8 * RECORDS).contains(&calls), "{calls}");
    assert!(
        all.iter()
            .flat_map(Replicas::values)
            .all(|group| group.epoch() == 1)
    );
}

#[tokio::test(start_paused = true)]
async fn the_delayed_followers_shorter_logs_cost_a_failover_no_turn() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(3, timing()).await;
    let all = join_all((1..=100).map(|id| cluster.open_group(id))).await;
    let lags = |replicas: &Replicas| {
        replicas[&3].journal().next_offset() < replicas[&2].journal().next_offset()
    };
    let until = deadline();
    while !all.iter().all(lags) {
        assert!(Instant::now() < until, "node 3 is not delayed");
        join_all(all.iter().map(|replicas| write(&replicas[&1]))).await;
        sleep(ms(10)).await;
    }
    links.cut(1, &[2, 3], Fault::Refuse);
    let elected = || {
        all.iter()
            .filter(|replicas| replicas[&2].is_leader())
            .count()
    };
    while elected() == 0 && Instant::now() < until {
        sleep(ms(1)).await;
    }
    // A turn takes over 200 ms with so many elections.
    sleep(ms(100)).await;
    assert_eq!(elected(), all.len());
}

/// Node 1 is crowded, and has written to Raft group 5.
async fn crowded_leader() -> (TestCluster, Arc<Group>) {
    let cluster = Links::new(ms(2), 1000).cluster(3, timing()).await;
    cluster.nodes[&1].groups.set_max_awake_leaders(0);
    let group = Arc::clone(&cluster.open_group(5).await[&1]);
    write(&group).await;
    (cluster, group)
}

/// Their nodes still answer pings.
async fn drop_followers(cluster: &TestCluster) {
    for node in [2, 3] {
        let dropped = cluster.nodes[&node].groups.drop_group(5).await;
        dropped.expect("the replica is deleted");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_pings_renewed_confirms_no_read_and_ends_if_no_write_commits() {
    let (cluster, group) = crowded_leader().await;
    drop_followers(&cluster).await;
    for _ in 0..30 {
        group.wake();
        sleep(ms(100)).await;
    }
    let soon = || Instant::now() + ms(2000);
    let renewal = async {
        sleep(ms(20)).await;
        group.renew_lease(soon()).await
    };
    let (read, is_renewed) = tokio::join!(group.linearize(soon()), renewal);
    assert!(is_renewed && read.is_err(), "{is_renewed}, {read:?}");

    sleep(ms(2000)).await;
    let propose = || group.propose(batch(5, b"lost"), None, soon());
    let (first, second) = (propose().await, propose().await);
    assert!(matches!(first, Err(ProposeError::Unknown(_))), "{first:?}");
    assert!(
        matches!(second, Err(ProposeError::NotLeader { .. })),
        "{second:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_crowded_leader_is_stale_once_its_followers_answer_only_pings() {
    let (cluster, group) = crowded_leader().await;
    let staleness_after_3_s = async || {
        for _ in 0..30 {
            group.wake();
            sleep(ms(100)).await;
        }
        group.staleness(&cluster.nodes[&1].peers).expect("known")
    };
    assert_eq!(staleness_after_3_s().await, Duration::ZERO);
    drop_followers(&cluster).await;
    let staleness = staleness_after_3_s().await;
    assert!((ms(3000)..ms(4000)).contains(&staleness), "{staleness:?}");
}

#[tokio::test(start_paused = true)]
async fn sleep_counts_as_staleness_only_if_the_leader_lost_its_quorum() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(3, timing()).await;
    let replicas = cluster.open_group(5).await;
    let group = &replicas[&1];
    write(group).await;
    let staleness_on_waking = || {
        assert!(group.wake());
        group.staleness(&cluster.nodes[&1].peers).expect("known")
    };
    sleep(ms(20_000)).await;
    assert!(staleness_on_waking() < ms(200));
    sleep(ms(20_000)).await;
    links.cut(1, &[2, 3], Fault::Refuse);
    sleep(ms(2000)).await;
    assert!(staleness_on_waking() > ms(10_000));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_steps_down_in_its_sleep_is_replaced() {
    let cluster = Links::new(ms(2), 1000).cluster(3, timing()).await;
    let replicas = cluster.open_group(5).await;
    let group = &replicas[&1];
    write(group).await;
    sleep(ms(10_000)).await;
    assert!(replicas.values().all(|group| group.is_asleep()));
    // As after a transfer whose request was lost.
    let step_down = VoteRequest {
        vote: Vote::new(2, replicas[&2].replica_id()),
        last_log_id: group.with_metrics(|m| m.last_applied),
        leadership_transfer_from: Some(group.with_metrics(|m| m.vote)),
    };
    let answer = group.raft().vote(step_down).await.expect("running");
    assert!(answer.vote_granted);
    sleep(ms(8000)).await;
    write(&leader(&replicas)).await;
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
    let calls_to_the_dead = || {
        let peer = cluster.nodes[&2].peers.get(NodeId(1)).expect("a peer");
        peer.stats().method(methods::APPEND_ENTRIES).calls.get()
    };
    sleep(ms(10_000)).await;
    let before = calls_to_the_dead();
    sleep(ms(10_000)).await;
    assert_eq!(calls_to_the_dead(), before);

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
    let is_led = |replicas: &Replicas| replicas[&2].is_leader() || replicas[&3].is_leader();
    eventually!("every partition has a leader", all.iter().all(is_led)).await;
}
