//! The seam to the object store that holds tiered history.
//!
//! The caller sets the deadline of each call, and drops its future when that passes. A dropped put or delete may still take
//! effect, at any later time.

use std::fmt;
use std::io;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;

/// The content of an object, in chunks of at most 1 MiB.
pub type Body = BoxStream<'static, io::Result<Bytes>>;

/// Why a call to the bucket failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    #[error("it is not in the bucket")]
    Missing,
    #[error("the bucket refuses access: {0}")]
    Denied(String),
    #[error("the bucket is unavailable: {0}")]
    Unavailable(String),
}

/// Objects by name. A name's components are separated by `/`.
#[async_trait]
pub trait Bucket: Send + Sync + fmt::Debug + 'static {
    /// Stores all `len` bytes of `body` durably, or nothing. An error in `body` fails the call.
    async fn put(&self, name: &str, len: u64, body: Body) -> Result<(), BucketError>;

    /// Reads `range`, which is not empty. Of a shorter object it returns the bytes that are there, possibly none.
    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError>;

    /// The last components of the objects and directories directly in `dir`, in any order.
    async fn list(&self, dir: &str) -> Result<Vec<String>, BucketError>;

    /// A part of [`Bucket::list`], and the `token` of the next part, if there is one. Any part may be empty.
    async fn list_page(
        &self,
        dir: &str,
        _token: Option<String>,
    ) -> Result<(Vec<String>, Option<String>), BucketError> {
        Ok((self.list(dir).await?, None))
    }

    /// Whether `dir` has nothing. It lists only up to the first name.
    async fn is_empty(&self, dir: &str) -> Result<bool, BucketError> {
        let mut token = None;
        loop {
            let (names, next) = self.list_page(dir, token).await?;
            if !names.is_empty() || next.is_none() {
                return Ok(names.is_empty());
            }
            token = next;
        }
    }

    /// Succeeds also if there is no such object.
    async fn delete(&self, name: &str) -> Result<(), BucketError>;
}
