//! Which tenants take no writes at this node.

use super::LocalNode;
use imprint_node_base::failure::Failure;
use imprint_node_state::controller::ControllerState;
use imprint_proto::v1::TenantState;

impl LocalNode {
    /// Refuses a write to a topic whose tenant is full, by the controller's record or by this node's own count.
    pub fn check_tenant_space(&self, state: &ControllerState, topic: &str) -> Result<(), Failure> {
        let Some(tenant) = state.sections.tenants.of(topic) else {
            return Ok(());
        };
        let is_full = tenant.state() == TenantState::Full
            || self.overrun_tenants.read().contains(&tenant.revision);
        match is_full {
            true => Err(tenant.refusal(topic)),
            false => Ok(()),
        }
    }
}
