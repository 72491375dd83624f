//! Plans that create, delete and trim a topic.

use super::{Draft, by_position, check_partitions, partial, topic_in};
use crate::{Core, Found, ask_each, routing::lookup::check_not_internal};
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
    support::list::abridged,
};
use imprint_node_state::controller::{
    ControllerState, TopicRecord, protection, redundancy, settings,
};
use imprint_proto::v1::{self, Figure, Missing};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::timeout_at;

/// A deletion does not wait longer for the coordinators: it may be what frees their disks.
const READERS_WITHIN: Duration = Duration::from_secs(3);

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
    let (count, names) = Box::pin(readers(core, topic, context)).await;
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

/// How many consumer groups and queues read the topic, and the names of a few.
async fn readers(core: &Core, topic: &Arc<TopicRecord>, context: &CallContext) -> (Figure, String) {
    let first = Found {
        topic: Arc::clone(topic),
        index: 0,
    };
    // A topic's readers read all its partitions, and none has reached this offset.
    let (id, wanted) = (first.group().0, [(first, u64::MAX)]);
    let brief = context.within(READERS_WITHIN.min(context.left() / 3));
    let asked = timeout_at(brief.deadline, core.readers.positions(&wanted, &brief)).await;
    let Ok(Ok(mut positions)) = asked else {
        return (Figure::unknown(Missing::Unavailable), String::new());
    };
    let all = positions.remove(&id).unwrap_or_default();
    let named = all.behind.len();
    let mut names = Vec::from_iter(all.behind.into_iter().map(|reader| reader.name));
    names.retain(|name| core.may(context, Right::Describe, Resource::Group(name)));
    names.sort();
    let shown = names.len();
    let sees_all = core.may(context, Right::Admin, Resource::Everything);
    let count = if sees_all || shown as u64 == all.behind_count {
        Figure::exact(all.behind_count)
    } else if shown < named {
        partial(shown, Missing::Hidden)
    } else {
        partial(shown, Missing::Cut)
    };
    // Only the count of the others is known.
    names.resize(count.value.unwrap_or(0) as usize, String::new());
    (count, abridged(names.into_iter(), shown))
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
