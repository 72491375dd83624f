//! The reader task of one partition: fetches replies, verifies them and passes them to the consumer.
//!
//! The task prefetches one reply. It passes that on only after the consumer has released the previous one ([`FetchPermit`]), so that
//! a partition with a backlog cannot starve the others. If the consumer is slow to take a reply, the reader closes its
//! subscription, which frees buffers on the server and on the shared connection.

use super::backlog::Backlog;
use super::continuity::ContinuityCheck;
use super::fetched::{ReplyContext, split_and_verify};
use super::fetcher::{PartitionFetcher, SharedReadState};
use super::truncation::LastRead;
use super::{ConsumeError, Fetched, OnTrimmed};
use crate::client::{Client, Position};
use crate::error::ClientError;
use crate::partition::TopicPartition;
use imprint_proto::batch::{BatchError, StampedBatch, TransactionFilter};
use imprint_proto::v1;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{Permit, Sender};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::Code;

/// How long a reply may wait for the consumer before the reader closes its subscription.
const SLOW_CONSUMER_TIMEOUT: Duration = Duration::from_secs(1);

/// The partition and offset range for one reader.
#[derive(Debug, Clone)]
pub(crate) struct Assignment {
    pub partition: TopicPartition,
    /// Changes when the topic is re-created under the same name.
    pub topic_id: u64,
    /// The cluster-wide id that each batch's header must carry.
    pub partition_id: u64,
    pub position: Position,
    /// The exclusive end offset; `None` reads indefinitely.
    pub end_offset: Option<u64>,
    pub on_trimmed: OnTrimmed,
    /// When reading began, in server time. A compaction pass that ended later may have removed a value that was read, so its
    /// tombstones must be read too. `None`: it begins now.
    pub since_us: Option<u64>,
}

#[derive(Debug)]
pub(crate) enum ReaderEvent {
    Reply(Result<Fetched, ConsumeError>, FetchPermit),
    /// Everything up to `end_offset` was read.
    Done,
}

/// A permit that accompanies a reply. The partition's next reply is held back until this is dropped.
#[derive(Debug)]
pub(crate) struct FetchPermit {
    _permit: OwnedSemaphorePermit,
}

/// A reader's event, tagged with its partition and start number so that events of a replaced reader can be dropped.
#[derive(Debug)]
pub(super) struct TaggedEvent {
    pub partition: TopicPartition,
    pub reader_id: u64,
    pub event: ReaderEvent,
}

pub(super) struct Reader {
    client: Client,
    assignment: Assignment,
    reader_id: u64,
    source: PartitionFetcher,
    /// The rest of the last reply.
    backlog: Option<Backlog>,
    last_read: LastRead,
    continuity: ContinuityCheck,
    /// A single permit, so that the consumer holds at most one reply of this partition.
    fetch_permits: Arc<Semaphore>,
}

impl Reader {
    pub fn new(
        client: Client,
        assignment: Assignment,
        start: u64,
        shared: Arc<SharedReadState>,
    ) -> Reader {
        let partition = assignment.partition.clone();
        Reader {
            source: PartitionFetcher::new(client.clone(), partition, assignment.topic_id, shared),
            client,
            assignment,
            reader_id: start,
            backlog: None,
            last_read: LastRead::default(),
            continuity: ContinuityCheck::default(),
            fetch_permits: Arc::new(Semaphore::new(1)),
        }
    }

    /// Reads until `end_offset`, a permanent error, or the consumer is dropped.
    pub async fn run(mut self, replies: Sender<TaggedEvent>) {
        while !self.is_done() {
            let reply = self.fetch().await;
            let last = matches!(&reply, Err(error) if !error.is_transient());
            let Some((room, turn)) = self.wait_for_consumer(&replies).await else {
                return;
            };
            room.send(self.tag(ReaderEvent::Reply(reply, turn)));
            if last {
                return;
            }
        }
        let done = self.tag(ReaderEvent::Done);
        // Fails only if the consumer was dropped.
        let _ = replies.send(done).await;
    }

    fn tag(&self, event: ReaderEvent) -> TaggedEvent {
        TaggedEvent {
            partition: self.assignment.partition.clone(),
            reader_id: self.reader_id,
            event,
        }
    }

    /// Waits until the consumer has released the previous reply and the channel has space. `None` if the consumer was dropped.
    async fn wait_for_consumer<'a>(
        &mut self,
        replies: &'a Sender<TaggedEvent>,
    ) -> Option<(Permit<'a, TaggedEvent>, FetchPermit)> {
        let turn = Arc::clone(&self.fetch_permits);
        let both = async {
            let _permit = turn.acquire_owned().await.ok()?;
            Some((replies.reserve().await.ok()?, FetchPermit { _permit }))
        };
        tokio::pin!(both);
        if let Ok(both) = timeout(SLOW_CONSUMER_TIMEOUT, &mut both).await {
            return both;
        }
        self.source.close();
        both.await
    }

    fn is_done(&self) -> bool {
        match (self.assignment.position, self.assignment.end_offset) {
            (Position::Offset(next), Some(until)) => next >= until,
            (_, Some(0)) => true,
            _ => false,
        }
    }

    /// The next part of the last reply, or the first of a new one.
    async fn fetch(&mut self) -> Result<Fetched, ConsumeError> {
        loop {
            let mut backlog = match self.backlog.take() {
                Some(backlog) => backlog,
                None => Backlog::new(self.fetch_reply().await?),
            };
            match backlog.next_part(self.source.max_bytes()) {
                Ok(part) => {
                    self.assignment.position = Position::Offset(part.next_offset);
                    self.backlog = (!backlog.is_empty()).then_some(backlog);
                    return Ok(part);
                }
                // Its checksums are right, so a later release may have written it. The server expands it or reports damage.
                Err(error) => {
                    tracing::warn!(partition = %self.assignment.partition, %error, "can't expand a batch");
                    self.assignment.position = Position::Offset(backlog.position());
                    if !self.source.ask_for_plain_batches() {
                        return Err(backlog.damage());
                    }
                }
            }
        }
    }

    async fn fetch_reply(&mut self) -> Result<Fetched, ConsumeError> {
        let mut reply = self.source.next(self.assignment.position).await;
        let is_missing = matches!(&reply, Err(error) if error.code() == Code::NotFound);
        if is_missing && Box::pin(self.follow_restored_topic()).await {
            reply = Box::pin(self.source.next(self.assignment.position)).await;
        }
        let fetched = match reply {
            Ok(reply) => self.verify_reply(reply).await,
            Err(error) => self.handle_fetch_error(error).await,
        };
        if fetched.is_err() {
            self.source.close();
        }
        fetched
    }

    /// A restore gives a topic another id, but keeps those of its partitions. True if reading goes on with such an id.
    async fn follow_restored_topic(&mut self) -> bool {
        let Assignment {
            partition,
            topic_id,
            partition_id,
            ..
        } = &mut self.assignment;
        let Ok(ids) = self.client.topic_ids(&partition.topic, *topic_id).await else {
            return false;
        };
        let is_same = ids.partitions.get(&partition.partition) == Some(&*partition_id);
        let is_restored = is_same && ids.topic != *topic_id;
        if is_restored {
            (*topic_id, self.source.topic_id) = (ids.topic, ids.topic);
        }
        is_restored
    }

    async fn verify_reply(&mut self, reply: v1::PollResponse) -> Result<Fetched, ConsumeError> {
        let from = match self.assignment.position {
            Position::Offset(offset) => offset,
            _ => reply.position_offset,
        };
        let served_by = reply.served_by.unwrap_or_default();
        let origin = ReplyContext {
            partition: self.assignment.partition.partition,
            partition_id: self.assignment.partition_id,
            requested_offset: from,
            server: &served_by.address,
        };
        let mut batches = match split_and_verify(reply.batches, origin) {
            Ok(batches) => batches,
            Err(error) => return Err(self.replaced_error_or(error).await),
        };
        // Derive the next offset from the verified batches instead of trusting the reply's field.
        let next_offset = batches.last().map_or(from, StampedBatch::next_offset);
        self.check_continuity(batches.first()).await?;
        let since_us = self.check_tombstones(from, reply.compaction)?;
        let is_relative = matches!(
            self.assignment.position,
            Position::Last(_) | Position::Timestamp(_)
        );
        if let Some(last) = batches.last() {
            let partition = &self.assignment.partition;
            self.last_read
                .check_truncation(&self.client, partition, reply.epochs.first())
                .await?;
            self.last_read.record(reply.epochs.last(), next_offset);
            self.continuity.record_last_batch(last);
        } else if is_relative && from > reply.start_offset {
            let partition = (&self.assignment.partition, self.assignment.partition_id);
            Box::pin(
                self.continuity
                    .record_batch_at_log_end(&self.client, partition, from - 1),
            )
            .await;
        }
        let filter = TransactionFilter::new(reply.aborted);
        batches.retain(|batch| filter.shows(batch));
        Ok(Fetched {
            partition: self.assignment.partition.partition,
            start_offset: reply.start_offset,
            commit_offset: reply.commit_offset,
            visible_end: reply.stable_offset.unwrap_or(reply.commit_offset),
            next_offset,
            served_by: served_by.node_id,
            staleness: Duration::from_millis(reply.staleness_ms),
            metadata_may_be_stale: reply.metadata_may_be_stale,
            since_us,
            epochs: reply.epochs,
            skipped: 0,
            requested_range: from..self.assignment.end_offset.unwrap_or(u64::MAX),
            batches,
        })
    }

    /// Applies `on_trimmed` if a tombstone at or after `from` has expired, and its key's value may have been read. Returns the
    /// new [`Assignment::since_us`] in a compacted topic.
    fn check_tombstones(
        &mut self,
        from: u64,
        compaction: Option<v1::CompactionProgress>,
    ) -> Result<Option<u64>, ClientError> {
        let Some(compaction) = compaction else {
            return Ok(None);
        };
        // Nothing comes before offset 0.
        let since_us = self.assignment.since_us.filter(|_| from > 0);
        let mut since_us = since_us.unwrap_or(compaction.last_pass_us);
        if let Some(missed) = compaction
            .expired_tombstone
            .filter(|it| it.pass_us > since_us)
        {
            if self.assignment.on_trimmed == OnTrimmed::Fail {
                let message = format!(
                    "the tombstone at offset {} of {} expired unread, so this reader may miss that keys were deleted; to be \
                     sure, rebuild its state from the topic's start",
                    missed.offset, self.assignment.partition
                );
                return Err(ClientError::removed(1, message));
            }
            since_us = missed.pass_us;
        }
        self.assignment.since_us = Some(since_us);
        Ok(Some(since_us))
    }

    /// Fails if the log was restored to before the position. `next` is the first batch of the reply.
    async fn check_continuity(&mut self, next: Option<&StampedBatch>) -> Result<(), ConsumeError> {
        self.continuity.needs_check |= self.source.take_reconnected();
        let partition = &self.assignment.partition;
        let replaced = self
            .continuity
            .replaced_offsets(&self.client, partition, next);
        let Some(replaced) = replaced.await? else {
            return Ok(());
        };
        let error = ConsumeError::Truncated {
            partition: partition.partition,
            from: replaced.start,
            read_to: replaced.end,
            epoch: self.last_read.epoch(),
        };
        Err(self.replaced_error_or(error).await)
    }

    /// Returns `Replaced` if the topic was re-created, and otherwise `error`.
    async fn replaced_error_or(&self, error: ConsumeError) -> ConsumeError {
        let TopicPartition { topic, partition } = &self.assignment.partition;
        // Trust the batch's partition id without a lookup: a node that just started may still report the old topic.
        if let ConsumeError::Damaged { error, .. } = &error
            && matches!(**error, BatchError::WrongPartition { .. })
        {
            return ConsumeError::Replaced {
                topic: topic.to_string(),
            };
        }
        let id = Some(&self.assignment.partition_id);
        // A server that has not heard of the topic's deletion must catch up first.
        let is_gone = matches!(&error, ConsumeError::Call(error) if error.code() == Code::NotFound);
        let min_topic_id = self.assignment.topic_id.saturating_add(is_gone.into());
        match self.client.topic_ids(topic, min_topic_id).await {
            Ok(ids) if ids.partitions.get(partition) != id => ConsumeError::Replaced {
                topic: topic.to_string(),
            },
            _ => error,
        }
    }

    /// Handles a failed fetch. If the position was trimmed, applies `on_trimmed` and returns an empty reply that counts the
    /// skipped offsets.
    async fn handle_fetch_error(&mut self, error: ClientError) -> Result<Fetched, ConsumeError> {
        let (Position::Offset(from), Some((start, end))) =
            (self.assignment.position, error.offsets())
        else {
            return Err(match error.code() {
                Code::NotFound => self.replaced_error_or(error.into()).await,
                _ => error.into(),
            });
        };
        if from >= start {
            // The position is past the log's end: the topic was re-created, the log was truncated, or the position is wrong.
            let error = self.replaced_error_or(error.into()).await;
            if !matches!(error, ConsumeError::Replaced { .. }) {
                let partition = &self.assignment.partition;
                self.last_read
                    .check_truncation(&self.client, partition, None)
                    .await?;
            }
            return Err(error);
        }
        let until = self.assignment.end_offset.unwrap_or(u64::MAX);
        let has_missed = !error.has_lost_only_markers();
        let next_offset = match self.assignment.on_trimmed {
            _ if !has_missed => start,
            OnTrimmed::Fail => {
                let (count, partition) = (start.min(until) - from, &self.assignment.partition);
                let message = format!(
                    "retention or a trim removed {count} unread offset(s) of {partition}, from offset {from}"
                );
                return Err(error.of_trimmed(count, message).into());
            }
            OnTrimmed::Start => start,
            OnTrimmed::End => end.max(start),
        };
        Ok(Fetched {
            partition: self.assignment.partition.partition,
            start_offset: start,
            commit_offset: end,
            visible_end: end,
            next_offset,
            served_by: 0,
            staleness: Duration::ZERO,
            metadata_may_be_stale: false,
            since_us: None,
            epochs: Vec::new(),
            skipped: if has_missed {
                next_offset.min(until) - from
            } else {
                0
            },
            requested_range: if has_missed { next_offset } else { from }..until,
            batches: Vec::new(),
        })
    }
}
