//! openraft's state machine: applies committed entries.
//!
//! For a data partition the log is the state, so applying means advancing the high watermark and answering the proposer. A
//! Raft group with state of its own, such as the controller, implements [`Machine`].
//!
//! Invariants:
//! * The high watermark advances before the proposer is answered, so that a poll on this node sees what was acknowledged. A
//!   trim is durable here before its proposer is answered.
//! * The manifest covers every applied entry, durably, so no purge can lose one.
//! * A data partition resumes at its saved commit position; a state machine replays from its snapshot. Neither is ever ahead
//!   of the synced journal.
//! * Neither resumes before its snapshot. openraft would install it while starting, and then read the entries that this purged.
//! * A snapshot file that is ahead of the journal is an installation that a crash interrupted. It is completed before Raft
//!   reads the log.
//! * An unusable snapshot file leads to a longer replay, or to an error that names the file.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use imprint_proto::batch::StampedBatch;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, SnapshotMeta};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::backlog::{Backlog, Needs};
use super::snapshot::{
    DecodedSnapshot, FoundSnapshots, SnapshotFiles, SnapshotMetaOf, SnapshotOf, SnapshotOwner,
    SnapshotPosition,
};
use super::store::LogStore;
use super::types::{
    AppRecord, Applied, Entry, LogId, StoredMembership, TypeConfig, decode_membership, log_id,
    log_pos,
};
use crate::disk::offloaded;
use crate::journal::history::{Catalog, HistoryEntry};
use crate::journal::{ControlKind, Journal, LogPos};
use crate::planted::Bug;

/// A replicated state machine. Calls come from one task, in log order.
pub trait Machine: Send + Sync + 'static {
    /// False if the log itself is the state. A restart then resumes at the saved commit position instead of replaying.
    fn keeps_state(&self) -> bool {
        true
    }

    /// True if no request waits for a follower's state. Replication is then paced like that of a partition without readers.
    fn followers_may_lag(&self) -> bool {
        false
    }

    /// Returns a machine in its initial state that shares this one's observers. Used to reopen a replica after a repair.
    fn fresh(&self) -> Box<dyn Machine>;

    /// Applies one committed batch and returns the proposer's reply. Must be deterministic and must not fail: report an
    /// invalid command in the reply.
    fn apply(&mut self, batch: &StampedBatch) -> Bytes;

    /// Serializes the whole state in a versioned format.
    fn snapshot(&self) -> Bytes;

    /// Replaces the state with a snapshot, or returns why the snapshot is invalid.
    fn restore(&mut self, snapshot: Bytes) -> Result<(), String>;

    /// Says that the state is now as of the entry at `pos`. Follows each restored snapshot, each batch, and a leader's first entry.
    /// A reopened replica replays its log, and this tells it when its observers may see the state again.
    fn reached(&mut self, _pos: LogPos) {}
}

/// The state machine of a data partition, which has no state besides its log.
#[derive(Debug, Default)]
pub struct NoMachine;

impl Machine for NoMachine {
    fn keeps_state(&self) -> bool {
        false
    }

    fn fresh(&self) -> Box<dyn Machine> {
        Box::new(NoMachine)
    }

    fn apply(&mut self, _batch: &StampedBatch) -> Bytes {
        Bytes::new()
    }

    fn snapshot(&self) -> Bytes {
        Bytes::new()
    }

    fn restore(&mut self, _snapshot: Bytes) -> Result<(), String> {
        Ok(())
    }
}

/// A state machine is snapshotted once the log has grown by either amount since the last snapshot. The amounts are multiplied for a
/// large state, so that the cost of snapshots for each entry does not grow with it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SnapshotThreshold {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

/// [`SnapshotThreshold::entries`] counts once for each this many bytes of state. By default an entry then pays for 256 to 512 bytes.
const STATE_BYTES_PER_ENTRY_THRESHOLD: u64 = 1 << 20;
/// The same for [`SnapshotThreshold::bytes`]. By default the log then grows by about the size of the state.
const STATE_BYTES_PER_BYTE_THRESHOLD: u64 = 4 << 20;

/// Why a state machine cannot be restored at open.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResumeError {
    /// Holds what is wrong with the snapshots.
    #[error(
        "{0}; the log does not reach back to the state's beginning, so the state can't be rebuilt here: \
         put the file back, or start with an empty directory after `imprint member replace`"
    )]
    NoSnapshot(String),
    #[error(
        "snapshot {} is undamaged, but this release can't read its state: {reason}; start the release that wrote it",
        path.display()
    )]
    Refused { path: PathBuf, reason: String },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The state machine of one group; clones share it.
#[derive(Clone)]
pub(crate) struct GroupMachine(Arc<MachineCore>);

struct MachineCore {
    journal: Arc<Journal>,
    /// Set before Raft runs.
    log: OnceLock<LogStore>,
    state: Mutex<MachineState>,
    /// Held while a job encodes the state. An entry waits for it, since waiting for `state` would block a thread of the runtime.
    encoding: tokio::sync::Mutex<()>,
    /// `None` once the replica has stopped.
    high_watermark: Mutex<Option<watch::Sender<u64>>>,
    snapshot_files: Arc<SnapshotFiles>,
    newest_snapshot: watch::Sender<Option<LogPos>>,
    /// Wakes the snapshot task.
    snapshot_due: Notify,
    has_state_machine: bool,
    snapshot_threshold: SnapshotThreshold,
}

struct MachineState {
    machine: Box<dyn Machine>,
    applied: Option<LogId>,
    membership: StoredMembership,
    next_offset: u64,
    last_timestamp_us: u64,
    since_snapshot: LogGrowth,
}

impl MachineState {
    fn restore(&mut self, snap: &DecodedSnapshot) -> Result<(), String> {
        self.machine.restore(snap.machine_state.clone())?;
        self.machine.reached(log_pos(&snap.last));
        Ok(())
    }
}

/// The bytes and entries applied since the last snapshot.
#[derive(Debug, Default)]
struct LogGrowth {
    bytes: u64,
    entries: u64,
    /// The size of the state in that snapshot.
    state_bytes: u64,
}

impl LogGrowth {
    fn after(snap: &DecodedSnapshot) -> Self {
        Self {
            state_bytes: snap.machine_state.len() as u64,
            ..Self::default()
        }
    }
}

impl GroupMachine {
    /// Restores the state machine from the snapshot files and the journal. Sets `commit`, the high watermark, to the offset at
    /// which it resumes.
    pub(crate) async fn open(
        journal: &Arc<Journal>,
        machine: Box<dyn Machine>,
        every: SnapshotThreshold,
        commit: watch::Sender<u64>,
    ) -> Result<Self, ResumeError> {
        let disk = Arc::clone(&journal.io().disk);
        let owner = SnapshotOwner {
            group: journal.group(),
            cluster: journal.io().cluster(),
        };
        let files = SnapshotFiles::new(disk, journal.dir(), owner);
        let files = Arc::new(files);
        let finder = Arc::clone(&files);
        let found = offloaded(journal.io(), move || finder.read_both()).await??;
        let keeps_state = machine.keeps_state();
        let state = MachineState {
            machine,
            applied: None,
            membership: StoredMembership::default(),
            next_offset: journal.start_offset(),
            last_timestamp_us: 0,
            since_snapshot: LogGrowth::default(),
        };
        let newest = files.newest().map(|place| place.pos);
        let machine = GroupMachine(Arc::new(MachineCore {
            journal: Arc::clone(journal),
            log: OnceLock::new(),
            state: Mutex::new(state),
            encoding: tokio::sync::Mutex::default(),
            high_watermark: Mutex::new(Some(commit)),
            snapshot_files: files,
            newest_snapshot: watch::Sender::new(newest),
            snapshot_due: Notify::new(),
            has_state_machine: keeps_state,
            snapshot_threshold: every,
        }));
        if keeps_state {
            machine.resume_state_machine(found).await?;
        } else {
            machine.resume_data_partition(found).await?;
        }
        journal
            .io()
            .clock
            .observe_stamp(journal.last_timestamp_us());
        Ok(machine)
    }

    /// Resumes a data partition at its saved commit position, with the membership as of that entry.
    async fn resume_data_partition(&self, found: FoundSnapshots) -> Result<(), ResumeError> {
        let journal = &self.0.journal;
        if let Some((_, snap)) = found.valid.first() {
            self.finish_install(snap).await?;
            // The commit position is saved in the background, so it may be behind the snapshot.
            let at = log_pos(&snap.last);
            if journal.committed() < Some(at) {
                journal.note_committed(at);
                // A leader's snapshot may cover trims that were not applied here.
                journal.follow_trims().await?;
            }
            // Retention may have deleted every batch, so the last timestamp must come from the snapshot.
            journal.note_stamp(snap.last_timestamp_us);
        }
        let committed = journal.committed().max(journal.purged());
        let reader = Arc::clone(journal);
        let offset = offloaded(journal.io(), move || match committed {
            // The next entry is trimmed and may be damaged beyond repair. Use the start offset: all below it is committed.
            Some(pos) if reader.is_trimmed_index(pos.index.saturating_add(1)) => Ok(None),
            Some(pos) => reader.offset_after(pos.index),
            None => Ok(None),
        })
        .await??;
        let offset = offset.unwrap_or_else(|| journal.start_offset());
        let mut state = self.0.state.lock();
        state.applied = committed.map(log_id);
        state.next_offset = offset;
        if let Some((pos, bytes)) = committed.and_then(|pos| journal.last_membership(pos.index)) {
            let membership = decode_membership(bytes).map_err(io::Error::other)?;
            state.membership = StoredMembership::new(Some(log_id(pos)), membership);
        }
        self.raise_high_watermark(offset);
        Ok(())
    }

    /// Restores the newest undamaged snapshot that the log continues from. Without one, replay starts at the beginning of the
    /// log, which is an error if the log has been purged. So is an undamaged state that the machine refuses: it might misread the
    /// entries that led to that state, too.
    async fn resume_state_machine(&self, found: FoundSnapshots) -> Result<(), ResumeError> {
        let journal = &self.0.journal;
        let purged = journal.purged();
        let why = found.damaged.first().map(|it| {
            format!(
                "snapshot {} can't be used: {}",
                it.path.display(),
                it.reason
            )
        });
        let mut valid = found.valid.into_iter();
        if let Some((path, snap)) = valid.find(|(_, snap)| Some(log_pos(&snap.last)) >= purged) {
            let restored = self.0.state.lock().restore(&snap);
            restored.map_err(|reason| ResumeError::Refused { path, reason })?;
            self.finish_install(&snap).await?;
            self.restore_from_snapshot(&snap);
            return Ok(());
        }
        match (purged, why) {
            (None, None) => {}
            (None, Some(why)) => {
                tracing::warn!(group = journal.group(), %why, "the whole log is replayed");
            }
            (Some(_), why) => {
                let why = why.unwrap_or_else(|| "there is no snapshot".to_owned());
                return Err(ResumeError::NoSnapshot(why));
            }
        }
        self.raise_high_watermark(journal.start_offset());
        Ok(())
    }

    /// Completes a snapshot installation that a crash interrupted. Harmless if the installation had finished.
    async fn finish_install(&self, snap: &DecodedSnapshot) -> io::Result<()> {
        let journal = &self.0.journal;
        let at = log_pos(&snap.last);
        let ends_there = journal.last() == Some(at) && journal.purged() == Some(at);
        if journal.holds(at) && !ends_there {
            return Ok(());
        }
        if !ends_there {
            tracing::warn!(group = journal.group(), cut = %snap.last, "completing an interrupted snapshot installation");
        }
        journal.install_cut(snap.to_snapshot_point()).await?;
        journal.note_stamp(snap.last_timestamp_us);
        journal.note_committed(at);
        if self.0.has_state_machine {
            self.write_previous_snapshot(snap.clone()).await?;
        }
        Ok(())
    }

    fn restore_from_snapshot(&self, snap: &DecodedSnapshot) {
        let mut state = self.0.state.lock();
        state.applied = Some(snap.last);
        state.membership = snap.membership.clone();
        state.next_offset = snap.next_offset;
        state.last_timestamp_us = snap.last_timestamp_us;
        state.since_snapshot = LogGrowth::after(snap);
        self.raise_high_watermark(snap.next_offset);
    }

    fn raise_high_watermark(&self, offset: u64) {
        self.update_high_watermark(|commit| {
            let rises = offset > *commit;
            *commit = offset.max(*commit);
            rises
        });
    }

    /// Wakes the readers if `update` returns true.
    fn update_high_watermark(&self, update: impl FnOnce(&mut u64) -> bool) {
        if let Some(sender) = &*self.0.high_watermark.lock() {
            sender.send_if_modified(update);
        }
    }

    /// Tells the readers that wait for the high watermark that it will never move again.
    pub(super) fn end_high_watermark(&self) {
        self.0.high_watermark.lock().take();
    }

    async fn write_snapshot(&self, snap: DecodedSnapshot) -> io::Result<()> {
        let files = Arc::clone(&self.0.snapshot_files);
        let owner = self.0.journal.owner();
        owner.write_patiently(move || files.write(&snap)).await?;
        let newest = self.0.snapshot_files.newest().map(|place| place.pos);
        self.0.newest_snapshot.send_replace(newest);
        Ok(())
    }

    async fn write_previous_snapshot(&self, snap: DecodedSnapshot) -> io::Result<()> {
        let files = Arc::clone(&self.0.snapshot_files);
        let write = move || files.write_previous(&snap);
        self.0.journal.owner().write_patiently(write).await
    }

    pub(super) fn read_backlogs_from(&self, log: &LogStore) {
        self.0.log.get_or_init(|| log.clone());
    }

    /// Applies the entries up to the placeholder at `upto`, and returns the result of that one.
    async fn apply_backlog(
        &self,
        backlog: &mut Backlog,
        indexes: &Range<u64>,
        upto: u64,
        needs: Needs,
    ) -> io::Result<Applied> {
        let log = self.0.log.get().expect("Raft runs");
        loop {
            let entry = backlog.next(log, indexes, upto, needs).await?;
            let applied = self.apply_read(&entry).await?;
            if entry.index() == upto {
                // A batch that was passed over may have freed a trimmed segment.
                self.wake_if_trimmed_upto(self.0.journal.start_offset());
                return Ok(applied);
            }
        }
    }

    /// The rare cases are boxed, since each replica's task would otherwise hold their space.
    async fn apply_read(&self, entry: &Entry) -> io::Result<Applied> {
        match &entry.payload {
            EntryPayload::Normal(AppRecord::Trim { upto }) => {
                Box::pin(self.apply_trim(entry.log_id(), *upto)).await
            }
            EntryPayload::Normal(AppRecord::Void(payload)) if HistoryEntry::is_in(payload) => {
                Box::pin(self.apply_history(entry.log_id(), payload.clone())).await
            }
            EntryPayload::Normal(AppRecord::Stamped(batch))
                if self.0.has_state_machine && batch.is_stand_in() =>
            {
                let offset = batch.base_offset();
                Err(io::Error::other(format!(
                    "offset {offset} was given up, and this replica has no snapshot beyond it: replace its volume"
                )))
            }
            _ if self.0.has_state_machine => {
                let _not_encoding = self.0.encoding.lock().await;
                Ok(self.apply_entry(entry))
            }
            _ => Ok(self.apply_entry(entry)),
        }
    }

    /// Makes the trim durable before its proposer is answered, then wakes the snapshot task to purge.
    async fn apply_trim(&self, id: LogId, upto: u64) -> io::Result<Applied> {
        let upto = upto + u64::from(Bug::TrimTooFar.is_planted());
        let journal = &self.0.journal;
        let entry = [(log_pos(&id), ControlKind::Trim { upto })];
        journal.apply_to_manifest(&entry).await?;
        journal.trim(upto).await?;
        // Those who follow the high watermark report the start offset too.
        self.update_high_watermark(|_| true);
        self.note_applied(id);
        self.0.snapshot_due.notify_one();
        Ok(Applied::Trimmed {
            start_offset: journal.log_start(),
        })
    }

    /// Applies a Prepare or a Commit, durably.
    async fn apply_history(&self, id: LogId, payload: Bytes) -> io::Result<Applied> {
        let (journal, pos) = (&self.0.journal, log_pos(&id));
        let entry = [(pos, ControlKind::Void(payload))];
        journal.apply_to_manifest(&entry).await?;
        self.note_applied(id);
        let manifest = journal.manifest();
        Ok(Applied::History { pos, manifest })
    }

    fn note_applied(&self, id: LogId) {
        let mut state = self.0.state.lock();
        state.applied = Some(id);
        state.since_snapshot.entries += 1;
    }

    pub(super) fn apply_entry(&self, entry: &Entry) -> Applied {
        let id = entry.log_id();
        let mut state = self.0.state.lock();
        if let Some(membership) = entry.get_membership() {
            state.membership = StoredMembership::new(Some(id), membership);
        }
        state.applied = Some(id);
        state.since_snapshot.entries += 1;
        let applied = match &entry.payload {
            EntryPayload::Normal(AppRecord::Stamped(batch)) => {
                let reply = state.machine.apply(batch);
                state.machine.reached(log_pos(&id));
                state.next_offset = batch.next_offset();
                state.last_timestamp_us = batch.base_timestamp();
                state.since_snapshot.bytes += batch.len();
                // A trimmed segment can go only once the next one's first batch is applied, which may be long after the trim.
                self.wake_if_trimmed_upto(batch.base_offset());
                self.raise_high_watermark(batch.next_offset());
                Applied::Batch {
                    base_offset: batch.base_offset(),
                    next_offset: batch.next_offset(),
                    base_timestamp_us: batch.base_timestamp(),
                    reply,
                }
            }
            EntryPayload::Normal(AppRecord::Settings(settings)) if settings.is_roll_entry() => {
                self.wake_snapshot_task();
                Applied::None
            }
            EntryPayload::Normal(AppRecord::Void(outcome)) => Applied::Voided(outcome.clone()),
            // Only trimmed entries arrive as `Damaged`; the log reader waits for the repair of all others.
            EntryPayload::Normal(AppRecord::Damaged) => {
                self.raise_high_watermark(self.0.journal.start_offset());
                Applied::None
            }
            EntryPayload::Blank => {
                state.machine.reached(log_pos(&id));
                // The new leader may have truncated the only batch after a roll entry.
                self.wake_if_trimmed_upto(state.next_offset);
                Applied::None
            }
            _ => Applied::None,
        };
        if self.0.has_state_machine && self.0.snapshot_threshold.is_reached(&state.since_snapshot) {
            self.0.snapshot_due.notify_one();
        }
        applied
    }

    /// A snapshot of the state machine at its last applied entry. `None` if nothing is applied.
    pub(super) fn snapshot_state_machine(&self) -> Option<DecodedSnapshot> {
        let state = self.0.state.lock();
        let last = state.applied?;
        Some(DecodedSnapshot {
            last,
            membership: state.membership.clone(),
            next_offset: state.next_offset,
            last_timestamp_us: state.last_timestamp_us,
            settings: self.0.journal.last_settings(last.index),
            machine_state: state.machine.snapshot(),
            producer_table: self.0.journal.producer_table(log_pos(&last)),
            manifest: Catalog::default(),
        })
    }

    /// Builds a snapshot: of the state machine if there is one, or else of the point where the retained log starts.
    async fn create_snapshot(&self) -> io::Result<Option<DecodedSnapshot>> {
        if self.0.has_state_machine {
            let (_encoding, machine) = (self.0.encoding.lock().await, self.clone());
            return offloaded(self.0.journal.io(), move || {
                machine.snapshot_state_machine()
            })
            .await;
        }
        let applied = self.0.state.lock().applied.as_ref().map(log_pos);
        let journal = Arc::clone(&self.0.journal);
        let cut = offloaded(self.0.journal.io(), move || journal.cut(applied)).await??;
        cut.map(|cut| DecodedSnapshot::from_snapshot_point(cut).map_err(io::Error::other))
            .transpose()
    }

    /// The newest snapshot that the log continues from.
    async fn usable_snapshot(&self) -> io::Result<Option<DecodedSnapshot>> {
        let journal = &self.0.journal;
        let files = Arc::clone(&self.0.snapshot_files);
        let found = offloaded(journal.io(), move || files.read_both()).await??;
        let lost = !found.damaged.is_empty();
        let purged = journal.purged();
        let mut good = found.valid.into_iter().map(|(_, snap)| snap);
        if let Some(snap) = good.find(|snap| Some(log_pos(&snap.last)) >= purged) {
            return Ok(Some(snap));
        }
        // No usable file. Rebuild the snapshot if the log was purged or a file is damaged.
        if purged.is_none() && !lost {
            return Ok(None);
        }
        self.create_snapshot().await
    }

    pub(super) async fn wait_for_snapshot_wake(&self) {
        self.0.snapshot_due.notified().await;
    }

    pub(super) fn wake_snapshot_task(&self) {
        self.0.snapshot_due.notify_one();
    }

    /// Wakes a data partition's snapshot task if there are messages below `offset`, and all are trimmed.
    fn wake_if_trimmed_upto(&self, offset: u64) {
        if !self.0.has_state_machine && (1..=self.0.journal.start_offset()).contains(&offset) {
            self.wake_snapshot_task();
        }
    }

    /// Whether a snapshot is due: the log has grown enough, or a data partition's snapshot point has advanced.
    pub(super) fn wants_snapshot(&self) -> bool {
        let newest = self.0.snapshot_files.newest().map(|place| place.pos);
        let state = self.0.state.lock();
        if self.0.has_state_machine {
            let at = state.applied.as_ref().map(log_pos);
            return self.0.snapshot_threshold.is_reached(&state.since_snapshot) && at > newest;
        }
        let applied = state.applied.as_ref().map(log_pos);
        self.0.journal.cut_pos(applied) > newest
    }

    /// How far the log may be purged. A state machine keeps the log after its older snapshot, in case the newest is damaged.
    pub(super) fn purge_target(&self) -> Option<SnapshotPosition> {
        if self.0.has_state_machine {
            self.0.snapshot_files.previous()
        } else {
            self.0.snapshot_files.newest()
        }
    }

    pub(super) fn watch_newest_snapshot(&self) -> watch::Receiver<Option<LogPos>> {
        self.0.newest_snapshot.subscribe()
    }

    pub(super) fn has_state_machine(&self) -> bool {
        self.0.has_state_machine
    }

    pub(super) fn journal(&self) -> &Arc<Journal> {
        &self.0.journal
    }
}

impl SnapshotThreshold {
    fn is_reached(&self, grown: &LogGrowth) -> bool {
        let share = |amount: u64, unit: u64| amount / (grown.state_bytes / unit).max(1);
        share(grown.bytes, STATE_BYTES_PER_BYTE_THRESHOLD) >= self.bytes
            || share(grown.entries, STATE_BYTES_PER_ENTRY_THRESHOLD) >= self.entries
    }
}

impl RaftStateMachine<TypeConfig> for GroupMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = GroupMachine;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let state = self.0.state.lock();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut backlog = Backlog::default();
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let applied = match &entry.payload {
                EntryPayload::Normal(AppRecord::Unread(indexes)) => {
                    // The entries after a proposal are mostly proposals too.
                    let needs = match self.0.has_state_machine || responder.is_some() {
                        true => Needs::All,
                        false => Needs::Ends,
                    };
                    Box::pin(self.apply_backlog(&mut backlog, indexes, entry.index(), needs))
                        .await?
                }
                _ => self.apply_read(&entry).await?,
            };
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        Ok(())
    }

    /// Declines unless a snapshot is due or forced.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<GroupMachine> {
        (force || self.wants_snapshot()).then(|| self.clone())
    }

    async fn get_snapshot_builder(&mut self) -> GroupMachine {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf,
        snapshot: Bytes,
    ) -> Result<(), io::Error> {
        let mut snap = DecodedSnapshot::from_openraft(meta, snapshot).map_err(io::Error::other)?;
        // Until the end, the machine's state and its last applied entry do not belong together.
        let shared = Arc::clone(&self.0);
        let _not_encoding = shared.encoding.lock().await;
        {
            let mut state = self.0.state.lock();
            if state.applied >= Some(snap.last) {
                return Ok(());
            }
            state.restore(&snap).map_err(io::Error::other)?;
        }
        // The manifest comes first: once the snapshot file exists, a start skips the entries that it covers.
        let manifest = std::mem::take(&mut snap.manifest);
        self.0.journal.install_catalog(manifest).await?;
        self.write_snapshot(snap.clone()).await?;
        self.0.journal.install_cut(snap.to_snapshot_point()).await?;
        self.0.journal.note_committed(log_pos(&snap.last));
        if self.0.has_state_machine {
            self.write_previous_snapshot(snap.clone()).await?;
        }
        self.restore_from_snapshot(&snap);
        Ok(())
    }

    /// The snapshot to send, with the current manifest.
    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf>, io::Error> {
        let Some(mut snap) = self.usable_snapshot().await? else {
            return Ok(None);
        };
        if !Bug::SnapshotWithoutManifest.is_planted() {
            snap.manifest = Catalog::clone(&self.0.journal.catalog());
        }
        Ok(Some(snap.into_openraft()))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for GroupMachine {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf, io::Error> {
        let Some(snap) = self.create_snapshot().await? else {
            let meta = SnapshotMeta {
                last_log_id: None,
                last_membership: StoredMembership::default(),
            };
            return Ok(SnapshotOf {
                meta,
                snapshot: Bytes::new(),
            });
        };
        // Sync the log first, so that a power cut cannot leave the snapshot ahead of it.
        self.0.journal.drain().await?;
        self.write_snapshot(snap.clone()).await?;
        self.0.state.lock().since_snapshot = LogGrowth::after(&snap);
        self.0.snapshot_due.notify_one();
        Ok(snap.into_openraft())
    }
}
