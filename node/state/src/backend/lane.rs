//! A Raft group's lane as a [`ProposalPipeline`], and its results in the terms of this interface.

use super::{Outcome, ProposalPipeline, ProposeError, Proposed};
use async_trait::async_trait;
use futures_util::FutureExt;
use imprint_proto::batch::AdmittedBatch;
use imprint_raft::consensus;
use tokio::time::Instant;

pub fn propose_error(error: consensus::ProposeError, deadline: Instant) -> ProposeError {
    use consensus::ProposeError as Raft;
    let detail = error.to_string();
    match error {
        Raft::NotLeader { leader } => ProposeError::NotLeader { leader },
        Raft::OffsetMismatch { expected, next } => ProposeError::OffsetMismatch { expected, next },
        Raft::Producer(refusal) => ProposeError::Producer(refusal),
        Raft::Transaction(refusal) => ProposeError::Transaction(refusal),
        Raft::Refused(reason) => ProposeError::Refused(reason),
        Raft::NoRoom => ProposeError::NoRoom,
        Raft::TrimAboveCommit { .. } => ProposeError::Refused(detail),
        // A replica that stops may have appended what it was just given.
        Raft::Unknown(_) | Raft::Stopped(_) => ProposeError::Unknown {
            detail,
            deadline: Instant::now() >= deadline,
        },
    }
}

pub fn outcome(
    result: Result<Proposed, consensus::ProposeError>,
    deadline: Instant,
) -> Result<Proposed, ProposeError> {
    result.map_err(|error| propose_error(error, deadline))
}

#[async_trait]
impl ProposalPipeline for consensus::ProposalPipeline {
    fn is_open(&self) -> bool {
        consensus::ProposalPipeline::is_open(self)
    }

    async fn submit(
        &mut self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        deadline: Instant,
    ) -> Result<Outcome, ProposeError> {
        let submitted =
            consensus::ProposalPipeline::submit(self, batch, expected_offset, deadline).await;
        let submitted = submitted.map_err(|error| propose_error(error, deadline))?;
        let result = self.outcome_of(submitted);
        Ok(Box::pin(
            result.map(move |result| outcome(result, deadline)),
        ))
    }
}
