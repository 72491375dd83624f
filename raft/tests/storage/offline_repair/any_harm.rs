//! Any few things done to the files of a group: a check that finds nothing damaged is right, and one repair from another replica's
//! directory brings everything back.

use proptest::prelude::*;

use super::*;
use crate::journal_support::batch_for;
use crate::journal_support::draw::number;
use crate::journal_support::names::{Name, any_name, renamed};
use crate::journal_support::positions;
use crate::journal_support::recovery::put;
use imprint_proto::batch::split_batches;

/// What is done to one file, which is chosen among the segments, or a second one.
#[derive(Debug, Clone)]
pub(super) enum Harm {
    Flip {
        at: usize,
    },
    Cut {
        at: usize,
    },
    /// Only whole batches are left.
    CutBehind {
        batches: usize,
    },
    Zero {
        at: usize,
        len: usize,
    },
    Remove,
    RemoveDigest,
    DirectoryInPlace,
    DigestDirectory,
    /// A batch of another partition, alone.
    OtherPartition,
    /// The name says something else from then on.
    Rename(Name),
    /// A second file with the same contents.
    Copy(Name),
    /// The contents of another segment, with or without its digest.
    Replace {
        by: usize,
        digest: bool,
    },
    /// As another log has it in the same place; its digest tells.
    Foreign,
}

pub(super) fn any_harm() -> impl Strategy<Value = Harm> {
    let at = 0_usize..2_000;
    prop_oneof![
        at.clone().prop_map(|at| Harm::Flip { at }),
        at.clone().prop_map(|at| Harm::Cut { at }),
        (0_usize..9).prop_map(|batches| Harm::CutBehind { batches }),
        (at, 1_usize..900).prop_map(|(at, len)| Harm::Zero { at, len }),
        Just(Harm::Remove),
        Just(Harm::RemoveDigest),
        Just(Harm::DirectoryInPlace),
        Just(Harm::DigestDirectory),
        Just(Harm::OtherPartition),
        any_name().prop_map(Harm::Rename),
        // A name that contradicts no other one is believed, so a wrong index alone is told and left to a person.
        (1_u64..9).prop_map(|more| Harm::Copy(Name::Index(more))),
        any_name().prop_map(Harm::Copy),
        (0_usize..20, any::<bool>()).prop_map(|(by, digest)| Harm::Replace { by, digest }),
        Just(Harm::Foreign),
    ]
}

/// What was done before may have taken what is to be harmed: then nothing is.
pub(super) fn harm(disk: &SimDisk, nth: usize, harm: &Harm) {
    let paths = segments(&written(), &data());
    let path = &paths[nth % paths.len()];
    let Ok(bytes) = disk.contents(path) else {
        return;
    };
    match *harm {
        Harm::Flip { .. } if bytes.is_empty() => {}
        Harm::Flip { at } => flip(disk, path, (at % bytes.len()) as u64),
        Harm::Cut { at } => set_len(disk, path, (at % bytes.len().max(1)) as u64),
        Harm::CutBehind { batches } => {
            let ends = positions(bytes);
            if !ends.is_empty() {
                set_len(disk, path, ends[batches % ends.len()]);
            }
        }
        Harm::Zero { at, len } => {
            let at = at % bytes.len().max(1);
            let to = bytes.len().min(at + len);
            disk.rewrite(path, |bytes| bytes[at..to].fill(0)).unwrap();
        }
        Harm::Remove => disk.remove_file(path).unwrap(),
        // Nothing but its digest tells offline that a whole segment is another log's.
        Harm::RemoveDigest if bytes == written().contents(path).unwrap() => {
            let _ = disk.remove_file(&beside(path));
        }
        Harm::Foreign
            if disk.contents(&beside(path)).ok() != written().contents(&beside(path)).ok() => {}
        Harm::RemoveDigest => {}
        Harm::DirectoryInPlace => {
            disk.remove_file(path).unwrap();
            disk.create_dir(path).unwrap();
        }
        Harm::DigestDirectory => {
            if bytes == written().contents(path).unwrap() {
                let _ = disk.remove_file(&beside(path));
                disk.create_dir_all(&beside(path)).unwrap();
            }
        }
        Harm::OtherPartition => {
            let batch = batch_for(GROUP + 1, 1, 2, 100).stamp(5, 5).unwrap();
            put(disk, path, &batch.to_contiguous());
        }
        Harm::Rename(name) => disk.rename(path, &renamed(path, name)).unwrap(),
        Harm::Copy(name) => put(disk, &renamed(path, name), &bytes),
        Harm::Replace { by, digest } => {
            let (whole, by) = (written(), &paths[by % paths.len()]);
            put(disk, path, &whole.contents(by).unwrap());
            if let (true, Ok(digest)) = (digest, whole.contents(&beside(by))) {
                put(disk, &beside(path), &digest);
            }
        }
        Harm::Foreign => {
            let foreign = SimDisk::new();
            write_tagged(&foreign, &data(), 99);
            put(disk, path, &foreign.contents(path).unwrap());
        }
    }
}

fn harmed(harms: &[(usize, Harm)]) -> SimDisk {
    let disk = written();
    for (nth, what) in harms {
        harm(&disk, *nth, what);
    }
    disk
}

/// What is not as it should be, in few words.
pub(super) fn brief(report: &Report) -> String {
    let odd = report
        .items
        .iter()
        .filter(|item| item.verdict > Verdict::Note);
    let told = odd.map(|item| {
        let name = item.path.file_name().unwrap().to_string_lossy();
        format!("\n{:?} {name}: {} {:?}", item.verdict, item.found, item.fix)
    });
    told.collect()
}

pub(super) fn cases() -> u32 {
    u32::try_from(number("OFFLINE_REPAIR_CASES", 100)).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(), failure_persistence: None, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_check_is_right_and_one_repair_is_enough(
        mut harms in prop::collection::vec((0_usize..20, any_harm()), 1..5),
    ) {
        // A copy with a wrong index is all that is left of a segment whose own file is spoilt afterwards: as if it were renamed.
        harms.sort_by_key(|(_, harm)| matches!(harm, Harm::Copy(Name::Index(_))));
        let whole = entries(&written(), &data());
        let disk = harmed(&harms);
        let report = look(&disk);
        if !report.is_damaged() {
            // What it says of the next start is true.
            prop_assert!(entries(&harmed(&harms), &data()) == whole, "{}", brief(&report));
        }
        let source = Source::open(&disk, &other()).unwrap();
        let steps = repair::plan(&report, Some(&source));
        let foreseen = repair::foresee(&disk, &place(), &steps, Some(&source));
        let failed = fix(&disk, Some(&other()));
        let foresees = foreseen.iter().all(Result::is_ok);
        prop_assert!(foresees || !failed.is_empty(), "{foreseen:?}: {steps:?}");
        let left = look(&disk);
        prop_assert!(!left.is_damaged(), "left: {}\n{failed:?}\nat first: {}", brief(&left), brief(&report));
        prop_assert!(entries(&disk, &data()) == whole, "{}", brief(&report));
    }
}

#[test]
fn a_flipped_bit_after_the_last_batch_needs_no_copy() {
    let last = segments(&written(), &data()).pop().unwrap();
    for at in 0..64 {
        let disk = harmed(&[]);
        let batches = split_batches(disk.contents(&last).unwrap().into()).map_while(Result::ok);
        let end: usize = batches.map(|batch| batch.len()).sum();
        let flip = |bytes: &mut Vec<u8>| {
            bytes.resize(bytes.len().max(end + 4096), 0);
            bytes[end + at] ^= 1;
        };
        disk.rewrite(&last, flip).unwrap();
        fix(&disk, None);
        assert!(!look(&disk).is_damaged(), "{at}: {}", brief(&look(&disk)));
    }
}
