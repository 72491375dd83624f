//! Settles a topic's partitioner. Of two nodes that propose one, the first wins, and both answer with that.

use super::{
    ControllerState, TopicRecord,
    mutation::Mutation,
    settings::{PARTITIONER, Partitioning, TopicSettings},
};
use crate::{failure::Failure, version::TOPIC_PARTITIONER};
use bytes::Bytes;
use imprint_proto::envelope;
use std::sync::Arc;

envelope! {
    /// Sets a topic's partitioner, unless it names a hash already. The reply is the name that holds.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SettlePartitioner: version 0, compat 0 {
        topic: String,
        topic_id: u64,
        partitioner: String,
    }
}

impl TopicRecord {
    /// The name of the hash that places its keys, if that is settled.
    pub fn partitioner(&self) -> Option<&str> {
        match TopicSettings::of(&self.settings).partitioner {
            Partitioning::Auto | Partitioning::AutoXxh3 => None,
            _ => Some(PARTITIONER.of(&self.settings)),
        }
    }
}

impl Mutation for SettlePartitioner {
    const KIND: u32 = 54;
    const FEATURE: &'static str = TOPIC_PARTITIONER;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let topic = state.topics.get_mut(&self.topic);
        let topic = topic.filter(|topic| topic.topic_id == self.topic_id);
        let topic = topic.ok_or_else(|| Failure::topic_not_found(&self.topic))?;
        if topic.partitioner().is_none() {
            let name = PARTITIONER.kind.canonical(&self.partitioner);
            let name = name.map_err(|problem| Failure::invalid("partitioner", problem))?;
            let settings = &mut Arc::make_mut(topic).settings;
            settings.insert(PARTITIONER.name.to_owned(), name);
        }
        Ok(PARTITIONER.of(&topic.settings).to_owned().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::tests::with_topic;

    #[test]
    fn the_first_proposal_holds_and_none_reaches_another_topic_of_that_name() {
        let mut state = with_topic(2, 1);
        let id = state.topics["t"].topic_id;
        let mut settle = |topic_id, name: &str| {
            let settle = SettlePartitioner {
                topic: "t".into(),
                topic_id,
                partitioner: name.into(),
            };
            settle.apply(&mut state).ok()
        };
        assert_eq!(settle(id + 1, "xxh3"), None);
        assert_eq!(settle(id, "fnv"), None);
        assert_eq!(settle(id, "crc32"), Some("crc32".into()));
        assert_eq!(settle(id, "murmur2"), Some("crc32".into()));
    }
}
