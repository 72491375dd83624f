//! What entries do to a manifest, and what a crash or damage leaves of it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::step::MAX_CLEANED;
use super::{
    Catalog, Commit, CompressedStep, Expansions, FileHash, FileRef, HistoryEntry, MAX_ROWS,
    Manifest, ManifestError, Replace, Row, Step, StepFault, store_for_next_start,
};
use crate::disk::sim::Loss;
use crate::disk::{Disk, InlineOffload, Io, SimDisk};
use crate::journal::{ControlKind, Journal, JournalConfig, LogPos, NewEntry, VoidOutcome};
use crate::seams::SystemClock;
use crate::statelog::StateLog;

const GROUP: u64 = 5;
const GROUP_DIR: &str = "/data/groups/5";

fn row(from: u64, to: u64, hash: u8) -> Row {
    let segment = FileRef {
        hash: FileHash([hash; 32]),
        bytes: 100,
    };
    Row {
        from,
        to,
        segment,
        ..Row::default()
    }
}

/// A log of control entries, and the manifest after each.
#[derive(Default)]
struct Log {
    entries: Vec<(LogPos, ControlKind)>,
    manifests: Vec<Catalog>,
    manifest: Catalog,
    term: u64,
}

impl Log {
    /// Rows of ten offsets, from 0 to 30.
    fn of_three_rows() -> Self {
        let mut log = Self::default();
        let mut step = Step::adopt(vec![row(0, 10, 1), row(10, 20, 2), row(20, 30, 3)]);
        step.epochs = vec![(1, 0), (2, 5), (4, 25)];
        assert!(log.run(step));
        log
    }

    fn push(&mut self, kind: ControlKind) -> LogPos {
        let pos = LogPos {
            term: self.term,
            index: self.entries.len() as u64,
        };
        self.manifest.apply(pos, &kind).unwrap();
        let named = Catalog::of(Manifest::clone(&self.manifest), self.manifest.expansions());
        assert_eq!(self.manifest.expansions(), named.expansions());
        self.entries.push((pos, kind));
        self.manifests.push(self.manifest.clone());
        pos
    }

    fn prepare(&mut self, step: Step) -> LogPos {
        self.push(ControlKind::Void(HistoryEntry::Prepare(step).encode()))
    }

    /// Returns whether the step took effect.
    fn commit_with(&mut self, prepare: LogPos, time_us: u64, log_start: u64) -> bool {
        let commit = Commit {
            prepare,
            time_us,
            log_start,
        };
        self.push(ControlKind::Void(HistoryEntry::Commit(commit).encode()));
        self.manifest.last_committed == Some(prepare)
    }

    fn commit(&mut self, prepare: LogPos) -> bool {
        self.commit_with(prepare, 0, 0)
    }

    fn run(&mut self, step: Step) -> bool {
        let id = self.prepare(step);
        self.commit(id)
    }

    fn trim(&mut self, upto: u64) {
        self.push(ControlKind::Trim { upto });
    }

    fn merge_first_two(&self) -> Step {
        Step::compact(&self.manifest.rows[..2], row(0, 20, 9))
    }

    fn offsets(&self) -> Vec<(u64, u64)> {
        let rows = self.manifest.rows.iter();
        rows.map(|row| (row.from, row.to)).collect()
    }
}

#[test]
fn a_compaction_swaps_rows_only_at_its_commit_and_gives_them_its_generation() {
    let mut log = Log::of_three_rows();
    let id = log.prepare(log.merge_first_two());
    assert_eq!(log.offsets(), [(0, 10), (10, 20), (20, 30)]);
    assert_eq!(log.manifest.named_rows().count(), 4);
    assert!(log.commit(id));
    assert_eq!(log.offsets(), [(0, 20), (20, 30)]);
    let generation = |offset| log.manifest.row_at(offset).map(|row| row.generation);
    assert_eq!(generation(19), Some(Some(id)));
    assert_eq!(generation(20), Some(None));
    assert_eq!(generation(30), None);
    assert_eq!(log.manifest.pending, None);
}

#[test]
fn an_upload_names_its_objects_from_its_prepare_and_each_row_keeps_its_prefix() {
    let mut log = Log::of_three_rows();
    let id = log.prepare(Step::upload(&log.manifest.rows[..2], "old"));
    let pending = log.manifest.named_objects(GROUP);
    assert_eq!(
        (pending.len(), log.manifest.has_uploads()),
        (3, false),
        "the rows share an index"
    );
    assert!(log.commit(id));
    assert_eq!(log.manifest.named_objects(GROUP), pending);

    assert!(log.run(Step::upload(&log.manifest.rows[1..], "new")));
    let name = |row: &Row| row.object_names(GROUP).unwrap()[0].clone();
    let expected = [("old", 2, "01"), ("new", 4, "02"), ("new", 4, "03")]
        .map(|(prefix, index, hash)| format!("{prefix}/5/0-{index}-{}.seg", hash.repeat(32)));
    assert_eq!(Vec::from_iter(log.manifest.rows.iter().map(name)), expected);
    assert_eq!(log.offsets(), [(0, 10), (10, 20), (20, 30)]);
    assert!(!log.run(Step::upload(&log.manifest.rows, &"p".repeat(65))));
}

#[test]
fn a_commit_is_void_after_a_cancellation_a_trimmed_input_or_a_new_term() {
    let interruptions: [fn(&mut Log); 4] = [
        |log| _ = log.prepare(Step::cancel()),
        |log| _ = log.prepare(Step::clean_to(5)),
        |log| log.trim(10),
        |log| log.term += 1,
    ];
    for interrupt in interruptions {
        let mut log = Log::of_three_rows();
        let id = log.prepare(log.merge_first_two());
        interrupt(&mut log);
        let rows = log.manifest.rows.clone();
        assert!(!log.commit(id));
        assert_eq!(log.manifest.rows, rows);
    }
}

#[test]
fn a_trim_inside_the_first_input_does_not_cancel_the_step() {
    let mut log = Log::of_three_rows();
    let id = log.prepare(log.merge_first_two());
    log.trim(9);
    assert!(log.commit(id));
    assert_eq!((log.manifest.log_start, log.offsets()[0]), (9, (0, 20)));
}

#[test]
fn a_step_that_would_lose_or_repeat_offsets_never_becomes_pending() {
    let rows = Log::of_three_rows().manifest.rows.clone();
    let apart = [rows[0].clone(), rows[2].clone()];
    let many = (30..95).map(|from| row(from, from + 1, 9)).collect();
    let no_output = Step {
        outputs: Vec::new(),
        ..Step::compact(&rows[..1], row(0, 10, 9))
    };
    let tiling = [
        Step::adopt(vec![row(31, 40, 9)]),
        Step::adopt(vec![row(29, 40, 9)]),
        Step::adopt(vec![row(30, 30, 9)]),
        Step::adopt(vec![row(30, 40, 8), row(41, 50, 9)]),
        Step::compact(&rows[..2], row(1, 20, 9)),
        Step::compact(&rows[..2], row(0, 19, 9)),
        Step::compact(&rows[1..], row(0, 30, 9)),
        no_output,
    ];
    let others = [
        (
            Step::compact(&apart, row(0, 30, 9)),
            StepFault::UnknownInputs,
        ),
        (Step::clean_to(31), StepFault::CleanEndTooHigh(31)),
        (Step::adopt(many), StepFault::TooLarge),
    ];
    let tiling = tiling.into_iter().map(|step| (step, StepFault::NotTiled));
    for (step, fault) in tiling.chain(others) {
        let mut log = Log::of_three_rows();
        assert_eq!(log.manifest.check_step(&step), Err(fault), "{step:?}");
        assert!(!log.run(step));
        assert_eq!(log.manifest.rows, rows);
    }
}

#[test]
fn a_full_manifest_refuses_adoption_but_not_compaction_and_fits_in_a_snapshot() {
    let end = MAX_ROWS as u64;
    let compacted = |from| Row {
        generation: Some(LogPos::default()),
        object: Some(super::ObjectId {
            prefix: "p".repeat(super::MAX_PREFIX_BYTES),
            prepare: LogPos::default(),
        }),
        ..row(from, from + 1, 1)
    };
    let manifest = Manifest {
        last: Some(LogPos::default()),
        rows: (0..end).map(compacted).collect(),
        ..Manifest::default()
    };
    let adopt = Step::adopt(vec![row(end, end + 1, 2)]);
    assert_eq!(manifest.check_step(&adopt), Err(StepFault::TooManyRows));
    let merge = Step::compact(&manifest.rows[..2], row(0, 2, 2));
    assert_eq!(manifest.check_step(&merge), Ok(()));
    // The producer table takes up to 54 MiB of the frame.
    let frame_bytes = imprint_proto::limits::DEFAULT_MAX_FRAME_BYTES as usize;
    let expansion_bytes = imprint_proto::envelope::encode(&Expansions {
        files: vec![Default::default(); MAX_ROWS],
    })
    .len();
    assert!(Catalog::from(manifest).encode().len() + expansion_bytes + (55 << 20) < frame_bytes);
}

#[test]
fn the_first_adoption_learns_of_earlier_trims_and_must_hold_the_log_start() {
    for (log_start, takes_effect) in [(9, false), (10, true), (19, true), (20, false)] {
        let mut log = Log::default();
        log.trim(log_start);
        assert_eq!(log.manifest, Catalog::default());
        let id = log.prepare(Step::adopt(vec![row(10, 20, 1)]));
        assert_eq!(log.manifest.log_start_with(log_start), log_start);
        assert_eq!(log.commit_with(id, 0, log_start), takes_effect);
        assert_eq!(log.manifest.log_start, log_start);
    }
}

#[test]
fn a_trim_drops_rows_and_epochs_below_it_and_adoption_resumes_at_the_log_start() {
    let mut log = Log::of_three_rows();
    log.trim(15);
    assert_eq!(log.offsets(), [(10, 20), (20, 30)]);
    assert_eq!(log.manifest.epochs, [(2, 5), (4, 25)]);
    assert_eq!(log.manifest.log_start_with(30), 15);
    assert_eq!(log.manifest.log_start_with(31), 31);
    log.trim(3);
    assert_eq!(log.manifest.log_start, 15);
    log.trim(45);
    assert_eq!((log.manifest.end(), log.offsets()), (45, vec![]));
    assert!(log.run(Step::adopt(vec![row(40, 50, 4)])));
    assert_eq!((log.manifest.log_start, log.manifest.end()), (45, 50));
}

#[test]
fn the_time_at_which_an_offset_was_cleaned_never_falls_and_the_list_is_bounded() {
    let mut log = Log::default();
    assert!(log.run(Step::adopt(vec![row(0, 2_000, 1)])));
    for end in 1..=1_200 {
        let id = log.prepare(Step::clean_to(end));
        assert!(log.commit_with(id, end * 7, 0));
        log.manifests.clear();
    }
    assert_eq!(log.manifest.cleaned.len(), MAX_CLEANED);
    assert!((0..1_200).all(|offset| log.manifest.cleaned_at(offset) >= Some((offset + 1) * 7)));
    assert_eq!(log.manifest.cleaned_at(1_200), None);
    // A lower clean end, and a leader whose clock is behind.
    assert!(log.run(Step::clean_to(7)) && log.run(Step::clean_to(1_300)));
    assert_eq!(log.manifest.cleaned_at(1_299), Some(1_200 * 7));
    log.trim(1_500);
    assert_eq!(log.manifest.cleaned, [(1_300, 1_200 * 7)]);
}

#[test]
fn the_highest_expired_tombstone_is_kept_with_the_time_of_the_pass_that_reached_it() {
    let mut log = Log::of_three_rows();
    for (end, time_us) in [(10, 100), (30, 200)] {
        let id = log.prepare(Step::clean_to(end));
        assert!(log.commit_with(id, time_us, 0));
    }
    assert_eq!(log.manifest.comparable_bytes()[0], 0);
    for (name, offset, highest) in [(7, 5, (5, 100)), (8, 15, (15, 200)), (9, 6, (15, 200))] {
        let at = offset as usize / 10;
        let output = row(at as u64 * 10, at as u64 * 10 + 10, name);
        let step = Step::compact(&log.manifest.rows[at..=at], output);
        assert!(log.run(step.expiring(Some(offset))));
        assert_eq!(log.manifest.expired_tombstone, Some(highest));
    }
    assert_eq!(log.manifest.first_tombstone, None);
}

/// A log with every kind of change.
fn eventful_log() -> Log {
    let mut log = Log::of_three_rows();
    assert!(log.run(log.merge_first_two()));
    log.push(ControlKind::Void(VoidOutcome::OutOfTurn.encode()));
    log.trim(22);
    log
}

#[test]
fn entries_that_the_manifest_covers_are_skipped() {
    let log = eventful_log();
    for ahead in &log.manifests {
        let mut manifest = Catalog::decode(ahead.encode()).unwrap();
        for (pos, kind) in &log.entries {
            manifest.apply(*pos, kind).unwrap();
        }
        assert_eq!(manifest, log.manifest);
    }
}

#[test]
fn compression_keeps_a_generation_and_compaction_gives_a_new_one() {
    let mut log = Log::of_three_rows();
    let mut compress = |inputs: &[Row], output: Row, plain: FileRef| {
        let expansions = Expansions {
            files: vec![(output.segment.hash, plain)],
        };
        let step = Step::compact(inputs, output);
        let entry = HistoryEntry::PrepareCompressed(CompressedStep { step, expansions });
        let prepare = log.push(ControlKind::Void(entry.encode()));
        assert!(log.commit(prepare));
        assert_eq!(
            Catalog::decode(log.manifest.encode()).unwrap(),
            log.manifest
        );
        (prepare, log.manifest.clone())
    };
    let (first, compressed) = (row(0, 10, 1), row(0, 10, 11));
    let (_, catalog) = compress(
        std::slice::from_ref(&first),
        compressed.clone(),
        first.segment,
    );
    assert_eq!(catalog.rows[0], compressed);
    assert!(!catalog.is_adopted(&compressed) && catalog.is_adopted(&catalog.rows[1]));

    let plain = FileRef {
        bytes: 700,
        ..row(0, 10, 21).segment
    };
    let (prepare, catalog) = compress(std::slice::from_ref(&compressed), row(0, 10, 12), plain);
    assert_eq!(catalog.rows[0].generation, Some(prepare));
    assert_eq!(catalog.plain_bytes(&catalog.rows[0]), 700);
    assert_eq!(catalog.expansion(compressed.segment.hash), None);

    log.push(ControlKind::Trim { upto: 10 });
    assert_eq!(log.manifest.expansions(), Expansions::default());
}

#[test]
fn a_manifest_with_a_gap_is_refused() {
    let mut manifest = Manifest::clone(&Log::of_three_rows().manifest);
    manifest.rows.remove(1);
    let decoded = Catalog::decode(Catalog::from(manifest).encode());
    assert!(matches!(decoded, Err(ManifestError::NotTiled(0))));
}

/// A journal on a simulated disk.
struct Replica {
    journal: Arc<Journal>,
    state_log: Arc<StateLog>,
}

impl Replica {
    fn appending(disk: &SimDisk) -> Self {
        let replica = Self::open(disk);
        replica.state_log.append_to_manifests();
        replica
    }

    fn open(disk: &SimDisk) -> Self {
        let (offload, clock) = (Arc::new(InlineOffload), Arc::new(SystemClock));
        let io = Io::new(Arc::new(disk.clone()), offload, clock);
        let state_log = StateLog::open(io.clone(), Path::new("/data/state")).unwrap();
        let (state, config) = (Arc::clone(&state_log), JournalConfig::default());
        let journal = Journal::open(io, GROUP_DIR.into(), state, GROUP, config).unwrap();
        Self { journal, state_log }
    }

    /// Appends and commits an entry, as Raft would.
    async fn commit(&self, (pos, kind): (LogPos, ControlKind)) -> io::Result<()> {
        let entries = vec![NewEntry::Control { pos, kind }];
        let appended = self.journal.append(entries, Box::new(drop));
        appended.map_err(io::Error::other)?;
        self.journal.drain().await?;
        self.journal.note_committed(pos);
        Ok(())
    }

    async fn apply(&self, log: &Log) -> io::Result<()> {
        for entry in &log.entries {
            self.commit(entry.clone()).await?;
            let entry = std::slice::from_ref(entry);
            self.journal.apply_to_manifest(entry).await?;
        }
        Ok(())
    }
}

fn copy_path(name: &str) -> PathBuf {
    Path::new(GROUP_DIR).join("history").join(name)
}

fn assert_equal_copies(disk: &SimDisk) {
    let [a, b] = ["manifest.a", "manifest.b"].map(|name| disk.durable_contents(&copy_path(name)));
    assert_eq!(a.unwrap(), b.unwrap());
}

fn assert_both_hold(journal: &Journal, manifest: &Catalog) {
    let copies = super::ManifestCopies::of(journal.io(), journal.dir(), GROUP);
    for copy in copies.read().unwrap().chunks(1) {
        assert_eq!(super::newest_copy(copy), Some(manifest));
    }
}

fn quarantined(disk: &SimDisk) -> usize {
    let names = disk.list(Path::new("/data/quarantine"));
    names.map_or(0, |names| names.len())
}

#[tokio::test]
async fn a_power_cut_at_any_change_leaves_at_least_the_published_manifest() {
    cut_the_power_at_each_change(Replica::open).await;
    cut_the_power_at_each_change(Replica::appending).await;
}

async fn cut_the_power_at_each_change(open: fn(&SimDisk) -> Replica) {
    let log = eventful_log();
    for (change, loss) in (0..).flat_map(|n| [(n, Loss::DropAll), (n, Loss::KeepSome)]) {
        let disk = SimDisk::new();
        let replica = open(&disk);
        disk.power_off_at(disk.changes() + change);
        let has_finished = replica.apply(&log).await.is_ok();
        let published = replica.journal.catalog();
        disk.crash(change, loss);

        let copies =
            super::ManifestCopies::new(&disk, Path::new(GROUP_DIR), GROUP, Default::default());
        for (path, copy) in copies.read().unwrap() {
            assert!(
                !matches!(copy, super::FoundCopy::Invalid(_)),
                "change {change}: {path:?}"
            );
        }
        let journal = open(&disk).journal;
        let found = journal.catalog();
        assert!(!journal.lacks_manifest(), "change {change}");
        assert!(found.last >= published.last, "change {change}");
        if let Some(last) = found.last {
            assert_eq!(*found, log.manifests[last.index as usize]);
            assert_both_hold(&journal, &found);
        }
        if let Some(committed) = journal.committed() {
            assert!(found.last >= log.manifests[committed.index as usize].last);
        }
        // The next changes overwrite any torn one.
        for entry in log.entries.chunks(1) {
            journal.apply_to_manifest(entry).await.unwrap();
        }
        assert_both_hold(&journal, &log.manifest);
        if has_finished {
            assert!(change > 50, "only {change} changes");
            return assert_eq!(*found, log.manifest);
        }
    }
}

#[tokio::test]
async fn a_start_applies_the_committed_entries_that_the_manifest_lacks() {
    let (log, disk) = (eventful_log(), SimDisk::new());
    let replica = Replica::open(&disk);
    for entry in &log.entries {
        replica.commit(entry.clone()).await.unwrap();
    }
    replica.state_log.flush_lazy();
    assert!(!replica.journal.has_history());
    assert_eq!(replica.journal.manifest_at_log_end().unwrap(), log.manifest);
    for _ in 0..2 {
        disk.crash(0, Loss::DropAll);
        assert_eq!(*Replica::open(&disk).journal.catalog(), log.manifest);
        assert_equal_copies(&disk);
    }
}

#[tokio::test]
async fn a_lost_or_damaged_copy_is_rewritten_at_a_start_and_by_a_scrub() {
    let log = eventful_log();
    for name in ["manifest.a", "manifest.b"] {
        let disk = SimDisk::new();
        Replica::open(&disk).apply(&log).await.unwrap();
        disk.rot(&copy_path(name), 40).unwrap();
        disk.crash(0, Loss::DropAll);
        let journal = Replica::open(&disk).journal;
        assert_eq!(*journal.catalog(), log.manifest);
        assert_equal_copies(&disk);
        assert_eq!(quarantined(&disk), 1);

        assert!(!journal.repair_manifest_copies().await.unwrap());
        disk.remove_file(&copy_path(name)).unwrap();
        assert!(journal.repair_manifest_copies().await.unwrap());
        assert_equal_copies(&disk);
    }
}

#[tokio::test]
async fn without_a_valid_copy_nothing_changes_until_the_leaders_manifest_is_stored() {
    let (log, disk) = (eventful_log(), SimDisk::new());
    let replica = Replica::open(&disk);
    replica.apply(&log).await.unwrap();
    // The mark must outlast a compaction of the state log, which a lost copy forces.
    disk.remove_file(Path::new("/data/state/a.log")).unwrap();
    replica.state_log.keep_names();
    disk.rot(&copy_path("manifest.a"), 40).unwrap();
    disk.rot(&copy_path("manifest.b"), 40).unwrap();
    disk.crash(0, Loss::DropAll);

    let journal = Replica::open(&disk).journal;
    assert!(journal.lacks_manifest());
    assert!(journal.apply_to_manifest(&log.entries).await.is_err());
    assert_eq!(quarantined(&disk), 0);

    for sent in [&log.manifest, &log.manifests[1], &Catalog::default()] {
        let (dir, sent) = (PathBuf::from(GROUP_DIR), sent.clone());
        let stored = store_for_next_start(journal.owner(), dir, sent, Replace::IfNewer);
        stored.await.unwrap();
        let copies = super::ManifestCopies::of(journal.io(), journal.dir(), GROUP);
        assert_eq!(
            super::newest_copy(&copies.read().unwrap()),
            Some(&log.manifest)
        );
    }
    disk.crash(0, Loss::DropAll);
    assert_eq!(*Replica::open(&disk).journal.catalog(), log.manifest);
    assert_eq!(quarantined(&disk), 2);
}

#[tokio::test]
async fn a_dropped_replica_starts_again_without_history() {
    let disk = SimDisk::new();
    let replica = Replica::open(&disk);
    replica.apply(&eventful_log()).await.unwrap();
    replica.journal.drop_group().await.unwrap();
    assert!(!replica.state_log.has_history(GROUP));
    disk.crash(0, Loss::DropAll);
    let journal = Replica::open(&disk).journal;
    assert!(!journal.lacks_manifest() && !journal.has_history());
}

#[tokio::test]
async fn a_damaged_or_shortened_copy_with_changes_never_passes_for_an_older_one() {
    let (log, disk) = (eventful_log(), SimDisk::new());
    let replica = Replica::appending(&disk);
    replica.apply(&log).await.unwrap();
    let path = copy_path("manifest.a");
    let good = disk.contents(&path).unwrap();
    let decode = |bytes: &[u8]| super::StoredManifest::decode(bytes.to_vec().into());
    assert_eq!(decode(&good).unwrap().changes.len(), 3);
    for at in 0..good.len() {
        assert!(decode(&good[..at]).is_err(), "cut at {at}");
        let mut bytes = good.clone();
        bytes[at] ^= 0x10;
        // No checksum covers an envelope's version.
        let found = decode(&bytes).and_then(super::StoredManifest::into_catalog);
        assert!(found.ok().is_none_or(|it| it == log.manifest), "byte {at}");
    }

    disk.rot(&path, good.len() as u64 - 1).unwrap();
    assert!(replica.journal.repair_manifest_copies().await.unwrap());
    assert_both_hold(&replica.journal, &log.manifest);
    assert_eq!(quarantined(&disk), 1);
}

#[tokio::test]
async fn a_change_replaces_a_copy_that_is_missing_or_outdated() {
    let (log, disk) = (eventful_log(), SimDisk::new());
    let (journal, path) = (Replica::appending(&disk).journal, copy_path("manifest.b"));
    let apply = async |n: usize| {
        journal.apply_to_manifest(&log.entries[..=n]).await.unwrap();
        assert_both_hold(&journal, &log.manifests[n]);
    };
    apply(0).await;
    apply(1).await;
    let outdated = disk.contents(&path).unwrap();
    apply(2).await;
    disk.rewrite(&path, |bytes| bytes.clone_from(&outdated))
        .unwrap();
    apply(3).await;
    disk.remove_file(&path).unwrap();
    apply(5).await;
}

/// The bytes that each further row writes while it is adopted and uploaded and the first is trimmed, on average.
async fn bytes_per_tiered_row(replica: Replica, rows: u64) -> u64 {
    const MORE: u64 = 100;
    let numbered = |n: u64| Row {
        segment: FileRef::of(&n.to_le_bytes()),
        ..row(n, n + 1, 0)
    };
    let mut log = Log::default();
    for from in (0..rows).step_by(50) {
        assert!(log.run(Step::adopt((from..from + 50).map(numbered).collect())));
    }
    let (journal, first) = (&replica.journal, log.entries.len());
    journal.apply_to_manifest(&log.entries).await.unwrap();
    for n in rows..rows + MORE {
        assert!(log.run(Step::adopt(vec![numbered(n)])));
        assert!(log.run(Step::upload(&[numbered(n)], "cluster")));
        log.trim(n + 1 - rows);
    }
    let written = || journal.io().watch.counts().written_bytes;
    journal
        .apply_to_manifest(&log.entries[..=first])
        .await
        .unwrap();
    let before = written();
    for entry in log.entries[first..].chunks(1) {
        journal.apply_to_manifest(entry).await.unwrap();
    }
    assert_both_hold(journal, &log.manifest);
    (written() - before) / MORE
}

#[tokio::test]
async fn one_more_tiered_row_writes_about_its_own_size_however_many_there_are() {
    let disk = SimDisk::new();
    let few = bytes_per_tiered_row(Replica::appending(&disk), 100).await;
    let many = bytes_per_tiered_row(Replica::appending(&SimDisk::new()), 1_000).await;
    println!("{few} and {many} bytes");
    assert!(few.max(many) < 4 << 10, "{few} and {many} bytes");
    let copy = disk.contents(&copy_path("manifest.a")).unwrap();
    assert!(copy.len() < 40_000, "the changes are folded in");
}

#[tokio::test]
async fn until_it_may_append_a_replica_writes_what_older_releases_read() {
    let disk = SimDisk::new();
    Replica::open(&disk).apply(&eventful_log()).await.unwrap();
    let bytes = disk.contents(&copy_path("manifest.a")).unwrap();
    let record: super::ManifestRecord =
        imprint_proto::envelope::decode_checked(bytes.into()).unwrap();
    assert_eq!(record.manifest, *eventful_log().manifest);
}
