//! Counts what a partition's segments would take in Kafka. A count is never too high, so an unfinished one only delays a deletion.
//!
//! Only the leader reads batches. Followers ask it for its counts, and every replica stores them in a `file`, so that a restart
//! or a new leader goes on where the counting was. A count says which batches it is about, and is used only while this replica's
//! log has those: see [`KafkaCount::holds_for`].

mod file;

pub use file::KafkaCountRecord;

use crate::{
    backend::{Replica, SegmentSummary},
    turns::{BACKGROUND, TURN_BYTES, Turns, Work},
};
use imprint_proto::{
    batch::{FrameView, StampedBatch},
    envelope,
    ids::{GroupId, NodeId},
    pacing::transfer_time,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// The least that Kafka stores for a batch, a record and a header, besides their keys and values.
const BATCH_BYTES: u64 = 61;
const RECORD_BYTES: u64 = 7;
const HEADER_BYTES: u64 = 2;
/// The most that a mirror adds to a Kafka batch.
const MAX_WRAPPER_BYTES: u64 = 384;
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The rate at which a node counts the batches that were there before it led. Later ones are counted as fast as they come.
const OLD_BYTES_PER_SECOND: u64 = 32 << 20;
/// How much unused time that rate saves up: the pause between two passes.
const MAX_CREDIT: Duration = Duration::from_secs(1);
/// The most segments that a follower asks about at once.
const MAX_ASKED: usize = 4_096;

envelope! {
    /// What the first committed batches of one segment or history file take in Kafka.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub struct KafkaCount: version 0, compat 0 {
        base_offset: u64,
        /// The batches below this offset are counted.
        next: u64,
        bytes: u64,
        /// Their length here.
        stored: u64,
        /// None of them has a later leader epoch.
        epoch: u64,
        /// The compaction that wrote them, or 0.
        generation: u64,
        /// Those below this offset were counted as copies, which is less.
        copied_end: u64,
    }
}

envelope! {
    /// Asks a partition's leader for its counts.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct KafkaCountQuery: version 0, compat 0 {
        partition_id: u64,
        base_offsets: Vec<u64>,
    }
}

envelope! {
    /// The counts that the leader has of those.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct KafkaCounts: version 0, compat 0 {
        counts: Vec<KafkaCount>,
    }
}

impl KafkaCount {
    /// Whether `segment` begins with the counted batches: neither a compaction nor a forced recovery has replaced any.
    fn holds_for(&self, segment: &SegmentSummary, log: CountedLog<'_>) -> bool {
        self.next <= segment.end_offset
            && self.stored <= segment.bytes
            && self.generation == log.replica.generation_at(segment.base_offset)
            && self.next <= log.replica.end_of_epoch(self.epoch).1
            && log.copied_end.min(self.next) <= self.copied_end.max(self.base_offset)
    }
}

/// A partition, as this node has it.
#[derive(Clone, Copy)]
pub(super) struct CountedLog<'a> {
    pub group: GroupId,
    pub replica: &'a dyn Replica,
    /// The batches below this offset came from a mirror's source.
    pub copied_end: u64,
}

#[derive(Default)]
pub(super) struct Counts {
    tables: Mutex<HashMap<GroupId, Table>>,
    /// When the old batches that were read are paid for.
    paid_at: Mutex<Option<Instant>>,
    /// The nodes whose disks are low.
    pub short_nodes: Mutex<BTreeSet<NodeId>>,
}

/// One replica's counts.
#[derive(Default)]
struct Table {
    replica: u64,
    /// The file has been read. Until then it is not written, and counting starts anew.
    is_loaded: bool,
    /// By base offset.
    counts: BTreeMap<u64, KafkaCount>,
    unsaved: BTreeSet<u64>,
    /// The last epoch in which this replica counted, and its high watermark at the first time.
    led_from: Option<(u64, u64)>,
}

/// A batch below `copied_end` may have been compressed at its source although it is plain here.
fn kafka_len(batch: &StampedBatch, copied_end: u64) -> u64 {
    match batch.packed() {
        Ok(Some(packed)) => packed.payload().len() as u64,
        _ if batch.base_offset() < copied_end || batch.marker().is_some() => batch
            .len()
            .saturating_sub(MAX_WRAPPER_BYTES)
            .max(BATCH_BYTES + RECORD_BYTES),
        _ => BATCH_BYTES + batch.frames().map(record_len).sum::<u64>(),
    }
}

fn record_len(frame: FrameView<'_>) -> u64 {
    let headers = frame
        .headers()
        .map_while(Result::ok)
        .map(|header| match header.key {
            b"imprint.key" => header.value.len() as u64,
            key if key.starts_with(b"imprint.") => 0,
            key => HEADER_BYTES + (key.len() + header.value.len()) as u64,
        });
    RECORD_BYTES + frame.payload.len() as u64 + headers.sum::<u64>()
}

impl Counts {
    pub fn forget(&self, group: GroupId) {
        self.tables.lock().remove(&group);
    }

    pub fn retain(&self, keep: impl Fn(GroupId) -> bool) {
        self.tables.lock().retain(|group, _| keep(*group));
    }

    /// `None` unless the partition's table is open.
    fn with<T>(&self, group: GroupId, work: impl FnOnce(&mut Table) -> T) -> Option<T> {
        self.tables.lock().get_mut(&group).map(work)
    }

    fn get(&self, log: CountedLog<'_>, segment: &SegmentSummary) -> Option<KafkaCount> {
        let count = self.with(log.group, |table| {
            table.counts.get(&segment.base_offset).copied()
        });
        count?.filter(|count| count.holds_for(segment, log))
    }

    fn set(&self, group: GroupId, count: KafkaCount) {
        self.with(group, |table| {
            if table.counts.insert(count.base_offset, count) != Some(count) {
                table.unsaved.insert(count.base_offset);
            }
        });
    }

    pub fn bytes(&self, log: CountedLog<'_>, segment: &SegmentSummary) -> u64 {
        self.get(log, segment).map_or(0, |count| count.bytes)
    }

    /// Loads the replica's file unless that is done, and returns its segments. The counts of others are dropped.
    async fn open(&self, log: CountedLog<'_>) -> Vec<SegmentSummary> {
        let replica = log.replica.replica_id().0;
        if self.with(log.group, |table| table.replica) != Some(replica) {
            let table = Table {
                replica,
                ..Table::default()
            };
            self.tables.lock().insert(log.group, table);
        }
        if self.with(log.group, |table| table.is_loaded) == Some(false)
            && let Ok(mut stored) = file::load(log.replica).await
        {
            self.with(log.group, |table| {
                let is_further = |base: &u64, count: &mut KafkaCount| {
                    let counted = table.counts.get(base);
                    counted.is_none_or(|counted| counted.next < count.next)
                };
                stored.retain(is_further);
                table.counts.append(&mut stored);
                table.is_loaded = true;
            });
        }
        let segments = log.replica.segments();
        let exists = |base: &u64| {
            segments
                .binary_search_by_key(base, |one| one.base_offset)
                .is_ok()
        };
        self.with(log.group, |table| {
            table.counts.retain(|base, _| exists(base));
            table.unsaved.retain(exists);
        });
        segments
    }

    /// What fails to be stored is tried again at the next call.
    async fn save(&self, log: CountedLog<'_>) {
        let taken = self.with(log.group, |table| {
            let is_due = table.is_loaded && !table.unsaved.is_empty();
            is_due.then(|| (table.counts.clone(), std::mem::take(&mut table.unsaved)))
        });
        let Some((counts, unsaved)) = taken.flatten() else {
            return;
        };
        if let Err(error) = file::save(log.replica, counts, unsaved.clone()).await {
            tracing::debug!(group = log.group.0, %error, "the counts of Kafka's bytes were not stored");
            self.with(log.group, |table| table.unsaved.extend(unsaved));
        }
    }

    /// On the leader, counts the committed batches of the segments that end above `from`, the newest segment first. Returns false
    /// if that is not done by `until`, or has to wait for the rate limit.
    pub async fn update(
        &self,
        log: CountedLog<'_>,
        from: u64,
        turns: &Turns,
        until: Instant,
    ) -> bool {
        let (segments, mut is_done) = (self.open(log).await, true);
        let (epoch, commit) = (log.replica.epoch(), log.replica.offsets().commit);
        let old_end = self.with(log.group, |table| {
            table.led_from.take_if(|(led_in, _)| *led_in != epoch);
            table.led_from.get_or_insert((epoch, commit)).1
        });
        for segment in segments
            .iter()
            .rev()
            .take_while(|one| one.end_offset > from)
        {
            is_done = self
                .count_segment(log, segment, old_end.unwrap_or(commit), turns, until)
                .await;
            if !is_done {
                break;
            }
        }
        self.save(log).await;
        is_done
    }

    async fn count_segment(
        &self,
        log: CountedLog<'_>,
        segment: &SegmentSummary,
        old_end: u64,
        turns: &Turns,
        until: Instant,
    ) -> bool {
        let (replica, offsets) = (log.replica, log.replica.offsets());
        let mut count = self.get(log, segment).unwrap_or_else(|| KafkaCount {
            base_offset: segment.base_offset,
            generation: replica.generation_at(segment.base_offset),
            ..KafkaCount::default()
        });
        count.next = count.next.max(segment.base_offset).max(offsets.start);
        count.copied_end = log.copied_end;
        let end = segment.end_offset.min(offsets.commit);
        while count.next < end {
            // Deletion waits for the count, so a disk that is filling up lifts the rate limit.
            let is_old = count.next < old_end && !self.is_short_of_space(replica);
            if Instant::now() >= until || is_old && *self.paid_at.lock() > Some(Instant::now()) {
                return false;
            }
            // Health reports a file that can't be read. The others are counted without it.
            let Some(batches) = read(replica, count.next, end).await else {
                break;
            };
            for batch in &batches {
                count.bytes += kafka_len(batch, log.copied_end);
                count.stored += batch.len();
                count.next = batch.next_offset();
            }
            count.epoch = replica.epoch();
            self.set(log.group, count);
            if is_old {
                self.charge(batches.iter().map(StampedBatch::len).sum());
            }
            turns.take(Work::Backlog, BACKGROUND, TURN_BYTES).await;
        }
        true
    }

    /// Any replica's disk counts, since a node that is short hands its partitions to other leaders.
    fn is_short_of_space(&self, replica: &dyn Replica) -> bool {
        let (nodes, short) = (replica.voter_nodes(), self.short_nodes.lock());
        nodes.iter().any(|node| short.contains(node))
    }

    fn charge(&self, old_bytes: u64) {
        let (now, mut paid_at) = (Instant::now(), self.paid_at.lock());
        let since = now.checked_sub(MAX_CREDIT).max(*paid_at).unwrap_or(now);
        *paid_at = transfer_time(old_bytes, OLD_BYTES_PER_SECOND).map(|time| since + time);
    }

    /// On a follower, the question about the segments whose committed batches are not all counted; `None` if there are none.
    pub async fn query(&self, log: CountedLog<'_>) -> Option<KafkaCountQuery> {
        let (segments, offsets) = (self.open(log).await, log.replica.offsets());
        let lacks_count = |segment: &&SegmentSummary| {
            let next = self
                .get(log, segment)
                .map_or(segment.base_offset, |count| count.next);
            next.max(offsets.start) < segment.end_offset.min(offsets.commit)
        };
        let lacking = segments.iter().rev().filter(lacks_count).take(MAX_ASKED);
        let base_offsets = Vec::from_iter(lacking.map(|segment| segment.base_offset));
        (!base_offsets.is_empty()).then_some(KafkaCountQuery {
            partition_id: log.group.0,
            base_offsets,
        })
    }

    pub fn answer(&self, query: &KafkaCountQuery) -> KafkaCounts {
        let counts = self.with(GroupId(query.partition_id), |table| {
            let asked = query.base_offsets.iter().take(MAX_ASKED);
            asked
                .filter_map(|base| table.counts.get(base).copied())
                .collect()
        });
        KafkaCounts {
            counts: counts.unwrap_or_default(),
        }
    }

    /// Stores the answer to [`Counts::query`].
    pub async fn learn(&self, log: CountedLog<'_>, answer: KafkaCounts) {
        for count in answer.counts {
            self.set(log.group, count);
        }
        self.save(log).await;
    }
}

async fn read(replica: &dyn Replica, from: u64, end: u64) -> Option<Vec<StampedBatch>> {
    let read = timeout(READ_TIMEOUT, replica.read(from, end, TURN_BYTES)).await;
    Some(read.ok()?.ok()?.batches).filter(|batches| !batches.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BufMut;
    use imprint_proto::kafka::{FetchedLimits, fetched_batches};

    /// An uncompressed record batch with the key `k` and `value_len` bytes in each record.
    fn kafka_batch(records: u8, value_len: u8) -> Vec<u8> {
        let mut covered = vec![0; 2];
        covered.put_u32(u32::from(records) - 1);
        covered.put_bytes(0, 16);
        covered.put_bytes(0xff, 14);
        covered.put_u32(records.into());
        for delta in 0..records {
            covered.extend([2 * (7 + value_len), 0, 0, 2 * delta, 2, b'k', 2 * value_len]);
            covered.put_bytes(0, usize::from(value_len) + 1);
        }
        let mut batch = vec![0; 8];
        batch.put_u32(covered.len() as u32 + 9);
        batch.extend([0, 0, 0, 0, 2]);
        batch.put_u32(crc32c::crc32c(&covered));
        [batch, covered].concat()
    }

    #[test]
    fn a_batch_counts_what_it_takes_in_kafka_and_a_copied_one_never_more() {
        for (records, value_len) in [(1, 1), (1, 50), (2, 50), (3, 1), (60, 50)] {
            let sent = kafka_batch(records, value_len);
            let len = sent.len() as u64;
            let fetched = fetched_batches(sent.into()).next().unwrap().unwrap();
            let stored = &fetched
                .store(0, FetchedLimits::new(1 << 20, 1 << 20))
                .unwrap()[0];
            assert_eq!(kafka_len(stored, 0), len);
            assert!(kafka_len(stored, u64::MAX) <= len && stored.len() <= len + MAX_WRAPPER_BYTES);
        }
    }
}
