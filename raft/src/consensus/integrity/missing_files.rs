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
use crate::disk::gate::Work;
use crate::disk::{Io, moved_away, offloaded, read_if_file};
use crate::journal::Journal;
use crate::{identity, version_mark};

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
    /// Checks the next `count` segments, or all that are left, and returns where to continue. Blocks.
    fn advance(self, journals: &[Arc<Journal>], mut count: usize) -> Self {
        for journal in journals.iter().filter(|it| it.group() >= self.group) {
            let Ok(_admission) = journal.owner().admit(Work::Background) else {
                continue;
            };
            let group = journal.group();
            let from = if group == self.group { self.offset } else { 0 };
            let segments = journal.segments_after(from, count);
            if !matches!(journal.mark_vanished_among(&segments), Ok(0)) {
                check_all_segments(journal);
            }
            count -= segments.len();
            if let (0, Some(last)) = (count, segments.last()) {
                let offset = last.end_offset;
                return Self { group, offset };
            }
        }
        Self::default()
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
                patrol = self.check_sealed_files(patrol).await;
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

    async fn check_sealed_files(&self, patrol: Patrol) -> Patrol {
        self.all().iter().for_each(|group| group.history().rescan());
        // The rate is the same where the pauses are longer.
        let count = SEGMENTS_PER_CHECK * self.pause_factor() as usize;
        let journals = self.journals();
        let advanced = offloaded(self.io(), move || patrol.advance(&journals, count));
        advanced.await.unwrap_or(patrol)
    }

    async fn check_active_files(&self) {
        let (state, journals) = (Arc::clone(&self.state_log), self.journals());
        let looked = offloaded(self.io(), move || {
            state.keep_names();
            let mut nameless = Vec::new();
            for journal in journals {
                let Ok(_admission) = journal.owner().admit(Work::Background) else {
                    continue;
                };
                let lost = journal.writes_without_name();
                journal.note_check(journal.dir(), lost.as_ref().err());
                if matches!(lost, Ok(true)) {
                    check_all_segments(&journal);
                    nameless.push(journal);
                }
            }
            nameless
        });
        for journal in looked.await.unwrap_or_default() {
            // This queues after writes that may be waiting for disk space. The timeout keeps it from delaying the other
            // checks.
            let named = tokio::time::timeout(FILE_CHECK_INTERVAL, journal.name_again());
            if let Ok(Err(error)) = named.await {
                // A failed write has ended the process.
                tracing::debug!(group = journal.group(), %error, "could not restore the active segment's file");
            }
        }
    }
}
