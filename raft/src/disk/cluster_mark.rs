//! The short form of the cluster id that is written into sidecar files.

/// A short cluster id in sidecar files. It detects files copied from another cluster, where the same Raft group ids occur. 0
/// means unknown and matches any cluster: before the node has joined, and in files of older versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClusterMark(pub u64);

impl ClusterMark {
    /// The mark of a cluster: the first 8 bytes of its id, but never 0.
    pub fn of(cluster_id: [u8; 16]) -> Self {
        let (first, _) = cluster_id.split_first_chunk().unwrap_or((&[0; 8], &[]));
        Self(u64::from_le_bytes(*first).max(1))
    }

    /// Whether the marks are equal or either is unknown.
    pub fn agrees(self, other: Self) -> bool {
        self == other || self.0 == 0 || other.0 == 0
    }
}
