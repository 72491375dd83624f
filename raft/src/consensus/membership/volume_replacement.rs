//! Volume replacement: how replicas safely rejoin under their old ids after their disk was lost.
//!
//! The new volume knows neither the votes cast nor the entries acknowledged. A replica that simply started empty could
//! vote twice in a term, or elect a leader that lacks committed entries. So, for every Raft group that may have existed
//! on the lost volume (ids below the marker's `below`):
//!
//! 1. Before the replica opens, **all** other voters report the term of their last vote; `T` is the highest. Any
//!    candidate that got a vote from the lost volume has voted for itself in a term up to `T`, because its own vote is
//!    durable before it requests others, and the lost volume is fenced by now. A voter whose own volume is being
//!    replaced cannot answer, so two such voters of three wait forever rather than lose data.
//! 2. The replica records a vote for nobody in term `T + 1`, so it acknowledges nothing to a leader of a term up to
//!    `T`.
//! 3. It does not vote, campaign or serve reads until it has applied an entry of a term above `T`. That term's leader
//!    was elected by a majority without this replica, which intersects every quorum that included the lost volume. The
//!    leader therefore has every committed entry, and now so does this replica.
//!
//! With two voters, no election succeeds without this replica. The other one was part of every quorum and has
//! everything, so it gets the vote from the start, in a term above `T + 1`.
//!
//! The marker records progress, so a crash repeats only the interrupted step. It is never removed, since a missing
//! marker means that replacement has not begun. It grows by a few bytes per Raft group.
//!
//! The voters are all replicas that the controller has assigned, so during a move both the old and the new ones. A
//! replica that a move adds later was never on the lost volume, and skips all this.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use imprint_proto::envelope;
use imprint_proto::ids::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;

use super::assignments::ReplicaAssignments;
use crate::consensus::group::Group;
use crate::consensus::groups::{GroupSpec, Groups, OpenGroupError};
use crate::consensus::integrity::eligibility::IneligibleReason;
use crate::consensus::peer_query::ask_group_states;
use crate::consensus::types::log_pos;
use crate::disk::{Io, offloaded, read_if_there, replace_file};
use crate::journal::{Journal, VoteRecord};

const MARKER_FILE_NAME: &str = "renewed";

imprint_proto::envelope! {
    /// The contents of the `renewed` marker file.
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct RenewedRecord: version 0, compat 0 {
        /// Raft groups with an id below this may have had a replica on the lost volume.
        below: u64,
        /// Groups whose other voters have reported their terms, and whose replica has not caught up yet.
        begun: Vec<RenewedGroup>,
        /// Groups whose replica has caught up, or was never on the lost volume.
        done: Vec<u64>,
    }
}

imprint_proto::envelope! {
    /// A group and the highest term that any other voter had voted in.
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct RenewedGroup: version 0, compat 0 {
        group: u64,
        voted_term: u64,
    }
}

/// Why a volume replacement could not begin.
#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// A replica's progress through volume replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplacementStage {
    /// Not affected, or finished.
    NotPending,
    /// The other voters must still report their terms.
    AwaitingVoterTerms,
    /// Catching up. Holds the highest term that the other voters reported.
    CatchingUp(u64),
}

/// The state of this node's volume replacement: the marker file, and the replicas that wait for the other voters.
pub(crate) struct VolumeReplacement {
    path: PathBuf,
    /// Held while the file is written.
    file_write_lock: Mutex<()>,
    /// The marker as stored on disk; `None` if this volume replaced no other.
    stored_progress: Mutex<Option<ReplacementProgress>>,
    waiting_replicas: Mutex<BTreeMap<u64, WaitingReplica>>,
    /// Set by [`Groups::begin`], once it is known whether this volume is a replacement.
    is_initialized: AtomicBool,
}

#[derive(Clone, Default)]
struct ReplacementProgress {
    affected_groups_below: u64,
    voted_term_by_group: BTreeMap<u64, u64>,
    finished_groups: BTreeSet<u64>,
}

struct WaitingReplica {
    spec: GroupSpec,
    /// What the replica is waiting for, as shown to operators.
    status: String,
}

impl VolumeReplacement {
    /// Loads the marker. An unreadable marker is an error, because the node could not tell which replicas may vote.
    pub(crate) fn load(io: &Io, data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(MARKER_FILE_NAME);
        let marker = read_if_there(io.disk.as_ref(), &path)?;
        let marker = marker.map(|bytes| decode(&bytes)).transpose()?;
        Ok(Self {
            path,
            file_write_lock: Mutex::new(()),
            stored_progress: Mutex::new(marker),
            waiting_replicas: Mutex::default(),
            is_initialized: AtomicBool::new(false),
        })
    }

    pub(crate) fn path(data_dir: &Path) -> PathBuf {
        data_dir.join(MARKER_FILE_NAME)
    }

    fn stage(&self, group: u64) -> ReplacementStage {
        match self.stored_progress.lock().as_ref() {
            Some(marker)
                if group < marker.affected_groups_below
                    && !marker.finished_groups.contains(&group) =>
            {
                let begun = marker.voted_term_by_group.get(&group);
                begun.map_or(ReplacementStage::AwaitingVoterTerms, |term| {
                    ReplacementStage::CatchingUp(*term)
                })
            }
            _ => ReplacementStage::NotPending,
        }
    }

    /// Whether the replica of `group` may have cast votes on the lost volume and has not caught up yet.
    pub(crate) fn is_pending_for(&self, group: u64) -> bool {
        self.stage(group) != ReplacementStage::NotPending
    }

    /// Whether this volume replaced another.
    pub(crate) fn has_happened(&self) -> bool {
        self.stored_progress.lock().is_some()
    }

    /// Updates the marker on disk, and only then in memory. Blocks.
    fn update_progress(
        &self,
        io: &Io,
        change: impl FnOnce(&mut ReplacementProgress),
    ) -> io::Result<()> {
        let _one_at_a_time = self.file_write_lock.lock();
        let mut next = self.stored_progress.lock().clone().unwrap_or_default();
        change(&mut next);
        replace_file(io.disk.as_ref(), &self.path, &[&encode(&next)])?;
        *self.stored_progress.lock() = Some(next);
        Ok(())
    }

    pub(crate) fn forget(&self, group: u64) {
        self.waiting_replicas.lock().remove(&group);
    }

    /// The id and status text of each Raft group that waits for the other voters.
    pub(crate) fn waiting_statuses(&self) -> Vec<(u64, String)> {
        let waiting = self.waiting_replicas.lock();
        let texts = waiting.iter().map(|(id, w)| (*id, w.status.clone()));
        texts.collect()
    }

    fn voters_to_ask(&self, assigned: &ReplicaAssignments) -> BTreeMap<u64, Vec<NodeId>> {
        let waiting = self.waiting_replicas.lock();
        waiting
            .keys()
            .map(|id| (*id, assigned.other_nodes(*id)))
            .collect()
    }

    fn set_status(&self, group: u64, state: String) {
        if let Some(waiting) = self.waiting_replicas.lock().get_mut(&group)
            && waiting.status != state
        {
            tracing::warn!(group, %state, "a replica on a new volume waits");
            waiting.status = state;
        }
    }
}

fn decode(bytes: &[u8]) -> io::Result<ReplacementProgress> {
    let record: RenewedRecord = envelope::decode_checked(bytes.to_vec().into())
        .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.to_string()))?;
    let begun = record.begun.iter().map(|g| (g.group, g.voted_term));
    Ok(ReplacementProgress {
        affected_groups_below: record.below,
        voted_term_by_group: begun.collect(),
        finished_groups: record.done.into_iter().collect(),
    })
}

fn encode(marker: &ReplacementProgress) -> Vec<u8> {
    let begun = marker
        .voted_term_by_group
        .iter()
        .map(|(group, term)| RenewedGroup {
            group: *group,
            voted_term: *term,
        });
    let record = RenewedRecord {
        below: marker.affected_groups_below,
        begun: begun.collect(),
        done: marker.finished_groups.iter().copied().collect(),
    };
    envelope::encode_checked(&record).to_vec()
}

impl Groups {
    /// Declares whether this volume replaces a lost one. Call this before opening any replica; until then the node reports its
    /// vote terms as unknown.
    ///
    /// With `lost_below`, the lost volume may have held a replica of any Raft group with a lower id. That is durable on
    /// return, and later calls do not change it.
    ///
    /// # Errors
    /// After [`RenewError::Io`], no replica may be opened.
    pub async fn begin(&self, lost_below: Option<u64>) -> Result<(), RenewError> {
        let known = self.volume_replacement.stored_progress.lock().is_some();
        if let Some(below) = lost_below.filter(|_| !known) {
            tracing::warn!(
                below,
                "this volume replaces a lost one: its replicas catch up before they vote or serve"
            );
            let changed = self
                .update_replacement_progress(move |marker| marker.affected_groups_below = below)
                .await;
            changed.map_err(|source| RenewError::Io {
                path: self.volume_replacement.path.clone(),
                source,
            })?;
        }
        self.volume_replacement
            .is_initialized
            .store(true, Ordering::Release);
        Ok(())
    }

    /// Declares, before it is opened, that this node's replica of `group` was created after its volume was replaced.
    pub async fn skip_renewal(&self, group: u64) -> io::Result<()> {
        if !self.volume_replacement.is_pending_for(group) {
            return Ok(());
        }
        self.update_replacement_progress(move |marker| {
            marker.voted_term_by_group.remove(&group);
            marker.finished_groups.insert(group);
        })
        .await
    }

    async fn update_replacement_progress(
        &self,
        change: impl FnOnce(&mut ReplacementProgress) + Send + 'static,
    ) -> io::Result<()> {
        let (io, renewal) = (self.io.clone(), Arc::clone(&self.volume_replacement));
        offloaded(&self.io, move || renewal.update_progress(&io, change)).await?
    }

    /// Returns `spec` if the replica may open now. Otherwise keeps it until the other voters have reported their terms.
    pub(crate) fn defer_open_until_terms_known(
        &self,
        spec: GroupSpec,
    ) -> Result<GroupSpec, OpenGroupError> {
        let group = spec.group_id;
        if self.volume_replacement.stage(group) != ReplacementStage::AwaitingVoterTerms {
            return Ok(spec);
        }
        let mut waiting = self.volume_replacement.waiting_replicas.lock();
        let waits = waiting.entry(group).or_insert_with(|| WaitingReplica {
            spec,
            status: "waiting for the other voters to report their terms".to_owned(),
        });
        Err(OpenGroupError::Renewing {
            group,
            reason: waits.status.clone(),
        })
    }

    /// On a replaced volume, saves a vote for nobody in the term after the highest reported one, so that the replica rejects
    /// leaders of earlier terms. Must run before Raft starts.
    pub(crate) async fn save_fencing_vote(&self, journal: &Arc<Journal>) -> io::Result<()> {
        let ReplacementStage::CatchingUp(voted) = self.volume_replacement.stage(journal.group())
        else {
            return Ok(());
        };
        let term = voted.saturating_add(1);
        if journal.vote().is_some_and(|vote| vote.term >= term) {
            return Ok(());
        }
        let vote = VoteRecord {
            term,
            voted_for: None,
            committed: false,
        };
        journal.save_vote(vote).await
    }

    /// Marks a newly opened replica on a replaced volume as unfit until it has caught up.
    pub(crate) fn restrict_if_replaced(&self, group: &Group) {
        if self.volume_replacement.is_pending_for(group.id) {
            group.set_ineligible(IneligibleReason::ReplacedVolume, true);
        }
    }

    /// Advances volume replacement: queries the other voters, opens the replicas whose voters have all answered, and clears
    /// those that have caught up. Called periodically.
    pub(crate) async fn advance_replacement(self: &Arc<Self>) {
        if !self.volume_replacement.has_happened() {
            return;
        }
        self.ask_voters_for_terms().await;
        self.record_caught_up().await;
        // The marker decides, since a repair may have opened a replica again while it was written.
        let is_done = |group: &Group| {
            group.is_renewing() && !self.volume_replacement.is_pending_for(group.id)
        };
        for group in self.all().into_iter().filter(|group| is_done(group)) {
            group.set_ineligible(IneligibleReason::ReplacedVolume, false);
            tracing::info!(
                group = group.id,
                "the replica on the new volume has caught up"
            );
        }
    }

    async fn record_caught_up(self: &Arc<Self>) {
        let open = self.all().into_iter();
        let caught_up = open.filter(|group| match self.volume_replacement.stage(group.id) {
            ReplacementStage::CatchingUp(voted) => group.has_applied_term_above(voted),
            _ => false,
        });
        let ids = Vec::from_iter(caught_up.map(|group| group.id));
        if ids.is_empty() {
            return;
        }
        let changed = self
            .update_replacement_progress(move |marker| {
                for id in ids {
                    marker.voted_term_by_group.remove(&id);
                    marker.finished_groups.insert(id);
                }
            })
            .await;
        if let Err(error) = changed {
            tracing::warn!(%error, "the marker of the new volume could not be updated; retrying");
        }
    }

    async fn ask_voters_for_terms(self: &Arc<Self>) {
        let questions = self.volume_replacement.voters_to_ask(&self.assignments);
        if questions.is_empty() {
            return;
        }
        let answers = self.fetch_voted_terms(&questions).await;
        let mut ready = BTreeMap::new();
        for (group, others) in &questions {
            match highest_voted_term(&answers, *group, others) {
                Ok(term) => drop(ready.insert(*group, term)),
                Err(state) => self.volume_replacement.set_status(*group, state),
            }
        }
        if ready.is_empty() {
            return;
        }
        let begin = ready.clone();
        let changed = self
            .update_replacement_progress(move |marker| marker.voted_term_by_group.extend(begin))
            .await;
        if let Err(error) = changed {
            tracing::warn!(%error, "the marker of the new volume could not be updated; retrying");
            return;
        }
        for group in ready.into_keys() {
            let waiting = self
                .volume_replacement
                .waiting_replicas
                .lock()
                .remove(&group);
            let Some(waiting) = waiting else { continue };
            self.open_with_retry(waiting.spec).await;
        }
    }

    /// Asks the given nodes for the terms of their last votes. Returns the known ones by node and Raft group.
    async fn fetch_voted_terms(
        &self,
        questions: &BTreeMap<u64, Vec<NodeId>>,
    ) -> BTreeMap<(NodeId, u64), u64> {
        let answers = ask_group_states(&self.peers, questions).await;
        let terms = answers.into_iter().flat_map(|(node, groups, reply)| {
            let known = groups.into_iter().zip(reply.voted_terms);
            known.filter_map(move |(group, term)| Some(((node, group), term?)))
        });
        terms.collect()
    }

    /// The term of this node's last vote in `group`, or 0 if it never voted. `None` if a volume replacement may have lost
    /// votes.
    pub(crate) fn voted_term(&self, group: u64) -> Option<u64> {
        if self.volume_replacement.is_pending_for(group)
            || !self
                .volume_replacement
                .is_initialized
                .load(Ordering::Acquire)
        {
            return None;
        }
        let vote = match self.get(group) {
            Some(open) => open.journal.vote(),
            None => self.state_log.group(group).and_then(|kept| kept.vote),
        };
        Some(vote.map_or(0, |vote| vote.term))
    }
}

/// The highest term in which one of `others` has voted, or a status text that says why it is not known.
fn highest_voted_term(
    answers: &BTreeMap<(NodeId, u64), u64>,
    group: u64,
    others: &[NodeId],
) -> Result<u64, String> {
    if others.is_empty() {
        return Err(
            "the lost volume held its only replica, and what it held is lost with it: delete the topic".to_owned(),
        );
    }
    let silent = others
        .iter()
        .find(|node| !answers.contains_key(&(**node, group)));
    match silent {
        Some(node) => Err(format!(
            "the volume was replaced, and node {node} has not said which term it last voted in: it must be up, \
             and not recovering from a lost volume itself"
        )),
        None => {
            let terms = others
                .iter()
                .filter_map(|node| answers.get(&(*node, group)));
            Ok(terms.copied().max().unwrap_or(0))
        }
    }
}

impl Group {
    /// Whether this replica knows a leader, and has applied and synced an entry of a term above `voted_term`.
    fn has_applied_term_above(&self, voted_term: u64) -> bool {
        let m = self.metrics.borrow_watched();
        let (Some(_), Some(applied)) = (m.current_leader, m.last_applied) else {
            return false;
        };
        let applied = log_pos(&applied);
        let synced = self.journal.synced();
        applied.term > voted_term && synced.is_some_and(|synced| synced >= applied)
    }

    /// Whether this replica is still catching up after a volume replacement. Until then its log must not serve reads.
    pub fn is_renewing(&self) -> bool {
        self.is_ineligible(IneligibleReason::ReplacedVolume)
    }

    /// The progress of catching up, as shown to operators.
    pub(crate) fn replacement_status(&self) -> String {
        let next = self.journal.next_offset();
        let state =
            format!("the volume was replaced, and the replica has caught up to offset {next}");
        match self.unrepaired() {
            nothing if nothing.is_empty() => state,
            held_up => format!("{state}; {held_up}"),
        }
    }

    /// Whether this replica must refuse votes. On a replaced volume it still votes if it has exactly one peer, which has every
    /// committed entry and cannot be elected otherwise.
    pub(crate) fn must_refuse_votes(&self) -> bool {
        self.is_ineligible(IneligibleReason::MayHaveLostEntries)
            || (self.is_ineligible(IneligibleReason::ReplacedVolume)
                && self.assignments.other_nodes(self.id).len() != 1)
    }
}
