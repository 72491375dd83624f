//! The producer: batches messages and stores each once. [`Producer`] documents the guarantees.
//!
//! ```text
//! send ─▶ accumulator (one per partition): open batch ─▶ ready batches ─▶ sender: in flight, stream ─▶ leader
//!  ▲                                                                                                    │
//!  └────────────── ack (one per batch, read by its messages) ◀──────────────────────────────────────────┘
//! ```
//!
//! * `router`: chooses a message's accumulator, and replaces all accumulators when the topic is re-created.
//! * `accumulator`: accumulates one partition's messages into batches, under a short lock.
//! * `sender`: the partition's sender task. It owns the gRPC stream (`stream`) and carries out the decisions of `in_flight`.
//! * `in_flight`: sequence numbers, ordering and retry decisions for in-flight batches. Does no I/O.
//! * `rebatch`: splits batches that are too large or in the wrong partition.
//! * `clock`: message timestamps.
//! * `throttle`: the write quota, and the deadlines that it extends.
//! * `buffer_pool`: a pool of batch buffers.
//! * `identity`: the producer id and epochs.
//! * `tombstone`: messages with a null value.
//! * `ack`: a batch's result.
//! * `transactional`: transactions, on top of one producer per topic.
//!
//! A message costs only the copy into its batch. Allocations, wake-ups and acknowledgements happen per batch.

mod accumulator;
mod ack;
mod buffer_pool;
mod clock;
mod identity;
mod in_flight;
mod rebatch;
mod router;
mod sender;
mod stream;
mod throttle;
mod tombstone;
mod transactional;

pub use transactional::{TransactionOptions, TransactionalProducer};

use crate::client::Client;
use crate::error::{ClientError, Outcome};
use crate::trace::{self, TraceContext, TraceSource};
use ack::{Ack, Resolution};
use buffer_pool::BufferPool;
use identity::ProducerIdManager;
use imprint_proto::batch::{
    BuildError, FRAME_HEADER_LEN, HeaderValue, Message, PRODUCER_HEADER_KEY, UserHeader,
};
use imprint_proto::limits::BatchLimits;
use imprint_proto::v1;
use parking_lot::Mutex;
use router::{PartitionChoice, Router};
use std::borrow::Cow;
use std::fmt;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use thiserror::Error;
use throttle::Throttle;
use tokio::sync::{Semaphore, TryAcquireError};

/// The name of the raw user header that carries a message's key. The log has no key field: the producer uses the key to choose
/// the partition, and stores it in this header for consumers.
pub const KEY_HEADER: &str = "imprint.key";

/// Bytes of kind and length that precede each key and each value of a user header.
const TLV_OVERHEAD_BYTES: usize = 5;
/// Up to this many headers of a message are collected on the stack.
const FEW_HEADERS: usize = 8;

/// A producer's delivery guarantee: what happens when an acknowledgement is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Guarantee {
    /// Idempotent: messages are retried and the cluster deduplicates them.
    #[default]
    ExactlyOnce,
    /// Messages are retried and may be duplicated. For clusters without idempotent producers.
    AtLeastOnce,
    /// No retry after a lost acknowledgement: the messages fail. One batch is in flight at a time, so only that one is in
    /// doubt.
    AtMostOnce,
}

impl Guarantee {
    fn is_idempotent(self) -> bool {
        self == Guarantee::ExactlyOnce
    }
}

/// Settings of a [`Producer`].
#[derive(Debug, Clone)]
pub struct ProducerOptions {
    /// The delivery guarantee. Default: [`Guarantee::ExactlyOnce`].
    pub guarantee: Guarantee,
    /// A stable identity across restarts: a new producer fences the previous one of the same name (`PRODUCER_FENCED`).
    /// Default: none. At most 249 bytes; used with [`Guarantee::ExactlyOnce`] only.
    pub name: String,
    /// A batch is sent once it holds this many bytes. Default 1 MiB.
    pub batch_bytes: u64,
    /// A batch is sent once it holds this many messages. Default 100,000.
    pub batch_messages: u32,
    /// How long a batch waits for more messages after its first. It is sent earlier if a caller awaits one of its messages
    /// while no other batch is in flight. Capped at half of `delivery_timeout`. Default 5 ms.
    pub linger: Duration,
    /// Maximum number of batches in flight per partition. Their order is kept. Default 5.
    pub in_flight: usize,
    /// Maximum bytes of unacknowledged messages, over all partitions. At the limit [`Producer::send`] waits. Default 32 MiB.
    pub buffer_bytes: u32,
    /// Maximum time from accepting a message to reporting its result, including retries. Default 30 s.
    pub delivery_timeout: Duration,
    /// Whether the first failed message stops the producer. All later messages then fail too, so that a partition stores no
    /// message after a missing one. Default: no.
    pub stop_at_failure: bool,
    /// Supplies the trace context for each message's headers. Default: none.
    pub trace: Option<Arc<dyn TraceSource>>,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        ProducerOptions {
            guarantee: Guarantee::default(),
            name: String::new(),
            batch_bytes: 1 << 20,
            batch_messages: 100_000,
            linger: Duration::from_millis(5),
            in_flight: 5,
            buffer_bytes: 32 << 20,
            delivery_timeout: Duration::from_secs(30),
            stop_at_failure: false,
            trace: None,
        }
    }
}

/// A message to append.
#[derive(Debug, Clone, Copy, Default)]
pub struct NewMessage<'a> {
    /// The target partition. If unset, `key` chooses it; without a key, the producer changes partition after each batch.
    pub partition: Option<u32>,
    /// Chooses the partition (see [`Partitioner`](crate::Partitioner)) and travels as the header [`KEY_HEADER`].
    pub key: Option<&'a [u8]>,
    /// The message body (Kafka's value).
    pub payload: &'a [u8],
    /// User headers. The producer adds those for the key and the trace context.
    pub headers: &'a [UserHeader<'a>],
    /// The message's trace context. If unset, [`ProducerOptions::trace`] supplies it.
    pub trace: Option<&'a TraceContext>,
}

/// Why a message was not accepted or not stored.
#[derive(Debug, Clone, Error)]
pub enum ProduceError {
    /// The topic has no such partition.
    #[error("partition {partition} does not exist: topic {topic} has {count}")]
    UnknownPartition {
        /// The topic's name.
        topic: String,
        /// The requested partition.
        partition: u32,
        /// The topic's partition count.
        count: u32,
    },
    /// The message is invalid or exceeds a limit, such as the header or batch size. It was not sent.
    #[error("message refused")]
    Message(#[from] BuildError),
    /// A user header uses the name reserved for the producer id and sequence number. The message was not sent.
    #[error("the user header {PRODUCER_HEADER_KEY} is reserved for idempotent producers")]
    ReservedHeader,
    /// The message's batch failed or timed out, or the producer has stopped. [`ClientError::outcome`] says whether the message
    /// may have been stored.
    #[error(transparent)]
    Call(#[from] ClientError),
    /// The producer's background task is gone, usually because its runtime shut down. The message may have been stored.
    #[error("the producer has ended")]
    Closed,
}

impl ProduceError {
    /// Whether the message may have been stored, or may still be. Only [`Outcome::Unknown`] leaves that open.
    pub fn outcome(&self) -> Outcome {
        match self {
            ProduceError::Call(error) => error.outcome(),
            ProduceError::Closed => Outcome::Unknown,
            _ => Outcome::NotSent,
        }
    }
}

/// The location of a stored message. Displayed as `offset 17 of partition 3`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivered {
    /// The partition that holds the message.
    pub partition: u32,
    /// The message's offset. `None` if the cluster recognized a retry as a duplicate but no longer knows the offset;
    /// `timestamp_us` and `epoch` are then 0.
    pub offset: Option<u64>,
    /// Server timestamp of the message's batch, in microseconds since the Unix epoch.
    pub timestamp_us: u64,
    /// The leader epoch in which the message was stored.
    pub epoch: u64,
}

impl fmt::Display for Delivered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.offset {
            Some(offset) => write!(f, "offset {offset}")?,
            None => write!(f, "an offset no longer known")?,
        }
        write!(f, " of partition {}", self.partition)
    }
}

/// The pending acknowledgement of one message. Dropping it does not cancel the send.
#[derive(Debug)]
#[must_use = "a message counts as stored only once this says so; flush or wait"]
pub struct Delivery {
    ack: Arc<Ack>,
    partition: u32,
    index: u32,
}

impl Delivery {
    /// Waits until the message is stored or has failed.
    ///
    /// # Errors
    /// Transient errors have already been retried until [`delivery_timeout`](ProducerOptions::delivery_timeout). If
    /// [`ProduceError::outcome`] is [`Outcome::Unknown`], the message may have been stored, and sending it again may duplicate
    /// it. Otherwise it was not stored. After `PRODUCER_FENCED` or `PRODUCER_ENDED` this producer is unusable; [`Producer`]
    /// lists the other cases.
    pub async fn wait(self) -> Result<Delivered, ProduceError> {
        self.answer().await
    }

    /// Like [`Delivery::wait`], but borrows, so that a cancelled wait can be repeated.
    pub(crate) async fn answer(&self) -> Result<Delivered, ProduceError> {
        let mut place = self;
        let stored = loop {
            match place.ack.wait().await {
                Resolution::Completed(answer) => break answer.clone()?,
                Resolution::Split(moved) => {
                    place = moved[place.index as usize].as_ref().map_err(Clone::clone)?
                }
            }
        };
        Ok(Delivered {
            partition: place.partition,
            offset: stored.map(|stored| stored.base_offset + u64::from(place.index)),
            timestamp_us: stored.map_or(0, |stored| stored.timestamp_us),
            epoch: stored.map_or(0, |stored| stored.epoch),
        })
    }
}

/// Results of all batches so far, for callers that don't await each message.
#[derive(Debug, Default)]
struct DeliveryStats {
    acknowledged: AtomicU64,
    first_failure: OnceLock<ProduceError>,
    /// The first failure that `flush` has not returned yet.
    unreported_failure: Mutex<Option<ProduceError>>,
}

impl DeliveryStats {
    fn failed(&self, error: &ProduceError) {
        // Only the first one is kept.
        let _ = self.first_failure.set(error.clone());
        self.unreported_failure
            .lock()
            .get_or_insert_with(|| error.clone());
    }
}

/// State shared by all partitions of a producer.
#[derive(Debug)]
struct Shared {
    client: Client,
    topic: Arc<str>,
    options: ProducerOptions,
    limits: BatchLimits,
    /// The size at which a batch is full: `options.batch_bytes`, or less after the server refused a batch as too large.
    batch_bytes: AtomicU64,
    identities: ProducerIdManager,
    transaction: Option<Arc<transactional::Transaction>>,
    budget: Semaphore,
    spare: BufferPool,
    throttle: Throttle,
    /// Incremented whenever a batch is closed. Modulo the partition count, it chooses the partition for messages without a key.
    round_robin: AtomicU32,
    tally: DeliveryStats,
    /// The error that stopped the producer. Once it is set, every send fails with it.
    ended: OnceLock<ClientError>,
}

impl Shared {
    /// The producer id and epoch for a partition: its first, or the successor of `last`. In a transaction, asking for the
    /// first also adds the partition to the transaction.
    async fn identity(
        &self,
        partition: u32,
        last: Option<identity::ProducerIdentity>,
    ) -> Result<identity::ProducerIdentity, ClientError> {
        match (&self.transaction, last) {
            (Some(transaction), None) => {
                transaction.add(&self.client, &self.topic, partition).await
            }
            _ => self.identities.next_identity(last).await,
        }
    }

    fn batch_bytes(&self) -> u64 {
        self.batch_bytes.load(Ordering::Relaxed)
    }
}

/// Appends messages to one topic: batches them, sends the batches to the partition leaders, and reports each message's
/// result.
///
/// ```no_run
/// # async fn example(client: imprint_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use imprint_client::{NewMessage, ProducerOptions};
///
/// let producer = client.producer("orders", ProducerOptions::default()).await?;
/// let message = NewMessage {
///     key: Some(b"customer-7"),
///     payload: b"three dozen eggs",
///     ..NewMessage::default()
/// };
/// let delivery = producer.send(message).await?; // accepted: it is on its way
/// println!("stored at {}", delivery.wait().await?); // synced on a majority
/// producer.close().await?; // Ok only if everything accepted was stored
/// # Ok(())
/// # }
/// ```
///
/// `send` takes `&self`, so any number of tasks can share a producer. After a drop, accepted messages are still sent in the
/// background while the runtime lives. Use [`Producer::close`] to learn their result.
///
/// # Guarantees
///
/// For each partition, with [`Guarantee::ExactlyOnce`]:
///
/// 1. A message whose [`Delivery`] succeeds is in the log exactly once, synced on a majority of replicas.
/// 2. Messages are stored in the order of their `send` calls, even across retries.
/// 3. Every accepted message gets its result within [`delivery_timeout`](ProducerOptions::delivery_timeout), unless a quota
///    or a re-created topic extends that (see below).
/// 4. A failed message is never sent again. If [`ProduceError::outcome`] is `NotSent` or `Refused`, it will never be stored.
///    If it is `Unknown`, the message may be in the log or still in transit. It cannot be stored after this producer's next
///    successful message in the partition, so from then on reading the log settles the question.
///
/// # Failures
///
/// * *A connection breaks, a server times out or returns a transient error, or the leader changes*: all unacknowledged batches
///   are resent to the leader, in order and unchanged, until they are acknowledged or time out. The cluster discards
///   duplicates. New batches wait meanwhile.
/// * *A batch times out and may have been stored*: its messages fail as `Unknown`. So do the batches sent after it (at most
///   `in_flight` - 1), even before their own timeout: they cannot be stored without it, and resending them with new sequence
///   numbers could duplicate them.
/// * *`max_batch_bytes` was lowered*: waiting batches are split, and later ones stay within the new limit. A single message
///   over the limit fails, and so does a batch that an earlier attempt may have stored.
/// * *The user's write quota is used up*: the node holds batches back, and messages whose time runs out fail with
///   `QUOTA_EXCEEDED`. With [`wait_for_quota`](Producer::wait_for_quota) the producer only slows down.
/// * *A batch is refused for another permanent reason*: only that batch fails.
/// * *Another producer takes the same name*: all messages fail from then on (`PRODUCER_FENCED`).
/// * *A batch of a named producer fails after it got its sequence numbers*: the producer stops, and later messages fail
///   (`PRODUCER_ENDED`). To continue, create a new producer. The old one does not take the name again by itself, because that
///   could fence a legitimate successor.
/// * *The topic is deleted and re-created*: unacknowledged and later messages go to the new topic, partitioned by its
///   partition count. A moved message may wait until the timeout of the newest one that moved with it.
///
/// Without a name, later messages are stored even if an earlier one failed. To avoid such gaps, set
/// [`stop_at_failure`](ProducerOptions::stop_at_failure).
///
/// # Performance
///
/// Messages that arrive while batches are in flight share the next batch. Awaiting a delivery sends its batch at once if
/// nothing is in flight, so a lone caller does not pay the linger. For throughput, await deliveries later or only
/// [`flush`](Producer::flush).
///
/// Each message is timestamped at its `send` call. Above about 16,000 messages per second and partition, runs of 16 messages
/// share a timestamp, which is at most one clock tick old (4 ms on most machines).
#[derive(Debug)]
pub struct Producer {
    shared: Arc<Shared>,
    router: Arc<Router>,
}

impl Client {
    /// Creates a producer for an existing topic, after fetching the topic's partitions and limits.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). Nothing is written.
    pub async fn producer(
        &self,
        topic: &str,
        options: ProducerOptions,
    ) -> Result<Producer, ClientError> {
        let (found, limits) = self.producer_metadata(topic).await?;
        Ok(self.start_producer(topic, &found, limits, options, None))
    }

    /// A producer whose messages may pass the topic's limit by the headers of a dead letter.
    pub(crate) async fn dead_letter_producer(&self, topic: &str) -> Result<Producer, ClientError> {
        let (found, mut limits) = self.producer_metadata(topic).await?;
        let extra = imprint_proto::limits::DEAD_LETTER_BYTES;
        limits.max_batch_bytes = limits.max_batch_bytes.saturating_add(extra);
        limits.max_user_headers_bytes = limits.max_user_headers_bytes.saturating_add(extra as u32);
        Ok(self.start_producer(topic, &found, limits, ProducerOptions::default(), None))
    }

    async fn producer_metadata(
        &self,
        topic: &str,
    ) -> Result<(v1::Topic, BatchLimits), ClientError> {
        let admin = self.admin();
        let (found, limits) = tokio::try_join!(admin.get_topic(topic), admin.limits())?;
        let limits = BatchLimits {
            max_batch_bytes: match batch_limit_of(&found) {
                u64::MAX => limits.max_batch_bytes,
                own => own.min(limits.max_topic_batch_bytes.max(limits.max_batch_bytes)),
            },
            max_messages: limits.max_messages_per_batch,
            max_user_headers_bytes: limits.max_user_headers_bytes,
            max_header_field_bytes: limits.max_header_field_bytes,
        };
        Ok((found, limits))
    }

    fn start_producer(
        &self,
        topic: &str,
        found: &v1::Topic,
        limits: BatchLimits,
        options: ProducerOptions,
        transaction: Option<Arc<transactional::Transaction>>,
    ) -> Producer {
        let shared = Arc::new(Shared {
            transaction,
            batch_bytes: AtomicU64::new(options.batch_bytes),
            client: self.clone(),
            topic: Arc::from(topic),
            identities: ProducerIdManager::new(
                self.clone(),
                &options.name,
                options.delivery_timeout,
            ),
            spare: BufferPool::default(),
            throttle: Throttle::default(),
            budget: Semaphore::new(options.buffer_bytes.max(1) as usize),
            round_robin: AtomicU32::new(self.options().ambient.random_u64() as u32),
            tally: DeliveryStats::default(),
            ended: OnceLock::new(),
            limits,
            options,
        });
        let router = Router::new(Arc::clone(&shared), found);
        Producer { shared, router }
    }
}

impl Producer {
    /// Maps keys to partitions by this in place of the topic's partitioner. Call it before the first message.
    #[must_use]
    pub fn with_partitioner(self, partitioner: crate::Partitioner) -> Self {
        self.router.set_partitioner(partitioner);
        self
    }

    /// What maps keys to partitions. This settles the topic's partitioner, as the first message with a key would. It stays
    /// [`OfTopic`](crate::Partitioner::OfTopic) while the topic has one partition.
    ///
    /// # Errors
    /// `CONFIRMATION_REQUIRED` for a compacted topic whose keys fit no hash, or one of the [common errors](ClientError#common-errors).
    pub async fn partitioner(&self) -> Result<crate::Partitioner, ClientError> {
        self.router.prepare_for_keys().await?;
        Ok(self.router.partitioner())
    }

    /// Sets whether time spent waiting for the user's write quota is added to the
    /// [`delivery_timeout`](ProducerOptions::delivery_timeout). Default: no.
    pub fn wait_for_quota(&self, waits: bool) {
        self.shared.throttle.set_extends_deadlines(waits);
    }

    /// Completes once the user's write quota has held a batch back, with that quota in bytes per second.
    pub async fn throttled(&self) -> u64 {
        self.shared.throttle.wait_for_quota().await
    }

    /// Number of partitions of the topic, as last seen.
    pub fn partitions(&self) -> u32 {
        self.router.partition_count()
    }

    /// The topic's batch limits when the producer was created. A message has to fit into one batch.
    pub fn limits(&self) -> &BatchLimits {
        &self.shared.limits
    }

    /// Adds a message to its partition's batch, waiting for buffer space if necessary. The returned [`Delivery`] reports
    /// whether the message was stored.
    ///
    /// Cancellation safe: a message is either accepted whole or not at all.
    ///
    /// # Errors
    /// The message was not accepted and will not be stored. After [`ProduceError::UnknownPartition`],
    /// [`ProduceError::Message`] or [`ProduceError::ReservedHeader`] the producer remains usable. [`ProduceError::Call`] and
    /// [`ProduceError::Closed`] mean that it has stopped, with one exception: the first message with a key may wait for a call that
    /// settles the topic's partitioner, and if that fails, the next one tries again.
    pub async fn send(&self, message: NewMessage<'_>) -> Result<Delivery, ProduceError> {
        self.send_at(message, None).await
    }

    /// As [`send`](Producer::send), with the message's producer time in microseconds since the Unix epoch; `None` is now.
    /// Messages more than 71 minutes apart do not share a batch.
    ///
    /// # Errors
    /// As for [`send`](Producer::send): the message was not accepted and will not be stored.
    pub async fn send_at(
        &self,
        message: NewMessage<'_>,
        origin_timestamp_us: Option<u64>,
    ) -> Result<Delivery, ProduceError> {
        let shared = &*self.shared;
        if let Some(ended) = shared.ended.get() {
            return Err(ended.clone().into());
        }
        let target = match (message.partition, message.key) {
            (Some(partition), _) => {
                self.router.check_exists(partition).await?;
                PartitionChoice::Partition(partition)
            }
            (None, Some(key)) => {
                self.router.prepare_for_keys().await?;
                PartitionChoice::Key(key)
            }
            (None, None) => PartitionChoice::RoundRobin(shared.round_robin.load(Ordering::Relaxed)),
        };
        let trace = trace_of(&message, &shared.options);
        let bytes = frame_bytes(&message, trace.as_deref())?;
        // A message larger than the whole buffer waits until the buffer is empty, then takes all of it.
        let cost = u32::try_from(bytes)
            .unwrap_or(u32::MAX)
            .min(shared.options.buffer_bytes.max(1));
        let room = match shared.budget.try_acquire_many(cost) {
            // The semaphore is fair, so this does not overtake a waiting sender.
            Ok(room) => room,
            Err(TryAcquireError::Closed) => return Err(ProduceError::Closed),
            Err(TryAcquireError::NoPermits) => {
                let room = shared.budget.acquire_many(cost).await;
                room.map_err(|_| ProduceError::Closed)?
            }
        };
        let field_limit = shared.limits.max_header_field_bytes;
        let pinned = message.partition.is_some();
        let accepted = self.router.with_accumulator(target, |accumulator| {
            with_headers(&message, trace.as_deref(), field_limit, |headers| {
                let message = Message {
                    payload: message.payload,
                    headers,
                    ..Message::default()
                };
                accumulator.push(message, origin_timestamp_us, bytes, cost, pinned)
            })
        });
        let delivery = accepted.await?;
        // The permits are returned when the batch succeeds or fails.
        room.forget();
        Ok(delivery)
    }

    /// The number of messages acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.shared.tally.acknowledged.load(Ordering::Relaxed)
    }

    /// The error of the first message that was accepted and then failed, if any.
    pub fn first_failure(&self) -> Option<ProduceError> {
        self.shared.tally.first_failure.get().cloned()
    }

    /// Sends all accepted messages without lingering, and waits until each has succeeded or failed.
    ///
    /// # Errors
    /// The first failure since the previous flush. Its [`outcome`](ProduceError::outcome) covers only that batch: other
    /// messages may have been stored or have failed too. Await each [`Delivery`] to tell them apart.
    pub async fn flush(&self) -> Result<(), ProduceError> {
        let mut waiting = Vec::new();
        self.router
            .for_each_accumulator(|accumulator| waiting.extend(accumulator.flush()));
        while let Some(ack) = waiting.pop() {
            // Failures are read from the tally below.
            if let Resolution::Split(moved) = ack.wait().await {
                let firsts = moved.iter().flatten().filter(|place| place.index == 0);
                waiting.extend(firsts.map(|place| Arc::clone(&place.ack)));
            }
        }
        let untold = self.shared.tally.unreported_failure.lock().take();
        untold.map_or(Ok(()), Err)
    }

    /// Flushes and closes the producer. `Ok` means that every accepted message is stored.
    ///
    /// # Errors
    /// The first failure since the producer was created, even if a flush has already returned it. Other messages may have been
    /// stored, and so may the failed one if its [`outcome`](ProduceError::outcome) is [`Outcome::Unknown`].
    pub async fn close(self) -> Result<(), ProduceError> {
        let flushed = self.flush().await;
        self.first_failure().map_or(flushed, Err)
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.router.close();
    }
}

/// The topic's own `max_batch_bytes`; unlimited if it sets none.
fn batch_limit_of(topic: &v1::Topic) -> u64 {
    let setting = topic.settings.get("max_batch_bytes");
    setting
        .and_then(|bytes| bytes.parse().ok())
        .unwrap_or(u64::MAX)
}

fn trace_of<'a>(
    message: &NewMessage<'a>,
    options: &ProducerOptions,
) -> Option<Cow<'a, TraceContext>> {
    match (message.trace, &options.trace) {
        (Some(given), _) => Some(Cow::Borrowed(given)),
        (None, Some(source)) => source.current().map(Cow::Owned),
        (None, None) => None,
    }
}

/// An upper bound on the bytes that a message adds to a batch. Rejects the reserved producer header.
fn frame_bytes(
    message: &NewMessage<'_>,
    trace: Option<&TraceContext>,
) -> Result<u64, ProduceError> {
    let mut bytes = FRAME_HEADER_LEN + message.payload.len();
    for header in message.headers {
        if matches!(header.key, HeaderValue::String(PRODUCER_HEADER_KEY)) {
            return Err(ProduceError::ReservedHeader);
        }
        bytes += header.encoded_len();
    }
    if let Some(key) = message.key {
        bytes += UserHeader::new(KEY_HEADER, HeaderValue::Raw(key)).encoded_len();
    }
    if let Some(trace) = trace {
        bytes += trace.header_bytes(2 * TLV_OVERHEAD_BYTES);
    }
    Ok(bytes as u64)
}

/// Calls `then` with all of a message's headers: key, trace context, then the user's.
fn with_headers<R>(
    message: &NewMessage<'_>,
    trace: Option<&TraceContext>,
    field_limit: u32,
    then: impl FnOnce(&[UserHeader<'_>]) -> R,
) -> R {
    if message.key.is_none() && trace.is_none() {
        return then(message.headers);
    }
    let parent = trace.map(TraceContext::written);
    let state = trace.and_then(|trace| trace.fitting_state(field_limit));
    let key = message
        .key
        .map(|key| UserHeader::new(KEY_HEADER, HeaderValue::Raw(key)));
    let traced = parent
        .iter()
        .flat_map(|parent| trace::headers(parent, state.as_deref()));
    let all = key
        .into_iter()
        .chain(traced)
        .chain(message.headers.iter().copied());
    let mut few = [UserHeader::text("", ""); FEW_HEADERS];
    let count = all.clone().count();
    match few.get_mut(..count) {
        Some(room) => {
            room.iter_mut()
                .zip(all)
                .for_each(|(slot, header)| *slot = header);
            then(room)
        }
        None => then(&all.collect::<Vec<_>>()),
    }
}
