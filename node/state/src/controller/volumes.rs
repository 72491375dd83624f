//! Replacement of a node's volume.
//!
//! An operator retires a lost volume, which is then rejected permanently. Only the first empty volume that registers
//! under the node's id replaces it. Partitions created before the retirement may have had a replica on the lost volume,
//! so their count is recorded: `imprint_raft::consensus` describes how the new volume rejoins them.

use super::records::{RenewalRecord, VolumesRecord};
use imprint_proto::ids::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// The retired volumes, and each node's latest volume replacement.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Volumes {
    revision: u64,
    renewals: BTreeMap<NodeId, Renewal>,
    retired: BTreeSet<[u8; 16]>,
}

/// A node's latest replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Renewal {
    /// The new volume; `None`: it is waited for.
    pub storage_id: Option<[u8; 16]>,
    /// Groups below this may have had a replica on the lost volume.
    pub lost_below: GroupId,
}

impl Volumes {
    /// Rises with each change of a volume or a member; 0 before the first.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The nodes whose volumes were replaced, or may be.
    pub fn renewals(&self) -> &BTreeMap<NodeId, Renewal> {
        &self.renewals
    }

    /// The volumes that may never speak for a node again.
    pub fn retired(&self) -> impl Iterator<Item = [u8; 16]> {
        self.retired.iter().copied()
    }

    pub fn is_retired(&self, storage_id: [u8; 16]) -> bool {
        self.retired.contains(&storage_id)
    }

    /// Whether a node's volume was retired and no new one has registered.
    pub fn is_awaited(&self, node: NodeId) -> bool {
        let renewal = self.renewals.get(&node);
        renewal.is_some_and(|renewal| renewal.storage_id.is_none())
    }

    pub fn retire(&mut self, node: NodeId, storage_id: [u8; 16], lost_below: u64) {
        self.retired.insert(storage_id);
        let awaited = Renewal {
            storage_id: None,
            lost_below: GroupId(lost_below),
        };
        self.renewals.insert(node, awaited);
        self.revision = self.revision.saturating_add(1);
    }

    /// A node has registered with a volume that it may have.
    pub fn found(&mut self, node: NodeId, storage_id: [u8; 16]) {
        if let Some(renewal) = self.renewals.get_mut(&node)
            && renewal.storage_id.is_none()
        {
            renewal.storage_id = Some(storage_id);
            self.revision = self.revision.saturating_add(1);
        }
    }

    pub(super) fn raise_revision(&mut self) {
        self.revision = self.revision.saturating_add(1);
    }

    /// Forgets a node's replacement, and retires `volume`. The caller raises the revision.
    pub(super) fn forget(&mut self, node: NodeId, volume: Option<[u8; 16]>) {
        self.renewals.remove(&node);
        self.retired.extend(volume);
    }

    pub(super) fn to_record(&self) -> Option<VolumesRecord> {
        let renewals = self.renewals.iter().map(|(node, renewal)| RenewalRecord {
            node_id: node.0,
            storage_id: renewal.storage_id,
            lost_below: renewal.lost_below.0,
        });
        (self.revision > 0).then(|| VolumesRecord {
            revision: self.revision,
            renewals: renewals.collect(),
            retired: self.retired().collect(),
        })
    }

    pub(super) fn from_record(record: Option<VolumesRecord>) -> Self {
        let Some(record) = record else {
            return Self::default();
        };
        let renewals = record.renewals.into_iter().map(|renewal| {
            let kept = Renewal {
                storage_id: renewal.storage_id,
                lost_below: GroupId(renewal.lost_below),
            };
            (NodeId(renewal.node_id), kept)
        });
        Self {
            revision: record.revision,
            renewals: renewals.collect(),
            retired: record.retired.into_iter().collect(),
        }
    }
}
