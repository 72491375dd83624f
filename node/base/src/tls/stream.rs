//! A connection whose handshake runs on its first read or write, so that a slow client does not hold up the accept loop.

use super::revocation::Watch;
use futures_util::future::BoxFuture;
use imprint_client::tls::WRITE_BUFFER_BYTES;
use imprint_raft::seams::BoxStream;
use prometheus_client::metrics::gauge::Gauge;
use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio_rustls::TlsStream;

/// Until the handshake is over, only one task may poll it.
pub(super) enum Connection {
    Handshaking(BoxFuture<'static, io::Result<Connection>>),
    Open {
        stream: BoxStream,
        revocation: Option<Box<Watch>>,
        _plaintext: Option<Counted>,
    },
    Closed,
}

/// Lowers a gauge when dropped.
pub(super) struct Counted(Gauge);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Connection {
    pub fn encrypted(mut stream: TlsStream<BufReader<BoxStream>>, watch: Watch) -> Connection {
        let revocation = watch.over(stream.get_ref().1);
        let limit = Some(WRITE_BUFFER_BYTES);
        match &mut stream {
            TlsStream::Client(stream) => stream.get_mut().1.set_buffer_limit(limit),
            TlsStream::Server(stream) => stream.get_mut().1.set_buffer_limit(limit),
        }
        Connection::Open {
            stream: Box::new(stream),
            revocation,
            _plaintext: None,
        }
    }

    pub fn plaintext(stream: BoxStream, open: &Gauge) -> Connection {
        open.inc();
        Connection::Open {
            stream,
            revocation: None,
            _plaintext: Some(Counted(open.clone())),
        }
    }

    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut BoxStream>>> {
        if let Connection::Handshaking(handshake) = self {
            let result = ready!(handshake.as_mut().poll(cx));
            *self = Connection::Closed;
            *self = result?;
        }
        if let Connection::Open {
            revocation: Some(watch),
            ..
        } = self
            && let Err(revoked) = watch.check()
        {
            *self = Connection::Closed;
            return Poll::Ready(Err(revoked));
        }
        Poll::Ready(
            self.stream()
                .ok_or_else(|| io::ErrorKind::NotConnected.into()),
        )
    }

    fn stream(&mut self) -> Option<Pin<&mut BoxStream>> {
        match self {
            Connection::Open { stream, .. } => Some(Pin::new(stream)),
            _ => None,
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match ready!(self.get_mut().poll_open(cx))?.poll_read(cx, buf) {
            // Many clients close without close_notify. Every protocol here has lengths, so it detects truncation itself.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(()))
            }
            read => read,
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_open(cx))?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_open(cx))?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = self.get_mut().stream();
        stream.map_or(Poll::Ready(Ok(())), |stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = self.get_mut().stream();
        stream.map_or(Poll::Ready(Ok(())), |stream| stream.poll_shutdown(cx))
    }
}
