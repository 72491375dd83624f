//! The last known start of each peer, which detects a peer that was restored from an old backup.
//!
//! It can't be rebuilt, so it is kept here. After a change, the whole table is appended to the body of the next `Flush` record,
//! and the last table in the log counts. Releases that don't know it skip the extra numbers, so no logical version is needed.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use imprint_proto::ids::NodeId;

use super::StateLog;

/// Identifies a peer's last start. The bytes are opaque here; the `node` crate defines them.
pub type PeerStart = [u8; 40];

/// By node id.
pub(crate) type PeerStarts = BTreeMap<u64, PeerStart>;

/// The `u64`s in one encoded row: the node id, then the [`PeerStart`].
const WORDS_PER_ROW: usize = 1 + size_of::<PeerStart>() / 8;

impl StateLog {
    /// The peer's last recorded start.
    pub fn peer_start(&self, node: NodeId) -> Option<PeerStart> {
        self.inner.lock().peers.get(&node.0).copied()
    }

    /// Whether the start of any node other than `own` is recorded.
    pub fn knows_peers(&self, own: NodeId) -> bool {
        self.inner.lock().peers.keys().any(|node| *node != own.0)
    }

    /// Records a peer's start. It is durable no later than any record that is appended afterwards. The caller records only
    /// cluster members, which bounds the table.
    pub fn note_peer_start(self: &Arc<Self>, node: NodeId, start: PeerStart) {
        {
            let mut inner = self.inner.lock();
            if inner.peers.insert(node.0, start) == Some(start) {
                return;
            }
            inner.peers_changed = true;
        }
        // A failed write ends the process.
        self.append(Vec::new(), Box::new(drop));
    }

    /// Forgets all peers' starts, after a restore of the whole cluster. Blocks until that is durable.
    pub fn forget_peer_starts(self: &Arc<Self>) -> io::Result<()> {
        {
            let mut inner = self.inner.lock();
            (inner.peers, inner.peers_changed) = (PeerStarts::new(), true);
        }
        self.append_blocking(Vec::new())
    }
}

/// Encodes the table as the row count, then the rows.
pub(super) fn encode(peers: &PeerStarts) -> Vec<u64> {
    let mut numbers = vec![peers.len() as u64];
    for (node, start) in peers {
        numbers.push(*node);
        numbers.extend(start.as_chunks().0.iter().copied().map(u64::from_le_bytes));
    }
    numbers
}

/// The inverse of [`encode`]; `None` if `numbers` is empty or too short.
pub(super) fn decode(numbers: &[u64]) -> Option<PeerStarts> {
    let (count, rows) = numbers.split_first()?;
    let rows = rows
        .as_chunks::<WORDS_PER_ROW>()
        .0
        .get(..usize::try_from(*count).ok()?)?;
    let row = |[node, start @ ..]: &[u64; WORDS_PER_ROW]| {
        Some((
            *node,
            start.map(u64::to_le_bytes).as_flattened().try_into().ok()?,
        ))
    };
    rows.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::{Loss, SimDisk};
    use crate::disk::{InlineOffload, Io};
    use crate::seams::SystemClock;

    #[test]
    fn peer_starts_survive_power_loss_and_compaction_until_they_are_forgotten() {
        let disk = SimDisk::new();
        let restart = || {
            disk.crash(1, Loss::DropAll);
            let io = Io::new(
                Arc::new(disk.clone()),
                Arc::new(InlineOffload),
                Arc::new(SystemClock),
            );
            StateLog::open(io, "/data/state".as_ref()).unwrap()
        };
        let known = || [2, 3].map(|node| restart().peer_start(NodeId(node)));
        let latest = std::array::from_fn(|n| n as u8);
        for (node, start) in [(2, [1; 40]), (3, [2; 40]), (2, latest)] {
            restart().note_peer_start(NodeId(node), start);
        }
        restart().append_blocking(Vec::new()).unwrap();
        assert_eq!(known(), [Some(latest), Some([2; 40])]);
        restart().compact().unwrap();
        assert_eq!(known(), [Some(latest), Some([2; 40])]);
        restart().forget_peer_starts().unwrap();
        assert_eq!(known(), [None, None]);
    }
}
