//! Aborts the transaction that a producer has open in one partition, on an operator's request.
//!
//! The coordinator decides, so that no transaction is split. If the partition is in its transaction, it aborts that everywhere, unless
//! it has decided to commit. Otherwise the partition's transaction is an orphan, as a restore from copied data directories can leave.
//! The coordinator then forgets the producer id, which no transaction can use again, and only after that does the partition append a
//! marker of its own.

use super::{Transactions, calls::Act};
use crate::{
    Hosted, forwarded,
    routing::{
        leader::{Effect, confirm_leader, propose_failure},
        query::questions,
    },
    verifier::has_ended,
};
use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    request::CallContext,
};
use imprint_node_state::transactions::{AbortOpen, Action, Expire, Phase, forced_abort};
use imprint_proto::{envelope, envelope_enum};
use imprint_raft::journal::ProducerState;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_millis(50);

envelope! {
    /// To the coordinator; the reply is a [`Standing`].
    #[derive(Debug, Clone, PartialEq)]
    pub struct AbortProducer: version 0, compat 0 {
        producer_id: u64,
        partition_id: u64,
        /// The partition's transaction is known to be an orphan, so the producer id is to be forgotten.
        forget: bool,
    }
}

envelope_enum! {
    /// What the coordinator knows of a producer's transaction in a partition.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) enum Standing: closed {
        /// The transaction is aborted, and its marker is in flight.
        Aborting = 0,
        /// The coordinator knows the producer id, and will send the partition no marker.
        NotParticipant = 1,
        UnknownProducer = 2,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct AbortProducerReply: version 0, compat 0 {
        standing: Standing,
    }
}

impl Hosted {
    /// A producer's state at the partition's leader, after every acknowledged batch and marker.
    pub async fn producer_state(
        &self,
        producer_id: u64,
        context: &CallContext,
    ) -> Result<Option<ProducerState>, Failure> {
        self.confirm_leadership(context).await?;
        let mut states = self.replica.producer_states().into_iter();
        Ok(states.find(|state| state.producer_id == producer_id))
    }
}

impl Transactions {
    /// Returns once the transaction that is open in `seen` has ended in this partition.
    pub async fn abort_in_partition(
        &self,
        hosted: &Hosted,
        seen: ProducerState,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let mut query = AbortProducer {
            producer_id: seen.producer_id,
            partition_id: hosted.found.group().0,
            forget: false,
        };
        loop {
            let standing = self.ask_to_abort(&query, context).await?;
            tokio::time::sleep(CHECK_EVERY).await;
            // Read after the reply: a transaction that the coordinator had completed by then has its marker here.
            let now = hosted.producer_state(seen.producer_id, context).await?;
            let Some(open) = now.filter(|now| now.transaction_start == seen.transaction_start)
            else {
                return Ok(());
            };
            if standing == Standing::UnknownProducer {
                return self.abort_orphan(hosted, open, context).await;
            }
            if context.left() < CHECK_EVERY {
                let message = "the transaction's marker has not arrived yet";
                return Err(Failure::new(Reason::DeadlineExceeded, message));
            }
            query.forget = standing == Standing::NotParticipant;
        }
    }

    async fn abort_orphan(
        &self,
        Hosted { found, replica }: &Hosted,
        open: ProducerState,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let marker = forced_abort(open.producer_id, open.epoch);
        let batch = marker.batch(found.group().0, self.clock.now_micros());
        let mut batch = batch.ok_or_else(|| Failure::internal("a marker could not be built"))?;
        if let Some(ticket) = replica.ticket_for(&batch) {
            batch = batch.with_ticket(ticket);
        }
        let appended = replica.propose(batch, None, context.deadline).await;
        appended.map_err(propose_failure)?;
        tracing::warn!(
            topic = found.topic.name,
            partition = found.index,
            producer_id = open.producer_id,
            "aborted a transaction that no coordinator knows"
        );
        Ok(())
    }

    async fn ask_to_abort(
        &self,
        query: &AbortProducer,
        context: &CallContext,
    ) -> Result<Standing, Failure> {
        let place = match self
            .verifier
            .coordinator_of(query.producer_id, context)
            .await
        {
            Err(failure) if failure.reason == Reason::TopicNotFound => {
                return Ok(Standing::UnknownProducer);
            }
            place => place?,
        };
        let local = |_| self.abort_here(query, context);
        let leader = self.router.leader(&place, Effect::Repeats, context);
        let reply = Box::pin(leader.call(forwarded::abort_producer(query), local)).await?;
        Ok(reply.standing)
    }

    /// The coordinator's side. It takes one step, and the partition asks again.
    pub(crate) async fn abort_here(
        &self,
        query: &AbortProducer,
        context: &CallContext,
    ) -> Result<AbortProducerReply, Failure> {
        let context = &questions(context);
        let log = self
            .verifier
            .coordinator_of(query.producer_id, context)
            .await?
            .group();
        let coordinator = self.coordinator(log)?;
        confirm_leader(coordinator.log.replica.as_ref(), context.deadline).await?;
        let known = coordinator.shard.read(|state| {
            let id = state.id_of_producer(query.producer_id)?;
            Some((state.get(&id)?.clone(), id))
        });
        let reply = |standing| Ok(AbortProducerReply { standing });
        let Some((latest, id)) = known else {
            return reply(Standing::UnknownProducer);
        };
        let takes_part = latest.participants.contains_key(&query.partition_id);
        let (number, updated_us) = (latest.number, latest.updated_us);
        let action = match latest.phase {
            Phase::Decided if takes_part && latest.committed => {
                let message = "the transaction is committed, and its marker is on the way";
                return Err(Subreason::InvalidTransactionState.failure(message));
            }
            Phase::Open if takes_part || query.forget => Some(Action::Abort(AbortOpen { number })),
            Phase::Empty | Phase::Complete if query.forget => {
                Some(Action::Expire(Expire { updated_us }))
            }
            _ => None,
        };
        if let Some(action) = action {
            let acted = Box::pin(self.act_here(log, &Act::new(id, action), context)).await;
            // The producer has moved on in a transaction elsewhere.
            let is_overtaken = |failure: &Failure| {
                failure.reason == Reason::Stale || (!takes_part && has_ended(failure))
            };
            acted
                .map(drop)
                .or_else(|failure| match is_overtaken(&failure) {
                    true => Ok(()),
                    false => Err(failure),
                })?;
        }
        reply(match takes_part {
            true => Standing::Aborting,
            false => Standing::NotParticipant,
        })
    }
}
