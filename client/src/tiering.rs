//! The bucket of tiered topics.

use crate::admin::Admin;
use crate::error::ClientError;
use crate::unary::Policy;
use imprint_proto::v1;
use std::time::Duration;

/// For calls that wait for the bucket.
fn patient() -> Policy {
    Policy {
        wait: Duration::from_secs(30),
        ..Policy::idempotent()
    }
}

impl Admin {
    /// The cluster's bucket, and whether uploads are paused.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn tiering(&self) -> Result<v1::TieringStatus, ClientError> {
        self.client.ask(v1::GetTieringRequest {}).await
    }

    /// Sets the bucket, such as `s3://BUCKET/PREFIX` or a directory that all nodes share, once every node has proved access.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with the node and the cause, or if another URL is in use; or one of the [common
    /// errors](ClientError#common-errors). Repeating the call is safe.
    pub async fn set_tiering(&self, url: &str) -> Result<v1::TieringStatus, ClientError> {
        let request = v1::SetTieringRequest {
            url: url.to_owned(),
            ..Default::default()
        };
        self.client.ask_with(request, patient()).await
    }

    /// Starts a move to a copy of the bucket: the cluster holds uploads and deletes, verifies every object at `url`, and then changes
    /// its URL. A mismatch ends the move, unless `wait_for_copy` is set. [`Admin::tiering`] shows the outcome.
    ///
    /// # Errors
    /// As for [`Admin::set_tiering`].
    pub async fn move_tiering(
        &self,
        url: &str,
        wait_for_copy: bool,
    ) -> Result<v1::TieringStatus, ClientError> {
        let request = v1::SetTieringRequest {
            url: url.to_owned(),
            copied: true,
            wait_for_copy,
        };
        self.client.ask_with(request, patient()).await
    }

    /// Resumes uploads and deletes, under a new prefix, after a restore from copies or a forced recovery.
    ///
    /// # Errors
    /// As for [`Admin::set_tiering`].
    pub async fn resume_tiering(&self) -> Result<v1::TieringStatus, ClientError> {
        self.client
            .ask_with(v1::ResumeTieringRequest {}, patient())
            .await
    }

    /// Deletes the objects under old prefixes that this cluster does not need. Repeat it while the reply is `incomplete`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` while tiering is paused, `BUCKET_UNAVAILABLE`, or one of the [common errors](ClientError#common-errors).
    pub async fn purge_tiering(
        &self,
        dry_run: bool,
    ) -> Result<v1::PurgeTieringResponse, ClientError> {
        self.client
            .ask_with(v1::PurgeTieringRequest { dry_run }, patient())
            .await
    }

    /// Has a partition's leader read all its objects and check their hashes, in as many calls as that takes.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, `BUCKET_UNAVAILABLE`, or one of the [common errors](ClientError#common-errors).
    /// Missing and altered objects are reported in the result, not as an error.
    pub async fn verify_objects(
        &self,
        topic: &str,
        partition: u32,
    ) -> Result<v1::VerifyObjectsResponse, ClientError> {
        let (mut sum, mut next) = (v1::VerifyObjectsResponse::default(), Some(0));
        while let Some(from_offset) = next {
            let request = v1::VerifyObjectsRequest {
                topic: topic.to_owned(),
                partition,
                from_offset,
            };
            let page = self.client.ask_with(request, patient()).await?;
            sum.objects += page.objects;
            sum.bytes += page.bytes;
            sum.problems.extend(page.problems);
            next = page.next_offset;
        }
        Ok(sum)
    }
}
