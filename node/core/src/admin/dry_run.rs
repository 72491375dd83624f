//! Validates a change to a topic by applying it to a copy of the controller's state.

use super::{Admin, topics::invalid};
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
