//! Batches of idempotent producers: stored once, over truncations, restarts, snapshots, and whatever happens to the file that
//! remembers them.

use std::path::PathBuf;
use std::sync::Arc;

use crate::journal_support::*;
use imprint_proto::batch::AdmittedBatch;
use imprint_raft::disk::sim::{Loss, SimDisk};
use imprint_raft::disk::{Disk, replace_file};
use imprint_raft::journal::{
    AppendError, ControlKind, Journal, Judgement, LogPos, NewEntry, ProducerRefusal, StateLog,
    StoredBefore, StoredEntry, VoidOutcome,
};
use proptest::prelude::*;

fn entry(journal: &Journal, batch: AdmittedBatch) -> NewEntry {
    let last = journal.last().expect("a term was begun");
    NewEntry::Admit {
        pos: at(last.term, last.index + 1),
        batch,
        expected_offset: None,
        turn: None,
    }
}

/// What the log has at an index.
fn outcome(journal: &Journal, index: u64) -> Result<u64, VoidOutcome> {
    let found = journal.read(index, index + 1, 0).expect("readable");
    match found.first() {
        Some(StoredEntry::Data { batch, .. }) => Ok(batch.base_offset()),
        Some(StoredEntry::Control {
            kind: ControlKind::Void(bytes),
            ..
        }) => Err(VoidOutcome::decode(bytes.clone()).expect("it was just written")),
        other => panic!("{other:?}"),
    }
}

/// Appends a batch; gives its offset, or why it was not stored.
fn send(journal: &Arc<Journal>, batch: AdmittedBatch) -> Result<u64, VoidOutcome> {
    let entry = entry(journal, batch);
    let index = entry.pos().index;
    append_ok(journal, vec![entry]);
    outcome(journal, index)
}

/// Where a batch that is sent again was stored.
fn stored_at(journal: &Arc<Journal>, sequence: u32) -> Option<u64> {
    match send(journal, sent(sequence, 0)) {
        Err(VoidOutcome::Repeat(StoredBefore { base_offset, .. })) => Some(base_offset),
        _ => None,
    }
}

fn commit(journal: &Arc<Journal>) {
    journal.note_committed(journal.synced().expect("entries"));
}

/// A log with the batches of the sequences `0..count`, so each at the offset of its sequence.
fn filled(disk: &SimDisk, count: u32) -> Storage {
    let storage = open_sim(disk, small());
    append_ok(&storage.journal, vec![blank(1, 0)]);
    for sequence in 0..count {
        assert_eq!(
            send(&storage.journal, sent(sequence, 0)),
            Ok(u64::from(sequence))
        );
    }
    storage
}

fn table_file() -> PathBuf {
    group_dir(&data()).join("producers")
}

fn crash(disk: &SimDisk, storage: Storage) -> Storage {
    drop(storage);
    disk.crash(0, Loss::DropAll);
    open_sim(disk, small())
}

/// The last twenty that were sent are known, and the next one is taken.
fn knows_everything(journal: &Arc<Journal>, count: u32) {
    for sequence in count.saturating_sub(20)..count {
        assert_eq!(stored_at(journal, sequence), Some(u64::from(sequence)));
    }
    assert_eq!(send(journal, sent(count, 0)), Ok(u64::from(count)));
}

#[test]
fn a_batch_is_stored_once_and_what_does_not_follow_on_is_refused_with_the_reason() {
    let journal = filled(&SimDisk::new(), 3).journal;
    let end = journal.next_offset();
    assert_eq!(stored_at(&journal, 1), Some(1));
    let refusals = [
        (sent(7, 0), ProducerRefusal::Gap { expected: 3 }),
        (sent(1, 1), ProducerRefusal::Reused),
    ];
    for (batch, why) in refusals {
        assert_eq!(send(&journal, batch), Err(VoidOutcome::Producer(why)));
    }
    assert_eq!(journal.next_offset(), end);
    // A repeat is answered as the first time, whatever is expected of the log's end by now.
    let NewEntry::Admit { pos, batch, .. } = entry(&journal, sent(2, 0)) else {
        unreachable!("an admitted batch")
    };
    let again = NewEntry::Admit {
        pos,
        batch,
        expected_offset: Some(2),
        turn: None,
    };
    append_ok(&journal, vec![again]);
    let repeat = outcome(&journal, pos.index).expect_err("it is stored");
    assert!(matches!(repeat, VoidOutcome::Repeat(stored) if stored.base_offset == 2));
}

#[test]
fn batches_of_one_append_are_judged_by_one_another() {
    let journal = filled(&SimDisk::new(), 0).journal;
    let sequences = [0, 1, 0, 3, 2];
    let entries = (1..)
        .zip(sequences)
        .map(|(index, sequence)| NewEntry::Admit {
            pos: at(1, index),
            batch: sent(sequence, 0),
            expected_offset: None,
            turn: None,
        });
    append_ok(&journal, entries.collect());
    let got: Vec<bool> = (1..6).map(|at| outcome(&journal, at).is_ok()).collect();
    assert_eq!(got, [true, true, false, false, true]);
}

#[test]
fn an_append_that_is_refused_leaves_nothing_behind() {
    let journal = filled(&SimDisk::new(), 1).journal;
    let first = entry(&journal, sent(1, 0));
    let misplaced = blank(1, 77);
    append(&journal, vec![first, misplaced]).expect_err("77 does not follow");
    assert_eq!(send(&journal, sent(1, 0)), Ok(1));
}

#[test]
fn what_a_truncation_took_is_stored_when_it_comes_again() {
    let disk = SimDisk::new();
    let journal = filled(&disk, 30).journal;
    journal.note_committed(at(1, 10));
    now(journal.truncate_after(Some(20))).unwrap();
    append_ok(&journal, vec![blank(2, 21)]);
    assert_eq!(stored_at(&journal, 19), Some(19));
    assert_eq!(send(&journal, sent(20, 0)), Ok(20));
    assert_eq!(stored_at(&journal, 20), Some(20));
}

#[test]
fn a_log_without_producers_has_no_table() {
    let disk = SimDisk::new();
    let storage = open_sim(&disk, small());
    append_ok(&storage.journal, vec![blank(1, 0)]);
    for index in 1..40 {
        append_ok(&storage.journal, vec![admit(1, index, index)]);
        commit(&storage.journal);
    }
    now(storage.journal.close()).unwrap();
    assert!(!disk.exists(&table_file()).unwrap());
    assert!(!storage.state.group(GROUP).unwrap().producers);
    assert!(storage.journal.producer_table(at(1, 39)).is_empty());
}

#[test]
fn a_repeat_of_what_is_committed_is_known_before_it_is_appended() {
    let journal = filled(&SimDisk::new(), 3).journal;
    assert_eq!(journal.judge_early(&sent(1, 0)), None);
    commit(&journal);
    let early = journal.judge_early(&sent(1, 0));
    assert!(matches!(early, Some(Judgement::Repeat(stored)) if stored.base_offset == 1));
    // What is missing may be on its way.
    assert_eq!(journal.judge_early(&sent(5, 0)), None);
    assert_eq!(journal.judge_early(&sent(3, 0)), None);
}

#[test]
fn ah_a_saved_table_is_completed_from_the_log_behind_it() {
    let disk = SimDisk::new();
    let storage = filled(&disk, 12);
    commit(&storage.journal);
    now(storage.journal.close()).unwrap();
    assert!(disk.exists(&table_file()).unwrap());
    let storage = crash(&disk, storage);
    for sequence in 12..40 {
        send(&storage.journal, sent(sequence, 0)).unwrap();
    }
    let storage = crash(&disk, storage);
    knows_everything(&storage.journal, 40);
}

#[test]
fn ai_a_lost_or_scrambled_table_is_made_again_from_the_log() {
    type Harm = fn(&mut Vec<u8>);
    let harms: [(&str, Harm); 5] = [
        ("gone", |_| {}),
        ("empty", Vec::clear),
        ("cut", |bytes| bytes.truncate(7)),
        ("flipped", |bytes| bytes[40] ^= 1),
        ("another group's", |bytes| {
            let disk = SimDisk::new();
            let io = sim_io(&disk);
            let state = StateLog::open(io.clone(), &data().join("state")).unwrap();
            let dir = data().join("groups").join("8");
            let other = Journal::open(io, dir, state, 8, small()).unwrap();
            append_ok(&other, vec![blank(1, 0), admit_for(8, 1, 1, 1)]);
            *bytes = other.producer_table(at(1, 1)).to_vec();
        }),
    ];
    for (what, harm) in harms {
        let disk = SimDisk::new();
        let storage = filled(&disk, 40);
        commit(&storage.journal);
        now(storage.journal.close()).unwrap();
        drop(storage);
        if what == "gone" {
            disk.remove_file(&table_file()).unwrap();
        } else {
            disk.rewrite(&table_file(), harm).unwrap();
        }
        let storage = crash(&disk, open_sim(&disk, small()));
        knows_everything(&storage.journal, 40);
    }
}

#[test]
fn ai_a_table_comes_from_a_snapshot_where_the_log_was_trimmed() {
    let disk = SimDisk::new();
    let storage = filled(&disk, 40);
    commit(&storage.journal);
    let snapshot = storage.journal.producer_table(at(1, 38));
    now(storage.journal.purge(at(1, 40))).unwrap();
    now(storage.journal.trim(40)).unwrap();
    now(storage.journal.close()).unwrap();
    drop(storage);
    disk.remove_file(&table_file()).unwrap();
    let io = sim_io(&disk);
    let state = StateLog::open(io.clone(), &data().join("state")).unwrap();
    let spare = || vec![bytes::Bytes::from_static(b"not a table"), snapshot.clone()];
    let dir = group_dir(&data());
    let journal = Journal::open_with(io, dir, state, GROUP, small(), &spare).unwrap();
    knows_everything(&journal, 40);
}

#[test]
fn aj_a_table_that_is_ahead_of_the_log_passes_over_what_it_knows() {
    let disk = SimDisk::new();
    let storage = filled(&disk, 20);
    commit(&storage.journal);
    let table = storage.journal.producer_table(at(1, 20));
    let entries = read_all(&storage.journal);
    // A replica that has heard less, with a table that it got from a snapshot.
    let disk = SimDisk::new();
    let follower = filled(&disk, 8);
    now(follower.journal.close()).unwrap();
    drop(follower);
    replace_file(&disk, &table_file(), &[&table]).unwrap();
    let follower = open_sim(&disk, small());
    for entry in &entries[9..] {
        let StoredEntry::Data { pos, batch } = entry.clone() else {
            panic!("{entry:?}")
        };
        append_ok(&follower.journal, vec![NewEntry::Data { pos, batch }]);
    }
    knows_everything(&follower.journal, 20);
}

#[test]
fn ak_no_producer_is_judged_where_its_last_batches_are_damaged() {
    let disk = SimDisk::new();
    let storage = filled(&disk, 40);
    commit(&storage.journal);
    now(storage.journal.close()).unwrap();
    let segments = storage.journal.segments();
    let path = segments[segments.len() - 3].path.clone();
    drop(storage);
    disk.remove_file(&table_file()).unwrap();
    disk.rot(&path, 300).unwrap();
    let journal = open_sim(&disk, small()).journal;
    assert!(journal.lacks_producers() && journal.is_damaged());
    let refused = append(&journal, vec![entry(&journal, sent(40, 0))]);
    assert!(matches!(refused, Err(AppendError::ProducersUnknown)));
    append_ok(&journal, vec![admit(1, 41, 1)]);
    // Open again once it is whole: here, because the byte turns back.
    disk.rot(&path, 300).unwrap();
    drop(journal);
    let damaged = disk.files().into_iter();
    for mark in damaged.filter(|path| path.extension().is_some_and(|e| e == "damaged")) {
        disk.remove_file(&mark).unwrap();
    }
    let journal = open_sim(&disk, small()).journal;
    assert!(!journal.lacks_producers());
    assert_eq!(stored_at(&journal, 39), Some(39));
}

#[test]
fn a_purge_just_before_a_snapshot_does_not_hide_its_producers() {
    let leader = filled(&SimDisk::new(), 40).journal;
    commit(&leader);
    let last = leader.synced().expect("entries");
    now(leader.trim(35)).unwrap();
    let mut cut = leader.cut(Some(last)).unwrap().expect("a trimmed log");
    (cut.upto, cut.next_offset) = (last, 40);
    let follower = filled(&SimDisk::new(), 3).journal;
    now(follower.purge(last)).unwrap();
    now(follower.install_cut(cut)).unwrap();
    assert_eq!(follower.producer_table(last), leader.producer_table(last));
}

#[test]
fn a_replica_that_begins_behind_a_snapshot_knows_who_wrote_before_it() {
    let leader = filled(&SimDisk::new(), 40).journal;
    commit(&leader);
    now(leader.trim(35)).unwrap();
    let cut = leader.cut(leader.synced()).unwrap().expect("a trimmed log");
    let (upto, next_offset) = (cut.upto, cut.next_offset);
    let disk = SimDisk::new();
    let follower = filled(&disk, 3);
    now(follower.journal.install_cut(cut.clone())).unwrap();
    assert_eq!(follower.journal.next_offset(), next_offset);
    let entries = read_all(&leader);
    let missing = entries.into_iter().filter(|entry| entry.pos() > upto);
    let bring = |journal: &Arc<Journal>| {
        for entry in missing.clone() {
            let StoredEntry::Data { pos, batch } = entry else {
                panic!("{entry:?}")
            };
            append_ok(journal, vec![NewEntry::Data { pos, batch }]);
        }
    };
    bring(&follower.journal);
    knows_everything(&follower.journal, 40);
}

/// At every single change of the disk the power goes once.
#[test]
fn a_crash_after_the_first_roll_of_a_purged_log_forgets_no_producer() {
    let disk = SimDisk::new();
    let storage = filled(&disk, 0);
    commit(&storage.journal);
    now(storage.journal.purge(at(1, 0))).unwrap();
    for sequence in 0..60 {
        send(&storage.journal, sent(sequence, 0)).unwrap();
    }
    assert!(storage.journal.segments().len() > 1);
    let last = storage.journal.last().unwrap();
    let before = storage.journal.producer_table(last);
    assert_eq!(crash(&disk, storage).journal.producer_table(last), before);
}

#[test]
fn no_power_cut_makes_a_batch_stored_twice() {
    let mut cuts = 0;
    for n in 1.. {
        let disk = SimDisk::new();
        let storage = open_sim(&disk, small());
        append_ok(&storage.journal, vec![blank(1, 0)]);
        disk.power_off_at(disk.changes() + n);
        let mut stored = 0;
        for sequence in 0..25 {
            let entry = entry(&storage.journal, sent(sequence, 0));
            let acked = append(&storage.journal, vec![entry])
                .is_ok_and(|told| matches!(told.lock().take(), Some(Ok(()))));
            if !acked {
                break;
            }
            stored = sequence + 1;
            if sequence % 3 == 0 {
                commit(&storage.journal);
            }
        }
        let closed = stored == 25 && now(storage.journal.close()).is_ok();
        let storage = crash(&disk, storage);
        let found = u32::try_from(storage.journal.next_offset()).unwrap();
        assert!(found >= stored, "cut {n}");
        for sequence in 0..found {
            let at = stored_at(&storage.journal, sequence);
            assert_eq!(at, Some(u64::from(sequence)), "cut {n}");
        }
        assert_eq!(send(&storage.journal, sent(found, 0)), Ok(u64::from(found)));
        cuts = n;
        if closed {
            break;
        }
    }
    assert!(cuts > 50, "{cuts} cuts only");
}

/// What may happen to a log of one producer.
#[derive(Debug, Clone)]
enum Op {
    Send(u32),
    Commit,
    /// Another leader's log goes on from so many entries before the end, but above what is committed.
    Truncate(u64),
    /// Everything committed goes; a snapshot knows of it.
    Trim,
    /// Stops in good order and starts again.
    Restart,
    /// Somebody removes the table's file.
    Forget,
}

fn any_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        5 => (1..12_u32).prop_map(Op::Send),
        3 => Just(Op::Commit),
        2 => (0..9_u64).prop_map(Op::Truncate),
        1 => Just(Op::Trim),
        1 => Just(Op::Restart),
        1 => Just(Op::Forget),
    ]
}

/// A log of one producer on a disk that may lose power; each batch is at the offset of its sequence.
struct Life {
    disk: SimDisk,
    storage: Storage,
    snapshot: bytes::Bytes,
    /// What a majority has, whether this disk still knows it or not: no leader takes it back.
    committed: LogPos,
}

impl Life {
    /// False when the power goes meanwhile.
    fn open(&mut self) -> bool {
        let io = sim_io(&self.disk);
        let Ok(state) = StateLog::open(io.clone(), &data().join("state")) else {
            return false;
        };
        let spare = || vec![self.snapshot.clone()];
        let (dir, log) = (group_dir(&data()), Arc::clone(&state));
        let opened = Journal::open_with(io.clone(), dir, log, GROUP, small(), &spare);
        let Ok(journal) = opened else { return false };
        self.storage = Storage { io, state, journal };
        true
    }

    /// False when the power went.
    fn append(&self, entry: NewEntry) -> bool {
        let told = append(&self.storage.journal, vec![entry]);
        told.is_ok_and(|told| matches!(told.lock().take(), Some(Ok(()))))
    }

    fn take(&mut self, op: &Op) -> bool {
        let journal = Arc::clone(&self.storage.journal);
        let last = journal.last().expect("a term was begun");
        let committed = journal.committed().unwrap_or_default().max(self.committed);
        match op {
            Op::Send(count) => {
                return (0..*count).all(|_| {
                    let next = u32::try_from(journal.next_offset()).expect("few");
                    self.append(entry(&journal, sent(next, 0)))
                });
            }
            Op::Commit => {
                commit(&journal);
                self.committed = journal.committed().unwrap_or_default();
            }
            Op::Truncate(count) => {
                let keep = last.index.saturating_sub(*count).max(committed.index);
                return now(journal.truncate_after(Some(keep))).is_ok()
                    && self.append(blank(last.term + 1, keep + 1));
            }
            Op::Trim => {
                let Ok(Some(offset)) = journal.offset_after(committed.index) else {
                    return true;
                };
                self.snapshot = journal.producer_table(committed);
                return now(journal.purge(committed)).is_ok() && now(journal.trim(offset)).is_ok();
            }
            Op::Restart => {
                return now(journal.close()).is_ok() && self.open();
            }
            Op::Forget => {
                if self.disk.exists(&table_file()).unwrap_or(false) {
                    return self.disk.remove_file(&table_file()).is_ok();
                }
            }
        }
        true
    }

    /// All that was sent of the last twenty is known, and the next one is taken.
    fn check(&self) {
        let journal = &self.storage.journal;
        if journal.last().is_none() {
            append_ok(journal, vec![blank(1, 0)]);
        }
        knows_everything(journal, u32::try_from(journal.next_offset()).expect("few"));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_lives_store_every_batch_once(
        lives in prop::collection::vec((prop::collection::vec(any_op(), 1..25), 1..400_u64), 1..4)
    ) {
        let disk = SimDisk::new();
        let storage = filled(&disk, 0);
        let mut life = Life { disk, storage, snapshot: bytes::Bytes::new(), committed: at(1, 0) };
        for (ops, off_in) in lives {
            life.disk.power_off_at(life.disk.changes() + off_in);
            let _ = ops.iter().all(|op| life.take(op));
            life.disk.crash(0, Loss::DropAll);
            assert!(life.open(), "the power is on");
            life.check();
        }
    }
}
