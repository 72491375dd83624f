//! Moves consumer groups back after a restore of the whole cluster, whose copies of the logs may end at different times.
//!
//! A commit from before the restore can cover only records from before it. So a group goes back to its partition's first record
//! from after the restore, or to the end. That holds however many records have been written since, and a repeat changes nothing.
//!
//! Group requests wait for a partition of `@groups` to be checked once. Partitions that did not answer then are asked again later.

use super::{Coordinator, leader::GroupCoordinator};
use crate::{
    consumer_groups::rewind::{self, Position, Rewind},
    core::routing::{lookup::partition_in, query::ask_each},
    failure::{Failure, Reason},
    request::context::CallContext,
};
use imprint_proto::{
    ids::GroupId,
    v1::{self, position::At},
};
use std::{collections::BTreeMap, sync::OnceLock, time::Duration};
use tokio::{sync::watch, time::Instant};

/// For asking all partitions, and again for the commands.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Restored {
    /// When this node started, if that was on a restored directory.
    started_us: OnceLock<u64>,
    /// The partitions of `@groups` that were checked, each with the time of its next check if one is needed.
    checked: watch::Sender<BTreeMap<GroupId, Option<Instant>>>,
}

impl Coordinator {
    /// Declares that this node has just started on a restored directory.
    #[doc(hidden)]
    pub fn note_restore(&self) {
        self.restored
            .started_us
            .get_or_init(|| self.clock.now_micros());
    }

    /// Makes sure that this node coordinates, and that no group's offset is from before a cut that could be found.
    pub(super) async fn take_for_request(
        &self,
        coordinator: &GroupCoordinator,
        deadline: Instant,
    ) -> Result<(), Failure> {
        coordinator.take(deadline).await?;
        if self.restored.started_us.get().is_none() {
            return Ok(());
        }
        let mut checked = self.restored.checked.subscribe();
        let checked = checked.wait_for(|checked| checked.contains_key(&coordinator.log.id));
        let waited = tokio::time::timeout_at(deadline, checked).await;
        let message = "the consumer groups are being compared with their restored partitions";
        waited
            .map(drop)
            .map_err(|_| Failure::new(Reason::NotReady, message))
    }

    /// Checks the coordinator's groups, if that is due.
    pub(super) async fn rewind_after_restore(&self, coordinator: &GroupCoordinator) {
        let (log, checked) = (coordinator.log.id, &self.restored.checked);
        let Some(&started_us) = self.restored.started_us.get() else {
            return;
        };
        let next = checked.borrow().get(&log).copied();
        if next.is_some_and(|next| next.is_none_or(|next| next > Instant::now())) {
            return;
        }
        let is_done = Box::pin(self.rewind(coordinator, started_us)).await;
        let next = (!is_done).then(|| Instant::now() + TIMEOUT);
        checked.send_modify(|checked| _ = checked.insert(log, next));
    }

    /// Returns whether every position was checked, and moved if necessary.
    async fn rewind(&self, coordinator: &GroupCoordinator, started_us: u64) -> bool {
        let mut old = coordinator.shard.read(rewind::positions);
        old.retain(|position| position.committed_at_us < started_us);
        let context = CallContext::node(TIMEOUT);
        if !old.is_empty() && self.router.current_state(&context).await.is_err() {
            return false;
        }
        let asks = old
            .iter()
            .map(|position| self.cut_before(position, started_us, &context));
        let cuts: Vec<_> = ask_each(asks).await;
        let mut is_done = cuts.iter().all(Result::is_ok);
        let rewinds = old.into_iter().zip(cuts);
        let mut rewinds = Vec::from_iter(rewinds.filter_map(|(old, cut)| Some((old, cut.ok()??))));
        let commands = coordinator.shard.read(|state| {
            // During a later check, a group may commit.
            rewinds.retain(|(old, _): &Rewind| {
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
            is_done &= answer.is_ok_and(|answer| answer.offsets.iter().all(Result::is_ok));
        }
        is_done
    }

    /// Where the partition ended at the restore, if that is before `position`.
    async fn cut_before(
        &self,
        position: &Position,
        started_us: u64,
        context: &CallContext,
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
        let place = self
            .router
            .place_of(&found, v1::Position { at }, true, context)
            .await?;
        Ok(Some(place.offset).filter(|cut| *cut < position.next_offset))
    }
}
