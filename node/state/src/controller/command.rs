//! Commands to the controller and its answers, as bytes.
//!
//! A command is a checksummed envelope with a kind and a body; the kinds are pinned numbers. It
//! travels as the payload of one frame in a batch, so the controller's log has the same layout as
//! any other. A kind or body that this version can't read is answered with `Unknown` and changes
//! nothing; [`Command::needs`] keeps it from being written while such a version is a member.

use super::records::{NodeRecord, TopicRecord};
use crate::version::{CONSUMER_GROUPS, IDEMPOTENT_PRODUCERS, VOLUME_REPLACEMENT};
use bytes::Bytes;
use imprint_proto::{
    batch::{AdmittedBatch, BatchBuilder, Message},
    envelope,
    ids::GroupId,
    limits::BatchLimits,
};
use std::collections::BTreeMap;

/// Something that changes the controller's state.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// Adds a node or brings its record up to date.
    RegisterNode(NodeRecord),
    CreateTopic(CreateTopic),
    DeleteTopic {
        name: String,
    },
    UpdateTopic(UpdateTopic),
    ReplaceVolume(ReplaceVolume),
    /// Puts a version in force that every member has noted on its disk.
    ActivateVersion(MoveVersion),
    SwitchFeature(SwitchFeature),
    /// Gives out so many ids of producers, in a row.
    TakeProducerIds {
        count: u32,
    },
    NameProducer(NameProducer),
    /// Makes the internal topic that holds the state of consumer groups, unless it is there.
    CreateGroupsTopic(CreateTopic),
}

envelope! {
    /// Creates a topic with all its partitions.
    #[derive(Debug, Clone, PartialEq)]
    pub struct CreateTopic: version 0, compat 0 {
        name: String,
        partitions: u32,
        /// 0: three, or as many as there are nodes if fewer.
        replication: u32,
        settings: BTreeMap<String, String>,
        token: [u8; 16],
    }
}

envelope! {
    /// Changes a topic's settings, all or nothing.
    #[derive(Debug, Clone, PartialEq)]
    pub struct UpdateTopic: version 0, compat 0 {
        name: String,
        set: BTreeMap<String, String>,
        /// Back to the default.
        unset: Vec<String>,
    }
}

envelope! {
    /// Retires a node's volume for good and lets the node come back on an empty one.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReplaceVolume: version 0, compat 0 {
        node_id: u64,
        /// The volume that is lost: a second try finds that it was retired.
        storage_id: [u8; 16],
    }
}

envelope! {
    /// A step of the logical version; refused unless `from` is in force.
    #[derive(Debug, Clone, PartialEq)]
    pub struct MoveVersion: version 0, compat 0 {
        from: u32,
        to: u32,
        /// The features that become active with it.
        features: Vec<String>,
    }
}

envelope! {
    /// Switches a feature on or off.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SwitchFeature: version 0, compat 0 {
        name: String,
        on: bool,
    }
}

envelope! {
    /// Gives the next epoch of the producer of that name, or a new one.
    #[derive(Debug, Clone, PartialEq)]
    pub struct NameProducer: version 0, compat 0 {
        name: String,
        /// The asking node's time, microseconds: by it names that nobody asks for any more make room for others.
        asked_us: u64,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct Count: version 0, compat 0 { count: u32, }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct Text: version 0, compat 0 { text: String, }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct CommandRecord: version 0, compat 0 {
        kind: u32,
        body: Bytes,
    }
}

/// The stored form of a command: its kind and its body, with a checksum.
pub(crate) fn encode_command(kind: u32, body: &impl envelope::Envelope) -> Bytes {
    let body = envelope::encode(body);
    envelope::encode_checked(&CommandRecord { kind, body })
}

mod kind {
    pub const REGISTER_NODE: u32 = 1;
    pub const CREATE_TOPIC: u32 = 2;
    pub const DELETE_TOPIC: u32 = 3;
    pub const UPDATE_TOPIC: u32 = 4;
    pub const REPLACE_VOLUME: u32 = 5;
    pub const ACTIVATE_VERSION: u32 = 6;
    pub const SWITCH_FEATURE: u32 = 7;
    pub const TAKE_PRODUCER_IDS: u32 = 8;
    pub const NAME_PRODUCER: u32 = 9;
    pub const CREATE_GROUPS_TOPIC: u32 = 10;
}

/// A command that can't be read or written.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum CommandError {
    #[error("a command of kind {0} is not known to this version")]
    Kind(u32),
    #[error("a command can't be read: {0}")]
    Envelope(#[from] imprint_proto::envelope::EnvelopeError),
    #[error("a command doesn't fit a batch: {0}")]
    Batch(String),
}

impl Command {
    /// The feature without which nobody may propose this: a member may be too old to read it.
    pub fn needs(&self) -> Option<&'static str> {
        match self {
            Self::RegisterNode(_)
            | Self::CreateTopic(_)
            | Self::DeleteTopic { .. }
            | Self::UpdateTopic(_) => None,
            Self::ReplaceVolume(_) => Some(VOLUME_REPLACEMENT),
            Self::CreateGroupsTopic(_) => Some(CONSUMER_GROUPS),
            // Given only when every member has noted the version that can read it.
            Self::ActivateVersion(_) => None,
            // Refused by itself before the version of the feature that it names.
            Self::SwitchFeature(_) => None,
            Self::TakeProducerIds { .. } | Self::NameProducer(_) => Some(IDEMPOTENT_PRODUCERS),
        }
    }

    pub fn encode(&self) -> Bytes {
        match self {
            Self::RegisterNode(node) => encode_command(kind::REGISTER_NODE, node),
            Self::CreateTopic(create) => encode_command(kind::CREATE_TOPIC, create),
            Self::DeleteTopic { name } => {
                let text = Text { text: name.clone() };
                encode_command(kind::DELETE_TOPIC, &text)
            }
            Self::UpdateTopic(update) => encode_command(kind::UPDATE_TOPIC, update),
            Self::ReplaceVolume(replace) => encode_command(kind::REPLACE_VOLUME, replace),
            Self::ActivateVersion(step) => encode_command(kind::ACTIVATE_VERSION, step),
            Self::SwitchFeature(switch) => encode_command(kind::SWITCH_FEATURE, switch),
            Self::TakeProducerIds { count } => {
                let count = Count { count: *count };
                encode_command(kind::TAKE_PRODUCER_IDS, &count)
            }
            Self::NameProducer(ask) => encode_command(kind::NAME_PRODUCER, ask),
            Self::CreateGroupsTopic(create) => encode_command(kind::CREATE_GROUPS_TOPIC, create),
        }
    }

    pub fn decode(bytes: Bytes) -> Result<Self, CommandError> {
        let record: CommandRecord = envelope::decode_checked(bytes)?;
        Ok(match record.kind {
            kind::REGISTER_NODE => Self::RegisterNode(envelope::decode(record.body)?),
            kind::CREATE_TOPIC => Self::CreateTopic(envelope::decode(record.body)?),
            kind::DELETE_TOPIC => Self::DeleteTopic {
                name: envelope::decode::<Text>(record.body)?.text,
            },
            kind::UPDATE_TOPIC => Self::UpdateTopic(envelope::decode(record.body)?),
            kind::REPLACE_VOLUME => Self::ReplaceVolume(envelope::decode(record.body)?),
            kind::ACTIVATE_VERSION => Self::ActivateVersion(envelope::decode(record.body)?),
            kind::SWITCH_FEATURE => Self::SwitchFeature(envelope::decode(record.body)?),
            kind::TAKE_PRODUCER_IDS => Self::TakeProducerIds {
                count: envelope::decode::<Count>(record.body)?.count,
            },
            kind::NAME_PRODUCER => Self::NameProducer(envelope::decode(record.body)?),
            kind::CREATE_GROUPS_TOPIC => Self::CreateGroupsTopic(envelope::decode(record.body)?),
            other => return Err(CommandError::Kind(other)),
        })
    }
}

/// A batch for group 0 with this one command. `timestamp_us` is the proposer's time, for people.
pub fn batch_for(command: Bytes, timestamp_us: u64) -> Result<AdmittedBatch, CommandError> {
    batch_of(GroupId(0), &[command], timestamp_us)
}

/// A batch for a log with a state, with a frame for each command.
pub fn batch_of(
    log: GroupId,
    commands: &[Bytes],
    timestamp_us: u64,
) -> Result<AdmittedBatch, CommandError> {
    batch_with_id(log, commands, 0, timestamp_us)
}

/// As [`batch_of`], with this message id in every frame.
pub fn batch_with_id(
    log: GroupId,
    commands: &[Bytes],
    id: u128,
    timestamp_us: u64,
) -> Result<AdmittedBatch, CommandError> {
    let limits = BatchLimits::default();
    let failed = |error: &dyn std::fmt::Display| CommandError::Batch(error.to_string());
    let mut builder = BatchBuilder::new(limits);
    for command in commands {
        let message = Message {
            id,
            origin_timestamp_us: timestamp_us,
            payload: command,
            headers: &[],
        };
        builder.push(message).map_err(|e| failed(&e))?;
    }
    let batch = builder.build().map_err(|e| failed(&e))?;
    AdmittedBatch::admit(batch.into_bytes(), log.0, &limits).map_err(|(e, _)| failed(&e))
}

/// How a command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Done, or found done.
    Done,
    AlreadyExists,
    NotFound,
    /// Something in the command can't be accepted; the answer names the field.
    Invalid,
    /// More nodes are needed.
    NotEnoughNodes,
    /// The command can't be read by this version.
    Unknown,
    /// There is no such node.
    NodeNotFound,
    FeatureNotFound,
    /// The feature can't be used, or not be switched, at this logical version.
    FeatureInactive,
    /// The command is about a state that is past.
    Stale,
    /// The topic's tenant does not allow it.
    TenantLimit,
}

const VERDICTS: &[(Verdict, u32)] = &[
    (Verdict::Done, 0),
    (Verdict::AlreadyExists, 1),
    (Verdict::NotFound, 2),
    (Verdict::Invalid, 3),
    (Verdict::NotEnoughNodes, 4),
    (Verdict::Unknown, 5),
    (Verdict::NodeNotFound, 6),
    (Verdict::FeatureNotFound, 7),
    (Verdict::FeatureInactive, 8),
    (Verdict::Stale, 9),
    (Verdict::TenantLimit, 10),
];

/// What the proposer hears.
#[derive(Debug, Clone, PartialEq)]
pub struct Answer {
    pub verdict: Verdict,
    /// The field that is wrong, if it's about one.
    pub field: String,
    /// For people; empty when done.
    pub reason: String,
    /// The topic created, updated or deleted.
    pub topic: Option<TopicRecord>,
    /// The producer that was asked for, or the first of several.
    pub producer: Option<ProducerGrant>,
}

envelope! {
    /// Under which id and epoch a producer may write.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct ProducerGrant: version 0, compat 0 {
        producer_id: u64,
        epoch: u16,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct AnswerRecord: version 1, compat 0 {
        verdict: u32,
        field: String,
        reason: String,
        topic: Option<TopicRecord>,
        /// `None`: none was asked for; an old reader never asks for one.
        #[since(1)]
        producer: Option<ProducerGrant> = None,
    }
}

impl Answer {
    pub fn done() -> Self {
        Self::refused(Verdict::Done, "")
    }

    pub fn topic(topic: TopicRecord) -> Self {
        Self {
            topic: Some(topic),
            ..Self::done()
        }
    }

    pub fn producer(producer: ProducerGrant) -> Self {
        Self {
            producer: Some(producer),
            ..Self::done()
        }
    }

    pub fn refused(verdict: Verdict, reason: impl Into<String>) -> Self {
        Self {
            verdict,
            field: String::new(),
            reason: reason.into(),
            topic: None,
            producer: None,
        }
    }

    pub fn topic_not_found(name: &str) -> Self {
        Self::refused(Verdict::NotFound, format!("there is no topic {name:?}"))
    }

    pub fn invalid(refusal: super::settings::Refusal) -> Self {
        Self {
            field: refusal.field,
            ..Self::refused(Verdict::Invalid, refusal.problem)
        }
    }

    /// The error, if a topic's protection has refused the command.
    pub fn protection_failure(&self) -> Option<crate::failure::Failure> {
        let is_protected = self.field == super::settings::PROTECTED.name;
        is_protected.then(|| crate::failure::Subreason::TopicProtected.failure(&self.reason))
    }

    pub fn encode(&self) -> Bytes {
        let verdict = VERDICTS
            .iter()
            .find(|(verdict, _)| *verdict == self.verdict)
            .map_or(u32::MAX, |(_, number)| *number);
        envelope::encode(&AnswerRecord {
            verdict,
            field: self.field.clone(),
            reason: self.reason.clone(),
            topic: self.topic.clone(),
            producer: self.producer,
        })
    }

    pub fn decode(bytes: Bytes) -> Result<Self, CommandError> {
        let record: AnswerRecord = envelope::decode(bytes)?;
        let verdict = VERDICTS
            .iter()
            .find(|(_, number)| *number == record.verdict)
            .map_or(Verdict::Unknown, |(verdict, _)| *verdict);
        Ok(Self {
            verdict,
            field: record.field,
            reason: record.reason,
            topic: record.topic,
            producer: record.producer,
        })
    }
}
