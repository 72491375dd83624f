//! The formation record, and the file that it is kept in.

use super::{FormationError, FormationParts, cluster_id::have_one_origin};
use imprint_proto::envelope;
use imprint_raft::datadir::quarantine::Quarantine;
use imprint_raft::disk::{Disk, read_if_file};
use std::path::{Path, PathBuf};

imprint_proto::envelope! {
    /// The members of the cluster and their volumes.
    #[derive(Clone, Debug, PartialEq)]
    pub struct FormationRecord: version 1, compat 0 {
        cluster_id: [u8; 16],
        members: Vec<FoundingMember>,
        /// Counts changes of members and volumes, as the controller does; 0: there was none. An old reader takes the volumes
        /// that it finds here for those that the members came with, and keeps them.
        #[since(1)]
        revision: u64 = 0,
        /// Volumes that may never speak for a member again.
        #[since(1)]
        retired: Vec<[u8; 16]> = Vec::new(),
    }
}

imprint_proto::envelope! {
    /// One member, founding or added. `replica_id` is its replica of the controller group.
    #[derive(Clone, Debug, PartialEq)]
    pub struct FoundingMember: version 1, compat 0 {
        node_id: u64,
        storage_id: [u8; 16],
        address: String,
        replica_id: u64,
        /// The volume above was retired, and no new one has registered yet.
        #[since(1)]
        awaits_volume: bool = false,
        /// Groups below this may have had a replica on a volume that was lost; 0: none was.
        #[since(1)]
        lost_below: u64 = 0,
    }
}

imprint_proto::envelope! {
    /// What a node says of itself when a seed asks.
    #[derive(Clone, Debug, PartialEq)]
    pub struct WhoIsReply: version 2, compat 0 {
        node_id: u64,
        storage_id: [u8; 16],
        address: String,
        seeds: Vec<String>,
        record: Option<FormationRecord>,
        /// The logical version in force, as that node has noted it. An old node runs the first one; an old reader is refused
        /// where it is another.
        #[since(1)]
        active_version: u32 = crate::version::FIRST,
        /// The newest logical version that the node may run. A cluster that is founded by or with an old node spells its id in hex.
        #[since(2)]
        latest_version: u32 = crate::version::FIRST,
    }
}

pub(super) fn record_path(parts: &FormationParts) -> PathBuf {
    parts.data_dir.join("formation")
}

/// The record on disk. Where the identity says which cluster it was, a record that is gone or damaged
/// comes back from a seed; the damaged one is set aside.
pub(super) fn read_record(
    parts: &FormationParts,
) -> Result<Option<FormationRecord>, FormationError> {
    let path = record_path(parts);
    let damaged = |source| FormationError::Damaged {
        path: path.display().to_string(),
        source,
    };
    let disk = &*parts.io.disk;
    let joined = parts.identity.cluster_id.is_some();
    let Some(bytes) = read_if_file(disk, &path).map_err(damaged)? else {
        if joined {
            tracing::warn!(path = %path.display(), "the formation record is missing; fetching it from a seed");
        }
        return Ok(None);
    };
    match envelope::decode_checked::<FormationRecord>(bytes) {
        Ok(record)
            if parts.identity.cluster_id.is_some_and(|id| {
                id != record.cluster_id && have_one_origin(id, record.cluster_id)
            }) =>
        {
            let problem = "`imprint cluster recover` was interrupted and must be run again";
            Err(damaged(std::io::Error::other(problem)))
        }
        Ok(record) => Ok(Some(record)),
        Err(error) if joined => {
            let aside = set_aside(disk, parts, &path).map_err(damaged)?;
            tracing::warn!(
                path = %path.display(), %error, aside = %aside.display(),
                "the formation record is damaged and was quarantined; fetching it from a seed"
            );
            Ok(None)
        }
        Err(error) => Err(damaged(std::io::Error::new(
            std::io::ErrorKind::InvalidData,
            error,
        ))),
    }
}

fn set_aside(disk: &dyn Disk, parts: &FormationParts, path: &Path) -> std::io::Result<PathBuf> {
    let now_us = parts.io.clock.now_micros();
    Quarantine::new(disk, &parts.data_dir, now_us).set_aside(path, "formation")
}
