//! Kafka's transaction APIs. The rules are in [`crate::transactions`]; this module translates.

use super::{Call, errors, groups, partitions::Named};
use crate::{
    access::{Resource, Right},
    consumer_groups::{
        classic::{ClassicCommit, ClassicOffset},
        pending::AnyCommit,
    },
    controller::is_internal,
    failure::{Failure, Reason, Subreason},
    request::CallContext,
    support::{btree, pattern::Pattern},
    transactions::{Action, End, Init, ProducerEpoch},
};
use imprint_node_core::{
    Hosted,
    coordinator::{OffsetResults, fail_together},
    transactions::Transactions,
};
use imprint_proto::v1::{self, TransactionState};
use imprint_raft::planted::Bug;
use kafka_protocol::{
    ResponseError as Kafka,
    messages::{
        AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
        AddPartitionsToTxnResponse, DescribeProducersRequest, DescribeProducersResponse,
        DescribeTransactionsRequest, DescribeTransactionsResponse, EndTxnRequest, EndTxnResponse,
        InitProducerIdRequest, InitProducerIdResponse, ListTransactionsRequest,
        ListTransactionsResponse, ProducerId, TopicName, TransactionalId, TxnOffsetCommitRequest,
        TxnOffsetCommitResponse,
        add_partitions_to_txn_response::{
            AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
        },
        describe_producers_response::{PartitionResponse, ProducerState, TopicResponse},
        describe_transactions_response::{self, TopicData},
        list_transactions_response,
        txn_offset_commit_response::{
            TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
        },
    },
};
use std::collections::{BTreeMap, BTreeSet};

/// The first version of EndTxn and TxnOffsetCommit that means transaction version 2.
const TRANSACTION_VERSION_2: i16 = 5;

/// The most that one DescribeProducers reads to find timestamps.
const TIMESTAMP_READ_BYTES: u64 = 16 << 20;

const STATES: [(TransactionState, &str); 6] = [
    (TransactionState::Empty, "Empty"),
    (TransactionState::Open, "Ongoing"),
    (TransactionState::Committing, "PrepareCommit"),
    (TransactionState::Aborting, "PrepareAbort"),
    (TransactionState::Committed, "CompleteCommit"),
    (TransactionState::Aborted, "CompleteAbort"),
];

fn state_name(state: TransactionState) -> &'static str {
    STATES
        .iter()
        .find(|(known, _)| *known == state)
        .map_or("Unknown", |(_, name)| name)
}

/// `fenced_since` is the API's first version with PRODUCER_FENCED.
fn code(call: &Call, failure: &Failure, fenced_since: i16) -> i16 {
    // Its code is shared with other refusals, so the response does not tell.
    if failure.subreason() == Some(Subreason::TransactionLimit) {
        call.core.metrics().error(failure.reason_name());
    }
    match (failure.subreason(), failure.reason) {
        (Some(Subreason::ConcurrentTransaction), _) => Kafka::ConcurrentTransactions.code(),
        (_, Reason::ProducerFenced) if call.version >= fenced_since => Kafka::ProducerFenced.code(),
        _ => errors::coordinator_code(failure),
    }
}

/// From the API's version `since`, a write outside its transaction fails only that transaction, and not the producer.
pub(super) fn abortable(code: i16, call: &Call, since: i16) -> i16 {
    match code == Kafka::InvalidTxnState.code() && call.version >= since {
        true => Kafka::TransactionAbortable.code(),
        false => code,
    }
}

/// Negative values become ones that no producer has.
fn producer(id: ProducerId, epoch: i16) -> ProducerEpoch {
    ProducerEpoch {
        id: id.0.cast_unsigned(),
        epoch: epoch.cast_unsigned(),
    }
}

async fn act(call: &Call, id: &str, action: Action) -> Result<ProducerEpoch, Failure> {
    let transactions = call.transactions(Right::Write, id)?;
    Box::pin(transactions.act_locally(id, action, &call.context())).await
}

/// InitProducerId with a transactional id.
pub(super) async fn init(
    call: &Call,
    id: &str,
    request: &InitProducerIdRequest,
) -> InitProducerIdResponse {
    let response = InitProducerIdResponse::default().with_producer_epoch(-1);
    let Ok(timeout_ms) = call
        .core
        .transactions
        .check_timeout(request.transaction_timeout_ms.into())
    else {
        return response.with_error_code(Kafka::InvalidTransactionTimeout.code());
    };
    let producer =
        (request.producer_id.0 >= 0).then(|| producer(request.producer_id, request.producer_epoch));
    match act(
        call,
        id,
        Action::Init(Init {
            timeout_ms,
            token: 0,
            producer,
        }),
    )
    .await
    {
        Ok(granted) => response
            .with_producer_id(ProducerId(granted.id.cast_signed()))
            .with_producer_epoch(granted.epoch.cast_signed()),
        // FindCoordinator creates `@transactions`.
        Err(failure) if failure.subreason() == Some(Subreason::TransactionalIdNotFound) => {
            response.with_error_code(Kafka::NotCoordinator.code())
        }
        Err(failure) => response.with_error_code(code(call, &failure, 4)),
    }
}

pub(super) async fn add_partitions(
    call: &Call,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let (mut codes, others) = match add_all(call, &request).await {
        Ok(codes) => (codes.into_iter(), 0),
        Err(failure) => (Vec::new().into_iter(), code(call, &failure, 2)),
    };
    let topics = request.v3_and_below_topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|index| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(codes.next().unwrap_or(others))
        });
        AddPartitionsToTxnTopicResult::default()
            .with_results_by_partition(partitions.collect())
            .with_name(topic.name)
    });
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(topics.collect())
}

/// Adds all partitions, or none and returns a code for each.
async fn add_all(call: &Call, request: &AddPartitionsToTxnRequest) -> Result<Vec<i16>, Failure> {
    let id = request.v3_and_below_transactional_id.as_str();
    let transactions = call.transactions(Right::Write, id)?;
    let (context, mut names) = (call.context(), Vec::new());
    for topic in &request.v3_and_below_topics {
        names.extend(
            topic
                .partitions
                .iter()
                .map(|index| (bounded(&topic.name), index.cast_unsigned())),
        );
    }
    let results = transactions.find_participants(&names, &context).await?;
    let (mut found, mut codes) = (Vec::new(), Vec::new());
    for ((topic, _), result) in names.iter().zip(results) {
        let result = call.topic(Right::Write, topic).and(result);
        codes.push(
            result
                .as_ref()
                .err()
                .map_or(Kafka::OperationNotAttempted.code(), errors::code),
        );
        found.extend(result.ok());
    }
    if found.is_empty() || found.len() < names.len() {
        return Ok(codes);
    }
    let producer = producer(
        request.v3_and_below_producer_id,
        request.v3_and_below_producer_epoch,
    );
    act(
        call,
        id,
        Transactions::add_action(producer, &found, Some(call.connection.id)),
    )
    .await?;
    Ok(Vec::new())
}

/// Each partition's failure quotes its topic, so a name that is too long for any topic is cut.
fn bounded(topic: &str) -> &str {
    &topic[..topic.floor_char_boundary(256)]
}

pub(super) async fn add_offsets(
    call: &Call,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let (id, group) = (request.transactional_id.as_str(), request.group_id.as_str());
    let added = async {
        call.transactions(Right::Write, id)?;
        let (coordinator, context) = (call.group(Right::Read, group)?, call.context());
        let partition = coordinator.offsets_partition(group, &context).await?;
        let producer = producer(request.producer_id, request.producer_epoch);
        let add = Transactions::add_action(producer, &[partition], Some(call.connection.id));
        act(call, id, add).await
    };
    let failure = added.await.err();
    AddOffsetsToTxnResponse::default()
        .with_error_code(failure.map_or(0, |failure| code(call, &failure, 2)))
}

pub(super) async fn end(call: &Call, request: EndTxnRequest) -> EndTxnResponse {
    let raises_epoch = call.version >= TRANSACTION_VERSION_2 && !Bug::EndKeepsEpoch.is_planted();
    let end = End {
        producer: producer(request.producer_id, request.producer_epoch),
        commit: request.committed,
        kafka_connection: (!raises_epoch).then_some(call.connection.id),
    };
    let response = EndTxnResponse::default();
    let failure = match act(call, &request.transactional_id, Action::End(end)).await {
        Ok(next) => {
            return response
                .with_producer_id(ProducerId(next.id.cast_signed()))
                .with_producer_epoch(next.epoch.cast_signed());
        }
        Err(failure) => failure,
    };
    if failure.reason == Reason::Stale {
        // If the request was not late after all, the client repeats it on a new connection.
        call.disconnect();
    }
    response.with_error_code(match failure.subreason() {
        // A restored Flink job commits its last transactions again. If the id is gone, it continues after this code, but fails
        // for ever on Kafka's INVALID_PRODUCER_ID_MAPPING. An abort gets Kafka's code, after which librdkafka takes the id anew.
        Some(Subreason::TransactionalIdNotFound) if request.committed => {
            Kafka::InvalidTxnState.code()
        }
        Some(Subreason::TransactionAborted) if raises_epoch => Kafka::InvalidTxnState.code(),
        _ => code(call, &failure, 2),
    })
}

pub(super) async fn commit_offsets(
    call: &Call,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let (mut topics, mut offsets) = (Vec::new(), Vec::new());
    let may_write = call.transactions(Right::Write, &request.transactional_id);
    let may_commit = may_write
        .and_then(|_| call.group(Right::Read, &request.group_id))
        .map(drop);
    for topic in &request.topics {
        let allowed = may_commit
            .clone()
            .and_then(|()| call.topic(Right::Read, &topic.name).map(drop));
        let mut result = TxnOffsetCommitResponseTopic::default().with_name(topic.name.clone());
        for partition in &topic.partitions {
            let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
            let code = match &allowed {
                Err(failure) => errors::code(failure),
                Ok(()) => {
                    let offset = ClassicOffset::new(
                        partition.partition_index.cast_unsigned(),
                        partition.committed_offset,
                        partition.committed_leader_epoch,
                        metadata,
                    );
                    offsets.push((bounded(&topic.name), offset));
                    0
                }
            };
            result.partitions.push(
                TxnOffsetCommitResponsePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(code),
            );
        }
        topics.push(result);
    }
    let results = stage(call, &request, offsets).await;
    let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    for (at, partition) in partitions.filter(|one| one.error_code == 0).enumerate() {
        partition.error_code = groups::commit_code(&results, at, |failure| {
            abortable(groups::error_code(failure), call, 4)
        });
    }
    TxnOffsetCommitResponse::default().with_topics(topics)
}

/// Offsets of unknown partitions fail alone, and the rest together.
async fn stage(
    call: &Call,
    request: &TxnOffsetCommitRequest,
    offsets: Vec<(&str, ClassicOffset)>,
) -> Result<OffsetResults, Failure> {
    let (context, group) = (call.context(), request.group_id.as_str());
    let transactions = call.transactions(Right::Write, &request.transactional_id)?;
    let coordinator = call.group(Right::Read, group)?;
    let partition = coordinator.offsets_partition(group, &context).await?;
    let (topics, mut results) = coordinator.resolve_offsets(offsets, &context).await?;
    if !topics.is_empty() {
        let member = groups::identity(
            &request.member_id,
            request.group_instance_id.as_deref(),
            request.generation_id_or_member_epoch,
        );
        let commit = AnyCommit::Classic(ClassicCommit {
            group: group.to_owned(),
            member,
            topics,
        });
        let producer = producer(request.producer_id, request.producer_epoch);
        if call.version >= TRANSACTION_VERSION_2 {
            let (id, partitions) = (&request.transactional_id, std::slice::from_ref(&partition));
            transactions
                .add_for_write(id, producer, partitions, &context)
                .await?;
        }
        let staged = transactions.stage_offsets(&partition, producer, commit, &context);
        if let Err(failure) = staged.await {
            fail_together(&mut results, &failure);
        }
    }
    Ok(results)
}

pub(super) async fn list(
    call: &Call,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let (context, mut response) = (call.context(), ListTransactionsResponse::default());
    let pattern = request
        .transactional_id_pattern
        .as_deref()
        .filter(|pattern| !pattern.is_empty());
    let Ok(pattern) = pattern.map(Pattern::new).transpose() else {
        return response.with_error_code(Kafka::InvalidRegularExpression.code());
    };
    let Ok(all) = call.core.transactions.list_local(&context).await else {
        return response.with_error_code(Kafka::CoordinatorLoadInProgress.code());
    };
    let states = btree::set(request.state_filters.iter().map(|state| state.as_str()));
    let producers = btree::set(request.producer_id_filters.iter().map(|id| id.0));
    let now_us = call.core.parts.clock.now_micros();
    let is_old_enough = |one: &v1::TransactionDescription| match (
        u64::try_from(request.duration_filter),
        one.opened_at_us,
    ) {
        (Err(_), _) => true,
        (Ok(longer_than_ms), Some(opened_us)) => {
            now_us.saturating_sub(opened_us) / 1000 > longer_than_ms
        }
        // Kafka takes an id that has begun no transaction for the oldest.
        (Ok(_), None) => one.state() == TransactionState::Empty,
    };
    for one in all {
        tokio::task::consume_budget().await;
        let (state, producer_id) = (state_name(one.state()), one.producer_id.cast_signed());
        let is_wanted = (states.is_empty() || states.contains(state))
            && (producers.is_empty() || producers.contains(&producer_id))
            && is_old_enough(&one)
            && pattern
                .as_ref()
                .is_none_or(|pattern| pattern.matches(&one.transactional_id));
        if is_wanted && call.sees(Resource::TransactionalId(&one.transactional_id)) {
            let listed = list_transactions_response::TransactionState::default()
                .with_transactional_id(TransactionalId(one.transactional_id.into()))
                .with_producer_id(ProducerId(producer_id))
                .with_transaction_state(state.into());
            response.transaction_states.push(listed);
        }
    }
    let unknown = request
        .state_filters
        .iter()
        .filter(|given| STATES.iter().all(|(_, name)| *name != given.as_str()));
    response.with_unknown_state_filters(unknown.cloned().collect())
}

pub(super) async fn describe(
    call: &Call,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let (context, mut response) = (call.context(), DescribeTransactionsResponse::default());
    for id in btree::set(request.transactional_ids) {
        let found = async {
            call.transactions(Right::Describe, &id)?
                .describe(&id, &context)
                .await
        };
        let state = match found.await {
            Ok(found) => described(found),
            Err(failure) => describe_transactions_response::TransactionState::default()
                .with_error_code(match failure.subreason() {
                    Some(Subreason::TransactionalIdNotFound) => {
                        Kafka::TransactionalIdNotFound.code()
                    }
                    _ => errors::coordinator_code(&failure),
                }),
        };
        response
            .transaction_states
            .push(state.with_transactional_id(id));
    }
    response
}

fn described(one: v1::TransactionDescription) -> describe_transactions_response::TransactionState {
    let mut topics: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for named in one
        .partitions
        .iter()
        .filter(|named| !is_internal(&named.topic))
    {
        topics
            .entry(named.topic.clone())
            .or_default()
            .push(named.partition.cast_signed());
    }
    let topics = topics.into_iter().map(|(name, partitions)| {
        TopicData::default()
            .with_topic(TopicName(name.into()))
            .with_partitions(partitions)
    });
    describe_transactions_response::TransactionState::default()
        .with_transaction_state(state_name(one.state()).into())
        .with_transaction_timeout_ms(one.timeout_ms.cast_signed())
        .with_transaction_start_time_ms(one.opened_at_us.map_or(-1, |us| (us / 1000).cast_signed()))
        .with_producer_id(ProducerId(one.producer_id.cast_signed()))
        .with_producer_epoch(one.epoch as i16)
        .with_topics(topics.collect())
}

pub(super) async fn describe_producers(
    call: &Call,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    // Repetitions are dropped, so that a small request cannot cause a huge response.
    let mut wanted: BTreeMap<TopicName, BTreeSet<i32>> = BTreeMap::new();
    for topic in request.topics {
        wanted
            .entry(topic.name)
            .or_default()
            .extend(topic.partition_indexes);
    }
    let (context, mut response) = (call.context(), DescribeProducersResponse::default());
    let mut allowance = TIMESTAMP_READ_BYTES;
    for (name, indexes) in wanted {
        let mut partitions = Vec::new();
        for index in indexes {
            let partition = PartitionResponse::default().with_partition_index(index);
            let named = Named {
                topic: &name,
                index,
            };
            partitions.push(match named.replica(call, Right::Read, -1, &context).await {
                Ok(hosted) => partition.with_active_producers(
                    producers(call, &hosted, &mut allowance, &context).await,
                ),
                Err(error) => partition.with_error_code(error.code()),
            });
        }
        response.topics.push(
            TopicResponse::default()
                .with_name(name)
                .with_partitions(partitions),
        );
    }
    response
}

/// The producer table has only the time of the append, so a producer's last timestamp is read from its batch where possible.
async fn producers(
    call: &Call,
    hosted: &Hosted,
    allowance: &mut u64,
    context: &CallContext,
) -> Vec<ProducerState> {
    let (core, mut producers) = (&call.core, Vec::new());
    for state in hosted.replica.producer_states() {
        let read = core.batch_timestamp(hosted, state.last_batch_offset, allowance, context);
        let timestamp = read
            .await
            .unwrap_or((state.last_stamp_us / 1000).cast_signed());
        producers.push(producer_state(&state).with_last_timestamp(timestamp));
    }
    producers
}

fn producer_state(state: &imprint_raft::journal::ProducerState) -> ProducerState {
    ProducerState::default()
        .with_producer_id(ProducerId(state.producer_id.cast_signed()))
        .with_producer_epoch(state.epoch.into())
        .with_last_sequence(state.last_sequence.map_or(-1, u32::cast_signed))
        .with_coordinator_epoch(state.coordinator_term.map_or(-1, super::partitions::epoch))
        .with_current_txn_start_offset(state.transaction_start.map_or(-1, u64::cast_signed))
}
