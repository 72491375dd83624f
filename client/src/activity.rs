//! What has arrived from a server, observed at the byte level below HTTP/2.

use crate::dial::BoxStream;
use crate::tls;
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, Join, ReadBuf, ReadHalf, WriteHalf};
use tokio::time::Instant;

/// How a server began its latest connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Greeting {
    /// With nothing so far, or with an unknown protocol.
    #[default]
    Other,
    Http1,
    Http2,
    /// With a TLS alert, for this cause.
    Alert(String),
}

impl Greeting {
    pub fn of(first_bytes: &[u8]) -> Greeting {
        match first_bytes {
            // A SETTINGS frame: three bytes of length, then type 4.
            [0] | [0, _] | [0, _, _] | [0, _, _, 4, ..] => Greeting::Http2,
            [b'H', b'T', b'T', b'P', ..] => Greeting::Http1,
            [21, 3, ..] => Greeting::Alert(
                "the other side requires TLS, and this client used plaintext".to_owned(),
            ),
            _ => Greeting::Other,
        }
    }
}

/// Explains a reply that is HTTP but not gRPC.
pub(crate) const HTTP_PORT: &str = "the server speaks HTTP, not gRPC: this looks like the HTTP port; use the node's client port (7460 by default)";
const PEER_PORT: &str = "the server closed the connection without a gRPC handshake: this may be the peer port or a Kafka port \
     instead of the client port (7460 by default), or the node is stopping or at limits.max_connections";

/// Why a server never began HTTP/2.
pub(crate) enum Diagnosis {
    WrongPort(&'static str),
    Tls(String),
}

/// Shared by all connections to one address.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    last_read: Mutex<Option<Instant>>,
    greeting: Mutex<Greeting>,
}

impl Activity {
    /// When the last byte arrived.
    pub fn last_read(&self) -> Option<Instant> {
        *self.last_read.lock()
    }

    /// The likely cause of a lost connection, if the server never began HTTP/2 on it.
    pub fn diagnosis(&self) -> Option<Diagnosis> {
        match &*self.greeting.lock() {
            Greeting::Other => Some(Diagnosis::WrongPort(PEER_PORT)),
            Greeting::Http1 => Some(Diagnosis::WrongPort(HTTP_PORT)),
            Greeting::Alert(cause) => Some(Diagnosis::Tls(cause.clone())),
            Greeting::Http2 => None,
        }
    }

    /// Wraps a new connection.
    pub fn observe(self: Arc<Self>, stream: BoxStream) -> Join<Observed, WriteHalf<BoxStream>> {
        *self.greeting.lock() = Greeting::Other;
        let (stream, writer) = tokio::io::split(stream);
        let reader = Observed {
            stream,
            activity: self,
            greeted: false,
        };
        tokio::io::join(reader, writer)
    }
}

/// The read half of a connection, which reports to an [`Activity`].
pub(crate) struct Observed {
    stream: ReadHalf<BoxStream>,
    activity: Arc<Activity>,
    greeted: bool,
}

impl AsyncRead for Observed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf)).inspect_err(|error| {
            // In TLS 1.3 a server refuses a client certificate after the client has finished its handshake.
            if let (false, Some(cause)) = (self.greeted, tls::cause(error)) {
                *self.activity.greeting.lock() = Greeting::Alert(tls::describe(cause));
            }
        })?;
        let read = &buf.filled()[before..];
        if !read.is_empty() {
            *self.activity.last_read.lock() = Some(Instant::now());
            if !std::mem::replace(&mut self.greeted, true) {
                *self.activity.greeting.lock() = Greeting::of(read);
            }
        }
        Poll::Ready(Ok(()))
    }
}
