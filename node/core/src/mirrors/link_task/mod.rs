//! A link's periodic work at the controller's leader: follows the source's topics, and takes checkpoints.
//!
//! A checkpoint has log start offsets, then group offsets, then high watermarks, read in that order. It is stored once its mirrors have
//! reached those ends. So the output of all consumed input is here, and no group's next record is trimmed.
//!
//! Any topic may hold a group's output, so one topic in trouble holds up the whole checkpoint. Two things do not wait for it:
//!
//! * Retention goes on up to the positions that a failover would use ([`floors`]).
//! * A new mirror is readable only after its first checkpoint, so it gets a partial one. The mirrors that are behind then count as
//!   left out until the next whole one.

mod floors;
mod notes;
mod read;
mod store;
mod topics;

use super::{
    LinkNotes, MirrorReport, Mirrors, Progress, SOURCE_TIMEOUT, erasures::Followed, node_context,
    sync::survey_link, transactions,
};
use imprint_node_base::{config::keys, failure::Failure, request::CallContext};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{MirrorRecord, topics::MirrorName},
};
use read::Reading;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use store::Checkpoint;
use tokio::time::{Instant, sleep};
use topics::SeenTopics;

/// How often progress is polled while a checkpoint is pending or a mirror is copying.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Checkpoints leave out a copying mirror with this much lag, since it would delay them, unless transactions cause it.
const MAX_CHECKPOINT_LAG_MS: u64 = 60_000;
/// Retention and new mirrors wait this long for a whole checkpoint.
const MAX_HELD: Duration = Duration::from_secs(5);
const MAX_NAMED_TRANSACTIONS: usize = 1000;
/// Begins the problem of a group whose offsets a checkpoint could not store.
pub(super) const GROUP_NOT_COPIED: &str = "the offsets of group";

struct LinkTask {
    mirrors: Arc<Mirrors>,
    link: String,
    seen: SeenTopics,
    /// The checkpoints that wait for their mirrors.
    whole: Option<Checkpoint>,
    partial: Option<Checkpoint>,
    /// When the first attempt at the next whole checkpoint began.
    waiting_since: Option<Instant>,
    /// Why that is not stored yet.
    stall: Option<String>,
    /// By group, a digest of the offsets that were stored last.
    stored: BTreeMap<String, u64>,
    checkpoints: u32,
    /// The findings of the last round.
    notes: LinkNotes,
    /// A problem for each group whose offsets the last checkpoint could not store.
    refused_groups: Vec<String>,
    erasures: Followed,
}

pub(super) async fn run(mirrors: Arc<Mirrors>, link: String) {
    let interval: Duration = mirrors.node.settings.get(keys::MIRROR_INTERVAL);
    let mut task = LinkTask {
        mirrors,
        link,
        seen: SeenTopics::default(),
        whole: None,
        partial: None,
        waiting_since: None,
        stall: None,
        stored: BTreeMap::new(),
        checkpoints: 0,
        notes: LinkNotes::default(),
        refused_groups: Vec::new(),
        erasures: Followed::default(),
    };
    loop {
        let (next, spec) = (Instant::now() + interval, task.spec());
        task.waiting_since.get_or_insert_with(Instant::now);
        let result = Box::pin(task.round()).await;
        let (mut covered, has_failed) = (
            task.whole.as_ref().map(|whole| whole.ends.len()),
            result.is_err(),
        );
        match result {
            Err(failure) => task.stall = Some(failure.message),
            Ok(()) if task.whole.is_none() => task.stop_waiting(),
            Ok(()) => {}
        }
        task.publish_notes();
        // At least once, since a round can take longer than the interval.
        loop {
            let state = task.mirrors.node.controller();
            let is_copying = state
                .sections
                .mirrors
                .of_link(&task.link)
                .any(|(_, mirror)| mirror.follows() && mirror.is_copying);
            if task.whole.is_some() || is_copying {
                let report = task.mirrors.gather_reports(&node_context()).await;
                Box::pin(task.store_if_reached(&report)).await;
                // A mirror that has caught up need not wait for the interval.
                let ready = task.covered(&state, &report).count();
                if task.whole.is_none() && !has_failed && ready > *covered.get_or_insert(0) {
                    sleep(PROGRESS_POLL_INTERVAL).await;
                    break;
                }
            }
            sleep(PROGRESS_POLL_INTERVAL).await;
            if Instant::now() >= next || task.spec() != spec {
                break;
            }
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

    fn has_waited(&self, time: Duration) -> bool {
        self.waiting_since
            .is_some_and(|since| since.elapsed() >= time)
    }

    fn stop_waiting(&mut self) {
        (self.waiting_since, self.stall) = (None, None);
    }

    /// The mirrors that the next whole checkpoint includes.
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

    async fn round(&mut self) -> Result<(), Failure> {
        let mirrors = Arc::clone(&self.mirrors);
        let state = mirrors.fresh_state(&node_context()).await?;
        let link = state.sections.mirrors.link(&self.link)?;
        Box::pin(mirrors.forget_groups(&state, &self.link)).await?;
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
        let is_held = self.has_waited(MAX_HELD);
        let covered = Vec::from_iter(self.covered(&state, &report).map(MirrorName::of));
        let at_us = mirrors.clock.now_micros();
        let reading = match !covered.is_empty() && (self.whole.is_none() || is_held) {
            true => Some(Box::pin(self.read(link, covered, at_us)).await),
            false => None,
        };
        let (survey, skipped) = survey_link(
            &client,
            &state,
            (&self.link, link),
            &CallContext::node(SOURCE_TIMEOUT),
        )
        .await?;
        let earlier = std::mem::take(&mut self.seen);
        let mut problems = Vec::from_iter(
            survey
                .missing_rights
                .iter()
                .map(|right| format!("its user lacks {right}")),
        );
        problems.extend(self.follow_topics(&state, link, &survey, &earlier).await?);
        let synced = mirrors.sync(&self.link, &survey, at_us).await;
        problems.extend(synced.problems.into_values());
        self.notes.withheld = synced.withheld;
        if survey.cluster_id == link.spec.cluster_id {
            let follow = mirrors.follow_erasures(&self.link, &client, &report, &mut self.erasures);
            problems.extend(Box::pin(follow).await);
        }
        if let Err(failure) = Box::pin(mirrors.adopt_default(&client, &self.link)).await {
            tracing::debug!(%failure, "a link has not got its default yet");
        }
        let groups = reading.iter().flatten().find_map(Reading::groups);
        Box::pin(mirrors.observe(&self.link, (&survey, &skipped), groups)).await;
        (self.notes.problems, self.notes.skipped) = (problems, skipped);
        let Some(reading) = reading.transpose()? else {
            return Ok(());
        };
        let attempt = self.attempt(reading, link, &survey, earlier);
        let obstacle = attempt.obstacle();
        if self.whole.is_none() && obstacle.is_ok() {
            (self.whole, self.partial) = (Some(attempt.checkpoint), None);
        } else if is_held {
            Box::pin(self.hold(&attempt, &report)).await?;
            self.take_partial(attempt, &report);
        }
        obstacle
    }
}

/// By partition; `None` where no leader has reported.
pub(super) fn progress_of<'a>(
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
