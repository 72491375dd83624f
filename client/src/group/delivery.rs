//! Delivers messages from the readers to the caller, in order within each partition, and dead-letters those that have used up
//! their deliveries.
//!
//! All of this runs inside `next` and may be cancelled with it. Replies already received are kept.

use super::delivery_count;
use super::error::GroupError;
use super::owned_partition::{OwnedPartition, ReadState};
use super::received::{BufferedReply, Received};
use super::{GroupConsumer, MAX_BATCH_WITH_DEAD_LETTERS};
use crate::client::Position;
use crate::consumer::{ConsumeError, ReaderEvent, unbounded_assignment};
use crate::partition::TopicPartition;
use futures_util::FutureExt;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// Back-off after a transient failure. A change of assignment ends it early.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// The dead-letter reason when no handler error is known, because the deliveries were counted by an earlier owner.
const CRASH_REASON: &str = "the process that handled it ended";

impl GroupConsumer {
    /// Returns the next message if one is ready. Otherwise waits for one event, or until `until`, and returns `None`.
    pub(super) async fn try_next(
        &mut self,
        until: Option<Instant>,
    ) -> Result<Option<Received>, GroupError> {
        let error = match self.prepare_or_wait(until).await {
            Ok(true) => return Ok(self.deliver()),
            Ok(false) => return Ok(None),
            Err(error) => error,
        };
        if !error.is_transient() && !is_commit_refused(&error) {
            return Err(error);
        }
        tracing::warn!(group = %self.group, %error, "trying again");
        self.options.events.trouble(&error);
        self.needs_reconcile = true;
        // Continue after the pause or a change of assignment, whichever is first.
        let _ = timeout(RETRY_BACKOFF, self.member_state.changed()).await;
        Ok(None)
    }

    /// Applies assignment changes and required commits. Returns true if a message is ready; otherwise waits for one event.
    async fn prepare_or_wait(&mut self, until: Option<Instant>) -> Result<bool, GroupError> {
        self.reconcile().await?;
        if self.has_uncommitted_start {
            self.commits.flush().await?;
            self.has_uncommitted_start = false;
        }
        if self.delivery_queue.slice_expired() {
            self.rotate_partitions()?;
        }
        if self.prepare_delivery().await? {
            return Ok(true);
        }
        self.wait_for_event(until).await?;
        Ok(false)
    }

    /// Ends the current partition's time slice, and queues it after all partitions that have a reply ready.
    fn rotate_partitions(&mut self) -> Result<(), GroupError> {
        self.resume_backed_off_partitions();
        while let Some((partition, read)) = self.readers.next().now_or_never() {
            self.handle_reader_event(partition, read)?;
        }
        self.delivery_queue.rotate();
        Ok(())
    }

    /// Waits for a reply, a change of membership state, a partition's retry time, or `until`.
    async fn wait_for_event(&mut self, until: Option<Instant>) -> Result<(), GroupError> {
        let due = self.owned.values().filter_map(OwnedPartition::resumes_at);
        let due = due.chain(until).min();
        let until_due = async {
            match due {
                Some(due) => sleep_until(due).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            (partition, read) = self.readers.next() => self.handle_reader_event(partition, read),
            _ = self.member_state.changed() => {
                self.needs_reconcile = true;
                Ok(())
            }
            () = until_due => {
                self.resume_backed_off_partitions();
                Ok(())
            }
        }
    }

    fn handle_reader_event(
        &mut self,
        partition: TopicPartition,
        read: ReaderEvent,
    ) -> Result<(), GroupError> {
        let (ReaderEvent::Reply(reply, turn), Some(held)) = (read, self.owned.get_mut(&partition))
        else {
            return Ok(());
        };
        let mut fetched = match reply {
            Ok(fetched) => fetched,
            Err(ConsumeError::Replaced { .. }) => {
                // The coordinator sees the re-creation too, and will send an assignment with the new topic id.
                held.state = ReadState::BackingOffUntil(Instant::now() + self.options.retry_after);
                return Ok(());
            }
            Err(error) => {
                if !error.is_transient() {
                    // The reader has stopped. Restart it later, in case the caller continues after the error.
                    held.state =
                        ReadState::BackingOffUntil(Instant::now() + self.options.retry_after);
                }
                return Err(GroupError::Read { partition, error });
            }
        };
        if let Some(ends) = &self.stop_offsets {
            let end = ends.get(&partition).copied().unwrap_or(0);
            fetched.truncate_at(end);
            if fetched.next_offset >= end {
                self.readers.stop(&partition);
            }
        }
        if held.next_offset.is_none() {
            // The first reply resolves the start position of a partition without a committed offset.
            let start = fetched.requested_range().start;
            let ids = (held.topic_id, held.partition_id);
            *held = OwnedPartition::new(
                ids,
                held.start_position,
                Some(start),
                delivery_count::CommitMetadata::default(),
            );
            self.commits.start_tracking(
                &partition,
                start,
                delivery_count::CommitMetadata::default(),
                false,
            );
            // Commit the start before delivering, or a successor would resolve it against a longer log and skip messages.
            self.has_uncommitted_start |= self.options.start != Position::First;
        }
        if let Some(since_us) = fetched.since_us {
            held.since_us = Some(since_us);
            self.commits.set_since(&partition, since_us);
        }
        if fetched.skipped > 0 {
            let next = fetched.next_offset;
            held.next_offset = Some(next);
            self.skipped_offsets += fetched.skipped;
            self.commits.finish_up_to(
                &partition,
                next,
                held.delivery_counter.metadata_while_owned(next),
            );
            let gone = next - fetched.skipped..next;
            self.options.events.skipped(&partition, gone);
        }
        if !fetched.batches().is_empty() {
            let generation = self.commits.generation();
            self.delivery_queue
                .add(BufferedReply::new(partition, generation, fetched, turn));
        } else if held.next_offset < Some(fetched.next_offset) {
            // Only markers, aborted messages and removed offsets: they are finished when the messages before them are.
            let is_idle = held.delivered_end_offset.is_none();
            held.next_offset = Some(fetched.next_offset);
            held.delivered_end_offset = held.next_offset;
            if is_idle && self.options.commit_every.is_some() {
                super::finish_delivered(&self.commits, &partition, held);
            }
        }
        Ok(())
    }

    /// Whether a message is ready for delivery. First dead-letters messages that have reached `max_deliveries`, and commits
    /// delivery counts where needed.
    async fn prepare_delivery(&mut self) -> Result<bool, GroupError> {
        loop {
            let Some(message) = self.delivery_queue.peek() else {
                return Ok(false);
            };
            let Some(held) = self.owned.get_mut(&message.partition) else {
                let partition = message.partition.clone();
                self.delivery_queue.forget(&partition);
                continue;
            };
            let Some(office) = &mut self.dead_letter_producer else {
                return Ok(true);
            };
            let (partition, offset) = (&message.partition, message.offset);
            let tries = held.delivery_counter.count_of(offset);
            if tries < office.max_deliveries {
                // Commit the count first, so that the next owner sees it if this message crashes the process.
                let note = held.delivery_counter.metadata_before_delivery(offset);
                if let Some(note) = note {
                    self.commits.finish_up_to(partition, offset, note);
                }
                if note.is_some()
                    || self.commits.uncommitted_count(partition) >= MAX_BATCH_WITH_DEAD_LETTERS
                {
                    self.commits.flush().await?;
                }
                return Ok(true);
            }
            let mut message = message.clone();
            message.deliveries = tries;
            let why = held.failure_reason.as_deref().unwrap_or(CRASH_REASON);
            office.store_copy(&message, why).await?;
            self.options.events.gave_up(&message, why);
            (held.next_offset, held.failure_reason) = (Some(message.next_offset), None);
            let note = held
                .delivery_counter
                .metadata_while_owned(message.next_offset);
            self.commits
                .finish_up_to(&message.partition, message.next_offset, note);
            self.delivery_queue.pop();
        }
    }

    fn deliver(&mut self) -> Option<Received> {
        let mut message = self.delivery_queue.pop()?;
        let held = self.owned.get_mut(&message.partition)?;
        message.deliveries = held.delivery_counter.record_delivery(message.offset);
        self.last_delivered_partition = Some(message.partition.clone());
        self.handling_since.set(Some(Instant::now()));
        self.mark_delivered(&message);
        Some(message)
    }

    pub(super) fn mark_delivered(&mut self, message: &Received) {
        if let Some(held) = self.owned.get_mut(&message.partition) {
            held.next_offset = Some(message.next_offset);
            held.delivered_end_offset = held.next_offset;
        }
    }

    pub(super) fn must_deliver_alone(&self, message: &Received) -> bool {
        let held = self.owned.get(&message.partition);
        held.is_some_and(|held| held.delivery_counter.must_deliver_alone(message.offset))
    }

    pub(super) fn stop_reading(&mut self, partition: &TopicPartition) {
        self.readers.stop(partition);
        self.delivery_queue.forget(partition);
    }

    /// Starts the partition's reader at the next undelivered message.
    pub(super) fn start_reading(&mut self, partition: &TopicPartition) {
        let Some(held) = self.owned.get_mut(partition) else {
            return;
        };
        held.state = ReadState::Reading;
        let from = held
            .next_offset
            .map_or(held.start_position, Position::Offset);
        let (ids, on_trimmed) = ((held.topic_id, held.partition_id), self.options.on_trimmed);
        self.readers.start(unbounded_assignment(
            partition.clone(),
            ids,
            from,
            on_trimmed,
            held.since_us,
        ));
    }

    fn resume_backed_off_partitions(&mut self) {
        let now = Instant::now();
        let is_due = |(partition, held): (&TopicPartition, &OwnedPartition)| {
            held.resumes_at()
                .is_some_and(|due| due <= now)
                .then(|| partition.clone())
        };
        let due: Vec<TopicPartition> = self.owned.iter().filter_map(is_due).collect();
        due.iter()
            .for_each(|partition| self.start_reading(partition));
    }
}

/// Whether the coordinator refused a commit. That usually means a rebalance, which the next assignment check handles.
fn is_commit_refused(error: &GroupError) -> bool {
    matches!(error, GroupError::NotCommitted { .. })
}
