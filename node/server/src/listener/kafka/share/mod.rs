//! ShareFetch and ShareAcknowledge (KIP-932): a share session in front of the core's queue calls.
//!
//! Both requests become one [`exchange`], in which ShareAcknowledge fetches nothing. Only a partition's leader gives out records, so
//! that clients follow it, but locks are replicated and any node takes acknowledgements.

mod acks;
mod exchange;
mod frame;
mod sessions;

pub(super) use frame::encode;
pub(super) use sessions::Sessions;

use super::{
    Call,
    call::millis,
    errors,
    fetch_frame::Fetched,
    leaders::{Hints, endpoint},
    partitions::broker_id,
    throttle,
};
use crate::{
    access::{Resource, Right},
    failure::Failure,
};
use acks::Parser;
use exchange::{Answer, Answers, Wanted, exchange};
use imprint_node_core::access::Direction;
use kafka_protocol::{
    ResponseError,
    messages::{
        GroupId, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest,
        ShareFetchResponse, share_acknowledge_response as acknowledged,
        share_fetch_response as fetched,
    },
    protocol::StrBytes,
};
use sessions::{CLOSE, Member, OPEN};
use uuid::Uuid;

/// The length of a UUID as text, as in Kafka.
const MAX_MEMBER_ID_BYTES: usize = 36;

/// A topic's id and a partition's index.
type PartitionId = (Uuid, i32);

/// An error of a response or of one of its partitions.
#[derive(Clone)]
struct Refusal {
    error: ResponseError,
    message: Option<StrBytes>,
}

impl Refusal {
    fn invalid(message: String) -> Self {
        Self {
            error: ResponseError::InvalidRequest,
            message: Some(message.into()),
        }
    }

    fn outcome(refusal: Option<Self>) -> errors::Outcome {
        refusal.map_or((0, None), |one| (one.error.code(), one.message))
    }
}

impl From<ResponseError> for Refusal {
    fn from(error: ResponseError) -> Self {
        let message = None;
        Self { error, message }
    }
}

impl From<&Failure> for Refusal {
    fn from(failure: &Failure) -> Self {
        Self {
            error: errors::error(failure),
            message: errors::message(failure),
        }
    }
}

pub(super) async fn fetch(call: &Call, request: ShareFetchRequest) -> Fetched<ShareFetchResponse> {
    let (mut response, mut records) = (ShareFetchResponse::default(), Vec::new());
    let mut hints = Hints::default();
    let answers = try_fetch(call, &request).await.unwrap_or_else(|refusal| {
        (response.error_code, response.error_message) = Refusal::outcome(Some(refusal));
        Answers::default()
    });
    for ((topic_id, index), answer) in answers.partitions {
        let mut data = fetched::PartitionData::default().with_partition_index(index);
        let leader = &mut data.current_leader;
        (leader.leader_id, leader.leader_epoch) = hint(call, &answer, &mut hints);
        (data.error_code, data.error_message) = Refusal::outcome(answer.fetch_error);
        (data.acknowledge_error_code, data.acknowledge_error_message) =
            Refusal::outcome(answer.ack_error);
        let data = data.with_acquired_records(answer.acquired);
        match response.responses.last_mut() {
            Some(topic) if topic.topic_id == topic_id => topic.partitions.push(data),
            _ => response.responses.push(
                fetched::ShareFetchableTopicResponse::default()
                    .with_topic_id(topic_id)
                    .with_partitions(vec![data]),
            ),
        }
        records.push(answer.records);
    }
    let endpoints = hints
        .brokers()
        .map(|broker| endpoint!(fetched::NodeEndpoint, node_id, broker));
    let response = response
        .with_acquisition_lock_timeout_ms(answers.lock.as_millis() as i32)
        .with_throttle_time_ms(throttle::pause_ms(call, Direction::Read))
        .with_node_endpoints(endpoints.collect());
    Fetched { response, records }
}

async fn try_fetch(call: &Call, request: &ShareFetchRequest) -> Result<Answers, Refusal> {
    let epoch = request.share_session_epoch;
    let member = member(call, &request.group_id, &request.member_id)?;
    let wanted = wanted(request)?.filter(|_| epoch != CLOSE);
    let (mut acks, mut named) = (Parser::new(request.is_renew_ack), Vec::new());
    for topic in &request.topics {
        for partition in &topic.partitions {
            let id = (topic.topic_id, partition.partition_index);
            named.push(id);
            for batch in &partition.acknowledgement_batches {
                let offsets = (batch.first_offset, batch.last_offset);
                acks.add(id, offsets, &batch.acknowledge_types);
            }
        }
    }
    if epoch == OPEN && !acks.parsed.is_empty() {
        let message = "the request that opens a session can't acknowledge";
        return Err(Refusal::invalid(message.into()));
    }
    let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
        let indexes = topic.partitions.iter();
        indexes.map(|index| (topic.topic_id, *index))
    });
    let sessions = &call.server().share_sessions;
    let begun = sessions.begin_fetch(call, &member, epoch, &named, forgotten);
    let is_futile = wanted.is_none() && epoch != CLOSE && acks.parsed.is_empty();
    if is_futile || matches!(begun, Err(ResponseError::ShareSessionLimitReached)) {
        // Clients repeat such a request at once.
        exchange::pause(millis(request.max_wait_ms)).await;
    }
    let in_session = begun?;
    let answers = exchange(call, &member, acks.parsed, wanted, &in_session).await;
    if epoch == CLOSE {
        sessions.close(&call.core, &member).await;
    }
    answers
}

/// `None` if the request only acknowledges.
fn wanted(request: &ShareFetchRequest) -> Result<Option<Wanted>, Refusal> {
    let limits = [
        request.max_bytes,
        request.min_bytes,
        request.max_records,
        request.max_wait_ms,
    ];
    if request.is_renew_ack && limits != [0; 4] {
        return Err(Refusal::invalid(format!(
            "MaxBytes, MinBytes, MaxRecords and MaxWaitMs are {limits:?}, and must be 0 with IsRenewAck"
        )));
    }
    let whole_batches = match request.share_acquire_mode {
        0 => true,
        1 => false,
        mode => {
            let message = format!("ShareAcquireMode is {mode}, and must be 0 or 1");
            return Err(Refusal::invalid(message));
        }
    };
    Ok(
        (request.max_records > 0 && request.max_bytes > 0).then(|| Wanted {
            max_records: request.max_records as u32,
            min_bytes: request.min_bytes.try_into().unwrap_or(0),
            max_bytes: request.max_bytes as usize,
            max_wait: millis(request.max_wait_ms),
            whole_batches,
            batch_size: request.batch_size.try_into().ok().filter(|_| whole_batches),
        }),
    )
}

pub(super) async fn acknowledge(
    call: &Call,
    request: ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    let (mut response, mut hints) = (ShareAcknowledgeResponse::default(), Hints::default());
    let answers = try_acknowledge(call, &request).await;
    let answers = answers.unwrap_or_else(|refusal| {
        (response.error_code, response.error_message) = Refusal::outcome(Some(refusal));
        Answers::default()
    });
    for ((topic_id, index), answer) in answers.partitions {
        let mut data = acknowledged::PartitionData::default().with_partition_index(index);
        let leader = &mut data.current_leader;
        (leader.leader_id, leader.leader_epoch) = hint(call, &answer, &mut hints);
        (data.error_code, data.error_message) = Refusal::outcome(answer.ack_error);
        match response.responses.last_mut() {
            Some(topic) if topic.topic_id == topic_id => topic.partitions.push(data),
            _ => response.responses.push(
                acknowledged::ShareAcknowledgeTopicResponse::default()
                    .with_topic_id(topic_id)
                    .with_partitions(vec![data]),
            ),
        }
    }
    let endpoints = hints
        .brokers()
        .map(|broker| endpoint!(acknowledged::NodeEndpoint, node_id, broker));
    response.node_endpoints = endpoints.collect();
    response.with_acquisition_lock_timeout_ms(answers.lock.as_millis() as i32)
}

async fn try_acknowledge(
    call: &Call,
    request: &ShareAcknowledgeRequest,
) -> Result<Answers, Refusal> {
    let sessions = &call.server().share_sessions;
    let member = member(call, &request.group_id, &request.member_id)?;
    sessions.begin_acknowledge(&member, request.share_session_epoch)?;
    let mut acks = Parser::new(request.is_renew_ack);
    for topic in &request.topics {
        for partition in &topic.partitions {
            let id = (topic.topic_id, partition.partition_index);
            acks.parsed.entry(id).or_insert(Ok(Vec::new()));
            for batch in &partition.acknowledgement_batches {
                let offsets = (batch.first_offset, batch.last_offset);
                acks.add(id, offsets, &batch.acknowledge_types);
            }
        }
    }
    // Kafka names a partition without a batch only beside others.
    let mut all = acks.parsed.values();
    if all.all(|one| one.as_ref().is_ok_and(Vec::is_empty)) {
        acks.parsed.clear();
    }
    let answers = exchange(call, &member, acks.parsed, None, &[]).await;
    if request.share_session_epoch == CLOSE {
        sessions.close(&call.core, &member).await;
    }
    answers
}

/// The sender of a request, if it may read in the group.
fn member(call: &Call, group: &Option<GroupId>, id: &Option<StrBytes>) -> Result<Member, Refusal> {
    let Some(group) = group else {
        return Err(Refusal::invalid("the group id is null".into()));
    };
    call.require(Right::Read, Resource::Group(group))
        .map_err(|failure| Refusal::from(&failure))?;
    let id = id.as_deref().unwrap_or_default();
    if !(1..=MAX_MEMBER_ID_BYTES).contains(&id.len()) {
        return Err(Refusal::invalid(format!(
            "the member id has {} bytes, and must have 1 to {MAX_MEMBER_ID_BYTES}",
            id.len()
        )));
    }
    Ok(Member {
        group: group.as_str().into(),
        id: id.into(),
        user: super::fetch_sessions::user_of(call),
    })
}

/// The id and epoch of the leader to which a partition's error sends the client. With any other result they are 0, as in Kafka.
fn hint(call: &Call, answer: &Answer, hints: &mut Hints) -> (i32, i32) {
    let moved = ResponseError::NotLeaderOrFollower;
    let mut errors = answer.fetch_error.iter().chain(&answer.ack_error);
    if errors.all(|one| one.error != moved) {
        return (0, 0);
    }
    let found = answer.found.as_ref();
    let leader = found.and_then(|found| hints.add(call, found, moved));
    let leader = leader.or_else(|| hints.add_known(call, answer.remote_leader?));
    leader.map_or((-1, -1), |one| (broker_id(one.node).0, one.epoch))
}
