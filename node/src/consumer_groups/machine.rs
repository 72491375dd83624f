//! The Raft state machine of consumer groups, and the coordinator's in-memory state.

use super::{
    Answer, Command, GroupsState, Refusal,
    classic::{self, ClassicCommand},
    limits, pending,
    proposals::Proposals,
    records::GroupsRecord,
    sessions::{SessionClock, Sessions},
};
use crate::{
    controller::command::{CommandError, CommandRecord},
    failure::Reason,
};
use bytes::Bytes;
use imprint_proto::{batch::StampedBatch, envelope, ids::GroupId};
use parking_lot::{Mutex, RwLock};
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::watch;

/// How far a group is behind in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lag {
    pub group: Arc<str>,
    pub topic: Arc<str>,
    pub partition: u32,
    pub messages: u64,
    /// Age of the oldest message that wasn't read.
    pub age_ms: u64,
}

/// The groups of one log on this node: their state, and while this node leads the log, what coordinating takes.
#[derive(Debug, Default)]
pub struct Shard {
    state: RwLock<GroupsState>,
    /// Counts what heartbeats may wait for: changes of members and shares, and of who leads.
    changes: watch::Sender<u64>,
    /// When members were heard; `None`: this node doesn't coordinate.
    pub(crate) sessions: Mutex<Option<Sessions>>,
    /// One question at a time whether this node leads.
    pub(crate) confirming: tokio::sync::Mutex<()>,
    pub(crate) proposals: Proposals,
    /// As last looked at, while this node coordinates.
    pub(crate) lags: Mutex<Arc<[Lag]>>,
    /// The partitions of groups that `lags` has no room for.
    pub(crate) lags_omitted: AtomicU64,
}

impl Shard {
    /// Looks at the state. Nothing else is applied meanwhile, so it must be short.
    pub fn read<T>(&self, look: impl FnOnce(&GroupsState) -> T) -> T {
        look(&self.state.read())
    }

    /// Follows changes of members, shares and leadership.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Has everybody who waits look again.
    pub(crate) fn tell(&self) {
        self.changes
            .send_modify(|count| *count = count.wrapping_add(1));
    }

    /// This node doesn't coordinate any more: what it knew of members is void.
    pub(crate) fn retire(&self) {
        if self.sessions.lock().take().is_some() {
            *self.lags.lock() = Arc::default();
            self.lags_omitted.store(0, Ordering::Relaxed);
            self.tell();
        }
    }
}

/// All shards of a node.
#[derive(Debug, Default)]
pub struct Shards {
    by_group: Mutex<HashMap<GroupId, Arc<Shard>>>,
    pub clock: SessionClock,
    pub(crate) transactions: crate::transactions::Shards,
}

impl Shards {
    /// The shard of a log, made when its replica is opened or asked for first.
    pub fn of(&self, log: GroupId) -> Arc<Shard> {
        Arc::clone(self.by_group.lock().entry(log).or_default())
    }

    /// The state machine for a replica of that log.
    pub fn machine(&self, log: GroupId) -> GroupsMachine {
        GroupsMachine {
            shard: self.of(log),
            begun: false,
        }
    }

    pub fn forget(&self, log: GroupId) {
        let shard = self.by_group.lock().remove(&log);
        if let Some(shard) = shard {
            shard.retire();
        }
    }

    /// The name, member count and generation of the groups that this node coordinates, at most `max` per partition of
    /// `@groups`, and how many were omitted.
    pub(crate) fn memberships(&self, max: usize) -> (Vec<(String, usize, u64)>, u64) {
        let shards: Vec<_> = self.by_group.lock().values().cloned().collect();
        let (mut shown, mut omitted) = (Vec::new(), 0);
        for shard in shards
            .iter()
            .filter(|shard| shard.sessions.lock().is_some())
        {
            let state = shard.state.read();
            omitted += state.groups().len().saturating_sub(max) as u64;
            for (name, group) in state.groups_by_activity().into_iter().take(max) {
                shown.push((
                    name.clone(),
                    group.member_count(),
                    group.current_generation(),
                ));
            }
        }
        (shown, omitted)
    }

    /// The partitions of groups that [`Shards::lags`] omits.
    pub(crate) fn lags_omitted(&self) -> u64 {
        let shards = self.by_group.lock();
        shards
            .values()
            .map(|shard| shard.lags_omitted.load(Ordering::Relaxed))
            .sum()
    }

    /// How far the groups that this node coordinates are behind.
    pub fn lags(&self) -> Vec<Arc<[Lag]>> {
        let shards = self.by_group.lock();
        shards
            .values()
            .map(|shard| Arc::clone(&shard.lags.lock()))
            .collect()
    }
}

impl GroupsState {
    /// Applies a command of any kind. Also says whether waiting requests must look at the state again.
    fn apply_encoded(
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
            pending::STAGE | pending::MARKER => (
                Answer::new(self.apply_transactional(record, stamp_us)?),
                false,
            ),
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
}

/// Applies committed commands to a shard's state.
#[derive(Debug)]
pub struct GroupsMachine {
    shard: Arc<Shard>,
    /// Until then the shard shows what the machine before this one left.
    begun: bool,
}

impl GroupsMachine {
    /// A machine in its first state, which shows in the same shard once something was applied.
    pub fn anew(&self) -> Self {
        Self {
            shard: Arc::clone(&self.shard),
            begun: false,
        }
    }

    /// Applies every command of a batch; gives an answer for each.
    pub fn apply_batch(&mut self, batch: &StampedBatch) -> Bytes {
        let stamp = batch.base_timestamp();
        let mut answers = Vec::new();
        let mut is_news = false;
        let mut state = self.shard.state.write();
        if !std::mem::replace(&mut self.begun, true) {
            *state = GroupsState::default();
        }
        for frame in batch.frames() {
            let command = Bytes::copy_from_slice(frame.payload);
            answers.push(match state.apply_encoded(command, stamp) {
                Ok((answer, wakes_waiters)) => {
                    is_news |= wakes_waiters;
                    answer
                }
                // Every node that can't read it refuses it alike; nothing is changed.
                Err(error) => {
                    tracing::error!(%error, "the log of consumer groups holds a command that this binary can't read");
                    Answer::new(Err(Refusal::new(Reason::Unsupported, error.to_string())))
                }
            });
        }
        drop(state);
        if is_news {
            self.shard.tell();
        }
        Answer::encode_all(&answers)
    }

    /// The whole state as versioned bytes.
    pub fn encode_state(&self) -> Bytes {
        let record = match self.begun {
            true => self.shard.state.read().to_record(),
            false => GroupsState::default().to_record(),
        };
        envelope::encode_checked(&record)
    }

    /// Replaces the state.
    pub fn restore_state(&mut self, snapshot: Bytes) -> Result<(), String> {
        let record: GroupsRecord = envelope::decode_checked(snapshot)
            .map_err(|error| format!("the snapshot of consumer groups can't be read: {error}"))?;
        let state = GroupsState::from_record(record);
        *self.shard.state.write() = state;
        self.begun = true;
        self.shard.tell();
        Ok(())
    }
}
