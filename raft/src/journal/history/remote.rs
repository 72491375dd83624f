//! What a reader needs for an uploaded row of which this replica has no good copy.

use std::io;
use std::ops::Range;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use imprint_proto::ids::NodeId;

use super::{FileHash, Row};

/// Bytes of an uploaded file, not verified.
#[derive(Debug)]
pub struct RemoteBytes {
    pub bytes: Vec<u8>,
    /// A peer that gave some of them; `None` if all came from the bucket.
    pub peer: Option<NodeId>,
}

/// The files of uploaded rows, from peers or the bucket, through a cache of ranges. `file` is one of the two of `row`.
#[async_trait]
pub trait RemoteFiles: Send + Sync {
    /// Whether this replica has the file, and knows of no damage.
    fn is_local(&self, file: FileHash) -> bool;
    /// The length of the cache's ranges.
    fn range_bytes(&self) -> u64;
    /// Starts loading `bytes`. `None` if a read would not wait; otherwise ask again when the future ends.
    fn start(&self, row: &Row, file: FileHash, bytes: Range<u64>)
    -> Option<BoxFuture<'static, ()>>;
    async fn read(&self, row: &Row, file: FileHash, bytes: Range<u64>) -> io::Result<RemoteBytes>;
    /// `bytes` from `peer`, or else from the bucket, failed a check. Drops them from the cache, and returns the error to report.
    fn reject(
        &self,
        row: &Row,
        file: FileHash,
        bytes: Range<u64>,
        peer: Option<NodeId>,
        found: &io::Error,
    ) -> io::Error;
}
