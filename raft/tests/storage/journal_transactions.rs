//! Transactions in one journal: late batches and markers, the last stable offset, and the index of aborted transactions.

use std::ops::Range;
use std::sync::Arc;

use crate::journal_support::*;
use imprint_proto::batch::{AdmittedBatch, BatchBuilder, Marker, Message, ProducerStamp};
use imprint_proto::limits::BatchLimits;
use imprint_raft::disk::sim::{Loss, SimDisk};
use imprint_raft::disk::{Disk, replace_file};
use imprint_raft::journal::{
    ControlKind, Journal, NewEntry, ProducerRefusal, StoredEntry, TransactionRefusal, VoidOutcome,
};

pub type Appended = Result<u64, VoidOutcome>;

fn started(disk: &SimDisk) -> Storage {
    let storage = open_sim(disk, small());
    append_ok(&storage.journal, vec![blank(1, 0)]);
    storage
}

pub fn message(producer_id: u64, epoch: u16, first_sequence: u32) -> AdmittedBatch {
    let limits = BatchLimits::default();
    let mut builder = BatchBuilder::for_transaction(limits);
    builder.push(Message::default()).unwrap();
    let built = builder.build_stamped(ProducerStamp {
        producer_id,
        epoch,
        first_sequence,
    });
    AdmittedBatch::admit_transactional(built.unwrap().into_bytes(), GROUP, &limits).unwrap()
}

pub fn abort(producer_id: u64, epoch: u16, number: u64) -> AdmittedBatch {
    Marker::abort(producer_id, epoch, number)
        .batch(GROUP, 1)
        .unwrap()
}

pub fn commit(producer_id: u64, epoch: u16, number: u64) -> AdmittedBatch {
    let mut marker = Marker::abort(producer_id, epoch, number);
    marker.committed = true;
    marker.batch(GROUP, 1).unwrap()
}

/// As if the coordinator had confirmed it just now.
fn confirmed(journal: &Journal, batch: AdmittedBatch) -> AdmittedBatch {
    match journal.ticket_for(&batch) {
        Some(ticket) => batch.with_ticket(ticket),
        None => batch,
    }
}

fn propose(journal: &Arc<Journal>, batch: AdmittedBatch) -> Appended {
    let last = journal.last().unwrap();
    let pos = at(last.term, last.index + 1);
    append_ok(
        journal,
        vec![NewEntry::Admit {
            pos,
            batch,
            expected_offset: None,
            turn: None,
        }],
    );
    match journal.read(pos.index, pos.index + 1, 0).unwrap().remove(0) {
        StoredEntry::Data { batch, .. } => Ok(batch.base_offset()),
        StoredEntry::Control {
            kind: ControlKind::Void(bytes),
            ..
        } => Err(VoidOutcome::decode(bytes).unwrap()),
        other => panic!("{other:?}"),
    }
}

/// Confirms, appends and commits.
pub fn write(journal: &Arc<Journal>, batch: AdmittedBatch) -> Appended {
    let appended = propose(journal, confirmed(journal, batch));
    journal.note_committed(journal.last().unwrap());
    appended
}

fn stable(journal: &Journal) -> Option<u64> {
    journal.stable_offset(journal.next_offset())
}

fn aborted(journal: &Journal, offsets: Range<u64>) -> Vec<(u64, u64, u64)> {
    let found = journal.aborted(offsets.clone()).unwrap();
    assert!(
        journal
            .aborted_cached(offsets)
            .is_none_or(|cached| cached == found)
    );
    found
        .iter()
        .map(|one| (one.producer_id, one.first_offset, one.marker_offset))
        .collect()
}

#[test]
fn a_marker_or_a_new_term_cancels_the_ticket_of_a_late_batch() {
    let journal = started(&SimDisk::new()).journal;
    let unconfirmed: Appended = Err(TransactionRefusal::Unconfirmed.into());
    assert_eq!(propose(&journal, message(9, 0, 0)), unconfirmed);
    let late = confirmed(&journal, message(9, 0, 0));
    assert_eq!(write(&journal, abort(9, 0, 1)), Ok(0));
    assert_eq!(propose(&journal, late), unconfirmed);

    let late = confirmed(&journal, message(9, 0, 0));
    append_ok(&journal, vec![blank(2, journal.last().unwrap().index + 1)]);
    assert_eq!(propose(&journal, late), unconfirmed);

    let timely = confirmed(&journal, message(9, 0, 0));
    assert_eq!(write(&journal, message(8, 0, 0)), Ok(1));
    assert_eq!(propose(&journal, timely), Ok(2));
}

#[test]
fn a_late_marker_does_not_end_the_next_transaction() {
    let journal = started(&SimDisk::new()).journal;
    write(&journal, message(9, 0, 0)).unwrap();
    assert_eq!(
        propose(&journal, abort(9, 0, 1)),
        Err(TransactionRefusal::Unconfirmed.into())
    );
    write(&journal, abort(9, 0, 1)).unwrap();
    assert_eq!(
        write(&journal, message(9, 0, 1)),
        Ok(2),
        "sequences continue"
    );
    assert!(matches!(
        write(&journal, abort(9, 0, 1)),
        Err(VoidOutcome::Repeat(_))
    ));
    assert_eq!(stable(&journal), Some(2));
    assert_eq!(
        write(&journal, sent(2, 0)),
        Err(TransactionRefusal::NotTransactional.into())
    );
}

#[test]
fn a_marker_alone_fences_also_after_a_restart() {
    let disk = SimDisk::new();
    let storage = started(&disk);
    write(&storage.journal, abort(9, 3, 1)).unwrap();
    now(storage.journal.close()).unwrap();
    drop(storage);
    let journal = open_sim(&disk, small()).journal;
    let refused = |why| Err(VoidOutcome::Producer(why));
    assert_eq!(
        write(&journal, message(9, 2, 0)),
        refused(ProducerRefusal::Fenced { epoch: 3 })
    );
    assert_eq!(
        write(&journal, message(9, 3, 1)),
        refused(ProducerRefusal::Gap { expected: 0 })
    );
    assert_eq!(write(&journal, message(9, 3, 0)), Ok(1));
}

#[test]
fn only_a_committed_marker_moves_the_stable_offset() {
    let journal = started(&SimDisk::new()).journal;
    write(&journal, message(9, 0, 0)).unwrap();
    propose(&journal, confirmed(&journal, abort(9, 1, 1))).unwrap();
    assert_eq!(journal.stable_offset(1), Some(0));
    now(journal.truncate_after(Some(1))).unwrap();
    assert_eq!(write(&journal, commit(9, 1, 1)), Ok(1));
    assert_eq!(
        (stable(&journal), aborted(&journal, 0..2)),
        (Some(2), vec![])
    );
}

#[test]
fn open_transactions_are_limited_and_never_evicted() {
    let journal = open_sim(&SimDisk::new(), one_segment()).journal;
    append_ok(&journal, vec![blank(1, 0)]);
    for producer in 0..500 {
        write(&journal, message(producer, 0, 0)).unwrap();
    }
    assert_eq!(
        write(&journal, message(500, 0, 0)),
        Err(TransactionRefusal::TooManyOpen.into())
    );
    for producer in 1_000..4_300 {
        write(&journal, abort(producer, 0, 1)).unwrap();
    }
    assert!(journal.producers() < 3_800, "the table is full");
    assert_eq!(stable(&journal), Some(0));
    write(&journal, commit(0, 0, 1)).unwrap();
    assert_eq!(stable(&journal), Some(1));
    write(&journal, message(500, 0, 0)).unwrap();
}

/// Three producers whose transactions overlap and span segments. Returns the aborted ones.
fn interleave(journal: &Arc<Journal>) -> Vec<(u64, u64, u64)> {
    let (mut expected, mut open) = (Vec::new(), [None; 3]);
    for step in 0..40_u16 {
        for (producer, period) in [(0, 1), (1, 3), (2, 13)] {
            if step % period != 0 {
                continue;
            }
            let slot: &mut Option<u64> = &mut open[producer as usize];
            match slot.take() {
                None => *slot = Some(write(journal, message(producer, step, 0)).unwrap()),
                Some(_) if step % 4 == 3 => {
                    assert!(write(journal, commit(producer, step, step.into())).is_ok())
                }
                Some(first) => expected.push((
                    producer,
                    first,
                    write(journal, abort(producer, step, step.into())).unwrap(),
                )),
            }
        }
    }
    expected
}

fn assert_index(journal: &Journal, expected: &[(u64, u64, u64)]) {
    let end = journal.next_offset();
    assert_eq!(stable(journal), Some(end));
    for from in journal.start_offset()..end {
        for upto in [from + 1, end.min(from + 7), end] {
            let mut overlapping = expected.to_vec();
            overlapping.retain(|(_, first, marker)| *first < upto && *marker >= from);
            assert_eq!(aborted(journal, from..upto), overlapping, "{from}..{upto}");
        }
    }
}

#[test]
fn aborted_ranges_survive_a_crash_the_loss_of_their_files_and_a_trim() {
    let disk = SimDisk::new();
    let storage = started(&disk);
    let expected = interleave(&storage.journal);
    assert_index(&storage.journal, &expected);
    drop(storage);
    disk.crash(0, Loss::DropAll);

    let dir = group_dir(&data());
    let mut files = disk.list(&dir).unwrap();
    files.retain(|name| name.ends_with(".idx"));
    assert!(files.len() > 5, "{files:?}");
    disk.remove_file(&dir.join(&files[2])).unwrap();
    replace_file(&disk, &dir.join(&files[3]), &[]).unwrap();
    let journal = open_sim(&disk, small()).journal;
    journal.note_committed(journal.last().unwrap());
    assert_index(&journal, &expected);
    now(journal.trim(9)).unwrap();
    assert_index(&journal, &expected);
}

#[test]
fn a_table_ahead_of_the_log_serves_no_committed_read() {
    let leader = started(&SimDisk::new()).journal;
    let expected = interleave(&leader);
    let follower = open_sim(&SimDisk::new(), small()).journal;
    let mut snapshot = cut(at(1, 0), 0, 0, None);
    snapshot.producers = leader.producer_table(leader.last().unwrap());
    now(follower.install_cut(snapshot)).unwrap();
    for entry in read_all(&leader) {
        if let StoredEntry::Data { pos, batch } = entry {
            assert_eq!(stable(&follower), None);
            append_ok(&follower, vec![NewEntry::Data { pos, batch }]);
            follower.note_committed(pos);
        }
    }
    assert_index(&follower, &expected);
}
