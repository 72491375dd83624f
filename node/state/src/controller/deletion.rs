//! Deletes a topic by its id, since its name may have passed to another topic by the time the command is applied.

use super::{Command, ControllerState, mutation::Mutation};
use crate::{failure::Failure, version::KAFKA_ADMIN};
use bytes::Bytes;
use imprint_proto::envelope;

envelope! {
    /// Does nothing if that topic is gone, so it can be repeated.
    #[derive(Debug, Clone, PartialEq)]
    pub struct DeleteTopicById: version 0, compat 0 {
        name: String,
        topic_id: u64,
    }
}

impl Mutation for DeleteTopicById {
    const KIND: u32 = 48;
    const FEATURE: &'static str = KAFKA_ADMIN;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let Self { name, topic_id } = self;
        if state.topics.get(&name).map(|topic| topic.topic_id) != Some(topic_id) {
            return Ok(Bytes::new());
        }
        let answer = state.apply(Command::DeleteTopic { name });
        answer.protection_failure().map_or(Ok(Bytes::new()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::tests::{create, node};

    #[test]
    fn a_late_deletion_spares_the_topic_that_took_over_the_name() {
        let mut state = ControllerState::default();
        state.apply(node(1, 1));
        state.apply(create("t", 1, 1, 1));
        let delete = DeleteTopicById {
            name: "t".into(),
            topic_id: state.topics["t"].topic_id,
        };
        delete.clone().apply(&mut state).expect("applied");
        assert!(state.topic_was_deleted("t", delete.topic_id));

        state.apply(create("t", 1, 1, 2));
        delete.apply(&mut state).expect("applied");
        assert!(state.topics.contains_key("t"));
    }
}
