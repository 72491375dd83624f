//! When leadership moves and when it must not. All times are simulated, and node 1 leads first.

use std::time::Duration;

use futures_util::future::join_all;
use imprint_proto::ids::NodeId;
use tokio::time::{Instant, sleep};

use super::super::integrity::eligibility::IneligibleReason;
use super::cluster::{batch, deadline};
use super::links::{Fault, Links, Replicas, ms, timing, write};

/// Idle times that leave a group awake, and asleep with its lease expired.
const AWAKE_AND_ASLEEP: [Duration; 2] = [ms(500), ms(8000)];

/// Waits for a leader other than node 1, writes there, and gives its node.
async fn successor(replicas: &Replicas) -> u64 {
    let found = || replicas.range(2..).find(|(_, group)| group.is_leader());
    let (node, group) = eventually!("another replica leads", found()).await;
    write(group).await;
    *node
}

#[tokio::test(start_paused = true)]
async fn restarted_followers_wait_for_no_lease_of_their_last_leader() {
    let mut cluster = Links::new(ms(2), 1000).cluster(3, timing()).await;
    write(&cluster.open_group(1).await[&1]).await;
    sleep(ms(200)).await;
    for node in [3, 2, 1] {
        cluster.stop(node).await;
    }
    let mut replicas = Replicas::new();
    for node in [2, 3] {
        cluster.start_node(node).await;
        replicas.insert(node, cluster.open_on(node, 1).await);
    }
    let opened = Instant::now();
    successor(&replicas).await;
    let (took, lease) = (opened.elapsed(), replicas[&2].lease_duration());
    assert!(took < lease * 3 / 2, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_dead_leader_is_replaced_in_one_election_as_soon_as_it_is_noticed() {
    for (nodes, fault, within) in [
        (3, Fault::Refuse, ms(60)),
        (5, Fault::Refuse, ms(60)),
        (3, Fault::Freeze, ms(1200)),
    ] {
        for idle in AWAKE_AND_ASLEEP {
            let links = Links::new(ms(2), 1000);
            let cluster = links.cluster(nodes, timing()).await;
            let all = join_all((1..=6).map(|id| cluster.open_group(id))).await;
            sleep(idle).await;
            let died = Instant::now();
            links.cut(1, &[2, 3, 4, 5], fault);
            let leaders = join_all(all.iter().map(successor)).await;
            assert!(died.elapsed() < within, "{fault:?}: {:?}", died.elapsed());
            assert!(leaders.iter().any(|node| *node != leaders[0]), "spread");
            sleep(ms(3000)).await;
            assert!(all.iter().all(|replicas| replicas[&2].epoch() == 2));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failover_skips_a_replica_that_lags_or_may_not_campaign() {
    for (skipped, lags) in [(2, true), (3, true), (2, false), (3, false)] {
        let links = Links::new(ms(2), 1000);
        let cluster = links.cluster(3, timing()).await;
        let replicas = cluster.open_group(5).await;
        sleep(ms(500)).await;
        match lags {
            true => links.block(1, skipped, Fault::Freeze),
            false => replicas[&skipped].set_ineligible(IneligibleReason::DamagedRange, true),
        }
        write(&replicas[&1]).await;
        let died = Instant::now();
        links.cut(1, &[2, 3], Fault::Refuse);
        assert_ne!(successor(&replicas).await, skipped);
        assert!(died.elapsed() < ms(100), "{:?}", died.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn followers_that_suspect_the_leader_one_at_a_time_do_not_unseat_it() {
    for idle in AWAKE_AND_ASLEEP {
        let links = Links::new(ms(2), 1000);
        let cluster = links.cluster(3, timing()).await;
        let replicas = cluster.open_group(5).await;
        for (follower, both_ways) in [(2, true), (3, true), (2, false), (3, false)] {
            sleep(idle).await;
            links.block(follower, 1, Fault::Refuse);
            if both_ways {
                links.block(1, follower, Fault::Refuse);
            }
            sleep(ms(12_000)).await;
            links.heal();
            sleep(ms(3000)).await;
            write(&replicas[&1]).await;
            assert!(replicas.values().all(|group| group.epoch() == 1));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_replaced_within_its_lease_confirms_no_read_and_commits_no_write() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(3, timing()).await;
    let replicas = cluster.open_group(5).await;
    sleep(ms(500)).await;
    for follower in [2, 3] {
        links.block(1, follower, Fault::Freeze);
        links.block(follower, 1, Fault::Refuse);
    }
    successor(&replicas).await;
    let old = &replicas[&1];
    assert!(
        old.is_leader() && !old.is_isolated_leader(),
        "it has not noticed"
    );
    let heal = async {
        sleep(ms(100)).await;
        links.heal();
    };
    let write = old.propose(batch(5, b"late"), None, deadline());
    let (read, written, ()) = tokio::join!(old.linearize(deadline()), write, heal);
    read.expect_err("it lacks an acknowledged write");
    written.expect_err("its term is over");
}

#[tokio::test(start_paused = true)]
async fn a_connected_majority_elects_though_the_old_leader_reaches_one_of_them() {
    for idle in AWAKE_AND_ASLEEP {
        let links = Links::new(ms(2), 1000);
        let cluster = links.cluster(5, timing()).await;
        let replicas = cluster.open_group(5).await;
        sleep(idle).await;
        links.cut(5, &[1, 2, 3, 4], Fault::Freeze);
        links.cut(1, &[3, 4], Fault::Freeze);
        let cut = Instant::now();
        // Reads must not keep node 2 loyal either.
        let reads = async {
            while replicas[&1]
                .linearize(Instant::now() + ms(50))
                .await
                .is_err()
            {
                sleep(ms(50)).await;
            }
        };
        tokio::select! {
            _ = successor(&replicas) => {}
            () = reads => panic!("a read was confirmed without a quorum"),
        }
        assert!(cut.elapsed() < ms(4000), "{:?}", cut.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_its_leader_cannot_dial_reports_itself_stale() {
    for idle in AWAKE_AND_ASLEEP {
        let links = Links::new(ms(2), 1000);
        let cluster = links.cluster(3, timing()).await;
        let replicas = cluster.open_group(5).await;
        sleep(idle).await;
        links.block(1, 3, Fault::Refuse);
        sleep(ms(4000)).await;
        let staleness = |id| {
            replicas[&id]
                .staleness(&cluster.nodes[&id].peers)
                .expect("known")
        };
        assert_eq!(staleness(1), ms(0));
        assert!(staleness(2) < ms(300) && staleness(3) >= ms(4000));
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_has_committed_nothing_yet_does_not_make_a_follower_fresh() {
    use openraft::async_runtime::watch::WatchReceiver;
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(3, timing()).await;
    let replicas = cluster.open_group(5).await;
    sleep(ms(500)).await;
    links.block(1, 3, Fault::Refuse);
    sleep(ms(4000)).await;
    let vote = replicas[&3].raft().metrics().borrow_watched().vote;
    replicas[&3].record_leader_commit(&vote, None);
    assert!(replicas[&3].staleness(&cluster.nodes[&3].peers) >= Some(ms(4000)));
}

#[tokio::test(start_paused = true)]
async fn leadership_is_not_offered_to_a_replica_that_lags_or_may_not_campaign() {
    let cluster = Links::new(ms(2), 1000).cluster(3, timing()).await;
    let replicas = cluster.open_group(5).await;
    replicas[&2].set_ineligible(IneligibleReason::DamagedRange, true);
    cluster.nodes[&3]
        .groups
        .io
        .space
        .set_level(crate::disk::SpaceLevel::Full);
    write(&replicas[&1]).await;
    for target in [2, 3] {
        assert!(!replicas[&1].transfer_leader(NodeId(target)).await);
        write(&replicas[&1]).await;
    }
    assert_eq!(replicas[&1].epoch(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_of_an_idle_group_to_a_restarted_follower_is_prompt() {
    for idle in AWAKE_AND_ASLEEP {
        let mut cluster = Links::new(ms(2), 1000).cluster(3, timing()).await;
        let replicas = cluster.open_group(5).await;
        write(&replicas[&1]).await;
        sleep(idle).await;
        cluster.stop(2).await;
        cluster.start_node(2).await;
        let target = cluster.open_on(2, 5).await;
        sleep(idle).await;
        let (term, began) = (replicas[&1].epoch(), Instant::now());
        assert!(replicas[&1].transfer_leader(NodeId(2)).await);
        eventually!("the target leads", target.is_leader()).await;
        assert!(began.elapsed() < ms(100), "{:?}", began.elapsed());
        assert_eq!(target.epoch(), term + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_transfer_ends_even_if_only_the_old_leader_can_lead() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(3, timing()).await;
    let replicas = cluster.open_group(5).await;
    replicas[&3].set_ineligible(IneligibleReason::DamagedRange, true);
    let old = &replicas[&1];
    assert!(old.transfer_leader(NodeId(2)).await);
    links.cut(2, &[1, 3], Fault::Refuse);
    let failed = Instant::now();
    eventually!("it leads again", old.is_leader() && old.epoch() > 1).await;
    write(old).await;
    assert!(failed.elapsed() < ms(2500), "{:?}", failed.elapsed());
}

#[tokio::test(start_paused = true)]
async fn replies_from_before_a_read_do_not_confirm_it() {
    let links = Links::new(ms(20), 1000);
    let cluster = links.cluster(3, timing()).await;
    let replicas = cluster.open_group(5).await;
    sleep(ms(500)).await;
    let old = &replicas[&1];
    let replace_and_read = async {
        // Both followers have answered the write, and neither reply has arrived.
        sleep(ms(16)).await;
        for follower in [2, 3] {
            links.block(1, follower, Fault::Freeze);
            links.block(follower, 1, Fault::Refuse);
        }
        successor(&replicas).await;
        assert!(
            old.is_leader() && !old.is_isolated_leader(),
            "it has not noticed"
        );
        // The first reply commits the write. openraft credits the second with the time of the commit notice.
        let deliver = async {
            sleep(ms(2)).await;
            links.heal();
            links.block(1, 3, Fault::Freeze);
            sleep(ms(2)).await;
            links.heal();
        };
        tokio::join!(old.linearize(deadline()), deliver).0
    };
    let early = old.propose(batch(5, b"early"), None, deadline());
    let (written, read) = tokio::join!(early, replace_and_read);
    written.expect("the delayed replies commit it");
    read.expect_err("it lacks an acknowledged write");
}

/// Waits until the nodes have acted on their reports, and returns the leader's node and term.
async fn leadership_with_slow_disks(slow: &[u64], idle: Duration) -> (Option<NodeId>, u64) {
    let cluster = Links::new(ms(2), 1000).cluster(3, timing()).await;
    let replicas = cluster.open_group(5).await;
    sleep(idle).await;
    let term = replicas[&3].epoch();
    for node in slow {
        cluster.nodes[node].peers.set_slow_disk(true);
        // Equally slow nodes notice it one after another.
        sleep(ms(100)).await;
    }
    sleep(ms(10_000)).await;
    (replicas[&3].leader(), replicas[&3].epoch() - term)
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_slow_disk_gives_way_only_to_a_fit_quorum() {
    for idle in AWAKE_AND_ASLEEP {
        let moved = leadership_with_slow_disks(&[1], idle).await;
        assert_eq!(moved, (Some(NodeId(2)), 1));
        for slow in [&[2][..], &[1, 2], &[1, 2, 3]] {
            let stayed = leadership_with_slow_disks(slow, idle).await;
            assert_eq!(stayed, (Some(NodeId(1)), 0), "{slow:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_sleeping_leader_that_cannot_be_dialled_learns_of_its_successor() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(3, timing()).await;
    let replicas = cluster.open_group(5).await;
    sleep(ms(8000)).await;
    assert!(replicas[&1].is_asleep());
    for follower in [2, 3] {
        links.block(follower, 1, Fault::Refuse);
    }
    successor(&replicas).await;
    sleep(ms(2000)).await;
    assert!(!replicas[&1].is_leader());
}
