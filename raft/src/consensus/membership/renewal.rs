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

use super::assigned::Assigned;
use crate::consensus::asking::ask_group_states;
use crate::consensus::group::Group;
use crate::consensus::groups::{GroupSpec, Groups, OpenGroupError};
use crate::consensus::integrity::fitness::Unfit;
use crate::consensus::types::log_pos;
use crate::disk::{Io, offloaded, read_if_there, replace_file};
use crate::journal::{Journal, VoteRecord};

const MARKER: &str = "renewed";

imprint_proto::envelope! {
    /// The marker's contents.
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct RenewedRecord: version 0, compat 0 {
        /// Groups below this may have had a replica on the lost volume.
        below: u64,
        /// Groups that were opened but not brought on yet.
        begun: Vec<RenewedGroup>,
        /// Groups that are as any other again.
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

/// Why a volume can't take a lost one's place now.
#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// What is left to do for a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It is as any other.
    None,
    /// The other voters have to be asked.
    Ask,
    /// They have been: the highest term that one of them had voted in.
    Begun(u64),
}

/// The marker, and the groups that wait for the other voters.
pub(crate) struct Renewal {
    path: PathBuf,
    /// Held while the file is written.
    writing: Mutex<()>,
    /// As it is on the disk.
    marker: Mutex<Option<Marker>>,
    waiting: Mutex<BTreeMap<u64, Waiting>>,
    /// Whether it is known what this volume is.
    begun: AtomicBool,
}

#[derive(Clone, Default)]
struct Marker {
    below: u64,
    begun: BTreeMap<u64, u64>,
    done: BTreeSet<u64>,
}

struct Waiting {
    spec: GroupSpec,
    /// For people.
    state: String,
}

impl Renewal {
    /// Reads the marker. One that can't be read is an error: what this volume may do without it isn't known.
    pub(crate) fn load(io: &Io, data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(MARKER);
        let marker = read_if_there(io.disk.as_ref(), &path)?;
        let marker = marker.map(|bytes| decode(&bytes)).transpose()?;
        Ok(Self {
            path,
            writing: Mutex::new(()),
            marker: Mutex::new(marker),
            waiting: Mutex::default(),
            begun: AtomicBool::new(false),
        })
    }

    /// Where the marker lies.
    pub(crate) fn path(data_dir: &Path) -> PathBuf {
        data_dir.join(MARKER)
    }

    fn stage(&self, group: u64) -> Stage {
        match self.marker.lock().as_ref() {
            Some(marker) if group < marker.below && !marker.done.contains(&group) => {
                let begun = marker.begun.get(&group);
                begun.map_or(Stage::Ask, |term| Stage::Begun(*term))
            }
            _ => Stage::None,
        }
    }

    /// Whether this volume can't say which votes its replica of a group has given.
    pub(crate) fn concerns(&self, group: u64) -> bool {
        self.stage(group) != Stage::None
    }

    /// Changes the marker, durably before anybody sees it. Blocks.
    fn change(&self, io: &Io, change: impl FnOnce(&mut Marker)) -> io::Result<()> {
        let _one_at_a_time = self.writing.lock();
        let mut next = self.marker.lock().clone().unwrap_or_default();
        change(&mut next);
        replace_file(io.disk.as_ref(), &self.path, &[&encode(&next)])?;
        *self.marker.lock() = Some(next);
        Ok(())
    }

    pub(crate) fn forget(&self, group: u64) {
        self.waiting.lock().remove(&group);
    }

    /// The groups that wait, with what they wait for.
    pub(crate) fn describe(&self) -> Vec<(u64, String)> {
        let waiting = self.waiting.lock();
        let texts = waiting.iter().map(|(id, w)| (*id, w.state.clone()));
        texts.collect()
    }

    fn questions(&self, assigned: &Assigned) -> BTreeMap<u64, Vec<NodeId>> {
        let waiting = self.waiting.lock();
        waiting
            .keys()
            .map(|id| (*id, assigned.others(*id)))
            .collect()
    }

    fn say(&self, group: u64, state: String) {
        if let Some(waiting) = self.waiting.lock().get_mut(&group)
            && waiting.state != state
        {
            tracing::warn!(group, %state, "a replica on a new volume waits");
            waiting.state = state;
        }
    }
}

fn decode(bytes: &[u8]) -> io::Result<Marker> {
    let record: RenewedRecord = envelope::decode_checked(bytes.to_vec().into())
        .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.to_string()))?;
    let begun = record.begun.iter().map(|g| (g.group, g.voted_term));
    Ok(Marker {
        below: record.below,
        begun: begun.collect(),
        done: record.done.into_iter().collect(),
    })
}

fn encode(marker: &Marker) -> Vec<u8> {
    let begun = marker.begun.iter().map(|(group, term)| RenewedGroup {
        group: *group,
        voted_term: *term,
    });
    let record = RenewedRecord {
        below: marker.below,
        begun: begun.collect(),
        done: marker.done.iter().copied().collect(),
    };
    envelope::encode_checked(&record).to_vec()
}

impl Groups {
    /// Says what this volume is, before any group is opened: the one that its node has always had, or one in the place of a lost
    /// one that may have held replicas of all groups below `lost_below`. Durable before it returns; what was said once stays.
    /// Before this, the node vouches for no vote.
    ///
    /// # Errors
    /// With [`RenewError::Io`] no group may be opened.
    pub async fn begin(&self, lost_below: Option<u64>) -> Result<(), RenewError> {
        let known = self.renewal.marker.lock().is_some();
        if let Some(below) = lost_below.filter(|_| !known) {
            tracing::warn!(
                below,
                "this volume replaces a lost one: its replicas catch up before they vote or serve"
            );
            let changed = self.change_marker(move |marker| marker.below = below).await;
            changed.map_err(|source| RenewError::Io {
                path: self.renewal.path.clone(),
                source,
            })?;
        }
        self.renewal.begun.store(true, Ordering::Release);
        Ok(())
    }

    /// Declares, before it is opened, that this node's replica of `group` was created after its volume was replaced.
    pub async fn skip_renewal(&self, group: u64) -> io::Result<()> {
        if !self.renewal.concerns(group) {
            return Ok(());
        }
        self.change_marker(move |marker| {
            marker.begun.remove(&group);
            marker.done.insert(group);
        })
        .await
    }

    async fn change_marker(
        &self,
        change: impl FnOnce(&mut Marker) + Send + 'static,
    ) -> io::Result<()> {
        let (io, renewal) = (self.io.clone(), Arc::clone(&self.renewal));
        offloaded(&self.io, move || renewal.change(&io, change)).await?
    }

    /// Keeps a group back whose other voters have to be asked first.
    pub(crate) fn hold_back(&self, spec: GroupSpec) -> Result<GroupSpec, OpenGroupError> {
        let group = spec.group_id;
        if self.renewal.stage(group) != Stage::Ask {
            return Ok(spec);
        }
        let mut waiting = self.renewal.waiting.lock();
        let waits = waiting.entry(group).or_insert_with(|| Waiting {
            spec,
            state: "waiting for the other voters to report their terms".to_owned(),
        });
        Err(OpenGroupError::Renewing {
            group,
            reason: waits.state.clone(),
        })
    }

    /// Step 2 of the module's head, before Raft starts.
    pub(crate) async fn take_term(&self, journal: &Arc<Journal>) -> io::Result<()> {
        let Stage::Begun(voted) = self.renewal.stage(journal.group()) else {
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

    /// A replica was opened: it is unfit until it was brought on.
    pub(crate) fn doubt_renewed(&self, group: &Group) {
        if self.renewal.concerns(group.id) {
            group.set_unfit(Unfit::Renewed, true);
        }
    }

    /// Asks for what is waited for, opens what can be, and trusts what was brought on. Called every now and then.
    pub(crate) async fn look_at_renewed(self: &Arc<Self>) {
        self.ask_voters().await;
        let begun = self.all().into_iter();
        let brought: Vec<Arc<Group>> = begun
            .filter(|group| match self.renewal.stage(group.id) {
                Stage::Begun(voted) => group.brought_above(voted),
                _ => false,
            })
            .collect();
        if brought.is_empty() {
            return;
        }
        let ids: Vec<u64> = brought.iter().map(|group| group.id).collect();
        let changed = self
            .change_marker(move |marker| {
                for id in ids {
                    marker.begun.remove(&id);
                    marker.done.insert(id);
                }
            })
            .await;
        if let Err(error) = changed {
            tracing::warn!(%error, "the marker of the new volume could not be updated; retrying");
            return;
        }
        for group in brought {
            group.set_unfit(Unfit::Renewed, false);
            tracing::info!(
                group = group.id,
                "the replica on the new volume has caught up"
            );
        }
    }

    async fn ask_voters(self: &Arc<Self>) {
        let questions = self.renewal.questions(&self.assigned);
        if questions.is_empty() {
            return;
        }
        let answers = self.answers(&questions).await;
        let mut ready = BTreeMap::new();
        for (group, others) in &questions {
            match highest(&answers, *group, others) {
                Ok(term) => drop(ready.insert(*group, term)),
                Err(state) => self.renewal.say(*group, state),
            }
        }
        if ready.is_empty() {
            return;
        }
        let begin = ready.clone();
        let changed = self
            .change_marker(move |marker| marker.begun.extend(begin))
            .await;
        if let Err(error) = changed {
            tracing::warn!(%error, "the marker of the new volume could not be updated; retrying");
            return;
        }
        for group in ready.into_keys() {
            let waiting = self.renewal.waiting.lock().remove(&group);
            let Some(waiting) = waiting else { continue };
            if let Err(error) = self.open_for_sure(waiting.spec).await {
                tracing::error!(group, %error, "a replica on a new volume did not open");
            }
        }
    }

    /// The terms of the last votes, by node and group.
    async fn answers(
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

    /// The term of the last vote that this node gave in a group; `None` if it can't be known.
    pub(crate) fn voted_term(&self, group: u64) -> Option<u64> {
        if self.renewal.concerns(group) || !self.renewal.begun.load(Ordering::Acquire) {
            return None;
        }
        let vote = match self.get(group) {
            Some(open) => open.journal.vote(),
            None => self.state.group(group).and_then(|kept| kept.vote),
        };
        Some(vote.map_or(0, |vote| vote.term))
    }
}

/// The highest term that the others have voted in, or who is still to say.
fn highest(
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
    /// Whether a leader of a later term has brought this replica on.
    fn brought_above(&self, voted_term: u64) -> bool {
        let metrics = self.raft.metrics();
        let m = metrics.borrow_watched();
        let (Some(_), Some(applied)) = (m.current_leader, m.last_applied) else {
            return false;
        };
        let applied = log_pos(&applied);
        let synced = self.journal.synced();
        applied.term > voted_term && synced.is_some_and(|synced| synced >= applied)
    }

    /// Whether its log is still being brought on after its volume was lost: it says nothing about the group yet.
    pub fn is_renewing(&self) -> bool {
        self.is_unfit(Unfit::Renewed)
    }

    /// How far it was brought on, for people.
    pub(crate) fn renewal_state(&self) -> String {
        let next = self.journal.next_offset();
        let state =
            format!("the volume was replaced, and the replica has caught up to offset {next}");
        match self.unrepaired() {
            nothing if nothing.is_empty() => state,
            held_up => format!("{state}; {held_up}"),
        }
    }

    /// Whether this replica must not vote now.
    pub(crate) fn may_not_vote(&self) -> bool {
        self.is_unfit(Unfit::Suspect)
            || (self.is_unfit(Unfit::Renewed) && self.assigned.others(self.id).len() != 1)
    }
}
