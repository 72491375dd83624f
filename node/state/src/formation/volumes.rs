//! Tracks each member's current volume.
//!
//! The formation record names one volume per member. When an operator retires it, every node learns that from the
//! controller and persists it before opening any Raft group created later. The retired volume is rejected permanently,
//! and its replacement is recorded like any other.
//!
//! Raft messages are exchanged only with recorded volumes, and only after all connections to the previous volume have
//! closed. So a node reports its votes to a new volume only when the lost one can no longer vote for it.

use super::{Formation, FormationError, FormationRecord, FoundingMember, hex};
use crate::controller::Volumes;
use imprint_proto::ids::NodeId;
use imprint_raft::rpc::VolumeSource;
use std::sync::{Arc, atomic::Ordering};

/// How a volume that says it is some node's stands in a record.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Named,
    /// The node's volume was retired, and this one may take its place.
    Awaited,
    Retired,
    /// The node has another one.
    Other {
        known: [u8; 16],
    },
    /// The record doesn't know the node.
    Stranger,
}

/// What a peer that passed the hello may ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Everything,
    /// Everything but Raft: its volume is not the node's yet.
    NoRaft,
    /// Only who this node is: the cluster doesn't know the other one, which is to find that out.
    Asking,
    /// Nothing any more: its volume was replaced since it said hello.
    Nothing,
}

impl FormationRecord {
    pub fn member(&self, node: u64) -> Option<&FoundingMember> {
        self.members.iter().find(|member| member.node_id == node)
    }

    pub(super) fn standing(&self, node: u64, storage_id: [u8; 16]) -> Standing {
        match self.member(node) {
            None => Standing::Stranger,
            Some(_) if self.retired.contains(&storage_id) => Standing::Retired,
            Some(member) if member.awaits_volume => Standing::Awaited,
            Some(member) if member.storage_id == storage_id => Standing::Named,
            Some(member) => Standing::Other {
                known: member.storage_id,
            },
        }
    }

    /// The record as the controller's view of the volumes makes it.
    pub(super) fn with(&self, volumes: &Volumes) -> FormationRecord {
        let mut record = self.clone();
        record.revision = volumes.revision();
        record.retired = volumes.retired().collect();
        for member in &mut record.members {
            if let Some(renewal) = volumes.renewals().get(&NodeId(member.node_id)) {
                member.awaits_volume = renewal.storage_id.is_none();
                member.storage_id = renewal.storage_id.unwrap_or(member.storage_id);
                member.lost_below = renewal.lost_below.0;
            }
        }
        record
    }

    /// The members whose volume is another one than in `before`, or isn't known any more.
    pub(super) fn changed_since(&self, before: &FormationRecord) -> Vec<NodeId> {
        let of = |record: &FormationRecord, node| {
            let member = record.member(node);
            member.map(|member| (member.storage_id, member.awaits_volume))
        };
        let nodes = self.members.iter().map(|member| member.node_id);
        nodes
            .filter(|node| of(self, *node) != of(before, *node))
            .map(NodeId)
            .collect()
    }
}

impl Formation {
    /// Brings the record up to what the controller says of volumes. When this returns, the record is durable and nobody
    /// speaks for a volume of the one before.
    ///
    /// # Errors
    /// [`FormationError::Write`] if it could not be written, and [`FormationError::Retired`] if this node's own volume was
    /// retired; [`Formation::discover`] gives that too.
    pub async fn follow(&self, volumes: &Volumes) -> Result<(), FormationError> {
        match self.record() {
            Some(record) => self.adopt(record.with(volumes)).await,
            None => Ok(()),
        }
    }

    /// What a peer may ask for, by what its hello said.
    pub fn access(&self, node: NodeId, storage_id: [u8; 16]) -> Access {
        let record = self.record.borrow();
        let Some(record) = record.as_ref() else {
            return Access::Everything;
        };
        match record.standing(node.0, storage_id) {
            Standing::Named if self.settled.load(Ordering::Acquire) == record.revision => {
                Access::Everything
            }
            Standing::Named | Standing::Awaited => Access::NoRaft,
            Standing::Stranger => Access::Asking,
            Standing::Retired | Standing::Other { .. } => Access::Nothing,
        }
    }

    /// The recorded volumes, for relayed calls. Those pass no hello of their destination.
    pub fn volume_source(&self) -> VolumeSource {
        let records = self.record.subscribe();
        Arc::new(move |node| {
            let record = records.borrow();
            let member = record.as_ref()?.member(node.0)?;
            (!member.awaits_volume).then_some(member.storage_id)
        })
    }

    pub(super) fn own_retirement(&self) -> FormationError {
        FormationError::Retired {
            node: self.parts.identity.node_id.0,
            storage: hex(&self.parts.identity.storage_id.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: [u8; 16] = [1; 16];
    const NEW: [u8; 16] = [2; 16];

    fn record() -> FormationRecord {
        let member = |node_id| FoundingMember {
            node_id,
            storage_id: if node_id == 3 { OLD } else { [9; 16] },
            address: format!("n{node_id}:7461"),
            replica_id: node_id,
            awaits_volume: false,
            lost_below: 0,
        };
        FormationRecord {
            cluster_id: [7; 16],
            members: (1..=3).map(member).collect(),
            revision: 0,
            retired: Vec::new(),
        }
    }

    #[test]
    fn one_volume_speaks_for_a_member_at_a_time() {
        let before = record();
        assert_eq!(before.standing(3, OLD), Standing::Named);
        assert_eq!(before.standing(3, NEW), Standing::Other { known: OLD });
        assert_eq!(before.standing(4, NEW), Standing::Stranger);

        let mut volumes = Volumes::default();
        volumes.retire(NodeId(3), OLD, 17);
        let awaited = before.with(&volumes);
        assert_eq!(awaited.standing(3, OLD), Standing::Retired);
        assert_eq!(awaited.standing(3, NEW), Standing::Awaited);
        assert_eq!(awaited.changed_since(&before), [NodeId(3)]);

        volumes.found(NodeId(3), NEW);
        let renewed = awaited.with(&volumes);
        assert_eq!(renewed.standing(3, OLD), Standing::Retired);
        assert_eq!(renewed.standing(3, NEW), Standing::Named);
        assert_eq!(renewed.standing(3, [5; 16]), Standing::Other { known: NEW });
        assert_eq!(renewed.member(3).map(|member| member.lost_below), Some(17));
        assert_eq!(renewed.changed_since(&awaited), [NodeId(3)]);
        assert!(renewed.revision > awaited.revision && awaited.revision > before.revision);
        assert_eq!(renewed.changed_since(&renewed), []);
    }
}
