//! The valid prefix of a segment: where it ends, its index, and what comes after it.

use std::cell::Cell;
use std::io;

use bytes::Bytes;
use imprint_proto::batch::{BatchHeader, BatchPrefix, HEADER_LEN, StampedBatch, whole_frames};
use xxhash_rust::xxh3::Xxh3;

use crate::disk::DiskFile;
use crate::journal::index::SegmentIndex;
use crate::journal::integrity::damage::{BadRange, DamageKind};
use crate::journal::position_resolver::batch_index_at;
use crate::journal::scan::reader::SegmentReader;
use crate::journal::segment::{BatchLocation, Segment, SegmentName};
use crate::statelog::{Checkpoint, GroupState};

/// How thoroughly a scan verifies batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanDepth {
    /// Only headers, and that offsets and timestamps are continuous. Enough to find a batch in a file that was synced.
    Headers,
    /// All checksums too, for data that may be torn or corrupt.
    Full,
    /// The same, as if the file ended at this byte.
    FullUpTo(u64),
}

/// A segment's valid prefix, and what follows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ValidPrefix {
    /// The length of the valid prefix in bytes.
    pub end_byte: u64,
    /// The offset after the last valid batch.
    pub next_offset: u64,
    /// The last valid batch.
    pub last: Option<BatchLocation>,
    /// The header of that batch, if the scan read it.
    pub last_header: Option<BatchHeader>,
    /// The index of the valid batches. Extended only by [`ScanDepth::Full`].
    pub index: SegmentIndex,
    pub first_timestamp_us: Option<u64>,
    /// Why the bytes after the valid prefix are invalid; `None` if there are none, or only zeros.
    pub invalid_reason: Option<String>,
    /// Whether the invalid batch was written in full and corrupted later; see [`is_corrupted_after_write`]. Set only by [`ScanDepth::Full`].
    pub corrupted_after_write: bool,
    /// Whether a different batch is in the place of the last synced one. Set only by [`walk_log`].
    pub foreign: bool,
    /// The number of batches that the scan read.
    pub batches: u64,
    /// XXH3-64 of those batches. Computed only by [`ScanDepth::Full`].
    pub xxh3: u64,
    pub file_len: u64,
}

impl ValidPrefix {
    /// The batches that `index` covers.
    pub fn of(index: SegmentIndex) -> Self {
        let known = index.last;
        let last = (known.end_pos > 0).then(|| BatchLocation {
            index: known.next_index - 1,
            offset: known.last_offset,
            pos: known.last_pos,
            timestamp_us: known.last_timestamp_us,
        });
        Self {
            end_byte: known.end_pos,
            next_offset: known.end_offset,
            last,
            first_timestamp_us: last.map(|_| known.first_timestamp_us),
            index,
            ..Self::default()
        }
    }

    /// The range from the end of the valid prefix to `to_offset`.
    pub fn bad_range(&self, segment: &Segment, to_offset: u64) -> BadRange {
        let (kind, found) = match &self.invalid_reason {
            Some(found) => (DamageKind::Bytes, found.clone()),
            None => (DamageKind::Missing, "the batches end".to_owned()),
        };
        BadRange {
            from_byte: self.end_byte,
            from_offset: self.next_offset,
            ..BadRange::from_segment_start(
                segment.path(),
                segment.name.base_offset..to_offset,
                kind,
                found,
            )
        }
    }
}

/// Scans the batches after those in `known`, up to the first invalid one. `index_of` gets each batch's lowest possible Raft index and
/// its prefix, and returns the actual index, or an error that ends the scan.
pub fn walk_segment(
    file: &dyn DiskFile,
    group: u64,
    known: SegmentIndex,
    check: ScanDepth,
    mut index_of: impl FnMut(u64, &BatchPrefix) -> Result<u64, String>,
) -> io::Result<ValidPrefix> {
    let mut reader = SegmentReader::after(file, group, &known.last)?;
    if let ScanDepth::FullUpTo(end) = check {
        reader.end_at(end);
    }
    let (mut hash, file_len, mut from) = (Xxh3::new(), reader.file_len(), known.last.next_index);
    let mut walked = ValidPrefix {
        file_len,
        ..ValidPrefix::of(known)
    };
    walked.invalid_reason = loop {
        let next = match check {
            ScanDepth::Headers => reader.next_header()?.map(|prefix| (prefix, None)),
            _ => reader.next_batch()?.map(|it| (*it.prefix(), Some(it))),
        };
        let (prefix, batch) = match next {
            Ok(next) => next,
            Err(_) if reader.window.is_zero(walked.end_byte, file_len)? => break None,
            Err(found) => {
                let place = (walked.end_byte, walked.next_offset);
                walked.corrupted_after_write = check == ScanDepth::Full
                    && is_corrupted_after_write(&mut reader, group, place)?;
                break Some(found);
            }
        };
        let index = match index_of(from, &prefix) {
            Ok(index) => index,
            Err(found) => break Some(found),
        };
        extend_prefix(&mut walked, index, &prefix);
        if let Some(batch) = batch {
            hash.update(batch.parts().0);
            hash.update(batch.parts().1);
            walked.index.push(index, &batch);
        }
        from = index + 1;
    };
    walked.xxh3 = hash.digest();
    Ok(walked)
}

/// Walks a segment and compares it with the state log: its control entries, and its hash of the last synced batch. The active
/// segment has no digest, so only that hash distinguishes it from an older copy or another log's segment.
pub fn walk_log(
    file: &dyn DiskFile,
    group: u64,
    known: SegmentIndex,
    kept: &GroupState,
    check: ScanDepth,
) -> io::Result<ValidPrefix> {
    let (synced, mut foreign) = (kept.marks.synced_offset, false);
    let walked = walk_segment(file, group, known.clone(), check, |from, prefix| {
        let header = prefix.header();
        if header.base_offset < synced && prefix.next_offset() >= synced {
            let found = hash_of_header(&header.encode());
            foreign = kept.marks.last_header.is_some_and(|hash| hash != found)
                && !header.may_be_stand_in();
        }
        batch_index_at(&kept.controls, from, header.base_offset)
    })?;
    if foreign && check == ScanDepth::Headers {
        // A corrupt span or header looks the same. That costs one batch, and a foreign segment all of them.
        return walk_log(file, group, known, kept, ScanDepth::Full);
    }
    Ok(ValidPrefix { foreign, ..walked })
}

/// Walks the batches that begin below `offset`: finds the byte and the index at which to truncate.
///
/// A corrupt span could put that byte among the batches that are to be kept. So headers are enough only if the last one ends
/// at `offset`, and the batch at `offset` follows it. Otherwise the checksums decide.
pub fn walk_below(
    file: &dyn DiskFile,
    group: u64,
    name: SegmentName,
    kept: &GroupState,
    offset: u64,
) -> io::Result<ValidPrefix> {
    let reached = Cell::new(false);
    let walk = |depth| {
        walk_segment(
            file,
            group,
            SegmentIndex::new(name),
            depth,
            |from, prefix| {
                let header = prefix.header();
                if header.base_offset >= offset {
                    reached.set(true);
                    return Err("after the truncation point".to_owned());
                }
                batch_index_at(&kept.controls, from, header.base_offset)
            },
        )
    };
    let walked = walk(ScanDepth::Headers)?;
    if walked.next_offset == offset && reached.get() {
        return Ok(walked);
    }
    walk(ScanDepth::Full)
}

/// Computes [`ValidPrefix::foreign`] from the hash of the last synced batch alone, ignoring control entries.
pub fn is_foreign(
    file: &dyn DiskFile,
    group: u64,
    name: SegmentName,
    marks: Checkpoint,
) -> io::Result<bool> {
    let kept = GroupState {
        marks,
        ..GroupState::default()
    };
    // Checksums are verified too, so that a batch with a changed header counts as corrupt, not as foreign.
    let walk = || walk_log(file, group, SegmentIndex::new(name), &kept, ScanDepth::Full);
    Ok(marks.last_header.is_some() && walk()?.foreign)
}

fn extend_prefix(walked: &mut ValidPrefix, index: u64, prefix: &BatchPrefix) {
    let header = prefix.header();
    let spot = BatchLocation {
        index,
        offset: header.base_offset,
        pos: walked.end_byte,
        timestamp_us: header.base_timestamp,
    };
    walked.first_timestamp_us.get_or_insert(spot.timestamp_us);
    walked.end_byte += header.batch_length;
    walked.next_offset = prefix.next_offset();
    walked.last = Some(spot);
    walked.last_header = Some(*header);
    walked.batches += 1;
}

/// The hash by which the state log identifies the last synced batch. The header is enough, since its checksum covers the
/// frames.
pub fn hash_of_header(header: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&header[..HEADER_LEN.min(header.len())])
}

/// The smallest unit that a disk writes atomically, in bytes. Larger sector sizes are multiples of it.
const SECTOR_BYTES: u64 = 512;

/// The length of a batch header's fields. The rest of the header is zeros.
const HEADER_FIELDS_LEN: u64 = 52;

/// A batch that ends in this many zeros counts as unfinished even if they fill no sector: not every file system tears writes at
/// sector boundaries.
const TORN_WRITE_TRAILING_ZEROS: usize = 16;

/// The offset below which a corrupt segment may have lost acknowledged batches. That is `known`, unless later batches were corrupted
/// after their write too: the recorded synced offset lags, so a crash leaves the last ones above it.
pub fn end_of_corruption(
    file: &dyn DiskFile,
    group: u64,
    walked: &ValidPrefix,
    known: u64,
) -> io::Result<u64> {
    let stamp = walked.last.map_or(0, |last| last.timestamp_us);
    let reader_at =
        |(pos, offset)| SegmentReader::resume(file, group, pos, offset..u64::MAX, stamp);
    let (mut reader, mut end) = (reader_at((walked.end_byte, walked.next_offset))?, known);
    // After the last valid batch, only headers tell where the next one begins.
    let mut follows_headers = false;
    loop {
        let place = (reader.position(), reader.next_offset().unwrap_or(end));
        let is_last = follows_headers && reader.next_header()?.is_err();
        if is_last {
            // After a damaged length, this is the middle of a batch.
            let header = BatchHeader::decode(reader.window.get(place.0, HEADER_LEN, 0)?);
            let is_own = |it: BatchHeader| {
                it.base_offset == place.1 || it.partition_id == group && group != 0
            };
            if !header.is_ok_and(is_own) {
                return Ok(end);
            }
        } else if !follows_headers {
            let Err(found) = reader.next_batch()? else {
                continue;
            };
            if reader.skip_damage(found)?.to_offset.is_none() {
                (reader, follows_headers) = (reader_at(place)?, true);
            }
        }
        if place.1 >= end {
            if !is_corrupted_after_write(&mut reader, group, place)? {
                return Ok(end);
            }
            end = place.1.saturating_add(1);
        }
        if is_last {
            return Ok(end);
        }
    }
}

/// Whether the invalid bytes at `pos`, where the batch of `offset` belongs, are corruption, which may have hit an acknowledged batch,
/// and not a torn write.
///
/// A batch's space holds zeros until it is written. A power loss leaves each sector either old or new, and a killed process
/// leaves whole pages. So the bytes are corruption if:
/// * every sector of the batch, and its end, has a nonzero byte; or
/// * all the frames that the header counts are intact, whatever length it states; or
/// * they begin with neither zeros nor a batch of this log.
///
/// A corrupt batch that contains runs of zeros may be mistaken for a torn write, but never the reverse.
fn is_corrupted_after_write(
    reader: &mut SegmentReader<'_>,
    group: u64,
    (pos, offset): (u64, u64),
) -> io::Result<bool> {
    let (file_len, window) = (reader.file_len(), &mut reader.window);
    let front = window.get(pos, HEADER_LEN, HEADER_LEN)?;
    let Ok(header) = BatchHeader::decode(front) else {
        return Ok(false);
    };
    // A flipped bit in the zeros after the last batch.
    if front[..HEADER_LEN]
        .iter()
        .filter(|byte| **byte != 0)
        .count()
        == 1
    {
        return Ok(false);
    }
    // If either field matches, this was a batch of this log at this position.
    let is_own = header.partition_id == group || header.base_offset == offset;
    let (len, has_length) = match BatchHeader::decode_checked(front) {
        Ok(header) => (header.batch_length.min(file_len - pos), true),
        Err(_) => (HEADER_FIELDS_LEN, false),
    };
    let bytes = window.get(pos, usize::try_from(len).map_err(io::Error::other)?, 0)?;
    // An intact batch in the wrong place is an old one or another partition's, and does not count as corruption.
    let is_whole = StampedBatch::verify(Bytes::copy_from_slice(bytes), header.partition_id).is_ok();
    if has_length && is_own && !is_whole {
        let blob = bytes.get(HEADER_LEN..).unwrap_or_default();
        if whole_frames(blob, header.message_count).is_some() {
            // All frames are intact, so this is corruption unless the header's first sector was never written. Its zeros would
            // pass `is_own` for group 0 or offset 0.
            let in_first_sector = HEADER_FIELDS_LEN.min(SECTOR_BYTES - pos % SECTOR_BYTES) as usize;
            return Ok(bytes[..in_first_sector].iter().any(|byte| *byte != 0));
        }
        if header.batch_length > file_len - pos {
            return Ok(false);
        }
    }
    let bytes = match is_own {
        true => bytes,
        false => &bytes[..bytes.len().min(HEADER_FIELDS_LEN as usize)],
    };
    let end = &bytes[bytes.len().saturating_sub(TORN_WRITE_TRAILING_ZEROS)..];
    let has_end = end.iter().any(|byte| *byte != 0);
    Ok(!is_whole && has_end && no_sector_is_zero(bytes, pos))
}

/// Whether no sector of these bytes, which lie at `pos` of their file, is all zeros.
fn no_sector_is_zero(bytes: &[u8], pos: u64) -> bool {
    let first = usize::try_from(SECTOR_BYTES - pos % SECTOR_BYTES).unwrap_or(0);
    let (first, others) = bytes.split_at(first.min(bytes.len()));
    let mut sectors = std::iter::once(first).chain(others.chunks(SECTOR_BYTES as usize));
    sectors.all(|sector| sector.iter().any(|byte| *byte != 0))
}
