//! openraft's log storage over the journal.
//!
//! A thin translation: the journal owns order, stamping, syncing and recovery. What this layer
//! adds is openraft's contract:
//!
//! * `append` returns when the entries are readable; its callback fires when they are synced.
//! * A vote or a truncation waits for the appends before it, so that storage I/O is one sequence.
//! * `purge` records a position and deletes nothing that no trim has passed: openraft calls it up to
//!   a snapshot's last entry right after an install.
//! * openraft may submit an append that follows a snapshot whose installation is still in progress.
//!   That append waits here.
//! * Opening reads no closed segment: terms come from the state log and the segments' names.
//! * What is reported as committed is never ahead of the journal: the journal clamps it at open.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::Stream;
use imprint_proto::batch::StampedBatch;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, impls};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::backlog::placeholders;
use super::catchup::{CatchUpLimit, QuorumMonitor};
use super::credit::LogCredit;
use super::leadership::LatestTerm;
use super::types::{
    AppRecord, Entry, LogId, TypeConfig, Vote, from_journal, log_id, log_pos, to_journal,
};
use crate::disk::offloaded;
use crate::journal::{Journal, LogPos, StoredEntry, VoteRecord};

/// The most that one AppendEntries carries, unless a single batch is larger. Bytes.
pub(crate) const APPEND_ENTRIES_MAX_BYTES: u64 = 1 << 20;

/// The most that is read from the disk for a follower, unless the read continues the one before it. Any other may be a probe, whose
/// entries the follower already has or cannot use.
const PROBE_MAX_BYTES: u64 = 4 << 10;

/// How a log read handles a damaged range. openraft stops the replica on any read error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DamagedReadPolicy {
    /// Fail. Used during start-up, so that the replica is repaired before it opens.
    Fail,
    WaitForRepair,
    ReplicaStopping,
}

const MAX_TRIMMED_SKIPPED_PER_READ: u64 = 1024;

/// Log storage and log reader of one group; clones share the journal.
#[derive(Clone, Debug)]
pub(crate) struct LogStore {
    journal: Arc<Journal>,
    damaged_read_policy: watch::Receiver<DamagedReadPolicy>,
    catch_up_limit: Arc<CatchUpLimit>,
    /// Set once Raft runs on this store.
    quorum_monitor: Arc<OnceLock<QuorumMonitor>>,
    install_lock: SnapshotInstallLock,
    /// While true, reads of batches return a [`LogStore::term_only_entry`]. Cleared once openraft has loaded the
    /// terms.
    is_starting: Arc<AtomicBool>,
    pub(super) latest_term: Arc<LatestTerm>,
    /// The index after the last read for replication. openraft has a clone for each follower.
    next_for_peer: Option<u64>,
    credit: LogCredit,
    /// The terms in which this replica has led since it was opened.
    led_terms: Arc<Mutex<Vec<u64>>>,
}

/// What a disk read for replication is charged to.
enum Payer<'a> {
    Limit(&'a CatchUpLimit),
    Credit,
    Nobody,
}

impl LogStore {
    pub(crate) fn new(
        journal: Arc<Journal>,
        damaged_read_policy: watch::Receiver<DamagedReadPolicy>,
        catch_up_limit: Arc<CatchUpLimit>,
        install_lock: SnapshotInstallLock,
    ) -> Self {
        LogStore {
            journal,
            damaged_read_policy,
            catch_up_limit,
            quorum_monitor: Arc::default(),
            install_lock,
            is_starting: Arc::default(),
            latest_term: Arc::default(),
            next_for_peer: None,
            credit: LogCredit::default(),
            led_terms: Arc::default(),
        }
    }

    pub(super) fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Avoids reading batches while openraft starts. For data partitions, which replay nothing: openraft then needs only the
    /// terms and memberships.
    pub(crate) fn without_replay(self) -> Self {
        self.is_starting.store(true, Ordering::Release);
        self
    }

    /// Ends the mode set by [`LogStore::without_replay`].
    pub(crate) fn finish_startup(&self) {
        self.is_starting.store(false, Ordering::Release);
    }

    /// Lets reads bypass the catch-up limit whenever the quorum needs a lagging replica.
    pub(crate) fn set_quorum_monitor(&self, quorum: QuorumMonitor) {
        self.quorum_monitor.get_or_init(|| quorum);
    }

    async fn quorum_needs_lagging_replica(&self) {
        match self.quorum_monitor.get() {
            Some(quorum) => {
                quorum
                    .wait_until_lagging_replica_needed(&self.journal)
                    .await
            }
            None => std::future::pending().await,
        }
    }

    /// Reads `from..to`, or a prefix of it. On damage, waits for a repair or a trim if [`DamagedReadPolicy`] says so.
    pub(super) async fn read(&self, from: u64, to: u64, max_bytes: u64) -> io::Result<Vec<Entry>> {
        match self.journal.read_cached(from, to, max_bytes) {
            Some(entries) => to_entries(entries),
            // Boxed, since the large future would otherwise be made and moved for each read.
            None => Box::pin(self.read_from_disk(from, to, max_bytes)).await,
        }
    }

    async fn read_from_disk(&self, from: u64, to: u64, max_bytes: u64) -> io::Result<Vec<Entry>> {
        let mut damage = self.journal.watch_damage();
        let mut on_damage = self.damaged_read_policy.clone();
        loop {
            damage.borrow_and_update();
            match read_entries(&self.journal, from, to, max_bytes).await {
                Err(_) if self.journal.is_damaged() && self.journal.is_trimmed_index(from) => {
                    return self.skip_trimmed(from, to).await;
                }
                Err(_)
                    if *on_damage.borrow_and_update() == DamagedReadPolicy::WaitForRepair
                        && self.journal.is_damaged() =>
                {
                    tokio::select! {
                        _ = damage.changed() => {}
                        _ = on_damage.changed() => {}
                    }
                }
                read => return to_entries(read?),
            }
        }
    }

    /// Reads a trimmed range of a damaged log, with `Damaged` placeholders for the batches. Trimmed batches cannot be repaired
    /// and are not needed.
    async fn skip_trimmed(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let to = to
            .min(self.journal.first_retained_index())
            .min(from.saturating_add(MAX_TRIMMED_SKIPPED_PER_READ));
        let mut passed = Vec::new();
        for index in from..to {
            match self.journal.data_pos(index) {
                Some(pos) => passed.push(damage_placeholder(pos)),
                None => {
                    let control = read_entries(&self.journal, index, index + 1, u64::MAX).await?;
                    passed.extend(to_entries(control)?);
                }
            }
        }
        Ok(passed)
    }

    /// Reads entries for replication. The tail cache is not throttled, since producers may be waiting.
    async fn read_for_peer(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        // Only consecutive reads from the disk keep their credit: what a follower misses while it is away is backlog.
        let credit = std::mem::take(&mut self.credit);
        let (credit, max_disk_bytes) = match self.next_for_peer == Some(from) {
            true => (credit, APPEND_ENTRIES_MAX_BYTES),
            false => (LogCredit::default(), PROBE_MAX_BYTES),
        };
        let entries = match self.journal.read_cached(from, to, APPEND_ENTRIES_MAX_BYTES) {
            Some(entries) => to_entries(entries)?,
            None => {
                let read = self.read_from_disk_for_peer(from, to, max_disk_bytes, credit);
                let (entries, credit) = Box::pin(read).await?;
                self.credit = credit;
                entries
            }
        };
        self.next_for_peer = entries.last().map(|last| last.log_id.index + 1);
        Ok(entries)
    }

    /// Reads as soon as the limit or `credit` allows, and returns the remaining credit. The limit goes first: its unused time is
    /// lost, while credit keeps.
    async fn read_from_disk_for_peer(
        &self,
        from: u64,
        to: u64,
        max_bytes: u64,
        mut credit: LogCredit,
    ) -> io::Result<(Vec<Entry>, LogCredit)> {
        let (payer, max_bytes) = tokio::select! {
            biased;
            allowed = self.wait_for_limit(from, max_bytes) => allowed,
            balance = credit.wait_for_balance(&self.journal) => (Payer::Credit, balance.min(max_bytes)),
        };
        let permit = self.wait_for_memory(from).await;
        let mut entries = self.read_or_placeholder(from, to, max_bytes).await?;
        if let Some(permit) = permit {
            hold_until_sent(&mut entries, permit)?;
        }
        let bytes = entries.iter().map(data_bytes).sum();
        match payer {
            Payer::Limit(limit) => limit.charge(bytes),
            Payer::Credit => credit.spend(bytes),
            Payer::Nobody => credit = LogCredit::default(),
        }
        Ok((entries, credit))
    }

    /// Waits until another read of a backlog may be in memory. Reads that the quorum needs do not wait for a slow follower's.
    async fn wait_for_memory(&self, from: u64) -> Option<OwnedSemaphorePermit> {
        // Producers bound the uncommitted entries. Moves are few, and their throttle may keep a read for long.
        let is_committed = self
            .journal
            .committed()
            .is_some_and(|pos| from <= pos.index);
        let quorum = self.quorum_monitor.get();
        let quorum = quorum.filter(|quorum| is_committed && !quorum.is_moving())?;
        let limit = &self.catch_up_limit;
        let for_quorum = async {
            quorum
                .wait_until_lagging_replica_needed(&self.journal)
                .await;
            Arc::clone(&limit.reads_for_quorum).acquire_owned().await
        };
        tokio::select! {
            biased;
            permit = Arc::clone(&limit.reads_in_memory).acquire_owned() => permit.ok(),
            permit = for_quorum => permit.ok(),
            () = quorum.wait_until_maybe_unwanted(from) => None,
        }
    }

    /// Waits until entry `from` may be read from the disk, and returns how much of `max_bytes`. Reads for learners obey the move
    /// throttle. Others obey the catch-up limit, unless they are near the log end or the quorum needs them.
    async fn wait_for_limit(&self, from: u64, max_bytes: u64) -> (Payer<'_>, u64) {
        if let Some(quorum) = self.quorum_monitor.get()
            && let Some(throttle) = quorum.throttle_learners(from).await
        {
            return (Payer::Limit(throttle), throttle.read_chunk_bytes(max_bytes));
        }
        if self.journal.is_near_end(from) {
            return (Payer::Nobody, max_bytes);
        }
        let is_unwanted = async {
            match self.quorum_monitor.get() {
                Some(quorum) => quorum.wait_until_maybe_unwanted(from).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.quorum_needs_lagging_replica() => return (Payer::Nobody, max_bytes),
            () = self.catch_up_limit.wait_until_allowed() => {}
            () = is_unwanted => {}
        }
        (Payer::Limit(&self.catch_up_limit), max_bytes)
    }

    /// Reads entries, but returns a `Damaged` placeholder for a batch that is damaged or in an unverified, possibly foreign
    /// segment. Waiting for the repair instead would block writes, because a new leader finds each follower's match index by
    /// sending entries.
    async fn read_or_placeholder(
        &self,
        from: u64,
        to: u64,
        max_bytes: u64,
    ) -> io::Result<Vec<Entry>> {
        let proved = self.journal.first_unverified_index(from);
        if let Some(pos) = self.journal.data_pos(from).filter(|_| proved <= from) {
            return Ok(vec![damage_placeholder(pos)]);
        }
        let to = to.min(proved.max(from.saturating_add(1)));
        let mut read = read_entries(&self.journal, from, to, max_bytes).await;
        if read.is_err() && self.journal.is_damaged() {
            // The first entry may lie before the damage, so try it alone.
            read = read_entries(&self.journal, from, from.saturating_add(1), max_bytes).await;
        }
        match (read, self.journal.data_pos(from)) {
            (Ok(entries), _) => to_entries(entries),
            (Err(_), Some(pos)) if self.journal.is_damaged() => Ok(vec![damage_placeholder(pos)]),
            (Err(error), _) => Err(error),
        }
    }

    /// While openraft starts, it reads entries only to learn their terms and the memberships. A blank entry with the same log id
    /// answers that without reading a segment, which may be damaged, or a batch, which may be large.
    fn term_only_entry(&self, index: u64) -> Option<Entry> {
        let pos = self.journal.data_pos(index);
        let pos = pos.filter(|_| self.is_starting.load(Ordering::Acquire))?;
        Some(Entry::new_blank(log_id(pos)))
    }
}

/// Ties `permit` to the bytes of the first batch, which live until the request is sent or given up.
fn hold_until_sent(entries: &mut [Entry], permit: OwnedSemaphorePermit) -> io::Result<()> {
    struct Permitted(
        Bytes,
        #[expect(dead_code, reason = "only held")] OwnedSemaphorePermit,
    );
    impl AsRef<[u8]> for Permitted {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    for entry in entries {
        if let EntryPayload::Normal(AppRecord::Stamped(batch)) = &mut entry.payload {
            let bytes = Bytes::from_owner(Permitted(batch.to_contiguous(), permit));
            *batch = StampedBatch::from_contiguous(bytes).map_err(io::Error::other)?;
            break;
        }
    }
    Ok(())
}

fn damage_placeholder(pos: LogPos) -> Entry {
    Entry::new(log_id(pos), EntryPayload::Normal(AppRecord::Damaged))
}

fn to_entry(stored: StoredEntry) -> io::Result<Entry> {
    from_journal(stored).map_err(io::Error::other)
}

fn to_entries(stored: Vec<StoredEntry>) -> io::Result<Vec<Entry>> {
    stored.into_iter().map(to_entry).collect()
}

pub(super) fn data_bytes(entry: &Entry) -> u64 {
    match &entry.payload {
        EntryPayload::Normal(AppRecord::Stamped(batch)) => batch.len(),
        _ => 0,
    }
}

/// Held while a replica installs a snapshot. Clones share the lock.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotInstallLock(watch::Sender<bool>);

impl SnapshotInstallLock {
    /// `None` while another installation is in progress: with a second snapshot in its queue, openraft may apply entries that
    /// it has already forgotten, and panic.
    pub(crate) fn try_begin(&self) -> Option<SnapshotInstallGuard> {
        let lock = |is_held: &mut bool| !std::mem::replace(is_held, true);
        let was_idle = self.0.send_if_modified(lock);
        was_idle.then(|| SnapshotInstallGuard(self.0.clone()))
    }

    async fn wait_until_idle(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.0.subscribe().wait_for(|is_held| !is_held).await;
    }
}

/// Releases a [`SnapshotInstallLock`] when dropped.
pub(crate) struct SnapshotInstallGuard(watch::Sender<bool>);

impl Drop for SnapshotInstallGuard {
    fn drop(&mut self) {
        self.0.send_replace(false);
    }
}

/// Reads entries without blocking the runtime: from the tail cache, or else in a blocking job.
pub(crate) async fn read_entries(
    journal: &Arc<Journal>,
    from: u64,
    to: u64,
    max_bytes: u64,
) -> io::Result<Vec<StoredEntry>> {
    if let Some(entries) = journal.read_cached(from, to, max_bytes) {
        return Ok(entries);
    }
    let reader = Arc::clone(journal);
    offloaded(journal.io(), move || reader.read(from, to, max_bytes)).await?
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (from, to) = bounds(&range);
        let (mut entries, mut next) = (Vec::new(), from);
        // A read can stop early at the end of a trimmed range, but openraft expects the whole range.
        while next < to {
            // A budget of 0 allows one entry.
            let max_bytes = if self.is_starting.load(Ordering::Acquire) {
                0
            } else {
                u64::MAX
            };
            let more = match self.term_only_entry(next) {
                Some(entry) => vec![entry],
                None => self.read(next, to, max_bytes).await?,
            };
            let Some(last) = more.last() else { break };
            next = last.index() + 1;
            entries.extend(more);
        }
        Ok(entries)
    }

    /// The entries if all are in memory, or else placeholders; see [`super::backlog`].
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        let entries = match self.journal.read_cached(from, to, u64::MAX) {
            Some(cached) => cached.into_iter().map(to_entry).collect(),
            None => {
                let unread = placeholders(&self.journal, from..to, &self.led_terms.lock());
                Vec::from_iter(unread.into_iter().map(Ok))
            }
        };
        futures_util::stream::iter(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.journal.vote().map(|record| Vote {
            leader_id: impls::leader_id_std::LeaderId {
                term: record.term,
                voted_for: record.voted_for.unwrap_or(0),
            },
            committed: record.committed,
        }))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.read_for_peer(start, end).await
    }

    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<LogId>,
    ) -> Result<Vec<LogId>, io::Error> {
        self.finish_startup();
        let (from, to) = (log_pos(range.start()), log_pos(range.end()));
        let ends = self.journal.term_ends(from, to);
        Ok(ends.into_iter().map(log_id).collect())
    }
}

fn bounds<RB: RangeBounds<u64>>(range: &RB) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        Ok(LogState {
            last_purged_log_id: self.journal.purged().map(log_id),
            last_log_id: self.journal.last().map(log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.latest_term.note_term(vote.leader_id.term);
        if vote.committed && vote.leader_id.voted_for == self.journal.owner().replica_id() {
            let purged_term = self.journal.purged().map_or(0, |pos| pos.term);
            let mut terms = self.led_terms.lock();
            terms.retain(|term| *term >= purged_term);
            terms.push(vote.leader_id.term);
        }
        let record = VoteRecord {
            term: vote.leader_id.term,
            voted_for: Some(vote.leader_id.voted_for),
            committed: vote.committed,
        };
        if crate::planted::Bug::VoteNotSynced.is_planted() {
            let journal = Arc::clone(&self.journal);
            self.journal
                .owner()
                .spawn(async move { journal.save_vote(record).await });
            return Ok(());
        }
        self.journal.save_vote(record).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(id) = committed {
            self.journal.note_committed(log_pos(&id));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.journal.committed().map(log_id))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // The only backpressure from a slow disk: openraft's core waits here, and so do its proposers and the leader's
        // replication stream.
        self.journal.wait_for_room().await;
        let entries: Result<Vec<_>, _> = entries.into_iter().map(to_journal).collect();
        let entries = entries.map_err(io::Error::other)?;
        let end = self.journal.last().map_or(0, |last| last.index + 1);
        if entries
            .first()
            .is_some_and(|first| first.pos().index != end)
        {
            self.install_lock.wait_until_idle().await;
        }
        self.journal
            .append(
                entries,
                Box::new(move |result| callback.io_completed(result)),
            )
            .map_err(io::Error::other)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.journal
            .truncate_after(last_log_id.map(|id| id.index))
            .await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.journal.purge(log_pos(&log_id)).await
    }
}
