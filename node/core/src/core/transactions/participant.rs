//! A participant's side: appends markers, and in `@groups` also pending offsets.

use super::{
    Transactions,
    calls::{TransactionRequest, WriteMarker, WriteOffsets},
    propose,
};
use crate::{
    consumer_groups::{
        Answer, GroupsState,
        pending::{AnyCommit, OffsetsMarker, StageOffsets},
    },
    core::{
        routing::{
            leader::{propose_failure, transaction_failure},
            lookup::Found,
            query::questions,
        },
        verifier::VerifyTransaction,
    },
    failure::Failure,
    request::context::CallContext,
    transactions::ProducerEpoch,
};
use imprint_proto::{batch::Marker, ids::GroupId};
use imprint_raft::consensus::RESERVE_COMMAND_ID;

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
        };
        let number = self.verifier.verify(&query, context).await?.number;
        let command = StageOffsets {
            transaction: (write.producer.id, number),
            ticket,
            commit: write.commit.clone(),
        };
        group_result(propose(&leader, command.encode(), 0, context).await?)
    }

    pub(super) async fn mark_here(
        &self,
        log: GroupId,
        write: &WriteMarker,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let WriteMarker {
            producer,
            number,
            committed,
            coordinator_term,
            for_offsets,
        } = *write;
        if for_offsets {
            let leader = self.host.leader::<GroupsState>(log)?;
            let command = OffsetsMarker {
                transaction: (producer.id, number),
                committed,
            };
            return group_result(
                propose(&leader, command.encode(), RESERVE_COMMAND_ID, context).await?,
            );
        }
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
        let mut marker = Marker::abort(producer.id, producer.epoch, number);
        (marker.committed, marker.coordinator_term) = (committed, coordinator_term);
        let batch = marker.batch(log.0, self.clock.now_micros());
        let batch = batch.ok_or_else(|| {
            Failure::internal(format!("a marker has the invalid epoch {}", producer.epoch))
        })?;
        let batch = self
            .verifier
            .verify_batch(batch, replica.as_ref(), context)
            .await?;
        let appended = replica.append(batch, None, context.deadline).await;
        let appended = appended.map_err(propose_failure)?;
        appended.map(drop).map_err(transaction_failure)
    }
}

fn group_result(answer: Answer) -> Result<(), Failure> {
    answer
        .done
        .map_err(|refusal| Failure::new(refusal.reason, refusal.text))
}
