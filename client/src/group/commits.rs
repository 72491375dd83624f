//! Commits: how far each partition is finished, and how far the group knows.
//!
//! The consumer marks; a task of its own commits what is new at every interval, and the consumer does
//! when it lets a partition go or is asked to. One commit is in flight at a time, so that an older one
//! never arrives after a newer.
//!
//! Marks only move on. A member that seeks back reads messages again, and what it commits stands still
//! until it is past the old mark.

use super::admin::Groups;
use super::error::GroupError;
use super::tries::Note;
use crate::partition::TopicPartition;
use imprint_proto::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Point {
    next_offset: u64,
    note: Note,
}

#[derive(Debug)]
struct Mark {
    now: Point,
    /// What the group has.
    committed: Option<Point>,
}

/// The marks of a member.
#[derive(Debug)]
pub(super) struct Commits {
    groups: Groups,
    group: String,
    member_id: String,
    /// The last one that the consumer has acted on: what it marked before is from then at the latest, and
    /// a partition that has been somebody else's since refuses it.
    generation: AtomicU64,
    marks: Mutex<BTreeMap<TopicPartition, Mark>>,
    turn: tokio::sync::Mutex<()>,
    /// Whether notes go with the offsets.
    pub with_notes: bool,
}

impl Commits {
    pub fn new(groups: Groups, group: &str, member_id: &str) -> Commits {
        Commits {
            groups,
            group: group.to_owned(),
            member_id: member_id.to_owned(),
            generation: AtomicU64::new(0),
            marks: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            with_notes: false,
        }
    }

    /// The generation that the consumer has acted on.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// The consumer holds what it should in this generation.
    pub fn acted_on(&self, generation: u64) {
        self.generation.store(generation, Ordering::Relaxed);
    }

    fn point(&self, next_offset: u64, note: Note) -> Point {
        let note = match self.with_notes {
            true => note,
            false => Note::default(),
        };
        Point { next_offset, note }
    }

    /// Begins with a partition at its next message. `committed`: whether the group has it so.
    pub fn begin(&self, partition: &TopicPartition, next_offset: u64, note: Note, committed: bool) {
        let now = self.point(next_offset, note);
        let mark = Mark {
            now,
            committed: committed.then_some(now),
        };
        self.marks.lock().insert(partition.clone(), mark);
    }

    /// Everything before `next_offset` is finished.
    pub fn finish(&self, partition: &TopicPartition, next_offset: u64, note: Note) {
        if let Some(mark) = self.marks.lock().get_mut(partition)
            && next_offset >= mark.now.next_offset
        {
            mark.now = self.point(next_offset, note);
        }
    }

    /// Has the next commit say something else about a partition, given its mark.
    pub fn annotate(&self, partition: &TopicPartition, note: impl Fn(u64) -> Note) {
        if let Some(mark) = self.marks.lock().get_mut(partition) {
            let next_offset = mark.now.next_offset;
            mark.now = self.point(next_offset, note(next_offset));
        }
    }

    /// A transaction commits beyond the mark, so the group would refuse the mark.
    pub fn supersede(&self, partition: &TopicPartition) {
        if let Some(mark) = self.marks.lock().get_mut(partition) {
            mark.committed = Some(mark.now);
        }
    }

    /// The partition is somebody else's.
    pub fn forget(&self, partition: &TopicPartition) {
        self.marks.lock().remove(partition);
    }

    /// How many messages are finished and not known to be so.
    pub fn behind(&self, partition: &TopicPartition) -> u64 {
        let marks = self.marks.lock();
        let Some(mark) = marks.get(partition) else {
            return 0;
        };
        let known = mark.committed.map_or(0, |point| point.next_offset);
        mark.now.next_offset.saturating_sub(known)
    }

    /// Commits all that is new.
    pub async fn flush(&self) -> Result<(), GroupError> {
        let _turn = self.turn.lock().await;
        let new = |(partition, mark): (&TopicPartition, &Mark)| {
            (mark.committed != Some(mark.now)).then(|| (partition.clone(), mark.now))
        };
        let due: Vec<_> = self.marks.lock().iter().filter_map(new).collect();
        match due.is_empty() {
            true => Ok(()),
            false => self.send(due).await,
        }
    }

    /// Commits what the caller says, whatever the marks are. They follow where that is ahead of them.
    pub async fn commit(&self, offsets: &[(TopicPartition, u64)]) -> Result<(), GroupError> {
        for (partition, next_offset) in offsets {
            let marks = self.marks.lock();
            let note = marks.get(partition).map(|mark| mark.now.note);
            drop(marks);
            self.finish(partition, *next_offset, note.unwrap_or_default());
        }
        self.flush().await
    }

    async fn send(&self, due: Vec<(TopicPartition, Point)>) -> Result<(), GroupError> {
        let offsets = due.iter().map(|(partition, point)| v1::OffsetCommit {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            next_offset: point.next_offset,
            metadata: point.note.write(),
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
                if let Some(mark) = self.marks.lock().get_mut(&partition) {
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

/// Commits at every interval, for as long as it runs.
pub(super) async fn at_every(period: Duration, commits: Arc<Commits>) {
    let mut ticks = interval(period.max(Duration::from_millis(1)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if let Err(error) = commits.flush().await {
            // It is tried again at the next tick, or the partition is lost and the consumer hears of it.
            tracing::warn!(group = %commits.group, %error, "offsets not committed");
        }
    }
}
