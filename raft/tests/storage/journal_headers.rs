//! A batch's header decides nothing before its checksum is verified. `node/tests/sweep` tries every field against every lookup.

use crate::journal_support::recovery::{filled, reopen, several};
use crate::journal_support::*;
use imprint_raft::disk::SimDisk;
use imprint_raft::journal::ReadError;

/// The places of `base_timestamp`'s highest byte, and of `batch_length`'s lowest.
const TIMESTAMP: u64 = 23;
const LENGTH: u64 = 32;

#[test]
fn a_truncation_takes_neither_its_place_nor_its_time_from_a_damaged_header() {
    for place in [TIMESTAMP, LENGTH] {
        let disk = SimDisk::new();
        let storage = filled(&disk, several());
        let segment = storage.journal.segments()[1].clone();
        let kept = storage.journal.read_for_repair(segment.base_offset, 0);
        let kept = kept.unwrap()[0].pos.index;
        let journal = reopen(&disk, storage).unwrap().journal;
        let before = journal.last();
        disk.rot(&segment.path, place).unwrap();
        now(journal.truncate_after(Some(kept))).unwrap_err();
        assert_eq!(journal.last(), before);
        assert_eq!(journal.damage()[0].from_offset, segment.base_offset);
    }
}

#[test]
fn a_search_by_time_fails_only_next_to_the_damaged_batch() {
    for place in [TIMESTAMP - 5, LENGTH, 300] {
        let disk = SimDisk::new();
        let storage = filled(&disk, several());
        let segments = storage.journal.segments();
        let read = storage.journal.read_stamped(0, u64::MAX, u64::MAX);
        let journal = reopen(&disk, storage).unwrap().journal;
        let damaged = &segments[1];
        disk.rot(&damaged.path, place).unwrap();
        for batch in read.unwrap().batches {
            let offset = batch.base_offset();
            match journal.offset_for_time(batch.base_timestamp()) {
                Ok(found) => assert_eq!(found, offset, "byte {place}"),
                Err(ReadError::Corrupt(_)) => {
                    let near = damaged.base_offset..=damaged.end_offset;
                    assert!(near.contains(&offset), "byte {place}, offset {offset}");
                }
                Err(error) => panic!("{error}"),
            }
        }
        assert_eq!(journal.damage()[0].from_offset, damaged.base_offset);
    }
}

#[test]
fn a_segment_that_has_grown_counts_only_its_batches() {
    for has_digest in [true, false] {
        let disk = SimDisk::new();
        let storage = filled(&disk, several());
        let (segments, total) = (storage.journal.segments(), storage.journal.total_bytes());
        let grown = &segments[1].path;
        disk.rewrite(grown, |bytes| bytes.extend([0; 9_000]))
            .unwrap();
        if !has_digest {
            disk.rewrite(&grown.with_extension("seg.digest"), Vec::clear)
                .unwrap();
        }
        let journal = reopen(&disk, storage).unwrap().journal;
        now(journal.verify_sizes()).unwrap();
        assert_eq!(journal.segments(), segments);
        assert_eq!(journal.total_bytes(), total);
        assert_eq!(journal.damage()[0].from_byte, segments[1].bytes);

        let read_bytes = || journal.io().watch.counts().read_bytes;
        let before = read_bytes();
        now(journal.verify_sizes()).unwrap();
        assert_eq!(read_bytes(), before);
    }
}
