//! Gives the controller the facts that it places replicas by.

use super::Control;
use crate::{
    config::keys,
    controller::{ControllerState, assignment::PinLeaders, maintenance::SetDownNodes},
    failure::Failure,
    request::context::CallContext,
    version::{KAFKA_ADMIN, PLACEMENT},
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
        if state.versions.is_on(PLACEMENT) && state.sections.placement.down != down.nodes {
            self.mutate(down, context).await?;
        }
        Ok(())
    }

    /// Does nothing before the feature, when leader balance knows no preferred leaders.
    pub(crate) async fn pin_leaders(
        &self,
        mut partitions: BTreeSet<u64>,
        pinned: bool,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let state = self.node.controller();
        partitions.retain(|id| state.is_pinned(*id) != pinned);
        if state.versions.is_on(KAFKA_ADMIN) && !partitions.is_empty() {
            self.mutate(PinLeaders { partitions, pinned }, context)
                .await?;
        }
        Ok(())
    }

    pub(crate) fn down_nodes(&self) -> SetDownNodes {
        let state = self.node.controller();
        let down = state
            .nodes
            .keys()
            .filter(|node| !self.node.is_alive(**node));
        let nodes = down.map(|node| node.0).collect();
        SetDownNodes { nodes }
    }
}
