//! Reads a partition for a queue: where it starts, and which offsets hold messages to deliver.

use super::{Queues, delivery::Pieces, window::Entry};
use crate::{Form, Found, configs::GroupConfigs, fetch::expand::unreadable};
use imprint_node_base::{
    failure::{Failure, Reason},
    permits::Permit,
    request::CallContext,
};
use imprint_node_state::{
    controller::configs::{ISOLATION_LEVEL, SHARE_START, ShareStart, delay_start_us},
    queues::RewindQueue,
};
use imprint_proto::{
    batch::{PackedError, StampedBatch, TransactionFilter},
    v1::{self, Isolation, position::At},
};
use std::{collections::VecDeque, ops::Range, sync::Arc, time::Duration};
use tokio::sync::OnceCell;

/// The deadline of a read, beyond its wait.
const READ_WITHIN: Duration = Duration::from_secs(5);

/// A batch with messages to deliver.
pub(super) struct Stored {
    pub batch: StampedBatch,
    pub epoch: u64,
    /// The offsets that compaction has left, ascending.
    pub messages: Vec<Range<u64>>,
    /// Shared by the batches of one read.
    pub held: Arc<Permit>,
    /// Made when it is first delivered in part.
    pub pieces: OnceCell<Pieces>,
    /// The bytes of the batches before it in its stretch, also of dropped ones.
    position: u64,
}

impl Stored {
    pub fn new(
        batch: StampedBatch,
        epoch: u64,
        messages: Vec<Range<u64>>,
        held: Arc<Permit>,
    ) -> Self {
        Self {
            batch,
            epoch,
            messages,
            held,
            pieces: OnceCell::new(),
            position: 0,
        }
    }
}

/// A stretch of a log. An offset in it that no batch has a message for is never to be delivered.
#[derive(Default)]
pub(super) struct Stretch {
    pub offsets: Range<u64>,
    pub batches: VecDeque<Arc<Stored>>,
    /// The leader epoch of its last offset; 0 if that is not known.
    pub epoch: u64,
}

impl Stretch {
    pub fn at(offset: u64) -> Self {
        Self {
            offsets: offset..offset,
            ..Self::default()
        }
    }

    /// The batches that end after `offset`.
    pub fn batches_from(&self, offset: u64) -> impl Iterator<Item = &Arc<Stored>> {
        let batches = &self.batches;
        batches.range(batches.partition_point(|one| one.batch.next_offset() <= offset)..)
    }

    pub fn first_message(&self, from: u64) -> Option<u64> {
        let mut runs = self.batches_from(from).flat_map(|one| &one.messages);
        runs.find(|run| run.end > from)
            .map(|run| run.start.max(from))
    }

    /// The batch with the message at `offset`.
    pub fn batch_of(&self, offset: u64) -> Option<&Arc<Stored>> {
        let stored = self.batches_from(offset).next()?;
        let next = stored.messages.partition_point(|run| run.end <= offset);
        let has_it = self.offsets.contains(&offset) && stored.messages.get(next)?.contains(&offset);
        has_it.then_some(stored)
    }

    /// Drops the offsets from `end` on.
    pub fn end_at(&mut self, end: u64) {
        let start = self.offsets.start;
        self.offsets.end = end.clamp(start, self.offsets.end);
        self.batches
            .retain(|one| one.batch.base_offset().max(start) < end);
    }

    pub fn bytes_from(&self, offset: u64) -> u64 {
        let first = self.batches_from(offset).next();
        first.map_or(0, |first| self.end_position() - first.position)
    }

    fn end_position(&self) -> u64 {
        let last = self.batches.back();
        last.map_or(0, |last| last.position + last.batch.len())
    }

    fn push(&mut self, mut stored: Arc<Stored>) {
        let unshared = Arc::get_mut(&mut stored).expect("nothing is claimed from a new read");
        unshared.position = self.end_position();
        self.batches.push_back(stored);
    }

    /// Its share of the read budget. A read counts whole until its last batch is dropped.
    pub fn held_bytes(&self) -> u64 {
        let mut previous = None;
        let permits = self.batches.iter().map(|one| &one.held);
        let reads = permits
            .filter(|held| previous.replace(Arc::as_ptr(held)) != Some(Arc::as_ptr(held)))
            .map(|held| held.bytes());
        let pieces = self.batches.iter().filter_map(|one| one.pieces.get());
        reads.chain(pieces.map(Pieces::held_bytes)).sum()
    }

    pub fn drop_below(&mut self, offset: u64) {
        let is_below = |one: &Arc<Stored>| one.batch.next_offset() <= offset;
        self.batches.drain(..self.batches.partition_point(is_below));
        self.offsets.start = offset.clamp(self.offsets.start, self.offsets.end);
    }

    /// Ends the stretch at the first message at or after `from` whose server time is not due, and returns that time. Server times
    /// never decrease, so no later message is due.
    pub fn keep_due(&mut self, from: u64, is_due: impl Fn(u64) -> bool) -> Option<u64> {
        let first = &self
            .batches_from(from)
            .find(|one| !is_due(one.batch.base_timestamp()))?
            .batch;
        let (end, stamp_us) = (first.base_offset().max(from), first.base_timestamp());
        self.end_at(end);
        Some(stamp_us)
    }

    /// `next` begins where this ends.
    pub fn append(&mut self, next: Self) {
        let (last, first) = (self.batches.back(), next.batches.front());
        if last
            .zip(first)
            .is_some_and(|(last, first)| last.batch.next_offset() > first.batch.base_offset())
        {
            // A compaction has changed the batches between the reads.
            *self = next;
        } else if !next.offsets.is_empty() {
            (self.offsets.end, self.epoch) = (next.offsets.end, next.epoch);
            next.batches.into_iter().for_each(|one| self.push(one));
        }
    }
}

pub(super) enum Read {
    Stretch(Stretch),
    /// For an ordered queue: with an entry for each of its offsets.
    Keyed((Stretch, Vec<Entry>)),
    /// The offsets up to the log's start, without batches.
    Trimmed(Stretch),
    /// The log has lost offsets below the queue's end.
    Lost(RewindQueue),
}

/// Fetches share batches only if they agree in this.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ReadMode {
    pub isolation: Isolation,
    pub form: Form,
}

#[derive(Clone, Copy)]
pub(super) struct ReadRequest {
    pub offset: u64,
    pub max_bytes: u32,
    pub mode: ReadMode,
    pub wait: Duration,
    pub queue_end: u64,
    /// The queue's leader epoch, to compare with the log first.
    pub verify_epoch: Option<u64>,
}

impl ReadRequest {
    fn lost_from(&self, to: u64) -> Read {
        let from = self.queue_end;
        Read::Lost(RewindQueue { from, to })
    }
}

impl Queues {
    /// Where a group's new queues start, and its isolation level.
    pub(super) fn reading(&self, group: &str, native_defaults: bool) -> (ShareStart, Isolation) {
        let (configs, state) = (self.node.share_configs(group), self.node.controller());
        let own = GroupConfigs::of(&state, &self.node.settings, group);
        let applies = |config| !native_defaults || own.own(config).is_some();
        let start = match applies(&SHARE_START) {
            true => configs.start,
            false => ShareStart::Earliest,
        };
        match applies(&ISOLATION_LEVEL) && !configs.read_committed {
            true => (start, Isolation::Uncommitted),
            false => (start, Isolation::Committed),
        }
    }

    /// Also says whether the queue would start earlier if the log did.
    pub(super) async fn start_offset(
        &self,
        group: &str,
        found: &Found,
        native_defaults: bool,
    ) -> Result<(u64, bool), Failure> {
        let context = &CallContext::node(READ_WITHIN);
        // The group's configs may have been set a moment ago, through another node.
        self.router.catch_up_with_controller(context).await?;
        self.node
            .controller()
            .sections
            .mirrors
            .check_has_offsets(&found.topic.name)?;
        let (start, isolation) = self.reading(group, native_defaults);
        let at = match start {
            ShareStart::Earliest => At::First(true),
            ShareStart::Latest => {
                let state = self.node.controller();
                let own = state.sections.configs.groups.get(group);
                let own = own.filter(|own| !own.contains_key(SHARE_START.name));
                own.and_then(delay_start_us)
                    .map_or(At::Last(0), At::TimestampUs)
            }
            ShareStart::ByDuration(age) => {
                let first = self.first_within(age, found, context).await?;
                let log = self.log_bounds(found, context).await;
                return Ok((first, log.is_some_and(|(start, _)| first <= start)));
            }
        };
        // The high watermark may be in the middle of a transaction.
        if at == At::Last(0) && isolation == Isolation::Committed {
            return Ok((self.fetch.stable_end(found, context).await?, false));
        }
        let position = v1::Position { at: Some(at) };
        let place = self.router.place_of(found, position, true, context).await?;
        Ok((
            place.offset,
            at != At::Last(0) && place.offset == place.start,
        ))
    }

    /// The first record that is at most this old by its own timestamp.
    pub(super) async fn first_within(
        &self,
        age: Duration,
        found: &Found,
        context: &CallContext,
    ) -> Result<u64, Failure> {
        let age_us = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
        let since_us = self.clock.now_micros().saturating_sub(age_us);
        Box::pin(self.fetch.offset_of_record_time(found, since_us, context)).await
    }

    /// Reads from any replica.
    pub(super) async fn read(&self, found: &Found, request: ReadRequest) -> Result<Read, Failure> {
        let (offset, context) = (
            request.offset,
            &CallContext::node(request.wait + READ_WITHIN),
        );
        let (topic, partition) = (found.topic.name.clone(), found.index);
        if let Some(epoch) = request.verify_epoch {
            let topic = topic.clone();
            let query = v1::OffsetForEpochRequest {
                topic,
                partition,
                epoch,
            };
            let ended = Box::pin(self.fetch.offset_for_epoch(query, context)).await;
            let ended = self.unless_deleted(found, ended)?;
            if ended.epoch != 0 && ended.end_offset < request.queue_end {
                return Ok(request.lost_from(ended.end_offset));
            }
        }
        let poll = v1::PollRequest {
            topic,
            topic_id: found.topic.topic_id,
            partition,
            position: Some(v1::Position {
                at: Some(At::Offset(offset)),
            }),
            isolation: request.mode.isolation.into(),
            max_bytes: request.max_bytes,
            max_wait_ms: request.wait.as_millis() as u32,
            packed: request.mode.form == Form::Stored,
            gaps: true,
            ..Default::default()
        };
        let polled = Box::pin(self.fetch.poll_as(request.mode.form, poll, context)).await;
        let polled = match self.unless_deleted(found, polled) {
            Ok(polled) => polled,
            Err(failure) => return outside_log(&request, failure),
        };
        let (head, held) = (polled.head, Arc::new(polled.held));
        let epoch_at = |offset: u64| {
            let mut epochs = head.epochs.iter();
            epochs
                .rfind(|range| range.start_offset <= offset)
                .map_or(0, |range| range.epoch)
        };
        let mut stretch = Stretch::at(offset);
        let filter = TransactionFilter::new(head.aborted);
        for batch in polled.batches {
            let epoch = epoch_at(batch.base_offset());
            stretch.offsets.end = batch.next_offset().max(offset);
            stretch.epoch = epoch_at(batch.next_offset() - 1);
            if batch.record_count() > 0 && filter.shows(&batch) {
                let mut messages = self.messages_of(&batch).await?;
                // Those below may be trimmed.
                messages.retain_mut(|run| {
                    run.start = run.start.max(offset);
                    run.start < run.end
                });
                let stored = Stored::new(batch, epoch, messages, Arc::clone(&held));
                stretch.push(Arc::new(stored));
            }
        }
        if head.next_offset > stretch.offsets.end {
            // The read has passed over removed offsets.
            (stretch.offsets.end, stretch.epoch) = (head.next_offset, 0);
        }
        Ok(Read::Stretch(stretch))
    }

    /// Reads go by name, so their result may be of a later topic of that name.
    pub(super) fn unless_deleted<T>(
        &self,
        found: &Found,
        result: Result<T, Failure>,
    ) -> Result<T, Failure> {
        match found.current(&self.node.controller()) {
            Some(_) => result,
            None => Err(Failure::topic_not_found(&found.topic.name)),
        }
    }

    /// Decompresses only a batch that compaction has thinned out.
    async fn messages_of(&self, batch: &StampedBatch) -> Result<Vec<Range<u64>>, Failure> {
        let offsets = |batch: &StampedBatch| batch.base_offset()..batch.next_offset();
        if batch.record_count() == batch.span() {
            return Ok(vec![offsets(batch)]);
        }
        let (bytes, pieces) = (batch.plain_length(), batch.clone());
        let runs = move || pieces.expand(0).map(|piece| Ok(offsets(&piece?))).collect();
        let runs: Result<Vec<_>, PackedError> = self.node.compute(bytes, runs).await?;
        runs.map_err(unreadable)
    }
}

fn outside_log(request: &ReadRequest, failure: Failure) -> Result<Read, Failure> {
    let offset = request.offset;
    match failure
        .range
        .filter(|_| failure.reason == Reason::OffsetOutOfRange)
    {
        Some((start, _)) if offset < start => Ok(Read::Trimmed(Stretch {
            offsets: offset..start,
            ..Stretch::default()
        })),
        // Only a confirmed leader says so.
        Some((_, end)) if offset > end => Ok(request.lost_from(end)),
        _ => Err(failure),
    }
}
