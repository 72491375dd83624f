//! Finds the first message at or after an offset that a consumer would get.
//!
//! Transaction markers, aborted batches and compaction's gaps take offsets, and many consumers never commit past those at the end of
//! a log. Their age is no lag. The batches of an open transaction count, since they may yet be committed.

use imprint_node_state::backend::{ReadError, Replica};
use imprint_proto::{batch::StampedBatch, compaction::for_each_record, ids::GroupId};
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// A search reads one batch, and then this much at a time.
const READ_BYTES: u64 = 256 << 10;
/// A longer search goes on when the same offset is asked about again.
const MAX_READS: usize = 16;
/// A report must not wait long for a bucket.
const READ_WITHIN: Duration = Duration::from_millis(500);
/// The pause after a search that came no further, as while the bucket is down.
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// About 4 MB. At this many, all are forgotten.
const MAX_SEARCHES: usize = 1 << 16;

/// By partition id and offset, how far searches have come. A group that stands still asks the same again and again.
#[derive(Default)]
pub(super) struct Unread(Mutex<BTreeMap<(u64, u64), Search>>);

#[derive(Clone, Copy)]
struct Search {
    /// Consumers get nothing between the offset in question and this one.
    reached: u64,
    /// They get the batch at `reached`, for certain.
    is_over: bool,
    failed_at: Option<Instant>,
}

impl Unread {
    /// The high watermark if there is no such message. A search that fails or is cut short returns an earlier offset.
    pub async fn first(&self, group: GroupId, replica: &dyn Replica, from: u64) -> u64 {
        let log = replica.offsets();
        let has_gaps = replica.stored_records() < log.commit.saturating_sub(log.start);
        if from >= log.commit || !(has_gaps || replica.has_transactions()) {
            return from;
        }
        let known = self.0.lock().get(&(group.0, from)).copied();
        let mut search = known.unwrap_or(Search {
            reached: from,
            is_over: false,
            failed_at: None,
        });
        if search
            .failed_at
            .is_some_and(|at| at.elapsed() < RETRY_AFTER)
        {
            return search.reached;
        }
        // Compaction may have removed the message since.
        search.is_over &= !has_gaps;
        let before = search.reached;
        let advance = search.advance(replica, log.commit, has_gaps);
        // The caller's own read of that offset reports any damage.
        let has_ended = matches!(tokio::time::timeout(READ_WITHIN, advance).await, Ok(Ok(())));
        search.failed_at = (!has_ended && search.reached == before).then(Instant::now);
        let mut searches = self.0.lock();
        if searches.len() >= MAX_SEARCHES {
            searches.clear();
        }
        searches.insert((group.0, from), search);
        search.reached
    }
}

impl Search {
    async fn advance(
        &mut self,
        replica: &dyn Replica,
        commit: u64,
        has_gaps: bool,
    ) -> Result<(), ReadError> {
        let stable = replica.stable_offset(commit).unwrap_or(0);
        for round in 0..MAX_READS {
            if self.is_over || self.reached >= commit {
                break;
            }
            let max_bytes = if round == 0 { 1 } else { READ_BYTES };
            let read = replica.read(self.reached, commit, max_bytes).await?;
            let decided = self.reached..read.next_offset.min(stable);
            let has_transaction = read.batches.iter().any(StampedBatch::is_transactional);
            let aborted = match has_transaction && !decided.is_empty() {
                true => replica.aborted(decided).await?,
                false => Vec::new(),
            };
            let is_aborted = |batch: &StampedBatch| {
                let producer_id = batch.producer().map(|stamp| stamp.producer_id);
                batch.is_transactional()
                    && aborted.iter().any(|one| {
                        Some(one.producer_id) == producer_id
                            && (one.first_offset..one.marker_offset).contains(&batch.base_offset())
                    })
            };
            let is_unread = |batch: &&StampedBatch| {
                batch.marker().is_none()
                    && !is_aborted(batch)
                    && (!has_gaps || has_record_from(batch, self.reached))
            };
            if let Some(batch) = read.batches.iter().find(is_unread) {
                self.reached = self.reached.max(batch.base_offset());
                self.is_over = !batch.is_transactional() || batch.base_offset() < stable;
                break;
            }
            self.reached = self.reached.max(read.next_offset);
        }
        Ok(())
    }
}

/// True also if the batch cannot be unpacked.
fn has_record_from(batch: &StampedBatch, offset: u64) -> bool {
    let mut has_one = false;
    for_each_record(batch, |record| has_one |= record.offset >= offset).is_err() || has_one
}
