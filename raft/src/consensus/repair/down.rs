//! Replicas that are too damaged to open. Their intact data still serves other replicas; the rest is fetched, and then
//! they open.
//!
//! Invariants:
//! * Raft does not run on such a replica, so it neither votes nor campaigns.
//! * It is truncated or reset only on the answer of a leader that has just confirmed its leadership.

use std::sync::Arc;

use parking_lot::Mutex;

use super::fill::{Filled, Stuck, Word, fill};
use super::sources::{Ask, Sources};
use super::text;
use crate::consensus::groups::{GroupSpec, Groups};
use crate::consensus::snapshot::{NEWEST, start_cut};
use crate::disk::offloaded;
use crate::disk::replace_file;
use crate::journal::{BadRange, Journal, Mend, RepairBatch, Rescue};
use crate::statelog::Record;

/// A group that waits for its repair.
pub(crate) struct Down {
    pub group: u64,
    pub patient: Patient,
    /// How to open it again; taken while that is tried.
    spec: Mutex<Option<GroupSpec>>,
    /// Why it is still down, for people.
    state: Mutex<String>,
}

/// What of a group is there while it is down.
#[derive(Clone)]
pub(crate) enum Patient {
    /// Its journal did not open.
    Rescue(Arc<Rescue>),
    /// Its journal is open, but Raft could not start over a hole in it.
    Journal(Arc<Journal>),
}

impl Patient {
    fn damage(&self) -> Vec<BadRange> {
        match self {
            Self::Rescue(rescue) => rescue.damage(),
            Self::Journal(journal) => journal.damage(),
        }
    }

    /// Its first kept offset and its end.
    pub(crate) fn offsets(&self) -> (u64, u64) {
        match self {
            Self::Rescue(rescue) => (rescue.start_offset(), rescue.end_offset()),
            Self::Journal(journal) => (journal.start_offset(), journal.next_offset()),
        }
    }

    /// Good batches for another replica. Blocks.
    pub(crate) fn read(
        &self,
        from_offset: u64,
        max_bytes: u64,
    ) -> Result<Vec<RepairBatch>, String> {
        match self {
            Self::Rescue(rescue) => rescue.read(from_offset, max_bytes).map_err(text),
            Self::Journal(journal) => journal
                .read_for_repair(from_offset, max_bytes)
                .map_err(text),
        }
    }

    /// What has to be filled. Blocks.
    fn mends(&self) -> Result<Vec<Mend>, String> {
        match self {
            Self::Rescue(rescue) => rescue.mends().map_err(text),
            Self::Journal(journal) => {
                let mut bases: Vec<u64> = journal
                    .damage()
                    .iter()
                    .map(|bad| bad.segment_base)
                    .collect();
                bases.dedup();
                bases
                    .into_iter()
                    .map(|base| journal.mend(base).map_err(text))
                    .collect()
            }
        }
    }
}

/// Whether the segment that is written has damage: it can't be mended while the journal is open.
fn is_damaged_where_written(journal: &Journal) -> bool {
    let segments = journal.segments();
    let active = segments.last().filter(|segment| !segment.sealed);
    let damage = journal.damage();
    active.is_some_and(|active| {
        damage
            .iter()
            .any(|bad| bad.segment_base == active.base_offset)
    })
}

/// A group that is down, for people.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DownGroup {
    pub group: u64,
    /// What is missing or bad.
    pub ranges: Vec<BadRange>,
    /// What is being done about it, or why nothing helps yet.
    pub state: String,
}

impl Down {
    pub(crate) fn new(spec: GroupSpec, patient: Patient) -> Arc<Self> {
        Arc::new(Self {
            group: spec.group_id,
            patient,
            spec: Mutex::new(Some(spec)),
            state: Mutex::new("it will be fetched from another replica".to_owned()),
        })
    }

    pub(crate) fn describe(&self) -> DownGroup {
        DownGroup {
            group: self.group,
            ranges: self.patient.damage(),
            state: self.state.lock().clone(),
        }
    }

    fn say(&self, state: String) {
        *self.state.lock() = state;
    }
}

/// What a leader's word changed.
enum Heeded {
    /// The log is another one now: what else is damaged is to be looked for anew.
    OtherLog,
    /// The damaged range was trimmed; the others are still wanted.
    NotWanted,
}

impl Groups {
    /// One try to bring a group up again; true when it is open or open to a next try at once.
    pub(crate) async fn raise(&self, down: &Arc<Down>) -> bool {
        let sources = Sources {
            group: down.group,
            nodes: self.assigned.others(down.group),
            peers: Arc::clone(&self.peers),
        };
        if let Patient::Journal(journal) = &down.patient
            && is_damaged_where_written(journal)
        {
            // Opened again, it is looked at as a whole and repaired like any log that did not open.
            if let Err(error) = journal.drain().await {
                tracing::warn!(group = down.group, %error, "a damaged journal did not close");
            }
            return self.reopen(down).await;
        }
        match self.fill_all(down, &sources).await {
            // Each opening may find the next thing that is damaged: that is progress, and no reason to wait.
            Ok(mended) => self.reopen(down).await || mended > 0,
            Err(reason) => {
                tracing::warn!(group = down.group, %reason, "a damaged group stays down");
                down.say(reason);
                false
            }
        }
    }

    /// Gives how many segments were mended.
    async fn fill_all(&self, down: &Arc<Down>, sources: &Sources) -> Result<usize, String> {
        let mut mended = 0;
        let patient = down.patient.clone();
        let mends = offloaded(self.io(), move || patient.mends()).await;
        for mend in mends.map_err(text)?? {
            match fill(self.io(), mend, sources, Ask::WithWord).await? {
                (mend, Filled::Whole) => {
                    self.finish(mend).await.map_err(text)?;
                    mended += 1;
                }
                (mend, Filled::Stuck(stuck)) => {
                    if self.keep_fetched(mend).await? {
                        // With that this replica can give others more, and they this one; and a log is only cut where all before is good.
                        return Ok(mended + 1);
                    }
                    match self.heed(down, sources, stuck).await? {
                        Heeded::OtherLog => return Ok(mended),
                        Heeded::NotWanted => {}
                    }
                }
            }
        }
        Ok(mended)
    }

    async fn keep_fetched(&self, mend: Mend) -> Result<bool, String> {
        let kept = offloaded(self.io(), move || mend.keep_fetched()).await;
        kept.map_err(text)?.map_err(text)
    }

    /// Does what a leader's word allows, or says why nothing can be done.
    async fn heed(
        &self,
        down: &Arc<Down>,
        sources: &Sources,
        stuck: Stuck,
    ) -> Result<Heeded, String> {
        let offset = stuck.wanted.offset;
        if let Patient::Journal(journal) = &down.patient {
            match stuck.word {
                Word::Trimmed { start_offset, .. } if start_offset <= journal.next_offset() => {
                    self.follow_trim(down.group, start_offset).await?;
                    return Ok(Heeded::NotWanted);
                }
                // Nothing of it is left elsewhere: it begins anew, or is cut, as below.
                Word::Trimmed { .. } | Word::NeverCommitted { .. } => {
                    journal.drain().await.map_err(text)?;
                }
                Word::None => return Err(stuck.to_string()),
            }
        }
        match stuck.word {
            Word::NeverCommitted { leader } => {
                tracing::warn!(
                    group = down.group,
                    offset,
                    leader = leader.0,
                    "the damaged entries were never committed: truncating the log"
                );
                self.with_rescue(down, move |rescue| rescue.cut_tail(offset).map_err(text))
                    .await?;
                Ok(Heeded::OtherLog)
            }
            Word::Trimmed {
                leader,
                start_offset,
                end_offset,
            } => {
                tracing::warn!(
                    group = down.group,
                    start_offset,
                    leader = leader.0,
                    "the leader has trimmed the damaged range: resetting the log to the leader's start offset"
                );
                let snapshot = sources.read_cut(leader).await.map_err(text)?;
                let cut = start_cut(snapshot.clone()).map_err(text)?;
                let (io, dir) = (self.io().clone(), self.group_dir(down.group));
                let (suspects, group) = (Arc::clone(&self.suspects), down.group);
                self.with_rescue(down, move |rescue| {
                    let suspected = suspects.begins_anew(&io, group, end_offset);
                    suspected.map_err(text)?;
                    // The snapshot first, as when a leader sends it: the log begins behind it then.
                    replace_file(&*io.disk, &dir.join(NEWEST), &[&snapshot]).map_err(text)?;
                    rescue.move_start(cut).map_err(text)
                })
                .await?;
                Ok(Heeded::OtherLog)
            }
            Word::None => Err(stuck.to_string()),
        }
    }

    /// The leader's log begins behind the damage: so does this one from the next opening on.
    async fn follow_trim(&self, group: u64, start_offset: u64) -> Result<(), String> {
        tracing::warn!(
            group,
            start_offset,
            "the leader has trimmed the damaged range: trimming it here too"
        );
        let start = Record::Start {
            group,
            start_offset,
        };
        self.state.append_synced(vec![start]).await.map_err(text)
    }

    /// Changes the files of a group that is down, on a fresh look at them.
    async fn with_rescue(
        &self,
        down: &Down,
        change: impl FnOnce(Rescue) -> Result<(), String> + Send + 'static,
    ) -> Result<(), String> {
        let (io, state, dir) = (
            self.io().clone(),
            Arc::clone(&self.state),
            self.group_dir(down.group),
        );
        let group = down.group;
        let changed = offloaded(self.io(), move || {
            let rescue = Rescue::open(io, dir, state, group).map_err(text)?;
            change(rescue)
        });
        changed.await.map_err(text)?
    }

    async fn reopen(&self, down: &Arc<Down>) -> bool {
        let Some(spec) = down.spec.lock().take() else {
            return true;
        };
        self.forget_down(down.group);
        match self.open_for_sure(spec).await {
            Ok(_) => {
                tracing::info!(
                    group = down.group,
                    "a damaged group was repaired and is open again"
                );
                true
            }
            // What is still damaged has registered the group as down again.
            Err(error) => {
                tracing::warn!(group = down.group, %error, "a repaired group did not open");
                false
            }
        }
    }
}

impl std::fmt::Display for Stuck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let wanted = &self.wanted;
        write!(
            f,
            "no replica gave offsets {}..{}",
            wanted.offset, wanted.upto_offset
        )?;
        if let Some(from) = wanted.from {
            write!(f, " from entry {from} on")?;
        }
        for (node, what) in &self.heard {
            write!(f, "; node {node}: {what}")?;
        }
        Ok(())
    }
}
