//! Packed batches whose spans are far longer than their bytes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use imprint_proto::batch::{
    AdmittedBatch, BatchBuilder, Codec, HEADER_LEN, MAX_SPAN, Message, PREFIX_LEN, ProducerStamp,
};
use imprint_proto::limits::BatchLimits;
use imprint_raft::disk::SimDisk;
use imprint_raft::disk::sim::Loss;
use imprint_raft::journal::{Journal, Judgement, NewEntry, ProducerRefusal, ReadError, StateLog};
use imprint_raft::offline::check::{Options, Place, check};
use imprint_raft::offline::repair;

use crate::journal_support::packed::with_payload;
use crate::journal_support::recovery::corrupt;
use crate::journal_support::{
    GROUP, Storage, append_ok, at, batch, blank, data, now, one_segment, open_in, open_sim,
    positions, sim_io, small,
};

const SPANS: [u32; 8] = [1, MAX_SPAN, 2, 70_000, MAX_SPAN, MAX_SPAN, 1, 9];

fn entry(index: u64, batch: AdmittedBatch) -> NewEntry {
    NewEntry::Admit {
        pos: at(1, index),
        batch,
        expected_offset: None,
        turn: None,
    }
}

/// Appends a packed and a plain batch for each span. Returns where each batch begins, and the log end offset.
fn fill(journal: &Arc<Journal>) -> Vec<u64> {
    append_ok(journal, vec![blank(1, 0)]);
    let mut bounds = vec![0];
    for span in SPANS {
        for (batch, span) in [
            (with_payload(GROUP, span, &[7; 99]), span),
            (batch(2, 2, 9), 2),
        ] {
            append_ok(journal, vec![entry(bounds.len() as u64, batch)]);
            bounds.push(bounds[bounds.len() - 1] + u64::from(span));
        }
    }
    bounds
}

fn assert_holds(journal: &Journal, bounds: &[u64]) {
    assert_eq!(Some(&journal.next_offset()), bounds.last());
    for pair in bounds.windows(2) {
        let (from, to) = (pair[0], pair[1]);
        for offset in [from, from.midpoint(to), to - 1] {
            match journal.read_stamped(offset, u64::MAX, 0) {
                Ok(read) => assert_eq!(
                    (read.batches[0].base_offset(), read.next_offset),
                    (from, to)
                ),
                Err(ReadError::BelowStart { .. }) => assert!(offset < journal.start_offset()),
                Err(error) => panic!("at {offset}: {error}"),
            }
        }
    }
}

#[test]
fn reads_trims_and_truncations_count_the_span() {
    for cfg in [small(), one_segment()] {
        let disk = SimDisk::new();
        let journal = open_sim(&disk, cfg).journal;
        let mut bounds = fill(&journal);
        assert_holds(&journal, &bounds);
        for (index, bound) in (0..).zip(&bounds) {
            assert_eq!(journal.offset_after(index).unwrap(), Some(*bound));
        }
        // The last batch that is kept is packed.
        now(journal.truncate_after(Some(11))).unwrap();
        bounds.truncate(12);
        journal.note_committed(at(1, 11));
        let inside = bounds[8] + 1_000;
        now(journal.trim(inside)).unwrap();
        assert_holds(&journal, &bounds);
        drop(journal);
        disk.crash(0, Loss::DropAll);
        let journal = open_sim(&disk, cfg).journal;
        assert_eq!(journal.start_offset(), inside);
        assert_holds(&journal, &bounds);
    }
}

#[test]
fn a_flipped_bit_in_a_span_costs_only_its_batch() {
    // The id and the offset_delta of the frame.
    for byte in HEADER_LEN + 8..PREFIX_LEN - 20 {
        let disk = SimDisk::new();
        let journal = open_sim(&disk, small()).journal;
        let bounds = fill(&journal);
        let path = journal.segments()[0].path.clone();
        drop(journal);
        let flip = |bytes: &mut Vec<u8>| {
            let pos = positions(bytes.clone())[2] as usize;
            bytes[pos + byte] ^= 0x80;
        };
        disk.rewrite(&path, flip).unwrap();
        let journal = open_sim(&disk, small()).journal;
        let Err(ReadError::Corrupt(range)) = journal.read_stamped(bounds[2] + 5, u64::MAX, 0)
        else {
            panic!("byte {byte}: the damage is not reported");
        };
        assert_eq!((range.from_offset, range.to_offset), (bounds[2], bounds[3]));
        assert_holds(&journal, &bounds[3..]);
        assert_eq!(journal.read_stamped(0, u64::MAX, 0).unwrap().next_offset, 1);
    }
}

/// A packed batch at 2..4 among plain ones of two messages, which end at 12 with entry 6.
fn fill_evenly(disk: &SimDisk) -> (Storage, PathBuf) {
    let storage = open_sim(disk, one_segment());
    append_ok(&storage.journal, vec![blank(1, 0)]);
    for (index, tag) in (1..).zip([2, 1, 2, 2, 2, 2]) {
        append_ok(&storage.journal, vec![entry(index, batch(tag, 2, 50))]);
    }
    let path = storage.journal.segments()[0].path.clone();
    (storage, path)
}

/// With a cut at offset 8, these end the packed batch before it, exactly at it and after it.
const CORRUPT_SPANS: [u32; 4] = [1, 4, 6, 130];

/// Returns the file's new contents.
fn corrupt_span(disk: &SimDisk, path: &Path, span: u32) -> Vec<u8> {
    let change = |bytes: &mut Vec<u8>| {
        let delta = positions(bytes.clone())[1] as usize + HEADER_LEN + 24;
        bytes[delta..][..4].copy_from_slice(&(span - 1).to_le_bytes());
    };
    disk.rewrite(path, change).unwrap();
    disk.contents(path).unwrap()
}

#[test]
fn a_corrupt_span_does_not_move_a_truncation() {
    for span in CORRUPT_SPANS {
        let disk = SimDisk::new();
        let (storage, path) = fill_evenly(&disk);
        // The end of entry 4 is then known without reading a header.
        now(storage.journal.truncate_after(Some(4))).unwrap();
        append_ok(&storage.journal, vec![blank(2, 5)]);
        let before = corrupt_span(&disk, &path, span);
        let end = storage.journal.next_offset();
        now(storage.journal.truncate_after(Some(4))).unwrap();
        assert!(storage.journal.is_damaged(), "span {span}");
        assert_eq!(storage.journal.next_offset(), end);
        assert!(disk.contents(&path).unwrap() == before, "span {span}");
    }
}

#[test]
fn a_corrupt_span_does_not_move_a_truncation_that_a_start_finishes() {
    for span in CORRUPT_SPANS {
        let mut interrupted = 0;
        for changes in 1..12 {
            let disk = SimDisk::new();
            let (storage, path) = fill_evenly(&disk);
            disk.power_off_at(disk.changes() + changes);
            let _ = now(storage.journal.truncate_after(Some(4)));
            drop(storage);
            disk.crash(0, Loss::DropAll);
            let state = StateLog::open(sim_io(&disk), &data().join("state")).unwrap();
            if state.group(GROUP).unwrap().cut.is_none() {
                continue;
            }
            drop(state);
            interrupted += 1;
            let before = corrupt_span(&disk, &path, span);
            let range = corrupt(open_in(sim_io(&disk), &data(), one_segment()));
            assert_eq!((range.from_offset, range.to_offset), (2, 8));
            assert!(disk.contents(&path).unwrap() == before, "span {span}");
        }
        assert!(interrupted > 0);
    }
}

#[test]
fn giving_up_a_corrupt_span_names_all_that_is_lost() {
    for (span, quick) in CORRUPT_SPANS
        .into_iter()
        .flat_map(|span| [(span, false), (span, true)])
    {
        let disk = SimDisk::new();
        let (storage, path) = fill_evenly(&disk);
        now(storage.journal.close()).unwrap();
        drop(storage);
        corrupt_span(&disk, &path, span);
        let place = Place {
            data: data(),
            group: None,
        };
        let options = Options {
            quick,
            formation: &|_| Ok(String::new()),
            meta: &|_| None,
            progress: &|_| {},
        };
        let report = check(&disk, &place, &options).unwrap();
        let loss = repair::loss(&disk, &place, &report, GROUP).unwrap();
        assert_eq!((loss.from_offset, loss.to_offset), (2, 12), "span {span}");
        repair::give_up(&sim_io(&disk), &place, &loss, 2..12).unwrap();
        assert_holds(&open_sim(&disk, one_segment()).journal, &[0, 2]);
    }
}

/// Twenty messages of an idempotent producer.
fn sent(first_sequence: u32, tag: u8, codec: Option<Codec>) -> AdmittedBatch {
    let mut builder = BatchBuilder::for_producer(BatchLimits::default());
    for _ in 0..20 {
        let payload = &[tag; 40];
        builder
            .push(Message {
                payload,
                ..Message::default()
            })
            .unwrap();
    }
    let stamp = ProducerStamp {
        producer_id: 9,
        epoch: 0,
        first_sequence,
    };
    let bytes = builder.build_stamped(stamp).unwrap().into_bytes();
    let plain = AdmittedBatch::admit(bytes, GROUP, &BatchLimits::default()).unwrap();
    let batch = codec.into_iter().fold(plain, AdmittedBatch::compress);
    assert_eq!(batch.is_packed(), codec.is_some());
    batch
}

#[test]
fn a_retry_matches_however_either_attempt_was_packed() {
    let forms = [Some(Codec::Zstd), None, Some(Codec::Lz4)];
    let disk = SimDisk::new();
    let journal = open_sim(&disk, small()).journal;
    append_ok(&journal, vec![blank(1, 0)]);
    for (n, form) in (0_u32..).zip(forms) {
        append_ok(
            &journal,
            vec![entry(u64::from(n) + 1, sent(20 * n, 1, form))],
        );
    }
    assert_eq!(journal.next_offset(), 60);
    let assert_judged = |journal: &Arc<Journal>| {
        journal.note_committed(at(1, 3));
        for (first, form) in [0, 20, 40]
            .into_iter()
            .flat_map(|first| forms.map(|form| (first, form)))
        {
            let retry = journal.judge_early(&sent(first, 1, form));
            let Some(Judgement::Repeat(stored)) = retry else {
                panic!("{first} as {form:?}: {retry:?}");
            };
            assert_eq!(stored.base_offset, u64::from(first));
            let other = journal.judge_early(&sent(first, 2, form));
            assert_eq!(other, Some(Judgement::Refused(ProducerRefusal::Reused)));
        }
    };
    assert_judged(&journal);
    drop(journal);
    disk.crash(0, Loss::DropAll);
    assert_judged(&open_sim(&disk, small()).journal);
}
