//! Changes other than appends: votes, truncation, purge, trim, close and drop. Snapshots are in [`super::snapshot`].
//!
//! Each passes through the writer's queue, so everything before it is written and synced. Only a drop does not: it waits for
//! the close instead.
//!
//! # Why is a truncation recorded before and after?
//!
//! It removes synced data in several steps, so a crash in the middle would look like data loss. The state log therefore first
//! records the new end, which lowers the synced offset and drops later control entries. Then the files are truncated, and then
//! the completion is recorded. Recovery finishes an interrupted truncation. Appends wait for all three steps, or an old valid
//! batch could reappear after the new end.

use std::io;
use std::sync::Arc;

use imprint_proto::ids::Offset;

use super::index::Indexer;
use super::segment::Segment;
use super::writer::Work;
use super::{Journal, LogPos, VoteRecord};
use crate::disk::{OpenMode, gate, remove_if_there};
use crate::statelog::{CleanStop, PendingTruncation, Record, drop_controls};

impl Journal {
    /// Saves a vote, after everything appended before. Returns when it is synced.
    pub async fn save_vote(self: &Arc<Self>, vote: VoteRecord) -> io::Result<()> {
        self.enqueue_and_wait(vec![Work::AppendToStateLog(vec![Record::Vote {
            group: self.group,
            vote,
        }])])
        .await?;
        self.inner.lock().vote = Some(vote);
        Ok(())
    }

    /// Removes all entries after index `last`, or with `None` all that are not purged. Returns when the truncation is durable.
    /// The caller must not append meanwhile.
    pub async fn truncate_after(self: &Arc<Self>, last: Option<u64>) -> io::Result<()> {
        let (refuse, mut refused) = tokio::sync::oneshot::channel();
        self.enqueue_and_wait(vec![Work::Plan(Box::new(move |journal| {
            // A plan fails only on a read, before it has changed anything. That concerns this replica, not the disk.
            let planned = journal.plan_truncate(last);
            Ok(planned.map_err(|e| refuse.send(e)).unwrap_or_default())
        }))])
        .await?;
        refused.try_recv().map_or(Ok(()), Err)
    }

    /// Records that Raft no longer needs the entries up to `upto`. A segment is deleted only once it is both purged and
    /// trimmed. If `upto` is after the last entry, the end of the log moves there.
    pub async fn purge(self: &Arc<Self>, upto: LogPos) -> io::Result<()> {
        self.enqueue_and_wait(vec![Work::Plan(Box::new(move |journal| {
            // Recovery cannot find the producers of purged entries by itself.
            let mut work = journal.plan_record_has_producers(&mut journal.inner.lock());
            work.extend(journal.plan_purge(upto));
            Ok(work)
        }))])
        .await
    }

    /// Raises the log start offset to `upto`, and deletes the segments below it that are also purged. The active segment stays
    /// until a roll entry closes it. Returns when the new start offset is durable.
    pub async fn trim(self: &Arc<Self>, upto: u64) -> io::Result<()> {
        self.enqueue_and_wait(vec![Work::Plan(Box::new(move |journal| {
            Ok(journal.plan_trim(upto))
        }))])
        .await
    }

    /// Deletes the sidecars of fully trimmed segments. On a full disk that can free enough to record their purge. Blocks.
    pub(crate) fn remove_trimmed_sidecars(&self) -> io::Result<()> {
        let trimmed: Vec<Arc<Segment>> = {
            let inner = self.inner.lock();
            let shape = &inner.metadata;
            let is_trimmed =
                |segment: &&Arc<Segment>| shape.end_offset_of(segment) <= shape.start_offset();
            let trimmed = shape.segments.iter().take_while(is_trimmed);
            trimmed.cloned().collect()
        };
        trimmed
            .iter()
            .try_for_each(|segment| self.remove_sidecars(segment))
    }

    /// Refuses further work, waits for earlier appends and for background jobs, and records a clean shutdown, which lets the
    /// next start skip syncing the active segment. Does nothing more if the journal is closed already.
    pub async fn close(self: &Arc<Self>) -> io::Result<()> {
        let mut closed = Ok(());
        if let Ok(_admission) = self.owner.admit(gate::Work::Log) {
            self.owner.begin_close();
            let plan = Work::Plan(Box::new(|journal| {
                match journal.owner.wal().checkpoint_group(journal.group) {
                    // The write-ahead log keeps the batches, as after a kill.
                    Err(error) if crate::disk::is_no_space(&error) && !journal.io.has_failed() => {
                        return Ok(Vec::new());
                    }
                    checkpointed => checkpointed?,
                }
                journal.indexer().save_active(true);
                Ok(journal.plan_close())
            }));
            let work = vec![Self::relink_work(), plan];
            closed = self.enqueue_and_wait_as(gate::Work::Step, work).await;
        }
        self.owner.close().await;
        closed
    }

    /// Closes the journal and deletes the replica: first its state in the state log, then its directory. After a crash between
    /// the two, the next start quarantines the directory.
    pub async fn drop_group(self: &Arc<Self>) -> io::Result<()> {
        self.owner.close().await;
        self.owner.successor().delete(self.dir.to_path_buf()).await
    }

    fn plan_truncate(self: &Arc<Self>, last: Option<u64>) -> io::Result<Vec<Work>> {
        let (keep, first_base) = {
            let inner = self.inner.lock();
            let shape = &inner.metadata;
            let keep = last.and_then(|index| {
                Some(LogPos {
                    term: shape.term_at(index)?,
                    index,
                })
            });
            let keep = keep.max(shape.pointers.purged());
            if keep >= shape.pointers.last() || last.is_some_and(|index| index >= shape.end_index())
            {
                return Ok(Vec::new());
            }
            (
                keep,
                shape
                    .segments
                    .front()
                    .map_or(shape.next_offset(), |first| first.name.base_offset),
            )
        };
        let end = match keep {
            Some(keep) => self.offset_after(keep.index)?,
            None => Some(first_base),
        };
        let end =
            end.ok_or_else(|| io::Error::other("the end of a truncation is not in the log"))?;
        let kept = self
            .inner
            .lock()
            .metadata
            .segment_by_offset(end.saturating_sub(1))
            .filter(|_| end > first_base);
        let (len, stamp) = match &kept {
            Some(segment) => self.truncation_point(segment, end)?,
            None => (0, 0),
        };
        let gone = {
            let mut inner = self.inner.lock();
            let gone = inner.metadata.truncate_in_memory(keep, end, stamp);
            inner
                .tail_cache
                .truncate(keep.map_or(0, |pos| pos.index + 1));
            inner
                .producers
                .truncate(keep.map_or(0, |pos| pos.index + 1));

            gone
        };
        self.owner.note_synced(end, None);
        for base in self.damage.truncate_to(end) {
            tracing::info!(
                group = self.group,
                base,
                end,
                "a truncation removed a damaged range"
            );
        }
        if let Some(segment) = &kept {
            // A search that met the index's truncated records would rebuild it. One that loads it stops before them.
            segment.with(|body| {
                body.len = len;
                Indexer::forget(body);
            });
        }
        let from_index = keep.map_or(0, |pos| pos.index + 1);
        let cut = PendingTruncation {
            offset: end,
            whole: false,
        };
        let begin = Record::CutBegin {
            group: self.group,
            from_index,
            cut,
            purged: None,
        };
        Ok(vec![
            Work::AppendToStateLog(vec![begin]),
            Self::truncation(gone, kept, len),
            Work::AppendToStateLog(vec![Record::CutDone { group: self.group }]),
            // A truncated batch may have been all that kept the last segment.
            Work::Plan(Box::new(|journal| Ok(journal.plan_due_deletion()))),
        ])
    }

    /// Deletes the segments in `gone`, newest first. Then truncates `kept` to `len` bytes and makes it the active segment.
    pub(super) fn truncation(
        gone: Vec<Arc<Segment>>,
        kept: Option<Arc<Segment>>,
        len: u64,
    ) -> Work {
        Work::AfterCheckpoint(Box::new(move |journal| {
            journal.truncate_files(&gone, kept.as_ref(), len)
        }))
    }

    fn truncate_files(
        &self,
        gone: &[Arc<Segment>],
        kept: Option<&Arc<Segment>>,
        len: u64,
    ) -> io::Result<()> {
        for segment in gone.iter().rev() {
            self.remove_sidecars(segment)?;
            // A segment whose first batch is still queued may have no file yet.
            remove_if_there(self.io.disk.as_ref(), &segment.path())?;
        }
        self.finish_deletion(gone)?;
        let Some(segment) = kept else { return Ok(()) };
        self.invalidate_sidecars(segment)?;
        let file = self.io.disk.open(&segment.path(), OpenMode::Write)?;
        segment.activate(&self.io, Arc::clone(&file));
        file.set_len(len)?;
        file.sync_all()?;
        self.indexer().truncate(segment)
    }

    /// Makes the deletion of these segments durable. With history, their copies in the write-ahead log go too, since
    /// compaction promises to erase values.
    fn finish_deletion(&self, gone: &[Arc<Segment>]) -> io::Result<()> {
        if gone.is_empty() {
            return Ok(());
        }
        if self.has_history() {
            self.owner.wal().erase_group(self.group);
        }
        self.io.disk.sync_dir(&self.dir)
    }

    pub(super) fn plan_purge(&self, upto: LogPos) -> Vec<Work> {
        {
            let mut inner = self.inner.lock();
            if inner
                .metadata
                .pointers
                .purged()
                .is_some_and(|purged| upto.index <= purged.index)
            {
                return Vec::new();
            }
            // Raft purges only committed entries.
            inner.producers.commit(upto);
            if inner.metadata.purge(upto) {
                inner.tail_cache.clear();
            }
        }
        let mut work = vec![Work::AppendToStateLog(vec![Record::Purged {
            group: self.group,
            pos: upto,
        }])];
        work.extend(self.drop_trimmed_and_purged_segments());
        work
    }

    pub(super) fn plan_trim(&self, upto: u64) -> Vec<Work> {
        let start_offset = {
            let mut inner = self.inner.lock();
            if !inner.metadata.pointers.trim(Offset(upto)) {
                return Vec::new();
            }
            inner.metadata.start_offset()
        };
        let mut work = vec![Work::AppendToStateLog(vec![Record::Start {
            group: self.group,
            start_offset,
        }])];
        work.extend(self.drop_trimmed_and_purged_segments());
        work
    }

    /// As [`Journal::drop_trimmed_and_purged_segments`], but plans nothing unless there is such a segment.
    pub(super) fn plan_due_deletion(&self) -> Vec<Work> {
        let is_due = self.inner.lock().metadata.deletable_segment_count() > 0;
        match is_due {
            true => self.drop_trimmed_and_purged_segments(),
            false => Vec::new(),
        }
    }

    /// Removes the segments that are both trimmed and purged, and the control entries that only they needed. Returns the disk
    /// work.
    pub(super) fn drop_trimmed_and_purged_segments(&self) -> Vec<Work> {
        let (gone, below) = {
            let mut inner = self.inner.lock();
            let expired = inner.metadata.deletable_segment_count();
            let gone: Vec<_> = inner.metadata.segments.drain(..expired).collect();
            let below = inner.metadata.first_needed_control();
            drop_controls(&mut inner.metadata.controls, below, |control| &control.kind);
            let segments = &inner.metadata.segments;
            let is_there = |base| segments.iter().any(|s| s.name.base_offset == base);
            self.damage
                .forget_missing_below(inner.metadata.start_offset(), is_there);
            if inner.metadata.segments.is_empty() && !gone.is_empty() {
                return self.plan_delete_all_segments(&mut inner.metadata, gone);
            }
            (gone, below)
        };
        let remove = move |journal: &Self| {
            for segment in &gone {
                journal.remove_sidecars(segment)?;
                remove_if_there(journal.io.disk.as_ref(), &segment.path())?;
            }
            journal.finish_deletion(&gone)
        };
        let records = vec![Record::ControlsDropped {
            group: self.group,
            below,
        }];
        vec![
            Work::AppendToStateLog(records),
            Work::FileOp(Box::new(remove)),
        ]
    }

    fn plan_close(&self) -> Vec<Work> {
        let mut inner = self.inner.lock();
        let mut work = self.plan_save_producers_at_close(&mut inner);
        let active = inner.metadata.segments.back();
        let at = CleanStop {
            segment: active.map_or(inner.metadata.next_offset(), |segment| {
                segment.name.base_offset
            }),
            len: active.map_or(0, |segment| segment.len()),
            next_offset: inner.metadata.next_offset(),
        };
        work.push(Work::AppendToStateLog(vec![Record::CleanStop {
            group: self.group,
            at,
        }]));
        work
    }
}
