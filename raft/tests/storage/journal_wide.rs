//! Logs whose offsets and indexes don't fit 32 bits, or come near the end of 63, and segments longer than 4 GiB: every lookup is
//! as it is anywhere else.
//!
//! One segment can't span 2^32 messages: the largest one holds 16 GiB, and a message takes more than four bytes.

use std::sync::Arc;

use crate::journal_support::*;
use imprint_proto::batch::StampedBatch;
use imprint_raft::disk::sim::{Loss, SimDisk};
use imprint_raft::disk::{InlineOffload, RealDisk};
use imprint_raft::journal::{Journal, JournalConfig, NewEntry, ReadError, StoredEntry};

/// Offsets and indexes that a log begins with.
const BASES: [(u64, u64); 6] = [
    ((1 << 31) - 20, (1 << 31) - 20),
    ((1 << 32) - 31, 9),
    (5, (1 << 32) - 31),
    ((1 << 32) - 20, (1 << 32) - 20),
    ((1 << 63) - 30, (1 << 63) - 25),
    (u64::MAX - 200, u64::MAX - 200),
];
const ENTRIES: u64 = 40;

/// A log that begins behind a cut; `ENTRIES` batches in several segments.
fn wide(disk: &SimDisk, (offset, index): (u64, u64), cfg: JournalConfig) -> Storage {
    let storage = open_sim(disk, cfg);
    now(storage
        .journal
        .install_cut(cut(at(2, index), offset, 0, None)))
    .unwrap();
    for n in 1..=ENTRIES {
        append_ok(&storage.journal, vec![admit(2, index + n, n)]);
    }
    storage
}

fn model(journal: &Journal, from_index: u64) -> Vec<(u64, StampedBatch)> {
    let entries = journal.read(from_index, u64::MAX, u64::MAX).unwrap();
    let entries = entries.into_iter().filter_map(|entry| match entry {
        StoredEntry::Data { pos, batch } => Some((pos.index, batch)),
        StoredEntry::Control { .. } => None,
    });
    entries.collect()
}

/// Every lookup against the batches that are there.
fn hold(journal: &Journal, all: &[(u64, StampedBatch)], what: &str) {
    let end = journal.next_offset();
    assert_eq!(journal.start_offset(), all[0].1.base_offset(), "{what}");
    assert_eq!(end, all[all.len() - 1].1.next_offset(), "{what}");
    for (index, batch) in all {
        let entries = journal.read(*index, *index + 1, 0).unwrap();
        let [StoredEntry::Data { pos, batch: found }] = entries.as_slice() else {
            panic!("{what}: {entries:?}")
        };
        assert_eq!((pos.index, found), (*index, batch), "{what}");
        assert_eq!(journal.term_at(*index), Some(2), "{what}");
        for offset in batch.base_offset()..batch.next_offset() {
            let read = journal.read_stamped(offset, end, 0).unwrap();
            assert_eq!(
                read.batches,
                std::slice::from_ref(batch),
                "{what}: offset {offset}"
            );
            assert_eq!(read.next_offset, batch.next_offset(), "{what}");
        }
        let stamp = batch.base_timestamp();
        for wanted in [stamp, stamp + 1] {
            let first = all.iter().find(|(_, b)| b.base_timestamp() >= wanted);
            let expected = first.map_or(end, |(_, b)| b.base_offset());
            let found = journal.offset_for_time(wanted).unwrap();
            assert_eq!(found, expected, "{what}: time {wanted}");
        }
    }
    let whole = journal
        .read_stamped(all[0].1.base_offset(), end, u64::MAX)
        .unwrap();
    assert_eq!(whole.batches.len(), all.len(), "{what}");
    let above = journal.read_stamped(end + 1, end + 1, 0);
    assert!(matches!(above, Err(ReadError::AboveEnd { .. })), "{what}");
}

#[test]
fn lookups_are_right_wherever_a_log_begins() {
    let uncached = JournalConfig {
        tail_cache_bytes: 0,
        ..small()
    };
    for (base, cfg) in BASES
        .iter()
        .flat_map(|base| [(*base, small()), (*base, uncached)])
    {
        let what = format!("from offset {} and index {}", base.0, base.1);
        let disk = SimDisk::new();
        let storage = wide(&disk, base, cfg);
        let all = model(&storage.journal, base.1 + 1);
        assert_eq!(all.len() as u64, ENTRIES);
        assert!(storage.journal.segments().len() > 5, "{what}");
        hold(&storage.journal, &all, &what);

        // Trimmed, so that the first kept one is in the middle; then reopened as a power cut leaves it.
        let upto = all[20].1.base_offset();
        now(storage.journal.purge(at(2, all[19].0))).unwrap();
        now(storage.journal.trim(upto)).unwrap();
        assert_eq!(storage.journal.start_offset(), upto, "{what}");
        hold(&storage.journal, &all[20..], &what);
        let below = storage.journal.read_stamped(upto - 1, upto, 0);
        assert!(matches!(below, Err(ReadError::BelowStart { .. })), "{what}");
        drop(storage);
        disk.crash(1, Loss::DropAll);
        let storage = open_sim(&disk, cfg);
        hold(&storage.journal, &all[20..], &format!("reopened {what}"));

        // It goes on from there.
        let last = all[all.len() - 1].0;
        append_ok(&storage.journal, vec![admit(2, last + 1, 3)]);
        let more = model(&storage.journal, all[20].0);
        hold(&storage.journal, &more, &format!("gone on {what}"));
    }
}

#[test]
fn a_follower_of_such_a_log_has_the_same_files() {
    for base in BASES {
        let (leading, following) = (SimDisk::new(), SimDisk::new());
        let leader = wide(&leading, base, small());
        let follower = open_sim(&following, small());
        let begin = cut(at(2, base.1), base.0, 0, None);
        now(follower.journal.install_cut(begin)).unwrap();
        for (index, batch) in model(&leader.journal, base.1 + 1) {
            let entry = NewEntry::Data {
                pos: at(2, index),
                batch,
            };
            append_ok(&follower.journal, vec![entry]);
        }
        let names = |storage: &Storage| -> Vec<_> {
            let segments = storage.journal.segments().into_iter();
            segments
                .map(|segment| (segment.base_offset, segment.end_offset, segment.bytes))
                .collect()
        };
        assert_eq!(names(&leader), names(&follower));
        let digest = |storage: &Storage| {
            storage
                .journal
                .digest(storage.journal.next_offset())
                .unwrap()
                .xxh3
        };
        assert_eq!(digest(&leader), digest(&follower), "{base:?}");
    }
}

/// Writes 4.4 GiB in one segment of a real file, and reads it back by offset, time and index on both sides of 4 GiB, also after
/// a start that walks all of it.
#[test]
#[ignore = "writes 4.4 GiB; `.ci/run long` runs it"]
fn lookups_are_right_beyond_four_gibibytes_of_a_segment() {
    const LEN: usize = 4_000_000;
    let dir = tempfile::tempdir().unwrap();
    let cfg = JournalConfig {
        segment_bytes: 16 << 30,
        tail_cache_bytes: 0,
        ..JournalConfig::default()
    };
    let open = || {
        let io = io_on(Arc::new(RealDisk), Arc::new(InlineOffload));
        open_in(io, dir.path(), cfg).expect("a journal")
    };
    let storage = open();
    let count = (4_u64 << 30) / LEN as u64 + 40;
    append_ok(&storage.journal, vec![blank(2, 0)]);
    for offset in 0..count {
        let entry = NewEntry::Admit {
            pos: at(2, offset + 1),
            batch: batch(offset % 251, 1, LEN),
            expected_offset: None,
            turn: None,
        };
        append_ok(&storage.journal, vec![entry]);
    }
    let check = |journal: &Journal| {
        let segments = journal.segments();
        assert_eq!(segments.len(), 1);
        assert!(segments[0].bytes > 4 << 30, "{}", segments[0].bytes);
        let end = journal.next_offset();
        assert_eq!(end, count);
        for offset in [
            0,
            1,
            count / 2,
            count - 41,
            count - 40,
            count - 39,
            count - 1,
        ] {
            let read = journal.read_stamped(offset, end, 0).unwrap();
            let batch = &read.batches[0];
            assert_eq!(batch.base_offset(), offset);
            let frame = batch.frames().next().expect("one message");
            assert_eq!(frame.payload[LEN - 1], (offset % 251) as u8);
            let by_time = journal.offset_for_time(batch.base_timestamp()).unwrap();
            assert_eq!(by_time, offset);
            let entries = journal.read(offset + 1, offset + 2, 0).unwrap();
            assert_eq!(entries[0].pos().index, offset + 1);
        }
    };
    check(&storage.journal);
    drop(storage);
    check(&open().journal);
}
