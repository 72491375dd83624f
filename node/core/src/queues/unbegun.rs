//! Notes where the topics that a queue is given start, so that what is removed before its first worker comes is counted too.

use super::{
    Queues,
    admin::ASK_WITHIN,
    waits::{own_start, own_topics},
};
use crate::{CONTROLLER, Found, ask_each, routing::lookup::all_partitions};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::{
    controller::{ControllerState, QUEUES_TOPIC, configs::ShareStart},
    queues::{EditOutcome, ExpectWorkers, QueueChange, QueueEdit},
};
use imprint_raft::timers;
use std::{convert::Infallible, time::Duration};
use tokio::time::{Instant, sleep_until};

impl Queues {
    /// The partitions that the queue's settings give it. `None` if they name no topics, or have it start at the end.
    pub(super) fn given_partitions(
        &self,
        state: &ControllerState,
        group: &str,
    ) -> Option<Vec<Found>> {
        let own = state.sections.configs.groups.get(group)?;
        let mut names = own_topics(own)
            .filter(|_| own_start(own) != Some(ShareStart::Latest))
            .peekable();
        names.peek()?;
        // A link or a restore brings the queue's position.
        let topics = names.filter_map(|name| state.topics.get(name));
        let own = topics.filter(|topic| {
            state.sections.mirrors.unpromoted(topic).is_none()
                && !state.sections.restore.is_filling(topic)
        });
        Some(own.flat_map(all_partitions).collect())
    }

    /// Creates `@queues` for the settings that a restore or an earlier release has brought, so that a coordinator notes their topics.
    pub(super) async fn create_for_unbegun(&self, every: Duration) -> Infallible {
        while !self.node.controller().topics.contains_key(QUEUES_TOPIC) {
            sleep_until(timers::next_run(Instant::now(), every)).await;
            let state = self.node.controller();
            let is_given = |group: &&String| {
                self.given_partitions(&state, group)
                    .is_some_and(|given| !given.is_empty())
            };
            if self.node.led_replica(CONTROLLER).is_some()
                && let Some(group) = state.sections.configs.groups.keys().find(is_given)
                && let Err(failure) =
                    Box::pin(self.expect_workers(group, true, &CallContext::node(every))).await
            {
                tracing::debug!(%failure, "a queue's topics were not noted");
            }
        }
        std::future::pending().await
    }

    /// After a topic or some of its partitions were created. The next survey makes up for a failure.
    pub(crate) async fn expect_workers_of(&self, topic: &str, context: &CallContext) {
        let state = self.node.controller();
        let groups = Vec::from_iter(
            state
                .named_topics()
                .filter(|(_, name)| *name == topic)
                .map(|(group, _)| group),
        );
        let context = &CallContext::node(context.left() / 2);
        let results = ask_each(
            groups
                .iter()
                .map(|group| Box::pin(self.expect_workers(group, true, context))),
        )
        .await;
        for failure in results.into_iter().filter_map(Result::err) {
            tracing::debug!(%failure, "a queue's new partitions were not noted");
        }
    }

    /// Where a native worker would start now.
    async fn first_given(&self, group: &str, found: &Found, context: &CallContext) -> Option<u64> {
        let ShareStart::ByDuration(age) = self.reading(group, true).0 else {
            return self
                .log_bounds(found, context)
                .await
                .map(|(start, _)| start);
        };
        self.first_within(age, found, context).await.ok()
    }

    /// With `renews`, a deleted queue stays so.
    pub(super) async fn expect_workers(
        &self,
        group: &str,
        renews: bool,
        context: &CallContext,
    ) -> Result<(), Failure> {
        if !self.node.share_configs(group).counts_jobs {
            return Ok(());
        }
        let (place, starts) = match self.given_partitions(&self.node.controller(), group) {
            None => (self.place(group, context).await?, None),
            Some(given) => {
                let brief = &context.within(ASK_WITHIN.min(context.left() / 3));
                let starts = ask_each(
                    given
                        .iter()
                        .map(|found| Box::pin(self.first_given(group, found, brief))),
                )
                .await;
                let starts = given
                    .iter()
                    .map(|found| found.group().0)
                    .zip(starts)
                    .collect();
                (
                    Some(self.place_or_create(group, context).await?),
                    Some(starts),
                )
            }
        };
        let Some(place) = place else { return Ok(()) };
        let edit = QueueEdit {
            partition_id: None,
            change: QueueChange::Expect(ExpectWorkers { starts, renews }),
        };
        let outcomes = self.edit(&place, group, &[edit], context).await?;
        outcomes.iter().try_for_each(EditOutcome::check)
    }
}
