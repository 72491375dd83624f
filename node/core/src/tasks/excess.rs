//! Deletes what promoted mirrors keep beyond their limits, when that would otherwise stop writes.
//!
//! Such a topic spares what its source would keep ([`imprint_node_state::retention::mirrored`]). A partition's leader gives that up only if
//!
//! * a disk that holds one of its replicas is why some partition's writes are refused;
//! * the records exceed the topic's own limits, and deleting them frees a file on that disk;
//! * the controller has confirmed those limits;
//! * every group and queue of the topic has read them, as all coordinators have just confirmed.
//!
//! Health says what keeps the rest.

use super::retention::settings_of;
use crate::{Confirmed, Core, Found, all_partitions, readers::Positions};
use futures_util::{StreamExt, stream};
use imprint_node_base::finding::{Code, Finding};
use imprint_node_base::{config::keys, metrics::TrimCause, request::CallContext};
use imprint_node_state::{
    backend::{Replica, SegmentSummary},
    retention::{Retention, format, mirrored::SourceRules},
};
use imprint_proto::ids::NodeId;
use imprint_raft::planted::Bug;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// A pause is this many times as long as the round before it, since readers may hold thousands of partitions for hours.
const PAUSE_FACTOR: u32 = 10;
/// For the coordinators' answers, and for a trim.
const TIMEOUT: Duration = Duration::from_secs(3);
/// A group may join or rewind, so a trim is proposed only this soon after the coordinators were asked.
const PROOF_LASTS: Duration = Duration::from_secs(5);
const PARTITIONS_AT_A_TIME: usize = 16;

/// Runs the rounds, in turn with the other retention checks.
#[derive(Default)]
pub(super) struct Rounds {
    next: Option<Instant>,
}

/// The oldest records of a partition that this node leads.
struct Excess {
    found: Found,
    replica: Arc<dyn Replica>,
    /// The segments beyond the limits whose deletion would free disk space, in order. Never empty.
    segments: Vec<SegmentSummary>,
}

/// What a round has left of a partition's excess.
struct Kept {
    topic: String,
    /// 0 if unknown.
    bytes: u64,
    why: String,
}

impl Rounds {
    /// Costs nothing while all disks have room.
    pub async fn run_if_due(&mut self, core: &Core) {
        let (short, begun) = (core.disks.short_nodes(), Instant::now());
        core.retention.set_short_nodes(short.clone());
        if short.is_empty() || core.node.settings.get(keys::STORAGE_PAUSE_CLEANUP) {
            self.next = None;
            core.node.duties.excess.lock().clear();
        } else if self.next.is_none_or(|next| next <= begun) {
            let problems = describe(round(core, &short).await);
            *core.node.duties.excess.lock() = problems;
            let pause = (begun.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
            self.next = Some(begun + pause);
        }
    }
}

async fn round(core: &Core, short: &BTreeSet<NodeId>) -> Vec<Kept> {
    let (mut all, mut kept) = (Vec::new(), Vec::new());
    for result in together(looks(core, short)).await {
        match result {
            Ok(excess) => all.extend(excess),
            Err(unread) => kept.push(unread),
        }
    }
    if all.is_empty() {
        return kept;
    }
    let blocking = core.disks.blocking_nodes();
    let (needed, spared): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| it.is_on(&blocking));
    let why = "it is deleted only once writes are refused, or by `imprint topic trim`";
    kept.extend(spared.iter().map(|it| it.kept_from(0, why.to_owned())));
    if !needed.is_empty() {
        kept.extend(delete_read(core, &needed).await);
    }
    kept
}

async fn together<T>(work: Vec<impl Future<Output = T>>) -> Vec<T> {
    let results = stream::iter(work).buffered(PARTITIONS_AT_A_TIME);
    results.collect().await
}

/// One for each promoted partition that this node leads, with a replica on a `short` node.
fn looks<'a>(
    core: &'a Core,
    short: &BTreeSet<NodeId>,
) -> Vec<impl Future<Output = Result<Option<Excess>, Kept>> + use<'a>> {
    let (state, mut looks) = (core.controller(), Vec::new());
    let topics = state.sections.mirrors.topics.keys();
    let topics = topics.filter_map(|name| state.topics.get(name));
    for found in topics.flat_map(all_partitions) {
        let Some(replica) = core.node.led_replica(found.group()) else {
            continue;
        };
        let rules = SourceRules::of(&state, (&found.topic, found.index), replica.as_ref());
        let is_short = found.nodes().iter().any(|node| short.contains(node));
        if rules.spares_records() && is_short {
            looks.push(Excess::of(core, found, replica, rules));
        }
    }
    looks
}

async fn delete_read(core: &Core, all: &[Excess]) -> Vec<Kept> {
    let (context, until) = (CallContext::node(TIMEOUT), Instant::now() + PROOF_LASTS);
    let groups = Vec::from_iter(all.iter().map(|it| it.found.group()));
    // Health names a failure.
    let Ok(confirmed) = core.router.confirm_deletion(groups).await else {
        return Vec::new();
    };
    let wanted = Vec::from_iter(all.iter().map(|it| (it.found.clone(), it.end())));
    let mut positions = match Box::pin(core.readers.positions(&wanted, None, &context)).await {
        Ok(_) if Bug::FullDiskDropsUnread.is_planted() => BTreeMap::new(),
        Ok(positions) => positions,
        Err(failure) => {
            let why = format!(
                "the positions of its groups and queues are unknown: {}",
                failure.message
            );
            return Vec::from_iter(all.iter().map(|it| it.kept_from(0, why.clone())));
        }
    };
    let blocking = core.disks.blocking_nodes();
    let mut deletions = Vec::new();
    for excess in all.iter().filter(|it| it.is_on(&blocking)) {
        let readers = positions
            .remove(&excess.found.group().0)
            .unwrap_or_default();
        deletions.push(excess.delete_read(core, &confirmed, readers, until));
    }
    Vec::from_iter(together(deletions).await.into_iter().flatten())
}

impl Excess {
    async fn of(
        core: &Core,
        found: Found,
        replica: Arc<dyn Replica>,
        rules: SourceRules,
    ) -> Result<Option<Self>, Kept> {
        let (group, retention) = (found.group(), Retention::of(&found.topic.settings));
        let now = core.retention.now(core.parts.clock.as_ref());
        let look = core
            .retention
            .excess_end(group, replica.as_ref(), (retention, rules), now);
        let Some(end) = core.node.unless_hanging(group, look).await else {
            return Ok(None);
        };
        let end = end.map_err(|error| Kept {
            topic: found.topic.name.clone(),
            bytes: 0,
            why: format!("partition {} can't be read: {error}", found.index),
        })?;
        // Evictions free what is uploaded, and lose nothing.
        let evicts = core.disks.is_uploaded(&found.topic)
            && core.node.duties.tiering_failure(group).is_none();
        let evictable = replica.tier_status().remote_end.filter(|_| evicts);
        let from = replica.local_start().max(replica.offsets().start);
        let from = from.max(evictable.unwrap_or(0));
        let mut segments = replica.segments();
        segments.retain(|one| from < one.end_offset && one.end_offset <= end);
        if segments.is_empty() {
            return why_over_size(core, &found, replica.as_ref(), rules).map_or(Ok(None), Err);
        }
        Ok(Some(Self {
            found,
            replica,
            segments,
        }))
    }

    fn end(&self) -> u64 {
        self.segments.last().map_or(0, |last| last.end_offset)
    }

    fn is_on(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.found.nodes().iter().any(|node| nodes.contains(node))
    }

    /// All but the first `deleted` segments.
    fn kept_from(&self, deleted: usize, why: String) -> Kept {
        Kept {
            topic: self.found.topic.name.clone(),
            bytes: self.segments[deleted..].iter().map(|one| one.bytes).sum(),
            why,
        }
    }

    async fn delete_read(
        &self,
        core: &Core,
        confirmed: &Confirmed,
        mut readers: Positions,
        until: Instant,
    ) -> Option<Kept> {
        let (topic, log) = (&self.found.topic, self.replica.offsets());
        let state = confirmed.state();
        let is_unchanged = state.topics.get(&topic.name).is_some_and(|current| {
            current.topic_id == topic.topic_id && current.settings == topic.settings
        });
        if !is_unchanged || !self.replica.is_leader() {
            return None;
        }
        readers.doubt_beyond(log.end);
        let read = readers.read_upto(self.end());
        let segments = self.segments.partition_point(|one| one.end_offset <= read);
        if let Some(last) = self.segments[..segments].last() {
            let (upto, partition) = (last.end_offset, self.found.index);
            if Instant::now() >= until {
                return Some(self.kept_from(0, "its deletion is under way".to_owned()));
            }
            if let Err(error) = self.replica.trim(upto, Instant::now() + TIMEOUT).await {
                let why = format!("partition {partition} can't be trimmed: {error}");
                return Some(self.kept_from(0, why));
            }
            let bytes: u64 = self.segments[..segments].iter().map(|one| one.bytes).sum();
            core.metrics()
                .trimmed(TrimCause::Retention, segments as u64, bytes);
            tracing::warn!(
                topic = topic.name,
                partition,
                from = log.start,
                upto,
                bytes,
                allowed_by = settings_of(Retention::of(&topic.settings)),
                "disk space is low: deleted records beyond the topic's retention limits that its groups and queues have read"
            );
        }
        (segments < self.segments.len())
            .then(|| self.kept_from(segments, name_readers(self.found.index, &readers)))
    }
}

/// Explains a partition that may be far above its size limit although no segment can go.
fn why_over_size(
    core: &Core,
    found: &Found,
    replica: &dyn Replica,
    rules: SourceRules,
) -> Option<Kept> {
    let (limit, index) = (Retention::of(&found.topic.settings).bytes?, found.index);
    let (oldest, rest_bytes) = replica.oldest_segments(replica.offsets().start, 1);
    let oldest = oldest.first()?;
    let is_counted = core.retention.active.lock().contains_key(&found.group());
    let why = if !is_counted && oldest.bytes + rest_bytes > limit {
        format!("the bytes that partition {index} would take in Kafka are still being counted")
    } else if oldest.end_offset > replica.local_start()
        && core
            .retention
            .size_of(found.group(), replica, rules, oldest)
            > limit
    {
        format!(
            "one segment of partition {index} holds {}, and goes only as a whole; lower segment_bytes, and run `imprint topic trim`",
            format::size(oldest.bytes)
        )
    } else {
        return None;
    };
    Some(Kept {
        topic: found.topic.name.clone(),
        bytes: 0,
        why,
    })
}

fn name_readers(partition: u32, readers: &Positions) -> String {
    let mut named = Vec::from_iter(readers.behind.iter().map(|reader| {
        let kind = if reader.is_queue { "queue" } else { "group" };
        match reader.next_offset {
            Some(offset) => format!("{kind} {:?} (at offset {offset})", reader.name),
            None => format!("{kind} {:?} (no valid position)", reader.name),
        }
    }));
    let others = readers.behind_count.saturating_sub(named.len() as u64);
    named.extend((others > 0).then(|| format!("and {others} more")));
    format!(
        "partition {partition} is still unread by {}; let them catch up, move or delete them with `imprint group`, or run `imprint topic trim`",
        named.join(", ")
    )
}

/// One for each topic, with the cause in its largest partition. Those that keep most come first.
fn describe(mut kept: Vec<Kept>) -> Vec<Finding> {
    kept.sort_by_key(|one| Reverse(one.bytes));
    let mut topics = BTreeMap::<&str, (u64, &str)>::new();
    for one in &kept {
        let topic = topics.entry(one.topic.as_str());
        topic.or_insert((0, one.why.as_str())).0 += one.bytes;
    }
    let mut topics = Vec::from_iter(topics);
    topics.sort_by_key(|(_, (bytes, _))| Reverse(*bytes));
    Vec::from_iter(topics.iter().map(|(topic, (bytes, why))| {
        let keeps = match bytes {
            0 => "may keep records".to_owned(),
            _ => format!("keeps {}", format::size(*bytes)),
        };
        let text = format!(
            "topic {topic:?} {keeps} beyond its retention limits on a disk that is low: {why}"
        );
        Code::RetentionHeld.about_topic(topic, text)
    }))
}
