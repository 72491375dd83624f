//! Sends a verified backup's batches and offsets to the topics that a restore has created.
//!
//! What is sent depends only on the backup, so an interrupted restore continues at each partition's commit point. A topic
//! that is deleted meanwhile is left out.

use super::{
    PARTITIONS_AT_A_TIME, REQUESTS_AT_A_TIME,
    format::{GroupOffset, Manifest, Partition, Topic},
    meter::Meter,
    restore::{decode, is_tiered},
    space::is_compressible,
    store::Store,
    transactions::Outcomes,
};
use crate::cli::exit::CliError;
use futures_util::{StreamExt, TryStreamExt, stream};
use imprint_client::{Backups, v1};
use imprint_node_base::failure::{Reason, Subreason};
use imprint_proto::batch::StampedBatch;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep};

/// Of a request, unless one batch is larger.
const REQUEST_BYTES: u64 = 4 << 20;
/// Each batch is a Raft entry, and all of a request's must commit within its deadline.
const REQUEST_BATCHES: usize = 1000;
/// The limit of `RestoreOffsets`.
const REQUEST_OFFSETS: usize = 250;
/// Of the delivery state in one such request, unless one partition has more.
const REQUEST_QUEUE_BYTES: usize = 512 << 10;
/// Per partition: the chunk that is being sent, and the next.
const CHUNKS_IN_MEMORY: usize = 2;
/// How long a partition waits for its own compression or uploads.
const SHRINKS_WITHIN: Duration = Duration::from_secs(900);
/// How long it waits on a low disk, where only other partitions can make room.
const ROOM_WITHIN: Duration = Duration::from_secs(120);
const SPACE_AGAIN_AFTER: Duration = Duration::from_millis(250);
const AGAIN_AFTER: Duration = Duration::from_millis(50);

pub struct Fill<'a> {
    pub backups: &'a Backups,
    pub backup_id: &'a str,
    /// Of a topic restore's topic; 0 in the restore of a whole backup.
    pub topic_id: u64,
    pub store: &'a Store,
    pub outcomes: &'a Outcomes,
    pub meter: &'a Meter,
}

impl Fill<'_> {
    /// Returns the topics that were deleted meanwhile.
    pub async fn run<'m>(&self, manifest: &'m Manifest) -> Result<BTreeSet<&'m str>, CliError> {
        // Topics that shrink go first, while there is room to do that.
        let mut partitions = Vec::from_iter(manifest.partitions());
        partitions.sort_by_key(|(topic, ..)| (!is_tiered(topic), !is_compressible(topic)));
        stream::iter(partitions)
            .map(|(topic, index, partition)| {
                self.unless_deleted(topic, self.partition(&topic.name, index, partition))
            })
            .buffer_unordered(PARTITIONS_AT_A_TIME)
            .try_collect::<()>()
            .await?;
        let mut calls = Vec::new();
        for topic in &manifest.topics {
            for (group, offsets) in &topic.groups {
                let largest = offsets
                    .iter()
                    .map(|one| one.queue_base64.len())
                    .max()
                    .unwrap_or(0);
                for some in
                    offsets.chunks((REQUEST_QUEUE_BYTES / largest.max(1)).clamp(1, REQUEST_OFFSETS))
                {
                    calls.push((topic, self.offsets(topic, group, some)?));
                }
            }
        }
        stream::iter(calls)
            .map(|(topic, request)| self.unless_deleted(topic, self.send_offsets(request)))
            .buffer_unordered(REQUESTS_AT_A_TIME)
            .try_collect::<()>()
            .await?;
        let deleted = stream::iter(&manifest.topics)
            .map(|topic| async move { self.was_deleted(topic).await.then_some(&*topic.name) })
            .buffer_unordered(REQUESTS_AT_A_TIME);
        Ok(deleted.filter_map(std::future::ready).collect().await)
    }

    async fn send_offsets(&self, request: v1::RestoreOffsetsRequest) -> Result<(), CliError> {
        let group = request.group.clone();
        match self.backups.restore_offsets(request).await {
            Err(error)
                if [Reason::PartitionOwned, Reason::GroupHasMembers]
                    .iter()
                    .any(|reason| error.reason() == Some(reason.name())) =>
            {
                Err(CliError::Unusable(format!(
                    "consumer group {group:?} has members, so its offsets cannot be set: stop them, or leave the group out"
                )))
            }
            result => Ok(result?),
        }
    }

    async fn unless_deleted(
        &self,
        topic: &Topic,
        work: impl Future<Output = Result<(), CliError>>,
    ) -> Result<(), CliError> {
        match work.await {
            Err(_) if self.was_deleted(topic).await => Ok(()),
            done => done,
        }
    }

    /// Also true if a new topic has taken its name.
    async fn was_deleted(&self, topic: &Topic) -> bool {
        let probe = self.backups.restore_batches(self.request(&topic.name, 0));
        let not_restoring = Some(Subreason::NotRestoring.name());
        probe
            .await
            .is_err_and(|error| error.reason() == not_restoring)
    }

    /// A request without batches.
    fn request(&self, topic: &str, partition: u32) -> v1::RestoreBatchesRequest {
        v1::RestoreBatchesRequest {
            backup_id: self.backup_id.to_owned(),
            topic: topic.to_owned(),
            partition,
            topic_id: self.topic_id,
            ..v1::RestoreBatchesRequest::default()
        }
    }

    async fn partition(
        &self,
        topic: &str,
        index: u32,
        partition: &Partition,
    ) -> Result<(), CliError> {
        let mut request = self.request(topic, index);
        let committed = self.backups.restore_batches(request.clone()).await?;
        let done = partition
            .chunks
            .partition_point(|chunk| chunk.to <= committed);
        let (done, missing) = partition.chunks.split_at(done);
        self.meter.skip(done.iter().map(|chunk| chunk.bytes).sum());
        let mut chunks = stream::iter(missing)
            .map(|chunk| self.store.batches(*chunk))
            .buffered(CHUNKS_IN_MEMORY);
        while let Some(batches) = chunks.try_next().await? {
            let batches = batches
                .into_iter()
                .take_while(|batch| batch.base_offset() < partition.end_offset);
            let batches = batches.map(|batch| self.outcomes.resolve(partition, batch));
            let batches = batches.flat_map(|batch| self.outcomes.fill_gap(partition, batch));
            self.send(&request, batches.collect()).await?;
        }
        self.send(&request, self.outcomes.closing_markers(partition))
            .await?;
        if partition.start_offset > partition.first_offset() {
            request.start_offset = partition.start_offset;
            self.backups.restore_batches(request).await?;
        }
        Ok(())
    }

    async fn send(
        &self,
        to: &v1::RestoreBatchesRequest,
        batches: Vec<StampedBatch>,
    ) -> Result<(), CliError> {
        let mut batches = batches.into_iter().peekable();
        while batches.peek().is_some() {
            let (mut pieces, mut bytes, mut end) = (Vec::<bytes::Bytes>::new(), 0_u64, 0);
            while pieces.len() < REQUEST_BATCHES
                && let Some(batch) =
                    batches.next_if(|batch| bytes == 0 || bytes + batch.len() <= REQUEST_BYTES)
            {
                (bytes, end) = (bytes + batch.len(), batch.next_offset());
                pieces.push(batch.to_contiguous());
            }
            let request = v1::RestoreBatchesRequest {
                batches: pieces.concat().into(),
                ..to.clone()
            };
            self.store_until(&request, end).await?;
            self.meter.advance(bytes, bytes).await;
        }
        Ok(())
    }

    /// Repeats the request until the offsets below `end` are committed.
    async fn store_until(
        &self,
        request: &v1::RestoreBatchesRequest,
        end: u64,
    ) -> Result<(), CliError> {
        let (mut committed, mut since) = (0, Instant::now());
        loop {
            match self.backups.offer_batches(request.clone()).await {
                Ok(reply) if reply.commit_offset >= end => return Ok(()),
                Ok(reply) if !reply.waits_for_uploads => {
                    if reply.commit_offset > committed {
                        (committed, since) = (reply.commit_offset, Instant::now());
                    }
                    sleep(AGAIN_AFTER).await;
                    continue;
                }
                Ok(_) if since.elapsed() < SHRINKS_WITHIN => {
                    self.meter
                        .note_seldom("waiting for uploads or compression to free disk space");
                }
                Ok(_) => {
                    return Err(CliError::NotInTime(format!(
                        "for {SHRINKS_WITHIN:?} a disk of {}/{} has had less than 1.5 times storage.disk_soft_floor free; \
                         `imprint cluster health` shows why uploads or compression fail",
                        request.topic, request.partition
                    )));
                }
                Err(error)
                    if error.reason() == Some(Reason::DiskLow.name())
                        && since.elapsed() < ROOM_WITHIN =>
                {
                    self.meter
                        .note_seldom(&format!("waiting for disk space: {error}"));
                }
                Err(error) => return Err(error.into()),
            }
            sleep(SPACE_AGAIN_AFTER).await;
        }
    }

    fn offsets(
        &self,
        topic: &Topic,
        group: &str,
        offsets: &[GroupOffset],
    ) -> Result<v1::RestoreOffsetsRequest, CliError> {
        let offsets = offsets.iter().filter_map(|one| {
            let end = topic.partitions.get(one.partition as usize)?.end_offset;
            let queue = decode("queues", &one.queue_base64);
            Some(queue.map(|queue| v1::BackupOffset {
                queue: queue.into(),
                partition: one.partition,
                // Kafka clients may commit any offset. One after the end would skip new messages.
                next_offset: one.next_offset.min(end),
                metadata: one.metadata.clone(),
            }))
        });
        Ok(v1::RestoreOffsetsRequest {
            backup_id: self.backup_id.to_owned(),
            group: group.to_owned(),
            topic_id: self.topic_id,
            topic: Some(v1::BackupOffsets {
                topic: topic.name.clone(),
                topic_id: topic.topic_id,
                offsets: offsets.collect::<Result<_, _>>()?,
            }),
        })
    }
}
