//! The sender task of one partition: sends its batches to the leader and reports their results.
//!
//! The task owns the stream and the in-flight batches, and carries out the decisions of [`InFlightBatches`]. Every wait ends by the
//! deadline of the oldest message, so that each message gets its result within the delivery timeout.

use super::accumulator::{Accumulator, BatchContext, PendingBatch};
use super::ack::StoredAt;
use super::identity::ProducerIdentity;
use super::in_flight::{ErrorClass, InFlightBatch, InFlightBatches, RetryDecision, SendWindow};
use super::router::Router;
use super::stream::{self, BatchStream, Reply};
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
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Replaces `STREAM_IDLE_TIMEOUT` when the client has few free stream slots. With none free, an idle stream gives up its slot at once,
/// and a busy one when it is this old.
const MIN_STREAM_HOLD: Duration = Duration::from_millis(100);
/// Below this many free stream slots, idle streams are closed early.
const LOW_FREE_STREAM_SLOTS: usize = 16;
/// The timeout of a step when no message is waiting.
const NO_DEADLINE_WAIT: Duration = Duration::from_secs(3600);

struct PartitionSender {
    router: Arc<Router>,
    accumulator: Arc<Accumulator>,
    client: Client,
    key: PartitionKey,
    call_plan: Plan,
    in_flight: InFlightBatches<BatchContext>,
    stream: Option<BatchStream>,
    /// Send no more batches on this stream: the leader moved, the topic was re-created, or the client is out of stream slots.
    draining: bool,
    /// When the wait for the next reply began. Lies in the future while the node throttles the producer.
    waiting_since: Instant,
    /// Retry state since the last acknowledgement.
    retry_state: Progress,
    last_failure: Option<ClientError>,
}

enum Step {
    Exit,
    Reroute,
    Idle,
    InitProducerId(Option<ProducerIdentity>),
    OpenStream,
    SendAndReceive,
}

/// Runs until the accumulator is closed and all its batches have a result, or have moved to a re-created topic.
pub(super) async fn run(router: Arc<Router>, accumulator: Arc<Accumulator>) {
    let mut courier = PartitionSender::new(router, accumulator);
    loop {
        courier.fail_expired_batches();
        match courier.next_step() {
            Step::Exit => return,
            Step::Reroute => {
                let unsent = courier.drain_all_batches();
                return courier.router.reroute(&courier.accumulator, unsent);
            }
            Step::Idle => {
                courier.accumulator.shared.spare.clear();
                courier.accumulator.wake_sender.notified().await;
            }
            Step::InitProducerId(last) => courier.acquire_identity(last).await,
            Step::OpenStream => courier.open_stream().await,
            Step::SendAndReceive => courier.send_and_receive().await,
        }
    }
}

impl PartitionSender {
    fn new(router: Arc<Router>, accumulator: Arc<Accumulator>) -> PartitionSender {
        let (options, client) = (&accumulator.shared.options, &accumulator.shared.client);
        let key = partition_key(&accumulator.shared.topic, accumulator.partition);
        let repeats = options.guarantee != Guarantee::AtMostOnce;
        // Without retries, one batch in flight limits a lost reply to that batch.
        let most = if repeats { options.in_flight } else { 1 };
        PartitionSender {
            client: client.clone(),
            call_plan: stream::leader_call_plan(&key),
            in_flight: InFlightBatches::new(options.guarantee.is_idempotent(), repeats, most),
            stream: None,
            draining: false,
            waiting_since: Instant::now(),
            retry_state: Progress::default(),
            last_failure: None,
            key,
            router,
            accumulator,
        }
    }

    fn next_step(&self) -> Step {
        let has_work = self.has_work();
        match (&self.stream, has_work) {
            (_, false) if self.accumulator.is_drained() => Step::Exit,
            _ if self.accumulator.is_retired() && !self.in_flight.awaits_reply() => Step::Reroute,
            (None, false) => Step::Idle,
            _ => match (self.in_flight.wants_identity(), &self.stream) {
                (Some(last), _) if has_work => Step::InitProducerId(last),
                (_, None) => Step::OpenStream,
                (_, Some(_)) => Step::SendAndReceive,
            },
        }
    }

    fn has_work(&self) -> bool {
        !self.in_flight.is_empty() || self.accumulator.first_deadline().is_some()
    }

    /// Fails the batches whose delivery timeout has passed, and all unsent ones if the producer has stopped.
    fn fail_expired_batches(&mut self) {
        let now = Instant::now();
        while self.first_deadline().is_some_and(|first| first <= now) {
            let error = self.delivery_timeout_error();
            self.fail_oldest_batch(&error);
        }
        // A failure in another partition may have stopped the producer while messages were being added to this one.
        if let Some(ended) = self.accumulator.shared.ended.get() {
            self.fail_all_unsent(ended);
        }
    }

    /// The delivery deadline of the oldest message, in flight or queued.
    fn first_deadline(&self) -> Option<Instant> {
        self.in_flight_deadline()
            .or_else(|| self.accumulator.first_deadline())
    }

    fn in_flight_deadline(&self) -> Option<Instant> {
        let deadline = self.in_flight.oldest()?.context.deadline;
        Some(self.accumulator.shared.throttle.instant_of(deadline))
    }

    /// Runs `step` until the oldest message's deadline. `None` on timeout.
    async fn until_deadline<F: Future>(&self, step: F) -> Option<F::Output> {
        let deadline = self.first_deadline();
        let deadline = deadline.unwrap_or_else(|| Instant::now() + NO_DEADLINE_WAIT);
        timeout_at(deadline, step).await.ok()
    }

    async fn acquire_identity(&mut self, last: Option<ProducerIdentity>) {
        let asked = self
            .until_deadline(
                self.accumulator
                    .shared
                    .identity(self.accumulator.partition, last),
            )
            .await;
        match asked {
            Some(Ok(who)) => {
                if let Err(error) = self.in_flight.set_identity(who) {
                    self.fail_all(&ProduceError::Message(error));
                }
            }
            Some(Err(error)) => self.on_setup_failed(error).await,
            None => {}
        }
    }

    async fn open_stream(&mut self) {
        let most = self.accumulator.shared.options.in_flight;
        let opening = BatchStream::open(
            &self.client,
            &self.key,
            most,
            &self.call_plan,
            &self.retry_state,
        );
        match self.until_deadline(opening).await {
            Some(Ok(link)) if link.topic_id != 0 && link.topic_id != self.accumulator.topic_id => {
                let retired = self.is_topic_recreated(Some(link.topic_id)).await;
                if !retired {
                    self.back_off(link.topic_recreated_error()).await;
                }
            }
            Some(Ok(link)) => {
                self.stream = Some(link);
                self.draining = false;
                self.waiting_since = Instant::now();
            }
            Some(Err(error)) => self.on_setup_failed(error).await,
            None => {}
        }
    }

    /// Checks with the cluster whether the topic was re-created, which retires this accumulator.
    async fn is_topic_recreated(&self, seen: Option<u64>) -> bool {
        if !self.accumulator.is_retired() {
            self.until_deadline(self.router.refresh(seen)).await;
        }
        self.accumulator.is_retired()
    }

    /// Whether the error comes from a topic that was re-created with fewer partitions.
    async fn is_partition_gone(&self, error: &ClientError) -> bool {
        error.reason() == Some("PARTITION_NOT_FOUND") && self.is_topic_recreated(None).await
    }

    /// Removes all in-flight and queued batches, oldest first.
    fn drain_all_batches(&mut self) -> Vec<rebatch::UnsentBatch> {
        let mut unsent = self.in_flight.drain_and_rewind();
        unsent.extend(self.accumulator.take_unsent());
        unsent
    }

    /// After `BATCH_TOO_LARGE`, lowers the batch size and splits the waiting batches. Returns false if the refused batch has
    /// only one message, or if an earlier attempt may have stored it.
    fn split_oversized_batches(&mut self, error: &ClientError) -> bool {
        let (Some("BATCH_TOO_LARGE"), Some(oldest)) = (error.reason(), self.in_flight.oldest())
        else {
            return false;
        };
        if oldest.message_count == 1 || oldest.outcome() == Outcome::Unknown {
            return false;
        }
        let refused = oldest.len_bytes();
        let limit = error
            .limit()
            .filter(|limit| *limit < refused)
            .unwrap_or(refused / 2);
        self.accumulator
            .shared
            .batch_bytes
            .fetch_min(limit, Ordering::Relaxed);
        let mut pieces = VecDeque::new();
        for batch in self.drain_all_batches() {
            let accumulator = &*self.accumulator;
            rebatch::split_and_route(
                accumulator,
                batch,
                |_| Ok(accumulator),
                |_, piece| pieces.push_back(piece),
            );
        }
        self.accumulator.put_back(pieces);
        true
    }

    /// Sends the batches that are ready, then waits for a reply, a server failure, new messages or a timer.
    async fn send_and_receive(&mut self) {
        self.send_ready();
        let timer = self.next_timer();
        let Some(link) = &mut self.stream else {
            return;
        };
        let server = Arc::clone(&link.address);
        let may_resend = self.in_flight.awaits_reply()
            && self.accumulator.shared.options.guarantee != Guarantee::AtMostOnce;
        tokio::select! {
            biased;
            answer = link.next_reply() => match answer {
                Ok(Reply::Stored(stored)) => self.on_acknowledged(&stored).await,
                Ok(Reply::Throttled(notice)) => self.on_throttled(notice),
                Err(error) => self.on_stream_failed(error).await,
            },
            error = self.client.server_down(&server, self.waiting_since), if may_resend => {
                self.on_stream_failed(error).await;
            }
            () = self.accumulator.wake_sender.notified() => {}
            () = sleep_until(timer) => self.check_stream_timeout().await,
        }
    }

    fn send_ready(&mut self) {
        let Some(link) = &self.stream else {
            return;
        };
        if self.client.free_stream_places() == 0
            && (!self.has_work() || link.opened_at.elapsed() >= MIN_STREAM_HOLD)
        {
            self.draining = true;
        }
        self.draining |= self.accumulator.is_retired();
        let was_idle = !self.in_flight.awaits_reply();
        while !self.draining {
            while let Some(batch) = self.in_flight.next_for_stream(link.window_bytes) {
                link.send(batch);
            }
            let next = match self.in_flight.send_window() {
                SendWindow::SendNow => {
                    let idle = self.in_flight.is_empty();
                    self.accumulator.next_batch(Instant::now(), idle)
                }
                // Only a full batch is prepared ahead; the open one keeps accumulating.
                SendWindow::BuildAhead => self.accumulator.next_ready_batch(),
                SendWindow::Full => None,
            };
            let Some(batch) = next else {
                break;
            };
            move_to_in_flight(&self.accumulator, &mut self.in_flight, batch);
        }
        if was_idle && self.in_flight.awaits_reply() {
            self.waiting_since = Instant::now();
        }
        if self.draining && !self.in_flight.awaits_reply() {
            self.stream = None;
        }
    }

    /// The earliest of the delivery deadline, the end of the linger and the stream's timeout.
    fn next_timer(&self) -> Instant {
        let silence = self.stream_timeout();
        let deadline = self.in_flight_deadline();
        let due = match self.in_flight.send_window() {
            SendWindow::SendNow if !self.draining => self.accumulator.linger_deadline(),
            _ => self.accumulator.first_deadline(),
        };
        let first = deadline.into_iter().chain(due).min();
        first.map_or(self.waiting_since + silence, |first| {
            first.min(self.waiting_since + silence)
        })
    }

    /// How long the stream may go without a reply before it is closed.
    fn stream_timeout(&self) -> Duration {
        if self.in_flight.awaits_reply() {
            self.client.options().attempt_timeout
        } else if self.client.free_stream_places() < LOW_FREE_STREAM_SLOTS {
            MIN_STREAM_HOLD
        } else {
            STREAM_IDLE_TIMEOUT
        }
    }

    /// Closes the stream if a reply is overdue or the stream has been idle too long.
    async fn check_stream_timeout(&mut self) {
        let Some(link) = &self.stream else {
            return;
        };
        if self.waiting_since.elapsed() < self.stream_timeout() {
            return;
        }
        if self.in_flight.awaits_reply() {
            let error = link.timeout_error();
            self.on_stream_failed(error).await;
        } else {
            self.stream = None;
        }
    }

    /// Handles a quota notice. The announced wait does not count towards the stream's timeout.
    fn on_throttled(&mut self, notice: v1::SendStreamThrottled) {
        self.waiting_since = Instant::now() + Duration::from_millis(notice.wait_ms.into());
        self.last_failure = None;
        let throttle = &self.accumulator.shared.throttle;
        throttle.record_pause(self.waiting_since, notice.quota_bytes_per_second);
    }

    async fn on_acknowledged(&mut self, reply: &v1::SendResponse) {
        let Some(link) = &mut self.stream else {
            return;
        };
        let Some(sent) = self.in_flight.pop_acknowledged() else {
            let error = link.unexpected_reply_error();
            return self.on_stream_failed(error).await;
        };
        if let Some(served_by) = &reply.served_by
            && link.leader_moved(served_by)
        {
            self.client.learn_leader(&self.key, served_by);
            self.draining = true;
        }
        self.waiting_since = Instant::now();
        self.retry_state = Progress::default();
        self.last_failure = None;
        let stored = StoredAt {
            base_offset: reply.base_offset,
            timestamp_us: reply.base_timestamp_us,
            epoch: reply.leader_epoch,
        };
        sent.context.span.record("tries", sent.attempts);
        let answer = Ok(Some(stored));
        self.accumulator
            .complete_batch(&sent.context, sent.message_count, answer);
        self.accumulator.shared.spare.recycle(sent.into_batch());
    }

    /// Handles the end of the stream. `error` refers to the oldest unacknowledged batch.
    async fn on_stream_failed(&mut self, error: ClientError) {
        self.stream = None;
        let verdict = match ErrorClass::of(&error) {
            // A named producer cannot bump its own epoch to restart its sequence, so it retries unchanged.
            ErrorClass::SequenceGap if !self.accumulator.shared.options.name.is_empty() => {
                ErrorClass::Transient
            }
            verdict => verdict,
        };
        match self.in_flight.stream_failed(verdict, error.outcome()) {
            // Servers may close idle streams.
            RetryDecision::Resend if !self.has_work() => {}
            RetryDecision::Resend => self.back_off(error).await,
            RetryDecision::AlreadyStored(sent) => {
                self.accumulator
                    .complete_batch(&sent.context, sent.message_count, Ok(None))
            }
            RetryDecision::GiveUp if verdict == ErrorClass::Fatal => self.stop_producer(&error),
            RetryDecision::GiveUp => {
                if !self.split_oversized_batches(&error) && !self.is_partition_gone(&error).await {
                    self.fail_oldest_batch(&error);
                }
            }
        }
    }

    /// Handles a failure to get a producer id or to open a stream.
    async fn on_setup_failed(&mut self, error: ClientError) {
        match ErrorClass::of(&error) {
            ErrorClass::Fatal => self.stop_producer(&error),
            ErrorClass::NonRetriable if self.is_partition_gone(&error).await => {}
            ErrorClass::NonRetriable => self.fail_oldest_batch(&error),
            _ => self.back_off(error).await,
        }
    }

    /// Records the error for routing, and backs off before the next attempt.
    async fn back_off(&mut self, error: ClientError) {
        self.client.learn_from(&self.call_plan, &error);
        let pause = self
            .client
            .prepare_next(&self.call_plan, &error, &mut self.retry_state);
        self.last_failure = Some(self.retry_state.in_the_end(error));
        self.until_deadline(sleep(pause)).await;
    }

    /// Stops the whole producer and fails all batches of this partition.
    fn stop_producer(&mut self, error: &ClientError) {
        let shared = &self.accumulator.shared;
        let ended = error.clone().about(error.attempts(), Outcome::NotSent);
        let _ = shared.ended.set(ended);
        while !self.in_flight.is_empty() {
            self.fail_oldest_in_flight(error);
        }
        self.fail_all_unsent(error);
    }

    fn fail_all_unsent(&self, error: &ClientError) {
        while self.accumulator.first_deadline().is_some() {
            self.fail_oldest_unsent(error);
        }
    }

    /// Fails the oldest batch and those that depend on it. With `stop_at_failure`, stops the producer.
    fn fail_oldest_batch(&mut self, error: &ClientError) {
        let stops = self.accumulator.shared.options.stop_at_failure;
        match (stops, self.in_flight.is_empty()) {
            (true, _) => self.stop_producer(error),
            (false, true) => self.fail_oldest_unsent(error),
            (false, false) => self.fail_oldest_in_flight(error),
        }
    }

    /// Fails the oldest in-flight batch and, if that one is in doubt, the sequenced batches sent after it.
    fn fail_oldest_in_flight(&mut self, error: &ClientError) {
        // Drop the stream, so that its outstanding replies are not matched to later batches.
        self.stream = None;
        for sent in self.in_flight.remove_failed() {
            let InFlightBatch {
                attempts: tries,
                context: cargo,
                ..
            } = &sent;
            let error = error.clone().about(*tries, sent.outcome());
            self.accumulator
                .complete_batch(cargo, sent.message_count, Err(error.into()));
        }
    }

    fn fail_oldest_unsent(&self, error: &ClientError) {
        if let Some(batch) = self.accumulator.take_oldest() {
            let error = error.clone().about(error.attempts(), Outcome::NotSent);
            let messages = batch.builder.count();
            self.accumulator
                .complete_batch(&batch.context, messages, Err(error.into()));
        }
    }

    fn fail_all(&mut self, error: &ProduceError) {
        self.stream = None;
        while !self.in_flight.is_empty() {
            for sent in self.in_flight.remove_failed() {
                let answer = Err(error.clone());
                self.accumulator
                    .complete_batch(&sent.context, sent.message_count, answer);
            }
        }
    }

    /// The error for messages that timed out. Prefers the last failure or the quota, which explain more than a bare timeout.
    fn delivery_timeout_error(&self) -> ClientError {
        self.last_failure
            .clone()
            .or_else(|| self.accumulator.shared.throttle.timeout_error())
            .unwrap_or_else(|| ClientError::timed_out(""))
    }
}

impl Drop for PartitionSender {
    /// Fails pending deliveries, so that no caller hangs if the runtime shuts down.
    fn drop(&mut self) {
        self.accumulator.abandon();
        self.router.on_sender_ended(&self.accumulator);
    }
}

/// Builds a batch with the next sequence number and adds it to the in-flight batches.
fn move_to_in_flight(
    accumulator: &Accumulator,
    flight: &mut InFlightBatches<BatchContext>,
    batch: PendingBatch,
) {
    let messages = batch.builder.count();
    let bytes = batch.builder.len_bytes();
    batch.context.span.record("messages", messages);
    batch.context.span.record("bytes", bytes);
    if let Err((load, error)) = flight.add(batch.builder, batch.context) {
        accumulator.complete_batch(&load, messages, Err(error.into()));
    }
}
