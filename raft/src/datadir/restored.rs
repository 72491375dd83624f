//! Detects that a data directory may have been restored from a backup.

use std::io;
use std::path::Path;

use super::meta_number;
use crate::disk::Disk;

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
