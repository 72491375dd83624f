//! `log repair`: checks a directory, plans the repairs, and carries them out. A dry run stops after the plan.
//!
//! Repairs are idempotent. Bytes that were ever part of a log go to `quarantine/` and are never deleted.
//!
//! Recovery of torn tails, interrupted truncations and empty segments depends only on local files, so [`Fix::Recover`] simply
//! opens the journal as a node would.

mod fill;
mod gaps;
mod give_up;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fill::Act;
pub use fill::{Source, SourceError};
pub use gaps::{Coordinator, Decision, Gap, Gaps, Known, LostMarker, MarkerOutcome, NoGap, Piece};
pub use give_up::{GiveUpError, Loss, give_up, leave_fence, loss};

use super::check::{Fix, Place, Report, STATE, Verdict, group_id};
use super::kind::history_hash;
use crate::datadir::meta_number;
use crate::datadir::quarantine::Quarantine;
use crate::disk::{self, ClusterMark, Disk, Io};
use crate::journal::history::FileHash;
use crate::journal::integrity::damage::Sidecar;
use crate::journal::{Journal, JournalConfig, OpenError, SegmentName, group_dir};
use crate::owner::HISTORY_DIR;
use crate::statelog::open::repair_copies;
use crate::statelog::{Presence, StateLog, StateLogError};

/// One thing that a repair does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// In words.
    pub what: String,
    /// The file or directory.
    pub path: PathBuf,
    /// The group that it belongs to.
    pub group: Option<u64>,
    pub(crate) fix: Fix,
}

/// Why a step was not done. The directory is as it was before the step.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The state log.
    #[error(transparent)]
    State(#[from] StateLogError),
    /// The group is damaged in a way that a start refuses.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The other directory does not have what is needed.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The disk.
    #[error("{}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What failed.
        source: io::Error,
    },
}

/// What a repair would do about a report, in the order in which it is done. Damage is only filled if there is a `source`.
pub fn plan(report: &Report, source: Option<&Source>) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for item in &report.items {
        let Some(fix) = item.fix.clone() else {
            continue;
        };
        if matches!(fix, Fix::Fill { .. } | Fix::FillGap { .. }) && source.is_none() {
            continue;
        }
        // Each history file is a step of its own, although a row's two have the same offsets.
        let is_history_file = item.area == HISTORY_DIR && matches!(fix, Fix::FillGap { .. });
        if !is_history_file && steps.iter().any(|step| step.fix == fix) {
            continue;
        }
        let what = match is_history_file {
            true => "copy the file from the other directory; a damaged one goes to quarantine",
            false => in_words(&fix),
        };
        steps.push(Step {
            what: what.to_owned(),
            path: item.path.clone(),
            group: item.group,
            fix,
        });
    }
    // Without this node's own state log nothing tells what belongs here: a foreign file may be all that is left of something.
    if report
        .of(Verdict::Damaged)
        .any(|item| item.area == "state log")
    {
        steps.retain(|step| matches!(step.fix, Fix::Digest(_) | Fix::Remove(_)));
    }
    steps.sort_by_key(|step| rank(&step.fix));
    steps
}

fn rank(fix: &Fix) -> u8 {
    match fix {
        Fix::MendStateLog => 0,
        // The segment that its place belongs to may be fetched next.
        Fix::SetAside(path) if has_segment_name(path) => 1,
        Fix::Fill { .. } | Fix::FillGap { .. } => 2,
        Fix::Recover(_) => 3,
        Fix::Digest(_) => 4,
        Fix::Remove(_) => 5,
        Fix::SetAside(_) => 6,
    }
}

fn has_segment_name(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    name.and_then(SegmentName::parse).is_some()
}

/// The name and hash of a history file.
fn history_file(path: &Path) -> Option<(&str, FileHash)> {
    let name = path.file_name()?.to_str()?;
    Some((name, history_hash(name)?))
}

fn in_words(fix: &Fix) -> &'static str {
    match fix {
        Fix::MendStateLog => {
            "rewrite both copies from the valid records; what differs goes to quarantine"
        }
        Fix::Recover(_) => {
            "recover as the next start would: replay the write-ahead log, and move any torn tail to quarantine"
        }
        Fix::Remove(_) => "remove",
        Fix::Digest(_) => "rebuild the digest from the verified segment",
        Fix::SetAside(_) => "move to quarantine",
        Fix::FillGap { .. } => "copy the missing segments from the other directory",
        Fix::Fill { .. } => {
            "repair the segment from the other directory; the damaged bytes go to quarantine"
        }
    }
}

/// Why a step would fail, as far as that can be told before anything is done: whether the other directory has what is needed.
pub fn foresee(
    disk: &dyn Disk,
    place: &Place,
    steps: &[Step],
    source: Option<&Source>,
) -> Vec<Result<(), RepairError>> {
    // Only with that step done the state log says what belongs where.
    let is_readable = steps.iter().all(|step| step.fix != Fix::MendStateLog);
    let source = source.filter(|_| is_readable);
    let gone = steps.iter().filter_map(|step| match &step.fix {
        Fix::SetAside(path) => Some(path.as_path()),
        _ => None,
    });
    let gone: Vec<&Path> = gone.collect();
    let look = |step: &Step| fetch(disk, &place.data, step, source, Act::Look(&gone));
    steps.iter().map(look).collect()
}

/// Does a step that takes something from the other directory; nothing where it is another one.
fn fetch(
    disk: &dyn Disk,
    data: &Path,
    step: &Step,
    source: Option<&Source>,
    act: Act<'_>,
) -> Result<(), RepairError> {
    let Some(source) = source else {
        return Ok(());
    };
    match &step.fix {
        Fix::Fill { group, segment } => {
            let base = segment.base_offset;
            source.fill(disk, data, *group, base..base, act)?;
        }
        Fix::FillGap {
            group,
            from_offset,
            to_offset,
        } => match history_file(&step.path) {
            Some(file) => source.fill_history(disk, data, *group, file, act)?,
            None => source.fill(disk, data, *group, *from_offset..*to_offset, act)?,
        },
        _ => {}
    }
    Ok(())
}

/// Does all that can be done about a report, and gives the last one. What is repaired may need what a look before could not tell, such
/// as a new digest: so `look` is asked after each plan, until there is nothing left that was not tried. The caller holds the directory's
/// lock. Each step is told to `done` with its outcome; one that fails does not keep the next from being tried.
pub fn repair<E>(
    io: &Io,
    place: &Place,
    source: Option<&Source>,
    mut report: Report,
    look: impl Fn() -> Result<Report, E>,
    done: &mut dyn FnMut(&Step, Result<(), RepairError>),
) -> Result<Report, E> {
    let mut tried: Vec<Step> = Vec::new();
    loop {
        let mut steps = plan(&report, source);
        steps.retain(|step| !tried.contains(step));
        if steps.is_empty() {
            return Ok(report);
        }
        apply(io, place, &steps, source, done);
        tried.extend(steps);
        report = look()?;
    }
}

fn apply(
    io: &Io,
    place: &Place,
    steps: &[Step],
    source: Option<&Source>,
    done: &mut dyn FnMut(&Step, Result<(), RepairError>),
) {
    let mut repairer = Repairer {
        io,
        data: &place.data,
        state: None,
    };
    for step in steps {
        let result = repairer.step(step, source);
        done(step, result);
    }
}

struct Repairer<'a> {
    io: &'a Io,
    data: &'a Path,
    /// Opened when a step needs it: opening changes it.
    state: Option<Arc<StateLog>>,
}

impl Repairer<'_> {
    fn step(&mut self, step: &Step, source: Option<&Source>) -> Result<(), RepairError> {
        let disk = self.io.disk.as_ref();
        let wrap = |source| RepairError::Io {
            path: step.path.clone(),
            source,
        };
        match &step.fix {
            Fix::MendStateLog => repair_copies(disk, &self.data.join(STATE)).map_err(Into::into),
            Fix::Recover(group) => self.recover(*group),
            Fix::Remove(path) if disk.list(path).is_ok() => self.set_aside(path).map_err(wrap),
            Fix::Remove(path) => remove(disk, path).map_err(wrap),
            Fix::Digest(new) => new
                .digest
                .write(disk, ClusterMark::default(), &new.segment)
                .map_err(wrap),
            Fix::SetAside(path) => self.set_aside(path).map_err(wrap),
            Fix::Fill { .. } | Fix::FillGap { .. } => {
                fetch(disk, self.data, step, source, Act::Take(&self.io.disk))
            }
        }
    }

    /// Moves a file or directory to the quarantine of the data directory.
    fn set_aside(&self, path: &Path) -> io::Result<()> {
        let (disk, now_us) = (self.io.disk.as_ref(), self.io.clock.now_micros());
        if has_segment_name(path) && disk.is_file(path)? {
            // What lies beside it says nothing of the segment that belongs there.
            Sidecar::remove_all(disk, path)?;
        }
        let quarantine = Quarantine::new(disk, self.data, now_us);
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let what = match (meta_number(&name), group_id(&name)) {
            (Some(_), _) => name.into_owned(),
            (None, Some(_)) => format!("group-{name}-unknown-to-state-log"),
            (None, None) => format!("unknown-{name}"),
        };
        quarantine.set_aside(path, &what).map(drop)
    }

    fn recover(&mut self, group: u64) -> Result<(), RepairError> {
        let state = match &self.state {
            Some(state) => Arc::clone(state),
            None => {
                let dir = self.data.join(STATE);
                let state = StateLog::open_with(self.io.clone(), &dir, Presence::MustExist)?;
                self.state = Some(Arc::clone(&state));
                state
            }
        };
        recover(self.io, self.data, state, group).map_err(Into::into)
    }
}

/// Opens a group's journal, which recovers it. Nothing is written by it afterwards.
fn recover(io: &Io, data: &Path, state: Arc<StateLog>, group: u64) -> Result<(), OpenError> {
    let dir = group_dir(data, group);
    Journal::open(io.clone(), dir, state, group, JournalConfig::default()).map(drop)
}

/// Removes what an earlier step may have used up.
fn remove(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    disk::remove_if_there(disk, path)?;
    disk.sync_dir(disk::parent(path)?)
}
