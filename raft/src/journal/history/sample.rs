//! Estimates what compression would save, from a few blocks.

use std::io;
use std::ops::Range;

use imprint_proto::batch::StampedBatch;

use super::LogReader;
use super::blocks::{compressor, put_block};
use crate::journal::read::READ_CHUNK_BYTES;
use crate::journal::segment::INDEX_STEP;
use crate::journal::{Journal, ReadError};

const SAMPLED_BLOCKS: u64 = 4;
/// A smaller saving is not worth the copying, nor the work of each read.
pub const MIN_SAVING_PERCENT: u64 = 25;

/// Some batches of a log, and their length as compressed blocks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sample {
    pub plain_bytes: u64,
    pub compressed_bytes: u64,
}

impl Sample {
    /// Compresses consecutive batches into blocks, as a history file has them.
    pub fn of(batches: &[StampedBatch]) -> io::Result<Self> {
        let (mut sample, mut compressor, mut plain) = (Self::default(), compressor()?, Vec::new());
        for (count, batch) in (1..).zip(batches) {
            plain.extend_from_slice(batch.parts().0);
            plain.extend_from_slice(batch.parts().1);
            if plain.len() as u64 >= INDEX_STEP || count == batches.len() {
                let mut block = Vec::new();
                put_block(&mut compressor, &plain, &mut block)?;
                sample.plain_bytes += plain.len() as u64;
                sample.compressed_bytes += block.len() as u64;
                plain.clear();
            }
        }
        Ok(sample)
    }

    /// What these batches take in history, which stays plain if compression saves too little.
    pub fn stored_bytes(self) -> u64 {
        match self.is_worth_compressing() {
            true => self.compressed_bytes,
            false => self.plain_bytes,
        }
    }

    pub(crate) fn is_worth_compressing(self) -> bool {
        self.compressed_bytes * 100 <= self.plain_bytes * (100 - MIN_SAVING_PERCENT)
    }
}

impl LogReader<'_> {
    /// Compresses a few blocks that are spread over the committed `offsets`. Leaves out very large batches, so it may be empty.
    pub async fn sample_compression(&self, offsets: Range<u64>) -> Result<Sample, ReadError> {
        let (mut sample, mut next) = (Sample::default(), offsets.start);
        let stride = offsets.end.saturating_sub(offsets.start) / SAMPLED_BLOCKS;
        for n in 0..SAMPLED_BLOCKS {
            let offset = next.max(offsets.start + n * stride);
            if offset >= offsets.end {
                break;
            }
            let read = match self.read_at_most(offset, offsets.end, INDEX_STEP).await? {
                Ok(read) => read,
                Err(bytes) if bytes <= READ_CHUNK_BYTES => {
                    self.read(offset, offsets.end, 1).await?
                }
                Err(_) => continue,
            };
            next = read.next_offset;
            let compress = move |_: &Journal| Sample::of(&read.batches);
            let block = self.blocking(compress).await?;
            sample.plain_bytes += block.plain_bytes;
            sample.compressed_bytes += block.compressed_bytes;
        }
        Ok(sample)
    }
}
