//! Searches a partition for a key's values, and writes a tombstone only if it finds one.
//!
//! The tombstone takes the very offset up to which the log was searched. So however late it comes, even after its call has
//! failed, it follows no value that was written after the erasure began.

use crate::{
    admin::Admin,
    forwarded,
    routing::{
        leader::{Effect, await_commits, confirm_leader, read_failure_at},
        lookup::{Found, partition_by_id},
    },
};
use bytes::Bytes;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    backend::{ReadError, Replica},
    compaction::IN_BUCKET,
    controller::ControllerState,
};
use imprint_proto::{
    batch::StampedBatch,
    compaction::{Record, for_each_record},
    envelope,
};
use imprint_raft::disk::offloaded;
use std::{io, ops::Range, sync::Arc};
use tokio::time::timeout;

const READ_BYTES: u64 = 1 << 20;

envelope! {
    /// Asks a partition's leader to write a key's tombstone, if its log has a value of the key.
    #[derive(Debug, Clone, PartialEq)]
    pub struct KeySearch: version 0, compat 0 {
        topic: String,
        topic_id: u64,
        partition: u32,
        key: Bytes,
        /// The high watermark when the erasure began. 0 searches nothing, and only asks for the high watermark.
        below: u64,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct KeySearched: version 0, compat 0 {
        /// The offset after the tombstone, or else the high watermark after the search. So it is above any record that has
        /// superseded a value before the search got there.
        end: u64,
        /// The leader epoch of the tombstone, if one was written.
        tombstone_epoch: Option<u64>,
    }
}

impl Admin {
    pub(super) async fn search_partition(
        &self,
        found: &Found,
        key: &Bytes,
        below: u64,
        context: &CallContext,
    ) -> Result<KeySearched, Failure> {
        let search = KeySearch {
            topic: found.topic.name.clone(),
            topic_id: found.topic.topic_id,
            partition: found.index,
            key: key.clone(),
            below,
        };
        let effect = match below {
            0 => Effect::Reads,
            _ => Effect::Writes,
        };
        let local = |replica| Box::pin(self.search_key_here(replica, found, &search, context));
        let leader = self.router.leader(found, effect, context);
        leader.call(forwarded::search_key(&search), local).await
    }

    /// Serves [`forwarded::search_key`].
    pub(crate) async fn search_forwarded(
        &self,
        search: &KeySearch,
        context: &CallContext,
    ) -> Result<KeySearched, Failure> {
        let topic = (search.topic.as_str(), search.topic_id);
        let look = |state: &ControllerState| partition_by_id(state, topic, search.partition);
        let found = self.router.look_up(context, look).await?;
        self.search_partition(&found, &search.key, search.below, context)
            .await
    }

    async fn search_key_here(
        &self,
        replica: Arc<dyn Replica>,
        found: &Found,
        search: &KeySearch,
        context: &CallContext,
    ) -> Result<KeySearched, Failure> {
        self.node.check_leads(replica.as_ref(), found.group().0)?;
        confirm_leader(replica.as_ref(), context.deadline).await?;
        let has_uploads = replica
            .history()
            .is_some_and(|history| history.manifest().has_uploads());
        if has_uploads {
            let partition = self.node.label(found.group());
            let problem = format!("{partition} cannot be compacted: {IN_BUCKET}");
            return Err(Failure::invalid("topic", problem));
        }
        let (key, below) = (&search.key, search.below);
        let has_value = self.has_value(replica.as_ref(), key, 0..below, context);
        if has_value.await? {
            return self
                .write_tombstone(replica, found, key, below, context)
                .await;
        }
        Ok(KeySearched {
            end: replica.offsets().commit,
            tombstone_epoch: None,
        })
    }

    /// Every second try holds back the producers, since the end of a busy log moves before a tombstone gets there.
    async fn write_tombstone(
        &self,
        replica: Arc<dyn Replica>,
        found: &Found,
        key: &Bytes,
        mut searched: u64,
        context: &CallContext,
    ) -> Result<KeySearched, Failure> {
        let (tombstone, mut holds) = (self.tombstone_of(key)?, false);
        while !context.left().is_zero() {
            let _held = holds.then(|| self.produce.hold(found.group()));
            await_commits(replica.as_ref(), context).await?;
            let end = replica.offsets().commit;
            let has_value = self.has_value(replica.as_ref(), key, searched..end, context);
            if has_value.await? {
                let message = "the key was written again after the erasure began, and a tombstone would delete that value too: stop the key's writer first";
                return Err(Failure::new(Reason::Stale, message));
            }
            let (produce, leader) = (&self.produce, Arc::clone(&replica));
            let appended = produce.append_tombstone(&tombstone, found, leader, end, context);
            match appended.await {
                Err(failure) if failure.reason == Reason::OffsetMismatch => {}
                other => {
                    return other.map(|stored| KeySearched {
                        end: stored.last_offset + 1,
                        tombstone_epoch: Some(stored.epoch),
                    });
                }
            }
            (searched, holds) = (end, !holds);
        }
        Err(out_of_time())
    }

    /// Whether the key may have a value at these committed offsets. Those of open and aborted transactions count. So does a gap,
    /// since a replica that has its batches can fill it until it is compacted.
    async fn has_value(
        &self,
        replica: &dyn Replica,
        key: &Bytes,
        offsets: Range<u64>,
        context: &CallContext,
    ) -> Result<bool, Failure> {
        // The rest of the time lets the failure reach the client.
        let within = context.left() * 9 / 10;
        let found = timeout(within, self.read_for_value(replica, key, offsets, context)).await;
        found.unwrap_or_else(|_| Err(out_of_time()))
    }

    async fn read_for_value(
        &self,
        replica: &dyn Replica,
        key: &Bytes,
        mut offsets: Range<u64>,
        context: &CallContext,
    ) -> Result<bool, Failure> {
        while !offsets.is_empty() {
            let (from, key, wanted) = (offsets.start, key.clone(), offsets.clone());
            let (found, next) = match replica.read(from, offsets.end, READ_BYTES).await {
                Ok(read) if read.next_offset > from => {
                    let (batches, next) = (read.batches, read.next_offset);
                    let look = move || any_value(batches.into_iter().map(Ok), &key, &wanted);
                    let found = self
                        .node
                        .compute_in_turn(context.reader(), READ_BYTES, look);
                    (found.await?, next)
                }
                Ok(_) => return Err(Failure::internal(format!("no batch has offset {from}"))),
                Err(ReadError::BelowStart { start, .. }) if start > from => {
                    (has_trimmed_value(replica, start, key, wanted).await, start)
                }
                Err(error) => return Err(read_failure_at(replica, from, error)),
            };
            if found.map_err(Failure::internal)? {
                return Ok(true);
            }
            offsets.start = next;
        }
        Ok(false)
    }
}

/// Searches the history file that holds the log's `start`. It may be compacted already, and then only a tombstone brings the pass
/// that removes its trimmed records. Those of a segment go with the pass that the erasure asks for anyway.
async fn has_trimmed_value(
    replica: &dyn Replica,
    start: u64,
    key: Bytes,
    offsets: Range<u64>,
) -> io::Result<bool> {
    let Some(history) = replica.history() else {
        return Ok(false);
    };
    let manifest = history.manifest();
    let Some(row) = manifest.row_at(start).filter(|row| row.from < start) else {
        return Ok(false);
    };
    let (row, journal) = (row.clone(), history.local_journal());
    let io = journal.io().clone();
    let look = move || any_value(journal.read_row(&row)?, &key, &offsets);
    offloaded(&io, look).await?
}

fn any_value(
    batches: impl Iterator<Item = io::Result<StampedBatch>>,
    key: &[u8],
    offsets: &Range<u64>,
) -> io::Result<bool> {
    for batch in batches {
        let batch = batch?;
        let mut is_found = batch.is_stand_in()
            && batch.base_offset() < offsets.end
            && batch.next_offset() > offsets.start;
        let look = |record: Record<'_>| {
            let is_value = record.key == Some(key) && !record.is_tombstone;
            is_found |= is_value && offsets.contains(&record.offset);
        };
        for_each_record(&batch, look).map_err(io::Error::other)?;
        if is_found {
            return Ok(true);
        }
    }
    Ok(false)
}

fn out_of_time() -> Failure {
    let message = "the topic was not searched in time, and needs `--yes` with a longer `--timeout`";
    Failure::new(Reason::DeadlineExceeded, message)
}
