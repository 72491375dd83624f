//! Kafka's topic ids: half of the cluster's id, then the controller's id of the topic, which is never reused.

use super::{Call, partitions::Named};
use crate::{
    access::{Resource, Right},
    controller::{ControllerState, TopicRecord},
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_core::{Core, Found};
use kafka_protocol::messages::TopicName;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};
use uuid::Uuid;

/// Kafka's id for the controller's id of a topic.
pub(super) fn uuid(core: &Core, topic_id: u64) -> Uuid {
    let cluster = Uuid::from_bytes(core.parts.cluster.cluster_id().unwrap_or_default());
    // Without the top bit, its base64 form never starts with a dash.
    Uuid::from_u64_pair(cluster.as_u64_pair().0 >> 1, topic_id)
}

/// The controller's id, unless this one is of another cluster. The topic need not exist.
pub(super) fn number(core: &Core, id: Uuid) -> Option<u64> {
    let topic_id = id.as_u64_pair().1;
    (uuid(core, topic_id) == id).then_some(topic_id)
}

/// The user's topic with this id, as far as this node knows. It checks no right.
pub(super) fn find(call: &Call, id: Uuid) -> Option<Arc<TopicRecord>> {
    let topic_id = number(&call.core, id)?;
    let (built_from, topics) = &mut *call.server().topic_ids.0.lock();
    let state = call.core.controller();
    if built_from.as_ptr() != Arc::as_ptr(&state) {
        let users = state.topics.values().filter(|topic| !topic.is_internal());
        *topics = users
            .map(|topic| (topic.topic_id, Arc::clone(topic)))
            .collect();
        *built_from = Arc::downgrade(&state);
    }
    topics.get(&topic_id).cloned()
}

/// The topics by id, for one version of the controller's state.
#[derive(Default)]
pub(super) struct Index(Mutex<(Weak<ControllerState>, TopicsById)>);

type TopicsById = BTreeMap<u64, Arc<TopicRecord>>;

/// A topic as Produce and Fetch name it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TopicRef {
    /// A copy, since a slice would keep the whole request in memory.
    Name(Arc<str>),
    Id(Uuid),
}

impl TopicRef {
    pub fn new(by_id: bool, name: &str, id: Uuid) -> Self {
        match by_id {
            true => Self::Id(id),
            false => Self::Name(name.into()),
        }
    }

    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Name(name) => name.as_bytes(),
            Self::Id(id) => id.as_bytes(),
        }
    }

    /// The two fields of a response, of which each version has one.
    pub fn fields(&self) -> (TopicName, Uuid) {
        match self {
            Self::Name(name) => (TopicName(name.to_string().into()), Uuid::nil()),
            Self::Id(id) => (TopicName::default(), *id),
        }
    }

    /// As [`Named::find`].
    pub async fn partition(
        &self,
        call: &Call,
        right: Right,
        index: i32,
        context: &CallContext,
    ) -> Result<Found, Failure> {
        let id = match self {
            Self::Name(topic) => return Named { topic, index }.find(call, right, context).await,
            Self::Id(id) => *id,
        };
        if find(call, id).is_none() && !call.core.knows_topics() {
            call.core.refresh_topics(context).await?;
        }
        let known = find(call, id).ok_or_else(|| unknown(id))?;
        let named = Named {
            topic: &known.name,
            index,
        };
        match named.find(call, right, context).await {
            Ok(found) if found.topic.topic_id == known.topic_id => Ok(found),
            Ok(_) => Err(unknown(id)),
            Err(failure) if call.sees(Resource::Topic(&known.name)) => Err(failure),
            // An id must not reveal the topic's name.
            Err(failure) => Err(Failure {
                message: "access to the topic is denied".into(),
                ..failure
            }),
        }
    }

    pub fn is_unknown_id(&self, failure: &Failure) -> bool {
        matches!(self, Self::Id(_)) && failure.reason == Reason::TopicNotFound
    }
}

fn unknown(id: Uuid) -> Failure {
    Failure::new(Reason::TopicNotFound, format!("no topic has the id {id}"))
}
