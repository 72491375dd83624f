//! Giving up loses only the damaged batches, and other replicas take over the gap.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use imprint_proto::batch::StampedBatch;
use imprint_raft::disk::sim::{Call, Loss};
use imprint_raft::disk::{Disk, OpenMode, SimDisk};
use imprint_raft::journal::{Journal, Mend, RepairBatch, Rescue, StateLog, StoredEntry};
use imprint_raft::offline::repair::{Gap, Gaps, MarkerOutcome};

use super::{beside, data, look, open, other, place, segments, write_identity, written};
use crate::journal_support::draw::Draw;
use crate::journal_support::recovery::filled;
use crate::journal_support::{
    GROUP, append_ok, blank, group_dir, last, now, one_segment, positions, read_all, sim_io,
};
use crate::journal_transactions::{abort, commit, message, write};

fn entries(disk: &SimDisk, data: &Path) -> Vec<StoredEntry> {
    let storage = open(disk, data);
    let entries = read_all(&storage.journal);
    now(storage.journal.close()).unwrap();
    entries
}

fn batch_of(entry: &StoredEntry) -> Option<&StampedBatch> {
    match entry {
        StoredEntry::Data { batch, .. } => Some(batch),
        StoredEntry::Control { .. } => None,
    }
}

fn plan(disk: &SimDisk) -> Gaps {
    let planned = Gaps::plan(disk, &place(), &look(disk), (GROUP, Default::default()));
    planned.unwrap().unwrap()
}

/// Gives up one range after the other.
fn give_up_all(disk: &SimDisk) -> Vec<Gap> {
    let mut all = Vec::new();
    while look(disk).is_damaged() {
        let gaps = plan(disk);
        gaps.leave(&sim_io(disk), &place()).unwrap();
        all.extend(gaps.gaps);
        assert!(all.len() < 20, "{all:?}\n{:?}", look(disk));
    }
    all
}

fn offsets(gaps: &[Gap]) -> Vec<Range<u64>> {
    gaps.iter().map(|gap| gap.offsets.clone()).collect()
}

/// Each entry outside `lost` is where it was, and there is no record inside.
fn assert_only_lost(before: &[StoredEntry], after: &[StoredEntry], lost: &[Range<u64>]) {
    assert_eq!(before.len(), after.len(), "{lost:?}");
    for (before, after) in before.iter().zip(after) {
        let is_lost =
            |batch: &StampedBatch| lost.iter().any(|it| it.contains(&batch.base_offset()));
        match batch_of(before).is_some_and(is_lost) {
            true => assert_eq!(
                (after.pos(), batch_of(after).unwrap().record_count()),
                (before.pos(), 0)
            ),
            false => assert_eq!(before, after),
        }
    }
}

/// Each batch with its file and first byte.
fn stored(disk: &SimDisk, data: &Path) -> Vec<(StampedBatch, std::path::PathBuf, u64)> {
    let places = segments(disk, data).into_iter().flat_map(|path| {
        let starts = positions(disk.contents(&path).unwrap());
        starts.into_iter().map(move |start| (path.clone(), start))
    });
    let batches = entries(disk, data)
        .iter()
        .filter_map(batch_of)
        .cloned()
        .collect::<Vec<_>>();
    Vec::from_iter(
        batches
            .into_iter()
            .zip(places)
            .map(|(batch, (path, start))| (batch, path, start)),
    )
}

fn span(batch: &StampedBatch) -> Range<u64> {
    batch.base_offset()..batch.next_offset()
}

#[test]
fn one_bad_byte_anywhere_costs_one_batch_and_no_segment_changes_its_length() {
    // The base offset, the length, the count, a reserved byte, the first frame's span and its payload.
    let fields = [8, 32, 48, 100, 280, 310];
    let count = stored(&written(), &data()).len();
    for (at, field) in (0..count)
        .zip(fields.into_iter().cycle())
        .chain(fields.map(|it| (count - 1, it)))
    {
        let disk = written();
        let (before, all) = (entries(&disk, &data()), stored(&disk, &data()));
        let (batch, path, start) = &all[at];
        disk.rot(path, start + field).unwrap();
        let gaps = give_up_all(&disk);
        assert_eq!(offsets(&gaps), [span(batch)], "byte {field} of batch {at}");
        assert_eq!(
            gaps[0].first_index,
            before
                .iter()
                .find(|it| batch_of(it) == Some(batch))
                .unwrap()
                .pos()
                .index
        );
        assert_only_lost(&before, &entries(&disk, &data()), &[span(batch)]);
        let places = |all: &[(_, _, u64)]| Vec::from_iter(all.iter().map(|(_, _, start)| *start));
        assert_eq!(places(&stored(&disk, &data())), places(&all));
    }
}

#[test]
fn after_a_clean_stop_the_last_batchs_damaged_header_decides_neither_its_offsets_nor_its_length() {
    // The length, the count, and the first frame's span.
    for (field, bit) in [(34, 16), (48, 4), (48, 64), (280, 4), (281, 1)] {
        let disk = written();
        let (batch, path, start) = stored(&disk, &data()).pop().unwrap();
        let flip = |bytes: &mut Vec<u8>| bytes[start as usize + field] ^= bit;
        disk.rewrite(&path, flip).unwrap();
        assert_eq!(offsets(&give_up_all(&disk)), [span(&batch)], "byte {field}");
        let (stand_in, ..) = stored(&disk, &data()).pop().unwrap();
        assert_eq!(stand_in.len(), batch.len(), "byte {field}");
    }
}

/// A crash leaves the recorded synced offset behind the last batches.
#[test]
fn all_damage_above_the_synced_offset_is_named_at_once() {
    for (hits, ranges) in [
        (&[2, 18][..], 2),
        (&[2, 9, 17], 3),
        (&[17, 18], 1),
        (&[2, 16, 17, 18], 2),
    ] {
        let disk = SimDisk::new();
        let storage = filled(&disk, one_segment());
        let (before, path) = (read_all(&storage.journal), last(&storage.journal));
        drop(storage);
        disk.crash(0, Loss::DropAll);
        write_identity(&disk, &data());
        let batches = Vec::from_iter(before.iter().filter_map(batch_of));
        let starts = positions(disk.contents(&path).unwrap());
        for at in hits {
            disk.rot(&path, starts[*at] + 310).unwrap();
        }
        assert_eq!(1 + plan(&disk).later_ranges, ranges, "{hits:?}");
        let lost = offsets(&give_up_all(&disk));
        assert_eq!(
            Vec::from_iter(lost.iter().cloned().flatten()),
            Vec::from_iter(hits.iter().flat_map(|at| span(batches[*at])))
        );
        assert_only_lost(&before, &entries(&disk, &data()), &lost);
    }
}

#[test]
fn nothing_is_given_up_if_the_last_segment_fails_to_open_for_a_moment() {
    let disk = written();
    let (_, last, start) = stored(&disk, &data()).pop().unwrap();
    disk.rot(&last, start + 100).unwrap();
    let (report, has_failed) = (look(&disk), AtomicBool::new(false));
    disk.set_fault(Some(Box::new(move |call, path| {
        let fails = call == Call::Open && path == last && !has_failed.swap(true, Ordering::Relaxed);
        fails.then(|| std::io::Error::other("too many open files"))
    })));
    let error = Gaps::plan(&disk, &place(), &report, (GROUP, Default::default())).unwrap_err();
    assert!(format!("{error:?}").contains("too many open files"));
    assert_eq!(plan(&disk).gaps.len(), 1);
}

#[test]
fn zeroed_bytes_cost_the_batches_that_they_touch() {
    for seed in 0..40 {
        let (disk, mut draw) = (written(), Draw(seed));
        let (before, all) = (entries(&disk, &data()), stored(&disk, &data()));
        let (_, path, start) = &all[draw.below(all.len() as u64) as usize];
        let (from, old) = (start + draw.below(300), disk.contents(path).unwrap());
        let zeros = vec![0; (1 + draw.below(1500)).min(old.len() as u64 - from) as usize];
        disk.open(path, OpenMode::Write)
            .unwrap()
            .write_all_at(&[&zeros], from)
            .unwrap();
        let new = disk.contents(path).unwrap();
        let is_hit = |(batch, file, start): &&(StampedBatch, _, u64)| {
            let bytes = *start as usize..(start + batch.len()) as usize;
            file == path && old[bytes.clone()] != new[bytes]
        };
        let hit = Vec::from_iter(
            all.iter()
                .filter(is_hit)
                .flat_map(|(batch, ..)| span(batch)),
        );
        let lost = offsets(&give_up_all(&disk));
        assert_eq!(
            Vec::from_iter(lost.iter().cloned().flatten()),
            hit,
            "seed {seed}"
        );
        assert_only_lost(&before, &entries(&disk, &data()), &lost);
    }
}

#[test]
fn a_missing_segment_becomes_a_gap_with_or_without_its_digest() {
    let count = segments(&written(), &data()).len();
    for (at, keeps_digest) in [
        (0, true),
        (0, false),
        (3, true),
        (3, false),
        (count - 1, false),
    ] {
        let disk = written();
        let (before, all) = (entries(&disk, &data()), stored(&disk, &data()));
        let path = &segments(&disk, &data())[at];
        disk.remove_file(path).unwrap();
        if !keeps_digest {
            _ = disk.remove_file(&beside(path));
        }
        let lost = offsets(&give_up_all(&disk));
        let held = all
            .iter()
            .filter(|(_, file, _)| file == path)
            .flat_map(|(batch, ..)| span(batch));
        assert!(
            held.eq(lost.iter().cloned().flatten()),
            "segment {at}: {lost:?}"
        );
        assert_only_lost(&before, &entries(&disk, &data()), &lost);
    }
}

#[test]
fn a_power_cut_during_the_give_up_loses_nothing_more() {
    for at in [2, 38] {
        for step in 1.. {
            let disk = written();
            let (before, all) = (entries(&disk, &data()), stored(&disk, &data()));
            let (batch, path, start) = &all[at];
            disk.rot(path, start + 310).unwrap();
            let gaps = plan(&disk);
            disk.power_off_at(disk.changes() + step);
            let is_done = gaps.leave(&sim_io(&disk), &place()).is_ok();
            disk.crash(step, Loss::Tear);
            give_up_all(&disk);
            assert_only_lost(&before, &entries(&disk, &data()), &[span(batch)]);
            if is_done {
                break;
            }
        }
    }
}

/// Offers what `read` gives for as long as the repair takes it, and installs the result.
fn fetch(mut mend: Mend, read: impl Fn(u64) -> Option<RepairBatch>) {
    while let Some(batch) = mend.wanted().and_then(|wanted| read(wanted.offset)) {
        mend.offer(batch).unwrap();
    }
    match mend.wanted() {
        None => drop(mend.finish().unwrap()),
        Some(_) => drop(mend.keep_fetched().unwrap()),
    }
}

fn served(journal: &Journal, offset: u64) -> Option<RepairBatch> {
    journal.read_for_repair(offset, 0).ok()?.pop()
}

#[test]
fn another_replica_fetches_the_gap_in_a_closed_segment_and_as_its_last_batch() {
    let disk = written();
    let (own, theirs) = (stored(&disk, &data()), stored(&disk, &other()));
    for (_, path, start) in [&own[1], &theirs[1], &own[39], &theirs[39]] {
        disk.rot(path, start + 310).unwrap();
    }
    assert_eq!(plan(&disk).later_ranges, 1);
    give_up_all(&disk);
    let source = open(&disk, &data()).journal;
    let state = StateLog::open(sim_io(&disk), &other().join("state")).unwrap();
    let rescue = Rescue::open(sim_io(&disk), group_dir(&other()), state, GROUP).unwrap();
    fetch(rescue.mends().unwrap().remove(0), |offset| {
        served(&source, offset)
    });
    drop(rescue);
    let journal = open(&disk, &other()).journal;
    assert!(
        journal
            .read_stamped(own[1].0.base_offset(), u64::MAX, 0)
            .is_err()
    );
    fetch(journal.mend(0).unwrap(), |offset| served(&source, offset));
    assert_eq!(read_all(&journal), read_all(&source));
    assert!(
        journal
            .known_digest(0)
            .is_some_and(|digest| Some(digest) == source.known_digest(0))
    );
}

#[test]
fn replicas_with_destroyed_headers_in_one_closed_segment_complete_each_other() {
    let disk = written();
    let before = entries(&disk, &data());
    for (data, holes) in [(data(), &[0, 2][..]), (other(), &[1])] {
        let all = stored(&disk, &data);
        assert_eq!(all[0].1, all[2].1, "one segment");
        for (_, path, start) in holes.iter().map(|hole| &all[*hole]) {
            disk.rot(path, start + 100).unwrap();
        }
    }
    let journals = [data(), other()].map(|data| open(&disk, &data).journal);
    for (journal, holes) in journals.iter().zip([2, 1]) {
        let checked = journal.check_segment(0, &mut |_| true).unwrap();
        assert_eq!(checked.damage.len(), holes);
    }
    for own in [0, 1, 0] {
        fetch(journals[own].mend(0).unwrap(), |offset| {
            served(&journals[1 - own], offset)
        });
    }
    for journal in &journals {
        assert_eq!(
            (journal.damage(), read_all(journal)),
            (vec![], before.clone())
        );
    }
}

#[test]
fn a_transaction_keeps_its_outcome_without_its_marker_or_else_is_aborted() {
    use MarkerOutcome::{Aborted, Committed, Unknown};
    for (is_committed, keeps_evidence, outcome) in [
        (true, true, Committed),
        (false, true, Aborted),
        (true, false, Unknown),
    ] {
        let disk = SimDisk::new();
        let journal = open(&disk, &data()).journal;
        append_ok(&journal, vec![blank(1, 0)]);
        let marker = if is_committed {
            commit(1, 0, 1)
        } else {
            abort(1, 0, 1)
        };
        for batch in [message(1, 0, 0), marker, message(1, 0, 1), commit(1, 0, 2)] {
            write(&journal, batch).unwrap();
        }
        for round in 0..3 {
            write(&journal, message(1, 0, 2 + round)).unwrap();
            write(&journal, commit(1, 0, 3 + u64::from(round))).unwrap();
        }
        now(journal.close()).unwrap();
        write_identity(&disk, &data());
        let (_, path, start) = &stored(&disk, &data())[1];
        disk.rot(path, start + 310).unwrap();
        if !keeps_evidence {
            let is_evidence = |file: &Path| {
                file.ends_with("producers") || file.extension().is_some_and(|end| end == "idx")
            };
            disk.files()
                .iter()
                .filter(|file| is_evidence(file))
                .for_each(|file| disk.remove_file(file).unwrap());
        }
        let gaps = give_up_all(&disk);
        assert_eq!(
            Vec::from_iter(
                gaps[0]
                    .markers
                    .iter()
                    .map(|it| (it.offsets.start, it.outcome))
            ),
            [(0, outcome)]
        );
        let journal = open(&disk, &data()).journal;
        let aborted = journal.aborted(0..10).unwrap();
        let aborted = Vec::from_iter(aborted.iter().map(|it| it.first_offset..it.marker_offset));
        assert_eq!(
            aborted,
            Vec::from_iter((outcome != Committed).then_some(0..1))
        );
        assert_eq!(journal.stable_offset(10), Some(10));
    }
}

#[test]
fn transactions_keep_their_outcomes_when_several_markers_are_lost() {
    // Producer 1 aborts, commits and aborts, and producer 2 commits last. Offsets 1, 3, 5 and 7 are the markers.
    for lost in [
        &[1, 3][..],
        &[1, 5],
        &[3, 5],
        &[5, 7],
        &[3, 4, 5],
        &[1, 2, 3],
        &[1, 3, 5, 7],
    ] {
        let disk = SimDisk::new();
        let journal = open(&disk, &data()).journal;
        append_ok(&journal, vec![blank(1, 0)]);
        let markers = [
            abort(1, 0, 1),
            commit(1, 0, 2),
            abort(1, 0, 3),
            commit(2, 0, 1),
        ];
        for ((producer, sequence), marker) in
            [(1, 0), (1, 1), (1, 2), (2, 0)].into_iter().zip(markers)
        {
            write(&journal, message(producer, 0, sequence)).unwrap();
            write(&journal, marker).unwrap();
        }
        for round in 0..3 {
            write(&journal, message(3, 0, round)).unwrap();
            write(&journal, commit(3, 0, 1 + u64::from(round))).unwrap();
        }
        now(journal.close()).unwrap();
        write_identity(&disk, &data());
        let all = stored(&disk, &data());
        for (_, path, start) in lost.iter().map(|at| &all[*at]) {
            disk.rot(path, start + 310).unwrap();
        }
        give_up_all(&disk);
        let journal = open(&disk, &data()).journal;
        let aborted = journal.aborted(0..14).unwrap();
        for offset in [0, 2, 4, 6].into_iter().filter(|at| !lost.contains(at)) {
            let is_aborted = aborted
                .iter()
                .any(|it| (it.first_offset..it.marker_offset).contains(&(offset as u64)));
            assert_eq!(
                is_aborted,
                offset % 4 == 0,
                "{offset} without {lost:?}: {aborted:?}"
            );
        }
        assert_eq!(journal.stable_offset(14), Some(14), "{lost:?}");
    }
}

#[test]
fn a_replica_that_had_lost_less_keeps_all_that_follows_the_gap() {
    let disk = written();
    let (own, theirs) = (stored(&disk, &data()), stored(&disk, &other()));
    assert_eq!(own[0].1, own[2].1, "one segment");
    for (_, path, start) in [&own[0], &own[1], &theirs[0]] {
        disk.rot(path, start + 310).unwrap();
    }
    give_up_all(&disk);
    let (source, journal) = (open(&disk, &data()).journal, open(&disk, &other()).journal);
    let gap_end = own[2].0.base_offset();
    fetch(journal.mend(0).unwrap(), |offset| {
        served(&source, offset).filter(|_| offset < gap_end)
    });
    assert_eq!(read_all(&journal), read_all(&source));
    let quarantine = other().join("quarantine");
    let kept = disk
        .files()
        .into_iter()
        .filter(|file| file.starts_with(&quarantine));
    let kept: usize = kept.map(|file| disk.contents(&file).unwrap().len()).sum();
    assert_eq!(kept as u64, theirs[2].2);
}
