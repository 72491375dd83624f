//! The sender task of one partition: sends its batches to the leader and reports their results.
//!
//! The task owns the stream and the in-flight batches, and carries out the decisions of [`InFlightBatches`]. Every wait ends by the
//! deadline of the oldest message, so that each message gets its result within the delivery timeout.

use super::accumulator::{Accumulator, BatchContext, PendingBatch};
use super::ack::Stored;
use super::flight::{ErrorClass, InFlightBatch, InFlightBatches, RetryDecision, SendWindow};
use super::identity::ProducerIdentity;
use super::link::{self, BatchStream, Reply};
use super::router::Router;
use super::{Guarantee, ProduceError, rebatch};
use crate::client::{Client, Plan, Progress, partition_key};
use crate::error::{ClientError, Outcome};
use crate::routes::PartitionKey;
use imprint_proto::v1;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// A stream with nothing in flight is closed after this long. Reopening costs one or two round trips.
const IDLE_STREAM: Duration = Duration::from_secs(1);
/// Replaces `IDLE_STREAM` when the client has few free stream slots. With none free, a busy stream also gives up its slot once
/// it is this old.
const MIN_STREAM_HOLD: Duration = Duration::from_millis(100);
/// Below this many free stream slots, idle streams are closed early.
const FEW_STREAMS: usize = 16;
/// The timeout of a step when no message is waiting.
const NO_DEADLINE_WAIT: Duration = Duration::from_secs(3600);

struct PartitionSender {
    router: Arc<Router>,
    lane: Arc<Accumulator>,
    client: Client,
    key: PartitionKey,
    plan: Plan,
    flight: InFlightBatches<BatchContext>,
    link: Option<BatchStream>,
    /// Send no more batches on this stream: the leader moved, the topic was re-created, or the client is out of stream slots.
    draining: bool,
    /// When the wait for the next reply began. Lies in the future while the node throttles the producer.
    waiting_since: Instant,
    /// Retry state since the last acknowledgement.
    progress: Progress,
    last_failure: Option<ClientError>,
}

enum Step {
    End,
    Reroute,
    Idle,
    InitProducerId(Option<ProducerIdentity>),
    Open,
    SendAndReceive,
}

/// Runs until the lane is closed and all its batches have a result, or have moved to a re-created topic.
pub(super) async fn run(router: Arc<Router>, lane: Arc<Accumulator>) {
    let mut courier = PartitionSender::new(router, lane);
    loop {
        courier.expire();
        match courier.next_step() {
            Step::End => return,
            Step::Reroute => {
                let unsent = courier.take_back();
                return courier.router.reroute(&courier.lane, unsent);
            }
            Step::Idle => {
                courier.lane.shared.spare.clear();
                courier.lane.wake.notified().await;
            }
            Step::InitProducerId(last) => courier.identify(last).await,
            Step::Open => courier.open().await,
            Step::SendAndReceive => courier.send_and_receive().await,
        }
    }
}

impl PartitionSender {
    fn new(router: Arc<Router>, lane: Arc<Accumulator>) -> PartitionSender {
        let (options, client) = (&lane.shared.options, &lane.shared.client);
        let key = partition_key(&lane.shared.topic, lane.partition);
        let repeats = options.guarantee != Guarantee::AtMostOnce;
        // Without retries, one batch in flight limits a lost reply to that batch.
        let most = if repeats { options.in_flight } else { 1 };
        PartitionSender {
            client: client.clone(),
            plan: link::to_leader(&key),
            flight: InFlightBatches::new(options.guarantee.is_idempotent(), repeats, most),
            link: None,
            draining: false,
            waiting_since: Instant::now(),
            progress: Progress::default(),
            last_failure: None,
            key,
            router,
            lane,
        }
    }

    fn next_step(&self) -> Step {
        let has_work = self.has_work();
        match (&self.link, has_work) {
            (_, false) if self.lane.is_drained() => Step::End,
            _ if self.lane.is_retired() && !self.flight.awaits_answer() => Step::Reroute,
            (None, false) => Step::Idle,
            _ => match (self.flight.wants_identity(), &self.link) {
                (Some(last), _) if has_work => Step::InitProducerId(last),
                (_, None) => Step::Open,
                (_, Some(_)) => Step::SendAndReceive,
            },
        }
    }

    fn has_work(&self) -> bool {
        !self.flight.is_empty() || self.lane.first_deadline().is_some()
    }

    /// Fails the batches whose delivery timeout has passed, and all unsent ones if the producer has stopped.
    fn expire(&mut self) {
        let now = Instant::now();
        while self.first_deadline().is_some_and(|first| first <= now) {
            let error = self.delivery_timeout_error();
            self.give_up(&error);
        }
        // A failure in another partition may have stopped the producer while messages were being added to this one.
        if let Some(ended) = self.lane.shared.ended.get() {
            self.fail_all_unsent(ended);
        }
    }

    /// The delivery deadline of the oldest message, in flight or queued.
    fn first_deadline(&self) -> Option<Instant> {
        self.flight_deadline()
            .or_else(|| self.lane.first_deadline())
    }

    fn flight_deadline(&self) -> Option<Instant> {
        let deadline = self.flight.oldest()?.context.deadline;
        Some(self.lane.shared.throttle.instant_of(deadline))
    }

    /// Runs `step` until the oldest message's deadline. `None` on timeout.
    async fn until_deadline<F: Future>(&self, step: F) -> Option<F::Output> {
        let deadline = self.first_deadline();
        let deadline = deadline.unwrap_or_else(|| Instant::now() + NO_DEADLINE_WAIT);
        timeout_at(deadline, step).await.ok()
    }

    async fn identify(&mut self, last: Option<ProducerIdentity>) {
        let asked = self
            .until_deadline(self.lane.shared.identity(self.lane.partition, last))
            .await;
        match asked {
            Some(Ok(who)) => {
                if let Err(error) = self.flight.identify(who) {
                    self.fail_all(&ProduceError::Message(error));
                }
            }
            Some(Err(error)) => self.setup_failed(error).await,
            None => {}
        }
    }

    async fn open(&mut self) {
        let most = self.lane.shared.options.in_flight;
        let opening = BatchStream::open(&self.client, &self.key, most, &self.plan, &self.progress);
        match self.until_deadline(opening).await {
            Some(Ok(link)) if link.topic_id != 0 && link.topic_id != self.lane.topic_id => {
                let retired = self.is_recreated(Some(link.topic_id)).await;
                if !retired {
                    self.pause(link.other_topic()).await;
                }
            }
            Some(Ok(link)) => {
                self.link = Some(link);
                self.draining = false;
                self.waiting_since = Instant::now();
            }
            Some(Err(error)) => self.setup_failed(error).await,
            None => {}
        }
    }

    /// Checks with the cluster whether the topic was re-created, which retires this lane.
    async fn is_recreated(&self, seen: Option<u64>) -> bool {
        if !self.lane.is_retired() {
            self.until_deadline(self.router.refresh(seen)).await;
        }
        self.lane.is_retired()
    }

    /// Whether the error comes from a topic that was re-created with fewer partitions.
    async fn has_shrunk(&self, error: &ClientError) -> bool {
        error.reason() == Some("PARTITION_NOT_FOUND") && self.is_recreated(None).await
    }

    /// Removes all in-flight and queued batches, oldest first.
    fn take_back(&mut self) -> Vec<rebatch::Unsent> {
        let mut unsent = self.flight.take_back();
        unsent.extend(self.lane.take_unsent());
        unsent
    }

    /// After `BATCH_TOO_LARGE`, lowers the batch size and splits the waiting batches. Returns false if the refused batch has
    /// only one message, or if an earlier attempt may have stored it.
    fn split_smaller(&mut self, error: &ClientError) -> bool {
        let (Some("BATCH_TOO_LARGE"), Some(oldest)) = (error.reason(), self.flight.oldest()) else {
            return false;
        };
        if oldest.messages == 1 || oldest.outcome() == Outcome::Unknown {
            return false;
        }
        let refused = oldest.len_bytes();
        let limit = error
            .limit()
            .filter(|limit| *limit < refused)
            .unwrap_or(refused / 2);
        self.lane
            .shared
            .batch_bytes
            .fetch_min(limit, Ordering::Relaxed);
        let mut pieces = VecDeque::new();
        for batch in self.take_back() {
            let lane = &*self.lane;
            rebatch::split(
                lane,
                batch,
                |_| Ok(lane),
                |_, piece| pieces.push_back(piece),
            );
        }
        self.lane.put_back(pieces);
        true
    }

    /// Sends the batches that are ready, then waits for a reply, a server failure, new messages or a timer.
    async fn send_and_receive(&mut self) {
        self.send_ready();
        let timer = self.next_timer();
        let Some(link) = &mut self.link else {
            return;
        };
        let server = Arc::clone(&link.address);
        let may_resend = self.flight.awaits_answer()
            && self.lane.shared.options.guarantee != Guarantee::AtMostOnce;
        tokio::select! {
            biased;
            answer = link.answer() => match answer {
                Ok(Reply::Stored(stored)) => self.stored(&stored).await,
                Ok(Reply::Throttled(notice)) => self.throttled(notice),
                Err(error) => self.stream_failed(error).await,
            },
            error = self.client.server_down(&server, self.waiting_since), if may_resend => {
                self.stream_failed(error).await;
            }
            () = self.lane.wake.notified() => {}
            () = sleep_until(timer) => self.check_stream_timeout().await,
        }
    }

    fn send_ready(&mut self) {
        let Some(link) = &self.link else {
            return;
        };
        if self.client.free_stream_places() == 0 && link.opened.elapsed() >= MIN_STREAM_HOLD {
            self.draining = true;
        }
        self.draining |= self.lane.is_retired();
        let was_idle = !self.flight.awaits_answer();
        while !self.draining {
            while let Some(batch) = self.flight.next_for_stream(link.window_bytes) {
                link.send(batch);
            }
            let next = match self.flight.send_window() {
                SendWindow::SendNow => {
                    let idle = self.flight.is_empty();
                    self.lane.next_batch(Instant::now(), idle)
                }
                // Only a full batch is prepared ahead; the open one keeps accumulating.
                SendWindow::BuildAhead => self.lane.next_complete(),
                SendWindow::None => None,
            };
            let Some(batch) = next else {
                break;
            };
            take(&self.lane, &mut self.flight, batch);
        }
        if was_idle && self.flight.awaits_answer() {
            self.waiting_since = Instant::now();
        }
        if self.draining && !self.flight.awaits_answer() {
            self.link = None;
        }
    }

    /// The earliest of the delivery deadline, the end of the linger and the stream's timeout.
    fn next_timer(&self) -> Instant {
        let silence = self.stream_timeout();
        let deadline = self.flight_deadline();
        let due = match self.flight.send_window() {
            SendWindow::SendNow if !self.draining => self.lane.linger_deadline(),
            _ => self.lane.first_deadline(),
        };
        let first = deadline.into_iter().chain(due).min();
        first.map_or(self.waiting_since + silence, |first| {
            first.min(self.waiting_since + silence)
        })
    }

    /// How long the stream may go without a reply before it is closed.
    fn stream_timeout(&self) -> Duration {
        if self.flight.awaits_answer() {
            self.client.options().attempt_timeout
        } else if self.client.free_stream_places() < FEW_STREAMS {
            MIN_STREAM_HOLD
        } else {
            IDLE_STREAM
        }
    }

    /// Closes the stream if a reply is overdue or the stream has been idle too long.
    async fn check_stream_timeout(&mut self) {
        let Some(link) = &self.link else {
            return;
        };
        if self.waiting_since.elapsed() < self.stream_timeout() {
            return;
        }
        if self.flight.awaits_answer() {
            let error = link.timeout_error();
            self.stream_failed(error).await;
        } else {
            self.link = None;
        }
    }

    /// Handles a quota notice. The announced wait does not count towards the stream's timeout.
    fn throttled(&mut self, notice: v1::SendStreamThrottled) {
        self.waiting_since = Instant::now() + Duration::from_millis(notice.wait_ms.into());
        self.last_failure = None;
        let throttle = &self.lane.shared.throttle;
        throttle.pause(self.waiting_since, notice.quota_bytes_per_second);
    }

    async fn stored(&mut self, reply: &v1::SendResponse) {
        let Some(link) = &mut self.link else {
            return;
        };
        let Some(sent) = self.flight.stored() else {
            let error = link.unexpected();
            return self.stream_failed(error).await;
        };
        if let Some(served_by) = &reply.served_by
            && link.leader_moved(served_by)
        {
            self.client.learn_leader(&self.key, served_by);
            self.draining = true;
        }
        self.waiting_since = Instant::now();
        self.progress = Progress::default();
        self.last_failure = None;
        let stored = Stored {
            base_offset: reply.base_offset,
            timestamp_us: reply.base_timestamp_us,
            epoch: reply.leader_epoch,
        };
        sent.context.span.record("tries", sent.tries);
        let answer = Ok(Some(stored));
        self.lane.answer(&sent.context, sent.messages, answer);
        self.lane.shared.spare.give(sent.into_batch());
    }

    /// Handles the end of the stream. `error` refers to the oldest unacknowledged batch.
    async fn stream_failed(&mut self, error: ClientError) {
        self.link = None;
        let verdict = match ErrorClass::of(&error) {
            // A named producer cannot bump its own epoch to restart its sequence, so it retries unchanged.
            ErrorClass::Gap if !self.lane.shared.options.name.is_empty() => ErrorClass::Transient,
            verdict => verdict,
        };
        match self.flight.stream_failed(verdict, error.outcome()) {
            // Servers may close idle streams.
            RetryDecision::Resend if !self.has_work() => {}
            RetryDecision::Resend => self.pause(error).await,
            RetryDecision::Stored(sent) => self.lane.answer(&sent.context, sent.messages, Ok(None)),
            RetryDecision::GiveUp if verdict == ErrorClass::Fatal => self.end(&error),
            RetryDecision::GiveUp => {
                if !self.split_smaller(&error) && !self.has_shrunk(&error).await {
                    self.give_up(&error);
                }
            }
        }
    }

    /// Handles a failure to get a producer id or to open a stream.
    async fn setup_failed(&mut self, error: ClientError) {
        match ErrorClass::of(&error) {
            ErrorClass::Fatal => self.end(&error),
            ErrorClass::Refused if self.has_shrunk(&error).await => {}
            ErrorClass::Refused => self.give_up(&error),
            _ => self.pause(error).await,
        }
    }

    /// Records the error for routing, and backs off before the next attempt.
    async fn pause(&mut self, error: ClientError) {
        self.client.learn_from(&self.plan, &error);
        let pause = self
            .client
            .prepare_next(&self.plan, &error, &mut self.progress);
        self.last_failure = Some(self.progress.in_the_end(error));
        self.until_deadline(sleep(pause)).await;
    }

    /// Stops the whole producer and fails all batches of this partition.
    fn end(&mut self, error: &ClientError) {
        let shared = &self.lane.shared;
        let ended = error.clone().about(error.attempts(), Outcome::NotSent);
        let _ = shared.ended.set(ended);
        while !self.flight.is_empty() {
            self.fail_sent(error);
        }
        self.fail_all_unsent(error);
    }

    fn fail_all_unsent(&self, error: &ClientError) {
        while self.lane.first_deadline().is_some() {
            self.fail_unsent(error);
        }
    }

    /// Fails the oldest batch and those that depend on it. With `stop_at_failure`, stops the producer.
    fn give_up(&mut self, error: &ClientError) {
        let stops = self.lane.shared.options.stop_at_failure;
        match (stops, self.flight.is_empty()) {
            (true, _) => self.end(error),
            (false, true) => self.fail_unsent(error),
            (false, false) => self.fail_sent(error),
        }
    }

    /// Fails the oldest in-flight batch and, if that one is in doubt, the sequenced batches sent after it.
    fn fail_sent(&mut self, error: &ClientError) {
        // Drop the stream, so that its outstanding replies are not matched to later batches.
        self.link = None;
        for sent in self.flight.give_up() {
            let InFlightBatch {
                tries,
                context: cargo,
                ..
            } = &sent;
            let error = error.clone().about(*tries, sent.outcome());
            self.lane.answer(cargo, sent.messages, Err(error.into()));
        }
    }

    /// Fails the oldest queued batch.
    fn fail_unsent(&self, error: &ClientError) {
        if let Some(batch) = self.lane.take_oldest() {
            let error = error.clone().about(error.attempts(), Outcome::NotSent);
            let messages = batch.builder.count();
            self.lane.answer(&batch.load, messages, Err(error.into()));
        }
    }

    fn fail_all(&mut self, error: &ProduceError) {
        self.link = None;
        while !self.flight.is_empty() {
            for sent in self.flight.give_up() {
                let answer = Err(error.clone());
                self.lane.answer(&sent.context, sent.messages, answer);
            }
        }
    }

    /// The error for messages that timed out. Prefers the last failure or the quota, which explain more than a bare timeout.
    fn delivery_timeout_error(&self) -> ClientError {
        self.last_failure
            .clone()
            .or_else(|| self.lane.shared.throttle.timeout_error())
            .unwrap_or_else(|| ClientError::timed_out(""))
    }
}

impl Drop for PartitionSender {
    /// Fails pending deliveries, so that no caller hangs if the runtime shuts down.
    fn drop(&mut self) {
        self.lane.abandon();
        self.router.lane_ended(&self.lane);
    }
}

/// Builds a batch with the next sequence number and adds it to the in-flight batches.
fn take(lane: &Accumulator, flight: &mut InFlightBatches<BatchContext>, batch: PendingBatch) {
    let messages = batch.builder.count();
    let bytes = batch.builder.len_bytes();
    batch.load.span.record("messages", messages);
    batch.load.span.record("bytes", bytes);
    if let Err((load, error)) = flight.add(batch.builder, batch.load) {
        lane.answer(&load, messages, Err(error.into()));
    }
}
