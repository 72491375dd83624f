//! Finds the partitions that need a key's tombstone. One that cannot be shown to lack the key gets one.

use crate::{
    admin::Admin,
    forwarded,
    routing::{
        leader::{Effect, confirm_leader},
        lookup::Found,
    },
};
use bytes::Bytes;
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::{backend::Replica, compaction::IN_BUCKET};
use imprint_proto::{
    batch::StampedBatch,
    compaction::{Record, for_each_record},
    envelope,
    ids::GroupId,
};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};

const READ_BYTES: u64 = 1 << 20;

envelope! {
    /// Asks a partition's leader whether its log has a value of the key.
    #[derive(Debug, Clone, PartialEq)]
    pub struct KeySearch: version 0, compat 0 {
        partition_id: u64,
        key: Bytes,
        within: Duration,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct KeySearched: version 0, compat 0 {
        may_have_key: bool,
        /// The high watermark after the search. So it is above any record that has superseded a value before the search got there.
        end: u64,
    }
}

impl Admin {
    pub(super) async fn search_partition(
        &self,
        found: &Found,
        key: &Bytes,
        until: Instant,
        context: &CallContext,
    ) -> Result<KeySearched, Failure> {
        let search = KeySearch {
            partition_id: found.group().0,
            key: key.clone(),
            within: until.saturating_duration_since(Instant::now()),
        };
        let local = |replica| self.search_key_here(replica, &search, context);
        let leader = self.router.leader(found, Effect::Reads, context);
        leader.call(forwarded::search_key(&search), local).await
    }

    /// Serves [`forwarded::search_key`].
    pub(crate) async fn search_key_here(
        &self,
        replica: Arc<dyn Replica>,
        search: &KeySearch,
        context: &CallContext,
    ) -> Result<KeySearched, Failure> {
        let replica = replica.as_ref();
        self.node.check_leads(replica, search.partition_id)?;
        confirm_leader(replica, context.deadline).await?;
        let has_uploads = replica
            .history()
            .is_some_and(|history| history.manifest().has_uploads());
        if has_uploads {
            let partition = self.node.label(GroupId(search.partition_id));
            let problem = format!("{partition} cannot be compacted: {IN_BUCKET}");
            return Err(Failure::invalid("topic", problem));
        }
        let lacks_key = self.lacks_key(replica, search, context).await;
        let log = replica.offsets();
        Ok(KeySearched {
            // A trimmed value cannot be read, and may still be in a file, or in a reader's table.
            may_have_key: !lacks_key || log.start > 0,
            end: log.commit,
        })
    }

    /// Whether the whole log was read in time, and has no value of the key. Those of open and aborted transactions count.
    async fn lacks_key(
        &self,
        replica: &dyn Replica,
        search: &KeySearch,
        context: &CallContext,
    ) -> bool {
        let until = Instant::now() + search.within.min(context.left() / 2);
        let (mut offset, end) = (0, replica.offsets().commit);
        while offset < end {
            if Instant::now() >= until {
                return false;
            }
            let (batches, next) =
                match timeout_at(until, replica.read(offset, end, READ_BYTES)).await {
                    Ok(Ok(read)) if read.next_offset > offset => (read.batches, read.next_offset),
                    _ => return false,
                };
            let key = search.key.clone();
            let look = move || batches.iter().all(|batch| lacks_value(batch, &key));
            let lacks = self
                .node
                .compute_in_turn(context.reader(), READ_BYTES, look);
            if !matches!(lacks.await, Ok(true)) {
                return false;
            }
            offset = next;
        }
        true
    }
}

/// False also if the batch cannot be decoded.
fn lacks_value(batch: &StampedBatch, key: &[u8]) -> bool {
    let mut is_found = false;
    let look = |record: Record<'_>| is_found |= record.key == Some(key) && !record.is_tombstone;
    for_each_record(batch, look).is_ok() && !is_found
}
