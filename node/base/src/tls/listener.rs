//! The server's side of a handshake, and the listener that runs it for clients.

use super::{Mode, Port, Shared, certificate::Holder, revocation::Watch, stream::Connection};
use async_trait::async_trait;
use imprint_client::tls::{self, READ_BUFFER_BYTES};
use imprint_raft::seams::{BoxStream, Listener, Session};
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    sync::watch,
    time::{sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

/// The first byte of every TLS connection. HTTP starts with a letter, the internal RPC with its version, and Kafka with a length
/// that would be 352 MiB.
const HANDSHAKE_RECORD: u8 = 22;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a refused client has to read the alert.
const LINGER: Duration = Duration::from_millis(500);
const LINGER_BYTES: u64 = 128 << 10;
const HTTPS_REQUIRED: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\nthis port requires TLS: use https://\n";

#[derive(Debug)]
pub(super) struct TlsListener {
    pub inner: Box<dyn Listener>,
    pub port: Port,
    pub tls: Arc<Shared>,
    pub closed: watch::Receiver<bool>,
}

#[async_trait]
impl Listener for TlsListener {
    async fn accept(&mut self) -> io::Result<(BoxStream, SocketAddr)> {
        let (stream, from, _) = self.accept_session().await?;
        Ok((stream, from))
    }

    async fn accept_session(&mut self) -> io::Result<(BoxStream, SocketAddr, Session)> {
        let (stream, from) = self.inner.accept().await?;
        let (tls, port, mut closed) = (Arc::clone(&self.tls), self.port, self.closed.clone());
        let session = Session::default();
        let result = session.clone();
        let handshake = async move {
            let stopping = async { drop(closed.wait_for(|closed| *closed).await) };
            let (connection, holder) = tokio::select! {
                biased;
                accepted = tls.accept(port, stream) => accepted.inspect_err(|error| tls.log(port, from, error))?,
                () = sleep(HANDSHAKE_TIMEOUT) => return Err(io::Error::from(io::ErrorKind::TimedOut)),
                () = stopping => return Err(io::Error::from(io::ErrorKind::ConnectionAborted)),
            };
            match holder {
                Some(Holder::Client(name, subject)) => result.establish_client(name, subject),
                Some(Holder::Node(_) | Holder::AnyNode | Holder::Nobody) => {
                    result.establish(Some(String::new()))
                }
                Some(Holder::Anonymous) => result.establish(None),
                None => {}
            }
            Ok(connection)
        };
        Ok((
            Box::new(Connection::Handshaking(Box::pin(handshake))),
            from,
            session,
        ))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

impl Shared {
    /// Returns the connection, and who is at its other end unless it is plaintext. Sets no deadline.
    pub(super) async fn accept(
        self: &Arc<Self>,
        port: Port,
        stream: BoxStream,
    ) -> io::Result<(Connection, Option<Holder>)> {
        let state = self.port(port);
        let mut stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        let first = stream.fill_buf().await?.first().copied();
        let is_tls = first.ok_or(io::ErrorKind::UnexpectedEof)? == HANDSHAKE_RECORD;
        if !is_tls && state.mode == Mode::Optional {
            return Ok((
                Connection::plaintext(Box::new(stream), &state.plaintext),
                None,
            ));
        }
        if !is_tls && port == Port::Http {
            stream.write_all(HTTPS_REQUIRED).await?;
            stream.shutdown().await?;
        }
        let watch = Watch::begin(self, port);
        // rustls refuses plaintext with an alert, from which clients can tell what the port expects.
        let acceptor = TlsAcceptor::from(Arc::clone(&self.material().servers[port as usize]));
        match acceptor.accept(stream).into_fallible().await {
            Ok(stream) => {
                let holder = Holder::of(stream.get_ref().1, self.source.peer_name.as_deref());
                Ok((Connection::encrypted(stream.into(), watch), Some(holder)))
            }
            Err((error, stream)) => {
                state.failures.inc();
                let _ = timeout(LINGER, drain(stream)).await;
                Err(handshake_failed(&error))
            }
        }
    }

    /// Logs each cause once a minute per address. A probe that only opens the port is not logged.
    fn log(&self, port: Port, from: SocketAddr, error: &io::Error) {
        if error.kind() != io::ErrorKind::InvalidData {
            return;
        }
        let (port, error) = (port.name(), error.to_string());
        let due = self
            .refusals
            .lock()
            .due(&format!("{port} {} {error}", from.ip()));
        if let Some(unwritten) = due {
            tracing::warn!(port, %from, error, unwritten, "refused a client");
        }
    }
}

/// Closing a socket with unread data resets it, and the other side may then lose the alert.
async fn drain(mut stream: BufReader<BoxStream>) -> io::Result<u64> {
    stream.shutdown().await?;
    tokio::io::copy_buf(&mut stream.take(LINGER_BYTES), &mut tokio::io::sink()).await
}

pub(super) fn handshake_failed(error: &io::Error) -> io::Error {
    let cause = tls::cause(error).map_or_else(|| error.to_string(), tls::describe);
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the TLS handshake failed: {cause}"),
    )
}
