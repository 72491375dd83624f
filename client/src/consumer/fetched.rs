//! Fetch results: verified batches, and the records in them.

use super::ConsumeError;
use bytes::Bytes;
use imprint_proto::batch::{
    BatchError, FrameView, PRODUCER_HEADER_KEY, StampedBatch, UserHeaderView, split_batches,
    user_headers,
};
use imprint_proto::{
    kafka::{is_tombstone, producer_time_us},
    v1,
};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// One fetch reply from one partition. [`Fetched::records`] iterates over its messages.
#[derive(Debug, Clone)]
pub struct Fetched {
    /// The partition that was read.
    pub partition: u32,
    /// First retained offset of the partition.
    pub start_offset: u64,
    /// The high watermark (first uncommitted offset), as known to the replica that replied.
    pub commit_offset: u64,
    /// The next offset to read.
    pub next_offset: u64,
    /// Id of the node that replied; 0 if unknown.
    pub served_by: u64,
    /// Time since that replica last knew that it was up to date. Messages acknowledged since then may be missing. Zero from a
    /// leader.
    pub staleness: Duration,
    /// The leader epochs of the batches, oldest first, each with its first offset in this reply.
    pub epochs: Vec<v1::EpochRange>,
    /// Offsets skipped just before these records, because they were trimmed.
    pub skipped: u64,
    pub(super) metadata_may_be_stale: bool,
    /// For the partition's next reader: see `Assignment::since_us`. `None` if the topic was never compacted.
    pub(crate) since_us: Option<u64>,
    pub(super) requested_range: Range<u64>,
    /// The last stable offset for a committed read, else the high watermark.
    pub(super) visible_end: u64,
    pub(super) batches: Vec<StampedBatch>,
}

/// A consumed message, borrowed from its batch.
#[derive(Debug, Clone, Copy)]
pub struct Record<'a> {
    /// The message's offset in its partition.
    pub offset: u64,
    /// Server time, microseconds since the Unix epoch.
    pub timestamp_us: u64,
    /// Producer's time, microseconds since the Unix epoch.
    pub origin_timestamp_us: u64,
    pub(crate) id: u128,
    pub(crate) payload: &'a [u8],
    /// The encoded user headers.
    pub(crate) headers: &'a [u8],
}

impl<'a> Record<'a> {
    /// The message body (Kafka's value).
    pub fn payload(&self) -> &'a [u8] {
        self.payload
    }

    /// Whether the value is null instead of empty. In a compacted topic that deletes the message's key.
    pub fn is_tombstone(&self) -> bool {
        is_tombstone(self.payload, self.headers)
    }

    /// The message id, chosen by the producer.
    pub fn id(&self) -> u128 {
        self.id
    }

    /// Key and value of each user header, except the producer header.
    pub fn headers(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.typed_headers()
            .map(|header| (header.key, header.value))
    }

    /// The same headers as [`Record::headers`], with the kinds of key and value.
    pub fn typed_headers(&self) -> impl Iterator<Item = UserHeaderView<'a>> + use<'a> {
        // The batch was verified, so every header decodes.
        user_headers::iter(self.headers)
            .map_while(Result::ok)
            .filter(|header| header.key != PRODUCER_HEADER_KEY.as_bytes())
    }

    /// The value of the first user header of that name.
    pub fn header(&self, name: &str) -> Option<&'a [u8]> {
        self.headers()
            .find(|(key, _)| *key == name.as_bytes())
            .map(|(_, value)| value)
    }

    /// The message's key, if it was sent with one.
    pub fn key(&self) -> Option<&'a [u8]> {
        self.header(crate::KEY_HEADER)
    }
}

impl Fetched {
    /// The records in the requested offset range, in order.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.batches
            .iter()
            .flat_map(records_of)
            .filter(|record| self.requested_range.contains(&record.offset))
    }

    /// The batches, with packed ones expanded, and without transaction markers and transactions that the isolation level hides.
    /// Compaction leaves gaps between them. The first and last may extend beyond the requested offset range.
    pub fn batches(&self) -> &[StampedBatch] {
        &self.batches
    }

    /// The requested offset range. The batches may extend beyond it.
    pub(crate) fn requested_range(&self) -> Range<u64> {
        self.requested_range.clone()
    }

    /// Drops everything from offset `end` on.
    pub(crate) fn truncate_at(&mut self, end: u64) {
        let end = end.max(self.requested_range.start);
        self.requested_range.end = self.requested_range.end.min(end);
        self.next_offset = self.next_offset.min(end);
        self.batches.retain(|batch| batch.base_offset() < end);
    }

    /// Whether the server that was asked is out of touch with the controller. The topic may then have been deleted since the
    /// consumer started or, [`with_stale_reads`](crate::Client::with_stale_reads), before. Always false from a server up to 0.1.7.
    pub fn metadata_may_be_stale(&self) -> bool {
        self.metadata_may_be_stale
    }

    /// Whether everything that the replica could serve at this isolation level has been read.
    pub fn at_end(&self) -> bool {
        self.next_offset >= self.visible_end
    }

    /// Whether the position moved. It can move without any record, past markers, aborted transactions, and offsets that were
    /// trimmed or compacted.
    pub fn has_advanced(&self) -> bool {
        self.next_offset > self.requested_range.start || self.skipped > 0
    }
}

/// Iterates over all records of a plain batch, such as those of [`Fetched::batches`].
pub fn records_of(batch: &StampedBatch) -> impl Iterator<Item = Record<'_>> {
    let header = batch.header();
    let (base, time, origin) = (
        header.base_offset,
        header.base_timestamp,
        header.origin_timestamp,
    );
    batch.frames().map(move |frame: FrameView<'_>| Record {
        offset: frame.offset(base),
        timestamp_us: time,
        origin_timestamp_us: producer_time_us(&frame, origin),
        id: frame.id,
        payload: frame.payload,
        headers: frame.user_headers,
    })
}

/// The request and the server that a reply belongs to, for validation and error messages.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplyContext<'a> {
    pub partition: u32,
    pub partition_id: u64,
    pub requested_offset: u64,
    pub server: &'a str,
}

/// Splits a reply into batches and verifies their checksums, their partition id, and that their offsets continue from the
/// requested one without a gap.
pub(super) fn split_and_verify(
    batches: Bytes,
    origin: ReplyContext<'_>,
) -> Result<Vec<StampedBatch>, ConsumeError> {
    let damaged = |error: BatchError| ConsumeError::Damaged {
        partition: origin.partition,
        offset: origin.requested_offset,
        server: origin.server.to_owned(),
        error: Arc::new(error),
    };
    let mut checked: Vec<StampedBatch> = Vec::new();
    for bytes in split_batches(batches) {
        let bytes = bytes.map_err(damaged)?;
        let batch = StampedBatch::verify(bytes, origin.partition_id).map_err(damaged)?;
        let (first, next) = (batch.base_offset(), batch.next_offset());
        let follows = match checked.last() {
            Some(previous) => first == previous.next_offset(),
            None => first <= origin.requested_offset && origin.requested_offset < next,
        };
        if !follows {
            return Err(ConsumeError::Gap {
                partition: origin.partition,
                server: origin.server.to_owned(),
                expected: checked
                    .last()
                    .map_or(origin.requested_offset, StampedBatch::next_offset),
                got: first,
            });
        }
        checked.push(batch);
    }
    Ok(checked)
}
