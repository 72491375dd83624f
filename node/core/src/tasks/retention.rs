//! The retention loop: applies [`crate::retention`] to every partition that this node leads.

use super::excess;
use crate::{
    backend::{ProposeError, Replica},
    config::keys,
    controller::{ControllerState, TopicRecord},
    core::Core,
    disk_space::Verdict,
    metrics::TrimCause,
    retention::{Decision, Retention, Tail, expiry, mirrored::SourceRules},
    version::SEGMENT_EXPIRY,
};
use futures_util::{StreamExt, stream};
use imprint_proto::{batch::HEADER_LEN, ids::GroupId};
use imprint_raft::timers;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Partitions that are looked at together: each may read from a disk and wait for a commit.
const PARTITIONS_AT_A_TIME: usize = 8;

/// A proposal that isn't committed by then is left to the next look.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Logs that have begun a segment or were emptied since they were looked at are looked at again this soon: whatever gathers until then is deleted at
/// once, and where gigabytes are, other writes to the disk have to wait.
const BEGUN_EVERY: Duration = Duration::from_secs(1);

/// A pass spends at most about this long on counting Kafka's bytes. The next one goes on with it.
const COUNT_FOR: Duration = Duration::from_secs(1);

/// Looks at every partition that this node leads, again and again, until the node stops taking
/// calls; at those of a topic also right after its settings changed, at those that grow more often.
pub async fn run(core: Arc<Core>, every: Duration) {
    tokio::select! {
        biased;
        () = lead(&core, every) => {}
        () = follow_counts(&core, every) => {}
    }
}

/// Gets Kafka's bytes of the partitions that other nodes lead, so that this one need not count them when it takes over.
async fn follow_counts(core: &Core, every: Duration) {
    loop {
        tokio::time::sleep_until(timers::next_run(Instant::now(), every)).await;
        let state = core.controller();
        for (topic, index, partition) in state.indexed_partitions() {
            let group = GroupId(partition.partition_id);
            let Some(replica) = core
                .parts
                .replicas
                .get(group)
                .filter(|_| !topic.is_internal())
            else {
                continue;
            };
            let Some(leader) = replica.leader().filter(|_| !replica.is_leader()) else {
                continue;
            };
            let rules = SourceRules::of(&state, (topic, index), replica.as_ref());
            let retention = (Retention::of(&topic.settings), rules);
            let ask = |query| core.admin.ask_kafka_counts(leader, query);
            core.retention
                .follow_counts(group, replica.as_ref(), retention, ask)
                .await;
        }
    }
}

async fn lead(core: &Core, every: Duration) {
    let mut states = core.parts.controller.clone();
    let mut stopping = core.stopping();
    let mut seen = Arc::clone(&states.borrow_and_update());
    let mut next = Instant::now();
    let mut excess = excess::Rounds::default();
    loop {
        let changed = tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => return,
            () = tokio::time::sleep_until(next.min(timers::next_run(Instant::now(), BEGUN_EVERY))) => false,
            changed = states.changed() => match changed {
                Ok(()) => true,
                Err(_) => return,
            },
        };
        // Also where no topic asks for the time, so that a jump doesn't pass unseen.
        core.retention.now(core.parts.clock.as_ref());
        let state = Arc::clone(&states.borrow_and_update());
        let changed_topics = changed.then(|| changed_topics(&seen, &state));
        seen = state;
        match changed_topics {
            Some(topics) => {
                let has_changed = |visit: &Visit<'_>| topics.contains(&visit.topic.topic_id);
                pass(core, &seen, has_changed).await;
            }
            None if Instant::now() < next => pass(core, &seen, |visit| visit.has_new_tail()).await,
            None => {
                pass(core, &seen, |_| true).await;
                next = Instant::now() + every;
            }
        }
        Box::pin(excess.run_if_due(core)).await;
    }
}

/// Topics whose settings are others than before. New ones have nothing to delete yet.
fn changed_topics(before: &ControllerState, after: &ControllerState) -> BTreeSet<u64> {
    let changed = after.topics.iter().filter(|(name, topic)| {
        let known = before.topics.get(*name);
        known.is_some_and(|known| !Arc::ptr_eq(known, topic) && known.settings != topic.settings)
    });
    changed.map(|(_, topic)| topic.topic_id).collect()
}

async fn pass(core: &Core, state: &ControllerState, wanted: impl Fn(&Visit<'_>) -> bool) {
    let count_until = Instant::now() + COUNT_FOR;
    let led: Vec<_> = state
        .indexed_partitions()
        // What the cluster keeps for itself goes with its snapshots.
        .filter(|(topic, ..)| !topic.is_internal())
        .filter_map(|(topic, index, partition)| {
            let group = GroupId(partition.partition_id);
            let replica = core.parts.replicas.get(group)?;
            let visit = Visit {
                core,
                topic,
                index,
                group,
                replica,
            };
            let is_due = visit.replica.is_leader() && wanted(&visit);
            is_due.then(|| visit.run(count_until))
        })
        .collect();
    stream::iter(led)
        .buffer_unordered(PARTITIONS_AT_A_TIME)
        .collect::<()>()
        .await;
}

/// One look at one partition.
struct Visit<'a> {
    core: &'a Core,
    topic: &'a TopicRecord,
    index: u32,
    group: GroupId,
    replica: Arc<dyn Replica>,
}

impl Visit<'_> {
    fn has_new_tail(&self) -> bool {
        let looked_at = self.core.retention.active.lock().get(&self.group).copied();
        looked_at != Some(Tail::of(self.replica.as_ref()))
    }

    async fn run(self, count_until: Instant) {
        let mut is_counted = true;
        let mut tail = Tail::of(self.replica.as_ref());
        if let Err(error) = self.keep_roll().await {
            self.report("could not change the segment roll settings", &error);
        }
        let state = self.core.controller();
        if !state.sections.restore.is_filling(self.topic)
            && !state.awaits_cleanup_policy(self.topic)
            && !self.core.node.settings.get(keys::STORAGE_PAUSE_CLEANUP)
        {
            let (retention, replica) = (Retention::of(&self.topic.settings), self.replica.as_ref());
            if !retention.is_off() {
                let rules = SourceRules::of(&state, (self.topic, self.index), replica);
                let count = self.core.retention.count(
                    self.group,
                    replica,
                    (retention, rules),
                    &self.core.node.turns,
                    count_until,
                );
                is_counted = count.await;
                self.apply(&state, retention, rules).await;
            }
            let trimmed = Tail::of(self.replica.as_ref());
            if trimmed.emptied_at.is_some() && state.versions.is_on(SEGMENT_EXPIRY) {
                tail = trimmed;
                // All messages are trimmed, so each replica then deletes its last segment.
                let roll =
                    expiry::close_active_segment(self.replica.as_ref(), &self.topic.settings);
                if let Err(error) = roll.await {
                    self.report("could not close the last segment", &error);
                }
            }
        }
        let mut checked = self.core.retention.active.lock();
        match is_counted {
            true => checked.insert(self.group, tail),
            false => checked.remove(&self.group),
        };
    }

    /// `rules` and the mirror's limit come from one state, or a promotion between them would lift both.
    async fn apply(&self, controller: &ControllerState, retention: Retention, rules: SourceRules) {
        let (state, replica) = (&self.core.retention, self.replica.as_ref());
        let now = state.now(self.core.parts.clock.as_ref());
        match state
            .look_as_source(self.group, replica, (retention, rules), now)
            .await
        {
            Ok(mut decision) => {
                decision.trim_upto = decision.trim_upto.max(self.end_if_blocked(retention));
                let limit = controller
                    .sections
                    .mirrors
                    .trim_limit(self.topic, self.index);
                decision.spare_from(limit, replica);
                if let Err(error) = self.trim(&decision).await {
                    self.report("retention could not trim", &error);
                }
            }
            Err(error) => {
                let (topic, group) = (&self.topic.name, self.group.0);
                tracing::warn!(topic, group, %error, "retention can't inspect a partition");
            }
        }
    }

    /// A size limit deletes the active segment only after the next one begins, which never happens while writes are refused.
    /// If the limit is too small for any batch, nothing that it promises to keep is lost by trimming to the end.
    fn end_if_blocked(&self, retention: Retention) -> Option<u64> {
        let is_blocked = retention.bytes? < HEADER_LEN as u64
            && self.core.disks.judge_room(&self.replica.voter_nodes()) == Verdict::Refuse;
        let log = is_blocked.then(|| self.replica.offsets())?;
        let stable = self.replica.stable_offset(log.commit);
        stable.filter(|stable| *stable > log.start)
    }

    /// Has the log's segments end as the topic says, if they don't.
    async fn keep_roll(&self) -> Result<(), ProposeError> {
        let current = self.replica.roll_settings();
        let wanted = expiry::roll_settings(&self.topic.settings, current);
        if wanted == current {
            return Ok(());
        }
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        self.replica.change_roll(wanted, deadline).await?;
        tracing::info!(
            topic = self.topic.name,
            group = self.group.0,
            segment_bytes = wanted.segment_bytes,
            segment_span_us = wanted.segment_span_us,
            "segment roll settings changed"
        );
        Ok(())
    }

    async fn trim(&self, decision: &Decision) -> Result<(), ProposeError> {
        let Some(upto) = decision.trim_upto.filter(|_| self.replica.is_leader()) else {
            return Ok(());
        };
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        self.replica.trim(upto, deadline).await?;
        let (segments, bytes) = (decision.segments, decision.next.bytes);
        let metrics = self.core.metrics();
        metrics.trimmed(TrimCause::Retention, segments, bytes);
        let (topic, group) = (&self.topic.name, self.group.0);
        tracing::info!(topic, group, upto, segments, bytes, "retention trimmed");
        Ok(())
    }

    fn report(&self, what: &str, error: &ProposeError) {
        // Another node leads now, and looks by itself.
        if matches!(error, ProposeError::NotLeader { .. }) {
            return;
        }
        let (topic, group) = (&self.topic.name, self.group.0);
        tracing::warn!(topic, group, %error, "{what}; retrying at the next check");
    }
}
