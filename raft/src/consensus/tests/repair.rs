//! Damage and its repair: real replicas, disks that can rot.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use super::super::{Group, Groups, GroupsConfig, OpenGroupError};
use super::cluster::{TestCluster, batch, deadline, disks, elected, io_on, leader};
use crate::consensus::repair::{
    MAX_CONCURRENT_REPAIR_READS, sources::RepairReadMode, wire::ReadLogMessage,
};
use crate::disk::{Disk, SimDisk, sim::Call};
use crate::journal::integrity::damage::Sidecar;
use crate::journal::{Journal, LogPos, ReadError, Rescue, RollSettings, SegmentName};
use crate::rpc::{CallOptions, Class, RpcError, methods, status};
use crate::statelog::StateLog;
use imprint_proto::{envelope, ids::NodeId};

const GROUP: u64 = 5;
/// Of a batch's header: has to be zero, as whoever reads the header alone sees too.
const RESERVED_BYTE: u64 = 152;

pub(super) struct Fixture {
    pub(super) disks: BTreeMap<u64, SimDisk>,
    pub(super) cluster: TestCluster,
}

impl Fixture {
    pub(super) async fn start() -> Fixture {
        let disks = disks();
        let io = |id| io_on(&disks[&id]);
        // Reads have to reach the disk.
        let config = GroupsConfig {
            tail_cache_bytes: 32 << 10,
            ..GroupsConfig::default()
        };
        let cluster = TestCluster::start_on(3, config, io).await;
        Fixture { disks, cluster }
    }

    /// The segment files of a node's replica, in order.
    pub(super) fn segments(&self, node: u64) -> Vec<PathBuf> {
        let files = self.disks[&node].files();
        let of_group = format!("{GROUP:020}");
        let is_ours = |path: &PathBuf| {
            path.extension().is_some_and(|ext| ext == "seg")
                && path.parent().is_some_and(|dir| dir.ends_with(&of_group))
        };
        files.into_iter().filter(is_ours).collect()
    }

    /// The first entry of a segment.
    fn begin_of(&self, node: u64, nth: usize, journal: &Journal) -> LogPos {
        let path = &self.segments(node)[nth];
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.and_then(SegmentName::parse).expect("a segment");
        let index = name.first_index;
        let term = journal.term_at(index).expect("it is in the log");
        LogPos { term, index }
    }

    pub(super) fn contents(&self, node: u64, nth: usize) -> Vec<u8> {
        self.disks[&node]
            .contents(&self.segments(node)[nth])
            .expect("it is there")
    }

    /// Takes the mark of what is committed to another place, while the node is down.
    fn note_committed(&self, node: u64, committed: LogPos) {
        let io = io_on(&self.disks[&node]);
        let dir = self.cluster.path_of(node).join("state");
        let state = StateLog::open(io, &dir).expect("a state log");
        state.note_committed(GROUP, committed);
        state.append_blocking(Vec::new()).expect("a healthy disk");
    }

    pub(super) fn rot(&self, node: u64, nth: usize, pos: u64) {
        self.disks[&node]
            .rot(&self.segments(node)[nth], pos)
            .expect("it is there");
    }
}

/// Fills three segments and a bit.
pub(super) async fn write(leading: &Arc<Group>) {
    write_batches(leading, 56, 4 << 10).await;
}

pub(super) async fn write_batches(leading: &Arc<Group>, count: usize, payload_bytes: usize) {
    for n in 0..count {
        let payload = vec![n as u8; payload_bytes];
        leading
            .propose(batch(GROUP, &payload), None, deadline())
            .await
            .expect("all nodes are up");
    }
}

/// Until every replica shows all that the leader has.
pub(super) async fn caught_up(replicas: &BTreeMap<u64, Arc<Group>>) {
    let end = leader(replicas).journal().next_offset();
    for group in replicas.values() {
        assert!(
            group.wait_commit_above(end - 1, deadline()).await,
            "a replica lags for ever"
        );
        group.journal().drain().await.expect("a healthy disk");
    }
}

pub(super) async fn until_whole(journal: &Arc<Journal>) {
    eventually!("it is repaired", !journal.is_damaged()).await;
}

pub(super) fn check(journal: &Arc<Journal>, base: u64) {
    journal.check_segment(base, &mut |_| true).expect("checked");
}

pub(super) fn follower(replicas: &BTreeMap<u64, Arc<Group>>) -> u64 {
    let found = replicas.iter().find(|(_, group)| !group.is_leader());
    *found.expect("two of them follow").0
}

#[tokio::test(start_paused = true)]
async fn a_flipped_bit_in_a_sealed_segment_is_found_refused_and_repaired() {
    let fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write(&leader(&replicas)).await;
    caught_up(&replicas).await;
    let node = follower(&replicas);
    let journal = Arc::clone(replicas[&node].journal());
    let before = fixture.contents(node, 1);
    let base = journal.segments()[1].base_offset;
    fixture.rot(node, 1, 30_000);
    check(&journal, base);
    assert!(journal.is_damaged());
    until_whole(&journal).await;
    assert_eq!(fixture.contents(node, 1), before);
    let read = journal.read_stamped(base, base + 3, 1 << 20);
    let read = read.expect("it is repaired");
    assert!(!read.batches.is_empty());
    eventually!("it is fit to lead again", replicas[&node].may_lead()).await;
}

#[tokio::test(start_paused = true)]
async fn a_comparison_has_each_peer_read_only_the_digests_that_are_compared() {
    let fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write_batches(&leader(&replicas), 200, 4 << 10).await;
    caught_up(&replicas).await;
    let mut digests = Vec::new();
    for group in replicas.values() {
        digests = eventually!("it has the digests", {
            let kept = group.journal().kept_digests(0, usize::MAX);
            kept.unproved.is_empty().then_some(kept.proved)
        })
        .await;
    }
    assert!(digests.len() > 10);
    let opened = Arc::new(AtomicU64::new(0));
    for peer in [2, 3] {
        let opened = Arc::clone(&opened);
        fixture.disks[&peer].observe_calls(move |call, path| {
            let is_digest = path.extension().is_some_and(|ext| ext == "digest");
            opened.fetch_add(u64::from(call == Call::Open && is_digest), Relaxed);
        });
    }
    for chosen in [&[0][..], &[1, 2, 9]] {
        let own = Vec::from_iter(chosen.iter().map(|nth| digests[*nth]));
        let groups = &fixture.cluster.nodes[&1].groups;
        groups.compare_with_replicas(&replicas[&1], &own).await;
        assert_eq!(opened.swap(0, Relaxed), 2 * own.len() as u64);
    }
}

#[tokio::test(start_paused = true)]
async fn a_repair_waits_for_the_catch_up_limit_but_not_for_ever() {
    let disks = disks();
    let config = GroupsConfig {
        catch_up_bytes_per_second: 1 << 20,
        ..GroupsConfig::default()
    };
    let cluster = TestCluster::start_on(3, config, |id| io_on(&disks[&id])).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&leader(&replicas)).await;
    caught_up(&replicas).await;
    let sources = cluster.nodes[&1].groups.repair_sources(&replicas[&1]);
    let read = async || {
        let began = tokio::time::Instant::now();
        let reply = sources
            .read(NodeId(2), 0, RepairReadMode::VerifiedOnly)
            .await;
        let batches = reply.expect("it is served").batches;
        (
            batches.iter().map(|one| one.batch.len()).sum::<u64>(),
            began.elapsed(),
        )
    };
    let (bytes, _) = read().await;
    let (_, took) = read().await;
    assert!(
        bytes > 200_000 && took >= Duration::from_millis(150),
        "{bytes}, {took:?}"
    );
    cluster.nodes[&2].groups.catch_up_limit.charge(1 << 30);
    assert_eq!(read().await.0, bytes);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_down_does_not_scan_its_segment_again_for_a_repeated_request() {
    let mut fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    let roll = RollSettings {
        segment_bytes: 1 << 30,
        segment_span_us: None,
    };
    let leading = leader(&replicas);
    leading
        .change_roll(roll, deadline())
        .await
        .expect("all nodes are up");
    write_batches(&leading, 20, 512 << 10).await;
    caught_up(&replicas).await;
    let last = leading.journal().next_offset() - 1;
    drop((leading, replicas));
    fixture.cluster.nodes[&1].groups.flush_checkpoints();
    let dir = fixture.segments(1)[0]
        .parent()
        .expect("a directory")
        .to_owned();
    fixture.cluster.kill(1).await;
    let io = io_on(&fixture.disks[&1]);
    let state = StateLog::open(io.clone(), &fixture.cluster.path_of(1).join("state"));
    let rescue = Rescue::open(io, dir, state.expect("a state log"), GROUP).expect("a log");
    let reads = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&reads);
    fixture.disks[&1].observe_calls(move |call, _| {
        counted.fetch_add(u64::from(call == Call::Read), Relaxed);
    });
    let read = || {
        (
            rescue.read(last, 1).expect("it is intact"),
            reads.swap(0, Relaxed),
        )
    };
    let (first, again) = (read(), read());
    assert!(first.0 == again.0 && !first.0.is_empty());
    assert!(again.1 * 2 < first.1, "{} reads, then {}", first.1, again.1);
}

#[tokio::test(start_paused = true)]
async fn three_replicas_damaged_in_three_places_repair_each_other() {
    let fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write(&leader(&replicas)).await;
    caught_up(&replicas).await;
    let before = fixture.contents(1, 0);
    let base = replicas[&1].journal().segments()[0].base_offset;
    for (node, pos) in [(1, 1_000), (2, 30_000), (3, 60_000)] {
        fixture.rot(node, 0, pos);
    }
    for group in replicas.values() {
        check(group.journal(), base);
    }
    for (node, group) in &replicas {
        until_whole(group.journal()).await;
        assert!(
            fixture.contents(*node, 0) == before,
            "node {node} has other bytes"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_hole_hands_over_and_nothing_is_read_over_it() {
    let fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    let leading = leader(&replicas);
    write(&leading).await;
    caught_up(&replicas).await;
    let base = leading.journal().segments()[0].base_offset;
    let led = replicas.iter().find(|(_, group)| group.is_leader());
    let node = *led.expect("one leads").0;
    // Nobody gives anything for a repair yet.
    let all = u32::try_from(MAX_CONCURRENT_REPAIR_READS).expect("some");
    let others = fixture.cluster.nodes.iter().filter(|(id, _)| **id != node);
    let mut turns = Vec::new();
    for (_, other) in others {
        let answering = &other.groups.repair_permits;
        turns.push(answering.acquire_many(all).await.expect("never closed"));
    }
    fixture.rot(node, 0, 1_000);
    check(leading.journal(), base);
    let read = leading.journal().read_stamped(base, base + 3, 1 << 20);
    assert!(
        matches!(read, Err(ReadError::Corrupt(_))),
        "read over a hole"
    );
    eventually!("another one leads", {
        let leads = |group: &Arc<Group>| group.is_leader();
        !leads(&replicas[&node]) && replicas.values().any(leads)
    })
    .await;
    assert!(!replicas[&node].may_lead());
    // Writes go on.
    leader(&replicas)
        .propose(batch(GROUP, b"on"), None, deadline())
        .await
        .expect("a new leader");
    drop(turns);
    until_whole(leading.journal()).await;
}

#[tokio::test(start_paused = true)]
async fn what_was_synced_and_is_damaged_keeps_a_group_down_until_it_was_fetched() {
    let mut fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write(&leader(&replicas)).await;
    caught_up(&replicas).await;
    let node = follower(&replicas);
    let last = fixture.segments(node).len() - 1;
    let before = fixture.contents(node, last);
    fixture.cluster.nodes[&node].groups.flush_checkpoints();
    drop(replicas);
    fixture.cluster.kill(node).await;
    fixture.rot(node, last, 2_000);
    let io = io_on(&fixture.disks[&node]);
    fixture.cluster.revive(node, io).await;
    let groups = Arc::clone(&fixture.cluster.nodes[&node].groups);
    let opened = groups.open_group(fixture.cluster.spec(GROUP, node)).await;
    assert!(
        matches!(opened, Err(OpenGroupError::Damaged { .. })),
        "{opened:?}"
    );
    let group = tokio::time::timeout(Duration::from_secs(20), groups.wait_open(GROUP)).await;
    let group = group.expect("repaired and open");
    assert!(groups.down_groups().is_empty());
    let end = group.journal().next_offset();
    assert!(group.wait_commit_above(end - 1, deadline()).await);
    let after = fixture.contents(node, last);
    let len = after.len().min(before.len());
    assert!(after[..len] == before[..len], "other bytes than before");
}

/// Each can give only what lies before its own first hole, and has to go on from what the others gave.
#[tokio::test(start_paused = true)]
async fn replicas_that_lack_every_other_batch_of_what_is_written_help_each_other_up() {
    let mut fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write_batches(&leader(&replicas), 24, 4 << 10).await;
    caught_up(&replicas).await;
    let segments = replicas[&1].journal().segments();
    let nth = segments.len() - 1;
    let count = segments[nth].end_offset - segments[nth].base_offset;
    assert!(count > 4, "only {count} batches in the last segment");
    let before = fixture.contents(1, nth);
    let used = before.iter().rposition(|byte| *byte != 0).expect("batches") as u64 + 1;
    let batch_bytes = used.div_ceil(count);
    drop(replicas);
    for node in 1..=3 {
        fixture.cluster.nodes[&node].groups.flush_checkpoints();
        fixture.cluster.kill(node).await;
        for batch in 0..4 {
            // The second has what the others lack.
            if (batch % 2 == 0) == (node != 2) {
                fixture.rot(node, nth, batch * batch_bytes + RESERVED_BYTE);
            }
        }
    }
    for node in 1..=3 {
        let io = io_on(&fixture.disks[&node]);
        fixture.cluster.revive(node, io).await;
    }
    for node in 1..=3 {
        let groups = &fixture.cluster.nodes[&node].groups;
        let opened = groups.open_group(fixture.cluster.spec(GROUP, node)).await;
        let is_down = matches!(opened, Err(OpenGroupError::Damaged { .. }));
        assert!(is_down, "node {node}: {opened:?}");
    }
    for node in 1..=3 {
        let groups = &fixture.cluster.nodes[&node].groups;
        let open = tokio::time::timeout(Duration::from_secs(60), groups.wait_open(GROUP)).await;
        assert!(open.is_ok(), "node {node}: {:?}", groups.down_groups());
        let after = fixture.contents(node, nth);
        let used = used as usize;
        assert!(
            after[..used] == before[..used],
            "node {node} has other bytes"
        );
    }
}

/// A roll and a crash right behind the damage: nothing says by itself which replica's segment is the right one.
#[tokio::test(start_paused = true)]
async fn three_damaged_replicas_without_digests_take_what_most_of_them_hold() {
    let mut fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write(&leader(&replicas)).await;
    caught_up(&replicas).await;
    let before = fixture.contents(1, 0);
    let base = replicas[&1].journal().segments()[0].base_offset;
    drop(replicas);
    for (node, pos) in [(1, 1_000), (2, 30_000), (3, 60_000)] {
        fixture.cluster.kill(node).await;
        fixture.rot(node, 0, pos);
        let digest = Sidecar::Digest.path(&fixture.segments(node)[0]);
        fixture.disks[&node]
            .remove_file(&digest)
            .expect("it was sealed");
    }
    for node in 1..=3 {
        let io = io_on(&fixture.disks[&node]);
        fixture.cluster.revive(node, io).await;
    }
    for node in 1..=3 {
        let group = fixture.cluster.open_on(node, GROUP).await;
        check(group.journal(), base);
    }
    for node in 1..=3 {
        let group = fixture.cluster.open_on(node, GROUP).await;
        until_whole(group.journal()).await;
        let after = fixture.contents(node, 0);
        assert!(after == before, "node {node} has other bytes");
    }
}

/// Sealed segments of a leader that wrote alone, and what the others have instead.
#[tokio::test(start_paused = true)]
async fn damage_in_what_was_never_committed_is_cut_off_on_a_leaders_word() {
    let mut fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write_batches(&leader(&replicas), 3, 4 << 10).await;
    caught_up(&replicas).await;
    let leading = leader(&replicas);
    let of_leader = |(_, group): &(&u64, &Arc<Group>)| Arc::ptr_eq(group, &leading);
    let node = *replicas.iter().find(of_leader).expect("one leads").0;
    let others: Vec<u64> = (1..=3).filter(|id| *id != node).collect();
    drop(replicas);
    for other in &others {
        fixture.cluster.kill(*other).await;
    }
    let soon = tokio::time::Instant::now() + Duration::from_millis(300);
    let lost = (0..56).map(|_| leading.propose(batch(GROUP, &[7; 4 << 10]), None, soon));
    let lost = futures_util::future::join_all(lost).await;
    assert!(lost.iter().all(Result::is_err), "acknowledged by one alone");
    leading.journal().drain().await.expect("a healthy disk");
    let sealed = fixture.segments(node).len() - 2;
    assert!(sealed > 0, "nothing was sealed");
    drop(leading);
    fixture.cluster.kill(node).await;
    fixture.rot(node, sealed, 2_000);
    for other in &others {
        let io = io_on(&fixture.disks[other]);
        fixture.cluster.revive(*other, io).await;
    }
    let mut up = BTreeMap::new();
    for other in &others {
        up.insert(*other, fixture.cluster.open_on(*other, GROUP).await);
    }
    let leading = elected(&up).await;
    write_batches(&leading, 56, 4 << 10).await;
    let io = io_on(&fixture.disks[&node]);
    fixture.cluster.revive(node, io).await;
    let groups = Arc::clone(&fixture.cluster.nodes[&node].groups);
    let opened = groups.open_group(fixture.cluster.spec(GROUP, node)).await;
    let waits = matches!(opened, Ok(_) | Err(OpenGroupError::Damaged { .. }));
    assert!(waits, "{opened:?}");
    drop(opened);
    let end = leading.journal().next_offset();
    until_back(&groups, end).await;
}

/// What is committed is noted now and then, so a killed process may go on at any place before its log's end.
#[tokio::test(start_paused = true)]
async fn a_replica_that_would_go_on_in_a_hole_is_repaired_and_opens() {
    let mut fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    // Several to an entry of the index, so that a place is found by walking.
    write_batches(&leader(&replicas), 448, 8 << 10).await;
    caught_up(&replicas).await;
    let node = follower(&replicas);
    let journal = Arc::clone(replicas[&node].journal());
    let (first, end) = {
        let sealed = &journal.segments()[1];
        (sealed.base_offset, sealed.end_offset)
    };
    let begin = fixture.begin_of(node, 1, &journal);
    let batch_bytes = fixture.contents(node, 1).len() as u64 / (end - first);
    drop((journal, replicas));
    for (at, batch) in [
        (0, 0),
        (0, 1),
        (3, 3),
        (3, 4),
        (end - first - 1, end - first - 1),
    ] {
        fixture.cluster.kill(node).await;
        fixture.rot(node, 1, batch * batch_bytes + RESERVED_BYTE);
        let committed = LogPos {
            index: begin.index + at,
            ..begin
        };
        fixture.note_committed(node, committed);
        let io = io_on(&fixture.disks[&node]);
        fixture.cluster.revive(node, io).await;
        let groups = Arc::clone(&fixture.cluster.nodes[&node].groups);
        let opened = groups.open_group(fixture.cluster.spec(GROUP, node)).await;
        let waits = matches!(opened, Ok(_) | Err(OpenGroupError::Damaged { .. }));
        assert!(waits, "{at}, {batch}: {opened:?}");
        let open = groups.wait_open(GROUP);
        let open = tokio::time::timeout(Duration::from_secs(20), open).await;
        let journal = Arc::clone(open.expect("repaired and open").journal());
        until_whole(&journal).await;
    }
}

/// As above, but nobody has what is damaged any more. Without producers, so that nothing else keeps the replica closed.
#[tokio::test(start_paused = true)]
async fn a_replica_goes_on_behind_a_hole_that_was_trimmed_while_it_was_down() {
    for goes_on_in_hole in [false, true] {
        let mut fixture = Fixture::start().await;
        let replicas = fixture.cluster.open_group(GROUP).await;
        write_batches(&leader(&replicas), 112, 4 << 10).await;
        caught_up(&replicas).await;
        let node = follower(&replicas);
        let journal = Arc::clone(replicas[&node].journal());
        let segments = journal.segments();
        let begin = fixture.begin_of(node, 1, &journal);
        drop((journal, replicas));
        fixture.cluster.kill(node).await;
        fixture.rot(node, 1, RESERVED_BYTE);
        fixture.rot(node, 2, RESERVED_BYTE);
        let index = match goes_on_in_hole {
            true => begin.index + 2,
            false => begin.index - 3,
        };
        fixture.note_committed(node, LogPos { index, ..begin });
        let others = fixture.cluster.nodes.iter();
        let others: BTreeMap<u64, Arc<Group>> = others
            .filter_map(|(id, other)| Some((*id, other.groups.get(GROUP)?)))
            .collect();
        let start = segments[3].base_offset + 1;
        let leading = elected(&others).await;
        leading.trim(start, deadline()).await.expect("two are up");
        for group in others.values() {
            eventually!(
                "what is trimmed is deleted",
                group.journal().segments()[0].base_offset,
                |it| *it == segments[3].base_offset
            )
            .await;
        }
        let io = io_on(&fixture.disks[&node]);
        fixture.cluster.revive(node, io).await;
        let groups = Arc::clone(&fixture.cluster.nodes[&node].groups);
        let opened = groups.open_group(fixture.cluster.spec(GROUP, node)).await;
        let waits = matches!(opened, Ok(_) | Err(OpenGroupError::Damaged { .. }));
        assert!(waits, "{opened:?}");
        drop(opened);
        let end = leading.journal().next_offset();
        let journal = Arc::clone(until_back(&groups, end).await.journal());
        // The trim's entry follows the last batch.
        eventually!("the trim is applied", journal.start_offset(), |it| {
            *it == start
        })
        .await;
    }
}

/// Until a node's replica is open, whole and as far as the leader.
async fn until_back(groups: &Groups, end: u64) -> Arc<Group> {
    let is_back =
        |group: &Arc<Group>| group.commit_offset() == end && !group.journal().is_damaged();
    eventually!(
        "it is back",
        groups
            .get(GROUP)
            .filter(is_back)
            .ok_or_else(|| groups.down_groups())
    )
    .await
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_has_stopped_by_itself_is_opened_again() {
    let fixture = Fixture::start().await;
    let replicas = fixture.cluster.open_group(GROUP).await;
    write_batches(&leader(&replicas), 3, 4 << 10).await;
    caught_up(&replicas).await;
    let node = follower(&replicas);
    let stopped = Arc::clone(&replicas[&node]);
    // What openraft does where it can't go on.
    stopped.raft().shutdown().await.expect("it ran");
    assert!(stopped.has_stopped());
    write_batches(&leader(&replicas), 3, 4 << 10).await;
    let end = leader(&replicas).journal().next_offset();
    let groups = &fixture.cluster.nodes[&node].groups;
    let reopened = || {
        groups
            .get(GROUP)
            .filter(|group| !Arc::ptr_eq(group, &stopped))
    };
    eventually!(
        "it is open again, and caught up",
        reopened().map(|group| group.commit_offset()),
        |it| *it == Some(end)
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn what_others_ask_of_a_log_waits_for_its_turn_and_no_longer_than_they_do() {
    let fixture = Fixture::start().await;
    fixture.cluster.open_group(GROUP).await;
    let nodes = &fixture.cluster.nodes;
    let asked = nodes[&1].peers.get(NodeId(2)).expect("a peer");
    let ask = |timeout_ms| {
        let message = ReadLogMessage {
            group: GROUP,
            from_offset: 0,
            max_bytes: 1,
            word: false,
            timeout_ms,
            unproved: false,
        };
        let options = CallOptions {
            timeout: Duration::from_secs(20),
            class: Class::Bulk,
            compress: false,
        };
        let parts = vec![envelope::encode(&message)];
        asked.start(methods::READ_LOG, parts.into(), options)
    };
    let all = u32::try_from(MAX_CONCURRENT_REPAIR_READS).expect("some");
    let answering = &nodes[&2].groups.repair_permits;
    let turns = answering.acquire_many(all).await.expect("never closed");
    let late = ask(50).await.expect_err("others have all the turns");
    assert!(
        matches!(late, RpcError::Remote { status, .. } if status == status::TIMED_OUT),
        "{late}"
    );
    let waits = ask(20_000);
    drop(turns);
    waits.await.expect("its turn came");
}
