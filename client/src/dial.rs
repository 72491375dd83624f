//! How a connection to a server comes about, kept apart so that a simulation can bring its own network.
//!
//! Names are resolved at each dial, never once and for all: a container that came back with another
//! address is found again.

#![allow(clippy::disallowed_methods, reason = "a seam")]

use futures_util::future::BoxFuture;
use std::fmt::Debug;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A bidirectional byte stream, such as a TCP connection.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A connection opened by a [`Dial`].
pub type BoxStream = Box<dyn ByteStream>;

/// Opens the client's connections. Implementations must apply their own connect timeout.
pub trait Dial: Debug + Send + Sync + 'static {
    /// Connects to `address`, a `host:port`.
    ///
    /// # Errors
    /// Any I/O error. The client treats the server as unreachable, and nothing is sent.
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<BoxStream>>;
}

/// The default [`Dial`]: TCP with `TCP_NODELAY`.
#[derive(Debug, Clone, Copy)]
pub struct TcpDial {
    /// Longest time for name resolution and handshake together.
    pub timeout: Duration,
}

impl Dial for TcpDial {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<BoxStream>> {
        let (timeout, address) = (self.timeout, address.to_owned());
        Box::pin(async move {
            let connecting = TcpStream::connect(&address);
            let stream = tokio::time::timeout(timeout, connecting)
                .await
                .map_err(|_| {
                    let message = format!("no connection within {timeout:?}");
                    io::Error::new(io::ErrorKind::TimedOut, message)
                })??;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as BoxStream)
        })
    }
}
