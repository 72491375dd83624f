//! The leader's side of a manifest change ([`Step`]): Prepare, wait until a majority has the files, Commit.
//!
//! A manifest change that fails, or whose caller or leader is gone, stays pending. The current leader then cancels it:
//! see [`History::cancel_abandoned_change`].

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use imprint_proto::ids::NodeId;
use tokio::time::Instant;

use super::directory::Directory;
use super::rpc::HistoryStateReply;
use super::{History, Scratch};
use crate::consensus::ProposeError;
use crate::disk::{OpenMode, is_damage, read_file};
use crate::journal::LogPos;
use crate::journal::history::{
    Expansions, MAX_ROWS, MAX_STEP_ROWS, Manifest, Step, StepFault, prove_expansion,
};
use crate::planted::Bug;

/// The pause between two rounds of asking the voters: the time since the Prepare divided by this, within the two bounds.
const POLL_DIVISOR: u32 = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// How long after a majority has the files the leader waits for the other voters that are copying.
const WAIT_FOR_ALL: Duration = Duration::from_secs(60);
/// A voter counts as copying for this long after the Prepare, even if it has not applied that entry or reports an error.
const START_GRACE: Duration = Duration::from_secs(2);
/// A manifest change fails after this long without a majority that has the files or is copying them.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A manifest change fails after this long plus a second per MiB, even if a majority is copying.
const COPY_TIMEOUT: Duration = Duration::from_secs(600);
/// An adoption takes no further segment once it has this many bytes, so that little work is lost if it fails.
const ADOPTION_BYTES: u64 = 256 << 20;

/// Why a manifest change did not take effect. Only after `Unknown` may it still do so.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    #[error("this replica no longer leads in that term")]
    NotLeader,
    #[error("the topic is no longer compacted, compressed or tiered")]
    NotWanted,
    #[error("the step's inputs were trimmed or replaced")]
    Void,
    #[error("no majority of the voters has the step's files: {0}")]
    NoMajority(String),
    /// The leader's own files: a full disk, or damage.
    #[error("{0}")]
    Files(String),
    #[error("history has reached its limit of {MAX_ROWS} files; raise segment_bytes")]
    TooManyRows,
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}

impl From<ProposeError> for StepError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } => Self::NotLeader,
            ProposeError::Refused(_) => Self::Void,
            other => Self::Unknown(other.to_string()),
        }
    }
}

/// One voter's progress in copying the files of a manifest change.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Progress {
    Complete,
    Copying,
    /// Not worth waiting for, but the voter may yet get the files.
    Behind(String),
    Refused(String),
}

/// A manifest change between its Prepare and its Commit.
struct Prepared<'a> {
    history: History<'a>,
    id: LogPos,
    /// The manifest's last entry before the Prepare.
    before: Option<LogPos>,
    since: Instant,
    timeout: Duration,
}

impl History<'_> {
    /// Adopts the next closed segments below the last stable offset, in one manifest change, and returns their number. With
    /// none to adopt, the Raft group is not woken.
    pub async fn adopt(
        &self,
        term: u64,
        is_wanted: impl Fn() -> bool + Send + Sync,
    ) -> Result<usize, StepError> {
        let mut segments = self.adoptable_segments();
        if segments.is_empty() {
            return Ok(0);
        }
        segments.truncate(MAX_ROWS.saturating_sub(self.journal.manifest().rows.len()));
        if segments.is_empty() {
            return Err(StepError::TooManyRows);
        }
        let has_peers = self.raft.voters().count() > 1;
        let mut hashed = Vec::new();
        for offsets in segments {
            self.check_still_wanted(term, &is_wanted)?;
            let range = offsets.clone();
            let build = move |directory: &Directory| {
                let built = directory.build_from_segment(range.clone());
                // A segment that only a roll entry closes is still the active one, which the scrub does not read. Its repair
                // may close the replica, which could not reopen without a peer. Followers need no repair: they copy the leader's file.
                if has_peers && built.as_ref().is_err_and(is_damage) {
                    directory.journal().verify_if_active(range.start)?;
                }
                built
            };
            match self.state.directory.run(build).await {
                Ok(segment) => hashed.push(segment),
                Err(_) if !hashed.is_empty() => break,
                Err(_) if self.journal.log_start() >= offsets.end => return Err(StepError::Void),
                Err(error) => {
                    let what = format!("the segment at offset {}: {error}", offsets.start);
                    return Err(StepError::Files(what));
                }
            }
        }
        let hashed = Arc::new(hashed);
        self.state.directory.offer_segments(&hashed);
        let rows = hashed.iter().map(|(built, _)| built.row.clone()).collect();
        let step = self.change(term, Step::adopt(rows), None, is_wanted);
        step.await.map(|_| hashed.len())
    }

    /// The offsets of the segments that the next adoption takes.
    fn adoptable_segments(&self) -> Vec<Range<u64>> {
        let (journal, commit) = (&self.journal, self.raft.high_watermark());
        let stable = match Bug::AdoptAboveStable.is_planted() {
            true => Some(commit),
            false => journal.stable_offset(commit),
        };
        let limit = journal.closed_end().min(journal.synced_offset());
        let limit = limit.min(stable.unwrap_or(0));
        let from = journal.log_start().max(journal.manifest().end());
        if limit <= from {
            return Vec::new();
        }
        let mut unverified = journal.unverified_segments();
        unverified.extend(journal.damage().iter().map(|bad| bad.segment_base));
        let mut bytes = 0;
        let segments = journal.segments().into_iter();
        segments
            .filter(|s| s.end_offset > from.max(s.base_offset))
            .take_while(|s| s.end_offset <= limit && !unverified.contains(&s.base_offset))
            .take_while(|s| {
                let fits = bytes < ADOPTION_BYTES;
                bytes += s.bytes;
                fits
            })
            .take(MAX_STEP_ROWS)
            .map(|s| s.base_offset..s.end_offset)
            .collect()
    }

    /// Runs one manifest change as the leader of `term`, and returns the resulting manifest. `built` holds the files of a
    /// compaction's output. `is_wanted` is asked before the Prepare, while waiting, and before the Commit.
    pub async fn change(
        &self,
        term: u64,
        step: Step,
        built: Option<Scratch>,
        is_wanted: impl Fn() -> bool + Send + Sync,
    ) -> Result<Arc<Manifest>, StepError> {
        let _only_change = self.state.change_lock.lock().await;
        let expansion = built.as_ref().and_then(|built| built.expansion);
        let _offered = match built {
            Some(built) => Some(self.offer_output(&step, built).await?),
            None => None,
        };
        self.check_still_wanted(term, &is_wanted)?;
        let before = self.journal.manifest();
        before.check_step(&step).map_err(|fault| match fault {
            StepFault::TooManyRows => StepError::TooManyRows,
            _ => StepError::Void,
        })?;
        let bytes: u64 = step.outputs.iter().map(|row| row.segment.bytes).sum();
        let index_bytes: u64 = step.outputs.iter().map(|row| row.index.bytes).sum();
        let new_bytes = match step.is_adoption() {
            true => 0,
            false => bytes + index_bytes,
        };
        let outputs = step.outputs.iter().map(|row| row.segment.hash);
        let files = outputs.zip(expansion).collect();
        let id = self.raft.prepare_with(step, Expansions { files }).await?;
        if id.term != term {
            return Err(StepError::NotLeader);
        }
        let live = self.raft.live_replicas();
        self.state.file_credits.earn(new_bytes, &live);
        self.start_copier();
        let prepared = Prepared {
            history: *self,
            id,
            before: before.last,
            since: Instant::now(),
            timeout: COPY_TIMEOUT + Duration::from_secs(bytes >> 20),
        };
        prepared.commit_when_copied(&is_wanted).await?;
        Ok(self.journal.manifest())
    }

    /// Checks and syncs the files that were built for `step`, and offers them to the copier. A compressed file must expand to the
    /// batches that went into it.
    async fn offer_output(&self, step: &Step, built: Scratch) -> Result<Arc<Scratch>, StepError> {
        let [row] = &step.outputs[..] else {
            let what = "files were built for a step that does not have exactly one output";
            return Err(StepError::Files(what.to_owned()));
        };
        let (built, files) = (Arc::new(built), [row.segment, row.index]);
        let (paths, expansion, output, group) =
            (built.paths(), built.expansion, row.clone(), self.group);
        let verify = move |directory: &Directory| {
            for (path, file) in paths.iter().zip(files) {
                directory.verify_and_sync(path, file)?;
            }
            let Some(plain) = expansion else {
                return Ok(());
            };
            let file = directory.disk().open(&paths[0], OpenMode::Read)?;
            let index = read_file(directory.disk(), &paths[1])?;
            prove_expansion(file.as_ref(), (&output, index.into()), group, plain)
        };
        let verified = self.state.directory.run(verify).await;
        verified.map_err(|error| StepError::Files(error.to_string()))?;
        self.state.directory.offer(row, &built);
        Ok(built)
    }

    pub(super) fn check_still_wanted(
        &self,
        term: u64,
        is_wanted: &impl Fn() -> bool,
    ) -> Result<(), StepError> {
        if !self.raft.leads_in(term) {
            return Err(StepError::NotLeader);
        }
        is_wanted().then_some(()).ok_or(StepError::NotWanted)
    }

    pub(super) fn check_still_pending(
        &self,
        prepare: LogPos,
        is_wanted: &impl Fn() -> bool,
    ) -> Result<(), StepError> {
        self.check_still_wanted(prepare.term, is_wanted)?;
        match &self.journal.manifest().pending {
            Some(pending) if pending.id == prepare => Ok(()),
            _ => Err(StepError::Void),
        }
    }

    /// On the leader, cancels a pending manifest change that no task runs, so that the replicas delete its files.
    pub(super) fn cancel_abandoned_change(&self) {
        if self.journal.manifest().pending.is_none() || !self.raft.is_leader() {
            return;
        }
        let Ok(only_change) = Arc::clone(&self.state.change_lock).try_lock_owned() else {
            return;
        };
        let Some(replica) = self.state.replica.upgrade() else {
            return;
        };
        self.journal.owner().spawn(async move {
            let History { group, raft, .. } = replica.history();
            if let Err(error) = raft.prepare(Step::cancel()).await {
                tracing::debug!(group, %error, "a pending step is cancelled later");
            }
            drop(only_change);
        });
    }

    /// The node and history state, without the manifest, of each of `members`, by replica id.
    async fn states_of(
        &self,
        members: impl Iterator<Item = (u64, NodeId)>,
    ) -> BTreeMap<u64, (NodeId, Result<HistoryStateReply, String>)> {
        let ask = |(replica, node): (u64, NodeId)| async move {
            let state = if replica == self.replica {
                Ok(self.own_state(false))
            } else if self.peers.is_alive(node) {
                self.ask_state(node, false).await
            } else {
                Err("it is down".to_owned())
            };
            let state = state.and_then(|state| match state.replica == replica {
                true => Ok(state),
                false => Err(format!("it has replica {}, not {replica}", state.replica)),
            });
            if state.as_ref().is_ok_and(|state| state.missing_bytes == 0) {
                self.state.file_credits.close(replica);
            }
            (replica, (node, state))
        };
        let asks: Vec<_> = members.map(ask).collect();
        join_all(asks).await.into_iter().collect()
    }

    /// The ids of those of the future `voters` that lack a history file. `last_commit` is the content of
    /// `voters_lock`, which the caller holds.
    pub async fn voters_without_files(
        &self,
        voters: Vec<(u64, NodeId)>,
        last_commit: Option<LogPos>,
    ) -> Vec<u64> {
        let manifest = self.journal.manifest();
        // A Commit whose proposal timed out may still take effect.
        let is_in_doubt = manifest.pending.as_ref().map(|pending| pending.id) == last_commit;
        let is_in_doubt = is_in_doubt && last_commit.is_some();
        if manifest.rows.is_empty() && !is_in_doubt || Bug::PromoteWithoutFiles.is_planted() {
            return Vec::new();
        }
        let has_all = |state: &HistoryStateReply| {
            let has_outputs = state.has_outputs || !is_in_doubt;
            state.last >= manifest.last && state.missing_bytes == 0 && has_outputs
        };
        let mut states = self.states_of(voters.into_iter()).await;
        let total = self.bytes_to_copy();
        let copied = states.iter().filter_map(|(id, (_, state))| {
            let state = state.as_ref().ok().filter(|state| state.last.is_some())?;
            Some((*id, total.saturating_sub(state.missing_bytes)))
        });
        *self.state.copied_bytes.lock() = copied.collect();
        states.retain(|_, (_, state)| !state.as_ref().is_ok_and(has_all));
        states.into_keys().collect()
    }
}

/// Each voter's node and progress, by replica id.
type Voters = BTreeMap<u64, (NodeId, Progress)>;

impl Prepared<'_> {
    async fn commit_when_copied(
        &self,
        is_wanted: &(impl Fn() -> bool + Sync),
    ) -> Result<(), StepError> {
        let (mut progress_at, mut majority_at) = (self.since, None);
        loop {
            self.history.check_still_pending(self.id, is_wanted)?;
            let voters = self.ask_voters().await;
            let count = |is: fn(&Progress) -> bool| voters.values().filter(|(_, p)| is(p)).count();
            let complete = count(|p| *p == Progress::Complete);
            let copying = count(|p| *p == Progress::Copying);
            let willing = count(|p| !matches!(p, Progress::Refused(_)));
            let majority = voters.len() / 2 + 1;
            let own = voters.get(&self.history.replica).map(|(_, own)| own);
            if let Some(Progress::Refused(reason)) = own {
                return Err(StepError::Files(reason.clone()));
            }
            let is_ready = own == Some(&Progress::Complete) && complete >= majority;
            let waited = is_ready.then(|| majority_at.get_or_insert_with(Instant::now).elapsed());
            let is_due = waited.is_some_and(|waited| copying == 0 || waited >= WAIT_FOR_ALL);
            let is_early = Bug::CommitBeforeCopy.is_planted() && own == Some(&Progress::Complete);
            if (is_due || is_early) && self.commit(&voters, is_wanted).await? {
                return Ok(());
            }
            if copying > 0 && complete + copying >= majority {
                progress_at = Instant::now();
            }
            if willing < majority
                || progress_at.elapsed() >= STALL_TIMEOUT
                || self.since.elapsed() >= self.timeout
            {
                return Err(StepError::NoMajority(describe(&voters)));
            }
            let pause = self.since.elapsed() / POLL_DIVISOR;
            tokio::time::sleep(pause.clamp(POLL_INTERVAL, POLL_INTERVAL_MAX)).await;
        }
    }

    async fn ask_voters(&self) -> Voters {
        let voters = self.history.raft.voters();
        let states = self.history.states_of(voters).await.into_iter();
        states
            .map(|(id, (node, state))| (id, (node, self.progress(state))))
            .collect()
    }

    fn progress(&self, state: Result<HistoryStateReply, String>) -> Progress {
        let state = match state {
            Ok(state) => state,
            Err(reason) => return Progress::Behind(reason),
        };
        let is_starting = self.since.elapsed() < START_GRACE;
        // A later entry leaves the manifest change pending, or else makes its Commit ineffective.
        if state.last < Some(self.id) {
            return match is_starting && state.last >= self.before {
                true => Progress::Copying,
                false => Progress::Behind("it has not applied the step".to_owned()),
            };
        }
        let is_leader = state.replica == self.history.replica;
        match state {
            _ if state.has_outputs => Progress::Complete,
            _ if state.is_refusal => Progress::Refused(state.error),
            _ if !state.error.is_empty() && !is_starting => Progress::Behind(state.error),
            _ if state.missing_bytes > 0 && !is_leader => {
                Progress::Behind("it is still copying earlier files".to_owned())
            }
            _ => Progress::Copying,
        }
    }

    /// Proposes the Commit, if a majority of the current voters is complete in `counted`. False if the voters are changing.
    async fn commit(
        &self,
        counted: &Voters,
        is_wanted: &(impl Fn() -> bool + Sync),
    ) -> Result<bool, StepError> {
        let history = self.history;
        let mut last_commit = history.state.voters_lock.lock().await;
        let current = history.raft.confirmed_membership(self.id.term).await;
        let Some([voters]) = current.as_ref().map(|m| &m.get_joint_config()[..]) else {
            return Ok(false);
        };
        let is_complete = |id: &&u64| matches!(counted.get(*id), Some((_, Progress::Complete)));
        let has_majority = voters.iter().filter(is_complete).count() * 2 > voters.len();
        if !has_majority && !Bug::CommitBeforeCopy.is_planted() {
            return Ok(false);
        }
        history.check_still_pending(self.id, is_wanted)?;
        *last_commit = Some(self.id);
        match history.raft.commit(self.id).await? {
            true => Ok(true),
            false => Err(StepError::Void),
        }
    }
}

/// Lists why each voter that lacks the files does not have them.
fn describe(voters: &Voters) -> String {
    let reason = |(node, progress): &(NodeId, Progress)| match progress {
        Progress::Complete => None,
        Progress::Copying => Some(format!("node {node}: it is still copying")),
        Progress::Behind(why) | Progress::Refused(why) => Some(format!("node {node}: {why}")),
    };
    let reasons: Vec<String> = voters.values().filter_map(reason).collect();
    match reasons.is_empty() {
        true => "the voters are changing".to_owned(),
        false => reasons.join("; "),
    }
}
