//! `log check` predicts what a start does with the same files.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::any_harm::{any_harm, brief, cases, harm};
use super::*;
use crate::journal_support::{draw::number, lose_sector, sim_io};

/// How the node's last run ended.
#[derive(Debug, Clone, Copy)]
enum Stop {
    Clean,
    /// Killed after appending batches that the state log's synced offset does not cover yet.
    Killed,
    /// As `Killed`, and a sector of the last batch never reached the disk.
    Torn,
    /// As `Torn`, but the batch had been synced, and a reader marked it as damaged.
    Marked,
}

fn stopped(stop: Stop, batches: u64) -> SimDisk {
    let disk = written();
    if let Stop::Clean = stop {
        return disk;
    }
    let config = imprint_raft::journal::JournalConfig {
        tail_cache_bytes: 0,
        ..small()
    };
    let journal = open_in(sim_io(&disk), &data(), config).unwrap().journal;
    let first = journal.last().unwrap().index + 1;
    for index in first..first + batches {
        append_ok(&journal, vec![admit(2, index, index)]);
    }
    let active = journal.segments().pop().unwrap();
    let starts = crate::journal_support::positions(disk.contents(&active.path).unwrap());
    if let Stop::Torn | Stop::Marked = stop {
        lose_sector(
            &disk,
            &active.path,
            starts[starts.len() - 1],
            active.bytes - 1,
        );
    }
    if let Stop::Marked = stop {
        assert!(journal.read(first + batches - 1, u64::MAX, 1).is_err());
    }
    disk
}

/// Checks, starts, and compares. Returns whether the journal opened.
fn assert_predicted(disk: &SimDisk) -> bool {
    let before = contents(disk);
    let report = look(disk);
    let told = brief(&report);
    assert!(contents(disk) == before, "the check wrote");
    let journal = match open_in(sim_io(disk), &data(), small()) {
        Ok(storage) => storage.journal,
        Err(error) => {
            assert!(report.is_damaged(), "{error}: {told}");
            if let OpenError::Corrupt(range) = &error {
                let mut named = damaged(&report)
                    .into_iter()
                    .filter_map(|(_, offsets)| offsets);
                let overlaps = |(from, to)| from <= range.to_offset && range.from_offset <= to;
                assert!(named.any(overlaps), "{error}: {told}");
            }
            return false;
        }
    };
    // A start reads only the end of the log: the scrub and readers find the rest.
    for sealed in journal.segments().iter().filter(|segment| segment.sealed) {
        journal
            .check_segment(sealed.base_offset, &mut |_| true)
            .unwrap();
    }
    let mut indexes = 1..=journal.last().unwrap().index;
    let reads = indexes.all(|index| journal.read(index, index + 1, 1).is_ok());
    assert_eq!(
        report.is_damaged(),
        journal.is_damaged() || !reads,
        "{told}"
    );
    if !report.is_damaged() {
        let summary = report
            .items
            .iter()
            .find(|item| item.area == "group")
            .unwrap();
        let offsets = format!("offsets 0..{} ", journal.next_offset());
        assert!(
            summary.found.starts_with(&offsets),
            "{offsets}: {summary:?}"
        );
        let after = contents(disk);
        for (path, bytes) in before
            .iter()
            .filter(|(path, _)| path.extension() == Some("seg".as_ref()))
        {
            let announced = report.of(Verdict::Mends).find(|item| item.path == *path);
            let kept = announced.map_or(bytes.len(), |item| {
                item.range.map_or(0, |torn| torn.from_byte as usize)
            });
            let left = after.get(path).map_or(&[][..], Vec::as_slice);
            assert!(left == &bytes[..kept], "{path:?}: {told}");
        }
    }
    true
}

#[test]
fn a_marked_tail_is_damage_and_an_unmarked_one_is_torn() {
    for batches in 1..6 {
        assert!(assert_predicted(&stopped(Stop::Torn, batches)));
        assert!(!assert_predicted(&stopped(Stop::Marked, batches)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 3 * cases(),
        rng_seed: RngSeed::Fixed(number("OFFLINE_REPAIR_SEED", 1)),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_check_predicts_the_start(
        stop in prop::sample::select(&[Stop::Clean, Stop::Killed, Stop::Torn, Stop::Marked][..]),
        batches in 1_u64..6,
        harms in prop::collection::vec((0_usize..20, any_harm()), 0..3),
    ) {
        let disk = stopped(stop, batches);
        for (nth, what) in &harms {
            harm(&disk, *nth, what);
        }
        assert_predicted(&disk);
    }
}
