//! Tracks each partition's finished offset and commits it to the group.
//!
//! The consumer advances the finished offsets. A background task commits them periodically, and the consumer commits them when
//! it releases a partition or is asked to. Only one commit is in flight at a time, so that commits are not reordered.
//!
//! Finished offsets never decrease. After a seek backwards, the committed offset stays until the member passes it again.
//!
//! In a compacted topic the metadata also has `since=TIME`: when the group began to read the partition, so that the next owner can
//! tell whether it has missed a tombstone. A commit without it, such as a seek, counts from its own time.

use super::admin::Groups;
use super::delivery_count::CommitMetadata;
use super::error::GroupError;
use crate::partition::TopicPartition;
use imprint_proto::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OffsetAndMetadata {
    next_offset: u64,
    metadata: CommitMetadata,
}

#[derive(Debug)]
struct CommitState {
    finished: OffsetAndMetadata,
    /// The last value that the coordinator accepted.
    committed: Option<OffsetAndMetadata>,
    /// Goes with every commit, but causes none.
    since_us: Option<u64>,
}

const SINCE: &str = "since=";

/// The time that a commit's metadata names.
pub(super) fn since_of(metadata: &str) -> Option<u64> {
    let mut words = metadata.split(' ');
    words.find_map(|word| word.strip_prefix(SINCE)?.parse().ok())
}

/// A member's finished and committed offsets, by partition.
#[derive(Debug)]
pub(super) struct OffsetCommitter {
    groups: Groups,
    group: String,
    member_id: String,
    /// The latest generation whose assignment the consumer has applied. It is sent with each commit, so that the coordinator
    /// refuses offsets of partitions that were reassigned since.
    generation: AtomicU64,
    commit_states: Mutex<BTreeMap<TopicPartition, CommitState>>,
    commit_lock: tokio::sync::Mutex<()>,
    /// Whether commits carry delivery counts as metadata. On when there is a dead-letter topic.
    pub commits_delivery_counts: bool,
}

impl OffsetCommitter {
    pub fn new(groups: Groups, group: &str, member_id: &str) -> OffsetCommitter {
        OffsetCommitter {
            groups,
            group: group.to_owned(),
            member_id: member_id.to_owned(),
            generation: AtomicU64::new(0),
            commit_states: Mutex::default(),
            commit_lock: tokio::sync::Mutex::default(),
            commits_delivery_counts: false,
        }
    }

    /// The latest generation whose assignment the consumer has applied.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Records that the consumer has released the partitions revoked up to `generation`.
    pub fn set_generation(&self, generation: u64) {
        self.generation.store(generation, Ordering::Relaxed);
    }

    fn offset_and_metadata(&self, next_offset: u64, note: CommitMetadata) -> OffsetAndMetadata {
        let note = match self.commits_delivery_counts {
            true => note,
            false => CommitMetadata::default(),
        };
        OffsetAndMetadata {
            next_offset,
            metadata: note,
        }
    }

    /// Starts tracking a partition at `next_offset`. `committed` says whether the group already has that offset.
    pub fn start_tracking(
        &self,
        partition: &TopicPartition,
        next_offset: u64,
        note: CommitMetadata,
        committed: bool,
    ) {
        let now = self.offset_and_metadata(next_offset, note);
        let mark = CommitState {
            finished: now,
            committed: committed.then_some(now),
            since_us: None,
        };
        self.commit_states.lock().insert(partition.clone(), mark);
    }

    /// Marks all messages before `next_offset` as finished. Ignored if that would move backwards.
    pub fn finish_up_to(&self, partition: &TopicPartition, next_offset: u64, note: CommitMetadata) {
        if let Some(mark) = self.commit_states.lock().get_mut(partition)
            && next_offset >= mark.finished.next_offset
        {
            mark.finished = self.offset_and_metadata(next_offset, note);
        }
    }

    /// Replaces the metadata for a partition's next commit. `note` receives the finished offset.
    pub fn set_metadata(&self, partition: &TopicPartition, note: impl Fn(u64) -> CommitMetadata) {
        if let Some(mark) = self.commit_states.lock().get_mut(partition) {
            let next_offset = mark.finished.next_offset;
            mark.finished = self.offset_and_metadata(next_offset, note(next_offset));
        }
    }

    pub fn set_since(&self, partition: &TopicPartition, since_us: u64) {
        if let Some(mark) = self.commit_states.lock().get_mut(partition) {
            mark.since_us = Some(since_us);
        }
    }

    /// The whole metadata of a commit with `note`.
    pub fn encode_metadata(&self, partition: &TopicPartition, note: CommitMetadata) -> String {
        let marks = self.commit_states.lock();
        match (
            note.encode(),
            marks.get(partition).and_then(|it| it.since_us),
        ) {
            (note, None) => note,
            (note, Some(since_us)) => format!("{note} {SINCE}{since_us}").trim_start().to_owned(),
        }
    }

    /// Treats the finished offset as committed. A transaction is committing a later one, so the coordinator would refuse it.
    pub fn assume_committed(&self, partition: &TopicPartition) {
        if let Some(mark) = self.commit_states.lock().get_mut(partition) {
            mark.committed = Some(mark.finished);
        }
    }

    /// Stops tracking a partition, discarding any uncommitted progress.
    pub fn stop_tracking(&self, partition: &TopicPartition) {
        self.commit_states.lock().remove(partition);
    }

    /// How far the finished offset is ahead of the committed one.
    pub fn uncommitted_count(&self, partition: &TopicPartition) -> u64 {
        let marks = self.commit_states.lock();
        let Some(mark) = marks.get(partition) else {
            return 0;
        };
        let known = mark.committed.map_or(0, |point| point.next_offset);
        mark.finished.next_offset.saturating_sub(known)
    }

    /// Commits every partition whose finished offset or metadata has changed.
    pub async fn flush(&self) -> Result<(), GroupError> {
        let _turn = self.commit_lock.lock().await;
        let new = |(partition, mark): (&TopicPartition, &CommitState)| {
            (mark.committed != Some(mark.finished)).then(|| (partition.clone(), mark.finished))
        };
        let due: Vec<_> = self.commit_states.lock().iter().filter_map(new).collect();
        match due.is_empty() {
            true => Ok(()),
            false => self.send_commit(due).await,
        }
    }

    /// Advances the finished offsets to `offsets`, ignoring lower ones, and commits everything that has changed.
    pub async fn commit(&self, offsets: &[(TopicPartition, u64)]) -> Result<(), GroupError> {
        for (partition, next_offset) in offsets {
            let marks = self.commit_states.lock();
            let note = marks.get(partition).map(|mark| mark.finished.metadata);
            drop(marks);
            self.finish_up_to(partition, *next_offset, note.unwrap_or_default());
        }
        self.flush().await
    }

    async fn send_commit(
        &self,
        due: Vec<(TopicPartition, OffsetAndMetadata)>,
    ) -> Result<(), GroupError> {
        let offsets = due.iter().map(|(partition, point)| v1::OffsetCommit {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            next_offset: point.next_offset,
            metadata: self.encode_metadata(partition, point.metadata),
        });
        let request = v1::CommitOffsetsRequest {
            group: self.group.clone(),
            member_id: self.member_id.clone(),
            generation: self.generation(),
            offsets: offsets.collect(),
        };
        let results = self.groups.commit(request).await?;
        let mut refused = Ok(());
        for ((partition, point), result) in due.into_iter().zip(results) {
            if result.reason.is_empty() {
                if let Some(mark) = self.commit_states.lock().get_mut(&partition) {
                    mark.committed = Some(point);
                }
            } else if refused.is_ok() {
                refused = Err(GroupError::NotCommitted {
                    partition,
                    next_offset: point.next_offset,
                    reason: result.reason,
                    message: result.error,
                });
            }
        }
        refused
    }
}

/// The auto-commit task. Runs until it is aborted.
pub(super) async fn auto_commit(period: Duration, commits: Arc<OffsetCommitter>) {
    let mut ticks = interval(period.max(Duration::from_millis(1)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if let Err(error) = commits.flush().await {
            // The next tick retries. If the partition was lost, the consumer learns that from its heartbeats.
            tracing::warn!(group = %commits.group, %error, "offsets not committed");
        }
    }
}
