//! A `SendStream` call for one partition, to its leader if that is reachable.

use crate::client::{Client, Plan, Progress};
use crate::error::{CONNECTION_LOST, ClientError, Outcome};
use crate::pool::Channel;
use crate::routes::{PartitionKey, Want};
use bytes::Bytes;
use imprint_proto::v1::{self, send_stream_response::Kind};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

/// A node's reply about the oldest unacknowledged batch.
#[derive(Debug)]
pub(super) enum Reply {
    Stored(v1::SendResponse),
    Throttled(v1::SendStreamThrottled),
}

/// An open stream that sends batches and receives their replies in order.
#[derive(Debug)]
pub(super) struct BatchStream {
    pub address: Arc<str>,
    /// The id of the topic that the stream writes to; 0 from servers that do not report it.
    pub topic_id: u64,
    requests: mpsc::Sender<v1::SendStreamRequest>,
    replies: Streaming<v1::SendStreamResponse>,
    /// The server's limit on bytes in flight.
    pub window_bytes: u64,
    /// Node id of the leader that the server last reported; 0 if none.
    leader: u64,
    pub opened_at: Instant,
    /// One of the client's stream slots, which exist because servers limit concurrent calls per connection.
    _stream_slot: Option<OwnedSemaphorePermit>,
}

impl BatchStream {
    /// Opens a stream for up to `most` in-flight batches at the server that `plan` selects. If that server names another node
    /// as leader, switches to the leader when possible.
    pub async fn open(
        client: &Client,
        key: &PartitionKey,
        most: usize,
        plan: &Plan,
        progress: &Progress,
    ) -> Result<BatchStream, ClientError> {
        let place = client.stream_place().await;
        let (address, channel) = client.reach(&plan.want, progress)?;
        let opening = StreamOpener {
            client,
            key,
            max_in_flight: most,
        };
        let (link, leader) = opening.open_at(&address, channel, place).await?;
        if leader.address.is_empty() || *leader.address == *address {
            return Ok(link);
        }
        client.learn_leader(key, &leader);
        let Ok((nearer, channel)) = client.reach(&plan.want, progress) else {
            return Ok(link);
        };
        if nearer == address {
            return Ok(link);
        }
        // Don't wait for a second slot: the holders of all the others may be waiting here too, which would deadlock.
        let place = client.free_stream_place();
        if place.is_none() {
            return Ok(link);
        }
        match opening.open_at(&nearer, channel, place).await {
            Ok((direct, _)) => Ok(direct),
            Err(error) => {
                client.learn_from(plan, &error);
                Ok(link)
            }
        }
    }

    /// Queues a batch on the stream. A failure surfaces in [`BatchStream::next_reply`].
    pub fn send(&self, batch: Bytes) {
        let request = v1::SendStreamRequest {
            batch,
            ..v1::SendStreamRequest::default()
        };
        let _ = self.requests.try_send(request);
    }

    /// Waits for the next reply. Cancellation safe.
    pub async fn next_reply(&mut self) -> Result<Reply, ClientError> {
        match self.replies.message().await {
            Ok(Some(v1::SendStreamResponse {
                kind: Some(Kind::Stored(stored)),
            })) => Ok(Reply::Stored(stored)),
            Ok(Some(v1::SendStreamResponse {
                kind: Some(Kind::Throttled(notice)),
            })) => Ok(Reply::Throttled(notice)),
            Ok(None) => Err(stream_broken_error("the stream ended", &self.address)),
            Ok(Some(_)) => Err(stream_broken_error("an unreadable reply", &self.address)),
            Err(status) => Err(ClientError::from_status(&status, &self.address)),
        }
    }

    /// Whether an acknowledgement came from a new leader at another address. True once per change of leader.
    pub fn leader_moved(&mut self, served_by: &v1::NodeRef) -> bool {
        let moved = served_by.node_id != self.leader && *served_by.address != *self.address;
        self.leader = served_by.node_id;
        moved
    }

    pub fn timeout_error(&self) -> ClientError {
        ClientError::timed_out(&self.address)
    }

    pub fn topic_recreated_error(&self) -> ClientError {
        stream_broken_error(
            "the nodes do not agree yet on the re-created topic",
            &self.address,
        )
    }

    pub fn unexpected_reply_error(&self) -> ClientError {
        stream_broken_error("a reply without a request", &self.address)
    }
}

struct StreamOpener<'a> {
    client: &'a Client,
    key: &'a PartitionKey,
    max_in_flight: usize,
}

impl StreamOpener<'_> {
    /// Opens a stream at `address`. Also returns the leader that the server reports.
    async fn open_at(
        &self,
        address: &Arc<str>,
        channel: Channel,
        place: Option<OwnedSemaphorePermit>,
    ) -> Result<(BatchStream, v1::NodeRef), ClientError> {
        // Never full: one slot for the opening request, and one for each batch that may be in flight.
        let (batches, queue) = mpsc::channel(self.max_in_flight + 1);
        let first = v1::SendStreamRequest {
            topic: self.key.topic.to_string(),
            partition: self.key.partition,
            report_throttling: true,
            ..v1::SendStreamRequest::default()
        };
        let _ = batches.try_send(first);
        let mut log = self.client.log(channel);
        let opening = async {
            let answers = log.send_stream(ReceiverStream::new(queue)).await?;
            let mut answers = answers.into_inner();
            let first = answers.message().await?;
            Ok::<_, Status>((first.and_then(|first| first.kind), answers))
        };
        let budget = self.client.options().attempt_timeout;
        let (first, answers) = self
            .client
            .reply_from(address, budget, Box::pin(opening))
            .await?;
        let Some(Kind::Opened(opened)) = first else {
            return Err(stream_broken_error("the stream did not open", address));
        };
        let leader = opened.leader.unwrap_or_default();
        let link = BatchStream {
            address: Arc::clone(address),
            requests: batches,
            replies: answers,
            topic_id: opened.topic_id,
            window_bytes: opened.window_bytes,
            leader: leader.node_id,
            opened_at: Instant::now(),
            _stream_slot: place,
        };
        Ok((link, leader))
    }
}

fn stream_broken_error(message: &str, server: &str) -> ClientError {
    let (code, message) = (Code::Unavailable, message.to_owned());
    ClientError::local(code, CONNECTION_LOST, message, Outcome::Unknown, server)
}

pub(super) fn leader_call_plan(key: &PartitionKey) -> Plan {
    Plan::idempotent(Want::Leader(key.clone()))
}
