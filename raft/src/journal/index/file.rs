//! Searches and writes the file of a segment's index.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::batch::HEADER_LEN;
use imprint_proto::envelope::{self, CHECKED_HEADER_LEN};

use super::{IndexRecord, SegmentIndex};
use crate::disk::{ClusterMark, Disk, DiskFile, OpenMode, is_out_of_descriptors};
use crate::journal::integrity::damage::Sidecar;
use crate::journal::scan::valid_prefix::hash_of_header;
use crate::journal::segment::{Segment, SegmentName};
use crate::statelog::Control;

/// The size of a stored [`IndexRecord`].
pub(super) const RECORD_BYTES: usize = CHECKED_HEADER_LEN + 16 * 8 + 1;
/// Records read at a time: about a page.
const WINDOW_RECORDS: usize = 32;

/// The term of the entry with this Raft index in the segment `name`. It can be a control entry, where a stale record had a batch.
pub(in crate::journal) fn term_in(
    controls: &BTreeMap<u64, Control>,
    name: SegmentName,
    index: u64,
) -> u64 {
    let newest = controls.range(..=index).next_back();
    newest.map_or(name.term, |(_, control)| control.term.max(name.term))
}

/// Whether `segment` has the batch with the header hash `header` at byte `pos`.
pub(in crate::journal) fn has_header(segment: &dyn DiskFile, pos: u64, header: u64) -> bool {
    let found = segment.read_to_vec(HEADER_LEN, pos);
    found.is_ok_and(|found| hash_of_header(&found) == header)
}

/// Why an index gives no answer.
#[derive(Debug)]
pub(in crate::journal) enum NoAnswer {
    /// It is missing, damaged, stale or foreign.
    Unusable,
    /// An error that says nothing about the index, such as a lack of file descriptors.
    Io(io::Error),
}

/// One segment's index file.
///
/// A record's tag is a hash of the cluster, the Raft group, the segment's name, the record's number and the term of its last batch.
/// Logs with the same term at one index are equal up to there, so a record with the right tag describes this log, and one from before
/// a truncation has another tag.
pub(in crate::journal) struct IndexFile<'a> {
    pub disk: &'a dyn Disk,
    pub cluster: ClusterMark,
    pub group: u64,
    pub segment: &'a Segment,
    /// The term of the entry with a Raft index.
    pub term_of: Box<dyn Fn(u64) -> u64 + 'a>,
}

impl IndexFile<'_> {
    pub fn path(&self) -> PathBuf {
        Sidecar::Index.path(&self.segment.path)
    }

    fn tag(&self, number: usize, record: &IndexRecord) -> u64 {
        let name = self.segment.name;
        let place = [
            self.cluster.0,
            self.group,
            name.base_offset,
            name.first_index,
            name.term,
            number as u64,
            (self.term_of)(record.next_index.saturating_sub(1)),
        ];
        xxhash_rust::xxh3::xxh3_64(place.map(u64::to_le_bytes).as_flattened())
    }

    /// The unsaved records, as they are stored.
    pub fn encode(&self, index: &SegmentIndex) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(index.unsaved.len() * RECORD_BYTES);
        for (number, record) in (index.saved..).zip(&index.unsaved) {
            let tag = self.tag(number, record);
            bytes.extend(envelope::encode_checked(&IndexRecord { tag, ..*record }));
        }
        assert_eq!(bytes.len(), index.unsaved.len() * RECORD_BYTES);
        bytes
    }

    /// Writes the unsaved records after the saved ones, and ends the file there. Does not sync.
    pub fn append(&self, index: &SegmentIndex) -> io::Result<()> {
        let mode = match index.saved {
            0 => OpenMode::Truncate,
            _ => OpenMode::Write,
        };
        let file = self.disk.open(&self.path(), mode)?;
        let (bytes, pos) = (self.encode(index), (index.saved * RECORD_BYTES) as u64);
        file.write_all_at(&[&bytes], pos)?;
        let end = pos + bytes.len() as u64;
        match file.len()? > end {
            true => file.set_len(end),
            false => Ok(()),
        }
    }

    /// Durably removes all but the first `records`.
    pub fn truncate(&self, records: usize) -> io::Result<()> {
        let file = self.disk.open(&self.path(), OpenMode::Write)?;
        file.set_len((records * RECORD_BYTES) as u64)?;
        file.sync_all()
    }

    /// The stored index up to its last valid record that ends at or before `offset`, if `segment` has that record's batch.
    pub fn load(&self, segment: &dyn DiskFile, offset: u64) -> Result<SegmentIndex, NoAnswer> {
        let file = self.open()?;
        let len = file.len().map_err(|_| NoAnswer::Unusable)?;
        let count = usize::try_from(len).unwrap_or(0) / RECORD_BYTES;
        let mut reader = IndexReader::new(self, count, None);
        reader.open = Some(file);
        // The end of the file was not synced, so invalid records there are no reason to give up the others.
        let saved = reader.search(|record| record.end_offset.into(), offset.into(), true)?;
        let last = reader.get(saved.checked_sub(1).ok_or(NoAnswer::Unusable)?)?;
        let is_whole = segment.len().is_ok_and(|len| last.end_pos <= len);
        match is_whole && has_header(segment, last.last_pos, last.last_header) {
            true => Ok(SegmentIndex::after(saved, last)),
            false => Err(NoAnswer::Unusable),
        }
    }

    /// The stored records up to the first invalid one, whatever the segment holds now.
    pub fn valid_records(&self) -> Vec<IndexRecord> {
        let len = self.disk.file_len(&self.path()).unwrap_or(0);
        let count = usize::try_from(len).unwrap_or(0) / RECORD_BYTES;
        let mut reader = IndexReader::new(self, count, None);
        Vec::from_iter((0..count).map_while(|number| reader.get(number).ok()))
    }

    fn open(&self) -> Result<Arc<dyn DiskFile>, NoAnswer> {
        let opened = self.disk.open(&self.path(), OpenMode::Read);
        opened.map_err(|error| match is_out_of_descriptors(&error) {
            true => NoAnswer::Io(error),
            false => NoAnswer::Unusable,
        })
    }
}

/// Reads the records of one index by number, from its file and from memory. Checks each stored record that it uses.
pub(in crate::journal) struct IndexReader<'a> {
    file: &'a IndexFile<'a>,
    saved: usize,
    in_memory: Option<&'a SegmentIndex>,
    open: Option<Arc<dyn DiskFile>>,
    /// The numbers and bytes of the records that were read last.
    window: (Range<usize>, Bytes),
    /// Every search starts with this record.
    last_saved: Option<IndexRecord>,
}

impl<'a> IndexReader<'a> {
    pub fn new(file: &'a IndexFile<'a>, saved: usize, in_memory: Option<&'a SegmentIndex>) -> Self {
        Self {
            file,
            saved,
            in_memory,
            open: None,
            window: Default::default(),
            last_saved: None,
        }
    }

    /// The number of records.
    pub fn len(&self) -> usize {
        let in_memory =
            |index: &SegmentIndex| index.unsaved.len() + usize::from(index.open_record().is_some());
        self.saved + self.in_memory.map_or(0, in_memory)
    }

    /// Whether this record comes from the file.
    pub fn is_saved(&self, number: usize) -> bool {
        number < self.saved
    }

    /// The record that describes the segment after its first `blocks`.
    pub fn after(&mut self, blocks: usize) -> Result<IndexRecord, NoAnswer> {
        match blocks.checked_sub(1) {
            Some(number) => self.get(number),
            None => Ok(IndexRecord::start_of(self.file.segment.name)),
        }
    }

    /// A block's record, and the one before it. They must adjoin: a segment that was sealed and then truncated has had other blocks,
    /// whose records are valid too.
    pub fn block(&mut self, number: usize) -> Result<[IndexRecord; 2], NoAnswer> {
        let (before, record) = (self.after(number)?, self.get(number)?);
        match before.end_pos == record.start_pos {
            true => Ok([before, record]),
            false => Err(NoAnswer::Unusable),
        }
    }

    pub fn get(&mut self, number: usize) -> Result<IndexRecord, NoAnswer> {
        assert!(number < self.len());
        if let Some(index) = self.in_memory.filter(|_| number >= self.saved) {
            let record = index.unsaved.get(number - self.saved);
            return Ok(*record.unwrap_or(&index.last));
        }
        let is_last = number + 1 == self.saved;
        if let Some(record) = self.last_saved.filter(|_| is_last) {
            return Ok(record);
        }
        if !self.window.0.contains(&number) {
            self.read_around(number)?;
        }
        let (numbers, bytes) = &self.window;
        let from = (number - numbers.start) * RECORD_BYTES;
        let stored = bytes.get(from..from + RECORD_BYTES);
        let record = stored
            .and_then(|stored| envelope::decode_checked(bytes.slice_ref(stored)).ok())
            .filter(|record: &IndexRecord| record.tag == self.file.tag(number, record))
            .ok_or(NoAnswer::Unusable)?;
        if is_last {
            self.last_saved = Some(record);
        }
        Ok(record)
    }

    fn read_around(&mut self, number: usize) -> Result<(), NoAnswer> {
        let file = match &self.open {
            Some(file) => file,
            None => self.open.insert(self.file.open()?),
        };
        let end = (number + WINDOW_RECORDS / 2).max(WINDOW_RECORDS);
        let end = end.min(self.saved);
        let numbers = end.saturating_sub(WINDOW_RECORDS)..end;
        let pos = (numbers.start * RECORD_BYTES) as u64;
        let read = file.read_to_vec(numbers.len() * RECORD_BYTES, pos);
        self.window = (numbers, read.map_err(|_| NoAnswer::Unusable)?.into());
        Ok(())
    }

    /// The number of records whose `key`, which never falls, is at most `limit`.
    pub fn count_upto(
        &mut self,
        key: fn(&IndexRecord) -> i128,
        limit: i128,
    ) -> Result<usize, NoAnswer> {
        self.search(key, limit, false)
    }

    /// Keys mostly rise evenly, so interpolation usually takes two reads. Bisection bounds the other cases.
    fn search(
        &mut self,
        key: fn(&IndexRecord) -> i128,
        limit: i128,
        invalid_is_above: bool,
    ) -> Result<usize, NoAnswer> {
        let (mut low, mut high) = (0, self.len());
        let (mut low_key, mut high_key, mut guesses) = (None::<i128>, None::<i128>, 0);
        while low < high {
            let read = low.max(self.window.0.start)..high.min(self.window.0.end);
            let probe = if high > self.saved {
                low.max(self.saved).midpoint(high)
            } else if high == self.saved {
                high - 1
            } else if !read.is_empty() {
                read.start.midpoint(read.end)
            } else {
                guesses += 1;
                match low_key.zip(high_key) {
                    Some((from, to)) if from < to && (guesses <= 2 || guesses % 2 == 0) => {
                        let ahead = (limit - from).max(0) * (high - low) as i128 / (to - from);
                        (low + ahead as usize).min(high - 1)
                    }
                    _ => low.midpoint(high),
                }
            };
            match self.get(probe) {
                Ok(record) if key(&record) <= limit => {
                    (low, low_key) = (probe + 1, Some(key(&record)));
                }
                Ok(record) => {
                    let start = IndexRecord {
                        last_timestamp_us: record.first_timestamp_us,
                        max_time_ms: (record.first_timestamp_us / 1_000) as i64,
                        ..IndexRecord::start_of(self.file.segment.name)
                    };
                    low_key.get_or_insert(key(&start));
                    (high, high_key) = (probe, Some(key(&record)));
                }
                Err(NoAnswer::Unusable) if invalid_is_above => (high, high_key) = (probe, None),
                Err(other) => return Err(other),
            }
        }
        Ok(low)
    }
}
