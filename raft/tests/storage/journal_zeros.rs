//! Batches that end in zeros, like the preallocated space after them.

use std::path::PathBuf;

use crate::journal_support::*;
use imprint_raft::disk::sim::{Call, Loss, SimDisk};
use imprint_raft::disk::{Disk, OpenMode};
use imprint_raft::journal::{NewEntry, OpenError, RepairBatch, Rescue, StateLog, StoredEntry};

/// Each batch of [`filled`] has one message.
const BATCHES: u64 = 8;

/// Returns the active segment's path, and the entries.
fn filled(disk: &SimDisk) -> (PathBuf, Vec<StoredEntry>) {
    let storage = open_sim(disk, one_segment());
    append_ok(&storage.journal, vec![blank(1, 0)]);
    for index in 1..=BATCHES {
        let entry = NewEntry::Admit {
            pos: at(1, index),
            batch: sent(index as u32 - 1, 1),
            expected_offset: None,
            turn: None,
        };
        append_ok(&storage.journal, vec![entry]);
    }
    storage.state.flush_lazy();
    let found = (last(&storage.journal), read_all(&storage.journal));
    drop(storage);
    disk.crash(0, Loss::DropAll);
    found
}

fn rescue(disk: &SimDisk) -> Rescue {
    let state = StateLog::open(sim_io(disk), &data().join("state")).unwrap();
    Rescue::open(sim_io(disk), group_dir(&data()), state, GROUP).unwrap()
}

#[test]
fn replicas_with_two_holes_each_complete_each_other() {
    let disks = [SimDisk::new(), SimDisk::new(), SimDisk::new()];
    let mut entries = Vec::new();
    for (n, disk) in disks.iter().enumerate() {
        let path;
        (path, entries) = filled(disk);
        let bytes = disk.contents(&path).unwrap();
        let starts = positions(bytes.clone());
        assert_eq!(bytes[(BATCHES * starts[1] - 1) as usize], 0);
        for hole in [n, n + 3] {
            disk.rot(&path, starts[hole] + 310).unwrap();
        }
    }
    // A replica serves only what precedes its first hole, so each keeps a partial repair on the way.
    for _ in 0..3 {
        for (n, disk) in disks.iter().enumerate() {
            let own = rescue(disk);
            let Some(mut mend) = own.mends().unwrap().pop() else {
                continue;
            };
            let peers = [1, 2].map(|ahead| rescue(&disks[(n + ahead) % 3]));
            while let Some(wanted) = mend.wanted()
                && let Some(batch) = (peers.iter())
                    .find_map(|peer| peer.read(wanted.offset, 0).ok()?.into_iter().next())
            {
                mend.offer(batch).unwrap();
            }
            match mend.wanted() {
                Some(_) => drop(mend.keep_fetched().unwrap()),
                None => drop(mend.finish().unwrap()),
            }
        }
    }
    for disk in &disks {
        assert_eq!(read_all(&open_sim(disk, one_segment()).journal), entries);
    }
}

#[test]
fn the_quarantine_has_the_whole_batch_after_a_torn_one() {
    let (longer, disk) = (SimDisk::new(), SimDisk::new());
    let (path, _) = filled(&longer);
    let storage = open_sim(&disk, one_segment());
    let first = read_all(&open_sim(&longer, one_segment()).journal).remove(1);
    let StoredEntry::Data { pos, batch } = first else {
        panic!("{first:?}");
    };
    let len = batch.len() as usize;
    let entries = vec![blank(1, 0), NewEntry::Data { pos, batch }];
    append_ok(&storage.journal, entries);
    drop(storage);
    disk.crash(0, Loss::DropAll);
    // The second batch was never written, and the later ones were.
    let mut bytes = longer.contents(&path).unwrap();
    bytes[len..2 * len].fill(0);
    let tail = bytes[len..BATCHES as usize * len].to_vec();
    disk.rewrite(&path, |old| old.clone_from(&bytes)).unwrap();

    assert_eq!(open_sim(&disk, one_segment()).journal.next_offset(), 1);
    let mut files = disk.files();
    files.retain(|file| file.starts_with(data().join("quarantine")));
    assert!(disk.contents(&files[0]).unwrap() == tail);
}

#[test]
fn read_errors_that_pass_turn_no_intact_batch_into_zeros() {
    for first in 0..12 {
        let disk = SimDisk::new();
        let (path, entries) = filled(&disk);
        let bytes = disk.contents(&path).unwrap();
        let starts = positions(bytes.clone());
        for hole in [0, 3] {
            disk.rot(&path, starts[hole] + 310).unwrap();
        }
        let own = rescue(&disk);
        let mut mend = own.mends().unwrap().remove(0);
        let StoredEntry::Data { pos, batch, .. } = entries[1].clone() else {
            panic!("a batch")
        };
        mend.offer(RepairBatch {
            pos,
            segment_base: 0,
            batch,
        })
        .unwrap();
        let (failing, mut reads) = (path.clone(), 0..);
        disk.set_fault(Some(Box::new(move |call, path| {
            let is_read = call == Call::Read && path == failing;
            let fails = is_read
                && reads
                    .next()
                    .is_some_and(|read| [first, first + 2].contains(&read));
            fails.then(|| std::io::Error::from_raw_os_error(5))
        })));
        _ = mend.keep_fetched();
        disk.set_fault(None);
        let intact = starts[4] as usize..(BATCHES * starts[1]) as usize;
        assert!(
            disk.contents(&path).unwrap()[intact.clone()] == bytes[intact],
            "{first}"
        );
    }
}

#[test]
fn as_a_last_batch_that_lacks_only_its_zeros_gets_them_back() {
    for (missing, is_restored) in [(1, true), (4, true), (5, false)] {
        let disk = SimDisk::new();
        let (path, entries) = filled(&disk);
        let end = BATCHES * positions(disk.contents(&path).unwrap())[1];
        let file = disk.open(&path, OpenMode::Write).unwrap();
        file.set_len(end - missing).unwrap();
        match open_in(sim_io(&disk), &data(), one_segment()) {
            Ok(storage) => assert!(is_restored && read_all(&storage.journal) == entries),
            Err(OpenError::Corrupt(range)) => {
                let lost = range.from_offset..range.to_offset;
                assert_eq!((is_restored, lost), (false, BATCHES - 1..BATCHES));
            }
            Err(other) => panic!("{other}"),
        }
    }
}
