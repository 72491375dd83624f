//! Refuses the batches of a tenant that has reached its `max_bytes`.

use super::Produce;
use crate::routing::{leader::await_commits, query::questions};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::backend::Replica;
use imprint_proto::batch::AdmittedBatch;
use std::time::Duration;

/// Without the controller's answer by then, this node's own view decides.
const CATCH_UP_WITHIN: Duration = Duration::from_millis(500);

impl Produce {
    /// For a batch whose tenant is full in this node's view. Clients do not retry the refusal, so it must be certain: the tenant is
    /// still full, and the batch is no retry of one that the log has. Such a retry appends nothing.
    pub(super) async fn check_full_tenant(
        &self,
        batch: &AdmittedBatch,
        topic: &str,
        replica: &dyn Replica,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let brief = questions(context).within(CATCH_UP_WITHIN);
        _ = self.router.catch_up_with_controller(&brief).await;
        let result = self.node.check_tenant_space(&self.node.controller(), topic);
        if result.is_ok() || batch.producer().is_none() {
            return result;
        }
        if !replica.has_judged(batch) {
            // An earlier attempt may be in flight.
            await_commits(replica, context).await?;
        }
        match replica.has_judged(batch) {
            true => Ok(()),
            false => result,
        }
    }
}
