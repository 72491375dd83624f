//! Compressed history files: every read finds the batches of the plain file, and damage is repaired.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use imprint_proto::batch::StampedBatch;
use rand::{Rng, SeedableRng, rngs::StdRng};

use super::super::history::{FileWriter, StepError};
use super::super::{Group, GroupsConfig, ReplicaNode, Survivor};
use super::cluster::{SEGMENT_BYTES, TestCluster, batch, deadline, io_on, leader};
use super::history_files::{
    GROUP, Replicas, adopt, first_row, flip_bit, follower, path, term, until_equal, write,
};
use super::repair::Fixture;
use crate::disk::sim::{Call, SimDisk};
use crate::disk::{RealDisk, SpaceLevel};
use crate::journal::RollSettings;
use crate::journal::history::{Catalog, Expansions, FileRef, Row, Step};
use crate::statelog::StateLog;

const EIO: i32 = 5;
/// Around the lengths at which a batch gets a block of its own, and at which that block is not expanded in vain.
const LARGE_PAYLOADS: [usize; 5] = [40_000, 65_000, 66_000, 130_000, 200_000];

/// Three replicas with one adopted file of many blocks.
async fn with_payloads(payloads: impl Iterator<Item = Vec<u8>>) -> (TestCluster, Replicas) {
    let cluster = TestCluster::start_on_files(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    let leading = leader(&replicas);
    let roll = |segment_bytes| RollSettings {
        segment_bytes,
        segment_span_us: None,
    };
    leading
        .change_roll(roll(64 << 20), deadline())
        .await
        .expect("it leads");
    for payload in payloads {
        let proposed = leading.propose(batch(GROUP, &payload), None, deadline());
        proposed.await.expect("a majority is up");
    }
    leading
        .change_roll(roll(64 << 10), deadline())
        .await
        .expect("it leads");
    write(&replicas, 2).await;
    assert_eq!(adopt(&replicas).await, 1);
    until_equal(&replicas).await;
    (cluster, replicas)
}

async fn with_text() -> (TestCluster, Replicas) {
    let length = |n: usize| match n % 20 {
        0 | 1 => LARGE_PAYLOADS[(n / 20 + n % 20) % LARGE_PAYLOADS.len()],
        _ => 100 + n * 977 % 9_000,
    };
    let payload = |n| {
        format!("event {n} ")
            .bytes()
            .cycle()
            .take(length(n))
            .collect()
    };
    with_payloads((2..102).map(payload)).await
}

async fn compress(replicas: &Replicas) -> u64 {
    let leading = leader(replicas);
    let row = leading.history().files_to_compress().remove(0);
    let saved = leading
        .history()
        .compress(term(&leading), (leading.log(), &row), 0, || true)
        .await;
    assert_eq!(leading.history().files_to_compress(), []);
    saved.expect("a majority is up")
}

async fn all_batches(group: &Arc<Group>) -> Vec<StampedBatch> {
    let (mut batches, mut offset) = (Vec::new(), 0);
    while offset < first_row(group).to {
        let read = group
            .log()
            .read(offset, u64::MAX, u64::MAX)
            .await
            .expect("a good copy");
        offset = read.next_offset;
        batches.extend(read.batches);
    }
    batches
}

/// A digest of the answers to reads of every shape.
async fn answers(group: &Arc<Group>) -> Vec<String> {
    let (log, end, mut answers) = (group.log(), first_row(group).to, Vec::new());
    let show = |read: crate::journal::StampedRead| {
        let checksums = read
            .batches
            .iter()
            .map(|batch| batch.header().batch_checksum);
        format!(
            "{:?} {} {:?}",
            Vec::from_iter(checksums),
            read.next_offset,
            read.epochs
        )
    };
    for offset in 0..end {
        let max_bytes = [1, 5_000, 66_000, 150_000, 400_000, u64::MAX][offset as usize % 6];
        let below = [u64::MAX, offset + 1, offset + 25, offset, u64::MAX][offset as usize % 5];
        answers.push(show(
            log.read(offset, below, max_bytes).await.expect("intact"),
        ));
        let bounded = log
            .read_at_most(offset, u64::MAX, 70_000)
            .await
            .expect("intact");
        answers.push(format!("{:?}", bounded.map(show)));
        let stamp_us =
            log.read(offset, u64::MAX, 1).await.expect("intact").batches[0].base_timestamp();
        for stamp_us in [stamp_us, stamp_us + 1] {
            answers.push(
                log.offset_for_time(stamp_us)
                    .await
                    .expect("intact")
                    .to_string(),
            );
        }
    }
    let row = first_row(group);
    let whole = group.journal().read_row(&row).into_iter().flatten();
    answers.push(whole.map_while(Result::ok).count().to_string());
    answers
}

#[tokio::test(start_paused = true)]
async fn every_replica_answers_as_before_also_one_that_missed_the_change() {
    let (mut cluster, mut replicas) = with_text().await;
    let (plain, before) = (first_row(&replicas[&1]), answers(&replicas[&1]).await);
    let segments = leader(&replicas).log().segments();
    let (absent, _) = follower(&replicas);
    replicas.remove(&absent);
    cluster.kill(absent).await;

    let saved = compress(&replicas).await;
    let (leading, row) = (leader(&replicas), first_row(&leader(&replicas)));
    assert_eq!(saved, plain.segment.bytes - row.segment.bytes);
    assert!(row.segment.bytes < plain.segment.bytes / 20, "{row:?}");
    let (segment, index) = (plain.segment, plain.index);
    assert_eq!(
        Row {
            segment,
            index,
            ..row.clone()
        },
        plain
    );
    assert_eq!(leading.log().segments()[0].bytes, segments[0].bytes);
    let stored = std::fs::read(path(&leading, row.segment_name())).expect("it exists");
    let expanded = zstd::decode_all(&stored[..]).expect("standard frames");
    assert_eq!(FileRef::of(&expanded), plain.segment);

    // The absent replica gets the catalog with a snapshot.
    write(&replicas, 28).await;
    assert!(adopt(&replicas).await > 0);
    until_equal(&replicas).await;
    cluster.revive(absent, io_on(&RealDisk)).await;
    replicas.insert(absent, cluster.open_on(absent, GROUP).await);
    until_equal(&replicas).await;
    for group in replicas.values() {
        assert_eq!(group.journal().catalog(), leading.journal().catalog());
        assert!(answers(group).await == before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_block_is_read_from_a_peer_and_repaired_even_if_every_copy_has_one() {
    let (_cluster, replicas) = with_text().await;
    let before = answers(&replicas[&1]).await;
    compress(&replicas).await;
    until_equal(&replicas).await;
    let row = first_row(&replicas[&1]);
    flip_bit(
        path(&replicas[&1], row.segment_name()),
        row.segment.bytes / 2,
    );
    // A read ends before the block, and the next one gets it from a peer.
    assert!(all_batches(&replicas[&1]).await == all_batches(&replicas[&2]).await);
    until_equal(&replicas).await;

    for (id, group) in &replicas {
        flip_bit(
            path(group, row.segment_name()),
            (id - 1) * row.segment.bytes / 3,
        );
    }
    assert_eq!(
        replicas[&1]
            .history()
            .check_files(Arc::new(crate::throttle::Unthrottled))
            .await,
        [row.segment.hash]
    );
    until_equal(&replicas).await;
    assert!(answers(&replicas[&2]).await == before);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_would_shrink_little_stays_as_it_is() {
    let mut rng = StdRng::seed_from_u64(1);
    let noise = |_| {
        let mut payload = vec![0; 20_000];
        rng.fill_bytes(&mut payload);
        payload
    };
    let (_cluster, replicas) = with_payloads((0..20).map(noise)).await;
    let before = leader(&replicas).journal().catalog();
    assert_eq!(compress(&replicas).await, 0);
    assert_eq!(leader(&replicas).journal().catalog(), before);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_does_not_expand_to_its_input_replaces_nothing() {
    let (_cluster, replicas) = with_text().await;
    let (leading, row) = (leader(&replicas), first_row(&replicas[&1]));
    let scratch = leading.history().scratch().await.expect("it has history");
    let mut writer = FileWriter::compressed(scratch, row.from).expect("a new file");
    for batch in leading.journal().read_row(&row).expect("it has the files") {
        writer
            .push(&batch.expect("intact"))
            .expect("the next batch");
    }
    let (output, mut scratch) = writer.finish(&[]).expect("not empty");
    scratch.expansion.as_mut().expect("compressed").hash.0[0] ^= 1;
    let step = Step::compact(std::slice::from_ref(&row), output);
    let refusal = leading
        .history()
        .change(term(&leading), step, Some(scratch), || true)
        .await;
    let expected = "the compressed file does not expand to its input";
    assert_eq!(refusal.err(), Some(StepError::Files(expected.into())));

    // A damaged input is repaired first.
    flip_bit(path(&leading, row.segment_name()), row.segment.bytes - 1);
    let _ = leading
        .history()
        .compress(term(&leading), (leading.log(), &row), 0, || true)
        .await
        .expect_err("damaged");
    until_equal(&replicas).await;
    eventually!(
        "the file is due again",
        !leading.history().files_to_compress().is_empty()
    )
    .await;
    assert!(compress(&replicas).await > 0);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_kept_the_plain_file_makes_the_compressed_one_if_the_others_lost_it() {
    let (mut cluster, mut replicas) = with_text().await;
    let before = answers(&replicas[&1]).await;
    let (absent, _) = follower(&replicas);
    replicas.remove(&absent);
    cluster.kill(absent).await;
    compress(&replicas).await;
    until_equal(&replicas).await;
    for group in replicas.values() {
        std::fs::remove_file(path(group, first_row(group).segment_name())).expect("it exists");
    }
    cluster.revive(absent, io_on(&RealDisk)).await;
    replicas.insert(absent, cluster.open_on(absent, GROUP).await);
    until_equal(&replicas).await;
    assert!(answers(&leader(&replicas)).await == before);
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_is_low_on_space_keeps_the_plain_file_and_compresses_it() {
    let (mut cluster, replicas) = with_text().await;
    let (id, last) = follower(&replicas);
    let before = answers(&last).await;
    let paths = |group: &Group| first_row(group).files().map(|(name, _)| path(group, name));
    let plain = paths(&last).map(|path| (std::fs::read(&path).expect("it exists"), path));
    compress(&replicas).await;
    until_equal(&replicas).await;
    let compressed = paths(&last);
    for node in replicas.keys() {
        cluster.stop(*node).await;
    }
    // As if the replica had got the Commit, but not the files.
    for path in compressed {
        std::fs::remove_file(path).expect("it exists");
    }

    let survivor = open_survivor(&cluster, id);
    for (bytes, path) in plain {
        assert_eq!(survivor.missing_history().expect("readable").len(), 2);
        std::fs::write(path, bytes).expect("a new file");
    }
    // An error that says nothing about an index's content, here that of a link to itself, does not make it missing.
    let unreadable = path(&last, format!("{:020}-0.idx", 0));
    std::os::unix::fs::symlink(&unreadable, &unreadable).expect("a new link");
    assert!(survivor.missing_history().is_err());
    std::fs::remove_file(unreadable).expect("it exists");
    assert_eq!(survivor.missing_history().expect("readable"), []);
    take_over(&mut cluster, id, survivor).await;
    cluster.nodes[&id]
        .groups
        .io
        .space
        .set_level(SpaceLevel::Low);
    let alone = Replicas::from([(id, cluster.open_on(id, GROUP).await)]);
    until_equal(&alone).await;
    assert!(answers(&alone[&id]).await == before);
}

fn open_survivor(cluster: &TestCluster, id: u64) -> Survivor {
    let data = cluster.path_of(id);
    let io = io_on(&RealDisk);
    let state = StateLog::open(io.clone(), &data.join("state")).expect("intact");
    let roll = RollSettings {
        segment_bytes: SEGMENT_BYTES,
        segment_span_us: None,
    };
    Survivor::open(&io, &data, &state, GROUP, roll).expect("intact")
}

/// Makes `survivor` the only voter, and starts its node.
async fn take_over(cluster: &mut TestCluster, id: u64, survivor: Survivor) {
    let node = ReplicaNode {
        node_id: id,
        address: String::new(),
    };
    let taken = survivor.take_over(100 + id, node, None).await;
    taken.expect("writable");
    survivor.close().await.expect("writable");

    cluster.start_node(id).await;
    cluster.cut_off(id);
}

/// Cuts off a follower that has the first segment, which the others then adopt.
async fn adopt_without_one(cluster: &TestCluster, replicas: &Replicas) -> (u64, Arc<Group>) {
    write(replicas, 12).await;
    let (id, away) = follower(replicas);
    eventually!("it has the first segment", away.commit_offset(), |it| {
        *it == 12
    })
    .await;
    eventually!("it has synced", away.journal().synced_offset(), |it| {
        *it == 12
    })
    .await;
    cluster.cut_off(id);
    assert_eq!(adopt(replicas).await, 1);
    (id, away)
}

/// What a replica rebuilds a compressed file from.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Input {
    Segment,
    PlainFile,
}

/// A follower that is cut off, and learns that its first file was compressed.
struct Rebuild {
    _cluster: TestCluster,
    disk: SimDisk,
    replica: Arc<Group>,
    calls: Arc<AtomicUsize>,
}

impl Rebuild {
    /// Counts the calls of one `kind` on the input or the output, and fails those with the numbers in `failing`.
    async fn start(input: Input, kind: Call, failing: Range<usize>) -> Self {
        let Fixture { disks, cluster } = Fixture::start().await;
        let replicas = cluster.open_group(GROUP).await;
        let (id, replica) = adopt_without_one(&cluster, &replicas).await;
        let is_due = || !leader(&replicas).history().files_to_compress().is_empty();
        eventually!("the leader has the plain file", is_due()).await;
        let learn = async || {
            let catalog = Catalog::clone(&leader(&replicas).journal().catalog());
            let installed = replica.journal().install_catalog(catalog).await;
            installed.expect("writable");
        };
        let mut source = replica.journal().segments().remove(0).path;
        if input == Input::PlainFile {
            learn().await;
            let is_released = || !replica.journal().has_segment(0);
            eventually!("the follower has only the plain file", is_released()).await;
            source = path(&replica, first_row(&replica).segment_name());
        }
        assert!(compress(&replicas).await > 0);

        let (disk, calls) = (disks[&id].clone(), Arc::new(AtomicUsize::new(0)));
        let counter = Arc::clone(&calls);
        disk.set_fault(Some(Box::new(move |call, path| {
            let is_affected = match call {
                Call::Open | Call::Read => path == source,
                _ => path.to_string_lossy().ends_with(".seg.tmp"),
            };
            (call == kind && is_affected && failing.contains(&counter.fetch_add(1, Relaxed)))
                .then(|| std::io::Error::from_raw_os_error(EIO))
        })));
        learn().await;
        Self {
            _cluster: cluster,
            disk,
            replica,
            calls,
        }
    }

    fn is_done(&self) -> bool {
        let compressed = path(&self.replica, first_row(&self.replica).segment_name());
        self.disk.files().contains(&compressed)
    }
}

#[tokio::test(start_paused = true)]
async fn a_rebuild_is_repeated_after_a_passing_error() {
    // The input is verified, and then read again. The segment scanner repeats a failed read once, and `exists` counts as an open.
    let faults = [
        (Input::Segment, Call::Open, 0..1),
        (Input::Segment, Call::Open, 1..2),
        (Input::Segment, Call::Read, 0..2),
        (Input::Segment, Call::Read, 1..3),
        (Input::Segment, Call::Write, 0..1),
        (Input::Segment, Call::Rename, 0..1),
        (Input::PlainFile, Call::Open, 1..2),
        (Input::PlainFile, Call::Open, 2..3),
        (Input::PlainFile, Call::Read, 0..1),
        (Input::PlainFile, Call::Read, 1..3),
    ];
    for (input, kind, failing) in faults {
        let rebuild = Rebuild::start(input, kind, failing.clone()).await;
        let what = format!("rebuilt from a {input:?} after {kind:?} {failing:?} failed");
        eventually!(what, rebuild.is_done()).await;
        assert!(rebuild.calls.load(Relaxed) > failing.end, "{what}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_input_that_stays_unreadable_counts_as_no_copy() {
    for input in [Input::Segment, Input::PlainFile] {
        let rebuild = Rebuild::start(input, Call::Open, 0..usize::MAX).await;
        let error = || rebuild.replica.history().status().error;
        let is_reported = || error().contains("no replica gave");
        eventually!(format!("the {input:?} counts as no copy"), is_reported()).await;
        // The file is only out of reach. A copy in the quarantine would outlast the erasure of its values.
        let mut files = rebuild.disk.files().into_iter();
        assert!(!files.any(|path| path.iter().any(|part| part == "quarantine")));
        if input == Input::PlainFile {
            rebuild.disk.set_fault(None);
            eventually!("rebuilt once it is readable", rebuild.is_done()).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_segment_that_compresses_to_other_bytes_outlasts_giving_up_its_file() {
    let mut cluster = TestCluster::start_on_files(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    let (id, away) = adopt_without_one(&cluster, &replicas).await;

    let mut manifest = (*leader(&replicas).journal().manifest()).clone();
    let other = FileRef::of(b"what another version of zstd writes");
    let plain = std::mem::replace(&mut manifest.rows[0].segment, other);
    let files = vec![(other.hash, plain)];
    let catalog = Catalog::of(manifest, Expansions { files });
    let installed = away.journal().install_catalog(catalog).await;
    installed.expect("writable");
    for node in replicas.keys() {
        cluster.stop(*node).await;
    }
    let survivor = open_survivor(&cluster, id);
    take_over(&mut cluster, id, survivor).await;
    // No file is lost while an assigned node does not answer.
    cluster.nodes.retain(|node, _| *node == id);
    let alone = cluster.open_on(id, GROUP).await;
    let is_lost = || alone.leader_term().is_some() && !alone.history().status().lost.is_empty();
    eventually!("the file counts as lost", is_lost()).await;

    // The segment stays for as long as the quarantine can't take it.
    let quarantine = cluster.path_of(id).join("quarantine");
    std::fs::write(&quarantine, "").expect("nothing is quarantined yet");
    assert_eq!(
        alone
            .history()
            .give_up(term(&alone), &first_row(&alone), alone.log())
            .await,
        Ok(())
    );
    let is_reported = || alone.history().status().error.contains("quarantine");
    eventually!("the quarantine's error is reported", is_reported()).await;
    assert!(alone.journal().has_segment(0));

    std::fs::remove_file(&quarantine).expect("it exists");
    eventually!("the segment is released", !alone.journal().has_segment(0)).await;
    let kept = std::fs::read_dir(quarantine).expect("it exists").flatten();
    let kept = kept.map(|file| FileRef::of(&std::fs::read(file.path()).expect("readable")));
    assert_eq!(Vec::from_iter(kept), [plain]);
}
