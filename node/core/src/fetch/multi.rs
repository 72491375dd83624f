//! A long poll over several partitions of this node.
//!
//! Each partition is read by Poll's rules, and each batch goes to its cursor's [`Sink`] once. The caller runs rounds over the cursors
//! that may have news, and waits between them while the response is below `min_bytes`. A read never waits for the bucket alone: a
//! range is loaded in the background, and its partition joins this response or a later one. Partitions that need the disk are
//! read together (`cold`).

mod cold;

use super::{
    Fetch,
    elsewhere::at_offset,
    expand::Form,
    guarded::MAX_THROTTLE,
    isolation::{UnendedAborts, visible_end},
    poll::{PolledBatches, checked_staleness, epochs},
    stored::byte_count,
};
use crate::{Found, Hosted};
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Reason, Subreason},
    permits::{Budget, Permit},
    request::CallContext,
    turns::TURN_BYTES,
};
use imprint_node_state::{backend::LogOffsets, controller::settings::TopicSettings};
use imprint_proto::{
    batch::StampedBatch,
    v1::{self, Isolation},
};
use imprint_raft::planted::Bug;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{sync::watch, time::Instant};

/// A waiting read is authorized again at least this often.
const MAX_AUTHORIZED_WAIT: Duration = Duration::from_secs(3);
/// Once a response is nearly full, how much may be read in vain to find a batch that still fits.
const SEARCH_BYTES: u64 = 256 << 10;
/// Of one read that may go to the disk. Its batches reach the sink without a pause.
const MAX_POLL_BYTES: u64 = 4 * TURN_BYTES;
/// Fewer bytes are cheaper to copy than to lend.
const MIN_LOAN_BYTES: u64 = 4096;
/// After batches up to this size, the next is read even if it is unlikely to fit.
const SMALL_BATCH_BYTES: usize = 4096;

type Loads = FuturesUnordered<BoxFuture<'static, ()>>;

/// Collects one partition's batches in the form that the client gets. All byte limits count that form.
pub trait Sink {
    /// The packed batches that it can take.
    fn form(&self) -> Form;
    fn bytes(&self) -> usize;
    /// Announces plain batches of this stored size.
    fn reserve(&mut self, stored_bytes: usize);
    /// Adds a batch, unless the sink would then exceed `max_bytes`. `epochs` are those of the poll that read it. With a `loan`, the sink
    /// may refer to the batch's read buffer instead of copying. Nothing may be added after a refusal.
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
pub struct ReadLimits {
    pub min_bytes: usize,
    pub max_bytes: usize,
    pub max_wait: Duration,
}

/// One partition of the read.
pub struct Cursor<S> {
    pub sink: S,
    /// First offset and producer id of the aborted transactions that were read.
    pub aborted: BTreeSet<(u64, u64)>,
    /// If this is set, the client must not get the sink's content.
    pub failure: Option<Failure>,
    hosted: Hosted,
    commit: watch::Receiver<u64>,
    isolation: Isolation,
    /// The high watermark at the last look, or the last stable offset for a committed read.
    seen_end: u64,
    /// The high watermark and last stable offset of the last read. Another replica may have served it, and be ahead of this one.
    read_bounds: (u64, u64),
    unended: UnendedAborts,
    offset: u64,
    max_bytes: usize,
    /// More is committed than fits.
    is_full: bool,
    /// Set if the last read left both batches and space: the stored bytes to read next.
    top_up_bytes: Option<usize>,
    next_read: NextRead,
}

/// What the current round still does with a cursor.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NextRead {
    /// If it is cold, it may be read together with others.
    Any,
    Alone,
    None,
}

/// One response in the making.
pub struct MultiRead<'a> {
    fetch: &'a Fetch,
    min_bytes: usize,
    max_bytes: usize,
    until: Instant,
    /// The user is over the quota, so nothing is read.
    is_throttled: bool,
    /// The bytes in all sinks, and their share of the read budget.
    total: usize,
    held: Permit,
    /// The offsets that `total` covers.
    offsets: u64,
    read_in_vain: u64,
    loads: Loads,
    /// The ids of the topics whose records it holds while it waits.
    waits_with: Vec<u64>,
}

impl MultiRead<'_> {
    /// Reads what the cursors saw when they last looked. Returns whether the response is complete: there is enough, or a partition has
    /// failed.
    pub async fn round<S: Sink>(
        &mut self,
        cursors: &mut [&mut Cursor<S>],
        mut context: CallContext,
    ) -> bool {
        if self.is_throttled {
            return true;
        }
        self.loads.clear();
        for cursor in cursors.iter_mut() {
            (cursor.top_up_bytes, cursor.next_read) = (None, NextRead::Any);
        }
        for at in 0..cursors.len() {
            while cursors[at].should_read()
                && !cursors[at].waits_for_bucket(&mut self.loads, context.reader())
            {
                if !self.read(&mut cursors[at..], &mut context).await {
                    return true;
                }
            }
        }
        let available: usize = cursors.iter().map(|cursor| cursor.available()).sum();
        let is_complete = cursors.iter().any(|cursor| cursor.ends_the_wait())
            || self.total >= self.max_bytes.max(1)
            || available >= self.min_bytes;
        if !is_complete {
            let filled = cursors.iter().filter(|cursor| cursor.sink.bytes() > 0);
            self.waits_with = filled
                .map(|cursor| cursor.hosted.found.topic.topic_id)
                .collect();
        }
        is_complete
    }

    /// Whether another round is worthwhile: before the wait was over, a load ended or `news` returned true.
    pub async fn wait(&mut self, news: impl Future<Output = bool>) -> bool {
        let mut stopping = self.fetch.node.stopping();
        // Its records must not outlast their erasure.
        let erased = async {
            let mut states = self.fetch.node.controller.clone();
            let is_erased = states.wait_for(|state| {
                state
                    .running_erasures()
                    .any(|(_, it)| self.waits_with.contains(&it.topic_id))
            });
            _ = is_erased.await.is_ok();
        };
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => false,
            () = tokio::time::sleep_until(self.until) => false,
            () = erased, if !self.waits_with.is_empty() => false,
            Some(()) = self.loads.next() => true,
            news = news => news,
        }
    }

    /// Charges the user's quota. A cursor fails if the right was revoked during the wait.
    pub fn finish<S: Sink>(self, cursors: &mut [&mut Cursor<S>], context: &CallContext) {
        let access = &self.fetch.node.access;
        for cursor in cursors.iter_mut().filter(|cursor| cursor.failure.is_none()) {
            let topic_id = cursor.hosted.found.topic.topic_id;
            let topic = Resource::Topic(&cursor.hosted.found.topic.name);
            match access.check(context, &[(Right::Read, topic)]) {
                Ok(()) => access.charge_read(context, topic_id, cursor.sink.bytes() as u64),
                Err(failure) => cursor.failure = Some(failure),
            }
        }
    }

    /// What the response's limit leaves.
    fn left(&self) -> usize {
        self.max_bytes.saturating_sub(self.total)
    }

    /// Reads the first cursor, and later ones with it if they are cold. False if the read budget has no room for more.
    async fn read<S: Sink>(
        &mut self,
        cursors: &mut [&mut Cursor<S>],
        context: &mut CallContext,
    ) -> bool {
        let (fetch, total, cursor) = (self.fetch, self.total, &mut *cursors[0]);
        let (budget, sizes) = (&fetch.read_budget, &fetch.node.batch_sizes());
        self.max_bytes = self
            .max_bytes
            .min(budget.reply_bytes(total as u64) as usize);
        let (left, top_up) = (self.left(), cursor.top_up_bytes);
        let space = cursor.space().min(left);
        let wanted = top_up.map_or(space, |bytes| bytes.min(self.max_bytes)) as u64;
        // Never wait for the budget while holding a part of it. The ceiling saves parsing the topic's settings.
        let may_wait = |batch: u64| !budget.has_room(batch.max(wanted));
        let topic = &cursor.hosted.found.topic.settings;
        if total > 0
            && may_wait(sizes.ceiling.bytes)
            && may_wait(sizes.stored(&TopicSettings::of(topic)).bytes)
        {
            return false;
        }
        let is_nearly_full = left < cursor.max_bytes;
        let may_waste = match is_nearly_full {
            true => SEARCH_BYTES,
            false => fetch.node.limits().max_poll_bytes,
        };
        let is_in_range = cursor.is_in_range();
        if total > 0 && (space == 0 || self.read_in_vain > may_waste) && is_in_range {
            cursor.is_full = true;
            return true;
        }
        // An expansion needs more than was checked above.
        context.patience = (total > 0 && is_in_range).then(Instant::now);
        // A cursor with records of an earlier round may have waited long, and its replica may be closed.
        let cached = match is_in_range && (top_up.is_some() || !cursor.has_result()) {
            true => {
                cursor
                    .read_cached(fetch, wanted.min(TURN_BYTES), context)
                    .await
            }
            false => None,
        };
        if cached.is_none() && cursor.is_cold() {
            // The search for a batch that still fits is not worth a wait for the disk.
            if total > 0 && is_nearly_full && self.read_in_vain > 0 {
                cursor.is_full = true;
                return true;
            }
            if Box::pin(self.read_together(cursors, context)).await {
                return true;
            }
        }
        let cursor = &mut *cursors[0];
        let read = match cached {
            Some(read) => Ok(read),
            None => {
                cursor
                    .poll(fetch, wanted.min(MAX_POLL_BYTES), context)
                    .await
            }
        };
        self.accept(cursor, read)
    }

    /// Puts what fits of a read into its cursor's sink. False if the read budget had no room for it.
    fn accept<S: Sink>(
        &mut self,
        cursor: &mut Cursor<S>,
        read: Result<PolledBatches, Failure>,
    ) -> bool {
        let (space, offset) = (cursor.space().min(self.left()), cursor.offset);
        let top_up = cursor.top_up_bytes.take();
        let read_bytes = read
            .as_ref()
            .map_or(0, |polled| byte_count(&polled.batches));
        let is_failed_top_up = top_up.is_some() && read.is_err();
        match read.and_then(|read| cursor.take(read, space, self.total, &self.fetch.lent_budget)) {
            Ok(0) => self.read_in_vain += read_bytes,
            Ok(bytes) => self.total += bytes,
            Err(failure) if failure.reason == Reason::OverloadedBytes => return false,
            // The next read reports it, and what was read before is not lost.
            Err(failure)
                if is_failed_top_up
                    || failure.subreason() == Some(Subreason::BucketUnavailable)
                        && cursor.sink.bytes() > 0 =>
            {
                cursor.is_full = true
            }
            Err(failure) => cursor.failure = Some(failure),
        }
        if cursor.top_up_bytes.is_none() {
            cursor.next_read = NextRead::None;
        }
        self.offsets += cursor.offset.saturating_sub(offset);
        self.held.settle(self.total as u64);
        true
    }
}

impl Fetch {
    /// Starts a read under the user's quota. Over the quota it waits briefly, and then reads nothing.
    pub async fn read_many(&self, wanted: ReadLimits, context: &CallContext) -> MultiRead<'_> {
        let limits = self.node.limits();
        let max_wait = match self.node.access.is_required() {
            true => wanted.max_wait.min(MAX_AUTHORIZED_WAIT),
            false => wanted.max_wait,
        };
        let allowed = self.allowance(context, max_wait.min(MAX_THROTTLE)).await;
        let max_bytes = allowed.unwrap_or(u64::MAX).min(limits.max_poll_bytes);
        MultiRead {
            fetch: self,
            min_bytes: wanted.min_bytes,
            max_bytes: max_bytes.min(wanted.max_bytes as u64) as usize,
            until: Instant::now() + max_wait.min(limits.max_wait),
            is_throttled: allowed == Some(0),
            total: 0,
            held: self.read_budget.take_anyway(0),
            offsets: 0,
            read_in_vain: 0,
            waits_with: Vec::new(),
            loads: Loads::new(),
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
    ) -> Result<PolledBatches, Failure> {
        let request = poll_request(form, &hosted.found, offset, max_bytes, isolation);
        Box::pin(self.poll_as(form, request, context)).await
    }
}

fn poll_request(
    form: Form,
    found: &Found,
    offset: u64,
    max_bytes: u64,
    isolation: Isolation,
) -> v1::PollRequest {
    v1::PollRequest {
        topic: found.topic.name.clone(),
        topic_id: found.topic.topic_id,
        partition: found.index,
        isolation: isolation.into(),
        position: Some(at_offset(offset)),
        max_bytes: u32::try_from(max_bytes.max(1)).unwrap_or(u32::MAX),
        packed: form == Form::Stored,
        gaps: true,
        ..Default::default()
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
        let mut cursor = Self {
            sink,
            aborted: BTreeSet::new(),
            failure: None,
            commit: hosted.replica.watch_commit(),
            unended: UnendedAborts::default(),
            hosted,
            isolation,
            seen_end: 0,
            read_bounds: (0, 0),
            offset,
            max_bytes,
            is_full: false,
            top_up_bytes: None,
            next_read: NextRead::Any,
        };
        cursor.see_end();
        cursor
    }

    /// Looks for new records, as a new cursor does. For a short time, the replica then counts as having a reader.
    pub fn look(&mut self) {
        self.commit = self.hosted.replica.watch_commit();
        self.see_end();
    }

    /// Ends once the high watermark or the log start has moved since the last look, or with false once the replica is closed. It
    /// does not keep the replica.
    pub fn changed(&self) -> impl Future<Output = bool> + Send + 'static + use<S> {
        let mut commit = self.commit.clone();
        async move { commit.changed().await.is_ok() }
    }

    /// Whether it has records or a failure for the client.
    pub fn has_result(&self) -> bool {
        self.sink.bytes() > 0 || self.failure.is_some()
    }

    /// The end at the last look, if everything before it was read.
    pub fn reached_end(&self) -> Option<u64> {
        (self.seen_end == self.offset && self.failure.is_none()).then_some(self.offset)
    }

    /// Whether the client was at the end already at the last look.
    pub fn is_idle(&self) -> bool {
        self.seen_end == self.offset && !self.has_result()
    }

    /// The log's offsets and its last stable offset. Neither that nor the high watermark is below what was read.
    pub fn bounds(&self) -> (LogOffsets, u64) {
        let (replica, (read_commit, read_stable)) = (&self.hosted.replica, self.read_bounds);
        let mut log = replica.offsets();
        let stable = replica.stable_offset(log.commit).unwrap_or(log.start);
        log.commit = log.commit.max(read_commit);
        (log, stable.max(read_stable))
    }

    fn see_end(&mut self) {
        let commit = *self.commit.borrow_and_update();
        // While the last stable offset is unknown, the read says so.
        self.seen_end =
            visible_end(self.isolation, self.hosted.replica.as_ref(), commit).unwrap_or(u64::MAX);
    }

    /// An offset above the high watermark is read too, since Poll decides whether it is out of range.
    fn should_read(&self) -> bool {
        self.seen_end != self.offset
            && !self.is_full
            && self.failure.is_none()
            && self.next_read != NextRead::None
    }

    /// The common read: visible batches that this replica has in memory, with no aborted transactions to list. `None` leaves
    /// everything else, and every failure, to [`Cursor::poll`].
    async fn read_cached(
        &self,
        fetch: &Fetch,
        space: u64,
        context: &CallContext,
    ) -> Option<PolledBatches> {
        let (found, replica) = (&self.hosted.found, self.hosted.replica.as_ref());
        let (offset, end, form) = (self.offset, self.seen_end, self.sink.form());
        let is_committed = self.isolation != Isolation::Uncommitted;
        if offset >= end
            || end == u64::MAX
            || (is_committed && replica.has_transactions())
            || fetch.router.read_target(found, 0) != Some(fetch.node.node_id())
        {
            return None;
        }
        let cached = fetch.read_from_memory(replica, offset..end, space.max(1), context.reader());
        let (mut read, mut held) = cached.await?;
        if read.batches.iter().any(|batch| form.expands(batch)) {
            let mut want = fetch.wanted(&v1::PollRequest::default(), context);
            (want.form, want.isolation, want.max_bytes) = (form, self.isolation, space.max(1));
            let expanded = Box::pin(fetch.expand(replica, offset, &want, (read, held)));
            (read, held) = expanded.await.ok()?;
        }
        // An expansion passes over empty batches, and may get beyond what the cursor saw.
        (offset + 1..=end)
            .contains(&read.next_offset)
            .then_some(())?;
        checked_staleness(found, replica).ok()?;
        fetch.count_served(found, &read);
        let head = v1::PollResponse {
            commit_offset: end,
            stable_offset: is_committed.then_some(end),
            epochs: epochs(&read),
            ..Default::default()
        };
        Some(PolledBatches {
            head,
            batches: read.batches,
            held,
        })
    }

    async fn poll(
        &self,
        fetch: &Fetch,
        space: u64,
        context: &CallContext,
    ) -> Result<PolledBatches, Failure> {
        let (form, hosted) = (self.sink.form(), &self.hosted);
        fetch
            .read_hosted(form, hosted, self.offset, space, self.isolation, context)
            .await
    }

    /// Queues the load of the next batches if they are only in the bucket.
    fn waits_for_bucket(&mut self, loads: &mut Loads, reader: u64) -> bool {
        let Some(load) = self.hosted.replica.remote_wait(self.offset, reader) else {
            return false;
        };
        loads.push(load);
        self.next_read = NextRead::None;
        true
    }

    /// What the partition's own limit leaves.
    fn space(&self) -> usize {
        self.max_bytes.saturating_sub(self.sink.bytes())
    }

    /// A client repeats its read at once, so the bucket's failure is reported only when the wait is over.
    fn ends_the_wait(&self) -> bool {
        let failure = self.failure.as_ref();
        failure.is_some_and(|failure| failure.subreason() != Some(Subreason::BucketUnavailable))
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
        polled: PolledBatches,
        space: usize,
        response_bytes: usize,
        lent_budget: &Arc<Budget>,
    ) -> Result<usize, Failure> {
        let (head, start) = (&polled.head, self.sink.bytes());
        let (batches, read_bytes) = (&polled.batches, byte_count(&polled.batches));
        let plain = batches.iter().filter(|batch| !batch.is_packed());
        let plain_bytes: u64 = plain.map(StampedBatch::len).sum();
        self.sink.reserve(plain_bytes as usize);
        let is_worth_lending = plain_bytes + MIN_LOAN_BYTES <= read_bytes;
        let loan = is_worth_lending.then(|| lent_budget.take(read_bytes));
        let loan = loan.flatten().map(Arc::new);
        let (count, mut taken) = (batches.len(), 0);
        let from = match Bug::FetchOmitsEarlierAborts.is_planted() {
            true => head.position_offset,
            false => 0,
        };
        let mut aborted = Vec::from_iter(head.aborted.iter().filter(|it| it.first_offset >= from));
        aborted.sort_unstable_by_key(|range| std::cmp::Reverse(range.first_offset));
        for batch in batches {
            // A compaction since the last read may have merged it with one in the sink.
            if start > 0 && batch.base_offset() < self.offset || !self.unended.allow(batch) {
                break;
            }
            let max_bytes = match response_bytes + self.sink.bytes() {
                0 => usize::MAX,
                _ => start + space,
            };
            if !self
                .sink
                .push(batch, &head.epochs, max_bytes, loan.as_ref())?
            {
                break;
            }
            self.offset = batch.next_offset();
            taken += 1;
            while let Some(range) = aborted.pop_if(|range| range.first_offset < self.offset) {
                if range.marker_offset >= batch.base_offset() {
                    self.aborted.insert((range.first_offset, range.producer_id));
                    self.unended.add(range);
                }
            }
            self.unended.pass(batch);
        }
        self.read_bounds = (head.commit_offset, head.stable_offset.unwrap_or(0));
        let added = self.sink.bytes() - start;
        self.is_full = taken < count;
        if !self.is_full && added > 0 && self.offset < self.seen_end {
            let (left, batch_bytes) = (space.saturating_sub(added), added.div_ceil(count));
            let further = match batch_bytes <= SMALL_BATCH_BYTES {
                true => left.div_ceil(batch_bytes),
                false => left / batch_bytes,
            };
            let stored = further * (read_bytes as usize).div_ceil(count);
            self.is_full = further == 0;
            self.top_up_bytes = (further > 0).then_some(stored.min(self.max_bytes));
        }
        Ok(added)
    }
}
