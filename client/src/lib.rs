//! The Rust client of Imprint: calls that find the right node by themselves, a producer that batches,
//! a consumer that reads ahead, and administration.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use imprint_client::{Client, ClientOptions, NewMessage, ProducerOptions};
//!
//! let client = Client::connect(&["127.0.0.1:7460"], ClientOptions::default())?;
//! let producer = client.producer("events", ProducerOptions::default()).await?;
//! let delivery = producer.send(NewMessage { payload: b"hello", ..NewMessage::default() }).await?;
//! println!("stored at {}", delivery.wait().await?);
//! # Ok(())
//! # }
//! ```
//!
//! Consuming, from any position and any replica:
//!
//! ```no_run
//! # async fn example(client: imprint_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use imprint_client::{ConsumerOptions, Position};
//!
//! let from = Position::Last(10); // per partition; or First, Offset(7), Timestamp(micros)
//! let options = ConsumerOptions { from, ..ConsumerOptions::default() };
//! let mut consumer = client.consumer("events", options).await?;
//! while let Some(fetched) = consumer.next().await {
//!     for record in fetched?.records() {
//!         println!("{}: {:?}", record.offset, record.payload());
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! | to | use |
//! |---|---|
//! | connect with TLS and credentials | [`Client::connect_secure`] |
//! | store messages | [`Client::producer`] |
//! | store messages and consumer offsets atomically | [`Client::transactional_producer`] |
//! | read partitions of your choice | [`Client::consumer`] |
//! | consume in a consumer group, with committed offsets | [`Client::group_consumer`], module [`group`] |
//! | take jobs from a work queue, and acknowledge each | [`Client::worker`], module [`queue`] |
//! | look up offsets by time or epoch | [`Client::offsets`], [`Client::offsets_for_time`], [`Client::offset_for_epoch`] |
//! | administer topics, groups and queues | [`Client::admin`], [`Client::groups`], [`Client::queues`] |
//! | limit what teams store and create | [`Client::tenants`] |
//! | copy topics from another cluster | [`Client::mirrors`] |
//! | register and read schemas | [`Client::schemas`] |
//! | send and read batches yourself | [`Client::send`], [`Client::poll`] |
//!
//! What this crate must not know: files, Raft, the internal protocol between nodes. It sees the
//! cluster only through `imprint.v1`.
//!
//! Any node serves any call, so routing affects only speed. Retries affect correctness (see [`Outcome`]): a [`Producer`]
//! numbers its batches, so that the cluster stores a retried one once. A single [`Client::send`] whose reply was lost is
//! retried only if the caller allows it ([`RetryUnknown`]). [`ClientError`] lists the errors that any call can return.

mod access;
mod activity;
mod address;
mod admin;
mod ambient;
mod backups;
mod client;
mod clients;
mod cluster_file;
mod coalesce;
mod consumer;
mod details;
mod dial;
mod erasure;
mod error;
pub mod group;
mod handshake;
mod liveness;
mod members;
mod mirrors;
mod operations;
mod options;
mod partition;
mod partitioner;
mod pool;
mod producer;
pub mod queue;
mod reading;
mod retry;
mod routes;
mod schemas;
mod security;
mod tenants;
mod tiering;
#[doc(hidden)]
pub mod tls;
mod trace;
mod transactions;
mod unary;

pub use access::Access;
pub use address::ConnectError;
pub use admin::{Admin, NewTopic, TrimTopic};
pub use ambient::{Ambient, SystemAmbient};
pub use backups::Backups;
pub use client::{Client, PollOptions, Position, SendOptions};
pub use consumer::{
    ConsumeError, Consumer, ConsumerOptions, Fetched, OnTrimmed, ReadFrom, ReadOptions, Record,
    records_of,
};
pub use details::{FieldViolation, LeaderHint};
pub use dial::{BoxStream, ByteStream, Dial, TcpDial};
pub use error::{
    CONNECTION_LOST, ClientError, NO_ANSWER, Outcome, STALE_READ, TLS_FAILED, UNREACHABLE,
};
pub use group::{
    DeadLetters, GroupConsumer, GroupError, GroupEvents, GroupOptions, Groups, Received, Revoked,
    SeekGroup, ShiftGroup,
};
pub use mirrors::Mirrors;
pub use options::{ClientOptions, Isolation, RetryUnknown};
pub use partition::TopicPartition;
pub use partitioner::{Partitioner, partition_for_key};
pub use producer::{
    Delivered, Delivery, Guarantee, KEY_HEADER, NewMessage, ProduceError, Producer, ProducerOptions,
};
pub use producer::{TransactionOptions, TransactionalProducer};
pub use queue::{AckError, Job, Queues, Verdict, Worker, WorkerOptions};
pub use schemas::Schemas;
#[doc(hidden)]
pub use security::check_loopback;
pub use security::{Credentials, Security, Tls};
pub use tenants::Tenants;
pub use tls::TlsError;
pub use trace::{BadTraceparent, TRACEPARENT_HEADER, TRACESTATE_HEADER, TraceContext, TraceSource};
pub use transactions::Transactions;

pub use imprint_proto::batch::{BatchBuilder, HeaderValue, Message, ProducerBatch, UserHeader};
pub use imprint_proto::limits::BatchLimits;
pub use imprint_proto::v1;
/// The canonical gRPC codes.
pub use tonic::Code;
