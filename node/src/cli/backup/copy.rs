//! Copies the part of a partition that the store lacks.
//!
//! Offsets alone don't show that a stored chunk is still valid: a forced recovery or a lost replica gives them to other
//! messages. So a chunk is reused only if the cluster has its last batch, or if a reused chunk links to it. Compaction can leave
//! the last batch unchanged, so its [generation](super::generations) must be the same too.

use super::{
    REQUESTS_AT_A_TIME,
    format::{Chunk, Partition},
    generations::Generations,
    meter::Meter,
    store::Store,
};
use crate::cli::exit::CliError;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use imprint_client::{Client, PollOptions, Position};
use imprint_proto::{
    batch::{BatchError, BatchHeader, BatchPrefix, StampedBatch, split_batches},
    limits::DEFAULT_MAX_POLL_BYTES,
};
use object_store::PutPayload;
use std::{cmp::Ordering, collections::BTreeSet, io, ops::Range, sync::Arc, time::Duration};
use tokio::{sync::Semaphore, task::JoinSet};
use xxhash_rust::xxh3::Xxh3;

/// A chunk ends with the poll that takes it to this size.
const CHUNK_BYTES: u64 = 6 << 20;
/// How long a poll waits for a replica that lags, and how often.
const LAG_WAIT: Duration = Duration::from_secs(5);
const LAG_TRIES: u32 = 4;
/// The pause after a replica served batches that the leader has compacted. It grows with each try.
const LAG_PAUSE: Duration = Duration::from_millis(500);

/// How a poll returns packed batches.
#[derive(Clone, Copy)]
enum Form {
    Stored,
    Expanded,
}

/// One partition on its way to the store.
pub struct PartitionCopy<'a> {
    /// Reads uncommitted.
    pub client: &'a Client,
    pub store: &'a Store,
    pub meter: &'a Meter,
    pub generations: &'a Generations,
    /// Bounds the chunks in memory, over all partitions.
    pub uploads: &'a Arc<Semaphore>,
    pub topic: &'a str,
    /// Then a chunk's trimmed part may have an erased message.
    pub has_erasures: bool,
    pub index: u32,
    pub partition: Partition,
}

impl PartitionCopy<'_> {
    /// The partition with its chunks. Its start offset is higher than before if a trim overtook the copy.
    pub async fn run(mut self, stored: &BTreeSet<Chunk>) -> Result<Partition, CliError> {
        let first = self.chunk_at(0, 0);
        let own = stored
            .range(first..)
            .take_while(|chunk| chunk.partition_id == first.partition_id);
        let mut own = Vec::from_iter(own.copied());
        own.sort_by_key(|chunk| chunk.to);
        let start = self.partition.start_offset;
        let mut next = self.chunk_at(start, 0);
        for chunk in self.reusable(&own).await? {
            self.copy(next, chunk.from).await?;
            self.meter.skip(chunk.to - chunk.from.max(start));
            self.partition.chunks.push(chunk);
            next = self.chunk_at(chunk.to, chunk.last);
        }
        self.copy(next, self.partition.end_offset).await?;

        let kept = self.partition.start_offset;
        let missed = own.last().map_or(start, |last| last.to.min(start));
        if missed < kept {
            self.meter.note(&format!(
                "warning: {}/{} was trimmed faster than it was backed up; this backup of it starts at offset {kept}",
                self.topic, self.index
            ));
        }
        // A log has no gaps.
        self.partition.chunks.retain(|chunk| chunk.to > kept);
        self.partition.chunks.sort();
        Ok(self.partition)
    }

    /// An empty chunk.
    fn chunk_at(&self, offset: u64, previous: u64) -> Chunk {
        Chunk {
            partition_id: self.partition.partition_id,
            from: offset,
            to: offset,
            previous,
            ..Chunk::default()
        }
    }

    fn generation(&self, offsets: Range<u64>) -> u64 {
        self.generations.of(self.partition.partition_id, offsets)
    }

    /// Of chunks sorted by their ends, valid ones that don't overlap.
    async fn reusable(&mut self, stored: &[Chunk]) -> Result<Vec<Chunk>, CliError> {
        let (mut reused, mut end, mut link) = (Vec::new(), self.partition.end_offset, None);
        for chunk in stored.iter().rev() {
            if chunk.to <= end
                && chunk.to > self.partition.start_offset
                && !(self.has_erasures && chunk.from < self.partition.start_offset)
                && chunk.generation == self.generation(chunk.from..chunk.to)
                && (link == Some(chunk.last) || self.is_in_log(chunk).await?)
            {
                (end, link) = (chunk.from, Some(chunk.previous));
                reused.push(*chunk);
            }
        }
        reused.reverse();
        let checks = Vec::from_iter(reused.iter().map(|chunk| self.store.check_readable(chunk)));
        let checks = stream::iter(checks).buffer_unordered(REQUESTS_AT_A_TIME);
        checks.try_collect::<()>().await?;
        Ok(reused)
    }

    async fn is_in_log(&mut self, chunk: &Chunk) -> Result<bool, CliError> {
        let batches = self.poll(chunk.to - 1, 1, Form::Stored).await?;
        let header = batches.and_then(|batches| BatchHeader::decode(&batches).ok());
        Ok(header.is_some_and(|header| header.batch_checksum == chunk.last))
    }

    /// Batches from the one that holds `offset`. `None` if that was trimmed, which raises the start offset.
    /// They are of the run's generation; a replica with an older one lags.
    async fn poll(
        &mut self,
        offset: u64,
        max_bytes: u64,
        form: Form,
    ) -> Result<Option<Bytes>, CliError> {
        let options = PollOptions {
            max_bytes: u32::try_from(max_bytes).unwrap_or(u32::MAX),
            max_wait: LAG_WAIT,
            ..PollOptions::default()
        };
        let (client, topic, index) = (self.client, self.topic, self.index);
        for tries in 0..LAG_TRIES {
            // A replica that cannot catch up fails a linearizable read, and the client then asks another.
            let options = PollOptions {
                linearizable: tries > 0,
                ..options
            };
            let from = Position::Offset(offset);
            let reply = match form {
                Form::Stored => client.poll_stored(topic, index, from, options).await,
                Form::Expanded => client.poll(topic, index, from, options).await,
            };
            match reply {
                Ok(reply) if reply.batches.is_empty() => {}
                Ok(reply) => {
                    let expected = self.generation(offset..reply.next_offset);
                    match reply.generation.cmp(&expected) {
                        Ordering::Equal => return Ok(Some(reply.batches)),
                        Ordering::Less => tokio::time::sleep(LAG_PAUSE * tries).await,
                        Ordering::Greater => {
                            return Err(CliError::NotInTime(format!(
                                "{topic}/{index} was compacted during the backup"
                            )));
                        }
                    }
                }
                Err(error) => {
                    let Some((start, _)) = error.offsets().filter(|(start, _)| *start > offset)
                    else {
                        return Err(error.into());
                    };
                    self.partition.start_offset = start.min(self.partition.end_offset);
                    return Ok(None);
                }
            }
        }
        Err(CliError::NotInTime(format!(
            "no replica of {topic}/{index} served offset {offset}"
        )))
    }

    /// The batches that continue `chunk` towards `end`. A release of format 1 stores expansions, so a reused chunk may begin or
    /// end inside a packed batch. Only the rest of that expansion fits beside it.
    async fn next_batches(&mut self, chunk: &Chunk, end: u64) -> Result<Option<Bytes>, CliError> {
        let (offset, max_bytes) = (chunk.to, DEFAULT_MAX_POLL_BYTES);
        let has_predecessor = chunk.bytes > 0 || chunk.previous != 0;
        match self.poll(offset, max_bytes, Form::Stored).await? {
            Some(stored) if cuts(&stored, end) || (has_predecessor && cuts(&stored, offset)) => {
                self.poll(offset, max_bytes, Form::Expanded).await
            }
            stored => Ok(stored),
        }
    }

    /// Stores the batches from where the empty `chunk` begins up to `end`.
    async fn copy(&mut self, mut chunk: Chunk, end: u64) -> Result<(), CliError> {
        let (mut uploads, mut pieces) = (JoinSet::new(), Vec::new());
        while chunk.to.max(self.partition.start_offset) < end {
            if chunk.to < self.partition.start_offset {
                self.meter.skip(self.partition.start_offset - chunk.to);
                chunk = self.chunk_at(self.partition.start_offset, 0);
                pieces.clear();
            }
            let offset = chunk.to;
            let Some(batches) = self.next_batches(&chunk, end).await? else {
                continue;
            };
            let piece =
                extend(&mut chunk, &batches, end).map_err(|error| invalid(&chunk, error))?;
            self.meter
                .advance(chunk.to - offset, piece.len() as u64)
                .await;
            pieces.push(piece);
            if chunk.bytes >= CHUNK_BYTES || chunk.to >= end {
                chunk.generation = self.generation(chunk.from..chunk.to);
                let permit = Arc::clone(self.uploads).acquire_owned().await;
                let upload = upload(self.store.clone(), chunk, std::mem::take(&mut pieces));
                uploads.spawn(async move {
                    let _permit = permit;
                    upload.await
                });
                chunk = self.chunk_at(chunk.to, chunk.last);
            }
            while let Some(done) = uploads.try_join_next() {
                self.partition.chunks.push(done.map_err(io::Error::from)??);
            }
        }
        for done in uploads.join_all().await {
            self.partition.chunks.push(done?);
        }
        Ok(())
    }
}

/// Whether one of the batches has offsets on both sides of `boundary`.
fn cuts(batches: &Bytes, boundary: u64) -> bool {
    split_batches(batches.clone())
        .map_while(|batch| BatchPrefix::decode_checked(&batch.ok()?).ok())
        .any(|batch| batch.header().base_offset < boundary && boundary < batch.next_offset())
}

/// Adds the batches below `end` to a chunk, and returns their bytes.
fn extend(chunk: &mut Chunk, batches: &Bytes, end: u64) -> Result<Bytes, BatchError> {
    let mut length = 0;
    for batch in split_batches(batches.clone()) {
        let batch = batch?;
        let prefix = BatchPrefix::decode_checked(&batch)?;
        let (header, next) = (prefix.header(), prefix.next_offset());
        // A trim may leave the start offset inside a batch.
        if chunk.bytes == 0 && (header.base_offset..next).contains(&chunk.to) {
            chunk.from = header.base_offset;
        } else {
            header.verify_chain(chunk.to, 0)?;
        }
        (chunk.to, chunk.last) = (next, header.batch_checksum);
        chunk.bytes += header.batch_length;
        chunk.packed |= prefix.is_packed();
        length += batch.len();
        if next >= end {
            break;
        }
    }
    Ok(batches.slice(..length))
}

async fn upload(store: Store, mut chunk: Chunk, pieces: Vec<Bytes>) -> Result<Chunk, CliError> {
    let payload = PutPayload::from_iter(pieces.iter().cloned());
    let partition_id = chunk.partition_id;
    let digest = tokio::task::spawn_blocking(move || verified_digest(pieces, partition_id)).await;
    chunk.digest = digest
        .map_err(io::Error::from)?
        .map_err(|error| invalid(&chunk, error))?;
    store.put(&chunk.path(), payload).await?;
    Ok(chunk)
}

fn verified_digest(pieces: Vec<Bytes>, partition_id: u64) -> Result<u64, BatchError> {
    let mut digest = Xxh3::new();
    for batch in pieces.into_iter().flat_map(split_batches) {
        let batch = batch?;
        digest.update(&batch);
        StampedBatch::verify(batch, partition_id)?;
    }
    Ok(digest.digest())
}

fn invalid(chunk: &Chunk, error: BatchError) -> CliError {
    CliError::Fault(format!(
        "the cluster sent an invalid batch for partition id {}, at or after offset {}: {error}",
        chunk.partition_id, chunk.from
    ))
}
