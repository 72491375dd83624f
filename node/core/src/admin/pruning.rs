//! Deletes a topic only if it is empty, by the steps of [`imprint_node_state::controller::pruning`].

use super::Admin;
use crate::{
    CONTROLLER,
    routing::{
        lookup::{Found, all_partitions, check_not_internal},
        query::{ask_each, replica_query, state_of},
    },
};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::controller::{
    TopicRecord,
    pruning::{DeleteMarkedTopic, MarkTopic},
};
use imprint_proto::ids::NodeId;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// For the replicas of one topic.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(10);

impl Admin {
    /// Whether no replica has a message, committed or not. Fails if none has, but one does not answer.
    pub(crate) async fn is_empty(
        &self,
        topic: &Arc<TopicRecord>,
        context: &CallContext,
    ) -> Result<bool, Failure> {
        let (context, partitions) = (context.within(ANSWERS_WITHIN), all_partitions(topic));
        let mut asks = Vec::new();
        for found in &partitions {
            for node in found.nodes() {
                asks.push(self.is_empty_at(found, node, &context));
            }
        }
        let answers = ask_each(asks).await;
        if answers.contains(&Ok(false)) {
            return Ok(false);
        }
        answers.into_iter().find(Result::is_err).unwrap_or(Ok(true))
    }

    async fn is_empty_at(
        &self,
        found: &Found,
        node: NodeId,
        context: &CallContext,
    ) -> Result<bool, Failure> {
        if !self.node.reaches(node) {
            let message = format!("node {node} cannot be reached");
            return Err(Failure::new(Reason::NotReady, message));
        }
        let log = self.router.state_at(found, node, context).await?;
        Ok(log.end <= log.start)
    }

    pub(crate) async fn delete_if_empty(
        &self,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.node.check_not_stopping()?;
        check_not_internal(&topic.name)?;
        // A link or a restore writes without regard to the mark.
        let state = self.node.controller();
        state.sections.mirrors.check_writable(topic)?;
        state.sections.restore.check_filled(topic)?;
        let deleted = Box::pin(self.mark_and_delete(topic, context)).await;
        if deleted.is_err() {
            // Otherwise the next write does this.
            _ = Box::pin(self.control.unmark_topic(topic)).await;
        }
        deleted
    }

    async fn mark_and_delete(
        &self,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let (name, topic_id) = (topic.name.clone(), topic.topic_id);
        let mark = MarkTopic {
            name: name.clone(),
            topic_id,
        };
        let reply = self.control.mutate(mark, context).await?;
        let mark = <[u8; 8]>::try_from(&reply[..]).map_err(Failure::internal)?;
        // A partition or replica that this state lacks comes after the mark, so its node knows the mark.
        let state = self.router.current_state(context).await?;
        let commit = *self.node.open_replica(CONTROLLER)?.watch_commit().borrow();
        let marked = state.topics.get(&name).filter(|it| it.topic_id == topic_id);
        let marked = marked.ok_or_else(|| Failure::topic_not_found(&name))?;
        let nodes = BTreeSet::from_iter(all_partitions(marked).iter().flat_map(Found::nodes));
        let brief = context.within(ANSWERS_WITHIN);
        for node in nodes {
            self.until_applied_at(node, commit, &brief).await?;
        }
        if !self.is_empty(marked, context).await? {
            let message = format!("topic {name:?} is kept, since it has messages by now");
            return Err(Failure::new(Reason::Stale, message));
        }
        let delete = DeleteMarkedTopic {
            name,
            topic_id,
            mark: u64::from_be_bytes(mark),
        };
        self.control.mutate(delete, context).await.map(drop)
    }

    /// Waits until a node has applied the controller's log up to `commit`, and synced it, so that a restart loses no mark.
    async fn until_applied_at(
        &self,
        node: NodeId,
        commit: u64,
        context: &CallContext,
    ) -> Result<(), Failure> {
        while Instant::now() < context.deadline {
            let query = replica_query(CONTROLLER, 0, false);
            let log = match node == self.node.node_id() {
                true => state_of(self.node.open_replica(CONTROLLER)?.as_ref()),
                false => self.router.describe_at(node, query, context).await?,
            };
            if log.commit.min(log.synced) >= commit {
                return Ok(());
            }
            sleep(ASK_AGAIN_AFTER).await;
        }
        let message = format!("node {node} has not caught up with the controller yet");
        Err(Failure::new(Reason::NotReady, message))
    }
}
