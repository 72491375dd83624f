//! `Send`: appends one batch.
//!
//! ```text
//! SendRequest ─▶ find partition ─▶ size and permits ─▶ at the leader: admission ─▶ propose
//! ```
//!
//! The batch is validated once, on the leader's node; a node that forwards it checks only its size.

use super::{Produce, admission::acknowledgement};
use crate::{
    backend::Replica,
    core::routing::{
        leader::{Effect, LeaderCall, unknown_outcome},
        lookup::{Found, check_not_internal},
    },
    failure::{Failure, Reason},
    forward::ops::Op,
    permits::{AppendPermit, Wanted},
    request::CallContext,
};
use bytes::Bytes;
use imprint_proto::{limits::BatchLimits, v1};
use prost::Message;
use std::sync::Arc;
use tokio::time::Instant;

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
        let (found, limits) = self
            .find_for(&request.batch, &request.topic, request.partition, context)
            .await?;
        let partition = found.partition().partition_id;
        let wanted = Wanted {
            partition_id: partition,
            bytes: request.batch.len() as u64,
            connection: context.connection.as_ref(),
        };
        let permit = Arc::new(self.budgets.take(wanted)?);
        let nodes = found.nodes();
        let call = LeaderCall {
            group: found.group(),
            nodes: &nodes,
            context,
            op: Op::Send,
            effect: Effect::Writes,
            body: &|| request.encode_to_vec().into(),
        };
        let local = |replica: Arc<dyn Replica>| {
            self.append_here(replica, &request, &found, &limits, &permit, context)
        };
        self.router.at_leader(call, local, decode_response).await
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
        let batch = self
            .admit(&request.batch, replica.as_ref(), partition, limits, context)
            .await?;
        let (bytes, messages) = (batch.batch_length(), batch.message_count());
        let proposed_at = Instant::now();
        let (expected, deadline) = (request.expected_offset, context.deadline);
        let permit = Arc::clone(permit);
        // A task of its own: when the caller goes away the batch may still be in the log's queue,
        // and its permit must not be given back before that is over.
        let proposal = tokio::spawn(async move {
            let result = replica.propose(batch, expected, deadline).await;
            drop(permit);
            result
        });
        let proposed = match proposal.await {
            Ok(result) => {
                self.record_outcome(result, found.topic.topic_id, bytes, messages, proposed_at)?
            }
            Err(error) => return Err(unknown_outcome(error.to_string(), false)),
        };
        let served_by = self.node.node_ref(self.node.node_id(), &context.listener);
        Ok(acknowledgement(&proposed, served_by))
    }
}

fn decode_response(bytes: Bytes) -> Result<v1::SendResponse, Failure> {
    // The other node has answered "done": an answer that can't be read hides a success.
    v1::SendResponse::decode(bytes).map_err(Failure::outcome_unknown)
}
