//! Batches that check by themselves and are not the log's: another cluster has a partition of the same id.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use imprint_proto::ids::{NodeId, StorageId};

use super::super::{Group, OpenGroupError};
use super::cluster::{batch, deadline, elected, leader};
use super::repair::{Fixture, caught_up, check, until_whole, write, write_batches};
use crate::datadir::identity::{self, Identity};
use crate::offline::check::{Options, Verdict, locate};
use crate::offline::repair::plan;

const GROUP: u64 = 5;
/// The segment that is replaced.
const NTH: usize = 1;

/// A log with the same places in another cluster.
async fn foreign_segment() -> Vec<u8> {
    let other = Fixture::start().await;
    let replicas = other.cluster.open_group(GROUP).await;
    write(&leader(&replicas)).await;
    caught_up(&replicas).await;
    other.contents(1, NTH)
}

fn digest_of(segment: &std::path::Path) -> PathBuf {
    PathBuf::from(format!("{}.digest", segment.display()))
}

impl Fixture {
    /// A cluster with some sealed segments, and what the one of interest holds.
    async fn filled() -> (Fixture, Vec<u8>) {
        Self::filled_in(1).await
    }

    /// As above; its files say which cluster they belong to.
    async fn filled_in(cluster: u8) -> (Fixture, Vec<u8>) {
        let fixture = Fixture::start().await;
        for node in fixture.cluster.nodes.values() {
            node.groups.io.has_joined([cluster; 16]);
        }
        let replicas = fixture.cluster.open_group(GROUP).await;
        write(&leader(&replicas)).await;
        caught_up(&replicas).await;
        let right = fixture.contents(1, NTH);
        for group in replicas.values() {
            let journal = group.journal();
            let base = journal.segments()[NTH].base_offset;
            eventually!("it has the digest", journal.known_digest(base)).await;
        }
        (fixture, right)
    }

    /// Holds a node's segments against the others', as soon as those answer, until the one of interest is right.
    async fn prove_until_right(&self, node: u64, right: &[u8]) {
        eventually!(format!("node {node} has the right bytes"), {
            self.cluster.nodes[&node].groups.verify_segments().await;
            self.contents(node, NTH) == right
        })
        .await;
    }

    /// Puts other bytes into a segment's file while its node is down.
    async fn replace(&mut self, node: u64, bytes: &[u8], with_digest: bool) -> Arc<Group> {
        self.cluster.nodes[&node].groups.flush_checkpoints();
        self.cluster.kill(node).await;
        let path = self.segments(node)[NTH].clone();
        let replaced = self.disks[&node].rewrite(&path, |there| *there = bytes.to_vec());
        replaced.expect("it is there");
        if !with_digest {
            self.lose(node, &digest_of(&path));
        }
        self.revive(node).await;
        self.open(node).await.expect("its end is whole")
    }

    /// The segment of interest and its digest, as a node has them.
    fn with_digest(&self, node: u64) -> [Vec<u8>; 2] {
        let digest = digest_of(&self.segments(node)[NTH]);
        let digest = self.disks[&node].contents(&digest).expect("it is sealed");
        [self.contents(node, NTH), digest]
    }

    /// Puts both into the place of a node's own while it is down.
    async fn put(&mut self, node: u64, [segment, digest]: [Vec<u8>; 2]) -> Arc<Group> {
        self.cluster.kill(node).await;
        let path = self.segments(node)[NTH].clone();
        for (path, bytes) in [(digest_of(&path), digest), (path, segment)] {
            let replaced = self.disks[&node].rewrite(&path, |there| *there = bytes.clone());
            replaced.expect("it is there");
        }
        self.revive(node).await;
        self.cluster.nodes[&node].groups.io.has_joined([1; 16]);
        self.open(node).await.expect("its end is whole")
    }

    async fn until_right(&self, node: u64, right: &[u8]) {
        eventually!(
            format!("node {node} has the right bytes"),
            self.contents(node, NTH) == right
        )
        .await;
    }
}

/// Also where one bit of them is flipped: what is good of them is no better for that.
#[tokio::test(start_paused = true)]
async fn another_clusters_batches_are_never_served_and_never_kept_by_a_repair() {
    let foreign = foreign_segment().await;
    for flipped in [false, true] {
        let (mut fixture, right) = Fixture::filled().await;
        assert!(foreign.len() == right.len() && foreign != right);
        let mut bytes = foreign.clone();
        bytes[40_000] ^= u8::from(flipped);
        let group = fixture.replace(2, &bytes, true).await;
        let journal = group.journal();
        let base = journal.segments()[NTH].base_offset;
        // It may be repaired by now.
        if let Ok(read) = journal.read_stamped(base, u64::MAX, 0) {
            let first = read.batches[0].to_contiguous();
            assert!(right.starts_with(&first), "another log's batch was served");
        }
        fixture.until_right(2, &right).await;
        until_whole(group.journal()).await;
    }
}

/// What is written last has no digest, and a leader would hand it on.
#[tokio::test(start_paused = true)]
async fn another_clusters_last_segment_is_replaced_before_anybody_hears_of_it() {
    let (other, _) = Fixture::filled().await;
    let (mut fixture, _) = Fixture::filled().await;
    let last = fixture.segments(1).len() - 1;
    let (foreign, right) = (other.contents(1, last), fixture.contents(1, last));
    fixture.cluster.nodes[&1].groups.flush_checkpoints();
    let path = fixture.segments(1)[last].clone();
    fixture.cluster.kill(1).await;
    let replaced = fixture.disks[&1].rewrite(&path, |there| *there = foreign.clone());
    replaced.expect("it is there");
    fixture.revive(1).await;
    let opened = fixture.open(1).await;
    assert!(matches!(opened, Err(OpenGroupError::Damaged { .. })));
    fixture.until_equal(&[1, 2, 3]).await;
    let len = right.iter().rposition(|byte| *byte != 0).expect("batches");
    assert!(fixture.contents(1, last)[..len] == right[..len]);
}

/// They are good in themselves, and younger than what the others can give for the last one.
#[tokio::test(start_paused = true)]
async fn all_segments_of_a_younger_cluster_are_replaced_by_what_the_others_have() {
    let (mut fixture, _) = Fixture::filled().await;
    let (other, _) = Fixture::filled().await;
    fixture.cluster.nodes[&2].groups.flush_checkpoints();
    fixture.cluster.kill(2).await;
    for (nth, path) in fixture.segments(2).iter().enumerate() {
        let foreign = other.contents(1, nth);
        let replaced = fixture.disks[&2].rewrite(path, |there| *there = foreign.clone());
        replaced.expect("it is there");
    }
    fixture.revive(2).await;
    let opened = fixture.open(2).await;
    assert!(matches!(opened, Err(OpenGroupError::Damaged { .. })));
    fixture.until_equal(&[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn without_its_digest_a_segment_is_held_against_the_others_at_once() {
    let foreign = foreign_segment().await;
    let (mut fixture, right) = Fixture::filled().await;
    let mut flipped = right.clone();
    flipped[40_000] ^= 1;
    for bytes in [foreign, flipped] {
        let group = fixture.replace(3, &bytes, false).await;
        fixture.prove_until_right(3, &right).await;
        until_whole(group.journal()).await;
        fixture.cluster.nodes[&3].groups.verify_segments().await;
        assert_eq!(group.journal().unverified_segments(), [0_u64; 0]);
        let base = group.journal().segments()[NTH].base_offset;
        assert!(group.journal().known_digest(base).is_some());
    }
}

/// As a restored backup may bring it.
#[tokio::test(start_paused = true)]
async fn a_foreign_segment_that_brings_its_digest_is_found_too() {
    let (other, _) = Fixture::filled_in(2).await;
    let (mut fixture, right) = Fixture::filled_in(1).await;
    let group = fixture.put(3, other.with_digest(1)).await;
    let base = group.journal().segments()[NTH].base_offset;
    check(group.journal(), base);
    fixture.prove_until_right(3, &right).await;
}

/// A start would refuse it.
#[tokio::test(start_paused = true)]
async fn another_nodes_state_log_is_told_offline() {
    let (mut fixture, _) = Fixture::filled().await;
    for node in 1..=3 {
        fixture.cluster.nodes[&node].groups.flush_checkpoints();
        fixture.cluster.kill(node).await;
    }
    let data = fixture.cluster.path_of(2);
    let identity = Identity {
        cluster_id: Some([1; 16]),
        node_id: NodeId(2),
        storage_id: StorageId([2; 16]),
        incarnation: 1,
        starts: vec![1],
    };
    identity::store(&fixture.disks[&2], &data, &identity).expect("written");
    let options = Options {
        quick: true,
        formation: &|_| Ok(String::new()),
        meta: &|_| None,
        progress: &|_| {},
    };
    let look = || {
        let place = locate(&fixture.disks[&2], &data).expect("a data directory");
        let report = crate::offline::check::check(&fixture.disks[&2], &place, &options);
        let report = report.expect("readable");
        assert_eq!(plan(&report, None), [], "a repair goes by the state log");
        let damaged: Vec<String> = report
            .of(Verdict::Damaged)
            .map(|i| i.found.clone())
            .collect();
        damaged.join("; ")
    };
    assert_eq!(look(), "");
    for copy in ["state/a.log", "state/b.log"] {
        let other = fixture.cluster.path_of(3).join(copy);
        let other = fixture.disks[&3].contents(&other).expect("it is there");
        let replaced = fixture.disks[&2].rewrite(&data.join(copy), |there| *there = other.clone());
        replaced.expect("it is there");
    }
    let found = look();
    assert!(found.contains("lives on node 3"), "{found}");
}

/// Who seemed to be alone would take what it has for right. On one thread nothing else runs before this looks.
#[tokio::test(start_paused = true)]
async fn a_replica_knows_the_others_from_the_moment_it_is_open() {
    let (mut fixture, _) = Fixture::filled().await;
    fixture.cluster.kill(2).await;
    fixture.revive(2).await;
    let group = fixture.open(2).await.expect("its end is whole");
    assert_eq!(group.members().len(), 3);
}

/// Nothing tells which of them is right, but whoever runs the cluster has to hear of it.
#[tokio::test(start_paused = true)]
async fn replicas_that_all_differ_say_so_until_most_agree() {
    let (mut fixture, right) = Fixture::filled().await;
    for node in [2, 3] {
        let (other, _) = Fixture::filled().await;
        fixture.put(node, other.with_digest(1)).await;
    }
    let groups = Arc::clone(&fixture.cluster.nodes[&1].groups);
    let group = groups.get(GROUP).expect("it is open");
    let base = group.journal().segments()[NTH].base_offset;
    let digest = group.journal().known_digest(base).expect("it is sealed");
    let compared = async || {
        groups.compare_with_replicas(&group, &[digest]).await;
        group.disputed()
    };
    eventually!("it is disputed", compared().await, |it| *it == [base]).await;
    fixture.put(3, fixture.with_digest(1)).await;
    let verified = async || {
        groups.verify_segments().await;
        group.disputed()
    };
    eventually!("two of three agree", verified().await, Vec::is_empty).await;
    assert!(fixture.contents(1, NTH) == right);
}

/// The first one asked holds a foreign copy that nobody has noticed.
#[tokio::test(start_paused = true)]
async fn a_repair_doesnt_take_a_foreign_copy_from_another_replica() {
    let foreign = foreign_segment().await;
    let (mut fixture, right) = Fixture::filled().await;
    fixture.replace(1, &foreign, false).await;
    fixture.rot(3, NTH, 40_000);
    let groups = &fixture.cluster.nodes[&3].groups;
    let group = groups.get(GROUP).expect("it is open");
    let base = group.journal().segments()[NTH].base_offset;
    check(group.journal(), base);
    until_whole(group.journal()).await;
    fixture.until_right(3, &right).await;
}

#[tokio::test(start_paused = true)]
async fn a_digest_that_is_another_clusters_doesnt_keep_a_segment_from_being_read() {
    let (mut fixture, right) = Fixture::filled().await;
    let digest = {
        let (other, _) = Fixture::filled().await;
        let digest = digest_of(&other.segments(1)[NTH]);
        other.disks[&1].contents(&digest).expect("it is sealed")
    };
    fixture.cluster.kill(2).await;
    let path = digest_of(&fixture.segments(2)[NTH]);
    let replaced = fixture.disks[&2].rewrite(&path, |there| *there = digest.clone());
    replaced.expect("it is there");
    fixture.revive(2).await;
    let group = fixture.open(2).await.expect("its end is whole");
    let base = group.journal().segments()[NTH].base_offset;
    check(group.journal(), base);
    assert!(group.journal().is_damaged());
    until_whole(group.journal()).await;
    fixture.until_right(2, &right).await;
}

/// Nobody can repair it, and writes don't need it.
#[tokio::test(start_paused = true)]
async fn what_is_bad_everywhere_doesnt_keep_a_log_from_being_written() {
    let (mut fixture, _) = Fixture::filled().await;
    for node in 1..=3 {
        fixture.rot(node, NTH, 40_000);
    }
    for node in 1..=3 {
        let groups = &fixture.cluster.nodes[&node].groups;
        groups.flush_checkpoints();
        let group = groups.get(GROUP).expect("it is open");
        let base = group.journal().segments()[NTH].base_offset;
        check(group.journal(), base);
        assert!(group.journal().is_damaged());
    }
    for node in 1..=3 {
        fixture.cluster.kill(node).await;
    }
    for node in 1..=3 {
        fixture.revive(node).await;
    }
    let mut replicas = BTreeMap::new();
    for node in 1..=3 {
        replicas.insert(node, fixture.open(node).await.expect("its end is whole"));
    }
    write_batches(&elected(&replicas).await, 3, 100).await;
    eventually!(
        within = Duration::from_secs(40),
        "each says that nobody could give it",
        [1, 2, 3].map(|node| replicas[&node].unrepaired()),
        |said| said[0].contains("no replica gave") && !said.iter().any(String::is_empty)
    )
    .await;
    let leading = leader(&replicas);
    let stored = leading.propose(batch(GROUP, b"on"), None, deadline());
    stored.await.expect("it still leads");
}
