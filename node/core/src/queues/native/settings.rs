//! A queue's settings are its group's configs, which have Kafka's names.

use super::{Queues, as_ms};
use crate::{
    access::rules::named,
    configs::{GroupConfigs, ShareConfigs},
    coordinator::any_group,
    queues::{
        QueueDetail, QueueStatus, admin::ASK_WITHIN, dead_letters::check_takes_dead_letters,
        waits::MAX_WARNINGS,
    },
};
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
    support::{btree, suggest::suggest},
};
use imprint_node_state::controller::{
    configs::{
        ChangeConfigs, DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, DELIVERY_LIMIT, ISOLATION_LEVEL,
        LOCK_DURATION, MAX_IN_FLIGHT, SHARE_BACKOFF, SHARE_DELAY, SHARE_EXHAUSTED, SHARE_ORDER,
        SHARE_START, SHARE_TOPICS, ShareStart,
    },
    mutation::Mutation,
};
use imprint_proto::v1::{self, Isolation, QueueOrder, queue_settings::Start};
use std::collections::BTreeMap;

impl Queues {
    pub(crate) async fn configure_queue(
        &self,
        request: v1::ConfigureQueueRequest,
        context: &CallContext,
    ) -> Result<v1::QueueSettings, Failure> {
        let (group, mut settings) = (request.group, request.settings.unwrap_or_default());
        let exists = self.find_queue(&group, context).await?.is_some();
        if let Some(topic) = named(settings.dead_letter_topic()) {
            check_takes_dead_letters(&*self.router.find_topic(topic, context).await?)?;
            let read = self
                .describe_queues(
                    &group,
                    QueueDetail::State,
                    &CallContext::node(context.left()),
                )
                .await?;
            if read.iter().any(|one| one.topic == topic) {
                let problem = format!("the queue reads {topic:?}, so dead letters would loop");
                return Err(Failure::invalid("settings.dead_letter_topic", problem));
            }
            settings.dead_letter_copies.get_or_insert(true);
        }
        let (mut edits, before) = (configs(settings)?, self.node.share_configs(&group));
        edits.retain(|_, value| value.is_some() || request.replace);
        let is_new = !exists && edits.values().any(Option::is_some);
        if !edits.is_empty() {
            let change = self.checked_change(&group, edits)?;
            self.change_configs(change, context).await?;
        }
        if is_new {
            // It is then listed. This fails if a worker has just made it, and the settings hold either way.
            let _ = self.groups.make_share_group(&group, context).await;
        }
        Ok(v1::QueueSettings {
            warnings: Box::pin(self.settings_warnings(&group, &before, context)).await,
            ..self.queue_settings(&group)
        })
    }

    /// Leaves out the topics that the caller may not describe. It cannot fail, since the settings have changed already.
    async fn settings_warnings(
        &self,
        group: &str,
        before: &ShareConfigs,
        context: &CallContext,
    ) -> Vec<String> {
        let (after, mut warnings) = (self.node.share_configs(group), Vec::new());
        let is_shorter = after
            .pauses_ms()
            .zip(before.pauses_ms())
            .any(|(new, old)| new < old);
        let has_waits = is_shorter || !self.node.longest_wait(group).is_zero();
        if !has_waits && self.wants_order(group) {
            return warnings;
        }
        let as_node = &CallContext::node(ASK_WITHIN.min(context.left() / 2));
        let begun = self
            .describe_queues(group, QueueDetail::State, as_node)
            .await;
        let begun = begun.unwrap_or_else(|failure| {
            tracing::debug!(?group, %failure, "a queue's new settings were not checked");
            warnings.push("the settings were applied, but the queue's state is unavailable: `imprint group describe` shows later what needs attention".to_owned());
            Vec::new()
        });
        let is_visible = |topic: &str| {
            self.node
                .access
                .may(context, Right::Describe, Resource::Topic(topic))
        };
        let visible = begun.iter().filter(|one| is_visible(&one.topic));
        warnings.extend(self.unconfigured_order(group, visible.clone()));
        if !has_waits {
            return warnings;
        }
        let waiting: u64 = visible.map(|one| one.waiting).sum();
        if is_shorter && waiting > 0 {
            warnings.push(format!(
                "{waiting} message(s) still wait for their earlier pause; `{}` makes them due now",
                suggest("group retry").arg(group)
            ));
        }
        let state = self.node.controller();
        let topics = btree::set(begun.iter().map(|one| &one.topic).chain(&after.topics));
        let topics = topics.into_iter().filter(|topic| is_visible(topic));
        let short =
            topics.filter_map(|topic| self.node.retention_warning(group, state.topics.get(topic)?));
        warnings.extend(short.take(MAX_WARNINGS));
        warnings
    }

    /// A warning if some of a queue's `partitions` are ordered, although its settings don't say so.
    pub(super) fn unconfigured_order<'a>(
        &self,
        group: &str,
        partitions: impl Iterator<Item = &'a QueueStatus>,
    ) -> Option<String> {
        let count = partitions.filter(|one| one.is_ordered).count();
        (count > 0 && !self.wants_order(group)).then(|| {
            format!(
                "{count} partition(s) keep the key order of a backup or a link without that setting, and any that is begun or reset here \
                 has none; run `{}`, or `--order none`", suggest("group configure").arg(group).flag("--order", "key")
            )
        })
    }

    /// The start and the isolation level are unset by default, since the default depends on the worker's protocol.
    pub(super) fn queue_settings(&self, group: &str) -> v1::QueueSettings {
        let (state, configs) = (self.node.controller(), self.node.share_configs(group));
        let group = GroupConfigs::of(&state, &self.node.settings, group);
        let isolation = match group.own(&ISOLATION_LEVEL) {
            None => Isolation::Unspecified,
            Some(_) if configs.read_committed => Isolation::Committed,
            Some(_) => Isolation::Uncommitted,
        };
        let order = match group.own(&SHARE_ORDER) {
            None => QueueOrder::Unspecified,
            Some(_) if group.is_ordered() => QueueOrder::Key,
            Some(_) => QueueOrder::None,
        };
        v1::QueueSettings {
            order: order.into(),
            keeps_rejected: configs.keeps_exhausted && configs.counts_jobs,
            drop_exhausted: self.has_kept_jobs().then_some(!configs.keeps_exhausted),
            default_backoff_ms: configs.default_backoff_ms.to_vec(),
            lock_ms: Some(as_ms(configs.lock_duration)),
            delivery_limit: Some(configs.delivery_limit.into()),
            max_in_flight: Some(configs.max_in_flight),
            dead_letter_topic: Some(configs.dead_letter_topic.unwrap_or_default()),
            dead_letter_copies: Some(configs.dead_letter_copies),
            isolation: isolation.into(),
            topics: group.own(&SHARE_TOPICS).map(str::to_owned),
            backoff: group.own(&SHARE_BACKOFF).map(|_| v1::QueueBackoff {
                pauses_ms: configs.backoff_ms,
            }),
            delay_ms: group
                .own(&SHARE_DELAY)
                .map(|_| group.duration(&SHARE_DELAY).as_millis() as u64),
            start: group.own(&SHARE_START).map(|_| match configs.start {
                ShareStart::Earliest => Start::Earliest(true),
                ShareStart::Latest => Start::Latest(true),
                ShareStart::ByDuration(age) => {
                    Start::MaxAgeMs(u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
                }
            }),
            warnings: Vec::new(),
        }
    }

    /// The command that sets a group's configs, or deletes those without a value.
    pub(crate) fn checked_change(
        &self,
        group: &str,
        mut edits: BTreeMap<String, Option<String>>,
    ) -> Result<ChangeConfigs, Failure> {
        any_group(group)?;
        for (name, value) in &mut edits {
            *value = GroupConfigs::known(name)?.check_edit(value.as_deref())?;
        }
        let change = ChangeConfigs {
            groups: [(group.to_owned(), edits)].into(),
            ..ChangeConfigs::default()
        };
        let mut after = self.node.controller().as_ref().clone();
        change.clone().apply(&mut after)?;
        GroupConfigs::of(&after, &self.node.settings, group).check()?;
        Ok(change)
    }
}

/// Every config that `settings` can set, with no value where it does not.
fn configs(settings: v1::QueueSettings) -> Result<BTreeMap<String, Option<String>>, Failure> {
    let isolation = match settings.isolation() {
        Isolation::Unspecified => None,
        Isolation::Committed => Some("read_committed"),
        Isolation::Uncommitted => Some("read_uncommitted"),
    };
    let order = match QueueOrder::try_from(settings.order) {
        Ok(QueueOrder::Unspecified) => None,
        Ok(QueueOrder::None) => Some("none"),
        Ok(QueueOrder::Key) => Some("key"),
        Err(_) => {
            let problem = format!("{} is neither NONE nor KEY", settings.order);
            return Err(Failure::invalid("settings.order", problem));
        }
    };
    let start = match settings.start {
        None => None,
        Some(Start::Earliest(true)) => Some("earliest".to_owned()),
        Some(Start::Latest(true)) => Some("latest".to_owned()),
        Some(Start::MaxAgeMs(age)) => {
            Some(format!("by_duration:PT{}.{:03}S", age / 1000, age % 1000))
        }
        Some(_) => {
            return Err(Failure::invalid(
                "settings.start",
                "earliest and latest can only be true",
            ));
        }
    };
    let backoff = settings
        .backoff
        .map(|backoff| Vec::from_iter(backoff.pauses_ms.iter().map(u32::to_string)).join(","));
    let exhausted = (settings.drop_exhausted).map(|drops| if drops { "drop" } else { "keep" });
    let configs = [
        (SHARE_EXHAUSTED, text(exhausted)),
        (SHARE_BACKOFF, backoff),
        (SHARE_DELAY, text(settings.delay_ms)),
        (LOCK_DURATION, text(settings.lock_ms)),
        (DELIVERY_LIMIT, text(settings.delivery_limit)),
        (MAX_IN_FLIGHT, text(settings.max_in_flight)),
        (DEAD_LETTER_TOPIC, settings.dead_letter_topic),
        (DEAD_LETTER_COPIES, text(settings.dead_letter_copies)),
        (ISOLATION_LEVEL, text(isolation)),
        (SHARE_ORDER, text(order)),
        (SHARE_START, start),
        (SHARE_TOPICS, settings.topics),
    ];
    Ok(configs
        .map(|(config, value)| (config.name.to_owned(), value))
        .into())
}

fn text(value: Option<impl ToString>) -> Option<String> {
    value.map(|value| value.to_string())
}
