//! Adds partitions to a topic.

use super::{Admin, topics::to_wire};
use crate::{health::capacity::replica_memory_warning, routing::lookup::check_not_internal};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::controller::{
    TopicRecord,
    assignment::{AddAssignedPartitions, Assignments},
    maintenance::AddPartitions,
};
use imprint_proto::{envelope, v1};
use std::sync::Arc;

impl Admin {
    pub async fn add_partitions(
        &self,
        request: v1::AddPartitionsRequest,
        context: &CallContext,
    ) -> Result<v1::AddPartitionsResponse, Failure> {
        let dry_run = request.dry_run;
        let (topic, previous_total) = self.grow(request, Vec::new(), context).await?;
        if !dry_run {
            let mut added = topic.clone();
            added.partitions.drain(..previous_total as usize);
            if self
                .router
                .wait_usable(&Arc::new(added), context)
                .await
                .is_err()
            {
                let message = "the partitions are added, but not all of them have a leader yet";
                return Err(Failure::new(Reason::NotUsableYet, message));
            }
        }
        let (memory, key_warnings) = (
            replica_memory_warning(&self.node, &topic, context),
            context.verdict().texts(),
        );
        Ok(v1::AddPartitionsResponse {
            topic: Some(to_wire(&topic)),
            previous_total,
            warnings: memory.into_iter().chain(key_warnings.clone()).collect(),
            key_warnings,
        })
    }

    /// Returns the topic, and how many partitions it had. Without assignments the controller places the new ones.
    pub(crate) async fn grow(
        &self,
        request: v1::AddPartitionsRequest,
        assignments: Assignments,
        context: &CallContext,
    ) -> Result<(TopicRecord, u32), Failure> {
        self.node.check_not_stopping()?;
        check_not_internal(&request.topic)?;
        self.node.check_formed()?;
        self.router.catch_up_with_controller(context).await?;
        let before = self.router.find_topic(&request.topic, context).await?;
        let state = self.node.controller();
        state.sections.restore.check_filled(&before)?;
        state.sections.mirrors.check_writable(&before)?;
        let (previous_total, total) = (before.partitions.len() as u32, request.total);
        if total <= previous_total {
            let problem = format!(
                "{total} is not more than the {previous_total} partition(s) that topic {:?} has; partitions cannot be removed",
                before.name
            );
            return Err(Failure::invalid("total", problem));
        }
        let new = total - previous_total;
        self.check_wide("total", total, new, before.replication)?;
        let add = AddPartitions {
            topic: request.topic,
            topic_id: before.topic_id,
            total,
        };
        let dry_run = request.dry_run;
        let reply = if assignments.is_empty() {
            if !dry_run {
                self.control.prepare_placement(context).await?;
            }
            self.control
                .mutate_or_preview(add, dry_run, context)
                .await?
        } else {
            self.check_some_alive(&assignments)?;
            let add = AddAssignedPartitions { add, assignments };
            self.control
                .mutate_or_preview(add, dry_run, context)
                .await?
        };
        for risk in context.verdict().risks().filter(|_| !dry_run) {
            tracing::warn!("{}", risk.text);
        }
        let topic: TopicRecord = envelope::decode(reply).map_err(Failure::outcome_unknown)?;
        if !dry_run {
            Box::pin(self.queues.expect_workers_of(&topic.name, context)).await;
        }
        Ok((topic, previous_total))
    }
}
