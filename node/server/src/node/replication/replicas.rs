//! Opens and removes this node's replicas, each with its state machine.

use super::{RaftReplica, bootstrap_delay, damaged_range};
use crate::backend::{DownReplica, OpenReplica, Replica, ReplicaError, Replicas};
use async_trait::async_trait;
use imprint_proto::ids::{GroupId, NodeId};
use imprint_raft::{
    causes::with_causes,
    consensus::{
        GroupSpec, Groups, Machine, OpenGroupError,
        history::{ErasurePass, ErasureProof, confirm_erasure},
    },
    disk::Io,
    rpc::PeerTable,
    statelog::StateLog,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

pub(in crate::node) struct RaftReplicas {
    pub groups: Arc<Groups>,
    pub state: Arc<StateLog>,
    pub io: Arc<Io>,
    pub peers: Arc<PeerTable>,
}

#[async_trait]
impl Replicas for RaftReplicas {
    fn get(&self, group: GroupId) -> Option<Arc<dyn Replica>> {
        let group = self.groups.get(group.0)?;
        if group.is_renewing() {
            return None;
        }
        Some(Arc::new(RaftReplica {
            group,
            io: Arc::clone(&self.io),
            peers: Arc::clone(&self.peers),
        }))
    }

    fn open_groups(&self) -> Vec<GroupId> {
        let all = self.groups.all();
        let ids = all.iter().map(|group| GroupId(group.id()));
        ids.filter(|id| id.0 != 0).collect()
    }

    fn stored_groups(&self) -> Vec<GroupId> {
        let ids = self.state.groups().into_iter().map(GroupId);
        ids.filter(|id| id.0 != 0).collect()
    }

    fn down(&self) -> Vec<DownReplica> {
        let down = self.groups.down_groups().into_iter();
        down.map(|down| DownReplica {
            group: GroupId(down.group),
            damage: down.ranges.into_iter().map(damaged_range).collect(),
            state: down.state,
        })
        .collect()
    }

    async fn open(
        &self,
        replica: OpenReplica,
        machine: Box<dyn Machine>,
    ) -> Result<(), ReplicaError> {
        let delay = bootstrap_delay(replica.preferred);
        self.start(replica, machine, Some(delay)).await
    }

    async fn join(
        &self,
        replica: OpenReplica,
        machine: Box<dyn Machine>,
    ) -> Result<(), ReplicaError> {
        self.start(replica, machine, None).await
    }

    fn set_first_offset(&self, group: GroupId, offset: u64) {
        self.groups.set_first_offset(group.0, offset);
    }

    async fn skip_renewal(&self, group: GroupId) -> Result<(), ReplicaError> {
        let skipped = self.groups.skip_renewal(group.0).await;
        skipped.map_err(|error| ReplicaError(error.to_string()))
    }

    fn replica_ids(&self) -> BTreeMap<u64, u64> {
        self.groups.replica_ids()
    }

    fn reassign(&self, group: GroupId, nodes: BTreeMap<u64, NodeId>) {
        self.groups.reassign(group.0, nodes);
    }

    fn hanging_call(&self, group: GroupId) -> Option<String> {
        self.groups.hanging_call(group.0)
    }

    fn awaited_voters(&self) -> BTreeMap<u64, BTreeSet<NodeId>> {
        self.groups.awaited_voters()
    }

    fn waive_voters(&self, group: GroupId, nodes: &BTreeSet<NodeId>) {
        self.groups.waive_voters(group.0, nodes);
    }

    async fn remove(&self, group: GroupId, keep: bool) -> Result<(), ReplicaError> {
        let dropped = self.groups.remove_group(group.0, keep).await;
        dropped.map_err(|error| ReplicaError(with_causes(&error)))
    }

    async fn confirm_erasure(
        &self,
        passes: &BTreeMap<u64, ErasurePass>,
        replicas: &BTreeMap<u64, u64>,
    ) -> std::io::Result<ErasureProof> {
        confirm_erasure(&self.groups, passes, replicas).await
    }
}

impl RaftReplicas {
    async fn start(
        &self,
        replica: OpenReplica,
        machine: Box<dyn Machine>,
        bootstrap_delay: Option<Duration>,
    ) -> Result<(), ReplicaError> {
        let members = replica.members.into_iter();
        let spec = GroupSpec {
            group_id: replica.group.0,
            replica_id: replica.replica.0,
            members: members.map(|(id, node)| (id.0, node)).collect(),
            bootstrap_delay,
            machine,
            segment_bytes: replica.roll.segment_bytes,
            segment_span_us: replica.roll.segment_span_us,
        };
        match self.groups.open_group(spec).await {
            // Kept there, it opens by itself.
            Ok(_) | Err(OpenGroupError::Renewing { .. }) => Ok(()),
            Err(error) => Err(ReplicaError(with_causes(&error))),
        }
    }
}
