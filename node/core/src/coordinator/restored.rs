//! Moves consumer groups back after a restore of the whole cluster, whose copies of the logs may end at different times.
//!
//! A commit from before the restore can cover only records from before it. So a group goes back to its partition's first record
//! from after the restore, or to the end. That holds however many records have been written since, and a repeat changes nothing.
//!
//! Group requests wait for a partition of `@groups` to be checked once. A group with a partition that did not answer then gets
//! no offsets, and commits none, until it does.

use super::{Coordinator, leader::GroupCoordinator};
use crate::routing::{lookup::partition_in, query::ask_each};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::consumer_groups::rewind::{self, Position, Rewind};
use imprint_proto::{
    ids::GroupId,
    v1::{self, position::At},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::OnceLock,
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// For each question and command.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Restored {
    /// When this node first started on a restored directory.
    started_us: OnceLock<u64>,
    /// The partitions of `@groups` that were checked, each with the groups that could not be.
    unchecked: watch::Sender<BTreeMap<GroupId, BTreeSet<String>>>,
}

impl Coordinator {
    /// Declares that this node first started on a restored directory at that time.
    pub fn note_restore(&self, started_us: u64) {
        self.restored.started_us.get_or_init(|| started_us);
    }

    /// Makes sure that this node coordinates, and that `reader`, a group that gets or commits offsets, has none from before a cut.
    pub(super) async fn take_for_request(
        &self,
        coordinator: &GroupCoordinator,
        reader: Option<&str>,
        deadline: Instant,
    ) -> Result<(), Failure> {
        coordinator.take(deadline).await?;
        if self.restored.started_us.get().is_none() {
            return Ok(());
        }
        let mut unchecked = self.restored.unchecked.subscribe();
        let checked = unchecked.wait_for(|unchecked| {
            let groups = unchecked.get(&coordinator.log.id);
            groups.is_some_and(|groups| reader.is_none_or(|group| !groups.contains(group)))
        });
        let waited = timeout_at(deadline, checked).await;
        let message = "after a restore, a consumer group waits until all its partitions have a leader; see `imprint cluster health`";
        waited
            .map(drop)
            .map_err(|_| Failure::new(Reason::NotReady, message))
    }

    /// Checks those of the coordinator's groups that need it.
    pub(super) async fn rewind_after_restore(&self, coordinator: &GroupCoordinator) {
        let (log, unchecked) = (coordinator.log.id, &self.restored.unchecked);
        let Some(&started_us) = self.restored.started_us.get() else {
            return;
        };
        let groups = unchecked.borrow().get(&log).cloned();
        if groups.as_ref().is_some_and(BTreeSet::is_empty) {
            return;
        }
        let mut old = coordinator.shard.read(rewind::positions);
        old.retain(|it| {
            it.committed_at_us < started_us
                && groups
                    .as_ref()
                    .is_none_or(|groups| groups.contains(&it.group))
        });
        let left = Box::pin(self.rewind(coordinator, old, started_us)).await;
        unchecked.send_modify(|unchecked| _ = unchecked.insert(log, left));
    }

    /// Returns the groups with a position that could not be checked or moved.
    async fn rewind(
        &self,
        coordinator: &GroupCoordinator,
        old: Vec<Position>,
        started_us: u64,
    ) -> BTreeSet<String> {
        if old.is_empty()
            || self
                .router
                .current_state(&CallContext::node(TIMEOUT))
                .await
                .is_err()
        {
            return old.into_iter().map(|position| position.group).collect();
        }
        let cuts: Vec<_> = ask_each(
            old.iter()
                .map(|position| self.cut_before(position, started_us)),
        )
        .await;
        let (mut left, mut rewinds) = (BTreeSet::new(), Vec::<Rewind>::new());
        for (position, cut) in old.into_iter().zip(cuts) {
            match cut {
                Ok(cut) => rewinds.extend(cut.map(|cut| (position, cut))),
                Err(_) => _ = left.insert(position.group),
            }
        }
        let commands = coordinator.shard.read(|state| {
            // An operator may have moved the group meanwhile.
            rewinds.retain(|(old, _)| {
                let now = state
                    .group(&old.group)
                    .and_then(|it| it.committed(&old.topic.name, old.partition));
                now.is_some_and(|now| now.at_us == old.committed_at_us)
            });
            rewind::commands(state, &rewinds)
        });
        for (old, cut) in &rewinds {
            tracing::warn!(
                group = old.group,
                topic = old.topic.name,
                partition = old.partition,
                from = old.next_offset,
                to = cut,
                "moving a consumer group back to where its restored partition ended"
            );
        }
        for command in commands {
            let answer = coordinator
                .propose_encoded(command, Instant::now() + TIMEOUT)
                .await;
            if !answer.is_ok_and(|answer| answer.offsets.iter().all(Result::is_ok)) {
                left.extend(rewinds.into_iter().map(|(old, _)| old.group));
                break;
            }
        }
        left
    }

    /// Where the partition ended at the restore, if that is before `position`.
    async fn cut_before(
        &self,
        position: &Position,
        started_us: u64,
    ) -> Result<Option<u64>, Failure> {
        let found = partition_in(
            &self.node.controller(),
            &position.topic.name,
            position.partition,
        );
        let Some(found) = found
            .ok()
            .filter(|found| found.topic.topic_id == position.topic.topic_id)
        else {
            return Ok(None);
        };
        // The middle of the downtime leaves the most room for clocks that differ.
        let at = Some(At::TimestampUs(
            position.committed_at_us.midpoint(started_us),
        ));
        let mut context = CallContext::node(TIMEOUT);
        // A partition without a leader must not delay the others.
        context.patience = Some(Instant::now());
        let place = self
            .router
            .place_of(&found, v1::Position { at }, true, &context);
        let place = self.node.unless_hanging(found.group(), place).await;
        let place = place.ok_or_else(|| Failure::new(Reason::NotReady, "a disk call hangs"))??;
        Ok(Some(place.offset).filter(|cut| *cut < position.next_offset))
    }
}
