//! Replicas that may have lost acknowledged entries. After a failed write or sync the log's tail on disk is unknown, so
//! the process exits.
//!
//! Before it does, it tries to write a marker with the failed file and the log end of each affected Raft group. The
//! next run reads those tails past the page cache, as after any unclean shutdown. A suspect replica neither campaigns
//! nor votes, since its vote could elect a leader that lacks committed entries. That lasts until:
//!
//! * it has applied an entry at or after its old log end, or one of a later term, whose leader has every committed
//!   entry. A replica that lost nothing and knows its whole log to be committed needs no leader for this; or
//! * the Raft group has no leader, and every voter has said where its log ends. The replica then takes part in
//!   [an election of the longest log](super::longest_log).
//!
//! One of two voters votes and campaigns without either condition. The other has every committed entry, and takes part in every election.
//!
//! A replica whose log was reset to the leader's start offset is suspect too, until it reaches the leader's log end at
//! that time and has caught up with a leader.
//!
//! The marker is removed when no replica is suspect. An unreadable marker makes every replica suspect with an unknown
//! log end: each must hear from a leader and apply what that leader has committed. So does a damaged write-ahead log.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;

use super::eligibility::IneligibleReason;
use super::longest_log::Cause;
use crate::consensus::group::Group;
use crate::consensus::groups::Groups;
use crate::datadir::SUSPECT;
use crate::datadir::suspect::{self as marker, SuspectTail};
use crate::disk::{Io, offloaded};
use crate::journal::LogPos;
use crate::owner::ReplicaOwner;

/// The log end that a suspect replica must reach before it is trusted again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RecoveryTarget {
    end_offset: u64,
    last_entry: LogPos,
}

/// Stands for an unknown log position. It compares greater than every real one, so no applied term exceeds it.
const UNKNOWN_POSITION: LogPos = LogPos {
    term: marker::UNKNOWN,
    index: 0,
};

/// This node's suspect replicas, mirrored in the marker file.
pub(crate) struct SuspectReplicas {
    path: PathBuf,
    failure_description: String,
    recovery_targets: Mutex<BTreeMap<u64, RecoveryTarget>>,
    /// The log ends recorded after disk failures in this run. Locked while the marker is written, because several files may
    /// fail at once, and several replicas may be cleared.
    log_ends_at_failure: Mutex<BTreeMap<u64, SuspectTail>>,
}

impl SuspectReplicas {
    /// Loads the marker that the previous run left. If it is unreadable, every Raft group that `all` returns is suspect.
    pub(crate) fn load(io: &Io, data_dir: &Path, all: impl Fn() -> Vec<u64>) -> Self {
        let path = data_dir.join(SUSPECT);
        let (failed, tails) = match marker::read(io.disk.as_ref(), &path) {
            Ok(None) => (String::new(), BTreeMap::new()),
            Ok(Some(record)) => {
                tracing::warn!(failed = %record.failed, groups = record.groups.len(), "replicas may have lost their log tails: they neither vote nor campaign until they have caught up");
                let tails = record.groups.iter().map(target_from_record);
                (record.failed.clone(), tails.collect())
            }
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "the marker of a failed disk can't be read: every group is suspect");
                let tails = all()
                    .into_iter()
                    .map(|group| (group, RecoveryTarget::UNKNOWN));
                (error.to_string(), tails.collect())
            }
        };
        Self {
            path,
            failure_description: failed,
            recovery_targets: Mutex::new(tails),
            log_ends_at_failure: Mutex::default(),
        }
    }

    /// Whether the replica is suspect, even if it has been allowed to vote again.
    pub(crate) fn is_suspect(&self, group: u64) -> bool {
        self.recovery_targets.lock().contains_key(&group)
    }

    fn recovery_target(&self, group: u64) -> Option<RecoveryTarget> {
        self.recovery_targets.lock().get(&group).copied()
    }

    /// Durably marks a replica as suspect before its log is reset. It stays suspect until its log reaches `end_offset`.
    /// Blocks.
    pub(crate) fn mark_suspect_before_reset(
        &self,
        io: &Io,
        group: u64,
        end_offset: u64,
    ) -> io::Result<()> {
        // The term and index of the log end are unknown, so only the offset counts.
        let tail = RecoveryTarget {
            end_offset,
            last_entry: UNKNOWN_POSITION,
        };
        let _writing = self.log_ends_at_failure.lock();
        let all = {
            let mut tails = self.recovery_targets.lock();
            tails.insert(group, tail);
            let all = tails.iter().map(|(group, tail)| tail.to_record(*group));
            all.collect()
        };
        let failed = match self.failure_description.is_empty() {
            true => "a damaged log was reset".to_owned(),
            false => self.failure_description.clone(),
        };
        marker::write(io.disk.as_ref(), &self.path, failed, all)
    }

    /// Removes a replica from the marker, and deletes the marker if none is left. Blocks.
    fn clear(&self, io: &Io, group: u64) -> io::Result<()> {
        let at_failure = self.log_ends_at_failure.lock();
        if !at_failure.is_empty() {
            return Err(io::Error::other("the disk has failed again"));
        }
        let left: Vec<SuspectTail> = {
            let mut tails = self.recovery_targets.lock();
            tails.remove(&group);
            tails
                .iter()
                .map(|(group, tail)| tail.to_record(*group))
                .collect()
        };
        if left.is_empty() {
            if crate::disk::remove_if_there(io.disk.as_ref(), &self.path)? {
                io.disk.sync_dir(crate::disk::parent(&self.path)?)?;
            }
            return Ok(());
        }
        marker::write(
            io.disk.as_ref(),
            &self.path,
            self.failure_description.clone(),
            left,
        )
    }
}

impl RecoveryTarget {
    /// The log end of every replica when the marker is unreadable, or the write-ahead log was damaged.
    const UNKNOWN: RecoveryTarget = RecoveryTarget {
        end_offset: marker::UNKNOWN,
        last_entry: UNKNOWN_POSITION,
    };

    fn is_of_reset(self) -> bool {
        self.last_entry == UNKNOWN_POSITION && self.end_offset != Self::UNKNOWN.end_offset
    }

    fn cause(self) -> Cause {
        match self {
            Self::UNKNOWN => Cause::UnknownEnd,
            _ if self.is_of_reset() => Cause::Reset,
            _ => Cause::FailedWrite,
        }
    }

    fn max(self, other: RecoveryTarget) -> RecoveryTarget {
        RecoveryTarget {
            end_offset: self.end_offset.max(other.end_offset),
            last_entry: self.last_entry.max(other.last_entry),
        }
    }

    fn to_record(self, group: u64) -> SuspectTail {
        SuspectTail {
            group,
            end_offset: self.end_offset,
            end_term: self.last_entry.term,
            end_index: self.last_entry.index,
        }
    }
}

fn target_from_record(wire: &SuspectTail) -> (u64, RecoveryTarget) {
    let end = LogPos {
        term: wire.end_term,
        index: wire.end_index,
    };
    let tail = RecoveryTarget {
        end_offset: wire.end_offset,
        last_entry: end,
    };
    (wire.group, tail)
}

impl Groups {
    /// Writes the suspect marker before the process exits on a disk failure. `group` owns the failed file; `None` marks all
    /// open replicas, as when the state log fails. Best effort. Blocks.
    pub(crate) fn mark_suspect(&self, group: Option<u64>, failed: &str) {
        let concerned = self
            .all()
            .into_iter()
            .filter(|open| group.is_none_or(|group| open.id == group));
        let mut named = self.suspect_replicas.log_ends_at_failure.lock();
        if named.is_empty() {
            let before = self.suspect_replicas.recovery_targets.lock();
            named.extend(before.iter().map(|(g, tail)| (*g, tail.to_record(*g))));
        }
        for open in concerned {
            let now = RecoveryTarget {
                end_offset: open.journal.next_offset(),
                last_entry: open.journal.last().unwrap_or_default(),
            };
            // A replica that is still suspect from an earlier failure must also reach that earlier log end.
            let before = self.suspect_replicas.recovery_target(open.id);
            let tail = before.map_or(now, |before| before.max(now));
            named.insert(open.id, tail.to_record(open.id));
        }
        let groups = named.values().cloned().collect();
        if let Err(error) = marker::write(
            self.io.disk.as_ref(),
            &self.suspect_replicas.path,
            failed.to_owned(),
            groups,
        ) {
            tracing::warn!(%error, "the marker of the failed disk could not be written");
        }
    }

    /// Stops a newly opened replica from voting and campaigning if it is suspect.
    pub(crate) fn restrict_if_suspect(&self, group: &Group) {
        if self.suspect_replicas.is_suspect(group.id) {
            group.set_ineligible(IneligibleReason::MayHaveLostEntries, true);
        }
    }

    /// Trusts the suspect replicas that have caught up, and lets the others vote where that is safe. Called periodically.
    pub(crate) async fn review_suspect_replicas(&self) {
        let mut in_doubt = Vec::new();
        for group in self.select(|group| self.suspect_replicas.is_suspect(group.id)) {
            let Some(tail) = self.suspect_replicas.recovery_target(group.id) else {
                continue;
            };
            if group.has_recovered(tail) {
                self.clear_suspect(&group).await;
            } else if group.is_one_of_two_voters(tail) {
                group.trust();
            } else {
                in_doubt.push((group, tail.cause()));
            }
        }
        self.compare_logs(in_doubt).await;
    }

    async fn clear_suspect(&self, group: &Group) {
        // Through the owner, so that this can't clear a mark that the replica gets after it has closed.
        self.forget_suspect(group.owner()).await;
        group.trust();
        tracing::info!(group = group.id, "the suspect replica has caught up");
    }

    /// Removes the mark of a replica that has caught up or was deleted.
    pub(crate) async fn forget_suspect(&self, owner: &ReplicaOwner) {
        let group = owner.group();
        if !self.suspect_replicas.is_suspect(group) {
            return;
        }
        let (io, suspects) = (owner.io().clone(), Arc::clone(&self.suspect_replicas));
        let cleared = offloaded(owner.io(), move || suspects.clear(&io, group)).await;
        if let Err(error) = cleared.and_then(|done| done) {
            // The replica will be suspect again after the next start, which only costs time.
            tracing::warn!(%error, "the marker of the failed disk could not be changed");
        }
    }
}

impl Group {
    /// The state log keeps every membership that this replica has acknowledged. Only a reset drops some, and the controller's record
    /// must then agree.
    fn is_one_of_two_voters(&self, tail: RecoveryTarget) -> bool {
        self.with_metrics(|m| m.membership_config.membership().voter_ids().count() == 2)
            && (!tail.is_of_reset() || self.assignments.other_nodes(self.id).len() == 1)
    }

    /// Whether this replica has recovered: it has applied and synced either its log up to `tail` or an entry of a later term.
    /// If `tail` is unknown, it must lead or have caught up with a leader.
    fn has_recovered(&self, tail: RecoveryTarget) -> bool {
        let m = self.metrics.borrow_watched();
        let Some(applied) = m.last_applied else {
            return false;
        };
        let is_up_to_date = m.state == ServerState::Leader || self.has_been_up_to_date(&m);
        if tail.end_offset == RecoveryTarget::UNKNOWN.end_offset {
            return is_up_to_date;
        }
        // Another replica that was reset later may vote for this one, counting on it to be suspect.
        if tail.is_of_reset() && !is_up_to_date {
            return false;
        }
        let applied = crate::consensus::types::log_pos(&applied);
        let held = self
            .journal
            .synced()
            .is_some_and(|synced| synced >= applied);
        let as_long = self.journal.next_offset() >= tail.end_offset;
        held && (applied.term > tail.last_entry.term
            || (applied.index >= tail.last_entry.index && as_long))
    }
}
