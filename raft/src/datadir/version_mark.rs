//! The version mark of a data directory: of which logical version what was written there may be.
//!
//! `noted` is the newest version that the node has agreed to take part in, `active` the one that it knows to be in force. Both only
//! rise, and are durable before anything of that version is written or heard. A directory without the file is of the first
//! version. A file that can't be read is damage: nobody may guess what the others in the directory mean. What a version is, this
//! module must not know.

use crate::disk::{Disk, read_if_there};
use imprint_proto::envelope;
use std::io;
use std::path::{Path, PathBuf};

/// Name of the file in the data directory.
pub const FILE_NAME: &str = "version";

/// The version of directories without the file.
pub const FIRST: u32 = 1;

imprint_proto::envelope! {
    /// The file's contents.
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct MarkRecord: version 0, compat 0 {
        active: u32,
        noted: u32,
    }
}

/// A data directory's logical versions: the one in force (`active`) and the newest that the node has agreed to (`noted`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    pub active: u32,
    pub noted: u32,
}

impl Default for Mark {
    fn default() -> Self {
        Self {
            active: FIRST,
            noted: FIRST,
        }
    }
}

/// Why the mark can't be used.
#[derive(Debug, thiserror::Error)]
pub enum MarkError {
    #[error("{}: the version mark can't be read: {reason}; put the file back", path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// Reads the mark.
pub fn load(disk: &dyn Disk, data: &Path) -> Result<Mark, MarkError> {
    let path = data.join(FILE_NAME);
    let wrap = |source| MarkError::Io {
        path: path.clone(),
        source,
    };
    let Some(bytes) = read_if_there(disk, &path).map_err(wrap)? else {
        return Ok(Mark::default());
    };
    decode(bytes).map_err(|reason| MarkError::Damaged { path, reason })
}

/// What the file says.
pub(crate) fn decode(bytes: bytes::Bytes) -> Result<Mark, String> {
    let MarkRecord { active, noted } =
        envelope::decode_checked(bytes).map_err(|error| error.to_string())?;
    if active < FIRST || noted < active {
        return Err(format!(
            "version {active} can't be active where {noted} is noted"
        ));
    }
    Ok(Mark { active, noted })
}

/// The file's bytes.
pub fn encode(mark: Mark) -> bytes::Bytes {
    envelope::encode_checked(&MarkRecord {
        active: mark.active,
        noted: mark.noted,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::disk::sim::Loss;

    #[test]
    fn the_mark_is_durable_and_its_absence_is_the_first_version() {
        let (disk, data) = (SimDisk::new(), Path::new("/data"));
        disk.create_dir_all(data).unwrap();
        assert_eq!(load(&disk, data).unwrap(), Mark::default());
        let mark = Mark {
            active: 1,
            noted: 2,
        };
        let path = data.join(FILE_NAME);
        crate::disk::replace_file(&disk, &path, &[&encode(mark)]).unwrap();
        disk.crash(1, Loss::DropAll);
        assert_eq!(load(&disk, data).unwrap(), mark);
        disk.rot(&path, 8).unwrap();
        assert!(matches!(load(&disk, data), Err(MarkError::Damaged { .. })));
    }
}
