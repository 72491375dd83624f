//! Filling damage from a copy of another replica's data directory.
//!
//! # When are another replica's bytes the right ones?
//!
//! Segments end at the same places on every replica, and a name says offset, index and term of the first batch. So the other
//! directory's segment of the same name is taken as a whole, if all of this holds:
//!
//! * every batch in it passes the full check, follows on, and is of this group;
//! * its indexes agree with this directory's control entries, and both directories know the same control entries (index, term
//!   and offset) within it: then each batch has the index and term that this log expects, and by Raft's log matching it is the
//!   same entry;
//! * it reaches the offset at which the next segment begins, and gives that the index that its name says, or, as the last
//!   segment, it reaches what was synced here;
//! * it is what this directory's digest of the segment says; or, if there is no digest, whatever is still good here is in it
//!   byte for byte. The last segment has to hold the batch that was synced here last, and counts for nothing here if it doesn't.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use super::super::check::kept_state;
use super::super::segment::{Piece, SegmentReader};
use crate::disk::ClusterMark;
use crate::disk::{self, Disk, DiskFile, OpenMode};
use crate::journal::integrity::damage::Companion;
use crate::journal::integrity::digest::SealedDigest;
use crate::journal::places::index_of;
use crate::journal::quarantine::{Quarantine, Reason};
use crate::journal::scan::synced::ends_as_synced;
use crate::journal::scan::walk::Check;
use crate::journal::{SegmentName, group_dir};
use crate::statelog::{Control, GroupState, NodeState};

/// How far taking a segment goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Act<'a> {
    /// Only whether it could be taken, once these are moved away.
    Look(&'a [&'a Path]),
    /// It is put in its place.
    Take,
}

impl Act<'_> {
    /// This directory's segments, as they will be then; none if it is not there.
    fn own_segments(self, disk: &dyn Disk, dir: &Path) -> io::Result<Vec<SegmentName>> {
        if !disk.exists(dir)? {
            return Ok(Vec::new());
        }
        let mut names = segments_in(disk, dir)?;
        if let Self::Look(gone) = self {
            names.retain(|name| !gone.contains(&dir.join(name.file_name()).as_path()));
        }
        Ok(names)
    }
}

/// Why a segment can't be taken from another directory.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// There is no such directory.
    #[error("{}: no such directory", .0.display())]
    NotThere(PathBuf),
    /// No state log that can be read.
    #[error("{}: no readable state log, so nothing tells which terms its entries have", .0.display())]
    NoState(PathBuf),
    /// It knows nothing of the group, or this directory doesn't.
    #[error("{}: its state log knows nothing of group {group}", path.display())]
    NoGroup {
        /// The directory.
        path: PathBuf,
        /// The group.
        group: u64,
    },
    /// It has no such segment.
    #[error("{}: not there", .0.display())]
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

/// What a segment here has to become.
struct Wanted<'a> {
    group: u64,
    name: SegmentName,
    kept: &'a GroupState,
    /// The next segment.
    next: Option<SegmentName>,
    /// The damaged file.
    own: PathBuf,
}

impl Source {
    /// Reads the other directory's state log.
    pub fn open(disk: &dyn Disk, data: &Path) -> Result<Self, SourceError> {
        let wrap = |source| SourceError::Io {
            path: data.to_owned(),
            source,
        };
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

    /// Takes all segments that hold something of a gap.
    pub(super) fn fill_gap(
        &self,
        disk: &dyn Disk,
        data: &Path,
        group: u64,
        gap: std::ops::Range<u64>,
        act: Act<'_>,
    ) -> Result<(), SourceError> {
        let (dir, own) = (group_dir(&self.data, group), group_dir(data, group));
        let wrap = |path: &Path, source| SourceError::Io {
            path: path.to_owned(),
            source,
        };
        let names = segments_in(disk, &dir).map_err(|e| wrap(&dir, e))?;
        let own = act.own_segments(disk, &own).map_err(|e| wrap(&own, e))?;
        // The gap begins inside of a segment where a trim went through it, or where the own one was cut off behind a batch.
        let holds_start = names.partition_point(|name| name.base_offset <= gap.start);
        let is_missing = |name: &SegmentName| name.base_offset <= gap.start || !own.contains(name);
        let within: Vec<_> = names[holds_start.saturating_sub(1)..]
            .iter()
            .filter(|name| name.base_offset < gap.end && is_missing(name))
            .collect();
        if within.is_empty() {
            return Err(SourceError::NoSegment(
                dir.join(format!("{:020}-*.seg", gap.start)),
            ));
        }
        // From the last one on: each then has its follower in place.
        for name in within.into_iter().rev() {
            self.fill_one(disk, data, group, name, act)?;
        }
        Ok(())
    }

    /// Replaces a segment of `data` by this directory's, once it is known to be what belongs there. Of the last one, all that should
    /// follow on it is taken too.
    pub(super) fn fill(
        &self,
        disk: &dyn Disk,
        data: &Path,
        group: u64,
        name: &SegmentName,
        act: Act<'_>,
    ) -> Result<(), SourceError> {
        let wrap = |source| SourceError::Io {
            path: data.to_owned(),
            source,
        };
        let own = act
            .own_segments(disk, &group_dir(data, group))
            .map_err(wrap)?;
        if own.last().is_none_or(|last| last <= name) {
            let kept = kept_state(disk, data).map_err(wrap)?;
            let kept = kept.as_ref().and_then(|kept| kept.groups.get(&group));
            let synced = kept.map_or(0, GroupState::must_have);
            let theirs = segments_in(disk, &group_dir(&self.data, group)).map_err(wrap)?;
            let behind = theirs
                .iter()
                .filter(|theirs| *theirs > name && theirs.base_offset < synced);
            // From the last one on: each then has its follower in place.
            for theirs in behind.rev() {
                self.fill_one(disk, data, group, theirs, act)?;
            }
        }
        self.fill_one(disk, data, group, name, act)
    }

    fn fill_one(
        &self,
        disk: &dyn Disk,
        data: &Path,
        group: u64,
        name: &SegmentName,
        act: Act<'_>,
    ) -> Result<(), SourceError> {
        let wrap = |path: &Path, source| SourceError::Io {
            path: path.to_owned(),
            source,
        };
        let no_group = |path: &Path| SourceError::NoGroup {
            path: path.to_owned(),
            group,
        };
        let own_state = kept_state(disk, data).map_err(|e| wrap(data, e))?;
        let kept = own_state
            .as_ref()
            .and_then(|state| state.groups.get(&group));
        let kept = kept.ok_or_else(|| no_group(data))?;
        let theirs = self.state.groups.get(&group);
        let theirs = theirs.ok_or_else(|| no_group(&self.data))?;
        let (dir, source) = (group_dir(data, group), group_dir(&self.data, group));
        let wanted = Wanted {
            group,
            name: *name,
            kept,
            next: next_of(disk, [&dir, &source], name, kept.must_have(), act)
                .map_err(|e| wrap(&dir, e))?,
            own: dir.join(name.file_name()),
        };
        let path = source.join(name.file_name());
        if !disk.exists(&path).map_err(|e| wrap(&path, e))? {
            return Err(SourceError::NoSegment(path));
        }
        let file = disk
            .open(&path, OpenMode::Read)
            .map_err(|e| wrap(&path, e))?;
        let other = |found: String| SourceError::Other {
            path: path.clone(),
            found,
        };
        let taken = wanted
            .examine(file.as_ref(), theirs)
            .map_err(|e| wrap(&path, e))?
            .map_err(other)?;
        wanted
            .matches_own(disk, file.as_ref(), taken)
            .map_err(|e| wrap(&wanted.own, e))?
            .map_err(other)?;
        if act != Act::Take {
            return Ok(());
        }
        wanted
            .replace(disk, &dir, file.as_ref(), taken)
            .map_err(|e| wrap(&wanted.own, e))
    }
}

/// The segment that comes after `name`: this directory's, unless one in between is missing here.
fn next_of(
    disk: &dyn Disk,
    [own, source]: [&Path; 2],
    name: &SegmentName,
    synced: u64,
    act: Act<'_>,
) -> io::Result<Option<SegmentName>> {
    let behind = |names: Vec<SegmentName>| {
        let mut names = names.into_iter();
        names.find(|other| other.base_offset > name.base_offset)
    };
    let theirs = behind(segments_in(disk, source)?);
    Ok(match behind(act.own_segments(disk, own)?) {
        Some(own) => Some(theirs.map_or(own, |theirs| own.min(theirs))),
        // It is taken too.
        None => theirs.filter(|theirs| theirs.base_offset < synced),
    })
}

/// The segments in a directory, in order.
pub(super) fn segments_in(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<SegmentName>> {
    let names = disk.list(dir)?;
    let mut segments: Vec<_> = names
        .iter()
        .filter_map(|name| SegmentName::parse(name))
        .collect();
    segments.sort_unstable();
    Ok(segments)
}

/// Index, term and offset of the control entries behind `from` and below `offset`.
fn entries(controls: &BTreeMap<u64, Control>, from: u64, offset: u64) -> Vec<(u64, u64, u64)> {
    let within = controls.range(from..);
    within
        .map(|(index, control)| (*index, control.term, control.offset))
        .filter(|(_, _, at)| *at < offset)
        .collect()
}

impl Wanted<'_> {
    /// Reads the other segment; bytes of it that are taken, or why it is not the one.
    fn examine(&self, file: &dyn DiskFile, theirs: &GroupState) -> io::Result<Result<u64, String>> {
        let mut reader = SegmentReader::new(file, Some(self.name), Some(self.group))?;
        let (mut bytes, mut offset) = (0, self.name.base_offset);
        let mut index = self.name.first_index;
        while self.next.is_none_or(|next| offset < next.base_offset) {
            let Some(Piece::Batch { pos, batch }) = reader.next_piece()? else {
                break;
            };
            match index_of(&self.kept.controls, index, batch.base_offset()) {
                Ok(at) => index = at + 1,
                // Beyond what this log knows of terms nothing is taken.
                Err(_) if self.enough(offset) => break,
                Err(found) => return Ok(Err(found)),
            }
            (bytes, offset) = (pos + batch.len(), batch.next_offset());
        }
        if !self.enough(offset) {
            let needed = self
                .next
                .map_or(self.kept.must_have(), |next| next.base_offset);
            return Ok(Err(format!(
                "good up to offset {offset}, needed up to {needed}"
            )));
        }
        if let Some(next) = self.next {
            let first = index_of(&self.kept.controls, index, offset);
            if first != Ok(next.first_index) {
                return Ok(Err(format!(
                    "{} does not follow on it by the control entries here",
                    next.file_name()
                )));
            }
        }
        let from = self.name.first_index;
        let own = entries(&self.kept.controls, from, offset);
        if own != entries(&theirs.controls, from, offset) {
            return Ok(Err(
                "the two state logs know different control entries within it".to_owned(),
            ));
        }
        Ok(Ok(bytes))
    }

    /// Whether a segment that ends at `offset` is all that is needed.
    fn enough(&self, offset: u64) -> bool {
        match self.next {
            Some(next) => offset == next.base_offset,
            None => offset >= self.kept.must_have(),
        }
    }

    fn is_as_synced(&self, file: &dyn DiskFile) -> io::Result<bool> {
        ends_as_synced(file, self.group, self.name, &self.kept.marks, Check::Full)
    }

    /// Whether all that is good here is in the other file too, and the digest agrees.
    fn matches_own(
        &self,
        disk: &dyn Disk,
        other: &dyn DiskFile,
        taken: u64,
    ) -> io::Result<Result<(), String>> {
        if self.next.is_some() {
            let stored = SealedDigest::read_any(disk, ClusterMark::default(), &self.own)?;
            let of_this = stored.filter(|digest| {
                (digest.group, digest.base_offset) == (self.group, self.name.base_offset)
            });
            if let Some(stored) = of_this {
                let hash = hash(other, taken)?;
                if (stored.bytes, stored.xxh3) != (taken, hash) {
                    return Ok(Err("not what the digest here says".to_owned()));
                }
                // It is what was sealed here, whatever stands here now.
                return Ok(Ok(()));
            }
        }
        if self.next.is_none() && !self.is_as_synced(other)? {
            let found = "does not hold the batch that was synced here last".to_owned();
            return Ok(Err(found));
        }
        if !disk.exists(&self.own)? {
            return Ok(Ok(()));
        }
        let Ok(own) = disk.open(&self.own, OpenMode::Read) else {
            return Ok(Ok(()));
        };
        if self.next.is_none() && !self.is_as_synced(own.as_ref())? {
            // An older copy, or another log's: nothing of it counts.
            return Ok(Ok(()));
        }
        let mut reader = SegmentReader::new(own.as_ref(), Some(self.name), Some(self.group))?;
        let mut theirs = Vec::new();
        while let Some(piece) = reader.next_piece()? {
            let Piece::Batch { pos, batch } = piece else {
                continue;
            };
            let is_ours = self
                .next
                .is_none_or(|next| batch.next_offset() <= next.base_offset);
            if pos + batch.len() > taken || !is_ours {
                continue;
            }
            let bytes = batch.to_contiguous();
            theirs.resize(bytes.len(), 0);
            other.read_at(&mut theirs, pos)?;
            if theirs != bytes {
                return Ok(Err(format!(
                    "differs at byte {pos}, offset {}, from what is good here",
                    batch.base_offset()
                )));
            }
        }
        Ok(Ok(()))
    }

    /// Whether the own file is what is to take its place.
    fn is_there(&self, disk: &dyn Disk, other: &dyn DiskFile, taken: u64) -> io::Result<bool> {
        if !disk.exists(&self.own)? || disk.file_len(&self.own)? != taken {
            return Ok(false);
        }
        let own = disk.open(&self.own, OpenMode::Read)?;
        Ok(hash(own.as_ref(), taken)? == hash(other, taken)?)
    }

    /// Puts the good bytes in place. Until the rename the damaged file is as it was.
    fn replace(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        other: &dyn DiskFile,
        taken: u64,
    ) -> io::Result<()> {
        if self.is_there(disk, other, taken)? {
            Companion::Damaged.remove(disk, &self.own)?;
            return disk.sync_dir(dir);
        }
        let aside = Companion::Mend.path(&self.own);
        disk.create_dir_all(dir)?;
        let new = disk.open(&aside, OpenMode::Truncate)?;
        copy(other, new.as_ref(), taken)?;
        new.sync_all()?;
        if disk.exists(&self.own)? {
            let own = disk.open(&self.own, OpenMode::Read)?;
            let len = own.len()?;
            Quarantine::of(disk, dir, self.group)?.copy(
                Reason::Damaged,
                &self.own,
                own.as_ref(),
                0..len,
            )?;
        }
        disk.rename(&aside, &self.own)?;
        Companion::Damaged.remove(disk, &self.own)?;
        disk.sync_dir(dir)
    }
}

fn copy(from: &dyn DiskFile, to: &dyn DiskFile, len: u64) -> io::Result<()> {
    disk::in_parts(from, 0..len, |bytes, at| to.write_all_at(&[bytes], at))
}

fn hash(file: &dyn DiskFile, len: u64) -> io::Result<u64> {
    let mut hash = xxhash_rust::xxh3::Xxh3::new();
    disk::in_parts(file, 0..len, |bytes, _| {
        hash.update(bytes);
        Ok(())
    })?;
    Ok(hash.digest())
}
