//! `SendStream`: pipelined batches from one producer to one partition, appended in order.
//!
//! ```text
//! requests ─▶ Reader: window, permits, admission, lane ─▶ in flight, in order ─▶ answer_in_order ─▶ client
//! ```
//!
//! Both halves run in one task that outlives the client, so proposals complete before their permits are released. The
//! reader pauses while a full window is in flight, and HTTP/2 flow control passes that backpressure to the client.
//!
//! While another node leads, batches are forwarded one at a time. Leadership may change between batches; only a failed
//! batch ends the stream. Batches after it are dropped, and not stored even if already proposed: see [`ProposalPipeline`].
//!
//! Admission hashes the batch in the stream's task: that costs less than the copy out of the connection, and preserves
//! order.

use super::{
    Produce,
    append::{Pending, Target, acknowledgement},
};
use crate::{
    routing::lookup::{Found, check_not_internal},
    streams::Items,
};
use futures_util::{Stream, StreamExt};
use imprint_node_base::{
    clients::Event,
    failure::{Failure, Reason},
    metrics::StreamKind,
    permits::{AppendPermit, Budget, Permit},
    request::{CallContext, Caller},
};
use imprint_node_state::backend::{ProposalPipeline, Replica};
use imprint_proto::v1::{self, send_stream_response::Kind};
use imprint_raft::panics;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::Instant,
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;

/// Batches of one stream whose answers the client hasn't taken yet: bounds what small batches cost beside their bytes.
const MAX_UNANSWERED: usize = 4096;
/// How long a batch waits for somebody who leads, some elections: a client that hears nothing for a while leaves the stream, and would
/// never hear why.
const LOOKS_FOR_LEADER: Duration = Duration::from_secs(2);

/// What the client is to hear, in order.
enum InFlight {
    Opened(v1::SendStreamOpened),
    Proposed(Box<Submitted>, Place),
    Stored(v1::SendResponse, Place),
    Failed(Failure),
}

type Place = OwnedSemaphorePermit;

/// A batch that is on its way into the log.
struct Submitted {
    pending: Pending,
    _permit: AppendPermit,
    _window: Permit,
}

/// One message to the client; its place is free when the client takes it.
struct Answer {
    message: Result<v1::SendStreamResponse, Failure>,
    _place: Option<Place>,
}

impl Produce {
    /// Appends the batches that arrive, and answers each in its turn. The first failure is the last answer.
    pub fn send_stream<R>(
        self: &Arc<Self>,
        requests: R,
        caller: Caller,
    ) -> Result<Items<v1::SendStreamResponse>, Failure>
    where
        R: Stream<Item = Result<v1::SendStreamRequest, Failure>> + Send + Unpin + 'static,
    {
        let place = self.streams.open_stream(StreamKind::Send)?;
        let (answers, taken) = mpsc::unbounded_channel();
        let (in_flight, in_order) = mpsc::unbounded_channel();
        let over = CancellationToken::new();
        let served_by = self.node.node_ref(self.node.node_id(), &caller.listener);
        let reader = Reader {
            window: Budget::new(self.node.limits().stream_window),
            unanswered: Arc::new(Semaphore::new(MAX_UNANSWERED)),
            produce: Arc::clone(self),
            caller,
            in_flight,
            lane: None,
        };
        let answerer = Answerer {
            served_by,
            over: over.clone(),
        };
        tokio::spawn(async move {
            tokio::join!(
                reader.run(requests, over),
                answerer.answer_in_order(in_order, answers)
            );
            drop(place);
        });
        let taken = UnboundedReceiverStream::new(taken);
        Ok(taken.map(|answer: Answer| answer.message).boxed())
    }
}

/// The half that reads requests and proposes.
struct Reader {
    produce: Arc<Produce>,
    caller: Caller,
    in_flight: mpsc::UnboundedSender<InFlight>,
    window: Arc<Budget>,
    unanswered: Arc<Semaphore>,
    lane: Option<Box<dyn ProposalPipeline>>,
}

impl Reader {
    async fn run<R>(mut self, mut requests: R, over: CancellationToken)
    where
        R: Stream<Item = Result<v1::SendStreamRequest, Failure>> + Send + Unpin,
    {
        let result = tokio::select! {
            biased;
            // An earlier batch failed: nothing more is proposed, wherever the reading stands.
            () = over.cancelled() => return,
            result = panics::catch_async(self.read(&mut requests)) => result,
        };
        // The batches in flight are still answered, and keep their permits until then.
        let result = result
            .unwrap_or_else(|| Err(Failure::outcome_unknown("the stream's handler panicked")));
        if let Err(failure) = result {
            self.tell(InFlight::Failed(failure));
        }
    }

    async fn read<R>(&mut self, requests: &mut R) -> Result<(), Failure>
    where
        R: Stream<Item = Result<v1::SendStreamRequest, Failure>> + Send + Unpin,
    {
        let Some(first) = self.next(requests).await? else {
            return Ok(());
        };
        let context = self.context();
        check_not_internal(&first.topic)?;
        let found = self
            .produce
            .router
            .find(&first.topic, first.partition, &context)
            .await?;
        self.open(&found);
        if !first.batch.is_empty() {
            self.take(&found, first).await?;
        }
        while let Some(request) = self.next(requests).await? {
            check_same_partition(&found, &request)?;
            self.take(&found, request).await?;
        }
        Ok(())
    }

    /// The next request, once there is room for it; `None` when the client has no more.
    async fn next<R>(&self, requests: &mut R) -> Result<Option<v1::SendStreamRequest>, Failure>
    where
        R: Stream<Item = Result<v1::SendStreamRequest, Failure>> + Send + Unpin,
    {
        self.window.wait_below_limit().await;
        tokio::select! {
            biased;
            failure = self.produce.node.stopped() => Err(failure),
            failure = self.caller.ended() => Err(failure),
            request = requests.next() => request.transpose(),
        }
    }

    fn context(&self) -> CallContext {
        let mut context = self
            .caller
            .context(self.produce.node.limits().default_deadline);
        context.patience = Some(Instant::now() + LOOKS_FOR_LEADER);
        context
    }

    fn tell(&self, what: InFlight) {
        // The other half ends only after this one, or after it has stopped this one.
        let _ = self.in_flight.send(what);
    }

    fn open(&self, found: &Found) {
        let leader = self
            .produce
            .router
            .leader_guess(found.group(), &found.nodes(), 0);
        let leader = leader.map(|node| self.produce.node.node_ref(node, &self.caller.listener));
        self.tell(InFlight::Opened(v1::SendStreamOpened {
            topic_id: found.topic.topic_id,
            window_bytes: self.window.limit(),
            leader,
        }));
    }

    /// Proposes one batch, here or elsewhere.
    async fn take(
        &mut self,
        opened: &Found,
        request: v1::SendStreamRequest,
    ) -> Result<(), Failure> {
        // Never closed.
        let place = Arc::clone(&self.unanswered).acquire_owned().await;
        let place = place.map_err(Failure::internal)?;
        let context = self.context();
        let name = &opened.topic.name;
        let (found, limits) = self
            .produce
            .find_for(&request.batch, (name.as_str(), 0), opened.index, &context)
            .await?;
        if found.group() != opened.group() {
            let message = format!("topic {name:?} was re-created: open a new stream");
            return Err(Failure::new(Reason::NotReady, message));
        }
        let leads = |replica: &Arc<dyn Replica>| replica.is_leader();
        let Some(replica) = self.produce.node.replica(found.group()).filter(leads) else {
            return self.send_to_leader(&found, request, place, context).await;
        };
        if !self.lane.as_ref().is_some_and(|lane| lane.is_open()) {
            self.drain().await;
            self.lane = replica.lane().ok();
        }
        let Some(lane) = &mut self.lane else {
            return self.send_to_leader(&found, request, place, context).await;
        };
        let bytes = request.batch.len() as u64;
        let permit = self.produce.reserve(&found, bytes, &context).await?;
        let batch = self
            .produce
            .admit(&request.batch, &found, &limits, &context)
            .await?;
        let target = Target {
            found: &found,
            replica,
            lane: Some(lane.as_mut()),
            expected_offset: request.expected_offset,
            confirmation: None,
            is_erasure: false,
        };
        let appended = self.produce.append(batch, target, &context).await;
        match appended {
            Ok(pending) => {
                let topic_id = found.topic.topic_id;
                context.note(Event::Produced { topic_id, bytes });
                let submitted = Submitted {
                    pending,
                    _permit: permit,
                    _window: self.window.take_anyway(bytes),
                };
                self.tell(InFlight::Proposed(Box::new(submitted), place));
                Ok(())
            }
            Err(refused) if refused.by_lane && refused.failure.reason == Reason::NotLeader => {
                drop(permit);
                self.lane = None;
                self.send_to_leader(&found, request, place, context).await
            }
            Err(refused) => Err(refused.failure),
        }
    }

    /// Waits until everything proposed so far is stored. If something isn't, this never returns: the reading is stopped.
    async fn drain(&self) {
        self.window.wait_unused().await;
    }

    /// Has the leader store a batch, wherever it is, when all before it are stored.
    async fn send_to_leader(
        &self,
        found: &Found,
        request: v1::SendStreamRequest,
        place: Place,
        context: CallContext,
    ) -> Result<(), Failure> {
        self.drain().await;
        let request = v1::SendRequest {
            topic: found.topic.name.clone(),
            partition: found.index,
            batch: request.batch,
            expected_offset: request.expected_offset,
            topic_id: 0,
        };
        let stored = self.produce.send(request, &context).await?;
        self.tell(InFlight::Stored(stored, place));
        Ok(())
    }
}

/// The half that waits for outcomes and answers.
struct Answerer {
    served_by: v1::NodeRef,
    /// Stops the other half.
    over: CancellationToken,
}

impl Answerer {
    async fn answer_in_order(
        self,
        mut in_order: mpsc::UnboundedReceiver<InFlight>,
        answers: mpsc::UnboundedSender<Answer>,
    ) {
        while let Some(next) = in_order.recv().await {
            let answer = self.answer(next).await;
            let failed = answer.message.is_err();
            // A client that is gone needs no answer.
            let _ = answers.send(answer);
            if failed {
                break;
            }
        }
        drop(answers);
        while let Some(next) = in_order.recv().await {
            if let InFlight::Proposed(submitted, _) = next {
                submitted.pending.discard().await;
            }
        }
    }

    async fn answer(&self, next: InFlight) -> Answer {
        let stored = |response| v1::SendStreamResponse {
            kind: Some(Kind::Stored(response)),
        };
        let (message, place) = match next {
            InFlight::Opened(opened) => {
                let kind = Some(Kind::Opened(opened));
                (Ok(v1::SendStreamResponse { kind }), None)
            }
            InFlight::Proposed(submitted, place) => {
                (self.outcome_of(*submitted).await.map(stored), Some(place))
            }
            InFlight::Stored(response, place) => (Ok(stored(response)), Some(place)),
            InFlight::Failed(failure) => (Err(failure), None),
        };
        Answer {
            message,
            _place: place,
        }
    }

    async fn outcome_of(&self, submitted: Submitted) -> Result<v1::SendResponse, Failure> {
        match submitted.pending.outcome().await {
            Ok(proposed) => Ok(acknowledgement(&proposed, self.served_by.clone())),
            Err(failure) => {
                // Before the permits are free, which the other half may wait for.
                self.over.cancel();
                Err(failure)
            }
        }
    }
}

fn check_same_partition(opened: &Found, request: &v1::SendStreamRequest) -> Result<(), Failure> {
    let (topic, partition) = (&opened.topic.name, opened.index);
    if request.topic.is_empty() || (request.topic == *topic && request.partition == partition) {
        return Ok(());
    }
    let problem = format!(
        "partition {} of {:?}, but this stream is for partition {partition} of {topic:?}",
        request.partition, request.topic
    );
    Err(Failure::field(Reason::InvalidArgument, "topic", problem))
}
