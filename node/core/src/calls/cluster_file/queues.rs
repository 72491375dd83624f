//! The differences of queues' settings, which are their groups' configs. No step touches a queue's messages or offsets.

use super::{Comparison, Draft, changed_values, note};
use crate::{Core, ask_each, difference::queue_configs, queues::QueueDetail};
use futures_util::FutureExt;
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
    support::btree,
};
use imprint_node_state::controller::{
    configs::{ChangeConfigs, DEAD_LETTER_TOPIC},
    settings::Settings,
};
use imprint_proto::v1::{self, FileDifference, FileEffect, FileSection, file_step::Kind};

/// The command for a step, unless a name or a value is invalid.
pub(super) fn command(core: &Core, change: &v1::FileQueueChange) -> Result<ChangeConfigs, Failure> {
    let set = change.set.clone().into_iter();
    let set = set.map(|(name, value)| (name, Some(value)));
    let unset = change.unset.iter().map(|name| (name.clone(), None));
    let edits = btree::map(set.chain(unset));
    core.queues.checked_change(&change.name, edits)
}

pub(super) async fn apply(
    core: &Core,
    change: &v1::FileQueueChange,
    context: &CallContext,
) -> Result<(), Failure> {
    core.change_configs(command(core, change)?, context).await?;
    if change.set.keys().any(|name| !name.starts_with("consumer.")) {
        // It is then listed. This fails if the group exists, and the settings hold either way.
        let made = core.coordinator.make_share_group(&change.name, context);
        _ = made.await;
    }
    Ok(())
}

impl Comparison<'_> {
    pub(super) async fn of_queues(&self) -> Vec<FileDifference> {
        let stored = self.state.sections.configs.groups.keys();
        let mut asks = Vec::new();
        for name in btree::set(stored.chain(self.wanted.queues.keys())) {
            asks.push(self.of_queue(name).boxed());
        }
        ask_each(asks).await.into_iter().flatten().collect()
    }

    /// A queue's configs once the file is applied.
    fn configs_after(&self, name: &str, before: &Settings) -> Settings {
        let mut links = self.state.active_followings();
        let prunes = self.prunes(FileSection::Queues)
            && !links.any(|(_, link)| link.queues.contains_key(name))
            && self.may(Right::DescribeConfigs, Resource::Group(name));
        let mut after = match prunes {
            true => Settings::new(),
            false => before.clone(),
        };
        after.extend(self.wanted.queues.get(name).cloned().unwrap_or_default());
        after
    }

    async fn of_queue(&self, name: &str) -> Vec<FileDifference> {
        let draft = |effect, details| Draft::new(FileSection::Queues, name, effect, details);
        let listed = self.wanted.queues.get(name);
        if listed.is_some()
            && let Err(failure) = self.check(&[(Right::DescribeConfigs, Resource::Group(name))])
        {
            return vec![draft(FileEffect::Change, Vec::new()).refused(failure)];
        }
        let before = queue_configs(&self.state, name);
        let after = self.configs_after(name, &before);
        let mut all = Vec::new();
        if before != after {
            let effect = match listed {
                None => FileEffect::Remove,
                Some(_) if before.is_empty() => FileEffect::Add,
                Some(_) => FileEffect::Change,
            };
            let mut draft = draft(effect, changed_values(&before, &after));
            draft.0.warnings.extend(self.missing_topic(name, &after));
            let change = change_between(name, &before, &after);
            if listed.is_some() {
                draft.resets(&change.unset);
            }
            if listed.is_none()
                && let Some(why) = self.why_spared(name).await
            {
                return vec![draft.spared(why)];
            }
            let trial = self.try_queue(&change).await;
            all.push(match trial {
                Err(failure) if listed.is_none() => draft.spared(failure.message),
                trial => draft.tried(Kind::ChangeQueue(change), trial),
            });
        }
        if let Some(listed) = listed {
            let mut unlisted = after;
            unlisted.retain(|name, _| !listed.contains_key(name));
            if !unlisted.is_empty() {
                all.push(note(FileSection::Queues, name, unlisted));
            }
        }
        all
    }

    /// A topic that a queue has begun to read is spared, so the queue stays with it.
    async fn why_spared(&self, queue: &str) -> Option<String> {
        self.prunes_topics().then_some(())?;
        let as_node = CallContext::node(self.context.left());
        let begun = match self
            .core
            .queues
            .describe_queues(queue, QueueDetail::State, &as_node)
            .await
        {
            Ok(begun) => begun,
            Err(failure) => {
                return Some(format!("it is unknown what it reads: {}", failure.message));
            }
        };
        let mut topics = begun
            .iter()
            .filter_map(|one| self.state.topics.get(&one.topic));
        let topic = topics.find(|topic| self.is_surplus(topic))?;
        Some(format!("it reads topic {}, which is spared", topic.name))
    }

    async fn try_queue(&self, change: &v1::FileQueueChange) -> Result<(), Failure> {
        let command = command(self.core, change)?;
        self.core.validate_configs(command, self.context).await
    }

    /// A cluster may have such a queue, so its export must apply.
    fn missing_topic(&self, queue: &str, configs: &Settings) -> Option<String> {
        let topic = configs.get(DEAD_LETTER_TOPIC.name)?;
        let is_known = self.wanted.topics.contains_key(topic)
            || (self.state.topics.contains_key(topic)
                && self.may(Right::Describe, Resource::Topic(topic)));
        (!topic.is_empty() && !is_known)
            .then(|| format!("there is no topic {topic:?} for the dead letters of queue {queue:?}"))
    }
}

fn change_between(name: &str, before: &Settings, after: &Settings) -> v1::FileQueueChange {
    let mut set = after.clone();
    set.retain(|name, value| before.get(name) != Some(&*value));
    let unset = before.keys().filter(|name| !after.contains_key(*name));
    v1::FileQueueChange {
        name: name.to_owned(),
        set: set.into_iter().collect(),
        unset: unset.cloned().collect(),
    }
}
