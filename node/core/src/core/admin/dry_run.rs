//! Validates a change to a topic by applying it to a copy of the controller's state.

use crate::{
    access::{Resource, Right},
    controller::{ControllerState, Verdict, settings::Settings},
    core::{Core, control::refusal},
    failure::Failure,
    request::context::CallContext,
};
use imprint_proto::v1;

impl Core {
    /// Whether [`Core::update_topic`] would succeed, and the settings after it.
    #[doc(hidden)]
    pub async fn check_update_topic(
        &self,
        request: v1::UpdateTopicRequest,
        context: &CallContext,
    ) -> Result<Settings, Failure> {
        self.authorize(context, Right::AlterConfigs, Resource::Topic(&request.name))?;
        let command = self.admin.update_command(request, context).await?;
        let answer = ControllerState::clone(&self.controller()).apply(command);
        match answer.verdict {
            Verdict::Done => Ok(answer.topic.map(|topic| topic.settings).unwrap_or_default()),
            _ => Err(refusal(answer)),
        }
    }
}
