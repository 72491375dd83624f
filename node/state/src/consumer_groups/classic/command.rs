//! The commands of classic consumer groups. They are proposed only while the feature `kafka` is active.

use super::ClassicMember;
use crate::{
    consumer_groups::{TopicFacts, TopicSlots},
    controller::command::{CommandError, CommandRecord, encode_command},
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::{collections::BTreeMap, ops::RangeInclusive};

/// The kind numbers that are reserved for these commands.
pub(crate) const KINDS: RangeInclusive<u32> = 7..=19;

envelope! {
    /// The member that a request claims to come from.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Identity: version 0, compat 0 {
        /// Empty: not a member.
        member_id: String,
        /// Empty: not a static member.
        instance_id: String,
        /// Negative: none.
        generation: i32,
    }
}

envelope! {
    /// Adds a member, or records that it has rejoined.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ClassicJoin: version 0, compat 0 {
        group: String,
        member_id: String,
        /// The coordinator has just issued the id. Any other id must be a member's.
        is_new: bool,
        protocol_type: String,
        member: ClassicMember,
    }
}

envelope! {
    /// Stores the assignment that the group leader computed.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ClassicSync: version 0, compat 0 {
        group: String,
        leader: Identity,
        /// By member id.
        assignments: BTreeMap<String, Bytes>,
        /// The topics that the assignments name.
        topics: Vec<TopicFacts>,
    }
}

envelope! {
    /// Removes members, each with its own result. An instance id alone is enough. Only an expiry has a generation, and only
    /// that removes the members of a share group.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ClassicLeave: version 0, compat 0 {
        group: String,
        members: Vec<Identity>,
    }
}

envelope! {
    /// Removes the members that hold up a rebalance. Void if the group has left that phase.
    #[derive(Debug, Clone, PartialEq)]
    pub struct RebalanceTimeout: version 0, compat 0 {
        group: String,
        generation: i32,
        /// The group was waiting for joins, not for the leader's assignment.
        preparing: bool,
    }
}

envelope! {
    /// An offset to commit. It may be below the last one, or past the end of the log.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ClassicOffset: version 1, compat 0 {
        partition: u32,
        /// `None` deletes the committed offset.
        next_offset: Option<u64>,
        /// Of the last record that was read; negative: unknown.
        leader_epoch: i32,
        metadata: String,
        /// Takes the place of the deleted offset for Kafka clients. `None` until the feature `kafka-parity` is active.
        #[since(1)]
        negative: Option<i64> = None,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct ClassicOffsets: version 0, compat 0 {
        topic: TopicFacts,
        offsets: Vec<ClassicOffset>,
    }
}

envelope! {
    /// Commits all of its offsets or none.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ClassicCommit: version 0, compat 0 {
        group: String,
        member: Identity,
        topics: Vec<ClassicOffsets>,
    }
}

envelope! {
    /// Deletes committed offsets, with one result per topic.
    #[derive(Debug, Clone, PartialEq)]
    pub struct DeleteOffsets: version 0, compat 0 {
        group: String,
        topics: Vec<TopicSlots>,
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum ClassicCommand {
    Join(ClassicJoin),
    Sync(ClassicSync),
    Leave(ClassicLeave),
    Timeout(RebalanceTimeout),
    Commit(ClassicCommit),
    DeleteOffsets(DeleteOffsets),
}

mod kind {
    pub const JOIN: u32 = 7;
    pub const SYNC: u32 = 8;
    pub const LEAVE: u32 = 9;
    pub const TIMEOUT: u32 = 10;
    pub const COMMIT: u32 = 11;
    pub const DELETE_OFFSETS: u32 = 12;
}

impl Identity {
    pub const ANONYMOUS: Self = Self {
        member_id: String::new(),
        instance_id: String::new(),
        generation: -1,
    };

    /// Older Kafka producers name no member; their transactional id alone fences them.
    pub fn is_anonymous(&self) -> bool {
        self.generation < 0 && self.member_id.is_empty()
    }
}

impl ClassicLeave {
    /// The command that removes members whose sessions have expired.
    pub fn expiry(group: &str, member_ids: Vec<String>, generation: i32) -> Bytes {
        let members = member_ids.into_iter().map(|member_id| Identity {
            member_id,
            instance_id: String::new(),
            generation,
        });
        let (group, members) = (group.to_owned(), members.collect());
        ClassicCommand::Leave(Self { group, members }).encode()
    }
}

impl ClassicCommand {
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Join(join) => encode_command(kind::JOIN, join),
            Self::Sync(sync) => encode_command(kind::SYNC, sync),
            Self::Leave(leave) => encode_command(kind::LEAVE, leave),
            Self::Timeout(timeout) => encode_command(kind::TIMEOUT, timeout),
            Self::Commit(commit) => encode_command(kind::COMMIT, commit),
            Self::DeleteOffsets(delete) => encode_command(kind::DELETE_OFFSETS, delete),
        }
    }

    pub fn from_record(CommandRecord { kind, body }: CommandRecord) -> Result<Self, CommandError> {
        Ok(match kind {
            kind::JOIN => Self::Join(envelope::decode(body)?),
            kind::SYNC => Self::Sync(envelope::decode(body)?),
            kind::LEAVE => Self::Leave(envelope::decode(body)?),
            kind::TIMEOUT => Self::Timeout(envelope::decode(body)?),
            kind::COMMIT => Self::Commit(envelope::decode(body)?),
            kind::DELETE_OFFSETS => Self::DeleteOffsets(envelope::decode(body)?),
            other => return Err(CommandError::Kind(other)),
        })
    }
}
