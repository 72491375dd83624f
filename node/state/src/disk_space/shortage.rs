//! Why a disk with free bytes takes no writes.
//!
//! A file system reports its free inodes, but not a user's quota. So after a write has found no space, a probe repeats it with
//! files of its own, and the disk counts as full until the probe succeeds.

use imprint_raft::disk::{Disk, OpenMode, is_no_space, remove_if_there};
use std::{
    io,
    path::{Path, PathBuf},
};

/// Below this many free inodes the disk counts as full, which leaves some for trims and the next start.
const MIN_FREE_INODES: u64 = 16;
/// More than the one that the reserve file gives back, so that a quota on files shows.
const PROBE_FILES: usize = 4;

/// The numbers are sent between nodes and must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Shortage {
    Inodes = 1,
    Quota = 2,
    Unexplained = 3,
}

impl Shortage {
    pub(super) fn from_number(number: u8) -> Option<Self> {
        match number {
            0 => None,
            1 => Some(Self::Inodes),
            2 => Some(Self::Quota),
            _ => Some(Self::Unexplained),
        }
    }

    pub fn cause(self) -> &'static str {
        match self {
            Self::Inodes => "the file system is out of inodes",
            Self::Quota => "the disk quota is used up",
            Self::Unexplained => "the file system refuses writes although it reports free space",
        }
    }

    /// Checks the count of inodes. Leaving the shortage takes twice the minimum, to avoid flapping. Blocks.
    pub fn of_inodes(
        disk: &dyn Disk,
        dir: &Path,
        before: Option<Self>,
    ) -> io::Result<Option<Self>> {
        Self::of_free_inodes(disk, dir, disk.free_inodes(dir)?, before)
    }

    fn of_free_inodes(
        disk: &dyn Disk,
        dir: &Path,
        free: Option<u64>,
        before: Option<Self>,
    ) -> io::Result<Option<Self>> {
        let needed = match before {
            Some(Self::Inodes) => 2 * MIN_FREE_INODES,
            _ => MIN_FREE_INODES,
        };
        let is_short = match free {
            // Some file systems always report that none is free. A new file shows whether it is true.
            Some(0) => Self::try_files(disk, dir, 1, 0)?.is_some(),
            free => free.is_some_and(|free| free < needed),
        };
        Ok(is_short.then_some(Self::Inodes))
    }

    /// Tries to create a few files, one of them with `bytes`, and removes them. Blocks.
    pub fn probe(disk: &dyn Disk, dir: &Path, bytes: u64) -> io::Result<Option<Self>> {
        Self::try_files(disk, dir, PROBE_FILES, bytes)
    }

    fn try_files(
        disk: &dyn Disk,
        dir: &Path,
        files: usize,
        bytes: u64,
    ) -> io::Result<Option<Self>> {
        let written = probe_paths(dir)
            .take(files)
            .enumerate()
            .try_for_each(|(at, path)| {
                let file = disk.open(&path, OpenMode::Truncate)?;
                match at {
                    0 if bytes > 0 => file.allocate(bytes),
                    _ => Ok(()),
                }
            });
        remove_probe(disk, dir)?;
        match written {
            Ok(()) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::QuotaExceeded => Ok(Some(Self::Quota)),
            Err(error) if is_no_space(&error) => Ok(Some(Self::Unexplained)),
            Err(error) => Err(error),
        }
    }
}

fn probe_paths(dir: &Path) -> impl Iterator<Item = PathBuf> {
    (0..PROBE_FILES).map(move |at| dir.join(format!("reserve.probe-{at}")))
}

/// Removes the probe's files, which a crash may have left. Blocks.
pub fn remove_probe(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    probe_paths(dir).try_for_each(|path| remove_if_there(disk, &path).map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_raft::disk::{SimDisk, sim::Call};
    use io::ErrorKind::{QuotaExceeded, StorageFull};

    #[test]
    fn a_new_file_decides_whether_no_inode_is_free() {
        let (disk, dir) = (SimDisk::new(), Path::new("/data"));
        disk.create_dir_all(dir).unwrap();
        let of = |free| Shortage::of_free_inodes(&disk, dir, free, None).unwrap();
        assert_eq!(
            [Some(0), Some(1), Some(16), None].map(of),
            [None, Some(Shortage::Inodes), None, None]
        );
        disk.set_fault(Some(Box::new(|call, _| {
            (call == Call::Create).then(|| StorageFull.into())
        })));
        assert_eq!(of(Some(0)), Some(Shortage::Inodes));
    }

    #[test]
    fn a_probe_names_what_fails_and_leaves_no_file() {
        let (disk, dir) = (SimDisk::new(), Path::new("/data"));
        disk.create_dir_all(dir).unwrap();
        assert_eq!(Shortage::probe(&disk, dir, 100).unwrap(), None);
        for (failing, file, kind, found) in [
            (
                Call::SetLen,
                "reserve.probe-0",
                QuotaExceeded,
                Shortage::Quota,
            ),
            (
                Call::Create,
                "reserve.probe-1",
                QuotaExceeded,
                Shortage::Quota,
            ),
            (
                Call::SetLen,
                "reserve.probe-0",
                StorageFull,
                Shortage::Unexplained,
            ),
        ] {
            disk.set_fault(Some(Box::new(move |call, path| {
                (call == failing && path.ends_with(file)).then(|| kind.into())
            })));
            assert_eq!(Shortage::probe(&disk, dir, 100).unwrap(), Some(found));
            assert_eq!(Shortage::from_number(found as u8), Some(found));
            assert_eq!(disk.list(dir).unwrap(), Vec::<String>::new());
        }
    }
}
