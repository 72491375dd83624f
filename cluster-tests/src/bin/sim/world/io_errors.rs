//! Calls on a disk that fail with `EIO`.

use std::io;
use std::path::Path;

use imprint_raft::disk::sim::Call;

use super::drive::{DATA_DIR, group_of};
use super::{Millis, Rng, Stop, now};
use crate::history::note;

const EIO: i32 = 5;
/// A node exits this soon after a failed change, or has decided that it can do without it.
const EXITS_WITHIN: Millis = 1000;
/// A process has opened the controller's log by then, also on a slow disk.
const STARTS_WITHIN: Millis = 1000;

/// One write or sync fails.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FailingChange {
    pub(crate) call: Call,
    /// So many such calls succeed first.
    pub(crate) after: u64,
    /// What becomes of the unsynced bytes if the process then exits.
    pub(crate) exit: Stop,
}

#[derive(Default)]
pub(crate) struct IoErrors {
    /// While it is set, it picks the reads of replicas' files that fail.
    pub(crate) failing_reads: Option<Rng>,
    pub(crate) failing_change: Option<FailingChange>,
    /// That change waits while this is set.
    pub(crate) spares_changes: bool,
    pub(crate) failed_reads: usize,
    pub(crate) failed_changes: usize,
    started_at: Millis,
    /// The last failure that may end the running process.
    last_failure: Option<(Millis, Stop)>,
}

impl IoErrors {
    pub(super) fn fail(&mut self, call: Call, path: &Path) -> Option<io::Error> {
        if call == Call::Read && group_of(path).is_some() {
            self.failing_reads.as_ref().filter(|rng| rng.one_in(4))?;
            self.failed_reads += 1;
            // A node does not start without the controller's log.
            if group_of(path) == Some(0) && now() <= self.started_at + STARTS_WITHIN {
                self.last_failure = Some((now(), Stop::Kill));
            }
        } else {
            let change = self
                .failing_change
                .as_mut()
                .filter(|_| !self.spares_changes);
            let change = change.filter(|it| it.call == call && path.starts_with(DATA_DIR))?;
            if change.after > 0 {
                change.after -= 1;
                return None;
            }
            self.last_failure = Some((now(), change.exit));
            self.failing_change = None;
            self.failed_changes += 1;
        }
        note!("{call:?} fails on {}", path.display());
        Some(io::Error::from_raw_os_error(EIO))
    }

    /// How the process ends, if a failure entitles it to exit now.
    pub(crate) fn allowed_exit(&self) -> Option<Stop> {
        let (at, exit) = self.last_failure?;
        (now() <= at + EXITS_WITHIN).then_some(exit)
    }

    pub(super) fn process_started(&mut self) {
        (self.started_at, self.last_failure) = (now(), None);
    }
}
