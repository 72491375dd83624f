//! Holds back the requests of a new HTTP/2 connection until the server has answered.
//!
//! A node that is stopping or full closes connections that the kernel has already established. h2 would have sent a write by
//! then, whose outcome would be unknown. A write that was held back can be retried.

use crate::activity::Greeting;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The error of a connection that carried no request. h2 passes on only the text of an I/O error.
pub(crate) const NO_HANDSHAKE: &str = "the connection ended before the server's handshake";

const MAGIC_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// Beyond this, requests are sent without waiting. Flow control allows only 64 KiB of their bodies.
const MAX_HELD_BYTES: usize = 1 << 20;

/// Writes are buffered, not blocked, so that h2 can still close a connection to a silent server.
pub(crate) struct AfterHandshake<S> {
    stream: S,
    is_holding: bool,
    /// All that was written while holding. The first `sent` bytes have left.
    held: Vec<u8>,
    sent: usize,
}

impl<S: AsyncWrite + Unpin> AfterHandshake<S> {
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            is_holding: true,
            held: Vec::new(),
            sent: 0,
        }
    }

    /// The length of the client's preface, which a server may wait for: the magic and one SETTINGS frame.
    fn preface_bytes(&self) -> usize {
        let settings = match self.held.get(MAGIC_BYTES..) {
            Some(&[a, b, c, ..]) => u32::from_be_bytes([0, a, b, c]) as usize,
            _ => 0,
        };
        MAGIC_BYTES + FRAME_HEADER_BYTES + settings
    }

    /// Sends the held bytes that may leave by now.
    fn poll_release(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let end = match self.is_holding {
            true => self.held.len().min(self.preface_bytes()),
            false => self.held.len(),
        };
        while self.sent < end {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.held[self.sent..end]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.sent += written,
            }
        }
        if !self.is_holding {
            (self.held, self.sent) = (Vec::new(), 0);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for AfterHandshake<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buf));
        if self.is_holding && Greeting::of(&buf.filled()[before..]) != Greeting::Http2 {
            buf.set_filled(before);
            return Poll::Ready(Err(io::Error::other(NO_HANDSHAKE)));
        }
        // h2 flushes next, which releases the held bytes.
        self.is_holding = false;
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AfterHandshake<S> {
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
        let before = self.held.len();
        self.is_holding &= before < MAX_HELD_BYTES;
        if self.is_holding {
            for buf in bufs {
                self.held.extend_from_slice(buf);
            }
            return Poll::Ready(Ok(self.held.len() - before));
        }
        ready!(self.poll_release(cx))?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = match ready!(self.poll_release(cx)) {
            Ok(()) => ready!(Pin::new(&mut self.stream).poll_flush(cx)),
            failed => failed,
        };
        // h2 tells its streams only of read errors, and a broken connection fails the next read too.
        Poll::Ready(if self.is_holding { Ok(()) } else { flushed })
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use crate::dial::{BoxStream, Dial};
    use crate::error::{ClientError, Outcome};
    use crate::options::ClientOptions;
    use crate::pool::Pool;
    use futures_util::future::BoxFuture;
    use imprint_proto::v1;
    use parking_lot::Mutex;
    use std::io;
    use std::sync::Arc;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, Join, duplex};
    use tokio::time::{sleep, timeout};

    const GOAWAY_HEADER: [u8; 9] = [0, 0, 8, 7, 0, 0, 0, 0, 0];
    const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

    #[derive(Debug)]
    struct Once(Mutex<Option<Join<DuplexStream, DuplexStream>>>);

    impl Dial for Once {
        fn dial(&self, _: &str) -> BoxFuture<'static, io::Result<BoxStream>> {
            let stream = self.0.lock().take().unwrap();
            Box::pin(async { Ok(Box::new(stream) as BoxStream) })
        }
    }

    async fn received(server: &mut DuplexStream) -> String {
        let mut bytes = Vec::new();
        let read = timeout(Duration::from_millis(100), server.read_to_end(&mut bytes));
        drop(read.await);
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The outcome of a write on a connection that reads from `input` and writes to `output`.
    async fn write(input: DuplexStream, output: DuplexStream) -> Outcome {
        let dial = Once(Mutex::new(Some(tokio::io::join(input, output))));
        let pool = Pool::new(Arc::new(dial), ClientOptions::default(), None);
        let channel = pool.channel(&"a:1".into()).unwrap();
        let mut log = v1::log_service_client::LogServiceClient::new(channel);
        let request = v1::SendRequest {
            topic: "orders".into(),
            ..Default::default()
        };
        ClientError::from_status(&log.send(request).await.unwrap_err(), "a:1").outcome()
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_is_sent_only_after_the_servers_handshake() {
        for (answer, expected) in [
            (&b""[..], Outcome::NotSent),
            (b"HTTP/1.1 400 Bad Request", Outcome::NotSent),
            (&GOAWAY_HEADER, Outcome::NotSent),
            (&EMPTY_SETTINGS, Outcome::Unknown),
        ] {
            // The output is smaller than the preface, so that writes are partial.
            let ((input, mut replies), (output, mut requests)) = (duplex(64), duplex(16));
            let serving = async move {
                let early = received(&mut requests).await;
                assert!(early.starts_with("PRI") && !early.contains("orders"));
                replies.write_all(answer).await.unwrap();
                received(&mut requests).await.contains("orders")
            };
            let found = tokio::join!(write(input, output), serving);
            assert_eq!(found, (expected, expected == Outcome::Unknown));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_was_not_sent_if_the_preface_could_not_be() {
        let (input, replies) = duplex(64);
        let output = duplex(64).0;
        let closing = async move {
            sleep(Duration::from_millis(100)).await;
            drop(replies);
        };
        let (outcome, ()) = tokio::join!(write(input, output), closing);
        assert_eq!(outcome, Outcome::NotSent);
    }
}
