//! A participant's side: appends markers, and in `@groups` also pending offsets.

use super::{
    Transactions,
    calls::{TransactionRequest, WriteMarker, WriteOffsets},
    propose,
};
use crate::{
    Confirmation,
    routing::{leader::propose_failure, lookup::Found, query::questions},
    verifier::VerifyTransaction,
};
use bytes::Bytes;
use imprint_node_base::{failure::Failure, request::CallContext, support::fan_out::join_all};
use imprint_node_state::{
    consumer_groups::{
        Answer, GroupsState,
        pending::{AnyCommit, OffsetsMarker, StageOffsets},
    },
    transactions::ProducerEpoch,
};
use imprint_proto::{
    batch::{AdmittedBatch, Marker},
    ids::GroupId,
};
use imprint_raft::consensus::RESERVE_COMMAND_ID;
use std::collections::BTreeMap;

impl Transactions {
    /// Makes offsets pending in `place`, a partition of `@groups` that was added to the producer's transaction.
    pub async fn stage_offsets(
        &self,
        place: &Found,
        producer: ProducerEpoch,
        commit: AnyCommit,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let request = TransactionRequest::Stage(WriteOffsets { producer, commit });
        self.ask(place, request, context).await.map(drop)
    }

    pub(super) async fn stage_here(
        &self,
        log: GroupId,
        write: &WriteOffsets,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let leader = self.host.leader::<GroupsState>(log)?;
        let ticket = leader.shard.read(|state| state.pending.markers);
        let query = VerifyTransaction {
            producer: write.producer,
            partition_id: log.0,
            marker_number: None,
            others: Vec::new(),
        };
        let number = self.verifier.verify(&query, context).await?.number;
        let command = StageOffsets {
            transaction: (write.producer.id, number),
            ticket,
            commit: write.commit.clone(),
        };
        group_result(propose(&leader, command.encode(), 0, context).await?)
    }

    /// Fails only if `log` has no marker. See [`WriteMarker`] for the reply.
    pub(super) async fn mark_here(
        &self,
        log: GroupId,
        write: &WriteMarker,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        let (producer, number) = (write.producer, write.number);
        if write.for_offsets {
            let leader = self.host.leader::<GroupsState>(log)?;
            let command = OffsetsMarker {
                transaction: (producer.id, number),
                committed: write.committed,
            };
            let answer = propose(&leader, command.encode(), RESERVE_COMMAND_ID, context).await?;
            return group_result(answer).map(|()| Bytes::new());
        }
        let (mut tickets, mut markers) = (BTreeMap::new(), Vec::new());
        for log in std::iter::once(log).chain(write.others.iter().copied().map(GroupId)) {
            let batch = self.marker_for(log, write)?;
            if let Some(ticket) = self.node.replica(log).and_then(|it| it.ticket_for(&batch)) {
                tickets.insert(log, ticket);
            }
            markers.push((log, batch));
        }
        let confirming = self
            .verifier
            .confirm(producer, Some(number), tickets, context);
        let confirmations = confirming.await;
        let append =
            |(log, batch)| self.append_marker(log, batch, confirmations.get(&log), context);
        let mut results = join_all(markers.into_iter().map(append)).await.into_iter();
        results.next().transpose()?;
        Ok(results.map(|result| u8::from(result.is_ok())).collect())
    }

    fn marker_for(&self, log: GroupId, write: &WriteMarker) -> Result<AdmittedBatch, Failure> {
        let ProducerEpoch { id, epoch } = write.producer;
        let mut marker = Marker::abort(id, epoch, write.number);
        (marker.committed, marker.coordinator_term) = (write.committed, write.coordinator_term);
        let batch = marker.batch(log.0, self.clock.now_micros());
        batch.ok_or_else(|| Failure::internal(format!("a marker has the invalid epoch {epoch}")))
    }

    async fn append_marker(
        &self,
        log: GroupId,
        batch: AdmittedBatch,
        confirmation: Option<&Confirmation>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let replica = self.host.leading_replica(log)?;
        // A mirror has taken no batch of the transaction, and a marker would take one of the source's offsets.
        let is_mirror = || {
            self.node
                .controller()
                .sections
                .mirrors
                .read_only
                .contains(&log.0)
        };
        if is_mirror() {
            Box::pin(self.router.catch_up_with_controller(&questions(context))).await?;
            if is_mirror() {
                return Ok(());
            }
        }
        let batch = self
            .verifier
            .verify_batch(batch, replica.as_ref(), confirmation, context)
            .await?;
        let appended = replica.propose(batch, None, context.deadline).await;
        appended.map(drop).map_err(propose_failure)
    }
}

fn group_result(answer: Answer) -> Result<(), Failure> {
    answer
        .done
        .map_err(|refusal| Failure::new(refusal.reason, refusal.text))
}
