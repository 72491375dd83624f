//! A partition by name: topic and number.

use imprint_proto::v1;
use std::fmt;
use std::sync::Arc;

/// A partition of a topic. Shown as `orders/3`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition's index within the topic, from 0.
    pub partition: u32,
}

impl TopicPartition {
    /// Names a partition, without checking that it exists.
    pub fn new(topic: &str, partition: u32) -> TopicPartition {
        TopicPartition {
            topic: Arc::from(topic),
            partition,
        }
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.partition)
    }
}

impl From<&v1::TopicPartition> for TopicPartition {
    fn from(named: &v1::TopicPartition) -> TopicPartition {
        TopicPartition::new(&named.topic, named.partition)
    }
}

impl From<&TopicPartition> for v1::TopicPartition {
    fn from(named: &TopicPartition) -> v1::TopicPartition {
        v1::TopicPartition {
            topic: named.topic.to_string(),
            partition: named.partition,
            ..v1::TopicPartition::default()
        }
    }
}
