//! What the tests of the recovery table share: a filled journal, its files, and how it opens again.

use std::path::Path;

use imprint_raft::disk::sim::{Loss, SimDisk};
use imprint_raft::disk::{Disk, OpenMode};
use imprint_raft::journal::{BadRange, Journal, JournalConfig, OpenError};

use super::*;

pub fn several() -> JournalConfig {
    JournalConfig {
        segment_bytes: 4_000,
        tail_cache_bytes: 0,
        ..small()
    }
}

pub fn filled(disk: &SimDisk, cfg: JournalConfig) -> Storage {
    let storage = open_sim(disk, cfg);
    fill(&storage.journal);
    storage
}

pub fn reopen(disk: &SimDisk, storage: Storage) -> Result<Storage, OpenError> {
    drop(storage);
    disk.crash(0, Loss::DropAll);
    open_in(sim_io(disk), &data(), several())
}

pub fn corrupt(result: Result<Storage, OpenError>) -> BadRange {
    match result {
        Err(OpenError::Corrupt(range)) => range,
        other => panic!("not corrupt: {other:?}"),
    }
}

pub fn put(disk: &SimDisk, path: &Path, bytes: &[u8]) {
    let file = disk.open(path, OpenMode::Truncate).unwrap();
    file.write_all_at(&[bytes], 0).unwrap();
    file.sync_all().unwrap();
    disk.sync_dir(path.parent().unwrap()).unwrap();
}

pub fn quarantined(disk: &SimDisk) -> usize {
    let quarantine = data().join("quarantine");
    disk.files()
        .iter()
        .filter(|path| path.starts_with(&quarantine))
        .count()
}

/// Every offset from the start to the end, of which those in `bad` can't be read.
pub fn assert_reads(journal: &Journal, bad: std::ops::Range<u64>) {
    for offset in journal.start_offset()..journal.next_offset() {
        let read = journal.read_stamped(offset, u64::MAX, 0);
        assert_eq!(read.is_err(), bad.contains(&offset), "{offset}: {read:?}");
    }
}
