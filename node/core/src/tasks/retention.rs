//! The retention loop: applies [`imprint_node_state::retention`] to every partition that this node leads.
//!
//! A pass first decides for all partitions by this node's own settings. If it has something to trim, it has the controller confirm
//! them.

use super::excess;
use crate::{Confirmed, Core, Found, all_partitions, duties::Deletion};
use futures_util::{StreamExt, stream};
use imprint_node_base::{config::keys, metrics::TrimCause};
use imprint_node_state::{
    backend::{ProposeError, Replica},
    controller::ControllerState,
    disk_space::Verdict,
    retention::{Decision, Retention, Tail, expiry, mirrored::SourceRules},
};
use imprint_proto::{batch::HEADER_LEN, ids::GroupId};
use imprint_raft::timers;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::Instant};

/// Partitions that are looked at together: each may read from a disk and wait for a commit.
const PARTITIONS_AT_A_TIME: usize = 8;

/// A proposal that isn't committed by then is left to the next look.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Logs that have begun a segment or were emptied since they were looked at are looked at again this soon: whatever gathers until then is deleted at
/// once, and where gigabytes are, other writes to the disk have to wait.
const BEGUN_EVERY: Duration = Duration::from_secs(1);

/// A pass spends at most about this long on counting Kafka's bytes. The next one goes on with it.
const COUNT_FOR: Duration = Duration::from_secs(1);

/// The trims of a pass share one confirmation for this long.
const CONFIRMATION_LASTS: Duration = Duration::from_secs(1);

/// Looks at every partition that this node leads, again and again, until the node stops taking
/// calls; at those of a topic also right after its settings changed, at those that grow more often.
pub async fn run(core: Arc<Core>, every: Duration) {
    tokio::select! {
        biased;
        () = lead(&core, every) => {}
        () = follow_counts(&core, every) => {}
        () = core.router.retry_confirmations() => {}
    }
    core.node.duties.deleted.flush_all();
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
            let counts = &core.retention;
            let follow = counts.follow_counts(group, replica.as_ref(), retention, ask);
            core.node.unless_hanging(group, follow).await;
        }
    }
}

async fn lead(core: &Core, every: Duration) {
    let mut states = core.parts.controller.clone();
    let mut stopping = core.stopping();
    let mut seen = Arc::clone(&states.borrow_and_update());
    let mut next = Instant::now();
    let mut excess = excess::Rounds::default();
    let mut unconfirmed = core.node.duties.unconfirmed.watch();
    loop {
        let is_timed = tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => return,
            () = tokio::time::sleep_until(next.min(timers::next_run(Instant::now(), BEGUN_EVERY))) => true,
            changed = states.changed() => match changed {
                Ok(()) => false,
                Err(_) => return,
            },
            Ok(()) = unconfirmed.changed() => {
                if unconfirmed.borrow_and_update().is_none() {
                    next = Instant::now();
                }
                false
            }
        };
        core.node.duties.deleted.flush_due();
        // Also where no topic asks for the time, so that a jump doesn't pass unseen.
        core.retention.now(core.parts.clock.as_ref());
        let state = Arc::clone(&states.borrow_and_update());
        let changed_topics = changed_topics(&seen, &state);
        seen = state;
        if is_timed && next <= Instant::now() {
            pass(core, &seen, None, |_| true).await;
            next = Instant::now() + every;
        } else {
            let is_wanted = |visit: &Visit<'_>| {
                changed_topics.contains(&visit.found.topic.topic_id)
                    || is_timed && visit.has_new_tail()
            };
            let only = (!is_timed).then_some(&changed_topics);
            pass(core, &seen, only, is_wanted).await;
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

/// Visits the `wanted` partitions of all topics, or `only` of those with these ids.
async fn pass(
    core: &Core,
    state: &ControllerState,
    only: Option<&BTreeSet<u64>>,
    wanted: impl Fn(&Visit<'_>) -> bool,
) {
    let count_until = Instant::now() + COUNT_FOR;
    // What the cluster keeps for itself goes with its snapshots.
    let topics = state.topics.values().filter(|topic| {
        only.is_none_or(|ids| ids.contains(&topic.topic_id)) && !topic.is_internal()
    });
    let looks = Vec::from_iter(topics.flat_map(all_partitions).filter_map(|found| {
        let replica = core.node.led_replica(found.group())?;
        let visit = Visit {
            core,
            tail: None,
            found,
            replica,
        };
        let group = visit.found.group();
        wanted(&visit).then(|| core.node.unless_hanging(group, visit.look(count_until)))
    }));
    let looks = stream::iter(looks).buffer_unordered(PARTITIONS_AT_A_TIME);
    let due = Vec::from_iter(
        looks
            .collect::<Vec<_>>()
            .await
            .into_iter()
            .flatten()
            .flatten(),
    );
    let confirmed = &Mutex::new(None);
    let trims = Vec::from_iter(due.into_iter().map(|due| due.carry_out(confirmed)));
    let trims = stream::iter(trims).buffer_unordered(PARTITIONS_AT_A_TIME);
    trims.collect::<()>().await;
}

/// The topic settings of these limits, for the log.
pub(super) fn settings_of(retention: Retention) -> String {
    let age = retention
        .age_us
        .map(|us| format!("retention_ms={}", us / 1000));
    let size = retention
        .bytes
        .map(|bytes| format!("retention_bytes={bytes}"));
    Vec::from_iter(age.into_iter().chain(size)).join(" ")
}

/// All that a decision takes from the controller's state. It is one state, or a promotion between two would lift both `rules`
/// and `mirror_floor`.
#[derive(Clone, Copy)]
struct Limits {
    retention: Retention,
    rules: SourceRules,
    /// A mirror keeps the offsets from here on.
    mirror_floor: u64,
}

impl Limits {
    fn allow_all_of(&self, earlier: &Self) -> bool {
        (self.retention, self.rules) == (earlier.retention, earlier.rules)
            && self.mirror_floor >= earlier.mirror_floor
    }
}

/// One look at one partition.
struct Visit<'a> {
    core: &'a Core,
    found: Found,
    replica: Arc<dyn Replica>,
    /// The tail that was checked. With `None`, the partition is looked at again soon.
    tail: Option<Tail>,
}

/// A trim that this node's own settings call for.
struct Due<'a> {
    visit: Visit<'a>,
    limits: Limits,
    upto: u64,
    decision: Decision,
}

impl Due<'_> {
    async fn carry_out(mut self, shared: &Mutex<Option<Confirmed>>) {
        let (core, group) = (self.visit.core, self.visit.found.group());
        let confirmed = {
            let mut last = shared.lock().await;
            // After a failure, this fails at once, and lists the partition as waiting.
            if last.as_ref().is_none_or(|it| it.age() > CONFIRMATION_LASTS) {
                *last = core.router.confirm_deletion([group]).await.ok();
            }
            last.clone()
        };
        // Otherwise a full pass follows the next catch-up.
        if let Some(confirmed) = confirmed
            && let Err(error) = self.trim(&confirmed).await
        {
            self.visit.report("retention could not trim", &error);
        }
        self.visit.finish().await;
    }

    async fn trim(&mut self, confirmed: &Confirmed) -> Result<(), ProposeError> {
        let current = self.visit.limits(&confirmed.state());
        if !current.is_some_and(|current| current.allow_all_of(&self.limits)) {
            self.visit.tail = None;
            return Ok(());
        }
        let Visit { core, replica, .. } = &self.visit;
        let offsets = replica.offsets().start..self.upto;
        if offsets.is_empty() || !replica.is_leader() {
            return Ok(());
        }
        let trimmed = replica.trim(self.upto, Instant::now() + PROPOSAL_TIMEOUT);
        trimmed.await?;
        let (segments, bytes) = (self.decision.segments, self.decision.next.bytes);
        core.metrics()
            .trimmed(TrimCause::Retention, segments, bytes);
        let (log, allowed_by) = (
            &core.node.duties.deleted,
            settings_of(self.limits.retention),
        );
        log.note(Deletion::Retention, &self.visit.found, offsets, allowed_by);
        Ok(())
    }
}

impl<'a> Visit<'a> {
    fn has_new_tail(&self) -> bool {
        let looked_at = self
            .core
            .retention
            .active
            .lock()
            .get(&self.found.group())
            .copied();
        looked_at != Some(Tail::of(self.replica.as_ref()))
    }

    /// `None` if the topic is deleted, or nothing of it may be deleted for now.
    fn limits(&self, state: &ControllerState) -> Option<Limits> {
        self.found.current(state)?;
        let (topic, index) = (state.topics.get(&self.found.topic.name)?, self.found.index);
        let is_held = state.sections.restore.is_filling(topic)
            || state.awaits_cleanup_policy(topic)
            || self.core.node.settings.get(keys::STORAGE_PAUSE_CLEANUP);
        (!is_held).then(|| Limits {
            retention: Retention::of(&topic.settings),
            rules: SourceRules::of(state, (topic, index), self.replica.as_ref()),
            mirror_floor: state.sections.mirrors.trim_limit(topic, index),
        })
    }

    /// Finishes the visit, unless it has something to trim.
    async fn look(mut self, count_until: Instant) -> Option<Due<'a>> {
        self.tail = Some(Tail::of(self.replica.as_ref()));
        if let Err(error) = self.keep_roll().await {
            self.report("could not change the segment roll settings", &error);
        }
        let limits = self.limits(&self.core.controller());
        if let Some(limits) = limits.filter(|limits| !limits.retention.is_off())
            && let Some(decision) = self.decide(limits, count_until).await
            && let Some(upto) = decision.trim_upto
        {
            return Some(Due {
                visit: self,
                limits,
                upto,
                decision,
            });
        }
        self.finish().await;
        None
    }

    async fn decide(&mut self, limits: Limits, count_until: Instant) -> Option<Decision> {
        let (core, group, replica) = (self.core, self.found.group(), self.replica.as_ref());
        let (state, both) = (&core.retention, (limits.retention, limits.rules));
        let count = state.count(group, replica, both, &core.node.turns, count_until);
        if !count.await {
            self.tail = None;
        }
        let now = state.now(core.parts.clock.as_ref());
        match state.look_as_source(group, replica, both, now).await {
            Ok(mut decision) => {
                let end = self.end_if_blocked(limits.retention);
                decision.trim_upto = decision.trim_upto.max(end);
                decision.spare_from(limits.mirror_floor, replica);
                Some(decision)
            }
            Err(error) => {
                let (topic, group) = (&self.found.topic.name, group.0);
                tracing::warn!(topic, group, %error, "retention can't inspect a partition");
                None
            }
        }
    }

    /// Closes a last segment whose messages are all trimmed, so that each replica deletes it, and notes the tail as checked.
    async fn finish(mut self) {
        let (state, replica) = (self.core.controller(), self.replica.as_ref());
        let trimmed = Tail::of(replica);
        if trimmed.emptied_at.is_some() && self.limits(&state).is_some() {
            self.tail = self.tail.and(Some(trimmed));
            let roll = expiry::close_active_segment(replica, &self.found.topic.settings);
            if let Err(error) = roll.await {
                self.report("could not close the last segment", &error);
            }
        }
        let mut checked = self.core.retention.active.lock();
        match self.tail {
            Some(tail) => checked.insert(self.found.group(), tail),
            None => checked.remove(&self.found.group()),
        };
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
        let wanted = expiry::roll_settings(&self.found.topic.settings, current);
        if wanted == current {
            return Ok(());
        }
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        self.replica.change_roll(wanted, deadline).await?;
        tracing::info!(
            topic = self.found.topic.name,
            group = self.found.group().0,
            segment_bytes = wanted.segment_bytes,
            segment_span_us = wanted.segment_span_us,
            "segment roll settings changed"
        );
        Ok(())
    }

    fn report(&self, what: &str, error: &ProposeError) {
        // Another node leads now, and looks by itself.
        if matches!(error, ProposeError::NotLeader { .. }) {
            return;
        }
        let (topic, group) = (&self.found.topic.name, self.found.group().0);
        tracing::warn!(topic, group, %error, "{what}; retrying at the next check");
    }
}
