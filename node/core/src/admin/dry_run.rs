//! Validates a change to a topic by applying it to a copy of the controller's state.

use super::{Admin, deletions::DeletingChange, topics::invalid};
use crate::control::refusal;
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::controller::{
    Command, ControllerState, TopicRecord, UpdateTopic, Verdict, protection, settings,
};
use imprint_proto::v1;
use std::sync::Arc;

impl Admin {
    /// Answers as [`Admin::create_topic`] would.
    pub async fn preview_topic(
        &self,
        request: v1::PreviewTopicRequest,
        context: &CallContext,
    ) -> Result<v1::CreateTopicResponse, Failure> {
        settings::check_units("settings", &request.settings).map_err(invalid)?;
        let request = v1::CreateTopicRequest {
            name: request.name,
            partitions: request.partitions,
            replication: request.replication,
            settings: request.settings,
        };
        let topic = self
            .commit_topic(request, Vec::new(), true, context)
            .await?;
        Ok(self.create_response(&topic, context))
    }

    /// Answers as [`Admin::update_topic`] would if the deletion were accepted.
    pub async fn preview_topic_update(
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
        let (_, after, deletions) = self.preview_update(request, context).await?;
        Ok(self.update_response(&after, deletions, context))
    }

    /// The topic before and after the change, and what that deletes.
    pub(crate) async fn preview_update(
        &self,
        request: v1::UpdateTopicRequest,
        context: &CallContext,
    ) -> Result<(Arc<TopicRecord>, TopicRecord, Vec<DeletingChange>), Failure> {
        let update = self.update_command(request, context).await?;
        self.node.check_formed()?;
        Box::pin(self.router.catch_up_with_controller(context)).await?;
        let (before, after) = self.try_update(update)?;
        let deletions = Box::pin(self.deletions(&before, &after.settings, context)).await;
        Ok((before, after, deletions))
    }

    /// The topic before and after the change, unless that is refused.
    pub(crate) fn try_update(
        &self,
        update: UpdateTopic,
    ) -> Result<(Arc<TopicRecord>, TopicRecord), Failure> {
        let state = self.node.controller();
        let answer = ControllerState::clone(&state).apply(Command::UpdateTopic(update));
        let (Verdict::Done, Some(after)) = (answer.verdict, answer.topic.clone()) else {
            return Err(refusal(answer));
        };
        let before = state.topics.get(&after.name).cloned();
        let before = before.ok_or_else(|| Failure::topic_not_found(&after.name))?;
        protection::check_settings(&state, &before, &after.settings)
            .map_err(protection::failure)?;
        Ok((before, after))
    }
}
