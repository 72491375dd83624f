//! Each producer's epoch and recent batches, and the sequence check for its next batch.

use std::collections::{BTreeMap, VecDeque};

use imprint_proto::batch::{
    AdmittedBatch, MAX_SEQUENCE, Marker, ProducerStamp, StampedBatch, sequence_after,
    sequence_distance,
};
use imprint_proto::limits::{PRODUCER_EXPIRY_US, REMEMBERED_BATCHES};

use super::Judgement;
use super::limit::ProducerLimit;
use super::transactions::{MarkerRow, TransactionRow};
use crate::journal::LogPos;

/// The most that one batch can advance the table's clock, so that a clock jump does not expire producers.
pub(super) const MAX_CLOCK_STEP_US: u64 = 3600 * 1_000_000;

/// A Kafka broker treats a batch as a retry if one of the producer's last five has the same sequence range.
const KAFKA_RETRY_WINDOW: usize = 5;

/// Where the original of a duplicate batch is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredBefore {
    /// Offset of its first message.
    pub base_offset: u64,
    /// Server time stamped at append, microseconds.
    pub stamp_us: u64,
}

/// Why an idempotent producer's batch was not appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProducerRefusal {
    /// The batch's producer epoch is lower than the current one.
    #[error(
        "the producer is fenced by epoch {epoch}: another instance took it over, or it restarted"
    )]
    Fenced {
        /// The producer's current epoch.
        epoch: u16,
    },
    /// The batch's first sequence is ahead of the expected one.
    #[error("the producer's next sequence here is {expected}{}", unknown_producer_hint(*expected))]
    Gap {
        /// The next sequence that the partition accepts.
        expected: u32,
    },
    /// The batch's sequence numbers were already used for different messages.
    #[error("the batch's sequence numbers were used for other messages")]
    Reused,
    /// The batch is a duplicate, but too old for its offsets to be remembered.
    #[error("the batch is a duplicate, too old for its offsets to be known")]
    Forgotten,
}

/// A hint for the error message when the partition expects sequence 0.
fn unknown_producer_hint(expected: u32) -> &'static str {
    match expected {
        0 => {
            ": this partition has none of its batches; if the topic was recreated, restart the producer"
        }
        _ => "",
    }
}

/// The metadata that the table keeps of a stored batch, to recognize retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BatchMetadata {
    pub first_sequence: u32,
    pub message_count: u32,
    pub base_offset: u64,
    pub timestamp_us: u64,
    /// Tells a retry from a different batch with the same sequence numbers.
    pub checksum: u64,
}

impl BatchMetadata {
    fn next_sequence(&self) -> u32 {
        sequence_after(self.first_sequence, self.message_count)
    }

    /// Whether `batch`, which has this sequence range, is a retry of this one. `later` counts the producer's batches after it.
    fn is_retried_by(&self, batch: &AdmittedBatch, later: usize) -> bool {
        batch.matches_by_sequence() && !batch.must_match_contents() && later < KAFKA_RETRY_WINDOW
            || batch.is_retry_of(self.base_offset, self.timestamp_us, self.checksum)
    }
}

/// A stored batch and its producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProducedBatch {
    pub producer_id: u64,
    pub epoch: u16,
    pub batch: BatchMetadata,
    pub role: TransactionRole,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransactionRole {
    NonTransactional,
    Transactional,
    Marker(Marker),
}

impl ProducedBatch {
    /// `None` if the batch names no producer.
    pub fn of(batch: &StampedBatch) -> Option<Self> {
        let stamp = batch.producer()?;
        Some(Self {
            producer_id: stamp.producer_id,
            epoch: stamp.epoch,
            batch: BatchMetadata {
                first_sequence: stamp.first_sequence,
                message_count: batch.span(),
                base_offset: batch.base_offset(),
                timestamp_us: batch.base_timestamp(),
                checksum: batch.retry_checksum(),
            },
            role: match batch.is_transactional() {
                true => batch
                    .marker()
                    .map_or(TransactionRole::Transactional, TransactionRole::Marker),
                false => TransactionRole::NonTransactional,
            },
        })
    }
}

/// One producer. It has no batches if it wrote none here, or none since a marker raised its epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Producer {
    pub epoch: u16,
    /// The last batches of the current epoch, oldest first, with contiguous sequences.
    pub batches: VecDeque<BatchMetadata>,
    /// When the producer last wrote, on the table's clock (`expiry_clock_us`), which advances with batch timestamps.
    pub written_at_us: u64,
    pub transactions: TransactionRow,
}

/// The memory counted for a producer apart from its batches: its entries in two maps.
const PRODUCER_OVERHEAD_BYTES: usize = 160;

impl Producer {
    /// Records a batch from the log. It passed the sequence check on the leader, so it is not checked again.
    pub fn apply_batch(&mut self, sent: &ProducedBatch) {
        match &sent.role {
            TransactionRole::NonTransactional => {}
            TransactionRole::Transactional => {
                self.transactions.open.get_or_insert(sent.batch.base_offset);
            }
            TransactionRole::Marker(marker) => return self.apply_marker(marker, &sent.batch),
        }

        let last = self.batches.back().filter(|_| self.epoch == sent.epoch);
        let follows = last.is_some_and(|last| last.next_sequence() == sent.batch.first_sequence);
        if !follows {
            self.batches.clear();
        } else if self.batches.len() == REMEMBERED_BATCHES {
            self.batches.pop_front();
        }
        self.epoch = sent.epoch;
        self.batches.push_back(sent.batch);
    }

    /// Sequences continue across a marker unless it raises the epoch.
    fn apply_marker(&mut self, marker: &Marker, batch: &BatchMetadata) {
        if marker.epoch > self.epoch {
            self.epoch = marker.epoch;
            self.batches.clear();
        }
        self.transactions = TransactionRow {
            open: None,
            last_marker: Some(MarkerRow {
                number: marker.number,
                coordinator_term: marker.coordinator_term,
                offset: batch.base_offset,
                stamp_us: batch.timestamp_us,
            }),
        };
    }

    fn has_written(&self) -> bool {
        !self.batches.is_empty() || self.transactions.last_marker.is_some()
    }

    /// The sequence check. `unseen` counts the producer's batches in the log that this state does not have yet.
    ///
    /// `Forgotten` says only that the batch precedes all that is remembered; the table decides whether that proves it stored.
    pub fn check_sequence(
        &self,
        stamp: ProducerStamp,
        batch: &AdmittedBatch,
        unseen: usize,
    ) -> Judgement {
        let (first, messages) = (stamp.first_sequence, batch.span());
        let ends = self.batches.front().zip(self.batches.back());
        let Some((oldest, last)) = ends.filter(|_| stamp.epoch == self.epoch) else {
            return match (stamp.epoch >= self.epoch, first) {
                (true, 0) => Judgement::New,
                (true, _) => Judgement::Refused(ProducerRefusal::Gap { expected: 0 }),
                (false, _) => Judgement::Refused(ProducerRefusal::Fenced { epoch: self.epoch }),
            };
        };
        let mut newest_first = self.batches.iter().rev().zip(unseen..);
        let same_range = newest_first
            .find(|(kept, _)| (kept.first_sequence, kept.message_count) == (first, messages));
        if let Some((kept, later)) = same_range {
            return match kept.is_retried_by(batch, later) {
                true => Judgement::Repeat(StoredBefore {
                    base_offset: kept.base_offset,
                    stamp_us: kept.timestamp_us,
                }),
                false => Judgement::Refused(ProducerRefusal::Reused),
            };
        }
        let expected = last.next_sequence();
        if first == expected {
            return Judgement::New;
        }
        // Sequences wrap around, so "ahead" means by less than half of their range.
        let is_ahead = |from: u32, to: u32| sequence_distance(from, to) <= MAX_SEQUENCE / 2;
        let end = sequence_after(first, messages);
        Judgement::Refused(if is_ahead(expected, first) {
            ProducerRefusal::Gap { expected }
        } else if is_ahead(end, oldest.first_sequence) {
            ProducerRefusal::Forgotten
        } else {
            ProducerRefusal::Reused
        })
    }

    /// The base offset of the producer's last batch or marker.
    pub fn last_offset(&self) -> u64 {
        let marker = self.transactions.last_marker.map_or(0, |last| last.offset);
        self.batches
            .back()
            .map_or(0, |last| last.base_offset)
            .max(marker)
    }

    /// Estimated memory use. It decides evictions, so it must be equal on all replicas and can't depend on the allocator.
    fn estimated_bytes(&self) -> usize {
        let room = self.batches.len().next_power_of_two().max(4);
        PRODUCER_OVERHEAD_BYTES + room * size_of::<BatchMetadata>()
    }
}

/// The producer state that results from the committed entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CommittedProducers {
    last_applied: Option<LogPos>,
    producers: BTreeMap<u64, Producer>,
    /// Ids of the producers without an open transaction, keyed by their last offset. This is the eviction order.
    eviction_order: BTreeMap<u64, u64>,
    /// Ids of the producers with an open transaction, keyed by its first offset.
    pub open_transactions: BTreeMap<u64, u64>,
    /// The offset after the last marker; 0 if there is none.
    pub last_marker_end_offset: u64,
    /// The offset after the last marker that aborted messages in this partition; 0 if there is none.
    pub last_abort_end_offset: u64,
    /// A transaction that began below this offset and is still open may have lost its marker in a gap.
    pub doubted_below: u64,
    estimated_bytes: usize,
    /// The clock for expiry: the sum of the time between batches, each step capped at [`MAX_CLOCK_STEP_US`].
    pub expiry_clock_us: u64,
    /// The latest timestamp of an applied batch.
    pub latest_timestamp_us: u64,
    /// No producer with this id or a higher one was ever expired or evicted; 0 while none was.
    pub removed_id_upper_bound: u64,
    limit: ProducerLimit,
}

impl CommittedProducers {
    pub fn empty_at(upto: LogPos) -> Self {
        Self {
            last_applied: Some(upto),
            ..Self::default()
        }
    }

    /// Rebuilds a saved table; `None` if it is inconsistent.
    pub fn from_saved(
        upto: LogPos,
        (age_us, stamp_us): (u64, u64),
        forgotten_below: u64,
        limit: ProducerLimit,
        producers: Vec<(u64, Producer)>,
    ) -> Option<Self> {
        let mut table = Self {
            expiry_clock_us: age_us,
            latest_timestamp_us: stamp_us,
            removed_id_upper_bound: forgotten_below,
            limit,
            ..Self::empty_at(upto)
        };
        for (id, producer) in producers {
            let sound = producer.has_written() && producer.written_at_us <= age_us;
            if !sound || !table.insert(id, producer) {
                return None;
            }
        }
        table.expire_and_evict();
        Some(table)
    }

    /// The last entry that the table covers.
    pub fn last_applied(&self) -> Option<LogPos> {
        self.last_applied
    }

    /// Whether the entry at `index` is already applied to the table.
    pub fn covers(&self, index: u64) -> bool {
        self.last_applied.is_some_and(|upto| index <= upto.index)
    }

    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    pub fn len(&self) -> usize {
        self.producers.len()
    }

    pub fn get(&self, producer_id: u64) -> Option<&Producer> {
        self.producers.get(&producer_id)
    }

    /// All producers, in id order.
    pub fn iter(&self) -> impl Iterator<Item = (&u64, &Producer)> {
        self.producers.iter()
    }

    /// Records that the table covers the log up to `upto`. All producers' batches up to there must have been applied.
    pub fn advance_to(&mut self, upto: LogPos) {
        if !self.covers(upto.index) {
            self.last_applied = Some(upto);
        }
    }

    pub fn limit(&self) -> ProducerLimit {
        self.limit
    }

    /// Applies a limit entry. Returns the number of early evictions.
    pub fn set_limit(&mut self, limit: ProducerLimit) -> u64 {
        self.limit = limit;
        self.expire_and_evict()
    }

    /// Adds the next batch. Returns the number of early evictions.
    pub fn apply(&mut self, sent: &ProducedBatch) -> u64 {
        let stamp_us = sent.batch.timestamp_us;
        let passed = stamp_us
            .saturating_sub(self.latest_timestamp_us)
            .min(MAX_CLOCK_STEP_US);
        self.expiry_clock_us = self.expiry_clock_us.saturating_add(passed);
        self.latest_timestamp_us = self.latest_timestamp_us.max(stamp_us);
        if let TransactionRole::Marker(marker) = sent.role {
            self.last_marker_end_offset = sent.batch.base_offset + 1;
            if !marker.committed && marker.first_offset < sent.batch.base_offset {
                self.last_abort_end_offset = self.last_marker_end_offset;
            }
        }
        let mut producer = self.remove(sent.producer_id).unwrap_or_default();
        producer.apply_batch(sent);
        producer.written_at_us = self.expiry_clock_us;
        self.insert(sent.producer_id, producer);
        self.expire_and_evict()
    }

    /// Returns false if another producer already has this id or offset.
    fn insert(&mut self, id: u64, producer: Producer) -> bool {
        self.estimated_bytes += producer.estimated_bytes();
        let same_offset = match producer.transactions.open {
            Some(first) => self.open_transactions.insert(first, id),
            None => self.eviction_order.insert(producer.last_offset(), id),
        };
        self.producers.insert(id, producer).is_none() && same_offset.is_none()
    }

    fn remove(&mut self, id: u64) -> Option<Producer> {
        let producer = self.producers.remove(&id)?;
        self.estimated_bytes -= producer.estimated_bytes();
        match producer.transactions.open {
            Some(first) => self.open_transactions.remove(&first),
            None => self.eviction_order.remove(&producer.last_offset()),
        };
        Some(producer)
    }

    /// Drops the producers with open transactions, after trimmed entries were skipped. A trim never passes an open transaction,
    /// so these have ended, possibly in the skipped entries.
    pub fn drop_open_transactions(&mut self) {
        for id in std::mem::take(&mut self.open_transactions).into_values() {
            self.remove(id);
        }
    }

    /// Applies a forget entry.
    pub fn forget_producers(&mut self) {
        self.producers.clear();
        self.eviction_order.clear();
        self.open_transactions.clear();
        (self.estimated_bytes, self.removed_id_upper_bound) = (0, 0);
    }

    /// Whether a producer that is unknown now may have appended at or after `offset`.
    pub fn may_have_evicted(&self, id: u64, offset: u64) -> bool {
        id < self.removed_id_upper_bound
            && self
                .eviction_order
                .keys()
                .next()
                .is_some_and(|oldest| *oldest > offset)
    }

    /// Removes expired producers, then evicts the longest idle ones while the limit is exceeded. Returns the number evicted.
    fn expire_and_evict(&mut self) -> u64 {
        let mut evicted = 0;
        while let Some(&id) = self.eviction_order.values().next() {
            let idle_us = self.expiry_clock_us - self.producers[&id].written_at_us;
            if idle_us < PRODUCER_EXPIRY_US {
                if !self
                    .limit
                    .is_exceeded(self.eviction_order.len(), self.estimated_bytes)
                {
                    break;
                }
                evicted += 1;
            }
            self.remove(id);
            self.removed_id_upper_bound = self.removed_id_upper_bound.max(id.saturating_add(1));
        }
        evicted
    }
}
