//! Journals that share syncs through the write-ahead log.

mod behind;
mod damage;
mod format;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt;
use imprint_raft::disk::sim::{Call, Loss};
use imprint_raft::disk::{Disk, Offload, SimDisk, Space};
use imprint_raft::journal::{
    Journal, JournalConfig, NewEntry, OpenError, StateLog, StoredEntry, group_dir,
};

use crate::journal_support::{
    Counter, ManualOffload, admit_for, append, at, batch_for, blank, data, io_on, read_all, small,
};

const GROUPS: u64 = 4;
const ROOMY: u64 = 256 << 10;
/// A file is full after a few frames.
const TIGHT: u64 = 20 << 10;
/// The first size of a growing file. It holds a write of each of [`MANY`] groups.
const FIRST_FILE: u64 = 256 << 10;
/// Enough for a log to grow.
const MANY: u64 = 130;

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
    let mut node = Node::sharing(disk, 48 << 10);
    node.produce(1, 5).unwrap();
    node.flush_marks();
    disk.crash(0, Loss::DropAll);
    node
}

fn has_suspects(disk: &SimDisk) -> bool {
    disk.files().contains(&data().join("suspect"))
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

/// A stopped node of logical version 8 with so many groups, whose files had `file_bytes` two starts ago.
fn with_earlier_log(groups: u64, file_bytes: u64) -> SimDisk {
    let disk = SimDisk::new();
    let mut node = Node::open_groups(&disk, 0..groups).unwrap();
    node.state
        .share_syncs(2 * file_bytes, Arc::new(Counter::default()));
    node.begin_term(1).unwrap();
    node.produce_compressed(2).unwrap();
    assert_eq!(wal_lengths(&disk), [file_bytes; 2]);
    node.assert_survives(&disk);
    assert_eq!(wal_lengths(&disk), [28; 2]);
    disk.crash(0, Loss::DropAll);
    disk
}

#[test]
fn a_log_starts_at_the_size_that_it_had_if_the_node_still_needs_that() {
    for (groups, had, size) in [(MANY, 5, 5), (80, 5, 3), (GROUPS, 5, 1)] {
        let disk = with_earlier_log(groups, had * FIRST_FILE);
        let mut node = Node::growing(&disk, groups);
        node.produce(1, 2).unwrap();
        assert_eq!(wal_lengths(&disk), [size * FIRST_FILE; 2], "{groups}");
        node.assert_survives(&disk);
    }
}

#[test]
fn a_power_loss_while_the_log_returns_to_its_size_is_no_damage() {
    for change in 0.. {
        let disk = with_earlier_log(GROUPS, 2 * FIRST_FILE);
        let mut node = Node::growing(&disk, GROUPS);
        disk.power_off_at(disk.changes() + change / 3);
        let finished = node.produce(1, 2);
        let loss = [Loss::DropAll, Loss::Tear, Loss::KeepSome][change as usize % 3];
        disk.crash(change, loss);
        let found = Node::open(&disk).unwrap().acknowledged;
        for (found, acknowledged) in found.iter().zip(&node.acknowledged) {
            assert!(found.starts_with(acknowledged), "change {change}");
        }
        assert!(!has_suspects(&disk), "change {change}");
        if finished.is_some() {
            break;
        }
    }
}

#[test]
fn a_start_reads_the_log_once() {
    // The search after the last frame takes three steps.
    for (groups, file_bytes) in [(MANY, 8 * FIRST_FILE), (GROUPS, 12 << 20)] {
        let disk = SimDisk::new();
        let mut node = Node::open_groups(&disk, 0..groups).unwrap();
        node.state
            .share_syncs(2 * file_bytes, Arc::new(Counter::default()));
        node.begin_term(1).unwrap();
        node.produce(1, 30).unwrap();
        disk.crash(0, Loss::DropAll);
        let io = crate::journal_support::sim_io(&disk);
        StateLog::open(io.clone(), &data().join("state")).unwrap();
        // The reader of each file's frames looks ahead by less than this.
        let most = 2 * (file_bytes + (320 << 10));
        let read = io.watch.counts().read_bytes;
        assert!(read < most, "{read} of {most}");
        node.assert_survives(&disk);
    }
}

#[test]
fn a_start_after_a_clean_stop_reads_only_the_beginning_of_the_log() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, 24 << 20);
    node.produce(1, 30).unwrap();
    for journal in &node.journals {
        node.wait(journal.close()).unwrap();
    }
    assert_eq!(wal_lengths(&disk), [12 << 20; 2]);
    let io = crate::journal_support::sim_io(&disk);
    StateLog::open(io.clone(), &data().join("state")).unwrap();
    let read = io.watch.counts().read_bytes;
    assert!(read < 1 << 20, "{read}");
    node.assert_survives(&disk);
}

#[test]
fn a_replay_that_runs_out_of_descriptors_loses_nothing() {
    for failing in 0..3 * GROUPS {
        let disk = SimDisk::new();
        let mut node = Node::sharing(&disk, ROOMY);
        node.produce(1, 3).unwrap();
        disk.crash(0, Loss::DropAll);
        let opens = AtomicU64::new(0);
        disk.set_fault(Some(Box::new(move |call, path| {
            let is_open = call == Call::Open && has_extension(path, "seg");
            let fails = is_open && opens.fetch_add(1, Ordering::Relaxed) == failing;
            fails.then(|| io::Error::from_raw_os_error(libc::EMFILE))
        })));
        StateLog::open(crate::journal_support::sim_io(&disk), &data().join("state")).unwrap();
        disk.set_fault(None);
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
fn a_failed_sync_or_deferred_write_is_final_and_loses_nothing() {
    for (call, extension) in [
        (Call::Sync, "wal"),
        (Call::Sync, "seg"),
        (Call::Write, "seg"),
    ] {
        let disk = SimDisk::new();
        let mut node = Node::sharing(&disk, TIGHT);
        fail(&disk, call, extension, io::ErrorKind::Other);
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
    assert!(wal_lengths(&disk).iter().all(|len| *len < 4096));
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
