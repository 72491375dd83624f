//! Fetches one partition's replies, by subscription if possible and otherwise by polling.
//!
//! A subscription is a streaming call on which the server pushes replies as fast as the reader takes them. If it ends for a
//! transient reason (a node stops, a connection breaks, the reader was slow), the next one resumes after the last reply.
//!
//! The reader polls instead if the server does not support subscriptions, or if the client has used all its subscription
//! slots. The slots exist because servers limit concurrent calls per connection.
//!
//! A consumer with many partitions polls on shared streams. Its ordinary polls, which resolve a position or follow a failure,
//! take turns.

use super::poll_streams::PollStreams;
use super::replica_selector::{ReplicaChoice, ReplicaSelector};
use super::{ReadFrom, ReadOptions};
use crate::client::{BatchForm, Client, PollOptions, Position, is_cut_off};
use crate::error::ClientError;
use crate::partition::TopicPartition;
use crate::reading::Subscription;
use crate::retry::{self, Next, Repeat};
use imprint_proto::v1;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tonic::Code;

/// Minimum fetch size, however many partitions share the buffer.
const MIN_REPLY_BYTES: u32 = 64 << 10;
/// With more partitions than this, each poll's wait is shortened in proportion.
const MAX_PARTITIONS_AT_FULL_WAIT: u32 = 32;
/// Shortest wait of a poll, however many partitions there are.
const MIN_WAIT: Duration = Duration::from_millis(50);
/// With more partitions than this, polls share streams.
const MAX_PARTITIONS_WITH_OWN_CALLS: u32 = 128;
/// Ordinary polls of such a consumer in flight. More would only queue at the server while their timeouts run.
const MAX_CONCURRENT_POLLS: usize = 256;
/// After this long a poll no longer counts among them, so that unavailable partitions do not hold up the others.
const POLL_TURN: Duration = Duration::from_secs(1);
/// The server sends an empty reply at least this often on an idle subscription, so that a dead node is noticed quickly.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Time allowed for a preferred node to reply, on top of `max_wait`.
const PREFERRED_NODE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long to poll after a server rejected subscriptions as unimplemented, before checking whether it was upgraded.
const POLL_FALLBACK_TIME: Duration = Duration::from_secs(60);

/// State shared by a consumer's readers: replica selection, and the reader count that divides the buffer.
#[derive(Debug)]
pub(super) struct SharedReadState {
    pub replica_selector: ReplicaSelector,
    options: ReadOptions,
    reader_count: AtomicU32,
    streams: PollStreams,
    poll_turns: Arc<Semaphore>,
}

impl SharedReadState {
    pub fn new(client: Client, options: ReadOptions) -> SharedReadState {
        SharedReadState {
            streams: PollStreams::new(client.clone(), options.max_wait),
            poll_turns: Arc::new(Semaphore::new(MAX_CONCURRENT_POLLS)),
            replica_selector: ReplicaSelector::new(client, options.from),
            options,
            reader_count: AtomicU32::new(0),
        }
    }

    /// Sets the number of partitions that share the buffer.
    pub fn set_reader_count(&self, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.reader_count.store(count, Ordering::Relaxed);
    }

    fn shares_streams(&self) -> bool {
        self.reader_count.load(Ordering::Relaxed) > MAX_PARTITIONS_WITH_OWN_CALLS
    }

    fn poll_options(&self) -> PollOptions {
        self.options
            .poll_options_per_reader(self.reader_count.load(Ordering::Relaxed))
    }
}

impl ReadOptions {
    /// The poll options for each of `readers` partitions.
    ///
    /// Servers limit concurrent calls per connection, and each long poll occupies one. So the wait shrinks as partitions are
    /// added; otherwise the polls queued beyond the limit would starve.
    fn poll_options_per_reader(&self, readers: u32) -> PollOptions {
        let readers = readers.max(1);
        let max_bytes = (self.buffer_bytes / readers.saturating_add(1)).max(MIN_REPLY_BYTES);
        let max_wait = match readers > MAX_PARTITIONS_AT_FULL_WAIT {
            true => (self.max_wait * MAX_PARTITIONS_AT_FULL_WAIT / readers).max(MIN_WAIT),
            false => self.max_wait,
        };
        PollOptions {
            max_bytes: max_bytes.min(self.poll_bytes),
            min_bytes: 0,
            max_wait,
            linearizable: false,
            at_node: None,
        }
    }
}

#[derive(Debug)]
struct OpenSubscription {
    subscription: Subscription,
    node: Option<u64>,
    /// Equals `node` if that is only a preference; `None` if the caller required it.
    preferred_node: Option<u64>,
    max_bytes: u32,
    has_delivered: bool,
    _slot: OwnedSemaphorePermit,
}

/// Fetches one partition's replies, and resubscribes after transient failures.
#[derive(Debug)]
pub(super) struct PartitionFetcher {
    client: Client,
    partition: TopicPartition,
    pub topic_id: u64,
    shared: Arc<SharedReadState>,
    subscription: Option<OpenSubscription>,
    /// Consecutive subscriptions that ended without delivering a batch. Determines the back-off.
    empty_subscriptions: u32,
    poll_fallback_until: Option<Instant>,
    /// Whether the last reply came from a replica that has lost contact with its leader.
    replica_lost_leader: bool,
    /// Since when all replies have come from such replicas, through servers that are cut off from the controller too.
    stale_since: Option<Instant>,
    connection_count_at_last_call: u64,
    reconnected: bool,
    form: BatchForm,
}

impl PartitionFetcher {
    pub fn new(
        client: Client,
        partition: TopicPartition,
        topic_id: u64,
        shared: Arc<SharedReadState>,
    ) -> PartitionFetcher {
        PartitionFetcher {
            client,
            partition,
            topic_id,
            shared,
            subscription: None,
            empty_subscriptions: 0,
            poll_fallback_until: None,
            replica_lost_leader: false,
            stale_since: None,
            connection_count_at_last_call: 0,
            reconnected: false,
            form: BatchForm::Stored,
        }
    }

    /// Whether the server process may have changed since the last call of this method.
    pub fn take_reconnected(&mut self) -> bool {
        std::mem::take(&mut self.reconnected)
    }

    /// This partition's part of the consumer's buffer.
    pub fn max_bytes(&self) -> u64 {
        self.shared.poll_options().max_bytes.into()
    }

    /// Has the server expand packed batches from the next fetch on. False if it was already asked to.
    pub fn ask_for_plain_batches(&mut self) -> bool {
        self.close();
        std::mem::replace(&mut self.form, BatchForm::Plain) == BatchForm::Stored
    }

    /// Ends the subscription, if any. The next fetch starts a new one.
    pub fn close(&mut self) {
        self.subscription = None;
    }

    /// Fetches the reply at `position`, which must be where the previous reply ended.
    pub async fn next(&mut self, position: Position) -> Result<v1::PollResponse, ClientError> {
        let reply = self.next_reply(position).await?;
        let cut_off = is_cut_off(&reply);
        if cut_off {
            self.avoid_replica(reply.served_by.as_ref().map_or(0, |node| node.node_id));
        }
        self.replica_lost_leader = cut_off;
        match cut_off && reply.metadata_may_be_stale && !self.client.reads_stale {
            true => self.check_stale_time(&reply)?,
            false => self.stale_since = None,
        }
        Ok(reply)
    }

    /// Fails once no better server was found within the client's deadline. The reader would otherwise take an outage for an idle topic.
    fn check_stale_time(&mut self, reply: &v1::PollResponse) -> Result<(), ClientError> {
        let since = self.stale_since.get_or_insert_with(Instant::now);
        if since.elapsed() < self.client.options().deadline {
            return Ok(());
        }
        self.stale_since = None;
        let node = reply.served_by.clone().unwrap_or_default();
        let message = format!(
            "node {} is cut off from the controller and from the leader of {}, which may have more messages",
            node.node_id, self.partition
        );
        Err(ClientError::stale_read(message, &node.address))
    }

    /// Moves away from a replica that has lost contact with its leader, unless `ReadFrom::Node` requires it.
    fn avoid_replica(&mut self, node: u64) {
        if !self.replica_lost_leader {
            tracing::warn!(partition = %self.partition, node, "the replica has lost contact with its leader and may lag");
        }
        match self.shared.options.from {
            ReadFrom::Node(_) => return,
            ReadFrom::Nearest => self.shared.replica_selector.exclude(node),
            ReadFrom::Any | ReadFrom::Leader => {}
        }
        self.close();
    }

    async fn next_reply(&mut self, position: Position) -> Result<v1::PollResponse, ClientError> {
        loop {
            if let Some(reply) = self.next_subscribed().await? {
                return Ok(reply);
            }
            let choice = self.shared.replica_selector.choose(&self.partition).await;
            let patience = self.shared.options.max_wait + PREFERRED_NODE_TIMEOUT;
            let before = std::mem::replace(
                &mut self.connection_count_at_last_call,
                self.client.connections(),
            );
            if let Some(reply) = self.poll_on_stream(choice, position).await {
                self.reconnected |= self.client.connections() != before;
                return Ok(reply);
            }
            let turn = match self.shared.shares_streams() {
                true => Arc::clone(&self.shared.poll_turns)
                    .acquire_owned()
                    .await
                    .ok(),
                false => None,
            };
            let asked = within_turn(turn, Box::pin(self.subscribe_or_poll(choice, position)));
            let answer = match choice.is_preference {
                true => timeout(patience, asked).await.ok(),
                false => Some(asked.await),
            };
            self.reconnected |= self.client.connections() != before;
            match (answer, choice.node.filter(|_| choice.is_preference)) {
                (Some(Ok(Some(reply))), _) => return Ok(reply),
                // Subscribed: the next iteration takes the first reply.
                (Some(Ok(None)), _) => {}
                (None, Some(node)) => self.shared.replica_selector.exclude(node),
                (Some(Err(error)), Some(node)) if is_node_specific(&error) => {
                    self.shared.replica_selector.exclude(node);
                }
                (Some(Err(error)), _) => return Err(error),
                (None, None) => {}
            }
        }
    }

    /// Polls on a shared stream, with the full wait. `None` if that does not apply, or failed.
    async fn poll_on_stream(
        &self,
        choice: ReplicaChoice,
        position: Position,
    ) -> Option<v1::PollResponse> {
        if !self.shared.shares_streams() || !matches!(position, Position::Offset(_)) {
            return None;
        }
        let options = PollOptions {
            max_wait: self.shared.options.max_wait,
            at_node: choice.node,
            ..self.shared.poll_options()
        };
        let (client, partition) = (&self.client, &self.partition);
        let (request, want) =
            client.poll_request(self.form, (partition, self.topic_id), position, options);
        let (reply, server) = self.shared.streams.poll(request, &want).await?;
        client.learn_reader(partition, choice.node, &server, &reply);
        Some(reply)
    }

    /// The next reply of the open subscription; `None` if there is none, or it ended for a transient reason.
    async fn next_subscribed(&mut self) -> Result<Option<v1::PollResponse>, ClientError> {
        let Some(open) = &mut self.subscription else {
            return Ok(None);
        };
        let error = match open.subscription.next().await {
            Ok(Some(reply)) => {
                open.has_delivered |= !reply.batches.is_empty();
                let (node, max_bytes) = (open.node, open.max_bytes);
                self.close_if_outdated(&reply, node, max_bytes).await;
                return Ok(Some(reply));
            }
            Ok(None) => None,
            // The preferred node's replica is corrupt or has moved, so try another.
            Err(error)
                if (is_corruption(&error) || error.reason() == Some("NOT_A_REPLICA"))
                    && open.preferred_node.is_some() =>
            {
                if let Some(node) = open.preferred_node {
                    self.shared.replica_selector.exclude(node);
                }
                self.close();
                return Ok(None);
            }
            Err(error) if !should_resubscribe(&error) => {
                self.close();
                return Err(error);
            }
            Err(error) => Some(error),
        };
        tracing::debug!(partition = %self.partition, ?error, "subscription ended");
        // No back-off after losing a server: the next subscription goes to another one.
        let server_lost = error.as_ref().is_some_and(ClientError::is_silence);
        // A proxy keeps the connection while the servers behind it change.
        self.reconnected |= error.as_ref().is_some_and(ClientError::is_transient);
        if let Some(node) = open.preferred_node.filter(|_| server_lost) {
            self.shared.replica_selector.exclude(node);
        }
        self.empty_subscriptions = match open.has_delivered || server_lost {
            true => 0,
            false => self.empty_subscriptions + 1,
        };
        self.close();
        if self.empty_subscriptions > 0 {
            let asked = error.and_then(|error| error.retry_after());
            let pause = retry::pause(self.client.options(), self.empty_subscriptions - 1, asked);
            tokio::time::sleep(pause).await;
        }
        Ok(None)
    }

    /// Closes the subscription after `reply` if the consumer has gained too many partitions for it, or the leader has moved.
    async fn close_if_outdated(
        &mut self,
        reply: &v1::PollResponse,
        node: Option<u64>,
        max_bytes: u32,
    ) {
        // Partitions added since subscribing have reduced this reader's part of the buffer.
        let too_large = max_bytes > self.shared.poll_options().max_bytes.saturating_mul(2);
        let staleness = Duration::from_millis(reply.staleness_ms);
        let places = &self.shared.replica_selector;
        if too_large
            || self.shared.shares_streams()
            || places.leader_moved(&self.partition, node, staleness).await
        {
            self.close();
        }
    }

    /// Subscribes and returns `None`, or polls and returns the reply.
    async fn subscribe_or_poll(
        &mut self,
        choice: ReplicaChoice,
        position: Position,
    ) -> Result<Option<v1::PollResponse>, ClientError> {
        let mut options = self.shared.poll_options();
        options.at_node = choice.node;
        let is_found = matches!(position, Position::Offset(_));
        if !is_found {
            // Resolve the position to an offset at once, even if no message is there yet.
            options.max_wait = Duration::ZERO;
            // A lagging replica would resolve it against its own log end, so ask the leader, unless the caller required a
            // node.
            let is_order = choice.node.is_some() && !choice.is_preference;
            options.linearizable = position != Position::First && !is_order;
        }
        let may_subscribe = self
            .poll_fallback_until
            .is_none_or(|until| until <= Instant::now());
        if is_found
            && may_subscribe
            && !self.shared.shares_streams()
            && let Some(slot) = self.client.subscription_slot()
        {
            let idle = options.max_wait.min(KEEPALIVE_INTERVAL);
            let subscribed = self
                .client
                .subscribe(
                    self.form,
                    (&self.partition, self.topic_id),
                    position,
                    options,
                    idle,
                )
                .await;
            match subscribed {
                Ok(subscription) => {
                    self.subscription = Some(OpenSubscription {
                        subscription,
                        node: choice.node,
                        preferred_node: choice.node.filter(|_| choice.is_preference),
                        max_bytes: options.max_bytes,
                        has_delivered: false,
                        _slot: slot,
                    });
                    return Ok(None);
                }
                Err(error) if error.code() == Code::Unimplemented => {
                    self.poll_fallback_until = Some(Instant::now() + POLL_FALLBACK_TIME);
                }
                Err(error) => return Err(error),
            }
        }
        let TopicPartition { topic, partition } = &self.partition;
        let polled = self.client.poll_as(
            self.form,
            (topic, self.topic_id),
            *partition,
            position,
            options,
        );
        polled.await.map(Some)
    }
}

/// Awaits `call`, and holds `turn` for at most [`POLL_TURN`] of that time.
async fn within_turn<F: Future + Unpin>(
    turn: Option<OwnedSemaphorePermit>,
    mut call: F,
) -> F::Output {
    if let Some(_turn) = turn
        && let Ok(output) = timeout(POLL_TURN, &mut call).await
    {
        return output;
    }
    call.await
}

fn should_resubscribe(error: &ClientError) -> bool {
    // `Aborted` means that the server dropped this reader for being slow.
    error.code() == Code::Aborted || retry::next(error, Repeat::Harmless) == Next::TryAgain
}

/// Whether the node found its stored data corrupt.
fn is_corruption(error: &ClientError) -> bool {
    error.reason() == Some("STORED_DATA_CORRUPT")
}

/// Whether the error may be specific to one node, so that another replica is worth trying.
fn is_node_specific(error: &ClientError) -> bool {
    error.is_transient() || error.reason() == Some("NOT_A_REPLICA") || is_corruption(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_partitions_share_the_buffer_and_the_waiting() {
        let options = ReadOptions::default();
        let one = options.poll_options_per_reader(1);
        assert_eq!((one.max_bytes, one.max_wait), (4 << 20, options.max_wait));
        let many = options.poll_options_per_reader(1000);
        assert_eq!(many.max_bytes, (64 << 20) / 1001);
        assert_eq!(many.max_wait, options.max_wait * 32 / 1000);
        let most = options.poll_options_per_reader(1_000_000);
        assert_eq!((most.max_bytes, most.max_wait), (MIN_REPLY_BYTES, MIN_WAIT));
    }
}
