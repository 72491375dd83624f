//! Reads a topic's partitions from a position on.
//!
//! One task per partition reads and checks what it got while the caller works on what came before: one
//! reply waits, one is in flight. Batches are handed on as they came; walking their records copies
//! nothing.
//!
//! * Records of a partition come in offset order; only transactions leave gaps. Between partitions there is no order.
//! * Checksums are verified here, end to end, whatever the network and the servers did.
//! * *Memory*: at most (partitions + 1) replies are held; `buffer_bytes` over that number is the size
//!   asked for, though a single batch that is larger still comes whole.
//!
//! What is where: `reader` is the task of one partition, `readers` all of them; `source` is where
//! replies come from, `place` which replica gives them; `truncation` and `continuity` see what is no
//! longer there. What this module must not know: groups, which read through the same `readers`.

mod continuity;
mod error;
mod fetched;
mod place;
mod reader;
mod readers;
mod source;
mod truncation;

pub use error::ConsumeError;
pub use fetched::{Fetched, Record, records_of};
pub use place::ReadFrom;
pub(crate) use reader::{Assignment, Read, Turn};
pub(crate) use readers::{Readers, endless};

use crate::client::{Client, PollOptions, Position};
use crate::error::ClientError;
use crate::partition::TopicPartition;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// Calls in flight when the same is asked of many partitions.
const ASK_AT_ONCE: usize = 16;

/// What a consumer does when its next offset is below the log's start offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnTrimmed {
    /// Fails with an error that carries the start and end offsets.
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
    /// Which replica answers. Default: any.
    pub from: ReadFrom,
    /// Bytes per reply. Default 4 MiB.
    pub poll_bytes: u32,
    /// Bytes held at once over all partitions. Default 64 MiB.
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

/// What a consumer reads and how.
#[derive(Debug, Clone)]
pub struct ConsumerOptions {
    /// Partitions to read; empty: all.
    pub partitions: Vec<u32>,
    /// Where each of them starts, unless `from_each` says otherwise. Default: at the first retained message.
    pub from: Position,
    /// Where single partitions start.
    pub from_each: BTreeMap<u32, Position>,
    /// Where each of them ends: the first offset not read. A partition that is not named continues forever.
    pub until: BTreeMap<u32, u64>,
    /// What to do about messages that are gone. Default: fail.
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

/// One partition of a consumer.
#[derive(Debug)]
struct Part {
    partition_id: u64,
    /// Where the next reply that the caller gets begins.
    next: Position,
    until: Option<u64>,
    state: State,
    /// The reply that came while it was paused. Its reader has ended then.
    held: Option<Fetched>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Reading,
    Paused,
    /// Read to its end, or failed permanently.
    Ended,
}

/// Reads partitions of one topic. Dropping it ends its tasks.
///
/// It is a [`Stream`] too, of the same replies as [`Consumer::next`].
#[derive(Debug)]
pub struct Consumer {
    topic: Arc<str>,
    readers: Readers,
    parts: BTreeMap<u32, Part>,
    /// Partitions whose held reply comes next.
    resumed: VecDeque<u32>,
    on_trimmed: OnTrimmed,
}

impl Client {
    /// A consumer of `topic`, which must exist.
    pub async fn consumer(
        &self,
        topic: &str,
        options: ConsumerOptions,
    ) -> Result<Consumer, ConsumeError> {
        let ids = self.partition_ids(topic).await?;
        let chosen = match options.partitions.is_empty() {
            true => ids.keys().copied().collect(),
            false => options.partitions.clone(),
        };
        let mut consumer = Consumer {
            topic: Arc::from(topic),
            readers: Readers::new(self.clone(), options.reading.clone()),
            parts: BTreeMap::new(),
            resumed: VecDeque::new(),
            on_trimmed: options.on_trimmed,
        };
        for partition in chosen {
            let partition_id = ids.get(&partition).copied();
            let part = Part {
                partition_id: partition_id.ok_or_else(|| consumer.unknown(partition))?,
                next: *options.from_each.get(&partition).unwrap_or(&options.from),
                until: options.until.get(&partition).copied(),
                state: State::Reading,
                held: None,
            };
            consumer.parts.insert(partition, part);
        }
        let chosen: Vec<u32> = consumer.parts.keys().copied().collect();
        chosen.into_iter().for_each(|one| consumer.start(one));
        Ok(consumer)
    }

    /// The cluster-wide number of each of a topic's partitions.
    pub(crate) async fn partition_ids(
        &self,
        topic: &str,
    ) -> Result<BTreeMap<u32, u64>, ClientError> {
        let topic = self.admin().get_topic(topic).await?;
        let partitions = topic.partitions.iter();
        Ok(partitions
            .map(|partition| (partition.index, partition.partition_id))
            .collect())
    }

    /// The offset after the last message acknowledged before this call, per partition. With
    /// [`Isolation::Committed`](crate::Isolation) it is at most the start of the oldest open transaction.
    ///
    /// The leaders confirm that they lead, so nothing acknowledged is missed; a partition without a
    /// leader is an error.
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
            .buffer_unordered(ASK_AT_ONCE)
            .try_collect()
            .await
    }
}

impl Consumer {
    /// The next reply with records, or one that says how far the replica is; `None` when every
    /// partition is read to its `until`. While all that is left is paused, it waits.
    ///
    /// After a transient failure a later call retries the partition; after a permanent one it is skipped until
    /// [`Consumer::seek`].
    ///
    /// Cancellation safe: nothing is lost by it.
    pub async fn next(&mut self) -> Option<Result<Fetched, ConsumeError>> {
        std::future::poll_fn(|context| self.poll_reply(context)).await
    }

    /// Seeks a partition, forwards or backwards. Prefetched replies are dropped.
    pub fn seek(&mut self, partition: u32, to: Position) -> Result<(), ConsumeError> {
        let part = self.part(partition)?;
        (part.next, part.held) = (to, None);
        if part.state == State::Paused {
            let partition = self.named(partition);
            self.readers.stop(&partition);
        } else {
            part.state = State::Reading;
            self.start(partition);
        }
        Ok(())
    }

    /// Pauses a partition until [`Consumer::resume`]. At most one of its replies stays buffered.
    pub fn pause(&mut self, partition: u32) -> Result<(), ConsumeError> {
        let part = self.part(partition)?;
        if part.state == State::Reading {
            part.state = State::Paused;
        }
        Ok(())
    }

    /// Resumes a paused partition.
    pub fn resume(&mut self, partition: u32) -> Result<(), ConsumeError> {
        let part = self.part(partition)?;
        if part.state != State::Paused {
            return Ok(());
        }
        part.state = State::Reading;
        if part.held.is_some() {
            self.resumed.push_back(partition);
        } else if !self.readers.reads(&self.named(partition)) {
            self.start(partition);
        }
        Ok(())
    }

    /// Where the next reply of a partition begins. An offset once something was read; before that, and
    /// after a seek, the position that was asked for.
    pub fn position(&self, partition: u32) -> Option<Position> {
        self.parts.get(&partition).map(|part| part.next)
    }

    fn poll_reply(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Fetched, ConsumeError>>> {
        if let Some(held) = self.take_held() {
            return Poll::Ready(Some(Ok(held)));
        }
        loop {
            let paused = |part: &Part| part.state == State::Paused;
            if self.readers.is_empty() && !self.parts.values().any(paused) {
                return Poll::Ready(None);
            }
            let (partition, read) = std::task::ready!(self.readers.poll_next(context));
            let Some(part) = self.parts.get_mut(&partition.partition) else {
                continue;
            };
            match read {
                Read::Done => part.state = State::Ended,
                // Whatever it is, an error too, comes when it is resumed.
                Read::Reply(reply, _) if part.state == State::Paused => {
                    part.held = reply.ok();
                    self.readers.stop(&partition);
                }
                Read::Reply(reply, _) => {
                    match &reply {
                        Ok(fetched) => part.next = Position::Offset(fetched.next_offset),
                        Err(error) if !error.is_transient() => part.state = State::Ended,
                        Err(_) => {}
                    }
                    return Poll::Ready(Some(reply));
                }
            }
        }
    }

    /// The reply that a resumed partition was paused with; its reader continues after it.
    fn take_held(&mut self) -> Option<Fetched> {
        while let Some(partition) = self.resumed.pop_front() {
            let part = self.parts.get_mut(&partition)?;
            if part.state == State::Reading
                && let Some(held) = part.held.take()
            {
                part.next = Position::Offset(held.next_offset);
                self.start(partition);
                return Some(held);
            }
        }
        None
    }

    fn start(&mut self, partition: u32) {
        let named = self.named(partition);
        let Some(part) = self.parts.get(&partition) else {
            return;
        };
        self.readers.start(Assignment {
            partition: named,
            partition_id: part.partition_id,
            position: part.next,
            until: part.until,
            on_trimmed: self.on_trimmed,
        });
    }

    fn part(&mut self, partition: u32) -> Result<&mut Part, ConsumeError> {
        let unknown = self.unknown(partition);
        self.parts.get_mut(&partition).ok_or(unknown)
    }

    fn named(&self, partition: u32) -> TopicPartition {
        TopicPartition {
            topic: Arc::clone(&self.topic),
            partition,
        }
    }

    fn unknown(&self, partition: u32) -> ConsumeError {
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
