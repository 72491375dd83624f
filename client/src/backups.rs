//! The calls behind `imprint backup` and `imprint restore`; see `backup.proto`.

use crate::client::{Client, partition_key};
use crate::error::ClientError;
use crate::routes::Want;
use crate::unary::Policy;
use imprint_proto::v1;
use std::time::Duration;

/// Exports a cluster's metadata, and fills an empty cluster or one topic.
#[derive(Debug, Clone)]
pub struct Backups {
    client: Client,
}

impl Client {
    /// Returns a handle for backups and restores. A backup needs the right `backup`, and a restore `admin` on the cluster.
    pub fn backups(&self) -> Backups {
        Backups {
            client: self.clone(),
        }
    }
}

impl Backups {
    /// Every call is idempotent. Each may do a lot of work, so one attempt gets the client's whole deadline.
    fn policy(&self) -> Policy {
        Policy {
            wait: self.client.options().deadline,
            ..Policy::idempotent().large_replies(&self.client)
        }
    }

    /// A handle whose polls read uncommitted, and need the right to take a backup instead of the right to read their topic.
    pub fn reader(&self) -> Client {
        let mut reader = self.client.with_isolation(crate::Isolation::Uncommitted);
        reader.is_backup = true;
        reader
    }

    /// Pauses compaction for this long from now, and lists the offsets that it has rewritten, for each partition with the
    /// setting `compaction` or `tiered`. Zero ends a pause.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` above 10 minutes, or one of the [common errors](ClientError#common-errors).
    pub async fn pause_compaction(
        &self,
        pause: Duration,
    ) -> Result<Vec<v1::CompactedRanges>, ClientError> {
        self.pause(pause, false).await
    }

    /// As [`Backups::pause_compaction`], without the partitions whose leaders do not answer.
    ///
    /// # Errors
    /// As for [`Backups::pause_compaction`].
    pub async fn pause_compaction_partially(
        &self,
        pause: Duration,
    ) -> Result<Vec<v1::CompactedRanges>, ClientError> {
        self.pause(pause, true).await
    }

    async fn pause(
        &self,
        pause: Duration,
        partial: bool,
    ) -> Result<Vec<v1::CompactedRanges>, ClientError> {
        let request = v1::PauseCompactionRequest {
            partial,
            pause_ms: u32::try_from(pause.as_millis()).unwrap_or(u32::MAX),
            ..v1::PauseCompactionRequest::default()
        };
        let reply = self.client.ask_with(request, self.policy()).await?;
        Ok(reply.partitions)
    }

    /// The users, the topics and each partition's high watermark.
    ///
    /// # Errors
    /// `CLIENT_TOO_OLD` if a topic has the setting `compaction`, or one of the [common errors](ClientError#common-errors).
    pub async fn checkpoint(&self) -> Result<v1::Checkpoint, ClientError> {
        let request = v1::GetCheckpointRequest::default();
        self.client.ask_with(request, self.policy()).await
    }

    /// As [`Backups::checkpoint`], for a caller that copies with [`Client::poll_stored`] and compares each reply's `generation`
    /// with an earlier result of [`Backups::pause_compaction`].
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn checkpoint_with_compaction(&self) -> Result<v1::Checkpoint, ClientError> {
        let request = v1::GetCheckpointRequest {
            compaction: true,
            ..Default::default()
        };
        self.client.ask_with(request, self.policy()).await
    }

    /// As [`Backups::checkpoint_with_compaction`], but a partition whose leader does not answer has a `failure` instead of offsets.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn partial_checkpoint(&self) -> Result<v1::Checkpoint, ClientError> {
        let request = v1::GetCheckpointRequest {
            compaction: true,
            partial: true,
            skip_denied: false,
        };
        self.client.ask_with(request, self.policy()).await
    }

    /// As [`Backups::partial_checkpoint`], without what an ACL denies the caller. That is no backup.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn permitted_checkpoint(&self) -> Result<v1::Checkpoint, ClientError> {
        let request = v1::GetCheckpointRequest {
            compaction: true,
            partial: true,
            skip_denied: true,
        };
        self.client.ask_with(request, self.policy()).await
    }

    /// The offsets of consumer groups and the state of share groups, without what an ACL denies the caller. Also returns the names
    /// of the groups that are left out.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn permitted_groups(
        &self,
    ) -> Result<(Vec<v1::BackupGroup>, Vec<String>), ClientError> {
        let (mut groups, mut withheld) = (Vec::new(), Vec::new());
        for queues in [false, true] {
            let first = v1::ExportOffsetsRequest {
                partition: 0,
                queues,
                skip_denied: true,
            };
            let all = self.export(first).await?;
            groups.extend(all.groups);
            withheld.extend(all.withheld_groups);
        }
        Ok((groups, withheld))
    }

    /// The committed offsets of all consumer groups.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn export_offsets(&self) -> Result<Vec<v1::BackupGroup>, ClientError> {
        Ok(self.export(Default::default()).await?.groups)
    }

    /// The delivery state of all share groups.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn export_queues(&self) -> Result<Vec<v1::BackupGroup>, ClientError> {
        let first = v1::ExportOffsetsRequest {
            queues: true,
            ..Default::default()
        };
        Ok(self.export(first).await?.groups)
    }

    /// Merges the replies for all partitions.
    async fn export(
        &self,
        first: v1::ExportOffsetsRequest,
    ) -> Result<v1::ExportOffsetsResponse, ClientError> {
        let (mut all, mut partition) = (v1::ExportOffsetsResponse::default(), 0);
        loop {
            let request = v1::ExportOffsetsRequest { partition, ..first };
            let reply = self.client.ask_with(request, self.policy()).await?;
            if reply.queues != first.queues {
                // The node is of a release without share groups.
                return Ok(all);
            }
            all.groups.extend(reply.groups);
            all.withheld_groups.extend(reply.withheld_groups);
            partition += 1;
            if partition >= reply.partitions {
                return Ok(all);
            }
        }
    }

    /// Creates a backup's topics and users in an empty cluster.
    ///
    /// # Errors
    /// `CLUSTER_NOT_EMPTY`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the restore
    /// may have begun; repeating the call is safe.
    pub async fn begin_restore(
        &self,
        request: v1::BeginRestoreRequest,
    ) -> Result<v1::BeginRestoreResponse, ClientError> {
        self.client.ask_with(request, self.policy()).await
    }

    /// Appends batches with their original offsets and timestamps, and returns the partition's high watermark.
    ///
    /// # Errors
    /// `NOT_RESTORING`, or one of the [common errors](ClientError#common-errors). After any error some of the batches may have
    /// been stored; repeating the call is safe.
    pub async fn restore_batches(
        &self,
        request: v1::RestoreBatchesRequest,
    ) -> Result<u64, ClientError> {
        Ok(self.offer_batches(request).await?.commit_offset)
    }

    /// As [`Backups::restore_batches`], with the whole reply, which says if the partition waits for uploads.
    ///
    /// # Errors
    /// As for [`Backups::restore_batches`].
    pub async fn offer_batches(
        &self,
        request: v1::RestoreBatchesRequest,
    ) -> Result<v1::RestoreBatchesResponse, ClientError> {
        let key = partition_key(&request.topic, request.partition);
        let policy = Policy {
            want: Want::Leader(key.clone()),
            ..self.policy()
        };
        let reply = self.client.ask_with(request, policy).await?;
        if let Some(leader) = &reply.served_by {
            self.client.learn_leader(&key, leader);
        }
        Ok(reply)
    }

    /// Sets committed offsets of a consumer group.
    ///
    /// # Errors
    /// `NOT_RESTORING`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the offsets may
    /// have been stored; repeating the call is safe.
    pub async fn restore_offsets(
        &self,
        request: v1::RestoreOffsetsRequest,
    ) -> Result<(), ClientError> {
        self.client.ask_with(request, self.policy()).await.map(drop)
    }

    /// Opens the restored topics to clients.
    ///
    /// # Errors
    /// `NOT_RESTORING`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the restore may
    /// have finished; repeating the call is safe.
    pub async fn finish_restore(&self, backup_id: &str) -> Result<(), ClientError> {
        let request = v1::FinishRestoreRequest {
            backup_id: backup_id.to_owned(),
            ..Default::default()
        };
        self.finish_restore_with(request).await
    }

    /// As [`Backups::finish_restore`], which repeats all erasures in the restored topics.
    ///
    /// # Errors
    /// Those, or `ERASURE_RUNNING` until the erasures are done.
    pub async fn finish_restore_with(
        &self,
        request: v1::FinishRestoreRequest,
    ) -> Result<(), ClientError> {
        self.client.ask_with(request, self.policy()).await.map(drop)
    }

    /// The whole record of erased keys, or no records if its revision is `known_revision`.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn export_erasures(
        &self,
        known_revision: Option<u64>,
    ) -> Result<v1::ExportErasuresResponse, ClientError> {
        let page = |after_id, known_revision| {
            let request = v1::ExportErasuresRequest {
                after_id,
                known_revision,
            };
            self.client.ask_with(request, self.policy())
        };
        let mut all = page(0, known_revision).await?;
        while all.next_id != 0 {
            let next = page(all.next_id, None).await?;
            all.records.extend(next.records);
            (all.next_id, all.forgotten_us) = (next.next_id, next.forgotten_us);
        }
        Ok(all)
    }

    /// Adds records from [`Backups::export_erasures`], so that a restore leaves their messages out.
    ///
    /// # Errors
    /// `FEATURE_INACTIVE`, or one of the [common errors](ClientError#common-errors).
    pub async fn import_erasures(
        &self,
        request: v1::ImportErasuresRequest,
    ) -> Result<(), ClientError> {
        self.client.ask_with(request, self.policy()).await.map(drop)
    }

    /// Creates one topic of a backup, closed to clients, in a cluster that may be in use.
    ///
    /// # Errors
    /// `TOPIC_EXISTS`, `FEATURE_INACTIVE`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown,
    /// the restore may have begun; repeating the call is safe.
    pub async fn begin_topic_restore(
        &self,
        request: v1::BeginTopicRestoreRequest,
    ) -> Result<v1::BeginTopicRestoreResponse, ClientError> {
        self.client.ask_with(request, self.policy()).await
    }

    /// Opens a restored topic to clients.
    ///
    /// # Errors
    /// `NOT_RESTORING`, `INVALID_ARGUMENT` if a partition is not full, or one of the [common errors](ClientError#common-errors).
    /// If the outcome is unknown, the restore may have finished; repeating the call is safe.
    pub async fn finish_topic_restore(
        &self,
        topic: &str,
        topic_id: u64,
    ) -> Result<(), ClientError> {
        let topic = topic.to_owned();
        let request = v1::FinishTopicRestoreRequest {
            topic,
            topic_id,
            ..Default::default()
        };
        self.finish_topic_restore_with(request).await
    }

    /// As [`Backups::finish_topic_restore`], which repeats all erasures in the topic.
    ///
    /// # Errors
    /// Those, or `ERASURE_RUNNING` until the erasures are done.
    pub async fn finish_topic_restore_with(
        &self,
        request: v1::FinishTopicRestoreRequest,
    ) -> Result<(), ClientError> {
        self.client.ask_with(request, self.policy()).await.map(drop)
    }
}
