//! CreateTopics, DeleteTopics, CreatePartitions and DeleteRecords.

use super::{invalid, outcome, settings};
use crate::{
    config::keys,
    controller::is_internal,
    failure::{Failure, Reason},
    listener::kafka::{Call, errors},
    request_context::CallContext,
};
use imprint_proto::v1::{self, position::At};
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteRecordsRequest, DeleteRecordsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    create_partitions_request::CreatePartitionsTopic,
    create_partitions_response::CreatePartitionsTopicResult,
    create_topics_request::CreatableTopic,
    create_topics_response::CreatableTopicResult,
    delete_records_request::DeleteRecordsPartition,
    delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult},
    delete_topics_response::DeletableTopicResult,
};
use std::time::Duration;

/// Each result lists the topic's configs, so this bounds the response.
const MAX_NEW_TOPICS: usize = 1000;

/// In Kafka a short timeout, or none, only means not to wait. Here it would cancel the change, so it is raised.
fn context_for(call: &Call, timeout_ms: i32) -> CallContext {
    let timeout_ms = timeout_ms.clamp(10_000, 300_000).unsigned_abs();
    call.context_for(Duration::from_millis(timeout_ms.into()))
}

fn manual_assignment() -> Failure {
    invalid(
        "assignments",
        "manual replica assignment is not supported; the controller places replicas",
    )
}

fn positive(field: &str, number: i32) -> Result<u32, Failure> {
    match number {
        1.. => Ok(number.unsigned_abs()),
        _ => Err(invalid(field, format!("{number} is below 1"))),
    }
}

pub(crate) async fn create_topics(
    call: &Call,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let (context, mut results) = (context_for(call, request.timeout_ms), Vec::new());
    let count = request.topics.len();
    for topic in request.topics {
        let created = match new_topic(call, &topic) {
            _ if count > MAX_NEW_TOPICS => Err(invalid(
                "topics",
                format!("{count} entries; allowed: {MAX_NEW_TOPICS}"),
            )),
            Ok(new) if request.validate_only => call.core.check_create_topic(new, &context).await,
            Ok(new) => call.core.call(new, &context).await,
            Err(failure) => Err(failure),
        };
        let (code, message) = outcome(&created);
        let result = created
            .ok()
            .and_then(|created| created.topic)
            .map(|topic| described(call, topic));
        results.push(
            result
                .unwrap_or_default()
                .with_name(topic.name)
                .with_error_code(code)
                .with_error_message(message),
        );
    }
    CreateTopicsResponse::default().with_topics(results)
}

fn new_topic(call: &Call, topic: &CreatableTopic) -> Result<v1::CreateTopicRequest, Failure> {
    if !topic.assignments.is_empty() {
        return Err(manual_assignment());
    }
    let settings = settings::of_new_topic(&call.core, &topic.configs)?;
    Ok(v1::CreateTopicRequest {
        name: topic.name.to_string(),
        partitions: match topic.num_partitions {
            -1 => call.core.node.settings.get(keys::KAFKA_DEFAULT_PARTITIONS) as u32,
            given => positive("partitions", given)?,
        },
        replication: match topic.replication_factor {
            -1 => 0,
            given => positive("replication", given.into())?,
        },
        settings: settings.into_iter().collect(),
    })
}

fn described(call: &Call, topic: v1::Topic) -> CreatableTopicResult {
    CreatableTopicResult::default()
        .with_num_partitions(i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX))
        .with_replication_factor(i16::try_from(topic.replication).unwrap_or(i16::MAX))
        .with_configs(Some(settings::of_created(&call.core, &topic)))
}

pub(crate) async fn delete_topics(
    call: &Call,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let (context, mut results) = (context_for(call, request.timeout_ms), Vec::new());
    for name in request.topic_names {
        let delete = v1::DeleteTopicRequest {
            name: name.to_string(),
        };
        let (code, message) = outcome(&call.core.call(delete, &context).await);
        results.push(
            DeletableTopicResult::default()
                .with_name(Some(name))
                .with_error_code(code)
                .with_error_message(message),
        );
    }
    DeleteTopicsResponse::default().with_responses(results)
}

pub(crate) async fn create_partitions(
    call: &Call,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let (context, mut results) = (context_for(call, request.timeout_ms), Vec::new());
    for topic in request.topics {
        let added = async {
            let add = v1::AddPartitionsRequest {
                topic: topic.name.to_string(),
                total: new_total(&topic)?,
                dry_run: request.validate_only,
            };
            call.core.call(add, &context).await
        };
        let (code, message) = outcome(&added.await);
        results.push(
            CreatePartitionsTopicResult::default()
                .with_name(topic.name)
                .with_error_code(code)
                .with_error_message(message),
        );
    }
    CreatePartitionsResponse::default().with_results(results)
}

fn new_total(topic: &CreatePartitionsTopic) -> Result<u32, Failure> {
    match topic.assignments.as_deref() {
        None | Some([]) => positive("partitions", topic.count),
        Some(_) => Err(manual_assignment()),
    }
}

pub(crate) async fn delete_records(
    call: &Call,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let (context, mut topics) = (context_for(call, request.timeout_ms), Vec::new());
    for topic in request.topics {
        let mut partitions = Vec::new();
        for partition in &topic.partitions {
            let (start, code) = match trim(call, &topic.name, partition, &context).await {
                Ok(trimmed) => (trimmed.start_offset.cast_signed(), 0),
                Err(failure) => (-1, errors::code(&failure)),
            };
            let result = DeleteRecordsPartitionResult::default()
                .with_partition_index(partition.partition_index);
            partitions.push(result.with_low_watermark(start).with_error_code(code));
        }
        topics.push(
            DeleteRecordsTopicResult::default()
                .with_name(topic.name)
                .with_partitions(partitions),
        );
    }
    DeleteRecordsResponse::default().with_topics(topics)
}

async fn trim(
    call: &Call,
    topic: &str,
    partition: &DeleteRecordsPartition,
    context: &CallContext,
) -> Result<v1::TrimPartitionResponse, Failure> {
    if is_internal(topic) {
        return Err(Failure::topic_not_found(topic));
    }
    let before = match partition.offset {
        // The high watermark.
        -1 => At::Last(0),
        offset @ 0.. => At::Offset(offset.unsigned_abs()),
        offset => {
            return Err(Failure::new(
                Reason::OffsetOutOfRange,
                format!("offset {offset} is negative"),
            ));
        }
    };
    let request = v1::TrimPartitionRequest {
        topic: topic.to_owned(),
        partition: partition.partition_index.cast_unsigned(),
        before: Some(v1::Position { at: Some(before) }),
        dry_run: false,
    };
    call.core.call(request, context).await
}
