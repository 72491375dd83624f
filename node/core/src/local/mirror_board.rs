//! The state of this node's copiers and link tasks, for status, health and metrics.

use super::LocalNode;
use crate::CONTROLLER;
use bytes::Bytes;
use imprint_mirror::{Fetched, LogEnds};
use imprint_node_state::controller::mirrors::MirrorRecord;
use imprint_node_state::controller::{ControllerState, TopicRecord, settings::Settings};
use imprint_proto::{envelope, ids::GroupId, v1};
use parking_lot::Mutex;
use prost::Message;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// A copier that has caught up reports no lag for this long, which covers the time between two empty fetches.
const IDLE_GRACE: Duration = Duration::from_secs(3);
/// A transaction is reported once it has held back the source's last stable offset for this long.
const LASTING: Duration = Duration::from_secs(1);
const THROTTLED: &str = "it copies as fast as the source's quota allows";

#[derive(Debug, Default)]
pub struct Board {
    /// By partition id, for the mirrors' partitions that this node leads.
    slots: Mutex<BTreeMap<u64, Arc<Slot>>>,
    /// By link, while this node leads the controller.
    pub notes: Mutex<BTreeMap<String, LinkNotes>>,
    /// By link, on every node.
    pub(crate) seen: Mutex<BTreeMap<String, Seen>>,
}

/// The state that a partition's copier shares with reports and promotions.
#[derive(Debug, Default)]
pub(crate) struct Slot {
    /// Held from the check that the mirror may append until the outcome of those appends.
    pub appending: tokio::sync::Mutex<()>,
    pub status: Mutex<CopyStatus>,
}

#[derive(Debug, Default)]
pub(crate) struct CopyStatus {
    /// The source's last high watermark.
    source_end: Option<u64>,
    /// While a transaction is open at the source: its last stable offset, and when that was first seen.
    held_at: Option<(u64, Instant)>,
    is_lasting: bool,
    /// The partition has every record that the source had at this time.
    pub current_at: Option<Instant>,
    /// The source's quota limits the rate, which is no failure.
    is_throttled: bool,
    pub refuses_trim: bool,
    /// Why the last attempt to copy failed, and when the failures began.
    pub problem: Option<(String, Instant)>,
}

impl CopyStatus {
    pub fn note(&mut self, fetched: &Fetched) {
        (self.source_end, self.is_throttled) = (Some(fetched.end), fetched.is_throttled);
        let before = self.held_at.filter(|(stable, _)| *stable == fetched.stable);
        self.held_at = (fetched.stable < fetched.end)
            .then(|| before.unwrap_or((fetched.stable, Instant::now())));
        self.is_lasting = self
            .held_at
            .is_some_and(|(_, since)| since.elapsed() >= LASTING);
    }
}

/// The findings from the last look of a link's task at the source.
#[derive(Debug)]
pub(crate) struct Seen {
    /// The link's first producer id, since a name can be used again.
    pub link_id: u64,
    pub at: Instant,
    /// In a copy, it has the look's age at `at`.
    pub verdict: v1::SwitchVerdict,
    pub log_ends: LogEnds,
    /// In a copy, those of the leader's [`LinkNotes`].
    pub source_ends: BTreeMap<u64, u64>,
}

impl Seen {
    fn encode(&self) -> Bytes {
        let since_ms = millis_since(self.at);
        let source_age_ms = Some(since_ms.saturating_add(self.verdict.source_age_ms()));
        v1::SwitchVerdict {
            source_age_ms,
            ..self.verdict.clone()
        }
        .encode_to_vec()
        .into()
    }
}

envelope! {
    /// A mirror's partition, as its leader reports it.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Progress: version 2, compat 0 {
        /// The mirror's high watermark.
        end: u64,
        source_end: Option<u64>,
        /// `None` until this leader has caught up once.
        lag_ms: Option<u64>,
        problem: String,
        problem_ms: u64,
        /// The first offset of the source's oldest open transaction.
        #[since(1)]
        open_from: Option<u64> = None,
        /// That transaction is not a short one.
        #[since(1)]
        is_lasting: bool = false,
        /// The topic's protection keeps records that the source has trimmed.
        #[since(2)]
        refuses_trim: bool = false,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct LinkNotes: version 3, compat 0 {
        problems: Vec<String>,
        skipped: BTreeMap<String, String>,
        /// By partition id, the source's high watermarks in the last survey.
        source_ends: BTreeMap<u64, u64>,
        /// By partition id and first offset, the names of the source's lasting transactions.
        #[since(1)]
        transactions: BTreeMap<(u64, u64), String> = BTreeMap::new(),
        /// The `imprint.v1.SwitchVerdict` of the last look at the source; empty before the first.
        #[since(2)]
        seen: Bytes = Bytes::new(),
        /// By topic id, the source's changes of settings that the link's task withholds. An empty value is the default.
        #[since(3)]
        withheld: BTreeMap<u64, BTreeMap<String, String>> = BTreeMap::new(),
    }
}

envelope! {
    /// The progress of partitions and links, from one node or merged from all.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct MirrorReport: version 0, compat 0 {
        /// By partition id.
        partitions: BTreeMap<u64, Progress>,
        links: BTreeMap<String, LinkNotes>,
    }
}

fn millis_since(at: Instant) -> u64 {
    u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX)
}

impl MirrorReport {
    /// A mirror's withheld settings, except those that were accepted or overridden since the last survey.
    pub(crate) fn withheld(&self, state: &ControllerState, topic: &str) -> Settings {
        let withheld = || {
            let topic = state.topics.get(topic)?;
            let mirror = state.sections.mirrors.unpromoted(topic)?;
            let notes = self.links.get(&mirror.link)?;
            let mut withheld = notes.withheld.get(&topic.topic_id)?.clone();
            withheld.retain(|key, value| {
                let copied = mirror.copied.get(key);
                topic.settings.get(key) == copied && copied.map_or("", String::as_str) != value
            });
            Some(withheld)
        };
        withheld().unwrap_or_default()
    }

    /// All the source's changes of a mirror's settings that wait for `mirror accept`.
    pub(crate) fn waiting_settings(&self, state: &ControllerState, topic: &str) -> Settings {
        let mut waiting = state.pending_settings(topic);
        waiting.extend(self.withheld(state, topic));
        waiting
    }

    /// A partition's progress. The link's survey may know of records that its leader can't fetch.
    pub(crate) fn progress(&self, link: &str, partition_id: u64) -> Option<Progress> {
        let progress = self.partitions.get(&partition_id)?;
        Some(Progress {
            source_end: progress
                .source_end
                .max(self.surveyed_end(link, partition_id)),
            ..progress.clone()
        })
    }

    pub(crate) fn surveyed_end(&self, link: &str, partition_id: u64) -> Option<u64> {
        self.links
            .get(link)?
            .source_ends
            .get(&partition_id)
            .copied()
    }

    /// The offsets from a mirror's ends to the last known ones of its source.
    pub(crate) fn lag(&self, mirror: &MirrorRecord, topic: &TopicRecord) -> v1::Figure {
        // Nothing looks at its source any more.
        if mirror.halt.is_some() {
            return v1::Figure::unknown(v1::Missing::NotSampled);
        }
        let link = &mirror.link;
        let of_partition = |id| {
            let progress = self.progress(link, id);
            let missing = match &progress {
                Some(progress) if progress.problem.is_empty() => v1::Missing::NotSampled,
                _ => v1::Missing::Unavailable,
            };
            v1::Figure::or_unknown(progress.and_then(|one| one.lag_records()), missing)
        };
        let partitions = topic.partitions.iter();
        partitions.map(|one| of_partition(one.partition_id)).sum()
    }
}

impl Progress {
    /// Whether the partition has all that an open transaction at the source lets it have.
    pub fn is_held(&self) -> bool {
        self.open_from.is_some_and(|first| first <= self.end)
    }

    pub fn lasting_from(&self) -> Option<u64> {
        self.open_from.filter(|_| self.is_lasting)
    }

    pub fn lag_records(&self) -> Option<u64> {
        self.source_end.map(|end| end.saturating_sub(self.end))
    }

    /// The lag, capped by the age of the mirror's stored `current_us`, which is all that a new leader knows.
    pub fn lag_ms_or(&self, current_us: u64, now_us: u64) -> u64 {
        let stored = now_us.saturating_sub(current_us) / 1000;
        self.lag_ms.map_or(stored, |own| own.min(stored))
    }
}

impl Board {
    pub(crate) fn slot(&self, partition_id: u64) -> Arc<Slot> {
        Arc::clone(self.slots.lock().entry(partition_id).or_default())
    }

    /// Runs `work` between two appends, if a mirror writes the partition.
    pub async fn between_appends<T>(&self, partition_id: u64, work: impl Future<Output = T>) -> T {
        let slot = self
            .slots
            .lock()
            .get(&partition_id)
            .cloned()
            .unwrap_or_default();
        let _no_appends = slot.appending.lock().await;
        work.await
    }

    pub(crate) fn retain_links(&self, state: &ControllerState, has_task: impl Fn(&String) -> bool) {
        self.notes.lock().retain(|name, _| has_task(name));
        self.seen.lock().retain(|name, seen| {
            let link = state.sections.mirrors.links.get(name);
            link.is_some_and(|link| link.first_producer_id == seen.link_id)
        });
    }

    /// Gives the links that lack a last look this node's.
    pub(crate) fn add_last_looks(&self, links: &mut BTreeMap<String, LinkNotes>) {
        for (name, seen) in self.seen.lock().iter() {
            let notes = links.entry(name.clone()).or_default();
            if notes.seen.is_empty() {
                notes.seen = seen.encode();
                if notes.source_ends.is_empty() {
                    notes.source_ends.clone_from(&seen.source_ends);
                }
            }
        }
    }

    /// A slot stays while it is referenced, so that a partition never has two.
    pub(crate) fn drop_unused_slots(&self) {
        self.slots
            .lock()
            .retain(|_, slot| Arc::strong_count(slot) > 1);
    }
}

impl LocalNode {
    pub(crate) fn mirror_report(&self) -> MirrorReport {
        let slots = self.mirrors.slots.lock().clone();
        let progress = |(id, slot): (u64, Arc<Slot>)| {
            let (end, status) = (
                self.led_replica(GroupId(id))?.offsets().commit,
                slot.status.lock(),
            );
            let has_all = status
                .source_end
                .is_some_and(|source_end| source_end <= end);
            let problem = status.problem.clone();
            let progress = Progress {
                end,
                source_end: status.source_end,
                lag_ms: status.current_at.map(|at| {
                    if has_all && at.elapsed() < IDLE_GRACE {
                        0
                    } else {
                        millis_since(at)
                    }
                }),
                problem_ms: problem.as_ref().map_or(0, |(_, at)| millis_since(*at)),
                open_from: status.held_at.map(|(stable, _)| stable),
                is_lasting: status.is_lasting,
                refuses_trim: status.refuses_trim,
                problem: match problem {
                    Some((text, _)) => text,
                    None if status.is_throttled && !has_all => THROTTLED.to_owned(),
                    None => String::new(),
                },
            };
            Some((id, progress))
        };
        let mut links = self.mirrors.notes.lock().clone();
        // In a merged report, another node's copy would replace the leader's notes.
        if self.led_replica(CONTROLLER).is_some() {
            self.mirrors.add_last_looks(&mut links);
        }
        MirrorReport {
            partitions: slots.into_iter().filter_map(progress).collect(),
            links,
        }
    }
}
