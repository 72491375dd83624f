//! Kafka's reassignments: moves that succeed or fail one by one, and may change a partition's number of replicas.

use super::{Membership, preview};
use crate::Found;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::controller::{
    ControllerState,
    moves::{StartMoves, Targets},
};
use std::time::Duration;

/// How long a cancellation waits for the added replicas to go, so that a list right after it is empty.
const CANCELLED_WITHIN: Duration = Duration::from_secs(3);

/// A partition and its new nodes. `None` cancels its move.
pub type Reassignment = (Found, Option<Vec<u64>>);

impl Membership {
    /// Returns a result for each. Cancelling where nothing moves fails with [`Reason::Stale`].
    pub async fn reassign(
        &self,
        wanted: &[Reassignment],
        context: &CallContext,
    ) -> Result<Vec<Result<(), Failure>>, Failure> {
        let state = self.state_to_change(context).await?;
        let mut results: Vec<_> = wanted.iter().map(|one| self.target(&state, one)).collect();
        let (mut starts, mut cancels) = (Targets::new(), Targets::new());
        for ((found, nodes), result) in wanted.iter().zip(&results) {
            if let Ok(target) = result {
                // Of two entries for one partition, the later one counts.
                let (own, other) = match nodes {
                    Some(_) => (&mut starts, &mut cancels),
                    None => (&mut cancels, &mut starts),
                };
                own.insert(found.group().0, target.clone());
                other.remove(&found.group().0);
            }
        }
        let refusals = state.raises_beyond_max_bytes(&starts);
        starts.retain(|id, _| !refusals.contains_key(id));
        let cancelled = self.revert(cancels, context).await;
        let started = self.start_pinned(&state, starts, context).await;
        for ((found, nodes), result) in wanted.iter().zip(&mut results) {
            if let (true, Some(refusal)) = (result.is_ok(), refusals.get(&found.group().0)) {
                *result = Err(refusal.clone());
            }
            let outcome = if nodes.is_some() {
                &started
            } else {
                &cancelled
            };
            if let (true, Err(failure)) = (result.is_ok(), outcome) {
                *result = Err(failure.clone());
            }
        }
        Ok(results.into_iter().map(|one| one.map(drop)).collect())
    }

    fn target(
        &self,
        state: &ControllerState,
        (found, nodes): &Reassignment,
    ) -> Result<Vec<u64>, Failure> {
        let (topic, name) = (
            &found.topic.name,
            format!("{}/{}", found.topic.name, found.index),
        );
        let partition = found.current(state);
        let partition = partition.ok_or_else(|| Failure::topic_not_found(topic))?;
        let Some(nodes) = nodes else {
            if state.move_of(partition.partition_id).is_none() {
                return Err(Failure::new(Reason::Stale, format!("{name} is not moving")));
            }
            let origin = state.origin_nodes(partition);
            return state.check_assignment(&origin).map(|()| origin);
        };
        state.check_assignment(nodes)?;
        state.check_size(&found.topic, partition, nodes.len())?;
        self.check_reduction(state, partition, nodes)?;
        // A new node that is down only blocks the move. Without a leader it could not even be cancelled.
        self.planner(state)
            .check_quorum(&format!("{name} has"), &state.origin_nodes(partition))?;
        Ok(nodes.clone())
    }

    async fn start_pinned(
        &self,
        state: &ControllerState,
        targets: Targets,
        context: &CallContext,
    ) -> Result<(), Failure> {
        if targets.is_empty() {
            return Ok(());
        }
        let partitions = targets.keys().copied().collect();
        let start = StartMoves {
            targets,
            ..StartMoves::default()
        };
        let after = preview(state, &start)?;
        if let Some((_, refusal)) = Box::pin(self.short_node(state, &after, context)).await {
            return Err(refusal);
        }
        self.control.mutate(start, context).await?;
        self.control.pin_leaders(partitions, true, context).await
    }

    async fn revert(&self, targets: Targets, context: &CallContext) -> Result<(), Failure> {
        if targets.is_empty() {
            return Ok(());
        }
        let ids: Vec<u64> = targets.keys().copied().collect();
        let revert = StartMoves {
            targets,
            ..StartMoves::default()
        };
        self.control.mutate(revert, context).await?;
        let mut states = self.node.controller.clone();
        let ended = states.wait_for(|state| ids.iter().all(|id| state.move_of(*id).is_none()));
        let _ = tokio::time::timeout(CANCELLED_WITHIN.min(context.left() / 2), ended).await;
        Ok(())
    }
}
