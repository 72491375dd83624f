//! Decides how a group commit becomes durable: at once or after a wait, and whether its bytes are written twice.
//!
//! A sync that extends a file also writes the file system's journal. Small commits avoid that at the price of writing each byte
//! twice: as zeros beforehand, or as a copy in the write-ahead log. That halves what a volume carries, so a [`Load::Bulk`] is
//! treated differently:
//!
//! | | [`Load::Light`] | [`Load::Bulk`] |
//! |---|---|---|
//! | through the write-ahead log, while that is in use | up to 32 KiB | up to 20 KiB |
//! | else over zeros | below 256 KiB | up to 20 KiB |
//! | waits for more batches | never | if more have recently been in flight |
//!
//! # Why does waiting not slow down a producer that waits for its replies?
//!
//! A journal expects about as many batches as were recently unsynced at the same time, and syncs the moment it has them. A
//! producer with one batch in flight never waits. One with five gets a sync for all five, where two syncs would have taken turns.

use imprint_proto::batch::StampedBatch;

use super::{Completion, GroupCommit, Journal, Work, WriteQueue};
use crate::disk::{FULL_BATCH_BYTES, Ticket};

/// Above this, a copy in the write-ahead log costs more than a sync.
pub(super) const MAX_WAL_WRITE_BYTES: u64 = 32 << 10;
/// From this size on, zeros delay a commit more than the file system's journal does.
const PREALLOCATE_BELOW_COMMIT_BYTES: u64 = 256 << 10;
/// What ext4's journal writes for a sync that extends a file. A smaller commit is cheaper written twice.
const FILE_SYSTEM_JOURNAL_BYTES: u64 = 20 << 10;

/// A commit of this size waits for nothing: its sync adds at most a fifth.
const AMPLE_COMMIT_BYTES: u64 = 128 << 10;
/// The same in a crowd of journals, whose syncs share the commits of the file system's journal.
const AMPLE_CROWDED_COMMIT_BYTES: u64 = 40 << 10;

/// A journal expects as many batches as were unsynced during any of this many commits.
const REMEMBERED_COMMITS: usize = 8;
/// If that number varies, it does not show the producer's limit, and at least this many are expected.
const MIN_UNSTEADY_BATCHES: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    Light,
    /// Full batches, on a node that gets those at a sustained rate.
    Bulk,
}

/// What is put after a segment's last batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Preparation {
    Nothing,
    /// Written and synced zeros, over which a sync changes no metadata.
    Zeros,
    /// Disk space that is allocated and not written, in which a sync changes less metadata.
    Space,
}

impl Load {
    fn max_wal_write_bytes(self) -> u64 {
        match self {
            Self::Light => MAX_WAL_WRITE_BYTES,
            Self::Bulk => FILE_SYSTEM_JOURNAL_BYTES,
        }
    }

    pub fn preparation(self, avg_commit_bytes: u64, is_wal_in_use: bool) -> Preparation {
        match self {
            _ if avg_commit_bytes >= PREALLOCATE_BELOW_COMMIT_BYTES => Preparation::Nothing,
            Self::Bulk if avg_commit_bytes > FILE_SYSTEM_JOURNAL_BYTES => Preparation::Space,
            // Most of these commits would be written three times.
            _ if is_wal_in_use && avg_commit_bytes <= MAX_WAL_WRITE_BYTES => Preparation::Nothing,
            _ => Preparation::Zeros,
        }
    }
}

/// Whether the next group commit waits for more batches.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    #[default]
    NotBegun,
    InPacer(Ticket),
    Over,
}

/// What a journal has learned from its last commits.
#[derive(Default)]
pub(super) struct RecentCommits {
    /// A moving average.
    pub avg_bytes: u64,
    /// For each, the batches that were unsynced when it ended, including its own.
    unsynced_batches: [u32; REMEMBERED_COMMITS],
}

impl RecentCommits {
    pub fn record(&mut self, bytes: u64, unsynced_batches: u32) {
        self.avg_bytes = (self.avg_bytes * 3 + bytes) / 4;
        self.unsynced_batches.rotate_right(1);
        self.unsynced_batches[0] = unsynced_batches;
    }

    fn expected_batches(&self) -> u32 {
        let most = self.unsynced_batches.into_iter().max().unwrap_or(0);
        match most <= 1 || self.unsynced_batches.iter().all(|seen| *seen == most) {
            true => most,
            false => most.max(MIN_UNSTEADY_BATCHES),
        }
    }
}

fn is_full(batch: &StampedBatch) -> bool {
    batch.len() >= FULL_BATCH_BYTES
}

impl GroupCommit {
    pub(super) fn has_full_batches(&self) -> bool {
        self.end - self.pos >= FULL_BATCH_BYTES * self.batches.len() as u64
    }
}

impl Journal {
    fn load(&self, has_full_batches: bool) -> Load {
        let (pacer, clock) = (&self.io.pacer, &self.io.clock);
        match has_full_batches && pacer.is_load_sustained(clock.steady_micros()) {
            true => Load::Bulk,
            false => Load::Light,
        }
    }

    pub(super) fn load_of(&self, run: &GroupCommit) -> Load {
        self.load(run.has_full_batches())
    }

    /// `None` unless the next step is a new write.
    fn load_of_next_write(&self, queue: &WriteQueue) -> Option<Load> {
        let is_write = matches!(queue.work.front(), Some(Work::Write { .. }));
        let full_bytes = FULL_BATCH_BYTES * u64::from(queue.unsynced_batches);
        (is_write && queue.step_awaiting_space.is_none())
            .then(|| self.load(queue.unsynced_bytes >= full_bytes))
    }

    /// Whether the next step is a write that the write-ahead log should take.
    pub(super) fn has_small_write_next(&self, queue: &WriteQueue) -> bool {
        self.load_of_next_write(queue)
            .is_some_and(|load| queue.unsynced_bytes <= load.max_wal_write_bytes())
    }

    /// Whether the next step is a write that should wait for more batches. A small batch, such as a transaction's marker, and any
    /// other work end the wait.
    pub(super) fn expects_more_batches(&self, queue: &WriteQueue) -> bool {
        let can_wait = |work: &Work| match work {
            Work::Write { batch, .. } => is_full(batch),
            other => matches!(other, Work::Complete(Completion::Synced { .. })),
        };
        let ample_bytes = || match self.io.pacer.is_crowded() {
            true => AMPLE_CROWDED_COMMIT_BYTES,
            false => AMPLE_COMMIT_BYTES,
        };
        queue.unsynced_batches < queue.recent_commits.expected_batches()
            && self.load_of_next_write(queue) == Some(Load::Bulk)
            && queue.unsynced_bytes < ample_bytes()
            && queue.work.iter().all(can_wait)
    }
}
