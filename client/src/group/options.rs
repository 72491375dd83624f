//! The settings of a group consumer, and their defaults.

use super::dead_letters::DeadLetters;
use super::events::{GroupEvents, NoEvents};
use crate::client::Position;
use crate::consumer::{OnTrimmed, ReadOptions};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Settings of a [`GroupConsumer`](crate::GroupConsumer).
#[derive(Debug, Clone)]
pub struct GroupOptions {
    /// Where to start in a partition without a committed offset. Default: at the first retained message. A partition whose
    /// messages are all newer than the group's oldest commit in its topic is always read from its beginning.
    pub start: Position,
    /// What to do if the next messages were trimmed before the group read them, or a tombstone among them has
    /// expired. Default: fail, and keep the committed offset.
    /// The other choices count the gap in [`GroupConsumer::skipped`](crate::GroupConsumer::skipped).
    pub on_trimmed: OnTrimmed,
    /// The auto-commit interval, which bounds redelivery after a crash. `None`: manual commits only. Default 1 s.
    pub commit_every: Option<Duration>,
    /// Time without a heartbeat after which the member's partitions are reassigned. Default 10 s; 1 s to 30 min.
    pub session_timeout: Duration,
    /// Maximum time to handle one message or batch, like Kafka's `max.poll.interval.ms`. After it the member leaves the group,
    /// so that a stuck handler does not block its partitions. It may exceed `session_timeout`, since heartbeats run in the
    /// background. Default 5 min.
    pub max_handling: Duration,
    /// The pause before a message that failed is redelivered. The other partitions continue. Default 1 s.
    pub retry_after: Duration,
    /// Dead-letter settings. Default: none, so a failing message is redelivered until it succeeds.
    pub dead_letters: Option<DeadLetters>,
    /// Static membership: the member keeps its assignment across a restart, until its session times out. Unique per
    /// process.
    pub static_name: Option<String>,
    /// The member's label in `imprint group describe`. Default: the program's name and process id.
    pub name: Option<String>,
    /// Callbacks for rebalances and other events.
    pub events: Arc<dyn GroupEvents>,
    /// Replica selection and fetch sizes.
    pub reading: ReadOptions,
}

impl Default for GroupOptions {
    fn default() -> Self {
        GroupOptions {
            start: Position::First,
            on_trimmed: OnTrimmed::Fail,
            commit_every: Some(Duration::from_secs(1)),
            session_timeout: Duration::from_secs(10),
            max_handling: Duration::from_secs(300),
            retry_after: Duration::from_secs(1),
            dead_letters: None,
            static_name: None,
            name: None,
            events: Arc::new(NoEvents),
            reading: ReadOptions::default(),
        }
    }
}

impl fmt::Debug for dyn GroupEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GroupEvents")
    }
}
