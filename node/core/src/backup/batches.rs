//! `RestoreBatches`: appends stamped batches through Raft, like any others.
//!
//! Each batch is proposed with its own offset as the expected one, and nothing else writes to the partition. So a retry, a new
//! leader or a second restore of the same backup can store nothing twice or out of place.
//!
//! In a topic restore, a request without batches to a full partition appends the entry that forgets its producers.

use super::Backups;
use crate::{
    disk_guard::Allowance,
    forwarded,
    routing::{
        leader::{Effect, linearize_failure, propose_failure},
        lookup::Found,
        query::questions,
    },
};
use bytes::Bytes;
use imprint_node_base::{
    failure::{Failure, Reason},
    permits::Wanted,
    request::CallContext,
};
use imprint_node_state::{
    backend::{ProposeError, Replica},
    controller::ControllerState,
};
use imprint_proto::{
    batch::{AdmittedBatch, StampedBatch, split_batches},
    limits::DEFAULT_MAX_BATCH_BYTES,
    v1,
};
use std::sync::Arc;
use tokio::time::Instant;

impl Backups<'_> {
    pub async fn restore_batches(
        &self,
        request: v1::RestoreBatchesRequest,
        context: &CallContext,
    ) -> Result<v1::RestoreBatchesResponse, Failure> {
        self.node.check_not_stopping()?;
        let index = request.partition;
        let look = |state: &ControllerState| {
            state.filling_topic(
                (&request.backup_id, request.topic_id),
                &request.topic,
                index,
            )
        };
        let topic = self.router.look_up(&questions(context), look).await?;
        let found = Found { topic, index };
        if !request.batches.is_empty() && !self.disks.shrinks(&found.topic) {
            self.disks.check_room_of(&found)?;
        }
        let wanted = Wanted {
            partition_id: found.group().0,
            bytes: request.batches.len() as u64,
            connection: context.connection.as_ref(),
        };
        let _permit = self.produce.budgets.take(wanted)?;
        let local =
            |replica: Arc<dyn Replica>| self.append_here(replica, &request, &found, context);
        let leader = self.router.leader(&found, Effect::Repeats, context);
        let call = forwarded::restore_batches(&request);
        leader.call(call, local).await
    }

    async fn append_here(
        &self,
        replica: Arc<dyn Replica>,
        request: &v1::RestoreBatchesRequest,
        found: &Found,
        context: &CallContext,
    ) -> Result<v1::RestoreBatchesResponse, Failure> {
        let deadline = context.deadline;
        let allowance = match request.batches.is_empty() {
            true => Allowance::UpTo(0),
            false => Box::pin(self.disks.pace_filling(&found.topic, replica.as_ref())).await?,
        };
        let (mut batches, max_bytes) = match allowance {
            Allowance::Wait => (Vec::new(), 0),
            Allowance::UpTo(bytes) => (self.admit(&request.batches, found.group().0)?, bytes),
        };
        let end_of =
            |batch: &AdmittedBatch| batch.header().base_offset.checked_add(batch.span().into());
        let full_at = self
            .node
            .controller()
            .sections
            .restore
            .ends
            .get(&found.group().0)
            .copied();
        if let Some(full_at) = full_at
            && let Some(end) = batches.iter().filter_map(end_of).find(|end| *end > full_at)
        {
            let problem = format!("one ends at offset {end}, and the restored log at {full_at}");
            return Err(Failure::invalid("batches", problem));
        }
        let end = replica.offsets().end;
        batches.retain(|batch| end_of(batch) > Some(end));
        self.disks.note_filled(keep_first(&mut batches, max_bytes));
        if batches.is_empty() {
            replica
                .linearize(deadline)
                .await
                .map_err(linearize_failure)?;
        } else {
            match append(replica.as_ref(), batches, deadline).await {
                // Another attempt got ahead of this one.
                Err(ProposeError::OffsetMismatch { expected, next })
                    if end <= expected && expected < next => {}
                Err(error) => return Err(propose_failure(error)),
                Ok(()) => {}
            }
        }
        if request.start_offset > replica.offsets().start {
            let trimmed = replica.trim(request.start_offset, deadline).await;
            trimmed.map_err(propose_failure)?;
        }
        let commit_offset = replica.offsets().commit;
        if request.batches.is_empty() && full_at == Some(commit_offset) {
            forget_producers(replica.as_ref(), commit_offset, deadline).await?;
        }
        Ok(v1::RestoreBatchesResponse {
            commit_offset,
            waits_for_uploads: allowance == Allowance::Wait,
            served_by: Some(self.node.node_ref(self.node.node_id(), &context.listener)),
        })
    }

    fn admit(&self, batches: &Bytes, partition_id: u64) -> Result<Vec<AdmittedBatch>, Failure> {
        let limit = self.node.batch_sizes().ceiling.for_dead_letter();
        let admitted = split_batches(batches.clone()).map(|bytes| {
            let bytes = bytes.map_err(malformed)?;
            let batch = AdmittedBatch::restored(bytes.clone(), partition_id).map_err(malformed)?;
            if batch.is_packed() {
                let stored = StampedBatch::from_contiguous(bytes).map_err(malformed)?;
                stored.packed().map_err(malformed)?;
            }
            // A backup may hold the pieces of an expansion, which have up to this size under any limit.
            if batch.batch_length() > DEFAULT_MAX_BATCH_BYTES {
                limit.check("batches", batch.batch_length())?;
            }
            Ok(batch)
        });
        admitted.collect()
    }
}

/// Drops the batches that begin after `max_bytes`, which the client sends again. Returns the length of the others.
fn keep_first(batches: &mut Vec<AdmittedBatch>, max_bytes: u64) -> u64 {
    let mut bytes = 0;
    batches.retain(|batch| {
        let fits = bytes <= max_bytes;
        bytes += if fits { batch.batch_length() } else { 0 };
        fits
    });
    bytes
}

async fn forget_producers(
    replica: &dyn Replica,
    end: u64,
    deadline: Instant,
) -> Result<(), Failure> {
    if let Some((open @ 1.., _)) = replica.open_transactions() {
        let problem = format!("they leave {open} transaction(s) open, which nobody could end");
        return Err(Failure::invalid("batches", problem));
    }
    replica
        .forget_producers(end, deadline)
        .await
        .map_err(propose_failure)
}

fn malformed(error: impl std::fmt::Display) -> Failure {
    Failure::field(Reason::BatchMalformed, "batches", error.to_string())
}

async fn append(
    replica: &dyn Replica,
    batches: Vec<AdmittedBatch>,
    deadline: Instant,
) -> Result<(), ProposeError> {
    let (mut lane, mut outcomes) = (replica.lane()?, Vec::new());
    for batch in batches {
        let offset = batch.header().base_offset;
        outcomes.push(lane.submit(batch, Some(offset), deadline).await?);
    }
    for outcome in outcomes {
        outcome.await?;
    }
    Ok(())
}
