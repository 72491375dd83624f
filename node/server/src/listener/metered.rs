//! A client's connection as `imprint client` sees it: its bytes are counted, and it can be cut.

use crate::{
    access::Principal,
    clients::{Event, Open},
};
use imprint_node_core::LocalNode;
use imprint_raft::seams::{BoxStream, Session};
use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::WaitForCancellationFutureOwned;

/// Lists an accepted connection until the returned stream is dropped. Also returns its client.
pub(super) fn track(
    node: &LocalNode,
    protocol: &'static str,
    stream: BoxStream,
    from: SocketAddr,
    session: Session,
) -> (BoxStream, Principal) {
    let open = node.access.clients.open(protocol, from);
    let client = Principal::connected(from, session, Arc::clone(&open.connection));
    let metered = Metered {
        stream: Some(stream),
        cut: Box::pin(open.connection.cut_token().cancelled_owned()),
        open,
    };
    (Box::new(metered), client)
}

struct Metered {
    /// `None` once it is cut. Before `open`, so that the socket is closed before that is reported.
    stream: Option<BoxStream>,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    open: Open,
}

impl Metered {
    /// Takes a step unless the connection is cut. A step that waits is also woken by a cut.
    fn poll_step<T>(
        &mut self,
        cx: &mut Context<'_>,
        step: impl FnOnce(Pin<&mut BoxStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if !self.open.connection.is_cut()
            && let Some(stream) = &mut self.stream
        {
            let polled = step(Pin::new(stream), cx);
            if polled.is_ready() || self.cut.as_mut().poll(cx).is_pending() {
                return polled;
            }
        }
        self.stream = None;
        Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
    }

    fn sent(&self, bytes: usize) -> Poll<io::Result<usize>> {
        self.open.connection.note(None, Event::Sent(bytes));
        Poll::Ready(Ok(bytes))
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(self.poll_step(cx, |stream, cx| stream.poll_read(cx, buf)))?;
        let received = Event::Received(buf.filled().len() - before);
        self.open.connection.note(None, received);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let bytes = ready!(self.poll_step(cx, |stream, cx| stream.poll_write(cx, buf)))?;
        self.sent(bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = self.poll_step(cx, |stream, cx| stream.poll_write_vectored(cx, bufs));
        let bytes = ready!(written)?;
        self.sent(bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream
            .as_ref()
            .is_some_and(BoxStream::is_write_vectored)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_step(cx, |stream, cx| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_step(cx, |stream, cx| stream.poll_shutdown(cx))
    }
}
