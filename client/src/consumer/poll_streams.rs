//! Long polls of a consumer with many partitions, on a few shared `PollStream` calls.
//!
//! Servers limit concurrent calls, so each of thousands of partitions cannot wait in a call of its own. Nothing is retried
//! here: if a poll or its stream fails, the reader repeats it as an ordinary call, which finds the error or another server.

use crate::client::{Client, Progress};
use crate::pool::Channel;
use crate::routes::Want;
use futures_util::{StreamExt, TryFutureExt};
use imprint_proto::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::Response;

/// A server reads no further request from a stream that has this many polls waiting.
const POLLS_PER_STREAM: usize = 1024;

/// A poll cannot be withdrawn, so it keeps its slot until it is answered, even if its reader has stopped.
type Waiter = (oneshot::Sender<v1::PollResponse>, OwnedSemaphorePermit);

#[derive(Debug)]
struct OpenStream {
    server: Arc<str>,
    /// Bounded by `slots`.
    polls: mpsc::UnboundedSender<(v1::PollRequest, Waiter)>,
    slots: Arc<Semaphore>,
    _task: AbortOnDropHandle<()>,
}

/// The streams of one consumer. Dropping this ends them.
#[derive(Debug)]
pub(super) struct PollStreams {
    client: Client,
    /// A stream is closed after this long without a reply.
    silence: Duration,
    open: Mutex<Vec<OpenStream>>,
}

impl PollStreams {
    pub fn new(client: Client, max_wait: Duration) -> PollStreams {
        PollStreams {
            silence: max_wait + client.options().attempt_timeout,
            client,
            open: Mutex::default(),
        }
    }

    /// The reply and the address that gave it, or `None` after any failure.
    pub async fn poll(
        &self,
        request: v1::PollRequest,
        want: &Want,
    ) -> Option<(v1::PollResponse, Arc<str>)> {
        let (server, channel) = self.client.reach(want, &Progress::default()).ok()?;
        let reply = self.submit(request, &server, channel)?;
        Some((reply.await.ok()?, server))
    }

    fn submit(
        &self,
        request: v1::PollRequest,
        server: &Arc<str>,
        channel: Channel,
    ) -> Option<oneshot::Receiver<v1::PollResponse>> {
        let mut open = self.open.lock();
        open.retain(|stream| !stream.polls.is_closed());
        let has_slot =
            |stream: &OpenStream| stream.server == *server && stream.slots.available_permits() > 0;
        if !open.iter().any(has_slot) {
            let (polls, queue) = mpsc::unbounded_channel();
            let (client, address) = (self.client.clone(), Arc::clone(server));
            let task = tokio::spawn(run(client, address, channel, queue, self.silence));
            open.push(OpenStream {
                server: Arc::clone(server),
                polls,
                slots: Arc::new(Semaphore::new(POLLS_PER_STREAM)),
                _task: AbortOnDropHandle::new(task),
            });
        }
        let stream = open.iter().find(|stream| has_slot(stream))?;
        let slot = Arc::clone(&stream.slots).try_acquire_owned().ok()?;
        let (sender, reply) = oneshot::channel();
        stream.polls.send((request, (sender, slot))).ok()?;
        Some(reply)
    }
}

/// Sends the polls of one stream and hands out their replies, until the stream fails or falls silent.
async fn run(
    client: Client,
    server: Arc<str>,
    channel: Channel,
    mut queue: mpsc::UnboundedReceiver<(v1::PollRequest, Waiter)>,
    silence: Duration,
) {
    let (requests, outgoing) = mpsc::unbounded_channel();
    let mut log = client.log(channel);
    // A proxy may hold the response's headers back until the first request, so they are not awaited first.
    let opening = log.poll_stream(UnboundedReceiverStream::new(outgoing));
    let mut replies = Box::pin(opening.map_ok(Response::into_inner).try_flatten_stream());
    let (mut waiters, mut id) = (BTreeMap::<u64, Waiter>::new(), 0);
    let mut since = Instant::now();
    loop {
        tokio::select! {
            biased;
            Some((poll, waiter)) = queue.recv() => {
                if waiters.is_empty() {
                    since = Instant::now();
                }
                id += 1;
                waiters.insert(id, waiter);
                // A failure shows in `replies`.
                let _ = requests.send(v1::PollStreamRequest { id, poll: Some(poll) });
            }
            reply = replies.next() => {
                let Some(Ok(reply)) = reply else {
                    return tracing::debug!(%server, ?reply, "poll stream ended");
                };
                since = Instant::now();
                if let (Some((sender, _)), Some(answer)) = (waiters.remove(&reply.id), reply.answer) {
                    let _ = sender.send(answer);
                }
            }
            _ = client.server_down(&server, since), if !waiters.is_empty() => return,
            () = sleep_until(since + silence) => return,
        }
    }
}
