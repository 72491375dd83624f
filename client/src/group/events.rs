//! What a group consumer tells its owner beside the messages.

use super::commits::Commits;
use super::error::GroupError;
use super::received::Received;
use crate::partition::TopicPartition;
use futures_util::future::BoxFuture;
use std::ops::Range;

/// Callbacks for rebalances and other events of a member. Each does nothing by default.
///
/// All of them run inside of `next` and `close`, on the caller's task: never while a message is being
/// handled, and reading waits for them.
pub trait GroupEvents: Send + Sync + 'static {
    /// These partitions were added to the assignment.
    fn assigned(&self, partitions: &[TopicPartition]) {
        let _ = partitions;
    }

    /// These partitions are revoked: no more of their messages are delivered, and finished ones are committed when this
    /// returns. Flush your own state here; [`Revoked::commit`] commits manually. Called again if `next` was cancelled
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

    /// The message was given up and is in the dead-letter topic.
    fn gave_up(&self, message: &Received, why: &str) {
        let _ = (message, why);
    }

    /// A transient error occurred. The consumer keeps retrying.
    fn trouble(&self, error: &GroupError) {
        let _ = error;
    }
}

/// Hears nothing.
#[derive(Debug)]
pub(super) struct Nobody;

impl GroupEvents for Nobody {}

/// Partitions that are being revoked.
#[derive(Debug, Clone, Copy)]
pub struct Revoked<'a> {
    /// Which ones.
    pub partitions: &'a [TopicPartition],
    pub(super) commits: &'a Commits,
}

impl Revoked<'_> {
    /// Commits offsets for the last time: per partition the next one to read.
    pub async fn commit(&self, offsets: &[(TopicPartition, u64)]) -> Result<(), GroupError> {
        self.commits.commit(offsets).await
    }
}
