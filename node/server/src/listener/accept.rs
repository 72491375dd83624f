//! Connections: accepted from the network seam, counted, and labelled with the listener they came
//! in on.
//!
//! Over the limit a connection is accepted and closed at once: left in the backlog it would look
//! like a node that hangs.

use super::metered;
use crate::{
    access::connections::Place,
    clients::Event,
    metrics::Metrics,
    permits::Budget,
    request::{Caller, Identity},
    turns::{Pace, TURN_BYTES},
};
use futures_util::Stream;
use imprint_node_core::LocalNode;
use imprint_raft::seams::{BoxStream, Listener, Session};
use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::Semaphore,
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;

/// After a failed accept (out of file descriptors, say) the next one waits this long.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A full node says so in its log this often.
const SAY_FULL_EVERY: Duration = Duration::from_secs(60);
/// A connection that sends nothing for this long after it was accepted is closed, unless it gets a waiting place.
const SILENT_AT_FIRST: Duration = Duration::from_secs(10);
const SILENT_WHEN_STOPPING: Duration = Duration::from_millis(100);
/// Copying to a socket costs a fraction of other work on as many bytes.
const MAX_WRITE_BYTES: usize = 4 * TURN_BYTES as usize;

type Silence = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// Completes when a connection that has sent nothing yet must be closed. It must not hold up a shutdown.
fn silence(stopping: CancellationToken, waiting_places: Option<Arc<Semaphore>>) -> Silence {
    Box::pin(async move {
        let _ = tokio::time::timeout(SILENT_AT_FIRST, stopping.cancelled()).await;
        if let Some(Ok(_place)) = waiting_places.map(Semaphore::try_acquire_owned) {
            stopping.cancelled().await;
        }
        // A probe that has only just connected still gets its reply.
        tokio::time::sleep(SILENT_WHEN_STOPPING).await;
    })
}

/// Where a call came from.
#[derive(Debug, Clone)]
pub struct Arrival {
    pub listener: Arc<str>,
    pub from: SocketAddr,
    /// What its connection may have in flight.
    pub connection: Arc<Budget>,
}

/// A connection as the listeners accept it. Its [`Caller`] is an extension of each gRPC request.
pub(crate) type Accepted = ClientStream<Caller>;

/// A client's connection, which takes turns for its bytes. Dropping it gives its place back.
pub struct ClientStream<I = Arrival> {
    stream: BoxStream,
    info: I,
    pub(super) from: SocketAddr,
    session: Session,
    metrics: Arc<Metrics>,
    /// Until the first byte has come.
    silence: Option<Silence>,
    reads: Pace,
    writes: Pace,
    place: Arc<Place>,
    /// Until the place is claimed.
    evicted: Option<Silence>,
}

impl<I> ClientStream<I> {
    /// The connection's TLS session, which is final once the first byte has been read.
    pub fn session(&self) -> Session {
        self.session.clone()
    }

    /// Lets a new connection stay silent while it holds one of `places`. The caller needs an idle timeout of its own.
    pub(super) fn allow_silence(&mut self, places: &Arc<Semaphore>, stopping: &CancellationToken) {
        self.silence = Some(silence(stopping.clone(), Some(Arc::clone(places))));
    }
}

impl<I> Drop for ClientStream<I> {
    fn drop(&mut self) {
        self.metrics.connection_closed();
    }
}

impl<I: Clone + Send + Sync + 'static> Connected for ClientStream<I> {
    type ConnectInfo = I;

    fn connect_info(&self) -> I {
        self.info.clone()
    }
}

impl<I: Unpin> AsyncRead for ClientStream<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        this.evicted.take_if(|_| this.place.is_claimed());
        if this
            .evicted
            .as_mut()
            .is_some_and(|it| this.place.evicted.is_cancelled() || it.as_mut().poll(cx).is_ready())
        {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        ready!(self.reads.poll_turn(cx));
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        self.reads.add(buf.filled().len() - before);
        if read.is_ready() {
            self.silence = None;
        } else if let Some(silence) = &mut self.silence
            && silence.as_mut().poll(cx).is_ready()
        {
            self.silence = None;
            self.metrics.refused("silent_connections");
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl<I: Unpin> AsyncWrite for ClientStream<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.writes.poll_turn(cx));
        let buf = &buf[..buf.len().min(MAX_WRITE_BYTES)];
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf));
        Poll::Ready(written.inspect(|bytes| self.writes.add(*bytes)))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut bytes = 0;
        let fitting = bufs.iter().take_while(|buf| {
            bytes += buf.len();
            bytes <= MAX_WRITE_BYTES
        });
        let (bufs, rest) = bufs.split_at(fitting.count());
        if let Some(large) = rest
            .first()
            .filter(|_| bufs.iter().all(|buf| buf.is_empty()))
        {
            return self.poll_write(cx, large);
        }
        ready!(self.writes.poll_turn(cx));
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs));
        Poll::Ready(written.inspect(|bytes| self.writes.add(*bytes)))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// The connections of one listener, for as long as the stream is polled.
pub(super) fn connections(
    listener: Box<dyn Listener>,
    name: &str,
    protocol: &'static str,
    connection_bytes: u64,
    node: Arc<LocalNode>,
    stopping: CancellationToken,
) -> impl Stream<Item = io::Result<Accepted>> + Send + 'static {
    let name: Arc<str> = name.into();
    futures_util::stream::unfold((listener, None), move |(mut listener, mut said_full)| {
        let (name, node) = (Arc::clone(&name), Arc::clone(&node));
        let (metrics, stopping) = (Arc::clone(node.metrics()), stopping.clone());
        async move {
            let accepted = next(listener.as_mut(), &name, protocol, &node, &mut said_full);
            let (stream, from, session, place) = accepted.await;
            metrics.connection_opened();
            let (stream, principal) =
                metered::track(&node, protocol, stream, from, session.clone());
            if let Some(origin) = &principal.origin {
                origin.place.get_or_init(|| Arc::downgrade(&place));
            }
            let stream = ClientStream {
                stream,
                reads: node.turns.pace(principal.connection_number()),
                writes: node.turns.pace(principal.connection_number()),
                info: Caller {
                    identity: Identity::Client(principal),
                    listener: name,
                    connection: Some(Budget::new(connection_bytes)),
                    ends: None,
                },
                from,
                session,
                metrics,
                silence: Some(silence(stopping, None)),
                evicted: Some(Box::pin(place.evicted.clone().cancelled_owned())),
                place,
            };
            Some((Ok(stream), (listener, said_full)))
        }
    })
}

async fn next(
    listener: &mut dyn Listener,
    name: &Arc<str>,
    protocol: &'static str,
    node: &LocalNode,
    said_full: &mut Option<Instant>,
) -> (BoxStream, SocketAddr, Session, Arc<Place>) {
    loop {
        let (stream, from, session) = match listener.accept_session().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(listener = %name, %error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let problem = match node.access.admit_connection(from.ip(), protocol) {
            Ok(place) => return (stream, from, session, place),
            Err(problem) => problem,
        };
        node.metrics().refused("connections");
        let refused = node.access.clients.open(protocol, from);
        refused.connection.note(None, Event::Error);
        if said_full.is_none_or(|said| said.elapsed() >= SAY_FULL_EVERY) {
            *said_full = Some(Instant::now());
            tracing::warn!(listener = %name, %from, "{problem}: further connections are closed at once");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn accepted(stream: BoxStream) -> ClientStream<()> {
        let places = crate::access::connections::Connections::new(1);
        let turns = crate::turns::Turns::default();
        ClientStream {
            stream,
            reads: turns.pace(1),
            writes: turns.pace(1),
            info: (),
            from: ([127, 0, 0, 1], 1).into(),
            session: Session::default(),
            metrics: Metrics::new("test"),
            silence: Some(silence(CancellationToken::new(), None)),
            place: places
                .admit([127, 0, 0, 1].into(), None)
                .expect("there is one"),
            evicted: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn who_never_says_anything_gives_the_place_back() {
        let (_silent, stream) = tokio::io::duplex(64);
        let read = accepted(Box::new(stream)).read_u8().await;
        assert_eq!(read.expect_err("ended").kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_connection_with_a_waiting_place_may_stay_silent() {
        let places = Arc::new(Semaphore::new(1));
        let [(mut client, mut first), (_silent, mut second)] = [(); 2].map(|()| {
            let (client, stream) = tokio::io::duplex(64);
            let mut stream = accepted(Box::new(stream));
            stream.allow_silence(&places, &CancellationToken::new());
            (client, stream)
        });
        let waited = tokio::time::timeout(SILENT_AT_FIRST * 9, first.read_u8()).await;
        waited.expect_err("still open");
        let read = second.read_u8().await;
        assert_eq!(read.expect_err("ended").kind(), io::ErrorKind::TimedOut);
        client.write_u8(1).await.expect("room");
        assert_eq!(first.read_u8().await.expect("a byte"), 1);
        assert_eq!(places.available_permits(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn who_has_said_something_may_be_silent() {
        let (mut client, stream) = tokio::io::duplex(64);
        let mut stream = accepted(Box::new(stream));
        client.write_u8(1).await.expect("room");
        assert_eq!(stream.read_u8().await.expect("a byte"), 1);
        let later = async {
            tokio::time::sleep(SILENT_AT_FIRST * 9).await;
            client.write_u8(2).await
        };
        let (read, written) = tokio::join!(stream.read_u8(), later);
        written.expect("room");
        assert_eq!(read.expect("a byte"), 2);
    }
}
