//! What the controller's leader asks about an erasure, and the answers of the other nodes.

use crate::{
    admin::Admin,
    duties::Work,
    forwarded,
    routing::{leader::Effect, lookup::Found, query::replica_query},
};
use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    request::CallContext,
};
use imprint_node_state::{
    backend::Replica,
    tiering::{ownership::Place, writable_prefix},
};
use imprint_proto::{
    envelope,
    ids::{GroupId, NodeId},
};
use imprint_raft::consensus::history::{ErasurePass, ErasureProof};
use std::{collections::BTreeMap, future::ready, sync::Arc, time::Duration};
use tokio::time::timeout_at;

/// Of each request. The next round continues where one has run out of time.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The oldest proof of ownership with which a listing of the bucket counts.
const OWNED_WITHIN: Duration = Duration::from_secs(10);

envelope! {
    /// A leader's progress in one partition.
    #[derive(Debug, Clone, PartialEq)]
    pub struct PassReport: version 0, compat 0 {
        /// Its last pass. The default if it has finished none.
        pass: ErasurePass,
        /// What holds up the next.
        obstacle: Option<String>,
    }
}

envelope! {
    /// Asks a node to confirm an erasure. Both maps are by Raft group.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ProofQuery: version 0, compat 0 {
        passes: BTreeMap<u64, ErasurePass>,
        /// The ids of the replicas that belong on the node.
        replicas: BTreeMap<u64, u64>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct ProofReply: version 0, compat 0 {
        /// Why the node does not confirm it.
        waiting: Option<String>,
        /// The entries of its quarantine that may hold the partitions' batches.
        quarantined: u64,
    }
}

impl Admin {
    pub(super) async fn ask_for_pass(&self, found: &Found) -> Result<PassReport, Failure> {
        let (query, context) = (
            replica_query(found.group(), 0, true),
            CallContext::node(TIMEOUT),
        );
        let local = |replica: Arc<dyn Replica>| {
            ready(self.report_pass_here(replica.as_ref(), query.partition_id))
        };
        let leader = self.router.leader(found, Effect::Reads, &context);
        leader.call(forwarded::report_pass(&query), local).await
    }

    /// Serves [`forwarded::report_pass`].
    pub(crate) fn report_pass_here(
        &self,
        replica: &dyn Replica,
        partition_id: u64,
    ) -> Result<PassReport, Failure> {
        self.node.check_leads(replica, partition_id)?;
        let (duties, group) = (&self.node.duties, GroupId(partition_id));
        let held = self.compaction.why_held().map(str::to_owned);
        Ok(PassReport {
            pass: duties.erasures.pass_of(group),
            obstacle: held.or_else(|| duties.failure(Work::Erase, group)),
        })
    }

    pub(super) async fn ask_to_confirm(
        &self,
        node: NodeId,
        passes: &[(Found, ErasurePass)],
    ) -> Result<ProofReply, Failure> {
        let (mut query, context) = (ProofQuery::default(), CallContext::node(TIMEOUT));
        for (found, pass) in passes {
            query.passes.insert(found.group().0, *pass);
            if let Some(replica) = found.partition().replica_on(node.0) {
                query.replicas.insert(found.group().0, replica.replica_id);
            }
        }
        match node == self.node.node_id() {
            true => self.confirm_erasure_here(&query, &context).await,
            false => {
                self.router
                    .query(node, forwarded::confirm_erasure(&query), &context)
                    .await
            }
        }
    }

    /// Serves [`forwarded::confirm_erasure`].
    pub(crate) async fn confirm_erasure_here(
        &self,
        query: &ProofQuery,
        context: &CallContext,
    ) -> Result<ProofReply, Failure> {
        let proof = self
            .node
            .replicas
            .confirm_erasure(&query.passes, &query.replicas);
        let Ok(proof) = timeout_at(context.deadline, proof).await else {
            let message = "the check of its files has not ended yet";
            return Err(Failure::new(Reason::DeadlineExceeded, message));
        };
        let (waiting, quarantined) = match proof.map_err(Failure::internal)? {
            ErasureProof::Confirmed { quarantined } => (None, quarantined as u64),
            ErasureProof::Waiting { group, why } => {
                let (node, partition) = (self.node.node_id(), self.node.label(GroupId(group)));
                (
                    Some(format!("node {node}'s replica of {partition} {why}")),
                    0,
                )
            }
        };
        Ok(ProofReply {
            waiting,
            quarantined,
        })
    }

    pub(super) async fn ask_to_forget(&self, node: NodeId) -> Result<(), Failure> {
        let context = CallContext::node(TIMEOUT);
        match node == self.node.node_id() {
            true => self.queues.forget_batches(&context).await,
            false => {
                self.router
                    .query(node, forwarded::forget_batches(&()), &context)
                    .await
            }
        }
    }

    pub(super) async fn sweep_erased(&self, found: &Found) -> Result<(), Failure> {
        let (query, context) = (
            replica_query(found.group(), 0, true),
            CallContext::node(TIMEOUT),
        );
        let local = |replica| self.sweep_erased_here(replica, query.partition_id, &context);
        let leader = self.router.leader(found, Effect::Repeats, &context);
        leader.call(forwarded::sweep_erased(&query), local).await
    }

    /// Serves [`forwarded::sweep_erased`]: deletes the objects that the manifest does not name, without the usual wait.
    pub(crate) async fn sweep_erased_here(
        &self,
        replica: Arc<dyn Replica>,
        partition_id: u64,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.node.check_leads(replica.as_ref(), partition_id)?;
        let swept = timeout_at(context.deadline, self.sweep_now(replica.as_ref())).await;
        let swept = swept.unwrap_or_else(|_| Err("it did not answer in time".to_owned()));
        swept.map_err(|why| Subreason::BucketUnavailable.failure(why))
    }

    async fn sweep_now(&self, replica: &dyn Replica) -> Result<(), String> {
        let (state, board) = (self.node.controller(), &self.node.tiering);
        let place = Place {
            prefix: writable_prefix(&state, board)?.to_owned(),
            url: state.sections.tiering.url.clone().unwrap_or_default(),
        };
        // A wrong bucket would list nothing too.
        board.ownership.prove(&place, OWNED_WITHIN).await?;
        let history = replica.history().ok_or("the replica has no history")?;
        let swept = history.sweep(&place.prefix, Duration::ZERO).await;
        swept.map_err(|error| error.to_string())
    }
}
