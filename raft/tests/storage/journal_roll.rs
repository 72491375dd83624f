//! Roll entries: closing and deleting the last segment of an idle log.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::journal_support::*;
use imprint_raft::disk::sim::Loss;
use imprint_raft::disk::{InlineOffload, Io, SimDisk};
use imprint_raft::journal::{ControlKind, Journal, NewEntry, RollSettings, StoredEntry};

const ROLL_INDEX: u64 = 21;
const NEXT_INDEX: u64 = 23;

fn settings(index: u64, segment_span_us: Option<u64>) -> NewEntry {
    NewEntry::Control {
        pos: at(1, index),
        kind: ControlKind::Settings(RollSettings {
            segment_bytes: 1 << 20,
            segment_span_us,
        }),
    }
}

/// Several segments, a batch of an idempotent producer, a roll entry, and the usual settings again. Returns the end offset.
fn fill_and_roll(journal: &Arc<Journal>) -> u64 {
    fill(journal);
    let idempotent = NewEntry::Admit {
        pos: at(1, 20),
        batch: sent(0, 1),
        expected_offset: None,
        turn: None,
    };
    let (roll, usual) = (settings(ROLL_INDEX, Some(0)), settings(22, None));
    append_ok(journal, vec![idempotent, roll, usual]);
    journal.next_offset()
}

fn expire(journal: &Arc<Journal>, upto: u64) -> io::Result<()> {
    now(journal.trim(upto))?;
    now(journal.purge(journal.cut_pos(journal.last()).expect("a cut")))
}

fn segment_files(disk: &SimDisk) -> usize {
    let files = disk.files().into_iter();
    files
        .filter(|path| path.extension().is_some_and(|ending| ending == "seg"))
        .count()
}

#[test]
fn only_the_first_batch_after_a_roll_entry_opens_a_segment() {
    let journal = open_sim(&SimDisk::new(), small()).journal;
    let end = fill_and_roll(&journal);
    let batches = vec![admit(1, NEXT_INDEX, 1), admit(1, NEXT_INDEX + 1, 2)];
    append_ok(&journal, batches);
    assert_eq!(journal.active_segment(), Some(end));
}

#[test]
fn a_truncated_roll_entry_has_no_effect() {
    let journal = open_sim(&SimDisk::new(), one_segment()).journal;
    fill_and_roll(&journal);
    now(journal.truncate_after(Some(ROLL_INDEX - 1))).unwrap();
    append_ok(&journal, vec![admit(1, ROLL_INDEX, 1)]);
    assert_eq!(journal.active_segment(), Some(0));
}

#[test]
fn the_last_segment_stays_while_it_holds_a_message() {
    let disk = SimDisk::new();
    let journal = open_sim(&disk, small()).journal;
    let end = fill_and_roll(&journal);
    expire(&journal, end - 1).unwrap();
    assert_eq!(segment_files(&disk), 1);
}

#[test]
fn a_truncation_deletes_the_segment_that_its_batch_kept() {
    let disk = SimDisk::new();
    let journal = open_sim(&disk, small()).journal;
    let end = fill_and_roll(&journal);
    now(journal.trim(end)).unwrap();
    append_ok(&journal, vec![admit(1, NEXT_INDEX, 1)]);
    now(journal.purge(at(1, ROLL_INDEX))).unwrap();
    assert_eq!(segment_files(&disk), 2);
    now(journal.truncate_after(Some(NEXT_INDEX - 1))).unwrap();
    assert_eq!(segment_files(&disk), 0);
    append_ok(&journal, vec![settings(NEXT_INDEX, Some(0))]);
    expire(&journal, end).unwrap();
    assert_eq!(segment_files(&disk), 0);
}

#[test]
fn a_snapshot_applies_the_trim_that_it_covers() {
    let disks = [SimDisk::new(), SimDisk::new()];
    let [leader, follower] = disks.each_ref().map(|disk| {
        let journal = open_sim(disk, small()).journal;
        let trim = NewEntry::Control {
            pos: at(1, NEXT_INDEX),
            kind: ControlKind::Trim {
                upto: fill_and_roll(&journal),
            },
        };
        append_ok(&journal, vec![trim, settings(NEXT_INDEX + 1, Some(0))]);
        journal
    });
    now(leader.trim(leader.next_offset())).unwrap();
    let cut = leader.cut(leader.last()).unwrap().expect("a cut");
    now(follower.install_cut(cut)).unwrap();
    assert_eq!(follower.start_offset(), leader.start_offset());
    assert_eq!(segment_files(&disks[1]), 0);
}

#[test]
fn timestamps_of_an_emptied_log_never_decrease() {
    let clock = Arc::new(TestClock::default());
    let disk = Arc::new(SimDisk::new());
    let io = Io::new(disk, Arc::new(InlineOffload), Arc::clone(&clock) as _);
    let journal = open_in(io, &data(), small()).unwrap().journal;
    let last_stamp = || {
        let mut entries = read_all(&journal).into_iter().rev();
        entries.find_map(|entry| match entry {
            StoredEntry::Data { batch, .. } => Some(batch.base_timestamp()),
            StoredEntry::Control { .. } => None,
        })
    };
    let end = fill_and_roll(&journal);
    let before = last_stamp().expect("a batch");
    expire(&journal, end).unwrap();
    append_ok(&journal, vec![admit(1, NEXT_INDEX, 1)]);
    now(journal.truncate_after(Some(NEXT_INDEX - 1))).unwrap();
    clock.0.store(5, Ordering::Relaxed);
    append_ok(&journal, vec![admit(1, NEXT_INDEX, 1)]);
    assert_eq!(last_stamp(), Some(before));
}

#[test]
fn offsets_and_producers_survive_power_loss_at_each_step_of_the_deletion() {
    for loss in [Loss::DropAll, Loss::KeepSome, Loss::Tear, Loss::KeepAll] {
        for step in 0.. {
            let disk = SimDisk::new();
            let journal = open_sim(&disk, small()).journal;
            let end = fill_and_roll(&journal);
            journal.note_committed(at(1, ROLL_INDEX));
            disk.power_off_at(disk.changes() + step);
            let finished = expire(&journal, end).is_ok();
            drop(journal);
            disk.crash(step, loss);

            let journal = open_sim(&disk, small()).journal;
            expire(&journal, end).unwrap();
            let case = format!("{loss:?} at step {step}");
            assert_eq!(segment_files(&disk), 0, "{case}");
            assert_eq!(journal.next_offset(), end, "{case}");
            assert!(journal.judge_early(&sent(0, 1)).is_some(), "{case}");
            append_ok(&journal, vec![admit(1, NEXT_INDEX, 0)]);
            drop(journal);
            disk.crash(step, Loss::DropAll);

            let journal = open_sim(&disk, small()).journal;
            let range = journal.start_offset()..journal.next_offset();
            assert_eq!(range, end..end + 1, "{case}");
            if finished {
                break;
            }
        }
    }
}
