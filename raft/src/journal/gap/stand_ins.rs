//! Builds a gap's stand-ins: as many as the lost batches, over the same offsets, and together of the same length.

use imprint_proto::batch::{
    BatchHeader, DOUBT_ORIGIN_US, Marker, PREFIX_LEN, STAND_IN_ORIGIN_US, StampedBatch,
};
use imprint_proto::compaction::{bare_batch_like, empty_batch_like};
use imprint_proto::limits::{CEILING_MAX_BATCH_BYTES, DEFAULT_MAX_BATCH_BYTES};

use super::Gap;
use super::count::Run;

/// The space that the lost batches leave for their stand-ins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Layout {
    pub runs: Vec<Run>,
    /// The length of the lost batches. `None` if the file has lost that too.
    pub bytes: Option<u64>,
    /// The most markers that can have been among them.
    pub most_markers: u64,
    /// Empty stand-ins may be as short as any batch, since longer ones would not fit.
    pub may_be_bare: bool,
    /// The server time of every stand-in.
    pub stamp_us: u64,
}

/// A marker with the place and the times of `like`.
pub(crate) fn stamp_marker(marker: &Marker, like: &BatchHeader) -> StampedBatch {
    let batch = marker.batch(like.partition_id, like.origin_timestamp);
    let stamped = batch.and_then(|batch| batch.stamp(like.base_offset, like.base_timestamp).ok());
    stamped.expect("the epoch and the offset are those of stored batches")
}

/// The length of every marker.
pub(super) fn marker_length() -> u64 {
    stamp_marker(&Marker::abort(1, 0, 0), &BatchHeader::default()).len()
}

impl Gap {
    fn written_markers(&self) -> impl Iterator<Item = &Marker> {
        self.markers.iter().flat_map(|marker| &marker.stand_in)
    }

    /// The length of an empty stand-in without padding.
    fn least_empty_bytes(&self) -> u64 {
        match self.layout.may_be_bare {
            true => PREFIX_LEN as u64,
            false => empty_batch_like(&BatchHeader::default(), 1).len(),
        }
    }

    pub(super) fn least_bytes(&self) -> u64 {
        let markers = self.written_markers().count() as u64;
        markers * marker_length() + (self.batches() - markers) * self.least_empty_bytes()
    }

    /// How many markers fit. Each takes one offset, so it can't be the last stand-in of a run with more offsets than batches. Nor can it
    /// be padded.
    pub(super) fn marker_slots(&self) -> u64 {
        let slots = |run: &Run| run.batches - u64::from(run.span() > run.batches);
        let (batches, length) = (self.batches(), marker_length());
        let in_bytes = self
            .layout
            .bytes
            .filter(|_| self.is_counted)
            .map_or(batches, |bytes| match bytes > batches * length {
                true => batches - 1,
                false => {
                    bytes.saturating_sub(batches * PREFIX_LEN as u64) / (length - PREFIX_LEN as u64)
                }
            });
        self.layout
            .runs
            .iter()
            .map(slots)
            .sum::<u64>()
            .min(in_bytes)
            .min(self.layout.most_markers)
    }

    /// The stand-ins, in order. The first ones get the padding: a segment's first batch is one that did not fit into the one before.
    pub(crate) fn stand_ins(&self, group: u64) -> impl Iterator<Item = StampedBatch> {
        let mut markers = self.written_markers();
        let mut padding = self
            .layout
            .bytes
            .unwrap_or(0)
            .saturating_sub(self.least_bytes());
        let least = self.least_empty_bytes();
        let most = padding.div_ceil(self.batches()) + least;
        let most = most.clamp(DEFAULT_MAX_BATCH_BYTES, CEILING_MAX_BATCH_BYTES);
        let spans = self.layout.runs.iter().flat_map(Run::spans);
        spans.map(move |(base_offset, span)| {
            let casts_doubt = self.is_in_doubt && base_offset + u64::from(span) == self.offsets.end;
            let mut like = BatchHeader {
                partition_id: group,
                base_offset,
                base_timestamp: self.layout.stamp_us,
                origin_timestamp: if casts_doubt {
                    DOUBT_ORIGIN_US
                } else {
                    STAND_IN_ORIGIN_US
                },
                ..BatchHeader::default()
            };
            if span == 1
                && let Some(marker) = markers.next()
            {
                return stamp_marker(marker, &like);
            }
            let padded = padding.min(most - least);
            padding -= padded;
            like.batch_length = least + padded;
            bare_batch_like(&like, span)
        })
    }
}
