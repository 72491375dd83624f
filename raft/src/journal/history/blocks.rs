//! Compressed history files: the batches of a plain file, unchanged, in blocks that expand independently.
//!
//! ```text
//! block:  magic (8) │ frame length (4) │ plain length (4) │ XXH3-64 (8) │ zstd frame
//! ```
//!
//! The header is a skippable zstd frame, so `zstd -d` turns the file into the plain one. The checksum covers both lengths and the
//! frame, so a damaged block never reaches the decoder. The blocks are those of the file's index, which has their positions in
//! this file. A block has less than [`MAX_SHARED_BYTES`] of batches, or else only one.

use std::cell::RefCell;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use imprint_proto::batch::{PREFIX_LEN, StampedBatch, split_batches};
use imprint_proto::limits::CEILING_MAX_BATCH_BYTES;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::file::{BatchStart, invalid, read_range};
use super::index::FileIndex;
use super::{Built, FileBuilder, FileHasher, FileRef, Row};
use crate::disk::DiskFile;
use crate::journal::AbortedRange;
use crate::journal::read::{READ_CHUNK_BYTES, verify_batch};
use crate::journal::segment::INDEX_STEP;
use crate::planted::Bug;

/// A skippable frame's magic number and length. No batch begins with these bytes.
pub(crate) const MAGIC: [u8; 8] = [0x5c, 0x2a, 0x4d, 0x18, 16, 0, 0, 0];
pub(crate) const BLOCK_HEADER_LEN: usize = 24;
const LEVEL: i32 = 3;
/// A block with several batches expands to less than this.
pub(super) const MAX_SHARED_BYTES: u64 = 2 * INDEX_STEP;

thread_local! {
    /// Making one queries the processor's features, which is slow in a virtual machine.
    static DECOMPRESSOR: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default();
}

/// Appends `plain` to `out` as one block.
pub(super) fn put_block(
    compressor: &mut zstd::bulk::Compressor<'_>,
    plain: &[u8],
    out: &mut Vec<u8>,
) -> io::Result<()> {
    let frame = compressor.compress(plain)?;
    let length = |bytes: &[u8]| u32::try_from(bytes.len()).map_err(io::Error::other);
    let lengths = u64::from(length(&frame)?) | u64::from(length(plain)?) << 32;
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&lengths.to_le_bytes());
    out.extend_from_slice(&xxh3_64_with_seed(&frame, lengths).to_le_bytes());
    out.extend_from_slice(&frame);
    Ok(())
}

pub(super) fn compressor() -> io::Result<zstd::bulk::Compressor<'static>> {
    zstd::bulk::Compressor::new(LEVEL)
}

/// A block with a good checksum.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredBlock<'a> {
    frame: &'a [u8],
    pub plain_bytes: u64,
}

/// The frame's length, the plain length and the checksum in the header at the front of `bytes`.
fn header(bytes: &[u8]) -> io::Result<(u64, u64, u64)> {
    let ([magic, lengths, checksum, ..], _) = bytes.as_chunks::<8>() else {
        return Err(invalid("the file ends inside a block's header"));
    };
    if *magic != MAGIC {
        return Err(invalid("no compressed block begins here"));
    }
    let lengths = u64::from_le_bytes(*lengths);
    let (frame, plain) = (lengths & u64::from(u32::MAX), lengths >> 32);
    let limit = CEILING_MAX_BATCH_BYTES;
    if !(1..=limit).contains(&plain)
        || frame > zstd::zstd_safe::compress_bound(plain as usize) as u64
    {
        return Err(invalid(format!(
            "a block of {frame} bytes claims to expand to {plain}; the limit is {limit}"
        )));
    }
    Ok((frame, plain, u64::from_le_bytes(*checksum)))
}

impl<'a> StoredBlock<'a> {
    /// The length of the block whose header is at the front of `bytes`. Verifies no checksum.
    pub fn length_in(bytes: &[u8]) -> io::Result<u64> {
        header(bytes).map(|(frame, ..)| BLOCK_HEADER_LEN as u64 + frame)
    }

    /// As [`StoredBlock::length_in`], for the length that it expands to.
    pub fn plain_length_in(bytes: &[u8]) -> io::Result<u64> {
        header(bytes).map(|(_, plain, _)| plain)
    }

    /// Verifies the block at the front of `rest`, and removes it from there.
    pub fn take(rest: &mut &'a [u8]) -> io::Result<Self> {
        let (frame_bytes, plain_bytes, checksum) = header(rest)?;
        let split = rest[BLOCK_HEADER_LEN..].split_at_checked(frame_bytes as usize);
        let (frame, after) = split.ok_or_else(|| invalid("the file ends inside a block"))?;
        if xxh3_64_with_seed(frame, frame_bytes | plain_bytes << 32) != checksum {
            return Err(invalid("a compressed block has the wrong checksum"));
        }
        *rest = after;
        Ok(Self { frame, plain_bytes })
    }

    /// Allocates no more than `plain_bytes`, whatever the frame holds.
    pub fn expand(self) -> io::Result<Vec<u8>> {
        let mut plain = Vec::with_capacity(self.plain_bytes as usize);
        let expanded =
            DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress_to_buffer(self.frame, &mut plain));
        match expanded.map_err(|error| invalid(format!("a block can't be expanded: {error}")))? {
            length if length as u64 == self.plain_bytes => Ok(plain),
            length => Err(invalid(format!(
                "a block expands to {length} bytes, expected {}",
                self.plain_bytes
            ))),
        }
    }

    /// All batches of this block of `row`, verified. It begins at `next`, which moves past it.
    pub(super) fn batches(
        self,
        next: &mut BatchStart,
        group: u64,
        row: &Row,
    ) -> io::Result<Vec<StampedBatch>> {
        let most = self.plain_bytes.min(MAX_SHARED_BYTES) as usize / PREFIX_LEN;
        let (mut batches, mut at) = (Vec::with_capacity(most), *next);
        for bytes in split_batches(self.expand()?.into()) {
            let batch = bytes.and_then(|bytes| verify_batch(bytes, group, at.offset, at.stamp_us));
            let batch = batch.map_err(|error| at.fault(error))?;
            (at.offset, at.stamp_us) = (batch.next_offset(), batch.base_timestamp());
            batches.push(batch);
        }
        let pos = at.pos + (BLOCK_HEADER_LEN + self.frame.len()) as u64;
        next.move_to(BatchStart { pos, ..at }, row)?;
        Ok(batches)
    }
}

/// Which batches of consecutive blocks a read returns. They are those that a read of the plain file would return.
#[derive(Debug, Clone, Copy)]
pub(super) struct Selection {
    /// An offset of the first batch.
    pub offset: u64,
    /// No batch ends above this offset.
    pub below: u64,
    /// The limit of all batches together, which the first may exceed.
    pub max_bytes: u64,
    /// The limit of the first batch.
    pub max_first_bytes: u64,
}

impl Selection {
    /// Whether a first block that expands to `plain_bytes` is one batch that exceeds its limit.
    pub fn refuses_first(&self, plain_bytes: u64) -> bool {
        plain_bytes >= MAX_SHARED_BYTES && plain_bytes > self.max_first_bytes
    }

    /// The blocks that may hold the batches, up to byte `end` but at least the first.
    pub fn blocks(
        &self,
        index: &FileIndex,
        row: &Row,
        end: u64,
    ) -> Option<(BatchStart, Range<u64>)> {
        let before = index
            .blocks
            .partition_point(|block| block.offset <= self.offset);
        let mut blocks = index.blocks_from(row, before.saturating_sub(1));
        let (first, wanted) = (blocks.next()?, self.max_bytes.min(READ_CHUNK_BYTES));
        let end = end.min(first.bytes.end + wanted + MAX_SHARED_BYTES);
        // Any two neighbours expand to a whole index step.
        let later = blocks.take(2 * wanted.div_ceil(INDEX_STEP) as usize);
        let last =
            later.take_while(|block| block.bytes.end <= end && block.offsets.start < self.below);
        let end = last.last().map_or(first.bytes.end, |block| block.bytes.end);
        Some((BatchStart::from(&first), first.bytes.start..end))
    }

    /// Expands as many of the `stored` blocks as needed, which begin at `next`. The inner error is the length of a first batch that
    /// exceeds its limit. Blocks.
    pub fn pick(
        self,
        mut stored: &[u8],
        mut next: BatchStart,
        group: u64,
        row: &Row,
    ) -> io::Result<Result<Vec<StampedBatch>, u64>> {
        let (mut picked, mut bytes) = (Vec::new(), 0);
        let wanted = self.max_bytes.min(READ_CHUNK_BYTES);
        'blocks: while picked.is_empty() || !stored.is_empty() && bytes < wanted {
            let batches = match StoredBlock::take(&mut stored) {
                Ok(block) if picked.is_empty() && self.refuses_first(block.plain_bytes) => {
                    return Ok(Err(block.plain_bytes));
                }
                Ok(block)
                    if !picked.is_empty()
                        && block.plain_bytes >= MAX_SHARED_BYTES
                        && bytes + block.plain_bytes > wanted =>
                {
                    break;
                }
                Ok(block) => block.batches(&mut next, group, row),
                Err(error) => Err(next.fault(error)),
            };
            let batches = match batches {
                Ok(batches) => batches,
                Err(error) if picked.is_empty() => return Err(error),
                // The next read gets the error.
                Err(_) => break,
            };
            let is_passed = |batch: &StampedBatch| batch.next_offset() <= self.offset;
            for batch in batches.into_iter().skip_while(is_passed) {
                if picked.is_empty() && batch.len() > self.max_first_bytes {
                    return Ok(Err(batch.len()));
                }
                if batch.next_offset() > self.below
                    || !picked.is_empty() && bytes + batch.len() > wanted
                {
                    break 'blocks;
                }
                bytes += batch.len();
                picked.push(batch);
            }
        }
        if bytes < INDEX_STEP {
            // A small reply must not keep whole blocks in memory.
            for batch in &mut picked {
                let own = Bytes::from([&batch.parts().0[..], &batch.parts().1[..]].concat());
                *batch = StampedBatch::from_contiguous(own).map_err(invalid)?;
            }
        }
        Ok(Ok(picked))
    }
}

/// Makes a compressed file, its row and its index from batches.
pub(crate) struct CompressedBuilder {
    plain: FileBuilder,
    compressor: zstd::bulk::Compressor<'static>,
    /// The batches of the block that is not finished.
    block: Vec<u8>,
    /// The positions of the finished blocks.
    starts: Vec<u64>,
    hash: FileHasher,
    bytes: u64,
}

impl CompressedBuilder {
    pub fn new(group: u64, from_offset: u64) -> io::Result<Self> {
        Ok(Self {
            plain: FileBuilder::new(group, from_offset),
            compressor: compressor()?,
            block: Vec::new(),
            starts: Vec::new(),
            hash: FileHasher::new(),
            bytes: 0,
        })
    }

    /// As [`FileBuilder::push`]. Appends any finished block to `out`.
    pub fn push(&mut self, batch: &StampedBatch, out: &mut Vec<u8>) -> io::Result<()> {
        let starts_block = self.block.len() as u64 >= INDEX_STEP || batch.len() >= INDEX_STEP;
        self.plain.push_cutting(batch, starts_block)?;
        if starts_block {
            self.finish_block(out)?;
        }
        self.block.extend_from_slice(batch.parts().0);
        self.block.extend_from_slice(batch.parts().1);
        Ok(())
    }

    fn finish_block(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }
        let start = out.len();
        put_block(&mut self.compressor, &self.block, out)?;
        self.block.clear();
        self.starts.push(self.bytes);
        self.hash.update(&out[start..]);
        self.bytes += (out.len() - start) as u64;
        Ok(())
    }

    /// As [`FileBuilder::finish`]. Appends the last block to `out`, and also returns the hash and length of the plain file.
    pub fn finish(
        mut self,
        aborted: &[AbortedRange],
        out: &mut Vec<u8>,
    ) -> io::Result<(Built, FileRef)> {
        self.finish_block(out)?;
        let aborted = if Bug::CompressionDropsAborted.is_planted() {
            &[]
        } else {
            aborted
        };
        let (mut row, mut index) = self.plain.describe(aborted)?;
        let stored = FileRef {
            hash: self.hash.finish(),
            bytes: self.bytes,
        };
        let plain = std::mem::replace(&mut row.segment, stored);
        assert_eq!(
            index.blocks.len(),
            self.starts.len(),
            "blocks are cut in one place"
        );
        index.relocate(stored.hash, self.starts);
        Ok((Built::of(row, &index), plain))
    }
}

/// Proves that `file`, read through `index`, is valid batches of `row` that expand to `plain`. Blocks.
pub(crate) fn prove_expansion(
    file: &dyn DiskFile,
    (row, index): (&Row, Bytes),
    group: u64,
    plain: FileRef,
) -> io::Result<()> {
    let (index, mut hash, mut bytes) = (FileIndex::decode(row, index)?, FileHasher::new(), 0);
    for block in index.blocks_from(row, 0) {
        let (stored, mut next) = (
            read_range(file, block.bytes.clone())?,
            BatchStart::from(&block),
        );
        for batch in StoredBlock::take(&mut &stored[..])?.batches(&mut next, group, row)? {
            hash.update(batch.parts().0);
            hash.update(batch.parts().1);
            bytes += batch.len();
        }
        if (next.pos, next.offset) != (block.bytes.end, block.offsets.end) {
            return Err(next.fault("a block does not end where the index says"));
        }
    }
    let hash = hash.finish();
    match (FileRef { hash, bytes }) == plain {
        true => Ok(()),
        false => Err(invalid("the compressed file does not expand to its input")),
    }
}
