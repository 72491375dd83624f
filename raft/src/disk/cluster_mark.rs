//! The short form of the cluster id that is written into sidecar files.

/// Tells the small files of one cluster from those of another that somebody put in their place: groups are numbered alike in all
/// clusters. Unknown before a node has joined, and in files of earlier versions; that agrees with every other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClusterMark(pub u64);

impl ClusterMark {
    /// That of a cluster.
    pub fn of(cluster_id: [u8; 16]) -> Self {
        let (first, _) = cluster_id.split_first_chunk().unwrap_or((&[0; 8], &[]));
        Self(u64::from_le_bytes(*first).max(1))
    }

    /// Whether both may be of one cluster.
    pub fn agrees(self, other: Self) -> bool {
        self == other || self.0 == 0 || other.0 == 0
    }
}
