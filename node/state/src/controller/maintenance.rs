//! Commands that add partitions and that steer placement and leadership: racks, drains, and the switch of leader balance.

use super::{ControllerState, mutation::Mutation, settings};
use crate::{
    failure::{Failure, Reason},
    version::PLACEMENT,
};
use bytes::Bytes;
use imprint_proto::{envelope, ids::NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

envelope! {
    /// The controller's section `placement`.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct PlacementRecord: version 1, compat 0 {
        racks: BTreeMap<u64, String>,
        drained: BTreeSet<u64>,
        /// The nodes that were unreachable when partitions were last created.
        down: BTreeSet<u64>,
        leader_balance_off: bool,
        /// The partitions whose preferred leader an operator chose. Empty before logical version 4.
        #[since(1)]
        pinned: BTreeSet<u64> = BTreeSet::new(),
    }
}

envelope! {
    /// Records a node's `rack` setting.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SetRack: version 0, compat 0 {
        node_id: u64,
        rack: Option<String>,
    }
}

envelope! {
    /// Precedes the creation of partitions, since the state machine cannot ask which nodes are up.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SetDownNodes: version 0, compat 0 {
        nodes: BTreeSet<u64>,
    }
}

envelope! {
    /// Begins or ends a drain.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SetDrained: version 0, compat 0 {
        node_id: u64,
        drained: bool,
        /// The nodes that the quorum check counted as stopped. A concurrent drain of another one invalidates it.
        checked: BTreeSet<u64>,
    }
}

envelope! {
    /// Switches automatic leader balance.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SetLeaderBalance: version 0, compat 0 {
        enabled: bool,
    }
}

envelope! {
    /// Grows a topic to at least `total` partitions. The reply is its `TopicRecord`.
    #[derive(Debug, Clone, PartialEq)]
    pub struct AddPartitions: version 0, compat 0 {
        topic: String,
        topic_id: u64,
        total: u32,
    }
}

impl ControllerState {
    pub fn rack(&self, node: NodeId) -> Option<&str> {
        self.sections
            .placement
            .racks
            .get(&node.0)
            .map(String::as_str)
    }

    pub fn is_drained(&self, node: NodeId) -> bool {
        self.sections.placement.drained.contains(&node.0)
    }

    /// Drops what is recorded about a node that was removed.
    pub(super) fn forget_placement(&mut self, node: NodeId) {
        let placement = self.placement_mut();
        placement.racks.remove(&node.0);
        placement.drained.remove(&node.0);
        placement.down.remove(&node.0);
    }

    pub fn check_registered(&self, node: NodeId) -> Result<(), Failure> {
        if self.nodes.contains_key(&node) {
            return Ok(());
        }
        let message = format!("node {node} is not registered");
        Err(Failure::new(Reason::NodeNotFound, message))
    }

    fn placement_mut(&mut self) -> &mut PlacementRecord {
        Arc::make_mut(&mut self.sections.placement)
    }
}

impl Mutation for SetRack {
    const KIND: u32 = 40;
    const FEATURE: &'static str = PLACEMENT;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.check_registered(NodeId(self.node_id))?;
        let racks = &mut state.placement_mut().racks;
        match self.rack {
            Some(rack) => racks.insert(self.node_id, rack),
            None => racks.remove(&self.node_id),
        };
        Ok(Bytes::new())
    }
}

impl Mutation for SetDownNodes {
    const KIND: u32 = 41;
    const FEATURE: &'static str = PLACEMENT;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.placement_mut().down = self.nodes;
        Ok(Bytes::new())
    }
}

impl Mutation for SetDrained {
    const KIND: u32 = 42;
    const FEATURE: &'static str = PLACEMENT;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.check_registered(NodeId(self.node_id))?;
        let drained = &mut state.placement_mut().drained;
        if !self.drained {
            drained.remove(&self.node_id);
        } else if drained.insert(self.node_id)
            && let Some(other) = drained.difference(&self.checked).next()
        {
            let message = format!("node {other} was drained at the same time");
            return Err(Failure::new(Reason::Stale, message));
        }
        Ok(Bytes::new())
    }
}

impl Mutation for SetLeaderBalance {
    const KIND: u32 = 43;
    const FEATURE: &'static str = PLACEMENT;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.placement_mut().leader_balance_off = !self.enabled;
        Ok(Bytes::new())
    }
}

impl Mutation for AddPartitions {
    const KIND: u32 = 44;
    const FEATURE: &'static str = PLACEMENT;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let invalid = |problem: &str| Failure::invalid("total", problem);
        settings::check_partitions_at(self.total, &state.versions)
            .map_err(|refusal| invalid(&refusal.problem))?;
        let mut topic = match state.topics.get(&self.topic) {
            Some(topic) if topic.topic_id == self.topic_id => topic.as_ref().clone(),
            _ => return Err(Failure::topic_not_found(&self.topic)),
        };
        let count = self.total.saturating_sub(topic.partitions.len() as u32);
        let (replication, nodes) = (topic.replication as usize, state.placeable_nodes().len());
        if replication > nodes {
            let message = format!("replication factor {replication} exceeds the {nodes} nodes");
            return Err(Failure::new(Reason::NotEnoughNodes, message));
        }
        if !state.has_ids_for(count, replication) {
            return Err(invalid("not enough partition and replica ids are left"));
        }
        state.check_tenant_growth(&topic.name, count, replication)?;
        let added = state.place_partitions(&topic.partitions, count, replication);
        topic.partitions.extend(added);
        let reply = envelope::encode(&topic);
        state.topics.insert(self.topic, Arc::new(topic));
        Ok(reply)
    }
}
