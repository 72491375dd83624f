//! The calls behind `imprint backup` and `imprint restore`; see `backup.proto`.

use crate::client::{Client, partition_key};
use crate::error::ClientError;
use crate::retry::Repeat;
use crate::routes::Want;
use imprint_proto::v1::{self, backup_service_client::BackupServiceClient};

/// Exports a cluster's metadata, and fills an empty cluster.
#[derive(Debug, Clone)]
pub struct Backups {
    client: Client,
}

impl Client {
    /// Returns a handle for backups and restores. Its calls need `admin` on the cluster.
    pub fn backups(&self) -> Backups {
        Backups {
            client: self.clone(),
        }
    }
}

/// Every call is idempotent. Each may do a lot of work, so one attempt gets the client's whole deadline.
macro_rules! call {
    ($backups:ident.$method:ident($request:expr), $want:expr) => {{
        let options = $backups.client.options();
        let limit = options.max_message_bytes;
        $backups.client.ask(
            $want,
            Repeat::Harmless,
            options.deadline,
            $request,
            move |channel, request| async move {
                let mut service =
                    BackupServiceClient::new(channel).max_decoding_message_size(limit);
                service.$method(request).await
            },
        )
    }};
}

impl Backups {
    /// The users, the topics and each partition's high watermark.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn checkpoint(&self) -> Result<v1::Checkpoint, ClientError> {
        call!(self.get_checkpoint(v1::GetCheckpointRequest {}), Want::Any).await
    }

    /// The committed offsets of all consumer groups.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn export_offsets(&self) -> Result<Vec<v1::BackupGroup>, ClientError> {
        let (mut groups, mut partition) = (Vec::new(), 0);
        loop {
            let request = v1::ExportOffsetsRequest { partition };
            let reply = call!(self.export_offsets(request), Want::Any).await?;
            groups.extend(reply.groups);
            partition += 1;
            if partition >= reply.partitions {
                return Ok(groups);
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
        call!(self.begin_restore(request), Want::Any).await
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
        let key = partition_key(&request.topic, request.partition);
        let reply = call!(self.restore_batches(request), Want::Leader(key.clone())).await?;
        if let Some(leader) = &reply.served_by {
            self.client.learn_leader(&key, leader);
        }
        Ok(reply.commit_offset)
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
        call!(self.restore_offsets(request), Want::Any)
            .await
            .map(drop)
    }

    /// Opens the restored topics to clients.
    ///
    /// # Errors
    /// `NOT_RESTORING`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the restore may
    /// have finished; repeating the call is safe.
    pub async fn finish_restore(&self, backup_id: &str) -> Result<(), ClientError> {
        let request = v1::FinishRestoreRequest {
            backup_id: backup_id.to_owned(),
        };
        call!(self.finish_restore(request), Want::Any)
            .await
            .map(drop)
    }
}
