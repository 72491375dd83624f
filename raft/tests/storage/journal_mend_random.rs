//! Random damage to a random log: whatever it is, nothing wrong is ever served, and with one whole peer every byte comes back.

use std::path::PathBuf;

use crate::journal_support::names::{Name, any_name, renamed};
use crate::journal_support::*;
use imprint_raft::disk::sim::{Loss, SimDisk};
use imprint_raft::disk::{Disk, OpenMode};
use imprint_raft::journal::{
    Journal, JournalConfig, Mend, OfferError, OpenError, Piece, Rescue, StateLog,
};
use proptest::prelude::*;

fn cfg() -> JournalConfig {
    JournalConfig {
        segment_bytes: 3_000,
        tail_cache_bytes: 1_500,
        ..small()
    }
}

/// What stands in the log, one entry each: a new term, a membership, or a batch of this kind.
#[derive(Debug, Clone, Copy)]
enum Entry {
    Elected,
    Membership,
    Batch(u64),
}

#[derive(Debug, Clone)]
enum Harm {
    Flip { file: usize, at: usize },
    Zero { file: usize, at: usize, len: usize },
    Cut { file: usize, at: usize },
    CutBehind { file: usize, batches: usize },
    Insert { file: usize, at: usize, len: usize },
    Swap { file: usize, with: usize },
    Remove { file: usize },
    Rename { file: usize, to: Name },
    Copy { file: usize, to: Name },
    Directory { file: usize },
}

fn any_entry() -> impl Strategy<Value = Entry> {
    prop_oneof![
        1 => Just(Entry::Elected),
        1 => Just(Entry::Membership),
        8 => (0_u64..6).prop_map(Entry::Batch),
    ]
}

fn any_harm() -> impl Strategy<Value = Harm> {
    let (file, at) = (0_usize..8, 0_usize..3_000);
    prop_oneof![
        4 => (file.clone(), at.clone()).prop_map(|(file, at)| Harm::Flip { file, at }),
        2 => (file.clone(), at.clone(), 1_usize..2_000)
            .prop_map(|(file, at, len)| Harm::Zero { file, at, len }),
        1 => (file.clone(), at.clone()).prop_map(|(file, at)| Harm::Cut { file, at }),
        1 => (file.clone(), 0_usize..12)
            .prop_map(|(file, batches)| Harm::CutBehind { file, batches }),
        1 => (file.clone(), at, 1_usize..400)
            .prop_map(|(file, at, len)| Harm::Insert { file, at, len }),
        1 => (file.clone(), file.clone()).prop_map(|(file, with)| Harm::Swap { file, with }),
        1 => file.clone().prop_map(|file| Harm::Remove { file }),
        1 => (file.clone(), any_name()).prop_map(|(file, to)| Harm::Rename { file, to }),
        1 => (file.clone(), any_name()).prop_map(|(file, to)| Harm::Copy { file, to }),
        1 => file.prop_map(|file| Harm::Directory { file }),
    ]
}

fn build(disk: &SimDisk, entries: &[Entry]) -> Storage {
    let storage = open_sim(disk, cfg());
    append_ok(&storage.journal, vec![blank(1, 0)]);
    let mut term = 1;
    for (index, entry) in (1..).zip(entries) {
        let entry = match entry {
            Entry::Elected => {
                term += 1;
                blank(term, index)
            }
            Entry::Membership => membership(term, index, b"members"),
            Entry::Batch(tag) => admit(term, index, *tag),
        };
        append_ok(&storage.journal, vec![entry]);
    }
    storage.state.flush_lazy();
    storage
}

fn files(disk: &SimDisk) -> Vec<PathBuf> {
    let mut files = disk.files();
    files.retain(|path| path.extension().is_some_and(|e| e == "seg"));
    files
}

fn contents(disk: &SimDisk) -> Vec<(PathBuf, Vec<u8>)> {
    let trimmed = |path: PathBuf| {
        let mut bytes = disk.contents(&path).unwrap();
        bytes.truncate(
            bytes
                .iter()
                .rposition(|byte| *byte != 0)
                .map_or(0, |n| n + 1),
        );
        (path, bytes)
    };
    files(disk).into_iter().map(trimmed).collect()
}

fn harm(disk: &SimDisk, files: &[PathBuf], harm: &Harm) {
    let name = |n: usize| &files[n % files.len()];
    let there = |n: usize| files.len() > n && disk.is_file(name(n)).unwrap();
    match *harm {
        Harm::Flip { file, at } if there(file) => {
            let len = disk.contents(name(file)).unwrap().len();
            if len > 0 {
                disk.rot(name(file), (at % len) as u64).unwrap();
            }
        }
        Harm::Zero { file, at, len } if there(file) => {
            let zero = |bytes: &mut Vec<u8>| {
                let end = bytes.len().min(at + len);
                bytes[at.min(end)..end].fill(0);
            };
            disk.rewrite(name(file), zero).unwrap();
        }
        Harm::Cut { file, at } if there(file) => {
            disk.rewrite(name(file), |bytes| bytes.truncate(at))
                .unwrap();
        }
        Harm::CutBehind { file, batches } if there(file) => {
            let ends = positions(disk.contents(name(file)).unwrap());
            if !ends.is_empty() {
                let end = ends[batches % ends.len()] as usize;
                disk.rewrite(name(file), |bytes| bytes.truncate(end))
                    .unwrap();
            }
        }
        Harm::Insert { file, at, len } if there(file) => {
            let insert = |bytes: &mut Vec<u8>| {
                let at = at.min(bytes.len());
                drop(bytes.splice(at..at, vec![7; len]));
            };
            disk.rewrite(name(file), insert).unwrap();
        }
        Harm::Swap { file, with } if there(file) && there(with) => {
            let other = disk.contents(name(with)).unwrap();
            disk.rewrite(name(file), move |bytes| *bytes = other.clone())
                .unwrap();
        }
        Harm::Remove { file } if there(file) => {
            disk.remove_file(name(file)).unwrap();
            disk.sync_dir(name(file).parent().unwrap()).unwrap();
        }
        Harm::Rename { file, to } if there(file) => {
            disk.rename(name(file), &renamed(name(file), to)).unwrap();
            disk.sync_dir(name(file).parent().unwrap()).unwrap();
        }
        Harm::Copy { file, to } if there(file) => {
            let bytes = disk.contents(name(file)).unwrap();
            let copy = disk
                .open(&renamed(name(file), to), OpenMode::Truncate)
                .unwrap();
            copy.write_all_at(&[&bytes], 0).unwrap();
            copy.sync_all().unwrap();
            disk.sync_dir(name(file).parent().unwrap()).unwrap();
        }
        Harm::Directory { file } if there(file) => {
            disk.remove_file(name(file)).unwrap();
            disk.create_dir(name(file)).unwrap();
        }
        _ => {}
    }
}

/// Fills and finishes it. Where the peer's log ends before, what was fetched is kept; if there was nothing, that end is given.
fn fill(mut mend: Mend, peer: &Journal) -> Option<u64> {
    while let Some(wanted) = mend.wanted() {
        if wanted.offset >= peer.next_offset() {
            let kept = mend.keep_fetched().unwrap();
            return (!kept).then_some(wanted.offset);
        }
        for batch in peer.read_for_repair(wanted.offset, 1_000).unwrap() {
            match mend.offer(batch) {
                Ok(()) => {}
                Err(OfferError::Io(error)) => panic!("{error}"),
                Err(other) if mend.wanted() == Some(wanted) => panic!("{other} for {wanted:?}"),
                Err(_) => break,
            }
        }
    }
    mend.finish().unwrap();
    None
}

fn open_or_rescue(disk: &SimDisk, peer: &Journal) -> Storage {
    for _ in 0..12 {
        match open_in(sim_io(disk), &data(), cfg()) {
            Ok(storage) => return storage,
            Err(OpenError::Corrupt(_)) => {}
            Err(other) => panic!("{other}"),
        }
        disk.crash(0, Loss::DropAll);
        let io = sim_io(disk);
        let state = StateLog::open(io.clone(), &data().join("state")).unwrap();
        let rescue = Rescue::open(io, group_dir(&data()), state, GROUP).unwrap();
        assert!(!rescue.damage().is_empty());
        let ends = rescue.mends().unwrap().into_iter();
        let ends: Vec<u64> = ends.filter_map(|mend| fill(mend, peer)).collect();
        // Bytes that were never the log's: a leader says so.
        match ends.first() {
            Some(end) => rescue.cut_tail(*end).unwrap(),
            None => drop(rescue),
        }
        disk.crash(0, Loss::DropAll);
    }
    panic!("rescued again and again and still does not open");
}

fn cases() -> u32 {
    u32::try_from(draw::number("MEND_CASES", 80)).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn with_one_whole_peer_every_byte_comes_back(
        entries in prop::collection::vec(any_entry(), 5..40),
        mut harms in prop::collection::vec(any_harm(), 1..6),
    ) {
        // Where a name is wrong and the first batch, too, nothing tells where the segment belongs.
        harms.sort_by_key(|harm| !matches!(harm, Harm::Rename { .. } | Harm::Copy { .. }));
        let (disk, peer_disk) = (SimDisk::new(), SimDisk::new());
        let peer = build(&peer_disk, &entries).journal;
        drop(build(&disk, &entries));
        disk.crash(0, Loss::DropAll);
        let names = files(&disk);
        harms.iter().for_each(|one| if !names.is_empty() { harm(&disk, &names, one) });
        let journal = open_or_rescue(&disk, &peer).journal;
        prop_assert_eq!(journal.next_offset(), peer.next_offset());
        for offset in 0..journal.next_offset() {
            if let Ok(read) = journal.read_bytes(offset, u64::MAX, 0) {
                let right = peer.read_bytes(offset, u64::MAX, 0).unwrap();
                // A segment swapped for another log's would need its digest: no such harm is among these.
                prop_assert_eq!(read.batches, right.batches, "at {}", offset);
            }
        }
        for _ in 0..8 {
            let sealed: Vec<u64> = journal.segments().iter().filter(|s| s.sealed).map(|s| s.base_offset).collect();
            for base in sealed {
                let checked = journal.check_segment(base, &mut |_| true).unwrap();
                let all_good = journal.survey(base).map(|pieces| pieces.iter().all(|p| matches!(p, Piece::Good(_))));
                prop_assert!(checked.damage.is_empty() == all_good.unwrap_or(false), "{:?}", checked);
            }
            let damaged: Vec<u64> = journal.damage().iter().map(|range| range.segment_base).collect();
            if damaged.is_empty() {
                break;
            }
            for base in damaged {
                if journal.damage().iter().any(|range| range.segment_base == base) {
                    prop_assert_eq!(fill(journal.mend(base).unwrap(), &peer), None);
                }
            }
        }
        prop_assert!(journal.damage().is_empty());
        prop_assert_eq!(read_all(&journal), read_all(&peer));
        prop_assert!(contents(&disk) == contents(&peer_disk), "not the same bytes");
    }
}

#[test]
fn a_cut_that_meets_damage_is_finished_after_the_repair() {
    let mut met = 0;
    for n in 1..20 {
        let (disk, peer_disk) = (SimDisk::new(), SimDisk::new());
        let entries = [Entry::Batch(2); 20];
        let (storage, peer) = (build(&disk, &entries), build(&peer_disk, &entries).journal);
        disk.power_off_at(disk.changes() + n);
        drop(now(storage.journal.truncate_after(Some(11))));
        drop(storage);
        disk.crash(0, Loss::DropAll);
        let state = StateLog::open(sim_io(&disk), &data().join("state")).unwrap();
        let begun = state.group(GROUP).unwrap().cut.is_some();
        drop(state);
        // The segment that the cut goes through.
        let holds = peer
            .segments()
            .iter()
            .rfind(|s| s.base_offset < 33)
            .cloned()
            .unwrap();
        disk.rot(&holds.path, 8).unwrap();
        let refused = open_in(sim_io(&disk), &data(), cfg()).is_err();
        disk.crash(0, Loss::DropAll);
        if begun {
            assert!(refused);
            met += 1;
            let storage = open_or_rescue(&disk, &peer);
            assert_eq!(storage.journal.last().unwrap().index, 11);
            assert_eq!(read_all(&storage.journal)[..], read_all(&peer)[..12]);
        }
    }
    assert!(met > 2, "{met}");
}
