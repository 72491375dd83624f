//! Hashes a log's segments, so that replicas can be compared.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use xxhash_rust::xxh3::Xxh3;

use crate::journal::segment::Segment;
use crate::journal::{CheckError, Journal, ReadError};
use crate::throttle::{Throttle, Unthrottled};

const READ_BYTES: u64 = 256 << 10;
/// A segment of up to this size is taken to be in the page cache after it was read.
const MAX_CACHED_BYTES: u64 = 256 << 20;
/// The longest uninterrupted sleep of a job, so that it does not delay its replica's close.
const MAX_SLEEP: Duration = Duration::from_millis(20);

/// XXH3-64 over one segment's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentDigest {
    pub base_offset: u64,
    /// The offset after the last hashed message.
    pub end_offset: u64,
    pub xxh3: u64,
}

/// XXH3-64 over a log's bytes, starting at the segment that holds the log start offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDigest {
    pub base_offset: u64,
    /// The offset after the last hashed message.
    pub end_offset: u64,
    /// The hash of all segments together.
    pub xxh3: u64,
    /// The hash of each segment.
    pub segments: Vec<SegmentDigest>,
    /// The number of bytes hashed in each of `segments`.
    pub segment_bytes: Vec<u64>,
}

impl Journal {
    /// Hashes the retained segments up to `upto_offset`, which must be synced. Blocks; reads all of them.
    pub fn digest(self: &Arc<Self>, upto_offset: u64) -> Result<GroupDigest, ReadError> {
        self.digest_throttled(upto_offset, &Unthrottled)
    }

    /// As [`Journal::digest`]. This may take hours, during which the log is appended to, trimmed and repaired.
    pub fn digest_throttled(
        self: &Arc<Self>,
        upto_offset: u64,
        throttle: &dyn Throttle,
    ) -> Result<GroupDigest, ReadError> {
        loop {
            if let Some(digest) = self.digest_retained(upto_offset, throttle)? {
                return Ok(digest);
            }
        }
    }

    /// Charges a read, and pauses. False if the job must stop: its caller has gone, or the replica is closing. Blocks.
    pub(crate) fn pace(&self, throttle: &dyn Throttle, bytes: u64) -> bool {
        let is_wanted = || throttle.is_wanted() && self.owner.check_wanted().is_ok();
        let mut left = throttle.charge(bytes);
        while is_wanted() && !left.is_zero() {
            let some = left.min(MAX_SLEEP);
            self.io.offload.pause(some);
            left -= some;
        }
        is_wanted()
    }

    /// `None` if a trim overtook the reading, so that nothing that was hashed is retained.
    fn digest_retained(
        self: &Arc<Self>,
        upto_offset: u64,
        throttle: &dyn Throttle,
    ) -> Result<Option<GroupDigest>, ReadError> {
        // Earlier segments are trimmed and await deletion, so damage in them does not matter.
        let first_index = self.first_retained_index();
        let names =
            {
                let inner = self.inner.lock();
                if upto_offset > inner.metadata.pointers.synced_offset().get() {
                    let what = format!("offset {upto_offset} is not synced yet");
                    return Err(io::Error::new(io::ErrorKind::InvalidInput, what).into());
                }
                let names = inner.metadata.segments.iter().map(|segment| segment.name);
                Vec::from_iter(names.filter(|name| {
                    name.first_index >= first_index && name.base_offset < upto_offset
                }))
            };
        let (mut whole, mut segments, mut segment_bytes) = (Xxh3::new(), Vec::new(), Vec::new());
        for name in &names {
            match self.digest_segment(name.base_offset, upto_offset, &mut whole, throttle) {
                Ok((digest, bytes)) => {
                    segments.push(digest);
                    segment_bytes.push(bytes);
                }
                Err(_) if self.is_trimmed_index(name.first_index) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(GroupDigest {
            base_offset: names.first().map_or(upto_offset, |name| name.base_offset),
            end_offset: upto_offset,
            xxh3: whole.digest(),
            segments,
            segment_bytes,
        }))
    }

    /// Hashes one segment as it is now, also into `whole`. Returns its digest and the number of bytes hashed.
    fn digest_segment(
        self: &Arc<Self>,
        base_offset: u64,
        upto_offset: u64,
        whole: &mut Xxh3,
        throttle: &dyn Throttle,
    ) -> Result<(SegmentDigest, u64), ReadError> {
        let (segment, sealed, end, cuts) = {
            let shape = &self.inner.lock().metadata;
            let segment = shape.segment_by_offset(base_offset);
            let segment = segment.filter(|segment| segment.name.base_offset == base_offset);
            let segment =
                segment.ok_or_else(|| io::Error::other(CheckError::NoSegment(base_offset)))?;
            let (sealed, end) = (
                segment.with(|body| body.sealed),
                shape.end_offset_of(&segment),
            );
            (segment, sealed, end, shape.truncation_count)
        };
        let (end_offset, is_whole) = (end.min(upto_offset), sealed && end <= upto_offset);
        let len = match is_whole {
            true => Ok(segment.len()),
            false => self
                .locate_offset(&segment, end_offset - 1)
                .map(|last| last.end()),
        };
        let mut own = Xxh3::new();
        let hashed = len.and_then(|len| {
            self.hash_segment(&segment, len, &mut [whole, &mut own], throttle)?;
            Ok(len)
        });
        // After the throttled read, so that it finds the bytes in the page cache. Before any damage is marked: it may mend that.
        if !sealed {
            let is_cached = segment.len() <= MAX_CACHED_BYTES;
            let mut pace = |bytes| self.pace(throttle, if is_cached { 0 } else { bytes });
            self.verify_active_segment(&segment, cuts, &mut pace)?;
        }
        let len = self.mark_damage_on_error(&segment, cuts, hashed)?;
        let found = SegmentDigest {
            base_offset,
            end_offset,
            xxh3: own.digest(),
        };
        if is_whole {
            self.compare_with_digest_file(&found, throttle)?;
        }
        Ok((found, len))
    }

    /// Checks a sealed segment in full if `found` differs from its digest file or there is none, so that any damage is marked
    /// and repaired.
    fn compare_with_digest_file(
        &self,
        found: &SegmentDigest,
        throttle: &dyn Throttle,
    ) -> Result<(), ReadError> {
        if self.known_digest(found.base_offset).as_ref() == Some(found) {
            return Ok(());
        }
        match self.check_segment(found.base_offset, &mut |bytes| self.pace(throttle, bytes)) {
            Ok(checked) => match checked.damage.into_iter().next() {
                Some(range) => Err(ReadError::Corrupt(range)),
                None => Ok(()),
            },
            Err(CheckError::Io(error)) => Err(error.into()),
            Err(CheckError::Stopped) => Err(stopped().into()),
            // The segment was trimmed or truncated meanwhile.
            Err(_) => Ok(()),
        }
    }

    fn hash_segment(
        &self,
        segment: &Arc<Segment>,
        len: u64,
        into: &mut [&mut Xxh3],
        throttle: &dyn Throttle,
    ) -> io::Result<()> {
        let file = self.open_for_read(segment)?;
        let mut buf = vec![0; READ_BYTES.min(len) as usize];
        for pos in (0..len).step_by(READ_BYTES as usize) {
            let bytes = READ_BYTES.min(len - pos);
            if !self.pace(throttle, bytes) {
                return Err(stopped());
            }
            let part = &mut buf[..bytes as usize];
            crate::disk::read_exact_at(file.as_ref(), part, pos)?;
            into.iter_mut().for_each(|hash| hash.update(part));
        }
        Ok(())
    }
}

fn stopped() -> io::Error {
    io::Error::new(io::ErrorKind::Interrupted, CheckError::Stopped)
}
