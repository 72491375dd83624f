//! Commands to the consumer group state machine, their results, and their encoding.
//!
//! Like a controller command, each is an envelope with a pinned kind number and a body. A batch holds one command per
//! frame and yields one result for each. Every node rejects an undecodable command in the same way.

use crate::{
    controller::command::{CommandError, CommandRecord, encode_command},
    failure::Reason,
};
use bytes::Bytes;
use imprint_proto::envelope;

/// Something that changes the state of one group.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    Join(JoinGroup),
    Leave(LeaveGroup),
    Release(ReleasePartitions),
    Commit(CommitOffsets),
    Delete(DeleteGroup),
    Follow(FollowTopics),
}

envelope! {
    /// A topic as the controller's state has it.
    #[derive(Debug, Clone, PartialEq)]
    pub struct TopicFacts: version 0, compat 0 {
        name: String,
        /// A topic made anew under the same name has a higher one.
        topic_id: u64,
        partitions: u32,
    }
}

envelope! {
    /// Adds a member, brings a known one up to date, or puts a static one in the place of the one before.
    #[derive(Debug, Clone, PartialEq)]
    pub struct JoinGroup: version 1, compat 0 {
        group: String,
        member_id: String,
        /// Empty: none.
        static_name: String,
        client: String,
        session_timeout_ms: u32,
        topics: Vec<TopicFacts>,
        /// Empty before logical version 10.
        #[since(1)]
        host: String = String::new(),
    }
}

envelope! {
    /// Takes members out: they left, or were silent for too long.
    #[derive(Debug, Clone, PartialEq)]
    pub struct LeaveGroup: version 0, compat 0 {
        group: String,
        member_ids: Vec<String>,
    }
}

envelope! {
    /// Some partitions of a topic.
    #[derive(Debug, Clone, PartialEq)]
    pub struct TopicSlots: version 0, compat 0 {
        topic: String,
        partitions: Vec<u32>,
    }
}

envelope! {
    /// A member has let go of partitions that are to go to others.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReleasePartitions: version 0, compat 0 {
        group: String,
        member_id: String,
        /// What the member had heard when it said so; void if its share has changed since.
        generation: u64,
        partitions: Vec<TopicSlots>,
    }
}

envelope! {
    /// How far a partition was read.
    #[derive(Debug, Clone, PartialEq)]
    pub struct NewOffset: version 0, compat 0 {
        partition: u32,
        next_offset: u64,
        metadata: String,
    }
}

envelope! {
    /// How far a topic's partitions were read.
    #[derive(Debug, Clone, PartialEq)]
    pub struct TopicOffsets: version 0, compat 0 {
        topic: TopicFacts,
        offsets: Vec<NewOffset>,
    }
}

envelope! {
    /// Notes how far a group has read.
    #[derive(Debug, Clone, PartialEq)]
    pub struct CommitOffsets: version 0, compat 0 {
        group: String,
        /// Empty: from outside of the group.
        member_id: String,
        generation: u64,
        /// Offsets may fall.
        seek: bool,
        topics: Vec<TopicOffsets>,
    }
}

envelope! {
    /// Forgets a group without members.
    #[derive(Debug, Clone, PartialEq)]
    pub struct DeleteGroup: version 0, compat 0 {
        group: String,
        /// Only if nothing has happened to it since this stamp.
        idle_since_us: Option<u64>,
    }
}

envelope! {
    /// Topics of a group that have changed, by their ids.
    #[derive(Debug, Clone, PartialEq)]
    pub struct FollowTopics: version 0, compat 0 {
        group: String,
        topics: Vec<TopicFacts>,
        /// Topics that were deleted.
        gone: Vec<u64>,
    }
}

mod kind {
    pub const JOIN: u32 = 1;
    pub const LEAVE: u32 = 2;
    pub const RELEASE: u32 = 3;
    pub const COMMIT: u32 = 4;
    pub const DELETE: u32 = 5;
    pub const FOLLOW: u32 = 6;
}

impl Command {
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Join(join) => encode_command(kind::JOIN, join),
            Self::Leave(leave) => encode_command(kind::LEAVE, leave),
            Self::Release(release) => encode_command(kind::RELEASE, release),
            Self::Commit(commit) => encode_command(kind::COMMIT, commit),
            Self::Delete(delete) => encode_command(kind::DELETE, delete),
            Self::Follow(follow) => encode_command(kind::FOLLOW, follow),
        }
    }

    pub fn decode(bytes: Bytes) -> Result<Self, CommandError> {
        Self::from_record(envelope::decode_checked(bytes)?)
    }

    pub(super) fn from_record(
        CommandRecord { kind, body }: CommandRecord,
    ) -> Result<Self, CommandError> {
        Ok(match kind {
            kind::JOIN => Self::Join(envelope::decode(body)?),
            kind::LEAVE => Self::Leave(envelope::decode(body)?),
            kind::RELEASE => Self::Release(envelope::decode(body)?),
            kind::COMMIT => Self::Commit(envelope::decode(body)?),
            kind::DELETE => Self::Delete(envelope::decode(body)?),
            kind::FOLLOW => Self::Follow(envelope::decode(body)?),
            other => return Err(CommandError::Kind(other)),
        })
    }
}

/// Why something was not done; it changed nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub reason: Reason,
    /// For people.
    pub text: String,
}

impl Refusal {
    pub fn new(reason: Reason, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { reason, text }
    }
}

/// What came of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// Of the command as a whole.
    pub done: Result<(), Refusal>,
    /// Of each part of the command, such as the offsets of a commit, in order.
    pub offsets: Vec<Result<(), Refusal>>,
}

envelope! {
    /// A refusal; reason 0 is none.
    #[derive(Debug, Clone, PartialEq)]
    pub struct RefusalRecord: version 0, compat 0 {
        reason: u32,
        text: String,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct GroupAnswerRecord: version 0, compat 0 {
        done: RefusalRecord,
        offsets: Vec<RefusalRecord>,
    }
}

envelope! {
    /// One answer for each command of a batch.
    #[derive(Debug, Clone, PartialEq)]
    pub struct AnswersRecord: version 0, compat 0 {
        answers: Vec<GroupAnswerRecord>,
    }
}

fn to_record(result: &Result<(), Refusal>) -> RefusalRecord {
    match result {
        Ok(()) => RefusalRecord {
            reason: 0,
            text: String::new(),
        },
        Err(refusal) => RefusalRecord {
            reason: refusal.reason.number(),
            text: refusal.text.clone(),
        },
    }
}

fn from_record(record: RefusalRecord) -> Result<(), Refusal> {
    match record.reason {
        0 => Ok(()),
        number => Err(Refusal {
            reason: Reason::from_number(number),
            text: record.text,
        }),
    }
}

impl Answer {
    pub fn new(done: Result<(), Refusal>) -> Self {
        Self {
            done,
            offsets: Vec::new(),
        }
    }

    pub(super) fn encode_all(answers: &[Self]) -> Bytes {
        let answers = answers.iter().map(|answer| GroupAnswerRecord {
            done: to_record(&answer.done),
            offsets: answer.offsets.iter().map(to_record).collect(),
        });
        envelope::encode(&AnswersRecord {
            answers: answers.collect(),
        })
    }

    /// The answers to the commands of one batch.
    pub fn decode_all(bytes: Bytes) -> Result<Vec<Self>, CommandError> {
        let record: AnswersRecord = envelope::decode(bytes)?;
        let answers = record.answers.into_iter().map(|answer| Self {
            done: from_record(answer.done),
            offsets: answer.offsets.into_iter().map(from_record).collect(),
        });
        Ok(answers.collect())
    }
}
