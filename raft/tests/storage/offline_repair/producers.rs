//! The table of producers beside a log.

use super::*;

/// A log of 40 batches of one producer, each at the offset of its sequence; committed and closed.
fn written_by_a_producer() -> SimDisk {
    let disk = SimDisk::new();
    let storage = open(&disk, &data());
    let entries = (0..40).map(|sequence| NewEntry::Admit {
        pos: at(1, u64::from(sequence) + 2),
        batch: sent(sequence, 0),
        expected_offset: None,
        turn: None,
    });
    append_ok(&storage.journal, vec![blank(1, 1)]);
    entries.for_each(|entry| append_ok(&storage.journal, vec![entry]));
    storage.journal.note_committed(at(1, 41));
    now(storage.journal.close()).unwrap();
    write_identity(&disk, &data());
    disk
}

fn of_producers(report: &Report) -> (Verdict, String) {
    let mut items = report.items.iter();
    let item = items.find(|item| item.area == "producers");
    let item = item.expect("producers wrote here");
    (item.verdict, item.found.clone())
}

#[test]
fn the_table_of_producers_is_looked_at_and_a_bad_one_removed() {
    let disk = written_by_a_producer();
    let (verdict, found) = of_producers(&look(&disk));
    assert_eq!(verdict, Verdict::Ok);
    assert!(found.contains("upto 1.41"), "{found}");
    let table = group_dir(&data()).join("producers");
    flip(&disk, &table, 40);
    let report = look(&disk);
    assert_eq!(of_producers(&report).0, Verdict::Mends);
    assert!(!report.is_damaged(), "{:?}", report.items);
    assert_eq!(fix(&disk, None), [""; 0]);
    assert!(!disk.exists(&table).unwrap());
    let storage = open(&disk, &data());
    assert_eq!(storage.journal.producers(), 1);
}

#[test]
fn what_is_given_up_is_not_taken_for_stored_when_its_producer_sends_it_again() {
    let disk = written_by_a_producer();
    let path = segments(&disk, &data())[2].clone();
    flip(&disk, &path, len(&disk, &path) * 60 / 100);
    let loss = repair::loss(&disk, &place(), &look(&disk), GROUP).unwrap();
    let io = io_on(Arc::new(disk.clone()), Arc::new(InlineOffload));
    repair::give_up(&io, &place(), &loss, loss.from_offset..loss.to_offset).unwrap();
    let journal = open(&disk, &data()).journal;
    let kept = u32::try_from(loss.from_offset).unwrap();
    let last = journal.last().unwrap().index;
    for (index, sequence) in (last + 1..).zip([kept - 1, kept]) {
        let entry = NewEntry::Admit {
            pos: at(1, index),
            batch: sent(sequence, 0),
            expected_offset: None,
            turn: None,
        };
        append_ok(&journal, vec![entry]);
    }
    assert_eq!(
        journal.next_offset(),
        loss.from_offset + 1,
        "the lost one alone"
    );
}
