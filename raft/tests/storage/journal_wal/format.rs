//! The write-ahead log's compressed frames, and its fixtures.

use bytes::{Buf, Bytes};
use imprint_proto::envelope;
use imprint_raft::disk::replace_file;
use imprint_raft::statelog::record::StateRecord;

use super::*;

/// The bytes of the log's files that are not zero.
fn used_bytes(disk: &SimDisk) -> usize {
    let paths = files(disk, "wal");
    let contents = paths.iter().flat_map(|path| disk.contents(path).unwrap());
    contents.filter(|byte| *byte != 0).count()
}

#[test]
fn compressed_frames_are_smaller_and_an_erasure_zeroes_them() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    let before = used_bytes(&disk);
    node.produce_compressed(10).unwrap();
    let payloads = 10 * GROUPS as usize * 1200;
    assert!((before + 1000..before + payloads / 4).contains(&used_bytes(&disk)));
    let deleted = node.journals.pop().unwrap();
    node.acknowledged.pop();
    node.wait(deleted.drop_group()).unwrap();
    assert!(used_bytes(&disk) < before + 200, "{}", used_bytes(&disk));
    node.assert_survives(&disk);
}

/// Earlier releases know no record of kind 18, and so refuse to open the state log.
#[test]
fn the_state_log_records_compression_first_and_keeps_that() {
    let disk = SimDisk::new();
    let path = data().join("state/a.log");
    let marks = || {
        let (log, mut count) = (Bytes::from(disk.contents(&path).unwrap()), 0);
        let mut rest = &log[..];
        while let Some(mut header) = rest.strip_prefix(b"IMsl") {
            let (payload, after) = rest[12..].split_at(header.get_u32_le() as usize);
            let record: StateRecord = envelope::decode(log.slice_ref(payload)).unwrap();
            (count, rest) = (count + u32::from(record.kind == 18), after);
        }
        count
    };
    let mut node = Node::sharing(&disk, ROOMY);
    assert_eq!(marks(), 0);
    node.produce_compressed(1).unwrap();
    disk.crash(0, Loss::DropAll);
    assert_eq!(marks(), 1);

    let node = Node::open(&disk).unwrap();
    node.state.compress_shared_syncs();
    // A missing copy forces a compaction.
    disk.remove_file(&path).unwrap();
    node.state.keep_names();
    node.jobs.run_all();
    assert_eq!(marks(), 1);
}

#[test]
fn compression_puts_off_no_checkpoint() {
    let disk = SimDisk::new();
    let mut node = Node::sharing(&disk, ROOMY);
    let salts = || {
        let paths = files(&disk, "wal");
        Vec::from_iter(
            paths
                .iter()
                .map(|path| disk.contents(path).unwrap()[8..16].to_vec()),
        )
    };
    node.produce_compressed(1).unwrap();
    let before = salts();
    node.produce_compressed(30).unwrap();
    assert_ne!(salts(), before);
}

#[test]
fn a_power_loss_at_any_change_keeps_every_compressed_batch() {
    for change in 0.. {
        let disk = SimDisk::new();
        let mut node = Node::sharing(&disk, 4 * TIGHT);
        disk.power_off_at(disk.changes() + change / 3);
        let finished = node
            .produce_compressed(10)
            .and_then(|()| node.produce(1, 10));
        let loss = [Loss::DropAll, Loss::Tear, Loss::KeepSome][change as usize % 3];
        disk.crash(change, loss);
        // Another one during the replay.
        disk.power_off_at(disk.changes() + change % 29);
        drop(StateLog::open(
            crate::journal_support::sim_io(&disk),
            &data().join("state"),
        ));
        disk.crash(change, loss);
        let found = Node::open(&disk).unwrap().acknowledged;
        for (found, acknowledged) in found.iter().zip(&node.acknowledged) {
            assert!(found.starts_with(acknowledged), "change {change}");
        }
        assert!(!has_suspects(&disk), "change {change}");
        if finished.is_some() {
            break;
        }
    }
}

#[test]
fn a_log_of_logical_version_3_is_replayed() {
    assert_replayed("wal-v3", after_power_loss);
}

#[test]
fn a_log_of_logical_version_8_is_replayed() {
    assert_replayed("wal-v8", |disk| {
        let mut node = Node::sharing(disk, 64 << 10);
        node.produce_compressed(3).unwrap();
        node.flush_marks();
        disk.crash(0, Loss::DropAll);
        node
    });
}

/// `UPDATE_CORPUS=1` writes the fixture if it is missing.
fn assert_replayed(fixture: &str, write: impl Fn(&SimDisk) -> Node) {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let fixture = fixtures.join(fixture);
    let is_new = std::env::var_os("UPDATE_CORPUS").is_some() && !fixture.exists();
    let (today, stored) = (SimDisk::new(), SimDisk::new());
    let expected = write(&today).acknowledged;
    for path in today.files() {
        let file = fixture.join(path.strip_prefix(data()).unwrap());
        if is_new {
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(&file, today.contents(&path).unwrap()).unwrap();
        }
        stored.create_dir_all(path.parent().unwrap()).unwrap();
        replace_file(&stored, &path, &[&std::fs::read(file).unwrap()]).unwrap();
    }
    for path in files(&stored, "wal") {
        assert_eq!(damage::verdict_on(&stored, &path), None);
    }
    assert_eq!(Node::open(&stored).unwrap().acknowledged, expected);
    assert!(!has_suspects(&stored));
}
