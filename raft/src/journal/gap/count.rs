//! Counts the batches that a damaged range held. Batches don't store their Raft index, so every later index depends on that number.
//!
//! | evidence | tells |
//! |---|---|
//! | a control entry, a record of the segment's index, the next segment's name | how many batches lie before an offset |
//! | lengths in the damaged bytes that lead exactly to the next intact batch | how many are in that range |
//!
//! If neither decides, the number is a guess that agrees with them and with the commit position. Where no index depends on it, it
//! leaves room for markers.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use imprint_proto::batch::{
    BatchHeader, BatchPrefix, FRAME_HEADER_LEN, HEADER_LEN, MAX_SPAN, PREFIX_LEN, whole_frames,
};
use imprint_proto::limits::CEILING_MAX_BATCH_BYTES;

use super::{DamagedSegment, LogFiles, marker_length};
use crate::disk::{DiskFile, ReadAheadBuffer};
use crate::journal::index::IndexRecord;
use crate::journal::repair::RangeEnd;

const MOST_GUESSED_MARKERS: u64 = 64;

/// What the damaged bytes of one range still tell.
#[derive(Debug, Clone)]
pub(super) struct LostBatches {
    pub offsets: Range<u64>,
    pub bytes: Option<u64>,
    /// The length of each batch, if all are known.
    lengths: Option<Vec<u64>>,
}

impl LostBatches {
    /// Without `to_byte`, the range ends the file, and its last batch may reach beyond `offsets`. A batch ends at `synced_offset`.
    pub fn read(
        file: Option<&dyn DiskFile>,
        offsets: Range<u64>,
        from_byte: u64,
        to_byte: Option<u64>,
        synced_offset: u64,
    ) -> io::Result<Self> {
        let mut lost = Self {
            offsets,
            bytes: to_byte.map(|to| to - from_byte),
            lengths: None,
        };
        let Some(file) = file else { return Ok(lost) };
        let mut window = ReadAheadBuffer::new(file);
        window.skips_unreadable = true;
        match to_byte {
            Some(to) => lost.lengths = lengths_between(&mut window, from_byte..to)?,
            None => lost.follow_headers(&mut window, from_byte, synced_offset)?,
        }
        Ok(lost)
    }

    fn follow_headers(
        &mut self,
        window: &mut ReadAheadBuffer<'_>,
        from: u64,
        synced_offset: u64,
    ) -> io::Result<()> {
        let (mut pos, mut offset, mut lengths) = (from, self.offsets.start, Vec::new());
        while offset < self.offsets.end {
            let Ok(prefix) = BatchPrefix::decode_checked(window.get(pos, PREFIX_LEN, 0)?) else {
                return Ok(());
            };
            let header = prefix.header();
            let least_frames = u64::from(header.message_count) * FRAME_HEADER_LEN as u64;
            if header.base_offset != offset || header.blob_length() < least_frames {
                return Ok(());
            }
            lengths.push(header.batch_length);
            pos += header.batch_length;
            // The damage may be in the span.
            offset = match offset < synced_offset {
                true => prefix.next_offset().min(synced_offset),
                false => prefix.next_offset(),
            };
        }
        (self.offsets.end, self.bytes, self.lengths) = (offset, Some(pos - from), Some(lengths));
        Ok(())
    }

    /// The most batches of this length that the range can have held.
    pub fn most_of_length(&self, length: u64) -> u64 {
        let most = match &self.lengths {
            Some(lengths) => lengths.iter().filter(|it| **it == length).count() as u64,
            None => self.bytes.map_or(u64::MAX, |bytes| bytes / length),
        };
        most.min(self.offsets.end - self.offsets.start)
    }
}

/// The lengths of the batches that fill `bytes` exactly, each from its header or else from its frames.
fn lengths_between(
    window: &mut ReadAheadBuffer<'_>,
    bytes: Range<u64>,
) -> io::Result<Option<Vec<u64>>> {
    let (mut pos, mut lengths) = (bytes.start, Vec::new());
    while pos < bytes.end {
        let left = bytes.end - pos;
        let header = BatchHeader::decode(window.get(pos, HEADER_LEN, 0)?).unwrap_or_default();
        let mut length = header.batch_length;
        let is_followed = (PREFIX_LEN as u64..left).contains(&length)
            && follows(&header, window.get(pos + length, HEADER_LEN, 0)?);
        if left < 2 * PREFIX_LEN as u64 {
            length = left;
        } else if length != left && !is_followed {
            let batch = window.get(pos, left.min(CEILING_MAX_BATCH_BYTES) as usize, 0)?;
            let frames = batch.get(HEADER_LEN..).unwrap_or_default();
            match whole_frames(frames, header.message_count) {
                Some(frames @ 1..) => length = (HEADER_LEN + frames) as u64,
                _ => return Ok(None),
            }
        }
        lengths.push(length);
        pos += length;
    }
    Ok(Some(lengths))
}

/// Whether `bytes` begin with the next header, which may be damaged too.
fn follows(header: &BatchHeader, bytes: &[u8]) -> bool {
    let is_next = |next: BatchHeader| {
        let span = next.base_offset.wrapping_sub(header.base_offset);
        next.partition_id == header.partition_id && (1..=MAX_SPAN.into()).contains(&span)
    };
    BatchHeader::decode_checked(bytes).is_ok() || BatchHeader::decode(bytes).is_ok_and(is_next)
}

/// Lost batches with no control entry between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Run {
    offsets: Range<u64>,
    pub batches: u64,
}

impl Run {
    pub fn span(&self) -> u64 {
        self.offsets.end - self.offsets.start
    }

    /// The base offset and span of each stand-in. The first ones get one offset each.
    pub fn spans(&self) -> impl Iterator<Item = (u64, u32)> + use<> {
        let Range { mut start, end } = self.offsets;
        (0..self.batches).rev().map(move |later| {
            let span = (end - start).saturating_sub(later * u64::from(MAX_SPAN));
            let base_offset = start;
            start += span.max(1);
            (base_offset, (start - base_offset) as u32)
        })
    }
}

/// A [`Run`] while it is counted.
struct Part {
    hole: usize,
    run: Run,
    is_counted: bool,
}

/// For each hole, its runs and whether their numbers are certain. `intact` has the base offsets of the segment's other batches.
pub(super) fn count(
    files: &LogFiles<'_>,
    segment: DamagedSegment,
    records: &[IndexRecord],
    intact: &[u64],
    holes: &[LostBatches],
) -> Result<Vec<(Vec<Run>, bool)>, String> {
    let state = files.state;
    let (base, first_index) = (segment.name.base_offset, segment.name.first_index);
    let controls = Vec::from_iter(state.controls.range(first_index..).map(|(index, _)| *index));
    let batches_before = |index: u64| {
        let controls = controls.partition_point(|control| *control < index);
        index.saturating_sub(first_index + controls as u64)
    };
    let places = records.iter().map(|it| (it.end_offset, it.next_index));
    let controls = state.controls.range(first_index..);
    let mut places = BTreeMap::from_iter(places.chain(controls.map(|(at, it)| (it.offset, *at))));
    if let RangeEnd::NextSegment { first_index } = segment.range_end {
        places.split_off(&segment.end_offset);
        places.insert(segment.end_offset, first_index);
    }
    let mut parts = split_holes(holes, &places);
    let intact_before = |offset: u64| intact.partition_point(|at| *at < offset) as u64;
    let (mut rest, mut from) = (&mut parts[..], (base, 0));
    for (offset, index) in places {
        let between = rest.partition_point(|part| part.run.offsets.start < offset);
        let (between, later) = std::mem::take(&mut rest).split_at_mut(between);
        let (all, intact) = (
            batches_before(index),
            intact_before(offset) - intact_before(from.0),
        );
        if !between.is_empty() && !share_out(between, all.saturating_sub(from.1 + intact)) {
            return Err(format!(
                "the batches at offsets {}..{offset} contradict the Raft indexes in the state log",
                from.0
            ));
        }
        (rest, from) = (later, (offset, all));
    }
    for part in rest
        .iter_mut()
        .filter(|part| !part.is_counted && !files.has_peers && state.producers)
    {
        let markers = holes[part.hole]
            .most_of_length(marker_length())
            .min(MOST_GUESSED_MARKERS);
        part.run.batches = part.run.batches.max(part.run.span().min(markers + 1));
    }
    let committed = state.marks.committed.map_or(0, |pos| pos.index + 1);
    let intact = intact.len() as u64 - intact_before(from.0);
    raise_to(
        rest,
        batches_before(committed).saturating_sub(from.1 + intact),
    );
    let of_hole = parts.chunk_by(|one, next| one.hole == next.hole);
    Ok(Vec::from_iter(of_hole.map(|parts| {
        let runs = parts.iter().map(|part| part.run.clone());
        (runs.collect(), parts.iter().all(|part| part.is_counted))
    })))
}

/// Splits the holes at the `places`. A part that is not counted gets the fewest batches that it can have.
fn split_holes(holes: &[LostBatches], places: &BTreeMap<u64, u64>) -> Vec<Part> {
    let mut parts = Vec::new();
    for (hole, lost) in holes.iter().enumerate() {
        let Range { mut start, end } = lost.offsets;
        let inside = places.range(start + 1..end).map(|(offset, _)| *offset);
        for end in inside.chain([end]) {
            let (offsets, span) = (start..end, end - start);
            let least = span.div_ceil(MAX_SPAN.into());
            let lengths = lost.lengths.as_ref().filter(|_| offsets == lost.offsets);
            let counted = lengths.map(|lengths| lengths.len() as u64);
            let counted = counted.filter(|batches| (least..=span).contains(batches));
            let batches = counted.unwrap_or(least);
            parts.push(Part {
                hole,
                run: Run { offsets, batches },
                is_counted: counted.is_some() || span == 1,
            });
            start = end;
        }
    }
    parts
}

/// Gives the parts exactly `batches` together. False if that is impossible.
fn share_out(parts: &mut [Part], batches: u64) -> bool {
    if raise_to(parts, batches) != batches {
        // A length in the damaged bytes was wrong.
        for part in parts.iter_mut() {
            part.run.batches = part.run.span().div_ceil(MAX_SPAN.into());
            part.is_counted = part.run.span() == 1;
        }
    }
    let is_met = raise_to(parts, batches) == batches;
    if parts.iter().filter(|part| !part.is_counted).count() == 1 {
        parts.iter_mut().for_each(|part| part.is_counted = true);
    }
    is_met
}

/// Adds batches to the parts that are not counted, until all have `batches` together or are full. Returns how many they have.
fn raise_to(parts: &mut [Part], batches: u64) -> u64 {
    let mut sum = parts.iter().map(|part| part.run.batches).sum();
    for Part { run, .. } in parts.iter_mut().filter(|part| !part.is_counted) {
        let more = batches.saturating_sub(sum).min(run.span() - run.batches);
        run.batches += more;
        sum += more;
    }
    sum
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use imprint_proto::compaction::empty_batch_like;

    use super::*;
    use crate::disk::{Disk, OpenMode, SimDisk};

    #[test]
    fn a_damaged_span_reaches_no_further_than_the_synced_offset() {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/data")).unwrap();
        let file = disk
            .open(Path::new("/data/segment"), OpenMode::CreateNew)
            .unwrap();
        let batch = empty_batch_like(&BatchHeader::default(), 1 << 24);
        file.write_all_at(&[&batch.to_contiguous()], 0).unwrap();
        let end = |synced| {
            LostBatches::read(Some(&*file), 0..1, 0, None, synced)
                .unwrap()
                .offsets
                .end
        };
        assert_eq!((end(1), end(0)), (1, 1 << 24));
    }
}
