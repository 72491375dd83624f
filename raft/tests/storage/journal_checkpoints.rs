//! A start after a crash reads only what follows the log's checkpoint, and never depends on one.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use imprint_raft::disk::sim::{Call, Loss, SimDisk};
use imprint_raft::disk::{Disk, replace_file};
use imprint_raft::journal::{Journal, JournalConfig, NewEntry, ReadError};
use parking_lot::Mutex;

use crate::journal_support::*;

const PAYLOAD_BYTES: usize = 15 << 10;

fn config() -> JournalConfig {
    JournalConfig {
        ..JournalConfig::default()
    }
}

fn recent_file() -> PathBuf {
    group_dir(&data()).join("producers.recent")
}

fn begin(disk: &SimDisk) -> Storage {
    let storage = open_sim(disk, config());
    append_ok(&storage.journal, vec![blank(1, 0)]);
    storage
}

/// Appends a batch for each sequence. False if the power went.
fn produce(journal: &Arc<Journal>, mut sequences: Range<u32>, tag: u8) -> bool {
    sequences.all(|sequence| {
        let last = journal.last().expect("a term was begun");
        let entry = NewEntry::Admit {
            pos: at(last.term, last.index + 1),
            batch: sent_with(sequence, &[tag; PAYLOAD_BYTES]),
            expected_offset: None,
            turn: None,
        };
        let told = append(journal, vec![entry]);
        told.is_ok_and(|told| matches!(told.lock().take(), Some(Ok(()))))
    })
}

/// Commits everything, and does what the node's timer does.
fn checkpoint(storage: &Storage) {
    let journal = &storage.journal;
    journal.note_committed(journal.synced().expect("entries"));
    storage.state.flush_lazy();
    journal.checkpoint();
}

/// The producer table at the log's end.
fn table(journal: &Journal) -> Bytes {
    journal.producer_table(journal.last().expect("entries"))
}

/// The same, from a start without the checkpoint.
fn replayed_table(disk: &SimDisk) -> Bytes {
    if disk.exists(&recent_file()).unwrap() {
        disk.remove_file(&recent_file()).unwrap();
    }
    table(&open_sim(disk, config()).journal)
}

fn kill(disk: &SimDisk, storage: Storage) -> Storage {
    drop(storage);
    disk.kill_process();
    open_sim(disk, config())
}

#[test]
fn a_start_reads_only_what_follows_the_checkpoint() {
    // Before and after the first synced save of the table.
    for batches in [200, 400] {
        let disk = SimDisk::new();
        let storage = begin(&disk);
        for sequences in [0..batches - 50, batches - 50..batches] {
            assert!(produce(&storage.journal, sequences, 1));
            checkpoint(&storage);
        }
        assert!(produce(&storage.journal, batches..batches + 1, 1));
        let before = table(&storage.journal);
        let storage = kill(&disk, storage);
        let read = storage.io.watch.counts().read_bytes;
        assert!(read < 256 << 10, "{batches} batches: {read}");
        assert_eq!(table(&storage.journal), before);
    }
}

#[test]
fn a_checkpoint_syncs_nothing_and_is_due_once_for_what_is_committed() {
    let disk = SimDisk::new();
    let journal = begin(&disk).journal;
    assert!(produce(&journal, 0..3, 1));
    journal.note_committed(at(1, 3));
    assert!(!journal.is_checkpoint_due());
    assert!(produce(&journal, 3..12, 1));
    let calls = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&calls);
    disk.observe_calls(move |call, _| seen.lock().push(call));
    for committed in [4, 12] {
        journal.note_committed(at(1, committed));
        assert!(journal.is_checkpoint_due());
        journal.checkpoint();
        assert!(!journal.is_checkpoint_due());
    }
    let calls = calls.lock().clone();
    assert!(calls.contains(&Call::Write));
    assert!(!calls.contains(&Call::Sync) && !calls.contains(&Call::SyncDir));
}

#[test]
fn a_damaged_checkpoint_is_ignored() {
    type Harm = fn(&mut Vec<u8>);
    let harms: [Harm; 3] = [
        Vec::clear,
        |bytes| bytes.truncate(99),
        // The synced contents are empty.
        |bytes| bytes.get_mut(60).into_iter().for_each(|byte| *byte ^= 1),
    ];
    for harm in harms {
        let disk = SimDisk::new();
        let storage = begin(&disk);
        assert!(produce(&storage.journal, 0..10, 1));
        checkpoint(&storage);
        let before = table(&storage.journal);
        disk.rewrite(&recent_file(), harm).unwrap();
        assert_eq!(table(&kill(&disk, storage).journal), before);
    }
}

#[test]
fn a_checkpoint_of_entries_that_the_log_lacks_is_ignored() {
    let other = SimDisk::new();
    let storage = begin(&other);
    assert!(produce(&storage.journal, 0..10, 1));
    checkpoint(&storage);
    let stale = other.contents(&recent_file()).unwrap();
    // The log ends before the checkpoint's last entry, or has one of another term there.
    for batches in [7, 12] {
        let disk = SimDisk::new();
        let storage = begin(&disk);
        assert!(produce(&storage.journal, 0..10, 1));
        now(storage.journal.truncate_after(Some(5))).unwrap();
        append_ok(&storage.journal, vec![blank(2, 6)]);
        assert!(produce(&storage.journal, 5..batches, 2));
        let before = table(&storage.journal);
        replace_file(&disk, &recent_file(), &[&stale]).unwrap();
        assert_eq!(table(&kill(&disk, storage).journal), before);
        assert!(batches > 10 || !disk.exists(&recent_file()).unwrap());
    }
}

#[test]
fn damage_before_the_checkpoint_is_found_by_a_read() {
    let disk = SimDisk::new();
    let storage = begin(&disk);
    assert!(produce(&storage.journal, 0..20, 1));
    checkpoint(&storage);
    let before = table(&storage.journal);
    disk.rot(&last(&storage.journal), 1_000).unwrap();
    let journal = kill(&disk, storage).journal;
    assert_eq!(table(&journal), before);
    let read = journal.read_bytes(0, 20, u64::MAX);
    assert!(matches!(read, Err(ReadError::Corrupt(_))));
    assert!(journal.is_damaged());
}

#[test]
fn a_power_loss_at_any_change_leaves_the_table_that_the_log_gives() {
    let history = |storage: &Storage| {
        let journal = &storage.journal;
        let mut is_on = produce(journal, 1..7, 1);
        checkpoint(storage);
        is_on = is_on && produce(journal, 7..13, 1);
        journal.note_committed(at(1, 8));
        journal.checkpoint();
        is_on = is_on
            && now(journal.truncate_after(Some(8))).is_ok()
            && append(journal, vec![blank(2, 9)]).is_ok()
            && produce(journal, 8..14, 2);
        checkpoint(storage);
        is_on && produce(journal, 14..15, 2)
    };
    for change in 0.. {
        let disk = SimDisk::new();
        let storage = begin(&disk);
        assert!(produce(&storage.journal, 0..1, 1));
        disk.power_off_at(disk.changes() + change / 3);
        let finished = history(&storage);
        drop(storage);
        let loss = [Loss::DropAll, Loss::Tear, Loss::KeepSome][change as usize % 3];
        disk.crash(change, loss);
        let found = table(&open_sim(&disk, config()).journal);
        assert_eq!(found, replayed_table(&disk), "change {change}");
        if finished {
            break;
        }
    }
}
