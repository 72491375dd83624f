//! Applies assignment changes: releases revoked partitions, starts new ones and reports lost ones.
//!
//! Any step may be cancelled with the `next` that runs it. The following call redoes unfinished work, because it compares the
//! assignment with the partitions held again.

use super::GroupConsumer;
use super::commits::since_of;
use super::delivery_count::CommitMetadata;
use super::error::GroupError;
use super::events::Revoked;
use super::owned_partition::OwnedPartition;
use super::session::MemberState;
use super::starts::Start;
use crate::client::Position;
use crate::consumer::{ConsumeError, TopicIds};
use crate::error::{ClientError, Outcome};
use crate::partition::TopicPartition;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::{Instant, sleep_until};
use tonic::Code;

/// The controller's, which no batch of a topic has.
const NO_PARTITION_ID: u64 = 0;

impl GroupConsumer {
    /// Waits until the consumer has applied the current assignment and its session is known to be alive.
    pub(super) async fn reconcile(&mut self) -> Result<(), GroupError> {
        loop {
            if self.needs_reconcile || self.member_state.has_changed().unwrap_or(true) {
                self.needs_reconcile = true;
                let share = self.member_state.borrow_and_update().clone();
                self.apply_assignment(&share).await?;
                self.needs_reconcile = share.has_left;
            }
            if !self.needs_reconcile
                && !self
                    .member_state
                    .borrow()
                    .session_may_have_expired(Instant::now())
            {
                return Ok(());
            }
            // A closed channel needs no handling: the heartbeat task publishes its final error before it ends.
            let _ = self.member_state.changed().await;
            self.needs_reconcile = true;
        }
    }

    async fn apply_assignment(&mut self, share: &MemberState) -> Result<(), GroupError> {
        if let Some(trouble) = &share.transient_error {
            self.options.events.trouble(trouble);
        }
        if share.has_ended(self.join_count) {
            self.join_count = share.join_count;
            self.drop_lost_partitions();
        }
        if let Some(over) = &share.fatal_error {
            return Err(over.clone());
        }
        if share.has_left {
            self.owned_partitions_sender
                .send_modify(|wishes| wishes.rejoin_requests += 1);
            return Ok(());
        }
        let gone = |(partition, held): (&TopicPartition, &OwnedPartition)| {
            let topic_id = share.partitions.get(partition);
            (topic_id != Some(&held.topic_id)).then(|| partition.clone())
        };
        let gone: Vec<TopicPartition> = self.owned.iter().filter_map(gone).collect();
        for partition in &gone {
            if share.partitions.contains_key(partition) {
                // The topic was re-created, so the old offsets must not be committed to it.
                self.commits.stop_tracking(partition);
            }
        }
        if !gone.is_empty()
            && let Err(error) = self.release(gone).await
        {
            // The partitions are released anyway; their next owner starts at the last committed offset.
            self.options.events.trouble(&error);
        }
        self.commits.set_generation(share.generation);
        let new = share.partitions.keys();
        let new = new.filter(|partition| !self.owned.contains_key(*partition));
        self.take_over(new.cloned().collect(), share).await
    }

    /// Takes over assigned partitions that were added to the topic after the member joined, so that the final commit includes
    /// their start offsets. Otherwise the next owner would find messages older than that commit, not recognize the partitions
    /// as new, and could skip those messages.
    pub(super) async fn take_over_new_topic_partitions(&mut self) {
        let share = self.member_state.borrow().clone();
        let is_new =
            |one| self.start_resolver.was_added_after_join(one) && !self.owned.contains_key(one);
        let is_member = !share.has_left && share.fatal_error.is_none();
        if is_member
            && share.partitions.keys().any(is_new)
            && let Err(error) = self.apply_assignment(&share).await
        {
            self.options.events.trouble(&error);
        }
    }

    /// Completes when other members may own this member's partitions: its session has expired, it was fenced, or a
    /// message took longer than [`max_handling`](super::GroupOptions::max_handling). Select it against a long handler, so
    /// that the handler does not run beside its successor. Cancellation safe.
    pub async fn lost(&self) {
        let mut watched = self.member_state.clone();
        loop {
            let expires = {
                let share = watched.borrow_and_update();
                if share.has_ended(self.join_count) || Instant::now() >= share.session_expires_at()
                {
                    return;
                }
                share.session_expires_at()
            };
            tokio::select! {
                () = sleep_until(expires) => {}
                Ok(()) = watched.changed() => {}
            }
        }
    }

    /// Drops all partitions without committing, because the membership has ended.
    fn drop_lost_partitions(&mut self) {
        let lost: Vec<TopicPartition> = self.owned.keys().cloned().collect();
        if lost.is_empty() {
            return;
        }
        for partition in &lost {
            self.stop_reading(partition);
            self.commits.stop_tracking(partition);
        }
        self.owned.clear();
        self.publish_owned();
        tracing::warn!(group = %self.group, partitions = lost.len(), "partitions lost");
        self.options.events.lost(&lost);
    }

    /// Releases partitions: stops reading, calls `revoked`, commits, and tells the heartbeat task. They are released even if
    /// the commit fails.
    pub(super) async fn release(&mut self, gone: Vec<TopicPartition>) -> Result<(), GroupError> {
        for partition in &gone {
            self.stop_reading(partition);
        }
        let revoked = Revoked {
            partitions: &gone,
            commits: &self.commits,
        };
        if !gone.is_empty() {
            self.options.events.revoked(revoked).await;
        }
        for partition in &gone {
            if let Some(held) = self.owned.get(partition) {
                let leaving = |next| held.delivery_counter.metadata_on_release(next);
                self.commits.set_metadata(partition, leaving);
            }
        }
        let committed = self.commits.flush().await;
        for partition in &gone {
            self.commits.stop_tracking(partition);
            self.owned.remove(partition);
        }
        self.publish_owned();
        committed
    }

    /// Starts reading newly assigned partitions at their committed offsets, or at their start positions if they have none.
    async fn take_over(
        &mut self,
        new: Vec<TopicPartition>,
        share: &MemberState,
    ) -> Result<(), GroupError> {
        if new.is_empty() {
            return Ok(());
        }
        let stored = self.groups.fetch(&self.group, &new).await?;
        let committed = BTreeMap::from_iter(
            (stored.offsets.iter())
                .map(|one| (TopicPartition::new(&one.topic, one.partition), one)),
        );
        let from_zero = Start::Unresolved(Position::Offset(0));
        let mut starts = BTreeMap::from_iter(
            (stored.added.iter())
                .map(|one| (TopicPartition::new(&one.topic, one.partition), from_zero)),
        );
        let is_open =
            |one: &&TopicPartition| !committed.contains_key(*one) && !starts.contains_key(*one);
        let unread = new.iter().filter(is_open).cloned().collect();
        starts.extend(self.start_resolver.resolve_all(&self.group, unread).await?);
        let ids = self.ids_of(&new, share).await?;
        for (partition, ids) in new.iter().zip(ids) {
            let commit = committed.get(partition);
            let found = commit.map(|one| (one.next_offset, CommitMetadata::parse(&one.metadata)));
            if let Some((next, note)) = found {
                self.commits.start_tracking(partition, next, note, true);
            }
            let (start, position) = match starts.get(partition) {
                Some(Start::Resolved(offset)) => (Some(*offset), Position::Offset(*offset)),
                Some(Start::Unresolved(position)) => (None, *position),
                None => (None, self.options.start),
            };
            if let Some(start) = start {
                self.commits
                    .start_tracking(partition, start, CommitMetadata::default(), false);
                self.has_uncommitted_start = true;
            }
            let next = found.map(|(next, _)| next).or(start);
            let note = found.map_or(CommitMetadata::default(), |(_, note)| note);
            let mut held = OwnedPartition::new(ids, position, next, note);
            let noted = commit.and_then(|one| since_of(&one.metadata));
            held.since_us = noted.or(commit.map(|one| one.committed_at_us));
            if let Some(since_us) = noted {
                self.commits.set_since(partition, since_us);
            }
            self.owned.insert(partition.clone(), held);
            self.start_reading(partition);
        }
        self.publish_owned();
        self.options.events.assigned(&new);
        Ok(())
    }

    /// The id of each partition's topic as it was assigned, and the partition's id in that topic.
    async fn ids_of(
        &self,
        partitions: &[TopicPartition],
        share: &MemberState,
    ) -> Result<Vec<(u64, u64)>, GroupError> {
        let mut topics: BTreeMap<Arc<str>, TopicIds> = BTreeMap::new();
        let mut ids = Vec::with_capacity(partitions.len());
        for partition in partitions {
            let topic = &partition.topic;
            let assigned = share.partitions.get(partition).copied().unwrap_or(0);
            let knows = |ids: &TopicIds| ids.partitions.contains_key(&partition.partition);
            if !topics.get(topic).is_some_and(knows) {
                let mut found = self.client.topic_ids(topic, assigned).await?;
                if !knows(&found) {
                    // The server may lag behind the coordinator. Asking for the added partition makes it catch up.
                    let _ = self
                        .client
                        .offsets(topic, &[partition.partition], None)
                        .await;
                    found = self.client.topic_ids(topic, assigned).await?;
                }
                topics.insert(Arc::clone(topic), found);
            }
            ids.push((assigned, partition_id(&topics[topic], partition, assigned)?));
        }
        Ok(ids)
    }

    /// Publishes the held partitions to the heartbeat task, which stops claiming those that are neither held nor assigned.
    fn publish_owned(&self) {
        let held = self.owned.keys().cloned().collect();
        self.owned_partitions_sender
            .send_modify(|wishes| wishes.partitions = held);
    }
}

/// The id of a partition of the topic with the id `assigned`, by a lookup that `found` these ids.
fn partition_id(
    found: &TopicIds,
    partition: &TopicPartition,
    assigned: u64,
) -> Result<u64, GroupError> {
    let topic = &partition.topic;
    if found.topic < assigned {
        let message = format!("the server has not heard that topic {topic} was re-created");
        let error = ClientError::local(
            Code::Unavailable,
            "NOT_READY",
            message,
            Outcome::Refused,
            "",
        );
        return Err(error.into());
    }
    if found.topic > assigned && assigned != 0 {
        // The reader then reports a replaced topic, until the coordinator assigns the new one.
        return Ok(NO_PARTITION_ID);
    }
    let id = found.partitions.get(&partition.partition).copied();
    id.ok_or_else(|| GroupError::Read {
        partition: partition.clone(),
        error: ConsumeError::UnknownPartition {
            topic: topic.to_string(),
            partition: partition.partition,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_never_takes_the_partition_of_another_topic_of_that_name() {
        let found = TopicIds {
            topic: 5,
            partitions: [(0, 9)].into(),
        };
        let id = |assigned| partition_id(&found, &TopicPartition::new("t", 0), assigned);
        assert_eq!((id(5).ok(), id(0).ok()), (Some(9), Some(9)));
        assert_eq!(id(4).ok(), Some(NO_PARTITION_ID));
        assert!(id(6).is_err_and(|error| error.is_transient()));
    }
}
