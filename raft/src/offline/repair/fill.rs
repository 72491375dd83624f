//! Repairs segments and history files from a copy of another replica's data directory.
//!
//! Segments have the same boundaries and names on every replica. The copy's batches pass the same [`RepairValidator`] and are written by
//! the same [`Mend`] as those of a peer. Offline there is no majority to compare with afterwards, so the copy must also match the
//! local digest or, without one, every batch that is still valid here. A history file only needs the hash in its name.
//! A dry run does all of these checks.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use imprint_proto::batch::HEADER_LEN;

use super::super::check::kept_state;
use super::super::segment::{Piece, SegmentReader};
use crate::disk::{
    self, ClusterMark, Disk, DiskFile, OpenMode, ReadAheadBuffer, ignore_media_error,
};
use crate::journal::history::{self, FileHash, FileRef};
use crate::journal::integrity::damage::DamageMap;
use crate::journal::position_resolver::PositionResolver;
use crate::journal::quarantine::{Quarantine, QuarantineReason};
use crate::journal::recovery::Recovery;
use crate::journal::repair::validator::RepairValidator;
use crate::journal::repair::{Mend, MendError, OfferError, RangeEnd, RepairBatch, RepairPlan};
use crate::journal::scan::reader::ScanResult;
use crate::journal::scan::valid_prefix::{ScanDepth, is_foreign};
use crate::journal::{SegmentName, group_dir};
use crate::offline::segment::open_completed;
use crate::statelog::{GroupState, NodeState};

/// Whether anything is written.
#[derive(Debug, Clone, Copy)]
pub(super) enum Act<'a> {
    /// A dry run, which assumes that these files have been moved away.
    Look(&'a [&'a Path]),
    /// Segments are replaced on this disk.
    Take(&'a Arc<dyn Disk>),
}

/// Why a segment can't be taken from another directory.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// There is no such directory.
    #[error("{}: no such directory", .0.display())]
    NotThere(PathBuf),
    /// No state log that can be read.
    #[error("{}: no readable state log, so the terms of its entries are unknown", .0.display())]
    NoState(PathBuf),
    /// It knows nothing of the group, or this directory doesn't.
    #[error("{}: Raft group {group} is not in its state log", path.display())]
    NoGroup {
        /// The directory.
        path: PathBuf,
        /// The group.
        group: u64,
    },
    /// It has no such segment.
    #[error("{}: no such segment", .0.display())]
    NoSegment(PathBuf),
    /// It has one that is not what belongs here.
    #[error("{}: {found}", path.display())]
    Other {
        /// The segment.
        path: PathBuf,
        /// Why not.
        found: String,
    },
    /// The disk.
    #[error("{}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What failed.
        source: io::Error,
    },
}

/// A copy of another replica's data directory.
#[derive(Debug)]
pub struct Source {
    data: PathBuf,
    state: NodeState,
}

impl Source {
    /// Reads the other directory's state log.
    pub fn open(disk: &dyn Disk, data: &Path) -> Result<Self, SourceError> {
        let wrap = io_error(data);
        if !disk.exists(data).map_err(wrap)? {
            return Err(SourceError::NotThere(data.to_owned()));
        }
        match kept_state(disk, data).map_err(wrap)? {
            Some(state) => Ok(Self {
                data: data.to_owned(),
                state,
            }),
            None => Err(SourceError::NoState(data.to_owned())),
        }
    }

    /// Repairs the segment that holds `offsets.start`, and those that are missing from there to `offsets.end`. If no local segment
    /// comes after it, everything up to the synced offset is missing. An empty range names the segment that begins there.
    pub(super) fn fill(
        &self,
        disk: &dyn Disk,
        data: &Path,
        group: u64,
        offsets: Range<u64>,
        act: Act<'_>,
    ) -> Result<(), SourceError> {
        let (dir, source) = (group_dir(data, group), group_dir(&self.data, group));
        let state = kept_state(disk, data)
            .map_err(io_error(data))?
            .unwrap_or_default();
        let (kept, marks) = (group_of(&state, data, group)?, DamageMap::default());
        let their_state = group_of(&self.state, &self.data, group)?;
        let log = Recovery::for_offline_tool(disk, &dir, group, kept, &marks, ScanDepth::Full);
        let (own, synced) = local_segments(&log, act).map_err(io_error(&dir))?;
        let theirs = SegmentName::list(disk, &source).map_err(io_error(&source))?;
        let after = |names: &[SegmentName], offset| {
            names.iter().copied().find(|name| name.base_offset > offset)
        };
        let end = after(&own, offsets.start).map_or(offsets.end.max(synced), |_| offsets.end);
        let first = theirs.partition_point(|name| name.base_offset <= offsets.start);
        let mut wanted = theirs[first.saturating_sub(1)..].to_vec();
        wanted.retain(|name| {
            name.base_offset <= offsets.start || name.base_offset < end && !own.contains(name)
        });
        let fits = |first: &SegmentName| !offsets.is_empty() || first.base_offset == offsets.start;
        if !wanted.first().is_some_and(fits) {
            let pattern = format!("{:020}-*.seg", offsets.start);
            return Err(SourceError::NoSegment(source.join(pattern)));
        }
        // Backwards, so that each segment's successor is already in place.
        for name in wanted.into_iter().rev() {
            let own_next = after(&own, name.base_offset);
            let their_next = after(&theirs, name.base_offset)
                .filter(|next| own_next.is_some() || next.base_offset < synced);
            let next = own_next.into_iter().chain(their_next).min();
            let end = next.map_or(synced, |next| next.base_offset);
            let range = RepairValidator::new(
                group,
                name.base_offset..end,
                Some(name.first_index),
                next.map_or(RangeEnd::EndOfLog, RangeEnd::before),
                PositionResolver::new(kept, &[name], end),
            );
            let path = source.join(name.file_name());
            let file = open_completed(disk, &path).map_err(io_error(&path))?;
            let places = PositionResolver::new(their_state, &[name], end);
            let donor = Donor {
                log: &log,
                name,
                path,
                file,
                places,
            };
            if let Some(local) = own.iter().find(|own| own.base_offset == name.base_offset)
                && !own.contains(&name)
            {
                return Err(SourceError::NoSegment(source.join(local.file_name())));
            }
            donor.fill(range, act)?;
        }
        Ok(())
    }

    /// Copies the history file `name`. A damaged one of that name is quarantined.
    pub(super) fn fill_history(
        &self,
        disk: &dyn Disk,
        data: &Path,
        group: u64,
        (name, hash): (&str, FileHash),
        act: Act<'_>,
    ) -> Result<(), SourceError> {
        let history_dir = |data: &Path| group_dir(data, group).join(history::DIR_NAME);
        let (from, dir) = (history_dir(&self.data).join(name), history_dir(data));
        let has_hash = || -> io::Result<bool> {
            let open = disk.open(&from, OpenMode::Read)?;
            let bytes = open.len()?;
            FileRef { hash, bytes }.matches(open.as_ref(), &mut |_| true)
        };
        if !has_hash().map_err(io_error(&from))? {
            let found = "does not have the hash in its name".to_owned();
            return Err(SourceError::Other { path: from, found });
        }
        let (path, new) = (dir.join(name), dir.join(format!("{name}.new")));
        let replace = || -> io::Result<()> {
            disk::remove_if_there(disk, &new)?;
            disk::copy_file(disk, &from, &new)?;
            disk.open(&new, OpenMode::Read)?.sync_all()?;
            if disk.exists(&path)? {
                Quarantine::of(disk, &group_dir(data, group), group)?
                    .move_file(QuarantineReason::Damaged, &path)?;
            }
            disk.rename(&new, &path)?;
            disk.sync_dir(&dir)
        };
        match act {
            Act::Look(_) => Ok(()),
            Act::Take(_) => replace().map_err(io_error(&path)),
        }
    }
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> SourceError + Copy {
    move |source| SourceError::Io {
        path: path.to_owned(),
        source,
    }
}

fn group_of<'a>(
    state: &'a NodeState,
    data: &Path,
    group: u64,
) -> Result<&'a GroupState, SourceError> {
    let path = data.to_owned();
    state
        .groups
        .get(&group)
        .ok_or(SourceError::NoGroup { path, group })
}

/// The local segments, and the offset that the log has to reach.
fn local_segments(log: &Recovery<'_>, act: Act<'_>) -> io::Result<(Vec<SegmentName>, u64)> {
    if !log.disk.exists(log.dir)? {
        return Ok((Vec::new(), log.recovery_point(&[])));
    }
    let mut names = SegmentName::list(log.disk, log.dir)?;
    if let Act::Look(gone) = act {
        names.retain(|name| !gone.contains(&log.dir.join(name.file_name()).as_path()));
    }
    let segments = log.segments_from_names(&names);
    log.load_damaged_ranges(&segments)?;
    Ok((names, log.recovery_point(&segments)))
}

/// One segment of the other directory.
struct Donor<'a> {
    /// The local log.
    log: &'a Recovery<'a>,
    name: SegmentName,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    /// Indexes and terms by the other directory's state log.
    places: PositionResolver,
}

impl Donor<'_> {
    fn refuse(&self, found: impl ToString) -> SourceError {
        SourceError::Other {
            path: self.path.clone(),
            found: found.to_string(),
        }
    }

    fn fill(&self, mut range: RepairValidator, act: Act<'_>) -> Result<(), SourceError> {
        let (end, xxh3) = self.verify(range.clone())?;
        range.end_offset = end;
        let compared = self.compare(&range, xxh3).map_err(io_error(self.log.dir))?;
        let trusted = compared.map_err(|found| self.refuse(found))?;
        let Act::Take(disk) = act else { return Ok(()) };
        let plan = RepairPlan {
            disk: Arc::clone(disk),
            cluster: ClusterMark::default(),
            dir: self.log.dir.into(),
            name: Some(self.name),
            validator: range,
            may_start_before_range: false,
            reuses_old_batches: trusted,
        };
        let failed = |error| match error {
            MendError::Io(error) => io_error(self.log.dir)(error),
            error => self.refuse(error),
        };
        let mut mend = Mend::begin(plan, None).map_err(failed)?;
        self.each_batch(|offered| match mend.wanted() {
            Some(wanted) if wanted.offset == offered.batch.base_offset() => mend.offer(offered),
            _ => Ok(()),
        })?;
        mend.finish().map(drop).map_err(failed)
    }

    /// Offers the segment's valid prefix.
    fn each_batch(
        &self,
        mut offer: impl FnMut(RepairBatch) -> Result<(), OfferError>,
    ) -> Result<(), SourceError> {
        let (wrap, group) = (io_error(&self.path), Some(self.log.group));
        let mut reader = SegmentReader::new(&*self.file, Some(self.name), group).map_err(wrap)?;
        let (mut index, segment_base) = (self.name.first_index, self.name.base_offset);
        while let Ok(batch) = reader.next_batch().map_err(wrap)?
            && let Ok(pos) = self.places.position_of(index, batch.base_offset())
        {
            index = pos.index + 1;
            offer(RepairBatch {
                pos,
                segment_base,
                batch,
            })
            .map_err(|error| self.refuse(error))?;
        }
        Ok(())
    }

    /// Checks that the segment fills the range. Returns the end offset and the hash of the batches that are acceptable.
    fn verify(&self, mut range: RepairValidator) -> Result<(u64, u64), SourceError> {
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        self.each_batch(|offered| match range.check(&offered) {
            // The other log may continue in a term that this one has not seen.
            Err(_) if range.next_offset >= range.end_offset => Ok(()),
            checked => checked.map(|()| {
                hash.update(&offered.batch.to_contiguous());
                range.advance(offered.pos, &offered.batch);
            }),
        })?;
        let (offset, end) = (range.next_offset, range.end_offset);
        if offset < end {
            return Err(self.refuse(format!("valid up to offset {offset}, needed up to {end}")));
        }
        range
            .check_meets_next_segment()
            .map_err(|error| self.refuse(error))?;
        Ok((offset, hash.digest()))
    }

    /// Compares the segment with what is known here. Returns whether the local file's valid batches can be kept.
    fn compare(&self, range: &RepairValidator, xxh3: u64) -> ScanResult<bool> {
        let (log, name, is_last) = (self.log, self.name, range.range_end == RangeEnd::EndOfLog);
        let digest = log.digest_of(name)?.filter(|_| !is_last);
        if digest.is_some_and(|digest| digest.xxh3 != xxh3) {
            return Ok(Err("does not match the local digest".to_owned()));
        }
        if is_last && is_foreign(&*self.file, log.group, name, log.group_state.marks)? {
            return Ok(Err("lacks the last batch that was synced here".to_owned()));
        }
        let path = log.dir.join(name.file_name());
        let Some(own) = ignore_media_error(log.disk.open(&path, OpenMode::Read))? else {
            return Ok(Ok(false));
        };
        if is_last
            && ignore_media_error(is_foreign(&*own, log.group, name, log.group_state.marks))?
                == Some(true)
        {
            return Ok(Ok(false));
        }
        let mut reader =
            SegmentReader::resume(&*own, log.group, 0, range.start_offset..range.end_offset, 0)?;
        let mut theirs = ReadAheadBuffer::new(&*self.file);
        while let Some(piece) = reader.next_piece()? {
            // A header's checksum covers the whole batch.
            if let Piece::Batch { pos, batch } = piece
                && theirs.get(pos, HEADER_LEN, 0)? != &batch.parts().0[..]
            {
                let offset = batch.base_offset();
                let found =
                    format!("differs from the valid local batch at byte {pos}, offset {offset}");
                return Ok(digest.map(|_| false).ok_or(found));
            }
        }
        Ok(Ok(true))
    }
}
