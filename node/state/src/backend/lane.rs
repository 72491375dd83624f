//! A Raft group's lane as a [`Lane`], and its results in the terms of this interface.

use super::{Appended, Lane, Outcome, ProposeError, Proposed};
use async_trait::async_trait;
use futures_util::{FutureExt, future::BoxFuture};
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

fn proposed(proposed: consensus::Proposed) -> Proposed {
    Proposed {
        base_offset: proposed.base_offset,
        last_offset: proposed.last_offset,
        timestamp_us: proposed.timestamp_us,
        epoch: proposed.epoch,
        reply: proposed.reply,
        duplicate: proposed.duplicate,
    }
}

pub fn appended(result: consensus::Appended, deadline: Instant) -> Appended {
    let result = result.map_err(|error| propose_error(error, deadline))?;
    Ok(result.map(proposed))
}

pub fn refusal_as_text(appended: Appended) -> Result<Proposed, ProposeError> {
    appended?.map_err(|refusal| ProposeError::Refused(refusal.to_string()))
}

#[async_trait]
impl Lane for consensus::Lane {
    fn is_open(&self) -> bool {
        consensus::Lane::is_open(self)
    }

    async fn submit(
        &mut self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        deadline: Instant,
    ) -> Result<Outcome, ProposeError> {
        let outcome = Lane::append(self, batch, expected_offset, deadline).await?;
        Ok(Box::pin(outcome.map(refusal_as_text)))
    }

    async fn append(
        &mut self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        deadline: Instant,
    ) -> Result<BoxFuture<'static, Appended>, ProposeError> {
        let submitted = consensus::Lane::submit(self, batch, expected_offset, deadline).await;
        let submitted = submitted.map_err(|error| propose_error(error, deadline))?;
        let outcome = self.outcome_of(submitted);
        Ok(Box::pin(
            outcome.map(move |result| appended(result, deadline)),
        ))
    }
}
