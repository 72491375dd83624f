//! All valid and corrupt ranges of a segment.
//!
//! Every batch is verified in full. An older copy of the segment counts as valid: only its digest tells the difference. Batches
//! carry offsets but no Raft indexes, so ranges are given in offsets.

use std::io;
use std::ops::Range;
use std::path::Path;

use imprint_proto::batch::StampedBatch;
use imprint_proto::xxh3;

use crate::disk::{DiskFile, scan_len};
use crate::journal::integrity::damage::{BadRange, DamageKind};
use crate::journal::scan::reader::SegmentReader;

/// A run of consecutive valid batches in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GoodRun {
    /// First byte.
    pub from_byte: u64,
    /// End of the run in bytes, exclusive.
    pub to_byte: u64,
    /// First offset.
    pub from_offset: u64,
    /// The offset after the run's last message.
    pub to_offset: u64,
    /// The number of batches.
    pub batches: u64,
    /// Timestamp of the first batch, in microseconds.
    pub first_stamp_us: u64,
    /// Timestamp of the last batch, in microseconds.
    pub last_stamp_us: u64,
}

/// A valid or a damaged range of a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    /// Consecutive valid batches.
    Good(GoodRun),
    /// Corrupt or missing data.
    Bad(BadRange),
}

/// The segment to scan, and the partition and offsets that it should hold.
pub(crate) struct ScanTarget<'a> {
    pub path: &'a Path,
    pub group: u64,
    pub offsets: Range<u64>,
    /// If set, any bytes after the last batch are damage.
    pub sealed: bool,
}

/// A segment's valid and damaged ranges, in order.
#[derive(Debug)]
pub(crate) struct SegmentScan {
    pub pieces: Vec<Piece>,
    /// XXH3-64 of all valid batches, which is the hash of the whole file if there are no other bytes.
    pub xxh3: u64,
    pub file_len: u64,
}

impl SegmentScan {
    pub fn damaged_ranges(&self) -> impl Iterator<Item = &BadRange> {
        self.pieces.iter().filter_map(|piece| match piece {
            Piece::Bad(range) => Some(range),
            Piece::Good(_) => None,
        })
    }

    pub fn valid_ranges(&self) -> impl Iterator<Item = &GoodRun> {
        self.pieces.iter().filter_map(|piece| match piece {
            Piece::Good(run) => Some(run),
            Piece::Bad(_) => None,
        })
    }
}

/// A throttle for scans. It is called with the number of bytes about to be read, may sleep, and returns false to stop the scan.
pub type Pace<'a> = &'a mut dyn FnMut(u64) -> bool;

/// Verifies a whole segment, and lists its valid and damaged ranges. Blocks.
pub(crate) fn scan_segment(file: &dyn DiskFile, order: &ScanTarget<'_>) -> io::Result<SegmentScan> {
    scan_segment_throttled(file, order, |_| Ok(()), |_, _| {})
}

/// As [`scan_segment`]. `pace` is told how many bytes are about to be read, and may wait or end the scan. A search through corrupt
/// bytes is charged afterwards. `visit` gets each valid batch and its byte position.
pub(crate) fn scan_segment_throttled<E: From<io::Error>>(
    file: &dyn DiskFile,
    order: &ScanTarget<'_>,
    mut pace: impl FnMut(u64) -> Result<(), E>,
    mut visit: impl FnMut(u64, &StampedBatch),
) -> Result<SegmentScan, E> {
    let mut reader = SegmentReader::resume(file, order.group, 0, order.offsets.clone(), 0)?;
    let (file_len, end) = (reader.file_len(), order.offsets.end);
    let bad = |from_byte, to_byte, from_offset, to_offset, found: String| {
        let kind = if from_byte < file_len {
            DamageKind::Bytes
        } else {
            DamageKind::Missing
        };
        let whole =
            BadRange::from_segment_start(order.path, order.offsets.start..to_offset, kind, found);
        Piece::Bad(BadRange {
            from_byte,
            to_byte,
            from_offset,
            ..whole
        })
    };
    let (mut pieces, mut hash) = (Vec::new(), xxh3::hasher());
    let (mut pos, mut offset, mut paced) = (0, order.offsets.start, 0);
    loop {
        while paced <= pos && paced < file_len {
            let bytes = scan_len(paced, file_len) as u64;
            pace(bytes)?;
            paced += bytes;
        }
        if offset >= end {
            break;
        }
        (pos, offset) = match reader.next_batch()? {
            Ok(batch) => {
                hash.write(batch.parts().0);
                hash.write(batch.parts().1);
                visit(pos, &batch);
                push_valid_batch(&mut pieces, pos, &batch);
                (reader.position(), batch.next_offset())
            }
            Err(found) => {
                let damage = reader.skip_damage(found)?;
                let to_byte = damage.to_offset.map(|_| damage.to_byte);
                let to_offset = damage.to_offset.unwrap_or(end);
                pieces.push(bad(pos, to_byte, offset, to_offset, damage.found));
                (to_byte.unwrap_or(file_len), to_offset)
            }
        };
    }
    if order.sealed && pos < file_len {
        let found = format!("{} bytes after the last batch", file_len - pos);
        pieces.push(bad(pos, None, offset, offset, found));
    }
    Ok(SegmentScan {
        pieces,
        xxh3: hash.finish(),
        file_len,
    })
}

fn push_valid_batch(pieces: &mut Vec<Piece>, pos: u64, batch: &StampedBatch) {
    let (to_byte, to_offset) = (pos + batch.len(), batch.next_offset());
    let stamp = batch.base_timestamp();
    match pieces.last_mut() {
        Some(Piece::Good(run)) => {
            (run.to_byte, run.to_offset, run.last_stamp_us) = (to_byte, to_offset, stamp);
            run.batches += 1;
        }
        _ => pieces.push(Piece::Good(GoodRun {
            from_byte: pos,
            to_byte,
            from_offset: batch.base_offset(),
            to_offset,
            batches: 1,
            first_stamp_us: stamp,
            last_stamp_us: stamp,
        })),
    }
}
