//! Where a reader's replies come from: a subscription while there may be one, polls otherwise.
//!
//! A subscription is one call that lasts: the server sends on as long as the reader takes. It ends for
//! many transient reasons (a node stops, a connection breaks, the reader was slow), after which the next
//! one begins where the last reply ended.
//!
//! When are there polls instead? When the server does not know subscriptions, and when this client has
//! as many of them as fit on a connection beside its other calls: a server bounds the calls in flight
//! on each.

use super::place::{Choice, Places};
use super::{ReadFrom, ReadOptions};
use crate::client::{Client, PollOptions, Position, is_cut_off};
use crate::error::ClientError;
use crate::partition::TopicPartition;
use crate::reading::Subscription;
use crate::retry::{self, Next, Repeat};
use imprint_proto::v1;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};
use tonic::Code;

/// Smallest reply asked for, however many partitions share the buffer.
const MIN_REPLY_BYTES: u32 = 64 << 10;
/// Polls that may wait their whole time at once.
const WAITING_AT_ONCE: u32 = 32;
/// Shortest wait of a poll, however many partitions there are.
const MIN_WAIT: Duration = Duration::from_millis(50);
/// Longest silence of a subscription at the end of the log, so that a wished-for node that went silent
/// is left soon.
const MAX_IDLE: Duration = Duration::from_secs(2);
/// Time for a wished-for node to answer, beyond what it was asked to wait.
const WISH_PATIENCE: Duration = Duration::from_millis(1500);
/// How long a server that knows no subscriptions is polled before it is asked again: it may have been
/// upgraded.
const POLL_FOR: Duration = Duration::from_secs(60);

/// How the readers of a consumer share what it may hold.
#[derive(Debug)]
pub(super) struct Shared {
    pub places: Places,
    options: ReadOptions,
    readers: AtomicU32,
}

impl Shared {
    pub fn new(client: Client, options: ReadOptions) -> Shared {
        Shared {
            places: Places::new(client, options.from),
            options,
            readers: AtomicU32::new(0),
        }
    }

    /// Says how many partitions are being read.
    pub fn set_readers(&self, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.readers.store(count, Ordering::Relaxed);
    }

    fn poll_options(&self) -> PollOptions {
        self.options.share(self.readers.load(Ordering::Relaxed))
    }
}

impl ReadOptions {
    /// What each of so many partitions asks for.
    ///
    /// Servers bound the calls in flight on a connection. Polls that wait take one each, so the more
    /// partitions there are, the shorter each waits: otherwise those behind the bound would starve.
    fn share(&self, readers: u32) -> PollOptions {
        let readers = readers.max(1);
        let max_bytes = (self.buffer_bytes / readers.saturating_add(1)).max(MIN_REPLY_BYTES);
        let max_wait = match readers > WAITING_AT_ONCE {
            true => (self.max_wait * WAITING_AT_ONCE / readers).max(MIN_WAIT),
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
struct Open {
    subscription: Subscription,
    node: Option<u64>,
    /// The same if nobody has named it.
    wish: Option<u64>,
    max_bytes: u32,
    /// Whether anything came that moved the reader on.
    progressed: bool,
    _slot: OwnedSemaphorePermit,
}

/// The replies of one partition.
#[derive(Debug)]
pub(super) struct Source {
    client: Client,
    partition: TopicPartition,
    shared: Arc<Shared>,
    open: Option<Open>,
    /// Subscriptions that ended without having brought anything, one after the other.
    fruitless: u32,
    polls_until: Option<Instant>,
    /// Whether the last reply came from a replica that is cut off.
    cut_off: bool,
    /// The client's connection count when the last call began.
    connections: u64,
    reconnected: bool,
}

impl Source {
    pub fn new(client: Client, partition: TopicPartition, shared: Arc<Shared>) -> Source {
        Source {
            client,
            partition,
            shared,
            open: None,
            fruitless: 0,
            polls_until: None,
            cut_off: false,
            connections: 0,
            reconnected: false,
        }
    }

    /// Whether replies may come from another process than when this was last called.
    pub fn take_reconnected(&mut self) -> bool {
        std::mem::take(&mut self.reconnected)
    }

    /// Ends the subscription, if there is one: what comes next is asked for again.
    pub fn close(&mut self) {
        self.open = None;
    }

    /// The reply that begins at `position`, which is where the one before ended.
    pub async fn next(&mut self, position: Position) -> Result<v1::PollResponse, ClientError> {
        let reply = self.next_reply(position).await?;
        let cut_off = is_cut_off(&reply);
        if cut_off {
            self.leave(reply.served_by.as_ref().map_or(0, |node| node.node_id));
        }
        self.cut_off = cut_off;
        Ok(reply)
    }

    /// Leaves a replica that is cut off, unless the caller asked for this very node.
    fn leave(&mut self, node: u64) {
        if !self.cut_off {
            tracing::warn!(partition = %self.partition, node, "the replica has lost contact with its leader and may lag");
        }
        match self.shared.options.from {
            ReadFrom::Node(_) => return,
            ReadFrom::Nearest => self.shared.places.pass_over(node),
            ReadFrom::Any | ReadFrom::Leader => {}
        }
        self.close();
    }

    async fn next_reply(&mut self, position: Position) -> Result<v1::PollResponse, ClientError> {
        loop {
            if let Some(reply) = self.next_subscribed().await? {
                return Ok(reply);
            }
            let choice = self.shared.places.choose(&self.partition).await;
            let patience = self.shared.options.max_wait + WISH_PATIENCE;
            let before = std::mem::replace(&mut self.connections, self.client.connections());
            let asked = self.ask(choice, position);
            let answer = match choice.is_wish {
                true => timeout(patience, asked).await.ok(),
                false => Some(asked.await),
            };
            self.reconnected |= self.client.connections() != before;
            match (answer, choice.node.filter(|_| choice.is_wish)) {
                (Some(Ok(Some(reply))), _) => return Ok(reply),
                // Subscribed: the first reply is there.
                (Some(Ok(None)), _) => {}
                (None, Some(node)) => self.shared.places.pass_over(node),
                (Some(Err(error)), Some(node)) if is_the_nodes(&error) => {
                    self.shared.places.pass_over(node);
                }
                (Some(Err(error)), _) => return Err(error),
                (None, None) => {}
            }
        }
    }

    /// The next reply of the open subscription; `None` if there is none, or it ended for a transient reason.
    async fn next_subscribed(&mut self) -> Result<Option<v1::PollResponse>, ClientError> {
        let Some(open) = &mut self.open else {
            return Ok(None);
        };
        let error = match open.subscription.next().await {
            Ok(Some(reply)) => {
                open.progressed |= !reply.batches.is_empty();
                let (node, max_bytes) = (open.node, open.max_bytes);
                self.reconsider(&reply, node, max_bytes).await;
                return Ok(Some(reply));
            }
            Ok(None) => None,
            // Damaged there or moved away; others have it, unless somebody wants it from there.
            Err(error)
                if (is_damage(&error) || error.reason() == Some("NOT_A_REPLICA"))
                    && open.wish.is_some() =>
            {
                if let Some(node) = open.wish {
                    self.shared.places.pass_over(node);
                }
                self.close();
                return Ok(None);
            }
            Err(error) if !is_passing(&error) => {
                self.close();
                return Err(error);
            }
            Err(error) => Some(error),
        };
        tracing::debug!(partition = %self.partition, ?error, "subscription ended");
        // A lost server is no reason to wait: the next subscription goes to another one.
        let server_lost = error.as_ref().is_some_and(ClientError::is_silence);
        // A proxy keeps the connection while the servers behind it change.
        self.reconnected |= error.as_ref().is_some_and(ClientError::is_transient);
        if let Some(node) = open.wish.filter(|_| server_lost) {
            self.shared.places.pass_over(node);
        }
        self.fruitless = match open.progressed || server_lost {
            true => 0,
            false => self.fruitless + 1,
        };
        self.close();
        if self.fruitless > 0 {
            let asked = error.and_then(|error| error.retry_after());
            let pause = retry::pause(self.client.options(), self.fruitless - 1, asked);
            tokio::time::sleep(pause).await;
        }
        Ok(None)
    }

    /// Ends a subscription that is no longer what it should be, its last reply in hand.
    async fn reconsider(&mut self, reply: &v1::PollResponse, node: Option<u64>, max_bytes: u32) {
        // Partitions were added since, and all share one buffer.
        let too_large = max_bytes > self.shared.poll_options().max_bytes.saturating_mul(2);
        let staleness = Duration::from_millis(reply.staleness_ms);
        let places = &self.shared.places;
        if too_large || places.leader_moved(&self.partition, node, staleness).await {
            self.close();
        }
    }

    /// Subscribes, which leaves the reply for later, or polls.
    async fn ask(
        &mut self,
        choice: Choice,
        position: Position,
    ) -> Result<Option<v1::PollResponse>, ClientError> {
        let mut options = self.shared.poll_options();
        options.at_node = choice.node;
        let is_found = matches!(position, Position::Offset(_));
        if !is_found {
            // Where that is, is wanted at once, also when nothing is there yet.
            options.max_wait = Duration::ZERO;
            // A replica that lags takes its own end for the log's. One that was named is an order, whatever it knows.
            let is_order = choice.node.is_some() && !choice.is_wish;
            options.linearizable = position != Position::First && !is_order;
        }
        let may_subscribe = self.polls_until.is_none_or(|until| until <= Instant::now());
        if is_found
            && may_subscribe
            && let Some(slot) = self.client.subscription_slot()
        {
            let idle = options.max_wait.min(MAX_IDLE);
            let subscribed = self
                .client
                .subscribe(&self.partition, position, options, idle)
                .await;
            match subscribed {
                Ok(subscription) => {
                    self.open = Some(Open {
                        subscription,
                        node: choice.node,
                        wish: choice.node.filter(|_| choice.is_wish),
                        max_bytes: options.max_bytes,
                        progressed: false,
                        _slot: slot,
                    });
                    return Ok(None);
                }
                Err(error) if error.code() == Code::Unimplemented => {
                    self.polls_until = Some(Instant::now() + POLL_FOR);
                }
                Err(error) => return Err(error),
            }
        }
        let TopicPartition { topic, partition } = &self.partition;
        let polled = self.client.poll(topic, *partition, position, options).await;
        polled.map(Some)
    }
}

/// Whether a subscription that ended so is to be followed by another one.
fn is_passing(error: &ClientError) -> bool {
    // Aborted: this reader took too long to take what was sent.
    error.code() == Code::Aborted || retry::next(error, Repeat::Harmless) == Next::TryAgain
}

/// Whether the node's replica is damaged there.
fn is_damage(error: &ClientError) -> bool {
    error.reason() == Some("STORED_DATA_CORRUPT")
}

/// Whether another node might answer instead.
fn is_the_nodes(error: &ClientError) -> bool {
    error.is_transient() || error.reason() == Some("NOT_A_REPLICA") || is_damage(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_partitions_share_the_buffer_and_the_waiting() {
        let options = ReadOptions::default();
        let one = options.share(1);
        assert_eq!((one.max_bytes, one.max_wait), (4 << 20, options.max_wait));
        let many = options.share(1000);
        assert_eq!(many.max_bytes, (64 << 20) / 1001);
        assert_eq!(many.max_wait, options.max_wait * 32 / 1000);
        let most = options.share(1_000_000);
        assert_eq!((most.max_bytes, most.max_wait), (MIN_REPLY_BYTES, MIN_WAIT));
    }
}
