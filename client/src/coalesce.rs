//! Gathers the small HTTP/2 frames of one connection into one socket write.
//!
//! h2 flushes after every DATA frame of 256 bytes or more, which costs a system call here and a wake-up at the server for each
//! small batch. It also flushes whenever its task is polled. So a flush right after a write is deferred to the next flush, and the
//! task is woken to make sure of one. No timer is involved.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

/// Larger writes bypass the buffer.
const BUFFER_BYTES: usize = 32 << 10;

/// Only for a caller that flushes whenever it is woken.
pub(crate) struct Coalesced<S> {
    stream: BufWriter<S>,
    just_wrote: bool,
}

impl<S: AsyncWrite> Coalesced<S> {
    pub fn new(stream: S) -> Self {
        Self {
            stream: BufWriter::with_capacity(BUFFER_BYTES, stream),
            just_wrote: false,
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Coalesced<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalesced<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.just_wrote = true;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.just_wrote) && !self.stream.buffer().is_empty() {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    #[tokio::test]
    async fn frames_leave_together_at_the_first_flush_without_a_write() {
        let mut socket = Coalesced::new(Vec::new());
        for frame in [b"one", b"two"] {
            socket.write_all(frame).await.unwrap();
            socket.flush().await.unwrap();
        }
        assert_eq!(socket.stream.get_ref(), b"");
        socket.flush().await.unwrap();
        assert_eq!(socket.stream.get_ref(), b"onetwo");
    }
}
