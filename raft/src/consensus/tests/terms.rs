//! When terms change: not for a follower with a slow disk, and at once after a split vote.

use std::path::Path;
use std::time::Duration;

use super::super::GroupsConfig;
use super::cluster::{TestCluster, batch, deadline, disks, leader};
use super::links::{Fault, Links, ms, timing};
use crate::disk::sim::Call;

const GROUP: u64 = 5;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_follower_whose_syncs_take_long_follows_and_disturbs_nobody() {
    let disks = disks();
    let config = GroupsConfig::default();
    let cluster = TestCluster::start_threaded(3, config.clone(), |id| disks[&id].clone()).await;
    let replicas = cluster.open_group(GROUP).await;
    let leading = leader(&replicas);
    let slow = *replicas
        .iter()
        .find(|(_, group)| !group.is_leader())
        .expect("two of three follow")
        .0;
    disks[&slow].set_fault(Some(Box::new(|call, _: &Path| {
        if call == Call::Sync {
            std::thread::sleep(Duration::from_millis(200));
        }
        None
    })));
    let term = leading.epoch();
    let end = tokio::time::Instant::now() + config.election_timeout_max * 3;
    let mut written = 0;
    while tokio::time::Instant::now() < end {
        let proposed = leading.propose(batch(GROUP, &[7; 1000]), None, deadline());
        proposed.await.expect("two of three are fast");
        written += 1;
    }
    assert_eq!(leading.epoch(), term);
    assert!(replicas.values().all(|group| group.epoch() == term));
    disks[&slow].set_fault(None);
    eventually!(
        within = Duration::from_secs(30),
        "it has caught up",
        replicas[&slow].commit_offset(),
        |it| *it == written
    )
    .await;
    assert_eq!(leading.epoch(), term);
}

#[tokio::test(start_paused = true)]
async fn a_split_vote_between_the_two_survivors_is_resolved_at_once() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(3, timing()).await;
    let replicas = cluster.open_group(GROUP).await;
    tokio::time::sleep(ms(500)).await;
    links.cut(1, &[2, 3], Fault::Refuse);
    // Both notice the crash, and campaign before they hear from each other.
    links.cut(2, &[3], Fault::Freeze);
    tokio::time::sleep(ms(10)).await;
    let died = tokio::time::Instant::now();
    for id in [2, 3] {
        replicas[&id]
            .raft()
            .trigger()
            .elect(false)
            .await
            .expect("it runs");
    }
    tokio::time::sleep(ms(5)).await;
    links.heal();
    links.cut(1, &[2, 3], Fault::Refuse);
    eventually!("the higher id leads", replicas[&3].is_leader()).await;
    assert_eq!(replicas[&3].epoch(), 3);
    assert!(died.elapsed() < ms(60), "{:?}", died.elapsed());
}
