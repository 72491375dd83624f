//! A connection limit that closes the oldest connection in favour of a new one.
//!
//! For the HTTP port: refusing new connections would let idle ones fail the node's health probes, while a scraper whose
//! connection was closed simply reconnects.

use imprint_raft::seams::BoxStream;
use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::watch,
};

pub(super) struct Evicting {
    limit: usize,
    /// Oldest first. Sending evicts the connection; the channel closes when the connection has.
    open: VecDeque<watch::Sender<()>>,
}

impl Evicting {
    pub fn new(limit: usize) -> Self {
        let open = VecDeque::new();
        Self { limit, open }
    }

    /// Counts a new connection. At the limit, first waits until the oldest one is closed.
    pub async fn admit(&mut self, stream: BoxStream) -> BoxStream {
        self.open.retain(|connection| !connection.is_closed());
        if self.open.len() >= self.limit
            && let Some(oldest) = self.open.pop_front()
        {
            oldest.send_replace(());
            oldest.closed().await;
        }
        let (evict, mut evicted) = watch::channel(());
        self.open.push_back(evict);
        let evicted = Box::pin(async move {
            if evicted.changed().await.is_err() {
                // The listener is gone: requests in flight may finish.
                std::future::pending().await
            }
        });
        Box::new(Evictable {
            stream: Some(stream),
            evicted,
        })
    }
}

struct Evictable {
    stream: Option<BoxStream>,
    evicted: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
}

impl Evictable {
    fn stream(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut BoxStream>> {
        self.stream
            .take_if(|_| self.evicted.as_mut().poll(cx).is_ready());
        let stream = self.stream.as_mut().map(Pin::new);
        stream.ok_or_else(|| io::ErrorKind::ConnectionAborted.into())
    }
}

impl AsyncRead for Evictable {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Evictable {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream(cx)?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream(cx)?.poll_write_vectored(cx, bufs)
    }

    /// Otherwise hyper copies each response into a buffer that it keeps for as long as the connection is open.
    fn is_write_vectored(&self) -> bool {
        self.stream
            .as_ref()
            .is_some_and(BoxStream::is_write_vectored)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    #[tokio::test]
    async fn a_vectored_write_reaches_the_stream_whole() {
        let (stream, _peer) = tokio::io::duplex(64);
        let mut stream = Evicting::new(1).admit(Box::new(stream)).await;
        assert!(stream.is_write_vectored());
        let parts = [io::IoSlice::new(b"head"), io::IoSlice::new(b"body")];
        assert_eq!(stream.write_vectored(&parts).await.unwrap(), 8);
    }
}
