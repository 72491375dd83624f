//! Files that are removed, moved or replaced while a journal is open: nothing that was acknowledged is lost with them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::journal_support::*;
use imprint_raft::disk::sim::Loss;
use imprint_raft::disk::{Disk, OpenMode, SimDisk};
use imprint_raft::journal::VoteRecord;

/// A few sealed segments and an active one.
fn filled(disk: &SimDisk) -> Storage {
    let storage = open_sim(disk, small());
    append_ok(&storage.journal, vec![blank(1, 0)]);
    for index in 1..=20 {
        append_ok(&storage.journal, vec![admit(1, index, index)]);
    }
    assert!(storage.journal.segments().len() > 3);
    storage
}

fn active(storage: &Storage) -> PathBuf {
    let segments = storage.journal.segments();
    segments.last().expect("segments").path.clone()
}

fn quarantined(disk: &SimDisk) -> Vec<PathBuf> {
    let mut files = disk.files();
    files.retain(|path| path.starts_with(data().join("quarantine")));
    files
}

#[test]
fn the_written_segment_gets_its_name_back_with_all_that_came_after() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    assert!(!storage.journal.writes_without_name().expect("looked"));
    disk.remove_file(&active(&storage)).expect("it is there");
    append_ok(&storage.journal, vec![admit(1, 21, 1)]);
    assert!(storage.journal.writes_without_name().expect("looked"));
    now(storage.journal.name_again()).expect("there is room");
    assert!(!storage.journal.writes_without_name().expect("looked"));
    append_ok(&storage.journal, vec![admit(1, 22, 2)]);
    let before = read_all(&storage.journal);
    drop(storage);
    disk.crash(1, Loss::DropAll);
    assert_eq!(read_all(&open_sim(&disk, small()).journal), before);
}

#[test]
fn a_clean_stop_gives_the_name_back_too() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    let before = read_all(&storage.journal);
    disk.remove_dir_all(&group_dir(&data()))
        .expect("it is there");
    disk.sync_dir(&data().join("groups")).expect("synced");
    now(storage.journal.close()).expect("closed");
    let segment = active(&storage);
    drop(storage);
    disk.crash(1, Loss::DropAll);
    let name = segment
        .file_name()
        .expect("a name")
        .to_string_lossy()
        .into_owned();
    assert!(disk.contents(&segment).is_ok(), "{name}");
    // The sealed ones are for the peers to give back; what is named is never a shorter log.
    let error = open_in(sim_io(&disk), &data(), small()).expect_err("segments are missing");
    assert!(error.to_string().contains("missing"), "{error}");
    assert!(before.len() > 20);
}

#[test]
fn a_late_check_does_not_restore_a_deleted_replica() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    now(storage.journal.drop_group()).expect("deleted");
    assert!(!storage.journal.writes_without_name().expect("looked"));
    now(storage.journal.name_again()).expect("nothing to do");
    assert!(!disk.exists(&group_dir(&data())).expect("looked"));
}

#[test]
fn a_closed_journal_rewrites_no_batch() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    let (path, journal) = (active(&storage), &storage.journal);
    now(journal.close()).expect("closed");
    disk.rewrite(&path, |bytes| bytes.fill(0)).expect("there");
    let before = disk.contents(&path).expect("there");
    assert!(journal.digest(journal.synced_offset()).is_err());
    assert!(disk.contents(&path).expect("there") == before);
}

#[test]
fn what_was_put_in_its_place_is_set_aside() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    let (path, before) = (active(&storage), read_all(&storage.journal));
    disk.remove_file(&path).expect("it is there");
    let other = disk
        .open(&path, OpenMode::CreateNew)
        .expect("the name is free");
    other.write_all_at(&[b"an older copy"], 0).expect("written");
    now(storage.journal.name_again()).expect("there is room");
    let [aside] = quarantined(&disk).try_into().expect("one");
    assert!(aside.to_string_lossy().contains("foreign"), "{aside:?}");
    assert_eq!(disk.contents(&aside).expect("kept"), b"an older copy");
    drop(storage);
    disk.crash(1, Loss::DropAll);
    assert_eq!(read_all(&open_sim(&disk, small()).journal), before);
}

#[test]
fn wherever_the_power_goes_meanwhile_the_log_is_whole_or_says_what_is_missing() {
    let (mut whole, mut missing) = (0, 0);
    for n in 1.. {
        let disk = SimDisk::new();
        let storage = filled(&disk);
        let before = read_all(&storage.journal);
        disk.remove_file(&active(&storage)).expect("it is there");
        disk.sync_dir(&group_dir(&data())).expect("synced");
        storage.state.flush_lazy();
        disk.power_off_at(disk.changes() + n);
        let named = now(storage.journal.name_again()).is_ok();
        drop(storage);
        disk.crash(n, Loss::KeepSome);
        match open_in(sim_io(&disk), &data(), small()) {
            Ok(storage) => {
                assert_eq!(read_all(&storage.journal), before, "at {n}");
                whole += 1;
            }
            Err(error) => {
                assert!(!named, "at {n}: {error}");
                missing += 1;
            }
        }
        if named {
            break;
        }
    }
    assert!(whole > 0 && missing > 0, "{whole} whole, {missing} missing");
}

#[test]
fn a_log_whose_directory_is_gone_goes_on() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    disk.remove_dir_all(&group_dir(&data()))
        .expect("it is there");
    for index in 21..=40 {
        append_ok(&storage.journal, vec![admit(1, index, index)]);
    }
    assert!(storage.journal.mark_vanished().expect("listed") > 0);
    assert!(disk.contents(&active(&storage)).is_ok());
}

#[test]
fn a_sealed_segment_that_vanished_is_damage_at_once() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    let gone = storage.journal.segments()[1].clone();
    assert_eq!(storage.journal.mark_vanished().expect("listed"), 0);
    disk.remove_file(&gone.path).expect("it is there");
    assert_eq!(storage.journal.mark_vanished().expect("listed"), 1);
    let [bad] = storage.journal.damage().try_into().expect("one range");
    assert_eq!(
        (bad.from_offset, bad.to_offset),
        (gone.base_offset, gone.end_offset)
    );
    assert_eq!(storage.journal.mark_vanished().expect("listed"), 0, "known");
}

#[test]
fn a_sealed_segment_that_gave_way_to_another_is_damage_at_once() {
    for put_in_place in [true, false] {
        let disk = SimDisk::new();
        let storage = filled(&disk);
        let segments = storage.journal.segments();
        let (bad, other) = (&segments[1], &segments[segments.len() - 1]);
        // Whoever reads has the file open.
        read_all(&storage.journal);
        disk.remove_file(&bad.path).expect("it is there");
        if put_in_place {
            copy(&disk, &other.path, &bad.path);
        } else {
            disk.create_dir(&bad.path).expect("nothing is there");
        }
        assert_eq!(storage.journal.mark_vanished().expect("looked"), 1);
        let [found] = storage.journal.damage().try_into().expect("one range");
        assert_eq!(found.segment_base, bad.base_offset);
    }
}

fn copy(disk: &SimDisk, from: &Path, to: &Path) {
    let bytes = disk.contents(from).expect("it is there");
    let file = disk
        .open(to, OpenMode::CreateNew)
        .expect("nothing is there");
    file.write_all_at(&[&bytes], 0).expect("written");
}

#[test]
fn a_state_log_without_names_is_written_anew() {
    for lost in [&["a.log"][..], &["b.log"], &["a.log", "b.log"]] {
        let disk = SimDisk::new();
        let storage = filled(&disk);
        let vote = VoteRecord {
            term: 9,
            voted_for: Some(2),
            committed: false,
        };
        now(storage.journal.save_vote(vote)).expect("saved");
        for name in lost {
            disk.remove_file(&data().join("state").join(name))
                .expect("it is there");
        }
        Arc::clone(&storage.state).keep_names();
        let before = read_all(&storage.journal);
        drop(storage);
        disk.crash(1, Loss::DropAll);
        let storage = open_sim(&disk, small());
        assert_eq!(storage.journal.vote(), Some(vote), "{lost:?}");
        assert_eq!(read_all(&storage.journal), before, "{lost:?}");
    }
}
