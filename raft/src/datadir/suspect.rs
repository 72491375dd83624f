//! The file `suspect`, which names the replicas that may have lost acknowledged entries.

use std::io;
use std::path::Path;

use imprint_proto::envelope;

use super::SUSPECT;
use crate::disk::{Disk, read_if_there, replace_file};

imprint_proto::envelope! {
    /// The contents of the `suspect` marker file.
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct SuspectRecord: version 0, compat 0 {
        /// A description of the failure, for logs.
        failed: String,
        groups: Vec<SuspectTail>,
    }
}

imprint_proto::envelope! {
    /// The log end of one suspect replica at the time of the failure.
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct SuspectTail: version 0, compat 0 {
        group: u64,
        end_offset: u64,
        end_term: u64,
        end_index: u64,
    }
}

/// Stands for an end offset or term that is not known.
pub(crate) const UNKNOWN: u64 = u64::MAX;

pub(crate) fn read(disk: &dyn Disk, path: &Path) -> io::Result<Option<SuspectRecord>> {
    let Some(bytes) = read_if_there(disk, path)? else {
        return Ok(None);
    };
    let record = envelope::decode_checked(bytes);
    let record = record.map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.to_string()))?;
    Ok(Some(record))
}

pub(crate) fn write(
    disk: &dyn Disk,
    path: &Path,
    failed: String,
    groups: Vec<SuspectTail>,
) -> io::Result<()> {
    let bytes = envelope::encode_checked(&SuspectRecord { failed, groups });
    replace_file(disk, path, &[&bytes])
}

/// Durably marks these Raft groups as suspect, with unknown log ends. The stricter mark of a reset log stays.
pub(crate) fn add(disk: &dyn Disk, data: &Path, failed: &str, groups: &[u64]) -> io::Result<()> {
    let path = data.join(SUSPECT);
    let mut tails = match read(disk, &path) {
        // An unreadable marker names every Raft group.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(()),
        record => record?.map_or_else(Vec::new, |record| record.groups),
    };
    tails.retain(|tail| tail.end_term == UNKNOWN || !groups.contains(&tail.group));
    for &group in groups {
        if tails.iter().all(|tail| tail.group != group) {
            tails.push(SuspectTail {
                group,
                end_offset: UNKNOWN,
                end_term: UNKNOWN,
                end_index: 0,
            });
        }
    }
    write(disk, &path, failed.to_owned(), tails)
}
