//! Keeps the registry read-only while a link follows another.

use super::Schemas;
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::{
    controller::ControllerState,
    schemas::{Code, READONLY},
};
use imprint_proto::v1;

impl Schemas {
    pub(super) async fn check_may_unlock(
        &self,
        configs: &[v1::SchemaConfig],
        context: &CallContext,
    ) -> Result<(), Failure> {
        let unlocks = |config: &v1::SchemaConfig| {
            config.subject.is_empty()
                && config.mode.is_some()
                && !config.mode().eq_ignore_ascii_case(READONLY)
        };
        let check = |state: &ControllerState| {
            match state.registry_link() {
            Some(link) if configs.iter().any(unlocks) => Err(Code::NotPermitted.failure(format!(
                "the registry follows link {link:?}, and is read-only until its last mirror is promoted; see `imprint mirror update --follow`"
            ))),
            _ => Ok(()),
        }
        };
        if check(&self.node.controller()).is_err() {
            // This node may not have applied the switch yet.
            self.router
                .catch_up_with_controller(&CallContext::node(context.left()))
                .await?;
        }
        check(&self.node.controller())
    }
}
