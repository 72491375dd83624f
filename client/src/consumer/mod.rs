//! The consumer: reads a topic's partitions from given positions.
//!
//! One task per partition fetches and verifies the next reply while the caller processes the previous one. Plain batches are
//! passed on as received, and iterating over their records copies nothing.
//!
//! * A partition's records arrive in offset order; transactions and compaction leave gaps. There is no order between partitions.
//! * Checksums are verified here, end to end.
//! * At most (partitions + 1) replies are buffered, so the fetch size is `buffer_bytes` divided by that number, but at least
//!   64 KiB. A larger batch is still returned whole.
//! * Packed batches arrive as stored and are expanded here. A reply that expands beyond the fetch size is passed on in parts,
//!   and its stored bytes are held until the last.
//!
//! `reader` is one partition's task, and `readers` manages the set of them. `fetcher` subscribes or polls, with many partitions
//! on `poll_streams`, and `replica_selector` selects the replica. `truncation` and `continuity` detect that messages already read
//! have left the log. `metadata` confirms the topic and finds added partitions.
//! This module knows nothing of consumer groups, which build on `readers`.

mod backlog;
mod continuity;
mod error;
mod fetched;
mod fetcher;
mod metadata;
mod poll_streams;
mod reader;
mod readers;
mod replica_selector;
mod truncation;

pub use error::ConsumeError;
pub use fetched::{Fetched, Record, records_of};
pub(crate) use metadata::TopicIds;
pub(crate) use reader::{Assignment, FetchPermit, ReaderEvent};
pub(crate) use readers::{Readers, unbounded_assignment};
pub use replica_selector::ReadFrom;

use crate::client::{Client, PollOptions, Position};
use crate::error::ClientError;
use crate::partition::TopicPartition;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use metadata::GrowthWatch;
use std::collections::{BTreeMap, VecDeque, btree_map::Entry};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// Maximum concurrent calls when querying many partitions.
const MAX_CONCURRENT_CALLS: usize = 16;

/// What a consumer does when its next offset is below the log's start offset. If a tombstone has expired unread, every choice
/// but `Fail` goes on at the next offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnTrimmed {
    /// Fails with `OFFSET_OUT_OF_RANGE`. [`ClientError::trimmed`] has the number of removed offsets.
    #[default]
    Fail,
    /// Continues with the first retained message.
    Start,
    /// Continues at the end of the log.
    End,
}

/// Replica selection and fetch sizes.
#[derive(Debug, Clone)]
pub struct ReadOptions {
    /// Which replica serves reads. Default: any.
    pub from: ReadFrom,
    /// Maximum bytes per reply; a larger batch is still returned whole. Default 4 MiB.
    pub poll_bytes: u32,
    /// Maximum bytes buffered over all partitions. Default 64 MiB.
    pub buffer_bytes: u32,
    /// Longest wait of one poll at the end of a partition. Default 5 s.
    pub max_wait: Duration,
}

impl Default for ReadOptions {
    fn default() -> Self {
        ReadOptions {
            from: ReadFrom::Any,
            poll_bytes: 4 << 20,
            buffer_bytes: 64 << 20,
            max_wait: Duration::from_secs(5),
        }
    }
}

/// Settings of a [`Consumer`]: its partitions, and where each starts and ends.
#[derive(Debug, Clone)]
pub struct ConsumerOptions {
    /// Partitions to read; empty: all. Unless `until` is set, that includes partitions that are added later, from their beginning.
    pub partitions: Vec<u32>,
    /// The start position of partitions not listed in `from_each`. Default: the first retained message.
    pub from: Position,
    /// Start positions of individual partitions.
    pub from_each: BTreeMap<u32, Position>,
    /// Exclusive end offsets, by partition. A partition that is not listed is read indefinitely.
    pub until: BTreeMap<u32, u64>,
    /// What to do if the next messages were trimmed. Default: fail.
    pub on_trimmed: OnTrimmed,
    /// Replica selection and fetch sizes.
    pub reading: ReadOptions,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        ConsumerOptions {
            partitions: Vec::new(),
            from: Position::First,
            from_each: BTreeMap::new(),
            until: BTreeMap::new(),
            on_trimmed: OnTrimmed::Fail,
            reading: ReadOptions::default(),
        }
    }
}

#[derive(Debug)]
struct PartitionState {
    partition_id: u64,
    /// The position of the next reply to return to the caller.
    next_position: Position,
    /// See [`Assignment::since_us`].
    since_us: Option<u64>,
    end_offset: Option<u64>,
    state: ReadState,
    /// A reply that arrived while the partition was paused. The reader is stopped while one is held.
    paused_reply: Option<Fetched>,
}

impl PartitionState {
    fn continue_after(&mut self, fetched: &Fetched) {
        self.next_position = Position::Offset(fetched.next_offset);
        self.since_us = fetched.since_us.or(self.since_us);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadState {
    Reading,
    Paused,
    /// Read up to `until`, or failed permanently.
    Ended,
}

/// Reads partitions of one topic. Dropping it ends its tasks.
///
/// It is a [`Stream`] too, of the same replies as [`Consumer::next`].
#[derive(Debug)]
pub struct Consumer {
    topic: Arc<str>,
    topic_id: u64,
    readers: Readers,
    partitions: BTreeMap<u32, PartitionState>,
    /// Resumed partitions whose held reply must be returned first.
    resumed: VecDeque<u32>,
    /// `None` if the consumer keeps its first partitions.
    growth: Option<GrowthWatch>,
    on_trimmed: OnTrimmed,
}

impl Client {
    /// Creates a consumer for an existing topic and starts prefetching.
    ///
    /// # Errors
    /// [`ConsumeError::UnknownPartition`] if `options.partitions` names a partition that does not exist.
    /// [`ConsumeError::Call`] with an error of [`Client::topic_to_read`].
    pub async fn consumer(
        &self,
        topic: &str,
        options: ConsumerOptions,
    ) -> Result<Consumer, ConsumeError> {
        let ids = TopicIds::of(&self.topic_to_read(topic).await?);
        let grows = options.partitions.is_empty() && options.until.is_empty();
        let chosen = match options.partitions.is_empty() {
            true => ids.partitions.keys().copied().collect(),
            false => options.partitions.clone(),
        };
        let mut consumer = Consumer {
            topic: Arc::from(topic),
            topic_id: ids.topic,
            readers: Readers::new(self.clone(), options.reading.clone()),
            partitions: BTreeMap::new(),
            resumed: VecDeque::new(),
            growth: grows.then(|| GrowthWatch::start(self.clone(), topic.into(), ids.clone())),
            on_trimmed: options.on_trimmed,
        };
        for partition in chosen {
            let partition_id = ids.partitions.get(&partition).copied();
            let part = PartitionState {
                partition_id: partition_id
                    .ok_or_else(|| consumer.unknown_partition_error(partition))?,
                next_position: *options.from_each.get(&partition).unwrap_or(&options.from),
                since_us: None,
                end_offset: options.until.get(&partition).copied(),
                state: ReadState::Reading,
                paused_reply: None,
            };
            consumer.partitions.insert(partition, part);
        }
        let chosen: Vec<u32> = consumer.partitions.keys().copied().collect();
        chosen
            .into_iter()
            .for_each(|one| consumer.start_reader(one));
        Ok(consumer)
    }

    /// The offset after the last message acknowledged before this call, per partition. With
    /// [`Isolation::Committed`](crate::Isolation) it is at most the start of the oldest open transaction.
    ///
    /// Each leader confirms its leadership first, so no acknowledged message is missed.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, `NO_LEADER` if any of the partitions stays without a leader, or another of
    /// the [common errors](ClientError#common-errors).
    pub async fn confirmed_ends(
        &self,
        topic: &str,
        partitions: &[u32],
    ) -> Result<BTreeMap<u32, u64>, ClientError> {
        let poll = PollOptions {
            max_bytes: 1,
            linearizable: true,
            ..PollOptions::default()
        };
        stream::iter(partitions.iter().copied())
            .map(|partition| async move {
                let reply = self
                    .isolated()
                    .poll(topic, partition, Position::Last(0), poll)
                    .await?;
                Ok((
                    partition,
                    reply.stable_offset.unwrap_or(reply.commit_offset),
                ))
            })
            .buffer_unordered(MAX_CONCURRENT_CALLS)
            .try_collect()
            .await
    }
}

impl Consumer {
    /// Waits for the next reply from any partition. A reply may have no records and only report the replica's offsets. Returns
    /// `None` once every partition has reached its `until` or failed permanently. Keeps waiting while the remaining partitions
    /// are paused.
    ///
    /// Cancellation safe: no reply is lost.
    ///
    /// # Errors
    /// Each error concerns one partition. If [`ConsumeError::is_transient`], call again and the partition is retried.
    /// Otherwise it is no longer read until [`Consumer::seek`]. Handle [`ConsumeError::Truncated`], [`ConsumeError::Replaced`]
    /// (create a new consumer), and [`ConsumeError::Call`] with `OFFSET_OUT_OF_RANGE` (see [`OnTrimmed`]).
    pub async fn next(&mut self) -> Option<Result<Fetched, ConsumeError>> {
        std::future::poll_fn(|context| self.poll_reply(context)).await
    }

    /// Seeks a partition, forwards or backwards. Prefetched replies are dropped.
    ///
    /// # Errors
    /// [`ConsumeError::UnknownPartition`] if this consumer does not read the partition. A position outside the log is reported
    /// later, by [`Consumer::next`].
    pub fn seek(&mut self, partition: u32, to: Position) -> Result<(), ConsumeError> {
        let part = self.partition_mut(partition)?;
        (part.next_position, part.since_us, part.paused_reply) = (to, None, None);
        if part.state == ReadState::Paused {
            let partition = self.topic_partition(partition);
            self.readers.stop(&partition);
        } else {
            part.state = ReadState::Reading;
            self.start_reader(partition);
        }
        Ok(())
    }

    /// Pauses a partition until [`Consumer::resume`]. At most one of its replies stays buffered.
    ///
    /// # Errors
    /// [`ConsumeError::UnknownPartition`] if this consumer does not read the partition.
    pub fn pause(&mut self, partition: u32) -> Result<(), ConsumeError> {
        let part = self.partition_mut(partition)?;
        if part.state == ReadState::Reading {
            part.state = ReadState::Paused;
        }
        Ok(())
    }

    /// Resumes a paused partition.
    ///
    /// # Errors
    /// [`ConsumeError::UnknownPartition`] if this consumer does not read the partition.
    pub fn resume(&mut self, partition: u32) -> Result<(), ConsumeError> {
        let part = self.partition_mut(partition)?;
        if part.state != ReadState::Paused {
            return Ok(());
        }
        part.state = ReadState::Reading;
        if part.paused_reply.is_some() {
            self.resumed.push_back(partition);
        } else if !self.readers.is_reading(&self.topic_partition(partition)) {
            self.start_reader(partition);
        }
        Ok(())
    }

    /// The position of a partition's next reply: an offset after the first reply, and until then the start or seek position.
    /// `None` if this consumer does not read the partition.
    pub fn position(&self, partition: u32) -> Option<Position> {
        self.partitions
            .get(&partition)
            .map(|part| part.next_position)
    }

    fn poll_reply(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Fetched, ConsumeError>>> {
        if let Some(held) = self.take_paused_reply() {
            return Poll::Ready(Some(Ok(held)));
        }
        while let Some(growth) = &mut self.growth
            && let Poll::Ready(Some(ids)) = growth.grown.poll_recv(context)
        {
            self.read_added_partitions(ids);
        }
        loop {
            let paused = |part: &PartitionState| part.state == ReadState::Paused;
            if self.readers.is_empty() && !self.partitions.values().any(paused) {
                return Poll::Ready(None);
            }
            let (partition, read) = std::task::ready!(self.readers.poll_next(context));
            let Some(part) = self.partitions.get_mut(&partition.partition) else {
                continue;
            };
            match read {
                ReaderEvent::Done => part.state = ReadState::Ended,
                // Hold the reply until resume. An error is dropped: the restarted reader meets it again if it persists.
                ReaderEvent::Reply(reply, _) if part.state == ReadState::Paused => {
                    part.paused_reply = reply.ok();
                    self.readers.stop(&partition);
                }
                ReaderEvent::Reply(reply, _) => {
                    match &reply {
                        Ok(fetched) => part.continue_after(fetched),
                        Err(error) if !error.is_transient() => part.state = ReadState::Ended,
                        Err(_) => {}
                    }
                    return Poll::Ready(Some(reply));
                }
            }
        }
    }

    fn read_added_partitions(&mut self, ids: TopicIds) {
        self.topic_id = ids.topic;
        for (partition, partition_id) in ids.partitions {
            if let Entry::Vacant(added) = self.partitions.entry(partition) {
                added.insert(PartitionState {
                    partition_id,
                    next_position: Position::First,
                    since_us: None,
                    end_offset: None,
                    state: ReadState::Reading,
                    paused_reply: None,
                });
                self.start_reader(partition);
            }
        }
    }

    /// Takes the held reply of a resumed partition, and restarts its reader after that reply.
    fn take_paused_reply(&mut self) -> Option<Fetched> {
        while let Some(partition) = self.resumed.pop_front() {
            let part = self.partitions.get_mut(&partition)?;
            if part.state == ReadState::Reading
                && let Some(held) = part.paused_reply.take()
            {
                part.continue_after(&held);
                self.start_reader(partition);
                return Some(held);
            }
        }
        None
    }

    fn start_reader(&mut self, partition: u32) {
        let named = self.topic_partition(partition);
        let Some(part) = self.partitions.get(&partition) else {
            return;
        };
        self.readers.start(Assignment {
            partition: named,
            topic_id: self.topic_id,
            partition_id: part.partition_id,
            position: part.next_position,
            end_offset: part.end_offset,
            since_us: part.since_us,
            on_trimmed: self.on_trimmed,
        });
    }

    fn partition_mut(&mut self, partition: u32) -> Result<&mut PartitionState, ConsumeError> {
        let unknown = self.unknown_partition_error(partition);
        self.partitions.get_mut(&partition).ok_or(unknown)
    }

    fn topic_partition(&self, partition: u32) -> TopicPartition {
        TopicPartition {
            topic: Arc::clone(&self.topic),
            partition,
        }
    }

    fn unknown_partition_error(&self, partition: u32) -> ConsumeError {
        ConsumeError::UnknownPartition {
            topic: self.topic.to_string(),
            partition,
        }
    }
}

impl Stream for Consumer {
    type Item = Result<Fetched, ConsumeError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_reply(context)
    }
}
