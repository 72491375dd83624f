//! DeleteRecords, and the deadline of admin requests.

use crate::{
    controller::is_internal,
    failure::{Failure, Reason, Subreason},
    listener::kafka::{Call, errors},
    request::CallContext,
};
use imprint_proto::v1::{self, position::At};
use kafka_protocol::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse,
    delete_records_request::DeleteRecordsPartition,
    delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult},
};
use std::time::Duration;

/// In Kafka a short timeout, or none, only means not to wait. Here it would cancel the change, so it is raised.
pub(super) fn context_for(call: &Call, timeout_ms: i32) -> CallContext {
    let timeout_ms = timeout_ms.clamp(10_000, 300_000).unsigned_abs();
    call.context_for(Duration::from_millis(timeout_ms.into()))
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
                Err(failure) => {
                    // The response has no room for the message.
                    if failure.subreason() == Some(Subreason::TopicProtected)
                        && call.server().may_warn()
                    {
                        tracing::warn!(peer = %call.connection.peer, "DeleteRecords failed: {}", failure.message);
                    }
                    (-1, errors::code(&failure))
                }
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
