//! The settings of the queues whose state comes with one restored topic.

use super::Backups;
use crate::{
    carried::{self, Arrival, Carried, Omission, Standing},
    coordinator::any_group,
    queues::QueueDetail,
};
use bytes::Bytes;
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
};
use imprint_node_state::controller::{
    configs::{SHARE_TOPICS, items},
    settings::Settings,
};
use std::collections::BTreeMap;

/// Lets a queue that was limited to some topics read the restored one under its new name.
fn rename(settings: &mut Settings, (original, name): (&str, &str)) {
    if let Some(topics) = settings.get_mut(SHARE_TOPICS.name) {
        let renamed = items(topics).map(|topic| if topic == original { name } else { topic });
        *topics = Vec::from_iter(renamed).join(",");
    }
}

/// By queue, all that it would lack.
pub(super) fn omitted(
    planned: &BTreeMap<String, Carried>,
) -> impl Iterator<Item = (String, String)> {
    let lacking = planned.iter().filter(|(_, one)| !one.omissions.is_empty());
    lacking.map(|(group, one)| {
        let omissions = one.omissions.iter();
        let texts = omissions.map(|Omission { what, way_on }| format!("{what}: {way_on}"));
        (group.clone(), Vec::from_iter(texts).join("; and "))
    })
}

impl Backups<'_> {
    /// By queue, what the caller can bring of `exported`, where the topic `name` was called `original`.
    pub(super) async fn plan_queue_settings(
        &self,
        exported: &Bytes,
        (original, name): (&str, &str),
        context: &CallContext,
    ) -> Result<BTreeMap<String, Carried>, Failure> {
        let (state, mut planned) = (self.node.controller(), BTreeMap::new());
        let may = |right, resource: Resource<'_>| self.node.access.may(context, right, resource);
        let refusal = |topic: &str| {
            let is_allowed = may(Right::Write, Resource::Topic(topic))
                && may(Right::Read, Resource::Topic(name));
            let way_on = "get `write` on it and `read` on the restored topic";
            (!is_allowed)
                .then(|| Omission::of_dead_letters(topic, "needs rights that you lack", way_on))
        };
        for (group, mut settings) in carried::decode(exported)? {
            any_group(&group)?;
            if !may(Right::Describe, Resource::Group(&group)) {
                // A plan would show what is set here.
                let mut plan = Carried::default();
                plan.omissions.push(Omission {
                    what: "its settings, since you may not configure it".to_owned(),
                    way_on: "get `admin` on the group".to_owned(),
                });
                planned.insert(group, plan);
                continue;
            }
            let here = state.sections.configs.groups.get(&group);
            if here.and_then(|own| own.get(SHARE_TOPICS.name)) != settings.get(SHARE_TOPICS.name) {
                rename(&mut settings, (original, name));
            }
            let as_node = &CallContext::node(context.left());
            let read = self
                .queues
                .describe_queues(&group, QueueDetail::State, as_node);
            let standing = match Box::pin(read).await?.iter().any(|one| one.topic != name) {
                true => Standing::InUse,
                false => Standing::Idle,
            };
            let arrival = Arrival {
                group: &group,
                settings: &settings,
                standing,
            };
            let mut plan = arrival.plan(&state, refusal);
            if !plan.edits.is_empty() && !may(Right::AlterConfigs, Resource::Group(&group)) {
                plan.omissions.push(Omission {
                    what: format!("{}, since you may not configure it", plan.listed()),
                    way_on: "get `admin` on the group".to_owned(),
                });
                plan.edits.clear();
            }
            planned.insert(group, plan);
        }
        Ok(planned)
    }
}
