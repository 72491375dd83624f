//! A long poll over several partitions of this node.
//!
//! Each partition is read by Poll's rules, and each batch goes to its cursor's [`Sink`] once. While the response is below
//! `min_bytes`, the read waits for any high watermark to move and continues where it stopped. It never waits for the bucket
//! alone: a range is loaded in the background, and its partition joins this response or a later one.

use super::{Fetch, expand::Form, guarded::MAX_THROTTLE, isolation::visible_end, poll::Polled};
use crate::{
    access::{Resource, Right},
    backend::LogOffsets,
    core::{Hosted, access::Direction},
    failure::{Failure, Reason, Subreason},
    permits::{Budget, Permit},
    request_context::CallContext,
};
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use imprint_proto::{
    batch::{StampedBatch, batches_in},
    v1::{self, Isolation},
};
use imprint_raft::{journal::LogPos, planted::Bug};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{sync::watch, time::Instant};

/// A waiting read is authorized again at least this often.
const MAX_AUTHORIZED_WAIT: Duration = Duration::from_secs(3);
/// Once a response is nearly full, how much may be read in vain to find a batch that still fits.
const SEARCH_BYTES: u64 = 256 << 10;
/// More loads for one read would push each other out of the cache.
const MAX_LOADS: usize = 8;

type Loads = FuturesUnordered<BoxFuture<'static, ()>>;

/// Collects one partition's batches in the form that the client gets. All byte limits count that form.
pub(crate) trait Sink {
    /// The packed batches that it can take.
    fn form(&self) -> Form;
    fn bytes(&self) -> usize;
    /// Announces plain batches of this stored size.
    fn reserve(&mut self, stored_bytes: usize);
    /// Adds a batch, unless the sink would then exceed `max_bytes`. `epochs` are those of the poll that read it. With a `loan`, the sink
    /// may refer to the batch's read buffer instead of copying.
    fn push(
        &mut self,
        batch: &StampedBatch,
        epochs: &[v1::EpochRange],
        max_bytes: usize,
        loan: Option<&Arc<Permit>>,
    ) -> Result<bool, Failure>;
}

/// For the whole response.
#[derive(Clone, Copy)]
pub(crate) struct ReadLimits {
    pub min_bytes: usize,
    pub max_bytes: usize,
    pub max_wait: Duration,
}

/// One partition of the read.
pub(crate) struct Cursor<S> {
    pub sink: S,
    /// First offset and producer id of the aborted transactions that were read.
    pub aborted: BTreeSet<(u64, u64)>,
    /// If this is set, the client must not get the sink's content.
    pub failure: Option<Failure>,
    hosted: Hosted,
    commit: watch::Receiver<u64>,
    isolation: Isolation,
    /// The high watermark before the last read, or the last stable offset for a committed read.
    seen_end: u64,
    /// The high watermark and last stable offset of the last read. Another replica may have served it, and be ahead of this one.
    read_bounds: (u64, u64),
    /// From before the first read.
    history_version: Option<LogPos>,
    offset: u64,
    max_bytes: usize,
    /// More is committed than fits.
    is_full: bool,
}

impl Fetch {
    /// Reads under the user's rights and quota. Over the quota it waits briefly, and then reads nothing.
    pub async fn read_many<S: Sink>(
        &self,
        cursors: &mut [&mut Cursor<S>],
        mut limits: ReadLimits,
        new_context: impl Fn() -> CallContext,
    ) {
        let (access, context) = (&self.node.access, new_context());
        if access.is_required() {
            limits.max_wait = limits.max_wait.min(MAX_AUTHORIZED_WAIT);
        }
        let allowed = self
            .allowance(&context, limits.max_wait.min(MAX_THROTTLE))
            .await;
        if allowed != Some(0) {
            limits.max_bytes = allowed
                .unwrap_or(u64::MAX)
                .min(self.node.limits().max_poll_bytes)
                .min(limits.max_bytes as u64) as usize;
            self.fill(cursors, limits, new_context).await;
        }
        for cursor in cursors.iter_mut().filter(|cursor| cursor.failure.is_none()) {
            // The right may have been revoked during the wait.
            let topic = Resource::Topic(&cursor.hosted.found.topic.name);
            match access.check(&context, &[(Right::Read, topic)]) {
                Ok(()) => access.charge(&context, Direction::Read, cursor.sink.bytes() as u64),
                Err(failure) => cursor.failure = Some(failure),
            }
        }
    }

    /// Reads until there is enough, a partition has failed, or the wait is over.
    async fn fill<S: Sink>(
        &self,
        cursors: &mut [&mut Cursor<S>],
        wanted: ReadLimits,
        new_context: impl Fn() -> CallContext,
    ) {
        let (limits, budget) = (self.node.limits(), &self.read_budget);
        let until = Instant::now() + wanted.max_wait.min(limits.max_wait);
        let mut max_bytes = wanted.max_bytes;
        let (mut total, mut held) = (0, budget.take_anyway(0));
        let mut read_in_vain = 0;
        loop {
            let (mut context, mut loads) = (new_context(), Loads::new());
            for cursor in cursors.iter_mut() {
                if !cursor.should_read() || cursor.waits_for_bucket(&mut loads) {
                    continue;
                }
                max_bytes = max_bytes.min(budget.reply_bytes(total as u64) as usize);
                let left = max_bytes.saturating_sub(total);
                let space = cursor
                    .max_bytes
                    .saturating_sub(cursor.sink.bytes())
                    .min(left);
                // Never wait for the budget while holding a part of it.
                let topic = &cursor.hosted.found.topic.settings;
                let most = self.node.batch_sizes.stored(topic).bytes.max(space as u64);
                if total > 0 && budget.used() + most > budget.limit() {
                    return;
                }
                let may_waste = match left < cursor.max_bytes {
                    true => SEARCH_BYTES,
                    false => limits.max_poll_bytes,
                };
                if total > 0 && (space == 0 || read_in_vain > may_waste) && cursor.is_in_range() {
                    cursor.is_full = true;
                    continue;
                }
                // An expansion needs more than was checked above.
                context.patience = (total > 0 && cursor.is_in_range()).then(Instant::now);
                let (offset, isolation) = (cursor.offset, cursor.isolation);
                let (hosted, form) = (&cursor.hosted, cursor.sink.form());
                let polled = self
                    .read_hosted(form, hosted, offset, space as u64, isolation, &context)
                    .await;
                if cursor.may_have_lost_marker() {
                    cursor.is_full = true;
                    continue;
                }
                let read = polled.as_ref().map_or(0, Polled::bytes);
                match polled
                    .and_then(|polled| cursor.take(&polled, space, total, &self.lent_budget))
                {
                    Ok(0) => read_in_vain += read,
                    Ok(bytes) => total += bytes,
                    Err(failure) if failure.reason == Reason::OverloadedBytes => return,
                    // The next read reports it, and what was read before is not lost.
                    Err(failure)
                        if failure.subreason() == Some(Subreason::BucketUnavailable)
                            && cursor.sink.bytes() > 0 =>
                    {
                        cursor.is_full = true
                    }
                    Err(failure) => cursor.failure = Some(failure),
                }
                held.settle(total as u64);
            }
            let has_failed = cursors.iter().any(|cursor| cursor.ends_the_wait());
            let available: usize = cursors.iter().map(|cursor| cursor.available()).sum();
            if has_failed
                || total >= max_bytes.max(1)
                || available >= wanted.min_bytes
                || !self.wait_for_any(cursors, loads, until).await
            {
                return;
            }
        }
    }

    /// Whether a high watermark moved, or a load ended, before `until`.
    async fn wait_for_any<S>(
        &self,
        cursors: &mut [&mut Cursor<S>],
        mut loads: Loads,
        until: Instant,
    ) -> bool {
        let mut changes = FuturesUnordered::new();
        for cursor in cursors {
            changes.push(cursor.commit.changed());
        }
        let mut stopping = self.node.stopping();
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => false,
            () = tokio::time::sleep_until(until) => false,
            Some(()) = loads.next() => true,
            changed = changes.next() => matches!(changed, Some(Ok(()))),
        }
    }

    /// Reads by Poll's rules, without waiting for new messages.
    pub(super) async fn read_hosted(
        &self,
        form: Form,
        hosted: &Hosted,
        offset: u64,
        max_bytes: u64,
        isolation: Isolation,
        context: &CallContext,
    ) -> Result<Polled, Failure> {
        let request = v1::PollRequest {
            topic: hosted.found.topic.name.clone(),
            partition: hosted.found.index,
            isolation: isolation.into(),
            position: Some(v1::Position {
                at: Some(v1::position::At::Offset(offset)),
            }),
            max_bytes: u32::try_from(max_bytes.max(1)).unwrap_or(u32::MAX),
            packed: form == Form::Stored,
            gaps: true,
            ..Default::default()
        };
        Box::pin(self.poll_as(form, request, context)).await
    }
}

impl<S: Sink> Cursor<S> {
    pub fn new(
        hosted: Hosted,
        offset: u64,
        max_bytes: usize,
        isolation: Isolation,
        sink: S,
    ) -> Self {
        Self {
            sink,
            aborted: BTreeSet::new(),
            failure: None,
            commit: hosted.replica.watch_commit(),
            history_version: hosted.replica.history_version(),
            hosted,
            isolation,
            seen_end: 0,
            read_bounds: (0, 0),
            offset,
            max_bytes,
            is_full: false,
        }
    }

    /// The log's offsets and its last stable offset. Neither that nor the high watermark is below what was read.
    pub fn bounds(&self) -> (LogOffsets, u64) {
        let (replica, (read_commit, read_stable)) = (&self.hosted.replica, self.read_bounds);
        let mut log = replica.offsets();
        let stable = replica.stable_offset(log.commit).unwrap_or(log.start);
        log.commit = log.commit.max(read_commit);
        (log, stable.max(read_stable))
    }

    /// An offset above the high watermark is read too, since Poll decides whether it is out of range.
    fn should_read(&mut self) -> bool {
        let commit = *self.commit.borrow_and_update();
        // While the last stable offset is unknown, the read says so.
        self.seen_end =
            visible_end(self.isolation, self.hosted.replica.as_ref(), commit).unwrap_or(u64::MAX);
        self.seen_end != self.offset && !self.is_full && self.failure.is_none()
    }

    /// Starts to load the next batches if they are only in the bucket.
    fn waits_for_bucket(&self, loads: &mut Loads) -> bool {
        let replica = self.hosted.replica.as_ref();
        if loads.len() >= MAX_LOADS {
            return self.is_in_range() && self.offset < replica.local_start();
        }
        let load = replica.remote_wait(self.offset);
        load.map(|load| loads.push(load)).is_some()
    }

    /// A client repeats its read at once, so the bucket's failure is reported only when the wait is over.
    fn ends_the_wait(&self) -> bool {
        let failure = self.failure.as_ref();
        failure.is_some_and(|failure| failure.subreason() != Some(Subreason::BucketUnavailable))
    }

    /// Whether a compaction may have removed the marker of an aborted transaction in the sink. A Kafka client would then hide that
    /// producer's later commits in the same response, so no further read may be added.
    fn may_have_lost_marker(&self) -> bool {
        !self.aborted.is_empty() && self.hosted.replica.history_version() != self.history_version
    }

    fn is_in_range(&self) -> bool {
        let log = self.hosted.replica.offsets();
        (log.start..=log.end).contains(&self.offset)
    }

    /// What the partition counts towards `min_bytes`.
    fn available(&self) -> usize {
        let full = if self.is_full { self.max_bytes } else { 0 };
        self.sink.bytes().max(full)
    }

    /// Takes the batches that fit in `space`, and returns their bytes. The first of a response always fits, so that readers advance.
    fn take(
        &mut self,
        polled: &Polled,
        space: usize,
        response_bytes: usize,
        lent_budget: &Arc<Budget>,
    ) -> Result<usize, Failure> {
        let (head, start) = (&polled.head, self.sink.bytes());
        let batches = batches_in(&polled.batches).map_err(Failure::internal)?;
        let plain = batches.iter().filter(|batch| !batch.is_packed());
        let plain_bytes: u64 = plain.map(StampedBatch::len).sum();
        self.sink.reserve(plain_bytes as usize);
        let loan = (plain_bytes < polled.bytes()).then(|| lent_budget.take(polled.bytes()));
        let loan = loan.flatten().map(Arc::new);
        for batch in batches {
            let max_bytes = match response_bytes + self.sink.bytes() {
                0 => usize::MAX,
                _ => start + space,
            };
            if !self
                .sink
                .push(&batch, &head.epochs, max_bytes, loan.as_ref())?
            {
                break;
            }
            self.offset = batch.next_offset();
        }
        let from = match Bug::FetchOmitsEarlierAborts.is_planted() {
            true => head.position_offset,
            false => 0,
        };
        for range in &head.aborted {
            if (from..self.offset).contains(&range.first_offset) {
                self.aborted.insert((range.first_offset, range.producer_id));
            }
        }
        self.read_bounds = (head.commit_offset, head.stable_offset.unwrap_or(0));
        self.is_full = !polled.batches.is_empty() && self.offset < self.seen_end;
        Ok(self.sink.bytes() - start)
    }
}
