//! Repairs in which a batch has one intact copy, in a segment that is damaged too.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::cluster::{deadline, leader};
use super::repair::{Fixture, caught_up, check, follower, until_whole, write, write_batches};
use crate::disk::sim::Call;
use crate::journal::integrity::damage::Sidecar;

const GROUP: u64 = 5;
/// A header byte that must be zero.
const RESERVED_BYTE: u64 = 152;
const LENGTH_FIELD: std::ops::Range<usize> = 32..40;

impl Fixture {
    /// A cluster with some closed segments, and the bytes of the first.
    async fn with_closed_segments() -> (Fixture, Vec<u8>) {
        let fixture = Fixture::start().await;
        let replicas = fixture.cluster.open_group(GROUP).await;
        write(&leader(&replicas)).await;
        caught_up(&replicas).await;
        for group in replicas.values() {
            eventually!("it has the digest", group.journal().known_digest(0)).await;
        }
        let right = fixture.contents(1, 0);
        (fixture, right)
    }

    /// Damages the header of a batch of the first segment.
    fn rot_batch(&self, node: u64, nth: u64) {
        let length = &self.contents(node, 0)[LENGTH_FIELD];
        let len = u64::from_le_bytes(length.try_into().expect("eight bytes"));
        self.rot(node, 0, nth * len + RESERVED_BYTE);
    }

    /// Damages these batches of each node's first segment, takes its digest, and restarts the nodes.
    async fn damage_without_digests(&mut self, batches: [&[u64]; 3]) {
        for (node, batches) in (1..).zip(batches) {
            self.cluster.kill(node).await;
            for batch in batches {
                self.rot_batch(node, *batch);
            }
            self.lose(node, &Sidecar::Digest.path(&self.segments(node)[0]));
        }
        for node in 1..=3 {
            self.revive(node).await;
        }
        for node in 1..=3 {
            check(self.cluster.open_on(node, GROUP).await.journal(), 0);
        }
    }

    async fn until_all_have(&self, right: &[u8]) {
        for node in 1..=3 {
            eventually!(
                within = Duration::from_secs(120),
                format!("node {node} has the right bytes"),
                self.contents(node, 0).starts_with(right),
                |it| *it
            )
            .await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn segments_without_digests_complete_each_other() {
    let in_the_middle: [&[u64]; 3] = [&[2, 3], &[2, 4], &[1, 3, 4]];
    // The only first batch is in a copy that is damaged right after it.
    let at_the_start: [&[u64]; 3] = [&[0, 1], &[0, 2], &[1, 2]];
    for batches in [in_the_middle, at_the_start] {
        let (mut fixture, right) = Fixture::with_closed_segments().await;
        fixture.damage_without_digests(batches).await;
        fixture.until_all_have(&right).await;
    }
}

#[tokio::test(start_paused = true)]
async fn another_logs_segment_is_no_last_copy() {
    for (lost, is_older) in [(0, true), (0, false), (2, true), (2, false)] {
        let first = Fixture::with_closed_segments().await;
        let second = Fixture::with_closed_segments().await;
        let ((mut fixture, _), (_, foreign)) = match is_older {
            true => (second, first),
            false => (first, second),
        };
        let replace = |there: &mut Vec<u8>| *there = foreign.clone();
        let replaced = fixture.disks[&3].rewrite(&fixture.segments(3)[0], replace);
        replaced.expect("it is there");
        fixture
            .damage_without_digests([&[lost], &[lost], &[lost + 1]])
            .await;
        let damaged = fixture.contents(1, 0);
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert!(fixture.contents(1, 0) == damaged, "{lost}, {is_older}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_error_that_has_passed_hides_no_batch_from_a_repair() {
    let (fixture, right) = Fixture::with_closed_segments().await;
    let journals = [1, 2, 3].map(|node| {
        let group = fixture.cluster.nodes[&node].groups.get(GROUP);
        Arc::clone(group.expect("it is open").journal())
    });
    for (node, journal) in (1..).zip(&journals) {
        fixture.rot_batch(node, node);
        let segment = fixture.segments(node)[0].clone();
        fixture.disks[&node].set_fault(Some(Box::new(move |call, path| {
            let fails = call == Call::Open && path == segment;
            fails.then(|| io::Error::from_raw_os_error(libc::EIO))
        })));
        check(journal, 0);
        fixture.disks[&node].set_fault(None);
        assert_eq!(journal.damage()[0].from_offset, 0);
    }
    for journal in &journals {
        until_whole(journal).await;
    }
    fixture.until_all_have(&right).await;
}

#[tokio::test(start_paused = true)]
async fn no_log_is_reset_while_the_leader_cannot_read_the_trimmed_range_either() {
    let mut fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    let leading = leader(&replicas);
    write_batches(&leading, 14, 4 << 10).await;
    leading.trim(8, deadline()).await.expect("all are up");
    caught_up(&replicas).await;
    let right = fixture.contents(1, 0)[..50_000].to_vec();
    let down = follower(&replicas);
    drop((leading, replicas));
    for node in 1..=3 {
        fixture.cluster.nodes[&node].groups.flush_checkpoints();
    }
    fixture.cluster.kill(down).await;
    // The others can serve batch 3 only after they have fetched batch 1 from the replica that is down.
    for node in 1..=3 {
        fixture.rot_batch(node, if node == down { 3 } else { 1 });
    }
    fixture.revive(down).await;
    fixture.open(down).await.expect_err("it is damaged");
    fixture.until_all_have(&right).await;
    fixture.until_equal(&[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn an_error_after_a_digest_was_written_keeps_no_segment_from_being_replicated() {
    let fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    let mut follows_digest = false;
    fixture.disks[&1].set_fault(Some(Box::new(move |call, path| {
        let fails = call == Call::SyncDir && std::mem::take(&mut follows_digest);
        follows_digest |= call == Call::Rename && path.to_string_lossy().contains(".digest");
        fails.then(|| io::Error::from_raw_os_error(libc::EIO))
    })));
    write_batches(&leader(&replicas), 20, 4 << 10).await;
    let is_held_back = || replicas[&1].journal().first_unverified_index(0) != u64::MAX;
    eventually!("the error is met", is_held_back()).await;
    eventually!("the segment is replicated again", {
        fixture.cluster.nodes[&1].groups.verify_segments().await;
        !is_held_back()
    })
    .await;
}
