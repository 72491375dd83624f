//! Produce and InitProducerId.
//!
//! Every `acks` value takes the same write path: a batch is acknowledged when a majority has synced it.

use super::{
    Call,
    call::millis,
    cut_off, errors,
    leaders::{Hints, endpoint},
    partitions::broker_id,
    produce_transaction::Participants,
    throttle,
    topic_ids::TopicRef,
    transactions,
};
use crate::{access::Right, failure::Failure, request::CallContext};
use imprint_node_core::{Found, Pipeline, Submission, access::Direction};
use imprint_proto::{kafka::MAX_REPORTED_RECORDS, v1};
use kafka_protocol::{
    ResponseError,
    messages::{
        InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse, ProducerId,
        produce_request::{PartitionProduceData, TopicProduceData},
        produce_response::{
            BatchIndexAndErrorMessage, NodeEndpoint, PartitionProduceResponse, TopicProduceResponse,
        },
    },
};

/// The first versions with leader hints, with TRANSACTION_ABORTABLE, and with topic ids.
const LEADER_HINTS: i16 = 10;
const ABORTABLE: i16 = 11;
const TOPIC_IDS: i16 = 13;

/// Kafka's words. The errors of the records have the limits.
const INVALID_TIMESTAMPS: &str = "One or more records have been rejected due to invalid timestamp";
/// Where a record batch states its highest timestamp.
const MAX_TIMESTAMP_AT: usize = 35;

/// A request whose batches are proposed or refused. It holds no slice of the request's buffer.
pub(super) struct Submitted {
    pub acks: i16,
    topics: Vec<(TopicRef, Vec<Partition>)>,
}

struct Partition {
    response: PartitionProduceResponse,
    in_flight: Option<InFlight>,
}

struct InFlight {
    /// `None` if the lookup failed.
    found: Option<Found>,
    batch: Submission,
    /// Kafka reports it as the append time of a retry.
    max_timestamp_ms: i64,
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
    let participants = match &request.transactional_id {
        Some(id) => Box::pin(Participants::of(call, pipeline, id, &request, &context)).await,
        None => Participants::default(),
    };
    let mut topics = Vec::with_capacity(request.topic_data.len());
    let mut reportable = MAX_REPORTED_RECORDS;
    for topic in request.topic_data {
        let mut partitions = Vec::with_capacity(topic.partition_data.len());
        let named = topic_of(call, &topic);
        for data in topic.partition_data {
            let mut response = PartitionProduceResponse::default()
                .with_index(data.index)
                .with_base_offset(-1);
            let mut in_flight = if matches!(request.acks, -1..=1) {
                let proposed = propose(call, pipeline, &named, data, &participants, &context).await;
                proposed
                    .inspect_err(|failure| fail(call, &named, &mut response, failure))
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
        topics.push((named, partitions));
    }
    Submitted {
        acks: request.acks,
        topics,
    }
}

pub(super) fn topic_of(call: &Call, topic: &TopicProduceData) -> TopicRef {
    TopicRef::new(call.version >= TOPIC_IDS, &topic.name, topic.topic_id)
}

async fn propose(
    call: &Call,
    pipeline: &mut Pipeline,
    topic: &TopicRef,
    data: PartitionProduceData,
    participants: &Participants,
    context: &CallContext,
) -> Result<InFlight, Failure> {
    let (index, records) = (data.index, data.records.unwrap_or_default());
    let found = topic.partition(call, Right::Write, index, context).await;
    let checked = found.as_ref().map_err(Failure::clone);
    let checked = checked.and_then(|found| Ok((found, participants.check(found)?)));
    let batch = match checked {
        Ok((found, confirmation)) => {
            pipeline
                .submit(topic.as_bytes(), found, &records, confirmation, context)
                .await?
        }
        Err(failure) if errors::error(&failure).is_retriable() => {
            pipeline.refuse(topic.as_bytes(), index as u32, &records, failure)
        }
        Err(failure) => return Err(failure),
    };
    let stated = records
        .get(MAX_TIMESTAMP_AT..)
        .and_then(<[u8]>::first_chunk);
    Ok(InFlight {
        found: found.ok(),
        batch,
        max_timestamp_ms: stated.copied().map_or(-1, i64::from_be_bytes),
    })
}

fn fail(call: &Call, topic: &TopicRef, response: &mut PartitionProduceResponse, failure: &Failure) {
    tracing::debug!(client = ?call.client_id, %failure, "a Kafka batch failed");
    call.core.metrics().error(failure.reason_name());
    response.error_code = match topic.is_unknown_id(failure) {
        true => ResponseError::UnknownTopicId.code(),
        false => transactions::abortable(errors::code(failure), call, ABORTABLE),
    };
    response.error_message = errors::message(failure);
}

impl Submitted {
    /// Waits for the outcomes.
    pub async fn response(self, call: &Call) -> ProduceResponse {
        let (mut response, mut hints) = (ProduceResponse::default(), Hints::default());
        for (named, partitions) in self.topics {
            let mut topic = TopicProduceResponse::default();
            (topic.name, topic.topic_id) = named.fields();
            for partition in partitions {
                let partition = partition.finish(call, &named, &mut hints).await;
                topic.partition_responses.push(partition);
            }
            response.responses.push(topic);
        }
        let endpoints = hints
            .brokers()
            .map(|broker| endpoint!(NodeEndpoint, node_id, broker));
        response.node_endpoints = endpoints.collect();
        response.throttle_time_ms = throttle::pause_ms(call, Direction::Write);
        response
    }
}

impl Partition {
    async fn finish(
        self,
        call: &Call,
        topic: &TopicRef,
        hints: &mut Hints,
    ) -> PartitionProduceResponse {
        let mut response = self.response;
        let Some(InFlight {
            found,
            batch,
            max_timestamp_ms,
        }) = self.in_flight
        else {
            return response;
        };
        match batch.outcome.await {
            Ok(stored) => {
                response.base_offset = stored.base_offset as i64;
                if batch.log_append_time {
                    response.log_append_time_ms = (stored.timestamp_us / 1000) as i64;
                } else if stored.duplicate {
                    response.log_append_time_ms = max_timestamp_ms;
                }
            }
            Err(failure) => fail(call, topic, &mut response, &failure),
        }
        for index in batch.refused_records {
            let record = BatchIndexAndErrorMessage::default()
                .with_batch_index(index as i32)
                .with_batch_index_error_message(response.error_message.clone());
            response.record_errors.push(record);
        }
        if !response.record_errors.is_empty()
            && response.error_code == ResponseError::InvalidTimestamp.code()
        {
            response.error_message = Some(INVALID_TIMESTAMPS.into());
        }
        if call.version >= LEADER_HINTS
            && let Some(error) = ResponseError::try_from_code(response.error_code)
            && let Some(leader) = found
                .as_ref()
                .and_then(|found| hints.add(call, found, error))
        {
            response.current_leader.leader_id = broker_id(leader.node);
            response.current_leader.leader_epoch = leader.epoch;
        }
        let replica = found.and_then(|found| call.core.node.replica(found.group()));
        response.with_log_start_offset(replica.map_or(-1, |replica| replica.offsets().start as i64))
    }
}

pub(super) async fn init_producer_id(
    call: &Call,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let response = InitProducerIdResponse::default().with_producer_epoch(-1);
    if cut_off::sends_producer_away(call) {
        // A transactional producer must look its coordinator up again, or it would come back here.
        return response.with_error_code(match request.transactional_id {
            Some(_) => ResponseError::CoordinatorNotAvailable.code(),
            None => ResponseError::CoordinatorLoadInProgress.code(),
        });
    }
    if let Some(id) = &request.transactional_id {
        return super::transactions::init(call, id, &request).await;
    }
    let (core, context) = (&call.core, call.context());
    let granted = async {
        core.node.access.authorize_idempotence(&context)?;
        core.call(v1::InitProducerRequest::default(), &context)
            .await
    };
    match granted.await {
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
