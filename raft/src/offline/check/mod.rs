//! `log check`: gives a verdict on every file of a data directory, or of one Raft group. Changes nothing.
//!
//! * *ok*: intact.
//! * *note*: harmless, but worth knowing.
//! * *mends*: the next start repairs it, and so does `log repair`.
//! * *damaged*: synced data is corrupt or missing, and has to come from another replica.
//!
//! An item may carry a [`Fix`]: what `log repair` does about it.

mod foreign;
mod group;
mod history;
mod root;
mod segments;
mod sidecars;

use std::cell::OnceCell;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::datadir::identity::{self, IdentityError};
pub(crate) use crate::datadir::{FORMATION, GROUPS, QUARANTINE, RENEWED, RESERVE, STATE, SUSPECT};
use crate::disk::{Disk, FileId};
use crate::journal::SegmentName;
use crate::journal::integrity::damage::BadRange;
use crate::journal::integrity::digest::SealedDigest;
use crate::statelog::NodeState;
use crate::statelog::history::FileMarks;
use crate::statelog::wal::replay;

/// The severity of a finding, from intact to damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// As it should be.
    Ok,
    /// Worth knowing.
    Note,
    /// Put right by the next start.
    Mends,
    /// Something synced is lost here.
    Damaged,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ok => "ok",
            Self::Note => "note",
            Self::Mends => "mends",
            Self::Damaged => "damaged",
        })
    }
}

/// A damaged or torn range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range {
    /// First byte.
    pub from_byte: u64,
    /// First byte behind, if it is known.
    pub to_byte: Option<u64>,
    /// First offset.
    pub from_offset: Option<u64>,
    /// First offset behind, if it is known.
    pub to_offset: Option<u64>,
}

impl Range {
    fn of(range: &BadRange) -> Self {
        Self {
            from_byte: range.from_byte,
            to_byte: range.to_byte,
            from_offset: Some(range.from_offset),
            to_offset: Some(range.to_offset),
        }
    }
}

/// What a repair does about an item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fix {
    /// Writes both copies of the state log with the good records.
    MendStateLog,
    /// Does what the next start would do with this group: finishes cuts, cuts torn tails, removes what was trimmed.
    Recover(u64),
    /// Removes a file that says nothing true, or was never finished.
    Remove(PathBuf),
    /// Writes a digest anew.
    Digest(Box<NewDigest>),
    /// Moves a file or directory to `quarantine/`.
    SetAside(PathBuf),
    /// Fetches a range of a group from a copy of another replica's directory.
    Fill {
        /// The group.
        group: u64,
        /// The segment.
        segment: SegmentName,
    },
    /// As `Fill`, for segments that are missing and whose names are not known, or for the history file that the item names.
    FillGap {
        /// The group.
        group: u64,
        /// First missing offset.
        from_offset: u64,
        /// First offset that is there again.
        to_offset: u64,
    },
}

/// A digest to write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewDigest {
    pub(crate) segment: PathBuf,
    pub(crate) digest: SealedDigest,
}

/// One thing that was looked at.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// What kind of thing it is.
    pub area: &'static str,
    /// The group that it belongs to.
    pub group: Option<u64>,
    /// The file or directory.
    pub path: PathBuf,
    /// What it is worth.
    pub verdict: Verdict,
    /// What was found.
    pub found: String,
    /// Where in the file.
    pub range: Option<Range>,
    /// What to do about it.
    pub todo: Option<&'static str>,
    /// What a repair does about it.
    pub fix: Option<Fix>,
}

impl Item {
    pub(crate) fn new(
        area: &'static str,
        group: Option<u64>,
        path: &Path,
        verdict: Verdict,
        found: impl Into<String>,
    ) -> Self {
        Self {
            area,
            group,
            path: path.to_owned(),
            verdict,
            found: found.into(),
            range: None,
            todo: None,
            fix: None,
        }
    }

    fn at(mut self, range: Range) -> Self {
        self.range = Some(range);
        self
    }

    fn todo(mut self, what: &'static str) -> Self {
        self.todo = Some(what);
        self
    }

    fn fix(mut self, fix: Fix) -> Self {
        self.fix = Some(fix);
        self
    }
}

/// Everything that was found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// In the order in which it was looked at.
    pub items: Vec<Item>,
}

impl Report {
    /// The items of one verdict.
    pub fn of(&self, verdict: Verdict) -> impl Iterator<Item = &Item> {
        self.items
            .iter()
            .filter(move |item| item.verdict == verdict)
    }

    /// Whether anything is damaged.
    pub fn is_damaged(&self) -> bool {
        self.of(Verdict::Damaged).next().is_some()
    }
}

/// How to look, and what only the caller can tell.
pub struct Options<'a> {
    /// Headers and names only.
    pub quick: bool,
    /// What a formation record says, or what is wrong with it.
    pub formation: &'a dyn Fn(Bytes) -> Result<String, String>,
    /// Whether a meta store opens; asked of the directory itself, must not change it. `None` if it can't be told.
    pub meta: &'a dyn Fn(&Path) -> Option<Result<(), String>>,
    /// Told the bytes of segments that were read since the last call.
    pub progress: &'a dyn Fn(u64),
}

/// Why a directory can't be looked at.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// It is not there.
    #[error("{}: no such directory", .0.display())]
    NotThere(PathBuf),
    /// It is neither a data directory nor one group's.
    #[error(
        "{}: not a data directory (which has `identity`, `state` or `groups` in it), nor a Raft group's (named with 20 digits)",
        .0.display()
    )]
    NotOurs(PathBuf),
    /// A running node has it.
    #[error(transparent)]
    Lock(#[from] IdentityError),
    /// The disk.
    #[error("{}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What failed.
        source: io::Error,
    },
}

/// Which directory was named.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The data directory; for a group's directory on its own, the directory above.
    pub data: PathBuf,
    /// The group's directory, if that was named.
    pub group: Option<(u64, PathBuf)>,
}

/// What kind of directory `dir` is.
pub fn locate(disk: &dyn Disk, dir: &Path) -> Result<Place, CheckError> {
    let wrap = |source| CheckError::Io {
        path: dir.to_owned(),
        source,
    };
    if !disk.exists(dir).map_err(wrap)? {
        return Err(CheckError::NotThere(dir.to_owned()));
    }
    let group = dir.file_name().and_then(|name| group_id(name.to_str()?));
    if let Some(group) = group {
        let data = dir.parent().and_then(Path::parent).unwrap_or(dir);
        return Ok(Place {
            data: data.to_owned(),
            group: Some((group, dir.to_owned())),
        });
    }
    for name in [identity::FILE_NAME, STATE, GROUPS] {
        if disk.exists(&dir.join(name)).map_err(wrap)? {
            return Ok(Place {
                data: dir.to_owned(),
                group: None,
            });
        }
    }
    Err(CheckError::NotOurs(dir.to_owned()))
}

/// Locks the data directory against a running node. A directory without a lock file was never a node's own, and is left
/// without one.
pub fn lock(
    disk: &dyn Disk,
    place: &Place,
) -> Result<Option<Box<dyn crate::disk::DirLock>>, CheckError> {
    let path = place.data.join(identity::LOCK_NAME);
    let there = disk.exists(&path).map_err(|source| CheckError::Io {
        path: path.clone(),
        source,
    })?;
    match there {
        true => Ok(Some(identity::lock_to_read(disk, &place.data)?)),
        false => Ok(None),
    }
}

/// The group that a directory's name says.
pub(crate) fn group_id(name: &str) -> Option<u64> {
    let digits = name.len() == 20 && name.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| name.parse().ok()).flatten()
}

/// A look at a directory in flight.
pub(crate) struct Checker<'a> {
    pub disk: &'a dyn Disk,
    pub data: &'a Path,
    pub options: &'a Options<'a>,
    pub items: Vec<Item>,
    /// What the names in use lead to, once somebody has asked.
    in_use: OnceCell<Vec<FileId>>,
    wal: replay::Preview,
    /// The Raft groups that have history, once the state log is read.
    file_marks: FileMarks,
}

/// Looks at everything in a place. Writes nothing.
pub fn check(disk: &dyn Disk, place: &Place, options: &Options<'_>) -> Result<Report, CheckError> {
    let mut checker = Checker {
        disk,
        data: &place.data,
        options,
        items: Vec::new(),
        in_use: OnceCell::new(),
        file_marks: FileMarks::default(),
        wal: replay::preview(disk, &place.data.join(STATE)),
    };
    match &place.group {
        None => checker.everything(),
        Some((group, dir)) => checker.one_group(*group, dir),
    }
    .map_err(|(path, source)| CheckError::Io { path, source })?;
    Ok(Report {
        items: checker.items,
    })
}

/// An error of the disk and where it was.
pub(crate) type Failed = (PathBuf, io::Error);

/// What the state log keeps, if it can be read.
pub(crate) fn kept_state(disk: &dyn Disk, data: &Path) -> io::Result<Option<NodeState>> {
    let examined = crate::statelog::open::scan_copies(disk, &data.join(STATE))?;
    Ok(examined.scan.ok().map(|scan| scan.state()))
}
