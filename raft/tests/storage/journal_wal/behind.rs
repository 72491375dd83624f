//! Batches that the log has, and their segments do not yet.

use imprint_raft::offline::segment::open_completed;

use super::*;

/// A node whose segments hold their last three batches in memory. The tail caches have none of them.
fn with_unwritten_tails(disk: &SimDisk) -> Node {
    disk.honour_reservations(|path| has_extension(path, "seg"));
    let mut node = Node::sharing(disk, ROOMY);
    node.produce(1, 1).unwrap();
    let before = segment_lengths(disk);
    node.append_all(|group, index| sized(group, index, 1600))
        .unwrap();
    node.produce(1, 2).unwrap();
    assert_eq!(segment_lengths(disk), before);
    node
}

fn sized(group: u64, index: u64, bytes: usize) -> NewEntry {
    NewEntry::Admit {
        pos: at(1, index),
        batch: batch_for(group, index, 1, bytes),
        expected_offset: None,
        turn: None,
    }
}

fn segment_lengths(disk: &SimDisk) -> Vec<u64> {
    Vec::from_iter(
        files(disk, "seg")
            .iter()
            .map(|path| disk.file_len(path).unwrap()),
    )
}

fn fill_disk(disk: &SimDisk) {
    disk.set_fault(Some(Box::new(|call, path| {
        let needs_space = matches!(call, Call::Write | Call::Reserve) && has_extension(path, "seg");
        needs_space.then(|| io::ErrorKind::StorageFull.into())
    })));
}

#[test]
fn an_append_is_one_write_and_one_sync_for_any_number_of_groups() {
    for groups in [1, GROUPS as usize] {
        let disk = SimDisk::new();
        let mut node = Node::sharing(&disk, ROOMY);
        node.journals.truncate(groups);
        let before = disk.changes();
        node.produce(1, 10).unwrap();
        assert_eq!(disk.changes(), before + 2 * 10);
        node.assert_survives(&disk);
    }
}

#[test]
fn an_unwritten_tail_is_read_like_any_other() {
    let disk = SimDisk::new();
    let node = with_unwritten_tails(&disk);
    for (journal, acknowledged) in node.journals.iter().zip(&node.acknowledged) {
        assert!(journal.read_cached(4, 5, u64::MAX).is_none());
        assert_eq!(read_all(journal), *acknowledged);
        let read = journal.read_stamped(0, u64::MAX, u64::MAX).unwrap();
        assert_eq!(read.next_offset, journal.next_offset());
        assert!(!journal.is_damaged());
    }
}

#[test]
fn a_kill_with_an_unwritten_tail_loses_nothing_even_on_a_full_disk() {
    let disk = SimDisk::new();
    let node = with_unwritten_tails(&disk);
    node.flush_marks();
    fill_disk(&disk);
    disk.kill_process();
    assert_eq!(Node::open(&disk).unwrap().acknowledged, node.acknowledged);
}

#[test]
fn a_disk_that_fills_up_takes_the_unwritten_tail() {
    let disk = SimDisk::new();
    let node = with_unwritten_tails(&disk);
    fill_disk(&disk);
    for journal in &node.journals {
        node.wait(journal.close()).unwrap();
    }
    for path in files(&disk, "wal") {
        disk.remove_file(&path).unwrap();
    }
    node.assert_survives(&disk);
}

#[test]
fn a_batch_without_reserved_space_is_not_acknowledged_on_a_full_disk() {
    let disk = SimDisk::new();
    disk.honour_reservations(|path| has_extension(path, "seg"));
    let node = Node::sharing(&disk, ROOMY);
    let journal = &node.journals[1];
    journal.io().space.attend();
    fill_disk(&disk);
    // It opens a new segment.
    let outcome = append(journal, vec![sized(1, 3, 5900)]).unwrap();
    node.jobs.run_all();
    assert!(outcome.lock().is_none());
    disk.set_fault(None);
    journal.io().space.retry();
    node.jobs.run_all();
    outcome.lock().take().unwrap().unwrap();
}

#[test]
fn a_full_disk_that_ignores_reservations_delays_appends_and_loses_nothing() {
    for gets_space in [false, true] {
        let disk = SimDisk::new();
        let mut node = Node::sharing(&disk, ROOMY);
        node.produce(1, 1).unwrap();
        let io = node.journals[0].io().clone();
        io.space.attend();
        disk.set_fault(Some(Box::new(|call, _| {
            let needs_space = matches!(call, Call::Write | Call::Reserve);
            needs_space.then(|| io::ErrorKind::QuotaExceeded.into())
        })));
        let index = node.acknowledged[1].len() as u64;
        let outcome = append(&node.journals[1], vec![admit_for(1, 1, index, 3)]).unwrap();
        node.jobs.run_all();
        let closed = node.journals.pop().unwrap();
        node.wait(closed.close()).unwrap();
        drop(closed);
        assert!(outcome.lock().is_none() && !io.has_failed());
        disk.set_fault(None);
        if gets_space {
            io.space.retry();
            node.jobs.run_all();
            outcome.lock().take().unwrap().unwrap();
            node.acknowledged[1] = read_all(&node.journals[1]);
            node.truncate(0, 1).unwrap();
        }
        node.assert_survives(&disk);
    }
}

#[test]
fn a_truncation_waits_for_the_space_that_its_checkpoint_needs() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    node.produce(1, 1).unwrap();
    let journal = Arc::clone(&node.journals[0]);
    journal.io().space.attend();
    fill_disk(&disk);
    node.acknowledged[0].pop();
    let last = node.acknowledged[0].len() as u64 - 1;
    let mut truncation = std::pin::pin!(journal.truncate_after(Some(last)));
    for _ in 0..3 {
        assert!(truncation.as_mut().now_or_never().is_none());
        node.jobs.run_all();
    }
    disk.set_fault(None);
    journal.io().space.retry();
    node.wait(truncation).unwrap();
    node.assert_survives(&disk);
}

#[test]
fn a_batch_that_found_no_space_is_not_written_after_its_journal_has_given_it_up() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    node.produce(1, 1).unwrap();
    let journal = Arc::clone(&node.journals[1]);
    journal.io().space.attend();
    disk.set_fault(Some(Box::new(|call, _| {
        (call == Call::Write).then(|| io::ErrorKind::StorageFull.into())
    })));
    let index = node.acknowledged[1].len() as u64;
    let outcome = append(&journal, vec![admit_for(1, 1, index, 3)]).unwrap();
    node.jobs.run_all();
    journal.stop_waiting();
    node.jobs.run_all();
    outcome.lock().take().unwrap().unwrap_err();
    disk.set_fault(None);
    // Its checkpoint writes all that the segments hold.
    node.truncate(0, 1).unwrap();
    node.assert_survives(&disk);
}

#[test]
fn a_journal_that_is_dropped_keeps_its_unwritten_tail_through_checkpoints() {
    let disk = SimDisk::new();
    let mut node = with_unwritten_tails(&disk);
    node.journals.pop();
    node.truncate(0, 1).unwrap();
    node.assert_survives(&disk);
}

#[test]
fn the_offline_tools_read_a_segment_as_a_start_would_complete_it() {
    let disk = SimDisk::new();
    with_unwritten_tails(&disk);
    disk.kill_process();
    // As after a power loss that kept a file's length, and not its bytes.
    disk.rewrite(&files(&disk, "seg")[0], |bytes| bytes.resize(1000, 0))
        .unwrap();
    let read = |path: &PathBuf| {
        let file = open_completed(&disk, path).unwrap();
        let pieces = (0..file.len().unwrap()).step_by(700);
        Vec::from_iter(pieces.flat_map(|pos| file.read_to_vec(700, pos).unwrap()))
    };
    let (paths, before) = (files(&disk, "seg"), segment_lengths(&disk));
    let shown = Vec::from_iter(paths.iter().map(read));
    assert_eq!(segment_lengths(&disk), before);
    Node::open(&disk).unwrap();
    assert!(shown == Vec::from_iter(paths.iter().map(|path| disk.contents(path).unwrap())));
}
