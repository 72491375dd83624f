//! The rows of the journal's recovery table from `r` on, and that no row of it is without a test.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::journal_support::recovery::*;
use crate::journal_support::*;
use imprint_raft::disk::sim::{Call, Loss, SimDisk};
use imprint_raft::disk::{Disk, InlineOffload, RealDisk};
use imprint_raft::journal::{DamageKind, Journal, JournalConfig, OpenError, Rescue, StateLog};

const TABLE: &str = include_str!("../../src/journal/recovery/mod.rs");
const TESTS: [&str; 6] = [
    include_str!("journal_zeros.rs"),
    include_str!("journal_index.rs"),
    include_str!("journal_recovery.rs"),
    include_str!("journal_producers.rs"),
    include_str!("journal_recovery_damage.rs"),
    include_str!("journal_strangers.rs"),
];

#[test]
fn every_row_of_the_table_has_a_test_of_its_letter() {
    let row = |line: &str| {
        let cell = line.strip_prefix("//! | ")?.split('|').next()?.trim();
        let is_letters = !cell.is_empty() && cell.bytes().all(|byte| byte.is_ascii_lowercase());
        is_letters.then(|| cell.to_owned())
    };
    let rows: Vec<String> = TABLE.lines().filter_map(row).collect();
    let named: BTreeSet<String> = TESTS
        .iter()
        .flat_map(|source| source.split("#[test]\nfn ").skip(1))
        .filter_map(|rest| Some(rest.split('_').next()?.to_owned()))
        .collect();
    let without: Vec<_> = rows.iter().filter(|row| !named.contains(*row)).collect();
    assert!(rows.len() >= 39, "{rows:?}");
    let distinct: BTreeSet<_> = rows.iter().collect();
    assert_eq!(distinct.len(), rows.len(), "a letter is repeated: {rows:?}");
    assert!(without.is_empty(), "rows without a test: {without:?}");
}

fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[test]
fn f_looking_changes_nothing_so_the_second_start_finds_what_the_first_one_found() {
    let disk = SimDisk::new();
    let storage = filled(&disk, several());
    let segments = storage.journal.segments();
    let last = &segments[segments.len() - 1].path;
    disk.rewrite(last, |bytes| bytes[..256].fill(0)).unwrap();
    disk.rot(&segments[segments.len() - 2].path, 300).unwrap();
    let first = corrupt(reopen(&disk, storage));
    disk.crash(0, Loss::DropAll);
    let second = corrupt(open_in(sim_io(&disk), &data(), several()));
    assert_eq!(first, second);
    assert_eq!(quarantined(&disk), 0);
}

#[test]
fn r_zeros_at_the_end_are_no_batches() {
    let disk = SimDisk::new();
    let storage = filled(&disk, one_segment());
    let path = last(&storage.journal);
    let from = usize::try_from(positions(disk.contents(&path).unwrap())[17]).unwrap();
    disk.rewrite(&path, |bytes| bytes[from..].fill(0)).unwrap();
    let storage = reopen(&disk, storage).unwrap();
    assert_eq!(storage.journal.last(), Some(at(1, 17)));
    assert_eq!(quarantined(&disk), 0);
}

#[test]
fn s_what_is_good_behind_a_hole_is_kept_when_the_hole_is_filled() {
    let disk = SimDisk::new();
    let storage = filled(&disk, one_segment());
    storage.state.flush_lazy();
    let before = read_all(&storage.journal);
    let path = last(&storage.journal);
    let whole = storage.journal.read_for_repair(0, u64::MAX).unwrap();
    let from = usize::try_from(positions(disk.contents(&path).unwrap())[5]).unwrap();
    disk.rewrite(&path, |bytes| bytes[from..from + 300].fill(0))
        .unwrap();
    corrupt(reopen(&disk, storage));
    let io = sim_io(&disk);
    let state = StateLog::open(io.clone(), &data().join("state")).unwrap();
    let rescue = Rescue::open(io, group_dir(&data()), state, GROUP).unwrap();
    let mut mend = rescue.mends().unwrap().remove(0);
    mend.offer(whole[5].clone()).unwrap();
    assert_eq!(mend.wanted(), None, "one batch was all that lacked");
    mend.finish().unwrap();
    drop(rescue);
    disk.crash(0, Loss::DropAll);
    let storage = open_sim(&disk, several());
    assert_eq!(read_all(&storage.journal), before);
}

#[test]
fn t_an_older_copy_of_the_active_segment_is_corruption() {
    let disk = SimDisk::new();
    let storage = filled(&disk, one_segment());
    let path = last(&storage.journal);
    let old = disk.contents(&path).unwrap();
    for index in 20..25 {
        append_ok(&storage.journal, vec![admit(1, index, 2)]);
    }
    storage.state.flush_lazy();
    let end = storage.journal.next_offset();
    disk.rewrite(&path, move |bytes| *bytes = old.clone())
        .unwrap();
    let range = corrupt(reopen(&disk, storage));
    assert_eq!((range.from_offset, range.to_offset), (57, end));
}

#[test]
fn u_a_damaged_sealed_segment_is_served_around() {
    let disk = SimDisk::new();
    let storage = filled(&disk, several());
    disk.rot(&storage.journal.segments()[1].path, 800).unwrap();
    let storage = reopen(&disk, storage).unwrap();
    let base = storage.journal.segments()[1].base_offset;
    assert_reads(&storage.journal, base + 3..base + 6);
}

#[test]
fn v_a_missing_sealed_segment_is_known_by_its_digest() {
    let disk = SimDisk::new();
    let storage = filled(&disk, several());
    let gone = storage.journal.segments()[1].clone();
    disk.remove_file(&gone.path).unwrap();
    disk.sync_dir(storage.journal.dir()).unwrap();
    let storage = reopen(&disk, storage).unwrap();
    assert_eq!(storage.journal.damage()[0].kind, DamageKind::Missing);
    assert_reads(&storage.journal, gone.base_offset..gone.end_offset);
}

#[test]
fn w_an_older_or_another_logs_segment_is_found_by_its_digest() {
    let disk = SimDisk::new();
    let storage = filled(&disk, several());
    let segment = storage.journal.segments()[1].clone();
    let older = SimDisk::new();
    let other = filled(&older, several());
    // The same offsets with other stamps: what a truncated tail would have held.
    now(other.journal.truncate_after(Some(segment.base_offset / 3))).unwrap();
    let from = other.journal.last().unwrap().index + 1;
    for index in from..20 {
        append_ok(&other.journal, vec![admit(1, index, 2)]);
    }
    let foreign = older.contents(&segment.path).unwrap();
    assert_ne!(foreign, disk.contents(&segment.path).unwrap());
    disk.rewrite(&segment.path, move |bytes| *bytes = foreign.clone())
        .unwrap();
    // By whoever comes first, in whichever way.
    let ways: [fn(&Journal, u64); 3] = [
        |journal, base| drop(journal.read_stamped(base, u64::MAX, 0).unwrap_err()),
        |journal, base| drop(journal.read_stamped(base + 4, u64::MAX, 0).unwrap_err()),
        |journal, base| drop(journal.check_segment(base, &mut |_| true).unwrap()),
    ];
    let mut storage = storage;
    for find in ways {
        storage = reopen(&disk, storage).unwrap();
        assert!(storage.journal.damage().is_empty());
        find(&storage.journal, segment.base_offset);
        assert_eq!(storage.journal.damage()[0].kind, DamageKind::Foreign);
        assert_reads(&storage.journal, segment.base_offset..segment.end_offset);
        disk.remove_file(&beside(&segment.path, ".damaged"))
            .unwrap();
        disk.sync_dir(storage.journal.dir()).unwrap();
    }
}

/// A truncated tail that comes back, say from a backup: as long as what stands there now, and good by itself.
#[test]
fn an_active_segment_without_the_batch_that_was_synced_last_is_set_aside() {
    for (closes, later) in [(false, 0), (true, 0), (false, 1)] {
        let disk = SimDisk::new();
        let storage = filled(&disk, several());
        let active = storage.journal.segments().pop().unwrap();
        storage.state.flush_lazy();
        for index in 20..20 + later {
            append_ok(&storage.journal, vec![admit(1, index, 2)]);
        }
        if closes {
            now(storage.journal.close()).unwrap();
        }
        let other_disk = SimDisk::new();
        let other = filled(&other_disk, several());
        let cut = active.base_offset / 3 + 1;
        now(other.journal.truncate_after(Some(cut))).unwrap();
        for index in cut + 1..20 + later {
            append_ok(&other.journal, vec![admit(1, index, 5)]);
        }
        let foreign = other_disk.contents(&active.path).unwrap();
        assert_ne!(foreign, disk.contents(&active.path).unwrap());
        disk.rewrite(&active.path, move |bytes| *bytes = foreign.clone())
            .unwrap();
        let range = corrupt(reopen(&disk, storage));
        assert_eq!(range.from_offset, active.base_offset, "{range:?}");
        assert_eq!(quarantined(&disk), 1);
        assert!(!disk.exists(&active.path).unwrap());
    }
}

/// As if a batch were another partition's.
fn of_another_partition(bytes: &[u8], at: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[at] = bytes[at].wrapping_add(1);
    bytes
}

#[test]
fn x_another_partitions_bytes_are_bad_bytes() {
    for marked in [false, true] {
        let disk = SimDisk::new();
        let storage = filled(&disk, one_segment());
        if marked {
            storage.state.flush_lazy();
        }
        let path = last(&storage.journal);
        let at = usize::try_from(positions(disk.contents(&path).unwrap())[18]).unwrap();
        disk.rewrite(&path, move |bytes| *bytes = of_another_partition(bytes, at))
            .unwrap();
        assert_eq!(corrupt(reopen(&disk, storage)).from_offset, 54);
    }
}

#[test]
fn y_a_lost_digest_is_made_again() {
    let disk = SimDisk::new();
    let storage = filled(&disk, several());
    let segment = storage.journal.segments()[1].clone();
    let digest = beside(&segment.path, ".digest");
    let right = disk.contents(&digest).unwrap();
    disk.rewrite(&digest, Vec::clear).unwrap();
    let storage = reopen(&disk, storage).unwrap();
    assert_eq!(storage.journal.known_digest(segment.base_offset), None);
    storage
        .journal
        .check_segment(segment.base_offset, &mut |_| true)
        .unwrap();
    // Only once somebody has held it against the other replicas.
    assert_ne!(disk.contents(&digest).unwrap(), right);
    storage.journal.set_proved(segment.base_offset).unwrap();
    assert_eq!(disk.contents(&digest).unwrap(), right);
}

#[test]
fn z_a_lost_mark_is_found_again_and_a_broken_one_counts_for_the_whole_segment() {
    let disk = SimDisk::new();
    let storage = filled(&disk, several());
    let segment = storage.journal.segments()[1].clone();
    disk.rot(&segment.path, 800).unwrap();
    storage
        .journal
        .check_segment(segment.base_offset, &mut |_| true)
        .unwrap();
    let found = storage.journal.damage();
    let mark = beside(&segment.path, ".damaged");
    disk.rewrite(&mark, |bytes| bytes.truncate(7)).unwrap();
    let storage = reopen(&disk, storage).unwrap();
    assert_reads(&storage.journal, segment.base_offset..segment.end_offset);
    disk.remove_file(&mark).unwrap();
    disk.sync_dir(storage.journal.dir()).unwrap();
    let storage = reopen(&disk, storage).unwrap();
    assert!(storage.journal.damage().is_empty());
    assert_reads(
        &storage.journal,
        segment.base_offset + 3..segment.base_offset + 6,
    );
    assert_eq!(storage.journal.damage(), found);
}

#[test]
fn aa_a_control_entry_above_the_end_of_data_is_corruption() {
    let disk = SimDisk::new();
    let storage = filled(&disk, one_segment());
    append_ok(&storage.journal, vec![blank(2, 20)]);
    let path = last(&storage.journal);
    let at = usize::try_from(positions(disk.contents(&path).unwrap())[18]).unwrap();
    disk.rewrite(&path, |bytes| bytes.truncate(at)).unwrap();
    assert_eq!(corrupt(reopen(&disk, storage)).to_offset, 57);
}

#[test]
fn ab_segments_of_a_term_that_nothing_began_are_no_log() {
    let disk = SimDisk::new();
    let storage = filled(&disk, several());
    let path = last(&storage.journal);
    let name = path.file_name().unwrap().to_string_lossy();
    let name = name.replace("-00000000000000000001.seg", "-00000000000000000009.seg");
    disk.rename(&path, &path.with_file_name(name)).unwrap();
    disk.sync_dir(storage.journal.dir()).unwrap();
    assert!(matches!(
        reopen(&disk, storage),
        Err(OpenError::Inconsistent { .. })
    ));
}

#[test]
fn ac_a_sealed_file_that_cannot_be_opened_is_left_out() {
    for error in [5, 13] {
        let disk = SimDisk::new();
        let storage = filled(&disk, several());
        let (segment, end) = (
            storage.journal.segments()[1].clone(),
            storage.journal.next_offset(),
        );
        drop(storage);
        disk.crash(0, Loss::DropAll);
        let path = segment.path.clone();
        disk.set_fault(Some(Box::new(move |call, at| {
            let hit = matches!(call, Call::Open | Call::Read) && at == path;
            hit.then(|| std::io::Error::from_raw_os_error(error))
        })));
        let storage = open_sim(&disk, several());
        assert_eq!(storage.journal.next_offset(), end);
        assert_reads(&storage.journal, segment.base_offset..segment.end_offset);
    }
}

#[test]
fn ad_a_last_file_that_cannot_be_read_is_an_error_and_never_an_earlier_end() {
    for failing in [Call::Open, Call::Read] {
        let disk = SimDisk::new();
        let storage = filled(&disk, several());
        let (path, before) = (last(&storage.journal), read_all(&storage.journal));
        drop(storage);
        disk.crash(0, Loss::DropAll);
        let files = disk.files();
        disk.set_fault(Some(Box::new(move |call, at| {
            (call == failing && at == path).then(|| std::io::Error::from_raw_os_error(5))
        })));
        let refused = open_in(sim_io(&disk), &data(), several());
        assert!(matches!(refused, Err(OpenError::Io { .. })), "{refused:?}");
        disk.set_fault(None);
        assert_eq!(disk.files(), files);
        assert_eq!(read_all(&open_sim(&disk, several()).journal), before);
    }
}

#[test]
fn ae_what_was_not_finished_is_removed_and_other_files_are_not() {
    let disk = SimDisk::new();
    let storage = filled(&disk, several());
    let before = read_all(&storage.journal);
    let path = storage.journal.segments()[1].path.clone();
    let ours = [".mend", ".digest.new", ".damaged.new"].map(|suffix| beside(&path, suffix));
    let others = ["note.mend", "x.seg.new", "snapshot.new"].map(|name| path.with_file_name(name));
    for file in ours.iter().chain(&others) {
        put(&disk, file, b"unfinished");
    }
    let storage = reopen(&disk, storage).unwrap();
    assert!(ours.iter().all(|file| !disk.exists(file).unwrap()));
    assert!(others.iter().all(|file| disk.exists(file).unwrap()));
    assert_eq!(read_all(&storage.journal), before);
}

#[test]
fn af_a_mark_of_what_is_mended_goes_with_the_next_check() {
    let disk = SimDisk::new();
    let storage = filled(&disk, several());
    let segment = storage.journal.segments()[1].clone();
    disk.rot(&segment.path, 800).unwrap();
    storage
        .journal
        .check_segment(segment.base_offset, &mut |_| true)
        .unwrap();
    // The new file is in place, the mark not removed yet.
    disk.rot(&segment.path, 800).unwrap();
    let storage = reopen(&disk, storage).unwrap();
    assert_reads(
        &storage.journal,
        segment.base_offset + 3..segment.base_offset + 6,
    );
    storage
        .journal
        .check_segment(segment.base_offset, &mut |_| true)
        .unwrap();
    assert_reads(&storage.journal, 0..0);
    assert!(!disk.exists(&beside(&segment.path, ".damaged")).unwrap());
}

#[test]
fn ag_a_mark_in_the_active_segment_counts_as_synced() {
    let disk = SimDisk::new();
    let cfg = JournalConfig {
        tail_cache_bytes: 0,
        ..one_segment()
    };
    let storage = filled(&disk, cfg);
    let path = last(&storage.journal);
    let at = positions(disk.contents(&path).unwrap())[9];
    disk.rot(&path, at + 300).unwrap();
    storage.journal.read_stamped(27, u64::MAX, 0).unwrap_err();
    assert_eq!(storage.journal.damage()[0].from_offset, 27);
    now(storage.journal.close()).unwrap();
    // Neither the clean stop nor marks that were not made durable hide it.
    assert_eq!(corrupt(reopen(&disk, storage)).from_offset, 27);
    // A disk that gives the right bytes again, or somebody who put them right, ends it: else nobody would.
    disk.rot(&path, at + 300).unwrap();
    let storage = open_sim(&disk, cfg);
    assert!(storage.journal.damage().is_empty());
    assert!(!disk.exists(&beside(&path, ".damaged")).unwrap());
    assert_reads(&storage.journal, 0..0);
}

#[test]
fn al_a_batch_that_rots_before_its_mark_is_durable_is_no_torn_write() {
    // All of the header's fields, partition id, base offset, length, a reserved byte, the payload, the last byte but four.
    for place in [0, 1, 9, 33, 60, 310, u64::MAX] {
        let disk = SimDisk::new();
        let storage = filled(&disk, one_segment());
        let before = read_all(&storage.journal);
        let path = last(&storage.journal);
        let at = positions(disk.contents(&path).unwrap());
        let (batch, end) = (at[at.len() - 1], storage.journal.total_bytes());
        let place = if place == u64::MAX {
            end - 5
        } else {
            batch + place
        };
        let whole = storage.journal.read_for_repair(0, u64::MAX).unwrap();
        let fields = if place == batch { 52 } else { 1 };
        for byte in place..place + fields {
            disk.rot(&path, byte).unwrap();
        }
        let bytes = disk.contents(&path).unwrap();
        let range = corrupt(reopen(&disk, storage));
        assert_eq!((range.from_byte, &range.path), (batch, &path));
        assert_eq!(disk.contents(&path).unwrap(), bytes);
        assert_eq!(quarantined(&disk), 0);
        // It is fetched like anything else that was synced.
        let io = sim_io(&disk);
        let state = StateLog::open(io.clone(), &data().join("state")).unwrap();
        let rescue = Rescue::open(io, group_dir(&data()), state, GROUP).unwrap();
        let mut mend = rescue.mends().unwrap().remove(0);
        mend.offer(whole.last().unwrap().clone()).unwrap();
        assert_eq!(mend.wanted(), None);
        mend.finish().unwrap();
        drop(rescue);
        assert_eq!(read_all(&open_sim(&disk, one_segment()).journal), before);
    }
}

#[test]
fn a_corrupt_range_reaches_the_last_batch_that_rots_above_the_mark() {
    // The partition id, the base offset, a reserved byte, the payload.
    for place in [0, 9, 60, 310] {
        let disk = SimDisk::new();
        let storage = filled(&disk, one_segment());
        let (path, end) = (last(&storage.journal), storage.journal.next_offset());
        let at = positions(disk.contents(&path).unwrap());
        disk.rot(&path, at[17] + 310).unwrap();
        disk.rot(&path, at[18] + place).unwrap();
        let range = corrupt(reopen(&disk, storage));
        let last_base = end - end / 19;
        assert_eq!((range.from_byte, range.to_offset), (at[17], last_base + 1));
    }
}

#[test]
fn damage_on_a_real_disk_is_found_marked_and_mended() {
    let io = io_on(Arc::new(RealDisk), Arc::new(InlineOffload));
    let (ours, peers) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let peer = open_in(
        io_on(Arc::new(RealDisk), Arc::new(InlineOffload)),
        peers.path(),
        several(),
    )
    .unwrap();
    let storage = open_in(io, ours.path(), several()).unwrap();
    fill(&peer.journal);
    fill(&storage.journal);
    let segment = storage.journal.segments()[1].clone();
    let mut bytes = std::fs::read(&segment.path).unwrap();
    let right = bytes.clone();
    bytes[1_000] ^= 1;
    std::fs::write(&segment.path, bytes).unwrap();
    let checked = storage
        .journal
        .check_segment(segment.base_offset, &mut |_| true)
        .unwrap();
    assert_eq!(checked.damage.len(), 1);
    let mut mend = storage.journal.mend(segment.base_offset).unwrap();
    while let Some(wanted) = mend.wanted() {
        let offered = peer.journal.read_for_repair(wanted.offset, 0).unwrap();
        offered
            .into_iter()
            .for_each(|batch| mend.offer(batch).unwrap());
    }
    mend.finish().unwrap();
    assert_eq!(std::fs::read(&segment.path).unwrap(), right);
    assert_reads(&storage.journal, 0..0);
    assert_eq!(
        std::fs::read_dir(ours.path().join("quarantine"))
            .unwrap()
            .count(),
        1
    );
}

#[test]
fn at_a_digest_from_before_a_truncation_makes_no_intact_segment_count_as_damaged() {
    // The same batches once ended their segments elsewhere.
    let earlier = SimDisk::new();
    now(filled(&earlier, small()).journal.close()).unwrap();
    let disk = SimDisk::new();
    let storage = filled(&disk, several());
    let (entries, segments) = (read_all(&storage.journal), storage.journal.segments());
    now(storage.journal.close()).unwrap();
    let digests = earlier.files().into_iter();
    let digests = digests.filter(|path| path.extension().is_some_and(|end| end == "digest"));
    for path in digests.filter(|path| disk.contents(path).is_err()) {
        put(&disk, &path, &earlier.contents(&path).unwrap());
    }
    disk.remove_file(&beside(&segments[1].path, ".digest"))
        .unwrap();
    let journal = reopen(&disk, storage).unwrap().journal;
    assert_eq!((journal.damage(), quarantined(&disk)), (vec![], 0));
    assert_eq!(read_all(&journal), entries);
}
