//! Files that somebody has put among a journal's segments, renamed or copied: row `am` of the recovery table.

use std::path::Path;
use std::sync::Arc;

use crate::journal_support::recovery::*;
use crate::journal_support::*;
use imprint_raft::disk::sim::{Loss, SimDisk};
use imprint_raft::disk::{Disk, InlineOffload, OpenMode, RealDisk};
use imprint_raft::journal::SegmentName;

#[test]
fn am_a_segment_file_with_another_ones_name_is_set_aside() {
    let named = |path: &Path, base: u64| {
        let name = path.file_name().unwrap().to_str().unwrap();
        path.with_file_name(format!("{base:020}{}", &name[20..]))
    };
    for (nth, is_copy) in [
        (1, false),
        (1, true),
        (usize::MAX, false),
        (usize::MAX, true),
    ] {
        let disk = SimDisk::new();
        let storage = filled(&disk, several());
        storage.state.flush_lazy();
        let before = read_all(&storage.journal);
        let segments = storage.journal.segments();
        let of = &segments[nth.min(segments.len() - 1)];
        let stray = named(&of.path, of.base_offset + 3_000_000);
        let bytes = disk.contents(&of.path).unwrap();
        let (path, base, end) = (of.path.clone(), of.base_offset, of.end_offset);
        drop(storage);
        if !is_copy {
            disk.remove_file(&path).unwrap();
        }
        let file = disk.open(&stray, OpenMode::CreateNew).unwrap();
        file.write_all_at(&[&bytes], 0).unwrap();
        file.sync_all().unwrap();
        disk.sync_dir(&group_dir(&data())).unwrap();
        drop(file);
        disk.crash(0, Loss::DropAll);
        let opened = open_in(sim_io(&disk), &data(), several());
        assert!(!disk.exists(&stray).unwrap());
        assert_eq!(quarantined(&disk), 1);
        match (is_copy, nth) {
            (true, _) => assert_eq!(read_all(&opened.unwrap().journal), before),
            (false, 1) => assert_reads(&opened.unwrap().journal, base..end),
            (false, _) => assert_eq!(corrupt(opened).from_offset, base),
        }
    }
}

#[test]
fn am_a_name_that_alone_does_not_fit_among_the_others_is_the_strangers() {
    // Index and term that a copy, or the file itself, is named with.
    for (is_copy, index, term) in [(true, 0, 6), (true, 1, 0), (false, 0, 8)] {
        let disk = SimDisk::new();
        let storage = filled(&disk, several());
        storage.state.flush_lazy();
        let before = read_all(&storage.journal);
        let of = storage.journal.segments()[1].clone();
        storage
            .journal
            .check_segment(of.base_offset, &mut |_| true)
            .unwrap();
        let name = SegmentName::parse(of.path.file_name().unwrap().to_str().unwrap()).unwrap();
        let other = SegmentName {
            first_index: name.first_index + index,
            term: name.term + term,
            ..name
        };
        let stray = of.path.with_file_name(other.file_name());
        put(&disk, &stray, &disk.contents(&of.path).unwrap());
        if !is_copy {
            disk.remove_file(&of.path).unwrap();
            disk.sync_dir(&group_dir(&data())).unwrap();
        }
        let storage = reopen(&disk, storage).unwrap();
        assert!(!disk.exists(&stray).unwrap());
        assert_eq!(quarantined(&disk), 1);
        match is_copy {
            true => assert_eq!(read_all(&storage.journal), before),
            false => assert_reads(&storage.journal, of.base_offset..of.end_offset),
        }
    }
}

/// It has no digest, and its first batch says nothing of a term.
#[test]
fn am_a_copy_of_the_newest_segment_in_another_term_is_the_stranger() {
    for (is_copy, term) in [(true, 70), (true, 1), (false, 70)] {
        let disk = SimDisk::new();
        let storage = filled(&disk, several());
        storage.state.flush_lazy();
        let before = read_all(&storage.journal);
        let of = storage.journal.segments().pop().unwrap();
        let name = SegmentName::parse(of.path.file_name().unwrap().to_str().unwrap()).unwrap();
        let other = SegmentName {
            term: name.term + term,
            ..name
        };
        let stray = of.path.with_file_name(other.file_name());
        put(&disk, &stray, &disk.contents(&of.path).unwrap());
        if !is_copy {
            disk.remove_file(&of.path).unwrap();
            disk.sync_dir(&group_dir(&data())).unwrap();
        }
        let opened = reopen(&disk, storage);
        assert!(!disk.exists(&stray).unwrap());
        assert_eq!(quarantined(&disk), 1);
        match is_copy {
            true => assert_eq!(read_all(&opened.unwrap().journal), before),
            false => assert_eq!(corrupt(opened).from_offset, of.base_offset),
        }
    }
}

#[test]
fn am_a_link_to_nothing_with_the_newest_segments_name_is_set_aside() {
    let dir = tempfile::tempdir().unwrap();
    let io = || io_on(Arc::new(RealDisk), Arc::new(InlineOffload));
    let storage = open_in(io(), dir.path(), several()).unwrap();
    fill(&storage.journal);
    storage.state.flush_lazy();
    let last = storage.journal.segments().pop().unwrap();
    drop(storage);
    std::fs::remove_file(&last.path).unwrap();
    std::os::unix::fs::symlink("/not/there", &last.path).unwrap();
    let opened = open_in(io(), dir.path(), several());
    assert_eq!(corrupt(opened).from_offset, last.base_offset);
    assert!(std::fs::symlink_metadata(&last.path).is_err());
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Stray {
    Empty,
    Renamed,
    OtherLogs,
    Directory,
}

#[test]
fn am_whatever_else_has_a_segments_name_is_set_aside() {
    for kind in [
        Stray::Empty,
        Stray::Renamed,
        Stray::OtherLogs,
        Stray::Directory,
    ] {
        let disk = SimDisk::new();
        let storage = filled(&disk, several());
        storage.state.flush_lazy();
        let before = read_all(&storage.journal);
        let segments = storage.journal.segments();
        let (_, sealed) = segments.split_last().unwrap();
        for segment in sealed {
            let base = segment.base_offset;
            storage.journal.check_segment(base, &mut |_| true).unwrap();
        }
        let name_of = |path: &Path| SegmentName::parse(path.file_name().unwrap().to_str()?);
        let (first, last) = (&segments[0], segments.last().unwrap());
        let near = match kind {
            Stray::Empty | Stray::Renamed => name_of(&first.path).unwrap(),
            Stray::OtherLogs | Stray::Directory => name_of(&last.path).unwrap(),
        };
        let name = SegmentName {
            base_offset: near.base_offset + 3,
            first_index: near.first_index + 2,
            ..near
        };
        let stray = first.path.with_file_name(name.file_name());
        let moved = disk.contents(&sealed[2].path).unwrap();
        match kind {
            Stray::Empty => put(&disk, &stray, b""),
            Stray::Renamed => {
                put(&disk, &stray, &moved);
                disk.remove_file(&sealed[2].path).unwrap();
                disk.sync_dir(&group_dir(&data())).unwrap();
            }
            Stray::OtherLogs => {
                let of_other = batch_for(GROUP + 1, 1, 2, 100).stamp(name.base_offset, 5);
                put(&disk, &stray, &of_other.unwrap().to_contiguous());
            }
            Stray::Directory => disk.create_dir(&stray).unwrap(),
        }
        let storage = reopen(&disk, storage).unwrap();
        assert!(!disk.exists(&stray).unwrap(), "{kind:?}");
        match kind {
            Stray::Renamed => {
                assert_reads(
                    &storage.journal,
                    sealed[2].base_offset..sealed[2].end_offset,
                );
            }
            _ => assert_eq!(read_all(&storage.journal), before, "{kind:?}"),
        }
    }
}

/// A backup may bring back what a leader had cut off.
#[test]
fn am_a_segment_that_was_cut_off_and_is_put_back_is_set_aside() {
    let disk = SimDisk::new();
    let storage = filled(&disk, several());
    let segments = storage.journal.segments();
    let old = segments[segments.len() - 2].clone();
    let bytes = disk.contents(&old.path).unwrap();
    // Ends in the one before, so that the old one begins behind the log's end.
    let name = segments[1].path.file_name().unwrap().to_str().unwrap();
    let kept = SegmentName::parse(name).unwrap().first_index;
    now(storage.journal.truncate_after(Some(kept))).unwrap();
    let before = read_all(&storage.journal);
    now(storage.journal.close()).unwrap();
    put(&disk, &old.path, &bytes);
    let storage = reopen(&disk, storage).unwrap();
    assert!(!disk.exists(&old.path).unwrap());
    assert_eq!(quarantined(&disk), 1);
    assert_eq!(read_all(&storage.journal), before);
}
