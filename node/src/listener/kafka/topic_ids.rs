//! Kafka's topic ids: half of the cluster's id, then the controller's id of the topic, which is never reused.

use super::Call;
use crate::{
    controller::{ControllerState, TopicRecord},
    core::Core,
};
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
pub(super) struct Index(Mutex<(Weak<ControllerState>, BTreeMap<u64, Arc<TopicRecord>>)>);
