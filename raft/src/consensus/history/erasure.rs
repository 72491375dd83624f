//! Confirms that a node has no record left that compaction has removed below an offset.
//!
//! | a record's bytes may be in | what shows that they are gone |
//! |---|---|
//! | a segment, or the output of its repair | none begins below the offset |
//! | a history file that the manifest names | a pass has reached the offset, or the first file begins after it |
//! | a replaced or temporary history file | there is none |
//! | the directory of a replica that has moved away | it does not exist |
//! | the write-ahead log, also in frames that a checkpoint has invalidated | they are zeroed, after the files are gone |
//! | the quarantine | nothing: its entries are counted |

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Directory;
use crate::consensus::{Group, Groups};
use crate::datadir::quarantine::Quarantine;
use crate::disk::{offloaded, parent};

/// These share one pass over the write-ahead log. A caller that runs out of time loses the work for no more.
const GROUPS_AT_A_TIME: usize = 64;

/// A node's answer about an erasure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ErasureProof {
    Confirmed {
        /// The entries of the quarantine that may hold the Raft groups' batches.
        quarantined: usize,
    },
    /// The first Raft group that is not confirmed.
    Waiting {
        group: u64,
        /// The end of a sentence about its replica.
        why: &'static str,
    },
}

/// What one Raft group's files show.
enum Files {
    ConfirmedBefore,
    CompactedBelow(Arc<Group>, u64),
    Deleted,
    Waiting(&'static str),
}

/// Checks that each Raft group in `ends` has only compacted records below its offset on this node, durably. `replicas` has the ids
/// of the replicas that belong here; the other Raft groups must have no files. Repeating it for a confirmed replica is cheap.
pub async fn confirm_erasure(
    groups: &Groups,
    ends: &BTreeMap<u64, u64>,
    replicas: &BTreeMap<u64, u64>,
) -> io::Result<ErasureProof> {
    let (ids, mut waiting) = (Vec::from_iter(ends.keys().copied()), None);
    for some in ids.chunks(GROUPS_AT_A_TIME) {
        let (mut to_zero, mut compacted) = (BTreeSet::new(), Vec::new());
        for &group in some {
            let replica = replicas.get(&group).copied();
            match check_files(groups, group, replica, ends[&group]).await? {
                Files::ConfirmedBefore => {}
                Files::CompactedBelow(replica, offset) => {
                    to_zero.insert(group);
                    compacted.push((replica, offset));
                }
                Files::Deleted => _ = to_zero.insert(group),
                Files::Waiting(why) => {
                    waiting.get_or_insert(ErasureProof::Waiting { group, why });
                }
            }
        }
        if !to_zero.is_empty() {
            let (disk, wal) = (
                Arc::clone(&groups.io.disk),
                Arc::clone(&groups.state_log.wal),
            );
            let dir = groups.group_dir(some[0]);
            let zero = move || -> io::Result<()> {
                // A process may have ended between the deletion of a replica and its sync.
                disk.sync_dir(parent(&dir)?)?;
                wal.erase_now(&to_zero)
            };
            offloaded(&groups.io, zero).await??;
        }
        for (replica, offset) in compacted {
            replica.history.erased_below.fetch_max(offset, Relaxed);
        }
    }
    if let Some(waiting) = waiting {
        return Ok(waiting);
    }
    let (disk, data) = (Arc::clone(&groups.io.disk), groups.data_dir.clone());
    let count = move || {
        let quarantine = Quarantine::undated(disk.as_ref(), &data);
        quarantine.count_of(|group| ids.binary_search(&group).is_ok())
    };
    let quarantined = offloaded(&groups.io, count).await??;
    Ok(ErasureProof::Confirmed { quarantined })
}

async fn check_files(
    groups: &Groups,
    group: u64,
    replica: Option<u64>,
    end: u64,
) -> io::Result<Files> {
    if groups.hanging_call(group).is_some() {
        return Ok(Files::Waiting("waits for a disk call"));
    }
    if replica.is_none() {
        let (disk, dir) = (Arc::clone(&groups.io.disk), groups.group_dir(group));
        let exists = offloaded(&groups.io, move || disk.exists(&dir)).await??;
        return Ok(match exists {
            true => Files::Waiting("has moved away, and is not deleted yet"),
            false => Files::Deleted,
        });
    }
    let open = groups.get(group);
    let Some(open) = open.filter(|open| Some(open.replica_id()) == replica) else {
        return Ok(Files::Waiting("is not open"));
    };
    if open.history.erased_below.load(Relaxed) >= end {
        return Ok(Files::ConfirmedBefore);
    }
    // Read before the manifest: a replica that lacks the offsets may yet get them uncompacted.
    let high_watermark = open.commit_offset();
    if high_watermark < end {
        return Ok(Files::Waiting("is catching up"));
    }
    let manifest = open.journal.manifest();
    if manifest.first_uncompacted().is_some_and(|at| at < end) {
        return Ok(Files::Waiting("is not compacted yet"));
    }
    let directory = Arc::clone(&open.history.directory);
    let offset = directory.run(Directory::first_uncompacted).await?;
    Ok(match offset < end {
        true => Files::Waiting("has not replaced all older files yet"),
        false => Files::CompactedBelow(open, offset.min(high_watermark)),
    })
}
