//! Searches by record time.

use std::path::PathBuf;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use imprint_proto::batch::{AdmittedBatch, BatchBuilder, Codec, Message};
use imprint_proto::kafka::record_times;
use imprint_proto::limits::BatchLimits;
use imprint_raft::disk::{Disk, InlineOffload, Io, SimDisk};
use imprint_raft::journal::{Journal, JournalConfig, NewEntry};

use crate::journal_support::draw::Draw;
use crate::journal_support::{
    GROUP, Storage, TestClock, append_ok, at, blank, data, last, now, open_in, open_sim, small,
};

const RECORDS: u64 = 4;
const BATCHES: u64 = 400;
/// More than a block, one more batch and the index files, and less than two blocks.
const ONE_BLOCK: u64 = 100 << 10;

fn config() -> JournalConfig {
    JournalConfig {
        segment_bytes: 400 << 10,
        ..small()
    }
}

fn open(disk: &SimDisk) -> Storage {
    open_sim(disk, config())
}

/// As before the logical version that has index files.
fn open_without_index_files(disk: &SimDisk) -> Storage {
    let clock = Arc::new(TestClock::default());
    let io = Io::new(Arc::new(disk.clone()), Arc::new(InlineOffload), clock);
    open_in(io, &data(), config()).unwrap()
}

/// Appends batches from index `first` on, every third one packed. Returns each record's time, which rises with much jitter.
fn fill(journal: &Arc<Journal>, first: u64, seed: u64) -> Vec<i64> {
    let (mut draw, mut times) = (Draw(seed), Vec::new());
    for index in first..=BATCHES {
        let mut builder = BatchBuilder::new(BatchLimits::default());
        for _ in 0..RECORDS {
            let time = index * 10 + draw.below(1_000);
            let message = Message {
                origin_timestamp_us: time * 1_000,
                payload: &[7; 2_000],
                ..Message::default()
            };
            builder.push(message).unwrap();
            times.push(time as i64);
        }
        let bytes = builder.build().unwrap().into_bytes();
        let mut batch = AdmittedBatch::admit(bytes, GROUP, &BatchLimits::default()).unwrap();
        if index % 3 == 0 {
            batch = batch.compress(Codec::Lz4);
            assert!(batch.is_packed());
        }
        let entry = NewEntry::Admit {
            pos: at(1, index),
            batch,
            expected_offset: None,
            turn: None,
        };
        append_ok(journal, vec![entry]);
    }
    times
}

fn filled(storage: Storage) -> Vec<i64> {
    append_ok(&storage.journal, vec![blank(1, 0)]);
    fill(&storage.journal, 1, 1)
}

/// Searches the segments by their indexes alone, and compares with `times`. Returns the bytes read.
fn search(storage: &Storage, times: &[i64], target: i64) -> u64 {
    let (journal, before) = (&storage.journal, storage.io.watch.counts().read_bytes);
    let (start, end) = (journal.start_offset(), journal.next_offset());
    let (mut from, mut found) = (start, None);
    while found.is_none() && from < end {
        let step = journal
            .step_by_record_time(from..end, Some(target), ONE_BLOCK)
            .expect("an index");
        let skipped = &times[from as usize..step.skipped_to as usize];
        assert_eq!(step.skipped_max_ms, skipped.iter().copied().max());
        let mut records = step
            .block
            .batches
            .iter()
            .flat_map(record_times)
            .map(Result::unwrap);
        found = records.find(|(offset, time)| *offset >= from && *time >= target);
        from = step.skipped_to.max(step.block.next_offset);
    }
    let mut all = (start..end).map(|offset| (offset, times[offset as usize]));
    assert_eq!(found, all.find(|(_, time)| *time >= target), "{target}");
    storage.io.watch.counts().read_bytes - before
}

fn index_files(disk: &SimDisk) -> Vec<PathBuf> {
    let mut files = disk.files();
    files.retain(|path| path.extension().is_some_and(|end| end == "idx"));
    files.sort();
    files
}

fn assert_one_per_sealed_segment(disk: &SimDisk, journal: &Journal) {
    let sealed = journal
        .segments()
        .into_iter()
        .filter(|segment| segment.sealed);
    let expected: Vec<_> = sealed
        .map(|segment| segment.path.with_extension("seg.idx"))
        .collect();
    let active = last(journal).with_extension("seg.idx");
    let mut files = index_files(disk);
    files.retain(|path| *path != active);
    assert_eq!(files, expected);
}

#[test]
fn a_search_after_a_restart_reads_one_block() {
    let disk = SimDisk::new();
    let times = filled(open(&disk));
    assert!(index_files(&disk).len() >= 4);
    for target in (0..6_000).step_by(370) {
        let read = search(&open(&disk), &times, target);
        assert!(read < ONE_BLOCK, "{read} bytes for {target}");
    }
    let storage = open(&disk);
    let read = search(&storage, &times, 9_000);
    assert!(read < 3_000 * index_files(&disk).len() as u64, "{read}");
}

#[test]
fn a_trim_removes_indexes_and_hides_the_times_before_it() {
    let disk = SimDisk::new();
    let times = filled(open(&disk));
    // Inside a plain batch, then inside a packed one.
    for start in [401, 810] {
        let journal = open(&disk).journal;
        journal.note_committed(at(1, BATCHES));
        now(journal.purge(at(1, start / RECORDS))).unwrap();
        now(journal.trim(start)).unwrap();
        assert!(journal.segments()[0].base_offset > 0);
        assert_one_per_sealed_segment(&disk, &journal);
        drop(journal);
        let storage = open(&disk);
        assert_eq!(storage.journal.start_offset(), start);
        for target in (0..6_000).step_by(130) {
            assert!(search(&storage, &times, target) < 2 * ONE_BLOCK);
        }
    }
}

#[test]
fn a_truncated_segment_gets_a_new_index() {
    let disk = SimDisk::new();
    let mut times = filled(open(&disk));
    let storage = open(&disk);
    now(storage.journal.truncate_after(Some(250))).unwrap();
    assert_one_per_sealed_segment(&disk, &storage.journal);
    times.truncate(250 * RECORDS as usize);
    times.extend(fill(&storage.journal, 251, 2));
    for target in (2_000..5_000).step_by(130) {
        assert!(search(&storage, &times, target) < ONE_BLOCK);
    }
}

#[test]
fn a_missing_or_corrupt_index_is_rebuilt() {
    let disk = SimDisk::new();
    let times = filled(open_without_index_files(&disk));
    assert!(index_files(&disk).is_empty(), "not enabled yet");
    let storage = open(&disk);
    search(&storage, &times, 9_000);
    assert_one_per_sealed_segment(&disk, &storage.journal);
    let path = &index_files(&disk)[0];
    let intact = disk.contents(path).unwrap();
    for byte in [20, intact.len() - 1] {
        disk.rot(path, byte as u64).unwrap();
        search(&storage, &times, 0);
        assert_eq!(disk.contents(path).unwrap(), intact);
    }
    disk.remove_file(path).unwrap();
    storage.journal.check_segment(0, &mut |_| true).unwrap();
    assert_eq!(disk.contents(path).unwrap(), intact);
}

#[test]
fn a_corrupt_block_is_marked_and_not_searched() {
    let disk = SimDisk::new();
    filled(open(&disk));
    let journal = open(&disk).journal;
    disk.rot(&journal.segments()[0].path, 1_000).unwrap();
    assert!(
        journal
            .step_by_record_time(0..900, Some(0), ONE_BLOCK)
            .is_none()
    );
    assert!(journal.damage()[0].holds(0));
}

#[test]
fn a_block_above_the_limit_is_not_read() {
    let disk = SimDisk::new();
    filled(open(&disk));
    let storage = open(&disk);
    let step = |max_bytes| {
        let step = storage
            .journal
            .step_by_record_time(0..900, Some(0), max_bytes);
        step.expect("an index")
    };
    let before = storage.io.watch.counts().read_bytes;
    let bytes = step(1_000).oversized_block.expect("too large");
    assert!(storage.io.watch.counts().read_bytes - before < 3_000);
    let read = step(bytes).block.batches;
    assert_eq!(read.iter().map(|batch| batch.len()).sum::<u64>(), bytes);
}

#[test]
fn concurrent_searches_rebuild_an_index_once() {
    const SEARCHES: usize = 4;
    let disk = SimDisk::new();
    filled(open_without_index_files(&disk));
    let storage = open(&disk);
    let (journal, start) = (&storage.journal, Barrier::new(SEARCHES));
    let segment = journal.segments().remove(0);
    // A slow disk makes the searches overlap.
    disk.set_fault(Some(Box::new(|_, _| {
        std::thread::sleep(Duration::from_millis(2));
        None
    })));
    let before = storage.io.watch.counts().read_bytes;
    std::thread::scope(|scope| {
        for _ in 0..SEARCHES {
            scope.spawn(|| {
                start.wait();
                journal.step_by_record_time(0..segment.end_offset, None, ONE_BLOCK)
            });
        }
    });
    let read = storage.io.watch.counts().read_bytes - before;
    assert_eq!(read / segment.bytes, 1, "{read} bytes");
    assert_eq!(index_files(&disk).len(), 1);
}
