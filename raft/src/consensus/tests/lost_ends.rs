//! Logs that lost their end, on one replica or on more than a group can bear.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::super::{Group, OpenGroupError};
use super::cluster::{batch, deadline, elected, io_on, leader};
use super::repair::{Fixture, caught_up, check, follower, until_whole, write, write_batches};
use super::snapshots::Digest;
use crate::consensus::repair::TRANSFER_RETRY_INTERVAL;
use crate::disk::Disk;
use crate::journal::{Rescue, SegmentInfo, group_dir};
use crate::statelog::StateLog;
use tokio::time::Instant;

const GROUP: u64 = 5;

impl Fixture {
    /// Where the bytes of a replica's last segment end.
    fn end_of_log(&self, node: u64) -> u64 {
        let bytes = self.contents(node, self.segments(node).len() - 1);
        let last = bytes.iter().rposition(|byte| *byte != 0);
        last.map_or(0, |at| at as u64 + 1)
    }

    pub(super) fn lose(&self, node: u64, path: &Path) {
        let removed = self.disks[&node].remove_file(path);
        removed.expect("it is there");
    }

    pub(super) async fn revive(&mut self, node: u64) {
        let io = io_on(&self.disks[&node]);
        self.cluster.revive(node, io).await;
    }

    pub(super) async fn open(&self, node: u64) -> Result<Arc<Group>, OpenGroupError> {
        let spec = self.cluster.spec(GROUP, node);
        self.cluster.nodes[&node].groups.open_group(spec).await
    }

    /// Until a replica is open, whatever has to be repaired for it.
    async fn until_open(&self, node: u64) -> Arc<Group> {
        let open = self.cluster.nodes[&node].groups.wait_open(GROUP);
        let open = tokio::time::timeout(Duration::from_secs(20), open).await;
        open.expect("repaired and open")
    }

    /// Takes everything from an offset on out of the files of a node that is down, as if its disk had never kept it.
    fn forget_from(&self, node: u64, offset: u64) {
        let (io, dir) = (io_on(&self.disks[&node]), self.cluster.path_of(node));
        let state = StateLog::open(io.clone(), &dir.join("state")).expect("a state log");
        let rescue = Rescue::open(io, group_dir(&dir, GROUP), state, GROUP);
        let forgotten = rescue.expect("a healthy log").cut_tail(offset);
        forgotten.expect("a batch ends there");
    }

    pub(super) async fn until_equal(&self, nodes: &[u64]) {
        let groups = |node: &u64| &self.cluster.nodes[node].groups;
        let log = |node| {
            let group = groups(node).get(GROUP)?;
            let (start, end) = (group.journal().start_offset(), group.commit_offset());
            let read = group.journal().read_bytes(start, end, u64::MAX).ok()?;
            Some((start, end, read.batches))
        };
        let state = |node| {
            let open = groups(node).get(GROUP).map(|group| {
                let journal = group.journal();
                let log = (journal.last(), journal.committed(), group.commit_offset());
                (log, group.leader(), journal.vote())
            });
            (node, open, groups(node).down_groups())
        };
        eventually!(
            "the replicas are equal",
            Vec::from_iter(nodes.iter().map(state)),
            |_| {
                let first = log(&nodes[0]);
                first.is_some() && nodes[1..].iter().all(|node| log(node) == first)
            }
        )
        .await;
    }
}

fn others(replicas: &BTreeMap<u64, Arc<Group>>, node: u64) -> Vec<u64> {
    let others = replicas.keys().copied();
    others.filter(|other| *other != node).collect()
}

/// One copy is damaged, one is good, and the third replica was away: nothing is lost, since the damaged one knows that it lacks
/// something and waits for the good one.
#[tokio::test(start_paused = true)]
async fn what_rots_right_after_it_was_acknowledged_is_fetched_and_not_forgotten() {
    let mut fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write(&leader(&replicas)).await;
    caught_up(&replicas).await;
    let away = follower(&replicas);
    fixture.cluster.cut_off(away);
    let stored = leader(&replicas)
        .propose(batch(GROUP, b"acknowledged"), None, deadline())
        .await
        .expect("two of three are up");
    let good = *replicas
        .iter()
        .find(|(_, group)| group.is_leader())
        .expect("one leads")
        .0;
    let bad = 6 - away - good;
    drop(replicas);
    for node in [good, bad] {
        fixture.cluster.kill(node).await;
    }
    let last = fixture.segments(bad).len() - 1;
    fixture.rot(bad, last, fixture.end_of_log(bad) - 5);
    fixture.revive(bad).await;
    fixture.revive(good).await;
    fixture.cluster.heal(away);
    match fixture.open(bad).await {
        // Then nobody may lead without what it lacks.
        Ok(group) => drop(group.wait_leader(deadline()).await),
        Err(error) => assert!(matches!(error, OpenGroupError::Damaged { .. }), "{error}"),
    }
    fixture.open(good).await.expect("its log is whole");
    for node in [bad, away] {
        let group = fixture.until_open(node).await;
        let is_there = group.wait_commit_above(stored.last_offset, deadline());
        assert!(is_there.await, "node {node} lacks what was acknowledged");
    }
    fixture.until_equal(&[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_log_of_which_the_others_trimmed_a_part_begins_where_theirs_do() {
    let mut fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write(&leader(&replicas)).await;
    caught_up(&replicas).await;
    let node = follower(&replicas);
    fixture.cluster.nodes[&node].groups.flush_checkpoints();
    fixture.cluster.kill(node).await;
    let leading = leader(&replicas);
    let upto = leading.journal().next_offset() / 2;
    leading.trim(upto, deadline()).await.expect("committed");
    eventually!(
        "segments below the start go",
        leading.journal().segments()[0].base_offset,
        |it| *it > 0
    )
    .await;
    for path in fixture.segments(node) {
        fixture.lose(node, &path);
    }
    fixture.revive(node).await;
    let opened = fixture.open(node).await;
    assert!(
        matches!(opened, Err(OpenGroupError::Damaged { .. })),
        "{opened:?}"
    );
    let group = fixture.until_open(node).await;
    fixture.until_equal(&[1, 2, 3]).await;
    assert_eq!(group.journal().start_offset(), upto);
    // It lacked what it had acknowledged; now it may vote and lead again.
    eventually!("it is fit to lead again", group.may_lead()).await;
}

/// The log begins in the middle of a segment, whose file is lost: what is fetched begins with the segment.
#[tokio::test(start_paused = true)]
async fn a_lost_segment_that_was_trimmed_in_its_middle_is_fetched_as_a_whole() {
    let mut fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write(&leader(&replicas)).await;
    caught_up(&replicas).await;
    let first = leader(&replicas).journal().segments()[0].clone();
    let upto = (first.base_offset + first.end_offset) / 2;
    let trimmed = leader(&replicas).trim(upto, deadline()).await;
    trimmed.expect("committed");
    fixture.until_equal(&[1, 2, 3]).await;
    let node = follower(&replicas);
    fixture.cluster.nodes[&node].groups.flush_checkpoints();
    drop(replicas);
    fixture.cluster.kill(node).await;
    fixture.lose(node, &fixture.segments(node)[0]);
    fixture.revive(node).await;
    let opened = fixture.open(node).await;
    assert!(
        matches!(opened, Ok(_) | Err(OpenGroupError::Damaged { .. })),
        "{opened:?}"
    );
    drop(opened);
    fixture.until_open(node).await;
    fixture.until_equal(&[1, 2, 3]).await;
}

/// Two of three disks lost the end of the log. The third still has it when those two go on without.
#[tokio::test(start_paused = true)]
async fn a_replica_that_has_other_entries_committed_than_its_leader_is_cut_back() {
    let mut fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write_batches(&leader(&replicas), 20, 1000).await;
    caught_up(&replicas).await;
    let kept = *replicas.keys().next().expect("three");
    let losers = others(&replicas, kept);
    let end = leader(&replicas).journal().next_offset();
    drop(replicas);
    for node in 1..=3 {
        fixture.cluster.nodes[&node].groups.flush_checkpoints();
        fixture.cluster.kill(node).await;
    }
    for node in &losers {
        fixture.forget_from(*node, end - 7);
    }
    for node in &losers {
        fixture.revive(*node).await;
    }
    let mut open = BTreeMap::new();
    for node in &losers {
        open.insert(*node, fixture.open(*node).await.expect("a whole log"));
    }
    // One that is down counts as the leader until somebody is elected.
    write_batches(&elected(&open).await, 12, 900).await;
    let had = fixture.contents(kept, fixture.segments(kept).len() - 1);
    fixture.revive(kept).await;
    fixture.open(kept).await.expect("a whole log");
    fixture.until_equal(&[1, 2, 3]).await;
    // Nobody else has what was cut.
    let files = fixture.disks[&kept].files();
    let mut aside = files.iter().filter(|path| {
        let path = path.to_string_lossy();
        path.contains("quarantine") && path.contains("cut-by-leader")
    });
    let aside = aside.next().expect("set aside");
    let aside = fixture.disks[&kept].contents(aside).expect("it is there");
    let is_inside = had.windows(aside.len()).any(|part| part == aside);
    assert!(aside.len() > 900 && is_inside);
}

/// The third can't get what it lacks, and must not be handed the lead: each try would stop the writes for an election.
#[tokio::test(start_paused = true)]
async fn a_leader_keeps_the_lead_if_who_has_no_hole_lacks_what_the_others_have_in_theirs() {
    let fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write(&leader(&replicas)).await;
    caught_up(&replicas).await;
    let away = follower(&replicas);
    fixture.cluster.cut_off(away);
    let holed = others(&replicas, away);
    let from = leader(&replicas).journal().next_offset();
    write(&leader(&replicas)).await;
    for node in &holed {
        let journal = replicas[node].journal();
        journal.drain().await.expect("a healthy disk");
        let segments = journal.segments();
        let is_new = |segment: &SegmentInfo| segment.base_offset >= from;
        let nth = segments.iter().position(is_new).expect("some are new");
        let base = segments[nth].base_offset;
        fixture.rot(*node, nth, 1_000);
        check(journal, base);
    }
    fixture.cluster.heal(away);
    let write = || async {
        let leading = leader(&replicas);
        let stored = leading.propose(batch(GROUP, b"on"), None, deadline());
        stored.await.map(|stored| stored.epoch)
    };
    let epoch = write().await.expect("two of three are up");
    let until = Instant::now() + 3 * TRANSFER_RETRY_INTERVAL;
    while Instant::now() < until {
        assert_eq!(write().await.ok(), Some(epoch), "the lead has moved");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A start after a clean stop doesn't look at the batches that were written last.
#[tokio::test(start_paused = true)]
async fn what_rots_behind_a_clean_stop_is_repaired_without_a_reader() {
    for keeps_state in [false, true] {
        let mut fixture = Fixture::start().await;
        let machine = |keeps_state| -> super::cluster::MakeMachine {
            match keeps_state {
                true => |_| Box::new(Digest::default()),
                false => |_| Box::new(super::super::NoMachine),
            }
        };
        let replicas = fixture.cluster.open_group_with(GROUP, machine(keeps_state));
        let replicas = replicas.await;
        write_batches(&leader(&replicas), 20, 1000).await;
        caught_up(&replicas).await;
        let node = follower(&replicas);
        drop(replicas);
        fixture.cluster.stop(node).await;
        fixture.cluster.nodes.remove(&node);
        fixture.rot(node, 0, 12 * 1_300 + 900);
        fixture.revive(node).await;
        let opened = fixture
            .cluster
            .open_replica(GROUP, node, machine(keeps_state));
        let opened = opened.await;
        assert!(
            matches!(opened, Ok(_) | Err(OpenGroupError::Damaged { .. })),
            "{opened:?}"
        );
        let groups = Arc::clone(&fixture.cluster.nodes[&node].groups);
        groups.check_unverified_tails().await;
        fixture.until_open(node).await;
        fixture.until_equal(&[1, 2, 3]).await;
        let group = fixture.until_open(node).await;
        until_whole(group.journal()).await;
    }
}
