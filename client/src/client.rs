//! The client: one handle to a cluster, cheap to clone, from which everything else is made.

mod call;

pub(crate) use call::{ALL_THE_TIME, Plan, Progress};

use crate::address::{self, ConnectError};
use crate::dial::{Dial, TcpDial};
use crate::error::ClientError;
use crate::liveness::Liveness;
use crate::options::{ClientOptions, Isolation, RetryUnknown};
use crate::pool::{Channel, Pool};
use crate::retry::Repeat;
use crate::routes::{PartitionKey, Routes, Want};
use crate::security::Security;
use imprint_proto::batch::ProducerBatch;
use imprint_proto::v1;
use imprint_proto::v1::admin_service_client::AdminServiceClient;
use imprint_proto::v1::log_service_client::LogServiceClient;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Request;

/// A handle to a cluster, from which producers, consumers and admin handles are created. Clones are cheap and share
/// connections.
#[derive(Debug, Clone)]
pub struct Client {
    shared: Arc<Shared>,
    /// Unspecified until it is chosen.
    pub(crate) isolation: v1::Isolation,
    pub(crate) is_backup: bool,
    pub(crate) reads_stale: bool,
    /// The codes of the risks that its calls accept.
    pub(crate) accepts: Option<Arc<str>>,
}

#[derive(Debug)]
struct Shared {
    options: ClientOptions,
    pool: Arc<Pool>,
    liveness: Arc<Liveness>,
    routes: Routes,
    /// One for each subscription that may be open.
    subscriptions: Arc<Semaphore>,
    /// One for each stream of batches that may be open.
    send_streams: Arc<Semaphore>,
}

/// Options of [`Client::send`].
#[derive(Debug, Clone, Copy, Default)]
pub struct SendOptions {
    /// Refuse (reason `OFFSET_MISMATCH`) unless the batch would get this offset.
    pub expected_offset: Option<u64>,
    /// Whether to retry after a lost reply, at the risk of a duplicate. Default: no.
    pub retry_unknown: RetryUnknown,
}

/// How a read asks for packed batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchForm {
    /// Expanded by the server.
    Plain,
    Stored,
}

/// A position in a partition's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// At this offset.
    Offset(u64),
    /// At the first retained offset.
    First,
    /// This many offsets before the high watermark; 0 is the high watermark.
    Last(u64),
    /// At the first message stamped at or after this server time, microseconds since the Unix epoch.
    Timestamp(u64),
}

/// Options of [`Client::poll`].
#[derive(Debug, Clone, Copy)]
pub struct PollOptions {
    /// Bytes of batches wanted; at least one whole batch comes back if there is one. 0: the server's choice.
    pub max_bytes: u32,
    /// Wait until this much is readable. 0: as soon as there is one batch.
    pub min_bytes: u32,
    /// Longest wait. Zero: answer at once.
    pub max_wait: Duration,
    /// Confirm leadership first, so that everything acknowledged earlier is seen.
    pub linearizable: bool,
    /// Read from the replica on the node with this id.
    pub at_node: Option<u64>,
}

impl Default for PollOptions {
    fn default() -> Self {
        PollOptions {
            max_bytes: 1 << 20,
            min_bytes: 0,
            max_wait: Duration::ZERO,
            linearizable: false,
            at_node: None,
        }
    }
}

/// Subscriptions open at once. All may go to one server, and older servers allow only 128 calls on a connection.
const MAX_SUBSCRIPTIONS: usize = 32;
/// Send streams open at once, for the same reason.
const MAX_SEND_STREAMS: usize = 64;

/// Staleness beyond which readers leave a replica: longer than an election.
const CUT_OFF_AFTER: Duration = Duration::from_secs(3);

impl Client {
    /// Creates a client for the cluster that `servers` belong to. Each is `host:port`, `host` (port 7460), `http://host:port`,
    /// or a comma-separated list of these.
    ///
    /// Connections are opened by the first call, so the cluster need not be running yet.
    ///
    /// # Errors
    /// [`ConnectError`] if `servers` is empty or an address is malformed.
    pub fn connect<S: AsRef<str>>(
        servers: &[S],
        options: ClientOptions,
    ) -> Result<Client, ConnectError> {
        Client::connect_secure(servers, options, Security::default())
    }

    /// As [`Client::connect`], with TLS and credentials. With TLS, a server may also be written `https://host:port`.
    ///
    /// # Errors
    /// [`ConnectError`] if `servers` is empty, an address is malformed, or credentials would cross the network without TLS. Bad
    /// certificates or credentials fail the first call instead.
    pub fn connect_secure<S: AsRef<str>>(
        servers: &[S],
        options: ClientOptions,
        security: Security,
    ) -> Result<Client, ConnectError> {
        let dial = TcpDial {
            timeout: options.connect_timeout,
        };
        Client::connect_secure_with(servers, options, security, Arc::new(dial))
    }

    /// As [`Client::connect`], but opens connections through `dial`, for example on a simulated network.
    ///
    /// # Errors
    /// [`ConnectError`] if `servers` is empty or an address is malformed.
    pub fn connect_with<S: AsRef<str>>(
        servers: &[S],
        options: ClientOptions,
        dial: Arc<dyn Dial>,
    ) -> Result<Client, ConnectError> {
        Client::connect_secure_with(servers, options, Security::default(), dial)
    }

    /// As [`Client::connect_secure`], but opens connections through `dial`.
    ///
    /// # Errors
    /// [`ConnectError`] if `servers` is empty or an address is malformed.
    pub fn connect_secure_with<S: AsRef<str>>(
        servers: &[S],
        options: ClientOptions,
        security: Security,
        dial: Arc<dyn Dial>,
    ) -> Result<Client, ConnectError> {
        let (servers, dial) = match security.tls.clone() {
            Some(tls) => (address::parse_tls_list(servers)?, tls.over(dial, &options)),
            None => {
                let servers = address::parse_list(servers)?;
                let dial = security.guard(&servers, dial)?;
                (servers, dial)
            }
        };
        let routes = Routes::new(servers.clone(), options.ambient.random_u64());
        let pool = Arc::new(Pool::new(dial, options.clone(), security.credentials));
        let shared = Shared {
            liveness: Liveness::new(Arc::clone(&pool), servers),
            options,
            pool,
            routes,
            subscriptions: Arc::new(Semaphore::new(MAX_SUBSCRIPTIONS)),
            send_streams: Arc::new(Semaphore::new(MAX_SEND_STREAMS)),
        };
        Ok(Client {
            shared: Arc::new(shared),
            isolation: v1::Isolation::Unspecified,
            is_backup: false,
            reads_stale: false,
            accepts: None,
        })
    }

    /// A handle to the same connections whose reads have this isolation level. Consumers default to [`Isolation::Committed`].
    ///
    /// [`Client::poll`] returns stored batches, so it refuses transactions until a level is chosen. The caller must then apply
    /// [`TransactionFilter`](imprint_proto::batch::TransactionFilter) to its replies.
    #[must_use]
    pub fn with_isolation(&self, isolation: Isolation) -> Client {
        let isolation = match isolation {
            Isolation::Committed => v1::Isolation::Committed,
            Isolation::Uncommitted => v1::Isolation::Uncommitted,
        };
        Client {
            isolation,
            ..self.clone()
        }
    }

    /// A handle to the same connections whose consumers also read from a server that is cut off from the controller. They may then
    /// miss the newest messages, or get those of a topic that was deleted. Other consumers fail with [`STALE_READ`](crate::STALE_READ).
    #[must_use]
    pub fn with_stale_reads(&self) -> Client {
        Client {
            reads_stale: true,
            ..self.clone()
        }
    }

    /// A handle to the same connections whose changes accept the risks with these codes, such as `loses-dead-letters`. Without that,
    /// a change that would lose or expose something that it is not named for fails with `CONFIRMATION_REQUIRED`.
    #[must_use]
    pub fn accepting(&self, codes: &[&str]) -> Client {
        Client {
            accepts: (!codes.is_empty()).then(|| codes.join(",").into()),
            ..self.clone()
        }
    }

    /// The handle for this crate's own reads, which filter what they get.
    pub(crate) fn isolated(&self) -> Client {
        match self.isolation {
            v1::Isolation::Unspecified => self.with_isolation(Isolation::default()),
            _ => self.clone(),
        }
    }

    /// The options that this client was created with.
    pub fn options(&self) -> &ClientOptions {
        &self.shared.options
    }

    /// The bootstrap servers, as `host:port`.
    pub fn servers(&self) -> impl Iterator<Item = &str> {
        self.shared.routes.servers().iter().map(|server| &**server)
    }

    /// Appends one batch and waits until it is committed.
    ///
    /// Prefer a [`Producer`](crate::Producer), which batches messages, pipelines the batches and deduplicates retries.
    ///
    /// # Errors
    /// If [`ClientError::outcome`] is [`Unknown`](crate::Outcome::Unknown), the batch may have been stored; that is also true
    /// if this future is dropped. `DUPLICATE_SEQUENCE` means that an idempotent producer's batch is already stored. Otherwise
    /// this call stored nothing. Expect `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, `BATCH_TOO_LARGE`, `OFFSET_MISMATCH`,
    /// `QUOTA_EXCEEDED`, `DISK_LOW` and the [common errors](ClientError#common-errors).
    pub async fn send(
        &self,
        topic: &str,
        partition: u32,
        batch: &ProducerBatch,
        options: SendOptions,
    ) -> Result<v1::SendResponse, ClientError> {
        let key = partition_key(topic, partition);
        let request = v1::SendRequest {
            topic: topic.to_owned(),
            partition,
            batch: batch.as_bytes().clone(),
            expected_offset: options.expected_offset,
            topic_id: 0,
        };
        let plan = Plan {
            want: Want::Leader(key.clone()),
            repeat: Repeat::Writes(options.retry_unknown),
            wait: Duration::ZERO,
        };
        let reply = self
            .call(plan, |channel, budget| {
                let (mut log, request) = (self.log(channel), timed(request.clone(), budget));
                async move { log.send(request).await }
            })
            .await?;
        if let Some(node) = &reply.served_by {
            self.shared.routes.learn_leader(&key, &node.address);
            self.shared.routes.learn_node(node.node_id, &node.address);
        }
        Ok(reply)
    }

    /// Fetches whole batches from one partition. Unlike a [`Consumer`](crate::Consumer), this does not verify or decode them.
    /// The server expands packed batches, so all are plain.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` if the position is outside the log; [`ClientError::offsets`] gives the valid range.
    /// `CLIENT_TOO_OLD` at a transactional batch, unless [`Client::with_isolation`] was used. `NOT_A_REPLICA` if `at_node` has
    /// no replica. Also `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, `STORED_DATA_CORRUPT` and the [common
    /// errors](ClientError#common-errors).
    pub async fn poll(
        &self,
        topic: &str,
        partition: u32,
        position: Position,
        options: PollOptions,
    ) -> Result<v1::PollResponse, ClientError> {
        self.poll_as(BatchForm::Plain, (topic, 0), partition, position, options)
            .await
    }

    /// As [`Client::poll`], but never reads an earlier or later topic of the same name. Servers up to 0.1.7 do not check that.
    ///
    /// # Errors
    /// As [`Client::poll`], with `TOPIC_NOT_FOUND` also if the topic has another id: it was created again, or restored.
    pub async fn poll_topic(
        &self,
        topic: &v1::Topic,
        partition: u32,
        position: Position,
        options: PollOptions,
    ) -> Result<v1::PollResponse, ClientError> {
        let topic = (topic.name.as_str(), topic.topic_id);
        self.poll_as(BatchForm::Plain, topic, partition, position, options)
            .await
    }

    /// As [`Client::poll`], but packed batches arrive as they are stored.
    /// [`StampedBatch::expand`](imprint_proto::batch::StampedBatch::expand) gives their messages.
    ///
    /// # Errors
    /// As [`Client::poll`].
    pub async fn poll_stored(
        &self,
        topic: &str,
        partition: u32,
        position: Position,
        options: PollOptions,
    ) -> Result<v1::PollResponse, ClientError> {
        self.poll_as(BatchForm::Stored, (topic, 0), partition, position, options)
            .await
    }

    pub(crate) async fn poll_as(
        &self,
        form: BatchForm,
        (topic, topic_id): (&str, u64),
        partition: u32,
        position: Position,
        options: PollOptions,
    ) -> Result<v1::PollResponse, ClientError> {
        let key = partition_key(topic, partition);
        let (request, want) = self.poll_request(form, (&key, topic_id), position, options);
        let plan = Plan {
            want,
            repeat: Repeat::Harmless,
            wait: options.max_wait,
        };
        let (reply, server) = self
            .call_at(plan, |channel, budget| {
                let (mut log, request) = (self.log(channel), timed(request.clone(), budget));
                async move { log.poll(request).await }
            })
            .await?;
        self.learn_reader(&key, options.at_node, &server, &reply);
        Ok(reply)
    }

    /// A poll, and where to send it.
    pub(crate) fn poll_request(
        &self,
        form: BatchForm,
        (key, topic_id): (&PartitionKey, u64),
        position: Position,
        options: PollOptions,
    ) -> (v1::PollRequest, Want) {
        let wait_ms = u32::try_from(options.max_wait.as_millis()).unwrap_or(u32::MAX);
        let request = v1::PollRequest {
            topic: key.topic.to_string(),
            partition: key.partition,
            position: Some(position.into()),
            max_bytes: options.max_bytes,
            min_bytes: options.min_bytes,
            max_wait_ms: wait_ms,
            linearizable: options.linearizable,
            at_node: options.at_node,
            isolation: self.isolation.into(),
            packed: form == BatchForm::Stored,
            gaps: false,
            backup: self.is_backup,
            topic_id,
        };
        let want = match options.at_node {
            Some(node) => Want::Node(node),
            None if options.linearizable => Want::Leader(key.clone()),
            None => Want::Replica(key.clone()),
        };
        (request, want)
    }

    /// The start offset, high watermark and end offset of the given partitions, or of all if `partitions` is empty.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, `NOT_A_REPLICA` if `at_node` has no replica, or one of the [common
    /// errors](ClientError#common-errors).
    pub async fn offsets(
        &self,
        topic: &str,
        partitions: &[u32],
        at_node: Option<u64>,
    ) -> Result<Vec<v1::PartitionOffsets>, ClientError> {
        self.get_offsets(topic, partitions, at_node, false).await
    }

    /// The oldest open transaction in each of these partitions that has one. Committed reads stop at it.
    ///
    /// # Errors
    /// As [`Client::offsets`].
    pub async fn open_transactions(
        &self,
        topic: &str,
        partitions: &[u32],
    ) -> Result<Vec<(u32, v1::OpenTransaction)>, ClientError> {
        let all = self
            .get_offsets(topic, partitions, None, true)
            .await?
            .into_iter();
        Ok(all
            .filter_map(|one| Some((one.partition, one.open_transaction?)))
            .collect())
    }

    async fn get_offsets(
        &self,
        topic: &str,
        partitions: &[u32],
        at_node: Option<u64>,
        with_transactions: bool,
    ) -> Result<Vec<v1::PartitionOffsets>, ClientError> {
        let request = v1::GetOffsetsRequest {
            topic: topic.to_owned(),
            partitions: partitions.to_vec(),
            at_node,
            with_transactions,
        };
        let plan = Plan::idempotent(at_node.map_or(Want::Any, Want::Node));
        let reply = self
            .call(plan, |channel, budget| {
                let (mut log, request) = (self.log(channel), timed(request.clone(), budget));
                async move { log.get_offsets(request).await }
            })
            .await?;
        Ok(reply.partitions)
    }

    /// A gRPC stub on a connection of its own, with this client's TLS and credentials, for load generators.
    ///
    /// # Errors
    /// `address` does not form a valid URI.
    #[doc(hidden)]
    pub fn raw_log_service(
        &self,
        address: &str,
    ) -> Result<LogServiceClient<Channel>, tonic::transport::Error> {
        let channel = self.shared.pool.open(&address.into(), Arc::default())?;
        Ok(self.log(channel))
    }

    pub(crate) fn learn_node(&self, node: u64, address: &str) {
        self.shared.routes.learn_node(node, address);
    }

    /// Notes where to read next, after `server` gave this reply.
    pub(crate) fn learn_reader(
        &self,
        partition: &PartitionKey,
        at_node: Option<u64>,
        server: &Arc<str>,
        reply: &v1::PollResponse,
    ) {
        let routes = &self.shared.routes;
        let Some(node) = &reply.served_by else { return };
        routes.learn_node(node.node_id, &node.address);
        if is_cut_off(reply) {
            routes.refused(&Want::Replica(partition.clone()), server);
            routes.refused(&Want::Leader(partition.clone()), server);
        } else if at_node.is_none() {
            routes.learn_reader(partition, &node.address);
        }
    }

    /// Room for one more subscription, if there is some.
    pub(crate) fn subscription_slot(&self) -> Option<OwnedSemaphorePermit> {
        let slots = Arc::clone(&self.shared.subscriptions);
        slots.try_acquire_owned().ok()
    }

    /// How many connections have been established so far. While it stays the same, so do the processes that answer.
    pub(crate) fn connections(&self) -> u64 {
        self.shared.pool.connections()
    }

    /// The connection to one address, for a call that is about that server alone.
    pub(crate) fn channel_to(&self, address: &str) -> Option<Channel> {
        self.shared.pool.channel(&Arc::from(address)).ok()
    }

    pub(crate) fn learn_leader(&self, key: &PartitionKey, leader: &v1::NodeRef) {
        self.shared.routes.learn_leader(key, &leader.address);
        self.learn_node(leader.node_id, &leader.address);
    }

    /// Waits for space for one more stream of batches.
    pub(crate) async fn stream_place(&self) -> Option<OwnedSemaphorePermit> {
        let places = Arc::clone(&self.shared.send_streams);
        // Never closed.
        places.acquire_owned().await.ok()
    }

    /// The same if there is room now.
    pub(crate) fn free_stream_place(&self) -> Option<OwnedSemaphorePermit> {
        let places = Arc::clone(&self.shared.send_streams);
        places.try_acquire_owned().ok()
    }

    /// How many more streams of batches there is room for.
    pub(crate) fn free_stream_places(&self) -> usize {
        self.shared.send_streams.available_permits()
    }

    pub(crate) fn log(&self, channel: Channel) -> LogServiceClient<Channel> {
        let max = self.shared.options.max_message_bytes;
        LogServiceClient::new(channel)
            .max_decoding_message_size(max)
            .max_encoding_message_size(max)
    }

    pub(crate) fn admin_service(&self, channel: Channel) -> AdminServiceClient<Channel> {
        AdminServiceClient::new(channel)
            .max_decoding_message_size(self.shared.options.max_message_bytes)
    }
}

impl From<Position> for v1::Position {
    fn from(position: Position) -> v1::Position {
        use v1::position::At;
        let at = match position {
            Position::Offset(offset) => At::Offset(offset),
            Position::First => At::First(true),
            Position::Last(count) => At::Last(count),
            Position::Timestamp(micros) => At::TimestampUs(micros),
        };
        v1::Position { at: Some(at) }
    }
}

pub(crate) fn partition_key(topic: &str, partition: u32) -> PartitionKey {
    PartitionKey {
        topic: Arc::from(topic),
        partition,
    }
}

/// The request with its time budget told to the server, so that work nobody waits for ends there too.
pub(crate) fn timed<T>(message: T, budget: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(budget);
    request
}

/// Whether a replica has nothing more to give and has lost contact with its leader, so that others may have more.
pub(crate) fn is_cut_off(reply: &v1::PollResponse) -> bool {
    reply.batches.is_empty() && Duration::from_millis(reply.staleness_ms) > CUT_OFF_AFTER
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_needs_a_server() {
        let none: [&str; 0] = [];
        let made = Client::connect(&none, ClientOptions::default());
        assert_eq!(made.err(), Some(ConnectError::NoServers));
    }
}
