//! Whose rights stand behind a queue's dead letters.
//!
//! Dead letters copy messages from one topic to another, long after someone asked for that. So the configs that direct them record
//! who set them, and each copy needs that user's rights at that moment.

use super::{QueueDetail, Queues};
use crate::{
    access::{Principal, Resource, Right},
    controller::configs::{
        ChangeConfigs, DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, Definition, SHARE_DELAY, directs,
        directs_dead_letters, record_delay_start,
    },
    core::{access::Rule, carried::Carried, local::LocalNode},
    failure::Failure,
    queues::SetOrder,
    request::context::CallContext,
    version::QUEUE_SAFEGUARDS,
};
use std::collections::BTreeMap;

/// Queues that one warning names.
const MAX_NAMED: usize = 20;

impl LocalNode {
    /// Who set a config. `None` if that was before logical version 5, or before the cluster required authentication.
    pub(in crate::core) fn director(
        &self,
        configs: &BTreeMap<String, String>,
        of: &Definition,
    ) -> Option<Principal> {
        Principal::from_stored(configs.get(&of.director_key())?)
            .filter(|director| director.login.is_some() || !self.access.is_required())
    }

    /// Names the queues whose dead letters are written without a check of anyone's rights.
    pub(in crate::core) fn unchecked_dead_letters(&self) -> Option<String> {
        let state = self.controller();
        (self.access.is_required() && state.versions.is_on(QUEUE_SAFEGUARDS)).then_some(())?;
        let unchecked = state.sections.configs.groups.iter().filter(|(_, own)| {
            let topic = own.get(DEAD_LETTER_TOPIC.name).map(String::as_str);
            directs(topic) && self.director(own, &DEAD_LETTER_TOPIC).is_none()
        });
        let names = Vec::from_iter(unchecked.map(|(group, _)| group));
        (!names.is_empty()).then(|| {
            format!(
                "{} queue(s) write dead letters without a check of rights: review each, and repeat its `imprint group configure \
                 --dead-letter`: {:?}",
                names.len(),
                &names[..names.len().min(MAX_NAMED)]
            )
        })
    }
}

impl Queues {
    /// Changes the configs of groups or brokers. Checks the caller's rights, and audits the change.
    pub(in crate::core) async fn change_configs(
        &self,
        mut change: ChangeConfigs,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let action = self.node.access.admit(&change, context)?;
        let result = Box::pin(async {
            let orders = self.check_change(&mut change, context).await?;
            self.control.mutate(change, context).await?;
            self.change_orders(orders, context).await
        });
        let result = result.await;
        action.ended(result.as_ref().err());
        result
    }

    /// Whether [`Queues::change_configs`] would succeed.
    pub(in crate::core) async fn validate_configs(
        &self,
        mut change: ChangeConfigs,
        context: &CallContext,
    ) -> Result<(), Failure> {
        if let Some(caller) = context.principal() {
            self.node.access.check(context, &change.needs(caller))?;
        }
        Box::pin(self.check_change(&mut change, context)).await?;
        self.control
            .mutate_or_preview(change, true, context)
            .await
            .map(drop)
    }

    /// Makes the planned edits, by group. The caller becomes responsible for the dead letters that they direct.
    pub(in crate::core) async fn carry(
        &self,
        planned: impl IntoIterator<Item = (String, Carried)>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let mut change = ChangeConfigs::default();
        change
            .groups
            .extend(planned.into_iter().map(|(group, one)| (group, one.edits)));
        change.groups.retain(|_, edits| !edits.is_empty());
        match change.groups.is_empty() {
            true => Ok(()),
            false => Box::pin(self.change_configs(change, context)).await,
        }
    }

    /// Returns the changes of order that are to follow.
    async fn check_change(
        &self,
        change: &mut ChangeConfigs,
        context: &CallContext,
    ) -> Result<Vec<(String, SetOrder)>, Failure> {
        self.prepare(change, context).await?;
        self.check_order_changes(change, context).await
    }

    /// Refuses a caller who could not have the dead letters of today's topics, and records who it is, and when a delay began.
    async fn prepare(
        &self,
        change: &mut ChangeConfigs,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.control.need_group_features(change, context).await?;
        let mut edited = change.groups.values().flat_map(BTreeMap::keys);
        if edited.any(|name| name == SHARE_DELAY.name) {
            // A delay that was set through another node a moment ago keeps its start.
            self.router.catch_up_with_controller(context).await?;
        }
        for (group, edits) in &mut change.groups {
            if directs_dead_letters(edits) {
                let as_node = &CallContext::node(context.left());
                for queue in self
                    .describe_queues(group, QueueDetail::State, as_node)
                    .await?
                {
                    self.authorize(context, Right::Read, Resource::Topic(&queue.topic))?;
                }
            }
            let state = self.node.controller();
            let stored = state.sections.configs.groups.get(group);
            record_delay_start(edits, stored, self.clock.now_micros());
            for config in [&DEAD_LETTER_TOPIC, &DEAD_LETTER_COPIES] {
                let (Some(value), key) = (edits.get(config.name), config.director_key()) else {
                    continue;
                };
                let is_recorded = self.has_safeguards() && directs(value.as_deref());
                let director = context
                    .principal()
                    .filter(|_| is_recorded)
                    .and_then(Principal::to_stored);
                // Before logical version 5, only a restore can have stored one.
                if self.has_safeguards() || stored.is_some_and(|own| own.contains_key(&key)) {
                    edits.insert(key, director);
                }
            }
        }
        Ok(())
    }

    /// Whoever named the dead-letter topic must be allowed to read `source` and write `target`, and whoever turned on copies, to read
    /// `source`. `configs` are the group's.
    pub(super) fn check_directors(
        &self,
        configs: &BTreeMap<String, String>,
        source: &str,
        target: &str,
    ) -> Result<(), Failure> {
        let needs = [
            (Right::Read, Resource::Topic(source)),
            (Right::Write, Resource::Topic(target)),
        ];
        for (config, needs) in [
            (&DEAD_LETTER_TOPIC, &needs[..]),
            (&DEAD_LETTER_COPIES, &needs[..1]),
        ] {
            let is_off = configs.get(DEAD_LETTER_COPIES.name).map(String::as_str) != Some("true");
            if let Some(director) = self.node.director(configs, config)
                && !(config.name == DEAD_LETTER_COPIES.name && is_off)
            {
                let decided = self.node.access.decide(&director, needs);
                decided.map_err(|failure| Failure {
                    message: format!("whoever set {} may not: {}", config.name, failure.message),
                    ..failure
                })?;
            }
        }
        Ok(())
    }
}
