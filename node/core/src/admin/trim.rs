//! Advances the log start offset of partitions on request.
//!
//! The leader decides, because only it knows the commit offset: a start above it could skip messages that are still
//! being acknowledged. It also resolves a time or a count to an offset. A trim is idempotent, so it is retried when the
//! response is lost.

use super::Admin;
use crate::{
    forwarded,
    routing::{
        leader::{Effect, confirm_leader, propose_failure},
        lookup::{Found, check_not_internal},
        position,
        query::ask_each,
    },
};
use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    metrics::TrimCause,
    request::CallContext,
};
use imprint_node_state::{
    backend::{LogOffsets, Replica},
    controller::protection,
};
use imprint_proto::v1::{self, position::At};
use std::{sync::Arc, time::Duration};

/// Markers follow a moment after their commit is acknowledged, so a trim waits this long for them.
const MARKER_WAIT: Duration = Duration::from_secs(1);

impl Admin {
    /// Advances one partition's start offset.
    pub async fn trim_partition(
        &self,
        request: v1::TrimPartitionRequest,
        context: &CallContext,
    ) -> Result<v1::TrimPartitionResponse, Failure> {
        self.node.check_not_stopping()?;
        check_not_internal(&request.topic)?;
        self.node.check_formed()?;
        check_before(request.before, self.clock.now_micros())?;
        let found = self
            .router
            .find(&request.topic, request.partition, context)
            .await?;
        let local = |replica: Arc<dyn Replica>| self.trim_here(replica, &found, &request, context);
        let leader = self.router.leader(&found, Effect::Repeats, context);
        leader.call(forwarded::trim(&request), local).await
    }

    async fn trim_here(
        &self,
        replica: Arc<dyn Replica>,
        found: &Found,
        request: &v1::TrimPartitionRequest,
        context: &CallContext,
    ) -> Result<v1::TrimPartitionResponse, Failure> {
        self.node.check_leads(replica.as_ref(), found.group().0)?;
        let before = position::resolve(request.before.as_ref(), replica.as_ref()).await?;
        let before = before.min(
            self.node
                .controller()
                .sections
                .mirrors
                .trim_limit(&found.topic, found.index),
        );
        let log = self.log_with(replica.as_ref(), before, context).await?;
        let start = log.start.max(before);
        let stable = wait_stable(replica.as_ref(), start, context).await;
        if start > stable {
            let message = format!(
                "can't trim before offset {before}: a transaction is open from offset {stable}"
            );
            return Err(
                Failure::new(Reason::OffsetOutOfRange, message).with_range(log.start, log.end)
            );
        }
        if start > log.start {
            Box::pin(self.check_unprotected(found)).await?;
        }
        if start > log.start && !request.dry_run {
            let passed = replica.segments();
            let passed = passed
                .iter()
                .filter(|segment| segment.sealed && segment.end_offset <= start);
            let (segments, bytes) = passed.fold((0, 0), |(n, sum), s| (n + 1, sum + s.bytes));
            replica
                .trim(before, context.deadline)
                .await
                .map_err(propose_failure)?;
            self.node
                .metrics()
                .trimmed(TrimCause::Request, segments, bytes);
            tracing::info!(
                topic = found.topic.name,
                partition = found.index,
                from = log.start,
                to = start,
                "trimmed on request"
            );
        }
        Ok(v1::TrimPartitionResponse {
            start_offset: start,
            end_offset: replica.offsets().end,
            previous_start_offset: log.start,
        })
    }

    /// Asks the controller's leader, since this node may not have heard yet that the topic is protected.
    async fn check_unprotected(&self, found: &Found) -> Result<(), Failure> {
        let (state, name) = (self.router.confirm().await?.state(), &found.topic.name);
        let topic = state.topics.get(name);
        let topic = topic.ok_or_else(|| Failure::topic_not_found(name))?;
        protection::check(topic, "a trim").map_err(protection::failure)
    }

    /// The log's offsets, in which `before` is at or below the high watermark.
    async fn log_with(
        &self,
        replica: &dyn Replica,
        before: u64,
        context: &CallContext,
    ) -> Result<LogOffsets, Failure> {
        let log = replica.offsets();
        if before <= log.commit {
            return Ok(log);
        }
        // A new leader may not know the high watermark yet.
        confirm_leader(replica, context.deadline).await?;
        let log = replica.offsets();
        if before <= log.commit {
            return Ok(log);
        }
        let message = format!(
            "can't trim before offset {before}: the log is {} to {}, committed below {}",
            log.start, log.end, log.commit
        );
        Err(Failure::new(Reason::OffsetOutOfRange, message).with_range(log.start, log.end))
    }

    /// Moves the start of several partitions up, or of all; each by itself.
    pub async fn trim_topic(
        &self,
        request: v1::TrimTopicRequest,
        context: &CallContext,
    ) -> Result<v1::TrimTopicResponse, Failure> {
        self.node.check_not_stopping()?;
        check_before(request.before, self.clock.now_micros())?;
        let wanted = self
            .router
            .chosen_partitions(&request.topic, &request.partitions, context)
            .await?;
        let trims = wanted.iter().map(|found| {
            let request = v1::TrimPartitionRequest {
                topic: request.topic.clone(),
                partition: found.index,
                before: request.before,
                dry_run: request.dry_run,
            };
            async move { (found.index, self.trim_partition(request, context).await) }
        });
        let results = ask_each(trims).await;
        // A protected topic refuses the call as a whole, which is also what the audit log should say.
        let mut failures = results
            .iter()
            .filter_map(|(_, result)| result.as_ref().err());
        let has_moved =
            |done: &v1::TrimPartitionResponse| done.start_offset > done.previous_start_offset;
        if let Some(refusal) =
            failures.find(|one| one.subreason() == Some(Subreason::TopicProtected))
            && !results
                .iter()
                .any(|(_, result)| result.as_ref().is_ok_and(has_moved))
        {
            return Err(refusal.clone());
        }
        let partitions = Vec::from_iter(
            results
                .into_iter()
                .map(|(index, result)| trimmed(index, result)),
        );
        Ok(v1::TrimTopicResponse { partitions })
    }
}

/// The last stable offset, once it has reached `wanted` or the wait is over.
async fn wait_stable(replica: &dyn Replica, wanted: u64, context: &CallContext) -> u64 {
    let until = tokio::time::Instant::now() + MARKER_WAIT.min(context.left() / 2);
    let mut commit = replica.watch_commit();
    loop {
        let log = replica.offsets();
        let stable = replica
            .stable_offset(log.commit)
            .unwrap_or(0)
            .max(log.start);
        if stable >= wanted || tokio::time::Instant::now() >= until {
            return stable;
        }
        if !matches!(
            tokio::time::timeout_at(until, commit.changed()).await,
            Ok(Ok(()))
        ) {
            return stable;
        }
    }
}

/// Nobody trims by leaving a field out.
fn check_before(before: Option<v1::Position>, now_us: u64) -> Result<(), Failure> {
    match before.and_then(|before| before.at) {
        None => Err(Failure::invalid("before", "is required")),
        Some(At::TimestampUs(time_us)) => position::check_not_future("before", time_us, now_us),
        Some(_) => Ok(()),
    }
}

fn trimmed(
    partition: u32,
    result: Result<v1::TrimPartitionResponse, Failure>,
) -> v1::TrimmedPartition {
    match result {
        Ok(done) => v1::TrimmedPartition {
            partition,
            start_offset: done.start_offset,
            end_offset: done.end_offset,
            previous_start_offset: done.previous_start_offset,
            ..v1::TrimmedPartition::default()
        },
        Err(failure) => {
            let (start, end) = failure.range.unwrap_or_default();
            v1::TrimmedPartition {
                partition,
                start_offset: start,
                end_offset: end,
                previous_start_offset: start,
                reason: failure.reason_name().to_string(),
                error: failure.message,
            }
        }
    }
}
