//! Pipelined proposals: one proposer has many in flight, and they are stored in submission order.
//!
//! [`Group::propose`] waits for each outcome and retries after renewing the lease. A lane submits without waiting, so a
//! proposal must not be retried after its successors, nor may they be stored without it.
//!
//! Invariants:
//! * All proposals of a lane belong to one term; once that term is over, they append nothing.
//! * Once a proposal is rejected, so are all later ones: see [`Row`].

use std::sync::Arc;

use imprint_proto::batch::AdmittedBatch;
use imprint_proto::ids::NodeId;
use openraft::ServerState;
use openraft::alias::OneshotReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::time::Instant;

use super::group::{Group, ProposeError, Proposed, propose_error, proposed};
use super::types::{AppRecord, CommittedLeaderId, TypeConfig};
use crate::journal::Row;

/// See the module's text.
pub struct Lane {
    group: Arc<Group>,
    term: u64,
    row: Row,
}

/// A proposal that is on its way; its outcome can be awaited whenever it suits. Dropping it gives up the answer, not the
/// proposal.
pub enum Submitted {
    /// It had been stored before.
    Known(Proposed),
    /// It has been handed over.
    UnderWay {
        /// What openraft will say.
        answer: OneshotReceiverOf<TypeConfig, ClientWriteResult<TypeConfig>>,
        /// Messages in the batch.
        messages: u32,
        /// How long the outcome may be awaited.
        deadline: Instant,
    },
}

/// What a replica can do with a proposal of a certain leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// Take it.
    Leads,
    /// Take it once a majority has been heard again: the group slept, or a voter was slow.
    LeaseRanOut,
    /// Nothing any more.
    Over { leader: Option<NodeId> },
}

impl Group {
    /// Begins to propose in order, if this replica leads.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`].
    pub fn lane(self: &Arc<Self>) -> Result<Lane, ProposeError> {
        let (leads, term) = {
            let metrics = self.raft().metrics();
            let metrics = metrics.borrow_watched();
            (metrics.state == ServerState::Leader, metrics.current_term)
        };
        if !leads {
            let leader = self.leader();
            return Err(ProposeError::NotLeader { leader });
        }
        Ok(Lane {
            group: Arc::clone(self),
            term,
            row: Row::default(),
        })
    }

    fn standing(&self, term: u64) -> Standing {
        {
            let metrics = self.raft().metrics();
            let metrics = metrics.borrow_watched();
            if metrics.state == ServerState::Leader && metrics.current_term == term {
                return match self.has_lease(&metrics) {
                    true => Standing::Leads,
                    false => Standing::LeaseRanOut,
                };
            }
        }
        // It may lead again, in another term: no hint then.
        let leader = self.leader().filter(|_| !self.is_leader());
        Standing::Over { leader }
    }
}

impl Lane {
    /// Whether the leadership that it began in goes on, as far as this replica knows.
    pub fn is_open(&self) -> bool {
        !matches!(self.group.standing(self.term), Standing::Over { .. })
    }

    /// Submits a batch. Waits only where leadership has to be renewed first.
    ///
    /// # Errors
    /// Nothing was appended, and nothing submitted later will be.
    pub async fn submit(
        &mut self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        deadline: Instant,
    ) -> Result<Submitted, ProposeError> {
        let messages = batch.message_count();
        let known = self.group.known_outcome(&batch);
        if let Some(Ok(stored)) = known {
            // It is in the log, and what comes behind it may follow.
            return Ok(Submitted::Known(stored));
        }
        // Taken in any case: without it the rest of the row is void.
        let turn = self.row.next_turn();
        if let Some(Err(refused)) = known {
            return Err(refused);
        }
        if self.group.has_no_room() {
            return Err(ProposeError::NoRoom);
        }
        self.renew(deadline).await?;
        let record = AppRecord::Admitted {
            batch,
            expected_offset,
            turn: Some(turn),
        };
        let (responder, answer) = ProgressResponder::complete_only();
        let leadership = CommittedLeaderId { term: self.term };
        let write = self.group.raft().write(record).with_leader(leadership);
        let sent = write.responder(responder).await;
        sent.map_err(|fatal| ProposeError::Stopped(fatal.to_string()))?;
        Ok(Submitted::UnderWay {
            answer,
            messages,
            deadline,
        })
    }

    async fn renew(&self, deadline: Instant) -> Result<(), ProposeError> {
        self.group.wake();
        let mut standing = self.group.standing(self.term);
        if standing == Standing::LeaseRanOut {
            self.group.renew_lease(deadline).await;
            standing = self.group.standing(self.term);
        }
        match standing {
            Standing::Leads => Ok(()),
            Standing::Over { leader } => Err(ProposeError::NotLeader { leader }),
            Standing::LeaseRanOut => Err(ProposeError::NotLeader { leader: None }),
        }
    }
}

impl Submitted {
    /// Waits until the batch is committed, at most until the deadline that it was submitted with.
    ///
    /// # Errors
    /// As of [`Group::propose`].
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
                proposed(epoch, messages, response.data)
            }
            Ok(Ok(Err(error))) => Err(propose_error(RaftError::APIError(error))),
            Ok(Err(_)) => Err(ProposeError::Stopped("it gave no answer".into())),
            Err(_) => Err(ProposeError::Unknown("the deadline passed".into())),
        }
    }
}
