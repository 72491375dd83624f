//! Refuses the batches of a tenant that has reached its `max_bytes`.

use super::Produce;
use crate::routing::{leader::confirm_leader, query::questions};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::backend::Replica;
use imprint_proto::batch::AdmittedBatch;
use std::time::Duration;
use tokio::time::timeout_at;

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
            await_commits(replica, context).await?;
        }
        match replica.has_judged(batch) {
            true => Ok(()),
            false => result,
        }
    }
}

/// Waits for the batches in flight, which may include an earlier attempt.
async fn await_commits(replica: &dyn Replica, context: &CallContext) -> Result<(), Failure> {
    confirm_leader(replica, context.deadline).await?;
    let (end, mut commit) = (replica.offsets().end, replica.watch_commit());
    let committed = timeout_at(context.deadline, commit.wait_for(|commit| *commit >= end));
    if matches!(committed.await, Ok(Ok(_))) {
        return Ok(());
    }
    let message = "the partition's earlier batches are not committed yet";
    Err(Failure::new(Reason::DeadlineExceeded, message))
}
