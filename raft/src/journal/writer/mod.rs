//! The job that writes appended entries to the disk.
//!
//! A journal's appends, rolls, truncations and state log records pass through one queue, in order. Digests and repairs of sealed
//! segments run beside it. Consecutive writes are one commit, which the write-ahead log makes durable (see `wal_writes`) or else a sync
//! of the segment. For that log and for the state log, the job ends and their callback continues it, so no thread waits for another and
//! inline jobs can't deadlock. All other work on files runs on the node's segment threads.
//!
//! # What happens when the disk is full?
//!
//! The step is parked, nothing is acknowledged, and [`crate::disk::SpaceGate`] restarts the job when there may be space.
//! Repeating the write is safe because no sync came between; a sync is never retried. [`Journal::stop_waiting`] or a shutdown
//! fails the waiting appends without ending the process.

mod wal_writes;

use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use imprint_proto::batch::StampedBatch;
use imprint_proto::ids::Offset;

use super::locks::{Guard, STATE};
use super::scan::valid_prefix::hash_of_header;
use super::segment::Segment;
use super::{AppendError, Done, Journal, JournalState, LogPos, journal_failed_error};
use crate::disk::gate::{self, Admission};
use crate::disk::{DiskFile, OpenMode, WriteBehind};
use crate::statelog::Record;

/// Runs when all earlier work is done, and returns the work to do next. May change the log in memory.
pub(super) type PlanFn = Box<dyn FnOnce(&Arc<Journal>) -> io::Result<Vec<Work>> + Send>;
/// A file operation that runs in queue order.
pub(super) type FileOp = Box<dyn FnOnce(&Journal) -> io::Result<()> + Send>;

/// An item in the writer's queue.
pub(super) enum Work {
    /// Write a batch.
    Write {
        segment: Arc<Segment>,
        pos: u64,
        batch: StampedBatch,
    },
    /// Seal the active segment, if there is one, and create the next.
    Roll {
        seal: Option<Arc<Segment>>,
        create: Arc<Segment>,
    },
    /// Append records to the state log, and wait for their sync.
    AppendToStateLog(Vec<Record>),
    /// Run a file operation.
    FileOp(FileOp),
    /// Run one once the write-ahead log has no writes of this journal.
    AfterCheckpoint(FileOp),
    /// Compute more work, which goes to the front of the queue.
    Plan(PlanFn),
    /// Call back once all earlier work is durable.
    Complete(Completion),
}

/// The writer's pending work.
#[derive(Default)]
pub(super) struct WriteQueue {
    work: VecDeque<Work>,
    /// Bytes of batches that are not synced.
    pub unsynced_bytes: u64,
    /// Set while the writer job exists, so that a close waits for the whole queue.
    writer: Option<Admission>,
    /// The step that found the disk full. It is retried before anything else.
    step_awaiting_space: Option<Step>,
}

impl WriteQueue {
    pub fn push(&mut self, work: Work) {
        if let Work::Write { batch, .. } = &work {
            self.unsynced_bytes += batch.len();
        }
        self.work.push_back(work);
    }

    /// Pops the work that joins the current step, and adds the callbacks among it to `finished`. `join` absorbs an item, or
    /// gives it back to end the step.
    fn merge_adjacent_work(
        &mut self,
        mut finished: Vec<Completion>,
        mut join: impl FnMut(Work) -> Option<Work>,
    ) -> Vec<Completion> {
        while let Some(work) = self.work.pop_front() {
            if let Work::Complete(callback) = work {
                finished.push(callback);
            } else if let Some(other) = join(work) {
                self.work.push_front(other);
                break;
            }
        }
        finished
    }

    /// Whether the next step works on files.
    fn needs_thread(&self) -> bool {
        let is_instant =
            |work: &Work| matches!(work, Work::AppendToStateLog(_) | Work::Complete(_));
        self.step_awaiting_space.is_some() || !self.work.front().is_none_or(is_instant)
    }

    fn push_front(&mut self, more: Vec<Work>) {
        for work in more.into_iter().rev() {
            self.work.push_front(work);
        }
    }
}

/// The writer's next action: one or more adjacent queue items, merged.
enum Step {
    Write(GroupCommit),
    Roll {
        seal: Option<Arc<Segment>>,
        create: Arc<Segment>,
    },
    AppendToStateLog(Vec<Record>, Vec<Completion>),
    FileOp(FileOp),
    AfterCheckpoint(FileOp),
    Plan(PlanFn),
    Complete(Vec<Completion>),
}

/// Where the writer job runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Thread {
    /// On its caller's, which must not block.
    Any,
    Segment,
}

/// A callback to run when a step is durable.
pub(super) enum Completion {
    /// Also moves the synced position to this entry and offset.
    Synced {
        upto: Option<LogPos>,
        offset: u64,
        done: Done,
    },
    Callback(Done),
}

impl Completion {
    fn call(self, result: io::Result<()>) {
        match self {
            Self::Synced { done, .. } | Self::Callback(done) => done(result),
        }
    }
}

/// A group commit: contiguous batches of one segment, and the callbacks that wait for their sync.
struct GroupCommit {
    segment: Arc<Segment>,
    pos: u64,
    end: u64,
    batches: Vec<StampedBatch>,
    completions: Vec<Completion>,
}

impl JournalState {
    fn next_step(&mut self, max_bytes: u64) -> Option<Step> {
        if let Some(step) = self.write_queue.step_awaiting_space.take() {
            return Some(step);
        }
        let Some(work) = self.write_queue.work.pop_front() else {
            self.write_queue.writer = None;
            return None;
        };
        Some(match work {
            Work::Write {
                segment,
                pos,
                batch,
            } => Step::Write(self.collect_group_commit(segment, pos, batch, max_bytes)),
            Work::Roll { seal, create } => Step::Roll { seal, create },
            Work::AppendToStateLog(mut records) => {
                let finished =
                    self.write_queue
                        .merge_adjacent_work(Vec::new(), |work| match work {
                            Work::AppendToStateLog(more) => {
                                records.extend(more);
                                None
                            }
                            other => Some(other),
                        });
                Step::AppendToStateLog(records, finished)
            }
            Work::FileOp(act) => Step::FileOp(act),
            Work::AfterCheckpoint(act) => Step::AfterCheckpoint(act),
            Work::Plan(plan) => Step::Plan(plan),
            Work::Complete(first) => {
                Step::Complete(self.write_queue.merge_adjacent_work(vec![first], Some))
            }
        })
    }

    fn collect_group_commit(
        &mut self,
        segment: Arc<Segment>,
        pos: u64,
        batch: StampedBatch,
        max_bytes: u64,
    ) -> GroupCommit {
        let mut end = pos + batch.len();
        let mut batches = vec![batch];
        let finished = self
            .write_queue
            .merge_adjacent_work(Vec::new(), |work| match work {
                Work::Write {
                    segment: target,
                    pos: at,
                    batch,
                } if Arc::ptr_eq(&target, &segment)
                    && at == end
                    && end - pos + batch.len() <= max_bytes =>
                {
                    end += batch.len();
                    batches.push(batch);
                    None
                }
                other => Some(other),
            });
        GroupCommit {
            segment,
            pos,
            end,
            batches,
            completions: finished,
        }
    }

    /// Moves the synced position. Returns the new synced offset if it rose.
    fn advance_synced(&mut self, finished: &[Completion], data_end: Option<u64>) -> Option<u64> {
        let pointers = &mut self.metadata.pointers;
        let before = pointers.synced_offset();
        for one in finished {
            if let Completion::Synced { upto, offset, .. } = one {
                pointers.sync(*upto, Offset(*offset));
            }
        }
        pointers.sync(None, Offset(data_end.unwrap_or(0)));
        let after = pointers.synced_offset();
        (after > before).then_some(after.get())
    }
}

impl Journal {
    /// Admits work to the queue, unless the journal has failed or its owner refuses.
    pub(super) fn admit_to_queue(
        &self,
        inner: &JournalState,
        kind: gate::Work,
    ) -> Result<Admission, AppendError> {
        match &inner.failure_reason {
            Some(reason) => Err(AppendError::Failed(reason.to_string())),
            None => self.owner.admit(kind).map_err(|_| AppendError::Closed),
        }
    }

    /// Starts the writer job unless it is running. The caller must hold no other lock, because the job may run inline.
    pub(super) fn start_writer(
        self: &Arc<Self>,
        mut inner: Guard<'_, STATE, JournalState>,
        admission: Admission,
    ) {
        if inner.write_queue.writer.is_none() {
            inner.write_queue.writer = Some(admission);
            drop(inner);
            self.continue_writer();
        }
    }

    /// Queues work and starts the writer. If the journal has failed or is closed, the work's callbacks get the error instead.
    pub(super) fn enqueue(self: &Arc<Self>, work: Vec<Work>) {
        self.enqueue_as(gate::Work::Log, work);
    }

    fn enqueue_as(self: &Arc<Self>, kind: gate::Work, work: Vec<Work>) {
        let mut inner = self.inner.lock();
        match self.admit_to_queue(&inner, kind) {
            Ok(admission) => {
                work.into_iter().for_each(|w| inner.write_queue.push(w));
                self.start_writer(inner, admission);
            }
            Err(refusal) => {
                drop(inner);
                fail_work(work, &refusal.reason());
            }
        }
    }

    /// Queues work and waits until it is done.
    pub(super) async fn enqueue_and_wait(self: &Arc<Self>, work: Vec<Work>) -> io::Result<()> {
        self.enqueue_and_wait_as(gate::Work::Log, work).await
    }

    pub(super) async fn enqueue_and_wait_as(
        self: &Arc<Self>,
        kind: gate::Work,
        mut work: Vec<Work>,
    ) -> io::Result<()> {
        let (tell, told) = tokio::sync::oneshot::channel();
        let done = Box::new(move |result| drop(tell.send(result)));
        work.push(Work::Complete(Completion::Callback(done)));
        self.enqueue_as(kind, work);
        told.await
            .unwrap_or_else(|_| Err(journal_failed_error("stopped")))
    }

    /// Waits until all earlier appends are synced.
    pub async fn drain(self: &Arc<Self>) -> io::Result<()> {
        match self.owner.admit(gate::Work::Step) {
            Ok(_admission) => self.enqueue_and_wait_as(gate::Work::Step, vec![]).await,
            // The close has waited for them.
            Err(_) => match &self.inner.lock().failure_reason {
                Some(reason) => Err(journal_failed_error(reason)),
                None => Ok(()),
            },
        }
    }

    /// Continues the writer job without blocking. While `WriteQueue::writer` is set, exactly one exists: running, or waiting for a
    /// thread, the state log, the write-ahead log or disk space.
    fn continue_writer(self: &Arc<Self>) {
        self.run_writer(Thread::Any);
    }

    fn run_writer(self: &Arc<Self>, mut thread: Thread) {
        loop {
            let mut inner = self.inner.lock();
            if self.file_for_wal_commit(&inner).is_some() {
                drop(inner);
                let journal = Arc::clone(self);
                return self
                    .owner
                    .wal()
                    .submit(Box::new(move || journal.take_wal_commit()));
            }
            if thread == Thread::Any && inner.write_queue.needs_thread() {
                drop(inner);
                let journal = Arc::clone(self);
                return self
                    .io
                    .run_on_segment_thread(move || journal.run_writer(Thread::Segment));
            }
            let step = inner.next_step(self.cfg.sync_group_bytes);
            drop(inner);
            if step.is_none_or(|step| self.run_step(step).is_break()) {
                return;
            }
            // Other journals get their turn.
            if !self.io.has_free_segment_thread() {
                thread = Thread::Any;
            }
        }
    }

    /// Breaks if a callback will continue the job.
    fn run_step(self: &Arc<Self>, step: Step) -> ControlFlow<()> {
        let result = match step {
            Step::AppendToStateLog(records, finished) => {
                self.append_to_state_log(records, finished);
                return ControlFlow::Break(());
            }
            Step::Write(run) => {
                match self.write_batches(&run) {
                    Ok(file) => self.sync(run, &file),
                    Err(error) if self.io.space.may_pass(&error) => {
                        self.wait_for_disk_space(Step::Write(run), &error);
                        return ControlFlow::Break(());
                    }
                    Err(error) => self.fail(&error.to_string(), run.completions),
                }
                Ok(())
            }
            Step::Roll { seal, create } => match self.roll(seal.as_ref(), &create) {
                Err(error) if self.io.space.may_pass(&error) => {
                    self.wait_for_disk_space(Step::Roll { seal, create }, &error);
                    return ControlFlow::Break(());
                }
                rolled => {
                    if let (Some(sealed), Ok(())) = (&seal, &rolled) {
                        self.spawn_digest_job(sealed);
                    }
                    rolled
                }
            },
            Step::FileOp(act) => act(self),
            Step::AfterCheckpoint(act) => match self.owner.wal().checkpoint_group(self.group) {
                Err(error) if self.io.space.may_pass(&error) && !self.io.has_failed() => {
                    self.wait_for_disk_space(Step::AfterCheckpoint(act), &error);
                    return ControlFlow::Break(());
                }
                checkpointed => checkpointed.and_then(|()| act(self)),
            },
            Step::Plan(plan) => {
                plan(self).map(|more| self.inner.lock().write_queue.push_front(more))
            }
            Step::Complete(finished) => {
                self.complete_synced(finished, None);
                Ok(())
            }
        };
        if let Err(error) = result {
            self.fail(&error.to_string(), Vec::new());
        }
        ControlFlow::Continue(())
    }

    /// Appends records to the state log. Its callback restarts the writer job once they are synced.
    fn append_to_state_log(self: &Arc<Self>, records: Vec<Record>, finished: Vec<Completion>) {
        let journal = Arc::clone(self);
        let then = move |result: io::Result<()>| {
            match result {
                Ok(()) => journal.complete_synced(finished, None),
                Err(error) => journal.fail(&error.to_string(), finished),
            }
            journal.continue_writer();
        };
        self.owner.record(records, Box::new(then));
    }

    /// Parks a step that found the disk full, and ends the job. The space gate restarts it when there may be space.
    fn wait_for_disk_space(self: &Arc<Self>, step: Step, error: &io::Error) {
        self.inner.lock().write_queue.step_awaiting_space = Some(step);
        if self.owner.fails_on_full_disk() || self.io.space.is_closed() {
            return self.fail_on_full_disk(error);
        }
        tracing::debug!(group = self.group, %error, "the journal is waiting for disk space");
        let journal = Arc::clone(self);
        self.io
            .space
            .wait(self.group, move || journal.continue_writer());
        // If `stop_waiting` was called since the check above, it found no waiter to wake, so wake this one now.
        if self.owner.fails_on_full_disk() {
            self.io.space.retry_one(self.group);
        }
    }

    /// Fails the journal and all pending work because the disk is full. Unlike `fail`, this does not end the process.
    fn fail_on_full_disk(self: &Arc<Self>, error: &io::Error) {
        let reason = format!("closed while waiting for disk space: {error}");
        let (_, parked, work) = self.mark_failed_and_drain(&reason);
        self.inner.lock().write_queue.writer = None;
        fail_completions(parked, &reason);
        fail_work(work, &reason);
    }

    /// Stops waiting for disk space: a write that is waiting fails now, and so do later ones that find the disk full.
    pub fn stop_waiting(self: &Arc<Self>) {
        self.owner.stop_waiting();
    }

    /// Whether the writer is waiting for disk space, which holds up all later appends.
    pub(crate) fn is_waiting_for_disk_space(&self) -> bool {
        self.inner.lock().write_queue.step_awaiting_space.is_some()
    }

    /// Makes a commit durable in its segment. Blocks.
    fn sync(self: &Arc<Self>, run: GroupCommit, file: &WriteBehind) {
        let synced = match crate::planted::Bug::AckBeforeSync.is_planted() {
            true => Ok(()),
            false => file.sync_data(),
        };
        let (end, bytes) = (run.end, run.end - run.pos);
        if self.handle_sync_result(run, synced) {
            self.indexer().save_active_beside_writer();
        }
        if file.take_due(end) {
            self.reserve_space(file, end, bytes);
        }
    }

    /// Reports the result of a commit's sync. Returns whether the segment's index should be saved.
    fn handle_sync_result(self: &Arc<Self>, run: GroupCommit, synced: io::Result<()>) -> bool {
        if let Err(error) = synced {
            self.fail(&error.to_string(), run.completions);
            return false;
        }
        {
            let unsynced = &mut self.inner.lock().write_queue.unsynced_bytes;
            *unsynced = unsynced.saturating_sub(run.end - run.pos);
        }
        self.hash_synced(&run.segment, run.pos, &run.batches);
        let is_index_due = self
            .indexer()
            .add_synced(&run.segment, run.pos, &run.batches);
        self.complete_synced(run.completions, run.batches.last());
        is_index_due
    }

    /// Writes a run's batches. On a full disk it retries once if releasing the reserve file frees space.
    fn write_batches(&self, run: &GroupCommit) -> io::Result<Arc<WriteBehind>> {
        let file = self.active_file(&run.segment)?;
        let mut parts: Vec<&[u8]> = Vec::with_capacity(run.batches.len() * 2);
        for batch in &run.batches {
            let (header, blob) = batch.parts();
            parts.push(header);
            parts.push(blob);
        }
        let write = || file.write_all_at(&parts, run.pos);
        let (disk, bytes) = (self.io.disk.as_ref(), run.end - run.pos);
        // The controller deletes topics, and a trim cannot pass a transaction without its marker.
        let is_marker = |batch: &StampedBatch| batch.marker().is_some();
        match self.group == 0 || run.batches.iter().all(is_marker) {
            true => self.io.space.with_reserve(disk, write)?,
            false => self.io.space.with_room(disk, &self.dir, bytes, write)?,
        }
        Ok(file)
    }

    /// The segment's file, open for writing while it is active.
    fn active_file(&self, segment: &Segment) -> io::Result<Arc<WriteBehind>> {
        if let Some(file) = segment.with(|body| body.active_file.clone()) {
            return Ok(file);
        }
        let file = self.io.disk.open(&segment.path(), OpenMode::Write)?;
        Ok(segment.activate(&self.io, file))
    }

    /// Advances the synced position, shrinks the tail cache, and runs the callbacks of the synced entries.
    fn complete_synced(
        self: &Arc<Self>,
        finished: Vec<Completion>,
        written: Option<&StampedBatch>,
    ) {
        if self.io.has_failed() {
            return fail_completions(finished, "the disk has failed");
        }
        let risen = {
            let mut inner = self.inner.lock();
            if let Some(reason) = inner.failure_reason.clone() {
                drop(inner);
                return fail_completions(finished, &reason);
            }
            let risen = inner.advance_synced(&finished, written.map(StampedBatch::next_offset));
            let synced_index = inner.metadata.pointers.synced().map_or(0, |pos| pos.index);
            let committed = inner.metadata.pointers.committed();
            let committed_index = committed.map_or(synced_index, |pos| pos.index);
            inner
                .tail_cache
                .shrink(self.cfg.tail_cache_bytes, synced_index, committed_index);
            risen
        };
        if let Some(synced_offset) = risen {
            let last = written.filter(|batch| batch.next_offset() == synced_offset);
            let last = last.map(|batch| hash_of_header(batch.parts().0));
            self.owner.note_synced(synced_offset, last);
        }
        self.unsynced_bytes_freed.notify_waiters();
        finished.into_iter().for_each(|f| f.call(Ok(())));
    }

    fn roll(&self, seal: Option<&Arc<Segment>>, create: &Segment) -> io::Result<()> {
        if let Some(old) = seal {
            self.seal(old)?;
        }
        let disk = self.io.disk.as_ref();
        let create_new = || match disk.open(&create.path(), OpenMode::CreateNew) {
            // The directory was deleted while the node was running; see `unlinked_files`.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                disk.create_dir_all(&self.dir)?;
                disk.open(&create.path(), OpenMode::CreateNew)
            }
            made => made,
        };
        let file = self.io.space.with_reserve(disk, create_new)?;
        self.io.disk.sync_dir(&self.dir)?;
        let first_commit_bytes = self.unsynced_bytes();
        self.reserve_space(&create.activate(&self.io, file), 0, first_commit_bytes);
        Ok(())
    }

    /// Frees the space and any zeros after the last batch, and syncs the segment, whose bytes are then final.
    fn seal(&self, segment: &Arc<Segment>) -> io::Result<()> {
        // A roll that has found the disk full is repeated.
        if segment.with(|body| body.sealed) {
            return Ok(());
        }
        let file = self.active_file(segment)?;
        file.set_len(segment.len())?;
        file.sync_all()?;
        let plain = Some(file.plain_file());
        segment.with(|body| (body.file, body.active_file, body.sealed) = (plain, None, true));
        self.touch_lru(segment);
        Ok(())
    }

    /// Fails the journal for good and reports a fatal error. All pending and later work gets the error.
    fn fail(self: &Arc<Self>, reason: &str, finished: Vec<Completion>) {
        let (first, parked, work) = self.mark_failed_and_drain(reason);
        if first {
            let what = format!("Raft group {}: {reason}", self.group);
            self.io.fatal(Some(self.group), &what);
        }
        fail_completions(finished.into_iter().chain(parked), reason);
        fail_work(work, reason);
    }

    /// Marks the journal as failed and empties the queue. Returns whether this is the first failure, the parked step's
    /// callbacks, and the queued work.
    fn mark_failed_and_drain(&self, reason: &str) -> (bool, Vec<Completion>, VecDeque<Work>) {
        let taken = {
            let mut inner = self.inner.lock();
            let first = inner.failure_reason.is_none();
            inner.failure_reason.get_or_insert_with(|| reason.into());
            let parked = match inner.write_queue.step_awaiting_space.take() {
                Some(Step::Write(run)) => run.completions,
                _ => Vec::new(),
            };
            (first, parked, std::mem::take(&mut inner.write_queue.work))
        };
        self.unsynced_bytes_freed.notify_waiters();
        taken
    }
}

fn fail_completions(finished: impl IntoIterator<Item = Completion>, reason: &str) {
    finished
        .into_iter()
        .for_each(|f| f.call(Err(journal_failed_error(reason))));
}

fn fail_work(work: impl IntoIterator<Item = Work>, reason: &str) {
    for item in work {
        if let Work::Complete(callback) = item {
            callback.call(Err(journal_failed_error(reason)));
        }
    }
}
