//! `BeginTopicRestore` and `FinishTopicRestore`.

use super::{Backups, queues::omitted};
use crate::routing::query::QUESTIONS_AT_A_TIME;
use futures_util::{StreamExt, TryStreamExt, stream};
use imprint_node_base::access::bindings::Verdict::{Denied, Silent};
use imprint_node_base::change::Verdict;
use imprint_node_base::{
    failure::{Failure, Subreason},
    request::CallContext,
};
use imprint_node_state::controller::{
    ControllerState, TopicRecord,
    erasures::ErasureRecord,
    restore::topic::{BeginTopicRestore, FinishTopicRestore},
    settings,
};
use imprint_proto::v1;
use prost::Message;

impl Backups<'_> {
    pub async fn begin_topic_restore(
        &self,
        request: v1::BeginTopicRestoreRequest,
        context: &CallContext,
    ) -> Result<v1::BeginTopicRestoreResponse, Failure> {
        self.check_closed(request.requires_logins)?;
        let topic = request.topic.unwrap_or_default();
        let mut given = topic.settings.into_iter().collect();
        let most = self.node.batch_sizes().ceiling.bytes;
        settings::check_batch_bytes("settings", &given, most)
            .map_err(|refusal| Failure::invalid(&refusal.field, refusal.problem))?;
        settings::write_out_roll(&mut given, self.node.segment_bytes());
        let partitions = topic.partitions.iter();
        let begin = BeginTopicRestore {
            source: request.source,
            name: topic.name,
            replication: topic.replication,
            settings: given,
            partitions: partitions
                .map(|p| (p.start_offset, p.commit_offset))
                .collect(),
        };
        self.node.check_formed()?;
        self.control.wait_all_registered(context).await?;
        for feature in settings::features(&begin.settings, &[]) {
            Box::pin(self.control.need_feature(feature, context)).await?;
        }
        self.router.catch_up_with_controller(context).await?;
        self.node.check_name_is_free(&begin.name, context)?;
        let names = (request.original_name.as_str(), begin.name.as_str());
        if !names.0.is_empty() {
            let (access, state) = (&self.node.access, self.node.controller());
            let opened = access.opened_copy(
                &state.sections.users,
                names,
                (&[Denied, Silent], None),
                context,
            );
            context.settle(Verdict::of(opened))?;
        }
        let times = (request.backup_us, request.forgotten_us);
        self.check_erasures_known(&[names.0, names.1].into(), times, context)?;
        let planned =
            Box::pin(self.plan_queue_settings(&request.group_configs, names, context)).await?;
        if !request.dry_run {
            Box::pin(self.control.prepare_placement(context)).await?;
            Box::pin(self.copy_erasures(names, context)).await?;
        }
        let reply = self
            .control
            .mutate_or_preview(begin, request.dry_run, context)
            .await?;
        let mut response =
            v1::BeginTopicRestoreResponse::decode(reply).map_err(Failure::internal)?;
        (response.takes_group_configs, response.checks_logins) = (true, true);
        response.omitted_settings.extend(omitted(&planned));
        if !request.dry_run {
            self.queues.carry(planned, context).await?;
        }
        Ok(response)
    }

    pub async fn finish_topic_restore(
        &self,
        request: v1::FinishTopicRestoreRequest,
        context: &CallContext,
    ) -> Result<v1::FinishTopicRestoreResponse, Failure> {
        let (name, topic_id) = (request.topic, request.topic_id);
        let look = |state: &ControllerState| state.restored_topic(&name, topic_id);
        let topic = self.router.look_up(context, look).await?;
        let state = self.node.controller();
        let indexes = (0..).take(topic.partitions.len());
        let ends = indexes
            .filter_map(|index| Some((index, state.sections.restore.end_of(&topic, index)?)));
        let checks: Vec<_> = ends
            .map(|(index, end)| self.check_full(&name, topic_id, index, end, context))
            .collect();
        let checks = stream::iter(checks).buffer_unordered(QUESTIONS_AT_A_TIME);
        checks.try_collect::<()>().await?;
        let is_restored = |state: &ControllerState, topic: &TopicRecord| {
            topic.topic_id == topic_id && state.sections.restore.is_filling(topic)
        };
        // Other topics may have had this name.
        let is_due = |record: &ErasureRecord| match request.original_name.as_str() {
            "" => true,
            original if original == name => record.original.is_empty(),
            original => record.original == original,
        };
        Box::pin(self.repeat_erasures(is_restored, is_due, &request.done_erasures, context))
            .await?;
        self.control
            .mutate(FinishTopicRestore { name, topic_id }, context)
            .await?;
        Box::pin(self.pass_erased_jobs(|topic| topic.topic_id == topic_id, context)).await?;
        Ok(v1::FinishTopicRestoreResponse {})
    }

    /// A request without batches also makes a full partition forget its producers.
    async fn check_full(
        &self,
        topic: &str,
        topic_id: u64,
        partition: u32,
        end: u64,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let request = v1::RestoreBatchesRequest {
            topic: topic.to_owned(),
            topic_id,
            partition,
            ..v1::RestoreBatchesRequest::default()
        };
        match Box::pin(self.restore_batches(request, context)).await {
            Ok(reply) if reply.commit_offset < end => Err(Failure::invalid(
                "topic",
                format!(
                    "{topic}/{partition} is filled up to offset {}, not {end}",
                    reply.commit_offset
                ),
            )),
            // An earlier attempt has finished, or the topic is deleted. The controller knows which.
            Err(failure) if failure.subreason() == Some(Subreason::NotRestoring) => Ok(()),
            result => result.map(drop),
        }
    }
}
