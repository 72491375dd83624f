//! Asks a transaction's coordinator whether a partition may append a batch, offsets or a marker for it.
//!
//! The answer is linearizable. The partition takes a ticket before it asks, and the append checks that ticket, so the
//! transaction cannot end in between unnoticed.
//!
//! Only the coordinator knows a producer's transactional id, so it also checks the user's right on it. A batch that needs no ticket
//! is therefore verified too, unless the same user was authorized for that producer recently.

mod together;

pub use together::{Confirmation, Confirmations};

use super::{
    CoreParts,
    access::{AuthorizedProducers, ProducerUse},
    forwarded,
    local::LocalNode,
    routing::{
        Router,
        leader::{Effect, confirm_leader},
        lookup::Found,
        query::questions,
    },
};
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Reason, Subreason},
    request::CallContext,
};
use imprint_node_state::{
    backend::Replica,
    consumer_groups::Shards,
    controller::TRANSACTIONS_TOPIC,
    transactions::{PARTITIONS, Phase, ProducerEpoch, TransactionsState},
};
use imprint_proto::{batch::AdmittedBatch, envelope};
use imprint_raft::planted::Bug;
use std::sync::Arc;

/// Marks a refusal: the coordinator has lost the producer in a cut of its log, or of the controller's.
pub(super) const CUT_FACT: &str = "cut";

envelope! {
    /// Is this partition in the producer's open transaction? Or, for a marker: is that transaction still incomplete?
    #[derive(Debug, Clone, PartialEq)]
    pub struct VerifyTransaction: version 1, compat 0 {
        producer: ProducerEpoch,
        partition_id: u64,
        marker_number: Option<u64>,
        /// Further partitions. They are answered only if `partition_id` is confirmed.
        #[since(1)]
        others: Vec<u64> = Vec::new(),
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct Verified: version 1, compat 0 {
        number: u64,
        /// Those of the query's `others` that are confirmed too. An older coordinator names none.
        #[since(1)]
        others: Vec<u64> = Vec::new(),
    }
}

pub(super) struct Verifier {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    shards: Arc<Shards>,
    authorized: AuthorizedProducers,
}

impl Verifier {
    pub fn new(parts: &CoreParts, node: &Arc<LocalNode>, router: &Arc<Router>) -> Self {
        Self {
            node: Arc::clone(node),
            router: Arc::clone(router),
            shards: Arc::clone(&parts.shards),
            authorized: AuthorizedProducers::default(),
        }
    }

    /// Gives a transactional batch or a marker its ticket, if it needs one. Refuses a batch in another user's transaction.
    /// The partition's `confirmation` spares the question.
    pub async fn verify_batch(
        &self,
        batch: AdmittedBatch,
        replica: &dyn Replica,
        confirmation: Option<&Confirmation>,
        context: &CallContext,
    ) -> Result<AdmittedBatch, Failure> {
        let Some(stamp) = batch.producer().filter(|_| batch.is_transactional()) else {
            return Ok(batch);
        };
        let ticket = replica.ticket_for(&batch);
        let ticket = ticket.filter(|_| !replica.has_judged(&batch));
        let marker_number = batch.marker().map(|marker| marker.number);
        let unauthorized = self.unauthorized(stamp.producer_id, marker_number, context);
        if ticket.is_none() && unauthorized.is_none() {
            return Ok(batch);
        }
        let query = VerifyTransaction {
            producer: ProducerEpoch {
                id: stamp.producer_id,
                epoch: stamp.epoch,
            },
            partition_id: batch.partition_id(),
            marker_number,
            others: Vec::new(),
        };
        let known = confirmation.filter(|known| known.producer == query.producer);
        let answer = match known.map(|known| &known.answer) {
            _ if Bug::UnverifiedTransaction.is_planted() => Ok(ticket),
            Some(Err(failure)) => Err(failure.clone()),
            Some(Ok(ticket)) if unauthorized.is_none() => Ok(Some(*ticket)),
            _ => self.verify(&query, context).await.map(|_| {
                if let Some(key) = unauthorized {
                    self.authorized.insert(key);
                }
                ticket
            }),
        };
        match answer {
            Ok(Some(ticket)) => Ok(batch.with_ticket(ticket)),
            Ok(None) => Ok(batch),
            // A retry may arrive after its transaction has ended. It appends nothing, and the log has its answer.
            Err(failure) if has_ended(&failure) && replica.has_judged(&batch) => Ok(batch),
            Err(failure) => Err(failure),
        }
    }

    /// `Some` if the coordinator has yet to authorize the caller as producer `id`. A marker needs no right.
    fn unauthorized(
        &self,
        id: u64,
        marker: Option<u64>,
        caller: &CallContext,
    ) -> Option<ProducerUse> {
        let missing = || self.authorized.missing(&self.node.access, caller, id);
        marker.is_none().then(missing).flatten()
    }

    pub async fn verify(
        &self,
        query: &VerifyTransaction,
        context: &CallContext,
    ) -> Result<Verified, Failure> {
        match Box::pin(self.ask(query, &questions(context))).await {
            Ok(reply) => Ok(reply),
            Err(failure) if failure.reason == Reason::TopicNotFound => {
                Err(self.mark_if_cut(query.refusal(), query, &TransactionsState::default()))
            }
            Err(failure) if failure.is_safe_to_retry() => Err(coordinator_unavailable(&failure)),
            Err(failure) => Err(failure),
        }
    }

    async fn ask(
        &self,
        query: &VerifyTransaction,
        context: &CallContext,
    ) -> Result<Verified, Failure> {
        let place = self.coordinator_of(query.producer.id, context).await?;
        let local = |_| self.verify_here(query, context);
        let leader = self.router.leader(&place, Effect::Reads, context);
        let call = forwarded::verify_transaction(query);
        leader.call(call, local).await
    }

    /// The coordinator's side.
    pub async fn verify_here(
        &self,
        query: &VerifyTransaction,
        context: &CallContext,
    ) -> Result<Verified, Failure> {
        let log = self
            .coordinator_of(query.producer.id, context)
            .await?
            .group();
        let replica = self.node.open_replica(log)?;
        // Taken first: the shard of a replica that is removed after the check would be empty.
        let shard = self.shards.hosted.of::<TransactionsState>(log);
        confirm_leader(replica.as_ref(), context.deadline).await?;
        if self.node.access.is_required() && query.marker_number.is_none() {
            let id = shard.read(|state| state.id_of_producer(query.producer.id));
            let id = id.ok_or_else(|| query.refusal())?;
            self.authorize(&id, context).await?;
        }
        shard.read(|state| {
            query
                .answer(state)
                .map_err(|refusal| self.mark_if_cut(refusal, query, state))
        })
    }

    fn mark_if_cut(
        &self,
        refusal: Failure,
        query: &VerifyTransaction,
        state: &TransactionsState,
    ) -> Failure {
        let was_cut = state.record().was_cut || self.node.controller().sections.lost_ids.was_cut();
        match was_cut && state.has_lost(query.producer.id) {
            true => refusal.with_fact(CUT_FACT, true),
            false => refusal,
        }
    }

    /// Refuses a caller who may not write to the transactional id.
    async fn authorize(&self, id: &str, context: &CallContext) -> Result<(), Failure> {
        let (access, resource) = (&self.node.access, Resource::TransactionalId(id));
        if access.may(context, Right::Write, resource) {
            return Ok(());
        }
        // This node may have missed a grant.
        Box::pin(self.router.catch_up_with_controller(&questions(context))).await?;
        access
            .check(context, &[(Right::Write, resource)])
            .map_err(|mut failure| {
                // The caller named only a producer id, and must not learn the transactional id.
                if failure.subreason() == Some(Subreason::PermissionDenied) {
                    failure.message =
                        "the user lacks the write right on the producer's transactional id".into();
                }
                failure
            })
    }

    pub async fn coordinator_of(
        &self,
        producer_id: u64,
        context: &CallContext,
    ) -> Result<Found, Failure> {
        let partition = (producer_id % u64::from(PARTITIONS)) as u32;
        Box::pin(
            self.router
                .find(TRANSACTIONS_TOPIC, partition, &questions(context)),
        )
        .await
    }
}

/// Drops the failure's leader hint, which is the coordinator's and would misdirect a writer.
pub(super) fn coordinator_unavailable(failure: &Failure) -> Failure {
    let why = &failure.message;
    let message = format!("the transaction coordinator is unavailable: {why}");
    Failure::new(Reason::NotReady, message)
}

/// Whether the coordinator refused because of the transaction's state, which it reads only for an authorized user.
pub(super) fn has_ended(failure: &Failure) -> bool {
    failure.reason == Reason::ProducerFenced
        || failure.subreason() == Some(Subreason::InvalidTransactionState)
}

impl VerifyTransaction {
    fn answer(&self, state: &TransactionsState) -> Result<Verified, Failure> {
        let transaction = state
            .of_producer(self.producer.id)
            .ok_or_else(|| self.refusal())?;
        let is_current = match self.marker_number {
            Some(number) => transaction.unmarked() == Some((self.producer.id, number)),
            None => {
                transaction.check_producer(self.producer)?;
                transaction.phase == Phase::Open
            }
        };
        let is_added = |id: &u64| transaction.participants.contains_key(id);
        match is_current && is_added(&self.partition_id) {
            true => Ok(Verified {
                number: transaction.number,
                others: self.others.iter().copied().filter(is_added).collect(),
            }),
            false => Err(self.refusal()),
        }
    }

    fn refusal(&self) -> Failure {
        let message = format!(
            "producer {} has no open transaction with this partition: add it first",
            self.producer.id
        );
        Subreason::InvalidTransactionState.failure(message)
    }
}
