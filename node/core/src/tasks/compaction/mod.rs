//! The compaction duty: on each compacted partition that this node leads, closes the active segment when it is old enough, adopts
//! the closed segments as history, and runs a pass if one is due. Passes run one at a time, in the order they became due.
//!
//! A visit that finds nothing to do uses only memory, and wakes no Raft group. Nothing that matters is remembered between
//! visits, so a new leader simply continues.

mod pass;

use super::{
    adoption::{Adoption, Roll},
    patrol::{Duty, DutyError, NEXT_ROUND, Visit, Visits, patrol_until_stopped},
};
use crate::{Core, duties::Work};
use async_trait::async_trait;
use imprint_node_state::{
    compaction::{Backlog, PassError, why_paused},
    controller::settings::{Settings, TopicSettings},
};
use imprint_raft::consensus::history::StepError;
use pass::Pass;
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::time::Instant;

/// Runs until the node stops taking calls.
pub(crate) async fn run(core: Arc<Core>) {
    patrol_until_stopped::<Compact>(&core).await;
}

#[derive(Default)]
struct Compact {
    adoption: Adoption,
    /// Whether the next visit runs a pass.
    needs_pass: bool,
}

#[async_trait]
impl Duty for Compact {
    const WORK: Work = Work::Compact;
    /// Each attempt may hash segments and append entries.
    const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
    const VISITS_FOLLOWERS: bool = false;

    fn covers(settings: &Settings) -> bool {
        TopicSettings::of(settings).is_compacted()
    }

    /// Exactly the visited partitions have a status, and so appear in health and metrics.
    fn observe(core: &Core, visits: &Visits<'_>) {
        core.compaction.retain(|group| visits.contains_key(&group));
        for group in visits.keys() {
            core.compaction.update(*group, |_| ());
        }
    }

    async fn run(&mut self, visit: &Visit<'_>) -> Result<Duration, DutyError> {
        match self.needs_pass {
            true => self.compact(visit).await?,
            false => self.roll_and_adopt(visit).await?,
        }
        Ok(NEXT_ROUND)
    }

    fn is_exclusive(&self) -> bool {
        self.needs_pass
    }

    fn report(visit: &Visit<'_>, error: &DutyError, pause: Duration) {
        visit.core.compaction.failures.fetch_add(1, Relaxed);
        let (topic, group) = (&visit.topic.name, visit.group.0);
        tracing::warn!(topic, group, ?pause, "compaction {error}; retrying");
    }
}

impl Compact {
    async fn roll_and_adopt(&mut self, visit: &Visit<'_>) -> Result<(), DutyError> {
        let settings = &visit.topic.settings;
        let roll = |base| match base < visit.requested() {
            true => Roll::Now,
            false => Roll::WhenOld(TopicSettings::of(settings).max_compaction_lag_ms),
        };
        let result = self
            .adoption
            .run(visit, roll, &|| visit.may_compact())
            .await;
        // A pass can free the disk space or the manifest entries that adoption lacks.
        self.needs_pass = visit.needs_pass();
        result
    }

    async fn compact(&mut self, visit: &Visit<'_>) -> Result<(), PassError> {
        let before = visit.clean_end();
        // Boxed, so that an idle visit allocates little.
        let result = Box::pin(visit.run_pass()).await;
        visit.core.compaction.update(visit.group, |status| {
            status.pass = None;
            status.due_since.take_if(|_| result.is_ok());
        });
        // The next pass follows without a pause if this one did only a part, as when the key map was full.
        self.needs_pass = visit.needs_pass() && visit.clean_end() > before;
        result
    }
}

impl Visit<'_> {
    fn clean_end(&self) -> u64 {
        self.replica
            .history()
            .map_or(0, |history| history.manifest().clean_end())
    }

    /// The offset below which an operator wants the log compacted.
    fn requested(&self) -> u64 {
        self.core
            .compaction
            .update(self.group, |status| status.requested)
    }

    /// Whether a pass is due and may run. Notes since when it has been due.
    fn needs_pass(&self) -> bool {
        let (core, topic) = (self.core, TopicSettings::of(&self.topic.settings));
        let now = core.retention.now(core.parts.clock.as_ref());
        let manifest = self.replica.history().map(|history| history.catalog());
        let is_due = manifest.as_ref().is_some_and(|manifest| {
            let backlog = Backlog::of(manifest, &topic, now);
            backlog.due_pass(self.requested()).is_some()
        });
        let is_blocked = is_due && manifest.is_some_and(|manifest| manifest.has_uploads());
        core.compaction.update(self.group, |status| {
            status.due_since = is_due.then(|| status.due_since.unwrap_or_else(Instant::now));
            status.is_blocked = is_blocked;
        });
        is_due && !is_blocked && self.may_compact()
    }

    async fn run_pass(&self) -> Result<(), PassError> {
        let history = self.replica.history().ok_or(StepError::NotWanted)?;
        let topic = TopicSettings::of(&self.topic.settings);
        let pass = Pass {
            visit: self,
            history,
            term: history.leader_term().ok_or(StepError::NotLeader)?,
            requested: self.requested(),
            compresses: topic.compress_history,
        };
        pass.run(&topic, self.replica.roll_settings().segment_bytes)
            .await
    }

    /// Whether the newest state still allows manifest changes. A pass must not outlive the settings that it began with.
    fn may_compact(&self) -> bool {
        self.topic_is_now(|now| {
            now.settings == self.topic.settings
                && why_paused(&self.core.controller(), now, &self.core.compaction).is_none()
        })
    }
}
