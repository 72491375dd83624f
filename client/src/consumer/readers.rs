//! The readers of a consumer: partitions come and go, their replies meet in one place.
//!
//! A partition that is started again continues under a new number, and what its former reader had still
//! said is dropped: after a `start` comes only what was asked for by it.

use super::reader::{Assignment, Read, Reader, Said};
use super::source::Shared;
use super::{OnTrimmed, ReadOptions};
use crate::client::{Client, Position};
use crate::partition::TopicPartition;
use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

#[derive(Debug)]
struct Running {
    start: u64,
    /// Dropping it ends the reader.
    _task: AbortOnDropHandle<()>,
}

/// Reads some partitions. Dropping it ends all readers.
#[derive(Debug)]
pub(crate) struct Readers {
    client: Client,
    shared: Arc<Shared>,
    sender: mpsc::Sender<Said>,
    replies: mpsc::Receiver<Said>,
    running: HashMap<TopicPartition, Running>,
    starts: u64,
}

impl Readers {
    pub fn new(client: Client, options: ReadOptions) -> Readers {
        let (sender, replies) = mpsc::channel(1);
        Readers {
            shared: Arc::new(Shared::new(client.clone(), options)),
            client: client.isolated(),
            sender,
            replies,
            running: HashMap::new(),
            starts: 0,
        }
    }

    /// Starts to read a partition; one that is being read continues as now told.
    pub fn start(&mut self, assignment: Assignment) {
        self.starts += 1;
        let start = self.starts;
        let partition = assignment.partition.clone();
        let shared = Arc::clone(&self.shared);
        let reader = Reader::new(self.client.clone(), assignment, start, shared);
        let task = tokio::spawn(reader.run(self.sender.clone()));
        let running = Running {
            start,
            _task: AbortOnDropHandle::new(task),
        };
        self.running.insert(partition, running);
        self.shared.set_readers(self.running.len());
    }

    /// Ends the reading of a partition; nothing of it comes any more.
    pub fn stop(&mut self, partition: &TopicPartition) {
        self.running.remove(partition);
        self.shared.set_readers(self.running.len());
    }

    /// Whether a partition is being read.
    pub fn reads(&self, partition: &TopicPartition) -> bool {
        self.running.contains_key(partition)
    }

    /// Whether nothing is being read.
    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// The next thing that a reader says. A reader that is done or failed permanently has ended with it.
    /// Pending forever while nothing is read.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<(TopicPartition, Read)> {
        loop {
            let Poll::Ready(Some(said)) = self.replies.poll_recv(context) else {
                // There is a sender here, so the channel never closes.
                return Poll::Pending;
            };
            let running = self.running.get(&said.partition);
            if running.is_none_or(|running| running.start != said.start) {
                continue;
            }
            let ended = match &said.read {
                Read::Done => true,
                Read::Reply(reply, _) => reply.as_ref().is_err_and(|error| !error.is_transient()),
            };
            if ended {
                self.stop(&said.partition);
            }
            return Poll::Ready((said.partition, said.read));
        }
    }

    /// See [`Readers::poll_next`]. Safe to cancel.
    pub async fn next(&mut self) -> (TopicPartition, Read) {
        std::future::poll_fn(|context| self.poll_next(context)).await
    }
}

/// An endless read of a partition.
pub(crate) fn endless(
    partition: TopicPartition,
    partition_id: u64,
    position: Position,
    on_trimmed: OnTrimmed,
) -> Assignment {
    Assignment {
        partition,
        partition_id,
        position,
        until: None,
        on_trimmed,
    }
}
