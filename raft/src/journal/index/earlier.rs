//! Reads the index that releases up to 0.1.6 wrote beside a sealed segment, until the scrub replaces it.
//!
//! It is a [`TimeSummary`], then [`TimeBlocks`]. It has no Raft indexes and no aborted transactions, and counts only while the
//! segment's digest has its hash.

use std::sync::Arc;

use imprint_proto::envelope;

use super::Indexer;
use crate::disk::{OpenMode, ReadAheadBuffer, read_if_file};
use crate::journal::integrity::damage::Sidecar;
use crate::journal::integrity::digest::SealedDigest;
use crate::journal::lookup::{ScanStart, header_at};
use crate::journal::scan::valid_prefix::hash_of_header;
use crate::journal::segment::{LastBatch, Seek, Segment};
use crate::journal::time_index::{Block, TimeBlocks, TimeSearch, TimeStep, UNKNOWN};

imprint_proto::envelope! {
    /// The start of the file, which lets a search skip the whole segment.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub(crate) struct TimeSummary: version 0, compat 0 {
        /// The hash in the segment's digest.
        xxh3: u64,
        /// The highest record time in the segment, in milliseconds.
        max_time_ms: i64,
    }
}

fn start_of(block: &Block) -> ScanStart {
    ScanStart {
        offset: block.offsets.start,
        pos: block.bytes.start,
    }
}

impl Indexer<'_> {
    /// The batch from which to scan for `at`.
    pub(in crate::journal) fn seek_in_earlier_index(
        &self,
        segment: &Arc<Segment>,
        at: Seek,
    ) -> Option<ScanStart> {
        let digest = self.digest_if_intact(segment)?;
        let blocks = self.earlier_blocks(segment, &digest)?;
        let behind = match at {
            Seek::Index(_) => return None,
            Seek::Offset(wanted) => blocks.partition_point(|it| it.offsets.start <= wanted),
            Seek::Timestamp(wanted) => blocks.partition_point(|it| it.stamp_us < wanted),
        };
        let block = blocks.get(behind.saturating_sub(1))?;
        let ScanStart { offset, pos } = start_of(block);
        let file = self.journal.open_for_read(segment).ok()?;
        if segment.with(|body| body.last_batch.is_none()) {
            // An older copy of the segment has the same first batches.
            let start = blocks.last().map(start_of)?;
            let last = self
                .journal
                .locate_offset_from(segment, start, digest.end_offset - 1);
            let last = last.ok().filter(|last| {
                (last.end(), last.header.base_timestamp) == (digest.bytes, digest.last_stamp_us)
            })?;
            let hash = hash_of_header(&last.header.encode());
            segment.with(|body| body.last_batch = LastBatch::new(last.header.batch_length, hash));
        }
        let found = header_at(segment, &mut ReadAheadBuffer::new(&*file), pos, offset, 0).ok()?;
        (found.header.base_timestamp == block.stamp_us).then_some(ScanStart { offset, pos })
    }

    /// As [`TimeSearch::skip_blocks`], for this segment.
    pub(in crate::journal) fn step_in_earlier_index(
        &self,
        segment: &Segment,
        search: &TimeSearch,
    ) -> Option<(TimeStep, Option<Block>)> {
        let digest = self.digest_if_intact(segment)?;
        let path = Sidecar::Index.path(&segment.path);
        let len = envelope::encode_checked(&TimeSummary::default()).len();
        let file = self.journal.io.disk.open(&path, OpenMode::Read).ok()?;
        let front = file.read_to_vec(len, 0).ok()?;
        let summary: TimeSummary = envelope::decode_checked(front.into()).ok()?;
        if summary.xxh3 != digest.xxh3 || summary.max_time_ms == UNKNOWN {
            return None;
        }
        let whole = digest.base_offset..digest.end_offset;
        Some(
            match search.skip_file(whole, digest.bytes, summary.max_time_ms) {
                Some(step) => (step, None),
                None => search.skip_blocks(self.earlier_blocks(segment, &digest)?.into_iter()),
            },
        )
    }

    fn digest_if_intact(&self, segment: &Segment) -> Option<SealedDigest> {
        let (len, sealed) = segment.with(|body| (body.len, body.sealed));
        if !sealed
            || !self
                .journal
                .damage
                .of_segment(segment.name.base_offset)
                .is_empty()
        {
            return None;
        }
        let digest = self
            .journal
            .stored_digest(segment, self.journal.sealed_end_offset(segment))?;
        (digest.bytes == len).then_some(digest)
    }

    fn earlier_blocks(&self, segment: &Segment, digest: &SealedDigest) -> Option<Vec<Block>> {
        let path = Sidecar::Index.path(&segment.path);
        let bytes = read_if_file(self.journal.io.disk.as_ref(), &path).ok()??;
        let (summary, rest): (TimeSummary, _) = envelope::decode_checked_prefix(bytes).ok()?;
        let index: TimeBlocks = envelope::decode_checked(rest).ok()?;
        let blocks = Block::all(&index.blocks, digest.end_offset, digest.bytes);
        ([summary.xxh3, index.xxh3] == [digest.xxh3; 2]).then(|| blocks.collect())
    }
}
