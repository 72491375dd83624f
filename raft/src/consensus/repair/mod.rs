//! Damage is repaired from other replicas.
//!
//! | what is damaged | what the replica does meanwhile | how it ends |
//! |---|---|---|
//! | a range of a sealed segment | votes and serves the rest; transfers leadership, does not campaign | the range is fetched, the segment rewritten and swapped in |
//! | what must be there of the active segment, or a whole segment | the group is down here; what is good of it serves others | fetched, then opened |
//! | the same, but the leader never had it | down | truncated there: it was never committed |
//! | the same, but the leader has trimmed it, or its start | down | reset to the leader's start offset |
//! | its end, and a leader has other entries there | closes | truncated where they diverge: see [`fork`] |
//! | what nobody has any more | down, or with a hole; alarm | an operator decides, offline |
//! | nothing, but Raft has stopped over something | says so | reopened, with back-off |
//! | nothing, but the disk is full of what is trimmed elsewhere | takes no data | trimmed here too: see [`room`] |
//!
//! Why may any replica fill a hole, not only a leader? The control log, which is intact, says which term and index stand at
//! each offset. Two logs that agree on the term and index of an entry agree on its bytes, committed or not.
//!
//! This module must not know how a segment looks on disk.

mod down;
mod fill;
mod fork;
mod room;
mod serve;
mod sources;
mod stats;
pub(crate) mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imprint_proto::ids::NodeId;
use tokio::task::JoinSet;
use tokio::time::Instant;

pub use down::DownGroup;
pub use stats::{RepairCounts, RepairStats};

pub(crate) use down::{Down, Patient};
pub(crate) use serve::{ANSWERS_AT_A_TIME, read_cut, read_log, segment_digests};
pub(crate) use sources::Sources;

use super::group::Group;
use super::groups::Groups;
use super::integrity::fitness::Unfit;
use crate::causes::with_causes;
use crate::disk::offloaded;
use crate::journal::{Mend, MendError};
use fill::{Filled, fill};
use sources::Ask;

/// How often damage is looked for and failed repairs are considered again.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Repairs at a time on one node: each holds a batch of a megabyte and writes a segment.
const REPAIRS_AT_A_TIME: usize = 2;
/// The wait after a failed repair; doubles up to the maximum.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// The longest wait where a leader may trim at any moment what fills the disk here.
const ROOM_AFTER_MAX: Duration = Duration::from_secs(4);
/// A leader with a hole asks another replica to take over this often.
pub(super) const HAND_OVER_EVERY: Duration = Duration::from_secs(2);
/// How long a replica with a hole leaves it to others to lead. A few elections.
const LEADS_ANYWAY_AFTER: Duration = Duration::from_secs(3);

/// An open replica with a hole.
struct Holed {
    /// When the group was led last, as far as this replica knows.
    led_at: Instant,
    handed_over_at: Option<Instant>,
    /// Up to which index entries were committed at the look before. Who lacks some of them by now can't take over: it may well lack them
    /// because of the hole.
    committed: Option<u64>,
}

/// When a group may be tried again, and how long to wait then.
struct Retry {
    at: Instant,
    pause: Duration,
}

impl Groups {
    /// Repairs damaged groups until the node stops; spawn it once.
    pub async fn repair(self: Arc<Self>) {
        let mut running: JoinSet<(u64, bool, Duration)> = JoinSet::new();
        let mut busy: BTreeMap<u64, Instant> = BTreeMap::new();
        let mut retries: BTreeMap<u64, Retry> = BTreeMap::new();
        let mut holed: BTreeMap<u64, Holed> = BTreeMap::new();
        let mut look = tokio::time::interval(LOOK_INTERVAL);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            look.tick().await;
            while let Some(done) = running.try_join_next() {
                // A task that was cancelled has no group to report; its entry ends with the node.
                if let Ok((group, repaired, max_pause)) = done {
                    busy.remove(&group);
                    note(&mut retries, group, repaired, max_pause);
                }
            }
            self.judge_fitness(&mut holed);
            for work in self.work_to_do() {
                let id = work.group();
                let due = retries
                    .get(&id)
                    .is_none_or(|retry| retry.at <= Instant::now());
                if running.len() >= REPAIRS_AT_A_TIME || busy.contains_key(&id) || !due {
                    continue;
                }
                busy.insert(id, Instant::now());
                let (groups, max_pause) = (Arc::clone(&self), work.max_pause());
                running.spawn(async move { (id, groups.do_work(work).await, max_pause) });
            }
        }
    }

    /// Sees to it that no replica with a hole leads while another one can. Writes don't need what is in a hole: where all have
    /// one, or those without lack what was written last, it is better led by such a replica than by none.
    fn judge_fitness(&self, holed: &mut BTreeMap<u64, Holed>) {
        holed.retain(|group, _| self.get(*group).is_some());
        for group in self.all() {
            if !group.journal().is_damaged() {
                if holed.remove(&group.id()).is_some() {
                    group.set_unfit(Unfit::Hole, false);
                    group.say_unrepaired(String::new());
                }
                continue;
            }
            let now = Instant::now();
            let holed = holed.entry(group.id()).or_insert(Holed {
                led_at: now,
                handed_over_at: None,
                committed: None,
            });
            let is_led = group.staleness(&self.peers);
            if is_led.is_some_and(|age| age < LEADS_ANYWAY_AFTER) {
                holed.led_at = now;
            }
            let leaves_it = holed.led_at.elapsed() < LEADS_ANYWAY_AFTER;
            if leaves_it != group.is_unfit(Unfit::Hole) {
                group.set_unfit(Unfit::Hole, leaves_it);
            }
            let committed = group.journal().committed().map_or(0, |pos| pos.index);
            let before = holed.committed.replace(committed);
            let last = holed.handed_over_at;
            let is_due = last.is_none_or(|at| at.elapsed() >= HAND_OVER_EVERY);
            if let Some(needed) = before.filter(|_| group.is_leader() && is_due) {
                holed.handed_over_at = Some(now);
                self.hand_over(&group, needed);
            }
        }
    }

    /// Asks a living voter to take over that may lead and has the log up to the index `needed`. Without one this replica goes on.
    fn hand_over(&self, group: &Arc<Group>, needed: u64) {
        let others = group.successors(&self.peers).into_iter();
        let others = others.take_while(|(_, reached)| *reached >= needed);
        let nodes: Vec<NodeId> = others.map(|(node, _)| node).collect();
        let group = Arc::clone(group);
        tokio::spawn(async move {
            for node in nodes {
                if group.transfer_leader(node).await {
                    tracing::warn!(
                        group = group.id(),
                        to = node.0,
                        "transferring leadership because the log is damaged"
                    );
                    return;
                }
            }
        });
    }

    fn work_to_do(&self) -> Vec<Work> {
        let down = self.all_down().into_iter().map(Work::Down);
        let forked = self.all().into_iter().filter(|group| group.is_forked());
        // After a failed disk all of them stop, and then the process.
        let goes_on = !self.io().has_failed();
        let stopped = self.all().into_iter();
        let stopped = stopped.filter(|group| goes_on && group.has_stopped());
        let down = down.chain(forked.map(Work::Fork));
        let down = down.chain(stopped.map(Work::Stopped));
        let (holed, sound): (Vec<_>, Vec<_>) = self
            .all()
            .into_iter()
            .partition(|group| group.journal().is_damaged());
        let down = down.chain(holed.into_iter().map(Work::Holes));
        let full = sound.into_iter().filter(|group| group.may_make_room());
        down.chain(full.map(Work::Room)).collect()
    }

    async fn do_work(&self, work: Work) -> bool {
        match work {
            Work::Down(down) => self.raise(&down).await,
            Work::Holes(group) => self.mend_holes(&group).await,
            Work::Fork(group) => self.end_fork(&group).await,
            Work::Stopped(group) => self.open_stopped(&group).await,
            Work::Room(group) => self.make_room(&group).await,
        }
    }

    /// Opens a replica again that has stopped by itself, over something that it could not take from its leader. Never at once a second
    /// time: it may stop over the same.
    async fn open_stopped(&self, group: &Arc<Group>) -> bool {
        tracing::error!(
            group = group.id,
            "a replica has stopped; it is opened again"
        );
        if let Err(reason) = self.close_for_repair(group).await {
            tracing::error!(group = group.id, %reason, "a replica that has stopped did not open");
        }
        false
    }

    /// Mends every damaged segment of an open group.
    async fn mend_holes(&self, group: &Arc<Group>) -> bool {
        let followed = group.journal().follow_trims().await;
        if let Err(error) = followed {
            // Its replica stops over the same.
            tracing::warn!(group = group.id(), %error, "a damaged log could not be trimmed");
            return false;
        }
        let sources = self.sources_of(group);
        let mut bases: Vec<u64> = group
            .journal()
            .damage()
            .iter()
            .map(|bad| bad.segment_base)
            .collect();
        bases.dedup();
        let mut all = true;
        for base in bases {
            match self.mend_segment(group, base, &sources).await {
                Ok(bytes) => {
                    tracing::info!(
                        group = group.id(),
                        segment = base,
                        bytes,
                        "a damaged segment was repaired from other replicas"
                    );
                }
                Err(reason) => {
                    self.repairs.failed();
                    tracing::warn!(group = group.id(), segment = base, %reason, "a damaged segment could not be repaired yet");
                    group.say_unrepaired(reason);
                    all = false;
                }
            }
        }
        all
    }

    /// Mends a segment with what others have, and gives the bytes that were fetched. Where that is not what was sealed here, the
    /// others are asked one by one: some of them may hold an old or a foreign copy. If most hold the same, the digest here is
    /// wrong.
    async fn mend_segment(
        &self,
        group: &Arc<Group>,
        base: u64,
        sources: &Sources,
    ) -> Result<u64, String> {
        match self.mend_from(group, base, sources).await {
            Err(Unmended::Unlike(_)) => {}
            mended => return mended.map_err(|reason| reason.to_string()),
        }
        let (mut unlike, mut reason) = (Vec::new(), String::new());
        for node in sources.in_order() {
            match self.mend_from(group, base, &sources.only(node)).await {
                Ok(bytes) => return Ok(bytes),
                Err(failure) => {
                    reason = format!("node {}: {failure}", node.0);
                    unlike.extend(failure.found().map(|hash| (node, hash)));
                }
            }
        }
        let all = sources.nodes.len() + 1;
        let same = |hash: u64| unlike.iter().filter(|(_, other)| *other == hash).count();
        let Some((node, _)) = unlike.iter().find(|(_, hash)| same(*hash) > all / 2) else {
            return Err(reason);
        };
        let journal = Arc::clone(group.journal());
        let disowned = offloaded(self.io(), move || journal.mark_foreign(base)).await;
        disowned.map_err(text)?.map_err(text)?;
        let mended = self.mend_from(group, base, &sources.only(*node)).await;
        mended.map_err(|failure| failure.to_string())
    }

    async fn mend_from(
        &self,
        group: &Arc<Group>,
        base: u64,
        sources: &Sources,
    ) -> Result<u64, Unmended> {
        let journal = Arc::clone(group.journal());
        let begun = offloaded(self.io(), move || journal.mend(base)).await;
        let mend = match begun.map_err(text)? {
            Err(MendError::Active(_)) => {
                self.close_for_repair(group).await?;
                return Ok(0);
            }
            begun => begun.map_err(text)?,
        };
        match fill(self.io(), mend, sources, Ask::Batches).await? {
            (mend, Filled::Whole) => self.finish(mend).await,
            (_, Filled::Stuck(stuck)) => Err(stuck.to_string().into()),
        }
    }

    /// Swaps a filled segment in; gives the bytes that were fetched for it.
    async fn finish(&self, mend: Mend) -> Result<u64, Unmended> {
        let finished = offloaded(self.io(), move || mend.finish()).await;
        let mended = match finished.map_err(text)? {
            Err(MendError::Unlike { found, .. }) => return Err(Unmended::Unlike(found.xxh3)),
            finished => finished.map_err(text)?,
        };
        self.repairs.mended(mended.fetched_bytes);
        Ok(mended.fetched_bytes)
    }

    pub(crate) fn sources_of(&self, group: &Group) -> Sources {
        let nodes = self.assigned.others(group.id);
        Sources {
            group: group.id(),
            nodes,
            peers: Arc::clone(&self.peers),
        }
    }
}

/// An error as a reason for people, with what caused it.
fn text(error: impl std::error::Error) -> String {
    with_causes(&error)
}

/// Why a segment was not mended.
#[derive(Debug, thiserror::Error)]
enum Unmended {
    /// The hash of what was put together.
    #[error("its copy, with hash {0:016x}, does not match the sealed segment's digest")]
    Unlike(u64),
    #[error("{0}")]
    Other(String),
}

impl Unmended {
    fn found(&self) -> Option<u64> {
        match self {
            Self::Unlike(hash) => Some(*hash),
            Self::Other(_) => None,
        }
    }
}

impl From<String> for Unmended {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

/// Something to repair.
enum Work {
    Down(Arc<Down>),
    Holes(Arc<Group>),
    Fork(Arc<Group>),
    Stopped(Arc<Group>),
    Room(Arc<Group>),
}

impl Work {
    fn group(&self) -> u64 {
        match self {
            Self::Down(down) => down.group,
            Self::Holes(group) | Self::Fork(group) | Self::Stopped(group) | Self::Room(group) => {
                group.id()
            }
        }
    }

    fn max_pause(&self) -> Duration {
        match self {
            Self::Room(_) => ROOM_AFTER_MAX,
            _ => RETRY_AFTER_MAX,
        }
    }
}

fn note(retries: &mut BTreeMap<u64, Retry>, group: u64, repaired: bool, max_pause: Duration) {
    if repaired {
        retries.remove(&group);
        return;
    }
    let before = retries.get(&group).map(|retry| retry.pause);
    let pause = before.map_or(RETRY_AFTER, |pause| (pause * 2).min(max_pause));
    let at = Instant::now() + pause;
    retries.insert(group, Retry { at, pause });
}
