//! Damage to the write-ahead log of a node that is down, which makes its replicas suspect. The node may lose its last writes with it.

use std::path::PathBuf;

use imprint_raft::disk::Disk;

use crate::check::Model;
use crate::history::note;
use crate::world::Machine;
use crate::world::drive::{flip, state_dir};

/// In the header's second copy of the salt. The frames are still replayed.
const SALT_COPY_AT: usize = 17;

pub(super) fn doom_writes(machine: &mut Machine) {
    let disk = &machine.drive.disk;
    let with_contents = |path: PathBuf| {
        let contents = disk.contents(&path).expect("it is listed");
        (path, contents)
    };
    machine.earlier_files = Some(disk.files().into_iter().map(with_contents).collect());
}

pub(super) fn damage(machine: &mut Machine, model: &mut Model) {
    let (host, earlier) = (machine.host, machine.earlier_files.take());
    assert!(!machine.is_running(), "the plan stops {host} first");
    let (drive, disk) = (&machine.drive, &machine.drive.disk);
    if let Some(earlier) = earlier {
        note!("{host} loses its last writes");
        for log in model.logs.values_mut() {
            log.remember_copies_of(host);
        }
        for path in disk.files().into_iter().chain(earlier.keys().cloned()) {
            drive.tamper(&path, earlier.get(&path).map(Vec::as_slice));
            let dir = path.parent().expect("it is a file");
            disk.sync_dir(dir).expect("no process runs");
        }
    }
    for path in ["a.wal", "b.wal"].map(|name| state_dir().join(name)) {
        let flipped = disk.rewrite(&path, flip(SALT_COPY_AT, 0));
        flipped.expect("a node has both files");
    }
}
