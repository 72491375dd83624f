//! Limits and buffering that all streams share.
//!
//! Streams are long-lived, so their limits are separate from those of unary requests, and separate for writers and
//! readers: idle readers cannot lock out a producer.
//!
//! A reader's next response is prepared while the previous one is sent, so a slow client holds at most two, within the
//! read budget. The listener disconnects a client that stops reading.

use super::local::LocalNode;
use futures_util::{StreamExt, stream::BoxStream};
use imprint_node_base::{
    failure::{Failure, Reason},
    metrics::{Metrics, StreamKind},
};
use imprint_raft::panics;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;

/// What a stream gives its client; a failure is the last item.
pub type Items<T> = BoxStream<'static, Result<T, Failure>>;

/// One open stream; gives its place back when dropped.
pub(super) struct StreamPlace {
    kind: StreamKind,
    metrics: Arc<Metrics>,
    _place: OwnedSemaphorePermit,
}

impl Drop for StreamPlace {
    fn drop(&mut self) {
        self.metrics.stream_closed(self.kind);
    }
}

/// Bounds the open streams of writers, or of readers.
pub(super) struct StreamLimit {
    node: Arc<LocalNode>,
    places: Arc<Semaphore>,
}

impl StreamLimit {
    pub fn new(node: &Arc<LocalNode>, streams: usize) -> Self {
        Self {
            node: Arc::clone(node),
            places: Arc::new(Semaphore::new(streams)),
        }
    }

    /// Takes a place for a stream, or refuses it.
    pub(super) fn open_stream(&self, kind: StreamKind) -> Result<StreamPlace, Failure> {
        self.node.check_not_stopping()?;
        self.node.check_formed()?;
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            self.node.metrics().refused("streams");
            let message = "this node has reached its limit of open streams of this kind";
            return Err(Failure::new(Reason::OverloadedCalls, message));
        };
        let metrics = Arc::clone(self.node.metrics());
        metrics.stream_opened(kind);
        Ok(StreamPlace {
            kind,
            metrics,
            _place: place,
        })
    }
}

/// Where a reader's answers go.
pub(super) struct Answers<T>(mpsc::Sender<Result<T, Failure>>);

impl<T> Answers<T> {
    /// Waits until the client has taken all but what is on its way to it.
    pub async fn slot(&self) -> Result<Slot<'_, T>, Failure> {
        let slot = self.0.reserve().await;
        // Nobody hears this.
        slot.map(Slot)
            .map_err(|_| Failure::internal("the client disconnected"))
    }
}

/// Room for one answer.
pub(super) struct Slot<'a, T>(mpsc::Permit<'a, Result<T, Failure>>);

impl<T> Slot<'_, T> {
    pub fn give(self, answer: T) {
        self.0.send(Ok(answer));
    }
}

impl StreamLimit {
    /// Runs `feed` for as long as the client is there, and gives the client what it makes. Its failure is the last item.
    pub(super) fn serve_reader<T, F>(
        &self,
        kind: StreamKind,
        feed: impl FnOnce(Arc<Answers<T>>) -> F,
    ) -> Result<Items<T>, Failure>
    where
        T: Send + 'static,
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let place = self.open_stream(kind)?;
        // One answer, and how it ends.
        let (queue, taken) = mpsc::channel(2);
        let answers = Arc::new(Answers(queue));
        let feeding = panics::catch_async(feed(Arc::clone(&answers)));
        tokio::spawn(async move {
            let Ok(end) = answers.0.clone().reserve_owned().await else {
                return;
            };
            let ended = tokio::select! {
                biased;
                () = answers.0.closed() => return,
                ended = feeding => ended,
            };
            let ended =
                ended.unwrap_or_else(|| Err(Failure::internal("the stream's handler panicked")));
            if let Err(failure) = ended {
                end.send(Err(failure));
            }
        });
        let items = ReceiverStream::new(taken).map(move |item| {
            let _kept_until_the_end = &place;
            item
        });
        Ok(items.boxed())
    }
}
