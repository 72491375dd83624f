//! What every membership protocol answers. A consumer group is its committed offsets and the members of one protocol.
//!
//! A new protocol is its commands, an implementation of [`Membership`] and an arm in [`Group::membership`].

use super::{Group, Refusal, Slot, classic::ClassicCommit, offsets::By};
use bytes::Bytes;
use std::collections::BTreeSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Native,
    Classic,
    /// KIP-848.
    Consumer,
    /// KIP-932.
    Share,
}

/// A commit that asks to be accepted. Any client may send one, whichever protocol the members use.
#[derive(Clone, Copy)]
pub enum Committer<'a> {
    /// A native client, for the slot of this topic and partition.
    Native(By, &'a Slot, &'a str, u32),
    Kafka(&'a ClassicCommit),
    KafkaTransaction(&'a ClassicCommit),
}

/// A group in Kafka's terms.
pub struct Summary<'a> {
    pub state: &'static str,
    pub protocol_type: &'a str,
    pub assignor: &'a str,
}

pub struct MemberView<'a> {
    pub id: &'a str,
    /// Empty: not a static member.
    pub instance_id: &'a str,
    pub client_id: &'a str,
    pub client_host: &'a str,
    pub session_timeout_ms: u32,
    /// Topics and partitions, including those that it must still revoke.
    pub owned: Vec<(&'a str, u32)>,
    /// Both in Kafka's encoding.
    pub metadata: Bytes,
    pub assignment: Bytes,
}

pub trait Membership {
    fn protocol(&self) -> Protocol;
    fn generation(&self) -> u64;
    fn count(&self) -> usize;
    /// Each member's id and session timeout in milliseconds.
    fn sessions(&self) -> Vec<(&String, u32)>;
    fn subscribed_topics(&self) -> BTreeSet<&str>;
    /// The command that removes members whose sessions have expired.
    fn expiry(&self, group: &str, member_ids: Vec<String>) -> Bytes;
    /// For each step that a rebalance waits for: how many milliseconds it may take, and the command that then ends it.
    fn rebalance_timeouts(&self, group: &str) -> Vec<(u32, Bytes)>;
    fn fence(&self, committer: Committer<'_>) -> Result<(), Refusal>;
    /// What the members are charged. Commands are refused by it, so it must not change between releases.
    fn member_bytes(&self) -> u64;
    fn summary(&self) -> Summary<'_>;
    fn describe<'a>(&'a self, group: &'a Group) -> Vec<MemberView<'a>>;
}

impl Group {
    /// The protocol of the members that it has, or had last. Native if it never had any.
    pub fn membership(&self) -> &dyn Membership {
        match (self.consumer.is_unused(), self.classic.is_unused()) {
            (false, _) => &self.consumer,
            (true, false) => &self.classic,
            (true, true) => self,
        }
    }

    pub fn member_count(&self) -> usize {
        self.membership().count()
    }

    pub fn current_generation(&self) -> u64 {
        self.membership().generation()
    }

    /// Whether members of another protocol keep this one's from joining.
    pub(super) fn excludes(&self, protocol: Protocol) -> bool {
        self.member_count() > 0 && self.membership().protocol() != protocol
    }

    /// It stays one until it is deleted, also without members.
    pub fn is_share(&self) -> bool {
        self.consumer.is_share
    }

    /// An empty group keeps a share group from taking its name only if its last members were Kafka clients.
    pub(super) fn holds_its_name(&self) -> bool {
        !self.is_empty() || self.membership().protocol() != Protocol::Native
    }

    /// Forgets what other protocols left, before a native member joins.
    pub(super) fn become_native(&mut self) {
        self.classic = Default::default();
        self.consumer = Default::default();
    }
}
