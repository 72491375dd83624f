//! Steps of history, and how their files reach every replica.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use imprint_proto::ids::NodeId;
use sha2::{Digest, Sha256};

use super::super::history::{Scratch, StepError};
use super::super::{Goal, Group, GroupsConfig, Reconfigured, ReplicaNode, ScrubConfig};
use super::cluster::{TestCluster, batch, deadline, elected, hand_over, io_on, leader};
use crate::disk::{RealDisk, SpaceLevel};
use crate::journal::RollSettings;
use crate::journal::history::{FileBuilder, FileHash, Row, Step, is_manifest_file};
use crate::meta::MemMeta;

pub(super) const GROUP: u64 = 5;

pub(super) type Replicas = BTreeMap<u64, Arc<Group>>;

/// Eight messages fill a segment.
pub(super) async fn write(replicas: &Replicas, count: u64) {
    for n in 0..count {
        let (leading, batch) = (leader(replicas), batch(GROUP, &[n as u8; 7_700]));
        let proposed = leading.propose(batch, None, deadline()).await;
        proposed.expect("a majority is up");
    }
}

pub(super) fn term(group: &Group) -> u64 {
    group.leader_term().expect("it leads")
}

pub(super) async fn adopt(replicas: &Replicas) -> usize {
    let leading = leader(replicas);
    let journal = leading.journal();
    eventually!(
        "the leader has synced its log",
        journal.synced_offset(),
        |it| *it == journal.next_offset()
    )
    .await;
    let adopted = leading.history().adopt(term(&leading), || true).await;
    adopted.expect("a majority is up")
}

/// Three replicas with three rows of history.
pub(super) async fn with_history(config: GroupsConfig) -> (TestCluster, Replicas) {
    let cluster = TestCluster::start_on_files(3, config).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&replicas, 28).await;
    assert_eq!(adopt(&replicas).await, 3);
    until_equal(&replicas).await;
    (cluster, replicas)
}

/// Three voters, and a fourth replica that is not a member yet.
pub(super) async fn with_spare_replica() -> (TestCluster, Replicas) {
    let cluster = TestCluster::start_on_files(4, GroupsConfig::default()).await;
    let replicas = open_with_spare_replica(&cluster).await;
    (cluster, replicas)
}

/// As [`with_spare_replica`], on a cluster of four nodes.
pub(super) async fn open_with_spare_replica(cluster: &TestCluster) -> Replicas {
    let mut replicas = Replicas::new();
    for id in 1..=4 {
        let mut spec = cluster.spec(GROUP, id);
        match id {
            4 => spec.bootstrap_delay = None,
            _ => drop(spec.members.remove(&104)),
        }
        let opened = cluster.nodes[&id].groups.open_group(spec).await;
        replicas.insert(id, opened.expect("a new replica"));
    }
    replicas[&1].wait_leader(deadline()).await.expect("elected");
    elected(&replicas).await;
    replicas
}

/// The goal that exactly `replicas` vote.
pub(super) fn voters(replicas: &Replicas) -> Goal {
    let mut goal = Goal::default();
    for node_id in replicas.keys().copied() {
        let address = String::new();
        goal.add_voter(100 + node_id, ReplicaNode { node_id, address });
    }
    goal
}

/// Builds a step that joins all rows into one file.
async fn merge(group: &Group) -> (Step, Scratch) {
    let rows = group.journal().manifest().rows.clone();
    let (mut builder, mut bytes) = (FileBuilder::new(GROUP, rows[0].from), Vec::new());
    for row in &rows {
        for batch in group.journal().read_row(row).expect("it has the files") {
            let batch = batch.expect("intact");
            builder.push(&batch).expect("the next batch");
            bytes.extend_from_slice(&batch.to_contiguous());
        }
    }
    let built = builder.finish(&[]).expect("not empty");
    let scratch = group.history().scratch().await.expect("it has history");
    std::fs::write(scratch.segment_path(), bytes).expect("a new file");
    std::fs::write(scratch.index_path(), &built.index).expect("a new file");
    (Step::compact(&rows, built.row), scratch)
}

pub(super) async fn run_merge(group: &Arc<Group>) -> Result<(), StepError> {
    let (step, built) = merge(group).await;
    let step = group
        .history()
        .change(term(group), step, Some(built), || true)
        .await;
    step.map(drop)
}

/// The names in `history/` apart from the manifest's, each with the hash of its contents.
pub(super) fn files(group: &Group) -> BTreeMap<String, FileHash> {
    let entries = std::fs::read_dir(group.journal().history_dir()).into_iter();
    let file = |entry: std::fs::DirEntry| {
        let hash = Sha256::digest(std::fs::read(entry.path()).ok()?);
        Some((entry.file_name().into_string().ok()?, FileHash(hash.into())))
    };
    let files = entries.flatten().filter_map(|entry| file(entry.ok()?));
    files.filter(|(name, _)| !is_manifest_file(name)).collect()
}

/// Waits until all have one manifest with nothing pending, exactly its files, and no segments below it.
pub(super) async fn until_equal(replicas: &Replicas) {
    eventually!("all replicas have the same history", {
        let manifests = replicas.values().map(|group| group.journal().manifest());
        let newest = manifests.max_by_key(|m| m.last).expect("replicas");
        for (id, group) in replicas {
            let (manifest, status) = (group.journal().manifest(), group.history().status());
            let segments = group.journal().segments();
            let is_settled = manifest == newest
                && manifest.pending.is_none()
                && status == Default::default()
                && segments.iter().all(|s| s.base_offset >= newest.end());
            if !is_settled {
                return Err(format!("node {id}: {manifest:?} {status:?} {segments:?}"));
            }
        }
        let named = newest.rows.iter().flat_map(Row::files);
        let named: BTreeMap<_, _> = named.map(|(name, file)| (name, file.hash)).collect();
        let mut all = replicas.iter().map(|(id, group)| (id, files(group)));
        let other = all.find(|(_, files)| *files != named);
        other.map_or(Ok(()), |(id, files)| Err(format!("node {id}: {files:?}")))
    })
    .await;
}

pub(super) fn follower(replicas: &Replicas) -> (u64, Arc<Group>) {
    let (id, group) = replicas.iter().find(|(_, g)| !g.is_leader()).expect("two");
    (*id, Arc::clone(group))
}

pub(super) fn first_row(group: &Group) -> Row {
    group.journal().manifest().rows[0].clone()
}

pub(super) fn path(group: &Group, name: String) -> PathBuf {
    group.journal().history_dir().join(name)
}

pub(super) fn flip_bit(path: PathBuf, at: u64) {
    let file = std::fs::File::options().read(true).write(true).open(path);
    let (file, mut byte) = (file.expect("it exists"), [0]);
    file.read_exact_at(&mut byte, at).expect("within the file");
    file.write_all_at(&[byte[0] ^ 1], at).expect("writable");
}

fn quarantined(cluster: &TestCluster, node: u64) -> usize {
    std::fs::read_dir(cluster.path_of(node).join("quarantine")).map_or(0, Iterator::count)
}

#[tokio::test(start_paused = true)]
async fn each_replica_links_its_own_segments_and_then_sleeps() {
    let config = GroupsConfig {
        quiesce_after: Duration::from_millis(200),
        ..GroupsConfig::default()
    };
    let cluster = TestCluster::start_on_files(3, config).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&replicas, 4).await;
    assert_eq!(adopt(&replicas).await, 0);
    assert!(!leader(&replicas).journal().history_dir().exists());

    write(&replicas, 24).await;
    eventually!(
        "all have the log",
        replicas.values().all(|g| g.journal().synced_offset() == 28)
    )
    .await;
    let first_segment =
        |group: &Arc<Group>| std::fs::File::open(&group.journal().segments()[0].path);
    let segments: Vec<_> = replicas.values().map(first_segment).collect();
    assert_eq!(adopt(&replicas).await, 3);
    until_equal(&replicas).await;
    for (group, segment) in replicas.values().zip(segments) {
        let adopted = std::fs::metadata(path(group, first_row(group).segment_name()));
        let segment = segment.and_then(|file| file.metadata());
        assert_eq!(adopted.expect("there").ino(), segment.expect("open").ino());
        assert_eq!(group.journal().log_start(), 0);
    }

    eventually!("all sleep", replicas.values().all(|g| g.is_asleep())).await;
    let last = leader(&replicas).journal().last();
    assert_eq!(adopt(&replicas).await, 0);
    assert_eq!(leader(&replicas).journal().last(), last);
    assert!(leader(&replicas).is_asleep());
}

async fn close_by_roll_entry(leading: &Group) {
    let usual = leading.roll_settings();
    let at_once = RollSettings {
        segment_span_us: Some(0),
        ..usual
    };
    for settings in [at_once, usual] {
        let changed = leading.change_roll(settings, deadline()).await;
        changed.expect("a majority is up");
    }
}

#[tokio::test(start_paused = true)]
async fn damage_in_the_leaders_last_segment_is_repaired_without_a_further_write() {
    for (tail_cache_bytes, needs_peer) in [(1 << 20, false), (1_500, true)] {
        let config = GroupsConfig {
            tail_cache_bytes,
            ..GroupsConfig::default()
        };
        let (cluster, replicas) = with_history(config).await;
        let leading = leader(&replicas);
        close_by_roll_entry(&leading).await;
        flip_bit(leading.journal().segments()[0].path.clone(), 5_000);
        let failed = leading.history().adopt(term(&leading), || true).await;
        assert!(matches!(failed, Err(StepError::Files(_))), "{failed:?}");
        assert_eq!(leading.journal().is_damaged(), needs_peer);

        let open = || {
            let nodes = cluster.nodes.iter();
            let open = nodes.filter_map(|(id, node)| Some((*id, node.groups.get(GROUP)?)));
            Replicas::from_iter(open.filter(|(_, group)| !group.journal().is_damaged()))
        };
        let adopted = async || {
            for group in open().values() {
                if let Some(term) = group.leader_term() {
                    // It fails before the repair, and when leadership moves.
                    let _ = group.history().adopt(term, || true).await;
                }
            }
            Vec::from_iter(open().values().map(|it| it.journal().manifest().end()))
        };
        eventually!("all adopt it", adopted().await, |ends| *ends == [28; 3]).await;
        until_equal(&open()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_segment_that_a_roll_entry_closes_is_adopted_without_its_zeros() {
    let (_cluster, replicas) = with_history(GroupsConfig::default()).await;
    let leading = leader(&replicas);
    close_by_roll_entry(&leading).await;
    assert_eq!(adopt(&replicas).await, 1);
    until_equal(&replicas).await;
    assert_eq!(leading.journal().manifest().end(), 28);
    write(&replicas, 9).await;
    assert_eq!(adopt(&replicas).await, 1);
    until_equal(&replicas).await;
}

/// So it is after a crash, which keeps the log start offset but may take the commit position back.
#[tokio::test(start_paused = true)]
async fn a_segment_that_is_trimmed_before_the_next_batch_is_applied_is_deleted_with_it() {
    let cluster = TestCluster::start_on_files(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    let bases = || {
        let segments = replicas.values().flat_map(|it| it.journal().segments());
        Vec::from_iter(segments.map(|segment| segment.base_offset))
    };
    write(&replicas, 16).await;
    let trimmed = leader(&replicas).trim(16, deadline()).await;
    trimmed.expect("a majority is up");
    eventually!("the last segment stays", bases(), |it| *it == [8; 3]).await;
    write(&replicas, 1).await;
    eventually!("it is deleted", bases(), |it| *it == [16; 3]).await;
}

#[tokio::test(start_paused = true)]
async fn a_trimmed_segment_is_deleted_once_the_batch_after_it_is_truncated() {
    let cluster = TestCluster::start_on_files(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&replicas, 4).await;
    let (&node, old) = replicas.iter().find(|(_, it)| it.is_leader()).expect("one");
    close_by_roll_entry(old).await;
    cluster.cut_off(node);
    let lost = old.propose(batch(GROUP, b"lost"), None, deadline()).await;
    assert!(lost.is_err() && old.journal().next_offset() == 5);
    old.journal().trim(4).await.expect("the disk works");
    let mut others = replicas.clone();
    others.remove(&node);
    elected(&others).await;
    cluster.heal(node);
    eventually!("it is deleted", old.journal().segments().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_was_down_during_steps_copies_the_result() {
    let (mut cluster, mut replicas) = with_history(GroupsConfig::default()).await;
    let (away, _) = follower(&replicas);
    replicas.remove(&away);
    cluster.kill(away).await;
    write(&replicas, 24).await;
    assert_eq!(adopt(&replicas).await, 3);
    run_merge(&leader(&replicas)).await.expect("two are up");
    write(&replicas, 8).await;
    assert_eq!(adopt(&replicas).await, 1);
    until_equal(&replicas).await;

    cluster.revive(away, io_on(&RealDisk)).await;
    replicas.insert(away, cluster.open_on(away, GROUP).await);
    until_equal(&replicas).await;
    assert_eq!(files(&replicas[&away]).len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_cancels_the_step_that_the_old_one_prepared() {
    let (_cluster, replicas) = with_history(GroupsConfig::default()).await;
    let (old, (next, successor)) = (leader(&replicas), follower(&replicas));
    let rows = old.journal().manifest().rows.clone();
    let no_commit = old.history.voters_lock.lock().await;
    let (outcome, ()) = tokio::join!(run_merge(&old), async {
        eventually!(
            "all have the output",
            replicas.values().all(|group| files(group).len() == 8)
        )
        .await;
        hand_over(&replicas, next).await;
        drop(no_commit);
    });
    assert_eq!(outcome, Err(StepError::NotLeader));
    until_equal(&replicas).await;
    assert_eq!(successor.journal().manifest().rows, rows);

    run_merge(&successor).await.expect("all are up");
    until_equal(&replicas).await;
    assert_eq!(old.journal().manifest().rows.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_step_changes_nothing_if_it_is_no_longer_wanted_or_its_files_are_wrong() {
    let (_cluster, replicas) = with_history(GroupsConfig::default()).await;
    let leading = leader(&replicas);
    let (rows, term) = (leading.journal().manifest().rows.clone(), term(&leading));

    let ((step, built), is_first) = (merge(&leading).await, AtomicBool::new(true));
    let once = || is_first.swap(false, Ordering::Relaxed);
    let outcome = leading
        .history()
        .change(term, step, Some(built), once)
        .await;
    assert_eq!(outcome, Err(StepError::NotWanted));
    until_equal(&replicas).await;

    let (step, built) = merge(&leading).await;
    flip_bit(built.segment_path(), 1000);
    let outcome = leading
        .history()
        .change(term, step, Some(built), || true)
        .await;
    let error = outcome.expect_err("another hash").to_string();
    assert!(error.contains("does not have the hash"), "{error}");
    until_equal(&replicas).await;
    assert_eq!(leading.journal().manifest().rows, rows);
}

#[tokio::test(start_paused = true)]
async fn a_replica_does_not_report_an_adoption_that_its_segment_contradicts() {
    let cluster = TestCluster::start_on_files(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    write(&replicas, 12).await;
    let leading = leader(&replicas);
    let (built, _) = leading.journal().build_from_segment(0..8).expect("sealed");
    let mut row = built.row;
    row.segment.hash.0[0] ^= 1;
    let step = leading
        .history()
        .change(term(&leading), Step::adopt(vec![row]), None, || true)
        .await;
    let error = step.expect_err("nobody has it").to_string();
    assert!(error.contains("differs from the one"), "{error}");
    assert!(leading.journal().manifest().rows.is_empty());

    assert_eq!(adopt(&replicas).await, 1);
    until_equal(&replicas).await;
}

#[tokio::test(start_paused = true)]
async fn a_learner_is_promoted_only_once_it_has_the_files() {
    let (cluster, mut replicas) = with_spare_replica().await;
    write(&replicas, 28).await;
    assert_eq!(adopt(&replicas).await, 3);
    let (leading, (gone, _)) = (leader(&replicas), follower(&replicas));
    eventually!(
        "the leader has purged its log",
        leading.journal().segments()[0].base_offset,
        |it| *it == 24
    )
    .await;
    replicas.remove(&gone);
    let goal = voters(&replicas);
    let set_throttle = |rate| {
        let nodes = cluster.nodes.values();
        nodes.for_each(|node| node.groups.set_move_throttle(rate));
    };
    let learner = &replicas[&4];

    // The learner takes the log, but no files.
    let permits = &learner.history.node.catch_up_permits;
    let all = u32::try_from(permits.available_permits()).expect("a few");
    let no_copies = permits.acquire_many(all).await;
    let _ = leading.reconfigure(term(&leading), &goal).await;
    eventually!("the learner has the log", learner.commit_offset(), |it| {
        *it == 28
    })
    .await;
    let outcome = leading.reconfigure(term(&leading), &goal).await;
    assert_eq!(
        outcome.expect("a quorum"),
        Reconfigured::WaitsFor(NodeId(4))
    );
    assert_eq!(learner.history().status().missing.len(), 6);

    // The first read uses up this limit.
    set_throttle(1);
    drop(no_copies);
    eventually!("the first part is copied", !files(learner).is_empty()).await;
    let outcome = leading.reconfigure(term(&leading), &goal).await;
    assert_eq!(
        outcome.expect("a quorum"),
        Reconfigured::WaitsFor(NodeId(4))
    );

    set_throttle(0);
    until_equal(&replicas).await;
    let outcome = leading.reconfigure(term(&leading), &goal).await;
    assert_eq!(outcome.expect("a quorum"), Reconfigured::Done);
}

#[tokio::test(start_paused = true)]
async fn the_scrub_finds_a_flipped_bit_and_the_file_is_fetched_again() {
    let config = GroupsConfig {
        scrub: ScrubConfig {
            bytes_per_second: 64 << 20,
            interval: Duration::from_secs(1),
        },
        ..GroupsConfig::default()
    };
    let (cluster, replicas) = with_history(config).await;
    let (id, group) = follower(&replicas);
    flip_bit(path(&group, first_row(&group).segment_name()), 20_000);
    let groups = &cluster.nodes[&id].groups;
    let scrub = tokio::spawn(Arc::clone(groups).scrub(Arc::new(MemMeta::default())));
    eventually!(
        "it is repaired",
        groups.repair_counts().segments_repaired,
        |it| *it == 1
    )
    .await;
    scrub.abort();
    until_equal(&replicas).await;
    assert_eq!(quarantined(&cluster, id), 1);
    assert_eq!(groups.repair_counts().scrub_findings, 1);

    let index = first_row(&group).index;
    std::fs::remove_file(path(&group, first_row(&group).index_name())).expect("it exists");
    group.history().report_damage(index.hash);
    until_equal(&replicas).await;
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_damaged_everywhere_is_pieced_together() {
    let (_cluster, replicas) = with_history(GroupsConfig::default()).await;
    let row = first_row(&replicas[&1]);
    for (id, group) in &replicas {
        flip_bit(path(group, row.segment_name()), id * 15_000);
        flip_bit(path(group, row.index_name()), id * 3);
    }
    let found = replicas[&1]
        .history()
        .check_files(Arc::new(crate::throttle::Unthrottled))
        .await;
    assert_eq!(found, [row.segment.hash, row.index.hash]);
    until_equal(&replicas).await;
}

#[tokio::test(start_paused = true)]
async fn a_step_needs_disk_space_on_a_majority_and_the_others_follow() {
    let (cluster, replicas) = with_history(GroupsConfig::default()).await;
    let leading = leader(&replicas);
    let set_level = |id: &u64, level| cluster.nodes[id].groups.io.space.set_level(level);
    let followers = replicas.iter().filter(|(_, group)| !group.is_leader());
    let followers: Vec<u64> = followers.map(|(id, _)| *id).collect();
    for id in &followers {
        set_level(id, SpaceLevel::Full);
    }
    let error = run_merge(&leading).await.expect_err("no majority");
    let text = format!("node {}: the disk is full", followers[0]);
    assert!(error.to_string().contains(&text), "{error}");
    until_equal(&replicas).await;
    assert_eq!(leading.journal().manifest().rows.len(), 3);

    set_level(&followers[0], SpaceLevel::Low);
    run_merge(&leading).await.expect("two have space");
    let full = &replicas[&followers[1]];
    eventually!("the full replica says what it lacks", {
        let status = full.history().status();
        status.missing.len() == 2 && status.error.contains("the disk is full")
    })
    .await;
    let state = leading.history().state_of(NodeId(followers[1])).await;
    assert_eq!(state.expect("it answers").missing.len(), 2);

    set_level(&followers[1], SpaceLevel::Enough);
    until_equal(&replicas).await;
}
