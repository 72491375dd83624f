//! Compacts partitions on request, and reports their progress.
//!
//! A request only tells the leader's compaction task its target. The caller repeats it to follow the progress, and so also
//! gives it to a new leader.

use super::Admin;
use crate::{
    duties::Work,
    forwarded,
    routing::{
        leader::{Effect, confirm_leader},
        lookup::{Found, check_not_internal},
        query::ask_each,
    },
};
use imprint_node_base::{failure::Failure, request::CallContext, version::COMPACTION};
use imprint_node_state::{
    backend::Replica,
    compaction::{Backlog, why_paused},
    controller::{protection, settings::TopicSettings},
    retention::Retention,
};
use imprint_proto::v1;
use std::sync::Arc;

impl Admin {
    /// Each partition succeeds or fails by itself.
    pub async fn compact_topic(
        &self,
        request: v1::CompactTopicRequest,
        context: &CallContext,
    ) -> Result<v1::CompactTopicResponse, Failure> {
        self.node.check_not_stopping()?;
        check_not_internal(&request.topic)?;
        self.node.check_formed()?;
        self.router.catch_up_with_controller(context).await?;
        let wanted = self
            .router
            .chosen_partitions(&request.topic, &request.partitions, context)
            .await?;
        Box::pin(self.control.need_feature(COMPACTION, context)).await?;
        if wanted
            .iter()
            .any(|found| !TopicSettings::of(&found.topic.settings).is_compacted())
        {
            let problem = format!(
                "{:?} is not compacted: it needs compact in cleanup_policy, and compaction=true",
                request.topic
            );
            return Err(Failure::invalid("topic", problem));
        }
        if let Some(Found { topic, .. }) = wanted.first()
            && Retention::of(&topic.settings).bytes.is_some()
        {
            let what = "a compaction on request, since retention_bytes could delete the segment that it closes";
            protection::check(topic, what).map_err(protection::failure)?;
        }
        let each = wanted.iter().map(|found| async {
            let target = request.target_offsets.get(&found.index).copied();
            let result = self.compact_partition(found, target, context).await;
            result.unwrap_or_else(|failure| v1::CompactedPartition {
                partition: found.index,
                reason: failure.reason_name().to_owned(),
                error: failure.message,
                ..Default::default()
            })
        });
        let partitions = ask_each(each).await;
        Ok(v1::CompactTopicResponse { partitions })
    }

    /// Serves a request for one partition from another node.
    pub async fn compact_forwarded(
        &self,
        request: v1::CompactTopicRequest,
        context: &CallContext,
    ) -> Result<v1::CompactedPartition, Failure> {
        let index = request.partitions.first().copied().unwrap_or(0);
        let found = self.router.find(&request.topic, index, context).await?;
        let target = request.target_offsets.get(&index).copied();
        self.compact_partition(&found, target, context).await
    }

    async fn compact_partition(
        &self,
        found: &Found,
        target: Option<u64>,
        context: &CallContext,
    ) -> Result<v1::CompactedPartition, Failure> {
        let request = v1::CompactTopicRequest {
            topic: found.topic.name.clone(),
            partitions: vec![found.index],
            target_offsets: target
                .map(|target| (found.index, target))
                .into_iter()
                .collect(),
        };
        let local = |replica| self.compact_here(replica, found, target, context);
        let leader = self.router.leader(found, Effect::Repeats, context);
        leader.call(forwarded::compact(&request), local).await
    }

    async fn compact_here(
        &self,
        replica: Arc<dyn Replica>,
        found: &Found,
        target: Option<u64>,
        context: &CallContext,
    ) -> Result<v1::CompactedPartition, Failure> {
        self.node.check_leads(replica.as_ref(), found.group().0)?;
        if target.is_none_or(|target| target > replica.offsets().commit) {
            // A new leader may not know the high watermark yet.
            confirm_leader(replica.as_ref(), context.deadline).await?;
        }
        let log = replica.offsets();
        let target_offset = log.commit.min(target.unwrap_or(u64::MAX));
        let status = self.compaction.update(found.group(), |status| {
            status.requested = status.requested.max(target_offset);
            status.clone()
        });
        let duties = &self.node.duties;
        if target.is_none() {
            // A new request retries at once, and reports only its own failure.
            duties.note(Work::Compact, found.group(), None);
        }
        let failure = duties.failure(Work::Compact, found.group());
        let manifest = replica
            .history()
            .map(|history| history.catalog())
            .unwrap_or_default();
        let clean_offset = manifest.clean_end().max(log.start);
        let topic = TopicSettings::of(&found.topic.settings);
        let backlog = Backlog::of(&manifest, &topic, self.retention.now(self.clock.as_ref()));
        let open = replica
            .stable_offset(log.commit)
            .filter(|stable| *stable < target_offset);
        let paused = why_paused(&self.node.controller(), &found.topic, &self.compaction);
        let paused = paused.map(str::to_owned);
        let paused = paused.or_else(|| duties.unconfirmed.why(found.group()));
        let waiting_for = match (paused, open) {
            _ if clean_offset >= target_offset || status.pass.is_some() => String::new(),
            (Some(why), _) => why,
            _ if manifest.has_uploads() => imprint_node_state::compaction::IN_BUCKET.to_owned(),
            (_, Some(offset)) => format!("a transaction is open from offset {offset}"),
            _ if backlog.cleanable.end < manifest.end().min(target_offset) => {
                "some messages are younger than min_compaction_lag_ms".to_owned()
            }
            _ => String::new(),
        };
        let pass = status.pass.unwrap_or_default();
        Ok(v1::CompactedPartition {
            partition: found.index,
            target_offset,
            clean_offset,
            bytes: replica.size().0,
            pass_bytes_done: pass.done,
            pass_bytes_total: pass.total,
            waiting_for,
            failure: failure.unwrap_or_default(),
            ..Default::default()
        })
    }
}
