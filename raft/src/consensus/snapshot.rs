//! A replica's snapshot files: the newest and the previous one.
//!
//! A snapshot records the last entry that it covers, with the membership, roll settings and producer table, and the state
//! machine's state if there is one. A state machine's log is purged only up to the previous snapshot, so a damaged newest
//! file only costs a longer replay. A data partition's snapshot can be rebuilt from its journal, so its log is purged up to
//! the newest.
//!
//! Invariants:
//! * A file is written under a temporary name, synced and renamed, so a crash never leaves a partial one.
//! * An invalid file is never deleted, and never causes anything else to be deleted. It is moved to `quarantine/` when a
//!   valid one replaces it.
//! * A valid newest file becomes the previous one; a damaged one never does.
//!
//! This module must not know openraft's engine, or what a state machine's bytes mean.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::envelope;
use openraft::storage::{Snapshot, SnapshotMeta};
use parking_lot::Mutex;

use super::codec::{LogIdWire, optional_log_id_from_wire, optional_log_id_to_wire};
use super::types::{
    LogId, StoredMembership, TypeConfig, decode_membership, encode_membership, log_pos,
};
use crate::datadir::identity::ClusterMark;
use crate::datadir::quarantine::Quarantine;
use crate::disk::{Disk, parent, read_file, read_if_there, replace_file};
use crate::journal::history::{Catalog, ManifestError};
use crate::journal::quarantine::{self, QuarantineReason};
use crate::journal::{LogPos, RollSettings, SnapshotPoint, StartCut, producers};

pub(crate) type SnapshotOf = openraft::alias::SnapshotOf<TypeConfig, Bytes>;
pub(crate) type SnapshotMetaOf = openraft::alias::SnapshotMetaOf<TypeConfig>;

imprint_proto::envelope! {
    /// A snapshot file: the last entry covered, the membership as of that entry, and an encoded [`SnapshotBody`] in `state`.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct SnapshotRecord: version 1, compat 0 {
        last: Option<LogIdWire>,
        membership_at: Option<LogIdWire>,
        membership: Bytes,
        state: Bytes,
        /// The Raft group that owns the file. `u64::MAX` matches any group: in a snapshot sent between nodes, or written by an
        /// older node. Older readers do not check this.
        #[since(1)]
        group: u64 = u64::MAX,
        /// The owner's [`ClusterMark`]. 0 matches any cluster, in the same cases as for `group`.
        #[since(1)]
        cluster: u64 = 0,
    }
}

/// The Raft group and cluster that a snapshot file belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotOwner {
    pub(crate) group: u64,
    pub(crate) cluster: ClusterMark,
}

impl SnapshotOwner {
    pub(crate) const ANY: Self = Self {
        group: u64::MAX,
        cluster: ClusterMark(0),
    };

    fn of(record: &SnapshotRecord) -> Self {
        Self {
            group: record.group,
            cluster: ClusterMark(record.cluster),
        }
    }

    fn matches(self, other: Self) -> bool {
        let nobody = Self::ANY.group;
        let same = self.group == other.group || self.group == nobody || other.group == nobody;
        same && self.cluster.agrees(other.cluster)
    }
}

imprint_proto::envelope! {
    /// The snapshot data that openraft transfers, without its metadata.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct SnapshotBody: version 2, compat 0 {
        next_offset: u64,
        last_stamp_us: u64,
        settings_at: Option<LogIdWire>,
        settings: Bytes,
        machine: Bytes,
        /// The encoded producer table, as of the snapshot's last entry or later. Empty if no idempotent producer has written.
        /// Older readers only ever see it empty, because such producers are enabled only once every node supports them.
        #[since(1)]
        producers: Bytes = Bytes::new(),
        /// The sender's current manifest. Empty without history, and in a file. Older readers only ever see it empty, because
        /// compaction is enabled only once every node supports it.
        #[since(2)]
        manifest: Bytes = Bytes::new(),
    }
}

/// Why a snapshot cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("the snapshot fails validation: {0}")]
    Envelope(#[from] envelope::EnvelopeError),
    #[error("{0}")]
    Membership(#[from] super::types::MembershipError),
    #[error("the snapshot has no valid last log index")]
    NoLastIndex,
    #[error("the snapshot's producer table is invalid: {0}")]
    Producers(#[from] producers::record::TableError),
    #[error("{0}")]
    Manifest(#[from] ManifestError),
    #[error("the snapshot belongs to another Raft group or cluster")]
    WrongOwner,
    #[error("the snapshot holds state machine data, so the log can't be reset to it")]
    UnexpectedMachineState,
    #[error("{0}")]
    Unreadable(#[from] io::Error),
}

/// A decoded snapshot. The state machine's bytes stay opaque.
#[derive(Debug, Clone)]
pub(crate) struct DecodedSnapshot {
    pub(crate) last: LogId,
    pub(crate) membership: StoredMembership,
    pub(crate) next_offset: u64,
    pub(crate) last_timestamp_us: u64,
    pub(crate) settings: Option<(LogPos, RollSettings)>,
    pub(crate) machine_state: Bytes,
    /// See [`crate::journal::Journal::producer_table`].
    pub(crate) producer_table: Bytes,
    /// Only in a snapshot that is sent: the sender's manifest, which covers at least the entries up to `last`.
    pub(crate) manifest: Catalog,
}

impl DecodedSnapshot {
    /// Decodes and validates a snapshot from openraft's metadata and data.
    pub(crate) fn from_openraft(meta: &SnapshotMetaOf, body: Bytes) -> Result<Self, SnapshotError> {
        let body: SnapshotBody = envelope::decode(body)?;
        producers::record::validate(&body.producers)?;
        let settings = match body.settings_at {
            Some(at) => Some((log_pos(&at.log_id()), RollSettings::decode(body.settings)?)),
            None => None,
        };
        // The log continues after the snapshot, so index `u64::MAX` is invalid too.
        let last = meta.last_log_id.filter(|last| last.index < u64::MAX);
        Ok(DecodedSnapshot {
            last: last.ok_or(SnapshotError::NoLastIndex)?,
            membership: meta.last_membership.clone(),
            next_offset: body.next_offset,
            last_timestamp_us: body.last_stamp_us,
            settings,
            machine_state: body.machine,
            producer_table: body.producers,
            manifest: Catalog::decode(body.manifest)?,
        })
    }

    pub(crate) fn from_file(bytes: Bytes, owner: SnapshotOwner) -> Result<Self, SnapshotError> {
        let record: SnapshotRecord = envelope::decode_checked(bytes)?;
        match owner.matches(SnapshotOwner::of(&record)) {
            true => Self::from_record(record),
            false => Err(SnapshotError::WrongOwner),
        }
    }

    fn from_record(record: SnapshotRecord) -> Result<Self, SnapshotError> {
        let membership = decode_membership(record.membership)?;
        let meta = SnapshotMeta {
            last_log_id: optional_log_id_from_wire(record.last),
            last_membership: StoredMembership::new(
                optional_log_id_from_wire(record.membership_at),
                membership,
            ),
        };
        Self::from_openraft(&meta, record.state)
    }

    /// Builds a data partition's snapshot from its journal's snapshot point.
    pub(crate) fn from_snapshot_point(cut: SnapshotPoint) -> Result<Self, SnapshotError> {
        let membership = match cut.membership {
            Some((pos, bytes)) => {
                StoredMembership::new(Some(super::types::log_id(pos)), decode_membership(bytes)?)
            }
            None => StoredMembership::default(),
        };
        Ok(DecodedSnapshot {
            last: super::types::log_id(cut.upto),
            membership,
            next_offset: cut.next_offset,
            last_timestamp_us: cut.last_stamp_us,
            settings: cut.settings,
            machine_state: Bytes::new(),
            producer_table: match crate::planted::Bug::SnapshotWithoutProducers.is_planted() {
                true => Bytes::new(),
                false => cut.producers,
            },
            manifest: Catalog::default(),
        })
    }

    /// The snapshot point that the journal installs to start its log after this snapshot.
    pub(crate) fn to_snapshot_point(&self) -> SnapshotPoint {
        let membership = self.membership.log_id().as_ref().map(|at| {
            let bytes = encode_membership(self.membership.membership());
            (log_pos(at), bytes)
        });
        SnapshotPoint {
            upto: log_pos(&self.last),
            next_offset: self.next_offset,
            last_stamp_us: self.last_timestamp_us,
            membership,
            settings: self.settings,
            producers: self.producer_table.clone(),
        }
    }

    pub(crate) fn snapshot_position(&self) -> SnapshotPosition {
        SnapshotPosition {
            pos: log_pos(&self.last),
            next_offset: self.next_offset,
        }
    }

    fn encode_body(&self) -> Bytes {
        let settings_at = self.settings.map(|(at, _)| LogIdWire {
            term: at.term,
            index: at.index,
        });
        envelope::encode(&SnapshotBody {
            next_offset: self.next_offset,
            last_stamp_us: self.last_timestamp_us,
            settings_at,
            settings: self
                .settings
                .map_or_else(Bytes::new, |(_, settings)| settings.encode()),
            machine: self.machine_state.clone(),
            producers: self.producer_table.clone(),
            manifest: self.manifest.encode(),
        })
    }

    pub(crate) fn encode_file(&self, owner: SnapshotOwner) -> Bytes {
        envelope::encode_checked(&SnapshotRecord {
            last: Some(LogIdWire::from(&self.last)),
            membership_at: optional_log_id_to_wire(self.membership.log_id().as_ref()),
            membership: encode_membership(self.membership.membership()),
            state: self.encode_body(),
            group: owner.group,
            cluster: owner.cluster.0,
        })
    }

    pub(crate) fn into_openraft(self) -> SnapshotOf {
        Snapshot {
            snapshot: self.encode_body(),
            meta: SnapshotMeta {
                last_log_id: Some(self.last),
                last_membership: self.membership,
            },
        }
    }
}

/// Encodes a snapshot in the file format, without an owner, for sending to another node.
pub(crate) fn encode_snapshot(snapshot: &SnapshotOf) -> Bytes {
    let meta = &snapshot.meta;
    envelope::encode_checked(&SnapshotRecord {
        last: optional_log_id_to_wire(meta.last_log_id.as_ref()),
        membership_at: optional_log_id_to_wire(meta.last_membership.log_id().as_ref()),
        membership: encode_membership(meta.last_membership.membership()),
        state: snapshot.snapshot.clone(),
        group: SnapshotOwner::ANY.group,
        cluster: SnapshotOwner::ANY.cluster.0,
    })
}

/// The non-empty producer tables in a replica's readable snapshot files, newest first. Blocks.
pub(crate) fn producer_tables(disk: &dyn Disk, dir: &Path, owner: SnapshotOwner) -> Vec<Bytes> {
    let read = |name: &&str| read_file(disk, &dir.join(name)).ok();
    let files = [NEWEST_FILE_NAME, PREVIOUS_FILE_NAME]
        .iter()
        .filter_map(read);
    let snaps = files.filter_map(|bytes| DecodedSnapshot::from_file(bytes.into(), owner).ok());
    let tables = snaps.map(|snap| snap.producer_table);
    tables.filter(|table| !table.is_empty()).collect()
}

/// Removes the saved producer tables, which no longer fit the log. A start rebuilds the table. Blocks.
pub(crate) fn forget_producers(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    for name in [producers::RECENT_FILE, producers::FILE_NAME] {
        crate::disk::remove_if_there(disk, &dir.join(name))?;
    }
    strip_producer_tables(disk, dir)?;
    disk.sync_dir(dir)
}

/// Does that if a repair has asked for it.
pub(crate) fn forget_outdated_producers(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let mark = dir.join(producers::OUTDATED_FILE);
    // Recovery reports a directory that can't be read.
    if disk.exists(&mark).unwrap_or(false) {
        forget_producers(disk, dir)?;
        disk.remove_file(&mark)?;
        disk.sync_dir(dir)?;
    }
    Ok(())
}

/// Quarantines the snapshots that have the effect of entries from `offset` on. Blocks.
pub(crate) fn set_aside_snapshots_beyond(
    disk: &dyn Disk,
    dir: &Path,
    group: u64,
    offset: u64,
) -> io::Result<()> {
    for path in [NEWEST_FILE_NAME, PREVIOUS_FILE_NAME].map(|name| dir.join(name)) {
        let snapshot = read_if_there(disk, &path)?
            .map(|bytes| DecodedSnapshot::from_file(bytes, SnapshotOwner::ANY));
        if snapshot.is_some_and(|it| it.is_ok_and(|it| it.next_offset > offset)) {
            quarantine::Quarantine::of(disk, dir, group)?
                .move_file(QuarantineReason::AbandonedByOperator, &path)?;
        }
    }
    Ok(())
}

/// Rewrites a replica's valid snapshot files without their producer tables. Blocks.
fn strip_producer_tables(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    for name in [NEWEST_FILE_NAME, PREVIOUS_FILE_NAME] {
        let path = dir.join(name);
        let Some(bytes) = read_if_there(disk, &path)? else {
            continue;
        };
        let Ok(record) = envelope::decode_checked(bytes) else {
            continue;
        };
        let owner = SnapshotOwner::of(&record);
        if let Ok(snap) = DecodedSnapshot::from_record(record).map(|snap| DecodedSnapshot {
            producer_table: Bytes::new(),
            ..snap
        }) {
            replace_file(disk, &path, &[&snap.encode_file(owner)])?;
        }
    }
    Ok(())
}

/// What resetting a data partition's log to a leader's snapshot needs.
pub(crate) struct LogReset {
    pub(crate) manifest: Catalog,
    /// The content of the snapshot file.
    pub(crate) file: Bytes,
    pub(crate) cut: StartCut,
}

/// Decodes a leader's snapshot for a reset of a data partition's log. Fails if the snapshot has state machine data.
pub(crate) fn decode_log_reset_point(snapshot: Bytes) -> Result<LogReset, SnapshotError> {
    let mut snap = DecodedSnapshot::from_file(snapshot, SnapshotOwner::ANY)?;
    if !snap.machine_state.is_empty() {
        return Err(SnapshotError::UnexpectedMachineState);
    }
    let cut = snap.to_snapshot_point();
    Ok(LogReset {
        manifest: std::mem::take(&mut snap.manifest),
        file: snap.encode_file(SnapshotOwner::ANY),
        cut: StartCut {
            upto: cut.upto,
            next_offset: cut.next_offset,
            membership: cut.membership,
            settings: cut.settings,
        },
    })
}

/// The last entry that a snapshot covers, and the offset after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SnapshotPosition {
    pub(crate) pos: LogPos,
    pub(crate) next_offset: u64,
}

/// A snapshot file that is unreadable, invalid or foreign.
#[derive(Debug)]
pub(crate) struct DamagedSnapshot {
    pub(crate) path: PathBuf,
    pub(crate) reason: SnapshotError,
}

/// A replica's snapshot files: the valid ones, newest first, and the unusable ones.
#[derive(Debug, Default)]
pub(crate) struct FoundSnapshots {
    pub(crate) valid: Vec<(PathBuf, DecodedSnapshot)>,
    pub(crate) damaged: Vec<DamagedSnapshot>,
}

pub(crate) const NEWEST_FILE_NAME: &str = "snapshot";
pub(crate) const PREVIOUS_FILE_NAME: &str = "snapshot.before";

/// A replica's newest and previous snapshot files. The methods share one lock, which is held during I/O, so any may block.
#[derive(Debug)]
pub(crate) struct SnapshotFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    owner: SnapshotOwner,
    valid: Mutex<ValidSnapshots>,
}

#[derive(Debug, Default)]
struct ValidSnapshots {
    newest: Option<SnapshotPosition>,
    previous: Option<SnapshotPosition>,
}

impl SnapshotFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path, owner: SnapshotOwner) -> Self {
        SnapshotFiles {
            disk,
            dir: dir.to_owned(),
            owner,
            valid: Mutex::default(),
        }
    }

    /// The position of the newest snapshot, if its file is valid.
    pub(crate) fn newest(&self) -> Option<SnapshotPosition> {
        self.valid.lock().newest
    }

    /// The position of the previous snapshot, if its file is valid.
    pub(crate) fn previous(&self) -> Option<SnapshotPosition> {
        self.valid.lock().previous
    }

    /// Reads both files and remembers which are good.
    pub(crate) fn read_both(&self) -> io::Result<FoundSnapshots> {
        let mut kept = self.valid.lock();
        let mut found = FoundSnapshots::default();
        for (name, place) in [(NEWEST_FILE_NAME, 0), (PREVIOUS_FILE_NAME, 1)] {
            let path = self.dir.join(name);
            let good = match self.read(&path)? {
                None => None,
                Some(Ok(snap)) => {
                    let at = snap.snapshot_position();
                    found.valid.push((path, snap));
                    Some(at)
                }
                Some(Err(reason)) => {
                    let file = path.display();
                    tracing::error!(group = self.owner.group, %file, %reason, "a snapshot can't be used");
                    found.damaged.push(DamagedSnapshot { path, reason });
                    None
                }
            };
            match place {
                0 => kept.newest = good,
                _ => kept.previous = good,
            }
        }
        Ok(found)
    }

    /// `None` if there is no such file.
    fn read(&self, path: &Path) -> io::Result<Option<Result<DecodedSnapshot, SnapshotError>>> {
        Ok(match read_if_there(&*self.disk, path) {
            Ok(bytes) => bytes.map(|bytes| DecodedSnapshot::from_file(bytes, self.owner)),
            Err(error) => Some(Err(error.into())),
        })
    }

    /// Writes `snap` as the newest snapshot, and keeps the former newest as the previous one. Does nothing unless `snap` is
    /// newer.
    pub(crate) fn write(&self, snap: &DecodedSnapshot) -> io::Result<()> {
        let mut kept = self.valid.lock();
        let at = snap.snapshot_position();
        if kept.newest.is_some_and(|newest| newest.pos >= at.pos) {
            return Ok(());
        }
        let (newest, before) = (
            self.dir.join(NEWEST_FILE_NAME),
            self.dir.join(PREVIOUS_FILE_NAME),
        );
        if kept.newest.is_some() {
            if kept.previous.is_none() {
                self.quarantine_file(&before, PREVIOUS_FILE_NAME)?;
            }
            self.disk.rename(&newest, &before)?;
            kept.previous = kept.newest.take();
        } else {
            self.quarantine_file(&newest, NEWEST_FILE_NAME)?;
        }
        replace_file(&*self.disk, &newest, &[&snap.encode_file(self.owner)])?;
        kept.newest = Some(at);
        Ok(())
    }

    /// Writes `snap` as the previous snapshot too. An older one is useless once the log starts at `snap`.
    pub(crate) fn write_previous(&self, snap: &DecodedSnapshot) -> io::Result<()> {
        let mut kept = self.valid.lock();
        let before = self.dir.join(PREVIOUS_FILE_NAME);
        if kept.previous.is_none() {
            self.quarantine_file(&before, PREVIOUS_FILE_NAME)?;
        }
        replace_file(&*self.disk, &before, &[&snap.encode_file(self.owner)])?;
        kept.previous = Some(snap.snapshot_position());
        Ok(())
    }

    /// Moves an unusable snapshot file to quarantine, if it exists.
    fn quarantine_file(&self, path: &Path, name: &str) -> io::Result<()> {
        if !self.disk.exists(path)? {
            return Ok(());
        }
        let data = parent(parent(&self.dir)?)?;
        let what = format!("group-{:020}-{name}", self.owner.group);
        let to = Quarantine::undated(&*self.disk, data).set_aside(path, &what)?;
        tracing::warn!(group = self.owner.group, to = %to.display(), "quarantined a damaged snapshot");
        Ok(())
    }
}
