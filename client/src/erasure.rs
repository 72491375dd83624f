//! Erasing a key's messages from a topic.

use crate::admin::Admin;
use crate::error::ClientError;
use crate::unary::Policy;
use bytes::Bytes;
use imprint_proto::v1;
use std::time::Duration;

/// Added to the deadline. The server searches all of a compacted topic, so a large one needs a longer timeout too.
const ERASE_WAIT: Duration = Duration::from_secs(30);

impl Admin {
    /// Starts to erase all messages of `key` that the topic has now, and their dead letters. The cluster then finishes by itself, which [`Admin::erasure`] shows.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `TOPIC_IS_MIRROR`, `TOPIC_PROTECTED`, `ERASURE_LIMIT`,
    /// `FEATURE_INACTIVE`, `STALE` if the key is written meanwhile, or one of the [common errors](ClientError#common-errors).
    /// After an unknown outcome, call it again: that also
    /// erases the values written meanwhile.
    pub async fn erase_key(
        &self,
        topic: &str,
        key: &[u8],
    ) -> Result<v1::EraseKeyResponse, ClientError> {
        let request = v1::EraseKeyRequest {
            topic: topic.to_owned(),
            key: Bytes::copy_from_slice(key),
            ..Default::default()
        };
        self.erase(request).await
    }

    /// As [`Admin::erase_key`], also for a key that is stored in several forms.
    ///
    /// # Errors
    /// The same.
    pub async fn erase(
        &self,
        request: v1::EraseKeyRequest,
    ) -> Result<v1::EraseKeyResponse, ClientError> {
        let policy = Policy {
            wait: ERASE_WAIT,
            ..Policy::once()
        };
        self.client.ask_with(request, policy).await
    }

    /// The last 1,000 erasures in any topic of that name, oldest first.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `FEATURE_INACTIVE`, or one of the [common errors](ClientError#common-errors).
    pub async fn erasures(&self, topic: &str) -> Result<Vec<v1::Erasure>, ClientError> {
        self.list_erasures(topic, 0).await
    }

    /// One erasure, also if its topic was deleted. `None` if the cluster does not know it.
    ///
    /// # Errors
    /// `FEATURE_INACTIVE`, or one of the [common errors](ClientError#common-errors).
    pub async fn erasure(&self, topic: &str, id: u64) -> Result<Option<v1::Erasure>, ClientError> {
        let listed = self.list_erasures(topic, id).await?;
        Ok(listed.into_iter().find(|erasure| erasure.id == id))
    }

    async fn list_erasures(&self, topic: &str, id: u64) -> Result<Vec<v1::Erasure>, ClientError> {
        let request = v1::ListErasuresRequest {
            topic: topic.to_owned(),
            id,
        };
        Ok(self.client.ask(request).await?.erasures)
    }
}
