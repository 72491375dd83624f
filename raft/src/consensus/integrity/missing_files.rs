//! Detects files that are removed, moved or replaced under a running node, before a restart would.
//!
//! | missing | action |
//! |---|---|
//! | the active segment | rewritten from the open file |
//! | a sealed segment | marked as damaged, then fetched from another replica |
//! | a history file, or a copy of its manifest | fetched from another replica, or rewritten |
//! | a copy of the state log | both copies are rewritten |
//! | the identity, the formation record, the version mark | rewritten as last read |
//! | the whole data directory | the process exits: the moved directory is consistent, and further writes would not be |

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::consensus::groups::Groups;
use crate::datadir::FORMATION;
use crate::datadir::{identity, version_mark};
use crate::disk::gate::Work;
use crate::disk::{Io, moved_away, offloaded, read_if_file, visit_each};
use crate::journal::{Journal, SegmentInfo};

/// How often to check that the data directory and the files in active use still exist.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Sealed segments are checked only once in this many rounds.
const SEALED_CHECK_EVERY_ROUNDS: u64 = 5;
/// The most segments in one such check, for all replicas together: 25 a second, or 2 TB of default segments in ten minutes.
const SEGMENTS_PER_CHECK: usize = 250;

/// Where the check of sealed segments continues. It goes through the Raft groups in the order of their ids.
#[derive(Clone, Copy, Default)]
struct Patrol {
    group: u64,
    offset: u64,
}

impl Patrol {
    /// Takes the next `count` segments, or all that are left.
    fn advance(
        &mut self,
        journals: Vec<Arc<Journal>>,
        mut count: usize,
    ) -> Vec<(Arc<Journal>, Vec<SegmentInfo>)> {
        let (from, mut due) = (std::mem::take(self), Vec::new());
        for journal in journals.into_iter().filter(|it| it.group() >= from.group) {
            let group = journal.group();
            let offset = if group == from.group { from.offset } else { 0 };
            let segments = journal.segments_after(offset, count);
            let offset = segments.last().map_or(0, |last| last.end_offset);
            count -= segments.len();
            due.push((journal, segments));
            if count == 0 {
                *self = Self { group, offset };
                break;
            }
        }
        due
    }
}

/// Runs `check` unless the replica is closing, or one of its calls hangs. Blocks.
fn check_files(journal: &Journal, check: impl FnOnce()) {
    if let Ok(_admission) = journal.owner().admit(Work::Background)
        && !journal.hangs()
    {
        check();
    }
}

/// For a journal that has lost one file, and so may have lost more. Blocks.
fn check_all_segments(journal: &Journal) {
    if let Err(error) = journal.mark_vanished() {
        tracing::warn!(group = journal.group(), %error, "the segments' files could not be listed");
    }
}

/// The last seen contents of the files that only start-up reads. The node never removes them, so a missing one is rewritten.
#[derive(Default)]
struct StartupFiles([Option<Bytes>; 3]);

impl StartupFiles {
    const FILE_NAMES: [&str; 3] = [identity::FILE_NAME, FORMATION, version_mark::FILE_NAME];

    /// A file that can't be read is reported through the journal of the `controller`.
    fn restore_missing(&mut self, io: &Io, data: &Path, controller: Option<&Journal>) {
        for (name, held) in Self::FILE_NAMES.into_iter().zip(&mut self.0) {
            let path = data.join(name);
            let read = read_if_file(io.disk.as_ref(), &path);
            if let Some(journal) = controller {
                journal.note_check(&path, read.as_ref().err());
            }
            // A read error does not prove that the file is gone.
            let Ok(there) = read else { continue };
            if let (None, Some(bytes)) = (&there, &*held) {
                tracing::error!(
                    path = %path.display(),
                    "the file was removed or moved and is being rewritten; leave the files of a running node alone"
                );
                if let Err(error) = io.replace_file(None, &path, &[bytes]) {
                    tracing::warn!(path = %path.display(), %error, "could not rewrite the missing file");
                }
                continue;
            }
            *held = there;
        }
    }
}

impl Groups {
    /// Checks periodically for removed or moved files and restores them. Runs until the node stops; spawn it once.
    pub async fn watch_names(self: Arc<Self>) {
        let mut small = self.restore_startup_files(StartupFiles::default()).await;
        let mut patrol = Patrol::default();
        for look in 1_u64.. {
            tokio::time::sleep(FILE_CHECK_INTERVAL).await;
            let io = self.io().clone();
            let has_lost_home = offloaded(self.io(), move || io.has_lost_home()).await;
            if has_lost_home.unwrap_or(false) {
                self.io().fatal(None, &moved_away(&self.data_dir));
                return;
            }
            small = self.restore_startup_files(small).await;
            let every = u64::from(self.pause_factor());
            if look.is_multiple_of(every) {
                self.check_active_files().await;
            }
            if look.is_multiple_of(every * SEALED_CHECK_EVERY_ROUNDS) {
                self.check_sealed_files(&mut patrol).await;
            }
        }
    }

    async fn restore_startup_files(&self, mut small: StartupFiles) -> StartupFiles {
        let (io, data) = (self.io().clone(), self.data_dir.clone());
        let controller = self.get(0).map(|group| Arc::clone(group.journal()));
        let kept = offloaded(self.io(), move || {
            small.restore_missing(&io, &data, controller.as_deref());
            small
        });
        kept.await.unwrap_or_default()
    }

    fn journals(&self) -> Vec<Arc<Journal>> {
        self.all().iter().map(|g| Arc::clone(g.journal())).collect()
    }

    async fn check_sealed_files(&self, patrol: &mut Patrol) {
        self.all().iter().for_each(|group| group.history().rescan());
        // The rate is the same where the pauses are longer.
        let count = SEGMENTS_PER_CHECK * self.pause_factor() as usize;
        let due = patrol.advance(self.journals(), count);
        let check = |(journal, segments): (Arc<Journal>, Vec<SegmentInfo>)| {
            check_files(&journal, || {
                if !matches!(journal.mark_vanished_among(&segments), Ok(0)) {
                    check_all_segments(&journal);
                }
            });
        };
        visit_each(self.io(), due, check).await;
    }

    async fn check_active_files(&self) {
        let state = Arc::clone(&self.state_log);
        // The job fails only if the runtime is shutting down.
        let _ = offloaded(self.io(), move || state.keep_names()).await;
        let check = |journal: Arc<Journal>| {
            check_files(&journal, || {
                let lost = journal.writes_without_name();
                journal.note_check(journal.dir(), lost.as_ref().err());
                if matches!(lost, Ok(true)) {
                    journal.queue_relink();
                    check_all_segments(&journal);
                }
            });
        };
        visit_each(self.io(), self.journals(), check).await;
    }
}
