//! Transaction markers: the control batches that commit or abort a producer's transaction in one partition.
//!
//! A marker is a batch of one frame whose producer header has the transactional and the control flag. It takes one offset and
//! no sequence number. Only the server builds markers; admission refuses them from clients.

use super::producer::{CONTROL_FLAG, ProducerStamp, TRANSACTIONAL_FLAG};
use super::{AdmittedBatch, BatchBuilder, FrameIter, Message, StampedBatch};
use crate::envelope;
use crate::limits::BatchLimits;
use crate::v1::AbortedTransaction;
use bytes::Bytes;

crate::envelope! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct MarkerRecord: version 0, compat 0 {
        committed: bool,
        number: u64,
        coordinator_term: u64,
        first_offset: u64,
        stable_offset: u64,
    }
}

/// A transaction marker: commits or aborts a producer's transaction in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Marker {
    pub producer_id: u64,
    /// The producer's epoch from here on.
    pub epoch: u16,
    /// True for a commit, false for an abort.
    pub committed: bool,
    /// The transaction's number, which rises with each transaction of the producer.
    pub number: u64,
    /// The Raft term of the coordinator that sent the marker.
    pub coordinator_term: u64,
    /// The transaction's first offset in this partition, or the marker's own if it wrote nothing here. Set at append.
    pub first_offset: u64,
    /// The last stable offset right after the marker. Set at append.
    pub stable_offset: u64,
}

impl Marker {
    /// The marker that aborts a producer's transaction `number`.
    pub fn abort(producer_id: u64, epoch: u16, number: u64) -> Self {
        Self {
            producer_id,
            epoch,
            number,
            ..Self::default()
        }
    }

    /// The batch to append; `None` if the epoch is out of range.
    pub fn batch(&self, partition_id: u64, time_us: u64) -> Option<AdmittedBatch> {
        let payload = envelope::encode(&MarkerRecord {
            committed: self.committed,
            number: self.number,
            coordinator_term: self.coordinator_term,
            first_offset: self.first_offset,
            stable_offset: self.stable_offset,
        });
        let message = Message {
            origin_timestamp_us: time_us,
            payload: &payload,
            ..Message::default()
        };
        let stamp = ProducerStamp {
            producer_id: self.producer_id,
            epoch: self.epoch,
            first_sequence: 0,
        };
        let (limits, flags) = (BatchLimits::default(), TRANSACTIONAL_FLAG | CONTROL_FLAG);
        let mut builder = BatchBuilder::with_flags(limits, flags);
        builder.push(message).ok()?;
        let bytes = builder.build_stamped(stamp).ok()?.into_bytes();
        AdmittedBatch::admit_with_flags(bytes, partition_id, &limits, flags).ok()
    }

    pub(super) fn from_frames(mut frames: FrameIter<'_>) -> Option<Self> {
        let frame = frames.next()?;
        let header =
            ProducerStamp::from_user_headers(frame.user_headers, TRANSACTIONAL_FLAG | CONTROL_FLAG);
        let (stamp, _) = header
            .ok()?
            .filter(|(_, flags)| flags & CONTROL_FLAG != 0)?;
        let record: MarkerRecord = envelope::decode(Bytes::copy_from_slice(frame.payload)).ok()?;
        Some(Self {
            producer_id: stamp.producer_id,
            epoch: stamp.epoch,
            committed: record.committed,
            number: record.number,
            coordinator_term: record.coordinator_term,
            first_offset: record.first_offset,
            stable_offset: record.stable_offset,
        })
    }
}

/// A leader's term and log end offset, taken before it asks the coordinator to confirm a transaction. The confirmation is valid
/// at append only if the term is the same and the producer has appended nothing since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ticket {
    pub term: u64,
    pub end_offset: u64,
}

impl Ticket {
    pub fn new(term: u64, end_offset: u64) -> Self {
        Self { term, end_offset }
    }
}

/// Decides which batches of a poll reply an application may see.
#[derive(Debug)]
pub struct TransactionFilter(Vec<AbortedTransaction>);

impl TransactionFilter {
    /// Builds the filter from a poll reply's `aborted` list.
    pub fn new(mut aborted: Vec<AbortedTransaction>) -> Self {
        aborted.sort_unstable_by_key(|range| (range.producer_id, range.marker_offset));
        Self(aborted)
    }

    /// False for markers, fillers and batches of aborted transactions.
    pub fn shows(&self, batch: &StampedBatch) -> bool {
        let Some((stamp, flags)) = batch.producer_header() else {
            return true;
        };
        if flags != TRANSACTIONAL_FLAG {
            return flags == 0;
        }
        let (id, offset) = (stamp.producer_id, batch.base_offset());
        let next = self
            .0
            .partition_point(|range| (range.producer_id, range.marker_offset) < (id, offset));
        self.0
            .get(next)
            .is_none_or(|range| range.producer_id != id || offset < range.first_offset)
    }
}
