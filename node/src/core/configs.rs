//! Changes the configs of brokers and consumer groups, which only Kafka clients set.

use super::{
    Core,
    access::{Need, Rule, rules::whole},
};
use crate::{
    access::{Principal, Resource, Right},
    controller::configs::ChangeConfigs,
    failure::Failure,
    request_context::CallContext,
};

impl Rule for ChangeConfigs {
    fn needs(&self, _: &Principal) -> Vec<Need<'_>> {
        let brokers = self.brokers.keys().map(|_| Resource::Cluster);
        let resources = brokers.chain(self.groups.keys().map(|name| Resource::Group(name)));
        Vec::from_iter(resources.map(|resource| (Right::AlterConfigs, resource)))
    }

    fn actions(&self) -> Vec<String> {
        whole(self).into()
    }
}

impl Core {
    /// Checks the caller's rights, and audits the change.
    pub(crate) async fn change_configs(
        &self,
        change: ChangeConfigs,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let action = self.node.access.admit(&change, context)?;
        let result = self.control.mutate(change, context).await;
        action.ended(result.as_ref().err());
        result.map(drop)
    }
}
