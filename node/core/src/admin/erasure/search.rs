//! Searches a partition for a key's messages, and writes a tombstone only if it finds one.
//!
//! The tombstone takes the very offset up to which the log was searched. So however late it comes, even after its call has
//! failed, it follows no value that was written after the erasure began.

use crate::{
    admin::Admin,
    forwarded,
    produce::text::Draft,
    routing::{
        leader::{Effect, await_commits, confirm_leader, read_failure_at},
        lookup::{Found, all_partitions, partition_by_id},
        query::ask_each,
    },
};
use bytes::Bytes;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    backend::{ReadError, Replica},
    controller::{
        ControllerState, TopicRecord,
        erasures::{ERASURE_HEADER, ErasedKey, Marks},
    },
};
use imprint_proto::{
    batch::{PackedError, StampedBatch},
    compaction::{Record, for_each_record},
    envelope,
    v1::{Figure, Missing},
};
use imprint_schemas::Framed;
use std::{
    collections::{BTreeSet, HashMap},
    ops::Range,
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, timeout_at};

const READ_BYTES: u64 = 1 << 20;
/// Of the ways in which one partition spells a key. Those beyond it are erased without a tombstone.
const MAX_SPELLINGS: usize = 64;

envelope! {
    /// Asks a partition's leader for a key's messages.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct KeyQuery: version 0, compat 0 {
        topic: String,
        topic_id: u64,
        partition: u32,
        key: ErasedKey,
        /// The high watermark when the erasure began. 0 searches nothing.
        below: u64,
        /// For how long it counts. `None`: it searches all, and writes a tombstone if it finds any.
        within: Option<Duration>,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct KeyMatches: version 0, compat 0 {
        /// The high watermark before the search, and a time that no batch below it passes.
        end: u64,
        until_us: u64,
        messages: u64,
        is_complete: bool,
        /// Whether it has met keys that name a schema, and others.
        has_schema_keys: bool,
        has_other_keys: bool,
        has_tombstone: bool,
    }
}

#[derive(Clone, Copy)]
pub(super) enum Purpose {
    /// Until then.
    Count(Instant),
    Tombstones,
}

/// A search on its way.
#[derive(Default)]
struct Search {
    matches: KeyMatches,
    /// As they are stored.
    keys: BTreeSet<Vec<u8>>,
}

impl KeyMatches {
    pub(super) fn count(&self) -> Figure {
        match self.is_complete {
            true => Figure::exact(self.messages),
            false => Figure::partial(self.messages, Missing::Cut),
        }
    }
}

pub(super) fn count_of(partitions: &[KeyMatches]) -> Figure {
    partitions.iter().map(KeyMatches::count).sum()
}

impl Search {
    fn take(
        mut self,
        marks: &Marks,
        batches: &[StampedBatch],
        from: u64,
    ) -> Result<Self, PackedError> {
        for batch in batches {
            for_each_record(batch, |record: Record<'_>| {
                let Some(key) = record.key.filter(|_| record.offset >= from) else {
                    return;
                };
                match Framed::of(key, record.header(imprint_schemas::KEY_HEADER)) {
                    Some(_) => self.matches.has_schema_keys = true,
                    None => self.matches.has_other_keys = true,
                }
                if marks.covers(batch, &record) {
                    self.matches.messages += 1;
                    if self.keys.len() < MAX_SPELLINGS {
                        self.keys.insert(key.to_vec());
                    }
                }
            })?;
        }
        Ok(self)
    }
}

impl Admin {
    /// By partition, the high watermark; and a time that no batch below those passes.
    pub(super) async fn ends_of(
        &self,
        topic: &Arc<TopicRecord>,
        context: &CallContext,
    ) -> Result<(Vec<u64>, u64), Failure> {
        let (key, none) = (ErasedKey::default(), Purpose::Count(Instant::now()));
        let all = self.search_topic(topic, (&key, &[]), none, context).await?;
        let until_us = all.iter().map(|one| one.until_us).max().unwrap_or(0);
        Ok((all.iter().map(|one| one.end).collect(), until_us))
    }

    /// Searches each partition below its end, and returns their results.
    pub(super) async fn search_topic(
        &self,
        topic: &Arc<TopicRecord>,
        (key, ends): (&ErasedKey, &[u64]),
        purpose: Purpose,
        context: &CallContext,
    ) -> Result<Vec<KeyMatches>, Failure> {
        let partitions = all_partitions(topic);
        let asks = partitions.iter().map(|found| async move {
            let query = KeyQuery {
                topic: found.topic.name.clone(),
                topic_id: found.topic.topic_id,
                partition: found.index,
                key: key.clone(),
                below: ends.get(found.index as usize).copied().unwrap_or(0),
                within: match purpose {
                    Purpose::Count(until) => Some(until.saturating_duration_since(Instant::now())),
                    Purpose::Tombstones => None,
                },
            };
            self.search_partition(found, &query, context).await
        });
        let mut results = ask_each(asks).await;
        // A client's own retry would begin anew, and erase the value for which a partition has refused.
        let is_unsafe = |result: &Result<KeyMatches, Failure>| {
            result.as_ref().is_err_and(|it| !it.is_safe_to_retry())
        };
        if let Some(first) = results.iter().position(is_unsafe) {
            results.swap(0, first);
        }
        results.into_iter().collect()
    }

    async fn search_partition(
        &self,
        found: &Found,
        query: &KeyQuery,
        context: &CallContext,
    ) -> Result<KeyMatches, Failure> {
        let effect = query.within.map_or(Effect::Writes, |_| Effect::Reads);
        let local = |replica| Box::pin(self.search_key_here(replica, found, query, context));
        let leader = self.router.leader(found, effect, context);
        leader.call(forwarded::search_key(query), local).await
    }

    /// Serves [`forwarded::search_key`].
    pub(crate) async fn search_forwarded(
        &self,
        query: &KeyQuery,
        context: &CallContext,
    ) -> Result<KeyMatches, Failure> {
        let topic = (query.topic.as_str(), query.topic_id);
        let look = |state: &ControllerState| partition_by_id(state, topic, query.partition);
        let found = self.router.look_up(context, look).await?;
        self.search_partition(&found, query, context).await
    }

    async fn search_key_here(
        &self,
        replica: Arc<dyn Replica>,
        found: &Found,
        query: &KeyQuery,
        context: &CallContext,
    ) -> Result<KeyMatches, Failure> {
        self.node.check_leads(replica.as_ref(), found.group().0)?;
        confirm_leader(replica.as_ref(), context.deadline).await?;
        let end = replica.offsets().commit;
        // An earlier leader's clock may have been ahead.
        let last = replica.stamp_at(end.saturating_sub(1)).await;
        let last_us = last.map_err(|error| read_failure_at(replica.as_ref(), end, error))?;
        let until_us = self.clock.now_micros().max(last_us.unwrap_or(0));
        let offsets = 0..query.below.min(end);
        let search = self
            .search(replica.as_ref(), &query.key, offsets, query.within, context)
            .await?;
        let has_tombstone = query.within.is_none() && !search.keys.is_empty();
        if has_tombstone {
            self.write_tombstones(replica, found, query, &search.keys, context)
                .await?;
        }
        Ok(KeyMatches {
            end,
            until_us,
            has_tombstone,
            ..search.matches
        })
    }

    /// Every second try holds back the producers, since the end of a busy log moves before a tombstone gets there.
    async fn write_tombstones(
        &self,
        replica: Arc<dyn Replica>,
        found: &Found,
        query: &KeyQuery,
        keys: &BTreeSet<Vec<u8>>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let (tombstones, mut searched, mut holds) = (self.tombstones_of(keys)?, query.below, false);
        let key = ErasedKey {
            until_us: u64::MAX,
            ..query.key.clone()
        };
        while !context.left().is_zero() {
            let _held = holds.then(|| self.produce.hold(found.group()));
            await_commits(replica.as_ref(), context).await?;
            let end = replica.offsets().commit;
            let later = self
                .search(replica.as_ref(), &key, searched..end, None, context)
                .await?;
            if later.matches.messages > 0 {
                let message = "the key was written again after the erasure began, and a tombstone would delete that value too: stop the key's writer first";
                return Err(Failure::new(Reason::Stale, message));
            }
            let (produce, leader) = (&self.produce, Arc::clone(&replica));
            match produce
                .append_tombstone(&tombstones, found, leader, end, context)
                .await
            {
                Err(failure) if failure.reason == Reason::OffsetMismatch => {}
                other => return other.map(drop),
            }
            (searched, holds) = (end, !holds);
        }
        Err(out_of_time())
    }

    /// One batch. An error does not show a key.
    fn tombstones_of(&self, keys: &BTreeSet<Vec<u8>>) -> Result<Bytes, Failure> {
        let headers = HashMap::from([(ERASURE_HEADER.to_owned(), true.to_string())]);
        let tombstones = keys.iter().map(|key| Draft {
            key: Some(key),
            payload: &[],
            headers: &headers,
            tombstone: true,
        });
        self.produce.build(tombstones).map_err(|_| {
            let limit = self.node.batch_limits().max_batch_bytes;
            Failure::invalid(
                "key",
                format!("its tombstone must fit in limits.max_batch_bytes, which is {limit}"),
            )
        })
    }

    /// The messages of open and aborted transactions count. With `within`, it returns what it has found by then.
    async fn search(
        &self,
        replica: &dyn Replica,
        key: &ErasedKey,
        mut offsets: Range<u64>,
        within: Option<Duration>,
        context: &CallContext,
    ) -> Result<Search, Failure> {
        // The rest of the time lets a failure reach the client.
        let deadline =
            Instant::now() + within.unwrap_or(Duration::MAX).min(context.left() * 9 / 10);
        let (mut marks, mut search) = (Marks::default(), Search::default());
        marks.add(key, offsets.end);
        let marks = Arc::new(marks);
        while !offsets.is_empty() {
            let from = offsets.start;
            let read = timeout_at(deadline, replica.read(from, offsets.end, READ_BYTES)).await;
            offsets.start = match read.ok().filter(|_| Instant::now() < deadline) {
                Some(Ok(read)) if read.next_offset > from => {
                    let (marks, batches) = (Arc::clone(&marks), read.batches);
                    let look = move || search.take(&marks, &batches, from);
                    let looked = self
                        .node
                        .compute_in_turn(context.reader(), READ_BYTES, look);
                    search = looked.await?.map_err(Failure::internal)?;
                    read.next_offset
                }
                Some(Err(ReadError::BelowStart { start, .. })) if start > from => start,
                _ if within.is_some() => return Ok(search),
                Some(Ok(_)) => {
                    return Err(Failure::internal(format!("no batch has offset {from}")));
                }
                Some(Err(error)) => return Err(read_failure_at(replica, from, error)),
                None => return Err(out_of_time()),
            };
        }
        search.matches.is_complete = true;
        Ok(search)
    }
}

fn out_of_time() -> Failure {
    let message = "the topic was not searched in time, and needs `--yes` with a longer `--timeout`";
    Failure::new(Reason::DeadlineExceeded, message)
}
