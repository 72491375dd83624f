//! One reply of a partition, and its batches as a `read_committed` consumer tells them apart.

use bytes::Bytes;
use imprint_proto::{
    batch::FRAME_HEADER_LEN,
    batch::{StampedBatch, TransactionFilter, split_batches},
    kafka::{FetchedBatch, FetchedLimits, RecordError, fetched_batches},
    v1,
};
use imprint_raft::planted::Bug;
use std::{collections::BTreeSet, fmt::Display, ops::Range, sync::Arc};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

/// Once about this many bytes of a reply are decompressed, its other batches are left for the next read.
pub(crate) const MAX_INFLATED_PER_REPLY: u64 = 32 << 20;

#[derive(Debug)]
pub struct Fetched {
    pub(crate) batches: Batches,
    /// The log start offset.
    pub start: u64,
    /// The last stable offset.
    pub stable: u64,
    /// The high watermark.
    pub end: u64,
    /// The log can have been truncated between two replies only if their sessions differ.
    pub session: u64,
    /// `end` covers every record that the source had acknowledged by this time.
    pub as_of: Instant,
    /// A quota at the source has recently delayed fetches.
    pub is_throttled: bool,
    /// Counts the reply's memory until it is dropped.
    pub(crate) _permit: Option<Arc<OwnedSemaphorePermit>>,
}

#[derive(Debug)]
pub(crate) enum Batches {
    /// Record batches, and the first offset and producer id of each aborted transaction.
    Kafka(Bytes, Vec<(u64, i64)>),
    Stored(Bytes, Vec<v1::AbortedTransaction>),
}

/// A batch that can't be read or stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the batch at or after offset {offset} can't be copied: {problem}")]
pub struct Fault {
    pub offset: u64,
    pub problem: String,
    /// A checksum is wrong, so another fetch may succeed.
    pub is_corrupt: bool,
}

impl Fault {
    pub(crate) fn new(offset: u64, problem: impl Display) -> Self {
        Self {
            offset,
            problem: problem.to_string(),
            is_corrupt: false,
        }
    }

    pub(crate) fn of_kafka(offset: u64, error: RecordError) -> Self {
        let is_corrupt = matches!(error, RecordError::Crc { .. } | RecordError::Truncated);
        let problem = match error {
            RecordError::TooLarge { limit } => {
                format!("it exceeds {limit} bytes (limits.max_topic_batch_bytes)")
            }
            RecordError::Magic(format @ (0 | 1)) => format!(
                "it has message format {format}; `imprint mirror resume --skip` leaves out such records and all before them"
            ),
            RecordError::Inflated { .. } => format!("{error} (limits.max_inflated_bytes)"),
            _ => error.to_string(),
        };
        Self {
            offset,
            problem,
            is_corrupt,
        }
    }
}

pub(crate) struct Entry {
    pub offsets: Range<u64>,
    /// The server time at an Imprint source, or else 0.
    pub time_us: u64,
    pub content: Content,
    /// An operator has given up the batches that were here.
    pub is_stand_in: bool,
    /// If it is the stand-in for an abort marker, the first offset of its transaction.
    pub aborts_from: Option<u64>,
}

pub(crate) enum Content {
    /// With its batch, if it is from Imprint.
    Aborted(Option<StampedBatch>),
    Marker,
    Kafka(FetchedBatch),
    Stored(StampedBatch),
}

impl Fetched {
    /// `reply` must come from a poll for stored batches with committed isolation.
    pub fn of_poll(reply: v1::PollResponse, as_of: Instant) -> Self {
        Self {
            start: reply.start_offset,
            stable: reply.stable_offset.unwrap_or(reply.commit_offset),
            end: reply.commit_offset,
            batches: Batches::Stored(reply.batches, reply.aborted),
            session: 0,
            as_of,
            is_throttled: false,
            _permit: None,
        }
    }

    pub fn bytes(&self) -> u64 {
        let (Batches::Kafka(bytes, _) | Batches::Stored(bytes, _)) = &self.batches;
        bytes.len() as u64
    }

    /// Whether the first batch has message format 0 or 1; `None` if the reply has no batch.
    pub fn has_old_format(&self) -> Option<bool> {
        let Batches::Kafka(records, _) = &self.batches else {
            return Some(false);
        };
        let first = fetched_batches(records.clone()).next()?;
        Some(matches!(first, Err(RecordError::Magic(0 | 1))))
    }

    /// Whether `offset` lies in a committed batch of records; `None` if the reply does not reach it.
    pub fn is_committed(&self, offset: u64, limits: FetchedLimits) -> Option<bool> {
        let entry = self.entries(offset, limits).next()?.ok()?;
        let has_records = match entry.content {
            Content::Aborted(_) | Content::Marker => false,
            Content::Kafka(batch) => batch.record_count() > 0,
            Content::Stored(batch) => batch.record_count() > 0,
        };
        Some(has_records && entry.offsets.contains(&offset))
    }

    /// The batches that end after `from` and within the last stable offset, in order. A fault must end the iteration.
    pub(crate) fn entries(
        &self,
        from: u64,
        limits: FetchedLimits,
    ) -> impl Iterator<Item = Result<Entry, Fault>> {
        let mut all = match &self.batches {
            Batches::Kafka(records, aborted) => {
                kafka_entries(records.clone(), aborted.clone(), limits)
            }
            Batches::Stored(batches, aborted) => {
                stored_entries(batches.clone(), aborted.clone(), limits)
            }
        };
        let (mut next, stable) = (0, self.stable);
        let checked = std::iter::from_fn(move || {
            Some(match all.next()? {
                Ok(entry) if entry.offsets.end > stable => return None,
                Ok(entry) if entry.offsets.start < next => {
                    Err(Fault::new(next, "its offsets go back"))
                }
                Ok(entry) => {
                    next = entry.offsets.end;
                    Ok(entry)
                }
                Err(fault) => Err(Fault {
                    offset: next.max(from),
                    ..fault
                }),
            })
        });
        checked.filter(move |entry| !entry.as_ref().is_ok_and(|entry| entry.offsets.end <= from))
    }
}

type Entries = Box<dyn Iterator<Item = Result<Entry, Fault>>>;

fn kafka_entries(
    records: Bytes,
    mut upcoming_aborts: Vec<(u64, i64)>,
    limits: FetchedLimits,
) -> Entries {
    upcoming_aborts.sort_unstable_by(|a, b| b.cmp(a));
    let mut aborting = BTreeSet::new();
    let mut entry = move |batch: Result<FetchedBatch, RecordError>| {
        let batch = batch?;
        let (offsets, producer) = (batch.offsets(), batch.transactional_producer());
        while let Some((_, producer)) = upcoming_aborts.pop_if(|(first, _)| *first < offsets.end) {
            aborting.insert(producer);
        }
        let aborted =
            producer.filter(|id| aborting.contains(id) && !Bug::MirrorIgnoresAborts.is_planted());
        let content = match (batch.is_control(), aborted) {
            (true, Some(producer)) if batch.aborts(limits)? => {
                aborting.remove(&producer);
                Content::Marker
            }
            (true, _) => Content::Marker,
            (false, Some(_)) => Content::Aborted(None),
            (false, None) => Content::Kafka(batch),
        };
        Ok(Entry {
            offsets,
            time_us: 0,
            content,
            is_stand_in: false,
            aborts_from: None,
        })
    };
    Box::new(
        fetched_batches(records)
            .map(move |batch| entry(batch).map_err(|error| Fault::of_kafka(0, error))),
    )
}

fn stored_entries(
    batches: Bytes,
    aborted: Vec<v1::AbortedTransaction>,
    limits: FetchedLimits,
) -> Entries {
    let filter = TransactionFilter::new(aborted);
    Box::new(split_batches(batches).map(move |bytes| {
        let batch = bytes.and_then(StampedBatch::verify_unbound);
        let batch = batch.map_err(|error| Fault {
            is_corrupt: true,
            ..Fault::new(0, error)
        })?;
        let frames = u64::from(batch.record_count()) * FRAME_HEADER_LEN as u64;
        let (bytes, limit) = (
            inflated_len(&batch).saturating_sub(frames),
            limits.max_inflated_bytes,
        );
        if bytes > limit.max(batch.len()) {
            let problem = format!(
                "it inflates to {bytes} bytes, the limit is {limit} (limits.max_inflated_bytes)"
            );
            return Err(Fault::new(0, problem));
        }
        Ok(Entry {
            offsets: batch.base_offset()..batch.next_offset(),
            time_us: batch.base_timestamp(),
            is_stand_in: batch.is_stand_in(),
            aborts_from: batch
                .marker()
                .filter(|it| !it.committed && batch.is_stand_in())
                .map(|it| it.first_offset),
            content: match batch.marker() {
                Some(_) => Content::Marker,
                None if filter.shows(&batch) => Content::Stored(batch),
                None => Content::Aborted(Some(batch)),
            },
        })
    }))
}

/// The approximate size of a batch after decompression.
pub(crate) fn inflated_len(batch: &StampedBatch) -> u64 {
    let packed = batch.packed().ok().flatten();
    packed
        .map_or(0, |packed| packed.plain_length())
        .max(batch.len())
}
