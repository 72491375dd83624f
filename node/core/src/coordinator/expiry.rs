//! Deletes the consumer groups that nobody uses: empty ones soon, and those with offsets after `groups.forget_after`, or without that
//! setting only when their space is needed. A queue is never deleted, since it would run its old jobs again.

use super::{Coordinator, leader::GroupCoordinator};
use futures_util::future::join_all;
use imprint_node_base::config::keys;
use imprint_node_state::{
    consumer_groups::{
        ABANDONED_AFTER, Command, DeleteGroup, Group, GroupsState, KEEP_EMPTY_FOR, LogStarts,
    },
    controller::ControllerState,
    retention::{Now, format, is_expired},
};
use imprint_proto::ids::GroupId;
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::Instant;

const SWEEP_EVERY: Duration = Duration::from_secs(60);
/// A crowded state that has grown by this much of its limit is swept at once, so that a burst of new groups finds room.
const GROWTH_PERCENT: u64 = 2;
/// For the deletions of one sweep. The rest is left to the next.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Empty,
    Expired,
    Evicted,
}

/// The sweeps of one partition of `@groups`.
pub(super) struct Expiry<'a> {
    service: &'a Coordinator,
    swept: Instant,
    /// What the last sweep left.
    crowding: u64,
}

impl<'a> Expiry<'a> {
    pub fn new(service: &'a Coordinator, swept: Instant) -> Self {
        Self {
            service,
            swept,
            crowding: 0,
        }
    }

    pub fn is_due(&self, coordinator: &GroupCoordinator) -> bool {
        let has_grown = |state: &GroupsState| {
            state.crowding() > self.crowding + state.new_group_limit() * GROWTH_PERCENT / 100
        };
        self.swept.elapsed() >= SWEEP_EVERY.min(self.idle_after() / 10)
            || coordinator.shard.read(has_grown)
    }

    pub async fn sweep(&mut self, coordinator: &GroupCoordinator) {
        let (service, log) = (self.service, coordinator.log.id);
        let now = service.retention.now(service.clock.as_ref());
        let is_needed = !(self.deletions(coordinator, &service.node.controller(), now)).is_empty();
        // A link may have come to keep a group.
        if is_needed && let Ok(confirmed) = service.router.confirm_deletion([log]).await {
            let deletions = self.deletions(coordinator, &confirmed.state(), now);
            let deadline = Instant::now() + TIMEOUT;
            let deletions = (deletions.into_iter())
                .map(|(delete, cause)| self.delete(coordinator, delete, cause, deadline));
            join_all(Vec::from_iter(deletions)).await;
        }
        self.swept = Instant::now();
        self.crowding = coordinator.shard.read(GroupsState::crowding);
    }

    fn forget_after(&self) -> Option<Duration> {
        self.service.node.settings.get(keys::GROUPS_FORGET_AFTER)
    }

    fn idle_after(&self) -> Duration {
        self.forget_after().unwrap_or(ABANDONED_AFTER)
    }

    async fn delete(
        &self,
        coordinator: &GroupCoordinator,
        delete: DeleteGroup,
        cause: Cause,
        deadline: Instant,
    ) {
        match cause {
            Cause::Empty => {}
            Cause::Expired => {
                let after = format::duration(micros(self.idle_after()));
                let allowed_by = format!("groups.forget_after={after}");
                tracing::info!(
                    group = delete.group,
                    allowed_by,
                    "deleting an expired consumer group"
                );
            }
            Cause::Evicted => tracing::warn!(
                group = delete.group,
                "deleting an abandoned consumer group to make room; raise groups.max_state_bytes to keep more"
            ),
        }
        let command = Command::Delete(delete);
        match coordinator.propose(&command, deadline).await {
            Ok(_) if cause == Cause::Evicted => {
                coordinator.shard.evicted.fetch_add(1, Ordering::Relaxed);
            }
            Ok(_) => {}
            Err(failure) => tracing::debug!(%failure, "a consumer group was not deleted"),
        }
    }

    fn deletions(
        &self,
        coordinator: &GroupCoordinator,
        controller: &ControllerState,
        now: Now,
    ) -> Vec<(DeleteGroup, Cause)> {
        let starts = match coordinator.shard.read(GroupsState::crowding) {
            0 => LogStarts::new(),
            _ => self.local_starts(controller),
        };
        coordinator.shard.read(|state| {
            let groups = state.groups().iter();
            let idle = groups.filter(|(_, group)| self.is_idle(group, controller, now));
            let (empty, idle): (Vec<_>, Vec<_>) = idle.partition(|(_, group)| group.is_empty());
            // Until the log has an entry with limits, it has space for only 10,000 groups.
            let (chosen, cause) = match self.forget_after().is_none() && state.limits().is_some() {
                true => (state.choose_evictions(idle, &starts), Cause::Evicted),
                false => (idle, Cause::Expired),
            };
            let mut deletions = Vec::new();
            for (groups, cause) in [(empty, Cause::Empty), (chosen, cause)] {
                deletions.extend(groups.into_iter().map(|(name, group)| {
                    let delete = DeleteGroup {
                        group: name.clone(),
                        idle_since_us: Some(group.active_us),
                    };
                    (delete, cause)
                }));
            }
            deletions
        })
    }

    fn is_idle(&self, group: &Group, controller: &ControllerState, now: Now) -> bool {
        let after_us = micros(match group.is_empty() {
            true => self.idle_after().min(KEEP_EMPTY_FOR),
            false => self.idle_after(),
        });
        !group.is_share()
            && group.member_count() == 0
            && is_expired(group.active_us, after_us, now)
            && group
                .mirrored_topics()
                .filter_map(|topic| controller.sections.mirrors.topics.get(topic))
                .all(|mirror| match mirror.promoted_us {
                    Some(promoted_us) => is_expired(promoted_us, after_us, now),
                    // The link renews a group for as long as the source has it, but not while the source is down.
                    None => mirror.current_us.saturating_sub(group.active_us) > after_us,
                })
    }

    /// Those of this node's replicas, which are at or below their leaders'.
    fn local_starts(&self, controller: &ControllerState) -> LogStarts {
        let mut starts = LogStarts::new();
        for topic in controller.topics.values() {
            for (index, partition) in (0..).zip(&topic.partitions) {
                if let Some(replica) = self.service.node.replica(GroupId(partition.partition_id)) {
                    starts.insert((topic.topic_id, index), replica.offsets().start);
                }
            }
        }
        starts
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
