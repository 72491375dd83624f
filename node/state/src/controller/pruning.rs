//! Deletes a topic only if it is empty, also while producers may write to it.
//!
//! 1. [`MarkTopic`] marks the topic.
//! 2. Each node that has a replica applies and syncs the mark, and then reports that its replica is empty.
//! 3. [`DeleteMarkedTopic`] deletes the topic if it still has that mark.
//!
//! A leader that sees a mark after a batch is committed proposes [`UnmarkTopic`] before it acknowledges the batch. So an acknowledged
//! batch is either seen in step 2, or has removed the mark before step 3. A mark refuses no write, and needs no expiry.
//!
//! A node that has restarted appends nothing until it has applied its whole log of the controller, so it sees the mark again.

use super::{ControllerState, TopicRecord, deletion::DeleteTopicById, mutation::Mutation};
use crate::{
    failure::{Failure, Reason},
    version::TOPIC_PRUNING,
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::{collections::BTreeMap, sync::Arc};

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct PruneMarks: version 0, compat 0 {
        /// The highest mark so far.
        issued: u64,
        by_topic: BTreeMap<String, u64>,
    }
}

envelope! {
    /// Replies with the mark, in big-endian order. Each is new, so a repeated command cannot bring back one that a write has removed.
    #[derive(Debug, Clone, PartialEq)]
    pub struct MarkTopic: version 0, compat 0 {
        name: String,
        topic_id: u64,
    }
}

envelope! {
    /// Fails if that topic is gone.
    #[derive(Debug, Clone, PartialEq)]
    pub struct UnmarkTopic: version 0, compat 0 {
        name: String,
        topic_id: u64,
    }
}

envelope! {
    /// Does nothing if that topic is gone, so it can be repeated.
    #[derive(Debug, Clone, PartialEq)]
    pub struct DeleteMarkedTopic: version 0, compat 0 {
        name: String,
        topic_id: u64,
        mark: u64,
    }
}

impl ControllerState {
    /// Whether a batch of this topic may be acknowledged only after [`UnmarkTopic`]. It runs for every batch.
    pub fn may_prune(&self, topic: &TopicRecord) -> bool {
        let marks = &self.sections.prune_marks;
        marks.issued > 0
            && (marks.by_topic.contains_key(&topic.name)
                || !self.has_topic_id(&topic.name, topic.topic_id))
    }

    fn has_topic_id(&self, name: &str, topic_id: u64) -> bool {
        let topic = self.topics.get(name);
        topic.is_some_and(|topic| topic.topic_id == topic_id)
    }

    /// The marks of the topics that exist, unless this one does not.
    fn marks_for(&mut self, name: &str, topic_id: u64) -> Result<&mut PruneMarks, Failure> {
        if !self.has_topic_id(name, topic_id) {
            return Err(Failure::topic_not_found(name));
        }
        let topics = &self.topics;
        let marks = Arc::make_mut(&mut self.sections.prune_marks);
        marks.by_topic.retain(|name, _| topics.contains_key(name));
        Ok(marks)
    }
}

impl Mutation for MarkTopic {
    const KIND: u32 = 55;
    const FEATURE: &'static str = TOPIC_PRUNING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let marks = state.marks_for(&self.name, self.topic_id)?;
        let mark = marks.issued.saturating_add(1);
        marks.issued = mark;
        marks.by_topic.insert(self.name, mark);
        Ok(Bytes::copy_from_slice(&mark.to_be_bytes()))
    }
}

impl Mutation for UnmarkTopic {
    const KIND: u32 = 56;
    const FEATURE: &'static str = TOPIC_PRUNING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let marks = state.marks_for(&self.name, self.topic_id)?;
        marks.by_topic.remove(&self.name);
        Ok(Bytes::new())
    }
}

impl Mutation for DeleteMarkedTopic {
    const KIND: u32 = 57;
    const FEATURE: &'static str = TOPIC_PRUNING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let (name, topic_id) = (self.name, self.topic_id);
        let Ok(marks) = state.marks_for(&name, topic_id) else {
            return Ok(Bytes::new());
        };
        if marks.by_topic.remove(&name) != Some(self.mark) {
            let message =
                format!("topic {name:?} is kept, since a write or another apply has reached it");
            return Err(Failure::new(Reason::Stale, message));
        }
        DeleteTopicById { name, topic_id }.apply(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::tests::{create, node};

    #[test]
    fn a_write_and_a_deletion_never_both_succeed() {
        let mut state = ControllerState::default();
        state.apply(node(1, 1));
        state.apply(create("t", 1, 1, 1));
        let topic = Arc::clone(&state.topics["t"]);
        let (name, topic_id) = (|| "t".to_owned(), topic.topic_id);
        let mark = MarkTopic {
            name: name(),
            topic_id,
        };
        let unmark = UnmarkTopic {
            name: name(),
            topic_id,
        };
        let delete = |mark| DeleteMarkedTopic {
            name: name(),
            topic_id,
            mark,
        };
        assert!(!state.may_prune(&topic));

        mark.clone().apply(&mut state).unwrap();
        assert!(state.may_prune(&topic));
        unmark.clone().apply(&mut state).unwrap();
        assert!(!state.may_prune(&topic));
        assert!(delete(1).apply(&mut state.clone()).is_err());

        assert_eq!(mark.apply(&mut state).unwrap()[..], 2u64.to_be_bytes());
        assert!(delete(1).apply(&mut state.clone()).is_err());
        delete(2).apply(&mut state).unwrap();
        assert!(state.topic_was_deleted(&name(), topic_id) && state.may_prune(&topic));
        assert!(unmark.apply(&mut state).is_err());
    }
}
