//! Append: assigns offsets and timestamps in order, or refuses all the entries.
//!
//! [`stage`] decides from the log's shape and the producer table, without changing the log. It updates the producer table as it
//! goes, because each batch is checked against those before it, and rolls that back on a refusal.

use std::sync::Arc;

use imprint_proto::batch::{AdmittedBatch, StampedBatch};
use imprint_proto::ids::Offset;

use super::log_metadata::LogMetadata;
use super::producers::ProducerTable;
use super::segment::{IndexEntry, Segment, SegmentName};
use super::writer::{Finished, Work};
use super::{
    AppendError, ControlKind, Done, Inner, Journal, LogPos, NewEntry, StoredEntry, Turn,
    VoidOutcome, journal_failed_error,
};
use crate::statelog::{Control, Record};

/// A validated entry, ready to be added to the log.
enum Staged {
    Control { pos: LogPos, kind: ControlKind },
    Data { pos: LogPos, batch: StampedBatch },
}

/// The batch with its offset and timestamp assigned, or the reason for rejecting it.
type StampOutcome = Result<StampedBatch, VoidOutcome>;

/// The end of the log as it will be after the entries staged so far.
struct Cursor<'a> {
    last: Option<LogPos>,
    term: u64,
    next_offset: u64,
    stamp: u64,
    producers: &'a mut ProducerTable,
}

impl Cursor<'_> {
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

    fn take(&mut self, entry: NewEntry, now_us: u64) -> Result<Staged, AppendError> {
        let pos = entry.pos();
        self.check_position(pos)?;
        let staged = match entry {
            NewEntry::Control { kind, .. } => Staged::Control { pos, kind },
            NewEntry::Data { batch, .. } => self.take_stamped(pos, batch)?,
            NewEntry::Admit {
                batch,
                expected_offset,
                turn,
                ..
            } => match self.place(pos, batch, expected_offset, turn, now_us)? {
                Ok(batch) => Staged::Data { pos, batch },
                Err(why) => Staged::Control {
                    pos,
                    kind: ControlKind::Void(why.encode()),
                },
            },
        };
        self.last = Some(pos);
        match &staged {
            Staged::Control { kind, .. } => {
                self.term = pos.term;
                self.producers.record_control(pos.index, kind);
            }
            Staged::Data { batch, .. } => {
                self.next_offset = batch.next_offset();
                self.stamp = batch.base_timestamp();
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

    fn take_stamped(&self, pos: LogPos, batch: StampedBatch) -> Result<Staged, AppendError> {
        self.check_term(pos)?;
        let chained = batch.verify_chain(self.next_offset, self.stamp);
        chained.map_err(|source| AppendError::Batch { pos, source })?;
        Ok(Staged::Data { pos, batch })
    }

    /// Assigns a proposed batch its offset and timestamp, or rejects it. In a pipeline, one rejection rejects all later
    /// batches.
    fn place(
        &self,
        pos: LogPos,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        turn: Option<Turn>,
        now_us: u64,
    ) -> Result<StampOutcome, AppendError> {
        if turn.as_ref().is_some_and(|turn| !turn.is_next_in_order()) {
            return Ok(Err(VoidOutcome::OutOfTurn));
        }
        let placed = self.stamp(pos, batch, expected_offset, now_us)?;
        let is_stored = placed
            .as_ref()
            .map_or_else(VoidOutcome::is_stored, |_| true);
        if let Some(turn) = turn.filter(|_| is_stored) {
            turn.take();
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
                .place_marker(marker, &batch, term, self.next_offset);
        }
        self.producers.check_sequence(stamp, &batch)?;
        self.producers.check_transaction(stamp, &batch, term)?;
        Ok(batch)
    }

    fn stamp(
        &self,
        pos: LogPos,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        now_us: u64,
    ) -> Result<StampOutcome, AppendError> {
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
        let stamped = batch.stamp(next, self.stamp.max(time_us));
        Ok(stamped.map_err(|(_, batch)| VoidOutcome::OffsetOverflow {
            next,
            message_count: batch.message_count(),
        }))
    }
}

fn stage(
    shape: &LogMetadata,
    producers: &mut ProducerTable,
    entries: Vec<NewEntry>,
    now_us: u64,
) -> Result<Vec<Staged>, AppendError> {
    let mut cursor = Cursor {
        last: shape.pointers.last(),
        term: shape.last_term(),
        next_offset: shape.next_offset(),
        stamp: shape.last_stamp,
        producers,
    };
    let staged: Result<Vec<Staged>, AppendError> = entries
        .into_iter()
        .map(|entry| cursor.take(entry, now_us))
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
        let now_us = self.io.clock.now_micros();
        let refused = {
            let mut inner = self.inner.lock();
            if let Some(reason) = inner.failed.clone() {
                Some((
                    AppendError::Failed(reason.to_string()),
                    journal_failed_error(&reason),
                    done,
                ))
            } else if inner.closed {
                Some((AppendError::Closed, journal_failed_error("closed"), done))
            } else {
                let inner = &mut *inner;
                if inner.producer_persistence.is_incomplete()
                    && entries.iter().any(NewEntry::has_producer)
                {
                    return Err(AppendError::ProducersUnknown);
                }
                let staged = stage(&inner.shape, &mut inner.producers, entries, now_us)?;
                for entry in staged {
                    self.install(inner, entry);
                }
                let upto = inner.shape.pointers.last();
                let offset = inner.shape.next_offset();
                inner
                    .queue
                    .push(Work::Finish(Finished::Synced { upto, offset, done }));
                None
            }
        };
        if let Some((error, told, done)) = refused {
            done(Err(told));
            return Err(error);
        }
        self.start();
        Ok(())
    }

    fn install(&self, inner: &mut Inner, entry: Staged) {
        match entry {
            Staged::Control { pos, kind } => self.install_control(inner, pos, kind),
            Staged::Data { pos, batch } => self.install_data(inner, pos, batch),
        }
    }

    /// Schedules a save of the producer table for when `pos` is committed. Must run before a segment is sealed: recovery looks
    /// for producers in sealed segments only if the state log records that there are any.
    fn checkpoint_producers(&self, inner: &mut Inner, pos: LogPos) {
        for work in self.note_producers(inner) {
            inner.queue.push(work);
        }
        inner.producer_persistence.save_at(pos.index);
    }

    fn install_control(&self, inner: &mut Inner, pos: LogPos, kind: ControlKind) {
        if kind.is_roll() {
            self.checkpoint_producers(inner, pos);
        }
        let offset = inner.shape.next_offset();
        inner.shape.push_control(pos, kind.clone());
        inner.tail.push(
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
        inner.queue.push(Work::State(vec![record]));
    }

    fn install_data(&self, inner: &mut Inner, pos: LogPos, batch: StampedBatch) {
        let rolls = inner.shape.rolls(&batch);
        if inner.producer_persistence.count_appended(batch.len()) || rolls {
            self.checkpoint_producers(inner, pos);
        }
        let shape = &mut inner.shape;
        if rolls {
            let name = SegmentName {
                base_offset: batch.base_offset(),
                first_index: pos.index,
                term: pos.term,
            };
            let segment = Arc::new(Segment::new(&self.dir, name));
            segment.with(|body| body.index = Some(Vec::new()));
            let seal = shape.segments.back().cloned();
            shape.segments.push_back(Arc::clone(&segment));
            inner.queue.push(Work::Roll {
                seal,
                create: segment,
            });
        }
        let Some(active) = shape.segments.back().cloned() else {
            return;
        };
        let file_pos = active.len();
        let spot = IndexEntry {
            index: pos.index,
            offset: batch.base_offset(),
            pos: file_pos,
            stamp: batch.base_timestamp(),
        };
        active.with(|body| body.push(spot, batch.len()));
        shape.note_term(pos, batch.base_offset());
        shape.pointers.append(pos, Offset(batch.next_offset()));
        shape.last_stamp = batch.base_timestamp();
        inner.tail.push(
            batch.base_offset(),
            StoredEntry::Data {
                pos,
                batch: batch.clone(),
            },
        );
        inner.queue.push(Work::Write {
            segment: active,
            pos: file_pos,
            batch,
        });
    }
}
