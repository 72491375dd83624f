//! Journals that share syncs through the write-ahead log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use imprint_proto::envelope;
use imprint_raft::disk::sim::{Call, Loss};
use imprint_raft::disk::{Disk, Offload, SimDisk, Space, replace_file};
use imprint_raft::journal::{
    Journal, JournalConfig, NewEntry, OpenError, StateLog, StoredEntry, group_dir,
};
use imprint_raft::offline::check::{self, Options, Verdict};
use imprint_raft::seams::Entropy;
use imprint_raft::statelog::record::StateRecord;

use crate::journal_support::{
    ManualOffload, admit_for, append, at, batch_for, blank, data, io_on, read_all, small,
};

const GROUPS: u64 = 4;
const ROOMY: u64 = 256 << 10;
/// A file is full after a few frames.
const TIGHT: u64 = 20 << 10;
/// The first size of a growing file. It holds a write of each of [`MANY`] groups.
const FIRST_FILE: u64 = 256 << 10;
/// Enough for a log to grow, and for a replay in two passes.
const MANY: u64 = 130;

#[derive(Debug, Default)]
struct Counter(AtomicU64);

impl Entropy for Counter {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.copy_from_slice(&self.0.fetch_add(1, Ordering::Relaxed).to_le_bytes());
    }
}

struct Jobs(ManualOffload);

impl Offload for Jobs {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        self.0.run(job);
    }

    fn before_blocking(&self) {
        self.0.run_all();
    }
}

struct Node {
    jobs: ManualOffload,
    state: Arc<StateLog>,
    journals: Vec<Arc<Journal>>,
    /// By group, what has to survive a crash.
    acknowledged: Vec<Vec<StoredEntry>>,
}

fn config() -> JournalConfig {
    JournalConfig {
        segment_bytes: 6_000,
        ..small()
    }
}

impl Node {
    fn open(disk: &SimDisk) -> Result<Self, OpenError> {
        Self::open_groups(disk, 0..GROUPS)
    }

    fn open_groups(disk: &SimDisk, groups: std::ops::Range<u64>) -> Result<Self, OpenError> {
        let jobs = ManualOffload::default();
        let io = io_on(Arc::new(disk.clone()), Arc::new(Jobs(jobs.clone())));
        let state = StateLog::open(io.clone(), &data().join("state")).unwrap();
        let open = |group| {
            Journal::open(
                io.clone(),
                group_dir(&data(), group),
                Arc::clone(&state),
                group,
                config(),
            )
        };
        let journals = groups.map(open).collect::<Result<Vec<_>, _>>()?;
        let acknowledged = journals.iter().map(|journal| read_all(journal)).collect();
        Ok(Self {
            jobs,
            state,
            journals,
            acknowledged,
        })
    }

    /// A new node whose log files exist.
    fn sharing(disk: &SimDisk, wal_bytes: u64) -> Self {
        let mut node = Self::open(disk).unwrap();
        node.state
            .share_syncs(wal_bytes, Arc::new(Counter::default()));
        node.begin_term(1).unwrap();
        node.produce(1, 2).unwrap();
        node
    }

    /// A new node with so many groups, whose log may grow.
    fn growing(disk: &SimDisk, groups: u64) -> Self {
        let mut node = Self::open_groups(disk, 0..groups).unwrap();
        node.state
            .share_syncs_growing(2 * FIRST_FILE, Arc::new(Counter::default()));
        node.begin_term(1).unwrap();
        node
    }

    /// Appends one entry to every journal at the same time; `None` unless all are acknowledged.
    fn append_all(&mut self, entry: impl Fn(u64, u64) -> NewEntry) -> Option<()> {
        let start = |journal: &Arc<Journal>| {
            let index = journal.last().map_or(0, |last| last.index + 1);
            let outcome = append(journal, vec![entry(journal.group(), index)]).ok()?;
            Some((outcome, journal.read_cached(index, index + 1, u64::MAX)?))
        };
        let started: Vec<_> = self.journals.iter().map(start).collect::<Option<_>>()?;
        self.jobs.run_all();
        let mut all = Some(());
        for ((outcome, entries), acknowledged) in started.into_iter().zip(&mut self.acknowledged) {
            match outcome.lock().take().expect("every append is answered") {
                Ok(()) => acknowledged.extend(entries),
                Err(_) => all = None,
            }
        }
        all
    }

    fn begin_term(&mut self, term: u64) -> Option<()> {
        self.append_all(|_, index| blank(term, index))
    }

    /// All batches have one size, so a stale one would fit into its successor's place.
    fn produce(&mut self, term: u64, rounds: u64) -> Option<()> {
        (0..rounds).try_for_each(|_| {
            self.append_all(|group, index| admit_for(group, term, index, 3 * term))
        })
    }

    fn wait(&self, call: impl Future<Output = io::Result<()>>) -> Option<()> {
        let mut call = std::pin::pin!(call);
        // A deletion waits for three jobs in turn: the release of its files, its record, and the removal.
        let result = (0..4).find_map(|_| {
            let result = call.as_mut().now_or_never();
            self.jobs.run_all();
            result
        });
        result.expect("all jobs have run").ok()
    }

    fn truncate(&mut self, group: usize, entries: usize) -> Option<()> {
        let kept = self.acknowledged[group].len() - entries;
        self.acknowledged[group].truncate(kept);
        self.wait(self.journals[group].truncate_after(Some(kept as u64 - 1)))
    }

    fn flush_marks(&self) {
        self.state.flush_lazy();
        self.jobs.run_all();
    }

    /// Appends batches that fill a compressible frame in each round.
    fn produce_compressed(&mut self, rounds: u64) -> Option<()> {
        self.state.compress_shared_syncs();
        self.jobs.run_all();
        (0..rounds).try_for_each(|_| {
            self.append_all(|group, index| NewEntry::Admit {
                pos: at(1, index),
                batch: batch_for(group, index, 1, 1200),
                expected_offset: None,
                turn: None,
            })
        })
    }

    fn assert_survives(&self, disk: &SimDisk) {
        disk.crash(0, Loss::DropAll);
        let found = Self::open_groups(disk, 0..self.acknowledged.len() as u64);
        assert_eq!(found.unwrap().acknowledged, self.acknowledged);
    }
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}

fn files(disk: &SimDisk, extension: &str) -> Vec<PathBuf> {
    let all = disk.files().into_iter();
    all.filter(|path| has_extension(path, extension)).collect()
}

fn syncs(disk: &SimDisk) -> [u64; 2] {
    ["wal", "seg"].map(|kind| files(disk, kind).iter().map(|path| disk.syncs(path)).sum())
}

fn wal_lengths(disk: &SimDisk) -> Vec<u64> {
    let paths = files(disk, "wal");
    paths
        .iter()
        .map(|path| disk.file_len(path).unwrap())
        .collect()
}

fn fail(disk: &SimDisk, failing: Call, extension: &'static str, error: io::ErrorKind) {
    disk.set_fault(Some(Box::new(move |call, path| {
        (call == failing && has_extension(path, extension)).then(|| error.into())
    })));
}

/// The last five batches of each group are only in the write-ahead log.
fn after_power_loss(disk: &SimDisk) -> Node {
    let mut node = Node::sharing(disk, 32 << 10);
    node.produce(1, 5).unwrap();
    node.flush_marks();
    disk.crash(0, Loss::DropAll);
    node
}

#[test]
fn concurrent_appends_of_four_groups_take_one_sync() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    let [wal, segments] = syncs(&disk);
    node.produce(1, 10).unwrap();
    assert_eq!(syncs(&disk), [wal + 10, segments]);
    node.assert_survives(&disk);
    assert!(files(&disk, "wal").is_empty());
}

#[test]
fn the_log_grows_only_with_many_groups_and_is_replayed_whole() {
    for (groups, rounds, size) in [(63, 40, FIRST_FILE), (MANY, 100, 6 * FIRST_FILE)] {
        let disk = SimDisk::new();
        let mut node = Node::growing(&disk, groups);
        node.produce(1, rounds).unwrap();
        assert_eq!(wal_lengths(&disk), [size; 2]);
        node.assert_survives(&disk);
    }
}

#[test]
fn the_log_does_not_grow_into_the_last_free_space() {
    let disk = SimDisk::new();
    let free_bytes = 24 * FIRST_FILE;
    disk.set_space(Space {
        free_bytes,
        total_bytes: free_bytes,
    });
    Node::growing(&disk, MANY).produce(1, 25).unwrap();
    assert_eq!(wal_lengths(&disk), [free_bytes / 16; 2]);
}

#[test]
fn an_erasure_zeroes_a_groups_writes_of_all_earlier_rounds_and_little_else() {
    let disk = SimDisk::new();
    let mut node = Node::growing(&disk, MANY);
    node.produce(1, 100).unwrap();
    // Each truncation begins a shorter round, which leaves the tail of the one before.
    for rounds in [5, 2] {
        node.truncate(1, 1).unwrap();
        node.produce(1, rounds).unwrap();
    }
    let mentions = |group| {
        let name = group_dir(Path::new(""), group)
            .into_os_string()
            .into_encoded_bytes();
        let count = |path: &PathBuf| {
            let bytes = disk.durable_contents(path).unwrap();
            bytes
                .windows(name.len())
                .filter(|window| *window == name)
                .count()
        };
        files(&disk, "wal").iter().map(count).sum::<usize>()
    };
    let other = mentions(MANY / 2);
    assert!(mentions(MANY - 1) > 7 && other > 7);
    let deleted = node.journals.pop().unwrap();
    node.acknowledged.pop();
    node.wait(deleted.drop_group()).unwrap();
    assert_eq!(mentions(MANY - 1), 0);
    assert!(mentions(MANY / 2) > other / 2);
    node.assert_survives(&disk);
}

#[test]
fn a_size_of_zero_creates_no_log() {
    let disk = SimDisk::new();
    Node::sharing(&disk, 0).produce(1, 3).unwrap();
    assert!(files(&disk, "wal").is_empty());
}

#[test]
fn a_group_that_writes_alone_returns_to_its_own_syncs() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    node.journals.truncate(1);
    node.produce(1, 70).unwrap();
    let [wal, _] = syncs(&disk);
    node.produce(1, 3).unwrap();
    assert_eq!(syncs(&disk)[0], wal);
    node.assert_survives(&disk);
}

#[test]
fn truncated_batches_do_not_come_back() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    node.produce(1, 5).unwrap();
    node.truncate(1, 3).unwrap();
    node.assert_survives(&disk);
}

#[test]
fn a_replica_that_is_created_again_gets_no_batch_of_its_predecessor() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    node.produce(1, 5).unwrap();
    let old = Arc::clone(&node.journals[0]);
    node.wait(old.drop_group()).unwrap();
    let new = Journal::open(
        old.io().clone(),
        old.dir().into(),
        Arc::clone(&node.state),
        0,
        config(),
    );
    node.journals = vec![new.unwrap()];
    node.acknowledged[0].clear();
    node.begin_term(1).unwrap();
    node.produce(1, 2).unwrap();
    node.assert_survives(&disk);
}

#[test]
fn a_deleted_replica_is_erased_and_a_power_loss_meanwhile_costs_the_others_nothing() {
    let name = group_dir(Path::new(""), 0).into_os_string();
    let has_name = |bytes: &[u8]| {
        let name = name.as_encoded_bytes();
        bytes.windows(name.len()).any(|window| window == name)
    };
    let is_in_wal = |disk: &SimDisk| {
        let paths = files(disk, "wal");
        let mut contents = paths
            .iter()
            .filter_map(|path| disk.durable_contents(path).ok());
        contents.any(|bytes| has_name(&bytes))
    };
    // With the tight log, old frames remain after those of the other groups.
    for wal_bytes in [ROOMY, 2 * TIGHT] {
        for change in 0.. {
            let disk = SimDisk::new();
            let mut node = Node::sharing(&disk, wal_bytes);
            node.produce(1, 20).unwrap();
            let deleted = node.journals.remove(0);
            node.acknowledged.remove(0);
            node.produce(1, 2).unwrap();
            assert!(is_in_wal(&disk));
            disk.power_off_at(disk.changes() + change / 3);
            let finished = node.wait(deleted.drop_group());
            let finished = finished.and_then(|()| node.produce(1, 1));
            assert!(finished.is_none() || !is_in_wal(&disk));
            let loss = [Loss::DropAll, Loss::Tear, Loss::KeepSome][change as usize % 3];
            disk.crash(change, loss);
            let found = Node::open_groups(&disk, 1..GROUPS).unwrap().acknowledged;
            for (found, acknowledged) in found.iter().zip(&node.acknowledged) {
                assert!(found.starts_with(acknowledged), "change {change}");
            }
            if finished.is_some() {
                break;
            }
        }
    }
}

#[test]
fn a_power_loss_at_any_change_keeps_every_acknowledged_batch() {
    let history = |node: &mut Node| {
        for term in 2..5 {
            node.begin_term(term)?;
            node.produce(term, 7)?;
            node.flush_marks();
            node.truncate(term as usize - 1, 2)?;
        }
        Some(())
    };
    for change in 0.. {
        let loss = [Loss::DropAll, Loss::Tear, Loss::KeepSome][change as usize % 3];
        let disk = SimDisk::new();
        let mut node = Node::sharing(&disk, TIGHT);
        disk.power_off_at(disk.changes() + change / 3);
        let finished = history(&mut node);
        disk.crash(change, loss);
        // Another one during the replay.
        disk.power_off_at(disk.changes() + change % 29);
        drop(StateLog::open(
            crate::journal_support::sim_io(&disk),
            &data().join("state"),
        ));
        disk.crash(change, loss);
        let found = Node::open(&disk).unwrap_or_else(|error| panic!("change {change}: {error}"));
        for (found, acknowledged) in found.acknowledged.iter().zip(&node.acknowledged) {
            assert!(found.starts_with(acknowledged), "change {change}");
        }
        assert!(!has_suspects(&disk), "change {change}");
        if finished.is_some() {
            return assert_eq!(found.acknowledged, node.acknowledged);
        }
    }
}

#[test]
fn a_failed_sync_is_final_and_loses_nothing() {
    for extension in ["wal", "seg"] {
        let disk = SimDisk::new();
        let mut node = Node::sharing(&disk, TIGHT);
        fail(&disk, Call::Sync, extension, io::ErrorKind::Other);
        assert_eq!(node.produce(1, 10), None);
        assert!(node.journals[0].io().has_failed());
        disk.set_fault(None);
        disk.crash(0, Loss::DropAll);
        let found = Node::open(&disk).unwrap().acknowledged;
        assert!(
            found
                .iter()
                .zip(&node.acknowledged)
                .all(|(found, acknowledged)| found.starts_with(acknowledged))
        );
    }
}

#[test]
fn without_disk_space_for_the_log_segments_are_synced() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    node.produce(1, 3).unwrap();
    fail(&disk, Call::Write, "wal", io::ErrorKind::StorageFull);
    node.produce(1, 3).unwrap();
    assert!(files(&disk, "wal").is_empty());
    node.assert_survives(&disk);
}

#[test]
fn a_replay_without_disk_space_refuses_the_start_and_loses_nothing() {
    let disk = SimDisk::new();
    let node = after_power_loss(&disk);
    fail(&disk, Call::Write, "seg", io::ErrorKind::StorageFull);
    let io = crate::journal_support::sim_io(&disk);
    let error = StateLog::open(io, &data().join("state")).unwrap_err();
    let cause = std::error::Error::source(&error).unwrap().to_string();
    assert!(cause.contains("the next start repeats it"), "{cause}");
    disk.set_fault(None);
    node.assert_survives(&disk);
}

#[test]
fn a_clean_stop_leaves_complete_segments() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    node.produce(1, 3).unwrap();
    for journal in &node.journals {
        node.wait(journal.close()).unwrap();
    }
    for path in files(&disk, "seg") {
        assert!(disk.durable_contents(&path).unwrap() == disk.contents(&path).unwrap());
    }
}

fn check_offline(disk: &SimDisk) -> check::Report {
    let options = Options {
        quick: false,
        formation: &|_| Ok(String::new()),
        meta: &|_| None,
        progress: &|_| {},
    };
    check::check(disk, &check::locate(disk, &data()).unwrap(), &options).unwrap()
}

fn has_suspects(disk: &SimDisk) -> bool {
    disk.files().contains(&data().join("suspect"))
}

/// The path of the file in use, and the positions of its frames.
fn frames(disk: &SimDisk) -> (PathBuf, Vec<usize>) {
    let of_file = |path: PathBuf| {
        let bytes = disk.contents(&path).unwrap();
        let length = |pos: usize| (&bytes[pos + 8..]).get_u32_le() as usize & !(1 << 31);
        let all = std::iter::successors(Some(4096), |pos| Some(pos + 12 + length(*pos)));
        (path, Vec::from_iter(all.take_while(|pos| length(*pos) > 0)))
    };
    let all = files(disk, "wal").into_iter().map(of_file);
    all.max_by_key(|(_, frames)| frames.len()).unwrap()
}

#[test]
fn damage_before_the_last_frame_is_reported_and_the_other_frames_are_replayed() {
    type Damage = fn(&mut [u8], usize);
    let damages: [Damage; 4] = [
        |bytes, frame| bytes[frame + 30] ^= 1,
        |bytes, frame| bytes[frame + 9] ^= 64,
        |bytes, frame| bytes[frame..frame + 100].fill(0),
        |bytes, _| bytes[2] ^= 1,
    ];
    for (damage, is_compressed) in damages.iter().flat_map(|one| [(one, false), (one, true)]) {
        let disk = SimDisk::new();
        let mut node = Node::sharing(&disk, ROOMY);
        match is_compressed {
            true => node.produce_compressed(3).unwrap(),
            false => node.produce(1, 3).unwrap(),
        }
        let written = files(&disk, "seg").into_iter();
        let written = Vec::from_iter(written.map(|path| (disk.contents(&path).unwrap(), path)));
        disk.crash(0, Loss::DropAll);
        let (path, frames) = frames(&disk);
        let frame = frames[frames.len() - 2];
        disk.rewrite(&path, |bytes| damage(bytes, frame)).unwrap();

        let items = check_offline(&disk).items;
        let item = items.iter().find(|item| item.path == path).unwrap();
        assert_eq!(item.verdict, Verdict::Damaged);
        StateLog::open(crate::journal_support::sim_io(&disk), &data().join("state")).unwrap();
        disk.crash(0, Loss::DropAll);
        assert!(has_suspects(&disk));
        let mut kept = files(&disk, "wal");
        kept.retain(|path| disk.file_len(path).unwrap() > 0);
        assert!(kept.len() == 1 && kept[0].starts_with(data().join("quarantine")));
        for (bytes, path) in written {
            let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
            let replayed = disk.contents(&path).unwrap();
            assert_eq!(
                replayed[end - 40..end],
                bytes[end - 40..end],
                "the last batch"
            );
        }
    }
}

#[test]
fn damage_after_a_clean_stop_makes_no_replica_suspect() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    node.produce(1, 3).unwrap();
    for journal in &node.journals {
        node.wait(journal.close()).unwrap();
    }
    let (path, frames) = frames(&disk);
    disk.rot(&path, frames[1] as u64).unwrap();
    assert!(
        check_offline(&disk)
            .items
            .iter()
            .all(|item| item.path != path)
    );
    node.assert_survives(&disk);
    assert!(!has_suspects(&disk));
}

#[test]
fn the_offline_check_expects_the_replay() {
    let disk = SimDisk::new();
    after_power_loss(&disk);
    let report = check_offline(&disk);
    let of_groups = report.items.iter().filter(|item| item.group.is_some());
    let verdicts: Vec<_> = of_groups.map(|item| item.verdict).collect();
    assert_eq!(verdicts, [Verdict::Mends; GROUPS as usize]);
    assert!(
        !report
            .items
            .iter()
            .any(|item| has_extension(&item.path, "wal"))
    );
}

/// The bytes of the log's files that are not zero.
fn used_bytes(disk: &SimDisk) -> usize {
    let paths = files(disk, "wal");
    let contents = paths.iter().flat_map(|path| disk.contents(path).unwrap());
    contents.filter(|byte| *byte != 0).count()
}

#[test]
fn compressed_frames_are_smaller_and_an_erasure_zeroes_them() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    let before = used_bytes(&disk);
    node.produce_compressed(10).unwrap();
    let payloads = 10 * GROUPS as usize * 1200;
    assert!((before + 1000..before + payloads / 4).contains(&used_bytes(&disk)));
    let deleted = node.journals.pop().unwrap();
    node.acknowledged.pop();
    node.wait(deleted.drop_group()).unwrap();
    assert!(used_bytes(&disk) < before + 200, "{}", used_bytes(&disk));
    node.assert_survives(&disk);
}

/// Earlier releases know no record of kind 18, and so refuse to open the state log.
#[test]
fn the_state_log_records_compression_first_and_keeps_that() {
    let disk = SimDisk::new();
    let path = data().join("state/a.log");
    let marks = || {
        let (log, mut count) = (Bytes::from(disk.contents(&path).unwrap()), 0);
        let mut rest = &log[..];
        while let Some(mut header) = rest.strip_prefix(b"IMsl") {
            let (payload, after) = rest[12..].split_at(header.get_u32_le() as usize);
            let record: StateRecord = envelope::decode(log.slice_ref(payload)).unwrap();
            (count, rest) = (count + u32::from(record.kind == 18), after);
        }
        count
    };
    let mut node = Node::sharing(&disk, ROOMY);
    assert_eq!(marks(), 0);
    node.produce_compressed(1).unwrap();
    disk.crash(0, Loss::DropAll);
    assert_eq!(marks(), 1);

    let node = Node::open(&disk).unwrap();
    node.state.compress_shared_syncs();
    // A missing copy forces a compaction.
    disk.remove_file(&path).unwrap();
    node.state.keep_names();
    node.jobs.run_all();
    assert_eq!(marks(), 1);
}

#[test]
fn compression_puts_off_no_checkpoint() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    let salts = || {
        let paths = files(&disk, "wal");
        Vec::from_iter(
            paths
                .iter()
                .map(|path| disk.contents(path).unwrap()[8..16].to_vec()),
        )
    };
    node.produce_compressed(1).unwrap();
    let before = salts();
    node.produce_compressed(30).unwrap();
    assert_ne!(salts(), before);
}

#[test]
fn a_power_loss_at_any_change_keeps_every_compressed_batch() {
    for change in 0.. {
        let disk = SimDisk::new();
        let mut node = Node::sharing(&disk, 4 * TIGHT);
        disk.power_off_at(disk.changes() + change / 3);
        let finished = node.produce_compressed(10);
        disk.crash(
            change,
            [Loss::DropAll, Loss::Tear, Loss::KeepSome][change as usize % 3],
        );
        let found = Node::open(&disk).unwrap().acknowledged;
        for (found, acknowledged) in found.iter().zip(&node.acknowledged) {
            assert!(found.starts_with(acknowledged), "change {change}");
        }
        if finished.is_some() {
            break;
        }
    }
}

#[test]
fn a_log_of_logical_version_3_is_replayed() {
    assert_replayed("wal-v3", after_power_loss);
}

#[test]
fn a_log_of_logical_version_8_is_replayed() {
    assert_replayed("wal-v8", |disk| {
        let mut node = Node::sharing(disk, 64 << 10);
        node.produce_compressed(3).unwrap();
        node.flush_marks();
        disk.crash(0, Loss::DropAll);
        node
    });
}

/// `UPDATE_CORPUS=1` writes the fixture if it is missing.
fn assert_replayed(fixture: &str, write: impl Fn(&SimDisk) -> Node) {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let fixture = fixtures.join(fixture);
    let is_new = std::env::var_os("UPDATE_CORPUS").is_some() && !fixture.exists();
    let (today, stored) = (SimDisk::new(), SimDisk::new());
    let expected = write(&today).acknowledged;
    for path in today.files() {
        let file = fixture.join(path.strip_prefix(data()).unwrap());
        if is_new {
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(&file, today.contents(&path).unwrap()).unwrap();
        }
        stored.create_dir_all(path.parent().unwrap()).unwrap();
        replace_file(&stored, &path, &[&std::fs::read(file).unwrap()]).unwrap();
    }
    assert_eq!(Node::open(&stored).unwrap().acknowledged, expected);
}
