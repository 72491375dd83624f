//! Transaction requests, from any node to the coordinator, and from there to the participants.
//!
//! `native` validates gRPC requests, `kafka` adds Kafka's steps, `coordinator` proposes commands, `participant` appends markers and
//! offsets, `driver` completes and times out transactions, `inspect` describes them, `hanging` aborts one in a partition, and
//! `orphans` those that a give-up has left.
//! The rules are in [`imprint_node_state::transactions`].

pub mod calls;
mod coordinator;
pub(crate) mod driver;
mod hanging;
mod inspect;
mod kafka;
mod native;
mod orphans;
mod participant;

pub(crate) use coordinator::check_id;
pub(super) use hanging::{AbortProducer, AbortProducerReply};

use super::{
    Base,
    coordinator::Coordinator as Groups,
    forwarded,
    local::LocalNode,
    produce::Produce,
    replicated::{Host, Leader},
    routing::{
        Router,
        leader::{Effect, propose_failure},
        lookup::Found,
        query::questions,
    },
    verifier::Verifier,
};
use bytes::Bytes;
use calls::{TransactionCall, TransactionRequest};
use futures_util::future::BoxFuture;
use imprint_node_base::{
    failure::{Failure, Subreason},
    request::CallContext,
};
use imprint_node_state::{
    replicated::StateMachine,
    transactions::{Action, TransactionsState},
};
use imprint_proto::{envelope, ids::GroupId};
use imprint_raft::{rpc::Notices, seams::Clock};
use parking_lot::Mutex;
use std::sync::Arc;

pub struct Transactions {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    host: Host,
    produce: Arc<Produce>,
    groups: Arc<Groups>,
    pub(super) verifier: Verifier,
    clock: Arc<dyn Clock>,
    /// The settings of these names in `transactions`.
    /// Limits the log lines about topics that accept no transactions.
    refusals: Mutex<Notices>,
}

/// A partition of `@transactions` that this node leads.
type Coordinator = Leader<TransactionsState>;

impl Transactions {
    pub(super) fn new(base: &Base<'_>, produce: &Arc<Produce>, groups: &Arc<Groups>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(base.node),
            router: Arc::clone(base.router),
            host: Host::new(base),
            produce: Arc::clone(produce),
            groups: Arc::clone(groups),
            verifier: Verifier::new(base.parts, base.node, base.router),
            clock: Arc::clone(&base.parts.clock),
            refusals: Mutex::new(Notices::new(1)),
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
            let local = |_| self.serve(&call, context);
            let leader = self.router.leader(place, effect, context);
            leader.call(forwarded::transaction(&call), local).await
        })
    }

    /// Serves a request at this node's replica.
    pub(super) fn serve<'a>(
        &'a self,
        call: &'a TransactionCall,
        context: &'a CallContext,
    ) -> BoxFuture<'a, Result<Bytes, Failure>> {
        Box::pin(async move {
            let (log, context) = (GroupId(call.partition_id), &questions(context));
            match &call.request {
                TransactionRequest::Act(act) => {
                    Ok(envelope::encode(&self.act_here(log, act, context).await?))
                }
                TransactionRequest::Inspect(query) => self.inspect_here(log, query, context).await,
                TransactionRequest::Mark(marker) => self.mark_here(log, marker, context).await,
                TransactionRequest::Stage(stage) => self
                    .stage_here(log, stage, context)
                    .await
                    .map(|()| Bytes::new()),
            }
        })
    }

    fn coordinator(&self, log: GroupId) -> Result<Coordinator, Failure> {
        self.host.leader(log)
    }
}

/// Commits a command in a log entry of its own, so that its message id decides whether a full disk accepts it.
async fn propose<S: StateMachine>(
    leader: &Leader<S>,
    command: Bytes,
    message_id: u128,
    context: &CallContext,
) -> Result<S::Answer, Failure> {
    let batch = leader.log.batch(&[command], message_id).map_err(|error| {
        Subreason::TransactionLimit.failure(format!("the request is too large: {error}"))
    })?;
    let answer = leader.log.commit_one::<S>(batch, context.deadline).await;
    answer.map_err(propose_failure)
}
