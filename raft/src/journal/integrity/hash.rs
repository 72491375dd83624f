//! Hashes a log's segments, so that replicas can be compared.

use std::io;
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use crate::journal::segment::Segment;
use crate::journal::{CheckError, Journal, ReadError};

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
        loop {
            let begin = self.first_retained_index();
            match self.digest_from(begin, upto_offset) {
                // Trimmed while it was read.
                Err(_) if self.is_trimmed_index(begin) => {}
                digest => return digest,
            }
        }
    }

    /// Hashes the segments from `first_index` on. Earlier ones are trimmed and await deletion, so damage in them does not
    /// matter.
    fn digest_from(
        self: &Arc<Self>,
        first_index: u64,
        upto_offset: u64,
    ) -> Result<GroupDigest, ReadError> {
        let (segments, base_offset, cuts) = {
            let inner = self.inner.lock();
            if upto_offset > inner.metadata.pointers.synced_offset().get() {
                let what = format!("offset {upto_offset} is not synced yet");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, what).into());
            }
            let wanted = inner.metadata.segments.iter().filter(|segment| {
                segment.name.first_index >= first_index && segment.name.base_offset < upto_offset
            });
            let segments: Vec<_> = wanted
                .map(|s| (Arc::clone(s), inner.metadata.end_offset_of(s)))
                .collect();
            let base = segments
                .first()
                .map_or(upto_offset, |(segment, _)| segment.name.base_offset);
            (segments, base, inner.metadata.truncation_count)
        };
        let mut whole = Xxh3::new();
        let mut digests = Vec::with_capacity(segments.len());
        let mut segment_bytes = Vec::with_capacity(segments.len());
        for (segment, end) in segments {
            let end_offset = end.min(upto_offset);
            let sealed = segment.with(|body| body.sealed);
            if !sealed {
                self.verify_active_segment(&segment, cuts)?;
            }
            let whole_segment = end_offset == end && sealed;
            let len = if whole_segment {
                segment.len()
            } else {
                let last = self.locate_offset(&segment, end_offset - 1);
                self.mark_damage_on_error(&segment, cuts, last)?.end()
            };
            let mut own = Xxh3::new();
            let hashed = self.hash_segment(&segment, len, &mut [&mut whole, &mut own]);
            self.mark_damage_on_error(&segment, cuts, hashed.map_err(ReadError::Io))?;
            let found = SegmentDigest {
                base_offset: segment.name.base_offset,
                end_offset,
                xxh3: own.digest(),
            };
            if whole_segment {
                self.compare_with_digest_file(&found)?;
            }
            digests.push(found);
            segment_bytes.push(len);
        }
        Ok(GroupDigest {
            base_offset,
            end_offset: upto_offset,
            xxh3: whole.digest(),
            segments: digests,
            segment_bytes,
        })
    }

    /// Checks a sealed segment in full if `found` differs from its digest file or there is none, so that any damage is marked
    /// and repaired.
    fn compare_with_digest_file(&self, found: &SegmentDigest) -> Result<(), ReadError> {
        if self.known_digest(found.base_offset).as_ref() == Some(found) {
            return Ok(());
        }
        match self.check_segment(found.base_offset, &mut |_| true) {
            Ok(checked) => match checked.damage.into_iter().next() {
                Some(range) => Err(ReadError::Corrupt(range)),
                None => Ok(()),
            },
            Err(CheckError::Io(error)) => Err(error.into()),
            // The segment was trimmed or truncated meanwhile.
            Err(_) => Ok(()),
        }
    }

    fn hash_segment(
        &self,
        segment: &Arc<Segment>,
        len: u64,
        into: &mut [&mut Xxh3],
    ) -> io::Result<()> {
        let file = self.open_for_read(segment)?;
        let mut buf = vec![0; 256 << 10];
        let mut pos = 0;
        while pos < len {
            self.owner.check_wanted()?;
            let want = buf
                .len()
                .min(usize::try_from(len - pos).unwrap_or(buf.len()));
            crate::disk::read_exact_at(file.as_ref(), &mut buf[..want], pos)?;
            into.iter_mut().for_each(|hash| hash.update(&buf[..want]));
            pos += want as u64;
        }
        Ok(())
    }
}
