//! The calls that change topics and need several services, and Kafka's forms of them.
//!
//! Creating a topic or adding partitions takes two steps, so that a request's topics wait for their leaders together.

use imprint_node_base::finding::Code;

use crate::{
    Core,
    access::{Need, Rule},
    admin::update_response,
    changes,
};
use imprint_node_base::{
    access::{Principal, Resource, Right},
    failure::Failure,
    request::CallContext,
};
use imprint_node_state::controller::{
    TopicRecord, assignment::Assignments, deletion::DeleteTopicById, settings::Settings,
};
use imprint_proto::v1;
use std::{sync::Arc, time::Duration};

/// Kafka does not wait for leaders, and its clients may give up long before the timeout in their request.
const LEADERS_WITHIN: Duration = Duration::from_secs(5);

impl Core {
    /// As the call `CreateTopic`, but returns when the topic is committed. Assignments override the request's two counts.
    pub async fn commit_topic(
        &self,
        request: v1::CreateTopicRequest,
        assignments: Assignments,
        dry_run: bool,
        context: &CallContext,
    ) -> Result<Arc<TopicRecord>, Failure> {
        let assigned = Assigned(&request, &assignments, dry_run);
        let action = self.node.access.admit(&assigned, context)?;
        let context = action.context(context);
        let result = self
            .admin
            .commit_topic(request, assignments, dry_run, context)
            .await;
        action.finish(result)
    }

    /// The same for the call `AddPartitions`.
    pub async fn commit_partitions(
        &self,
        request: v1::AddPartitionsRequest,
        assignments: Assignments,
        context: &CallContext,
    ) -> Result<Arc<TopicRecord>, Failure> {
        let assigned = Assigned(&request, &assignments, false);
        let action = self.node.access.admit(&assigned, context)?;
        let result = self
            .admin
            .grow(request, assignments, action.context(context))
            .await;
        Ok(Arc::new(action.finish(result)?.0))
    }

    pub(crate) async fn grown_topic(
        &self,
        request: v1::AddPartitionsRequest,
        context: &CallContext,
    ) -> Result<v1::AddPartitionsResponse, Failure> {
        let mut response = self.admin.add_partitions(request, context).await?;
        self.hide_settings(&mut response.topic, context);
        Ok(response)
    }

    /// Answers as the call `UpdateTopic` would if it accepted every risk.
    pub(crate) async fn previewed_change(
        &self,
        request: v1::PreviewTopicUpdateRequest,
        context: &CallContext,
    ) -> Result<v1::UpdateTopicResponse, Failure> {
        let v1::PreviewTopicUpdateRequest { name, set, unset } = request;
        let request = v1::UpdateTopicRequest {
            name,
            set,
            unset,
            ..Default::default()
        };
        let update = self.admin.update_command(&request, context).await?;
        let state = self.router.current_state(context).await?;
        let (_, after) = self.admin.try_update(update)?;
        let (_, verdict) = changes::dry_run(self, &request, &state, context).await?;
        Ok(update_response(&after, verdict))
    }

    /// Waits briefly until the partitions have leaders. One without a live majority holds up nothing.
    pub async fn await_leaders(&self, topics: &[Arc<TopicRecord>], context: &CallContext) {
        let (context, state) = (context.within(LEADERS_WITHIN), self.controller());
        for topic in topics {
            let mut electing = TopicRecord::clone(topic);
            electing
                .partitions
                .retain(|partition| self.node.reaches_majority_of(&state, partition));
            // The topic exists either way, and clients retry until it has leaders.
            let _ = self.router.wait_usable(&Arc::new(electing), &context).await;
        }
    }

    /// Whether the update would succeed, and the settings after it.
    pub async fn check_update_topic(
        &self,
        request: v1::UpdateTopicRequest,
        context: &CallContext,
    ) -> Result<Settings, Failure> {
        self.authorize(context, Right::AlterConfigs, Resource::Topic(&request.name))?;
        let update = self.admin.update_command(&request, context).await?;
        Ok(self.admin.try_update(update)?.1.settings)
    }

    /// As the call `DeleteTopic`, but never deletes a later topic of the same name.
    pub async fn delete_topic_by_id(
        &self,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let (name, topic_id) = (topic.name.clone(), topic.topic_id);
        let request = v1::DeleteTopicRequest { name: name.clone() };
        let action = self.node.access.admit(&request, context)?;
        let delete = DeleteTopicById { name, topic_id };
        let result = self.control.mutate(delete, action.context(context)).await;
        action.finish(result).map(drop)
    }
}

/// A native request with its assignments, and whether it is only validated.
struct Assigned<'a>(&'a dyn Rule, &'a Assignments, bool);

impl Rule for Assigned<'_> {
    fn needs(&self, caller: &Principal) -> Vec<Need<'_>> {
        self.0.needs(caller)
    }

    /// A validation is refused where the change would be.
    fn accepts(&self) -> Option<Vec<Code>> {
        Some(Vec::new())
    }

    fn actions(&self) -> Vec<String> {
        let Self(request, assignments, dry_run) = *self;
        let lines = request.actions().into_iter().filter(|_| !dry_run);
        match assignments.is_empty() {
            true => lines.collect(),
            false => lines
                .map(|line| format!("{line} on nodes {assignments:?}"))
                .collect(),
        }
    }
}
