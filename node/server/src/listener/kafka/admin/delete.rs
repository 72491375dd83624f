//! DeleteTopics, by name or by id.

use super::{outcome, topics::context_for};
use crate::{
    access::Resource,
    listener::kafka::{Call, errors::Outcome, topic_ids},
    request::CallContext,
};
use imprint_node_core::ask_each;
use imprint_proto::v1;
use kafka_protocol::{
    ResponseError,
    messages::{
        DeleteTopicsRequest, DeleteTopicsResponse, TopicName,
        delete_topics_response::DeletableTopicResult,
    },
};
use std::collections::BTreeMap;
use uuid::Uuid;

type Named = (Option<TopicName>, Uuid);

pub(crate) async fn delete_topics(
    call: &Call,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let context = context_for(call, request.timeout_ms);
    let names = request
        .topic_names
        .into_iter()
        .map(|name| (Some(name), Uuid::nil()));
    let mut wanted: Vec<Named> = names.collect();
    wanted.extend(
        request
            .topics
            .into_iter()
            .map(|topic| (topic.name, topic.topic_id)),
    );
    let mut counts = BTreeMap::new();
    wanted.retain(|named| {
        *counts
            .entry(named.clone())
            .and_modify(|count| *count += 1)
            .or_insert(1)
            == 1
    });
    let deletions = wanted.into_iter().map(|named| {
        let is_repeated = counts[&named] > 1;
        delete(call, named, is_repeated, &context)
    });
    DeleteTopicsResponse::default().with_responses(ask_each(deletions).await)
}

async fn delete(
    call: &Call,
    (name, id): Named,
    is_repeated: bool,
    context: &CallContext,
) -> DeletableTopicResult {
    let mut result = DeletableTopicResult::default()
        .with_name(name.clone())
        .with_topic_id(id);
    let invalid =
        |problem: &'static str| (ResponseError::InvalidRequest.code(), Some(problem.into()));
    (result.error_code, result.error_message) = match name {
        _ if is_repeated => invalid("the request names this topic twice"),
        Some(name) if id.is_nil() => by_name(call, &name, &mut result, context).await,
        None if !id.is_nil() => by_id(call, id, &mut result, context).await,
        _ => invalid("give either the topic's name or its id"),
    };
    result
}

async fn by_name(
    call: &Call,
    name: &str,
    result: &mut DeletableTopicResult,
    context: &CallContext,
) -> Outcome {
    let known = call
        .core
        .controller()
        .topics
        .get(name)
        .map(|topic| topic.topic_id);
    let request = v1::DeleteTopicRequest {
        name: name.to_owned(),
    };
    let deleted = call.core.call(request, context).await;
    if let (Ok(_), Some(topic_id)) = (&deleted, known) {
        result.topic_id = topic_ids::uuid(&call.core, topic_id);
    }
    let (code, message) = outcome(&deleted);
    // One who may describe the topic learns that it is gone, even without the right to delete it.
    let is_denied = code == ResponseError::TopicAuthorizationFailed.code();
    if is_denied
        && known.is_none()
        && call.sees(Resource::Topic(name))
        && call.core.refresh_topics(context).await.is_ok()
        && !call.core.controller().topics.contains_key(name)
    {
        return (ResponseError::UnknownTopicOrPartition.code(), None);
    }
    (code, message)
}

async fn by_id(
    call: &Call,
    id: Uuid,
    result: &mut DeletableTopicResult,
    context: &CallContext,
) -> Outcome {
    if let Err(failure) = call.core.refresh_topics(context).await {
        return outcome::<()>(&Err(failure));
    }
    let Some(topic) = topic_ids::find(call, id) else {
        return (ResponseError::UnknownTopicId.code(), None);
    };
    let is_visible = call.sees(Resource::Topic(&topic.name));
    result.name = is_visible.then(|| TopicName(topic.name.clone().into()));
    let (code, message) = outcome(&call.core.delete_topic_by_id(&topic, context).await);
    (code, message.filter(|_| is_visible))
}
