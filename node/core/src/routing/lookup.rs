//! Resolves topics and partitions to Raft groups and nodes.

pub use crate::found::Found;

use super::Router;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::controller::{ControllerState, TopicRecord, is_internal};
use std::sync::Arc;

/// The partitions of a topic, in order.
pub fn all_partitions(topic: &Arc<TopicRecord>) -> Vec<Found> {
    let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    (0..count)
        .map(|index| Found {
            topic: Arc::clone(topic),
            index,
        })
        .collect()
}

/// The partitions of a topic; none if it does not exist.
pub(crate) fn partitions_of(state: &ControllerState, topic: &str) -> Vec<Found> {
    state.topics.get(topic).map_or(Vec::new(), all_partitions)
}

fn topic_in(state: &ControllerState, name: &str) -> Result<Arc<TopicRecord>, Failure> {
    let topic = state.topics.get(name).cloned();
    topic.ok_or_else(|| Failure::topic_not_found(name))
}

/// A partition by name, in a state of the controller's. One that is being restored is closed to clients.
pub fn partition_in(
    state: &ControllerState,
    topic: &str,
    partition: u32,
) -> Result<Found, Failure> {
    let topic = topic_in(state, topic)?;
    state.sections.restore.check_filled(&topic)?;
    let partitions = topic.partitions.len();
    if partition as usize >= partitions {
        let name = &topic.name;
        return Err(Failure::partition_not_found(name, partition, partitions));
    }
    Ok(Found {
        topic,
        index: partition,
    })
}

/// As [`partition_in`], for the topic with this name and id. The id 0 stands for any.
pub(crate) fn partition_by_id(
    state: &ControllerState,
    (topic, topic_id): (&str, u64),
    partition: u32,
) -> Result<Found, Failure> {
    match state.topics.get(topic) {
        Some(known) if topic_id != 0 && known.topic_id != topic_id => {
            let id = known.topic_id;
            let message =
                format!("topic {topic:?} was re-created: it has the id {id}, not {topic_id}");
            Err(Failure::new(Reason::TopicNotFound, message).with_fact("topic", topic))
        }
        _ => partition_in(state, topic, partition),
    }
}

impl Router {
    /// Applies `look` to the controller's state. After a failure, catches up and tries once more, since this node may lag.
    pub(crate) async fn look_up<T>(
        &self,
        context: &CallContext,
        look: impl Fn(&ControllerState) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if let Ok(found) = look(&self.node.controller()) {
            return Ok(found);
        }
        self.node.check_formed()?;
        self.catch_up_with_controller(context).await?;
        look(&self.node.controller())
    }

    pub(crate) async fn find_topic(
        &self,
        name: &str,
        context: &CallContext,
    ) -> Result<Arc<TopicRecord>, Failure> {
        self.look_up(context, |state| topic_in(state, name)).await
    }

    pub(crate) async fn find(
        &self,
        topic: &str,
        partition: u32,
        context: &CallContext,
    ) -> Result<Found, Failure> {
        self.look_up(context, |state| partition_in(state, topic, partition))
            .await
    }

    /// Waits until the topic is deleted, as this node knows. Safe to cancel.
    pub(crate) async fn deleted(&self, found: &Found) {
        let (name, id) = (&found.topic.name, found.topic.topic_id);
        let mut controller = self.node.controller.clone();
        let gone = controller.wait_for(|state| state.topic_was_deleted(name, id));
        if gone.await.is_err() {
            // The controller's replica is closed: nothing more is heard of topics.
            std::future::pending::<()>().await;
        }
    }

    /// Waits until the partition has moved away from this node. Safe to cancel.
    pub(crate) async fn moved_away(&self, found: &Found) {
        let (mut controller, node) = (self.node.controller.clone(), self.node.node_id());
        if controller
            .wait_for(|state| found.has_left(state, node))
            .await
            .is_err()
        {
            std::future::pending::<()>().await;
        }
    }

    /// The partitions of a topic that were named, or all of them.
    pub(crate) async fn chosen_partitions(
        &self,
        topic: &str,
        partitions: &[u32],
        context: &CallContext,
    ) -> Result<Vec<Found>, Failure> {
        self.node.check_formed()?;
        // A partition that was just added may not be known here yet.
        let last = partitions.iter().copied().max().unwrap_or(0);
        let topic = self.find(topic, last, context).await?.topic;
        if partitions.is_empty() {
            return Ok(all_partitions(&topic));
        }
        let found = |index: &u32| Found {
            topic: Arc::clone(&topic),
            index: *index,
        };
        Ok(btree::set(partitions).into_iter().map(found).collect())
    }
}

/// Clients read the cluster's own topics at most.
pub(crate) fn check_not_internal(topic: &str) -> Result<(), Failure> {
    if !is_internal(topic) {
        return Ok(());
    }
    let message =
        format!("topic {topic:?} is internal: clients can't create, change or write to it");
    Err(Failure::new(Reason::InternalTopic, message).with_fact("topic", topic))
}
