//! A link's periodic work at the controller's leader: follows the source's topics, and takes checkpoints.
//!
//! A checkpoint has log start offsets, then group offsets, then high watermarks, read in that order. It is stored once its mirrors have
//! reached those ends. So the output of all consumed input is here, and no group's next record is trimmed.
//!
//! An open transaction at the source can hold a checkpoint up for long, and a new mirror is readable only after its first. So it
//! then gets a partial one, and the other mirrors count as left out until the next whole one.

use super::{
    LinkNotes, MirrorReport, Mirrors, Progress, SOURCE_TIMEOUT,
    checkpoint::{EndOffsets, StoreMode, first_behind},
    groups::{CopiedGroup, Purpose},
    micros, node_context,
    sync::{logs_of, source_of, survey_link},
    transactions,
};
use crate::{
    config::keys,
    controller::{
        ControllerState,
        mirrors::{
            LinkRecord, MirrorRecord, links::StoreCheckpoint, safeguards::LeaveOutMirrors,
            topics::MirrorName,
        },
    },
    core::ask_each,
    failure::Failure,
    request::context::CallContext,
};
use imprint_mirror::Survey;
use imprint_raft::planted::Bug;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

/// How often progress is polled while a checkpoint is pending or a mirror is copying.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Checkpoints leave out a copying mirror with this much lag, since it would delay them, unless transactions cause it.
const MAX_CHECKPOINT_LAG_MS: u64 = 60_000;
/// New mirrors wait this long for another topic's transaction.
const MAX_HELD_MS: u64 = 5000;
const REPORT_STALL_AFTER: Duration = Duration::from_secs(30);
/// Unchanged offsets are stored again after so many checkpoints, which keeps their groups from expiring.
const STORE_ALL_EVERY: u32 = 30;
/// A mirror's `current_us` is stored this often, or more often if its tombstones are short-lived.
const STORE_TIME_EVERY_US: u64 = 60_000_000;
const MAX_PROBLEMS: usize = 10;
const MAX_NAMED_TRANSACTIONS: usize = 1000;

struct Checkpoint {
    at_us: u64,
    began: Instant,
    mode: StoreMode,
    starts: StartOffsets,
    groups: Vec<CopiedGroup>,
    ends: EndOffsets,
    scope: Scope,
}

#[derive(Clone, Copy, PartialEq)]
enum Scope {
    Whole,
    Partial,
    /// A whole checkpoint that was read before a partial one, and so does not make up for that.
    Overtaken,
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
    /// Waits while a partial checkpoint is pending.
    overtaken: Option<Checkpoint>,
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
        overtaken: None,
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
        let is_close = |progress: Option<&Progress>| {
            progress.is_some_and(|one| {
                one.lag_ms
                    .is_some_and(|lag| lag < MAX_CHECKPOINT_LAG_MS || one.is_held())
            })
        };
        state
            .sections
            .mirrors
            .of_link(&self.link)
            .filter(move |(name, mirror)| {
                mirror.follows()
                    && (!mirror.is_copying || progress_of(state, report, name).all(is_close))
            })
    }

    /// The mirrors of the checkpoint to take now. While one is pending, those are the new ones that need not wait for it.
    fn due(&self, state: &ControllerState, report: &MirrorReport) -> Vec<MirrorName> {
        let covered = self.covered(state, report);
        let Some(pending) = &self.pending else {
            return covered.map(MirrorName::of).collect();
        };
        let mut awaited = pending
            .ends
            .iter()
            .flat_map(|(name, (_, ends))| progress_of(state, report, name).zip(ends));
        let is_held = pending.began.elapsed() >= Duration::from_millis(MAX_HELD_MS)
            && self.mirrors.has_safeguards()
            && awaited
                .any(|(progress, end)| progress.is_some_and(|one| one.is_held() && one.end < *end));
        let is_current = |progress: Option<&Progress>| {
            progress
                .and_then(|one| one.lag_ms)
                .is_some_and(|lag| lag < MAX_HELD_MS)
        };
        let new = covered.filter(|(name, mirror)| {
            is_held && mirror.is_copying && progress_of(state, report, name).all(is_current)
        });
        new.map(MirrorName::of).collect()
    }

    async fn round(&mut self) -> Result<(), Failure> {
        let mirrors = Arc::clone(&self.mirrors);
        let state = mirrors.fresh_state(&node_context()).await?;
        let link = state.sections.mirrors.link(&self.link)?;
        let client = mirrors.client_of(&self.link, &link.spec.source).await?;
        let report = mirrors.gather_reports(&node_context()).await;
        let all = Vec::from_iter(
            state
                .sections
                .mirrors
                .of_link(&self.link)
                .map(MirrorName::of),
        );
        let open = transactions::lasting(&client, &state, &all, &report).await;
        let open = open.into_iter().take(MAX_NAMED_TRANSACTIONS);
        self.notes.transactions = open
            .map(|(id, one)| ((id, one.first_offset), one.name))
            .collect();
        let covered = self.due(&state, &report);
        let (mode, at_us, began) = (
            mirrors.mode(false),
            mirrors.clock.now_micros(),
            Instant::now(),
        );
        let context = CallContext::node(SOURCE_TIMEOUT);
        let groups = match covered.is_empty() {
            true => None,
            false => Some(
                mirrors
                    .read_groups((&self.link, &covered), Purpose::Checkpoint, mode, &context)
                    .await,
            ),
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
            let scope = match self.pending.take() {
                None => Scope::Whole,
                Some(earlier) => {
                    self.overtaken.get_or_insert(Checkpoint {
                        scope: Scope::Overtaken,
                        ..earlier
                    });
                    Scope::Partial
                }
            };
            self.pending = Some(Checkpoint {
                at_us,
                began,
                mode,
                starts,
                groups,
                ends,
                scope,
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
        let mirrors = Arc::clone(&self.mirrors);
        let _storing = mirrors.storing.lock().await;
        let state = mirrors.node.controller();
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
            None => {
                self.pending = self.overtaken.take();
                let stored = self.store(&state, &checkpoint).await;
                stored.err().map(|failure| failure.message)
            }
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
        if checkpoint.scope == Scope::Partial
            && checkpoint
                .groups
                .iter()
                .any(|one| !one.group.offsets.is_empty())
        {
            let all = state.sections.mirrors.of_link(&self.link);
            let others = all
                .filter(|(name, mirror)| mirror.follows() && !checkpoint.ends.contains_key(*name));
            let mirrors = others.map(MirrorName::of).collect();
            self.mirrors
                .control
                .mutate(LeaveOutMirrors { mirrors }, &node_context())
                .await?;
        }
        self.checkpoints += 1;
        let mut before = std::mem::take(&mut self.stored);
        if self.checkpoints.is_multiple_of(STORE_ALL_EVERY) {
            before.clear();
        }
        let (mirrors, before) = (&self.mirrors, &before);
        let store = async |copied: &CopiedGroup| {
            let group = &copied.group;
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
            let digest =
                xxh3_64(format!("{offsets:?} {}", checkpoint.mode.has_safeguards).as_bytes());
            if before.get(&group.name) != Some(&digest) || !copied.deleted.is_empty() {
                mirrors
                    .store_group(copied, &checkpoint.ends, checkpoint.mode)
                    .await?;
            }
            Ok::<_, Failure>(digest)
        };
        let results = ask_each(checkpoint.groups.iter().map(store)).await;
        let mut failed = Ok(());
        self.refused_groups.clear();
        for (CopiedGroup { group, .. }, result) in checkpoint.groups.iter().zip(results) {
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
            if mirror.is_left_out && checkpoint.scope == Scope::Overtaken {
                return None;
            }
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
            // The link's age of group offsets is that of the last whole checkpoint.
            at_us: if checkpoint.scope == Scope::Partial {
                0
            } else {
                checkpoint.at_us
            },
            topics: topics.collect(),
        };
        self.mirrors
            .control
            .mutate(store, &node_context())
            .await
            .map(drop)
    }
}

/// By partition; `None` where no leader has reported.
fn progress_of<'a>(
    state: &'a ControllerState,
    report: &'a MirrorReport,
    topic: &str,
) -> impl Iterator<Item = Option<&'a Progress>> + use<'a> {
    let partitions = state
        .topics
        .get(topic)
        .into_iter()
        .flat_map(|topic| &topic.partitions);
    partitions.map(|one| report.partitions.get(&one.partition_id))
}
