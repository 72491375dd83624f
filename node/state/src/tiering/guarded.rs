//! The bucket as the Raft groups get it. It changes nothing without a proof of ownership, and calls an object missing only if the
//! bucket is the right one.

use super::ownership::{Ownership, Place};
use async_trait::async_trait;
use bytes::Bytes;
use imprint_raft::{
    bucket::{Body, Bucket, BucketError},
    planted::Bug,
};
use std::{ops::Range, sync::Arc, time::Duration};

/// The oldest proof that allows an upload.
const UPLOAD_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Guarded {
    pub bucket: Arc<dyn Bucket>,
    pub url: String,
    pub ownership: Arc<Ownership>,
    /// The oldest proof that allows a delete.
    pub delete_within: Duration,
}

fn prefix_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(prefix, _)| prefix)
}

impl Guarded {
    async fn prove_ownership(&self, name: &str, max_age: Duration) -> Result<(), BucketError> {
        let place = Place {
            url: self.url.clone(),
            prefix: prefix_of(name).to_owned(),
        };
        let proved = self.ownership.prove(&place, max_age).await;
        proved.map_err(BucketError::Unavailable)
    }
}

#[async_trait]
impl Bucket for Guarded {
    async fn put(&self, name: &str, len: u64, body: Body) -> Result<(), BucketError> {
        self.prove_ownership(name, UPLOAD_WITHIN).await?;
        self.bucket.put(name, len, body).await
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let result = self.bucket.get(name, range.clone()).await;
        // A name without an extension only tests whether the bucket answers.
        let is_lost = result == Err(BucketError::Missing) && name.contains('.');
        let prefix = prefix_of(name);
        if !is_lost || Bug::MissingWithoutProof.is_planted() {
            return result;
        }
        if self.bucket.is_empty(prefix).await? {
            return Err(BucketError::Unavailable(super::ownership::wrong_bucket(
                prefix,
            )));
        }
        // The first answer may be from before the endpoint became right.
        self.bucket.get(name, range).await
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>, BucketError> {
        self.bucket.list(dir).await
    }

    async fn list_page(
        &self,
        dir: &str,
        token: Option<String>,
    ) -> Result<(Vec<String>, Option<String>), BucketError> {
        self.bucket.list_page(dir, token).await
    }

    async fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.prove_ownership(name, self.delete_within).await?;
        self.bucket.delete(name).await
    }
}
