//! Plans that change the settings of a topic or of the cluster.

use super::Draft;
use crate::Core;
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
};
use imprint_node_state::controller::settings::{Settings, show};
use imprint_proto::v1;
use std::collections::{BTreeMap, BTreeSet};

pub(super) async fn of_topic(
    core: &Core,
    request: &mut v1::UpdateTopicRequest,
    context: &CallContext,
) -> Result<Draft, Failure> {
    let broken = Box::pin(core.check_moved_keys(request, context)).await?;
    let preview = core.admin.preview_update(request.clone(), context);
    let (before, after, deletions) = Box::pin(preview).await?;
    let (old, new) = (&before.settings, &after.settings);
    let value = |all: &Settings, name: &str| match all.get(name) {
        Some(value) => show(name, value),
        None => "default".to_owned(),
    };
    let mut changes = BTreeMap::new();
    for name in BTreeSet::from_iter(old.keys().chain(new.keys())) {
        if old.get(name) != new.get(name) {
            let text = format!("{} → {}", value(old, name), value(new, name));
            changes.insert(name.clone(), text);
        }
    }
    if changes.is_empty() {
        return Err(Failure::invalid("set", "the topic has these settings"));
    }
    let mut draft = Draft::new(format!("Change the settings of topic {}?", before.name));
    draft.name_topic(&before);
    draft.list_changes(changes);
    // The amounts are no premise: those of a topic in use never stand still, and the new limit keeps deleting anyway.
    let limits = Vec::from_iter(deletions.iter().map(|it| (&it.limit, it.affects_stored)));
    draft.rests_on(limits, "what the change deletes has changed");
    draft.rests_on(&broken, "what relies on the topic's keys has changed");
    request.accept_deletion = deletions.iter().any(|one| one.affects_stored);
    let warnings = &mut draft.shown.warnings;
    warnings.extend(
        deletions
            .iter()
            .map(|it| format!("this deletes {}", it.what)),
    );
    warnings.extend(core.node.retention_warnings(&after, context));
    warnings.extend(broken);
    Ok(draft)
}

pub(super) async fn of_cluster(
    core: &Core,
    request: &mut v1::UpdateClusterConfigRequest,
    context: &CallContext,
) -> Result<Draft, Failure> {
    request.dry_run = true;
    let after = Box::pin(core.users.update_cluster_config(request.clone(), context)).await?;
    (request.dry_run, request.accept_risks) = (false, !after.risks.is_empty());
    let mut before = Vec::new();
    if core.may(context, Right::DescribeConfigs, Resource::Cluster) {
        let get = v1::GetClusterConfigRequest {};
        before = core.call(get, context).await?.settings;
    }
    let mut changes = BTreeMap::new();
    for new in &after.settings {
        let old = before.iter().find(|old| old.name == new.name);
        let old = old.map_or("unknown (hidden by rights)", or_none);
        changes.insert(new.name.clone(), format!("{old} → {}", or_none(new)));
    }
    let mut draft = Draft::new("Change these settings on all nodes?");
    draft.list_changes(changes);
    draft.rests_on(&after.risks, "the risks of the change have changed");
    let risks = after.risks.iter().map(|risk| format!("setting {risk}"));
    draft.shown.warnings.extend(risks);
    Ok(draft)
}

fn or_none(setting: &v1::ClusterSetting) -> &str {
    match setting.value.as_str() {
        "" => "none",
        value => value,
    }
}

impl Draft {
    fn list_changes(&mut self, changes: BTreeMap<String, String>) {
        self.rests_on(&changes, "the settings have changed");
        for (name, text) in changes {
            self.fact(&name).text = text;
        }
    }
}
