//! Appends single messages in batches, each stored once. [`Producer`] tells users what is promised.
//!
//! ```text
//! send ─▶ lane (one per partition): open batch ─▶ full ones ─▶ courier: flight, stream ─▶ leader
//!  ▲                                                              │
//!  └────────────── ack (one per batch, read by its messages) ◀────┘
//! ```
//!
//! * `router`: chooses the lane, and replaces all lanes when the topic is re-created.
//! * `lane`: the callers' side of a partition, under a short lock.
//! * `courier`: the partition's task; it owns the stream (`link`) and carries out what `flight` decides.
//! * `flight`: numbers, order, and what a failure means for which batch. No network in there.
//! * `rebatch`: splits batches that are too large or in the wrong partition.
//! * `clock`: the times of messages.
//! * `throttle`: the write quota, and the deadlines that it moves.
//! * `spare`: memory of answered batches, used again.
//! * `identity`: id and epochs, for all partitions of a producer.
//!
//! Nothing is done per message but to put it into its batch: no allocation, no wake-up, no answer of its own.

mod ack;
mod clock;
mod courier;
mod flight;
mod identity;
mod lane;
mod link;
mod rebatch;
mod router;
mod spare;
mod throttle;
mod transactional;

pub use transactional::{TransactionOptions, TransactionalProducer};

use crate::client::Client;
use crate::error::{ClientError, Outcome};
use crate::trace::{self, TraceContext, TraceSource};
use ack::{Ack, Fate};
use identity::Identities;
use imprint_proto::batch::{
    BuildError, FRAME_HEADER_LEN, HeaderValue, Message, PRODUCER_HEADER_KEY, UserHeader,
};
use imprint_proto::limits::BatchLimits;
use imprint_proto::v1;
use parking_lot::Mutex;
use router::{Router, Target};
use spare::Spare;
use std::borrow::Cow;
use std::fmt;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use thiserror::Error;
use throttle::Throttle;
use tokio::sync::{Semaphore, TryAcquireError};

/// The user header that carries a message's key: kind raw. Imprint itself has no keys; a key chooses
/// the partition and travels as this header so that a reader can see it.
pub const KEY_HEADER: &str = "imprint.key";

/// Kind and length in front of each key and each value of a user header.
const TLV_OVERHEAD_BYTES: usize = 5;
/// So many headers of a message are gathered without an allocation.
const FEW_HEADERS: usize = 8;

/// A producer's delivery guarantee: what happens when an acknowledgement is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Guarantee {
    /// Idempotent: messages are retried and the cluster deduplicates them.
    #[default]
    ExactlyOnce,
    /// Messages are retried and may be duplicated. For clusters without idempotent producers.
    AtLeastOnce,
    /// Messages fail. One batch is in flight at a time, so that no others are in doubt.
    AtMostOnce,
}

impl Guarantee {
    fn is_numbered(self) -> bool {
        self == Guarantee::ExactlyOnce
    }
}

/// Settings of a [`Producer`].
#[derive(Debug, Clone)]
pub struct ProducerOptions {
    /// What becomes of messages whose answer was lost. Default: retried, stored once.
    pub guarantee: Guarantee,
    /// A stable identity across restarts: a new producer fences the previous one of the same name (`PRODUCER_FENCED`).
    /// Default: none. At most 249 bytes; used with [`Guarantee::ExactlyOnce`] only.
    pub name: String,
    /// A batch is sent once it holds this many bytes. Default 1 MiB.
    pub batch_bytes: u64,
    /// A batch is sent once it holds this many messages. Default 100,000.
    pub batch_messages: u32,
    /// A batch is sent once its first message has waited this long for others; and at once when somebody waits
    /// for one of its messages while no other batch is in flight. At most half of `delivery_timeout`. Default 5 ms.
    pub linger: Duration,
    /// Batches in flight per partition. Their order is kept. Default 5.
    pub in_flight: usize,
    /// Bytes accepted and not yet answered, over all partitions; [`Producer::send`] waits for space. Default
    /// 32 MiB.
    pub buffer_bytes: u32,
    /// Longest time from the moment a message is accepted to its answer, whatever has to be retried
    /// meanwhile. Default 30 s.
    pub delivery_timeout: Duration,
    /// Whether the first message that fails ends the producer. Then what it stores of a partition has no hole: everything
    /// after the failed message fails too. Default: no; later messages are stored though an earlier one failed.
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
    /// The partition; unset: by `key`, or spread in runs of a batch if there is none.
    pub partition: Option<u32>,
    /// Chooses the partition (see [`partition_for_key`](crate::partition_for_key)) and travels as the header [`KEY_HEADER`].
    pub key: Option<&'a [u8]>,
    /// The bytes.
    pub payload: &'a [u8],
    /// User headers, beside the key's.
    pub headers: &'a [UserHeader<'a>],
    /// The trace that it belongs to; unset: what [`ProducerOptions::trace`] says.
    pub trace: Option<&'a TraceContext>,
}

/// Why a message was not accepted or not stored.
#[derive(Debug, Clone, Error)]
pub enum ProduceError {
    /// The topic has no such partition.
    #[error("partition {partition} does not exist: topic {topic} has {count}")]
    UnknownPartition {
        /// The topic.
        topic: String,
        /// What was asked for.
        partition: u32,
        /// How many there are.
        count: u32,
    },
    /// The message alone breaks a limit; a header or the payload is too large.
    #[error("message refused")]
    Message(#[from] BuildError),
    /// A user header has the name under which producers sign their batches.
    #[error("the user header {PRODUCER_HEADER_KEY} is reserved for idempotent producers")]
    ReservedHeader,
    /// The batch was not stored, or nobody knows.
    #[error(transparent)]
    Call(#[from] ClientError),
    /// The runtime that the producer was used on is gone.
    #[error("the producer has ended")]
    Closed,
}

impl ProduceError {
    /// Whether the message can be in the log, or come there: see [`Producer`].
    pub fn outcome(&self) -> Outcome {
        match self {
            ProduceError::Call(error) => error.outcome(),
            ProduceError::Closed => Outcome::Unknown,
            _ => Outcome::NotSent,
        }
    }
}

/// Where a message was stored. Shown as `offset 17 of partition 3`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivered {
    /// Its partition.
    pub partition: u32,
    /// Its offset. `None` where its answer was lost for so long that the cluster only knows that it is
    /// stored; the other fields are 0 then.
    pub offset: Option<u64>,
    /// Server time of its batch, microseconds since the Unix epoch.
    pub timestamp_us: u64,
    /// The leader epoch it was stored in.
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
    /// Waits for the answer.
    pub async fn wait(self) -> Result<Delivered, ProduceError> {
        self.answer().await
    }

    /// The same for who may have to ask again.
    pub(crate) async fn answer(&self) -> Result<Delivered, ProduceError> {
        let mut place = self;
        let stored = loop {
            match place.ack.wait().await {
                Fate::Answered(answer) => break answer.clone()?,
                Fate::Moved(moved) => {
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

/// What came of the batches so far, for callers that don't wait for each message.
#[derive(Debug, Default)]
struct Tally {
    acknowledged: AtomicU64,
    first_failure: OnceLock<ProduceError>,
    /// The first one that no flush has told.
    untold: Mutex<Option<ProduceError>>,
}

impl Tally {
    fn failed(&self, error: &ProduceError) {
        // Only the first one is kept.
        let _ = self.first_failure.set(error.clone());
        self.untold.lock().get_or_insert_with(|| error.clone());
    }
}

/// What all lanes of a producer have in common.
#[derive(Debug)]
struct Shared {
    client: Client,
    topic: Arc<str>,
    options: ProducerOptions,
    limits: BatchLimits,
    /// The size at which a batch is full: `options.batch_bytes`, or less after the server refused a batch as too large.
    batch_bytes: AtomicU64,
    identities: Identities,
    transaction: Option<Arc<transactional::Transaction>>,
    budget: Semaphore,
    spare: Spare,
    throttle: Throttle,
    /// Counts batches that are complete: messages without key or partition go to this one, modulo the
    /// partitions.
    spread: AtomicU32,
    tally: Tally,
    /// Why nothing more can be stored, once that is so.
    ended: OnceLock<ClientError>,
}

impl Shared {
    /// The identity with which a partition starts, or continues after `last`.
    async fn identity(
        &self,
        partition: u32,
        last: Option<identity::Who>,
    ) -> Result<identity::Who, ClientError> {
        match (&self.transaction, last) {
            (Some(transaction), None) => {
                transaction.add(&self.client, &self.topic, partition).await
            }
            _ => self.identities.after(last).await,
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
/// It is made for being shared: `send` takes `&self`, from any number of tasks. Dropping it sends what was
/// accepted in the background, as long as the runtime lives; [`Producer::close`] is the way to know.
///
/// # What is promised?
///
/// For each partition, with [`Guarantee::ExactlyOnce`]:
///
/// 1. What a [`Delivery`] calls stored is in the log once, synced on a majority of replicas.
/// 2. Messages are stored in the order of their `send` calls, whatever had to be retried.
/// 3. Every accepted message is answered within [`delivery_timeout`](ProducerOptions::delivery_timeout).
/// 4. A message that failed is not sent any more. [`ProduceError::outcome`] says whether it can be stored:
///    with `NotSent` and `Refused` it never will be. With `Unknown` nobody can tell yet: it is in the log, or
///    may still get there from somewhere on the way, but no later than the next message that this producer
///    stores in the partition. Once that one is there, a look at the log settles the matter.
///
/// # What happens when something goes wrong?
///
/// * *A connection breaks, a server is silent or says "not now", the leader changes*: everything that has no
///   answer is retried, in order and byte for byte, to whoever leads, until it is answered or its time is
///   over. The cluster recognises what it has stored already. Meanwhile nothing is sent for the first time.
/// * *The time is over* while nobody knows whether a batch is stored: its messages fail as `Unknown`, and so do
///   those of the batches that had been sent after it, at most `in_flight` less one, though their own time
///   may not be over. They can't be stored without it, and retried they might be stored twice.
/// * *`max_batch_bytes` was lowered*: waiting batches are split, and later ones stay within the new limit. A single message
///   over the limit fails, and so does a batch that an earlier attempt may have stored.
/// * *The user's write quota is used up*: the node holds batches back, and messages whose time runs out fail with
///   `QUOTA_EXCEEDED`. With [`wait_for_quota`](Producer::wait_for_quota) the producer only slows down.
/// * *A batch is refused for another permanent reason*: it fails alone.
/// * *Another producer of the same name* appears: everything fails from then on (`PRODUCER_FENCED`).
/// * *A message of a named producer fails*, for whatever reason: so does everything after it
///   (`PRODUCER_ENDED`). To continue, create a new producer, which takes the name over: it can't do that by
///   itself, since by then the name may be somebody else's.
/// * *The topic is deleted and re-created*: unacknowledged and later messages go to the new topic, partitioned by its
///   partition count. A moved message may wait until the timeout of the newest one that moved with it.
///
/// Without a name, later messages are stored even if an earlier one failed. To avoid such gaps, set
/// [`stop_at_failure`](ProducerOptions::stop_at_failure).
///
/// # How fast is it?
///
/// Messages that arrive while batches are in flight share the next batch. Awaiting a delivery sends its batch at once if
/// nothing is in flight, so a lone caller does not pay the linger. For throughput, await deliveries later or only
/// [`flush`](Producer::flush).
///
/// Each message carries the time of its `send` call. Beyond some 16,000 a second, sixteen in a row share the time of
/// their first, which is never older than a tick of the system's clock, 4 ms on most machines.
#[derive(Debug)]
pub struct Producer {
    shared: Arc<Shared>,
    router: Arc<Router>,
}

impl Client {
    /// A producer to `topic`, which must exist. It asks the cluster for its limits and the topic's.
    pub async fn producer(
        &self,
        topic: &str,
        options: ProducerOptions,
    ) -> Result<Producer, ClientError> {
        let (found, limits) = self.producer_metadata(topic).await?;
        Ok(self.start_producer(topic, &found, limits, options, None))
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
            identities: Identities::new(self.clone(), &options.name, options.delivery_timeout),
            spare: Spare::default(),
            throttle: Throttle::default(),
            budget: Semaphore::new(options.buffer_bytes.max(1) as usize),
            spread: AtomicU32::new(self.options().ambient.random_u64() as u32),
            tally: Tally::default(),
            ended: OnceLock::new(),
            limits,
            options,
        });
        let router = Router::new(Arc::clone(&shared), found);
        Producer { shared, router }
    }
}

impl Producer {
    /// Chooses how keys map to partitions. Call it before the first message.
    #[must_use]
    pub fn with_partitioner(self, partitioner: crate::Partitioner) -> Self {
        self.router.set_partitioner(partitioner);
        self
    }

    /// Sets whether time spent waiting for the user's write quota is added to the
    /// [`delivery_timeout`](ProducerOptions::delivery_timeout). Default: no.
    pub fn wait_for_quota(&self, waits: bool) {
        self.shared.throttle.set_waits(waits);
    }

    /// Completes once the user's write quota has held a batch back, with that quota in bytes per second.
    pub async fn throttled(&self) -> u64 {
        self.shared.throttle.quota().await
    }

    /// Number of partitions of the topic, as last seen.
    pub fn partitions(&self) -> u32 {
        self.router.partitions()
    }

    /// The topic's batch limits when the producer was created. A message has to fit into one batch.
    pub fn limits(&self) -> &BatchLimits {
        &self.shared.limits
    }

    /// Accepts a message, waiting for space in the buffer if need be.
    ///
    /// Cancellation safe: a message is either not accepted or accepted whole.
    ///
    /// # Errors
    /// The message was not accepted, and nothing else is touched by that.
    pub async fn send(&self, message: NewMessage<'_>) -> Result<Delivery, ProduceError> {
        self.send_at(message, None).await
    }

    /// As [`send`](Producer::send), with the message's producer time in microseconds since the Unix epoch; `None` is now.
    /// Messages more than 71 minutes apart do not share a batch.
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
                Target::Partition(partition)
            }
            (None, Some(key)) => Target::Key(key),
            (None, None) => Target::Any(shared.spread.load(Ordering::Relaxed)),
        };
        let trace = trace_of(&message, &shared.options);
        let bytes = frame_bytes(&message, trace.as_deref())?;
        // A message above the whole buffer waits for all of it and passes alone.
        let cost = u32::try_from(bytes)
            .unwrap_or(u32::MAX)
            .min(shared.options.buffer_bytes.max(1));
        let room = match shared.budget.try_acquire_many(cost) {
            // Who waits is served first, so this overtakes nobody.
            Ok(room) => room,
            Err(TryAcquireError::Closed) => return Err(ProduceError::Closed),
            Err(TryAcquireError::NoPermits) => {
                let room = shared.budget.acquire_many(cost).await;
                room.map_err(|_| ProduceError::Closed)?
            }
        };
        let field_limit = shared.limits.max_header_field_bytes;
        let pinned = message.partition.is_some();
        let accepted = self.router.with_lane(target, |lane| {
            with_headers(&message, trace.as_deref(), field_limit, |headers| {
                let message = Message {
                    payload: message.payload,
                    headers,
                    ..Message::default()
                };
                lane.push(message, origin_timestamp_us, bytes, cost, pinned)
            })
        });
        let delivery = accepted.await?;
        // Given back when the batch is answered.
        room.forget();
        Ok(delivery)
    }

    /// Messages known to be stored.
    pub fn acknowledged(&self) -> u64 {
        self.shared.tally.acknowledged.load(Ordering::Relaxed)
    }

    /// The first batch that failed, if one did.
    pub fn first_failure(&self) -> Option<ProduceError> {
        self.shared.tally.first_failure.get().cloned()
    }

    /// Sends everything accepted so far and waits until it is answered.
    ///
    /// # Errors
    /// The first failure that no flush has told yet, of whatever was accepted before.
    pub async fn flush(&self) -> Result<(), ProduceError> {
        let mut waiting = Vec::new();
        self.router
            .for_each_lane(|lane| waiting.extend(lane.flush()));
        while let Some(ack) = waiting.pop() {
            // Failures are in the tally.
            if let Fate::Moved(moved) = ack.wait().await {
                let firsts = moved.iter().flatten().filter(|place| place.index == 0);
                waiting.extend(firsts.map(|place| Arc::clone(&place.ack)));
            }
        }
        let untold = self.shared.tally.untold.lock().take();
        untold.map_or(Ok(()), Err)
    }

    /// Flushes and ends.
    ///
    /// # Errors
    /// The first failure since the producer was made: without one, every message that was accepted is stored.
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

/// What a message adds to a batch, at most.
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

/// Hands on a message's headers, those that the producer adds in front.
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
