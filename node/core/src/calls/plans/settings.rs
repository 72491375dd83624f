//! Plans that change the settings of a topic or of the cluster.

use super::Draft;
use crate::{Core, difference::edits_between};
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
};
use imprint_node_state::controller::settings::{Settings, show};
use imprint_proto::v1;
use std::collections::BTreeMap;

pub(super) async fn of_topic(
    core: &Core,
    request: &mut v1::UpdateTopicRequest,
    context: &CallContext,
) -> Result<Draft, Failure> {
    (request.accept_deletion, request.move_keys) = (false, false);
    let update = core.admin.update_command(request, context).await?;
    let (before, after) = core.admin.try_update(update)?;
    let (old, new) = (&before.settings, &after.settings);
    let value = |all: &Settings, name: &str| match all.get(name) {
        Some(value) => show(name, value),
        None => "default".to_owned(),
    };
    let names = edits_between(old, new).into_iter().map(|one| one.name);
    let changes = BTreeMap::from_iter(names.map(|name| {
        (
            name.clone(),
            format!("{} → {}", value(old, &name), value(new, &name)),
        )
    }));
    if changes.is_empty() {
        return Err(Failure::invalid("set", "the topic has these settings"));
    }
    let mut draft = Draft::new(format!("Change the settings of topic {}?", before.name));
    draft.name_topic(&before);
    draft.list_changes(changes);

    Ok(draft)
}

pub(super) async fn of_cluster(
    core: &Core,
    request: &mut v1::UpdateClusterConfigRequest,
    context: &CallContext,
) -> Result<Draft, Failure> {
    request.dry_run = true;
    let after = Box::pin(core.users.update_cluster_config(request.clone(), context)).await?;
    (request.dry_run, request.accept_risks) = (false, false);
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
