//! One accepted connection: hello, then requests in and replies out until it ends.
//!
//! The order of steps for a request keeps memory bounded: a place among the requests in flight, then the header, then the
//! checks that need nothing else (version, method, size), then the bytes of the budget, and only then the body. Whatever
//! is missing, the socket isn't read meanwhile, and the peer feels it.
//!
//! TLS has its place before the hello: [`crate::seams::Wrap::incoming`] is asked on the connection's own task, within the
//! time for the hello, so that a slow handshake holds up nobody.

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use imprint_proto::envelope;
use imprint_proto::frame::FrameHeader;
use imprint_proto::ids::NodeId;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::budget::{self, Allowance};
use super::outbox::Outbox;
use super::reply::{Answering, Hold, Replier};
use super::{ConnInfo, ServerShared};
use crate::ready::ready_or;
use crate::rpc::client::Class;
use crate::rpc::config::MAX_HELLO_BYTES;
use crate::rpc::hello::{self, Hello, HelloRequest, Refusal, error_payload};
use crate::rpc::liveness::PingMessage;
use crate::rpc::wire::{Encoded, FrameReader, Head, WireError};
use crate::rpc::write::WriteBatch;
use crate::rpc::{methods, status};
use crate::seams::BoxStream;
use crate::timers::IdleTimer;

/// Replies put into one write at most.
const REPLIES_PER_WRITE: usize = 64;

/// A peer's calls lift the hold on attempts to reach it at most once in this time: if it can call and can't be called, it
/// must not be dialled with each of its calls.
const HEARD_EVERY: Duration = Duration::from_secs(1);

/// Why a connection never got past its hello.
#[derive(Debug, thiserror::Error)]
enum GreetError {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("node {node} is refused: {refusal}")]
    Refused { node: NodeId, refusal: Refusal },
    #[error("{0}")]
    Protocol(&'static str),
    #[error("no hello within {0:?}")]
    Late(Duration),
    #[error("evicted by newer connections before its hello")]
    PushedOut,
}

impl From<std::io::Error> for GreetError {
    fn from(e: std::io::Error) -> Self {
        GreetError::Wire(e.into())
    }
}

type Reader = FrameReader<ReadHalf<BoxStream>>;
type Writer = WriteHalf<BoxStream>;

/// Serves a connection until it ends.
pub(crate) async fn serve(
    server: Arc<ServerShared>,
    conn_id: u64,
    from: SocketAddr,
    stream: BoxStream,
) {
    let greeting = server.greeting(conn_id, from.ip());
    let limit = server.config().hello_timeout;
    let greeted = tokio::select! {
        biased;
        () = greeting.cancelled() => Err(GreetError::PushedOut),
        greeted = timeout(limit, greet(&server, from, stream)) => {
            greeted.unwrap_or(Err(GreetError::Late(limit)))
        }
    };
    drop(greeting);
    match greeted {
        Ok(greeted) => serve_peer(server, conn_id, greeted).await,
        Err(e) => server.stranger(from, &e),
    }
}

struct Greeted {
    reader: Reader,
    writer: Writer,
    theirs: Hello,
    class: Class,
}

async fn greet(
    server: &ServerShared,
    from: SocketAddr,
    stream: BoxStream,
) -> Result<Greeted, GreetError> {
    Handshake::open(server, from, stream).await?.greet().await
}

async fn serve_peer(server: Arc<ServerShared>, conn_id: u64, mut greeted: Greeted) {
    let admitted = server.admit(conn_id, &greeted.theirs);
    let peer = greeted.theirs.node_id;
    let info = ConnInfo {
        peer,
        storage_id: greeted.theirs.storage_id,
        conn_id,
    };
    let conn = Conn::new(server, info, greeted.class);
    tokio::select! {
        biased;
        () = admitted.cancelled() => tracing::debug!(%peer, "connection replaced"),
        () = conn.run(&mut greeted.reader, &mut greeted.writer) => {}
    }
}

/// Turns a connection away that is one too many: its hello is answered, so that the peer can log why.
pub(crate) async fn turn_away(server: Arc<ServerShared>, from: SocketAddr, stream: BoxStream) {
    let answer = async {
        let mut handshake = Handshake::open(&server, from, stream).await?;
        let (id, _) = handshake.read_hello().await?;
        let reason = format!(
            "too many connections: {} are open",
            server.config().max_connections
        );
        handshake.refuse(status::NOT_READY, id, &reason).await
    };
    // It's turned away in any case.
    let _ = timeout(server.config().hello_timeout, answer).await;
}

/// A connection until its hello is answered.
struct Handshake<'a> {
    server: &'a ServerShared,
    reader: Reader,
    writer: Writer,
    /// The node that the caller's certificate names.
    certified: Option<NodeId>,
}

impl<'a> Handshake<'a> {
    /// Runs the TLS handshake, if any.
    async fn open(
        server: &'a ServerShared,
        from: SocketAddr,
        stream: BoxStream,
    ) -> std::io::Result<Self> {
        let (stream, certified) = match server.peers.wrap() {
            Some(wrap) => wrap.incoming_node(from, stream).await?,
            None => (stream, None),
        };
        let (read, writer) = tokio::io::split(stream);
        let reader = FrameReader::new(read, server.config().stall_timeout);
        Ok(Self {
            server,
            reader,
            writer,
            certified,
        })
    }

    async fn greet(mut self) -> Result<Greeted, GreetError> {
        let (id, request) = self.read_hello().await?;
        let (theirs, urgent) = (request.hello, request.urgent);
        let own = self.server.peers.own_hello();
        let accepted = hello::check_certified(self.certified, &theirs)
            .and_then(|()| {
                hello::check(&own, &theirs).inspect_err(|_| self.server.dispatcher.refused(&theirs))
            })
            .and_then(|()| self.server.dispatcher.hello(&theirs));
        match accepted {
            Ok(own) => {
                self.server.peers.heard(&theirs);
                self.send(status::OK, id, envelope::encode(&own)).await?;
                Ok(Greeted {
                    reader: self.reader,
                    writer: self.writer,
                    theirs,
                    class: if urgent { Class::Urgent } else { Class::Bulk },
                })
            }
            Err(refusal) => {
                self.refuse(status::NOT_READY, id, &refusal.0).await?;
                let node = theirs.node_id;
                Err(GreetError::Refused { node, refusal })
            }
        }
    }

    /// Returns the hello and its correlation id.
    async fn read_hello(&mut self) -> Result<(u32, HelloRequest), GreetError> {
        let header = match self.reader.head().await? {
            None => return Err(GreetError::Protocol("the caller hung up without a hello")),
            Some(Head::OtherVersion {
                correlation_id: id,
                payload_bytes,
                ..
            }) => {
                let skipped = payload_bytes.min(MAX_HELLO_BYTES as u64);
                self.reader.skip(skipped).await?;
                self.refuse(status::VERSION, id, VERSION_REASON).await?;
                return Err(GreetError::Protocol(
                    "the caller speaks another version of the internal protocol",
                ));
            }
            Some(Head::Frame(header)) => header,
        };
        let id = header.correlation_id;
        if header.meta != methods::HELLO {
            let reason = "the first call on a connection is the hello";
            self.refuse(status::NOT_READY, id, reason).await?;
            return Err(GreetError::Protocol("the first call is not a hello"));
        }
        let body = self.reader.need(header).await?;
        if body.need() > MAX_HELLO_BYTES as u64 {
            let reason = "the hello is too large";
            self.refuse(status::TOO_LARGE, id, reason).await?;
            return Err(GreetError::Protocol("the caller's hello is too large"));
        }
        let payload = self.reader.body(body).await?;
        let request = envelope::decode(payload).map_err(|e| WireError::Envelope(e.to_string()))?;
        Ok((id, request))
    }

    async fn refuse(&mut self, status: u32, id: u32, reason: &str) -> Result<(), GreetError> {
        self.send(status, id, error_payload(reason)).await
    }

    async fn send(&mut self, status: u32, id: u32, payload: Bytes) -> Result<(), GreetError> {
        let encoded = Encoded::plain(vec![payload]);
        let mut batch = WriteBatch::new();
        batch.push(&encoded.header(status, id), &encoded.parts, ());
        let stall = self.server.config().stall_timeout;
        Ok(batch.write_to(&mut self.writer, stall, |()| ()).await?)
    }
}

/// Of a frame of another version, whose method may mean anything.
const NO_METHOD: u32 = 0;

const VERSION_REASON: &str = "this version of the internal protocol is not supported";

/// A connection of a known peer.
struct Conn {
    server: Arc<ServerShared>,
    info: ConnInfo,
    requests: Allowance,
    replies: Arc<Allowance>,
    in_flight: Arc<Semaphore>,
    outbox: Arc<Outbox>,
}

impl Drop for Conn {
    /// However the connection ends: nobody works for it any more.
    fn drop(&mut self) {
        self.outbox.close();
    }
}

impl Conn {
    fn new(server: Arc<ServerShared>, info: ConnInfo, class: Class) -> Self {
        let (requests, replies) = server.budgets.of(info.peer, class);
        let calls = server.config().server_in_flight_calls;
        Conn {
            requests,
            replies: Arc::new(replies),
            in_flight: Arc::new(Semaphore::new(calls)),
            outbox: Arc::default(),
            server,
            info,
        }
    }

    async fn run(&self, reader: &mut Reader, writer: &mut Writer) {
        let ended = {
            let (write, read) = (self.write_replies(writer), self.read_requests(reader));
            tokio::pin!(write, read);
            poll_fn(|cx| {
                if let Poll::Ready(ended) = write.as_mut().poll(cx) {
                    return Poll::Ready(ended);
                }
                self.outbox.hush();
                match read.as_mut().poll(cx) {
                    // What was answered meanwhile goes at once.
                    Poll::Pending if self.outbox.is_hushed() => write.as_mut().poll(cx),
                    read => read,
                }
            })
            .await
        };
        let stats = &self.server.stats().server;
        match ended {
            Ok(()) => tracing::debug!(peer = %self.info.peer, "peer closed the connection"),
            Err(error) if error.is_bad_bytes() => {
                stats.bad_frames.one();
                tracing::warn!(peer = %self.info.peer, %error, "bad bytes in a request; connection closed");
            }
            Err(error) => {
                if error.is_stall() {
                    stats.stalled.one();
                }
                tracing::info!(peer = %self.info.peer, %error, "connection ended");
            }
        }
    }

    /// Ends with an error only.
    async fn write_replies(&self, writer: &mut Writer) -> Result<(), WireError> {
        loop {
            let mut batch = WriteBatch::new();
            let mut last = None;
            for reply in self.outbox.take(REPLIES_PER_WRITE).await {
                batch.push(&reply.header, &reply.parts, reply.hold);
                last = last.or(reply.last);
            }
            batch
                .write_to(writer, self.server.config().stall_timeout, drop)
                .await?;
            if let Some(reason) = last {
                return Err(WireError::Envelope(reason));
            }
        }
    }

    async fn read_requests(&self, reader: &mut Reader) -> Result<(), WireError> {
        let mut heard = Instant::now();
        let mut idle = IdleTimer::new(self.server.config().server_idle_timeout);
        loop {
            // Never closed.
            let Ok(place) = Arc::clone(&self.in_flight).acquire_owned().await else {
                return Ok(());
            };
            if !self.readable(reader, &mut idle).await? {
                return Ok(());
            }
            let Some(head) = reader.head().await? else {
                return Ok(());
            };
            self.server.stats().server.requests.one();
            if heard.elapsed() >= HEARD_EVERY {
                heard = Instant::now();
                self.server.peers.called_by(self.info.peer);
            }
            match head {
                Head::Frame(header) => self.request(reader, header, place).await?,
                Head::OtherVersion {
                    correlation_id,
                    payload_bytes,
                    ..
                } => {
                    self.unread(NO_METHOD, correlation_id, place)
                        .error(status::VERSION, VERSION_REASON);
                    reader.skip(payload_bytes).await?;
                }
            }
        }
    }

    /// Waits for the next request; false at the end of the stream. A connection that is silent for long, with nothing in
    /// flight, is taken for a dead one.
    async fn readable(&self, reader: &mut Reader, idle: &mut IdleTimer) -> Result<bool, WireError> {
        loop {
            match idle.wait(reader.readable()).await {
                Some(readable) => return Ok(readable?),
                None if self.nothing_in_flight() => return Ok(false),
                None => {}
            }
        }
    }

    /// But the place that the next request has already.
    fn nothing_in_flight(&self) -> bool {
        self.in_flight.available_permits() + 1 == self.server.config().server_in_flight_calls
    }

    async fn request(
        &self,
        reader: &mut Reader,
        header: FrameHeader,
        place: OwnedSemaphorePermit,
    ) -> Result<(), WireError> {
        let (method, id) = (header.meta, header.correlation_id);
        self.server.stats().server.method(method).requests.one();
        let size = u64::from(header.payload_size);
        if methods::row(method).is_none() {
            self.unread(method, id, place)
                .error(status::NOT_FOUND, "the method is not known here");
            return reader.skip(size).await;
        }
        if let Err(reason) = Self::check_size("a payload", size, self.requests.largest_payload()) {
            self.unread(method, id, place)
                .error(status::TOO_LARGE, &reason);
            return reader.skip(size).await;
        }
        let body = reader.need(header).await?;
        let plain = Self::check_size(
            "a payload, decompressed,",
            body.plain_bytes(),
            self.requests.largest_payload(),
        );
        let all = Self::check_size(
            "a payload, before and after decompression,",
            body.need(),
            self.requests.limit(),
        );
        if let Err(reason) = plain.and(all) {
            let unread = body.unread();
            self.unread(method, id, place)
                .error(status::TOO_LARGE, &reason);
            return reader.skip(unread).await;
        }
        let memory = self.reserve(body.need()).await;
        let hold = self.hold(memory, place);
        let payload = reader.body(body).await?;
        self.server.stats().server.bytes_received.add(size);
        let replier = self.answering(method, id, hold);
        self.handle(method, payload, replier);
        Ok(())
    }

    fn check_size(what: &str, bytes: u64, limit: usize) -> Result<(), String> {
        if bytes > limit as u64 {
            return Err(format!(
                "{what} of {bytes} bytes is over the limit of {limit}"
            ));
        }
        Ok(())
    }

    /// Waits for bytes of the budget. The socket isn't read meanwhile.
    async fn reserve(&self, bytes: u64) -> Option<budget::Bytes> {
        ready_or(pin!(self.requests.take(bytes)), |taking| async move {
            let begun = Instant::now();
            let taken = taking.await;
            let stats = &self.server.stats().server;
            stats.memory_wait_us.add_duration(begun.elapsed());
            taken
        })
        .await
    }

    fn hold(&self, memory: Option<budget::Bytes>, place: OwnedSemaphorePermit) -> Hold {
        Hold::new(Arc::clone(self.server.stats()), memory, place)
    }

    /// For a request whose body isn't read.
    fn unread(&self, method: u32, correlation_id: u32, place: OwnedSemaphorePermit) -> Replier {
        self.answering(method, correlation_id, self.hold(None, place))
    }

    fn answering(&self, method: u32, correlation_id: u32, hold: Hold) -> Replier {
        let request = Answering {
            method,
            correlation_id,
            begun: Instant::now(),
        };
        Replier::new(
            request,
            hold,
            Arc::clone(&self.replies),
            Arc::clone(&self.outbox),
        )
    }

    fn handle(&self, method: u32, payload: Bytes, replier: Replier) {
        match method {
            methods::HELLO => replier.error(status::NOT_READY, "the handshake is already complete"),
            methods::PING => match envelope::decode::<PingMessage>(payload) {
                Ok(ping) => replier.ok(vec![self.server.peers.answer_ping(self.info.peer, ping)]),
                Err(e) => replier.unreadable(&e),
            },
            _ => self
                .server
                .dispatcher
                .dispatch(self.info, method, payload, replier),
        }
    }
}
