//! Detects that a data directory was restored from a backup.
//!
//! An operator who restores a whole cluster creates the file `restored` in each directory. Only that makes a node forget its peers'
//! last starts. A missing meta store is weaker evidence: the node then skips terms, which is always safe, but keeps the guard.

use std::io;
use std::path::Path;

use super::meta_number;
use crate::disk::{Disk, ignore_media_error, read_file, remove_if_there, replace_file};

/// The marker's name in the data directory. Its content is ignored.
pub const FILE_NAME: &str = "restored";
/// Takes the marker's place until the controller has paused tiered storage. It is empty.
pub const TIERING_HOLD: &str = "tiering-hold";

/// Has the time of the first start after a restore, in decimal microseconds.
pub(crate) const TIME_FILE_NAME: &str = "restored-at";
/// How long consumer groups are compared with that time, at each start.
const TIME_KEPT_US: u64 = 7 * 24 * 3600 * 1_000_000;

/// When the node first started after a recent restore. Called before the marker is removed.
pub fn first_start_us(disk: &dyn Disk, data: &Path, now_us: u64) -> io::Result<Option<u64>> {
    let path = data.join(TIME_FILE_NAME);
    if is_marked(disk, data)? {
        return replace_file(disk, &path, &[now_us.to_string().as_bytes()]).map(|()| Some(now_us));
    }
    let text = ignore_media_error(read_file(disk, &path))?.unwrap_or_default();
    let time_us = str::from_utf8(&text)
        .ok()
        .and_then(|text| text.parse::<u64>().ok());
    if time_us.is_some_and(|time_us| now_us.saturating_sub(time_us) > TIME_KEPT_US) {
        remove_if_there(disk, &path)?;
    }
    Ok(time_us.map(|time_us| time_us.min(now_us)))
}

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
    fn the_time_of_a_restore_outlasts_restarts_for_a_week() {
        let (disk, data) = (SimDisk::new(), Path::new("/data"));
        disk.create_dir_all(data).unwrap();
        let at = |now_us| first_start_us(&disk, data, now_us).unwrap();
        assert_eq!(at(1), None);
        replace_file(&disk, &data.join(FILE_NAME), &[]).unwrap();
        assert_eq!(at(2), Some(2));
        finish(&disk, data).unwrap();
        let starts = [3, 3 + TIME_KEPT_US, 4 + TIME_KEPT_US];
        assert_eq!(starts.map(at), [Some(2), Some(2), None]);
    }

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
