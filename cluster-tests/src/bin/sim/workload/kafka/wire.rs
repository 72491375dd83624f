//! Kafka connections over the simulated network.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use imprint_raft::seams::{BoxStream, Net};
use kafka_protocol::messages::{self, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::check::Invariant::{KafkaErrors, QuorumServes};
use crate::history::{note, require, violated};
use crate::workload::Actor;
use crate::world::{Host, Interface, KAFKA_PORT};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// A request, and the version in which it is sent.
pub trait Api: Request {
    const VERSION: i16;
    /// For a producer of transaction version 2.
    const SECOND_VERSION: i16 = Self::VERSION;
    const NAME: &str;
}

macro_rules! versions {
    ($($request:ident: $version:literal $(or $second:literal)?,)+) => {$(
        impl Api for messages::$request {
            const VERSION: i16 = $version;
            $(const SECOND_VERSION: i16 = $second;)?
            const NAME: &str = stringify!($request);
        }
    )+};
}

versions! {
    AddOffsetsToTxnRequest: 3,
    AddPartitionsToTxnRequest: 3,
    ConsumerGroupHeartbeatRequest: 1,
    CreateTopicsRequest: 7,
    EndTxnRequest: 3 or 5,
    FetchRequest: 12,
    FindCoordinatorRequest: 3,
    HeartbeatRequest: 4,
    InitProducerIdRequest: 4,
    JoinGroupRequest: 9,
    LeaveGroupRequest: 5,
    ListOffsetsRequest: 7,
    MetadataRequest: 12,
    OffsetCommitRequest: 9,
    OffsetFetchRequest: 7,
    OffsetForLeaderEpochRequest: 4,
    ProduceRequest: 9 or 12,
    ShareAcknowledgeRequest: 2,
    ShareFetchRequest: 2,
    ShareGroupHeartbeatRequest: 1,
    SyncGroupRequest: 5,
    TxnOffsetCommitRequest: 3 or 5,
}

struct Connection {
    stream: BoxStream,
    /// Correlation ids.
    sent: i32,
    received: i32,
}

/// One connection to each node. A failure or a timeout closes it, and the node may still get what was written.
pub struct Connections<'a> {
    actor: &'a Actor,
    open: BTreeMap<Host, Connection>,
    request_timeout: Duration,
    /// Now and then one breaks before a response. That makes retries of requests that took effect common.
    are_flaky: bool,
    /// Whether requests are those of transaction version 2.
    pub is_second_version: bool,
    /// How many requests got no response, and may yet be served after their retries.
    pub unanswered: u64,
}

impl<'a> Connections<'a> {
    pub fn new(actor: &'a Actor) -> Self {
        Self {
            actor,
            open: BTreeMap::new(),
            request_timeout: Duration::from_millis(actor.rng.pick(&[1200, 3000])),
            are_flaky: actor.rng.one_in(3),
            is_second_version: false,
            unanswered: 0,
        }
    }

    fn version<R: Api>(&self) -> i16 {
        match self.is_second_version {
            true => R::SECOND_VERSION,
            false => R::VERSION,
        }
    }

    /// From now on only the node or the network ends a request within 30 s.
    pub fn wait_like_java(&mut self) {
        (self.request_timeout, self.are_flaky) = (Duration::from_secs(30), false);
    }

    pub async fn connect(&mut self, node: Host) -> Option<()> {
        if !self.open.contains_key(&node) {
            let interface = Interface {
                host: Host::CLIENTS,
                network: Arc::clone(&self.actor.network),
            };
            let address = format!("{node}:{KAFKA_PORT}");
            let dialed = timeout(CONNECT_TIMEOUT, interface.dial(&address)).await;
            let connection = Connection {
                stream: dialed.ok()?.ok()?,
                sent: 0,
                received: 0,
            };
            self.open.insert(node, connection);
        }
        Some(())
    }

    pub fn close_all(&mut self) {
        self.open.clear();
    }

    pub async fn call<R: Api>(&mut self, node: Host, request: &R) -> Option<R::Response> {
        self.connect(node).await?;
        self.send(node, request).await?;
        self.receive::<R>(node).await
    }

    pub async fn send<R: Api>(&mut self, node: Host, request: &R) -> Option<()> {
        let version = self.version::<R>();
        let connection = self.open.get_mut(&node)?;
        connection.sent += 1;
        let frame = encode(request, version, connection.sent);
        let written = timeout(self.request_timeout, connection.stream.write_all(&frame)).await;
        self.close_on_error(
            node,
            R::NAME,
            written.unwrap_or_else(|late| Err(late.into())),
        )
    }

    /// The response to the oldest request in flight.
    pub async fn receive<R: Api>(&mut self, node: Host) -> Option<R::Response> {
        let connection = self.open.get_mut(&node)?;
        connection.received += 1;
        let correlation_id = connection.received;
        let frame = match self.are_flaky && !self.actor.is_over() && self.actor.rng.one_in(12) {
            true => Ok(Err(io::ErrorKind::ConnectionAborted.into())),
            false => timeout(self.request_timeout, read_frame(&mut connection.stream)).await,
        };
        let frame =
            self.close_on_error(node, R::NAME, frame.unwrap_or_else(|late| Err(late.into())))?;
        Some(decode::<R>(frame, self.version::<R>(), correlation_id))
    }

    fn close_on_error<T>(&mut self, node: Host, request: &str, result: io::Result<T>) -> Option<T> {
        if let Err(error) = &result {
            note!("{} {request} to {node}: {error}", self.actor);
            require!(
                QuorumServes,
                self.actor.known.is_none() || error.kind() != io::ErrorKind::TimedOut,
                "{node} neither answers the {request} of {} nor closes the connection",
                self.actor
            );
            self.open.remove(&node);
            // A node that stops takes its requests with it.
            let gave_up = matches!(
                error.kind(),
                io::ErrorKind::TimedOut | io::ErrorKind::ConnectionAborted
            );
            self.unanswered += u64::from(gave_up || self.actor.model().errors.had_delays_since(0));
        }
        result.ok()
    }
}

async fn read_frame(stream: &mut BoxStream) -> io::Result<Bytes> {
    let mut frame = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut frame).await?;
    Ok(frame.into())
}

fn encode<R: Api>(request: &R, version: i16, correlation_id: i32) -> Vec<u8> {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some("sim".into()));
    let mut frame = Vec::new();
    header
        .encode(&mut frame, R::header_version(version))
        .and_then(|()| request.encode(&mut frame, version))
        .expect("only fields of this version are set");
    [&(frame.len() as u32).to_be_bytes()[..], &frame].concat()
}

fn decode<R: Api>(mut frame: Bytes, version: i16, correlation_id: i32) -> R::Response {
    let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version));
    let decoded = header.and_then(|header| Ok((header, R::Response::decode(&mut frame, version)?)));
    let (header, response) = decoded
        .unwrap_or_else(|error| violated!(KafkaErrors, "the response to {}: {error}", R::NAME));
    require!(
        KafkaErrors,
        header.correlation_id == correlation_id && !frame.has_remaining(),
        "the response to {} is out of order or too long",
        R::NAME
    );
    response
}
