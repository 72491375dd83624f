//! The host of the state machines that are stored in internal topics.
//!
//! ```text
//! command ─▶ Proposals ─▶ Log ─▶ Raft ─▶ ShardMachine ─▶ Shard, on every replica
//! ```
//!
//! Each partition of an internal topic is an ordinary Raft group whose entries are commands. Its replicas apply them to a
//! [`StateMachine`], which requests read through a [`Shard`]. The partition's leader is the coordinator of the keys that hash
//! to it.
//!
//! This module knows no particular machine, and not how a request reaches a leader: `core::replicated` has the table of
//! internal topics, creates them, routes to their leaders and runs their drivers. The controller has a host of its own.

mod proposals;
mod shard;

pub use proposals::Log;
pub use proposals::{NotProposed, Proposals};
pub use shard::{Shard, ShardMachine, Shards};

use crate::controller::{Command, CommandError};
use bytes::Bytes;
use imprint_proto::envelope::EnvelopeError;
use std::{collections::BTreeMap, fmt::Debug, time::Duration};

/// The replicated state of one partition of an internal topic. `Default` is the state before the first command.
pub trait StateMachine: Default + Debug + Send + Sync + 'static {
    const TOPIC: &'static str;
    /// The feature that must be active before the topic is created.
    const FEATURE: &'static str;
    /// The interval of the driver's checks of leadership and timeouts.
    const TICK: Duration;
    /// Whether a log entry may hold several commands.
    const BATCHES: bool;
    /// Whether followers may get entries and commits late while the log is busy. No request may wait for their state.
    const FOLLOWERS_MAY_LAG: bool = false;

    /// The result of a command, for its proposer.
    type Answer: Debug + Send + 'static;
    /// What a coordinator keeps in memory only.
    type Local: Default + Debug + Send + Sync;

    /// The controller's command that creates the topic. It must be idempotent.
    fn creation(settings: BTreeMap<String, String>) -> Creation;

    /// Applies a command deterministically. Also says whether the shard's watchers must be notified.
    /// An error means that the command is unreadable and changed nothing.
    fn apply_command(
        &mut self,
        command: Bytes,
        stamp_us: u64,
    ) -> Result<(Self::Answer, bool), CommandError>;

    /// The answer to an unreadable command.
    fn unsupported(message: String) -> Self::Answer;

    /// The reply to a log entry. It is neither stored nor sent to another node.
    fn encode_answers(answers: Vec<Self::Answer>) -> Bytes;

    fn decode_answers(reply: Bytes) -> Result<Vec<Self::Answer>, String>;

    /// The whole state as versioned bytes.
    fn snapshot(&self) -> Bytes;

    fn restore(snapshot: Bytes) -> Result<Self, EnvelopeError>;

    /// Clears the local state, because this node is not the coordinator. Returns whether there was any.
    fn resign(local: &Self::Local) -> bool;
}

/// How the controller is asked for an internal topic.
pub enum Creation {
    /// An encoded `Mutation`.
    Mutation(Bytes),
    /// Only for `@groups`, whose command is older than mutations.
    Command(Command),
}
