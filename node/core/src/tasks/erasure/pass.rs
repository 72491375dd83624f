//! The erasure duty: on each partition that this node leads, rewrites the files that have a key of its topic's running erasures.
//!
//! ```text
//! scan the log ─▶ adopt the segments up to the last find ─▶ replace each file with a find ─▶ report the pass
//! ```
//!
//! It reads as a client does, so files in the bucket need nothing of their own. A new leader scans again, and finds what is left.

use crate::{
    Core,
    duties::{Deletion, Work},
    routing::leader::confirm_leader,
    tasks::patrol::{Duty, DutyError, VISIT_EVERY, Visit, Visits},
};
use async_trait::async_trait;
use imprint_node_base::version::LASTING_ERASURE;
use imprint_node_state::{
    backend::{History, ReadError},
    compaction::{PassError, Rewrite, Slice},
    controller::{
        ControllerState, TopicRecord,
        erasures::Marks,
        settings::{Settings, may_have_history},
    },
};
use imprint_proto::batch::StampedBatch;
use imprint_raft::{
    consensus::history::{ErasurePass, FileWriter, StepError},
    disk::offloaded,
    journal::history::{Row, Step},
};
use std::{io, ops::Range, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

const READ_BYTES: u64 = 2 << 20;
const CONFIRMED_WITHIN: Duration = Duration::from_secs(5);

/// Keeps a scan's result while the rest fails or waits.
#[derive(Default)]
pub(super) struct Erase(Option<Scan>);

struct Scan {
    marks: Arc<Marks>,
    /// The highest id of the erasures that `marks` has.
    through: u64,
    unread: Range<u64>,
    /// An offset in each file that has a key, ascending.
    finds: Vec<u64>,
    /// As [`ErasurePass::below`], once all is read.
    below: Option<u64>,
}

struct Pass<'a> {
    visit: &'a Visit<'a>,
    history: &'a dyn History,
    term: u64,
}

#[async_trait]
impl Duty for Erase {
    const WORK: Work = Work::Erase;
    const VISITS_FOLLOWERS: bool = false;

    fn covers(settings: &Settings) -> bool {
        may_have_history(settings)
    }

    fn has_work(state: &ControllerState, topic: &TopicRecord) -> bool {
        state.versions.is_on(LASTING_ERASURE) && state.erasures_in(topic.topic_id).next().is_some()
    }

    fn observe(core: &Core, visits: &Visits<'_>) {
        let mut passes = core.node.duties.erasures.passes.lock();
        passes.retain(|group, _| visits.contains_key(group));
    }

    async fn run(&mut self, visit: &Visit<'_>) -> Result<Duration, DutyError> {
        let (state, board) = (visit.core.controller(), &visit.core.node.duties.erasures);
        let last = state
            .erasures_in(visit.topic.topic_id)
            .last()
            .map_or(0, |(id, _)| id);
        let Some(history) = visit
            .replica
            .history()
            .filter(|_| board.pass_of(visit.group).through < last)
        else {
            return Ok(VISIT_EVERY);
        };
        let term = history.leader_term().ok_or(StepError::NotLeader)?;
        let scan = match &mut self.0 {
            Some(scan) => scan,
            none => {
                let confirmed =
                    confirm_leader(visit.replica.as_ref(), Instant::now() + CONFIRMED_WITHIN).await;
                confirmed.map_err(|_| StepError::NotLeader)?;
                let (marks, through) = state.marks_of(visit.topic.topic_id, visit.index);
                // A restored log may end sooner.
                let unread = 0..marks.end().min(visit.replica.offsets().commit);
                none.insert(Scan {
                    marks: Arc::new(marks),
                    through,
                    unread,
                    finds: Vec::new(),
                    below: None,
                })
            }
        };
        let pass = Box::pin(
            Pass {
                visit,
                history,
                term,
            }
            .run(scan),
        )
        .await?;
        board.passes.lock().insert(visit.group, pass);
        self.0 = None;
        Ok(VISIT_EVERY)
    }
}

impl Pass<'_> {
    async fn run(self, scan: &mut Scan) -> Result<ErasurePass, DutyError> {
        self.scan(scan).await?;
        // What is trimmed can no longer be read, so its segment must go or become a history file, which can.
        let (start, found) = (self.visit.replica.offsets().start, scan.finds.last());
        let below = *scan
            .below
            .get_or_insert(start.max(found.map_or(0, |offset| offset + 1)));
        self.adopt_below(below).await?;
        while let Some(&offset) = scan.finds.last() {
            if let Some(row) = self.history.manifest().row_at(offset) {
                self.rewrite(row, &scan.marks).await?;
            }
            scan.finds.pop();
        }
        if let Some(first) = self.history.manifest().rows.first()
            && self.may_have_trimmed(first, &scan.marks).await
        {
            self.rewrite(first, &scan.marks).await?;
        }
        let manifest = self.history.manifest();
        Ok(ErasurePass {
            through: scan.through,
            below: below.max(manifest.end()),
            manifest: manifest.last,
        })
    }

    fn is_wanted(&self) -> bool {
        self.visit.topic_is_now(|_| true) && self.visit.core.compaction.why_held().is_none()
    }

    /// Some batches from the start of `offsets`, within the node's rate limit. The inner error is the log's start, if that is later.
    async fn read(
        &self,
        offsets: Range<u64>,
    ) -> Result<Result<(Vec<StampedBatch>, u64), u64>, DutyError> {
        if self.history.leader_term() != Some(self.term) || !self.is_wanted() {
            return Err(StepError::NotWanted.into());
        }
        let read = match self
            .visit
            .replica
            .read(offsets.start, offsets.end, READ_BYTES)
            .await
        {
            Ok(read) if read.next_offset > offsets.start => read,
            Ok(_) => return Err(unreadable(format!("no batch has offset {}", offsets.start))),
            Err(ReadError::BelowStart { start, .. }) if start > offsets.start => {
                return Ok(Err(start));
            }
            Err(error) => return Err(unreadable(error)),
        };
        let (limits, bytes) = (
            &self.visit.core.node.read_limits,
            read.batches.iter().map(StampedBatch::len).sum(),
        );
        if let Some(pause) = limits.adoption_to_compact.charge(bytes) {
            sleep(pause).await;
        }
        Ok(Ok((read.batches, read.next_offset)))
    }

    async fn offloaded<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PassError> {
        Ok(offloaded(self.history.local_journal().io(), job).await?)
    }

    async fn scan(&self, scan: &mut Scan) -> Result<(), DutyError> {
        let replica = &self.visit.replica;
        while !scan.unread.is_empty() {
            // A read stays within one file, and one find is enough for that.
            let from = scan.unread.start;
            let file_end = replica
                .oldest_segments(from, 1)
                .0
                .first()
                .map_or(u64::MAX, |it| it.end_offset);
            // An end from another log may lie within a batch.
            let (batches, next) = match self
                .read(from..file_end.min(replica.offsets().commit))
                .await?
            {
                Ok(read) => read,
                Err(start) => {
                    scan.unread.start = start;
                    continue;
                }
            };
            let marks = Arc::clone(&scan.marks);
            let is_found = self.offloaded(move || touches(&marks, batches.into_iter().map(Ok)));
            scan.unread.start = match is_found.await?.map_err(unreadable)? {
                true => {
                    scan.finds.push(from);
                    file_end.min(replica.offsets().commit).max(next)
                }
                false => next,
            };
        }
        Ok(())
    }

    /// Turns the segments that begin below `offset` into history files.
    async fn adopt_below(&self, offset: u64) -> Result<(), DutyError> {
        let (replica, history) = (&self.visit.replica, self.history);
        if history.open_segment().is_some_and(|base| base < offset) {
            self.visit.close_active_segment(history).await?;
        }
        loop {
            let (log, adopted) = (replica.offsets(), history.manifest().end());
            let next = replica.oldest_segments(adopted.max(log.start), 1).0;
            let Some(next) = next.first().filter(|segment| segment.base_offset < offset) else {
                return Ok(());
            };
            if history.adopt(self.term, &|| self.is_wanted()).await? == 0 {
                return Err(match replica.stable_offset(log.commit) {
                    Some(open) if open < next.end_offset => {
                        DutyError::Erase(format!("a transaction is open from offset {open}"))
                    }
                    _ => DutyError::Erase(format!(
                        "the segment at offset {} is not closed and checked yet",
                        next.base_offset
                    )),
                });
            }
        }
    }

    /// Whether the first file may have a key below the log's start, where no read gets.
    async fn may_have_trimmed(&self, first: &Row, marks: &Arc<Marks>) -> bool {
        let (start, journal) = (
            self.visit.replica.offsets().start,
            self.history.local_journal(),
        );
        let (row, marks) = (first.clone(), Arc::clone(marks));
        let look = move || {
            let is_trimmed = |batch: &io::Result<StampedBatch>| {
                !batch.as_ref().is_ok_and(|it| it.base_offset() >= start)
            };
            touches(&marks, journal.read_row(&row)?.take_while(is_trimmed))
        };
        first.from < start && !matches!(self.offloaded(look).await, Ok(Ok(false)))
    }

    /// Replaces a file with one that lacks the keys, and whatever is trimmed before the batch with the log's start.
    async fn rewrite(&self, row: &Row, marks: &Arc<Marks>) -> Result<(), DutyError> {
        let (replica, mut rewrite) = (&self.visit.replica, None);
        let mut unread = row.from.max(replica.offsets().start)..row.to;
        while !unread.is_empty() {
            let (batches, next) = self
                .read(unread.clone())
                .await?
                .map_err(|_| StepError::Void)?;
            let aborted = replica
                .aborted(unread.start..next)
                .await
                .map_err(unreadable)?;
            // A compaction may have changed the batches between two reads.
            if self
                .history
                .manifest()
                .row_at(unread.start)
                .map(|it| it.segment)
                != Some(row.segment)
            {
                return Err(StepError::Void.into());
            }
            let mut job = match rewrite.take() {
                Some(job) => job,
                None => self.begin(row, batches[0].base_offset(), marks).await?,
            };
            let feed = move || Slice::of(batches, aborted).feed(&mut job).map(|_| job);
            (rewrite, unread.start) = (Some(self.offloaded(feed).await??), next);
        }
        let Some(rewrite) = rewrite else {
            return Ok(());
        };
        let (output, scratch) = self
            .offloaded(move || rewrite.finish())
            .await?
            .map_err(PassError::from)?;
        // Compaction may have been first.
        if output.segment != row.segment {
            let step = Step::compact(std::slice::from_ref(row), output);
            let replaced = self
                .history
                .run_step(self.term, step, Some(scratch), &|| self.is_wanted())
                .await;
            replaced.map_err(PassError::from)?;
            self.visit.log_deletion(
                Deletion::Erasure,
                row.offsets(),
                "imprint topic erase".to_owned(),
            );
        }
        Ok(())
    }

    async fn begin(&self, row: &Row, from: u64, marks: &Arc<Marks>) -> Result<Rewrite, PassError> {
        let create = match self.history.catalog().expansion(row.segment.hash) {
            Some(_) => FileWriter::compressed,
            None => FileWriter::plain,
        };
        let scratch = self.history.scratch().await?;
        let output = self.offloaded(move || create(scratch, from)).await??;
        Ok(Rewrite::new(
            Arc::<Marks>::clone(marks),
            output,
            self.visit.group.0,
            from,
        ))
    }
}

fn touches(
    marks: &Marks,
    batches: impl Iterator<Item = io::Result<StampedBatch>>,
) -> io::Result<bool> {
    for batch in batches {
        if marks.touches(&batch?).map_err(io::Error::other)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn unreadable(error: impl std::fmt::Display) -> DutyError {
    DutyError::Erase(format!("the log cannot be read: {error}"))
}
