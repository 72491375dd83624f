//! Aborts the transactions that a give-up has left without a way to end: those that are open across a gap in doubt, and those that a cut
//! has taken from their coordinator. The operator was told so.

use super::{Transactions, calls::WriteMarker};
use crate::{
    Hosted,
    verifier::{CUT_FACT, VerifyTransaction},
};
use imprint_node_base::request::CallContext;
use imprint_node_state::transactions::ProducerEpoch;
use imprint_proto::ids::GroupId;

impl Transactions {
    /// A failure is tried again while the last stable offset stays where it is.
    pub(crate) async fn end_orphans(&self, hosted: &Hosted, context: impl Fn() -> CallContext) {
        // No coordinator knows the producers of a backup, whose markers are yet to come.
        if self
            .node
            .controller()
            .sections
            .restore
            .check_filled(&hosted.found.topic)
            .is_err()
        {
            return;
        }
        let states = hosted.replica.producer_states().into_iter();
        for open in states.filter(|state| state.transaction_start.is_some()) {
            if (open.is_in_doubt || self.is_cut_off(open.producer_id, &context()).await)
                && let Err(failure) =
                    Box::pin(self.abort_in_partition(hosted, open, &context())).await
            {
                return tracing::debug!(%failure, "a transaction was not aborted after a give-up");
            }
        }
    }

    /// Drops a transaction's pending offsets in a partition of `@groups`, if no marker will come.
    pub(crate) async fn end_orphaned_offsets(
        &self,
        log: GroupId,
        (id, number): (u64, u64),
        context: &CallContext,
    ) {
        let abort = WriteMarker {
            producer: ProducerEpoch { id, epoch: 0 },
            number,
            committed: false,
            coordinator_term: 0,
            for_offsets: true,
            others: Vec::new(),
        };
        if self.is_cut_off(id, context).await
            && let Err(failure) = Box::pin(self.mark_here(log, &abort, context)).await
        {
            tracing::debug!(%failure, "pending offsets were not dropped after a give-up");
        }
    }

    async fn is_cut_off(&self, id: u64, context: &CallContext) -> bool {
        let query = VerifyTransaction {
            producer: ProducerEpoch { id, epoch: 0 },
            partition_id: 0,
            marker_number: Some(0),
            others: Vec::new(),
        };
        let answer = self.verifier.verify(&query, context).await;
        answer.is_err_and(|failure| failure.facts.iter().any(|(name, _)| name == CUT_FACT))
    }
}
