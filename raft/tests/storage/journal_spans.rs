//! Packed batches whose spans are far longer than their bytes.

use std::sync::Arc;

use imprint_proto::batch::{AdmittedBatch, HEADER_LEN, MAX_SPAN, PREFIX_LEN};
use imprint_raft::disk::SimDisk;
use imprint_raft::disk::sim::Loss;
use imprint_raft::journal::{Journal, NewEntry, ReadError};

use crate::journal_support::packed::with_payload;
use crate::journal_support::{
    GROUP, append_ok, at, batch, blank, now, one_segment, open_sim, positions, small,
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
