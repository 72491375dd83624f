//! Confirms that a node has no record left that a leader's pass has erased.
//!
//! | a record's bytes may be in | what shows that they are gone |
//! |---|---|
//! | a segment, or the output of its repair | none begins below the offset of the pass, and the others had no such record |
//! | a history file that the manifest names | the manifest is at least as new as after the pass |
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
use crate::journal::LogPos;

/// These share one pass over the write-ahead log. A caller that runs out of time loses the work for no more.
const GROUPS_AT_A_TIME: usize = 64;

imprint_proto::envelope! {
    /// What a leader has left of a partition, after it removed the records of its topic's erasures.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub struct ErasurePass: version 0, compat 0 {
        /// It covers the erasures up to this id.
        through: u64,
        /// Only files that begin below this offset had such records.
        below: u64,
        /// The last entry of a manifest whose files have none.
        manifest: Option<LogPos>,
    }
}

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
    Clean(Arc<Group>),
    Deleted,
    Waiting(&'static str),
}

/// Checks that this node has only what the pass of each Raft group has left, durably. `replicas` has the ids
/// of the replicas that belong here; the other Raft groups must have no files. Repeating it for a confirmed replica is cheap.
pub async fn confirm_erasure(
    groups: &Groups,
    passes: &BTreeMap<u64, ErasurePass>,
    replicas: &BTreeMap<u64, u64>,
) -> io::Result<ErasureProof> {
    let (ids, mut waiting) = (Vec::from_iter(passes.keys().copied()), None);
    for some in ids.chunks(GROUPS_AT_A_TIME) {
        let (mut to_zero, mut clean) = (BTreeSet::new(), Vec::new());
        for &group in some {
            let replica = replicas.get(&group).copied();
            match check_files(groups, group, replica, passes[&group]).await? {
                Files::ConfirmedBefore => {}
                Files::Clean(replica) => {
                    to_zero.insert(group);
                    clean.push((replica, passes[&group].through));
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
        for (replica, id) in clean {
            replica.history.confirmed_erasure.fetch_max(id, Relaxed);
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
    pass: ErasurePass,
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
    if open.history.confirmed_erasure.load(Relaxed) >= pass.through {
        return Ok(Files::ConfirmedBefore);
    }
    // A replica that lacks the offsets may yet get them as they were.
    if open.commit_offset() < pass.below || open.journal.manifest().last < pass.manifest {
        return Ok(Files::Waiting("is catching up"));
    }
    let directory = Arc::clone(&open.history.directory);
    Ok(
        match directory.run(Directory::first_unnamed).await? < pass.below {
            true => Files::Waiting("has not replaced all older files yet"),
            false => Files::Clean(open),
        },
    )
}
