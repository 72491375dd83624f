//! Files that are not where they belong, and segments that are missing.

use super::*;
use crate::journal_support::names::{Name, renamed};
use crate::journal_support::recovery::put;

#[test]
fn strangers_are_set_aside_and_leftovers_removed() {
    let disk = written();
    let put = |path: &str| {
        let path = data().join(path);
        disk.create_dir_all(path.parent().unwrap()).unwrap();
        disk.open(&path, OpenMode::Truncate).unwrap();
    };
    put("notes.txt");
    put("identity.new");
    put("groups/README");
    // These two are a node's own.
    put("reserve");
    put("suspect");
    let report = look(&disk);
    assert!(!report.is_damaged());
    assert_eq!(report.of(Verdict::Note).count(), 4);
    assert!(fix(&disk, None).is_empty());
    let kept = disk.list(&data().join("quarantine")).unwrap();
    // Each begins with its date.
    let names = kept.iter().map(|name| name.split_once('-').unwrap().1);
    assert_eq!(
        names.collect::<Vec<_>>(),
        ["unknown-README", "unknown-notes.txt"]
    );
    assert!(!disk.exists(&data().join("identity.new")).unwrap());
    let after = contents(&disk);
    assert!(fix(&disk, None).is_empty());
    assert_eq!(contents(&disk), after);
}

/// A stray file among the first hides nothing behind it, and goes where the next start would put it.
#[test]
fn damage_behind_a_misnamed_segment_is_told_and_mended() {
    let whole = entries(&written(), &data());
    let paths = segments(&written(), &data());
    for of in [0, paths.len() - 1] {
        let disk = written();
        let name = paths[of].file_name().unwrap().to_str().unwrap();
        let mut stray = SegmentName::parse(name).unwrap();
        stray.term += 70;
        let stray = paths[of].with_file_name(stray.file_name());
        let file = disk.open(&stray, OpenMode::CreateNew).unwrap();
        let copied = disk.contents(&paths[of]).unwrap();
        file.write_all_at(&[&copied], 0).unwrap();
        file.sync_all().unwrap();
        for path in &paths[1..4] {
            flip(&disk, path, 1_000);
        }
        let report = look(&disk);
        assert_eq!(damaged(&report).len(), 3, "{:?}", report.items);
        let mends: Vec<_> = report.of(Verdict::Mends).map(|item| &item.path).collect();
        assert_eq!(mends, [&stray]);
        assert_eq!(fix(&disk, Some(&other())), [""; 0]);
        assert!(!disk.exists(&stray).unwrap());
        assert_eq!(damaged(&look(&disk)), []);
        assert_eq!(entries(&disk, &data()), whole);
    }
}

/// One repair is enough, whatever stands in the segment's place or beside it.
#[test]
fn a_directory_with_a_segments_name_makes_room_for_the_segment() {
    let whole = entries(&written(), &data());
    for path in segments(&written(), &data()).iter().take(3) {
        let disk = written();
        disk.remove_file(path).unwrap();
        disk.create_dir(path).unwrap();
        let mend = PathBuf::from(format!("{}.mend", path.display()));
        disk.open(&mend, OpenMode::CreateNew).unwrap();
        assert!(look(&disk).is_damaged());
        assert_eq!(fix(&disk, Some(&other())), [""; 0]);
        assert!(!look(&disk).is_damaged());
        assert_eq!(entries(&disk, &data()), whole);
    }
}

/// What names and digests don't tell, the first batch does.
#[test]
fn a_renamed_segment_and_a_copy_behind_the_end_are_known_by_what_is_in_them() {
    let whole = entries(&written(), &data());
    let path = segments(&written(), &data()).swap_remove(2);
    let name = SegmentName::parse(path.file_name().unwrap().to_str().unwrap()).unwrap();
    let renamed = SegmentName {
        base_offset: name.base_offset + 1,
        ..name
    };
    let beyond = SegmentName {
        base_offset: 999_999,
        first_index: 99_999,
        term: 9,
    };
    for (stray, is_copy) in [(renamed, false), (beyond, true)] {
        let disk = written();
        let stray = path.with_file_name(stray.file_name());
        let file = disk.open(&stray, OpenMode::CreateNew).unwrap();
        let copied = disk.contents(&path).unwrap();
        file.write_all_at(&[&copied], 0).unwrap();
        file.sync_all().unwrap();
        if !is_copy {
            disk.remove_file(&path).unwrap();
        }
        assert_eq!(look(&disk).is_damaged(), !is_copy);
        assert_eq!(fix(&disk, Some(&other())), [""; 0]);
        assert!(!disk.exists(&stray).unwrap());
        assert!(!look(&disk).is_damaged());
        assert_eq!(entries(&disk, &data()), whole);
    }
}

/// Nothing stands before it that its index could follow on.
#[test]
fn of_two_first_segments_the_one_counts_from_which_the_log_goes_on() {
    let whole = entries(&written(), &data());
    let first = segments(&written(), &data())[0].clone();
    for digest in [true, false] {
        let copied = || {
            let disk = written();
            let bytes = disk.contents(&first).unwrap();
            put(&disk, &renamed(&first, Name::Index(1)), &bytes);
            if !digest {
                disk.remove_file(&beside(&first)).unwrap();
            }
            disk
        };
        assert_eq!(entries(&copied(), &data()), whole, "a start");
        let disk = copied();
        assert!(!look(&disk).is_damaged());
        assert!(fix(&disk, None).is_empty());
        assert_eq!(look(&disk).of(Verdict::Mends).count(), 0);
        assert_eq!(entries(&disk, &data()), whole, "after a repair");
    }
}

/// Each of them alone is told, and so are all of them together.
#[test]
fn segments_missing_behind_a_damaged_one_are_told_too() {
    let whole = entries(&written(), &data());
    for has_digests in [true, false] {
        let disk = written();
        let paths = segments(&disk, &data());
        flip(&disk, &paths[1], 100);
        for path in &paths[2..4] {
            disk.remove_file(path).unwrap();
            if !has_digests {
                disk.remove_file(&beside(path)).unwrap();
            }
        }
        disk.create_dir(&paths[2]).unwrap();
        let report = look(&disk);
        let offset = |path: &PathBuf| {
            let name = path.file_name().unwrap().to_str().unwrap();
            SegmentName::parse(name).unwrap().base_offset
        };
        let missing = [2, 3, 4].map(|n| offset(&paths[n]));
        let told: Vec<_> = damaged(&report).into_iter().skip(1).collect();
        match has_digests {
            true => assert_eq!(
                told,
                [
                    ("segment", Some((missing[0], missing[1]))),
                    ("segment", Some((missing[1], missing[2])))
                ]
            ),
            false => assert_eq!(told, [("gap", Some((missing[0], missing[2])))]),
        }
        assert_eq!(fix(&disk, Some(&other())), [""; 0]);
        assert!(!look(&disk).is_damaged());
        assert_eq!(entries(&disk, &data()), whole);
    }
}

/// As a disk that is not mounted any more leaves it, or a copy that was made without it.
#[test]
fn a_group_without_its_directory_comes_back_whole() {
    let whole = entries(&written(), &data());
    for is_file in [false, true] {
        let disk = written();
        let dir = group_dir(&data());
        disk.remove_dir_all(&dir).unwrap();
        if is_file {
            put(&disk, &dir, b"x");
        }
        assert!(look(&disk).is_damaged());
        if is_file {
            // The journal puts it aside; what it held is missing then.
            let opened = open_in(
                io_on(Arc::new(disk.clone()), Arc::new(InlineOffload)),
                &data(),
                small(),
            );
            assert!(matches!(opened, Err(OpenError::Corrupt(_))));
        }
        assert_eq!(fix(&disk, Some(&other())), [""; 0]);
        assert!(!look(&disk).is_damaged());
        assert_eq!(entries(&disk, &data()), whole);
    }
}

#[test]
fn a_segment_that_a_trim_went_through_comes_back_too() {
    let disk = written();
    let (first, second) = (
        segments(&disk, &data())[0].clone(),
        segments(&disk, &data())[1].clone(),
    );
    for data in [data(), other()] {
        let storage = open(&disk, &data);
        // Inside of the first segment.
        now(storage.journal.trim(3)).unwrap();
        now(storage.journal.close()).unwrap();
    }
    let whole = entries(&disk, &data());
    for has_digest in [true, false] {
        disk.remove_file(&first).unwrap();
        if !has_digest {
            disk.remove_file(&beside(&first)).unwrap();
        }
        assert!(look(&disk).is_damaged());
        assert_eq!(fix(&disk, Some(&other())), [""; 0]);
        assert!(!look(&disk).is_damaged());
        assert!(disk.exists(&first).unwrap() && disk.exists(&second).unwrap());
        assert_eq!(entries(&disk, &data()), whole);
    }
}

#[test]
fn what_a_name_in_use_links_to_stays_where_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let io = || io_on(Arc::new(RealDisk), Arc::new(InlineOffload));
    let storage = open_in(io(), dir.path(), small()).unwrap();
    append_ok(&storage.journal, vec![blank(1, 1), admit(1, 2, 1)]);
    now(storage.journal.close()).unwrap();
    drop(storage);
    let (group, moved) = (group_dir(dir.path()), dir.path().join("large"));
    std::fs::rename(&group, &moved).unwrap();
    std::os::unix::fs::symlink("../large", &group).unwrap();
    let place = Place {
        data: dir.path().to_owned(),
        group: None,
    };
    let report = look_at(&RealDisk, &place);
    let steps = repair::plan(&report, None);
    assert!(steps.iter().all(|step| step.path != moved), "{steps:?}");
}

#[test]
fn what_is_no_file_hides_nothing_and_hangs_nobody() {
    let disk = written();
    disk.create_dir(&data().join("formation")).unwrap();
    put(&disk, &data().join("quarantine"), b"x");
    let report = look(&disk);
    assert!(!report.is_damaged(), "{:?}", report.items);
    assert_eq!(report.of(Verdict::Mends).count(), 1);
    // A start refuses these: they may have said what the node must not do.
    for name in ["version", "renewed"] {
        disk.create_dir(&data().join(name)).unwrap();
        assert_eq!(damaged(&look(&disk)), [(name, None)]);
        disk.remove_dir_all(&data().join(name)).unwrap();
    }
    disk.create_dir(&data().join("lock")).unwrap();
    assert_eq!(damaged(&look(&disk)), [("lock", None)]);
    disk.remove_dir_all(&group_dir(&data())).unwrap();
    assert_eq!(damaged(&look(&disk)).len(), 2);
}
