//! The commands of the consumer protocol. They are proposed only while the feature `consumer-protocol` is active.

use super::{MakeShareGroup, Partition};
use crate::{
    consumer_groups::{GroupsState, Refusal, TopicFacts},
    controller::command::{CommandError, CommandRecord, encode_command},
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::{collections::BTreeSet, ops::RangeInclusive};

const HEARTBEAT: u32 = 40;
const TIMEOUT: u32 = 41;
pub(super) const MAKE_SHARE_GROUP: u32 = 42;
pub(crate) const KINDS: RangeInclusive<u32> = HEARTBEAT..=MAKE_SHARE_GROUP;

/// The epoch with which a member joins or rejoins. It then owns nothing.
pub const JOIN: i32 = 0;
pub const LEAVE: i32 = -1;
/// A static member stops, and its partitions wait for its successor until its session ends.
pub const STATIC_LEAVE: i32 = -2;

envelope! {
    /// A member's heartbeat. `None` means unchanged, or the default in a join.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ConsumerHeartbeat: version 1, compat 0 {
        group: String,
        member_id: String,
        epoch: i32,
        /// Empty: not given.
        instance_id: String,
        client_id: String,
        client_host: String,
        /// The coordinator's choice.
        session_timeout_ms: u32,
        rebalance_timeout_ms: Option<u32>,
        rack_id: Option<String>,
        topics: Option<BTreeSet<String>>,
        pattern: Option<String>,
        /// The topics that match the member's pattern and that it may describe.
        matched: Option<BTreeSet<String>>,
        assignor: Option<String>,
        owned: Option<BTreeSet<Partition>>,
        /// Those of `topics` and `matched` that exist.
        facts: Vec<TopicFacts>,
        /// Set in a share group's heartbeat, and only with the feature `share-groups`: how many members the group may have.
        #[since(1)]
        max_share_members: Option<u32> = None,
    }
}

envelope! {
    /// Removes a member that holds up a rebalance. Void if it has caught up or made progress.
    #[derive(Debug, Clone, PartialEq)]
    pub struct RevocationTimeout: version 0, compat 0 {
        group: String,
        member_id: String,
        /// Its epoch and how many partitions it is assigned. One of them differs in each revocation.
        step: (i32, u32),
    }
}

impl ConsumerHeartbeat {
    pub fn encode(&self) -> Bytes {
        encode_command(HEARTBEAT, self)
    }

    pub fn is_share(&self) -> bool {
        self.max_share_members.is_some()
    }

    pub fn leaves(&self) -> bool {
        self.epoch < JOIN
    }
}

impl RevocationTimeout {
    pub fn encode(&self) -> Bytes {
        encode_command(TIMEOUT, self)
    }
}

impl GroupsState {
    /// Applies a command of one of [`KINDS`]. Deterministic; what is refused changes nothing.
    pub(in crate::consumer_groups) fn apply_consumer(
        &mut self,
        CommandRecord { kind, body }: CommandRecord,
        stamp_us: u64,
    ) -> Result<Result<(), Refusal>, CommandError> {
        if kind == HEARTBEAT {
            return Ok(self.consumer_heartbeat(&envelope::decode(body)?, stamp_us));
        }
        if kind == MAKE_SHARE_GROUP {
            let MakeShareGroup { group } = envelope::decode(body)?;
            return Ok(self.make_share_group(&group, stamp_us));
        }
        self.time_out_revocation(&envelope::decode(body)?, stamp_us);
        Ok(Ok(()))
    }
}
