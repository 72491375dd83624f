//! Many polls on one stream, each answered when it is ready: a client that reads many partitions waits for all of them at once.

use super::{Fetch, poll::Polled};
use crate::streams::{Answers, Items};
use futures_util::{Stream, StreamExt, stream::FuturesUnordered};
use imprint_node_base::{failure::Failure, metrics::StreamKind, request::Caller};
use imprint_proto::v1;
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;

/// Polls of one stream under way; the next request is read when there are fewer.
const MAX_POLLS: usize = 1024;
/// Of those, how many may be reading.
const MAX_READS: usize = 4;

/// The answer to one poll of many.
#[derive(Debug)]
pub struct PolledOne {
    /// The id that the client gave it.
    pub id: u64,
    pub result: Result<Polled, Failure>,
}

impl Fetch {
    /// Answers the polls that arrive, each under its id. A poll that fails is answered with its failure; the stream goes on.
    pub fn poll_stream<R>(
        self: &Arc<Self>,
        requests: R,
        caller: Caller,
    ) -> Result<Items<PolledOne>, Failure>
    where
        R: Stream<Item = Result<v1::PollStreamRequest, Failure>> + Send + Unpin + 'static,
    {
        let fetch = Arc::clone(self);
        self.streams
            .serve_reader(StreamKind::Poll, |answers| async move {
                tokio::select! {
                    biased;
                    failure = caller.ended() => Err(failure),
                    ended = fetch.answer_polls(requests, &caller, &answers) => ended,
                }
            })
    }

    async fn answer_polls<R>(
        &self,
        mut requests: R,
        caller: &Caller,
        answers: &Answers<PolledOne>,
    ) -> Result<(), Failure>
    where
        R: Stream<Item = Result<v1::PollStreamRequest, Failure>> + Send + Unpin,
    {
        let reads = Arc::new(Semaphore::new(MAX_READS));
        let mut polls = FuturesUnordered::new();
        let mut more = true;
        while more || !polls.is_empty() {
            tokio::select! {
                biased;
                Some(answer) = polls.next() => answers.slot().await?.give(answer),
                // Polls that wait are answered when the node stops.
                failure = self.node.stopped(), if polls.is_empty() => return Err(failure),
                request = requests.next(), if more && polls.len() < MAX_POLLS => match request {
                    Some(request) => polls.push(self.answer_poll(request?, caller, &reads)),
                    None => more = false,
                },
            }
        }
        Ok(())
    }

    async fn answer_poll(
        &self,
        request: v1::PollStreamRequest,
        caller: &Caller,
        reads: &Arc<Semaphore>,
    ) -> PolledOne {
        let poll = request.poll.unwrap_or_default();
        let wait =
            Duration::from_millis(u64::from(poll.max_wait_ms)).min(self.node.limits().max_wait);
        let mut context = caller.context(wait + self.node.limits().default_deadline);
        context.stream_reads = Some(Arc::clone(reads));
        PolledOne {
            id: request.id,
            result: self.poll_for_client(poll, &context).await,
        }
    }
}
