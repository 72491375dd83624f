//! Makes the state of consumer groups a replicated state machine.

use super::{
    Answer, Command, GROUPS_PARTITIONS, GROUPS_TOPIC, GroupsState, Refusal,
    classic::{self, ClassicCommand},
    consumer, limits, pending,
    sessions::{SessionClock, Sessions, TICK},
};
use crate::{
    controller::{
        self, CreateTopic,
        command::{CommandError, CommandRecord},
    },
    failure::Reason,
    replicated::{self, Creation, StateMachine},
    version::CONSUMER_GROUPS,
};
use bytes::Bytes;
use imprint_proto::v1::Figure;
use imprint_proto::{
    envelope::{self, EnvelopeError},
    ids::GroupId,
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// How far a group is behind in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lag {
    pub group: Arc<str>,
    pub topic: Arc<str>,
    pub partition: u32,
    pub messages: Figure,
    /// Age of the oldest message that wasn't read.
    pub age_ms: u64,
}

/// The coordinator's in-memory state.
#[derive(Debug, Default)]
pub struct Local {
    /// `None` unless this node is the coordinator.
    pub sessions: Mutex<Option<Sessions>>,
    /// Allows one leadership check at a time.
    pub confirming: tokio::sync::Mutex<()>,
    /// As last measured.
    pub lags: Mutex<Arc<[Lag]>>,
    /// The partitions of groups that `lags` omits.
    pub lags_omitted: AtomicU64,
    /// The abandoned groups that this node has evicted.
    pub evicted: AtomicU64,
}

/// One partition of `@groups` on this node.
pub type Shard = replicated::Shard<GroupsState>;

/// All shards of a node.
#[derive(Debug, Default)]
pub struct Shards {
    pub clock: SessionClock,
    /// Those of every internal topic.
    pub hosted: replicated::Shards,
}

impl Shards {
    /// The shard of a log, made when its replica is opened or asked for first.
    pub fn of(&self, log: GroupId) -> Arc<Shard> {
        self.hosted.of(log)
    }

    pub fn forget(&self, log: GroupId) {
        self.hosted.forget(log);
    }

    /// The name, member count, generation and last use of the groups that this node coordinates, at most `max` per partition of
    /// `@groups`, and how many were omitted.
    pub fn memberships(&self, max: usize) -> (Vec<(String, usize, u64, u64)>, u64) {
        let shards = self.hosted.all::<GroupsState>();
        let (mut shown, mut omitted) = (Vec::new(), 0);
        for shard in shards
            .iter()
            .filter(|shard| shard.sessions.lock().is_some())
        {
            shard.read(|state| {
                omitted += state.groups().len().saturating_sub(max) as u64;
                for (name, group) in state.groups_by_activity().into_iter().take(max) {
                    shown.push((
                        name.clone(),
                        group.member_count(),
                        group.current_generation(),
                        group.active_us,
                    ));
                }
            });
        }
        (shown, omitted)
    }

    /// The partitions of groups that [`Shards::lags`] omits.
    pub fn lags_omitted(&self) -> u64 {
        let shards = self.hosted.all::<GroupsState>();
        shards
            .iter()
            .map(|shard| shard.lags_omitted.load(Ordering::Relaxed))
            .sum()
    }

    /// The abandoned groups that this node has evicted as their coordinator.
    pub fn evicted(&self) -> u64 {
        let shards = self.hosted.all::<GroupsState>();
        shards
            .iter()
            .map(|shard| shard.evicted.load(Ordering::Relaxed))
            .sum()
    }

    /// How far the groups that this node coordinates are behind.
    pub fn lags(&self) -> Vec<Arc<[Lag]>> {
        let shards = self.hosted.all::<GroupsState>();
        shards
            .iter()
            .map(|shard| Arc::clone(&shard.lags.lock()))
            .collect()
    }
}

impl StateMachine for GroupsState {
    const TOPIC: &'static str = GROUPS_TOPIC;
    const FEATURE: &'static str = CONSUMER_GROUPS;
    const TICK: Duration = TICK;
    const BATCHES: bool = true;
    const FOLLOWERS_MAY_LAG: bool = true;

    type Answer = Answer;
    type Local = Local;

    fn creation(settings: BTreeMap<String, String>) -> Creation {
        Creation::Command(controller::Command::CreateGroupsTopic(CreateTopic {
            name: GROUPS_TOPIC.to_owned(),
            partitions: GROUPS_PARTITIONS,
            replication: 0,
            settings,
            token: [0; 16],
        }))
    }

    fn apply_command(
        &mut self,
        command: Bytes,
        stamp_us: u64,
    ) -> Result<(Answer, bool), CommandError> {
        let record: CommandRecord = envelope::decode_checked(command)?;
        Ok(match record.kind {
            limits::KIND => {
                self.set_limits(envelope::decode(record.body)?);
                (Answer::new(Ok(())), false)
            }
            super::fence::KIND => {
                self.fence_all(stamp_us);
                (Answer::new(Ok(())), true)
            }
            super::sessions::SILENCES => {
                self.silences = envelope::decode(record.body)?;
                (Answer::new(Ok(())), false)
            }
            super::mirrored::KIND => (
                Answer::new(self.apply_mirrored(envelope::decode(record.body)?, stamp_us)),
                true,
            ),
            super::mirrored::FOLLOW => (
                Answer::new(self.apply_follow(&envelope::decode(record.body)?)),
                true,
            ),
            pending::DELETE => (
                Answer::new(self.delete_with_pending(&envelope::decode(record.body)?)),
                true,
            ),
            pending::STAGE | pending::MARKER => (
                Answer::new(self.apply_transactional(record, stamp_us)?),
                false,
            ),
            kind if consumer::KINDS.contains(&kind) => {
                (Answer::new(self.apply_consumer(record, stamp_us)?), true)
            }
            kind if classic::KINDS.contains(&kind) => {
                let command = ClassicCommand::from_record(record)?;
                let is_commit = matches!(command, ClassicCommand::Commit(_));
                (self.apply_classic(&command, stamp_us), !is_commit)
            }
            _ => {
                let command = Command::from_record(record)?;
                let is_commit = matches!(command, Command::Commit(_));
                (self.apply(&command, stamp_us), !is_commit)
            }
        })
    }

    fn unsupported(message: String) -> Answer {
        Answer::new(Err(Refusal::new(Reason::Unsupported, message)))
    }

    fn encode_answers(answers: Vec<Answer>) -> Bytes {
        Answer::encode_all(&answers)
    }

    fn decode_answers(reply: Bytes) -> Result<Vec<Answer>, String> {
        Answer::decode_all(reply).map_err(|error| error.to_string())
    }

    fn snapshot(&self) -> Bytes {
        envelope::encode_checked(&self.to_record())
    }

    fn restore(snapshot: Bytes) -> Result<Self, EnvelopeError> {
        envelope::decode_checked(snapshot).map(Self::from_record)
    }

    fn resign(local: &Local) -> bool {
        let was_coordinator = local.sessions.lock().take().is_some();
        if was_coordinator {
            *local.lags.lock() = Arc::default();
            local.lags_omitted.store(0, Ordering::Relaxed);
        }
        was_coordinator
    }
}
