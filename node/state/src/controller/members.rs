//! Mutations that add and remove members.
//!
//! An added node may register once, with any volume. A leaving node gets no new replica, and is removed when it has
//! none left. Its volume is then retired, so its node id can be added again. Each change raises the revision of the
//! volumes, which makes every node rewrite its formation record.

use super::{
    ControllerState, ReplicaRecord,
    default_replication::FactorOrigin,
    mutation::Mutation,
    roster::{AddedMember, RosterRecord},
    state::take,
};
use crate::{
    failure::{Failure, Reason, Subreason},
    support::btree,
    version::MEMBERSHIP,
};
use bytes::Bytes;
use imprint_proto::{envelope, ids::NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Every pair of members exchanges pings, and every member replicates the controller.
const MAX_MEMBERS: usize = 100;

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct AddMember: version 0, compat 0 {
        node_id: u64,
        peer_address: String,
    }
}

envelope! {
    /// Starts or cancels removals, together with the moves that follow from that.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct SetLeaving: version 0, compat 0 {
        leave: Option<u64>,
        stay: BTreeSet<u64>,
        targets: BTreeMap<u64, Vec<u64>>,
    }
}

envelope! {
    /// Removes a leaving member that no longer votes in the controller.
    #[derive(Debug, Clone, PartialEq)]
    pub struct FinishRemoval: version 0, compat 0 { node_id: u64, }
}

envelope! {
    /// Makes one node the whole cluster. Partitions that it has no replica of start again, empty, under new ids.
    #[derive(Debug, Clone, PartialEq)]
    pub struct RecoverFrom: version 0, compat 0 {
        node_id: u64,
        /// Its replica ids, by partition id.
        replicas: BTreeMap<u64, u64>,
        /// The highest ids on its disk, which may be ahead of its copy of the controller's log.
        last_partition_id: u64,
        last_replica_id: u64,
    }
}

impl Mutation for AddMember {
    const KIND: u32 = 23;
    const FEATURE: &'static str = MEMBERSHIP;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let Self {
            node_id,
            peer_address,
        } = self;
        let members = state.member_addresses();
        if members.get(&node_id) == Some(&peer_address) && !state.is_leaving(NodeId(node_id)) {
            return Ok(Bytes::new());
        }
        if let Some((id, address)) = members
            .iter()
            .find(|(id, address)| **id == node_id || **address == peer_address)
        {
            return Err(Subreason::MemberExists
                .failure(format!("node {id} at {address} is already a member")));
        }
        if members.len() >= MAX_MEMBERS {
            let message = format!("the cluster has reached the limit of {MAX_MEMBERS} members");
            return Err(Failure::new(Reason::InvalidArgument, message));
        }
        let replica_id = take(&mut state.next_replica_id);
        state.change_members().added.insert(
            node_id,
            AddedMember {
                peer_address,
                replica_id,
            },
        );
        Ok(Bytes::new())
    }
}

impl Mutation for SetLeaving {
    const KIND: u32 = 24;
    const FEATURE: &'static str = MEMBERSHIP;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let leave = self
            .leave
            .filter(|node| state.member_addresses().contains_key(node));
        let roster = Arc::make_mut(&mut state.sections.roster);
        roster.leaving.retain(|node| !self.stay.contains(node));
        roster.leaving.extend(leave);
        match leave.map(NodeId) {
            Some(node) if state.nodes.contains_key(&node) => state.check_enough_stay()?,
            Some(never_joined) => state.remove_member(never_joined),
            None => {}
        }
        // A cancelled growth does not start again by itself.
        state.note_resized(&self.targets, FactorOrigin::Unknown);
        state.set_targets(&self.targets)?;
        Ok(Bytes::new())
    }
}

impl Mutation for FinishRemoval {
    const KIND: u32 = 25;
    const FEATURE: &'static str = MEMBERSHIP;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let node = NodeId(self.node_id);
        if state.is_leaving(node) && state.replica_count(node) == 0 {
            state.remove_member(node);
        }
        Ok(Bytes::new())
    }
}

impl Mutation for RecoverFrom {
    const KIND: u32 = 26;
    const FEATURE: &'static str = MEMBERSHIP;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let node_id = self.node_id;
        for other in state
            .member_addresses()
            .into_keys()
            .filter(|id| *id != node_id)
        {
            state.remove_member(NodeId(other));
        }
        state.change_members().leaving.clear();
        state.volumes.forget(NodeId(node_id), None);
        state.next_partition_id = state
            .next_partition_id
            .max(self.last_partition_id.saturating_add(1));
        state.next_replica_id = state
            .next_replica_id
            .max(self.last_replica_id.saturating_add(1));
        let moves = Arc::make_mut(&mut state.sections.moves);
        moves.active.clear();
        moves.moved = self.replicas.keys().copied().collect();
        moves.revision += 1;
        let restarts = |partition| !self.replicas.contains_key(&partition);
        state.restart_epochs(restarts);
        state.restart_restored(restarts);
        state.count_recovery();
        state.remember_replication();
        let all = state
            .partitions()
            .map(|(_, partition)| partition.partition_id)
            .collect();
        state.edit_partitions(&all, &|state, partition| {
            state.pin_leader(partition.partition_id, false);
            let kept = self.replicas.get(&partition.partition_id).copied();
            if kept.is_none() {
                partition.partition_id = take(&mut state.next_partition_id);
            }
            let replica_id = kept.unwrap_or_else(|| take(&mut state.next_replica_id));
            partition.replicas = vec![ReplicaRecord {
                replica_id,
                node_id,
            }];
        });
        Ok(Bytes::new())
    }
}

impl ControllerState {
    /// The peer address of every member, registered or not.
    pub fn member_addresses(&self) -> BTreeMap<u64, String> {
        let added = self.sections.roster.added.iter();
        let mut members = btree::map(added.map(|(id, member)| (*id, member.peer_address.clone())));
        members.extend(
            self.nodes
                .values()
                .map(|node| (node.node_id, node.peer_address.clone())),
        );
        members
    }

    pub fn replica_count(&self, node: NodeId) -> usize {
        self.partitions()
            .filter(|(_, partition)| partition.replica_on(node.0).is_some())
            .count()
    }

    /// Called for a node's first registration; false if it is not a member.
    pub(super) fn admit(&mut self, node: NodeId) -> bool {
        let was_added = self.sections.roster.added.contains_key(&node.0);
        if was_added {
            self.change_members();
        }
        was_added || !self.sections.roster.changed
    }

    /// Records which replicas a lost volume cannot have held. Before the feature, that is all that moves will add.
    pub(super) fn note_replaced(&mut self, node: NodeId) {
        if self.versions.is_on(MEMBERSHIP) {
            let roster = Arc::make_mut(&mut self.sections.roster);
            roster.replaced_at.insert(node.0, self.next_replica_id);
        }
    }

    fn change_members(&mut self) -> &mut RosterRecord {
        self.volumes.raise_revision();
        let roster = Arc::make_mut(&mut self.sections.roster);
        roster.changed = true;
        roster
    }

    fn remove_member(&mut self, node: NodeId) {
        let volume = self.nodes.remove(&node).map(|record| record.storage_id);
        self.volumes.forget(node, volume);
        self.forget_placement(node);
        let roster = self.change_members();
        roster.added.remove(&node.0);
        roster.leaving.remove(&node.0);
        roster.replaced_at.remove(&node.0);
    }

    fn check_enough_stay(&self) -> Result<(), Failure> {
        let staying = self.staying_nodes().count();
        let most = self
            .partitions()
            .filter(|(topic, _)| !topic.is_internal() && !self.shrinks_with_cluster(topic))
            .map(|(topic, partition)| (self.target_nodes(partition).len(), &topic.name))
            .max();
        let message = match most {
            _ if staying == 0 => "the last member cannot be removed".to_owned(),
            Some((replicas, topic)) if replicas > staying => format!(
                "topic {topic:?} has replication factor {replicas}, and {staying} node(s) would remain: add a member first, or \
                 use `imprint topic set-replication`"
            ),
            _ => return Ok(()),
        };
        Err(Failure::new(Reason::NotEnoughNodes, message))
    }
}
