//! A segment's index: what lookups and starts read with it, and that a harmed one changes no answer.

use std::path::PathBuf;
use std::sync::Arc;

use imprint_proto::batch::{AdmittedBatch, StampedBatch};
use imprint_proto::envelope;
use imprint_proto::kafka::max_timestamp;
use imprint_raft::disk::sim::{Call, Loss, SimDisk};
use imprint_raft::disk::{Disk, WarmFiles};
use imprint_raft::journal::{DamageKind, Journal, JournalConfig, NewEntry, OpenError, StoredEntry};

use crate::journal_support::draw::{Draw, number};
use crate::journal_support::recovery::{put, quarantined};
use crate::journal_support::*;
use crate::journal_transactions::{abort, commit, message};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

fn config(segment_bytes: u64) -> JournalConfig {
    JournalConfig {
        segment_bytes,
        tail_cache_bytes: 0,
        ..JournalConfig::default()
    }
}

/// Only one sealed segment stays open.
fn open(disk: &SimDisk, segment_bytes: u64) -> Result<Storage, OpenError> {
    let io = sim_io(disk).with_warm_files(WarmFiles::new(1, MIB));
    open_in(io, &data(), config(segment_bytes))
}

fn add(journal: &Arc<Journal>, batch: AdmittedBatch) {
    let last = journal.last().unwrap();
    let batch = match journal.ticket_for(&batch) {
        Some(ticket) => batch.with_ticket(ticket),
        None => batch,
    };
    let entry = NewEntry::Admit {
        pos: at(last.term, last.index + 1),
        batch,
        expected_offset: None,
        turn: None,
    };
    append_ok(journal, vec![entry]);
}

/// `bytes` of batches of 32 KiB, with one message each.
fn filled(disk: &SimDisk, segment_bytes: u64, bytes: u64) -> Storage {
    let storage = open(disk, segment_bytes).unwrap();
    append_ok(&storage.journal, vec![blank(1, 0)]);
    for tag in 0..bytes / (32 * KIB) {
        add(&storage.journal, batch(tag, 1, 32 * KIB as usize));
    }
    storage.state.flush_lazy();
    storage
}

fn index_of(segment: PathBuf) -> PathBuf {
    segment.with_extension("seg.idx")
}

fn bytes_read<T>(storage: &Storage, act: impl FnOnce(&Journal) -> T) -> u64 {
    let before = storage.io.watch.counts().read_bytes;
    act(&storage.journal);
    storage.io.watch.counts().read_bytes - before
}

fn first_batch(journal: &Journal, offset: u64) -> StampedBatch {
    let read = journal.read_stamped(offset, u64::MAX, 1);
    read.unwrap().batches.remove(0)
}

#[test]
fn a_seal_a_start_and_a_lookup_read_no_segment_whole() {
    let disk = SimDisk::new();
    let storage = filled(&disk, 8 * MIB, 15 * MIB);
    assert!(storage.io.watch.counts().read_bytes < KIB, "to seal");
    let digest = storage.journal.known_digest(0).expect("a digest");
    let checked = storage.journal.check_segment(0, &mut |_| true).unwrap();
    assert_eq!(checked.digest, Some(digest));
    let stamp = first_batch(&storage.journal, 150).base_timestamp();
    drop(storage);

    let storage = open(&disk, 8 * MIB).unwrap();
    assert!(storage.io.watch.counts().read_bytes < 1_200 * KIB, "killed");
    now(storage.journal.close()).unwrap();
    drop(storage);

    let lookups: [&dyn Fn(&Journal); 6] = [
        &|journal| assert_eq!(first_batch(journal, 150).base_offset(), 150),
        &|journal| assert_eq!(first_batch(journal, 350).base_offset(), 350),
        &|journal| assert_eq!(journal.offset_after(150).unwrap(), Some(150)),
        &|journal| assert_eq!(journal.offset_for_time(stamp).unwrap(), 150),
        &|journal| assert_eq!(journal.read_for_repair(150, 1).unwrap()[0].pos, at(1, 151)),
        &|journal| {
            let step = journal.step_by_record_time(0..400, Some(i64::MAX - 1), MIB);
            assert_eq!(step.unwrap().skipped_to, digest.end_offset);
        },
    ];
    for (n, lookup) in lookups.into_iter().enumerate() {
        let storage = open(&disk, 8 * MIB).unwrap();
        assert!(storage.io.watch.counts().read_bytes < 100 * KIB, "stopped");
        let read = bytes_read(&storage, lookup);
        assert!(read < 150 * KIB, "lookup {n} read {read} bytes");
        assert_eq!(
            storage.io.warm.usage().1,
            0,
            "a sealed index takes no memory"
        );
        now(storage.journal.close()).unwrap();
    }
}

#[test]
fn readers_whose_files_are_closed_between_reads_read_little_more_than_they_get() {
    let disk = SimDisk::new();
    drop(filled(&disk, MIB, 4 * MIB));
    let storage = open(&disk, MIB).unwrap();
    let (mut offsets, mut got) = ([0, 35, 70], 0);
    let read = bytes_read(&storage, |journal| {
        for reader in (0..3).cycle().take(36) {
            let read = journal.read_stamped(offsets[reader], u64::MAX, 70 * KIB);
            let read = read.unwrap();
            offsets[reader] = read.next_offset;
            got += read.batches.iter().map(StampedBatch::len).sum::<u64>();
        }
    });
    assert!(read < got + got / 20, "{read} bytes for {got}");
}

#[test]
fn a_start_after_a_kill_replays_few_batches_of_an_idempotent_producer() {
    let disk = SimDisk::new();
    let storage = open(&disk, 64 * MIB).unwrap();
    let journal = &storage.journal;
    append_ok(journal, vec![blank(1, 0)]);
    for sequence in 0..18 {
        // The commit position is always more than a save behind.
        let behind = journal.last().unwrap().index.saturating_sub(10);
        add(journal, sent(sequence, 1));
        add(journal, batch(0, 1, 1_000_000));
        journal.note_committed(at(1, behind));
    }
    storage.state.flush_lazy();
    drop(storage);
    let storage = open(&disk, 64 * MIB).unwrap();
    let read = storage.io.watch.counts().read_bytes;
    assert!(read < 13 * MIB, "{read} bytes");
    assert!(storage.journal.knows_producer(9));
}

#[test]
fn aq_damage_that_a_start_does_not_read_is_not_served_and_is_no_torn_tail() {
    let disk = SimDisk::new();
    let storage = filled(&disk, 8 * MIB, 3 * MIB);
    let (path, end) = (last(&storage.journal), storage.journal.next_offset());
    let len = first_batch(&storage.journal, 0).len() as usize;
    drop(storage);
    let zero = |bytes: &mut Vec<u8>| bytes[9 * len..10 * len].fill(0);
    disk.rewrite(&path, zero).unwrap();

    let storage = open(&disk, 8 * MIB).unwrap();
    assert_eq!(storage.journal.next_offset(), end);
    for offset in (0..end).rev() {
        let read = storage.journal.read_stamped(offset, u64::MAX, 1);
        assert_eq!(read.is_err(), offset == 9, "{offset}");
    }
    let journal = &storage.journal;
    assert_eq!(journal.offset_after(40).unwrap(), Some(40));
    assert!(now(journal.truncate_after(Some(9))).is_err());
    assert!(!storage.io.has_failed(), "other replicas go on");
    drop(storage);
    match open(&disk, 8 * MIB) {
        Err(OpenError::Corrupt(range)) => assert_eq!(range.from_offset, 9),
        other => panic!("{other:?}"),
    }
    assert_eq!(quarantined(&disk), 0);
}

#[test]
fn aq_a_mark_that_a_full_disk_refused_does_not_let_a_start_skip_the_damage() {
    let disk = SimDisk::new();
    let storage = filled(&disk, 8 * MIB, 2 * MIB);
    disk.rot(&last(&storage.journal), 1_000).unwrap();
    disk.set_fault(Some(Box::new(|call, _| {
        (call == Call::Create).then(|| std::io::ErrorKind::StorageFull.into())
    })));
    assert!(storage.journal.read_stamped(0, 1, 1).is_err());
    drop(storage);
    disk.set_fault(None);
    assert!(matches!(open(&disk, 8 * MIB), Err(OpenError::Corrupt(_))));
}

#[test]
fn the_active_segment_is_read_without_a_free_file_descriptor() {
    let disk = SimDisk::new();
    let journal = filled(&disk, 8 * MIB, 2 * MIB).journal;
    disk.set_fault(Some(Box::new(|call, _| {
        (call == Call::Open).then(|| std::io::Error::from_raw_os_error(24))
    })));
    assert_eq!(journal.read(9, 10, 0).unwrap()[0].pos(), at(1, 9));
}

#[test]
fn an_older_copy_that_replaces_a_closed_file_is_not_served() {
    let disk = SimDisk::new();
    let journal = filled(&disk, MIB, MIB + 64 * KIB).journal;
    let path = journal.segments().remove(0).path;
    let older = disk.contents(&path).unwrap();
    now(journal.truncate_after(Some(20))).unwrap();
    append_ok(&journal, vec![blank(2, 21)]);
    for tag in 0..80 {
        add(&journal, batch(tag, 1, 32 * KIB as usize));
    }
    assert_eq!(disk.contents(&path).unwrap().len(), older.len());
    first_batch(&journal, 5);
    first_batch(&journal, 40);
    put(&disk, &path, &older);
    assert!(journal.read_stamped(6, u64::MAX, MIB).is_err());
    assert_eq!(journal.damage()[0].kind, DamageKind::Foreign);
}

#[test]
fn a_stale_record_whose_last_batch_became_a_control_entry_is_not_used() {
    // One sealed segment of three blocks, the last with `count` messages.
    let sealed = |disk: &SimDisk, new_leader: Vec<NewEntry>, count: u32| {
        let journal = filled(disk, 224 * KIB, 128 * KIB).journal;
        append_ok(&journal, new_leader);
        add(&journal, batch(4, count, (80 << 10) / count as usize));
        add(&journal, batch(6, 1, 32 << 10));
        let index = index_of(journal.segments().remove(0).path);
        (journal, index)
    };
    let (deposed, disk) = (SimDisk::new(), SimDisk::new());
    let (_, stale) = sealed(&deposed, vec![], 2);
    let (journal, index) = sealed(&disk, vec![blank(2, 5)], 1);
    let (stale, own) = (deposed.contents(&stale), disk.contents(&index));
    let (stale, own) = (stale.unwrap(), own.unwrap());
    assert_eq!(stale.len(), own.len());

    put(&disk, &index, &stale);
    let step = journal.step_by_record_time(0..6, None, MIB).unwrap();
    assert_eq!(step.skipped_to, 5);
    assert_eq!(disk.contents(&index).unwrap(), own);
}

#[test]
fn aq_a_start_still_finds_a_short_or_damaged_end() {
    let harms: [fn(&mut Vec<u8>); 3] = [
        |bytes| bytes.truncate(bytes.len() - 1),
        |bytes| bytes.truncate(bytes.len() / 2),
        |bytes| *bytes.last_mut().unwrap() ^= 1,
    ];
    for harm in harms {
        let disk = SimDisk::new();
        let storage = filled(&disk, 8 * MIB, MIB);
        let path = last(&storage.journal);
        now(storage.journal.close()).unwrap();
        storage.state.flush_lazy();
        drop(storage);
        disk.rewrite(&path, harm).unwrap();
        assert!(matches!(open(&disk, 8 * MIB), Err(OpenError::Corrupt(_))));
    }
}

imprint_proto::envelope! {
    #[derive(Debug)]
    struct EarlierSummary: version 0, compat 0 { xxh3: u64, max_time_ms: i64, }
}
imprint_proto::envelope! {
    #[derive(Debug)]
    struct EarlierBlock: version 0, compat 0 { offset: u64, pos: u64, stamp_us: u64, max_time_ms: i64, }
}
imprint_proto::envelope! {
    #[derive(Debug)]
    struct EarlierBlocks: version 0, compat 0 { xxh3: u64, blocks: Vec<EarlierBlock>, }
}

#[test]
fn the_index_of_an_earlier_release_serves_until_a_check_replaces_it() {
    let disk = SimDisk::new();
    let storage = filled(&disk, 2 * MIB, 3 * MIB);
    let digest = storage.journal.known_digest(0).unwrap();
    let (xxh3, max_time_ms) = (digest.xxh3, 0);
    let blocks = (0..digest.end_offset).step_by(2).map(|offset| {
        let batch = first_batch(&storage.journal, offset);
        EarlierBlock {
            offset,
            pos: offset * batch.len(),
            stamp_us: batch.base_timestamp(),
            max_time_ms,
        }
    });
    let blocks = blocks.collect();
    let earlier = [
        envelope::encode_checked(&EarlierSummary { xxh3, max_time_ms }),
        envelope::encode_checked(&EarlierBlocks { xxh3, blocks }),
    ];
    let path = index_of(storage.journal.segments().remove(0).path);
    let current = disk.contents(&path).unwrap();
    drop(storage);
    put(&disk, &path, &earlier.concat());

    let storage = open(&disk, 2 * MIB).unwrap();
    let read = bytes_read(&storage, |journal| {
        let stamp = first_batch(journal, 41).base_timestamp();
        assert_eq!(journal.offset_for_time(stamp).unwrap(), 41);
        let step = journal.step_by_record_time(0..90, Some(1), MIB).unwrap();
        assert_eq!(step.skipped_to, digest.end_offset);
    });
    assert!(read < 150 * KIB, "{read} bytes");
    storage.journal.check_segment(0, &mut |_| true).unwrap();
    assert_eq!(disk.contents(&path).unwrap(), current);
}

/// A log under random writes, truncations, restarts and harm to its indexes, and what it should hold.
struct Trial {
    disk: SimDisk,
    storage: Storage,
    draw: Draw,
    term: u64,
    entries: Vec<StoredEntry>,
    committed: usize,
    /// Every content that an index file has had.
    copies: Vec<(PathBuf, Vec<u8>)>,
    /// By producer: its epoch, and whether a transaction is open.
    producers: [(u16, bool); 3],
}

impl Trial {
    const SEGMENT_BYTES: u64 = 400 * KIB;

    fn new(seed: u64) -> Self {
        let disk = SimDisk::new();
        let mut trial = Self {
            storage: open(&disk, Self::SEGMENT_BYTES).unwrap(),
            disk,
            draw: Draw(seed),
            term: 0,
            entries: Vec::new(),
            committed: 0,
            copies: Vec::new(),
            producers: Default::default(),
        };
        trial.begin_term();
        trial
    }

    fn begin_term(&mut self) {
        self.term += 1;
        let index = self.entries.len() as u64;
        append_ok(&self.storage.journal, vec![blank(self.term, index)]);
        self.note_last();
    }

    fn note_last(&mut self) {
        let index = self.entries.len() as u64;
        let read = self.storage.journal.read(index, index + 1, 0);
        self.entries.extend(read.unwrap());
    }

    fn add(&mut self, batch: AdmittedBatch) {
        add(&self.storage.journal, batch);
        self.note_last();
    }

    fn write_plain(&mut self) {
        let (tag, count) = (self.draw.below(200), 1 + self.draw.small(3));
        let len = self.draw.below(12 * KIB) as usize;
        self.add(batch(tag, count, len + 100));
    }

    fn write_transactional(&mut self) {
        let producer = self.draw.below(3);
        let (epoch, is_open) = self.producers[producer as usize];
        let batch = match (is_open, self.draw.below(4)) {
            (false, _) => message(producer, epoch, 0),
            (true, 0) => commit(producer, epoch, epoch.into()),
            (true, _) => abort(producer, epoch, epoch.into()),
        };
        self.add(batch);
        self.producers[producer as usize] = (epoch + u16::from(is_open), !is_open);
    }

    fn commit(&mut self) {
        let journal = &self.storage.journal;
        journal.note_committed(journal.last().unwrap());
        self.storage.state.flush_lazy();
        self.committed = self.entries.len();
    }

    /// A deposed leader's batches and markers, which are saved in the index before they are truncated.
    fn diverge(&mut self) {
        self.commit();
        let producers = self.producers;
        for _ in 0..self.draw.below(40) {
            self.write_plain();
            self.write_transactional();
        }
        self.copy_indexes();
        self.entries.truncate(self.committed);
        self.producers = producers;
        let last = self.committed as u64 - 1;
        now(self.storage.journal.truncate_after(Some(last))).unwrap();
        self.begin_term();
    }

    fn restart(&mut self) {
        self.commit();
        match self.draw.below(3) {
            0 => now(self.storage.journal.close()).unwrap(),
            1 => self.disk.kill_process(),
            _ => self.disk.crash(self.draw.next(), Loss::DropAll),
        }
        self.disk.kill_process();
        if self.draw.below(2) == 0 {
            self.harm();
        }
        self.storage = open(&self.disk, Self::SEGMENT_BYTES).unwrap();
    }

    fn copy_indexes(&mut self) {
        let segments = self.storage.journal.segments().into_iter();
        let paths = segments.map(|segment| index_of(segment.path));
        let copy = |path: PathBuf| Some((path.clone(), self.disk.contents(&path).ok()?));
        self.copies.extend(paths.rev().take(2).filter_map(copy));
    }

    fn harm(&mut self) {
        self.copy_indexes();
        let Some(last) = self.copies.len().checked_sub(1) else {
            return;
        };
        let mut recent = || self.copies[last.saturating_sub(self.draw.below(8) as usize)].clone();
        let ((path, older), (_, other)) = (recent(), recent());
        let mut bytes = self.disk.contents(&path).unwrap_or_default();
        let at = self.draw.below(bytes.len() as u64 + 1) as usize;
        match self.draw.below(7) {
            0 => return drop(self.disk.remove_file(&path)),
            1 => bytes.truncate(at),
            2 => bytes
                .iter_mut()
                .skip(at)
                .take(1)
                .for_each(|byte| *byte ^= 4),
            3 => bytes
                .iter_mut()
                .skip(at)
                .take(512)
                .for_each(|byte| *byte = 0),
            4 => bytes = other,
            // Pages of two versions.
            5 => bytes
                .iter_mut()
                .zip(older)
                .take(at)
                .for_each(|(byte, old)| *byte = old),
            _ => bytes = older,
        }
        put(&self.disk, &path, &bytes);
    }

    fn batches(&self) -> impl Iterator<Item = (u64, &StampedBatch)> {
        self.entries.iter().filter_map(|entry| match entry {
            StoredEntry::Data { pos, batch } => Some((pos.index, batch)),
            StoredEntry::Control { .. } => None,
        })
    }

    fn check(&mut self) {
        self.commit();
        let journal = &self.storage.journal;
        let end = journal.next_offset();
        let Some(offset) = self.draw.next().checked_rem(end) else {
            return;
        };
        let (kind, span) = (self.draw.below(6), 1 + self.draw.below(200));
        let mut batches = self.batches();
        let (index, batch) = batches.find(|(_, it)| it.next_offset() > offset).unwrap();
        let entry = &self.entries[index as usize];
        match kind {
            0 => assert_eq!(first_batch(journal, offset), *batch),
            1 => assert_eq!(journal.read(index, index + 1, 0).unwrap()[0], *entry),
            2 => assert_eq!(
                journal.read_for_repair(offset, 1).unwrap()[0].pos,
                entry.pos()
            ),
            3 => {
                let stamp = batch.base_timestamp();
                let first = self.batches().find(|(_, it)| it.base_timestamp() >= stamp);
                let found = journal.offset_for_time(stamp).unwrap();
                assert_eq!(found, first.unwrap().1.base_offset());
            }
            4 => {
                let step = journal.step_by_record_time(offset..end, None, MIB);
                let Some(step) = step else { return };
                let skipped = self.batches().map(|(_, batch)| batch);
                let skipped =
                    skipped.filter(|it| (offset..step.skipped_to).contains(&it.base_offset()));
                let times = skipped.map(|batch| max_timestamp(batch).unwrap());
                assert_eq!(step.skipped_max_ms, times.max());
            }
            _ => {
                let below = (offset + span).min(journal.stable_offset(end).unwrap());
                let aborts = self.batches().filter_map(|(_, batch)| {
                    let marker = batch.marker().filter(|marker| !marker.committed)?;
                    Some((marker.producer_id, marker.first_offset, batch.base_offset()))
                });
                let expected = aborts.filter(|(_, first, at)| *first < below && *at >= offset);
                if offset < below {
                    let found = journal.aborted(offset..below).unwrap().into_iter();
                    let found = found.map(|it| (it.producer_id, it.first_offset, it.marker_offset));
                    assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
                }
            }
        }
    }
}

#[test]
fn ar_a_missing_damaged_stale_or_foreign_index_changes_no_answer() {
    let first = number("INDEX_SEED", 0);
    for seed in first..first + number("INDEX_SEEDS", 6) {
        println!("seed {seed}");
        let mut trial = Trial::new(seed);
        for _ in 0..600 {
            match trial.draw.below(100) {
                0..15 => trial.write_plain(),
                15..55 => trial.write_transactional(),
                55..57 => trial.diverge(),
                57..60 => trial.restart(),
                60..66 => trial.harm(),
                _ => trial.check(),
            }
        }
        trial.restart();
        assert_eq!(read_all(&trial.storage.journal), trial.entries);
        assert!(!trial.storage.journal.is_damaged());
        assert_eq!(quarantined(&trial.disk), 0);
    }
}
