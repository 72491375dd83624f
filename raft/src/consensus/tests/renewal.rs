//! Replicas whose volume was lost and that come back on an empty one, on simulated disks.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::super::integrity::eligibility::IneligibleReason;
use super::super::{Group, GroupsConfig, OpenGroupError};
use super::cluster::{TestCluster, all_commit, batch, deadline, elected, io_on, leader};
use crate::disk::sim::{Call, Loss};
use crate::disk::{Io, SimDisk, SpaceLevel};
use crate::journal::VoteRecord;

const GROUP: u64 = 5;
/// Of the groups that may have been on the lost volume.
const BELOW: u64 = 9;

/// Nodes 1..=n with a group, and the disk of each.
struct World {
    cluster: TestCluster,
    disks: BTreeMap<u64, SimDisk>,
    replicas: BTreeMap<u64, Arc<Group>>,
}

impl World {
    async fn start(n: u64) -> World {
        let disks: BTreeMap<u64, SimDisk> = (1..=n).map(|id| (id, SimDisk::new())).collect();
        let io = |id: u64| io_on(&disks[&id]);
        let cluster = TestCluster::start_on(n, GroupsConfig::default(), io).await;
        let replicas = cluster.open_group(GROUP).await;
        World {
            cluster,
            disks,
            replicas,
        }
    }

    async fn write(&self, text: &[u8]) {
        let leader = leader(&self.replicas);
        let proposed = leader.propose(batch(GROUP, text), None, deadline());
        proposed.await.expect("a majority is up");
    }

    fn follower(&self) -> u64 {
        let mut replicas = self.replicas.iter();
        let following = replicas.find(|(_, group)| !group.is_leader());
        *following.expect("not all lead").0
    }

    fn leading(&self) -> u64 {
        let mut replicas = self.replicas.iter();
        *replicas
            .find(|(_, group)| group.is_leader())
            .expect("one leads")
            .0
    }

    fn term_of(&self, id: u64) -> u64 {
        self.replicas[&id]
            .journal()
            .vote()
            .map_or(0, |vote| vote.term)
    }

    async fn stop(&mut self, id: u64) {
        self.cluster.stop(id).await;
        self.replicas.remove(&id);
    }

    async fn start_node(&mut self, id: u64) {
        let io = io_on(&self.disks[&id]);
        self.cluster.restart(id, GroupsConfig::default(), io).await;
    }

    /// Starts a stopped node and its replica again on what its disk has.
    async fn start_again(&mut self, id: u64) {
        self.start_node(id).await;
        let group = self.cluster.open_on(id, GROUP).await;
        self.replicas.insert(id, group);
    }

    fn replace_disk(&mut self, id: u64) {
        self.disks.insert(id, SimDisk::new());
        self.cluster.lost_below.insert(id, BELOW);
    }

    /// Takes a node's volume away and starts it on an empty one in its place.
    async fn lose_volume(&mut self, id: u64) {
        self.stop(id).await;
        self.replace_disk(id);
        self.start_node(id).await;
        self.open_renewed(id).await;
    }

    /// Has a renewed replica opened as soon as that may be.
    async fn open_renewed(&self, id: u64) {
        let spec = self.cluster.spec(GROUP, id);
        let opened = self.cluster.nodes[&id].groups.open_group(spec).await;
        let waits = matches!(opened, Err(OpenGroupError::Renewing { .. }));
        assert!(waits || opened.is_ok(), "{opened:?}");
    }

    fn opened(&self, id: u64) -> Option<Arc<Group>> {
        self.cluster.nodes[&id].groups.get(GROUP)
    }

    async fn wait_opened(&mut self, id: u64) -> Arc<Group> {
        let group = self.cluster.nodes[&id].groups.wait_open(GROUP).await;
        self.replicas.insert(id, Arc::clone(&group));
        group
    }

    /// The replica is as any other, and has all that is committed.
    async fn wait_brought_on(&mut self, id: u64, end: u64) {
        let group = self.wait_opened(id).await;
        eventually!("it is as any other", group.may_lead()).await;
        assert!(!group.is_renewing());
        eventually!("it has everything", group.commit_offset(), |it| *it >= end).await;
        assert_eq!(group.journal().start_offset(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_wiped_replica_takes_a_later_term_and_is_brought_on() {
    let mut world = World::start(3).await;
    for _ in 0..20 {
        world.write(&[7; 8 << 10]).await;
    }
    let (wiped, leading) = (world.follower(), world.leading());
    let voted = world.term_of(leading);
    world.lose_volume(wiped).await;
    world.wait_brought_on(wiped, 20).await;
    assert!(
        world.term_of(wiped) > voted,
        "its new vote is above all it may have given"
    );
    elected(&world.replicas).await;
    world.write(b"goes on").await;
    all_commit(&world.replicas, 21).await;

    // It is an ordinary replica from now on: with it and one other there is a majority.
    world.stop(leading).await;
    elected(&world.replicas).await;
    world.write(b"two are enough").await;

    // A restart needs nobody's word any more.
    let other = *world
        .replicas
        .keys()
        .find(|id| **id != wiped)
        .expect("two are left");
    world.stop(other).await;
    world.stop(wiped).await;
    world.start_again(wiped).await;
    assert!(world.replicas[&wiped].may_lead());
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_reopened_while_its_end_was_recorded_is_brought_on() {
    let mut world = World::start(3).await;
    world.write(b"before").await;
    let wiped = world.follower();
    world.lose_volume(wiped).await;
    world.wait_brought_on(wiped, 1).await;
    // As `restrict_if_replaced` leaves a replica that opens just before the marker changes.
    world.replicas[&wiped].set_ineligible(IneligibleReason::ReplacedVolume, true);
    world.wait_brought_on(wiped, 1).await;
}

#[tokio::test(start_paused = true)]
async fn what_was_acknowledged_with_the_lost_volume_survives_its_election() {
    let mut world = World::start(3).await;
    world.write(b"everywhere").await;
    let leading = world.leading();
    let others: Vec<u64> = (1..=3).filter(|id| *id != leading).collect();
    let (lags, wiped) = (others[0], others[1]);
    all_commit(&world.replicas, 1).await;
    world.stop(lags).await;
    world.write(b"on two of three").await;
    world.stop(leading).await;
    world.start_again(lags).await;

    // The one that lags and the wiped one are a majority that knows nothing of the second message.
    world.lose_volume(wiped).await;
    let config = GroupsConfig::default();
    tokio::time::sleep(config.election_timeout_max * 3).await;
    assert!(
        !world.replicas[&lags].is_leader(),
        "it got the wiped replica's vote"
    );
    assert!(
        world.opened(wiped).is_none(),
        "it did not wait for all others"
    );
    let waits = world.cluster.nodes[&wiped].groups.down_groups();
    assert!(
        waits[0]
            .state
            .contains(&format!("node {leading} has not said")),
        "{waits:?}"
    );

    world.start_again(leading).await;
    world.wait_brought_on(wiped, 2).await;
    let lagging = Arc::clone(&world.replicas[&lags]);
    eventually!("all have it", lagging.commit_offset(), |it| *it == 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_not_brought_on_yet_elects_nobody() {
    let mut world = World::start(3).await;
    world.write(b"everywhere").await;
    let leading = world.leading();
    let others: Vec<u64> = (1..=3).filter(|id| *id != leading).collect();
    let (lags, wiped) = (others[0], others[1]);
    all_commit(&world.replicas, 1).await;
    world.stop(lags).await;
    world.write(b"on two of three").await;
    world.start_again(lags).await;
    // The one that lags can't be brought on: it takes no data.
    let space = Arc::clone(&world.cluster.nodes[&lags].groups.io.space);
    space.set_level(SpaceLevel::Full);
    // Nor can the wiped one, though it opens.
    world.stop(wiped).await;
    world.replace_disk(wiped);
    world.start_node(wiped).await;
    let groups = Arc::clone(&world.cluster.nodes[&wiped].groups);
    groups.io.space.set_level(SpaceLevel::Full);
    world.open_renewed(wiped).await;
    let renewed = world.wait_opened(wiped).await;
    world.stop(leading).await;
    space.set_level(SpaceLevel::Enough);
    let config = GroupsConfig::default();
    let vote = renewed.journal().vote();
    for _ in 0..2 {
        tokio::time::sleep(config.election_timeout_max * 2).await;
        assert!(
            !world.replicas[&lags].is_leader(),
            "it got the wiped replica's vote"
        );
        // A restart in between changes nothing of that.
        world.stop(wiped).await;
        world.disks[&wiped].crash(3, Loss::DropAll);
        world.start_node(wiped).await;
        world.open_renewed(wiped).await;
        let again = world.wait_opened(wiped).await;
        assert!(again.is_renewing());
        assert_eq!(again.journal().vote(), vote, "it voted");
    }
    world.start_again(leading).await;
    world.wait_brought_on(wiped, 2).await;
}

#[tokio::test(start_paused = true)]
async fn two_wiped_of_three_stay_down_and_say_so() {
    let mut world = World::start(3).await;
    world.write(b"everywhere").await;
    world.lose_volume(2).await;
    // Not brought on before the next one is lost.
    world.stop(2).await;
    world.replace_disk(2);
    world.stop(3).await;
    world.replace_disk(3);
    for id in [2, 3] {
        world.start_node(id).await;
        world.open_renewed(id).await;
    }
    let says = |world: &World, id: u64, about: u64| {
        let waits = world.cluster.nodes[&id].groups.down_groups();
        waits[0]
            .state
            .contains(&format!("node {about} has not said"))
    };
    eventually!(
        "each names the other",
        says(&world, 2, 3) && says(&world, 3, 2)
    )
    .await;
    let config = GroupsConfig::default();
    tokio::time::sleep(config.election_timeout_max * 2).await;
    assert!(world.opened(2).is_none() && world.opened(3).is_none());
    // Nothing is committed meanwhile: what the two acknowledged is not known.
    let soon = tokio::time::Instant::now() + config.election_timeout_max;
    let alone = world.replicas[&1].propose(batch(GROUP, b"no"), None, soon);
    assert!(alone.await.is_err());
    assert_eq!(world.replicas[&1].commit_offset(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_wiped_half_of_a_pair_comes_back() {
    for lost in [1, 2] {
        let mut world = World::start(2).await;
        for _ in 0..3 {
            world.write(b"on both").await;
        }
        world.lose_volume(lost).await;
        world.wait_brought_on(lost, 3).await;
        elected(&world.replicas).await;
        world.write(b"goes on").await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_replica_waits_for_its_volume() {
    let mut world = World::start(1).await;
    world.write(b"here only").await;
    world.lose_volume(1).await;
    let groups = Arc::clone(&world.cluster.nodes[&1].groups);
    eventually!("it says why", groups.down_groups(), |down| {
        down[0].state.contains("only replica")
    })
    .await;
    assert!(world.opened(1).is_none());
    // What was made after the loss is nobody's past.
    let spec = world.cluster.spec(BELOW, 1);
    let fresh = groups.open_group(spec).await.expect("a new group");
    eventually!("it leads the new group", fresh.is_leader()).await;
}

#[tokio::test(start_paused = true)]
async fn a_vote_given_and_forgotten_is_not_given_again() {
    let mut world = World::start(3).await;
    world.write(b"everywhere").await;
    let (candidate, wiped) = (world.leading(), world.follower());
    // The candidate of a term far ahead: its own vote is durable, the wiped replica may have given it its own.
    let ahead = VoteRecord {
        term: 40,
        voted_for: Some(100 + candidate),
        committed: false,
    };
    world.stop(wiped).await;
    world.replace_disk(wiped);
    let journal = Arc::clone(world.replicas[&candidate].journal());
    journal.save_vote(ahead).await.expect("a live disk");
    world.stop(candidate).await;
    world.start_again(candidate).await;
    world.start_node(wiped).await;
    world.open_renewed(wiped).await;
    let renewed = world.wait_opened(wiped).await;
    let term = renewed.journal().vote().map_or(0, |vote| vote.term);
    assert!(term > 40, "term {term}");
    world.wait_brought_on(wiped, 1).await;
}

/// Whoever wanted it open was told to wait.
#[tokio::test(start_paused = true)]
async fn a_replica_that_does_not_open_at_its_time_is_tried_again() {
    let mut world = World::start(3).await;
    world.write(b"everywhere").await;
    let wiped = world.follower();
    world.stop(wiped).await;
    world.replace_disk(wiped);
    world.start_node(wiped).await;
    let failed = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&failed);
    let of_group = crate::journal::group_dir(&world.cluster.path_of(wiped), GROUP);
    world.disks[&wiped].set_fault(Some(Box::new(move |call, path: &Path| {
        let opens = call == Call::Open && path.starts_with(&of_group);
        let fails = opens && count.fetch_add(1, Ordering::SeqCst) == 0;
        fails.then(|| std::io::Error::other("too many open files"))
    })));
    world.open_renewed(wiped).await;
    world.wait_brought_on(wiped, 1).await;
    assert!(failed.load(Ordering::SeqCst) > 1);
}

/// Fails every change of the disk from the one numbered `from` on: what a kill in the middle leaves.
fn die_at(disk: &SimDisk, from: usize) -> Arc<AtomicUsize> {
    let seen = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&seen);
    disk.set_fault(Some(Box::new(move |call, _: &Path| {
        let changes = matches!(call, Call::Create | Call::Write | Call::Sync | Call::Rename);
        let dies = changes && count.fetch_add(1, Ordering::SeqCst) >= from;
        dies.then(|| std::io::Error::other("killed here"))
    })));
    seen
}

#[tokio::test(start_paused = true)]
async fn killed_at_any_step_it_comes_back() {
    let mut world = World::start(3).await;
    for _ in 0..8 {
        world.write(&[9; 16 << 10]).await;
    }
    let wiped = world.follower();
    let mut from = 0;
    loop {
        world.stop(wiped).await;
        world.disks.insert(wiped, SimDisk::new());
        world.cluster.lost_below.remove(&wiped);
        world.start_node(wiped).await;
        let groups = Arc::clone(&world.cluster.nodes[&wiped].groups);
        let io: Io = groups.io.clone();
        let seen = die_at(&world.disks[&wiped], from);
        let mut survived = false;
        if groups.begin(Some(BELOW)).await.is_ok() {
            world.open_renewed(wiped).await;
            let done = || {
                let open = world.opened(wiped);
                open.is_some_and(|g| g.may_lead() && g.commit_offset() >= 8)
            };
            eventually!(
                "it is done or dead",
                done() || io.has_failed() || seen.load(Ordering::SeqCst) > from + 3
            )
            .await;
            survived = done();
        }
        world.cluster.lost_below.insert(wiped, BELOW);
        world.stop(wiped).await;
        world.disks[&wiped].set_fault(None);
        world.disks[&wiped].crash(from as u64, Loss::DropAll);
        world.start_node(wiped).await;
        world.open_renewed(wiped).await;
        world.wait_brought_on(wiped, 8).await;
        if survived {
            break;
        }
        from += 1 + from / 3;
    }
    assert!(from > 12, "it was never killed in the middle: {from}");
}
