//! Compares a queue's waits with its topics' retention. This needs only settings, so it works before the first worker.

use crate::{configs::ShareConfigs, local::LocalNode};
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Reason},
    request::CallContext,
    support::units::format_duration,
};
use imprint_node_state::{
    controller::{
        TopicRecord,
        configs::{SHARE_START, SHARE_TOPICS, ShareStart, items},
        settings::Settings,
    },
    retention::Retention,
};
use std::time::Duration;

pub(crate) const SHORT_RETENTION: &str = "the topic's retention_ms is shorter than the queue's delay and backoff, so messages can expire while they wait";
/// In one reply.
pub(super) const MAX_WARNINGS: usize = 20;

impl ShareConfigs {
    /// The pauses of a message whose every delivery fails.
    pub(super) fn pauses_ms(&self) -> impl Iterator<Item = u64> {
        let listed = self.backoff_ms.iter();
        let pauses = listed.chain([self.backoff_ms.last().unwrap_or(&0)].into_iter().cycle());
        let retries = self.delivery_limit.saturating_sub(1);
        pauses.take(retries.into()).map(|pause| u64::from(*pause))
    }

    /// The topic's retention, if its messages expire before their first delivery.
    pub(crate) fn outlasted_retention(&self, topic: &TopicRecord) -> Option<Duration> {
        let age_us = (!self.delay.is_zero()).then(|| Retention::of(&topic.settings).age_us)??;
        Some(Duration::from_micros(age_us)).filter(|retention| *retention <= self.delay)
    }

    /// Refuses a worker that must not read the topic, or would never get a message of it.
    pub(super) fn check_work(&self, topic: &TopicRecord) -> Result<(), Failure> {
        self.check_topic(&topic.name)?;
        let Some(retention) = self.outlasted_retention(topic) else {
            return Ok(());
        };
        let (name, [retention, delay]) =
            (&topic.name, [retention, self.delay].map(format_duration));
        let message = format!(
            "topic {name:?} keeps messages for {retention}, and the queue delays them by {delay}, so each would expire before it is \
             due; lower the queue's --delay, or raise the topic's retention_ms"
        );
        Err(Failure::new(Reason::InvalidArgument, message))
    }
}

/// The topics that a queue's own settings name.
pub(crate) fn own_topics(own: &Settings) -> impl Iterator<Item = &str> {
    items(own.get(SHARE_TOPICS.name).map_or("", String::as_str))
}

pub(crate) fn own_start(own: &Settings) -> Option<ShareStart> {
    ShareStart::parse(own.get(SHARE_START.name)?)
}

impl LocalNode {
    /// The delay and all pauses together.
    pub(super) fn longest_wait(&self, group: &str) -> Duration {
        let configs = self.share_configs(group);
        configs.delay + Duration::from_millis(configs.pauses_ms().sum())
    }

    /// The topic's retention, if a message of the queue can wait that long.
    pub(crate) fn short_retention(&self, group: &str, topic: &TopicRecord) -> Option<Duration> {
        let retention = Duration::from_micros(Retention::of(&topic.settings).age_us?);
        (retention <= self.longest_wait(group)).then_some(retention)
    }

    pub(super) fn retention_warning(&self, group: &str, topic: &TopicRecord) -> Option<String> {
        let retention = format_duration(self.short_retention(group, topic)?);
        let (name, wait) = (&topic.name, format_duration(self.longest_wait(group)));
        Some(format!(
            "topic {name:?} keeps messages for {retention}, but the delay and backoff of queue {group:?} add up to {wait}, so \
             messages can expire while they wait; raise the topic's retention_ms"
        ))
    }

    /// For a caller who creates or changes a topic: about the queues that name it, and that the caller may describe.
    pub(crate) fn retention_warnings(
        &self,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> Vec<String> {
        let state = self.controller();
        state
            .named_topics()
            .filter(|(group, name)| {
                *name == topic.name
                    && self
                        .access
                        .may(context, Right::Describe, Resource::Group(group))
            })
            .filter_map(|(group, _)| self.retention_warning(group, topic))
            .take(MAX_WARNINGS)
            .collect()
    }
}
