//! Replicates the files of a partition's [history](crate::journal::history), whose manifest goes through Raft. A history
//! file ([`Row`]) is a segment and its index: two files on disk, each with its own hash.
//!
//! | module | job |
//! |---|---|
//! | `step` | the leader's side of a manifest change: Prepare, wait for the copies, Commit; and the check before a change of voters |
//! | `writer` | writes the output of a manifest change |
//! | `compress` | replaces a plain file with a compressed one |
//! | `copier` | one task per replica with history, which makes its directory match its manifest |
//! | `directory` | the local files, and which of them are intact |
//! | `download` | fetches a file from other replicas |
//! | `rebuild` | derives an index or a compressed file that no other replica has |
//! | `give_up` | replaces a file that every replica has lost with an empty one |
//! | `erasure` | confirms that a node has no record left that an erasure has removed |
//! | `proposer` | the few operations of Raft that `History` may use |
//! | `group` | gives a Raft group its `History` |
//! | `rpc` | the two requests between replicas |
//! | `tier` | copies of the files in a bucket |
//!
//! Invariants:
//! * A file gets its final name only after it was hashed and synced, and is reported only after its name is durable.
//! * Commit is proposed only when a majority of the voters has reported the manifest change's files, and the voters change only
//!   when a majority of the new ones has all files. One lock keeps the two apart.
//! * Copying uses no Raft message, so it does not wake a Raft group.

mod compress;
mod copier;
mod directory;
mod download;
mod erasure;
mod give_up;
mod group;
mod proposer;
mod rebuild;
pub(crate) mod rpc;
mod step;
mod tier;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub use directory::Scratch;
pub use erasure::{ErasurePass, ErasureProof, confirm_erasure};
pub use rpc::HistoryState;
pub use step::StepError;
pub use tier::{LocalRetention, Swept, TierConfig, TierCounts, TierError, TierStatus};
pub use writer::FileWriter;

pub(super) use directory::Directory;

use super::credit::FileCredits;
use super::repair::RepairStats;
use crate::journal::history::{FileHash, Row};
use crate::journal::{Journal, LogPos};
use crate::rpc::PeerTable;
use crate::throttle::Throttle;
use proposer::Proposer;

/// The most history files that a node copies at once for pending manifest changes, and again for catch-up. Each holds about 1 MiB.
const MAX_CONCURRENT_COPIES: usize = 4;
/// The rows that an idle replica compares with its directory for each call of [`History::rescan`], on average.
const ROWS_PER_RESCAN: usize = 256;

/// The files that a replica's manifest names and the replica lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HistoryStatus {
    /// The files that are absent or damaged, and not uploaded.
    pub missing: Vec<FileHash>,
    pub missing_bytes: u64,
    /// The files that exist, and failed a check.
    pub damaged: Vec<FileHash>,
    /// The history files whose segment or index had no good copy, here or on any other replica when last asked.
    pub lost: Vec<Row>,
    /// Why copying is stuck, or that a local segment contradicts an adoption. Empty otherwise.
    pub error: String,
}

/// The copy limits, counters and bucket that a node's replicas share.
pub(super) struct NodeHistory {
    /// Separate from `catch_up_permits`, so that throttled copies do not delay a manifest change.
    change_permits: Semaphore,
    pub catch_up_permits: Semaphore,
    /// A compression keeps one thread busy, so a node builds one file at a time.
    compression_permits: Semaphore,
    /// Not per replica: a reopened replica must not reuse a name that a writer of the old one still has.
    next_scratch_id: AtomicU64,
    stats: Arc<RepairStats>,
    tier: tier::NodeTier,
}

impl NodeHistory {
    pub fn new(stats: Arc<RepairStats>) -> Self {
        Self {
            change_permits: Semaphore::new(MAX_CONCURRENT_COPIES),
            catch_up_permits: Semaphore::new(MAX_CONCURRENT_COPIES),
            compression_permits: Semaphore::new(1),
            next_scratch_id: AtomicU64::new(0),
            stats,
            tier: tier::NodeTier::default(),
        }
    }
}

/// One replica's history files, their task and the leader's locks.
pub(super) struct ReplicaHistory {
    pub node: Arc<NodeHistory>,
    pub directory: Arc<Directory>,
    has_copier: AtomicBool,
    rescan_requests: AtomicU64,
    /// The highest id of an erasure that the replica has confirmed since it was opened.
    confirmed_erasure: AtomicU64,
    /// Held from before a Prepare until its manifest change has ended.
    change_lock: Arc<tokio::sync::Mutex<()>>,
    /// Held from counting copies until the Commit or membership entry that relies on the count is applied. Holds the last manifest
    /// change for which a Commit was proposed.
    pub voters_lock: tokio::sync::Mutex<Option<LogPos>>,
    /// By replica id, the bytes of history that the replica had at the last check before a change of voters.
    pub copied_bytes: Mutex<BTreeMap<u64, u64>>,
    file_credits: FileCredits,
    /// The files that would shrink little, by their first offsets.
    kept_plain: Mutex<BTreeMap<u64, FileHash>>,
    tier: tier::ReplicaTier,
    /// For background tasks, which must not keep the replica in memory.
    replica: Weak<super::Group>,
}

impl ReplicaHistory {
    /// Lists the files of a replica that has history, so that they count from the moment it opens.
    pub async fn open(node: &Arc<NodeHistory>, journal: &Arc<Journal>) -> Self {
        let directory = Arc::new(Directory::new(Arc::clone(journal)));
        if journal.has_history() {
            // The copier lists them again, and reports an error.
            let _ = directory.run(Directory::list).await;
        }
        Self {
            node: Arc::clone(node),
            directory,
            has_copier: AtomicBool::new(false),
            rescan_requests: AtomicU64::new(0),
            confirmed_erasure: AtomicU64::new(0),
            change_lock: Arc::default(),
            voters_lock: tokio::sync::Mutex::default(),
            copied_bytes: Mutex::default(),
            file_credits: FileCredits::default(),
            kept_plain: Mutex::default(),
            tier: tier::ReplicaTier::default(),
            replica: Weak::new(),
        }
    }

    /// Sets the replica that the background tasks work on.
    pub fn owned_by(mut self, group: &Weak<super::Group>) -> Self {
        self.replica = group.clone();
        self
    }
}

/// One replica's history and tiering operations, over its journal and a narrow view of its Raft.
#[derive(Clone, Copy)]
pub struct History<'a> {
    group: u64,
    replica: u64,
    journal: &'a Arc<Journal>,
    peers: &'a PeerTable,
    state: &'a ReplicaHistory,
    raft: Proposer<'a>,
}

impl History<'_> {
    /// Starts the copier once the replica has its first manifest, and cancels an abandoned manifest change. Called periodically.
    pub fn review(&self) {
        if self.journal.has_history() {
            self.start_copier();
            self.cancel_abandoned_change();
        }
    }

    /// Starts the copier if this replica has history and the copier never ran.
    pub fn start_copier(&self) {
        if self.journal.has_history() && !self.state.has_copier.swap(true, Ordering::AcqRel) {
            let (replica, owner) = (&self.state.replica, self.journal.owner());
            owner.spawn(copier::run(replica.clone()));
            owner.spawn(tier::repair(replica.clone()));
        }
    }

    /// Has the copier, if there is one, list its directory again. Called periodically; a long history skips calls.
    pub fn rescan(&self) {
        let every = self.journal.manifest().rows.len().div_ceil(ROWS_PER_RESCAN);
        let requests = self.state.rescan_requests.fetch_add(1, Ordering::Relaxed);
        if requests.is_multiple_of(every.max(1) as u64) {
            self.state.directory.copier_wake.notify_one();
        }
    }

    pub fn status(&self) -> HistoryStatus {
        let mut status = self.state.directory.status();
        if status.error.is_empty() {
            status
                .error
                .clone_from(&self.state.tier.repair_error.lock());
        }
        status
    }

    /// The total length of the files that a new replica copies: the history files that are not uploaded.
    pub fn bytes_to_copy(&self) -> u64 {
        let manifest = self.journal.manifest();
        self.state.directory.totals(&manifest).waiting_bytes
    }

    /// Has a history file hashed again, and replaced if it is damaged or gone. Never blocks.
    pub fn report_damage(&self, file: FileHash) {
        if self.state.directory.has(file) {
            self.state.directory.request_check(file);
        }
    }

    /// Hashes all local history files, and returns the damaged and the absent ones, unless evicted. Their repair follows.
    pub async fn check_files(&self, throttle: Arc<dyn Throttle>) -> Vec<FileHash> {
        let mut bad = Vec::new();
        let mut rows = self.journal.manifest().rows.clone();
        rows.retain(|row| !self.state.directory.is_evicted(row));
        for row in rows {
            let all: Vec<_> = row.files().map(|(_, file)| file.hash).into();
            let throttle = Arc::clone(&throttle);
            let check = move |directory: &Directory| {
                let mut pace = |bytes| directory.journal().pace(&*throttle, bytes);
                Ok(directory.scrub(&row, &mut pace))
            };
            bad.extend(self.state.directory.run(check).await.unwrap_or(all));
        }
        // A manifest change or a trim may have removed files meanwhile.
        let manifest = self.journal.manifest();
        let is_in = |row: &Row, file| row.segment.hash == file || row.index.hash == file;
        bad.retain(|file| manifest.rows.iter().any(|row| is_in(row, *file)));
        bad
    }

    /// Reserves temporary names for one history file's segment and index. The partition must have history.
    pub async fn scratch(&self) -> io::Result<Scratch> {
        let ids = &self.state.node.next_scratch_id;
        let id = ids.fetch_add(1, Ordering::Relaxed);
        Scratch::reserve(&self.state.directory, id).await
    }
}
