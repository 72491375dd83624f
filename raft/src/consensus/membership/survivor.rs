//! Forces a replica of a stopped node to be its Raft group's only voter, after the majority is lost for good.
//!
//! This gives up Raft's guarantees: committed entries that the replica lacks are lost, and uncommitted ones that it has
//! become committed. The caller must first make sure that the node never talks to its former peers again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::batch::{AdmittedBatch, StampedBatch, Ticket};
use openraft::storage::RaftStateMachine;
use tokio::sync::watch;

use super::volume_replacement::VolumeReplacement;
use crate::causes::with_causes;
use crate::consensus::machine::{GroupMachine, Machine, SnapshotThreshold};
use crate::consensus::repair::cut::{append_fence, pending_fence};
use crate::consensus::snapshot::{SnapshotOwner, forget_outdated_producers, producer_tables};
use crate::consensus::store::APPEND_ENTRIES_MAX_BYTES;
use crate::consensus::types::{GroupMembership, ReplicaNode, encode_membership, from_journal};
use crate::disk::{Io, remove_if_there};
use crate::journal::history::index::FileIndex;
use crate::journal::quarantine::QuarantineReason::AbandonedByOperator;
use crate::journal::{
    ControlKind, Journal, JournalConfig, LogPos, NewEntry, ProducerState, RollSettings,
    SegmentInfo, SnapshotPoint, VoteRecord, group_dir,
};
use crate::statelog::StateLog;

/// Clients may know leader epochs that this replica has missed. Its next one is later than those.
const TERMS_SKIPPED: u64 = 1_000;

/// The most bytes that a scan reads at a time.
const SCAN_CHUNK_BYTES: u64 = 4 << 20;

/// A replica that is open without Raft. Its methods may block, also the async ones.
#[derive(Debug)]
pub struct Survivor(Arc<Journal>);

impl Survivor {
    /// Opens the log as a start would. The caller holds the directory's lock.
    pub fn open(
        io: &Io,
        data_dir: &Path,
        state: &Arc<StateLog>,
        group: u64,
        roll: RollSettings,
    ) -> io::Result<Self> {
        let config = JournalConfig {
            segment_bytes: roll.segment_bytes,
            segment_span_us: roll.segment_span_us,
            ..JournalConfig::default()
        };
        let (dir, cluster) = (group_dir(data_dir, group), io.cluster());
        forget_outdated_producers(io.disk.as_ref(), &dir)?;
        let tables = || producer_tables(io.disk.as_ref(), &dir, SnapshotOwner { group, cluster });
        let opened = Journal::open_with(
            io.clone(),
            dir.clone(),
            Arc::clone(state),
            group,
            config,
            &tables,
        );
        let journal = opened.map_err(|error| io::Error::other(with_causes(&error)))?;
        if journal.lacks_manifest() {
            let dir = journal.history_dir();
            let lost = format!(
                "{}: both copies of the manifest are lost or damaged",
                dir.display()
            );
            return Err(io::Error::other(lost));
        }
        Ok(Self(journal))
    }

    /// The offsets in the log and its history, committed or not; `None` if it never got an entry.
    pub fn offsets(&self) -> Option<Range<u64>> {
        let end = self.0.next_offset().max(self.0.manifest().end());
        self.0.last().map(|_| self.0.log_start()..end)
    }

    /// The history files that this replica has not copied yet and can't get from its segments or the bucket, with their offsets.
    pub fn missing_history(&self) -> io::Result<Vec<(Range<u64>, String)>> {
        let (manifest, dir) = (self.0.manifest_at_log_end()?, self.0.history_dir());
        let mut segments = self.0.segments();
        if self.ends_inside_history() {
            segments.clear();
        }
        let mut missing = Vec::new();
        for row in &manifest.rows {
            let holds_row =
                |segment: &SegmentInfo| (segment.base_offset..segment.end_offset) == row.offsets();
            if row.is_uploaded() || row.generation.is_none() && segments.iter().any(holds_row) {
                continue;
            }
            // A compressed file can be made from the plain one.
            if let Some(plain) = manifest.plain_row(row)
                && FileIndex::of_replaced(self.0.io().disk.as_ref(), &dir, &plain)?.is_some()
            {
                continue;
            }
            for (name, _) in row.files() {
                if !self.0.io().disk.exists(&dir.join(&name))? {
                    missing.push((row.offsets(), name));
                }
            }
        }
        Ok(missing)
    }

    /// Whether the manifest came from a leader, and the log had not caught up with it.
    fn ends_inside_history(&self) -> bool {
        self.0.next_offset() < self.0.manifest().end()
    }

    /// Restarts a log that ends inside its history at the history end, since new messages must not reuse those offsets. The
    /// segments go to quarantine. No transaction is open there, so the producers can be forgotten.
    async fn skip_to_history_end(&self) -> io::Result<()> {
        let manifest = self.0.manifest();
        let Some(upto) = manifest.last.filter(|_| self.ends_inside_history()) else {
            return Ok(());
        };
        self.0.quarantine_after(AbandonedByOperator, None)?;
        let last_row_us = manifest.rows.last().map_or(0, |row| row.last_stamp_us);
        let cut = SnapshotPoint {
            upto,
            next_offset: manifest.end(),
            last_stamp_us: last_row_us.max(self.0.last_timestamp_us()),
            membership: self.0.last_membership(upto.index.saturating_sub(1)),
            settings: self.0.last_settings(upto.index.saturating_sub(1)),
            producers: Bytes::new(),
        };
        self.0.install_cut(cut).await
    }

    /// An offset before which every transaction has its marker; `None` if the log never had a transaction.
    pub fn stable_offset(&self) -> Option<u64> {
        let stable = self.0.stable_offset(self.0.next_offset());
        self.0.has_transactions().then(|| stable.unwrap_or(0))
    }

    /// The remembered producers, as of the entries that are known to be committed.
    pub fn producers(&self) -> Vec<ProducerState> {
        self.0.producer_states()
    }

    /// The timestamp of the last batch.
    pub fn last_stamp_us(&self) -> u64 {
        self.0.last_timestamp_us()
    }

    /// An offset at or before the first one with that timestamp.
    pub fn offset_for_time(&self, stamp_us: u64) -> u64 {
        self.0.offset_for_time(stamp_us).unwrap_or(0)
    }

    /// The batch that holds `offset`, unless it is trimmed, in history or damaged.
    pub fn batch_at(&self, offset: u64) -> Option<StampedBatch> {
        self.0.read_stamped(offset, u64::MAX, 1).ok()?.batches.pop()
    }

    /// Visits the batches of the segments from `offset` on, committed or not.
    ///
    /// # Errors
    /// A segment could not be read to its end. The later ones were still visited.
    pub fn scan(&self, offset: u64, visit: &mut dyn FnMut(&StampedBatch)) -> io::Result<()> {
        let mut result = Ok(());
        for segment in self.0.segments() {
            let mut at = offset.max(self.0.start_offset()).max(segment.base_offset);
            while at < segment.end_offset {
                match self
                    .0
                    .read_stamped(at, segment.end_offset, SCAN_CHUNK_BYTES)
                {
                    Ok(read) if read.batches.is_empty() => break,
                    Ok(read) => {
                        read.batches.iter().for_each(&mut *visit);
                        at = read.next_offset;
                    }
                    Err(error) => {
                        result = Err(io::Error::other(with_causes(&error)));
                        break;
                    }
                }
            }
        }
        result
    }

    /// Completes an interrupted snapshot installation. A `machine` with state gets the whole log, committed or not.
    pub async fn replay(&self, machine: Box<dyn Machine>) -> io::Result<()> {
        let never = SnapshotThreshold {
            bytes: u64::MAX,
            entries: u64::MAX,
        };
        let opened = GroupMachine::open(&self.0, machine, never, watch::Sender::new(0)).await;
        let mut machine = opened.map_err(io::Error::other)?;
        let mut next = machine
            .applied_state()
            .await?
            .0
            .map_or(0, |id| id.index + 1);
        let end = self.0.last().map_or(0, |last| last.index + 1);
        while machine.has_state_machine() && next < end {
            let entries = self.0.read(next, end, APPEND_ENTRIES_MAX_BYTES)?;
            if entries.is_empty() {
                return Err(io::Error::other(format!("entry {next} is missing")));
            }
            for entry in entries {
                machine.apply_entry(&from_journal(entry).map_err(io::Error::other)?);
                next += 1;
            }
        }
        Ok(())
    }

    /// Appends a membership of this replica alone, in a new term. `commands` follow it and are committed at once, so
    /// that the next start has applied them before it acts.
    pub async fn take_over(
        &self,
        replica: u64,
        node: ReplicaNode,
        commands: Option<AdmittedBatch>,
    ) -> io::Result<()> {
        self.skip_to_history_end().await?;
        if let Some(fence) = pending_fence(&self.0)? {
            append_fence(&self.0, replica, &fence).await?;
        }
        let last = self.last_log_position()?;
        let voted = self.0.vote().map_or(0, |vote| vote.term);
        let in_manifest = self.0.manifest().last.map_or(0, |pos| pos.term);
        let term = last.term.max(voted).max(in_manifest) + TERMS_SKIPPED;
        let vote = VoteRecord {
            term,
            voted_for: Some(replica),
            committed: false,
        };
        self.0.save_vote(vote).await?;
        let alone = GroupMembership::new(
            vec![BTreeSet::from([replica])],
            BTreeMap::from([(replica, node)]),
        );
        let alone = encode_membership(&alone.map_err(io::Error::other)?);
        let at = |step: u64| LogPos {
            term,
            index: last.index + step,
        };
        let mut entries = vec![
            NewEntry::Control {
                pos: at(1),
                kind: ControlKind::Blank,
            },
            NewEntry::Control {
                pos: at(2),
                kind: ControlKind::Membership(alone),
            },
        ];
        let commits = commands.is_some();
        entries.extend(commands.map(|batch| NewEntry::Admit {
            pos: at(3),
            batch,
            expected_offset: None,
            turn: None,
        }));
        self.0
            .append(entries, Box::new(drop))
            .map_err(io::Error::other)?;
        self.0.drain().await?;
        if commits {
            self.0.note_committed(at(3));
        }
        Ok(())
    }

    /// Appends a batch after [`Survivor::take_over`], and returns its timestamp. A marker needs no coordinator's confirmation.
    pub async fn append(&self, mut batch: AdmittedBatch) -> io::Result<u64> {
        let (mut pos, end) = (self.last_log_position()?, self.0.next_offset());
        pos.index += 1;
        if batch.marker().is_some() {
            batch = batch.with_ticket(Ticket::new(pos.term, end));
        }
        let entry = NewEntry::Admit {
            pos,
            batch,
            expected_offset: None,
            turn: None,
        };
        self.0
            .append(vec![entry], Box::new(drop))
            .map_err(io::Error::other)?;
        self.0.drain().await?;
        Ok(self.0.last_timestamp_us())
    }

    fn last_log_position(&self) -> io::Result<LogPos> {
        let last = self.0.last();
        last.ok_or_else(|| io::Error::other("the log is empty"))
    }

    pub async fn close(self) -> io::Result<()> {
        self.0.close().await
    }

    /// Whether any replica in this data directory may have lost acknowledged entries.
    pub fn has_suspects(io: &Io, data_dir: &Path) -> io::Result<bool> {
        io.disk.exists(&data_dir.join(crate::datadir::SUSPECT))
    }

    /// Ends a volume replacement, which would wait for the lost voters.
    pub fn abandon_renewal(io: &Io, data_dir: &Path) -> io::Result<()> {
        remove_if_there(io.disk.as_ref(), &VolumeReplacement::path(data_dir))?;
        io.disk.sync_dir(data_dir)
    }
}
