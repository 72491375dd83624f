//! Validates a change to a topic by applying it to a copy of the controller's state.

use super::topics::to_wire;
use crate::{
    access::{Resource, Right},
    controller::{Command, ControllerState, Verdict},
    core::{Core, control::refusal},
    failure::Failure,
    request_context::CallContext,
};
use imprint_proto::v1;

impl Core {
    /// What [`Core::create_topic`] would answer.
    pub(crate) async fn check_create_topic(
        &self,
        request: v1::CreateTopicRequest,
        context: &CallContext,
    ) -> Result<v1::CreateTopicResponse, Failure> {
        self.authorize(context, Right::Create, Resource::Topic(&request.name))?;
        let command = self.admin.create_command(request, context).await?;
        Box::pin(self.router.catch_up_with_controller(context)).await?;
        let topic = self.dry_run(command)?;
        Ok(v1::CreateTopicResponse { topic })
    }

    /// Whether [`Core::update_topic`] would succeed.
    pub(crate) async fn check_update_topic(
        &self,
        request: v1::UpdateTopicRequest,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.authorize(context, Right::Admin, Resource::Topic(&request.name))?;
        let command = self.admin.update_command(request, context).await?;
        self.dry_run(command).map(drop)
    }

    fn dry_run(&self, command: Command) -> Result<Option<v1::Topic>, Failure> {
        let answer = ControllerState::clone(&self.controller()).apply(command);
        match answer.verdict {
            Verdict::Done => Ok(answer.topic.as_ref().map(to_wire)),
            _ => Err(refusal(answer)),
        }
    }
}
