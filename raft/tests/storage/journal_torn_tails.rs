//! Active files torn at every place that real ones were torn at, and batches that look like torn ones, on a simulated and on a
//! real disk.

use std::path::Path;
use std::sync::Arc;

use crate::journal_support::*;
use imprint_raft::disk::{InlineOffload, Io, RealDisk, SimDisk};
use imprint_raft::journal::NewEntry;

/// What is done to the end of the active file: the length of all batches, where the last one begins, the file.
type Tear = fn(u64, u64, &mut Vec<u8>);

const TEARS: [(&str, Tear); 10] = [
    ("1 byte", |end, _, bytes| cut(bytes, end - 1)),
    ("4 bytes", |end, _, bytes| cut(bytes, end - 4)),
    ("8 bytes", |end, _, bytes| cut(bytes, end - 8)),
    ("a header but a byte", |_, last, bytes| {
        cut(bytes, last + 255)
    }),
    ("a header", |_, last, bytes| cut(bytes, last + 256)),
    ("a header and a byte", |_, last, bytes| {
        cut(bytes, last + 257)
    }),
    ("half", |end, last, bytes| {
        cut(bytes, last + (end - last) / 2)
    }),
    ("to the last sector", |end, _, bytes| {
        cut(bytes, end / 4_096 * 4_096)
    }),
    ("sector of zeros", |end, _, bytes| {
        let from = usize::try_from(end.saturating_sub(4_096)).unwrap();
        bytes[from..].fill(0);
    }),
    ("zeros behind", |_, _, bytes| bytes.extend([0; 4_096])),
];

fn cut(bytes: &mut Vec<u8>, len: u64) {
    bytes.truncate(usize::try_from(len).unwrap());
}

/// Where all of it is: a simulated disk, or a real one in a directory of its own.
fn on_both(test: impl Fn(Io, &Path, &dyn Fn(&Path, &dyn Fn(&mut Vec<u8>)))) {
    let disk = SimDisk::new();
    let sim = disk.clone();
    test(sim_io(&disk), &data(), &move |path, change| {
        sim.rewrite(path, change).unwrap();
    });
    let dir = tempfile::tempdir().unwrap();
    let io = io_on(Arc::new(RealDisk), Arc::new(InlineOffload));
    test(io, dir.path(), &|path, change| {
        let mut bytes = std::fs::read(path).unwrap();
        change(&mut bytes);
        std::fs::write(path, bytes).unwrap();
    });
}

#[test]
fn a_tail_torn_anywhere_leaves_the_last_whole_batch_and_the_log_goes_on() {
    for (what, tear) in TEARS {
        on_both(|io, dir, rewrite| {
            let open = || open_in(io.clone(), dir, one_segment()).unwrap();
            let storage = open();
            fill(&storage.journal);
            let before = read_all(&storage.journal);
            let end = storage.journal.total_bytes();
            let path = last(&storage.journal);
            drop(storage);
            let whole = std::cell::Cell::new(0);
            rewrite(&path, &|bytes| {
                let at = positions(bytes.clone());
                tear(end, *at.last().unwrap(), bytes);
                whole.set(positions(bytes.clone()).len());
            });
            let storage = open();
            let after = read_all(&storage.journal);
            assert!(after.len() >= whole.get(), "{what}");
            assert!(
                after[..] == before[..after.len()] && after.len() >= 13,
                "{what}: {}",
                after.len()
            );
            let next = storage.journal.last().unwrap().index + 1;
            append_ok(
                &storage.journal,
                vec![admit(1, next, 3), blank(2, next + 1)],
            );
            let after = read_all(&storage.journal);
            drop(storage);
            assert_eq!(read_all(&open().journal), after, "{what}");
        });
    }
}

#[test]
fn batches_of_zeros_come_back() {
    on_both(|io, dir, _| {
        let open = || open_in(io.clone(), dir, one_segment()).unwrap();
        let storage = open();
        append_ok(&storage.journal, vec![blank(1, 0)]);
        let mut index = 1;
        for len in [0, 1, 4_096] {
            let zeros = NewEntry::Admit {
                pos: at(1, index),
                batch: batch(0, 2, len),
                expected_offset: None,
                turn: None,
            };
            append_ok(&storage.journal, vec![zeros]);
            for _ in 0..10 {
                index += 1;
                append_ok(&storage.journal, vec![admit(1, index, 2)]);
            }
            index += 1;
        }
        let before = read_all(&storage.journal);
        assert_eq!(before.len(), 34);
        drop(storage);
        assert_eq!(read_all(&open().journal), before);
    });
}
