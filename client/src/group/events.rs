//! Callbacks from a group consumer to the application.

use super::commits::OffsetCommitter;
use super::error::GroupError;
use super::received::Received;
use crate::partition::TopicPartition;
use futures_util::future::BoxFuture;
use std::ops::Range;

/// Callbacks for rebalances and other events of a member. Each does nothing by default.
///
/// They run inside `next` and `close`, on the caller's task. So they never overlap the handling of a message, and a slow
/// callback delays delivery.
pub trait GroupEvents: Send + Sync + 'static {
    /// These partitions were added to the assignment.
    fn assigned(&self, partitions: &[TopicPartition]) {
        let _ = partitions;
    }

    /// These partitions are revoked: no more of their messages are delivered, and the offsets of handled ones are
    /// committed after this returns. Flush your own state here; [`Revoked::commit`] commits manually. Called again if `next` was cancelled
    /// meanwhile.
    fn revoked<'a>(&'a self, revoked: Revoked<'a>) -> BoxFuture<'a, ()> {
        let _ = revoked;
        Box::pin(std::future::ready(()))
    }

    /// These partitions were lost: the session expired before they were released. Their new owners start at the last
    /// committed offset.
    fn lost(&self, partitions: &[TopicPartition]) {
        let _ = partitions;
    }

    /// These offsets were trimmed before the group had read them.
    fn skipped(&self, partition: &TopicPartition, offsets: Range<u64>) {
        let _ = (partition, offsets);
    }

    /// The message was stored in the dead-letter topic and will not be delivered again.
    fn gave_up(&self, message: &Received, why: &str) {
        let _ = (message, why);
    }

    /// An error occurred that the consumer does not return: a transient failure, or a failed commit. The consumer continues.
    fn trouble(&self, error: &GroupError) {
        let _ = error;
    }
}

/// The default callbacks, which do nothing.
#[derive(Debug)]
pub(super) struct NoEvents;

impl GroupEvents for NoEvents {}

/// The argument of [`GroupEvents::revoked`]: the partitions being revoked, and a last chance to commit their offsets.
#[derive(Debug, Clone, Copy)]
pub struct Revoked<'a> {
    /// The partitions being revoked.
    pub partitions: &'a [TopicPartition],
    pub(super) commits: &'a OffsetCommitter,
}

impl Revoked<'_> {
    /// Commits offsets, each the next one to read, before the partitions are released.
    ///
    /// # Errors
    /// As for [`GroupConsumer::commit`](crate::GroupConsumer::commit): some or all of the offsets may have been committed.
    pub async fn commit(&self, offsets: &[(TopicPartition, u64)]) -> Result<(), GroupError> {
        self.commits.commit(offsets).await
    }
}
