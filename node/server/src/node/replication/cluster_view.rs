//! The cluster's id, members and logical version, as this node has them on disk.

use crate::{
    backend::ClusterView,
    controller::ControllerState,
    formation::{Formation, FoundingMember},
    version::{VersionBoard, mark},
};
use async_trait::async_trait;
use imprint_proto::ids::NodeId;
use imprint_raft::{consensus::Groups, disk::Io};
use std::{path::PathBuf, sync::Arc};

/// What formation knows, and what is noted of it on the disk.
pub(in crate::node) struct Formed {
    pub groups: Arc<Groups>,
    pub formation: Arc<Formation>,
    pub versions: Arc<VersionBoard>,
    pub io: Io,
    pub data_dir: PathBuf,
}

#[async_trait]
impl ClusterView for Formed {
    fn cluster_id(&self) -> Option<[u8; 16]> {
        self.formation.cluster_id()
    }

    fn controller_nodes(&self) -> Vec<NodeId> {
        let Some(record) = self.formation.record() else {
            return Vec::new();
        };
        let mut members = Vec::from_iter(record.joined());
        if let Some(controller) = self.groups.get(0) {
            let raft = controller.members();
            let votes = |member: &&FoundingMember| {
                raft.contains(&(member.replica_id, NodeId(member.node_id), true))
            };
            // The log of a replica that is catching up may name only former members.
            if members.iter().any(votes) {
                members.retain(votes);
            }
        }
        members
            .iter()
            .map(|member| NodeId(member.node_id))
            .collect()
    }

    async fn follow_members(&self, state: &ControllerState) -> Result<(), String> {
        let followed = self.formation.follow_state(state).await;
        followed.map_err(|error| error.to_string())
    }

    fn sought_by(&self) -> Option<NodeId> {
        self.formation.sought_by()
    }

    fn waiting_for(&self) -> String {
        self.formation.waiting_for()
    }

    fn has_newer_data(&self, node: NodeId) -> bool {
        self.formation.newer_members().contains(&node)
    }

    async fn note_versions(&self, active: u32, noted: u32) -> Result<(), String> {
        mark::note(&self.io, &self.data_dir, &self.versions, active, noted).await
    }
}
