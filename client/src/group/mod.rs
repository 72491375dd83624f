//! Reads topics together with the other members of a group.
//!
//! A consumer group assigns each partition to one member and stores its committed offset. Rebalancing is cooperative:
//! partitions that do not move are read without a pause.
//!
//! # Finished messages
//!
//! Only finished messages are committed. After a crash, everything after the last commit is redelivered, so delivery is *at
//! least once*. A message is finished
//!
//! * when the next one is requested from [`GroupConsumer::next`], [`GroupConsumer::next_batch`] or the stream, unless
//!   `commit_every` is off;
//! * by [`GroupConsumer::done`], [`GroupConsumer::commit`] or [`GroupConsumer::commit_offsets`];
//! * when a later message of its partition is reported as failed or abandoned, unless `commit_every` is off;
//! * in [`GroupConsumer::run`], when the handler returns `Ok`;
//! * when it has been stored in the dead-letter topic.
//!
//! Closing or dropping the consumer does *not* finish the current message. To process several messages concurrently, turn
//! `commit_every` off and commit manually with [`GroupConsumer::commit_offsets`].
//!
//! # Tasks
//!
//! Assignment changes and callbacks run inside `next`, on the caller's task, never while a message is being handled.
//! Heartbeats and auto-commits run in background tasks. A rebalance therefore waits for the message being handled, for at most
//! `max_handling`.

mod admin;
mod assignment;
mod commits;
mod dead_letters;
mod delivery;
mod delivery_count;
mod delivery_queue;
mod error;
mod events;
mod options;
mod owned_partition;
mod received;
mod session;
mod starts;
mod transactional;

pub use admin::{Groups, SeekGroup, ShiftGroup};
pub use dead_letters::{DEAD_LETTER_HEADERS, DeadLetters, is_dead_letter_header};
pub use error::GroupError;
pub use events::{GroupEvents, Revoked};
pub use options::GroupOptions;
pub use received::Received;

use crate::client::Client;
use crate::consumer::{ConsumeError, ReadOptions, Readers};
use crate::partition::TopicPartition;
use commits::OffsetCommitter;
use dead_letters::DeadLetterProducer;
use delivery_count::MAX_UNCOMMITTED_DELIVERIES;
use delivery_queue::DeliveryQueue;
use futures_util::{Stream, stream};
use imprint_proto::v1;
use owned_partition::{OwnedPartition, ReadState};
use session::{HandlingSince, MemberState, OwnedPartitions, SessionChannels, SessionConfig};
use starts::StartResolver;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// With a dead-letter topic, the limit on both the batch size and the finished but uncommitted messages. Together they stay
/// within the `MAX_UNCOMMITTED_DELIVERIES` that the next owner examines after a crash.
const MAX_BATCH_WITH_DEAD_LETTERS: u64 = MAX_UNCOMMITTED_DELIVERIES / 2;

/// A member of a consumer group: delivers the messages of its assigned partitions at least once, and commits their offsets.
///
/// Only [finished](crate::group#finished-messages) messages are committed. By default, requesting the next message finishes
/// the previous one.
///
/// Dropping the consumer commits and leaves the group in the background. [`GroupConsumer::close`] waits for both and reports
/// errors.
#[derive(Debug)]
pub struct GroupConsumer {
    client: Client,
    groups: Groups,
    group: Arc<str>,
    member_id: String,
    options: GroupOptions,
    member_state: watch::Receiver<MemberState>,
    owned_partitions_sender: watch::Sender<OwnedPartitions>,
    handling_since: Arc<HandlingSince>,
    commits: Arc<OffsetCommitter>,
    readers: Readers,
    owned: BTreeMap<TopicPartition, OwnedPartition>,
    start_resolver: StartResolver,
    /// Set by [`GroupConsumer::stop_at`].
    stop_offsets: Option<BTreeMap<TopicPartition, u64>>,
    /// The replies that are being delivered.
    delivery_queue: DeliveryQueue,
    last_delivered_partition: Option<TopicPartition>,
    join_count: u64,
    /// Forces `reconcile` to apply the assignment again, even if it has not changed.
    needs_reconcile: bool,
    skipped_offsets: u64,
    /// Whether a newly resolved start offset must be committed before the next delivery.
    has_uncommitted_start: bool,
    dead_letter_producer: Option<DeadLetterProducer>,
    /// The heartbeat and auto-commit tasks. Empty after `close`.
    tasks: Vec<AbortOnDropHandle<()>>,
}

impl Client {
    /// Joins `group`, creating it if necessary, and subscribes to `topics`, which must exist.
    ///
    /// ```no_run
    /// # async fn example(client: imprint_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use imprint_client::GroupOptions;
    ///
    /// let mut group = client.group_consumer("billing", &["orders"], GroupOptions::default()).await?;
    /// loop {
    ///     let message = group.next().await?;
    ///     println!("{}: {:?}", message.offset, message.text());
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`GroupError::CountsNeedCommits`] for contradictory options, and [`GroupError::DeadLetter`] if the dead-letter topic
    /// cannot be looked up. [`GroupError::Call`] with `TOPIC_NOT_FOUND`, `GROUP_LIMIT` or one of the [common
    /// errors](crate::ClientError#common-errors). If the outcome is unknown, the member may have joined, and is removed when
    /// its session times out.
    pub async fn group_consumer(
        &self,
        group: &str,
        topics: &[&str],
        options: GroupOptions,
    ) -> Result<GroupConsumer, GroupError> {
        if options.dead_letters.is_some() && options.commit_every.is_none() {
            return Err(GroupError::CountsNeedCommits);
        }
        let office = match &options.dead_letters {
            Some(letters) => Some(DeadLetterProducer::open(self, group, letters).await?),
            None => None,
        };
        let starts = StartResolver::new(self, topics, options.start).await?;
        let member_id = new_member_id(self);
        let session_ms = options.session_timeout.as_millis();
        let busy = Arc::<HandlingSince>::default();
        let groups = self.groups();
        let member = SessionConfig {
            groups: groups.clone(),
            join_request: v1::JoinGroupRequest {
                host: String::new(),
                group: group.to_owned(),
                member_id: member_id.clone(),
                static_name: options.static_name.clone().unwrap_or_default(),
                topics: topics.iter().map(|&topic| topic.to_owned()).collect(),
                session_timeout_ms: u32::try_from(session_ms).unwrap_or(u32::MAX),
                client: options.name.clone().unwrap_or_else(default_member_name),
            },
            max_handling: options.max_handling,
            handling_since: Arc::clone(&busy),
        };
        let (
            session,
            SessionChannels {
                member_state: share,
                owned_partitions: wishes,
            },
        ) = member.start().await?;
        let mut commits = OffsetCommitter::new(groups.clone(), group, &member_id);
        commits.commits_delivery_counts = office.is_some();
        let commits = Arc::new(commits);
        let mut tasks = vec![AbortOnDropHandle::new(tokio::spawn(session.run()))];
        if let Some(period) = options.commit_every {
            let ticking = tokio::spawn(commits::auto_commit(period, Arc::clone(&commits)));
            tasks.push(AbortOnDropHandle::new(ticking));
        }
        let reading = ReadOptions {
            // Halved because each partition buffers two replies: one being delivered and one prefetched.
            buffer_bytes: options.reading.buffer_bytes / 2,
            ..options.reading.clone()
        };
        Ok(GroupConsumer {
            readers: Readers::new(self.clone(), reading),
            client: self.clone(),
            groups,
            group: Arc::from(group),
            member_id,
            options,
            member_state: share,
            owned_partitions_sender: wishes,
            handling_since: busy,
            commits,
            owned: BTreeMap::new(),
            start_resolver: starts,
            stop_offsets: None,
            delivery_queue: DeliveryQueue::default(),
            last_delivered_partition: None,
            join_count: 1,
            needs_reconcile: true,
            skipped_offsets: 0,
            has_uncommitted_start: false,
            dead_letter_producer: office,
            tasks,
        })
    }
}

/// The default member name: the program's name and process id.
pub(crate) fn default_member_name() -> String {
    let program = std::env::current_exe().ok();
    let program = program.as_ref().and_then(|path| path.file_name());
    let program = program.map(|name| name.to_string_lossy().into_owned());
    format!("{} {}", program.unwrap_or_default(), std::process::id())
}

pub(crate) fn new_member_id(client: &Client) -> String {
    let ambient = &client.options().ambient;
    let id = u128::from(ambient.random_u64()) << 64 | u128::from(ambient.random_u64());
    format!("{id:032x}")
}

impl GroupConsumer {
    /// Waits for the next message. Unless `commit_every` is off, this call finishes the messages delivered before.
    ///
    /// It waits indefinitely for messages, an assignment or an unavailable cluster, and reports transient errors to
    /// [`GroupEvents::trouble`].
    ///
    /// Cancellation safe: no message is lost. However, cancelled calls to the cluster start over, so a very short timeout can
    /// prevent all progress. Use [`next_batch_within`](GroupConsumer::next_batch_within) instead.
    ///
    /// # Errors
    /// Only permanent errors are returned. After [`GroupError::Fenced`] or a refused rejoin, the consumer is unusable. After
    /// [`GroupError::Read`], [`GroupError::DeadLetter`] or another [`GroupError::Call`], the next call tries again, and no
    /// message is skipped.
    pub async fn next(&mut self) -> Result<Received, GroupError> {
        self.finish_last_delivery();
        loop {
            if let Some(message) = self.try_next(None).await? {
                return Ok(message);
            }
        }
    }

    /// Waits for a message, and returns up to `most` that are ready from the same partition, in order. With auto-commit
    /// (`commit_every`), the next call marks all of them as handled.
    ///
    /// # Errors
    /// As for [`next`](GroupConsumer::next).
    pub async fn next_batch(&mut self, most: usize) -> Result<Vec<Received>, GroupError> {
        let first = self.next().await?;
        Ok(self.batch_starting_with(first, most))
    }

    /// Like [`next_batch`](GroupConsumer::next_batch), but returns an empty batch if no message arrives within `patience`. A
    /// rebalance or an unreachable coordinator may make it take longer.
    ///
    /// # Errors
    /// As for [`next`](GroupConsumer::next).
    pub async fn next_batch_within(
        &mut self,
        most: usize,
        patience: Duration,
    ) -> Result<Vec<Received>, GroupError> {
        self.finish_last_delivery();
        let until = Instant::now() + patience;
        loop {
            if let Some(first) = self.try_next(Some(until)).await? {
                return Ok(self.batch_starting_with(first, most));
            }
            if Instant::now() >= until {
                return Ok(Vec::new());
            }
        }
    }

    /// Delivers only messages before these offsets, and none from unlisted partitions. The member keeps partitions that have
    /// reached their end; check [`positions`](GroupConsumer::positions) for progress. Call this before the first message.
    pub fn stop_at(&mut self, ends: impl IntoIterator<Item = (TopicPartition, u64)>) {
        self.stop_offsets = Some(ends.into_iter().collect());
    }

    /// Builds a batch from `first` and the following messages of the same reply.
    fn batch_starting_with(&mut self, first: Received, most: usize) -> Vec<Received> {
        let alone = self.dead_letter_producer.is_some() && self.must_deliver_alone(&first);
        let most = match (alone, &self.dead_letter_producer) {
            (true, _) => 1,
            (false, Some(_)) => most.min(MAX_BATCH_WITH_DEAD_LETTERS as usize),
            (false, None) => most,
        };
        let mut batch = vec![first];
        while batch.len() < most
            && let Some(message) = self.delivery_queue.pop()
        {
            self.mark_delivered(&message);
            batch.push(message);
        }
        batch
    }

    /// The messages as an endless stream. Each item, including an error, is the result of one [`GroupConsumer::next`].
    pub fn stream(&mut self) -> impl Stream<Item = Result<Received, GroupError>> + '_ {
        stream::unfold(self, async |group| {
            let next = group.next().await;
            Some((next, group))
        })
    }

    /// Calls `handler` with each message in turn, until a permanent error occurs.
    ///
    /// A message is finished when the handler returns `Ok`. After an `Err` it is redelivered after `retry_after`, or
    /// dead-lettered once it reaches `max_deliveries`. To stop, drop the future (`tokio::select!` with a signal) and
    /// [`close`](GroupConsumer::close) the consumer; an interrupted message is redelivered.
    ///
    /// # Errors
    /// As for [`next`](GroupConsumer::next). The handler's errors are not returned.
    pub async fn run<H, E>(&mut self, mut handler: H) -> Result<Infallible, GroupError>
    where
        H: AsyncFnMut(&Received) -> Result<(), E>,
        E: fmt::Display,
    {
        loop {
            let message = self.next().await?;
            match handler(&message).await {
                Ok(()) => self.done(),
                Err(error) => self.failed(&message, &error.to_string()),
            }
        }
    }

    /// Marks all delivered messages as finished, so that the next commit includes them.
    pub fn done(&mut self) {
        self.last_delivered_partition = None;
        self.handling_since.set(None);
        for (partition, held) in &mut self.owned {
            finish_delivered(&self.commits, partition, held);
        }
    }

    /// Reports that `message` could not be handled. Earlier messages of the partition count as finished, unless `commit_every`
    /// is off. This one and later ones are redelivered after `retry_after`; at `max_deliveries` this one is dead-lettered
    /// instead.
    pub fn failed(&mut self, message: &Received, why: &str) {
        self.handling_since.set(None);
        let Some(held) = self.owned.get_mut(&message.partition) else {
            return;
        };
        tracing::warn!(partition = %message.partition, offset = message.offset, why, "not handled");
        held.delivery_counter.record_failure(message.offset);
        held.failure_reason = Some(why.to_owned());
        self.redeliver(message);
    }

    /// Like [`failed`](GroupConsumer::failed), but the delivery does not count towards `max_deliveries`. Use it when the
    /// message is not to blame, as when [`lost`](GroupConsumer::lost) interrupted its handler.
    pub fn abandon(&mut self, message: &Received) {
        self.handling_since.set(None);
        if let Some(held) = self.owned.get_mut(&message.partition) {
            held.delivery_counter.undo_delivery(message.offset);
        }
        self.redeliver(message);
    }

    /// Rewinds the partition to `message`, and finishes the messages before it.
    fn redeliver(&mut self, message: &Received) {
        let Some(held) = self.owned.get_mut(&message.partition) else {
            return;
        };
        held.delivered_end_offset = Some(message.offset);
        if self.options.commit_every.is_some() {
            finish_delivered(&self.commits, &message.partition, held);
        }
        held.next_offset = Some(message.offset);
        let tries = held.delivery_counter.count_of(message.offset);
        let gives_up = |office: &DeadLetterProducer| tries >= office.max_deliveries;
        let pause = match self.dead_letter_producer.as_ref().is_some_and(gives_up) {
            true => Duration::ZERO,
            false => self.options.retry_after,
        };
        held.state = ReadState::BackingOffUntil(Instant::now() + pause);
        self.stop_reading(&message.partition);
    }

    /// Marks all delivered messages as finished and commits their offsets now.
    ///
    /// # Errors
    /// [`GroupError::NotCommitted`] names the first refused partition, usually one that was reassigned; others may have been
    /// committed. After [`GroupError::Call`] with an unknown [`outcome`](crate::ClientError::outcome), the offsets may have
    /// been committed. Repeating the call is safe.
    pub async fn commit(&mut self) -> Result<(), GroupError> {
        self.done();
        self.commits.flush().await
    }

    /// Commits the given offsets, each the next one to read: 42 after the message at offset 41. Committed offsets only
    /// advance; to rewind, use `imprint group seek` or [`Groups::seek`] while the partition has no owner.
    ///
    /// # Errors
    /// As for [`commit`](GroupConsumer::commit): some or all of the offsets may have been committed. An offset below the
    /// current one, or for a partition that this member does not hold, is ignored without an error.
    pub async fn commit_offsets(
        &self,
        offsets: &[(TopicPartition, u64)],
    ) -> Result<(), GroupError> {
        self.commits.commit(offsets).await
    }

    /// The partitions that this member owns, each with the next offset to deliver, once that is known.
    pub fn positions(&self) -> impl Iterator<Item = (&TopicPartition, Option<u64>)> {
        self.owned
            .iter()
            .map(|(partition, held)| (partition, held.next_offset))
    }

    /// Whether the member holds its whole assignment and knows of no pending rebalance.
    pub fn is_settled(&self) -> bool {
        let share = self.member_state.borrow();
        !self.needs_reconcile
            && !share.has_pending_partitions
            && share.partitions.len() == self.owned.len()
    }

    /// The number of offsets skipped because they were trimmed before the group had read them.
    pub fn skipped(&self) -> u64 {
        self.skipped_offsets
    }

    /// Pauses a partition until [`resume`](GroupConsumer::resume) or until it is reassigned. The member keeps it.
    ///
    /// # Errors
    /// [`GroupError::Read`] with [`ConsumeError::UnknownPartition`] if this member does not own the partition.
    pub fn pause(&mut self, partition: &TopicPartition) -> Result<(), GroupError> {
        self.owned_partition_mut(partition)?.state = ReadState::Paused;
        self.stop_reading(partition);
        Ok(())
    }

    /// Resumes a paused partition.
    ///
    /// # Errors
    /// [`GroupError::Read`] with [`ConsumeError::UnknownPartition`] if this member does not own the partition.
    pub fn resume(&mut self, partition: &TopicPartition) -> Result<(), GroupError> {
        if self.owned_partition_mut(partition)?.state == ReadState::Paused {
            self.start_reading(partition);
        }
        Ok(())
    }

    /// Makes `next` the partition's next offset to deliver. The committed offset stays until finished messages pass it.
    ///
    /// # Errors
    /// [`GroupError::Read`] with [`ConsumeError::UnknownPartition`] if this member does not own the partition.
    pub fn seek(&mut self, partition: &TopicPartition, next: u64) -> Result<(), GroupError> {
        let held = self.owned_partition_mut(partition)?;
        (held.next_offset, held.delivered_end_offset) = (Some(next), None);
        held.since_us = None;
        match held.state {
            ReadState::Paused => {}
            ReadState::Reading | ReadState::BackingOffUntil(_) => {
                self.stop_reading(partition);
                self.start_reading(partition);
            }
        }
        Ok(())
    }

    /// Commits the finished messages and leaves the group. This does not finish the last delivered message: call
    /// [`done`](GroupConsumer::done) first. A static member does not leave, so that it keeps its assignment if it restarts
    /// within the session timeout.
    ///
    /// # Errors
    /// The final commit or the request to leave failed. As for [`commit`](GroupConsumer::commit), the offsets may have been
    /// committed; uncommitted messages are redelivered. A member that failed to leave is removed when its session times out.
    pub async fn close(mut self) -> Result<(), GroupError> {
        self.take_over_new_topic_partitions().await;
        let all: Vec<TopicPartition> = self.owned.keys().cloned().collect();
        let committed = self.release(all).await;
        self.tasks.clear();
        if self.options.static_name.is_none() {
            let left = self.groups.leave(&self.group, &self.member_id);
            left.await?;
        }
        committed
    }

    /// Finishes the last delivered message or batch, unless commits are manual.
    fn finish_last_delivery(&mut self) {
        if self.options.commit_every.is_some()
            && let Some(partition) = self.last_delivered_partition.take()
            && let Some(held) = self.owned.get_mut(&partition)
        {
            finish_delivered(&self.commits, &partition, held);
        }
        self.handling_since.set(None);
    }

    fn owned_partition_mut(
        &mut self,
        partition: &TopicPartition,
    ) -> Result<&mut OwnedPartition, GroupError> {
        let unknown = ConsumeError::UnknownPartition {
            topic: partition.topic.to_string(),
            partition: partition.partition,
        };
        let unknown = GroupError::Read {
            partition: partition.clone(),
            error: unknown,
        };
        self.owned.get_mut(partition).ok_or(unknown)
    }
}

fn finish_delivered(
    commits: &OffsetCommitter,
    partition: &TopicPartition,
    held: &mut OwnedPartition,
) {
    if let Some(next) = held.delivered_end_offset.take() {
        commits.finish_up_to(
            partition,
            next,
            held.delivery_counter.metadata_while_owned(next),
        );
    }
}

impl Drop for GroupConsumer {
    fn drop(&mut self) {
        if self.tasks.is_empty() {
            return;
        }
        self.tasks.clear();
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        let (commits, groups) = (Arc::clone(&self.commits), self.groups.clone());
        let leaves = self.options.static_name.is_none();
        let (group, member_id) = (Arc::clone(&self.group), self.member_id.clone());
        runtime.spawn(async move {
            // There is no caller to report errors to. If leaving fails, the session times out.
            let _ = commits.flush().await;
            if leaves {
                let _ = groups.leave(&group, &member_id).await;
            }
        });
    }
}
