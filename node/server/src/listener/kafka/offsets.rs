//! ListOffsets and OffsetForLeaderEpoch. Only a confirmed leader answers consumers, so that the end of a log never moves back.

use super::{
    Call, errors,
    fetch::isolation,
    partitions::{Epochs, Named},
};
use crate::{access::Right, failure::Failure, request::CallContext};
use futures_util::{FutureExt, StreamExt, stream};
use imprint_node_core::{Hosted, Located, Lookup};
use imprint_raft::planted::Bug;
use kafka_protocol::{
    ResponseError,
    messages::{
        ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
        OffsetForLeaderEpochResponse,
        list_offsets_request::ListOffsetsPartition,
        list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
        offset_for_leader_epoch_request::OffsetForLeaderPartition,
        offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult},
    },
};
use tokio::sync::Semaphore;

/// Timestamps with a special meaning.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// The replica id with which a tool asks any replica for its own offsets.
const DEBUGGING_REPLICA: i32 = -2;

/// Each costs a round trip, to confirm its leader.
const PARTITIONS_AT_A_TIME: usize = 256;
/// Each may read the disk.
const LOOKUPS_AT_A_TIME: usize = 32;

/// Answers the partitions of all topics concurrently. `answer` gets the topic's position.
async fn answer_all<P, F: Future>(
    topics: Vec<Vec<P>>,
    answer: impl Fn(usize, P) -> F,
) -> Vec<Vec<F::Output>> {
    let (mut all, mut answers) = (Vec::new(), Vec::new());
    for (at, partitions) in topics.into_iter().enumerate() {
        answers.push(Vec::with_capacity(partitions.len()));
        all.extend(partitions.into_iter().map(|wanted| (at, wanted)));
    }
    let asks = stream::iter(all).map(|(at, wanted)| answer(at, wanted).map(move |it| (at, it)));
    let mut answered = asks.buffered(PARTITIONS_AT_A_TIME);
    while let Some((at, answer)) = answered.next().await {
        answers[at].push(answer);
    }
    answers
}

pub(super) async fn list(call: &Call, mut request: ListOffsetsRequest) -> ListOffsetsResponse {
    let (context, lookups) = (call.context(), Semaphore::new(LOOKUPS_AT_A_TIME));
    let topics = std::mem::take(&mut request.topics).into_iter();
    let (names, wanted): (Vec<_>, _) = topics.map(|it| (it.name, it.partitions)).unzip();
    let answer =
        |at: usize, wanted| list_one(call, &names[at], wanted, &request, &lookups, &context);
    let answers = answer_all(wanted, answer).await;
    let topics = names.into_iter().zip(answers).map(|(name, partitions)| {
        ListOffsetsTopicResponse::default()
            .with_name(name)
            .with_partitions(partitions)
    });
    ListOffsetsResponse::default().with_topics(topics.collect())
}

async fn list_one(
    call: &Call,
    topic: &str,
    wanted: ListOffsetsPartition,
    request: &ListOffsetsRequest,
    lookups: &Semaphore,
    context: &CallContext,
) -> ListOffsetsPartitionResponse {
    let response =
        ListOffsetsPartitionResponse::default().with_partition_index(wanted.partition_index);
    match locate(call, topic, &wanted, request, lookups, context).await {
        Ok(Some((found, epochs))) => {
            let term = found.term.filter(|_| call.version >= 4);
            response
                .with_offset(found.offset as i64)
                .with_timestamp(found.timestamp_ms.unwrap_or(-1))
                .with_leader_epoch(term.map_or(-1, |term| epochs.of_term(term)))
        }
        Ok(None) => response,
        Err(ResponseError::OffsetNotAvailable) if call.version < 5 => {
            response.with_error_code(ResponseError::LeaderNotAvailable.code())
        }
        Err(error) => response.with_error_code(error.code()),
    }
}

async fn locate(
    call: &Call,
    topic: &str,
    wanted: &ListOffsetsPartition,
    request: &ListOffsetsRequest,
    lookups: &Semaphore,
    context: &CallContext,
) -> Result<Option<(Located, Epochs)>, ResponseError> {
    let named = Named {
        topic,
        index: wanted.partition_index,
    };
    let epoch = wanted.current_leader_epoch;
    let hosted = match request.replica_id.0 {
        DEBUGGING_REPLICA => named.replica(call, Right::Describe, epoch, context).await?,
        _ => confirmed_leader(call, named, epoch, context).await?,
    };
    let lookup = match wanted.timestamp {
        LATEST => Lookup::End,
        EARLIEST => Lookup::Start,
        MAX_TIMESTAMP if call.version >= 7 => Lookup::Newest,
        EARLIEST_LOCAL if call.version >= 8 => Lookup::LocalStart,
        LATEST_TIERED if call.version >= 9 => Lookup::LastUploaded,
        time @ 0.. => Lookup::AtOrAfter(time),
        _ => return Err(ResponseError::UnsupportedVersion),
    };
    let _turn = lookups.acquire().await;
    let found = call
        .core
        .locate(&hosted, lookup, isolation(request.isolation_level), context)
        .await
        .map_err(|failure| lookup_error(&failure))?;
    Ok(found.map(|found| (found, Epochs::of(&call.core, &hosted.found))))
}

/// A lookup that took too long, or was overtaken by a trim, should be retried.
fn lookup_error(failure: &Failure) -> ResponseError {
    match errors::error(failure) {
        ResponseError::RequestTimedOut | ResponseError::OffsetOutOfRange => {
            ResponseError::OffsetNotAvailable
        }
        other => other,
    }
}

async fn confirmed_leader(
    call: &Call,
    named: Named<'_>,
    known_epoch: i32,
    context: &CallContext,
) -> Result<Hosted, ResponseError> {
    let hosted = named
        .replica(call, Right::Describe, known_epoch, context)
        .await?;
    if !hosted.replica.is_leader() {
        return Err(ResponseError::NotLeaderOrFollower);
    }
    hosted
        .confirm_leadership(context)
        .await
        .map_err(|failure| lookup_error(&failure))?;
    Ok(hosted)
}

pub(super) async fn for_leader_epoch(
    call: &Call,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let (context, topics) = (call.context(), request.topics.into_iter());
    let (names, wanted): (Vec<_>, _) = topics.map(|it| (it.topic, it.partitions)).unzip();
    let answer = |at: usize, wanted| end_of_epoch(call, &names[at], wanted, &context);
    let answers = answer_all(wanted, answer).await;
    let topics = names.into_iter().zip(answers).map(|(name, partitions)| {
        OffsetForLeaderTopicResult::default()
            .with_topic(name)
            .with_partitions(partitions)
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}

async fn end_of_epoch(
    call: &Call,
    topic: &str,
    wanted: OffsetForLeaderPartition,
    context: &CallContext,
) -> EpochEndOffset {
    let response = EpochEndOffset::default().with_partition(wanted.partition);
    let named = Named {
        topic,
        index: wanted.partition,
    };
    let hosted = match confirmed_leader(call, named, wanted.current_leader_epoch, context).await {
        Ok(hosted) => hosted,
        Err(error) => return response.with_error_code(error.code()),
    };
    let (epochs, replica) = (Epochs::of(&call.core, &hosted.found), &hosted.replica);
    let Some(term) = epochs
        .term(wanted.leader_epoch)
        .filter(|term| *term <= replica.epoch())
    else {
        return response;
    };
    // An epoch of a mirror's source lasted for all that was copied.
    if let Some(mirror) = call
        .core
        .controller()
        .sections
        .mirrors
        .of(&hosted.found.topic)
        .filter(|_| term == 0 && wanted.leader_epoch > 0)
    {
        let promoted = mirror
            .partitions
            .get(hosted.found.index as usize)
            .filter(|_| mirror.is_promoted());
        let end = promoted.map_or(replica.offsets().commit, |partition| partition.promoted_end);
        return response
            .with_leader_epoch(wanted.leader_epoch)
            .with_end_offset(end as i64);
    }
    // No record has epoch 0. It comes from a commit that left the field unset, and shows no truncation.
    if wanted.leader_epoch == 0 {
        let end = replica.offsets().end;
        return response.with_leader_epoch(0).with_end_offset(end as i64);
    }
    let (_, end) = replica.end_of_epoch(term);
    let end = end.saturating_sub(Bug::EpochEndsEarly.is_planted().into());
    let start = replica.offsets().start;
    // Kafka knows the current epoch and those with retained records. One before all of them ends at the start of the log.
    let epoch = match term < replica.epoch() && end > start {
        true => epochs.of_term(hosted.term_at(end - 1)),
        false => wanted.leader_epoch,
    };
    response
        .with_leader_epoch(epoch)
        .with_end_offset(end.max(start) as i64)
}
