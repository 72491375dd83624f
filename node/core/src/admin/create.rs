//! Commits a new topic, and checks that the nodes can take new partitions.

use super::{Admin, topics::invalid};
use crate::{control::refusal, difference::topic_edits};
use imprint_node_base::{failure::Failure, file_limit, request::CallContext};
use imprint_node_state::controller::{
    Answer, Command, ControllerState, DEFAULT_REPLICATION, TopicRecord, Verdict,
    assignment::{self, Assignments, CreateAssignedTopic},
    min_insync, redundancy,
    settings::{MAX_NARROW_PARTITIONS, MAX_PARTITIONS_PER_TOPIC},
};
use imprint_proto::{ids::NodeId, v1};
use std::sync::Arc;

impl Admin {
    pub(crate) async fn commit_topic(
        &self,
        request: v1::CreateTopicRequest,
        assignments: Assignments,
        dry_run: bool,
        context: &CallContext,
    ) -> Result<Arc<TopicRecord>, Failure> {
        let create = self.create_command(request, context).await?;
        self.node.check_name_is_free(&create.name, context)?;
        let count = create.partitions;
        if !self.node.controller().topics.contains_key(&create.name) {
            let replicas = assignments
                .first()
                .map_or(create.replication as usize, Vec::len);
            if replicas > 0 {
                self.node.check_min_replication(replicas)?;
            }
            min_insync::check("settings", &create.settings, replicas).map_err(invalid)?;
            self.check_wide("partitions", count, count, create.replication)?;
        }
        let answer = if !assignments.is_empty() {
            self.check_some_alive(&assignments)?;
            let create = CreateAssignedTopic {
                create,
                assignments,
            };
            let reply = self
                .control
                .mutate_or_preview(create, dry_run, context)
                .await?;
            Answer::decode(reply).map_err(Failure::outcome_unknown)?
        } else if dry_run {
            ControllerState::clone(&self.node.controller()).apply(Command::CreateTopic(create))
        } else {
            let command = Command::CreateTopic(create);
            self.control.repeatable_command(&command, context).await?
        };
        let (Verdict::Done, Some(topic)) = (answer.verdict, answer.topic.clone()) else {
            return Err(refusal(answer));
        };
        if !dry_run {
            context.outcome(|outcome| outcome.verdict.edits = topic_edits(None, Some(&topic)));
            if let Some(warning) = redundancy::warning(&topic.name, topic.replication) {
                tracing::warn!("{warning}");
            }
            Box::pin(self.queues.expect_workers_of(&topic.name, context)).await;
        }
        Ok(Arc::new(topic))
    }

    /// Refuses to add `new` partitions to a wide topic if an even share of the replicas would exceed this
    /// node's open-file limit. The nodes would stop once the partitions are written to. This node stands for all.
    pub(super) fn check_wide(
        &self,
        field: &str,
        total: u32,
        new: u32,
        replication: u32,
    ) -> Result<(), Failure> {
        // The controller refuses what is out of range.
        if total <= MAX_NARROW_PARTITIONS || total > MAX_PARTITIONS_PER_TOPIC {
            return Ok(());
        }
        let (state, own) = (self.node.controller(), self.node.node_id());
        let nodes = state.placeable_nodes().len().max(1) as u64;
        let replication = match replication {
            0 => DEFAULT_REPLICATION as u64,
            given => given.into(),
        };
        let share = u64::from(new) * replication.min(nodes) / nodes;
        file_limit::check_replicas(state.replica_count(own) as u64 + share).map_err(|error| {
            Failure::invalid(field, format!("{total} do not fit on node {own}: {error}"))
        })
    }

    /// Refuses a partition whose nodes are all down. The controller refuses those that it does not know.
    pub(super) fn check_some_alive(&self, assignments: &Assignments) -> Result<(), Failure> {
        let state = self.node.controller();
        let is_down = |node: &u64| {
            state.nodes.contains_key(&NodeId(*node)) && !self.node.reaches(NodeId(*node))
        };
        let mut all = assignments.iter();
        match all.find(|nodes| !nodes.is_empty() && nodes.iter().all(is_down)) {
            Some(nodes) => Err(assignment::invalid(format!(
                "all of nodes {nodes:?} are down"
            ))),
            None => Ok(()),
        }
    }
}
