//! Append: assigns offsets and timestamps in order, or refuses all the entries.
//!
//! [`stage_entries`] decides from the log's shape and the producer table, without changing the log. It updates the producer table as it
//! goes, because each batch is checked against those before it, and rolls that back on a refusal.

use std::sync::Arc;

use imprint_proto::batch::{AdmittedBatch, StampedBatch};
use imprint_proto::ids::Offset;

use super::index::{Indexer, SegmentIndex};
use super::log_metadata::LogMetadata;
use super::producers::ProducerTable;
use super::segment::{Segment, SegmentName};
use super::writer::{Completion, Work};
use super::{
    AppendError, ControlKind, Done, Journal, JournalState, LogPos, NewEntry, Sequence, StoredEntry,
    VoidOutcome, journal_failed_error,
};
use crate::disk::gate;
use crate::statelog::{Control, Record};

/// A validated entry, ready to be added to the log.
enum StagedEntry {
    Control { pos: LogPos, kind: ControlKind },
    Data { pos: LogPos, batch: StampedBatch },
}

/// The batch with its offset and timestamp assigned, or the reason for rejecting it.
type StampedOrRejected = Result<StampedBatch, VoidOutcome>;

/// The end of the log as it will be after the entries staged so far.
struct StagingCursor<'a> {
    last: Option<LogPos>,
    term: u64,
    next_offset: u64,
    last_timestamp_us: u64,
    producers: &'a mut ProducerTable,
}

impl StagingCursor<'_> {
    fn check_position(&self, found: LogPos) -> Result<(), AppendError> {
        let follows = match self.last {
            None => true,
            Some(last) => last.index.checked_add(1) == Some(found.index) && found.term >= last.term,
        };
        if follows {
            Ok(())
        } else {
            Err(AppendError::NotNext {
                last: self.last,
                found,
            })
        }
    }

    fn stage_entry(&mut self, entry: NewEntry, now_us: u64) -> Result<StagedEntry, AppendError> {
        let pos = entry.pos();
        self.check_position(pos)?;
        let staged = match entry {
            NewEntry::Control { kind, .. } => StagedEntry::Control { pos, kind },
            NewEntry::Data { batch, .. } => self.stage_replicated_batch(pos, batch)?,
            NewEntry::Admit {
                batch,
                expected_offset,
                turn,
                ..
            } => match self.stage_proposed_batch(pos, batch, expected_offset, turn, now_us)? {
                Ok(batch) => StagedEntry::Data { pos, batch },
                Err(why) => StagedEntry::Control {
                    pos,
                    kind: ControlKind::Void(why.encode()),
                },
            },
        };
        self.last = Some(pos);
        match &staged {
            StagedEntry::Control { kind, .. } => {
                self.term = pos.term;
                self.producers.record_control(pos.index, kind);
            }
            StagedEntry::Data { batch, .. } => {
                self.next_offset = batch.next_offset();
                self.last_timestamp_us = batch.base_timestamp();
                self.producers.record(pos.index, batch);
            }
        }
        Ok(staged)
    }

    fn check_term(&self, found: LogPos) -> Result<(), AppendError> {
        if found.term == self.term {
            Ok(())
        } else {
            Err(AppendError::TermNotBegun {
                term: self.term,
                found,
            })
        }
    }

    fn stage_replicated_batch(
        &self,
        pos: LogPos,
        batch: StampedBatch,
    ) -> Result<StagedEntry, AppendError> {
        self.check_term(pos)?;
        let chained = batch.verify_chain(self.next_offset, self.last_timestamp_us);
        chained.map_err(|source| AppendError::Batch { pos, source })?;
        Ok(StagedEntry::Data { pos, batch })
    }

    /// Assigns a proposed batch its offset and timestamp, or rejects it. In a pipeline, one rejection rejects all later
    /// batches.
    fn stage_proposed_batch(
        &self,
        pos: LogPos,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        turn: Option<Sequence>,
        now_us: u64,
    ) -> Result<StampedOrRejected, AppendError> {
        if turn.as_ref().is_some_and(|turn| !turn.is_next_in_order()) {
            return Ok(Err(VoidOutcome::OutOfTurn));
        }
        let placed = self.assign_offset_and_timestamp(pos, batch, expected_offset, now_us)?;
        let is_stored = placed
            .as_ref()
            .map_or_else(VoidOutcome::is_stored, |_| true);
        if let Some(turn) = turn.filter(|_| is_stored) {
            turn.mark_appended();
        }
        Ok(placed)
    }

    /// Runs the sequence and transaction checks. For a transaction marker, fills in the offsets that are only known at append.
    fn check_producer(
        &self,
        batch: AdmittedBatch,
        term: u64,
    ) -> Result<AdmittedBatch, VoidOutcome> {
        let Some(stamp) = batch.producer() else {
            return Ok(batch);
        };
        if let Some(marker) = batch.marker() {
            return self
                .producers
                .build_marker_batch(marker, &batch, term, self.next_offset);
        }
        self.producers.check_sequence(stamp, &batch)?;
        self.producers.check_transaction(stamp, &batch, term)?;
        Ok(batch)
    }

    fn assign_offset_and_timestamp(
        &self,
        pos: LogPos,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        now_us: u64,
    ) -> Result<StampedOrRejected, AppendError> {
        // This check comes first, so that a retry gets its original offsets even though `expected_offset` is stale by now.
        let batch = match self.check_producer(batch, pos.term) {
            Ok(batch) => batch,
            Err(why) => return Ok(Err(why)),
        };
        let next = self.next_offset;
        if let Some(expected) = expected_offset.filter(|expected| *expected != next) {
            return Ok(Err(VoidOutcome::OffsetMismatch { expected, next }));
        }
        self.check_term(pos)?;
        let time_us = batch.restored_timestamp().unwrap_or(now_us);
        let stamped = batch.stamp(next, self.last_timestamp_us.max(time_us));
        Ok(stamped.map_err(|(_, batch)| VoidOutcome::OffsetOverflow {
            next,
            message_count: batch.span(),
        }))
    }
}

fn stage_entries(
    shape: &LogMetadata,
    producers: &mut ProducerTable,
    entries: Vec<NewEntry>,
    now_us: u64,
) -> Result<Vec<StagedEntry>, AppendError> {
    let mut cursor = StagingCursor {
        last: shape.pointers.last(),
        term: shape.last_term(),
        next_offset: shape.next_offset(),
        last_timestamp_us: shape.last_timestamp_us,
        producers,
    };
    let staged: Result<Vec<StagedEntry>, AppendError> = entries
        .into_iter()
        .map(|entry| cursor.stage_entry(entry, now_us))
        .collect();
    if staged.is_err() {
        producers.truncate(shape.end_index());
    }
    staged
}

impl Journal {
    /// Appends entries; they are readable when this returns. `done` is called, maybe before this returns, when all of them
    /// are synced. Never blocks on the disk unless the offload runs jobs inline.
    ///
    /// The first entry of an empty log that was never purged may have any index: Raft begins at 0 or 1.
    ///
    /// # Errors
    /// No entry was appended. `done` is then called only if the journal had already failed or is closed.
    pub fn append(self: &Arc<Self>, entries: Vec<NewEntry>, done: Done) -> Result<(), AppendError> {
        let are_stamped = entries
            .iter()
            .all(|entry| matches!(entry, NewEntry::Data { .. }));
        let now_us = if are_stamped {
            0
        } else {
            self.io.clock.now_micros()
        };
        let mut inner = self.inner.lock();
        let admission = match self.admit_to_queue(&inner, gate::Work::Log) {
            Ok(admission) => admission,
            Err(refusal) => {
                drop(inner);
                done(Err(journal_failed_error(&refusal.reason())));
                return Err(refusal);
            }
        };
        let state = &mut *inner;
        if state.producer_persistence.is_incomplete() && entries.iter().any(NewEntry::has_producer)
        {
            return Err(AppendError::ProducersUnknown);
        }
        let staged = stage_entries(&state.metadata, &mut state.producers, entries, now_us)?;
        for entry in staged {
            self.append_staged(state, entry);
        }
        let (upto, offset) = (state.metadata.pointers.last(), state.metadata.next_offset());
        state
            .write_queue
            .push(Work::Complete(Completion::Synced { upto, offset, done }));
        self.start_writer(inner, admission);
        Ok(())
    }

    fn append_staged(&self, inner: &mut JournalState, entry: StagedEntry) {
        match entry {
            StagedEntry::Control { pos, kind } => self.append_control(inner, pos, kind),
            StagedEntry::Data { pos, batch } => self.append_batch(inner, pos, batch),
        }
    }

    /// Schedules a save of the producer table for when `pos` is committed. Must run before a segment is sealed: recovery looks
    /// for producers in sealed segments only if the state log records that there are any.
    fn schedule_producer_save(&self, inner: &mut JournalState, pos: LogPos) {
        for work in self.plan_record_has_producers(inner) {
            inner.write_queue.push(work);
        }
        inner.producer_persistence.schedule_save_at(pos.index);
    }

    fn append_control(&self, inner: &mut JournalState, pos: LogPos, kind: ControlKind) {
        if kind.is_roll() {
            self.schedule_producer_save(inner, pos);
        }
        let offset = inner.metadata.next_offset();
        inner.metadata.push_control(pos, kind.clone());
        inner.tail_cache.push(
            offset,
            StoredEntry::Control {
                pos,
                kind: kind.clone(),
            },
        );
        let control = Control {
            term: pos.term,
            offset,
            kind,
        };
        let record = Record::Control {
            group: self.group,
            index: pos.index,
            control,
        };
        inner.write_queue.push(Work::AppendToStateLog(vec![record]));
    }

    fn append_batch(&self, inner: &mut JournalState, pos: LogPos, batch: StampedBatch) {
        let rolls = inner.metadata.starts_new_segment(&batch);
        // The log's first batch seals nothing. Its save would double the syncs of the first write to a wide topic.
        let seals = rolls && batch.base_offset() > 0;
        inner.count_for_checkpoint(pos.index, batch.len());
        if inner.producer_persistence.count_appended(batch.len()) || seals {
            self.schedule_producer_save(inner, pos);
        }
        let shape = &mut inner.metadata;
        if rolls {
            let name = SegmentName {
                base_offset: batch.base_offset(),
                first_index: pos.index,
                term: pos.term,
            };
            let segment = Arc::new(Segment::new(&self.dir, name));
            segment.with(|body| Indexer::continue_from(body, SegmentIndex::new(name)));
            let seal = shape.segments.back().cloned();
            shape.segments.push_back(Arc::clone(&segment));
            inner.write_queue.push(Work::Roll {
                seal,
                create: segment,
            });
        }
        let Some(active) = shape.segments.back().cloned() else {
            return;
        };
        let file_pos = active.len();
        active.with(|body| body.push(&batch));
        shape.record_term_start(pos, batch.base_offset());
        shape.pointers.append(pos, Offset(batch.next_offset()));
        shape.last_timestamp_us = batch.base_timestamp();
        inner.tail_cache.push(
            batch.base_offset(),
            StoredEntry::Data {
                pos,
                batch: batch.clone(),
            },
        );
        inner.write_queue.push(Work::Write {
            segment: active,
            pos: file_pos,
            batch,
        });
    }
}
