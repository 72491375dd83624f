//! A link's periodic work at the controller's leader: follows the source's topics, and takes checkpoints.
//!
//! A checkpoint has log start offsets, then group offsets, then high watermarks, read in that order. It is stored once its mirrors have
//! reached those ends. So the output of all consumed input is here, and no group's next record is trimmed.

use super::{
    LinkNotes, MirrorReport, Mirrors,
    checkpoint::{EndOffsets, StoreMode, first_behind},
    contains_topic, micros, node_context,
    sources::SourceClient,
    sync::{logs_of, source_of, survey_link, with_deadline},
};
use crate::{
    config::keys,
    controller::{
        ControllerState,
        mirrors::{LinkRecord, MirrorRecord, links::StoreCheckpoint, topics::MirrorName},
    },
    core::ask_each,
    failure::Failure,
    request::context::CallContext,
};
use imprint_mirror::{GroupQuery, SourceGroup, Survey};
use imprint_raft::planted::Bug;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often progress is polled while a checkpoint is pending or a mirror is copying.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Checkpoints leave out a copying mirror with this much lag, since it would delay them.
const MAX_CHECKPOINT_LAG_MS: u64 = 60_000;
const REPORT_STALL_AFTER: Duration = Duration::from_secs(30);
/// Unchanged offsets are stored again after so many checkpoints, which keeps their groups from expiring.
const STORE_ALL_EVERY: u32 = 30;
/// A mirror's `current_us` is stored this often, or more often if its tombstones are short-lived.
const STORE_TIME_EVERY_US: u64 = 60_000_000;
const MAX_PROBLEMS: usize = 10;

struct Checkpoint {
    at_us: u64,
    began: Instant,
    mode: StoreMode,
    starts: StartOffsets,
    groups: Vec<SourceGroup>,
    ends: EndOffsets,
}

/// The source's log start offsets, by topic id and partition.
type StartOffsets = BTreeMap<(u64, u32), u64>;

struct LinkTask {
    mirrors: Arc<Mirrors>,
    link: String,
    /// The log start offsets in the last survey.
    starts: StartOffsets,
    /// The mirrors whose topic the last survey did not find. A broker's metadata may be outdated, so one miss halts none.
    missed: BTreeSet<u64>,
    pending: Option<Checkpoint>,
    /// By group, a digest of the offsets that were stored last.
    stored: BTreeMap<String, u64>,
    checkpoints: u32,
    /// The findings of the last round.
    notes: LinkNotes,
    /// A problem for each group whose offsets the last checkpoint could not store.
    refused_groups: Vec<String>,
    /// Why the next checkpoint can't be stored, and since when.
    stall: Option<(String, Instant)>,
}

pub(super) async fn run(mirrors: Arc<Mirrors>, link: String) {
    let interval: Duration = mirrors.node.settings.get(keys::MIRROR_INTERVAL);
    let mut task = LinkTask {
        mirrors,
        link,
        starts: StartOffsets::new(),
        missed: BTreeSet::new(),
        pending: None,
        stored: BTreeMap::new(),
        checkpoints: 0,
        notes: LinkNotes::default(),
        refused_groups: Vec::new(),
        stall: None,
    };
    loop {
        let (next, spec) = (Instant::now() + interval, task.spec());
        let result = Box::pin(task.round()).await;
        let (mut covered, has_failed) = (
            task.pending.as_ref().map(|pending| pending.ends.len()),
            result.is_err(),
        );
        task.publish_notes(result.err().map(|failure| failure.message));
        while Instant::now() < next && task.spec() == spec {
            let state = task.mirrors.node.controller();
            let is_copying = state
                .sections
                .mirrors
                .of_link(&task.link)
                .any(|(_, mirror)| mirror.follows() && mirror.is_copying);
            if task.pending.is_some() || is_copying {
                let report = task.mirrors.gather_reports(&node_context()).await;
                Box::pin(task.store_if_reached(&report)).await;
                // A mirror that has caught up need not wait for the interval.
                let ready = task.covered(&state, &report).count();
                if task.pending.is_none() && !has_failed && ready > *covered.get_or_insert(0) {
                    sleep(PROGRESS_POLL_INTERVAL).await;
                    break;
                }
            }
            sleep(PROGRESS_POLL_INTERVAL).await;
        }
    }
}

impl LinkTask {
    fn spec(&self) -> Option<(Vec<String>, usize)> {
        let state = self.mirrors.node.controller();
        state
            .sections
            .mirrors
            .links
            .get(&self.link)
            .map(|link| (link.spec.topics.clone(), link.deleted.len()))
    }

    /// A stall is reported only while the link has a mirror that is not promoted.
    fn publish_notes(&mut self, stall: Option<String>) {
        let since = self
            .stall
            .as_ref()
            .map_or_else(Instant::now, |(_, since)| *since);
        if stall.is_some() || self.pending.is_none() {
            self.stall = stall.map(|text| (text, since));
        }
        let state = self.mirrors.node.controller();
        let has_mirrors = state
            .sections
            .mirrors
            .of_link(&self.link)
            .any(|(_, mirror)| !mirror.is_promoted());
        let lasting = self
            .stall
            .iter()
            .filter(|(_, since)| has_mirrors && since.elapsed() >= REPORT_STALL_AFTER);
        let mut notes = self.notes.clone();
        notes.problems.splice(
            ..0,
            lasting.map(|(text, _)| format!("group offsets are not copied: {text}")),
        );
        notes.problems.extend(self.refused_groups.iter().cloned());
        notes.problems.truncate(MAX_PROBLEMS);
        self.mirrors
            .node
            .mirrors
            .notes
            .lock()
            .insert(self.link.clone(), notes);
    }

    /// The mirrors that the next checkpoint includes.
    fn covered<'a>(
        &'a self,
        state: &'a ControllerState,
        report: &'a MirrorReport,
    ) -> impl Iterator<Item = (&'a String, &'a MirrorRecord)> {
        let is_close = |id: u64| {
            report
                .partitions
                .get(&id)
                .and_then(|progress| progress.lag_ms)
                .is_some_and(|lag| lag < MAX_CHECKPOINT_LAG_MS)
        };
        state
            .sections
            .mirrors
            .of_link(&self.link)
            .filter(move |(name, mirror)| {
                mirror.follows()
                    && (!mirror.is_copying
                        || state.topics[*name]
                            .partitions
                            .iter()
                            .all(|one| is_close(one.partition_id)))
            })
    }

    async fn round(&mut self) -> Result<(), Failure> {
        let mirrors = Arc::clone(&self.mirrors);
        let state = mirrors.fresh_state(&node_context()).await?;
        let link = state.sections.mirrors.link(&self.link)?;
        let client = mirrors.client_of(&self.link, &link.spec.source).await?;
        let report = mirrors.gather_reports(&node_context()).await;
        let covered = Vec::from_iter(self.covered(&state, &report).map(MirrorName::of));
        let (mode, at_us, began) = (
            mirrors.mode(false),
            mirrors.clock.now_micros(),
            Instant::now(),
        );
        let groups = match self.pending.is_none() && !covered.is_empty() {
            true => Some(read_groups(&client, &covered).await),
            false => None,
        };
        let (survey, skipped) = survey_link(
            &client,
            &state,
            (&self.link, link),
            &CallContext::node(SOURCE_TIMEOUT),
        )
        .await?;
        let starts = std::mem::take(&mut self.starts);
        let mut problems = Vec::from_iter(
            survey
                .missing_rights
                .iter()
                .map(|right| format!("its user lacks {right}")),
        );
        problems.extend(self.follow_topics(&state, link, &survey).await?);
        problems.extend(mirrors.sync(&self.link, &survey, at_us).await);
        (self.notes.problems, self.notes.skipped) = (problems, skipped);
        if let Some(groups) = groups {
            let (groups, state, mut ends) = (groups?, mirrors.node.controller(), EndOffsets::new());
            for name in covered {
                if let Some(mirror) = name.find(&state).ok().filter(|mirror| mirror.follows()) {
                    let logs = logs_of(&survey, &link.spec, (&name.name, mirror))?;
                    ends.insert(
                        name.name.clone(),
                        (name, logs.iter().map(|log| log.end).collect()),
                    );
                }
            }
            self.pending = Some(Checkpoint {
                at_us,
                began,
                mode,
                starts,
                groups,
                ends,
            });
        }
        Ok(())
    }

    /// Records the source's offsets, and halts the mirrors whose topic is gone. Returns a problem for each promoted mirror whose
    /// source has grown.
    async fn follow_topics(
        &mut self,
        state: &ControllerState,
        link: &LinkRecord,
        survey: &Survey,
    ) -> Result<Vec<String>, Failure> {
        let (missed_before, mut grown) = (std::mem::take(&mut self.missed), Vec::new());
        self.notes.source_ends.clear();
        for (name, mirror) in state.sections.mirrors.of_link(&self.link) {
            let topic = match source_of(survey, &link.spec, (name, mirror)) {
                Ok(topic) => topic,
                Err(error) if mirror.follows() && missed_before.contains(&mirror.topic_id) => {
                    self.mirrors
                        .halt(&MirrorName::of((name, mirror)), error.0, false)
                        .await?;
                    continue;
                }
                Err(_) => {
                    self.missed.insert(mirror.topic_id);
                    continue;
                }
            };
            let mut lacking = 0_u64;
            for (index, (log, partition)) in
                (0..).zip(topic.logs.iter().zip(&state.topics[name].partitions))
            {
                let Some(log) = log else { continue };
                self.starts.insert((mirror.topic_id, index), log.start);
                self.notes
                    .source_ends
                    .insert(partition.partition_id, log.end);
                let promoted_end = mirror
                    .partitions
                    .get(index as usize)
                    .map_or(0, |known| known.promoted_end);
                lacking = lacking.saturating_add(log.end.saturating_sub(promoted_end));
            }
            if mirror.is_promoted() && lacking > 0 {
                grown.push(format!("the source has {lacking} offset(s) of topic {name:?} that were not copied before its promotion"));
            }
        }
        Ok(grown)
    }

    async fn store_if_reached(&mut self, report: &MirrorReport) {
        let Some(mut checkpoint) = self.pending.take() else {
            return;
        };
        let state = self.mirrors.node.controller();
        checkpoint
            .ends
            .retain(|_, (name, _)| name.find(&state).is_ok_and(MirrorRecord::follows));
        let stall = match first_behind(&state, &checkpoint.ends, report)
            .filter(|_| !Bug::CheckpointAheadOfRecords.is_planted())
        {
            Some(behind) => {
                self.stall.get_or_insert((String::new(), checkpoint.began));
                self.pending = Some(checkpoint);
                Some(behind)
            }
            None => self
                .store(&state, &checkpoint)
                .await
                .err()
                .map(|failure| failure.message),
        };
        self.publish_notes(stall);
    }

    async fn store(
        &mut self,
        state: &ControllerState,
        checkpoint: &Checkpoint,
    ) -> Result<(), Failure> {
        if checkpoint.ends.is_empty() {
            return Ok(());
        }
        self.checkpoints += 1;
        let mut before = std::mem::take(&mut self.stored);
        if self.checkpoints.is_multiple_of(STORE_ALL_EVERY) {
            before.clear();
        }
        let (mirrors, before) = (&self.mirrors, &before);
        let store = async |group: &SourceGroup| {
            let capped = |topic: &str, index: u32, offset: u64| {
                checkpoint.ends.get(topic).and_then(|(name, ends)| {
                    Some((name.topic_id, offset.min(*ends.get(index as usize)?)))
                })
            };
            let offsets = Vec::from_iter(
                group
                    .offsets
                    .iter()
                    .map(|one| (one, capped(&one.topic, one.partition, one.next_offset))),
            );
            let digest = xxh3_64(format!("{offsets:?}").as_bytes());
            if before.get(&group.name) != Some(&digest) {
                mirrors
                    .store_group(group, &checkpoint.ends, checkpoint.mode)
                    .await?;
            }
            Ok::<_, Failure>(digest)
        };
        let results = ask_each(checkpoint.groups.iter().map(store)).await;
        let mut failed = Ok(());
        self.refused_groups.clear();
        for (group, result) in checkpoint.groups.iter().zip(results) {
            let problem = match result {
                Ok(digest) => {
                    self.stored.insert(group.name.clone(), digest);
                    group.problem.clone()
                }
                Err(failure)
                    if failure.retry_after.is_some()
                        || failure.code() == tonic::Code::DeadlineExceeded =>
                {
                    failed = Err(failure);
                    None
                }
                Err(failure) => Some(failure.message),
            };
            self.refused_groups.extend(problem.map(|problem| {
                format!(
                    "the offsets of group {:?} are not copied: {problem}",
                    group.name
                )
            }));
        }
        failed?;
        let topics = checkpoint.ends.values().filter_map(|(name, _)| {
            let mirror = name.find(state).ok()?;
            let risen = (0..).zip(&mirror.partitions).filter_map(|(index, known)| {
                checkpoint
                    .starts
                    .get(&(name.topic_id, index))
                    .filter(|start| **start > known.floor)
                    .map(|start| (index, *start))
            });
            let risen = Vec::from_iter(risen);
            let every_us = STORE_TIME_EVERY_US.min(
                mirror
                    .tombstone_ms
                    .map_or(u64::MAX, |ms| micros(Duration::from_millis(ms)) / 8),
            );
            let is_due = mirror.is_copying
                || mirror.is_left_out
                || checkpoint.at_us.saturating_sub(mirror.current_us) >= every_us;
            (is_due || !risen.is_empty()).then_some((name.topic_id, risen))
        });
        let store = StoreCheckpoint {
            link: self.link.clone(),
            at_us: checkpoint.at_us,
            topics: topics.collect(),
        };
        self.mirrors
            .control
            .mutate(store, &node_context())
            .await
            .map(drop)
    }
}

async fn read_groups(
    client: &SourceClient,
    covered: &[MirrorName],
) -> Result<Vec<SourceGroup>, Failure> {
    let topics = |topic: &str| contains_topic(covered, topic);
    let query = GroupQuery {
        only: None,
        topics: &topics,
        is_final: false,
    };
    with_deadline(
        &CallContext::node(SOURCE_TIMEOUT),
        client.source.groups(query),
    )
    .await
}
