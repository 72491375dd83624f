//! The scrub: rereads every sealed segment and history file within a fixed period, at a bounded rate.
//!
//! It starts with the parts of the active segments that start-up did not read. It then takes one segment at
//! a time, by Raft group id and offset. The pace follows from the amount of data and the period, and never exceeds the
//! configured rate. The position is kept in the meta store; losing it restarts the round.
//!
//! The journal marks the damage that is found, and repair fixes it. Valid segments are also compared with the other
//! replicas' copies: see [`super::compare`]. A history file is compared with its hash in the manifest instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::check_unless_stuck;
use crate::consensus::group::Group;
use crate::consensus::groups::Groups;
use crate::consensus::history::Directory;
use crate::disk::Offload;
use crate::disk::offloaded;
use crate::journal::history::Row;
use crate::journal::{Journal, SegmentDigest, SegmentInfo, SegmentName};
use crate::meta::MetaStore;
use crate::timers;

const CURSOR_KEY: &[u8] = b"scrub/cursor";
/// The pause when no segment is left to scrub in this round, and between rounds.
const IDLE_PAUSE: Duration = Duration::from_secs(1);
/// The slowest pace in bytes per second, unless the configured rate is lower.
const MIN_BYTES_PER_SECOND: u64 = 256 << 10;
/// Bytes per read when checking an active segment.
const TAIL_READ_BYTES: u64 = 1 << 20;
/// The longest uninterrupted sleep of a scrub job, so that the job does not delay shutdown.
const MAX_SLEEP: Duration = Duration::from_millis(20);

/// The pace of the scrub, which rereads sealed segments to detect corruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubConfig {
    /// The maximum read rate. 0 disables the scrub.
    pub bytes_per_second: u64,
    /// The target time for one pass over all sealed segments.
    pub interval: Duration,
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self {
            bytes_per_second: 16 << 20,
            interval: Duration::from_secs(7 * 24 * 3600),
        }
    }
}

/// The next segment to read, and when the round began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ScrubCursor {
    group: u64,
    offset: u64,
    round_began_us: u64,
}

impl ScrubCursor {
    fn encode(&self) -> [u8; 24] {
        let mut bytes = [0; 24];
        for (at, number) in [self.group, self.offset, self.round_began_us]
            .iter()
            .enumerate()
        {
            bytes[at * 8..at * 8 + 8].copy_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let number = |at: usize| {
            bytes
                .get(at..at + 8)?
                .try_into()
                .ok()
                .map(u64::from_le_bytes)
        };
        (bytes.len() == 24).then_some(())?;
        Some(Self {
            group: number(0)?,
            offset: number(8)?,
            round_began_us: number(16)?,
        })
    }
}

enum ScrubTarget {
    Segment(SegmentInfo),
    Row(Row),
}

/// The bytes per second that read `total` in 80% of the interval, raised to [`MIN_BYTES_PER_SECOND`] and capped at the configured rate.
fn scrub_bytes_per_second(total: u64, config: &ScrubConfig) -> u64 {
    let seconds = (config.interval.as_secs() * 4 / 5).max(1);
    (total / seconds)
        .max(MIN_BYTES_PER_SECOND)
        .min(config.bytes_per_second)
}

fn time_at_rate(bytes: u64, rate: u64) -> Duration {
    imprint_proto::pacing::transfer_time(bytes, rate.max(1)).unwrap_or_default()
}

/// A flag that turns false on drop, which cancels a blocking job when its task is dropped.
struct CancelOnDrop(Arc<AtomicBool>);

impl Default for CancelOnDrop {
    fn default() -> Self {
        Self(Arc::new(AtomicBool::new(true)))
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Sleeps for `time` in a blocking job, returning early once `is_wanted` is false. Returns `is_wanted()`.
fn sleep_while(is_wanted: impl Fn() -> bool, offload: &Arc<dyn Offload>, time: Duration) -> bool {
    let mut left = time;
    while is_wanted() && !left.is_zero() {
        let some = left.min(MAX_SLEEP);
        offload.pause(some);
        left -= some;
    }
    is_wanted()
}

async fn check_manifest_copies(journal: &Arc<Journal>) {
    let checked = journal.repair_manifest_copies().await;
    journal.note_check(&journal.history_dir(), checked.as_ref().err());
}

impl Groups {
    /// Iterates over the open replicas, looking each up only when it is reached. Holding them all during slow work would keep
    /// the files of a deleted replica open.
    pub(super) fn iter_open(&self) -> impl Iterator<Item = Arc<Group>> {
        let ids: Vec<u64> = self.open_replicas.read().keys().copied().collect();
        ids.into_iter().filter_map(|id| self.get(id))
    }

    /// Scrubs until the node stops; spawn it once.
    pub async fn scrub(self: Arc<Self>, progress: Arc<dyn MetaStore>) {
        let config = self.config.scrub;
        if config.bytes_per_second == 0 {
            return;
        }
        let mut cursor = self.load_cursor(&progress).await;
        loop {
            self.check_unverified_tails().await;
            match self.next_segment(&cursor) {
                Some((group, target)) => {
                    let rate = scrub_bytes_per_second(self.sealed_bytes(), &config);
                    cursor.group = group.id();
                    cursor.offset = match &target {
                        ScrubTarget::Segment(segment) => segment.end_offset,
                        ScrubTarget::Row(row) => row.to,
                    };
                    let scrub = async {
                        match target {
                            ScrubTarget::Segment(it) => self.scrub_segment(&group, &it, rate).await,
                            ScrubTarget::Row(row) => self.scrub_row(&group, row, rate).await,
                        }
                    };
                    if check_unless_stuck(group.journal(), scrub).await.is_none()
                        && group.journal().hangs()
                    {
                        // Its other segments wait for the next round.
                        cursor.offset = u64::MAX;
                    }
                    self.save_cursor(&progress, cursor).await;
                }
                None if self.round_is_over(&cursor, &config) => {
                    cursor = ScrubCursor {
                        group: 0,
                        offset: 0,
                        round_began_us: self.io().clock.now_micros(),
                    };
                    timers::pause(IDLE_PAUSE.min(config.interval)).await;
                }
                None => {
                    let pause = IDLE_PAUSE * self.pause_factor();
                    tokio::time::sleep(pause.min(config.interval)).await;
                }
            }
        }
    }

    /// Checks, once, the batches of each active segment that recovery did not read.
    pub(crate) async fn check_unverified_tails(&self) {
        for group in self.iter_open() {
            let Some(unread) = group.journal().take_unverified_range() else {
                continue;
            };
            let mut at = unread.start;
            while at < unread.end {
                let journal = Arc::clone(group.journal());
                let read = offloaded(group.journal().io(), move || {
                    journal.read_for_repair(at, TAIL_READ_BYTES)
                });
                let Some(read) = check_unless_stuck(group.journal(), read).await else {
                    group.journal().keep_unverified_range(at..unread.end);
                    break;
                };
                // On an error, the journal has marked the damage, or the offset was trimmed or truncated.
                let Ok(Ok(batches)) = read else {
                    break;
                };
                let Some(last) = batches.last() else { break };
                at = last.batch.next_offset();
                let bytes = batches.iter().map(|placed| placed.batch.len()).sum();
                tokio::time::sleep(time_at_rate(bytes, self.config.scrub.bytes_per_second)).await;
            }
        }
    }

    /// The rate of the checks that must run even when the scrub is disabled.
    pub(super) fn check_rate(&self) -> u64 {
        match self.config.scrub.bytes_per_second {
            0 => ScrubConfig::default().bytes_per_second,
            rate => rate,
        }
    }

    /// Repeats the checks of segments and manifests that could not run. Those of [`super::missing_files`] are periodic anyway.
    pub(super) async fn repeat_failed_checks(&self, group: &Arc<Group>) {
        for (path, _) in group.journal().failed_checks() {
            let journal = Arc::clone(group.journal());
            let name = path.file_name().and_then(|name| name.to_str());
            match journal.segments().into_iter().find(|it| it.path == path) {
                Some(it) if it.sealed => self.scrub_segment(group, &it, self.check_rate()).await,
                // The journal notes the outcome.
                Some(it) => {
                    _ = offloaded(group.journal().io(), move || {
                        journal.verify_if_active(it.base_offset)
                    })
                    .await
                }
                None if path == journal.history_dir() => check_manifest_copies(&journal).await,
                // The segment has left the log.
                None if name.and_then(SegmentName::parse).is_some() => {
                    journal.note_check(&path, None)
                }
                None => {}
            }
        }
    }

    fn round_is_over(&self, cursor: &ScrubCursor, config: &ScrubConfig) -> bool {
        let now = self.io().clock.now_micros();
        let interval = u64::try_from(config.interval.as_micros()).unwrap_or(u64::MAX);
        // A clock that went back must not stop the scrub.
        now < cursor.round_began_us || now - cursor.round_began_us >= interval
    }

    async fn load_cursor(&self, progress: &Arc<dyn MetaStore>) -> ScrubCursor {
        let store = Arc::clone(progress);
        let kept = offloaded(self.io(), move || store.get(CURSOR_KEY)).await;
        let kept = match kept {
            Ok(Ok(kept)) => kept,
            // Losing the cursor only restarts the round.
            Ok(Err(_)) | Err(_) => None,
        };
        let start = ScrubCursor {
            group: 0,
            offset: 0,
            round_began_us: self.io().clock.now_micros(),
        };
        kept.and_then(|bytes| ScrubCursor::decode(&bytes))
            .unwrap_or(start)
    }

    async fn save_cursor(&self, progress: &Arc<dyn MetaStore>, cursor: ScrubCursor) {
        let store = Arc::clone(progress);
        let saved = offloaded(self.io(), move || store.put(CURSOR_KEY, &cursor.encode())).await;
        if let Ok(Err(error)) = saved {
            tracing::debug!(%error, "could not save the scrub position");
        }
    }

    /// The first row of history or sealed segment at or after the cursor.
    fn next_segment(&self, cursor: &ScrubCursor) -> Option<(Arc<Group>, ScrubTarget)> {
        self.all()
            .into_iter()
            .filter(|group| group.id() >= cursor.group)
            .find_map(|group| {
                let from = if group.id() == cursor.group {
                    cursor.offset
                } else {
                    0
                };
                let manifest = group.journal().manifest();
                // The first row also stands for the manifest.
                let is_checked = |row: &Row| {
                    row.from <= manifest.log_start || !group.history.directory.is_evicted(row)
                };
                if let Some(row) = manifest
                    .rows
                    .iter()
                    .find(|row| row.to > from && is_checked(row))
                {
                    return Some((group, ScrubTarget::Row(row.clone())));
                }
                let segments = group.journal().segments();
                let next = segments
                    .into_iter()
                    .find(|segment| segment.sealed && segment.base_offset >= from);
                next.map(|segment| (group, ScrubTarget::Segment(segment)))
            })
    }

    fn sealed_bytes(&self) -> u64 {
        let groups = self.all();
        groups
            .iter()
            .map(|group| group.history().local_bytes())
            .sum()
    }

    async fn scrub_segment(&self, group: &Arc<Group>, segment: &SegmentInfo, rate: u64) {
        if let Some(digest) = self.check_segment(group, segment.base_offset, rate).await {
            self.compare_with_replicas(group, &[digest]).await;
        }
    }

    /// Hashes the files of a row at `rate` bytes per second; with the first row, also checks the manifest's copies.
    async fn scrub_row(&self, group: &Arc<Group>, row: Row, rate: u64) {
        let journal = Arc::clone(group.journal());
        if journal.manifest().rows.first() == Some(&row) {
            check_manifest_copies(&journal).await;
        }
        let offload = Arc::clone(&self.io().offload);
        let wanted = CancelOnDrop::default();
        let (still, bytes) = (
            Arc::clone(&wanted.0),
            group.history.directory.local_bytes(&row),
        );
        let check = move |directory: &Directory| {
            // Stop if the file is deleted: it uses disk space for as long as it is open.
            let is_wanted = || still.load(Ordering::Relaxed) && directory.keeps(&row);
            let mut pace = |bytes| sleep_while(is_wanted, &offload, time_at_rate(bytes, rate));
            Ok(directory.scrub(&row, &mut pace))
        };
        if group.history.directory.run(check).await.is_ok() {
            self.repair_stats.record_scrub(bytes);
        }
    }

    /// Reads and validates a sealed segment at `rate` bytes per second. Returns its digest, or `None` if it is damaged or the
    /// check did not finish.
    pub(crate) async fn check_segment(
        &self,
        group: &Arc<Group>,
        base: u64,
        rate: u64,
    ) -> Option<SegmentDigest> {
        let journal = Arc::clone(group.journal());
        let offload = Arc::clone(&self.io().offload);
        let wanted = CancelOnDrop::default();
        let still = Arc::clone(&wanted.0);
        let check = offloaded(group.journal().io(), move || {
            // Stop if the segment is deleted: its file uses disk space for as long as it is open.
            let is_wanted = || still.load(Ordering::Relaxed) && journal.has_segment(base);
            let mut pace = |bytes| sleep_while(is_wanted, &offload, time_at_rate(bytes, rate));
            journal.check_segment(base, &mut pace)
        })
        .await;
        drop(wanted);
        match check {
            Ok(Ok(checked)) => {
                self.repair_stats.record_scrub(checked.bytes);
                if checked.digest.is_none() {
                    self.repair_stats.record_damage_found();
                }
                return checked.digest;
            }
            // The segment was trimmed meanwhile, the node is stopping, or the journal has noted the check as failed.
            Ok(Err(error)) => {
                tracing::debug!(group = group.id(), base, %error, "a segment was not scrubbed")
            }
            Err(error) => {
                tracing::debug!(group = group.id(), base, %error, "a segment was not scrubbed")
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    #[test]
    fn the_pace_follows_from_how_much_there_is() {
        let config = ScrubConfig {
            bytes_per_second: 16 << 20,
            interval: Duration::from_secs(1000),
        };
        assert_eq!(scrub_bytes_per_second(0, &config), MIN_BYTES_PER_SECOND);
        assert_eq!(scrub_bytes_per_second(800 << 20, &config), 1 << 20);
        assert_eq!(scrub_bytes_per_second(u64::MAX, &config), 16 << 20);
        assert_eq!(time_at_rate(1 << 20, 1 << 20), Duration::from_secs(1));
    }

    /// Notes how long it was asked to wait, and who waits goes away after a while.
    struct Waits(AtomicU64, std::sync::Weak<AtomicBool>);

    impl Offload for Waits {
        fn run(&self, job: Box<dyn FnOnce() + Send>) {
            job();
        }

        fn pause(&self, time: Duration) {
            let before = self.0.fetch_add(time.as_millis() as u64, Ordering::Relaxed);
            if before >= 1000 {
                self.1.upgrade().unwrap().store(false, Ordering::Relaxed);
            }
        }
    }

    #[test]
    fn a_slow_scrub_does_not_keep_a_node_from_stopping() {
        let wanted = CancelOnDrop::default();
        let waits = Arc::new(Waits(AtomicU64::new(0), Arc::downgrade(&wanted.0)));
        let offload: Arc<dyn Offload> = waits.clone();
        let is_wanted = || wanted.0.load(Ordering::Relaxed);
        assert!(sleep_while(is_wanted, &offload, Duration::from_millis(999)));
        assert_eq!(waits.0.load(Ordering::Relaxed), 999);
        assert!(!sleep_while(is_wanted, &offload, Duration::from_secs(250)));
        assert!(waits.0.load(Ordering::Relaxed) < 1100);
    }

    #[test]
    fn the_place_survives_in_bytes() {
        let cursor = ScrubCursor {
            group: 7,
            offset: 1 << 40,
            round_began_us: 99,
        };
        assert_eq!(ScrubCursor::decode(&cursor.encode()), Some(cursor));
        assert_eq!(ScrubCursor::decode(&[1, 2, 3]), None);
    }
}
