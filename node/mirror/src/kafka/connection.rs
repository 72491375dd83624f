//! One connection to a broker, with one request at a time.

use super::{common_name, sasl::Sasl};
use crate::source::SourceError;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use imprint_client::{BoxStream, Dial};
use imprint_proto::kafka::responses;
use imprint_raft::seams::Entropy;
use kafka_protocol::{
    ResponseError,
    messages::{ApiKey, ApiVersionsRequest, RequestHeader, ResponseHeader},
    protocol::{Decodable, Encodable, Request, StrBytes},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout},
};

const CLIENT_ID: &str = "imprint-mirror";
/// Fits the largest batch that can be stored, plus a response's other partitions.
const MAX_FRAME_BYTES: usize = 80 << 20;
/// A broker that sends nothing for this long counts as down. A slow one may take longer for a whole response.
pub(super) const SOCKET_TIMEOUT: Duration = Duration::from_secs(10);
/// Kafka refuses a second re-authentication within this time.
const MIN_SESSION: Duration = Duration::from_secs(1);
/// Memory is reserved as bytes arrive, at most this far ahead of them.
const RESERVED_BYTES: usize = 16 << 20;

pub(super) fn failed(problem: impl Display) -> SourceError {
    SourceError(problem.to_string())
}

/// Fails with Kafka's name of an error code.
pub(super) fn check(code: i16, message: Option<&StrBytes>) -> Result<(), SourceError> {
    match (
        ResponseError::try_from_code(code),
        message.filter(|text| !text.is_empty()),
    ) {
        (None, _) => Ok(()),
        (Some(error), None) => Err(failed(format_args!("{error:?}"))),
        (Some(error), Some(text)) => Err(failed(format_args!(
            "{error:?}: {:?}",
            &text[..text.floor_char_boundary(300)]
        ))),
    }
}

pub(super) struct Connection {
    stream: BoxStream,
    /// By API key, the broker's lowest and highest version.
    versions: BTreeMap<i16, (i16, i16)>,
    correlation_id: i32,
    /// The broker ends the SASL session soon after this time.
    renew_at: Option<Instant>,
}

impl Connection {
    /// Sends a request in the highest version that both sides know, up to `max`.
    pub async fn call<R: Request>(
        &mut self,
        max: i16,
        request: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, SourceError> {
        let key = key_of::<R>();
        let version = self.version(key, max)?;
        let mut frame = self.header(key, version);
        request(version)
            .encode(&mut frame, version)
            .map_err(failed)?;
        let mut body = self.exchange(key, version, frame).await?;
        R::Response::decode(&mut body, version).map_err(|error| malformed(key, error))
    }

    fn version(&self, key: ApiKey, max: i16) -> Result<i16, SourceError> {
        let own = responses::versions(key).expect("the response can be checked");
        let (lowest, highest) = self.versions.get(&(key as i16)).copied().unwrap_or((0, -1));
        let version = highest.min(*own.end()).min(max);
        match version >= lowest.max(*own.start()) {
            true => Ok(version),
            false => Err(failed(format_args!(
                "it supports no version {own:?} of {key:?}; a link needs Kafka 2.6 or later"
            ))),
        }
    }

    fn header(&mut self, key: ApiKey, version: i16) -> BytesMut {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(key as i16)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(CLIENT_ID.into()));
        let mut frame = BytesMut::zeroed(size_of::<u32>());
        header
            .encode(&mut frame, key.request_header_version(version))
            .expect("a valid header");
        frame
    }

    /// Returns the response's body, which is safe to decode.
    async fn exchange(
        &mut self,
        key: ApiKey,
        version: i16,
        mut frame: BytesMut,
    ) -> Result<Bytes, SourceError> {
        let size = frame.len() - size_of::<u32>();
        (&mut frame[..]).put_u32(size as u32);
        let send = async {
            self.stream.write_all(&frame).await?;
            self.stream.flush().await
        };
        timeout(SOCKET_TIMEOUT, send)
            .await
            .map_err(|_| timed_out())?
            .map_err(failed)?;
        let size = self.receive(size_of::<u32>()).await?.get_u32() as usize;
        if size > MAX_FRAME_BYTES {
            let hint = "is that a Kafka listener, and does it use TLS?";
            return Err(malformed(
                key,
                format_args!("it has {size} bytes, the limit is {MAX_FRAME_BYTES}; {hint}"),
            ));
        }
        let mut response = self.receive(size).await?;
        responses::check(key, version, &response).map_err(|error| malformed(key, error))?;
        let header = ResponseHeader::decode(&mut response, key.response_header_version(version));
        match header
            .map_err(|error| malformed(key, error))?
            .correlation_id
            == self.correlation_id
        {
            true => Ok(response),
            false => Err(malformed(key, "it answers another request")),
        }
    }

    async fn receive(&mut self, size: usize) -> Result<Bytes, SourceError> {
        let mut bytes = Vec::new();
        while bytes.len() < size {
            let missing = size - bytes.len();
            if bytes.len() == bytes.capacity() {
                bytes.reserve_exact(missing.min(RESERVED_BYTES));
            }
            let mut rest = (&mut self.stream).take(missing as u64);
            if timeout(SOCKET_TIMEOUT, rest.read_buf(&mut bytes))
                .await
                .map_err(|_| timed_out())?
                .map_err(failed)?
                == 0
            {
                return Err(failed(
                    "it has closed the connection, as it also does if it needs TLS or a login",
                ));
            }
        }
        Ok(bytes.into())
    }
}

fn key_of<R: Request>() -> ApiKey {
    ApiKey::try_from(R::KEY).expect("a request has a known key")
}

fn timed_out() -> SourceError {
    failed(format_args!("no response for {SOCKET_TIMEOUT:?}"))
}

fn malformed(key: ApiKey, problem: impl Display) -> SourceError {
    failed(format_args!("its {key:?} response is malformed: {problem}"))
}

/// Opens connections and logs in.
pub(super) struct Connector {
    pub dial: Arc<dyn Dial>,
    pub sasl: Option<Sasl>,
    pub entropy: Arc<dyn Entropy>,
}

impl Connector {
    async fn open(&self, address: &str) -> Result<Connection, SourceError> {
        let mut connection = Connection {
            stream: self
                .dial
                .dial(address)
                .await
                .map_err(common_name::explain)?,
            versions: BTreeMap::from([(ApiKey::ApiVersions as i16, (0, 0))]),
            correlation_id: 0,
            renew_at: None,
        };
        let known = connection
            .call(0, |_| ApiVersionsRequest::default())
            .await?;
        check(known.error_code, None)?;
        let known = known.api_keys.iter();
        connection.versions = known
            .map(|api| (api.api_key, (api.min_version, api.max_version)))
            .collect();
        self.log_in(&mut connection).await?;
        Ok(connection)
    }

    async fn log_in(&self, connection: &mut Connection) -> Result<(), SourceError> {
        if let Some(sasl) = &self.sasl {
            let lifetime = Box::pin(sasl.log_in(connection, self.entropy.as_ref())).await?;
            connection.renew_at = lifetime
                .and_then(|lifetime| Instant::now().checked_add(MIN_SESSION.max(lifetime / 5 * 4)));
        }
        Ok(())
    }
}

/// A broker's idle connections. Each call takes or opens its own, so no call waits for another.
pub(super) struct Pool {
    connector: Arc<Connector>,
    address: String,
    idle: Mutex<Vec<Connection>>,
    opened: AtomicU64,
}

const MAX_IDLE: usize = 4;

impl Pool {
    pub fn new(connector: Arc<Connector>, address: String) -> Self {
        Self {
            connector,
            address,
            idle: Mutex::default(),
            opened: AtomicU64::new(0),
        }
    }

    /// The number of connections opened so far. A restarted broker can answer only after the number has changed.
    pub fn opened(&self) -> u64 {
        self.opened.load(Ordering::Acquire)
    }

    pub async fn call<R: Request>(
        &self,
        request: impl Fn(i16) -> R,
    ) -> Result<R::Response, SourceError> {
        self.call_up_to(i16::MAX, request, |_| Duration::ZERO).await
    }

    /// Every request only reads, so it is repeated if the broker has closed an idle connection.
    /// The call waits out the response's `throttle`, during which the broker would serve no other call on that connection.
    pub async fn call_up_to<R: Request>(
        &self,
        max: i16,
        request: impl Fn(i16) -> R,
        throttle: fn(&R::Response) -> Duration,
    ) -> Result<R::Response, SourceError> {
        let named = |error| failed(format_args!("broker {:?}: {error}", self.address));
        loop {
            let idle = self.take_idle().await;
            let (was_idle, asked) = (idle.is_some(), Instant::now());
            let mut connection = match idle {
                Some(connection) => connection,
                None => {
                    let opened = self.connector.open(&self.address).await.map_err(named)?;
                    self.opened.fetch_add(1, Ordering::AcqRel);
                    opened
                }
            };
            // Nothing is sent, so the connection stays. A new one would make every partition compare its last records again.
            if let Err(error) = connection.version(key_of::<R>(), max) {
                self.keep(connection);
                return Err(named(error));
            }
            let result = connection.call(max, &request).await;
            let pause = result.as_ref().map_or(Duration::ZERO, throttle);
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            match result {
                Ok(response) => {
                    self.keep(connection);
                    return Ok(response);
                }
                Err(error) => {
                    self.idle.lock().clear();
                    if !was_idle || asked.elapsed() >= SOCKET_TIMEOUT {
                        return Err(named(error));
                    }
                }
            }
        }
    }

    fn keep(&self, connection: Connection) {
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE {
            idle.push(connection);
        }
    }

    /// Re-authenticates if that is due, since a new connection would make every partition compare its last records again.
    /// After a failure, as when the token is another user's now, the caller's new connection succeeds or reports the cause.
    async fn take_idle(&self) -> Option<Connection> {
        let mut connection = self.idle.lock().pop()?;
        if connection.renew_at.is_some_and(|at| at <= Instant::now()) {
            self.connector.log_in(&mut connection).await.ok()?;
        }
        Some(connection)
    }
}
