//! Plans that create, delete and trim a topic.

use super::{Draft, by_position, check_partitions, topic_in};
use crate::{
    Core, ask_each,
    changes::{readers, readers_below},
    routing::lookup::check_not_internal,
};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::controller::{ControllerState, protection, redundancy, settings};
use imprint_proto::v1::{self, Figure};
use std::collections::BTreeMap;

pub(super) async fn creation(
    core: &Core,
    request: &v1::CreateTopicRequest,
    context: &CallContext,
) -> Result<Draft, Failure> {
    let preview = v1::PreviewTopicRequest {
        name: request.name.clone(),
        partitions: request.partitions,
        replication: request.replication,
        settings: request.settings.clone(),
    };
    let preview = core.call(preview, context).await?;
    let topic = preview.topic.unwrap_or_default();
    let (replication, all) = (topic.replication, BTreeMap::from_iter(topic.settings));
    let mut draft = Draft::new("Create this topic? Its partitions cannot be reduced later.");
    draft.fact("Name").text = topic.name;
    draft.fact("Partitions").count = Some(Figure::exact(topic.partitions.len() as u64));
    draft.fact("Replication factor").count = Some(Figure::exact(replication.into()));
    for (name, value) in &all {
        draft.fact(name).text = settings::show(name, value);
    }
    draft.shown.warnings = preview.warnings;
    let fragile = redundancy::warning(&request.name, replication);
    draft.shown.warnings.extend(fragile);
    draft.rests_on((replication, all), "the defaults for a topic have changed");
    Ok(draft)
}

pub(super) async fn deletion(
    core: &Core,
    request: &v1::DeleteTopicRequest,
    state: &ControllerState,
    context: &CallContext,
) -> Result<Draft, Failure> {
    let name = &request.name;
    check_not_internal(name)?;
    let topic = topic_in(state, name)?;
    protection::check(topic, "its deletion").map_err(protection::failure)?;
    let stored = Box::pin(core.admin.stored(topic, context)).await;
    let (count, names) = Box::pin(readers(core, topic, state, context)).await;
    let mut draft = Draft::new(format!(
        "Delete topic {name} with its messages and offsets? This cannot be undone. Its schemas stay."
    ));
    draft.name_topic(topic);
    draft.fact("Partitions").count = Some(Figure::exact(topic.partitions.len() as u64));
    draft.fact("Messages").count = Some(stored.messages);
    draft.fact("On disk").bytes = Some(stored.disk_bytes);
    draft.fact("In the bucket").bytes = Some(stored.bucket_bytes);
    let written = format!(
        "the count of messages in topic {name} has changed, or a partition has left or returned: stop its producers"
    );
    draft.rests_on(stored.written, written);
    draft.rests_on(
        count,
        format!("the count of groups that read topic {name} has changed"),
    );
    let groups = draft.fact("Groups that read it");
    (groups.count, groups.text) = (Some(count), names);
    Ok(draft)
}

pub(super) async fn trim(
    core: &Core,
    request: &v1::TrimTopicRequest,
    state: &ControllerState,
    context: &CallContext,
) -> Result<Draft, Failure> {
    let (name, mut trial) = (&request.topic, request.clone());
    let topic = topic_in(state, name)?;
    trial.dry_run = true;
    let trims = core.admin.trim_topic(trial, context).await?.partitions;
    let results = trims
        .iter()
        .map(|it| (it.partition, it.reason.as_str(), it.error.as_str()));
    check_partitions("trim", &Vec::from_iter(results))?;
    let each = trims.iter();
    let total: u64 = each
        .map(|it| it.start_offset - it.previous_start_offset)
        .sum();
    let mut draft = Draft::new(format!(
        "Delete these {total} message(s) of topic {name}? This cannot be undone."
    ));
    draft.name_topic(topic);
    let moved = trims
        .iter()
        .filter(|it| it.start_offset > it.previous_start_offset);
    let moved = Vec::from_iter(moved.map(|it| (it.partition, it.start_offset)));
    if !moved.is_empty() {
        let (count, names) = Box::pin(readers_below(core, topic, moved, state, context)).await;
        if count.if_exact() != Some(0) {
            let groups = draft.fact("Groups that still need some");
            (groups.count, groups.text) = (Some(count), names);
        }
    }
    draft.shown.trims = trims;
    Ok(draft)
}

pub(super) async fn trim_to(
    core: &Core,
    request: &v1::TrimTopicRequest,
    offsets: &BTreeMap<u32, u64>,
    context: &CallContext,
) -> Vec<v1::TrimmedPartition> {
    let (steps, mut calls, mut trims) = (by_position(offsets), Vec::new(), Vec::new());
    for (position, partitions) in &steps {
        let trim = v1::TrimTopicRequest {
            topic: request.topic.clone(),
            partitions: partitions.clone(),
            before: Some(*position),
            dry_run: false,
        };
        calls.push(core.call(trim, context));
    }
    let results = ask_each(calls).await;
    for ((_, partitions), result) in steps.into_iter().zip(results) {
        match result {
            Ok(done) => trims.extend(done.partitions),
            Err(failure) => {
                trims.extend(partitions.iter().map(|&partition| v1::TrimmedPartition {
                    partition,
                    reason: failure.reason_name().to_owned(),
                    error: failure.message.clone(),
                    ..Default::default()
                }));
            }
        }
    }
    trims.sort_by_key(|one: &v1::TrimmedPartition| one.partition);
    trims
}
