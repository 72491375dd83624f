//! `Send`: appends one batch.
//!
//! ```text
//! SendRequest ─▶ find partition ─▶ size and permits ─▶ at the leader: admission ─▶ append
//! ```
//!
//! The batch is validated once, on the leader's node; a node that forwards it checks only its size.

use super::{
    Produce,
    admission::wanted,
    append::{Target, acknowledgement},
};
use crate::{
    forwarded,
    routing::{
        leader::Effect,
        lookup::{Found, check_not_internal},
    },
};
use imprint_node_base::{
    clients::Event,
    failure::{Failure, Reason},
    permits::AppendPermit,
    request::CallContext,
};
use imprint_node_state::backend::Replica;
use imprint_proto::{limits::BatchLimits, v1};
use std::sync::Arc;

impl Produce {
    /// Appends one batch and answers when it is committed.
    pub async fn send(
        &self,
        request: v1::SendRequest,
        context: &CallContext,
    ) -> Result<v1::SendResponse, Failure> {
        self.node.check_not_stopping()?;
        check_not_internal(&request.topic)?;
        self.node.check_formed()?;
        let topic = (request.topic.as_str(), request.topic_id);
        let (found, limits) = self
            .find_for(&request.batch, topic, request.partition, context)
            .await?;
        let wanted = wanted(&found, request.batch.len() as u64, context);
        let permit = Arc::new(self.budgets.take(wanted)?);
        let local = |replica: Arc<dyn Replica>| {
            self.append_here(replica, &request, &found, &limits, &permit, context)
        };
        let mut call = forwarded::send(&request);
        // The leader reported success, so the batch may be stored.
        call.unreadable = |_, error| Failure::outcome_unknown(error);
        let leader = self.router.leader(&found, Effect::Writes, context);
        let stored = leader.call(call, local).await?;
        let (topic_id, bytes) = (found.topic.topic_id, request.batch.len() as u64);
        context.note(Event::Produced { topic_id, bytes });
        Ok(stored)
    }

    async fn append_here(
        &self,
        replica: Arc<dyn Replica>,
        request: &v1::SendRequest,
        found: &Found,
        limits: &BatchLimits,
        permit: &Arc<AppendPermit>,
        context: &CallContext,
    ) -> Result<v1::SendResponse, Failure> {
        let partition = found.partition().partition_id;
        if !replica.is_leader() {
            let message = format!(
                "node {} does not lead partition {partition}",
                self.node.node_id()
            );
            return Err(Failure::new(Reason::NotLeader, message).with_leader(replica.leader()));
        }
        let batch = self.admit(&request.batch, found, limits, context).await?;
        let target = Target {
            found,
            replica,
            lane: None,
            expected_offset: request.expected_offset,
            confirmation: None,
            is_erasure: false,
        };
        let pending = self.append(batch, target, context).await;
        let pending = pending.map_err(|refused| refused.failure)?;
        let permit = Arc::clone(permit);
        // A task of its own, so that the permit is held until the outcome even if the caller leaves.
        let outcome = tokio::spawn(async move {
            let outcome = pending.outcome().await;
            drop(permit);
            outcome
        });
        let proposed = outcome.await.map_err(Failure::outcome_unknown)??;
        let served_by = self.node.node_ref(self.node.node_id(), &context.listener);
        Ok(acknowledgement(&proposed, served_by))
    }
}
