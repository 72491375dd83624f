//! Pipelined proposals: one proposer has many in flight, and they are stored in submission order.
//!
//! [`Group::propose`] waits for each outcome and retries after renewing the lease. A [`ProposalPipeline`] submits without waiting, so a
//! proposal must not be retried after its successors, nor may they be stored without it.
//!
//! Invariants:
//! * All proposals of a pipeline belong to one term; once that term is over, they append nothing.
//! * Once a proposal is rejected, so are all later ones: see [`Sequencer`].

use std::sync::Arc;

use imprint_proto::batch::AdmittedBatch;
use imprint_proto::ids::NodeId;
use openraft::alias::OneshotReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::time::Instant;

use super::group::{Group, ProposeError, Proposed, deposed, propose_error, to_proposed};
use super::types::{AppRecord, CommittedLeaderId, TypeConfig};
use crate::journal::Sequencer;

/// A proposal pipeline: submits batches to the leader without waiting for commits, and keeps them in order.
///
/// A pipeline belongs to one term. Once a proposal is rejected, no later one is stored.
pub struct ProposalPipeline {
    group: Arc<Group>,
    term: u64,
    sequencer: Sequencer,
}

/// A submitted proposal whose outcome can be awaited later. Dropping this does not cancel the proposal.
pub enum Submitted {
    /// A producer's retry of a batch that is already committed.
    Known(Proposed),
    /// In flight in openraft.
    UnderWay {
        /// Receives openraft's result.
        answer: OneshotReceiverOf<TypeConfig, ClientWriteResult<TypeConfig>>,
        /// The number of offsets that the batch takes.
        messages: u32,
        /// When [`Submitted::outcome`] stops waiting.
        deadline: Instant,
    },
}

/// Whether this replica still leads in a given term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeaderStatus {
    /// It leads and holds the lease.
    Leader,
    /// It leads, but must renew its lease before proposing: the group was quiesced, or a voter was slow.
    NeedsLeaseRenewal,
    NoLongerLeader {
        leader: Option<NodeId>,
    },
}

impl Group {
    /// Opens a proposal pipeline for the current term.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if this replica is not the leader.
    pub fn lane(self: &Arc<Self>) -> Result<ProposalPipeline, ProposeError> {
        let (leads, term) = {
            let metrics = self.metrics.borrow_watched();
            (self.leads(&metrics), metrics.current_term)
        };
        if !leads {
            let leader = self.leader();
            return Err(ProposeError::NotLeader { leader });
        }
        Ok(ProposalPipeline {
            group: Arc::clone(self),
            term,
            sequencer: Sequencer::default(),
        })
    }

    fn leader_status(&self, term: u64) -> LeaderStatus {
        {
            let metrics = self.metrics.borrow_watched();
            if self.leads(&metrics) && metrics.current_term == term {
                return match self.has_lease(&metrics) {
                    true => LeaderStatus::Leader,
                    false => LeaderStatus::NeedsLeaseRenewal,
                };
            }
        }
        // If this replica leads again in a later term, do not name it as the leader to retry at.
        let leader = self.leader().filter(|_| !self.is_leader());
        LeaderStatus::NoLongerLeader { leader }
    }
}

impl ProposalPipeline {
    /// Whether this replica still leads in the pipeline's term, as far as it knows.
    pub fn is_open(&self) -> bool {
        !matches!(
            self.group.leader_status(self.term),
            LeaderStatus::NoLongerLeader { .. }
        )
    }

    /// Submits a batch without waiting for its commit. May wait to renew the leader lease.
    ///
    /// # Errors
    /// The batch was not appended, and no later batch of this pipeline will be.
    pub async fn submit(
        &mut self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        deadline: Instant,
    ) -> Result<Submitted, ProposeError> {
        let messages = batch.span();
        let known = self.group.outcome_from_producer_state(&batch);
        if let Some(Ok(stored)) = known {
            // A committed duplicate takes no position in the pipeline, so later batches may follow.
            return Ok(Submitted::Known(stored));
        }
        // Take the position before any check can fail: the gap then makes the journal reject all later batches.
        let turn = self.sequencer.next_turn();
        if let Some(Err(refused)) = known {
            return Err(refused);
        }
        if self.group.is_out_of_space() {
            return Err(ProposeError::NoRoom);
        }
        self.renew_lease(deadline).await?;
        let record = AppRecord::Admitted {
            batch,
            expected_offset,
            turn: Some(turn),
        };
        let (responder, answer) = ProgressResponder::complete_only();
        let leadership = CommittedLeaderId { term: self.term };
        let write = self.group.raft().write(record).with_leader(leadership);
        let send = write.responder(responder).into_future();
        let sent = self.group.unless_deposed(self.term, send).await;
        let sent = sent.ok_or_else(deposed)?;
        sent.map_err(|fatal| ProposeError::Stopped(fatal.to_string()))?;
        Ok(Submitted::UnderWay {
            answer,
            messages,
            deadline,
        })
    }

    /// As [`Submitted::outcome`], but ends with an unknown outcome once this replica is deposed and cannot learn the result.
    pub fn outcome_of(
        &self,
        submitted: Submitted,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + use<> {
        let (group, term) = (Arc::clone(&self.group), self.term);
        async move {
            let outcome = group.unless_deposed(term, submitted.outcome()).await;
            outcome.unwrap_or_else(|| Err(deposed()))
        }
    }

    async fn renew_lease(&self, deadline: Instant) -> Result<(), ProposeError> {
        self.group.wake();
        let mut standing = self.group.leader_status(self.term);
        if standing == LeaderStatus::NeedsLeaseRenewal {
            Box::pin(self.group.renew_lease(deadline)).await;
            standing = self.group.leader_status(self.term);
        }
        match standing {
            LeaderStatus::Leader => Ok(()),
            LeaderStatus::NoLongerLeader { leader } => Err(ProposeError::NotLeader { leader }),
            LeaderStatus::NeedsLeaseRenewal => Err(ProposeError::NotLeader { leader: None }),
        }
    }
}

impl Submitted {
    /// Waits until the batch is committed, or until the deadline given to [`ProposalPipeline::submit`].
    ///
    /// # Errors
    /// The same as for [`Group::propose`].
    pub async fn outcome(self) -> Result<Proposed, ProposeError> {
        let (answer, messages, deadline) = match self {
            Self::Known(stored) => return Ok(stored),
            Self::UnderWay {
                answer,
                messages,
                deadline,
            } => (answer, messages, deadline),
        };
        match tokio::time::timeout_at(deadline, answer).await {
            Ok(Ok(Ok(response))) => {
                let epoch = response.log_id.leader_id.term;
                to_proposed(epoch, messages, response.data)
            }
            Ok(Ok(Err(error))) => Err(propose_error(RaftError::APIError(error))),
            Ok(Err(_)) => Err(ProposeError::Stopped(
                "Raft dropped the proposal without a result".into(),
            )),
            Err(_) => Err(ProposeError::Unknown("the deadline passed".into())),
        }
    }
}
