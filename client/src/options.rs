//! The settings of a client, and their defaults.

use crate::ambient::{Ambient, SystemAmbient};
use std::sync::Arc;
use std::time::Duration;

/// What [`Client::send`](crate::Client::send) does when an attempt ended without an answer, so that the batch may or may not be in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RetryUnknown {
    /// Return the error, with outcome [`Outcome::Unknown`](crate::Outcome::Unknown). At most once.
    #[default]
    No,
    /// Retry until the deadline. At least once: each unacknowledged attempt may have been stored. The exceptions are a
    /// batch of an idempotent producer ([`BatchBuilder::for_producer`](crate::BatchBuilder::for_producer)), which is
    /// deduplicated, and one with an expected offset, whose duplicate is refused with `OFFSET_MISMATCH`.
    Yes,
}

/// Settings of a [`Client`](crate::Client).
#[derive(Debug, Clone)]
pub struct ClientOptions {
    /// Longest time for one call, over all its attempts. Default 10 s.
    pub deadline: Duration,
    /// Timeout of one attempt at one server, after which another is tried. A long poll's wait is added to it. Default 3 s,
    /// which outlasts an election.
    pub attempt_timeout: Duration,
    /// Connect timeout. Default 1 s.
    pub connect_timeout: Duration,
    /// Initial back-off after all servers were tried. It doubles per round, except during an election; half of it is
    /// jitter. Default 25 ms.
    pub backoff_first: Duration,
    /// Maximum back-off. Default 1 s.
    pub backoff_max: Duration,
    /// Silence on a connection with calls in flight after which it is probed. Default 5 s.
    pub keepalive_interval: Duration,
    /// Time for the answer to a probe before the connection counts as dead. Default 3 s.
    pub keepalive_timeout: Duration,
    /// Largest message accepted from a server, in bytes. Default 80 MiB: the largest settable batch
    /// (64 MiB) with room around it.
    pub max_message_bytes: usize,
    /// The source of randomness and wall-clock time. Default: the system's.
    pub ambient: Arc<dyn Ambient>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        ClientOptions {
            deadline: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(3),
            connect_timeout: Duration::from_secs(1),
            backoff_first: Duration::from_millis(25),
            backoff_max: Duration::from_secs(1),
            keepalive_interval: Duration::from_secs(5),
            keepalive_timeout: Duration::from_secs(3),
            max_message_bytes: 80 << 20,
            ambient: Arc::new(SystemAmbient),
        }
    }
}

/// The isolation level: which transactional messages a reader sees. Transaction markers are always hidden, and leave gaps in
/// the offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Isolation {
    /// No aborted messages, and nothing from the start of the oldest open transaction on.
    #[default]
    Committed,
    /// Every replicated message.
    Uncommitted,
}
