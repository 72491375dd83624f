//! Snapshots: chooses the [`SnapshotPoint`], and installs a leader's snapshot.
//!
//! All entries up to the snapshot point may be purged. In a partition it lies on a segment boundary or at a roll entry, so that
//! a replica that starts from it creates the same segments as the others.
//!
//! Installing takes several steps and is idempotent. The snapshot's owner repeats it at the next start, which completes an
//! installation that a crash interrupted.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::ids::Offset;

use super::log_metadata::LogMetadata;
use super::segment::Segment;
use super::writer::Work;
use super::{Journal, LogPos, RollSettings};
use crate::statelog::{Control, ControlKind, PendingTruncation, Record};

/// A snapshot point: the last entry that a snapshot covers, and the log's state at that entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotPoint {
    /// The last entry that the snapshot covers.
    pub upto: LogPos,
    /// The offset of the first message after `upto`.
    pub next_offset: u64,
    /// Timestamp of the last batch that the snapshot covers, or a lower bound if that is unknown.
    pub last_stamp_us: u64,
    /// The last membership entry at or before `upto`.
    pub membership: Option<(LogPos, Bytes)>,
    /// The last settings entry at or before `upto`.
    pub settings: Option<(LogPos, RollSettings)>,
    /// The producer table from [`Journal::producer_table`]. It covers the log at least up to `upto`.
    pub producers: Bytes,
}

impl SnapshotPoint {
    /// The membership and settings entries, which must outlive the purge, with their indexes.
    fn retained_control_entries(&self) -> impl Iterator<Item = (u64, Control)> + '_ {
        let membership = self.membership.clone();
        let membership = membership.map(|(pos, bytes)| (pos, ControlKind::Membership(bytes)));
        let settings = self.settings;
        let settings = settings.map(|(pos, settings)| (pos, ControlKind::Settings(settings)));
        membership.into_iter().chain(settings).map(|(pos, kind)| {
            let control = Control {
                term: pos.term,
                offset: self.next_offset,
                kind,
            };
            (pos.index, control)
        })
    }

    fn state_log_records(&self, group: u64) -> Vec<Record> {
        self.retained_control_entries()
            .map(|(index, control)| Record::Control {
                group,
                index,
                control,
            })
            .collect()
    }
}

/// The part of a snapshot point that is known without reading a file.
pub(super) struct SnapshotBoundary {
    last_included: LogPos,
    /// The first offset after `last_included`; `None` if it has to be looked up.
    next_offset: Option<u64>,
    /// The segment that ends at the snapshot point.
    preceding_segment: Option<Arc<Segment>>,
}

impl LogMetadata {
    /// The latest possible snapshot point: just before the last segment that begins at or below the log start offset and whose
    /// first batch is applied, or else the purged position. A fully trimmed log uses its roll entry.
    pub(super) fn snapshot_boundary(&self, applied: Option<LogPos>) -> Option<SnapshotBoundary> {
        let may_go = |segment: &Arc<Segment>| {
            let name = &segment.name;
            let is_applied = applied.is_some_and(|applied| name.first_index <= applied.index);
            name.base_offset <= self.start_offset() && is_applied
        };
        let first = self.segments.partition_point(may_go).checked_sub(1);
        let at_end = self
            .roll_entry_if_fully_trimmed(applied)
            .map(|upto| SnapshotBoundary {
                last_included: upto,
                next_offset: Some(self.next_offset()),
                preceding_segment: self.segments.back().cloned(),
            });
        at_end
            .or_else(|| self.boundary_before(first?))
            .filter(|place| Some(place.last_included) > self.pointers.purged())
            .or_else(|| {
                self.pointers.purged().map(|upto| SnapshotBoundary {
                    last_included: upto,
                    next_offset: None,
                    preceding_segment: None,
                })
            })
    }

    fn boundary_before(&self, n: usize) -> Option<SnapshotBoundary> {
        let name = &self.segments.get(n)?.name;
        let index = name.first_index.checked_sub(1)?;
        let term = self.term_at(index)?;
        Some(SnapshotBoundary {
            last_included: LogPos { term, index },
            next_offset: Some(name.base_offset),
            preceding_segment: n.checked_sub(1).and_then(|n| self.segments.get(n)).cloned(),
        })
    }

    /// The log start offset that the trim entries up to `committed` ask for, capped at the log end offset.
    fn committed_trim_offset(&self, committed: Option<LogPos>) -> u64 {
        let Some(committed) = committed else {
            return 0;
        };
        let trims = self.controls.range(..=committed.index);
        let trims = trims.filter_map(|(_, control)| match control.kind {
            ControlKind::Trim { upto } => Some(upto),
            _ => None,
        });
        trims.max().unwrap_or(0).min(self.next_offset())
    }

    /// The trim and void entries up to `committed`, in order. Only they can change the manifest.
    pub(super) fn trims_and_voids(&self, committed: Option<LogPos>) -> Vec<(LogPos, ControlKind)> {
        let controls = self
            .controls
            .range(..committed.map_or(0, |pos| pos.index + 1));
        let wanted = controls.filter(|(_, control)| {
            matches!(
                control.kind,
                ControlKind::Trim { .. } | ControlKind::Void(_)
            )
        });
        let entry = |(&index, control): (&u64, &Control)| {
            let term = control.term;
            (LogPos { term, index }, control.kind.clone())
        };
        wanted.map(entry).collect()
    }

    /// Raises the log start offset to that of the trim entries up to `committed`. Returns whether it rose.
    pub(super) fn apply_committed_trims(&mut self, committed: Option<LogPos>) -> bool {
        let upto = self.committed_trim_offset(committed);
        self.pointers.trim(Offset(upto))
    }

    /// The last entry of every term within `from..=to`, ending with `to`. Both must be in the log.
    pub fn term_ends(&self, from: LogPos, to: LogPos) -> Vec<LogPos> {
        let mut term = from.term;
        let mut ends = Vec::new();
        let within = |index: u64| from.index < index && index <= to.index;
        for start in self.terms.iter().filter(|start| within(start.index)) {
            ends.push(LogPos {
                term,
                index: start.index - 1,
            });
            term = start.term;
        }
        ends.push(to);
        ends
    }
}

impl Journal {
    /// Carries out committed trims and steps of history without waiting for Raft to apply them. Damage before such an entry
    /// blocks applying it; readers that wait for that damage to be repaired can then continue after the trimmed range.
    pub async fn follow_trims(self: &Arc<Self>) -> io::Result<()> {
        let (entries, upto) = {
            let shape = &self.inner.lock().metadata;
            let committed = shape.pointers.committed();
            // If this log does not have that entry yet, the entries that it does have may still be truncated.
            let in_log = committed.filter(|pos| shape.term_at(pos.index) == Some(pos.term));
            (
                shape.trims_and_voids(in_log),
                shape.committed_trim_offset(committed),
            )
        };
        self.apply_to_manifest(&entries).await?;
        if upto <= self.start_offset() {
            return Ok(());
        }
        self.trim_and_wake_readers(upto).await
    }

    /// As [`Journal::trim`], and wakes the readers that wait for the repair of a range that is now trimmed.
    pub(crate) async fn trim_and_wake_readers(self: &Arc<Self>, upto: u64) -> io::Result<()> {
        self.trim(upto).await?;
        self.damage.notify_waiters();
        Ok(())
    }

    /// The last entry that a snapshot of a data partition would cover now. `applied` is the last entry whose effect is durable.
    pub fn cut_pos(&self, applied: Option<LogPos>) -> Option<LogPos> {
        let place = self.inner.lock().metadata.snapshot_boundary(applied);
        place.map(|place| place.last_included)
    }

    /// The full snapshot point at [`Journal::cut_pos`]. May block to read a segment.
    pub fn cut(&self, applied: Option<LogPos>) -> io::Result<Option<SnapshotPoint>> {
        let place = self.inner.lock().metadata.snapshot_boundary(applied);
        let Some(place) = place else {
            return Ok(None);
        };
        let next_offset = match place.next_offset {
            Some(offset) => offset,
            None => self
                .offset_after(place.last_included.index)?
                .unwrap_or_else(|| self.start_offset()),
        };
        // A read error is ignored: this segment is about to be deleted and may be damaged.
        let stamp = place
            .preceding_segment
            .and_then(|segment| self.end_of_batch(&segment, next_offset).ok())
            .map(|(_, stamp)| stamp);
        let stamp = stamp.unwrap_or_else(|| {
            let shape = &self.inner.lock().metadata;
            match next_offset == shape.next_offset() {
                true => shape.last_timestamp_us,
                false => shape.purged_timestamp_us,
            }
        });
        Ok(Some(SnapshotPoint {
            upto: place.last_included,
            next_offset,
            last_stamp_us: stamp,
            membership: self.last_membership(place.last_included.index),
            settings: self.last_settings(place.last_included.index),
            producers: self.producer_table(place.last_included),
        }))
    }

    /// Whether the entry at `pos` is in this log, or at or before its purged position.
    pub fn holds(&self, pos: LogPos) -> bool {
        let inner = self.inner.lock();
        inner
            .metadata
            .pointers
            .purged()
            .is_some_and(|purged| purged >= pos)
            || inner.metadata.term_at(pos.index) == Some(pos.term)
    }

    /// The last entry of every term within `from..=to`, and `to` itself. Reads no file.
    pub fn term_ends(&self, from: LogPos, to: LogPos) -> Vec<LogPos> {
        self.inner.lock().metadata.term_ends(from, to)
    }

    /// The term and index of the entry at `index`, if it is a batch and is not purged. Reads no file.
    pub fn data_pos(&self, index: u64) -> Option<LogPos> {
        let inner = self.inner.lock();
        let shape = &inner.metadata;
        if index < shape.first_index() || shape.controls.contains_key(&index) {
            return None;
        }
        let term = shape.term_at(index)?;
        Some(LogPos { term, index })
    }

    /// Sets a lower bound for future batch timestamps. Needed when the log starts from a snapshot and has no batch yet.
    pub fn note_stamp(&self, stamp_us: u64) {
        let mut inner = self.inner.lock();
        inner.metadata.last_timestamp_us = inner.metadata.last_timestamp_us.max(stamp_us);
        inner.metadata.purged_timestamp_us = inner.metadata.purged_timestamp_us.max(stamp_us);
    }

    /// Timestamp of the last batch in microseconds; 0 if there never was one.
    pub(crate) fn last_timestamp_us(&self) -> u64 {
        self.inner.lock().metadata.last_timestamp_us
    }

    /// Installs a snapshot point. If the log has the entry `cut.upto`, it is purged up to there; otherwise it is emptied.
    /// Calling this again completes an interrupted installation.
    pub async fn install_cut(self: &Arc<Self>, cut: SnapshotPoint) -> io::Result<()> {
        self.enqueue_and_wait(vec![Work::Plan(Box::new(move |journal| {
            Ok(journal.plan_snapshot_install(&cut))
        }))])
        .await
    }

    fn plan_snapshot_install(&self, cut: &SnapshotPoint) -> Vec<Work> {
        if self.holds(cut.upto) {
            let mut work = self.plan_restore_controls(cut);
            let noted = self.load_producers_from_snapshot(&mut self.inner.lock(), cut);
            work.extend(noted.map(|record| Work::AppendToStateLog(vec![record])));
            // The snapshot may cover a trim that this replica has appended and will now never apply.
            let trimmed = self
                .inner
                .lock()
                .metadata
                .committed_trim_offset(Some(cut.upto));
            work.extend(self.plan_trim(trimmed));
            work.extend(self.plan_purge(cut.upto));
            return work;
        }
        let (gone, noted): (Vec<_>, _) = {
            let mut inner = self.inner.lock();
            inner.producers.truncate(0);
            let noted = self.load_producers_from_snapshot(&mut inner, cut);
            inner.metadata.purged_timestamp_us = cut.last_stamp_us;
            inner.metadata.pointers.reset(Offset(cut.next_offset));
            let gone = inner
                .metadata
                .truncate_in_memory(None, cut.next_offset, cut.last_stamp_us);
            let below = std::mem::take(&mut inner.metadata.segments);

            inner.metadata.purge(cut.upto);
            inner.metadata.purged_past_end = None;
            inner
                .metadata
                .controls
                .extend(cut.retained_control_entries());
            inner.metadata.refresh_roll_settings();
            inner.tail_cache.clear();

            (below.into_iter().chain(gone).collect(), noted)
        };
        self.damage.truncate_to(0);
        self.owner.note_synced(cut.next_offset, None);
        let whole = PendingTruncation {
            offset: cut.next_offset,
            whole: true,
        };
        let group = self.group;
        let begin = Record::CutBegin {
            group,
            from_index: 0,
            cut: whole,
            purged: Some(cut.upto),
        };
        let records = std::iter::once(begin).chain(cut.state_log_records(group));
        let records = records.chain(noted).collect();
        vec![
            Work::AppendToStateLog(records),
            Self::truncation(gone, None, 0),
            Work::AppendToStateLog(vec![Record::CutDone { group }]),
        ]
    }

    /// Restores the snapshot's membership and settings entries if a crash lost them right after the log was emptied. Applies
    /// only while nothing has been appended since.
    fn plan_restore_controls(&self, cut: &SnapshotPoint) -> Vec<Work> {
        let mut inner = self.inner.lock();
        let shape = &mut inner.metadata;
        let empty_at_cut = shape.pointers.purged() == Some(cut.upto)
            && shape.pointers.last() == shape.pointers.purged();
        let complete = cut
            .retained_control_entries()
            .all(|(index, _)| shape.controls.contains_key(&index));
        if !empty_at_cut || complete {
            return Vec::new();
        }
        shape.controls.extend(cut.retained_control_entries());
        shape.refresh_roll_settings();
        vec![Work::AppendToStateLog(cut.state_log_records(self.group))]
    }
}
