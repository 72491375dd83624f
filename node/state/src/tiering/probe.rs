//! The proof that a node can use a bucket, and sees the same one as the others.
//!
//! The node that took the request writes one object with a random name. Every node reads that, and then writes, reads, lists and
//! deletes one of its own.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use imprint_proto::{envelope, ids::NodeId};
use imprint_raft::bucket::{Bucket, BucketError};
use tokio::time::{Instant, timeout_at};

/// Beside the prefixes of all clusters. The name of a probe begins with its cluster's id.
pub const DIRECTORY: &str = "imprint-probe";
/// In [`DIRECTORY`]. In a shared directory it stays behind as an empty one, once all nodes have passed the proof.
pub(crate) const SHARED_MARK: &str = "shared";
const CONTENT: &[u8] = b"Imprint checks its access to this bucket.\n";

envelope! {
    /// Asks a node for its proof.
    #[derive(Debug, Clone, PartialEq)]
    pub struct BucketProbe: version 0, compat 0 {
        url: String,
        /// The object that `writer` has put into [`DIRECTORY`].
        shared: String,
        writer: u64,
    }
}

/// The steps of a proof. An error completes a sentence about the node.
pub struct Prober<'a> {
    pub bucket: &'a dyn Bucket,
    pub deadline: Instant,
}

pub fn path(name: &str) -> String {
    format!("{DIRECTORY}/{name}")
}

impl Prober<'_> {
    pub async fn prove(&self, probe: &BucketProbe, node: NodeId) -> Result<(), String> {
        if !self.has(&probe.shared).await? {
            return Err(format!(
                "does not find the object that node {} wrote: all nodes must reach the same store",
                probe.writer
            ));
        }
        let own = format!("{}-{node}", probe.shared);
        self.write(&own).await?;
        let found = self.read_and_list(&own).await;
        let deleted = self.delete(&own).await;
        found.and(deleted)?;
        match self.has(&own).await? {
            true => Err("still finds an object that it has deleted".to_owned()),
            false => Ok(()),
        }
    }

    /// Leaves [`SHARED_MARK`] behind.
    pub async fn mark_shared(&self, probe: &BucketProbe) -> Result<(), String> {
        let name = format!("{SHARED_MARK}/{}", probe.shared);
        self.write(&name).await?;
        self.delete(&name).await
    }

    /// Lists the cluster's own objects, which a shared directory allows only if it has [`SHARED_MARK`].
    pub async fn list_own(&self, prefix: &str) -> Result<(), String> {
        self.step("list", self.bucket.list(prefix)).await.map(drop)
    }

    async fn read_and_list(&self, name: &str) -> Result<(), String> {
        let is_there = self.has(name).await?;
        let listed = self.step("list", self.bucket.list(DIRECTORY)).await?;
        match is_there && listed.iter().any(|found| found == name) {
            true => Ok(()),
            false => Err("does not find an object that it has written".to_owned()),
        }
    }

    pub async fn write(&self, name: &str) -> Result<(), String> {
        let (path, body) = (path(name), stream::iter([Ok(Bytes::from_static(CONTENT))]));
        self.step(
            "write",
            self.bucket.put(&path, CONTENT.len() as u64, body.boxed()),
        )
        .await
    }

    pub async fn delete(&self, name: &str) -> Result<(), String> {
        self.step("delete", self.bucket.delete(&path(name))).await
    }

    /// Reads from the second byte on, since reads of history need ranges.
    async fn has(&self, name: &str) -> Result<bool, String> {
        let read = async {
            match self.bucket.get(&path(name), 1..CONTENT.len() as u64).await {
                Err(BucketError::Missing) => Ok(None),
                read => read.map(Some),
            }
        };
        match self.step("read", read).await? {
            Some(bytes) if bytes != CONTENT[1..] => {
                Err("reads other bytes than were written".to_owned())
            }
            read => Ok(read.is_some()),
        }
    }

    async fn step<T>(
        &self,
        verb: &str,
        request: impl Future<Output = Result<T, BucketError>>,
    ) -> Result<T, String> {
        match timeout_at(self.deadline, request).await {
            Ok(result) => result.map_err(|error| format!("cannot {verb}: {error}")),
            Err(_) => Err(format!("cannot {verb}: the bucket did not answer in time")),
        }
    }
}
