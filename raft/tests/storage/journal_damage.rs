//! Damage in segments: found by reads and checks, marked, served around, and kept over restarts.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use crate::journal_support::*;
use imprint_proto::batch::split_batches;
use imprint_raft::disk::sim::{Call, Loss, SimDisk};
use imprint_raft::disk::{Disk, OpenMode};
use imprint_raft::journal::{CheckError, DamageKind, Journal, JournalConfig, ReadError};
use imprint_raft::throttle::Throttle;

/// About five batches to a segment.
fn wide() -> JournalConfig {
    JournalConfig {
        segment_bytes: 4_000,
        tail_cache_bytes: 0,
        ..small()
    }
}

/// A blank, then batches of three messages in several sealed segments and an active one.
fn filled(disk: &SimDisk) -> Storage {
    let storage = open_sim(disk, wide());
    append_ok(&storage.journal, vec![blank(1, 0)]);
    for index in 1..30 {
        append_ok(&storage.journal, vec![admit(1, index, 2)]);
    }
    storage
}

fn reopen(disk: &SimDisk, storage: Storage) -> Storage {
    drop(storage);
    disk.crash(0, Loss::DropAll);
    open_sim(disk, wide())
}

/// Where each batch of a segment begins.
fn positions(disk: &SimDisk, path: &Path) -> Vec<u64> {
    let mut pos = 0;
    let bytes = bytes::Bytes::from(disk.contents(path).unwrap());
    let batches = split_batches(bytes).map_while(Result::ok);
    batches
        .map(|batch| {
            pos += batch.len() as u64;
            pos - batch.len() as u64
        })
        .collect()
}

fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Every offset that can't be read, by asking for each.
fn unreadable(journal: &Journal) -> Vec<u64> {
    (journal.start_offset()..journal.next_offset())
        .filter(|offset| match journal.read_stamped(*offset, u64::MAX, 0) {
            Ok(read) => {
                assert!(read.next_offset > *offset, "a shorter history at {offset}");
                false
            }
            Err(ReadError::Corrupt(range)) => {
                assert!(range.holds(*offset), "{range:?} for {offset}");
                true
            }
            Err(other) => panic!("{other}"),
        })
        .collect()
}

/// Each place of a batch in which a flipped byte has to be found.
const PLACES: [u64; 5] = [0, 9, 20, 33, 300];

#[test]
fn a_read_marks_what_it_finds_and_reads_around_it_go_on() {
    for place in PLACES {
        let disk = SimDisk::new();
        let storage = filled(&disk);
        let journal = &storage.journal;
        let segment = journal.segments()[1].clone();
        let at = positions(&disk, &segment.path);
        let mut watch = journal.watch_damage();
        let before = *watch.borrow_and_update();
        disk.rot(&segment.path, at[2] + place).unwrap();
        let from = segment.base_offset + 6;
        let bad: Vec<u64> = (from..from + 3).collect();
        let storage = reopen(&disk, storage);
        assert!(storage.journal.damage().is_empty(), "not read yet");
        assert_eq!(unreadable(&storage.journal), bad, "byte {place}");
        let [range] = storage.journal.damage().try_into().unwrap();
        assert_eq!((range.from_byte, range.to_byte), (at[2], Some(at[3])));
        assert_eq!((range.from_offset, range.to_offset), (from, from + 3));
        assert_eq!(range.segment_base, segment.base_offset);
        assert_eq!(before, *watch.borrow());
        // The mark outlives the process and is known before anything is read.
        let storage = reopen(&disk, storage);
        assert_eq!(storage.journal.damage(), [range]);
        assert_eq!(unreadable(&storage.journal), bad);
    }
}

#[test]
fn a_watcher_hears_of_damage() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    let segment = storage.journal.segments()[1].clone();
    let watch = storage.journal.watch_damage();
    disk.rot(&segment.path, 300).unwrap();
    assert!(!watch.has_changed().unwrap());
    storage
        .journal
        .read_stamped(segment.base_offset, u64::MAX, 0)
        .unwrap_err();
    assert!(watch.has_changed().unwrap());
}

#[test]
fn every_way_to_find_damage_marks_it() {
    type Find = fn(&Journal, u64);
    let ways: [(&str, Find); 4] = [
        ("read by index", |journal, _| {
            journal.read(0, u64::MAX, u64::MAX).unwrap_err();
        }),
        ("lookup by index", |journal, _| {
            (1..29)
                .map(|index| journal.offset_after(index))
                .find_map(Result::err)
                .unwrap();
        }),
        ("lookup by time", |journal, _| {
            (1_000_000..1_000_100)
                .map(|stamp| journal.offset_for_time(stamp))
                .find_map(Result::err)
                .unwrap();
        }),
        ("check", |journal, base| {
            let checked = journal.check_segment(base, &mut |_| true).unwrap();
            assert_eq!(checked.damage, journal.damage());
        }),
    ];
    for (way, find) in ways {
        let disk = SimDisk::new();
        let storage = filled(&disk);
        let segment = storage.journal.segments()[1].clone();
        let storage = reopen(&disk, storage);
        disk.rot(&segment.path, positions(&disk, &segment.path)[1] + 9)
            .unwrap();
        find(&storage.journal, segment.base_offset);
        let bad = storage.journal.damage();
        let [range] = bad.as_slice() else {
            panic!("{way}: {bad:?}")
        };
        assert_eq!(range.from_offset, segment.base_offset + 3, "{way}");
        assert!(disk.exists(&beside(&segment.path, ".damaged")).unwrap());
    }
}

#[test]
fn sealing_leaves_a_digest_and_a_check_agrees_with_it() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    let journal = &storage.journal;
    let whole = journal.digest(journal.synced_offset()).unwrap();
    let (active, sealed) = journal
        .segments()
        .split_last()
        .map(|(a, s)| (a.clone(), s.to_vec()))
        .unwrap();
    for (segment, digest) in sealed.iter().zip(&whole.segments) {
        assert_eq!(journal.known_digest(segment.base_offset), Some(*digest));
        let mut told = 0;
        let checked = journal
            .check_segment(segment.base_offset, &mut |bytes| {
                told += bytes;
                true
            })
            .unwrap();
        assert_eq!(checked.digest, Some(*digest));
        assert!(checked.bytes == segment.bytes && told >= segment.bytes);
    }
    let refused = journal.check_segment(active.base_offset, &mut |_| true);
    assert!(matches!(refused, Err(CheckError::NotSealed(_))));
    let stopped = journal.check_segment(sealed[0].base_offset, &mut |_| false);
    assert!(matches!(stopped, Err(CheckError::Stopped)));
}

#[test]
fn a_digest_file_that_is_gone_or_broken_is_made_again() {
    type Break = fn(&SimDisk, &Path, &Path);
    let breaks: [(&str, Break); 5] = [
        ("gone", |disk, path, _| disk.remove_file(path).unwrap()),
        ("empty", |disk, path, _| {
            disk.rewrite(path, Vec::clear).unwrap()
        }),
        ("cut", |disk, path, _| {
            disk.rewrite(path, |bytes| bytes.truncate(7)).unwrap()
        }),
        ("rotten", |disk, path, _| disk.rot(path, 20).unwrap()),
        ("another's", |disk, path, other| {
            let other = disk.contents(other).unwrap();
            disk.rewrite(path, move |bytes| *bytes = other.clone())
                .unwrap();
        }),
    ];
    for (what, break_it) in breaks {
        let disk = SimDisk::new();
        let storage = filled(&disk);
        let segments = storage.journal.segments();
        let digest = beside(&segments[1].path, ".digest");
        let right = disk.contents(&digest).unwrap();
        break_it(&disk, &digest, &beside(&segments[0].path, ".digest"));
        let storage = reopen(&disk, storage);
        let checked = storage
            .journal
            .check_segment(segments[1].base_offset, &mut |_| true)
            .unwrap();
        assert!(checked.damage.is_empty(), "{what}");
        let proved = storage.journal.set_proved(segments[1].base_offset);
        proved.unwrap();
        assert_eq!(disk.contents(&digest).unwrap(), right, "{what}");
    }
}

#[test]
fn valid_batches_that_are_not_those_that_were_sealed_are_damage_of_the_whole_segment() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    let segment = storage.journal.segments()[1].clone();
    // Another log with the same offsets, other stamps.
    let other_disk = SimDisk::new();
    let other = open_sim(&other_disk, wide());
    append_ok(&other.journal, vec![blank(1, 0), blank(1, 1)]);
    for index in 2..31 {
        append_ok(&other.journal, vec![admit(1, index, 5)]);
    }
    let foreign = other_disk
        .contents(&other.journal.segments()[1].path)
        .unwrap();
    disk.rewrite(&segment.path, move |bytes| *bytes = foreign.clone())
        .unwrap();
    let checked = storage
        .journal
        .check_segment(segment.base_offset, &mut |_| true)
        .unwrap();
    let [range] = checked.damage.as_slice() else {
        panic!("{checked:?}")
    };
    assert_eq!(range.kind, DamageKind::Foreign);
    assert_eq!(
        (range.from_offset, range.to_offset),
        (segment.base_offset, segment.end_offset)
    );
    assert_eq!(storage.journal.damage(), checked.damage);
    // Without a digest nothing could tell: the mark stays.
    disk.remove_file(&beside(&segment.path, ".digest")).unwrap();
    storage
        .journal
        .check_segment(segment.base_offset, &mut |_| true)
        .unwrap();
    assert_eq!(storage.journal.damage(), checked.damage);
}

#[test]
fn what_the_written_segment_lost_is_written_again_from_memory() {
    type Harm = fn(&mut Vec<u8>);
    let harms: [(&str, Harm); 4] = [
        ("cut behind a batch", Vec::clear),
        ("cut", |bytes| bytes.truncate(700)),
        ("a header", |bytes| bytes[9] ^= 1),
        ("a message", |bytes| bytes[300] ^= 1),
    ];
    for (what, harm) in harms {
        let disk = SimDisk::new();
        let cfg = JournalConfig {
            segment_bytes: 4_000,
            tail_cache_bytes: 8_000,
            ..small()
        };
        let storage = open_sim(&disk, cfg);
        fill(&storage.journal);
        let (journal, end) = (&storage.journal, storage.journal.synced_offset());
        let digest = journal.digest(end).unwrap();
        let active = last(journal);
        disk.rewrite(&active, harm).unwrap();
        let refused = journal.digest(end);
        assert!(
            matches!(refused, Err(ReadError::Corrupt(_))),
            "{what}: {refused:?}"
        );
        assert_eq!(journal.digest(end).unwrap(), digest, "{what}");
        append_ok(journal, vec![admit(1, 20, 2)]);
        let all = read_all(journal);
        drop(storage);
        disk.crash(0, Loss::DropAll);
        assert_eq!(read_all(&open_sim(&disk, wide()).journal), all, "{what}");
    }
}

#[test]
fn what_the_written_segment_lost_and_memory_has_not_is_marked() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    let (journal, end) = (&storage.journal, storage.journal.synced_offset());
    disk.rewrite(&last(journal), |bytes| bytes[300] ^= 1)
        .unwrap();
    assert!(matches!(journal.digest(end), Err(ReadError::Corrupt(_))));
    assert!(journal.is_damaged());
}

#[test]
fn a_check_that_finds_a_segment_good_takes_its_marks_away() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    let segment = storage.journal.segments()[1].clone();
    disk.rot(&segment.path, 300).unwrap();
    assert!(!unreadable(&storage.journal).is_empty());
    disk.rot(&segment.path, 300).unwrap();
    storage
        .journal
        .check_segment(segment.base_offset, &mut |_| true)
        .unwrap();
    assert!(storage.journal.damage().is_empty());
    assert!(unreadable(&storage.journal).is_empty());
    assert!(!disk.exists(&beside(&segment.path, ".damaged")).unwrap());
}

#[test]
fn an_unreadable_file_is_excluded_and_never_a_smaller_end() {
    for error in [5, 13] {
        let disk = SimDisk::new();
        let storage = filled(&disk);
        let segment = storage.journal.segments()[1].clone();
        let (path, end) = (segment.path.clone(), storage.journal.next_offset());
        let storage = reopen(&disk, storage);
        disk.set_fault(Some(Box::new(move |call, at| {
            let hit = matches!(call, Call::Open | Call::Read) && at == path;
            hit.then(|| std::io::Error::from_raw_os_error(error))
        })));
        let bad: Vec<u64> = (segment.base_offset..segment.end_offset).collect();
        assert_eq!(unreadable(&storage.journal), bad, "errno {error}");
        assert_eq!(storage.journal.next_offset(), end);
        let [range] = storage.journal.damage().try_into().unwrap();
        assert_eq!(range.kind, DamageKind::Unreadable);
        // Also at the start.
        drop(storage);
        let storage = open_sim(&disk, wide());
        assert_eq!(unreadable(&storage.journal), bad);
        assert_eq!(storage.journal.next_offset(), end);
        disk.set_fault(None);
        storage
            .journal
            .check_segment(segment.base_offset, &mut |_| true)
            .unwrap();
        assert!(
            unreadable(&storage.journal).is_empty(),
            "it was the disk's mood"
        );
    }
}

/// Runs a function before each read, with the number of that read. False stops the job.
struct BeforeRead<F>(F, AtomicU32, std::sync::atomic::AtomicBool);

fn before_read(step: impl Fn(u32) -> bool + Send + Sync) -> impl Throttle {
    BeforeRead(step, 0.into(), true.into())
}

impl<F: Fn(u32) -> bool + Send + Sync> Throttle for BeforeRead<F> {
    fn charge(&self, _bytes: u64) -> std::time::Duration {
        self.2.store(self.0(self.1.fetch_add(1, Relaxed)), Relaxed);
        std::time::Duration::ZERO
    }

    fn is_wanted(&self) -> bool {
        self.2.load(Relaxed)
    }
}

#[test]
fn a_digest_stops_with_its_caller_and_marks_nothing() {
    let disk = SimDisk::new();
    let journal = &filled(&disk).journal;
    for last in 0..journal.segments().len() as u32 {
        let throttle = before_read(|read| {
            assert!(read <= last + 1, "it reads on");
            read < last
        });
        let stopped = journal.digest_throttled(journal.next_offset(), &throttle);
        assert!(matches!(stopped, Err(ReadError::Io(_))), "{stopped:?}");
        assert!(!journal.is_damaged());
    }
}

#[test]
fn a_slow_digest_is_the_same_if_the_active_segment_is_sealed_meanwhile() {
    let disk = SimDisk::new();
    let journal = &filled(&disk).journal;
    let (end, active) = (journal.next_offset(), journal.active_segment());
    let at_once = journal.digest(end).unwrap();
    let throttle = before_read(|_| {
        while journal.active_segment() == active {
            let last = journal.last().unwrap();
            append_ok(journal, vec![admit(last.term, last.index + 1, 0)]);
        }
        true
    });
    assert_eq!(journal.digest_throttled(end, &throttle).unwrap(), at_once);
}

#[test]
fn a_comparison_with_other_replicas_marks_what_is_not_as_it_was_sealed() {
    for cut in [false, true] {
        let disk = SimDisk::new();
        let storage = filled(&disk);
        let segment = storage.journal.segments()[1].clone();
        let end = storage.journal.next_offset();
        storage.journal.digest(end).expect("all is well");
        disk.rewrite(&segment.path, |bytes| match cut {
            true => bytes.truncate(700),
            false => bytes[400] ^= 1,
        })
        .expect("it is there");
        let storage = reopen(&disk, storage);
        let refused = storage.journal.digest(end);
        assert!(matches!(refused, Err(ReadError::Corrupt(_))), "{refused:?}");
        assert!(storage.journal.is_damaged());
        now(storage.journal.trim(segment.end_offset)).expect("a live disk");
        assert!(disk.exists(&segment.path).expect("a live disk"));
        let begin = storage.journal.digest(end).expect("what is kept is sound");
        assert_eq!(begin.base_offset, segment.end_offset);
    }
}

#[test]
fn a_file_that_is_gone_is_damage_that_survives_a_start() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    let segment = storage.journal.segments()[1].clone();
    let storage = reopen(&disk, storage);
    disk.remove_file(&segment.path).unwrap();
    disk.sync_dir(storage.journal.dir()).unwrap();
    let bad: Vec<u64> = (segment.base_offset..segment.end_offset).collect();
    // Without having been read: its digest tells of it.
    let storage = reopen(&disk, storage);
    assert_eq!(storage.journal.damage()[0].kind, DamageKind::Missing);
    assert_eq!(unreadable(&storage.journal), bad);
}

#[test]
fn a_mark_that_cannot_be_read_marks_the_whole_segment_until_it_is_checked() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    let segment = storage.journal.segments()[1].clone();
    let mark = beside(&segment.path, ".damaged");
    disk.open(&mark, OpenMode::CreateNew)
        .unwrap()
        .write_all_at(&[b"x"], 0)
        .unwrap();
    disk.open(&mark, OpenMode::Write)
        .unwrap()
        .sync_all()
        .unwrap();
    disk.sync_dir(storage.journal.dir()).unwrap();
    let storage = reopen(&disk, storage);
    let bad = unreadable(&storage.journal);
    assert!(bad.contains(&segment.base_offset));
    storage
        .journal
        .check_segment(segment.base_offset, &mut |_| true)
        .unwrap();
    assert!(unreadable(&storage.journal).is_empty());
}

#[test]
fn a_truncation_takes_digests_and_marks_with_it() {
    let disk = SimDisk::new();
    let storage = filled(&disk);
    let segments = storage.journal.segments();
    let (kept, gone) = (&segments[1], &segments[2]);
    disk.rot(&gone.path, 300).unwrap();
    assert!(!unreadable(&storage.journal).is_empty());
    let last = 1 + kept.base_offset / 3;
    now(storage.journal.truncate_after(Some(last))).unwrap();
    assert!(storage.journal.damage().is_empty());
    for path in [&kept.path, &gone.path] {
        assert!(!disk.exists(&beside(path, ".digest")).unwrap());
        assert!(!disk.exists(&beside(path, ".damaged")).unwrap());
    }
    for index in last + 1..last + 20 {
        append_ok(&storage.journal, vec![admit(1, index, 5)]);
    }
    let storage = reopen(&disk, storage);
    for segment in storage.journal.segments().iter().filter(|s| s.sealed) {
        let checked = storage
            .journal
            .check_segment(segment.base_offset, &mut |_| true)
            .unwrap();
        assert!(checked.damage.is_empty(), "{checked:?}");
    }
}

#[test]
fn a_truncation_passes_a_corrupt_header_that_no_read_has_found() {
    let disk = SimDisk::new();
    let journal = open_sim(&disk, wide()).journal;
    append_ok(&journal, vec![blank(1, 0)]);
    for index in 1..4 {
        append_ok(&journal, vec![admit(1, index, 2)]);
    }
    let end = journal.next_offset();
    append_ok(&journal, vec![blank(2, 4), admit(2, 5, 2)]);
    disk.rot(&journal.segments()[0].path, 20).unwrap();
    now(journal.truncate_after(Some(3))).unwrap();
    assert_eq!(journal.next_offset(), end);
    assert_eq!(unreadable(&journal), [0, 1, 2]);
}

#[test]
fn who_looks_at_a_log_while_it_is_deleted_finds_no_damage() {
    let disk = SimDisk::new();
    let journal = filled(&disk).journal;
    let sealed = journal.segments().iter().filter(|s| s.sealed).count();
    assert!(sealed > 0);
    now(journal.drop_group()).unwrap();
    assert!(journal.check_segment(0, &mut |_| true).is_err());
    assert_eq!(journal.mark_vanished().unwrap(), 0);
    for offset in journal.start_offset()..journal.next_offset() {
        let read = journal.read_stamped(offset, u64::MAX, 0);
        let is_damage = matches!(read, Err(ReadError::Corrupt(_)));
        assert!(!is_damage, "{offset}: {read:?}");
    }
    assert!(!disk.exists(&group_dir(&data())).unwrap());
}

/// Fails the reads of the files whose paths begin with `path`.
fn fail_reads(disk: &SimDisk, path: &Path, errno: i32) {
    let prefix = path.display().to_string();
    disk.set_fault(Some(Box::new(move |call, at| {
        let hit = call == Call::Read && at.to_string_lossy().starts_with(&prefix);
        hit.then(|| std::io::Error::from_raw_os_error(errno))
    })));
}

#[test]
fn a_check_that_fails_has_not_passed() {
    const EIO: i32 = 5;
    const ENXIO: i32 = 6;
    let disk = SimDisk::new();
    let storage = reopen(&disk, filled(&disk));
    let (journal, segments) = (&storage.journal, storage.journal.segments());
    let (sealed, active) = (&segments[1], segments.last().unwrap());
    let check = || journal.check_segment(sealed.base_offset, &mut |_| true);
    let failed = || Vec::from_iter(journal.failed_checks().into_iter().map(|(path, _)| path));

    // An unreadable digest does not hide the damage in its segment.
    let (prefix, calls) = (sealed.path.display().to_string(), AtomicU32::new(0));
    disk.set_fault(Some(Box::new(move |call, at| {
        let hit = call == Call::Read && at.to_string_lossy().starts_with(&prefix);
        // The first call asks for the segment's length, which needs no device.
        (hit && calls.fetch_add(1, Relaxed) > 0).then(|| std::io::Error::from_raw_os_error(EIO))
    })));
    assert_eq!(check().unwrap().damage[0].kind, DamageKind::Unreadable);
    fail_reads(&disk, &beside(&sealed.path, ".digest"), EIO);
    assert!(check().unwrap().digest.is_some() && !journal.is_damaged());

    for segment in [sealed, active] {
        fail_reads(&disk, &segment.path, ENXIO);
        assert!(journal.digest(journal.next_offset()).is_err());
        assert_eq!(failed(), std::slice::from_ref(&segment.path));
        disk.set_fault(None);
        assert!(check().is_ok() && journal.digest(journal.next_offset()).is_ok());
        assert!(failed().is_empty() && !journal.is_damaged());
    }
}
