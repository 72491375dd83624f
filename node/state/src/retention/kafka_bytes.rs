//! Counts what a partition's segments would take in Kafka. A count is never too high, so an unfinished one only delays a deletion.

use crate::{
    backend::{Replica, SegmentSummary},
    turns::{BACKGROUND, TURN_BYTES, Turns, Work},
};
use imprint_proto::{
    batch::{FrameView, StampedBatch, batches_in},
    ids::GroupId,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap},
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

/// By partition and base offset, for the partitions that were led here.
#[derive(Default)]
pub(super) struct Counts(Mutex<HashMap<GroupId, BTreeMap<u64, Count>>>);

#[derive(Clone, Copy, Default)]
struct Count {
    /// The batches below this offset are counted.
    next: u64,
    bytes: u64,
    /// The segment's size at that time. Compaction lowers it.
    stored: u64,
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
        self.0.lock().remove(&group);
    }

    pub fn retain(&self, keep: impl Fn(GroupId) -> bool) {
        self.0.lock().retain(|group, _| keep(*group));
    }

    fn get(&self, group: GroupId, segment: &SegmentSummary) -> Count {
        let all = self.0.lock();
        let count = all
            .get(&group)
            .and_then(|counts| counts.get(&segment.base_offset));
        let is_current =
            |count: &Count| count.stored <= segment.bytes && count.next <= segment.end_offset;
        count.copied().filter(is_current).unwrap_or_default()
    }

    pub fn bytes(&self, group: GroupId, segment: &SegmentSummary) -> u64 {
        self.get(group, segment).bytes
    }

    /// Counts the committed batches, the newest segment first. Returns false if that is not done by `until`.
    pub async fn update(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        copied_end: u64,
        turns: &Turns,
        until: Instant,
    ) -> bool {
        let (log, segments) = (replica.offsets(), replica.segments());
        let exists = |base: &u64| {
            segments
                .binary_search_by_key(base, |one| one.base_offset)
                .is_ok()
        };
        self.0
            .lock()
            .entry(group)
            .or_default()
            .retain(|base, _| exists(base));
        for segment in segments.iter().rev() {
            let (mut count, end) = (self.get(group, segment), segment.end_offset.min(log.commit));
            count.next = count.next.max(segment.base_offset).max(log.start);
            count.stored = segment.bytes;
            while count.next < end {
                if Instant::now() >= until {
                    return false;
                }
                // Health reports a file that can't be read. The others are counted without it.
                let Some(batches) = read(replica, count.next, end).await else {
                    break;
                };
                for batch in &batches {
                    count.bytes += kafka_len(batch, copied_end);
                    count.next = batch.next_offset();
                }
                self.0
                    .lock()
                    .entry(group)
                    .or_default()
                    .insert(segment.base_offset, count);
                turns.take(Work::Backlog, BACKGROUND, TURN_BYTES).await;
            }
        }
        true
    }
}

async fn read(replica: &dyn Replica, from: u64, end: u64) -> Option<Vec<StampedBatch>> {
    let read = timeout(READ_TIMEOUT, replica.read(from, end, TURN_BYTES)).await;
    batches_in(&read.ok()?.ok()?.pieces)
        .ok()
        .filter(|batches| !batches.is_empty())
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
