//! Gives the controller the facts that it places replicas by.

use super::Control;
use imprint_node_base::{config::keys, failure::Failure, request::CallContext};
use imprint_node_state::controller::{
    ControllerState, DEFAULT_REPLICATION, assignment::PinLeaders, maintenance::SetDownNodes,
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// The nodes of a new cluster register their racks within this time after they are ready.
const RACKS_WITHIN: Duration = Duration::from_secs(3);

impl Control {
    /// Precedes every command that creates partitions.
    pub(crate) async fn prepare_placement(&self, context: &CallContext) -> Result<(), Failure> {
        if self.node.settings.get(keys::RACK).is_some() {
            let mut states = self.node.controller.clone();
            let known = states.wait_for(|state: &Arc<ControllerState>| {
                let mut nodes = state.nodes.keys();
                nodes.all(|node| state.rack(*node).is_some() || !self.node.is_alive(*node))
            });
            let _ = tokio::time::timeout(RACKS_WITHIN.min(context.left() / 2), known).await;
        }
        let (state, down) = (self.node.controller(), self.down_nodes());
        if state.sections.placement.down != down.nodes {
            self.mutate(down, context).await?;
        }
        Ok(())
    }

    pub(crate) async fn pin_leaders(
        &self,
        mut partitions: BTreeSet<u64>,
        pinned: bool,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let state = self.node.controller();
        partitions.retain(|id| state.is_pinned(*id) != pinned);
        if !partitions.is_empty() {
            self.mutate(PinLeaders { partitions, pinned }, context)
                .await?;
        }
        Ok(())
    }

    /// The nodes that get new replicas last.
    pub(crate) fn down_nodes(&self) -> SetDownNodes {
        let state = self.node.controller();
        let condition = |node| match self.node.reaches(node) {
            false => Condition::Down,
            true if self.node.is_fit(node) => Condition::Fit,
            true => Condition::Sick,
        };
        let nodes = state.nodes.keys().map(|node| Candidate {
            node: node.0,
            condition: condition(*node),
            rack: state.rack(*node),
            takes_replicas: !state.is_drained(*node) && !state.is_leaving(*node),
        });
        let nodes = avoided(&Vec::from_iter(nodes));
        SetDownNodes { nodes }
    }
}

const WIDE_REPLICATION: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Fit,
    Sick,
    Down,
}

struct Candidate<'a> {
    node: u64,
    condition: Condition,
    rack: Option<&'a str>,
    takes_replicas: bool,
}

/// The controller ranks all avoided nodes alike, and before racks. So a sick node is among them only if the fit ones can hold a
/// partition, and one of them is in its rack.
fn avoided(nodes: &[Candidate<'_>]) -> BTreeSet<u64> {
    let fit = || {
        nodes
            .iter()
            .filter(|one| one.condition == Condition::Fit && one.takes_replicas)
    };
    // A partition with five replicas must not get a dead node in place of a sick one.
    let could_get_dead =
        nodes.len() > WIDE_REPLICATION && nodes.iter().any(|one| one.condition == Condition::Down);
    let are_enough = fit().count()
        >= if could_get_dead {
            WIDE_REPLICATION
        } else {
            DEFAULT_REPLICATION
        };
    let avoided = nodes.iter().filter(|one| match one.condition {
        Condition::Fit => false,
        Condition::Sick => are_enough && fit().any(|other| other.rack == one.rack),
        Condition::Down => true,
    });
    avoided.map(|one| one.node).collect()
}

#[cfg(test)]
mod tests {
    use super::{Condition::*, *};

    #[test]
    fn a_sick_node_is_avoided_unless_that_costs_a_replica_or_a_rack() {
        for (conditions, racks, expected) in [
            (vec![Fit, Fit, Fit, Sick, Down], "aaaaa", vec![3, 4]),
            (vec![Fit, Fit, Sick, Sick, Down], "aaaaa", vec![4]),
            (vec![Fit, Fit, Fit, Sick, Sick], "aabbc", vec![3]),
            (vec![Fit, Fit, Fit, Fit, Sick, Down], "aaaaaa", vec![5]),
        ] {
            let nodes = (0..conditions.len()).map(|index| Candidate {
                node: index as u64,
                condition: conditions[index],
                rack: racks.get(index..=index),
                takes_replicas: true,
            });
            assert_eq!(Vec::from_iter(avoided(&Vec::from_iter(nodes))), expected);
        }
    }
}
