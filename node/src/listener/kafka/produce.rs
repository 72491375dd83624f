//! Produce and InitProducerId.
//!
//! Every `acks` value takes the same write path: a batch is acknowledged when a majority has synced it.

use super::{Call, call::millis, errors, partitions::Named, throttle};
use crate::{
    access::Right,
    core::{Pipeline, Submission, access::Direction},
    failure::Failure,
    request_context::CallContext,
};
use bytes::Bytes;
use imprint_proto::{ids::GroupId, kafka::MAX_REPORTED_RECORDS, v1};
use kafka_protocol::{
    ResponseError,
    messages::{
        InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse, ProducerId,
        TopicName,
        produce_response::{
            BatchIndexAndErrorMessage, PartitionProduceResponse, TopicProduceResponse,
        },
    },
};

/// A request whose batches are proposed or refused. It holds no slice of the request's buffer.
pub(super) struct Submitted {
    acks: i16,
    topics: Vec<(String, Vec<Partition>)>,
}

struct Partition {
    response: PartitionProduceResponse,
    in_flight: Option<InFlight>,
}

struct InFlight {
    /// `None` if the lookup failed.
    group: Option<GroupId>,
    batch: Submission,
}

/// Waits only for the byte budgets, and the socket is not read meanwhile: a refusal would disturb the producer's sequence.
pub(super) async fn submit(
    call: &Call,
    pipeline: &mut Pipeline,
    request: ProduceRequest,
) -> Submitted {
    let limits = call.core.limits();
    let context = call.context_for(
        millis(request.timeout_ms)
            .max(limits.default_deadline)
            .min(limits.max_deadline),
    );
    let mut topics = Vec::with_capacity(request.topic_data.len());
    let mut reportable = MAX_REPORTED_RECORDS;
    for topic in request.topic_data {
        let mut partitions = Vec::with_capacity(topic.partition_data.len());
        for data in topic.partition_data {
            let named = Named {
                topic: &topic.name,
                index: data.index,
            };
            let mut response = PartitionProduceResponse::default()
                .with_index(data.index)
                .with_base_offset(-1);
            let mut in_flight = if matches!(request.acks, -1..=1) {
                let proposed = propose(
                    call,
                    pipeline,
                    named,
                    data.records.unwrap_or_default(),
                    &context,
                )
                .await;
                proposed
                    .inspect_err(|failure| fail(call, &mut response, failure))
                    .ok()
            } else {
                response.error_code = ResponseError::InvalidRequiredAcks.code();
                None
            };
            if let Some(InFlight { batch, .. }) = &mut in_flight {
                batch.refused_records.truncate(reportable);
                batch.refused_records.shrink_to_fit();
                reportable -= batch.refused_records.len();
            }
            partitions.push(Partition {
                response,
                in_flight,
            });
            tokio::task::consume_budget().await;
        }
        topics.push((topic.name.to_string(), partitions));
    }
    Submitted {
        acks: request.acks,
        topics,
    }
}

async fn propose(
    call: &Call,
    pipeline: &mut Pipeline,
    named: Named<'_>,
    records: Bytes,
    context: &CallContext,
) -> Result<InFlight, Failure> {
    let (group, batch) = match named.find(call, Right::Write, context).await {
        Ok(found) => {
            let batch = pipeline.submit(&found, &records, context);
            (Some(found.group()), batch.await?)
        }
        Err(failure) if errors::error(&failure).is_retriable() => {
            let batch = pipeline.refuse(named.topic, named.index as u32, &records, failure);
            (None, batch)
        }
        Err(failure) => return Err(failure),
    };
    Ok(InFlight { group, batch })
}

fn fail(call: &Call, response: &mut PartitionProduceResponse, failure: &Failure) {
    tracing::debug!(client = ?call.client_id, %failure, "a Kafka batch failed");
    call.core.metrics().error(failure.reason_name());
    response.error_code = errors::code(failure);
    response.error_message = errors::message(failure);
}

impl Submitted {
    /// Waits for the outcomes. `acks=0` has no response; a failure closes the connection, so that the client refreshes its metadata.
    pub async fn response(self, call: &Call) -> Option<ProduceResponse> {
        let mut response = ProduceResponse::default();
        for (name, partitions) in self.topics {
            let mut topic = TopicProduceResponse::default().with_name(TopicName(name.into()));
            for partition in partitions {
                let partition = partition.finish(call).await;
                if self.acks == 0 && partition.error_code != 0 {
                    call.disconnect();
                }
                topic.partition_responses.push(partition);
            }
            response.responses.push(topic);
        }
        response.throttle_time_ms = throttle::pause_ms(call, Direction::Write);
        (self.acks != 0).then_some(response)
    }
}

impl Partition {
    async fn finish(self, call: &Call) -> PartitionProduceResponse {
        let mut response = self.response;
        let Some(InFlight { group, batch }) = self.in_flight else {
            return response;
        };
        match batch.outcome.await {
            Ok(stored) => {
                response.base_offset = stored.base_offset as i64;
                if batch.log_append_time {
                    response.log_append_time_ms = (stored.timestamp_us / 1000) as i64;
                }
            }
            Err(failure) => fail(call, &mut response, &failure),
        }
        for index in batch.refused_records {
            let record = BatchIndexAndErrorMessage::default()
                .with_batch_index(index as i32)
                .with_batch_index_error_message(response.error_message.clone());
            response.record_errors.push(record);
        }
        let replica = group.and_then(|group| call.core.node.replica(group));
        response.with_log_start_offset(replica.map_or(-1, |replica| replica.offsets().start as i64))
    }
}

pub(super) async fn init_producer_id(
    call: &Call,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let response = InitProducerIdResponse::default().with_producer_epoch(-1);
    if let Some(id) = &request.transactional_id {
        return super::transactions::init(call, id, &request).await;
    }
    match call
        .core
        .call(v1::InitProducerRequest::default(), &call.context())
        .await
    {
        Ok(granted) => response
            .with_producer_id(ProducerId(granted.producer_id as i64))
            .with_producer_epoch(granted.epoch as i16),
        // There is no coordinator to find, and clients simply retry this code.
        Err(failure) if errors::error(&failure).is_retriable() => {
            response.with_error_code(ResponseError::CoordinatorLoadInProgress.code())
        }
        Err(failure) => response.with_error_code(errors::code(&failure)),
    }
}
