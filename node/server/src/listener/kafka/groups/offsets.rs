//! OffsetCommit, OffsetFetch and OffsetDelete.

use super::{code_of, error_code, identity, text};
use crate::{
    access::{Resource, Right},
    consumer_groups::{
        GroupsState, TopicSlots,
        classic::{ClassicCommand, ClassicOffset, DeleteOffsets},
    },
    controller::ControllerState,
    failure::{Failure, Reason, Subreason},
    listener::kafka::{Call, admin::audit_group},
    request::CallContext,
    support::btree,
};
use imprint_node_core::coordinator::OffsetResults;
use imprint_proto::limits::MAX_TOPIC_NAME_BYTES;
use imprint_proto::v1;
use kafka_protocol::{
    ResponseError,
    messages::{
        OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
        OffsetFetchRequest, OffsetFetchResponse, TopicName,
        offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic},
        offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic},
        offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics},
        offset_fetch_response::{
            OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
            OffsetFetchResponseTopic, OffsetFetchResponseTopics,
        },
    },
};
use std::collections::{BTreeMap, BTreeSet};

/// More than fit into a line of the audit log.
const MAX_AUDITED_OFFSETS: usize = 100;

/// Partitions by topic. Repetitions are dropped, so that a small request cannot cause a huge response.
type Partitions = BTreeMap<TopicName, BTreeSet<i32>>;

fn topic_code(call: &Call, right: Right, topic: &str) -> i16 {
    match topic.len() > MAX_TOPIC_NAME_BYTES as usize {
        true => ResponseError::UnknownTopicOrPartition.code(),
        false => code_of(&call.topic(right, topic)),
    }
}

/// A member of the consumer protocol retries with its next epoch. In a transaction the code is ILLEGAL_GENERATION.
fn offsets_error(failure: &Failure) -> i16 {
    match failure.reason {
        Reason::NotOwner => ResponseError::StaleMemberEpoch.code(),
        _ => error_code(failure),
    }
}

/// The code for the offset at `index` of a commit. `code` translates what is not about a size.
pub(crate) fn commit_code(
    results: &Result<OffsetResults, Failure>,
    index: usize,
    code: impl Fn(&Failure) -> i16,
) -> i16 {
    match results.as_ref().map(|results| &results[index]) {
        Ok(Ok(())) => 0,
        Ok(Err(failure))
            if failure.reason == Reason::InvalidArgument && failure.subreason().is_none() =>
        {
            ResponseError::OffsetMetadataTooLarge.code()
        }
        Ok(Err(failure)) | Err(failure) => match failure.reason {
            Reason::GroupLimit => ResponseError::InvalidCommitOffsetSize.code(),
            _ => code(failure),
        },
    }
}

pub(crate) async fn commit_offsets(
    call: &Call,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let (context, group) = (call.context(), request.group_id.as_str());
    let coordinator = call.group(Right::Read, group);
    let (mut topics, mut offsets) = (Vec::new(), Vec::new());
    for topic in &request.topics {
        let code = match code_of(&coordinator) {
            0 => topic_code(call, Right::Read, &topic.name),
            denied => denied,
        };
        let partitions = topic.partitions.iter().map(|partition| {
            if code == 0 {
                let offset = ClassicOffset::new(
                    partition.partition_index.cast_unsigned(),
                    partition.committed_offset,
                    partition.committed_leader_epoch,
                    partition.committed_metadata.as_deref().unwrap_or_default(),
                );
                offsets.push((topic.name.as_str(), offset));
            }
            OffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
        });
        topics.push(
            OffsetCommitResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect()),
        );
    }
    let member = identity(
        &request.member_id,
        request.group_instance_id.as_deref(),
        request.generation_id_or_member_epoch,
    );
    let mut moves = Vec::new();
    if request.generation_id_or_member_epoch < 0
        && let Ok(coordinator) = &coordinator
    {
        moves = Box::pin(coordinator.moves_by(group, &offsets, &context)).await;
    }
    let results = async {
        let knows_epochs = call.version >= 9;
        coordinator?
            .classic_commit(group, &member, knows_epochs, offsets, &context)
            .await
    };
    let results = results.await;
    if request.generation_id_or_member_epoch < 0 {
        audit_reset(call, &request, moves, &results);
    }
    let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    for (at, partition) in partitions.filter(|one| one.error_code == 0).enumerate() {
        partition.error_code = commit_code(&results, at, offsets_error);
    }
    OffsetCommitResponse::default().with_topics(topics)
}

/// A tool resets offsets by committing them without being a member. A consumer that assigns itself partitions sends the same
/// request, but keeps doing so.
fn audit_reset(
    call: &Call,
    request: &OffsetCommitRequest,
    mut moves: Vec<v1::SeekResult>,
    results: &Result<OffsetResults, Failure>,
) {
    let failures: Vec<Option<&Failure>> = match results {
        Ok(results) => results.iter().map(|result| result.as_ref().err()).collect(),
        Err(failure) => vec![Some(failure)],
    };
    // Refusals for lack of a right have their own lines.
    let is_denied = |failure: &Failure| failure.subreason() == Some(Subreason::PermissionDenied);
    if failures
        .iter()
        .all(|failure| failure.is_some_and(is_denied))
    {
        return;
    }
    let group = request.group_id.as_str();
    let detail = || {
        let offsets = request.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions.map(|one| {
                (
                    topic.name.as_str(),
                    one.partition_index,
                    one.committed_offset,
                )
            })
        });
        let offsets = Vec::from_iter(offsets.take(MAX_AUDITED_OFFSETS));
        for (one, failure) in moves.iter_mut().zip(failures.iter().cycle()) {
            failure
                .map_or("", Failure::reason_name)
                .clone_into(&mut one.reason);
        }
        (
            format!("OffsetCommit {{ group: {group:?}, offsets: {offsets:?} }}"),
            moves,
        )
    };
    let reasons = failures
        .iter()
        .map(|failure| failure.map_or("", Failure::reason_name));
    call.core
        .node
        .access
        .audit_unless_steady(group, reasons, detail, &call.context());
}

pub(crate) async fn fetch_offsets(call: &Call, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let (context, mut response) = (call.context(), OffsetFetchResponse::default());
    if call.version >= 8 {
        let mut seen = BTreeSet::new();
        for group in request.groups {
            if seen.insert(group.group_id.clone()) {
                response
                    .groups
                    .push(fetch_group(call, group, request.require_stable, &context).await);
            }
        }
        return response;
    }
    // Older versions have the same fields, for one group.
    let topics = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| {
            OffsetFetchRequestTopics::default()
                .with_name(topic.name)
                .with_partition_indexes(topic.partition_indexes)
        });
        topics.collect()
    });
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(request.group_id)
        .with_topics(topics);
    let fetched = fetch_group(call, group, request.require_stable, &context).await;
    let topics = fetched.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|one| {
            OffsetFetchResponsePartition::default()
                .with_partition_index(one.partition_index)
                .with_committed_offset(one.committed_offset)
                .with_committed_leader_epoch(one.committed_leader_epoch)
                .with_metadata(one.metadata)
                .with_error_code(one.error_code)
        });
        OffsetFetchResponseTopic::default()
            .with_name(topic.name)
            .with_partitions(partitions.collect())
    });
    response
        .with_error_code(fetched.error_code)
        .with_topics(topics.collect())
}

async fn fetch_group(
    call: &Call,
    request: OffsetFetchRequestGroup,
    require_stable: bool,
    context: &CallContext,
) -> OffsetFetchResponseGroup {
    let (group, wants_all) = (request.group_id.as_str(), request.topics.is_none());
    let mut wanted = Partitions::new();
    for topic in request.topics.unwrap_or_default() {
        wanted
            .entry(topic.name)
            .or_default()
            .extend(topic.partition_indexes);
    }
    let member_id = request.member_id.as_deref().unwrap_or_default();
    let member = identity(member_id, None, request.member_epoch);
    let read = |state: &GroupsState| {
        if state.consumer_group(group).is_some() && !member.is_anonymous() {
            let known = state.consumer_member(group, member_id);
            let checked = known.and_then(|known| known.check_epoch(&member));
            checked.map_err(|refusal| Failure::new(refusal.reason, refusal.text))?;
        }
        let pending = if require_stable {
            state.pending.of_group(group)
        } else {
            Vec::new()
        };
        let pending = btree::set(
            pending
                .into_iter()
                .map(|(_, topic, index)| (topic, index.cast_signed())),
        );
        if wants_all {
            wanted = all_committed(state, group);
            wanted.retain(|topic, _| call.sees(Resource::Topic(topic)));
        }
        let controller = call.core.controller();
        Ok(by_topic(&wanted, |topic, index| {
            match topic_code(call, Right::Describe, topic) {
                0 if pending.contains(&(topic, index)) => {
                    no_offset(ResponseError::UnstableOffsetCommit.code())
                }
                0 => committed(state, &controller, group, topic, index.cast_unsigned())
                    .unwrap_or_else(|| match controller.sections.mirrors.awaits_offsets(topic) {
                        true => no_offset(ResponseError::UnstableOffsetCommit.code()),
                        false => no_offset(0),
                    }),
                code => no_offset(code),
            }
        }))
    };
    let topics = match call.group(Right::Describe, group) {
        Ok(coordinator) => coordinator.read_state(group, context, read).await.flatten(),
        Err(failure) => Err(failure),
    };
    let code = match topics.as_ref().err().map_or(0, offsets_error) {
        // As from Kafka's new coordinator. After the other code, librdkafka would leave the partitions unread.
        code if code == ResponseError::CoordinatorNotAvailable.code() => {
            ResponseError::CoordinatorLoadInProgress.code()
        }
        code => code,
    };
    // Version 1 has no error code for the group.
    let topics = topics.unwrap_or_else(|_| match call.version {
        ..2 => by_topic(&wanted, |_, _| no_offset(code)),
        _ => Vec::new(),
    });
    OffsetFetchResponseGroup::default()
        .with_group_id(request.group_id)
        .with_error_code(code)
        .with_topics(topics)
}

fn all_committed(state: &GroupsState, group: &str) -> Partitions {
    let mut all = Partitions::new();
    let Some(group) = state.group(group) else {
        return all;
    };
    let slots = group.slots();
    for (topic, _, index, _) in
        slots.filter(|&(topic, _, index, _)| group.kafka_offset(topic, index).is_some())
    {
        all.entry(TopicName(text(topic)))
            .or_default()
            .insert(index.cast_signed());
    }
    all
}

fn by_topic(
    wanted: &Partitions,
    offset: impl Fn(&str, i32) -> OffsetFetchResponsePartitions,
) -> Vec<OffsetFetchResponseTopics> {
    let topics = wanted.iter().map(|(name, indexes)| {
        let partitions = indexes
            .iter()
            .map(|index| offset(name, *index).with_partition_index(*index));
        OffsetFetchResponseTopics::default()
            .with_name(name.clone())
            .with_partitions(partitions.collect())
    });
    topics.collect()
}

fn no_offset(code: i16) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions::default()
        .with_committed_offset(-1)
        .with_error_code(code)
}

fn committed(
    state: &GroupsState,
    controller: &ControllerState,
    group: &str,
    topic: &str,
    index: u32,
) -> Option<OffsetFetchResponsePartitions> {
    let group = state.group(group)?;
    let (committed, topic_id) = (
        group.kafka_offset(topic, index)?,
        group.topics.get(topic)?.topic_id,
    );
    // The group learns only shortly afterwards that a topic was re-created.
    if controller.was_recreated(topic, topic_id) {
        return None;
    }
    let offset = OffsetFetchResponsePartitions::default()
        .with_committed_offset(committed.offset)
        .with_committed_leader_epoch(committed.leader_epoch)
        .with_metadata(Some(text(committed.metadata)));
    Some(offset)
}

pub(crate) async fn delete_offsets(
    call: &Call,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let (context, group) = (call.context(), request.group_id.as_str());
    let controller = call.core.controller();
    let (mut topics, mut deleted) = (Vec::new(), Vec::new());
    for topic in request.topics {
        let refused = topic_code(call, Right::Read, &topic.name);
        let count = controller
            .topics
            .get(topic.name.as_str())
            .map_or(0, |known| known.partitions.len());
        let mut slots = TopicSlots {
            topic: topic.name.to_string(),
            partitions: Vec::new(),
        };
        let partitions = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index.cast_unsigned();
            let code = match refused {
                0 if index as usize >= count => ResponseError::UnknownTopicOrPartition.code(),
                code => code,
            };
            slots.partitions.extend((code == 0).then_some(index));
            OffsetDeleteResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
        });
        topics.push(
            OffsetDeleteResponseTopic::default()
                .with_partitions(partitions.collect())
                .with_name(topic.name),
        );
        deleted.push(slots);
    }
    let results = async {
        let coordinator = call.group(Right::Delete, group)?;
        let delete = DeleteOffsets {
            group: group.to_owned(),
            topics: deleted,
        };
        let action = audit_group(call, group, format!("{delete:?}"))?;
        let delete = ClassicCommand::DeleteOffsets(delete);
        let results = coordinator.propose_each(group, delete, &context).await;
        match &results {
            Ok(parts) => {
                let failures = parts.iter().map(|part| part.as_ref().err());
                action.ended_with(failures.map(|one| one.map_or("", Failure::reason_name)));
            }
            Err(failure) => action.ended(Some(failure)),
        }
        results
    };
    let results = match results.await {
        Ok(results) => results,
        Err(failure) => {
            return OffsetDeleteResponse::default().with_error_code(error_code(&failure));
        }
    };
    for (topic, result) in topics.iter_mut().zip(results) {
        for partition in topic
            .partitions
            .iter_mut()
            .filter(|one| one.error_code == 0)
        {
            partition.error_code = code_of(&result);
        }
    }
    OffsetDeleteResponse::default().with_topics(topics)
}
