//! Damage in the write-ahead log's files.

use bytes::Buf;
use imprint_raft::offline::check::{self, Options, Verdict};
use imprint_raft::offline::repair::{self, Gaps};

use super::*;

fn check_offline(disk: &SimDisk) -> check::Report {
    let options = Options {
        quick: false,
        formation: &|_| Ok(String::new()),
        meta: &|_| None,
        progress: &|_| {},
    };
    check::check(disk, &check::locate(disk, &data()).unwrap(), &options).unwrap()
}

/// The path of the file in use, and the positions of its frames that are no trailers.
fn frames(disk: &SimDisk) -> (PathBuf, Vec<usize>) {
    let of_file = |path: PathBuf| {
        let bytes = disk.contents(&path).unwrap();
        let word = |pos: usize| bytes.get(pos + 8..).map_or(0, |mut rest| rest.get_u32_le());
        let length = |pos| word(pos) as usize & !(3 << 30);
        let all = std::iter::successors(Some(4096), |pos| Some(pos + 12 + length(*pos)));
        let all = all.take_while(|pos| length(*pos) > 0);
        (
            path,
            Vec::from_iter(all.filter(|pos| word(*pos) >> 30 != 1)),
        )
    };
    let all = files(disk, "wal").into_iter().map(of_file);
    all.max_by_key(|(_, frames)| frames.len()).unwrap()
}

#[test]
fn damage_before_the_last_frame_is_reported_and_the_other_frames_are_replayed() {
    type Damage = fn(&mut [u8], usize);
    let damages: [Damage; 6] = [
        |bytes, frame| bytes[frame + 30] ^= 1,
        |bytes, frame| bytes[frame + 9] ^= 64,
        |bytes, frame| bytes[frame..frame + 100].fill(0),
        |bytes, _| bytes[2] ^= 1,
        |bytes, _| bytes[9] ^= 1,
        |bytes, _| bytes[17] ^= 1,
    ];
    for (damage, is_compressed) in damages.iter().flat_map(|one| [(one, false), (one, true)]) {
        let disk = SimDisk::new();
        let mut node = Node::sharing(&disk, ROOMY);
        match is_compressed {
            true => node.produce_compressed(3).unwrap(),
            false => node.produce(1, 3).unwrap(),
        }
        let written = files(&disk, "seg").into_iter();
        let written = Vec::from_iter(written.map(|path| (disk.contents(&path).unwrap(), path)));
        disk.crash(0, Loss::DropAll);
        let (path, frames) = frames(&disk);
        let frame = frames[frames.len() - 2];
        disk.rewrite(&path, |bytes| damage(bytes, frame)).unwrap();

        assert_eq!(verdict_on(&disk, &path), Some(Verdict::Damaged));
        StateLog::open(crate::journal_support::sim_io(&disk), &data().join("state")).unwrap();
        disk.crash(0, Loss::DropAll);
        assert!(has_suspects(&disk));
        let mut kept = files(&disk, "wal");
        kept.retain(|path| disk.file_len(path).unwrap() > 4096);
        assert!(kept.len() == 1 && kept[0].starts_with(data().join("quarantine")));
        for (bytes, path) in written {
            let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
            let replayed = disk.contents(&path).unwrap();
            assert_eq!(
                replayed[end - 40..end],
                bytes[end - 40..end],
                "the last batch"
            );
        }
    }
}

/// A node of logical version 8 after a power loss. No synced offset is recorded, so only the log knows of the last batches.
fn version_8_after_power_loss(is_compressed: bool) -> SimDisk {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    node.produce_compressed(1).unwrap();
    if !is_compressed {
        node.produce(1, 1).unwrap();
    }
    disk.crash(0, Loss::DropAll);
    disk
}

fn assert_reported(disk: &SimDisk, path: &Path, case: &str) {
    assert_eq!(verdict_on(disk, path), Some(Verdict::Damaged), "{case}");
    StateLog::open(crate::journal_support::sim_io(disk), &data().join("state")).unwrap();
    disk.crash(0, Loss::DropAll);
    assert!(has_suspects(disk), "{case}");
    let is_set_aside = |file: &PathBuf| file.starts_with(data().join("quarantine"));
    assert!(files(disk, "wal").iter().any(is_set_aside), "{case}");
    assert_eq!(verdict_on(disk, path), None, "{case}");
}

#[test]
fn a_changed_bit_anywhere_in_the_last_frame_is_reported() {
    for is_compressed in [false, true] {
        for at in (0..12).chain((12..).step_by(23)) {
            let disk = version_8_after_power_loss(is_compressed);
            let (path, frames) = frames(&disk);
            let last = *frames.last().unwrap();
            let length = (&disk.contents(&path).unwrap()[last + 8..]).get_u16_le();
            if at >= 12 + usize::from(length) {
                break;
            }
            disk.rewrite(&path, |bytes| bytes[last + at] ^= 4).unwrap();
            assert_reported(&disk, &path, &format!("byte {at}"));
        }
    }
}

#[test]
fn a_file_that_is_deleted_or_cut_short_or_has_lost_its_header_is_reported() {
    type Damage = fn(&SimDisk, &Path) -> io::Result<()>;
    let damages: [Damage; 6] = [
        |disk, path| disk.remove_file(path),
        |disk, path| disk.rewrite(path, |bytes| bytes.clear()),
        |disk, path| disk.rewrite(path, |bytes| bytes.truncate(4200)),
        |disk, path| disk.rewrite(path, |bytes| bytes[8..28].fill(0)),
        |disk, path| disk.rewrite(path, |bytes| bytes[8..24].fill(9)),
        |disk, path| disk.rewrite(path, |bytes| bytes.fill(0)),
    ];
    for (case, damage) in damages.iter().enumerate() {
        let disk = version_8_after_power_loss(true);
        let (path, _) = frames(&disk);
        damage(&disk, &path).unwrap();
        assert_reported(&disk, &path, &format!("case {case}"));
    }
}

#[test]
fn the_offline_check_reports_a_log_that_cannot_be_read() {
    let disk = version_8_after_power_loss(true);
    fail(&disk, Call::Read, "wal", io::ErrorKind::Other);
    assert_eq!(
        verdict_on(&disk, &data().join("state")),
        Some(Verdict::Damaged)
    );
}

pub(super) fn verdict_on(disk: &SimDisk, path: &Path) -> Option<Verdict> {
    let mut items = check_offline(disk).items.into_iter();
    items
        .find(|item| item.path == path)
        .map(|item| item.verdict)
}

#[test]
fn an_incomplete_last_frame_is_the_end_and_is_noted() {
    type Tear = fn(&mut [u8], usize, usize);
    let tears: [Tear; 6] = [
        |bytes, frame, _| bytes[frame.next_multiple_of(512)..][..512].fill(0),
        |bytes, frame, _| bytes[frame..(frame + 12).next_multiple_of(512)].fill(0),
        |bytes, frame, _| bytes[frame + 100..].fill(0),
        |bytes, _, trailer| bytes[trailer..].fill(0),
        |bytes, frame, _| bytes[frame..].fill(0),
        |bytes, _, trailer| {
            bytes[trailer - 1..=trailer]
                .iter_mut()
                .for_each(|it| *it ^= 1)
        },
    ];
    for (case, tear) in tears.iter().enumerate() {
        let disk = version_8_after_power_loss(false);
        let (path, frames) = frames(&disk);
        assert_eq!(verdict_on(&disk, &path), None);
        let last = *frames.last().unwrap();
        let length = (&disk.contents(&path).unwrap()[last + 8..]).get_u16_le();
        let trailer = last + 12 + usize::from(length);
        disk.rewrite(&path, |bytes| tear(bytes, last, trailer))
            .unwrap();
        assert_eq!(verdict_on(&disk, &path), Some(Verdict::Note), "case {case}");
        Node::open(&disk).unwrap();
        assert!(!has_suspects(&disk), "case {case}");
    }
}

#[test]
fn a_damaged_last_frame_is_noted_before_logical_version_8() {
    let disk = SimDisk::new();
    after_power_loss(&disk);
    let (path, frames) = frames(&disk);
    assert_eq!(verdict_on(&disk, &path), None);
    let last = frames[frames.len() - 1];
    disk.rewrite(&path, |bytes| bytes[last + 30] ^= 1).unwrap();
    assert_eq!(verdict_on(&disk, &path), Some(Verdict::Note));
}

#[test]
fn frames_from_before_a_checkpoint_or_an_erasure_are_not_noted() {
    for (rounds, erases) in (0..32).flat_map(|rounds| [(rounds, false), (rounds, true)]) {
        let disk = SimDisk::new();
        let mut node = Node::sharing(&disk, TIGHT);
        node.produce_compressed(0).unwrap();
        node.produce(1, rounds).unwrap();
        if erases {
            node.wait(node.journals[2].drop_group()).unwrap();
        }
        disk.crash(0, Loss::DropAll);
        for path in files(&disk, "wal") {
            assert_eq!(verdict_on(&disk, &path), None, "{rounds}, {erases}");
        }
    }
}

#[test]
fn nothing_is_given_up_unless_the_segments_are_known_to_have_the_logs_writes() {
    let faults = [
        (None, "a start would bring back"),
        (Some((Call::Read, "wal")), "could not be compared"),
        (Some((Call::Open, "seg")), "could not be compared"),
    ];
    for (fault, reason) in faults {
        let disk = SimDisk::new();
        after_power_loss(&disk);
        if let Some((call, extension)) = fault {
            fail(&disk, call, extension, io::ErrorKind::Other);
        }
        let (place, report) = (check::locate(&disk, &data()).unwrap(), check_offline(&disk));
        let as_gaps = Gaps::plan(&disk, &place, &report, (1, Default::default())).unwrap_err();
        for error in [
            as_gaps,
            repair::loss(&disk, &place, &report, 1).unwrap_err(),
        ] {
            assert!(format!("{error:?}").contains(reason), "{error:?}");
        }
    }
}

#[test]
fn damage_after_a_clean_stop_makes_no_replica_suspect() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    node.produce(1, 3).unwrap();
    let (path, _) = frames(&disk);
    for journal in &node.journals {
        node.wait(journal.close()).unwrap();
    }
    // The salt, and the end marker that the checkpoint has left.
    for pos in [9, 4096] {
        disk.rot(&path, pos).unwrap();
    }
    assert_eq!(verdict_on(&disk, &path), None);
    node.assert_survives(&disk);
    assert!(!has_suspects(&disk));
}

#[test]
fn the_offline_check_expects_the_replay() {
    let disk = SimDisk::new();
    after_power_loss(&disk);
    let report = check_offline(&disk);
    let of_groups = report.items.iter().filter(|item| item.group.is_some());
    let verdicts: Vec<_> = of_groups.map(|item| item.verdict).collect();
    assert_eq!(verdicts, [Verdict::Mends; GROUPS as usize]);
    assert!(
        !report
            .items
            .iter()
            .any(|item| has_extension(&item.path, "wal"))
    );
}
