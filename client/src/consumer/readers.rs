//! Starts and stops a consumer's reader tasks, and merges their replies into one channel.
//!
//! Each start gets a new number. Replies that carry an older number are dropped, so nothing prefetched before a seek is
//! returned after it.

use super::fetcher::SharedReadState;
use super::reader::{Assignment, Reader, ReaderEvent, TaggedEvent};
use super::{OnTrimmed, ReadOptions};
use crate::client::{Client, Position};
use crate::partition::TopicPartition;
use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

#[derive(Debug)]
struct RunningReader {
    reader_id: u64,
    /// Dropping it ends the reader.
    _task: AbortOnDropHandle<()>,
}

/// The reader tasks of a consumer, one per partition. Dropping this aborts them.
#[derive(Debug)]
pub(crate) struct Readers {
    client: Client,
    shared: Arc<SharedReadState>,
    sender: mpsc::Sender<TaggedEvent>,
    replies: mpsc::Receiver<TaggedEvent>,
    running: HashMap<TopicPartition, RunningReader>,
    last_reader_id: u64,
}

impl Readers {
    pub fn new(client: Client, options: ReadOptions) -> Readers {
        let (sender, replies) = mpsc::channel(1);
        Readers {
            shared: Arc::new(SharedReadState::new(client.clone(), options)),
            client: client.isolated(),
            sender,
            replies,
            running: HashMap::new(),
            last_reader_id: 0,
        }
    }

    /// Starts a reader for a partition, replacing any existing one.
    pub fn start(&mut self, assignment: Assignment) {
        self.last_reader_id += 1;
        let start = self.last_reader_id;
        let partition = assignment.partition.clone();
        let shared = Arc::clone(&self.shared);
        let reader = Reader::new(self.client.clone(), assignment, start, shared);
        let task = tokio::spawn(reader.run(self.sender.clone()));
        let running = RunningReader {
            reader_id: start,
            _task: AbortOnDropHandle::new(task),
        };
        self.running.insert(partition, running);
        self.shared.set_reader_count(self.running.len());
    }

    /// Stops a partition's reader. Its pending replies are discarded.
    pub fn stop(&mut self, partition: &TopicPartition) {
        self.running.remove(partition);
        self.shared.set_reader_count(self.running.len());
    }

    pub fn is_reading(&self, partition: &TopicPartition) -> bool {
        self.running.contains_key(partition)
    }

    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Polls for the next event of any reader. A reader is removed after `Done` or a permanent error. Stays pending while
    /// there are no readers.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<(TopicPartition, ReaderEvent)> {
        loop {
            let Poll::Ready(Some(said)) = self.replies.poll_recv(context) else {
                // `self` holds a sender, so the channel never closes.
                return Poll::Pending;
            };
            let running = self.running.get(&said.partition);
            if running.is_none_or(|running| running.reader_id != said.reader_id) {
                continue;
            }
            let ended = match &said.event {
                ReaderEvent::Done => true,
                ReaderEvent::Reply(reply, _) => {
                    reply.as_ref().is_err_and(|error| !error.is_transient())
                }
            };
            if ended {
                self.stop(&said.partition);
            }
            return Poll::Ready((said.partition, said.event));
        }
    }

    /// The async form of [`Readers::poll_next`]. Cancellation safe.
    pub async fn next(&mut self) -> (TopicPartition, ReaderEvent) {
        std::future::poll_fn(|context| self.poll_next(context)).await
    }
}

/// An assignment without an end offset.
pub(crate) fn unbounded_assignment(
    partition: TopicPartition,
    (topic_id, partition_id): (u64, u64),
    position: Position,
    on_trimmed: OnTrimmed,
    since_us: Option<u64>,
) -> Assignment {
    Assignment {
        partition,
        topic_id,
        partition_id,
        position,
        end_offset: None,
        on_trimmed,
        since_us,
    }
}
