//! Opens or creates a state log, repairs one copy from the other, and truncates a torn tail.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::history::FileMarks;
use super::peers::PeerStarts;
use super::record::{self, Record};
use super::scan::{self, Scan, ScanError};
use super::state::NodeState;
use super::wal::{Wal, replay::replay};
use super::{Inner, LogCopies, StateLog};
use crate::datadir::quarantine::Quarantine;
use crate::disk::{self, Disk, Io, OpenMode};

pub(crate) const COPY_FILE_NAMES: [&str; 2] = ["a.log", "b.log"];

/// Why a state log can't be opened.
#[derive(Debug, thiserror::Error)]
pub enum StateLogError {
    /// Synced records are corrupt in both copies, or can't be decoded. Without them this node must not vote.
    #[error(
        "{}: the state log, which holds this node's votes, is damaged; restore a.log or b.log, or start with an empty directory \
         after `imprint member replace`", dir.display()
    )]
    Damaged {
        /// The directory of the copies.
        dir: PathBuf,
        source: ScanError,
    },
    /// The two copies have different valid records, so one belongs to another node.
    #[error(
        "{}: a.log and b.log differ from byte {pos} on: one of them is another node's. Move that one away: it is rebuilt from the \
         other", dir.display()
    )]
    Contradiction {
        /// The directory of the copies.
        dir: PathBuf,
        /// The first byte where they differ.
        pos: u64,
    },
    /// Neither copy exists, although the caller passed [`Presence::MustExist`].
    #[error(
        "{}: the state log is missing, and with it this node's votes; restore a.log or b.log, or start with an empty \
         directory after `imprint member replace`", dir.display()
    )]
    Missing {
        /// The directory of the copies.
        dir: PathBuf,
    },
    /// An I/O error.
    #[error("{}: state log", dir.display())]
    Io {
        /// The directory of the copies.
        dir: PathBuf,
        source: io::Error,
    },
}

/// Whether a missing state log is an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// A new state log is created if there is none.
    MayBeNew,
    /// The node has run before, so a missing state log means that its votes are lost.
    MustExist,
}

impl StateLog {
    /// Opens or creates the state log in `dir`, and replays the write-ahead log. Blocks.
    pub fn open(io: Io, dir: &Path) -> Result<Arc<Self>, StateLogError> {
        Self::open_with(io, dir, Presence::MayBeNew)
    }

    /// As [`StateLog::open`]; `presence` says whether a missing state log is an error. Blocks.
    pub fn open_with(io: Io, dir: &Path, presence: Presence) -> Result<Arc<Self>, StateLogError> {
        let disk = Arc::clone(&io.disk);
        let wrap = |source| StateLogError::Io {
            dir: dir.to_owned(),
            source,
        };
        disk.create_dir_all(dir).map_err(wrap)?;
        let copies = read_copies(disk.as_ref(), dir).map_err(wrap)?;
        if copies == [None, None] {
            if presence == Presence::MustExist {
                return Err(StateLogError::Missing {
                    dir: dir.to_owned(),
                });
            }
            let (state, peers) = (NodeState::default(), PeerStarts::new());
            let marks = FileMarks::default();
            let files =
                write_copies(disk.as_ref(), dir, 1, &state, &peers, &marks).map_err(wrap)?;
            return Ok(Self::from_parts(io, dir, files, state, peers, marks));
        }
        let scan =
            scan::scan(&newest_generation_copies(&copies)).map_err(|e| scan_error(dir, e))?;
        let state = scan.state();
        let data = disk::parent(dir).map_err(wrap)?;
        let quarantine = Quarantine::new(disk.as_ref(), data, io.clock.now_micros());
        let files = rewrite_differing_copies(disk.as_ref(), &quarantine, dir, &copies, &scan)
            .map_err(wrap)?;
        let wal_file_bytes = replay(&io, dir, &state, &scan.file_marks).map_err(wrap)?;
        let peers = scan.peers.unwrap_or_default();
        let log = Self::from_parts(io, dir, files, state, peers, scan.file_marks);
        log.wal.resume_at(wal_file_bytes, log.groups().len());
        if !log.clean_shutdowns.lock().is_empty() {
            log.append_blocking(vec![Record::Opened]).map_err(wrap)?;
        }
        Ok(log)
    }

    fn from_parts(
        io: Io,
        dir: &Path,
        files: LogCopies,
        state: NodeState,
        peers: PeerStarts,
        file_marks: FileMarks,
    ) -> Arc<Self> {
        let stops = state
            .groups
            .iter()
            .filter_map(|(group, kept)| kept.clean.map(|stop| (*group, stop)));
        let clean: BTreeMap<_, _> = stops.collect();

        let inner = Inner {
            queue: Vec::new(),
            checkpoints: state
                .groups
                .iter()
                .map(|(group, kept)| (*group, kept.marks))
                .collect(),
            dirty_checkpoints: BTreeSet::new(),
            dropped_groups: BTreeSet::new(),
            peers,
            peers_changed: false,
            file_marks,
            queued_file_marks: FileMarks::default(),
            flush_requested: false,
            force_compaction: false,
            flush_job_running: false,
            failure_reason: None,
            files,
        };
        let (inner, state, clean) = (Mutex::new(inner), Mutex::new(state), Mutex::new(clean));
        Arc::new(Self {
            wal: Wal::new(io.clone(), dir),
            io,
            dir: dir.to_owned(),
            inner,
            state,
            clean_shutdowns: clean,
            manifest_changes: Default::default(),
        })
    }
}

/// The content of both copies, and the result of scanning them.
pub(crate) struct ScannedCopies {
    /// The bytes of `a.log` and `b.log`; `None` for a missing file.
    pub copies: [Option<Bytes>; 2],
    /// The valid records, or why a start would refuse the copies.
    pub scan: Result<Scan, ScanError>,
}

/// Reads and scans the state log in `dir`, without changing it.
pub(crate) fn scan_copies(disk: &dyn Disk, dir: &Path) -> io::Result<ScannedCopies> {
    let copies = read_copies(disk, dir)?;
    let scan = scan::scan(&newest_generation_copies(&copies));
    Ok(ScannedCopies { copies, scan })
}

/// Repairs both copies as a start would, for the offline tools.
pub(crate) fn repair_copies(disk: &dyn Disk, dir: &Path) -> Result<(), StateLogError> {
    let wrap = |source| StateLogError::Io {
        dir: dir.to_owned(),
        source,
    };
    let ScannedCopies { copies, scan } = scan_copies(disk, dir).map_err(wrap)?;
    let scan = scan.map_err(|source| scan_error(dir, source))?;
    let data = disk::parent(dir).map_err(wrap)?;
    let quarantine = Quarantine::undated(disk, data);
    rewrite_differing_copies(disk, &quarantine, dir, &copies, &scan)
        .map(drop)
        .map_err(wrap)
}

fn scan_error(dir: &Path, source: ScanError) -> StateLogError {
    let dir = dir.to_owned();
    match source {
        ScanError::Contradiction { pos } => StateLogError::Contradiction { dir, pos },
        source => StateLogError::Damaged { dir, source },
    }
}

/// A copy that the device can't read counts as missing, if the other one is valid to its last byte.
fn read_copies(disk: &dyn Disk, dir: &Path) -> io::Result<[Option<Bytes>; 2]> {
    let stands_in = |copy: &Bytes, error: &io::Error| {
        disk::is_media_error(error)
            && error.kind() != io::ErrorKind::PermissionDenied
            && scan::generation(copy).is_some()
            && scan::scan(&[copy.clone(), Bytes::new()]).is_ok_and(|scan| scan.good == *copy)
    };
    match COPY_FILE_NAMES.map(|name| disk::read_if_file(disk, &dir.join(name))) {
        [Ok(Some(a)), Err(error)] if stands_in(&a, &error) => Ok([Some(a), None]),
        [Err(error), Ok(Some(b))] if stands_in(&b, &error) => Ok([None, Some(b)]),
        [a, b] => Ok([a?, b?]),
    }
}

/// The copies to scan. If their generations differ, the older one is replaced by an empty one.
fn newest_generation_copies(copies: &[Option<Bytes>; 2]) -> [Bytes; 2] {
    let generations = copies
        .each_ref()
        .map(|copy| copy.as_ref().and_then(scan::generation));
    let mut used = copies
        .each_ref()
        .map(|copy| copy.clone().unwrap_or_default());
    match generations {
        [Some(a), Some(b)] if a > b => used[1] = Bytes::new(),
        [Some(a), Some(b)] if a < b => used[0] = Bytes::new(),
        _ => {}
    }
    used
}

/// Rewrites each copy that differs from the valid bytes. Its old content goes to `quarantine/`, unless it is just an older
/// generation.
fn rewrite_differing_copies(
    disk: &dyn Disk,
    quarantine: &Quarantine<'_>,
    dir: &Path,
    copies: &[Option<Bytes>; 2],
    scan: &Scan,
) -> io::Result<LogCopies> {
    for (name, copy) in COPY_FILE_NAMES.iter().zip(copies) {
        if copy.as_ref() == Some(&scan.good) {
            continue;
        }
        let older = copy
            .as_ref()
            .and_then(scan::generation)
            .is_some_and(|found| found != scan.generation);
        if let Some(bad) = copy.as_ref().filter(|_| !older) {
            tracing::warn!(
                copy = name,
                len = bad.len(),
                good = scan.good.len(),
                "repairing a copy of the state log"
            );
            let aside = quarantine.place(&format!("state-{name}"))?;
            disk::replace_file(disk, &aside, &[bad])?;
        } else if copy.is_none() && disk.is_file(&dir.join(name))? {
            tracing::warn!(copy = name, "replacing an unreadable copy of the state log");
            quarantine.set_aside(&dir.join(name), &format!("state-{name}"))?;
        }
        disk::replace_file(disk, &dir.join(name), &[&scan.good])?;
    }
    let files = open_files(disk, dir, scan.generation, scan.good.len() as u64, 0)?;
    // A killed process may have left records, or a rename, in the page cache only. From here on they count as durable.
    files.copies.iter().try_for_each(|copy| copy.sync_data())?;
    disk.sync_dir(dir)?;
    Ok(files)
}

fn open_files(
    disk: &dyn Disk,
    dir: &Path,
    generation: u64,
    len: u64,
    compacted_len: u64,
) -> io::Result<LogCopies> {
    let a = disk.open(&dir.join(COPY_FILE_NAMES[0]), OpenMode::Write)?;
    let b = disk.open(&dir.join(COPY_FILE_NAMES[1]), OpenMode::Write)?;
    Ok(LogCopies {
        copies: [a, b],
        generation,
        len,
        compacted_len,
        reserved_to: 0,
    })
}

/// Writes both copies from `state`, as a new generation. Both temporary files are synced before the first rename, so a full
/// disk leaves the old files in use. One complete copy exists at all times.
pub(super) fn write_copies(
    disk: &dyn Disk,
    dir: &Path,
    generation: u64,
    state: &NodeState,
    peers: &PeerStarts,
    file_marks: &FileMarks,
) -> io::Result<LogCopies> {
    let mut bytes = BytesMut::new();
    record::encode_into(&Record::Head { generation }, &mut bytes);
    state
        .records()
        .for_each(|record| record::encode_into(&record, &mut bytes));
    if !peers.is_empty() {
        record::encode_flush(0, Some(peers), &mut bytes);
    }
    record::encode_file_marks(file_marks, &mut bytes);
    let written = COPY_FILE_NAMES.iter().try_for_each(|name| {
        let file = disk.open(&temp_path(dir, name), OpenMode::Truncate)?;
        file.write_all_at(&[&bytes], 0)?;
        file.sync_all()
    });
    if let Err(error) = written {
        for name in COPY_FILE_NAMES {
            // If this fails too, the next compaction overwrites the file.
            let _ = disk.remove_file(&temp_path(dir, name));
        }
        return Err(error);
    }
    for name in COPY_FILE_NAMES {
        let renamed = disk.rename(&temp_path(dir, name), &dir.join(name));
        // Hide the error's kind: once renaming has begun, a full disk must not be treated as temporary.
        renamed.map_err(|error| io::Error::other(error.to_string()))?;
        disk.sync_dir(dir)?;
    }
    let len = bytes.len() as u64;
    open_files(disk, dir, generation, len, len)
}

fn temp_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.new"))
}
