//! History files: building them from segments, and reading them from the local disk or a peer.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use imprint_proto::batch::StampedBatch;
use imprint_proto::compaction::Rewriter;
use imprint_proto::ids::NodeId;
use imprint_raft::disk::sim::SimDisk;
use imprint_raft::disk::{Disk, read_file};
use imprint_raft::journal::history::{
    Built, FileBuilder, FileCopies, FileHash, FileRef, LogReader, Manifest, Row,
};
use imprint_raft::journal::{Journal, JournalConfig, ReadError, SegmentInfo};
use parking_lot::Mutex;

use crate::journal_support::recovery::put;
use crate::journal_support::*;
use crate::journal_transactions::{abort, commit, message, write};

/// Peers that all have the same files. Those in `damaged` serve them with every bit flipped.
#[derive(Default)]
struct Peers {
    files: BTreeMap<FileHash, Bytes>,
    nodes: Vec<NodeId>,
    damaged: Vec<NodeId>,
    reported: Mutex<Vec<FileHash>>,
}

#[async_trait]
impl FileCopies for Peers {
    fn peers(&self) -> Vec<NodeId> {
        self.nodes.clone()
    }

    async fn read_at(&self, peer: NodeId, file: FileHash, bytes: Range<u64>) -> io::Result<Bytes> {
        let bytes = self.files[&file].slice(bytes.start as usize..bytes.end as usize);
        Ok(match self.damaged.contains(&peer) {
            true => bytes.iter().map(|byte| !byte).collect(),
            false => bytes,
        })
    }

    fn report_damage(&self, file: FileHash) {
        self.reported.lock().push(file);
    }
}

fn sealed(journal: &Journal) -> Vec<SegmentInfo> {
    let segments = journal.segments().into_iter();
    segments.filter(|segment| segment.sealed).collect()
}

fn build(journal: &Journal, segment: &SegmentInfo) -> io::Result<Built> {
    let (built, _) = journal.build_from_segment(segment.base_offset..segment.end_offset)?;
    Ok(built)
}

/// Turns the sealed segments into history, as a Commit would. Returns peers that have the files, but no nodes yet.
fn adopt(disk: &SimDisk, journal: &Arc<Journal>, epochs: Vec<(u64, u64)>) -> Peers {
    let (mut peers, mut rows) = (Peers::default(), Vec::new());
    for segment in sealed(journal) {
        let Built { row, index } = build(journal, &segment).unwrap();
        let bytes = read_file(disk, &segment.path).unwrap();
        assert_eq!(FileRef::of(&bytes), row.segment);
        peers.files.insert(row.segment.hash, bytes.into());
        peers.files.insert(row.index.hash, index);
        rows.push(row);
    }
    let manifest = Manifest {
        last: journal.last(),
        rows,
        epochs,
        ..Manifest::default()
    };
    now(journal.install_manifest(manifest.clone())).unwrap();
    for (name, file) in manifest.rows.iter().flat_map(Row::files) {
        put(
            disk,
            &journal.history_dir().join(name),
            &peers.files[&file.hash],
        );
    }
    now(journal.trim(manifest.end())).unwrap();
    peers
}

/// Three terms in four segments, each of several blocks.
fn several_blocks(disk: &SimDisk) -> Arc<Journal> {
    let cfg = JournalConfig {
        segment_bytes: 200_000,
        ..small()
    };
    let storage = open_sim(disk, cfg);
    let journal = storage.journal;
    for term in 1..=3 {
        let index = journal.last().map_or(0, |last| last.index + 1);
        append_ok(&journal, vec![blank(term, index)]);
        for tag in 0..25 {
            // An odd tag makes a packed batch without record times, so the first file gets none.
            let count = 1 + tag as u32 % 3;
            let tag = if term == 1 { tag * 2 } else { tag };
            write(&journal, batch(tag, count, 5_000)).unwrap();
        }
    }
    assert!(sealed(&journal).len() >= 3);
    journal
}

fn all_batches(log: LogReader<'_>, from: u64, max_bytes: u64) -> Vec<StampedBatch> {
    let (mut batches, mut offset) = (Vec::new(), from);
    loop {
        let read = now(log.read(offset, u64::MAX, max_bytes)).unwrap();
        if read.batches.is_empty() {
            return batches;
        }
        offset = read.next_offset;
        batches.extend(read.batches);
    }
}

#[test]
fn every_read_and_lookup_has_the_same_answer_after_adoption() {
    let disk = SimDisk::new();
    let (journal, peers) = (several_blocks(&disk), Peers::default());
    let log = LogReader::new(&journal, &peers);
    let batches = all_batches(log, 0, 30_000);
    let answers = || {
        let mut answers = Vec::new();
        for offset in 0..journal.next_offset() {
            let one = now(log.read(offset, u64::MAX, 1)).unwrap();
            let (batch, length) = (&one.batches[0], one.batches[0].len());
            assert_eq!(one.batches.len(), 1);
            let at_most = |max| now(log.read_at_most(offset, u64::MAX, max)).unwrap().err();
            assert_eq!((at_most(length - 1), at_most(length)), (Some(length), None));
            let below = now(log.read(offset, batch.next_offset() - 1, 30_000)).unwrap();
            assert!(below.batches.is_empty());
            let by_time = |late| now(log.offset_for_time(batch.base_timestamp() + late)).unwrap();
            answers.push((batch.clone(), one.epochs, by_time(0), by_time(1)));
        }
        let sizes = Vec::from_iter(log.segments().iter().map(|s| (s.end_offset, s.bytes)));
        (answers, sizes, [0, 1, 2, 3, 4].map(|e| log.end_of_epoch(e)))
    };
    let before = answers();
    adopt(&disk, &journal, vec![(1, 0), (2, 49), (3, 98)]);
    assert!(journal.start_offset() > 98 && journal.log_start() == 0);
    assert!(answers() == before);
    for max_bytes in [1, 30_000, u64::MAX] {
        assert!(all_batches(log, 0, max_bytes) == batches);
    }
    let manifest = journal.manifest();
    let rows = manifest.rows.iter();
    let read = rows.flat_map(|row| journal.read_row(row).unwrap());
    let read = Vec::from_iter(read.map(Result::unwrap));
    assert!(batches.starts_with(&read));
    assert_eq!(read.last().unwrap().next_offset(), manifest.end());
    let records: u64 = manifest.rows.iter().map(|row| row.records).sum();
    assert_eq!(records, manifest.end());

    let row = &manifest.rows[0];
    let step = |from, target| now(log.step_by_record_time(from..row.to, target, u64::MAX)).unwrap();
    let skipped = step(0, Some(row.max_time_ms + 1));
    assert_eq!(
        (skipped.skipped_to, skipped.skipped_bytes),
        (row.to, row.segment.bytes)
    );
    let cut = step(1, None);
    assert!(cut.skipped_to == 1 && batches.starts_with(&cut.block.batches));
    assert!((2..row.to).contains(&cut.block.next_offset));
    assert!(peers.reported.lock().is_empty());
}

#[test]
fn a_file_reads_the_same_again_also_after_a_reader_stopped_early() {
    let disk = SimDisk::new();
    let journal = several_blocks(&disk);
    adopt(&disk, &journal, vec![(1, 0)]);
    for row in &journal.manifest().rows {
        let open = || journal.read_row(row).unwrap();
        let expected = Vec::from_iter(open().map(Result::unwrap));
        for count in [1, usize::MAX, 1, usize::MAX] {
            let read = open().take(count).map(Result::unwrap);
            assert!(read.eq(expected.iter().take(count).cloned()));
        }
    }
}

#[test]
fn a_missing_or_damaged_file_is_reported_and_read_from_a_peer_that_has_it_intact() {
    let disk = SimDisk::new();
    let journal = several_blocks(&disk);
    let batches = all_batches(LogReader::new(&journal, &Peers::default()), 0, 30_000);
    let mut peers = adopt(&disk, &journal, vec![(1, 0)]);
    let (manifest, dir) = (journal.manifest(), journal.history_dir());
    let (missing, damaged) = (&manifest.rows[0], &manifest.rows[1]);
    for (name, _) in missing.files() {
        disk.remove_file(&dir.join(name)).unwrap();
    }
    disk.rewrite(&dir.join(damaged.segment_name()), |bytes| bytes[400] ^= 1)
        .unwrap();
    assert!(journal.read_row(damaged).unwrap().any(|read| read.is_err()));

    (peers.nodes, peers.damaged) = (vec![NodeId(2)], vec![NodeId(2)]);
    let read = |offset| now(LogReader::new(&journal, &peers).read(offset, u64::MAX, 1));
    assert!(matches!(read(missing.from), Err(ReadError::Io(_))));
    assert!(matches!(read(damaged.from), Err(ReadError::Corrupt(_))));
    assert_eq!(
        *peers.reported.lock(),
        [missing.index.hash, damaged.segment.hash]
    );

    peers.nodes.push(NodeId(3));
    assert!(all_batches(LogReader::new(&journal, &peers), 0, 30_000) == batches);
}

#[test]
fn an_index_lists_the_aborts_of_its_own_batches_whatever_was_trimmed() {
    let disk = SimDisk::new();
    let journal = open_sim(&disk, small()).journal;
    append_ok(&journal, vec![blank(1, 0)]);
    // Each of these fills a segment of its own.
    let roll = || write(&journal, batch(0, 1, 1_700)).unwrap();
    for batch in [
        message(1, 0, 0),
        abort(1, 0, 1),
        message(2, 0, 0),
        message(3, 0, 0),
    ] {
        write(&journal, batch).unwrap();
    }
    roll();
    write(&journal, commit(3, 0, 1)).unwrap();
    let first = sealed(&journal).remove(0);
    assert_eq!(first.end_offset, 4);
    let open = build(&journal, &first).unwrap_err();
    assert_eq!(open.kind(), io::ErrorKind::WouldBlock);
    assert_eq!(write(&journal, abort(2, 0, 1)), Ok(6));
    roll();

    let built = build(&journal, &first).unwrap();
    now(journal.trim(3)).unwrap();
    assert_eq!(build(&journal, &first).unwrap(), built);

    let peers = adopt(&disk, &journal, vec![(1, 0)]);
    let log = LogReader::new(&journal, &peers);
    let aborted = |offsets| {
        let ranges = now(log.aborted(offsets)).unwrap().into_iter();
        Vec::from_iter(ranges.map(|r| (r.producer_id, r.first_offset, r.marker_offset)))
    };
    assert_eq!(aborted(0..8), [(1, 0, 1), (2, 2, 6)]);
    assert_eq!(aborted(2..4), [(2, 2, 6)]);
    assert_eq!(aborted(4..8), []);
    let mut reader = journal.read_row(&built.row).unwrap();
    let batches = Vec::from_iter(reader.by_ref().map(Result::unwrap));
    let is_aborted = Vec::from_iter(batches.iter().map(|batch| reader.is_aborted(batch)));
    assert_eq!(is_aborted, [true, false, true, false]);

    // As a compaction would: the ranges go with their data.
    let mut builder = FileBuilder::new(GROUP, 3);
    assert!(builder.push(&batches[2]).is_err());
    builder.push(&batches[3]).unwrap();
    let mut plain = FileBuilder::new(GROUP, 3);
    plain.push(&batches[3]).unwrap();
    assert_eq!(
        builder.finish(reader.aborted()).unwrap(),
        plain.finish(&[]).unwrap()
    );
}

#[test]
fn a_compacted_file_is_read_across_its_gaps_and_times_lead_to_its_records() {
    let disk = SimDisk::new();
    let journal = open_sim(&disk, small()).journal;
    append_ok(&journal, vec![blank(1, 0)]);
    for _ in 0..6 {
        write(&journal, batch(0, 2, 300)).unwrap();
    }
    let peers = adopt(&disk, &journal, vec![(1, 0), (2, 1), (3, 4)]);
    let log = LogReader::new(&journal, &peers);
    let (before, mut manifest) = (all_batches(log, 0, 1), (*journal.manifest()).clone());
    assert_eq!(manifest.end(), 8);

    // Of both rows, only offset 3 survives.
    let (mut rewriter, mut output) = (Rewriter::new(GROUP, 0), Vec::new());
    for batch in &before[..4] {
        let filtered = rewriter.filter(batch, |record| record.offset == 3, &mut output);
        filtered.unwrap();
    }
    rewriter.finish(&mut output);
    let (mut builder, mut bytes) = (FileBuilder::new(GROUP, 0), Vec::new());
    for batch in &output {
        builder.push(batch).unwrap();
        bytes.extend(batch.to_contiguous());
    }
    let Built { row, index } = builder.finish(&[]).unwrap();
    assert_eq!((row.offsets(), row.records), (0..8, 1));
    put(
        &disk,
        &journal.history_dir().join(row.segment_name()),
        &bytes,
    );
    put(&disk, &journal.history_dir().join(row.index_name()), &index);
    (manifest.rows, manifest.last) = (vec![row], Some(at(3, 100)));
    now(journal.install_manifest(manifest)).unwrap();

    assert!(all_batches(log, 0, 1) == [&output[..], &before[4..]].concat());
    let read = |offset| now(log.read(offset, u64::MAX, 1)).unwrap();
    assert_eq!(
        (read(2).next_offset, read(2).epochs),
        (4, vec![(1, 0), (2, 1)])
    );
    assert_eq!((read(5).next_offset, read(5).epochs), (8, vec![(3, 4)]));
    let by_time = |batch: &StampedBatch| now(log.offset_for_time(batch.base_timestamp())).unwrap();
    assert_eq!(
        Vec::from_iter(before.iter().map(by_time)),
        [3, 3, 8, 8, 8, 10]
    );
}

/// The bytes that `work` reads from the disk.
fn bytes_read(journal: &Journal, work: impl FnOnce()) -> u64 {
    let before = journal.io().watch.counts().read_bytes;
    work();
    journal.io().watch.counts().read_bytes - before
}

#[test]
fn a_replay_in_small_reads_reads_little_more_than_it_returns() {
    let disk = SimDisk::new();
    let journal = several_blocks(&disk);
    let peers = adopt(&disk, &journal, Vec::new());
    let (log, manifest) = (LogReader::new(&journal, &peers), journal.manifest());
    let read = bytes_read(&journal, || {
        let mut offset = 0;
        while offset < manifest.end() {
            let next = now(log.read(offset, u64::MAX, 1)).unwrap().next_offset;
            assert_eq!(now(log.aborted(offset..next)).unwrap(), []);
            offset = next;
        }
    });
    let rows = manifest.rows.iter();
    // Finding the first batch of a file takes its index and one block.
    let once = |row: &Row| row.segment.bytes * 11 / 10 + row.index.bytes + (65 << 10);
    assert!(read <= rows.map(once).sum(), "{read} bytes");
}

#[test]
fn a_search_by_time_loads_no_large_batch_that_the_index_proves_older() {
    const LARGE: usize = 140_000;
    let disk = SimDisk::new();
    let cfg = JournalConfig {
        segment_bytes: 500_000,
        ..small()
    };
    let journal = open_sim(&disk, cfg).journal;
    append_ok(&journal, vec![blank(1, 0)]);
    // The first batch is alone in its block, and the next two share one.
    for len in [LARGE, 100, LARGE, 100, LARGE, LARGE] {
        write(&journal, batch(2, 1, len)).unwrap();
    }
    let peers = adopt(&disk, &journal, Vec::new());
    let log = LogReader::new(&journal, &peers);
    let batches = all_batches(log, 0, u64::MAX);
    let after = |batch: &StampedBatch| now(log.offset_for_time(batch.base_timestamp() + 1));
    for batch in &batches {
        assert_eq!(after(batch).unwrap(), batch.next_offset());
    }
    let read = bytes_read(&journal, || drop(after(&batches[0])));
    assert!(read < LARGE as u64, "{read} bytes");
}
