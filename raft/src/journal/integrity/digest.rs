//! `NAME.seg.digest`: a sealed segment's length and hash.
//!
//! It detects an older copy or another log's segment, whose own checksums are valid. It is written when the segment is
//! sealed, and removed before the segment changes. An unusable digest is rebuilt once other replicas confirm the segment: see
//! [`super::unverified`].
//!
//! A digest is derived, so it does not outweigh its segment alone. It is dropped if no other replica has the bytes that it
//! describes, and the segment's server times [fit between its neighbours'](fits_in_time).

use std::io;
use std::path::Path;

use imprint_proto::envelope;

use crate::disk::ClusterMark;
use crate::disk::{self, Disk, OpenMode};
use crate::journal::integrity::damage::Sidecar;
use crate::journal::scan::reader::SegmentReader;
use crate::journal::{SegmentDigest, SegmentName};

imprint_proto::envelope! {
    /// The content of a digest file. `group`, `base_offset` and `cluster` reveal a file that was copied from another segment.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct SealedDigest: version 2, compat 0 {
        group: u64,
        base_offset: u64,
        bytes: u64,
        end_offset: u64,
        first_stamp_us: u64,
        last_stamp_us: u64,
        xxh3: u64,
        /// A [`ClusterMark`], set only in the file. 0 if an older release wrote it; those releases accept any cluster's digest.
        #[since(2)]
        cluster: u64 = 0,
    }
}

impl SealedDigest {
    /// Reads a segment's digest. `of` is the expected Raft group, base offset and end offset. `None` if the file is missing,
    /// corrupt, unreadable, or another segment's.
    pub fn read(
        disk: &dyn Disk,
        cluster: ClusterMark,
        segment: &Path,
        of: (u64, u64, u64),
    ) -> io::Result<Option<Self>> {
        let digest = Self::read_any(disk, cluster, segment)?;
        Ok(digest.filter(|d| (d.group, d.base_offset, d.end_offset) == of))
    }

    /// As [`SealedDigest::read`], but checks only that the digest is from this cluster.
    pub fn read_any(
        disk: &dyn Disk,
        cluster: ClusterMark,
        segment: &Path,
    ) -> io::Result<Option<Self>> {
        let path = Sidecar::Digest.path(segment);
        let Some(bytes) = disk::ignore_media_error(disk::read_if_file(disk, &path))?.flatten()
        else {
            return Ok(None);
        };
        let decoded = envelope::decode_checked(bytes);
        let decoded: Option<Self> = decoded
            .map_err(|error| {
                tracing::debug!(path = %path.display(), %error, "a digest can't be read: it will be rebuilt");
            })
            .ok();
        let own = decoded.filter(|digest| cluster.agrees(ClusterMark(digest.cluster)));
        Ok(own.map(Self::without_cluster))
    }

    /// The digest without its cluster id, for comparing with a computed one.
    pub fn without_cluster(self) -> Self {
        Self { cluster: 0, ..self }
    }

    /// Writes the digest beside its segment.
    pub fn write(&self, disk: &dyn Disk, cluster: ClusterMark, segment: &Path) -> io::Result<()> {
        let path = Sidecar::Digest.path(segment);
        let marked = Self {
            cluster: cluster.0,
            ..*self
        };
        disk::replace_file(disk, &path, &[&envelope::encode_checked(&marked)])
    }

    /// The offsets and hash, which are what replicas compare.
    pub fn as_segment_digest(&self) -> SegmentDigest {
        SegmentDigest {
            base_offset: self.base_offset,
            end_offset: self.end_offset,
            xxh3: self.xxh3,
        }
    }
}

/// Whether the batches that `found` describes can be the segment `name` of the log in `dir`. Another cluster's hardly ever can. Any older
/// ones would fit before the log's second segment, so there they must not be older than those of the `stored` digest. Blocks.
pub(crate) fn fits_in_time(
    disk: &dyn Disk,
    dir: &Path,
    name: SegmentName,
    found: &SealedDigest,
    stored: Option<&SealedDigest>,
) -> io::Result<bool> {
    let names = SegmentName::list(disk, dir)?;
    let first_stamp = |name: Option<&SegmentName>| {
        let Some(name) = name else { return Ok(None) };
        let read = disk
            .open(&dir.join(name.file_name()), OpenMode::Read)
            .and_then(|file| SegmentReader::new(&*file, Some(*name), None)?.next_batch());
        let first = disk::ignore_media_error(read)?.and_then(Result::ok);
        io::Result::Ok(first.map(|batch| batch.base_timestamp()))
    };
    let before = first_stamp(names.iter().rfind(|other| **other < name))?;
    let after = first_stamp(names.iter().find(|other| **other > name))?;
    let is_not_older = |stored: &SealedDigest| {
        stored.first_stamp_us <= found.first_stamp_us || stored.last_stamp_us <= found.last_stamp_us
    };
    let follows = before.map_or(stored.is_some_and(is_not_older), |before| {
        before <= found.first_stamp_us
    });
    Ok(follows && after.is_none_or(|after| after >= found.last_stamp_us))
}
