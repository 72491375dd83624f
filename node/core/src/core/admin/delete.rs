//! Deletes a topic that a Kafka client names by its id.

use crate::{
    controller::{TopicRecord, deletion::DeleteTopicById},
    core::Core,
    failure::Failure,
    request::context::CallContext,
};
use imprint_proto::v1;

impl Core {
    /// As the call `DeleteTopic`, but never deletes a later topic of the same name.
    #[doc(hidden)]
    pub async fn delete_topic_by_id(
        &self,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let (name, topic_id) = (topic.name.clone(), topic.topic_id);
        let request = v1::DeleteTopicRequest { name: name.clone() };
        let action = self.node.access.admit(&request, context)?;
        let delete = DeleteTopicById { name, topic_id };
        let result = self.control.mutate(delete, context).await;
        action.ended(result.as_ref().err());
        result.map(drop)
    }
}
