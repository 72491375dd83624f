//! Reads that never block, on a real file system.
#![cfg(target_os = "linux")]

use std::sync::Arc;

use imprint_raft::disk::{Disk, InlineOffload, OpenMode, RealDisk};

use crate::journal_support::{fill, io_on, open_in, small};

#[test]
fn a_read_from_the_page_cache_equals_the_blocking_read() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let io = io_on(Arc::new(RealDisk), Arc::new(InlineOffload));
    let journal = open_in(io, dir.path(), small()).unwrap().journal;
    fill(&journal);
    let end = journal.next_offset();
    assert!(journal.read_stamped_cached(0, end, 1).is_none());
    // Where the file system can't read without blocking, only the tail cache answers.
    let first = RealDisk.open(&journal.segments()[0].path, OpenMode::Read);
    let is_supported = first.unwrap().read_cached(1, 0).is_some();
    for offset in 0..end {
        for (below, max_bytes) in [
            (end, 1),
            (end, 2_500),
            (end, 1 << 20),
            (offset + 7, 1 << 20),
        ] {
            let blocking = journal.read_stamped(offset, below, max_bytes).unwrap();
            let answers = is_supported
                || journal
                    .read_stamped_cached(offset, below, max_bytes)
                    .is_some();
            let cached = journal.try_read_stamped(offset, below, max_bytes);
            assert_eq!(
                cached.map(|read| read.batches),
                answers.then_some(blocking.batches)
            );
        }
    }
}

#[test]
fn a_bounded_read_equals_the_plain_read_or_gives_the_size_of_a_larger_first_batch() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let io = io_on(Arc::new(RealDisk), Arc::new(InlineOffload));
    let journal = open_in(io, dir.path(), small()).unwrap().journal;
    fill(&journal);
    let end = journal.next_offset();
    let bounded = |offset, max_bytes| {
        let read = journal.read_stamped_at_most(offset, end, max_bytes);
        read.unwrap().map(|read| read.batches)
    };
    for offset in 0..end {
        let first = journal.read_stamped(offset, end, 1).unwrap().batches[0].len();
        assert_eq!(bounded(offset, first - 1), Err(first));
        for max_bytes in [first, first + 2_500, 1 << 20] {
            let plain = journal.read_stamped(offset, end, max_bytes).unwrap();
            assert_eq!(bounded(offset, max_bytes), Ok(plain.batches));
        }
    }
    assert_eq!(bounded(end, 1), Ok(Vec::new()));
}
