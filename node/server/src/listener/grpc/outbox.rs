//! The body of an answer that may be large, or may never end: what a client has not taken yet, and who doesn't take it.
//!
//! Messages are kept in the pieces that they were read in. A piece of at most [`FRAME_BYTES`] is copied out for each frame when the
//! connection asks for one, which it does when the client's flow-control window has room again. So however slow a client is, what
//! the connection holds of an answer is a few frames; the rest is here, where it can be dropped.
//!
//! It is dropped when the client has taken nothing for [too long](time_is_up). The stream then ends with SLOW_CONSUMER, maybe in the
//! middle of a message. A client that comes back to it first takes what was on its way, and then reads that status or reports the cut.
//!
//! Large pieces are lent to the connection instead of copied. A lent frame keeps its whole read buffer alive and can't be taken
//! back, so loans have a budget of their own. While stalled clients hold all of it, frames are copied.

use crate::{
    config::format_duration,
    failure::{Failure, Reason},
    listener::stalled::time_is_up,
    metrics::Metrics,
    permits::{Budget, Permit},
};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::{StreamExt, stream::BoxStream};
use http_body::Frame;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, codegen::http::HeaderMap};

/// The most that a copied frame carries, and a lent one.
const FRAME_BYTES: usize = 32 << 10;
const LENT_FRAME_BYTES: usize = 256 << 10;

/// One message, framed for gRPC.
#[derive(Debug, Default)]
pub(super) struct Message {
    pub pieces: VecDeque<Bytes>,
    /// Its share of the read budget.
    pub held: Option<Permit>,
}

/// What is left to be sent; a failure is the end.
pub(super) type Messages = BoxStream<'static, Result<Message, Status>>;

/// A response body that holds messages until the client's flow-control window takes them.
pub(super) struct Outbox {
    shared: Arc<Mutex<Shared>>,
    _watch: Option<AbortOnDropHandle<()>>,
}

struct Shared {
    messages: Option<Messages>,
    current: Message,
    lent: Option<Arc<Budget>>,
    /// Pays for the buffers of `current`, if its pieces may be lent.
    loan: Option<Arc<Permit>>,
    /// How it ended, until that is sent.
    end: Option<Status>,
    /// Since when the client has been given what it had room for. `None`: it waits for us.
    given: Option<Instant>,
}

/// What a slow client may hold, for how long, and who is told.
pub(super) struct Patience {
    /// `None`: every frame is copied.
    pub lent: Option<Arc<Budget>>,
    pub slow_reader: Duration,
    pub read_budget: Arc<Budget>,
    pub metrics: Arc<Metrics>,
}

impl Outbox {
    pub fn of_one(message: Message, patience: Patience) -> Self {
        let is_small = message.pieces.iter().map(Bytes::len).sum::<usize>() <= FRAME_BYTES;
        let shared = Shared::new(message, None, &patience);
        match is_small {
            // It is handed over as a whole, and nothing is left to be watched.
            true => Self {
                shared,
                _watch: None,
            },
            false => Self::watched(shared, patience),
        }
    }

    pub fn of_many(messages: Messages, patience: Patience) -> Self {
        let shared = Shared::new(Message::default(), Some(messages), &patience);
        Self::watched(shared, patience)
    }

    fn watched(shared: Arc<Mutex<Shared>>, patience: Patience) -> Self {
        let watch = tokio::spawn(watch(Arc::downgrade(&shared), patience));
        Self {
            shared,
            _watch: Some(AbortOnDropHandle::new(watch)),
        }
    }
}

impl Shared {
    fn new(current: Message, messages: Option<Messages>, patience: &Patience) -> Arc<Mutex<Self>> {
        let mut shared = Self {
            end: messages.is_none().then(|| Status::ok("")),
            messages,
            current: Message::default(),
            lent: patience.lent.clone(),
            loan: None,
            given: None,
        };
        shared.begin(current);
        Arc::new(Mutex::new(shared))
    }

    fn begin(&mut self, message: Message) {
        let lengths = || message.pieces.iter().map(Bytes::len);
        let budget = self
            .lent
            .as_ref()
            .filter(|_| lengths().any(|length| length > 2 * FRAME_BYTES));
        self.loan = budget
            .and_then(|budget| budget.take(lengths().sum::<usize>() as u64))
            .map(Arc::new);
        self.current = message;
    }

    /// The next frame without a copy, if a large piece is next and may be lent.
    fn lend(&mut self) -> Option<Bytes> {
        let piece = self
            .current
            .pieces
            .front_mut()
            .filter(|piece| piece.len() >= FRAME_BYTES)?;
        let loan = self.loan.as_ref()?;
        Some(loan.lend(piece.split_to(piece.len().min(LENT_FRAME_BYTES))))
    }

    /// Fills a frame with what is there. Afterwards the frame is full, or nothing more is there now.
    fn fill(&mut self, frame: &mut BytesMut, cx: &mut Context<'_>) {
        loop {
            self.current.move_into(frame);
            if frame.len() >= FRAME_BYTES {
                return;
            }
            self.loan = None;
            let Some(messages) = &mut self.messages else {
                return;
            };
            match messages.poll_next_unpin(cx) {
                Poll::Ready(Some(Ok(message))) => self.begin(message),
                Poll::Ready(ended) => {
                    let end = ended.and_then(Result::err);
                    self.end = Some(end.unwrap_or_else(|| Status::ok("")));
                    self.messages = None;
                }
                Poll::Pending => return,
            }
        }
    }
}

impl Message {
    fn move_into(&mut self, frame: &mut BytesMut) {
        while let Some(piece) = self.pieces.front_mut() {
            let room = FRAME_BYTES.saturating_sub(frame.len());
            if room == 0 {
                return;
            }
            if frame.capacity() == 0 {
                let there = self.pieces.iter().try_fold(0, |sum, piece| {
                    Some(sum + piece.len()).filter(|sum| *sum < FRAME_BYTES)
                });
                frame.reserve(there.unwrap_or(FRAME_BYTES).max(1));
                continue;
            }
            let part = room.min(piece.len());
            frame.extend_from_slice(&piece[..part]);
            piece.advance(part);
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }
        self.held = None;
    }
}

impl http_body::Body for Outbox {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut shared = self.shared.lock();
        shared.given = None;
        let frame = shared.lend().unwrap_or_else(|| {
            let mut frame = BytesMut::new();
            shared.fill(&mut frame, cx);
            frame.freeze()
        });
        if !frame.is_empty() {
            shared.given = Some(Instant::now());
            return Poll::Ready(Some(Ok(Frame::data(frame))));
        }
        if let Some(end) = shared.end.take() {
            let mut trailers = HeaderMap::new();
            let written = end.add_header(&mut trailers);
            return Poll::Ready(Some(written.map(|()| Frame::trailers(trailers))));
        }
        match shared.messages {
            Some(_) => Poll::Pending,
            None => Poll::Ready(None),
        }
    }
}

/// Ends an answer whose client takes nothing for too long.
async fn watch(shared: Weak<Mutex<Shared>>, patience: Patience) {
    let Patience {
        slow_reader,
        read_budget,
        metrics,
        ..
    } = patience;
    let mut since = Instant::now();
    loop {
        time_is_up(since, slow_reader, &read_budget).await;
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let mut shared = shared.lock();
        let before = std::mem::replace(&mut since, shared.given.unwrap_or_else(Instant::now));
        if since <= before {
            metrics.slow_reader();
            shared.messages = None;
            shared.begin(Message::default());
            shared.end = Some(slow_consumer(slow_reader));
            return;
        }
    }
}

fn slow_consumer(patience: Duration) -> Status {
    let patience = format_duration(patience);
    let message = format!(
        "the client took nothing for {patience} (limits.slow_reader), or for a tenth of that while others needed its memory"
    );
    Failure::new(Reason::SlowConsumer, message).into_status(|_| None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;
    use http_body::Body as _;
    use std::future::poll_fn;
    use tonic::Code;

    fn patience(metrics: &Arc<Metrics>) -> Patience {
        Patience {
            lent: None,
            read_budget: Budget::new(1 << 30),
            slow_reader: Duration::from_secs(10),
            metrics: Arc::clone(metrics),
        }
    }

    fn message(budget: &Arc<Budget>, byte: u8, pieces: &[usize]) -> Message {
        let bytes = pieces.iter().sum::<usize>() as u64;
        Message {
            pieces: pieces.iter().map(|n| vec![byte; *n].into()).collect(),
            held: Some(budget.take_anyway(bytes)),
        }
    }

    async fn next(outbox: &mut Outbox) -> Option<Frame<Bytes>> {
        let frame = poll_fn(|cx| Pin::new(&mut *outbox).poll_frame(cx)).await;
        frame.map(|frame| frame.expect("never fails"))
    }

    async fn rest(outbox: &mut Outbox) -> (Vec<u8>, Code) {
        let mut bytes = Vec::new();
        loop {
            match next(outbox).await.expect("trailers come first").into_data() {
                Ok(data) => {
                    assert!(!data.is_empty() && data.len() <= FRAME_BYTES);
                    bytes.extend_from_slice(&data);
                }
                Err(frame) => {
                    let trailers = frame.into_trailers().expect("trailers");
                    assert!(next(outbox).await.is_none());
                    let status = Status::from_header_map(&trailers).expect("a status");
                    return (bytes, status.code());
                }
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_byte_is_sent_in_order_whatever_the_pieces() {
        let (budget, metrics) = (Budget::new(1 << 30), Metrics::new("test"));
        let sizes: [&[usize]; 5] = [
            &[1, 0, 5],
            &[FRAME_BYTES - 6],
            &[3 * FRAME_BYTES + 1, 7],
            &[],
            &[256; 1000],
        ];
        let messages: Vec<_> = (1..)
            .zip(sizes)
            .map(|(n, p)| message(&budget, n, p))
            .collect();
        let all: Vec<u8> = messages
            .iter()
            .flat_map(|message| message.pieces.iter().flatten().copied())
            .collect();
        for single in (1..).zip(sizes) {
            let single = message(&budget, single.0, single.1);
            let expected: Vec<u8> = single.pieces.iter().flatten().copied().collect();
            let mut outbox = Outbox::of_one(single, patience(&metrics));
            assert_eq!(rest(&mut outbox).await, (expected, Code::Ok));
        }
        let messages = stream::iter(messages.into_iter().map(Ok)).boxed();
        let mut outbox = Outbox::of_many(messages, patience(&metrics));
        assert_eq!(rest(&mut outbox).await, (all, Code::Ok));
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_takes_nothing_is_let_go_and_holds_one_frame() {
        let (budget, metrics) = (Budget::new(1 << 30), Metrics::new("test"));
        let large = [4 * FRAME_BYTES];
        let endless = {
            let budget = Arc::clone(&budget);
            stream::repeat_with(move || Ok(message(&budget, 1, &large))).boxed()
        };
        let mut outbox = Outbox::of_many(endless, patience(&metrics));
        // Slow, but it takes something.
        for _ in 0..22 {
            assert!(next(&mut outbox).await.is_some_and(|frame| frame.is_data()));
            tokio::time::sleep(Duration::from_secs(6)).await;
        }
        assert!(budget.used() > 0);
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(budget.used(), 0, "nothing of the rest is kept");
        assert_eq!(rest(&mut outbox).await, (Vec::new(), Code::Aborted));
        let page = metrics.encode().expect("page");
        assert!(page.contains("imprint_slow_readers_total 1"), "{page}");
    }

    #[tokio::test(start_paused = true)]
    async fn large_pieces_are_lent_until_stalled_clients_hold_the_budget() {
        let (budget, metrics) = (Budget::new(1 << 30), Metrics::new("test"));
        let lent = Budget::new(1 << 20);
        let mut stalled = Vec::new();
        for is_lent in [true, false] {
            let message = message(&budget, 1, &[1 << 20]);
            let buffer = message.pieces[0].as_ptr();
            let patience = Patience {
                lent: Some(Arc::clone(&lent)),
                ..patience(&metrics)
            };
            let frame = next(&mut Outbox::of_one(message, patience)).await;
            let frame = frame.expect("a frame").into_data().expect("data");
            assert_eq!(frame.as_ptr() == buffer, is_lent);
            stalled.push(frame);
        }
        assert_eq!((budget.used(), lent.used()), (0, 1 << 20));
        drop(stalled);
        assert_eq!(lent.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_waits_for_us_is_not_slow() {
        let metrics = Metrics::new("test");
        let budget = Budget::new(1 << 30);
        let later = message(&budget, 7, &[3]);
        let late = stream::once(async move {
            tokio::time::sleep(Duration::from_secs(100)).await;
            Ok(later)
        });
        let mut outbox = Outbox::of_many(late.boxed(), patience(&metrics));
        assert_eq!(rest(&mut outbox).await, (vec![7; 3], Code::Ok));
    }
}
