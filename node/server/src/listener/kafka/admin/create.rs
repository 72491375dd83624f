//! CreateTopics and CreatePartitions. A request's topics are committed concurrently, and then wait for their leaders together.

use super::{context_for, node_ids, outcome, settings, wording};
use crate::{
    access::{Resource, Right},
    config::keys,
    controller::{
        TopicRecord,
        assignment::{self, Assignments},
    },
    failure::Failure,
    listener::kafka::{Call, topic_ids},
    request::CallContext,
};
use imprint_node_core::ask_each;
use imprint_proto::v1;
use kafka_protocol::{
    ResponseError,
    messages::{
        CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest,
        CreateTopicsResponse, TopicName, create_partitions_request::CreatePartitionsTopic,
        create_partitions_response::CreatePartitionsTopicResult,
        create_topics_request::CreatableTopic, create_topics_response::CreatableTopicResult,
    },
};
use std::{collections::BTreeMap, sync::Arc};

/// Each result lists the topic's configs, so this bounds the response.
const MAX_NEW_TOPICS: usize = 1000;

type Committed = Result<Arc<TopicRecord>, Failure>;

pub(crate) async fn create_topics(
    call: &Call,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let (context, count) = (&context_for(call, request.timeout_ms), request.topics.len());
    let dry_run = request.validate_only;
    let topics = once_each(&request.topics, |topic| &topic.name);
    let commits = topics.iter().map(|(topic, once)| async move {
        if count > MAX_NEW_TOPICS {
            let problem = format!("{count} entries; allowed: {MAX_NEW_TOPICS}");
            return Err(Failure::invalid("topics", problem));
        }
        once.clone()?;
        let assignments = first_assignments(topic)?;
        let new = new_topic(call, topic)?;
        let replication = new.replication;
        let created = Box::pin(call.core.commit_topic(new, assignments, dry_run, context)).await;
        created.map_err(|failure| {
            wording::of_creation(failure, &call.core.controller(), &topic.name, replication)
        })
    });
    let mut committed = ask_each(commits).await;
    match dry_run {
        true => check_together(call, &mut committed),
        false => await_leaders(call, &committed, context).await,
    }
    let results = topics.iter().zip(committed).map(|((topic, _), created)| {
        let (code, message) = outcome(&created);
        let result = created.map(|created| described(call, &created));
        result
            .unwrap_or_default()
            .with_name(topic.name.clone())
            .with_error_code(code)
            .with_error_message(message)
    });
    CreateTopicsResponse::default().with_topics(results.collect())
}

pub(crate) async fn create_partitions(
    call: &Call,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let (context, dry_run) = (
        &context_for(call, request.timeout_ms),
        request.validate_only,
    );
    let topics = once_each(&request.topics, |topic| &topic.name);
    let commits = topics.iter().map(|(topic, once)| async move {
        once.clone()?;
        let grown = grow(call, topic, dry_run, context).await;
        grown.map_err(|failure| {
            wording::of_growth(failure, &call.core.controller(), &topic.name, topic.count)
        })
    });
    let mut committed = ask_each(commits).await;
    match dry_run {
        true => check_together(call, &mut committed),
        false => await_leaders(call, &committed, context).await,
    }
    let results = topics.iter().zip(committed).map(|((topic, _), added)| {
        let (code, message) = outcome(&added);
        CreatePartitionsTopicResult::default()
            .with_name(topic.name.clone())
            .with_error_code(code)
            .with_error_message(message)
    });
    CreatePartitionsResponse::default().with_results(results.collect())
}

/// The first entry for each name, with a failure if there are more.
fn once_each<T>(entries: &[T], name: fn(&T) -> &TopicName) -> Vec<(&T, Result<(), Failure>)> {
    let mut counts = BTreeMap::<&TopicName, usize>::new();
    for entry in entries {
        *counts.entry(name(entry)).or_default() += 1;
    }
    let firsts = entries.iter().filter_map(|entry| {
        Some(match counts.remove(name(entry))? {
            1 => (entry, Ok(())),
            _ => (
                entry,
                Err(Failure::invalid_verbatim("topics", "Duplicate topic name.")),
            ),
        })
    });
    firsts.collect()
}

/// Each dry run has seen none of the others, so together they may exceed a tenant's partitions.
fn check_together(call: &Call, tried: &mut [Committed]) {
    let (state, mut reserved) = (call.core.controller(), BTreeMap::new());
    for result in tried {
        let Ok(topic) = result else { continue };
        let known = state.topics.get(&topic.name);
        let before = known.map_or(0, |known| known.partitions.len());
        let added = topic.partitions.len().saturating_sub(before) as u64;
        let checked = state.reserve_tenant_partitions(&topic.name, added, &mut reserved);
        if let Err(failure) = checked {
            *result = Err(failure);
        }
    }
}

async fn await_leaders(call: &Call, committed: &[Committed], context: &CallContext) {
    let topics: Vec<_> = committed.iter().flatten().cloned().collect();
    Box::pin(call.core.await_leaders(&topics, context)).await;
}

fn positive(field: &str, subject: &str, number: i32) -> Result<u32, Failure> {
    match number {
        1.. => Ok(number.unsigned_abs()),
        _ => Err(Failure::invalid_verbatim(
            field,
            format!(
                "{subject} must be larger than 0, or -1 to use the default value. It is {number}."
            ),
        )),
    }
}

fn first_assignments(topic: &CreatableTopic) -> Result<Assignments, Failure> {
    if !topic.assignments.is_empty() && (topic.num_partitions, topic.replication_factor) != (-1, -1)
    {
        let problem = "with assignments, the partition count and replication factor must be -1";
        return Err(Failure::invalid("topics", problem));
    }
    let mut sorted = Vec::from_iter(&topic.assignments);
    sorted.sort_by_key(|one| one.partition_index);
    let checked = (0..)
        .zip(sorted)
        .map(|(index, one)| match one.partition_index {
            given if given == index => node_ids(&one.broker_ids),
            given => Err(assignment::invalid(format!(
                "partition {given} where {index} is expected; each needs one, from 0 on"
            ))),
        });
    checked.collect()
}

async fn grow(
    call: &Call,
    topic: &CreatePartitionsTopic,
    dry_run: bool,
    context: &CallContext,
) -> Committed {
    let assignments = added_assignments(call, topic);
    let add = v1::AddPartitionsRequest {
        topic: topic.name.to_string(),
        total: topic.count.try_into().unwrap_or(0),
        // The right, the topic and the count are checked before the assignments.
        dry_run: dry_run || assignments.is_err(),
        move_keys: false,
    };
    let valid = assignments.clone().unwrap_or_default();
    let grown = Box::pin(call.core.commit_partitions(add, valid, context)).await?;
    assignments.map(|_| grown)
}

fn added_assignments(call: &Call, topic: &CreatePartitionsTopic) -> Result<Assignments, Failure> {
    if topic.assignments.as_ref().is_some_and(Vec::is_empty) {
        let state = call.core.controller();
        let known = state.topics.get(topic.name.as_str());
        let count = known.map_or(0, |known| known.partitions.len());
        let total = usize::try_from(topic.count).unwrap_or(0);
        return Err(assignment::wrong_count(total.saturating_sub(count), 0));
    }
    let given = topic.assignments.iter().flatten();
    given.map(|one| node_ids(&one.broker_ids)).collect()
}

fn new_topic(call: &Call, topic: &CreatableTopic) -> Result<v1::CreateTopicRequest, Failure> {
    let settings = settings::of_new_topic(&call.core, &topic.configs)?;
    Ok(v1::CreateTopicRequest {
        name: topic.name.to_string(),
        partitions: match (topic.num_partitions, topic.assignments.len()) {
            (-1, 0) => call.core.node.settings.get(keys::KAFKA_DEFAULT_PARTITIONS) as u32,
            (-1, assigned) => u32::try_from(assigned).unwrap_or(u32::MAX),
            (given, _) => positive("partitions", "Number of partitions", given)?,
        },
        replication: match topic.replication_factor {
            -1 if topic.assignments.is_empty() => {
                call.core.node.settings.get(keys::KAFKA_DEFAULT_REPLICATION) as u32
            }
            -1 => 0,
            given => positive("replication", "Replication factor", given.into())?,
        },
        settings: settings.into_iter().collect(),
    })
}

fn described(call: &Call, topic: &TopicRecord) -> CreatableTopicResult {
    let result =
        CreatableTopicResult::default().with_topic_id(topic_ids::uuid(&call.core, topic.topic_id));
    if !call.may(Right::DescribeConfigs, Resource::Topic(&topic.name)) {
        let denied = ResponseError::TopicAuthorizationFailed.code();
        // Earlier versions have no such field.
        return result.with_topic_config_error_code(if call.version >= 5 { denied } else { 0 });
    }
    result
        .with_num_partitions(i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX))
        .with_replication_factor(i16::try_from(topic.replication).unwrap_or(i16::MAX))
        .with_configs(Some(settings::of_created(&call.core, topic)))
}
