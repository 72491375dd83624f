//! ElectLeaders.

use super::{audit, context_for, outcome, user_partition};
use crate::{
    access::{Resource, Right},
    failure::Failure,
    listener::kafka::{Call, errors},
};
use imprint_node_core::all_partitions;
use kafka_protocol::{
    ResponseError,
    messages::{
        ElectLeadersRequest, ElectLeadersResponse, TopicName,
        elect_leaders_response::{PartitionResult, ReplicaElectionResult},
    },
    protocol::StrBytes,
};
use std::collections::BTreeMap;

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// An error code and message, by topic and partition.
type Results = BTreeMap<TopicName, BTreeMap<i32, (i16, Option<StrBytes>)>>;

pub(crate) async fn elect_leaders(
    call: &Call,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let elected = elect(call, &request).await;
    let (code, message) = outcome(&elected);
    let results = elected.unwrap_or_else(|_| {
        let mut results = Results::new();
        for (topic, index) in named(&request) {
            let partitions = results.entry(topic.clone()).or_default();
            partitions.insert(index, (code, message.clone()));
        }
        results
    });
    let topics = results.into_iter().map(|(topic, partitions)| {
        let partitions = partitions.into_iter().map(|(index, (code, message))| {
            PartitionResult::default()
                .with_partition_id(index)
                .with_error_code(code)
                .with_error_message(message)
        });
        ReplicaElectionResult::default()
            .with_topic(topic)
            .with_partition_result(partitions.collect())
    });
    ElectLeadersResponse::default()
        .with_error_code(if call.version >= 1 { code } else { 0 })
        .with_replica_election_results(topics.collect())
}

fn named(request: &ElectLeadersRequest) -> impl Iterator<Item = (&TopicName, i32)> {
    let topics = request.topic_partitions.iter().flatten();
    topics.flat_map(|topic| topic.partitions.iter().map(|index| (&topic.topic, *index)))
}

async fn elect(call: &Call, request: &ElectLeadersRequest) -> Result<Results, Failure> {
    call.require(Right::Alter, Resource::Cluster)?;
    let (kind, unavailable) = match request.election_type {
        PREFERRED => ("preferred", ResponseError::PreferredLeaderNotAvailable),
        UNCLEAN => ("unclean", ResponseError::EligibleLeadersNotAvailable),
        other => {
            return Err(Failure::invalid(
                "election_type",
                format!("{other} is not 0 or 1"),
            ));
        }
    };
    let context = context_for(call, request.timeout_ms);
    let state = call.core.membership.current_state(&context).await?;
    let (mut results, mut partitions) = (Results::new(), Vec::new());
    let is_all = request.topic_partitions.is_none();
    for topic in state.topics.values().filter(|t| is_all && !t.is_internal()) {
        results.insert(TopicName(topic.name.clone().into()), BTreeMap::new());
        partitions.extend(all_partitions(topic));
    }
    for (topic, index) in named(request) {
        let found = user_partition(&state, topic, index);
        let known = results.entry(topic.clone()).or_default();
        if known.insert(index, outcome(&found)).is_none() {
            partitions.extend(found);
        }
    }
    let names = partitions.iter();
    let names = names.map(|found| format!("{}/{}", found.topic.name, found.index));
    let names = match is_all {
        true => "all partitions".to_owned(),
        false => Vec::from_iter(names).join(" "),
    };
    let action = audit(call, format!("ElectLeaders {kind} {names}"))?;
    let operations = &call.core.operations;
    let elected = match request.election_type {
        // An election for all partitions is routine in Kafka, and pinning them would end leader balance.
        PREFERRED => Box::pin(operations.elect_preferred(&partitions, !is_all, &context)).await,
        _ => Ok(Box::pin(operations.elect_unclean(&partitions, &context)).await),
    };
    let first_failure = elected.iter().flatten().find_map(|one| one.as_ref().err());
    action.ended(elected.as_ref().err().or(first_failure));
    for (found, elected) in partitions.iter().zip(elected?) {
        let result = match elected {
            Ok(true) => (0, None),
            Ok(false) if is_all => continue,
            Ok(false) => (ResponseError::ElectionNotNeeded.code(), None),
            Err(failure) => (unavailable.code(), errors::message(&failure)),
        };
        let topic = results.entry(TopicName(found.topic.name.clone().into()));
        topic.or_default().insert(found.index.cast_signed(), result);
    }
    Ok(results)
}
