//! Plans that reset and delete a consumer group or a queue.

use super::{Draft, by_position, check_partitions, topic_in};
use crate::{Core, access::Action, ask_each, queues::QueueDetail};
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Reason},
    request::CallContext,
    support::list::abridged,
};
use imprint_node_state::controller::{ControllerState, TopicRecord};
use imprint_node_state::progress::Progress;
use imprint_proto::v1::{self, Figure, Missing, change::Kind, position::At};
use std::{collections::BTreeMap, time::Duration};

/// The offsets in one topic that a deletion lists.
const MAX_LISTED: usize = 8;
/// A description also looks for the lag, for as long as it may if a partition has no leader.
const DESCRIBED_WITHIN: Duration = Duration::from_secs(5);

pub(super) async fn seek(
    core: &Core,
    request: &v1::SeekGroupRequest,
    state: &ControllerState,
    context: &CallContext,
) -> Result<Draft, Failure> {
    let (topic, mut trial) = (topic_in(state, &request.topic)?, request.clone());
    if request.partitions.iter().any(|it| it.topic != topic.name) {
        return Err(Failure::invalid("partitions", "must be those of `topic`"));
    }
    trial.dry_run = true;
    let seeks = core.coordinator.seek_group(trial, context).await?.results;
    let question = format!("Reset consumer group {} to these offsets?", request.group);
    of_seeks(question, topic, seeks)
}

pub(super) async fn reset(
    core: &Core,
    request: &v1::ResetQueueRequest,
    state: &ControllerState,
    context: &CallContext,
) -> Result<Draft, Failure> {
    let (topic, mut trial) = (topic_in(state, &request.topic)?, request.clone());
    trial.dry_run = true;
    let seeks = core.queues.reset_queue(trial, context).await?.results;
    let question = format!(
        "Restart queue {} at these offsets? It forgets its delivery counts, and which later messages were finished.",
        request.group
    );
    let mut draft = of_seeks(question, topic, seeks)?;
    // Jobs also finish out of order, which moves no offset.
    let queues = core
        .queues
        .describe_queues(&request.group, QueueDetail::Backlog, context);
    let mut queues = Box::pin(queues).await?;
    queues.retain(|one| one.topic == topic.name);
    let finished = queues.iter().map(|one| {
        (
            one.partition,
            Progress::Queue(&one.state).effect_of_move(0, 0).0,
        )
    });
    draft.rests_on(
        BTreeMap::from_iter(finished),
        "the queue has finished more messages",
    );
    Ok(draft)
}

fn of_seeks(
    question: String,
    topic: &TopicRecord,
    mut seeks: Vec<v1::SeekResult>,
) -> Result<Draft, Failure> {
    check_seeks(&seeks)?;
    seeks.iter_mut().for_each(add_effect);
    let mut draft = Draft::new(question);
    draft.name_topic(topic);
    draft.rests_on(seeks.len(), "the topic has gained partitions");
    let before = Vec::from_iter(seeks.iter().map(|it| (it.partition, it.previous_offset)));
    draft.rests_on(before, "the group's offsets have changed");
    draft.shown.seeks = seeks;
    Ok(draft)
}

/// A queue has counted its own, since it finishes messages out of order.
fn add_effect(seek: &mut v1::SeekResult) {
    if let (Some(before), None, "") = (seek.previous_offset, seek.replayed, seek.reason.as_str()) {
        (seek.replayed, seek.skipped) =
            Some(Progress::From(before).effect_of_move(seek.next_offset, 0)).unzip();
    }
}

fn check_seeks(seeks: &[v1::SeekResult]) -> Result<(), Failure> {
    let results = seeks
        .iter()
        .map(|it| (it.partition, it.reason.as_str(), it.error.as_str()));
    check_partitions("reset", &Vec::from_iter(results))
}

pub(super) fn goes_to_start(kind: &Kind) -> bool {
    let to = match kind {
        Kind::SeekGroup(request) => request.to,
        Kind::ResetQueue(request) => request.to,
        _ => None,
    };
    matches!(to.and_then(|to| to.at), Some(At::First(_)))
}

/// Moves no partition unless each still has its offset.
pub(super) async fn seek_to(
    core: &Core,
    request: &v1::SeekGroupRequest,
    offsets: &BTreeMap<u32, u64>,
    context: &CallContext,
) -> Result<Vec<v1::SeekResult>, Failure> {
    let line = format!(
        "SeekGroup {{ group: {:?}, topic: {:?}, offsets: {offsets:?} }}",
        request.group, request.topic
    );
    let action = core
        .node
        .access
        .audit_always(request, Some(line), context)?;
    let seek = |dry_run| seek_each(core, request, (offsets, dry_run), context);
    let result = match check_seeks(&seek(true).await) {
        Ok(()) => Ok(seek(false).await),
        Err(failure) => Err(failure),
    };
    audited(action, result)
}

fn audited(
    action: Action,
    result: Result<Vec<v1::SeekResult>, Failure>,
) -> Result<Vec<v1::SeekResult>, Failure> {
    match &result {
        Ok(seeks) => action.ended_in_parts(seeks, false),
        Err(failure) => action.ended(Some(failure)),
    }
    result
}

async fn seek_each(
    core: &Core,
    request: &v1::SeekGroupRequest,
    (offsets, dry_run): (&BTreeMap<u32, u64>, bool),
    context: &CallContext,
) -> Vec<v1::SeekResult> {
    let (steps, mut calls) = (by_position(offsets), Vec::new());
    for (position, partitions) in &steps {
        let partitions = partitions.iter().map(|&partition| v1::TopicPartition {
            topic: request.topic.clone(),
            partition,
            topic_id: 0,
        });
        let seek = v1::SeekGroupRequest {
            group: request.group.clone(),
            topic: request.topic.clone(),
            partitions: partitions.collect(),
            to: Some(*position),
            dry_run,
            ..Default::default()
        };
        calls.push(core.coordinator.seek_group(seek, context));
    }
    let results = ask_each(calls).await;
    let mut seeks: Vec<v1::SeekResult> = Vec::new();
    for ((_, partitions), result) in steps.into_iter().zip(results) {
        match result {
            Ok(done) => seeks.extend(done.results),
            Err(failure) => seeks.extend(partitions.iter().map(|&partition| v1::SeekResult {
                topic: request.topic.clone(),
                partition,
                reason: failure.reason_name().to_owned(),
                error: failure.message.clone(),
                ..Default::default()
            })),
        }
    }
    seeks.iter_mut().for_each(add_effect);
    seeks.sort_by_key(|one| one.partition);
    seeks
}

/// Takes one call for all partitions, since each reset describes the whole queue.
pub(super) async fn reset_to(
    core: &Core,
    mut request: v1::ResetQueueRequest,
    offsets: &BTreeMap<u32, u64>,
    context: &CallContext,
) -> Result<Vec<v1::SeekResult>, Failure> {
    request.dry_run = false;
    let line = format!(
        "ResetQueue {{ group: {:?}, topic: {:?}, offsets: {offsets:?} }}",
        request.group, request.topic
    );
    let access = &core.node.access;
    let action = access.audit_always(&request, Some(line), context)?;
    let done = core.queues.reset_queue_to(request, offsets, context).await;
    audited(action, done.map(|done| done.results))
}

pub(super) async fn deletion(
    core: &Core,
    request: &v1::DeleteGroupRequest,
    context: &CallContext,
) -> Result<Draft, Failure> {
    let name = &request.group;
    let (is_queue, mut topics) = offsets_of(core, name, context).await?;
    let all = topics.len();
    topics.retain(|topic, _| core.may(context, Right::Describe, Resource::Topic(topic)));
    let visible: usize = topics.values().map(Vec::len).sum();
    let count = match topics.len() == all {
        true => Figure::exact(visible as u64),
        false => Figure::partial(visible as u64, Missing::Hidden),
    };
    let (kind, lost) = match is_queue {
        true => ("queue", "Partitions with delivery state"),
        false => ("consumer group", "Committed offsets"),
    };
    let mut draft = Draft::new(format!(
        "Delete {kind} {name}? A consumer that joins it later starts anew. No message is deleted."
    ));
    draft.fact("Group").text = name.clone();
    draft.fact(lost).count = Some(count);
    for (topic, offsets) in &topics {
        let each = offsets
            .iter()
            .map(|(partition, offset)| format!("partition {partition} at {offset}"));
        draft.fact(topic).text = abridged(each, MAX_LISTED);
    }
    draft.rests_on((is_queue, all, topics), "the group's offsets have changed");
    if is_queue {
        draft.add(Box::pin(core.queues.judge_deletion(name, context)).await?);
    }
    Ok(draft)
}

/// By topic, each partition with its offset.
type Offsets = BTreeMap<String, Vec<(u32, u64)>>;

/// Whether the group is a queue, and its offsets in all topics, whatever the caller's rights. Fails as its deletion would.
async fn offsets_of(
    core: &Core,
    name: &str,
    context: &CallContext,
) -> Result<(bool, Offsets), Failure> {
    let brief = CallContext::node(DESCRIBED_WITHIN.min(context.left() / 3));
    let request = v1::DescribeGroupRequest {
        group: name.to_owned(),
    };
    let mut offsets = Offsets::new();
    let missing = match Box::pin(core.coordinator.describe_group(request, &brief)).await {
        Ok(group) if !group.members.is_empty() => {
            let members = group.members.len();
            let message = format!("group {name:?} has {members} member(s): stop them first");
            return Err(Failure::new(Reason::GroupHasMembers, message));
        }
        Ok(group) if group.queue => None,
        Ok(group) => {
            for one in group.partitions {
                if let Some(offset) = one.next_offset {
                    let of_topic = offsets.entry(one.topic).or_default();
                    of_topic.push((one.partition, offset));
                }
            }
            return Ok((false, offsets));
        }
        // A client can fetch from a queue without ever joining.
        Err(failure) if failure.reason == Reason::GroupNotFound && !name.is_empty() => {
            Some(failure)
        }
        Err(failure) => return Err(failure),
    };
    let own = CallContext::node(context.left());
    let queues = core.queues.describe_queues(name, QueueDetail::State, &own);
    for one in Box::pin(queues).await? {
        let of_topic = offsets.entry(one.topic).or_default();
        of_topic.push((one.partition, one.start_offset));
    }
    match missing {
        Some(failure) if offsets.is_empty() => Err(failure),
        _ => Ok((true, offsets)),
    }
}
