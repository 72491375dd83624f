//! Detects that a data directory was restored from a backup.
//!
//! An operator who restores a whole cluster creates the file `restored` in each directory. Only that makes a node forget its peers'
//! last starts. A missing meta store is weaker evidence: the node then skips terms, which is always safe, but keeps the guard.

use std::io;
use std::path::Path;

use super::meta_number;
use crate::disk::{Disk, remove_if_there};

/// The marker's name in the data directory. Its content is ignored.
pub const FILE_NAME: &str = "restored";
/// Takes the marker's place until the controller has paused tiered storage. It is empty.
#[doc(hidden)]
pub const TIERING_HOLD: &str = "tiering-hold";

/// Whether an operator has marked the directory as restored.
pub fn is_marked(disk: &dyn Disk, data: &Path) -> io::Result<bool> {
    disk.exists(&data.join(FILE_NAME))
}

/// Removes the meta store, which has a copy of the peers' starts, and then the marker. Called once everything else that a restore
/// needs is durable, so that a crash repeats the restore.
pub fn finish(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    for name in disk.list(data)? {
        if meta_number(&name).is_some() {
            disk.remove_dir_all(&data.join(name))?;
        }
    }
    disk.sync_dir(data)?;
    remove_if_there(disk, &data.join(FILE_NAME))?;
    disk.sync_dir(data)
}

/// Whether the directory of a node that has run before has no meta store.
///
/// # Errors
/// If the directory can't be listed.
pub fn has_lost_meta(disk: &dyn Disk, data: &Path) -> io::Result<bool> {
    let names = disk.list(data)?;
    Ok(!names.iter().any(|name| meta_number(name).is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    #[test]
    fn a_numbered_store_is_one_too() {
        let disk = SimDisk::new();
        let data = Path::new("/data");
        disk.create_dir_all(&data.join("state")).unwrap();
        assert!(has_lost_meta(&disk, data).unwrap());
        disk.create_dir_all(&data.join("meta-2")).unwrap();
        assert!(!has_lost_meta(&disk, data).unwrap());
    }
}
