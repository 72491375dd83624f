//! `PauseCompaction`: keeps the files of compacted partitions as they are while a backup copies them.
//!
//! The pause is in the memory of the nodes that were asked, so a restart or a new leader can end it early. That costs only time:
//! the backup checks every read against the generations that this call returns.

use super::{Backups, ask_each};
use crate::{
    forwarded,
    routing::{
        leader::Effect,
        lookup::{Found, all_partitions},
    },
};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::{
    backend::Replica,
    controller::{
        ControllerState, TopicRecord,
        settings::{COMPACTION, Settings, may_have_history},
    },
};
use imprint_proto::v1;
use std::{sync::Arc, time::Duration};

const MAX_PAUSE_MS: u32 = 600_000;

/// The topics of a backup whose settings pass `filter`.
pub(super) fn topics_with(
    state: &ControllerState,
    filter: fn(&Settings) -> bool,
) -> impl Iterator<Item = &Arc<TopicRecord>> {
    let topics = state.topics.values();
    let complete = topics.filter(|topic| !state.sections.restore.is_filling(topic));
    complete.filter(move |topic| filter(&topic.settings))
}

/// The setting stays when compaction is turned off.
pub(super) fn has_compaction(settings: &Settings) -> bool {
    settings.contains_key(COMPACTION.name)
}

impl Backups<'_> {
    pub async fn pause_compaction(
        &self,
        request: v1::PauseCompactionRequest,
        context: &CallContext,
    ) -> Result<v1::PauseCompactionResponse, Failure> {
        let (topic, pause_ms) = (&request.topic, request.pause_ms);
        if pause_ms > MAX_PAUSE_MS {
            let problem = format!("{pause_ms}, the limit is {MAX_PAUSE_MS}");
            return Err(Failure::invalid("pause_ms", problem));
        }
        self.node.check_formed()?;
        let wanted: Vec<Found> = if topic.is_empty() {
            self.router.catch_up_with_controller(context).await?;
            let state = self.node.controller();
            state.sections.restore.check_finished()?;
            // A file that was given up, or lost an erased key, has a generation too.
            topics_with(&state, may_have_history)
                .flat_map(all_partitions)
                .collect()
        } else {
            vec![self.router.find(topic, request.partition, context).await?]
        };
        let ask = |found, context| self.pause_at_leader(found, pause_ms, context);
        let mut partitions = Vec::new();
        for reply in ask_each(&wanted, request.partial, context, ask).await {
            match reply {
                Ok(reply) => partitions.extend(reply.partitions),
                // If the partition can be read later, its reads show whether it has generations.
                Err(_) if request.partial && self.can_judge() => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(v1::PauseCompactionResponse { partitions })
    }

    /// The reply is empty if the topic is deleted meanwhile.
    async fn pause_at_leader(
        &self,
        found: &Found,
        pause_ms: u32,
        context: CallContext,
    ) -> Result<v1::PauseCompactionResponse, Failure> {
        let request = v1::PauseCompactionRequest {
            pause_ms,
            topic: found.topic.name.clone(),
            partition: found.index,
            partial: false,
        };
        let local = |replica: Arc<dyn Replica>| {
            std::future::ready(self.pause_here(replica.as_ref(), found, pause_ms))
        };
        let leader = self.router.leader(found, Effect::Repeats, &context);
        let ask = Box::pin(leader.call(forwarded::pause_compaction(&request), local));
        tokio::select! {
            biased;
            () = self.router.deleted(found) => Ok(v1::PauseCompactionResponse::default()),
            reply = ask => reply,
        }
    }

    /// The leadership needs no confirmation: an outdated list only makes the backup start over.
    fn pause_here(
        &self,
        replica: &dyn Replica,
        found: &Found,
        pause_ms: u32,
    ) -> Result<v1::PauseCompactionResponse, Failure> {
        let (partition_id, compacts) = (found.group().0, has_compaction(&found.topic.settings));
        self.node.check_leads(replica, partition_id)?;
        if compacts
            || self
                .node
                .controller()
                .erasures_in(found.topic.topic_id)
                .next()
                .is_some()
            || pause_ms == 0
        {
            self.compaction
                .pause_for(Duration::from_millis(pause_ms.into()));
        }
        let manifest = replica.history().map(|history| history.manifest());
        let rows = manifest.iter().flat_map(|manifest| &manifest.rows);
        let ranges = rows.filter_map(|row| {
            Some(v1::CompactedRange {
                start_offset: row.from,
                end_offset: row.to,
                generation: row.generation?.index,
            })
        });
        let ranges = Vec::from_iter(ranges);
        // An interrupted pass is not in `cleaned`, but no pass reads beyond the last row.
        let compacted_us = manifest
            .iter()
            .filter(|_| compacts && !ranges.is_empty())
            .flat_map(|manifest| {
                let pass = manifest.cleaned.last().map(|(_, time_us)| *time_us);
                pass.max(manifest.rows.last().map(|row| row.last_stamp_us))
            });
        let partitions = vec![v1::CompactedRanges {
            partition_id,
            compacted_us: compacted_us.max().unwrap_or(0),
            ranges,
        }];
        Ok(v1::PauseCompactionResponse { partitions })
    }
}
