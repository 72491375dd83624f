//! A write's part in the deletion of an empty topic, which [`imprint_node_state::controller::pruning`] describes.

use super::Control;
use crate::{CONTROLLER, routing::query::questions};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::controller::{TopicRecord, pruning::UnmarkTopic};
use std::time::Duration;

const UNMARKED_WITHIN: Duration = Duration::from_secs(5);

impl Control {
    /// Comes before an append, until the node has caught up with the controller. After a restart its log of the controller has
    /// every mark that it confirmed, but it may have forgotten that the last entries are committed.
    pub(crate) async fn recall_marks(&self, context: &CallContext) -> Result<(), Failure> {
        let log = self.node.replica(CONTROLLER).map(|it| it.offsets());
        if log.is_some_and(|log| log.commit >= log.end) {
            return Ok(());
        }
        let context = questions(context);
        self.router.catch_up_with_controller(&context).await
    }

    /// Comes between a batch's commit and its acknowledgement. After it, the topic is not deleted as empty.
    pub(crate) async fn keep_topic(&self, topic: &TopicRecord) -> Result<(), Failure> {
        if !self.node.controller.borrow().may_prune(topic) {
            return Ok(());
        }
        let unmarked = Box::pin(self.unmark_topic(topic)).await;
        unmarked.map_err(|failure| match failure.reason {
            Reason::TopicNotFound => failure,
            _ => Failure::outcome_unknown(failure.message),
        })
    }

    pub(crate) async fn unmark_topic(&self, topic: &TopicRecord) -> Result<(), Failure> {
        let unmark = UnmarkTopic {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
        };
        let context = CallContext::node(UNMARKED_WITHIN);
        self.mutate(unmark, &context).await.map(drop)
    }
}
