//! Transaction requests, from any node to the coordinator, and from there to the participants.
//!
//! `native` validates gRPC requests, `coordinator` proposes commands, `participant` appends markers and offsets, `driver`
//! completes and times out transactions, and `inspect` describes them. The rules are in [`crate::transactions`].

pub(crate) mod calls;
mod coordinator;
pub(crate) mod driver;
mod inspect;
mod native;
mod participant;

pub(crate) use coordinator::check_id;

use super::{
    CoreParts,
    control::Control,
    local::LocalNode,
    produce::Produce,
    routing::{
        Router,
        leader::{Effect, LeaderCall, propose_failure},
        lookup::Found,
        query::questions,
    },
    verifier::Verifier,
};
use crate::{
    backend::Replica,
    consumer_groups::Shards,
    failure::{Failure, Reason, Subreason},
    forward::internal::Op,
    request_context::CallContext,
    transactions::Action,
};
use bytes::Bytes;
use calls::{TransactionCall, TransactionRequest};
use futures_util::future::BoxFuture;
use imprint_proto::{
    batch::{AdmittedBatch, BatchBuilder, Message},
    envelope,
    ids::GroupId,
    limits::BatchLimits,
};
use imprint_raft::seams::Clock;
use std::{sync::Arc, time::Duration};

/// Serves transaction requests.
pub(crate) struct Transactions {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    control: Arc<Control>,
    produce: Arc<Produce>,
    pub(super) verifier: Verifier,
    shards: Arc<Shards>,
    clock: Arc<dyn Clock>,
    /// The settings of these names in `transactions`.
    max_timeout: Duration,
    max_state_bytes: u64,
}

/// A local replica that leads, as far as it knows.
struct Leader {
    log: GroupId,
    replica: Arc<dyn Replica>,
}

impl Transactions {
    pub(super) fn new(
        parts: &CoreParts,
        node: &Arc<LocalNode>,
        router: &Arc<Router>,
        control: &Arc<Control>,
        produce: &Arc<Produce>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            router: Arc::clone(router),
            control: Arc::clone(control),
            produce: Arc::clone(produce),
            verifier: Verifier::new(parts, node, router),
            shards: Arc::clone(&parts.shards),
            clock: Arc::clone(&parts.clock),
            max_timeout: node.settings.duration("transactions.max_timeout"),
            max_state_bytes: node.settings.size("transactions.max_state_bytes"),
        })
    }

    /// Has a partition's leader serve a request.
    fn ask<'a>(
        &'a self,
        place: &'a Found,
        request: TransactionRequest,
        context: &'a CallContext,
    ) -> BoxFuture<'a, Result<Bytes, Failure>> {
        let effect = match &request {
            // A retry might find the producer fenced, and hide that the first attempt committed.
            TransactionRequest::Act(act) if matches!(act.action, Action::End(_)) => Effect::Writes,
            _ => Effect::Repeats,
        };
        let call = TransactionCall {
            partition_id: place.group().0,
            request,
        };
        Box::pin(async move {
            let at_leader = LeaderCall {
                group: place.group(),
                nodes: &place.nodes(),
                context,
                op: Op::Transaction,
                effect,
                body: &|| envelope::encode(&call),
            };
            self.router
                .at_leader(at_leader, |_| self.serve(&call, context), Ok)
                .await
        })
    }

    /// Serves a request at this node's replica.
    pub(super) fn serve<'a>(
        &'a self,
        call: &'a TransactionCall,
        context: &'a CallContext,
    ) -> BoxFuture<'a, Result<Bytes, Failure>> {
        Box::pin(async move {
            let (leader, context) = (
                &self.leader(GroupId(call.partition_id))?,
                &questions(context),
            );
            match &call.request {
                TransactionRequest::Act(act) => Ok(envelope::encode(
                    &self.act_here(leader, act, context).await?,
                )),
                TransactionRequest::Inspect(query) => {
                    self.inspect_here(leader, query, context).await
                }
                TransactionRequest::Mark(marker) => self
                    .mark_here(leader, marker, context)
                    .await
                    .map(|()| Bytes::new()),
                TransactionRequest::Stage(stage) => self
                    .stage_here(leader, stage, context)
                    .await
                    .map(|()| Bytes::new()),
            }
        })
    }

    fn leader(&self, log: GroupId) -> Result<Leader, Failure> {
        match self.node.replica(log) {
            Some(replica) if replica.is_leader() => Ok(Leader { log, replica }),
            replica => {
                let message = format!(
                    "node {} does not lead Raft group {log}",
                    self.node.node_id()
                );
                Err(Failure::new(Reason::NotLeader, message)
                    .with_leader(replica.and_then(|replica| replica.leader())))
            }
        }
    }

    /// Commits a state machine command and returns the reply.
    async fn propose(
        &self,
        leader: &Leader,
        command: &[u8],
        message_id: u128,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        let limits = BatchLimits::default();
        let mut builder = BatchBuilder::new(limits);
        let message = Message {
            id: message_id,
            origin_timestamp_us: self.clock.now_micros(),
            payload: command,
            headers: &[],
        };
        builder.push(message).map_err(|error| {
            Subreason::TransactionLimit.failure(format!("the request is too large: {error}"))
        })?;
        let bytes = builder.build().map_err(Failure::internal)?.into_bytes();
        let batch = AdmittedBatch::admit(bytes, leader.log.0, &limits)
            .map_err(|(error, _)| Failure::internal(error))?;
        let proposed = leader.replica.propose(batch, None, context.deadline).await;
        Ok(proposed.map_err(propose_failure)?.reply)
    }
}
